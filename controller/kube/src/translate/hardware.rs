//! Devices, clock and features of a VM.

use berth_control::admit::CreateVm;
use berth_model::network::NicOptions;
use berth_model::vm::NicSpec;
use berth_model::vm::{
    ClockOffset, Hardware, Identity, NicModel, Performance, TabletBus, VideoModel, Vm, WatchdogAction, parse_uuid,
};
use berth_model::volume::DiskBus;
use berth_state::Cluster;
use serde_json::{Value, json};

use super::disks::Disks;
use super::{TEMPLATE, count, unsupported};
use crate::json::Json as _;
use crate::status::{Result, Status};

/// KubeVirt has no field for it.
pub(crate) const GENERATION_ID_ANNOTATION: &str = "berth.dev/generation-id";

/// KubeVirt's name of one of [`Hardware::ENLIGHTENMENTS`].
pub(crate) fn enlightenment_field(name: &str) -> &str {
    if name == "stimer" { "synictimer" } else { name }
}

/// Completes a request that has its size already. Returns warnings.
pub(super) fn set_hardware(
    view: &Cluster,
    request: &mut CreateVm,
    (spec, annotations): (&Value, &Value),
    disks: &Disks,
    existing: Option<&Vm>,
) -> Result<Vec<String>> {
    let (domain, devices) = (&spec["domain"], &spec["domain"]["devices"]);
    let mut warnings = fixed_settings(domain);
    let (watchdog, hyperv) = (&devices["watchdog"]["i6300esb"], &domain["features"]["hyperv"]);
    let action = choose("domain.devices.watchdog.i6300esb.action", &watchdog["action"], &WatchdogAction::ALL)?;
    let enlightenments =
        Hardware::ENLIGHTENMENTS.into_iter().filter(|(name, _)| is_on(&hyperv[enlightenment_field(name)]));
    // Only Berth's own API can ask for the time zone of the host.
    let local_time = existing.and_then(|vm| vm.spec.guest.hardware.clock).filter(|clock| *clock == ClockOffset::Local);
    let hardware = Hardware {
        boot_bus: disks.boot_bus,
        boot_serial: disks.boot_serial.clone(),
        boot_order: disks.boot_order.clone(),
        nic_model: nic_model(devices)?,
        generation_id: annotations[GENERATION_ID_ANNOTATION] == "true",
        watchdog: (!watchdog.is_null()).then(|| action.unwrap_or(WatchdogAction::Reset)),
        clock: if domain["clock"]["utc"].is_null() { local_time } else { Some(ClockOffset::Utc) },
        hyperv: enlightenments.map(|(name, _)| name.to_owned()).collect(),
        tablet: tablet(devices)?,
        video: choose("domain.devices.video.type", &devices["video"]["type"], &VideoModel::ALL)?.unwrap_or_default(),
        iothread_per_disk: set_iothreads(request, domain, &mut warnings)?,
        realtime: !domain["cpu"]["realtime"].is_null(),
        time_zone: domain["clock"]["timezone"]
            .as_str()
            .filter(|zone| !zone.is_empty() && view.has_machine_details())
            .map(str::to_owned),
        boot_limits: existing.map_or_default(|vm| vm.spec.guest.hardware.boot_limits),
        write_through: view.has_machine_details()
            && devices["disks"].items().iter().any(|disk| disk["cache"] == "writethrough"),
    };
    request.identity = identity(view, &domain["firmware"], &mut warnings);
    warnings.extend(sriov_warnings(view, request, devices));
    set_nic_options(view, request, devices, existing)?;
    if view.has_hardware_options() {
        // The CDs are known only when their images exist.
        request.media = vec![String::new(); disks.media.len()];
        request.hardware = Some(hardware);
    } else if existing.is_none() && (hardware.boot_bus == DiskBus::Sata || hardware.nic_model != NicModel::Virtio) {
        return Err(needs_version(&format!("{TEMPLATE}.domain.devices"), "a device for guests without virtio"));
    } else if hardware != Hardware::default() {
        // Release 0.2 has accepted such VMs.
        warnings.push("the VM gets the default devices, features and boot order: others need cluster version 3".into());
    }
    Ok(warnings)
}

/// Release 0.3 has accepted any text in these fields.
fn identity(view: &Cluster, firmware: &Value, warnings: &mut Vec<String>) -> Identity {
    let mut part = |name: &str, is_valid: fn(&str) -> bool| {
        let text = firmware[name].text();
        if text.is_empty() || is_valid(text) && view.has_machine_details() {
            return text.to_owned();
        }
        let reason = if is_valid(text) { "it needs cluster version 4" } else { "it is not valid in SMBIOS" };
        warnings.push(format!("{TEMPLATE}.domain.firmware.{name} has no effect: {reason}"));
        String::new()
    };
    let uuid = Some(part("uuid", |text| parse_uuid(text).is_some()));
    Identity { uuid, serial: Some(part("serial", Identity::is_valid_serial)), generation: None }
}

