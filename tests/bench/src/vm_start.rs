//! Benchmark of a VM start: the time from the request until the VM runs, compared with libvirt alone and the same definition.
//!
//! Berth's time ends when a watching client sees the VM as running, and includes the creation of its disk and seed. For
//! libvirt alone, both exist already. The two are measured alternately, so that other load on the machine affects both.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use berth_proto::v1;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::sleep;

use crate::real::bare::{self, BareLibvirt};
use crate::real::{IMAGE, Image, RealCluster, Watch, phase_of, uid_of};
use crate::report::{Better, Report, Series};
use crate::scale::to_f64;
use crate::{load, reaper};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Use fewer starts and VMs, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Guest image, in the format of ./x image tiny --json
    #[arg(long, env = "BERTH_IMAGE_TINY")]
    image: Image,
    /// Directory for the cluster's files
    #[arg(long, default_value = "target/bench-vm-start")]
    folder: PathBuf,
}

/// Memory of the host in MiB: enough for twenty small VMs with their overhead.
const HOST_MIB: u64 = 8192;
/// Pause before a measurement, so that guests have booted and the daemon is idle.
const REST: Duration = Duration::from_secs(15);

pub(crate) fn run(args: &Args) -> Result<()> {
    if reaper::run_as_reaper()? {
        return Ok(());
    }
    Report::of("vm-start", args.json).measure_and_print(async |report| measure(args, report).await)
}

async fn measure(args: &Args, report: &mut Report) -> Result<()> {
    let (rounds, vms) = if args.quick { (5, 5) } else { (30, 20) };
    let real = RealCluster::up(&args.folder, HOST_MIB, &args.image).await?;
    report.progress("the cluster is ready");
    starts(&real, rounds, report).await?;
    many(&real, vms, report).await?;
    real.down().await
}

fn request(name: String, performance: v1::Performance) -> v1::CreateVmRequest {
    v1::CreateVmRequest {
        write: Some(load::write()),
        name,
        spec: Some(v1::VmSpec {
            cpus: Some(1),
            memory_bytes: Some(128 << 20),
            performance: performance.into(),
            image: IMAGE.to_owned(),
            // Killed VMs must not restart: booting guests would disturb the measurement.
            run_strategy: v1::RunStrategy::Once.into(),
            ..v1::VmSpec::default()
        }),
        ..v1::CreateVmRequest::default()
    }
}

/// Durations of one start, in milliseconds.
struct Start {
    /// From the request until the watching client saw the VM as running.
    whole: f64,
    /// Part of it that the host spent on disk, seed and libvirt.
    on_host: f64,
}

async fn starts(real: &RealCluster, rounds: u32, report: &mut Report) -> Result<()> {
    let (mut watch, mut baseline) = (real.watch().await?, real.bare()?);
    // Warm up: libvirt checks QEMU's capabilities once, and files enter the page cache.
    let mut all = Vec::new();
    for round in 0..=rounds {
        let (start, alone) = pair(real, &mut watch, &mut baseline, format!("start-{round}")).await?;
        if round > 0 {
            all.push((start, alone));
        }
    }
    let series = |of: fn(&(Start, f64)) -> f64| all.iter().map(of).collect::<Series>();
    let (ours, libvirt) = (series(|(start, _)| start.whole), series(|(_, alone)| *alone));
    let control = series(|(start, _)| start.whole - start.on_host);
    let ratios = series(|(start, alone)| start.whole / alone);
    report.progress(format_args!("Berth {ours:.0} ms, libvirt alone {libvirt:.0} ms; ratio {ratios:.2}"));
    report.progress(format_args!("of which outside the host's steps: {control:.0} ms"));
    report.metric("start_ratio_vs_bare_libvirt_p50", ours.median() / libvirt.median(), "ratio", Better::Lower);
    report.metric("start_ms_p50", ours.median(), "ms", Better::Lower);
    report.metric("control_plane_ms_p50", control.median(), "ms", Better::Lower);
    Ok(())
}

