//! What the state says about lost pools, a shutdown of the cluster, and the return from it (decision 37).

use std::sync::Arc;

use berth_model::failover::{ClusterShutdown, Protection};
use berth_model::host::Liveness;
use berth_model::mobility::MigrationState;
use berth_model::storage::{JobAction, LockRelease, Pool, PoolOnHost};
use berth_model::vm::{DomainState, Hold, Observed, Vm};
use berth_model::{HostUid, VolumeUid};

use super::runs_after_eviction;
use crate::apply::{is_confirmed_down, stays_down};
use crate::cluster::Cluster;

impl Cluster {
    /// A host with no more VMs than this starts them together. Larger hosts start so many at a time.
    pub const STARTS_AT_ONCE: usize = 8;

    /// Whether the cluster version has holds on VMs, and the notes about silent hosts.
    pub fn handles_outages(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    pub fn held_vms(&self) -> impl Iterator<Item = &Arc<Vm>> {
        self.held_vms.iter().filter_map(|uid| self.vms.get(uid))
    }

    pub fn shutdown(&self) -> Option<ClusterShutdown> {
        self.mobility.settings.as_ref()?.shutdown
    }

    /// The guests that may still run during a shutdown. Nobody can wait for those of a lost host.
    pub fn vms_against_shutdown(&self) -> impl Iterator<Item = &Arc<Vm>> {
        let hosts = self.hosts.values().filter(|host| host.liveness != Liveness::Lost);
        hosts.flat_map(|host| self.vms_on(host.uid())).filter(|vm| {
            let has_obeyed = matches!(vm.hold, Some(Hold::Shutdown { .. })) && confirmation(vm).is_some_and(is_stopped);
            !has_obeyed && !is_confirmed_down(vm)
        })
    }

    /// Whether a VM waits for its turn after a boot of its host.
    pub fn takes_turn(&self, vm: &Vm) -> bool {
        let is_one_of_many = |host: HostUid| self.vms_on(host).nth(Self::STARTS_AT_ONCE).is_some();
        self.handles_outages()
            && !stays_down(vm)
            && !vm.meta.is_deleting()
            && (vm.start_order().is_some() || vm.assignment.as_ref().is_some_and(|placed| is_one_of_many(placed.host)))
    }

    /// The shared pools of a VM's disks. One may come twice.
    pub fn shared_pools_of<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Pool> {
        let pools = self.stored_volumes_of(vm).filter_map(|volume| self.pool(volume.storage.pool_name()));
        pools.filter(|pool| pool.spec.kind.is_shared())
    }

    /// A shared pool of a VM that its host cannot use, with the reason.
    pub fn lost_pool_of<'a>(&'a self, vm: &'a Vm) -> Option<(&'a Pool, &'a str)> {
        let host = vm.assignment.as_ref()?.host;
        self.shared_pools_of(vm).find_map(|pool| match self.pool_on_host(pool, host)? {
            PoolOnHost::Unavailable { reason } => Some((pool, reason.as_str())),
            PoolOnHost::Ready { .. } => None,
        })
    }

    pub fn lock_release(&self, pool: &Pool, host: HostUid) -> Option<LockRelease> {
        match self.pool_on_host(pool, host)? {
            PoolOnHost::Ready { capabilities, .. } => Some(capabilities.locks),
            PoolOnHost::Unavailable { .. } => None,
        }
    }

    /// Whether no other host gets the disks of a VM before its pool refuses the writes of the present one. With a second pool
    /// that works, the present host would keep its locks there.
    pub fn can_lock_out(&self, vm: &Vm) -> bool {
        let mut pools = self.shared_pools_of(vm);
        let Some(pool) = pools.next() else { return false };
        let mut releases = self.hosts.keys().filter_map(|host| self.lock_release(pool, *host)).peekable();
        pools.all(|other| other.meta.uid == pool.meta.uid)
            && releases.peek().is_some()
            && releases.all(|release| release == LockRelease::AfterLease)
    }

    /// Whether a VM would run on another host with all its data, if its own gave it up.
    pub fn can_give_up(&self, vm: &Vm) -> bool {
        // Any other job may have changed which file is the disk.
        let job = self.job_of_volume(VolumeUid(vm.meta.uid));
        let has_only_copy = job.is_none_or(|job| {
            matches!(job.action, JobAction::Snapshot { .. } | JobAction::Merge { .. } | JobAction::Stream { .. })
                && job.copies.iter().all(|copy| copy.target.device.is_none())
        });
        vm.spec.mobility.protection != Protection::Off
            && self.is_failover_active()
            && self.hosts_awaiting_report.is_empty()
            && has_only_copy
            && self.active_migration(vm.uid()).is_none_or(|migration| migration.state == MigrationState::Queued)
            && self.is_shared_pool(self.boot_disk(vm).storage.pool_name())
            && self.disk_obstacle_to_recovery(vm).is_none()
            && runs_after_eviction(vm)
    }

    /// Whether the host of a given-up VM has confirmed that no write of its guest can arrive any more.
    pub fn can_release(&self, vm: &Vm) -> bool {
        if self.job_of_volume(VolumeUid(vm.meta.uid)).is_some_and(|job| self.merges_without_guest(job)) {
            return false;
        }
        let has_ended = |observed: &Observed| {
            is_stopped(observed) || observed.has_trouble(Observed::LOCKED_OUT_REASON) && self.can_lock_out(vm)
        };
        vm.is_given_up() && self.can_give_up(vm) && confirmation(vm).is_some_and(has_ended)
    }
}

/// The last report about a VM, if its host had the last order by then.
fn confirmation(vm: &Vm) -> Option<&Observed> {
    let epoch = vm.assignment.as_ref()?.epoch;
    vm.observed.as_ref().filter(|observed| observed.epoch == epoch && observed.plug_count >= vm.plug_count)
}

const fn is_stopped(observed: &Observed) -> bool {
    matches!(observed.state, DomainState::Stopped(_))
}
