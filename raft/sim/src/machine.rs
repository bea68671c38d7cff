//! The replicated state of the simulation: a few registers, and a digest of all applied entries.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{Read, Write};
use std::sync::{Arc, Mutex, PoisonError};

use berth_raft::{BoxError, Bytes, Entry, StateMachine};
use serde::{Deserialize, Serialize};

use crate::checker::SharedChecker;

/// A client request; changes are written to the log unmodified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// Sets the register unconditionally.
    Write { key: u8, value: u64 },
    /// Sets the register if it still has the expected version.
    CompareAndSwap { key: u8, value: u64, expected: u64 },
    /// Reads the register, with a read index or a lease read.
    Read { key: u8, by_lease: bool },
}

/// The response of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The change was made with this version.
    Changed { version: u64 },
    /// The change was not made, because the register has another version.
    Mismatch,
    /// The value and version of the register.
    Value { value: u64, version: u64 },
    /// The request was not executed and never will be.
    Refused,
    /// The outcome is unknown.
    Unknown,
}

/// Size of a request in bytes.
pub(crate) const REQUEST_BYTES: usize = 18;
/// Size of a reply in bytes.
pub(crate) const REPLY_BYTES: usize = 17;

fn decode_u64(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().expect("eight bytes are given"))
}

impl Request {
    pub(crate) fn encode(self) -> [u8; REQUEST_BYTES] {
        let (tag, key, first, second) = match self {
            Self::Write { key, value } => (0, key, value, 0),
            Self::CompareAndSwap { key, value, expected } => (1, key, value, expected),
            Self::Read { key, by_lease } => (2 + u8::from(by_lease), key, 0, 0),
        };
        let mut bytes = [0; REQUEST_BYTES];
        bytes[0] = tag;
        bytes[1] = key;
        bytes[2..10].copy_from_slice(&first.to_le_bytes());
        bytes[10..].copy_from_slice(&second.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; REQUEST_BYTES]) -> Self {
        let (key, value, expected) = (bytes[1], decode_u64(&bytes[2..10]), decode_u64(&bytes[10..]));
        match bytes[0] {
            0 => Self::Write { key, value },
            1 => Self::CompareAndSwap { key, value, expected },
            tag => Self::Read { key, by_lease: tag == 3 },
        }
    }
}

impl Reply {
    pub(crate) fn encode(self) -> [u8; REPLY_BYTES] {
        let (tag, first, second) = match self {
            Self::Changed { version } => (0, version, 0),
            Self::Mismatch => (1, 0, 0),
            Self::Value { value, version } => (2, value, version),
            Self::Refused => (3, 0, 0),
            Self::Unknown => (4, 0, 0),
        };
        let mut bytes = [0; REPLY_BYTES];
        bytes[0] = tag;
        bytes[1..9].copy_from_slice(&first.to_le_bytes());
        bytes[9..].copy_from_slice(&second.to_le_bytes());
        bytes
    }

    /// `None` if the bytes are not a valid reply.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; REPLY_BYTES] = bytes.try_into().ok()?;
        let (first, second) = (decode_u64(&bytes[1..9]), decode_u64(&bytes[9..]));
        Some(match bytes[0] {
            0 => Self::Changed { version: first },
            1 => Self::Mismatch,
            2 => Self::Value { value: first, version: second },
            3 => Self::Refused,
            4 => Self::Unknown,
            _ => return None,
        })
    }
}

/// The replicated state. The version of a register is the index of the entry that wrote it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct State {
    registers: BTreeMap<u8, (u64, u64)>,
    /// Index of the last applied entry.
    pub(crate) index: u64,
    /// Digest of all entries up to that one, in order.
    pub(crate) digest: u64,
}

impl State {
    /// Returns value and version.
    pub(crate) fn read(&self, key: u8) -> (u64, u64) {
        self.registers.get(&key).copied().unwrap_or_default()
    }

    fn apply(&mut self, entry: &Entry) -> Reply {
        let mut hasher = DefaultHasher::new();
        (self.digest, entry.index, entry.term, &entry.payload).hash(&mut hasher);
        (self.index, self.digest) = (entry.index, hasher.finish());
        let bytes = entry.payload.as_ref().try_into().expect("only requests are proposed");
        match Request::decode(bytes) {
            Request::CompareAndSwap { key, expected, .. } if self.read(key).1 != expected => Reply::Mismatch,
            Request::Write { key, value } | Request::CompareAndSwap { key, value, .. } => {
                self.registers.insert(key, (value, entry.index));
                Reply::Changed { version: entry.index }
            }
            Request::Read { .. } => panic!("a read was proposed"),
        }
    }
}

/// The state machine of one running member, shared with its readers and the checker.
#[derive(Clone)]
pub(crate) struct Registers {
    member: u64,
    state: Arc<Mutex<Arc<State>>>,
    checker: SharedChecker,
}

impl Registers {
    pub(crate) fn new(member: u64, checker: SharedChecker) -> Self {
        Self { member, state: Arc::default(), checker }
    }

    /// The state after the last applied entry.
    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn publish(&self, state: Arc<State>) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = state;
    }
}

impl StateMachine for Registers {
    type Snapshot = Arc<State>;

    fn apply(&mut self, entries: &[Entry]) -> Vec<Bytes> {
        let mut state = State::clone(&self.state());
        let mut checker = self.checker.lock();
        let mut answers = Vec::with_capacity(entries.len());
        for entry in entries {
            let before = state.index;
            let reply = state.apply(entry);
            checker.record_applied(self.member, before, entry, state.digest);
            answers.push(Bytes::copy_from_slice(&reply.encode()));
        }
        drop(checker);
        self.publish(Arc::new(state));
        answers
    }

    fn snapshot(&self) -> Self::Snapshot {
        self.state()
    }

    fn write(snapshot: &Self::Snapshot, out: &mut dyn Write) -> Result<(), BoxError> {
        Ok(serde_json::to_writer(out, snapshot.as_ref())?)
    }

    fn restore(&mut self, from: &mut dyn Read) -> Result<(), BoxError> {
        let state: State = serde_json::from_reader(from)?;
        self.checker.lock().record_snapshot_install(self.member, self.state().index, state.index, state.digest);
        self.publish(Arc::new(state));
        Ok(())
    }
}
