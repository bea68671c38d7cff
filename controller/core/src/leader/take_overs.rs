//! The duty that ends backups for which something stronger waits (invariant: A guest's service comes first).

use berth_model::Millis;

use super::duty::{Duty, Step, check_accepted};
use super::request::Proposed;
use crate::reconcile;

const RETRY_DELAY: Millis = Millis::seconds(1);

#[derive(Default)]
pub(super) struct TakeOvers {
    is_busy: bool,
}

pub(super) enum Event {
    Proposed(Proposed),
    Retry,
}

impl Duty for TakeOvers {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        if let Some(commands) = reconcile::next_proposal(&mut step.view.take_overs().collect()) {
            self.is_busy = true;
            step.propose(commands, Event::Proposed);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        if let Event::Proposed(result) = event
            && let Err(error) = check_accepted(result)
        {
            tracing::debug!(%error, "a job has not given way, and is asked again");
            return step.after(RETRY_DELAY, Event::Retry);
        }
        self.is_busy = false;
        step.look_again();
    }

    fn is_busy(&self) -> bool {
        self.is_busy
    }
}
