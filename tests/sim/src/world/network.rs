//! Simulates the network between hosts and controllers. Connections keep the order of messages and delay them. Messages that
//! are held back during a partition may arrive long after their sender has closed the connection.

use std::collections::{BTreeMap, VecDeque};

use berth_host::agent::Input;
use berth_host::session::ConnectionId;
use berth_model::Incarnation;
use berth_model::session::{ToController, ToHost};

use super::directories::{StreamItem, StreamReport};
use super::{Event, MEMBER_COUNT, World, member};
use crate::tally::{self, EventGroup};

/// Number of a connection, in the order of connection attempts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct SimConnectionId(pub(crate) u64);

/// A message from a host, or the end of its stream.
#[derive(Debug)]
enum ToControllerItem {
    Message(Box<ToController>),
    Directories(Box<StreamReport>),
    End,
}

/// A message from a controller, or the end of its stream.
#[derive(Debug)]
enum ToHostItem {
    /// A message, with the time at which it was sent.
    Message(u64, Box<ToHost>),
    Directories(StreamItem),
    End,
}

/// Messages in transit, with their arrival times.
#[derive(Debug)]
struct Queue<T> {
    messages: VecDeque<(u64, T)>,
    last_arrival: u64,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { messages: VecDeque::new(), last_arrival: 0 }
    }
}

impl<T> Queue<T> {
    /// Appends a message and returns its arrival time.
    fn push(&mut self, at: u64, message: T) -> u64 {
        self.last_arrival = self.last_arrival.max(at);
        self.messages.push_back((self.last_arrival, message));
        self.last_arrival
    }

    fn pop(&mut self, now: u64) -> Option<T> {
        self.messages.front().filter(|(at, _)| *at <= now)?;
        self.messages.pop_front().map(|(_, message)| message)
    }

    /// Delays all messages until this time.
    fn delay_until(&mut self, until: u64) -> bool {
        for (at, _) in &mut self.messages {
            *at = (*at).max(until);
        }
        self.last_arrival = self.last_arrival.max(until);
        !self.messages.is_empty()
    }
}

/// A controller's end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ControllerEnd {
    /// The connection has not reached the controller yet.
    Connecting,
    /// The connection is established.
    Open,
    /// The controller closed it.
    Closed,
}

#[derive(Debug)]
pub(crate) struct SimConnection {
    pub(crate) host: usize,
    /// Number of the daemon start that opened the connection.
    daemon_start: u64,
    host_connection_id: ConnectionId,
    /// The controller at the other end.
    pub(super) member: usize,
    to_controller: Queue<ToControllerItem>,
    to_host: Queue<ToHostItem>,
    is_host_end_open: bool,
    controller_end: ControllerEnd,
    /// Time at which each heartbeat was sent.
    heartbeats: BTreeMap<u64, u64>,
    /// Incarnation that the controller sent.
    incarnation: Option<Incarnation>,
    /// Whether the host has received a complete desired set.
    has_desired_set: bool,
    /// End of the start lease that was sent on this connection, and the time at which the lease was sent.
    start_lease: Option<(u64, u64)>,
}

impl World {
    /// A host opens a connection.
    pub(super) fn connect(&mut self, host: usize, connection: ConnectionId, address: &str) {
        if address == member::SILENT_ADDRESS {
            return;
        }
        self.last_connection += 1;
        let id = SimConnectionId(self.last_connection);
        let daemon_start = self.hosts[host].daemon_start_count;
        let member = member::member_at_address(address).unwrap_or(0);
        let member = if self.member_replaced_by_zombie == Some(member) { MEMBER_COUNT } else { member };
        let sim_connection = SimConnection {
            host,
            daemon_start,
            host_connection_id: connection,
            member,
            to_controller: Queue::default(),
            to_host: Queue::default(),
            is_host_end_open: true,
            controller_end: ControllerEnd::Connecting,
            heartbeats: BTreeMap::new(),
            incarnation: None,
            has_desired_set: false,
            start_lease: None,
        };
        self.connections.insert(id, sim_connection);
        self.hosts[host].connections.insert(connection, id);
        let pause = self.latency(host) + self.latency(host);
        self.schedule_after(pause, Event::ConnectAttempt(id));
    }

