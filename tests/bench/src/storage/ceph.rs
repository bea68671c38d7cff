//! A pool in Ceph: a clone against `rbd clone`, and a guest's I/O against plain QEMU on the same image.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use berth_lab::Ceph;
use berth_proto::v1;
use berth_proto::v1::pool_service_client::PoolServiceClient;
use berth_proto::v1::secret_service_client::SecretServiceClient;

use super::boot::prepare_seconds;
use super::timed;
use crate::disk::{self, Rates};
use crate::real::{IMAGE, RealCluster, bare, uid_of};
use crate::report::{Better, Report, Series};
use crate::{load, vm_start};

const POOL: &str = "ceph";
const POOL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn measure(cluster: &RealCluster, guest: &Path, rounds: u32, report: &mut Report) -> Result<()> {
    let ceph = Ceph::up(&cluster.folder().join("ceph"), cluster.lab().machine_address())?;
    create_pool(cluster, &ceph).await?;
    // Its VM also brings the image into the pool, and keeps it there.
    let (xml_file, console) = (cluster.folder().join("ceph.xml"), cluster.folder().join("console.log"));
    let xml = disk::definition(cluster, guest, &console, POOL).await?;
    // Plain QEMU gets no NIC either.
    fs::write(&xml_file, bare::replaced(&xml, "<interface ", "</interface>", "")?)?;
    // Even while it is stopped, the VM would leave no CPU for the clones.
    let spec = Some(v1::VmSpec { cpus: Some(1), ..Default::default() });
    let shrink = v1::UpdateVmRequest {
        write: Some(load::write()),
        name: "disk".into(),
        spec,
        fields: vec!["cpus".into()],
        ..Default::default()
    };
    cluster.vms().update_vm(shrink).await?;
    let images = ceph.run("rbd ls vms")?;
    let (bases, disks): (Vec<_>, Vec<_>) = images.lines().partition(|name| name.starts_with("berth-image-"));
    let (base, image) = bases.first().zip(disks.first()).context("the pool lacks the disk or its image")?;

    let (mut clones, mut command_line) = (Vec::new(), String::new());
    for round in 0..rounds {
        let ours;
        (ours, command_line) = clone_with_berth(cluster, format!("clone-{round}")).await?;
        let names = [format!("vms/{base}@sealed"), format!("vms/plain-{round}")];
        clones.push((ours, timed(ceph.command("rbd").args(["clone", "--rbd-default-clone-format=2"]).args(names))?));
    }
    report_pairs(report, "rbd_clone_time_vs_rbd_clone", &clones, Better::Lower);

    let mut libvirt = cluster.bare()?;
    // The first guest fills the area.
    disk::run_guest(&mut libvirt, &xml_file, &console).await?;
    let (mut reads, mut writes) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let plain = run_plain_qemu(cluster, &ceph, image, &xml, &command_line, &console).await?;
        let ours = disk::run_guest(&mut libvirt, &xml_file, &console).await?;
        reads.push((ours.reads, plain.reads));
        writes.push((ours.writes, plain.writes));
    }
    report_pairs(report, "rbd_reads_vs_qemu", &reads, Better::Higher);
    report_pairs(report, "rbd_writes_vs_qemu", &writes, Better::Higher);
    Ok(())
}

fn report_pairs(report: &mut Report, name: &str, pairs: &[(f64, f64)], better: Better) {
    let series = |value: fn(&(f64, f64)) -> f64| pairs.iter().map(value).collect::<Series>();
    let (ours, theirs, ratios) = (series(|pair| pair.0), series(|pair| pair.1), series(|pair| pair.0 / pair.1));
    report.progress(format_args!("{name}: {ours:.3} against {theirs:.3}; ratio {ratios:.2}"));
    report.metric(name, ratios.median(), "ratio", better);
}

