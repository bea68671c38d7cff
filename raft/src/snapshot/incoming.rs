//! Receives snapshots. An interrupted transfer is kept, so that the next one can continue it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard, PoisonError};

use super::stream::SYNC_INTERVAL_BYTES;
use super::{Snapshot, SnapshotFile, SnapshotStore};
use crate::status::TransferProgress;
use crate::store::files;
use crate::types::LogId;

/// Identifies a snapshot file. Snapshots of the same entries from different members have different identities.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SnapshotIdentity {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) length: u64,
    pub(crate) digest: u32,
}

/// A partly received snapshot.
#[derive(Debug)]
struct PartialSnapshot {
    identity: SnapshotIdentity,
    path: PathBuf,
    file: File,
    received: u64,
    unsynced: u64,
}

/// The snapshot that is being received, or was when the connection failed. There is at most one: a new transfer
/// replaces it.
#[derive(Debug, Default)]
pub(crate) struct IncomingState {
    partial: Option<PartialSnapshot>,
    /// Progress of the running transfer; none while it is interrupted.
    progress: Option<TransferProgress>,
}

/// A running transfer. If it is dropped before its end, the received part is kept.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    store: Arc<SnapshotStore>,
    /// `None` only after `finish`.
    partial: Option<PartialSnapshot>,
}

impl SnapshotStore {
    /// Starts to receive a snapshot, or continues an interrupted transfer. Blocks.
    pub(crate) fn start_receiving(self: &Arc<Self>, identity: SnapshotIdentity) -> io::Result<IncomingSnapshot> {
        let kept = self.incoming_state().partial.take();
        let partial = match kept {
            Some(partial) if partial.identity == identity => partial,
            other => {
                if let Some(PartialSnapshot { path, .. }) = other {
                    fs::remove_file(path)?;
                }
                let path = self.temp_path("incoming");
                let file = files::create(&path)?;
                PartialSnapshot { identity, path, file, received: 0, unsynced: 0 }
            }
        };
        let incoming = IncomingSnapshot { store: Arc::clone(self), partial: Some(partial) };
        incoming.publish_progress();
        Ok(incoming)
    }

    /// Progress of the snapshot that is being received.
    pub(crate) fn receive_progress(&self) -> Option<TransferProgress> {
        self.incoming_state().progress
    }

