//! Examples of chosen hosts, threads and pages. Submodules test invariants of all plans.

mod brute_force;
mod clusters;
mod explain;
mod invariants;
mod migration;
mod migration_shapes;
mod moves;
mod rules;

use berth_model::host::{Host, HugepagePool, Liveness, NodeId};
use berth_model::image::ImageOnHost;
use berth_model::session::Report;
use berth_model::testing::{MachineShape, digest, full_report, host_uid, vm_spec, vm_uid};
use berth_model::vm::{Firmware, Guest, GuestSupport, Resources, VmSpec};
use berth_model::{Bytes, HostUid, PageSize, VmUid};
use berth_state::testing::{World, delete_vm_command, report_condition_command, report_host_command};
use berth_state::{Body, Cluster, HostPatch, Precondition};

use crate::{Budget, PlacementResult, Plan, PlannerIndex, QueuePosition, Refusal, permanent_refusal};

fn plan(view: &Cluster, after: Option<QueuePosition>, budget: Budget) -> Plan {
    crate::plan(view, &mut PlannerIndex::default(), after, budget)
}

fn plan_all(view: &Cluster) -> Plan {
    plan(view, None, Budget::default())
}

/// Plans and applies; no command may be rejected.
fn plan_and_apply(world: &mut World) -> Plan {
    let planned = plan_all(&world.cluster);
    for body in planned.commands.clone() {
        world.apply_ok(body);
    }
    planned
}

fn patch_host(world: &mut World, host: u32, patch: HostPatch) {
    let host = host_uid(host.into());
    world.apply_ok(Body::UpdateHost { host, patch: Box::new(patch), expect: Precondition::default() });
}

fn host_of(world: &World, vm: VmUid) -> HostUid {
    world.current_assignment(vm).host
}

fn threads_and_pages(world: &World, vm: VmUid) -> (Vec<u32>, Vec<(u32, u64)>) {
    let Resources { vcpus, memory, .. } = &world.current_assignment(vm).resources;
    (vcpus.iter().map(|thread| thread.0).collect(), memory.iter().map(|part| (part.node.0, part.count)).collect())
}

/// Places one VM on an empty host with this hardware.
fn place_on_empty_host(machine: MachineShape, spec: VmSpec) -> (Vec<u32>, Vec<(u32, u64)>) {
    let mut world = World::new();
    world.add_host(1, machine.inventory());
    let vm = world.add_vm(1, spec);
    plan_and_apply(&mut world);
    threads_and_pages(&world, vm)
}

/// Why a host with this hardware refuses this VM.
fn refusal(machine: MachineShape, spec: VmSpec) -> String {
    let mut world = World::new();
    world.add_host(1, machine.inventory());
    world.add_vm(1, spec);
    only_refusal(&world.cluster)
}

fn only_refusal(view: &Cluster) -> String {
    match &plan_all(view).results[..] {
        [(_, PlacementResult::Refused(refused))] => refused.refusals[0].1.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn vms_are_spread_over_hosts() {
    let mut world = World::new();
    for number in [1, 2] {
        world.add_host(number, MachineShape::with_cores(8).inventory());
    }
    let vms: Vec<_> = (1..5).map(|number| world.add_vm(number, vm_spec(2, Bytes::mib(128)))).collect();
    plan_and_apply(&mut world);
    let hosts: Vec<_> = vms.iter().map(|vm| host_of(&world, *vm)).collect();
    assert_eq!(hosts, [host_uid(1), host_uid(2), host_uid(1), host_uid(2)]);
}

#[test]
fn smaller_of_equally_filled_hosts_is_preferred() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    world.add_host(2, MachineShape::with_cores(4).inventory());
    let (small, large) = (world.add_vm(1, vm_spec(2, Bytes::mib(128))), world.add_vm(2, vm_spec(8, Bytes::mib(128))));
    plan_and_apply(&mut world);
    assert_eq!((host_of(&world, small), host_of(&world, large)), (host_uid(2), host_uid(1)));
}

#[test]
fn host_with_the_image_is_preferred_but_not_required() {
    let mut world = World::with_pools();
    let lose_image =
        |host| report_host_command(host, Report { number: 2, images: vec![(digest(1), None)], ..Report::default() });
    world.apply_ok(lose_image(1));
    let vms = [1, 2].map(|number| world.add_vm(number, vm_spec(1, Bytes::mib(64))));
    plan_and_apply(&mut world);
    assert_eq!(vms.map(|vm| host_of(&world, vm)), [host_uid(2), host_uid(1)]);

    world.apply_ok(lose_image(2));
    let waiting = world.add_vm(3, vm_spec(1, Bytes::mib(64)));
    plan_and_apply(&mut world);
    assert_eq!(world.current_vm(waiting).assignment, None, "no host could fetch the image");
}

#[test]
fn host_whose_guests_lack_memory_gets_no_vm() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(4).inventory());
    world.apply_ok(report_condition_command(1, Host::MEMORY_CONDITION, Some(Host::SHORT_OF_MEMORY)));
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    assert!(only_refusal(&world.cluster).contains("has no memory left"));
    world.apply_ok(report_condition_command(1, Host::MEMORY_CONDITION, None));
    plan_and_apply(&mut world);
    assert_eq!(host_of(&world, vm), host_uid(1));
}

