//! The lifecycle of a VM: created, placed, started and stopped, deleted.

use std::collections::BTreeMap;

use berth_model::host::{Liveness, ThreadId, ThreadSet};
use berth_model::session::{Report, VmReport};
use berth_model::testing::{MachineShape, full_report, host_uid, name, observed, vm_spec, vm_uid};
use berth_model::vm::{DomainState, RunStrategy};
use berth_model::{Bytes, Epoch, Generation, Incarnation, Meta, PageSize, Revision, Stamp};

use crate::command::{Body, Precondition};
use crate::kinds::ObjectVersions;
use crate::ledger::Shortage;
use crate::outcome::{Outcome, Rejection};
use crate::testing::{World, create_project_command, create_vm_command, delete_vm_command, report_host_command};

const ANY_REVISION: Precondition = Precondition { revision: None };

fn small_vm_spec() -> berth_model::vm::VmSpec {
    vm_spec(2, Bytes::mib(128))
}

/// A VM on a host with eight threads.
fn world_with_placed_vm() -> (World, berth_model::VmUid, berth_model::HostUid, Epoch) {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let vm = world.add_vm(1, small_vm_spec());
    let epoch = world.assign(vm, host, [0, 1], 0);
    (world, vm, host, epoch)
}

fn report_with_vm(vm: berth_model::VmUid, word: VmReport) -> Report {
    Report { number: 2, vms: vec![(vm, word)], ..Report::default() }
}

fn label_map<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

fn set_labels<const N: usize, const M: usize>(
    vm: berth_model::VmUid,
    set: [(&str, &str); N],
    remove: [&str; M],
) -> Body {
    Body::SetLabels { vm, set: label_map(set), remove: remove.map(ToOwned::to_owned).into(), expect: ANY_REVISION }
}

fn stamp(epoch: Epoch) -> Stamp {
    Stamp { incarnation: Incarnation(0), epoch }
}

#[test]
fn created_vm_waits_for_placement() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    let stored = world.cluster.vm_by_name(&name("default"), &name("vm-1")).unwrap();
    assert_eq!(
        (stored.uid(), stored.meta.generation, stored.meta.revision),
        (vm, Generation(1), world.cluster.revision)
    );
    assert_eq!(world.cluster.waiting_vms().count(), 1);
}

#[test]
fn duplicate_vm_name_or_uid_is_rejected() {
    let mut world = World::new();
    world.add_vm(1, small_vm_spec());
    let Body::CreateVm { uid, project, name: object_name, labels, annotations, spec } =
        create_vm_command(1, small_vm_spec())
    else {
        unreachable!()
    };
    let same_name = Body::CreateVm {
        uid: vm_uid(2),
        project,
        name: object_name,
        labels: labels.clone(),
        annotations: annotations.clone(),
        spec: spec.clone(),
    };
    assert_eq!(
        world.apply_rejected(same_name.clone()),
        Rejection::NameTaken { kind: "VM".into(), name: "vm-1".into() }
    );
    let elsewhere = |uid| Body::CreateVm {
        uid,
        project: name("other"),
        name: name("vm-1"),
        labels: labels.clone(),
        annotations: annotations.clone(),
        spec: spec.clone(),
    };
    assert_eq!(world.apply_rejected(elsewhere(vm_uid(2))), Rejection::ProjectNotFound { name: name("other") });
    world.apply_ok(create_project_command("other", []));
    assert_eq!(
        world.apply_rejected(elsewhere(uid)),
        Rejection::NameTaken { kind: "VM uid".into(), name: uid.to_string() }
    );
    world.apply_ok(elsewhere(vm_uid(2)));
}

#[test]
fn generation_counts_only_changes() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    let before = world.cluster.revision;
    world.apply_ok(Body::SetRun { vm, run: RunStrategy::Always, expect: ANY_REVISION });
    assert_eq!(world.cluster.revision, before);
    world.apply_ok(Body::SetRun { vm, run: RunStrategy::Halted, expect: ANY_REVISION });
    let stored = world.current_vm(vm);
    assert_eq!((stored.spec.run, stored.meta.generation), (RunStrategy::Halted, Generation(2)));
    let refused = world.apply_rejected(Body::RestartVm { vm, force: false, expect: ANY_REVISION });
    assert_eq!(refused, Rejection::VmHalted { name: "vm-1".into() });
}

#[test]
fn restart_keeps_generation() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    world.apply_ok(Body::RestartVm { vm, force: false, expect: ANY_REVISION });
    world.apply_ok(Body::RestartVm { vm, force: false, expect: ANY_REVISION });
    assert_eq!((world.current_vm(vm).restart_count, world.current_vm(vm).meta.generation), (2, Generation(1)));
}

