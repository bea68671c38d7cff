//! VirtualMachineInstances: one for each run of a VM.
//!
//! An instance has no record. It is computed from the VM, and its UID from the run, so every controller shows the same
//! one and a client can tell a restart by the new UID.

use berth_control::Seal;
use berth_control::status::vm_status_on;
use berth_model::vm::{DetachingDevice, DeviceKey, DomainState, RunStrategy, StopReason, Vm, VmPhase, VmStatus};
use berth_model::{ConditionStatus, Timestamp, Uid};
use berth_state::apply::{is_confirmed_down, stays_down};
use serde_json::{Value, json};

use super::migration::{migratable_condition, migration_state};
use super::{condition, derived_uid, mark_deleted, owner_reference};
use crate::json::{self, Json as _};
use crate::resource::Resource;
use crate::source::VmSource;
use crate::translate::disks;
use crate::translate::mobility::{cpu_model_name, eviction_name};

/// How the run ended, if it did so by itself and the instance stays to show that.
fn final_phase(vm: &Vm) -> Option<&'static str> {
    let is_kept = matches!(vm.spec.run, RunStrategy::Once | RunStrategy::Manual) && !vm.power.off && stays_down(vm);
    match vm.observed.as_ref().filter(|_| is_kept)?.state {
        DomainState::Stopped(StopReason::NeverStarted | StopReason::Asked) => None,
        DomainState::Stopped(StopReason::GuestShutdown) => Some("Succeeded"),
        _ => Some("Failed"),
    }
}

/// Whether a run is wanted or may be going on. Fencing agents take a missing instance as proof that the VM is off, so it
/// stays until the host has confirmed that.
pub(crate) fn is_active(vm: &Vm) -> bool {
    !(stays_down(vm) && is_confirmed_down(vm))
}

/// When the run before this one ended. A VM that is started on request counts its runs instead, because its instance
/// stays after its own end.
fn previous_end(vm: &Vm) -> Option<Timestamp> {
    let is_restarted = !matches!(vm.spec.run, RunStrategy::Once | RunStrategy::Manual);
    vm.observed.as_ref().filter(|_| is_restarted)?.last_end.map(|end| end.at)
}

/// None if there is no instance.
pub(super) fn uid(source: &VmSource) -> Option<Uid> {
    let vm = source.vm.as_ref().filter(|vm| is_active(vm) || final_phase(vm).is_some())?;
    let requests = if vm.spec.run == RunStrategy::Manual { vm.restart_count } else { 0 };
    let run = previous_end(vm).map_or(requests, Timestamp::as_millis);
    Some(derived_uid(&format!("instance {} {run}", vm.meta.uid)))
}

/// Clients look for the name `default`.
pub(super) fn default_interface_name(index: usize) -> String {
    if index == 0 { "default".into() } else { format!("nic{index}") }
}

pub(super) fn last_change(vm: &Vm) -> Timestamp {
    vm.observed.as_ref().map_or(vm.meta.created_at, |observed| observed.since)
}

/// The conditions that a VM and its instance share.
pub(super) fn conditions(source: &VmSource, vm: &Vm, status: &VmStatus) -> Vec<Value> {
    let is_ready = status.phase == VmPhase::Running;
    let reason = match status.phase {
        VmPhase::Running => "",
        _ if !is_active(vm) => "VMINotExists",
        _ => "GuestNotRunning",
    };
    let mut conditions = vec![
        condition("Ready", is_ready, reason, &status.message, last_change(vm)),
        migratable_condition(source, vm, status.phase),
    ];
    if let Some(protected) = &source.moves.protected {
        let holds = protected.status == ConditionStatus::True;
        conditions.push(condition(&protected.kind, holds, &protected.reason, &protected.message, protected.since));
    }
    if let Some(unplaced) = &vm.unplaced {
        conditions.push(condition("PodScheduled", false, "Unschedulable", &status.message, unplaced.since));
    }
    if status.phase == VmPhase::Paused {
        let reason = if vm.power.paused { "PausedByUser" } else { "PausedIOError" };
        conditions.push(condition("Paused", true, reason, &status.message, last_change(vm)));
    }
    conditions
}

pub(crate) fn phase(vm: &Vm, status: &VmStatus) -> &'static str {
    let has_guest = vm.observed.as_ref().is_some_and(|observed| {
        matches!(observed.state, DomainState::Running | DomainState::Paused | DomainState::Stopping)
    });
    match status.phase {
        _ if !is_active(vm) => final_phase(vm).unwrap_or("Succeeded"),
        VmPhase::Unknown => "Unknown",
        VmPhase::Pending => "Scheduling",
        _ if has_guest => "Running",
        _ => "Scheduled",
    }
}

