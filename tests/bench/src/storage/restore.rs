//! Compares the boot of a VM from its backup with its usual one, each from the command until the guest is up.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::boot::wait_for_boot;
use crate::real::{HOST, RealCluster};
use crate::report::{Better, Report, Series};

const FILL_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn measure(cluster: &RealCluster, image: &str, rounds: u32, report: &mut Report) -> Result<()> {
    let vault = cluster.folder().join("vault");
    fs::create_dir(&vault)?;
    cluster.berth(&format!("pool create vault --kind backup-directory --path {}", vault.display()))?;
    let create = format!("vm create guest --image {image} --cpus 1 --memory 256MiB --performance standard");
    boot(cluster, &create).await?;
    cluster.berth("backup create saved --vm guest")?;
    remove(cluster).await?;
    let mut times = Vec::new();
    for _ in 0..rounds {
        let usual = boot(cluster, &create).await?;
        remove(cluster).await?;
        times.push((usual, boot(cluster, "backup restore saved --instant").await?));
        remove(cluster).await?;
    }
    let usual: Series = times.iter().map(|(usual, _)| *usual).collect();
    let restored: Series = times.iter().map(|(_, restored)| *restored).collect();
    report.progress(format_args!("boot: usual {usual:.2} s, from the backup {restored:.2} s"));
    let ratios: Series = times.iter().map(|(usual, restored)| restored / usual).collect();
    report.metric("boot_time_from_backup_vs_usual", ratios.median(), "ratio", Better::Lower);
    Ok(())
}

async fn boot(cluster: &RealCluster, command: &str) -> Result<f64> {
    let started = Instant::now();
    cluster.berth(command)?;
    cluster.berth("vm start guest")?;
    let domain = cluster.lab().exec_in(HOST, &["virsh", "list", "--name"])?;
    let uid = domain.trim().strip_prefix("berth-").context("the VM does not run")?;
    wait_for_boot(&cluster.lab().member_dir(HOST)?.join("consoles").join(uid), started).await
}

/// That is refused until its disk is filled.
async fn remove(cluster: &RealCluster) -> Result<()> {
    let started = Instant::now();
    while let Err(error) = cluster.berth("vm delete guest --yes") {
        ensure!(started.elapsed() < FILL_TIMEOUT, error);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}
