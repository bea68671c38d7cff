//! The duty that starts the merges which free the space of deleted snapshots (decision 45).

use std::collections::BTreeMap;

use berth_model::storage::Job;
use berth_model::{Millis, Uid};
use berth_state::apply::apply;
use berth_state::storage::StorageCommand;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use crate::reconcile::build_leader_batch;

/// After a merge, its VM or volume gets no other for this long, so that whatever it has given way to can begin.
const REST: Millis = Millis::seconds(2);
/// The pause after a failure doubles up to this.
const MAX_DELAY: Millis = Millis::seconds(300);
/// Merges take disk time from guests.
const MAX_PER_HOST: usize = 2;
const MAX_PER_PROPOSAL: usize = 64;

#[derive(Default)]
pub(super) struct Merges {
    /// By job: its tree, and the owner of that.
    running: BTreeMap<Uid, (Uid, Uid)>,
    /// By owner.
    resting_until: BTreeMap<Uid, Millis>,
    /// By tree: when its last merge failed, and how long the next waits.
    failures: BTreeMap<Uid, (Millis, Millis)>,
    is_proposing: bool,
    has_timer: bool,
}

pub(super) enum Event {
    Timer,
    Proposed,
}

impl Duty for Merges {
    type Event = Event;

    const RESTS_IN_SHUTDOWN: bool = true;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        self.note_ended_merges(step.view, step.now);
        let trees: Vec<Uid> = step.view.trees_to_merge().collect();
        self.failures.retain(|tree, _| trees.binary_search(tree).is_ok());
        if trees.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.has_timer, true) {
            step.after(Millis(REST.0 / 4), Event::Timer);
        }
        let (mut view, mut commands) = (step.view.clone(), Vec::new());
        for tree in trees {
            let owner = owner_of(&view, tree);
            let is_delayed = self.failures.get(&tree).is_some_and(|(at, delay)| step.now.0 < at.0 + delay.0);
            if is_delayed || self.resting_until.contains_key(&owner) || commands.len() == MAX_PER_PROPOSAL {
                continue;
            }
            let job = step.fresh_uid();
            let command: Body = StorageCommand::MergeLayers { job, tree }.into();
            if let Some(after) = try_merge(&view, job, &command) {
                view = after;
                self.running.insert(job, (tree, owner));
                commands.push(command);
            }
        }
        if !commands.is_empty() {
            self.is_proposing = true;
            step.propose(commands, |_| Event::Proposed);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Timer => self.has_timer = false,
            Event::Proposed => self.is_proposing = false,
        }
        step.look_again();
    }

    fn is_busy(&self) -> bool {
        self.is_proposing
    }
}

impl Merges {
    fn note_ended_merges(&mut self, view: &Cluster, now: Millis) {
        self.resting_until.retain(|_, until| *until > now);
        for (uid, (tree, owner)) in std::mem::take(&mut self.running) {
            let job = view.storage.jobs.get(&uid);
            if job.is_some_and(|job| job.is_running()) {
                continue;
            }
            self.resting_until.insert(owner, Millis(now.0 + REST.0));
            // Only one that has failed or was cancelled stays in the state.
            if let Some(job) = job {
                let last = self.failures.get(&tree).map_or(REST, |(_, delay)| *delay);
                let delay = if job.is_cancelled { MAX_DELAY } else { Millis(2 * last.0).min(MAX_DELAY) };
                self.failures.insert(tree, (now, delay));
            }
        }
        for tree in view.trees_to_merge() {
            let merges = view.jobs_in_tree(tree).filter(|job| job.is_merge());
            self.running.extend(merges.map(|job| (job.meta.uid, (tree, owner_of(view, tree)))));
        }
    }
}

/// The VM that has the volume in a tree, or else the tree itself.
fn owner_of(view: &Cluster, tree: Uid) -> Uid {
    view.volumes_in_tree(tree).find_map(|volume| volume.holder).map_or(tree, |vm| vm.0)
}

/// The state with this merge, if it can begin. A command that is rejected would still take a place in the log.
fn try_merge(view: &Cluster, job: Uid, command: &Body) -> Option<Cluster> {
    let mut after = view.clone();
    apply(&mut after, &build_leader_batch(vec![command.clone()], view.last_entry_time));
    let host = after.storage.jobs.get(&job)?.host;
    let is_rival = |other: &Job| other.is_merge() && other.host == host;
    (view.running_jobs().filter(|other| is_rival(other)).count() < MAX_PER_HOST).then_some(after)
}
