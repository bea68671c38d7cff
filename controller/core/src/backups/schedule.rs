//! Finds the work of schedules. It follows from the backups that exist, so a new leader neither repeats nor skips any.
//!
//! A schedule looks only at the VMs that it selects. The backups of a VM that is deleted, or that a new cluster has not
//! restored yet, stay.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::storage::{BackupFacts, BackupSchedule, Job, JobAction, Pool, Retention, Snapshot};
use berth_model::vm::Vm;
use berth_model::{HostUid, Millis, Name, Timestamp, Uid, VmUid, VolumeUid};
use berth_state::claims::Operation;
use berth_state::storage::{BackupCommand, BackupRef, NewObject, SnapshotSource};
use berth_state::time::MAX_ERROR;
use berth_state::{Body, Cluster};

use super::hosts_of;
use super::status::{all_schedules, due_time, is_made_by, made_by};

/// Each attempt freezes the guest and may read all its disks.
const RETRY_DELAY: Millis = Millis::seconds(900);
/// What a backup has given way to gets this time to begin.
const REST_AFTER_GIVING_WAY: Millis = Millis::seconds(30);
/// The leader asks about each removal every few seconds.
const MAX_REMOVALS: usize = 64;

#[derive(Default)]
pub(crate) struct Scheduler {
    /// No backup expires meanwhile (invariant: A wrong clock deletes nothing).
    pub(crate) is_time_in_doubt: bool,
    /// Until when a failure is not followed by another attempt: by pool, schedule, and the UID of the VM or the backup.
    attempts: BTreeMap<(Uid, Name, Uid), Timestamp>,
}

/// One look at all schedules.
struct Round<'a> {
    view: &'a Cluster,
    now: Timestamp,
    fresh_uid: &'a dyn Fn() -> Uid,
    attempts: &'a mut BTreeMap<(Uid, Name, Uid), Timestamp>,
    /// The VMs whose backup has just given way, or that get one in this round.
    yielded: BTreeSet<VmUid>,
    /// A backup slows down the other guests of its host, so each host gets one at a time.
    busy_hosts: BTreeSet<HostUid>,
    /// Backups that a job reads or writes.
    in_use: BTreeSet<Uid>,
    commands: Vec<Body>,
}

/// A schedule, and its VMs with the backups that it has made of them.
struct Selection<'a> {
    pool: &'a Pool,
    name: &'a Name,
    schedule: &'a BackupSchedule,
    vms: Vec<(&'a Vm, Vec<&'a Snapshot>)>,
}

impl Scheduler {
    pub(crate) fn plan(&mut self, view: &Cluster, now: Timestamp, fresh_uid: &dyn Fn() -> Uid) -> Vec<Body> {
        // A clock that is set back must not prolong a delay.
        self.attempts.retain(|_, until| now < *until && until.since(now) <= RETRY_DELAY);
        let has_just_ended =
            |job: &Job| job.end.as_ref().is_some_and(|(at, _)| now.distance(*at) < REST_AFTER_GIVING_WAY);
        let jobs = view
            .storage
            .jobs
            .values()
            .filter(|job| !job.gave_way_to.is_empty() && (job.is_running() || has_just_ended(job)));
        let yielded: BTreeSet<VmUid> = jobs.filter_map(|job| job.vm).collect();
        // That is no failure, so it is made up as soon as the way is free.
        self.attempts.retain(|(_, _, subject), _| !yielded.contains(&VmUid(*subject)));
        let backing_up = view.running_jobs().filter(|job| job.writes_backup());
        let mut round = Round {
            view,
            now,
            fresh_uid,
            attempts: &mut self.attempts,
            yielded,
            busy_hosts: backing_up.filter_map(|job| job.host).collect(),
            in_use: view.running_jobs().filter_map(|job| Some(view.snapshot_of_job(job)?.meta.uid)).collect(),
            commands: Vec::new(),
        };
        for (pool, name, schedule) in all_schedules(view) {
            if pool.backups.is_being_read || pool.is_withheld() || hosts_of(view, pool).next().is_none() {
                continue;
            }
            let vms = view.vms.values().filter(|vm| !vm.meta.is_deleting() && schedule.selects(&vm.meta));
            let vms = vms.map(|vm| (&**vm, made_by(view, vm, pool, name).collect())).collect();
            let selection = Selection { pool, name, schedule, vms };
            if !self.is_time_in_doubt {
                round.expire(&selection);
            }
            round.back_up(&selection);
            round.verify(&selection);
        }
        round.commands
    }
}

