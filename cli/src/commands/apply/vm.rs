//! Creates and updates VMs.

use berth_model::Meta;
use berth_model::vm::Guest;
use berth_proto::v1;
use berth_view::VmView;
use berth_view::network::NicView;
use berth_view::spec::{EvictionWord, ProtectionWord};
use berth_view::vm::VmSpecView;
use serde_json::{Value, json};

use super::difference::{Difference, differences};
use super::dry_run::{Step, change, unchecked_change};
use super::objects::check_class;
use super::{Change, Options};
use crate::client::RequestKind;
use crate::commands::request::{command_in, none_if_not_found, send};
use crate::commands::vm::{service_client, update};
use crate::commands::{Session, WriteOptions, migration, pool, require_field, volume};
use crate::failure::Failure;
use crate::manifest::{Metadata, VmManifest};
use crate::wait;

/// Fields of the API that are checked together: if one differs, all that the manifest has are sent.
const FIELD_GROUPS: [&[&str]; 2] =
    [&["instance_type", "cpus", "memory_bytes"], &["performance", "preference", "tuning", "guest"]];

const PROTECTION_FIELD: &str = "mobility.protection";

/// Changes that bring a VM to the state of its manifest.
#[derive(Debug, Default, PartialEq)]
struct VmChanges {
    differences: Vec<Difference>,
    labels: Vec<String>,
    notes: Option<String>,
    /// Fields of the spec, by their names in the API.
    fields: Vec<String>,
    /// All current NICs, if one of them gets other prefixes or options.
    rerouted_nics: Vec<NicView>,
    attach_nics: Vec<NicView>,
    /// MAC addresses of the NICs to detach.
    detach_nics: Vec<String>,
    attach_disks: Vec<String>,
    detach_disks: Vec<String>,
}

pub(super) async fn apply(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: VmManifest,
) -> Result<Change, Failure> {
    let (name, project) = (manifest.metadata.name.to_string(), session.global.project.clone());
    let consistency = session.consistency();
    let query = v1::GetVmRequest { consistency, project: project.clone(), name: name.clone() };
    let current = none_if_not_found(send!(session, &RequestKind::Read, service_client, get_vm, query))?;
    let (fields, metadata, missing_user_data) =
        (manifest.specified_fields(), manifest.metadata.clone(), manifest.user_data_warning());
    if current.is_some() {
        check_boot_disk(session, &manifest).await?;
    }
    let request = manifest.into_request(&project);
    let Some(current) = current else {
        if let Some(warning) = missing_user_data {
            session.printer.print_warning(&warning);
        }
        if request.boot_disk.is_some() {
            pool::require_support(session).await?;
        }
        crate::commands::machine_details::require_for(session, request.spec.iter()).await?;
        if migration::needs_support(&request) {
            migration::require_support(session).await?;
        }
        let WriteOptions { write, request_kind } =
            WriteOptions::new(None, None, None, wait::check_command(&project, &name));
        let query = v1::CreateVmRequest { write: Some(write), ..request };
        let answer = change!(session, options, &request_kind, service_client, create_vm as CreateVm, query)?;
        for warning in answer.into_iter().flat_map(|answer| answer.warnings) {
            session.printer.print_warning(&warning);
        }
        return Ok(Change::Created);
    };
    let current = VmView::from(require_field(current.vm, "VM")?);
    let spec = request.spec.unwrap_or_default();
    let changes = compare(&fields, &metadata, &spec, &current)?;
    if changes == VmChanges::default() {
        return Ok(Change::Unchanged);
    }
    crate::commands::machine_details::require_for(session, std::iter::once(&spec)).await?;
    if migration::update_needs_support(&changes.fields) || migration::has_hardware_options(&spec) {
        migration::require_support(session).await?;
    }
    Box::pin(execute(session, options, &current, &changes, &metadata, spec)).await?;
    Ok(Change::Updated(changes.differences))
}

