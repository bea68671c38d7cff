//! Why a host is not fenced, and why a VM would not come back. The leader, `apply` and the status all ask here.

use std::fmt;

use berth_model::failover::{FailoverMode, FailoverSettings, Fence, FenceProof, Protection};
use berth_model::host::Host;
use berth_model::storage::{DiskFile, PoolOnHost};
use berth_model::vm::{GuestSupport, RunStrategy, Vm};
use berth_model::volume::VolumeSource;
use berth_model::{Name, Timestamp, VolumeUid};

use crate::cluster::Cluster;

/// Why a host is not fenced, however long it is silent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FenceObstacle {
    Off,
    Suspended {
        until: Timestamp,
    },
    /// This host has not reported since a restore, so it is not known which VMs run where.
    Restored {
        host: Name,
    },
    /// Fencing it would bring back no VM.
    NothingToRecover,
    Limit {
        limit: usize,
    },
}

/// Why a protected VM would stay with its dead host. A clause with the VM as its subject.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecoveryObstacle {
    LocalDisk {
        volume: String,
        pool: Name,
    },
    /// Its boot disk is disposable, but cannot be created again.
    NoImage,
    /// Its boot disk is a LUN, which has no place for them.
    LocalFirmware,
    /// Writes in the page cache of a host would outlive the VM's process.
    NoDirectIo {
        pool: Name,
    },
    /// The lease ends no job, and a LUN is used again after a job has failed.
    JobWritesLun {
        description: String,
    },
    /// The keeper of its host has not confirmed that it stops the VM.
    NotGuarded,
}

impl fmt::Display for FenceObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => f.write_str("failover is off"),
            Self::Suspended { until } => write!(f, "failover is suspended until {until}"),
            Self::Restored { host } => write!(f, "host {host} has not reported since a backup was restored"),
            Self::NothingToRecover => f.write_str("no VM of the host could start elsewhere"),
            Self::Limit { limit } => {
                let minutes = FailoverSettings::FENCE_WINDOW.0 / 60_000;
                let hosts = if *limit == 1 { "host" } else { "hosts" };
                write!(f, "the cluster has reached its limit of {limit} fenced {hosts} within {minutes} minutes")
            }
        }
    }
}

impl fmt::Display for RecoveryObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LocalDisk { volume, pool } => write!(f, "its volume {volume} is in the local pool {pool}"),
            Self::NoImage => f.write_str("its boot disk is local, and is retained or has no image any more"),
            Self::LocalFirmware => {
                f.write_str("it has UEFI variables or a TPM, which need a boot disk in a shared directory or in Ceph")
            }
            Self::NoDirectIo { pool } => write!(f, "its host has no direct I/O to pool {pool}"),
            Self::JobWritesLun { description } => write!(f, "its job to {description} writes to a LUN"),
            Self::NotGuarded => f.write_str("no keeper guards it"),
        }
    }
}

/// Whether a VM would be started on its next host.
pub fn runs_after_eviction(vm: &Vm) -> bool {
    let mut evicted = vm.clone();
    evicted.evict();
    !vm.meta.is_deleting() && !evicted.power.paused && evicted.effective_run_strategy() != RunStrategy::Halted
}

impl Cluster {
    /// `now` is wall-clock time, and matters only for the limit.
    pub fn fence_obstacle(&self, host: &Host, now: Timestamp) -> Option<FenceObstacle> {
        let settings = self.failover_settings();
        if settings.mode == FailoverMode::Off {
            return Some(FenceObstacle::Off);
        }
        if let Some(until) = self.failover_suspended_until() {
            return Some(FenceObstacle::Suspended { until });
        }
        if let Some(silent) = self.hosts_awaiting_report.iter().find_map(|host| self.hosts.get(host)) {
            return Some(FenceObstacle::Restored { host: silent.meta.name.clone() });
        }
        if !self.has_vms_to_recover(host) {
            return Some(FenceObstacle::NothingToRecover);
        }
        let fences = self.hosts.values().filter_map(|host| host.failover.fence);
        let age = |since| if self.checks_time() { now.distance(since) } else { now.since(since) };
        let recent = fences.filter(|fence| age(fence.since) < FailoverSettings::FENCE_WINDOW).count();
        let limit = settings.fence_limit(self.hosts.len());
        (recent >= limit).then_some(FenceObstacle::Limit { limit })
    }

