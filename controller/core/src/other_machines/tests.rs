//! Tests of which machine gets the session of a host.

use std::time::Duration;

use berth_model::BootId;
use berth_model::session::{ToController, ToHost};
use berth_model::testing::{MachineShape, host_uid};
use berth_state::testing::World;

use super::*;
use crate::status::host_conditions;
use crate::testing::{FakeHost, Member, hello};

fn world(version: u32) -> World {
    let mut world = World::with_version(version);
    world.add_host(1, MachineShape::with_cores(8).inventory());
    world
}

/// A host whose machine has the UUID `a`.
fn host(liveness: Liveness) -> Host {
    let mut host = Host { liveness, ..Host::clone(&world(4).cluster.hosts[&host_uid(1)]) };
    host.failover.machine_uuid = Some("a".into());
    host
}

fn machine(has_new_boot: bool, has_new_address: bool, uuid: Option<&str>) -> Hello {
    let own = hello(1);
    Hello {
        boot: if has_new_boot { BootId("new".into()) } else { own.boot.clone() },
        address: if has_new_address { "192.0.2.9:7443".into() } else { own.address.clone() },
        machine_uuid: uuid.map(str::to_owned),
        ..own
    }
}

fn at(now: u64, heard_at: Option<u64>) -> Presence {
    let (now, heard_at) = (Millis(now), heard_at.map(Millis));
    Presence { has_session: heard_at.is_some(), heard_at, now, scale: TimeScale::default() }
}

#[test]
fn new_leader_decides_by_likeness_and_liveness() {
    for (hello, expected) in [
        (machine(false, false, Some("a")), [true; 3]),
        (machine(false, false, Some("b")), [true; 3]),
        (machine(true, false, Some("a")), [true; 3]),
        (machine(true, false, None), [true; 3]),
        (machine(false, true, Some("a")), [true; 3]),
        (machine(false, true, None), [false, false, true]),
        (machine(true, true, Some("a")), [false, false, true]),
        (machine(true, true, None), [false; 3]),
        (machine(true, false, Some("b")), [false; 3]),
        (machine(false, true, Some("b")), [false; 3]),
        (machine(true, true, Some("b")), [false; 3]),
    ] {
        let is_accepted = |liveness| Claims::default().decide(&host(liveness), &hello, at(0, None)) == Decision::Accept;
        assert_eq!([Liveness::Alive, Liveness::Suspect, Liveness::Lost].map(is_accepted), expected, "{hello:?}");
    }
}

#[test]
fn reboot_waits_only_for_the_old_session_to_fall_silent() {
    let (mut claims, host, rebooted) = (Claims::default(), host(Liveness::Alive), machine(true, false, Some("a")));
    assert_eq!(claims.decide(&host, &rebooted, at(1000, Some(0))), Decision::Wait);
    assert_eq!(claims.refused(Millis(1000)), None);
    assert_eq!(claims.decide(&host, &rebooted, at(5000, Some(0))), Decision::Accept);
    assert_eq!(claims.decide(&host, &rebooted, at(5001, Some(5000))), Decision::Accept, "that session is its own");
}

#[test]
fn proven_copy_stays_refused_when_the_host_is_lost() {
    let (mut claims, twin) = (Claims::default(), machine(true, false, Some("a")));
    assert_eq!(claims.decide(&host(Liveness::Alive), &twin, at(1000, Some(0))), Decision::Wait);
    let Decision::Refuse(copy) = claims.decide(&host(Liveness::Alive), &twin, at(3000, Some(2900))) else {
        panic!("the host has sent a heartbeat since")
    };
    let (mut lost, refused) = (host(Liveness::Lost), Decision::Refuse(copy.clone()));
    assert_eq!(claims.decide(&lost, &twin, at(999_000, None)), refused);
    lost.failover.other_machine = Some(copy);
    assert_eq!(Claims::default().decide(&lost, &twin, at(0, None)), refused, "also by the next leader");
}

#[test]
fn label_accepts_one_machine_unless_the_host_is_alive() {
    let is_accepted = |liveness, boot: &str| {
        let mut host = host(liveness);
        host.meta.labels.insert(OtherMachine::ACCEPT_LABEL.into(), boot.into());
        Claims::default().decide(&host, &machine(true, false, Some("b")), at(0, None)) == Decision::Accept
    };
    assert!(is_accepted(Liveness::Lost, "new"));
    assert!(!is_accepted(Liveness::Lost, "earlier") && !is_accepted(Liveness::Alive, "new"));
}

/// Returns when the session has handled the heartbeat and all that follows from it.
async fn beat(host: &mut FakeHost) {
    for number in [1, 2] {
        host.sender.send(ToController::Heartbeat { number }).await.unwrap();
        while !matches!(host.next_message().await, ToHost::HeartbeatAck { .. }) {}
    }
}

#[tokio::test(start_paused = true)]
async fn copy_is_refused_and_shown_until_it_is_gone() {
    for version in [1, 3, 4] {
        let member = Member::of(world(version));
        let is_in_state = || {
            let view = member.committed_state();
            host_conditions(&view, &view.hosts[&host_uid(1)]).iter().any(|condition| condition.kind == "OtherMachine")
        };
        let mut original = member.connect(1).await;
        beat(&mut original).await;
        let mut copy = member.connect_as(machine(true, true, Some("b"))).await;
        assert!(matches!(copy.next_message().await, ToHost::Refuse { code, .. } if code == "BE-2230"));
        copy.task.await.unwrap().unwrap();
        beat(&mut original).await;
        assert_eq!((member.cluster_handle.other_machines().len(), is_in_state()), (1, version == 4));

        tokio::time::advance(Duration::from_millis(FORGET_AFTER.0)).await;
        beat(&mut original).await;
        assert_eq!((member.cluster_handle.other_machines().len(), is_in_state()), (0, false));
    }
}
