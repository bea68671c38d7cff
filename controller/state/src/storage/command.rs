//! Commands about pools, classes, copies of disks and jobs, with the rights that they need.

use std::collections::BTreeMap;

use berth_model::access::Right;
use berth_model::image::{Image, Sha256Digest};
use berth_model::storage::{
    DiskFile, ImageImport, ImageInPool, JobAction, JobResult, PoolOnHost, PoolSpec, Provenance, SecretRef,
    StorageClassSpec,
};
use berth_model::vm::VmSpec;
use berth_model::volume::VolumeSpec;
use berth_model::{Actor, HostUid, Meta, Millis, Name, Timestamp, Uid, VmUid, VolumeUid};

use super::BackupCommand;
use crate::{Cluster, Precondition};

/// Identity of an object that a command creates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewObject {
    pub uid: Uid,
    pub project: Name,
    pub name: Name,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

impl NewObject {
    /// Without labels and annotations.
    pub const fn new(uid: Uid, project: Name, name: Name) -> Self {
        Self { uid, project, name, labels: BTreeMap::new(), annotations: BTreeMap::new() }
    }

    pub fn of(meta: &Meta) -> Self {
        let Meta { uid, project, name, labels, annotations, .. } = meta.clone();
        Self { uid, project, name, labels, annotations }
    }

    pub fn to_meta(&self, at: Timestamp) -> Meta {
        let Self { uid, project, name, labels, annotations } = self.clone();
        Meta { labels, annotations, ..Meta::new(project, name, uid, at) }
    }
}

/// First data of a new volume. A snapshot is in the same project.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeContent {
    /// Zeros or an image, as its spec says.
    Spec,
    Volume(VolumeUid),
    /// The disk of a snapshot that was taken of this volume.
    Snapshot {
        name: Name,
        volume: VolumeUid,
    },
}

/// First data of the disks of a new VM. Sources are in the same project.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootContent {
    /// The image in its spec.
    Image,
    /// This free volume becomes its boot disk.
    Volume(VolumeUid),
    /// Copies of all disks of this VM.
    Vm(VmUid),
    /// Copies of all disks of this snapshot of a VM.
    Snapshot(Name),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BootDisk {
    pub content: BootContent,
    /// None: where the source is, or else the default.
    pub class: Option<Name>,
    /// Whether it stays as a volume when the VM is deleted.
    pub is_retained: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotSource {
    Volume(VolumeUid),
    Vm(VmUid),
}

/// What a restore takes from a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum RestoredParts {
    #[default]
    Disks,
    /// The next start continues the guest where it was.
    DisksAndMemory,
    /// The disks that were taken of these volumes.
    Only(Vec<VolumeUid>),
}

/// The disk that a volume has by now, according to the hosts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PresentDisk {
    pub volume: VolumeUid,
    /// The volume as it was before the hosts were asked.
    pub expect: Precondition,
    pub pool: Name,
    /// None in a shared pool.
    pub host: Option<HostUid>,
    pub id: Uid,
    /// In a block pool: the LUN.
    pub device: Option<String>,
    pub is_standalone: bool,
    /// None if it was created at its first use.
    pub provenance: Option<Provenance>,
    /// The tree of layers that it is in.
    pub tree: Option<Uid>,
    /// From which it is still to be filled.
    pub needed_backup: Option<DiskFile>,
}

