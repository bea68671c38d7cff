//! Drives the duties of a leader, as `berth_control::leader::run` does: gives them their turns and executes their requests.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::{fmt, task};

use berth_control::clock::ClockState;
use berth_control::guest_cluster::GuestClusters;
use berth_control::leader::{self, Agenda, AnyDuty, Context, DutyId, Proposed, Reply, Request, Services};
use berth_control::ports::Readable;
use berth_control::{ConsensusError, Seal, reconcile};
use berth_model::host::Host;
use berth_model::storage::Peer;
use berth_model::{HostUid, Millis, Timestamp};
use berth_rng::Rng;
use berth_state::Body;

use super::directories::LeaderEnd;
use super::failover::bugs::view_with_short_waits;
use super::member::{ReadPurpose, Waiter};
use super::specs::MemberSealingKey;
use super::{Event, World};
use crate::bugs::InjectedBug;

/// Planning time of a slow leader, in milliseconds. The state may change meanwhile, so apply must check the plan again. Used for
/// the injected bug that is hard to find otherwise.
const SLOW_PLANNING_MS: u64 = 4000;

/// State of the leader during its term.
#[derive(Debug)]
pub(super) struct LeaderTerm {
    /// Unlike the term of the log, it is not used again after a restore.
    id: u64,
    pub(super) started_at: u64,
    agenda: Agenda,
    /// The turns that have an event in the queue, with its time.
    scheduled: BTreeSet<(DutyId, u64)>,
    reads: BTreeMap<u64, (DutyId, Reply<Result<(), ConsensusError>>)>,
    proposals: BTreeMap<u64, (DutyId, Reply<Proposed>)>,
    awaits_report: Option<(DutyId, Reply<()>)>,
    pub(super) directories: LeaderEnd,
}

/// The duty that has made a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requester {
    pub(super) member: usize,
    term_id: u64,
    duty: DutyId,
}

/// An answer on its way to a duty.
pub(crate) struct Delivery {
    requester: Requester,
    send: Box<dyn FnOnce()>,
}

impl fmt::Debug for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.requester.fmt(f)
    }
}

struct MemberServices<'a> {
    rng: RefCell<&'a mut Rng>,
    heartbeats: RefCell<&'a mut BTreeMap<HostUid, Millis>>,
    last_heard: &'a BTreeMap<HostUid, Millis>,
    confirmed_at: &'a Cell<Option<Millis>>,
    wall_clock: Timestamp,
    clock_state: ClockState,
    key: MemberSealingKey,
}

impl Services for MemberServices<'_> {
    fn random(&self) -> u128 {
        self.rng.borrow_mut().next_u128()
    }

    fn seal(&self) -> &dyn Seal {
        &self.key
    }

    fn controller_ips(&self) -> Vec<IpAddr> {
        Vec::new()
    }

    fn take_heartbeats(&self) -> BTreeMap<HostUid, Millis> {
        std::mem::take(&mut self.heartbeats.borrow_mut())
    }

    fn last_heard(&self) -> BTreeMap<HostUid, Millis> {
        self.last_heard.clone()
    }

    fn record_confirmation(&self, asked_at: Millis) {
        self.confirmed_at.set(Some(asked_at));
    }

    fn wall_clock(&self) -> Timestamp {
        self.wall_clock
    }

    fn clock_state(&self) -> ClockState {
        self.clock_state
    }

    fn permit(&self, _reader: &Host, owner: &Host, _subject: Readable<'_>) -> Option<Peer> {
        Some(Peer { name: owner.meta.name.clone(), address: owner.address.clone(), ticket: Vec::new() })
    }
}

impl World {
    /// Starts a term, after its first linearizable read.
    pub(super) fn start_leading(&mut self, number: usize) {
        let id = self.next_id();
        let member = &mut self.members[number];
        if !member.leadership.is_leader {
            return;
        }
        member.last_heartbeats.clear();
        let (directories, link) = LeaderEnd::new();
        let mut duties = leader::duties(self.cluster_id, Vec::new(), link, Millis(self.now));
        if let Some(systems) = &self.systems {
            duties.extend(leader::update_duties(systems.clone()));
        }
        if let Some(port) = self.site.kubeadm.clone() {
            duties.push(AnyDuty::new(GuestClusters::new(port)));
        }
        if let Some(server) = self.site.mail_server.clone() {
            duties.push(AnyDuty::new(leader::Notifier::new(server)));
        }
        member.leader_term = Some(LeaderTerm {
            id,
            started_at: self.now,
            agenda: Agenda::new(duties),
            scheduled: BTreeSet::new(),
            reads: BTreeMap::new(),
            proposals: BTreeMap::new(),
            awaits_report: None,
            directories,
        });
        self.schedule_turns(number);
        if self.settings.injected_bug == Some(InjectedBug::WaitInherited) {
            self.inherit_waits(number);
        }
    }

    pub(super) fn notify_leader_of_change(&mut self, member: usize) {
        if let Some(term) = &mut self.members[member].leader_term {
            term.agenda.state_changed();
            self.schedule_turns(member);
        }
    }

    pub(super) fn notify_leader_of_report(&mut self, member: usize) {
        let term = self.members[member].leader_term.as_mut();
        if let Some((duty, reply)) = term.and_then(|term| term.awaits_report.take()) {
            reply.send(());
            self.notify_duty(member, duty);
        }
    }

