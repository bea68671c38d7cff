//! Tests whether a writer loses acknowledged data when the power fails or its process is killed.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use berth_durability::{TestedStore, test_kills, test_power_cuts};
use clap::{Parser, Subcommand};

/// Test whether a writer loses acknowledged data when the power fails or its process is killed
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Write until the process is killed; the other commands start this one
    Write {
        /// The store to write to
        subject: TestedStore,
        /// Directory to write to
        folder: PathBuf,
    },
    /// Simulate power failures of the disk to which the writer writes; needs root
    PowerCut(FailureTestArgs),
    /// Kill the writer repeatedly
    Kill(FailureTestArgs),
}

#[derive(clap::Args)]
struct FailureTestArgs {
    /// The store to test
    subject: TestedStore,
    /// Number of power cuts or kills
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// Seed for the moments of the failures; real time makes them only roughly reproducible
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

fn main() -> anyhow::Result<()> {
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    let report = match Arguments::parse().command {
        Command::Write { subject, folder } => return subject.write_until_killed(&folder),
        Command::PowerCut(FailureTestArgs { subject, rounds, seed }) => {
            test_power_cuts(subject, rounds, seed, &program, None)?
        }
        Command::Kill(FailureTestArgs { subject, rounds, seed }) => test_kills(subject, rounds, seed, &program)?,
    };
    println!("{report}");
    ensure!(report.losses.is_empty(), "acknowledged writes were lost");
    Ok(())
}
