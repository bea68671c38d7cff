//! Admission of new VMs and of changes to their specs.

use std::collections::BTreeSet;

use berth_model::failover::Protection;
use berth_model::image::ImageRef;
use berth_model::instancetype::PreferenceSpec;
use berth_model::mobility::VmMobility;
use berth_model::placement::Rules;
use berth_model::vm::{BootDevice, CpuShape, Guest, Identity, Machine, Performance, RunStrategy, Vm, VmSpec};
use berth_model::volume::{VolumeSource, VolumeSpec};
use berth_model::{Bytes, Meta, Name, Uid, VmUid};
use berth_state::storage::{BootContent, BootDisk, NewObject, StorageCommand};
use berth_state::{Body, Cluster, Precondition};

use super::disk::resolve_disks;
use super::fields::{check_labels, check_start_order, parse_name, parse_project, truncated};
use super::find::{Target, find_class, find_vm, find_volume};
use super::machine::MachineChoice;
use super::vm_request::{BootDiskRequest, CreateVm};
use super::{devices, hardware, mobility, network, protection, resize, rules, seed_data, spec, windows};
use crate::error::{Error, ErrorKind};
use crate::failover::reserve;
use crate::ports::Seal;

pub fn create_vm(view: &Cluster, request: &CreateVm, random: u128, seal: &dyn Seal) -> Result<Body, Error> {
    let name = parse_name("VM name", &request.name)?;
    let project = parse_project(&request.project)?;
    check_labels("labels", &request.labels, 63)?;
    check_start_order(&request.labels)?;
    check_labels("annotations", &request.annotations, 16 * 1024)?;
    let (boot, image, default_size) = resolve_boot_disk(view, request)?;
    let uid = VmUid(Uid::from_bits(random));
    let disks = resolve_disks(view, &project, &request.disks)?;
    let mut spec = VmSpec { disks, ..build_spec(view, request, image)? };
    spec.disk_size = request.disk_size.map_or(default_size, Bytes);
    spec.user_data = seed_data::admit(view, &project, request, spec.guest.seed, seal)?
        .map(|plain| seal.seal(&plain, uid.0.as_str().as_bytes()).map_err(seed_data::sealing_error))
        .transpose()?
        .map(Box::new);
    spec::check_device_budget(&spec)?;
    spec::check_fits_some_host(view, &spec)?;
    if view.vm_by_name(&project, &name).is_some() {
        return Err(berth_state::Rejection::NameTaken { kind: "VM".into(), name: name.to_string() }.into());
    }
    let meta = Meta::new(project.clone(), name.clone(), uid.0, view.last_entry_time);
    network::check_nics_available(view, &Vm::new(meta, spec.clone()), &spec.nics)?;
    reserve::check(view, &name, None, &spec)?;
    let choice = protection::Choice::new(view, &project, spec.preference.as_ref(), request.protection);
    protection::create(view, uid, spec, &choice, |spec| {
        let (project, name, spec) = (project.clone(), name.clone(), Box::new(spec));
        let (labels, annotations) = (request.labels.clone(), request.annotations.clone());
        if request.boot_disk == BootDiskRequest::default() && view.default_class().is_none() {
            return Body::CreateVm { uid, project, name, labels, annotations, spec };
        }
        let vm = NewObject { uid: uid.0, project, name, labels, annotations };
        StorageCommand::CreateVm { vm, spec, boot: boot.clone() }.into()
    })
}

/// The boot disk with its image, unless it is blank, and its size unless the request has one.
fn resolve_boot_disk(view: &Cluster, request: &CreateVm) -> Result<(BootDisk, Option<ImageRef>, Bytes), Error> {
    let BootDiskRequest { storage_class, keep, volume } = &request.boot_disk;
    let boot = BootDisk { content: BootContent::Image, class: find_class(view, storage_class)?, is_retained: *keep };
    if volume.is_empty() {
        let boots_from_network =
            request.hardware.iter().any(|hardware| hardware.boot_order.contains(&BootDevice::Network));
        if request.image.is_empty() && (boots_from_network || !request.media.is_empty()) {
            let size = request.disk_size.ok_or_else(|| {
                Error::invalid("BE-1012", "image is missing")
                    .hint("for a blank boot disk, give its size: --disk-size, or diskSize in a manifest")
            })?;
            return Ok((boot, None, Bytes(size)));
        }
        let image = spec::find_image(view, &parse_project(&request.project)?, &request.image)?;
        let size = image.virtual_size;
        return Ok((boot, Some(image), size));
    }
    if !request.image.is_empty() || boot.class.is_some() {
        return Err(Error::invalid("BE-1007", "boot_disk.volume excludes an image and a storage class"));
    }
    let volume = find_volume(view, &Target::named(&request.project, volume))?;
    let image = match &volume.spec.source {
        VolumeSource::Image(image) => Some(image.clone()),
        VolumeSource::Blank if view.has_hardware_options() => None,
        VolumeSource::Blank => {
            let message =
                format!("volume {:?} cannot be a boot disk, because it was not made from an image", volume.meta.name);
            return Err(Error::invalid("BE-1007", message).hint("raise the cluster version to 3"));
        }
    };
    Ok((BootDisk { content: BootContent::Volume(volume.uid()), ..boot }, image, volume.spec.size))
}

