//! Checks the results of a run and reports them.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::time::{Duration, Instant};

use berth_linearizability::register::{Input, Output, Register, RegisterOperation, resolve_unknown_outcomes};
use berth_linearizability::{CheckResult, Limits, Outcome, Timestamp, check_keys};

use super::Plan;
use super::leaders::LeadersByTerm;
use super::load::{History, Record};
use super::nemesis::{FaultKind, FaultWindow};

/// A change of leader up to this time after the recovery is still attributed to the fault.
const LEADER_CHANGE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Statistics of one kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FaultStats {
    /// How often it was injected and had an effect.
    pub times: usize,
    /// Operations that completed during these faults.
    pub operations: usize,
}

/// Results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// Seed of the plan.
    pub seed: u64,
    /// Time from the first operation to the last.
    pub took: Duration,
    /// Operations with a response.
    pub completed: usize,
    /// Changes with an unknown outcome.
    pub unknown: usize,
    /// Completed reads on followers.
    pub follower_reads: usize,
    pub keys: usize,
    /// Statistics of each kind of fault in the plan.
    pub fault_stats: BTreeMap<FaultKind, FaultStats>,
    /// Keys whose history is not linearizable, with the first response that does not fit.
    pub not_linearizable: Vec<String>,
    /// Errors other than violations of linearizability.
    pub other_errors: Vec<String>,
    /// Members that did not recover by themselves.
    pub manual_recoveries: Vec<String>,
    /// Number of changes of the leader.
    pub leader_changes: usize,
    /// Changes of the leader that no fault explains.
    pub unexplained_leader_changes: Vec<String>,
    /// Time that the linearizability check took.
    pub check_duration: Duration,
    operation_counts: BTreeMap<&'static str, usize>,
}

/// Minimum percentage of operations that must be reads on followers.
const FOLLOWER_READS_PERCENT: usize = 30;

impl Report {
    /// All reasons for which a run of this plan has failed.
    pub fn failures(&self, plan: &Plan) -> Vec<String> {
        let mut failures = self.not_linearizable.clone();
        failures.extend(self.other_errors.iter().cloned());
        failures.extend(self.manual_recoveries.iter().cloned());
        failures.extend(
            self.unexplained_leader_changes.iter().map(|change| format!("change of leader without a fault: {change}")),
        );
        if self.completed < plan.min_operations {
            failures.push(format!(
                "{} operations were completed, but {} are required",
                self.completed, plan.min_operations
            ));
        }
        if self.follower_reads * 100 < self.completed * FOLLOWER_READS_PERCENT {
            let (reads, all) = (self.follower_reads, self.completed);
            failures.push(format!("only {reads} of {all} operations are reads on followers"));
        }
        for (kind, fired) in &self.fault_stats {
            if fired.times == 0 || fired.operations == 0 {
                failures.push(format!(
                    "{kind}: injected {} times, with {} operations during the fault",
                    fired.times, fired.operations
                ));
            }
        }
        failures
    }

    /// # Panics
    /// When the run has failed, with all reasons.
    pub fn assert_no_failures(&self, plan: &Plan) {
        let failures = self.failures(plan);
        assert!(failures.is_empty(), "seed {}: {}\n\n{self}", self.seed, failures.join("\n"));
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, completed, unknown, keys, check_duration: searched, leader_changes, .. } = self;
        let seconds = self.took.as_secs_f32();
        writeln!(
            f,
            "seed {seed}: {completed} operations on {keys} keys in {seconds:.0} s, {unknown} with unknown outcome"
        )?;
        let counts: Vec<_> = self.operation_counts.iter().map(|(what, count)| format!("{count} {what}")).collect();
        writeln!(f, "  {}", counts.join(", "))?;
        let share = self.follower_reads * 100 / completed.max(&1);
        writeln!(f, "  {} reads on followers ({share} %)", self.follower_reads)?;
        for (kind, FaultStats { times, operations }) in &self.fault_stats {
            writeln!(f, "  {kind:<17}  injected {times:>3} times, {operations:>6} operations during it")?;
        }
        for helped in &self.manual_recoveries {
            writeln!(f, "  recovered only with help: {helped}")?;
        }
        let (anomalies, unprovoked) =
            (self.not_linearizable.len() + self.other_errors.len(), self.unexplained_leader_changes.len());
        writeln!(f, "  {leader_changes} changes of leader, {unprovoked} without a fault")?;
        write!(f, "  {anomalies} anomalies; the check took {:.1} s", searched.as_secs_f32())
    }
}

