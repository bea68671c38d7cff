//! Wall clocks: their faults, their comparison by the controllers, and the checks of the time in the state.

use berth_control::clock::{Comparison, Machine, VOTING_HOSTS};
use berth_model::{Millis, Timestamp};
use berth_state::requests::IdempotencyCache;
use berth_state::{Batch, Body, Change, ObjectVersions};

use super::faults::ActiveFault;
use super::{Event, MEMBER_COUNT, World};

/// As in the controller, in milliseconds.
const COMPARISON_INTERVAL: u64 = 10_000;

impl World {
    /// Every other step comes from a wrong time server, and so moves the clocks of all machines.
    pub(super) fn step_clock(&mut self, member: usize) -> Option<ActiveFault> {
        let hour = 3_600_000;
        let offset = self.rng.try_pick(&[-26 * hour, -hour, -20_000, 20_000, hour / 4, 30 * hour]).copied()?;
        let member = self.now.is_multiple_of(2).then_some(member);
        self.move_clock(member, offset);
        Some(ActiveFault::Clock(member, offset))
    }

    /// Without a member, it moves all clocks.
    pub(super) fn move_clock(&mut self, member: Option<usize>, offset: i64) {
        if let Some(member) = member {
            self.members[member].skew += offset;
        } else {
            self.members[..MEMBER_COUNT].iter_mut().for_each(|member| member.skew += offset);
            self.skew_of_hosts += offset;
        }
    }

    /// Advances all wall clocks, but no timer. Controllers take less than an hour for time that has really passed.
    pub(crate) fn skip_time(&mut self, span: Millis) {
        self.members.iter_mut().for_each(|member| member.skipped += span.0);
    }

    pub(super) fn compare_clocks(&mut self) {
        self.schedule_after(COMPARISON_INTERVAL, Event::CompareClocks);
        (0..MEMBER_COUNT).for_each(|member| self.compare_clocks_on(member));
    }

    fn compare_clocks_on(&mut self, own: usize) {
        if !self.members[own].is_up() {
            return;
        }
        let is_in_touch = |member: usize| self.members[member].is_up() && self.members[member].isolation_faults == 0;
        let reading =
            |member: usize| (Machine::Controller(member.to_string()), self.members[member].own_clock(self.now));
        let others = (0..MEMBER_COUNT).filter(|other| *other != own && is_in_touch(own) && is_in_touch(*other));
        let mut voters: Vec<_> = others.map(reading).collect();
        let has_majority = 1 + voters.len() > MEMBER_COUNT / 2;
        let of_hosts =
            Timestamp::from_millis(self.wall_clock_time().as_millis().saturating_add_signed(self.skew_of_hosts));
        let hosts = self.hosts.iter().filter(|host| host.agent.is_some()).take(VOTING_HOSTS);
        voters.extend(hosts.map(|host| (Machine::Host(host.name.clone()), of_hosts)));
        let comparison = Comparison {
            uptime: Millis(self.now + self.members[own].skipped),
            own: reading(own),
            voters,
            others: Vec::new(),
            has_majority,
        };
        self.members[own].clock.compare(comparison);
    }

    /// Compares what an entry has dropped because of its age with the true time.
    pub(super) fn check_ages_after_entry(&mut self, member: usize, batch: &Batch, changes: &[Change]) {
        const INVARIANT: &str = "a wrong clock deletes nothing";
        let (now, horizon) = (self.wall_clock_time(), self.members[member].cluster.idempotency_cache.horizon());
        if now.since(horizon) < IdempotencyCache::MAX_AGE {
            self.checker.record_violation(INVARIANT, format_args!("the answers up to {horizon} are dropped at {now}"));
        }
        let is_check = batch.commands.iter().any(|command| matches!(command.body, Body::CheckTime { .. }));
        for change in changes.iter().filter(|_| is_check) {
            // One that was created while the clocks were behind has never been valid by the true time.
            if let ObjectVersions::Token { before: Some(token), after: None } = &change.object
                && now < token.expires_at
            {
                self.checker.record_violation(INVARIANT, format_args!("a valid token is removed at {now}"));
            }
        }
    }

    pub(super) fn find_wrong_time(&self) -> Option<String> {
        let state = self.latest_state();
        let is_ahead = state.is_ahead_of(self.wall_clock_time());
        is_ahead.then(|| format!("the time of the cluster stays at {}", state.last_entry_time))
    }
}
