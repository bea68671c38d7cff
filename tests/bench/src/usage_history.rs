//! Benchmark of the usage history: what it costs in the daemon, in libvirtd and in all QEMU processes, compared with the same
//! host that keeps none.
//!
//! The domains are paused, so that guests take no CPU time. They are measured like running ones.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use berth_lab::{Binaries, Lab, Options};
use nix::time::ClockId;
use nix::unistd::Pid;

use crate::real::HOST;
use crate::report::{Better, Report};
use crate::scale::{self, to_f64};
use crate::{reaper, usage};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Use 25 VMs instead of 250, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Directory for the cluster's files
    #[arg(long, default_value = "target/bench-usage")]
    folder: PathBuf,
}

/// Time for the daemon to find all VMs after its start.
const WARM_UP: Duration = Duration::from_secs(15);

pub(crate) fn run(args: &Args) -> Result<()> {
    if reaper::run_as_reaper()? {
        return Ok(());
    }
    let mut report = Report::of("usage", args.json);
    // Long enough for every VM to have its turn, and for the first record to be stored.
    let (vms, time) = if args.quick { (25, Duration::from_secs(60)) } else { (250, Duration::from_secs(360)) };
    let dir = std::path::absolute(scale::fresh(&args.folder)?)?;
    let program = std::env::current_exe()?;
    let binaries = Binaries::in_dir(program.parent().context("the path of this program has no directory")?);
    let mut options = Options::new(dir.join("lab"), binaries);
    (options.controllers, options.hosts, options.host_slice.hugepages_2m) = (1, 1, 0);
    let lab = Lab::up(&options)?;
    lab.stop(HOST)?;
    let qemus = (0..vms).map(|number| start_domain(&lab, number)).collect::<Result<Vec<_>>>()?;
    report.progress(format_args!("{vms} domains have started"));

    let with = measure(&lab, &qemus, time)?;
    let config = lab.config_path(HOST)?;
    fs::write(&config, format!("usage_days = 0\n{}", fs::read_to_string(&config)?))?;
    let without = measure(&lab, &qemus, time)?;
    let mut sum = 0.0;
    for (name, (with, without)) in ["berth-hostd", "libvirtd", "QEMU"].iter().zip(with.cpu.iter().zip(without.cpu)) {
        report.progress(format_args!("{name}: {with:.2} % of a CPU with the history, {without:.2} % without"));
        sum += with - without;
    }
    report.metric("usage_cpu_percent", sum, "percent", Better::Lower);
    report.metric("usage_rss_bytes", to_f64(with.memory.saturating_sub(without.memory)), "bytes", Better::Lower);
    lab.down()?;
    fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    report.print()
}

/// Starts a paused domain with two CPUs, a disk, a NIC and a balloon, named like that of a VM. Returns its process ID.
fn start_domain(lab: &Lab, number: u32) -> Result<i32> {
    let name = format!("berth-{number:020}");
    let disk = format!("/run/{name}.qcow2");
    let definition = lab.state_dir().join("domain.xml");
    let text = format!(
        "<domain type='qemu'><name>{name}</name><memory unit='MiB'>16</memory><vcpu>2</vcpu>
           <os><type machine='q35'>hvm</type></os>
           <devices>
             <disk type='file'><driver type='qcow2'/><source file='{disk}'/><target dev='vda'/></disk>
             <interface type='ethernet'><target dev='bt-{number:010}.0'/><model type='virtio'/><rom enabled='no'/></interface>
             <memballoon model='virtio'><stats period='10'/></memballoon>
           </devices>
         </domain>"
    );
    fs::write(&definition, text)?;
    lab.exec_in(HOST, &["qemu-img", "create", "-q", "-f", "qcow2", &disk, "16M"])?;
    lab.exec_in(HOST, &["virsh", "--connect", "qemu:///system", "create", "--paused", &definition.to_string_lossy()])?;
    read_pid(lab, &format!("/run/libvirt/qemu/{name}.pid"))
}

fn read_pid(lab: &Lab, file: &str) -> Result<i32> {
    Ok(lab.exec_in(HOST, &["cat", file])?.trim().parse()?)
}

struct Cost {
    /// Percent of one CPU that the daemon, libvirtd and all QEMU processes use.
    cpu: [f64; 3],
    /// Resident memory of the daemon, in bytes.
    memory: u64,
}

/// Runs the daemon for this time.
fn measure(lab: &Lab, qemus: &[i32], time: Duration) -> Result<Cost> {
    lab.start(HOST)?;
    lab.wait_ready(HOST)?;
    let daemon = lab.pid(HOST)?.context("the host daemon is not running")?;
    let libvirtd = read_pid(lab, "/run/libvirt/qemu/driver.pid")?;
    let read = || anyhow::Ok([cpu_seconds(&[daemon])?, cpu_seconds(&[libvirtd])?, cpu_seconds(qemus)?]);
    sleep(WARM_UP);
    let before = read()?;
    sleep(time);
    let after = read()?;
    let memory = usage::memory(u32::try_from(daemon)?)?;
    lab.stop(HOST)?;
    Ok(Cost { cpu: [0, 1, 2].map(|at| (after[at] - before[at]) * 100.0 / time.as_secs_f64()), memory })
}

/// Exact CPU time of processes. `/proc` counts in ticks, of which an idle QEMU uses less than one.
fn cpu_seconds(pids: &[i32]) -> Result<f64> {
    let seconds = |pid: &i32| Ok(Duration::from(ClockId::pid_cpu_clock_id(Pid::from_raw(*pid))?.now()?).as_secs_f64());
    pids.iter().map(seconds).sum()
}
