//! Access control under random rights, states and commands. A new way to give a VM something belongs into [`attempts`].

use std::collections::BTreeSet;

use berth_model::access::Right;
use berth_model::session::Report;
use berth_model::testing::strategies::{host_uids, reports, vm_specs, vm_uids, volume_uids};
use berth_model::testing::{self, MachineShape, full_report, host_uid, name, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{DeviceDemand, NicSpec, Vm, VmSpec};
use berth_model::volume::DiskBus;
use berth_model::{Actor, ActorRole, Bytes, HostUid};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::subsequence;

use super::accounts::{create_role, grant, grant_role, operator_bo, world_with_accounts};
use super::invariants::{bootstrapped_cluster, build_batch, command_bodies, histories};
use super::orphans::{orphan, orphan_placement};
use crate::apply::apply;
use crate::cluster::Cluster;
use crate::command::{Batch, Body, Command, HostFacts, Precondition};
use crate::testing::{World, create_vm_command, create_volume_command, host_facts, report_host_command};

const ANY_REVISION: Precondition = Precondition { revision: None };

/// Resources that a VM uses and that do not belong to it, each with the right that is needed to use it.
fn used_resources(vm: &Vm) -> BTreeSet<(Right, String)> {
    let devices = vm.spec.devices.iter().map(|demand| (Right::DeviceUse, format!("{demand:?}")));
    let networks = vm.spec.nics.iter().map(|nic| (Right::NetworkUse, nic.network.to_string()));
    let volumes = vm.all_volumes().map(|volume| (Right::VolumeUse, volume.to_string()));
    devices.chain(networks).chain(volumes).collect()
}

/// VMs without resources, volumes, and a host with an orphan that has a NIC and a volume.
fn world_with_unused_resources() -> World {
    let mut world = world_with_accounts([]);
    let plain = VmSpec { nics: Vec::new(), ..vm_spec(1, Bytes::mib(64)) };
    for number in [0, 1] {
        world.add_vm(number, plain.clone());
        world.apply_ok(create_volume_command(number, Bytes::gib(1)));
    }
    let inventory = MachineShape::with_cores(8).inventory();
    let resources = testing::resources(&inventory, &vm_spec(2, Bytes::mib(64)), [2, 3], 0);
    world.apply_ok(report_host_command(1, Report { orphans: Some(vec![orphan()]), ..full_report(inventory) }));
    world.apply_ok(Body::NoteHoldings { host: host_uid(1), orphan_placements: vec![orphan_placement(resources)] });
    world
}

/// Every command, and more often those that give a VM something.
fn weighted_commands() -> BoxedStrategy<Body> {
    let device = DeviceDemand { kind: "8086:1572".parse().unwrap(), count: 1 };
    let extras = (any::<bool>(), any::<bool>()).prop_map(move |(has_device, has_nic)| VmSpec {
        devices: has_device.then_some(device).into_iter().collect(),
        nics: has_nic.then(NicSpec::in_default_network).into_iter().collect(),
        ..vm_spec(1, Bytes::mib(64))
    });
    prop_oneof![
        4 => command_bodies(),
        2 => (2..5_u32, extras.clone()).prop_map(|(number, spec)| create_vm_command(number, spec)),
        2 => (vm_uids(), prop_oneof![extras, vm_specs()])
            .prop_map(|(vm, spec)| Body::SetSpec { vm, spec: Box::new(spec), expect: ANY_REVISION }),
        2 => (vm_uids(), volume_uids(), any::<bool>()).prop_map(|(vm, volume, read_only)| {
            Body::AttachDisk { vm, volume, bus: DiskBus::Virtio, read_only, serial: None, expect: ANY_REVISION }
        }),
        2 => vm_uids().prop_map(|vm| Body::AttachNic { vm, nic: NicSpec::in_default_network(), expect: ANY_REVISION }),
        1 => Just(Body::AdoptOrphan { host: host_uid(1), vm: orphan().vm, expect: ANY_REVISION }),
    ]
    .boxed()
}

/// Runs commands of bo, and counts the resources that VMs got by them.
fn count_gained_resources(rights: &[Right], everywhere: bool, attempts: Vec<Body>) -> Result<usize, TestCaseError> {
    let mut world = world_with_unused_resources();
    world.apply_ok(create_role("tried", rights));
    world.apply_ok(grant_role("bo", grant("tried", (!everywhere).then_some("default"))));
    world.apply_ok(create_role("orphan-keeper", &[Right::HostOrphans]));
    world.apply_ok(grant_role("bo", grant("orphan-keeper", None)));
    let mut checked = 0;
    for body in attempts {
        let (before, shown) = (world.cluster.clone(), format!("{body:?}"));
        let _ = world.apply_command(None, operator_bo(), body);
        for (uid, vm) in &world.cluster.vms {
            let had = before.vms.get(uid).map_or_default(|vm| used_resources(vm));
            let may = |right| before.is_allowed(&operator_bo(), right, Some(&vm.meta.project));
            prop_assert!(before.vms.contains_key(uid) || may(Right::VmCreate), "{shown} made {uid}");
            for (right, resource) in used_resources(vm).difference(&had) {
                prop_assert!(may(*right), "by {shown} {uid} got {resource} without {right}");
                checked += 1;
            }
        }
    }
    Ok(checked)
}

/// Checks that only state changed that this host may report.
fn check_only_self_changed(before: &Cluster, after: &Cluster, object_name: &str) -> Result<(), TestCaseError> {
    // Compared with the state before: a host that takes the identity of another one is not that host.
    let is_own = |host: &HostUid| before.hosts.get(host).is_some_and(|host| host.meta.name.as_str() == object_name);
    for (uid, host) in before.hosts.iter().filter(|(uid, _)| !is_own(uid)) {
        prop_assert_eq!(after.hosts.get(uid), Some(host));
    }
    for (uid, vm) in &before.vms {
        let is_on_host = vm.assignment.as_ref().is_some_and(|assignment| is_own(&assignment.host));
        match after.vms.get(uid) {
            Some(now) if is_on_host => {
                let desired = |vm: &Vm| (vm.spec.clone(), vm.power, vm.meta.labels.clone(), vm.meta.deleted_at);
                prop_assert_eq!(desired(now), desired(vm));
            }
            Some(now) => prop_assert_eq!(now, vm),
            None => {
                prop_assert!(is_on_host && vm.meta.is_deleting(), "{} was removed by a report of {}", uid, object_name);
            }
        }
    }
    prop_assert!(after.vms.keys().all(|uid| before.vms.contains_key(uid)));
    prop_assert!(before.accounts == after.accounts && before.roles == after.roles && before.tokens == after.tokens);
    prop_assert!(before.projects == after.projects && before.secrets == after.secrets && before.images == after.images);
    prop_assert!(before.instance_types == after.instance_types && before.preferences == after.preferences);
    prop_assert!(before.authority == after.authority && before.reserved_subnets == after.reserved_subnets);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn vms_get_only_resources_the_caller_may_use(
        rights in subsequence(Right::ALL.to_vec(), 0..=Right::ALL.len()),
        everywhere in any::<bool>(),
        attempts in vec(weighted_commands(), 1..30),
    ) {
        count_gained_resources(&rights, everywhere, attempts)?;
    }

    #[test]
    fn host_commands_change_only_its_own_state(
        history in histories(),
        attempts in vec(prop_oneof![1 => command_bodies(), 1 => reports_about_any_host()], 1..30),
    ) {
        let mut cluster = bootstrapped_cluster();
        for (at, steps) in history {
            let batch = build_batch(&cluster, at, steps);
            apply(&mut cluster, &batch);
        }
        let actor = Actor { role: ActorRole::Host, name: "n1".into() };
        for body in attempts {
            let before = cluster.clone();
            let commands = vec![Command { request: None, actor: actor.clone(), body }];
            apply(&mut cluster, &Batch { proposed_at: before.last_entry_time, commands });
            check_only_self_changed(&before, &cluster, &actor.name)?;
        }
    }
}

/// Reports about any host, from a host with this name.
fn reports_about_any_host() -> BoxedStrategy<Body> {
    let claim = |(uid, report)| {
        let facts = HostFacts { uid, name: name("n1"), ..host_facts(1) };
        Body::ReportHost { facts, report: Box::new(report) }
    };
    (host_uids(), reports()).prop_map(claim).boxed()
}

/// Without this test, the property above could hold because no VM ever gets anything.
#[test]
fn every_attempt_succeeds_with_all_rights() {
    let spec = VmSpec { nics: vec![NicSpec::in_default_network()], ..vm_spec(1, Bytes::mib(64)) };
    let vm = vm_uid(0);
    let volume = volume_uid(0);
    let variants = [
        create_vm_command(2, spec.clone()),
        Body::SetSpec { vm: vm_uid(1), spec: Box::new(spec), expect: ANY_REVISION },
        Body::AttachNic { vm, nic: NicSpec::in_default_network(), expect: ANY_REVISION },
        Body::AttachDisk { vm, volume, bus: DiskBus::Virtio, read_only: true, serial: None, expect: ANY_REVISION },
        Body::AdoptOrphan { host: host_uid(1), vm: orphan().vm, expect: ANY_REVISION },
    ];
    for variant in variants {
        let shown = format!("{variant:?}");
        assert_eq!(count_gained_resources(Right::ALL, false, vec![variant]).unwrap(), 1, "{shown}");
    }
}
