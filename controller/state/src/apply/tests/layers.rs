//! Snapshots as layers.

use berth_model::mobility::MigrationState;
use berth_model::storage::{DiskFile, InTree};
use berth_model::testing::{host_uid, name, vm_spec};
use berth_model::{Bytes, Name, VmUid, VolumeUid};

use crate::storage::{SnapshotSource, StorageCommand};
use crate::testing::World;
use crate::testing::storage::{create_snapshot, delete_snapshot, finish_job, merge_layers, move_volume};

fn file_of(world: &World, snapshot: &str) -> DiskFile {
    world.cluster.snapshot(&Name::default_project(), &name(snapshot)).unwrap().disks[0].file.clone()
}

fn take(world: &mut World, vm: VmUid, snapshot: &str, pool: Option<&str>) -> Option<InTree> {
    world.apply_ok(create_snapshot(snapshot, SnapshotSource::Vm(vm), pool));
    world.apply_ok(finish_job(world.job(snapshot), true));
    file_of(world, snapshot).layers
}

#[test]
fn snapshot_is_a_copy_on_request_or_beyond_the_limit() {
    let (mut world, vm) = World::with_vm_on_current_hosts();
    assert_eq!(take(&mut world, vm, "copy", Some("local")), None);
    for number in 1..=16 {
        assert_eq!(take(&mut world, vm, &format!("s{number}"), None), (number < 16).then_some(InTree::snapshot(vm.0)));
    }
}

#[test]
fn earlier_hosts_get_no_layers() {
    let (mut world, vm) = World::with_vm_on_current_hosts();
    world.apply_ok(move_volume("move", VolumeUid(vm.0), "nfs"));
    world.finish_jobs(true);
    for (release, has_layers) in [("0.3.0", false), ("0.4.0", true)] {
        world.set_release(3, release);
        assert_eq!(take(&mut world, vm, &has_layers.to_string(), None).is_some(), has_layers);
    }
    world.set_release(3, "0.3.0");
    let obstacle = |host| world.cluster.volume_obstacle(&world.cluster.vms[&vm], &world.cluster.hosts[&host_uid(host)]);
    assert_eq!(obstacle(2), None);
    assert!(obstacle(3).unwrap().to_string().contains("upgrade berth-hostd"));
}

#[test]
fn removal_waits_until_a_merge_has_succeeded() {
    let (mut world, vm) = World::with_vm_on_current_hosts();
    take(&mut world, vm, "first", None);
    world.apply_ok(delete_snapshot("first"));
    assert!(world.cluster.running_jobs().all(|job| world.cluster.waits_for_layers(job)));
    for succeeds in [false, true] {
        assert_eq!(world.cluster.trees_to_merge().collect::<Vec<_>>(), [vm.0]);
        world.apply_ok(merge_layers(vm.0));
        world.apply_ok(StorageCommand::GiveWay { job: world.job("merge").meta.uid, to: "start".into() }.into());
        assert!(world.job("merge").is_running(), "only its host knows which layer the guest has");
        world.apply_ok(finish_job(world.job("merge"), succeeds));
    }
    assert_eq!(world.cluster.running_jobs().count(), 0);
}

#[test]
fn waiting_merge_names_another_guest_that_has_the_volume() {
    let (mut world, vm) = World::with_vm_on_current_hosts();
    take(&mut world, vm, "first", None);
    world.apply_ok(delete_snapshot("first"));
    let other = world.add_running_vm(2, vm_spec(1, Bytes::mib(64)), 1);
    world.report_volumes(1, other, &[VolumeUid(vm.0)]);
    let obstacle = world.cluster.merge_obstacle(vm.0).unwrap();
    assert!(obstacle.contains("is still in use by VM vm-2,"), "{obstacle}");
    world.report_volumes(1, other, &[]);
    world.apply_ok(merge_layers(vm.0));
}

#[test]
fn snapshots_follow_a_migration_there_and_back() {
    let (mut world, vm) = World::with_vm_on_current_hosts();
    take(&mut world, vm, "kept", None);
    take(&mut world, vm, "deleted", None);
    world.apply_ok(delete_snapshot("deleted"));
    let before = file_of(&world, "kept");
    world.migrate(vm, (1, 2), MigrationState::Switched);
    let moved = file_of(&world, "kept");
    assert_eq!(moved.host, Some(host_uid(2)));
    assert_eq!(world.cluster.trees_to_merge().next(), moved.tree());
    world.apply_rejected(merge_layers(moved.tree().unwrap()));
    world.confirm_dead(2);
    assert_eq!(file_of(&world, "kept"), before);
}
