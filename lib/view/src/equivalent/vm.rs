//! Requests about VMs.

use std::mem::take;

use berth_proto::v1;
use serde_json::{Value, json};

use super::command::{Command, kebab_case, keyword, label_changes};
use super::{amount, document, metadata, span, take_whole, without_empty, write_whole};
use crate::network::NicView;
use crate::spec::{
    AffinitySpec, Device, EvictionWord, GuestSettings, MigrationOptions, PreferredHostsSpec, ProtectionWord, RulesSpec,
    SpreadSpec, TolerationSpec, Tuning, Unsatisfiable,
};
use crate::{enum_name, performance_name};

pub(super) fn create(request: &mut v1::CreateVmRequest) -> Option<Command> {
    let v1::BootDiskOptions { mut storage_class, keep, mut volume } = request.boot_disk.take().unwrap_or_default();
    let command = Command::about("vm create", &mut request.project, &mut request.name);
    let command = take_whole(&mut request.spec, |spec| {
        // Other settings of a disk need `berth vm disk attach`.
        let volumes = take(&mut spec.disks).into_iter().map(|mut disk| {
            disk.bus = if disk.bus() == v1::DiskBus::Virtio { 0 } else { disk.bus };
            write_whole(&disk, |disk| Some(take(&mut disk.name)))
        });
        let volumes = volumes.collect::<Option<Vec<_>>>()?;
        let command = spec_options(command, spec)?.each("volume", volumes);
        Some(
            command
                .each("user-data", spec.user_data.take().map(|_| "user-data.yaml"))
                .text("user-data-secret", &mut spec.user_data_secret)
                .each("vendor-data", spec.vendor_data.take().map(|_| "vendor-data.yaml"))
                .each("network-config", spec.network_config.take().map(|_| "network-config.yaml")),
        )
    })?;
    let command = command.text("class", &mut storage_class).flag("keep-disk", keep).text("boot-volume", &mut volume);
    Some(command.pairs("label", &mut request.labels).pairs("annotation", &mut request.annotations))
}

/// The options that `create` and `update` share.
fn spec_options(command: Command, spec: &mut v1::VmSpec) -> Option<Command> {
    let mut guest = GuestSettings::from_wire(spec.guest.take().unwrap_or_default());
    let (media, hardware) = (take(&mut guest.media), guest.hardware.take());
    let identity = guest.identity.take().unwrap_or_default();
    let v1::Machine { mut machine_type, mut cpu_model, nested, .. } = spec.machine.take().unwrap_or_default();
    let v1::VmMobility { eviction, migration, protection } = spec.mobility.take().unwrap_or_default();
    let migration = MigrationOptions::from(migration.unwrap_or_default());
    if migration.bandwidth.is_some() || migration.streams.is_some() || migration.time_per_gib_ms.is_some() {
        return None;
    }
    let devices = devices(spec)?.into_iter().map(|Device { kind, count }| format!("{}={count}", kind.0));
    let has_no_nics = spec.nics.as_ref().is_some_and(|nics| nics.nics.is_empty());
    let nics = spec.nics.take().unwrap_or_default().nics;
    let nics = nics.iter().map(|nic| write_whole(nic, |nic| Some(nic_text(nic)))).collect::<Option<Vec<_>>>()?;
    let dns = spec.dns.take().unwrap_or_default();
    let command = command
        .text("image", &mut spec.image)
        .text("instancetype", &mut spec.instance_type)
        .each("cpus", spec.cpus.take())
        .each("memory", spec.memory_bytes.take().map(amount))
        .each("disk-size", spec.disk_size_bytes.take().map(amount))
        .text("performance", &mut performance_name(take(&mut spec.performance)))
        .text("preference", &mut spec.preference)
        .settings(&Tuning::from_wire(spec.tuning.take().unwrap_or_default()))?
        .settings(&guest)?
        .each("cd", media)
        .settings(&hardware.unwrap_or_default())?
        .each("device", devices)
        .each("network", nics)
        .flag("no-network", has_no_nics)
        .each("dns-policy", dns_policy(&dns))
        .each("dns-server", dns.servers)
        .each("dns-search", dns.search)
        .each("run-strategy", run_strategy(&mut spec.run_strategy).as_deref().map(kebab_case))
        .each("grace", spec.grace_ms.take().map(span))
        .text("cpu-model", &mut cpu_model)
        .each("nested", nested)
        .each("machine-uuid", identity.uuid)
        .each("machine-serial", identity.serial)
        .each("machine-generation", identity.generation)
        .text("machine-type", &mut machine_type)
        .each("eviction", EvictionWord::from_wire(eviction).map(keyword))
        .each("protection", ProtectionWord::from_wire(protection).map(keyword))
        .each("max-downtime", migration.max_downtime_ms.map(span))
        .settings(&MigrationOptions { max_downtime_ms: None, ..migration })?;
    Some(rule_options(command, RulesSpec::from_wire(spec.rules.take().unwrap_or_default())?))
}