/// `job` is the UID of the job that a command starts.
#[derive(Clone, PartialEq, Debug)]
pub enum StorageCommand {
    CreatePool {
        pool: NewObject,
        spec: PoolSpec,
    },
    /// Replaces the monitors of a pool in Ceph.
    SetMonitors {
        name: Name,
        monitors: Vec<String>,
        expect: Precondition,
    },
    UpdatePool {
        name: Name,
        overcommit_percent: Option<u32>,
        add_devices: Vec<String>,
        expect: Precondition,
    },
    /// An operator deletes a pool that contains nothing.
    DeletePool {
        name: Name,
        expect: Precondition,
    },
    /// The leader has asked a host about all pools. None is listed if its daemon runs no tasks.
    NotePools {
        host: HostUid,
        pools: Vec<(Uid, PoolOnHost)>,
    },
    CreateClass {
        class: NewObject,
        spec: StorageClassSpec,
    },
    SetDefaultClass {
        name: Name,
        is_default: bool,
        expect: Precondition,
    },
    /// An operator deletes a class. Volumes that were created with it stay where they are.
    DeleteClass {
        name: Name,
        expect: Precondition,
    },
    ImportImage {
        image: NewObject,
        request: ImageImport,
        /// Whether the image exists, and gets the new file.
        is_refresh: bool,
    },
    /// Like [`crate::Body::CreateVolume`], with a class or as a copy.
    CreateVolume {
        volume: NewObject,
        spec: VolumeSpec,
        class: Option<Name>,
        content: VolumeContent,
    },
    /// Like [`crate::Body::CreateVm`], with another boot disk than the default.
    CreateVm {
        vm: NewObject,
        spec: Box<VmSpec>,
        boot: BootDisk,
    },
    /// A protected volume cannot be deleted, and a protected boot disk stays when its VM is deleted.
    ProtectVolume {
        volume: VolumeUid,
        is_protected: bool,
        expect: Precondition,
    },
    MoveVolume {
        job: Uid,
        volume: VolumeUid,
        class: Option<Name>,
        host: Option<HostUid>,
        expect: Precondition,
    },
    MoveVm {
        job: Uid,
        vm: VmUid,
        host: HostUid,
        expect: Precondition,
    },
    /// Without a pool, each disk stays in its own, and shares blocks or layers where it can.
    CreateSnapshot {
        snapshot: NewObject,
        source: SnapshotSource,
        pool: Option<Name>,
        freeze: Millis,
        with_memory: bool,
    },
    RestoreSnapshot {
        job: Uid,
        project: Name,
        name: Name,
        expect: Precondition,
        parts: RestoredParts,
    },
    DeleteSnapshot {
        project: Name,
        name: Name,
        expect: Precondition,
    },
    CancelJob {
        job: Uid,
    },
    /// The leader cancels a backup, because a stronger operation waits for it.
    GiveWay {
        job: Uid,
        /// The name of that operation.
        to: String,
    },
    /// The leader has the result of a job from this host.
    FinishJob {
        job: Uid,
        host: HostUid,
        result: JobResult,
    },
    /// A host has found one disk of a backup damaged, or without `damage` whole again.
    NoteDamage {
        project: Name,
        name: Name,
        file: Uid,
        damage: Option<String>,
        expect: Precondition,
    },
    /// After a restore of the cluster, hosts have reported newer disks for one free volume, or for disks of one VM.
    AdoptDisks {
        disks: Vec<PresentDisk>,
    },
    Backup(Box<BackupCommand>),
    /// The leader has found this out about the copies of images in a pool. None: no disk needs the image any more.
    NotePoolImages {
        pool: Uid,
        images: Vec<(Sha256Digest, Option<ImageInPool>)>,
    },
    /// The leader starts the job for the files that wait for their removal from this tree of layers.
    MergeLayers {
        job: Uid,
        tree: Uid,
    },
    /// Only the leader sends it.
    Group {
        pool: Uid,
        command: super::GroupCommand,
    },
}

