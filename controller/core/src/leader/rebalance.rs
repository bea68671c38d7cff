//! The duty that searches from time to time for VM moves that would improve the cluster, stores them in the state, and
//! executes them if the cluster rebalances automatically.
//!
//! The search looks at every VM, which takes seconds on a large cluster. That is why it is no part of placement.

mod load;

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::mobility::{Migration, MigrationCause, MigrationState, RebalanceMode};
use berth_model::placement::Proposal;
use berth_model::{HostUid, Millis, Timestamp, VmUid};
use berth_planner::{CpuUse, Move, PlannerIndex};
use berth_state::{Body, Cluster, MoveProposal};

use super::duty::{Duty, Step};
use crate::rebalance::{ProposalAdmission, open_proposals};
use crate::reconcile::MAX_COMMANDS_PER_PROPOSAL;
use load::{LoadSampler, SAMPLE_INTERVAL};

/// Interval between searches. VMs stay on their hosts for longer than this anyway.
const SEARCH_INTERVAL: Millis = Millis::seconds(5 * 60);
/// A move is executed automatically when so many searches in a row have found it, which takes ten minutes.
const CONFIRMING_SEARCHES: u32 = 3;

#[derive(Default)]
pub(super) struct Rebalance {
    sampler: LoadSampler,
    /// How many searches in a row have wanted each VM to leave its host. The best target may change meanwhile.
    confirmations: BTreeMap<(VmUid, HostUid), u32>,
    /// The entry time of the state at the last search, and the uptime at which a search first saw it.
    last_entry: (Timestamp, Millis),
}

pub(super) enum Event {
    SearchDue,
    SampleDue,
    /// None: the host did not answer.
    Sampled(HostUid, Option<CpuUse>),
    /// Whatever the result: the next search compares with the state again.
    Stored,
    /// Whatever the result: the next search finds the moves again that were not queued.
    Queued,
}

impl Duty for Rebalance {
    type Event = Event;

    const RESTS_IN_SHUTDOWN: bool = true;

    fn start(&mut self, step: &mut Step<'_, Event>) {
        self.last_entry = (step.view.last_entry_time, step.now);
        step.after(SEARCH_INTERVAL, Event::SearchDue);
        step.after(SAMPLE_INTERVAL, Event::SampleDue);
    }

    fn look(&mut self, _step: &mut Step<'_, Event>) {}

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            // Migrations that are queued or under way may already do what a search would propose.
            Event::SearchDue if is_rebalancing(step.view) => step.after(SEARCH_INTERVAL, Event::SearchDue),
            Event::SearchDue => {
                let moves = self.search(step.view, step.now);
                if is_unchanged(step.view, &moves) {
                    self.end_search(step);
                } else {
                    step.propose(vec![Body::NoteProposals { moves }], |_| Event::Stored);
                }
            }
            Event::Stored => self.end_search(step),
            Event::SampleDue => {
                self.sampler.start_round(step);
                step.after(SAMPLE_INTERVAL, Event::SampleDue);
            }
            Event::Sampled(host, sample) => self.sampler.record(host, sample, step),
            Event::Queued => {}
        }
    }

    /// Changes of the state start no search.
    fn pause(&self, _view: &Cluster) -> Millis {
        SEARCH_INTERVAL
    }
}

impl Rebalance {
    fn search(&mut self, view: &Cluster, now: Millis) -> Vec<MoveProposal> {
        if view.last_entry_time != self.last_entry.0 {
            self.last_entry = (view.last_entry_time, now);
        }
        // The entry time stands still in an idle cluster, whose VMs would then never have rested.
        let mut view = view.clone();
        view.last_entry_time = view.last_entry_time.plus(Millis(now.0 - self.last_entry.1.0));
        let load = self.sampler.measured_load(&view);
        let moves = berth_planner::find_moves_with_load(&view, &mut PlannerIndex::new(&view), load, Proposal::MAX);
        let earlier = std::mem::take(&mut self.confirmations);
        for key in moves.iter().map(|found| (found.vm, found.from)) {
            self.confirmations.insert(key, earlier.get(&key).map_or(1, |count| count.saturating_add(1)));
        }
        let to_proposal = |Move { vm, from, to, improvement, resources: _ }| MoveProposal {
            vm,
            from,
            to,
            reason: improvement.to_string(),
        };
        moves.into_iter().map(to_proposal).collect()
    }

    fn end_search(&self, step: &mut Step<'_, Event>) {
        step.after(SEARCH_INTERVAL, Event::SearchDue);
        let view = step.view;
        if view.mobility_spec().rebalance != RebalanceMode::Automatic {
            return;
        }
        let is_confirmed = |proposal: &&Arc<Proposal>| {
            self.confirmations.get(&(proposal.vm, proposal.from)).is_some_and(|count| *count >= CONFIRMING_SEARCHES)
        };
        // No more than can run at once, so that the next search sees their effect before it adds others.
        let max = (view.mobility_spec().limits.per_cluster as usize).min(MAX_COMMANDS_PER_PROPOSAL);
        let mut admission = ProposalAdmission::new(view);
        let confirmed = open_proposals(view).filter(is_confirmed);
        let requests: Vec<Body> =
            confirmed.filter_map(|proposal| admission.admit(proposal, step.fresh_uid()).ok()).take(max).collect();
        if !requests.is_empty() {
            step.propose(requests, |_| Event::Queued);
        }
    }
}

fn is_rebalancing(view: &Cluster) -> bool {
    let is_open = |migration: &Migration| migration.state == MigrationState::Queued || migration.state.is_under_way();
    view.active_migrations().any(|migration| migration.cause == MigrationCause::Rebalance && is_open(migration))
}

/// Whether the same moves are stored already. The numbers in their reasons change all the time and are ignored.
fn is_unchanged(view: &Cluster, moves: &[MoveProposal]) -> bool {
    let is_same = |(stored, new): (&Arc<Proposal>, &MoveProposal)| {
        (stored.vm, stored.from, stored.to) == (new.vm, new.from, new.to)
    };
    view.move_proposals.len() == moves.len() && view.move_proposals.iter().zip(moves).all(is_same)
}

#[cfg(test)]
mod tests;