    fn notify_duty(&mut self, member: usize, duty: DutyId) {
        if let Some(term) = &mut self.members[member].leader_term {
            term.agenda.notify(duty);
            self.schedule_turns(member);
        }
    }

    fn schedule_turns(&mut self, member: usize) {
        let Some(LeaderTerm { id, agenda, scheduled, .. }) = &mut self.members[member].leader_term else { return };
        let due = agenda.due_times().map(|(duty, due_at)| (duty, due_at.0.max(self.now)));
        let (term_id, unscheduled): (_, Vec<_>) = (*id, due.filter(|turn| scheduled.insert(*turn)).collect());
        for (duty, due_at) in unscheduled {
            self.schedule_at(due_at, Event::Turn(Requester { member, term_id, duty }));
        }
    }

    /// The term of a requester, unless it has ended.
    fn term_of(&mut self, requester: Requester) -> Option<&mut LeaderTerm> {
        self.members[requester.member].leader_term.as_mut().filter(|term| term.id == requester.term_id)
    }

    pub(super) fn run_turn(&mut self, requester: Requester) {
        let now = Millis(self.now);
        let member = &mut self.members[requester.member];
        let (key, wall_clock) = (member.sealing_key(), member.wall_clock_time(self.now));
        let clock_state = member.clock.state(Millis(now.0 + member.skipped));
        let Some(term) = member.leader_term.as_mut().filter(|term| term.id == requester.term_id) else { return };
        term.scheduled.remove(&(requester.duty, now.0));
        let Some(mut turn) = term.agenda.take_turn(requester.duty, now) else { return };
        let (rng, heartbeats) = (RefCell::new(&mut self.side_rng), RefCell::new(&mut member.last_heartbeats));
        let (last_heard, confirmed_at) = (&member.last_heard, &member.confirmed_at);
        let services = MemberServices { rng, heartbeats, last_heard, confirmed_at, wall_clock, clock_state, key };
        let has_short_waits = self.settings.injected_bug == Some(InjectedBug::WaitTooShort);
        let altered_view = has_short_waits.then(|| view_with_short_waits(&member.cluster));
        let requests =
            turn.run(Context { view: altered_view.as_ref().unwrap_or(&member.cluster), now, services: &services });
        let is_slow = turn.is_urgent() && self.settings.injected_bug == Some(InjectedBug::CapacityUnchecked);
        term.agenda.end_turn(turn, now);
        self.schedule_turns(requester.member);
        self.send_queued_directories(requester.member);
        for request in requests {
            if is_slow {
                self.schedule_after(SLOW_PLANNING_MS, Event::SlowRequest(requester, Box::new(request)));
            } else {
                self.execute_request(requester, request);
            }
        }
    }

    pub(super) fn execute_request(&mut self, requester: Requester, request: Request) {
        let (id, Requester { member, duty, .. }) = (self.next_id(), requester);
        let Some(term) = self.term_of(requester) else { return };
        match request {
            Request::Read(reply) => {
                term.reads.insert(id, (duty, reply));
                self.start_linearizable_read(member, ReadPurpose::Duty(id));
            }
            Request::Propose(bodies, reply) => {
                term.proposals.insert(id, (duty, reply));
                self.propose_for_duty(member, id, bodies);
            }
            Request::Call(host, call) => self.call_host(requester, &host, call),
            Request::Bmc(access, call) => self.call_bmc(requester, access.bmc.url, call),
            Request::AwaitDirectoryReport(reply) => term.awaits_report = Some((duty, reply)),
            Request::Port(call) => {
                let poll = std::pin::pin!(call.execute()).poll(&mut task::Context::from_waker(task::Waker::noop()));
                assert!(poll.is_ready(), "a simulated port never waits");
                self.notify_duty(member, duty);
            }
            Request::CloseIdleConnections => {}
        }
    }

    fn propose_for_duty(&mut self, member: usize, id: u64, bodies: Vec<Body>) {
        let batch = reconcile::build_leader_batch(bodies, self.members[member].wall_clock_time(self.now));
        self.propose(member, &batch, None, Waiter::Duty(id));
    }

    /// A read that fails has no reply: it fails only with the term, which ends all duties.
    pub(super) fn duty_read_completed(&mut self, member: usize, id: u64) {
        let term = self.members[member].leader_term.as_mut();
        if let Some((duty, reply)) = term.and_then(|term| term.reads.remove(&id)) {
            reply.send(Ok(()));
            self.notify_duty(member, duty);
        }
    }

    pub(super) fn duty_receives_result(&mut self, member: usize, id: u64, result: Proposed) {
        let term = self.members[member].leader_term.as_mut();
        if let Some((duty, reply)) = term.and_then(|term| term.proposals.remove(&id)) {
            reply.send(result);
            self.notify_duty(member, duty);
        }
    }

    /// Gives a duty its answer after a pause in milliseconds.
    pub(super) fn reply_after<T: 'static>(&mut self, pause: u64, requester: Requester, reply: Reply<T>, answer: T) {
        let send = Box::new(move || reply.send(answer));
        self.schedule_after(pause, Event::Deliver(Delivery { requester, send }));
    }

    pub(super) fn deliver(&mut self, Delivery { requester, send }: Delivery) {
        if self.term_of(requester).is_some() {
            send();
            self.notify_duty(requester.member, requester.duty);
        }
    }
}