#[test]
fn cache_for_tables_gets_what_the_host_has_left() {
    let spec = VmSpec { disk_size: Bytes::gib(640), ..vm_spec(1, Bytes::mib(128)) };
    for (left_mib, booked_mib) in [(1000, 64), (10, 10)] {
        let mut inventory = MachineShape::with_cores(4).inventory();
        inventory.memory[0].ordinary = spec.memory_overhead().saturating_add(Bytes::mib(left_mib));
        let mut world = World::new();
        world.add_host(1, inventory);
        let vm = world.add_vm(1, spec.clone());
        plan_and_apply(&mut world);
        let booked = world.current_assignment(vm).resources.overhead.saturating_sub(spec.memory_overhead());
        assert_eq!(booked, Bytes::mib(booked_mib));
    }
}

#[test]
fn older_vm_is_placed_first() {
    let mut world = World::new();
    let first = world.add_vm(7, vm_spec(4, Bytes::mib(128)));
    world.now = world.now.plus(berth_model::Millis(1));
    let second = world.add_vm(1, vm_spec(4, Bytes::mib(128)));
    world.add_host(1, MachineShape::with_cores(4).inventory());
    plan_and_apply(&mut world);
    assert!(world.current_vm(first).assignment.is_some() && world.current_vm(second).assignment.is_none());
}

#[test]
fn free_cores_are_used_first_with_both_siblings() {
    let smt = MachineShape { threads_per_core: 2, ..MachineShape::with_cores(4) };
    assert_eq!(place_on_empty_host(smt, vm_spec(4, Bytes::mib(128))).0, [0, 4, 1, 5]);
    let mut world = World::new();
    world.add_host(1, smt.inventory());
    let odd_sized = world.add_vm(1, vm_spec(3, Bytes::mib(128)));
    plan_and_apply(&mut world);
    let even = world.add_vm(2, vm_spec(2, Bytes::mib(128)));
    plan_and_apply(&mut world);
    assert_eq!(
        (threads_and_pages(&world, odd_sized).0, threads_and_pages(&world, even).0),
        (vec![0, 4, 1], vec![2, 6])
    );
}

#[test]
fn reserved_threads_run_qemu_but_no_vcpus() {
    let machine = MachineShape { threads_per_core: 2, reserved_cores: 2, ..MachineShape::with_cores(4) };
    assert_eq!(place_on_empty_host(machine, vm_spec(4, Bytes::mib(128))).0, [2, 6, 3, 7]);
    let refused = refusal(machine, vm_spec(5, Bytes::mib(128)));
    assert_eq!(refused, "has 4 free CPU threads of 8 (4 reserved for the host), the VM needs 5");
    let mut world = World::new();
    world.add_host(1, machine.inventory());
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
    plan_and_apply(&mut world);
    let resources = &world.current_assignment(vm).resources;
    assert_eq!((resources.emulator.to_string(), resources.iothread.to_string()), ("0-1,4-5".into(), "0-1,4-5".into()));
}

