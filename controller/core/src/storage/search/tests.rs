//! Which listed disks a restored cluster adopts, and what that does to their VMs.

use std::collections::BTreeMap;

use berth_model::host::Orphan;
use berth_model::session::{DesiredEntry, Report};
use berth_model::storage::{CopyMethod, DiskListing, DiskOwner, FoundDisk, Provenance};
use berth_model::testing::{full_report, host_uid, name, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{DomainState, StopReason};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, Incarnation, Revision, VolumeUid};
use berth_state::storage::{StorageCommand, VolumeContent};
use berth_state::testing::migration::migrating_inventory;
use berth_state::testing::storage::{create_volume_in, move_volume};
use berth_state::testing::{World, report_host_command};
use berth_state::{Body, Precondition};

use super::{disk_adoptions, moved_orphans};
use crate::desired::{ChangedVms, SentSet};
use crate::testing::ReversingSeal;

/// A restored cluster with a VM on host 1, which has volume 1 in the pool `fast`.
fn restored_world() -> World {
    let mut world = World::with_pools();
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.assign(vm, host_uid(1), [2], 0);
    world.apply_ok(create_volume_in(1, "fast", VolumeContent::Spec));
    let (bus, expect) = (DiskBus::Virtio, Precondition::default());
    world.apply_ok(Body::AttachDisk { vm, volume: volume_uid(1), bus, read_only: false, serial: None, expect });
    world.cluster.info.as_mut().unwrap().incarnation = Incarnation(1);
    world
}

/// Without a revision, it is a disk of release 0.2.
fn found(volume: VolumeUid, id: &str, pool: &str, revision: Option<u64>) -> FoundDisk {
    FoundDisk {
        volume,
        pool: name(pool),
        id: id.parse().unwrap(),
        device: (pool == "san").then(|| "lun-1".into()),
        is_standalone: true,
        provenance: Some(Provenance { method: CopyMethod::FullCopy, reason: String::new() }),
        owner: revision.map(|revision| DiskOwner { volume, incarnation: Incarnation(0), revision: Revision(revision) }),
        tree: None,
        needed_backup: None,
    }
}

fn listing(disks: &[FoundDisk]) -> DiskListing {
    let completed = ["local", "fast", "nfs"].map(|pool| (name(pool), disks.iter().map(|disk| disk.id).collect()));
    DiskListing { disks: disks.to_vec(), completed: completed.into(), open: [].into() }
}

/// Applies the answers of hosts 1 and 2, and returns the ID of the disk that volume 1 has then.
fn adopt(world: &mut World, answers: [Option<DiskListing>; 2]) -> String {
    let listings: BTreeMap<_, _> =
        (1..).zip(answers).filter_map(|(host, listing)| Some((host_uid(host), listing?))).collect();
    for command in disk_adoptions(&world.cluster, &listings) {
        world.apply_ok(command.into());
    }
    assert_eq!(disk_adoptions(&world.cluster, &listings), [], "one round is enough");
    assert_eq!(world.cluster.running_jobs().count(), 0, "no file is removed");
    world.cluster.volumes[&volume_uid(1)].storage.file.map_or_default(|id| id.to_string())
}

#[test]
fn newest_disk_is_adopted_and_never_an_older_one() {
    let (mut world, volume) = (restored_world(), volume_uid(1));
    let (marked, old) = (found(volume, "marked", "local", None), found(volume, "old", "local", Some(1)));
    let disks = [marked.clone(), found(volume, "new", "nfs", Some(2)), old.clone()];
    assert_eq!(adopt(&mut world, [Some(listing(&disks)), None]), "new");
    let without_shared_pool = DiskListing { completed: [].into(), ..listing(&[marked, old]) };
    assert_eq!(adopt(&mut world, [Some(without_shared_pool), None]), "new");
}

#[test]
fn marker_counts_if_the_known_disk_is_gone() {
    let (mut world, volume) = (restored_world(), volume_uid(1));
    let [first, second, third] = ["first", "second", "third"].map(|id| found(volume, id, "fast", None));
    assert_eq!(adopt(&mut world, [Some(listing(&[first.clone(), second.clone()])), None]), "");
    assert_eq!(adopt(&mut world, [Some(listing(std::slice::from_ref(&first))), None]), "first");
    assert_eq!(adopt(&mut world, [Some(listing(&[first, second])), None]), "first");
    assert_eq!(adopt(&mut world, [Some(listing(&[third])), None]), "third");
}

#[test]
fn targets_of_failed_and_later_jobs_are_not_adopted() {
    let (mut world, volume) = (restored_world(), volume_uid(1));
    world.apply_ok(move_volume("move", volume, "nfs"));
    for succeeds in [false, true] {
        world.finish_jobs(succeeds);
    }
    let failed = found(volume, world.job("move").copies[0].target.id.as_str(), "nfs", Some(900));
    let mut later = found(volume, "later", "nfs", Some(901));
    later.owner.as_mut().unwrap().incarnation = Incarnation(1);
    assert_eq!(adopt(&mut world, [Some(listing(&[failed, later])), None]), "");
}

