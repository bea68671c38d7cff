//! Metrics of failover. They place no VM, so unlike the status they do not tell whether other hosts have room.

use berth_model::failover::{BmcCheck, FailoverMode, FenceDelay, FenceProof, KeeperStatus};
use berth_state::Cluster;

use crate::failover::protection::{outlook_by, should_come_back};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailoverMetrics {
    pub is_enabled: bool,
    pub is_suspended: bool,
    /// Those that should run.
    pub protected_vms: u64,
    /// Those of them that no fence would take from their host.
    pub unrecoverable_vms: u64,
    pub keepers: KeeperCounts,
    pub failed_bmcs: u64,
    /// Hosts with a fence that has no proof yet.
    pub open_fences: u64,
    pub completed_fences: u64,
    pub hosts_still_counting: u64,
    pub hosts_without_witness: u64,
}

/// Numbers of hosts, by the state of their keeper.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeeperCounts {
    pub missing: u64,
    pub idle: u64,
    pub unable: u64,
    pub armed: u64,
}

impl FailoverMetrics {
    pub fn of(view: &Cluster) -> Self {
        let mut metrics = Self {
            is_enabled: view.failover_settings().mode != FailoverMode::Off,
            is_suspended: view.failover_suspended_until().is_some(),
            ..Self::default()
        };
        for vm in view.vms.values().filter(|vm| should_come_back(view, vm)) {
            let comes_back =
                [FenceProof::Lease, FenceProof::Bmc].into_iter().any(|proof| outlook_by(view, vm, proof).is_ok());
            metrics.protected_vms += 1;
            metrics.unrecoverable_vms += u64::from(!comes_back);
        }
        for failover in view.hosts.values().map(|host| &host.failover) {
            match failover.keeper {
                KeeperStatus::Missing => metrics.keepers.missing += 1,
                KeeperStatus::Idle => metrics.keepers.idle += 1,
                KeeperStatus::Unable { .. } => metrics.keepers.unable += 1,
                KeeperStatus::Armed { .. } => metrics.keepers.armed += 1,
            }
            match failover.fence.map(|fence| fence.proof) {
                None => {}
                Some(None) => metrics.open_fences += 1,
                Some(Some(_)) => metrics.completed_fences += 1,
            }
            match failover.delay {
                None | Some(FenceDelay::MayBeBooting | FenceDelay::NoPlace) => {}
                Some(FenceDelay::StillCounting) => metrics.hosts_still_counting += 1,
                Some(FenceDelay::NoWitness) => metrics.hosts_without_witness += 1,
            }
            metrics.failed_bmcs += u64::from(matches!(failover.bmc_check, BmcCheck::Failed { .. }));
        }
        metrics
    }
}
