//! Orphans: what is stored about them, and how they are adopted or removed.

use berth_model::failover::Protection;
use berth_model::host::{Liveness, Orphan};
use berth_model::network::{MacAddress, NicAddress};
use berth_model::session::{DesiredNic, PlacedVm, Report, VmReport};
use berth_model::testing::{self, MachineShape, digest, full_report, host_network, host_uid, name, vm_spec, vm_uid};
use berth_model::vm::{Guest, GuestDns, Machine, NicSpec, Performance, Resources, RunStrategy, Tuning, VmSpec};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, Epoch, HostUid, Incarnation, Name, Stamp, VmUid, VolumeUid};

use crate::command::{Body, Precondition};
use crate::ledger::Shortage;
use crate::outcome::{Outcome, Rejection};
use crate::storage::{SnapshotSource, StorageCommand};
use crate::testing::drain::{report_orphan_command, start_drain};
use crate::testing::storage::create_snapshot;
use crate::testing::{World, create_vm_command, delete_vm_command, report_host_command};

const ORPHAN_VM_NUMBER: u128 = 7;

fn orphan_vm_uid() -> VmUid {
    vm_uid(ORPHAN_VM_NUMBER)
}

pub(super) fn orphan_placement(resources: Resources) -> PlacedVm {
    PlacedVm {
        vm: orphan_vm_uid(),
        project: Name::default_project(),
        name: name("lost"),
        cpus: 2,
        memory: Bytes::mib(64),
        performance: Performance::High,
        tuning: Tuning::of(Performance::High),
        guest: Guest::defaults(),
        devices: Vec::new(),
        image_name: name("tiny"),
        image: digest(1),
        disk_size: testing::IMAGE_SIZE,
        disks: Vec::new(),
        run: RunStrategy::Always,
        resources,
        restart_count: 4,
        nics: vec![nic_in_unknown_network()],
        dns: GuestDns::default(),
        machine: Machine::default(),
    }
}

/// A NIC in a network that the cluster does not know, because it was created after the backup.
fn nic_in_unknown_network() -> DesiredNic {
    let network = host_network(0);
    let v4 = "10.128.0.77".parse().unwrap();
    let address = NicAddress { mac: MacAddress([0x52, 0x54, 0, 0, 0, 77]), v4, v6: network.spec.v6_address_for(v4) };
    DesiredNic { index: 2, address, network, options: berth_model::network::NicOptions::default() }
}

pub(super) fn orphan() -> Orphan {
    Orphan::new(orphan_vm_uid(), "default/lost".into(), true)
}

/// A host with one orphan on the threads 2 and 3, and its stored placement.
fn world_with_orphan() -> (World, HostUid) {
    let mut world = World::new();
    let inventory = MachineShape::with_cores(8).inventory();
    let resources = testing::resources(&inventory, &vm_spec(2, Bytes::mib(64)), [2, 3], 0);
    world.apply_ok(report_host_command(1, Report { orphans: Some(vec![orphan()]), ..full_report(inventory) }));
    let host = host_uid(1);
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![orphan_placement(resources)] });
    (world, host)
}

#[test]
fn restore_clears_orphan_placements() {
    let (world, _) = world_with_orphan();
    assert!(!world.cluster.orphan_placements.is_empty());
    let renewed = crate::restore::start_next_incarnation(&world.cluster, world.now, 0, berth_model::Incarnation(0));
    assert!(renewed.orphan_placements.is_empty());
    assert_eq!(crate::invariants::check_invariants(&renewed), Vec::<String>::new());
}

fn adopt_orphan(host: HostUid) -> Body {
    Body::AdoptOrphan { host, vm: orphan_vm_uid(), expect: Precondition::default() }
}

fn remove_orphan(host: HostUid) -> Body {
    Body::RemoveOrphan { host, vm: orphan_vm_uid(), expect: Precondition::default() }
}

