//! Keeps a machine with a copy of a host's disk from taking that host's session (invariant: One machine per host).
//!
//! A copy has the host's certificate and UID, so only address, boot ID and machine UUID tell it from the original. They
//! are compared with what the state has from the host's last report, which a new leader knows too. The less they agree,
//! the more it takes to replace the original; see [`Likeness`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use berth_model::host::{Host, Liveness, OtherMachine};
use berth_model::session::Hello;
use berth_model::{HostUid, Millis, Name};
use berth_state::Cluster;
use berth_state::failover::FailoverCommand;

use crate::handle::Control;
use crate::handshake::HandshakeError;
use crate::liveness::{HEARTBEAT_INTERVAL, TimeScale};
use crate::session::SessionRefusal;

/// A session without a message for this long may be what a reset has left behind. No real reboot is faster.
const SILENT_AFTER: Millis = Millis(HEARTBEAT_INTERVAL.0 * 3 / 2);
/// The last message of a daemon that has ended may be handled this much after the Hello of the next one.
const MESSAGE_DELAY: Millis = Millis(1000);
/// A refused machine tries again every ten seconds. After this time without a try, it is no longer shown.
const FORGET_AFTER: Millis = Millis(120_000);
/// Machines that are remembered for one host: whoever has its certificate can invent any number.
const MAX_SIGHTINGS: usize = 16;

/// How a machine compares with the one from which a host has last reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Likeness {
    /// The same running system, whose daemon has restarted or reconnected.
    Same,
    /// A reboot, or a new address. It must not wait for long, or the host would be fenced: it is accepted unless the
    /// host's session still works.
    Likely,
    /// Accepted when the host is lost.
    Doubtful,
    /// Only an operator can know that the original is off.
    Different,
}

