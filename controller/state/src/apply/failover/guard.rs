//! The guard of a host: the leader orders, and the keeper confirms (invariant: Only a guarded VM fails over by lease).

use std::collections::BTreeSet;

use berth_model::failover::{BmcCheck, FailoverMode, Guard, KeeperStatus, Slot, WitnessPlace};
use berth_model::host::Host;
use berth_model::session::Report;
use berth_model::{HostUid, Name, Revision};

use super::refused;
use crate::apply::host_admin::find_host;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn update(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: HostUid) -> Result<Outcome, Rejection> {
    let mut host = find_host(cluster, uid, Precondition::default())?;
    if cluster.is_guard_outdated(&host) {
        let pools = cluster.witness_pools(&host);
        let before = host.failover.guard.take();
        host.failover.guard = pools.map(|pools| next_guard(cluster, before, pools)).transpose()?;
        cluster.put_host(changes, host);
    }
    Ok(Outcome::Host(uid))
}

fn next_guard(cluster: &Cluster, before: Option<Guard>, pools: Vec<(Name, WitnessPlace)>) -> Result<Guard, Rejection> {
    let (settings, version) = (cluster.failover_settings(), cluster.revision.next());
    let (lease, stops_vms) = (settings.lease, settings.mode == FailoverMode::Lease);
    let first_version =
        before.as_ref().filter(|before| before.stops_vms == stops_vms).map_or(version, |before| before.first_version);
    let longest_lease = before.as_ref().map_or(lease, |before| before.longest_lease.max(lease));
    let (mut unused, mut retired_slots) = before.map_or_default(|before| (before.slots, before.retired_slots));
    let mut slots = Vec::new();
    for (pool, place) in pools {
        slots.push(match unused.iter().position(|slot| slot.pool == pool && slot.place == place) {
            Some(position) => unused.remove(position),
            None => Slot { index: free_index(cluster, &pool, version)?, pool, place, id: version },
        });
    }
    retired_slots.extend(unused);
    Ok(Guard { version, first_version, stops_vms, lease, longest_lease, slots, retired_slots })
}

/// The search begins at another index each time, so that a late write to an old slot rarely meets a new one.
fn free_index(cluster: &Cluster, pool: &Name, id: Revision) -> Result<u32, Rejection> {
    let guards = cluster.hosts.values().filter_map(|host| host.failover.guard.as_ref());
    let used: BTreeSet<u32> =
        guards.flat_map(Guard::all_slots).filter(|slot| slot.pool == *pool).map(|slot| slot.index).collect();
    let first = u32::try_from(id.0 % u64::from(Slot::PER_POOL)).expect("the remainder is below a 32-bit number");
    let free = (first..Slot::PER_POOL).chain(0..first).find(|index| !used.contains(index));
    free.ok_or_else(|| refused(format!("pool {pool} has no free slot")))
}

/// Stores what a host reports about its keeper, and ends its fence if it is back. Evictions that the report ends must be
/// removed already.
pub(in crate::apply) fn merge_report(host: &mut Host, report: &Report) {
    let failover = &mut host.failover;
    match &report.failover {
        Some(reported) => {
            if let Some(keeper) = &reported.keeper {
                failover.keeper = keeper.clone();
            }
            if failover.machine_uuid != reported.machine_uuid {
                (failover.machine_uuid, failover.bmc_check) = (reported.machine_uuid.clone(), BmcCheck::Pending);
            }
        }
        None if report.full => failover.keeper = KeeperStatus::Missing,
        None => {}
    }
    if let Some(guard) = &mut failover.guard
        && failover.keeper == (KeeperStatus::Armed { version: guard.version })
    {
        guard.retired_slots.clear();
        guard.longest_lease = guard.lease;
    }
    (failover.delay, failover.turned_away) = (None, None);
    // Once its VMs may run elsewhere, a host must first show that it has none of them (invariant: A fenced host proves
    // that it runs nothing old).
    let has_old_vms = host.evictions.iter().any(|eviction| !eviction.is_for_volume());
    failover.fence.take_if(|fence| fence.proof.is_none() || !has_old_vms);
}
