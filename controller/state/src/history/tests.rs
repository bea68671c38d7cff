use berth_model::host::Host;
use berth_model::host::Liveness;
use berth_model::testing::{MachineShape, name, operator_actor, vm_spec};
use berth_model::vm::Vm;
use berth_model::vm::{RunStrategy, VmSpec};
use berth_model::{Bytes, Sealed};
use proptest::prelude::*;

use super::*;
use crate::command::{Body, Precondition};
use crate::record::{decode_snapshot, encode_snapshot};
use crate::testing::{World, create_vm_command, delete_vm_command};

fn vm_key<'a>(project: &'a Name, object_name: &'a Name) -> ObjectKey<'a> {
    ObjectKey { kind: ObjectKind::Vm, project, name: object_name }
}

fn vm_at(world: &World, object_name: &str, revision: Revision) -> Option<Vm> {
    let (project, object_name) = (Name::default_project(), name(object_name));
    let then = object_at(&world.cluster, &vm_key(&project, &object_name), revision).unwrap()?;
    match then.object {
        StoredObject::Vm(vm) => Some(*vm),
        other => panic!("{other:?} is no VM"),
    }
}

#[test]
fn object_at_shows_each_past_revision() {
    let mut world = World::new();
    let before = world.cluster.revision;
    let spec = vm_spec(1, Bytes::mib(64));
    let id = RequestId::from_parts(world.now, 5);
    let created =
        world.apply_command(Some((id, [1; 32])), operator_actor(), create_vm_command(1, spec.clone())).revision;
    let vm = berth_model::testing::vm_uid(1);
    let first = world.current_vm(vm).clone();
    let halted = world.apply_ok(Body::SetRun { vm, run: RunStrategy::Halted, expect: Precondition::default() });
    let second = world.current_vm(vm).clone();
    let deleted = world.apply_ok(delete_vm_command(vm));
    // Another VM gets the same name.
    world.apply_ok(create_unrelated_image());
    let again = world.apply_ok(Body::CreateVm {
        uid: berth_model::testing::vm_uid(2),
        project: Name::default_project(),
        name: name("vm-1"),
        labels: std::collections::BTreeMap::new(),
        annotations: std::collections::BTreeMap::new(),
        spec: Box::new(spec),
    });
    assert_eq!(vm_at(&world, "vm-1", before), None);
    assert_eq!(vm_at(&world, "vm-1", created), Some(first));
    assert_eq!(vm_at(&world, "vm-1", halted), Some(second));
    assert_eq!(vm_at(&world, "vm-1", deleted), None);
    assert_eq!(vm_at(&world, "vm-1", again).map(|vm| vm.uid()), Some(berth_model::testing::vm_uid(2)));

    let (project, object_name) = (Name::default_project(), name("vm-1"));
    let then = object_at(&world.cluster, &vm_key(&project, &object_name), created).unwrap().unwrap();
    let by = then.created_by_change.unwrap();
    assert_eq!((by.revision, by.actor, by.request, &*by.command), (created, operator_actor(), Some(id), "CreateVm"));
    assert_eq!(then.ended_by_change.map(|record| record.revision), Some(halted));

    let (changes, more) =
        list_changes(&world.cluster, &Query { object: Some(vm_key(&project, &object_name)), ..Query::default() }, 3)
            .unwrap();
    let listed: Vec<_> =
        changes.iter().map(|record| (record.revision, &*record.command, record.exists_after)).collect();
    assert_eq!(listed, [(again, "CreateVm", true), (deleted, "DeleteVm", false), (halted, "SetRun", true)]);
    assert!(more, "the creation is older");
    let (all, more) = list_changes(&world.cluster, &Query { after: Some(halted), ..Query::default() }, 10).unwrap();
    assert_eq!((all.len(), more), (3, false));
    let (of_unknown_actor, _) =
        list_changes(&world.cluster, &Query { actor: Some("nobody"), ..Query::default() }, 10).unwrap();
    assert!(of_unknown_actor.is_empty());
}

fn create_unrelated_image() -> Body {
    crate::testing::create_image_command("other", 3)
}

#[test]
fn history_contains_no_secrets() {
    let mut world = World::new();
    let user_data = Some(Sealed { key_id: "k1".into(), nonce: vec![0xAB; 12], ciphertext: vec![0xCD; 64] }.into());
    let vm = world.add_vm(1, VmSpec { user_data, ..vm_spec(1, Bytes::mib(64)) });
    let created = world.cluster.revision;
    world.apply_ok(delete_vm_command(vm));
    let shown = vm_at(&world, "vm-1", created).unwrap().spec.user_data.unwrap();
    assert_eq!((&*shown.key_id, shown.nonce.len(), shown.ciphertext.len()), ("k1", 0, 0));
    let kept: Vec<u8> =
        world.cluster.history.unsealed_records.iter().flat_map(|(_, encoded)| encoded.to_vec()).collect();
    assert!(!kept.windows(4).any(|bytes| bytes == [0xCD; 4] || bytes == [0xAB; 4]));
}

#[test]
fn compacted_and_future_revisions_are_errors() {
    let mut world = World::new();
    world.cluster.history = History::starting_after(world.cluster.revision, Link::default());
    let oldest = world.cluster.revision;
    world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let (project, object_name) = (Name::default_project(), name("vm-1"));
    let vm_at_revision = |revision| object_at(&world.cluster, &vm_key(&project, &object_name), Revision(revision));
    assert!(
        matches!(vm_at_revision(oldest.0 - 1), Err(HistoryError::Compacted { oldest: reported, .. }) if reported == oldest)
    );
    assert!(matches!(vm_at_revision(oldest.0), Ok(None)));
    assert!(matches!(vm_at_revision(oldest.0 + 5), Err(HistoryError::FutureRevision { .. })));
    let query = Query { after: Some(Revision(0)), ..Query::default() };
    assert!(matches!(list_changes(&world.cluster, &query, 10), Err(HistoryError::Compacted { .. })));
}

