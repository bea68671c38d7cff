//! Benchmarks of images: an import, a clone and the first boot from it, each compared with the plain tools.
//!
//! Berth's times are those that a client sees, except for the clone, which is a step of a VM's start. Berth verifies what
//! it reads and syncs what it writes, so the plain tools are measured with and without that. The two sides take turns.

mod boot;
mod ceph;
mod import;
mod layers;
mod restore;

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::real::{Image, RealCluster};
use crate::reaper;
use crate::report::Report;

#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Use less data and one round, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Number of rounds [default: 5, or 1 with --quick]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Guest image, in the format of ./x image tiny --json
    #[arg(long, env = "BERTH_IMAGE_TINY")]
    image: Image,
    /// Measure a pool in Ceph instead: clones and the I/O of a guest
    #[arg(long)]
    rbd: bool,
    /// Measure only snapshots and their layers
    #[arg(long, conflicts_with = "rbd")]
    layers: bool,
    /// Measure only the boot from a backup
    #[arg(long, conflicts_with_all = ["rbd", "layers"])]
    restore: bool,
    /// Program that measures I/O in the guest
    #[arg(long)]
    guest: PathBuf,
    /// Directory for the cluster's files; needs 20 GiB
    #[arg(long, default_value = "target/bench-storage")]
    dir: PathBuf,
}

const HOST_MIB: u64 = 4096;
const IMAGE_BYTES: u64 = 2 << 30;

pub(crate) fn run(args: &Args) -> Result<()> {
    if reaper::run_as_reaper()? {
        return Ok(());
    }
    Report::of("storage", args.json).measure_and_print(async |report| measure(args, report).await)
}

async fn measure(args: &Args, report: &mut Report) -> Result<()> {
    // Cloud images are about half full.
    let (rounds, data_bytes) = if args.quick { (1, IMAGE_BYTES / 16) } else { (5, IMAGE_BYTES / 2) };
    let rounds = args.rounds.unwrap_or(rounds);
    let cluster = RealCluster::up(&args.dir, HOST_MIB, &args.image).await?;
    if args.rbd {
        ceph::measure(&cluster, &args.guest, rounds, report).await?;
        return cluster.down().await;
    }
    if !args.restore {
        layers::measure(&cluster, if args.quick { 64 } else { 1024 }, rounds, report)?;
    }
    if args.layers {
        return cluster.down().await;
    }
    let raw = cluster.folder().join("image.raw");
    create_image(&args.image.path, &raw, data_bytes)?;
    report.progress("the cluster and the image are ready");
    if !args.restore {
        let image = import::measure(&cluster, &raw, rounds, report).await?;
        boot::measure(&cluster, &image, &raw, rounds, report).await?;
    }
    cluster.berth(&format!("image create full --file {}", raw.display()))?;
    restore::measure(&cluster, "full", rounds, report).await?;
    cluster.down().await
}

/// The guest's disk, followed by this machine's programs, which compress as those in a real image do.
fn create_image(guest: &Path, raw: &Path, mut data_bytes: u64) -> Result<()> {
    timed(Command::new("qemu-img").args(["convert", "-O", "raw"]).args([guest, raw]))?;
    let mut file = File::options().write(true).open(raw)?;
    file.seek(SeekFrom::End(0))?;
    while data_bytes > 0 {
        for entry in fs::read_dir("/usr/bin")? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                data_bytes -= io::copy(&mut File::open(entry.path())?.take(data_bytes), &mut file)?;
            }
        }
    }
    file.set_len(IMAGE_BYTES)?;
    Ok(file.sync_all()?)
}

/// Runs a command and returns its duration in seconds.
pub(crate) fn timed(command: &mut Command) -> Result<f64> {
    let started = Instant::now();
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(started.elapsed().as_secs_f64())
}
