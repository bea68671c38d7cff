//! Starts and ends jobs. The end of a job is one command: it switches to all new files, or to none.

use std::collections::BTreeMap;

use berth_model::host::{Eviction, Host};
use berth_model::storage::{CopiedDisk, CopyOptions, DiskFile, Job, JobAction, JobResult, VolumeRole};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{Bytes, HostUid, Meta, Name, Stamp, Uid, VmUid, VolumeUid};

use super::{copy, derive_uid, group, layers, not_found, refused, stream};
use crate::claims::Operation;
use crate::{Change, Cluster, Outcome, Rejection};

/// The leader asks about each running job every few seconds.
const MAX_RUNNING_JOBS: usize = 2000;
/// Ended jobs are kept so that clients can read their results.
const MAX_ENDED_JOBS: usize = 2000;

pub(super) fn new(cluster: &Cluster, uid: Uid, project: &Name, action: JobAction, description: String) -> Job {
    let name = uid.as_str().parse().unwrap_or_else(|_| project.clone());
    Job {
        meta: Meta::new(project.clone(), name, uid, cluster.last_entry_time),
        action,
        description,
        host: None,
        vm: None,
        vm_host: None,
        snapshot: None,
        copies: Vec::new(),
        options: CopyOptions::default(),
        is_cancelled: false,
        gave_way_to: String::new(),
        end: None,
    }
}

pub(super) fn start(cluster: &mut Cluster, changes: &mut Vec<Change>, job: Job) -> Result<Outcome, Rejection> {
    let uid = job.meta.uid;
    check_start(cluster, uid)?;
    cluster.set_job(changes, uid, Some(job));
    group::create_targets(cluster, changes, uid);
    Ok(Outcome::Job(uid))
}

pub(super) fn check_start(cluster: &Cluster, uid: Uid) -> Result<(), Rejection> {
    if cluster.storage.jobs.contains_key(&uid) {
        return Err(Rejection::NameTaken { kind: "job".into(), name: uid.to_string() });
    }
    // Deletions do not count: they may wait for a lost host for a long time, and must not block all other work.
    if cluster.storage.index.running_jobs.len() >= MAX_RUNNING_JOBS
        && cluster.running_jobs().filter(|job| !is_delete(job)).count() >= MAX_RUNNING_JOBS
    {
        return Err(refused(format!("{MAX_RUNNING_JOBS} jobs are running; try again when some have ended")));
    }
    Ok(())
}

const fn is_delete(job: &Job) -> bool {
    matches!(job.action, JobAction::Delete { .. })
}

/// Starts the job that removes a file. It stays until a host has done so.
pub(in crate::apply) fn delete_file(cluster: &mut Cluster, changes: &mut Vec<Change>, project: &Name, file: DiskFile) {
    let (uid, host) = (derive_uid(file.id, "delete", 0), file.host);
    // A host that was removed would never finish the job.
    if host.is_none_or(|host| cluster.hosts.contains_key(&host)) {
        let description = format!("remove disk {} from pool {}", file.id, file.pool);
        let job = Job { host, ..new(cluster, uid, project, JobAction::Delete { file }, description) };
        cluster.set_job(changes, uid, Some(job));
    }
}

/// Removes a VM for good, and frees its volumes. This is the only way, because its boot disk may need a job.
pub(in crate::apply) fn remove_vm(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: VmUid) {
    let Some(vm) = cluster.remove_vm(changes, uid) else { return };
    stream::end_with_vm(cluster, changes, uid);
    release_boot_disk(cluster, changes, &vm);

    for volume in vm.all_volumes() {
        if let Some(volume) = cluster.volumes.get(&volume) {
            let free = Volume { holder: None, ..Volume::clone(volume) };
            cluster.put_volume(changes, free);
        }
    }
}

