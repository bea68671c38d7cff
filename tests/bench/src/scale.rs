//! Benchmark of a large cluster: three real controllers, 1,000 host daemons with simulated hypervisors, and 50,000 VMs.
//!
//! The controllers run with the release profile and the settings of their package. All requests use gRPC with mutual
//! TLS, and the controllers' own metrics count them. The load generator is this process, with one thread. The CPU time
//! of each process is shown, so that you can see what limits the results. The hosts stand for 1,000 other machines, so
//! their process has a higher priority than the measured ones.

mod backups;
mod beside;
mod bmcs;
pub(crate) mod drive;
mod leader_change;
mod rack;
pub(crate) mod vms;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use berth_proto::v1;
use berth_proto::v1::host_service_client::HostServiceClient;
use berth_proto::v1::image_service_client::ImageServiceClient;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::sleep;

use crate::cluster::{Cluster, Keys, System, own_programs};
use crate::fleet::{self, Fleet, host_name};
use crate::load;
use crate::report::{Better, Report, Series};
use crate::usage;
use crate::wire;
use drive::{Drive, Placed};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Use 50 hosts and 1,000 VMs, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Number of hosts [default: 1000, with --quick 50]
    #[arg(long)]
    hosts: Option<u64>,
    /// Number of VMs [default: 50 per host, with --quick 20]
    #[arg(long)]
    vms: Option<u64>,
    /// Number of backups of each VM. A new member then replaces one, and catches up
    #[arg(long, default_value_t = 0)]
    backups: u64,
    /// Only create the VMs, in turns with the programs in this directory, such as that of `./x released 0.2 --optimised`
    #[arg(long, value_name = "DIR", conflicts_with = "backups")]
    beside: Option<PathBuf>,
    /// Number of those turns
    #[arg(long, default_value_t = 3, requires = "beside")]
    rounds: u32,
    /// Keep the cluster running for this time before the end, in seconds, to inspect it with other tools
    #[arg(long, default_value_t = 0)]
    linger: u64,
    /// Directory for all data, on the disk to measure
    #[arg(long, default_value = "target/bench-scale")]
    folder: PathBuf,
}

/// Time for which the empty cluster runs before its memory is measured.
const EMPTY_FOR: Duration = Duration::from_secs(5);
/// Pause before the idle cluster is measured.
const REST: Duration = Duration::from_secs(10);
/// Time limit for a member to read a large state.
const CATCH_UP: Duration = Duration::from_mins(20);
/// Number of VMs created per second while the delay until hosts receive them is measured.
const PACE: u64 = 50;
/// One in so many hosts is in the rack that is lost: 40 of 1,000, with about 2,000 VMs.
const HOSTS_PER_LOST_HOST: u64 = 25;
/// Number of concurrent updates of hosts or VMs.
const UPDATES: usize = 16;

/// Metrics of the controllers.
const COMMANDS: &str = "berth_commands_applied_total";
const LOG_BYTES: &str = "berth_raft_appended_bytes_total";
const HEARTBEATS: &str = "berth_host_heartbeats_total";

pub(crate) fn run(args: &Args) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop = berth_telemetry::shutdown_signal().context("cannot install signal handlers")?;
        tokio::select! {
            outcome = measure(args) => outcome,
            () = stop.cancelled() => Err(anyhow::anyhow!("interrupted")),
        }
    })
}