impl Round<'_> {
    fn back_up(&mut self, selection: &Selection<'_>) {
        let (view, due) = (self.view, selection.schedule.due_at(self.now));
        let is_current = |backup: &&Snapshot| due_time(backup).is_some_and(|time| (due..=self.now).contains(&time));
        // A damaged backup is followed by a second one, which repairs it; not by more, if the store damages them all.
        let is_served = |backups: &[&Snapshot]| match backups.iter().copied().filter(is_current).collect::<Vec<_>>()[..]
        {
            [] => false,
            [only] => only.damage.is_empty(),
            _ => true,
        };
        let mut waiting: Vec<_> = selection.vms.iter().filter(|(_, backups)| !is_served(backups)).collect();
        // If an interval is too short for all VMs, none is left out each time.
        waiting.sort_by_cached_key(|(_, backups)| backups.first().map(|backup| backup.meta.created_at));
        let mut free = self.free_slots(selection, |job| matches!(job.action, JobAction::Snapshot { .. }));
        let is_quick = selection.pool.schedules_snapshots();
        for (vm, _) in waiting {
            let Some(host) = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host)) else {
                continue;
            };
            let can_start = free > 0
                && (is_quick || !self.busy_hosts.contains(&host.uid()))
                && view.runs_tasks(host)
                && view.pool_space(selection.pool, host).is_ok()
                && vm.observed.is_some()
                && !self.yielded.contains(&vm.uid())
                && view.claim_against(vm.uid(), Operation::ScheduledBackup).is_none();
            if !can_start || !self.attempt(selection, vm.meta.uid) {
                continue;
            }
            let uid = (self.fresh_uid)();
            self.commands.push(
                BackupCommand::Create {
                    backup: NewObject::new(uid, vm.meta.project.clone(), backup_name(&vm.meta.name, self.now, uid)),
                    source: SnapshotSource::Vm(vm.uid()),
                    pool: selection.pool.meta.name.clone(),
                    freeze: Job::DEFAULT_FREEZE,
                    facts: BackupFacts { schedule: Some((selection.name.clone(), due)), ..BackupFacts::default() },
                }
                .into(),
            );
            self.busy_hosts.extend((!is_quick).then_some(host.uid()));
            self.yielded.insert(vm.uid());
            free -= 1;
        }
    }

    fn verify(&mut self, selection: &Selection<'_>) {
        let Some(every) = selection.schedule.verify_every else { return };
        let is_due = |backup: &&Snapshot| {
            backup.is_good()
                && !self.in_use.contains(&backup.meta.uid)
                && backup.facts.verified_at.is_none_or(|time| self.now.distance(time) >= every)
        };
        let mut due: Vec<_> = selection.vms.iter().flat_map(|(_, backups)| backups).copied().filter(is_due).collect();
        due.sort_by_cached_key(|backup| (backup.facts.verified_at, std::cmp::Reverse(backup.meta.created_at)));
        let mut free = self.free_slots(selection, |job| job.action == JobAction::Verify);
        for backup in due {
            if free > 0 && self.attempt(selection, backup.meta.uid) {
                self.commands
                    .push(BackupCommand::Verify { job: (self.fresh_uid)(), backup: BackupRef::of(backup) }.into());
                free -= 1;
            }
        }
    }

    fn expire(&mut self, selection: &Selection<'_>) {
        let is_removal = |job: &Job| matches!(&job.action, JobAction::Delete { file } if file.pool == selection.pool.meta.name && file.layers.is_none());
        let mut free = MAX_REMOVALS.saturating_sub(self.view.running_jobs().filter(|job| is_removal(job)).count());
        for (vm, backups) in &selection.vms {
            let Some(successor) = backups.iter().find(|backup| backup.is_good()) else { continue };
            let spared = last_backups_of_lost_disks(self.view, vm, backups);
            for backup in expired(selection.schedule, backups, self.now) {
                if free > 0 && !spared.contains(&backup.meta.uid) && self.in_use.insert(backup.meta.uid) {
                    self.commands.push(
                        BackupCommand::Expire { backup: BackupRef::of(backup), successor: BackupRef::of(successor) }
                            .into(),
                    );
                    free -= 1;
                }
            }
        }
    }

    /// A job that waits for a lost host takes no slot.
    fn free_slots(&self, selection: &Selection<'_>, is_counted: impl Fn(&Job) -> bool) -> usize {
        let view = self.view;
        let is_working =
            |job: &Job| job.host.and_then(|host| view.hosts.get(&host)).is_some_and(|host| view.runs_tasks(host));
        let jobs = view.running_jobs().filter(|job| is_counted(job) && is_working(job));
        let own = jobs
            .filter_map(|job| view.snapshot_of_job(job))
            .filter(|backup| is_made_by(backup, selection.pool, selection.name));
        (selection.schedule.max_running as usize).saturating_sub(own.count())
    }

    /// Notes an attempt, unless the last one was a short time ago and in the same interval.
    fn attempt(&mut self, selection: &Selection<'_>, subject: Uid) -> bool {
        let Selection { pool, name, schedule, .. } = *selection;
        let key = (pool.meta.uid, name.clone(), subject);
        let is_allowed = !self.attempts.contains_key(&key);
        let until = self.now.plus(RETRY_DELAY).min(schedule.next_at(self.now));
        self.attempts.entry(key).or_insert(until);
        is_allowed
    }
}

