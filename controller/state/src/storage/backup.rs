//! Commands about backups since cluster version 3, and what a pool stores about each backup (decision 24).

use std::collections::BTreeMap;

use berth_model::access::Right;
use berth_model::host::Liveness;
use berth_model::network::{DnsConfig, Link, NicAddress};
use berth_model::storage::{BackupFacts, BackupSchedule, CopySettings, PoolAccess, SecretRef, Snapshot};
use berth_model::vm::{NicSpec, VmSpec};
use berth_model::volume::Volume;
use berth_model::{Actor, HostUid, Millis, Name, Timestamp, Uid, VolumeUid};
use ipnet::{Ipv4Net, Ipv6Net};

use super::{NewObject, RestoredParts, SnapshotSource, StorageCommand};
use crate::{Body, Cluster, Precondition};

/// The record in the description of a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedBackup {
    pub backup: Snapshot,
    /// None if the backup is of a volume, or if its VM was deleted before it got a description.
    pub vm: Option<SavedVm>,
    pub volumes: Vec<SavedVolume>,
}

/// What a VM has beside the spec in its backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedVm {
    pub object: NewObject,
    pub nics: Vec<(NicSpec, Option<NicAddress>)>,
    pub networks: Vec<SavedNetwork>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedNetwork {
    pub name: Name,
    pub labels: BTreeMap<String, String>,
    pub v4: Ipv4Net,
    pub v6: Ipv6Net,
    pub dns: DnsConfig,
    pub link: Link,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedVolume {
    /// Names its disk in the backup.
    pub source: VolumeUid,
    pub object: NewObject,
    pub class: Option<Name>,
    pub is_retained: bool,
}

/// A backup as a command has seen it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupRef {
    pub project: Name,
    pub name: Name,
    pub uid: Uid,
    pub expect: Precondition,
}

impl BackupRef {
    /// Refers to this backup by its UID, whatever its revision.
    pub fn of(backup: &Snapshot) -> Self {
        let (project, name) = (backup.meta.project.clone(), backup.meta.name.clone());
        Self { project, name, uid: backup.meta.uid, expect: Precondition::default() }
    }
}