impl StorageCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::CreatePool { .. } => "CreatePool",
            Self::UpdatePool { .. } => "UpdatePool",
            Self::SetMonitors { .. } => "SetMonitors",
            Self::DeletePool { .. } => "DeletePool",
            Self::NotePools { .. } => "NotePools",
            Self::CreateClass { .. } => "CreateStorageClass",
            Self::SetDefaultClass { .. } => "SetDefaultStorageClass",
            Self::DeleteClass { .. } => "DeleteStorageClass",
            Self::ImportImage { .. } => "ImportImage",
            Self::CreateVolume { .. } => "CreateVolume",
            Self::CreateVm { .. } => "CreateVm",
            Self::ProtectVolume { .. } => "ProtectVolume",
            Self::MoveVolume { .. } => "MoveVolume",
            Self::MoveVm { .. } => "MoveVm",
            Self::CreateSnapshot { .. } => "CreateSnapshot",
            Self::RestoreSnapshot { .. } => "RestoreSnapshot",
            Self::DeleteSnapshot { .. } => "DeleteSnapshot",
            Self::CancelJob { .. } => "CancelJob",
            Self::GiveWay { .. } => "GiveWay",
            Self::MergeLayers { .. } => "MergeLayers",
            Self::Group { .. } => "ChangeVolumeGroup",
            Self::FinishJob { .. } => "FinishJob",
            Self::NoteDamage { .. } => "NoteDamage",
            Self::AdoptDisks { .. } => "AdoptDisks",
            Self::NotePoolImages { .. } => "NotePoolImages",
            Self::Backup(command) => command.name(),
        }
    }

    /// Project in which it creates something that counts against the quota.
    pub(crate) const fn growing_project(&self) -> Option<&Name> {
        match self {
            Self::CreateVolume { volume: new, .. }
            | Self::CreateVm { vm: new, .. }
            | Self::CreateSnapshot { snapshot: new, .. } => Some(&new.project),
            Self::Backup(command) => command.growing_project(),
            _ => None,
        }
    }

    /// Rights that it needs, each in a project or in the whole cluster. None: no operator may send it.
    ///
    /// A copy gives access to the data, so it needs the right to use volumes. Whatever reads or replaces the disk of a
    /// VM needs the right to change that VM.
    pub(crate) fn required_rights(&self, cluster: &Cluster, actor: &Actor) -> Option<Vec<(Right, Option<Name>)>> {
        let in_project = |project: &Name, rights: &[Right]| -> Vec<_> {
            rights.iter().map(|right| (*right, Some(project.clone()))).collect()
        };
        let of_volume = |uid: VolumeUid, right| match cluster.volume(uid) {
            Some(volume) if volume.holder.is_some() => in_project(&volume.meta.project, &[right, Right::VmUpdate]),
            Some(volume) => in_project(&volume.meta.project, &[right]),
            None => Vec::new(),
        };
        let with_secret = |right, secret: Option<&SecretRef>| -> Vec<_> {
            let secret = secret.map(|secret| (Right::SecretUse, Some(secret.project.clone())));
            [(right, None)].into_iter().chain(secret).collect()
        };
        Some(match self {
            Self::Backup(command) => command.required_rights(cluster, actor)?,
            Self::NotePools { .. }
            | Self::NotePoolImages { .. }
            | Self::GiveWay { .. }
            | Self::MergeLayers { .. }
            | Self::Group { .. }
            | Self::FinishJob { .. }
            | Self::NoteDamage { .. }
            | Self::AdoptDisks { .. } => {
                return None;
            }
            Self::CreatePool { spec, .. } => with_secret(Right::ClusterUpdate, spec.kind.secret()),
            Self::SetMonitors { name, .. } => {
                with_secret(Right::ClusterUpdate, cluster.pool(name).and_then(|pool| pool.spec.kind.secret()))
            }
            Self::UpdatePool { .. } | Self::DeletePool { .. } => {
                vec![(Right::ClusterUpdate, None)]
            }
            Self::CreateClass { .. } | Self::SetDefaultClass { .. } | Self::DeleteClass { .. } => {
                vec![(Right::CatalogUpdate, None)]
            }
            Self::ImportImage { image, request, is_refresh } => {
                let right = if *is_refresh {
                    cluster.right_to_change_named_image(actor, Right::VolumeUpdate, &image.name)
                } else {
                    let owner = image.labels.contains_key(Image::PRIVATE_LABEL).then_some(&image.project);
                    cluster.right_to_change_image(actor, Right::VolumeCreate, owner)
                };
                let secret = request.secret.iter().map(|secret| (Right::SecretUse, Some(secret.project.clone())));
                [right].into_iter().chain(secret).collect()
            }
            Self::CreateVolume { volume, content, .. } => {
                let reading = match content {
                    VolumeContent::Spec => Vec::new(),
                    VolumeContent::Volume(source) => of_volume(*source, Right::VolumeUse),
                    VolumeContent::Snapshot { .. } => in_project(&volume.project, &[Right::VolumeUse]),
                };
                [in_project(&volume.project, &[Right::VolumeCreate]), reading].concat()
            }
            Self::CreateVm { vm, boot, .. } => {
                let more: &[Right] = match boot.content {
                    BootContent::Image => &[],
                    // The volume is deleted with the VM.
                    BootContent::Volume(_) => &[Right::VolumeUse, Right::VolumeDelete],
                    BootContent::Vm(_) => &[Right::VolumeCreate, Right::VolumeUse, Right::VmUpdate],
                    BootContent::Snapshot(_) => &[Right::VolumeCreate, Right::VolumeUse],
                };
                in_project(&vm.project, &[&[Right::VmCreate], more].concat())
            }
            Self::ProtectVolume { volume, .. } | Self::MoveVolume { volume, .. } => {
                of_volume(*volume, Right::VolumeUpdate)
            }
            Self::MoveVm { vm, .. } => of_volume(VolumeUid(vm.0), Right::VolumeUpdate),
            Self::CreateSnapshot { snapshot, source, .. } => {
                let (SnapshotSource::Volume(VolumeUid(uid)) | SnapshotSource::Vm(VmUid(uid))) = *source;
                [in_project(&snapshot.project, &[Right::VolumeCreate]), of_volume(VolumeUid(uid), Right::VolumeUse)]
                    .concat()
            }
            // It discards the present data.
            Self::RestoreSnapshot { project, name, .. } => {
                let disks = cluster.snapshot(project, name).into_iter().flat_map(|snapshot| snapshot.disks.clone());
                let replacing = disks.flat_map(|disk| of_volume(disk.volume, Right::VolumeDelete));
                in_project(project, &[Right::VolumeUpdate]).into_iter().chain(replacing).collect()
            }
            Self::DeleteSnapshot { project, .. } => in_project(project, &[Right::VolumeDelete]),
            Self::CancelJob { job } => {
                match cluster.storage.jobs.get(job).map(|job| (&job.action, &job.meta.project)) {
                    Some((JobAction::Import { image, .. }, _)) => {
                        vec![cluster.right_to_change_named_image(actor, Right::VolumeUpdate, image)]
                    }
                    Some((JobAction::Delete { .. }, _)) => vec![(Right::ClusterUpdate, None)],
                    Some((JobAction::Stream { .. }, project)) => {
                        in_project(project, &[Right::VmDelete, Right::VolumeDelete])
                    }
                    Some((_, project)) => in_project(project, &[Right::VolumeUpdate]),
                    None => Vec::new(),
                }
            }
        })
    }
}