/// Deletes the boot disk of a VM that is gone, or makes it a free volume.
fn release_boot_disk(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: &Vm) {
    let Some(volume) = cluster.volumes.get(&VolumeUid(vm.meta.uid)) else { return };
    let mut volume = Volume::clone(volume);
    cluster.remove_volume(changes, volume.uid());
    // One that was protected as a free volume, before an orphan took it back, has only the label.
    let is_protected = cluster.remembers_evictions() && volume.is_delete_protected();
    let is_taken = cluster.is_boot_disk_of_orphan(&volume, vm.uid());
    if volume.storage.is_retained || is_protected || is_taken || may_be_used_by_orphan(cluster, vm, &volume) {
        let has_generated_name = volume.meta.name == Volume::boot_disk_of(vm).meta.name;
        if let Ok(name) = format!("{}-boot", vm.meta.name).parse::<Name>()
            && has_generated_name
            && !cluster.is_volume_name_taken(&vm.meta.project, &name, volume.uid())
        {
            volume.meta.name = name;
        }
        (volume.storage.next_host, volume.storage.role) = (None, VolumeRole::Plain);
        cluster.put_volume(changes, Volume { holder: None, ..volume });
    } else if let Some(file) = cluster.volume_file(&volume) {
        delete_file(cluster, changes, &vm.meta.project, file);
    }
}

/// Whether another host has this VM as an orphan on the same boot disk, or has yet to say so after a restore. The operator may
/// have deleted the VM only to adopt that. Or the disk has become a volume of another guest since the backup.
fn may_be_used_by_orphan(cluster: &Cluster, vm: &Vm, boot_disk: &Volume) -> bool {
    if !cluster.remembers_evictions() || !cluster.is_shared_pool(boot_disk.storage.pool_name()) {
        return false;
    }
    if cluster.known_user(boot_disk, vm.uid(), None).is_some() {
        return true;
    }
    let assigned = vm.assignment.as_ref().map(|assignment| assignment.host);
    let may_have_orphan = |host: &Host| {
        let is_undecided = host.orphans.iter().any(|orphan| orphan.vm == vm.uid())
            && host.evictions.iter().all(|eviction| eviction.vm != vm.uid());
        is_undecided || host.awaiting_report_since.is_some_and(|backup_time| vm.meta.created_at <= backup_time)
    };
    let candidates = cluster.unfenced_hosts.get(&vm.uid()).into_iter().flatten().chain(&cluster.hosts_awaiting_report);
    let others = candidates.filter(|host| Some(**host) != assigned);
    others.filter_map(|host| cluster.hosts.get(host)).any(|host| may_have_orphan(host))
}

fn find(cluster: &Cluster, uid: Uid) -> Result<Job, Rejection> {
    cluster.storage.jobs.get(&uid).map(|job| Job::clone(job)).ok_or_else(|| not_found("job", uid))
}

/// A job that copies or merges ends only when its host has stopped, because only the host knows which file a guest uses.
pub(super) fn cancel(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    gave_way_to: &str,
) -> Result<Outcome, Rejection> {
    let job = find(cluster, uid)?;
    if job.is_running() && !job.is_cancelled {
        if job.is_stream() {
            return stream::cancel(cluster, changes, job);
        }
        let job = Job { is_cancelled: true, gave_way_to: gave_way_to.to_owned(), ..job };
        if job.copies.is_empty() && !job.is_merge() {
            fail(cluster, changes, job, "it was cancelled".into());
        } else {
            cluster.set_job(changes, uid, Some(job));
        }
    }
    Ok(Outcome::Job(uid))
}