#[test]
fn label_changes_keep_generation() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    world.apply_ok(set_labels(vm, [("app", "web"), ("tier", "front")], []));
    world.apply_ok(set_labels(vm, [("app", "db"), ("zone", "a")], ["tier", "never-there"]));
    let stored = world.current_vm(vm);
    assert_eq!(stored.meta.labels, label_map([("app", "db"), ("zone", "a")]));
    assert_eq!((stored.meta.generation, stored.meta.revision), (Generation(1), world.cluster.revision));
}

#[test]
fn unchanged_labels_draw_no_revision() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    world.apply_ok(set_labels(vm, [("app", "web")], []));
    let before = world.cluster.revision;
    world.apply_ok(set_labels(vm, [("app", "web")], ["tier"]));
    world.apply_ok(set_labels(vm, [("app", "web")], ["app"]));
    assert_eq!(world.cluster.revision, before, "setting a label has priority over removing it");
}

#[test]
fn number_of_labels_is_limited() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    let many = |keys: std::ops::Range<usize>| keys.map(|key| (format!("k{key:03}"), String::new())).collect();
    let max = Meta::MAX_LABELS;
    world.apply_ok(Body::SetLabels { vm, set: many(0..max), remove: Vec::new(), expect: ANY_REVISION });
    let refusal = |count: usize| {
        let (kind, name) = ("VM".into(), "vm-1".into());
        Rejection::TooManyLabels { kind, name, count: count as u64, max: max as u64 }
    };
    assert_eq!(world.apply_rejected(set_labels(vm, [("one", "more")], [])), refusal(max + 1));
    world.apply_ok(set_labels(vm, [("one", "more")], ["k000"]));

    // A VM from an earlier release may have more labels.
    let mut overloaded = berth_model::vm::Vm::clone(world.current_vm(vm));
    overloaded.meta.labels = many(0..max + 10);
    world.cluster.put_vm(&mut Vec::new(), |_| overloaded);
    world.cluster.digest_sum = world.cluster.recompute_digest();
    world.apply_ok(set_labels(vm, [], ["k000"]));
    assert_eq!(world.apply_rejected(set_labels(vm, [("k001", "other")], [])), refusal(max + 9));
}

#[test]
fn stale_precondition_is_rejected() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    let actual = world.cluster.revision;
    let expect = Precondition { revision: Some(Revision(1)) };
    let changed = Rejection::RevisionMismatch { kind: "VM".into(), name: "vm-1".into(), expected: Revision(1), actual };
    for body in [
        Body::SetRun { vm, run: RunStrategy::Halted, expect },
        Body::RestartVm { vm, force: false, expect },
        Body::DeleteVm { vm, expect },
        Body::SetLabels { vm, set: label_map([("a", "b")]), remove: Vec::new(), expect },
    ] {
        assert_eq!(world.apply_rejected(body), changed);
    }
    world.apply_ok(Body::DeleteVm { vm, expect: Precondition { revision: Some(actual) } });
}

#[test]
fn unknown_vm_cannot_be_changed() {
    let mut world = World::new();
    let vm = vm_uid(9);
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let not_found = Rejection::NotFound { kind: "VM".into(), name: vm.to_string() };
    let resources =
        berth_model::testing::resources(&MachineShape::with_cores(8).inventory(), &small_vm_spec(), [0, 1], 0);
    for body in [
        Body::SetRun { vm, run: RunStrategy::Halted, expect: ANY_REVISION },
        Body::RestartVm { vm, force: false, expect: ANY_REVISION },
        set_labels(vm, [("a", "b")], []),
        delete_vm_command(vm),
        Body::NoteUnplaced { vm, checked_host_count: 0, refusals: Vec::new() },
        Body::Assign { vm, generation: Generation(1), host, resources },
    ] {
        assert_eq!(world.apply_rejected(body), not_found);
    }
}

#[test]
fn unplaced_vm_is_deleted_at_once() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    assert_eq!(world.apply(delete_vm_command(vm)), Ok(Outcome::Vm(vm)));
    assert!(world.cluster.vms.is_empty());
    let last = world.changes.last().unwrap();
    assert!(matches!(&last.object, ObjectVersions::Vm { before: Some(_), after: None }));
    assert_eq!(last.revision, world.cluster.revision);
    world.add_vm(1, small_vm_spec());
}

