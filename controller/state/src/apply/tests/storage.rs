//! Pools, classes, snapshots and jobs.

use berth_model::host::Liveness;
use berth_model::project::QuotaResource;
use berth_model::session::{Report, VmReport};
use berth_model::storage::{ImageImport, ImageSource, JobAction, JobResult, StorageClassSpec};
use berth_model::testing::{cluster_id, host_uid, name, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{DomainState, RunStrategy, StopReason, VmSpec};
use berth_model::volume::{DiskBus, IoLimits};
use berth_model::{Bytes, Name, Stamp, VmUid, VolumeUid};

use crate::storage::{BootContent, BootDisk, NewObject, SnapshotSource, StorageCommand, VolumeContent};
use crate::testing::storage::{POOL_CAPACITY, create_snapshot, create_volume_in, finish_job, move_volume, new_object};
use crate::testing::{World, delete_vm_command, report_host_command};
use crate::{Body, Precondition, Rejection};

const ANY: Precondition = Precondition { revision: None };

fn attach(vm: VmUid, volume: VolumeUid) -> Body {
    Body::AttachDisk { vm, volume, bus: DiskBus::Virtio, read_only: false, serial: None, expect: ANY }
}

fn halted_spec() -> VmSpec {
    VmSpec { run: RunStrategy::Halted, ..vm_spec(1, Bytes::mib(64)) }
}

/// A stopped VM on host 1, with volume 1 in this pool.
fn world_with_vm(pool: &str) -> (World, VmUid, VolumeUid) {
    let mut world = World::with_pools();
    let vm = world.add_vm(1, halted_spec());
    world.assign(vm, host_uid(1), [2], 0);
    world.apply_ok(create_volume_in(1, pool, VolumeContent::Spec));
    world.apply_ok(attach(vm, volume_uid(1)));
    world.report_vm_state(1, vm, DomainState::Stopped(StopReason::NeverStarted));
    (world, vm, volume_uid(1))
}

#[track_caller]
fn assert_rejected(world: &mut World, body: impl Into<Body>, reason: &str) {
    let message = world.apply_rejected(body.into()).to_string();
    assert!(message.contains(reason), "{message}");
}

fn assign_to(world: &World, vm: VmUid, host: u128) -> Body {
    world.assign_command(vm, host_uid(host), world.resources_on_host(vm, host_uid(host), [3], 0))
}

fn report_gone(world: &mut World, vm: VmUid, stamp: Stamp) {
    let vms = vec![(vm, VmReport::Gone(stamp))];
    world.apply_ok(report_host_command(1, Report { number: 2, vms, ..Report::default() }));
}

fn confirm_dead(world: &mut World, host: u128) {
    world.set_liveness(host_uid(host), Liveness::Lost);
    world.apply_ok(Body::ConfirmDead { host: host_uid(host), expect: ANY });
}

/// Pools of the files that wait for their removal.
fn removed_from(world: &World) -> Vec<&str> {
    let removals = world.cluster.running_jobs().filter(|job| matches!(job.action, JobAction::Delete { .. }));
    removals.flat_map(|job| job.files()).map(|file| file.pool.as_str()).collect()
}

#[test]
fn storage_commands_need_cluster_version_2() {
    let mut world = World::empty();
    world.apply_ok(Body::Bootstrap { cluster: cluster_id(), version: 1 });
    let rejection = world.apply_rejected(create_volume_in(1, "local", VolumeContent::Spec));
    assert!(matches!(rejection, Rejection::NeedsClusterVersion { required_version: 2, .. }));
}

#[test]
fn pool_takes_disks_up_to_its_overcommit() {
    let mut world = World::with_pools();
    for number in 1..=10 {
        world.apply_ok(create_volume_in(number, "nfs", VolumeContent::Spec));
    }
    assert_rejected(&mut world, create_volume_in(11, "nfs", VolumeContent::Spec), "left to book in pool nfs");
    let grow = Body::UpdateVolume { volume: volume_uid(1), size: Some(Bytes::gib(2)), limits: None, expect: ANY };
    assert_rejected(&mut world, grow, "left to book in pool nfs");
    let raise = StorageCommand::UpdatePool {
        name: name("nfs"),
        overcommit_percent: Some(110),
        add_devices: Vec::new(),
        expect: ANY,
    };
    world.apply_ok(raise.into());
    world.apply_ok(create_volume_in(11, "nfs", VolumeContent::Spec));
}

#[test]
fn nearly_full_pool_takes_no_disks() {
    let (mut world, vm, data) = world_with_vm("fast");
    world.note_pools(1, Bytes(POOL_CAPACITY.0 / 25));
    assert_rejected(&mut world, create_snapshot("s", SnapshotSource::Vm(vm), None), "keeps the last 5 %");
    assert_rejected(&mut world, create_volume_in(2, "fast", VolumeContent::Volume(data)), "keeps the last 5 %");
    world.apply_ok(move_volume("away", data, "local"));
}

#[test]
fn boot_disks_are_booked() {
    let mut world = World::with_pools();
    let large = VmSpec { disk_size: Bytes::gib(3000), ..halted_spec() };
    let [first, second] = [1, 2].map(|number| world.add_vm(number, large.clone()));
    world.assign(first, host_uid(1), [2], 0);
    let assign = assign_to(&world, second, 1);
    assert_rejected(&mut world, assign, "has 1096GiB of 4TiB left to book in pool local");
    world.apply_ok(assign_to(&world, second, 2));
}

#[test]
fn default_class_gives_pool_and_limits() {
    let mut world = World::with_pools();
    let limits = IoLimits { iops: Some(100), bandwidth: None };
    for (object_name, max_size) in [("tiny", Bytes::mib(1)), ("small", Bytes::gib(1))] {
        let spec = StorageClassSpec { pool: name("nfs"), is_default: true, max_size: Some(max_size), limits };
        world.apply_ok(StorageCommand::CreateClass { class: new_object(object_name), spec }.into());
    }
    assert_rejected(&mut world, create_volume_in(1, "tiny", VolumeContent::Spec), "up to 1MiB");
    assert_rejected(&mut world, create_volume_in(1, "nfs", VolumeContent::Spec), "storage class");
    let spec = berth_model::testing::empty_volume_spec(Bytes::gib(1));
    let create =
        StorageCommand::CreateVolume { volume: new_object("v"), spec, class: None, content: VolumeContent::Spec };
    world.apply_ok(create.into());
    let volume = world.cluster.volume_by_name(&Name::default_project(), &name("v")).unwrap();
    assert_eq!((volume.storage.pool_name(), volume.spec.limits), (&name("nfs"), limits));
    assert_rejected(&mut world, StorageCommand::DeletePool { name: name("nfs"), expect: ANY }, "volume v");
}

#[test]
fn lun_is_free_only_after_its_disk_is_removed() {
    let mut world = World::with_pools();
    for number in [1, 2] {
        world.apply_ok(create_volume_in(number, "san", VolumeContent::Spec));
    }
    world.finish_jobs(true);
    world.apply_ok(Body::DeleteVolume { volume: volume_uid(1), expect: ANY });
    assert_rejected(&mut world, create_volume_in(3, "san", VolumeContent::Spec), "no free LUN");
    world.finish_jobs(true);
    world.apply_ok(create_volume_in(3, "san", VolumeContent::Spec));
}

#[test]
fn move_switches_to_its_target_only_on_success() {
    let (mut world, _, data) = world_with_vm("fast");
    for (job, succeeds, pool, removed) in [("first", false, "fast", "nfs"), ("second", true, "nfs", "fast")] {
        world.apply_ok(move_volume(job, data, "nfs"));
        world.finish_jobs(succeeds);
        assert_eq!(world.cluster.volumes[&data].storage.pool_name().as_str(), pool);
        assert_eq!(removed_from(&world), [removed]);
        world.finish_jobs(true);
    }
    let late = finish_job(world.job("first"), true);
    assert_rejected(&mut world, late, "no longer runs");
}

#[test]
fn job_locks_its_volume_and_vm() {
    let (mut world, vm, data) = world_with_vm("fast");
    world.apply_ok(create_snapshot("s", SnapshotSource::Volume(data), None));
    for body in [
        move_volume("move", data, "nfs"),
        create_snapshot("other", SnapshotSource::Vm(vm), None),
        delete_vm_command(vm),
        Body::DetachDisk { vm, volume: data, expect: ANY },
        Body::UpdateVolume { volume: data, size: Some(Bytes::gib(2)), limits: None, expect: ANY },
        StorageCommand::DeleteSnapshot { project: Name::default_project(), name: name("s"), expect: ANY }.into(),
    ] {
        assert_rejected(&mut world, body, "job s (create snapshot s) must end first");
    }
}

#[test]
fn failed_clone_leaves_no_vm_and_no_volume() {
    let (mut world, vm, _) = world_with_vm("nfs");
    let boot = BootDisk { content: BootContent::Vm(vm), class: None, is_retained: true };
    world.apply_ok(StorageCommand::CreateVm { vm: new_object("copy"), spec: Box::new(halted_spec()), boot }.into());
    let assign = assign_to(&world, "copy".parse().unwrap(), 1);
    assert_rejected(&mut world, assign, "must wait for the job");
    world.finish_jobs(false);
    assert_eq!((world.cluster.vms.len(), world.cluster.volumes.len(), removed_from(&world).len()), (1, 1, 2));
}

#[test]
fn moved_vm_is_placed_only_on_its_new_host() {
    let (mut world, vm, _) = world_with_vm("fast");
    let stamp = Stamp { epoch: world.current_assignment(vm).epoch, ..Stamp::default() };
    world.apply_ok(StorageCommand::MoveVm { job: new_object("move").uid, vm, host: host_uid(2), expect: ANY }.into());
    world.finish_jobs(true);
    report_gone(&mut world, vm, stamp);
    let back = assign_to(&world, vm, 1);
    assert_rejected(&mut world, back, "which is stored on host h2");
    world.apply_ok(assign_to(&world, vm, 2));
}

#[test]
fn kept_boot_disk_becomes_volume_and_boot_disk_again() {
    let (mut world, vm, _) = world_with_vm("nfs");
    let (disk, stamp) = (VolumeUid(vm.0), Stamp { epoch: world.current_assignment(vm).epoch, ..Stamp::default() });
    world.apply_ok(StorageCommand::ProtectVolume { volume: disk, is_protected: true, expect: ANY }.into());
    world.apply_ok(delete_vm_command(vm));
    assert!(world.cluster.keeps_boot_disk(vm, host_uid(1)));
    report_gone(&mut world, vm, stamp);
    assert_eq!(world.cluster.volumes[&disk].meta.name, name("vm-1-boot"));
    assert_rejected(&mut world, Body::DeleteVolume { volume: disk, expect: ANY }, "it is protected");

    let boot = BootDisk { content: BootContent::Volume(disk), class: None, is_retained: false };
    let next = NewObject { uid: vm_uid(2).0, ..new_object("next") };
    world.apply_ok(StorageCommand::CreateVm { vm: next, spec: Box::new(halted_spec()), boot }.into());
    let storage = world.cluster.vm_storage(world.current_vm(vm_uid(2)));
    assert_eq!(storage.locations[&VolumeUid(vm_uid(2).0)].file.id, vm.0);
}

#[test]
fn shared_volume_waits_for_dead_host_that_returns() {
    let (mut world, vm, data) = world_with_vm("nfs");
    confirm_dead(&mut world, 1);
    world.apply_ok(Body::DetachDisk { vm, volume: data, expect: ANY });
    let other = world.add_vm(2, halted_spec());
    world.apply_ok(attach(other, data));
    assert_eq!(world.clone().apply(assign_to(&world, other, 2)).err(), None);
    world.set_liveness(host_uid(1), Liveness::Alive);
    let assign = assign_to(&world, other, 2);
    assert_rejected(&mut world, assign, "must wait for host h1");
}

#[test]
fn move_of_dead_host_is_decided_by_another() {
    let (mut world, _, data) = world_with_vm("fast");
    world.apply_ok(move_volume("move", data, "nfs"));
    confirm_dead(&mut world, 1);
    let job = world.job("move");
    assert_eq!((job.is_running(), job.is_cancelled, job.host), (true, true, Some(host_uid(2))));
}

#[test]
fn local_move_waits_however_often_its_host_is_confirmed() {
    let (mut world, _, data) = world_with_vm("fast");
    world.apply_ok(move_volume("move", data, "local"));
    for _ in 0..2 {
        confirm_dead(&mut world, 1);
        assert!(world.job("move").is_running() && removed_from(&world).is_empty());
    }
}

#[test]
fn snapshots_count_against_the_quota() {
    let (mut world, _, data) = world_with_vm("fast");
    let used = |world: &World| world.cluster.usage(&Name::default_project()).amount_of(QuotaResource::Storage);
    let before = used(&world);
    let quota = [(QuotaResource::Storage, Some(before + Bytes::gib(1).0))].into();
    world.apply_ok(Body::UpdateProject {
        name: Name::default_project(),
        quota,
        labels: crate::LabelChanges::default(),
        expect: ANY,
    });
    world.apply_ok(create_snapshot("first", SnapshotSource::Volume(data), None));
    world.finish_jobs(true);
    assert_eq!(used(&world) - before, Bytes::mib(5).0);
    assert_rejected(&mut world, create_snapshot("second", SnapshotSource::Volume(data), None), "quota");
}

#[test]
fn equal_imports_share_one_download() {
    let mut world = World::with_pools();
    for (image, url) in [("a", "http://one"), ("b", "http://one"), ("c", "http://two")] {
        let request = ImageImport { source: ImageSource::Urls(vec![url.into()]), checksum: None, secret: None };
        world.apply_ok(StorageCommand::ImportImage { image: new_object(image), request, is_refresh: false }.into());
    }
    let tasks = ["a", "b", "c"].map(|job| (world.job(job).task_id().to_string(), world.job(job).host));
    assert!(tasks[0] == tasks[1] && tasks[0].0 != tasks[2].0, "{tasks:?}");
    world.apply_ok(StorageCommand::CancelJob { job: new_object("a").uid }.into());
    assert!(matches!(world.job("a").end, Some((_, JobResult::Failed { .. }))) && world.job("b").is_running());
}