#[test]
fn tightest_sufficient_numa_node_is_chosen() {
    let two = MachineShape { numa_nodes: 2, ..MachineShape::with_cores(4) };
    assert_eq!(place_on_empty_host(two, vm_spec(4, Bytes::mib(256))), (vec![0, 1, 2, 3], vec![(0, 128)]));
    let mut world = World::new();
    world.add_host(1, two.inventory());
    let first = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
    plan_and_apply(&mut world);
    let second = world.add_vm(2, vm_spec(2, Bytes::mib(128)));
    plan_and_apply(&mut world);
    let large = world.add_vm(3, vm_spec(4, Bytes::mib(128)));
    plan_and_apply(&mut world);
    assert_eq!(threads_and_pages(&world, first), (vec![0, 1], vec![(0, 64)]));
    assert_eq!(threads_and_pages(&world, second), (vec![2, 3], vec![(0, 64)]), "the partly used node is filled first");
    assert_eq!(threads_and_pages(&world, large), (vec![4, 5, 6, 7], vec![(1, 64)]));
}

#[test]
fn vm_spans_numa_nodes_only_if_necessary() {
    let two = MachineShape { numa_nodes: 2, hugepages_per_node: 100, ..MachineShape::with_cores(4) };
    let evenly = vec![(0, 43), (1, 21)];
    assert_eq!(
        place_on_empty_host(two, vm_spec(6, Bytes::mib(128))),
        (vec![0, 1, 2, 3, 4, 5], evenly),
        "memory is distributed like the threads"
    );
    assert_eq!(place_on_empty_host(two, vm_spec(2, Bytes::mib(300))), (vec![0, 1], vec![(0, 100), (1, 50)]));
}

#[test]
fn host_with_sufficient_numa_node_is_preferred() {
    let mut world = World::new();
    world.add_host(1, MachineShape { numa_nodes: 2, ..MachineShape::with_cores(2) }.inventory());
    let whole = world.add_host(2, MachineShape::with_cores(8).inventory());
    let first = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.assign(first, whole, [0], 0);
    let vm = world.add_vm(2, vm_spec(4, Bytes::mib(64)));
    plan_and_apply(&mut world);
    assert_eq!(host_of(&world, vm), whole, "chosen although it has more VMs");
}

#[test]
fn pages_of_nodes_without_free_threads_are_used() {
    let mut inventory = MachineShape { hugepages_per_node: 10, ..MachineShape::with_cores(2) }.inventory();
    inventory.hugepages.push(HugepagePool { node: NodeId(5), page: PageSize::Huge2M, total: 100 });
    let mut world = World::new();
    world.add_host(1, inventory);
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(128)));
    plan_and_apply(&mut world);
    assert_eq!(threads_and_pages(&world, vm), (vec![0, 1], vec![(0, 10), (5, 54)]));
}

#[test]
fn refusals_name_the_missing_resource() {
    let small = || vm_spec(2, Bytes::mib(128));
    let machine = MachineShape {
        ordinary_memory_per_node: Bytes::mib(160),
        hugepages_per_node: 100,
        ..MachineShape::with_cores(4)
    };
    assert_eq!(refusal(machine, vm_spec(5, Bytes::mib(64))), "has 4 free CPU threads of 4, the VM needs 5");
    assert_eq!(refusal(machine, vm_spec(2, Bytes::mib(202))), "has 100 free 2MiB hugepages of 100, the VM needs 101");
    let tight = MachineShape { ordinary_memory_per_node: Bytes::mib(64), ..machine };
    assert_eq!(refusal(tight, small()), "has 64MiB of free ordinary memory, QEMU needs 113MiB");

    let with = |change: &dyn Fn(&mut World)| {
        let mut world = World::new();
        world.add_host(1, machine.inventory());
        world.add_vm(1, small());
        change(&mut world);
        only_refusal(&world.cluster)
    };
    assert_eq!(with(&|world| world.set_liveness(host_uid(1), Liveness::Suspect)), "is Suspect: it sends no heartbeats");
    assert_eq!(with(&|world| world.set_liveness(host_uid(1), Liveness::Lost)), "is Lost: it sends no heartbeats");
    let found = |found: Option<ImageOnHost>| {
        with(&|world: &mut World| {
            let images = vec![(digest(1), found.clone())];
            world.apply_ok(report_host_command(1, Report { number: 2, images, ..Report::default() }));
        })
    };
    assert_eq!(found(None), "does not have the image's file");
    let reason = "it has a backing file".into();
    assert_eq!(found(Some(ImageOnHost::Refused { reason })), "rejected the image's file: it has a backing file");
    let other_size = ImageOnHost::Verified { virtual_size: Bytes::mib(65) };
    assert_eq!(found(Some(other_size)), "has the image with a virtual size of 65MiB, not 64MiB");
    let mut plain = machine.inventory();
    plain.guests = GuestSupport::default();
    let mut world = World::new();
    world.add_host(1, plain);
    world.add_vm(1, VmSpec { guest: Guest { firmware: Firmware::Uefi, ..Guest::defaults() }, ..small() });
    assert!(only_refusal(&world.cluster).starts_with("has no UEFI firmware for guests: install"));
    let overbooked = with(&|world| {
        world.assign(vm_uid(1), host_uid(1), [0, 1], 0);
        world.add_vm(2, small());
        world.apply_ok(report_host_command(
            1,
            full_report(MachineShape { hugepages_per_node: 63, ..machine }.inventory()),
        ));
    });
    assert_eq!(overbooked, "is overbooked: 64 pages of 2MiB are booked on NUMA node 0, it has 63");
    assert_eq!(Refusal::Cordoned.to_string(), "is cordoned");
}

