//! VirtualMachineInstances: one for each run of a VM.
//!
//! An instance has no record. It is computed from the VM, and its UID from the run, so every controller shows the same
//! one and a client can tell a restart by the new UID. One that a client has created is computed from a VirtualMachine
//! that is hidden, and has the metadata of that.

use berth_control::Seal;
use berth_control::status::vm_status_on;
use berth_model::access::Right;
use berth_model::kube::KubeProgress;
use berth_model::vm::{DeviceKey, DomainState, RunStrategy, StopReason, Vm, VmPhase, VmStatus};
use berth_model::{ConditionStatus, Timestamp, Uid};
use berth_state::apply::{is_confirmed_down, stays_down};
use serde_json::{Value, json};

use super::migration::{migratable_condition, migration_state};
use super::{condition, derived_uid, mark_deleted, owner_reference};
use crate::json::{self, Json as _};
use crate::resource::Resource;
use crate::source::{Body, VmSource};
use crate::translate::disks;
use crate::translate::mobility::{cpu_model_name, eviction_name};
use crate::translate::probe::{self, LIVENESS, READINESS, probe};

pub(crate) const NODE_LABEL: &str = "kubevirt.io/nodeName";

/// How the run ended, if it did so by itself or with its host, and the instance stays to show that.
fn final_phase(vm: &Vm) -> Option<&'static str> {
    if !matches!(vm.spec.run, RunStrategy::Once | RunStrategy::Manual) || !stays_down(vm) {
        return None;
    }
    let state = if vm.power.off { DomainState::Stopped(vm.evicted_run?) } else { vm.observed.as_ref()?.state };
    match state {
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
pub(crate) fn uid(source: &VmSource) -> Option<Uid> {
    if let Some(uid) = standalone_uid(source) {
        return Some(uid);
    }
    let vm = source.vm.as_ref().filter(|vm| is_active(vm) || final_phase(vm).is_some())?;
    let requests = if vm.spec.run == RunStrategy::Manual { vm.restart_count } else { 0 };
    let run = previous_end(vm).map_or(requests, Timestamp::as_millis);
    Some(uid_of_run(vm.meta.uid, run))
}

pub(crate) fn uid_of_run(vm: Uid, run: u64) -> Uid {
    derived_uid(&format!("instance {vm} {run}"))
}

/// None unless the source gives an instance that has no VirtualMachine.
pub(crate) fn standalone_uid(source: &VmSource) -> Option<Uid> {
    source.stored.as_ref()?.progress.instance_uid
}

/// Clients look for the name `default`.
pub(super) fn default_interface_name(index: usize) -> String {
    if index == 0 { "default".into() } else { format!("nic{index}") }
}

pub(super) fn last_change(vm: &Vm) -> Timestamp {
    vm.observed.as_ref().map_or(vm.meta.created_at, |observed| observed.since)
}

/// The fields of the probes that do not run, because their writer lacked the rights.
fn refused_probes(source: &VmSource, seal: &dyn Seal, spec: &Value) -> Vec<&'static str> {
    let mut fields: Vec<_> = [READINESS, LIVENESS].into_iter().filter(|field| !spec[field].is_null()).collect();
    let body = source.stored.as_ref().filter(|_| !fields.is_empty()).and_then(|stored| Body::open(seal, stored).ok());
    fields.retain(|field| body.as_ref().is_some_and(|body| body.later_rules.allows_probe(field) == Some(false)));
    fields
}

/// True without a probe that runs.
pub(super) fn passes_readiness_probe(source: &VmSource, seal: &dyn Seal, spec: &Value) -> bool {
    // An earlier release may have stored a probe as an unknown field. It runs from cluster version 3 on, which is also when
    // the eviction strategy is applied.
    let is_probed =
        |progress: &&KubeProgress| progress.is_eviction_applied && matches!(probe(spec, READINESS), Ok(Some(_)));
    let progress = source.stored.as_ref().map(|stored| &stored.progress);
    progress.filter(is_probed).is_none_or(|progress| progress.ready_instance == uid(source))
        || refused_probes(source, seal, spec).contains(&READINESS)
}

