//! Volumes that a guest has, although a restored state calls them free or gives them to another VM.

use berth_model::failover::Protection;
use berth_model::host::Orphan;
use berth_model::session::{PlacedVm, Report, VmReport};
use berth_model::testing::{self, host_uid, vm_spec, vm_uid, volume_uid};
use berth_model::vm::RunStrategy;
use berth_model::volume::{Disk, DiskBus};
use berth_model::{Bytes, Incarnation, Stamp, Uid, VmUid, VolumeUid};

use super::orphans::orphan_placement;
use crate::storage::VolumeContent;
use crate::testing::drain::report_orphan_command;
use crate::testing::storage::{create_volume_in, move_volume};
use crate::testing::{World, delete_vm_command, report_host_command};
use crate::{Body, Precondition, Rejection};

const ANY: Precondition = Precondition { revision: None };

fn attach(vm: VmUid) -> Body {
    Body::AttachDisk { vm, volume: volume_uid(1), bus: DiskBus::Virtio, read_only: false, serial: None, expect: ANY }
}

/// VMs 1 and 2 run on the hosts with their numbers, and volume 1 is free in a shared pool.
fn world_at(version: u32) -> World {
    let mut world = World::with_pools_at(version);
    for number in 1..=2 {
        world.add_running_vm(number, vm_spec(1, Bytes::mib(64)), number);
    }
    world.apply_ok(create_volume_in(1, "nfs", VolumeContent::Spec));
    world.finish_jobs(true);
    world
}

#[test]
fn free_volume_is_left_alone_while_a_guest_has_it() {
    let delete = Body::DeleteVolume { volume: volume_uid(1), expect: ANY };
    for command in [attach(vm_uid(1)), move_volume("move", volume_uid(1), "san"), delete] {
        let mut world = world_at(4);
        world.report_volumes(2, vm_uid(2), &[volume_uid(1)]);
        let refusal = world.apply_rejected(command.clone()).to_string();
        let is_attachment = matches!(command, Body::AttachDisk { .. });
        assert!(is_attachment || refusal.contains("is still in use by VM vm-2"), "{refusal}");
        world.report_volumes(2, vm_uid(2), &[]);
        world.apply_ok(command);
    }
}

#[test]
fn guest_may_keep_the_free_volume_that_it_has() {
    let mut world = world_at(4);
    world.report_volumes(2, vm_uid(2), &[volume_uid(1)]);
    world.apply_ok(attach(vm_uid(2)));
    assert!(world.cluster.stray_users.is_empty());
}

#[test]
fn version_3_attaches_such_a_volume_but_holds_its_vm_back() {
    let mut world = world_at(3);
    world.report_volumes(2, vm_uid(2), &[volume_uid(1)]);
    world.apply_ok(attach(vm_uid(1)));
    assert!(is_held(&world, vm_uid(1)));
}

#[test]
fn boot_disk_that_another_guest_has_is_neither_opened_nor_removed() {
    let mut world = world_at(4);
    let vm = world.add_protected_vm(3, Protection::Off, "nfs", 1);
    world.report_volumes(2, vm_uid(2), &[VolumeUid(vm.0)]);
    assert!(is_held(&world, vm));
    let delay = world.cluster.migration_delay(world.current_vm(vm));
    assert_eq!(delay.as_deref(), Some("it waits for volume vm/vm-3, which another guest has"));

    world.apply_ok(delete_vm_command(vm));
    let stamp = Stamp { incarnation: Incarnation(0), epoch: world.current_assignment(vm).epoch };
    world.apply_ok(report_host_command(1, Report { vms: vec![(vm, VmReport::Gone(stamp))], ..Report::default() }));
    assert_eq!(world.cluster.volumes[&VolumeUid(vm.0)].holder, None);
}

