//! Benchmark of one host: planning time and memory of the daemon with 300 VMs.
//!
//! The planning time is that of the pure function, with entries from a real ledger. The memory is that of the real daemon on
//! a simulated machine, connected to three controllers that placed the VMs there.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use berth_host::backend::ObservedDomain;
use berth_host::clock::{BootTime, Now};
use berth_host::history::History;
use berth_host::ledger::Ledger;
use berth_host::plan::{HostDesired, HostObserved, HostPlan, Scan, StartLease, plan};
use berth_host::shared_cpus::SharedCpus;
use berth_host::step::DomainMetadata;
use berth_model::host::{AcceleratorReport, CoreId, Inventory, NodeId, Thread, ThreadId, ThreadSet, Topology};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::session::{DesiredEntry, DesiredVm, PlacedVm, Present, SeedData};
use berth_model::storage::VmStorage;
use berth_model::vm::{
    Accelerator, DomainState, Guest, GuestDns, GuestSupport, Machine, MachineSupport, NodePages, Performance, Power,
    Resources, RunStrategy, Tuning, VmSpec,
};
use berth_model::{Bytes, ClusterId, Epoch, HostUid, Name, PageSize, Stamp, Timestamp, Uid, VmUid};
use berth_pki::Role;
use berth_proto::v1;
use berth_proto::v1::host_service_client::HostServiceClient;
use tokio::time::sleep;

use crate::cluster::{Cluster, Keys, System};
use crate::fleet::{Fleet, host_name};
use crate::report::{Better, Report, Series};
use crate::scale::{self, drive::Drive, to_f64, vms};
use crate::{usage, wire};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print each metric as a line of JSON on standard output
    #[arg(long)]
    json: bool,
    /// Run fewer measurements, for a quick look during development
    #[arg(long)]
    quick: bool,
    /// Directory for all data
    #[arg(long, default_value = "target/bench-host")]
    folder: PathBuf,
}

/// Number of VMs on the host.
const VMS: u32 = 300;
/// Time for which the daemon runs before its memory is measured.
const REST: Duration = Duration::from_secs(10);
/// Interval at which its metrics are read meanwhile.
const READ_EVERY: Duration = Duration::from_millis(1100);

pub(crate) fn run(args: &Args) -> Result<()> {
    let mut report = Report::of("host", args.json);
    let spans = plans(if args.quick { 100 } else { 2000 })?;
    report.progress(format_args!("planning {VMS} VMs: {spans:.3} ms"));
    report.metric("plan_ms_p99", spans.quantile(0.99), "ms", Better::Lower);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let stop = berth_telemetry::shutdown_signal().context("cannot install signal handlers")?;
        tokio::select! {
            result = memory(args, &report) => result,
            () = stop.cancelled() => Err(anyhow::anyhow!("interrupted")),
        }
    })?;
    report.metric("hostd_rss_bytes", to_f64(result), "bytes", Better::Lower);
    report.print()
}

