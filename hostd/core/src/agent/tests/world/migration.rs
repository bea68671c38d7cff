//! The hypervisor's part of a migration, and the checks of what a host does for one.

use berth_model::mobility::{MigrationReport, MigrationStage, MigrationState};
use berth_model::vm::{DomainState, StopReason};
use berth_model::{Uid, VmUid};

use super::World;
use crate::backend::ObservedDomain;
use crate::ledger::{Ledger, LedgerEntry};
use crate::migration::{MigrationAction, Stage};
use crate::step::{DomainSpec, Step};
use crate::testing::running_domain;

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(in crate::agent::tests) struct MigrationSide {
    /// Names of all actions that had an effect.
    pub(in crate::agent::tests) actions: Vec<&'static str>,
    pub(in crate::agent::tests) is_sending: bool,
    pub(in crate::agent::tests) wants_promise: bool,
    /// The domain that may arrive.
    pub(in crate::agent::tests) expected: Option<Box<DomainSpec>>,
    pub(in crate::agent::tests) has_received: bool,
    /// Whether the guest has ever continued here.
    pub(in crate::agent::tests) has_finished: bool,
    /// What the marker beside the disks says.
    pub(in crate::agent::tests) last_arrival: Option<Uid>,
    pub(in crate::agent::tests) promise_answers: Vec<bool>,
    /// Committed, and not yet applied by the test's leader.
    pub(in crate::agent::tests) reports: Vec<MigrationReport>,
}

impl World {
    fn stored_ledger(&self) -> Ledger {
        Ledger::replay(self.stored_records.iter().cloned()).expect("a ledger is on disk")
    }

    pub(in crate::agent::tests) fn stored_stage(&self, migration: Uid) -> Option<Stage> {
        self.stored_ledger().migrations().get(&migration).map(|journal| journal.stage.clone())
    }

    /// Returns whether the step belongs to a migration, so that the other checks do not apply.
    pub(super) fn check_migration_step(&self, step: &Step, before: Option<u64>) -> bool {
        let ledger = self.stored_ledger();
        let order = ledger.entries().get(&step.vm()).and_then(LedgerEntry::order);
        let Step::Migration { migration, action, .. } = step else {
            assert!(order.is_none() || !matches!(step, Step::Prepare(_) | Step::Start(_)), "{step:?} with an order");
            let is_held = ledger.migrations_of(step.vm()).any(|journal| journal.stage.controls_domain());
            assert!(!is_held || matches!(step, Step::ForceOff(_)), "{step:?} during a migration");
            return is_held;
        };
        let stage = self.stored_stage(*migration).expect("a migration is on disk before its steps");
        let is_due = match **action {
            MigrationAction::Prepare { .. } => stage == Stage::Preparing,
            MigrationAction::Finish { .. } => {
                self.check_start_lease(step, Some(before.expect("the step expires with the lease")));
                stage == Stage::Finishing && order.is_some_and(|order| order.state == MigrationState::Switched)
            }
            MigrationAction::Discard => matches!(stage, Stage::Refusing { .. } | Stage::Finishing),
            MigrationAction::Send { .. } | MigrationAction::Pause => stage == Stage::Sending,
            MigrationAction::Stay { .. } => matches!(stage, Stage::Staying { .. }),
            MigrationAction::Release | MigrationAction::AskForPromise { .. } => {
                matches!(stage, Stage::Sending | Stage::Sent)
            }
        };
        assert!(is_due, "{step:?} while the stage on disk is {stage:?}");
        true
    }

    pub(super) fn check_migration_report(&self, report: &MigrationReport) {
        if report.stage == MigrationStage::Sent {
            assert_eq!(self.stored_stage(report.migration), Some(Stage::Sent));
        }
        if matches!(report.stage, MigrationStage::Refused { .. }) {
            self.check_promise(report.migration);
        }
    }

    pub(super) fn check_promise(&self, migration: Uid) {
        let stage = self.stored_stage(migration);
        assert!(matches!(stage, Some(Stage::Refusing { .. } | Stage::Refused { .. })), "promised in {stage:?}");
        assert!(!self.migration.has_finished, "promised although the guest has continued here");
    }

    /// Returns whether it succeeds.
    pub(super) fn apply_migration_action(&mut self, vm: VmUid, migration: Uid, action: &MigrationAction) -> bool {
        self.migration.actions.push(action.name().trim_start_matches("migration-"));
        let domain = self.domains.get_mut(&vm).filter(|domain| domain.state.is_active());
        match action {
            MigrationAction::Prepare { spec, .. } => {
                self.overlays.insert(vm);
                self.migration.expected = Some(spec.clone());
            }
            MigrationAction::Finish { paused } => {
                let Some(domain) = domain.filter(|_| self.migration.has_received) else { return false };
                domain.state = if *paused { DomainState::Paused } else { DomainState::Running };
                domain.is_held_by_migration = false;
                (self.migration.expected, self.migration.has_finished) = (None, true);
            }
            MigrationAction::Discard => {
                (self.migration.expected, self.migration.has_received) = (None, false);
                self.stop_domain(vm, StopReason::Unknown);
            }
            MigrationAction::Send { .. } => {
                self.migration.is_sending = true;
                if let Some(domain) = domain {
                    domain.departure = Some(migration);
                }
            }
            MigrationAction::Pause => self.change_state(vm, DomainState::Running, DomainState::Paused),
            MigrationAction::Stay { resume } => {
                self.migration.is_sending = false;
                if let Some(domain) = domain {
                    (domain.is_held_by_migration, domain.departure) = (false, None);
                    domain.cancelled_migrations.push(migration);
                }
                if *resume {
                    self.change_state(vm, DomainState::Paused, DomainState::Running);
                }
            }
            MigrationAction::Release => drop(self.domains.remove(&vm)),
            MigrationAction::AskForPromise { .. } => self.migration.wants_promise = true,
        }
        true
    }

    /// Creates the arriving domain. Returns whether this host accepts it.
    pub(in crate::agent::tests) fn begin_receiving(&mut self) -> bool {
        let Some(spec) = &self.migration.expected else { return false };
        let arriving = ObservedDomain {
            metadata: spec.metadata.clone(),
            state: DomainState::Paused,
            is_held_by_migration: true,
            is_verified: false,
            ..running_domain(1, 0)
        };
        self.domains.entry(spec.metadata.vm).or_insert(arriving).state.is_active()
    }

    /// Libvirt ends a domain that has not arrived when the daemon's connection closes.
    pub(super) fn end_transfers(&mut self) {
        (self.migration.is_sending, self.migration.wants_promise, self.migration.has_received) = (false, false, false);
        if let Some(spec) = self.migration.expected.take() {
            self.domains.remove(&spec.metadata.vm);
        }
    }
}
