//! The duty that fences silent hosts (decision 20).
//!
//! ```text
//!  silent ─► counters stand still ─► Fence ─┬─► revoke, then read ─► the lease is over ─┬─► CompleteFence
//!                                           └─► BMC: switch off, until it says "off" ───┘
//! ```
//!
//! What comes before `Fence` only spares living hosts. What comes after it is the proof (invariant: No failover without a
//! proof), and a new leader gathers it afresh.

mod counters;
mod power;
mod sparing;

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::failover::{BmcReading, FailoverTimes, FenceDelay, FenceProof, Guard, WitnessCall};
use berth_model::host::{Host, Liveness};
use berth_model::{HostUid, Millis, Name, Revision};
use berth_planner::PlannerIndex;
use berth_state::failover::FailoverCommand;
use berth_state::table::Subset;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use super::request::HostCall;
use crate::liveness::STALL_AFTER;
use crate::ports::CallError;
use crate::reconcile;
use counters::Counters;
use power::{BmcCalls, BmcQuery};
use sparing::{Silences, Sparing};

/// Adds twice to the time of a failover.
const TICK: Millis = Millis(200);
/// Interval at which the leader has a majority confirm it. The leases that it gives are shorter by up to this.
const CONFIRM_INTERVAL: Millis = Millis::seconds(1);
/// Silence after which a host without counters is fenced, if this leader has not heard it yet. Hosts need up to 20 s to
/// give up a frozen leader and find the next (invariant: New leaders wait for hosts).
const SILENCE_UNDER_NEW_LEADER: Millis = Millis::seconds(30);
/// Each read goes to this many hosts, because one may have died too, or may hang in the pool.
const WITNESSES_PER_READ: usize = 2;
/// Time without progress after which operators are told that there is no witness.
const NO_WITNESS_AFTER: Millis = Millis::seconds(15);

pub(super) struct Fencing {
    /// Every lease of an earlier leader began before this.
    term_started_at: Millis,
    /// The start of the term, or the end of this leader's last stall, in which it heard nobody.
    listening_since: Millis,
    /// None while no host needs the duty.
    last_tick_at: Option<Millis>,
    /// None while a confirmation is under way.
    next_confirmation_at: Option<Millis>,
    guarded_or_fenced: Subset<HostUid, Arc<Host>>,
    read_count: usize,
    suspects: BTreeMap<HostUid, Suspect>,
    /// Filled only while a BMC may be needed.
    index: PlannerIndex,
}

/// A host that is silent or has a fence without a proof.
#[derive(Default)]
struct Suspect {
    heard_at: Millis,
    /// The fence that this duty has seen in the state.
    fence: Option<Revision>,
    counters: Counters,
    next_read_at: Millis,
    /// When a witness last answered, or else when the first was needed.
    answered_at: Millis,
    bmc_calls: BmcCalls,
    sparing: Sparing,
    /// Whether it has shown no sign of life for as long as its BMC must wait.
    is_bmc_wait_over: bool,
    next_proposal_at: Millis,
    next_note_at: Millis,
}

pub(super) enum Event {
    Tick,
    Confirmed { asked_at: Option<Millis> },
    Witnessed { calls: Vec<(HostUid, WitnessCall)>, asked_at: Millis, answer: Result<Vec<u64>, CallError> },
    BmcRead(BmcQuery, Result<BmcReading, String>),
    BmcSwitched(BmcQuery, Result<(), String>),
    Proposed,
}

impl Duty for Fencing {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        if self.last_tick_at.is_none() && self.is_needed(step.view) {
            self.tick(step);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Tick if self.is_needed(step.view) => self.tick(step),
            Event::Tick => (self.last_tick_at, self.suspects) = (None, BTreeMap::new()),
            Event::Confirmed { asked_at } => {
                if let Some(asked_at) = asked_at {
                    step.services.record_confirmation(asked_at);
                }
                self.next_confirmation_at = Some(plus(step.now, CONFIRM_INTERVAL));
            }
            Event::Witnessed { calls, asked_at, answer } => {
                for ((host, call), value) in calls.into_iter().zip(answer.unwrap_or_default()) {
                    if let Some(suspect) = self.suspects.get_mut(&host) {
                        suspect.counters.record(call, value, asked_at, step.now);
                        suspect.answered_at = step.now;
                    }
                }
            }
            Event::BmcRead(query, reading) => self.handle_bmc_reading(query, reading, step),
            Event::BmcSwitched(query, result) => self.handle_bmc_switch(query, result, step),
            Event::Proposed => {}
        }
    }
}

