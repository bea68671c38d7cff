//! Planned shutdown or reboot of the machine: its VMs migrate if they can, the others shut down together, and the leader learns the reason.

use berth_model::condition::{self, Condition, ConditionStatus};
use berth_model::host::Host;
use berth_model::{Millis, VmUid};

use super::{Agent, Output};
use crate::clock::{BootTime, Now};
use crate::ledger::LedgerEntry;

/// Time after the longest grace period in which the end of the last VM is seen, stored and reported.
const REPORT_TIMEOUT: Millis = Millis::seconds(20);

/// If no migration is under way for this time, none will be. It outlasts the pause of a drain after a failed one.
const IDLE_LIMIT: Millis = Millis::seconds(15);

/// The wait for VMs to leave.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastDrain {
    deadline: BootTime,
    last_busy: BootTime,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct HostShutdown {
    /// The machine does not wait any longer for its VMs.
    deadline: BootTime,
    is_done: bool,
}

impl Agent {
    pub(super) fn begin_last_drain(&mut self, limit: Millis, now: Now) {
        if self.last_drain.is_some() || self.host_shutdown.is_some() {
            return;
        }
        if !self.session.is_open() || self.are_all_down() {
            return self.begin_host_shutdown(now);
        }
        self.last_drain = Some(LastDrain { deadline: now.boot.plus(limit), last_busy: now.boot });
        let leaves = Condition {
            kind: Host::LEAVING_CONDITION.into(),
            status: ConditionStatus::True,
            reason: "HostShutdown".into(),
            message: "the machine is about to shut down or reboot, and waits for its VMs to migrate".into(),
            since: now.wall,
        };
        self.has_changes |= condition::set(&mut self.conditions, leaves);
    }

    /// Begins the shutdown when no more VMs leave. Returns when to look again.
    pub(super) fn follow_last_drain(&mut self, now: Now) -> Option<BootTime> {
        let mut drain = self.last_drain.take()?;
        let migrates = |entry: &LedgerEntry| matches!(entry, LedgerEntry::Present(vm) if vm.migration.is_some());
        if self.ledger.entries().values().any(migrates) {
            drain.last_busy = now.boot;
        }
        let end = drain.deadline.min(drain.last_busy.plus(IDLE_LIMIT));
        if now.boot < end && !self.are_all_down() {
            self.last_drain = Some(drain);
            return Some(end);
        }
        self.begin_host_shutdown(now);
        None
    }

    fn are_all_down(&self) -> bool {
        self.ledger.entries().keys().all(|vm| self.is_certainly_down(*vm))
    }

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
            kind: Host::SHUTDOWN_CONDITION.into(),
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
        let is_down = self.are_all_down();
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
