//! Incremental backups of disks in a directory or an S3-compatible store.
//!
//! The backups of one volume form a series and share chunks, which are named after their content. Each backup has a
//! manifest of all its chunks, so it depends on no other backup. The manifest is written last: a backup is complete or
//! absent. `docs/formats.md` has the layout.
//!
//! All functions block. The caller runs at most one backup or deletion per series at a time.

mod backup;
mod catalog;
mod chunk;
mod copy;
mod credentials;
mod damage;
mod device;
mod directory;
mod encryption;
mod etcd;
mod manifest;
mod marker;
mod nbd;
mod repository;
mod restore;
mod s3;
mod serve;
mod server;
mod states;
mod verify;

use std::fmt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

pub use berth_http::HttpSettings;
use berth_model::image::Sha256Digest;
pub use berth_model::storage::BackupId;
use berth_model::{Bytes, Uid};

pub use crate::credentials::Credentials;
pub use crate::damage::SuspectChunks;
pub use crate::device::copy_to_device;
pub use crate::encryption::Key;
pub use crate::repository::{Location, Repository};
pub use crate::serve::ServedBackup;
pub use crate::server::{Access, NbdServer};
pub use crate::states::SavedState;

/// An earlier backup of the same series.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Parent {
    pub backup: Uid,
    pub changes: Changes,
}

/// What covers every write since a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Changes {
    /// The name of a dirty bitmap of the export.
    Bitmap(String),
    /// Offsets in the disk.
    Ranges(Vec<std::ops::Range<u64>>),
}

/// A disk that an NBD server offers on a unix socket.
#[derive(Debug)]
pub struct Export {
    pub socket: PathBuf,
    pub name: String,
    /// Set if the server does not survive a client that disconnects.
    pub keeper: Option<Box<dyn ConnectionKeeper>>,
}

/// Keeps a connection open until its server closes it, even if this process is killed.
pub trait ConnectionKeeper: std::fmt::Debug + Send + Sync {
    /// Called before the first byte is sent. The error says why the connection cannot be kept.
    fn keep(&self, connection: &UnixStream) -> Result<(), String>;
}

/// What a disk contains before a restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TargetContent {
    /// Only zeros. A device cannot tell that itself, and a thin one would allocate the zeros that are written to it.
    Zeros,
    Unknown,
}

#[derive(Clone, Copy)]
pub struct Control<'a> {
    pub cancel: &'a AtomicBool,
    /// Called after each chunk, from any thread, with the bytes done and their total.
    pub progress: &'a (dyn Fn(u64, u64) + Sync),
}

impl fmt::Debug for Control<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Control").field("cancel", self.cancel).finish_non_exhaustive()
    }
}

/// The result of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    /// Size of the disk.
    pub size: Bytes,
    /// Read from the disk.
    pub read: Bytes,
    /// Written to the repository, after compression.
    pub stored: Bytes,
    /// Whether the parent and its bitmap were usable.
    pub incremental: bool,
    /// Digest of the manifest, and through it of all data.
    pub sha256: Sha256Digest,
}

/// What is needed to prepare a restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Description {
    pub size: Bytes,
    pub attachment: Option<Vec<u8>>,
    /// The same digest as in the backup's [`Summary`].
    pub sha256: Sha256Digest,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("the operation was cancelled")]
    Cancelled,
    /// Names what is full.
    #[error("{0} is full; free space there and try again")]
    NoSpace(String),
    #[error("the pool has no backup {0}; check whether its files were removed")]
    NotFound(Uid),
    /// The location is not this pool's.
    #[error("{0}")]
    Marker(String),
    #[error("the backup is damaged: {0}; restore another backup")]
    Damaged(String),
    /// The directory or the S3 store failed.
    #[error("{0}")]
    Store(String),
    /// The NBD server failed.
    #[error("cannot access the disk: {0}")]
    Disk(String),
    /// The request cannot succeed as it is.
    #[error("{0}")]
    Invalid(String),
}