async fn create_pool(cluster: &RealCluster, ceph: &Ceph) -> Result<()> {
    let data = fs::read(ceph.keyring())?;
    let secret = v1::CreateSecretRequest { write: Some(load::write()), name: POOL.into(), data, ..Default::default() };
    SecretServiceClient::new(cluster.channel()).create_secret(secret).await?;
    let spec = v1::StoragePoolSpec {
        kind: "rbd".into(),
        location: Ceph::POOL.into(),
        monitors: vec![ceph.monitor().to_string()],
        secret: POOL.into(),
        ..Default::default()
    };
    let (mut pools, started) = (PoolServiceClient::new(cluster.channel()), Instant::now());
    pools
        .create_pool(v1::CreatePoolRequest { write: Some(load::write()), name: POOL.into(), spec: Some(spec) })
        .await?;
    loop {
        let request = v1::GetPoolRequest { name: POOL.into(), ..Default::default() };
        let pool = pools.get_pool(request).await?.into_inner().pool.unwrap_or_default();
        if pool.ready_hosts > 0 {
            return Ok(());
        }
        ensure!(started.elapsed() < POOL_TIMEOUT, "the host cannot use the pool: {:?}", pool.hosts);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the seconds of the host's step that creates disk and seed, and the command line of the VM's QEMU.
async fn clone_with_berth(cluster: &RealCluster, name: String) -> Result<(f64, String)> {
    let request = v1::CreateVmRequest {
        write: Some(load::write()),
        name: name.clone(),
        spec: Some(v1::VmSpec {
            cpus: Some(1),
            memory_bytes: Some(256 << 20),
            performance: v1::Performance::Standard.into(),
            image: IMAGE.into(),
            nics: Some(v1::Nics::default()),
            ..v1::VmSpec::default()
        }),
        boot_disk: Some(v1::BootDiskOptions { storage_class: POOL.into(), ..Default::default() }),
        ..v1::CreateVmRequest::default()
    };
    let (mut watch, before) = (cluster.watch().await?, prepare_seconds(cluster).await?);
    let uid = uid_of(cluster.vms().create_vm(request).await?.into_inner())?;
    watch.phase(&uid, v1::VmPhase::Running).await?;
    let seconds = prepare_seconds(cluster).await? - before;
    let command_line = fs::read_to_string(format!("/proc/{}/cmdline", RealCluster::qemu(&uid)?))?;
    vm_start::remove(cluster, &mut watch, name, &uid).await?;
    Ok((seconds, command_line))
}

/// With the disks of `xml` and the CPU of `command_line`, on the same host, and otherwise with the defaults of QEMU and Ceph.
async fn run_plain_qemu(
    cluster: &RealCluster,
    ceph: &Ceph,
    image: &str,
    xml: &str,
    command_line: &str,
    console: &Path,
) -> Result<Rates> {
    fs::remove_file(console)?;
    let arguments: Vec<_> = command_line.split('\0').collect();
    let mut command = tokio::process::Command::from(cluster.lab().command_in(crate::real::HOST, arguments[0])?);
    command
        .args(arguments.windows(2).filter(|pair| matches!(pair[0], "-accel" | "-cpu")).flatten())
        .args(["-machine", "q35", "-smp", "2", "-m", "256", "-nodefaults", "-display", "none", "-serial"])
        .arg(format!("file:{}", console.display()))
        .args(["-drive", &format!("file=rbd:vms/{image},format=raw,if=virtio,cache=none")])
        .env("CEPH_CONF", ceph.config_file());
    for (file, _) in xml.split("<source file='").skip(1).filter_map(|rest| rest.split_once('\'')) {
        command.args(["-drive", &format!("file={file},format=raw,if=virtio,readonly=on")]);
    }
    let mut qemu = command.kill_on_drop(true).spawn().context("cannot start QEMU")?;
    let rates = disk::wait_for_rates(console).await?;
    // Not killed, because the next client would wait for its lock.
    let pid = nix::unistd::Pid::from_raw(qemu.id().context("QEMU has ended")?.cast_signed());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM)?;
    qemu.wait().await?;
    Ok(rates)
}
