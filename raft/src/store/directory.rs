//! The data directory of a member: its layout, creation and verification.
//!
//! ```text
//! DATA/LOCK            locked while a process has the directory open
//! DATA/CURRENT         ID of the member and generation of the store; replaced only by a rename
//! DATA/gen-1/          the log of that generation
//! DATA/snapshots/      the newest snapshot
//! ```
//!
//! A generation is created under a temporary name (`new-gen-1`), synced, renamed, and only then named in `CURRENT`. So
//! a directory without `CURRENT` has never been used, unless the file was deleted; in that case there are records. This
//! module never empties a directory: it rejects unexpected content and names the file.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use berth_frame::FrameError;

use super::engine::Engine;
use super::files::{self, sync_directory};
use super::record::{CurrentV1, VERSION, kind};
use super::tail::Tail;
use super::wal::{self, LogFileSizes};
use crate::error::OpenError;
use crate::types::LogId;

const LOCK_FILE_NAME: &str = "LOCK";
const CURRENT_FILE_NAME: &str = "CURRENT";
const SNAPSHOT_DIR_NAME: &str = "snapshots";
/// Subdirectory of the data directory that the log does not use and leaves to the program.
pub const EXTRA_DIR: &str = "beside";

/// The only generation so far. A generation with another layout would be created beside it.
const FIRST_GENERATION: u64 = 1;

/// An opened data directory.
pub(crate) struct DataDirectory {
    pub(crate) engine: Arc<dyn Engine>,
    /// The end of the log, the vote and the commit index, as read from disk.
    pub(crate) tail: Tail,
    pub(crate) snapshots_dir: PathBuf,
    /// The log directory, for error messages.
    pub(crate) log_dir: PathBuf,
    /// Whether nothing has ever been stored in the directory.
    pub(crate) is_new: bool,
    /// Locks the directory against other processes until it is dropped.
    pub(crate) lock: File,
}

/// Opens the data directory of a member, or creates it. An existing directory is not changed.
pub(crate) fn open(root: &Path, member: u64) -> Result<DataDirectory, OpenError> {
    open_with_sizes(root, member, LogFileSizes::DEFAULT)
}

/// Like [`open`], with other file sizes.
pub(crate) fn open_with_sizes(root: &Path, member: u64, sizes: LogFileSizes) -> Result<DataDirectory, OpenError> {
    if root.is_dir() {
        refuse_foreign_files(root)?;
    }
    files::create_directory(root).map_err(io_error("create the directory", root))?;
    let lock = lock(root)?;
    let snapshots = root.join(SNAPSHOT_DIR_NAME);
    files::create_directory(&snapshots).map_err(io_error("create the directory", &snapshots))?;
    let generation = match read_current(root, member)? {
        Some(generation) => generation,
        None => create_first_generation(root, member, sizes, &snapshots)?,
    };
    let log = generation_directory(root, generation);
    if !log.is_dir() {
        let reason = format!("it is missing, although {} refers to it", root.join(CURRENT_FILE_NAME).display());
        return Err(OpenError::Incomplete { file: log, reason });
    }
    let wal::OpenedWal { wal, tail, is_new } = wal::open(&log, member, sizes)?;
    Ok(DataDirectory { engine: Arc::new(wal), tail, snapshots_dir: snapshots, log_dir: log, is_new, lock })
}

/// Whether a member has ever used this directory.
pub(crate) fn was_in_service(root: &Path) -> bool {
    root.join(CURRENT_FILE_NAME).is_file()
}

/// Rejects a directory that contains unknown files.
fn refuse_foreign_files(root: &Path) -> Result<(), OpenError> {
    for entry in fs::read_dir(root).map_err(io_error("list the directory", root))? {
        let name = entry.map_err(io_error("list the directory", root))?.file_name();
        let name = name.to_string_lossy();
        let is_generation = |name: &str| name.strip_prefix("gen-").is_some_and(|number| number.parse::<u64>().is_ok());
        let is_own = [LOCK_FILE_NAME, CURRENT_FILE_NAME, "CURRENT.new", SNAPSHOT_DIR_NAME, EXTRA_DIR, "lost+found"]
            .contains(&name.as_ref())
            || is_generation(&name)
            || name.strip_prefix("new-").is_some_and(is_generation);
        if !is_own {
            return Err(OpenError::ForeignFiles { path: root.to_owned(), reason: format!("it contains {name:?}") });
        }
    }
    Ok(())
}

fn lock(root: &Path) -> Result<File, OpenError> {
    let path = root.join(LOCK_FILE_NAME);
    let file = files::open_or_create(&path).map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { file: path }),
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
    }
}

