//! Snapshots as layers: their time with little and with much data, against `virsh`; and reads through eight of them.
//!
//! The directory must have no reflinks. Berth's times are those of its command line. Reads go through QEMU's block layer
//! without a guest, whose emulation would hide the cost.

use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use crate::real::{HOST, IMAGE, RealCluster};
use crate::report::{Better, Report, Series};

const LAYERS: u64 = 8;
/// What the guest itself has, which stays untouched.
const SYSTEM_MIB: u64 = 64;

/// Seconds of each round.
struct Times {
    snapshot: Series,
    revert: Series,
    virsh: Series,
}

/// A running VM, which is the only one.
struct Subject<'a> {
    cluster: &'a RealCluster,
    domain: String,
    data_mib: u64,
}

pub(super) fn measure(cluster: &RealCluster, small_mib: u64, rounds: u32, report: &mut Report) -> Result<()> {
    let mut results = Vec::new();
    for data_mib in [small_mib, 10 * small_mib] {
        let subject = Subject::create(cluster, data_mib)?;
        let Times { snapshot, revert, virsh } = subject.measure_times(rounds)?;
        report.progress(format_args!(
            "{data_mib} MiB: snapshot {snapshot:.3} s, revert {revert:.3} s, virsh {virsh:.3} s"
        ));
        results.push([snapshot, revert, virsh].map(|series| series.median()));
        if data_mib > small_mib {
            subject.measure_reads(rounds, report)?;
        }
        cluster.berth("vm delete layers --yes")?;
    }
    let [[small_snapshot, small_revert, _], [snapshot, revert, virsh]] = [results[0], results[1]];
    report.metric("snapshot_time_with_tenfold_data", snapshot / small_snapshot, "ratio", Better::Lower);
    report.metric("revert_time_with_tenfold_data", revert / small_revert, "ratio", Better::Lower);
    report.metric("snapshot_time_beyond_virsh", snapshot - virsh, "s", Better::Lower);
    Ok(())
}

impl<'a> Subject<'a> {
    fn create(cluster: &'a RealCluster, data_mib: u64) -> Result<Self> {
        let size = SYSTEM_MIB + data_mib;
        cluster.berth(&format!(
            "vm create layers --image {IMAGE} --cpus 1 --memory 128MiB --performance standard --disk-size {size}MiB"
        ))?;
        let subject = Self {
            cluster,
            domain: cluster.lab().exec_in(HOST, &["virsh", "list", "--name"])?.trim().into(),
            data_mib,
        };
        subject.write((0..data_mib).step_by(64), "64M")?;
        Ok(subject)
    }

    fn virsh(&self, commands: &str) -> Result<String> {
        Ok(self.cluster.lab().exec_in(HOST, &["virsh", commands])?)
    }

    /// The offsets are in MiB.
    fn write(&self, offsets: impl Iterator<Item = u64>, length: &str) -> Result<()> {
        let requests =
            offsets.map(|offset| format!("write -P 1 {}M {length}", SYSTEM_MIB + offset)).chain(["flush".into()]);
        for request in requests {
            let device = "/machine/peripheral/virtio-disk0/virtio-backend";
            self.virsh(&format!("qemu-monitor-command {} --hmp 'qemu-io -d {device} \"{request}\"'", self.domain))?;
        }
        Ok(())
    }

    fn top(&self) -> Result<String> {
        let disks = self.virsh(&format!("domblklist {}", self.domain))?;
        Ok(disks.lines().find_map(|line| line.trim().strip_prefix("vda")).context("the VM has no disk")?.trim().into())
    }

    fn measure_times(&self, rounds: u32) -> Result<Times> {
        let (cluster, mut times) = (self.cluster, Vec::new());
        for _ in 0..rounds {
            let (before, snapshot) = (self.top()?, cluster.berth("snapshot create timed --vm layers --freeze 0")?);
            ensure!(self.top()? != before, "the snapshot is no layer; name a directory without reflinks");
            // The revert undoes this too.
            let overlay = cluster.folder().join("virsh.qcow2");
            let started = Instant::now();
            self.virsh(&format!(
                "snapshot-create-as {} --disk-only --no-metadata --diskspec vda,file={}",
                self.domain,
                overlay.display()
            ))?;
            let virsh = started.elapsed().as_secs_f64();
            cluster.berth("vm stop layers --force")?;
            std::fs::remove_file(overlay)?;
            times.push([snapshot, cluster.berth("snapshot restore timed --yes")?, virsh]);
            cluster.berth("vm start layers")?;
            cluster.berth("snapshot delete timed --yes")?;
            // So that each snapshot seals all the data.
            while self.top()? != before {
                ensure!(started.elapsed().as_secs() < 120, "the layers were not merged");
                std::thread::sleep(std::time::Duration::from_millis(200));
            }
        }
        let [snapshot, revert, virsh] = [0, 1, 2].map(|column| times.iter().map(|round| round[column]).collect());
        Ok(Times { snapshot, revert, virsh })
    }

    /// Nearly all data is in the lowest layer, and each other one has tables for the whole disk: the slowest case.
    fn measure_reads(&self, rounds: u32, report: &mut Report) -> Result<()> {
        let base = self.top()?;
        for layer in 1..LAYERS {
            self.cluster.berth(&format!("snapshot create layer-{layer} --vm layers --freeze 0"))?;
            self.write((layer..self.data_mib).step_by(256), "64k")?;
        }
        let top = self.top()?;
        self.cluster.berth("vm stop layers --force")?;
        for (name, load) in [
            ("scattered", "-s 4k -S 1028k -d 32 -c 60000"),
            ("single", "-s 4k -S 1028k -d 1 -c 5000"),
            ("sequential", "-s 1M -d 8 -c 600"),
        ] {
            let read = |file: &str| time_reads(file, load);
            read(&base)?;
            let ratios = (0..3 * rounds).map(|_| Ok(read(&base)? / read(&top)?)).collect::<Result<Series>>()?;
            report.progress(format_args!("{name} reads through {LAYERS} layers against one: {ratios:.2}"));
            report.metric(format!("{name}_read_speed_through_eight_layers"), ratios.median(), "ratio", Better::Higher);
        }
        (1..LAYERS).try_for_each(|layer| self.cluster.berth(&format!("snapshot delete layer-{layer} --yes")).map(drop))
    }
}

/// The seconds that `qemu-img` counts. Its own life would include the closing of each file, for which no guest waits.
fn time_reads(file: &str, load: &str) -> Result<f64> {
    let output =
        Command::new("qemu-img").args(["bench", "-t", "none", "-i", "native", file]).args(load.split(' ')).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let seconds = text.lines().find_map(|line| line.strip_prefix("Run completed in ")?.strip_suffix(" seconds."));
    Ok(seconds
        .with_context(|| format!("qemu-img bench failed: {}", String::from_utf8_lossy(&output.stderr)))?
        .parse()?)
}
