//! The duty that keeps in each shared pool the images of its disks (invariant: A pool is complete, decision 30).
//!
//! When no host that is alive has such an image, one copies it back. Placement, jobs and hosts of older releases then find it
//! there like any other. The duty needs nothing from the state that it has put there, so it works at every cluster version
//! with pools; version 4 adds the record from which users learn the result.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::host::Host;
use berth_model::image::Sha256Digest;
use berth_model::storage::{ImageInPool, JobResult, Pool, PoolImageWork, PoolRef, Task, TaskStatus, Work};
use berth_model::{HostUid, Millis, Uid};
use berth_state::storage::{ImageNeed, PoolImageUse, StorageCommand};
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step, check_accepted};
use crate::ports::{CallError, Readable};
use crate::storage::{limit_text, needs_clean_up};

/// After a failure. Also after a fetch, for the host's report of the image.
const RETRY_DELAY: Millis = Millis::seconds(10);
/// Longer, because a removal may read the header of every disk.
const REMOVAL_RETRY_DELAY: Millis = Millis::seconds(60);
/// Finds a copy that somebody has removed, and one whose last disk the cluster did not know.
const CHECK_INTERVAL: Millis = Millis::seconds(3600);
/// Before a call, a read or a proposal without an answer is repeated.
const REPEAT_DELAY: Millis = Millis::seconds(1);
/// Then another host gets the work, and begins the copy anew.
const MAX_UNANSWERED_CALLS: u32 = 5;
/// Of each kind in one pool: a large image does not hold up the others, and guests keep most of the bandwidth.
const MAX_PARALLEL_TASKS: usize = 4;
/// Limits the size of a command.
const MAX_NOTES: usize = 200;
/// How long a host that did not know the task is not asked again. Each host adds a second, so that all of a large cluster
/// can be asked in this time.
const OLD_HOST_DELAY: Millis = Millis::seconds(30);

#[derive(Default)]
pub(super) struct PoolImages {
    /// Whether a read of this term has succeeded. An older state may lack the disk that needs an image.
    is_confirmed: bool,
    /// Whether a read or a proposal has no reply yet.
    awaits_log: bool,
    /// By UID. A deleted pool stays until its last removal has been sent.
    pools: BTreeMap<Uid, PoolWork>,
    /// With the time at which they may have been upgraded.
    old_hosts: BTreeMap<HostUid, Millis>,
    image_use: PoolImageUse,
}

