//! Whether a VM would come back after the death of its host, by which proofs, or why not.
//!
//! The rules are those with which `apply` completes a fence. This module only adds what an owner needs to mend a VM. An
//! answer looks at one VM, its volumes and its host, because every status of a protected VM contains one.

use std::fmt;
use std::sync::Arc;

use berth_model::failover::{BmcCheck, FailoverMode, FenceProof, KeeperStatus, Protection};
use berth_model::host::Host;
use berth_model::image::ImageRef;
use berth_model::mobility::ClusterMobility;
use berth_model::storage::{ImageInPool, Job, LockRelease, Pool, PoolKind};
use berth_model::vm::{RunStrategy, Vm};
use berth_model::volume::Volume;
use berth_model::{Condition, ConditionStatus, HostUid, Name, Timestamp};
use berth_state::failover::{RecoveryObstacle, runs_after_eviction};
use berth_state::{Cluster, ObjectVersions};

/// Why a VM would not run again after the death of its host. A clause with the VM as its subject.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NotProtected {
    /// Its protection is off.
    NotRequested,
    FailoverOff,
    Suspended {
        until: Timestamp,
    },
    /// Never [`RecoveryObstacle::NotGuarded`], whose causes are variants of their own.
    Storage(RecoveryObstacle),
    /// It is stopped or paused by a request, or is being deleted.
    Stopped,
    NotRestarted(RunStrategy),
    NotPlaced,
    /// It would come back only while another host that has the image is alive. Without the error of a failed copy, which may
    /// have paths and addresses.
    ImageNotInPool {
        image: Name,
        pool: Name,
        has_failed: bool,
    },
    /// It would get another host, which could not open its disks.
    LocksOutliveHost {
        pool: Name,
    },
    /// In the mode with BMCs only.
    NoLeases,
    NoKeeper {
        host: Name,
    },
    KeeperUnable {
        host: Name,
        reason: String,
    },
    NoWitnessLun {
        pool: Name,
    },
    /// The disk is disposable, and no pool of the cluster can hold slots.
    NoWitnessPool,
    /// Lasts a few seconds after a change, unless the keeper cannot reach its pool.
    Unconfirmed {
        host: Name,
    },
    NoBmc {
        host: Name,
    },
    /// Without the error of the check: it has addresses, which owners of VMs may not read.
    BmcUnverified {
        host: Name,
    },
}

/// Whether a VM asks for protection and should run. The status of failover and the metrics count these.
pub fn should_come_back(view: &Cluster, vm: &Vm) -> bool {
    let should_run = || vm.effective_run_strategy() != RunStrategy::Halted || view.is_held_by_drain(vm);
    is_requested(vm) && !vm.meta.is_deleting() && !vm.power.paused && should_run()
}

/// The proofs of its host's death after which a VM would run elsewhere; at least one.
pub fn outlook(view: &Cluster, vm: &Vm) -> Result<Vec<FenceProof>, NotProtected> {
    outlook_on(view, vm, host_of(view, vm))
}

/// The same for one proof.
pub fn outlook_by(view: &Cluster, vm: &Vm, proof: FenceProof) -> Result<(), NotProtected> {
    check_vm(view, vm)?;
    check_proof(view, vm, host_of(view, vm).ok_or(NotProtected::NotPlaced)?, proof)?;
    check_images(view, vm)
}

/// The condition `Protected`; none unless the VM asks for protection.
pub fn condition(view: &Cluster, vm: &Vm) -> Option<Condition> {
    if !is_requested(vm) {
        return None;
    }
    let (status, reason, mut message) = match outlook(view, vm).as_deref() {
        Ok([FenceProof::Lease]) => (ConditionStatus::True, "Lease", "it fails over when its host's lease ends".into()),
        Ok([FenceProof::Bmc]) => (ConditionStatus::True, "Bmc", "it fails over when its host is switched off".into()),
        Ok(_) => (
            ConditionStatus::True,
            "LeaseOrBmc",
            "it fails over when its host is switched off or its lease ends".into(),
        ),
        Err(cause) => (ConditionStatus::False, cause.reason(), format!("{cause}; {}", cause.remedy())),
    };
    let is_unsupported =
        |(pool, image): &(&Pool, &ImageRef)| pool.images.get(&image.sha256) == Some(&ImageInPool::Unsupported);
    if status == ConditionStatus::True
        && let Some((pool, image)) = view.pool_images_of(vm).find(is_unsupported)
    {
        let (pool, image) = (&pool.meta.name, &image.name);
        message = format!("{message}, if another host has image {image}; upgrade a host, so that pool {pool} gets it");
    }
    let since = vm.assignment.as_ref().map_or(vm.meta.created_at, |assignment| assignment.at);
    Some(Condition { kind: "Protected".into(), status, reason: reason.into(), message, since })
}

