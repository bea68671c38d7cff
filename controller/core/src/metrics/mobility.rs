//! Metrics of migrations and drains.

use std::sync::Arc;

use berth_model::mobility::{DrainState, Migration, MigrationState};
use berth_model::{Millis, Name, Timestamp};
use berth_state::Cluster;

/// How long a migration is shown after its end: many scrapes, and few enough time series in a cluster that moves much.
const SHOWN_AFTER_END: Millis = Millis::seconds(60 * 60);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MobilityMetrics {
    /// Those that have not ended, or only lately, each with the name of its source; empty if that was removed.
    pub migrations: Vec<(Arc<Migration>, String)>,
    /// Longest time for which a guest has waited to be continued on its target.
    pub longest_switch: Millis,
    /// Drains that run, and those that have expired while their host is still cordoned.
    pub drains: Vec<DrainMetrics>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DrainMetrics {
    pub host: Name,
    pub has_expired: bool,
    pub remaining_vms: u64,
    pub waits_for_ceph: bool,
}

impl MobilityMetrics {
    pub fn of(view: &Cluster, now: Timestamp) -> Self {
        let mut metrics = Self::default();
        for migration in view.mobility.migrations.values() {
            let age = now.since(migration.state_since);
            if migration.state == MigrationState::Switched {
                metrics.longest_switch = metrics.longest_switch.max(age);
            }
            if !migration.state.has_ended() || age < SHOWN_AFTER_END {
                let source = view.hosts.get(&migration.source).map(|host| host.meta.name.to_string());
                metrics.migrations.push((Arc::clone(migration), source.unwrap_or_default()));
            }
        }
        for drain in view.drains.values() {
            let is_cordoned = view.hosts.get(&drain.host).is_some_and(|host| host.spec.cordoned);
            let has_expired = drain.state == DrainState::Expired;
            if drain.state == DrainState::Running || has_expired && is_cordoned {
                // An expired drain still lists VMs that an operator has stopped or moved since.
                let vms = drain.remaining.iter().filter_map(|entry| view.vms.get(&entry.vm));
                let remaining_vms = vms.filter(|vm| !has_expired || view.needs_host(vm, drain.host)).count() as u64;
                let waits_for_ceph = remaining_vms == 0 && !drain.is_partial && view.ceph_depends_on(drain.host);
                let host = drain.meta.name.clone();
                metrics.drains.push(DrainMetrics { host, has_expired, remaining_vms, waits_for_ceph });
            }
        }
        metrics
    }
}
