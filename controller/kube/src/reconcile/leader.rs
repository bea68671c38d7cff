//! The leader's duty to [`advance`] the objects that wait, and those that a change concerns.
//!
//! It works in rounds. The next one starts only when all transactions of the last have their results, so that no object is
//! advanced twice from the same state.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use berth_control::leader::{Duty, Step};
use berth_control::{Control, Draft};
use berth_model::kube::KubeKey;
use berth_model::{Millis, Revision};
use berth_state::Cluster;

use super::{Mode, advance, image};
use crate::journal::Journal;
use crate::show;
use crate::source::Source;
use crate::status::Result;
use crate::store::network::service_key;

/// Pause between two rounds, so that a busy cluster's changes are seen in batches.
const BATCH_DELAY: Millis = Millis(20);
/// A round also starts without a change, because a failed import is tried again after some time.
const IDLE_INTERVAL: Millis = Millis::seconds(5);
/// Finding unused images visits all objects, and is not urgent.
const CLEAN_UP_INTERVAL: Millis = Millis::seconds(30);
/// Transactions that wait for the log at the same time share its syncs.
const MAX_PENDING_COMMITS: usize = 16;

/// Does the work that no request waits for.
#[derive(Debug)]
pub struct Reconciliation {
    /// Only to create drafts.
    control: Control,
    journal: Journal,
    /// The revision up to which changes were considered; none before the first round.
    position: Option<Revision>,
    /// The cluster version in the last round. A newer one may give any object something to do.
    cluster_version: Option<u32>,
    /// What is left of this round.
    remaining: BTreeSet<KubeKey>,
    /// What has failed, for the next round.
    retries: Vec<KubeKey>,
    pending_commits: usize,
    next_clean_up: Millis,
}

#[derive(Debug)]
pub enum Event {
    Tick,
    /// With the object whose transaction must be tried again, if any.
    Proposed(Option<KubeKey>),
}

impl Reconciliation {
    /// `journal` is that of the [`crate::Api`].
    pub const fn new(control: Control, journal: Journal) -> Self {
        Self {
            control,
            journal,
            position: None,
            cluster_version: None,
            remaining: BTreeSet::new(),
            retries: Vec::new(),
            pending_commits: 0,
            next_clean_up: Millis(0),
        }
    }

    /// The objects that may have become garbage since a revision. Fails if that is too long ago.
    fn concerned(&self, view: &Cluster, mut position: Revision) -> Result<BTreeSet<KubeKey>> {
        let mut keys = BTreeSet::new();
        while position < view.revision && view.kube.all().next().is_some() {
            let (entries, reached) = self.journal.after(position, |_| true)?;
            for entry in &entries {
                keys.extend(super::data_source::concerned(view, entry));
                keys.extend(entry.after.iter().flat_map(Source::stored_objects).map(|stored| stored.key()));
                let objects = entry.before.iter().chain(&entry.after).flat_map(Source::stored_objects);
                keys.extend(objects.filter_map(|slice| service_key(slice)));
                for uid in entry.before.iter().filter(|_| view.kube.has_dependents()).flat_map(show::uids) {
                    keys.extend(view.kube.dependents(uid.as_str()).map(|dependent| dependent.key()));
                }
            }
            if entries.is_empty() {
                break;
            }
            position = reached;
        }
        Ok(keys)
    }

    fn continue_round(&mut self, step: &mut Step<'_, Event>) {
        while self.pending_commits < MAX_PENDING_COMMITS
            && let Some(key) = self.remaining.pop_first()
        {
            let mut draft = self.control.draft(step.view);
            // Users write these objects. If a bug on one of them ended the process, it would end that of every next leader too.
            match catch_unwind(AssertUnwindSafe(|| advance(&mut draft, &key, Mode::Background))) {
                Ok(Ok(())) => self.commit(&mut draft, Some(key), step),
                Ok(Err(status)) => {
                    tracing::debug!("cannot reconcile {key}, retrying: {}", status.message);
                    self.retries.push(key);
                }
                Err(_) => tracing::error!("BE-9001: the reconciliation of {key} panicked; other objects continue"),
            }
        }
        if self.pending_commits == 0 && step.now >= self.next_clean_up {
            self.next_clean_up = Millis(step.now.0 + CLEAN_UP_INTERVAL.0);
            let mut draft = self.control.draft(step.view);
            image::clean_up(&mut draft);
            // What fails is found again next time.
            self.commit(&mut draft, None, step);
        }
    }

    fn commit(&mut self, draft: &mut Draft, key: Option<KubeKey>, step: &mut Step<'_, Event>) {
        if draft.is_empty() {
            return;
        }
        self.pending_commits += 1;
        step.propose(vec![draft.take_transaction()], |result| {
            let is_done = result.is_ok_and(|answers| answers.iter().all(|answer| answer.result.is_ok()));
            Event::Proposed(key.filter(|_| !is_done))
        });
    }
}

impl Duty for Reconciliation {
    type Event = Event;

    fn start(&mut self, step: &mut Step<'_, Event>) {
        step.after(IDLE_INTERVAL, Event::Tick);
    }

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        if !view.has_storage_jobs() {
            return;
        }
        let cluster_version = view.info.map(|info| info.version);
        if std::mem::replace(&mut self.cluster_version, cluster_version) != cluster_version {
            self.position = None;
        }
        let concerned = self.position.and_then(|position| self.concerned(view, position).ok());
        self.remaining = concerned.unwrap_or_else(|| view.kube.all().map(|stored| stored.key()).collect());
        self.remaining.extend(view.kube.unsettled().cloned().chain(self.retries.drain(..)));
        self.position = Some(view.revision);
        self.continue_round(step);
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Tick => {
                step.after(IDLE_INTERVAL, Event::Tick);
                step.look_again();
            }
            Event::Proposed(retry) => {
                self.pending_commits -= 1;
                self.retries.extend(retry);
                self.continue_round(step);
            }
        }
    }

    fn is_busy(&self) -> bool {
        self.pending_commits > 0
    }

    fn pause(&self, _view: &Cluster) -> Millis {
        BATCH_DELAY
    }
}
