//! The host's side of its session with the leader, without I/O.
//!
//! The host tries one controller after the other until one is the leader; followers redirect it to the leader. It tries
//! the controllers that the last leader reported first, then those of its configuration. A session lasts from the
//! leader's `Welcome` until the stream ends, an unexpected message arrives, or heartbeats stay unanswered. The start
//! lease counts from when the answered heartbeat was *sent*, so that no network delay can extend it (invariant: No start
//! without a lease).
//!
//! ```text
//!  BackingOff --time--> Connecting --connected--> Handshaking --Welcome--> Open
//!     ^                   |   ^                      |   |                   |
//!     |                   |   +--Redirect (leader)---+   |                   |
//!     +-- all controllers tried -------------------------+-- stream ends, heartbeats unanswered
//! ```

use std::collections::{BTreeSet, VecDeque};

use berth_model::failover::KeeperOrder;
use berth_model::session::{DesiredEntry, Hello, Report, ToController, ToHost, Trust, Welcome};
use berth_model::{Millis, VmUid};

use crate::clock::BootTime;
use crate::plan::StartLease;

/// Addresses and timeouts of a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// `address:port` of each configured controller.
    pub controllers: Vec<String>,
    /// `address:port` of each controller that the last leader reported; empty if none ever did.
    pub learned_controllers: Vec<String>,
    /// Maximum time to establish a connection, including TLS.
    pub connect_timeout: Millis,
    /// Maximum time until the answer to the Hello. It is long enough for an election of a new leader.
    pub hello_timeout: Millis,
    /// Minimum and maximum delay before a host that lost its leader connects again. All hosts lose it at the same time, and
    /// a thousand simultaneous TLS handshakes would keep the controllers from electing a new one.
    pub reconnect_delay: (Millis, Millis),
    /// Delay after the first round in which no controller accepted the host; doubled after each further round.
    pub initial_backoff: Millis,
    /// Maximum of that delay.
    pub max_backoff: Millis,
    /// Delay after a rejection, because an immediate retry would be rejected too.
    pub refused_backoff: Millis,
    /// Number of consecutive unanswered heartbeats that ends a session.
    pub max_missed_heartbeats: u32,
}

impl Options {
    /// The options that the daemon uses.
    pub fn new(controllers: Vec<String>) -> Self {
        Self {
            controllers,
            learned_controllers: Vec::new(),
            connect_timeout: Millis::seconds(3),
            hello_timeout: Millis::seconds(5),
            reconnect_delay: (Millis(500), Millis(2500)),
            initial_backoff: Millis(200),
            max_backoff: Millis::seconds(5),
            refused_backoff: Millis::seconds(10),
            max_missed_heartbeats: 3,
        }
    }
}

impl Options {
    /// The controllers to try first. Addresses from a leader are newer than configured ones.
    fn preferred_controllers(&self) -> &[String] {
        if self.learned_controllers.is_empty() { &self.controllers } else { &self.learned_controllers }
    }

    /// The controllers to try after the first ones failed: all reported controllers may have been replaced meanwhile.
    fn fallback_controllers(&self) -> impl Iterator<Item = &String> {
        let first = self.preferred_controllers();
        self.controllers.iter().filter(|address| !first.contains(address))
    }

    fn controller_count(&self) -> usize {
        self.preferred_controllers().len() + self.fallback_controllers().count()
    }
}

/// Replaces both timeouts if two controllers were too slow, or one and the host has then learned who leads. They are busy with
/// other hosts, and starting again would only add to their work. If one hangs instead, the leader's call ends the wait.
pub const BUSY_CONTROLLER_TIMEOUT: Millis = Millis::seconds(20);
/// The daemon ends an attempt if the controller's machine does not answer at all within this time.
pub const TCP_TIMEOUT: Millis = Millis::seconds(4);
/// Maximum number of redirects without a delay: enough to find a leader, but two members that redirect to each other cannot
/// keep a host busy.
const MAX_REDIRECTS: u32 = 3;
/// Maximum length of `address:port`: a DNS name has at most 253 characters.
const MAX_ADDRESS_BYTES: usize = 260;
/// Maximum number of remembered controllers: several times as many as a cluster has.
const MAX_CONTROLLERS: usize = 32;
/// Number of heartbeats whose sending time is remembered. The session ends long before so many are unanswered.
const MAX_TRACKED_HEARTBEATS: usize = 16;