async fn measure(args: &Args) -> Result<()> {
    let dir = fresh(&args.folder)?;
    let keys = Keys::make(&dir.join("tls"))?;
    if let Some(other) = &args.beside {
        return beside::compare(args, other, &dir, &keys).await;
    }
    let mut scale = Scale::start(args, own_programs()?, &dir, &keys).await?;
    scale.empty().await?;
    let rack = Fleet::start(&scale.cluster, &keys, &dir, 1..=scale.rack_size())?;
    let others = scale.join(&dir, scale.rack_size() + 1).await?;
    let fleets: Vec<_> = others.iter().chain([&rack]).collect();
    let new_vms_per_s = scale.create(&fleets).await?.vms_per_s;
    if args.backups > 0 {
        scale.back_up(args.backups).await?;
    }
    scale.idle().await?;
    scale.read().await?;
    scale.told(&rack).await?;
    sleep(Duration::from_secs(args.linger)).await;
    scale.change_leader(&fleets).await?;
    scale.lose_rack(rack, new_vms_per_s).await?;
    try_join_all(others.into_iter().map(Fleet::stop)).await?;
    scale.cluster.discard().await?;
    std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    scale.report.print()
}

/// Creates an empty directory, and deletes an existing one first.
pub(crate) fn fresh(dir: &Path) -> Result<PathBuf> {
    let dir = std::path::absolute(dir)?;
    if dir.exists() {
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir)
}

/// Creates the image of all VMs in the cluster.
pub(crate) async fn make_image(api: &str, keys: &Keys) -> Result<()> {
    let request = v1::CreateImageRequest {
        write: Some(load::write()),
        name: vms::IMAGE.to_owned(),
        spec: Some(v1::ImageSpec { sha256: vms::SHA256.to_owned(), virtual_size_bytes: vms::IMAGE_BYTES }),
        ..v1::CreateImageRequest::default()
    };
    ImageServiceClient::new(wire::channel(api, &keys.client)).create_image(request).await?;
    load::make_network(wire::channel(api, &keys.client)).await
}

/// State of the benchmark.
struct Scale<'a> {
    cluster: Cluster<'a>,
    keys: &'a Keys,
    report: Report,
    hosts: u64,
    vms: u64,
    /// Number of pages that are listed; ten times as many single VMs are read.
    pages: u64,
    /// Duration of the idle measurement, and of creating VMs at a fixed rate, in seconds.
    rest: u64,
}

/// Metrics and resource usage at one time.
struct Sample {
    leader: usize,
    commands: u64,
    log_bytes: u64,
    heartbeats: u64,
    /// CPU time of each member, in seconds.
    cpu: Vec<f64>,
    /// CPU time that the hypervisor below this machine withheld (steal time), in seconds.
    stolen: f64,
    at: Instant,
}

/// What the creation of all VMs has shown.
struct Creation {
    vms_per_s: f64,
    leader_peak_bytes: f64,
}

impl<'a> Scale<'a> {
    async fn start(args: &Args, programs: PathBuf, dir: &Path, keys: &'a Keys) -> Result<Self> {
        let hosts = args.hosts.unwrap_or(if args.quick { 50 } else { 1000 });
        ensure!(hosts > 1, "--hosts must be at least 2, because some are lost");
        Ok(Self {
            cluster: Cluster::start_with(programs, System::Controller, &dir.join("controllers"), keys).await?,
            keys,
            report: Report::of("scale", args.json),
            hosts,
            vms: args.vms.unwrap_or(hosts * if args.quick { 20 } else { 50 }),
            pages: if args.quick { 10 } else { 200 },
            rest: if args.quick { 10 } else { 30 },
        })
    }

    async fn moment(&mut self) -> Result<Sample> {
        let (leader, _) = self.cluster.settled().await?;
        let page = self.cluster.metrics(leader).await?;
        let cpu = |member: &crate::cluster::Member| Ok(usage::of_process(member.pid()?)?.cpu_s);
        Ok(Sample {
            leader,
            commands: page.value(COMMANDS)?,
            log_bytes: page.value(LOG_BYTES)?,
            heartbeats: page.value(HEARTBEATS)?,
            cpu: self.cluster.members.iter().map(cpu).collect::<Result<_>>()?,
            stolen: usage::stolen()?,
            at: Instant::now(),
        })
    }

    /// Takes a sample. Fails if the leader has changed since `before`.
    async fn moment_since(&mut self, before: &Sample) -> Result<Sample> {
        let now = self.moment().await?;
        ensure!(now.leader == before.leader, "invalid measurement: the leader changed");
        Ok(now)
    }

