//! The agent's side of its link to the keeper (invariant: Only a guarded VM fails over by lease).
//!
//! The leader assumes that an armed keeper stops every protected VM of its host. So such a VM starts only when the keeper
//! has it in its order, or when the state is known to say that the keeper is not armed. And the agent reports an armed
//! keeper only if that has the latest order. Nor does a VM start that the keeper would kill: a replaced leader that has not
//! noticed it still gives start leases, but no proofs.

use std::collections::BTreeSet;

use berth_model::failover::{FailoverReport, KeeperOrder, KeeperStatus};
use berth_model::{Millis, VmUid};

use super::{Agent, KeeperEvent, Output};
use crate::clock::BootTime;
use crate::migration::ActionKind;
use crate::step::Step;

#[derive(Clone, Debug, Default)]
pub(super) struct KeeperLink {
    /// Of the latest order; 0 before the first.
    order_number: u64,
    ordered_vms: BTreeSet<VmUid>,
    /// The VMs that the keeper has confirmed.
    guarded_vms: BTreeSet<VmUid>,
    /// Of the latest order, if that stops VMs.
    lease: Option<Millis>,
    /// The latest proof, or the arrival of the first order that stops VMs: the leader hears its confirmation later.
    lease_start: BootTime,
    pub(super) report: FailoverReport,
}

impl KeeperLink {
    pub(super) fn set_order(&mut self, order: Option<KeeperOrder>, now: BootTime) -> Output {
        // The first order of a daemon may be one that the keeper has confirmed long ago.
        if self.order_number > 0 && self.lease.is_none() {
            self.lease_start = now;
        }
        self.lease = order.as_ref().filter(|order| order.stops_vms).map(|order| order.lease);
        self.order_number += 1;
        self.ordered_vms = order.as_ref().map_or_default(|order| order.vms.clone());
        self.guarded_vms.retain(|vm| self.ordered_vms.contains(vm));
        Output::OrderKeeper { number: self.order_number, order }
    }

    pub(super) fn record_proof(&mut self, at: BootTime) -> Output {
        self.lease_start = self.lease_start.max(at);
        Output::RenewLease(at)
    }

    /// Until when the leader cannot have given this VM to another host; none if the keeper does not stop it.
    pub(super) fn start_deadline(&self, vm: VmUid) -> Option<BootTime> {
        self.lease.filter(|_| self.guarded_vms.contains(&vm)).map(|lease| self.lease_start.plus(lease))
    }

    pub(super) fn handle(&mut self, event: KeeperEvent) {
        match event {
            KeeperEvent::Disconnected => self.guarded_vms.clear(),
            KeeperEvent::Status { order_number, status: status @ KeeperStatus::Armed { .. } } => {
                if order_number == self.order_number && order_number > 0 {
                    self.guarded_vms.clone_from(&self.ordered_vms);
                    self.report.keeper = Some(status);
                }
            }
            KeeperEvent::Status { status, .. } => {
                self.guarded_vms.clear();
                self.report.keeper = Some(status);
            }
        }
    }
}

impl Agent {
    /// Whether a step would run a guest that the leader may take for guarded, although the keeper does not know it or
    /// has no lease.
    pub(super) fn waits_for_keeper(&self, step: &Step, now: BootTime) -> bool {
        let runs_guest = match step {
            Step::Migration { action, .. } => action.kind() == ActionKind::Finish,
            other => matches!(other, Step::Start(_)),
        };
        let (link, vm) = (&self.keeper, step.vm());
        let is_unarmed = |report: &FailoverReport| !matches!(report.keeper, None | Some(KeeperStatus::Armed { .. }));
        let is_known_unarmed = is_unarmed(&link.report)
            && self.acked_report.as_ref().is_some_and(|acked| is_unarmed(&acked.failover))
            && self.pending_report.as_ref().is_none_or(|(_, pending)| is_unarmed(&pending.failover));
        let is_guarded = link.guarded_vms.contains(&vm) && link.start_deadline(vm).is_none_or(|end| now < end);
        runs_guest && link.ordered_vms.contains(&vm) && !is_guarded && !is_known_unarmed
    }
}
