//! Migrations: their states, and what each does to the VM, its files and the two hosts.

mod failures;
mod histories;
mod requests;
mod restored;
mod settings;

use berth_model::mobility::MigrationStage::{Arrived, Ready, Sending, Sent};
use berth_model::mobility::MigrationState::{Aborted, Aborting, Booked, Copying, Done, Prepared, Queued, Switched};
use berth_model::mobility::{MigrationFigures, MigrationReport, MigrationStage, MigrationState};
use berth_model::session::{Report, VmReport};
use berth_model::storage::{DiskFile, JobAction, Pool};
use berth_model::testing::{full_report, host_uid, name, observed, vm_spec, volume_uid};
use berth_model::vm::{DomainState, StopReason};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, Millis, VmUid, VolumeUid};

use crate::mobility::MigrationCommand;
use crate::storage::{SnapshotSource, VolumeContent};
use crate::testing::migration::{migrating_inventory, stage_report};
use crate::testing::storage::{create_snapshot, create_volume_in};
use crate::testing::{World, report_host_command};
use crate::{Body, Precondition};

const ANY: Precondition = Precondition { revision: None };
const BEFORE_SWITCH: [MigrationState; 3] = [Booked, Prepared, Copying];

fn attach(vm: VmUid, volume: u128) -> Body {
    Body::AttachDisk {
        vm,
        volume: volume_uid(volume),
        bus: DiskBus::Virtio,
        read_only: false,
        serial: None,
        expect: ANY,
    }
}

/// A VM that runs on host 1, with the default boot disk, volume 1 in a local pool and volume 2 in a shared one.
fn running_vm() -> (World, VmUid) {
    let mut world = World::with_migrating_hosts();
    let vm = world.add_running_vm(1, vm_spec(2, Bytes::mib(64)), 1);
    for (number, pool) in [(1, "fast"), (2, "nfs")] {
        world.apply_ok(create_volume_in(number, pool, VolumeContent::Spec));
        world.apply_ok(attach(vm, number.into()));
    }
    world.report_running(1, vm);
    (world, vm)
}

/// That VM on its way to host 2.
fn migrating_vm(state: MigrationState) -> (World, VmUid) {
    let (mut world, vm) = running_vm();
    world.migrate(vm, (1, 2), state);
    (world, vm)
}

fn cancel(world: &World, vm: VmUid) -> Body {
    MigrationCommand::Abort { migration: world.migration(vm).meta.uid, reason: "it was cancelled".into() }.into()
}

fn stayed() -> MigrationStage {
    MigrationStage::Stayed { reason: "the link was cut".into() }
}

fn refused() -> MigrationStage {
    MigrationStage::Refused { reason: "QEMU exited".into() }
}

fn lost() -> MigrationStage {
    MigrationStage::Lost { reason: "QEMU exited".into() }
}

fn files_of(world: &World, vm: VmUid) -> Vec<DiskFile> {
    world.cluster.disk_files_of(world.current_vm(vm)).map(|(_, file)| file).collect()
}

/// The files that jobs remove, by host and pool.
fn removed_files(world: &World) -> Vec<&DiskFile> {
    let removals = world.cluster.running_jobs().filter(|job| matches!(job.action, JobAction::Delete { .. }));
    let mut files: Vec<_> = removals.flat_map(|job| job.files()).collect();
    files.sort_by_key(|file| (file.host, &file.pool));
    files
}

/// Checks that jobs remove the two local files on this host, and that only this host has an eviction.
#[track_caller]
fn assert_loser(world: &World, vm: VmUid, host: u128) {
    let places: Vec<_> = removed_files(world).iter().map(|file| (file.host, file.pool.as_str())).collect();
    assert_eq!(places, [(Some(host_uid(host)), "fast"), (Some(host_uid(host)), "local")]);
    let evicting = world.cluster.hosts.keys().filter(|host| world.cluster.has_unconfirmed_eviction(**host, vm));
    assert_eq!(evicting.collect::<Vec<_>>(), [&host_uid(host)]);
}

#[track_caller]
fn assert_rejected(world: &mut World, body: impl Into<Body>, reason: &str) {
    let message = world.apply_rejected(body.into()).to_string();
    assert!(message.contains(reason), "{message}");
}