#[test]
fn vm_with_orphan_is_not_placed() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(8).inventory());
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(64)));
    let orphan = berth_model::host::Orphan::new(vm, "default/vm-1".into(), true);
    world.apply_ok(report_host_command(1, Report { number: 2, orphans: Some(vec![orphan]), ..Report::default() }));
    let reason = "has a domain of this VM as an orphan; the VM is not started until the orphan is adopted or removed";
    assert_eq!(only_refusal(&world.cluster), reason);
}

#[test]
fn cordon_is_checked_first() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(1).inventory());
    world.add_vm(1, vm_spec(2, Bytes::mib(64)));
    patch_host(&mut world, 1, HostPatch { cordoned: Some(true), ..HostPatch::default() });
    assert_eq!(only_refusal(&world.cluster), "is cordoned");
}

#[test]
fn refusals_are_listed_by_host_name() {
    let mut world = World::new();
    for number in [3, 1, 2] {
        world.add_host(number, MachineShape::with_cores(1).inventory());
    }
    world.set_liveness(host_uid(2), Liveness::Lost);
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(64)));
    plan_and_apply(&mut world);
    let noted = world.current_vm(vm).unplaced.clone().unwrap();
    let lines: Vec<_> = noted.refusals.iter().map(|(host, reason)| format!("{host} {reason}")).collect();
    assert_eq!(noted.hosts, 3);
    assert_eq!(
        lines,
        [
            "h1 has 1 free CPU threads of 1, the VM needs 2",
            "h2 is Lost: it sends no heartbeats",
            "h3 has 1 free CPU threads of 1, the VM needs 2"
        ]
    );
}

#[test]
fn unchanged_refusals_are_not_stored_again() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(4).inventory());
    world.add_vm(1, vm_spec(5, Bytes::mib(64)));
    assert_eq!(plan_and_apply(&mut world).commands.len(), 1);
    assert!(plan_all(&world.cluster).commands.is_empty());
    world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    let planned = plan_and_apply(&mut world).commands;
    let has_new_numbers =
        matches!(&planned[..], [Body::Assign { .. }, Body::NoteUnplaced { vm, .. }] if *vm == vm_uid(1));
    assert!(has_new_numbers, "few wait, and fewer threads are free now: {planned:?}");
    assert!(plan_all(&world.cluster).commands.is_empty());
}

#[test]
fn number_changes_are_ignored_with_many_pending_vms() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(4).inventory());
    for number in 0..70 {
        world.add_vm(number, vm_spec(5, Bytes::mib(64)));
    }
    assert_eq!(plan_and_apply(&mut world).commands.len(), 70);
    world.add_vm(100, vm_spec(1, Bytes::mib(64)));
    assert_eq!(plan_and_apply(&mut world).commands.len(), 1, "one is placed; the other reasons change only in numbers");
    assert_eq!(plan_and_apply(&mut world).commands.len(), 0);
    world.set_liveness(host_uid(1), Liveness::Suspect);
    assert_eq!(plan_and_apply(&mut world).commands.len(), 70);
}