/// Total time that the host has spent on starting VMs, in seconds.
async fn spent(real: &RealCluster) -> Result<f64> {
    let page = real.daemon_metrics().await?;
    let of = |step: &str| page.number(&format!("berth_host_step_seconds_sum{{step=\"{step}\",result=\"done\"}}"));
    Ok(of("prepare").unwrap_or_default() + of("start").unwrap_or_default())
}

async fn pair(real: &RealCluster, watch: &mut Watch, baseline: &mut BareLibvirt, name: String) -> Result<(Start, f64)> {
    let before = spent(real).await?;
    let started = Instant::now();
    let uid = uid_of(real.vms().create_vm(request(name.clone(), v1::Performance::Standard)).await?.into_inner())?;
    let observed = watch.phase(&uid, v1::VmPhase::Running).await?;
    let whole = (observed - started).as_secs_f64() * 1e3;
    let on_host = (spent(real).await? - before) * 1e3;

    let stop = v1::StopVmRequest {
        write: Some(load::write()),
        name: name.clone(),
        force: true,
        ..v1::StopVmRequest::default()
    };
    real.vms().stop_vm(stop).await?;
    watch.phase(&uid, v1::VmPhase::Stopped).await?;
    let file = real.folder().join("bare.xml");
    std::fs::write(&file, bare::definition(&real.definition(&uid)?)?)?;
    let alone = baseline.create(&file).await?.as_secs_f64() * 1e3;
    baseline.destroy().await?;
    remove(real, watch, name, &uid).await?;
    Ok((Start { whole, on_host }, alone))
}

pub(crate) async fn remove(real: &RealCluster, watch: &mut Watch, name: String, uid: &str) -> Result<()> {
    let delete = v1::DeleteVmRequest { write: Some(load::write()), name, ..v1::DeleteVmRequest::default() };
    real.vms().delete_vm(delete).await?;
    watch.until(uid, |vm| vm.is_none()).await?;
    Ok(())
}

/// Measures the daemon's memory with many VMs, and how fast a killed QEMU is detected.
async fn many(real: &RealCluster, vms: u32, report: &mut Report) -> Result<()> {
    real.share_cpus(vms).await?;
    sleep(REST).await;
    let empty = real.daemon_memory()?;
    let mut watch = real.watch().await?;
    let mut all = Vec::new();
    for number in 0..vms {
        let uid = uid_of(
            real.vms().create_vm(request(format!("many-{number}"), v1::Performance::Density)).await?.into_inner(),
        )?;
        watch.phase(&uid, v1::VmPhase::Running).await?;
        all.push(uid);
    }
    sleep(2 * REST).await;
    let full = real.daemon_memory()?;
    let each = to_f64(full.saturating_sub(empty)) / f64::from(vms);
    let mib = |bytes: f64| bytes / f64::from(1 << 20);
    report.progress(format_args!(
        "the daemon uses {:.1} MiB of memory with {vms} VMs, {:.2} MiB per VM",
        mib(to_f64(full)),
        mib(each)
    ));
    report.metric(format!("hostd_rss_bytes_{vms}_vms"), to_f64(full), "bytes", Better::Lower);
    report.metric("overhead_bytes_per_vm", each.round(), "bytes", Better::Lower);
    let mut lags = Vec::new();
    for uid in &all {
        let qemu = RealCluster::qemu(uid)?;
        let killed = Instant::now();
        kill(Pid::from_raw(qemu), Signal::SIGKILL).context("cannot kill the VM's QEMU")?;
        let existing = watch.until(uid, |vm| phase_of(vm) != Some(v1::VmPhase::Running)).await?;
        lags.push((existing - killed).as_secs_f64() * 1e3);
    }
    let lags: Series = lags.into_iter().collect();
    report.progress(format_args!("a watching client sees a killed QEMU after {lags:.0} ms"));
    report.metric("status_lag_ms_p99", lags.quantile(0.99), "ms", Better::Lower);
    Ok(())
}
