//! Guards and fences.

use berth_model::failover::{FailoverMode, FailoverSettings, FenceProof, KeeperStatus, Protection};
use berth_model::host::Liveness;
use berth_model::mobility::{MigrationState, VmMobility};
use berth_model::testing::{NOW, host_uid, name};
use berth_model::{Incarnation, Millis, VmUid};

use crate::failover::{FailoverCommand, FenceObstacle, RecoveryObstacle};
use crate::storage::{StorageCommand, VolumeContent};
use crate::testing::World;
use crate::testing::failover::configure_failover;
use crate::testing::storage::create_volume_in;
use crate::{Body, Precondition, Rejection};

const ANY: Precondition = Precondition { revision: None };

/// A protected VM in the pool `nfs`, on host 1 with an armed keeper.
fn guarded_vm() -> (World, VmUid) {
    let mut world = World::with_failover();
    let vm = world.add_protected_vm(1, Protection::On, "nfs", 1);
    world.arm(1);
    (world, vm)
}

fn fence(world: &mut World, host: u32, proof: FenceProof) {
    let complete = world.begin_fence(host, proof);
    world.apply_ok(complete);
}

fn protect(world: &mut World, vm: VmUid, protection: Protection) {
    let spec = &world.current_vm(vm).spec;
    let (mobility, machine) = (VmMobility { protection, ..spec.mobility }, spec.machine.clone());
    world.apply_ok(Body::SetVmMobility { vm, mobility, machine, expect: ANY });
}

fn is_placed(world: &World, vm: VmUid) -> bool {
    world.current_vm(vm).assignment.is_some()
}

fn fence_obstacle(world: &World, host: u128) -> Option<FenceObstacle> {
    world.cluster.fence_obstacle(&world.cluster.hosts[&host_uid(host)], world.now)
}

#[test]
fn fence_evicts_only_vms_that_can_come_back() {
    let (mut world, protected) = guarded_vm();
    let unprotected = world.add_protected_vm(2, Protection::Off, "nfs", 1);
    let local = world.add_protected_vm(3, Protection::On, "fast", 1);
    let disposable = world.add_protected_vm(4, Protection::Disposable, "fast", 1);
    fence(&mut world, 1, FenceProof::Lease);
    assert_eq!([protected, unprotected, local, disposable].map(|vm| is_placed(&world, vm)), [false, true, true, false]);
    for vm in [protected, disposable] {
        world.assign(vm, host_uid(2), world.free_threads(vm, host_uid(2)), 0);
    }
    let files = [protected, disposable].map(|vm| world.cluster.disk_files_of(world.current_vm(vm)).next().unwrap().1);
    assert_eq!((files[0].id, files[1].host, files[1].is_created_on_use), (protected.0, Some(host_uid(2)), true));
}

#[test]
fn local_volume_is_never_disposable() {
    let (mut world, vm) = guarded_vm();
    protect(&mut world, vm, Protection::Disposable);
    world.apply_ok(create_volume_in(1, "fast", VolumeContent::Spec));
    let (volume, bus) = (berth_model::testing::volume_uid(1), berth_model::volume::DiskBus::Virtio);
    world.apply_ok(Body::AttachDisk { vm, volume, bus, read_only: false, serial: None, expect: ANY });
    let obstacle = RecoveryObstacle::LocalDisk { volume: "data-1".into(), pool: name("fast") };
    assert_eq!(world.cluster.disk_obstacle_to_recovery(world.current_vm(vm)), Some(obstacle));
    assert_eq!(world.apply_rejected(FailoverCommand::Fence { host: host_uid(1) }.into()), Rejection::PlanOutdated);
}

#[test]
fn vm_protected_while_it_runs_needs_a_confirmation() {
    for (is_confirmed, proof, stays) in
        [(false, FenceProof::Lease, true), (true, FenceProof::Lease, false), (false, FenceProof::Bmc, false)]
    {
        let (mut world, _) = guarded_vm();
        let vm = world.add_protected_vm(2, Protection::On, "nfs", 1);
        protect(&mut world, vm, Protection::Off);
        protect(&mut world, vm, Protection::On);
        if is_confirmed {
            world.arm(1);
        }
        fence(&mut world, 1, proof);
        assert_eq!(is_placed(&world, vm), stays, "{is_confirmed} {proof:?}");
    }
}

#[test]
fn report_cancels_a_fence_and_its_slots_stay_retired() {
    let (mut world, vm) = guarded_vm();
    let (old_slots, old_status) =
        (world.host_failover(1).guard.clone().unwrap().slots, world.host_failover(1).keeper.clone());
    let complete = world.begin_fence(1, FenceProof::Lease);
    world.set_liveness(host_uid(1), Liveness::Alive);
    assert_eq!(world.cluster.hosts[&host_uid(1)].liveness, Liveness::Suspect);
    world.report_keeper(1, old_status);
    assert_eq!(world.apply_rejected(complete), Rejection::PlanOutdated);
    assert_eq!(world.host_failover(1).guard.as_ref().unwrap().retired_slots, old_slots, "the keeper still uses them");
    world.arm(1);
    let guard = world.host_failover(1).guard.as_ref().unwrap();
    assert!(is_placed(&world, vm) && guard.retired_slots.is_empty() && guard.slots[0].index != old_slots[0].index);
}