/// Project and spec of VMs like this one, for questions about capacity. The name does not matter, and the image is
/// optional.
pub(crate) fn preview_spec(view: &Cluster, request: &CreateVm) -> Result<(Name, VmSpec), Error> {
    let project = parse_project(&request.project)?;
    check_labels("labels", &request.labels, 63)?;
    check_start_order(&request.labels)?;
    let image = if request.image.is_empty() {
        crate::capacity::placeholder_image()
    } else {
        spec::find_image(view, &project, &request.image)?
    };
    let disks = resolve_disks(view, &project, &request.disks)?;
    let spec = VmSpec { disks, ..build_spec(view, request, Some(image))? };
    spec::check_device_budget(&spec)?;
    Ok((project, spec))
}

/// Validates a request whose image and volumes may not exist yet.
pub fn check_vm(view: &Cluster, request: &CreateVm, seal: &dyn Seal) -> Result<(), Error> {
    check_labels("labels", &request.labels, 63)?;
    check_start_order(&request.labels)?;
    let spec = build_spec(view, request, Some(crate::capacity::placeholder_image()))?;
    for disk in &request.disks {
        hardware::check_disk(disk.bus, disk.read_only, disk.serial.as_deref())?;
    }
    seed_data::admit(view, &parse_project(&request.project)?, request, spec.guest.seed, seal).map(drop)
}

/// Builds the spec without user data and volumes. Without an image, the boot disk is blank.
fn build_spec(view: &Cluster, request: &CreateVm, image: Option<ImageRef>) -> Result<VmSpec, Error> {
    let has_blank_disk = image.is_none();
    let image = image.unwrap_or_else(ImageRef::none);
    let disk_size = spec::resolve_disk_size(request.disk_size, &image)?;
    if has_blank_disk && request.disk_size.is_some() && disk_size < VolumeSpec::MIN_SIZE {
        return Err(Error::invalid("BE-1006", format!("disk size {disk_size} is below {}", VolumeSpec::MIN_SIZE))
            .hint("a number without a unit is in bytes; write 20GiB, for example"));
    }
    let (instance_type, cpus, memory) =
        spec::resolve_size(view, request.instance_type.as_deref(), request.cpus, request.memory)?;
    let performance = request.performance.unwrap_or(Performance::High);
    let preference = spec::find_preference(view, request.preference.as_deref())?;
    let mut spec = VmSpec {
        instance_type,
        cpus,
        memory,
        performance,
        tuning: spec::merge_tuning(
            performance,
            spec::default_cpu_shape(view, performance),
            preference.as_ref(),
            &request.tuning,
        )?,
        guest: Guest {
            has_blank_disk,
            has_file_disks: !request.file_disks.is_empty(),
            shares: request.shares.clone(),
            hardware: request.hardware.clone().unwrap_or_default(),
            identity: hardware::changed_identity(&Identity::default(), &request.identity)?,
            ..spec::merge_guest_settings(
                view,
                &parse_project(&request.project)?,
                preference.as_ref(),
                &request.tuning,
                &request.media,
            )?
        },
        preference: preference.map(|(name, _)| name),
        devices: devices::check_named(&request.devices)?,
        nics: network::validate_nics(request.nics.as_ref())?,
        dns: request.dns.clone(),
        rules: request.rules.clone(),
        image,
        disk_size,
        disks: Vec::new(),
        run: request.run_strategy.unwrap_or(RunStrategy::Always),
        grace: spec::resolve_grace_period(request.grace_period_ms)?,
        user_data: None,
        machine: Machine::default(),
        mobility: VmMobility {
            eviction: request.eviction.unwrap_or_default(),
            migration: request.migration,
            // It depends on the disks.
            protection: Protection::Off,
        },
    };
    let project = parse_project(&request.project)?;
    devices::add_of_instance_type(view, &mut spec);
    devices::set_virtual_functions(view, &project, &mut spec);
    windows::add_drivers(view, &project, &mut spec.guest);
    validate_spec(view, &spec)?;
    let choice = MachineChoice::new(view, &request.rules, None);
    (spec.machine.cpu, spec.machine.features) = choice.cpu(request.cpu_model.as_deref())?;
    (spec.machine.nested, spec.machine.edition) = (request.nested, choice.edition(&spec.guest));
    spec.machine.machine_type = choice.machine_type(request.machine_type.as_deref())?;
    choice.check_together(&spec.machine)?;
    Ok(spec)
}

