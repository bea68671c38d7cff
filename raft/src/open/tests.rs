//! Tests of opening a member, and of a disk that fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::error::{ProposeError, ReadError};
use crate::faulty_engine::{FaultyEngine, NoPeers, RecordingMachine};
use crate::local::has_no_data;
use crate::options::{Member, ReadMode};
use crate::status::ServiceState;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_failure_stops_member_until_reopened() {
    let root = tempfile::tempdir().unwrap();
    let only = Member { id: 1, name: "only".to_owned(), ..Member::default() };
    let options = Options::new(1, root.path(), vec![only], Arc::new(NoPeers));
    let is_broken = Arc::new(AtomicBool::new(false));
    let breaking = Arc::clone(&is_broken);
    let wrap = move |engine| Arc::new(FaultyEngine { engine, is_broken: Arc::clone(&breaking) }) as Arc<dyn Engine>;
    let (handle, _service) =
        open_with(options.clone(), Box::new(RecordingMachine::default()), Box::new(wrap)).await.unwrap();
    handle.propose(Bytes::from_static(b"kept"), TEST_TIMEOUT).await.unwrap();

    is_broken.store(true, Ordering::Relaxed);
    let answer = handle.propose(Bytes::from_static(b"in doubt"), TEST_TIMEOUT).await;
    assert!(matches!(answer, Err(ProposeError::OutcomeUnknown { .. })), "{answer:?}");
    handle.leadership().wait_for(|now| now.leader.is_none()).await.unwrap();
    let ServiceState::Failed(reason) = handle.status().state else { panic!("{:?}", handle.status()) };
    assert!(reason.contains("no space left on the device"), "{reason}");
    let answer = handle.propose(Bytes::from_static(b"refused"), TEST_TIMEOUT).await;
    assert!(matches!(&answer, Err(ProposeError::Stopped { reason }) if reason.contains("no space left")), "{answer:?}");
    assert!(matches!(handle.read_barrier(ReadMode::Index, TEST_TIMEOUT).await, Err(ReadError::Stopped { .. })));
    handle.shutdown().await;

    let journal = RecordingMachine::default();
    let (handle, _service) = open(options, journal.clone()).await.unwrap();
    handle.propose(Bytes::from_static(b"again"), TEST_TIMEOUT).await.unwrap();
    let events = journal.0.lock().unwrap().clone();
    assert_eq!(
        (events.first().unwrap(), events.last().unwrap()),
        (&Bytes::from_static(b"kept"), &Bytes::from_static(b"again"))
    );
    assert!(!events.contains(&Bytes::from_static(b"refused")));
    handle.shutdown().await;
}

#[tokio::test]
async fn reopened_member_reports_its_log_immediately() {
    let root = tempfile::tempdir().unwrap();
    let only = Member { id: 1, name: "only".to_owned(), ..Member::default() };
    let options = Options::new(1, root.path(), vec![only], Arc::new(NoPeers));
    let (handle, _service) = open(options.clone(), RecordingMachine::default()).await.unwrap();
    handle.propose(Bytes::from_static(b"kept"), TEST_TIMEOUT).await.unwrap();
    handle.shutdown().await;

    // On a single thread, the Raft core has not run yet when it has just been created.
    let (handle, service) = open(options, RecordingMachine::default()).await.unwrap();
    assert!(
        !has_no_data(&service.slot.local_member().metrics()),
        "a leader would conclude that this member has lost its data"
    );
    handle.shutdown().await;
}
