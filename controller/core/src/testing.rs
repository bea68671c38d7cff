//! Test implementations of what [`Control`] needs: a log in memory, a clock that tests control, and a key that hides
//! nothing.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use berth_model::session::{Hello, Report, SUPPORTED_PROTOCOLS, ToController, ToHost, UserData};
use berth_model::testing::{IMAGE_SIZE, MachineShape, NOW, full_report, name, operator_actor};
use berth_model::{Incarnation, Millis, RequestId, Sealed, Term, Timestamp};
use berth_state::testing::{World, actor_for, host_facts};
use berth_state::{Batch, Body, Change, Cluster, CommandAnswer, apply};
use tokio::sync::{mpsc, watch};
use tokio::time::{Duration, Instant};

use crate::admit::{CreateVm, Target};
use crate::error::Error;
use crate::handle::{Caller, Control};
use crate::ports::{Consensus, ConsensusError, Environment, Leadership, Seal};
use crate::publish::Publisher;

/// Result of the next proposal.
#[derive(Clone, Debug)]
pub(crate) enum NextResult {
    /// It fails and is not executed.
    Fails(ConsensusError),
    /// It is executed, but its answer is lost.
    AnswerLost,
}

#[derive(Debug)]
struct LogState {
    /// The state that the cluster has committed.
    committed_state: Cluster,
    /// Changes that this member has not applied yet.
    unapplied_changes: Vec<Change>,
    publisher: Publisher,
    is_lagging: bool,
    next_results: Vec<NextResult>,
    next_leader_results: Vec<NextResult>,
    proposals: Vec<Batch>,
    read_barrier_count: usize,
    leader_proposal_count: usize,
    controller_addresses: Vec<String>,
}

/// The log of one member, and the cluster behind it.
#[derive(Debug)]
pub(crate) struct FakeLog {
    state: Mutex<LogState>,
    leadership: watch::Sender<Leadership>,
}

impl FakeLog {
    fn commit_batch(&self, batch: &Batch, as_leader: bool) -> Result<Vec<CommandAnswer>, ConsensusError> {
        let mut state = self.state.lock().unwrap();
        state.proposals.push(batch.clone());
        let results = if as_leader { &mut state.next_leader_results } else { &mut state.next_results };
        let result = if results.is_empty() { None } else { Some(results.remove(0)) };
        if let Some(NextResult::Fails(error)) = result {
            return Err(error);
        }
        let (answers, changes) = apply::apply(&mut state.committed_state, batch);
        state.unapplied_changes.extend(changes);
        if !state.is_lagging {
            state.catch_up();
        }
        match result {
            Some(NextResult::AnswerLost) => {
                Err(ConsensusError::OutcomeUnknown("the connection to the leader broke".into()))
            }
            Some(NextResult::Fails(_)) | None => Ok(answers),
        }
    }
}

impl LogState {
    fn catch_up(&mut self) {
        let changes = std::mem::take(&mut self.unapplied_changes);
        self.publisher.publish(&self.committed_state, &changes);
    }
}

#[async_trait]
impl Consensus for FakeLog {
    async fn propose(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        self.commit_batch(batch, false)
    }

    async fn propose_as_leader(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        if !self.leadership.borrow().is_leader {
            return Err(ConsensusError::NoLeader);
        }
        self.state.lock().unwrap().leader_proposal_count += 1;
        self.commit_batch(batch, true)
    }

    async fn read_barrier(&self) -> Result<(), ConsensusError> {
        if !self.leadership.borrow().is_leader && self.leadership.borrow().leader_api.is_none() {
            return Err(ConsensusError::NoLeader);
        }
        let mut state = self.state.lock().unwrap();
        state.read_barrier_count += 1;
        state.catch_up();
        Ok(())
    }

    fn controller_addresses(&self) -> Vec<String> {
        self.state.lock().unwrap().controller_addresses.clone()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }
}

/// Clocks that follow tokio's clock, which tests control; the wall clock can be set.
#[derive(Debug)]
pub(crate) struct Clock {
    start: Instant,
    wall_clock_offset_ms: AtomicI64,
    random_count: AtomicU64,
}

impl Clock {
    /// Moves the wall clock forward or back.
    pub(crate) fn shift_wall_clock(&self, offset_ms: i64) {
        self.wall_clock_offset_ms.fetch_add(offset_ms, Ordering::Relaxed);
    }
}

impl Environment for Clock {
    fn now(&self) -> Timestamp {
        let set = NOW.as_millis().saturating_add_signed(self.wall_clock_offset_ms.load(Ordering::Relaxed));
        Timestamp::from_millis(set).plus(self.uptime())
    }

