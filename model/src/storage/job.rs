//! Jobs: work on disks and images that takes time, and that continues after any restart.

use super::{DiskFile, ImageImport, ImportedImage, Provenance};
use crate::{Bytes, HostUid, Meta, Millis, Name, Timestamp, Uid, VmUid, VolumeUid};

/// A job in the replicated state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Job {
    /// Its name is its UID. A job that creates an object has the UID of that object.
    pub meta: Meta,
    pub action: JobAction,
    /// What it does, for people, such as `clone volume data to data-2`.
    pub description: String,
    /// The host that does the work; none: any that has the pool.
    pub host: Option<HostUid>,
    /// The VM whose disks it reads or replaces.
    pub vm: Option<VmUid>,
    /// Where that VM was placed when the job began.
    pub vm_host: Option<HostUid>,
    /// The snapshot that it writes or reads, in the same project.
    pub snapshot: Option<Name>,
    pub copies: Vec<DiskCopy>,
    pub options: CopyOptions,
    /// Whether an operator wants it to end. It may still succeed.
    pub is_cancelled: bool,
    /// The name of the operation for which it was cancelled; empty if an operator has done that, or nobody.
    pub gave_way_to: String,
    /// None while it runs.
    pub end: Option<(Timestamp, JobResult)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JobAction {
    Import {
        image: Name,
        request: ImageImport,
        /// ID of the task, which jobs with the same request share.
        download: Uid,
    },
    /// Writes the first data of new volumes. If it fails, they are removed.
    Fill {
        /// The VM that was created with them, and is removed with them.
        new_vm: Option<VmUid>,
    },
    Snapshot {
        /// How long the guest's file systems may stay frozen; 0: they are not frozen.
        freeze: Millis,
    },
    /// Replaces the data of volumes by that of a snapshot.
    Restore,
    /// Moves a volume to another pool or host.
    Move {
        /// The class that it has there; none: unchanged.
        class: Option<Name>,
    },
    /// Moves a stopped VM and its local disks to the job's host.
    MoveVm,
    /// Removes a file that nothing refers to any more.
    Delete { file: DiskFile },
    /// Reads all data of a backup, and compares it with its checksums.
    Verify,
    /// Does the work of the jobs that remove files from a tree of layers, and merges the layers that have lost their purpose.
    Merge {
        /// Not empty.
        removed: Vec<DiskFile>,
        /// IDs of the files of the remaining snapshots. The result has their new sizes in this order.
        kept: Vec<Uid>,
        /// The volume in the tree.
        volume: Option<VolumeUid>,
        /// Whether only the QEMU of a guest may merge the layers that it reads. A lease proves that this has ended.
        needs_guest: bool,
    },
    /// Copies the data of a backup into disks that their VM already uses (decision 47). It runs wherever that VM is, and
    /// cannot fail.
    Stream {
        /// Each with its backup.
        volumes: Vec<(VolumeUid, DiskFile)>,
    },
}

/// For snapshots, and restores from them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CopyOptions {
    /// Whether the memory of the guest is saved, or given back.
    pub with_memory: bool,
    /// Whether a snapshot that shares its blocks goes without a checksum, for which all of them would be read.
    pub is_quick: bool,
    /// Whether the disks of a restored VM stay empty, for a [`JobAction::Stream`].
    pub is_instant: bool,
}

/// One disk that a job writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskCopy {
    /// None: the target is filled with its image, or with zeros.
    pub source: Option<DiskFile>,
    /// The volume that is read, unless the source is a snapshot.
    pub source_volume: Option<VolumeUid>,
    pub target: DiskFile,
    /// The volume that gets the new file, unless the target is a snapshot.
    pub target_volume: Option<VolumeUid>,
}

/// In which state a guest's data was copied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotConsistency {
    /// No guest was running.
    Offline,
    /// The guest agent had frozen the file systems.
    Frozen,
    /// As after a power cut.
    Crash {
        /// Why the guest was not frozen.
        reason: String,
    },
}

/// Result of one [`DiskCopy`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopiedDisk {
    pub provenance: Provenance,
    /// Space that the copy takes. For a backup: what it added to the pool.
    pub stored: Bytes,
}

/// How a job or one of its tasks ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JobResult {
    /// Success, with nothing to report.
    Done,
    Imported(ImportedImage),
    Copied {
        /// In the order of the copies.
        disks: Vec<CopiedDisk>,
        consistency: SnapshotConsistency,
    },
    /// The sources are unchanged and still in use, and nothing writes to the targets any more.
    Failed {
        /// A sentence with cause and remedy.
        message: String,
    },
}

impl Job {
    /// Guests usually freeze within a second. Windows ends a freeze by itself after ten.
    pub const DEFAULT_FREEZE: Millis = Millis::seconds(10);
    pub const MAX_FREEZE: Millis = Millis::seconds(60);

    pub const fn is_running(&self) -> bool {
        self.end.is_none()
    }

    pub const fn is_merge(&self) -> bool {
        matches!(self.action, JobAction::Merge { .. })
    }

    pub const fn is_stream(&self) -> bool {
        matches!(self.action, JobAction::Stream { .. })
    }

    /// Empty for any other job than a [`JobAction::Stream`].
    pub fn streamed_volumes(&self) -> &[(VolumeUid, DiskFile)] {
        if let JobAction::Stream { volumes } = &self.action { volumes } else { &[] }
    }

    /// The file of a job that only removes one.
    pub const fn deleted_file(&self) -> Option<&DiskFile> {
        if let JobAction::Delete { file } = &self.action { Some(file) } else { None }
    }

    pub fn writes_backup(&self) -> bool {
        self.copies.iter().any(|copy| copy.target.series.is_some())
    }

    /// The ID by which its host knows the work.
    pub const fn task_id(&self) -> Uid {
        match &self.action {
            JobAction::Import { download, .. } => *download,
            _ => self.meta.uid,
        }
    }

    /// Volumes that nothing else may change while it runs. Its VM counts as its boot disk.
    pub fn locked_volumes(&self) -> impl Iterator<Item = VolumeUid> + '_ {
        let copied = self.copies.iter().flat_map(|copy| [copy.source_volume, copy.target_volume]).flatten();
        let new_vm = if let JobAction::Fill { new_vm } = self.action { new_vm } else { None };
        let merged = if let JobAction::Merge { volume, .. } = self.action { volume } else { None };
        let streamed = self.streamed_volumes().iter().map(|(volume, _)| *volume);
        copied.chain(merged).chain(streamed).chain(self.vm.into_iter().chain(new_vm).map(|vm| VolumeUid(vm.0)))
    }

    /// Files that it reads, writes or removes.
    pub fn files(&self) -> impl Iterator<Item = &DiskFile> {
        let deleted = match &self.action {
            JobAction::Delete { file } => std::slice::from_ref(file),
            JobAction::Merge { removed, .. } => removed,
            _ => &[],
        };
        let streamed = self.streamed_volumes().iter().map(|(_, backup)| backup);
        self.copies.iter().flat_map(|copy| copy.source.iter().chain([&copy.target])).chain(deleted).chain(streamed)
    }
}