#[test]
fn adopting_or_removing_orphan_ends_its_eviction() {
    for decide in [adopt_orphan, remove_orphan] {
        let (mut world, host) = world_with_orphan();
        world.apply_ok(adopt_orphan(host));
        world.set_liveness(host, Liveness::Lost);
        world.apply_ok(Body::ConfirmDead { host, expect: Precondition::default() });
        assert_eq!(world.cluster.hosts[&host].evictions.len(), 1, "the host still lists the orphan");
        if decide(host).name() == "RemoveOrphan" {
            world.apply_ok(delete_vm_command(orphan_vm_uid()));
        } else {
            let inventory = MachineShape::with_cores(8).inventory();
            let resources = testing::resources(&inventory, &vm_spec(2, Bytes::mib(64)), [2, 3], 0);
            world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![orphan_placement(resources)] });
        }
        world.apply_ok(decide(host));
        assert!(world.cluster.hosts[&host].evictions.is_empty());
        assert_eq!(crate::invariants::check_invariants(&world.cluster), Vec::<String>::new());
    }
}

#[test]
fn adopted_orphan_that_starts_ends_the_drain_of_its_host() {
    let (mut world, host) = (World::with_migrating_hosts(), host_uid(1));
    let inventory = &world.cluster.hosts[&host].inventory;
    let resources = testing::resources(inventory, &vm_spec(2, Bytes::mib(64)), [2, 3], 0);
    world.apply_ok(report_orphan_command(1, orphan_vm_uid(), false));
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![orphan_placement(resources)] });
    world.apply_ok(start_drain(1));
    assert!(world.cluster.is_drained(host));
    world.apply_ok(adopt_orphan(host));
    assert!(!world.cluster.is_drained(host));
}

#[test]
fn orphan_resources_are_not_booked() {
    let (mut world, host) = world_with_orphan();
    let vm = world.add_vm(1, vm_spec(2, Bytes::mib(64)));
    let taken = world.assign_command(vm, host, world.resources_on_host(vm, host, [3, 4], 0));
    let by = orphan_vm_uid();
    let thread = berth_model::host::ThreadId(3);
    assert_eq!(world.apply_rejected(taken), Rejection::DoesNotFit(Shortage::ThreadTaken { thread, by }));
    world.assign(vm, host, [4, 5], 0);
    // The host no longer lists the orphan, so its resources are free.
    world.apply_ok(report_host_command(1, Report { orphans: Some(Vec::new()), ..Report::default() }));
    assert!(world.cluster.orphan_placements.is_empty());
    let other = world.add_vm(2, vm_spec(2, Bytes::mib(64)));
    world.assign(other, host, [2, 3], 0);
}

#[test]
fn adopted_orphan_becomes_placed_vm() {
    let (mut world, host) = world_with_orphan();
    let revision = world.apply_ok(adopt_orphan(host));
    let vm = world.current_vm(orphan_vm_uid()).clone();
    let assignment = vm.assignment.clone().unwrap();
    assert_eq!((assignment.host, assignment.epoch), (host, Epoch(revision.0)));
    assert_eq!(assignment.resources.vcpus, [2, 3].map(berth_model::host::ThreadId));
    assert_eq!((vm.meta.name, vm.restart_count, vm.spec.run, vm.spec.cpus), (name("lost"), 4, RunStrategy::Always, 2));
    assert!(world.cluster.orphan_placements.is_empty(), "its resources are booked now");
    // Until the host stops reporting the orphan, a repeated adoption changes nothing, and a removal is rejected.
    assert_eq!(world.apply(adopt_orphan(host)), Ok(Outcome::Vm(orphan_vm_uid())));
    assert_eq!(world.cluster.revision, revision);
    assert_eq!(
        world.apply_rejected(remove_orphan(host)),
        Rejection::OrphanVmExists { vm: orphan_vm_uid(), name: "lost".into() }
    );
    // A delayed report still lists the orphan. Its resources are not booked twice.
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![orphan_placement(assignment.resources)] });
    assert!(world.cluster.orphan_placements.is_empty());
}

