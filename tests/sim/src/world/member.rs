//! A controller: its replica, its sessions with hosts, and its reads.
//!
//! All decisions are made by `berth_control`; this file passes messages between its parts.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use berth_control::clock::ClusterClock;
use berth_control::desired::{self, ChangedVms};
use berth_control::error::Error;
use berth_control::handshake::{self, MAX_PENDING_REPORTS, PendingSession};
use berth_control::session::{self, HostSession, SessionAction};
use berth_control::{ConsensusError, Leadership};
use berth_model::session::{ToController, ToHost};
use berth_model::{HostUid, Millis, Name, Timestamp};
use berth_state::{Body, Change, Cluster};

use super::leader::LeaderTerm;
use super::log::{ProposalResult, is_injected};
use super::network::SimConnectionId;
use super::specs::MemberSealingKey;
use super::{Event, MEMBER_COUNT, VIRTUAL_TIME_START, World};
use crate::bugs::InjectedBug;
use crate::checker::ReportPosition;
use crate::tally::{self, EventGroup};

/// Nothing answers there.
pub(crate) const SILENT_ADDRESS: &str = "10.9.9.9:7440";

/// API address of a controller.
pub(crate) fn api_address(member: usize) -> String {
    format!("10.0.0.{}:7440", member + 1)
}

/// The controller with this API address.
pub(crate) fn member_at_address(address: &str) -> Option<usize> {
    (0..MEMBER_COUNT).find(|member| api_address(*member) == address)
}

/// Who waits for the result of a proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Waiter {
    /// Nothing waits any more.
    Nobody,
    /// A duty of the leader, with the ID of its request.
    Duty(u64),
    /// The session on this connection, with the sequence number of the report.
    Session(SimConnectionId, u64),
    /// The client of this request.
    Client(usize),
}

/// Purpose of a linearizable read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadPurpose {
    /// A new leader starts its duties.
    Leader,
    /// A duty has asked for it, in the request with this ID.
    Duty(u64),
    /// A host sent a Hello on this connection.
    Session(SimConnectionId),
}

/// Stage of a session.
#[derive(Debug)]
enum Stage {
    /// The host has sent nothing yet.
    New,
    /// The host has sent a Hello.
    Handshake(Box<PendingSession>),
    /// The session is established.
    Open(Box<HostSession>),
}

#[derive(Debug)]
pub(crate) struct SessionState {
    stage: Stage,
    pending_reports: VecDeque<(u64, Vec<Body>)>,
    is_applying_report: bool,
    /// Lets the stream of directories see the end of the session.
    pub(super) alive: Arc<()>,
}

#[derive(Debug)]
pub(crate) struct Member {
    /// Number of active faults that keep it down.
    pub(crate) crash_faults: u32,
    /// Number of active faults that isolate it from the other controllers.
    pub(crate) isolation_faults: u32,
    /// Number of active faults that delay its apply.
    pub(crate) slow_apply_faults: u32,
    /// Number of active faults that remove its sealing key.
    pub(crate) missing_key_faults: u32,
    /// It handles no event before this time.
    pub(super) frozen_until: u64,
    /// Whether it does not notice that it has lost its majority.
    pub(super) is_stranded: bool,
    /// Offset of its wall clock, in milliseconds.
    pub(crate) skew: i64,
    /// See [`World::skip_time`].
    pub(super) skipped: u64,
    pub(super) clock: ClusterClock,
    pub(crate) cluster: Cluster,
    pub(crate) applied_index: u64,
    pub(crate) leadership: Leadership,
    /// Who waits for the result of a proposal that can no longer be committed.
    pub(crate) unanswered: Vec<Waiter>,
    lost_reads: Vec<ReadPurpose>,
    waiting_reads: Vec<(u64, ReadPurpose)>,
    pub(super) leader_term: Option<LeaderTerm>,
    pub(crate) sessions: BTreeMap<SimConnectionId, SessionState>,
    newest_session_by_host: BTreeMap<HostUid, SimConnectionId>,
    newest_session_by_name: BTreeMap<Name, SimConnectionId>,
    /// Those of `last_heard` that the leader has not taken yet.
    pub(super) last_heartbeats: BTreeMap<HostUid, Millis>,
    pub(super) last_heard: BTreeMap<HostUid, Millis>,
    /// A majority has confirmed it as the leader after this time.
    pub(super) confirmed_at: Cell<Option<Millis>>,
    changed_vms: BTreeMap<HostUid, ChangedVms>,
}

