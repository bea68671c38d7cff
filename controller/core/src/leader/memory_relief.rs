//! The duty that migrates `density` VMs away from hosts that are short of memory, before their kernels kill one.
//!
//! A host loses one VM at a time, because only the host can tell whether that was enough.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::{Host, Liveness};
use berth_model::mobility::MigrationCause;
use berth_model::vm::{Qos, Vm};
use berth_model::{HostUid, Millis, VmUid};
use berth_planner::PlannerIndex;
use berth_planner::migration::MovePlanner;
use berth_state::Cluster;
use berth_state::table::Subset;

use super::duty::{Duty, Step};
use crate::rebalance::ProposalAdmission;
use crate::reconcile::MAX_COMMANDS_PER_PROPOSAL;

const INTERVAL: Millis = Millis::seconds(2);
/// A host reports a shortage for 20 s after its end.
const REST: Millis = Millis::seconds(30);
/// So long, a VM is not moved again. Otherwise one that fills every host would never stop moving.
const VM_REST: Millis = Millis::seconds(10 * 60);

#[derive(Default)]
pub(super) struct MemoryRelief {
    /// When each host that is short was last searched, or had a migration.
    last_activity: BTreeMap<HostUid, Millis>,
    last_attempts: BTreeMap<VmUid, Millis>,
    short: Subset<HostUid, Arc<Host>>,
    has_timer: bool,
}

pub(super) enum Event {
    Tick,
    /// Whatever the result: the host stays short until a VM has left.
    Proposed,
}

impl Duty for MemoryRelief {
    type Event = Event;

    const RESTS_IN_SHUTDOWN: bool = true;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, now) = (step.view, step.now);
        let short = self.short.update(&view.hosts, |host| is_short(host));
        self.last_activity.retain(|_, at| now.0 < at.0 + REST.0);
        self.last_attempts.retain(|_, at| now.0 < at.0 + VM_REST.0);
        if short.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.has_timer, true) {
            step.after(INTERVAL, Event::Tick);
        }
        self.last_activity.extend(view.migrations_under_way().map(|migration| (migration.source, now)));
        let is_due = |host: &&Arc<Host>| !self.last_activity.contains_key(&host.uid()) && !has_queued_move(view, host);
        let due: Vec<&Arc<Host>> = short.values().filter(is_due).take(MAX_COMMANDS_PER_PROPOSAL).collect();
        if !due.is_empty() {
            self.relieve(&due, step);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        if matches!(event, Event::Tick) {
            self.has_timer = false;
            step.look_again();
        }
    }

    fn pause(&self, _view: &Cluster) -> Millis {
        INTERVAL
    }
}

impl MemoryRelief {
    fn relieve(&mut self, hosts: &[&Arc<Host>], step: &mut Step<'_, Event>) {
        let (view, mut index, mut requests) = (step.view, PlannerIndex::default(), Vec::new());
        let (mut planner, mut admission) = (MovePlanner::new(view, &mut index), ProposalAdmission::new(view));
        for host in hosts {
            self.last_activity.insert(host.uid(), step.now);
            let can_leave = |vm: &&Arc<Vm>| admission.check(vm).is_ok() && planner.plan_live(vm, None).is_ok();
            let Some(vm) = self.candidates(view, host).into_iter().find(can_leave) else {
                tracing::warn!(host = %host.meta.name, "the host is short of memory, and no density VM can leave it");
                continue;
            };
            tracing::warn!(host = %host.meta.name, vm = %vm.meta.name, "the host is short of memory; moving a VM away");
            self.last_attempts.insert(vm.uid(), step.now);
            requests.push(admission.request(vm, step.fresh_uid(), None, cause(view)));
        }
        if !requests.is_empty() {
            step.propose(requests, |_| Event::Proposed);
        }
    }

    /// The largest first, because it frees the most.
    fn candidates<'a>(&self, view: &'a Cluster, host: &Host) -> Vec<&'a Arc<Vm>> {
        let may_move =
            |vm: &&Arc<Vm>| vm.spec.performance.qos() == Qos::Burstable && !self.last_attempts.contains_key(&vm.uid());
        let mut vms: Vec<&Arc<Vm>> = view.vms_on(host.uid()).filter(may_move).collect();
        vms.sort_by_key(|vm| Reverse(vm.spec.memory));
        vms
    }
}

fn is_short(host: &Host) -> bool {
    let condition = host.failed_condition(Host::MEMORY_CONDITION);
    host.liveness == Liveness::Alive && condition.is_some_and(|condition| condition.reason == Host::SHORT_OF_MEMORY)
}

/// Others that wait in the queue do not count, because they may wait for long.
fn has_queued_move(view: &Cluster, host: &Host) -> bool {
    view.active_migrations().any(|migration| migration.source == host.uid() && migration.cause == cause(view))
}

fn cause(view: &Cluster) -> MigrationCause {
    if view.has_enforced_templates() { MigrationCause::Memory } else { MigrationCause::Rebalance }
}

#[cfg(test)]
mod tests;
