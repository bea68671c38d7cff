//! The duty that asks hosts about their pools in rounds, and commits what has changed.
//!
//! A round has two phases, because the hosts must read what one of them has written just before (see [`ProbeRound`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use berth_model::host::{Host, Liveness};
use berth_model::storage::{LockRelease, Pool, PoolOnHost, PoolProbe};
use berth_model::{Generation, HostUid, Millis, Uid};
use berth_state::Cluster;
use berth_state::storage::StorageCommand;

use super::duty::{Duty, Step, check_accepted};
use super::pool_losses::{Answer, PoolLosses};
use super::request::{HostCall, Request};
use crate::error::Error;
use crate::ports::CallError;
use crate::storage::{OF_LEADER, ProbeRound, access_of_pool, limit_pool_state, secret_of_pool};

/// Time between rounds in a small cluster. Each host adds [`INTERVAL_PER_HOST`], which limits the calls per second.
const MIN_INTERVAL: Millis = Millis::seconds(3);
const INTERVAL_PER_HOST: Millis = Millis(25);
/// How often a host is asked while there is only the built-in pool, whose space it reports by itself.
const IDLE_INTERVAL: Millis = Millis::seconds(600);
/// Enough that a few hosts which do not answer leave room for the others.
const MAX_PARALLEL_PROBES: usize = 32;

#[derive(Default)]
pub(super) struct Pools {
    proofs: ProbeRound,
    losses: PoolLosses,
    round: Option<Round>,
    /// Those of the last round. A change starts the next one at once.
    inputs: Inputs,
    next_round_at: Millis,
    /// When the state last got the answer of each host.
    answered_at: BTreeMap<HostUid, Millis>,
    /// The hosts whose last answer was left out by [`Self::waits_for_next_round`].
    postponed: BTreeSet<HostUid>,
}

#[derive(PartialEq, Eq, Default)]
struct Inputs {
    pools: Vec<(Uid, Generation)>,
    alive_hosts: BTreeSet<HostUid>,
}

impl Inputs {
    fn of(view: &Cluster) -> Self {
        let alive_hosts = view.hosts.values().filter(|host| host.liveness == Liveness::Alive);
        Self { pools: pool_versions(view), alive_hosts: alive_hosts.map(|host| host.uid()).collect() }
    }
}

fn pool_versions(view: &Cluster) -> Vec<(Uid, Generation)> {
    view.pools().map(|pool| (pool.meta.uid, pool.meta.generation)).collect()
}

struct Round {
    /// The state at its start. A pool that is created later has no proof in this round.
    view: Cluster,
    /// Who is asked to write into which pool, one after the other. The first success drops the other writers of its pool.
    writers: VecDeque<(Pool, HostUid)>,
    readers: VecDeque<HostUid>,
    /// The hosts that did not answer when they were to write into a pool that they have never checked.
    missed_writers: BTreeSet<HostUid>,
    /// By shared pool.
    answers: BTreeMap<Uid, Vec<Answer>>,
    /// Calls and proposals without a reply.
    in_flight: usize,
}

impl Round {
    fn note_answers(&mut self, host: HostUid, known: &KnownStates, states: &[PoolOnHost], at: Millis) {
        let asked = self.view.pools().zip(known).filter(|(_, known)| known.is_none()).map(|(pool, _)| pool);
        for (pool, state) in asked.zip(states).filter(|(pool, _)| pool.spec.kind.is_shared()) {
            let has_pool = matches!(state, PoolOnHost::Ready { .. });
            self.answers.entry(pool.meta.uid).or_default().push(Answer { host, at, has_pool });
        }
    }
}

/// For each pool of the round: its state, if the host was not asked about it.
type KnownStates = Vec<Option<PoolOnHost>>;

pub(super) enum Event {
    RoundDue,
    Written { pool: Box<Pool>, host: Arc<Host>, value: Uid, answer: Result<Vec<PoolOnHost>, CallError> },
    Probed { host: Arc<Host>, known: KnownStates, answer: Result<Vec<PoolOnHost>, CallError> },
    Proposed { host: HostUid, is_committed: bool },
}