fn validate_spec(view: &Cluster, spec: &VmSpec) -> Result<(), Error> {
    validate_parts(view, spec)?;
    rules::check_against_hosts(view, &spec.rules)
}

/// Validates the parts of a spec together.
pub(super) fn validate_parts(view: &Cluster, spec: &VmSpec) -> Result<(), Error> {
    spec::check_size_limits(spec.cpus, spec.memory)?;
    spec::check_max_size(spec)?;
    spec::check_whole_pages(spec)?;
    spec::check_devices(&spec.devices, spec.performance)?;
    spec::check_device_budget(spec)?;
    hardware::check_hardware(view, spec)?;
    network::check_guest_dns(&spec.dns)?;
    mobility::check_vm_mobility(&spec.mobility)?;
    rules::validate_rules(&spec.rules)
}

/// Request to change the spec of a VM; not validated.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct UpdateVm {
    /// Fields of `new_values` to apply, by their names in the API; all others stay as they are.
    pub fields: Vec<String>,
    /// New values for the named fields.
    pub new_values: CreateVm,
}

impl std::fmt::Debug for UpdateVm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UpdateVm").field("fields", &self.fields).finish_non_exhaustive()
    }
}

/// Fields that can be changed. User data is missing because the guest reads it only at its first boot.
const UPDATABLE_FIELDS: [&str; 36] = [
    "instance_type",
    "cpus",
    "memory_bytes",
    "performance",
    "preference",
    "tuning",
    "guest",
    "guest.media",
    "guest.hardware",
    "guest.identity",
    "devices",
    "nics",
    "dns",
    "image",
    "disk_size_bytes",
    "run_strategy",
    "grace_ms",
    "rules",
    "rules.hosts",
    "rules.host_wishes",
    "rules.host_group",
    "rules.tolerations",
    "rules.affinity",
    "rules.spread",
    "rules.priority",
    "machine.cpu_model",
    "machine.machine_type",
    "machine.nested",
    "machine",
    "mobility.eviction",
    protection::FIELD,
    "mobility.migration",
    "mobility.migration.max_downtime_ms",
    "mobility.migration.compression",
    "mobility.migration.auto_converge",
    "mobility.migration.on_stall",
];

/// Admits the deletion of a VM unless its label protects it.
pub fn delete_vm(view: &Cluster, target: &Target) -> Result<Body, Error> {
    let vm = find_vm(view, target)?;
    if vm.meta.is_delete_protected() {
        let name = vm.meta.name.as_str();
        let message = format!("VM {name:?} is protected against deletion");
        return Err(Error::new(ErrorKind::Precondition, "BE-2016", message)
            .hint(format!("remove the protection first: 'berth vm label {name} {}-'", Meta::DELETE_PROTECTION_LABEL)));
    }
    Ok(Body::DeleteVm { vm: vm.uid(), expect: target.precondition() })
}

/// Validates a new name. Apply checks that no other VM has it.
pub fn rename_vm(view: &Cluster, target: &Target, new_name: &str) -> Result<Body, Error> {
    let vm = find_vm(view, target)?;
    resize::check_stop_confirmed(view, vm)?;
    Ok(Body::RenameVm { vm: vm.uid(), name: parse_name("new_name", new_name)?, expect: target.precondition() })
}

/// Validates a change of a VM's spec. Apply checks which fields a placed VM may still change.
pub fn update_vm(view: &Cluster, target: &Target, request: &UpdateVm) -> Result<Body, Error> {
    // Scripts rely on the restart for a larger disk, at which cloud-init enlarges the file system.
    change_spec(view, target, request, false)
}

