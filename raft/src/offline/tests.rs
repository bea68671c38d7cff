use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::options::{ByteStream, Connector, Options};
use crate::{Handle, open};

/// Stores every proposal as one line.
#[derive(Debug, Default)]
struct Lines(Vec<u8>);

impl StateMachine for Lines {
    type Snapshot = Vec<u8>;

    fn apply(&mut self, entries: &[Entry]) -> Vec<Bytes> {
        for entry in entries {
            self.0.extend_from_slice(&entry.payload);
            self.0.push(b'\n');
        }
        entries.iter().map(|_| Bytes::new()).collect()
    }
    fn snapshot(&self) -> Vec<u8> {
        self.0.clone()
    }
    fn write(snapshot: &Vec<u8>, out: &mut dyn Write) -> Result<(), BoxError> {
        Ok(out.write_all(snapshot)?)
    }
    fn restore(&mut self, from: &mut dyn Read) -> Result<(), BoxError> {
        self.0.clear();
        from.read_to_end(&mut self.0)?;
        Ok(())
    }
}

struct NoPeers;

impl Connector for NoPeers {
    fn connect(&self, _: &Member) -> futures::future::BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        Box::pin(async { Err(io::Error::other("there are no other members")) })
    }
}

fn member(id: u64) -> Member {
    Member { id, name: "c1".into(), raft_addr: "10.0.0.1:1".into(), api_addr: "10.0.0.1:2".into(), ..Member::default() }
}

async fn run(data_dir: &Path, id: u64) -> Handle {
    let options = Options::new(id, data_dir, vec![member(id)], Arc::new(NoPeers));
    open(options, Lines::default()).await.unwrap().0
}

const TEST_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn recover_reads_whole_log_and_leaves_directory_usable() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let handle = run(&data, 1).await;
    for text in ["one", "two", "three"] {
        handle.propose(Bytes::from(text), TEST_TIMEOUT).await.unwrap();
    }
    handle.shutdown().await;
    for _ in 0..2 {
        let found = recover_state(&data, 1, Lines::default()).unwrap();
        assert_eq!(found.machine.0, b"one\ntwo\nthree\n");
        assert!(found.last_index >= 3 && found.last_term >= 1, "{found:?}");
        assert_eq!(found.members, [member(1)]);
    }
    assert!(matches!(recover_state(&data, 2, Lines::default()), Err(OpenError::OtherMember { .. })));
    let handle = run(&data, 1).await;
    handle.propose(Bytes::from("four"), TEST_TIMEOUT).await.unwrap();
    handle.shutdown().await;
}

#[tokio::test]
async fn seeded_directory_starts_as_single_member_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    create_from_state(&data, &member(1), (7, 1000), 5, |out| Ok(out.write_all(b"before\n")?)).unwrap();
    let handle = run(&data, 1).await;
    handle.propose(Bytes::from("after"), TEST_TIMEOUT).await.unwrap();
    let status = handle.status();
    assert!(status.term > 7 && status.last_log_index.is_some_and(|last| last > 1000), "{status:?}");
    handle.shutdown().await;
    let found = recover_state(&data, 1, Lines::default()).unwrap();
    assert_eq!(found.machine.0, b"before\nafter\n");
    let snapshot = fs::read_dir(data.join("snapshots")).unwrap().next().unwrap().unwrap();
    assert_eq!(snapshot.metadata().unwrap().mode() & 0o777, 0o600, "only the owner can read it");
}

#[test]
fn seed_needs_empty_directory_and_recover_a_used_one() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("precious"), "data").unwrap();
    let refused = create_from_state(dir.path(), &member(1), (1, 1), 1, |_| Ok(())).unwrap_err();
    assert!(matches!(refused, OpenError::ForeignFiles { .. }), "{refused}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was added");
    let nowhere = dir.path().join("none");
    assert!(matches!(recover_state(&nowhere, 1, Lines::default()), Err(OpenError::Io { .. })));
    assert!(!nowhere.exists());
}

#[test]
fn failed_seed_cannot_start_an_empty_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let failed = create_from_state(&data, &member(1), (1, 1), 1, |_| Err("no state".into())).unwrap_err();
    assert!(failed.to_string().contains("no state"), "{failed}");
    // The vote was written, so the directory does not count as unused.
    assert!(create_from_state(&data, &member(1), (1, 1), 1, |_| Ok(())).is_err());
}
