//! Runs many histories on several threads.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::history::{self, Outcome, Scope, Variant};
use crate::tally::{EventCounts, EventGroup};

/// Number of failures after which no further history is started. With an injected bug, one is enough.
const MAX_FAILURES: usize = 3;
/// Number of histories in which every expected kind of event must occur.
pub const MIN_HISTORIES_FOR_COVERAGE: u64 = 5000;

#[derive(Clone, Copy, Debug)]
pub struct RunArgs {
    /// First seed; the others follow it.
    pub first_seed: u64,
    pub histories: u64,
    pub jobs: usize,
    pub variant: Variant,
}

/// Results of all histories.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub histories: u64,
    /// Number of events in all histories.
    pub events: u64,
    /// Total duration in milliseconds of virtual time.
    pub virtual_millis: u64,
    /// Longest time from the end of the faults until convergence, in milliseconds of virtual time.
    pub max_convergence_ms: u64,
    /// How often each kind of event occurred.
    pub event_counts: EventCounts,
    pub failures: Vec<Outcome>,
    /// Real duration of the run.
    pub took: Duration,
}

impl Summary {
    fn add(&mut self, outcome: Outcome) {
        self.histories += 1;
        self.events += outcome.events;
        self.virtual_millis += outcome.lasted;
        self.max_convergence_ms = self.max_convergence_ms.max(outcome.converged_after.unwrap_or(0));
        self.event_counts.add(&outcome.event_counts);
        if outcome.failure.is_some() {
            self.failures.push(outcome);
        }
    }

    /// Everything that makes the run fail: failed histories, and expected events that never occurred.
    pub fn problems(&self, variant: Variant) -> Vec<String> {
        let mut problems: Vec<_> = self
            .failures
            .iter()
            .map(|outcome| {
                let failure = outcome.failure.as_deref().unwrap_or("unknown reason");
                format!("seed {} FAILED: {failure}\nreplay: {}", outcome.seed, replay_command(outcome.seed, variant))
            })
            .collect();
        let missing = self.event_counts.missing(variant.scope);
        if problems.is_empty()
            && variant.injected_bug.is_none()
            && self.histories >= MIN_HISTORIES_FOR_COVERAGE
            && !missing.is_empty()
        {
            problems
                .push(format!("these events never occurred, so this run does not test them: {}", missing.join(", ")));
        }
        problems
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { histories, events, virtual_millis, max_convergence_ms, event_counts, failures, took } = self;
        let hours = virtual_millis / 3_600_000;
        writeln!(
            f,
            "{histories} histories in {:.1} s, {} failed: {events} events in {hours} virtual hours, {} faults, \
             converged at most {} virtual s after the last fault",
            took.as_secs_f64(),
            failures.len(),
            event_counts.sum(EventGroup::Fault),
            max_convergence_ms.div_ceil(1000)
        )?;
        event_counts.fmt(f)
    }
}

/// The command that replays a seed.
pub fn replay_command(seed: u64, variant: Variant) -> String {
    use clap::ValueEnum;
    let bug = variant.injected_bug.and_then(|bug| bug.to_possible_value());
    let injected_bug = bug.map_or_default(|bug| format!(" --plant {}", bug.get_name()));
    let scope = variant.scope.to_possible_value().filter(|_| variant.scope != Scope::default());
    let scope = scope.map_or_default(|scope| format!(" --scope {}", scope.get_name()));
    format!("./x sim replay --seed {seed}{scope}{injected_bug} -v")
}

/// Runs one history. A panic counts as its failure.
pub fn run_history(seed: u64, variant: Variant, is_verbose: bool) -> Outcome {
    catch_unwind(AssertUnwindSafe(|| history::run(seed, variant, is_verbose))).unwrap_or_else(|_| Outcome {
        guest_changes: Vec::new(),
        seed,
        events: 0,
        lasted: 0,
        converged_after: None,
        trace_digest: 0,
        event_counts: EventCounts::default(),
        failure: Some("panic; see the output above".to_owned()),
    })
}

pub fn run(args: RunArgs) -> Summary {
    let started = Instant::now();
    let max_failures = if args.variant.injected_bug.is_some() { 1 } else { MAX_FAILURES };
    let work = Mutex::new((args.first_seed, Summary::default()));
    let until = args.first_seed.saturating_add(args.histories);
    std::thread::scope(|scope| {
        for _ in 0..args.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = {
                        let mut work = work.lock().unwrap_or_else(PoisonError::into_inner);
                        let (next, summary) = &mut *work;
                        if *next >= until || summary.failures.len() >= max_failures {
                            return;
                        }
                        *next += 1;
                        *next - 1
                    };
                    let outcome = run_history(seed, args.variant, false);
                    if outcome.failure.is_some() && args.variant.injected_bug.is_none() {
                        eprintln!("a history has failed: {}", replay_command(seed, args.variant));
                    }
                    work.lock().unwrap_or_else(PoisonError::into_inner).1.add(outcome);
                }
            });
        }
    });
    let (_, mut summary) = work.into_inner().unwrap_or_else(PoisonError::into_inner);
    summary.failures.sort_by_key(|outcome| outcome.seed);
    summary.took = started.elapsed();
    summary
}