#[test]
fn placed_vm_is_deleted_after_host_report() {
    let (mut world, vm, host, epoch) = world_with_placed_vm();
    world.apply_ok(delete_vm_command(vm));
    assert!(world.current_vm(vm).meta.is_deleting());
    let booked = |world: &World| {
        world.cluster.bookings(host).map(|bookings| (bookings.booked_thread_count(), bookings.vm_count()))
    };
    assert_eq!(booked(&world), Some((2, 1)));
    let before = world.cluster.revision;
    world.apply_ok(delete_vm_command(vm));
    assert_eq!(world.cluster.revision, before, "deleting twice changes nothing more");

    world.apply_ok(report_host_command(1, report_with_vm(vm, VmReport::Seen(observed(epoch, DomainState::Stopping)))));
    world.set_liveness(host, Liveness::Lost);
    assert_eq!(booked(&world), Some((2, 1)), "neither missing heartbeats nor a stopping domain release anything");

    world.apply_ok(report_host_command(1, report_with_vm(vm, VmReport::Gone(stamp(epoch)))));
    assert!(world.cluster.vms.is_empty());
    assert_eq!(booked(&world), None);
}

#[test]
fn gone_report_needs_matching_stamp_and_deletion() {
    let (mut world, vm, _, epoch) = world_with_placed_vm();
    world.apply_ok(report_host_command(1, report_with_vm(vm, VmReport::Gone(stamp(epoch)))));
    assert!(world.cluster.vms.contains_key(&vm), "its deletion was not requested");
    world.apply_ok(delete_vm_command(vm));
    let restored = Stamp { incarnation: Incarnation(1), epoch };
    for wrong in [stamp(Epoch(epoch.0 - 1)), stamp(epoch.next()), restored] {
        world.apply_ok(report_host_command(1, report_with_vm(vm, VmReport::Gone(wrong))));
        assert!(world.cluster.vms.contains_key(&vm), "{wrong}");
    }
    world.add_host(2, MachineShape::with_cores(8).inventory());
    world.apply_ok(report_host_command(2, report_with_vm(vm, VmReport::Gone(stamp(epoch)))));
    assert!(world.cluster.vms.contains_key(&vm), "reports of other hosts do not count");
    world.apply_ok(report_host_command(1, report_with_vm(vm, VmReport::Gone(stamp(epoch)))));
    assert!(!world.cluster.vms.contains_key(&vm));
}

#[test]
fn vm_missing_in_full_report_is_kept() {
    let (mut world, vm, host, epoch) = world_with_placed_vm();
    world.apply_ok(report_host_command(1, report_with_vm(vm, VmReport::Seen(observed(epoch, DomainState::Running)))));
    world.apply_ok(delete_vm_command(vm));
    world.apply_ok(report_host_command(1, full_report(MachineShape::with_cores(8).inventory())));
    assert!(world.current_vm(vm).observed.is_none(), "the earlier report no longer counts");
    assert_eq!(world.current_assignment(vm).host, host);
}

#[test]
fn deleting_vm_rejects_changes() {
    let (mut world, vm, host, _) = world_with_placed_vm();
    world.apply_ok(delete_vm_command(vm));
    let resources = world.resources_on_host(vm, host, [2, 3], 0);
    for body in [
        Body::SetRun { vm, run: RunStrategy::Halted, expect: ANY_REVISION },
        Body::RestartVm { vm, force: false, expect: ANY_REVISION },
        set_labels(vm, [("a", "b")], []),
        Body::NoteUnplaced { vm, checked_host_count: 1, refusals: Vec::new() },
        world.assign_command(vm, host, resources),
    ] {
        assert_eq!(world.apply_rejected(body), Rejection::VmBeingDeleted { name: "vm-1".into() });
    }
    let refused = world.apply_rejected(create_vm_command(1, small_vm_spec()));
    assert_eq!(refused, Rejection::NameTaken { kind: "VM".into(), name: "vm-1".into() });
}

#[test]
fn epoch_is_revision_of_assignment() {
    let (world, vm, host, epoch) = world_with_placed_vm();
    let stored = world.current_vm(vm);
    assert_eq!((world.current_assignment(vm).host, world.current_assignment(vm).epoch), (host, epoch));
    assert_eq!((stored.meta.revision.0, stored.meta.generation), (epoch.0, Generation(1)));
    assert_eq!(world.cluster.waiting_vms().count(), 0);
    let booked = world.cluster.bookings(host).unwrap();
    assert_eq!(booked.thread_owner(ThreadId(1)), Some(vm));
    assert_eq!(booked.booked_pages(berth_model::host::NodeId(0), PageSize::Huge2M), 64);
    assert_eq!(booked.ordinary_memory(), small_vm_spec().memory_overhead());
}

