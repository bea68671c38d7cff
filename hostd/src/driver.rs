//! The task that owns the agent: it passes events to the agent and executes the outputs.
//!
//! The agent never blocks, so this task does not either. Slow work runs in other tasks and threads, and its result
//! becomes an input. Messages to a controller go through a bounded queue. If the queue is full, the connection is stuck
//! and is closed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::{Agent, Input, LogEvent, Output};
use berth_host::backend::{Backend, BackendError};
use berth_host::migration::MigrationEvent;
use berth_host::session::ConnectionId;
use berth_host::shared_cpus::ThreadSplit;
use berth_keeper::protocol::ToKeeper;
use berth_model::session::{Invitation, ToController, Trust};
use berth_model::{Millis, Name, Uid, VmUid};
use berth_pki::Credentials;
use berth_rng::Rng;
use berth_telemetry::supervisor::LoopMonitor;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::clock::now;
use crate::connection;
use crate::directories::DirectorySync;
use crate::known_controllers::{ControllerInfo, ControllersFile};
use crate::ledger_store::LedgerStore;
use crate::ledger_writers::{LedgerWriters, Writer};
use crate::metrics::DaemonMetrics;
use crate::placements::{Placement, Placements};
use crate::step_runner::{StepRunner, catch_panic};
use crate::storage::firmware::placed::PlacedVms;
use crate::tap_sync::TapSync;

/// Number of inputs that are queued for the agent. It handles each within microseconds.
const INPUT_QUEUE_LENGTH: usize = 256;
/// Number of different reasons that are logged as warnings while there is no session. Further ones are logged at debug
/// level.
const MAX_LOGGED_REASONS: usize = 32;

/// Answers about promises that a waiting connection may lag behind. It reads them at once.
const PROMISE_QUEUE_LENGTH: usize = 64;
/// How long the agent may take to store a promise. The source asks again.
const PROMISE_TIMEOUT: Duration = Duration::from_secs(5);

/// What the driver needs.
#[derive(Debug)]
pub struct DriverDependencies<B> {
    pub agent: Agent,
    pub store: LedgerStore,
    /// Threads that write the ledger.
    pub writers: LedgerWriters,
    /// File with the last known controllers.
    pub controllers_file: ControllersFile,
    pub backend: Arc<B>,
    /// Certificate for connections to controllers.
    pub credentials: Credentials,
    /// Seed for the random numbers that spread retries.
    pub rng_seed: u64,
    pub metrics: DaemonMetrics,
    pub directories: DirectorySync,
}

/// Handle to a running driver; cheap to clone.
#[derive(Clone, Debug)]
pub struct Handle {
    input_sender: mpsc::Sender<Input>,
    events: Arc<Notify>,
    placements: watch::Receiver<Arc<Placements>>,
    thread_split: watch::Receiver<ThreadSplit>,
    storage_jobs: watch::Receiver<BTreeMap<VmUid, Uid>>,
    firmware_vms: watch::Receiver<Arc<PlacedVms>>,
    controllers: watch::Receiver<ControllerInfo>,
    keeper_messages: watch::Receiver<ToKeeper>,
    vms_without_pool: watch::Receiver<Vec<VmUid>>,
    refusal: watch::Receiver<String>,
    loop_monitor: LoopMonitor,
    vms_shut_down: CancellationToken,
    promises: broadcast::Sender<(Uid, bool)>,
}

impl Handle {
    /// Sends an input to the agent.
    pub async fn send(&self, input: Input) {
        // This fails only if the agent has stopped.
        let _ = self.input_sender.send(input).await;
    }

    /// Like [`Self::send`], for a thread that may block.
    pub(crate) fn send_blocking(&self, input: Input) {
        let _ = self.input_sender.blocking_send(input);
    }

    /// Shuts down all VMs because the machine is shutting down, and waits until they are off or their grace periods are over.
    ///
    /// Before that, they have `drain_limit` to migrate.
    pub(crate) async fn shut_down_vms(&self, drain_limit: Millis) {
        self.send(if drain_limit == Millis(0) { Input::HostShutdown } else { Input::DrainAndShutDown(drain_limit) })
            .await;
        self.vms_shut_down.cancelled().await;
    }

