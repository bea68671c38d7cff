//! Where the data of one disk is stored: as the state knows it, and as a host receives it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BackupId, Pool, PoolRef};
use crate::image::Sha256Digest;
use crate::{Bytes, HostUid, Name, Uid, VmUid, VolumeUid};

/// The data of a volume, a snapshot or a backup: a file, a logical volume, a LUN or a manifest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskFile {
    pub pool: Name,
    /// None in a shared pool.
    pub host: Option<HostUid>,
    /// Names it within the pool. Every copy gets a new one.
    pub id: Uid,
    /// In a block pool: the LUN.
    pub device: Option<String>,
    /// In a backup pool: the volume, whose backups share their data.
    pub series: Option<VolumeUid>,
    /// Size of the disk in the guest. A file that is smaller is grown before it is used.
    pub size: Bytes,
    /// The image below it. In a pool without overlays: the image that it is filled with when it is created.
    pub image: Option<Sha256Digest>,
    /// Whether the host creates it at its first use. Otherwise a job has written it, and a missing file is an error.
    pub is_created_on_use: bool,
    /// None if it shares no layers with other files.
    #[serde(default)]
    pub layers: Option<InTree>,
}

/// Says that a file is a name in a tree of layers. Only its pool knows the layers (decision 45).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InTree {
    /// ID of the disk with which the tree began.
    pub tree: Uid,
    pub is_snapshot: bool,
}

impl InTree {
    /// Of one disk. A read may have to ask each, and each takes memory for its tables.
    pub const MAX_LAYERS: usize = 16;

    pub const fn disk(tree: Uid) -> Self {
        Self { tree, is_snapshot: false }
    }

    pub const fn snapshot(tree: Uid) -> Self {
        Self { tree, is_snapshot: true }
    }
}

impl DiskFile {
    pub fn tree(&self) -> Option<Uid> {
        self.layers.map(|layers| layers.tree)
    }

    pub fn is_sealed_layer(&self) -> bool {
        self.layers.is_some_and(|layers| layers.is_snapshot)
    }

    /// None unless it is in a backup pool.
    pub fn backup_id(&self) -> Option<BackupId> {
        self.series.map(|series| BackupId { series: series.0, backup: self.id })
    }

    /// The tree that it is in, or would begin.
    pub fn tree_or_id(&self) -> Uid {
        self.tree().unwrap_or(self.id)
    }
}

/// A disk with everything that a host needs to open it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskLocation {
    pub pool: PoolRef,
    pub file: DiskFile,
}

/// Where the disks of a VM are. A host keeps this in memory only, and so opens no disk before a leader has sent it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VmStorage {
    /// By volume; the boot disk has the UID of the VM. A disk that is not listed is in the built-in pool, is named after
    /// its UID, and is created at its first use.
    pub locations: BTreeMap<VolumeUid, DiskLocation>,
    /// The job that works on its disks. Until it has ended, the VM is not started and gets no further disk.
    pub job: Option<Uid>,
}

/// How a disk got its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CopyMethod {
    /// Nothing was copied: it began empty.
    Blank,
    /// It stores only what differs from its image.
    Overlay,
    /// It shares blocks with the original, in the file system or in LVM.
    Reflink,
    FullCopy,
    /// Only the blocks that changed since the previous backup were read.
    Incremental,
    /// Nothing was copied: it shares layers with the original.
    Layer,
}

impl CopyMethod {
    /// Name in the API and in output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Blank => "blank",
            Self::Overlay => "overlay",
            Self::Reflink => "reflink",
            Self::FullCopy => "full-copy",
            Self::Incremental => "incremental",
            Self::Layer => "layer",
        }
    }
}

/// How a disk got its data, and why in this way.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Provenance {
    pub method: CopyMethod,
    /// Such as `ext4 has no reflinks`.
    pub reason: String,
}

/// Where and how a volume is stored. Volumes of release 0.1 have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeStorage {
    /// None: the built-in pool.
    pub pool: Option<Name>,
    pub class: Option<Name>,
    /// None: the UID of the volume.
    pub file: Option<Uid>,
    /// In a block pool: the LUN.
    pub device: Option<String>,
    /// Whether it contains the data of its image, and so does not need the image.
    pub is_standalone: bool,
    /// Present once a job has written the file.
    pub provenance: Option<Provenance>,
    /// Of a boot disk: whether it stays as a volume when its VM is deleted.
    pub is_retained: bool,
    /// Of a boot disk: the host to which its VM was moved, until the VM is placed.
    pub next_host: Option<HostUid>,
    pub role: VolumeRole,
    /// The tree of layers that its file is in.
    pub tree: Option<Uid>,
}

/// What the data of a volume in a local pool means for VMs. Below cluster version 4, all volumes are plain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum VolumeRole {
    /// Its VM runs on its host, or waits for it.
    #[default]
    Plain,
    /// A copy that no placed VM has had. It is moved to the host that its first VM gets.
    UnusedCopy,
    /// A boot disk that needed no record when it was created. Its VM gets a new one if its host is confirmed dead.
    OrdinaryBootDisk,
    /// What this VM had before it got a new boot disk. It is deleted with the VM.
    FormerBootDisk(VmUid),
}

impl VolumeStorage {
    pub fn pool_name(&self) -> &Name {
        self.pool.as_ref().unwrap_or_else(|| &Pool::local().meta.name)
    }

    pub fn set_pool(&mut self, pool: &Name) {
        self.pool = (*pool != Pool::local().meta.name).then(|| pool.clone());
    }

    /// Whether its file is where a host looks without being told: in the built-in pool, named after the volume.
    pub const fn is_at_default_location(&self) -> bool {
        self.has_default_file() && self.tree.is_none()
    }

    /// The same, with or without layers.
    pub const fn has_default_file(&self) -> bool {
        self.pool.is_none() && self.file.is_none()
    }
}
