//! Observes all events, and reports violated Raft invariants immediately.
//!
//! | invariant | how it is checked |
//! |---|---|
//! | one leader per term | the leadership that members report, and the leaders in the votes on disk |
//! | log matching | the entries on all disks |
//! | state machine safety | each applied entry, with a digest of all before it, must match the first one applied at its index |
//! | leader completeness | the log of a leader contains what was applied before its term |
//! | no acknowledged change is lost, no rejected one is made | responses to clients are compared with what was applied |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use berth_raft::Entry;
use berth_raft::testing::{Ballot, StoredEntry};

use crate::machine::{REQUEST_BYTES, Request};

/// The first entry that any member applied at an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AppliedEntry {
    term: u64,
    value: u64,
    state_digest: u64,
}

/// The observations so far.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    applied: BTreeMap<u64, AppliedEntry>,
    /// Time at which each index was first applied.
    applied_at: BTreeMap<u64, u64>,
    leaders_by_term: BTreeMap<u64, u64>,
    acknowledged_values: BTreeMap<u64, u64>,
    rejected_values: BTreeSet<u64>,
    /// Number of faults by kind.
    pub(crate) fault_counts: BTreeMap<&'static str, u64>,
    /// The first violated invariant.
    pub(crate) violation: Option<String>,
    /// Simulated time in milliseconds.
    pub(crate) now_ms: u64,
    /// Number of events so far.
    pub(crate) event_count: u64,
    trace_digest: u64,
    is_verbose: bool,
}

/// The checker, shared by all parts of a simulation.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedChecker(Arc<Mutex<Checker>>);