fn rule_options(command: Command, rules: RulesSpec) -> Command {
    let RulesSpec { hosts, host_wishes, host_group, tolerations, affinity, spread, priority } = rules;
    let wish = |PreferredHostsSpec { weight, hosts }| format!("{weight}:{}", keyword(hosts));
    let toleration = |TolerationSpec { key, value, effect }| {
        let value = value.map_or_default(|value| format!("={value}"));
        let effect = effect.map_or_default(|effect| format!(":{}", keyword(effect)));
        format!("{}{value}{effect}", key.as_deref().unwrap_or("*"))
    };
    let even = |SpreadSpec { domain, max_skew, when_unsatisfiable, vms }| {
        let soft = if when_unsatisfiable == Unsatisfiable::ScheduleAnyway { "soft:" } else { "" };
        format!("{}:{max_skew}:{soft}{}", keyword(domain), keyword(vms))
    };
    let command = command
        .each("on-hosts", hosts.into_iter().map(keyword))
        .each("prefer-hosts", host_wishes.into_iter().map(wish))
        .each("host-group", host_group)
        .each("tolerate", tolerations.into_iter().map(toleration))
        .each("spread", spread.into_iter().map(even))
        .each("priority", Some(priority).filter(|priority| *priority != 0));
    affinity.into_iter().fold(command, |command, AffinitySpec { anti, domain, vms, preferred_weight }| {
        let soft = preferred_weight.map_or_default(|weight| format!("soft:{weight}:"));
        command.option(if anti { "apart" } else { "near" }, format!("{soft}{}:{}", keyword(domain), keyword(vms)))
    })
}

fn devices(spec: &mut v1::VmSpec) -> Option<Vec<Device>> {
    take(&mut spec.devices).into_iter().map(Device::from_wire).collect()
}

fn nic_text(nic: &mut v1::NicSpec) -> String {
    let options: Vec<_> = NicView::from(nic.clone()).option_texts().collect();
    nic.options = None;
    let parts = [("", take(&mut nic.network)), ("mac=", take(&mut nic.mac)), ("ip=", take(&mut nic.v4))];
    let parts = parts.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, value)| format!("{key}{value}"));
    let prefixes = take(&mut nic.prefixes).into_iter().map(|prefix| format!("prefix={prefix}"));
    parts.chain(prefixes).chain(options).collect::<Vec<_>>().join(",")
}

fn dns_policy(dns: &v1::GuestDns) -> Option<&'static str> {
    match dns.policy() {
        v1::DnsPolicy::Unspecified => None,
        v1::DnsPolicy::Network => Some("network"),
        v1::DnsPolicy::Own => Some("own"),
    }
}

fn run_strategy(field: &mut i32) -> Option<String> {
    Some(take(field)).filter(|strategy| *strategy != 0).map(enum_name::<v1::RunStrategy>)
}