    /// Whether a fence of this host would bring back a VM. A host whose VMs are all stopped may be restarted in peace.
    pub fn has_vms_to_recover(&self, host: &Host) -> bool {
        self.protected_vms_on(host.uid()).any(|vm| {
            self.is_recovered_by(vm, host, FenceProof::Lease)
                || host.failover.has_verified_bmc() && self.is_recovered_by(vm, host, FenceProof::Bmc)
        })
    }

    /// The fence of a host, if it lacks a proof. A lease that ends before the BMC is used may leave VMs that only the BMC can free.
    pub fn open_fence(&self, host: &Host) -> Option<Fence> {
        let needs_bmc = || {
            self.handles_outages()
                && self.is_failover_active()
                && host.failover.has_verified_bmc()
                && self.vms_on(host.uid()).any(|vm| self.is_recovered_by(vm, host, FenceProof::Bmc))
        };
        host.failover.fence.filter(|fence| fence.proof.is_none_or(|proof| proof == FenceProof::Lease && needs_bmc()))
    }

    /// Whether a fence with this proof would take a VM from `host`, and the next host would start it.
    pub fn is_recovered_by(&self, vm: &Vm, host: &Host, proof: FenceProof) -> bool {
        vm.spec.mobility.protection.is_on()
            && self.recovery_obstacle(vm, host, proof).is_none()
            && (runs_after_eviction(vm) || self.is_held_by_drain(vm))
    }

    /// Whether a VM is stopped only for a cold move. Its drain starts it again, also after a failover.
    pub fn is_held_by_drain(&self, vm: &Vm) -> bool {
        self.has_claims() && self.awaited_cold_move(vm).is_some()
    }

    /// Why a fence with this proof would not take a protected VM from `host`.
    pub fn recovery_obstacle(&self, vm: &Vm, host: &Host, proof: FenceProof) -> Option<RecoveryObstacle> {
        let of_disks = self.disk_obstacle_to_recovery(vm);
        if of_disks.is_some() || proof == FenceProof::Bmc {
            return of_disks;
        }
        let is_cached = |file: &DiskFile| {
            let found = self.pool(&file.pool).and_then(|pool| self.pool_on_host(pool, host.uid()));
            matches!(found, Some(PoolOnHost::Ready { capabilities, .. }) if file.host.is_none() && !capabilities.direct_io)
        };
        if let Some((_, file)) = self.disk_files_of(vm).find(|(_, file)| is_cached(file)) {
            return Some(RecoveryObstacle::NoDirectIo { pool: file.pool });
        }
        let job = self.job_of_volume(VolumeUid(vm.meta.uid));
        if let Some(job) = job
            .filter(|job| self.merges_without_guest(job) || job.copies.iter().any(|copy| copy.target.device.is_some()))
        {
            return Some(RecoveryObstacle::JobWritesLun { description: job.description.clone() });
        }
        (!host.failover.is_stopped_by_keeper(vm.protected_since)).then_some(RecoveryObstacle::NotGuarded)
    }

    /// Why no other host has the data of a protected VM (invariant: Failover loses no disk). The VM need not be placed.
    pub fn disk_obstacle_to_recovery(&self, vm: &Vm) -> Option<RecoveryObstacle> {
        let boot_disk = self.boot_disk(vm);
        let has_local_boot_disk = !self.is_shared_pool(boot_disk.storage.pool_name());
        let is_disposed = has_local_boot_disk && vm.spec.mobility.protection == Protection::Disposable;
        let attached = vm.spec.disks.iter().filter_map(|disk| self.volumes.get(&disk.volume)).map(AsRef::as_ref);
        let mut needed = (!is_disposed).then_some(&*boot_disk).into_iter().chain(attached);
        if let Some(local) = needed.find(|volume| !self.is_shared_pool(volume.storage.pool_name())) {
            let (volume, pool) = (self.volume_label(local), local.storage.pool_name().clone());
            return Some(RecoveryObstacle::LocalDisk { volume, pool });
        }
        if is_disposed {
            let has_image = matches!(&boot_disk.spec.source, VolumeSource::Image(image)
                if self.images.get(&image.name).is_some_and(|found| found.is_origin_of(image)));
            return (boot_disk.storage.is_retained || !has_image).then_some(RecoveryObstacle::NoImage);
        }
        let firmware = GuestSupport::required_by(&vm.spec.guest);
        let has_firmware_state = firmware.uefi || firmware.tpm;
        (has_firmware_state && boot_disk.storage.device.is_some()).then_some(RecoveryObstacle::LocalFirmware)
    }
}
