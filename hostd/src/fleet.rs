//! Many hosts in one process, each on a simulated machine, to measure a whole cluster on one computer.
//!
//! Each host runs the real daemon with its own identity, certificate, synced ledger, session and port. Only the
//! [`Backend`](berth_host::backend::Backend) is simulated. The hosts share the runtime and the threads that write
//! ledgers, so that a thousand hosts need only tens of threads. This requires the feature `sim`, which released programs
//! do not have.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_host::agent::Input;
use berth_host::backend::{Backend as _, BackendError};
use berth_host::ledger::{LedgerEntry, LedgerRecord};
use berth_libvirt::latency::LatencyHistogram;
use berth_libvirt::{StatsDetail, VmStats};
use berth_model::host::{
    AcceleratorReport, CoreId, HugepagePool, Inventory, NodeId, NodeMemory, StoragePool, Thread, ThreadId, Topology,
};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::vm::{Accelerator, DomainState, GuestSupport, MachineSupport};
use berth_model::{Bytes, PageSize, VmUid};
use berth_simhost::{SimBackend, SimMachine};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::config::{Config, ConfigError};
use crate::console::Consoles;
use crate::daemon::Daemon;
use crate::directories::DirectorySync;
use crate::guests::GuestAccess;
use crate::ledger_writers::{LedgerWriters, SyncListener};
use crate::metrics::VmStatsSource;
use crate::start_error::StartError;

/// Replaced by the name of each host in the configuration.
const PLACEHOLDER: &str = "{name}";
/// Number of threads that write the ledgers of all hosts. More threads do not help, because the disk combines their
/// syncs.
const MAX_LEDGER_WRITERS: usize = 16;

/// Sockets of a simulated machine; each is a NUMA node.
const NODES_PER_HOST: u32 = 2;
/// Cores of each socket; each has two threads.
const CORES_PER_SOCKET: u32 = 32;
/// Last-level caches of each socket.
const CACHES_PER_SOCKET: u32 = 4;
/// Cores that are reserved for the host.
const RESERVED_CORES: u32 = 2;
/// Memory for VMs on each node, without hugepages. Nine of ten VMs use such memory.
const ORDINARY_MEMORY_PER_NODE: Bytes = Bytes::gib(200);
/// Disk space of each host.
const DISK_SPACE_PER_HOST: Bytes = Bytes::gib(8 << 10);
/// Memory in 2 MiB hugepages on each node.
const HUGEPAGE_MEMORY_PER_NODE: Bytes = Bytes::gib(56);

/// What runs the VMs instead of libvirt on this machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum BackendKind {
    /// Simulated machines with 2 sockets, 64 cores, 128 threads and 512 GiB for VMs
    Sim,
}

/// An image that every simulated host has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SimImage {
    sha256: Sha256Digest,
    virtual_size: Bytes,
}

impl FromStr for SimImage {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (sha256, size) = text.split_once(':').ok_or("expected DIGEST:SIZE, such as 0123…cdef:2GiB")?;
        Ok(Self {
            sha256: sha256.parse().map_err(|error| format!("{error}"))?,
            virtual_size: size.parse().map_err(|error| format!("{error}"))?,
        })
    }
}

/// Command line arguments for simulated hosts.
#[derive(Clone, Debug, clap::Args)]
pub struct FleetArgs {
    /// Run on simulated machines instead of this one
    #[arg(long, value_enum)]
    pub backend: Option<BackendKind>,
    /// Run this many hosts, named sim-0001 and so on
    ///
    /// `{name}` in the configuration is replaced by the name of each host.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "backend")]
    pub fleet: usize,
    /// Number of the first host, so that several fleets can share a cluster
    #[arg(long, value_name = "N", default_value_t = 1, requires = "backend")]
    pub first: usize,
    /// Let each start of a VM take this many milliseconds
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 50, requires = "backend")]
    pub boot_ms: u64,
    /// Report this image as verified on each host, DIGEST:SIZE; can be repeated
    #[arg(long = "image", value_name = "IMAGE", requires = "backend")]
    pub images: Vec<SimImage>,
    /// Append a line to this file whenever a host has synced a VM's ledger entry
    ///
    /// The line contains the nanoseconds since this computer booted and the UID of the VM.
    #[arg(long, value_name = "FILE", requires = "backend")]
    pub told: Option<PathBuf>,
}

