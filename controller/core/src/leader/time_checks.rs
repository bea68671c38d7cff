//! The duty that commits the time now and then, and at once when entry time is ahead (decision 29).

use berth_model::Millis;
use berth_state::Body;
use berth_state::time::CHECK_INTERVAL;

use super::duty::{Duty, Step};
use crate::backups::schedules;
use crate::clock::ClockState;

const LOOK_INTERVAL: Millis = Millis::seconds(5);
/// While entry time is ahead, new tokens do not work. A controller compares the clocks right after its start.
const CORRECTION_INTERVAL: Millis = Millis(50);
/// A cluster with a daily schedule is never silent for so long.
const MAX_SILENCE: Millis = Millis::seconds(25 * 3600);

#[derive(Default)]
pub(super) struct TimeChecks {
    is_proposing: bool,
    has_timer: bool,
}

pub(super) enum Event {
    Proposed,
    Timer,
}

impl Duty for TimeChecks {
    type Event = Event;

    /// Older cluster versions store no checks, so the last entry is all that shows a jump while the controllers were down.
    fn start(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        let has_gap = step.services.wall_clock().since(view.last_entry_time) > MAX_SILENCE;
        if !view.checks_time() && has_gap && schedules(view).next().is_some() {
            step.services.note_clock_jump();
        }
    }

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, now, state) = (step.view, step.services.wall_clock(), step.services.clock_state());
        if !view.checks_time() {
            return;
        }
        let is_ahead = view.is_ahead_of(now);
        if state.is_agreed() && (is_ahead || now.distance(view.time.checked_at) >= CHECK_INTERVAL) {
            self.is_proposing = true;
            step.propose(vec![Body::CheckTime { now, is_steady: state == ClockState::Steady }], |_| Event::Proposed);
        }
        if !std::mem::replace(&mut self.has_timer, true) {
            let waits_for_comparison = is_ahead && state == ClockState::Unchecked;
            step.after(if waits_for_comparison { CORRECTION_INTERVAL } else { LOOK_INTERVAL }, Event::Timer);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Proposed => self.is_proposing = false,
            Event::Timer => {
                self.has_timer = false;
                step.look_again();
            }
        }
    }

    fn is_busy(&self) -> bool {
        self.is_proposing
    }
}
