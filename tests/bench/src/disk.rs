//! Benchmark of a VM's disk, by random reads and writes of 4 KiB.
//!
//! [`block_layer`] compares it with a raw file without a guest. In a guest, it is compared with a disk of one queue without
//! an IOThread, and the CPU time of its IOThread with that for a raw file. All use the domain definition that Berth creates,
//! and run in turns. A further one has libvirt's defaults and a cold page cache; its results are shown but are no metric.

mod block_layer;
mod iothread;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use berth_proto::v1;
use tokio::time::sleep;

use crate::load;
use crate::real::bare::{self, BareLibvirt, replaced, without_attribute};
use crate::real::{IMAGE, Image, RealCluster, uid_of};
use crate::report::{Better, Report, Series};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Run fewer measurements, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Measure only this part
    #[arg(long)]
    only: Option<Part>,
    /// Guest image, in the format of ./x image tiny --json
    #[arg(long, env = "BERTH_IMAGE_TINY")]
    image: Image,
    /// Program to run in the guest
    #[arg(long)]
    guest: PathBuf,
    /// Directory for the cluster's files
    #[arg(long, default_value = "target/bench-disk")]
    folder: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, clap::ValueEnum)]
enum Part {
    BlockLayer,
    Iothread,
    Queues,
}

/// Memory of the host, in MiB.
const HOST_MIB: u64 = 2048;
/// Time limit for a guest to boot and measure. The first guest also fills the area.
const GUEST: Duration = Duration::from_secs(120);
/// Arguments of the program: offset and length of the tested area in MiB, behind the image's partitions, and seconds per test.
const AREA: &str = "64 256 3";
/// Number of measurements with libvirt's defaults.
const DEFAULTS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Rates {
    pub(crate) reads: f64,
    pub(crate) writes: f64,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    Report::of("disk", args.json).measure_and_print(async |report| measure(args, report).await)
}

async fn measure(args: &Args, report: &mut Report) -> Result<()> {
    let real = RealCluster::up(&args.folder, HOST_MIB, &args.image).await?;
    let is_wanted = |part| args.only.is_none_or(|only| only == part);
    if is_wanted(Part::BlockLayer) {
        block_layer::measure(&real, if args.quick { 3 } else { 9 }, report).await?;
    }
    if args.only != Some(Part::BlockLayer) {
        let (ours, console) = (real.folder().join("ours.xml"), real.folder().join("console.log"));
        std::fs::write(&ours, definition(&real, &args.guest, &console, "").await?)?;
        let mut baseline = real.bare()?;
        // The first guest fills the area, which takes longer.
        run_guest(&mut baseline, &ours, &console).await?;
        report.progress("the test area of the disk is filled");
        if is_wanted(Part::Iothread) {
            iothread::measure(&real, &mut baseline, &ours, &console, if args.quick { 2 } else { 6 }, report).await?;
        }
        if is_wanted(Part::Queues) {
            measure_queues(args, &mut baseline, ours, &console, report).await?;
        }
    }
    real.down().await
}

