//! Failover in the replicated state: what keepers must guard, and which hosts and VMs can fail over (decision 20).

mod command;
mod obstacles;
mod outages;

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::failover::{FailoverMode, FailoverSettings, Guard, KeeperOrder, KeeperStatus, WitnessPlace};
use berth_model::host::{Host, Liveness};
use berth_model::storage::Pool;
use berth_model::vm::Vm;
use berth_model::{HostUid, Name, Timestamp};

pub use command::FailoverCommand;
pub use obstacles::{FenceObstacle, RecoveryObstacle, runs_after_eviction};

use crate::cluster::Cluster;

impl Cluster {
    pub fn failover_settings(&self) -> FailoverSettings {
        self.mobility.settings.as_ref().map_or_default(|settings| settings.failover)
    }

    pub fn failover_suspended_until(&self) -> Option<Timestamp> {
        self.mobility.settings.as_ref()?.suspended_until
    }

    /// Whether failover is neither off nor suspended.
    pub fn is_failover_active(&self) -> bool {
        self.failover_settings().mode != FailoverMode::Off && self.failover_suspended_until().is_none()
    }

    /// The protected VMs that are assigned to a host, or that migrate from it or to it. One may come twice.
    pub fn protected_vms_on(&self, host: HostUid) -> impl Iterator<Item = &Arc<Vm>> {
        let migrating = self.migrations_under_way_on(host).filter_map(|migration| self.vms.get(&migration.vm));
        self.vms_on(host).chain(migrating).filter(|vm| vm.spec.mobility.protection.is_on())
    }

    pub fn keeper_order(&self, host: &Host) -> Option<KeeperOrder> {
        let Guard { version, stops_vms, lease, slots, .. } = host.failover.guard.clone()?;
        // A start that has hung since before the fence must not outlive it.
        let evicted = host.evictions.iter().filter(|_| host.failover.fence.is_some()).map(|eviction| eviction.vm);
        let vms = self.protected_vms_on(host.uid()).map(|vm| vm.uid()).chain(evicted).collect();
        Some(KeeperOrder { version, lease, stops_vms, slots, vms })
    }

    /// The pools in which a host needs slots; none if it needs no guard.
    ///
    /// These are the pools of its protected VMs, so that the loss of all controllers stops none whose disks still work.
    pub(crate) fn witness_pools(&self, host: &Host) -> Option<Vec<(Name, WitnessPlace)>> {
        if !self.is_failover_active() || host.failover.keeper == KeeperStatus::Missing {
            return None;
        }
        self.protected_vms_on(host.uid()).next()?;
        let volumes = self.protected_vms_on(host.uid()).flat_map(|vm| self.stored_volumes_of(vm));
        let names: BTreeSet<&Name> = volumes.map(|volume| volume.storage.pool_name()).collect();
        let witness = |pool: &Pool| Some((pool.meta.name.clone(), pool.witness_place()?));
        let own: Vec<_> = names.into_iter().filter_map(|name| witness(self.pool(name)?)).collect();
        if !own.is_empty() {
            return Some(own);
        }
        // VMs with disposable disks have no shared pool. One that the host has a slot in stays, also while it is down.
        let has_slot = |pool: &Pool| {
            host.failover.guard.iter().flat_map(|guard| &guard.slots).any(|slot| slot.pool == pool.meta.name)
        };
        let kept = self.pools().filter(|pool| has_slot(pool)).find_map(witness);
        let usable = || self.pools().filter(|pool| self.pool_space(pool, host).is_ok()).find_map(witness);
        kept.or_else(usable).map(|pool| vec![pool])
    }

    /// Whether [`FailoverCommand::UpdateGuard`] would change something.
    pub fn is_guard_outdated(&self, host: &Host) -> bool {
        // A host that does not listen would keep its old order. After a restore, keepers may use slots that are not known.
        if host.liveness != Liveness::Alive || !self.hosts_awaiting_report.is_empty() {
            return false;
        }
        let (Some(pools), Some(guard)) = (self.witness_pools(host), &host.failover.guard) else {
            return self.witness_pools(host).is_some() != host.failover.guard.is_some();
        };
        let settings = self.failover_settings();
        let slots = guard.slots.iter().map(|slot| (&slot.pool, &slot.place));
        (guard.lease, guard.stops_vms) != (settings.lease, settings.mode == FailoverMode::Lease)
            || !slots.eq(pools.iter().map(|(pool, place)| (pool, place)))
            || self.protected_vms_on(host.uid()).any(|vm| vm.protected_since > guard.version)
    }

    /// A host whose keeper may write to a slot in this pool.
    pub(crate) fn host_with_slot_in(&self, pool: &Name) -> Option<&Arc<Host>> {
        let has_slot = |guard: &Guard| guard.all_slots().any(|slot| slot.pool == *pool);
        self.hosts.values().find(|host| host.failover.guard.as_ref().is_some_and(has_slot))
    }
}