    fn uptime(&self) -> Millis {
        Millis(u64::try_from(self.start.elapsed().as_millis()).unwrap())
    }

    fn random(&self) -> u128 {
        0x00ff_0000_0000_u128 + u128::from(self.random_count.fetch_add(1, Ordering::Relaxed))
    }
}

/// Reverses secrets, and decrypts only what the key `k1` encrypted for the same object.
#[derive(Debug)]
pub(crate) struct ReversingSeal;

impl Seal for ReversingSeal {
    fn seal(&self, secret: &[u8], context: &[u8]) -> Result<Sealed, String> {
        let ciphertext = secret.iter().rev().copied().collect();
        Ok(Sealed { key_id: "k1".into(), nonce: context.to_vec(), ciphertext })
    }

    fn open(&self, sealed: &Sealed, context: &[u8]) -> Result<UserData, String> {
        if sealed.key_id != "k1" || sealed.nonce != context {
            return Err(format!("no key {} for it", sealed.key_id));
        }
        Ok(UserData(sealed.ciphertext.iter().rev().copied().collect()))
    }
}

/// A member with everything that it needs.
pub(crate) struct Member {
    pub(crate) cluster_handle: Control,
    pub(crate) log: Arc<FakeLog>,
    pub(crate) clock: Arc<Clock>,
}

impl Member {
    /// The leader of a cluster with the state of this world.
    pub(crate) fn of(world: World) -> Self {
        let (publisher, views) = Publisher::new();
        publisher.publish_snapshot(&world.cluster);
        let state = LogState {
            committed_state: world.cluster,
            unapplied_changes: Vec::new(),
            publisher,
            is_lagging: false,
            next_results: Vec::new(),
            next_leader_results: Vec::new(),
            proposals: Vec::new(),
            read_barrier_count: 0,
            leader_proposal_count: 0,
            controller_addresses: Vec::new(),
        };
        let log =
            Arc::new(FakeLog { state: Mutex::new(state), leadership: watch::Sender::new(leadership_as_leader(1)) });
        let clock = Arc::new(Clock {
            start: Instant::now(),
            wall_clock_offset_ms: AtomicI64::new(0),
            random_count: AtomicU64::new(0),
        });
        let control = Control::new(Arc::clone(&log) as _, Arc::clone(&clock) as _, Arc::new(ReversingSeal), views);
        Self { cluster_handle: control, log, clock }
    }

    /// The leader of a new cluster that has the image `tiny`.
    pub(crate) fn new() -> Self {
        Self::of(World::new())
    }

    pub(crate) fn set_leadership(&self, leadership: Leadership) {
        self.log.leadership.send_replace(leadership);
    }

    /// Sets the addresses of the members' APIs.
    pub(crate) fn set_controller_addresses(&self, controllers: &[&str]) {
        self.log.state.lock().unwrap().controller_addresses =
            controllers.iter().map(|address| (*address).to_owned()).collect();
    }

    /// From now on this member applies changes only at read barriers.
    pub(crate) fn start_lagging(&self) {
        self.log.state.lock().unwrap().is_lagging = true;
    }

    /// Applies all missing changes and stops lagging.
    pub(crate) fn catch_up(&self) {
        let mut state = self.log.state.lock().unwrap();
        state.is_lagging = false;
        state.catch_up();
    }

    /// Sets the result of the next proposal of a client.
    pub(crate) fn set_next_result(&self, result: NextResult) {
        self.log.state.lock().unwrap().next_results.push(result);
    }

    /// Sets the result of the next proposal that this member makes as the leader.
    pub(crate) fn set_next_leader_result(&self, result: NextResult) {
        self.log.state.lock().unwrap().next_leader_results.push(result);
    }

    /// Commits a command through another member.
    pub(crate) fn commit_through_other_member(&self, body: Body) {
        let actor = actor_for(&self.committed_state(), &body);
        let command = berth_state::Command { request: None, actor, body };
        let answers =
            self.log.commit_batch(&Batch { proposed_at: self.clock.now(), commands: vec![command] }, false).unwrap();
        answers[0].result.as_ref().unwrap();
    }

    pub(crate) fn committed_state(&self) -> Cluster {
        self.log.state.lock().unwrap().committed_state.clone()
    }