#[test]
fn orphan_of_waiting_vm_is_adopted_in_place() {
    let (mut world, host) = world_with_orphan();
    world.apply_ok(crate::testing::create_vm_command(
        u32::try_from(ORPHAN_VM_NUMBER).unwrap(),
        vm_spec(2, Bytes::mib(64)),
    ));
    world.apply_ok(adopt_orphan(host));
    let vm = world.current_vm(orphan_vm_uid());
    assert_eq!((vm.meta.name.as_str(), vm.restart_count), ("vm-7", 4));
    assert!(vm.assignment.is_some() && world.cluster.waiting_vms().next().is_none());
}

#[test]
fn orphan_is_not_adopted_onto_the_disk_of_another_host() {
    let (mut world, host) = (World::with_pools(), host_uid(1));
    let vm = world.add_vm(u32::try_from(ORPHAN_VM_NUMBER).unwrap(), vm_spec(2, Bytes::mib(64)));
    world.assign(vm, host_uid(2), [2, 3], 0);
    world.confirm_dead(2);
    let resources = world.resources_on_host(vm, host, [2, 3], 0);
    world.apply_ok(report_host_command(1, Report { number: 2, orphans: Some(vec![orphan()]), ..Report::default() }));
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![orphan_placement(resources)] });
    let refusal = world.apply_rejected(adopt_orphan(host)).to_string();
    assert!(refusal.contains("vm/vm-7") && refusal.contains("h2"), "{refusal}");
}

#[test]
fn conflicting_or_unknown_orphan_is_not_adopted() {
    let (world, host) = world_with_orphan();
    let mut named = world.clone();
    named.apply_ok(Body::CreateVm {
        uid: vm_uid(1),
        project: Name::default_project(),
        name: name("lost"),
        labels: std::collections::BTreeMap::new(),
        annotations: std::collections::BTreeMap::new(),
        spec: Box::new(vm_spec(1, Bytes::mib(64))),
    });
    assert_eq!(
        named.apply_rejected(adopt_orphan(host)),
        Rejection::NameTaken { kind: "VM".into(), name: "lost".into() }
    );

    let mut without_resources = world.clone();
    without_resources.apply_ok(report_host_command(1, Report { orphans: Some(Vec::new()), ..Report::default() }));
    assert_eq!(
        without_resources.apply_rejected(adopt_orphan(host)),
        Rejection::OrphanNotFound { host: "h1".into(), vm: orphan_vm_uid() }
    );
    without_resources.apply_ok(report_host_command(1, Report { orphans: Some(vec![orphan()]), ..Report::default() }));
    assert_eq!(
        without_resources.apply_rejected(adopt_orphan(host)),
        Rejection::OrphanResourcesUnknown { host: "h1".into(), vm: orphan_vm_uid() }
    );

    // A VM was placed on these threads before the host reported its orphan. The orphan keeps running, but is not
    // adopted.
    let mut taken = without_resources.clone();
    let vm = taken.add_vm(1, vm_spec(2, Bytes::mib(64)));
    let resources = taken.resources_on_host(vm, host, [3, 4], 0);
    taken.apply_ok(taken.assign_command(vm, host, resources));
    let occupied = taken.resources_on_host(vm, host, [2, 3], 0);
    taken.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![orphan_placement(occupied)] });
    let shortage = Shortage::ThreadTaken { thread: berth_model::host::ThreadId(3), by: vm };
    assert_eq!(taken.apply_rejected(adopt_orphan(host)), Rejection::DoesNotFit(shortage));

    let mut changed = world;
    let expect = Precondition { revision: Some(berth_model::Revision(1)) };
    let refused = changed.apply_rejected(Body::AdoptOrphan { host, vm: orphan_vm_uid(), expect });
    assert!(matches!(refused, Rejection::RevisionMismatch { .. }), "{refused}");
}

