//! `./x bench`: measures Berth and comparison systems on this machine, in the same run.
//!
//! The program `berth-bench` measures. This file builds it, and the programs that it starts, with the release profile.

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;

use crate::{checkout, image, lab, web};

#[derive(Debug, Subcommand)]
pub(crate) enum Args {
    /// Compare the replicated log with etcd: writes, reads, failover, disk space
    Raft(Options),
    /// Compare the Kubernetes API with etcd, and with kube-apiserver if `-- --apiserver PROGRAM` names it
    Kube(Options),
    /// Measure how many VMs per second the planner places on 1,000 and on 5,000 hosts
    Planner(Options),
    /// Measure three real controllers with 1,000 simulated hosts and 50,000 VMs
    Scale(Options),
    /// Measure the planning time and memory of one host daemon with 300 VMs
    Host(Options),
    /// Measure VM start time against libvirt alone, the daemon's CPU time, and how fast it detects a crash. Needs root
    VmStart(Options),
    /// Compare disks with raw files and with a disk of one queue, by 4 KiB random reads and writes. Needs root and fio
    Disk(Options),
    /// Compare import, clone and first boot of an image with curl, qemu-img, cp and plain QEMU; in Ceph with `-- --rbd`. Needs root
    Storage(Options),
    /// Compare encrypted backups and restores of a disk image with restic, which must be installed
    Backup(Options),
    /// Compare TCP between guests on two hosts with a VXLAN that was set up by hand. Needs root
    Network(Options),
    /// Compare a live migration with `virsh migrate --tls`: total time, and the gap that a ping sees. Needs root
    Migration(Options),
    /// Measure what the usage history of 250 VMs costs in the daemon, libvirtd and QEMU. Needs root
    Usage(Options),
    /// Compare the web console in Chromium with 50,000 VMs and with 50: first rows, search, memory, size of the scripts
    Web {
        /// Use the programs in this directory, whose berth-hostd has the feature `sim`, instead of building them
        #[arg(long, value_name = "DIR")]
        programs: Option<PathBuf>,
        #[command(flatten)]
        options: Options,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Measure with a much smaller load, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// More options for the program that measures
    #[arg(last = true)]
    more: Vec<String>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    // The log is also measured within real controllers, and the cluster with its hosts.
    let fleet: &[_] = &["berth-bench", "berth-controller", "berth-hostd"];
    let with_cli: &[_] = &["berth-bench", "berth-cli", "berth-controller", "berth-hostd"];
    let (word, packages, Options { json, quick, more }): (_, &[_], _) = match args {
        Args::Raft(options) => ("raft", &fleet[..2], options),
        Args::Kube(options) => ("kube", &fleet[..2], options),
        Args::Planner(options) => ("planner", &fleet[..1], options),
        Args::Scale(options) => ("scale", fleet, options),
        Args::Host(options) => ("host", fleet, options),
        Args::VmStart(options) => ("vm-start", fleet, options),
        Args::Disk(options) => ("disk", fleet, options),
        Args::Storage(options) => ("storage", with_cli, options),
        Args::Backup(options) => ("backup", &fleet[..1], options),
        Args::Network(options) => ("network", &fleet[..1], options),
        Args::Migration(options) => ("migration", with_cli, options),
        Args::Usage(options) => ("usage", fleet, options),
        Args::Web { programs, options } => return run_in_browser(programs.clone(), options),
    };
    let is_real = matches!(args, Args::VmStart(_) | Args::Disk(_));
    eprintln!("==> building {} (release profile)", packages.join(", "));
    let mut build = checkout::cargo();
    build.args(["build", "--release", "--bins"]).args(packages.iter().flat_map(|package| ["-p", package]));
    if matches!(args, Args::Scale(_) | Args::Host(_)) {
        // Released daemons have no simulated hypervisor, so this build needs the feature for it.
        build.args(["--features", checkout::FEATURES]);
    }
    checkout::run(&mut build)?;
    let program = lab::target().join("release/berth-bench");
    let mut command = checkout::command(&program.display().to_string());
    command.arg(word);
    for (is_wanted, word) in [(json, "--json"), (quick, "--quick")] {
        if *is_wanted {
            command.arg(word);
        }
    }
    if is_real {
        // The released daemon on libvirt, and a program that uses only libvirt, for comparison.
        checkout::run(checkout::cargo().args(["build", "--release", "-p", "berth-libvirt", "--example", "bare"]))?;
    }
    if is_real || matches!(args, Args::Storage(_) | Args::Migration(_)) {
        command.env("BERTH_IMAGE_TINY", image::ensure("tiny", false)?.to_json());
    }
    if let Args::Disk(_) | Args::Storage(_) = args {
        command.arg("--guest").arg(guest_program()?);
    }
    checkout::run(command.args(more))
}

/// `web/e2e/bench.ts` measures this one.
fn run_in_browser(programs: Option<PathBuf>, Options { json, quick, more }: &Options) -> Result<()> {
    if programs.is_none() {
        let packages = ["berth-cli", "berth-controller", "berth-hostd"];
        eprintln!("==> building {} (release profile)", packages.join(", "));
        let mut build = checkout::cargo();
        build.args(["build", "--release", "--bins", "--features", checkout::FEATURES]);
        checkout::run(build.args(packages.iter().flat_map(|package| ["-p", package])))?;
    }
    let programs = std::path::absolute(programs.unwrap_or_else(|| lab::target().join("release")))?;
    web::ensure()?;
    let mut command = web::command("npm")?;
    command.args(["run", "--silent", "bench", "--"]).args(json.then_some("--json")).args(quick.then_some("--quick"));
    checkout::run(command.args(more).env("BERTH_PROGRAMS", programs))
}

/// Builds the program that measures inside a guest. It is linked statically, because the guest has no libraries.
fn guest_program() -> Result<PathBuf> {
    let program = lab::target().join("release/disk-load");
    let mut compiler = checkout::command("rustc");
    compiler.args(["--edition", "2024", "-O", "-C", "target-feature=+crt-static", "-C", "strip=symbols"]);
    checkout::run(compiler.arg("-o").arg(&program).arg("tests/bench/guest/disk_load.rs"))?;
    Ok(program)
}
