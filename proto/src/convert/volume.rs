//! Conversions of volumes and of the disks of VMs.

use berth_model::image::ImageRef;
use berth_model::volume::{Disk, DiskBus, IoLimits, Volume, VolumeSource, VolumeSpec};
use berth_model::{Bytes, Name};

use super::{ConvertError, convert_required, enums, parse_field};
use crate::v1;

/// Converts a volume. The caller gives the names of its host and of the VM that has it, and computes the phase.
pub fn volume_to_wire(volume: &Volume, host: Option<&Name>, vm: Option<&Name>, phase: v1::VolumePhase) -> v1::Volume {
    let Volume { meta, spec, host: _, holder: _, storage } = volume;
    v1::Volume {
        meta: Some(meta.into()),
        spec: Some(spec.into()),
        host: host.map_or_default(Name::to_string),
        vm: vm.map_or_default(Name::to_string),
        phase: phase.into(),
        pool: storage.pool_name().to_string(),
        storage_class: storage.class.as_ref().map_or_default(Name::to_string),
        device: storage.device.clone().unwrap_or_default(),
        boot_disk: volume.is_boot_disk(),
        delete_protected: if volume.is_boot_disk() { storage.is_retained } else { volume.is_delete_protected() },
        // These depend on other objects.
        shared: false,
        provenance: None,
        job: None,
    }
}

impl From<&VolumeSpec> for v1::VolumeSpec {
    fn from(spec: &VolumeSpec) -> Self {
        let VolumeSpec { size, source, limits: IoLimits { iops, bandwidth } } = spec;
        let (image, image_sha256, image_virtual_size_bytes) = match source {
            VolumeSource::Blank => (String::new(), String::new(), 0),
            VolumeSource::Image(ImageRef { name, sha256, virtual_size }) => {
                (name.to_string(), sha256.to_string(), virtual_size.0)
            }
        };
        Self {
            size_bytes: size.0,
            image,
            image_sha256,
            image_virtual_size_bytes,
            iops_limit: *iops,
            bandwidth_limit_bytes: bandwidth.map(|bytes| bytes.0),
        }
    }
}

impl TryFrom<v1::VolumeSpec> for VolumeSpec {
    type Error = ConvertError;

    fn try_from(wire: v1::VolumeSpec) -> Result<Self, ConvertError> {
        let v1::VolumeSpec {
            size_bytes,
            image,
            image_sha256,
            image_virtual_size_bytes,
            iops_limit,
            bandwidth_limit_bytes,
        } = wire;
        let source = if image.is_empty() {
            VolumeSource::Blank
        } else {
            VolumeSource::Image(ImageRef {
                name: super::parse_image_name(&image, "image")?,
                sha256: parse_field(&image_sha256, "image_sha256")?,
                virtual_size: Bytes(image_virtual_size_bytes),
            })
        };
        let limits = IoLimits { iops: iops_limit, bandwidth: bandwidth_limit_bytes.map(Bytes) };
        Ok(Self { size: Bytes(size_bytes), source, limits })
    }
}

impl From<&Disk> for v1::Disk {
    fn from(disk: &Disk) -> Self {
        let Disk { volume, name, bus, read_only, spec, serial } = disk;
        Self {
            serial: serial.clone().unwrap_or_default(),
            name: name.to_string(),
            bus: v1::DiskBus::from(*bus).into(),
            read_only: *read_only,
            volume: volume.to_string(),
            spec: Some(spec.into()),
        }
    }
}

impl TryFrom<v1::Disk> for Disk {
    type Error = ConvertError;

    fn try_from(wire: v1::Disk) -> Result<Self, ConvertError> {
        let v1::Disk { name, bus, read_only, volume, spec, serial } = wire;
        Ok(Self {
            serial: (!serial.is_empty()).then_some(serial),
            volume: parse_field(&volume, "volume")?,
            name: berth_model::Name::subdomain(&name).map_err(|problem| ConvertError::new("name", problem))?,
            bus: enums::exact_disk_bus(bus, "bus")?,
            read_only,
            spec: convert_required(spec, "spec")?,
        })
    }
}

/// The bus in a request; `None` if unspecified, then the server chooses.
pub fn disk_bus_from_wire(number: i32, field: &str) -> Result<DiskBus, ConvertError> {
    if number == 0 { Ok(DiskBus::default()) } else { enums::exact_disk_bus(number, field) }
}