const fn plus(time: Millis, span: Millis) -> Millis {
    Millis(time.0 + span.0)
}

/// Whether something that is repeated once a second is due. If so, it is due again in a second.
fn take_turn(due_at: &mut Millis, now: Millis) -> bool {
    let is_due = *due_at <= now;
    if is_due {
        *due_at = plus(now, FailoverTimes::READ_INTERVAL);
    }
    is_due
}

impl Fencing {
    pub(super) fn new(now: Millis) -> Self {
        Self {
            term_started_at: now,
            listening_since: now,
            last_tick_at: None,
            next_confirmation_at: Some(now),
            guarded_or_fenced: Subset::default(),
            read_count: 0,
            suspects: BTreeMap::new(),
            index: PlannerIndex::default(),
        }
    }

    fn is_needed(&mut self, view: &Cluster) -> bool {
        let hosts = self
            .guarded_or_fenced
            .update(&view.hosts, |host| host.failover.guard.is_some() || host.failover.fence.is_some());
        view.is_failover_active()
            || hosts.values().any(|host| host.failover.guard.is_some() || view.open_fence(host).is_some())
    }

    fn tick(&mut self, step: &mut Step<'_, Event>) {
        let (view, now) = (step.view, step.now);
        if self.last_tick_at.replace(now).is_some_and(|last| now > plus(last, STALL_AFTER)) {
            self.listening_since = now;
        }
        step.after(TICK, Event::Tick);
        if self.next_confirmation_at.take_if(|due_at| *due_at <= now).is_some() {
            step.read(move |result| Event::Confirmed { asked_at: result.ok().map(|()| now) });
        }
        // Read after the view: a heartbeat that is missing here is answered from a view that has these fences.
        let heard = step.services.last_heard();
        let mut talking: Vec<_> =
            view.hosts.values().filter_map(|host| Some((*heard.get(&host.uid())?, host))).collect();
        talking
            .retain(|(heard_at, host)| now < plus(*heard_at, FailoverTimes::SILENCE) && host.failover.fence.is_none());
        talking.sort_by_key(|(heard_at, _)| std::cmp::Reverse(*heard_at));
        let (mut earlier, mut reads, mut bodies) = (std::mem::take(&mut self.suspects), BTreeMap::new(), Vec::new());
        let silences = Silences { heard: &heard, listening_since: self.listening_since };
        for host in view.hosts.values() {
            let heard_at = heard.get(&host.uid()).copied().unwrap_or_default().max(self.term_started_at);
            let Some(mut suspect) = self.suspect(view, host, heard_at, earlier.remove(&host.uid()), now) else {
                continue;
            };
            for call in suspect.due_reads(host, now) {
                reads.entry(call.slot.pool.clone()).or_insert_with(Vec::new).push((host.uid(), call));
            }
            if host.failover.bmc.is_some() {
                self.consider_bmc(&mut suspect, host, &silences, step);
            }
            // A leader that hears nobody is cut off itself, and has no host for the VMs.
            let command = suspect.completion(host, now).or_else(|| {
                let is_due = !talking.is_empty() && self.is_fence_due(&suspect, host, step);
                is_due.then(|| FailoverCommand::Fence { host: host.uid() })
            });
            bodies.extend(command.filter(|_| take_turn(&mut suspect.next_proposal_at, now)).map(Body::from));
            let note = suspect.delay_note(view, host, now);
            bodies.extend(note.filter(|_| take_turn(&mut suspect.next_note_at, now)).map(Body::from));
            self.suspects.insert(host.uid(), suspect);
        }
        if self.suspects.is_empty() && !earlier.is_empty() {
            self.index = PlannerIndex::default();
        }
        for (pool, calls) in reads {
            self.ask_witnesses(&pool, &calls, talking.iter().map(|(_, host)| host.as_ref()), step);
        }
        while let Some(proposal) = reconcile::next_proposal(&mut bodies) {
            step.propose(proposal, |_| Event::Proposed);
        }
    }