/// Fails if the boot disk of an existing VM differs from the manifest.
async fn check_boot_disk(session: &mut Session<'_>, manifest: &VmManifest) -> Result<(), Failure> {
    let (name, class, keep) =
        (&manifest.metadata.name, manifest.spec.storage_class.as_deref(), manifest.spec.keep_disk);
    if class.is_none() && keep.is_none() {
        return Ok(());
    }
    let disk = volume::read::get(session, format!("vm/{name}")).await?;
    check_class(&disk, class)?;
    let Some(keep) = keep.filter(|keep| *keep != disk.status.delete_protected) else { return Ok(()) };
    let verb = if keep { "protect" } else { "unprotect" };
    Err(Failure::failed(format!("VM {name} exists, and a manifest cannot change its keepDisk"))
        .code("BE-2001")
        .hint(format!("use '{}'", command_in(&disk.metadata.project, &format!("volume {verb} vm/{name}")))))
}

fn compare(
    fields: &[(&'static str, &'static str)],
    metadata: &Metadata,
    spec: &v1::VmSpec,
    current: &VmView,
) -> Result<VmChanges, Failure> {
    let wrong = |error| Failure::failed(format!("cannot compare the manifest: {error}")).code("BE-9001");
    let requested = VmSpecView::from(spec.clone());
    let (desired, existing) =
        (serde_json::to_value(&requested).map_err(wrong)?, serde_json::to_value(&current.spec).map_err(wrong)?);
    let mut changes = VmChanges::default();
    let annotations =
        differences("metadata.annotations", &json!(metadata.annotations), &json!(current.metadata.annotations));
    let notes_field = format!("metadata.annotations.{}", Meta::NOTES_ANNOTATION);
    if let Some(first) = annotations.iter().find(|change| change.field != notes_field) {
        return Err(Failure::failed(format!("annotations of a VM cannot be changed: {first}"))
            .code("BE-2010")
            .hint("remove them from the manifest, or use labels"));
    }
    changes.notes = metadata.annotations.get(Meta::NOTES_ANNOTATION).filter(|_| !annotations.is_empty()).cloned();
    changes.differences = annotations;
    let labels = differences("metadata.labels", &json!(metadata.labels), &json!(current.metadata.labels));
    changes.labels = metadata
        .labels
        .iter()
        .filter(|(key, value)| current.metadata.labels.get(*key) != Some(value))
        .map(|(key, _)| key.clone())
        .collect();
    changes.differences.extend(labels);
    for (name, in_api) in fields {
        let (path, empty) = (format!("spec.{name}"), Value::Null);
        let (desired, existing) = (desired.get(*name).unwrap_or(&empty), existing.get(*name).unwrap_or(&empty));
        let found = match *name {
            "nics" => {
                compare_nics(&requested.nics, current, &mut changes);
                continue;
            }
            "disks" => {
                compare_disks(&requested, current, &mut changes)?;
                continue;
            }
            // These are completed by templates and preferences.
            "tuning" => differences(&path, desired, existing),
            "guest" => {
                let mut found = differences(&path, desired, existing);
                // The cluster has added the drivers.
                let rest = current.spec.guest.media.strip_prefix(requested.guest.media.as_slice());
                if requested.guest.media.len() == 1 && rest.is_some_and(|rest| rest == [Guest::DRIVERS_IMAGE]) {
                    found.retain(|difference| !difference.field.starts_with("spec.guest.media"));
                }
                // Options that the hardware of a manifest leaves out return to their defaults.
                if let Some(hardware) = &requested.guest.hardware {
                    let current = current.spec.guest.hardware.clone().unwrap_or_default();
                    found.retain(|difference| !difference.field.starts_with("spec.guest.hardware"));
                    let field = "spec.guest.hardware".to_owned();
                    found.extend((*hardware != current).then(|| Difference {
                        field,
                        from: json!(current),
                        to: json!(hardware),
                    }));
                }
                found
            }
            // "network" is the default.
            "dns" if requested.dns.is_default() && current.spec.dns.is_default() => Vec::new(),
            "cpuModel" if has_cpu_model(&current.spec, &requested.cpu_model) => Vec::new(),
            // The cluster has replaced it by a version, which must not change whenever hosts are upgraded.
            "machineType" if requested.machine_type == "q35" => Vec::new(),
            "evictionStrategy"
                if requested.eviction_strategy == current.spec.eviction_strategy.or(Some(EvictionWord::Migrate)) =>
            {
                Vec::new()
            }
            // Views leave out "off".
            "protection" => {
                let [desired, existing] = [requested.protection, current.spec.protection]
                    .map(|protection| json!(protection.unwrap_or(ProtectionWord::Off)));
                // Another preference would otherwise replace the protection that the manifest names.
                if desired == existing && changes.fields.iter().any(|field| field == "preference") {
                    changes.fields.push(PROTECTION_FIELD.to_owned());
                }
                differences(&path, &desired, &existing)
            }
            _ if desired == existing => Vec::new(),
            _ => vec![Difference { field: path, from: existing.clone(), to: desired.clone() }],
        };
        if !found.is_empty() {
            changes.fields.push((*in_api).to_owned());
            changes.differences.extend(found);
        }
    }
    for group in FIELD_GROUPS {
        if changes.fields.iter().any(|field| group.contains(&field.as_str())) {
            changes.fields.retain(|field| !group.contains(&field.as_str()));
            let set = fields.iter().map(|(_, in_api)| *in_api).filter(|field| group.contains(field));
            changes.fields.extend(set.map(str::to_owned));
        }
    }
    Ok(changes)
}