struct PoolWork {
    pool: PoolRef,
    /// At the last look.
    needs: BTreeMap<Sha256Digest, ImageNeed>,
    /// What hosts have answered in this term, since the pool last began to need the image.
    found: BTreeMap<Sha256Digest, ImageInPool>,
    running: BTreeSet<Action>,
    not_before: BTreeMap<Action, Millis>,
    /// What was needed at some time since the last removal began.
    kept: BTreeSet<Sha256Digest>,
    /// The host whose task has succeeded last.
    last_host: Option<HostUid>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Action {
    Store(Sha256Digest),
    Fetch(Sha256Digest),
    RemoveOthers,
}

pub(super) struct Call {
    pool: Uid,
    action: Action,
    host: Arc<Host>,
    task: Task,
    unanswered: u32,
}

pub(super) enum Event {
    Due,
    Read { is_confirmed: bool },
    Proposed { is_committed: bool },
    MayUseLog,
    Answer(Box<Call>, Result<TaskStatus, CallError>),
    Repeat(Box<Call>),
}

impl Duty for PoolImages {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, now) = (step.view, step.now);
        let mut needs = self.image_use.needs(view);
        if !self.is_confirmed {
            if !needs.is_empty() && !std::mem::replace(&mut self.awaits_log, true) {
                step.read(|result| Event::Read { is_confirmed: result.is_ok() });
            }
            return;
        }
        self.old_hosts.retain(|_, until| *until > now);
        let mut notes = Vec::new();
        for pool in view.pools() {
            let Some(needs) = needs.remove(&pool.meta.name) else { continue };
            let work = self.pools.entry(pool.meta.uid).or_insert_with(|| PoolWork::new(pool));
            work.update(pool, needs, now);
            // No copy goes while the state says, or may soon say, that the pool has it.
            let may_remove = !self.awaits_log && pool.images.keys().all(|image| work.needs.contains_key(image));
            let due = work.due_actions(view, pool, may_remove);
            work.start(pool, &due, &self.old_hosts, step);
            notes.extend(work.notes(pool).filter(|_| view.records_pool_images()));
        }
        self.pools.retain(|uid, work| find_pool(view, *uid).is_some() || !work.clean_up_after_deletion(step));
        if !notes.is_empty() && !std::mem::replace(&mut self.awaits_log, true) {
            step.propose(notes, |result| Event::Proposed { is_committed: check_accepted(result).is_ok() });
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Due => {}
            Event::Read { is_confirmed: true } => (self.is_confirmed, self.awaits_log) = (true, false),
            Event::Proposed { is_committed: true } | Event::MayUseLog => self.awaits_log = false,
            Event::Read { .. } | Event::Proposed { .. } => return step.after(REPEAT_DELAY, Event::MayUseLog),
            Event::Repeat(call) => return self.repeat(call, step),
            Event::Answer(mut call, answer) => match answer {
                Ok(TaskStatus::Running(_)) => {
                    call.unanswered = 0;
                    return self.repeat(call, step);
                }
                Err(CallError::Failed(_)) => {
                    call.unanswered += 1;
                    return step.after(REPEAT_DELAY, Event::Repeat(call));
                }
                Err(CallError::Unsupported(_)) => self.try_next_host(&call, step),
                Ok(TaskStatus::Ended(result)) => {
                    if let Some(work) = self.pools.get_mut(&call.pool) {
                        work.end(&call, result, step);
                    }
                }
            },
        }
        step.look_again();
    }

    /// A look visits all volumes.
    fn pause(&self, view: &Cluster) -> Millis {
        Millis(200 + view.volumes.len() as u64 / 50)
    }
}

impl PoolImages {
    /// Sends a task again, unless its host seems gone.
    fn repeat(&mut self, mut call: Box<Call>, step: &mut Step<'_, Event>) {
        let (view, Some(work)) = (step.view, self.pools.get_mut(&call.pool)) else { return };
        let host = view.hosts.get(&call.host.uid()).zip(find_pool(view, call.pool));
        if call.unanswered >= MAX_UNANSWERED_CALLS || !host.is_some_and(|(host, pool)| can_use(view, pool, host)) {
            work.running.remove(&call.action);
            return step.look_again();
        }
        call.task.is_cancelled |= matches!(call.action, Action::Store(image) if !work.needs.contains_key(&image));
        send(call, step);
    }

    /// Without waiting for a look, which would take too long for a thousand old hosts.
    fn try_next_host(&mut self, call: &Call, step: &mut Step<'_, Event>) {
        let delay = Millis(OLD_HOST_DELAY.0 + 1000 * step.view.hosts.len() as u64);
        self.old_hosts.insert(call.host.uid(), Millis(step.now.0 + delay.0));
        step.after(delay, Event::Due);
        let Some(work) = self.pools.get_mut(&call.pool) else { return };
        work.running.remove(&call.action);
        if let Some(pool) = find_pool(step.view, call.pool).filter(|_| call.action != Action::RemoveOthers) {
            work.start(pool, &[call.action], &self.old_hosts, step);
        }
    }
}

impl PoolWork {
    fn new(pool: &Pool) -> Self {
        Self {
            pool: pool.to_ref(),
            needs: BTreeMap::new(),
            found: BTreeMap::new(),
            running: BTreeSet::new(),
            not_before: BTreeMap::new(),
            kept: BTreeSet::new(),
            last_host: None,
        }
    }

    fn update(&mut self, pool: &Pool, needs: BTreeMap<Sha256Digest, ImageNeed>, now: Millis) {
        self.found.retain(|image, _| needs.contains_key(image));
        self.not_before.retain(|action, until| match action {
            Action::Store(image) | Action::Fetch(image) => *until > now && needs.contains_key(image),
            Action::RemoveOthers => *until > now,
        });
        self.kept.extend(needs.keys());
        (self.pool, self.needs) = (pool.to_ref(), needs);
    }