    pub(super) fn latency(&mut self, host: usize) -> u64 {
        let network = self.settings.network_latency.clone();
        let usual = self.random_between(&network);
        if self.hosts[host].slow_network_faults > 0 { usual + self.rng.within(100..2500) } else { usual }
    }

    pub(super) fn handle_connect_attempt(&mut self, id: SimConnectionId) {
        let Some(sim_connection) = self.connections.get(&id).filter(|sim_connection| sim_connection.is_host_end_open)
        else {
            self.connections.remove(&id);
            return;
        };
        let (host, member) = (sim_connection.host, sim_connection.member);
        if self.hosts[host].uplink_faults > 0 || self.hosts[host].downlink_faults > 0 {
            // No answer: TCP tries again.
            return self.schedule_after(1000, Event::ConnectAttempt(id));
        }
        if self.members.get(member).is_none_or(|member| !member.is_up()) {
            return self.notify_host_of_close(id, "connection refused");
        }
        if self.has_expired_certificate(host) {
            return self.notify_host_of_close(id, super::failover::returns::EXPIRED);
        }
        let sim_connection = self.connections.get_mut(&id).expect("the connection exists");
        sim_connection.controller_end = ControllerEnd::Open;
        let (daemon_start, connection) = (sim_connection.daemon_start, sim_connection.host_connection_id);
        self.accept_connection(member, id);
        self.feed_agent_if_current(host, daemon_start, Input::Connected(connection));
    }

    // --- from host to controller

    pub(super) fn send_to_controller(&mut self, host: usize, connection: ConnectionId, message: ToController) {
        let Some(id) = self.hosts[host].connections.get(&connection).copied() else { return };
        let at = self.now + self.latency(host);
        let now = self.now;
        let Some(sim_connection) = self.connections.get_mut(&id).filter(|sim_connection| {
            sim_connection.controller_end != ControllerEnd::Connecting && sim_connection.is_host_end_open
        }) else {
            return;
        };
        if let ToController::Heartbeat { number } = &message {
            sim_connection.heartbeats.insert(*number, now);
        }
        let at = sim_connection.to_controller.push(at, ToControllerItem::Message(Box::new(message)));
        self.schedule_at(at, Event::MessageToController(id));
    }

    pub(super) fn send_directory_report(&mut self, id: SimConnectionId, report: StreamReport) {
        let Some(host) = self
            .connections
            .get(&id)
            .filter(|sim_connection| sim_connection.is_host_end_open)
            .map(|sim_connection| sim_connection.host)
        else {
            return;
        };
        let at = self.now + self.latency(host);
        let sim_connection = self.connections.get_mut(&id).expect("the connection exists");
        let at = sim_connection.to_controller.push(at, ToControllerItem::Directories(Box::new(report)));
        self.schedule_at(at, Event::MessageToController(id));
    }

    /// The host closes its end normally.
    pub(super) fn close_host_end(&mut self, host: usize, connection: ConnectionId) {
        let Some(id) = self.hosts[host].connections.remove(&connection) else { return };
        let at = self.now + self.latency(host);
        let Some(sim_connection) = self.connections.get_mut(&id) else { return };
        sim_connection.is_host_end_open = false;
        if sim_connection.controller_end != ControllerEnd::Connecting {
            let at = sim_connection.to_controller.push(at, ToControllerItem::End);
            self.schedule_at(at, Event::MessageToController(id));
        }
    }

    /// The host disappears without closing its connections, as after a power cut.
    pub(super) fn drop_host_connections(&mut self, host: usize) {
        for id in std::mem::take(&mut self.hosts[host].connections).into_values() {
            if let Some(sim_connection) = self.connections.get_mut(&id) {
                sim_connection.is_host_end_open = false;
            }
        }
    }

    pub(super) fn deliver_to_controller(&mut self, id: SimConnectionId) {
        loop {
            let now = self.now;
            let Some(sim_connection) = self.connections.get_mut(&id) else { return };
            if self.hosts[sim_connection.host].uplink_faults > 0 {
                return;
            }
            let (host, member) = (sim_connection.host, sim_connection.member);
            let Some(message) = sim_connection.to_controller.pop(now) else { return };
            let is_gone = self.members.get(member).is_none_or(|member| !member.is_up());
            match message {
                ToControllerItem::Message(message) if !is_gone => self.receive_from_host(member, id, host, *message),
                ToControllerItem::Directories(report) if !is_gone => {
                    self.receive_directory_report(member, id, host, *report);
                }
                ToControllerItem::Message(_) | ToControllerItem::Directories(_) => {}
                ToControllerItem::End => {
                    if !is_gone {
                        self.host_disconnected(member, id);
                    }
                    self.connections.remove(&id);
                    return;
                }
            }
        }
    }