/// The requested hosts, with valid configurations.
#[derive(Debug)]
pub struct Fleet {
    configs: Vec<Config>,
    args: FleetArgs,
}

impl Fleet {
    /// Reads the configuration, which all hosts share except for their names.
    ///
    /// # Errors
    /// The file cannot be read, or it is invalid for one of the hosts.
    pub fn load(path: &Path, args: FleetArgs) -> Result<Self, ConfigError> {
        let read = |source| ConfigError::Read { path: path.into(), source };
        let text = std::fs::read_to_string(path).map_err(read)?;
        let invalid = |problem| ConfigError::Invalid { path: path.into(), problem };
        if args.fleet > 1 && !text.contains(PLACEHOLDER) {
            return Err(invalid(format!(
                "use {PLACEHOLDER} in the settings that differ between hosts: name, data_dir and tls"
            )));
        }
        let config = |number: usize| {
            let config = Config::parse(&text.replace(PLACEHOLDER, &format!("sim-{number:04}"))).map_err(invalid)?;
            let machine_uuid = Some(uuid::Uuid::from_u128(number as u128));
            // The figures of simulated VMs are invented.
            Ok(Config { usage_days: 0, machine_uuid, ..config })
        };
        Ok(Self { configs: (args.first..).take(args.fleet).map(config).collect::<Result<_, _>>()?, args })
    }

    /// Runs all hosts until `stop`.
    ///
    /// # Errors
    /// The error of the first host that could not start or failed while running. All other hosts are stopped in order.
    pub async fn run(self, stop: CancellationToken) -> Result<(), StartError> {
        let Self { configs, args } = self;
        let mut writers = LedgerWriters::new(MAX_LEDGER_WRITERS.min(configs.len()));
        if let Some(path) = &args.told {
            writers = writers.with_listener(sync_listener(path)?);
        }
        let verified = |image: &SimImage| (image.sha256, ImageOnHost::Verified { virtual_size: image.virtual_size });
        let common = Arc::new(FleetState {
            inventory: inventory(),
            images: args.images.iter().map(verified).collect(),
            boot_time: Duration::from_millis(args.boot_ms),
            writers,
            started_hosts: AtomicUsize::new(0),
            hosts: configs.len(),
        });
        let mut hosts = JoinSet::new();
        for config in configs {
            hosts.spawn(run_host(config, Arc::clone(&common), stop.clone()));
        }
        let mut outcome = Ok(());
        while let Some(ended) = hosts.join_next().await {
            let ended = ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
            // A host ends before `stop` only if it fails.
            stop.cancel();
            outcome = outcome.and(ended);
        }
        outcome
    }
}

struct FleetState {
    inventory: Inventory,
    images: BTreeMap<Sha256Digest, ImageOnHost>,
    boot_time: Duration,
    writers: LedgerWriters,
    started_hosts: AtomicUsize,
    hosts: usize,
}

async fn run_host(config: Config, common: Arc<FleetState>, stop: CancellationToken) -> Result<(), StartError> {
    let machine = SimMachine::new(common.inventory.clone());
    let backend = SimBackend::new(machine, common.boot_time);
    let mut daemon =
        Daemon::start(&config, common.writers.clone(), DirectorySync::default(), stop, |_| Ok((backend, None))).await?;
    daemon.metrics.record_thread_counts(&common.inventory);
    daemon.handle.send(Input::Conditions(Vec::new())).await;
    daemon.handle.send(Input::Inventory(Box::new(common.inventory.clone()))).await;
    daemon.handle.send(Input::Images(common.images.clone())).await;
    if common.started_hosts.fetch_add(1, Ordering::Relaxed) + 1 == common.hosts {
        tracing::info!(hosts = common.hosts, "all simulated hosts started");
    }
    let ended = daemon.wait_until_stopped().await;
    daemon.shut_down().await;
    ended
}