impl Duty for Pools {
    type Event = Event;

    const IS_CONCERNED: Option<fn(&Cluster, &Cluster) -> bool> = Some(|before, view| {
        view.info != before.info
            || pool_versions(view) != pool_versions(before)
            || view.hosts.differs_in(&before.hosts, |host| host.liveness)
    });

    /// A new leader has enough to do, and trusts what the last one found.
    fn start(&mut self, step: &mut Step<'_, Event>) {
        self.answered_at = step.view.storage.pools_on_hosts.keys().map(|host| (*host, step.now)).collect();
    }

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let (view, now) = (step.view, step.now);
        let inputs = Inputs::of(view);
        if !view.has_storage_jobs() || inputs == self.inputs && now < self.next_round_at {
            return;
        }
        self.answered_at.retain(|host, answered_at| {
            inputs.pools.len() == 1 && inputs.alive_hosts.contains(host) && now.0 < answered_at.0 + IDLE_INTERVAL.0
        });
        self.proofs.remember_users(view);
        self.proofs.advance();
        let mut writers = VecDeque::new();
        for pool in view.pools() {
            writers.extend(self.proofs.writers(view, pool).into_iter().map(|host| (pool.clone(), host.uid())));
        }
        let readers = inputs.alive_hosts.iter().filter(|host| !self.answered_at.contains_key(host)).copied().collect();
        self.inputs = inputs;
        self.continue_round(
            Round {
                view: view.clone(),
                writers,
                readers,
                missed_writers: BTreeSet::new(),
                answers: BTreeMap::new(),
                in_flight: 0,
            },
            step,
        );
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        let Some(mut round) = self.round.take() else { return step.look_again() };
        match event {
            // The timer of an earlier round.
            Event::RoundDue => return self.round = Some(round),
            Event::Written { pool, host, value, answer } => {
                if matches!(answer, Err(CallError::Failed(_))) && round.view.pool_on_host(&pool, host.uid()).is_none() {
                    round.missed_writers.insert(host.uid());
                }
                if let Ok([state]) = answer.as_deref()
                    && self.proofs.record_write(&pool, &host, value, state)
                {
                    round.writers.retain(|(other, _)| other.meta.uid != pool.meta.uid);
                }
            }
            Event::Probed { host, known, answer } => {
                round.note_answers(host.uid(), &known, answer.as_deref().unwrap_or_default(), step.now);
                match pool_states(&round.view, known, answer) {
                    Ok(_) if self.waits_for_next_round(&round, host.uid()) => {}
                    Ok(pools) => round.in_flight += usize::from(self.commit_if_changed(host.uid(), pools, step)),
                    Err(error) => tracing::debug!(host = %host.meta.name, "cannot check the pools of a host: {error}"),
                }
            }
            Event::Proposed { host, is_committed } => self.answered_at.extend(is_committed.then_some((host, step.now))),
        }
        round.in_flight -= 1;
        self.continue_round(round, step);
    }

    fn is_busy(&self) -> bool {
        self.round.is_some()
    }
}

impl Pools {
    pub(super) fn new(losses: PoolLosses) -> Self {
        Self { losses, ..Self::default() }
    }

    fn continue_round(&mut self, mut round: Round, step: &mut Step<'_, Event>) {
        while let Some((pool, host)) = round.writers.pop_front() {
            let (value, host) = (step.fresh_uid(), &round.view.hosts[&host]);
            let Ok(probe) = with_secret(&round.view, ProbeRound::write_probe(&pool, value), step) else { continue };
            let (pool, writer) = (Box::new(pool), Arc::clone(host));
            let reply = step.reply(move |answer| Event::Written { pool, host: writer, value, answer });
            step.call(host, HostCall::ProbePools(vec![probe], reply));
            round.in_flight += 1;
            self.round = Some(round);
            return;
        }
        while round.in_flight < MAX_PARALLEL_PROBES
            && let Some(host) = round.readers.pop_front()
        {
            self.probe(&round.view, &round.view.hosts[&host], step);
            round.in_flight += 1;
        }
        if round.in_flight > 0 {
            self.round = Some(round);
            return;
        }
        self.losses.record_round(step.view, round.answers);
        step.request(Request::CloseIdleConnections);
        let interval = Millis(MIN_INTERVAL.0 + INTERVAL_PER_HOST.0 * self.inputs.alive_hosts.len() as u64);
        self.next_round_at = Millis(step.now.0 + interval.0);
        step.after(interval, Event::RoundDue);
    }

