//! VirtualMachineInstanceMigrations, and what an instance shows of its migrations.
//!
//! The figures of a migration are left out. KubeVirt has no fields for them, and each report would wake all watchers.

use berth_control::Seal;
use berth_model::Name;
use berth_model::mobility::{Migration, MigrationCause, MigrationMethod, MigrationState};
use berth_model::vm::{Vm, VmPhase};
use serde_json::{Value, json};

use super::{condition, native, stored};
use crate::json::{self, Json as _};
use crate::source::{MigrationSource, NamedMigration, VmSource};
use crate::translate::mobility::HOSTNAME_LABEL;

/// `virtctl migrate-cancel` finds the migrations of an instance by this label.
pub(crate) const INSTANCE_LABEL: &str = "kubevirt.io/vmi-name";
/// Names the host that a migration helps to empty.
const EVACUATION_ANNOTATION: &str = "kubevirt.io/evacuationMigration";

pub(super) fn migration(source: &MigrationSource, seal: &dyn Seal) -> Option<Value> {
    let mut object = match &source.stored {
        Some(object) => stored(object, seal),
        None => from_native(source.native.as_ref()?),
    };
    // Berth has forgotten the migration, and a finalizer may keep its object. Clients must not take it for an active one.
    let Some(named) = &source.native else {
        object["status"] = json!({"phase": "Unknown"});
        return Some(object);
    };
    let Migration { state, state_since, message, .. } = &*named.migration;
    let phase = phase(&named.migration);
    let mut status = json!({"phase": phase});
    status.set("migrationState", migration_state(named));
    if *state == MigrationState::Aborting {
        status["conditions"].push(condition("migrationAbortRequested", true, "", message, *state_since));
    } else if !message.is_empty() {
        let kind = if state.has_ended() { "Failed" } else { "Waiting" };
        status["conditions"].push(condition(kind, true, "", message, *state_since));
    }
    object["status"] = status;
    Some(object)
}

/// A migration that `berth`, a drain or rebalancing has started.
fn from_native(named: &NamedMigration) -> Value {
    let migration = &named.migration;
    let mut object = native(&migration.meta);
    object["metadata"]["labels"][INSTANCE_LABEL] = migration.vm_name.as_str().into();
    if let Some(host) = named.source_host.as_ref().filter(|_| migration.cause == MigrationCause::Drain) {
        object["metadata"]["annotations"][EVACUATION_ANNOTATION] = host.as_str().into();
    }
    object["spec"] = json!({"vmiName": migration.vm_name});
    if let Some(host) = &named.requested_host {
        object["spec"]["addedNodeSelector"][HOSTNAME_LABEL] = host.as_str().into();
    }
    object
}

fn phase(migration: &Migration) -> &'static str {
    match migration.state {
        MigrationState::Queued => "Pending",
        MigrationState::Booked => "PreparingTarget",
        MigrationState::Prepared => "TargetReady",
        MigrationState::Copying | MigrationState::Switched | MigrationState::Aborting => "Running",
        MigrationState::Done | MigrationState::Aborted if has_failed(migration) => "Failed",
        MigrationState::Done | MigrationState::Aborted => "Succeeded",
    }
}

/// A migration that is done has a message only if the target has lost the guest.
fn has_failed(migration: &Migration) -> bool {
    migration.state == MigrationState::Aborted
        || migration.state == MigrationState::Done && !migration.message.is_empty()
}

/// None until it has a target.
pub(super) fn migration_state(named: &NamedMigration) -> Option<Value> {
    let migration = &named.migration;
    let mode = match migration.method {
        MigrationMethod::Live => "PreCopy",
        MigrationMethod::Paused => "Paused",
    };
    let mut state = json!({
        "migrationUid": migration.meta.uid.as_str(), "mode": mode, "startTimestamp": json::time(migration.started_at?),
    });
    for (prefix, host) in [("source", &named.source_host), ("target", &named.target_host)] {
        state.set(&format!("{prefix}Node"), host.as_ref().map(Name::as_str));
    }
    if migration.state == MigrationState::Aborting {
        state["abortRequested"] = true.into();
        state["abortStatus"] = "Aborting".into();
    }
    if migration.state.has_ended() {
        state["completed"] = true.into();
        state["endTimestamp"] = json::time(migration.state_since).into();
    }
    if has_failed(migration) {
        state["failed"] = true.into();
        state.set("failureReason", migration.message.as_str());
    }
    Some(state)
}

/// The condition `LiveMigratable`. It says nothing about other hosts, and a VM does not lose it by being stopped.
pub(super) fn migratable_condition(source: &VmSource, vm: &Vm, phase: VmPhase) -> Value {
    let obstacle = if source.host.as_ref().is_some_and(|host| !host.inventory.machines.can_migrate()) {
        Some(("NotSupported", "its host cannot migrate VMs; upgrade it, and raise the cluster version"))
    } else if !vm.spec.devices.is_empty() {
        Some(("HostDeviceNotLiveMigratable", "it has a PCI device of its host"))
    } else {
        let is_running = matches!(phase, VmPhase::Running | VmPhase::Paused);
        source.moves.obstacle.as_deref().filter(|_| is_running).map(|message| ("NotMigratable", message))
    };
    let (reason, message) = obstacle.unwrap_or_default();
    condition("LiveMigratable", obstacle.is_none(), reason, message, vm.meta.created_at)
}
