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

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::failover::{
    Bmc, BmcReading, FailoverTimes, Fence, FenceDelay, FenceProof, Guard, PowerAction, WitnessCall,
};
use berth_model::host::{Host, Liveness};
use berth_model::{HostUid, Millis, Name, Revision};
use berth_state::failover::FailoverCommand;
use berth_state::{Body, Cluster};

use super::duty::{Duty, Step};
use super::request::HostCall;
use crate::liveness::STALL_AFTER;
use crate::ports::CallError;
use crate::reconcile;
use counters::Counters;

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
/// Pause between two calls to a BMC that answers, and to one that does not.
const BMC_PAUSE: Millis = Millis(400);
const BMC_PAUSE_AFTER_FAILURE: Millis = Millis::seconds(3);

pub(super) struct Fencing {
    /// Every lease of an earlier leader began before this.
    term_started_at: Millis,
    /// The start of the term, or the end of this leader's last stall, in which it heard nobody.
    listening_since: Millis,
    /// None while no host needs the duty.
    last_tick_at: Option<Millis>,
    /// None while a confirmation is under way.
    next_confirmation_at: Option<Millis>,
    read_count: usize,
    suspects: BTreeMap<HostUid, Suspect>,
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
    is_calling_bmc: bool,
    next_bmc_call_at: Millis,
    /// When the latest reading of "off" was requested.
    off_at: Option<Millis>,
    next_proposal_at: Millis,
    next_note_at: Millis,
}

/// A read of a BMC, requested after this fence was seen in the state.
pub(super) struct BmcQuery {
    host: HostUid,
    fence: Revision,
    bmc: Bmc,
    asked_at: Millis,
}

pub(super) enum Event {
    Tick,
    Confirmed { asked_at: Option<Millis> },
    Witnessed { calls: Vec<(HostUid, WitnessCall)>, asked_at: Millis, answer: Result<Vec<u64>, CallError> },
    BmcRead(BmcQuery, Result<BmcReading, String>),
    BmcSwitched { host: HostUid, result: Result<(), String> },
    Proposed,
}

impl Duty for Fencing {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        if self.last_tick_at.is_none() && is_needed(step.view) {
            self.tick(step);
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::Tick if is_needed(step.view) => self.tick(step),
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
            Event::BmcSwitched { host, result } => self.end_bmc_call(host, result, step.now),
            Event::Proposed => {}
        }
    }
}

fn is_needed(view: &Cluster) -> bool {
    let has_work = |host: &Arc<Host>| host.failover.guard.is_some() || open_fence(host).is_some();
    view.is_failover_active() || view.hosts.values().any(has_work)
}