#[test]
fn long_refusals_are_truncated() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(4).inventory());
    let reason = "ä".repeat(10_000);
    let images = vec![(digest(1), Some(ImageOnHost::Refused { reason }))];
    world.apply_ok(report_host_command(1, Report { number: 2, images, ..Report::default() }));
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    plan_and_apply(&mut world);
    assert_eq!(world.current_vm(vm).unplaced.as_ref().unwrap().refusals[0].1.chars().count(), 240);
    assert!(plan_all(&world.cluster).commands.is_empty(), "the truncated text counts as stored");
}

#[test]
fn unschedulable_vms_do_not_block_the_queue() {
    let mut world = World::new();
    for number in 0..7 {
        world.add_vm(number, vm_spec(200, Bytes::mib(64)));
    }
    let behind = world.add_vm(9, vm_spec(1, Bytes::mib(64)));
    world.add_host(1, MachineShape::with_cores(4).inventory());
    let mut after: Option<QueuePosition> = None;
    let mut turns = Vec::new();
    for _ in 0..3 {
        let part = plan(&world.cluster, after, Budget { max_vms: 3 });
        turns.extend(part.results.iter().map(|(vm, _)| *vm));
        after = part.next;
        for body in part.commands {
            world.apply_ok(body);
        }
    }
    assert_eq!(after, None, "the round is complete");
    let expected: Vec<_> = [0, 1, 2, 3, 4, 5, 6, 9].map(vm_uid).into();
    assert_eq!(turns, expected, "each VM has one turn");
    assert!(world.current_vm(behind).assignment.is_some());
}

#[test]
fn zero_budget_still_makes_progress() {
    let mut world = World::new();
    world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let planned = plan(&world.cluster, None, Budget { max_vms: 0 });
    assert_eq!((planned.results.len(), planned.next), (1, None));
}

#[test]
fn never_fits_ignores_current_bookings() {
    let host = berth_model::testing::host(
        1,
        MachineShape { reserved_cores: 1, hugepages_per_node: 100, ..MachineShape::with_cores(4) }.inventory(),
    );
    let reason = |spec: VmSpec| permanent_refusal(&host, &spec).map(|refusal| refusal.to_string());
    assert_eq!(reason(vm_spec(3, Bytes::mib(200))), None);
    let threads = "has 3 free CPU threads of 4 (1 reserved for the host), the VM needs 4";
    assert_eq!(reason(vm_spec(4, Bytes::mib(200))).as_deref(), Some(threads));
    let pages = "has 100 free 2MiB hugepages of 100, the VM needs 101";
    assert_eq!(reason(vm_spec(3, Bytes::mib(202))).as_deref(), Some(pages));
    let mut smaller = host.clone();
    smaller.inventory.memory.clear();
    let ordinary = permanent_refusal(&smaller, &vm_spec(3, Bytes::mib(64)));
    assert!(matches!(ordinary, Some(Refusal::Ordinary { free: Bytes(0), .. })));
}

#[test]
fn deleted_vm_stays_booked_until_reported_gone() {
    let mut world = World::new();
    world.add_host(1, MachineShape::with_cores(2).inventory());
    let first = world.add_vm(1, vm_spec(2, Bytes::mib(64)));
    plan_and_apply(&mut world);
    world.apply_ok(delete_vm_command(first));
    let second = world.add_vm(2, vm_spec(2, Bytes::mib(64)));
    plan_and_apply(&mut world);
    assert!(world.current_vm(second).assignment.is_none());
    let stamp =
        berth_model::Stamp { incarnation: berth_model::Incarnation(0), epoch: world.current_assignment(first).epoch };
    let gone = vec![(first, berth_model::session::VmReport::Gone(stamp))];
    world.apply_ok(report_host_command(1, Report { number: 2, vms: gone, ..Report::default() }));
    plan_and_apply(&mut world);
    assert_eq!(threads_and_pages(&world, second).0, [0, 1]);
}

#[test]
fn vm_stays_pending_without_hosts() {
    let mut world = World::new();
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let planned = plan_and_apply(&mut world);
    assert!(matches!(&planned.results[..], [(_, PlacementResult::Refused(refused))] if refused.refusals.is_empty()));
    assert_eq!(world.current_vm(vm).unplaced.as_ref().unwrap().hosts, 0);
}