/// KubeVirt has a field only for the link. A NIC keeps the other options that Berth's own API has given it.
fn set_nic_options(view: &Cluster, request: &mut CreateVm, devices: &Value, existing: Option<&Vm>) -> Result<()> {
    let mut earlier: Vec<_> = existing.iter().flat_map(|vm| &vm.spec.nics).collect();
    for (index, nic) in request.nics.iter_mut().flatten().enumerate() {
        let same_mac = earlier.iter().position(|own| own.network == nic.network && own.mac == nic.mac);
        let position = same_mac.or_else(|| earlier.iter().position(|own| own.network == nic.network));
        if let Some(position) = position {
            nic.options.clone_from(&earlier.remove(position).options);
        }
        nic.options.link_down = devices["interfaces"][index]["state"] == "down";
        if nic.options.link_down && !view.has_site_networks() {
            let field = format!("{TEMPLATE}.domain.devices.interfaces[{index}].state");
            return Err(Status::invalid(&field, "down needs cluster version 4"));
        }
    }
    for removed in earlier {
        let is_alike = |nic: &&NicSpec| nic.network == removed.network && nic.mac == removed.mac;
        let differs = |nic: &NicSpec| {
            NicOptions { link_down: removed.options.link_down, ..nic.options.clone() } != removed.options
        };
        if request.nics.iter().flatten().filter(is_alike).any(differs) {
            let reason =
                format!("the NICs in {} have different options, and it is not clear which one stays", removed.network);
            return Err(Status::invalid(&format!("{TEMPLATE}.domain.devices.interfaces"), &reason));
        }
    }
    Ok(())
}

fn sriov_warnings(view: &Cluster, request: &CreateVm, devices: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, (interface, nic)) in devices["interfaces"].items().iter().zip(request.nics.iter().flatten()).enumerate()
    {
        let network = request.project.parse().ok().and_then(|project| view.network_by_name(&project, &nic.network));
        if !interface["sriov"].is_null() && network.is_none_or(|network| network.spec.virtual_functions().is_none()) {
            let field = format!("{TEMPLATE}.domain.devices.interfaces[{index}].sriov");
            warnings.push(format!("{field} has no effect unless {} is an SR-IOV network", nic.network));
        }
    }
    warnings
}

pub(super) fn needs_version(field: &str, what: &str) -> Status {
    Status::invalid(field, format!("{what} needs cluster version 3; see 'berth cluster raise-version'"))
}

/// The choice with this name; none if the field is blank.
pub(super) fn choose<T: Copy + ToString>(field: &str, name: &Value, choices: &[T]) -> Result<Option<T>> {
    if name.is_blank() {
        return Ok(None);
    }
    choices.iter().find(|choice| *name == choice.to_string()).map(|choice| Some(*choice)).ok_or_else(|| {
        let names: Vec<_> = choices.iter().map(ToString::to_string).collect();
        unsupported(&format!("{TEMPLATE}.{field}"), name, &names.join(" or "))
    })
}

fn is_on(feature: &Value) -> bool {
    !feature.is_null() && feature["enabled"] != false
}

/// A setting that a guest may depend on, and would not get.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Unsupported {
    field: String,
    reason: &'static str,
}

impl Unsupported {
    pub(super) fn refusal(&self) -> Status {
        Status::invalid(&self.field, self.reason)
    }

    pub(super) fn warning(&self) -> String {
        format!("{} has no effect: {}", self.field, self.reason)
    }
}

pub(super) fn unsupported_settings(view: &Cluster, domain: &Value) -> Vec<Unsupported> {
    let (cpu, clock, devices) = (&domain["cpu"], &domain["clock"], &domain["devices"]);
    let has_own_nodes = cpu["dedicatedCpuPlacement"].is_true() && !domain["memory"]["hugepages"].is_null();
    let refusals = [
        ("launchSecurity", !domain["launchSecurity"].is_null(), "Berth does not encrypt the memory of guests"),
        (
            "devices.useVirtioTransitional",
            devices["useVirtioTransitional"].is_true(),
            "use sata and e1000 for such a guest",
        ),
        (
            "devices.watchdog",
            !devices["watchdog"].is_null() && devices["watchdog"]["i6300esb"].is_null(),
            "it needs i6300esb",
        ),
        ("devices.inputs", devices["inputs"].items().len() > 1, "a VM can have one tablet"),
        ("clock.timezone", !clock["timezone"].is_blank() && !view.has_machine_details(), "it needs cluster version 4"),
        (
            "clock.utc.offsetSeconds",
            clock["utc"]["offsetSeconds"].as_i64().is_some_and(|seconds| seconds != 0),
            "only 0 is supported",
        ),
        ("cpu.realtime.mask", !cpu["realtime"]["mask"].is_blank(), "all CPUs get the real-time priority, or none"),
        ("cpu.numa", !cpu["numa"].is_blank() && !has_own_nodes, "it needs cpu.dedicatedCpuPlacement and hugepages"),
    ];
    let refused = refusals.into_iter().filter(|(_, is_refused, _)| *is_refused);
    refused.map(|(field, _, reason)| Unsupported { field: format!("{TEMPLATE}.domain.{field}"), reason }).collect()
}