    async fn empty(&mut self) -> Result<()> {
        sleep(EMPTY_FOR).await;
        let (leader, _) = self.cluster.settled().await?;
        let memory = usage::memory(self.cluster.members[leader].pid()?)?;
        self.metric("leader_empty_rss_bytes", to_f64(memory), "bytes", Better::Lower);
        Ok(())
    }

    const fn rack_size(&self) -> u64 {
        self.hosts.div_ceil(HOSTS_PER_LOST_HOST)
    }

    /// Starts the hosts from the number `first` on, and waits for all.
    async fn join(&mut self, dir: &Path, first: u64) -> Result<Vec<Fleet>> {
        let (leader, _) = self.cluster.settled().await?;
        let api = self.cluster.members[leader].api.to_string();
        make_image(&api, self.keys).await?;
        let mut fleets = Vec::new();
        let channel = wire::channel(&api, &self.keys.client);
        for first in (first..=self.hosts).step_by(fleet::MAX_HOSTS.try_into()?) {
            let last = self.hosts.min(first + fleet::MAX_HOSTS - 1);
            let mut fleet = Fleet::start(&self.cluster, self.keys, dir, first..=last)?;
            fleet.ready(channel.clone(), last).await?;
            fleets.push(fleet);
        }
        self.report.progress(format_args!("{} hosts are connected", self.hosts));
        stream::iter(1..=self.hosts)
            .map(|number| {
                let mut client = HostServiceClient::new(channel.clone());
                async move { client.update_host(vms::marks(&host_name(number), number)).await }
            })
            .buffer_unordered(UPDATES)
            .try_for_each(async |_| Ok(()))
            .await?;
        Ok(fleets)
    }

    async fn create(&mut self, fleets: &[&Fleet]) -> Result<Creation> {
        let before = self.moment().await?;
        let own = std::process::id();
        let pids = fleets.iter().map(|fleet| fleet.pid()).collect::<Result<Vec<_>>>()?;
        let cpu_of_hosts = || pids.iter().map(|pid| Ok(usage::of_process(*pid)?.cpu_s)).sum::<Result<f64>>();
        let (hosts_before, own_before) = (cpu_of_hosts()?, usage::of_process(own)?);
        let mut drive = Drive::new(&self.cluster.members[before.leader].api.to_string(), self.keys);
        let created = drive.create(0..self.vms).await?;
        let accepted = before.at.elapsed().as_secs_f64();
        self.report.progress(format_args!(
            "{} VMs were accepted in {accepted:.1} s ({:.0}/s, {} retries)",
            self.vms,
            to_f64(self.vms) / accepted,
            created.retries,
        ));
        let placed = drive.until_running(self.vms).await?;
        let elapsed = before.at.elapsed().as_secs_f64();
        let after = self.moment_since(&before).await?;
        let leader = self.cluster.members[before.leader].pid()?;
        let vms = to_f64(self.vms);
        self.say_cpu(&before, &after);
        self.report.progress(format_args!(
            "CPU time: hosts {:.1} s, load generator {:.1} s; memory of the hosts: {:.0} MiB; load average {}",
            cpu_of_hosts()? - hosts_before,
            usage::of_process(own)?.since(own_before).cpu_s,
            to_f64(pids.iter().copied().map(usage::memory).sum::<Result<u64>>()?) / f64::from(1 << 20),
            load_average()?,
        ));
        self.show_mix(&placed);
        self.metric("vms_per_s", vms / elapsed, "1/s", Better::Higher);
        let cpu_s = after.cpu[before.leader] - before.cpu[before.leader];
        self.metric("leader_cpu_ms_per_vm", 1e3 * cpu_s / vms, "ms", Better::Lower);
        self.metric("commands_per_vm", to_f64(after.commands - before.commands) / vms, "count", Better::Lower);
        self.metric("log_bytes_per_vm", to_f64(after.log_bytes - before.log_bytes) / vms, "bytes", Better::Lower);
        self.metric("leader_rss_bytes", to_f64(usage::memory(leader)?), "bytes", Better::Lower);
        let leader_peak_bytes = to_f64(usage::most_memory(leader)?);
        self.metric("leader_peak_rss_bytes", leader_peak_bytes, "bytes", Better::Lower);
        Ok(Creation { vms_per_s: vms / elapsed, leader_peak_bytes })
    }