pub(super) fn change_spec(
    view: &Cluster,
    target: &Target,
    request: &UpdateVm,
    grows_live: bool,
) -> Result<Body, Error> {
    let UpdateVm { fields, new_values } = request;
    let requested_fields: BTreeSet<&str> = fields.iter().map(String::as_str).collect();
    if requested_fields.is_empty() {
        return Err(Error::invalid("BE-1012", "the request names no field to change")
            .hint(format!("name one or more of {}", UPDATABLE_FIELDS.join(", "))));
    }
    if let Some((at, invalid)) =
        fields.iter().enumerate().find(|(_, field)| !UPDATABLE_FIELDS.contains(&field.as_str()))
    {
        return Err(Error::invalid("BE-1007", format!("fields[{at}]: {:?} cannot be changed", truncated(invalid)))
            .hint(format!(
                "these can: {}; to start or stop the VM, use 'berth vm start' or 'berth vm stop'",
                UPDATABLE_FIELDS.join(", ")
            )));
    }
    let vm = find_vm(view, target)?;
    let current = &vm.spec;
    if fields == &["run_strategy"] {
        // Only the run strategy is written, so the rest of the spec may have changed since it was read.
        return Ok(Body::SetRun {
            vm: vm.uid(),
            run: new_values.run_strategy.unwrap_or(RunStrategy::Always),
            expect: target.precondition(),
        });
    }
    let mut spec = current.clone();
    if requested_fields.contains("run_strategy") {
        spec.run = new_values.run_strategy.unwrap_or(RunStrategy::Always);
    }
    if requested_fields.contains("grace_ms") {
        spec.grace = spec::resolve_grace_period(new_values.grace_period_ms)?;
    }
    update_size(view, &requested_fields, new_values, &mut spec)?;
    if ["performance", "preference", "tuning"].iter().any(|field| requested_fields.contains(field)) {
        update_tuning(view, &requested_fields, new_values, &mut spec)?;
    }
    update_guest(view, &vm.meta.project, &requested_fields, new_values, &mut spec)?;
    if requested_fields.contains("devices") {
        spec.devices = devices::check_named(&new_values.devices)?;
    } else if spec.instance_type.is_some() && spec.instance_type != current.instance_type {
        let former = devices::of_instance_type(view, current.instance_type.as_ref());
        spec.devices.retain(|demand| Some(*demand) != former);
        devices::add_of_instance_type(view, &mut spec);
    }
    if requested_fields.contains("nics") {
        spec.nics = network::validate_nics(new_values.nics.as_ref())?;
        for (nic, (of, assigned)) in spec.nics.iter_mut().zip(current.nics.iter().zip(&vm.nics)) {
            // A request for the address that the NIC has changes nothing.
            if nic.is_met_by(of, assigned) {
                nic.v4 = None;
            }
        }
        network::check_nics_available(view, vm, &spec.nics)?;
    }
    devices::set_virtual_functions(view, &vm.meta.project, &mut spec);
    if requested_fields.contains("dns") {
        spec.dns.clone_from(&new_values.dns);
    }
    if requested_fields.contains("image") {
        // Naming its own image again changes nothing, also after a refresh.
        let named = view.images.get(new_values.image.as_str());
        if !named.zip(current.boot_image()).is_some_and(|(image, used)| image.is_origin_of(used)) {
            spec.image = spec::find_image(view, &vm.meta.project, &new_values.image)?;
        }
        spec.guest.has_blank_disk = false;
    }
    if requested_fields.contains("image") || requested_fields.contains("disk_size_bytes") {
        let requested_size = if requested_fields.contains("disk_size_bytes") {
            new_values.disk_size
        } else if current.disk_size == current.image.virtual_size {
            // A size that came from the image follows it, but a disk does not shrink unasked.
            Some(current.disk_size.max(spec.image.virtual_size).0)
        } else {
            Some(current.disk_size.0)
        };
        spec.disk_size = spec::resolve_disk_size(requested_size, &spec.image)?;
    }
    replace_rules(&requested_fields, &new_values.rules, &mut spec.rules);
    mobility::replace_mobility(&requested_fields, new_values, &mut spec.mobility);
    protection::update(view, vm, &requested_fields, new_values.protection, &mut spec)?;
    validate_spec(view, &spec)?;
    update_machine(view, vm, &requested_fields, new_values, &mut spec)?;
    // The full spec is written, so it must still be the one that was read here.
    let expect = Precondition { revision: Some(target.precondition().revision.unwrap_or(vm.meta.revision)) };
    if requested_fields.iter().all(|field| field.starts_with("machine") || field.starts_with("mobility.")) {
        return Ok(Body::SetVmMobility { vm: vm.uid(), mobility: spec.mobility, machine: spec.machine, expect });
    }
    reserve::check(view, &vm.meta.name, Some(current), &spec)?;
    match &vm.assignment {
        None => spec::check_fits_some_host(view, &spec)?,
        Some(current) if !applies_in_place(view, &vm.spec, &spec, grows_live && view.can_grow_boot_disk(vm)) => {
            return resize::resize_stopped(view, vm, current, spec.clone(), expect)
                .map_err(|error| resize::name_earlier_code(error, &vm.spec, &spec));
        }
        // Whether the host has enough free is decided by apply.
        Some(_) => {}
    }
    Ok(Body::SetSpec { vm: vm.uid(), spec: Box::new(spec), expect })
}