/// A history with `count` changes of one object, each of about `bytes` bytes.
pub(super) fn history_of_size(count: u64, bytes: usize) -> History {
    let mut history = History::default();
    for number in 1..=count {
        history.push(&sample_record(number, bytes));
    }
    history
}

pub(super) fn sample_record(number: u64, bytes: usize) -> ChangeRecord {
    ChangeRecord {
        revision: Revision(number),
        changed_at: berth_model::testing::NOW,
        actor: operator_actor(),
        request: None,
        command: "SetRun".into(),
        kind: ObjectKind::Vm,
        project: Name::default_project(),
        name: name("vm-1"),
        uid: berth_model::testing::vm_uid(1).0,
        exists_after: true,
        reverse_diff: Some(ReverseDiff {
            previous_revision: Revision(number - 1),
            record_version: 1,
            unchanged_prefix_bytes: 9,
            unchanged_suffix_bytes: 9,
            replaced_bytes: vec![7; bytes],
        }),
    }
}

#[test]
fn history_keeps_a_hundred_thousand_records() {
    let history = history_of_size(103_000, 60);
    assert!(history.len() >= History::MIN_RECORDS && history.len() < History::MIN_RECORDS + 600, "{}", history.len());
    assert_eq!(history.oldest_revision(), Revision(103_000 - history.len()));
    assert!(
        history.uncompressed_bytes() < History::MAX_BYTES && history.memory_bytes() < history.uncompressed_bytes() / 4
    );
}

#[test]
fn history_size_is_limited_before_compression() {
    let mut history = history_of_size(2000, 1000);
    history.evict_blocks(100_000, 500_000);
    assert!(
        history.uncompressed_bytes() <= 500_000 && history.len() < 600,
        "{} in {}",
        history.len(),
        history.uncompressed_bytes()
    );
    assert_eq!(history.oldest_revision(), Revision(2000 - history.len()));
    let mut count = 0;
    history
        .walk_newest_first(Revision(0), |record| {
            count += 1;
            record.revision > history.oldest_revision()
        })
        .unwrap();
    assert_eq!(count, history.len(), "the history has as many records as it says");
}

#[test]
fn cloned_history_shares_sealed_blocks() {
    let mut history = history_of_size(1000, 20);
    let copy = history.clone();
    history.push(&sample_record(1001, 20));
    assert_eq!((copy.len(), history.len()), (1000, 1001));
    assert!(copy.blocks.iter().zip(&history.blocks).all(|(a, b)| Arc::ptr_eq(a, b)));
}

#[test]
fn mismatched_history_record_is_an_error() {
    let mut world = World::new();
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    let created = world.cluster.revision;
    world.apply_ok(Body::RestartVm { vm, force: false, expect: Precondition::default() });
    let mut damaged = sample_record(world.cluster.revision.0 + 1, 3);
    damaged.reverse_diff = Some(ReverseDiff { unchanged_prefix_bytes: 40_000, ..damaged.reverse_diff.unwrap() });
    world.cluster.history.push(&damaged);
    world.cluster.revision = damaged.revision;
    let (project, object_name) = (Name::default_project(), name("vm-1"));
    let found = object_at(&world.cluster, &vm_key(&project, &object_name), created);
    assert!(matches!(found, Err(HistoryError::Record(_))), "{found:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn undo_restores_old_bytes(old in prop::collection::vec(0_u8..3, 0..40), new in prop::collection::vec(0_u8..3, 0..40)) {
        let undo = diff_to_previous(Revision(1), &old, &new);
        prop_assert_eq!(undo.apply_to(&new), Some(old));
    }

    #[test]
    fn past_states_are_found_after_snapshot(
        steps in prop::collection::vec((0_u32..5, 1_u32..4), 1..60),
        seal_at in prop::collection::vec(any::<bool>(), 60),
    ) {
        let mut world = World::new();
        let host = world.add_host(1, MachineShape::with_cores(4).inventory());
        let mut past = Vec::new();
        for ((step, number), seal) in steps.into_iter().zip(seal_at) {
            let vm = berth_model::testing::vm_uid(u128::from(number));
            let run = |run| Body::SetRun { vm, run, expect: Precondition::default() };
            let _ = world.apply(match step {
                0 => create_vm_command(number, vm_spec(number, Bytes::mib(64 * u64::from(number)))),
                1 => delete_vm_command(vm),
                2 => run(RunStrategy::Halted),
                3 => run(RunStrategy::Always),
                _ => Body::SetLiveness { host, liveness: if number == 1 { Liveness::Lost } else { Liveness::Alive } },
            });
            if seal {
                world.cluster.history.seal_block();
            }
            let vms: Vec<_> = (1..4).map(|number| world.cluster.vms.get(&berth_model::testing::vm_uid(number)).cloned()).collect();
            let host = world.cluster.hosts[&host].clone();
            past.push((world.cluster.revision, vms, host));
        }
        world.cluster = decode_snapshot(&encode_snapshot(&world.cluster).unwrap()).unwrap();
        for (revision, vms, host) in past {
            for (number, vm) in (1..4).zip(vms) {
                prop_assert_eq!(vm_at(&world, &format!("vm-{number}"), revision), vm.map(|vm| Vm::clone(&vm)));
            }
            let key = ObjectKey { kind: ObjectKind::Host, project: &Name::default_project(), name: &name("h1") };
            let then = object_at(&world.cluster, &key, revision).unwrap().unwrap();
            prop_assert_eq!(then.object, StoredObject::Host(Box::new(Host::clone(&host))));
        }
    }
}
