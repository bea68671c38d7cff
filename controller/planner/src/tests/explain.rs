//! Tests of explanations, smallest changes, capacity, host losses and moves.

use std::collections::BTreeMap;

use berth_model::host::Liveness;
use berth_model::placement::{RuleStrength, Rules, Selector, Spread, TopologyKey, VmAffinity, WhenUnsatisfiable};
use berth_model::testing::{MachineShape, host_uid, name, vm_spec};
use berth_model::vm::{NumaPolicy, Performance, Resources, Tuning, Vm, VmSpec};
use berth_model::{Bytes, Millis, VmUid};
use berth_state::testing::{World, delete_vm_command};
use berth_state::{Cluster, HostPatch};
use proptest::prelude::*;

use super::clusters::{create_labelled_vm, vms, worlds};
use super::{patch_host, plan_all, plan_and_apply};
use crate::testing::PlacementChecker;
use crate::{
    Explanation, Improvement, PlacementResult, PlannerIndex, SpecChange, count_fitting_vms, explain,
    find_rebalancing_moves, host_capacity, simulate_each_host_loss, simulate_outage,
};

fn labels(app: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("app".to_owned(), app.to_owned())])
}

fn explain_vm(view: &Cluster, vm: VmUid) -> Explanation {
    explain(view, &mut PlannerIndex::default(), &view.vms[&vm])
}

fn describe_smallest_change(world: &mut World, spec: VmSpec) -> Vec<String> {
    let vm = world.add_vm(99, spec);
    let change = explain_vm(&world.cluster, vm).smallest_change.unwrap_or_default();
    world.apply_ok(delete_vm_command(vm));
    change.iter().map(ToString::to_string).collect()
}

#[test]
fn smallest_change_affects_fewest_fields() {
    let mut world = World::new();
    world.add_host(
        1,
        MachineShape { numa_nodes: 2, hugepages_per_node: 100, ..MachineShape::with_cores(2) }.inventory(),
    );
    assert_eq!(describe_smallest_change(&mut world, vm_spec(2, Bytes::mib(500))), ["request 400MiB of memory"]);
    assert_eq!(describe_smallest_change(&mut world, vm_spec(7, Bytes::mib(100))), ["request 4 CPUs"]);
    let both = describe_smallest_change(&mut world, vm_spec(7, Bytes::mib(500)));
    assert_eq!(both, ["request 400MiB of memory", "request 4 CPUs"]);
    let mut single = vm_spec(2, Bytes::mib(250));
    single.tuning.numa = NumaPolicy::Single;
    assert_eq!(
        describe_smallest_change(&mut world, single.clone()),
        ["request 200MiB of memory"],
        "memory comes before policy"
    );
    single.memory = Bytes::mib(64);
    single.rules.host_group = Some(name("fast"));
    assert_eq!(describe_smallest_change(&mut world, single), ["allow hosts of any group"]);
}

#[test]
fn smaller_pages_do_not_hide_memory_change() {
    let mut world = World::new();
    // Enough ordinary memory for QEMU and nothing else.
    world.add_host(
        1,
        MachineShape {
            hugepages_per_node: 100,
            ordinary_memory_per_node: Bytes::mib(105),
            ..MachineShape::with_cores(2)
        }
        .inventory(),
    );
    assert_eq!(describe_smallest_change(&mut world, vm_spec(1, Bytes::mib(500))), ["request 200MiB of memory"]);
}

#[test]
fn no_change_is_suggested_without_schedulable_host() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(2).inventory());
    world.set_liveness(host_uid(1), Liveness::Lost);
    let vm = world.add_vm(1, vm_spec(4, Bytes::mib(64)));
    let explanation = explain_vm(&world.cluster, vm);
    assert_eq!(explanation.smallest_change, None);
    assert!(explanation.hosts[0].1.is_err());
}