#[test]
fn migration_books_both_hosts_until_it_is_done() {
    for state in [Queued, Booked, Prepared, Copying, Switched, Done] {
        let (world, _) = migrating_vm(state);
        let cluster = &world.cluster;
        let booked = |host| {
            let threads = cluster.bookings(host_uid(host)).map_or(0, |bookings| bookings.booked_thread_count());
            let in_pool = |pool| cluster.booked_in_pool(pool, host_uid(host));
            (threads, in_pool(Pool::local()), in_pool(cluster.pool(&name("fast")).unwrap()))
        };
        let (all, nothing) = ((2, Bytes::gib(1), Bytes::gib(1)), (0, Bytes(0), Bytes(0)));
        assert_eq!(booked(1), if state == Done { nothing } else { all }, "{state}");
        assert_eq!(booked(2), if state == Queued { nothing } else { all }, "{state}");
        let on_target = usize::from(matches!(state, Switched | Done));
        assert_eq!([1, 2].map(|host| cluster.vms_on(host_uid(host)).count()), [1 - on_target, on_target], "{state}");
        assert_eq!(cluster.occupied_resources(host_uid(1)).booked_thread_count(), 2, "{state}");
    }
}

#[test]
fn booked_target_threads_go_to_no_other_vm() {
    let (mut world, vm) = migrating_vm(Booked);
    let thread = world.migration(vm).target.as_ref().unwrap().resources.vcpus[0].0;
    let other = world.add_vm(2, vm_spec(1, Bytes::mib(64)));
    let assign = world.assign_command(other, host_uid(2), world.resources_on_host(other, host_uid(2), [thread], 0));
    assert_rejected(&mut world, assign, "belongs to VM");
}

#[test]
fn switch_moves_assignment_and_local_volumes() {
    let (mut world, vm) = migrating_vm(Copying);
    let (old_files, before) = (files_of(&world, vm), world.current_vm(vm).clone());
    let storages = |world: &World| {
        let (vm, migration) = (world.current_vm(vm), world.migration(vm));
        (world.cluster.departing_vm_storage(vm, migration), world.cluster.arriving_vm_storage(vm, migration))
    };
    let (departing, arriving) = storages(&world);
    assert_eq!(departing, world.cluster.vm_storage(&before));
    world.report_stage(1, vm, Sent);

    let (assignment, target) = (world.current_assignment(vm), world.migration(vm).target.clone().unwrap());
    assert_eq!(
        (assignment.host, assignment.epoch, &assignment.resources),
        (host_uid(2), target.epoch, &target.resources)
    );
    assert!(assignment.epoch > before.assignment.unwrap().epoch);
    let new_files = files_of(&world, vm);
    for (old, new) in old_files.iter().zip(&new_files).take(2) {
        assert_ne!(old.id, new.id);
        assert_eq!(*new, DiskFile { host: Some(host_uid(2)), id: new.id, is_created_on_use: false, ..old.clone() });
    }
    assert_eq!(old_files[2], new_files[2], "the shared volume keeps its file");
    assert_eq!(arriving, world.cluster.vm_storage(world.current_vm(vm)));
    assert_eq!(storages(&world), (departing, arriving));
    assert!(removed_files(&world).is_empty());
}

#[test]
fn switched_vm_keeps_its_observed_state() {
    let (mut world, vm) = migrating_vm(Switched);
    let (epoch, carried) = (world.current_assignment(vm).epoch, world.current_vm(vm).observed.clone().unwrap());
    assert_eq!((carried.epoch, carried.state), (epoch, DomainState::Running));
    let never_started = VmReport::Seen(observed(epoch, DomainState::Stopped(StopReason::NeverStarted)));
    for vms in [Vec::new(), vec![(vm, never_started)]] {
        world.apply_ok(report_host_command(2, Report { vms, ..full_report(migrating_inventory()) }));
        assert_eq!(world.current_vm(vm).observed.as_ref(), Some(&carried));
    }
}

#[test]
fn arrived_or_lost_evicts_the_source() {
    for (stage, message) in [(Arrived, ""), (lost(), "QEMU exited")] {
        let (mut world, vm) = migrating_vm(Switched);
        world.report_stage(2, vm, stage);
        assert_eq!((world.migration(vm).state, world.migration(vm).message.as_str()), (Done, message));
        assert_eq!(world.current_assignment(vm).host, host_uid(2));
        assert_loser(&world, vm, 1);
    }
}

#[test]
fn loser_files_are_removed_after_its_domain() {
    let (mut world, _) = migrating_vm(Done);
    assert!(removed_files(&world).iter().all(|file| world.cluster.is_file_of_evicted_domain(file)));
    world.finish_evictions(1);
    assert!(!removed_files(&world).iter().any(|file| world.cluster.is_file_of_evicted_domain(file)));
}

#[test]
fn eviction_of_loser_holds_neither_vm_nor_volumes() {
    let (mut world, vm) = migrating_vm(Done);
    assert_eq!(world.cluster.unfenced_reason(vm), None);
    for volume in [VolumeUid(vm.0), volume_uid(2)] {
        assert!(!world.cluster.may_have_stale_writer(&world.cluster.hosts[&host_uid(1)], volume, None));
    }
    world.migrate(vm, (2, 3), Done);
    world.apply_ok(create_snapshot("after", SnapshotSource::Vm(vm), None));
}

