//! Schedules, scans and restores on a state, with a pool in memory.

mod expiry;
mod quick;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use berth_model::host::Liveness;
use berth_model::storage::{
    BackupAction, BackupAnswer, BackupDescription, BackupId, BackupSchedule, FoundBackup, JobAction, PoolAccess,
    Retention, SecretRef, Snapshot,
};
use berth_model::testing::{NOW, host_uid, name, vm_spec, vm_uid, volume_uid};
use berth_model::vm::{NicSpec, VmSpec};
use berth_model::volume::DiskBus;
use berth_model::{Bytes, Incarnation, Millis, Name, Timestamp, Uid};
use berth_state::record::encode_saved_backup;
use berth_state::restore::start_next_incarnation;
use berth_state::storage::{BackupCommand, BackupRef, PackedSnapshot, SnapshotSource, StorageCommand, VolumeContent};
use berth_state::testing::migration::migrating_inventory;
use berth_state::testing::storage::{create_snapshot, create_volume_in, daily_schedule, finish_job, put_schedule};
use berth_state::testing::{World, create_project_command, delete_vm_command};
use berth_state::{Body, Precondition};

use super::description::decode;
use super::{Next, Original, Scan, Scheduler, VmBackups, describe, next_backup_at};
use crate::admit::{Restore, RestoreOptions, ScheduleChanges, ScheduleRequest, Target, set_schedules};
use crate::error::Error;
use crate::ports::Seal as _;
use crate::testing::ReversingSeal;

const ANY: Precondition = Precondition { revision: None };

/// The disks in a pool.
type Stored = BTreeMap<BackupId, Option<BackupDescription>>;

fn fresh_uid() -> Uid {
    static NEXT: AtomicU64 = AtomicU64::new(1000);
    Uid::from_bits(NEXT.fetch_add(1, Ordering::Relaxed).into())
}

/// All backups of the world, oldest first.
fn backups(world: &World) -> Vec<Snapshot> {
    let mut all: Vec<_> = world.cluster.backups_in(&name("vault")).map(PackedSnapshot::unpack).collect();
    all.sort_by_key(|backup| backup.meta.created_at);
    all
}

fn damage(world: &mut World, backup: &Snapshot) {
    let (project, name, file) = (backup.meta.project.clone(), backup.meta.name.clone(), backup.disks[0].file.id);
    world.apply_ok(StorageCommand::NoteDamage { project, name, file, damage: Some("rot".into()), expect: ANY }.into());
}

/// VM 1 on host 1 with labels, user data, a NIC and a local volume, its backup `a`, and the description of that.
fn world_with_backup() -> (World, BackupDescription) {
    with_backup(World::with_pools())
}

fn with_backup(mut world: World) -> (World, BackupDescription) {
    let user_data = ReversingSeal.seal(b"secret", vm_uid(1).0.as_str().as_bytes()).ok().map(Box::new);
    let nic = NicSpec { v4: Some([10, 128, 0, 77].into()), ..NicSpec::in_network(Name::default_network()) };
    let vm = world.add_running_vm(1, VmSpec { user_data, nics: vec![nic], ..vm_spec(1, Bytes::mib(128)) }, 1);
    world.apply_ok(create_volume_in(7, "fast", VolumeContent::Spec));
    world.apply_ok(Body::AttachDisk {
        vm,
        volume: volume_uid(7),
        bus: DiskBus::Virtio,
        read_only: false,
        serial: None,
        expect: ANY,
    });
    world.apply_ok(Body::SetLabels {
        vm,
        set: [("app".into(), "shop".into())].into(),
        remove: Vec::new(),
        expect: ANY,
    });
    world.apply_ok(create_snapshot("a", SnapshotSource::Vm(vm), Some("vault")));
    world.finish_jobs(true);
    let description = describe(&world.cluster, &ReversingSeal, &backups(&world)[0]);
    (world, description)
}

fn without_descriptions(description: &BackupDescription) -> Stored {
    description.disks.iter().map(|(_, id)| (*id, None)).collect()
}

