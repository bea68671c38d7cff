//! What a restored cluster may do with the pools of its original (invariant: A restored cluster takes no pool unasked).

use berth_model::host::Liveness;
use berth_model::storage::{JobAction, Pool, PoolAccess};
use berth_model::testing::{MachineShape, NOW, host_uid, name, operator_actor, vm_spec, vm_uid};
use berth_model::{Bytes, Incarnation};
use berth_state::restore::{mark_restored, may_be_complete_in_original, start_next_incarnation};
use berth_state::storage::{SnapshotSource, StorageCommand, VolumeContent};
use berth_state::testing::World;
use berth_state::testing::storage::{
    POOL_CAPACITY, create_snapshot, create_volume_in, daily_schedule, new_object, put_schedule,
};
use berth_state::{Body, Cluster, Precondition};

use super::{Scheduler, unreported_hosts_warning, withheld_pool_warnings};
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
    }
    assert!(take_over(&original(4).cluster, "nfs").await.unwrap_err().message.contains("stores no backups"));
}

/// Whether the leader would ask this host to use the pool `nfs`. Stores the answer otherwise, as the leader does.
fn offers_nfs(world: &mut World, host: u128) -> bool {
    let (view, host) = (&world.cluster, host_uid(host));
    let (nfs, mut round) = (view.pool(&name("nfs")).unwrap(), ProbeRound::default());
    if let Some(writer) = round.writers(view, nfs).first() {
        let ready = view.pool_on_host(nfs, host_uid(1)).unwrap();
        round.record_write(nfs, writer, nfs.meta.uid, ready);
    }
    let Err(state) = round.probe(view, nfs, &view.hosts[&host]) else { return true };
    let pools = vec![(nfs.meta.uid, state)];
    world.apply_ok(StorageCommand::NotePools { host, pools }.into());
    false
}

/// A restored state whose only host with a session is new, and has the number 9.
fn rehearsal() -> World {
    let mut world = restored(Cluster::NEWEST_VERSION, false);
    world.cluster = start_next_incarnation(&world.cluster, NOW, 1, Incarnation(0));
    world.add_host(9, MachineShape::with_cores(4).inventory());
    world
}

#[tokio::test]
async fn new_host_gets_shared_disks_only_after_take_over() {
    let mut world = rehearsal();
    let lost: Vec<_> = world.cluster.hosts.keys().copied().filter(|host| *host != host_uid(9)).collect();
    for host in lost {
        assert!(unreported_hosts_warning(&world.cluster).unwrap().contains("berth host confirm-dead h"));
        assert!(!offers_nfs(&mut world, 9));
        world.apply_ok(Body::ConfirmDead { host, expect: Precondition::default() });
    }
    assert!(!offers_nfs(&mut world, 9));
    assert_eq!(unreported_hosts_warning(&world.cluster), None);
    assert!(withheld_pool_warnings(&world.cluster).any(|warning| warning.contains("update nfs --take-over")));
    let uid = world.cluster.pool(&name("nfs")).unwrap().meta.uid;
    world.cluster = take_over(&world.cluster, "nfs").await.unwrap();
    assert!(offers_nfs(&mut world, 9));
    assert_eq!(world.cluster.pool(&name("nfs")).unwrap().meta.uid, uid);
}

#[test]
fn report_of_an_original_host_frees_shared_disks() {
    let mut world = rehearsal();
    assert!(!offers_nfs(&mut world, 9));
    world.add_host(1, MachineShape::with_cores(4).inventory());
    assert!(offers_nfs(&mut world, 1) && offers_nfs(&mut world, 9));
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

#[test]
fn image_may_be_in_a_withheld_pool() {
    let mut world = rehearsal();
    for host in [2, 9] {
        world.set_liveness(host_uid(host), Liveness::Lost);
        world.apply_ok(Body::RemoveHost { host: host_uid(host), never_returns: true, expect: Precondition::default() });
    }
    let losses = world.cluster.last_copies_on(&world.cluster.hosts[&host_uid(1)]);
    assert!(losses[0].starts_with("image tiny") && losses[0].ends_with("such as nfs has it"), "{losses:?}");
}
