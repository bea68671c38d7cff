//! Cluster metrics for monitoring, computed from the replicated state so that every member reports the same.

mod failover;
mod mobility;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_model::host::Liveness;
use berth_model::storage::{Pool, PoolKind};
use berth_model::vm::VmPhase;
use berth_model::{Millis, Name, Timestamp};
use berth_state::Cluster;

pub use self::failover::{FailoverMetrics, KeeperCounts};
pub use self::mobility::{DrainMetrics, MobilityMetrics};
use crate::handle::Control;
use crate::status;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterMetrics {
    /// Number of VMs by phase, including phases without VMs.
    pub vms_by_phase: BTreeMap<VmPhase, u64>,
    /// Number of hosts by liveness.
    pub hosts_by_liveness: BTreeMap<Liveness, u64>,
    /// Number of hosts that report less capacity than is booked on them.
    pub overbooked_hosts: u64,
    pub orphans: u64,
    /// Longest time that a pending VM has waited for a host.
    pub longest_wait: Millis,
    /// Longest time that a placed VM which should start has not run.
    pub longest_start: Millis,
    /// Used space of each pool on the host where it is fullest; 0 if no host knows its size.
    pub pool_used_percent: BTreeMap<Name, u64>,
    /// Of each pool in Ceph: 0 healthy, 1 warning, 2 error, 3 no host reaches it.
    pub pool_health: BTreeMap<Name, u64>,
    /// Number of images that the disks of each pool need and that it does not have.
    pub pool_missing_images: BTreeMap<Name, u64>,
}

const PHASES: [VmPhase; 10] = [
    VmPhase::Pending,
    VmPhase::Assigned,
    VmPhase::Starting,
    VmPhase::Running,
    VmPhase::Paused,
    VmPhase::Stopping,
    VmPhase::Stopped,
    VmPhase::Failing,
    VmPhase::Deleting,
    VmPhase::Unknown,
];

impl ClusterMetrics {
    /// Computes the metrics. Visits every VM, which takes some milliseconds for ten thousand.
    pub fn of(view: &Cluster, now: Timestamp) -> Self {
        let mut metrics = Self {
            vms_by_phase: PHASES.into_iter().map(|phase| (phase, 0)).collect(),
            hosts_by_liveness: [Liveness::Alive, Liveness::Suspect, Liveness::Lost]
                .into_iter()
                .map(|liveness| (liveness, 0))
                .collect(),
            overbooked_hosts: 0,
            orphans: 0,
            longest_wait: Millis::default(),
            longest_start: Millis::default(),
            pool_used_percent: view.pools().map(|pool| (pool.meta.name.clone(), used_percent(view, pool))).collect(),
            pool_missing_images: (view.missing_pool_images().into_iter())
                .map(|(pool, images)| (pool, images.len() as u64))
                .collect(),
            pool_health: view
                .pools()
                .filter_map(|pool| Some((pool.meta.name.clone(), health_level(view, pool)?)))
                .collect(),
        };
        for vm in view.vms.values() {
            let phase = status::phase_of(view, vm);
            *metrics.vms_by_phase.entry(phase).or_default() += 1;
            if phase == VmPhase::Pending {
                // A VM that lost its host waits only since then.
                let waiting_since = vm.unplaced.as_ref().map_or(vm.meta.created_at, |unplaced| unplaced.since);
                metrics.longest_wait = metrics.longest_wait.max(now.since(waiting_since));
            }
            if let (VmPhase::Assigned | VmPhase::Starting, Some(assignment)) = (phase, &vm.assignment) {
                let down_since =
                    vm.observed.as_ref().map_or(assignment.at, |observed| observed.since.max(assignment.at));
                metrics.longest_start = metrics.longest_start.max(now.since(down_since));
            }
        }
        for host in view.hosts.values() {
            *metrics.hosts_by_liveness.entry(host.liveness).or_default() += 1;
            metrics.orphans += host.orphans.len() as u64;
            let is_overbooked =
                view.bookings(host.uid()).is_some_and(|bookings| bookings.overbooked_reason(&host.inventory).is_some());
            metrics.overbooked_hosts += u64::from(is_overbooked);
        }
        metrics
    }
}

pub(crate) fn health_level(view: &Cluster, pool: &Pool) -> Option<u64> {
    matches!(pool.spec.kind, PoolKind::Rbd(_)).then(|| match view.pool_health(pool) {
        Some(health) if health.starts_with("HEALTH_OK") => 0,
        Some(health) if health.starts_with("HEALTH_WARN") => 1,
        Some(_) => 2,
        None => 3,
    })
}