    // --- from controller to host

    pub(super) fn send_to_host(&mut self, id: SimConnectionId, message: ToHost) {
        self.queue_for_host(id, ToHostItem::Message(self.now, Box::new(message)));
    }

    pub(super) fn send_directories(&mut self, id: SimConnectionId, item: StreamItem) {
        self.queue_for_host(id, ToHostItem::Directories(item));
    }

    fn queue_for_host(&mut self, id: SimConnectionId, item: ToHostItem) {
        let Some(host) = self.connections.get(&id).map(|sim_connection| sim_connection.host) else { return };
        // Without failover, an empty order travels with the message before it, and so leaves the kept seeds as they are.
        let is_idle_order = self.settings.failover.is_none()
            && matches!(&item, ToHostItem::Message(_, message) if matches!(**message, ToHost::Keeper(_)));
        let at = self.now + if is_idle_order { 0 } else { self.latency(host) };
        let Some(sim_connection) =
            self.connections.get_mut(&id).filter(|sim_connection| sim_connection.controller_end == ControllerEnd::Open)
        else {
            return;
        };
        let at = sim_connection.to_host.push(at, item);
        self.schedule_at(at, Event::MessageToHost(id));
    }

    /// The controller closes its end normally.
    pub(super) fn close_controller_end(&mut self, id: SimConnectionId) {
        let Some(host) = self.connections.get(&id).map(|sim_connection| sim_connection.host) else { return };
        let at = self.now + self.latency(host);
        let Some(sim_connection) =
            self.connections.get_mut(&id).filter(|sim_connection| sim_connection.controller_end == ControllerEnd::Open)
        else {
            return;
        };
        sim_connection.controller_end = ControllerEnd::Closed;
        let at = sim_connection.to_host.push(at, ToHostItem::End);
        self.schedule_at(at, Event::MessageToHost(id));
    }

    /// Resets the open connections of a crashed controller, as its kernel does.
    pub(super) fn reset_member_connections(&mut self, member: usize) {
        let open: Vec<_> = self
            .connections
            .iter()
            .filter(|(_, sim_connection)| {
                sim_connection.member == member && sim_connection.controller_end == ControllerEnd::Open
            })
            .map(|(id, _)| *id)
            .collect();
        for id in open {
            self.close_controller_end(id);
        }
    }

    pub(super) fn deliver_to_host(&mut self, id: SimConnectionId) {
        loop {
            let now = self.now;
            let Some(sim_connection) = self.connections.get_mut(&id) else { return };
            if self.hosts[sim_connection.host].downlink_faults > 0 {
                return;
            }
            let Some(message) = sim_connection.to_host.pop(now) else { return };
            let (host, daemon_start, connection, open) = (
                sim_connection.host,
                sim_connection.daemon_start,
                sim_connection.host_connection_id,
                sim_connection.is_host_end_open,
            );
            match message {
                ToHostItem::Message(sent_at, message) => {
                    if open {
                        let name = tally::to_host_message_name(&message);
                        self.checker.count_event(EventGroup::MessageToHost, name);
                        self.checker.record_event(format_args!(
                            "host {host} receives {name} on connection {}: {message:?}",
                            id.0
                        ));
                        let message = self.process_message_to_host(id, sent_at, *message);
                        let is_welcome = matches!(message, ToHost::Welcome(_));
                        self.feed_agent_if_current(host, daemon_start, Input::Received(connection, message));
                        // A host that rejects the session has closed the connection by now.
                        if is_welcome && self.settings.has_directories() {
                            self.open_directory_stream(host, id);
                        }
                    }
                }
                ToHostItem::Directories(item) if open => self.receive_directories(host, id, item),
                ToHostItem::Directories(_) => {}
                ToHostItem::End => return self.notify_host_of_close(id, "the controller closed the connection"),
            }
        }
    }

