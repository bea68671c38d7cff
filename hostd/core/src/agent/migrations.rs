//! Applies the decisions about migrations, and processes their events.

use std::collections::BTreeMap;

use berth_model::mobility::{MigrationReport, MigrationRole};
use berth_model::session::DesiredVm;
use berth_model::vm::Observed;
use berth_model::{Name, Uid, VmUid};

use super::{Agent, LogEvent, Output, StepResult, earliest};
use crate::clock::{BootTime, Now};
use crate::journal::VmJournal;
use crate::ledger::LedgerEntry;
use crate::migration::{
    self, ActionKind, Case, Decision, MigrationEvent, MigrationJournal, MigrationProgress, Sighting, Stage,
};
use crate::plan;
use crate::step::Step;

const UNKNOWN_MIGRATION: &str = "the controllers and this host have lost a migration after which the guest may run on another \
                                 host; look for an orphan, or stop the VM and start it again";

/// What the migrations need once the ledger is on disk.
#[derive(Debug, Default)]
pub(super) struct MigrationPlan {
    /// At most one for each VM.
    pub(super) steps: Vec<Step>,
    pub(super) wake_at: Option<BootTime>,
}

impl Agent {
    /// Brings each migration to the stage that is due. It runs before the ledger is written, so that an order and the stage
    /// that follows from it need only one write: the guest may be paused.
    pub(super) fn advance_migrations(&mut self, now: Now, outputs: &mut Vec<Output>) -> MigrationPlan {
        loop {
            let (mut plan, mut has_advanced) = (MigrationPlan::default(), false);
            let migrations: Vec<_> = self.ledger.migrations().iter().map(|(uid, journal)| (*uid, journal.vm)).collect();
            for (migration, vm) in migrations {
                if self.ledger.entries().contains_key(&vm) {
                    self.vms_to_plan.insert(vm, false);
                }
                self.observe_migration(migration, vm);
                let step = match self.decide_migration(migration, now) {
                    Decision::Wait(until) => {
                        plan.wake_at = earliest(plan.wake_at, until);
                        None
                    }
                    Decision::Enter(stage) => {
                        self.enter_stage(migration, stage, now, outputs);
                        has_advanced = true;
                        None
                    }
                    Decision::Forget => {
                        self.ledger.forget_migration(migration);
                        self.migration_progress.remove(&migration);
                        has_advanced = true;
                        None
                    }
                    Decision::Execute(action) => Some(Step::Migration { vm, migration, action: Box::new(action) }),
                    Decision::ForceOff => match self.progress.get(&vm).and_then(|progress| progress.next_try) {
                        Some(next_try) if now.boot < next_try => {
                            plan.wake_at = earliest(plan.wake_at, Some(next_try));
                            None
                        }
                        Some(_) | None => Some(Step::ForceOff(vm)),
                    },
                };
                if plan.steps.iter().all(|other| other.vm() != vm) {
                    plan.steps.extend(step);
                }
            }
            if !has_advanced {
                return plan;
            }
            // The reported placements of orphans depend on the stages.
            self.has_changes = true;
        }
    }

    /// Begins the journal for the order of a VM, unless it has one.
    pub(super) fn begin_migration(&mut self, vm: VmUid) {
        if let Some(LedgerEntry::Present(desired_vm)) = self.ledger.entries().get(&vm)
            && let Some(order) = &desired_vm.migration
            && !self.ledger.migrations().contains_key(&order.migration)
        {
            let journal = MigrationJournal::begin(desired_vm, order);
            self.migration_progress.insert(journal.migration, MigrationProgress::new(journal.figures));
            self.ledger.set_migration(journal);
        }
    }

