//! A register that assigns a version to each change, such as the label of an object with its revision.
//!
//! Each value is written at most once, so a read value identifies its write. This makes unknown outcomes cheap: a write
//! whose value was read has happened before that read completed; one that was never read can only have caused swaps to
//! fail that expected another version. [`resolve_unknown_outcomes`] uses this to simplify a history.

use std::collections::HashMap;

use crate::history::{Operation, Outcome, Timestamp};
use crate::model::Model;

/// A value, which is written at most once in a history. The initial value is 0.
pub type Value = u64;
/// Assigned to each change; always increases.
pub type Version = u64;

/// Replaces the value of every write with unknown outcome that was never read.
const NEVER_READ_VALUE: Value = Value::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// Returns value and version.
    Read,
    /// Sets the value, whatever the version is.
    Write(Value),
    /// Sets the value if the register has the expected version.
    Swap { expected: Version, value: Value },
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Output {
    /// The result of a read.
    Seen {
        value: Value,
        /// Version of the change that wrote it.
        version: Version,
    },
    /// The write or swap was executed.
    Changed {
        /// The version that was assigned.
        version: Version,
    },
    /// The swap failed, because the register has another version.
    Refused,
}

/// The state of the register.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RegisterState {
    value: Value,
    /// `None` after a write with unknown outcome.
    version: Option<Version>,
    /// The last known version: all later ones are higher.
    last_known_version: Version,
}

/// The model of the register. Its initial value is 0 at version 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Register;

/// An operation on a register.
pub type RegisterOperation = Operation<Input, Output>;

impl RegisterState {
    fn may_have_version(&self, version: Version) -> bool {
        self.version.map_or(version > self.last_known_version, |current| current == version)
    }
}

impl Model for Register {
    type Input = Input;
    type Output = Output;
    type State = RegisterState;

    fn initial(&self) -> RegisterState {
        RegisterState { value: 0, version: Some(0), last_known_version: 0 }
    }

    fn apply(&self, state: &RegisterState, input: &Input, output: Option<&Output>) -> Option<RegisterState> {
        let state_with = |value, version: Version| {
            Some(RegisterState { value, version: Some(version), last_known_version: version })
        };
        match (*input, output.copied()) {
            (Input::Read, Some(Output::Seen { value, version })) => {
                if state.value == value && state.may_have_version(version) { state_with(value, version) } else { None }
            }
            (Input::Write(value), Some(Output::Changed { version })) => {
                if version > state.last_known_version {
                    state_with(value, version)
                } else {
                    None
                }
            }
            (Input::Swap { expected, value }, Some(Output::Changed { version })) => {
                if state.may_have_version(expected) && version > expected { state_with(value, version) } else { None }
            }
            (Input::Swap { expected, .. }, Some(Output::Refused)) => {
                (state.version != Some(expected)).then_some(*state)
            }
            (Input::Write(value), None) => Some(RegisterState { value, version: None, ..*state }),
            (Input::Swap { expected, value }, None) => state.may_have_version(expected).then_some(RegisterState {
                value,
                version: None,
                last_known_version: expected,
            }),
            (Input::Read, None) => Some(*state),
            // The response does not match the request.
            (Input::Read, Some(Output::Changed { .. } | Output::Refused))
            | (Input::Write(_), Some(Output::Seen { .. } | Output::Refused))
            | (Input::Swap { .. }, Some(Output::Seen { .. })) => None,
        }
    }

    fn is_lost(&self, state: &RegisterState, input: &Input, output: Option<&Output>) -> bool {
        match (*input, output.copied()) {
            (Input::Read, Some(Output::Seen { version, .. })) => version < state.last_known_version,
            (Input::Write(_), Some(Output::Changed { version })) => version <= state.last_known_version,
            (Input::Swap { expected, .. }, Some(Output::Changed { .. }) | None) => expected < state.last_known_version,
            _ => false,
        }
    }

    fn class(&self, input: &Input) -> Option<u64> {
        match *input {
            Input::Write(NEVER_READ_VALUE) => Some(0),
            // Of several swaps that expect the same version, at most one can succeed.
            Input::Swap { expected, value: NEVER_READ_VALUE } => Some(expected.saturating_add(1)),
            Input::Read | Input::Write(_) | Input::Swap { .. } => None,
        }
    }
}

/// Simplifies a history by using later reads to determine unknown outcomes.
///
/// The result is linearizable if and only if the original is, provided that no value is written twice.
pub fn resolve_unknown_outcomes(history: &[RegisterOperation]) -> Vec<RegisterOperation> {
    // The first response that contains each value.
    let mut observed: HashMap<Value, (Timestamp, Version)> = HashMap::new();
    for operation in history {
        if let Some((at, Output::Seen { value, version })) = operation.answer() {
            let first = observed.entry(*value).or_insert((at, *version));
            *first = (*first).min((at, *version));
        }
    }
    let prepare = |operation: &RegisterOperation| {
        let mut operation = operation.clone();
        if operation.outcome != Outcome::Unknown {
            return Some(operation);
        }
        let (Input::Write(value) | Input::Swap { value, .. }) = &mut operation.input else {
            // A read without a response gives no information.
            return None;
        };
        match observed.get(value) {
            Some((at, version)) if operation.invoked_at <= *at => {
                operation.outcome = Outcome::Answered { at: *at, output: Output::Changed { version: *version } };
            }
            // The value was read before the write was called: the search reports this as a violation.
            Some(_) => {}
            None => *value = NEVER_READ_VALUE,
        }
        Some(operation)
    };
    history.iter().filter_map(prepare).collect()
}

#[cfg(test)]
mod tests;
