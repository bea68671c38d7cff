//! Runs the test rounds: write, interrupt, verify.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use berth_rng::Rng;

use crate::disk::Disk;
use crate::writer::{Program, Writer};
use crate::{AcknowledgedWrites, TestedStore};

/// Maximum number of acknowledged writes per round.
const MAX_WRITES_PER_ROUND: u64 = 3000;

/// Maximum duration of a round after its writer is ready. Shorter than the five seconds after which ext4 writes
/// everything to disk by itself, so that only explicitly synced data is on the disk.
const MAX_ROUND_DURATION: Duration = Duration::from_millis(1500);

/// The result of a test.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Number of verified rounds.
    pub rounds: u32,
    /// Number of acknowledged writes.
    pub acknowledged_writes: u64,
    /// Data losses: the round, and what was missing.
    pub losses: Vec<(u32, String)>,
    pub took: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rounds, acknowledged_writes, losses, took } = self;
        write!(
            formatter,
            "{rounds} rounds, {acknowledged_writes} acknowledged writes, {} losses, {:.1} s",
            losses.len(),
            took.as_secs_f64()
        )?;
        for (round, what) in losses {
            write!(formatter, "\n  round {round}: {what}")?;
        }
        Ok(())
    }
}

/// Simulates `rounds` power failures. Each round continues with the disk of the previous one. Stops at the first data
/// loss.
///
/// `program` is the `durability` binary. `preload` is an optional library that is preloaded into the writer, for
/// example to disable `fsync`.
///
/// # Errors
/// If the harness itself fails. It needs root, loop devices and `mke2fs`.
pub fn test_power_cuts(
    subject: TestedStore,
    rounds: u32,
    seed: u64,
    program: &Path,
    preload: Option<PathBuf>,
) -> anyhow::Result<Report> {
    let started = Instant::now();
    let program = Program { path: program.to_owned(), preload };
    let dir =
        tempfile::Builder::new().prefix("berth-power-").tempdir().context("cannot create a temporary directory")?;
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    let mut acknowledged = AcknowledgedWrites::default();
    let mut disk = Disk::create(dir.path(), "disk-0")?;
    for round in 1..=rounds {
        acknowledged.is_ready = false;
        let mut writer = Writer::start(&program, subject, &disk.path().join("store"))?;
        writer.read_until_acknowledged(
            &mut acknowledged,
            1 + rng.within(0..MAX_WRITES_PER_ROUND),
            MAX_ROUND_DURATION,
        )?;
        writer.pause(&mut acknowledged)?;
        let after = disk.copy_after_power_cut(dir.path(), &format!("disk-{round}"))?;
        // Output after the copy is ignored, because it came after the power failure.
        writer.kill(&mut AcknowledgedWrites::default())?;
        disk = after;
        report.rounds = round;
        if let Err(loss) = subject.verify(&disk.path().join("store"), &acknowledged) {
            report.losses.push((round, format!("{loss:#}")));
            break;
        }
    }
    report.acknowledged_writes = acknowledged.count;
    report.took = started.elapsed();
    Ok(report)
}

/// Kills the writer `rounds` times with SIGKILL. Stops at the first data loss.
///
/// # Errors
/// If the harness itself fails.
pub fn test_kills(subject: TestedStore, rounds: u32, seed: u64, program: &Path) -> anyhow::Result<Report> {
    let started = Instant::now();
    let program = Program { path: program.to_owned(), preload: None };
    let dir =
        tempfile::Builder::new().prefix("berth-kill-").tempdir().context("cannot create a temporary directory")?;
    let store = dir.path().join("store");
    let mut rng = Rng::new(seed);
    let mut report = Report::default();
    let mut acknowledged = AcknowledgedWrites::default();
    for round in 1..=rounds {
        acknowledged.is_ready = false;
        let mut writer = Writer::start(&program, subject, &store)?;
        // Many short rounds find more than a few long ones; some end while the store is being opened.
        let acknowledged_writes = rng.within(0..MAX_WRITES_PER_ROUND / 10);
        if acknowledged_writes > 10 {
            writer.read_until_acknowledged(&mut acknowledged, acknowledged_writes, MAX_ROUND_DURATION)?;
        } else {
            writer.read_for_duration(&mut acknowledged, Duration::from_millis(acknowledged_writes * 4))?;
        }
        writer.kill(&mut acknowledged)?;
        report.rounds = round;
        if let Err(loss) = subject.verify(&store, &acknowledged) {
            report.losses.push((round, format!("{loss:#}")));
            break;
        }
    }
    report.acknowledged_writes = acknowledged.count;
    report.took = started.elapsed();
    Ok(report)
}
