//! Boot disks on dead hosts, and copies that follow their first VM.

use berth_model::host::{Liveness, Orphan};
use berth_model::mobility::MigrationState;
use berth_model::session::Report;
use berth_model::storage::{DiskFile, VolumeRole};
use berth_model::testing::{host_uid, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{RunStrategy, StopReason, VmSpec};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, VmUid, VolumeUid};

use crate::storage::{StorageCommand, VolumeContent};
use crate::testing::storage::create_volume_in;
use crate::testing::{World, delete_vm_command, report_host_command};
use crate::{Body, Precondition};

const ANY: Precondition = Precondition { revision: None };

fn spec(run: RunStrategy) -> VmSpec {
    VmSpec { run, ..vm_spec(1, Bytes::mib(64)) }
}

fn assign(world: &World, vm: VmUid, host: u128) -> Body {
    world.assign_command(vm, host_uid(host), world.resources_on_host(vm, host_uid(host), [3], 0))
}

fn boot_file(world: &World, vm: VmUid) -> DiskFile {
    world.cluster.volume_file(&world.cluster.volume(VolumeUid(vm.0)).unwrap()).unwrap()
}

fn revive(world: &mut World, host: u32) {
    world.set_liveness(host_uid(host.into()), Liveness::Alive);
    world.finish_evictions(host);
}

#[test]
fn former_boot_disk_is_listed_until_its_vm_is_deleted() {
    for has_migrated in [false, true] {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, spec(RunStrategy::Always), if has_migrated { 2 } else { 1 });
        if has_migrated {
            world.migrate(vm, (2, 1), MigrationState::Done);
            world.finish_evictions(2);
            world.finish_jobs(true);
        }
        let old = boot_file(&world, vm);
        world.confirm_dead(1);
        assert_eq!(world.cluster.vms_with_disk_left_on(&world.cluster.hosts[&host_uid(1)]).count(), 1);
        world.apply_ok(assign(&world, vm, 2));
        let new = boot_file(&world, vm);
        assert!(new.id != old.id && new.is_created_on_use && new.host == Some(host_uid(2)));
        revive(&mut world, 1);
        let former = world.cluster.former_boot_disks(world.current_vm(vm));
        assert_eq!(
            former.iter().map(|volume| world.cluster.volume_file(volume)).collect::<Vec<_>>(),
            [Some(old.clone())]
        );
        assert_eq!(world.cluster.keeps_boot_disk(vm, host_uid(1)), !has_migrated);

        world.apply_ok(delete_vm_command(vm));
        world.confirm_dead(2);
        assert!(world.cluster.volumes.is_empty());
        assert!(world.cluster.running_jobs().any(|job| job.files().eq([&old])));
    }
}

#[test]
fn former_boot_disk_stays_for_the_orphan_that_boots_from_it() {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, spec(RunStrategy::Always), 1);
    let (old, host) = (boot_file(&world, vm), host_uid(1));
    world.confirm_dead(1);
    world.apply_ok(assign(&world, vm, 2));
    revive(&mut world, 1);
    let orphan = Orphan { boot_file: Some(old.id), ..Orphan::new(vm_uid(9), "default/new".into(), false) };
    world.apply_ok(report_host_command(1, Report { orphans: Some(vec![orphan]), ..Report::default() }));
    let refusal = world.apply_rejected(Body::RemoveOrphan { host, vm: vm_uid(9), expect: ANY }).to_string();
    assert!(refusal.contains("while its former VM exists"), "{refusal}");

    world.apply_ok(delete_vm_command(vm));
    world.confirm_dead(2);
    assert!(world.cluster.running_jobs().all(|job| !job.files().eq([&old])));
    revive(&mut world, 2);
    world.apply_ok(Body::RemoveOrphan { host, vm: vm_uid(9), expect: ANY });
    assert_eq!(boot_file(&world, vm_uid(9)).id, old.id);
}

