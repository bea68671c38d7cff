//! Keeps out of the state what hosts up to release 0.3 guess about VMs while they cannot scan libvirt.
//!
//! They report such a VM as stopped for an unknown reason, which looks like the end of a single run.

use berth_model::ConditionStatus;
use berth_model::host::Host;
use berth_model::session::{Report, VmReport};
use berth_model::vm::{DomainState, StopReason};

#[derive(Debug, Default)]
pub(super) struct Guesses {
    is_scan_failing: bool,
    has_removed_any: bool,
}

impl Guesses {
    pub(super) fn remove_from(&mut self, report: &mut Report) {
        if let Some(conditions) = &report.conditions {
            let scan = conditions.iter().find(|condition| condition.kind == Host::SCAN_CONDITION);
            self.is_scan_failing = scan.is_some_and(|scan| scan.status == ConditionStatus::False);
        }
        if self.is_scan_failing {
            let count = report.vms.len();
            report.vms.retain(|(_, vm)| !is_guess(vm));
            self.has_removed_any |= report.vms.len() < count;
        }
    }

    /// Whether the host knows better now. It reports only changes, so it would not repeat a guess that was right.
    pub(super) const fn needs_full_report(&self) -> bool {
        self.has_removed_any && !self.is_scan_failing
    }
}

fn is_guess(report: &VmReport) -> bool {
    match report {
        VmReport::Seen(seen) => seen.state == DomainState::Stopped(StopReason::Unknown) && seen.last_end.is_none(),
        VmReport::Gone(_) => false,
    }
}
