//! What a restored cluster may do with the pools of its original (invariant: A restored cluster takes no pool unasked).

use berth_model::host::Liveness;
use berth_model::storage::{JobAction, Pool, PoolAccess};
use berth_model::testing::{NOW, host_uid, name, operator_actor, vm_spec, vm_uid};
use berth_model::{Bytes, Incarnation};
use berth_state::restore::{mark_restored, may_be_complete_in_original, start_next_incarnation};
use berth_state::storage::{SnapshotSource, VolumeContent};
use berth_state::testing::World;
use berth_state::testing::storage::{
    POOL_CAPACITY, create_snapshot, create_volume_in, daily_schedule, new_object, put_schedule,
};
use berth_state::{Body, Cluster, Precondition};

use super::{Scheduler, withheld_pool_warnings};
use crate::admit::{self, CreateSnapshot, PoolChanges, ScheduleChanges, Target};
use crate::in_memory::TestController;
use crate::storage::{ProbeRound, access_of_pool};
use crate::testing::ReversingSeal;
use crate::{Caller, Error};

/// A volume and, from version 3 on, a VM with the backup `a`, and a schedule that is due.
fn original(version: u32) -> World {
    let mut world = World::with_pools_at(version);
    world.apply_ok(create_volume_in(7, "nfs", VolumeContent::Spec));
    if version >= 3 {
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
        world.apply_ok(create_snapshot("a", SnapshotSource::Vm(vm), Some("vault")));
        world.finish_jobs(true);
        world.apply_ok(put_schedule(daily_schedule()));
    }
    world
}

/// Without the next incarnation, so that its hosts stay alive.
fn restored(version: u32, takes_over: bool) -> World {
    let mut world = original(version);
    world.cluster = mark_restored(&world.cluster, takes_over);
    world
}

fn vault(view: &Cluster) -> &Pool {
    view.pool(&name("vault")).unwrap()
}

fn access(view: &Cluster) -> PoolAccess {
    access_of_pool(view, &ReversingSeal, &name("vault")).unwrap().access
}

fn scheduled(world: &World) -> usize {
    Scheduler::default().plan(&world.cluster, world.now, &|| new_object("next").uid).len()
}

async fn take_over(view: &Cluster, pool: &str) -> Result<Cluster, Error> {
    let (controller, caller) =
        (TestController::new(view, |_, _| {}), Caller { actor: operator_actor(), request: None });
    let (target, changes) = (Target::named("", pool), PoolChanges { takes_over: true, ..PoolChanges::default() });
    let answer = controller.control.update_pool(&caller, &target, changes, &ScheduleChanges::default()).await?;
    Ok(Cluster::clone(&answer.view))
}

#[test]
fn restored_cluster_only_reads_its_backup_pools() {
    for version in 2..=Cluster::NEWEST_VERSION {
        let world = restored(version, false);
        let view = &world.cluster;
        assert_eq!((access(view), scheduled(&world)), (PoolAccess::ReadOnly, 0));
        assert!(ProbeRound::default().writers(view, vault(view)).is_empty());
        assert_eq!(withheld_pool_warnings(view).count(), 1);
        let request =
            CreateSnapshot { name: "b".into(), volume: "data-7".into(), is_backup: true, ..CreateSnapshot::default() };
        let hint = admit::create_snapshot(view, &request, 1).unwrap_err().hint.unwrap();
        assert!(hint.ends_with("'berth pool update vault --take-over'"), "{hint}");
    }
}

#[test]
fn restore_that_takes_over_goes_on_writing() {
    let mut world = restored(3, false);
    world.cluster = mark_restored(&world.cluster, true);
    assert_eq!((access(&world.cluster), scheduled(&world)), (PoolAccess::Own, 1));
}

#[tokio::test]
async fn take_over_keeps_the_schedules() {
    for (mut world, listed) in [(original(3), 0), (restored(3, false), 0), (original(4), 1), (restored(4, false), 1)] {
        let before = vault(&world.cluster).clone();
        let other = take_over(&world.cluster, "vault").await.unwrap();
        world.cluster = other.clone();
        let after = vault(&other);
        assert_ne!(after.meta.uid, before.meta.uid, "the marker would still name the other cluster");
        assert_eq!((&after.spec, &after.backups.schedules), (&before.spec, &before.backups.schedules));
        assert_eq!((access(&other), other.backups_in(&name("vault")).count()), (PoolAccess::TakeOver, listed));
        assert!(ProbeRound::write_probe(after, before.meta.uid).may_initialise);
        world.note_pools(1, POOL_CAPACITY);
        assert_eq!(scheduled(&world), 0, "retention waits for the whole list");
        assert!(take_over(&other, "nfs").await.unwrap_err().message.contains("stores no backups"));
    }
}

#[test]
fn job_that_fails_after_a_restore_leaves_its_shared_files() {
    for is_restored in [false, true] {
        let mut world = original(Cluster::NEWEST_VERSION);
        world.apply_ok(create_snapshot("b", SnapshotSource::Vm(vm_uid(1)), Some("nfs")));
        if is_restored {
            world.cluster = start_next_incarnation(&mark_restored(&world.cluster, true), NOW, 1, Incarnation(0));
        } else {
            world.set_liveness(host_uid(1), Liveness::Lost);
        }
        world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: Precondition::default() });
        let JobAction::Delete { file } = &world.cluster.running_jobs().next().unwrap().action else { panic!() };
        assert_eq!(may_be_complete_in_original(&world.cluster, file), is_restored);
    }
}