#[test]
fn assignment_for_outdated_vm_is_rejected() {
    let (mut world, vm, host, _) = world_with_placed_vm();
    let again = world.assign_command(vm, host, world.resources_on_host(vm, host, [2, 3], 0));
    assert_eq!(world.apply_rejected(again), Rejection::PlanOutdated);
    assert_eq!(
        world.apply_rejected(Body::NoteUnplaced { vm, checked_host_count: 0, refusals: Vec::new() }),
        Rejection::PlanOutdated
    );
    let other = world.add_vm(2, small_vm_spec());
    let planned_earlier = world.assign_command(other, host, world.resources_on_host(other, host, [2, 3], 0));
    world.apply_ok(Body::SetRun { vm: other, run: RunStrategy::Halted, expect: ANY_REVISION });
    assert_eq!(world.apply_rejected(planned_earlier), Rejection::PlanOutdated);
}

#[test]
fn resources_are_never_booked_twice() {
    let (mut world, first, host, _) = world_with_placed_vm();
    let vm = world.add_vm(2, vm_spec(2, Bytes::mib(128)));
    let refuse = |world: &mut World, change: &dyn Fn(&mut berth_model::vm::Resources)| {
        let mut resources = world.resources_on_host(vm, host, [2, 3], 0);
        change(&mut resources);
        let command = world.assign_command(vm, host, resources);
        world.apply_rejected(command)
    };
    let taken = refuse(&mut world, &|resources| resources.vcpus[1] = ThreadId(1));
    assert_eq!(taken, Rejection::DoesNotFit(Shortage::ThreadTaken { thread: ThreadId(1), by: first }));
    let twice = refuse(&mut world, &|resources| resources.vcpus[1] = ThreadId(2));
    assert_eq!(twice, Rejection::DoesNotFit(Shortage::NoSuchThread(ThreadId(2))));
    let nowhere = refuse(&mut world, &|resources| resources.vcpus[1] = ThreadId(8));
    assert_eq!(nowhere, Rejection::DoesNotFit(Shortage::NoSuchThread(ThreadId(8))));
    let node = refuse(&mut world, &|resources| resources.memory[0].node = berth_model::host::NodeId(1));
    assert!(matches!(node, Rejection::DoesNotFit(Shortage::Pages { wanted: 64, free: 0, .. })), "{node:?}");
    let ordinary = refuse(&mut world, &|resources| resources.overhead = Bytes::gib(8));
    assert!(matches!(ordinary, Rejection::DoesNotFit(Shortage::Ordinary { .. })), "{ordinary:?}");

    let large = world.add_vm(3, vm_spec(1, Bytes::mib(2 * (1024 - 64) + 2)));
    let refused = world.apply_rejected(world.assign_command(large, host, world.resources_on_host(large, host, [2], 0)));
    assert!(
        matches!(refused, Rejection::DoesNotFit(Shortage::Pages { wanted: 961, free: 960, .. })),
        "the pages of two VMs add up: {refused:?}"
    );
}

#[test]
fn assignment_must_match_the_spec() {
    let (mut world, _, host, _) = world_with_placed_vm();
    let vm = world.add_vm(2, small_vm_spec());
    let wrong: [&dyn Fn(&mut berth_model::vm::Resources); 8] = [
        &|resources| resources.vcpus.truncate(1),
        &|resources| resources.memory[0].count -= 1,
        &|resources| resources.memory[0].page = PageSize::Small,
        &|resources| {
            let mut invalid = resources.memory[0];
            (invalid.page, invalid.count) = (PageSize::Huge1G, 0);
            resources.memory.push(invalid);
        },
        &|resources| {
            resources.memory.push(resources.memory[0]);
            resources.memory[1].count = u64::MAX;
        },
        &|resources| resources.overhead = Bytes(resources.overhead.0 - 1),
        &|resources| resources.emulator = ThreadSet::default(),
        &|resources| resources.iothread = resources.iothread.iter().chain([ThreadId(8)]).collect(),
    ];
    for (at, change) in wrong.iter().enumerate() {
        let mut resources = world.resources_on_host(vm, host, [2, 3], 0);
        change(&mut resources);
        let command = world.assign_command(vm, host, resources);
        assert_eq!(world.apply_rejected(command), Rejection::PlanOutdated, "change {at}");
    }
}