#[test]
fn removed_orphan_is_deleted_after_host_report() {
    for remembered in [true, false] {
        let (mut world, host) = world_with_orphan();
        if !remembered {
            world.apply_ok(report_host_command(1, Report { orphans: Some(Vec::new()), ..Report::default() }));
            world.apply_ok(report_host_command(1, Report { orphans: Some(vec![orphan()]), ..Report::default() }));
        }
        let revision = world.apply_ok(remove_orphan(host));
        let vm = world.current_vm(orphan_vm_uid());
        assert!(vm.meta.is_deleting() && vm.meta.name == name("lost"));
        assert_eq!(
            vm.assignment.as_ref().map(|assignment| (assignment.host, assignment.epoch)),
            Some((host, Epoch(revision.0)))
        );
        assert_eq!(
            world.apply(remove_orphan(host)),
            Ok(Outcome::Vm(orphan_vm_uid())),
            "a repeated request changes nothing"
        );
        assert_eq!(
            world.apply_rejected(adopt_orphan(host)),
            Rejection::OrphanVmExists { vm: orphan_vm_uid(), name: "lost".into() }
        );
        let stamp = Stamp { incarnation: Incarnation(0), epoch: Epoch(revision.0) };
        let gone = Report { vms: vec![(orphan_vm_uid(), VmReport::Gone(stamp))], ..Report::default() };
        world.apply_ok(report_host_command(1, Report { orphans: Some(Vec::new()), ..gone }));
        assert!(world.cluster.vms.is_empty() && world.cluster.bookings(host).is_none());
    }
}

#[test]
fn orphan_of_vm_placed_elsewhere_can_only_be_removed() {
    let (mut world, host) = world_with_orphan();
    let elsewhere = world.add_host(2, MachineShape::with_cores(8).inventory());
    // As after a restore from a backup in which the VM is on another host.
    world.apply_ok(report_host_command(1, Report { orphans: Some(Vec::new()), ..Report::default() }));
    let vm = world.add_vm(u32::try_from(ORPHAN_VM_NUMBER).unwrap(), vm_spec(2, Bytes::mib(64)));
    let epoch = world.assign(vm, elsewhere, [2, 3], 0);
    world.apply_ok(report_host_command(1, Report { orphans: Some(vec![orphan()]), ..Report::default() }));
    assert!(matches!(world.apply_rejected(adopt_orphan(host)), Rejection::OrphanVmExists { .. }));
    world.apply_ok(remove_orphan(host));
    let [eviction] = &world.cluster.hosts[&host].evictions[..] else { panic!("there must be one eviction") };
    assert!(eviction.with_disk && eviction.stamp.epoch > epoch);
    assert_eq!(crate::invariants::check_invariants(&world.cluster), Vec::<String>::new());
    let (stamp, revision) = (eviction.stamp, world.cluster.revision);
    assert_eq!(world.apply(remove_orphan(host)), Ok(Outcome::Vm(vm)), "a repeated request changes nothing");
    assert_eq!(world.cluster.revision, revision);
    let gone = Report { vms: vec![(vm, VmReport::Gone(stamp))], orphans: Some(Vec::new()), ..Report::default() };
    world.apply_ok(report_host_command(1, gone));
    assert!(world.cluster.hosts[&host].evictions.is_empty());
    assert_eq!(world.current_assignment(vm).host, elsewhere);
}

/// A VM of host 1 is deleted while host 2 has it as an orphan, which has grown its boot disk.
fn delete_vm_with_orphan(version: u32, pool: &str) -> World {
    let (mut world, host) = (World::with_pools_at(version), host_uid(2));
    let vm = world.add_protected_vm(u32::try_from(ORPHAN_VM_NUMBER).unwrap(), Protection::Off, pool, 1);
    let resources = testing::resources(&world.cluster.hosts[&host].inventory, &vm_spec(2, Bytes::mib(64)), [2, 3], 0);
    let placement = PlacedVm { disk_size: Bytes::gib(2), ..orphan_placement(resources) };
    world.apply_ok(report_orphan_command(2, vm, true));
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![placement] });
    world.apply_ok(delete_vm_command(vm));
    report_deleted_vm_gone(&mut world, 1);
    world
}

