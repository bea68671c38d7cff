//! Volumes: each belongs to one VM at most, and stays on its host.

use berth_model::host::{Liveness, Orphan, StoragePool};
use berth_model::session::{PlacedVm, Report, VmReport};
use berth_model::testing::{MachineShape, NOW, full_report, name, observed, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{DeviceKey, DomainState, Observed, VmSpec};
use berth_model::volume::{Disk, DiskBus, Volume};
use berth_model::{Bytes, HostUid, Stamp, VmUid, VolumeUid};

use crate::command::{Body, Precondition};
use crate::outcome::Rejection;
use crate::testing::{World, create_volume_command, delete_vm_command, report_host_command};

fn attach_volume(vm: VmUid, volume: VolumeUid) -> Body {
    Body::AttachDisk {
        vm,
        volume,
        bus: DiskBus::Virtio,
        read_only: false,
        serial: None,
        expect: Precondition::default(),
    }
}

fn detach_volume(vm: VmUid, volume: VolumeUid) -> Body {
    Body::DetachDisk { vm, volume, expect: Precondition::default() }
}

fn delete_volume(volume: VolumeUid) -> Body {
    Body::DeleteVolume { volume, expect: Precondition::default() }
}

/// Two hosts, a VM on the first one, and a volume of 1 GiB.
fn world_with_volume() -> (World, HostUid, VmUid, VolumeUid) {
    let mut world = World::new();
    let host = world.add_host(1, MachineShape::with_cores(4).inventory());
    world.add_host(2, MachineShape::with_cores(4).inventory());
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.assign(vm, host, [0], 0);
    world.apply_ok(create_volume_command(1, Bytes::gib(1)));
    (world, host, vm, volume_uid(1))
}

fn volume(world: &World, uid: VolumeUid) -> &Volume {
    &world.cluster.volumes[&uid]
}

/// The first host reports which changes it has received, and which volumes the domain has.
fn report_volumes(world: &mut World, vm: VmUid, plug_count: u64, plugged: &[VolumeUid]) {
    let observed = observed(world.current_assignment(vm).epoch, DomainState::Running);
    let plugged = plugged.iter().copied().map(DeviceKey::Disk).collect();
    let vm_report = VmReport::Seen(Observed { plug_count, plugged, ..observed });
    world.apply_ok(report_host_command(1, Report { number: 2, vms: vec![(vm, vm_report)], ..Report::default() }));
}

#[test]
fn large_volume_books_memory_for_its_tables() {
    let (mut world, _, vm, small) = world_with_volume();
    let overhead = |world: &World| world.current_assignment(vm).resources.overhead;
    let before = overhead(&world);
    world.apply_ok(attach_volume(vm, small));
    assert_eq!(overhead(&world), before);
    world.apply_ok(create_volume_command(2, Bytes::gib(190)));
    world.apply_ok(attach_volume(vm, volume_uid(2)));
    assert_eq!(overhead(&world), before.saturating_add(Bytes::mib(8)));
}

#[test]
fn plug_count_exceeds_count_reported_by_host() {
    let (mut world, _, vm, data) = world_with_volume();
    world.apply_ok(attach_volume(vm, data));
    // After a restore from an older backup, the host knows three more changes than the state.
    report_volumes(&mut world, vm, 4, &[data]);
    world.apply_ok(detach_volume(vm, data));
    report_volumes(&mut world, vm, 4, &[]);
    assert_eq!(volume(&world, data).holder, Some(vm), "the report was about another change");
    report_volumes(&mut world, vm, 5, &[]);
    assert_eq!(volume(&world, data).holder, None);
}

#[test]
fn volume_is_held_until_host_reports_it_detached() {
    let (mut world, host, vm, data) = world_with_volume();
    world.apply_ok(attach_volume(vm, data));
    assert_eq!((volume(&world, data).holder, volume(&world, data).host), (Some(vm), Some(host)));
    assert_eq!(world.cluster.booked_volume_bytes(host), Bytes::gib(1));
    report_volumes(&mut world, vm, 1, &[data]);
    let other = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    let in_use = Rejection::VolumeInUse { name: "data-1".into(), used_by: "vm-1".into() };
    assert_eq!(world.apply_rejected(attach_volume(other, data)), in_use);
    world.apply_ok(detach_volume(vm, data));
    // Neither a report from before the change, nor one that the guest still has the volume, releases it.
    report_volumes(&mut world, vm, 1, &[]);
    report_volumes(&mut world, vm, 2, &[data]);
    assert_eq!(world.apply_rejected(attach_volume(other, data)), in_use);
    report_volumes(&mut world, vm, 2, &[]);
    world.apply_ok(attach_volume(other, data));
}

#[test]
fn detaching_volume_can_be_attached_again() {
    let (mut world, _, vm, data) = world_with_volume();
    world.apply_ok(attach_volume(vm, data));
    world.apply_ok(detach_volume(vm, data));
    world.apply_ok(attach_volume(vm, data));
    assert!(world.current_vm(vm).detaching.is_empty());
    report_volumes(&mut world, vm, 3, &[data]);
    assert_eq!(volume(&world, data).holder, Some(vm));
}

#[test]
fn volume_keeps_its_vms_on_its_host() {
    let (mut world, _, vm, data) = world_with_volume();
    world.apply_ok(attach_volume(vm, data));
    world.apply_ok(detach_volume(vm, data));
    report_volumes(&mut world, vm, 2, &[]);
    let other = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    world.apply_ok(attach_volume(other, data));
    let elsewhere = berth_model::testing::host_uid(2);
    let resources = world.resources_on_host(other, elsewhere, [0], 0);
    let refused = world.apply_rejected(world.assign_command(other, elsewhere, resources)).to_string();
    assert!(refused.contains("does not have volume data-1, which is stored on host h1"), "{refused}");
}

#[test]
fn deleting_vm_keeps_its_volumes() {
    let (mut world, host, vm, data) = world_with_volume();
    world.apply_ok(attach_volume(vm, data));
    world.apply_ok(delete_vm_command(vm));
    assert!(matches!(world.apply_rejected(delete_volume(data)), Rejection::VolumeInUse { .. }));
    let stamp = Stamp { epoch: world.current_assignment(vm).epoch, ..Stamp::default() };
    let gone = |uid, stamp| {
        report_host_command(1, Report { number: 2, vms: vec![(uid, VmReport::Gone(stamp))], ..Report::default() })
    };
    world.apply_ok(gone(vm, stamp));
    assert_eq!(volume(&world, data).holder, None);
    world.apply_ok(delete_volume(data));
    assert!(world.cluster.volumes.is_empty());
    let eviction = world.cluster.hosts[&host].evictions[0].clone();
    assert!(eviction.is_for_volume() && eviction.with_disk);
    world.apply_ok(gone(eviction.vm, eviction.stamp));
    assert!(world.cluster.hosts[&host].evictions.is_empty());
}

#[test]
fn pool_is_not_overbooked_in_cluster_version_1() {
    let (mut world, host, vm, data) = world_with_volume();
    world.cluster.info.as_mut().unwrap().version = 1;
    let mut small = MachineShape::with_cores(4).inventory();
    small.pool = StoragePool::with_rounded_free(Bytes::gib(2), Bytes::gib(2));
    world.apply_ok(report_host_command(1, full_report(small)));
    world.apply_ok(create_volume_command(2, Bytes::mib(1025)));
    world.apply_ok(attach_volume(vm, data));
    let refused = world.apply_rejected(attach_volume(vm, volume_uid(2))).to_string();
    assert!(refused.contains("needs 1025MiB for volumes, has 1GiB of 2GiB"), "{refused}");
    let grow =
        |size| Body::UpdateVolume { volume: data, size: Some(size), limits: None, expect: Precondition::default() };
    assert!(matches!(world.apply_rejected(grow(Bytes::gib(3))), Rejection::VolumeOperationRejected { .. }));
    assert!(
        matches!(world.apply_rejected(grow(Bytes::mib(1))), Rejection::VolumeOperationRejected { .. }),
        "a disk does not shrink"
    );
    world.apply_ok(grow(Bytes::gib(2)));
    assert_eq!(world.cluster.booked_volume_bytes(host), Bytes::gib(2));
    assert_eq!(world.current_vm(vm).spec.disks[0].spec.size, Bytes::gib(2), "the spec for its host is updated");
}

#[test]
fn evicted_vm_keeps_its_volume_locked() {
    let (mut world, host, vm, data) = world_with_volume();
    world.apply_ok(attach_volume(vm, data));
    world.apply_ok(Body::SetLiveness { host, liveness: Liveness::Lost });
    world.apply_ok(Body::ConfirmDead { host, expect: Precondition::default() });
    world.apply_ok(detach_volume(vm, data));
    assert_eq!(volume(&world, data).holder, None);
    // The host removes the file after the VM, when it returns.
    world.clone().apply_ok(delete_volume(data));
    let other = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    world.apply_ok(attach_volume(other, data));
    world.apply_ok(Body::SetLiveness { host, liveness: Liveness::Alive });
    let resources = world.resources_on_host(other, host, [1], 0);
    let refused = world.apply_rejected(world.assign_command(other, host, resources)).to_string();
    assert!(refused.contains("may still run a VM of an ended placement that writes to volume data-1"), "{refused}");
}

#[test]
fn disk_beyond_free_ports_is_rejected() {
    let (mut world, _, vm, _) = world_with_volume();
    let ports = berth_model::vm::budget::free_pcie_ports(Bytes::mib(64));
    for number in 10..10 + ports {
        world.apply_ok(create_volume_command(number, Bytes::mib(1)));
        world.apply_ok(attach_volume(vm, volume_uid(u128::from(number))));
    }
    assert!(matches!(world.apply_rejected(attach_volume(vm, volume_uid(1))), Rejection::InvalidVmState { .. }));
}

#[test]
fn new_vm_takes_volumes_as_stored() {
    let (mut world, _, vm, data) = world_with_volume();
    let disk = Disk {
        serial: None,
        volume: data,
        name: name("called-otherwise"),
        bus: DiskBus::Scsi,
        read_only: false,
        spec: berth_model::testing::empty_volume_spec(Bytes::gib(9)),
    };
    let spec =
        |disks: &[&Disk]| VmSpec { disks: disks.iter().copied().cloned().collect(), ..vm_spec(1, Bytes::mib(64)) };
    let twice = crate::testing::create_vm_command(2, spec(&[&disk, &disk]));
    assert!(matches!(world.apply_rejected(twice), Rejection::VolumeInUse { .. }));
    world.apply_ok(crate::testing::create_vm_command(2, spec(&[&disk])));
    let disk = &world.current_vm(vm_uid(2)).spec.disks[0];
    assert_eq!((disk.name.as_str(), disk.spec.size), ("data-1", Bytes::gib(1)));
    assert!(matches!(world.apply_rejected(attach_volume(vm, data)), Rejection::VolumeInUse { .. }));
    assert!(volume(&world, data).meta.created_at >= NOW);
}

#[test]
fn orphan_does_not_take_volume_of_another_host() {
    let (mut world, disk_host, vm, data) = world_with_volume();
    world.apply_ok(attach_volume(vm, data));
    let disk = world.current_vm(vm).spec.disks[0].clone();
    world.apply_ok(detach_volume(vm, data));
    report_volumes(&mut world, vm, 2, &[]);
    let (host, lost) = (berth_model::testing::host_uid(2), vm_uid(7));
    let (inventory, spec) = (MachineShape::with_cores(4).inventory(), vm_spec(2, Bytes::mib(64)));
    let placement = super::orphans::orphan_placement(berth_model::testing::resources(&inventory, &spec, [2, 3], 0));
    let orphan = Orphan::new(lost, "default/lost".into(), true);
    world.apply_ok(report_host_command(2, Report { number: 2, orphans: Some(vec![orphan]), ..Report::default() }));
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![PlacedVm { disks: vec![disk], ..placement }] });
    let expect = Precondition::default();
    assert!(matches!(
        world.apply_rejected(Body::AdoptOrphan { host, vm: lost, expect }),
        Rejection::VolumeOperationRejected { .. }
    ));
    world.apply_ok(Body::RemoveOrphan { host, vm: lost, expect });
    assert_eq!((volume(&world, data).holder, volume(&world, data).host), (None, Some(disk_host)));
    assert_eq!(crate::invariants::check_invariants(&world.cluster), Vec::<String>::new());
}
