//! Stores the host's ledger on disk, as a log of records that are synced before the daemon acts on them (invariant:
//! Ledger before action).
//!
//! Records are appended. When the log is much longer than its content requires, it is compacted: a new log is written and
//! synced under another name and then renamed, so that there is always one complete log. If the daemon is killed or the
//! machine loses power, the last record may be incomplete. The daemon has not acted on it, so it is removed. Any other
//! damage is an error, because the unreadable record may be the one that makes a placement outdated (invariant: One host
//! per VM).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use berth_host::ledger::{Ledger, LedgerRecord};
use berth_host::record::{self, RecordError};
use berth_model::HostUid;
use nix::fcntl::{Flock, FlockArg};

const LOG: &str = "ledger";
const NEW_LOG: &str = "ledger.new";
const LOCK: &str = "lock";

/// Size in bytes below which the log is not compacted, because the saved space is not worth the effort.
const MIN_COMPACTION_BYTES: u64 = 1 << 20;
/// The log is compacted when it is this many times longer than its content requires.
const MAX_LOG_GROWTH_FACTOR: u64 = 4;

/// Why the ledger cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The failed operation, such as `cannot read`.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("another berth-hostd uses {}; stop it first", path.display())]
    InUse { path: PathBuf },
    /// A record before the end of the log cannot be read.
    #[error(
        "cannot read the ledger {} at byte {offset}: {source}{}",
        path.display(),
        if matches!(source, RecordError::UnknownRecord { .. }) {
            ""
        } else {
            ". Without it, this host does not know which placements are outdated: restore a good copy of the file, or \
             move it away; the host then registers with a new identity, and the VMs that run here are shown as orphans"
        }
    )]
    Damaged {
        path: PathBuf,
        /// Position of the record, in bytes.
        offset: u64,
        source: RecordError,
    },
    /// The log does not begin with the UID of the host.
    #[error(
        "the ledger {} lacks the host's identity; restore a good copy, or move it away to register the host with a new \
         identity",
        path.display()
    )]
    MissingHostRecord { path: PathBuf },
    #[error("cannot encode a ledger record: {0}")]
    Encode(RecordError),
}

/// The files of the ledger. A lock ensures that only one process uses them.
#[derive(Debug)]
pub struct LedgerStore {
    dir: PathBuf,
    log: File,
    /// Size of the complete and synced records, in bytes.
    length: u64,
    /// The content of the log.
    stored_ledger: Ledger,
    /// The log may end with an incomplete record, so it must be rewritten before the next append.
    needs_rewrite: bool,
    _lock: Flock<File>,
}

impl LedgerStore {
    pub(crate) fn exists(dir: &Path) -> bool {
        dir.join(LOG).exists()
    }

