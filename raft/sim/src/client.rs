//! Clients that send requests to random members and record the responses, to check them later.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use berth_linearizability::register::{Input, Output, Register, RegisterOperation, resolve_unknown_outcomes};
use berth_linearizability::{CheckResult, Limits, Outcome, check};
use berth_rng::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use crate::checker::SharedChecker;
use crate::machine::{REPLY_BYTES, Reply, Request};
use crate::member::CLIENT_PORT;
use crate::plan::Plan;
use crate::roster::Roster;

/// Timeout for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Search limits for the history of one register.
const SEARCH_LIMITS: Limits = Limits { steps: 20_000_000, time: Duration::from_secs(30) };

/// The recorded operations of all clients.
#[derive(Default)]
pub(crate) struct History {
    /// Last timestamp. Each client event has its own; all clients run on one host, so their order is the order in time.
    last_timestamp: Cell<u64>,
    /// Last written value; each value is written only once.
    last_value: Cell<u64>,
    operations: RefCell<BTreeMap<u8, Vec<RegisterOperation>>>,
}

impl History {
    fn next_timestamp(&self, checker: &SharedChecker) -> u64 {
        let now = checker.lock().now_ms * 1_000_000;
        self.last_timestamp.update(|moment| now.max(moment + 1));
        self.last_timestamp.get()
    }

    fn next_value(&self) -> u64 {
        self.last_value.update(|value| value + 1);
        self.last_value.get()
    }

    /// Number of operations that succeeded or may have been executed.
    pub(crate) fn len(&self) -> usize {
        self.operations.borrow().values().map(Vec::len).sum()
    }

    /// Returns an error if the history is not linearizable.
    pub(crate) fn check_linearizability(&self) -> Option<String> {
        let result = |(key, operations): (&u8, &Vec<RegisterOperation>)| match check(
            &Register,
            &resolve_unknown_outcomes(operations),
            SEARCH_LIMITS,
        ) {
            CheckResult::Linearizable => None,
            CheckResult::Violation(violation) => {
                Some(format!("linearizability is broken at register {key}: {violation}"))
            }
            CheckResult::Undecided { explained_responses: explained, steps } => Some(format!(
                "linearizability of register {key} is undecided: {explained} responses checked in {steps} steps"
            )),
        };
        self.operations.borrow().iter().find_map(result)
    }
}

pub(crate) struct Client {
    id: u64,
    roster: Rc<Roster>,
    key_count: u8,
    think_time: std::ops::Range<u64>,
    rng: Rng,
    history: Rc<History>,
    checker: SharedChecker,
    /// Last version that it saw, by key.
    last_versions: BTreeMap<u8, u64>,
}

impl Client {
    pub(crate) fn new(
        id: u64,
        plan: &mut Plan,
        history: &Rc<History>,
        roster: &Rc<Roster>,
        checker: &SharedChecker,
    ) -> Self {
        Self {
            id,
            roster: Rc::clone(roster),
            key_count: plan.key_count,
            think_time: plan.think_time.clone(),
            rng: plan.rng.fork(),
            history: Rc::clone(history),
            checker: checker.clone(),
            last_versions: BTreeMap::new(),
        }
    }

    /// Sends requests until `is_over` is set.
    pub(crate) async fn run(mut self, is_over: Rc<Cell<bool>>) {
        let mut member = self.pick_member();
        while !is_over.get() {
            sleep(Duration::from_millis(self.rng.within(self.think_time.clone()))).await;
            if self.rng.chance(30) {
                member = self.pick_member();
            }
            let request = self.random_request();
            if self.send_request(member, request).await.is_none() {
                member = self.pick_member();
            }
        }
    }

    /// Any host, whether it still runs a member or not.
    fn pick_member(&mut self) -> u64 {
        self.rng.within(1..self.roster.last_host_number() + 1)
    }

    fn random_request(&mut self) -> Request {
        let key = u8::try_from(self.rng.within(0..u64::from(self.key_count))).expect("there are few keys");
        match self.rng.within(0..100) {
            0..35 => Request::Write { key, value: self.history.next_value() },
            35..60 => {
                let expected = self.last_versions.get(&key).copied().unwrap_or_default();
                Request::CompareAndSwap { key, value: self.history.next_value(), expected }
            }
            60..80 => Request::Read { key, by_lease: false },
            _ => Request::Read { key, by_lease: true },
        }
    }

    /// Sends one request to one member and records the result; `None` if there was no conclusive response.
    pub(crate) async fn send_request(&mut self, member: u64, request: Request) -> Option<Reply> {
        let invoked_at = self.history.next_timestamp(&self.checker);
        let reply = call_member(member, request).await;
        let at = self.history.next_timestamp(&self.checker);
        let id = self.id;
        self.checker.lock().record_event(format_args!("client {id} sent {request:?} to member {member}: {reply:?}"));
        let (key, input, value) = match request {
            Request::Write { key, value } => (key, Input::Write(value), Some(value)),
            Request::CompareAndSwap { key, value, expected } => (key, Input::Swap { expected, value }, Some(value)),
            Request::Read { key, .. } => (key, Input::Read, None),
        };
        let output = match (reply, value) {
            (Reply::Changed { version }, Some(value)) => {
                self.last_versions.insert(key, version);
                self.checker.lock().record_acknowledged(value, version);
                Some(Output::Changed { version })
            }
            (Reply::Value { value, version }, None) => {
                self.last_versions.insert(key, version);
                Some(Output::Seen { value, version })
            }
            (Reply::Mismatch, Some(_)) => Some(Output::Refused),
            (Reply::Refused, value) => {
                // The request was not executed; the checker verifies that it never is.
                if let Some(value) = value {
                    self.checker.lock().record_rejected(value);
                }
                return None;
            }
            (Reply::Unknown, Some(_)) => None,
            (Reply::Unknown, None) => return None,
            (Reply::Changed { .. } | Reply::Mismatch, None) | (Reply::Value { .. }, Some(_)) => {
                self.checker
                    .lock()
                    .record_violation("honesty", format_args!("{request:?} was answered with {reply:?}"));
                return None;
            }
        };
        let outcome = output.map_or(Outcome::Unknown, |output| Outcome::Answered { at, output });
        let operation = RegisterOperation { client: id, invoked_at, input, outcome };
        self.history.operations.borrow_mut().entry(key).or_default().push(operation);
        output.map(|_| reply)
    }

    /// A write with a unique value, to test whether the cluster responds.
    pub(crate) fn probe_request(&self) -> Request {
        Request::Write { key: 0, value: self.history.next_value() }
    }
}

/// Sends one request on a new connection.
async fn call_member(member: u64, request: Request) -> Reply {
    let connecting = TcpStream::connect(format!("member-{member}:{CLIENT_PORT}"));
    let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, connecting).await else { return Reply::Refused };
    let request_task = async {
        stream.write_all(&request.encode()).await?;
        let mut bytes = [0; REPLY_BYTES];
        stream.read_exact(&mut bytes).await?;
        Ok::<_, std::io::Error>(Reply::decode(&bytes))
    };
    match timeout(RESPONSE_TIMEOUT, request_task).await {
        Ok(Ok(Some(reply))) => reply,
        Ok(Ok(None) | Err(_)) | Err(_) => Reply::Unknown,
    }
}