/// The backups of a boot disk that has replaced one on a dead host do not have the data of that.
fn last_backups_of_lost_disks(view: &Cluster, vm: &Vm, backups: &[&Snapshot]) -> Vec<Uid> {
    let boot_disk = view.volumes.get(&VolumeUid(vm.meta.uid));
    let Some(replacement) = boot_disk.filter(|disk| disk.meta.created_at > vm.meta.created_at) else {
        return Vec::new();
    };
    let earlier = view.former_boot_disks(vm);
    let losses = earlier.iter().chain([replacement]).map(|disk| disk.meta.created_at);
    let last_before = |loss| backups.iter().find(|backup| backup.is_good() && backup.meta.created_at < loss);
    losses.filter_map(last_before).map(|backup| backup.meta.uid).collect()
}

/// Those backups of one VM, which are sorted newest first, that need not stay (invariant: Retention keeps a good backup).
///
/// Damaged ones fill no place of a rule. They stay while an older good one does, because a backup may repair them.
fn expired<'a>(schedule: &BackupSchedule, backups: &[&'a Snapshot], now: Timestamp) -> Vec<&'a Snapshot> {
    let good: Vec<_> = backups.iter().copied().filter(|backup| backup.is_good()).collect();
    // A backup has the entry time, and the leader's time at which it was due. If they do not fit, either may be the right one.
    let entry_time = |backup: &Snapshot| backup.meta.created_at;
    let leader_time = |backup: &Snapshot| {
        due_time(backup).filter(|due| entry_time(backup).since(*due) > schedule.every).unwrap_or(backup.meta.created_at)
    };
    let latest = now.plus(MAX_ERROR);
    let mut kept = kept_by_rules(schedule, &good, entry_time, latest);
    kept.extend(kept_by_rules(schedule, &good, leader_time, latest));
    let undated = good.iter().filter(|backup| leader_time(backup) > latest);
    let verified = good.iter().find(|backup| schedule.verify_every.is_some() && backup.facts.verified_at.is_some());
    kept.extend(undated.chain(verified).chain(good.first()).map(|backup| backup.meta.uid));
    let oldest_kept = backups.iter().rposition(|backup| kept.contains(&backup.meta.uid));
    let Some(oldest_kept) = oldest_kept.filter(|_| schedule.retention != Retention::default()) else {
        return Vec::new();
    };
    let is_expired = |(index, backup): &(usize, &Snapshot)| {
        backup.is_written() && !kept.contains(&backup.meta.uid) && (backup.is_good() || *index > oldest_kept)
    };
    backups.iter().copied().enumerate().filter(is_expired).map(|(_, backup)| backup).collect()
}

/// Backups with a time after `latest` are from a wrong clock, and fill no place of a rule.
fn kept_by_rules(
    schedule: &BackupSchedule,
    backups: &[&Snapshot],
    time_of: impl Fn(&Snapshot) -> Timestamp,
    latest: Timestamp,
) -> BTreeSet<Uid> {
    let mut dated: Vec<_> = backups.iter().copied().filter(|backup| time_of(backup) <= latest).collect();
    dated.sort_by_key(|backup| std::cmp::Reverse(time_of(backup)));
    let times: Vec<_> = dated.iter().map(|backup| time_of(backup)).collect();
    let kept = dated.iter().zip(schedule.retention.keeps(&times, &schedule.time_zone)).filter(|(_, is_kept)| *is_kept);
    kept.map(|(backup, _)| backup.meta.uid).collect()
}

/// The name of a scheduled backup, such as `web-1-20260304-0200-k3f9`.
fn backup_name(vm: &Name, now: Timestamp, uid: Uid) -> Name {
    let (digits, uid): (String, _) = (now.to_string().chars().filter(char::is_ascii_digit).collect(), uid.as_str());
    let name = format!("{:.44}-{}-{}-{}", vm.as_str(), &digits[..8], &digits[8..12], &uid[uid.len() - 4..]);
    name.parse().expect("a name, digits and a part of a UID make a name")
}