    /// Opens the ledger in `dir`. If there is none, creates one with the UID that `mint` returns.
    pub fn open(dir: &Path, mint: impl FnOnce() -> HostUid) -> Result<(Self, Ledger), StoreError> {
        fs::create_dir_all(dir).map_err(io_error("cannot create", dir))?;
        let lock = lock(dir)?;
        // Left by an interrupted rewrite. The old log is complete.
        match fs::remove_file(dir.join(NEW_LOG)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io_error("cannot remove", dir.join(NEW_LOG))(error));
            }
            _ => {}
        }
        let path = dir.join(LOG);
        let mut log = open_log(&path)?;
        let mut bytes = Vec::new();
        log.read_to_end(&mut bytes).map_err(io_error("cannot read", &path))?;
        let (records, whole) = decode_records(&path, &bytes)?;
        if whole < bytes.len() {
            tracing::warn!(
                file = %path.display(), at = whole, bytes = bytes.len() - whole,
                "removing the last ledger record: it is incomplete and was never acted on"
            );
            log.set_len(whole as u64).map_err(io_error("cannot truncate", &path))?;
            log.sync_all().map_err(io_error("cannot sync", &path))?;
        }
        log.seek(SeekFrom::End(0)).map_err(io_error("cannot seek in", &path))?;
        let is_new = records.is_empty();
        let ledger = if is_new {
            Ledger::new(mint())
        } else {
            Ledger::replay(records).ok_or_else(|| StoreError::MissingHostRecord { path: path.clone() })?
        };
        let dir = dir.to_owned();
        let mut store =
            Self { dir, log, length: whole as u64, stored_ledger: ledger.clone(), needs_rewrite: false, _lock: lock };
        let mut ledger = ledger;
        if is_new {
            // Store the UID before anything uses it, so that the host has the same one after the next start.
            store.append(ledger.take_unsaved())?;
            sync_dir(&store.dir)?;
        }
        store.stored_ledger.take_unsaved();
        Ok((store, ledger))
    }

    /// Appends records and syncs them.
    ///
    /// After an error, it is unknown whether they were stored. Pass the same records again; the log is then rewritten.
    pub fn append(&mut self, records: Vec<LedgerRecord>) -> Result<(), StoreError> {
        if self.needs_rewrite {
            let mut mirror = self.stored_ledger.clone();
            for record in records {
                mirror.apply(record);
            }
            self.rewrite(&mirror)?;
            self.stored_ledger = mirror;
        } else {
            let mut bytes = Vec::new();
            for record in &records {
                bytes.extend(record::encode(record.clone()).map_err(StoreError::Encode)?);
            }
            self.needs_rewrite = true;
            let path = self.dir.join(LOG);
            self.log.write_all(&bytes).map_err(io_error("cannot write", &path))?;
            self.log.sync_data().map_err(io_error("cannot sync", &path))?;
            self.needs_rewrite = false;
            self.length += bytes.len() as u64;
            for record in records {
                self.stored_ledger.apply(record);
            }
        }
        self.compact();
        Ok(())
    }

    /// Compacts the log if it is too long. If this fails, the next append tries again.
    fn compact(&mut self) {
        if self.length < MIN_COMPACTION_BYTES {
            return;
        }
        let length: usize = self
            .stored_ledger
            .snapshot()
            .into_iter()
            .filter_map(|record| record::encode(record).ok())
            .map(|bytes| bytes.len())
            .sum();
        if self.length > MAX_LOG_GROWTH_FACTOR * length as u64 {
            let mirror = self.stored_ledger.clone();
            if let Err(error) = self.rewrite(&mirror) {
                tracing::warn!(%error, "cannot compact the ledger; it keeps growing");
            }
        }
    }

    fn rewrite(&mut self, ledger: &Ledger) -> Result<(), StoreError> {
        let (path, temporary) = (self.dir.join(LOG), self.dir.join(NEW_LOG));
        let mut bytes = Vec::new();
        for record in ledger.snapshot() {
            bytes.extend(record::encode(record).map_err(StoreError::Encode)?);
        }
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .read(true)
            .mode(0o600)
            .open(&temporary)
            .map_err(io_error("cannot create", &temporary))?;
        file.write_all(&bytes).map_err(io_error("cannot write", &temporary))?;
        file.sync_all().map_err(io_error("cannot sync", &temporary))?;
        // From here on, nothing may be written to the old file, even if a later operation fails.
        self.needs_rewrite = true;
        fs::rename(&temporary, &path).map_err(io_error("cannot rename", &temporary))?;
        self.log = file;
        self.length = bytes.len() as u64;
        sync_dir(&self.dir)?;
        self.needs_rewrite = false;
        Ok(())
    }
}

/// The records in `bytes`, and the number of bytes that they take.
fn decode_records(path: &Path, bytes: &[u8]) -> Result<(Vec<LedgerRecord>, usize), StoreError> {
    let (mut records, mut at) = (Vec::new(), 0);
    while at < bytes.len() {
        match record::decode(&bytes[at..]) {
            Ok((record, taken)) => {
                records.push(record);
                at += taken;
            }
            // After a power failure, some file systems leave zeros where data was not written yet.
            Err(error) if error.is_truncated() || bytes[at..].iter().all(|byte| *byte == 0) => break,
            Err(source) => return Err(StoreError::Damaged { path: path.into(), offset: at as u64, source }),
        }
    }
    Ok((records, at))
}

fn lock(dir: &Path) -> Result<Flock<File>, StoreError> {
    let path = dir.join(LOCK);
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(io_error("cannot open", &path))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, error)| match error {
        nix::errno::Errno::EWOULDBLOCK => StoreError::InUse { path: dir.into() },
        other => io_error("cannot lock", &path)(other.into()),
    })
}

fn open_log(path: &Path) -> Result<File, StoreError> {
    OpenOptions::new()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .mode(0o600)
        .open(path)
        .map_err(io_error("cannot open", path))
}

fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error("cannot sync", dir))
}

fn io_error(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.into();
    move |source| StoreError::Io { action, path, source }
}

#[cfg(test)]
mod tests {
    use berth_host::journal::VmJournal;
    use berth_model::session::{Absent, DesiredEntry};
    use berth_model::{BootId, Epoch, Incarnation, Stamp, VmUid};

    use super::*;

    fn host() -> HostUid {
        "host1".parse().unwrap()
    }

    fn open(dir: &Path) -> (LedgerStore, Ledger) {
        LedgerStore::open(dir, host).unwrap()
    }

    fn open_error(dir: &Path) -> StoreError {
        LedgerStore::open(dir, || panic!("the ledger already has a host UID")).unwrap_err()
    }

    fn vm(number: u64) -> VmUid {
        format!("vm{number}").parse().unwrap()
    }

