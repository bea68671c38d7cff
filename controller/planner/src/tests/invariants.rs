//! Invariants of all plans, tested on random clusters of up to four hosts.

use std::sync::Arc;

use berth_model::host::Liveness;
use berth_model::session::{Report, VmReport};
use berth_model::testing::{MachineShape, host_uid, name, vm_uid};
use berth_model::{Incarnation, Stamp};
use berth_state::testing::{World, delete_vm_command, host_facts, report_host_command};
use berth_state::{Body, HostFacts, Precondition};
use proptest::collection::vec;
use proptest::prelude::*;

use super::clusters::{create_labelled_vm, create_vm_in_project, host_patches, plain_specs, projects, vms, worlds};
use super::{patch_host, plan, plan_all, plan_and_apply};
use crate::testing::PlacementChecker;
use crate::{Budget, PlacementResult, PlannerIndex};

/// Deletes the pending VMs, which would otherwise take the free capacity.
fn delete_pending_vms(world: &mut World) {
    for vm in world.cluster.waiting_vms().map(|vm| vm.uid()).collect::<Vec<_>>() {
        world.apply_ok(delete_vm_command(vm));
    }
}

/// Applies a plan; the checker verifies each placement first.
fn apply_checked_plan(world: &mut World, commands: Vec<Body>) -> Result<(), TestCaseError> {
    let mut checker = PlacementChecker::new(&world.cluster);
    for body in commands {
        if let Body::Assign { vm, host, resources, .. } = &body {
            let vm = Arc::clone(&world.cluster.vms[vm]);
            let faults = checker.placement_errors(&vm, *host, resources);
            prop_assert!(faults.is_empty(), "{} on {}: {:?}; {:?}", vm.meta.name, host, faults, resources);
            checker.record_placement(&vm, *host, resources.clone());
        }
        world.apply_ok(body);
    }
    Ok(())
}

/// Deletes every second placed VM, and its host reports it gone.
fn remove_every_second_vm(world: &mut World, number: u32) {
    let placed: Vec<_> = world.cluster.vms.values().filter(|vm| vm.assignment.is_some()).step_by(2).cloned().collect();
    for vm in placed {
        let assignment = world.current_assignment(vm.uid()).clone();
        let host = (0..100).find(|number| host_uid(u128::from(*number)) == assignment.host).unwrap();
        world.apply_ok(delete_vm_command(vm.uid()));
        let gone = vec![(vm.uid(), VmReport::Gone(Stamp { incarnation: Incarnation(0), epoch: assignment.epoch }))];
        world.apply_ok(report_host_command(
            host,
            Report { number: u64::from(number) + 10, vms: gone, ..Report::default() },
        ));
    }
}

/// Renames a host, which can change its position in the order of names.
fn rename_host(world: &mut World, host: usize, number: u32) {
    let facts = host_facts(u32::try_from(host).unwrap());
    let name_text = if number.is_multiple_of(2) { "a" } else { "z" };
    let facts = HostFacts { name: name(&format!("{name_text}{number}")), ..facts };
    world.apply_ok(Body::ReportHost {
        facts,
        report: Box::new(Report { number: u64::from(number) + 10, ..Report::default() }),
    });
}

