//! Conversion of a VM's spec to the API. User data is not returned, only whether there is any.

use berth_model::vm::VmSpec;

use super::each_to_wire;
use super::mobility::unless_default;
use super::nic::nics_to_wire;
use crate::v1;

impl From<&VmSpec> for v1::VmSpec {
    fn from(spec: &VmSpec) -> Self {
        let VmSpec {
            instance_type,
            cpus,
            preference,
            memory,
            performance,
            tuning,
            guest,
            devices: _,
            nics,
            dns,
            rules,
            image,
            disk_size,
            disks,
            run,
            grace,
            user_data,
            machine,
            mobility,
        } = spec;
        let v1::ImageRef { name, sha256, virtual_size_bytes } = guest.boot_image(image).map_or_default(Into::into);
        Self {
            instance_type: instance_type.as_ref().map_or_default(ToString::to_string),
            cpus: Some(*cpus),
            memory_bytes: Some(memory.0),
            performance: v1::Performance::from(*performance).into(),
            image: name,
            disk_size_bytes: Some(disk_size.0),
            run_strategy: v1::RunStrategy::from(*run).into(),
            user_data: None,
            user_data_secret: String::new(),
            vendor_data: None,
            network_config: None,
            has_user_data: user_data.is_some(),
            image_sha256: sha256,
            image_virtual_size_bytes: virtual_size_bytes,
            preference: preference.as_ref().map_or_default(ToString::to_string),
            tuning: Some(tuning.into()),
            guest: Some(guest.into()),
            devices: spec.named_devices().map(Into::into).collect(),
            nics: Some(nics_to_wire(nics)),
            dns: Some(dns.into()),
            rules: (!rules.is_empty()).then(|| rules.into()),
            grace_ms: Some(grace.0),
            disks: each_to_wire(disks),
            machine: unless_default(machine),
            mobility: unless_default(mobility),
        }
    }
}
