//! Benchmark of the replicated log: a key-value store on it compared with etcd, alternately and on the same disk.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

use crate::cluster::Keys;
use crate::report::{Better, Report};
use crate::{failover, rounds, space};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Run one short round with few kills, for a quick look during development
    #[arg(long)]
    pub(crate) quick: bool,
    /// Number of rounds, in each of which every system is measured once [default: 5, with --quick 1]
    #[arg(long)]
    rounds: Option<u64>,
    /// Duration of each measurement in seconds [default: 20, with --quick 5]
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of leaders to kill in each system [default: 30, with --quick 3]
    #[arg(long)]
    kills: Option<u64>,
    /// Number of writes before disk space and memory are measured [default: 1000000, with --quick 50000]
    #[arg(long)]
    writes: Option<u64>,
    /// Measure only these parts [default: all]
    #[arg(long = "only", value_enum)]
    parts: Vec<Part>,
    /// Directory for all data, on the disk to measure
    #[arg(long, default_value = "target/bench")]
    folder: PathBuf,
}

/// Part of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Acknowledged writes and linearizable reads, compared with etcd
    Load,
    /// Label updates with the controllers' API, compared with writes to etcd
    Api,
    /// Time without writes after the leader was killed
    Failover,
    /// Disk space and memory after many writes
    Space,
}

/// State that all parts share.
pub(crate) struct Bench {
    /// Empty directory for the part.
    pub(crate) folder: PathBuf,
    pub(crate) keys: Keys,
    pub(crate) rounds: u64,
    pub(crate) seconds: f64,
    pub(crate) kills: u64,
    pub(crate) writes: u64,
    /// Number of leader changes in Berth's clusters without a kill.
    pub(crate) leader_changes: u64,
    pub(crate) report: Report,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop = berth_telemetry::shutdown_signal().context("cannot install signal handlers")?;
        tokio::select! {
            outcome = measure(args) => outcome,
            () = stop.cancelled() => Err(anyhow::anyhow!("interrupted")),
        }
    })
}

async fn measure(args: &Args) -> Result<()> {
    let folder = std::path::absolute(&args.folder)?;
    if folder.exists() {
        std::fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    let or = |full, quick| if args.quick { quick } else { full };
    let mut bench = Bench {
        keys: Keys::make(&folder.join("tls"))?,
        folder,
        rounds: args.rounds.unwrap_or_else(|| or(5, 1)),
        seconds: args.seconds.unwrap_or(if args.quick { 5.0 } else { 20.0 }),
        kills: args.kills.unwrap_or_else(|| or(30, 3)),
        writes: args.writes.unwrap_or_else(|| or(space::WRITES, 50_000)),
        leader_changes: 0,
        report: Report::of("raft", args.json),
    };
    ensure!(bench.rounds > 0 && bench.seconds > 0.0, "--rounds and --seconds must be greater than 0");
    bench.report.progress(etcd_version().await?);
    let is_selected = |part: Part| args.parts.is_empty() || args.parts.contains(&part);
    if is_selected(Part::Load) {
        rounds::load(&mut bench).await?;
    }
    if is_selected(Part::Api) {
        rounds::api(&mut bench).await?;
    }
    if is_selected(Part::Failover) {
        failover::run(&mut bench).await?;
    }
    if is_selected(Part::Space) {
        space::run(&mut bench).await?;
    }
    #[expect(clippy::cast_precision_loss, reason = "a handful at most")]
    let leader_changes = bench.leader_changes as f64;
    bench.report.metric("unprovoked_leader_changes", leader_changes, "count", Better::Lower);
    std::fs::remove_dir_all(&bench.folder).with_context(|| format!("cannot remove {}", bench.folder.display()))?;
    bench.report.print()
}

/// Version of etcd, for the report.
pub(crate) async fn etcd_version() -> Result<String> {
    let output = Command::new("etcd").arg("--version").output().await;
    let output = output.context("cannot start etcd; install the Debian package etcd-server")?;
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(format!("compared with: {}", text.lines().next().context("etcd --version printed nothing")?))
}