    /// With those that are still being written.
    fn images_to_keep(&self) -> BTreeSet<Sha256Digest> {
        let in_tasks = self.running.iter().filter_map(|action| match action {
            Action::Store(image) | Action::Fetch(image) => Some(image),
            Action::RemoveOthers => None,
        });
        self.needs.keys().chain(in_tasks).copied().collect()
    }

    fn is_stored(&self, pool: &Pool, image: Sha256Digest) -> bool {
        self.found.get(&image).or_else(|| pool.images.get(&image)) == Some(&ImageInPool::Stored)
    }

    /// The most urgent first.
    fn due_actions(&self, view: &Cluster, pool: &Pool, may_remove: bool) -> Vec<Action> {
        let mut images: Vec<_> = self.needs.iter().filter(|(_, need)| **need > ImageNeed::Ending).collect();
        images.sort_by_cached_key(|(image, need)| (self.is_stored(pool, **image), Reverse(**need)));
        let mut due = Vec::new();
        for (&image, _) in images {
            due.push(Action::Store(image));
            if self.is_stored(pool, image) && view.image_sources(image).next().is_none() {
                due.push(Action::Fetch(image));
            }
        }
        due.retain(|action| !self.not_before.contains_key(action));
        let has_unneeded = !self.kept.is_subset(&self.images_to_keep());
        if may_remove && (has_unneeded || !self.not_before.contains_key(&Action::RemoveOthers)) {
            due.push(Action::RemoveOthers);
        }
        due.retain(|action| !self.running.contains(action));
        due
    }

    fn start(
        &mut self,
        pool: &Pool,
        due: &[Action],
        old_hosts: &BTreeMap<HostUid, Millis>,
        step: &mut Step<'_, Event>,
    ) {
        if due.is_empty() {
            return;
        }
        let view = step.view;
        let (old, hosts): (Vec<&Arc<Host>>, _) = (view.hosts.values())
            .filter(|host| can_use(view, pool, host))
            .partition(|host| old_hosts.contains_key(&host.uid()));
        for &action in due {
            if let Action::Store(image) = action
                && hosts.is_empty()
                && !old.is_empty()
                && !self.is_stored(pool, image)
            {
                self.found.insert(image, ImageInPool::Unsupported);
            }
            let is_alike = |other: &&Action| std::mem::discriminant(*other) == std::mem::discriminant(&action);
            if self.running.iter().filter(is_alike).count() < MAX_PARALLEL_TASKS
                && let Some(host) = self.choose_host(action, &hosts, step)
            {
                self.begin(action, host, step);
            }
        }
    }