async fn measure_queues(
    args: &Args,
    baseline: &mut BareLibvirt,
    ours: PathBuf,
    console: &Path,
    report: &mut Report,
) -> Result<()> {
    let (single, defaults) = (ours.with_file_name("single.xml"), ours.with_file_name("defaults.xml"));
    let definition = std::fs::read_to_string(&ours)?;
    std::fs::write(&single, single_queue(&definition))?;
    std::fs::write(&defaults, libvirt_defaults(&definition))?;
    let mut pairs = Vec::new();
    for pair in 0..if args.quick { 2 } else { 12 } {
        // Alternate which one runs first.
        let order = if pair % 2 == 0 { [&ours, &single] } else { [&single, &ours] };
        let first = run_guest(baseline, order[0], console).await?;
        let second = run_guest(baseline, order[1], console).await?;
        pairs.push(if pair % 2 == 0 { (first, second) } else { (second, first) });
    }
    for (what, of) in [("read", (|rates| rates.reads) as fn(&Rates) -> f64), ("write", |rates| rates.writes)] {
        let (berth_series, theirs): (Series, Series) = (
            pairs.iter().map(|(berth_series, _)| of(berth_series)).collect(),
            pairs.iter().map(|(_, theirs)| of(theirs)).collect(),
        );
        let ratios: Series = pairs.iter().map(|(berth_series, theirs)| of(berth_series) / of(theirs)).collect();
        report.progress(format_args!(
            "{what}s per second: {berth_series:.0}; with one queue: {theirs:.0}; ratio {ratios:.2}"
        ));
        report.metric(format!("disk_ratio_vs_single_queue_{what}"), ratios.median(), "ratio", Better::Higher);
        report.metric(format!("disk_{what}s_per_s"), berth_series.median(), "ops/s", Better::Higher);
    }
    let mut cold = Vec::new();
    for _ in 0..DEFAULTS {
        std::fs::write("/proc/sys/vm/drop_caches", "3").context("cannot drop the page cache")?;
        cold.push(run_guest(baseline, &defaults, console).await?);
    }
    let (reads, writes): (Series, Series) =
        (cold.iter().map(|rates| rates.reads).collect(), cold.iter().map(|rates| rates.writes).collect());
    report.progress(format_args!("libvirt's defaults, cold cache: {reads:.0} reads and {writes:.0} writes per second"));
    Ok(())
}

/// The domain definition that Berth creates for a VM with the template `standard`, changed to write the console to a file and
/// to have the program that measures as a second disk.
pub(crate) async fn definition(real: &RealCluster, program: &Path, console: &Path, class: &str) -> Result<String> {
    let user_data = format!(
        "#cloud-config\nruncmd:\n  - for disk in /dev/vd?; do head -c 4 $disk | grep -q ELF && cat $disk > /tmp/load; done; \
         chmod +x /tmp/load; /tmp/load /dev/$(grep -l 0 /sys/block/vd*/ro | cut -d / -f 4) {AREA} > /dev/console 2>&1\n"
    );
    let spec = v1::VmSpec {
        cpus: Some(2),
        memory_bytes: Some(256 << 20),
        image: IMAGE.to_owned(),
        disk_size_bytes: Some(1 << 30),
        user_data: Some(user_data.into_bytes()),
        ..v1::VmSpec::default()
    };
    let xml = bare::definition(&create_stopped_vm(real, "disk", spec, class).await?)?;
    // The daemon uses the console socket for its own VM. libvirt derives the console element from the serial port.
    let file = format!("<serial type='file'><source path='{}'/></serial>", console.display());
    let xml = replaced(&xml, "<serial type=", "</serial>", &file)?;
    let xml = replaced(&xml, "<console type=", "</console>", "")?;
    let copy = real.folder().join("disk-load");
    std::fs::copy(program, &copy).with_context(|| format!("cannot copy {}", program.display()))?;
    let disk = format!(
        "<disk type='file' device='disk'><driver name='qemu' type='raw'/><source file='{}'/>\
         <target dev='vdz' bus='virtio'/><readonly/></disk></devices>",
        copy.display()
    );
    Ok(xml.replacen("</devices>", &disk, 1))
}

/// Creates a VM with the template `standard`, and stops it once it has its disk. Returns its domain definition.
async fn create_stopped_vm(real: &RealCluster, name: &str, spec: v1::VmSpec, class: &str) -> Result<String> {
    let request = v1::CreateVmRequest {
        write: Some(load::write()),
        name: name.to_owned(),
        spec: Some(v1::VmSpec { performance: v1::Performance::Standard.into(), ..spec }),
        boot_disk: Some(v1::BootDiskOptions { storage_class: class.to_owned(), ..Default::default() }),
        ..v1::CreateVmRequest::default()
    };
    let mut watch = real.watch().await?;
    let uid = uid_of(real.vms().create_vm(request).await?.into_inner())?;
    watch.phase(&uid, v1::VmPhase::Running).await?;
    let stop = v1::StopVmRequest {
        write: Some(load::write()),
        name: name.to_owned(),
        force: true,
        ..v1::StopVmRequest::default()
    };
    real.vms().stop_vm(stop).await?;
    watch.phase(&uid, v1::VmPhase::Stopped).await?;
    real.definition(&uid)
}

