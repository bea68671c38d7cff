//! Conversions of the entries in a host's desired set.

use berth_model::image::ImageRef;
use berth_model::session::{Absent, DesiredEntry, DesiredVm, PlacedVm, Present, SeedData, UserData};
use berth_model::storage::VmStorage;
use berth_model::vm::Assignment;
use berth_model::{Bytes, Millis, Timestamp};

use super::mobility::unless_default;
use super::{ConvertError, convert_each, convert_optional, convert_required, each_to_wire, enums, parse_field};
use crate::v1;
use crate::v1::desired_entry::Entry;

impl From<&DesiredEntry> for v1::DesiredEntry {
    fn from(entry: &DesiredEntry) -> Self {
        let entry = match entry {
            DesiredEntry::Present(present) => Entry::Present((&**present).into()),
            DesiredEntry::Absent(absent) => Entry::Absent(absent.into()),
        };
        Self { entry: Some(entry) }
    }
}

impl TryFrom<v1::DesiredEntry> for DesiredEntry {
    type Error = ConvertError;

    fn try_from(wire: v1::DesiredEntry) -> Result<Self, ConvertError> {
        let v1::DesiredEntry { entry } = wire;
        Ok(match entry.ok_or_else(|| ConvertError::missing("entry"))? {
            Entry::Present(present) => Self::Present(Box::new(convert_required(Some(present), "present")?)),
            Entry::Absent(absent) => Self::Absent(convert_required(Some(absent), "absent")?),
        })
    }
}

