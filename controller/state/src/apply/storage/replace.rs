//! Starts the jobs that give existing volumes other files: moves and restores.

use std::collections::BTreeMap;

use berth_model::host::Liveness;
use berth_model::storage::{Job, JobAction, JobResult, PoolKind, VolumeRole};
use berth_model::vm::{DomainState, RunStrategy, StopReason, Vm};
use berth_model::volume::Volume;
use berth_model::{Bytes, HostUid, Name, Uid, VmUid, VolumeUid};

use super::copy::{self, CopyRequest};
use super::{find_volume, job, not_found, pool, refused, snapshot};
use crate::apply::power::check_confirmed_down;
use crate::apply::vm::find_undeleted_vm;
use crate::storage::RestoredParts;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

/// Moves a volume to the pool of a class, to a host, or both.
pub(super) fn move_volume(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    job: Uid,
    uid: VolumeUid,
    (class, host): (Option<&Name>, Option<HostUid>),
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut volume = find_volume(cluster, uid, expect)?;
    let label = cluster.volume_label(&volume);
    let target = match class {
        Some(class) => pool::class_for(cluster, class, volume.spec.size)?.pool,
        None => volume.storage.pool_name().clone(),
    };
    let kind = pool::find(cluster, &target)?.spec.kind.clone();
    let action = JobAction::Move { class: class.cloned() };
    let mut job = job::new(cluster, job, &volume.meta.project, action, format!("move volume {label} to pool {target}"));
    let source = copy::claim(cluster, &mut job, &volume)?;
    if host.is_some() && kind.is_shared() {
        return Err(refused(format!("pool {target} is shared, so its volumes have no host")));
    }
    if host.is_some() && job.vm_host.is_some() && host != job.vm_host {
        return Err(refused(format!("volume {label} must stay on the host of its VM; move the VM instead")));
    }
    let is_at_target = target == *volume.storage.pool_name() && (host.is_none() || host == volume.host);
    if is_at_target || source.is_none() && kind.luns().is_empty() {
        // There is nothing to copy. The job is still recorded, so that clients can wait for every move in the same way.
        if !is_at_target && (host.is_some() || kind.is_shared()) {
            copy::choose_host(cluster, host, &BTreeMap::from([(&target, volume.spec.size)]))?;
        }
        volume.storage.set_pool(&target);
        volume.storage.class = class.cloned().or(volume.storage.class);
        volume.host = host.or(volume.host);
        if host.is_some() && volume.storage.role == VolumeRole::UnusedCopy {
            volume.storage.role = VolumeRole::Plain;
        }
        cluster.put_volume(changes, volume);
        let outcome = job::start(cluster, changes, job.clone())?;
        job::end(cluster, changes, job, JobResult::Done);
        return Ok(outcome);
    }
    job.host = host;
    // A LUN has no place to record that a guest has switched to it.
    if let Some(vm) = job.vm.and_then(|vm| cluster.vms.get(&vm)).filter(|_| matches!(kind, PoolKind::Block { .. })) {
        check_stays_down(cluster, vm, "moved to a LUN")?;
    }
    let request = CopyRequest {
        source_volume: source.as_ref().map(|_| uid),
        source,
        target_volume: Some(uid),
        pool: target,
        size: volume.spec.size,
        image: volume.required_image().map(|image| image.sha256),
    };
    start(cluster, changes, job, vec![request])
}

/// A host of release 0.2 that has not reached libvirt yet reports a new VM as stopped for an unknown reason.
/// That looks like the end of a single run, but the host starts the VM later, and a job would miss what its guest writes.
fn check_stays_down(cluster: &Cluster, vm: &Vm, action: &str) -> Result<(), Rejection> {
    check_confirmed_down(vm, action)?;
    let is_unseen = vm.observed.as_ref().is_some_and(|observed| {
        observed.state == DomainState::Stopped(StopReason::Unknown) && observed.last_end.is_none()
    });
    if cluster.has_storage_recovery() && is_unseen && vm.effective_run_strategy() == RunStrategy::Once {
        return Err(refused(format!(
            "VM {} cannot be {action}: its host may still start it; stop it first",
            vm.meta.name
        )));
    }
    Ok(())
}

