//! The time of the cluster, as one controller knows it: its own clock, unless the other machines outvote it (decision 29).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use berth_model::{Millis, Name, Timestamp};
use berth_state::Cluster;
use berth_state::time::{MAX_ERROR, SETTLING_TIME};

use crate::liveness::TimeScale;
use crate::{Control, Environment};

/// A clock that differs more from the cluster's time is wrong. It is half of [`berth_state::time::MAX_LEAD`].
const TOLERANCE: Millis = Millis::seconds(30);

/// Hosts whose clocks have a vote: enough to outvote a single controller, and too few to outvote three.
pub const VOTING_HOSTS: usize = 2;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Machine {
    Controller(String),
    Host(Name),
}

/// What the clocks have shown, all converted to one moment.
#[derive(Clone, Debug)]
pub struct Comparison {
    pub uptime: Millis,
    pub own: (Machine, Timestamp),
    /// The other controllers and the voting hosts that have answered.
    pub voters: Vec<(Machine, Timestamp)>,
    /// Further hosts, only to show those with a wrong clock.
    pub others: Vec<(Machine, Timestamp)>,
    /// Whether most controllers have answered. Otherwise the others may all have another time.
    pub has_majority: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClockState {
    /// The clocks were not compared yet, or too few have answered.
    Unchecked,
    /// No majority of them shows the same time.
    Disputed,
    /// They agree, but have jumped less than [`SETTLING_TIME`] ago.
    Jumped,
    Steady,
}

impl ClockState {
    pub const fn is_agreed(self) -> bool {
        matches!(self, Self::Jumped | Self::Steady)
    }
}

#[derive(Clone, Debug, Default)]
pub struct ClusterClock {
    /// The time that the last comparison has found, with its uptime.
    agreed: Option<(Timestamp, Millis)>,
    /// None if too few have answered.
    is_agreed: Option<bool>,
    has_had_majority: bool,
    /// Uptime of this controller at which the time last jumped.
    jumped_at: Option<Millis>,
    /// By how many seconds each wrong clock is ahead.
    wrong: BTreeMap<Machine, i64>,
}

impl ClusterClock {
    /// A step of the machine's clock counts only after the next comparison has confirmed it.
    pub fn now(&self, own: Timestamp, uptime: Millis) -> Timestamp {
        self.expected(uptime).filter(|expected| expected.distance(own) > TOLERANCE).unwrap_or(own)
    }

    pub fn state(&self, uptime: Millis) -> ClockState {
        let has_jumped = self.jumped_at.is_some_and(|at| uptime.0.saturating_sub(at.0) < SETTLING_TIME.0);
        match self.is_agreed {
            None => ClockState::Unchecked,
            Some(false) => ClockState::Disputed,
            Some(true) if has_jumped => ClockState::Jumped,
            Some(true) => ClockState::Steady,
        }
    }

    /// By how many seconds each wrong clock is ahead; negative if it is behind.
    pub const fn wrong_clocks(&self) -> &BTreeMap<Machine, i64> {
        &self.wrong
    }

    /// Takes the median. Of two in the middle, it takes the one that is nearer to the time so far.
    pub fn compare(&mut self, comparison: Comparison) {
        let Comparison { uptime, own, mut voters, others, has_majority } = comparison;
        if !has_majority && self.has_had_majority {
            self.is_agreed = None;
            return;
        }
        let expected = self.expected(uptime).unwrap_or(own.1);
        voters.push(own);
        voters.sort_by_key(|(_, time)| *time);
        let (lower, upper) = (voters[(voters.len() - 1) / 2].1, voters[voters.len() / 2].1);
        let median = if upper.distance(expected) < lower.distance(expected) { upper } else { lower };
        // Outvoting a clock that was never trusted is no jump.
        if self.has_had_majority && median.distance(expected) > MAX_ERROR {
            self.jumped_at = Some(uptime);
        }
        let agreeing = voters.iter().filter(|(_, time)| time.distance(median) <= MAX_ERROR).count();
        (self.agreed, self.has_had_majority) = (Some((median, uptime)), has_majority);
        self.is_agreed = has_majority.then_some(agreeing > voters.len() / 2);
        let wrong = voters.into_iter().chain(others).filter(|(_, time)| time.distance(median) > TOLERANCE);
        let seconds_ahead = |time: Timestamp| time.as_millis().wrapping_sub(median.as_millis()).cast_signed() / 1000;
        self.wrong = wrong.map(|(machine, time)| (machine, seconds_ahead(time))).collect();
    }

    pub const fn note_jump(&mut self, uptime: Millis) {
        self.jumped_at = Some(uptime);
    }