impl Member {
    pub(crate) fn new(_number: usize) -> Self {
        Self {
            crash_faults: 0,
            isolation_faults: 0,
            slow_apply_faults: 0,
            missing_key_faults: 0,
            frozen_until: 0,
            is_stranded: false,
            skew: 0,
            skipped: 0,
            clock: ClusterClock::default(),
            cluster: Cluster::default(),
            applied_index: 0,
            leadership: Leadership::default(),
            unanswered: Vec::new(),
            lost_reads: Vec::new(),
            waiting_reads: Vec::new(),
            leader_term: None,
            sessions: BTreeMap::new(),
            newest_session_by_host: BTreeMap::new(),
            newest_session_by_name: BTreeMap::new(),
            last_heartbeats: BTreeMap::new(),
            last_heard: BTreeMap::new(),
            confirmed_at: Cell::new(None),
            changed_vms: BTreeMap::new(),
        }
    }

    /// A controller from before a restore that believes that it is the leader.
    pub(crate) fn zombie(cluster: Cluster, term: u64) -> Self {
        let leadership = Leadership { term: berth_model::Term(term), is_leader: true, leader_api: None };
        Self { cluster, leadership, ..Self::new(MEMBER_COUNT) }
    }

    pub(crate) const fn is_up(&self) -> bool {
        self.crash_faults == 0
    }

    /// The time of the cluster, as far as it knows.
    pub(crate) fn wall_clock_time(&self, now: u64) -> Timestamp {
        self.clock.now(self.own_clock(now), Millis(now + self.skipped))
    }

    pub(super) fn own_clock(&self, now: u64) -> Timestamp {
        Timestamp::from_millis(
            VIRTUAL_TIME_START.as_millis().saturating_add_signed(self.skew).saturating_add(now + self.skipped),
        )
    }

    /// Removes an ended session from the newest sessions of the hosts.
    fn remove_newest_session(&mut self, connection: SimConnectionId) {
        self.newest_session_by_host.retain(|_, newest| *newest != connection);
        self.newest_session_by_name.retain(|_, newest| *newest != connection);
    }

    pub(super) const fn sealing_key(&self) -> MemberSealingKey {
        MemberSealingKey { is_present: self.missing_key_faults == 0 }
    }
}

/// Whether this is the controller from before a restore, which has the last index.
pub(super) const fn is_zombie(member: usize) -> bool {
    member >= MEMBER_COUNT
}

impl World {
    /// Updates a controller's view of the leadership.
    pub(super) fn set_leadership(&mut self, number: usize, leadership: Leadership) {
        let member = &mut self.members[number];
        let before = std::mem::replace(&mut member.leadership, leadership);
        let now = member.leadership.clone();
        if before.is_leader && now.is_leader && before.term == now.term {
            return;
        }
        if before.is_leader {
            member.leader_term = None;
            let (unanswered, lost_reads) =
                (std::mem::take(&mut member.unanswered), std::mem::take(&mut member.lost_reads));
            let unconfirmed = std::mem::take(&mut member.waiting_reads);
            for waiter in unanswered {
                let error = ConsensusError::OutcomeUnknown("this controller is no longer the leader".into());
                self.deliver_result(ProposalResult { member: number, waiter, result: Err(error) });
            }
            for purpose in lost_reads.into_iter().chain(unconfirmed.into_iter().map(|(_, purpose)| purpose)) {
                self.read_failed(number, purpose);
            }
            let open: Vec<_> = self.members[number].sessions.keys().copied().collect();
            for connection in open {
                let leader = now.leader_api.clone();
                self.end_session(number, connection, Some(ToHost::Redirect { leader }));
            }
        }
        if now.is_leader {
            self.checker.count_event(EventGroup::Other, "leader started");
            self.start_linearizable_read(number, ReadPurpose::Leader);
        }
    }

