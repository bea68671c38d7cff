//! Conversion of VMs and their specs between the API and the model.

use berth_control::admit::{BootDiskRequest, CreateVm, DiskRequest};
use berth_control::status;
use berth_model::Name;
use berth_model::failover::Protection;
use berth_model::instancetype::PreferenceSpec;
use berth_model::mobility::MigrationOverrides;
use berth_model::placement::Rules;
use berth_model::vm::{DeviceDemand, GuestDns, NicSpec, Vm};
use berth_proto::convert::{self, disk_bus_from_wire, vm_to_wire};
use berth_proto::status::to_status;
use berth_proto::{ConvertError, v1};
use berth_state::Cluster;
use tonic::{Code, Status};

use super::error;

pub(super) fn to_wire(view: &Cluster, vm: &Vm) -> v1::Vm {
    vm_to_wire(vm, status::derive_vm_status(view, vm))
}

/// Parses a page token: the last object of the previous page, as `project/name`.
pub fn parse_page_token(token: &str) -> Result<Option<(Name, Name)>, Status> {
    if token.is_empty() {
        return Ok(None);
    }
    let parsed =
        token.split_once('/').and_then(|(project, name)| Some((project.parse().ok()?, Name::subdomain(name).ok()?)));
    parsed.map(Some).ok_or_else(|| {
        to_status(
            Code::InvalidArgument,
            "BE-1007",
            "page_token is not one that this service returned",
            Some("leave it empty to start with the first page"),
        )
    })
}

/// Converts a request to create a VM. Read-only fields are rejected, not ignored.
pub fn create_request(request: v1::CreateVmRequest) -> Result<CreateVm, Status> {
    let v1::CreateVmRequest {
        write: _,
        project,
        name,
        labels,
        annotations,
        spec,
        dry_run: _,
        boot_disk,
        ovf_environment,
    } = request;
    let v1::BootDiskOptions { storage_class, keep, volume } = boot_disk.unwrap_or_default();
    let boot_disk = BootDiskRequest { storage_class, keep, volume };
    let requested = spec_request(spec.ok_or_else(|| error::missing("spec"))?)?;
    let file_disks = ovf_environment.map(berth_model::session::FileDisk::of_ovf_environment).into_iter().collect();
    Ok(CreateVm { project, name, labels, annotations, boot_disk, file_disks, ..requested })
}

/// Converts a VM's request for a volume. Read-only fields are rejected.
pub fn disk_request(disk: v1::Disk, field: &str) -> Result<DiskRequest, Status> {
    let v1::Disk { name, bus, read_only, volume, spec, serial } = disk;
    if !volume.is_empty() || spec.is_some() {
        let message = format!("{field}.volume and {field}.spec are read-only");
        let hint = "specify the volume in 'name', and change it with 'berth volume'";
        return Err(to_status(Code::InvalidArgument, "BE-1007", message, Some(hint)));
    }
    let bus = disk_bus_from_wire(bus, &format!("{field}.bus")).map_err(|reason| error::malformed(&reason))?;
    Ok(DiskRequest { volume_name: name, bus, read_only, serial: (!serial.is_empty()).then_some(serial) })
}

/// Converts a protection that a request may leave out.
pub fn protection_request(number: i32, field: &str) -> Result<Option<Protection>, Status> {
    convert::protection_from_wire(number, field).map_err(|reason| error::malformed(&reason))
}

