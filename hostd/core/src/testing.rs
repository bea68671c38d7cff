//! Small, valid values for tests, distinguished by their numbers.

use std::net::Ipv4Addr;

use berth_model::host::{AcceleratorReport, Inventory, NodeId, Thread, ThreadId, Topology};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::network::{MacAddress, NicAddress};
use berth_model::session::{
    Absent, DesiredEntry, DesiredNic, DesiredVm, PlacedVm, Present, SeedData, UserData, Welcome,
};
use berth_model::storage::VmStorage;
use berth_model::testing::host_network;
use berth_model::vm::{
    Accelerator, DomainState, Guest, GuestDns, GuestSupport, Machine, MachineSupport, NodePages, Performance, Power,
    Resources, RunStrategy, StopReason, Tuning, VmSpec,
};
use berth_model::{
    BootId, Bytes, ClusterId, Epoch, HostUid, Incarnation, Millis, PageSize, Stamp, Term, Timestamp, VmUid,
};

use crate::agent::Identity;
use crate::backend::ObservedDomain;
use crate::clock::{BootTime, Now};
use crate::device::ObservedDevice;
use crate::step::DomainMetadata;

pub(crate) fn now_at_millis(millis: u64) -> Now {
    Now { boot: BootTime::from_millis(millis), wall: Timestamp::from_millis(1_700_000_000_000 + millis) }
}

pub(crate) fn cluster() -> ClusterId {
    "lab".parse().unwrap()
}

pub(crate) fn host() -> HostUid {
    "host1".parse().unwrap()
}

pub(crate) fn vm(number: u8) -> VmUid {
    format!("vm{number}").parse().unwrap()
}

pub(crate) fn stamp(epoch: u64) -> Stamp {
    Stamp { incarnation: Incarnation(1), epoch: Epoch(epoch) }
}

pub(crate) fn image() -> Sha256Digest {
    Sha256Digest([7; 32])
}

pub(crate) fn threads(list: &str) -> berth_model::host::ThreadSet {
    list.parse().unwrap()
}

/// Two nodes with the threads 0-5 and 6-11. Consecutive threads are siblings, and the first core is reserved.
pub(crate) fn two_node_inventory() -> Inventory {
    use berth_model::host::{CoreId, Thread, Topology};

    let thread =
        |id| Thread { id: ThreadId(id), core: CoreId(id / 2), socket: id / 6, node: NodeId(id / 6), cache: id / 6 };
    Inventory { topology: Topology { threads: (0..12).map(thread).collect() }, reserve: threads("0-1"), ..inventory() }
}

pub(crate) fn identity() -> Identity {
    Identity {
        name: "h1".parse().unwrap(),
        address: "10.0.0.1:7443".into(),
        boot_id: BootId("boot-a".into()),
        start_id: 1,
        version: "0.1.0".into(),
        machine_uuid: None,
    }
}

pub(crate) fn welcome(term: u64) -> Welcome {
    Welcome {
        cluster: cluster(),
        incarnation: Incarnation(1),
        term: Term(term),
        protocol: 1,
        heartbeat_every: Millis(1000),
        overrides: None,
    }
}

/// The only shared-CPU VM; all others are pinned, each to the thread with its number.
pub(crate) const SHARED_CPU_VM: u8 = 2;

/// A VM that should run on [`host`].
pub(crate) fn desired_vm(number: u8, epoch: u64) -> DesiredVm {
    let mut desired = pinned_vm(number, epoch);
    if number == SHARED_CPU_VM {
        let placed = &mut desired.placed;
        placed.performance = Performance::Standard;
        placed.tuning = Tuning::of(Performance::Standard);
        placed.resources.vcpus.clear();
        placed.resources.shared_cpu = 1000;
        placed.resources.memory = vec![NodePages { node: NodeId(0), page: PageSize::Small, count: 65536 }];
    }
    desired
}

/// The entry for a VM on [`host`], with user data.
pub(crate) fn present_entry(desired: DesiredVm) -> DesiredEntry {
    let seed_data = SeedData { user_data: Some(UserData(b"open secret".to_vec())), ..SeedData::default() };
    DesiredEntry::Present(Box::new(Present { host: host(), desired, seed_data, storage: VmStorage::default() }))
}

