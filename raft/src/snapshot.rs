//! Snapshot files: written under a temporary name, verified, renamed, and sent to other members unchanged.
//!
//! ```text
//! header record      last log entry and membership of the snapshot
//! chunk record …     the state in pieces, each with its checksum
//! end record         expected number of chunks and bytes, and the checksum of the whole state
//! ```
//!
//! A file gets its final name only after all of it was synced. So a file with a final name that is incomplete is
//! damaged. The transport sends the bytes of the file unchanged, and the receiver verifies every record before it uses
//! any.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::error::OpenError;
use crate::machine::{BoxError, SnapshotEncoder};
use crate::options::SnapshotPolicy;
use crate::store::directory::{damaged, io_error};
use crate::store::files::{self, sync_directory};
use crate::store::removal::remove_in_steps;
use crate::types::{LogId, SnapshotMeta, Types};

mod incoming;
mod stream;
mod trigger;

use incoming::IncomingState;
pub(crate) use incoming::SnapshotIdentity;
use stream::{SnapshotError, StateReader, StateWriter};
use trigger::SnapshotTrigger;

pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotFile>;

/// Bytes at the end of a snapshot file whose checksum identifies it: the last record is about this long, and covers all
/// the others.
const DIGESTED_END_BYTES: u64 = 32;

/// Read buffer size for restoring or verifying a snapshot.
const READ_AHEAD_BYTES: usize = 256 * 1024;

/// An open snapshot file. It stays readable even if a newer one has replaced it.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    path: PathBuf,
    file: Arc<File>,
    /// Whether the file was received from another member and is not installed yet.
    is_incoming: bool,
}

impl SnapshotFile {
    fn open(path: PathBuf, is_incoming: bool) -> io::Result<Self> {
        let file = Arc::new(File::open(&path)?);
        Ok(Self { path, file, is_incoming })
    }

    /// Reads up to `length` bytes at `offset`; fewer only at the end of the file.
    pub(crate) fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let mut filled = 0;
        while filled < length {
            let position = offset + u64::try_from(filled).expect("a buffer's length fits into 64 bits");
            match self.file.read_at(&mut bytes[filled..], position)? {
                0 => break,
                read => filled += read,
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }

    /// The identity of this snapshot, which covers the log up to `last`. Blocks.
    pub(crate) fn identity(&self, last: Option<LogId>) -> io::Result<SnapshotIdentity> {
        let length = self.length()?;
        let end = self.read_at(length.saturating_sub(DIGESTED_END_BYTES), READ_AHEAD_BYTES)?;
        Ok(SnapshotIdentity { last_log_id: last, length, digest: berth_frame::crc32(&end) })
    }

    /// Size of the file in bytes.
    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Removes a received file that was not installed.
    pub(crate) fn discard_incoming(&self) {
        if self.is_incoming {
            // An installed file has another name. If the removal fails, the next opening removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }

    /// Path of the file; it may no longer exist if a newer snapshot has replaced it.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Verifies every record, and returns what the snapshot covers. Blocks.
    pub(crate) fn check(&self) -> Result<SnapshotMeta, SnapshotError> {
        let (meta, mut state) = self.open_state()?;
        state.finish()?;
        Ok(meta)
    }

    /// Passes the state to `restore`, and then verifies that the file was complete. Blocks.
    pub(crate) fn restore(&self, restore: impl FnOnce(&mut dyn Read) -> Result<(), BoxError>) -> Result<(), BoxError> {
        let (_, mut state) = self.open_state()?;
        let restored = restore(&mut state);
        // Check the file first: damage is the cause of any error of the state machine.
        state.finish()?;
        restored
    }

    fn open_state(&self) -> Result<(SnapshotMeta, StateReader), SnapshotError> {
        StateReader::open(BufReader::with_capacity(
            READ_AHEAD_BYTES,
            FileCursor { file: Arc::clone(&self.file), offset: 0 },
        ))
    }
}

/// Reads a file at its own offset, so that several readers can share the file.
struct FileCursor {
    file: Arc<File>,
    offset: u64,
}

impl Read for FileCursor {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(into, self.offset)?;
        self.offset += u64::try_from(read).expect("a buffer's length fits into 64 bits");
        Ok(read)
    }
}

/// The newest snapshot, and its directory.
#[derive(Debug)]
pub(crate) struct SnapshotStore {
    directory: PathBuf,
    current: Mutex<Option<(SnapshotMeta, SnapshotFile)>>,
    /// Makes the names of temporary files unique.
    next_temp_number: AtomicU64,
    incoming: Mutex<IncomingState>,
    /// Held while a file is written, so that `close` can wait for its end.
    write_lock: Mutex<()>,
    is_closed: AtomicBool,
    pub(crate) trigger: SnapshotTrigger,
}

/// Forwards writes until the store is closed.
struct AbortableWriter<'a> {
    store: &'a SnapshotStore,
    writer: StateWriter,
}

impl Write for AbortableWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.store.check_open()?;
        self.writer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

impl SnapshotStore {
    /// Opens the directory, removes unfinished files, and verifies the newest snapshot.
    pub(crate) fn open(directory: &Path) -> Result<Self, OpenError> {
        Self::open_with_policy(directory, SnapshotPolicy::default())
    }

