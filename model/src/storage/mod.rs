//! Where disks are stored, and the work that copies them (decision 13).
//!
//! Every volume, snapshot and backup is a [`DiskFile`] in a [`Pool`], and reads the same whatever becomes of the
//! others. A [`Job`] in the replicated state writes new files, and one command then switches to them. The leader
//! sends the [`Task`]s of a job to a host until it has a result.

mod backup;
mod checksum;
mod file;
mod group;
mod import;
mod job;
mod pool;
mod rbd;
mod schedule;
mod search;
mod server;
mod snapshot;
mod task;

pub use backup::{
    BackupAccess, BackupAction, BackupAnswer, BackupCall, BackupDescription, BackupFacts, BackupId, BackupOptions,
    CopySettings, EtcdAction, FoundBackup, PoolAccess, PoolBackups, PoolCopy, PoolCopyTask, StatePart,
};
pub use checksum::{Algorithm, Checksum, ChecksumError};
pub use file::{CopyMethod, DiskFile, DiskLocation, InTree, Provenance, VmStorage, VolumeRole, VolumeStorage};
pub use group::{GroupChange, GroupWork, Turn, VolumeGroup};
pub use import::{ImageImport, ImageSource, ImportedImage, SecretRef};
pub use job::{CopiedDisk, CopyOptions, DiskCopy, Job, JobAction, JobResult, SnapshotConsistency};
pub use pool::{
    ImageInPool, LockRelease, Pool, PoolCapabilities, PoolKind, PoolOnHost, PoolRef, PoolSpec, StorageClass,
    StorageClassSpec,
};
pub use rbd::RbdPool;
pub use schedule::{BackupSchedule, Retention};
pub use search::{DiskListing, DiskOwner, DiskSearch, FoundDisk};
pub use server::PoolServer;
pub use snapshot::{Snapshot, SnapshotDisk, SnapshotVm};
pub use task::{
    BackupCheck, CopyMode, CopyTask, MergeTask, Peer, PoolImageWork, PoolProbe, Progress, ShareProof, Task, TaskStatus,
    Work,
};
