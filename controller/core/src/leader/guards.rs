//! The duty that keeps the orders of keepers up to date, and ends suspensions.

use berth_model::Millis;
use berth_state::failover::FailoverCommand;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use crate::reconcile;

/// A look visits every VM.
const MIN_PAUSE: Millis = Millis(200);
const PAUSE_PER_HOST: Millis = Millis(3);
/// Interval of the looks while failover is suspended, and after a failed proposal.
const RETRY_INTERVAL: Millis = Millis::seconds(1);

#[derive(Default)]
pub(super) struct Guards {
    pending_proposals: usize,
    has_timer: bool,
}

pub(super) enum Event {
    Proposed,
    RetryDue,
}

impl Duty for Guards {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        let outdated = view.hosts.values().filter(|host| view.is_guard_outdated(host));
        let mut bodies: Vec<Body> =
            outdated.map(|host| FailoverCommand::UpdateGuard { host: host.uid() }.into()).collect();
        let suspended_until = view.failover_suspended_until();
        if let Some(until) = suspended_until.filter(|until| *until <= step.services.wall_clock()) {
            bodies.push(FailoverCommand::EndSuspension { until }.into());
        }
        if (suspended_until.is_some() || !bodies.is_empty()) && !std::mem::replace(&mut self.has_timer, true) {
            step.after(RETRY_INTERVAL, Event::RetryDue);
        }
        while let Some(proposal) = reconcile::next_proposal(&mut bodies) {
            self.pending_proposals += 1;
            step.propose(proposal, |_| Event::Proposed);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Proposed => self.pending_proposals -= 1,
            Event::RetryDue => {
                self.has_timer = false;
                step.look_again();
            }
        }
    }

    fn is_busy(&self) -> bool {
        self.pending_proposals > 0
    }

    fn pause(&self, view: &Cluster) -> Millis {
        Millis(MIN_PAUSE.0 + PAUSE_PER_HOST.0 * view.hosts.len() as u64)
    }
}