#[test]
fn placed_vm_is_explained_without_its_own_bookings() {
    let mut world = World::new();
    for number in [1, 2] {
        world.add_host(number, MachineShape::with_cores(4).inventory());
    }
    let vm = world.add_vm(1, vm_spec(4, Bytes::mib(64)));
    plan_and_apply(&mut world);
    let explanation = explain_vm(&world.cluster, vm);
    assert!(explanation.hosts.iter().all(|(_, word)| word.is_ok()));
    assert_eq!(explanation.best_candidate().unwrap().name, name("h1"), "its current host");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 50, ..ProptestConfig::default() })]

    #[test]
    fn explanation_matches_checker_for_every_host(
        world in worlds(), requested in vms(),
    ) {
        let mut world = world;
        for vm in world.cluster.waiting_vms().map(|vm| vm.uid()).collect::<Vec<_>>() {
            world.apply_ok(delete_vm_command(vm));
        }
        let vm = create_labelled_vm(&mut world, 1, requested);
        let view = world.cluster.clone();
        let explanation = explain_vm(&view, vm);
        let checker = PlacementChecker::new(&view);
        prop_assert_eq!(explanation.hosts.len(), view.hosts.len());
        for (host, word) in &explanation.hosts {
            let could = checker.could_take(&view.vms[&vm], view.host_by_name(host).unwrap());
            prop_assert_eq!(word.is_ok(), could, "{}: {:?}", host, word);
        }
        match &plan_all(&view).results[..] {
            [(_, PlacementResult::Placed { candidate, .. })] => prop_assert_eq!(explanation.best_candidate(), Some(candidate)),
            _ => prop_assert_eq!(explanation.best_candidate(), None),
        }
        if let Some(changes) = explanation.smallest_change {
            prop_assert!(!changes.is_empty());
            let mut changed = Vm::clone(&view.vms[&vm]);
            for change in &changes {
                change.apply_to(&mut changed.spec);
            }
            let fits = |vm: &Vm| view.hosts.values().any(|host| checker.could_take(vm, host));
            prop_assert!(fits(&changed), "{:?} does not make it fit", changes);
            // No field can be left out, and a single field changes by the smallest amount.
            for at in 0..changes.len() {
                let mut less = Vm::clone(&view.vms[&vm]);
                changes.iter().enumerate().filter(|(candidate, _)| *candidate != at).for_each(|(_, change)| change.apply_to(&mut less.spec));
                prop_assert!(!fits(&less), "{:?} is not needed of {:?}", changes[at], changes);
            }
            if let [SpecChange::Memory { to }] = changes[..] {
                let mut more = Vm::clone(&view.vms[&vm]);
                more.spec.memory = Bytes(to.0 + more.spec.page_size().bytes().0.max(1 << 20));
                prop_assert!(!fits(&more), "more than {} fits", to);
            }
            if let [SpecChange::Cpus { to }] = changes[..] {
                let mut more = Vm::clone(&view.vms[&vm]);
                more.spec.cpus = to + 1;
                prop_assert!(!fits(&more), "more than {} fit", to);
            }
        }
    }

    #[test]
    fn capacity_matches_actual_placements(world in worlds(), requested in vms()) {
        let mut world = world;
        for vm in world.cluster.waiting_vms().map(|vm| vm.uid()).collect::<Vec<_>>() {
            world.apply_ok(delete_vm_command(vm));
        }
        let first = create_labelled_vm(&mut world, 1, requested.clone());
        let like = Vm::clone(&world.cluster.vms[&first]);
        let before = world.cluster.clone();
        let capacity = count_fitting_vms(&before, &mut PlannerIndex::default(), &like, 12);
        prop_assert_eq!(capacity.count_by_host.iter().map(|(_, count)| *count).sum::<u64>(), capacity.total);
        for number in 2..=u32::try_from(capacity.total).unwrap() + 1 {
            plan_and_apply(&mut world);
            create_labelled_vm(&mut world, number, requested.clone());
        }
        let placed = before.vms.len() as u64 - 1;
        let now = world.cluster.vms.values().filter(|vm| vm.assignment.is_some()).count() as u64;
        prop_assert_eq!(now - before.vms.values().filter(|vm| vm.assignment.is_some()).count() as u64, capacity.total);
        let _ = placed;
        if !capacity.is_truncated {
            plan_and_apply(&mut world);
            prop_assert!(world.cluster.waiting_vms().next().is_some(), "one more VM fits");
        }
    }

    #[test]
    fn host_loss_matches_planning_without_the_host(world in worlds()) {
        let mut world = world;
        for vm in world.cluster.waiting_vms().map(|vm| vm.uid()).collect::<Vec<_>>() {
            world.apply_ok(delete_vm_command(vm));
        }
        let view = world.cluster.clone();
        let mut index = PlannerIndex::new(&view);
        let found = simulate_each_host_loss(&view, &mut index);
        prop_assert_eq!(index.check_against_rebuild(), Vec::<String>::new(), "every change must be rolled back");
        let occupied = view.hosts.keys().filter(|host| view.vms_on(**host).next().is_some()).count();
        prop_assert_eq!(found.len(), occupied);
        // Without hosts, no VM can be placed.
        let all = simulate_outage(&view, &mut index, &view.hosts.keys().copied().collect());
        prop_assert_eq!((all.hosts_left, all.moved.len()), (0, 0));
        for loss in found {
            let alone = simulate_outage(&view, &mut index, &[loss.host].into());
            prop_assert_eq!(alone.unschedulable.iter().map(|(vm, _)| *vm).collect::<Vec<_>>(), loss.unschedulable.clone());
            prop_assert_eq!(alone.moved.len() + alone.unschedulable.len(), loss.vm_count);
            prop_assert!(alone.moved.iter().all(|(_, to)| *to != loss.host));
            // A VM is unschedulable only if no other host can take it.
            if let ([vm], 1) = (&loss.unschedulable[..], loss.vm_count) {
                let mut checker = PlacementChecker::new(&view);
                view.vms_on(loss.host).for_each(|vm| checker.remove_vm(vm.uid()));
                checker.remove_host(loss.host);
                let others = view.hosts.values().filter(|host| host.uid() != loss.host);
                let could = others.filter(|host| checker.could_take(&view.vms[vm], host)).count();
                prop_assert_eq!(could, 0);
            }
        }
    }

    #[test]
    fn proposed_moves_are_valid_and_converge(world in worlds()) {
        let mut world = world;
        for vm in world.cluster.waiting_vms().map(|vm| vm.uid()).collect::<Vec<_>>() {
            world.apply_ok(delete_vm_command(vm));
        }
        world.now = world.now.plus(Millis(3_600_000));
        world.add_vm(98, vm_spec(200, Bytes::mib(64)));
        let mut view = world.cluster.clone();
        for _ in 0..20 {
            let mut index = PlannerIndex::new(&view);
            let moves = find_rebalancing_moves(&view, &mut index, 100);
            prop_assert_eq!(index.check_against_rebuild(), Vec::<String>::new(), "every change must be rolled back");
            if moves.is_empty() {
                return Ok(());
            }
            let mut checker = PlacementChecker::new(&view);
            for one in moves {
                let vm = view.vms[&one.vm].clone();
                checker.remove_vm(one.vm);
                let faults = checker.placement_errors(&vm, one.to, &one.resources);
                prop_assert!(faults.is_empty(), "{:?}: {:?}", one, faults);
                checker.record_placement(&vm, one.to, one.resources.clone());
                view = with_moved_vm(&view, one.vm, one.to, one.resources);
            }
        }
        prop_assert!(false, "the moves never end");
    }
}

