//! Results of scans and of checks for leftovers of removed VMs.

use std::collections::BTreeSet;

use berth_model::condition::{self, Condition, ConditionStatus};
use berth_model::host::Host;
use berth_model::vm::DomainState;
use berth_model::{Millis, Timestamp, VmUid};

use super::{Agent, error_summary};
use crate::backend::{BackendError, ObservedDomain};
use crate::clock::Now;
use crate::device::ObservedDevice;
use crate::journal::VmJournal;
use crate::ledger::LedgerEntry;
use crate::plan::Scan;

/// Interval of scans when nothing happens. Events may be lost, a scan is not.
const SCAN_INTERVAL: Millis = Millis::seconds(10);
/// Delay of the next scan after a failed one.
const SCAN_RETRY_DELAY: Millis = Millis::seconds(2);

impl Agent {
    /// Processes the result of a scan, unless it is not the latest one.
    pub(super) fn handle_scan_result(
        &mut self,
        number: u64,
        result: Result<Vec<ObservedDomain>, BackendError>,
        now: Now,
    ) {
        if !self.scans.in_progress || number != self.scans.last_started {
            return;
        }
        self.scans.in_progress = false;
        self.scans.has_finished_any = true;
        let observed = match result {
            Ok(observed) => observed,
            Err(error) => {
                self.scans.last_successful = self.scans.latest.take().or_else(|| self.scans.last_successful.take());
                self.replan_all();
                self.scans.next_at = now.boot.plus(SCAN_RETRY_DELAY);
                let (_, message) = error_summary(&error);
                self.set_scan_condition(ConditionStatus::False, "ScanFailed", message, now.wall);
                return;
            }
        };
        (self.scans.next_at, self.scans.last_successful) = (now.boot.plus(SCAN_INTERVAL), None);
        self.set_scan_condition(
            ConditionStatus::True,
            "Scanned",
            "all domains of this host were scanned".into(),
            now.wall,
        );
        let (cluster, is_first) = (self.ledger.cluster().map(|(cluster, ..)| cluster), self.scans.latest.is_none());
        let mut scan = self.scans.latest.take().unwrap_or_else(|| Scan::new(number, cluster, Vec::new()));
        let changed = scan.update(number, cluster, observed);
        // A scan tells nothing new about other VMs, and a host has hundreds. Failures are forgotten as time passes.
        let failed = self.ledger.journals().iter().filter(|(_, journal)| journal.failures > 0).map(|(vm, _)| vm);
        let mut vms: BTreeSet<VmUid> = changed.keys().chain(self.vms_to_plan.keys()).chain(failed).copied().collect();
        if is_first {
            vms.extend(self.ledger.entries().keys());
        }
        debug_assert!(
            self.ledger.entries().keys().filter(|vm| !vms.contains(vm)).all(|vm| {
                self.journal_after_scan(*vm, &scan, now).is_none_or(|journal| journal == self.ledger.journal(*vm))
            }),
            "the scan changes the journal of a VM that is left out"
        );
        for vm in vms {
            self.observe_domain(vm, &scan, is_first || changed.contains_key(&vm), now);
        }
        let (entries, in_flight) = (self.ledger.entries(), &self.in_flight_steps);
        self.progress.retain(|vm, progress| {
            entries.contains_key(vm) || in_flight.contains_key(vm) || number <= progress.last_stale_scan
        });
        let pairs = || changed.iter().map(|(vm, before)| (before.as_ref(), scan.domains.get(vm)));
        // A guest that stopped or released a NIC leaves a tap behind. Before the first scan, nobody knows which guests did.
        if is_first || pairs().any(|(before, after)| has_released_nic(before, after)) {
            self.tap_changes.add([]);
        }
        let is_pinned =
            |domain: Option<&ObservedDomain>| domain.is_some_and(|observed| !observed.pinned_threads.is_empty());
        if is_first || pairs().any(|(before, after)| is_pinned(before) || is_pinned(after)) {
            self.invalidate_shared_cpus();
        }
        if is_first || changed.keys().any(|vm| !self.ledger.entries().contains_key(vm)) {
            self.unlisted_domains = None;
        }
        self.scans.latest = Some(scan);
    }