    /// Like [`open`](Self::open), with another policy for new snapshots.
    pub(crate) fn open_with_policy(directory: &Path, policy: SnapshotPolicy) -> Result<Self, OpenError> {
        let SnapshotFiles { newest, superseded } = list_snapshots(directory)?;
        let current = newest.as_deref().map(open_verified).transpose()?;
        for path in superseded {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error("remove", &path)(error)),
                _ => {}
            }
        }
        Ok(Self {
            directory: directory.to_owned(),
            current: Mutex::new(current),
            next_temp_number: AtomicU64::new(0),
            incoming: Mutex::default(),
            write_lock: Mutex::default(),
            is_closed: AtomicBool::new(false),
            trigger: SnapshotTrigger::new(policy),
        })
    }

    /// Prevents new snapshot files, and waits until none is being written: afterwards the directory may be opened
    /// again. Blocks.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        drop(self.lock_writes());
    }

    fn check_open(&self) -> io::Result<()> {
        if self.is_closed.load(Ordering::Acquire) {
            return Err(io::Error::other("this member is shutting down"));
        }
        Ok(())
    }

    fn lock_writes(&self) -> MutexGuard<'_, ()> {
        self.write_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a new snapshot is due.
    pub(crate) fn is_due(&self) -> bool {
        self.trigger.is_due(self.newest_snapshot_bytes())
    }

    /// Whether a new snapshot can no longer be postponed.
    pub(crate) fn is_overdue(&self) -> bool {
        self.trigger.is_overdue(self.newest_snapshot_bytes())
    }

    /// Size of the newest snapshot in bytes.
    pub(crate) fn newest_snapshot_bytes(&self) -> u64 {
        self.lock().as_ref().and_then(|(_, file)| file.length().ok()).unwrap_or_default()
    }

    pub(crate) fn current(&self) -> Option<Snapshot> {
        let current = self.lock();
        current.as_ref().map(|(meta, file)| Snapshot { meta: meta.clone(), snapshot: file.clone() })
    }

    /// Writes a snapshot and makes it the current one, unless a newer one exists by then. Blocks.
    pub(crate) fn write(&self, meta: &SnapshotMeta, state: SnapshotEncoder) -> io::Result<Snapshot> {
        let _working = self.lock_writes();
        self.check_open()?;
        let temporary = self.temp_path("making");
        let written = StateWriter::create(&temporary, meta).and_then(|writer| {
            let mut while_open = AbortableWriter { store: self, writer };
            state(&mut while_open).map_err(io::Error::other)?;
            self.check_open()?;
            while_open.writer.finish()
        });
        if let Err(error) = written {
            // Free the space, because the disk may be full. If the removal fails, the next opening removes the file.
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }
        self.install_file(meta, &temporary)
    }

    /// Makes a received snapshot the current one after verifying all of it. Blocks.
    pub(crate) fn install(&self, meta: &SnapshotMeta, received: &SnapshotFile) -> io::Result<SnapshotFile> {
        let _working = self.lock_writes();
        self.check_open()?;
        let invalid = |message: String| io::Error::new(io::ErrorKind::InvalidData, message);
        let path = received.path.display();
        let found = received.check().map_err(|defect| invalid(format!("the snapshot {path} is damaged: {defect}")))?;
        if found != *meta {
            return Err(invalid(format!("the snapshot {path} does not cover the log entries that were announced")));
        }
        let is_local = received.path.starts_with(&self.directory);
        if is_local && !received.is_incoming {
            return Ok(received.clone());
        }
        let temporary = if is_local { received.path.clone() } else { self.copy(received)? };
        let installed = self.install_file(meta, &temporary)?;
        if installed.meta != *meta {
            return Err(io::Error::other(format!("the snapshot {path} is older than the present one")));
        }
        Ok(installed.snapshot)
    }

    fn copy(&self, other: &SnapshotFile) -> io::Result<PathBuf> {
        let temporary = self.temp_path("copy");
        let mut file = files::create(&temporary)?;
        io::copy(&mut FileCursor { file: Arc::clone(&other.file), offset: 0 }, &mut file)?;
        file.sync_all()?;
        Ok(temporary)
    }

    /// Renames a complete file to its final name, and removes the file that it replaces.
    fn install_file(&self, meta: &SnapshotMeta, temporary: &Path) -> io::Result<Snapshot> {
        // The caller holds the lock for writes. That of `current` is not held during I/O, because the consensus takes it too.
        let path = self.directory.join(file_name(meta.last_log_id));
        if let Some(newer) = self.current()
            && newer.meta.last_log_id > meta.last_log_id
        {
            fs::remove_file(temporary)?;
            return Ok(newer);
        }
        fs::rename(temporary, &path)?;
        sync_directory(&self.directory)?;
        let file = SnapshotFile::open(path.clone(), false)?;
        let old = self.lock().replace((meta.clone(), file.clone()));
        if let Some((_, old)) = old
            && old.path != path
        {
            // If a crash prevents this removal, the next opening removes the file.
            remove_in_steps(&old.path, old.file)?;
        }
        Ok(Snapshot { meta: meta.clone(), snapshot: file })
    }

    fn temp_path(&self, purpose: &str) -> PathBuf {
        let number = self.next_temp_number.fetch_add(1, Ordering::Relaxed);
        self.directory.join(format!("{purpose}-{number}.new"))
    }

    fn lock(&self) -> MutexGuard<'_, Option<(SnapshotMeta, SnapshotFile)>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The content of the snapshot directory.