/// The view with one VM placed on another host, long ago.
fn with_moved_vm(view: &Cluster, vm: VmUid, to: berth_model::HostUid, resources: Resources) -> Cluster {
    berth_state::testing::with_changed_vm(view, vm, |vm| {
        let assignment = vm.assignment.as_mut().expect("it is placed");
        (assignment.host, assignment.resources) = (to, resources);
    })
}

#[test]
fn host_capacity_lists_each_numa_node() {
    let mut world = World::new();
    world.add_host(
        1,
        MachineShape { numa_nodes: 2, threads_per_core: 2, reserved_cores: 1, ..MachineShape::with_cores(2) }
            .inventory(),
    );
    let vm = world.add_vm(1, vm_spec(3, Bytes::mib(64)));
    plan_and_apply(&mut world);
    let capacity = host_capacity(&world.cluster, &mut PlannerIndex::default(), host_uid(1)).unwrap();
    assert_eq!(capacity.threads, (8, 2, 3, 3), "total, reserved, booked, free");
    assert_eq!(capacity.vm_count, 1);
    let free: Vec<_> = capacity.nodes.iter().map(|node| (node.free_threads, node.free_on_whole_cores)).collect();
    assert_eq!(free, [(2, 2), (1, 0)], "three threads of the second node are the VM's");
    assert_eq!(capacity.fragmented_percent, 33);
    assert!(capacity.nodes[1].threads.iter().any(|(_, candidate)| *candidate == crate::ThreadUse::Exclusive(vm)));
}