pub(super) fn instance(source: &VmSource, seal: &dyn Seal) -> Option<Value> {
    let (uid, vm) = (uid(source)?, source.vm.as_deref()?);
    let mut parent = super::vm::without_status(source, seal, true)?;
    let mut template = parent["spec"].remove("template");
    let status = vm_status_on(vm, source.host.as_deref());
    let mut instance = json!({
        "metadata": {
            "name": vm.meta.name, "namespace": vm.meta.project, "uid": uid.as_str(), "generation": 1,
            "creationTimestamp": json::time(previous_end(vm).unwrap_or(vm.meta.created_at)),
            "ownerReferences": [owner_reference(Resource::VirtualMachine, vm.meta.name.as_str(), vm.meta.uid)],
        },
        "spec": template.remove("spec"),
        "status": {"phase": phase(vm, &status), "conditions": conditions(source, vm, &status)},
    });
    instance["metadata"].set("labels", json::from_text_map(&vm.meta.labels));
    instance["metadata"].set("annotations", template["metadata"].remove("annotations"));
    let instancetype = &parent["spec"]["instancetype"];
    if !instancetype.is_null() {
        let scope = if crate::translate::catalog::is_namespaced(instancetype) { "" } else { "cluster-" };
        instance["metadata"]["annotations"][format!("kubevirt.io/{scope}instancetype-name")] =
            instancetype["name"].clone();
    }
    // A controller of Kubermatic crashes at an instance without it.
    if instance["spec"]["evictionStrategy"].is_null() {
        instance["spec"]["evictionStrategy"] = eviction_name(vm.spec.mobility.eviction).into();
    }
    if let Some(machine) = vm.observed.as_ref().and_then(|observed| observed.machine.as_ref()) {
        instance["spec"]["domain"]["cpu"]["model"] = cpu_model_name(&machine.cpu).into();
        instance["status"].set("machine", machine.machine_type.as_ref().map(|name| json!({"type": name})));
    }
    mark_deleted(&mut instance, vm.meta.deleted_at);
    if let Some((_, host)) = &status.host {
        instance["metadata"]["labels"]["kubevirt.io/nodeName"] = host.as_str().into();
        instance["status"]["nodeName"] = host.as_str().into();
        let (interfaces, volumes) = (interfaces(&instance["spec"], vm, &status), volume_status(&instance["spec"], vm));
        instance["status"].set("interfaces", interfaces);
        instance["status"].set("volumeStatus", volumes);
        if source.moves.evacuation.is_some() {
            instance["status"]["evacuationNodeName"] = host.as_str().into();
        }
    }
    instance["status"]["migrationMethod"] =
        if source.moves.has_local_disks { "BlockMigration" } else { "LiveMigration" }.into();
    let last_end = vm.observed.as_ref().filter(|_| is_active(vm)).and_then(|observed| observed.last_end);
    if let Some(named) = &source.moves.last_migration
        && last_end.is_none_or(|end| end.at <= named.migration.state_since)
    {
        instance["status"].set("migrationState", migration_state(named));
    }
    Some(instance)
}

fn interfaces(spec: &Value, vm: &Vm, status: &VmStatus) -> Value {
    let interface = |(index, nic): (usize, &berth_model::vm::Nic)| {
        let named = spec["domain"]["devices"]["interfaces"][index]["name"].as_str();
        let addresses = status.addresses.iter().filter(|candidate| candidate.mac == nic.address.mac);
        json!({
            "name": named.map_or_else(|| default_interface_name(index), str::to_owned),
            "mac": nic.address.mac.to_string(),
            "ipAddress": addresses.clone().next().map(|first| first.address.to_string()).unwrap_or_default(),
            "ipAddresses": addresses.map(|candidate| candidate.address.to_string()).collect::<Value>(),
            "infoSource": "domain",
        })
    };
    vm.nics.iter().enumerate().map(interface).collect()
}

fn volume_status(spec: &Value, vm: &Vm) -> Value {
    let attached = disks::attached(spec);
    let status = |volume: &Value| {
        let mut status = json!({"name": volume["name"], "target": ""});
        let claim = attached.iter().find(|(name, _)| volume["name"] == name.as_str()).map(|(_, claim)| claim);
        if let Some(disk) = claim.and_then(|claim| vm.spec.disks.iter().find(|disk| disk.name.as_str() == claim)) {
            let is_plugged =
                vm.observed.as_ref().is_some_and(|observed| observed.plugged.contains(&DeviceKey::Disk(disk.volume)));
            status["phase"] = if is_plugged { "Ready" } else { "Bound" }.into();
            status["persistentVolumeClaimInfo"] =
                json!({"claimName": disk.name, "capacity": {"storage": crate::quantity::format(disk.spec.size)}});
            if disks::is_hotpluggable(volume) {
                status["hotplugVolume"] = json!({});
            }
        }
        status
    };
    let detaching = vm.detaching.iter().filter_map(|device| match device {
        DetachingDevice::Disk(uid) => {
            Some(json!({"name": uid.to_string(), "target": "", "phase": "Detaching", "hotplugVolume": {}}))
        }
        DetachingDevice::Nic(_) => None,
    });
    spec["volumes"].items().iter().map(status).chain(detaching).collect()
}