fn used_percent(view: &Cluster, pool: &Pool) -> u64 {
    let alive = view.hosts.values().filter(|host| host.liveness == Liveness::Alive);
    let spaces = alive.filter_map(|host| view.pool_space(pool, host).ok());
    spaces
        .filter_map(|space| space.capacity.saturating_sub(space.free).0.checked_div(space.capacity.0 / 100))
        .max()
        .unwrap_or(0)
}

/// What this member did as the leader. Clones share their counters.
#[derive(Clone, Debug, Default)]
pub struct PlannerMetrics(Arc<PlannerCounters>);

#[derive(Debug, Default)]
struct PlannerCounters {
    plans: AtomicU64,
    planning_nanoseconds: AtomicU64,
    placements: AtomicU64,
}

impl PlannerMetrics {
    pub(crate) fn record_plan(&self, took: Duration) {
        self.0.plans.fetch_add(1, Ordering::Relaxed);
        self.0.planning_nanoseconds.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn record_placement(&self) {
        self.0.placements.fetch_add(1, Ordering::Relaxed);
    }

    /// Number of planning steps, and their total duration.
    pub fn plan_count_and_duration(&self) -> (u64, Duration) {
        let nanoseconds = self.0.planning_nanoseconds.load(Ordering::Relaxed);
        (self.0.plans.load(Ordering::Relaxed), Duration::from_nanos(nanoseconds))
    }

    /// Number of VMs that were placed.
    pub fn placements(&self) -> u64 {
        self.0.placements.load(Ordering::Relaxed)
    }
}

impl Control {
    /// The cluster metrics according to this member's applied state.
    pub fn cluster_metrics(&self) -> ClusterMetrics {
        ClusterMetrics::of(&self.applied_state(), self.environment.now())
    }

    pub fn mobility_metrics(&self) -> MobilityMetrics {
        MobilityMetrics::of(&self.applied_state(), self.environment.now())
    }

    pub fn planner_metrics(&self) -> &PlannerMetrics {
        &self.planner_metrics
    }
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::testing::{MachineShape, host_uid, vm_spec};
    use berth_model::vm::{DomainState, StopReason};
    use berth_state::testing::World;

    use super::*;

    #[test]
    fn pool_is_as_full_as_on_its_fullest_host() {
        let mut world = World::with_pools();
        world.note_pools(2, Bytes::gib(1));
        let used = ClusterMetrics::of(&world.cluster, world.now).pool_used_percent;
        assert_eq!((used["local"], used["fast"]), (0, 90));
    }

    #[test]
    fn metrics_count_vms_by_phase_and_longest_wait() {
        let mut world = World::new();
        let host = world.add_host(1, MachineShape::with_cores(8).inventory());
        let placed = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
        world.assign(placed, host, 0..2, 0);
        world.add_vm(2, vm_spec(2, Bytes::mib(128)));
        let created = world.cluster.vms.values().map(|vm| vm.meta.created_at).max().unwrap();
        let metrics = ClusterMetrics::of(&world.cluster, created.plus(Millis(5000)));
        assert_eq!(metrics.vms_by_phase.len(), PHASES.len());
        assert_eq!((metrics.vms_by_phase[&VmPhase::Assigned], metrics.vms_by_phase[&VmPhase::Pending]), (1, 1));
        assert_eq!(metrics.vms_by_phase.values().sum::<u64>(), 2);
        assert_eq!(metrics.hosts_by_liveness.values().sum::<u64>(), 1);
        assert_eq!((metrics.overbooked_hosts, metrics.orphans, metrics.longest_wait), (0, 0, Millis(5000)));
    }

    #[test]
    fn longest_start_grows_until_vm_runs() {
        let mut world = World::with_pools();
        let vm = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
        world.assign(vm, host_uid(1), 0..2, 0);
        let later = world.now.plus(Millis::seconds(900));
        world.report_vm_state(1, vm, DomainState::Stopped(StopReason::NeverStarted));
        assert_eq!(ClusterMetrics::of(&world.cluster, later).longest_start, Millis::seconds(900));
        world.report_vm_state(1, vm, DomainState::Running);
        assert_eq!(ClusterMetrics::of(&world.cluster, later).longest_start, Millis(0));
    }
}