pub(super) fn check_history(plan: &Plan, windows: &[FaultWindow], history: History, terms: &LeadersByTerm) -> Report {
    let History { records, refused, unanswered, unexpected } = history;
    let answered: Vec<&Record> = records.iter().filter(|record| record.answered_at().is_some()).collect();
    let mut fired: BTreeMap<FaultKind, FaultStats> =
        plan.kinds.iter().map(|kind| (*kind, FaultStats::default())).collect();
    for window in windows.iter().filter(|window| window.no_effect_reason.is_none()) {
        let inside = |record: &&&Record| {
            record.answered_at().is_some_and(|at| (window.started_at..=window.ended_at).contains(&at))
        };
        let of_kind = fired.entry(window.kind).or_default();
        of_kind.times += 1;
        of_kind.operations += answered.iter().filter(inside).count();
    }
    let mut wrong = unexpected;
    let helped = windows.iter().filter_map(|window| {
        let FaultWindow { kind, details: what, manual_recovery: helped, .. } = window;
        helped.as_ref().map(|helped| format!("{kind} ({what}): {helped}"))
    });
    let helped: Vec<_> = helped.collect();
    wrong.extend(find_revision_order_errors(&records));
    wrong.extend(find_lost_changes(&records, plan.keys));

    let started = Instant::now();
    let mut by_key: BTreeMap<usize, Vec<RegisterOperation>> = BTreeMap::new();
    for record in &records {
        by_key.entry(record.key).or_default().push(record.operation.clone());
    }
    let by_key: BTreeMap<usize, Vec<_>> =
        by_key.into_iter().map(|(key, all)| (key, resolve_unknown_outcomes(&all))).collect();
    let histories = by_key.iter().map(|(key, history)| (*key, &history[..]));
    let not_linearizable = check_keys(histories, &Register, Limits::default())
        .into_iter()
        .map(|(key, result)| match result {
            CheckResult::Violation(violation) => format!("key {key} is not linearizable: {violation}"),
            CheckResult::Undecided { explained_responses: explained, steps } => {
                format!("key {key}: undecided after {explained} responses and {steps} steps")
            }
            CheckResult::Linearizable => unreachable!("check_keys returns only failures"),
        })
        .collect();
    let searched = started.elapsed();

    let unprovoked = unexplained_leader_changes(windows, terms);
    let is = |record: &&&Record, expected: fn(&Input, &Output) -> bool| match &record.operation.outcome {
        Outcome::Answered { output, .. } => expected(&record.operation.input, output),
        Outcome::Unknown => false,
    };
    let count = |expected: fn(&Input, &Output) -> bool| answered.iter().filter(|record| is(record, expected)).count();
    let is_read = |input: &Input, _: &Output| *input == Input::Read;
    let counts = BTreeMap::from([
        ("reads", count(is_read)),
        ("writes", count(|input, _| matches!(input, Input::Write(_)))),
        ("swaps", count(|input, output| matches!(input, Input::Swap { .. }) && *output != Output::Refused)),
        ("rejected swaps", count(|_, output| *output == Output::Refused)),
        ("changes rejected without a leader", refused),
        ("reads without a response", unanswered),
    ]);
    Report {
        seed: plan.seed,
        took: Duration::from_nanos(records.iter().filter_map(Record::answered_at).max().unwrap_or_default()),
        completed: answered.len(),
        unknown: records.len() - answered.len(),
        follower_reads: answered.iter().filter(|record| record.on_follower && is(record, is_read)).count(),
        keys: plan.keys,
        fault_stats: fired,
        not_linearizable,
        other_errors: wrong,
        manual_recoveries: helped,
        leader_changes: terms.len().saturating_sub(1),
        unexplained_leader_changes: unprovoked,
        check_duration: searched,
        operation_counts: counts,
    }
}