impl Likeness {
    fn of(host: &Host, machine: &OtherMachine) -> Self {
        let without_port = |address: &str| address.rsplit_once(':').map_or(address, |(ip, _)| ip).to_owned();
        let has_same_address = without_port(&host.address) == without_port(&machine.address);
        let uuids = host.failover.machine_uuid.as_ref().zip(machine.machine_uuid.as_ref());
        match (host.boot == machine.boot, has_same_address, uuids.map(|(known, new)| known == new)) {
            // Also with another UUID, which an operator has then configured.
            (true, true, _) => Self::Same,
            (_, _, Some(false)) | (false, false, None) => Self::Different,
            (false, true, _) | (true, false, Some(true)) => Self::Likely,
            (true, false, None) | (false, false, Some(true)) => Self::Doubtful,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Decision {
    Accept,
    /// The host's next heartbeat, or the lack of it, decides.
    Wait,
    Refuse(OtherMachine),
}

/// What this member knows about the session of a host, by its own clock.
#[derive(Clone, Copy, Debug)]
struct Presence {
    has_session: bool,
    heard_at: Option<Millis>,
    now: Millis,
    scale: TimeScale,
}

#[derive(Debug)]
struct Sighting {
    machine: OtherMachine,
    first_at: Millis,
    last_at: Millis,
    is_refused: bool,
}

impl Sighting {
    const fn is_recent(&self, now: Millis) -> bool {
        now.0.saturating_sub(self.last_at.0) < FORGET_AFTER.0
    }
}

/// The machines that have claimed to be one host.
#[derive(Debug, Default)]
struct Claims {
    /// The last one that got a session.
    accepted: Option<OtherMachine>,
    others: Vec<Sighting>,
}

fn is_same(one: &OtherMachine, other: &OtherMachine) -> bool {
    (&one.boot, &one.address) == (&other.boot, &other.address)
}

impl Claims {
    fn decide(&mut self, host: &Host, hello: &Hello, presence: Presence) -> Decision {
        let Presence { has_session, heard_at, now, scale } = presence;
        let Hello { address, boot, machine_uuid, .. } = hello.clone();
        let mut machine = OtherMachine { address, boot, machine_uuid, is_copy: false };
        self.others.retain(|seen| seen.machine.is_copy || seen.is_recent(now));
        let position = self.others.iter().position(|seen| is_same(&seen.machine, &machine));
        let earlier = position.map(|position| self.others.remove(position));
        let first_at = earlier.as_ref().map_or(now, |seen| seen.first_at);
        let mut known = earlier.iter().map(|seen| &seen.machine).chain(&host.failover.other_machine);
        machine.is_copy = known.any(|known| known.is_copy && is_same(known, &machine))
            || heard_at.is_some_and(|at| at.0 > first_at.0 + MESSAGE_DELAY.0);

        let is_chosen = host.meta.labels.get(OtherMachine::ACCEPT_LABEL) == Some(&machine.boot.0);
        let may_live = has_session
            && self.accepted.as_ref().is_none_or(|accepted| !is_same(accepted, &machine))
            && heard_at.is_some_and(|at| now.0.saturating_sub(at.0) < scale.apply(SILENT_AFTER).0);
        let decision = match Likeness::of(host, &machine) {
            Likeness::Same => Decision::Accept,
            _ if is_chosen && host.liveness != Liveness::Alive => Decision::Accept,
            _ if machine.is_copy => Decision::Refuse(machine.clone()),
            Likeness::Likely | Likeness::Doubtful if may_live => Decision::Wait,
            Likeness::Likely => Decision::Accept,
            Likeness::Doubtful if host.liveness == Liveness::Lost => Decision::Accept,
            Likeness::Doubtful | Likeness::Different => Decision::Refuse(machine.clone()),
        };
        if decision == Decision::Accept {
            self.accepted = Some(machine);
        } else {
            self.others.truncate(MAX_SIGHTINGS - 1);
            let sighting = Sighting { machine, first_at, last_at: now, is_refused: decision != Decision::Wait };
            // In its old place, so that several copies are not shown in turns.
            self.others.insert(position.unwrap_or(self.others.len()), sighting);
        }
        decision
    }

    /// The machine to show.
    fn refused(&self, now: Millis) -> Option<&OtherMachine> {
        self.others.iter().find(|seen| seen.is_refused && seen.is_recent(now)).map(|seen| &seen.machine)
    }
}

/// The claims that this member has received as the leader. They are in memory, so they work at every cluster version.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostClaims(Arc<Mutex<BTreeMap<HostUid, Claims>>>);

impl HostClaims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<HostUid, Claims>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Control {
    /// The hosts whose identity another machine has recently claimed from this member.
    pub fn other_machines(&self) -> Vec<(Name, OtherMachine)> {
        let (view, now, claims) = (self.applied_state(), self.environment.uptime(), self.host_claims.lock());
        let refused = |(host, claims): (&HostUid, &Claims)| {
            Some((view.hosts.get(host)?.meta.name.clone(), claims.refused(now)?.clone()))
        };
        claims.iter().filter_map(refused).collect()
    }

    /// Rejects a Hello from another machine than that of its host. `view` must have been read linearizably after it.
    pub(crate) fn check_machine(&self, view: &Cluster, hello: &Hello) -> Result<(), HandshakeError> {
        let Some(host) = view.hosts.get(&hello.host) else { return Ok(()) };
        let presence = Presence {
            has_session: self.sessions.contains(hello.host),
            heard_at: self.last_heartbeats.of(hello.host),
            now: self.environment.uptime(),
            scale: self.environment.time_scale(),
        };
        let decision = self.host_claims.lock().entry(hello.host).or_default().decide(host, hello, presence);
        match decision {
            Decision::Accept => Ok(()),
            // Unlike after a refusal, the host tries again soon.
            Decision::Wait => Err(HandshakeError::NotLeader { leader: None }),
            Decision::Refuse(machine) => {
                Err(HandshakeError::Refused(SessionRefusal::OtherMachine { host: hello.name.clone(), machine }))
            }
        }
    }

    /// Stores which machine is refused, so that every member shows it and the next leader knows a copy. This member has
    /// been the leader at least since `watched_since`.
    pub(crate) async fn note_other_machine(&self, uid: HostUid, watched_since: Millis) {
        let (view, now) = (self.applied_state(), self.environment.uptime());
        let Some(host) = view.hosts.get(&uid).filter(|_| view.info.is_some_and(|info| info.version >= 4)) else {
            return;
        };
        let machine = self.host_claims.lock().get(&uid).and_then(|claims| claims.refused(now).cloned());
        let stored = host.failover.other_machine.as_ref();
        let is_over = now.0.saturating_sub(watched_since.0) >= FORGET_AFTER.0
            || stored.is_some_and(|stored| Likeness::of(host, stored) == Likeness::Same);
        if machine.as_ref() == stored || machine.is_none() && !is_over {
            return;
        }
        drop(view);
        if let Err(error) = self.propose_internal(FailoverCommand::NoteOtherMachine { host: uid, machine }.into()).await
        {
            tracing::warn!(host.id = %uid, "cannot store that another machine claims to be this host: {error}");
        }
    }
}

#[cfg(test)]
mod tests;
