//! The driver with real connections, ledger and clocks. Only the hypervisor is simulated.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use berth_host::agent::{Agent, Identity, Input};
use berth_host::backend::{Backend, BackendError, ObservedDomain};
use berth_host::expected_nics::NicChanges;
use berth_host::session::Options;
use berth_host::step::Step;
use berth_hostd::clock::now;
use berth_hostd::driver::{Driver, DriverDependencies, Handle};
use berth_hostd::known_controllers::ControllersFile;
use berth_hostd::ledger_store::LedgerStore;
use berth_hostd::ledger_writers::LedgerWriters;
use berth_hostd::metrics::DaemonMetrics;
use berth_model::host::{AcceleratorReport, Inventory, NodeId, ThreadId, Topology};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::session::{Absent, DesiredEntry, DesiredVm, PlacedVm, Present, SeedData, UserData, VmReport};
use berth_model::storage::VmStorage;
use berth_model::vm::{
    Accelerator, DomainState, Guest, GuestDns, GuestSupport, Machine, MachineSupport, NodePages, Performance,
    Resources, RunStrategy, StopReason, Tuning, VmSpec,
};
use berth_model::{BootId, Bytes, Epoch, HostUid, Incarnation, Millis, PageSize, Stamp, VmUid};
use berth_pki::Role;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::leader::Leader;
use crate::trust::TestAuthority;

fn host() -> HostUid {
    "host1".parse().unwrap()
}

pub(crate) fn vm(number: u8) -> VmUid {
    format!("vm{number}").parse().unwrap()
}

fn stamp() -> Stamp {
    Stamp { incarnation: Incarnation(1), epoch: Epoch(5) }
}

pub(crate) fn image() -> Sha256Digest {
    Sha256Digest([7; 32])
}

fn entry(number: u8, run: RunStrategy) -> DesiredEntry {
    entry_on(host(), number, run)
}

/// A VM that is placed on this host.
pub(crate) fn entry_on(host: HostUid, number: u8, run: RunStrategy) -> DesiredEntry {
    let placed = PlacedVm {
        vm: vm(number),
        project: "default".parse().unwrap(),
        name: format!("web{number}").parse().unwrap(),
        cpus: 1,
        memory: Bytes::mib(256),
        performance: Performance::High,
        tuning: Tuning::of(Performance::High),
        guest: Guest::defaults(),
        devices: Vec::new(),
        image_name: "tiny".parse().unwrap(),
        image: image(),
        disk_size: Bytes::gib(1),
        disks: Vec::new(),
        run,
        resources: Resources {
            vcpus: vec![ThreadId(1)],
            emulator: [ThreadId(0)].into_iter().collect(),
            iothread: [ThreadId(0)].into_iter().collect(),
            memory: vec![NodePages { node: NodeId(0), page: PageSize::Huge2M, count: 128 }],
            overhead: Bytes::mib(104),
            ..Resources::default()
        },
        restart_count: 0,
        nics: Vec::new(),
        dns: GuestDns::default(),
        machine: Machine::default(),
    };
    let power = berth_model::vm::Power::default();
    let desired = DesiredVm {
        placed,
        stamp: stamp(),
        grace: VmSpec::DEFAULT_GRACE_PERIOD,
        power,
        plug_count: 0,
        migration: None,
    };
    let seed_data = SeedData { user_data: Some(UserData(b"secret of the guest".to_vec())), ..SeedData::default() };
    DesiredEntry::Present(Box::new(Present { host, desired, seed_data, storage: VmStorage::default() }))
}

fn always_entry(number: u8) -> DesiredEntry {
    entry(number, RunStrategy::Always)
}

fn absent_entry(number: u8) -> DesiredEntry {
    DesiredEntry::Absent(Absent { vm: vm(number), stamp: stamp(), with_disk: true })
}

/// A hypervisor that executes each step immediately and records it.
#[derive(Debug, Default)]
struct FakeBackend {
    domains: Mutex<BTreeMap<VmUid, ObservedDomain>>,
    steps: Mutex<Vec<(VmUid, &'static str)>>,
}

impl FakeBackend {
    fn steps(&self) -> Vec<&'static str> {
        self.steps.lock().unwrap().iter().map(|(_, step)| *step).collect()
    }
}

