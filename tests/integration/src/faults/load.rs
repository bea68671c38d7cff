//! The clients: each executes one operation at a time, on a random key through a random member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use berth_linearizability::register::{Input, Output, RegisterOperation, Value, Version};
use berth_linearizability::{Operation, Outcome, Timestamp};
use berth_proto::v1;
use berth_rng::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;

use super::leaders::timestamp_since;
use super::{Cluster, Plan};
use crate::{Api, error_code, request};

/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2500);
/// How long a client avoids a member that did not respond.
const UNRESPONSIVE_MEMBER_BACKOFF: Duration = Duration::from_millis(1500);
/// The label that serves as register.
const REGISTER_LABEL: &str = "register";

/// One operation as a client saw it.
#[derive(Clone, Debug)]
pub(super) struct Record {
    /// Number of the register.
    pub(super) key: usize,
    /// Whether the member was a follower both before and after the operation.
    pub(super) on_follower: bool,
    pub(super) operation: RegisterOperation,
    /// Cluster revision in the response.
    pub(super) revision: Option<u64>,
}

impl Record {
    /// Time of the response, if there was one.
    pub(super) fn answered_at(&self) -> Option<Timestamp> {
        match &self.operation.outcome {
            Outcome::Answered { at, .. } => Some(*at),
            Outcome::Unknown => None,
        }
    }
}

/// Results of all clients.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) records: Vec<Record>,
    /// Changes that were certainly not executed; they are not part of the history.
    pub(super) refused: usize,
    /// Reads without a response.
    pub(super) unanswered: usize,
    /// Errors that these operations cannot cause.
    pub(super) unexpected: Vec<String>,
}

/// State that all clients share.
struct SharedState {
    is_stopped: AtomicBool,
    completed: AtomicUsize,
    /// Next value to write; 0 is the initial value of a register.
    next_value: AtomicU64,
    /// Latest known version of each key; swaps expect it.
    versions: Vec<AtomicU64>,
    leader: watch::Receiver<Option<usize>>,
    started_at: Instant,
}

pub(super) struct Load {
    shared: Arc<SharedState>,
    clients: JoinSet<History>,
    /// The operations that initialised the registers.
    initial_history: History,
}

fn vm_name(key: usize) -> String {
    format!("key-{key}")
}

impl Load {
    /// Creates the registers and starts the clients.
    pub(super) async fn start(
        cluster: &Arc<Cluster>,
        plan: &Plan,
        leader: watch::Receiver<Option<usize>>,
        started_at: Instant,
    ) -> Self {
        let apis = cluster.connect_to_members(Duration::from_secs(20));
        let digest = "0123456789abcdef".repeat(4);
        apis[0].send_ok(request::create_image("tiny", &digest, 64 * request::MIB)).await;
        for key in 0..plan.keys {
            let mut vm = request::create_vm(&vm_name(key));
            vm.spec.as_mut().expect("a VM request has a spec").run_strategy = v1::RunStrategy::Halted.into();
            apis[0].send_ok(vm).await;
        }
        // The planner records why each of them waits; after that, only labels change them.
        cluster.world().wait_until_stable(&apis[0]).await;
        let shared = Arc::new(SharedState {
            is_stopped: AtomicBool::new(false),
            completed: AtomicUsize::new(0),
            next_value: AtomicU64::new(1),
            versions: (0..plan.keys).map(|_| AtomicU64::new(0)).collect(),
            leader,
            started_at,
        });
        let mut maker = Client::new(0, apis, Rng::for_purpose(plan.seed, 0), Arc::clone(&shared));
        for key in 0..plan.keys {
            maker.execute_operation(key, 0, Input::Write(maker.shared.take_next_value())).await;
        }
        let mut clients = JoinSet::new();
        for number in 1..=plan.clients {
            let number = number as u64;
            let rng = Rng::for_purpose(plan.seed, number);
            let client = Client::new(number, cluster.connect_to_members(RESPONSE_TIMEOUT), rng, Arc::clone(&shared));
            clients.spawn(client.run_operations());
        }
        Self { shared, clients, initial_history: maker.history }
    }

    /// Number of operations with a response so far.
    pub(super) fn completed(&self) -> usize {
        self.shared.completed.load(Ordering::Relaxed)
    }

    /// Stops the clients, reads each register once more through each member, and returns all results.
    pub(super) async fn finish(mut self, cluster: &Arc<Cluster>) -> History {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        let mut history = self.initial_history;
        while let Some(observed) = self.clients.join_next().await {
            history.add(observed.expect("clients do not panic"));
        }
        let apis = cluster.connect_to_members(Duration::from_secs(20));
        let members = apis.len();
        let mut last = Client::new(0, apis, Rng::for_purpose(0, 0), Arc::clone(&self.shared));
        for key in 0..self.shared.versions.len() {
            for member in 0..members {
                last.execute_operation(key, member, Input::Read).await;
            }
        }
        history.add(last.history);
        history
    }
}

impl History {
    fn add(&mut self, other: Self) {
        self.records.extend(other.records);
        self.refused += other.refused;
        self.unanswered += other.unanswered;
        self.unexpected.extend(other.unexpected);
    }
}

impl SharedState {
    fn take_next_value(&self) -> Value {
        self.next_value.fetch_add(1, Ordering::Relaxed)
    }
}

struct Client {
    number: u64,
    apis: Vec<Api>,
    /// When each member may be used again.
    avoided_until: Vec<Instant>,
    rng: Rng,
    shared: Arc<SharedState>,
    history: History,
}

