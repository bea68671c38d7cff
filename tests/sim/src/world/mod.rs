//! A simulated cluster: controllers, hosts, clients and the network between them, driven by a queue of events in virtual time.
//!
//! Real code: the replicated state, the planner, the leader's duties, both ends of the host sessions, and the host agents
//! with their ledgers. Simulated: the log's consensus ([`log`]), the network ([`network`]), the machines ([`host`]), their
//! pools and tasks ([`storage`]), their transfers ([`migration`]), their packet filters ([`directories`]), and their keepers and
//! BMCs ([`failover`]). There is only one thread and one seed, so that every run can be repeated.

mod bugs;
mod client;
mod clocks;
mod convergence;
mod directories;
mod failover;
mod faults;
mod host;
mod leader;
mod ledger;
mod log;
mod member;
mod migration;
mod network;
mod site;
pub(crate) mod specs;
mod storage;
pub(crate) mod updates;

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::sync::Arc;

use berth_model::testing::MachineShape;
use berth_model::{ClusterId, HostUid, Timestamp, VmUid};
use berth_rng::Rng;
use berth_state::Cluster;

use crate::bugs::InjectedBug;
use crate::checker::Checker;
use crate::history::Scope;
use crate::plan::Fault;
use crate::plan::site::Equipment;

pub(crate) use client::{Clients, Operation, start_drain};
pub(crate) use convergence::ProgressMark;
pub(crate) use failover::FailoverEvent;
use host::{Host, HostEvent};
use leader::{Delivery, Requester};
use log::{Log, ProposalResult};
use member::{Member, ReadPurpose};
use network::{SimConnection, SimConnectionId};

/// Start of virtual time: 2027-01-15T08:00:00Z.
pub(crate) const VIRTUAL_TIME_START: Timestamp = berth_model::testing::NOW;

/// An event of the simulation.
#[derive(Debug)]
pub(crate) enum Event {
    /// A connection attempt reaches a controller.
    ConnectAttempt(SimConnectionId),
    /// A message from a host may have arrived.
    MessageToController(SimConnectionId),
    /// A message to a host may have arrived.
    MessageToHost(SimConnectionId),
    /// The next proposals may be committed.
    Commit,
    /// A controller applies the committed entries up to this index.
    CatchUp {
        member: usize,
        upto: u64,
    },
    /// A leader is elected, if there is none.
    Election,
    /// An isolated leader notices that it has lost its majority.
    StepDown {
        member: usize,
        term: u64,
    },
    /// A controller learns who the leader is.
    LearnLeader(usize),
    /// A proposer receives the result of its proposal.
    DeliverResult(Box<ProposalResult>),
    /// A linearizable read is confirmed.
    ReadConfirmed {
        member: usize,
        term: u64,
        required_index: u64,
        purpose: ReadPurpose,
    },
    /// A duty of a leader may have its turn.
    Turn(Requester),
    /// A slow leader has completed its plan.
    SlowRequest(Requester, Box<berth_control::leader::Request>),
    /// A call of a leader reaches its host.
    CallArrives(Box<storage::Transmission>),
    /// The answer to a call reaches the leader.
    Deliver(Delivery),
    /// A host opens a stream for directories, if it still has this connection.
    OpenDirectoryStream {
        host: usize,
        connection: SimConnectionId,
    },
    /// Guests write to their disks and send packets.
    Activity,
    /// A client creates a request about storage or policies.
    SubmitStorageOperation,
    /// A client creates a request about migrations or drains.
    SubmitMobilityOperation,
    /// The operator of a site does something.
    SubmitSiteOperation,
    /// Clients create the image and all their VMs.
    CreateFirstVms,
    /// A controller sends its hosts the changes of their desired sets.
    NotifySessions(usize),
    /// An event on a host; ignored if its daemon was restarted meanwhile.
    Host {
        host: usize,
        daemon_start: u64,
        event: HostEvent,
    },
    /// A guest shuts down as requested; ignored if it was restarted meanwhile.
    GuestShutsDown {
        host: usize,
        vm: VmUid,
        run: u64,
    },
    /// A guest releases the devices that are being detached.
    GuestDetaches {
        host: usize,
        vm: VmUid,
    },
    /// A client creates a request.
    SubmitRandomOperation,
    /// A client sends or repeats a request.
    SendRequest(usize),
    /// A client's request reaches the leader.
    RequestArrives {
        request: usize,
        member: usize,
        body: Box<berth_state::Body>,
    },
    Failover(FailoverEvent),
    /// Each controller reads the clocks of the other machines.
    CompareClocks,
    StartFault(usize),
    EndFault(usize),
    /// The connections of a host break.
    ResetConnections(usize),
    /// The daemon of a host starts.
    DaemonStarts {
        host: usize,
        boots: u64,
    },
    /// Checks whether the cluster has converged.
    CheckConvergence,
}