    fn probe(&self, view: &Cluster, host: &Arc<Host>, step: &mut Step<'_, Event>) {
        let (mut probes, mut known) = (Vec::new(), KnownStates::new());
        for pool in view.pools() {
            match self.proofs.probe(view, pool, host).and_then(|probe| with_secret(view, probe, step)) {
                Ok(probe) => {
                    probes.push(probe);
                    known.push(None);
                }
                Err(state) => known.push(Some(state)),
            }
        }
        let reader = Arc::clone(host);
        let reply = step.reply(move |answer| Event::Probed { host: reader, known, answer });
        step.call(host, HostCall::ProbePools(probes, reply));
    }

    /// A daemon that starts between the two phases has missed its turn to write. `berth pool create` would fail with the result
    /// of that round. Never true twice in a row, so that a host that answers no such call still gets its state.
    fn waits_for_next_round(&mut self, round: &Round, host: HostUid) -> bool {
        let has_waited = self.postponed.remove(&host);
        let waits = !has_waited && round.missed_writers.contains(&host);
        self.postponed.extend(waits.then_some(host));
        waits
    }

    /// Returns whether it has proposed.
    fn commit_if_changed(&mut self, host: HostUid, pools: Vec<(Uid, PoolOnHost)>, step: &mut Step<'_, Event>) -> bool {
        let stored = step.view.storage.pools_on_hosts.get(&host).map_or(&[][..], |stored| stored);
        if stored == pools {
            self.answered_at.insert(host, step.now);
            return false;
        }
        let to_event = move |result| Event::Proposed { host, is_committed: check_accepted(result).is_ok() };
        step.propose(vec![StorageCommand::NotePools { host, pools }.into()], to_event);
        true
    }
}

/// A pool whose secret cannot be decrypted is unavailable, and operators read why.
fn with_secret(view: &Cluster, probe: PoolProbe, step: &Step<'_, Event>) -> Result<PoolProbe, PoolOnHost> {
    let seal = step.services.seal();
    let unavailable = |error: Error| PoolOnHost::Unavailable { reason: format!("{OF_LEADER}{}", error.message) };
    let secret = secret_of_pool(view, seal, &probe.pool.name).map_err(unavailable)?;
    let access = access_of_pool(view, seal, &probe.pool.name).map_err(unavailable)?;
    let server = view.pool(&probe.pool.name).and_then(|pool| pool.spec.server.clone());
    Ok(PoolProbe { secret, access, server, ..probe })
}

/// Joins the answer of a host with what was known without it. An empty list marks a host that runs no tasks.
fn pool_states(
    view: &Cluster,
    known: KnownStates,
    answer: Result<Vec<PoolOnHost>, CallError>,
) -> Result<Vec<(Uid, PoolOnHost)>, CallError> {
    let mut answers = match answer {
        Err(CallError::Unsupported(_)) => return Ok(Vec::new()),
        answer => answer?.into_iter(),
    };
    let state_of = |(pool, known): (&Pool, Option<PoolOnHost>)| {
        let mut state = limit_pool_state(pool, known.or_else(|| answers.next())?);
        if let (PoolOnHost::Ready { capabilities, .. }, false) = (&mut state, view.handles_outages()) {
            capabilities.locks = LockRelease::default();
        }
        Some((pool.meta.uid, state))
    };
    Ok(view.pools().zip(known).filter_map(state_of).collect())
}

#[cfg(test)]
mod tests;