impl Client {
    fn new(number: u64, apis: Vec<Api>, rng: Rng, shared: Arc<SharedState>) -> Self {
        let left_alone_until = vec![Instant::now(); apis.len()];
        Self { number, apis, avoided_until: left_alone_until, rng, shared, history: History::default() }
    }

    async fn run_operations(mut self) -> History {
        while !self.shared.is_stopped.load(Ordering::Relaxed) {
            let now = Instant::now();
            let willing: Vec<_> = (0..self.apis.len()).filter(|member| self.avoided_until[*member] <= now).collect();
            if willing.is_empty() {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
            let member = *self.rng.pick(&willing);
            let key = self.rng.index(self.shared.versions.len());
            let input = match self.rng.within(0..100) {
                0..60 => Input::Read,
                60..85 => Input::Write(self.shared.take_next_value()),
                _ => {
                    let expected = self.shared.versions[key].load(Ordering::Relaxed);
                    Input::Swap { expected, value: self.shared.take_next_value() }
                }
            };
            self.execute_operation(key, member, input).await;
        }
        self.history
    }

    fn may_be_leader(&self, member: usize) -> bool {
        let leader = *self.shared.leader.borrow();
        leader.is_none_or(|leader| leader == member)
    }

    async fn execute_operation(&mut self, key: usize, member: usize, input: Input) {
        let led = self.may_be_leader(member);
        let called = timestamp_since(self.shared.started_at);
        let timeout = RESPONSE_TIMEOUT + Duration::from_millis(200);
        let request = tokio::time::timeout(timeout, send_operation(&self.apis[member], key, input)).await;
        let answer = request.unwrap_or(OperationResult::Unknown);
        let at = timestamp_since(self.shared.started_at);
        if matches!(answer, OperationResult::Unknown | OperationResult::NotExecuted) {
            self.avoided_until[member] = Instant::now() + UNRESPONSIVE_MEMBER_BACKOFF;
        }
        let (outcome, revision) = match answer {
            OperationResult::Output(output, revision) => {
                if let Output::Seen { version, .. } | Output::Changed { version } = output {
                    self.shared.versions[key].fetch_max(version, Ordering::Relaxed);
                }
                self.shared.completed.fetch_add(1, Ordering::Relaxed);
                (Outcome::Answered { at, output }, revision)
            }
            OperationResult::NotExecuted | OperationResult::Unknown if input == Input::Read => {
                self.history.unanswered += 1;
                return;
            }
            OperationResult::NotExecuted => {
                self.history.refused += 1;
                return;
            }
            OperationResult::Unknown => (Outcome::Unknown, None),
            OperationResult::Unexpected(why) => {
                self.history.unexpected.push(why);
                return;
            }
        };
        let on_follower = !led && !self.may_be_leader(member);
        let operation = Operation { client: self.number, invoked_at: called, input, outcome };
        self.history.records.push(Record { key, on_follower, operation, revision });
    }
}

/// Result of an operation.
enum OperationResult {
    /// Response, with its revision.
    Output(Output, Option<u64>),
    /// The operation was not executed, and will not be.
    NotExecuted,
    /// The operation may or may not have been executed.
    Unknown,
    /// An error that the operation cannot cause.
    Unexpected(String),
}

async fn send_operation(api: &Api, key: usize, input: Input) -> OperationResult {
    match input {
        Input::Read => {
            let request = v1::GetVmRequest { name: vm_name(key), ..v1::GetVmRequest::default() };
            match api.send(request).await {
                Ok(answer) => parse_read_answer(&answer),
                Err(status) => classify_error(input, &status),
            }
        }
        Input::Write(value) => send_change(api, key, input, value, None).await,
        Input::Swap { expected, value } => send_change(api, key, input, value, Some(expected)).await,
    }
}

fn parse_read_answer(answer: &v1::VmAnswer) -> OperationResult {
    let Some(meta) = answer.vm.as_ref().and_then(|vm| vm.meta.as_ref()) else {
        return OperationResult::Unexpected("the response contains no VM".to_owned());
    };
    match meta.labels.get(REGISTER_LABEL).map(|text| text.parse()) {
        Some(Ok(value)) => {
            OperationResult::Output(Output::Seen { value, version: meta.revision }, Some(answer.revision))
        }
        other => OperationResult::Unexpected(format!("the register of {} has the invalid value {other:?}", meta.name)),
    }
}

async fn send_change(api: &Api, key: usize, input: Input, value: Value, expected: Option<Version>) -> OperationResult {
    let set = [(REGISTER_LABEL.to_owned(), value.to_string())].into();
    let mut request = request::update_labels(&vm_name(key), set, Vec::new());
    request.write.as_mut().expect("a change has write metadata").expected_revision = expected;
    match api.send(request).await {
        Ok(answer) => OperationResult::Output(Output::Changed { version: answer.revision }, Some(answer.revision)),
        Err(status) => classify_error(input, &status),
    }
}

fn classify_error(input: Input, status: &Status) -> OperationResult {
    match (error_code(status).as_str(), input) {
        ("BE-2003", Input::Swap { .. }) => OperationResult::Output(Output::Refused, None),
        // The only code with which a member guarantees that nothing was changed.
        ("BE-5001", _) => OperationResult::NotExecuted,
        // Other temporary errors of the cluster.
        (code, _) if code.starts_with("BE-50") => OperationResult::Unknown,
        (code, _) if code.starts_with("no code") => OperationResult::Unknown,
        (code, _) => OperationResult::Unexpected(format!("{input:?}: {code} {}", status.message())),
    }
}