    pub(crate) fn crash_member(&mut self, number: usize) {
        let member = &mut self.members[number];
        member.crash_faults += 1;
        if member.crash_faults > 1 {
            return;
        }
        member.leader_term = None;
        member.clock = ClusterClock::default();
        member.leadership = Leadership::default();
        member.sessions.clear();
        member.newest_session_by_host.clear();
        member.newest_session_by_name.clear();
        member.last_heartbeats.clear();
        member.last_heard.clear();
        member.confirmed_at.set(None);
        member.changed_vms.clear();
        member.lost_reads.clear();
        member.waiting_reads.clear();
        let mut waiters = std::mem::take(&mut member.unanswered);
        if self.log.leader == Some(number) {
            self.lose_leader(number);
            waiters.append(&mut self.members[number].unanswered);
        }
        self.checker.record_event(format_args!("controller {number} crashes"));
        for waiter in waiters {
            if let Waiter::Client(_) = waiter {
                let error = ConsensusError::OutcomeUnknown("the connection to the leader broke".into());
                self.deliver_result(ProposalResult { member: number, waiter, result: Err(error) });
            }
        }
        self.reset_member_connections(number);
        self.update_leadership();
    }

    /// Restarts a controller, unless another fault keeps it down.
    pub(crate) fn restart_member(&mut self, number: usize) {
        self.members[number].crash_faults -= 1;
        if !self.members[number].is_up() {
            return;
        }
        self.checker.record_event(format_args!("controller {number} starts"));
        if self.settings.is_thorough {
            let mut bytes = Vec::new();
            let cluster = &self.members[number].cluster;
            berth_state::record::write_snapshot(cluster, &mut bytes).expect("a state can be encoded");
            let again = berth_state::record::read_snapshot(&mut &bytes[..]).expect("an encoded value can be decoded");
            if again.digest() != cluster.digest() {
                self.checker.record_violation(
                    "a snapshot restores the same state",
                    format_args!("controller {number} has another state after reading its snapshot"),
                );
            }
            self.members[number].cluster = again;
        }
        self.rejoin(number);
        self.update_leadership();
    }

    /// Reconnects a controller to the others.
    pub(super) fn rejoin(&mut self, number: usize) {
        let pause = self.rng.within(5..500);
        self.schedule_after(pause, Event::LearnLeader(number));
        let upto = self.log.committed_index();
        let pause = self.rng.within(1..800);
        self.schedule_after(pause, Event::CatchUp { member: number, upto });
    }

    // --- linearizable reads

    pub(super) fn start_linearizable_read(&mut self, number: usize, purpose: ReadPurpose) {
        let term = self.members[number].leadership.term.0;
        let skips = is_injected(self.settings.injected_bug, InjectedBug::StaleSet)
            && matches!(purpose, ReadPurpose::Session(_));
        if is_zombie(number) || skips {
            return self.read_completed(number, purpose);
        }
        if self.log.leader != Some(number) {
            self.members[number].lost_reads.push(purpose);
            return;
        }
        let network = self.settings.network_latency.clone();
        let rng = if matches!(purpose, ReadPurpose::Duty(_)) { &mut self.side_rng } else { &mut self.rng };
        let pause = rng.within(network.clone()) + rng.within(network);
        let required_index = self.log.committed_index();
        self.schedule_after(pause, Event::ReadConfirmed { member: number, term, required_index, purpose });
    }

    pub(super) fn read_confirmed(&mut self, number: usize, term: u64, required_index: u64, purpose: ReadPurpose) {
        let member = &self.members[number];
        if !member.is_up() || !member.leadership.is_leader || member.leadership.term.0 != term {
            // The failure was already reported when the leader term ended.
            return self.read_failed(number, purpose);
        }
        if self.log.leader != Some(number) {
            self.members[number].lost_reads.push(purpose);
        } else if member.applied_index >= required_index {
            self.read_completed(number, purpose);
        } else {
            self.members[number].waiting_reads.push((required_index, purpose));
        }
    }

