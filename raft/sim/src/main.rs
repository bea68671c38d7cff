//! Simulates clusters of the replicated log: the real Raft code, transport and codecs, on a simulated network and on
//! disks in memory that lose unsynced data in a crash.
//!
//! A seed selects a cluster, its clients and all faults ([`plan`]). One process runs one seed in one thread and in
//! simulated time, so that a failing seed can be repeated. The invariants of Raft are checked during the run
//! ([`checker`]), and the history of the clients is checked for linearizability at the end.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

mod checker;
mod client;
mod fleet;
mod machine;
mod member;
mod membership;
mod nemesis;
mod plan;
mod roster;
mod world;

use world::{InjectedBug, Outcome};

/// Simulate clusters of the replicated log, each from a seed
#[derive(Debug, Parser)]
#[command(version)]
struct Args {
    /// Run only this seed
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run this many seeds, each in its own process
    #[arg(long)]
    seeds: Option<u64>,
    /// First seed of --seeds
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Number of processes that run at the same time
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Run this many seeds twice, and print how many produced identical traces
    #[arg(long, default_value_t = 0)]
    twice: u64,
    /// Inject a bug that the checks must find
    #[arg(long)]
    plant: Option<InjectedBug>,
    /// Print each event; given twice, also the log of openraft
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Print the result as JSON
    #[arg(long, hide = true)]
    json: bool,
}

fn main() -> Result<ExitCode> {
    let args = Args::parse();
    if args.verbose > 1 {
        let filter = tracing_subscriber::EnvFilter::new("warn,openraft=debug,berth_raft=debug");
        tracing_subscriber::fmt().with_env_filter(filter).without_time().with_writer(std::io::stdout).init();
    }
    match (args.seed, args.seeds) {
        (Some(seed), None) => run_single_seed(seed, &args),
        (None, Some(seeds)) => fleet::run(seeds, &args),
        _ => anyhow::bail!("specify --seed or --seeds"),
    }
}

fn run_single_seed(seed: u64, args: &Args) -> Result<ExitCode> {
    let ran = catch_unwind(AssertUnwindSafe(|| world::run(seed, args.plant, args.verbose > 0)));
    let outcome = match ran {
        Ok(outcome) => outcome?,
        Err(_) => Outcome {
            failure: Some("the simulation panicked; see the message above".to_owned()),
            ..Outcome::empty(seed)
        },
    };
    let mut out = std::io::stdout();
    if args.json {
        writeln!(out, "{}", serde_json::to_string(&outcome)?)?;
    } else {
        writeln!(out, "{outcome}")?;
    }
    if let Some(failure) = &outcome.failure {
        if !args.json {
            writeln!(out, "{failure}\nreplay: {}", replay_command(seed, args.plant))?;
        }
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// The command that repeats a seed and prints its events.
fn replay_command(seed: u64, bug: Option<InjectedBug>) -> String {
    use clap::ValueEnum;
    let bug = bug.and_then(|bug| bug.to_possible_value()).map(|bug| format!(" --plant {}", bug.get_name()));
    format!("cargo run -p berth-raftsim -- --seed {seed}{} -v", bug.unwrap_or_default())
}