/// The text between the first `from` and the next `to`.
fn between<'a>(text: &'a str, from: &str, to: &str) -> Option<&'a str> {
    Some(text.split_once(from)?.1.split_once(to)?.0)
}

/// The element of the boot disk in a domain definition, and its file.
fn boot_disk(xml: &str) -> Result<(&str, &str)> {
    let disk = between(xml, "<disk type='file' device='disk'>", "</disk>").context("the definition has no disk")?;
    Ok((disk, between(disk, "<source file='", "'").context("the disk has no file")?))
}

fn single_queue(xml: &str) -> String {
    without_driver_attributes(xml, &["queues", "iothread"])
}

/// Removes these attributes from the drivers of disks only; NICs and CPU pins have attributes of the same names.
fn without_driver_attributes(xml: &str, names: &[&str]) -> String {
    let one = |element: &str| match element.strip_prefix("driver ").filter(|driver| driver.contains(" type='")) {
        Some(_) => names.iter().fold(element.to_owned(), |element, name| without_attribute(&element, name)),
        None => element.to_owned(),
    };
    xml.split('<').map(one).collect::<Vec<_>>().join("<")
}

fn libvirt_defaults(xml: &str) -> String {
    without_driver_attributes(&single_queue(xml), &["cache", "io", "discard", "detect_zeroes"])
}

/// Runs a guest with this definition and returns its results.
pub(crate) async fn run_guest(baseline: &mut BareLibvirt, xml: &Path, console: &Path) -> Result<Rates> {
    // The file of the previous run may still exist.
    let _ = std::fs::remove_file(console);
    baseline.create(xml).await?;
    let rates = wait_for_rates(console).await?;
    baseline.destroy().await?;
    Ok(rates)
}

pub(crate) async fn wait_for_rates(console: &Path) -> Result<Rates> {
    let started = Instant::now();
    loop {
        let output = std::fs::read(console).unwrap_or_default();
        let output = String::from_utf8_lossy(&output);
        if let Some(rates) = rates_of(&output) {
            return Ok(rates);
        }
        if started.elapsed() > GUEST {
            bail!("the guest printed no result; its console:\n{output}");
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Parses the line `disk-load: reads 1.0 writes 2.0`, once it is complete.
fn rates_of(output: &str) -> Option<Rates> {
    let (line, _) = output.split_once("disk-load: reads ")?.1.split_once('\n')?;
    let (reads, writes) = line.trim().split_once(" writes ")?;
    Some(Rates { reads: reads.parse().ok()?, writes: writes.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_result_line_is_ignored() {
        assert_eq!(rates_of("booting\ndisk-load: reads 10.5 writes 2"), None);
        let whole = rates_of("booting\r\ndisk-load: reads 10.5 writes 2.0\r\nmore");
        assert_eq!(whole, Some(Rates { reads: 10.5, writes: 2.0 }));
    }

    #[test]
    fn comparison_differs_only_in_queues_and_iothread() {
        let driver = "<driver name='qemu' type='qcow2' cache='none' io='native' iothread='1' queues='2'/>";
        assert_eq!(single_queue(driver), "<driver name='qemu' type='qcow2' cache='none' io='native'/>");
        assert_eq!(libvirt_defaults(driver), "<driver name='qemu' type='qcow2'/>");
        let others = "<iothreadpin iothread='1' cpuset='0'/><driver name='vhost' queues='2'/>";
        assert_eq!(libvirt_defaults(others), others);
    }
}
