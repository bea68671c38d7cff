//! The trait of the leader's duties, and what a duty can see and do in a step.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, mpsc};

use berth_model::failover::Bmc;
use berth_model::host::Host;
use berth_model::storage::{BackupAction, BackupAnswer, Peer, Task, TaskStatus};
use berth_model::{HostUid, Millis, Name, Timestamp, Uid};
use berth_state::{Body, Cluster};

use super::request::{BmcCall, HostCall, PortCall, Proposed, Reply, Request};
use crate::clock::{self, ClockState};
use crate::liveness::TimeScale;
use crate::ports::{BmcAccess, CallError, ConsensusError, Readable, Seal};

/// Pause between two looks, so that the changes of a busy cluster are seen in batches.
const BATCH_DELAY: Millis = Millis(20);
/// So many hosts add a millisecond to that pause, because a look at a large cluster costs more.
const HOSTS_PER_MILLISECOND: u64 = 5;

/// One part of the leader's work. Its methods never wait and read no clock: they add requests to the step, whose replies
/// return as events.
pub trait Duty: Send + 'static {
    /// A reply or a timer.
    type Event: Send + 'static;

    /// Whether its steps run in the loop itself and without rest. They must then take no more than milliseconds. Those of
    /// other duties run on threads beside the loop.
    const IS_URGENT: bool = false;

    /// Whether it looks for no new work while the cluster shuts down.
    const RESTS_IN_SHUTDOWN: bool = false;

    /// For a duty whose looks visit all hosts: whether the change from the first state to the second is a reason for one.
    const IS_CONCERNED: Option<fn(&Cluster, &Cluster) -> bool> = None;

    /// Is called once, before the first look.
    fn start(&mut self, _step: &mut Step<'_, Self::Event>) {}

    /// Looks for new work: at the start, after changes of the state, and after [`Step::look_again`].
    fn look(&mut self, step: &mut Step<'_, Self::Event>);

    fn handle(&mut self, event: Self::Event, step: &mut Step<'_, Self::Event>);

    /// While this is true, looks are postponed.
    fn is_busy(&self) -> bool {
        false
    }

    /// Minimum time between two looks.
    fn pause(&self, view: &Cluster) -> Millis {
        Millis(BATCH_DELAY.0 + view.hosts.len() as u64 / HOSTS_PER_MILLISECOND)
    }
}

/// What duties need of their controller. Nothing here waits.
pub trait Services {
    fn random(&self) -> u128;

    fn seal(&self) -> &dyn Seal;

    /// See [`crate::Consensus::controller_ips`].
    fn controller_ips(&self) -> Vec<IpAddr>;

    /// See [`crate::Environment::time_scale`].
    fn time_scale(&self) -> TimeScale {
        TimeScale::default()
    }

    /// The hosts that have sent a message since the last call, each with the time of its last one.
    fn take_heartbeats(&self) -> BTreeMap<HostUid, Millis>;

    /// When this member last received a message from each host. It is recorded before the message is answered.
    fn last_heard(&self) -> BTreeMap<HostUid, Millis>;

    /// Lets sessions renew the leases of keepers: a majority has confirmed this leader after that time.
    fn record_confirmation(&self, asked_at: Millis);

    /// The time of the cluster. Only for times that operators have named, and for the age of certificates.
    fn wall_clock(&self) -> Timestamp;

    fn clock_state(&self) -> ClockState;

    /// The state shows a jump that no comparison of clocks could see.
    fn note_clock_jump(&self) {}

    /// See [`crate::ports::Hosts::permit`].
    fn permit(&self, reader: &Host, owner: &Host, subject: Readable<'_>) -> Option<Peer>;
}

/// The input of a turn.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Must be taken after the turn, so that it includes the reads and proposals whose replies the turn has.
    pub view: &'a Cluster,
    /// By [`crate::Environment::uptime`].
    pub now: Millis,
    pub services: &'a dyn Services,
}

/// What a duty sees in a turn, and what it has decided.
pub struct Step<'a, E> {
    pub view: &'a Cluster,
    pub now: Millis,
    pub services: &'a dyn Services,
    replies: &'a mpsc::Sender<E>,
    pub(super) requests: Vec<Request>,
    pub(super) timers: Vec<(Millis, E)>,
    pub(super) wants_look: bool,
}

impl<'a, E: Send + 'static> Step<'a, E> {
    pub(super) fn new(Context { view, now, services }: Context<'a>, replies: &'a mpsc::Sender<E>) -> Self {
        Self { view, now, services, replies, requests: Vec::new(), timers: Vec::new(), wants_look: false }
    }

    /// Asks for a look, as a change of the state does.
    pub fn look_again(&mut self) {
        self.wants_look = true;
    }

    /// Has the duty called again with this event when the delay has passed.
    pub fn after(&mut self, delay: Millis, event: E) {
        self.timers.push((Millis(self.now.0.saturating_add(delay.0)), event));
    }

    pub fn propose(&mut self, bodies: Vec<Body>, to_event: impl FnOnce(Proposed) -> E + Send + 'static) {
        self.request(Request::Propose(bodies, self.reply(to_event)));
    }

    /// If the read succeeds, the view of the step that handles its event is linearizable.
    pub(super) fn read(&mut self, to_event: impl FnOnce(Result<(), ConsensusError>) -> E + Send + 'static) {
        self.request(Request::Read(self.reply(to_event)));
    }

    pub(super) fn run_task(
        &mut self,
        host: &Host,
        task: Task,
        to_event: impl FnOnce(Result<TaskStatus, CallError>) -> E + Send + 'static,
    ) {
        self.call(host, HostCall::RunTask(Box::new(task), self.reply(to_event)));
    }

    pub(super) fn call_backup_pool(
        &mut self,
        host: HostUid,
        pool: &Name,
        action: BackupAction,
        to_event: impl FnOnce(Result<BackupAnswer, CallError>) -> E + Send + 'static,
    ) {
        let view = self.view;
        let problem = match (view.hosts.get(&host), crate::backups::call(view, self.services.seal(), pool, action)) {
            (Some(host), Ok(call)) => {
                return self.call(host, HostCall::BackupPool(Box::new(call), self.reply(to_event)));
            }
            (None, _) => "the host was removed".to_owned(),
            (_, Err(error)) => error.message,
        };
        self.after(Millis(0), to_event(Err(CallError::Failed(problem))));
    }

    pub(super) fn call(&mut self, host: &Host, call: HostCall) {
        let host = self.view.hosts.get(&host.uid()).map_or_else(|| Arc::new(host.clone()), Arc::clone);
        self.request(Request::Call(host, call));
    }

    pub(super) fn call_bmc<T>(
        &mut self,
        bmc: &Bmc,
        call: impl FnOnce(Reply<Result<T, String>>) -> BmcCall,
        to_event: impl FnOnce(Result<T, String>) -> E + Send + 'static,
    ) {
        match BmcAccess::open(self.view, bmc, self.services.seal()) {
            Ok(access) => self.request(Request::Bmc(access, call(self.reply(to_event)))),
            Err(reason) => self.after(Millis(0), to_event(Err(reason))),
        }
    }

    pub(crate) fn call_port<T: 'static>(
        &mut self,
        call: impl Future<Output = T> + Send + 'static,
        to_event: impl FnOnce(T) -> E + Send + 'static,
    ) {
        let reply = self.reply(to_event);
        self.request(Request::Port(PortCall(Box::pin(async move { reply.send(call.await) }))));
    }

    pub(crate) fn request(&mut self, request: Request) {
        self.requests.push(request);
    }

    pub(crate) fn reply<T>(&self, to_event: impl FnOnce(T) -> E + Send + 'static) -> Reply<T> {
        let replies = self.replies.clone();
        // Sending fails after the end of the term, when no duty waits any more.
        Reply::new(move |answer| drop(replies.send(to_event(answer))))
    }

    /// Whether things may be deleted because of their age; see [`clock::is_settled`].
    pub(crate) fn is_time_settled(&self) -> bool {
        clock::is_settled(self.view, self.services.clock_state(), self.services.wall_clock())
    }

    pub(super) fn fresh_uid(&self) -> Uid {
        Uid::from_bits(self.services.random())
    }
}

impl fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("now", &self.now).finish_non_exhaustive()
    }
}

impl<E> fmt::Debug for Step<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step").field("requests", &self.requests).finish_non_exhaustive()
    }
}

/// Turns a rejected command into an error.
pub(super) fn check_accepted(result: Proposed) -> Result<(), crate::error::Error> {
    for answer in result? {
        answer.result?;
    }
    Ok(())
}