#[test]
fn disk_that_a_guest_may_use_is_not_replaced() {
    let (mut world, volume) = (restored_world(), volume_uid(1));
    let newer = listing(&[found(volume, "new", "nfs", Some(900))]);
    assert_eq!(adopt(&mut world, [None, Some(newer.clone())]), "");
    let in_use = DiskListing { open: [volume.to_string()].into(), ..listing(&[]) };
    assert_eq!(adopt(&mut world, [Some(in_use), Some(newer)]), "");
}

#[test]
fn lun_is_adopted_unless_it_may_be_overwritten() {
    let mut world = restored_world();
    let own = listing(&[found(volume_uid(1), "own", "san", Some(900))]);
    let deleted = FoundDisk { provenance: None, ..found(volume_uid(2), "other", "san", Some(901)) };
    assert_eq!(adopt(&mut world, [Some(own.clone()), None]), "");
    assert_eq!(adopt(&mut world, [Some(own.clone()), Some(listing(&[deleted]))]), "");
    assert_eq!(adopt(&mut world, [Some(own), Some(listing(&[]))]), "own");
}

#[test]
fn vm_follows_its_boot_disk_but_not_a_volume() {
    let (vm, volume) = (vm_uid(1), found(volume_uid(1), "data", "fast", Some(900)));
    let mut world = restored_world();
    adopt(&mut world, [Some(listing(&[])), Some(listing(std::slice::from_ref(&volume)))]);
    assert!(world.cluster.vms[&vm].assignment.is_some() && world.cluster.vms[&vm].spec.disks.is_empty());

    let mut world = restored_world();
    let boot_disk = found(VolumeUid(vm.0), "boot", "local", Some(900));
    adopt(&mut world, [Some(listing(&[])), Some(listing(&[volume, boot_disk]))]);
    let moved = &world.cluster.vms[&vm];
    assert!(moved.assignment.is_none() && moved.spec.disks.len() == 1);
    assert_eq!(world.cluster.boot_disk(moved).storage.next_host, Some(host_uid(2)));
    assert!(!world.cluster.hosts[&host_uid(1)].evictions[0].with_disk);
}

#[test]
fn migrated_orphan_is_adopted_if_old_host_forgot_vm() {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
    world.apply_ok(move_volume("share", VolumeUid(vm.0), "nfs"));
    world.finish_jobs(true);
    let entries = SentSet::default().update(&world.cluster, host_uid(1), &ChangedVms::All, &ReversingSeal).entries;
    let [DesiredEntry::Present(present)] = &entries[..] else { panic!("{entries:?}") };
    let orphans = Some(vec![Orphan::new(vm, "default/vm-1".into(), true)]);
    world.apply_ok(report_host_command(2, Report { orphans, ..full_report(migrating_inventory()) }));
    world.apply_ok(Body::NoteHoldings { host: host_uid(2), orphan_placements: vec![present.desired.placed.clone()] });
    for state in [DomainState::Running, DomainState::Stopped(StopReason::Crashed)] {
        world.report_vm_state(1, vm, state);
        assert_eq!(moved_orphans(&world.cluster), [], "{state:?}");
    }
    world.report_vm_state(1, vm, DomainState::Stopped(StopReason::NeverStarted));
    for command in moved_orphans(&world.cluster) {
        world.apply_ok(command);
    }
    assert_eq!(world.current_assignment(vm).host, host_uid(2));
}

#[test]
fn volume_that_became_a_boot_disk_leaves_its_newer_disk_to_the_vm() {
    let (mut world, boot_disk) = (restored_world(), VolumeUid(vm_uid(1).0));
    world.apply_ok(create_volume_in(2, "nfs", VolumeContent::Spec));
    let disks = [found(volume_uid(2), "moved", "nfs", Some(2)), found(boot_disk, "moved", "nfs", None)];
    let listings = [(host_uid(1), listing(&disks))].into();
    let [StorageCommand::AdoptDisks { disks }] = &disk_adoptions(&world.cluster, &listings)[..] else {
        panic!("exactly one volume must get the disk")
    };
    assert_eq!(disks[0].volume, boot_disk);
}

#[test]
fn disk_that_an_orphan_has_moved_replaces_the_volume_that_it_took_over() {
    let (mut world, host, vm) = (restored_world(), host_uid(2), vm_uid(9));
    world.apply_ok(create_volume_in(2, "nfs", VolumeContent::Spec));
    let orphan = Orphan { boot_file: Some(volume_uid(2).0), ..Orphan::new(vm, "default/new".into(), false) };
    world.apply_ok(report_host_command(2, Report { orphans: Some(vec![orphan]), ..Report::default() }));
    world.apply_ok(Body::RemoveOrphan { host, vm, expect: Precondition::default() });
    let listings = [(host, listing(&[found(VolumeUid(vm.0), "moved", "nfs", Some(1))]))].into();
    assert_eq!(disk_adoptions(&world.cluster, &listings).len(), 1);
}
