//! PCI slots for the devices that a VM gets while it runs. A running machine cannot get more of them.
//!
//! A root port has one slot, and each one makes firmware and guest take longer to start. A bridge has 31 and costs about
//! as much as one port (decision 16). The devices that a VM is started with are on root ports in any case.

use std::collections::BTreeSet;

use berth_host::step::DomainSpec;
use roxmltree::Node;

use crate::element::Element;
use crate::metadata::child;

/// libvirt accepts a `pcie-to-pci-bridge` only behind a root port, and this one on the root bus too.
const BRIDGE_MODEL: &str = "pci-bridge";
/// Slot 0 of a bridge belongs to its hot-plug controller.
const SLOTS_PER_BRIDGE: u32 = 31;
/// Slot of the first bridge on the root bus. It is above the root ports, so the guest numbers their buses first.
const FIRST_BRIDGE_SLOT: u32 = 0x1c;

/// Where the spare slots of a VM are. This never changes for a guest that exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpareSlots {
    RootPorts,
    Bridges,
}

/// The PCI controllers of a domain. With bridges, libvirt adds a root port for each device of the definition.
pub(super) fn controllers(spec: &DomainSpec, spare_slots: SpareSlots) -> Vec<Element> {
    let controller = |model: &str, index: u32| {
        Element::new("controller").attr("type", "pci").attr("model", model).attr("index", index)
    };
    let mut controllers: Vec<_> = match spare_slots {
        SpareSlots::RootPorts => (1..=spec.pcie_ports).map(|index| controller("pcie-root-port", index)).collect(),
        SpareSlots::Bridges => {
            // Devices of the host are never attached later.
            let passed_through = u32::try_from(spec.resources.devices.len()).unwrap_or(u32::MAX);
            let count = spec.pcie_ports.saturating_sub(passed_through).div_ceil(SLOTS_PER_BRIDGE);
            let place = |number| PciSlot { bus: 0, slot: FIRST_BRIDGE_SLOT + number }.to_element();
            (0..count).map(|number| controller(BRIDGE_MODEL, number + 1).child(place(number))).collect()
        }
    };
    // libvirt requires their bus to be defined first.
    if !controllers.is_empty() {
        controllers.insert(0, controller("pcie-root", 0));
    }
    controllers
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PciSlot {
    /// Index of the controller in the domain.
    bus: u32,
    slot: u32,
}

impl PciSlot {
    /// The slot of a device in a domain's XML.
    pub(crate) fn of(device: Node<'_, '_>) -> Option<Self> {
        let address = child(device, "address").filter(|address| address.attribute("type") == Some("pci"))?;
        let number = |name| u32::from_str_radix(address.attribute(name)?.trim_start_matches("0x"), 16).ok();
        Some(Self { bus: number("bus")?, slot: number("slot")? })
    }

    pub(crate) fn to_element(self) -> Element {
        Element::new("address")
            .attr("type", "pci")
            .attr("bus", format_args!("{:#04x}", self.bus))
            .attr("slot", format_args!("{:#04x}", self.slot))
    }
}

/// The free slots on the bridges among these `<devices>`. libvirt itself chooses only root ports for virtio devices.
pub(crate) fn free_bridge_slots(devices: Node<'_, '_>) -> BTreeSet<PciSlot> {
    let taken: BTreeSet<_> = devices.children().filter_map(PciSlot::of).collect();
    let bridges = devices.children().filter(|device| device.attribute("model") == Some(BRIDGE_MODEL));
    let buses = bridges.filter_map(|bridge| bridge.attribute("index")?.parse().ok());
    let slots = buses.flat_map(|bus| (1..=SLOTS_PER_BRIDGE).map(move |slot| PciSlot { bus, slot }));
    slots.filter(|slot| !taken.contains(slot)).collect()
}

/// The model of a virtio device on a bridge. Without it, the guest would see another device ID than on a root port, where
/// the device is after the next start.
pub(crate) const MODEL_ON_BRIDGE: &str = "virtio-non-transitional";

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::vm::{Accelerator, budget};

    use super::*;
    use crate::xml::testing::shared_cpu_spec;

    fn render(memory: Bytes, spare_slots: SpareSlots) -> String {
        let spec = DomainSpec { pcie_ports: budget::pcie_port_count(memory, 0), ..shared_cpu_spec(Accelerator::Kvm) };
        Element::new("devices").children(controllers(&spec, spare_slots)).render().unwrap()
    }

    fn free_slots(xml: &str) -> BTreeSet<PciSlot> {
        free_bridge_slots(roxmltree::Document::parse(xml).unwrap().root_element())
    }

    #[test]
    fn bridges_take_as_many_devices_as_root_ports() {
        for memory in [64, 384, 400, 1536, 1 << 20].map(Bytes::mib) {
            let ports = render(memory, SpareSlots::RootPorts).matches("pcie-root-port").count();
            let bridges = render(memory, SpareSlots::Bridges);
            assert!(!bridges.contains("pcie-root-port") && bridges.matches(BRIDGE_MODEL).count() <= 2, "{bridges}");
            assert!(free_slots(&bridges).len() >= ports, "{memory}");
        }
    }

    #[test]
    fn existing_guest_keeps_its_root_ports() {
        let xml = render(Bytes::mib(1536), SpareSlots::RootPorts);
        assert_eq!((xml.matches("pcie-root-port").count(), free_slots(&xml).len()), (59, 0));
    }

    #[test]
    fn taken_slot_is_not_free() {
        let disk = "<disk><address type='pci' bus='0x01' slot='0x01'/></disk></devices>";
        let xml = render(Bytes::mib(64), SpareSlots::Bridges).replace("</devices>", disk);
        assert_eq!(free_slots(&xml).first(), Some(&PciSlot { bus: 1, slot: 2 }));
    }
}
