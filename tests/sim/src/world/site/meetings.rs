//! Counts which operations meet: two of them hold or want the same host, or VMs on it, at the same time.

use std::collections::BTreeSet;

use berth_model::HostUid;
use berth_model::host::Host;
use berth_model::mobility::MigrationState;
use berth_model::update::MachineStage;
use berth_state::claims::Operation;
use berth_state::{Batch, Body, Cluster};

use crate::history::Scope;
use crate::tally::{EventGroup, MEETINGS};
use crate::world::World;

/// The operations that wait for a host, and so have no claim on it yet.
fn waiting_for(state: &Cluster, host: HostUid) -> impl Iterator<Item = Operation> {
    let rollout = state
        .updates
        .machines
        .values()
        .filter(move |machine| machine.plan.host == Some(host) && machine.stage == MachineStage::Draining);
    let arrivals = state.vms.keys().filter_map(|vm| state.active_migration(*vm));
    let queued = arrivals
        .filter(move |migration| migration.state == MigrationState::Queued && migration.requested_host == Some(host));
    rollout.map(|_| Operation::Rollout).chain(queued.map(|migration| state.operation_of_request(migration.cause)))
}

impl World {
    /// An entry was applied for the first time.
    pub(in crate::world) fn count_meetings(&mut self, batch: &Batch) {
        if self.settings.scope != Scope::Site {
            return;
        }
        let state = self.latest_state().clone();
        for command in &batch.commands {
            let (vm, operation) = match &command.body {
                Body::ResetVm { vm, .. } => (vm, Operation::Control),
                Body::RenameVm { vm, .. } => (vm, Operation::Change),
                Body::SetSpec { vm, .. } => (vm, Operation::DiskChange),
                Body::DeleteVm { vm, .. } => (vm, Operation::Deletion),
                Body::StartVm { vm, .. } => (vm, Operation::Start),
                _ => continue,
            };
            let host = state.vms.get(vm).and_then(|vm| vm.assignment.as_ref());
            self.count_meetings_on_hosts(&state, host.map(|assignment| (assignment.host, operation)));
        }
        if batch.commands.iter().any(|command| matches!(command.body, Body::Migration(_))) {
            self.count_meetings_on_hosts(&state, None);
        }
    }

    pub(super) fn count_meetings_on_hosts(&mut self, state: &Cluster, command: Option<(HostUid, Operation)>) {
        for host in state.hosts.values() {
            let claims =
                state.vms_on(host.uid()).flat_map(|vm| state.claims_on_vm(vm.uid())).chain(state.claims_on_host(host));
            let mut present: BTreeSet<Operation> = claims.map(|claim| claim.operation).collect();
            if present.contains(&Operation::Rollout) {
                self.check_host_in_update(state, host, &present);
            }
            present.extend(command.filter(|(on, _)| *on == host.uid()).map(|(_, operation)| operation));
            present.extend(waiting_for(state, host.uid()));
            for name in
                present.iter().flat_map(|first| present.iter().filter_map(|second| MEETINGS.get(&(*first, *second))))
            {
                self.checker.count_event(EventGroup::Meeting, name);
            }
        }
    }

    /// Whatever needs a running guest meets a rollout only while one of the two waits.
    fn check_host_in_update(&mut self, state: &Cluster, host: &Host, held: &BTreeSet<Operation>) {
        let has_migration = state.migrations_under_way_on(host.uid()).next().is_some();
        let of_guests = [Operation::Start, Operation::Recovery, Operation::Migration];
        if of_guests.iter().any(|operation| held.contains(operation)) || has_migration {
            let details = format_args!("{} has {held:?}", host.meta.name);
            self.checker.record_violation("no guest starts on, enters or leaves a host during its update", details);
        }
    }
}
