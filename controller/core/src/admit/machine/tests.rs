//! Tests of the machine and the mobility that VMs get when they are created, changed and cloned.

use berth_model::host::Inventory;
use berth_model::mobility::{EvictionStrategy, MigrationOverrides};
use berth_model::placement::{Taint, TaintEffect};
use berth_model::testing::{MachineShape, host_uid, name, vm_spec};
use berth_model::vm::VmSpec;
use berth_model::{Bytes, Millis};
use berth_state::storage::StorageCommand;
use berth_state::testing::World;
use berth_state::{Body, HostPatch, Precondition};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::admit::{CloneVm, CreateVm, UpdateVm, clone_vm, create_vm, update_vm};
use crate::testing::{ReversingSeal, create_vm_request, target};

const INTEL: [&str; 4] = ["Icelake-Server", "Skylake-Server", "Haswell", "qemu64"];
const AMD: [&str; 2] = ["EPYC", "qemu64"];
const TYPES: [&str; 2] = ["pc-q35-10.0", "pc-q35-7.2"];

fn host_with(vendor: &str, models: &[&str], types: &[&str]) -> Inventory {
    let machines = MachineSupport {
        machine_types: types.iter().map(ToString::to_string).collect(),
        cpu_models: models.iter().map(ToString::to_string).collect(),
        host_cpu: format!("{vendor} {}", models[0]),
        ..MachineSupport::default()
    };
    Inventory { machines, ..MachineShape::with_cores(8).inventory() }
}

fn world_of(hosts: impl IntoIterator<Item = Inventory>) -> World {
    let mut world = World::new();
    for (number, inventory) in (1..).zip(hosts) {
        world.add_host(number, inventory);
    }
    world
}

fn request(cpu_model: &str, machine_type: &str) -> CreateVm {
    CreateVm { cpu_model: Some(cpu_model.into()), machine_type: Some(machine_type.into()), ..create_vm_request("web") }
}

fn admitted(world: &World, request: &CreateVm) -> Result<Machine, Error> {
    let Body::CreateVm { spec, .. } = create_vm(&world.cluster, request, 7, &ReversingSeal)? else { panic!() };
    Ok(spec.machine)
}

/// Model and type, or the code of the error.
fn chosen(world: &World, request: &CreateVm) -> String {
    match admitted(world, request) {
        Ok(Machine { machine_type, cpu, .. }) => format!("{cpu} {}", machine_type.as_deref().unwrap_or("newest")),
        Err(error) => error.code.to_owned(),
    }
}

#[test]
fn default_is_the_best_that_all_hosts_offer() {
    let world = world_of([host_with("Intel", &INTEL, &TYPES[1..]), host_with("Intel", &INTEL[1..], &TYPES)]);
    for request in [create_vm_request("web"), request("cluster", "q35")] {
        assert_eq!(chosen(&world, &request), "Skylake-Server pc-q35-7.2");
    }
    assert_eq!(chosen(&world, &request("host", "pc-q35-10.0")), "host pc-q35-10.0");
    assert_eq!(chosen(&world, &request("Icelake-Server", "")), "Icelake-Server pc-q35-7.2");
    assert_eq!(chosen(&world, &request("Icelake-Server", "pc-q35-10.0")), "BE-1071");
    assert_eq!(chosen(&world, &request("EPYC", "")), "BE-1071");
    assert_eq!(chosen(&world, &request("", "pc-i440fx-7.2")), "BE-1071");
    assert_eq!(chosen(&world, &request("Haswell,+vmx", "")), "BE-1070");
}

#[test]
fn starting_daemon_does_not_change_the_default() {
    let starting =
        Inventory { versions: vec![Inventory::daemon_version("0.4.0")], ..MachineShape::with_cores(8).inventory() };
    let world = world_of([host_with("Intel", &INTEL, &TYPES), starting]);
    assert_eq!(chosen(&world, &create_vm_request("web")), "Icelake-Server pc-q35-10.0");
}