/// `meanwhile` happens after the pool was listed.
fn scan_while(world: &mut World, stored: &mut Stored, meanwhile: impl Fn(&mut World)) {
    let mut scan = Scan::new(&world.cluster, world.cluster.pool(&name("vault")).unwrap());
    loop {
        let mut answer = BackupAnswer::default();
        match scan.advance(&world.cluster, &ReversingSeal) {
            Next::Done => return,
            Next::Propose(command) => {
                world.apply_ok(command);
                continue;
            }
            Next::Call(BackupAction::List { .. }) => {
                answer.listed = stored.iter().map(|(id, description)| (*id, description.is_some())).collect();
                meanwhile(world);
            }
            Next::Call(BackupAction::Read { disks, .. }) => {
                let found = |id| FoundBackup {
                    id,
                    size: Some(Bytes::gib(1)),
                    written_at: NOW,
                    description: stored[&id].clone(),
                    damage: None,
                };
                answer.found = disks.into_iter().map(found).collect();
            }
            Next::Call(BackupAction::Describe(description)) => {
                drop(stored.insert(description.disks[0].1, Some(description)));
            }
            Next::Call(other) => panic!("{other:?}"),
        }
        scan.receive(&world.cluster, answer);
    }
}

fn scan(world: &mut World, stored: &mut Stored) {
    scan_while(world, stored, |_| ());
}

/// Starts a restore of `a`, and returns the warnings.
fn restore(world: &mut World, description: &BackupDescription, options: &RestoreOptions) -> Result<Vec<String>, Error> {
    let restore = Restore::new(&world.cluster, &Target::named("", "a"), options)?;
    let (command, warnings) = if restore.is_in_place() {
        (restore.replace_disks(fresh_uid())?, Vec::new())
    } else {
        restore.recreate(&Original::of(description).unwrap(), &ReversingSeal, &fresh_uid)?
    };
    world.apply(command)?;
    Ok(warnings)
}

fn delete_backup() -> Body {
    StorageCommand::DeleteSnapshot { project: Name::default_project(), name: name("a"), expect: ANY }.into()
}

#[test]
fn another_cluster_gets_the_same_vm() {
    let ((mut old, description), mut new) = (world_with_backup(), World::with_pools());
    let mut stored = without_descriptions(&description);
    scan(&mut new, &mut stored);
    assert_eq!(backups(&new).iter().filter(|backup| backup.facts.is_bare).count(), 2);
    scan(&mut old, &mut stored);
    for _ in 0..2 {
        scan(&mut new, &mut stored);
        assert_eq!(backups(&new).iter().map(|backup| backup.meta.name.as_str()).collect::<Vec<_>>(), ["a"]);
    }
    assert_eq!(restore(&mut new, &description, &RestoreOptions::default()).unwrap(), [""; 0]);
    new.finish_jobs(true);
    let [before, after] = [&old, &new].map(|world| {
        let (vm, volume) = (world.current_vm(vm_uid(1)), &world.cluster.volumes[&volume_uid(7)]);
        (&vm.meta.name, &vm.meta.labels, &vm.spec, vm.nics[0].address, &volume.meta.name, volume.storage.pool_name())
    });
    assert_eq!(before, after);
}

#[test]
fn scan_ignores_what_changes_meanwhile() {
    let (mut world, description) = world_with_backup();
    scan_while(&mut world, &mut without_descriptions(&description), |world| {
        world.apply_ok(delete_backup());
        world.apply_ok(create_snapshot("b", SnapshotSource::Vm(vm_uid(1)), Some("vault")));
        world.finish_jobs(true);
    });
    assert_eq!(backups(&world).iter().map(Snapshot::is_good).collect::<Vec<_>>(), [true]);
    scan(&mut world, &mut Stored::new());
    assert_eq!(backups(&world)[0].damage.len(), 2);
}