#[test]
fn vm_that_was_placed_nowhere_returns_to_its_disk() {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, spec(RunStrategy::Always), 1);
    let old = boot_file(&world, vm);
    world.confirm_dead(1);
    revive(&mut world, 1);
    world.apply_rejected(assign(&world, vm, 2));
    world.apply_ok(assign(&world, vm, 1));
    assert_eq!(boot_file(&world, vm), old);
}

#[test]
fn protected_boot_disk_is_waited_for() {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, spec(RunStrategy::Always), 1);
    world.apply_ok(StorageCommand::ProtectVolume { volume: VolumeUid(vm.0), is_protected: true, expect: ANY }.into());
    world.confirm_dead(1);
    world.apply_rejected(assign(&world, vm, 2));
}

#[test]
fn volume_on_a_dead_host_is_deleted_without_waiting_for_it() {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, spec(RunStrategy::Once), 1);
    let volume = VolumeUid(vm.0);
    let protect = |is_protected| StorageCommand::ProtectVolume { volume, is_protected, expect: ANY }.into();
    world.apply_ok(protect(true));
    world.confirm_dead(1);
    world.apply_ok(delete_vm_command(vm));
    world.apply_ok(protect(false));
    world.apply_ok(Body::DeleteVolume { volume, expect: ANY });
    assert!(world.cluster.volumes.is_empty());
    let evictions = &world.cluster.hosts[&host_uid(1)].evictions;
    assert!(matches!(&evictions[..], [eviction] if eviction.vm == vm && eviction.with_disk));
    assert!(!world.cluster.keeps_boot_disk(vm, host_uid(1)));
}

#[test]
fn last_run_fails_with_its_host() {
    let ends = [RunStrategy::Once, RunStrategy::Manual, RunStrategy::RerunOnFailure, RunStrategy::Always].map(|run| {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, spec(run), 1);
        world.confirm_dead(1);
        let end = world.current_vm(vm).evicted_run;
        world.apply_ok(Body::StopVm { vm, force: false, expect: ANY });
        assert_eq!(world.current_vm(vm).evicted_run, None);
        end
    });
    assert_eq!(ends, [Some(StopReason::Unknown), Some(StopReason::Unknown), None, None]);
}

/// A VM that has volume 2, a copy on host 1, and is placed on host 2.
fn world_with_arriving_copy() -> (World, VmUid) {
    let mut world = World::with_pools();
    let attach = |vm, number| Body::AttachDisk {
        vm,
        volume: volume_uid(number),
        bus: DiskBus::Virtio,
        read_only: false,
        serial: None,
        expect: ANY,
    };
    let first = world.add_vm(1, spec(RunStrategy::Halted));
    world.assign(first, host_uid(1), [2], 0);
    world.apply_ok(create_volume_in(1, "local", VolumeContent::Spec));
    world.apply_ok(attach(first, 1));
    world.apply_ok(create_volume_in(2, "local", VolumeContent::Volume(volume_uid(1))));
    world.finish_jobs(true);
    let vm = world.add_vm(2, spec(RunStrategy::Once));
    world.apply_ok(attach(vm, 2));
    world.apply_ok(assign(&world, vm, 2));
    assert!(world.cluster.vm_storage(world.current_vm(vm)).job.is_some(), "the VM must wait");
    (world, vm)
}

#[test]
fn unused_copy_moves_to_the_host_of_its_vm() {
    let (mut world, _) = world_with_arriving_copy();
    world.finish_jobs(true);
    let copy = &world.cluster.volumes[&volume_uid(2)];
    assert_eq!((copy.host, copy.storage.role), (Some(host_uid(2)), VolumeRole::Plain));
}

#[test]
fn vm_goes_to_a_copy_that_cannot_be_moved() {
    let (mut world, vm) = world_with_arriving_copy();
    world.finish_jobs(false);
    world.finish_evictions(2);
    world.apply_rejected(assign(&world, vm, 2));
    world.apply_ok(assign(&world, vm, 1));
    assert_eq!(world.current_vm(vm).effective_run_strategy(), RunStrategy::Once);
}
