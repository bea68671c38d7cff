//! Tests of membership changes: growing, shrinking, replacing, and members that must not return.

use std::fs;
use std::time::Duration;

use berth_raft::{
    Bytes, Member, MembershipError, NewMember, ProposeError, ReadMode, RefusalKind, ServiceState, SnapshotPolicy,
    TransferError, VotingRole, Warning,
};

use crate::support::{Cluster, Node, OPERATION_TIMEOUT, assert_same_payloads, split_off_leader, stop_all, wait_until};

fn new_member(name: &str) -> NewMember {
    NewMember { name: name.to_owned(), raft_addr: format!("raft-{name}"), ..NewMember::default() }
}

/// Adds a member through any other one, starts it, and makes it a voter.
async fn add_voter(cluster: &Cluster, through: &Node, name: &str) -> Node {
    let member = through.handle.add_member(new_member(name), OPERATION_TIMEOUT).await.unwrap();
    let node = cluster.start_added(&member).await;
    through.handle.promote_member(member.id, OPERATION_TIMEOUT).await.unwrap();
    node
}

/// Names of the voters and of the learners, according to one member.
fn voters_and_learners(node: &Node) -> (Vec<String>, Vec<String>) {
    let members = node.handle.status().members;
    let new_member = |role| members.iter().filter(|one| one.role == role).map(|one| one.member.name.clone()).collect();
    (new_member(VotingRole::Voter), new_member(VotingRole::Learner))
}