/// Removes a host for ever.
fn remove_host(world: &mut World, number: u32) {
    let (host, expect) = (host_uid(number.into()), Precondition::default());
    if world.cluster.hosts.contains_key(&host) {
        world.set_liveness(host, Liveness::Lost);
        world.apply_ok(Body::ConfirmDead { host, expect });
        world.apply_ok(Body::RemoveHost { host, never_returns: true, expect });
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 75, ..ProptestConfig::default() })]

    #[test]
    fn vm_is_placed_if_and_only_if_a_host_fits(world in worlds(), requested in vms()) {
        let mut world = world;
        delete_pending_vms(&mut world);
        let vm = create_labelled_vm(&mut world, 1, requested);
        let view = world.cluster.clone();
        let checker = PlacementChecker::new(&view);
        let hosts = view.hosts.values();
        let fitting: Vec<_> =
            hosts.filter(|host| checker.could_take(&view.vms[&vm], host)).map(|host| host.meta.name.clone()).collect();
        let result = plan_all(&view);
        match &result.results[..] {
            [(planned, PlacementResult::Placed { candidate, .. })] => {
                prop_assert_eq!(*planned, vm);
                prop_assert!(fitting.contains(&candidate.name), "{} does not fit", candidate.name);
                apply_checked_plan(&mut world, result.commands)?;
            }
            [(_, PlacementResult::Refused(refused))] => {
                prop_assert!(fitting.is_empty(), "{:?} fit, and the plan says {:?}", fitting, refused);
                prop_assert_eq!(refused.refusals.len(), view.hosts.len(), "each host has its reason");
            }
            other => prop_assert!(false, "{:?}", other),
        }
    }

    #[test]
    fn applied_plan_is_accepted_and_complete(
        world in worlds(),
        requested in vec(vms(), 0..10),
    ) {
        let mut world = world;
        for (number, requested) in (1..).zip(requested) {
            create_labelled_vm(&mut world, number, requested);
        }
        let planned = plan_all(&world.cluster);
        prop_assert_eq!(&planned, &plan_all(&world.cluster.clone()), "the same view gives the same plan");
        apply_checked_plan(&mut world, planned.commands.clone())?;
        prop_assert_eq!(plan_all(&world.cluster).commands, Vec::new(), "after {:?}", planned.commands);
    }

    #[test]
    fn incremental_index_equals_rebuilt_index(
        hosts in vec((super::clusters::machines(), host_patches()), 1..4),
        steps in vec((vms(), projects(), 0..14_u32, host_patches()), 1..12),
    ) {
        let mut world = World::new();
        let mut index = PlannerIndex::default();
        for (number, (inventory, first)) in (0..).zip(&hosts) {
            world.add_host(number, inventory.clone());
            patch_host(&mut world, number, first.clone());
            index.sync_to(&world.cluster);
        }
        for (number, (requested, project, what, other)) in (1..).zip(steps) {
            let vm = create_vm_in_project(&mut world, project, number, requested);
            let commands = crate::plan(&world.cluster, &mut index, None, Budget::default()).commands;
            prop_assert_eq!(&commands, &plan_all(&world.cluster).commands);
            for body in commands {
                world.apply_ok(body);
            }
            match what {
                0..3 if world.cluster.hosts.contains_key(&host_uid(what.into())) => patch_host(&mut world, what, other),
                3 => { world.apply_ok(delete_vm_command(vm)); }
                4 => {
                    let labels = [("app".to_owned(), "b".to_owned())].into();
                    world.apply_ok(Body::SetLabels { vm, set: labels, remove: Vec::new(), expect: Precondition::default() });
                }
                5 => { world.add_host(50 + number, MachineShape::with_cores(4).inventory()); }
                6 | 7 => remove_every_second_vm(&mut world, number),
                8 if hosts.len() > 1 => remove_host(&mut world, 0),
                9 => rename_host(&mut world, hosts.len() - 1, number),
                _ => {}
            }
            index.sync_to(&world.cluster);
            prop_assert_eq!(index.check_against_rebuild(), Vec::<String>::new());
        }
    }

    #[test]
    fn split_round_visits_each_pending_vm_once(specs in vec(plain_specs(), 0..10), vms in 0..4_usize) {
        let mut world = World::new();
        world.add_host(0, MachineShape::with_cores(6).inventory());
        for (number, spec) in (1..).zip(&specs) {
            world.add_vm(number, spec.clone());
        }
        let (mut after, mut turns) = (None, Vec::new());
        loop {
            let part = plan(&world.cluster, after, Budget { max_vms: vms });
            turns.extend(part.results.iter().map(|(vm, _)| *vm));
            for body in part.commands {
                world.apply_ok(body);
            }
            after = part.next;
            if after.is_none() {
                break;
            }
        }
        let all: Vec<_> = (1..=specs.len() as u128).map(vm_uid).collect();
        prop_assert_eq!(turns, all);
        plan_and_apply(&mut world);
    }
}
