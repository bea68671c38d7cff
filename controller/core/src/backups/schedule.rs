//! Finds the work of schedules. It follows from the backups that exist, so a new leader neither repeats nor skips any.
//!
//! A schedule looks only at the VMs that it selects. The backups of a VM that a new cluster has not restored yet stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::host::Liveness;
use berth_model::storage::{BackupFacts, Job, JobAction};
use berth_model::vm::Vm;
use berth_model::{HostUid, Millis, Name, Timestamp, Uid, VmUid};
use berth_state::claims::Operation;
use berth_state::storage::{
    BackupCommand, NewObject, PackedSnapshot, SnapshotSource, SnapshotsByVolume, StorageCommand,
};
use berth_state::table::{Subset, Table, uncounted};
use berth_state::{Body, Cluster};

use super::hosts_of;
use super::queues::{Queues, Selection};
use super::retention::{expired, last_backups_of_lost_disks};
use super::status::{all_schedules, is_made_by};

/// Each attempt freezes the guest and may read all its disks.
const RETRY_DELAY: Millis = Millis::seconds(900);
/// What a backup has given way to gets this time to begin.
const REST_AFTER_GIVING_WAY: Millis = Millis::seconds(30);
/// So many removals may run in a pool, and [`REMOVALS_PER_BACKUP`] for each backup that may, so that retention keeps up.
const BASE_REMOVALS: usize = 64;
const REMOVALS_PER_BACKUP: usize = 2;

#[derive(Default)]
pub(crate) struct Scheduler {
    /// No backup expires meanwhile (invariant: A wrong clock deletes nothing).
    pub(crate) is_time_in_doubt: bool,
    /// Until when a failure is not followed by another attempt: by pool, schedule, and the UID of the VM or the backup.
    attempts: BTreeMap<(Uid, Name, Uid), Timestamp>,
    /// By pool and schedule.
    queues: BTreeMap<(Uid, Name), Queues>,
    seen_vms: Table<VmUid, Arc<Vm>>,
    seen_backups: SnapshotsByVolume,
    jobs_that_gave_way: Subset<Uid, Arc<Job>>,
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

impl Scheduler {
    pub(crate) fn plan(&mut self, view: &Cluster, now: Timestamp, fresh_uid: &dyn Fn() -> Uid) -> Vec<Body> {
        // A clock that is set back must not prolong a delay.
        self.attempts.retain(|_, until| now < *until && until.since(now) <= RETRY_DELAY);
        let has_just_ended =
            |job: &Job| job.end.as_ref().is_some_and(|(at, _)| now.distance(*at) < REST_AFTER_GIVING_WAY);
        let gave_way = self.jobs_that_gave_way.update(&view.storage.jobs, |job| !job.gave_way_to.is_empty());
        let jobs = gave_way.values().filter(|job| job.is_running() || has_just_ended(job));
        let yielded: BTreeSet<VmUid> = jobs.filter_map(|job| job.vm).collect();
        // That is no failure, so it is made up as soon as the way is free.
        self.attempts.retain(|(_, _, subject), _| !yielded.contains(&VmUid(*subject)));
        let (changed, mut earlier) = (self.take_changed_vms(view), std::mem::take(&mut self.queues));
        let backing_up = view.running_jobs().filter(|job| job.writes_backup());
        let mut round = Round {
            view,
            now,
            fresh_uid,
            attempts: &mut self.attempts,
            yielded,
            busy_hosts: backing_up.filter_map(|job| job.host).collect(),
            in_use: view.running_jobs().filter_map(|job| Some(view.snapshot_of_job(job)?.uid)).collect(),
            commands: cancel_stranded_verifications(view),
        };
        for (pool, name, schedule) in all_schedules(view) {
            if pool.backups.is_being_read || pool.is_withheld() || hosts_of(view, pool).next().is_none() {
                continue;
            }
            let (key, selection) = ((pool.meta.uid, name.clone()), Selection { view, now, pool, name, schedule });
            let mut queues = earlier.remove(&key).unwrap_or_default();
            queues.update(selection, &changed);
            debug_assert_eq!(
                queues,
                uncounted(|| {
                    let mut rebuilt = Queues::default();
                    rebuilt.update(selection, &changed);
                    rebuilt
                })
            );
            if !self.is_time_in_doubt {
                round.expire(&selection, &queues);
            }
            round.back_up(&selection, &queues);
            round.verify(&selection, &queues);
            self.queues.insert(key, queues);
        }
        round.commands
    }

