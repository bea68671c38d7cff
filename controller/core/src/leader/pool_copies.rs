//! The duty that lets each copy of a backup pool follow its source (decision 46).
//!
//! A pass is no job, because it belongs to no project, holds nothing up, and can end anywhere. Its host gives it up when no
//! leader asks for it any more.

use std::collections::BTreeMap;

use berth_model::host::Host;
use berth_model::storage::{CopySettings, JobResult, Pool, PoolCopyTask, Task, TaskStatus, Work};
use berth_model::{HostUid, Millis, Revision, Timestamp, Uid};
use berth_state::Cluster;
use berth_state::storage::BackupCommand;

use super::duty::{Duty, Step};
use crate::backups::hosts_of;
use crate::ports::CallError;
use crate::storage::{access_of_pool, limit_text, secret_of_pool};

const CHECK_INTERVAL: Millis = Millis::seconds(5);
/// Also without a change in the state, for deletions that are due and for backups of etcd.
const MAX_REST: Millis = Millis::seconds(3600);
/// A pass takes four requests for each volume, which may cost money.
const REST_PER_BACKUP: Millis = Millis(500);
/// Each failure in a row adds this to the rest.
const RETRY_DELAY: Millis = Millis::seconds(10);

/// By the UID of the copy. Each waits for one event.
#[derive(Default)]
pub(super) struct PoolCopies(BTreeMap<Uid, Follower>);

#[derive(Default)]
struct Follower {
    pass: Option<Pass>,
    /// As of the start of the last pass; none if that has failed.
    copied: Option<Marks>,
    ended_at: Option<Millis>,
    failures: usize,
}

struct Pass {
    host: HostUid,
    task: Task,
    began_at: Timestamp,
}

/// Differs when there is something to do.
#[derive(PartialEq)]
struct Marks {
    settings: CopySettings,
    backups: u64,
    revision_sum: u64,
    of_pool: Option<Revision>,
}

pub(super) enum Event {
    Due,
    Answered(Result<TaskStatus, CallError>),
}

impl Duty for PoolCopies {
    type Event = (Uid, Event);

    fn look(&mut self, step: &mut Step<'_, Self::Event>) {
        for pool in step.view.pools().filter(|pool| pool.backups.copy.is_some()) {
            self.0.entry(pool.meta.uid).or_insert_with(|| {
                step.after(CHECK_INTERVAL, (pool.meta.uid, Event::Due));
                Follower::default()
            });
        }
    }

    fn handle(&mut self, (uid, event): Self::Event, step: &mut Step<'_, Self::Event>) {
        let (view, Some(follower)) = (step.view, self.0.get_mut(&uid)) else { return };
        let pool = view.pools().find(|pool| pool.meta.uid == uid);
        let settings = pool.and_then(|pool| pool.backups.copy.as_ref()).map(|copy| &copy.settings);
        let (mut pass, answer) = match (follower.pass.take(), event, pool.zip(settings)) {
            (Some(pass), Event::Answered(answer), _) => (pass, answer),
            (.., Some((pool, settings))) => return follower.begin_if_due(pool, settings, step),
            (.., None) => return drop(self.0.remove(&uid)),
        };
        let failure = match answer {
            Ok(TaskStatus::Running(_)) => {
                pass.task.is_cancelled = settings != follower.copied.as_ref().map(|marks| &marks.settings);
                return follower.send(uid, pass, step);
            }
            _ if pass.task.is_cancelled => return step.after(CHECK_INTERVAL, (uid, Event::Due)),
            Ok(TaskStatus::Ended(JobResult::Failed { message })) => message,
            Ok(TaskStatus::Ended(_)) => String::new(),
            Err(error) => error.to_string(),
        };
        follower.end(uid, pass.began_at, failure, step);
    }
}

impl Follower {
    fn begin_if_due(&mut self, pool: &Pool, settings: &CopySettings, step: &mut Step<'_, (Uid, Event)>) {
        let (uid, marks) = (pool.meta.uid, marks_of(step.view, settings));
        let rest = if self.copied.as_ref() == Some(&marks) {
            MAX_REST
        } else {
            Millis(REST_PER_BACKUP.0 * marks.backups + RETRY_DELAY.0 * self.failures as u64).min(MAX_REST)
        };
        if !pool.is_initialised || pool.is_withheld() || self.ended_at.is_some_and(|at| step.now.0 < at.0 + rest.0) {
            return step.after(CHECK_INTERVAL, (uid, Event::Due));
        }
        self.copied = Some(marks);
        match self.plan(pool, settings, step) {
            Ok(pass) => self.send(uid, pass, step),
            Err(failure) => self.end(uid, step.services.wall_clock(), failure, step),
        }
    }

    fn plan(&self, pool: &Pool, settings: &CopySettings, step: &mut Step<'_, (Uid, Event)>) -> Result<Pass, String> {
        let (view, seal, began_at) = (step.view, step.services.seal(), step.services.wall_clock());
        let source = view.pool(&settings.source).ok_or("its source is gone")?;
        let is_able = |host: &Host| host.inventory.has_release_0_4() && view.pool_space(source, host).is_ok();
        let hosts: Vec<_> = hosts_of(view, pool).filter(|host| is_able(&view.hosts[host])).collect();
        let turn =
            self.failures.checked_rem(hosts.len()).ok_or("no host that is alive and upgraded can use both pools")?;
        let secret_of = |pool: &Pool| secret_of_pool(view, seal, &pool.meta.name).map_err(|error| error.message);
        let work = Work::CopyPool(PoolCopyTask {
            source: source.to_ref(),
            target: pool.to_ref(),
            target_secret: secret_of(pool)?,
            now: step.is_time_settled().then_some(began_at),
            keeps_deleted: settings.keeps_deleted,
            bandwidth: settings.bandwidth,
        });
        let access = access_of_pool(view, seal, &settings.source).map_err(|error| error.message)?;
        let task = Task { secret: secret_of(source)?, access, ..Task::new(step.fresh_uid(), work) };
        Ok(Pass { host: hosts[turn], task, began_at })
    }

    fn send(&mut self, pool: Uid, pass: Pass, step: &mut Step<'_, (Uid, Event)>) {
        let Some(host) = step.view.hosts.get(&pass.host) else {
            return self.end(pool, pass.began_at, "its host was removed".into(), step);
        };
        step.run_task(host, pass.task.clone(), move |answer| (pool, Event::Answered(answer)));
        self.pass = Some(pass);
    }

    fn end(&mut self, pool: Uid, began_at: Timestamp, mut failure: String, step: &mut Step<'_, (Uid, Event)>) {
        self.ended_at = Some(step.now);
        if failure.is_empty() {
            self.failures = 0;
        } else {
            (self.failures, self.copied) = (self.failures + 1, None);
        }
        limit_text(&mut failure);
        step.propose(vec![BackupCommand::NoteCopy { pool, began_at, failure }.into()], move |_| (pool, Event::Due));
    }
}

/// A deleted backup counts until its files are gone.
fn marks_of(view: &Cluster, settings: &CopySettings) -> Marks {
    let (written, revision_sum) = view.count_backups_in(&settings.source);
    let deleted = view.running_jobs().filter_map(|job| job.deleted_file()).filter(|file| file.pool == settings.source);
    let of_pool = view.pool(&settings.source).map(|source| source.meta.revision);
    Marks { settings: settings.clone(), backups: written + deleted.count() as u64, revision_sum, of_pool }
}
