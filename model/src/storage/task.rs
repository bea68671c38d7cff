//! What controllers ask of a host's storage, and what the host answers.

use std::collections::BTreeSet;

use ipnet::IpNet;

use super::{
    BackupAccess, BackupOptions, Checksum, CopyOptions, DiskLocation, DiskOwner, GroupWork, ImageSource, JobResult,
    PoolCopyTask, PoolRef, PoolServer,
};
use crate::image::Sha256Digest;
use crate::session::UserData;
use crate::{BootId, Bytes, Millis, Name, Revision, Uid, VmUid, VolumeUid};

/// Work for a host. It is sent again and again until it has a result, also to a daemon that has restarted and by a new
/// leader, and has the same effect as if it ran once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Task {
    pub id: Uid,
    pub work: Work,
    /// Data of the secret that the image source or the S3 pool names.
    pub secret: Option<UserData>,
    pub access: BackupAccess,
    /// Whether to end the work as soon as possible. A move that has switched to its target still succeeds.
    pub is_cancelled: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// Downloads an image or waits for its upload, converts it, and stores it under its digest.
    Import {
        source: ImageSource,
        checksum: Option<Checksum>,
        /// Sources in these subnets are refused, unless the host's configuration allows them.
        management_subnets: Vec<IpNet>,
    },
    /// Copies an image from another host.
    FetchImage {
        digest: Sha256Digest,
        from: Peer,
    },
    /// Removes those of these images that the host has imported or fetched itself, and that none of its disks uses.
    RemoveImages(Vec<Sha256Digest>),
    /// Stores the UEFI variables and the TPM state of a VM beside its boot disk, before it is moved to another host.
    /// Copies of the disk include them.
    SaveFirmware {
        vm: VmUid,
        disk: DiskLocation,
    },
    Copy {
        /// The VM on this host that may be using the sources. The work begins when the VM's entry in the desired set
        /// names this task as its job, because from then on the VM is not started.
        vm: Option<VmUid>,
        mode: CopyMode,
        copies: Vec<CopyTask>,
    },
    /// Removes a disk, also one that was written only in part. A missing disk is no error, but a missing pool is.
    /// With a file that is known to be in a tree of layers, all snapshots in that tree are removed.
    Delete(DiskLocation),
    Merge(MergeTask),
    /// See [`super::JobAction::Stream`].
    Stream {
        vm: VmUid,
        /// Each disk with its backup.
        disks: Vec<(DiskLocation, DiskLocation)>,
    },
    CopyPool(PoolCopyTask),
    Group {
        pool: PoolRef,
        /// Any other boot has forgotten which tasks it must refuse.
        boot: BootId,
        work: GroupWork,
    },
    /// Like an export, but of a file or directory in these disks of a backup, or of its listing.
    ReadFiles {
        disks: Vec<DiskLocation>,
        path: Vec<u8>,
        is_listing: bool,
    },
    /// Writes a disk with its image into one qcow2 file, which a controller can then read.
    Export(DiskLocation),
    /// Reads these disks of a backup, at most at this rate per second. Fails if one is damaged.
    Verify {
        disks: Vec<DiskLocation>,
        bandwidth: Option<Bytes>,
    },
    /// Works on the copies of images in a shared pool.
    PoolImages {
        pool: PoolRef,
        work: PoolImageWork,
    },
}

/// See [`super::JobAction::Merge`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MergeTask {
    /// As in [`Work::Copy`].
    pub vm: Option<VmUid>,
    /// All in one tree.
    pub removed: Vec<DiskLocation>,
    pub kept: Vec<Uid>,
    /// As in [`CopyTask`].
    pub revision: Revision,
    pub needs_guest: bool,
}

/// Tasks may arrive late and on different hosts. Their revisions tell which of two knows the newer state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PoolImageWork {
    /// Makes sure that the pool has this image, and that no removal of an earlier revision takes it.
    Store {
        digest: Sha256Digest,
        revision: Revision,
        /// Where the host fetches it if neither it nor the pool has it.
        from: Option<Peer>,
    },
    /// Copies an image from the pool to the host.
    Fetch(Sha256Digest),
    /// Removes all other images, except those that were stored after this revision or that a disk in the pool is based on.
    RemoveOthers { keep: BTreeSet<Sha256Digest>, revision: Revision },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyMode {
    /// All targets have the data of one moment, and a guest keeps using the sources.
    PointInTime {
        /// How long the guest's file systems may stay frozen; 0: they are not frozen.
        freeze: Millis,
    },
    /// A running guest switches to the target.
    Move,
}

