//! The duty that takes protected VMs from a host which has lost their pool, while others have it (decision 37).
//!
//! The host still hears the leader, so no fence is needed: it is told to end the guest, and confirms that.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::Liveness;
use berth_model::storage::{Pool, PoolKind, PoolOnHost};
use berth_model::vm::{DomainState, Hold, Vm};
use berth_model::{HostUid, Millis, Uid};
use berth_planner::PlannerIndex;
use berth_state::failover::FailoverCommand;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use super::pool_losses::PoolLosses;
use crate::failover::forecast::vms_with_place;
use crate::reconcile;
use crate::storage::ProbeRound;

const INTERVAL: Millis = Millis::seconds(1);

#[derive(Default)]
pub(super) struct LostPools {
    /// By host and pool. A new leader waits afresh.
    lost_since: BTreeMap<(HostUid, Uid), Millis>,
    found_losses: PoolLosses,
    pending_proposals: usize,
}

pub(super) struct Proposed;

impl Duty for LostPools {
    type Event = Proposed;

    const IS_CONCERNED: Option<fn(&Cluster, &Cluster) -> bool> = Some(|before, view| {
        view.held_vms().next().is_some()
            || view.info != before.info
            || view.is_failover_active() != before.is_failover_active()
            || !view.storage.pools_on_hosts.ptr_eq(&before.storage.pools_on_hosts)
            || view.hosts.differs_in(&before.hosts, |host| host.liveness)
    });

    fn look(&mut self, step: &mut Step<'_, Proposed>) {
        let (view, now) = (step.view, step.now);
        let since = |loss| (loss, self.lost_since.get(&loss).copied().unwrap_or(now));
        self.lost_since = losses(view).into_iter().map(since).collect();
        let given_up = view.held_vms().filter(|vm| matches!(vm.hold, Some(Hold::LostPool(_))));
        let mut bodies: Vec<Body> = given_up.filter_map(|vm| follow_up(view, vm)).collect();
        let hosts: BTreeSet<HostUid> = self.lost_since.keys().map(|(host, _)| *host).collect();
        let mut index = PlannerIndex::default();
        // One host in each look, because each runs the planner.
        for host in hosts {
            let leaving =
                vms_with_place(view, &mut index, host, |vm| vm.is_given_up() || self.is_due(view, vm, host, now));
            for vm in leaving.iter().map(|vm| &view.vms[vm]).filter(|vm| vm.hold.is_none()) {
                let to = vm.assignment.as_ref().map(|assignment| Hold::LostPool(assignment.epoch));
                bodies.push(FailoverCommand::SetHold { vm: vm.uid(), from: None, to }.into());
            }
            if !bodies.is_empty() {
                break;
            }
        }
        while let Some(proposal) = reconcile::next_proposal(&mut bodies) {
            self.pending_proposals += 1;
            step.propose(proposal, |_| Proposed);
        }
        if !self.lost_since.is_empty() {
            step.look_again();
        }
    }

    fn handle(&mut self, Proposed: Proposed, step: &mut Step<'_, Proposed>) {
        self.pending_proposals -= 1;
        step.look_again();
    }

    fn is_busy(&self) -> bool {
        self.pending_proposals > 0
    }

    fn pause(&self, _: &Cluster) -> Millis {
        INTERVAL
    }
}

impl LostPools {
    pub(super) fn new(found_losses: PoolLosses) -> Self {
        Self { found_losses, ..Self::default() }
    }

    fn is_due(&self, view: &Cluster, vm: &Vm, host: HostUid, now: Millis) -> bool {
        let Some((pool, _)) = view.lost_pool_of(vm).filter(|_| vm.hold.is_none() && view.can_give_up(vm)) else {
            return false;
        };
        let wait = wait_for_pool(view, vm).ok().zip(self.lost_since.get(&(host, pool.meta.uid)));
        let Some((wait, since)) = wait else { return false };
        // A VM that is down loses nothing by leaving, so it needs no proof.
        if is_stopped(vm) { now.0 >= since.0 + wait.0 } else { self.found_losses.has_lasted(host, pool.meta.uid, wait) }
    }
}

/// How long a VM waits for a pool that only its host has lost, or why it waits until the pool returns.
pub(crate) fn wait_for_pool(view: &Cluster, vm: &Vm) -> Result<Millis, &'static str> {
    let settings = view.failover_settings();
    if is_stopped(vm) {
        return Ok(settings.outages.pool_wait.unwrap_or(settings.lease).min(settings.lease));
    }
    let keeps_writes = |(pool, reason): (&Pool, &str)| {
        reason.contains(PoolOnHost::NO_ANSWER) && !matches!(pool.spec.kind, PoolKind::Rbd(_)) && !view.can_lock_out(vm)
    };
    if view.lost_pool_of(vm).is_some_and(keeps_writes) {
        return Err("its writes could still arrive, so it stays until the pool returns or the host is switched off");
    }
    settings.outages.pool_wait.ok_or("it waits for the pool; see 'berth ha settings --pool-wait'")
}

fn is_stopped(vm: &Vm) -> bool {
    vm.observed.as_ref().is_some_and(|observed| matches!(observed.state, DomainState::Stopped(_)))
}

/// Each living host with a shared pool that it cannot use, while another one can.
fn losses(view: &Cluster) -> Vec<(HostUid, Uid)> {
    let mut losses = Vec::new();
    let is_enabled = view.handles_outages() && view.is_failover_active();
    for pool in view.pools().filter(|pool| is_enabled && pool.spec.kind.is_shared() && !pool.spec.kind.is_for_backups())
    {
        let alive = || view.hosts.values().filter(|host| host.liveness == Liveness::Alive);
        if alive().any(|host| view.pool_space(pool, host).is_ok()) {
            let without = alive().filter(|host| ProbeRound::has_found_loss(view, pool, host));
            losses.extend(without.map(|host| (host.uid(), pool.meta.uid)));
        }
    }
    losses
}

/// The next step for a VM that was given up. If its pool has returned, it starts where it is.
fn follow_up(view: &Cluster, vm: &Vm) -> Option<Body> {
    if !vm.is_given_up() || !view.can_give_up(vm) || view.lost_pool_of(vm).is_none() {
        return Some(FailoverCommand::SetHold { vm: vm.uid(), from: vm.hold, to: None }.into());
    }
    view.can_release(vm).then(|| FailoverCommand::ReleaseVm { vm: vm.uid() }.into())
}

#[cfg(test)]
mod tests;