/// The cluster replaces `cluster` by a model, which must not change whenever a host joins. It reports none for a VM that has
/// the CPU and the newest machine type of its host.
fn has_cpu_model(current: &VmSpecView, requested: &str) -> bool {
    let has_host_cpu = matches!(current.cpu_model.as_str(), "" | "host");
    match requested {
        "host" => has_host_cpu,
        "cluster" => !has_host_cpu,
        model => model == current.cpu_model,
    }
}

/// The order of NICs does not matter, because guests find them by their MAC addresses.
fn compare_nics(requested: &[NicView], current: &VmView, changes: &mut VmChanges) {
    let addresses = &current.status.addresses;
    let mut left: Vec<(&NicView, &String)> = current.spec.nics.iter().zip(&current.status.macs).collect();
    // A NIC with a certain address first: one without would also take its counterpart.
    let mut requested: Vec<&NicView> = requested.iter().collect();
    requested.sort_by_key(|nic| (nic.mac.is_empty(), nic.ip.is_empty()));
    let mut rerouted = current.spec.nics.clone();
    for nic in requested {
        let has_ip = |mac: &String| {
            nic.ip.is_empty() || addresses.iter().any(|found| found.mac == *mac && found.address == nic.ip)
        };
        let is_met = |(existing, mac): &(&NicView, &String)| {
            existing.network == nic.network && (nic.mac.is_empty() || nic.mac == **mac) && has_ip(mac)
        };
        match left.iter().position(is_met) {
            Some(at) => {
                let (existing, mac) = left.remove(at);
                let field = format!("prefixes of NIC {mac}");
                changes.differences.extend(differences(&field, &json!(nic.prefixes), &json!(existing.prefixes)));
                for (own, _) in rerouted.iter_mut().zip(&current.status.macs).filter(|(_, own)| *own == mac) {
                    own.prefixes.clone_from(&nic.prefixes);
                    if nic.options.is_some() && !nic.option_texts().eq(own.option_texts()) {
                        let [new, old] = [nic, existing].map(|nic| json!(nic.option_texts().collect::<Vec<_>>()));
                        changes.differences.extend(differences(&format!("options of NIC {mac}"), &new, &old));
                        own.options.clone_from(&nic.options);
                    }
                }
            }
            None => changes.attach_nics.push(nic.clone()),
        }
    }
    if rerouted != current.spec.nics {
        changes.rerouted_nics = rerouted;
    }
    changes.detach_nics = left.iter().map(|(_, mac)| (*mac).clone()).collect();
    let field = || "spec.nics".to_owned();
    changes.differences.extend(changes.attach_nics.iter().map(|nic| Difference {
        field: field(),
        from: Value::Null,
        to: json!(format!("a NIC in {}", nic.network)),
    }));
    changes.differences.extend(left.into_iter().map(|(nic, mac)| Difference {
        field: field(),
        from: json!(format!("{mac} in {}", nic.network)),
        to: Value::Null,
    }));
}

