//! Compares a clone with a full copy, and the first boot from it with plain QEMU on that copy.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use berth_proto::v1;
use tokio::time::sleep;

use super::timed;
use crate::real::{HOST, RealCluster, uid_of};
use crate::report::{Better, Report, Series};
use crate::{load, vm_start};

/// What the guest prints when it has booted.
const BOOTED: &str = " is up (";
const BOOT_TIMEOUT: Duration = Duration::from_secs(120);
/// Enough for the largest number of spare PCI slots.
const MEMORY_MIB: u64 = 1536;

/// Seconds of one round.
struct Round {
    /// The host's step that creates the disk. It also creates the seed.
    clone: f64,
    /// From the request until the guest is up, with the clone.
    berth: f64,
    copy: f64,
    sync: f64,
    /// From the start of QEMU until the guest is up.
    qemu: f64,
}

pub(super) async fn measure(
    cluster: &RealCluster,
    image: &str,
    raw: &Path,
    rounds: u32,
    report: &mut Report,
) -> Result<()> {
    let mut results = Vec::new();
    for number in 0..=rounds {
        results.push(round(cluster, image, raw, format!("boot-{number}")).await?);
    }
    // The first round warms up libvirt.
    let series = |value: fn(&Round) -> f64| results[1..].iter().map(value).collect::<Series>();
    let (clone, copy, sync) = (series(|round| round.clone), series(|round| round.copy), series(|round| round.sync));
    report.progress(format_args!("clone {clone:.3} s; full copy {copy:.2} s, sync {sync:.2} s"));
    let (berth, qemu) = (series(|round| round.berth), series(|round| round.qemu));
    report.progress(format_args!("first boot: Berth {berth:.2} s, plain QEMU {qemu:.2} s"));
    for (name, ratios, better) in [
        ("clone_time_vs_synced_copy", series(|round| round.clone / (round.copy + round.sync)), Better::Lower),
        ("clone_time_vs_copy", series(|round| round.clone / round.copy), Better::Lower),
        ("first_boot_speed_vs_copy_and_qemu", series(|round| (round.copy + round.qemu) / round.berth), Better::Higher),
        ("first_boot_speed_vs_qemu", series(|round| round.qemu / round.berth), Better::Higher),
    ] {
        report.metric(name, ratios.median(), "ratio", better);
    }
    Ok(())
}

async fn round(cluster: &RealCluster, image: &str, raw: &Path, name: String) -> Result<Round> {
    let request = v1::CreateVmRequest {
        write: Some(load::write()),
        name: name.clone(),
        spec: Some(v1::VmSpec {
            cpus: Some(1),
            memory_bytes: Some(MEMORY_MIB << 20),
            performance: v1::Performance::Standard.into(),
            image: image.to_owned(),
            nics: Some(v1::Nics::default()),
            ..v1::VmSpec::default()
        }),
        ..v1::CreateVmRequest::default()
    };
    let (mut watch, before) = (cluster.watch().await?, prepare_seconds(cluster).await?);
    let started = Instant::now();
    let uid = uid_of(cluster.vms().create_vm(request).await?.into_inner())?;
    let berth = wait_for_boot(&cluster.lab().member_dir(HOST)?.join("consoles").join(&uid), started).await?;
    let clone = prepare_seconds(cluster).await? - before;
    ensure!(clone > 0.0, "the host has no metric for the step that creates the disk");
    let command_line = fs::read_to_string(format!("/proc/{}/cmdline", RealCluster::qemu(&uid)?))?;
    vm_start::remove(cluster, &mut watch, name, &uid).await?;

    let dir = cluster.folder().join("plain");
    fs::create_dir_all(dir.join("console"))?;
    let copy = timed(Command::new("cp").arg("--reflink=never").arg(raw).arg(dir.join("disk")))?;
    let sync = timed(Command::new("sync").arg(dir.join("disk")))?;
    let qemu = boot_plain_qemu(&dir, &command_line).await?;
    fs::remove_dir_all(dir)?;
    nix::unistd::sync();
    Ok(Round { clone, berth, copy, sync, qemu })
}

/// Boots with the accelerator and CPU model of Berth's command line, and only a disk and a console.
async fn boot_plain_qemu(dir: &Path, command_line: &str) -> Result<f64> {
    let arguments: Vec<_> = command_line.split('\0').collect();
    let started = Instant::now();
    let mut qemu = tokio::process::Command::new(arguments[0])
        .args(arguments.windows(2).filter(|pair| matches!(pair[0], "-accel" | "-cpu")).flatten())
        .args(["-machine", "q35", "-m", &MEMORY_MIB.to_string(), "-nodefaults", "-display", "none"])
        .args(["-drive", "file=disk,format=raw,if=virtio,cache=none", "-serial", "file:console/log"])
        .current_dir(dir)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .context("cannot start QEMU")?;
    let seconds = wait_for_boot(&dir.join("console"), started).await?;
    qemu.kill().await?;
    Ok(seconds)
}

/// Returns the seconds since `started` when a log in the directory shows that the guest is up.
pub(super) async fn wait_for_boot(console_dir: &Path, started: Instant) -> Result<f64> {
    loop {
        let mut logs =
            fs::read_dir(console_dir).into_iter().flatten().filter_map(|entry| fs::read(entry.ok()?.path()).ok());
        if logs.any(|log| String::from_utf8_lossy(&log).contains(BOOTED)) {
            return Ok(started.elapsed().as_secs_f64());
        }
        ensure!(started.elapsed() < BOOT_TIMEOUT, "the guest did not boot in time; see {}", console_dir.display());
        sleep(Duration::from_millis(10)).await;
    }
}

pub(super) async fn prepare_seconds(cluster: &RealCluster) -> Result<f64> {
    let metrics = cluster.daemon_metrics().await?;
    Ok(metrics.number(r#"berth_host_step_seconds_sum{step="prepare",result="done"}"#).unwrap_or_default())
}