fn shared_cpu_spec(cpus: u32) -> VmSpec {
    let performance = Performance::Standard;
    VmSpec { performance, tuning: Tuning::of(performance), ..vm_spec(cpus, Bytes::mib(64)) }
}

#[test]
fn moves_balance_load_after_minimum_placement_age() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(10).inventory());
    let vms: Vec<_> = (1..=10).map(|number| world.add_vm(number, shared_cpu_spec(1))).collect();
    plan_and_apply(&mut world);
    world.add_host(2, MachineShape::with_cores(10).inventory());
    let early = find_rebalancing_moves(&world.cluster, &mut PlannerIndex::default(), 100);
    assert_eq!(early, [], "the VMs were placed just now");
    world.now = world.now.plus(Millis(3_600_000));
    world.set_liveness(host_uid(2), Liveness::Alive);
    world.add_vm(99, vm_spec(200, Bytes::mib(64)));
    let moves = find_rebalancing_moves(&world.cluster, &mut PlannerIndex::default(), 100);
    assert_eq!(moves.len(), 4, "{moves:?}");
    assert_eq!((moves[0].vm, moves[0].improvement), (vms[0], Improvement::Load { before: 100, after: 10 }));
    assert_eq!(moves[3].improvement, Improvement::Load { before: 70, after: 40 });
    assert_eq!(moves[0].improvement.to_string(), "100 % of its host's CPU is booked; on the new host it would be 10 %");
}

#[test]
fn vm_is_moved_when_label_change_violates_its_rule() {
    let mut world = World::new();
    for number in [1, 2] {
        world.add_host(number, MachineShape::with_cores(8).inventory());
    }
    patch_host(&mut world, 2, HostPatch { cordoned: Some(true), ..HostPatch::default() });
    let anti_affinity = VmAffinity {
        anti: true,
        strength: RuleStrength::Required,
        topology_key: TopologyKey::Host,
        vms: Selector::from_labels(&labels("loud")),
    };
    let anti_affine = create_labelled_vm(
        &mut world,
        1,
        (
            VmSpec { rules: Rules { affinity: vec![anti_affinity], ..Rules::default() }, ..shared_cpu_spec(1) },
            labels("shy"),
        ),
    );
    let other = create_labelled_vm(&mut world, 2, (shared_cpu_spec(1), labels("calm")));
    plan_and_apply(&mut world);
    patch_host(&mut world, 2, HostPatch { cordoned: Some(false), ..HostPatch::default() });
    world.now = world.now.plus(Millis(3_600_000));
    let set = labels("loud");
    world.apply_ok(berth_state::Body::SetLabels {
        vm: other,
        set,
        remove: Vec::new(),
        expect: berth_state::Precondition::default(),
    });
    let moves = find_rebalancing_moves(&world.cluster, &mut PlannerIndex::default(), 100);
    assert_eq!(moves.len(), 1, "{moves:?}");
    assert_eq!((moves[0].vm, moves[0].to, moves[0].improvement), (anti_affine, host_uid(2), Improvement::Rules));
}

#[test]
fn uneven_soft_spread_leads_to_moves() {
    let mut world = World::new();
    for number in [1, 2] {
        world.add_host(number, MachineShape::with_cores(8).inventory());
    }
    patch_host(&mut world, 2, HostPatch { cordoned: Some(true), ..HostPatch::default() });
    let spread = Spread {
        topology_key: TopologyKey::Host,
        max_skew: 1,
        when_unsatisfiable: WhenUnsatisfiable::ScheduleAnyway,
        vms: Selector::from_labels(&labels("web")),
    };
    for number in 1..=4 {
        let rules = Rules { spread: vec![spread.clone()], ..Rules::default() };
        create_labelled_vm(&mut world, number, (VmSpec { rules, ..shared_cpu_spec(1) }, labels("web")));
    }
    plan_and_apply(&mut world);
    world.now = world.now.plus(Millis(3_600_000));
    patch_host(&mut world, 2, HostPatch { cordoned: Some(false), ..HostPatch::default() });
    let moves = find_rebalancing_moves(&world.cluster, &mut PlannerIndex::default(), 100);
    assert_eq!(moves[0].improvement, Improvement::Skew { before: 3, after: 0 });
    assert_eq!(moves.len(), 2, "{moves:?}");
}