    /// Takes notes that later decisions and reports need.
    fn observe_migration(&mut self, migration: Uid, vm: VmUid) {
        let is_active = matches!(self.sighting(vm), Sighting::Active(_));
        let Some(journal) = self.ledger.migrations().get(&migration) else { return };
        let Some(progress) = self.migration_progress.get_mut(&migration) else { return };
        progress.has_seen_domain |= is_active && journal.stage == Stage::Ready;
        if let Some(LedgerEntry::Present(desired_vm)) = self.ledger.entries().get(&vm)
            && matches!(journal.stage, Stage::Staying { .. } | Stage::Stayed { .. })
            && desired_vm.stamp.epoch != journal.stamp.epoch
        {
            let returned_epoch = Some(desired_vm.stamp.epoch);
            self.ledger.set_journal(vm, VmJournal { returned_epoch, ..self.ledger.journal(vm) });
        }
    }

    fn sighting(&self, vm: VmUid) -> Sighting<'_> {
        let Some(scan) = &self.scans.latest else { return Sighting::Unknown };
        let is_stale = self.progress.get(&vm).is_some_and(|progress| scan.number <= progress.last_stale_scan);
        if is_stale || self.in_flight_steps.contains_key(&vm) {
            return Sighting::Unknown;
        }
        scan.domains.get(&vm).filter(|domain| domain.state.is_active()).map_or(Sighting::Inactive, Sighting::Active)
    }

    fn decide_migration(&self, migration: Uid, now: Now) -> Decision {
        let (Some(journal), Some(progress)) =
            (self.ledger.migrations().get(&migration), self.migration_progress.get(&migration))
        else {
            return Decision::Wait(None);
        };
        let vm = journal.vm;
        let others = self.ledger.migrations_of(vm).filter(|other| other.migration != migration);
        let case = Case {
            journal,
            progress,
            entry: self.ledger.entries().get(&vm),
            orphaned: self.ledger.orphaned().get(&vm),
            domain: self.sighting(vm),
            locations: self.storage.get(&vm).map(|storage| &storage.locations),
            earlier_stage: others.map(|other| &other.stage).find(|stage| stage.controls_domain()),
            is_step_in_progress: self.in_flight_steps.contains_key(&vm),
            has_start_lease: self.session.start_lease().expiry_if_valid(now.boot).is_some(),
            host_shuts_down: self.host_shutdown.is_some(),
            daemon_started_at: self.started_at,
            now: now.boot,
        };
        migration::decide(
            &case,
            || plan::departure(vm, &self.desired(), &self.observed(), &self.history(), now),
            || plan::arrival(vm, &self.desired(), &self.observed(), &self.history(), now),
        )
    }

    fn enter_stage(&mut self, migration: Uid, stage: Stage, now: Now, outputs: &mut Vec<Output>) {
        let Some(journal) = self.ledger.migrations().get(&migration).cloned() else { return };
        let vm = journal.vm;
        // The VM's journal is written first, so that a stage on disk implies it.
        match (&stage, self.ledger.entries().get(&vm)) {
            (Stage::Ready, Some(LedgerEntry::Present(desired_vm))) => {
                // The source sends only when it has executed these requests.
                let counted = VmJournal {
                    last_restart_count: desired_vm.placed.restart_count,
                    last_resume_count: desired_vm.power.resume_count,
                    last_reset_count: desired_vm.power.reset_count,
                    may_have_run: true,
                    ..VmJournal::default()
                };
                self.ledger.set_journal(vm, counted);
            }
            (Stage::Arrived | Stage::Lost { .. }, _) => {
                let domain = self.scans.latest.as_ref().and_then(|scan| scan.domains.get(&vm));
                self.ledger.set_journal(vm, self.ledger.journal(vm).after_arrival(journal.running_since, domain, now));
            }
            _ => {}
        }
        let Some(progress) = self.migration_progress.get_mut(&migration) else { return };
        progress.stage_since = Some(now.boot);
        outputs.push(Output::Log(LogEvent::MigrationAdvanced { vm, migration, stage: stage.clone() }));
        self.ledger.set_migration(MigrationJournal { stage, figures: progress.figures, ..journal });
    }

    pub(super) fn handle_migration_event(
        &mut self,
        vm: VmUid,
        migration: Uid,
        event: MigrationEvent,
        now: Now,
        outputs: &mut Vec<Output>,
    ) {
        let Some(journal) = self.ledger.migrations().get(&migration).filter(|journal| journal.vm == vm) else {
            if matches!(event, MigrationEvent::PromiseWanted { .. }) {
                outputs.push(Output::AnswerPromise { migration, is_given: false });
            }
            return;
        };
        let Some(progress) = self.migration_progress.get_mut(&migration) else { return };
        let is_sending = journal.stage == Stage::Sending && progress.action(ActionKind::Send).is_some();
        match event {
            MigrationEvent::Progress(figures) if is_sending => {
                let order = self.ledger.entries().get(&vm).and_then(LedgerEntry::order);
                progress.record_figures(figures, order.is_some_and(|order| order.settings.auto_converge), now.boot);
            }
            MigrationEvent::Sent(figures) if is_sending => (progress.is_sent, progress.figures) = (true, figures),
            MigrationEvent::Progress(_) | MigrationEvent::Sent(_) => {}
            MigrationEvent::Failed(reason) => {
                progress.failure.get_or_insert(reason);
            }
            MigrationEvent::Promised => progress.is_promised |= matches!(journal.stage, Stage::Sending | Stage::Sent),
            MigrationEvent::Continued { downtime } => progress.figures.downtime = Some(downtime),
            MigrationEvent::PromiseWanted { by } => {
                if by == journal.peer.name {
                    progress.promise_wanted_at = Some(now.boot);
                }
                if self.give_promise(migration, &by, now, outputs) {
                    self.unanswered_promises.push(migration);
                } else {
                    outputs.push(Output::AnswerPromise { migration, is_given: false });
                }
            }
        }
    }

    /// Returns whether the promise is in the ledger now.
    fn give_promise(&mut self, migration: Uid, by: &Name, now: Now, outputs: &mut Vec<Output>) -> bool {
        let Some(journal) = self.ledger.migrations().get(&migration) else { return false };
        if journal.peer.name != *by || migration::may_start_vm(self.ledger.entries().get(&journal.vm)) {
            return false;
        }
        let is_stage_checked = self.migration_progress.get(&migration).is_some_and(|found| found.stage_since.is_some());
        match journal.stage {
            // After a restart, the next scan leads to a refusal, unless it shows that the guest has arrived.
            Stage::Ready if !is_stage_checked => false,
            Stage::Ready => {
                let reason = format!("the controllers did not decide in time, so the guest continues on host {by}");
                self.enter_stage(migration, Stage::Refusing { reason }, now, outputs);
                true
            }
            Stage::Refusing { .. } | Stage::Refused { .. } => true,
            Stage::Settling
            | Stage::Sending
            | Stage::Sent
            | Stage::Staying { .. }
            | Stage::Stayed { .. }
            | Stage::Preparing
            | Stage::Finishing
            | Stage::Arrived
            | Stage::Lost { .. } => false,
        }
    }

    /// Call this when the ledger is on disk.
    pub(super) fn answer_promises(&mut self, outputs: &mut Vec<Output>) {
        let given = self.unanswered_promises.drain(..);
        outputs.extend(given.map(|migration| Output::AnswerPromise { migration, is_given: true }));
    }

    pub(super) fn record_action_result(&mut self, migration: Uid, kind: ActionKind, outcome: &StepResult, now: Now) {
        let Some(progress) = self.migration_progress.get_mut(&migration) else { return };
        match outcome {
            StepResult::Done => progress.record_success(kind, now.boot),
            StepResult::Expired => progress.record_expiry(kind),
            StepResult::Failed(error) => progress.record_failure(kind, error.to_string(), now.boot),
        }
    }

    pub(super) fn build_migration_reports(&self) -> BTreeMap<Uid, MigrationReport> {
        let report = |journal: &MigrationJournal| {
            let progress = self.migration_progress.get(&journal.migration).filter(|_| journal.stage == Stage::Sending);
            let published = progress.and_then(|progress| progress.published_figures);
            journal.report(published.map_or(journal.figures, |(figures, _)| figures))
        };
        self.ledger.migrations().values().filter_map(report).map(|report| (report.migration, report)).collect()
    }

    /// Whether a domain of this VM can only be one that has not arrived yet; see [`migration::is_awaited`].
    pub(super) fn is_awaited(&self, entry: &LedgerEntry) -> bool {
        migration::is_awaited(entry, self.ledger.migrations_of(entry.vm()))
    }

    /// Whether this host knows of an orphan only as the target of a migration that has not brought its guest.
    pub(super) fn has_not_arrived(&self, orphaned: &DesiredVm) -> bool {
        let order = orphaned.migration.as_ref().filter(|order| order.role == MigrationRole::Target);
        let journal = order.and_then(|order| self.ledger.migrations().get(&order.migration));
        journal.is_some_and(|journal| !matches!(journal.stage, Stage::Arrived | Stage::Lost { .. }))
    }

    /// A stage that this daemon has read from disk may be behind the transfer.
    fn may_have_sent(&self, journal: &MigrationJournal) -> bool {
        let progress = self.migration_progress.get(&journal.migration);
        let is_stored = progress.is_some_and(|progress| progress.stage_since.is_none());
        journal.stage == Stage::Sent || journal.stage == Stage::Sending && is_stored
    }

    /// Reason and message for a VM whose guest was sent to another host, if no order will tell what became of it.
    pub(super) fn undecided_migration_note(&self, entry: &LedgerEntry) -> Option<(String, String)> {
        let LedgerEntry::Present(desired_vm) = entry else { return None };
        let Some(sent) = self.ledger.migrations_of(entry.vm()).find(|journal| self.may_have_sent(journal)) else {
            return self
                .is_paused_by_unknown_migration(desired_vm)
                .then(|| (Observed::UNDECIDED_REASON.into(), UNKNOWN_MIGRATION.into()));
        };
        if desired_vm.migration.as_ref().is_some_and(|order| order.migration == sent.migration) {
            return None;
        }
        let message = format!(
            "the controllers have lost a migration after which the guest may run on host {0}; it continues here when {0} \
             confirms that it does not; otherwise look for an orphan there, or stop the VM and start it again",
            sent.peer.name
        );
        Some((Observed::UNDECIDED_REASON.into(), message))
    }

    /// That happens if both the controllers' state and the ledger were replaced by older copies.
    fn is_paused_by_unknown_migration(&self, desired_vm: &DesiredVm) -> bool {
        let vm = desired_vm.placed.vm;
        let Sighting::Active(domain) = self.sighting(vm) else { return false };
        // The domain of a newer placement has its own reason, and no stop ends it.
        let is_held = domain.awaits_migration() && domain.metadata.stamp <= desired_vm.stamp;
        let is_known = self.ledger.migrations_of(vm).any(|journal| journal.stage.controls_domain());
        is_held && !is_known && desired_vm.migration.is_none() && !self.storage_jobs.contains_key(&vm)
    }

    /// Whether a pause of the VM's domain is only a part of its migration, and so nothing that its owner needs to know.
    pub(super) fn is_pause_part_of_migration(&self, entry: &LedgerEntry) -> bool {
        let LedgerEntry::Present(desired_vm) = entry else { return false };
        let is_leaving = |journal: &MigrationJournal| match journal.stage {
            _ if self.may_have_sent(journal) => entry.order().is_some_and(|order| order.migration == journal.migration),
            _ => matches!(journal.stage, Stage::Sending | Stage::Staying { .. }),
        };
        !desired_vm.power.paused && self.ledger.migrations_of(entry.vm()).any(is_leaving)
    }
}