/// Measures the daemon's memory with all VMs running.
async fn memory(args: &Args, report: &Report) -> Result<u64> {
    let dir = scale::fresh(&args.folder)?;
    let keys = Keys::make(&dir.join("tls"))?;
    let mut cluster = Cluster::start(System::Controller, &dir.join("controllers"), &keys).await?;
    let (leader, _) = cluster.settled().await?;
    let api = cluster.members[leader].api.to_string();
    scale::make_image(&api, &keys).await?;
    let mut fleet = Fleet::start(&cluster, &keys, &dir, 1..=1)?;
    fleet.ready(wire::channel(&api, &keys.client), 1).await?;
    let mut drive = Drive::new(&api, &keys);
    drive.create_all(0..u64::from(VMS), vms::small).await?;
    drive.until_running(u64::from(VMS)).await?;
    let request = v1::GetHostRequest { name: host_name(1), ..v1::GetHostRequest::default() };
    let mut hosts = HostServiceClient::new(wire::channel(&api, &keys.client));
    let host = hosts.get_host(request).await?.into_inner().host.context("the answer contains no host")?;
    let metrics = host.address.parse().context("cannot parse the host's address")?;
    // Read the metrics like a monitoring system, but more often.
    let (mut read, mut bytes) = (Vec::new(), 0);
    let until = Instant::now() + REST;
    while Instant::now() < until {
        let started = Instant::now();
        bytes = usage::metrics_of(Role::Host, metrics, &keys.scraper).await?.len();
        read.push(started.elapsed().as_secs_f64() * 1e3);
        sleep(READ_EVERY).await;
    }
    let read: Series = read.into_iter().collect();
    report.progress(format_args!("the daemon's metrics: {} KiB, read in {read:.1} ms", bytes >> 10));
    let usage = usage::memory(fleet.pid()?)?;
    report.progress(format_args!(
        "{VMS} VMs run on one host; its daemon uses {:.1} MiB of memory",
        to_f64(usage) / f64::from(1 << 20)
    ));
    fleet.stop().await?;
    cluster.discard().await?;
    std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    Ok(usage)
}

/// Measures planning times in milliseconds: for a host that has just received all its VMs, and for one where all of them run.
fn plans(rounds: u32) -> Result<Series> {
    let host = HostUid(Uid::from_bits(1));
    let mut ledger = Ledger::new(host);
    let entries: Vec<_> = (0..VMS).map(|number| entry(host, number)).collect::<Result<_>>()?;
    let accepted = ledger.accept_desired_set(&entries);
    ensure!(accepted.changed.len() == entries.len(), "the ledger did not accept all entries");
    let images = BTreeMap::from([(image_digest()?, ImageOnHost::Verified { virtual_size: Bytes::gib(2) })]);
    let inventory = inventory();
    let now = Now { boot: BootTime::from_millis(1000), wall: Timestamp::from_millis(1_800_000_000_000) };
    let permission = StartLease { expires_at: Some(BootTime::from_millis(11_000)), desired_set_confirmed: true };
    let domains: Vec<_> = entries.iter().filter_map(running).collect();
    let (journals, progress) = (BTreeMap::new(), BTreeMap::new());
    let storage = ledger.entries().keys().map(|vm| (*vm, VmStorage::default())).collect();
    let seed_data = BTreeMap::new();
    let mut spans = Vec::new();
    for (observed, steps) in [(Vec::new(), VMS as usize), (domains, 0)] {
        let scan = Scan::new(1, Some(cluster_id()?), observed);
        let desired = HostDesired {
            cluster: Some(cluster_id()?),
            entries: ledger.entries(),
            orphaned: ledger.orphaned(),
            seed_data: &seed_data,
            storage: &storage,
            start_lease: permission,
            host_shuts_down: false,
        };
        let observed = HostObserved { scan: Some(&scan), images: Some(&images), inventory: Some(&inventory) };
        let history = History { journals: &journals, migrations: &BTreeMap::new(), progress: &progress };
        for _ in 0..rounds {
            let started = Instant::now();
            let planned: HostPlan = plan(&desired, &observed, &history, now);
            spans.push(started.elapsed().as_secs_f64() * 1e3);
            ensure!(planned.steps.len() == steps, "planned {} steps, expected {steps}", planned.steps.len());
        }
    }
    Ok(spans.into_iter().collect())
}

/// A machine with two sockets, each with 32 cores of two threads.
fn inventory() -> Inventory {
    let thread = |id: u32| {
        let core = id % 64;
        let socket = core / 32;
        Thread { id: ThreadId(id), core: CoreId(core), socket, node: NodeId(socket), cache: socket }
    };
    let topology = Topology { threads: (0..128).map(thread).collect() };
    Inventory {
        reserve: topology.host_reserved_threads(2),
        topology,
        memory: Vec::new(),
        hugepages: Vec::new(),
        devices: Vec::new(),
        accelerator: AcceleratorReport { accelerator: Accelerator::Kvm, failed_step: None, detail: None },
        guests: GuestSupport::default(),
        versions: Vec::new(),
        pool: berth_model::host::StoragePool::default(),
        overlap: false,
        machines: MachineSupport::default(),
        migration_address: None,
    }
}