pub(super) fn finish(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    host: HostUid,
    result: &JobResult,
) -> Result<Outcome, Rejection> {
    let job = find(cluster, uid)?;
    // A late result must not switch to files that the job has given up, or that another host writes by now.
    if !job.is_running() || job.host.is_some_and(|own| own != host) {
        return Err(refused(format!("job {uid} no longer runs on that host")));
    }
    match (&job.action, result) {
        (JobAction::Stream { .. }, JobResult::Done) if !job.is_cancelled => {}
        (_, JobResult::Failed { message }) if !job.is_stream() => {
            fail(cluster, changes, job, message.clone());
            return Ok(Outcome::Job(uid));
        }
        (JobAction::Delete { file }, JobResult::Done) => {
            group::retire(cluster, changes, std::slice::from_ref(file));
            cluster.set_job(changes, uid, None);
            return Ok(Outcome::Done);
        }
        (JobAction::Merge { removed, kept, .. }, JobResult::Copied { disks, .. }) => {
            group::retire(cluster, changes, removed);
            layers::finish_merge(cluster, changes, removed, &kept.iter().copied().zip(disks).collect());
            cluster.set_job(changes, uid, None);
            return Ok(Outcome::Done);
        }
        (JobAction::Verify, JobResult::Done) => {
            let key = snapshot_key(cluster, &job).ok_or_else(|| not_found("backup of job", uid))?;
            let mut backup = cluster.storage.snapshots[&key].unpack();
            backup.facts.verified_at = Some(cluster.last_entry_time);
            // Damage that was noted after the start may have come after the reading.
            if backup.meta.revision < job.meta.revision {
                backup.damage.clear();
            }
            cluster.set_snapshot(changes, key, Some(backup));
        }
        (JobAction::Import { image, .. }, JobResult::Imported(imported)) => {
            if let Some(message) = super::import::refusal_of_result(cluster, &job, image, imported.spec) {
                fail(cluster, changes, job, message);
                return Ok(Outcome::Job(uid));
            }
            super::import::finish(cluster, changes, &job, image, imported.spec);
        }
        (JobAction::Snapshot { .. }, JobResult::Copied { disks, consistency }) if disks.len() == job.copies.len() => {
            let key = snapshot_key(cluster, &job).ok_or_else(|| not_found("snapshot of job", uid))?;
            let snapshot = cluster.storage.snapshots[&key].unpack().with_result(disks, consistency);
            cluster.set_snapshot(changes, key, Some(snapshot));
        }
        (
            JobAction::Fill { .. } | JobAction::Restore | JobAction::Move { .. } | JobAction::MoveVm,
            JobResult::Copied { disks, .. },
        ) if disks.len() == job.copies.len() => switch_volumes(cluster, changes, &job, disks),
        _ => return Err(refused(format!("the result does not fit job {uid}"))),
    }
    if let (JobAction::MoveVm, Some(vm)) = (&job.action, job.vm) {
        leave_host(cluster, changes, vm, job.host, true);
    }
    let successor = stream::successor(cluster, &job);
    end(cluster, changes, job, result.clone());
    if let Some(next) = successor {
        cluster.set_job(changes, next.meta.uid, Some(next));
    }
    Ok(Outcome::Job(uid))
}

fn snapshot_key(cluster: &Cluster, job: &Job) -> Option<(Name, Name)> {
    Some((job.meta.project.clone(), job.snapshot.clone()?)).filter(|key| cluster.storage.snapshots.contains_key(key))
}

/// The volume with another file.
pub(super) fn with_file(cluster: &Cluster, mut volume: Volume, file: &DiskFile) -> Volume {
    let has_overlays = cluster.pool(&file.pool).is_some_and(|pool| pool.spec.kind.has_overlays());
    volume.host = file.host;
    volume.storage.set_pool(&file.pool);
    volume.storage.file = Some(file.id);
    volume.storage.tree = file.tree();
    volume.storage.device.clone_from(&file.device);
    volume.storage.is_standalone = file.image.is_none() || !has_overlays;
    volume
}

fn switch_volumes(cluster: &mut Cluster, changes: &mut Vec<Change>, job: &Job, disks: &[CopiedDisk]) {
    for (copy, copied) in job.copies.iter().zip(disks) {
        let Some(before) = copy.target_volume.and_then(|uid| cluster.volumes.get(&uid)) else { continue };
        let old_file = cluster.volume_file(before).filter(|file| file.id != copy.target.id);
        let mut volume = with_file(cluster, Volume::clone(before), &copy.target);
        volume.storage.provenance = Some(copied.provenance.clone());
        let stays_ordinary = volume.storage.role == VolumeRole::OrdinaryBootDisk && job.action != JobAction::Restore;
        if !stays_ordinary && !matches!(job.action, JobAction::Fill { .. }) {
            volume.storage.role = VolumeRole::Plain;
        }
        if let JobAction::Move { class: Some(class) } = &job.action {
            volume.storage.class = Some(class.clone());
        }
        cluster.put_volume(changes, volume);
        let restored = copy.target_volume.filter(|_| job.action == JobAction::Restore);
        let booted = restored.and_then(|volume| cluster.vms.get(&VmUid(volume.0)));
        if let Some(mut vm) = booted.filter(|vm| vm.spec.guest.identity.generation.is_some()).map(|vm| Vm::clone(vm)) {
            vm.spec.guest.renew_generation();
            vm.meta.generation = vm.meta.generation.next();
            cluster.put_vm(changes, |_| vm);
        }
        if let Some(file) = old_file {
            if job.action != JobAction::Restore {
                layers::relocate_snapshots(cluster, changes, &file, &copy.target);
            }
            delete_file(cluster, changes, &job.meta.project, file);
        }
    }
}