/// The objects that a restore creates, all in one project.
#[derive(Clone, PartialEq, Debug)]
pub struct Recreation {
    pub job: Uid,
    pub backup: BackupRef,
    pub project: Name,
    /// Its networks are created, and its NICs get those of their addresses that are free. The disks in the spec are
    /// among `volumes`, or exist and are free.
    pub vm: Option<(SavedVm, VmSpec)>,
    /// With the boot disk.
    pub volumes: Vec<SavedVolume>,
    /// The host that writes the disks; none: any.
    pub host: Option<HostUid>,
    /// Whether the VM starts before its disks are filled.
    pub is_instant: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub enum BackupCommand {
    /// Follows `CreatePool` in one transaction.
    SetUpPool {
        pool: Name,
        access: PoolAccess,
        key: Option<SecretRef>,
    },
    SetSchedules {
        pool: Name,
        put: BTreeMap<Name, BackupSchedule>,
        remove: Vec<Name>,
    },
    /// Deletes a pool and forgets its backups, whose files stay.
    DetachPool {
        pool: Name,
        expect: Precondition,
    },
    /// Like `CreateSnapshot`, for a full or scheduled backup.
    Create {
        backup: NewObject,
        source: SnapshotSource,
        pool: Name,
        freeze: Millis,
        facts: BackupFacts,
    },
    Verify {
        job: Uid,
        backup: BackupRef,
    },
    /// Like `RestoreSnapshot`, also for one volume. Disks of a lost host are written on `host`, or else on any.
    RestoreDisks {
        job: Uid,
        backup: BackupRef,
        volume: Option<VolumeUid>,
        host: Option<HostUid>,
    },
    Recreate(Box<Recreation>),
    /// The leader deletes a backup that its schedule no longer keeps, if that newer one is still good.
    Expire {
        backup: BackupRef,
        successor: BackupRef,
    },
    /// The same for a backup whose VM was deleted long enough ago.
    ExpireAfterVm {
        backup: BackupRef,
    },
    /// The leader has found a backup in the pool with this UID. It replaces the bare backups of its disks.
    Import {
        pool: Uid,
        backup: Box<Snapshot>,
        replaces: Vec<BackupRef>,
    },
    /// The leader removes a backup from the list, but not from its pool.
    Forget {
        backup: BackupRef,
    },
    /// The leader has imported all backups of the pool with this UID.
    NotePoolRead {
        pool: Uid,
    },
    NoteStateSaved {
        pool: Uid,
        schedule: Name,
        at: Timestamp,
    },
    /// Gives a pool this new UID, with which it claims its location. Every other copy of the cluster has the old one.
    TakeOverPool {
        pool: Name,
        uid: Uid,
        expect: Precondition,
    },
    /// Makes a new pool the copy of another, or changes how it follows. Without settings, it becomes an ordinary pool.
    SetCopy {
        pool: Name,
        settings: Option<CopySettings>,
    },
    /// A pass of copying has ended; `failure` is empty if it has succeeded.
    NoteCopy {
        pool: Uid,
        began_at: Timestamp,
        failure: String,
    },
    /// Sets whether backups of its VM leave a volume out.
    Exclude {
        volume: VolumeUid,
        is_excluded: bool,
        expect: Precondition,
    },
}

impl From<BackupCommand> for Body {
    fn from(command: BackupCommand) -> Self {
        StorageCommand::Backup(Box::new(command)).into()
    }
}

impl BackupCommand {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::SetUpPool { .. } => "SetUpBackupPool",
            Self::SetSchedules { .. } => "SetBackupSchedules",
            Self::DetachPool { .. } => "DetachPool",
            Self::Create { .. } => "CreateBackup",
            Self::Verify { .. } => "VerifyBackup",
            Self::RestoreDisks { .. } => "RestoreBackup",
            Self::Recreate(_) => "RecreateFromBackup",
            Self::Expire { .. } | Self::ExpireAfterVm { .. } => "ExpireBackup",
            Self::Import { .. } => "ImportBackup",
            Self::Forget { .. } => "ForgetBackup",
            Self::NotePoolRead { .. } => "NotePoolRead",
            Self::NoteStateSaved { .. } => "NoteStateSaved",
            Self::TakeOverPool { .. } => "TakeOverPool",
            Self::SetCopy { .. } => "SetPoolCopy",
            Self::NoteCopy { .. } => "NotePoolCopy",
            Self::Exclude { .. } => "ExcludeFromBackups",
        }
    }

    /// An import counts, but is never refused: the backup exists already.
    pub(super) const fn growing_project(&self) -> Option<&Name> {
        match self {
            Self::Create { backup, .. } => Some(&backup.project),
            Self::Recreate(recreation) => Some(&recreation.project),
            _ => None,
        }
    }

    /// The spec of the VM that it creates.
    pub(crate) fn new_spec(&self) -> Option<&VmSpec> {
        let Self::Recreate(recreation) = self else { return None };
        recreation.vm.as_ref().map(|(_, spec)| spec)
    }

    pub(super) fn required_rights(&self, cluster: &Cluster, actor: &Actor) -> Option<Vec<(Right, Option<Name>)>> {
        let in_project = |project: &Name, rights: &[Right]| -> Vec<_> {
            rights.iter().map(|right| (*right, Some(project.clone()))).collect()
        };
        Some(match self {
            Self::Expire { .. }
            | Self::ExpireAfterVm { .. }
            | Self::Import { .. }
            | Self::Forget { .. }
            | Self::NotePoolRead { .. }
            | Self::NoteCopy { .. }
            | Self::NoteStateSaved { .. } => return None,
            Self::SetUpPool { key, .. } => {
                let key = key.as_ref().map(|key| (Right::SecretUse, Some(key.project.clone())));
                [(Right::ClusterUpdate, None)].into_iter().chain(key).collect()
            }
            // Both copy the data of any project to a place that their author may have chosen.
            Self::SetSchedules { .. } | Self::SetCopy { .. } => {
                [Right::ClusterUpdate, Right::ClusterBackup, Right::VolumeUse, Right::VolumeDelete]
                    .map(|right| (right, None))
                    .into()
            }
            Self::DetachPool { .. } | Self::TakeOverPool { .. } => vec![(Right::ClusterUpdate, None)],
            Self::Create { backup, source, freeze, .. } => {
                let plain = StorageCommand::CreateSnapshot {
                    snapshot: backup.clone(),
                    source: *source,
                    pool: None,
                    freeze: *freeze,
                    with_memory: false,
                };
                plain.required_rights(cluster, actor)?
            }
            // In time, retention deletes every backup that has the volume.
            Self::Exclude { volume, .. } => {
                let project = cluster.volume(*volume).map(|volume| volume.meta.project.clone());
                vec![(Right::VolumeUpdate, project.clone()), (Right::VolumeDelete, project)]
            }
            Self::Verify { backup, .. } => in_project(&backup.project, &[Right::VolumeUpdate]),
            Self::RestoreDisks { job, backup, .. } => {
                let BackupRef { project, name, uid: _, expect } = backup.clone();
                StorageCommand::RestoreSnapshot { job: *job, project, name, expect, parts: RestoredParts::Disks }
                    .required_rights(cluster, actor)?
            }
            Self::Recreate(recreation) => {
                let (mut reading, mut creating) =
                    (vec![Right::VolumeCreate, Right::VolumeUse], vec![Right::VolumeCreate]);
                if let Some((vm, _)) = &recreation.vm {
                    // The new VM gets the user data of the original.
                    reading.push(Right::VmUpdate);
                    creating.push(Right::VmCreate);
                    creating.extend((!vm.networks.is_empty()).then_some(Right::NetworkCreate));
                }
                [in_project(&recreation.backup.project, &reading), in_project(&recreation.project, &creating)].concat()
            }
        })
    }
}

