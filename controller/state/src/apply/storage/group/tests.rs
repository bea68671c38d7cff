use berth_model::failover::{FenceProof, KeeperStatus, Protection};
use berth_model::host::Liveness;
use berth_model::storage::{JobResult, PoolSpec};
use berth_model::testing::{host_uid, name, volume_uid};

use super::*;
use crate::restore::mark_restored;
use crate::storage::{SnapshotSource, StorageCommand, VolumeContent};
use crate::testing::World;
use crate::testing::storage::{
    POOL_CAPACITY, create_snapshot, create_volume_in, delete_snapshot, merge_layers, new_object,
};
use crate::{Body, Precondition};

const ANY: Precondition = Precondition { revision: None };

fn pool(world: &World) -> &Pool {
    world.cluster.pool(&name("array")).unwrap()
}

fn body(command: GroupCommand) -> Body {
    StorageCommand::Group { pool: new_object("array").uid, command }.into()
}

fn begin(world: &World, host: u32) -> Body {
    body(GroupCommand::BeginTurn { host: host_uid(host.into()), change: pool(world).group.changes[0].clone() })
}

fn end(world: &World, failure: Option<&str>) -> Body {
    body(GroupCommand::EndTurn {
        number: pool(world).group.turn.as_ref().unwrap().number,
        failure: failure.map(Into::into),
    })
}

fn take_turn(world: &mut World, failure: Option<&str>) -> GroupChange {
    let change = pool(world).group.changes[0].clone();
    world.apply_ok(begin(world, 1));
    world.apply_ok(end(world, failure));
    change
}

fn add_array(world: &mut World) {
    let spec = PoolSpec {
        kind: PoolKind::SharedLvm { devices: vec!["lun-3".into()] },
        overcommit_percent: 100,
        preallocates: false,
        server: None,
    };
    world.apply_ok(StorageCommand::CreatePool { pool: new_object("array"), spec }.into());
    take_turn(world, None);
    for host in 1..=2 {
        world.set_release(host, "0.4.0");
        world.note_pools(host, POOL_CAPACITY);
    }
}

/// With a volume whose job waits for the group.
fn world() -> World {
    let mut world = World::with_pools();
    add_array(&mut world);
    world.apply_ok(create_volume_in(1, "array", VolumeContent::Spec));
    world
}

#[test]
fn turn_of_a_lost_host_ends_only_with_its_death() {
    let (mut world, host) = (world(), host_uid(1));
    world.apply_ok(begin(&world, 1));
    let late_answer = end(&world, None);
    world.set_liveness(host, Liveness::Lost);
    world.apply_rejected(begin(&world, 2));
    assert!(world.cluster.group_obstacle(pool(&world)).unwrap().contains("confirm-dead"));
    assert!(world.cluster.obstacle_to_removal(&world.cluster.hosts[&host], false).unwrap().contains("may still write"));
    world.apply_ok(Body::ConfirmDead { host, expect: ANY });
    world.apply_ok(begin(&world, 2));
    world.apply_rejected(late_answer);
    assert_eq!(world.cluster.pool_on_host(pool(&world), host), None);
    world.note_pools(1, POOL_CAPACITY);
    assert!(pool(&world).group.users.contains(&host));
}

#[test]
fn interrupted_turn_is_repeated_and_a_failed_one_fails_its_job() {
    let mut world = world();
    let job = take_turn(&mut world, Some(VolumeGroup::TURN_IS_OVER)).job().unwrap();
    assert!(world.cluster.awaited_group(world.job(job.as_str())).is_some());
    take_turn(&mut world, Some("no extents"));
    assert!(
        matches!(&world.job(job.as_str()).end, Some((_, JobResult::Failed { message })) if message.contains("no extents"))
    );
    world.finish_jobs(true);
    assert!(matches!(take_turn(&mut world, None), GroupChange::Retire { tree, names, .. } if names == [tree]));
    let delete = || StorageCommand::DeletePool { name: name("array"), expect: ANY }.into();
    world.apply_rejected(delete());
    world.apply_ok(body(GroupCommand::NoteErased(pool(&world).group.retired_in.unwrap())));
    take_turn(&mut world, None);
    world.apply_ok(delete());
}

