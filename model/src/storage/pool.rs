//! Pools, in which disks are stored, and storage classes, by which users choose one.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::{PoolAccess, PoolBackups, PoolServer, RbdPool, SecretRef, VolumeGroup};
use crate::failover::WitnessPlace;
use crate::host::StoragePool;
use crate::image::Sha256Digest;
use crate::volume::IoLimits;
use crate::{Bytes, Meta, Name, Timestamp, Uid};

/// What stores the data of a pool. Paths are absolute, and the same on every host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PoolKind {
    /// The volume directory of each host. Only the built-in pool has this kind.
    Local,
    /// Another directory of each host.
    Directory { path: String },
    /// One file system that several hosts have mounted.
    SharedDirectory { path: String },
    /// A thin pool of LVM on each host.
    LvmThin { volume_group: String, thin_pool: String },
    /// LUNs that several hosts can reach. Each holds one volume.
    Block {
        /// Names in `/dev/disk/by-id`.
        devices: Vec<String>,
    },
    /// Backups in a file system that several hosts have mounted.
    BackupDirectory { path: String },
    /// Backups in an S3-compatible store.
    S3 {
        /// `https://server/bucket`, perhaps followed by a prefix.
        url: String,
        region: String,
        /// Contains the access key and the secret key.
        secret: SecretRef,
    },
    /// RBD images in Ceph.
    Rbd(RbdPool),
    /// A volume group of LVM on LUNs that several hosts can reach.
    SharedLvm {
        /// Names in `/dev/disk/by-id`.
        devices: Vec<String>,
    },
}

impl PoolKind {
    /// Name in the API and in output.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Local | Self::Directory { .. } => "directory",
            Self::SharedDirectory { .. } => "shared-directory",
            Self::LvmThin { .. } => "lvm-thin",
            Self::Block { .. } => "block",
            Self::BackupDirectory { .. } => "backup-directory",
            Self::S3 { .. } => "s3",
            Self::Rbd(_) => "rbd",
            Self::SharedLvm { .. } => "shared-lvm",
        }
    }

    /// Whether all hosts that have the pool see the same data.
    pub const fn is_shared(&self) -> bool {
        match self {
            Self::Local | Self::Directory { .. } | Self::LvmThin { .. } => false,
            Self::SharedDirectory { .. }
            | Self::Block { .. }
            | Self::SharedLvm { .. }
            | Self::BackupDirectory { .. }
            | Self::S3 { .. }
            | Self::Rbd(_) => true,
        }
    }

    /// Whether its disks are qcow2 files, which can be overlays on an image.
    pub const fn has_overlays(&self) -> bool {
        matches!(self, Self::Local | Self::Directory { .. } | Self::SharedDirectory { .. })
    }

    pub const fn is_group(&self) -> bool {
        matches!(self, Self::SharedLvm { .. })
    }

    /// Only jobs create disks in a pool that has some.
    pub fn luns(&self) -> &[String] {
        if let Self::Block { devices } | Self::SharedLvm { devices } = self { devices } else { &[] }
    }

    /// Whether all its hosts see the firmware state and the other sidecars of its disks.
    pub const fn shares_sidecars(&self) -> bool {
        matches!(self, Self::SharedLvm { .. } | Self::SharedDirectory { .. } | Self::Rbd(_))
    }

    /// Whether it has a copy of the images that its disks need (decision 30). A local pool has those of its host, a LUN is
    /// filled when it is created, and a backup includes the data of the image.
    pub const fn stores_images(&self) -> bool {
        matches!(self, Self::SharedDirectory { .. } | Self::Rbd(_))
    }

    /// The secret that hosts need to reach it.
    pub const fn secret(&self) -> Option<&SecretRef> {
        match self {
            Self::S3 { secret, .. } | Self::Rbd(RbdPool { secret, .. }) => Some(secret),
            Self::Local
            | Self::Directory { .. }
            | Self::SharedDirectory { .. }
            | Self::LvmThin { .. }
            | Self::Block { .. }
            | Self::SharedLvm { .. }
            | Self::BackupDirectory { .. } => None,
        }
    }

    /// Whether it stores backups, which no VM can use as a disk.
    pub const fn is_for_backups(&self) -> bool {
        matches!(self, Self::BackupDirectory { .. } | Self::S3 { .. })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolSpec {
    pub kind: PoolKind,
    /// The sizes of all disks together may be this many percent of the capacity.
    pub overcommit_percent: u32,
    /// Whether disks get all their space at their first use. Only for pools of qcow2 files.
    pub preallocates: bool,
    /// None if operators connect the hosts to it.
    pub server: Option<PoolServer>,
}

impl PoolSpec {
    /// Most boot disks use a small part of their size, because their image holds the rest.
    pub const DEFAULT_OVERCOMMIT_PERCENT: u32 = 400;
    pub const MAX_OVERCOMMIT_PERCENT: u32 = 10_000;
    /// A pool with less free space takes no new disks. The rest is for the guests that write to it already.
    pub const MIN_FREE_PERCENT: u64 = 5;

    /// Total size of the disks that a pool of this capacity takes.
    pub const fn bookable(&self, capacity: Bytes) -> Bytes {
        Bytes(capacity.0.saturating_mul(self.overcommit_percent as u64) / 100)
    }
}

/// A pool in the replicated state. It belongs to no project.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pool {
    pub meta: Meta,
    pub spec: PoolSpec,
    /// Whether a host has written the marker of a shared pool. That happens once, so that an empty mount point is never
    /// taken for the pool.
    pub is_initialised: bool,
    /// In a block pool: the LUN that holds the slots of keepers, and no volume.
    pub witness_lun: Option<String>,
    pub backups: PoolBackups,
    /// The images that its disks need. One is missing here until the first attempt to store it has ended.
    pub images: BTreeMap<Sha256Digest, ImageInPool>,
    /// The default, unless it is of shared LVM.
    pub group: VolumeGroup,
}