/// Warnings about settings that differ from the only value that Berth has.
fn fixed_settings(domain: &Value) -> Vec<String> {
    let has_hyperv = domain["features"]["hyperv"].entries().any(|(_, feature)| is_on(feature));
    let fixed = [
        ("features.acpi.enabled", json!(true)),
        ("features.apic.enabled", json!(true)),
        ("features.smm.enabled", json!(true)),
        ("features.hyperv.spinlocks.spinlocks", json!(8191)),
        ("features.hyperv.synictimer.direct.enabled", json!(true)),
        ("features.hyperv.reenlightenment.enabled", json!(false)),
        ("clock.timer.hpet.present", json!(false)),
        ("clock.timer.pit.present", json!(true)),
        ("clock.timer.pit.tickPolicy", json!("delay")),
        ("clock.timer.rtc.present", json!(true)),
        ("clock.timer.rtc.tickPolicy", json!("catchup")),
        ("clock.timer.hyperv.present", json!(has_hyperv)),
        ("devices.autoattachMemBalloon", json!(!domain["cpu"]["dedicatedCpuPlacement"].is_true())),
    ];
    let warning = |(path, actual): (&str, Value)| {
        let (parent, name) = path.rsplit_once('.')?;
        let parent = parent.split('.').fold(domain, |value, name| &value[name]);
        // An object without its switch is switched on.
        let is_implied = parent.is_object() && parent[name].is_null() && ["enabled", "present"].contains(&name);
        let requested = if is_implied { &Value::Bool(true) } else { &parent[name] };
        (!requested.is_blank() && *requested != actual)
            .then(|| format!("{TEMPLATE}.domain.{path} has no effect: it is {actual} for this VM"))
    };
    fixed.into_iter().filter_map(warning).collect()
}

fn nic_model(devices: &Value) -> Result<NicModel> {
    let mut common = None;
    for (index, interface) in devices["interfaces"].items().iter().enumerate() {
        choose(&format!("domain.devices.interfaces[{index}].state"), &interface["state"], &["up", "down"])?;
        let field = format!("domain.devices.interfaces[{index}].model");
        let model = choose(&field, &interface["model"], &NicModel::ALL)?.unwrap_or_default();
        if *common.get_or_insert(model) != model {
            return Err(Status::invalid(
                &format!("{TEMPLATE}.{field}"),
                "all interfaces of a VM must have the same model",
            ));
        }
    }
    Ok(common.unwrap_or_default())
}

fn tablet(devices: &Value) -> Result<Option<TabletBus>> {
    let Some(input) = devices["inputs"].items().first() else {
        return Ok(devices["autoattachInputDevice"].is_true().then_some(TabletBus::Usb));
    };
    choose("domain.devices.inputs[0].type", &input["type"], &["tablet"])?;
    Ok(choose("domain.devices.inputs[0].bus", &input["bus"], &TabletBus::ALL)?.or(Some(TabletBus::Usb)))
}

/// Returns whether each disk gets an IOThread.
fn set_iothreads(request: &mut CreateVm, domain: &Value, warnings: &mut Vec<String>) -> Result<bool> {
    let policy = choose("domain.ioThreadsPolicy", &domain["ioThreadsPolicy"], &["shared", "auto", "supplementalPool"])?;
    let field = format!("{TEMPLATE}.domain.ioThreads.supplementalPoolThreadCount");
    match (policy, count(&domain["ioThreads"]["supplementalPoolThreadCount"], &field)?) {
        (Some("supplementalPool"), None) => return Err(Status::required(&field)),
        (Some("supplementalPool"), threads) if request.performance == Some(Performance::High) => {
            request.tuning.dedicated_iothreads = threads;
            return Ok(false);
        }
        (_, Some(_)) => warnings.push(format!("{field} has no effect without supplementalPool and dedicated CPUs")),
        (_, None) => {}
    }
    let has_own_thread = |disk: &Value| disk["dedicatedIOThread"].is_true();
    Ok(policy.is_some_and(|policy| policy != "shared") || domain["devices"]["disks"].items().iter().any(has_own_thread))
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::testing::vm_spec;
    use berth_model::vm::VmSpec;
    use berth_state::testing::World;

    use super::*;

    #[test]
    fn nic_does_not_inherit_the_options_of_its_removed_twin() {
        for (rate, is_clear) in [("none", true), ("1Gbit", false)] {
            let mut nics = vec![NicSpec::in_default_network(); 2];
            nics[1].options.set("rate", rate).unwrap();
            let mut world = World::new();
            let vm = world.add_vm(1, VmSpec { nics, ..vm_spec(1, Bytes::mib(64)) });
            let mut request = CreateVm { nics: Some(vec![NicSpec::in_default_network()]), ..CreateVm::default() };
            let result = set_nic_options(&world.cluster, &mut request, &Value::Null, Some(world.current_vm(vm)));
            assert_eq!(result.is_ok(), is_clear);
        }
    }
}