    fn take_changed_vms(&mut self, view: &Cluster) -> BTreeSet<VmUid> {
        let by_backups =
            view.snapshots_by_volume().changes_since(&self.seen_backups).map(|(volume, ..)| VmUid(volume.0));
        let changed = view.vms.changes_since(&self.seen_vms).map(|(vm, ..)| *vm).chain(by_backups).collect();
        (self.seen_vms, self.seen_backups) = (view.vms.clone(), view.snapshots_by_volume().clone());
        changed
    }
}

impl Round<'_> {
    fn back_up(&mut self, selection: &Selection<'_>, queues: &Queues) {
        let (view, due) = (self.view, selection.schedule.due_at(self.now));
        let mut free = self.free_slots(selection, |job| matches!(job.action, JobAction::Snapshot { .. }));
        let is_quick = selection.pool.schedules_snapshots();
        for vm in queues.unsaved.in_order().filter_map(|(_, vm)| view.vms.get(&vm)) {
            if free == 0 {
                break;
            }
            let Some(host) = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host)) else {
                continue;
            };
            let can_start = (is_quick || !self.busy_hosts.contains(&host.uid()))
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

    fn verify(&mut self, selection: &Selection<'_>, queues: &Queues) {
        let free = self.free_slots(selection, |job| job.action == JobAction::Verify);
        let can_begin = |backup: &&PackedSnapshot| {
            backup.is_good()
                && selection.is_verification_due(backup.verified_at)
                && !self.in_use.contains(&backup.uid)
                && !self.attempts.contains_key(&(selection.pool.meta.uid, selection.name.clone(), backup.uid))
        };
        let vms = queues
            .verifiable
            .in_order()
            .take_while(|((verified_at, _), _)| selection.is_verification_due(*verified_at));
        let by_vm = vms.map(|(_, vm)| selection.backups_of(vm).into_iter().filter(can_begin).collect::<Vec<_>>());
        let mut due: Vec<_> = by_vm.filter(|backups| !backups.is_empty()).take(free).flatten().collect();
        due.sort_by_key(|backup| selection.turn_of(backup));
        for backup in due.into_iter().take(free) {
            self.attempt(selection, backup.uid);
            self.commands.push(BackupCommand::Verify { job: (self.fresh_uid)(), backup: backup.to_ref() }.into());
        }
    }

    fn expire(&mut self, selection: &Selection<'_>, queues: &Queues) {
        let Selection { view, now, pool, schedule, .. } = *selection;
        let removed = view.running_jobs().filter_map(|job| job.deleted_file());
        let running = removed.filter(|file| file.pool == pool.meta.name && file.layers.is_none()).count();
        let writers: usize = pool.backups.schedules.values().map(|schedule| schedule.max_running as usize).sum();
        let free = (BASE_REMOVALS + REMOVALS_PER_BACKUP * writers).saturating_sub(running);

        let of_vms = queues.with_expired.in_order().filter_map(|((), vm)| view.vms.get(&vm)).flat_map(|vm| {
            let backups = selection.backups_of(vm.uid());
            let (successor, spared) = (
                backups.iter().copied().find(|backup| backup.is_good()),
                last_backups_of_lost_disks(view, vm, &backups),
            );
            let old = expired(schedule, &backups, now).into_iter().filter(move |backup| !spared.contains(&backup.uid));
            old.filter_map(move |backup| {
                Some((backup.uid, BackupCommand::Expire { backup: backup.to_ref(), successor: successor?.to_ref() }))
            })
        });
        let is_over = |deleted_at: Timestamp| Some(view.certain_time().since(deleted_at)) >= schedule.keeps_deleted;
        let deleted = queues.deleted.in_order().take_while(|(deleted_at, _)| is_over(*deleted_at));
        let outlived =
            deleted.flat_map(|(_, vm)| selection.backups_of(vm)).filter(|backup| view.has_outlived_its_vm(backup));
        let of_deleted = outlived.map(|backup| (backup.uid, BackupCommand::ExpireAfterVm { backup: backup.to_ref() }));
        let unused = of_vms.chain(of_deleted).filter(|(backup, _)| self.in_use.insert(*backup));
        self.commands.extend(unused.take(free).map(|(_, command)| command.into()));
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

/// On a lost host, they would keep their backups from expiring, and from being verified elsewhere.
fn cancel_stranded_verifications(view: &Cluster) -> Vec<Body> {
    let is_stranded = |job: &Job| {
        job.action == JobAction::Verify
            && job.host.and_then(|host| view.hosts.get(&host)).is_some_and(|host| host.liveness == Liveness::Lost)
            && view.snapshot_of_job(job).is_some_and(|backup| backup.schedule().is_some())
    };
    view.running_jobs()
        .filter(|job| is_stranded(job))
        .map(|job| StorageCommand::CancelJob { job: job.meta.uid }.into())
        .collect()
}

/// The name of a scheduled backup, such as `web-1-20260304-0200-k3f9`.
fn backup_name(vm: &Name, now: Timestamp, uid: Uid) -> Name {
    let (digits, uid): (String, _) = (now.to_string().chars().filter(char::is_ascii_digit).collect(), uid.as_str());
    let name = format!("{:.44}-{}-{}-{}", vm.as_str(), &digits[..8], &digits[8..12], &uid[uid.len() - 4..]);
    name.parse().expect("a name, digits and a part of a UID make a name")
}
