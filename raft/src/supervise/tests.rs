//! Tests of a disk that fails and works again.

use std::sync::atomic::AtomicBool;

use bytes::Bytes;

use super::*;
use crate::error::{ProposeError, ReadError};
use crate::faulty_engine::{FaultyEngine, NoPeers, RecordingMachine};
use crate::options::{Member, ReadMode};
use crate::store::engine::Engine;

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

fn options(root: &Path) -> Options {
    let only = Member { id: 1, name: "only".to_owned(), ..Member::default() };
    Options::new(1, root, vec![only], Arc::new(NoPeers))
}

/// A supervised member with a disk that the test can break, and its current state machine.
async fn open_supervised_member(root: &Path) -> (Handle, Arc<AtomicBool>, RecordingMachine) {
    let is_broken = Arc::new(AtomicBool::new(false));
    let breaking = Arc::clone(&is_broken);
    let wrap = move |engine| Arc::new(FaultyEngine { engine, is_broken: Arc::clone(&breaking) }) as Arc<dyn Engine>;
    let journal = RecordingMachine::default();
    let machine = journal.clone();
    let make = move || {
        machine.0.lock().unwrap().clear();
        Box::new(machine.clone()) as Box<dyn DynStateMachine>
    };
    let (handle, _service) = open_supervised_with(options(root), Box::new(make), Box::new(wrap)).await.unwrap();
    (handle, is_broken, journal)
}

async fn propose(handle: &Handle, text: &'static str) -> Result<(), ProposeError> {
    handle.propose(Bytes::from_static(text.as_bytes()), TEST_TIMEOUT).await.map(drop)
}

async fn wait_for_failure_reason(handle: &Handle) -> String {
    let mut leadership = handle.leadership();
    tokio::time::timeout(TEST_TIMEOUT, leadership.wait_for(|now| now.leader.is_none())).await.unwrap().unwrap();
    let ServiceState::Failed(reason) = handle.status().state else { panic!("{:?}", handle.status()) };
    reason
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_reopens_after_disk_failure() {
    let root = tempfile::tempdir().unwrap();
    let (handle, is_broken, journal) = open_supervised_member(root.path()).await;
    let mut leadership = handle.leadership();
    for round in 1..=2 {
        propose(&handle, "kept").await.unwrap();
        is_broken.store(true, Ordering::Relaxed);
        let answer = propose(&handle, "in doubt").await;
        assert!(matches!(answer, Err(ProposeError::OutcomeUnknown { .. })), "{answer:?}");
        let reason = wait_for_failure_reason(&handle).await;
        assert!(reason.contains("no space left on the device"), "{reason}");
        let answer = propose(&handle, "refused").await;
        assert!(matches!(answer, Err(ProposeError::Stopped { .. })), "{answer:?}");
        let read = handle.read_barrier(ReadMode::Index, TEST_TIMEOUT).await;
        assert!(matches!(read, Err(ReadError::Stopped { .. })), "{read:?}");

        is_broken.store(false, Ordering::Relaxed);
        tokio::time::timeout(TEST_TIMEOUT, leadership.wait_for(|now| now.is_leader)).await.unwrap().unwrap();
        assert_eq!(handle.status().state, ServiceState::Running);
        propose(&handle, "again").await.unwrap();
        handle.read_barrier(ReadMode::Index, TEST_TIMEOUT).await.unwrap();
        let events = journal.0.lock().unwrap().clone();
        let times =
            |text: &'static str| events.iter().filter(|one| **one == Bytes::from_static(text.as_bytes())).count();
        assert_eq!((times("kept"), times("again"), times("refused")), (round, round, 0), "{events:?}");
        assert_eq!(handle.metrics().reopen_count(), u64::try_from(round).unwrap());
    }
    handle.shutdown().await;
    assert_eq!(handle.status().state, ServiceState::Stopped);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_entry_prevents_reopening() {
    let root = tempfile::tempdir().unwrap();
    let (handle, _, journal) = open_supervised_member(root.path()).await;
    propose(&handle, "kept").await.unwrap();
    let answer = propose(&handle, "unknown").await;
    assert!(matches!(answer, Err(ProposeError::OutcomeUnknown { .. })), "{answer:?}");
    let reason = wait_for_failure_reason(&handle).await;
    assert!(reason.contains("a record from the future"), "{reason}");
    // The supervisor has released the directory and has nothing more to do.
    let lock = fs::File::open(root.path().join("LOCK")).unwrap();
    let released = async {
        while lock.try_lock().is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, released).await.unwrap();
    assert_eq!(handle.metrics().reopen_count(), 0);
    assert_eq!(journal.0.lock().unwrap().len(), 1);
    handle.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_stops_waiting_for_the_disk() {
    let root = tempfile::tempdir().unwrap();
    let (handle, is_broken, _) = open_supervised_member(root.path()).await;
    is_broken.store(true, Ordering::Relaxed);
    let _ = propose(&handle, "in doubt").await;
    wait_for_failure_reason(&handle).await;
    handle.shutdown().await;
    is_broken.store(false, Ordering::Relaxed);
    let (again, _service) = crate::open(options(root.path()), RecordingMachine::default()).await.unwrap();
    propose(&again, "mine").await.unwrap();
    again.shutdown().await;
}

/// The core stops in this way when it finds the task that applies entries gone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_reopens_after_its_core_stops_unasked() {
    let root = tempfile::tempdir().unwrap();
    let (handle, ..) = open_supervised_member(root.path()).await;
    propose(&handle, "kept").await.unwrap();
    let mut leadership = handle.leadership();
    let old_term = leadership.wait_for(|now| now.is_leader).await.unwrap().term;
    let local = handle.slot.local_member();
    local.raft.shutdown().await.unwrap();
    assert_eq!(local.state(&local.metrics()), ServiceState::Failed("the state machine stopped".to_owned()));
    drop(local);
    let reopened = leadership.wait_for(|now| now.is_leader && now.term > old_term);
    tokio::time::timeout(TEST_TIMEOUT, reopened).await.unwrap().unwrap();
    propose(&handle, "again").await.unwrap();
    handle.shutdown().await;
}