fn report_deleted_vm_gone(world: &mut World, host: u32) {
    let epoch = world.current_vm(orphan_vm_uid()).assignment.as_ref().unwrap().epoch;
    let gone = VmReport::Gone(Stamp { incarnation: Incarnation(0), epoch });
    world.apply_ok(report_host_command(host, Report { vms: vec![(orphan_vm_uid(), gone)], ..Report::default() }));
    assert!(world.cluster.vms.is_empty());
}

fn boot_disk_uid() -> VolumeUid {
    VolumeUid(orphan_vm_uid().0)
}

fn is_boot_disk_removed(world: &World) -> bool {
    let has_removal = world.cluster.running_jobs().any(|job| job.deleted_file().is_some());
    assert_ne!(has_removal, world.cluster.volumes.contains_key(&boot_disk_uid()));
    has_removal
}

#[test]
fn orphan_of_deleted_vm_is_adopted_with_its_shared_boot_disk() {
    let mut world = delete_vm_with_orphan(4, "nfs");
    assert!(!is_boot_disk_removed(&world));
    world.apply_rejected(Body::DeleteVolume { volume: boot_disk_uid(), expect: Precondition::default() });
    world.apply_ok(adopt_orphan(host_uid(2)));
    let boot_disk = &world.cluster.volumes[&boot_disk_uid()];
    assert!(boot_disk.is_boot_disk());
    assert_eq!(*boot_disk.storage.pool_name(), name("nfs"));
    assert_eq!(crate::invariants::check_invariants(&world.cluster), Vec::<String>::new());
}

#[test]
fn shared_boot_disk_of_deleted_vm_goes_with_its_orphan_unless_protected() {
    for is_protected in [false, true] {
        let mut world = delete_vm_with_orphan(4, "nfs");
        let (volume, expect) = (boot_disk_uid(), Precondition::default());
        world.apply_ok(StorageCommand::ProtectVolume { volume, is_protected, expect }.into());
        world.apply_ok(remove_orphan(host_uid(2)));
        report_deleted_vm_gone(&mut world, 2);
        assert_eq!(is_boot_disk_removed(&world), !is_protected);
    }
}

#[test]
fn orphan_does_not_take_its_kept_boot_disk_from_another_vm() {
    let mut world = delete_vm_with_orphan(4, "nfs");
    let (vm, volume, expect) = (vm_uid(1), boot_disk_uid(), Precondition::default());
    world.apply_ok(create_vm_command(1, VmSpec { run: RunStrategy::Halted, ..vm_spec(1, Bytes::mib(64)) }));
    world.apply_ok(Body::AttachDisk { vm, volume, bus: DiskBus::Virtio, read_only: false, serial: None, expect });
    for command in [adopt_orphan(host_uid(2)), remove_orphan(host_uid(2))] {
        let refusal = world.apply_rejected(command);
        assert!(matches!(refusal, Rejection::VolumeInUse { .. }), "{refusal}");
    }
}

#[test]
fn orphan_waits_for_a_job_of_its_kept_boot_disk() {
    let mut world = delete_vm_with_orphan(4, "nfs");
    world.apply_ok(report_host_command(2, Report { orphans: Some(Vec::new()), ..Report::default() }));
    world.apply_ok(create_snapshot("copy", SnapshotSource::Volume(boot_disk_uid()), None));
    world.apply_ok(report_orphan_command(2, orphan_vm_uid(), true));
    world.apply_rejected(remove_orphan(host_uid(2)));
    world.finish_jobs(true);
    world.apply_ok(remove_orphan(host_uid(2)));
}

#[test]
fn kept_boot_disk_is_not_deleted_under_an_orphan_without_placement() {
    let mut world = delete_vm_with_orphan(4, "nfs");
    let no_orphans = || report_host_command(2, Report { orphans: Some(Vec::new()), ..Report::default() });
    let delete = || Body::DeleteVolume { volume: boot_disk_uid(), expect: Precondition::default() };
    world.apply_ok(no_orphans());
    world.apply_ok(report_orphan_command(2, orphan_vm_uid(), true));
    assert!(world.cluster.orphan_placements.is_empty());
    let refusal = world.apply_rejected(delete()).to_string();
    assert!(refusal.contains("the boot disk of an orphan"), "{refusal}");
    world.apply_ok(no_orphans());
    world.apply_ok(delete());
}

