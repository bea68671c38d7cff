//! Compares disks that Berth has created with raw files, through QEMU's block layer alone: an emulated guest is so slow that
//! it hides every difference. fio sends 16 requests at a time to `qemu-nbd`, which has the settings of the VM's definition.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use berth_proto::v1;
use berth_proto::v1::pool_service_client::PoolServiceClient;

use super::{between, boot_disk, create_stopped_vm};
use crate::load;
use crate::real::{HOST, IMAGE, RealCluster};
use crate::report::{Better, Report, Series};

const GIB: u64 = 1 << 30;
const LARGE_DISK_BYTES: u64 = 2048 * GIB;
/// Name of an image of 1 GiB without zeros.
const FULL_IMAGE: &str = "full";
const PREALLOCATING_POOL: &str = "preallocating";
/// They touch half of the clusters of 1 GiB, so most of them are the first in theirs.
const WRITES: Load = Load { kind: "write", count: 6000 };
const SCATTERED_WRITES: Load = Load { kind: "write", count: 30_000 };
const SCATTERED_READS: Load = Load { kind: "read", ..SCATTERED_WRITES };

/// Random requests of 4 KiB. The same count gives the same places.
#[derive(Clone, Copy)]
struct Load {
    kind: &'static str,
    count: u64,
}

/// A file, and how QEMU opens it.
struct Disk {
    options: String,
    cache: String,
    io_mode: String,
}

impl Disk {
    fn of_definition(xml: &str) -> Result<Self> {
        let (disk, file) = boot_disk(xml)?;
        let setting =
            |name: &str| between(disk, &format!(" {name}='"), "'").with_context(|| format!("the disk has no {name}"));
        let tables = between(disk, "<max_size unit='bytes'>", "<").map(|size| format!(",cache-size={size}"));
        let options = format!("driver=qcow2,file.filename={file}{}", tables.unwrap_or_default());
        Ok(Self { options, cache: setting("cache")?.into(), io_mode: setting("io")?.into() })
    }

    fn raw(file: &Path) -> Self {
        let options = format!("driver=raw,file.filename={}", file.display());
        Self { options, cache: "none".into(), io_mode: "native".into() }
    }
}

/// Requests per second in each round, of Berth's disk and of the raw file.
#[derive(Default)]
struct Comparison(Vec<[f64; 2]>);

impl Comparison {
    fn add_round(&mut self, mut rate_of: impl FnMut(usize) -> Result<f64>) -> Result<()> {
        let mut rates = [0.0; 2];
        for side in if self.0.len().is_multiple_of(2) { [0, 1] } else { [1, 0] } {
            rates[side] = rate_of(side)?;
        }
        self.0.push(rates);
        Ok(())
    }

    fn report(&self, name: &str, report: &mut Report) {
        let [ours, raw] = [0, 1].map(|side| self.0.iter().map(|rates| rates[side]).collect::<Series>());
        let ratios: Series = self.0.iter().map(|[ours, raw]| ours / raw).collect();
        report.progress(format_args!("{name} per second: {ours:.0}; raw: {raw:.0}; ratio {ratios:.2}"));
        report.metric(format!("{name}_ratio_vs_raw"), ratios.median(), "ratio", Better::Higher);
    }
}

pub(super) async fn measure(real: &RealCluster, rounds: u32, report: &mut Report) -> Result<()> {
    measure_overlays(real, rounds, report).await?;
    measure_large_disk(real, rounds, report).await?;
    measure_preallocated(real, rounds, report).await
}

async fn measure_overlays(real: &RealCluster, rounds: u32, report: &mut Report) -> Result<()> {
    let (image, raw) = (real.folder().join("full.image"), real.folder().join("full.raw"));
    let mut file = File::create(&image)?;
    // A boot sector that halts.
    let boot_sector = [&[0xfa, 0xf4][..], &[0; 508], &[0x55, 0xaa]].concat();
    io::copy(&mut boot_sector.chain(io::repeat(0xb5)).take(GIB), &mut file)?;
    real.add_image(FULL_IMAGE, &image, GIB).await?;
    fs::copy(&image, &raw)?;
    nix::unistd::sync();
    let (mut first, mut later) = (Comparison::default(), Comparison::default());
    for _ in 0..rounds {
        let disks = [create_disk(real, FULL_IMAGE, GIB, "").await?, Disk::raw(&raw)];
        first.add_round(|side| rate(real, &disks[side], &[WRITES]))?;
        // The same places again, the second time with their tables in the cache.
        later.add_round(|side| rate(real, &disks[side], &[WRITES, WRITES]))?;
        delete_vm(real).await?;
    }
    first.report("first_writes", report);
    later.report("writes", report);
    Ok(fs::remove_file(image).and_then(|()| fs::remove_file(raw))?)
}