/// Identifies a connection, so that late messages of an earlier one are ignored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId(pub u64);

/// An order of the session to the daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    Connect {
        /// ID for all further messages about this connection.
        connection: ConnectionId,
        /// Address of a controller, as `address:port`.
        address: String,
    },
    Send {
        connection: ConnectionId,
        message: ToController,
    },
    /// Close a connection or stop opening it.
    Close {
        connection: ConnectionId,
    },
    /// For the log: a session was lost or not established.
    SessionFailed {
        reason: String,
    },
}

/// What a controller's message means for the agent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SessionEvent {
    /// The leader accepted the host. The session is open unless the ledger rejects it.
    Opened(Welcome),
    /// The complete desired set.
    DesiredSet(Vec<DesiredEntry>),
    /// Changes of the desired set.
    DesiredDelta {
        entries: Vec<DesiredEntry>,
        /// VMs that are no longer in the set.
        forgotten: Vec<VmUid>,
    },
    /// The report with this number is committed.
    ReportAck(u64),
    /// The list of controllers changed. The session uses it from now on.
    Controllers(Vec<String>),
    /// The controllers to trust from now on.
    Trust(Trust),
    /// The order for the keeper.
    Keeper(Option<KeeperOrder>),
    /// The host had no fence at this time.
    Proof(BootTime),
    /// A heartbeat was answered, which may have renewed the start lease.
    HeartbeatAck,
}

#[derive(Clone, Debug)]
struct OpenSession {
    heartbeat_every: Millis,
    next_heartbeat: BootTime,
    last_sent_heartbeat: u64,
    unacked_heartbeats: VecDeque<(u64, BootTime)>,
    last_acked_heartbeat: u64,
    last_ack_at: BootTime,
    lease_expires_at: Option<BootTime>,
    desired_set_received: bool,
    desired_set_confirmed: bool,
}

#[derive(Clone, Debug)]
enum SessionState {
    BackingOff { until: BootTime },
    Connecting { connection: ConnectionId, since: BootTime },
    Handshaking { connection: ConnectionId, since: BootTime },
    Open { connection: ConnectionId, session: Box<OpenSession> },
}

/// The host's side of its session.
#[derive(Clone, Debug)]
pub struct Session {
    options: Options,
    state: SessionState,
    /// Address of the controller that was contacted last.
    address: String,
    last_connection: u64,
    /// Index of the controller to try next, among those of [`Options::preferred_controllers`].
    next_controller: usize,
    /// Number of controllers tried since the last delay.
    tried_count: usize,
    redirect_count: u32,
    /// Number of consecutive delays, which determines the next one.
    backoff_count: u32,
    /// The controllers that were too slow since the last answered heartbeat.
    slow_controllers: BTreeSet<String>,
    /// See [`BUSY_CONTROLLER_TIMEOUT`].
    expects_busy_controller: bool,
    closed: bool,
    /// Why one side has last refused the other, until a heartbeat is answered.
    pub(crate) refusal: Option<String>,
}

impl Session {
    /// A session that connects at once. `entropy` selects the first controller, so that the hosts of a cluster do not all
    /// connect to the same one.
    pub fn new(options: Options, entropy: u64) -> Self {
        let count = options.preferred_controllers().len().max(1) as u64;
        let next = usize::try_from(entropy % count).unwrap_or(0);
        Self {
            options,
            state: SessionState::BackingOff { until: BootTime::default() },
            address: String::new(),
            last_connection: 0,
            next_controller: next,
            tried_count: 0,
            redirect_count: 0,
            backoff_count: 0,
            slow_controllers: BTreeSet::new(),
            expects_busy_controller: false,
            closed: false,
            refusal: None,
        }
    }