/// Whether a VM takes a new spec without a restart: other rules, run and migration settings, other CDs and prefixes, and
/// more CPUs and memory up to its maximum, unless it is pinned.
fn applies_in_place(view: &Cluster, from: &VmSpec, to: &VmSpec, may_grow_disk: bool) -> bool {
    let disk_size = if may_grow_disk { to.disk_size.max(from.disk_size) } else { from.disk_size };
    let may_change_cds = view.has_hardware_options() && from.guest.can_change_live_to(&to.guest);
    let mut nics = from.nics.clone();
    for (nic, new) in nics.iter_mut().zip(&to.nics) {
        nic.prefixes.clone_from(&new.prefixes);
        nic.options.clone_from(&new.options);
    }
    let guest = if may_change_cds { to.guest.clone() } else { from.guest.clone() };
    let from = &VmSpec { guest, nics, disk_size, ..from.clone() };
    let (cpus, memory) = (to.cpus, to.memory);
    let grows = (from.cpus..=from.max_cpus()).contains(&cpus)
        && (from.memory..=from.max_memory()).contains(&memory)
        && (memory.0 - from.memory.0).is_multiple_of(VmSpec::MEMORY_STEP.0)
        && !to.performance.is_pinned();
    resize::differs_only_in_live_settings(from, to) && ((cpus, memory) == (from.cpus, from.memory) || grows)
}

/// The machine stays unless the request names it, even if the hosts have changed since it was chosen.
fn update_machine(
    view: &Cluster,
    vm: &Vm,
    requested_fields: &BTreeSet<&str>,
    new_values: &CreateVm,
    spec: &mut VmSpec,
) -> Result<(), Error> {
    if !requested_fields.iter().any(|field| field.starts_with("machine")) {
        return Ok(());
    }
    let own_host = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host));
    let choice = MachineChoice::new(view, &spec.rules, own_host.map(AsRef::as_ref));
    let renews = requested_fields.contains("machine");
    if renews {
        spec.machine.edition = choice.edition(&spec.guest);
    }
    if renews || requested_fields.contains("machine.cpu_model") {
        (spec.machine.cpu, spec.machine.features) = choice.cpu(new_values.cpu_model.as_deref())?;
    }
    if requested_fields.contains("machine.nested") {
        spec.machine.nested = new_values.nested;
    }
    if renews || requested_fields.contains("machine.machine_type") {
        spec.machine.machine_type = choice.machine_type(new_values.machine_type.as_deref())?;
    }
    choice.check_together(&spec.machine)
}