impl From<&Present> for v1::Present {
    fn from(present: &Present) -> Self {
        let Present { host, desired, seed_data, storage } = present;
        let SeedData { user_data, vendor_data, network_config, file_disks } = seed_data;
        let to_bytes = |data: &Option<UserData>| data.as_ref().map(|UserData(bytes)| bytes.clone());
        let DesiredVm { placed, stamp, grace, power, plug_count, migration } = desired;
        let PlacedVm {
            vm,
            project,
            name,
            cpus,
            memory,
            performance,
            tuning,
            guest,
            devices,
            image_name,
            image,
            disk_size,
            disks,
            run,
            resources,
            restart_count,
            nics,
            dns,
            machine,
        } = placed;
        // A host does not need the reasons for the placement, so their fields stay empty.
        let spec = v1::DesiredSpec {
            cpus: *cpus,
            memory_bytes: memory.0,
            performance: v1::Performance::from(*performance).into(),
            image: Some(v1::ImageRef {
                name: image_name.to_string(),
                sha256: image.to_string(),
                ..v1::ImageRef::default()
            }),
            disk_size_bytes: disk_size.0,
            run_strategy: v1::RunStrategy::from(*run).into(),
            tuning: Some(tuning.into()),
            devices: each_to_wire(devices),
            grace_ms: grace.0,
            guest: Some(guest.into()),
            dns: Some(dns.into()),
            disks: each_to_wire(disks),
            ..v1::DesiredSpec::default()
        };
        let (resources, at) = (resources.clone(), Timestamp::default());
        let assignment = Assignment { host: *host, epoch: stamp.epoch, resources, at };
        Self {
            vm: vm.to_string(),
            stamp: Some(stamp.into()),
            project: project.to_string(),
            name: name.to_string(),
            spec: Some(spec),
            assignment: Some((&assignment).into()),
            restart_count: *restart_count,
            power: Some(power.into()),
            cards: each_to_wire(nics),
            plug_count: *plug_count,
            user_data: to_bytes(user_data),
            vendor_data: to_bytes(vendor_data),
            network_config: to_bytes(network_config),
            file_disks: each_to_wire(file_disks),
            storage: (*storage != VmStorage::default()).then(|| storage.into()),
            machine: unless_default(machine),
            migration: migration.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<v1::Present> for Present {
    type Error = ConvertError;

    fn try_from(wire: v1::Present) -> Result<Self, ConvertError> {
        let v1::Present {
            vm,
            stamp,
            project,
            name,
            spec,
            assignment,
            restart_count,
            power,
            plug_count,
            cards,
            user_data,
            vendor_data,
            network_config,
            file_disks,
            storage,
            machine,
            migration,
        } = wire;
        let Assignment { host, epoch: _, resources, at: _ } = convert_required(assignment, "assignment")?;
        let v1::DesiredSpec {
            instance_type: _,
            cpus,
            memory_bytes,
            performance,
            image,
            disk_size_bytes,
            run_strategy,
            user_data: _,
            preference: _,
            tuning,
            devices,
            rules: _,
            grace_ms,
            guest,
            nics: _,
            dns,
            disks,
        } = spec.ok_or_else(|| ConvertError::missing("spec"))?;
        let of_spec = |error: ConvertError| error.within_field("spec");
        let ImageRef { name: image_name, sha256: image, virtual_size: _ } =
            convert_required(image, "image").map_err(of_spec)?;
        let placed = PlacedVm {
            vm: parse_field(&vm, "vm")?,
            project: parse_field(&project, "project")?,
            name: parse_field(&name, "name")?,
            cpus,
            memory: Bytes(memory_bytes),
            performance: enums::exact_performance(performance, "performance").map_err(of_spec)?,
            tuning: convert_required(tuning, "tuning").map_err(of_spec)?,
            guest: convert_required(guest, "guest").map_err(of_spec)?,
            devices: convert_each(devices, "devices").map_err(of_spec)?,
            image_name,
            image,
            disk_size: Bytes(disk_size_bytes),
            disks: convert_each(disks, "disks").map_err(of_spec)?,
            run: enums::exact_run_strategy(run_strategy, "run_strategy").map_err(of_spec)?,
            resources,
            restart_count,
            nics: convert_each(cards, "cards")?,
            dns: convert_required(dns, "dns").map_err(of_spec)?,
            machine: machine.map_or_default(Into::into),
        };
        let desired = DesiredVm {
            placed,
            stamp: convert_required(stamp, "stamp")?,
            grace: Millis(grace_ms),
            power: power.map_or_default(Into::into),
            plug_count,
            migration: convert_optional(migration, "migration")?,
        };
        let seed_data = SeedData {
            user_data: user_data.map(UserData),
            vendor_data: vendor_data.map(UserData),
            network_config: network_config.map(UserData),
            file_disks: file_disks.into_iter().map(Into::into).collect(),
        };
        Ok(Self { host, desired, seed_data, storage: convert_optional(storage, "storage")?.unwrap_or_default() })
    }
}

impl From<&Absent> for v1::Absent {
    fn from(absent: &Absent) -> Self {
        let Absent { vm, stamp, with_disk } = absent;
        Self { vm: vm.to_string(), stamp: Some(stamp.into()), with_disk: *with_disk }
    }
}

impl TryFrom<v1::Absent> for Absent {
    type Error = ConvertError;

    fn try_from(wire: v1::Absent) -> Result<Self, ConvertError> {
        let v1::Absent { vm, stamp, with_disk } = wire;
        Ok(Self { vm: parse_field(&vm, "vm")?, stamp: convert_required(stamp, "stamp")?, with_disk })
    }
}

impl From<&ImageRef> for v1::ImageRef {
    fn from(image: &ImageRef) -> Self {
        let ImageRef { name, sha256, virtual_size } = image;
        Self { name: name.to_string(), sha256: sha256.to_string(), virtual_size_bytes: virtual_size.0 }
    }
}

impl TryFrom<v1::ImageRef> for ImageRef {
    type Error = ConvertError;

    fn try_from(wire: v1::ImageRef) -> Result<Self, ConvertError> {
        let v1::ImageRef { name, sha256, virtual_size_bytes } = wire;
        Ok(Self {
            name: super::parse_image_name(&name, "name")?,
            sha256: parse_field(&sha256, "sha256")?,
            virtual_size: Bytes(virtual_size_bytes),
        })
    }
}