    /// The start lease that this session grants.
    pub fn start_lease(&self) -> StartLease {
        match &self.state {
            SessionState::Open { session: open, .. } => {
                StartLease { expires_at: open.lease_expires_at, desired_set_confirmed: open.desired_set_confirmed }
            }
            SessionState::BackingOff { .. } | SessionState::Connecting { .. } | SessionState::Handshaking { .. } => {
                StartLease::default()
            }
        }
    }

    /// Whether a leader has accepted the host.
    pub fn is_open(&self) -> bool {
        matches!(self.state, SessionState::Open { .. })
    }

    /// Call this after the complete desired set of this session was accepted.
    pub fn confirm_desired_set(&mut self) {
        if let SessionState::Open { session: open, .. } = &mut self.state {
            open.desired_set_confirmed = true;
        }
    }

    /// When [`Self::tick`] is due even if no message arrives.
    pub fn next_tick_at(&self) -> Option<BootTime> {
        match &self.state {
            _ if self.closed => None,
            SessionState::BackingOff { until } => Some(*until),
            SessionState::Connecting { since, .. } => Some(since.plus(self.connect_timeout())),
            SessionState::Handshaking { since, .. } => Some(since.plus(self.hello_timeout())),
            SessionState::Open { session: open, .. } => Some(open.next_heartbeat.min(self.heartbeat_deadline(open))),
        }
    }

    /// Handles timeouts and sends heartbeats.
    pub fn tick(&mut self, now: BootTime, entropy: u64, effects: &mut Vec<Effect>) {
        if self.closed {
            return;
        }
        match &self.state {
            SessionState::BackingOff { until } if now >= *until => self.connect_next(now, entropy, effects),
            SessionState::Connecting { connection, since } if now >= since.plus(self.connect_timeout()) => {
                self.slow_controllers.insert(self.address.clone());
                let reason = format!("{}: no connection within {} ms", self.address, self.connect_timeout().0);
                self.fail_connection(*connection, reason, now, entropy, effects);
            }
            SessionState::Handshaking { connection, since } if now >= since.plus(self.hello_timeout()) => {
                self.slow_controllers.insert(self.address.clone());
                let reason = format!(
                    "{}: the controller did not answer the Hello within {} ms",
                    self.address,
                    self.hello_timeout().0
                );
                self.fail_connection(*connection, reason, now, entropy, effects);
            }
            SessionState::Open { connection, session: open } if now >= self.heartbeat_deadline(open) => {
                let reason = format!(
                    "{}: the controller did not answer {} heartbeats",
                    self.address, self.options.max_missed_heartbeats
                );
                self.fail_connection(*connection, reason, now, entropy, effects);
            }
            SessionState::Open { .. } => self.send_due_heartbeat(now, effects),
            SessionState::BackingOff { .. } | SessionState::Connecting { .. } | SessionState::Handshaking { .. } => {}
        }
    }

    /// Call this when a connection is established. Sends the Hello.
    pub fn handle_connected(
        &mut self,
        connection: ConnectionId,
        hello: Hello,
        now: BootTime,
        effects: &mut Vec<Effect>,
    ) {
        match self.state {
            SessionState::Connecting { connection: expected, .. } if expected == connection => {
                effects.push(Effect::Send { connection, message: ToController::Hello(hello) });
                self.state = SessionState::Handshaking { connection, since: now };
            }
            _ => effects.push(Effect::Close { connection }),
        }
    }

    /// Call this when a connection failed or ended.
    pub fn handle_disconnected(
        &mut self,
        connection: ConnectionId,
        reason: &str,
        now: BootTime,
        entropy: u64,
        effects: &mut Vec<Effect>,
    ) {
        if self.connection() == Some(connection) {
            effects.push(Effect::SessionFailed { reason: reason.to_owned() });
            self.connect_or_back_off(now, entropy, effects);
        }
    }

