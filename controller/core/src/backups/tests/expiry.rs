//! Backups of deleted VMs, and retention for many VMs.

use berth_model::VolumeUid;
use berth_model::storage::Job;

use super::*;
use crate::storage::job_task;

const DAY: Millis = BackupSchedule::DAY;

/// Returns how many backups are left.
fn count_after_days(world: &mut World, days: u64) -> usize {
    world.pass_time(Millis(days * DAY.0));
    world.apply_ok(Body::CheckTime { now: world.now, is_steady: true });
    while look(world) > 0 {
        world.finish_jobs(true);
    }
    backups(world).len()
}

/// The VM had two backups of the schedule, and `a`, which was made by hand. All are old when it is deleted.
fn world_with_deleted_vm(keeps_deleted: Option<Millis>) -> (World, BackupDescription) {
    let mut world = world_with_schedule(BackupSchedule { keeps_deleted, ..daily_schedule() }, &[1]);
    world.apply_ok(create_snapshot("a", SnapshotSource::Vm(vm_uid(1)), Some("vault")));
    world.finish_jobs(true);
    let description = describe(&world.cluster, &ReversingSeal, &backups(&world)[0]);
    assert_eq!([1, 1].map(|days| count_after_days(&mut world, days)), [2, 3]);
    world.pass_time(Millis(100 * DAY.0));
    world.confirm_dead(1);
    world.apply_ok(delete_vm_command(vm_uid(1)));
    assert!(world.cluster.vms.is_empty());
    (world, description)
}

fn expire_newest(world: &World) -> Body {
    BackupCommand::ExpireAfterVm { backup: BackupRef::of(&backups(world)[2]) }.into()
}

#[test]
fn scheduled_backups_expire_after_the_deletion_if_the_schedule_says_so() {
    for (keeps_deleted, expected) in [(None, [3, 3, 3]), (Some(Millis(7 * DAY.0)), [3, 1, 1])] {
        let (mut world, _) = world_with_deleted_vm(keeps_deleted);
        let expiries =
            world.cluster.snapshots_by_name(None, None).filter_map(|backup| world.cluster.expiry_after_vm(backup));
        assert_eq!(expiries.max(), keeps_deleted.map(|span| world.cluster.last_entry_time.plus(span)));
        world.apply_rejected(expire_newest(&world));
        assert_eq!([6, 1, 1000].map(|days| count_after_days(&mut world, days)), expected);
    }
}

#[test]
fn clock_that_jumps_ends_no_backup_of_a_deleted_vm() {
    let (mut world, _) = world_with_deleted_vm(Some(DAY));
    world.now = world.now.plus(Millis(1000 * DAY.0));
    world.apply_rejected(expire_newest(&world));
    assert_eq!(look(&mut world), 0);
}

#[test]
fn restored_vm_keeps_its_backups() {
    let (mut world, description) = world_with_deleted_vm(Some(DAY));
    restore(&mut world, &description, &RestoreOptions::default()).unwrap();
    world.finish_jobs(true);
    assert_eq!(count_after_days(&mut world, 30), 3);
    world.apply_rejected(expire_newest(&world));
}

#[test]
fn removals_keep_up_with_the_backups() {
    let schedule = BackupSchedule { max_running: 30, ..daily_schedule() };
    let mut world =
        world_with_schedule(BackupSchedule { retention: Retention::default(), ..schedule.clone() }, &[1, 2]);
    (0..42).for_each(|_| pass_day(&mut world));
    world.apply_ok(put_schedule(schedule));
    assert_eq!(look(&mut world), 80);
}

#[test]
fn volume_decides_which_host_removes_a_backup() {
    let (mut world, _) = world_with_backup();
    let mut file = backups(&world)[0].disks[0].file.clone();
    world.apply_ok(delete_backup());
    let mut job = Job::clone(world.cluster.running_jobs().next().unwrap());
    for (near, expected) in [(1, 1), (2, 2), (3, 1)] {
        file.series = Some(VolumeUid(host_uid(near).0));
        job.action = JobAction::Delete { file: file.clone() };
        assert_eq!(job_task(&world.cluster, &job, |_, _, _| None).unwrap().0.uid(), host_uid(expected));
    }
}
