//! VirtualMachines: what the client sent, corrected by what was changed through other APIs since, and the status.

use std::collections::BTreeSet;

use berth_control::Seal;
use berth_control::status::vm_status_on;
use berth_model::PageSize;
use berth_model::kube::KubeProgress;
use berth_model::mobility::{EvictionStrategy, MigrationState};
use berth_model::vm::{CpuShape, DnsPolicy, Firmware, Performance, RunStrategy, Vm, VmPhase};
use berth_state::apply::stays_down;
use serde_json::{Value, json};

use super::{condition, instance, mark_deleted, native, stored};
use crate::json::Json as _;
use crate::quantity;
use crate::source::VmSource;
use crate::translate::disks::{self, CLUSTER_IMAGES};
use crate::translate::mobility::{PROTECTION_ANNOTATION, eviction_name, eviction_strategy, protection_name};
use crate::translate::vm::{
    DISKS, PERFORMANCE_ANNOTATION, labels_of, may_need_restart, run_strategy, set_run_strategy,
};

/// Reasons of obstacles that are also values of `printableStatus`.
pub(crate) const UNSCHEDULABLE: &str = "ErrorUnschedulable";
pub(crate) const CLAIM_NOT_FOUND: &str = "ErrorPvcNotFound";
pub(crate) const DATA_VOLUME_ERROR: &str = "DataVolumeError";
pub(crate) const IMAGE_PULL_ERROR: &str = "ErrImagePull";
pub(crate) const PROVISIONING: &str = "Provisioning";

pub(super) fn virtual_machine(source: &VmSource, seal: &dyn Seal) -> Option<Value> {
    let mut object = without_status(source, seal, false)?;
    let created_at =
        source.stored.as_ref().map(|stored| &stored.meta).or_else(|| Some(&source.vm.as_ref()?.meta))?.created_at;
    let progress = source.stored.as_ref().map(|stored| &stored.progress);
    let obstacle = progress.and_then(|progress| progress.obstacle.as_ref());
    let (reason, message) =
        obstacle.map_or((PROVISIONING, ""), |(reason, message)| (reason.as_str(), message.as_str()));
    let (printable, mut conditions) = match &source.vm {
        Some(vm) => {
            let status = vm_status_on(vm, source.host.as_deref());
            let is_migrating = source.moves.migration_state().is_some_and(MigrationState::is_under_way);
            (
                printable_status(vm, status.phase, is_migrating),
                instance::conditions(source, seal, &object["spec"]["template"]["spec"], vm, &status),
            )
        }
        None => {
            let is_printable = [UNSCHEDULABLE, CLAIM_NOT_FOUND, DATA_VOLUME_ERROR, IMAGE_PULL_ERROR].contains(&reason);
            (
                if is_printable { reason } else { PROVISIONING },
                vec![condition("Ready", false, reason, message, created_at)],
            )
        }
    };
    match (reason, source.vm.is_some()) {
        _ if obstacle.is_none() => {}
        (UNSCHEDULABLE, false) => {
            conditions.push(condition("PodScheduled", false, "Unschedulable", message, created_at));
        }
        (super::volume::FAILED, _) => conditions.push(condition("Failure", true, "FailedCreate", message, created_at)),
        (_, false) => {}
        (_, true)
            if progress.is_some_and(|progress| progress.pending_fields.iter().any(|field| may_need_restart(field))) =>
        {
            conditions.push(condition("RestartRequired", true, "", message, created_at));
        }
        (_, true) => conditions.push(condition("DataVolumesReady", false, reason, message, created_at)),
    }
    let is_restart_required = conditions.iter().any(|condition| condition["type"] == "RestartRequired");
    if !is_restart_required && source.vm.as_deref().is_some_and(runs_on_other_machine) {
        let message = "it gets its CPU model and machine type when it is stopped and started";
        conditions.push(condition("RestartRequired", true, "", message, created_at));
    }
    let is_deleting = !object["metadata"]["deletionTimestamp"].is_null();
    let mut status = json!({
        "printableStatus": if is_deleting { "Terminating" } else { printable },
        "observedGeneration": object["metadata"]["generation"],
        "conditions": conditions,
    });
    status.set("runStrategy", run_strategy(&object["spec"]).map_or_default(|run| run.to_string()));
    status.set("instancetypeRef", object["spec"]["instancetype"].clone());
    status.set("preferenceRef", object["spec"]["preference"].clone());
    if instance::uid(source).is_some() {
        status["created"] = true.into();
    }
    if ["Running", "Migrating"].contains(&printable)
        && instance::passes_readiness_probe(source, seal, &object["spec"]["template"]["spec"])
    {
        status["ready"] = true.into();
    }
    object["status"] = status;
    Some(object)
}

