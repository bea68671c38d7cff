//! Reports of this host to the leader: a snapshot of the host, and its difference from the last acknowledged one.
//!
//! The first report of a session contains everything, so that the leader's view is correct no matter what it knew before. A
//! change counts as known to the leader only after its acknowledgement.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::condition::Condition;
use berth_model::failover::FailoverReport;
use berth_model::host::{Inventory, Orphan};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::mobility::MigrationReport;
use berth_model::session::{PlacedVm, Report, VmReport};
use berth_model::vm::{DeviceKey, DomainState, Observed, RunEnd, RunStrategy, SeenAddress, StopReason, should_start};
use berth_model::{Timestamp, Uid, VmUid};

use crate::backend::{ObservedDomain, QemuState};
use crate::device::ObservedDevice;
use crate::history::{StepKind, VmProgress};
use crate::journal::{RunState, VmJournal};
use crate::ledger::LedgerEntry;

/// Everything that a host reports about itself.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostSnapshot {
    /// `None` until the hardware was read.
    pub inventory: Option<Arc<Inventory>>,
    /// All conditions of the host, ordered by kind.
    pub conditions: Vec<Condition>,
    /// Image files; `None` before the first scan of the image directory.
    pub images: Option<Arc<BTreeMap<Sha256Digest, ImageOnHost>>>,
    /// `None` before the first scan. Most VMs do not change between snapshots, so they share their reports.
    pub vms: Option<BTreeMap<VmUid, Arc<VmReport>>>,
    /// `None` before the host received its desired set.
    pub orphans: Option<Vec<Orphan>>,
    /// The remembered placements of the orphans.
    pub orphan_placements: Vec<PlacedVm>,
    pub migrations: BTreeMap<Uid, MigrationReport>,
    pub failover: FailoverReport,
}

impl HostSnapshot {
    /// Whether a report of this snapshot is complete, so that missing objects do not exist.
    pub(crate) fn is_complete(&self) -> bool {
        self.inventory.is_some() && self.images.is_some() && self.vms.is_some()
    }

    /// The report that turns `acknowledged` into `self`; `None` if nothing changed or too little is known yet.
    ///
    /// `acknowledged` is `None` at the beginning of a session. `allow_incomplete` permits an incomplete first
    /// report, because a host that cannot scan its domains still has to say so.
    pub fn build_report(&self, number: u64, acknowledged: Option<&Self>, allow_incomplete: bool) -> Option<Report> {
        let whole_before = acknowledged.is_some_and(Self::is_complete);
        if self.is_complete() && !whole_before {
            let nothing = Self::default();
            return Some(Report {
                full: true,
                conditions: Some(self.conditions.clone()),
                failover: Some(self.failover.clone()),
                ..self.diff_since(&nothing, number)
            });
        }
        let Some(acknowledged) = acknowledged else {
            let worth = allow_incomplete && self.inventory.is_some();
            return worth.then(|| self.diff_since(&Self::default(), number));
        };
        let report = self.diff_since(acknowledged, number);
        (report != Report { number, ..Report::default() }).then_some(report)
    }

    fn diff_since(&self, acknowledged: &Self, number: u64) -> Report {
        let Self { inventory, conditions, images, vms, orphans, orphan_placements, migrations, failover } = self;
        let orphans_changed = *orphans != acknowledged.orphans || *orphan_placements != acknowledged.orphan_placements;
        let (no_images, no_vms) = (BTreeMap::new(), BTreeMap::new());
        let (images_now, acknowledged_images) =
            (images.as_deref(), acknowledged.images.as_deref().unwrap_or(&no_images));
        let acknowledged_vms = acknowledged.vms.as_ref().unwrap_or(&no_vms);
        let mut changed_images: Vec<_> = images_now
            .into_iter()
            .flatten()
            .filter(|(digest, observed_domain)| acknowledged_images.get(*digest) != Some(*observed_domain))
            .map(|(digest, observed_domain)| (*digest, Some(observed_domain.clone())))
            .collect();
        if let Some(now) = images_now {
            changed_images.extend(
                acknowledged_images.keys().filter(|digest| !now.contains_key(*digest)).map(|digest| (*digest, None)),
            );
        }
        Report {
            number,
            full: false,
            inventory: inventory.as_deref().filter(|_| *inventory != acknowledged.inventory).cloned(),
            conditions: (*conditions != acknowledged.conditions).then(|| conditions.clone()),
            images: changed_images,
            vms: vms
                .iter()
                .flatten()
                .filter(|(vm, report)| acknowledged_vms.get(*vm) != Some(*report))
                .map(|(vm, report)| (*vm, VmReport::clone(report)))
                .collect(),
            orphans: orphans.clone().filter(|_| orphans_changed),
            orphan_placements: if orphans_changed { orphan_placements.clone() } else { Vec::new() },
            migrations: migrations
                .values()
                .filter(|report| acknowledged.migrations.get(&report.migration) != Some(*report))
                .cloned()
                .collect(),
            failover: (*failover != acknowledged.failover).then(|| failover.clone()),
        }
    }
}

