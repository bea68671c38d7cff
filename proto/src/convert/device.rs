//! Conversions of PCI devices.

use berth_model::host::{NodeId, PciDevice};

use super::{ConvertError, parse_field};
use crate::v1;

impl From<&PciDevice> for v1::PciDevice {
    fn from(device: &PciDevice) -> Self {
        let PciDevice { address, kind, node, iommu_group, physical } = device;
        Self {
            address: address.to_string(),
            kind: kind.to_string(),
            node: node.map(|NodeId(node)| node),
            iommu_group: *iommu_group,
            physical: physical.map_or_default(|address| address.to_string()),
        }
    }
}

impl TryFrom<v1::PciDevice> for PciDevice {
    type Error = ConvertError;

    fn try_from(wire: v1::PciDevice) -> Result<Self, ConvertError> {
        let v1::PciDevice { address, kind, node, iommu_group, physical } = wire;
        Ok(Self {
            address: parse_field(&address, "address")?,
            kind: parse_field(&kind, "kind")?,
            node: node.map(NodeId),
            iommu_group,
            physical: if physical.is_empty() { None } else { Some(parse_field(&physical, "physical")?) },
        })
    }
}