/// Whether the guest was started before its CPU model or machine type was changed.
fn runs_on_other_machine(vm: &Vm) -> bool {
    let Some(running) = vm.observed.as_ref().and_then(|observed| observed.machine.as_ref()) else { return false };
    let wanted = &vm.spec.machine;
    running.cpu != wanted.cpu || wanted.machine_type.is_some() && running.machine_type != wanted.machine_type
}

fn printable_status(vm: &Vm, phase: VmPhase, is_migrating: bool) -> &'static str {
    match phase {
        VmPhase::Deleting => "Terminating",
        _ if !instance::is_active(vm) => "Stopped",
        VmPhase::Pending if vm.unplaced.is_some() => UNSCHEDULABLE,
        VmPhase::Pending | VmPhase::Assigned | VmPhase::Starting if !stays_down(vm) => "Starting",
        VmPhase::Pending | VmPhase::Assigned | VmPhase::Starting | VmPhase::Stopping | VmPhase::Stopped => "Stopping",
        VmPhase::Running if is_migrating => "Migrating",
        VmPhase::Running => "Running",
        VmPhase::Paused => "Paused",
        VmPhase::Failing => "CrashLoopBackOff",
        VmPhase::Unknown => "Unknown",
    }
}

/// `is_actual`: the size and disks that the VM has, and not those that it will get.
pub(super) fn without_status(source: &VmSource, seal: &dyn Seal, is_actual: bool) -> Option<Value> {
    let Some(object) = &source.stored else { return source.vm.as_deref().map(from_native) };
    let mut shown = stored(object, seal);
    let Some(vm) = source.vm.as_deref().filter(|_| shown["spec"].is_object()) else { return Some(shown) };
    let KubeProgress { pending_fields, is_restarting, applied_size, is_eviction_applied, .. } = &object.progress;
    correct_labels(&mut shown, vm);
    // Stopping a VM with the strategy Always halts it.
    let run = if *is_restarting && vm.spec.run == RunStrategy::Halted { RunStrategy::Always } else { vm.spec.run };
    set_run_strategy(&mut shown["spec"], run);
    let is_resized = *applied_size != Some((vm.spec.cpus, vm.spec.memory));
    let is_resizing = pending_fields.iter().any(|field| may_need_restart(field));
    let has_instancetype = !shown["spec"]["instancetype"].is_null();
    let shows_own_size =
        if is_actual { is_resized || is_resizing || has_instancetype } else { is_resized && !is_resizing };
    if shows_own_size {
        set_size(&mut shown["spec"]["template"]["spec"]["domain"], vm);
        if !is_actual {
            shown["spec"].remove("instancetype");
        }
    }
    if is_actual || !pending_fields.contains(DISKS) {
        correct_disks(&mut shown["spec"]["template"]["spec"], vm);
    }
    if *is_eviction_applied {
        correct_eviction(&mut shown["spec"]["template"]["spec"], vm.spec.mobility.eviction);
    }
    correct_protection(&mut shown["spec"]["template"], vm);
    mark_deleted(&mut shown, object.meta.deleted_at.or(vm.meta.deleted_at));
    Some(shown)
}

fn correct_eviction(spec: &mut Value, actual: EvictionStrategy) {
    if eviction_name(eviction_strategy(spec).unwrap_or_default()) != eviction_name(actual) {
        spec["evictionStrategy"] = eviction_name(actual).into();
    }
}

/// Shows also a protection that came from the project, the preference or another API.
fn correct_protection(template: &mut Value, vm: &Vm) {
    let actual = vm.spec.mobility.protection;
    let is_named = !template["metadata"]["annotations"][PROTECTION_ANNOTATION].is_null();
    if is_named || actual.is_on() {
        template["metadata"]["annotations"][PROTECTION_ANNOTATION] = protection_name(actual).into();
    }
}

fn correct_labels(object: &mut Value, vm: &Vm) {
    let sent = labels_of(object);
    let keys: BTreeSet<_> = sent.keys().chain(vm.meta.labels.keys()).collect();
    for key in keys.into_iter().filter(|key| sent.get(*key) != vm.meta.labels.get(*key)) {
        if let Some(labels) = object.pointer_mut("/spec/template/metadata/labels") {
            labels.remove(key);
        }
        object["metadata"]["labels"].remove(key);
        if let Some(value) = vm.meta.labels.get(key) {
            object["metadata"]["labels"][key] = value.as_str().into();
        }
    }
    let labels = object["metadata"].remove("labels");
    object["metadata"].set("labels", labels);
}

