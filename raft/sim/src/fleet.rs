//! Runs many seeds, each in its own process.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;

use crate::plan::expected_faults;
use crate::world::{InjectedBug, Outcome};
use crate::{Args, replay_command};

/// Number of failures after which no more seeds are started; one is enough for an injected bug.
const MAX_FAILURES: usize = 3;

/// Number of seeds after which every kind of fault must have occurred.
const FULL_COVERAGE_SEEDS: u64 = 100;

impl Outcome {
    /// The result of a run that failed before it had one.
    pub(crate) fn empty(seed: u64) -> Self {
        Self { seed, events: 0, operations: 0, trace: 0, faults: BTreeMap::new(), failure: None }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, events, operations, trace, faults, failure } = self;
        let summary = if failure.is_some() { "FAILED" } else { "ok" };
        write!(f, "seed {seed}: {summary}, {events} events, {operations} operations, trace {trace:016x}, faults:")?;
        faults.iter().try_for_each(|(kind, times)| write!(f, " {kind} {times},"))
    }
}

/// The remaining seeds and the results so far.
struct SeedQueue {
    next: u64,
    until: u64,
    outcomes: Vec<Outcome>,
    failures: Vec<String>,
}

/// Runs the seeds and prints the results.
pub(crate) fn run(seeds: u64, args: &Args) -> Result<ExitCode> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let started = Instant::now();
    let enough = if args.plant.is_some() { 1 } else { MAX_FAILURES };
    let work = Mutex::new(SeedQueue {
        next: args.first,
        until: args.first.saturating_add(seeds),
        outcomes: Vec::new(),
        failures: Vec::new(),
    });
    let lock = || work.lock().unwrap_or_else(PoisonError::into_inner);
    std::thread::scope(|scope| {
        for _ in 0..args.jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = {
                        let mut work = lock();
                        if work.next >= work.until || work.failures.len() >= enough {
                            return;
                        }
                        work.next += 1;
                        work.next - 1
                    };
                    match run_child(&program, seed, args.plant) {
                        Ok(outcome) => lock().outcomes.push(outcome),
                        Err(reason) => lock().failures.push(format!("{reason:#}")),
                    }
                }
            });
        }
    });
    let elapsed = started.elapsed();
    let SeedQueue { outcomes, failures, .. } = work.into_inner().unwrap_or_else(PoisonError::into_inner);
    let mut problems = failures;
    let ran = u64::try_from(outcomes.len()).unwrap_or(u64::MAX);
    if problems.is_empty() {
        rerun_seeds(&program, &outcomes, args)?;
    }
    print_totals(&outcomes, elapsed)?;
    if problems.is_empty() && ran >= FULL_COVERAGE_SEEDS {
        problems.extend(describe_missing_faults(&outcomes));
    }
    let mut out = std::io::stdout();
    for problem in &problems {
        writeln!(out, "{problem}")?;
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Reports kinds of faults that never occurred.
fn describe_missing_faults(outcomes: &[Outcome]) -> Option<String> {
    let never: Vec<_> =
        expected_faults().filter(|kind| outcomes.iter().all(|outcome| !outcome.faults.contains_key(*kind))).collect();
    (!never.is_empty())
        .then(|| format!("these faults never occurred, so this run does not test them: {}", never.join(", ")))
}

fn run_child(program: &Path, seed: u64, bug: Option<InjectedBug>) -> Result<Outcome> {
    let mut command = Command::new(program);
    // The location of a panic is printed anyway; use the replay command for more.
    command.args(["--json", "--seed", &seed.to_string()]).env("RUST_BACKTRACE", "0");
    if let Some(bug) = bug.and_then(|bug| bug.to_possible_value()) {
        command.args(["--plant", bug.get_name()]);
    }
    let output = command.output().with_context(|| format!("cannot start seed {seed}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let outcome = text.lines().last().and_then(|line| serde_json::from_str::<Outcome>(line).ok());
    let reason = match outcome {
        Some(outcome) if output.status.success() => return Ok(outcome),
        Some(Outcome { failure: Some(failure), .. }) => failure,
        Some(_) | None => format!("the process ended with {}", output.status),
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::bail!("seed {seed} FAILED: {reason}\n{errors}replay: {}", replay_command(seed, bug))
}

/// Runs the first seeds again, and prints how many produced the same trace.
fn rerun_seeds(program: &Path, outcomes: &[Outcome], args: &Args) -> Result<()> {
    let mut sample: Vec<_> = outcomes.iter().collect();
    sample.sort_unstable_by_key(|outcome| outcome.seed);
    sample.truncate(usize::try_from(args.twice).unwrap_or(usize::MAX));
    let mut equal = 0;
    for first in &sample {
        let second = run_child(program, first.seed, args.plant)?;
        equal += usize::from(second == **first);
    }
    if !sample.is_empty() {
        let all = sample.len();
        let share = equal * 100 / all;
        writeln!(std::io::stdout(), "run twice: {all} seeds, {equal} with equal traces ({share} %)")?;
    }
    Ok(())
}

fn print_totals(outcomes: &[Outcome], elapsed: Duration) -> Result<()> {
    let mut totals: BTreeMap<&str, u64> = expected_faults().map(|kind| (kind, 0)).collect();
    for (kind, times) in outcomes.iter().flat_map(|outcome| &outcome.faults) {
        *totals.entry(kind).or_default() += times;
    }
    let events: u64 = outcomes.iter().map(|outcome| outcome.events).sum();
    let operations: usize = outcomes.iter().map(|outcome| outcome.operations).sum();
    let mut out = std::io::stdout();
    let seconds = elapsed.as_secs_f64();
    writeln!(out, "{} seeds passed in {seconds:.0} s: {events} events, {operations} operations", outcomes.len())?;
    let totals: Vec<_> = totals.iter().map(|(kind, times)| format!("{kind} {times}")).collect();
    writeln!(out, "faults: {}", totals.join(", "))?;
    Ok(())
}