fn open_fence(host: &Host) -> Option<Fence> {
    host.failover.fence.filter(|fence| fence.proof.is_none())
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
            read_count: 0,
            suspects: BTreeMap::new(),
        }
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
        for host in view.hosts.values() {
            let heard_at = heard.get(&host.uid()).copied().unwrap_or_default().max(self.term_started_at);
            let Some(mut suspect) = self.suspect(view, host, heard_at, earlier.remove(&host.uid()), now) else {
                continue;
            };
            for call in suspect.due_reads(host, now) {
                reads.entry(call.slot.pool.clone()).or_insert_with(Vec::new).push((host.uid(), call));
            }
            suspect.call_bmc_if_due(host, step);
            // A leader that hears nobody is cut off itself, and has no host for the VMs.
            let command = suspect.completion(host, now).or_else(|| {
                let is_due = !talking.is_empty() && self.is_fence_due(&suspect, host, step);
                is_due.then(|| FailoverCommand::Fence { host: host.uid() })
            });
            bodies.extend(command.filter(|_| take_turn(&mut suspect.next_proposal_at, now)).map(Body::from));
            let note = suspect.delay_note(host, now);
            bodies.extend(note.filter(|_| take_turn(&mut suspect.next_note_at, now)).map(Body::from));
            self.suspects.insert(host.uid(), suspect);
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
        let fence = open_fence(host).map(|fence| fence.id);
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
        }
        Some(suspect)
    }

    fn is_fence_due(&self, suspect: &Suspect, host: &Host, step: &Step<'_, Event>) -> bool {
        // A keeper that has not learnt of a shorter lease still counts slowly.
        let lease = host
            .failover
            .guard
            .as_ref()
            .map_or_else(|| step.view.failover_settings().lease, |guard| guard.longest_lease);
        let stillness = FailoverTimes { lease }.stillness();
        let is_dead = match counting_guard(host) {
            Some(guard) => guard.all_slots().all(|slot| suspect.counters.has_stood_still(slot, stillness)),
            None if suspect.heard_at <= self.listening_since => {
                step.now >= plus(self.listening_since, SILENCE_UNDER_NEW_LEADER)
            }
            None => step.now >= plus(plus(suspect.heard_at, FailoverTimes::SILENCE), stillness),
        };
        suspect.fence.is_none() && is_dead && step.view.fence_obstacle(host, step.services.wall_clock()).is_none()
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

    fn handle_bmc_reading(
        &mut self,
        BmcQuery { host: uid, fence, bmc, asked_at }: BmcQuery,
        reading: Result<BmcReading, String>,
        step: &mut Step<'_, Event>,
    ) {
        let host = step.view.hosts.get(&uid).filter(|host| open_fence(host).is_some_and(|open| open.id == fence));
        // The reading says nothing about the machine of a BMC that an operator has set since.
        let Some(host) = host.filter(|host| host.failover.bmc.as_ref() == Some(&bmc)) else {
            return self.end_bmc_call(uid, Ok(()), step.now);
        };
        let checked = reading.and_then(|reading| {
            reading.check_machine(host.failover.machine_uuid.as_deref())?;
            Ok(reading.is_off)
        });
        if checked == Ok(false) {
            // That it accepts this proves nothing: only the next reading does.
            return step.switch_power(&bmc, PowerAction::Off, move |result| Event::BmcSwitched { host: uid, result });
        }
        if let Some(suspect) = self.suspects.get_mut(&uid).filter(|suspect| suspect.fence == Some(fence))
            && checked.is_ok()
        {
            suspect.off_at = Some(asked_at);
        }
        self.end_bmc_call(uid, checked.map(drop), step.now);
    }

    fn end_bmc_call(&mut self, host: HostUid, result: Result<(), String>, now: Millis) {
        let Some(suspect) = self.suspects.get_mut(&host) else { return };
        let pause = if result.is_ok() { BMC_PAUSE } else { BMC_PAUSE_AFTER_FAILURE };
        (suspect.is_calling_bmc, suspect.next_bmc_call_at) = (false, plus(now, pause));
        if let Err(reason) = result {
            tracing::warn!(host.id = %host, "cannot fence a host by its BMC: {reason}");
        }
    }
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

    fn call_bmc_if_due(&mut self, host: &Host, step: &mut Step<'_, Event>) {
        let (Some(fence), Some(bmc)) = (self.fence, &host.failover.bmc) else { return };
        let is_due = self.next_bmc_call_at <= step.now && self.is_silent_at(step.now);
        if is_due && !self.is_calling_bmc && !self.is_switched_off() {
            self.is_calling_bmc = true;
            let query = BmcQuery { host: host.uid(), fence, bmc: bmc.clone(), asked_at: step.now };
            step.read_bmc(bmc, move |reading| Event::BmcRead(query, reading));
        }
    }

    fn is_silent_at(&self, time: Millis) -> bool {
        plus(self.heard_at, FailoverTimes::SILENCE) <= time
    }

    /// A host that talks is not off, whatever its BMC says. Its last words may arrive late, so the BMC is asked again.
    fn is_switched_off(&self) -> bool {
        self.off_at.is_some_and(|off_at| self.is_silent_at(off_at))
    }

    fn completion(&self, host: &Host, now: Millis) -> Option<FailoverCommand> {
        let fence = self.fence?;
        let by_bmc = self.is_switched_off().then_some(FenceProof::Bmc);
        let by_lease = self.lease_end(host).filter(|end| *end <= now).map(|_| FenceProof::Lease);
        by_bmc.or(by_lease).map(|proof| FailoverCommand::CompleteFence { host: host.uid(), fence, proof })
    }

    /// When no guarded VM runs on the host any more; none until all its slots are revoked.
    fn lease_end(&self, host: &Host) -> Option<Millis> {
        let (guard, _) = host.failover.confirmed_guard().filter(|(guard, _)| guard.stops_vms)?;
        let mut starts = guard.all_slots().map(|slot| self.counters.last_lease_start(slot));
        let last_start = starts.try_fold(self.heard_at, |latest, start| Some(latest.max(start?)))?;
        Some(plus(last_start, FailoverTimes { lease: guard.longest_lease }.wait()))
    }

    fn delay_note(&self, host: &Host, now: Millis) -> Option<FailoverCommand> {
        let guard = counting_guard(host).filter(|_| host.liveness != Liveness::Alive)?;
        let needs_witness = self.fence.is_none() || guard.stops_vms && self.lease_end(host).is_none();
        let is_recent = |time: Millis| now < plus(time, NO_WITNESS_AFTER);
        let delay = match self.counters.changed_at {
            Some(changed_at) if self.fence.is_none() && is_recent(changed_at) => FenceDelay::StillCounting,
            Some(_) | None if needs_witness && !is_recent(self.answered_at) => FenceDelay::NoWitness,
            Some(_) | None => return None,
        };
        (host.failover.delay != Some(delay)).then(|| FailoverCommand::NoteDelay { host: host.uid(), delay })
    }
}