fn bus(disk: &mut v1::Disk) -> Option<String> {
    Some(take(&mut disk.bus)).filter(|bus| *bus != 0).map(|bus| enum_name::<v1::DiskBus>(bus).to_lowercase())
}

pub(super) fn manifest(request: &mut v1::CreateVmRequest) -> Option<Value> {
    let mut spec = take_whole(&mut request.spec, manifest_spec)?;
    take_whole(&mut request.boot_disk, |disk| {
        spec["storageClass"] = take(&mut disk.storage_class).into();
        spec["keepDisk"] = json!(take(&mut disk.keep).then_some(true));
        Some(())
    })?;
    // An empty list of NICs differs from none, and the image is required even if there is only a CD.
    let (nics, image) = (spec["nics"].take(), spec["image"].take());
    let mut spec = without_empty(spec);
    spec["image"] = image;
    if !nics.is_null() {
        spec["nics"] = nics;
    }
    let mut meta = metadata(Some(&mut request.project), &mut request.name, &mut request.labels);
    meta["annotations"] = json!(take(&mut request.annotations));
    Some(document("VirtualMachine", without_empty(meta), json!({"spec": spec})))
}

fn manifest_spec(spec: &mut v1::VmSpec) -> Option<Value> {
    let v1::Machine { machine_type, cpu_model, nested, .. } = spec.machine.take().unwrap_or_default();
    let v1::VmMobility { eviction, migration, protection } = spec.mobility.take().unwrap_or_default();
    let nic = |nic: v1::NicSpec| without_empty(json!(NicView::from(nic)));
    let disk = |disk: &mut v1::Disk| {
        let (name, serial, read_only) = (take(&mut disk.name), take(&mut disk.serial), take(&mut disk.read_only));
        Some(without_empty(
            json!({"name": name, "bus": bus(disk), "serial": serial, "readOnly": read_only.then_some(true)}),
        ))
    };
    let disks = take(&mut spec.disks).iter().map(|one| write_whole(one, disk)).collect::<Option<Vec<_>>>()?;
    let dns = spec.dns.take().unwrap_or_default();
    let [user_data, vendor_data, network_config] =
        [&mut spec.user_data, &mut spec.vendor_data, &mut spec.network_config]
            .map(|bytes| bytes.take().map(String::from_utf8).transpose());
    let grace = spec.grace_ms.take_if(|millis| millis.is_multiple_of(1000));
    Some(json!({
        "image": take(&mut spec.image),
        "instanceType": take(&mut spec.instance_type),
        "cpus": spec.cpus.take(),
        "memory": spec.memory_bytes.take().map(amount),
        "diskSize": spec.disk_size_bytes.take().map(amount),
        "performance": performance_name(take(&mut spec.performance)),
        "preference": take(&mut spec.preference),
        "tuning": Tuning::from_wire(spec.tuning.take().unwrap_or_default()),
        "guest": GuestSettings::from_wire(spec.guest.take().unwrap_or_default()),
        "devices": devices(spec)?,
        "nics": spec.nics.take().map(|nics| nics.nics.into_iter().map(nic).collect::<Vec<_>>()),
        "dns": without_empty(json!({"policy": dns_policy(&dns), "servers": dns.servers, "search": dns.search})),
        "rules": RulesSpec::from_wire(spec.rules.take().unwrap_or_default())?,
        "disks": disks,
        "runStrategy": run_strategy(&mut spec.run_strategy),
        "graceSeconds": grace.map(|millis| millis / 1000),
        "cpuModel": cpu_model,
        "nested": nested,
        "machineType": machine_type,
        "evictionStrategy": EvictionWord::from_wire(eviction),
        "migration": MigrationOptions::from(migration.unwrap_or_default()),
        "protection": ProtectionWord::from_wire(protection),
        "userData": user_data.ok()?,
        "userDataSecret": take(&mut spec.user_data_secret),
        "vendorData": vendor_data.ok()?,
        "networkConfig": network_config.ok()?,
    }))
}