#[test]
fn description_names_only_its_own_disks() {
    let (_, description) = world_with_backup();
    let changes: [fn(&mut Snapshot); 4] = [
        |backup| backup.disks[1].file.series = None,
        |backup| backup.disks[1].file.host = Some(host_uid(1)),
        |backup| backup.disks.clear(),
        |backup| backup.vm.as_mut().unwrap().spec.disks[0].volume = volume_uid(8),
    ];
    for change in changes {
        let mut saved = decode(&description).unwrap();
        change(&mut saved.backup);
        assert!(decode(&BackupDescription { record: encode_saved_backup(saved), ..description.clone() }).is_err());
    }
}

#[test]
fn restored_state_leaves_running_backups_alone() {
    let (mut world, _) = world_with_backup();
    world.apply_ok(create_snapshot("b", SnapshotSource::Vm(vm_uid(1)), Some("vault")));
    let restored = start_next_incarnation(&world.cluster, NOW, 1, Incarnation(0));
    assert_eq!((restored.running_jobs().count(), restored.storage.snapshots.len()), (0, 1));
}

#[test]
fn vm_of_a_dead_host_is_restored_on_another() {
    let ((mut world, description), plain) = (world_with_backup(), RestoreOptions::default());
    world.set_liveness(host_uid(1), Liveness::Lost);
    assert!(restore(&mut world, &description, &plain).unwrap_err().message.contains("may still run"));
    world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: ANY });
    restore(&mut world, &description, &plain).unwrap();
    world.finish_jobs(true);
    world.assign(vm_uid(1), host_uid(2), [2], 0);
}

#[test]
fn volume_that_outlived_its_vm_is_not_replaced() {
    let (mut world, description) = world_with_backup();
    world.set_liveness(host_uid(1), Liveness::Lost);
    world.apply_ok(Body::ConfirmDead { host: host_uid(1), expect: ANY });
    world.apply_ok(delete_vm_command(vm_uid(1)));
    let error = restore(&mut world, &description, &RestoreOptions::default()).unwrap_err();
    assert!(error.message.contains("data-7 still exists"), "{error}");
}

#[test]
fn copy_beside_the_original_keeps_only_serials() {
    let (mut world, description) = world_with_backup();
    let options = RestoreOptions { name: "copy".into(), ..RestoreOptions::default() };
    assert_eq!(restore(&mut world, &description, &options).unwrap().len(), 2);
    let copy = world.cluster.vm_by_name(&Name::default_project(), &name("copy")).unwrap();
    assert_ne!(copy.nics[0].address.mac, world.current_vm(vm_uid(1)).nics[0].address.mac);
    assert_eq!(copy.spec.disks[0].serial, Some(volume_uid(7).to_string()));
    world.finish_jobs(false);
    assert_eq!((world.cluster.vms.len(), world.cluster.volumes.len()), (1, 1));
}

#[test]
fn restore_into_another_project_holds_the_backup() {
    let (mut world, description) = world_with_backup();
    world.apply_ok(create_project_command("test", []));
    restore(&mut world, &description, &RestoreOptions { project: "test".into(), ..RestoreOptions::default() }).unwrap();
    world.apply_rejected(delete_backup());
}

fn world_with_schedule(schedule: BackupSchedule, hosts: &[u32]) -> World {
    let mut world = World::with_pools();
    world.add_host(2, migrating_inventory());
    for (number, host) in (1..).zip(hosts) {
        world.add_running_vm(number, vm_spec(1, Bytes::mib(64)), *host);
    }
    world.apply_ok(put_schedule(schedule));
    world
}

/// One look of a new leader. Returns the number of its commands.
fn look(world: &mut World) -> usize {
    let commands = Scheduler::default().plan(&world.cluster, world.now, &fresh_uid);
    for command in &commands {
        world.apply_ok(command.clone());
    }
    commands.len()
}

fn pass_day(world: &mut World) {
    world.now = world.now.plus(BackupSchedule::DAY);
    while look(world) > 0 {
        world.finish_jobs(true);
    }
}