#[test]
fn host_reserve_is_not_assigned_to_vms() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape { reserved_cores: 2, ..MachineShape::with_cores(8) }.inventory());
    let vm = world.add_vm(1, small_vm_spec());
    let reserved = world.assign_command(vm, host, world.resources_on_host(vm, host, [1, 2], 0));
    assert_eq!(world.apply_rejected(reserved), Rejection::DoesNotFit(Shortage::NoSuchThread(ThreadId(1))));
    let mut resources = world.resources_on_host(vm, host, [2, 3], 0);
    resources.emulator = resources.emulator.iter().chain([ThreadId(4)]).collect();
    let overflowing = world.assign_command(vm, host, resources);
    assert_eq!(world.apply_rejected(overflowing), Rejection::PlanOutdated);
    world.assign(vm, host, [2, 3], 0);
    assert_eq!(world.current_assignment(vm).resources.emulator.to_string(), "0-1");
}

#[test]
fn cordoned_lost_or_overbooked_host_gets_no_vm() {
    let (mut world, _, host, _) = world_with_placed_vm();
    let vm = world.add_vm(2, small_vm_spec());
    let command = world.assign_command(vm, host, world.resources_on_host(vm, host, [2, 3], 0));
    let blocked = |reason: &str| Rejection::PlacementBlockedByHost { name: "h1".into(), reason: reason.into() };

    for silent in [Liveness::Suspect, Liveness::Lost] {
        world.set_liveness(host, silent);
        assert_eq!(world.apply_rejected(command.clone()), blocked("it sends no heartbeats"));
    }
    world.set_liveness(host, Liveness::Alive);

    let mut cordoned = world.clone();
    let mut stored = berth_model::host::Host::clone(&cordoned.cluster.hosts[&host]);
    stored.spec.cordoned = true;
    cordoned.cluster.put_host(&mut Vec::new(), stored);
    // The host was changed without a command, so the digest must be updated here.
    cordoned.cluster.digest_sum = cordoned.cluster.recompute_digest();
    assert_eq!(cordoned.apply_rejected(command.clone()), blocked("it is cordoned"));

    let less = MachineShape { hugepages_per_node: 63, ..MachineShape::with_cores(8) }.inventory();
    world.apply_ok(report_host_command(1, full_report(less)));
    let reason = "it is overbooked: 64 pages of 2MiB are booked on NUMA node 0, it has 63";
    assert_eq!(world.apply_rejected(command), blocked(reason));
}

#[test]
fn vm_with_orphan_is_not_placed() {
    let (mut world, _, host, _) = world_with_placed_vm();
    let vm = world.add_vm(2, small_vm_spec());
    let command = world.assign_command(vm, host, world.resources_on_host(vm, host, [2, 3], 0));
    let orphan = berth_model::host::Orphan::new(vm, "default/vm-2".into(), true);
    world.apply_ok(report_host_command(1, Report { orphans: Some(vec![orphan]), ..Report::default() }));
    let reason = "it already has a domain of this VM, as an orphan".into();
    assert_eq!(world.apply_rejected(command.clone()), Rejection::PlacementBlockedByHost { name: "h1".into(), reason });
    world.apply_ok(report_host_command(1, Report { orphans: Some(Vec::new()), ..Report::default() }));
    world.apply_ok(command);
}

#[test]
fn assignment_to_unknown_host_is_rejected() {
    let (mut world, _, host, _) = world_with_placed_vm();
    let vm = world.add_vm(2, small_vm_spec());
    let resources = world.resources_on_host(vm, host, [2, 3], 0);
    let unknown = host_uid(9);
    let refused = world.apply_rejected(world.assign_command(vm, unknown, resources));
    assert_eq!(refused, Rejection::NotFound { kind: "host".into(), name: unknown.to_string() });
}

#[test]
fn unplaced_note_keeps_time_of_first_reason() {
    let mut world = World::new();
    let vm = world.add_vm(1, small_vm_spec());
    let note =
        |reason: &str| Body::NoteUnplaced { vm, checked_host_count: 1, refusals: vec![(name("h1"), reason.into())] };
    let first = world.now;
    let revision = world.apply_ok(note("is cordoned"));
    world.now = world.now.plus(berth_model::Millis(1000));
    assert_eq!(world.apply_ok(note("is cordoned")), revision);
    assert!(world.apply_ok(note("is Lost: not heard of")) > revision);
    let stored = world.current_vm(vm).unplaced.clone().unwrap();
    assert_eq!((stored.since, stored.refusals[0].1.as_str()), (first, "is Lost: not heard of"));

    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    world.assign(vm, host, [0, 1], 0);
    assert!(world.current_vm(vm).unplaced.is_none());
}