    fn expected(&self, uptime: Millis) -> Option<Timestamp> {
        self.agreed.map(|(time, at)| time.plus(Millis(uptime.0.saturating_sub(at.0))))
    }
}

/// Whether the leader may delete things because of their age (invariant: A wrong clock deletes nothing).
pub fn is_settled(view: &Cluster, state: ClockState, now: Timestamp) -> bool {
    state == ClockState::Steady && (!view.checks_time() || view.time.confirms(now))
}

/// The environment of a [`Control`], whose wall clock shows the time of the cluster.
pub(crate) struct CorrectedEnvironment {
    machine: Arc<dyn Environment>,
    clock: Mutex<ClusterClock>,
}

impl CorrectedEnvironment {
    pub(crate) fn new(machine: Arc<dyn Environment>) -> Self {
        Self { machine, clock: Mutex::default() }
    }

    pub(crate) fn clock(&self) -> MutexGuard<'_, ClusterClock> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Environment for CorrectedEnvironment {
    fn now(&self) -> Timestamp {
        self.clock().now(self.machine.now(), self.machine.uptime())
    }

    fn uptime(&self) -> Millis {
        self.machine.uptime()
    }

    fn random(&self) -> u128 {
        self.machine.random()
    }

    fn time_scale(&self) -> TimeScale {
        self.machine.time_scale()
    }
}

impl Control {
    pub fn compare_clocks(&self, comparison: Comparison) {
        self.corrected.clock().compare(comparison);
    }

    pub fn clock_state(&self) -> ClockState {
        self.corrected.clock().state(self.environment.uptime())
    }

    /// By how many seconds each wrong clock is ahead; negative if it is behind.
    pub fn wrong_clocks(&self) -> BTreeMap<Machine, i64> {
        self.corrected.clock().wrong_clocks().clone()
    }

    /// Whether things may be deleted because of their age; see [`is_settled`].
    pub fn is_time_settled(&self) -> bool {
        is_settled(&self.applied_state(), self.clock_state(), self.now())
    }
}

#[cfg(test)]
mod tests {
    use berth_model::testing::NOW;

    use super::*;

    const MONTH: Millis = Millis::seconds(30 * 86_400);

    /// The first clock is the controller's own.
    fn compare(clock: &mut ClusterClock, uptime: Millis, leads: &[Millis]) {
        let shown = |(number, lead): (usize, &Millis)| (controller(number), NOW.plus(uptime).plus(*lead));
        let mut voters: Vec<_> = leads.iter().enumerate().map(shown).collect();
        let own = voters.remove(0);
        clock.compare(Comparison { uptime, own, voters, others: Vec::new(), has_majority: true });
    }

    fn controller(number: usize) -> Machine {
        Machine::Controller(format!("c{number}"))
    }

    #[test]
    fn wrong_own_clock_is_outvoted_and_shown() {
        let mut clock = ClusterClock::default();
        assert_eq!(clock.state(Millis(0)), ClockState::Unchecked);
        compare(&mut clock, Millis(0), &[MONTH, Millis(0), Millis(0)]);
        assert_eq!(clock.now(NOW.plus(MONTH), Millis(7)), NOW.plus(Millis(7)));
        assert_eq!(clock.state(Millis(7)), ClockState::Steady);
        assert_eq!(*clock.wrong_clocks(), BTreeMap::from([(controller(0), 30 * 86_400)]));
    }

    #[test]
    fn step_counts_after_comparison_and_settles_in_a_day() {
        let mut clock = ClusterClock::default();
        compare(&mut clock, Millis(0), &[Millis(0); 3]);
        assert_eq!(clock.now(NOW.plus(MONTH), Millis(0)), NOW);
        compare(&mut clock, Millis(0), &[MONTH; 3]);
        assert_eq!(clock.now(NOW.plus(MONTH), Millis(0)), NOW.plus(MONTH));
        assert_eq!([Millis(0), SETTLING_TIME].map(|at| clock.state(at)), [ClockState::Jumped, ClockState::Steady]);
    }

    #[test]
    fn tie_keeps_the_time_so_far() {
        for leads in [[MONTH, Millis(0)], [Millis(0), MONTH]] {
            let mut clock = ClusterClock::default();
            compare(&mut clock, Millis(0), &[Millis(0); 2]);
            compare(&mut clock, Millis(0), &leads);
            assert_eq!(clock.now(NOW.plus(leads[0]), Millis(0)), NOW);
            assert_eq!(clock.state(Millis(0)), ClockState::Disputed);
        }
    }
}
