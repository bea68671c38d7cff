//! The duty that starts, verifies and removes the backups of schedules.

use berth_model::Millis;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use super::request::Proposed;
use crate::backups::{Scheduler, all_schedules};
use crate::reconcile;

/// How late a backup may start in a cluster in which nothing changes.
const INTERVAL: Millis = Millis::seconds(5);
const PAUSE: Millis = Millis(500);

#[derive(Default)]
pub(super) struct BackupSchedules {
    scheduler: Scheduler,
    unproposed: Vec<Body>,
    is_proposing: bool,
    has_timer: bool,
}

pub(super) enum Event {
    Timer,
    Proposed(Proposed),
}

impl Duty for BackupSchedules {
    type Event = Event;

    const RESTS_IN_SHUTDOWN: bool = true;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        if all_schedules(step.view).next().is_none() {
            self.scheduler = Scheduler::default();
            return;
        }
        if !std::mem::replace(&mut self.has_timer, true) {
            step.after(INTERVAL, Event::Timer);
        }
        self.scheduler.is_time_in_doubt = !step.is_time_settled();
        self.unproposed = self.scheduler.plan(step.view, step.services.wall_clock(), &|| step.fresh_uid());
        self.propose_next(step);
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Timer => {
                self.has_timer = false;
                step.look_again();
            }
            Event::Proposed(result) => {
                for rejection in result.into_iter().flatten().filter_map(|answer| answer.result.err()) {
                    tracing::warn!("a backup schedule tries again later: {rejection}");
                }
                self.propose_next(step);
            }
        }
    }

    fn is_busy(&self) -> bool {
        self.is_proposing
    }

    fn pause(&self, _: &Cluster) -> Millis {
        PAUSE
    }
}

impl BackupSchedules {
    fn propose_next(&mut self, step: &mut Step<'_, Event>) {
        self.is_proposing = !self.unproposed.is_empty();
        if let Some(commands) = reconcile::next_proposal(&mut self.unproposed) {
            step.propose(commands, Event::Proposed);
        }
    }
}
