//! Images, overlays and seeds on a host's disk.
//!
//! Three directories with different rules:
//!
//! - [`images`]: images that were imported, fetched, or copied by the operator. An image is used only after its digest
//!   and header were verified.
//! - [`overlay`]: one qcow2 overlay for each VM, created once and never overwritten. Each other [`pool`] holds
//!   such [`disk`]s too.
//! - [`seed`]: seeds contain user data, so they are in memory (tmpfs), readable only by root.
//!
//! Files are opened without following symbolic links ([`directory`]). The format of a file is never guessed: a bounded
//! parser reads it from the header ([`format`](mod@format)).

pub mod directory;
pub mod disk;
pub use berth_diskformat as format;
pub mod images;
mod iso;
pub mod layers;
mod layout;
pub mod locks;
pub mod monitor;
pub mod moved;
pub mod netconfig;
pub mod notes;
pub mod overlay;
pub mod pool;
mod program;
mod qemu_img;
pub mod seed;
pub mod sidecar;
pub mod sparse;

use std::io;
use std::path::PathBuf;

use berth_host::backend::BackendError;
use berth_rbd::Errno;

/// Why an operation on the host's storage failed.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("{action} {} failed: {source}", path.display())]
    Io {
        /// What was tried, such as `opening` or `writing`.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// There is no image file with this digest, or it must not be used.
    #[error("image {digest} is not usable: {message}")]
    UnusableImage {
        digest: String,
        /// Whether the file is missing; otherwise it was rejected.
        missing: bool,
        message: String,
    },
    #[error("{} has {free} bytes free, but {needed} are needed; free some space or move the directory", path.display())]
    NoSpace { path: PathBuf, free: u64, needed: u64 },
    /// The VM has a disk that does not match the request. It is never overwritten.
    #[error("the disk {} does not fit the request: {message}; no file was changed", path.display())]
    DiskMismatch {
        path: PathBuf,
        /// How it differs from the requested disk.
        message: String,
    },
    #[error(
        "the disk {} does not exist; if the controllers were restored from a backup, it may have moved, so change nothing \
         and see BE-6085; otherwise restore its volume from a snapshot or backup",
        .0.display()
    )]
    DiskMissing(PathBuf),
    #[error(
        "its data was moved to {place}, which the controllers do not know yet; change nothing, and see BE-6085 if they \
         do not adopt that disk within a minute"
    )]
    DiskMoved { place: String },
    #[error("the disk {} is in use by a guest or another program; stop that first", .0.display())]
    InUse(PathBuf),
    #[error("the NFS server has revoked this host's locks on {}, and {reason}", path.display())]
    LocksLost { path: PathBuf, reason: &'static str },
    /// Passes by itself if the client has died.
    #[error("the disk {} is in use by the Ceph client {clients}; Ceph gives up a dead one after 30 s", path.display())]
    OpenInCeph { path: PathBuf, clients: String },
    #[error(transparent)]
    Ceph(#[from] berth_rbd::Error),
    #[error(transparent)]
    Hypervisor(BackendError),
    #[error("the layers in {} cannot be used: {source}", path.display())]
    Layers { path: PathBuf, source: berth_host::layers::LayerError },
    /// A pool cannot be used; a sentence with cause and remedy.
    #[error("{0}")]
    Pool(String),
    #[error("qemu-img {action} failed: {message}")]
    QemuImg {
        /// The subcommand, such as `create`.
        action: &'static str,
        message: String,
    },
    /// The input is too large to be stored.
    #[error("{input_name} has {size} bytes, but at most {limit} are allowed")]
    TooLarge {
        input_name: &'static str,
        size: usize,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// The caller cancelled the operation.
    #[error("it was cancelled")]
    Cancelled,
}

impl StorageError {
    /// A function for `map_err` that adds the action and its path to an I/O error.
    pub fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    /// One UpperCamelCase word for programs, used as the reason of a VM's error.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::UnusableImage { missing: true, .. } => "ImageMissing",
            Self::UnusableImage { missing: false, .. } => "ImageRefused",
            Self::NoSpace { .. } => "NoSpace",
            Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => "NoSpace",
            Self::DiskMismatch { .. } => "OtherDisk",
            Self::DiskMissing(_) => "DiskMissing",
            Self::DiskMoved { .. } => "DiskMoved",
            Self::LocksLost { .. } => "DiskError",
            Self::InUse(_) | Self::OpenInCeph { .. } => "DeviceInUse",
            Self::Ceph(error) if error.is(Errno::ENOSPC) || error.is(Errno::EDQUOT) => "NoSpace",
            Self::Pool(_) | Self::Ceph(_) | Self::Hypervisor(_) => "PoolUnavailable",
            Self::Io { .. } | Self::Layers { .. } | Self::QemuImg { .. } | Self::TooLarge { .. } => "StorageFailed",
            Self::Cancelled => "Cancelled",
        }
    }

    /// Converts the error for the `Backend` trait; `what` names the failed step.
    pub fn into_backend_error(self, what: impl Into<String>) -> BackendError {
        if let Self::Hypervisor(error) = self {
            return error;
        }
        BackendError::Failed { reason: self.reason(), operation: what.into(), message: self.to_string() }
    }
}