    async fn back_up(&mut self, days: u64) -> Result<()> {
        let before = self.moment().await?;
        let absent = (before.leader + 1) % self.cluster.members.len();
        self.cluster.kill(absent).await?;
        let leader = &self.cluster.members[before.leader];
        let (pid, member) = (leader.pid()?, wire::credentials(&self.keys.member_folder(absent))?);
        let (memory, mut drive) = (usage::memory(pid)?, Drive::new(&leader.api.to_string(), self.keys));
        backups::add(wire::channel(&leader.peer.to_string(), &member), &mut drive, days).await?;
        self.report.progress(format_args!("{} backups were imported", days * self.vms));
        self.cluster.replace(absent, before.leader).await?;
        let started = Instant::now();
        self.cluster.settled_within(CATCH_UP).await?;
        self.metric("member_catches_up_s", started.elapsed().as_secs_f64(), "s", Better::Lower);
        self.moment_since(&before).await?;
        let growth = usage::memory(pid)?.saturating_sub(memory);
        self.metric("leader_bytes_per_backup", to_f64(growth) / to_f64(days * self.vms), "bytes", Better::Lower);
        self.metric("leader_peak_rss_with_backups_bytes", to_f64(usage::most_memory(pid)?), "bytes", Better::Lower);
        Ok(())
    }

    fn show_mix(&mut self, placed: &Placed) {
        let share = |part: u64| 100.0 * to_f64(part) / to_f64(placed.vms.max(1));
        let booked = 100.0 * to_f64(placed.booked) / (to_f64(self.hosts) * 512.0 * f64::from(1 << 30));
        for (name, value) in [
            ("mix_density", share(placed.density)),
            ("mix_standard", share(placed.standard)),
            ("mix_high", share(placed.high)),
            ("mix_with_rules", share(placed.with_rules)),
            ("memory_booked", booked),
        ] {
            self.metric(name, value, "%", Better::Higher);
        }
        self.metric("vms_on_the_fullest_host", to_f64(placed.fullest()), "VMs", Better::Higher);
    }

    /// Measures the cluster with all VMs running and without requests.
    async fn idle(&mut self) -> Result<()> {
        sleep(REST).await;
        let before = self.moment().await?;
        sleep(Duration::from_secs(self.rest)).await;
        let after = self.moment_since(&before).await?;
        let seconds = after.at.duration_since(before.at).as_secs_f64();
        self.say_cpu(&before, &after);
        let percent = 100.0 * (after.cpu[before.leader] - before.cpu[before.leader]) / seconds;
        self.metric("leader_idle_cpu_percent", percent, "%", Better::Lower);
        let heartbeats = after.heartbeats - before.heartbeats;
        ensure!(heartbeats > 0, "no heartbeat was received for {seconds:.0} s");
        let commands = after.commands - before.commands;
        self.report.progress(format_args!("idle for {seconds:.0} s: {commands} commands and {heartbeats} heartbeats"));
        self.metric("commands_per_heartbeat", to_f64(commands) / to_f64(heartbeats), "count", Better::Lower);
        Ok(())
    }