    /// Whether the agent promises to this host that it never runs the guest of a migration.
    pub(crate) async fn ask_for_promise(&self, vm: VmUid, migration: Uid, by: Name) -> bool {
        let mut answers = self.promises.subscribe();
        self.send(Input::Migration { vm, migration, event: MigrationEvent::PromiseWanted { by } }).await;
        let answer = async {
            while let Ok((answered, is_given)) = answers.recv().await {
                if answered == migration {
                    return is_given;
                }
            }
            false
        };
        tokio::time::timeout(PROMISE_TIMEOUT, answer).await.unwrap_or(false)
    }

    /// Returns the VMs that need these pools.
    pub(crate) async fn report_lost_pools(&self, pools: Vec<Uid>) -> Vec<VmUid> {
        self.ask(Input::LostPools(pools), self.vms_without_pool.clone()).await
    }

    /// Returns [`Agent::refusal`], or nothing.
    pub(crate) async fn invite(&self, invitation: Invitation) -> String {
        self.ask(Input::Invited(invitation), self.refusal.clone()).await
    }

    async fn ask<T: Clone + Send + Sync>(&self, input: Input, mut answers: watch::Receiver<T>) -> T {
        answers.mark_unchanged();
        self.send(input).await;
        // This fails only if the agent has stopped.
        let _ = answers.changed().await;
        answers.borrow().clone()
    }

    /// Notifies the driver that something happened to a domain. Does not block; several notifications count as one.
    pub fn notify_domain_event(&self) {
        self.events.notify_one();
    }

    /// Shows whether the driver's loop is still running.
    pub fn loop_monitor(&self) -> LoopMonitor {
        self.loop_monitor.clone()
    }

    /// The current placement of a VM on this host; `None` if the VM should not exist here.
    pub fn placement(&self, vm: VmUid) -> Option<Placement> {
        self.placements.borrow().get(&vm).cloned()
    }

    /// The controllers and certificate authorities that the leader sent last.
    pub(crate) fn controllers(&self) -> watch::Receiver<ControllerInfo> {
        self.controllers.clone()
    }

    pub(crate) fn keeper_messages(&self) -> watch::Receiver<ToKeeper> {
        self.keeper_messages.clone()
    }

    /// The storage job of each VM whose disks no step is using; see [`Agent::storage_jobs`].
    pub(crate) fn storage_jobs(&self) -> watch::Receiver<BTreeMap<VmUid, Uid>> {
        self.storage_jobs.clone()
    }

    pub(crate) fn firmware_vms(&self) -> watch::Receiver<Arc<PlacedVms>> {
        self.firmware_vms.clone()
    }

    /// Has no threads until the hardware is known.
    pub(crate) fn thread_split(&self) -> watch::Receiver<ThreadSplit> {
        self.thread_split.clone()
    }

    pub(crate) fn placement_changes(&self) -> watch::Receiver<Arc<Placements>> {
        self.placements.clone()
    }

    /// The placements of all VMs that should exist on this host.
    pub(crate) fn placements(&self) -> Arc<Placements> {
        Arc::clone(&self.placements.borrow())
    }
}