/// Everything that determines the report of one VM.
#[derive(Clone, Debug)]
pub struct VmEvidence<'a> {
    pub entry: &'a LedgerEntry,
    /// Its domain, if the last scan showed one and is not older than the last step.
    pub observed_domain: Option<&'a ObservedDomain>,
    /// Whether the last scan is newer than the last step for this VM.
    pub scan_is_fresh: bool,
    pub journal: &'a VmJournal,
    pub progress: &'a VmProgress,
    /// Reason and message of the plan's note, if there is one.
    pub blocker: Option<(String, String)>,
    /// The report that this one replaces.
    pub previous_report: Option<&'a VmReport>,
    /// Addresses that the guest was seen to use.
    pub addresses: &'a [SeenAddress],
    /// Wall clock, for display.
    pub now: Timestamp,
}

/// Computes the report of one VM.
pub fn build_vm_report(evidence: VmEvidence<'_>) -> VmReport {
    let VmEvidence {
        entry,
        observed_domain,
        scan_is_fresh: fresh,
        journal,
        progress,
        blocker,
        previous_report: before,
        addresses,
        now,
    } = evidence;
    if let LedgerEntry::Absent(absent) = entry
        && journal.gone_stamp == Some(absent.stamp)
    {
        return VmReport::Gone(absent.stamp);
    }
    let before = match before {
        Some(VmReport::Seen(observed)) => Some(observed),
        Some(VmReport::Gone(_)) | None => None,
    };
    let state = reported_state(entry, observed_domain, fresh, journal, progress, before);
    let active = state.is_active();
    let since = match (before.filter(|before| before.state == state), journal.run_state) {
        (Some(before), _) => before.since,
        (None, RunState::Running { since, .. }) if matches!(state, DomainState::Running) => since,
        (None, RunState::Stopped { since, .. }) if !active => since,
        (None, RunState::Never | RunState::Running { .. } | RunState::Stopped { .. }) => now,
    };
    let previous = |pick: fn(&Observed) -> Option<berth_model::vm::Accelerator>| before.and_then(pick);
    let mut degraded = match observed_domain {
        Some(observed_domain) => observed_domain.degraded.clone(),
        None => before.map_or_default(|before| before.degraded.clone()),
    };
    // The previous report may contain the line already.
    let mut add = |line: String| {
        if !degraded.contains(&line) {
            degraded.push(line);
        }
    };
    if let Some(observed_domain) = observed_domain
        && observed_domain.state.is_active()
        && observed_domain.metadata.stamp.epoch < entry.stamp().epoch
        && journal.returned_epoch != Some(entry.stamp().epoch)
    {
        let epoch = observed_domain.metadata.stamp.epoch;
        add(format!("runs on the resources of its earlier placement {epoch} until it is restarted"));
    }
    if let Some(reason) = &progress.repin_error {
        add(format!("it may still run on threads that are reserved for other VMs: {reason}"));
    }
    if let Some(reason) = &progress.tune_error {
        add(format!("the last change of a link or of the limits of its boot disk has failed: {reason}"));
    }
    if let Some(reason) = &progress.cd_error {
        add(format!(
            "the last change of a CD has failed; this host tries again while a drive has another CD: {reason}"
        ));
    }
    if let Some(reason) = &progress.grow_error {
        add(format!(
            "it has fewer CPUs or less memory than requested; this host tries again to add them, and a restart of the VM \
             adds them too: {reason}"
        ));
    }
    let (plug_count, plugged) = reported_devices(entry, observed_domain, fresh, progress, before);
    let is_settled = matches!(state, DomainState::Running | DomainState::Paused);
    VmReport::Seen(Observed {
        epoch: entry.stamp().epoch,
        state,
        accelerator: match observed_domain {
            Some(observed_domain) if active => Some(observed_domain.accelerator),
            None if active => previous(|before| before.accelerator),
            Some(_) | None => None,
        },
        restart_count: journal.last_restart_count,
        reset_count: journal.last_reset_count,
        plug_count,
        plugged,
        last_end: journal.last_end.or_else(|| unseen_single_run(entry, journal)),
        failures: journal.failures,
        trouble: observed_domain
            .and_then(|domain| trouble_of_qemu(domain, progress))
            .or(blocker)
            .or_else(|| lost_pool_text(progress).filter(|_| is_settled).map(|text| ("PoolLost".into(), text)))
            .or_else(|| progress.last_error.clone().filter(|_| !is_settled))
            .or_else(|| progress.hotplug.last_error.clone().filter(|_| is_settled))
            .or_else(|| power_off_warning(entry, observed_domain, journal)),
        degraded,
        addresses: if active { addresses.to_vec() } else { Vec::new() },
        since,
        has_old_qemu: match observed_domain {
            Some(observed_domain) => active && observed_domain.has_old_qemu,
            None => active && before.is_some_and(|before| before.has_old_qemu),
        },
        machine: match observed_domain {
            Some(observed_domain) if active => observed_domain.machine.clone(),
            None if active => before.and_then(|before| before.machine.clone()),
            Some(_) | None => None,
        },
    })
}