    async fn read(&mut self) -> Result<()> {
        let (leader, _) = self.cluster.settled().await?;
        let mut drive = Drive::new(&self.cluster.members[leader].api.to_string(), self.keys);
        let (pages, bytes) = drive.list(self.pages).await?;
        let gets = drive.get(10 * self.pages, self.vms).await?;
        self.report.progress(format_args!(
            "lists of 500 VMs: {pages:.2} ms, at most {} KiB; single VMs: {gets:.2} ms",
            bytes >> 10
        ));
        self.metric("list_page_500_ms_p99", pages.quantile(0.99), "ms", Better::Lower);
        self.metric("get_ms_p99", gets.quantile(0.99), "ms", Better::Lower);
        Ok(())
    }

    async fn told(&mut self, fleet: &Fleet) -> Result<()> {
        let before = self.moment().await?;
        let mut drive = Drive::new(&self.cluster.members[before.leader].api.to_string(), self.keys);
        let first = self.vms;
        let accepted = drive.paced(first..first + PACE * self.rest, PACE).await?;
        let deadline = Instant::now() + Duration::from_secs(60);
        let reported = loop {
            let reported = fleet.told()?;
            if accepted.keys().all(|vm| reported.contains_key(vm)) {
                break reported;
            }
            ensure!(Instant::now() < deadline, "hosts did not receive all accepted VMs in time");
            sleep(Duration::from_millis(200)).await;
        };
        let after = self.moment_since(&before).await?;
        self.say_cpu(&before, &after);
        let millis = |(vm, at): (&String, &Duration)| reported[vm].saturating_sub(*at).as_secs_f64() * 1e3;
        let spans: Series = accepted.iter().map(millis).collect();
        self.report
            .progress(format_args!("from the answer to the client to the synced ledger of the host: {spans:.1} ms"));
        self.metric("accept_to_host_told_ms_p50", spans.quantile(0.5), "ms", Better::Lower);
        self.metric("accept_to_host_told_ms_p99", spans.quantile(0.99), "ms", Better::Lower);
        Ok(())
    }

    async fn lose_rack(&mut self, fleet: Fleet, new_vms_per_s: f64) -> Result<()> {
        let before = self.moment().await?;
        let channel = wire::channel(&self.cluster.members[before.leader].api.to_string(), &self.keys.client);
        let hosts = (1..=self.rack_size()).map(host_name).collect();
        let rack::Recovery { vms, elapsed } = rack::lose(&channel, fleet, &hosts).await?;
        self.moment_since(&before).await?;
        let (seconds, hosts) = (elapsed.as_secs_f64(), hosts.len());
        self.report
            .progress(format_args!("{vms} VMs of {hosts} lost hosts ran again {seconds:.2} s after the first fence"));
        let rate = to_f64(vms) / seconds;
        self.metric("recovered_vms_per_s", rate, "1/s", Better::Higher);
        self.metric("recovered_to_new_vms", rate / new_vms_per_s, "ratio", Better::Higher);
        Ok(())
    }

    fn metric(&mut self, name: &'static str, value: f64, unit: &'static str, better: Better) {
        self.report.progress(format_args!("{name}: {value:.3} {unit}"));
        self.report.metric(name, value, unit, better);
    }

    fn say_cpu(&self, before: &Sample, after: &Sample) {
        let used = |member: usize| after.cpu[member] - before.cpu[member];
        let others: Vec<_> = (0..after.cpu.len())
            .filter(|&member| member != before.leader)
            .map(|member| format!("{:.1} s", used(member)))
            .collect();
        self.report.progress(format_args!(
            "CPU time in {:.1} s: leader {:.1} s, followers {}; steal time {:.1} s",
            after.at.duration_since(before.at).as_secs_f64(),
            used(before.leader),
            others.join(" and "),
            after.stolen - before.stolen,
        ));
    }
}

/// Load average of this machine.
fn load_average() -> Result<String> {
    let text = std::fs::read_to_string("/proc/loadavg").context("cannot read /proc/loadavg")?;
    Ok(text.split(' ').next().unwrap_or_default().to_owned())
}

#[expect(clippy::cast_precision_loss, reason = "counts and bytes of one run stay far below 2^52")]
pub(crate) fn to_f64(count: u64) -> f64 {
    count as f64
}