/// Runs an agent until it is stopped and idle.
#[derive(Debug)]
pub struct Driver<B> {
    agent: Agent,
    backend: Arc<B>,
    credentials: Credentials,
    /// Spreads retries. No secret depends on it.
    rng: Rng,
    inputs: mpsc::Receiver<Input>,
    input_sender: mpsc::Sender<Input>,
    writer: Writer,
    controller_list: watch::Sender<ControllerInfo>,
    keeper_messages: watch::Sender<ToKeeper>,
    /// The answer to [`Handle::report_lost_pools`].
    vms_without_pool: watch::Sender<Vec<VmUid>>,
    /// The answer to [`Handle::invite`].
    refusal: watch::Sender<String>,
    events: Arc<Notify>,
    placements: watch::Sender<Arc<Placements>>,
    thread_split: watch::Sender<ThreadSplit>,
    storage_jobs: watch::Sender<BTreeMap<VmUid, Uid>>,
    firmware_vms: watch::Sender<Arc<PlacedVms>>,
    connections: HashMap<ConnectionId, Connection>,
    steps: Arc<StepRunner<B>>,
    taps: TapSync<B>,
    wake_at: Option<Instant>,
    loop_monitor: LoopMonitor,
    /// Cancelled when no VM runs any more after a shutdown of the machine began.
    vms_shut_down: CancellationToken,
    /// The answers to [`Handle::ask_for_promise`], by migration.
    promises: broadcast::Sender<(Uid, bool)>,
    /// Reasons for having no session that were logged since the last session.
    logged_reasons: BTreeSet<String>,
    metrics: DaemonMetrics,
    directories: DirectorySync,
}

#[derive(Debug)]
struct Connection {
    message_sender: mpsc::Sender<ToController>,
    task: AbortHandle,
}

impl<B: Backend> Driver<B> {
    /// Creates a driver and its handle. Must be called within a tokio runtime.
    pub fn new(parts: DriverDependencies<B>) -> (Self, Handle) {
        let DriverDependencies {
            agent,
            store,
            writers,
            controllers_file,
            backend,
            credentials,
            rng_seed,
            metrics,
            directories,
        } = parts;
        let (sender, inputs) = mpsc::channel(INPUT_QUEUE_LENGTH);
        let placed = agent.ledger().entries().iter().filter_map(|(vm, entry)| Some((*vm, Placement::of(entry)?)));
        let (placements, placements_receiver) = watch::channel(Arc::new(placed.collect()));
        let (events, pulse) = (Arc::new(Notify::new()), LoopMonitor::default());
        let vms_shut_down = CancellationToken::new();
        let controllers_file = controllers_file.start_writer();
        let thread_split = watch::Sender::default();
        let storage_jobs = watch::Sender::default();
        let firmware_vms = watch::Sender::default();
        let promises = broadcast::Sender::new(PROMISE_QUEUE_LENGTH);
        let keeper_messages = watch::Sender::default();
        let (vms_without_pool, refusal) = (watch::Sender::default(), watch::Sender::default());
        let handle = Handle {
            vms_without_pool: vms_without_pool.subscribe(),
            refusal: refusal.subscribe(),
            keeper_messages: keeper_messages.subscribe(),
            promises: promises.clone(),
            thread_split: thread_split.subscribe(),
            storage_jobs: storage_jobs.subscribe(),
            firmware_vms: firmware_vms.subscribe(),
            input_sender: sender.clone(),
            events: Arc::clone(&events),
            placements: placements_receiver,
            controllers: controllers_file.subscribe(),
            loop_monitor: pulse.clone(),
            vms_shut_down: vms_shut_down.clone(),
        };
        let driver = Self {
            agent,
            steps: StepRunner::new(Arc::clone(&backend), sender.clone(), metrics.clone()),
            taps: TapSync::new(Arc::clone(&backend)),
            backend,
            credentials,
            rng: Rng::new(rng_seed),
            inputs,
            writer: writers.new_writer(store, sender.clone(), metrics.clone()),
            controller_list: controllers_file,
            keeper_messages,
            vms_without_pool,
            refusal,
            input_sender: sender,
            events,
            placements,
            thread_split,
            storage_jobs,
            firmware_vms,
            connections: HashMap::new(),
            wake_at: None,
            loop_monitor: pulse,
            vms_shut_down,
            promises,
            logged_reasons: BTreeSet::new(),
            metrics,
            directories,
        };
        (driver, handle)
    }