#[test]
fn shared_boot_disk_outlives_its_vm_until_all_hosts_have_reported() {
    for has_reported in [false, true] {
        let mut world = World::with_pools();
        let vm = world.add_protected_vm(u32::try_from(ORPHAN_VM_NUMBER).unwrap(), Protection::Off, "nfs", 1);
        world.cluster = crate::restore::start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
        world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: Precondition::default() });
        if has_reported {
            world.apply_ok(report_host_command(2, full_report(MachineShape::with_cores(8).inventory())));
        }
        world.apply_ok(delete_vm_command(vm));
        assert_eq!(is_boot_disk_removed(&world), has_reported);
    }
}

#[test]
fn orphan_keeps_no_local_boot_disk_and_none_before_version_4() {
    assert!(is_boot_disk_removed(&delete_vm_with_orphan(4, "fast")));
    assert!(is_boot_disk_removed(&delete_vm_with_orphan(3, "nfs")));
}

#[test]
fn removed_orphan_with_taken_name_is_named_by_uid() {
    let (mut world, host) = world_with_orphan();
    world.apply_ok(Body::CreateVm {
        uid: vm_uid(1),
        project: Name::default_project(),
        name: name("lost"),
        labels: std::collections::BTreeMap::new(),
        annotations: std::collections::BTreeMap::new(),
        spec: Box::new(vm_spec(1, Bytes::mib(64))),
    });
    world.apply_ok(remove_orphan(host));
    assert_eq!(world.current_vm(orphan_vm_uid()).meta.name.to_string(), orphan_vm_uid().to_string());

    let (mut world, host) = world_with_orphan();
    world.apply_ok(crate::testing::create_vm_command(
        u32::try_from(ORPHAN_VM_NUMBER).unwrap(),
        vm_spec(2, Bytes::mib(64)),
    ));
    assert_eq!(
        world.apply_rejected(remove_orphan(host)),
        Rejection::OrphanVmExists { vm: orphan_vm_uid(), name: "vm-7".into() }
    );
    world.apply_ok(delete_vm_command(orphan_vm_uid()));
    world.apply_ok(remove_orphan(host));
}

#[test]
fn adopted_vm_keeps_free_nic_addresses() {
    let adopt = |host| Body::AdoptOrphan { host, vm: orphan_vm_uid(), expect: Precondition::default() };
    // The default network is created again, and the guest keeps its MAC address.
    let (mut world, host) = world_with_orphan();
    world.apply_ok(adopt(host));
    let vm = world.current_vm(orphan_vm_uid());
    assert_eq!((vm.spec.nics.len(), vm.nics[0].address.mac), (1, nic_in_unknown_network().address.mac));

    // If the network exists and the address is free, nothing changes.
    let (mut world, host) = world_with_orphan();
    let own = VmSpec { nics: vec![NicSpec::in_default_network()], ..vm_spec(1, Bytes::mib(64)) };
    let first = world.add_vm(1, own.clone());
    let v6 = world.cluster.networks.values().next().unwrap().spec.v6_address_for(nic_in_unknown_network().address.v4);
    let mut placement = world.cluster.orphan_placements[&(host, orphan_vm_uid())].as_ref().clone();
    placement.nics[0].address.v6 = v6;
    world.apply_ok(Body::NoteHoldings { host, orphan_placements: vec![placement] });
    world.apply_ok(adopt(host));
    let adopted = world.current_vm(orphan_vm_uid()).nics[0];
    assert_eq!(
        (adopted.address.v4, adopted.address.mac, adopted.index),
        (nic_in_unknown_network().address.v4, nic_in_unknown_network().address.mac, 2)
    );
    assert_eq!(adopted.network, world.current_vm(first).nics[0].network);
}
