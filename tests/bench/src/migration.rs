//! Benchmark of live migration: `berth vm migrate` in turns with `virsh migrate --tls`, between the same two hosts.
//!
//! Both guests have the same memory with the same data, and a shared disk. A peer pings each of them meanwhile.

mod pinger;
mod plain;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use berth_lab::{Binaries, Lab, Options};
use berth_model::VmUid;
use serde_json::Value;

use crate::real::Image;
use crate::report::{Better, Report, Series};
use crate::{reaper, scale, usage};
use pinger::{Endpoint, Pinger};
use plain::PlainGuest;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Migrate fewer times, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Guest image, in the format of ./x image tiny --json
    #[arg(long, env = "BERTH_IMAGE_TINY")]
    image: Image,
    /// Directory for the cluster's files
    #[arg(long, default_value = "target/bench-migration")]
    dir: PathBuf,
}

const HOSTS: [&str; 2] = ["h1", "h2"];
/// The peers are on a third host, so that their packets must follow the guest.
const PEER_HOST: &str = "h3";
const MEMORY_MIB: u64 = 2048;
/// Fills 800 MiB, because pages of zeros are not sent. The plain guest gets no address by DHCP.
const USER_DATA: &str = "#!/bin/sh
ip -4 address show eth0 | grep -q inet || ip address add 172.16.0.2/24 dev eth0
dd if=/dev/urandom of=/tmp/block bs=1M count=4
for number in $(seq 200); do cat /tmp/block; done > /tmp/filler && echo memory is filled > /dev/console
";
const FILLED: &str = "memory is filled";
/// Before and after a migration, so that the gap is seen whole and the work that follows it has ended.
const REST: Duration = Duration::from_secs(2);

/// The measurements of one migration.
#[derive(Clone, Copy)]
struct Sample {
    seconds: f64,
    gap_ms: f64,
    /// Of the whole machine: both hosts, their kernels and the controllers.
    cpu_seconds: f64,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    if reaper::run_as_reaper()? {
        return Ok(());
    }
    let mut report = Report::of("migration", args.json);
    let dir = std::path::absolute(scale::fresh(&args.dir)?)?;
    let programs = crate::cluster::own_programs()?;
    let mut options = Options::new(dir.join("lab"), Binaries::in_dir(&programs));
    (options.hosts, options.host_slice.memory_mib, options.host_slice.hugepages_2m) = (3, 2 * MEMORY_MIB, 0);
    let lab = Lab::up(&options)?;
    plain::set_up_tls(&lab, &dir)?;
    let cluster = Cluster { lab: &lab, program: programs.join("berth") };
    let (vm, berth_pinger) = cluster.start_guest(&dir, &args.image)?;
    let (plain, plain_pinger) = PlainGuest::start(&lab, &dir, &args.image, &vm)?;
    report.progress("both guests have filled their memory");

    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for round in 0..if args.quick { 2 } else { 10 } {
        let (from, to) = (HOSTS[round % 2], HOSTS[1 - round % 2]);
        ours.push(measure(&berth_pinger, || cluster.run(&format!("vm migrate guest --to {to}")).map(drop))?);
        theirs.push(measure(&plain_pinger, || plain.migrate(from, to))?);
    }
    let series = |samples: &[Sample], value: fn(&Sample) -> f64| samples.iter().map(value).collect::<Series>();
    let seconds = [&ours, &theirs].map(|samples| series(samples, |sample| sample.seconds));
    let gaps = [&ours, &theirs].map(|samples| series(samples, |sample| sample.gap_ms));
    report.progress(format_args!("seconds: Berth {}, virsh {}", seconds[0], seconds[1]));
    report.progress(format_args!("ms without an answer: Berth {}, virsh {}", gaps[0], gaps[1]));
    let cpu = [&ours, &theirs].map(|samples| series(samples, |sample| sample.cpu_seconds));
    report.progress(format_args!("seconds of CPU time: Berth {}, virsh {}", cpu[0], cpu[1]));
    report.metric("cpu_time_ratio_vs_virsh", cpu[0].median() / cpu[1].median(), "ratio", Better::Lower);
    report.metric("total_time_ratio_vs_virsh", seconds[0].median() / seconds[1].median(), "ratio", Better::Lower);
    report.metric("ping_gap_beyond_virsh", gaps[0].median() - gaps[1].median(), "ms", Better::Lower);
    report.print()
}