#[test]
fn schedule_keeps_its_limits() {
    for (max_running, expected) in [(4, [2, 1, 0]), (1, [1, 1, 1])] {
        let mut world = world_with_schedule(BackupSchedule { max_running, ..daily_schedule() }, &[1, 1, 2]);
        for count in expected {
            assert_eq!((look(&mut world), look(&mut world)), (count, 0));
            world.finish_jobs(true);
        }
        (0..3).for_each(|_| pass_day(&mut world));
        assert_eq!(backups(&world).len(), 3 * 2);
    }
}

#[test]
fn request_without_a_time_zone_keeps_the_stored_one() {
    let mut world = world_with_schedule(daily_schedule(), &[1]);
    for (time_zone, hour) in [("asia/tokyo", Ok(15)), ("", Ok(15)), ("Tokyo", Err("BE-1060")), ("UTC", Ok(0))] {
        let request = ScheduleRequest {
            name: "nightly".into(),
            selector: Some(String::new()),
            time_zone: time_zone.into(),
            ..ScheduleRequest::default()
        };
        let changes = ScheduleChanges { put: vec![request], remove: Vec::new() };
        let next = set_schedules(&world.cluster, "vault", &changes).map_err(|error| error.code).map(|command| {
            world.apply_ok(command.unwrap());
            next_backup_at(&world.cluster, world.current_vm(vm_uid(1)), world.now).unwrap()
        });
        assert_eq!(next.map(|time| time.as_millis() / 3_600_000 % 24), hour, "{time_zone:?}");
    }
}

#[test]
fn failing_backups_remove_nothing_and_become_overdue() {
    let (mut world, mut scheduler) = (world_with_schedule(daily_schedule(), &[1]), Scheduler::default());
    let is_overdue =
        |world: &World| VmBackups::of(&world.cluster, world.current_vm(vm_uid(1)), world.now).schedules[0].2;
    pass_day(&mut world);
    assert!(!is_overdue(&world));
    for _ in 0..5 {
        world.now = world.now.plus(BackupSchedule::DAY);
        world.apply_ok(scheduler.plan(&world.cluster, world.now, &fresh_uid).remove(0));
        world.finish_jobs(false);
        assert_eq!(scheduler.plan(&world.cluster, world.now, &fresh_uid), []);
    }
    assert!(is_overdue(&world) && backups(&world).len() == 1);
}

#[test]
fn retention_never_removes_the_last_good_backup() {
    let mut world = world_with_schedule(daily_schedule(), &[1]);
    (0..2).for_each(|_| pass_day(&mut world));
    world.now = world.now.plus(BackupSchedule::DAY);
    look(&mut world);
    world.finish_jobs(true);
    let expire = Scheduler::default().plan(&world.cluster, world.now, &fresh_uid).remove(0);
    let before = backups(&world);
    before[1..].iter().for_each(|backup| damage(&mut world, backup));
    world.apply_rejected(expire);
    pass_day(&mut world);
    assert_eq!(backups(&world)[0], before[0]);
    pass_day(&mut world);
    assert_eq!(backups(&world).iter().map(Snapshot::is_good).collect::<Vec<_>>(), [true; 2]);
}

#[test]
fn last_backup_of_a_lost_disk_stays() {
    let mut world = world_with_schedule(daily_schedule(), &[1]);
    pass_day(&mut world);
    let (of_lost_disk, vm) = (backups(&world).pop().unwrap(), berth_model::testing::vm_uid(1));
    world.pass_time(Millis::seconds(60));
    world.confirm_dead(1);
    world.assign(vm, host_uid(2), [1], 0);
    world.report_vm_state(2, vm, berth_model::vm::DomainState::Running);
    for _ in 0..4 {
        pass_day(&mut world);
    }
    let kept = backups(&world);
    assert_eq!((kept.len(), kept[0].meta.uid), (3, of_lost_disk.meta.uid));
}

