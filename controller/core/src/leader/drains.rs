//! The duty that brings drains forward.

use std::sync::Arc;

use berth_model::mobility::{Drain, DrainState};
use berth_model::{HostUid, Millis, Timestamp, Uid};
use berth_state::Body;
use berth_state::drains::{DrainCommand, is_settled};
use berth_state::table::Subset;

use super::duty::{Duty, Step, check_accepted};
use super::request::Proposed;
use crate::drain::{DrainMemory, next_commands};

/// Deadlines and pauses are noticed this late at most, and a proposal that failed is repeated after this time.
const TICK: Millis = Millis::seconds(1);
/// A review has a sentence for each VM of its host, and an entry of the log has a limit.
const COMMANDS_PER_ENTRY: usize = 8;

#[derive(Default)]
pub(super) struct Drains {
    /// None while there is no work.
    memory: Option<DrainMemory>,
    /// The latest entry time, and the uptime at which it was first seen.
    clock: (Timestamp, Millis),
    /// Whether this duty has committed an entry, so that `clock` is not from long ago.
    is_clock_set: bool,
    proposals_in_flight: usize,
    is_pausing: bool,
    unsettled: Subset<HostUid, Arc<Drain>>,
    has_timer: bool,
}

pub(super) enum Event {
    Proposed(Proposed),
    Tick,
}

impl Duty for Drains {
    type Event = Event;

    const RESTS_IN_SHUTDOWN: bool = true;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        let drains = self.unsettled.update(&view.drains, |drain| !is_settled(drain));
        if drains.is_empty() {
            self.memory = None;
            return;
        }
        self.set_timer(step);
        if self.clock.0 != view.last_entry_time {
            self.clock = (view.last_entry_time, step.now);
        }
        // Duties read no wall clock. Any entry tells the time, also a review that changes nothing.
        if !self.is_clock_set
            && let Some(drain) = drains.values().find(|drain| drain.state == DrainState::Running)
        {
            return self.propose(&[DrainCommand::Review { host: drain.host, waits: Vec::new() }.into()], step);
        }
        let (entry_time, seen_at) = self.clock;
        let now = entry_time.plus(Millis(step.now.0.saturating_sub(seen_at.0)));
        let services = step.services;
        let fresh_uid = || Uid::from_bits(services.random());
        let commands = next_commands(view, self.memory.get_or_insert_default(), now, &fresh_uid);
        self.propose(&commands, step);
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Proposed(result) => {
                self.proposals_in_flight -= 1;
                // Also if the entry time has not changed: it stands still while the leader's wall clock is behind.
                if result.is_ok() {
                    (self.clock, self.is_clock_set) = ((step.view.last_entry_time, step.now), true);
                }
                if let Err(error) = check_accepted(result) {
                    tracing::debug!(%error, "a step of a drain was not taken, and is planned again");
                    self.is_pausing = true;
                    self.set_timer(step);
                }
            }
            Event::Tick => (self.has_timer, self.is_pausing) = (false, false),
        }
        step.look_again();
    }

    fn is_busy(&self) -> bool {
        self.proposals_in_flight > 0 || self.is_pausing
    }
}

impl Drains {
    fn set_timer(&mut self, step: &mut Step<'_, Event>) {
        if !std::mem::replace(&mut self.has_timer, true) {
            step.after(TICK, Event::Tick);
        }
    }

    fn propose(&mut self, commands: &[Body], step: &mut Step<'_, Event>) {
        for entry in commands.chunks(COMMANDS_PER_ENTRY) {
            self.proposals_in_flight += 1;
            step.propose(entry.to_vec(), Event::Proposed);
        }
    }
}