    /// Accepts a change of a VM and stores it.
    fn accept_and_store(store: &mut LedgerStore, ledger: &mut Ledger, number: u64, epoch: u64) {
        let stamp = Stamp { incarnation: Incarnation(1), epoch: Epoch(epoch) };
        ledger.accept_desired_delta(&[DesiredEntry::Absent(Absent { vm: vm(number), stamp, with_disk: true })], &[]);
        store.append(ledger.take_unsaved()).unwrap();
    }

    #[test]
    fn host_uid_is_generated_once() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()));
        let (_store, ledger) = LedgerStore::open(dir.path(), || panic!("a second host UID was generated")).unwrap();
        assert_eq!(ledger.host(), host());
    }

    #[test]
    fn ledger_is_restored_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, mut ledger) = open(dir.path());
        accept_and_store(&mut store, &mut ledger, 1, 5);
        accept_and_store(&mut store, &mut ledger, 2, 6);
        let snapshot = ledger.snapshot();
        drop(store);
        assert_eq!(open(dir.path()).1.snapshot(), snapshot);
    }

    #[test]
    fn second_daemon_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (_store, _) = open(dir.path());
        assert!(matches!(open_error(dir.path()), StoreError::InUse { .. }));
    }

    #[test]
    fn truncated_last_record_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOG);
        let (mut store, mut ledger) = open(dir.path());
        accept_and_store(&mut store, &mut ledger, 1, 5);
        let (before, snapshot) = (fs::metadata(&path).unwrap().len(), ledger.snapshot());
        // This appends two records, the entry and its journal. Either may be truncated.
        accept_and_store(&mut store, &mut ledger, 2, 6);
        let whole = fs::read(&path).unwrap();
        drop(store);
        let first = usize::try_from(before).unwrap();
        let (_, second) = record::decode(&whole[first..]).unwrap();
        for length in first + 1..first + second {
            fs::write(&path, &whole[..length]).unwrap();
            assert_eq!(open(dir.path()).1.snapshot(), snapshot);
            assert_eq!(fs::metadata(&path).unwrap().len(), before);
            let zeros = vec![0; length - first];
            fs::write(&path, [&whole[..first], &zeros].concat()).unwrap();
            assert_eq!(open(dir.path()).1.snapshot(), snapshot);
        }
    }

    #[test]
    fn damaged_ledger_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOG);
        let (mut store, mut ledger) = open(dir.path());
        accept_and_store(&mut store, &mut ledger, 1, 5);
        drop(store);
        let mut bytes = fs::read(&path).unwrap();
        bytes[18] ^= 1;
        fs::write(&path, bytes).unwrap();
        let message = open_error(dir.path()).to_string();
        assert!(message.contains(&path.display().to_string()) && message.contains("move it away"), "{message}");
    }

    #[test]
    fn unknown_record_version_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOG);
        drop(open(dir.path()));
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(&berth_frame::encode_value(0x0304, 9, &1_u8).unwrap()).unwrap();
        let message = open_error(dir.path()).to_string();
        assert!(message.contains("unknown record of kind 0x0304 version 9"), "{message}");
    }

    #[test]
    fn long_ledger_is_compacted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOG);
        let (mut store, mut ledger) = open(dir.path());
        accept_and_store(&mut store, &mut ledger, 1, 5);
        let journals = (0..20_000).map(|restart_done| {
            LedgerRecord::Journal(vm(1), VmJournal { last_restart_count: restart_done, ..VmJournal::default() })
        });
        for chunk in journals.collect::<Vec<_>>().chunks(2000) {
            store.append(chunk.to_vec()).unwrap();
        }
        let boots =
            (0..20_000).map(|number| LedgerRecord::Boot(BootId(format!("a boot with a long name {number}")))).collect();
        store.append(boots).unwrap();
        assert!(fs::metadata(&path).unwrap().len() < 1000);
        assert!(!dir.path().join(NEW_LOG).exists());
        accept_and_store(&mut store, &mut ledger, 2, 9);
        drop(store);
        let (_store, ledger) = open(dir.path());
        assert_eq!(ledger.journal(vm(1)).last_restart_count, 19_999);
        assert!(ledger.entries().contains_key(&vm(2)), "appends must go to the new log");
    }

    #[test]
    fn ledger_is_rewritten_after_failed_write() {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, mut ledger) = open(dir.path());
        accept_and_store(&mut store, &mut ledger, 1, 5);
        // As if a write had failed in the middle.
        store.log.write_all(b"BRTH half a record").unwrap();
        store.needs_rewrite = true;
        accept_and_store(&mut store, &mut ledger, 2, 6);
        let snapshot = ledger.snapshot();
        drop(store);
        assert_eq!(open(dir.path()).1.snapshot(), snapshot);
    }
}