#[test]
fn backup_that_died_with_its_host_is_made_up_soon() {
    let (mut world, mut scheduler) = (world_with_schedule(daily_schedule(), &[1]), Scheduler::default());
    world.apply_ok(scheduler.plan(&world.cluster, world.now, &fresh_uid).remove(0));
    world.confirm_dead(1);
    world.assign(vm_uid(1), host_uid(2), [1], 0);
    world.report_vm_state(2, vm_uid(1), berth_model::vm::DomainState::Running);
    assert_eq!(scheduler.plan(&world.cluster, world.now, &fresh_uid), []);
    world.pass_time(Millis::seconds(31));
    assert_eq!(scheduler.plan(&world.cluster, world.now, &fresh_uid).len(), 1);
}

#[test]
fn verification_gives_way_to_the_deletion_of_its_backup() {
    let schedule = BackupSchedule { verify_every: Some(BackupSchedule::DAY), ..daily_schedule() };
    let mut world = world_with_schedule(schedule, &[1]);
    look(&mut world);
    world.finish_jobs(true);
    look(&mut world);
    let (job, backup) = (world.cluster.running_jobs().next().unwrap(), backups(&world).remove(0).meta);
    let body = StorageCommand::DeleteSnapshot { project: backup.project, name: backup.name, expect: ANY }.into();
    let command = berth_state::Command { request: None, actor: berth_model::testing::operator_actor(), body };
    assert!(crate::storage::take_over_for(&world.cluster, job, &command).is_some());
}

#[test]
fn verification_on_a_lost_host_is_cancelled() {
    let schedule = BackupSchedule { verify_every: Some(BackupSchedule::DAY), ..daily_schedule() };
    let mut world = world_with_schedule(schedule, &[1]);
    look(&mut world);
    world.finish_jobs(true);
    look(&mut world);
    let host = world.cluster.running_jobs().next().unwrap().host.unwrap();
    for (liveness, jobs) in [(Liveness::Suspect, 1), (Liveness::Lost, 0)] {
        world.set_liveness(host, liveness);
        look(&mut world);
        assert_eq!(world.cluster.running_jobs().count(), jobs);
    }
    assert!(backups(&world)[0].damage.is_empty());
}

#[test]
fn backup_gives_way_only_to_a_command_that_can_succeed() {
    let mut world = world_with_schedule(daily_schedule(), &[1]);
    look(&mut world);
    let (job, vm) = (world.cluster.running_jobs().next().unwrap(), berth_model::testing::vm_uid(1));
    let gives_way = |revision| {
        let body = Body::DeleteVm { vm, expect: Precondition { revision } };
        let command = berth_state::Command { request: None, actor: berth_model::testing::operator_actor(), body };
        crate::storage::take_over_for(&world.cluster, job, &command).is_some()
    };
    assert!(gives_way(None) && !gives_way(Some(berth_model::Revision(1))));
}

#[test]
fn nothing_expires_while_the_time_is_in_doubt() {
    let mut world = world_with_schedule(daily_schedule(), &[1]);
    for _ in 0..4 {
        world.now = world.now.plus(BackupSchedule::DAY);
        let mut scheduler = Scheduler::default();
        scheduler.is_time_in_doubt = true;
        world.apply_ok(scheduler.plan(&world.cluster, world.now, &fresh_uid).remove(0));
        world.finish_jobs(true);
        assert_eq!(scheduler.plan(&world.cluster, world.now, &fresh_uid), []);
    }
    assert_eq!(look(&mut world), 2);
}

/// The days since the start on which the backups were due, after one backup with a clock that was a month ahead.
fn days_kept_after_wrong_clock(is_set_back: bool) -> Vec<u64> {
    let retention = Retention { daily: 3, ..Retention::default() };
    let mut world = world_with_schedule(BackupSchedule { retention, ..daily_schedule() }, &[1]);
    world.now = NOW.plus(Millis(30 * BackupSchedule::DAY.0));
    pass_day(&mut world);
    world.now = NOW;
    (0..2).for_each(|_| pass_day(&mut world));
    if is_set_back {
        world.apply_ok(Body::CheckTime { now: world.now, is_steady: true });
    }
    (0..3).for_each(|_| pass_day(&mut world));
    let day = |time: Timestamp| time.as_millis() / BackupSchedule::DAY.0;
    let backups = world.cluster.backups_of_vm(vm_uid(1));
    backups.map(|backup| day(backup.due_at().unwrap()) - day(NOW)).collect()
}

