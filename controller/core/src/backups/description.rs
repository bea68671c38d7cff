//! Turns a backup into what its pool stores about it, and back.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::network::NetworkSpec;
use berth_model::session::UserData;
use berth_model::storage::{
    BackupDescription, BackupFacts, BackupId, DiskFile, FoundBackup, Job, JobAction, JobResult, Snapshot,
    SnapshotConsistency, SnapshotDisk,
};
use berth_model::vm::{Vm, VmSpec};
use berth_model::volume::{IoLimits, VolumeSource, VolumeSpec};
use berth_model::{Bytes, Meta, Name, VolumeUid};
use berth_state::Cluster;
use berth_state::record::{decode_saved_backup, encode_saved_backup};
use berth_state::storage::{NewObject, SavedBackup, SavedNetwork, SavedVm, SavedVolume};

use crate::ports::Seal;

/// Far above any real one. A record must fit into an entry of the log.
const MAX_RECORD_BYTES: usize = 1 << 20;
/// Nothing tells whose data a disk without a description is, so the members of no other project may read it.
const PROJECT_OF_BARE: &str = "lost-and-found";

/// What a restore needs beyond the backup in the state.
#[derive(Clone, Debug, Default)]
pub struct Original {
    pub(crate) vm: Option<SavedVm>,
    pub(crate) volumes: Vec<SavedVolume>,
    pub(crate) seed: Option<UserData>,
}

impl Original {
    pub(crate) fn of(description: &BackupDescription) -> Result<Self, String> {
        let SavedBackup { backup: _, vm, volumes } = decode(description)?;
        Ok(Self { vm, volumes, seed: description.seed.clone() })
    }
}

/// The backup as it is once this result of its job is committed. None if the job writes none.
pub(crate) fn written_by(view: &Cluster, job: &Job, result: &JobResult) -> Option<Snapshot> {
    let (JobAction::Snapshot { .. }, JobResult::Copied { disks, consistency }) = (&job.action, result) else {
        return None;
    };
    let backup = view.snapshot_of_job(job).filter(|backup| backup.is_backup() && view.has_storage_recovery())?.unpack();
    Some(backup.with_result(disks, consistency))
}

/// Labels, addresses and user data are those that the VM has now.
pub(crate) fn describe(view: &Cluster, seal: &dyn Seal, backup: &Snapshot) -> BackupDescription {
    let vm = backup.vm.as_ref().and_then(|vm| view.vms.get(&vm.uid));
    let seed = vm.and_then(|vm| {
        // After a restore of the cluster without its sealing key, the disks are still worth saving.
        let opened = seal.open(vm.spec.user_data.as_ref()?, vm.meta.uid.as_str().as_bytes());
        opened.inspect_err(|error| tracing::warn!(vm = %vm.meta.name, error, "a backup lacks the user data")).ok()
    });
    let volumes = backup.disks.iter().filter_map(|disk| view.volume(disk.volume)).map(|volume| SavedVolume {
        source: volume.uid(),
        object: NewObject::of(&volume.meta),
        class: volume.storage.class.clone().or_else(|| volume.storage.pool.clone()),
        is_retained: volume.storage.is_retained,
    });
    let mut described = backup.clone();
    if let Some((vm, info)) = described.vm.as_mut().zip(view.info).filter(|_| view.has_machine_details()) {
        // Another cluster would derive another one.
        vm.spec.guest.identity.uuid = Some(vm.spec.guest.identity.machine_uuid(info.id, vm.uid));
    }
    let saved = SavedBackup { backup: described, vm: vm.map(|vm| saved_vm(view, vm)), volumes: volumes.collect() };
    BackupDescription {
        project: backup.meta.project.clone(),
        name: backup.meta.name.clone(),
        created_at: backup.meta.created_at,
        disks: backup.disks.iter().filter_map(|disk| Some((backup.label_of(disk), disk.file.backup_id()?))).collect(),
        record: encode_saved_backup(saved),
        seed,
    }
}

fn saved_vm(view: &Cluster, vm: &Vm) -> SavedVm {
    let networks: BTreeSet<_> = vm.nics.iter().map(|nic| nic.network).collect();
    let networks = networks.iter().filter_map(|uid| view.networks.get(uid)).map(|network| {
        let NetworkSpec { v4, v6, dns, link } = network.spec.clone();
        SavedNetwork { name: network.meta.name.clone(), labels: network.meta.labels.clone(), v4, v6, dns, link }
    });
    let nics = vm.spec.nics.iter().cloned().zip(vm.nics.iter().map(|nic| Some(nic.address))).collect();
    SavedVm { object: NewObject::of(&vm.meta), nics, networks: networks.collect() }
}

/// A record comes from outside the cluster, so it may name nothing but the disks of its own backup.
pub(super) fn decode(description: &BackupDescription) -> Result<SavedBackup, String> {
    if description.record.len() > MAX_RECORD_BYTES {
        return Err("its description is larger than the limit of 1 MiB".into());
    }
    let saved = decode_saved_backup(&description.record)
        .map_err(|error| format!("its description is unreadable, or of a newer release ({error})"))?;
    let Snapshot { vm, disks, .. } = &saved.backup;
    let is_sound = |(disk, (_, id)): (&SnapshotDisk, &(String, BackupId))| {
        disk.file == file(&disk.file.pool, *id, disk.spec.size)
            && disk.volume.0 == id.series
            && disk.spec.size <= VmSpec::MAX_DISK_SIZE
            && disk.stored <= disk.spec.size
    };
    let volumes = || disks.iter().map(|disk| disk.volume);
    let has_its_disks = match vm {
        Some(vm) => {
            let attached = vm.spec.disks.iter().map(|disk| disk.volume);
            vm.spec.user_data.is_none() && volumes().eq([VolumeUid(vm.uid.0)].into_iter().chain(attached))
        }
        None => disks.len() == 1,
    };
    let is_valid = has_its_disks
        && saved.backup.is_written()
        && disks.len() == description.disks.len()
        && disks.len() == volumes().collect::<BTreeSet<_>>().len()
        && disks.iter().zip(&description.disks).all(is_sound);
    if is_valid { Ok(saved) } else { Err("its description is inconsistent".into()) }
}

/// A backup of one volume, for a disk that no description names. None if its manifest is damaged too.
pub(super) fn bare_backup(pool: &Name, found: &FoundBackup) -> Option<Snapshot> {
    let (id, size) = (found.id, found.size?);
    let disk = SnapshotDisk {
        volume: VolumeUid(id.series),
        name: format!("volume-{}", id.series).parse().ok()?,
        spec: VolumeSpec { size, source: VolumeSource::Blank, limits: IoLimits::default() },
        file: file(pool, id, size),
        stored: Bytes(0),
        provenance: None,
    };
    Some(Snapshot {
        meta: Meta::new(PROJECT_OF_BARE.parse().ok()?, id.bare_name().parse().ok()?, id.backup, found.written_at),
        vm: None,
        disks: vec![disk],
        consistency: Some(SnapshotConsistency::Crash { reason: "the pool has no description of it".into() }),
        damage: BTreeMap::new(),
        facts: BackupFacts { is_bare: true, ..BackupFacts::default() },
    })
}

fn file(pool: &Name, id: BackupId, size: Bytes) -> DiskFile {
    let (pool, series) = (pool.clone(), Some(VolumeUid(id.series)));
    DiskFile {
        pool,
        host: None,
        id: id.backup,
        device: None,
        series,
        size,
        image: None,
        is_created_on_use: false,
        layers: None,
    }
}