impl Cluster {
    /// Whether its schedule no longer keeps a backup or snapshot of a deleted VM (invariant: A wrong clock deletes nothing).
    pub fn has_outlived_its_vm(&self, backup: &super::PackedSnapshot) -> bool {
        self.expiry_after_vm(backup).is_some_and(|end| end <= self.certain_time())
    }

    /// None while its VM exists, and if no schedule limits the time.
    pub fn expiry_after_vm(&self, backup: &super::PackedSnapshot) -> Option<Timestamp> {
        backup.vm().filter(|vm| !self.vms.contains_key(&vm.uid))?;
        let pool = self.pool(backup.backup_pool().unwrap_or_else(|| &berth_model::storage::Pool::local().meta.name))?;
        let schedule = pool.backups.schedules.get(backup.schedule()?)?;
        Some(backup.vm_deleted_at()?.plus(schedule.keeps_deleted?))
    }

    /// For a restored state. These backups may have been completed since, and their jobs would overwrite them, or remove
    /// them when they fail. The leader finds the complete ones in their pools.
    pub(crate) fn forget_running_backups(&mut self) {
        let jobs: Vec<_> = self.running_jobs().filter(|job| job.writes_backup()).cloned().collect();
        if jobs.is_empty() || !self.has_storage_recovery() {
            return;
        }
        for job in jobs {
            self.storage.jobs.remove(&job.meta.uid);
            if let Some(name) = &job.snapshot {
                self.storage.snapshots.remove(&(job.meta.project.clone(), name.clone()));
            }
        }
        self.storage.index = self.rebuild_storage_index();
        self.usage = self.recount_usage();
    }

    /// Whether a volume is on a host that is lost or removed, and no VM with it is placed there any more.
    pub fn is_volume_lost(&self, volume: &Volume) -> bool {
        let is_lost = |host| self.hosts.get(&host).is_none_or(|host| host.liveness == Liveness::Lost);
        let holder = volume.holder.and_then(|vm| self.vms.get(&vm));
        volume.host.is_some_and(is_lost) && holder.is_none_or(|vm| vm.assignment.is_none())
    }
}
