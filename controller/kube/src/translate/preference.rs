//! Fills in what a preference prefers, where the machine of a VM says nothing.

use berth_model::vm::Vm;
use serde_json::{Value, json};

use super::disks::{MAX_VOLUMES, native_disk};
use super::unsupported;
use crate::json::Json as _;
use crate::status::{Result, Status};

/// The path in a preference, and that in the machine.
const DEFAULTS: [(&str, &str); 21] = [
    ("preferredArchitecture", "architecture"),
    ("requirements.architecture", "architecture"),
    ("preferredTerminationGracePeriodSeconds", "terminationGracePeriodSeconds"),
    ("preferredLaunchSecurity", "domain.launchSecurity"),
    ("machine.preferredMachineType", "domain.machine.type"),
    ("clock.preferredTimer", "domain.clock.timer"),
    ("features.preferredAcpi", "domain.features.acpi"),
    ("features.preferredApic", "domain.features.apic"),
    ("features.preferredHyperv", "domain.features.hyperv"),
    ("features.preferredSmm", "domain.features.smm"),
    ("devices.preferredAutoattachGraphicsDevice", "domain.devices.autoattachGraphicsDevice"),
    ("devices.preferredAutoattachInputDevice", "domain.devices.autoattachInputDevice"),
    ("devices.preferredAutoattachMemBalloon", "domain.devices.autoattachMemBalloon"),
    ("devices.preferredAutoattachPodInterface", "domain.devices.autoattachPodInterface"),
    ("devices.preferredAutoattachSerialConsole", "domain.devices.autoattachSerialConsole"),
    ("devices.preferredBlockMultiQueue", "domain.devices.blockMultiQueue"),
    ("devices.preferredNetworkInterfaceMultiQueue", "domain.devices.networkInterfaceMultiqueue"),
    ("devices.preferredRng", "domain.devices.rng"),
    ("devices.preferredTPM", "domain.devices.tpm"),
    ("devices.preferredUseVirtioTransitional", "domain.devices.useVirtioTransitional"),
    ("devices.preferredVideoType", "domain.devices.video.type"),
];
/// The sources of volumes that are disks unless the VM says otherwise.
const DISK_SOURCES: [&str; 4] = ["dataVolume", "persistentVolumeClaim", "containerDisk", "emptyDisk"];
const THREADS_PER_CORE: u64 = 2;

/// Sets a field that is absent. Unlike `set`, it keeps `{}`, which switches a device on.
pub(super) fn fill(object: &mut Value, path: &[&str], default: &Value) {
    if default.is_null() {
        return;
    }
    // A field that was stored before the schema had it may have any type.
    let field = path.iter().try_fold(object, |at, name| (at.is_null() || at.is_object()).then(|| &mut at[name]));
    if let Some(field) = field.filter(|field| field.is_null()) {
        *field = default.clone();
    }
}

pub(super) fn apply(spec: &mut Value, preferred: &Value, existing: Option<&Vm>) {
    for (from, to) in DEFAULTS {
        let default = from.split('.').fold(preferred, |value, name| &value[name]);
        fill(spec, &to.split('.').collect::<Vec<_>>(), default);
    }
    if ["utc", "timezone"].iter().all(|offset| spec["domain"]["clock"][offset].is_null()) {
        for (offset, value) in preferred["clock"]["preferredClockOffset"].entries() {
            fill(spec, &["domain", "clock", offset], value);
        }
    }
    apply_firmware(spec, &preferred["firmware"]);
    apply_disks(spec, &preferred["devices"], existing);
    apply_interfaces(spec, &preferred["devices"]);
    apply_inputs(spec, &preferred["devices"]);
}

fn apply_firmware(spec: &mut Value, firmware: &Value) {
    let bootloader = match &firmware["preferredEfi"] {
        Value::Null if firmware["preferredUseEfi"].is_true() => {
            json!({"efi": {"secureBoot": firmware["preferredUseSecureBoot"].is_true()}})
        }
        Value::Null if firmware["preferredUseBios"].is_true() => json!({"bios": {}}),
        Value::Null => return,
        efi => json!({"efi": efi}),
    };
    if spec["domain"]["firmware"]["bootloader"].is_blank() {
        spec["domain"]["firmware"]["bootloader"] = bootloader;
    }
}

fn devices<'a>(spec: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    spec.pointer_mut(&format!("/domain/devices/{list}")).and_then(Value::as_array_mut).into_iter().flatten()
}