impl GuestAccess for SimBackend {
    fn consoles(&self) -> Option<&Consoles> {
        None
    }
    fn vnc_socket(&self, _: VmUid) -> Option<PathBuf> {
        None
    }
    fn send_agent_command(&self, vm: VmUid, _: String, _: Duration) -> Result<String, BackendError> {
        Err(no_guest(vm))
    }
    fn reboot_guest(&self, vm: VmUid) -> Result<(), BackendError> {
        Err(no_guest(vm))
    }
    fn screenshot(&self, vm: VmUid) -> Result<Vec<u8>, BackendError> {
        Err(no_guest(vm))
    }
    fn frozen_guests_dir(&self) -> Option<PathBuf> {
        None
    }
}

fn no_guest(vm: VmUid) -> BackendError {
    let (what, reason) = (format!("accessing the guest of VM {vm}"), "simulated hosts have no guests".into());
    BackendError::Failed { reason: "GuestFailed", operation: what, message: reason }
}

/// Invented values with the same names as libvirt's statistics of a VM with one disk and one NIC.
impl VmStatsSource for SimBackend {
    fn vm_stats(&self, _: Duration, _: StatsDetail) -> Result<BTreeMap<VmUid, VmStats>, BackendError> {
        let metric_values = |names: &[&str]| names.iter().map(|name| ((*name).to_owned(), 1_000_000)).collect();
        let part = |name: &str, names| BTreeMap::from([(name.to_owned(), metric_values(names))]);
        let whole = ["cpu.time", "cpu.user", "cpu.system", "balloon.current", "balloon.maximum", "balloon.rss"];
        let disk = ["rd.reqs", "rd.bytes", "rd.times", "wr.reqs", "wr.bytes", "wr.times", "fl.reqs", "fl.times"];
        let nic = ["rx.bytes", "rx.pkts", "rx.errs", "rx.drop", "tx.bytes", "tx.pkts", "tx.errs", "tx.drop"];
        let latency =
            LatencyHistogram { bins: [1, 2, 3, 4, 5, 6, u64::MAX].map(|max| (max, 1000)).into(), total_ns: 1_000_000 };
        let stats = VmStats {
            totals: metric_values(&whole),
            vcpus: part("0", &["state", "time", "wait", "delay"]),
            disks: part("vda", &disk),
            nics: part("tap0", &nic),
            latencies: BTreeMap::from([(
                "vda".to_owned(),
                ["read", "write", "flush"].map(|name| (name, latency.clone())).into(),
            )]),
        };
        let running = self.scan()?.into_iter().filter(|domain| domain.state == DomainState::Running);
        Ok(running.map(|domain| (domain.metadata.vm, stats.clone())).collect())
    }
}

/// Inventory of a machine with two sockets, 32 cores per socket, two threads per core, and 512 GiB for VMs.
fn inventory() -> Inventory {
    let all = NODES_PER_HOST * CORES_PER_SOCKET;
    let thread = |id: u32| {
        let core = id % all;
        let node = core / CORES_PER_SOCKET;
        let cache = core / (CORES_PER_SOCKET / CACHES_PER_SOCKET);
        Thread { id: ThreadId(id), core: CoreId(core), socket: node, node: NodeId(node), cache }
    };
    let topology = Topology { threads: (0..2 * all).map(thread).collect() };
    let nodes = || (0..NODES_PER_HOST).map(NodeId);
    let total = HUGEPAGE_MEMORY_PER_NODE.0 / PageSize::Huge2M.bytes().0;
    Inventory {
        reserve: topology.host_reserved_threads(RESERVED_CORES),
        topology,
        memory: nodes().map(|node| NodeMemory { node, ordinary: ORDINARY_MEMORY_PER_NODE }).collect(),
        hugepages: nodes().map(|node| HugepagePool { node, page: PageSize::Huge2M, total }).collect(),
        devices: Vec::new(),
        pool: StoragePool::with_rounded_free(DISK_SPACE_PER_HOST, DISK_SPACE_PER_HOST),
        accelerator: AcceleratorReport { accelerator: Accelerator::Kvm, failed_step: None, detail: None },
        guests: GuestSupport::default(),
        versions: vec!["a simulated machine".into(), Inventory::daemon_version(berth_telemetry::BUILD_INFO.version)],
        overlap: false,
        // Nothing carries a guest from one simulated machine to another.
        machines: MachineSupport::default(),
        migration_address: None,
    }
}