pub(super) fn update(request: &mut v1::UpdateVmRequest) -> Option<Command> {
    let mut given = request.spec.take().unwrap_or_default();
    let mut rules = given.rules.clone().unwrap_or_default();
    let (mut machine, mobility) = (given.machine.take().unwrap_or_default(), given.mobility.take().unwrap_or_default());
    let (mut changed, mut dropped) = (v1::VmSpec::default(), Vec::new());
    for field in take(&mut request.fields) {
        /// Moves a value to `changed`, and yields whether it is empty and the word with which `--drop` then removes it.
        macro_rules! copy {
            ($to:expr, $from:expr, $word:expr) => {{
                let value = $from;
                let is_empty = is_default(&value);
                $to = value;
                (is_empty, $word.filter(|_| is_empty))
            }};
        }
        let none = None::<&str>;
        let (is_empty, to_drop) = match field.as_str() {
            "instance_type" => copy!(changed.instance_type, take(&mut given.instance_type), none),
            "cpus" => copy!(changed.cpus, given.cpus, none),
            "memory_bytes" => copy!(changed.memory_bytes, given.memory_bytes, none),
            "image" => copy!(changed.image, take(&mut given.image), none),
            "disk_size_bytes" => copy!(changed.disk_size_bytes, given.disk_size_bytes, none),
            "performance" => copy!(changed.performance, given.performance, none),
            "run_strategy" => copy!(changed.run_strategy, given.run_strategy, none),
            "grace_ms" => copy!(changed.grace_ms, given.grace_ms, none),
            "nics" => copy!(changed.nics, given.nics.take(), none),
            "dns" => copy!(changed.dns, given.dns.take(), none),
            "preference" => copy!(changed.preference, take(&mut given.preference), Some("preference")),
            "devices" => copy!(changed.devices, take(&mut given.devices), Some("devices")),
            "tuning" => {
                copy!(*changed.tuning.get_or_insert_default(), given.tuning.unwrap_or_default(), Some("tuning"))
            }
            "guest" => {
                copy!(*changed.guest.get_or_insert_default(), given.guest.take().unwrap_or_default(), Some("guest"))
            }
            "machine.cpu_model" => {
                copy!(changed.machine.get_or_insert_default().cpu_model, take(&mut machine.cpu_model), none)
            }
            "machine.machine_type" => {
                copy!(changed.machine.get_or_insert_default().machine_type, take(&mut machine.machine_type), none)
            }
            "mobility.eviction" => copy!(changed.mobility.get_or_insert_default().eviction, mobility.eviction, none),
            "mobility.protection" => {
                copy!(changed.mobility.get_or_insert_default().protection, mobility.protection, none)
            }
            "rules" => {
                // An option replaces only the rules of its own kind.
                changed.rules = given.rules.take();
                (false, Some("rules"))
            }
            rule => {
                let to = changed.rules.get_or_insert_default();
                match rule.strip_prefix("rules.")? {
                    "hosts" => copy!(to.hosts, take(&mut rules.hosts), Some("on-hosts")),
                    "host_wishes" => copy!(to.host_wishes, take(&mut rules.host_wishes), Some("prefer-hosts")),
                    "host_group" => copy!(to.host_group, take(&mut rules.host_group), Some("host-group")),
                    "tolerations" => copy!(to.tolerations, take(&mut rules.tolerations), Some("tolerate")),
                    "affinity" => copy!(to.affinity, take(&mut rules.affinity), Some("affinity")),
                    "spread" => copy!(to.spread, take(&mut rules.spread), Some("spread")),
                    "priority" => copy!(to.priority, rules.priority, Some("priority")),
                    _ => return None,
                }
            }
        };
        // An instance type brings its size. No option sets another field back to its default.
        let follows_type = matches!(field.as_str(), "cpus" | "memory_bytes" | "instance_type");
        if is_empty && to_drop.is_none() && !follows_type {
            return None;
        }
        dropped.extend(to_drop);
    }
    let has_two_sizes = !changed.instance_type.is_empty() && (changed.cpus.is_some() || changed.memory_bytes.is_some());
    if has_two_sizes || is_default(&changed) && dropped.is_empty() {
        return None;
    }
    let command = Command::about("vm update", &mut request.project, &mut request.name).each("drop", dropped);
    write_whole(&changed, |spec| spec_options(command, spec))
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

pub(super) fn label(request: &mut v1::UpdateLabelsRequest) -> Option<Command> {
    let changes = label_changes(&mut request.set, &mut request.remove);
    let command = Command::about("vm label", &mut request.project, &mut request.name);
    (!changes.is_empty()).then(|| changes.into_iter().fold(command, Command::word))
}

pub(super) fn rename(request: &mut v1::RenameVmRequest) -> Option<Command> {
    Some(Command::about("vm rename", &mut request.project, &mut request.name).word(take(&mut request.new_name)))
}

pub(super) fn clone(request: &mut v1::CloneVmRequest) -> Option<Command> {
    let (verb, source) = if request.from_vm.is_empty() {
        ("snapshot clone", &mut request.from_snapshot)
    } else {
        ("vm clone", &mut request.from_vm)
    };
    let command = Command::about(verb, &mut request.project, source)
        .word(take(&mut request.name))
        .text("class", &mut request.storage_class)
        .each("run-strategy", run_strategy(&mut request.run_strategy).as_deref().map(kebab_case));
    Some(command.pairs("label", &mut request.labels))
}

pub(super) fn stop(request: &mut v1::StopVmRequest) -> Option<Command> {
    Some(Command::about("vm stop", &mut request.project, &mut request.name).flag("force", take(&mut request.force)))
}

pub(super) fn restart(request: &mut v1::RestartVmRequest) -> Option<Command> {
    Some(Command::about("vm restart", &mut request.project, &mut request.name).flag("force", take(&mut request.force)))
}

pub(super) fn relocate(request: &mut v1::MoveVmRequest) -> Option<Command> {
    Some(Command::about("vm move", &mut request.project, &mut request.name).text("host", &mut request.host))
}

pub(super) fn migrate(request: &mut v1::MigrateVmRequest) -> Option<Command> {
    let is_paused = take(&mut request.method) == i32::from(v1::MigrationMethod::Paused);
    let command = Command::about("vm migrate", &mut request.project, &mut request.name).text("to", &mut request.host);
    Some(command.flag("paused", is_paused).each("priority", request.priority.take()))
}

pub(super) fn attach_disk(request: &mut v1::AttachDiskRequest) -> Option<Command> {
    let command = Command::about("vm disk attach", &mut request.project, &mut request.name);
    take_whole(&mut request.disk, |disk| {
        let command = command.word(take(&mut disk.name)).each("bus", bus(disk)).text("serial", &mut disk.serial);
        Some(command.flag("read-only", take(&mut disk.read_only)))
    })
}

pub(super) fn detach_disk(request: &mut v1::DetachDiskRequest) -> Option<Command> {
    Some(Command::about("vm disk detach", &mut request.project, &mut request.name).word(take(&mut request.volume)))
}

pub(super) fn attach_nic(request: &mut v1::AttachNicRequest) -> Option<Command> {
    let command = Command::about("vm nic attach", &mut request.project, &mut request.name);
    take_whole(&mut request.nic, |nic| {
        let command = command.text("network", &mut nic.network).text("mac", &mut nic.mac).text("ip", &mut nic.v4);
        Some(command.each("prefix", take(&mut nic.prefixes)))
    })
}

pub(super) fn detach_nic(request: &mut v1::DetachNicRequest) -> Option<Command> {
    Some(Command::about("vm nic detach", &mut request.project, &mut request.name).word(take(&mut request.mac)))
}