    /// Processes a message of a controller and returns what it means for the agent. An unexpected message ends the session.
    pub fn handle_message(
        &mut self,
        connection: ConnectionId,
        message: ToHost,
        now: BootTime,
        entropy: u64,
        effects: &mut Vec<Effect>,
    ) -> Option<SessionEvent> {
        if self.connection() != Some(connection) {
            return None;
        }
        match (&mut self.state, message) {
            (SessionState::Handshaking { .. }, ToHost::Redirect { leader }) => {
                effects.push(Effect::Close { connection });
                match leader {
                    Some(address) if self.redirect_count < MAX_REDIRECTS => {
                        self.redirect_count += 1;
                        self.connect_to_leader(address, now, effects);
                    }
                    Some(_) | None => self.connect_or_back_off(now, entropy, effects),
                }
                None
            }
            (SessionState::Open { .. }, ToHost::Redirect { .. }) => {
                // The leader stepped down, so the host may look for the new one without a delay.
                self.fail_connection(
                    connection,
                    "the controller is no longer the leader".into(),
                    now,
                    entropy,
                    effects,
                );
                None
            }
            (SessionState::Handshaking { .. } | SessionState::Open { .. }, ToHost::Refuse { code, message }) => {
                let reason = format!("{}: the controller rejected the session: {code}: {message}", self.address);
                self.refuse(reason, now, entropy, effects);
                None
            }
            (SessionState::Handshaking { .. }, ToHost::Welcome(welcome)) => {
                self.state = SessionState::Open {
                    connection,
                    session: Box::new(OpenSession {
                        // An interval of zero would cause heartbeats without end.
                        heartbeat_every: Millis(welcome.heartbeat_every.0.max(10)),
                        next_heartbeat: now,
                        last_sent_heartbeat: 0,
                        unacked_heartbeats: VecDeque::new(),
                        last_acked_heartbeat: 0,
                        last_ack_at: now,
                        lease_expires_at: None,
                        desired_set_received: false,
                        desired_set_confirmed: false,
                    }),
                };
                Some(SessionEvent::Opened(welcome))
            }
            (SessionState::Open { session: open, .. }, ToHost::DesiredSet { revision: _, entries }) => {
                open.desired_set_received = true;
                Some(SessionEvent::DesiredSet(entries))
            }
            (SessionState::Open { session: open, .. }, ToHost::DesiredDelta { revision: _, entries, forgotten })
                if open.desired_set_received =>
            {
                Some(SessionEvent::DesiredDelta { entries, forgotten })
            }
            (SessionState::Open { session: open, .. }, ToHost::HeartbeatAck { number, may_start_for }) => {
                open.record_heartbeat_ack(number, may_start_for, now);
                // Reset only now, so that a leader that closes the connection right after its `Welcome` is not contacted
                // without a delay.
                (self.tried_count, self.redirect_count, self.backoff_count) = (0, 0, 0);
                self.slow_controllers.clear();
                self.refusal = None;
                Some(SessionEvent::HeartbeatAck)
            }
            (SessionState::Open { .. }, ToHost::ReportAck { number }) => Some(SessionEvent::ReportAck(number)),
            (SessionState::Open { .. }, ToHost::Controllers { addresses }) => self.update_controllers(addresses),
            (SessionState::Open { .. }, ToHost::Trust(trust)) => Some(SessionEvent::Trust(trust)),
            (SessionState::Open { .. }, ToHost::Keeper(order)) => Some(SessionEvent::Keeper(order)),
            (SessionState::Open { session: open, .. }, ToHost::Proof { heartbeat, confirmed_ago }) => {
                let (_, sent_at) = open.unacked_heartbeats.iter().find(|(number, _)| *number == heartbeat)?;
                Some(SessionEvent::Proof(BootTime::from_millis(sent_at.as_millis().checked_sub(confirmed_ago.0)?)))
            }
            (
                SessionState::BackingOff { .. }
                | SessionState::Connecting { .. }
                | SessionState::Handshaking { .. }
                | SessionState::Open { .. },
                ToHost::Welcome(_)
                | ToHost::DesiredSet { .. }
                | ToHost::DesiredDelta { .. }
                | ToHost::HeartbeatAck { .. }
                | ToHost::ReportAck { .. }
                | ToHost::Controllers { .. }
                | ToHost::Trust(_)
                | ToHost::Keeper(_)
                | ToHost::Proof { .. }
                | ToHost::Redirect { .. }
                | ToHost::Refuse { .. },
            ) => {
                self.fail_connection(
                    connection,
                    "the controller sent an unexpected message".into(),
                    now,
                    entropy,
                    effects,
                );
                None
            }
        }
    }

