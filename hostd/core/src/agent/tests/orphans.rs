//! Volumes that the guest of an orphan has not released. The leader must hear of them without a gap.

use berth_model::session::{DesiredEntry, VmReport};
use berth_model::testing::{empty_volume_spec, name, volume_uid};
use berth_model::vm::DeviceKey;
use berth_model::volume::{Disk, DiskBus};
use berth_model::{Bytes, VolumeUid};

use super::world::{PendingWork, WorkResult, World};
use crate::agent::Input;
use crate::testing::{absent_entry, always_entry, halted_entry, vm};

fn volume() -> VolumeUid {
    volume_uid(7)
}

/// The host has received the order to attach it to a running VM.
fn world_with_new_volume() -> World {
    let mut world = World::new();
    world.update_entry(vm(1), |epoch, _| Some(always_entry(1, epoch)));
    world.run_until_idle();
    let (name, spec) = (name("data"), empty_volume_spec(Bytes::gib(1)));
    let disk = Disk { volume: volume(), name, bus: DiskBus::Virtio, read_only: false, spec, serial: None };
    world.change_desired_vm(vm(1), |desired| desired.placed.disks.push(disk));
    world
}

fn world_with_attached_volume() -> World {
    let mut world = world_with_new_volume();
    world.run_until_idle();
    world
}

fn fail_a_scan(world: &mut World) {
    world.send_input(Input::DomainEvent);
    let scan = world.pending.iter().position(|work| matches!(work, PendingWork::Scan(_)));
    world.finish_work(scan.unwrap(), WorkResult::Unreachable);
    world.commit_report();
}

/// A step ends, and the next scan does not.
fn outdate_scan(world: &mut World) {
    world.change_desired_vm(vm(1), |desired| desired.power.reset_count += 1);
    finish_all_but_scans(world);
}

fn finish_all_but_scans(world: &mut World) {
    while let Some(work) = world.pending.iter().position(|work| !matches!(work, PendingWork::Scan(_))) {
        world.finish_work(work, WorkResult::Success);
    }
}

/// Steps and scans stay in progress.
fn write_ledger_and_report(world: &mut World) {
    while let Some(write) = world.pending.iter().position(|work| matches!(work, PendingWork::Persist(..))) {
        world.finish_work(write, WorkResult::Success);
    }
    world.commit_report();
    world.commit_report();
}

fn leader_knows_of_volume(world: &World) -> bool {
    let is_plugged = match world.reported_vms.get(&vm(1)) {
        Some(VmReport::Seen(observed)) => observed.plugged.contains(&DeviceKey::Disk(volume())),
        Some(VmReport::Gone(_)) | None => false,
    };
    is_plugged || world.orphans.iter().any(|orphan| orphan.running && orphan.volumes == [volume()])
}

/// As after a restore.
fn forget_vm(world: &mut World) {
    world.remove_entry(vm(1));
    write_ledger_and_report(world);
    world.reported_vms.clear();
}

#[test]
fn new_orphan_has_its_volume_without_libvirt() {
    let mut world = world_with_attached_volume();
    fail_a_scan(&mut world);
    world.change_desired_vm(vm(1), |desired| desired.placed.disks.clear());
    forget_vm(&mut world);
    assert!(leader_knows_of_volume(&world), "{:?}", world.orphans);
}

#[test]
fn new_orphan_has_a_volume_that_no_scan_has_shown() {
    for does_scan_fail in [false, true] {
        let mut world = world_with_new_volume();
        finish_all_but_scans(&mut world);
        if does_scan_fail {
            fail_a_scan(&mut world);
        }
        world.change_desired_vm(vm(1), |desired| desired.placed.disks.clear());
        forget_vm(&mut world);
        assert!(leader_knows_of_volume(&world), "{:?}, scan failed: {does_scan_fail}", world.orphans);
    }
}

#[test]
fn former_orphan_has_its_volume_until_the_guest_releases_it() {
    let decisions: [fn(u8, u64) -> DesiredEntry; 3] = [always_entry, halted_entry, absent_entry];
    let scans = [("current", World::run_until_idle as fn(&mut World)), ("failed", fail_a_scan), ("old", outdate_scan)];
    for decision in decisions {
        for (scan, prepare) in scans {
            let mut world = world_with_attached_volume();
            prepare(&mut world);
            forget_vm(&mut world);
            world.update_entry(vm(1), |epoch, _| Some(decision(1, epoch)));
            write_ledger_and_report(&mut world);
            assert!(leader_knows_of_volume(&world), "{:?}, and the scan is {scan}", decision(1, 0));

            world.run_until_idle();
            assert_eq!(world.orphans, []);
            assert!(!leader_knows_of_volume(&world));
        }
    }
}