#[derive(Debug)]
struct ScheduledEvent {
    due_at: u64,
    sequence: u64,
    event: Event,
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.due_at, self.sequence).cmp(&(other.due_at, other.sequence))
    }
}

/// Settings of a simulation.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) machines: Vec<MachineShape>,
    pub(crate) network_latency: Range<u64>,
    pub(crate) commit_latency: Range<u64>,
    pub(crate) disk_latency: Range<u64>,
    pub(crate) scope: Scope,
    pub(crate) injected_bug: Option<InjectedBug>,
    pub(crate) is_verbose: bool,
    /// Whether restarting controllers decode their state from a snapshot, and scans of hosts may show an older state.
    pub(crate) is_thorough: bool,
    /// Whether disks are files in pools, as they always are if guests write to them.
    pub(crate) needs_files: bool,
    /// Until this time, migrations and fences attract faults.
    pub(crate) aimed_faults_end_at: u64,
    /// Without it, hosts have no keepers.
    pub(crate) failover: Option<crate::plan::failover::Setup>,
}

impl Settings {
    /// Whether guests write to files and send packets. A thousand directories of 50,000 NICs would not fit into memory.
    pub(crate) fn has_guest_activity(&self) -> bool {
        self.scope != Scope::Vms && self.is_thorough
    }

    fn has_files(&self) -> bool {
        self.needs_files || self.has_guest_activity()
    }

    pub(crate) fn has_directories(&self) -> bool {
        self.has_guest_activity() && (!self.scope.has_keepers() || self.equipment().has_balancer)
    }

    pub(crate) fn equipment(&self) -> Equipment {
        self.failover.as_ref().map_or_default(|setup| setup.equipment)
    }
}

/// State of the simulation.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) now: u64,
    event_queue: BinaryHeap<Reverse<ScheduledEvent>>,
    last_sequence: u64,
    last_id: u64,
    pub(crate) rng: Rng,
    /// For storage, networks and the leader's duties. It keeps them from changing the histories of [`Scope::Vms`].
    side_rng: Rng,
    pub(crate) settings: Settings,
    pub(crate) cluster_id: ClusterId,
    pub(crate) log: Log,
    /// The controllers, followed by one from before a restore while it runs.
    pub(crate) members: Vec<Member>,
    /// The controller whose address is used by one from before a restore.
    member_replaced_by_zombie: Option<usize>,
    pub(crate) hosts: Vec<Host>,
    connections: BTreeMap<SimConnectionId, SimConnection>,
    last_connection: u64,
    pub(crate) clients: Clients,
    pub(crate) checker: Checker,
    /// All faults of this history.
    pub(crate) faults: Vec<Fault>,
    active_faults: BTreeMap<usize, faults::ActiveFault>,
    /// Number of active faults that lose the results of proposals.
    lost_answer_faults: u32,
    /// Offset of the clocks of all hosts, in milliseconds. Only controllers see it.
    skew_of_hosts: i64,
    /// Backups for a restore, each with the index of the last entry that it contains.
    backups: Vec<(u64, Cluster)>,
    /// Time of the last restore; 0 if there was none.
    restored_at: u64,
    /// State and term just before the last restore.
    state_before_restore: Option<(Cluster, u64)>,
    /// Whether all faults are over. From then on, no operation fails on purpose.
    pub(crate) are_faults_over: bool,
    /// Number of steps started on all hosts.
    pub(crate) steps: u64,
    /// Host of each UID, including UIDs that are no longer used.
    host_by_uid: BTreeMap<HostUid, usize>,
    storage: storage::Storage,
    failover: failover::Failover,
    site: site::Site,
    /// Without them, leaders have no duties for updates.
    systems: Option<Arc<updates::Systems>>,
}

impl World {
    pub(crate) fn new(settings: Settings, (rng, side_rng): (Rng, Rng), clients: Clients, faults: Vec<Fault>) -> Self {
        let checker = Checker::new(settings.is_verbose);
        let mut world = Self {
            now: 0,
            event_queue: BinaryHeap::new(),
            last_sequence: 0,
            last_id: 0,
            rng,
            side_rng,
            cluster_id: berth_model::testing::cluster_id(),
            log: Log::default(),
            members: (0..MEMBER_COUNT).map(Member::new).collect(),
            member_replaced_by_zombie: None,
            hosts: Vec::new(),
            connections: BTreeMap::new(),
            last_connection: 0,
            clients,
            checker,
            faults,
            active_faults: BTreeMap::new(),
            lost_answer_faults: 0,
            skew_of_hosts: 0,
            backups: Vec::new(),
            restored_at: 0,
            state_before_restore: None,
            are_faults_over: false,
            steps: 0,
            host_by_uid: BTreeMap::new(),
            storage: storage::Storage::default(),
            failover: failover::Failover::default(),
            site: site::Site::default(),
            systems: None,
            settings,
        };
        world.schedule_after(1, Event::Election);
        world.schedule_after(0, Event::CompareClocks);
        for machine in world.settings.machines.clone() {
            world.add_host(machine);
        }
        for number in 0..world.faults.len() {
            let at = world.faults[number].starts_at;
            world.schedule_at(at, Event::StartFault(number));
        }
        world
    }