struct SnapshotFiles {
    newest: Option<PathBuf>,
    /// Replaced and unfinished files, which can be removed.
    superseded: Vec<PathBuf>,
}

fn list_snapshots(directory: &Path) -> Result<SnapshotFiles, OpenError> {
    let mut newest: Option<((u64, u64), PathBuf)> = None;
    let mut superseded = Vec::new();
    for entry in fs::read_dir(directory).map_err(io_error("list the directory", directory))? {
        let path = entry.map_err(io_error("list the directory", directory))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.strip_suffix(".new").is_some() {
            superseded.push(path);
        } else if let Some(order) = parse_file_name(&name) {
            match &mut newest {
                Some((best, best_path)) if *best < order => {
                    superseded.push(std::mem::replace(best_path, path));
                    *best = order;
                }
                Some(_) => superseded.push(path),
                None => newest = Some((order, path)),
            }
        } else {
            return Err(OpenError::ForeignFiles {
                path: directory.to_owned(),
                reason: format!("it contains {name:?}"),
            });
        }
    }
    Ok(SnapshotFiles { newest: newest.map(|(_, path)| path), superseded })
}

/// Opens a snapshot file and verifies every record.
fn open_verified(path: &Path) -> Result<(SnapshotMeta, SnapshotFile), OpenError> {
    let file = SnapshotFile::open(path.to_owned(), false).map_err(io_error("open", path))?;
    let meta = file.check().map_err(|defect| match defect {
        SnapshotError::DamagedRecord { record, source } => damaged(path, &record, source),
        SnapshotError::Io(error) => io_error("read", path)(error),
    })?;
    Ok((meta, file))
}

/// File name of the snapshot up to `last`; names sort by index, then by term.
fn file_name(last: Option<LogId>) -> String {
    let (index, term) = last.map_or((0, 0), |last| (last.index, last.leader_id.term));
    format!("{index:020}-{term:020}.snapshot")
}

fn parse_file_name(name: &str) -> Option<(u64, u64)> {
    let (index, term) = name.strip_suffix(".snapshot")?.split_once('-')?;
    Some((index.parse().ok()?, term.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use super::*;
    use crate::types::log_id;

    #[test]
    fn closed_store_aborts_and_rejects_snapshots() {
        let root = tempfile::tempdir().unwrap();
        let store = Arc::new(SnapshotStore::open(root.path()).unwrap());
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, 7)), ..SnapshotMeta::default() };
        let (started, has_begun) = mpsc::channel();
        let (writer, closer) = (Arc::clone(&store), Arc::clone(&store));
        let announced = meta.clone();
        let created = thread::spawn(move || {
            let endless: SnapshotEncoder = Box::new(move |out| {
                loop {
                    out.write_all(&[7; 1000])?;
                    started.send(()).unwrap_or_default();
                }
            });
            writer.write(&announced, endless).map(drop)
        });
        has_begun.recv().unwrap();
        closer.close();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0, "the partial file is removed");
        assert!(created.join().unwrap().unwrap_err().to_string().contains("shutting down"));
        let small: SnapshotEncoder = Box::new(|out| Ok(out.write_all(b"state")?));
        assert!(store.write(&meta, small).is_err());
        assert!(SnapshotStore::open(root.path()).unwrap().current().is_none());
    }
}
