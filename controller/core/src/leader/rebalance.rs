//! The duty that searches from time to time for VM moves that would improve the cluster, and stores them in the state.
//!
//! The search looks at every VM, which takes seconds on a large cluster. That is why it is no part of placement.

use std::sync::Arc;

use berth_model::Millis;
use berth_model::placement::Proposal;
use berth_planner::{Move, PlannerIndex};
use berth_state::{Body, Cluster, MoveProposal};

use super::duty::{Duty, Step};

/// Interval between searches. VMs stay on their hosts for longer than this anyway.
const SEARCH_INTERVAL: Millis = Millis::seconds(5 * 60);

pub(super) struct Rebalance;

pub(super) enum Event {
    SearchDue,
    /// Whatever the result: the next search compares with the state again.
    Proposed,
}

impl Duty for Rebalance {
    type Event = Event;

    fn start(&mut self, step: &mut Step<'_, Event>) {
        step.after(SEARCH_INTERVAL, Event::SearchDue);
    }

    fn look(&mut self, _step: &mut Step<'_, Event>) {}

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        if matches!(event, Event::SearchDue) {
            let moves = find_moves(step.view);
            if !is_unchanged(step.view, &moves) {
                return step.propose(vec![Body::NoteProposals { moves }], |_| Event::Proposed);
            }
        }
        step.after(SEARCH_INTERVAL, Event::SearchDue);
    }

    /// Changes of the state start no search.
    fn pause(&self, _view: &Cluster) -> Millis {
        SEARCH_INTERVAL
    }
}

fn find_moves(view: &Cluster) -> Vec<MoveProposal> {
    let moves = berth_planner::find_rebalancing_moves(view, &mut PlannerIndex::new(view), Proposal::MAX);
    let to_proposal = |Move { vm, from, to, improvement, resources: _ }| MoveProposal {
        vm,
        from,
        to,
        reason: improvement.to_string(),
    };
    moves.into_iter().map(to_proposal).collect()
}

/// Whether the same moves are stored already. The numbers in their reasons change all the time and are ignored.
fn is_unchanged(view: &Cluster, moves: &[MoveProposal]) -> bool {
    let is_same = |(stored, new): (&Arc<Proposal>, &MoveProposal)| {
        (stored.vm, stored.from, stored.to) == (new.vm, new.from, new.to)
    };
    view.move_proposals.len() == moves.len() && view.move_proposals.iter().zip(moves).all(is_same)
}
