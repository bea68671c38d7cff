//! Tests of three members in one process: forwarding, failover, restarts, linearizable reads, snapshots and
//! authorisation.

use std::time::{Duration, Instant};

use berth_raft::{Bytes, ProposeError, ReadError, ReadMode, ServiceState, SnapshotPolicy, TransferError, VotingRole};
use tonic::Code;

use crate::support::wire::{Ballot, ReadIndexRequest, ReadIndexResponse, VoteRequest, VoteResponse, call};
use crate::support::{Cluster, OPERATION_TIMEOUT, assert_same_payloads, split_off_leader, stop_all, wait_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_through_follower_is_visible_on_every_member() {
    let cluster = Cluster::new(3);
    let (leader, followers) = split_off_leader(cluster.start_all().await).await;
    let mut expected = Vec::new();
    for round in 0..20 {
        let node = [&followers[0], &followers[1], &leader][round % 3];
        let text = format!("write {round}");
        assert_eq!(node.propose(&text).await.unwrap(), u64::try_from(round).unwrap() + 1);
        expected.push(text);
        // Immediately, and on the other members: a lagging member would return an older state.
        assert_same_payloads(&[&followers[1], &leader, &followers[0]], &expected).await;
    }
    let status = leader.handle.status();
    assert_eq!(status.members.len(), 3);
    assert!(status.members.iter().all(|member| member.role == VotingRole::Voter));
    assert!(status.members.iter().all(|member| member.replicated_index.is_some()), "{status:?}");
    assert_eq!(followers[0].handle.status().leader.map(|member| member.id), Some(leader.id));
    stop_all(followers.into_iter().chain([leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_takes_under_three_seconds_and_loses_nothing() {
    let cluster = Cluster::new(3);
    let (leader, followers) = split_off_leader(cluster.start_all().await).await;
    let mut expected = Vec::new();
    for round in 0..50 {
        expected.push(format!("before {round}"));
        followers[round % 2].propose(&expected[round]).await.unwrap();
    }
    let dead = leader.id;
    let killed = Instant::now();
    cluster.kill(leader).await;
    expected.push("after".to_owned());
    // The proposal waits for the new leader: while there is none, it is certain that nothing was executed.
    assert_eq!(followers[0].propose("after").await.unwrap(), 51);
    let elapsed = killed.elapsed();
    assert!(elapsed < Duration::from_secs(3), "the next write took {elapsed:?}");
    assert_same_payloads(&[&followers[0], &followers[1]], &expected).await;
    let back = cluster.start(dead).await;
    expected.push("rejoined".to_owned());
    back.propose("rejoined").await.unwrap();
    assert_same_payloads(&[&back, &followers[0], &followers[1]], &expected).await;
    stop_all(followers.into_iter().chain([back])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_members_restart_with_the_same_state() {
    let cluster = Cluster::new(3);
    let nodes = cluster.start_all().await;
    let expected: Vec<_> = (0..30).map(|round| format!("write {round}")).collect();
    for (round, text) in expected.iter().enumerate() {
        nodes[round % 3].propose(text).await.unwrap();
    }
    for node in nodes {
        cluster.kill(node).await;
    }
    let nodes = cluster.start_all().await;
    assert_same_payloads(&nodes.iter().collect::<Vec<_>>(), &expected).await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposal_results_are_correct_when_leaders_are_killed() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.start_all().await;
    let mut acknowledged = Vec::new();
    let mut refused = Vec::new();
    let mut unknown = 0;
    for round in 0..4_usize {
        let (leader, others) = split_off_leader(nodes).await;
        let writers = others.iter().enumerate().map(|(writer, node)| async move {
            let mut answers = Vec::new();
            for number in 0..60 {
                let text = format!("{round}-{writer}-{number}");
                let timeout = Duration::from_millis(if number % 7 == 0 { 20 } else { 5000 });
                answers.push((text.clone(), node.handle.propose(Bytes::from(text), timeout).await));
            }
            answers
        });
        let id = leader.id;
        let killing = async {
            wait_until("some progress", || others[0].state_machine.payloads().len() > acknowledged.len() + 10).await;
            cluster.kill(leader).await;
        };
        let (answers, ()) = tokio::join!(futures::future::join_all(writers), killing);
        for (text, answer) in answers.into_iter().flatten() {
            match answer {
                Ok(_) => acknowledged.push(text),
                Err(ProposeError::NoLeader) => refused.push(text),
                Err(ProposeError::OutcomeUnknown { .. }) => unknown += 1,
                Err(error) => panic!("{error}"),
            }
        }
        nodes = others;
        nodes.push(cluster.start(id).await);
    }
    let mut observed = Vec::new();
    for node in &nodes {
        node.handle.read_barrier(ReadMode::Index, OPERATION_TIMEOUT).await.unwrap();
        let local_payloads = node.state_machine.payloads();
        assert!(observed.is_empty() || observed == local_payloads, "two members differ");
        observed = local_payloads;
    }
    assert!(acknowledged.iter().all(|text| observed.contains(text)), "an acknowledged write is lost");
    assert!(refused.iter().all(|text| !observed.contains(text)), "a refused write was made");
    let mut once = observed.clone();
    once.sort();
    once.dedup();
    assert_eq!(once.len(), observed.len(), "a write was made twice");
    assert!(observed.len() <= acknowledged.len() + unknown);
    assert!(acknowledged.len() > 200, "only {} writes were acknowledged, {unknown} unknown", acknowledged.len());
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_reads_are_linearizable_on_every_member() {
    let cluster = Cluster::new(3);
    let (leader, followers) = split_off_leader(cluster.start_all().await).await;
    for round in 1..=30 {
        let nodes = [&leader, &followers[0], &followers[1]];
        nodes[round % 3].propose(&format!("write {round}")).await.unwrap();
        for node in nodes {
            node.handle.read_barrier(ReadMode::Lease, OPERATION_TIMEOUT).await.unwrap();
            assert_eq!(node.state_machine.payloads().len(), round, "member {}", node.id);
        }
    }
    stop_all(followers.into_iter().chain([leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_leader_rejects_reads_and_writes() {
    let cluster = Cluster::new(3);
    let (old, others) = split_off_leader(cluster.start_all().await).await;
    others[0].propose("before").await.unwrap();
    cluster.set_disconnected(old.id, true);
    let short = Duration::from_millis(300);
    assert_eq!(old.handle.read_barrier(ReadMode::Index, short).await, Err(ReadError::NoLeader));
    let lost = old.handle.propose(Bytes::from_static(b"lost"), short).await;
    assert!(matches!(lost, Err(ProposeError::OutcomeUnknown { .. } | ProposeError::NoLeader)), "{lost:?}");
    // After its lease has expired, it no longer reports itself as the leader, although it knows no other one.
    old.wait_for_leadership(|now| now.leader.is_none() && !now.is_leader).await;
    assert_eq!(old.handle.read_barrier(ReadMode::Lease, short).await, Err(ReadError::NoLeader));
    let new = others[0].wait_for_leadership(|now| now.leader.as_ref().is_some_and(|leader| leader.id != old.id)).await;
    assert!(new.term > 1);
    assert_eq!(others[1].propose("after").await.unwrap(), 2);
    assert_eq!(old.handle.read_barrier(ReadMode::Index, short).await, Err(ReadError::NoLeader));
    cluster.set_disconnected(old.id, false);
    let expected = ["before".to_owned(), "after".to_owned()];
    assert_same_payloads(&[&old, &others[0], &others[1]], &expected).await;
    stop_all(others.into_iter().chain([old])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_leader_is_replaced() {
    let cluster = Cluster::new(3);
    let (old, others) = split_off_leader(cluster.start_all().await).await;
    others[0].propose("before").await.unwrap();
    cluster.set_frozen(old.id, true);
    // The outcome of a proposal that was sent to the unresponsive leader is unknown, which is reported as soon as the
    // stream is closed.
    let started = Instant::now();
    let answer = others[0].handle.propose(Bytes::from_static(b"in doubt"), OPERATION_TIMEOUT).await;
    assert!(matches!(answer, Err(ProposeError::OutcomeUnknown { .. })), "{answer:?}");
    assert!(started.elapsed() < Duration::from_secs(6), "it took {:?}", started.elapsed());
    others[1].propose("after").await.unwrap();
    cluster.set_frozen(old.id, false);
    let expected = ["before".to_owned(), "after".to_owned()];
    assert_same_payloads(&[&others[0], &others[1], &old], &expected).await;
    stop_all(others.into_iter().chain([old])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_member_does_not_depose_leader() {
    let cluster = Cluster::new(3);
    let (leader, others) = split_off_leader(cluster.start_all().await).await;
    let term = leader.handle.status().term;
    let disconnected = &others[0];
    cluster.set_disconnected(disconnected.id, true);
    disconnected.wait_for_leadership(|now| now.leader.is_none() || now.term == term).await;
    leader.propose("meanwhile").await.unwrap();
    // Long enough for several elections, if the member could start one without a pre-vote.
    let until = Instant::now() + Duration::from_secs(4);
    wait_until("four seconds", || Instant::now() > until).await;
    cluster.set_disconnected(disconnected.id, false);
    assert_same_payloads(&[disconnected], &["meanwhile".to_owned()]).await;
    assert_eq!(leader.handle.status().term, term, "the leader was not deposed");
    assert!(leader.handle.leadership().borrow().is_leader);
    stop_all(others.into_iter().chain([leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_attempts_to_dead_member_back_off() {
    let cluster = Cluster::new(3);
    let (leader, others) = split_off_leader(cluster.start_all().await).await;
    let down = others[0].id;
    cluster.set_disconnected(down, true);
    leader.propose("meanwhile").await.unwrap();
    // With a heartbeat every 100 ms and an increasing pause for replication, there are about twenty attempts per second
    // at most; a loop without pauses makes thousands. A slow machine only makes this slower.
    let (first, started) = (cluster.connect_attempts(down), Instant::now());
    wait_until("a hundred calls", || cluster.connect_attempts(down) >= first + 100).await;
    assert!(started.elapsed() > Duration::from_secs(3), "a hundred calls took only {:?}", started.elapsed());
    cluster.set_disconnected(down, false);
    stop_all(others.into_iter().chain([leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_member_catches_up_by_snapshot() {
    let mut cluster = Cluster::new(3);
    cluster.snapshot_policy = SnapshotPolicy { entries_between: 50, entries_kept: 5, ..SnapshotPolicy::default() };
    let (leader, mut others) = split_off_leader(cluster.start_all().await).await;
    others[0].propose("first").await.unwrap();
    let disconnected = others.remove(0);
    let id = disconnected.id;
    disconnected.stop().await;
    let mut expected = vec!["first".to_owned()];
    for round in 0..300 {
        // Several hundred kilobytes in total, so that the snapshot needs several reads.
        expected.push(format!("{round} {}", "x".repeat(10_000)));
        leader.propose(expected.last().unwrap()).await.unwrap();
    }
    wait_until("purging", || leader.handle.status().purged_index.is_some_and(|purged| purged > 200)).await;
    let back = cluster.start(id).await;
    assert_same_payloads(&[&back], &expected).await;
    // The state is visible slightly before the status reports the snapshot.
    wait_until("the snapshot", || back.handle.status().snapshot_index.is_some_and(|snapshot| snapshot >= 200)).await;
    // The state from the snapshot survives a restart, and the log continues after it.
    back.stop().await;
    let back = cluster.start(id).await;
    expected.push("last".to_owned());
    back.propose("last").await.unwrap();
    assert_same_payloads(&[&back, &leader, &others[0]], &expected).await;
    // Another snapshot may be in progress.
    let kept = || std::fs::read_dir(cluster.data_dir(id).join("snapshots")).unwrap().count();
    wait_until("the removal of all but one snapshot", || kept() == 1).await;
    stop_all(others.into_iter().chain([back, leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_snapshot_transfer_resumes() {
    let mut cluster = Cluster::new(3);
    cluster.snapshot_policy = SnapshotPolicy { entries_between: 5, entries_kept: 1, ..SnapshotPolicy::default() };
    let (leader, mut others) = split_off_leader(cluster.start_all().await).await;
    others[0].propose("first").await.unwrap();
    let disconnected = others.remove(0);
    let id = disconnected.id;
    disconnected.stop().await;
    // Several dozen megabytes, so that the transfer takes a while.
    let mut expected = vec!["first".to_owned()];
    for round in 0..60 {
        expected.push(format!("{round} {}", "x".repeat(800_000)));
        leader.propose(expected.last().unwrap()).await.unwrap();
    }
    wait_until("purging", || leader.handle.status().purged_index.is_some_and(|purged| purged > 50)).await;
    // A newer snapshot would be sent from its beginning, so wait for the last one.
    let is_last = |status: berth_raft::Status| {
        status.snapshot_index.zip(status.last_log_index).is_some_and(|(at, end)| end - at < 5)
    };
    wait_until("the last snapshot", || is_last(leader.handle.status())).await;
    let term = leader.handle.status().term;
    cluster.freeze_after(id, 20_000_000);
    let before = cluster.sent_bytes(id);
    let back = cluster.start(id).await;
    let received = || back.handle.status().snapshot_progress.map_or_default(|progress| progress.bytes);
    wait_until("a part of the snapshot", || cluster.sent_bytes(id) > before + 20_000_000 && received() > 10_000_000)
        .await;
    let reported = leader.handle.status().members.iter().find(|one| one.member.id == id).unwrap().snapshot_progress;
    cluster.set_disconnected(id, true);
    wait_until("the break", || back.handle.status().snapshot_progress.is_none()).await;
    assert!(reported.is_none_or(|progress| progress.total_bytes > 30_000_000), "{reported:?}");
    cluster.set_frozen(id, false);
    cluster.set_disconnected(id, false);
    assert_same_payloads(&[&back], &expected).await;
    // A transfer from the beginning would send all 48 MB again, in addition to the first 20 MB.
    let transferred = cluster.sent_bytes(id) - before;
    assert!(transferred < 60_000_000, "the transfer started from the beginning: {transferred} bytes");
    assert_eq!(leader.handle.status().term, term, "no election was needed");
    stop_all(others.into_iter().chain([back, leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_needs_no_election_timeout() {
    let cluster = Cluster::new(3);
    let (leader, others) = split_off_leader(cluster.start_all().await).await;
    let refusal = others[0].handle.transfer_leadership(None, OPERATION_TIMEOUT).await.unwrap_err();
    assert_eq!(refusal, TransferError::NotLeader { leader: Some(format!("member-{}", leader.id)) });
    let unknown_target = leader.handle.transfer_leadership(Some(99), OPERATION_TIMEOUT).await.unwrap_err();
    assert_eq!(unknown_target, TransferError::NoCandidate { to: Some(99) });
    let started = Instant::now();
    let target = others[1].id;
    let next = leader.handle.transfer_leadership(Some(target), OPERATION_TIMEOUT).await.unwrap();
    assert_eq!(next.id, target);
    assert_eq!(leader.propose("through the new leader").await.unwrap(), 1);
    assert!(started.elapsed() < Duration::from_secs(1), "it took {:?}", started.elapsed());
    stop_all(others.into_iter().chain([leader])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_without_majority_rejects_requests() {
    let cluster = Cluster::new(3);
    let (leader, followers) = split_off_leader(cluster.start_all().await).await;
    leader.propose("first").await.unwrap();
    let ids: Vec<_> = followers.iter().map(|node| node.id).collect();
    stop_all(followers).await;
    let short = Duration::from_millis(300);
    assert_eq!(leader.handle.read_barrier(ReadMode::Index, short).await, Err(ReadError::NoLeader));
    let answer = leader.handle.propose(Bytes::from_static(b"second"), short).await;
    assert!(matches!(answer, Err(ProposeError::OutcomeUnknown { .. } | ProposeError::NoLeader)), "{answer:?}");
    assert_eq!(leader.handle.status().state, ServiceState::Running);
    let back = cluster.start(ids[0]).await;
    back.propose("third").await.unwrap();
    back.handle.read_barrier(ReadMode::Index, OPERATION_TIMEOUT).await.unwrap();
    assert!(back.state_machine.payloads().contains(&"third".to_owned()));
    stop_all([leader, back]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_and_impersonating_peers_are_rejected() {
    let cluster = Cluster::new(3);
    let (leader, others) = split_off_leader(cluster.start_all().await).await;
    leader.propose("first").await.unwrap();
    let read = "/berth.raft.v1.Raft/ReadIndex";
    let request = ReadIndexRequest { timeout_ms: 5000 };
    let io = cluster.connect_as("member-2", leader.id).await.unwrap();
    let answer: ReadIndexResponse = call(io, read, request.clone()).await.unwrap();
    assert!(answer.index.is_some());
    let io = cluster.connect_as("stranger", leader.id).await.unwrap();
    let refusal = call::<_, ReadIndexResponse>(io, read, request).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);

    let term = leader.handle.status().term;
    let (victim, other) = (others[0].id, others[1].id);
    let ballot = |member| VoteRequest { ballot: Some(Ballot { term: term + 10, member, committed: false }) };
    let name = format!("member-{other}");
    let io = cluster.connect_as(&name, leader.id).await.unwrap();
    let refusal = call::<_, VoteResponse>(io, "/berth.raft.v1.Raft/Vote", ballot(victim)).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);
    assert!(refusal.message().contains(&format!("must not send requests for member {victim}")), "{refusal}");
    let io = cluster.connect_as(&name, leader.id).await.unwrap();
    let answer: VoteResponse = call(io, "/berth.raft.v1.Raft/Vote", ballot(other)).await.unwrap();
    assert!(!answer.granted, "its log is shorter, and there is a leader");
    assert_eq!(leader.handle.status().term, term);
    stop_all(others.into_iter().chain([leader])).await;
}
