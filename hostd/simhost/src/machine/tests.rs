//! Tests of the simulated machine.

use berth_host::migration::MigrationAction;
use berth_host::step::DomainMetadata;
use berth_model::Stamp;
use berth_model::network::{HostNic, MacAddress, NicAddress};
use berth_model::session::SeedData;
use berth_model::testing::{MachineShape as Shape, cluster_id, digest, host_network, name, resources, vm_spec, vm_uid};
use berth_model::vm::{Accelerator, Guest, GuestDns};

use super::*;

fn domain_spec(number: u128, vcpus: impl IntoIterator<Item = u32>, memory: Bytes) -> Box<DomainSpec> {
    let inventory = Shape::with_cores(4).inventory();
    let vcpus: Vec<_> = vcpus.into_iter().collect();
    let spec = vm_spec(u32::try_from(vcpus.len()).unwrap(), memory);
    Box::new(DomainSpec {
        metadata: DomainMetadata {
            cluster: cluster_id(),
            vm: vm_uid(number),
            project: name("default"),
            name: name("web"),
            stamp: Stamp::default(),
            restart_count: 0,
            boot_file: None,
        },
        cpus: spec.cpus,
        memory,
        max_cpus: spec.cpus,
        max_memory: memory,
        page_size: spec.page_size(),
        performance: spec.performance,
        queues: spec.cpus,
        dedicated_iothreads: 0,
        affinity: berth_host::shared_cpus::CpuAffinity::default(),
        cores: berth_host::guest_cores::GuestCores::SHARED,
        table_cache: berth_model::vm::TableCache::COMPLETE,
        cpu_shape: spec.tuning.cpu_shape,
        guest: Guest::defaults(),
        resources: resources(&inventory, &spec, vcpus, 0),
        dns: GuestDns::default(),
        image: digest(1),
        disk_size: Bytes::gib(1),
        devices: Vec::new(),
        pcie_ports: 0,
        accelerator: Accelerator::Kvm,
        locations: berth_host::step::DiskLocations::new(),
        seed_data: SeedData::default(),
        machine: berth_model::vm::Machine::default(),
        functions: Vec::new(),
    })
}

fn machine() -> SimMachine {
    SimMachine::new(Shape::with_cores(4).inventory())
}

fn start(machine: &mut SimMachine, spec: &DomainSpec) -> Result<(), BackendError> {
    machine.execute(&Step::Prepare(Box::new(spec.clone())), None).unwrap();
    machine.execute(&Step::Start(Box::new(spec.clone())), None)
}

#[test]
fn start_on_resources_in_use_is_rejected() {
    let mut machine = machine();
    start(&mut machine, &domain_spec(1, [0, 1], Bytes::mib(1024))).unwrap();
    let same_thread = domain_spec(2, [1], Bytes::mib(64));
    let too_much = domain_spec(3, [2], Bytes::mib(1026));
    start(&mut machine, &same_thread).unwrap_err();
    start(&mut machine, &too_much).unwrap_err();
    let obstacle = Obstacle::ThreadInUse { thread: ThreadId(1), used_by: vm_uid(1) };
    assert_eq!(machine.obstacle(&same_thread), Some(obstacle));
    assert!(matches!(machine.obstacle(&too_much), Some(Obstacle::NotEnoughPages { free: 512, .. })));
    machine.guest_ends(vm_uid(1), StopReason::Crashed, None);
    start(&mut machine, &same_thread).unwrap();
    start(&mut machine, &too_much).unwrap();
}

#[test]
fn nic_removed_during_prepare_gets_no_tap() {
    let (mut machine, network) = (machine(), host_network(1));
    let nic = |index| HostNic {
        vm: vm_uid(1),
        index,
        network: network.uid,
        address: NicAddress {
            mac: MacAddress([0x52, 0x54, 0, 0, 0, u8::try_from(index).unwrap()]),
            v4: [10, 1, 1, 1].into(),
            v6: [0xfd00, 0, 0, 1, 0, 0, 1, 1].into(),
        },
        hostname: name("web"),
        dns: GuestDns::default(),
        queues: 1,
        has_default_route: true,
        options: berth_model::network::NicOptions::default(),
    };
    let devices = [0, 1].map(|index| Device::Nic(network.clone(), nic(index), berth_model::vm::NicModel::Virtio));
    let before = DomainSpec { devices: devices.to_vec(), ..*domain_spec(1, [0], Bytes::mib(64)) };
    let vms = [(vm_uid(1), vec![(network.clone(), nic(1))])].into();
    machine.update_expected_nics(NicChanges { is_complete: true, vms });
    machine.execute(&Step::Prepare(Box::new(before)), None).unwrap();
    assert_eq!(*machine.taps(), BTreeSet::from([(vm_uid(1), 1)]));
}

#[test]
fn domain_finishes_only_when_all_has_arrived() {
    let (mut machine, spec, migration) = (machine(), domain_spec(1, [0], Bytes::mib(64)), vm_uid(9).0);
    let vm = spec.metadata.vm;
    let finish = Step::Migration { vm, migration, action: Box::new(MigrationAction::Finish { paused: false }) };
    machine.execute(&Step::Prepare(spec.clone()), None).unwrap();
    for is_daemon_lost in [true, false] {
        machine.begin_receiving(vm, migration).unwrap_err();
        machine.transfers.insert(vm, migration::Transfer::Expected(migration, spec.clone()));
        machine.begin_receiving(vm, migration).unwrap();
        machine.execute(&finish, None).unwrap_err();
        assert!(machine.finish_receiving(vm) && machine.scan().unwrap()[0].is_held_by_migration);
        if is_daemon_lost {
            machine.lose_daemon();
        }
        assert_eq!(machine.execute(&finish, None).is_err(), is_daemon_lost);
        assert_eq!(machine.is_active(vm), !is_daemon_lost);
    }
}

#[test]
fn start_on_removed_hardware_is_rejected() {
    let mut machine = machine();
    machine.replace_hardware(Shape::with_cores(2).inventory());
    start(&mut machine, &domain_spec(1, [3], Bytes::mib(64))).unwrap_err();
    start(&mut machine, &domain_spec(2, [1], Bytes::mib(64))).unwrap();
}

#[test]
fn guests_keep_running_while_hypervisor_is_unreachable() {
    let mut machine = machine();
    start(&mut machine, &domain_spec(1, [0], Bytes::mib(64))).unwrap();
    machine.set_reachable(false);
    assert!(matches!(machine.scan(), Err(BackendError::Unreachable { .. })));
    machine.execute(&Step::ForceOff(vm_uid(1)), None).unwrap_err();
    machine.has_leftovers(vm_uid(1)).unwrap_err();
    assert!(machine.is_active(vm_uid(1)));
    machine.set_reachable(true);
    assert_eq!(machine.scan().unwrap()[0].state, DomainState::Running);
}

#[test]
fn power_loss_stops_guests_and_keeps_disks() {
    let mut machine = machine();
    start(&mut machine, &domain_spec(1, [0], Bytes::mib(64))).unwrap();
    machine.lose_power();
    assert_eq!(machine.scan().unwrap()[0].state, DomainState::Stopped(StopReason::Unknown));
    assert!(machine.has_leftovers(vm_uid(1)).unwrap());
    machine.execute(&Step::Remove { vm: vm_uid(1), with_disk: true }, None).unwrap();
    assert!(!machine.has_leftovers(vm_uid(1)).unwrap());
}
