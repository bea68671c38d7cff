//! Tests that events are in order, complete at each revision, and never missing without an error.

use crate::watch_cache::WatchCache;
use crate::watch_cache::WatchEvent;
use crate::watch_cache::WatchEventKind;
use std::collections::BTreeSet;

use berth_model::host::Liveness;
use berth_model::testing::{MachineShape, host_uid, vm_spec, vm_uid};
use berth_model::vm::{VmPhase, VmSpec};
use berth_model::{Bytes, Revision, Sealed};
use berth_state::testing::{World, actor_for, create_vm_command, delete_vm_command, report_host_command};
use berth_state::{Batch, Body, Command, apply};
use proptest::prelude::*;

use super::{CompactedError, build_events};

fn small_vm_spec() -> berth_model::vm::VmSpec {
    vm_spec(1, Bytes::mib(64))
}

/// Events for the changes of the world from number `from` on.
fn events_since(world: &World, from: usize) -> Vec<WatchEvent> {
    build_events(&world.cluster, &world.changes[from..])
}

fn describe_events(events: &[WatchEvent]) -> Vec<(u64, String)> {
    let describe = |event: &WatchEvent| {
        let kind = match &event.kind {
            WatchEventKind::Added(vm, status) => format!("added {} {}", vm.meta.name, status.phase),
            WatchEventKind::Modified(vm, status) => format!("modified {} {}", vm.meta.name, status.phase),
            WatchEventKind::Deleted(vm) => format!("deleted {}", vm.meta.name),
        };
        (event.revision.0, kind)
    };
    events.iter().map(describe).collect()
}

fn event(revision: u64) -> WatchEvent {
    WatchEvent {
        revision: Revision(revision),
        kind: WatchEventKind::Deleted(berth_model::testing::vm(1, small_vm_spec()).into()),
        relabelled_from: None,
    }
}

fn revisions(events: &[WatchEvent]) -> Vec<u64> {
    events.iter().map(|event| event.revision.0).collect()
}

#[test]
fn watch_events_omit_user_data() {
    let mut world = World::new();
    let from = world.changes.len();
    let sealed = Sealed { key_id: "k1".into(), nonce: vec![7; 12], ciphertext: vec![7; 1 << 20] };
    let uid = world.add_vm(1, VmSpec { user_data: Some(sealed.clone().into()), ..small_vm_spec() });
    let [WatchEvent { kind: WatchEventKind::Added(vm, _), .. }] = &events_since(&world, from)[..] else {
        panic!("expected one event")
    };
    let user_data = vm.spec.user_data.as_ref().unwrap();
    assert_eq!((user_data.nonce.len(), user_data.ciphertext.len()), (0, 0));
    assert_eq!(world.current_vm(uid).spec.user_data, Some(sealed.into()), "the state still has the data");
}

#[test]
fn vm_changes_produce_events_with_status() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    let (from, at) = (world.changes.len(), world.cluster.revision.0);
    let vm = world.add_vm(1, small_vm_spec());
    world.assign(vm, host, [0], 0);
    world.apply_ok(delete_vm_command(vm));
    let waiting = world.add_vm(2, small_vm_spec());
    world.apply_ok(delete_vm_command(waiting));
    let expected = [
        (at + 1, "added vm-1 Pending"),
        (at + 2, "modified vm-1 Assigned"),
        (at + 3, "modified vm-1 Deleting"),
        (at + 4, "added vm-2 Pending"),
        (at + 5, "deleted vm-2"),
    ];
    assert_eq!(
        describe_events(&events_since(&world, from)),
        expected.map(|(revision, kind)| (revision, kind.to_owned()))
    );
}

#[test]
fn silent_host_produces_event_for_each_of_its_vms() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    for number in [1, 2] {
        let vm = world.add_vm(number, small_vm_spec());
        world.assign(vm, host, [number], 0);
    }
    world.add_vm(3, small_vm_spec());
    let from = world.changes.len();
    world.set_liveness(host, Liveness::Lost);
    let at = world.cluster.revision.0;
    let describe = describe_events(&events_since(&world, from));
    assert_eq!(describe, [(at, "modified vm-1 Unknown".into()), (at, "modified vm-2 Unknown".into())]);
}

#[test]
fn changes_that_do_not_affect_vms_produce_no_event() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    let vm = world.add_vm(1, small_vm_spec());
    world.assign(vm, host, [0], 0);
    let from = world.changes.len();
    world.apply_ok(report_host_command(1, berth_model::testing::full_report(MachineShape::with_cores(5).inventory())));
    world.apply_ok(berth_state::testing::create_image_command("other", 2));
    assert_eq!(world.changes.len(), from + 2);
    assert!(events_since(&world, from).is_empty());
}