    /// Records the start lease in a message that reaches a host.
    fn process_message_to_host(&mut self, id: SimConnectionId, sent_at: u64, message: ToHost) -> ToHost {
        let message = match self.settings.injected_bug {
            Some(bug) => {
                let sim_connection = &self.connections[&id];
                super::bugs::alter_message_to_host(bug, message, self.hosts[sim_connection.host].agent.as_ref())
            }
            None => message,
        };
        let sim_connection = self.connections.get_mut(&id).expect("the connection exists");
        let (ends, mut heartbeat_sent_at) = ((sim_connection.host, sim_connection.member), None);
        match &message {
            ToHost::Welcome(welcome) => sim_connection.incarnation = Some(welcome.incarnation),
            ToHost::DesiredSet { revision, .. } => {
                sim_connection.has_desired_set = true;
                let version = (sim_connection.incarnation.unwrap_or_default(), *revision);
                self.checker.desired_set_received(sim_connection.host, version);
            }
            ToHost::DesiredDelta { revision, .. } => {
                let version = (sim_connection.incarnation.unwrap_or_default(), *revision);
                self.checker.desired_set_received(sim_connection.host, version);
            }
            ToHost::HeartbeatAck { number, may_start_for } => {
                if let Some(sent) = sim_connection.heartbeats.get(number) {
                    heartbeat_sent_at = Some(*sent);
                    sim_connection.start_lease = Some((sent + may_start_for.0, sent_at));
                    let number = *number;
                    sim_connection.heartbeats.retain(|pending, _| *pending >= number);
                }
            }
            ToHost::Redirect { .. }
            | ToHost::Refuse { .. }
            | ToHost::ReportAck { .. }
            | ToHost::Controllers { .. }
            | ToHost::Trust(_)
            | ToHost::Keeper(_)
            | ToHost::Proof { .. } => {}
        }
        self.note_message_for_keeper(ends, &message, heartbeat_sent_at);
        message
    }

    /// Breaks all connections of a host; both ends notice.
    pub(super) fn reset_connections(&mut self, host: usize) {
        let open: Vec<_> = self.hosts[host].connections.values().copied().collect();
        for id in open {
            let Some(member) = self.connections.get(&id).map(|sim_connection| sim_connection.member) else { continue };
            if self.members.get(member).is_some_and(super::member::Member::is_up) {
                self.host_disconnected(member, id);
            }
            self.notify_host_of_close(id, "the connection broke");
        }
    }

    fn notify_host_of_close(&mut self, id: SimConnectionId, reason: &str) {
        let Some(sim_connection) = self.connections.get_mut(&id) else { return };
        let (host, daemon_start, connection, open) = (
            sim_connection.host,
            sim_connection.daemon_start,
            sim_connection.host_connection_id,
            sim_connection.is_host_end_open,
        );
        self.checker.record_event(format_args!("connection {} of host {host} ends: {reason}", id.0));
        self.connections.remove(&id);
        if open {
            self.hosts[host].connections.remove(&connection);
            self.feed_agent_if_current(host, daemon_start, Input::Disconnected(connection, reason.to_owned()));
        }
    }

    /// End of the latest start lease that was sent to a host, and the time at which it was sent.
    pub(super) fn latest_start_lease(&self, host: usize) -> Option<(u64, u64)> {
        let lines = self.hosts[host].connections.values().filter_map(|id| self.connections.get(id));
        lines
            .filter(|sim_connection| sim_connection.has_desired_set)
            .filter_map(|sim_connection| sim_connection.start_lease)
            .max()
    }

    /// Ends a partition of this duration for a host: the messages that were held back arrive with TCP's next retransmission.
    pub(super) fn end_partition(&mut self, host: usize, duration: u64) {
        let pending: Vec<_> = self
            .connections
            .iter()
            .filter(|(_, sim_connection)| sim_connection.host == host)
            .map(|(id, _)| *id)
            .collect();
        for id in pending {
            let until = self.now + self.rng.within(0..duration.clamp(1, 20_000));
            let sim_connection = self.connections.get_mut(&id).expect("the connection exists");
            let (up, down) =
                (sim_connection.to_controller.delay_until(until), sim_connection.to_host.delay_until(until));
            if up {
                self.schedule_at(until, Event::MessageToController(id));
            }
            if down {
                self.schedule_at(until, Event::MessageToHost(id));
            }
        }
    }
}