/// Changes of the leader that no fault explains.
fn unexplained_leader_changes(windows: &[FaultWindow], terms: &LeadersByTerm) -> Vec<String> {
    let aftermath = u64::try_from(LEADER_CHANGE_GRACE_PERIOD.as_nanos()).expect("it is one second");
    let changes = terms.iter().skip(1);
    let provoked = |at: Timestamp| {
        windows.iter().any(|window| window.started_at <= at && at <= window.recovered_at.saturating_add(aftermath))
    };
    let alone = changes.filter(|(_, (_, at))| !provoked(*at));
    alone.map(|(term, (leader, at))| format!("{leader} in term {term} at {} ms", at / 1_000_000)).collect()
}

/// Responses that contradict the order of revisions, which is the same for the whole cluster: a request sent after a
/// response gets at least the same revision, a change gets a higher one, and no two changes have the same revision.
/// This finds errors across keys, which the linearizability check does not.
fn find_revision_order_errors(records: &[Record]) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut drawn: HashMap<u64, &Record> = HashMap::new();
    // Time, whether it is a response, and index of the record. Requests sort before responses of the same time.
    let mut events: Vec<(Timestamp, bool, usize)> = Vec::new();
    for (place, record) in records.iter().enumerate() {
        let (Some(at), Some(revision)) = (record.answered_at(), record.revision) else { continue };
        events.extend([(record.operation.invoked_at, false, place), (at, true, place)]);
        if record.operation.input != Input::Read
            && let Some(other) = drawn.insert(revision, record)
        {
            wrong.push(format!(
                "two changes have revision {revision}: {:?} and {:?}",
                other.operation, record.operation
            ));
        }
    }
    events.sort_unstable();
    let mut highest = 0;
    let mut at_least = vec![0; records.len()];
    for (_, is_answer, place) in events {
        let revision = records[place].revision.unwrap_or_default();
        if !is_answer {
            at_least[place] = highest;
            continue;
        }
        let is_change = records[place].operation.input != Input::Read;
        let lowest = at_least[place] + u64::from(is_change);
        if revision < lowest {
            wrong.push(format!(
                "a response has revision {revision}, although revision {} was known before the request: {:?}",
                at_least[place], records[place].operation
            ));
        }
        highest = highest.max(revision);
    }
    wrong.truncate(MAX_LISTED);
    wrong
}

/// Maximum number of errors of one kind in a report.
const MAX_LISTED: usize = 5;

/// Acknowledged changes that the last reads do not reflect: the final value of each register must have been written by
/// a client, and no acknowledged change may be newer.
fn find_lost_changes(records: &[Record], keys: usize) -> Vec<String> {
    let mut wrong = Vec::new();
    for key in 0..keys {
        let of_key = || records.iter().filter(move |record| record.key == key);
        let last =
            of_key().filter(|record| record.operation.input == Input::Read).max_by_key(|record| record.answered_at());
        let Some(Outcome::Answered { output: Output::Seen { value, version }, .. }) =
            last.map(|record| &record.operation.outcome)
        else {
            wrong.push(format!("key {key} was not read at the end"));
            continue;
        };
        let mut has_writer = false;
        for record in of_key() {
            let (Input::Write(written) | Input::Swap { value: written, .. }) = record.operation.input else { continue };
            let drew = match &record.operation.outcome {
                Outcome::Answered { output: Output::Changed { version }, .. } => Some(*version),
                Outcome::Answered { .. } => continue,
                Outcome::Unknown => None,
            };
            has_writer |= written == *value && drew.is_none_or(|drew| drew == *version);
            if drew.is_some_and(|drew| drew > *version) {
                wrong.push(format!(
                    "key {key} has value {value} of revision {version}, although {written} was acknowledged at {drew:?}"
                ));
            }
        }
        if !has_writer {
            wrong.push(format!("key {key} has value {value} of revision {version}, which no client wrote"));
        }
    }
    wrong.truncate(MAX_LISTED);
    wrong
}

#[cfg(test)]
mod tests;