#[test]
fn retention_keeps_its_days_after_a_wrong_clock() {
    assert_eq!(days_kept_after_wrong_clock(false), [31, 5, 4, 3]);
    assert_eq!(days_kept_after_wrong_clock(true), [5, 4, 3]);
}

#[test]
fn clock_in_the_past_changes_no_date_of_a_backup() {
    let mut world = world_with_schedule(daily_schedule(), &[1]);
    for _ in 0..2 {
        world.pass_time(BackupSchedule::DAY);
        look(&mut world);
        world.finish_jobs(true);
    }
    let before = backups(&world);
    world.now = NOW;
    world.apply_ok(Body::CheckTime { now: NOW, is_steady: true });
    assert_eq!(backups(&world), before);
    look(&mut world);
    assert_eq!(backups(&world)[0], before[0], "the new backup must not count as the oldest");
}

#[test]
fn last_verified_backup_stays() {
    let mut world =
        world_with_schedule(BackupSchedule { verify_every: Some(BackupSchedule::DAY), ..daily_schedule() }, &[1]);
    pass_day(&mut world);
    for _ in 0..5 {
        world.now = world.now.plus(BackupSchedule::DAY);
        look(&mut world);
        for job in world.cluster.running_jobs().cloned().collect::<Vec<_>>() {
            world.apply_ok(finish_job(&job, job.action != JobAction::Verify));
        }
    }
    assert!(backups(&world)[0].facts.verified_at.is_some() && backups(&world).len() == 4);
}

#[test]
fn verification_avoids_hosts_of_release_0_2() {
    let (mut world, _) = world_with_backup();
    let verify = Body::from(BackupCommand::Verify { job: fresh_uid(), backup: BackupRef::of(&backups(&world)[0]) });
    assert!(world.apply_rejected(verify.clone()).to_string().contains("upgrade berth-hostd"));
    let upgraded = world.add_host(2, migrating_inventory());
    world.apply_ok(verify);
    assert_eq!(world.cluster.running_jobs().next().unwrap().host, Some(upgraded));
}

#[test]
fn user_data_in_a_pool_without_a_key_is_warned_about() {
    let (mut world, _) = world_with_backup();
    let plain = world.add_running_vm(2, vm_spec(1, Bytes::mib(64)), 2);
    let warnings = |world: &World| {
        let view = &world.cluster;
        let (of_vm, of_backup) =
            (super::vm_warning(view, world.current_vm(vm_uid(1))), super::backup_warning(view, &backups(world)[0]));
        [super::pool_warning(view, "vault"), of_backup, super::version_warning(view, 2), of_vm]
            .map(|warning| warning.is_some())
    };
    assert_eq!(warnings(&world), [true, true, true, false]);
    world.apply_ok(put_schedule(BackupSchedule { vms: "app=other".parse().ok(), ..daily_schedule() }));
    assert_eq!(warnings(&world), [true, true, true, false]);
    world.apply_ok(put_schedule(daily_schedule()));
    assert_eq!(warnings(&world), [true; 4]);
    let view = &world.cluster;
    let harmless = [
        super::vm_warning(view, world.current_vm(plain)),
        super::pool_warning(view, "nfs"),
        super::version_warning(view, 3),
    ];
    assert_eq!(harmless, [None, None, None]);

    // A pool takes a key only until a host has checked it.
    world.apply_ok(BackupCommand::TakeOverPool { pool: name("vault"), uid: fresh_uid(), expect: ANY }.into());
    let key = Some(SecretRef { project: Name::default_project(), name: name("key") });
    world.apply_ok(BackupCommand::SetUpPool { pool: name("vault"), access: PoolAccess::Own, key }.into());
    assert_eq!(warnings(&world), [false; 4]);
}

