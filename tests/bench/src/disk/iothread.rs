//! The CPU time that the IOThread needs for each request of a guest, compared with the same domain on a raw file.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::{boot_disk, wait_for_rates};
use crate::real::bare::{self, BareLibvirt, replaced};
use crate::real::{HOST, RealCluster};
use crate::report::{Better, Report, Series};

pub(super) async fn measure(
    real: &RealCluster,
    libvirt: &mut BareLibvirt,
    ours: &Path,
    console: &Path,
    rounds: u32,
    report: &mut Report,
) -> Result<()> {
    let raw = ours.with_file_name("raw.xml");
    fs::write(&raw, with_raw_disk(real, &fs::read_to_string(ours)?)?)?;
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for side in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
            times[side].push(microseconds_per_request(real, libvirt, [ours, &raw][side], console).await?);
        }
    }
    let ratios: Series = times[0].iter().zip(&times[1]).map(|(ours, raw)| ours / raw).collect();
    let [ours, raw] = times.map(|times| times.into_iter().collect::<Series>());
    report.progress(format_args!("IOThread, µs per request: {ours:.1}; with a raw file: {raw:.1}; ratio {ratios:.2}"));
    report.metric("iothread_cpu_ratio_vs_raw", ratios.median(), "ratio", Better::Lower);
    Ok(())
}

/// Copies the boot disk to a raw file, and returns a definition that differs only in that.
fn with_raw_disk(real: &RealCluster, xml: &str) -> Result<String> {
    let (disk, file) = boot_disk(xml)?;
    let copy = real.folder().join("disk.raw").display().to_string();
    real.lab()
        .exec_in(HOST, &["qemu-img", "convert", "-f", "qcow2", "-O", "raw", "-S", "0", "-t", "none", file, &copy])?;
    let raw = replaced(disk, "<backingStore type", "</backingStore>", "")?;
    Ok(xml.replacen(disk, &raw.replacen("type='qcow2'", "type='raw'", 1).replacen(file, &copy, 1), 1))
}

async fn microseconds_per_request(
    real: &RealCluster,
    libvirt: &mut BareLibvirt,
    xml: &Path,
    console: &Path,
) -> Result<f64> {
    // The file of the previous run may still exist.
    let _ = fs::remove_file(console);
    libvirt.create(xml).await?;
    wait_for_rates(console).await?;
    let virsh = ["virsh", "--connect", "qemu:///system", "domblkstat", bare::NAME, "vda"];
    let counters = real.lab().exec_in(HOST, &virsh)?;
    let counts = counters.lines().filter(|line| line.contains("_req ")).filter_map(|line| line.rsplit(' ').next());
    let requests: f64 = counts.filter_map(|count| count.parse::<f64>().ok()).sum();
    let nanoseconds = iothread_nanoseconds(RealCluster::qemu_of_domain(bare::NAME)?)?;
    libvirt.destroy().await?;
    Ok(nanoseconds / 1000.0 / requests)
}

fn iothread_nanoseconds(qemu: i32) -> Result<f64> {
    let mut sum = None;
    for task in fs::read_dir(format!("/proc/{qemu}/task"))? {
        let task = task?.path();
        if fs::read_to_string(task.join("comm")).is_ok_and(|name| name.starts_with("IO iothread")) {
            let figures = fs::read_to_string(task.join("schedstat"))?;
            *sum.get_or_insert(0.0) += figures.split(' ').next().unwrap_or_default().parse::<f64>()?;
        }
    }
    sum.context("QEMU has no IOThread")
}
