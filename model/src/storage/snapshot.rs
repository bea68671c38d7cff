//! Snapshots: the data of a volume, or of all disks of a VM, at one moment. A backup is a snapshot in a backup pool.

use std::collections::BTreeMap;

use super::{BackupFacts, BackupId, CopiedDisk, DiskFile, Provenance, SnapshotConsistency};
use crate::vm::VmSpec;
use crate::volume::VolumeSpec;
use crate::{Bytes, Meta, Name, Uid, VmUid, VolumeUid};

/// A snapshot in the replicated state. It stays usable when its volumes and its VM are deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    pub meta: Meta,
    /// None for a snapshot of one volume.
    pub vm: Option<SnapshotVm>,
    /// For a VM, the boot disk comes first.
    pub disks: Vec<SnapshotDisk>,
    /// None until its job has ended.
    pub consistency: Option<SnapshotConsistency>,
    /// Why disks of a backup cannot be restored, by the ID of their file, as a host last found it in the pool.
    pub damage: BTreeMap<Uid, String>,
    pub facts: BackupFacts,
}

/// The VM of a snapshot, from which another one can be made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotVm {
    pub uid: VmUid,
    pub name: Name,
    /// The spec that the VM had, without its user data.
    pub spec: VmSpec,
    /// Whether the memory of its guest is stored with the boot disk, and counts as a part of that.
    pub has_memory: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotDisk {
    pub volume: VolumeUid,
    /// Name of the volume at that time.
    pub name: Name,
    pub spec: VolumeSpec,
    pub file: DiskFile,
    /// Space that it takes; its whole size until it is written.
    pub stored: Bytes,
    /// None until it is written.
    pub provenance: Option<Provenance>,
}

impl Snapshot {
    /// Whether its job has ended. It may have been damaged since.
    pub const fn is_written(&self) -> bool {
        self.consistency.is_some()
    }

    /// The snapshot after its job has written these disks.
    #[must_use]
    pub fn with_result(&self, copies: &[CopiedDisk], consistency: &SnapshotConsistency) -> Self {
        let mut snapshot = Self { consistency: Some(consistency.clone()), ..self.clone() };
        for (disk, copied) in snapshot.disks.iter_mut().zip(copies) {
            (disk.stored, disk.provenance) = (copied.stored.min(disk.stored), Some(copied.provenance.clone()));
        }
        snapshot
    }

    /// Its disks in a backup pool.
    pub fn backup_ids(&self) -> impl Iterator<Item = BackupId> + '_ {
        self.disks.iter().filter_map(|disk| disk.file.backup_id())
    }

    /// Whether it can be restored, as far as is known.
    pub fn is_good(&self) -> bool {
        self.is_written() && self.damage.is_empty()
    }

    /// None unless it is a backup.
    pub fn backup_pool(&self) -> Option<&Name> {
        self.disks.first().filter(|disk| disk.file.series.is_some()).map(|disk| &disk.file.pool)
    }

    pub fn is_backup(&self) -> bool {
        self.disks.iter().any(|disk| disk.file.series.is_some())
    }

    /// How users name one of its disks: the boot disk of its VM is `vm/NAME`.
    pub fn label_of(&self, disk: &SnapshotDisk) -> String {
        match self.vm.as_ref().filter(|vm| vm.uid.0 == disk.volume.0) {
            Some(vm) => format!("vm/{}", vm.name),
            None => disk.name.to_string(),
        }
    }

    pub fn stored(&self) -> Bytes {
        self.disks.iter().fold(Bytes(0), |sum, disk| sum.saturating_add(disk.stored))
    }
}
