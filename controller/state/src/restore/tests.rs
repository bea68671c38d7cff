use berth_model::Bytes;
use berth_model::testing::{MachineShape, full_report, vm_spec};
use berth_model::{Millis, VmUid};
use proptest::prelude::*;

use super::*;
use crate::history::{self, HistoryError, Query};
use crate::invariants::check_invariants;
use crate::outcome::Rejection;
use crate::testing::{World, report_host_command};

fn world_with_placed_vm() -> (World, VmUid) {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(8).inventory());
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(64)));
    world.assign(vm, host, [2, 3], 0);
    (world, vm)
}

#[test]
fn restore_starts_later_incarnation_without_history() {
    let (mut world, vm) = world_with_placed_vm();
    let before = world.cluster.clone();
    let renewed = start_next_incarnation(&before, world.now, 0, Incarnation(0));
    assert_eq!(check_invariants(&renewed), Vec::<String>::new());
    assert_eq!(renewed.info.unwrap().incarnation, Incarnation(before.info.unwrap().incarnation.0 + 1));
    assert!(renewed.revision.0 >= before.revision.0 + REVISION_JUMP);
    assert_eq!(renewed.vms, before.vms, "specs and placements are kept");
    assert_eq!(renewed.idempotency_cache, before.idempotency_cache, "answers to requests are kept");
    let old = Query { after: Some(before.revision), ..Query::default() };
    assert!(
        matches!(history::list_changes(&renewed, &old, 1), Err(HistoryError::Compacted { oldest, .. }) if oldest == renewed.revision)
    );
    assert_eq!(start_next_incarnation(&before, world.now, 0, Incarnation(9)).info.unwrap().incarnation, Incarnation(9));

    // A new placement is later than any that a host may have accepted.
    world.cluster = renewed;
    world.apply_ok(report_host_command(1, full_report(MachineShape::with_cores(8).inventory())));
    let second = world.add_vm(2, vm_spec(2, Bytes::mib(64)));
    let epoch = world.assign(second, berth_model::testing::host_uid(1), [4, 5], 0);
    assert!(epoch.0 > before.revision.0 + REVISION_JUMP);
    assert_eq!(world.current_assignment(vm).epoch, before.vms[&vm].assignment.as_ref().unwrap().epoch);
}

#[test]
fn restores_at_same_time_differ_by_random_bits() {
    let (world, _) = world_with_placed_vm();
    let revision = |random| start_next_incarnation(&world.cluster, world.now, random, Incarnation(0)).revision;
    assert_ne!(revision(1), revision(2));
}

#[test]
fn restore_clears_checkpoints() {
    let (mut world, _) = world_with_placed_vm();
    let (revision, digest) = (world.cluster.revision, world.cluster.digest());
    world.cluster.checkpoints.push_back(crate::Checkpoint { number: 1, revision, digest });
    assert!(start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0)).checkpoints.is_empty());
}

#[test]
fn host_gets_no_vm_before_first_report_after_restore() {
    let (mut world, _) = world_with_placed_vm();
    let host = berth_model::testing::host_uid(1);
    let second = world.add_vm(2, vm_spec(2, Bytes::mib(64)));
    let command = world.assign_command(second, host, world.resources_on_host(second, host, [4, 5], 0));
    world.cluster = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
    let not_yet =
        |rejection: Rejection| matches!(rejection, Rejection::PlacementBlockedByHost { .. } | Rejection::PlanOutdated);
    assert!(not_yet(world.apply_rejected(command.clone())));
    // After a heartbeat the host is alive, but it has not reported yet what it runs.
    world.set_liveness(host, Liveness::Alive);
    assert!(not_yet(world.apply_rejected(command.clone())));
    world.apply_ok(report_host_command(1, full_report(MachineShape::with_cores(8).inventory())));
    world.apply_ok(command);
}

#[test]
fn restored_vm_waits_for_reports_of_all_hosts() {
    let mut world = World::new();
    let (one, two) = (
        world.add_host(1, MachineShape::with_cores(8).inventory()),
        world.add_host(2, MachineShape::with_cores(8).inventory()),
    );
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(64)));
    world.cluster = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
    let report = |world: &mut World, host| {
        world.apply_ok(report_host_command(host, full_report(MachineShape::with_cores(8).inventory())));
    };
    report(&mut world, 1);
    // The VM may have been placed on the second host after the backup.
    let command = world.assign_command(vm, one, world.resources_on_host(vm, one, [2, 3], 0));
    assert!(
        matches!(world.apply_rejected(command.clone()), Rejection::PlacementBlockedByHost { name, .. } if name == "h2")
    );
    assert!(
        matches!(world.cluster.unfenced_reason(vm), Some(crate::UnfencedReason::AwaitingReport(host)) if host.uid() == two)
    );
    world.now = world.now.plus(Millis(1));
    let new = world.add_vm(2, vm_spec(2, Bytes::mib(64)));
    world.assign(new, one, [4, 5], 0);
    // Removing the host does not tell what runs there, unless it never comes back.
    let forget =
        |never_returns| crate::Body::RemoveHost { host: two, never_returns, expect: crate::Precondition::default() };
    assert!(matches!(world.apply_rejected(forget(false)), Rejection::HostInUse { .. }));
    let mut gone = world.clone();
    gone.apply_ok(forget(true));
    gone.apply_ok(command.clone());
    let mut dead = world.clone();
    dead.apply_ok(crate::Body::ConfirmDead { host: two, expect: crate::Precondition::default() });
    assert_eq!(check_invariants(&dead.cluster), Vec::<String>::new());
    dead.apply_ok(command.clone());
    report(&mut world, 2);
    assert_eq!(check_invariants(&world.cluster), Vec::<String>::new());
    world.apply_ok(command);
}

#[test]
fn restore_clears_evictions() {
    let (mut world, vm) = world_with_placed_vm();
    let host = berth_model::testing::host_uid(1);
    world.set_liveness(host, Liveness::Lost);
    world.apply_ok(crate::Body::ConfirmDead { host, expect: crate::Precondition::default() });
    assert!(world.cluster.has_unconfirmed_eviction(host, vm));
    // The VM may have been placed there again after the backup, which only the host can tell.
    let renewed = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
    assert!(!renewed.has_unconfirmed_eviction(host, vm));
    assert!(matches!(renewed.unfenced_reason(vm), Some(crate::UnfencedReason::AwaitingReport(_))));
    assert_eq!(check_invariants(&renewed), Vec::<String>::new());
}

proptest! {
    #[test]
    fn restores_of_one_backup_never_share_revisions(
        first in 0..1_000_000_u64, apart in 1..1_000_000_u64, random in any::<(u64, u64)>(), rate in 0..1000_u64,
    ) {
        let (world_with_placed_vm, _) = world_with_placed_vm();
        let at = |millis| world_with_placed_vm.now.plus(Millis(millis));
        let one = start_next_incarnation(&world_with_placed_vm.cluster, at(first), random.0, Incarnation(0)).revision.0;
        // Revisions that the first one uses until the second restore: at most a thousand per millisecond.
        let last_revision = one + rate * apart;
        // The random numbers alone can make the second revision lower by less than 2^30. After a second, the clocks
        // decide.
        let two = start_next_incarnation(&world_with_placed_vm.cluster, at(first + apart), random.1, Incarnation(0)).revision.0;
        prop_assert!(two > last_revision || apart < 1100, "{one} reached {last_revision}, then {two}");
        prop_assert_ne!(one, two);
    }
}