#[test]
fn pool_is_detached_although_a_removal_waits() {
    let (mut world, _) = world_with_backup();
    world.apply_ok(delete_backup());
    assert!(world.cluster.running_jobs().next().is_some());
    world.apply_ok(BackupCommand::DetachPool { pool: name("vault"), expect: ANY }.into());
    assert!(world.cluster.running_jobs().next().is_none());
}

#[tokio::test]
async fn large_pool_is_forgotten_in_steps_or_not_at_all() {
    let (mut world, _) = world_with_backup();
    world.apply_ok(put_schedule(daily_schedule()));
    let revision = world.cluster.pool(&name("vault")).unwrap().meta.revision;
    let (pool, sample) = (
        world.cluster.pool(&name("vault")).unwrap().meta.uid,
        world.cluster.snapshots_by_name(None, None).next().unwrap().unpack(),
    );
    let imports = (1..=1200).map(|number| {
        let (mut backup, uid) = (Box::new(sample.clone()), berth_model::Uid::from_bits(number));
        (backup.meta.name, backup.meta.uid) = (name(&format!("copy-{number}")), uid);
        backup.disks.truncate(1);
        backup.disks[0].file.id = uid;
        BackupCommand::Import { pool, backup, replaces: Vec::new() }.into()
    });
    let batch = crate::reconcile::build_leader_batch(imports.collect(), world.cluster.last_entry_time);
    berth_state::apply::apply(&mut world.cluster, &batch);
    let member = crate::in_memory::TestController::new(&world.cluster, |view, changes| {
        assert!(changes.len() <= 1000);
        assert!(super::schedules(view).count() == 0 || view.storage.snapshots.len() == 1201, "schedules go first");
    });
    let (control, actor) =
        (&member.control, berth_model::Actor { role: berth_model::ActorRole::Operator, name: "ada".into() });
    let caller = crate::Caller { actor, request: None };
    let target =
        |expected_revision| crate::admit::Target { name: "vault".into(), expected_revision, ..Default::default() };

    control.delete_pool(&caller, &target(None), false).await.unwrap_err();
    control.delete_pool(&caller, &target(Some(1)), true).await.unwrap_err();
    assert_eq!(control.applied_state().storage.snapshots.len(), 1201);
    assert_eq!(super::schedules(&control.applied_state()).count(), 1);
    let view = control.delete_pool(&caller, &target(Some(revision.0)), true).await.unwrap().view;
    assert!(view.pool(&name("vault")).is_none() && view.storage.snapshots.is_empty());
    assert!(view.running_jobs().next().is_none(), "no file is removed");
}

#[test]
fn schedule_of_snapshots_keeps_its_layers_few() {
    let (mut world, vm) = World::with_vm_on_current_hosts();
    let keeping = |last| {
        let retention = berth_model::storage::Retention { last, ..Default::default() };
        let request = ScheduleRequest {
            name: "daily".into(),
            selector: Some(String::new()),
            retention,
            ..ScheduleRequest::default()
        };
        set_schedules(&world.cluster, "local", &ScheduleChanges { put: vec![request], remove: Vec::new() })
    };
    assert!(keeping(0).is_err() && keeping(15).is_err());
    world.apply_ok(keeping(2).unwrap().unwrap());
    let mut scheduler = Scheduler::default();
    for _ in 0..8 {
        world.pass_time(Millis(BackupSchedule::DAY.0 / 2));
        for command in scheduler.plan(&world.cluster, world.now, &fresh_uid) {
            world.apply_ok(command);
        }
        world.finish_jobs(true);
    }
    assert!((2..=3).contains(&world.cluster.snapshots_in_tree(vm.0).count()));
    let status = VmBackups::of(&world.cluster, &world.cluster.vms[&vm], world.now);
    assert!(status.good == 0 && status.schedules.is_empty(), "a snapshot is no backup");
}