    /// What is known about a host, if it needs attention.
    fn suspect(
        &self,
        view: &Cluster,
        host: &Host,
        heard_at: Millis,
        earlier: Option<Suspect>,
        now: Millis,
    ) -> Option<Suspect> {
        let fence = view.open_fence(host).map(|fence| fence.id);
        let is_silent = now >= plus(heard_at.max(self.listening_since), FailoverTimes::SILENCE);
        if fence.is_none() && !(is_silent && host.failover.fence.is_none() && view.has_vms_to_recover(host)) {
            return None;
        }
        let is_same_case = |earlier: &Suspect| match earlier.fence {
            Some(id) => Some(id) == fence,
            None => earlier.heard_at == heard_at,
        };
        let mut suspect =
            earlier.filter(is_same_case).unwrap_or_else(|| Suspect { answered_at: now, ..Suspect::default() });
        suspect.heard_at = heard_at;
        if let (Some(id), None) = (fence, suspect.fence) {
            (suspect.fence, suspect.next_read_at, suspect.next_proposal_at) = (Some(id), now, now);
            suspect.bmc_calls.next_at = now;
        }
        Some(suspect)
    }

    /// Whether a host has shown no sign of life for this long, beyond the silence that made it a suspect.
    fn has_been_still(&self, suspect: &Suspect, host: &Host, duration: Millis, now: Millis) -> bool {
        match counting_guard(host) {
            // The counters of a fenced host are no longer read.
            _ if suspect.fence.is_some() => {
                let last_sign = suspect.counters.last_count().unwrap_or_default().max(suspect.heard_at);
                now >= plus(last_sign.max(self.listening_since), duration)
                    && now >= plus(suspect.heard_at, FailoverTimes::SILENCE)
            }
            Some(guard) => guard.all_slots().all(|slot| suspect.counters.has_stood_still(slot, duration)),
            None if suspect.heard_at <= self.listening_since => {
                now >= plus(self.listening_since, SILENCE_UNDER_NEW_LEADER.max(duration))
            }
            None => now >= plus(plus(suspect.heard_at, FailoverTimes::SILENCE), duration),
        }
    }

    fn consider_bmc(
        &mut self,
        suspect: &mut Suspect,
        host: &Host,
        silences: &Silences<'_>,
        step: &mut Step<'_, Event>,
    ) {
        suspect.sparing.look_for_common_cause(host, silences, step);
        let may_be_dead = self.has_been_still(suspect, host, times_of(step.view, host).stillness(), step.now);
        let wait = step.view.failover_settings().bmc_wait();
        suspect.is_bmc_wait_over = may_be_dead && self.has_been_still(suspect, host, wait, step.now);
        if suspect.is_bmc_wait_over {
            suspect.sparing.look_for_place(host, &mut self.index, step);
        }
        if may_be_dead {
            suspect.call_bmc_if_due(host, step);
        }
    }

    /// A fence takes the slots of a host away, so it begins only when a proof is near. That costs no time: the lease counts
    /// from the last count.
    fn is_fence_due(&self, suspect: &Suspect, host: &Host, step: &Step<'_, Event>) -> bool {
        let times = times_of(step.view, host);
        let is_lease_over = counting_guard(host).is_some_and(|guard| guard.stops_vms)
            && self.has_been_still(suspect, host, times.lease, step.now);
        let has_use_for_bmc = host.failover.has_verified_bmc()
            && self.has_been_still(suspect, host, times.stillness(), step.now)
            && (suspect.bmc_calls.seems_off || suspect.may_lose_power());
        suspect.fence.is_none()
            && (is_lease_over || has_use_for_bmc)
            && step.view.fence_obstacle(host, step.services.wall_clock()).is_none()
    }