    /// Confirms the reads whose index is applied now.
    pub(super) fn complete_waiting_reads(&mut self, number: usize) {
        let member = &mut self.members[number];
        if member.waiting_reads.is_empty() {
            return;
        }
        let applied = member.applied_index;
        let (ready, rest) = std::mem::take(&mut member.waiting_reads)
            .into_iter()
            .partition(|(required_index, _)| *required_index <= applied);
        member.waiting_reads = rest;
        for (_, purpose) in ready {
            self.read_completed(number, purpose);
        }
    }

    fn read_completed(&mut self, number: usize, purpose: ReadPurpose) {
        match purpose {
            ReadPurpose::Leader => self.start_leading(number),
            ReadPurpose::Duty(id) => self.duty_read_completed(number, id),
            ReadPurpose::Session(connection) => self.establish_session(number, connection),
        }
    }

    fn read_failed(&mut self, number: usize, purpose: ReadPurpose) {
        match purpose {
            ReadPurpose::Leader | ReadPurpose::Duty(_) => {}
            ReadPurpose::Session(connection) => {
                self.end_session(number, connection, Some(ToHost::Redirect { leader: None }));
            }
        }
    }

    // --- results of proposals

    pub(super) fn deliver_result(&mut self, proposal_result: ProposalResult) {
        let ProposalResult { member, waiter, result } = proposal_result;
        if member >= self.members.len() {
            return;
        }
        match waiter {
            Waiter::Nobody => {}
            Waiter::Duty(id) => self.duty_receives_result(member, id, result),
            Waiter::Session(connection, number) => self.session_receives_result(member, connection, number, result),
            Waiter::Client(request) => self.client_receives_result(request, result),
        }
    }

    /// Notifies the readers of this controller after entries were applied.
    pub(super) fn notify_changes(&mut self, number: usize, changes: &[Change]) {
        let member = &mut self.members[number];
        let had_no_changes = member.changed_vms.is_empty();
        for (host, changed_vms) in changes.iter().flat_map(|change| desired::affected_hosts(&member.cluster, change)) {
            if member.newest_session_by_host.contains_key(&host) {
                member.changed_vms.entry(host).or_default().merge(changed_vms);
            }
        }
        if had_no_changes && !member.changed_vms.is_empty() {
            self.schedule_after(0, Event::NotifySessions(number));
        }
        // Also without changes of objects: what a host has found in its pools is none.
        self.notify_leader_of_change(number);
    }

    pub(super) fn notify_sessions(&mut self, number: usize) {
        let Some(member) = self.members.get_mut(number) else { return };
        for (host, changed_vms) in std::mem::take(&mut member.changed_vms) {
            if let Some(connection) = self.members[number].newest_session_by_host.get(&host).copied() {
                self.send_desired_update(number, connection, &changed_vms);
            }
        }
    }

    // --- sessions

    /// A connection is established.
    pub(super) fn accept_connection(&mut self, number: usize, connection: SimConnectionId) {
        let session_state = SessionState {
            stage: Stage::New,
            pending_reports: VecDeque::new(),
            is_applying_report: false,
            alive: Arc::new(()),
        };
        self.members[number].sessions.insert(connection, session_state);
    }