/// A run that may have begun under another strategy uses up the strategy `Once`. Unless it is reported, the controller takes a
/// later start that has failed for the first one, and waits for another attempt.
fn unseen_single_run(entry: &LedgerEntry, journal: &VmJournal) -> Option<RunEnd> {
    let is_single = matches!(entry, LedgerEntry::Present(desired) if desired.placed.run == RunStrategy::Once);
    match journal.run_state {
        RunState::Stopped { reason: StopReason::StartFailed, since } if is_single && journal.may_have_run => {
            Some(RunEnd { reason: StopReason::Unknown, at: since })
        }
        RunState::Never | RunState::Running { .. } | RunState::Stopped { .. } => None,
    }
}

/// Reports that a guest did not react to the request to shut down, because it may have lost data.
fn power_off_warning(
    entry: &LedgerEntry,
    observed: Option<&ObservedDomain>,
    journal: &VmJournal,
) -> Option<(String, String)> {
    let LedgerEntry::Present(desired) = entry else { return None };
    let was_requested = desired.power.forced || desired.effective_run_strategy() != RunStrategy::Halted;
    // A domain that shut down by itself reports another reason than one that was ended.
    let was_ended = observed?.state == DomainState::Stopped(StopReason::Asked);
    let ran_until_then = matches!(journal.run_state, RunState::Stopped { reason: StopReason::Asked, .. });
    (was_ended && ran_until_then && !was_requested).then(|| {
        let message = format!(
            "its guest did not shut down within the grace period of {} s, so it was powered off; data that the guest had not \
             written to its disk is lost",
            desired.grace.0 / 1000
        );
        ("PoweredOff".to_owned(), message)
    })
}

/// The number of the last device change that the host received before it scanned the domain, and the devices that the
/// domain had then. The cluster relies on this before it gives a volume, or the addresses of a NIC, to another VM. During a
/// step, the previous values are kept.
fn reported_devices(
    entry: &LedgerEntry,
    observed: Option<&ObservedDomain>,
    fresh: bool,
    progress: &VmProgress,
    before: Option<&Observed>,
) -> (u64, Vec<DeviceKey>) {
    let active = observed.filter(|observed| observed.state.is_active());
    let devices = active.into_iter().flat_map(|observed| &observed.devices).map(ObservedDevice::key);
    if !fresh || devices_may_change(observed, progress) {
        // The count 0 confirms no change. A restored cluster still needs the devices, to keep them from other VMs.
        let (count, mut plugged) =
            before.map_or_else(|| (0, devices.collect()), |before| (before.plug_count, before.plugged.clone()));
        // So it also learns of a volume that a slow step gives to the guest, although the VM should not have it any more.
        let is_desired = |device: &DeviceKey| entry.devices().iter().any(|desired| desired.key() == *device);
        let attaching = progress.hotplug.attaching.iter().filter(|device| device.volume().is_some());
        plugged.extend(attaching.filter(|device| !is_desired(device)));
        plugged.sort_unstable();
        plugged.dedup();
        return (count, plugged);
    }
    let count = match entry {
        LedgerEntry::Present(desired_vm) => desired_vm.plug_count,
        LedgerEntry::Absent(_) => 0,
    };
    (count, devices.collect())
}

/// A QEMU that hangs may be in the middle of taking a device, like one for which a step is in progress.
pub(crate) fn devices_may_change(observed: Option<&ObservedDomain>, progress: &VmProgress) -> bool {
    progress.step_in_progress.is_some() || observed.is_some_and(|observed| observed.qemu == QemuState::Hangs)
}

