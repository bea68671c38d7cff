//! Finds the zones to which a pool is limited. Kubermatic labels the VMs of a StorageClass with its zone.

use std::collections::BTreeSet;

use berth_model::Name;
use berth_model::storage::Pool;
use berth_state::Cluster;

/// Empty if zones do not tell where the pool is: all have it, none has it, or a host without a zone has it.
pub(super) fn zones_of_pool(view: &Cluster, pool: &Pool) -> Vec<Name> {
    let mut zones = BTreeSet::new();
    for host in view.hosts.values().filter(|host| view.pool_space(pool, host).is_ok()) {
        let Some(zone) = &host.spec.zone else { return Vec::new() };
        zones.insert(zone);
    }
    let is_everywhere =
        view.hosts.values().all(|host| host.spec.zone.as_ref().is_some_and(|zone| zones.contains(zone)));
    if is_everywhere { Vec::new() } else { zones.into_iter().cloned().collect() }
}
