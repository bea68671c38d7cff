//! What the daemon did since it started: steps in progress, requests to guests and their times.
//!
//! This is lost when the daemon stops, and that is harmless: every step may be repeated, and scans show the state again.

use std::collections::BTreeMap;

use berth_model::vm::{DomainState, RunHistory, RunStrategy, should_start};
use berth_model::{Millis, Stamp, Uid, VmUid, VolumeUid};

use crate::backend::ObservedDomain;
use crate::clock::BootTime;
use crate::hotplug::{HotplugState, RepeatedRequest};
use crate::journal::{VmJournal, backoff};
use crate::ledger::LedgerEntry;
use crate::migration::MigrationJournal;
use crate::step::{DomainSpec, Step};

/// Kind of a step in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StepKind {
    /// [`Step::Prepare`] or [`Step::Start`].
    Starting,
    /// [`Step::Shutdown`] or [`Step::ForceOff`].
    Stopping,
    /// [`Step::Repin`], [`Step::ReadBack`], [`Step::Plug`], [`Step::Unplug`], [`Step::Adjust`],
    /// [`Step::ChangeCd`], [`Step::Tune`], [`Step::Grow`] or [`Step::Migration`].
    Updating,
    /// Only [`Step::Remove`]: definition and files are being deleted.
    Removing,
    /// [`Step::Pause`], [`Step::Resume`] or [`Step::Reset`].
    PowerControl,
}

impl StepKind {
    pub const fn of(step: &Step) -> Self {
        match step {
            Step::Prepare(_) | Step::Start(_) => Self::Starting,
            Step::Shutdown(_) | Step::ForceOff(_) => Self::Stopping,
            Step::Repin { .. }
            | Step::ReadBack(_)
            | Step::Plug { .. }
            | Step::Unplug { .. }
            | Step::Adjust { .. }
            | Step::ChangeCd { .. }
            | Step::Tune { .. }
            | Step::Grow { .. }
            | Step::Migration { .. } => Self::Updating,
            Step::Remove { .. } => Self::Removing,
            Step::Pause(_) | Step::Resume { .. } | Step::Reset { .. } => Self::PowerControl,
        }
    }
}

/// What the daemon did for one VM since it started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VmProgress {
    /// The step in progress; there is never a second one.
    pub step_in_progress: Option<StepKind>,
    /// Scans up to this number began before the last step ended, so they may be outdated.
    pub last_stale_scan: u64,
    /// When the guest was asked to shut down, while that is still desired.
    pub shutdown_request: Option<RepeatedRequest>,
    /// Whether this daemon recorded the pending start as begun, so that it may still execute it.
    pub start_recorded: bool,
    /// Whether the next stop of the VM is caused by this host.
    pub stop_requested: bool,
    /// The domain that was prepared for the next start.
    pub prepared_domain: Option<Box<DomainSpec>>,
    /// Stamp of the `Absent` entry for which the VM was removed.
    pub removed_stamp: Option<Stamp>,
    /// Result of the latest check for leftovers; `None` if there was none since the last step.
    pub has_leftovers: Option<bool>,
    /// Whether a check for leftovers is in progress.
    pub checking_leftovers: bool,
    /// Consecutive failed steps. Failed starts are counted in the journal.
    pub failed_steps: u32,
    /// No step before this time, because of `failed_steps`.
    pub next_try: Option<BootTime>,
    /// Reason and message of the last failed step.
    pub last_error: Option<(String, String)>,
    /// Why the VM could not be moved to other threads, while it runs and should move.
    pub repin_error: Option<String>,
    /// Why the VM could not get all CPUs and memory that it should have, while it runs.
    pub grow_error: Option<String>,
    /// Why the last change of a CD has failed, while the VM runs.
    pub cd_error: Option<String>,
    /// Why the last [`Step::Tune`] has failed.
    pub tune_error: Option<String>,
    /// State of attaching and detaching devices, while the VM runs.
    pub hotplug: HotplugState,
    /// Set while the guest is paused because a request to a disk has failed.
    pub disk_fault: Option<DiskFault>,
    /// A pool of the VM that this host cannot use.
    pub lost_pool: Option<berth_model::Name>,
}