#[test]
fn fenced_host_is_not_alive_before_its_vms_are_gone() {
    let (mut world, vm) = guarded_vm();
    fence(&mut world, 1, FenceProof::Lease);
    world.report_keeper(1, KeeperStatus::Idle);
    let host = &world.cluster.hosts[&host_uid(1)];
    assert_eq!(host.liveness, Liveness::Lost);
    assert!(world.cluster.keeper_order(host).is_some_and(|order| order.slots.is_empty() && order.vms.contains(&vm)));
    world.finish_evictions(1);
    assert_eq!((world.cluster.hosts[&host_uid(1)].liveness, world.host_failover(1).fence), (Liveness::Alive, None));
}

#[test]
fn longer_lease_counts_until_the_keeper_confirms() {
    let (mut world, _) = guarded_vm();
    world.apply_ok(configure_failover(FailoverSettings {
        lease: Millis::seconds(12),
        ..world.cluster.failover_settings()
    }));
    world.apply_ok(FailoverCommand::UpdateGuard { host: host_uid(1) }.into());
    assert_eq!(world.host_failover(1).guard.as_ref().unwrap().longest_lease, Millis::seconds(30));
    world.arm(1);
    assert_eq!(world.host_failover(1).guard.as_ref().unwrap().longest_lease, Millis::seconds(12));
}

#[test]
fn confirmation_of_another_mode_guards_nothing() {
    let (mut world, _) = guarded_vm();
    for mode in [FailoverMode::Bmc, FailoverMode::Lease] {
        world.apply_ok(configure_failover(FailoverSettings { mode, ..FailoverSettings::default() }));
        world.apply_ok(FailoverCommand::UpdateGuard { host: host_uid(1) }.into());
        assert_eq!(fence_obstacle(&world, 1), Some(FenceObstacle::NothingToRecover));
    }
    world.arm(1);
    assert_eq!(fence_obstacle(&world, 1), None);
}

#[test]
fn limit_suspension_and_restore_hold_fences_back() {
    let (mut world, _) = guarded_vm();
    world.add_protected_vm(2, Protection::On, "nfs", 2);
    world.arm(2);
    fence(&mut world, 1, FenceProof::Lease);
    assert_eq!(fence_obstacle(&world, 2), Some(FenceObstacle::Limit { limit: 1 }));
    world.now = world.now.plus(FailoverSettings::FENCE_WINDOW);
    assert_eq!(fence_obstacle(&world, 2), None);

    let mut restored = world.clone();
    restored.cluster = crate::restore::start_next_incarnation(&world.cluster, NOW, 0, Incarnation(1));
    assert!(matches!(fence_obstacle(&restored, 2), Some(FenceObstacle::Restored { .. })));
    assert_eq!(restored.host_failover(2).guard, None);

    world.apply_ok(FailoverCommand::Suspend { duration: Some(Millis::seconds(60)) }.into());
    assert!(matches!(fence_obstacle(&world, 2), Some(FenceObstacle::Suspended { .. })));
    world.apply_ok(FailoverCommand::UpdateGuard { host: host_uid(2) }.into());
    assert_eq!(world.host_failover(2).guard, None);
    world.apply_rejected(FailoverCommand::EndSuspension { until: NOW }.into());
}

#[test]
fn fence_decides_a_switched_migration() {
    for (dead, survivor) in [(1, 2), (2, 1)] {
        let (mut world, vm) = guarded_vm();
        world.migrate(vm, (1, 2), MigrationState::Switched);
        world.arm(2);
        fence(&mut world, dead, FenceProof::Lease);
        assert_eq!(world.current_assignment(vm).host, host_uid(survivor));
        assert!(world.migration(vm).is_source_outdated);
    }
}

#[test]
fn witness_lun_holds_no_volume_and_stays_while_used() {
    let mut world = World::with_failover();
    let set_witness = |device: Option<&str>| {
        FailoverCommand::SetWitnessLun { pool: name("san"), device: device.map(Into::into), expect: ANY }.into()
    };
    world.apply_rejected(set_witness(Some("lun-9")));
    world.apply_ok(set_witness(Some("lun-1")));
    let vm = world.add_protected_vm(1, Protection::On, "san", 1);
    assert_eq!(world.cluster.boot_disk(world.current_vm(vm)).storage.device.as_deref(), Some("lun-2"));
    world.apply_rejected(set_witness(Some("lun-2")));
    world.arm(1);
    for body in [set_witness(None), StorageCommand::DeletePool { name: name("san"), expect: ANY }.into()] {
        assert!(world.apply_rejected(body).to_string().contains("the keeper of host h1 writes to pool san"));
    }
}