    /// Runs until `stop`, and then until no work is left. VMs keep running.
    pub async fn run(mut self, stop: CancellationToken) {
        self.handle_input(Input::Tick);
        let mut stopping = false;
        let mut ticks = tokio::time::interval(LoopMonitor::MAX_TICK_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            // No VM can start while the taps are stuck, so the watchdog should restart the daemon then.
            if !self.taps.is_waiting() {
                self.loop_monitor.tick();
            }
            let input = tokio::select! {
                _ = ticks.tick() => continue,
                () = stop.cancelled(), if !stopping => {
                    stopping = true;
                    Input::Drain
                }
                Some(input) = self.inputs.recv() => input,
                condition = self.taps.finished() => Input::Conditions(vec![condition]),
                () = self.events.notified() => Input::DomainEvent,
                () = sleep_until(self.wake_at) => Input::Tick,
            };
            self.handle_input(input);
            if stopping && self.agent.is_idle() {
                return;
            }
        }
    }

    fn handle_input(&mut self, input: Input) {
        // Remove connections that ended by themselves. The agent closes the others.
        if let Input::Disconnected(connection, _) = &input {
            self.connections.remove(connection);
        }
        if let Input::Scanned(_, scanned) = &input {
            self.metrics.set_libvirt_reachable(scanned.is_ok());
        }
        let started = Instant::now();
        let (is_about_pools, is_invitation) =
            (matches!(input, Input::LostPools(_)), matches!(input, Input::Invited(_)));
        let mut waiting = vec![input];
        while let Some(input) = waiting.pop() {
            let entropy = self.rng.next_u64();
            self.wake_at = None;
            for output in self.agent.handle(input, now(), entropy) {
                waiting.extend(self.execute_output(output));
            }
        }
        if is_about_pools {
            self.vms_without_pool.send_replace(self.agent.vms_without_pool());
        } else if is_invitation {
            self.refusal.send_replace(self.agent.refusal().unwrap_or_default().to_owned());
        }
        if let Some(split) = self.agent.thread_split().filter(|split| **split != *self.thread_split.borrow()) {
            self.thread_split.send_replace(split.clone());
        }
        let jobs = self.agent.storage_jobs();
        self.storage_jobs.send_if_modified(|current| std::mem::replace(current, jobs) != *current);
        self.firmware_vms.send_replace(Arc::new(PlacedVms::of(&self.agent, now())));
        self.metrics.record_reconcile(started.elapsed());
        self.metrics.set_session_open(self.agent.has_session());
    }