/// The VMs whose condition may have changed with another object, for watches. `view` is the state after the change.
pub fn affected_vms<'a>(view: &'a Cluster, change: &ObjectVersions) -> Vec<&'a Arc<Vm>> {
    let mut vms: Vec<_> = match change {
        ObjectVersions::ClusterMobility { before, after } => {
            let switches = |settings: Option<&ClusterMobility>| {
                settings.map_or_default(|settings| (settings.failover.mode, settings.suspended_until))
            };
            if switches(before.as_deref()) == switches(after.as_deref()) {
                return Vec::new();
            }
            view.vms.values().collect()
        }
        _ if !view.is_failover_active() => return Vec::new(),
        // Most new orders for a keeper concern one VM of its host.
        ObjectVersions::Host { before: Some(before), after: Some(after) } if before.failover != after.failover => {
            let differs = |vm: &&Arc<Vm>| outlook_on(view, vm, Some(before)) != outlook_on(view, vm, Some(after));
            view.vms_on(after.uid()).filter(differs).collect()
        }
        ObjectVersions::Volume { before, after: Some(after) } => {
            let place = |Volume { storage, .. }: &Volume| {
                (storage.pool_name().clone(), storage.is_retained, storage.is_standalone)
            };
            let holder = after.holder.filter(|_| before.as_deref().map(place) != Some(place(after)));
            holder.and_then(|vm| view.vms.get(&vm)).into_iter().collect()
        }
        ObjectVersions::Job { before, after: Some(after) } => {
            let writes_lun = |job: &Job| job.is_running() && job.copies.iter().any(|copy| copy.target.device.is_some());
            let vm = after.vm.filter(|_| before.as_deref().is_some_and(writes_lun) != writes_lun(after));
            vm.and_then(|vm| view.vms.get(&vm)).into_iter().collect()
        }
        ObjectVersions::Pool { before, after }
            if before.as_deref().and_then(Pool::witness_place) != after.as_deref().and_then(Pool::witness_place) =>
        {
            let unguarded = view.hosts.values().filter(|host| host.failover.guard.is_none());
            unguarded.flat_map(|host| view.vms_on(host.uid())).collect()
        }
        ObjectVersions::Pool { before: Some(before), after: Some(after) } if before.images != after.images => {
            let has_changed = |(pool, image): (&Pool, &ImageRef)| {
                pool.meta.uid == after.meta.uid && before.images.get(&image.sha256) != after.images.get(&image.sha256)
            };
            view.vms.values().filter(|vm| is_requested(vm) && view.pool_images_of(vm).any(has_changed)).collect()
        }
        // An image that VMs use cannot be deleted, but an adopted VM may lack its own.
        ObjectVersions::Image { before: None, after: Some(image) } => {
            let needs_it = |vm: &&Arc<Vm>| {
                vm.spec.mobility.protection == Protection::Disposable && vm.spec.image.name == image.meta.name
            };
            view.vms.values().filter(needs_it).collect()
        }
        _ => return Vec::new(),
    };
    vms.retain(|vm| is_requested(vm));
    vms
}

const fn is_requested(vm: &Vm) -> bool {
    vm.spec.mobility.protection.is_on()
}

fn host_of<'a>(view: &'a Cluster, vm: &Vm) -> Option<&'a Host> {
    view.hosts.get(&vm.assignment.as_ref()?.host).map(AsRef::as_ref)
}

fn outlook_on(view: &Cluster, vm: &Vm, host: Option<&Host>) -> Result<Vec<FenceProof>, NotProtected> {
    check_vm(view, vm)?;
    let host = host.ok_or(NotProtected::NotPlaced)?;
    let proofs = match (check_proof(view, vm, host, FenceProof::Lease), check_proof(view, vm, host, FenceProof::Bmc)) {
        (Ok(()), Ok(())) => vec![FenceProof::Lease, FenceProof::Bmc],
        (Ok(()), Err(_)) => vec![FenceProof::Lease],
        (Err(_), Ok(())) => vec![FenceProof::Bmc],
        (Err(NotProtected::NoLeases), Err(cause)) | (Err(cause), Err(_)) => return Err(cause),
    };
    check_images(view, vm).map(|()| proofs)
}

/// No fence waits for this. Among hosts that cannot store images, a VM is as protected as it was in their release.
fn check_images(view: &Cluster, vm: &Vm) -> Result<(), NotProtected> {
    for (pool, image) in view.pool_images_of(vm).filter(|_| view.records_pool_images()) {
        let has_failed = match pool.images.get(&image.sha256) {
            Some(ImageInPool::Stored | ImageInPool::Unsupported) => continue,
            Some(ImageInPool::Failed { .. }) => true,
            None => false,
        };
        return Err(NotProtected::ImageNotInPool {
            image: image.name.clone(),
            pool: pool.meta.name.clone(),
            has_failed,
        });
    }
    Ok(())
}