/// One disk to write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopyTask {
    /// None: the target is filled with its image, or with zeros.
    pub source: Option<DiskLocation>,
    /// The volume that the source belongs to, which is its serial number in the VM.
    pub source_volume: Option<VolumeUid>,
    /// The other host that has the source. No guest uses it there.
    pub from: Option<Peer>,
    /// At least as large as the source. Its image is that of the source, or none: then it gets the image's data too.
    pub target: DiskLocation,
    /// Whether the target is a snapshot, which gets a checksum.
    pub is_snapshot: bool,
    /// For a backup: ID of the latest earlier backup of the volume in this pool.
    pub parent: Option<Uid>,
    /// None if the target is a snapshot, or if the controller is of release 0.2.
    pub owner: Option<DiskOwner>,
    /// For a restore: ID of the disk that the target replaces in its pool, if that one is created at its first use.
    pub replaced: Option<Uid>,
    pub backup: BackupOptions,
    pub options: CopyOptions,
    /// Of the job. A tree of layers refuses the task once a later job or a guest has used it.
    pub revision: Revision,
}

impl CopyTask {
    /// Whether the target is a further name in the tree of layers of the source, so that no data is copied.
    pub fn shares_layers(&self) -> bool {
        let tree = self.target.file.tree();
        tree.is_some() && self.source.as_ref().is_some_and(|source| source.file.tree() == tree)
    }

    /// Whether the target begins a tree of its own, with copies of the snapshots in that of the source.
    pub fn carries_snapshots(&self) -> bool {
        self.target.file.layers.is_some() && !self.shares_layers()
    }

    /// Whether a guest may have the target open: on this host, or in a shared pool on a host that had the task before.
    pub fn can_be_live(&self) -> bool {
        self.from.is_none() || self.target.file.host.is_none()
    }
}

impl Task {
    /// A task that needs no secret.
    pub fn new(id: Uid, work: Work) -> Self {
        Self { id, work, secret: None, access: BackupAccess::default(), is_cancelled: false }
    }
}

/// Request to find out which backups of a volume are known to be damaged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupCheck {
    pub pool: PoolRef,
    /// Data of the secret of an S3 pool.
    pub secret: Option<UserData>,
    pub access: BackupAccess,
    pub series: VolumeUid,
    /// IDs of backups that were written completely.
    pub backups: Vec<Uid>,
}

/// Another host, with the permission to read one image or disk from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    pub name: Name,
    /// `address:port` of its daemon.
    pub address: String,
    pub ticket: Vec<u8>,
}

/// How far a task is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// What the host is doing, such as `downloading`.
    pub phase: String,
    pub done: Bytes,
    /// None if it is not known.
    pub total: Option<Bytes>,
    pub bytes_per_second: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TaskStatus {
    /// Also while it waits for something that may come back, such as another host or libvirt.
    Running(Progress),
    Ended(JobResult),
}

/// Request to check a pool on a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolProbe {
    pub pool: PoolRef,
    /// Whether to write the pool's marker if it is missing. Otherwise a pool without its marker is unavailable.
    pub may_initialise: bool,
    /// For directories that hosts share.
    pub proof: Option<ShareProof>,
    /// Data of the secret of a pool in S3 or Ceph.
    pub secret: Option<UserData>,
    pub access: BackupAccess,
    /// The host first connects to it, if it has not yet.
    pub server: Option<PoolServer>,
}

impl PoolProbe {
    /// A check that writes nothing and needs no secret.
    pub fn of(pool: PoolRef) -> Self {
        Self { pool, may_initialise: false, proof: None, server: None, secret: None, access: BackupAccess::default() }
    }
}

/// A fresh value shows that two hosts have the same directory, and not a copy of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShareProof {
    /// Store this value in the pool.
    Write(Uid),
    /// The pool is unavailable unless it has this value, which another host has just written.
    Expect(Uid),
}

impl ShareProof {
    /// In the answer of a host that finds another value. The leader recognises it, so it must not change.
    pub const MISMATCH: &str = "lacks what another host has just written";
}