/// The conditions that a VM and its instance share.
pub(super) fn conditions(source: &VmSource, seal: &dyn Seal, spec: &Value, vm: &Vm, status: &VmStatus) -> Vec<Value> {
    let is_ready = status.phase == VmPhase::Running && passes_readiness_probe(source, seal, spec);
    let reason = match status.phase {
        VmPhase::Running if is_ready => "",
        VmPhase::Running => "ReadinessProbeFailed",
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
    let refused = refused_probes(source, seal, spec);
    if !refused.is_empty() {
        let message = format!(
            "{}: not run, because its writer lacked one of the rights {}; change it, or remove it and set it again",
            refused.join(", "),
            probe::RIGHTS.map(Right::name).join(", ")
        );
        conditions.push(condition("ProbesAllowed", false, "Forbidden", &message, vm.meta.created_at));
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
    let Some(uid) = standalone_uid(source) else { return run(source, seal) };
    let mut hidden = super::vm::virtual_machine(source, seal)?;
    let mut instance = run(source, seal).unwrap_or_else(|| {
        let (template, conditions) = (&hidden["spec"]["template"], &hidden["status"]["conditions"]);
        let metadata =
            json!({"labels": hidden["metadata"]["labels"], "annotations": template["metadata"]["annotations"]});
        let has_failed = conditions.items().iter().any(|condition| condition["type"] == "Failure");
        let status = json!({"phase": if has_failed { "Failed" } else { "Pending" }, "conditions": conditions});
        json!({"metadata": metadata, "spec": template["spec"], "status": status})
    });
    // It was stopped, by its liveness probe or through another API.
    if source.vm.as_ref().is_some_and(|vm| !is_active(vm) && final_phase(vm).is_none()) {
        instance["status"]["phase"] = "Failed".into();
    }
    let mut metadata = hidden.remove("metadata");
    for map in ["labels", "annotations"] {
        metadata.set(map, instance["metadata"].remove(map));
    }
    metadata["uid"] = uid.as_str().into();
    instance["metadata"] = metadata;
    Some(instance)
}

/// The instance as a part of its VirtualMachine.
fn run(source: &VmSource, seal: &dyn Seal) -> Option<Value> {
    let (uid, vm) = (uid(source)?, source.vm.as_deref()?);
    let mut parent = super::vm::without_status(source, seal, true)?;
    let mut template = parent["spec"].remove("template");
    let status = vm_status_on(vm, source.host.as_deref());
    let conditions = conditions(source, seal, &template["spec"], vm, &status);
    let mut instance = json!({
        "metadata": {
            "name": vm.meta.name, "namespace": vm.meta.project, "uid": uid.as_str(), "generation": 1,
            "creationTimestamp": json::time(previous_end(vm).unwrap_or(vm.meta.created_at)),
            "ownerReferences": [owner_reference(Resource::VirtualMachine, vm.meta.name.as_str(), vm.meta.uid)],
        },
        "spec": template.remove("spec"),
        "status": {"phase": phase(vm, &status), "conditions": conditions},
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
        instance["metadata"]["labels"][NODE_LABEL] = host.as_str().into();
        instance["status"]["nodeName"] = host.as_str().into();
        let (interfaces, volumes) =
            (interfaces(&instance["spec"], vm, &status), volume_status(&instance["spec"], source, vm));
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
            "ipAddress": addresses.clone().next().map_or_default(|first| first.address.to_string()),
            "ipAddresses": addresses.map(|candidate| candidate.address.to_string()).collect::<Value>(),
            "infoSource": "domain",
        })
    };
    vm.nics.iter().enumerate().map(interface).collect()
}

fn volume_status(spec: &Value, source: &VmSource, vm: &Vm) -> Value {
    let attached = disks::attached(spec, vm);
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
    // The CSI driver takes a volume for released when its name is no longer listed.
    let detaching = source.detaching_volumes.iter();
    let detaching =
        detaching.map(|name| json!({"name": name, "target": "", "phase": "Detaching", "hotplugVolume": {}}));
    spec["volumes"].items().iter().map(status).chain(detaching).collect()
}