/// Checks what depends on neither the host nor the proof.
fn check_vm(view: &Cluster, vm: &Vm) -> Result<(), NotProtected> {
    if !is_requested(vm) {
        return Err(NotProtected::NotRequested);
    }
    if view.failover_settings().mode == FailoverMode::Off {
        return Err(NotProtected::FailoverOff);
    }
    if let Some(until) = view.failover_suspended_until() {
        return Err(NotProtected::Suspended { until });
    }
    if let Some(obstacle) = view.disk_obstacle_to_recovery(vm) {
        return Err(NotProtected::Storage(obstacle));
    }
    if !should_come_back(view, vm) {
        return Err(NotProtected::Stopped);
    }
    // Most VMs always run, and this saves a copy of each.
    if vm.spec.run != RunStrategy::Always && !runs_after_eviction(vm) && !view.is_held_by_drain(vm) {
        return Err(NotProtected::NotRestarted(vm.spec.run));
    }
    Ok(())
}

pub(super) fn pool_that_keeps_locks<'a>(view: &'a Cluster, vm: &'a Vm, host: HostUid) -> Option<&'a Pool> {
    view.shared_pools_of(vm).find(|pool| view.lock_release(pool, host) == Some(LockRelease::WhenHostReturns))
}

fn check_proof(view: &Cluster, vm: &Vm, host: &Host, proof: FenceProof) -> Result<(), NotProtected> {
    let name = || host.meta.name.clone();
    if let Some(pool) = pool_that_keeps_locks(view, vm, host.uid()) {
        return Err(NotProtected::LocksOutliveHost { pool: pool.meta.name.clone() });
    }
    match proof {
        FenceProof::Lease => match view.recovery_obstacle(vm, host, proof) {
            None => Ok(()),
            Some(_) if view.failover_settings().mode == FailoverMode::Bmc => Err(NotProtected::NoLeases),
            Some(RecoveryObstacle::NotGuarded) => Err(why_not_guarded(view, vm, host)),
            Some(obstacle) => Err(NotProtected::Storage(obstacle)),
        },
        FenceProof::Bmc => match host.failover.bmc_check {
            BmcCheck::Verified => Ok(()),
            _ if host.failover.bmc.is_none() => Err(NotProtected::NoBmc { host: name() }),
            BmcCheck::Pending | BmcCheck::Failed { .. } => Err(NotProtected::BmcUnverified { host: name() }),
        },
    }
}

fn why_not_guarded(view: &Cluster, vm: &Vm, host: &Host) -> NotProtected {
    let name = host.meta.name.clone();
    match &host.failover.keeper {
        KeeperStatus::Missing => return NotProtected::NoKeeper { host: name },
        KeeperStatus::Unable { reason } => return NotProtected::KeeperUnable { host: name, reason: reason.clone() },
        KeeperStatus::Idle | KeeperStatus::Armed { .. } => {}
    }
    if host.failover.guard.is_none() {
        let mut pools = view.stored_volumes_of(vm).filter_map(|volume| view.pool(volume.storage.pool_name()));
        let lacks_lun = |pool: &&Pool| matches!(pool.spec.kind, PoolKind::Block { .. }) && pool.witness_lun.is_none();
        if let Some(pool) = pools.find(lacks_lun) {
            return NotProtected::NoWitnessLun { pool: pool.meta.name.clone() };
        }
        if view.pools().all(|pool| pool.witness_place().is_none()) {
            return NotProtected::NoWitnessPool;
        }
    }
    NotProtected::Unconfirmed { host: name }
}