/// Ends the placement of a moved VM. It is placed on the next host once the old one has reported it gone.
pub(in crate::apply) fn leave_host(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    vm: VmUid,
    next_host: Option<HostUid>,
    with_disk: bool,
) {
    crate::apply::migration::end_for_vm(cluster, changes, vm, "the VM was moved to another host");
    if !cluster.vms.contains_key(&vm) {
        return;
    }
    if let Some(boot_disk) = cluster.volume(VolumeUid(vm.0)) {
        let mut boot_disk = boot_disk.into_owned();
        boot_disk.storage.next_host = next_host;
        cluster.put_volume(changes, boot_disk);
    }
    end_placement(cluster, changes, vm, with_disk);
}

pub(super) fn end_placement(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: VmUid, with_disk: bool) {
    let Some(mut vm) = cluster.vms.get(&vm).map(|vm| Vm::clone(vm)) else { return };
    let Some(assignment) = vm.assignment.clone() else { return };
    if let Some(host) = cluster.hosts.get(&assignment.host) {
        let mut host = Host::clone(host);
        let incarnation = cluster.info.map_or_default(|info| info.incarnation);
        let (stamp, volumes) = (Stamp { incarnation, epoch: assignment.epoch }, vm.all_volumes().collect());
        // The eviction makes the old host remove the domain, and keeps its resources occupied until it has.
        host.evictions.push(Eviction {
            vm: vm.uid(),
            stamp,
            resources: assignment.resources,
            volumes,
            with_disk,
            has_ended: false,
        });
        host.evictions.sort_by_key(|eviction| eviction.vm);
        cluster.put_host(changes, host);
    }
    crate::apply::power::evict(cluster, &mut vm);
    crate::apply::hotplug::free_detached_volumes(cluster, changes, &std::mem::take(&mut vm.detaching));
    cluster.put_vm(changes, |_| vm);
}

/// Ends a job, and removes everything that it was creating.
pub(super) fn fail(cluster: &mut Cluster, changes: &mut Vec<Change>, job: Job, message: String) {
    let message = match (job.gave_way_to.as_str(), cluster.claim_of_job(&job).operation) {
        ("", _) => message,
        (other, Operation::ScheduledBackup) => format!("it gave way to a {other}; its schedule will repeat it"),
        (other, _) => format!("it gave way to a {other}; repeat it when the VM runs"),
    };
    match job.action {
        JobAction::Fill { new_vm } => {
            for volume in job.copies.iter().filter_map(|copy| copy.target_volume) {
                cluster.remove_volume(changes, volume);
            }
            if let Some(vm) = new_vm {
                remove_vm(cluster, changes, vm);
            }
        }
        JobAction::Snapshot { .. } => {
            if let Some(key) = snapshot_key(cluster, &job) {
                cluster.set_snapshot(changes, key, None);
            }
        }
        // Nobody waits for it, and the leader repeats it.
        JobAction::Merge { .. } if !job.gave_way_to.is_empty() => return cluster.set_job(changes, job.meta.uid, None),
        JobAction::Move { .. } => super::roles::give_up_move(cluster, changes, &job),
        JobAction::Import { .. }
        | JobAction::Restore
        | JobAction::MoveVm
        | JobAction::Verify
        | JobAction::Stream { .. }
        | JobAction::Merge { .. }
        | JobAction::Delete { .. } => {}
    }
    // The host may have written a part of each target, and nothing else would ever remove it.
    for copy in &job.copies {
        delete_file(cluster, changes, &job.meta.project, copy.target.clone());
    }
    end(cluster, changes, job, JobResult::Failed { message });
}