    pub(crate) fn schedule_at(&mut self, at: u64, event: Event) {
        self.last_sequence += 1;
        self.event_queue.push(Reverse(ScheduledEvent {
            due_at: at.max(self.now),
            sequence: self.last_sequence,
            event,
        }));
    }

    pub(crate) fn schedule_after(&mut self, pause: u64, event: Event) {
        self.schedule_at(self.now + pause, event);
    }

    /// A number that no other term or request has.
    const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Processes the next event. Returns false if there is none.
    pub(crate) fn advance(&mut self) -> bool {
        let Some(Reverse(ScheduledEvent { due_at: at, event, .. })) = self.event_queue.pop() else { return false };
        self.now = at;
        self.checker.now = at;
        match self.frozen_until(&event) {
            Some(until) => self.schedule_at(until, event),
            None => self.handle_event(event),
        }
        true
    }

    /// Whether the next event is a check for convergence.
    pub(crate) fn is_convergence_check_next(&self) -> bool {
        matches!(self.event_queue.peek(), Some(Reverse(ScheduledEvent { event: Event::CheckConvergence, .. })))
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::ConnectAttempt(id) => self.handle_connect_attempt(id),
            Event::MessageToController(id) => self.deliver_to_controller(id),
            Event::MessageToHost(id) => self.deliver_to_host(id),
            Event::Commit => self.commit_due_proposals(),
            Event::CatchUp { member, upto } => self.catch_up(member, upto),
            Event::Election => self.elect(),
            Event::StepDown { member, term } => self.step_down(member, term),
            Event::LearnLeader(member) => self.learn_leader(member),
            Event::DeliverResult(result) => self.deliver_result(*result),
            Event::ReadConfirmed { member, term, required_index, purpose } => {
                self.read_confirmed(member, term, required_index, purpose);
            }
            Event::Turn(requester) => self.run_turn(requester),
            Event::SlowRequest(requester, request) => self.execute_request(requester, *request),
            Event::CallArrives(call) => self.call_arrives(*call),
            Event::Deliver(delivery) => self.deliver(delivery),
            Event::OpenDirectoryStream { host, connection } => self.open_directory_stream(host, connection),
            Event::Activity => self.simulate_activity(),
            Event::SubmitStorageOperation => self.submit_storage_operation(),
            Event::SubmitMobilityOperation => self.submit_mobility_operation(),
            Event::SubmitSiteOperation => self.submit_site_operation(),
            Event::CreateFirstVms => self.create_first_vms(),
            Event::NotifySessions(member) => self.notify_sessions(member),
            Event::Host { host, daemon_start, event: host_event } => {
                self.handle_host_event(host, daemon_start, host_event);
            }
            Event::GuestDetaches { host, vm } => self.guest_detaches(host, vm),
            Event::GuestShutsDown { host, vm, run } => self.guest_shuts_down(host, vm, run),
            Event::SubmitRandomOperation => self.submit_random_operation(),
            Event::SendRequest(request) => self.send_request(request),
            Event::RequestArrives { request, member, body } => self.request_arrives(request, member, *body),
            Event::Failover(event) => self.handle_failover_event(event),
            Event::CompareClocks => self.compare_clocks(),
            Event::StartFault(number) => self.start_fault(number),
            Event::EndFault(number) => self.end_fault(number),
            Event::DaemonStarts { host, boots } => self.daemon_starts(host, boots),
            Event::ResetConnections(host) => self.reset_connections(host),
            Event::CheckConvergence => {}
        }
    }

    /// State of the controller that has applied the most entries.
    pub(crate) fn latest_state(&self) -> &Cluster {
        let state = self.members[..MEMBER_COUNT]
            .iter()
            .max_by_key(|member| member.applied_index)
            .expect("there are controllers");
        &state.cluster
    }

    /// The true wall-clock time, unaffected by clock faults.
    pub(crate) fn wall_clock_time(&self) -> Timestamp {
        VIRTUAL_TIME_START.plus(berth_model::Millis(self.now + self.members[0].skipped))
    }

    /// Whether calls and tasks fail without a fault. That would make the time of a failover a matter of luck.
    fn has_random_failures(&self) -> bool {
        !self.are_faults_over && !self.settings.scope.has_keepers()
    }

    pub(crate) fn random_between(&mut self, range: &Range<u64>) -> u64 {
        self.rng.within(range.clone())
    }
}

pub(crate) const MEMBER_COUNT: usize = 3;
