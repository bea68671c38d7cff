//! Planned shutdown or reboot of the machine: its VMs shut down together, and the leader learns the reason.

use berth_model::condition::{self, Condition, ConditionStatus};
use berth_model::{Millis, VmUid};

use super::{Agent, Output};
use crate::clock::{BootTime, Now};
use crate::ledger::LedgerEntry;

/// Time after the longest grace period in which the end of the last VM is seen, stored and reported.
const REPORT_TIMEOUT: Millis = Millis::seconds(20);

#[derive(Clone, Copy, Debug)]
pub(super) struct HostShutdown {
    /// The machine does not wait any longer for its VMs.
    deadline: BootTime,
    is_done: bool,
}

impl Agent {
    pub(super) fn begin_host_shutdown(&mut self, now: Now) {
        if self.host_shutdown.is_some() {
            return;
        }
        let graces = self.ledger.entries().values().map(|entry| match entry {
            LedgerEntry::Present(desired_vm) => desired_vm.grace,
            LedgerEntry::Absent(_) => Millis(0),
        });
        let longest = graces.max().unwrap_or_default();
        self.host_shutdown =
            Some(HostShutdown { deadline: now.boot.plus(longest).plus(REPORT_TIMEOUT), is_done: false });
        let shuts_down = Condition {
            kind: "ShuttingDown".into(),
            status: ConditionStatus::True,
            reason: "HostShutdown".into(),
            message: "the machine is shutting down or rebooting; its VMs start again when it is back".into(),
            since: now.wall,
        };
        condition::set(&mut self.conditions, shuts_down);
        self.replan_all();
    }

    /// Says once that no VM runs any more and the leader knows it. Returns the deadline until then.
    pub(super) fn finish_host_shutdown(&mut self, now: Now, outputs: &mut Vec<Output>) -> Option<BootTime> {
        let HostShutdown { deadline, is_done: false } = self.host_shutdown? else { return None };
        let is_down = self.ledger.entries().keys().all(|vm| self.is_certainly_down(*vm));
        let is_reported = !self.session.is_open() || (self.pending_report.is_none() && !self.has_changes);
        if now.boot < deadline && !(is_down && is_reported && self.is_idle()) {
            return Some(deadline);
        }
        self.host_shutdown = Some(HostShutdown { deadline, is_done: true });
        outputs.push(Output::VmsShutDown);
        None
    }

    fn is_certainly_down(&self, vm: VmUid) -> bool {
        self.scans.latest.as_ref().is_some_and(|scan| {
            let is_fresh = self.progress.get(&vm).is_none_or(|progress| scan.number > progress.last_stale_scan);
            is_fresh && scan.domains.get(&vm).is_none_or(|domain| !domain.state.is_active())
        })
    }
}