impl Backend for FakeBackend {
    fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError> {
        Ok(self.domains.lock().unwrap().values().cloned().collect())
    }

    fn update_expected_nics(&self, _: NicChanges) {}

    fn sync_taps(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn execute(&self, step: &Step) -> Result<(), BackendError> {
        self.steps.lock().unwrap().push((step.vm(), step.name()));
        let mut domains = self.domains.lock().unwrap();
        match step {
            Step::Prepare(domain) => assert!(domain.seed_data.user_data.is_some()),
            Step::Start(domain) => {
                let observed = ObservedDomain {
                    metadata: domain.metadata.clone(),
                    state: DomainState::Running,
                    accelerator: Accelerator::Tcg,
                    state_since: None,
                    cpus: domain.cpus,
                    memory: domain.memory,
                    affinity: Some(domain.affinity.clone()),
                    pinned_threads: domain.resources.vcpus.iter().copied().collect(),
                    cds: Vec::new(),
                    devices: vec![],
                    is_verified: true,
                    is_held_by_migration: false,
                    tap_indexes: [].into(),
                    departure: None,
                    cancelled_migrations: Vec::new(),
                    degraded: vec![],
                    machine: None,
                    has_old_qemu: false,
                    qemu: berth_host::backend::QemuState::Answers,
                    live_settings: berth_host::device::LiveSettings::default(),
                };
                domains.insert(domain.metadata.vm, observed);
            }
            Step::Shutdown(vm) | Step::ForceOff(vm) => {
                if let Some(domain) = domains.get_mut(vm) {
                    domain.state = DomainState::Stopped(StopReason::GuestShutdown);
                }
            }
            Step::ReadBack(vm) => {
                if let Some(domain) = domains.get_mut(vm) {
                    domain.is_verified = true;
                }
            }
            Step::Repin { vm, affinity } => {
                if let Some(domain) = domains.get_mut(vm) {
                    domain.affinity = Some(affinity.clone());
                }
            }
            Step::Pause(_)
            | Step::Resume { .. }
            | Step::Reset { .. }
            | Step::Plug { .. }
            | Step::Unplug { .. }
            | Step::Adjust { .. }
            | Step::ChangeCd { .. }
            | Step::Tune { .. }
            | Step::Grow { .. }
            | Step::Migration { .. } => panic!("unexpected step: {step:?}"),
            Step::Remove { vm, .. } => drop(domains.remove(vm)),
        }
        Ok(())
    }

    fn has_leftovers(&self, vm: VmUid) -> Result<bool, BackendError> {
        Ok(self.domains.lock().unwrap().contains_key(&vm))
    }
}

/// A running daemon without its server.
struct Daemon {
    handle: Handle,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Daemon {
    async fn start(trust: &TestAuthority, dir: &Path, backend: &Arc<FakeBackend>, controllers: Vec<String>) -> Self {
        let (store, ledger) = open_ledger(dir).await;
        let me = Identity {
            name: "h1".parse().unwrap(),
            address: "127.0.0.1:1".into(),
            boot_id: BootId("boot".into()),
            start_id: 1,
            version: "0.0.0".into(),
            machine_uuid: None,
        };
        let file = ControllersFile::in_dir(dir);
        let options = Options { learned_controllers: file.load().controllers, ..Options::new(controllers) };
        let agent = Agent::new(me, ledger, options, now(), 1);
        let credentials = trust.credentials(Role::Host, "h1");
        let writers = LedgerWriters::new(1);
        let parts = DriverDependencies {
            agent,
            store,
            writers,
            controllers_file: file,
            backend: Arc::clone(backend),
            credentials,
            rng_seed: 1,
            metrics: DaemonMetrics::default(),
            directories: berth_hostd::directories::DirectorySync::default(),
        };
        let (driver, handle) = Driver::new(parts);
        let stop = CancellationToken::new();
        let task = tokio::spawn(driver.run(stop.clone()));
        let inventory = Inventory {
            topology: Topology::default(),
            reserve: [].into_iter().collect(),
            memory: vec![],
            hugepages: vec![],
            devices: vec![],
            accelerator: AcceleratorReport { accelerator: Accelerator::Tcg, failed_step: None, detail: None },
            guests: GuestSupport::default(),
            versions: vec![],
            pool: berth_model::host::StoragePool::default(),
            overlap: false,
            machines: MachineSupport::default(),
            migration_address: None,
        };
        handle.send(Input::Inventory(Box::new(inventory))).await;
        let images = [(image(), ImageOnHost::Verified { virtual_size: Bytes::mib(64) })].into();
        handle.send(Input::Images(images)).await;
        Self { handle, stop, task }
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap();
    }
}

/// Opens the ledger as soon as the previous daemon's thread has closed it.
async fn open_ledger(dir: &Path) -> (LedgerStore, berth_host::ledger::Ledger) {
    let dir = dir.to_owned();
    let wait = move || loop {
        match LedgerStore::open(&dir, host) {
            Ok(opened) => return opened,
            Err(berth_hostd::ledger_store::StoreError::InUse { .. }) => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    };
    tokio::task::spawn_blocking(wait).await.unwrap()
}

pub(crate) fn is_vm_running(received: &crate::leader::ReceivedMessages, vm: VmUid) -> bool {
    matches!(received.vms.get(&vm), Some(VmReport::Seen(observed)) if observed.state == DomainState::Running)
}

#[tokio::test]
async fn running_vm_is_adopted_after_daemon_restart() {
    let (trust, dir, backend) = (TestAuthority::new(), tempfile::tempdir().unwrap(), Arc::new(FakeBackend::default()));
    let leader = Leader::start(&trust.credentials(Role::Controller, "c1"), vec![always_entry(1)]).await;
    let daemon = Daemon::start(&trust, dir.path(), &backend, vec![leader.address.clone()]).await;
    let received = leader.wait_until("VM 1 runs", |received| is_vm_running(received, vm(1))).await;
    assert!(received.reports[0].full && received.reports[0].inventory.is_some());
    assert_eq!(backend.steps(), ["prepare", "start"]);
    assert_eq!(daemon.handle.placement(vm(1)).map(|current| current.stamp), Some(stamp()));
    daemon.stop().await;
    assert_eq!(backend.steps(), ["prepare", "start"], "a regular stop of the daemon stops no VM");

    let daemon = Daemon::start(&trust, dir.path(), &backend, vec![leader.address.clone()]).await;
    leader
        .wait_until("two sessions", |received| received.reports.iter().filter(|report| report.full).count() >= 2)
        .await;
    assert_eq!(backend.steps(), ["prepare", "start"], "a running VM is adopted, not restarted");
    leader.set_desired_entry(absent_entry(1)).await;
    leader.wait_until("VM 1 is gone", |received| received.vms.get(&vm(1)) == Some(&VmReport::Gone(stamp()))).await;
    assert_eq!(backend.steps()[2..], ["force-off", "remove"]);
    daemon.stop().await;

    for file in std::fs::read_dir(dir.path()).unwrap() {
        let bytes = std::fs::read(file.unwrap().path()).unwrap();
        assert!(!bytes.windows(6).any(|window| window == b"secret"), "user data reached the disk");
    }
}

#[tokio::test]
async fn vm_start_waits_for_lease() {
    let (trust, dir, backend) = (TestAuthority::new(), tempfile::tempdir().unwrap(), Arc::new(FakeBackend::default()));
    let leader = Leader::start(&trust.credentials(Role::Controller, "c1"), vec![always_entry(1)]).await;
    leader.set_start_lease(Millis(0));
    let daemon = Daemon::start(&trust, dir.path(), &backend, vec![leader.address.clone()]).await;
    let waits = |received: &crate::leader::ReceivedMessages| match received.vms.get(&vm(1)) {
        Some(VmReport::Seen(observed)) => {
            observed.trouble.as_ref().is_some_and(|(reason, _)| reason == "AwaitsPermission")
        }
        Some(VmReport::Gone(_)) | None => false,
    };
    leader.wait_until("VM 1 waits", waits).await;
    assert_eq!(backend.steps(), Vec::<&str>::new());
    leader.set_start_lease(Millis(10_000));
    leader.wait_until("VM 1 runs", |received| is_vm_running(received, vm(1))).await;
    daemon.stop().await;
}

#[tokio::test]
async fn lost_session_moves_to_another_controller() {
    let (trust, dir, backend) = (TestAuthority::new(), tempfile::tempdir().unwrap(), Arc::new(FakeBackend::default()));
    let first = Leader::start(&trust.credentials(Role::Controller, "c1"), vec![always_entry(1)]).await;
    let second = Leader::start(&trust.credentials(Role::Controller, "c2"), vec![always_entry(1)]).await;
    let addresses = vec![first.address.clone(), second.address.clone()];
    let daemon = Daemon::start(&trust, dir.path(), &backend, addresses).await;
    tokio::select! {
        _ = first.wait_until("VM 1 runs", |received| is_vm_running(received, vm(1))) => drop(first),
        _ = second.wait_until("VM 1 runs", |received| is_vm_running(received, vm(1))) => {
            drop(second);
            let received = first.wait_until("a full report", |received| is_vm_running(received, vm(1))).await;
            assert!(received.reports[0].full);
            assert_eq!(backend.steps(), ["prepare", "start"]);
            return daemon.stop().await;
        }
    }
    let received = second.wait_until("a full report", |received| is_vm_running(received, vm(1))).await;
    assert!(received.reports[0].full);
    assert_eq!(backend.steps(), ["prepare", "start"]);
    daemon.stop().await;
}

#[tokio::test]
async fn learned_controllers_are_used_and_persisted() {
    let (trust, dir, backend) = (TestAuthority::new(), tempfile::tempdir().unwrap(), Arc::new(FakeBackend::default()));
    let first = Leader::start(&trust.credentials(Role::Controller, "c1"), vec![always_entry(1)]).await;
    let outsider =
        Leader::start(&TestAuthority::new().credentials(Role::Controller, "c2"), vec![absent_entry(1)]).await;
    let host = Leader::start(&trust.credentials(Role::Host, "c3"), vec![absent_entry(1)]).await;
    let second =
        Leader::start(&trust.credentials(Role::Controller, "c4"), vec![always_entry(1), always_entry(2)]).await;
    let configured = vec![first.address.clone()];
    let daemon = Daemon::start(&trust, dir.path(), &backend, configured.clone()).await;
    first.wait_until("VM 1 runs", |received| is_vm_running(received, vm(1))).await;
    first.send_controller_addresses(&[&outsider.address, &host.address, &second.address]).await;
    // Nothing signals when the file is written.
    let received = ControllersFile::in_dir(dir.path());
    let written = async {
        while received.load().controllers.is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(60), written).await.unwrap();
    drop(first);
    second
        .wait_until("VM 2 runs too", |received| is_vm_running(received, vm(1)) && is_vm_running(received, vm(2)))
        .await;
    daemon.stop().await;
    let daemon = Daemon::start(&trust, dir.path(), &backend, configured).await;
    second
        .wait_until("two sessions", |received| received.reports.iter().filter(|report| report.full).count() >= 2)
        .await;
    assert_eq!(backend.steps().len(), 4, "both were prepared and started, and nothing was removed");
    for impostor in [outsider, host] {
        impostor.wait_until("nothing", |received| received.hello.is_none()).await;
    }
    daemon.stop().await;
}

#[tokio::test]
async fn controller_of_another_ca_is_rejected() {
    let (trust, dir, backend) = (TestAuthority::new(), tempfile::tempdir().unwrap(), Arc::new(FakeBackend::default()));
    let outsider =
        Leader::start(&TestAuthority::new().credentials(Role::Controller, "c1"), vec![absent_entry(1)]).await;
    let leader = Leader::start(&trust.credentials(Role::Controller, "c1"), vec![always_entry(1)]).await;
    let addresses = vec![outsider.address.clone(), leader.address.clone()];
    let daemon = Daemon::start(&trust, dir.path(), &backend, addresses).await;
    leader.wait_until("VM 1 runs", |received| is_vm_running(received, vm(1))).await;
    outsider.wait_until("nothing", |received| received.hello.is_none()).await;
    daemon.stop().await;
}