/// Converts the spec of a VM. Read-only fields are rejected.
pub fn spec_request(spec: v1::VmSpec) -> Result<CreateVm, Status> {
    let v1::VmSpec {
        instance_type,
        cpus,
        memory_bytes,
        performance,
        image,
        disk_size_bytes,
        run_strategy,
        user_data,
        has_user_data,
        image_sha256,
        image_virtual_size_bytes,
        preference,
        tuning,
        devices,
        rules,
        grace_ms,
        guest,
        nics,
        dns,
        disks,
        user_data_secret,
        vendor_data,
        network_config,
        machine,
        mobility,
    } = spec;
    if has_user_data || !image_sha256.is_empty() || image_virtual_size_bytes != 0 {
        let message = "spec.has_user_data, spec.image_sha256 and spec.image_virtual_size_bytes are read-only";
        return Err(to_status(Code::InvalidArgument, "BE-1007", message, Some("omit them")));
    }
    let performance =
        convert::performance_from_wire(performance, "spec.performance").map_err(|reason| error::malformed(&reason))?;
    let run = convert::run_strategy_from_wire(run_strategy, "spec.run_strategy")
        .map_err(|reason| error::malformed(&reason))?;
    let malformed = |field: String| move |reason: ConvertError| error::malformed(&reason.within_field(field));
    let tuning_spec = tuning.map(PreferenceSpec::try_from).transpose().map_err(malformed("spec.tuning".into()))?;
    let hardware = guest.as_ref().and_then(|guest| guest.hardware.clone()).map(TryInto::try_into);
    let hardware = hardware.transpose().map_err(malformed("spec.guest.hardware".into()))?;
    let identity = guest.as_ref().and_then(|guest| guest.identity.clone()).map_or_default(Into::into);
    let guest = guest.map(convert::guest_overrides_from_wire).transpose().map_err(malformed("spec.guest".into()))?;
    let (guest, media) = guest.unwrap_or_default();
    let demands = devices
        .into_iter()
        .enumerate()
        .map(|(at, demand)| DeviceDemand::try_from(demand).map_err(malformed(format!("spec.devices[{at}]"))));
    let demands = demands.collect::<Result<_, _>>()?;
    let disks = disks.into_iter().enumerate().map(|(at, disk)| disk_request(disk, &format!("spec.disks[{at}]")));
    let disks = disks.collect::<Result<_, _>>()?;
    let rules = rules.map(Rules::try_from).transpose().map_err(malformed("spec.rules".into()))?;
    let nics = nics.map(|v1::Nics { nics }| {
        let nic_from_wire = |(at, nic): (usize, v1::NicSpec)| {
            NicSpec::try_from(nic).map_err(malformed(format!("spec.nics.nics[{at}]")))
        };
        nics.into_iter().enumerate().map(nic_from_wire).collect::<Result<_, _>>()
    });
    let dns = dns.map(GuestDns::try_from).transpose().map_err(malformed("spec.dns".into()))?;
    let v1::Machine { machine_type, cpu_model, nested, features: _, edition: _ } = machine.unwrap_or_default();
    let v1::VmMobility { eviction, migration, protection } = mobility.unwrap_or_default();
    let eviction = convert::eviction_strategy_from_wire(eviction, "spec.mobility.eviction")
        .map_err(|reason| error::malformed(&reason))?;
    let migration = MigrationOverrides::try_from(migration.unwrap_or_default())
        .map_err(malformed("spec.mobility.migration".into()))?;
    Ok(CreateVm {
        instance_type: (!instance_type.is_empty()).then_some(instance_type),
        cpus,
        memory: memory_bytes,
        performance,
        preference: (!preference.is_empty()).then_some(preference),
        tuning: PreferenceSpec { guest, ..tuning_spec.unwrap_or_default() },
        media,
        hardware,
        identity,
        nested,
        devices: demands,
        nics: nics.transpose()?,
        dns: dns.unwrap_or_default(),
        rules: rules.unwrap_or_default(),
        image,
        disk_size: disk_size_bytes,
        disks,
        run_strategy: run,
        grace_period_ms: grace_ms,
        cpu_model: (!cpu_model.is_empty()).then_some(cpu_model),
        machine_type: (!machine_type.is_empty()).then_some(machine_type),
        eviction,
        migration,
        protection: protection_request(protection, "spec.mobility.protection")?,
        user_data,
        user_data_secret,
        vendor_data,
        network_config,
        ..CreateVm::default()
    })
}

#[cfg(test)]
mod tests;