/// Why QEMU has paused a guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskFault {
    /// The boot disk has the UID of the VM.
    pub volume: VolumeUid,
    pub cause: DiskFaultCause,
    /// Whether the request is worth another try.
    pub may_retry: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFaultCause {
    NoSpace,
    /// Any other error, such as a lost connection to the storage.
    IoError,
    /// An NFS server has revoked the locks of the guest's QEMU, and the host has failed to take them again.
    LostLocks,
}

/// Longest delay after consecutive failed steps. It is short, so that a VM is stopped or removed soon.
const MAX_STEP_BACKOFF: Millis = Millis::seconds(30);

impl VmProgress {
    /// The history of the VM's runs. A start that this daemon recorded as begun does not count yet: it may still be
    /// executed.
    pub(crate) fn run_history(&self, journal: &VmJournal) -> RunHistory {
        RunHistory { has_started: journal.may_have_run && !self.start_recorded, ..journal.run_history() }
    }

    /// Records a failed step other than a start, or leftovers after a removal. The delay grows with each failure.
    pub(crate) fn record_failure(&mut self, now: BootTime) {
        self.failed_steps = self.failed_steps.saturating_add(1);
        self.next_try = Some(now.plus(backoff(self.failed_steps).min(MAX_STEP_BACKOFF)));
    }

    /// Call this when the VM's entry changed: earlier errors neither delay the next step nor are they reported.
    pub(crate) fn reset_errors(&mut self) {
        self.failed_steps = 0;
        self.next_try = None;
        self.last_error = None;
    }

    /// Processes the domain from a scan that is not older than the last step. While the host shuts down, no VM should run.
    pub(crate) fn observe(
        &mut self,
        entry: &LedgerEntry,
        domain: Option<&ObservedDomain>,
        journal: &VmJournal,
        host_shuts_down: bool,
    ) {
        let active = domain.filter(|domain| domain.state.is_active());
        let (should_run, may_run) = match entry {
            LedgerEntry::Present(desired_vm) => (desired_vm.effective_run_strategy() != RunStrategy::Halted, true),
            LedgerEntry::Absent(_) => (false, false),
        };
        if active.is_none_or(|domain| domain.state != DomainState::Paused) {
            self.disk_fault = None;
        }
        match active {
            Some(domain) => {
                self.removed_stamp = None;
                if may_run {
                    self.prepared_domain = None;
                }
                self.hotplug.observe(&entry.devices(), &domain.devices);
                if should_run && !host_shuts_down && !entry.should_shut_down(domain.metadata.restart_count) {
                    self.shutdown_request = None;
                    self.stop_requested = false;
                    self.last_error = None;
                }
            }
            None => {
                self.shutdown_request = None;
                self.repin_error = None;
                self.grow_error = None;
                self.cd_error = None;
                self.tune_error = None;
                self.hotplug = HotplugState::default();
                if let LedgerEntry::Present(desired_vm) = entry
                    && should_start(
                        desired_vm.effective_run_strategy(),
                        desired_vm.placed.restart_count,
                        journal.run_history(),
                    )
                    .is_err()
                {
                    self.last_error = None;
                }
            }
        }
    }
}

/// Everything that the host remembers about its VMs.
#[derive(Clone, Copy, Debug)]
pub struct History<'a> {
    /// Survives a restart of the daemon.
    pub journals: &'a BTreeMap<VmUid, VmJournal>,
    /// Survives a restart of the daemon.
    pub migrations: &'a BTreeMap<Uid, MigrationJournal>,
    /// Does not survive a restart of the daemon.
    pub progress: &'a BTreeMap<VmUid, VmProgress>,
}
