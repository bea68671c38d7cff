//! Effects of a finished or failed step on its VM.

use std::collections::BTreeMap;

use berth_model::vm::DeviceKey;
use berth_model::{VmUid, VolumeUid};

use super::{Agent, InFlightStep, LogEvent, Output, StepResult, error_summary};
use crate::backend::BackendError;
use crate::clock::Now;
use crate::device::Device;
use crate::history::VmProgress;
use crate::hotplug::{RepeatedRequest, grows_while_running};
use crate::journal::VmJournal;
use crate::ledger::LedgerEntry;
use crate::step::Step;

fn index_by_key(devices: impl Iterator<Item = Device>) -> BTreeMap<DeviceKey, Device> {
    devices.map(|device| (device.key(), device)).collect()
}

/// The locks of a dead host end without notice, so the delay between starts stays at a few seconds.
const MAX_FAILURES_BY_LOCKS: u32 = 2;

impl Agent {
    pub(super) fn handle_step_result(&mut self, vm: VmUid, outcome: &StepResult, now: Now, outputs: &mut Vec<Output>) {
        let Some(InFlightStep { step, stamp }) = self.in_flight_steps.remove(&vm) else { return };
        if self.ledger.entries().contains_key(&vm) {
            self.vms_to_plan.insert(vm, false);
        }
        if let Step::Migration { migration, action, .. } = &step {
            self.record_action_result(*migration, action.kind(), outcome, now);
        }
        // The VM was given to this host again during its removal, which has taken the taps that it got meanwhile.
        if let (Step::Remove { .. }, Some(LedgerEntry::Present(_))) = (&step, self.ledger.entries().get(&vm)) {
            self.tap_changes.add([vm]);
        }
        let progress = self.progress.entry(vm).or_default();
        if let (Step::Shutdown(_), Some(shutdown)) = (&step, &mut progress.shutdown_request) {
            // The grace period counts from when the guest could first receive the request, not from when the step was
            // queued.
            let first = if shutdown.first == shutdown.last { now.boot } else { shutdown.first };
            *shutdown = RepeatedRequest { first, last: now.boot };
        }
        progress.step_in_progress = None;
        progress.has_leftovers = None;
        if !matches!((&step, outcome), (Step::Prepare(_), StepResult::Done)) {
            progress.last_stale_scan = self.scans.last_started;
            // All VMs are moved together, and one scan shows them all.
            let is_repin = |step: &Step| matches!(step, Step::Repin { .. });
            if is_repin(&step) && self.in_flight_steps.values().any(|other| is_repin(&other.step)) {
                self.scans.schedule_soon(now);
            } else {
                self.scans.is_due = true;
            }
        }
        match outcome {
            StepResult::Expired => self.record_cancelled_start(vm, now),
            StepResult::Done => {
                progress.failed_steps = 0;
                progress.next_try = None;
                match step {
                    Step::Prepare(domain) => progress.prepared_domain = Some(domain),
                    Step::Start(domain) => {
                        *progress = VmProgress { last_stale_scan: progress.last_stale_scan, ..VmProgress::default() };
                        let is_final = |volume| !grows_while_running(volume, &domain.locations);
                        let applied = domain.devices.iter().filter(|device| device.key().volume().is_none_or(is_final));
                        progress.hotplug.applied_settings = index_by_key(applied.cloned());
                        progress.hotplug.boot_size = is_final(VolumeUid(vm.0)).then_some(domain.disk_size);
                        let mut journal = self.ledger.journal(vm).after_start(domain.metadata.restart_count, now);
                        if let Some(LedgerEntry::Present(desired_vm)) = self.ledger.entries().get(&vm) {
                            // These requests were meant for an earlier run.
                            journal.last_resume_count = desired_vm.power.resume_count;
                            journal.last_reset_count = desired_vm.power.reset_count;
                        }
                        self.ledger.set_journal(vm, journal);
                    }
                    Step::Remove { .. } => {
                        progress.removed_stamp = Some(stamp);
                        progress.last_error = None;
                    }
                    Step::ForceOff(_) | Step::Pause(_) => progress.last_error = None,
                    Step::Resume { resume_count: count, .. } => {
                        progress.last_error = None;
                        let journal = VmJournal { last_resume_count: count, ..self.ledger.journal(vm) };
                        self.ledger.set_journal(vm, journal);
                    }
                    Step::Reset { reset_count: count, .. } => {
                        progress.last_error = None;
                        let journal = VmJournal { last_reset_count: count, ..self.ledger.journal(vm) };
                        self.ledger.set_journal(vm, journal);
                    }
                    Step::Repin { .. } => progress.repin_error = None,
                    Step::Grow { .. } => progress.grow_error = None,
                    Step::ChangeCd { .. } => progress.cd_error = None,
                    Step::Tune { .. } => progress.tune_error = None,
                    Step::Plug { device, locations, .. } => {
                        progress.hotplug.last_error = None;
                        if device.key().volume().is_none_or(|volume| !grows_while_running(volume, &locations)) {
                            progress.hotplug.applied_settings.insert(device.key(), *device);
                        }
                    }
                    Step::Adjust { devices, boot_size, .. } => {
                        progress.hotplug.boot_size = boot_size.or(progress.hotplug.boot_size);
                        progress.hotplug.last_error = None;
                        progress.hotplug.applied_settings.extend(index_by_key(devices.into_iter()));
                    }
                    Step::Shutdown(_) | Step::ReadBack(_) | Step::Unplug { .. } | Step::Migration { .. } => {}
                }
            }
            StepResult::Failed(error) => {
                progress.prepared_domain = None;
                match &step {
                    // The VM continues to run on its old threads.
                    Step::Repin { .. } => progress.repin_error = Some(error.to_string()),
                    Step::Grow { .. } => progress.grow_error = Some(error.to_string()),
                    Step::ChangeCd { .. } => progress.cd_error = Some(error.to_string()),
                    Step::Tune { .. } => progress.tune_error = Some(error.to_string()),
                    // The domain itself shows that the check is still missing, and a migration reports its own errors.
                    Step::ReadBack(_) | Step::Migration { .. } => {}
                    Step::Plug { .. } | Step::Unplug { .. } | Step::Adjust { .. } => {
                        progress.hotplug.last_error = Some(error_summary(error));
                    }
                    Step::Prepare(_)
                    | Step::Start(_)
                    | Step::Shutdown(_)
                    | Step::ForceOff(_)
                    | Step::Pause(_)
                    | Step::Resume { .. }
                    | Step::Reset { .. }
                    | Step::Remove { .. } => progress.last_error = Some(error_summary(error)),
                }
                let known_to_have_failed = match error {
                    BackendError::Failed { .. } => true,
                    BackendError::Unreachable { .. } => false,
                };
                match step {
                    Step::Prepare(_) | Step::Start(_) if known_to_have_failed => {
                        let mut journal = self.ledger.journal(vm);
                        if error.is_about_lock() {
                            journal.failures = journal.failures.min(MAX_FAILURES_BY_LOCKS);
                        }
                        let journal = journal.after_failed_start(now);
                        self.ledger.set_journal(vm, journal);
                        self.record_cancelled_start(vm, now);
                    }
                    // The request is repeated anyway, and the grace period continues. A migration has its own delays.
                    Step::Shutdown(_) | Step::Migration { .. } => {}
                    Step::Start(_) => {
                        // It is unknown whether the VM was started, so it counts as started.
                        progress.start_recorded = false;
                        progress.record_failure(now.boot);
                    }
                    Step::Prepare(_)
                    | Step::ForceOff(_)
                    | Step::Repin { .. }
                    | Step::ReadBack(_)
                    | Step::Plug { .. }
                    | Step::Unplug { .. }
                    | Step::Adjust { .. }
                    | Step::ChangeCd { .. }
                    | Step::Tune { .. }
                    | Step::Grow { .. }
                    | Step::Pause(_)
                    | Step::Resume { .. }
                    | Step::Reset { .. }
                    | Step::Remove { .. } => progress.record_failure(now.boot),
                }
                let (step, error) = (step.name(), error.to_string());
                outputs.push(Output::Log(LogEvent::StepFailed { vm, step, error }));
            }
        }
    }

    /// Call this when a start that was recorded as begun did certainly not happen.
    fn record_cancelled_start(&mut self, vm: VmUid, now: Now) {
        if self.progress.get_mut(&vm).is_some_and(|progress| std::mem::take(&mut progress.start_recorded)) {
            let journal = self.ledger.journal(vm).after_cancelled_start(now);
            self.ledger.set_journal(vm, journal);
        }
    }
}