    /// `talking` are the hosts that send heartbeats, beginning with the one that was heard last.
    fn ask_witnesses<'a>(
        &mut self,
        pool: &Name,
        calls: &[(HostUid, WitnessCall)],
        talking: impl Iterator<Item = &'a Host>,
        step: &mut Step<'_, Event>,
    ) {
        let Some(pool) = step.view.pool(pool) else { return };
        let can_witness =
            |host: &&Host| host.inventory.machines.can_migrate() && step.view.pool_space(pool, host).is_ok();
        let mut witnesses: Vec<_> = talking.filter(can_witness).take(4 * WITNESSES_PER_READ).collect();
        // The first is the most likely to live. The others take turns.
        self.read_count += 1;
        if let [_, others @ ..] = &mut witnesses[..]
            && !others.is_empty()
        {
            others.rotate_left(self.read_count % others.len());
        }
        for witness in witnesses.into_iter().take(WITNESSES_PER_READ) {
            let (requests, calls, asked_at) =
                (calls.iter().map(|(_, call)| call.clone()).collect(), calls.to_vec(), step.now);
            let reply = step.reply(move |answer| Event::Witnessed { calls, asked_at, answer });
            step.call(witness, HostCall::Witness(requests, reply));
        }
    }
}

/// A keeper that has not learnt of a shorter lease still counts slowly.
fn times_of(view: &Cluster, host: &Host) -> FailoverTimes {
    let lease =
        host.failover.guard.as_ref().map_or_else(|| view.failover_settings().lease, |guard| guard.longest_lease);
    FailoverTimes { lease }
}

/// The guard of a host whose keeper is known to raise counters.
fn counting_guard(host: &Host) -> Option<&Guard> {
    host.failover.confirmed_guard().map(|(guard, _)| guard).filter(|guard| guard.all_slots().next().is_some())
}

impl Suspect {
    fn due_reads(&mut self, host: &Host, now: Millis) -> Vec<WitnessCall> {
        let revokes = self.fence.is_some();
        let guard = counting_guard(host).filter(|guard| guard.stops_vms || !revokes);
        let Some(guard) = guard.filter(|_| take_turn(&mut self.next_read_at, now)) else { return Vec::new() };
        let open = guard.all_slots().filter(|slot| self.counters.last_lease_start(slot).is_none());
        open.map(|slot| WitnessCall { slot: slot.clone(), revokes }).collect()
    }

    fn completion(&self, host: &Host, now: Millis) -> Option<FailoverCommand> {
        let fence = self.fence?;
        let by_bmc = self.is_switched_off().then_some(FenceProof::Bmc);
        let lacks_proof = host.failover.fence.is_some_and(|fence| fence.proof.is_none());
        let by_lease = self.lease_end(host).filter(|end| lacks_proof && *end <= now).map(|_| FenceProof::Lease);
        by_bmc.or(by_lease).map(|proof| FailoverCommand::CompleteFence { host: host.uid(), fence, proof })
    }

    /// When no guarded VM runs on the host any more; none until all its slots are revoked.
    fn lease_end(&self, host: &Host) -> Option<Millis> {
        let (guard, _) = host.failover.confirmed_guard().filter(|(guard, _)| guard.stops_vms)?;
        let mut starts = guard.all_slots().map(|slot| self.counters.last_lease_start(slot));
        let last_start = starts.try_fold(self.heard_at, |latest, start| Some(latest.max(start?)))?;
        Some(plus(last_start, FailoverTimes { lease: guard.longest_lease }.wait()))
    }

    fn delay_note(&self, view: &Cluster, host: &Host, now: Millis) -> Option<FailoverCommand> {
        let is_needed = |guard: &Guard| self.fence.is_none() || guard.stops_vms && self.lease_end(host).is_none();
        let is_recent = |time: Millis| now < plus(time, NO_WITNESS_AFTER);
        let delay = if self.fence.is_none() && self.counters.changed_at.is_some_and(is_recent) {
            FenceDelay::StillCounting
        } else if counting_guard(host).is_some_and(is_needed) && !is_recent(self.answered_at) {
            FenceDelay::NoWitness
        } else {
            self.sparing.reason().filter(|_| self.is_bmc_wait_over && view.handles_outages())?
        };
        let is_new = host.liveness != Liveness::Alive && host.failover.delay != Some(delay);
        is_new.then(|| FailoverCommand::NoteDelay { host: host.uid(), delay })
    }
}