    /// One of the best at random, which avoids a faulty one next time.
    fn choose_host<'a>(
        &self,
        action: Action,
        hosts: &[&'a Arc<Host>],
        step: &Step<'_, Event>,
    ) -> Option<&'a Arc<Host>> {
        let drawbacks = |host: &Host| match action {
            Action::Store(image) => Some((!host.images.contains_key(&image), false)),
            // An image that nothing waits for must not fill the last free space of a host.
            Action::Fetch(image) => (!needs_clean_up(host) || self.needs.get(&image) == Some(&ImageNeed::InUse))
                .then(|| (needs_clean_up(host), host.spec.cordoned)),
            Action::RemoveOthers => Some((false, false)),
        };
        let least = hosts.iter().filter_map(|host| drawbacks(host)).min()?;
        let best: Vec<_> = hosts.iter().filter(|host| drawbacks(host) == Some(least)).collect();
        Some(best[usize::try_from(step.services.random() % best.len() as u128).ok()?])
    }

    fn begin(&mut self, action: Action, host: &Arc<Host>, step: &mut Step<'_, Event>) {
        let revision = step.view.revision;
        let work = match action {
            Action::Store(digest) => PoolImageWork::Store { digest, revision, from: None },
            Action::Fetch(digest) => PoolImageWork::Fetch(digest),
            Action::RemoveOthers => {
                self.kept = self.images_to_keep();
                PoolImageWork::RemoveOthers { keep: self.kept.clone(), revision }
            }
        };
        self.running.insert(action);
        self.not_before.remove(&action);
        let task = Task::new(step.fresh_uid(), Work::PoolImages { pool: self.pool.clone(), work });
        send(Box::new(Call { pool: self.pool.uid, action, host: Arc::clone(host), task, unanswered: 0 }), step);
    }

    fn end(&mut self, call: &Call, result: JobResult, step: &mut Step<'_, Event>) {
        self.running.remove(&call.action);
        if call.task.is_cancelled {
            return;
        }
        let mut failure = if let JobResult::Failed { message } = result { Some(message) } else { None };
        failure.iter_mut().for_each(limit_text);
        let (pool, host) = (&self.pool.name, &call.host.meta.name);
        let delay = match (call.action, failure) {
            (Action::Store(image), Some(reason)) => {
                // The first reason stays, or numbers in it and the choice of the host would fill the log.
                if !matches!(self.found.get(&image), Some(ImageInPool::Failed { .. })) {
                    tracing::warn!(%image, %pool, %host, "cannot store an image in a pool: {reason}");
                    self.found.insert(image, ImageInPool::Failed { reason });
                }
                RETRY_DELAY
            }
            (Action::Fetch(image), Some(reason)) => {
                tracing::warn!(%image, %pool, %host, "cannot fetch an image from a pool: {reason}");
                self.not_before.remove(&Action::Store(image));
                RETRY_DELAY
            }
            (Action::RemoveOthers, Some(reason)) => {
                tracing::warn!(%pool, %host, "cannot remove unused images from a pool: {reason}");
                REMOVAL_RETRY_DELAY
            }
            (Action::Fetch(_), None) => RETRY_DELAY,
            (action, None) => {
                if let Action::Store(image) = action {
                    self.found.insert(image, ImageInPool::Stored);
                }
                self.last_host = Some(call.host.uid());
                CHECK_INTERVAL
            }
        };
        self.not_before.insert(call.action, Millis(step.now.0 + delay.0));
        step.after(delay, Event::Due);
    }

    /// The command that brings the state up to date, if it is not.
    fn notes(&self, pool: &Pool) -> Option<Body> {
        let changed = self.found.iter().filter(|(image, state)| pool.images.get(image) != Some(state));
        let unneeded = pool.images.keys().filter(|image| !self.needs.contains_key(image));
        let notes =
            changed.map(|(image, state)| (*image, Some(state.clone()))).chain(unneeded.map(|image| (*image, None)));
        let images: Vec<_> = notes.take(MAX_NOTES).collect();
        (!images.is_empty()).then(|| StorageCommand::NotePoolImages { pool: pool.meta.uid, images }.into())
    }

    /// A pool can be deleted a moment after its last disk. Returns whether the one attempt to empty it has been made.
    fn clean_up_after_deletion(&mut self, step: &mut Step<'_, Event>) -> bool {
        self.needs.clear();
        let (view, is_idle) = (step.view, self.running.is_empty());
        if let Some(host) = self.last_host.and_then(|host| view.hosts.get(&host)).filter(|_| is_idle) {
            self.begin(Action::RemoveOthers, host, step);
        }
        is_idle
    }
}

fn find_pool(view: &Cluster, uid: Uid) -> Option<&Pool> {
    view.pools().find(|pool| pool.meta.uid == uid)
}

fn can_use(view: &Cluster, pool: &Pool, host: &Host) -> bool {
    view.runs_tasks(host) && view.pool_space(pool, host).is_ok()
}

/// The hosts that have an image may be unable to store it. Each call names one anew, because tickets expire.
fn send(mut call: Box<Call>, step: &mut Step<'_, Event>) {
    let host = Arc::clone(&call.host);
    if let Work::PoolImages { work: PoolImageWork::Store { digest, from, .. }, .. } = &mut call.task.work {
        let sources: Vec<_> = step.view.image_sources(*digest).collect();
        let has_it = sources.iter().any(|source| source.uid() == host.uid());
        let source = sources.into_iter().filter(|_| !has_it).min_by_key(|_| step.services.random());
        *from = source.and_then(|source| step.services.permit(&host, source, Readable::Image(*digest)));
    }
    step.run_task(&host, call.task.clone(), |answer| Event::Answer(call, answer));
}

#[cfg(test)]
mod tests;