pub(crate) fn set_size(domain: &mut Value, vm: &Vm) {
    let (spec, tuning) = (&vm.spec, &vm.spec.tuning);
    let has_sockets = tuning.cpu_shape == CpuShape::Sockets || spec.max_cpus() > spec.cpus;
    let mut cpu = json!({if has_sockets { "sockets" } else { "cores" }: spec.cpus});
    let mut memory = json!({"guest": quantity::format(spec.memory)});
    if tuning.max_cpus > 0 {
        cpu["maxSockets"] = tuning.max_cpus.into();
    }
    if tuning.max_memory.0 > 0 {
        memory["maxGuest"] = quantity::format(tuning.max_memory).into();
    }
    if spec.performance.is_pinned() {
        cpu["dedicatedCpuPlacement"] = true.into();
    }
    if tuning.dedicated_emulator {
        cpu["isolateEmulatorThread"] = true.into();
    }
    if tuning.pages != PageSize::Small {
        memory["hugepages"] = json!({"pageSize": quantity::format(tuning.pages.bytes())});
    }
    if spec.guest.hardware.realtime {
        cpu["realtime"] = json!({});
    }
    cpu.set("model", domain["cpu"]["model"].clone());
    (domain["cpu"], domain["memory"], domain["resources"]) = (cpu, memory, json!({}));
}

/// Drops the volumes that were detached, and adds those that were attached.
fn correct_disks(spec: &mut Value, vm: &Vm) {
    let listed = disks::attached(spec, vm);
    for (name, claim) in &listed {
        if !vm.spec.disks.iter().any(|disk| disk.name.as_str() == claim) {
            disks::remove(spec, name);
        }
    }
    for disk in vm.spec.disks.iter().filter(|disk| !listed.iter().any(|(_, claim)| disk.name.as_str() == claim)) {
        let is_taken = spec["volumes"].items().iter().any(|volume| volume["name"] == disk.name.as_str());
        let name = if is_taken { disk.volume.to_string() } else { disk.name.to_string() };
        let mut claim = json!({"claimName": disk.name, "hotpluggable": true});
        if disk.read_only {
            claim["readOnly"] = true.into();
        }
        spec["volumes"].push(json!({"name": name, "persistentVolumeClaim": claim}));
        let mut device = json!({"name": name, "disk": {"bus": disk.bus.to_string()}});
        device.set("serial", disk.serial.clone());
        spec["domain"]["devices"]["disks"].push(device);
    }
}

/// A VM of another API. Its user data and placement rules are not shown, and stay as they are when a client writes it.
fn from_native(vm: &Vm) -> Value {
    let mut spec = json!({
        "terminationGracePeriodSeconds": vm.spec.grace.0 / 1000,
        "domain": {"devices": {"disks": [{"name": "boot", "disk": {"bus": "virtio"}}]}},
        "volumes": [{"name": "boot", "containerDisk": {"image": format!("{CLUSTER_IMAGES}{}", vm.spec.image.name)}}],
    });
    set_size(&mut spec["domain"], vm);
    correct_disks(&mut spec, vm);
    correct_eviction(&mut spec, vm.spec.mobility.eviction);
    for (index, nic) in vm.spec.nics.iter().enumerate() {
        let name = instance::default_interface_name(index);
        let mut interface = json!({"name": name, "bridge": {}});
        interface.set("macAddress", nic.mac.map(|mac| mac.to_string()));
        spec["domain"]["devices"]["interfaces"].push(interface);
        spec["networks"].push(match nic.network.as_str() {
            "default" if index == 0 => json!({"name": name, "pod": {}}),
            network => json!({"name": name, "multus": {"networkName": network}}),
        });
    }
    if vm.spec.nics.is_empty() {
        spec["domain"]["devices"]["autoattachPodInterface"] = false.into();
    }
    let devices = vm.spec.named_devices().flat_map(|demand| (0..demand.count).map(|_| demand.kind));
    for (index, kind) in devices.enumerate() {
        spec["domain"]["devices"]["hostDevices"]
            .push(json!({"name": format!("device{index}"), "deviceName": kind.to_string()}));
    }
    if vm.spec.guest.firmware != Firmware::Bios {
        spec["domain"]["firmware"]["bootloader"]["efi"] =
            json!({"secureBoot": vm.spec.guest.firmware == Firmware::SecureBoot});
    }
    if vm.spec.guest.tpm {
        spec["domain"]["devices"]["tpm"] = json!({"persistent": true});
    }
    if vm.spec.dns.policy == DnsPolicy::Own {
        spec["dnsPolicy"] = "None".into();
    }
    let mut dns = Value::Null;
    dns.set("nameservers", vm.spec.dns.servers.iter().map(ToString::to_string).collect::<Value>());
    dns.set("searches", vm.spec.dns.search.clone());
    spec.set("dnsConfig", dns);
    let mut object = native(&vm.meta);
    object["spec"] = json!({"runStrategy": vm.spec.run.to_string(), "template": {"spec": spec}});
    if vm.spec.performance == Performance::Density {
        object["spec"]["template"]["metadata"]["annotations"][PERFORMANCE_ANNOTATION] =
            vm.spec.performance.to_string().into();
    }
    correct_protection(&mut object["spec"]["template"], vm);
    super::hardware::add(&mut object["spec"]["template"], vm);
    object
}