fn measure(pinger: &Pinger, migrate: impl FnOnce() -> Result<()>) -> Result<Sample> {
    let ((seconds, cpu_seconds), gap) = pinger.longest_gap_during(|| {
        let before_rest = usage::busy()?;
        std::thread::sleep(REST);
        let (started, after_rest) = (Instant::now(), usage::busy()?);
        migrate()?;
        let seconds = started.elapsed().as_secs_f64();
        std::thread::sleep(REST);
        // The guests and the pings need this much without a migration.
        let background = (after_rest - before_rest) * started.elapsed().div_duration_f64(REST);
        Ok((seconds, usage::busy()? - after_rest - background))
    })?;
    Ok(Sample { seconds, cpu_seconds, gap_ms: gap.as_secs_f64() * 1000.0 })
}

/// What the plain guest copies from Berth's.
struct BerthGuest {
    seed: PathBuf,
    machine_type: String,
    cpu_model: String,
}

struct Cluster<'a> {
    lab: &'a Lab,
    /// Path of the program `berth`.
    program: PathBuf,
}

impl Cluster<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.env("BERTH_CONFIG", self.lab.admin_config_path()).args(line.split(' '));
        command
    }

    fn run(&self, line: &str) -> Result<Vec<u8>> {
        output_of(&mut self.command(line))
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.run(&format!("{line} --output json"))?)?)
    }

    fn start_guest(&self, dir: &Path, image: &Image) -> Result<(BerthGuest, Pinger)> {
        let (pool, user_data) = (dir.join("pool"), dir.join("user-data"));
        fs::create_dir(&pool)?;
        fs::write(&user_data, USER_DATA)?;
        self.run(&format!("image create tiny --file {}", image.path.display()))?;
        self.run(&format!("pool create shared --kind shared-directory --path {}", pool.display()))?;
        let create = |name: &str, more: &str| {
            self.json(&format!("vm create {name} --image tiny --cpus 1 --performance standard {more}"))
        };
        // It only owns the tap and the address of the pinger.
        let peer = create("peer", &format!("--memory 64MiB --halted --on-hosts kubernetes.io/hostname={PEER_HOST}"))?;
        for host in [PEER_HOST, HOSTS[1]] {
            self.run(&format!("host cordon {host}"))?;
        }
        let guest =
            create("guest", &format!("--memory {MEMORY_MIB}MiB --class shared --user-data {}", user_data.display()))?;
        self.run(&format!("host uncordon {}", HOSTS[1]))?;
        output_of(self.command("vm console guest --timeout 10m").args(["--until", FILLED]))?;

        let tap = berth_hostnet::tap_name(VmUid(text_at(&peer, "/metadata/uid")?.parse()?), 0);
        let pinger = Pinger::open(self.lab, &tap, endpoint_of(&peer)?, endpoint_of(&guest)?)?;
        let seed = format!("run/berth/seeds/{}.seed", text_at(&guest, "/metadata/uid")?);
        let guest = BerthGuest {
            seed: self.lab.member_dir(HOSTS[0])?.join(seed),
            machine_type: text_at(&guest, "/spec/machineType")?.to_owned(),
            cpu_model: text_at(&guest, "/spec/cpuModel")?.to_owned(),
        };
        Ok((guest, pinger))
    }
}

fn endpoint_of(vm: &Value) -> Result<Endpoint> {
    let (mac, address) = (text_at(vm, "/status/addresses/0/mac")?, text_at(vm, "/status/addresses/0/address")?);
    Ok(Endpoint { mac: mac.parse()?, address: address.parse()? })
}

fn text_at<'a>(vm: &'a Value, pointer: &str) -> Result<&'a str> {
    vm.pointer(pointer).and_then(Value::as_str).with_context(|| format!("the VM has no {pointer}: {vm}"))
}

fn output_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}