fn apply_disks(spec: &mut Value, preferred: &Value, existing: Option<&Vm>) {
    let (bus, has_own_thread) = (&preferred["preferredDiskBus"], &preferred["preferredDiskDedicatedIoThread"]);
    if bus.is_null() && has_own_thread.is_null() {
        return;
    }
    let volumes = spec["volumes"].items().iter();
    let is_disk = |volume: &&Value| DISK_SOURCES.iter().any(|source| !volume[source].is_null());
    // Another bus would detach a disk that release 0.2 has attached without looking at the preference.
    let bus_of = |volume: &Value| {
        let attached = existing.filter(|_| !bus.is_null()).and_then(|vm| native_disk(vm, volume));
        attached.map_or_else(|| bus.clone(), |disk| disk.bus.to_string().into())
    };
    let buses: Vec<_> =
        volumes.filter(is_disk).take(MAX_VOLUMES).map(|one| (one["name"].clone(), bus_of(one))).collect();
    for (name, bus) in buses {
        if devices(spec, "disks").all(|disk| disk["name"] != name) {
            spec["domain"]["devices"]["disks"].push(json!({"name": name}));
        }
        for disk in devices(spec, "disks").filter(|disk| disk["name"] == name && disk["cdrom"].is_null()) {
            fill(disk, &["disk", "bus"], &bus);
            if ["", "virtio"].contains(&disk["disk"]["bus"].text()) {
                fill(disk, &["dedicatedIOThread"], has_own_thread);
            }
        }
    }
}

fn apply_interfaces(spec: &mut Value, preferred: &Value) {
    let (model, own) = (&preferred["preferredInterfaceModel"], &spec["domain"]["devices"]);
    let is_automatic =
        own["interfaces"].is_blank() && spec["networks"].is_blank() && own["autoattachPodInterface"] != false;
    if is_automatic && !model.is_null() {
        spec["domain"]["devices"]["interfaces"] = json!([{"name": "default"}]);
        spec["networks"] = json!([{"name": "default", "pod": {}}]);
    }
    devices(spec, "interfaces").for_each(|interface| fill(interface, &["model"], model));
}

fn apply_inputs(spec: &mut Value, preferred: &Value) {
    let (bus, kind) = (&preferred["preferredInputBus"], &preferred["preferredInputType"]);
    let own = &spec["domain"]["devices"];
    if own["autoattachInputDevice"].is_true() && own["inputs"].is_blank() && !(bus.is_null() && kind.is_null()) {
        spec["domain"]["devices"]["inputs"] = json!([{"name": "default-0"}]);
    }
    for input in devices(spec, "inputs") {
        fill(input, &["bus"], bus);
        fill(input, &["type"], kind);
    }
}

/// Arranges the CPUs of an instance type.
pub(super) fn topology(cpus: u64, preferred: &Value) -> Result<Value> {
    let (name, options) = (&preferred["cpu"]["preferredCPUTopology"], &preferred["cpu"]["spreadOptions"]);
    // Older manifests have `preferCores`.
    match name.text().to_ascii_lowercase().trim_start_matches("prefer") {
        "" | "any" | "sockets" => return Ok(json!({"sockets": cpus})),
        level @ ("cores" | "threads") => return Ok(json!({level: cpus})),
        "spread" if cpus == 1 => return Ok(json!({"sockets": cpus})),
        "spread" => {}
        _ => return Err(unsupported("spec.preference", name, "sockets, cores, threads, spread or any")),
    }
    let ratio = options["ratio"].as_u64().filter(|ratio| *ratio > 0).unwrap_or(2);
    let (cores, threads) = match options["across"].text() {
        "" | "SocketsCores" => (ratio, 1),
        "SocketsCoresThreads" => (ratio, THREADS_PER_CORE),
        "CoresThreads" => ((cpus / THREADS_PER_CORE).max(1), THREADS_PER_CORE),
        _ => {
            let known = "SocketsCores, SocketsCoresThreads or CoresThreads";
            return Err(unsupported("spec.preference", &options["across"], known));
        }
    };
    let per_socket = cores.saturating_mul(threads);
    if !cpus.is_multiple_of(per_socket) {
        let reason = format!("it cannot spread {cpus} CPUs over sockets with {cores} cores of {threads} threads");
        return Err(Status::invalid("spec.preference", reason));
    }
    Ok(json!({"sockets": cpus / per_socket, "cores": cores, "threads": threads}))
}