impl NotProtected {
    /// The reason of the condition.
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::NotRequested => "NotRequested",
            Self::FailoverOff => "FailoverOff",
            Self::Suspended { .. } => "Suspended",
            Self::Storage(RecoveryObstacle::LocalDisk { .. }) => "LocalDisk",
            Self::Storage(RecoveryObstacle::NoImage) => "NotDisposable",
            Self::Storage(RecoveryObstacle::LocalFirmware) => "LocalFirmware",
            Self::Storage(RecoveryObstacle::NoDirectIo { .. }) => "NoDirectIo",
            Self::Storage(RecoveryObstacle::JobWritesLun { .. }) => "StorageJob",
            Self::Storage(RecoveryObstacle::NotGuarded) | Self::Unconfirmed { .. } => "AwaitsKeeper",
            Self::Stopped => "Stopped",
            Self::NotRestarted(_) => "NotRestarted",
            Self::NotPlaced => "NotPlaced",
            Self::ImageNotInPool { .. } => "ImageNotInPool",
            Self::LocksOutliveHost { .. } => "LocksOutliveHost",
            Self::NoLeases => "NoLeases",
            Self::NoKeeper { .. } => "NoKeeper",
            Self::KeeperUnable { .. } => "KeeperUnable",
            Self::NoWitnessLun { .. } | Self::NoWitnessPool => "NoWitness",
            Self::NoBmc { .. } => "NoBmc",
            Self::BmcUnverified { .. } => "BmcUnverified",
        }
    }

    /// What to do about it.
    pub fn remedy(&self) -> String {
        match self {
            Self::NotRequested => "protect it with 'berth vm update --protection on'".into(),
            Self::FailoverOff => "an operator switches it on with 'berth ha enable'".into(),
            Self::Suspended { .. } => "an operator ends that sooner with 'berth ha resume'".into(),
            Self::Storage(RecoveryObstacle::LocalDisk { volume, .. }) => {
                let remedy = "store it in a shared pool, by --class for a new disk or by 'berth volume move'";
                if volume.starts_with("vm/") {
                    format!("{remedy}, or choose the protection 'disposable' if it may be recreated")
                } else {
                    remedy.into()
                }
            }
            Self::Storage(RecoveryObstacle::NoImage) => {
                "store it in a shared pool, or do not keep it ('berth volume unprotect')".into()
            }
            Self::Storage(RecoveryObstacle::LocalFirmware) => {
                "store the boot disk in a pool of the kind shared-directory or rbd".into()
            }
            Self::Storage(RecoveryObstacle::NoDirectIo { .. }) => {
                "mount the pool so that it allows direct I/O, or give the host a BMC".into()
            }
            Self::Storage(RecoveryObstacle::JobWritesLun { .. }) => "wait until the job has ended".into(),
            Self::Storage(RecoveryObstacle::NotGuarded) | Self::Unconfirmed { .. } => {
                "this takes a few seconds; if it lasts, see 'berth ha status'".into()
            }
            Self::Stopped => "it is protected again when it runs".into(),
            Self::NotRestarted(_) => "choose 'berth vm update --run-strategy always'".into(),
            Self::NotPlaced => "'berth vm explain' shows what it waits for".into(),
            Self::ImageNotInPool { has_failed: false, .. } => "it is being copied there".into(),
            Self::ImageNotInPool { pool, .. } => format!("'berth pool show {pool}' shows why the copy fails"),
            Self::LocksOutliveHost { .. } => "mount the pool with NFS version 4".into(),
            Self::NoLeases => "an operator changes that with 'berth ha settings --mode lease'".into(),
            Self::NoKeeper { .. } => "start the keeper there, or give the host a BMC".into(),
            Self::KeeperUnable { .. } => "remove the cause on the host, or give it a BMC".into(),
            Self::NoWitnessLun { pool } => format!("set one with 'berth pool update {pool} --witness LUN'"),
            Self::NoWitnessPool => "create a shared pool, or give the host a BMC".into(),
            Self::NoBmc { host } => format!("set one with 'berth host bmc set {host}'"),
            Self::BmcUnverified { host } => format!("'berth host show {host}' shows the last check"),
        }
    }
}

impl fmt::Display for NotProtected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRequested => f.write_str("its protection is off"),
            Self::FailoverOff => f.write_str("failover is off in this cluster"),
            Self::Suspended { until } => write!(f, "failover is suspended until {until}"),
            Self::Storage(obstacle) => obstacle.fmt(f),
            Self::Stopped => f.write_str("it is stopped or paused, and would stay so"),
            Self::NotRestarted(run) => write!(f, "its run strategy {run} would not start it again"),
            Self::NotPlaced => f.write_str("it has no host yet"),
            Self::ImageNotInPool { image, pool, .. } => write!(f, "its image {image} is not in pool {pool} yet"),
            Self::LocksOutliveHost { pool } => {
                write!(f, "pool {pool} is on NFS version 3, which keeps the locks of a dead host until it returns")
            }
            Self::NoLeases => f.write_str("hosts are fenced only by their BMCs"),
            Self::NoKeeper { host } => write!(f, "host {host} runs no keeper"),
            Self::KeeperUnable { host, reason } => write!(f, "the keeper of host {host} cannot guard it: {reason}"),
            Self::NoWitnessLun { pool } => write!(f, "its pool {pool} has no witness LUN"),
            Self::NoWitnessPool => f.write_str("the cluster has no shared pool that can be a witness"),
            Self::Unconfirmed { host } => write!(f, "the keeper of host {host} has not confirmed that it guards it"),
            Self::NoBmc { host } => write!(f, "host {host} has no BMC"),
            Self::BmcUnverified { host } => write!(f, "the BMC of host {host} is not verified"),
        }
    }
}

#[cfg(test)]
mod tests;