/// What the leader last found out about the copy of an image in a pool.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ImageInPool {
    Stored,
    /// The leader keeps trying.
    Failed {
        /// A sentence with cause and remedy.
        reason: String,
    },
    /// Every host that can use the pool is of release 0.3 or older.
    Unsupported,
}

impl Pool {
    /// The built-in pool, until an operator changes it.
    pub fn local() -> &'static Self {
        static LOCAL: LazyLock<Pool> = LazyLock::new(|| {
            let name = "local".parse().expect("the name of the built-in pool is valid");
            let uid = "pool-local".parse().expect("the UID of the built-in pool is valid");
            Pool {
                meta: Meta::new(Name::default_project(), name, uid, Timestamp::default()),
                spec: PoolSpec {
                    kind: PoolKind::Local,
                    overcommit_percent: PoolSpec::DEFAULT_OVERCOMMIT_PERCENT,
                    preallocates: false,
                    server: None,
                },
                is_initialised: true,
                witness_lun: None,
                backups: PoolBackups::default(),
                images: BTreeMap::new(),
                group: VolumeGroup::default(),
            }
        });
        &LOCAL
    }

    pub fn local_name() -> Name {
        Self::local().meta.name.clone()
    }

    /// None if the pool cannot hold the slots of keepers.
    pub fn witness_place(&self) -> Option<WitnessPlace> {
        match &self.spec.kind {
            PoolKind::SharedDirectory { path } => {
                Some(WitnessPlace::Directory { path: path.clone(), pool: self.meta.uid })
            }
            PoolKind::Block { .. } => self.witness_lun.clone().map(|device| WitnessPlace::Lun { device }),
            PoolKind::SharedLvm { .. } => Some(WitnessPlace::Lun {
                device: format!("dm-name-{}-{}", VolumeGroup::name(self.meta.uid), VolumeGroup::WITNESS),
            }),
            PoolKind::Rbd(_) => Some(WitnessPlace::Ceph { pool: self.meta.uid }),
            PoolKind::Local
            | PoolKind::Directory { .. }
            | PoolKind::LvmThin { .. }
            | PoolKind::BackupDirectory { .. }
            | PoolKind::S3 { .. } => None,
        }
    }

    /// Whether its schedules take snapshots, each in the pool of its disk. They belong to the pool that always exists.
    pub const fn schedules_snapshots(&self) -> bool {
        matches!(self.spec.kind, PoolKind::Local)
    }

    pub fn has_image(&self, digest: Sha256Digest) -> bool {
        self.images.get(&digest) == Some(&ImageInPool::Stored)
    }

    /// The pool whose backups it gets.
    pub fn copy_source(&self) -> Option<&Name> {
        self.backups.copy.as_ref().map(|copy| &copy.settings.source)
    }

    pub fn is_read_only(&self) -> bool {
        self.backups.access == PoolAccess::ReadOnly
    }

    /// Whether this cluster was restored, and has not been told that the backup pool is its own. The original may still use it.
    pub fn is_withheld(&self) -> bool {
        self.spec.kind.is_for_backups() && self.meta.is_restored()
    }

    /// For admission and the leader. `apply` knows only [`Self::is_read_only`], as in release 0.3.
    pub fn is_only_read(&self) -> bool {
        self.is_read_only() || self.is_withheld()
    }

    pub fn to_ref(&self) -> PoolRef {
        PoolRef {
            uid: self.meta.uid,
            name: self.meta.name.clone(),
            kind: self.spec.kind.clone(),
            preallocates: self.spec.preallocates,
        }
    }
}