#[test]
fn vm_keeps_the_cpu_of_its_host_without_a_good_common_model() {
    let default_in = |world: &World| chosen(world, &create_vm_request("web"));
    let intel = || host_with("Intel", &INTEL, &TYPES);
    assert_eq!(default_in(&World::new()), "host newest");
    assert_eq!(default_in(&world_of([intel(), host_with("Intel", &INTEL[3..], &TYPES)])), "host pc-q35-10.0");
    let mut emulated = intel();
    emulated.accelerator.accelerator = Accelerator::Tcg;
    assert_eq!(default_in(&world_of([intel(), emulated])), "host pc-q35-10.0");
    let mut with_old_host = world_of([intel(), MachineShape::with_cores(8).inventory()]);
    assert_eq!(default_in(&with_old_host), "host newest");
    with_old_host.set_liveness(host_uid(2), Liveness::Lost);
    assert_eq!(default_in(&with_old_host), "Icelake-Server pc-q35-10.0");
    assert_eq!(default_in(&World::with_version(2)), "host newest");
    assert_eq!(chosen(&World::new(), &request("cluster", "")), "BE-1071");
}

#[test]
fn mixed_vendors_get_a_model_by_host_group_or_on_request() {
    let intel = || host_with("Intel", &INTEL, &TYPES);
    let mut world = world_of([host_with("AMD", &AMD, &TYPES), intel(), intel()]);
    let patch = Box::new(HostPatch { groups: Some([name("amd")].into()), ..HostPatch::default() });
    world.apply_ok(Body::UpdateHost { host: host_uid(1), patch, expect: Precondition::default() });
    assert_eq!(chosen(&world, &request("", "")), "host pc-q35-10.0");
    assert_eq!(chosen(&world, &request("cluster", "")), "Icelake-Server pc-q35-10.0");
    let rules = Rules { host_group: Some(name("amd")), ..Rules::default() };
    assert_eq!(chosen(&world, &CreateVm { rules, ..request("", "") }), "EPYC pc-q35-10.0");
}

fn update(world: &mut World, fields: &[&str], new_values: CreateVm) -> Result<VmSpec, Error> {
    let request = UpdateVm { fields: fields.iter().map(ToString::to_string).collect(), new_values };
    world.apply_ok(update_vm(&world.cluster, &target("vm-1"), &request)?);
    Ok(world.cluster.vms.values().next().unwrap().spec.clone())
}

#[test]
fn machine_of_a_running_vm_changes_only_on_request() {
    let intel = || host_with("Intel", &INTEL, &TYPES);
    let mut world = world_of([host_with("AMD", &AMD, &TYPES), intel(), intel()]);
    world.add_running_vm(1, vm_spec(1, Bytes::mib(128)), 1);
    assert_eq!(update(&mut world, &["grace_ms"], request("EPYC", "q35")).unwrap().machine, Machine::default());
    let error = update(&mut world, &["machine.cpu_model"], request("Haswell", "")).unwrap_err();
    assert_eq!(error.message, "machine.cpu_model: the VM's host h1 does not offer Haswell");
    let machine = update(&mut world, &["machine.cpu_model", "grace_ms"], request("cluster", "")).unwrap().machine;
    assert_eq!(machine, Machine { machine_type: None, cpu: CpuModel::Named("EPYC".into()), ..Machine::default() });

    let request = CloneVm { name: "copy".into(), from_vm: "vm-1".into(), ..CloneVm::default() };
    let Ok(Body::Storage(command)) = clone_vm(&world.cluster, &request, 9, &ReversingSeal) else { panic!() };
    assert!(matches!(*command, StorageCommand::CreateVm { spec, .. } if spec.machine == machine));
}

#[test]
fn single_migration_settings_are_changed_alone() {
    let mut world = world_of([host_with("AMD", &AMD, &TYPES)]);
    world.add_running_vm(1, vm_spec(1, Bytes::mib(128)), 1);
    let values = |downtime, compression| CreateVm {
        eviction: Some(EvictionStrategy::Stop),
        migration: MigrationOverrides { max_downtime: Some(Millis(downtime)), compression, ..Default::default() },
        ..CreateVm::default()
    };
    update(&mut world, &["mobility.migration"], values(500, Some(true))).unwrap();
    let downtime = ["mobility.migration.max_downtime_ms"];
    let mobility = update(&mut world, &downtime, values(80, None)).unwrap().mobility;
    assert_eq!((mobility.eviction, mobility.migration), (EvictionStrategy::Migrate, values(80, Some(true)).migration));
    assert_eq!(update(&mut world, &downtime, values(1, None)).unwrap_err().code, "BE-1072");
    let mobility = update(&mut world, &["mobility.eviction"], values(1, None)).unwrap().mobility;
    assert_eq!(mobility.eviction, EvictionStrategy::Stop);
}