fn lost_pool_text(progress: &VmProgress) -> Option<String> {
    progress.lost_pool.as_ref().map(|pool| format!("its host cannot use pool {pool}; see 'berth pool show {pool}'"))
}

fn trouble_of_qemu(domain: &ObservedDomain, progress: &VmProgress) -> Option<(String, String)> {
    const ABANDONED: &str = "its guest runs no more, but its QEMU can end only when its disks answer";
    let (reason, text) = match domain.qemu {
        QemuState::Answers => return None,
        QemuState::Hangs => (Observed::HUNG_REASON, "its QEMU does not answer"),
        QemuState::Abandoned { is_locked_out: false } => (Observed::HUNG_REASON, ABANDONED),
        QemuState::Abandoned { is_locked_out: true } => (Observed::LOCKED_OUT_REASON, ABANDONED),
    };
    Some((reason.into(), lost_pool_text(progress).map_or_else(|| text.into(), |cause| format!("{text}: {cause}"))))
}

fn reported_state(
    entry: &LedgerEntry,
    observed: Option<&ObservedDomain>,
    fresh: bool,
    journal: &VmJournal,
    progress: &VmProgress,
    before: Option<&Observed>,
) -> DomainState {
    match progress.step_in_progress {
        Some(StepKind::Starting) => return DomainState::Starting,
        Some(StepKind::Stopping) => return DomainState::Stopping,
        Some(StepKind::Removing) => return DomainState::Stopped(stop_reason(entry, journal)),
        Some(StepKind::PowerControl) => return before.map_or(DomainState::Running, |before| before.state),
        // During such a step, the VM keeps its state.
        Some(StepKind::Updating) | None => {}
    }
    if progress.prepared_domain.is_some() && is_start_pending(entry, journal, progress) {
        return DomainState::Starting;
    }
    if !fresh {
        // Between a step and the next scan, the state during the step is still the best answer.
        // Without one, the journal tells whether a run has begun. A new VM must not look like one whose single run is over.
        let is_new = journal.run_state == RunState::Never && !journal.may_have_run;
        let reason = if is_new { StopReason::NeverStarted } else { StopReason::Unknown };
        return before.map_or(DomainState::Stopped(reason), |before| before.state);
    }
    let is_abandoned = observed.is_some_and(|observed| matches!(observed.qemu, QemuState::Abandoned { .. }));
    match observed.map(|observed| observed.state) {
        Some(DomainState::Starting | DomainState::Running | DomainState::Paused)
            if progress.shutdown_request.is_some() || is_abandoned =>
        {
            DomainState::Stopping
        }
        Some(state @ (DomainState::Starting | DomainState::Running | DomainState::Paused | DomainState::Stopping)) => {
            state
        }
        // QEMU is still there until the next step ends it, so the state is reported as it is.
        Some(DomainState::Panicked) => DomainState::Panicked,
        Some(DomainState::Stopped(_)) | None => DomainState::Stopped(stop_reason(entry, journal)),
    }
}

/// Whether the prepared domain will be started. A scan may have shown meanwhile that the VM already ran.
fn is_start_pending(entry: &LedgerEntry, journal: &VmJournal, progress: &VmProgress) -> bool {
    match entry {
        LedgerEntry::Present(desired_vm) => {
            !desired_vm.power.paused
                && should_start(
                    desired_vm.effective_run_strategy(),
                    desired_vm.placed.restart_count,
                    progress.run_history(journal),
                )
                .is_ok()
        }
        LedgerEntry::Absent(_) => false,
    }
}

fn should_be_stopped(entry: &LedgerEntry) -> bool {
    match entry {
        LedgerEntry::Present(desired_vm) => desired_vm.effective_run_strategy() == RunStrategy::Halted,
        LedgerEntry::Absent(_) => true,
    }
}

fn stop_reason(entry: &LedgerEntry, journal: &VmJournal) -> StopReason {
    let reason = match journal.run_state {
        RunState::Never if journal.may_have_run => StopReason::Unknown,
        RunState::Never => StopReason::NeverStarted,
        RunState::Running { .. } => StopReason::Unknown,
        RunState::Stopped { reason, .. } => reason,
    };
    match reason {
        // A VM that should be stopped and shut down cleanly was asked to, even if an earlier daemon sent the request.
        StopReason::GuestShutdown | StopReason::Unknown if should_be_stopped(entry) => StopReason::Asked,
        StopReason::NeverStarted
        | StopReason::GuestShutdown
        | StopReason::Asked
        | StopReason::Crashed
        | StopReason::StartFailed
        | StopReason::Unknown
        | StopReason::Panicked => reason,
    }
}

#[cfg(test)]
mod tests;
