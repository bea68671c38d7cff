//! Injects random faults into a real cluster for any length of time: `cargo run -p berth-integration --bin faults --
//! --help`

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use berth_integration::faults::{self, Cluster, FaultKind, Plan};
use clap::Parser;

/// Inject random faults into a cluster under load, and check the results for linearizability
#[derive(Parser, Debug)]
struct Args {
    /// Minutes during which faults are injected
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
    /// Seed for all random decisions; a run with the same seed injects the same faults [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Minimum number of completed operations; the run takes up to twice as long to reach it
    #[arg(long, default_value_t = 20_000)]
    operations: usize,
    /// Inject only these faults, such as full-disk,slow-disk [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<FaultKind>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Args { minutes, seed, operations, only } = Args::parse();
    let seed = seed.unwrap_or_else(faults::fresh_seed);
    let mut plan = Plan { min_operations: operations, ..Plan::new(seed, Duration::from_secs(minutes * 60)) };
    if !only.is_empty() {
        plan.kinds = only;
    }
    println!("seed {seed}; to repeat this run, use the same options and --seed {seed}");
    let cluster = Arc::new(Cluster::up().await);
    let report = faults::run(&cluster, &plan).await;
    println!("{report}");
    // A failure keeps the logs.
    report.assert_no_failures(&plan);
    ExitCode::SUCCESS
}
