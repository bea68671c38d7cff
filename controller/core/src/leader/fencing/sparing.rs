//! Why a silent host keeps its power (decision 37).

use std::collections::BTreeMap;

use berth_model::failover::{FailoverTimes, FenceDelay, FenceProof};
use berth_model::host::{Host, Liveness};
use berth_model::vm::Vm;
use berth_model::{ConditionStatus, HostUid, Millis};
use berth_planner::PlannerIndex;

use super::{Event, SILENCE_UNDER_NEW_LEADER, plus};
use crate::failover::forecast::vms_with_place;
use crate::leader::duty::Step;

/// So many hosts do not hang at the same moment by chance. Two are enough if they are half of the cluster.
const MANY: usize = 3;
/// Hosts that fall silent within this time have a common cause.
const TOGETHER: Millis = Millis::seconds(30);
/// The search for a place runs the planner.
const PLACE_INTERVAL: Millis = Millis::seconds(2);

/// What the leader has heard of all hosts.
pub(super) struct Silences<'a> {
    pub(super) heard: &'a BTreeMap<HostUid, Millis>,
    pub(super) listening_since: Millis,
}

#[derive(Default)]
pub(super) struct Sparing {
    /// It stays when the other hosts return, because one of them is always the last.
    has_common_cause: bool,
    may_be_booting: bool,
    has_place: bool,
    next_search_at: Millis,
}

impl Silences<'_> {
    /// None if this leader has never heard the host.
    fn heard_at(&self, host: &Host) -> Option<Millis> {
        self.heard.get(&host.uid()).copied().filter(|heard_at| *heard_at > self.listening_since)
    }

    fn began_at(&self, host: &Host) -> Millis {
        self.heard_at(host).unwrap_or(self.listening_since)
    }
}

impl Sparing {
    pub(super) const fn reason(&self) -> Option<FenceDelay> {
        match (self.may_be_booting, self.has_place) {
            (true, _) => Some(FenceDelay::MayBeBooting),
            (false, false) => Some(FenceDelay::NoPlace),
            (false, true) => None,
        }
    }

    pub(super) fn look_for_common_cause(&mut self, host: &Host, silences: &Silences<'_>, step: &Step<'_, Event>) {
        let (view, now, time) = (step.view, step.now, step.services.wall_clock());
        let (boot_time, began_at) = (view.failover_settings().boot_time(), silences.began_at(host));
        let was_heard = silences.heard_at(host).is_some();
        let is_silent_too = |other: &Host| {
            let was_lost_before = silences.heard_at(other).is_none() && other.liveness == Liveness::Lost;
            let since = silences.began_at(other);
            !was_lost_before && now >= plus(since, FailoverTimes::SILENCE) && since.0.abs_diff(began_at.0) <= TOGETHER.0
        };
        // After a power cut, a new leader sees only that the others have just booted.
        let has_just_booted = |other: &Host| {
            !was_heard && other.failover.booted_at.is_some_and(|at| time.since(at).0 <= now.0 - began_at.0 + TOGETHER.0)
        };
        let needed = view.hosts.len().div_ceil(2).clamp(2, MANY) - 1;
        let others = view.hosts.values().filter(|other| other.uid() != host.uid() && !other.spec.cordoned);
        let is_one_of_many = self.has_common_cause
            || others.filter(|other| is_silent_too(other) || has_just_booted(other)).take(needed).count() == needed;
        // Under a new leader, the others may only be looking for it.
        self.has_common_cause = is_one_of_many && (was_heard || now >= plus(began_at, SILENCE_UNDER_NEW_LEADER));
        let has_shut_down =
            host.condition(Host::SHUTDOWN_CONDITION).is_some_and(|found| found.status == ConditionStatus::True);
        let was_noted = host.failover.delay == Some(FenceDelay::MayBeBooting) && !was_heard;
        // The power may have returned long after it has failed.
        let is_early = now < plus(began_at, boot_time)
            || is_one_of_many && first_boot_since(Millis(now.0 - began_at.0), step).is_some_and(|age| age < boot_time);
        self.may_be_booting = is_early && (is_one_of_many || has_shut_down || was_noted);
    }

    pub(super) fn look_for_place(&mut self, host: &Host, index: &mut PlannerIndex, step: &Step<'_, Event>) {
        if !self.may_be_booting && self.next_search_at <= step.now {
            let view = step.view;
            let would_leave = |vm: &Vm| view.is_recovered_by(vm, host, FenceProof::Bmc);
            // A VM that migrates here waits for the fence to go on where it was.
            let has_arrival = view.protected_vms_on(host.uid()).any(|vm| {
                would_leave(vm) && view.active_migration(vm.uid()).is_some_and(|migration| migration.target.is_some())
            });
            self.has_place = has_arrival || !vms_with_place(view, index, host.uid(), would_leave).is_empty();
            self.next_search_at = plus(step.now, PLACE_INTERVAL);
        }
    }
}

/// The age of the first boot of any host within this span.
fn first_boot_since(span: Millis, step: &Step<'_, Event>) -> Option<Millis> {
    let time = step.services.wall_clock();
    let ages = step.view.hosts.values().filter_map(|host| Some(time.since(host.failover.booted_at?)));
    ages.filter(|age| *age <= span).max()
}