/// Records which VMs' ledger entries were synced, and when.
fn sync_listener(path: &Path) -> Result<SyncListener, StartError> {
    let failed = |source| StartError::Directory { path: path.into(), source };
    let file = Mutex::new(OpenOptions::new().create(true).append(true).open(path).map_err(failed)?);
    Ok(Arc::new(move |records: &[LedgerRecord]| {
        let at = berth_hostsys::time_since_boot().as_nanos();
        let mut lines = String::new();
        for record in records {
            if let LedgerRecord::Entry(LedgerEntry::Present(desired_vm)) = record {
                // Writing to a string cannot fail.
                let _ = writeln!(lines, "{at} {}", desired_vm.placed.vm);
            }
        }
        if !lines.is_empty()
            && let Err(error) = file.lock().unwrap_or_else(PoisonError::into_inner).write_all(lines.as_bytes())
        {
            tracing::error!(%error, "cannot write the log of synced ledger entries");
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEMPLATE: &str = r#"
        name = "{name}"
        data_dir = "/var/lib/fleet/{name}"
        listen = "127.0.0.1:0"
        controllers = ["127.0.0.1:7440"]
        [tls]
        ca = "/tls/{name}/ca.pem"
        cert = "/tls/{name}/cert.pem"
        key = "/tls/{name}/key.pem"
    "#;

    fn load(text: &str, hosts: usize) -> Result<Fleet, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let args = FleetArgs {
            backend: Some(BackendKind::Sim),
            fleet: hosts,
            first: 1,
            boot_ms: 50,
            images: Vec::new(),
            told: None,
        };
        Fleet::load(file.path(), args)
    }

    #[test]
    fn each_host_has_its_own_configuration() {
        let fleet = load(TEMPLATE, 1000).unwrap();
        let last = &fleet.configs[999];
        assert_eq!(last.name.as_str(), "sim-1000");
        assert_eq!(last.data_dir, Path::new("/var/lib/fleet/sim-1000"));
        assert_eq!(last.tls.key, Path::new("/tls/sim-1000/key.pem"));
    }

    #[test]
    fn fleet_without_placeholder_is_rejected() {
        let same = TEMPLATE.replace("{name}", "h1");
        let Err(ConfigError::Invalid { problem, .. }) = load(&same, 2) else { panic!("taken") };
        assert!(problem.contains("{name}"), "{problem}");
        assert_eq!(load(&same, 1).unwrap().configs[0].name.as_str(), "h1");
    }

    #[test]
    fn simulated_machine_has_documented_size() {
        let inventory = inventory();
        assert_eq!((inventory.topology.threads.len(), inventory.reserve.len()), (128, 4));
        let ordinary: u64 = inventory.memory.iter().map(|node| node.ordinary.0).sum();
        let huge: u64 = inventory.hugepages.iter().map(|pool| pool.total * pool.page.bytes().0).sum();
        assert_eq!(Bytes(ordinary + huge), Bytes::gib(512));
    }

    #[test]
    fn image_is_parsed_from_digest_and_size() {
        let digest = Sha256Digest([7; 32]);
        let image: SimImage = format!("{digest}:2GiB").parse().unwrap();
        assert_eq!(image, SimImage { sha256: digest, virtual_size: Bytes::gib(2) });
        format!("{digest}").parse::<SimImage>().unwrap_err();
    }
}
