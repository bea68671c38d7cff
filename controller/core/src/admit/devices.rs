//! The devices of a VM: those that it names, those of its instance type, and a virtual function for each SR-IOV NIC.

use berth_model::Name;
use berth_model::host::DeviceKind;
use berth_model::vm::{DeviceDemand, NicSpec, VmSpec};
use berth_state::Cluster;

use crate::error::Error;

/// Any word is a valid name of a class, so only the hosts can show that one is mistyped. A VM may keep what it has.
pub(crate) fn check_device_classes(
    view: &Cluster,
    wanted: &[DeviceDemand],
    present: &[DeviceDemand],
) -> Result<(), Error> {
    for DeviceDemand { kind, .. } in wanted {
        if kind.class.is_none() || kind.is_for_network() || present.iter().any(|own| own.kind == *kind) {
            continue;
        }
        let mut offered = view.hosts.values().flat_map(|host| &host.inventory.devices);
        if !offered.any(|device| device.kind == *kind) {
            return Err(Error::invalid("BE-1007", format!("devices: no host offers the class {kind}"))
                .hint("name a class from a host's hostd.toml, or vendor and device ID, such as 10de:2204"));
        }
    }
    Ok(())
}

/// As a plain device, a virtual function would have no VLAN.
pub(super) fn check_named(devices: &[DeviceDemand]) -> Result<Vec<DeviceDemand>, Error> {
    match devices.iter().find(|demand| demand.kind.is_for_network()) {
        Some(DeviceDemand { kind, .. }) => Err(Error::invalid("BE-1016", format!("devices: {kind} is only for NICs"))
            .hint("give the VM a NIC in an SR-IOV network")),
        None => Ok(devices.to_vec()),
    }
}

pub(super) fn of_instance_type(view: &Cluster, name: Option<&Name>) -> Option<DeviceDemand> {
    view.instance_types.get(name?)?.spec.device
}

/// A count that the VM names itself wins.
pub(super) fn add_of_instance_type(view: &Cluster, spec: &mut VmSpec) {
    let device = of_instance_type(view, spec.instance_type.as_ref());
    spec.devices.extend(device.filter(|device| spec.devices.iter().all(|own| own.kind != device.kind)));
}

pub(super) fn function_for(view: &Cluster, project: &Name, nic: &NicSpec) -> Option<DeviceKind> {
    view.network_by_name(project, &nic.network)?.spec.virtual_functions()
}

pub(super) fn set_virtual_functions(view: &Cluster, project: &Name, spec: &mut VmSpec) {
    spec.devices.retain(|demand| !demand.kind.is_for_network());
    for kind in spec.nics.iter().filter_map(|nic| function_for(view, project, nic)) {
        match spec.devices.iter_mut().find(|demand| demand.kind == kind) {
            Some(demand) => demand.count += 1,
            None => spec.devices.push(DeviceDemand { kind, count: 1 }),
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::host::PciDevice;
    use berth_model::instancetype::InstanceTypeSpec;
    use berth_model::network::{Addressing, Provider, Transport};
    use berth_model::testing::{MachineShape, name, operator_actor};
    use berth_state::testing::World;

    use super::*;
    use crate::admit::{self, CreateNetwork, CreateVm, UpdateProject};
    use crate::testing::{ReversingSeal, create_vm_request, target};

    fn demand(class: &str, count: u32) -> DeviceDemand {
        DeviceDemand { kind: class.parse().unwrap(), count }
    }

    /// Returns the message of a refusal.
    fn create(world: &mut World, request: &CreateVm) -> Option<String> {
        let random = 100 + world.cluster.vms.len() as u128;
        match admit::create_vm(&world.cluster, request, random, &ReversingSeal) {
            Ok(body) => world.apply_command(None, operator_actor(), body).result.err().map(|error| error.to_string()),
            Err(error) => Some(error.message),
        }
    }

    #[test]
    fn devices_of_an_instance_type_count_against_the_quota_of_their_class() {
        let mut world = World::new();
        let spec = InstanceTypeSpec { cpus: 2, memory: Bytes::gib(1), device: Some(demand("a100", 2)) };
        world.apply_ok(admit::create_instance_type(&world.cluster, "gpu", spec, 3).unwrap());
        let quota = UpdateProject { set_quota: [("devices/a100".into(), 3)].into(), ..UpdateProject::default() };
        world.apply_ok(admit::update_project(&world.cluster, &target("default"), &quota).unwrap());
        let of_type =
            |name| CreateVm { instance_type: Some("gpu".into()), cpus: None, memory: None, ..create_vm_request(name) };
        assert_eq!(create(&mut world, &of_type("first")), None);
        let refusal = create(&mut world, &of_type("second")).unwrap();
        assert!(refusal.contains("devices/a100"), "{refusal}");
        let devices = vec![demand("a100", 1), demand("t4", 4)];
        assert_eq!(create(&mut world, &CreateVm { devices, ..of_type("third") }), None);
    }

    #[test]
    fn new_class_must_be_offered_by_a_host() {
        let (mut world, wanted) = (World::new(), [demand("a100", 1), demand("10de:2204", 1)]);
        assert_eq!(check_device_classes(&world.cluster, &wanted, &[]).unwrap_err().code, "BE-1007");
        check_device_classes(&world.cluster, &wanted, &wanted[..1]).unwrap();
        let mut inventory = MachineShape::with_cores(4).inventory();
        let (kind, address) = (wanted[0].kind, "0000:3b:00.0".parse().unwrap());
        inventory.devices.push(PciDevice { address, kind, node: None, iommu_group: Some(1), physical: None });
        world.add_host(1, inventory);
        check_device_classes(&world.cluster, &wanted, &[]).unwrap();
    }

    #[test]
    fn virtual_functions_come_and_go_only_with_nics() {
        let mut world = World::new();
        let provider = Provider {
            interface: "eno2".parse().unwrap(),
            vlan: Some(7),
            addressing: Addressing::Dhcp,
            is_sriov: true,
        };
        let network =
            CreateNetwork { name: "fast".into(), transport: Transport::Provider(provider), ..CreateNetwork::default() };
        world.apply_ok(admit::create_network(&world.cluster, &network, 3).unwrap());
        let bare = CreateVm { devices: vec![demand("sriov/eno2", 1)], ..create_vm_request("web") };
        assert_eq!(create(&mut world, &bare).unwrap(), "devices: sriov/eno2 is only for NICs");

        let nic = NicSpec { network: name("fast"), ..NicSpec::in_default_network() };
        assert_eq!(create(&mut world, &CreateVm { nics: Some(vec![nic.clone()]), ..create_vm_request("web") }), None);
        world.apply_ok(admit::attach_nic(&world.cluster, &target("web"), &nic).unwrap());
        let before = world.cluster.vms.values().next().unwrap().clone();
        assert_eq!(before.spec.devices, [demand("sriov/eno2", 2)]);
        let first = before.nics[0].address.mac.to_string();
        world.apply_ok(admit::detach_nic(&world.cluster, &target("web"), &first).unwrap());
        let after = &world.cluster.vms[&before.uid()];
        assert_eq!(after.spec.devices, [demand("sriov/eno2", 1)]);
        assert_eq!(after.nics[0].address.mac, before.nics[1].address.mac);
    }
}