#[test]
fn running_orphan_is_not_removed_while_another_vm_waits_for_its_volume() {
    let (mut world, host) = (world_at(4), host_uid(2));
    world.apply_ok(attach(vm_uid(1)));
    let resources = testing::resources(&world.cluster.hosts[&host].inventory, &vm_spec(2, Bytes::mib(64)), [6, 7], 0);
    let disks = world.current_vm(vm_uid(1)).spec.disks.clone();
    let placement = PlacedVm { disks, run: RunStrategy::Manual, ..orphan_placement(resources) };
    let orphan = placement.vm;
    world.apply_ok(report_orphan_command(2, orphan, true));
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![placement] });
    assert!(is_held(&world, vm_uid(1)));
    let remove = Body::RemoveOrphan { host, vm: orphan, expect: ANY };
    let refusal = world.apply_rejected(remove.clone());
    assert!(matches!(refusal, Rejection::VolumeInUse { .. }), "{refusal}");

    world.apply_ok(report_orphan_command(2, orphan, false));
    assert!(!is_held(&world, vm_uid(1)));
    world.apply_ok(remove);
}

/// Host 2 reports an orphan, whose placement has no volume.
fn report_orphan(world: &mut World, running: bool, volumes: Vec<VolumeUid>, boot_file: Option<Uid>) -> VmUid {
    let host = host_uid(2);
    let resources = testing::resources(&world.cluster.hosts[&host].inventory, &vm_spec(2, Bytes::mib(64)), [6, 7], 0);
    let placement = PlacedVm { disk_size: Bytes::gib(2), ..orphan_placement(resources) };
    let orphan = Orphan { vm: placement.vm, name: "default/lost".into(), running, volumes, boot_file };
    world.apply_ok(report_host_command(2, Report { orphans: Some(vec![orphan.clone()]), ..Report::default() }));
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![placement] });
    orphan.vm
}

fn is_held(world: &World, vm: VmUid) -> bool {
    world.cluster.vm_storage(world.current_vm(vm)).job.is_some()
}

#[test]
fn volume_that_an_orphan_has_not_released_is_kept_from_its_holder() {
    let mut world = world_at(4);
    world.apply_ok(attach(vm_uid(1)));
    let vm = report_orphan(&mut world, true, vec![volume_uid(1)], None);
    assert!(is_held(&world, vm_uid(1)));
    world.apply_rejected(Body::RemoveOrphan { host: host_uid(2), vm, expect: ANY });
    world.apply_ok(Body::AdoptOrphan { host: host_uid(2), vm, expect: ANY });
    assert!(is_held(&world, vm_uid(1)), "the host has not reported the adopted VM yet");
    world.apply_ok(report_host_command(2, Report { orphans: Some(Vec::new()), ..Report::default() }));
    assert!(!is_held(&world, vm_uid(1)));
}

#[test]
fn orphan_is_not_adopted_with_a_volume_that_a_job_may_remove() {
    let mut world = world_at(4);
    let (host, volume) = (host_uid(2), volume_uid(2));
    world.apply_ok(create_volume_in(2, "nfs", VolumeContent::Volume(volume_uid(1))));
    let (name, spec) = (testing::name("data-2"), world.cluster.volumes[&volume].spec.clone());
    let disks = vec![Disk { volume, name, bus: DiskBus::Virtio, read_only: false, spec, serial: None }];
    let resources = testing::resources(&world.cluster.hosts[&host].inventory, &vm_spec(2, Bytes::mib(64)), [6, 7], 0);
    let placement = PlacedVm { disks, ..orphan_placement(resources) };
    let adopt = Body::AdoptOrphan { host, vm: placement.vm, expect: ANY };
    world.apply_ok(report_orphan_command(2, placement.vm, true));
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![placement] });
    let refusal = world.apply_rejected(adopt.clone()).to_string();
    assert!(refusal.contains("must end first"), "{refusal}");
    world.finish_jobs(true);
    world.apply_ok(adopt);
}

#[test]
fn boot_disk_of_an_orphan_is_kept_from_a_holder_on_any_host() {
    for holder in [vm_uid(1), vm_uid(2)] {
        let mut world = world_at(4);
        world.apply_ok(attach(holder));
        let vm = report_orphan(&mut world, true, Vec::new(), Some(volume_uid(1).0));
        assert!(is_held(&world, holder));
        let refusal = world.apply_rejected(Body::AdoptOrphan { host: host_uid(2), vm, expect: ANY });
        assert!(matches!(refusal, Rejection::VolumeInUse { .. }), "{refusal}");
    }
}