    fn incoming_state(&self) -> MutexGuard<'_, IncomingState> {
        self.incoming.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl IncomingSnapshot {
    fn partial(&self) -> &PartialSnapshot {
        self.partial.as_ref().expect("the partial file is taken only by finish")
    }

    /// Bytes received so far.
    pub(crate) fn received(&self) -> u64 {
        self.partial().received
    }

    fn publish_progress(&self) {
        let PartialSnapshot { received, identity, .. } = self.partial();
        self.store.incoming_state().progress =
            Some(TransferProgress { bytes: *received, total_bytes: identity.length });
    }

    /// Appends a chunk, if it is the next one and intact. Blocks.
    pub(crate) fn push(&mut self, offset: u64, bytes: &[u8], crc32: u32) -> io::Result<()> {
        let invalid = |message: String| Err(io::Error::new(io::ErrorKind::InvalidData, message));
        let PartialSnapshot { received, identity, file, unsynced, .. } =
            self.partial.as_mut().expect("the partial file is taken only by finish");
        let length = u64::try_from(bytes.len()).map_err(io::Error::other)?;
        if offset != *received || length > identity.length.saturating_sub(*received) {
            return invalid(format!(
                "{length} bytes at offset {offset} do not continue the {received} bytes received so far"
            ));
        }
        if berth_frame::crc32(bytes) != crc32 {
            return invalid(format!("the {length} bytes at offset {offset} were damaged in transit"));
        }
        file.write_all(bytes)?;
        *received += length;
        *unsynced += length;
        // Sync in portions, so that the barriers of the log never wait for a whole snapshot.
        if *unsynced >= SYNC_INTERVAL_BYTES {
            *unsynced = 0;
            file.sync_data()?;
        }
        self.publish_progress();
        Ok(())
    }

    /// Syncs the file and verifies every record. Blocks.
    pub(crate) fn finish(mut self) -> io::Result<Snapshot> {
        let PartialSnapshot { path, file, .. } = self.partial.take().expect("the partial file is taken only by finish");
        let finished = file.sync_all().and_then(|()| SnapshotFile::open(path.clone(), true)).and_then(|file| {
            let meta = file.check().map_err(|defect| {
                io::Error::new(io::ErrorKind::InvalidData, format!("the received snapshot is damaged: {defect}"))
            })?;
            Ok(Snapshot { meta, snapshot: file })
        });
        if finished.is_err() {
            // The file is useless; if this removal fails, the next opening removes it.
            let _ = fs::remove_file(path);
        }
        finished
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        let mut incoming = self.store.incoming_state();
        incoming.progress = None;
        if let Some(partial) = self.partial.take()
            && let Some(PartialSnapshot { path, .. }) = incoming.partial.replace(partial)
        {
            // If this fails, the next opening removes the file.
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{SnapshotMeta, log_id};

    const PIECE: usize = 100_000;

    /// A directory with two stores: a snapshot of several hundred kilobytes in one of them, the bytes of its file, and
    /// another store to receive it.
    fn stores() -> (tempfile::TempDir, Arc<SnapshotStore>, SnapshotFile, Vec<u8>) {
        let root = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| root.path().join(name));
        let [from, to] = [from, to].map(|directory| {
            fs::create_dir(&directory).unwrap();
            Arc::new(SnapshotStore::open(&directory).unwrap())
        });
        let state: Vec<u8> = (0..300_000_u32).map(|number| number.to_le_bytes()[0]).collect();
        let meta = SnapshotMeta { last_log_id: Some(log_id(2, 9)), ..SnapshotMeta::default() };
        let file = from.write(&meta, Box::new(move |out| Ok(out.write_all(&state)?))).unwrap().snapshot;
        let bytes = fs::read(file.path()).unwrap();
        (root, to, file, bytes)
    }

    fn identity(file: &SnapshotFile) -> SnapshotIdentity {
        file.identity(Some(log_id(2, 9))).unwrap()
    }

    fn push(incoming: &mut IncomingSnapshot, bytes: &[u8]) {
        let offset = usize::try_from(incoming.received()).unwrap();
        let piece = &bytes[offset..bytes.len().min(offset + PIECE)];
        incoming.push(incoming.received(), piece, berth_frame::crc32(piece)).unwrap();
    }

    #[test]
    fn interrupted_transfer_resumes() {
        let (root, store, file, bytes) = stores();
        let mut incoming = store.start_receiving(identity(&file)).unwrap();
        push(&mut incoming, &bytes);
        let of = u64::try_from(bytes.len()).unwrap();
        assert_eq!(store.receive_progress(), Some(TransferProgress { bytes: 100_000, total_bytes: of }));
        drop(incoming);
        assert_eq!(store.receive_progress(), None);
        let mut incoming = store.start_receiving(identity(&file)).unwrap();
        assert_eq!(incoming.received(), 100_000);
        while incoming.received() < of {
            push(&mut incoming, &bytes);
        }
        let snapshot = incoming.finish().unwrap();
        assert_eq!(snapshot.meta.last_log_id, Some(log_id(2, 9)));
        store.install(&snapshot.meta, &snapshot.snapshot).unwrap();
        assert_eq!(fs::read(store.current().unwrap().snapshot.path()).unwrap(), bytes);
        assert_eq!(fs::read_dir(root.path().join("to")).unwrap().count(), 1, "nothing else is left");
    }

    #[test]
    fn damaged_or_misplaced_chunk_is_rejected() {
        let (_root, store, file, bytes) = stores();
        let mut incoming = store.start_receiving(identity(&file)).unwrap();
        push(&mut incoming, &bytes);
        let piece = &bytes[PIECE..2 * PIECE];
        let right = berth_frame::crc32(piece);
        let mut wrong = piece.to_vec();
        wrong[7] ^= 1;
        assert_eq!(incoming.push(100_000, &wrong, right).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(incoming.push(99_999, piece, right).is_err());
        assert!(incoming.push(100_001, piece, right).is_err());
        drop(incoming);
        assert_eq!(store.start_receiving(identity(&file)).unwrap().received(), 100_000);
    }

    #[test]
    fn damaged_snapshot_is_rejected_at_the_end() {
        let (root, store, file, mut bytes) = stores();
        let mut incoming = store.start_receiving(identity(&file)).unwrap();
        push(&mut incoming, &bytes);
        drop(incoming);
        let other = SnapshotIdentity { digest: 1, ..identity(&file) };
        let mut incoming = store.start_receiving(other).unwrap();
        assert_eq!(incoming.received(), 0);
        bytes[50_000] ^= 1;
        while incoming.received() < identity(&file).length {
            push(&mut incoming, &bytes);
        }
        let error = incoming.finish().unwrap_err();
        assert!(error.to_string().contains("the received snapshot is damaged: at chunk 0"), "{error}");
        assert_eq!(fs::read_dir(root.path().join("to")).unwrap().count(), 0, "nothing is left of it");
        assert!(store.current().is_none());
    }
}
