//! Tests that a migrating VM gets valid resources with the same NUMA nodes for its guest.

use berth_model::host::Inventory;
use berth_model::testing::{MachineShape, host_uid, vm_spec};
use berth_model::vm::{NumaPolicy, Resources, SmtPolicy, Tuning, VmSpec};
use berth_model::{Bytes, HostUid, VmUid};
use berth_state::mobility::MigrationCommand;
use berth_state::testing::World;
use berth_state::testing::migration::migrating_inventory;
use proptest::collection::vec;
use proptest::prelude::*;

use super::plan_and_apply;
use crate::PlannerIndex;
use crate::migration::{MovePlanner, forecast};
use crate::testing::PlacementChecker;

fn inventory(numa_nodes: u32, cores_per_node: u32, threads_per_core: u32) -> Inventory {
    let shape = MachineShape {
        numa_nodes,
        threads_per_core,
        hugepages_per_node: 256,
        ..MachineShape::with_cores(cores_per_node)
    };
    Inventory { machines: migrating_inventory().machines, ..shape.inventory() }
}

/// The memory of each guest node, and the guest node of each vCPU, as a host renders them.
fn guest_view(world: &World, host: HostUid, resources: &Resources) -> (Vec<u64>, Vec<usize>) {
    let topology = &world.cluster.hosts[&host].inventory.topology;
    let cell_of = |thread| {
        let node = topology.thread(thread).unwrap().node;
        resources.memory.iter().position(|part| part.node == node).unwrap_or(0)
    };
    (resources.memory.iter().map(|part| part.count).collect(), resources.vcpus.iter().copied().map(cell_of).collect())
}

/// Places a VM on host 1, which is the only one; none if it does not fit.
fn start_vm(world: &mut World, number: u32, spec: VmSpec) -> Option<VmUid> {
    let vm = world.add_vm(number, spec);
    plan_and_apply(world);
    world.current_vm(vm).assignment.as_ref()?;
    world.report_running(1, vm);
    Some(vm)
}

#[test]
fn cells_take_the_nodes_that_fit_in_any_order() {
    let mut world = World::new();
    world.add_host(1, inventory(2, 4, 1));
    let vm = start_vm(&mut world, 1, vm_spec(6, Bytes::mib(600))).unwrap();
    world.add_host(2, inventory(1, 16, 1));
    world.add_host(3, inventory(2, 4, 1));
    world.add_running_vm(2, vm_spec(2, Bytes::mib(64)), 3);
    let refusal = forecast(&world.cluster, world.current_vm(vm), Some(host_uid(2))).hosts.remove(0).refusal;
    assert!(refusal.is_some(), "one node is not two");
    let mut index = PlannerIndex::default();
    let planned = MovePlanner::new(&world.cluster, &mut index).plan_live(&world.cluster.vms[&vm], None).unwrap();
    assert_eq!(planned.resources.vcpus.iter().map(|thread| thread.0).collect::<Vec<_>>(), [4, 5, 6, 7, 2, 3]);
    let memory: Vec<_> = planned.resources.memory.iter().map(|part| (part.node.0, part.count)).collect();
    assert_eq!(memory, [(1, 200), (0, 100)]);
}

fn inventories() -> impl Strategy<Value = Inventory> {
    (1..=3_u32, 2..=4_u32, 1..=2_u32).prop_map(|(nodes, cores, threads)| inventory(nodes, cores, threads))
}

fn pinned_specs() -> impl Strategy<Value = VmSpec> {
    let smt = prop::sample::select(vec![SmtPolicy::Siblings, SmtPolicy::WholeCores, SmtPolicy::Isolate]);
    let numa = prop_oneof![4 => Just(NumaPolicy::Fewest), 1 => Just(NumaPolicy::Single)];
    (1..=6_u32, 1..=12_u64, smt, numa, any::<bool>(), 0..=1_u32).prop_map(
        |(cpus, size, smt, numa, dedicated_emulator, dedicated_iothreads)| {
            let spec = vm_spec(cpus, Bytes::mib(64 * size));
            VmSpec { tuning: Tuning { smt, numa, dedicated_emulator, dedicated_iothreads, ..spec.tuning }, ..spec }
        },
    )
}

proptest! {
    #[test]
    fn planned_migrations_are_valid_and_keep_the_shape(
        source in inventories(),
        targets in vec(inventories(), 1..3),
        specs in vec(pinned_specs(), 1..4),
    ) {
        let mut world = World::new();
        world.add_host(1, source.clone());
        let vms: Vec<VmUid> = (1..).zip(specs).filter_map(|(number, spec)| start_vm(&mut world, number, spec)).collect();
        for (number, inventory) in (2..).zip([source].into_iter().chain(targets)) {
            world.add_host(number, inventory);
        }
        let (view, mut index) = (world.cluster.clone(), PlannerIndex::default());
        if let Some(vm) = vms.first() {
            let twin = forecast(&view, &view.vms[vm], Some(host_uid(2)));
            prop_assert!(twin.target.is_some(), "an empty twin of the source refuses the VM: {:?}", twin);
        }
        let mut checker = PlacementChecker::new(&view);
        let mut planner = MovePlanner::within_limits(&view, &mut index);
        for vm in vms.iter().map(|vm| &view.vms[vm]) {
            let Ok(chosen) = planner.plan_live(vm, None) else { continue };
            let (host, resources) = (chosen.host, chosen.resources);
            prop_assert_eq!(checker.placement_errors(vm, host, &resources), [""; 0]);
            let before = guest_view(&world, host_uid(1), &world.current_assignment(vm.uid()).resources);
            prop_assert_eq!(guest_view(&world, host, &resources), before);
            checker.record_placement(vm, host, resources.clone());
            let migration = world.queue_migration(vm.uid());
            world.apply_ok(MigrationCommand::Book { migration, host, resources, file_ids_from: migration }.into());
        }
        drop(planner);
        index.sync_to(&world.cluster);
        prop_assert_eq!(index.check_against_rebuild(), [""; 0]);
    }
}