/// The only NIC of the VM with this number.
pub(crate) fn desired_nic(number: u8) -> DesiredNic {
    let network = host_network(1);
    let v4 = Ipv4Addr::new(10, 128, 16, number + 2);
    let address =
        NicAddress { mac: MacAddress([0x52, 0x54, 0, 0, 0, number]), v4, v6: network.spec.v6_address_for(v4) };
    DesiredNic { index: 0, address, network, options: berth_model::network::NicOptions::default() }
}

fn pinned_vm(number: u8, epoch: u64) -> DesiredVm {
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
        run: RunStrategy::Always,
        resources: Resources {
            vcpus: vec![ThreadId(u32::from(number))],
            emulator: [ThreadId(0)].into_iter().collect(),
            iothread: [ThreadId(0)].into_iter().collect(),
            memory: vec![NodePages { node: NodeId(0), page: PageSize::Huge2M, count: 128 }],
            overhead: Bytes::mib(104),
            ..Resources::default()
        },
        restart_count: 0,
        nics: vec![desired_nic(number)],
        dns: GuestDns::default(),
        machine: Machine::default(),
    };
    DesiredVm {
        placed,
        stamp: stamp(epoch),
        grace: VmSpec::DEFAULT_GRACE_PERIOD,
        power: Power::default(),
        plug_count: 0,
        migration: None,
    }
}

pub(crate) fn always_entry(number: u8, epoch: u64) -> DesiredEntry {
    present_entry(desired_vm(number, epoch))
}

pub(crate) fn halted_entry(number: u8, epoch: u64) -> DesiredEntry {
    let mut desired = desired_vm(number, epoch);
    desired.placed.run = RunStrategy::Halted;
    present_entry(desired)
}

pub(crate) fn restarted_entry(number: u8, epoch: u64, restart_count: u64) -> DesiredEntry {
    let mut desired = desired_vm(number, epoch);
    desired.placed.restart_count = restart_count;
    present_entry(desired)
}

pub(crate) fn absent_entry(number: u8, epoch: u64) -> DesiredEntry {
    DesiredEntry::Absent(Absent { vm: vm(number), stamp: stamp(epoch), with_disk: true })
}

pub(crate) fn domain_metadata(number: u8, epoch: u64) -> DomainMetadata {
    DomainMetadata {
        cluster: cluster(),
        vm: vm(number),
        project: "default".parse().unwrap(),
        name: format!("web{number}").parse().unwrap(),
        stamp: stamp(epoch),
        restart_count: 0,
        boot_file: None,
    }
}

pub(crate) fn observed_domain(number: u8, epoch: u64, state: DomainState) -> ObservedDomain {
    ObservedDomain {
        metadata: domain_metadata(number, epoch),
        state,
        accelerator: Accelerator::Tcg,
        state_since: None,
        cpus: 1,
        memory: Bytes::mib(256),
        affinity: None,
        pinned_threads: berth_model::host::ThreadSet::default(),
        cds: Vec::new(),
        devices: vec![ObservedDevice::Nic(desired_nic(number).address.mac)],
        is_verified: true,
        is_held_by_migration: false,
        tap_indexes: [].into(),
        departure: None,
        cancelled_migrations: Vec::new(),
        degraded: vec![],
        machine: None,
        has_old_qemu: false,
        qemu: crate::backend::QemuState::Answers,
        live_settings: crate::device::LiveSettings::default(),
    }
}

pub(crate) fn running_domain(number: u8, epoch: u64) -> ObservedDomain {
    observed_domain(number, epoch, DomainState::Running)
}

pub(crate) fn stopped_domain(number: u8, epoch: u64) -> ObservedDomain {
    observed_domain(number, epoch, DomainState::Stopped(StopReason::GuestShutdown))
}

pub(crate) fn images() -> std::collections::BTreeMap<Sha256Digest, ImageOnHost> {
    [(image(), ImageOnHost::Verified { virtual_size: Bytes::mib(64) })].into()
}

pub(crate) fn inventory() -> Inventory {
    let thread =
        |id| Thread { id: ThreadId(id), core: berth_model::host::CoreId(id), socket: 0, node: NodeId(0), cache: 0 };
    Inventory {
        topology: Topology { threads: (0..4).map(thread).collect() },
        reserve: [ThreadId(0)].into_iter().collect(),
        memory: vec![],
        hugepages: vec![],
        devices: vec![],
        pool: berth_model::host::StoragePool::default(),
        accelerator: AcceleratorReport { accelerator: Accelerator::Tcg, failed_step: None, detail: None },
        guests: GuestSupport::default(),
        versions: vec![],
        overlap: false,
        machines: MachineSupport::default(),
        migration_address: None,
    }
}
