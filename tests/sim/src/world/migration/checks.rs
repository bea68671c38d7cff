//! The invariants of migrations and drains, and what an operator does about those that wait.

use berth_control::admit::Target;
use berth_host::backend::BackendError;
use berth_host::migration::{MigrationAction, Stage};
use berth_model::VmUid;
use berth_model::mobility::{DrainState, DrainedVm, MigrationState};
use berth_model::vm::{Observed, Vm};
use berth_state::drains::{DrainCommand, is_settled};
use berth_state::mobility::MigrationCommand;
use berth_state::{Cluster, Precondition};

use crate::tally::EventGroup;
use crate::world::{Operation, World};

const NAMES_ITS_REASON: &str = "migrations and drains end or name what they wait for";
/// Time in which the leader's duties react to any change of the state, in milliseconds.
const REACTION_TIME: u64 = 5000;

impl World {
    pub(super) fn check_migration_step(&mut self, number: usize, vm: VmUid, action: &MigrationAction) {
        let host = &self.hosts[number];
        match action {
            MigrationAction::Finish { .. } if self.restored_at == 0 => {
                let assignment = self.latest_state().vms.get(&vm).and_then(|vm| vm.assignment.as_ref());
                if assignment.is_none_or(|assignment| assignment.host != host.uid) {
                    let details = format_args!("host {number} continues {vm}, which is not assigned to it");
                    self.checker.record_violation("one host per VM", details);
                }
            }
            MigrationAction::Discard if host.guests.contains(&vm) => {
                let details = format_args!("host {number} discards {vm}, whose guest it has");
                self.checker.record_violation("absence is not a command", details);
            }
            MigrationAction::Release if host.machine.is_active(vm) && !host.migrations.outdated.contains(&vm) => {
                let restart_count = host.machine.domains()[&vm].spec.metadata.restart_count;
                self.checker.check_stop(host.uid, vm, restart_count, false);
            }
            MigrationAction::Prepare { .. }
            | MigrationAction::Finish { .. }
            | MigrationAction::Discard
            | MigrationAction::Send { .. }
            | MigrationAction::Pause
            | MigrationAction::Stay { .. }
            | MigrationAction::Release
            | MigrationAction::AskForPromise { .. } => {}
        }
    }

    /// The target could not create the domain that was booked there.
    pub(super) fn check_failed_arrival(&mut self, number: usize, vm: VmUid, error: &BackendError) {
        // The target removes its taps as soon as it learns that the migration is aborted.
        let migration = self.latest_state().active_migration(vm);
        let is_aborted = migration.is_none_or(|migration| !migration.state.is_under_way());
        if is_aborted || self.hosts[number].has_reduced_capacity || self.restored_at > 0 {
            self.checker.count_event(EventGroup::Migration, "arrival blocked");
        } else {
            let details = format_args!("{vm} cannot arrive on host {number}: {error}");
            self.checker.record_violation("an assigned VM can start", details);
        }
    }

    /// Finds a migration or a drain that has not ended, or something that one has left on a host.
    pub(in crate::world) fn find_unfinished_move(&self) -> Option<String> {
        let state = self.latest_state();
        if let Some(migration) = state.active_migrations().next() {
            let (uid, vm, message) = (migration.meta.uid, migration.vm, &migration.message);
            return Some(format!("migration {uid} of {vm} is {}: {message}", migration.state));
        }
        if let Some(drain) = state.drains.values().find(|drain| !is_settled(drain)) {
            return Some(format!("the drain of {} is {:?} with {:?}", drain.meta.name, drain.state, drain.remaining));
        }
        self.hosts.iter().enumerate().filter(|(_, host)| !host.is_duplicate).find_map(|(number, host)| {
            let migrations = &host.migrations;
            let mut vms = migrations.copies.iter().chain(migrations.arrivals.keys()).chain(migrations.transfers.keys());
            if let Some(vm) = vms.next() {
                return Some(format!("host {number} has a paused copy or a stream of {vm}"));
            }
            // A promise is kept for an hour.
            let mut journals = host.agent.as_ref()?.ledger().migrations().values();
            let left = journals.find(|journal| !matches!(journal.stage, Stage::Refused { .. }))?;
            Some(format!("host {number} still has {left:?}"))
        })
    }

    /// Only a restore of the cluster may leave one.
    pub(in crate::world) fn has_undecided_migration(&self, vm: &Vm) -> bool {
        self.restored_at > 0
            && vm.observed.as_ref().is_some_and(|observed| observed.has_trouble(Observed::UNDECIDED_REASON))
    }

    /// Long after the last fault, an operator reads what migrations and drains wait for, and gives them up.
    pub(in crate::world) fn give_up_waiting_moves(&mut self, state: &Cluster) {
        // While anything happens, a migration or a drain may be between two reasons.
        if self.now < self.log.last_change_at.max(self.log.delayed_until) + REACTION_TIME {
            return;
        }
        for migration in state.active_migrations().filter(|migration| migration.state == MigrationState::Queued) {
            if migration.message.is_empty() {
                let details = format_args!("migration {} is queued without a reason", migration.meta.uid);
                self.checker.record_violation(NAMES_ITS_REASON, details);
            }
            self.checker.count_event(EventGroup::Migration, "migration given up");
            let abort = MigrationCommand::Abort { migration: migration.meta.uid, reason: "it waits too long".into() };
            self.submit(Operation::RawCommand(abort.into()));
        }
        for drain in state.drains.values().filter(|drain| drain.state == DrainState::Running) {
            let is_silent = |vm: &DrainedVm| vm.waits_for.is_empty() && state.active_migration(vm.vm).is_none();
            if drain.remaining.is_empty() && drain.waits_for.is_empty() || drain.remaining.iter().any(is_silent) {
                let details = format_args!("the drain of {} runs with {:?}", drain.meta.name, drain.remaining);
                self.checker.record_violation(NAMES_ITS_REASON, details);
            }
            self.checker.count_event(EventGroup::Migration, "drain given up");
            let cancel = DrainCommand::Cancel { host: drain.host, expect: Precondition::default() };
            self.submit(Operation::RawCommand(cancel.into()));
        }
        // The status of such a VM advises this.
        for vm in state.vms.values() {
            if self.has_undecided_migration(vm) {
                self.checker.count_event(EventGroup::Migration, "undecided VM stopped");
                self.submit(Operation::Stop(Target { name: vm.meta.name.to_string(), ..Target::default() }, true));
            }
        }
    }
}
