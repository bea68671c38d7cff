//! Tests of the retry loop that waits for a leader.

use std::sync::atomic::{AtomicU32, Ordering};

use super::*;
use crate::faulty_engine::{NoPeers, RecordingMachine};
use crate::open::open;
use crate::options::Options;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_for_a_leader_does_not_spin() {
    let root = tempfile::tempdir().unwrap();
    let members: Vec<_> = (1..=3).map(|id| Member { id, name: format!("member-{id}"), ..Member::default() }).collect();
    let options = Options::new(1, root.path(), members, Arc::new(NoPeers));
    let (handle, _service) = open(options, RecordingMachine::default()).await.unwrap();
    let checks = AtomicU32::new(0);
    let attempt = async |_, _| {
        checks.fetch_add(1, Ordering::Relaxed);
        Err(ProposeError::NoLeader)
    };
    let local = handle.slot.local_member();
    let is_leaderless = |error: &ProposeError| *error == ProposeError::NoLeader;
    let stopped = |reason| ProposeError::Stopped { reason };
    let waited = LEADER_RETRY_INTERVAL * 20;
    let answer: Result<(), _> = retry_until_leader(&local, waited, attempt, is_leaderless, stopped).await;
    assert_eq!(answer, Err(ProposeError::NoLeader));
    // One attempt per pause, and one for each step of the failed elections of this member.
    let checks = checks.into_inner();
    assert!((2..60).contains(&checks), "{checks}");
    handle.shutdown().await;
}