#[test]
fn vm_migrates_back_once_the_eviction_is_gone() {
    let (mut world, vm) = migrating_vm(Done);
    world.queue_migration(vm);
    let book = world.book_command(vm, 1);
    assert_rejected(&mut world, book, "earlier domain");
    world.finish_evictions(1);
    world.apply_ok(world.book_command(vm, 1));
    for (host, stage) in [(1, Ready), (2, Sent), (1, Arrived)] {
        world.report_stage(host, vm, stage);
    }
    assert_eq!((world.migration(vm).state, world.current_assignment(vm).host), (Done, host_uid(1)));
    assert_eq!(removed_files(&world).len(), 4);
}

#[test]
fn only_the_expected_report_changes_a_migration() {
    for state in [Queued, Booked, Prepared, Copying, Switched, Done, Aborting, Aborted] {
        let (mut world, vm) = migrating_vm(state.min(if state > Done { Copying } else { Done }));
        if state > Done {
            world.apply_ok(cancel(&world, vm));
        }
        if state == Aborted {
            world.report_stage(1, vm, stayed());
        }
        let stages = [Sending, Sent, stayed(), Ready, refused(), Arrived, lost()];
        for (host, stage) in (1..=3).flat_map(|host| stages.clone().map(|stage| (host, stage))) {
            let expected = match (host, &stage, state) {
                (1, Sending, Prepared) => Copying,
                (1, Sent, Prepared | Copying) => Switched,
                (1, MigrationStage::Stayed { .. }, Booked | Prepared | Copying | Switched | Aborting) => Aborted,
                (2, Ready, Booked) => Prepared,
                (2, Arrived | MigrationStage::Lost { .. }, Switched) => Done,
                (2, MigrationStage::Refused { .. } | MigrationStage::Lost { .. }, _) if state.is_under_way() => {
                    Aborting
                }
                _ => state,
            };
            let (mut after, report) = (world.clone(), stage_report(host, world.migration(vm), stage.clone()));
            let revision = after.apply_ok(report.clone());
            assert_eq!(after.migration(vm).state, expected, "{stage:?} of host {host} in {state}");
            assert_eq!(revision == world.cluster.revision, expected == state, "{stage:?} of host {host} in {state}");
            assert_eq!(after.apply_ok(report), revision, "{stage:?} of host {host} in {state}, repeated");
        }
    }
}

#[test]
fn report_about_earlier_migration_is_ignored() {
    let (mut world, vm) = migrating_vm(Booked);
    let late = stage_report(1, world.migration(vm), stayed());
    world.apply_ok(late.clone());
    world.migrate(vm, (1, 3), Switched);
    let revision = world.cluster.revision;
    assert_eq!(world.apply_ok(late), revision);
}

#[test]
fn figures_never_go_back_and_get_the_downtime() {
    let (mut world, vm) = migrating_vm(Copying);
    let mut report = |host, stage, elapsed, downtime| {
        let figures = MigrationFigures { elapsed: Millis(elapsed), downtime, ..MigrationFigures::default() };
        let migrations = vec![MigrationReport { migration: world.migration(vm).meta.uid, vm, stage, figures }];
        world.apply_ok(report_host_command(host, Report { number: 2, migrations, ..Report::default() }));
        let MigrationFigures { elapsed, downtime, .. } = world.migration(vm).figures;
        (elapsed.0, downtime)
    };
    assert_eq!(report(1, Sending, 2000, None), (2000, None));
    assert_eq!(report(1, Sending, 1000, None), (2000, None));
    assert_eq!(report(1, Sent, 3000, Some(Millis(1))), (3000, None));
    assert_eq!(report(2, Arrived, 0, Some(Millis(80))), (3000, Some(Millis(80))));
}

#[test]
fn ended_migration_is_forgotten_after_its_eviction() {
    let (mut world, vm) = migrating_vm(Switched);
    let uid = world.migration(vm).meta.uid;
    let next_month = world.now.plus(Millis::seconds(30 * 24 * 3600));
    let forget = |world: &mut World| {
        let is_offered = world.cluster.forgettable_migrations(next_month) == [uid];
        world.apply_ok(MigrationCommand::Forget { migrations: vec![uid] }.into());
        (is_offered, world.cluster.last_migration(vm).is_none())
    };
    assert_eq!(forget(&mut world), (false, false));
    world.report_stage(2, vm, Arrived);
    assert_eq!(forget(&mut world), (false, false));
    world.finish_evictions(1);
    assert_eq!(world.cluster.forgettable_migrations(world.now), []);
    assert_eq!(forget(&mut world), (true, true));
}