/// The current generation; `None` if the directory was never used.
fn read_current(root: &Path, member: u64) -> Result<Option<u64>, OpenError> {
    let path = root.join(CURRENT_FILE_NAME);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", &path)(error)),
    };
    let current: CurrentV1 =
        berth_frame::decode_value(kind::CURRENT, VERSION, &bytes).map_err(|source| match source {
            FrameError::BadMagic { .. } => OpenError::ForeignFiles {
                path: root.to_owned(),
                reason: format!("its file {CURRENT_FILE_NAME} was not written by Berth: {source}"),
            },
            source => damaged(&path, "its only record", source),
        })?;
    if current.member == member {
        Ok(Some(current.generation))
    } else {
        Err(OpenError::OtherMember { file: path, found: current.member, expected: member })
    }
}

/// Creates the first generation, or completes its creation after a crash.
fn create_first_generation(root: &Path, member: u64, sizes: LogFileSizes, snapshots: &Path) -> Result<u64, OpenError> {
    let generation = FIRST_GENERATION;
    let directory = generation_directory(root, generation);
    let missing = |reason: String| OpenError::Incomplete { file: root.join(CURRENT_FILE_NAME), reason };
    let mut kept = fs::read_dir(snapshots).map_err(io_error("list the directory", snapshots))?;
    if kept.next().is_some() {
        return Err(missing(format!("it is missing, although {} is not empty", snapshots.display())));
    }
    if directory.exists() {
        if !wal::open(&directory, member, sizes)?.is_new {
            return Err(missing(format!("it is missing, although {} contains records", directory.display())));
        }
    } else {
        let temporary = root.join(format!("new-gen-{generation}"));
        if temporary.exists() {
            // It was never used: it gets its final name only when it is complete.
            fs::remove_dir_all(&temporary).map_err(io_error("remove", &temporary))?;
        }
        files::create_directory(&temporary).map_err(io_error("create the directory", &temporary))?;
        wal::create(&temporary, member, sizes).map_err(io_error("write", &temporary))?;
        fs::rename(&temporary, &directory).map_err(io_error("rename", &temporary))?;
        sync_directory(root).map_err(io_error("sync", root))?;
    }
    write_current(root, &CurrentV1 { member, generation })?;
    Ok(generation)
}

fn write_current(root: &Path, current: &CurrentV1) -> Result<(), OpenError> {
    let temporary = root.join("CURRENT.new");
    let bytes = berth_frame::encode_value(kind::CURRENT, VERSION, current).expect("two numbers are always encodable");
    let write = || {
        let mut file = files::create(&temporary)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, root.join(CURRENT_FILE_NAME))?;
        sync_directory(root)?;
        let Some(parent) = root.parent() else { return Ok(()) };
        match sync_directory(if parent.as_os_str().is_empty() { Path::new(".") } else { parent }) {
            // The parent belongs to another user, who created this directory before.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(()),
            done => done,
        }
    };
    write().map_err(io_error("write", &temporary))
}

fn generation_directory(root: &Path, generation: u64) -> PathBuf {
    root.join(format!("gen-{generation}"))
}

/// Verifies that there is no gap between the snapshot and the log: every committed or purged entry must be in one of
/// them.
pub(crate) fn check_no_missing_entries(
    tail: &Tail,
    snapshots: &Path,
    log: &Path,
    snapshot: Option<LogId>,
) -> Result<(), OpenError> {
    let Tail { purged, committed, last, .. } = tail;
    let index = |id: &Option<LogId>| id.map(|id| id.index);
    if *purged > snapshot {
        let covered = index(&snapshot).map_or_else(
            || "there is no snapshot".to_owned(),
            |end| format!("the newest snapshot ends at entry {end}"),
        );
        let purged = index(purged).unwrap_or_default();
        let reason = format!("the log no longer contains the entries up to {purged}, but {covered}");
        return Err(OpenError::Incomplete { file: snapshots.to_owned(), reason });
    }
    if *committed > (*last).max(snapshot) {
        let end = index(last).map_or_else(|| "is empty".to_owned(), |end| format!("ends at entry {end}"));
        let committed = index(committed).unwrap_or_default();
        let reason = format!("the log {end}, although entry {committed} was committed");
        return Err(OpenError::Incomplete { file: log.to_owned(), reason });
    }
    Ok(())
}

pub(crate) fn io_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Io { action, path: path.to_owned(), source }
}

pub(crate) fn damaged(file: &Path, record: &str, source: FrameError) -> OpenError {
    OpenError::Damaged { file: file.to_owned(), record: record.to_owned(), source }
}