impl SharedChecker {
    pub(crate) fn new(is_verbose: bool) -> Self {
        Self(Arc::new(Mutex::new(Checker { is_verbose, ..Checker::default() })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Checker> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Checker {
    /// Adds an event to the trace.
    #[expect(clippy::print_stdout, reason = "showing the trace is what the option is for")]
    pub(crate) fn record_event(&mut self, what: fmt::Arguments<'_>) {
        self.event_count += 1;
        let line = format!("{:>6} ms  {what}", self.now_ms);
        let mut hasher = DefaultHasher::new();
        (self.trace_digest, &line).hash(&mut hasher);
        self.trace_digest = hasher.finish();
        if self.is_verbose {
            println!("{line}");
        }
    }

    /// Digest of all events.
    pub(crate) fn trace_digest(&self) -> u64 {
        self.trace_digest
    }

    /// Records an active fault.
    pub(crate) fn record_fault(&mut self, kind: &'static str, what: fmt::Arguments<'_>) {
        *self.fault_counts.entry(kind).or_default() += 1;
        self.record_event(format_args!("{kind}: {what}"));
    }

    /// Records a violated invariant; only the first one is reported.
    pub(crate) fn record_violation(&mut self, invariant: &str, details: fmt::Arguments<'_>) {
        self.record_event(format_args!("VIOLATION of {invariant}: {details}"));
        let now = self.now_ms;
        self.violation.get_or_insert_with(|| format!("{invariant} is broken at {now} ms: {details}"));
    }

    /// Records an entry that a member applied after the entry at index `before`.
    pub(crate) fn record_applied(&mut self, member: u64, before: u64, entry: &Entry, digest: u64) {
        let Entry { index, term, ref payload } = *entry;
        if index <= before {
            self.record_violation(
                "state machine safety",
                format_args!("member {member} applied entry {index} after entry {before}"),
            );
        }
        let request = payload.as_ref().try_into().map(|bytes: &[u8; REQUEST_BYTES]| Request::decode(bytes));
        let value = match request {
            Ok(Request::Write { value, .. } | Request::CompareAndSwap { value, .. }) => value,
            Ok(Request::Read { .. }) | Err(_) => {
                return self.record_violation(
                    "integrity",
                    format_args!("member {member} applied an entry at {index} that no client proposed"),
                );
            }
        };
        let applied = AppliedEntry { term, value, state_digest: digest };
        match self.applied.get(&index) {
            None => {
                self.applied.insert(index, applied);
                self.applied_at.insert(index, self.now_ms);
                self.record_event(format_args!(
                    "member {member} is the first to apply entry {index} of term {term}: value {value}"
                ));
            }
            Some(first) if *first == applied => {}
            Some(&first) => self.record_violation(
                "state machine safety",
                format_args!("member {member} applied {applied:?} at {index}, but another member applied {first:?}"),
            ),
        }
        if self.rejected_values.contains(&value) {
            self.record_violation("refusal", format_args!("value {value} was rejected, but is applied at {index}"));
        }
    }

    /// Records that a member replaced its state at index `before` by a snapshot.
    pub(crate) fn record_snapshot_install(&mut self, member: u64, before: u64, index: u64, digest: u64) {
        if before > 0 {
            *self.fault_counts.entry("snapshot installed").or_default() += 1;
        }
        self.record_event(format_args!("member {member} installed the snapshot at {index}; its state was at {before}"));
        if index < before {
            self.record_violation(
                "state machine safety",
                format_args!("member {member} had applied {before} and was reset to a snapshot at {index}"),
            );
        }
        let existing = self.applied.get(&index).map(|applied| applied.state_digest);
        if index > 0 && existing != Some(digest) {
            self.record_violation(
                "state machine safety",
                format_args!(
                    "the snapshot at {index} of member {member} has digest {digest:x}, expected {existing:x?}"
                ),
            );
        }
    }

    /// Records a leader; `claim` is the source.
    pub(crate) fn record_leader(&mut self, member: u64, term: u64, claim: &str) {
        match self.leaders_by_term.insert(term, member) {
            None => self.record_event(format_args!("member {member} leads term {term}, according to {claim}")),
            Some(other) if other == member => {}
            Some(other) => self.record_violation(
                "election safety",
                format_args!(
                    "member {member} leads term {term}, according to {claim}, but member {other} also leads it"
                ),
            ),
        }
    }

    /// Records the vote on a member's disk.
    pub(crate) fn record_vote(&mut self, holder: u64, ballot: Ballot) {
        if ballot.committed {
            self.record_leader(
                ballot.voted_for,
                ballot.term,
                if ballot.voted_for == holder { "its ballot" } else { "another's ballot" },
            );
        }
    }

    /// Records an acknowledged change.
    pub(crate) fn record_acknowledged(&mut self, value: u64, version: u64) {
        self.acknowledged_values.insert(value, version);
        if self.applied.get(&version).is_none_or(|applied| applied.value != value) {
            self.record_violation(
                "honesty",
                format_args!("value {value} was acknowledged at {version}, but no member applied it there"),
            );
        }
    }

    /// Records a change that was rejected and must never be made.
    pub(crate) fn record_rejected(&mut self, value: u64) {
        self.rejected_values.insert(value);
        if self.applied.values().any(|applied| applied.value == value) {
            self.record_violation("refusal", format_args!("value {value} was rejected after it had been applied"));
        }
    }

    /// Compares the logs on all disks.
    pub(crate) fn compare_logs(&mut self, logs: &[(u64, Vec<StoredEntry>)]) {
        for (at, (one, left)) in logs.iter().enumerate() {
            for (other, right) in &logs[at + 1..] {
                let right: BTreeMap<u64, &StoredEntry> = right.iter().map(|entry| (entry.index, entry)).collect();
                // Compare backwards: below the last common entry, everything must match.
                let mut agreed = None;
                for own in left.iter().rev() {
                    let Some(theirs) = right.get(&own.index) else { continue };
                    if own.term == theirs.term {
                        agreed = agreed.or(Some(own.index));
                    }
                    if agreed.is_some() && **theirs != *own {
                        self.record_violation(
                            "log matching",
                            format_args!(
                                "members {one} and {other} agree at {agreed:?}, but before that have {own:?} and {theirs:?}"
                            ),
                        );
                    }
                }
            }
        }
    }

    /// Checks that the log of an established leader contains what was applied in earlier terms.
    pub(crate) fn check_leader_completeness(&mut self, member: u64, term: u64, since: u64, log: &[StoredEntry]) {
        let differing = log.iter().find(|entry| {
            let applied = self.applied.get(&entry.index);
            // An entry of an earlier term may be committed by a later leader, after this one.
            let was_before = self.applied_at.get(&entry.index).is_some_and(|at| *at < since);
            was_before && applied.is_some_and(|applied| applied.term < term && applied.term != entry.term)
        });
        if let Some(entry) = differing.copied() {
            self.record_violation(
                "leader completeness",
                format_args!("the leader {member} of term {term} has {entry:?}, but another entry was applied there before its term"),
            );
        }
    }

    /// Final check, after all members have applied everything up to `index`: no acknowledged change may be missing.
    pub(crate) fn check_final_state(&mut self, index: u64) {
        let lost: Vec<_> = self
            .acknowledged_values
            .iter()
            .filter(|&(value, version)| {
                *version > index || self.applied.get(version).is_none_or(|applied| applied.value != *value)
            })
            .map(|(value, _)| *value)
            .collect();
        if !lost.is_empty() {
            self.record_violation(
                "durability",
                format_args!("acknowledged values are missing in the final state at {index}: {lost:?}"),
            );
        }
    }

    /// Digest of the state at an index.
    pub(crate) fn digest_at(&self, index: u64) -> Option<u64> {
        self.applied.get(&index).map(|applied| applied.state_digest)
    }
}