    /// Call this when the host rejects the session. Ends it and waits before the next try.
    pub fn refuse(&mut self, reason: String, now: BootTime, entropy: u64, effects: &mut Vec<Effect>) {
        if let Some(connection) = self.connection() {
            effects.push(Effect::Close { connection });
        }
        self.refusal = Some(reason.clone());
        effects.push(Effect::SessionFailed { reason });
        self.redirect_count = 0;
        // The other controllers are tried after the delay: the one that rejects the host may have been removed from the
        // cluster.
        if self.tried_count >= self.options.controller_count() {
            self.tried_count = 0;
        }
        self.state = SessionState::BackingOff { until: now.plus(jittered(self.options.refused_backoff, entropy)) };
    }

    /// Connects to a leader that has called, without waiting for any other.
    pub(crate) fn turn_to(&mut self, address: String, now: BootTime, effects: &mut Vec<Effect>) {
        let is_on_its_way = self.connection().is_some() && !self.is_open() && self.address == address;
        if !self.closed && !is_on_its_way && is_address(&address) {
            effects.extend(self.connection().map(|connection| Effect::Close { connection }));
            self.connect_to_leader(address, now, effects);
        }
    }

    /// Sends a report if the session is open.
    pub fn send_report(&mut self, report: Report, effects: &mut Vec<Effect>) {
        if let SessionState::Open { connection, .. } = self.state {
            effects.push(Effect::Send { connection, message: ToController::Report(Box::new(report)) });
        }
    }

    /// Ends the session permanently, because the daemon is stopping.
    pub fn close(&mut self, effects: &mut Vec<Effect>) {
        self.closed = true;
        if let Some(connection) = self.connection() {
            effects.push(Effect::Close { connection });
        }
        self.state = SessionState::BackingOff { until: BootTime::default() };
    }

    /// Updates the list of controllers. Invalid addresses are skipped, and a list without valid ones is ignored.
    fn update_controllers(&mut self, mut addresses: Vec<String>) -> Option<SessionEvent> {
        addresses.retain(|address| is_address(address));
        addresses.truncate(MAX_CONTROLLERS);
        if addresses.is_empty() || addresses == self.options.learned_controllers {
            return None;
        }
        self.options.learned_controllers.clone_from(&addresses);
        self.next_controller %= addresses.len();
        Some(SessionEvent::Controllers(addresses))
    }

    fn connection(&self) -> Option<ConnectionId> {
        match &self.state {
            SessionState::BackingOff { .. } => None,
            SessionState::Connecting { connection, .. }
            | SessionState::Handshaking { connection, .. }
            | SessionState::Open { connection, .. } => Some(*connection),
        }
    }

    const fn connect_timeout(&self) -> Millis {
        if self.expects_busy_controller { BUSY_CONTROLLER_TIMEOUT } else { self.options.connect_timeout }
    }

    const fn hello_timeout(&self) -> Millis {
        if self.expects_busy_controller { BUSY_CONTROLLER_TIMEOUT } else { self.options.hello_timeout }
    }

    fn heartbeat_deadline(&self, open: &OpenSession) -> BootTime {
        let timeout = open.heartbeat_every.0.saturating_mul(u64::from(self.options.max_missed_heartbeats));
        open.last_ack_at.plus(Millis(timeout))
    }

    fn send_due_heartbeat(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if let SessionState::Open { connection, session: open } = &mut self.state
            && now >= open.next_heartbeat
        {
            open.last_sent_heartbeat += 1;
            open.unacked_heartbeats.push_back((open.last_sent_heartbeat, now));
            if open.unacked_heartbeats.len() > MAX_TRACKED_HEARTBEATS {
                open.unacked_heartbeats.pop_front();
            }
            open.next_heartbeat = now.plus(open.heartbeat_every);
            let message = ToController::Heartbeat { number: open.last_sent_heartbeat };
            effects.push(Effect::Send { connection: *connection, message });
        }
    }