    /// Executes one output. Returns an input if the agent must handle its result immediately.
    fn execute_output(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Connect { connection, address } => {
                tracing::debug!(address, "connecting to a controller");
                let (words, receiver) = mpsc::channel(connection::SEND_QUEUE_LENGTH);
                let connection_task = connection::run_connection(
                    connection,
                    address,
                    self.credentials.clone(),
                    receiver,
                    self.input_sender.clone(),
                    self.directories.clone(),
                );
                let task = berth_telemetry::tasks::spawn("session", connection_task).abort_handle();
                self.connections.insert(connection, Connection { message_sender: words, task });
            }
            Output::Send { connection, message } => {
                let line = self.connections.get(&connection)?;
                let reason = match line.message_sender.try_send(message).err()? {
                    mpsc::error::TrySendError::Full(_) => "the controller reads too slowly: the send queue is full",
                    mpsc::error::TrySendError::Closed(_) => "the connection to the controller has ended",
                };
                self.close(connection);
                return Some(Input::Disconnected(connection, reason.into()));
            }
            Output::Close { connection } => self.close(connection),
            Output::Persist { number, records } => self.writer.start_write(number, records),
            Output::Execute { step, start_deadline } => self.steps.start(step, start_deadline),
            Output::SyncTaps(changes) => {
                // Applied here, so that changes arrive in the order in which the agent sent them.
                self.backend.update_expected_nics(changes);
                self.taps.request();
            }
            Output::Scan { number } => self.call_backend(B::scan, move |result| Input::Scanned(number, result)),
            Output::CheckLeftovers { vm } => self.call_backend(
                move |backend| backend.has_leftovers(vm),
                move |result| Input::LeftoversChecked(vm, result),
            ),
            Output::SaveControllers { controllers } => {
                tracing::info!(?controllers, "received new controller addresses");
                self.controller_list.send_modify(|current| current.controllers = controllers);
            }
            Output::SetTrust(Trust { authorities, revoked }) => {
                self.controller_list.send_modify(|current| {
                    current.ended = revoked.into_iter().map(|(name, from)| (name, from.0)).collect();
                    current.authorities = authorities;
                });
                self.credentials.add_revocations(&self.controller_list.borrow().revocations());
            }
            // This fails only if the source no longer waits.
            Output::AnswerPromise { migration, is_given } => drop(self.promises.send((migration, is_given))),
            Output::OrderKeeper { number, order } => {
                self.keeper_messages.send_modify(|message| (message.order_number, message.order) = (number, order));
            }
            Output::RenewLease(at) => {
                self.keeper_messages.send_modify(|message| message.proof_at = Some(at.as_millis()));
            }
            Output::VmsShutDown => self.vms_shut_down.cancel(),
            Output::WakeAt(moment) => {
                let pause = moment.since(now().boot);
                self.wake_at = Some(Instant::now() + Duration::from_millis(pause.0));
            }
            Output::Log(event) => self.log_event(&event),
        }
        None
    }

    fn close(&mut self, connection: ConnectionId) {
        if let Some(connection) = self.connections.remove(&connection) {
            connection.task.abort();
        }
    }

    /// Makes a blocking call on another thread, and gives its result to the agent.
    fn call_backend<T>(
        &self,
        call: impl FnOnce(&B) -> Result<T, BackendError> + Send + 'static,
        to_input: impl FnOnce(Result<T, BackendError>) -> Input + Send + 'static,
    ) {
        let (backend, sender) = (Arc::clone(&self.backend), self.input_sender.clone());
        tokio::task::spawn_blocking(move || {
            // This fails only if the agent has stopped.
            let _ = sender.blocking_send(to_input(catch_panic(|| call(&backend))));
        });
    }

    fn log_event(&mut self, event: &LogEvent) {
        match event {
            LogEvent::SessionOpened { leader } => {
                self.logged_reasons.clear();
                self.metrics.session_started();
                tracing::info!(leader, "session with the leader established");
            }
            LogEvent::SessionFailed { reason }
                if self.logged_reasons.len() < MAX_LOGGED_REASONS && self.logged_reasons.insert(reason.clone()) =>
            {
                tracing::warn!(why = reason, "no session");
            }
            LogEvent::SessionFailed { reason } => tracing::debug!(why = reason, "no session"),
            LogEvent::EntriesAccepted { changed, unlisted } => {
                let entries = self.agent.ledger().entries();
                self.placements.send_modify(|placements| {
                    let placements = Arc::make_mut(placements);
                    for vm in changed.iter().chain(unlisted) {
                        match entries.get(vm).and_then(Placement::of) {
                            Some(placement) => placements.insert(*vm, placement),
                            None => placements.remove(vm),
                        };
                    }
                });
                tracing::info!(changed = changed.len(), "the desired set changed");
                for vm in unlisted.iter().filter(|vm| self.agent.ledger().orphaned().contains_key(vm)) {
                    tracing::warn!(vm.id = %vm, "the cluster no longer lists this VM; if it still runs here, it is an orphan");
                }
            }
            LogEvent::EntryRefused(refusal) => tracing::warn!(%refusal, "rejected an entry of the desired set"),
            LogEvent::StepFailed { vm, step, error } => tracing::warn!(vm.id = %vm, step, error, "step failed"),
            LogEvent::VmRemoved(vm) => tracing::info!(vm.id = %vm, "VM removed from this host"),
            LogEvent::MigrationAdvanced { vm, migration, stage } => {
                tracing::info!(vm.id = %vm, %migration, ?stage, "migration advanced");
            }
        }
    }
}

async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => pending().await,
    }
}