fn cluster_id() -> Result<ClusterId> {
    Ok("bench".parse()?)
}

fn name(text: &str) -> Result<Name> {
    Ok(text.parse()?)
}

fn image_digest() -> Result<Sha256Digest> {
    Ok(vms::SHA256.parse()?)
}

fn entry(host: HostUid, number: u32) -> Result<DesiredEntry> {
    let memory = Bytes::mib(512);
    let placed = PlacedVm {
        vm: VmUid(Uid::from_bits(u128::from(number) + 100)),
        project: Name::default_project(),
        name: name(&format!("vm-{number}"))?,
        cpus: 1,
        memory,
        performance: Performance::Density,
        tuning: Tuning::of(Performance::Density),
        guest: Guest::defaults(),
        devices: Vec::new(),
        image_name: name(vms::IMAGE)?,
        image: image_digest()?,
        disk_size: Bytes::gib(2),
        disks: Vec::new(),
        run: RunStrategy::Always,
        resources: Resources {
            emulator: [ThreadId(0)].into_iter().collect(),
            iothread: [ThreadId(0)].into_iter().collect(),
            shared_cpu: 250,
            memory: vec![NodePages {
                node: NodeId(0),
                page: PageSize::Small,
                count: PageSize::Small.pages_for(memory),
            }],
            overhead: Bytes::mib(128),
            ..Resources::default()
        },
        restart_count: 0,
        nics: Vec::new(),
        dns: GuestDns::default(),
        machine: Machine::default(),
    };
    let stamp = Stamp { epoch: Epoch(u64::from(number) + 10), ..Stamp::default() };
    let desired = DesiredVm {
        placed,
        stamp,
        grace: VmSpec::DEFAULT_GRACE_PERIOD,
        power: Power::default(),
        plug_count: 0,
        migration: None,
    };
    Ok(DesiredEntry::Present(Box::new(Present {
        host,
        desired,
        seed_data: SeedData::default(),
        storage: VmStorage::default(),
    })))
}

/// The running domain of an entry, as in the result of a scan.
fn running(entry: &DesiredEntry) -> Option<ObservedDomain> {
    let DesiredEntry::Present(present) = entry else { return None };
    let DesiredVm { placed, stamp, .. } = &present.desired;
    let metadata = DomainMetadata {
        cluster: cluster_id().ok()?,
        vm: placed.vm,
        project: placed.project.clone(),
        name: placed.name.clone(),
        stamp: *stamp,
        restart_count: 0,
        boot_file: None,
    };
    let (state, accelerator) = (DomainState::Running, Accelerator::Kvm);
    let affinity = SharedCpus::new(&inventory(), [], &ThreadSet::default()).affinity_for(&placed.resources);
    Some(ObservedDomain {
        metadata,
        state,
        accelerator,
        state_since: None,
        cpus: placed.cpus,
        memory: placed.memory,
        affinity: Some(affinity),
        pinned_threads: placed.resources.vcpus.iter().copied().collect(),
        cds: Vec::new(),
        devices: Vec::new(),
        is_verified: true,
        is_held_by_migration: false,
        tap_indexes: [].into(),
        departure: None,
        cancelled_migrations: Vec::new(),
        degraded: Vec::new(),
        machine: None,
        has_old_qemu: false,
        qemu: berth_host::backend::QemuState::Answers,
        live_settings: berth_host::device::LiveSettings::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_cover_all_starts_and_no_change() {
        assert!(plans(1).unwrap().quantile(0.5) > 0.0);
    }
}