    fn fail_connection(
        &mut self,
        connection: ConnectionId,
        reason: String,
        now: BootTime,
        entropy: u64,
        effects: &mut Vec<Effect>,
    ) {
        effects.push(Effect::Close { connection });
        effects.push(Effect::SessionFailed { reason });
        self.connect_or_back_off(now, entropy, effects);
    }

    /// Tries the next controller, or waits if the host had a leader or has tried all controllers.
    fn connect_or_back_off(&mut self, now: BootTime, entropy: u64, effects: &mut Vec<Effect>) {
        let pause = match &self.state {
            SessionState::Open { session: open, .. } => {
                let (earliest, latest) = self.options.reconnect_delay;
                let part = earliest.0 + entropy % (latest.0.saturating_sub(earliest.0) + 1);
                // A leader that ends each session at once, for example because it is overloaded, is contacted less and less
                // often.
                Millis(if open.last_acked_heartbeat > 0 {
                    part
                } else {
                    part.saturating_add(self.next_backoff(entropy).0)
                })
            }
            SessionState::BackingOff { .. } | SessionState::Connecting { .. } | SessionState::Handshaking { .. } => {
                if self.tried_count < self.options.controller_count() && !self.closed {
                    self.connect_next(now, entropy, effects);
                    return;
                }
                self.next_backoff(entropy)
            }
        };
        // In the next round, all controllers are tried again.
        (self.tried_count, self.redirect_count) = (0, 0);
        self.state = SessionState::BackingOff { until: now.plus(pause) };
    }

    /// Doubles with each call until a heartbeat is answered.
    fn next_backoff(&mut self, entropy: u64) -> Millis {
        let doublings = self.backoff_count.min(16);
        self.backoff_count = self.backoff_count.saturating_add(1);
        jittered(Millis((self.options.initial_backoff.0 << doublings).min(self.options.max_backoff.0)), entropy)
    }

    fn connect_next(&mut self, now: BootTime, entropy: u64, effects: &mut Vec<Effect>) {
        let first = self.options.preferred_controllers();
        let address = if self.tried_count < first.len() {
            self.next_controller = (self.next_controller + 1) % first.len();
            Some(&first[(self.next_controller + first.len() - 1) % first.len()])
        } else {
            self.options.fallback_controllers().nth(self.tried_count - first.len())
        };
        let Some(address) = address.cloned() else {
            self.tried_count = 0;
            self.state = SessionState::BackingOff { until: now.plus(jittered(self.options.max_backoff, entropy)) };
            return;
        };
        self.tried_count += 1;
        self.connect(address, now, effects);
    }

    fn connect_to_leader(&mut self, address: String, now: BootTime, effects: &mut Vec<Effect>) {
        self.connect(address, now, effects);
        self.expects_busy_controller = !self.slow_controllers.is_empty();
    }

    fn connect(&mut self, address: String, now: BootTime, effects: &mut Vec<Effect>) {
        self.expects_busy_controller = self.slow_controllers.len() > 1;
        self.last_connection += 1;
        let connection = ConnectionId(self.last_connection);
        self.address.clone_from(&address);
        self.state = SessionState::Connecting { connection, since: now };
        effects.push(Effect::Connect { connection, address });
    }
}

impl OpenSession {
    fn record_heartbeat_ack(&mut self, number: u64, may_start_for: Millis, now: BootTime) {
        if number <= self.last_acked_heartbeat {
            return;
        }
        let Some((_, sent)) = self.unacked_heartbeats.iter().find(|(sent, _)| *sent == number).copied() else { return };
        self.last_acked_heartbeat = number;
        self.last_ack_at = now;
        self.lease_expires_at = Some(sent.plus(may_start_for));
        self.unacked_heartbeats.retain(|(sent, _)| *sent > number);
    }
}

fn is_address(text: &str) -> bool {
    text.len() <= MAX_ADDRESS_BYTES
        && text
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
}

/// A random time between half of `pause` and all of it, so that the hosts of a cluster do not all reconnect at once.
fn jittered(pause: Millis, entropy: u64) -> Millis {
    let half = pause.0 / 2;
    Millis(pause.0 - half + entropy % (half + 1))
}

#[cfg(test)]
mod tests;
