//! The job that fills the disks of a VM which has started from its backup (decision 47).
//!
//! The disks have what the guest has written since, and are useless without the backup. So the job ends only when they are
//! whole, or with the VM (invariant: A backup outlives the disks that read from it).

use berth_model::storage::{DiskFile, Job, JobAction, JobResult, Snapshot};
use berth_model::vm::Vm;
use berth_model::{Uid, VmUid, VolumeUid};

use super::{derive_uid, job, pool, refused};
use crate::apply::power::stays_down;
use crate::storage::PresentDisk;
use crate::{Change, Cluster, Outcome, Rejection};

/// `restore` is the job that is to create the empty disks.
pub(super) fn check(cluster: &Cluster, restore: &Job, backup: &Snapshot) -> Result<(), Rejection> {
    if !backup.is_good() || restore.action == (JobAction::Fill { new_vm: None }) {
        return Err(refused("only a VM can start from its backup, and only from one that is not damaged"));
    }
    for name in restore.copies.iter().map(|copy| &copy.target.pool) {
        if !pool::find(cluster, name)?.spec.kind.has_overlays() {
            return Err(refused(format!(
                "a disk in pool {name} cannot read from a backup; choose the class of a directory, and move the disk later"
            )));
        }
    }
    match restore.host.and_then(|host| cluster.hosts.get(&host)).filter(|host| !host.inventory.has_release_0_4()) {
        Some(host) => {
            Err(refused(format!("host {} cannot start a VM from a backup; upgrade berth-hostd", host.meta.name)))
        }
        None => Ok(()),
    }
}

/// The job that must begin in the same command in which this one succeeds.
pub(super) fn successor(cluster: &Cluster, restore: &Job) -> Option<Job> {
    let JobAction::Fill { new_vm } = restore.action else { return None };
    let vm = cluster.vms.get(&new_vm.filter(|_| restore.options.is_instant)?)?;
    let volumes = restore.copies.iter().filter_map(|copy| copy.target_volume.zip(copy.source.clone())).collect();
    Some(Job { snapshot: restore.snapshot.clone(), ..new(cluster, restore.meta.uid, vm, volumes) })
}

/// For restored controllers, which have just adopted these disks.
pub(super) fn resume(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    vm: &Vm,
    disks: &[PresentDisk],
) -> Result<(), Rejection> {
    let volumes: Vec<_> = disks.iter().filter_map(|disk| Some((disk.volume, disk.needed_backup.clone()?))).collect();
    for (_, backup) in &volumes {
        if backup.series.is_none() || !pool::find(cluster, &backup.pool)?.spec.kind.is_for_backups() {
            return Err(refused(format!("disk {} of pool {} is no backup", backup.id, backup.pool)));
        }
    }
    if volumes.is_empty() {
        return Ok(());
    }
    job::start(cluster, changes, new(cluster, disks[0].id, vm, volumes)).map(drop)
}

/// For a volume that has a newer disk, which it can have got only after it was filled.
pub(super) fn end_outdated(cluster: &mut Cluster, changes: &mut Vec<Change>, volume: VolumeUid) {
    if let Some(stream) = cluster.job_of_volume(volume).filter(|job| job.is_stream() && !job.is_cancelled) {
        job::end(cluster, changes, Job::clone(stream), JobResult::Done);
    }
}

fn new(cluster: &Cluster, seed: Uid, vm: &Vm, volumes: Vec<(VolumeUid, DiskFile)>) -> Job {
    // Every refusal names the job, and offers to cancel it.
    let description = format!("fill the disks of VM {} from its backup; cancelling deletes the VM", vm.meta.name);
    let stream =
        job::new(cluster, derive_uid(seed, "stream", 0), &vm.meta.project, JobAction::Stream { volumes }, description);
    Job { vm: Some(vm.uid()), ..stream }
}

/// Deletes the VM. Its unfilled volumes follow in [`end_with_vm`].
pub(super) fn cancel(cluster: &mut Cluster, changes: &mut Vec<Change>, stream: Job) -> Result<Outcome, Rejection> {
    let uid = stream.meta.uid;
    let vm =
        stream.vm.and_then(|vm| cluster.vms.get(&vm)).cloned().ok_or_else(|| super::not_found("VM of job", uid))?;
    let consequence = format!("cancelling this job deletes VM {} and its restored volumes", vm.meta.name);
    if !stays_down(&vm) {
        return Err(refused(format!("{consequence}; stop the VM first")));
    }
    let mut volumes = stream.locked_volumes().filter_map(|volume| cluster.volumes.get(&volume));
    if vm.meta.is_delete_protected() || volumes.any(|volume| volume.is_delete_protected()) {
        return Err(refused(format!("{consequence}; remove their protection first")));
    }
    drop(volumes);
    cluster.set_job(changes, uid, Some(Job { is_cancelled: true, ..stream }));
    crate::apply::vm::begin_deletion(cluster, changes, cluster.last_entry_time, &vm);
    Ok(Outcome::Job(uid))
}

/// Call this when a VM has been removed, and before its volumes are freed.
pub(super) fn end_with_vm(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: VmUid) {
    let Some(stream) = cluster.job_of_volume(VolumeUid(vm.0)).filter(|job| job.is_stream()).cloned() else { return };
    for (uid, _) in stream.streamed_volumes() {
        let file = cluster.volumes.get(uid).and_then(|volume| cluster.volume_file(volume));
        cluster.remove_volume(changes, *uid);
        if let Some(file) = file {
            job::delete_file(cluster, changes, &stream.meta.project, file);
        }
    }
    job::end(cluster, changes, Job::clone(&stream), JobResult::Failed { message: "its VM was deleted".into() });
}