proptest! {
    #[test]
    fn default_keeps_a_vm_from_no_host(hosts in vec((0..6_usize, 0..3_usize), 1..5)) {
        let inventory = |(cpu, types): &(usize, usize)| match INTEL.get(*cpu) {
            Some(_) => host_with("Intel", &INTEL[*cpu..], &TYPES[*types..]),
            None => host_with("AMD", &AMD, &TYPES[*types..]),
        };
        let world = world_of(hosts.iter().map(inventory));
        let machine = admitted(&world, &create_vm_request("web")).unwrap();
        prop_assert!(world.cluster.hosts.values().all(|host| machine_refusal(host, &machine).is_none()));
        let oldest = hosts.iter().map(|(cpu, _)| *cpu).max().unwrap();
        if oldest < 3 {
            prop_assert_eq!(machine.cpu.to_string(), INTEL[oldest]);
        }
    }
}

fn host_with_features(models: &[&str], features: &str) -> Inventory {
    let mut host = host_with("Intel", &INTEL, &TYPES);
    host.machines.base_models = models.iter().map(ToString::to_string).collect();
    host.machines.guest_features = features.split(' ').collect();
    host
}

#[test]
fn default_has_all_shared_features_and_names_the_host_that_limits_them() {
    let models = ["SapphireRapids-v3", "Icelake-Server-v6"];
    let new = || host_with_features(&models, "aes amx-tile rdctl-no vmx");
    let cpu = |world: &World, model| {
        let machine = admitted(world, &request(model, "")).unwrap();
        format!("{}: {}", machine.cpu, machine.guest_features())
    };
    let mut world = world_of([new(), new()]);
    let best = "SapphireRapids-v3: aes, amx-tile, rdctl-no, vmx";
    assert_eq!((cpu(&world, ""), crate::cpu_baseline::poor_host_warning(&world.cluster)), (best.into(), None));

    world.add_host(3, host_with_features(&models[1..], "aes hle rdctl-no"));
    assert_eq!(cpu(&world, ""), "Icelake-Server-v6: aes, rdctl-no");
    assert_eq!([cpu(&world, models[0]), cpu(&world, "Haswell")], [best, "Haswell: "]);
    assert_eq!(chosen(&world, &CreateVm { nested: Some(true), ..request("", "") }), "BE-1071");
    let warning = crate::cpu_baseline::poor_host_warning(&world.cluster).unwrap();
    assert!(warning.contains("amx-tile, because host h3"), "{warning}");
    let taint = Taint { key: "old-cpu".into(), value: String::new(), effect: TaintEffect::NoSchedule };
    let patch = HostPatch { set_taints: vec![taint], ..HostPatch::default() };
    world.apply_ok(Body::UpdateHost { host: host_uid(3), patch: Box::new(patch), expect: Precondition::default() });
    assert_eq!((cpu(&world, ""), crate::cpu_baseline::poor_host_warning(&world.cluster)), (best.into(), None));
}

#[test]
fn feature_that_an_update_took_counts_until_the_vm_is_renewed() {
    let mut world = world_of([host_with_features(&["Haswell-v4"], "aes hle")]);
    world.apply_ok(create_vm(&world.cluster, &request("", ""), 7, &ReversingSeal).unwrap());
    world.add_host(2, host_with_features(&["Haswell-v4"], "aes"));
    let (updated, before) = (Host::clone(&world.cluster.hosts[&host_uid(2)]), "aes hle mpx".split(' ').collect());
    let loss = |world: &World| crate::cpu_baseline::loss_by_update(&world.cluster, &updated, &before);
    assert!(loss(&world).unwrap().contains("features hle, which VM default/web has"));
    let machine = &world.cluster.vms.values().next().unwrap().spec.machine;
    assert_eq!(machine_refusal(&updated, machine).unwrap().to_string(), "lacks features of the VM's CPU: hle");
    let renewal = UpdateVm { fields: vec!["machine".into()], ..UpdateVm::default() };
    world.apply_ok(update_vm(&world.cluster, &target("web"), &renewal).unwrap());
    assert_eq!(loss(&world), None);
}