pub(super) fn end(cluster: &mut Cluster, changes: &mut Vec<Change>, job: Job, result: JobResult) {
    let job = Job { end: Some((cluster.last_entry_time, result)), ..job };
    cluster.set_job(changes, job.meta.uid, Some(job));
    let ended = &cluster.storage.index.ended_jobs;
    if let Some((_, oldest)) = ended.get_min().filter(|_| ended.len() > MAX_ENDED_JOBS).copied() {
        cluster.set_job(changes, oldest, None);
    }
}

/// Ends or cancels the jobs that need a host which an operator has declared dead.
pub(in crate::apply) fn abandon_host(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    host: &Host,
    is_included: impl Fn(&Job) -> bool,
) {
    let dead = Some(host.uid());
    let has_file_on_host = |job: &Job| job.files().any(|file| file.host == dead);
    let is_affected = |job: &Job| !is_delete(job) && (job.host == dead || job.vm_host == dead || has_file_on_host(job));
    let jobs: Vec<Job> =
        cluster.running_jobs().filter(|job| is_affected(job) && is_included(job)).map(|job| Job::clone(job)).collect();
    for mut job in jobs {
        if cluster.has_claims()
            && !job.is_cancelled
            && cluster.claim_of_job(&job).operation == Operation::ScheduledBackup
        {
            job.gave_way_to = Operation::Failover.name().into();
        }
        let shared_target = job.copies.first().map(|copy| &copy.target).filter(|file| file.host.is_none());
        // An earlier confirmation has left it so. Release 0.2 fails it at the next one, and all members must agree.
        let waits_already =
            job.is_cancelled && job.vm.is_some() && job.vm_host.is_none() && cluster.has_storage_recovery();
        let executing_host = match shared_target {
            _ if job.host != dead => job.host,
            // The guest may have switched to the target. Another host can see whether it is complete; without one, the
            // job waits for this host.
            Some(target) if matches!(job.action, JobAction::Move { .. }) => {
                copy::choose_host(cluster, None, &BTreeMap::from([(&target.pool, Bytes(0))])).ok().or(dead)
            }
            // The same holds for a local target, which only this host can see.
            None if matches!(job.action, JobAction::Move { .. }) && (job.vm_host == dead || waits_already) => dead,
            Some(_) | None => None,
        };
        if executing_host.is_some() {
            let vm_host = job.vm_host.filter(|vm_host| Some(*vm_host) != dead);
            let job = Job { host: executing_host, vm_host, is_cancelled: true, ..job };
            cluster.set_job(changes, job.meta.uid, Some(job));
        } else {
            let is_given_up = job.vm.and_then(|vm| cluster.vms.get(&vm)).is_some_and(|vm| vm.is_given_up());
            let cause = if is_given_up { "has lost a pool of the VM" } else { "was declared dead" };
            fail(cluster, changes, job, format!("host {} {cause}", host.meta.name));
        }
    }
}

/// Forgets a host that has been removed from the cluster, with the jobs that wait for it.
pub(in crate::apply) fn forget_host(cluster: &mut Cluster, changes: &mut Vec<Change>, host: &Host) {
    abandon_host(cluster, changes, host, |_| true);
    let jobs: Vec<Job> =
        cluster.running_jobs().filter(|job| job.host == Some(host.uid())).map(|job| Job::clone(job)).collect();
    for job in jobs {
        fail(cluster, changes, job, format!("host {} was removed", host.meta.name));
    }
    group::leave_groups(cluster, changes, host.uid());
    cluster.set_pools_on_host(host.uid(), Vec::new());
}

/// Removes the ended jobs and the imports of a project, so that a later project with its name does not see them.
pub(in crate::apply) fn forget_project(cluster: &mut Cluster, changes: &mut Vec<Change>, project: &Name) {
    let is_over =
        |job: &Job| !job.is_running() || cluster.has_project_images() && matches!(job.action, JobAction::Import { .. });
    let ended = cluster.storage.jobs.values().filter(|job| job.meta.project == *project && is_over(job));
    for uid in ended.map(|job| job.meta.uid).collect::<Vec<_>>() {
        cluster.set_job(changes, uid, None);
    }
}