    /// Names of all proposed commands.
    pub(crate) fn proposed_command_names(&self) -> Vec<&'static str> {
        let state = self.log.state.lock().unwrap();
        state.proposals.iter().flat_map(|batch| &batch.commands).map(|command| command.body.name()).collect()
    }

    pub(crate) fn read_barrier_count(&self) -> usize {
        self.log.state.lock().unwrap().read_barrier_count
    }

    /// Number of proposals that this member made as the leader.
    pub(crate) fn leader_proposal_count(&self) -> usize {
        self.log.state.lock().unwrap().leader_proposal_count
    }

    /// Connects a host, which sends its Hello.
    pub(crate) async fn connect(&self, number: u32) -> FakeHost {
        self.connect_as(hello(number)).await
    }

    pub(crate) async fn connect_as(&self, hello: Hello) -> FakeHost {
        let (to, mut inbound) = mpsc::channel(8);
        let (outbound, from) = mpsc::channel(16);
        let (control, certified_name) = (self.cluster_handle.clone(), hello.name.to_string());
        let task = tokio::spawn(async move {
            let mut messages = futures::stream::poll_fn(|context| inbound.poll_recv(context));
            control.serve_host(&certified_name, &mut messages, &outbound).await
        });
        to.send(ToController::Hello(hello)).await.unwrap();
        FakeHost { sender: to, receiver: from, task }
    }
}

/// This member is the leader.
pub(crate) fn leadership_as_leader(term: u64) -> Leadership {
    Leadership { term: Term(term), is_leader: true, leader_api: Some("10.0.0.101:7440".into()) }
}

/// Another member is the leader.
pub(crate) fn leadership_as_follower(term: u64) -> Leadership {
    Leadership { is_leader: false, leader_api: Some("10.0.0.102:7440".into()), ..leadership_as_leader(term) }
}

/// There is no leader.
pub(crate) fn leadership_without_leader(term: u64) -> Leadership {
    Leadership { is_leader: false, leader_api: None, ..leadership_as_leader(term) }
}

/// The host's side of a session.
pub(crate) struct FakeHost {
    pub(crate) sender: mpsc::Sender<ToController>,
    pub(crate) receiver: mpsc::Receiver<ToHost>,
    pub(crate) task: tokio::task::JoinHandle<Result<(), Error>>,
}

impl FakeHost {
    /// The next message; fails the test if none arrives.
    pub(crate) async fn next_message(&mut self) -> ToHost {
        tokio::time::timeout(Duration::from_secs(600), self.receiver.recv())
            .await
            .expect("no message in time")
            .expect("the session ended")
    }

    pub(crate) async fn report(&self, report: Report) {
        self.sender.send(ToController::Report(Box::new(report))).await.unwrap();
    }
}

/// The Hello of the host with this number.
pub(crate) fn hello(number: u32) -> Hello {
    let berth_state::HostFacts { uid, name, address, boot_id: boot } = host_facts(number);
    Hello {
        cluster: None,
        incarnation: Incarnation(0),
        term: Term(0),
        protocol: SUPPORTED_PROTOCOLS,
        host: uid,
        name,
        address,
        boot,
        start: 1,
        version: "0.1.0".into(),
        machine_uuid: None,
    }
}

/// A report that says only whether the host can scan libvirt.
pub(crate) fn scan_report(number: u64, has_scanned: bool) -> Report {
    use berth_model::{Condition, ConditionStatus};
    let status = if has_scanned { ConditionStatus::True } else { ConditionStatus::False };
    let (kind, reason, message) = ("DomainsSeen".into(), "Scan".into(), "libvirt is away".into());
    let conditions = Some(vec![Condition { kind, status, reason, message, since: NOW }]);
    Report { number, conditions, ..Report::default() }
}

/// The first report of a host with eight cores.
pub(crate) fn first_report() -> Report {
    full_report(MachineShape::with_cores(8).inventory())
}

/// A request for a VM with two CPUs and 128 MiB.
pub(crate) fn create_vm_request(vm_name: &str) -> CreateVm {
    CreateVm {
        name: vm_name.into(),
        cpus: Some(2),
        memory: Some(128 << 20),
        image: name("tiny").to_string(),
        disk_size: Some(2 * IMAGE_SIZE.0),
        ..CreateVm::default()
    }
}

pub(crate) fn target(vm_name: &str) -> Target {
    Target { name: vm_name.into(), ..Target::default() }
}

/// An operator without a request ID.
pub(crate) fn caller_without_request_id() -> Caller {
    Caller { actor: operator_actor(), request: None }
}

/// An operator with this request ID and request body.
pub(crate) fn caller_with_request_id(number: u128, body: u8) -> Caller {
    Caller { actor: operator_actor(), request: Some((RequestId::from_parts(NOW, number), [body; 32])) }
}