    /// Receives a message from a host.
    pub(super) fn receive_from_host(
        &mut self,
        number: usize,
        connection: SimConnectionId,
        host: usize,
        mut message: ToController,
    ) {
        let name = tally::to_controller_message_name(&message);
        self.checker.count_event(EventGroup::MessageToController, name);
        self.checker.record_event(format_args!(
            "controller {number} receives {name} from host {host} on connection {}: {message:?}",
            connection.0
        ));
        if is_injected(self.settings.injected_bug, InjectedBug::LateReport)
            && !self.members[number].sessions.contains_key(&connection)
        {
            return self.apply_late_report(number, connection, host, message);
        }
        if is_injected(self.settings.injected_bug, InjectedBug::EpochUncompared) {
            super::bugs::clear_hello_incarnation(&mut message);
        }
        let name = self.hosts[host].name.to_string();
        let now = Millis(self.now);
        let member = &mut self.members[number];
        let Some(session_state) = member.sessions.get_mut(&connection) else { return };
        match (&mut session_state.stage, message) {
            (Stage::New, ToController::Hello(hello)) => {
                match handshake::accept_hello(&hello, &name, &member.leadership, member.cluster.info) {
                    Ok(pending_session) => {
                        session_state.stage = Stage::Handshake(Box::new(pending_session));
                        self.start_linearizable_read(number, ReadPurpose::Session(connection));
                    }
                    Err(rejection) => self.end_session(number, connection, Some(rejection.to_message())),
                }
            }
            (Stage::New | Stage::Handshake(_), _) => self.end_session(number, connection, None),
            (Stage::Open(session), message) => {
                member.last_heartbeats.insert(session.host(), now);
                member.last_heard.insert(session.host(), now);
                if session.needs_full_report(&member.cluster) {
                    let leader = member.leadership.leader_api.clone();
                    return self.end_session(number, connection, Some(ToHost::Redirect { leader }));
                }
                let is_fence_ignored = is_injected(self.settings.injected_bug, InjectedBug::ProofDespiteFence);
                let view_without_fences = is_fence_ignored.then(Cluster::default);
                let view = view_without_fences.as_ref().unwrap_or(&member.cluster);
                let proof = session.proof(&message, view, member.confirmed_at.get(), now);
                let action = session.handle(message);
                if let Some(proof) = proof {
                    self.send_to_host(connection, proof);
                }
                match action {
                    Ok(SessionAction::Reply(message)) => self.send_to_host(connection, message),
                    Ok(SessionAction::Propose { report_number: report, bodies }) => {
                        let session_state = self.members[number].sessions.get_mut(&connection).expect("it is open");
                        session_state.pending_reports.push_back((report, bodies));
                        if session_state.pending_reports.len() > MAX_PENDING_REPORTS {
                            let error = Error::invalid("BE-1009", "too many unacknowledged reports");
                            return self.end_session(number, connection, Some(handshake::closing_message(&error)));
                        }
                        self.propose_next_report(number, connection);
                    }
                    Err(error) => {
                        return self.end_session(number, connection, Some(handshake::closing_message(&error)));
                    }
                }
                self.send_controller_addresses(number, connection);
            }
        }
    }

    /// The injected bug: applies a report of a connection whose session has ended.
    fn apply_late_report(&mut self, number: usize, connection: SimConnectionId, host: usize, message: ToController) {
        let ToController::Report(report) = message else { return };
        let position = ReportPosition { host, connection: connection.0, number: report.number };
        let member = &self.members[number];
        let uid = self.hosts[host].uid;
        let (Some(registered), true) =
            (member.cluster.hosts.get(&uid), member.newest_session_by_host.contains_key(&uid))
        else {
            return;
        };
        let facts = berth_state::HostFacts {
            uid,
            name: registered.meta.name.clone(),
            address: registered.address.clone(),
            boot_id: registered.boot.clone(),
        };
        let name = facts.name.clone();
        let batch = session::build_host_batch(
            &name,
            vec![Body::ReportHost { facts, report }],
            member.wall_clock_time(self.now),
        );
        self.propose(number, &batch, Some(position), Waiter::Nobody);
    }