    /// Only a scan tells the journal that a domain has run. Without one, an adopted orphan that has stopped would count as
    /// never started, and a VM that runs once would run again.
    pub(super) fn await_scan_of_adopted_domain(&mut self, vm: VmUid) {
        let domain = self.scans.latest.as_ref().and_then(|scan| scan.domains.get(&vm));
        if domain.is_some_and(|domain| !domain.state.is_active()) && !self.ledger.journals().contains_key(&vm) {
            self.progress.entry(vm).or_default().last_stale_scan = self.scans.last_started;
            self.scans.is_due = true;
        }
    }

    /// Takes what a scan shows of one VM into its journal and progress.
    fn observe_domain(&mut self, vm: VmUid, scan: &Scan, has_changed: bool, now: Now) {
        let Some(entry) = self.ledger.entries().get(&vm) else { return };
        let is_settled = !self.vms_to_plan.contains_key(&vm);
        let Some(journal) = self.journal_after_scan(vm, scan, now) else {
            if is_settled && has_changed {
                self.vms_to_plan.insert(vm, false);
            }
            return;
        };
        if is_settled && !has_changed && self.ledger.journals().get(&vm) == Some(&journal) {
            return;
        }
        self.vms_to_plan.insert(vm, true);
        let progress = self.progress.entry(vm).or_default();
        progress.observe(entry, scan.domains.get(&vm), &journal, self.host_shutdown.is_some());
        self.ledger.set_journal(vm, journal);
    }

    /// `None` if the scan may be outdated, because it began before the last step of the VM ended.
    fn journal_after_scan(&self, vm: VmUid, scan: &Scan, now: Now) -> Option<VmJournal> {
        let (progress, domain) = (self.progress.get(&vm), scan.domains.get(&vm));
        if progress.is_some_and(|progress_entry| {
            progress_entry.step_in_progress.is_some() || scan.number <= progress_entry.last_stale_scan
        }) {
            return None;
        }
        if self.ledger.entries().get(&vm).is_some_and(|entry| self.is_awaited(entry)) {
            return Some(self.ledger.journal(vm));
        }
        let stop_requested = progress.is_some_and(|progress| progress.stop_requested);
        let mut journal = self.ledger.journal(vm).after_scan(domain, stop_requested, now);
        if let Some(LedgerEntry::Present(desired_vm)) = self.ledger.entries().get(&vm)
            && !desired_vm.power.paused
            && domain.is_some_and(|domain| domain.state == DomainState::Running)
        {
            // The domain was resumed, by this host or by someone else.
            journal.last_resume_count = desired_vm.power.resume_count;
        }
        Some(journal)
    }

    /// Processes the result of a check for leftovers.
    pub(super) fn handle_leftovers_result(&mut self, vm: VmUid, result: Result<bool, BackendError>, now: Now) {
        let Some(progress) = self.progress.get_mut(&vm).filter(|progress| progress.checking_leftovers) else { return };
        progress.checking_leftovers = false;
        match result {
            Ok(left) => {
                progress.has_leftovers = Some(left);
                if left {
                    progress.last_error = Some((
                        "NotRemoved".into(),
                        "parts of the VM are still on the host after its removal; the host tries again".into(),
                    ));
                    progress.record_failure(now.boot);
                } else {
                    progress.failed_steps = 0;
                }
            }
            Err(error) => {
                progress.last_error = Some(error_summary(&error));
                progress.record_failure(now.boot);
            }
        }
    }

    fn set_scan_condition(&mut self, status: ConditionStatus, reason: &str, message: String, since: Timestamp) {
        let (kind, reason) = (Host::SCAN_CONDITION.into(), reason.into());
        self.has_changes |= condition::set(&mut self.conditions, Condition { kind, status, reason, message, since });
    }
}

/// Whether a running guest had a NIC that it no longer uses.
fn has_released_nic(before: Option<&ObservedDomain>, after: Option<&ObservedDomain>) -> bool {
    let [before, after] = [before, after]
        .map(|domain| domain.filter(|domain| domain.state.is_active()).map_or(&[][..], |domain| &domain.devices));
    before.iter().any(|device| matches!(device, ObservedDevice::Nic(_)) && !after.contains(device))
}
