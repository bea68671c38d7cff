//! The setup of Ceph, its disks, and its part in drains.

use berth_model::Bytes;
use berth_model::ceph::{CephDiskState, CephReport, CephSpec, CephStage, DiskProgress, FailureDomain};
use berth_model::host::{Liveness, ThreadId};
use berth_model::mobility::DrainState;
use berth_model::storage::PoolKind;
use berth_model::testing::{host_uid, name, vm_spec};

use crate::ceph::CephCommand;
use crate::drains::DrainCommand;
use crate::testing::World;
use crate::testing::ceph::{add_disk, added, ceph_spec, init_ceph, note, note_disk, remove_disk};
use crate::testing::drain::start_drain;
use crate::{Body, HostPatch, Precondition};

const ANY: Precondition = Precondition { revision: None };

#[track_caller]
fn assert_refused(world: &mut World, body: Body, expected: &str) {
    let message = world.apply_rejected(body).to_string();
    assert!(message.contains(expected), "{message}");
}

fn answer_drains(world: &mut World, hosts: &[u32], objection: Option<&str>) {
    let objections = hosts.iter().map(|host| (world.drain(*host).meta.uid, objection.map(String::from))).collect();
    world.apply_ok(note(1, CephReport { objections, ..CephReport::default() }));
}

fn monitors_of_pool(world: &World) -> Vec<String> {
    let PoolKind::Rbd(rbd) = &world.cluster.pool(&name("ceph")).unwrap().spec.kind else { panic!() };
    rbd.monitors.clone()
}

#[test]
fn settings_change_only_until_all_hosts_are_checked() {
    let mut world = World::with_hosts_for_ceph();
    let other = CephSpec { network: Some("10.9.0.0/24".parse().unwrap()), ..ceph_spec() };
    assert_refused(
        &mut world,
        init_ceph(CephSpec { failure_domain: FailureDomain::Rack, ..ceph_spec() }),
        "has no rack",
    );
    world.apply_ok(init_ceph(other.clone()));
    world.apply_rejected(note(1, CephReport::default()));
    assert_refused(&mut world, add_disk(1, 1), "have not started");
    world.apply_ok(init_ceph(ceph_spec()));
    for host in 1..=3 {
        assert_eq!(world.ceph().stage, CephStage::Checking);
        world.apply_ok(note(host, CephReport::default()));
    }
    assert_refused(&mut world, init_ceph(other), "set up already");
}

#[test]
fn setup_ends_with_a_class_and_can_be_repeated() {
    let mut world = World::with_ceph();
    assert!(world.cluster.class_spec(&name("ceph")).is_some());
    let before = world.ceph().clone();
    for body in [init_ceph(ceph_spec()), add_disk(1, 1), note_disk(1, 1, added(1))] {
        world.apply_ok(body);
    }
    assert_eq!(*world.ceph(), before);
}

#[test]
fn disks_book_free_cores_and_need_free_memory() {
    let mut world = World::with_ceph();
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.assign(vm, host_uid(4), [15], 0);
    let threads = |world: &World| world.ceph().member(host_uid(4)).unwrap().threads.clone();
    world.apply_ok(add_disk(4, 4));
    world.apply_ok(add_disk(4, 5));
    assert_eq!((threads(&world).len(), threads(&world).contains(ThreadId(15))), (4, false));
    assert_refused(&mut world, add_disk(4, 6), "15GiB of memory");
    world.apply_ok(note_disk(4, 5, DiskProgress::Refused("it holds ext4".into())));
    assert_eq!(threads(&world).len(), 2);
}

#[test]
fn disk_leaves_only_if_three_domains_remain() {
    let mut world = World::with_ceph();
    world.apply_ok(add_disk(4, 4));
    assert_refused(&mut world, remove_disk(1), "add another disk first");
    world.apply_ok(note_disk(4, 4, added(4)));
    world.apply_ok(remove_disk(1));
    assert_refused(&mut world, remove_disk(2), "add another disk first");
    // Neither a late report nor another host changes it.
    world.apply_ok(note_disk(1, 1, added(1)));
    world.apply_ok(note_disk(2, 1, DiskProgress::Removed));
    assert_eq!(world.ceph().disks[0].state, CephDiskState::Removing);
    world.apply_ok(note_disk(1, 1, DiskProgress::Removed));
    assert_eq!(world.ceph().disks.len(), 3);
}

#[test]
fn restore_erases_nothing_and_adopts_newer_disks() {
    let mut world = World::with_ceph();
    world.apply_ok(note_disk(1, 7, added(7)));
    assert_eq!(world.ceph().disks[3].osd, Some(7));
    world.apply_ok(add_disk(4, 4));
    world.cluster.forbid_erasing_after_restore();
    assert!(!world.ceph().disks[4].may_erase);
}

#[test]
fn of_two_drains_only_one_ends() {
    let mut world = World::with_ceph();
    for host in [1, 2, 4] {
        world.apply_ok(start_drain(host));
    }
    let are_done = |world: &World| [1, 2, 4].map(|host| world.drain(host).state == DrainState::Done);
    let review = || Body::from(DrainCommand::Review { host: host_uid(2), waits: Vec::new() });
    assert_eq!(are_done(&world), [false, false, true]);
    answer_drains(&mut world, &[1, 2], None);
    world.apply_ok(review());
    assert_eq!(are_done(&world), [true, false, true]);
    assert!(world.drain(2).waits_for.contains("h1 is drained"));

    let patch = HostPatch { cordoned: Some(false), ..HostPatch::default() };
    world.apply_ok(Body::UpdateHost { host: host_uid(1), patch: Box::new(patch), expect: ANY });
    world.apply_ok(review());
    answer_drains(&mut world, &[2], Some("it recovers"));
    world.apply_ok(review());
    assert!(world.drain(2).waits_for.ends_with("it recovers"));
    for (liveness, state) in [(Liveness::Suspect, DrainState::Running), (Liveness::Alive, DrainState::Done)] {
        world.set_liveness(host_uid(3), liveness);
        answer_drains(&mut world, &[2], None);
        assert_eq!(world.drain(2).state, state);
    }
}

#[test]
fn dead_host_is_replaced() {
    let mut world = World::with_ceph();
    world.set_liveness(host_uid(3), Liveness::Lost);
    let remove = |never_returns| Body::RemoveHost { host: host_uid(3), never_returns, expect: ANY };
    assert_refused(&mut world, remove(false), "of Ceph");
    world.apply_ok(remove(true));
    let add_monitor = || Body::from(CephCommand::AddMonitor { host: host_uid(4), expect: ANY });
    assert_refused(&mut world, add_monitor(), "not yet forgotten");
    world.apply_ok(note(1, CephReport { forgotten_monitors: vec![name("h3")], ..CephReport::default() }));
    world.apply_ok(add_monitor());
    world.apply_ok(note(4, CephReport::default()));
    assert_eq!(monitors_of_pool(&world), ["10.0.0.1", "10.0.0.2", "10.0.0.4"]);
    world.apply_ok(note_disk(1, 3, DiskProgress::Removed));
    assert_eq!(world.ceph().disks.len(), 2);
}