    /// Establishes a session after the linearizable read for a host's Hello.
    fn establish_session(&mut self, number: usize, connection: SimConnectionId) {
        let member = &mut self.members[number];
        let Some(session_state) = member.sessions.get_mut(&connection) else { return };
        let Stage::Handshake(pending_session) = std::mem::replace(&mut session_state.stage, Stage::New) else { return };
        match pending_session.establish(&member.leadership, &member.cluster) {
            Err(rejection) => self.end_session(number, connection, Some(rejection.to_message())),
            Ok((session, welcome)) => {
                let host = session.host();
                let namesake = member.newest_session_by_name.insert(session.name().clone(), connection);
                session_state.stage = Stage::Open(Box::new(session));
                let same = member.newest_session_by_host.insert(host, connection);
                member.last_heartbeats.insert(host, Millis(self.now));
                member.last_heard.insert(host, Millis(self.now));
                for older in same.into_iter().chain(namesake).collect::<BTreeSet<_>>() {
                    self.checker.count_event(EventGroup::Other, "session superseded");
                    self.end_session(number, older, None);
                }
                self.send_to_host(connection, welcome);
                self.send_desired_update(number, connection, &ChangedVms::All);
                self.send_controller_addresses(number, connection);
            }
        }
    }

    /// Ends a session on the controller's side, with or without a last message.
    pub(super) fn end_session(&mut self, number: usize, connection: SimConnectionId, last: Option<ToHost>) {
        let member = &mut self.members[number];
        if member.sessions.remove(&connection).is_none() {
            return;
        }
        member.remove_newest_session(connection);
        if let Some(last) = last {
            self.send_to_host(connection, last);
        }
        self.close_controller_end(connection);
    }

    pub(super) fn host_disconnected(&mut self, number: usize, connection: SimConnectionId) {
        let member = &mut self.members[number];
        member.sessions.remove(&connection);
        member.remove_newest_session(connection);
    }

    fn send_desired_update(&mut self, number: usize, connection: SimConnectionId, changed_vms: &ChangedVms) {
        let member = &mut self.members[number];
        let key = member.sealing_key();
        let Some(SessionState { stage: Stage::Open(session), .. }) = member.sessions.get_mut(&connection) else {
            return;
        };
        let order = session.keeper_update(&member.cluster);
        let (message, unopened) = session.desired_update(&member.cluster, changed_vms, &key);
        if !unopened.is_empty() {
            self.checker.count_event(EventGroup::Other, "secret not decrypted");
        }
        for message in order.into_iter().chain(message) {
            self.send_to_host(connection, message);
        }
    }

    fn send_controller_addresses(&mut self, number: usize, connection: SimConnectionId) {
        if is_zombie(number) {
            return;
        }
        let Some(SessionState { stage: Stage::Open(session), .. }) = self.members[number].sessions.get_mut(&connection)
        else {
            return;
        };
        if let Some(message) = session.controllers_update((0..MEMBER_COUNT).map(api_address).collect()) {
            self.send_to_host(connection, message);
        }
    }

    fn propose_next_report(&mut self, number: usize, connection: SimConnectionId) {
        let Some(host) = self.connections.get(&connection).map(|connection| connection.host) else { return };
        let member = &mut self.members[number];
        let Some(session_state) =
            member.sessions.get_mut(&connection).filter(|session_state| !session_state.is_applying_report)
        else {
            return;
        };
        let Some((report, bodies)) = session_state.pending_reports.pop_front() else { return };
        session_state.is_applying_report = true;
        let batch = session::build_host_batch(&self.hosts[host].name, bodies, member.wall_clock_time(self.now));
        let position = ReportPosition { host, connection: connection.0, number: report };
        self.propose(number, &batch, Some(position), Waiter::Session(connection, report));
    }

    fn session_receives_result(
        &mut self,
        number: usize,
        connection: SimConnectionId,
        report: u64,
        result: Result<Vec<berth_state::CommandAnswer>, ConsensusError>,
    ) {
        let Some(session_state) = self.members[number].sessions.get_mut(&connection) else { return };
        session_state.is_applying_report = false;
        let rejected = result.map(|answers| answers.into_iter().find_map(|answer| answer.result.err()));
        let error = match rejected {
            Ok(None) => {
                self.send_to_host(connection, ToHost::ReportAck { number: report });
                return self.propose_next_report(number, connection);
            }
            Ok(Some(rejection)) => Error::from(rejection),
            Err(error) => Error::from(error),
        };
        self.end_session(number, connection, Some(handshake::closing_message(&error)));
    }
}