async fn wait_until_excluded(node: &Node) -> String {
    wait_until("the exclusion", || matches!(node.handle.status().state, ServiceState::Excluded(_))).await;
    let ServiceState::Excluded(reason) = node.handle.status().state else { unreachable!() };
    reason
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_grows_and_shrinks_without_data_loss() {
    let mut cluster = Cluster::new(1);
    // So that some members catch up by snapshot and others by entries.
    cluster.snapshot_policy = SnapshotPolicy { entries_between: 30, entries_kept: 5, ..SnapshotPolicy::default() };
    let mut nodes = vec![cluster.start(1).await];
    let mut expected = Vec::new();
    for round in 0..5_usize {
        for number in 0..40 {
            expected.push(format!("{round}-{number}"));
            nodes[round % nodes.len()].propose(expected.last().unwrap()).await.unwrap();
        }
        if nodes.len() < 5 {
            let node = add_voter(&cluster, &nodes[round % nodes.len()], &format!("late-{round}")).await;
            nodes.push(node);
        }
        assert_same_payloads(&nodes.iter().collect::<Vec<_>>(), &expected).await;
    }
    assert_eq!(voters_and_learners(&nodes[4]).0.len(), 5);
    let ids: Vec<_> = nodes.iter().map(|node| node.id).collect();
    assert!(ids.is_sorted_by(|one, next| one < next), "no id is used twice: {ids:?}");
    // The first member is the leader, and is removed first.
    for _ in 0..2 {
        let gone = nodes.remove(0);
        nodes[0].handle.remove_member(gone.id, false, OPERATION_TIMEOUT).await.unwrap();
        expected.push(format!("without {}", gone.id));
        nodes[1].propose(expected.last().unwrap()).await.unwrap();
        assert_same_payloads(&nodes.iter().collect::<Vec<_>>(), &expected).await;
        gone.stop().await;
    }
    assert_eq!(
        voters_and_learners(&nodes[0]),
        (vec!["late-1".to_owned(), "late-2".to_owned(), "late-3".to_owned()], Vec::new())
    );
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_member_is_replaced_in_one_call() {
    let cluster = Cluster::new(3);
    let (leader, mut others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("before").await.unwrap();
    let dead = others.remove(0);
    let (dead_id, through) = (dead.id, &others[0]);
    cluster.kill(dead).await;
    let member = through.handle.replace_member(dead_id, new_member("x"), OPERATION_TIMEOUT).await.unwrap();
    assert_eq!(
        through.handle.replace_member(dead_id, new_member("x"), OPERATION_TIMEOUT).await.unwrap(),
        member,
        "asked twice"
    );
    wait_until("the intention", || {
        let members = through.handle.status().members;
        members
            .iter()
            .any(|one| one.member.id == member.id && one.replaces == Some(dead_id) && one.role == VotingRole::Learner)
    })
    .await;
    let node = cluster.start_added(&member).await;
    let is_done = || {
        let (voters, learners) = voters_and_learners(through);
        learners.is_empty() && voters.contains(&"x".to_owned()) && !voters.contains(&format!("member-{dead_id}"))
    };
    wait_until("the replacement", is_done).await;
    node.propose("after").await.unwrap();
    assert_same_payloads(&[&leader, through, &node], &["before".to_owned(), "after".to_owned()]).await;
    stop_all(others.into_iter().chain([leader, node])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_that_loses_quorum_is_rejected() {
    let cluster = Cluster::new(3);
    let (leader, mut others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("before").await.unwrap();
    let dead = others.remove(0);
    let dead_id = dead.id;
    cluster.kill(dead).await;
    let is_silent = || {
        let members = leader.handle.status().members;
        members.iter().any(|one| one.member.id == dead_id && one.silent_ms.is_some_and(|silent| silent > 1500))
    };
    wait_until("the silence", is_silent).await;
    let refused = others[0].handle.remove_member(others[0].id, false, OPERATION_TIMEOUT).await.unwrap_err();
    let MembershipError::Refused(refusal) = refused else { panic!("{refused}") };
    assert_eq!(refusal.kind, RefusalKind::WouldLoseQuorum);
    assert!(refusal.reason.contains(&format!("member-{dead_id} does not")), "{}", refusal.reason);
    let unknown = others[0].handle.promote_member(77, OPERATION_TIMEOUT).await;
    assert!(matches!(unknown, Err(MembershipError::Refused(refusal)) if refusal.kind == RefusalKind::UnknownMember));
    // A learner that was not started does not become a voter, and causes no harm.
    let learner = leader.handle.add_member(new_member("x"), OPERATION_TIMEOUT).await.unwrap();
    let refused = leader.handle.promote_member(learner.id, Duration::from_millis(300)).await;
    assert!(matches!(refused, Err(MembershipError::Refused(refusal)) if refusal.kind == RefusalKind::Silent));
    // A dead member can be removed.
    others[0].handle.remove_member(dead_id, false, OPERATION_TIMEOUT).await.unwrap();
    leader.propose("after").await.unwrap();
    stop_all(others.into_iter().chain([leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_removed_while_offline_is_excluded() {
    let cluster = Cluster::new(3);
    let (leader, others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("before").await.unwrap();
    let disconnected = &others[0];
    cluster.set_disconnected(disconnected.id, true);
    leader.handle.remove_member(disconnected.id, false, OPERATION_TIMEOUT).await.unwrap();
    let term = leader.handle.status().term;
    cluster.set_disconnected(disconnected.id, false);
    let reason = wait_until_excluded(disconnected).await;
    assert!(reason.contains("was removed from the cluster"), "{reason}");
    let answer = disconnected.handle.propose(Bytes::from_static(b"never"), OPERATION_TIMEOUT).await;
    assert!(matches!(answer, Err(ProposeError::Stopped { .. })), "{answer:?}");
    assert_eq!((leader.handle.status().term, leader.handle.leadership().borrow().is_leader), (term, true));
    stop_all(others.into_iter().chain([leader])).await;
}

/// Otherwise the new member would become a voter with what the removed one has acknowledged, and lose it when it starts
/// with its own empty directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_does_not_respond_for_a_new_one_at_its_address() {
    let cluster = Cluster::new(3);
    let (leader, mut others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("before").await.unwrap();
    let removed = others.remove(0);
    leader.handle.remove_member(removed.id, false, OPERATION_TIMEOUT).await.unwrap();
    let name = format!("member-{}", removed.id);
    let new = NewMember { raft_addr: format!("raft-{}", removed.id), ..new_member(&name) };
    let member = leader.handle.add_member(new, OPERATION_TIMEOUT).await.unwrap();
    let refused = leader.handle.promote_member(member.id, Duration::from_secs(1)).await;
    assert!(
        matches!(&refused, Err(MembershipError::Refused(reason)) if reason.kind == RefusalKind::Silent),
        "{refused:?}"
    );
    wait_until_excluded(&removed).await;
    removed.stop().await;
    let node = cluster.start_added(&member).await;
    leader.handle.promote_member(member.id, OPERATION_TIMEOUT).await.unwrap();
    assert_same_payloads(&[&node], &["before".to_owned()]).await;
    stop_all(others.into_iter().chain([leader, node])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_leader_transfers_leadership() {
    let cluster = Cluster::new(3);
    let (leader, others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("before").await.unwrap();
    others[0].handle.remove_member(leader.id, false, OPERATION_TIMEOUT).await.unwrap();
    others[0].propose("after").await.unwrap();
    others[1].wait_for_leadership(|now| now.leader.as_ref().is_some_and(|next| next.id != leader.id)).await;
    let reason = wait_until_excluded(&leader).await;
    assert!(reason.contains("was removed"), "{reason}");
    stop_all(others.into_iter().chain([leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_lost_its_data_is_excluded() {
    let cluster = Cluster::new(3);
    let (leader, mut others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("kept").await.unwrap();
    let has_joined = || leader.handle.status().members.iter().all(|one| one.replicated_index > Some(3));
    leader.propose("kept too").await.unwrap();
    wait_until("the seats", has_joined).await;
    let wiped = others.remove(0);
    let id = wiped.id;
    wiped.stop().await;
    fs::remove_dir_all(cluster.data_dir(id)).unwrap();
    let back = cluster.start(id).await;
    let reason = wait_until_excluded(&back).await;
    assert!(reason.contains("remove it from the cluster and add it again"), "{reason}");
    let warning = Warning::HasLostData { member: format!("member-{id}") };
    wait_until("the warning", || leader.handle.status().warnings.contains(&warning)).await;
    // After the leader is killed, only one of three members has its data: this must not be a majority, although two
    // members are running.
    let leader_id = leader.id;
    cluster.kill(leader).await;
    let alone = others[0].handle.propose(Bytes::from_static(b"never"), Duration::from_secs(4)).await;
    // Unknown if the request was sent to the killed leader; in any case it is not acknowledged.
    assert!(matches!(alone, Err(ProposeError::NoLeader | ProposeError::OutcomeUnknown { .. })), "{alone:?}");
    let leader = cluster.start(leader_id).await;
    others[0].propose("again").await.unwrap();
    // Remove the member and add it again.
    others[0].handle.remove_member(id, false, OPERATION_TIMEOUT).await.unwrap();
    back.stop().await;
    fs::remove_dir_all(cluster.data_dir(id)).unwrap();
    let fresh = add_voter(&cluster, &others[0], "anew").await;
    fresh.propose("complete").await.unwrap();
    let expected = ["kept", "kept too", "again", "complete"].map(str::to_owned);
    assert_same_payloads(&[&fresh, &leader, &others[0]], &expected).await;
    stop_all(others.into_iter().chain([leader, fresh])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_rejoins_after_all_others_were_replaced() {
    let cluster = Cluster::new(3);
    let (leader, mut others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("old").await.unwrap();
    let sleeper = others.remove(0);
    let (sleeper_id, second) = (sleeper.id, others.remove(0));
    sleeper.stop().await;
    let a = add_voter(&cluster, &leader, "a").await;
    let b = add_voter(&cluster, &leader, "b").await;
    a.handle.remove_member(second.id, false, OPERATION_TIMEOUT).await.unwrap();
    a.handle.remove_member(leader.id, false, OPERATION_TIMEOUT).await.unwrap();
    a.propose("new").await.unwrap();
    stop_all([leader, second]).await;
    let back = cluster.start(sleeper_id).await;
    assert_same_payloads(&[&a, &b], &["old".to_owned(), "new".to_owned()]).await;
    wait_until("the sleeper", || back.state_machine.payloads() == ["old", "new"]).await;
    back.handle.read_barrier(ReadMode::Index, OPERATION_TIMEOUT).await.unwrap();
    stop_all([a, b, back]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_leader_completes_interrupted_change() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all().await;
    for round in 0..4_u64 {
        let (leader, mut others) = split_off_leader(nodes).await;
        let name = format!("late-{round}");
        let member = others[0].handle.add_member(new_member(&name), OPERATION_TIMEOUT).await.unwrap();
        others.push(cluster.start_added(&member).await);
        let leader_id = leader.id;
        let change = async {
            others[0].handle.promote_member(member.id, OPERATION_TIMEOUT).await.unwrap();
        };
        let death = async {
            // At a different point of the change in each round.
            wait_until("some progress", || {
                let status = leader.handle.status();
                status.members.iter().any(|one| one.member.id == member.id && one.replicated_index.is_some())
            })
            .await;
            tokio::time::sleep(Duration::from_millis(round * 7)).await;
            cluster.kill(leader).await;
        };
        tokio::join!(change, death);
        let through = &others[0];
        let settled = || !through.handle.status().warnings.contains(&Warning::MembershipChanging);
        wait_until("the end of the change", settled).await;
        through.handle.remove_member(leader_id, false, OPERATION_TIMEOUT).await.unwrap();
        through.propose(&name).await.unwrap();
        nodes = others;
    }
    let expected: Vec<_> = (0..4).map(|round| format!("late-{round}")).collect();
    assert_same_payloads(&nodes.iter().collect::<Vec<_>>(), &expected).await;
    assert_eq!(voters_and_learners(&nodes[0]).0.len(), 3);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_member_can_transfer_leadership() {
    let cluster = Cluster::new(3);
    let (leader, others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("before").await.unwrap();
    let to = others[1].id;
    let next = others[0].handle.request_leadership_transfer(Some(to), OPERATION_TIMEOUT).await.unwrap();
    assert_eq!(next.id, to);
    others[1].wait_for_leadership(|now| now.is_leader).await;
    others[0].propose("after").await.unwrap();
    let unknown_target = others[0].handle.request_leadership_transfer(Some(99), OPERATION_TIMEOUT).await.unwrap_err();
    assert_eq!(unknown_target, TransferError::NoCandidate { to: Some(99) });
    // An unresponsive member would leave the cluster without a leader for a while.
    cluster.set_disconnected(leader.id, true);
    let silent = leader.id;
    let is_silent = || {
        let members = others[1].handle.status().members;
        members.iter().any(|one| one.member.id == silent && one.silent_ms.is_some_and(|silent| silent > 1500))
    };
    wait_until("the silence", is_silent).await;
    let refusal = others[0].handle.request_leadership_transfer(Some(silent), OPERATION_TIMEOUT).await.unwrap_err();
    assert!(matches!(refusal, TransferError::NotReady { .. }), "{refusal}");
    cluster.set_disconnected(leader.id, false);
    stop_all(others.into_iter().chain([leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_failure_domain_causes_a_warning() {
    let mut cluster = Cluster::new(3);
    cluster.members[0].failure_domain = "rack 1".to_owned();
    cluster.members[1].failure_domain = "rack 2".to_owned();
    cluster.members[2].failure_domain = "rack 1".to_owned();
    let nodes = cluster.start_all().await;
    nodes[0].propose("first").await.unwrap();
    let shared = Warning::SharedFailureDomain {
        failure_domain: "rack 1".to_owned(),
        members: vec!["member-1".to_owned(), "member-3".to_owned()],
    };
    assert_eq!(nodes[1].handle.status().warnings, [shared]);
    let moved = Member { failure_domain: "rack 3".to_owned(), ..cluster.members[2].clone() };
    nodes[1].handle.update_member(moved, OPERATION_TIMEOUT).await.unwrap();
    wait_until("no warning", || nodes.iter().all(|node| node.handle.status().warnings.is_empty())).await;
    stop_all(nodes).await;
}