#[test]
fn orphan_gets_back_the_volume_that_became_its_boot_disk() {
    for (running, is_adopted) in [(true, true), (false, true), (true, false)] {
        let (mut world, host) = (world_at(4), host_uid(2));
        let file = world.cluster.volume_file(&world.cluster.volumes[&volume_uid(1)]).unwrap().id;
        let vm = report_orphan(&mut world, running, Vec::new(), Some(file));
        let refusal = world.apply_rejected(Body::DeleteVolume { volume: volume_uid(1), expect: ANY }).to_string();
        assert!(refusal.contains("is in use by the orphan default/lost"), "{refusal}");

        let (adopt, remove) =
            (Body::AdoptOrphan { host, vm, expect: ANY }, Body::RemoveOrphan { host, vm, expect: ANY });
        world.apply_ok(if is_adopted { adopt } else { remove });
        assert!(!world.cluster.volumes.contains_key(&volume_uid(1)));
        let boot_disk = &world.cluster.volumes[&VolumeUid(vm.0)];
        assert!(boot_disk.is_boot_disk() && boot_disk.storage.is_retained, "{boot_disk:?}");
        assert_eq!((boot_disk.storage.file, boot_disk.spec.size), (Some(file), Bytes::gib(2)));
        assert_eq!(crate::invariants::check_invariants(&world.cluster), Vec::<String>::new());
    }
}

#[test]
fn refused_adoption_leaves_the_volume_as_it_was() {
    let (mut world, host) = (world_at(4), host_uid(2));
    let orphan = Orphan { boot_file: Some(volume_uid(1).0), ..Orphan::new(vm_uid(9), "default/lost".into(), true) };
    world.apply_ok(report_host_command(2, Report { orphans: Some(vec![orphan]), ..Report::default() }));
    world.apply_rejected(Body::AdoptOrphan { host, vm: vm_uid(9), expect: ANY });
    assert!(world.cluster.volumes.contains_key(&volume_uid(1)));
}

/// VM 3 runs on host 2, and an orphan there has the file of its boot disk.
fn world_with_taken_boot_disk(pool: &str, running: bool) -> (World, VmUid, VmUid) {
    let mut world = world_at(4);
    let vm = world.add_protected_vm(3, Protection::Off, pool, 2);
    let file = world.cluster.volume_file(&world.cluster.volumes[&VolumeUid(vm.0)]).unwrap().id;
    let orphan = report_orphan(&mut world, running, Vec::new(), Some(file));
    (world, vm, orphan)
}

#[test]
fn deleted_vm_leaves_its_boot_disk_to_a_stopped_orphan() {
    for pool in ["nfs", "fast"] {
        let (mut world, vm, _) = world_with_taken_boot_disk(pool, false);
        world.apply_ok(delete_vm_command(vm));
        let stamp = Stamp { incarnation: Incarnation(0), epoch: world.current_assignment(vm).epoch };
        world.apply_ok(report_host_command(2, Report { vms: vec![(vm, VmReport::Gone(stamp))], ..Report::default() }));
        assert_eq!(world.cluster.volumes[&VolumeUid(vm.0)].holder, None);
    }
}

#[test]
fn leftover_orphan_is_removed_without_the_disk_of_a_running_vm() {
    for running in [false, true] {
        let (mut world, vm, orphan) = world_with_taken_boot_disk("nfs", running);
        let boot_disk = world.cluster.volumes[&VolumeUid(vm.0)].clone();
        assert_eq!(world.cluster.stale_writer_of(&boot_disk, None).is_some(), running);
        world.apply_ok(Body::RemoveOrphan { host: host_uid(2), vm: orphan, expect: ANY });
        assert_eq!(world.cluster.volumes[&VolumeUid(vm.0)], boot_disk);
    }
}
