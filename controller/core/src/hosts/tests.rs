//! Tests of complete host sessions, in which the test plays the host.

use std::time::Duration;

use berth_model::session::{DesiredEntry, Hello, Report, ToController, ToHost};
use berth_model::testing::{MachineShape, host_uid, vm_spec};
use berth_model::{Bytes, Millis, Term};
use berth_state::testing::{World, delete_vm_command};

use super::LEADER_WAIT_TIMEOUT;
use crate::error::ErrorKind;
use crate::liveness::START_LEASE;
use crate::ports::ConsensusError;
use crate::testing::{
    FakeHost, Member, NextResult, first_report, hello, leadership_as_follower, leadership_as_leader,
    leadership_without_leader,
};

/// Connects a host and receives its Welcome and its first desired set.
async fn connect_host(member: &Member) -> FakeHost {
    let mut host = member.connect(1).await;
    assert!(matches!(host.next_message().await, ToHost::Welcome(_)));
    assert_eq!(host.next_message().await, ToHost::Keeper(None));
    assert!(matches!(host.next_message().await, ToHost::DesiredSet { .. }));
    host
}

#[tokio::test(start_paused = true)]
async fn report_is_acknowledged_after_commit() {
    let member = Member::new();
    let barriers = member.read_barrier_count();
    let mut host = connect_host(&member).await;
    assert_eq!(member.read_barrier_count(), barriers + 1, "the set must be read after the Hello");
    host.report(first_report()).await;
    assert_eq!(host.next_message().await, ToHost::ReportAck { number: 1 });
    assert!(member.committed_state().hosts.contains_key(&host_uid(1)));
    host.sender.send(ToController::Heartbeat { number: 1 }).await.unwrap();
    assert_eq!(host.next_message().await, ToHost::HeartbeatAck { number: 1, may_start_for: START_LEASE });
    assert_eq!(member.leader_proposal_count(), 1, "proposed as the leader, so never forwarded");
    drop(host.sender);
    host.task.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn desired_set_changes_are_sent_to_the_host() {
    let mut world = World::new();
    let uid = world.add_host(1, MachineShape::with_cores(8).inventory());
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let body = world.assign_command(vm, uid, world.resources_on_host(vm, uid, [0], 0));
    let member = Member::of(world);
    let mut host = connect_host(&member).await;
    member.commit_through_other_member(body);
    let ToHost::DesiredDelta { entries, .. } = host.next_message().await else { panic!("expected a delta") };
    assert!(matches!(&entries[..], [entry @ DesiredEntry::Present(_)] if entry.vm() == vm));
    member.commit_through_other_member(delete_vm_command(vm));
    let ToHost::DesiredDelta { entries, .. } = host.next_message().await else { panic!("expected a delta") };
    assert!(matches!(&entries[..], [DesiredEntry::Absent(absent)] if absent.vm == vm));
}

#[tokio::test(start_paused = true)]
async fn controller_addresses_are_sent_when_they_change() {
    let member = Member::new();
    member.set_controller_addresses(&["c2:1", "c1:1"]);
    let mut host = connect_host(&member).await;
    let expected = |addresses: &[&str]| ToHost::Controllers {
        addresses: addresses.iter().map(|address| (*address).into()).collect(),
    };
    assert_eq!(host.next_message().await, expected(&["c1:1", "c2:1"]));
    for (number, controllers, expected_addresses) in [
        (1, &["c1:1", "c2:1"][..], None),
        (2, &["c2:1", "c3:1"], Some(expected(&["c2:1", "c3:1"]))),
        // A member that knows no controllers, not even itself, has not caught up yet and sends nothing.
        (3, &[], None),
    ] {
        member.set_controller_addresses(controllers);
        host.sender.send(ToController::Heartbeat { number }).await.unwrap();
        assert_eq!(
            host.next_message().await,
            ToHost::HeartbeatAck { number, may_start_for: Millis(0) },
            "the host has not reported yet"
        );
        if let Some(expected_addresses) = expected_addresses {
            assert_eq!(host.next_message().await, expected_addresses);
        }
    }
    host.report(first_report()).await;
    assert_eq!(host.next_message().await, ToHost::ReportAck { number: 1 }, "no other message comes first");
}

#[tokio::test(start_paused = true)]
async fn cancelled_session_is_unregistered() {
    let member = Member::new();
    let host = connect_host(&member).await;
    host.task.abort();
    assert!(host.task.await.is_err());
    assert_eq!(member.cluster_handle.host_session_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn newer_session_closes_older_one() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let member = Member::of(world);
    let older = connect_host(&member).await;
    let mut newer = connect_host(&member).await;
    older.task.await.unwrap().unwrap();
    newer.sender.send(ToController::Heartbeat { number: 1 }).await.unwrap();
    assert_eq!(newer.next_message().await, ToHost::HeartbeatAck { number: 1, may_start_for: START_LEASE });
}

#[tokio::test(start_paused = true)]
async fn newer_session_closes_older_one_of_same_name_or_uid() {
    for (uid, name) in [(2, 1), (1, 2)] {
        let member = Member::new();
        let older = connect_host(&member).await;
        let newer = Hello { host: hello(uid).host, ..hello(name) };
        let mut newer = member.connect_as(newer).await;
        assert!(matches!(newer.next_message().await, ToHost::Welcome(_)));
        let ended = tokio::time::timeout(Duration::from_secs(600), older.task).await;
        ended.expect("the older session must end").unwrap().unwrap();
        assert_eq!(member.cluster_handle.host_session_count(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_of_superseded_session_are_ignored() {
    // Which of two pending events is handled first may be random: with enough rounds, both cases occur.
    for _ in 0..50 {
        let member = Member::new();
        let older = connect_host(&member).await;
        let newer = member.connect(1).await;
        older.report(first_report()).await;
        older.task.await.unwrap().unwrap();
        assert!(member.proposed_command_names().is_empty());
        drop(newer);
    }
}

#[tokio::test(start_paused = true)]
async fn follower_redirects_host_to_leader() {
    let member = Member::new();
    member.set_leadership(leadership_as_follower(3));
    let mut host = member.connect(1).await;
    assert_eq!(host.next_message().await, ToHost::Redirect { leader: Some("10.0.0.102:7440".into()) });
    host.task.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn host_waits_for_leader_with_timeout() {
    let member = Member::new();
    member.set_leadership(leadership_without_leader(3));
    let mut host = member.connect(1).await;
    let elected = async {
        tokio::time::sleep(LEADER_WAIT_TIMEOUT / 2).await;
        member.set_leadership(leadership_as_follower(4));
    };
    let (message, ()) = tokio::join!(host.next_message(), elected);
    assert_eq!(message, ToHost::Redirect { leader: leadership_as_follower(4).leader_api });

    member.set_leadership(leadership_without_leader(5));
    assert_eq!(member.connect(1).await.next_message().await, ToHost::Redirect { leader: None });
}

#[tokio::test(start_paused = true)]
async fn session_closes_when_the_term_ends() {
    for now in [leadership_as_follower(2), leadership_as_leader(2)] {
        let member = Member::new();
        let mut host = connect_host(&member).await;
        member.set_leadership(now.clone());
        assert_eq!(host.next_message().await, ToHost::Redirect { leader: now.leader_api });
        host.task.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn lower_term_is_announced_only_after_majority_read() {
    let member = Member::new();
    let mut ahead = hello(1);
    ahead.term = Term(9);
    let barriers = member.read_barrier_count();
    let mut host = member.connect_as(ahead).await;
    let ToHost::Welcome(welcome) = host.next_message().await else { panic!("expected a Welcome") };
    assert_eq!((welcome.term, welcome.overrides), (Term(1), Some(Term(9))));
    assert_eq!(member.read_barrier_count(), barriers + 1);
}

#[tokio::test(start_paused = true)]
async fn out_of_sequence_report_closes_session() {
    let member = Member::new();
    let mut host = connect_host(&member).await;
    host.report(Report { number: 2, ..first_report() }).await;
    let ToHost::Refuse { code, message } = host.next_message().await else { panic!("expected a refusal") };
    assert_eq!((&code[..], &message[..]), ("BE-1007", "report 2 is out of sequence"));
    assert_eq!(host.task.await.unwrap().unwrap_err().kind, ErrorKind::Invalid);
    assert!(member.proposed_command_names().is_empty());
}

#[tokio::test(start_paused = true)]
async fn host_with_wrong_identity_gets_only_a_refusal() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let member = Member::of(world);
    let mut duplicate = hello(2);
    duplicate.name = "h1".parse().unwrap();
    let mut host = member.connect_as(duplicate).await;
    let ToHost::Refuse { code, message } = host.next_message().await else { panic!("expected a refusal") };
    assert_eq!(code, "BE-2001");
    assert!(message.starts_with(&format!("the name \"h1\" belongs to host {};", host_uid(1))), "{message}");
    let mut impostor = hello(1);
    impostor.name = "h2".parse().unwrap();
    let mut host = member.connect_as(impostor).await;
    let ToHost::Refuse { code, .. } = host.next_message().await else {
        panic!("expected a refusal, not the VMs of another host")
    };
    assert_eq!(code, "BE-4003");
}

#[tokio::test(start_paused = true)]
async fn failed_proposal_redirects_host_without_ack() {
    let member = Member::new();
    let mut host = connect_host(&member).await;
    member.set_next_leader_result(NextResult::Fails(ConsensusError::OutcomeUnknown("no majority".into())));
    host.report(first_report()).await;
    assert_eq!(host.next_message().await, ToHost::Redirect { leader: None });
    assert_eq!(host.task.await.unwrap().unwrap_err().code, "BE-5002");
}

#[tokio::test(start_paused = true)]
async fn session_requires_exactly_one_hello() {
    let member = Member::new();
    let mut host = connect_host(&member).await;
    host.sender.send(ToController::Hello(hello(1))).await.unwrap();
    assert!(matches!(host.next_message().await, ToHost::Refuse { .. }));
    let mut inbound = futures::stream::iter([ToController::Heartbeat { number: 1 }]);
    let (outbound, _from) = tokio::sync::mpsc::channel(1);
    let ended = member.cluster_handle.serve_host("h1", &mut inbound, &outbound).await;
    assert_eq!(ended.unwrap_err().code, "BE-1012");
}

#[tokio::test(start_paused = true)]
async fn slow_host_does_not_block_others() {
    let member = Member::new();
    let stuck = member.connect(1).await;
    for number in 1..100 {
        if tokio::time::timeout(Duration::from_millis(10), stuck.sender.send(ToController::Heartbeat { number }))
            .await
            .is_err()
        {
            break;
        }
    }
    let mut other = member.connect(2).await;
    assert!(matches!(other.next_message().await, ToHost::Welcome(_)));
}

#[tokio::test(start_paused = true)]
async fn host_reports_again_after_the_version_is_raised() {
    let member = Member::of(World::with_version(2));
    let mut report = first_report();
    let inventory = report.inventory.as_mut().unwrap();
    inventory.machines.machine_types = vec!["pc-q35-7.2".into()];
    inventory.migration_address = Some("10.9.0.1:7443".into());
    let can_migrate = || member.committed_state().hosts[&host_uid(1)].inventory.machines.can_migrate();

    let mut host = connect_host(&member).await;
    host.report(report.clone()).await;
    assert_eq!(host.next_message().await, ToHost::ReportAck { number: 1 });
    assert!(!can_migrate());
    member.commit_through_other_member(berth_state::Body::RaiseClusterVersion { version: 3 });
    host.sender.send(ToController::Heartbeat { number: 1 }).await.unwrap();
    assert!(matches!(host.next_message().await, ToHost::Redirect { leader: Some(_) }));

    let mut host = connect_host(&member).await;
    host.report(report).await;
    assert_eq!(host.next_message().await, ToHost::ReportAck { number: 1 });
    assert!(can_migrate());
    host.sender.send(ToController::Heartbeat { number: 1 }).await.unwrap();
    assert!(matches!(host.next_message().await, ToHost::HeartbeatAck { .. }));
}
