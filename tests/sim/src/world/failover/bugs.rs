//! The injected bugs of failover that are the leader's. Those of keepers, witnesses and BMCs are in their files.

use std::sync::Arc;

use berth_control::reconcile;
use berth_model::failover::{FailoverSettings, FailoverTimes, FenceProof};
use berth_model::host::Host;
use berth_model::testing::operator_actor;
use berth_model::{HostUid, Millis, Revision};
use berth_state::failover::FailoverCommand;
use berth_state::{Cluster, Command, testing};

use super::FailoverEvent;
use crate::bugs::InjectedBug;
use crate::world::member::Waiter;
use crate::world::{VIRTUAL_TIME_START, World};

/// A view in which the leader waits for the lease, but for only about one period of the watchdog.
pub(in crate::world) fn view_with_short_waits(view: &Cluster) -> Cluster {
    let mut altered = view.clone();
    for host in view.hosts.values() {
        let mut host = Host::clone(host);
        if let Some(guard) = &mut host.failover.guard {
            guard.longest_lease.0 = guard.longest_lease.0 * 2 / 3;
        }
        altered.hosts.insert(host.uid(), Arc::new(host));
    }
    altered
}

/// Makes a restored state trust what its backup says about the hosts.
pub(in crate::world) fn keep_hosts_of_backup(restored: &mut Cluster, backup: &Cluster) {
    let body = FailoverCommand::Suspend { duration: None }.into();
    let command = Command { request: None, actor: operator_actor(), body };
    for host in backup.hosts.values() {
        testing::inject_host(restored, &command, Host::clone(host));
    }
}

/// The settings by which the leader acts, while the checks go by those of the operator.
pub(super) fn settings_with_bug(mut settings: FailoverSettings, bug: Option<InjectedBug>) -> FailoverSettings {
    if bug == Some(InjectedBug::BmcWaitIgnored) {
        settings.outages.bmc_wait = None;
    } else if bug == Some(InjectedBug::GivenUpUnasked) {
        settings.outages.pool_wait = Some(Millis::seconds(10));
    }
    settings
}

impl World {
    /// Lets a new leader count each open fence from its beginning.
    pub(in crate::world) fn inherit_waits(&mut self, member: usize) {
        for host in self.members[member].cluster.hosts.clone().values() {
            let guard = host.failover.confirmed_guard().filter(|(guard, _)| guard.stops_vms);
            if let Some((fence, (guard, _))) = host.failover.fence.filter(|fence| fence.proof.is_none()).zip(guard) {
                let at =
                    fence.since.since(VIRTUAL_TIME_START).0 + FailoverTimes { lease: guard.longest_lease }.wait().0;
                self.schedule_failover(
                    at,
                    FailoverEvent::InheritedWaitEnds { member, host: host.uid(), fence: fence.id },
                );
            }
        }
    }

    pub(super) fn end_inherited_wait(&mut self, member: usize, host: HostUid, fence: Revision) {
        let body = FailoverCommand::CompleteFence { host, fence, proof: FenceProof::Lease }.into();
        let batch = reconcile::build_leader_batch(vec![body], self.wall_clock_time());
        self.propose(member, &batch, None, Waiter::Nobody);
    }
}