/// What a host needs to open a pool.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PoolRef {
    /// Part of the name of the pool's marker.
    pub uid: Uid,
    pub name: Name,
    pub kind: PoolKind,
    /// As in [`PoolSpec`].
    #[serde(default)]
    pub preallocates: bool,
}

/// What a host found out about a pool by trying it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PoolCapabilities {
    /// Such as `xfs` or `nfs`; empty for a pool without one.
    pub file_system: String,
    /// Whether a copy can share its blocks with the original.
    pub reflink: bool,
    /// Whether only written blocks take space.
    pub thin: bool,
    pub direct_io: bool,
    /// What Ceph says about itself, such as `HEALTH_WARN: OSD_DOWN`, or why a bucket frees no space.
    pub health: String,
    pub locks: LockRelease,
}

/// When the server of a pool releases the file locks of a host that it no longer hears. QEMU opens no locked disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LockRelease {
    /// No wait is known, or the server has no locks.
    #[default]
    AtOnce,
    /// NFS 4. From then on, it also refuses what that host writes under those locks.
    AfterLease,
    /// NFS 3.
    WhenHostReturns,
}

impl PoolOnHost {
    /// Part of the reason if accesses to the pool hang, and do not fail.
    pub const NO_ANSWER: &str = "does not answer";
    /// Part of the reason while the pool is likely to get ready by itself.
    pub const PREPARING: &str = "it is being prepared";
}

/// A pool as one host sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PoolOnHost {
    Ready {
        /// The capacity is 0 if the store does not tell it.
        space: StoragePool,
        capabilities: PoolCapabilities,
        /// The LUNs of a block pool that this host can reach, with their sizes.
        devices: Vec<(String, Bytes)>,
    },
    Unavailable {
        /// A sentence with cause and remedy.
        reason: String,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageClassSpec {
    pub pool: Name,
    /// Whether volumes and boot disks that name no class get this one. At most one class is the default.
    pub is_default: bool,
    /// Maximum size of a volume; none: no limit of its own.
    pub max_size: Option<Bytes>,
    /// I/O limits of new volumes that have none.
    pub limits: IoLimits,
}

/// A storage class in the replicated state. It belongs to no project.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageClass {
    pub meta: Meta,
    pub spec: StorageClassSpec,
}