async fn measure_large_disk(real: &RealCluster, rounds: u32, report: &mut Report) -> Result<()> {
    let raw = real.folder().join("large.raw");
    File::create(&raw)?.set_len(LARGE_DISK_BYTES)?;
    create_pool(real, "large", false).await?;
    let disks = [create_disk(real, IMAGE, LARGE_DISK_BYTES, "large").await?, Disk::raw(&raw)];
    for disk in &disks {
        rate(real, disk, &[SCATTERED_WRITES])?;
    }
    let mut reads = Comparison::default();
    for _ in 0..rounds {
        // The first pass fills the cache of tables, as the first minutes of a VM do.
        reads.add_round(|side| rate(real, &disks[side], &[SCATTERED_READS, SCATTERED_READS]))?;
    }
    reads.report("large_reads", report);
    fs::remove_file(raw)?;
    delete_vm(real).await
}

async fn measure_preallocated(real: &RealCluster, rounds: u32, report: &mut Report) -> Result<()> {
    let raw = real.folder().join("preallocated.raw");
    create_pool(real, PREALLOCATING_POOL, true).await?;
    let mut writes = Comparison::default();
    for _ in 0..rounds {
        nix::fcntl::posix_fallocate(File::create(&raw)?, 0, (4 * GIB).cast_signed())?;
        let disks = [create_disk(real, IMAGE, 4 * GIB, PREALLOCATING_POOL).await?, Disk::raw(&raw)];
        nix::unistd::sync();
        writes.add_round(|side| rate(real, &disks[side], &[SCATTERED_WRITES]))?;
        delete_vm(real).await?;
    }
    writes.report("preallocated_writes", report);
    Ok(fs::remove_file(raw)?)
}

async fn create_pool(real: &RealCluster, name: &str, preallocate: bool) -> Result<()> {
    let dir = real.folder().join(name);
    fs::create_dir(&dir)?;
    let spec = v1::StoragePoolSpec {
        kind: "directory".to_owned(),
        location: dir.display().to_string(),
        overcommit_percent: 10_000,
        preallocate,
        ..v1::StoragePoolSpec::default()
    };
    let request = v1::CreatePoolRequest { write: Some(load::write()), name: name.to_owned(), spec: Some(spec) };
    PoolServiceClient::new(real.channel()).create_pool(request).await?;
    Ok(())
}

/// The boot disk of a new VM. Only one exists at a time.
async fn create_disk(real: &RealCluster, image: &str, bytes: u64, class: &str) -> Result<Disk> {
    let spec = v1::VmSpec {
        cpus: Some(1),
        memory_bytes: Some(512 << 20),
        image: image.to_owned(),
        disk_size_bytes: Some(bytes),
        ..v1::VmSpec::default()
    };
    Disk::of_definition(&create_stopped_vm(real, "layout", spec, class).await?)
}

async fn delete_vm(real: &RealCluster) -> Result<()> {
    let mut watch = real.watch().await?;
    let request = v1::DeleteVmRequest { write: Some(load::write()), name: "layout".to_owned(), ..Default::default() };
    let uid = crate::real::uid_of(real.vms().delete_vm(request).await?.into_inner())?;
    watch.until(&uid, |vm| vm.is_none()).await.map(drop)
}

/// Runs the loads one after the other on one server. Returns the requests per second of the last.
fn rate(real: &RealCluster, disk: &Disk, loads: &[Load]) -> Result<f64> {
    let (socket, pid_file) = (real.folder().join("nbd.sock"), real.folder().join("nbd.pid"));
    let mut server = real.lab().command_in(HOST, "qemu-nbd")?;
    server.args([
        "--fork",
        "--persistent",
        "--cache",
        &disk.cache,
        "--aio",
        &disk.io_mode,
        "--image-opts",
        &disk.options,
    ]);
    server.arg("--socket").arg(&socket).arg("--pid-file").arg(&pid_file).stdout(Stdio::null());
    ensure!(server.status()?.success(), "qemu-nbd cannot open {}", disk.options);
    let rates: Result<Vec<f64>> = loads.iter().map(|load| run_fio(&socket, *load)).collect();
    // The next server can lock the file only when this one has ended.
    let stop =
        r#"pid=$(cat "$0"); kill $pid; while grep -qs '^State:.[^Z]' /proc/$pid/task/*/status; do sleep 0.02; done"#;
    real.lab().exec_in(HOST, &["sh", "-c", stop, &pid_file.display().to_string()])?;
    rates?.pop().context("there is no load")
}

fn run_fio(socket: &Path, Load { kind, count }: Load) -> Result<f64> {
    let fixed = "--name=disk --ioengine=nbd --bs=4k --iodepth=16 --norandommap --randseed=1 --output-format=json";
    let mut fio = std::process::Command::new("fio");
    fio.args(fixed.split(' ')).arg(format!("--uri=nbd+unix:///?socket={}", socket.display()));
    fio.args([format!("--rw=rand{kind}"), format!("--io_size={}", count * 4096)]);
    let output = fio.output().context("cannot run fio; install it")?;
    ensure!(output.status.success(), "fio failed: {}", String::from_utf8_lossy(&output.stderr));
    // Its engine for NBD prints a line first.
    let start = output.stdout.iter().position(|byte| *byte == b'{').context("fio printed no result")?;
    let result: serde_json::Value = serde_json::from_slice(&output.stdout[start..])?;
    result["jobs"][0][kind]["iops"].as_f64().context("fio printed no rate")
}