/// Moves a stopped VM. Its disks in local pools are copied into the same pools of the other host.
pub(super) fn move_vm(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    job: Uid,
    uid: VmUid,
    host: HostUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let vm = find_undeleted_vm(cluster, uid, expect)?;
    check_stays_down(cluster, &vm, "moved")?;
    let (name, host_name) =
        (&vm.meta.name, &cluster.hosts.get(&host).ok_or_else(|| not_found("host", host))?.meta.name);
    if vm.assignment.as_ref().is_some_and(|assignment| assignment.host == host) {
        return Err(refused(format!("VM {name} is already on host {host_name}")));
    }
    let description = format!("move VM {name} to host {host_name}");
    let mut job = Job { host: Some(host), ..job::new(cluster, job, &vm.meta.project, JobAction::MoveVm, description) };
    let mut requests = Vec::new();
    for volume in [VolumeUid(uid.0)].into_iter().chain(vm.all_volumes()) {
        match copy::claim(cluster, &mut job, &find_volume(cluster, volume, Precondition::default())?)? {
            Some(file) if file.host.is_some_and(|other_host| other_host != host) => {
                requests.push(CopyRequest { target_volume: Some(volume), ..CopyRequest::of(file, Some(volume)) });
            }
            Some(file) => drop(copy::choose_host(cluster, Some(host), &BTreeMap::from([(&file.pool, Bytes(0))]))?),
            None => {}
        }
    }
    start(cluster, changes, job, requests)
}

/// What a restore replaces, and where.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) parts: &'a RestoredParts,
    /// Whether volumes of a lost host get their new files on another one.
    pub(super) replaces_lost: bool,
    /// Where they do, unless other volumes decide it.
    pub(super) host: Option<HostUid>,
}

/// Gives volumes of a snapshot its data, in the pools where they are now and with their present sizes.
pub(super) fn restore(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    job: Uid,
    (project, name): (&Name, &Name),
    expect: Precondition,
    scope: Scope<'_>,
) -> Result<Outcome, Rejection> {
    let snapshot = &snapshot::find_ready(cluster, project, name, expect)?;
    let mut job = job::new(cluster, job, project, JobAction::Restore, format!("restore {name}"));
    job.snapshot = Some(name.clone());
    let mut requests = Vec::new();
    let is_chosen = |volume| match scope.parts {
        RestoredParts::Disks | RestoredParts::DisksAndMemory => true,
        RestoredParts::Only(volumes) => volumes.contains(&volume),
    };
    for disk in snapshot.disks.iter().filter(|disk| is_chosen(disk.volume)) {
        // The snapshot may be an overlay on the image of the volume, and its data must fit.
        let is_same = |volume: &Volume| volume.spec.source == disk.spec.source && volume.spec.size >= disk.spec.size;
        let mut volume = cluster.volume(disk.volume).filter(|volume| is_same(volume)).ok_or_else(|| {
            // The text is stored, and so is that of earlier releases below their cluster version.
            let other = if cluster.has_layers() { ", or name the other volumes" } else { "" };
            refused(format!(
                "volume {} no longer exists as it was; create a new VM or volume from {name}{other}",
                disk.name
            ))
        })?;
        // This comes first, because the old placement on that host would be named instead.
        if let Some(host) = disk.file.host.and_then(|host| cluster.hosts.get(&host))
            && host.liveness == Liveness::Lost
            && cluster.has_layers()
        {
            return Err(refused(format!(
                "host {} sends no heartbeats, and only it has snapshot {name}",
                host.meta.name
            )));
        }
        // Whatever still writes on that host has only the old file.
        if scope.replaces_lost && cluster.is_volume_lost(&volume) {
            volume.to_mut().host = None;
        }
        copy::claim(cluster, &mut job, &volume)?;
        // One host writes all files of a job.
        if job.host.zip(volume.host).is_some_and(|(one, other)| one != other) {
            return Err(refused(format!("the volumes of {name} are on several hosts by now; move them to one")));
        }
        job.host = job.host.or(volume.host);
        requests.push(CopyRequest {
            target_volume: Some(disk.volume),
            pool: volume.storage.pool_name().clone(),
            size: volume.spec.size,
            ..CopyRequest::of(disk.file.clone(), None)
        });
    }
    job.host = job.host.or_else(|| scope.host.filter(|_| job.vm_host.is_none()));
    if let Some(vm) = job.vm.and_then(|vm| cluster.vms.get(&vm)) {
        check_stays_down(cluster, vm, "restored")?;
    }
    if *scope.parts == RestoredParts::DisksAndMemory {
        super::memory::check_restoring(cluster, snapshot)?;
        job.options.with_memory = true;
    }
    start(cluster, changes, job, requests)
}

fn start(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut job: Job,
    requests: Vec<CopyRequest>,
) -> Result<Outcome, Rejection> {
    copy::plan(cluster, &mut job, requests)?;
    // A boot disk gets its record now, which remembers its host even if the VM is evicted before the job ends.
    for uid in job.copies.iter().filter_map(|copy| copy.target_volume) {
        if !cluster.volumes.contains_key(&uid) {
            let boot_disk = find_volume(cluster, uid, Precondition::default())?;
            cluster.put_volume(changes, boot_disk);
        }
    }
    job::start(cluster, changes, job)
}
