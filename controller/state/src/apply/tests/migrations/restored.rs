//! Migrations that a backup contains, and those that happened after it.

use berth_model::Incarnation;
use berth_model::host::Orphan;
use berth_model::session::PlacedVm;
use berth_model::testing::{MachineShape, resources};

use super::*;
use crate::apply::tests::orphans::orphan_placement;
use crate::invariants::check_invariants;
use crate::restore::start_next_incarnation;
use crate::storage::{PresentDisk, StorageCommand};
use crate::testing::migration::running;
use crate::testing::storage::move_volume;

fn restore(world: &mut World) {
    world.cluster = start_next_incarnation(&world.cluster, world.now, 0, Incarnation(0));
    assert_eq!(check_invariants(&world.cluster), Vec::<String>::new());
}

fn is_held(world: &World, vm: VmUid) -> bool {
    world.cluster.vm_storage(world.current_vm(vm)).job.is_some()
}

fn first_report(world: &mut World, host: u32, vms: Vec<(VmUid, VmReport)>, orphans: Vec<Orphan>) {
    let report = Report { vms, orphans: Some(orphans), ..full_report(migrating_inventory()) };
    world.apply_ok(report_host_command(host, report));
}

/// After the restore, host 1 does not know the VM any more, and host 2 runs it.
fn report_migrated(world: &mut World, vm: VmUid) {
    let never_started = observed(world.current_assignment(vm).epoch, DomainState::Stopped(StopReason::NeverStarted));
    assert!(is_held(world, vm));
    first_report(world, 1, vec![(vm, VmReport::Seen(never_started))], Vec::new());
    first_report(world, 3, Vec::new(), Vec::new());
    assert!(is_held(world, vm));
    first_report(world, 2, Vec::new(), vec![Orphan::new(vm, "default/vm-1".into(), true)]);
    let resources = resources(&migrating_inventory(), &world.current_vm(vm).spec, [4, 5], 0);
    let placement = PlacedVm { vm, nics: Vec::new(), restart_count: 0, ..orphan_placement(resources) };
    world.apply_ok(Body::NoteHoldings { host: host_uid(2), orphan_placements: vec![placement] });
    assert!(is_held(world, vm));
}

#[test]
fn restore_ends_migrations_and_removes_nothing() {
    for (state, expected, host) in [(Queued, Aborted, 1), (Copying, Aborted, 1), (Switched, Done, 2)] {
        let (mut world, vm) = migrating_vm(state);
        restore(&mut world);
        assert_eq!((world.migration(vm).state, world.current_assignment(vm).host), (expected, host_uid(host)));
        assert!(removed_files(&world).is_empty());
        assert!(world.cluster.hosts.values().all(|host| host.evictions.is_empty()));
    }
}

#[test]
fn vm_that_migrated_since_backup_is_adopted_there() {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, vm_spec(2, Bytes::mib(64)), 1);
    world.apply_ok(move_volume("share", VolumeUid(vm.0), "nfs"));
    world.finish_jobs(true);
    restore(&mut world);
    report_migrated(&mut world, vm);
    world.apply_ok(Body::AdoptOrphan { host: host_uid(2), vm, expect: ANY });
    assert_eq!(world.current_assignment(vm).host, host_uid(2));
    assert!(!is_held(&world, vm));
    assert!(!world.cluster.hosts[&host_uid(1)].evictions[0].with_disk);
}

#[test]
fn stopped_orphan_is_adopted_only_when_the_former_host_has_removed_its_vm() {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, vm_spec(2, Bytes::mib(64)), 1);
    world.apply_ok(move_volume("share", VolumeUid(vm.0), "nfs"));
    world.finish_jobs(true);
    restore(&mut world);
    report_migrated(&mut world, vm);
    first_report(&mut world, 2, Vec::new(), vec![Orphan::new(vm, "default/vm-1".into(), false)]);
    let disk = PresentDisk {
        volume: VolumeUid(vm.0),
        expect: ANY,
        pool: name("nfs"),
        host: None,
        id: volume_uid(9).0,
        device: None,
        is_standalone: true,
        provenance: None,
        tree: None,
        needed_backup: None,
    };
    world.apply_ok(StorageCommand::AdoptDisks { disks: vec![disk] }.into());

    let adopt = || Body::AdoptOrphan { host: host_uid(2), vm, expect: ANY };
    assert_rejected(&mut world, adopt(), "because of host");
    let stamp = world.cluster.hosts[&host_uid(1)].evictions[0].stamp;
    first_report(&mut world, 1, vec![(vm, VmReport::Gone(stamp))], Vec::new());
    world.apply_ok(adopt());
}

#[test]
fn migrated_vm_with_local_disks_waits_for_them() {
    let (mut world, vm) = running_vm();
    restore(&mut world);
    report_migrated(&mut world, vm);
    assert_rejected(&mut world, Body::AdoptOrphan { host: host_uid(2), vm, expect: ANY }, "existing VM");
}

#[test]
fn vm_that_did_not_migrate_is_not_held() {
    let (mut world, vm) = running_vm();
    restore(&mut world);
    let mut known = world.clone();
    first_report(&mut known, 1, vec![(vm, VmReport::Seen(running(world.current_vm(vm))))], Vec::new());
    assert!(is_held(&known, vm), "its shared volume may have passed to another VM");
    known.report_volumes(1, vm, &world.current_vm(vm).all_volumes().collect::<Vec<_>>());
    assert!(!is_held(&known, vm), "its host has run it");

    first_report(&mut world, 1, Vec::new(), Vec::new());
    first_report(&mut world, 2, Vec::new(), Vec::new());
    assert!(is_held(&world, vm));
    world.confirm_dead(3);
    assert!(!is_held(&world, vm), "no other host has it");
}

#[test]
fn vm_is_held_although_its_host_remembers_a_run() {
    let (mut world, vm) = running_vm();
    restore(&mut world);
    let released = observed(world.current_assignment(vm).epoch, DomainState::Stopped(StopReason::Unknown));
    first_report(&mut world, 1, vec![(vm, VmReport::Seen(released))], Vec::new());
    assert!(is_held(&world, vm));
}

#[test]
fn vm_is_held_until_its_removed_orphan_is_gone() {
    let (mut world, vm) = running_vm();
    restore(&mut world);
    report_migrated(&mut world, vm);
    world.apply_ok(Body::RemoveOrphan { host: host_uid(2), vm, expect: ANY });
    first_report(&mut world, 2, Vec::new(), Vec::new());
    assert!(is_held(&world, vm));
    let gone = VmReport::Gone(world.cluster.hosts[&host_uid(2)].evictions[0].stamp);
    first_report(&mut world, 2, vec![(vm, gone)], Vec::new());
    assert!(!is_held(&world, vm));
}

#[test]
fn hosts_that_cannot_migrate_hold_no_vm() {
    let mut world = World::new();
    let [host, _] = [1, 2].map(|number| world.add_host(number, MachineShape::with_cores(8).inventory()));
    let vm = world.add_vm(1, vm_spec(1, Bytes::mib(64)));
    world.assign(vm, host, [2], 0);
    restore(&mut world);
    assert!(!is_held(&world, vm));
}
