//! Creates and deletes snapshots and backups, and marks damaged backups.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::storage::{BackupFacts, CopyOptions, Job, JobAction, PoolKind, Snapshot, SnapshotDisk, SnapshotVm};
use berth_model::vm::VmSpec;
use berth_model::{Bytes, Millis, Name, Uid, VolumeUid};

use super::copy::{self, CopyRequest};
use super::{backup, check_revision, find_volume, job, memory, not_found, pool, refused};
use crate::apply::vm::find_undeleted_vm;
use crate::storage::{NewObject, SnapshotSource};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

/// Finds a snapshot that is completely written.
pub(super) fn find_ready(
    cluster: &Cluster,
    project: &Name,
    name: &Name,
    expect: Precondition,
) -> Result<Arc<Snapshot>, Rejection> {
    let snapshot = cluster.snapshot(project, name).ok_or_else(|| not_found("snapshot", name))?;
    check_revision("snapshot", name, snapshot.meta.revision, expect)?;
    // An unfinished snapshot has a running job, which the rejection names.
    if !snapshot.is_written() {
        check_unused(cluster, project, name)?;
    }
    Ok(snapshot)
}

pub(super) fn check_unused(cluster: &Cluster, project: &Name, name: &Name) -> Result<(), Rejection> {
    let snapshot = cluster.snapshot(project, name);
    let disks = snapshot.as_ref().map_or(&[][..], |snapshot| &snapshot.disks);
    // A restore into another project cannot name it.
    let reads_it = |job: &Job| {
        job.snapshot.is_none()
            && job.files().any(|file| file.series.is_some() && disks.iter().any(|disk| disk.file == *file))
    };
    match cluster
        .running_jobs()
        .find(|job| job.meta.project == *project && job.snapshot.as_ref() == Some(name) || reads_it(job))
    {
        Some(job) => Err(Rejection::JobRunning { job: job.meta.uid, description: job.description.clone() }),
        None => Ok(()),
    }
}

pub(super) struct Request<'a> {
    pub(super) source: SnapshotSource,
    /// None: that of each disk.
    pub(super) pool: Option<&'a Name>,
    pub(super) freeze: Millis,
    pub(super) with_memory: bool,
    pub(super) facts: BackupFacts,
}

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    new: &NewObject,
    request: Request<'_>,
) -> Result<Outcome, Rejection> {
    let Request { source, pool: target, freeze, with_memory, mut facts } = request;
    if cluster.snapshot(&new.project, &new.name).is_some() {
        return Err(Rejection::NameTaken { kind: "snapshot or backup".into(), name: new.name.to_string() });
    }
    let is_backup = target.and_then(|name| cluster.pool(name)).is_some_and(|pool| pool.spec.kind.is_for_backups());
    let (vm, uids) = match source {
        SnapshotSource::Volume(volume) => (None, vec![volume]),
        SnapshotSource::Vm(uid) => {
            let vm = find_undeleted_vm(cluster, uid, Precondition::default())?;
            // User data is sealed for the UID of its VM, and a copy here would be missed when the sealing key is replaced.
            let mut spec = VmSpec { user_data: None, ..vm.spec.clone() };
            if is_backup && cluster.has_layers() {
                let is_excluded = |uid| cluster.volume(uid).is_some_and(|volume| volume.is_excluded_from_backups());
                facts.excluded =
                    spec.disks.extract_if(.., |disk| is_excluded(disk.volume)).map(|disk| disk.name).collect();
            }
            let uids = [VolumeUid(uid.0)].into_iter().chain(spec.disks.iter().map(|disk| disk.volume)).collect();
            (Some(SnapshotVm { uid, name: vm.meta.name.clone(), spec, has_memory: with_memory }), uids)
        }
    };
    backup::check_writable(cluster, target)?;
    let description = format!("create {} {}", if is_backup { "backup" } else { "snapshot" }, new.name);
    let mut job = job::new(cluster, new.uid, &new.project, JobAction::Snapshot { freeze }, description);
    job.snapshot = Some(new.name.clone());
    job.options = CopyOptions { with_memory, is_quick: target.is_none() && cluster.has_layers(), is_instant: false };
    let (mut volumes, mut requests) = (Vec::new(), Vec::new());
    for uid in uids {
        let volume = find_volume(cluster, uid, Precondition::default())?;
        let file = copy::claim(cluster, &mut job, &volume)?.ok_or_else(|| {
            refused(format!("volume {} has no data yet, because no VM has used it", cluster.volume_label(&volume)))
        })?;
        let pool = target.unwrap_or(&file.pool).clone();
        if matches!(pool::find(cluster, &pool)?.spec.kind, PoolKind::Block { .. }) {
            return Err(refused(format!("the LUNs of pool {pool} hold no snapshots; name another pool for it")));
        }
        requests.push(CopyRequest { pool, ..CopyRequest::of(file, Some(uid)) });
        volumes.push(volume);
    }
    copy::plan(cluster, &mut job, requests)?;
    let memory = if with_memory { memory::check_saving(cluster, &job, source)? } else { Bytes(0) };
    // Before the host begins, because the disk may keep a new layer even if the job fails.
    for (volume, copy) in volumes.iter_mut().zip(&job.copies) {
        if volume.storage.tree.is_none() && copy.target.layers.is_some() {
            volume.storage.tree = copy.target.tree();
            cluster.put_volume(changes, volume.clone());
        }
    }
    let disks = volumes.into_iter().zip(&job.copies).map(|(volume, copy)| SnapshotDisk {
        volume: volume.uid(),
        // The most that it can take is booked until the host reports the real size.
        stored: volume.spec.size.saturating_add(if volume.is_boot_disk() { memory } else { Bytes(0) }),
        name: volume.meta.name,
        spec: volume.spec,
        file: copy.target.clone(),
        provenance: None,
    });
    // With a clock that is behind, retention would take the newest backup for an old one.
    let meta = new.to_meta(cluster.last_entry_time.max(cluster.time.confirmed_at));
    let snapshot = Snapshot { meta, vm, disks: disks.collect(), consistency: None, damage: BTreeMap::new(), facts };
    cluster.set_snapshot(changes, (new.project.clone(), new.name.clone()), Some(snapshot));
    job::start(cluster, changes, job)
}

pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    project: &Name,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let snapshot = find_ready(cluster, project, name, expect)?;
    backup::check_writable(cluster, snapshot.backup_pool())?;
    // A restore or a clone may still be reading its files.
    check_unused(cluster, project, name)?;
    cluster.set_snapshot(changes, (project.clone(), name.clone()), None);
    for disk in &snapshot.disks {
        job::delete_file(cluster, changes, project, disk.file.clone());
    }
    Ok(Outcome::Done)
}

pub(super) fn store_damage(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    (project, name): (&Name, &Name),
    file: Uid,
    damage: Option<&String>,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = cluster.snapshot(project, name).filter(|backup| backup.disks.iter().any(|disk| disk.file.id == file));
    let before = before.ok_or_else(|| not_found("backup", name))?;
    check_revision("backup", name, before.meta.revision, expect)?;
    if before.damage.get(&file) != damage {
        let mut backup = Arc::unwrap_or_clone(before);
        match damage {
            Some(damage) => backup.damage.insert(file, damage.clone()),
            None => backup.damage.remove(&file),
        };
        cluster.set_snapshot(changes, (project.clone(), name.clone()), Some(backup));
    }
    Ok(Outcome::Done)
}