fn compare_disks(requested: &VmSpecView, current: &VmView, changes: &mut VmChanges) -> Result<(), Failure> {
    for disk in &requested.disks {
        let attached = current.spec.disks.iter().find(|attached| attached.name == disk.name);
        if attached.is_some_and(|attached| {
            (&attached.bus, attached.read_only, &attached.serial) != (&disk.bus, disk.read_only, &disk.serial)
        }) {
            return Err(Failure::failed(format!(
                "volume {} is attached in another way, which cannot be changed",
                disk.name
            ))
            .code("BE-2014")
            .hint(format!(
                "detach it with 'berth vm disk detach {} {}', then repeat the command",
                current.metadata.name, disk.name
            )));
        }
    }
    let names = |spec: &VmSpecView| spec.disks.iter().map(|disk| disk.name.clone()).collect::<Vec<_>>();
    let (requested, existing) = (names(requested), names(&current.spec));
    changes.attach_disks = requested.iter().filter(|name| !existing.contains(name)).cloned().collect();
    changes.detach_disks = existing.iter().filter(|name| !requested.contains(name)).cloned().collect();
    if !(changes.attach_disks.is_empty() && changes.detach_disks.is_empty()) {
        changes.differences.push(Difference {
            field: "spec.disks".into(),
            from: json!(existing),
            to: json!(requested),
        });
    }
    Ok(())
}

