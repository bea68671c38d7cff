//! The program behind `./x sim`, which builds and starts it.

use std::io::Write;
use std::process::ExitCode;

use anyhow::Result;
use berth_sim::rollout::years;
use berth_sim::scale::{self, Faults};
use berth_sim::{InjectedBug, Scope, Variant, fleet, guest_cluster, outage};
use clap::{Parser, Subcommand};

/// The same allocator as in the controller; histories take 14 % less time with it.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Simulate whole clusters, each determined by a seed
///
/// Without a command, this creates many VMs in one large cluster, and ends when all of them run.
#[derive(Debug, Parser)]
#[command(name = "berth-sim", bin_name = "./x sim", version, args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    large: ScaleOptions,
}

/// A simulation that creates many VMs and ends when all of them run.
#[derive(Debug, clap::Args)]
struct ScaleOptions {
    /// Number of hosts, each with 2 sockets, 128 threads and 512 GiB
    #[arg(long, default_value_t = 1000)]
    hosts: usize,
    /// Number of VMs
    #[arg(long, default_value_t = 50_000)]
    vms: usize,
    /// Seed of all random decisions
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Faults to inject
    #[arg(long, value_enum, default_value_t = Faults::None)]
    faults: Faults,
    /// When all VMs run, drain this many hosts at once, such as a rack of 40
    #[arg(long, default_value_t = 0, value_name = "HOSTS")]
    drain: usize,
    /// Print each metric as a line of JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
struct VariantOptions {
    /// What occurs in a history
    #[arg(long, value_enum, default_value_t)]
    scope: Scope,
    /// Inject a bug, to test that the checks find it
    #[arg(long)]
    plant: Option<InjectedBug>,
}

impl From<VariantOptions> for Variant {
    fn from(options: VariantOptions) -> Self {
        Self { scope: options.scope, injected_bug: options.plant }
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run many histories with random faults, check the invariants in each, and count what occurred
    Histories {
        /// Number of histories; the run ends earlier after 3 failures, or after the first one with --plant
        #[arg(long, default_value_t = 1000)]
        histories: u64,
        /// Seed of the first history; the others use the numbers after it
        #[arg(long, default_value_t = 1)]
        first: u64,
        /// Number of threads
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        #[command(flatten)]
        variant: VariantOptions,
    },
    /// Repeat the history of one seed
    Replay {
        /// Seed of the history
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        variant: VariantOptions,
        /// Print each event
        #[arg(short, long)]
        verbose: bool,
    },
    /// Create, repair, upgrade and scale a guest cluster with every fault at every step, and then with random faults
    GuestClusters {
        /// Number of histories with random faults
        #[arg(long, default_value_t = 1000)]
        histories: u64,
        /// Seed of the runs with one fault, and of the first history
        #[arg(long, default_value_t = 1)]
        first: u64,
    },
    /// Update a cluster while the leader dies, the window closes, a VM cannot move and a host never returns
    Rollout {
        /// Number of hosts, each with two VMs
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(12..))]
        hosts: u16,
        /// Seed of all random decisions
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Run a small site for years, with backups, updates and new VMs, and fail if its state or its work still grows after the first
    Years {
        /// Number of months of 30 days
        #[arg(long, default_value_t = 37)]
        months: usize,
        /// Seed of all random decisions
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Show what an outage of hosts, racks or zones would do to a real cluster, from its backup
    Outage {
        #[command(flatten)]
        order: outage::OutageArgs,
        /// Print the complete result as JSON
        #[arg(long)]
        json: bool,
    },
}

fn main() -> Result<ExitCode> {
    let Cli { command, large } = Cli::parse();
    let mut out = std::io::stdout();
    let problems = match command {
        None => run_large_simulation(&large)?,
        Some(Command::Histories { histories, first, jobs, variant }) => {
            let variant = variant.into();
            let summary = fleet::run(fleet::RunArgs { first_seed: first, histories, jobs, variant });
            write!(out, "{summary}")?;
            summary.problems(variant)
        }
        Some(Command::Replay { seed, variant, verbose }) => {
            let outcome = fleet::run_history(seed, variant.into(), verbose);
            let convergence = outcome.converged_after.map_or_else(
                || "not converged".to_owned(),
                |pause| format!("converged {pause} virtual ms after the last fault"),
            );
            writeln!(
                out,
                "seed {seed}: {} events in {} virtual seconds, trace {:016x}, {convergence}",
                outcome.events,
                outcome.lasted / 1000,
                outcome.trace_digest
            )?;
            write!(out, "{}", outcome.event_counts)?;
            outcome.failure.into_iter().collect()
        }
        Some(Command::GuestClusters { histories, first }) => match guest_cluster::soak(first, histories) {
            Ok(runs) => writeln!(out, "{runs} runs have passed").map(|()| Vec::new())?,
            Err(problem) => vec![problem],
        },
        Some(Command::Rollout { hosts, seed }) => {
            let seconds = berth_sim::rollout::rollout_under_faults(hosts.into(), seed);
            writeln!(out, "the rollout over {hosts} hosts has ended after {seconds} virtual s")?;
            Vec::new()
        }
        Some(Command::Years { months, seed }) => {
            let figures = years::run(months, seed);
            for (number, month) in (1..).zip(&figures) {
                let amounts = month.iter().map(|(name, amount)| format!("{name} {amount}"));
                writeln!(out, "month {number}: {}", amounts.collect::<Vec<_>>().join(", "))?;
            }
            years::find_growth(&figures)
        }
        Some(Command::Outage { order: args, json }) => {
            let report = outage::run(&args)?;
            if json {
                writeln!(out, "{}", serde_json::to_string(&report)?)?;
            } else {
                write!(out, "{report}")?;
            }
            Vec::new()
        }
    };
    for problem in &problems {
        writeln!(out, "{problem}")?;
    }
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_large_simulation(large: &ScaleOptions) -> Result<Vec<String>> {
    let &ScaleOptions { hosts, vms, seed, faults, drain, json } = large;
    let mut stderr = std::io::stderr();
    let report = scale::run(scale::ScaleArgs { hosts, vms, seed, faults, drained_hosts: drain }, |running, second| {
        if second.is_multiple_of(10) {
            // Continue if standard error is closed.
            let _ = writeln!(stderr, "{second:>5} virtual s: {running} of {vms} VMs run");
        }
    })?;
    let mut out = std::io::stdout();
    for metric in &report.metrics {
        if json {
            writeln!(out, "{}", serde_json::to_string(metric)?)?;
        } else {
            writeln!(out, "{metric}")?;
        }
    }
    Ok(report.failure.into_iter().collect())
}