fn update_guest(
    view: &Cluster,
    project: &Name,
    requested_fields: &BTreeSet<&str>,
    new_values: &CreateVm,
    spec: &mut VmSpec,
) -> Result<(), Error> {
    let is_whole = requested_fields.contains("guest");
    if is_whole || requested_fields.contains("preference") {
        let existing = spec.preference.as_ref().map(Name::as_str).filter(|name| view.preferences.contains_key(*name));
        let preference = spec::find_preference(view, existing)?;
        let overrides = if is_whole { new_values.tuning } else { PreferenceSpec::default() };
        let Guest { system, firmware, tpm, seed, .. } =
            spec::merge_guest_settings(view, project, preference.as_ref(), &overrides, &[])?;
        spec.guest = Guest { system, firmware, tpm, seed, ..spec.guest.clone() };
    }
    if is_whole || requested_fields.contains("guest.media") {
        spec.guest = spec.guest.clone().with_drives(spec::resolve_drives(view, project, &new_values.media)?);
    }
    if is_whole || requested_fields.contains("guest.identity") {
        spec.guest.identity = hardware::changed_identity(&spec.guest.identity, &new_values.identity)?;
    }
    // Clients of earlier releases send no hardware, and must not remove it.
    if requested_fields.contains("guest.hardware") || is_whole && new_values.hardware.is_some() {
        spec.guest.hardware = new_values.hardware.clone().unwrap_or_default();
    }
    Ok(())
}

fn update_size(
    view: &Cluster,
    requested_fields: &BTreeSet<&str>,
    new_values: &CreateVm,
    spec: &mut VmSpec,
) -> Result<(), Error> {
    let (cpus, memory) = (requested_fields.contains("cpus"), requested_fields.contains("memory_bytes"));
    if requested_fields.contains("instance_type") && (cpus || memory || new_values.instance_type.is_some()) {
        let (cpus, memory) = (new_values.cpus.filter(|_| cpus), new_values.memory.filter(|_| memory));
        let (name, cpus, memory) = spec::resolve_size(view, new_values.instance_type.as_deref(), cpus, memory)?;
        (spec.instance_type, spec.cpus, spec.memory) = (name, cpus, memory);
        return Ok(());
    }
    if requested_fields.contains("instance_type") {
        spec.instance_type = None;
    }
    let missing =
        |field| Error::invalid("BE-1012", format!("{field} is missing")).hint("give each named field a value");
    if cpus {
        spec.cpus = new_values.cpus.ok_or_else(|| missing("cpus"))?;
    }
    if memory {
        spec.memory = Bytes(new_values.memory.ok_or_else(|| missing("memory_bytes"))?);
    }
    if cpus || memory {
        spec.instance_type = None;
    }
    Ok(())
}

/// Recomputes template, preference and overrides together. Of earlier overrides only the result is stored, so a
/// change of one of these starts again from the template. The current preference is applied again if it still exists.
fn update_tuning(
    view: &Cluster,
    requested_fields: &BTreeSet<&str>,
    new_values: &CreateVm,
    spec: &mut VmSpec,
) -> Result<(), Error> {
    let previous_performance = spec.performance;
    if requested_fields.contains("performance") {
        spec.performance = new_values.performance.unwrap_or(Performance::High);
    }
    // A guest that sees whole cores keeps them: its licences may count cores, and it may be older than the other shape.
    let keeps_cores = spec.performance == previous_performance && spec.tuning.cpu_shape == CpuShape::Cores;
    let default_shape = if keeps_cores { CpuShape::Cores } else { spec::default_cpu_shape(view, spec.performance) };
    let preference_name = if requested_fields.contains("preference") {
        new_values.preference.as_deref()
    } else {
        spec.preference.as_ref().map(Name::as_str).filter(|name| view.preferences.contains_key(*name))
    };
    let preference = spec::find_preference(view, preference_name)?;
    let overrides = if requested_fields.contains("tuning") { new_values.tuning } else { PreferenceSpec::default() };
    spec.tuning = spec::merge_tuning(spec.performance, default_shape, preference.as_ref(), &overrides)?;
    spec.preference = preference.map(|(name, _)| name);
    Ok(())
}

fn replace_rules(requested_fields: &BTreeSet<&str>, to: &Rules, rules: &mut Rules) {
    let all = requested_fields.contains("rules");
    let named = |field: &str| all || requested_fields.contains(field);
    let Rules { hosts, preferred_hosts, host_group, tolerations, affinity, spread, priority } = to.clone();
    if named("rules.hosts") {
        rules.hosts = hosts;
    }
    if named("rules.host_wishes") {
        rules.preferred_hosts = preferred_hosts;
    }
    if named("rules.host_group") {
        rules.host_group = host_group;
    }
    if named("rules.tolerations") {
        rules.tolerations = tolerations;
    }
    if named("rules.affinity") {
        rules.affinity = affinity;
    }
    if named("rules.spread") {
        rules.spread = spread;
    }
    if named("rules.priority") {
        rules.priority = priority;
    }
}

#[cfg(test)]
mod tests;