async fn execute(
    session: &mut Session<'_>,
    options: &mut Options,
    current: &VmView,
    changes: &VmChanges,
    metadata: &Metadata,
    spec: v1::VmSpec,
) -> Result<(), Failure> {
    let (project, name) = (session.global.project.clone(), current.metadata.name.clone());
    // Another VM may get the same name meanwhile.
    let write_options = || {
        let WriteOptions { write, request_kind } =
            WriteOptions::new(None, Some(current.metadata.uid.clone()), None, wait::check_command(&project, &name));
        (Some(write), request_kind)
    };
    if !changes.labels.is_empty() {
        let (write, request_kind) = write_options();
        let set = changes.labels.iter().map(|key| (key.clone(), metadata.labels[key].clone())).collect();
        let (project, name) = (project.clone(), name.clone());
        let request = v1::UpdateLabelsRequest { write, project, name, set, remove: Vec::new() };
        let answer = change!(session, options, &request_kind, service_client, update_labels as UpdateLabels, request)?;
        session.print_warnings(&answer.unwrap_or_default().warnings);
    }
    if let Some(notes) = changes.notes.clone() {
        let (write, request_kind) = write_options();
        let request = v1::SetNotesRequest { write, project: project.clone(), name: name.clone(), notes };
        unchecked_change!(session, options, &request_kind, service_client, set_notes, request)?;
    }
    if !changes.rerouted_nics.is_empty() {
        let ((write, request_kind), nics) = (write_options(), changes.rerouted_nics.iter().cloned().map(Into::into));
        let spec = Some(v1::VmSpec { nics: Some(v1::Nics { nics: nics.collect() }), ..v1::VmSpec::default() });
        let (project, name) = (project.clone(), name.clone());
        let request = v1::UpdateVmRequest { write, project, name, spec, fields: vec!["nics".to_owned()] };
        change!(session, options, &request_kind, service_client, update_vm as UpdateVm, request)?;
    }
    for mac in &changes.detach_nics {
        let (write, request_kind) = write_options();
        let request = v1::DetachNicRequest { write, project: project.clone(), name: name.clone(), mac: mac.clone() };
        change!(session, options, &request_kind, service_client, detach_nic as DetachNic, request)?;
    }
    for volume in &changes.detach_disks {
        let (write, request_kind) = write_options();
        let (project, name, volume) = (project.clone(), name.clone(), volume.clone());
        let request = v1::DetachDiskRequest { write, project, name, volume };
        change!(session, options, &request_kind, service_client, detach_disk as DetachDisk, request)?;
    }
    for nic in &changes.attach_nics {
        let (write, request_kind) = write_options();
        let nic = Some(nic.clone().into());
        let request = v1::AttachNicRequest { write, project: project.clone(), name: name.clone(), nic };
        change!(session, options, &request_kind, service_client, attach_nic as AttachNic, request)?;
    }
    // A VM that is still protected would be refused a local volume.
    let ends_protection = spec.mobility.as_ref().is_some_and(|mobility| mobility.protection() == v1::Protection::Off);
    if ends_protection && current.spec.protection.is_some() && !changes.attach_disks.is_empty() {
        let (write, request_kind) = write_options();
        let request = v1::UpdateVmRequest {
            write,
            project: project.clone(),
            name: name.clone(),
            spec: Some(v1::VmSpec { mobility: spec.mobility, ..v1::VmSpec::default() }),
            fields: vec![PROTECTION_FIELD.to_owned()],
        };
        change!(session, options, &request_kind, service_client, update_vm as UpdateVm, request)?;
    }
    for disk in spec.disks.iter().filter(|disk| changes.attach_disks.contains(&disk.name)) {
        let (write, request_kind) = write_options();
        let (project, name, disk) = (project.clone(), name.clone(), Some(disk.clone()));
        let request = v1::AttachDiskRequest { write, project, name, disk };
        change!(session, options, &request_kind, service_client, attach_disk as AttachDisk, request)?;
    }
    if !changes.fields.is_empty() {
        let (write, request_kind) = write_options();
        let request = v1::UpdateVmRequest {
            write,
            project: project.clone(),
            name: name.clone(),
            spec: Some(v1::VmSpec { user_data: None, user_data_secret: String::new(), disks: Vec::new(), ..spec }),
            fields: changes.fields.clone(),
        };
        match &mut options.dry_run {
            Some(plan) => {
                plan.steps.push(Step::UpdateVm(request));
                plan.restart = options.restart.then(|| update::check_restartable(current));
            }
            None => {
                Box::pin(update::change_spec(session, &request_kind, request, options.restart, options.wait_timeout))
                    .await?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{Object, parse};

    fn current() -> VmView {
        let address = |mac: &str, v4: &str| v1::NicAddress { mac: mac.into(), v4: v4.into(), v6: String::new() };
        v1::Vm {
            meta: Some(v1::Meta { name: "web-1".into(), ..v1::Meta::default() }),
            spec: Some(v1::VmSpec {
                cpus: Some(2),
                memory_bytes: Some(1 << 30),
                performance: v1::Performance::Density.into(),
                image: "tiny".into(),
                disk_size_bytes: Some(1 << 30),
                run_strategy: v1::RunStrategy::Always.into(),
                nics: Some(v1::Nics {
                    nics: ["lan", "lan"]
                        .map(|network| v1::NicSpec { network: network.into(), ..v1::NicSpec::default() })
                        .into(),
                }),
                disks: vec![v1::Disk { name: "data".into(), bus: v1::DiskBus::Virtio.into(), ..v1::Disk::default() }],
                ..v1::VmSpec::default()
            }),
            nics: ["52:54:00:00:00:01", "52:54:00:00:00:02"]
                .map(|mac| v1::Nic { address: Some(address(mac, "")), ..v1::Nic::default() })
                .into(),
            status: Some(v1::VmStatus {
                addresses: vec![v1::GuestAddress {
                    address: "10.20.0.9".into(),
                    mac: "52:54:00:00:00:02".into(),
                    ..v1::GuestAddress::default()
                }],
                ..v1::VmStatus::default()
            }),
            ..v1::Vm::default()
        }
        .into()
    }

    fn changes(spec: &str) -> VmChanges {
        let text = format!(
            "apiVersion: berth/v1\nkind: VirtualMachine\nmetadata: {{ name: web-1 }}\nspec: {{ image: tiny, {spec} }}\n"
        );
        let Object::VirtualMachine(manifest) = parse("vm.yaml", &text).unwrap().remove(0) else { panic!() };
        let (fields, metadata) = (manifest.specified_fields(), manifest.metadata.clone());
        compare(&fields, &metadata, &manifest.into_request("default").spec.unwrap(), &current()).unwrap()
    }

    #[test]
    fn manifest_of_existing_vm_changes_nothing() {
        let same = "cpus: 2, memory: 1024MiB, performance: density, dns: {}, rules: {}, disks: [{ name: data }], \
                    nics: [{ network: lan, ip: 10.20.0.9 }, { network: lan }]";
        assert_eq!(changes(same), VmChanges::default());
    }

    #[test]
    fn defaults_of_machine_and_eviction_are_no_differences() {
        let defaults = "cpuModel: host, machineType: q35, evictionStrategy: Migrate, migration: {}";
        assert_eq!(changes(defaults), VmChanges::default());
        let others =
            "cpuModel: cluster, machineType: pc-q35-7.2, evictionStrategy: stop, migration: { onStall: pause }";
        let fields = ["machine.cpu_model", "machine.machine_type", "mobility.eviction", "mobility.migration"];
        assert_eq!(changes(others).fields, fields);
        let named = VmSpecView { cpu_model: "EPYC-Rome".into(), ..current().spec };
        let is_met = ["cluster", "EPYC-Rome", "EPYC", "host"].map(|requested| has_cpu_model(&named, requested));
        assert_eq!(is_met, [true, true, false, false]);
    }

    #[test]
    fn protection_is_sent_if_it_differs_or_could_be_replaced() {
        assert_eq!(changes("protection: off"), VmChanges::default());
        let found = changes("protection: on");
        assert_eq!(found.fields, [PROTECTION_FIELD]);
        assert_eq!(found.differences[0].to_string(), "spec.protection: off -> on");
        assert_eq!(changes("preference: ha, protection: off").fields, [PROTECTION_FIELD, "preference"]);
    }

    #[test]
    fn other_prefixes_keep_the_nic() {
        let found = changes("nics: [{ network: lan }, { network: lan, ip: 10.20.0.9, prefixes: [172.20.1.0/24] }]");
        let prefixes: Vec<_> = found.rerouted_nics.iter().map(|nic| nic.prefixes.join(" ")).collect();
        assert_eq!(prefixes, ["", "172.20.1.0/24"]);
        assert_eq!((found.attach_nics.len(), found.detach_nics.len(), found.differences.len()), (0, 0, 1));
    }

    #[test]
    fn only_differences_are_sent() {
        let found =
            changes("cpus: 4, memory: 1GiB, runStrategy: Halted, disks: [{ name: logs }], nics: [{ network: lan }]");
        assert_eq!(found.fields, ["run_strategy", "cpus", "memory_bytes"]);
        assert_eq!((found.attach_disks, found.detach_disks), (vec!["logs".into()], vec!["data".into()]));
        assert_eq!((found.attach_nics, found.detach_nics), (vec![], vec!["52:54:00:00:00:02".into()]));
    }
}