#[test]
fn snapshot_gets_a_layer_that_is_retired_only_after_its_merge() {
    let mut world = world();
    take_turn(&mut world, None);
    world.finish_jobs(true);
    world.apply_ok(create_snapshot("s", SnapshotSource::Volume(volume_uid(1)), None));
    let GroupChange::Create { tree, layer, .. } = take_turn(&mut world, None) else { panic!("it creates nothing") };
    assert_eq!(layer, Some(world.job("s").meta.revision));
    world.finish_jobs(true);
    world.apply_ok(delete_snapshot("s"));
    world.apply_ok(merge_layers(tree));
    assert_eq!(pool(&world).group.changes, []);
    world.apply_ok(crate::testing::storage::finish_job(world.job("merge"), true));
    assert!(
        matches!(take_turn(&mut world, None), GroupChange::Retire { before, names, .. } if Some(before) > layer && !names.contains(&tree))
    );
}

#[test]
fn restored_controllers_give_no_turn_before_all_hosts_have_answered() {
    let mut world = world();
    world.cluster = mark_restored(&world.cluster, true);
    world.apply_ok(create_volume_in(2, "array", VolumeContent::Spec));
    world.apply_rejected(begin(&world, 1));
    world.apply_ok(body(GroupCommand::EndUnknownTurn));
    world.apply_ok(begin(&world, 1));
}

#[test]
fn lun_that_is_refused_or_missing_leaves_the_pool() {
    let mut world = world();
    take_turn(&mut world, None);
    let add = |lun: &str| {
        StorageCommand::UpdatePool {
            name: name("array"),
            overcommit_percent: None,
            add_devices: vec![lun.into()],
            expect: ANY,
        }
        .into()
    };
    world.apply_ok(add("foreign"));
    take_turn(&mut world, Some(VolumeGroup::LUN_REFUSED));
    world.apply_ok(add("typo"));
    world.apply_ok(body(GroupCommand::DropLun("typo".into())));
    world.apply_ok(add("lun-3"));
    world.apply_rejected(body(GroupCommand::DropLun("lun-3".into())));
    assert_eq!(pool(&world).spec.kind.luns(), ["lun-3"]);
    assert!(pool(&world).group.failure.contains("typo"));
    take_turn(&mut world, None);
    assert_eq!(world.cluster.group_obstacle(pool(&world)), None);
}

#[test]
fn merge_of_a_fenced_host_keeps_other_merges_out_until_its_death() {
    let mut world = World::with_failover();
    add_array(&mut world);
    world.note_direct_io(1);
    world.report_keeper(1, KeeperStatus::Idle);
    let vm = world.add_protected_vm(1, Protection::On, "array", 1);
    world.arm(1);
    world.apply_ok(create_snapshot("s", SnapshotSource::Vm(vm), None));
    world.finish_jobs(true);
    world.apply_ok(delete_snapshot("s"));
    let tree = world.cluster.trees_to_merge().next().unwrap();
    world.apply_ok(merge_layers(tree));
    assert!(!world.cluster.merges_without_guest(world.job("merge")));
    let completion = world.begin_fence(1, FenceProof::Lease);
    world.apply_ok(completion);
    assert_eq!(world.current_vm(vm).assignment, None);
    assert!(world.cluster.job_of_volume(VolumeUid(vm.0)).is_none(), "the VM may start elsewhere");
    assert!(world.cluster.jobs_in_tree(tree).any(Job::is_merge));
    world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: ANY });
    assert!(!world.cluster.jobs_in_tree(tree).any(Job::is_merge));
}