#[test]
fn added_event_precedes_modified_within_one_entry() {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    let resources = berth_model::testing::resources(&MachineShape::with_cores(4).inventory(), &small_vm_spec(), [0], 0);
    let bodies = [
        Body::SetLiveness { host, liveness: Liveness::Suspect },
        Body::SetLiveness { host, liveness: Liveness::Alive },
        create_vm_command(1, small_vm_spec()),
        Body::Assign { vm: vm_uid(1), generation: berth_model::Generation(1), host: host_uid(1), resources },
    ];
    let command = |body| Command { request: None, actor: actor_for(&world.cluster, &body), body };
    let commands = bodies.map(command).into();
    let (_, changes) = apply::apply(&mut world.cluster, &Batch { proposed_at: world.now, commands });
    let events = build_events(&world.cluster, &changes);
    assert!(matches!(&events[0].kind, WatchEventKind::Added(..)), "{:?}", describe_events(&events));
    assert!(
        matches!(&events.last().unwrap().kind, WatchEventKind::Modified(_, status) if status.phase == VmPhase::Assigned)
    );
}

#[test]
fn watch_resumes_after_given_revision() {
    let cache = WatchCache::new(Revision(5));
    assert_eq!(cache.events_after(Revision(5)), Ok((vec![], Revision(5))));
    cache.push(Revision(8), vec![event(6), event(8)]);
    let (events, now) = cache.events_after(Revision(5)).unwrap();
    assert_eq!((revisions(&events), now), (vec![6, 8], Revision(8)));
    assert_eq!(revisions(&cache.events_after(Revision(6)).unwrap().0), [8]);
    cache.push(Revision(9), vec![]);
    assert_eq!(cache.events_after(Revision(8)), Ok((vec![], Revision(9))), "includes a revision without events");
    assert_eq!(cache.events_after(Revision(20)), Ok((vec![], Revision(20))), "this member is behind the watcher");
    let compacted = CompactedError { requested: Revision(4), oldest: Revision(5) };
    assert_eq!(cache.events_after(Revision(4)), Err(compacted));
}

#[test]
fn snapshot_resets_the_cache() {
    let cache = WatchCache::new(Revision(0));
    cache.push(Revision(8), vec![event(6), event(8)]);
    cache.reset(Revision(30));
    assert_eq!(cache.events_after(Revision(8)), Err(CompactedError { requested: Revision(8), oldest: Revision(30) }));
    assert_eq!(cache.events_after(Revision(30)), Ok((vec![], Revision(30))));
    assert_eq!(*cache.newest_revision().borrow(), Revision(30));
}

#[test]
fn events_of_one_revision_are_evicted_together() {
    let cache = WatchCache::new(Revision(0));
    let many = |revision, count| vec![event(revision); count];
    cache.push(Revision(1), many(1, 10));
    cache.push(Revision(2), many(2, WatchCache::CAPACITY - 5));
    assert_eq!(
        cache.events_after(Revision(0)),
        Err(CompactedError { requested: Revision(0), oldest: Revision(1) }),
        "five of the ten are gone, so all are rejected"
    );
    let (events, _) = cache.events_after(Revision(1)).unwrap();
    assert_eq!(events.len(), WatchCache::CAPACITY - 5);
    cache.push(Revision(3), many(3, WatchCache::CAPACITY + 1));
    assert!(cache.events_after(Revision(2)).is_err(), "a revision with too many events is dropped completely");
    assert_eq!(cache.events_after(Revision(3)), Ok((vec![], Revision(3))));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn watcher_gets_each_event_once_or_an_error(
        pushes in prop::collection::vec((1..4_u64, 0..9000_usize), 1..12),
        start in 0..12_u64,
    ) {
        let cache = WatchCache::new(Revision(0));
        let (mut revision, mut counts) = (0, Vec::new());
        for (step, count) in pushes {
            revision += step;
            counts.push((revision, count));
            cache.push(Revision(revision), vec![event(revision); count]);
        }
        if let Ok((events, now)) = cache.events_after(Revision(start)) {
            prop_assert_eq!(now.0, revision.max(start));
            let expected: usize = counts.iter().filter(|(at, _)| *at > start).map(|(_, count)| count).sum();
            prop_assert_eq!(events.len(), expected, "all events or an error");
            prop_assert!(revisions(&events).is_sorted());
            let named: BTreeSet<_> = revisions(&events).into_iter().collect();
            prop_assert!(named.iter().all(|at| *at > start));
        } else {
            let sealed: usize = counts.iter().filter(|(at, _)| *at > start).map(|(_, count)| count).sum();
            prop_assert!(sealed > WatchCache::CAPACITY, "rejected although all {} events are stored", sealed);
        }
    }
}
