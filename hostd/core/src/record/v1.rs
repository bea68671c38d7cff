//! Version 1 of all ledger records, as written by release 0.1. Golden tests fix the bytes: they never change.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use berth_model as model;
use berth_model::host::{NodeId, ThreadId, ThreadSet};
use berth_model::image::Sha256Digest;
use berth_model::network::MacAddress;
use berth_model::{
    BootId, Bytes, ClusterId, Epoch, HostUid, Incarnation, Millis, Name, NetworkUid, Term, Timestamp, VmUid, VolumeUid,
};
use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::stored::{StoredForm, stored_as_is, stored_enum, stored_struct};
use super::{RecordError, kind};
use crate::clock;
use crate::journal;
use crate::ledger;

pub(super) const VERSION: u16 = 1;

stored_as_is! {
    bool, u8, u16, u32, u64, Bytes, Epoch, Incarnation, IpAddr, Ipv4Addr, Ipv4Net, Ipv6Addr, Ipv6Net, Millis, Name, NetworkUid,
    NodeId, Sha256Digest, String, ThreadId, ThreadSet, Timestamp, VmUid, VolumeUid,
}

impl StoredForm<MacAddress> for [u8; 6] {
    fn to_stored(living: MacAddress) -> Self {
        living.0
    }
    fn into_model(self) -> MacAddress {
        MacAddress(self)
    }
}

/// Time of the boot clock in milliseconds.
#[derive(Debug, Serialize, Deserialize)]
struct BootTime(u64);

impl StoredForm<clock::BootTime> for BootTime {
    fn to_stored(living: clock::BootTime) -> Self {
        Self(living.as_millis())
    }
    fn into_model(self) -> clock::BootTime {
        clock::BootTime::from_millis(self.0)
    }
}

stored_enum! {
    PageSize = model::PageSize { Small, Huge2M, Huge1G }
    RunStrategy = model::vm::RunStrategy { Always, Halted, RerunOnFailure, Manual, Once }
    Performance = model::vm::Performance { High, Standard, Density }
    SmtPolicy = model::vm::SmtPolicy { Siblings, WholeCores, Isolate }
    NumaPolicy = model::vm::NumaPolicy { Fewest, Single }
    CpuShape = model::vm::CpuShape { Cores, Sockets }
    Firmware = model::vm::Firmware { Bios, Uefi, SecureBoot }
    GuestSystem = model::vm::GuestSystem { Linux, Windows }
    SeedFormat = model::vm::SeedFormat { NoCloud, ConfigDrive, Ignition, Unattended }
    DiskBus = model::volume::DiskBus { Virtio, Scsi }
    VolumeSource = model::volume::VolumeSource { Blank, Image(image: ImageRef) }
    StopReason = model::vm::StopReason { NeverStarted, GuestShutdown, Asked, Crashed, StartFailed, Unknown, Panicked }
    DnsPolicy = model::vm::DnsPolicy { Network, Own }
    Run = journal::RunState {
        Never,
        Running { since: Timestamp, since_boot_time: Option<BootTime> },
        Stopped { reason: StopReason, since: Timestamp },
    }
    Entry = ledger::LedgerEntry { Present(desired: Box<DesiredVm>), Absent(absent: Absent) }
}

stored_struct! {
    Stamp = model::Stamp { incarnation: Incarnation, epoch: Epoch }
    NodePages = model::vm::NodePages { node: NodeId, page: PageSize, count: u64 }
    Resources = model::vm::Resources {
        vcpus: Vec<ThreadId>,
        dedicated: ThreadSet,
        idle: ThreadSet,
        emulator: ThreadSet,
        iothread: ThreadSet,
        shared_cpu: u64,
        memory: Vec<NodePages>,
        overhead: Bytes,
        devices: Vec<PciAddress>,
    }
    Tuning = model::vm::Tuning {
        pages: PageSize,
        smt: SmtPolicy,
        numa: NumaPolicy,
        dedicated_emulator: bool,
        dedicated_iothreads: u32,
        cpu_shape: CpuShape,
        max_cpus: u32,
        max_memory: Bytes,
    }
    ImageRef = model::image::ImageRef { name: Name, sha256: Sha256Digest, virtual_size: Bytes }
    Guest = model::vm::Guest {
        system: GuestSystem, firmware: Firmware, tpm: bool, seed: SeedFormat, media: Vec<ImageRef>,
    }
    DnsConfig = model::network::DnsConfig { upstreams: Vec<IpAddr>, search: Vec<String> }
    HostNetwork = model::network::HostNetwork { uid: NetworkUid, number: u32, project: Name, spec: NetworkSpec }
    NicAddress = model::network::NicAddress { mac: [u8; 6], v4: Ipv4Addr, v6: Ipv6Addr }
    Card = model::session::DesiredNic { index: u32, address: NicAddress, network: HostNetwork }
    GuestDns = model::vm::GuestDns { policy: DnsPolicy, servers: Vec<IpAddr>, search: Vec<String> }
    PciKind = model::host::PciId { vendor: u16, product: u16 }
    PciAddress = model::host::PciAddress { domain: u32, bus: u8, device: u8, function: u8 }
    DeviceDemand = model::vm::DeviceDemand { kind: PciKind, count: u32 }
    Ended = model::vm::RunEnd { reason: StopReason, at: Timestamp }
    Power = model::vm::Power { off: bool, forced: bool, paused: bool, resume_count: u64, reset_count: u64 }
    IoLimits = model::volume::IoLimits { iops: Option<u64>, bandwidth: Option<Bytes> }
    VolumeSpec = model::volume::VolumeSpec { size: Bytes, source: VolumeSource, limits: IoLimits }
    Disk = model::volume::Disk { volume: VolumeUid, name: Name, bus: DiskBus, read_only: bool, spec: VolumeSpec }
    Absent = model::session::Absent { vm: VmUid, stamp: Stamp, with_disk: bool }
    Journal = journal::VmJournal {
        last_restart_count: u64,
        last_resume_count: u64,
        last_reset_count: u64,
        may_have_run: bool,
        failures: u32,
        next_try: Option<BootTime>,
        run_state: Run,
        last_end: Option<Ended>,
        gone_stamp: Option<Stamp>,
    }
}

/// Version 2 adds the link.
#[derive(Debug, Serialize, Deserialize)]
struct NetworkSpec {
    v4: Ipv4Net,
    v6: Ipv6Net,
    dns: DnsConfig,
}

impl StoredForm<model::network::NetworkSpec> for NetworkSpec {
    fn to_stored(spec: model::network::NetworkSpec) -> Self {
        let model::network::NetworkSpec { v4, v6, dns, link: _ } = spec;
        Self { v4, v6, dns: StoredForm::to_stored(dns) }
    }
    fn into_model(self) -> model::network::NetworkSpec {
        let Self { v4, v6, dns } = self;
        model::network::NetworkSpec { v4, v6, dns: dns.into_model(), link: model::network::Link::default() }
    }
}

/// A desired VM. The fields are flat and keep their order, independent of the model types.
#[derive(Debug, Serialize, Deserialize)]
struct DesiredVm {
    vm: VmUid,
    stamp: Stamp,
    project: Name,
    name: Name,
    cpus: u32,
    memory: Bytes,
    performance: Performance,
    tuning: Tuning,
    guest: Guest,
    devices: Vec<DeviceDemand>,
    image_name: Name,
    image: Sha256Digest,
    disk_size: Bytes,
    disks: Vec<Disk>,
    run: RunStrategy,
    grace: Millis,
    resources: Resources,
    restart_count: u64,
    power: Power,
    cards: Vec<Card>,
    dns: GuestDns,
    plug_count: u64,
}

impl StoredForm<model::session::DesiredVm> for DesiredVm {
    fn to_stored(living: model::session::DesiredVm) -> Self {
        let model::session::DesiredVm { placed, stamp, grace, power, plug_count } = living;
        let model::session::PlacedVm {
            vm,
            project,
            name,
            cpus,
            memory,
            performance,
            tuning,
            guest,
            devices,
            image_name,
            image,
            disk_size,
            disks,
            run,
            resources,
            restart_count,
            nics: cards,
            dns,
        } = placed;
        Self {
            vm: StoredForm::to_stored(vm),
            stamp: StoredForm::to_stored(stamp),
            project: StoredForm::to_stored(project),
            name: StoredForm::to_stored(name),
            cpus: StoredForm::to_stored(cpus),
            memory: StoredForm::to_stored(memory),
            performance: StoredForm::to_stored(performance),
            tuning: StoredForm::to_stored(tuning),
            guest: StoredForm::to_stored(guest),
            devices: StoredForm::to_stored(devices),
            image_name: StoredForm::to_stored(image_name),
            image: StoredForm::to_stored(image),
            disk_size: StoredForm::to_stored(disk_size),
            disks: StoredForm::to_stored(disks),
            run: StoredForm::to_stored(run),
            grace: StoredForm::to_stored(grace),
            resources: StoredForm::to_stored(resources),
            restart_count: StoredForm::to_stored(restart_count),
            power: StoredForm::to_stored(power),
            cards: StoredForm::to_stored(cards),
            dns: StoredForm::to_stored(dns),
            plug_count: StoredForm::to_stored(plug_count),
        }
    }
    fn into_model(self) -> model::session::DesiredVm {
        let Self {
            vm,
            stamp,
            project,
            name,
            cpus,
            memory,
            performance,
            tuning,
            guest,
            devices,
            image_name,
            image,
            disk_size,
            disks,
            run,
            grace,
            resources,
            restart_count,
            power,
            cards,
            dns,
            plug_count,
        } = self;
        let placed = model::session::PlacedVm {
            vm: vm.into_model(),
            project: project.into_model(),
            name: name.into_model(),
            cpus: cpus.into_model(),
            memory: memory.into_model(),
            performance: performance.into_model(),
            tuning: tuning.into_model(),
            guest: guest.into_model(),
            devices: devices.into_model(),
            image_name: image_name.into_model(),
            image: image.into_model(),
            disk_size: disk_size.into_model(),
            disks: disks.into_model(),
            run: run.into_model(),
            resources: resources.into_model(),
            restart_count: restart_count.into_model(),
            nics: cards.into_model(),
            dns: dns.into_model(),
        };
        model::session::DesiredVm {
            placed,
            stamp: stamp.into_model(),
            grace: grace.into_model(),
            power: power.into_model(),
            plug_count: plug_count.into_model(),
        }
    }
}

pub(super) fn encode(record: ledger::LedgerRecord) -> Result<Vec<u8>, RecordError> {
    Ok(match record {
        ledger::LedgerRecord::Host(host) => berth_frame::encode_value(kind::HOST, VERSION, &host),
        ledger::LedgerRecord::Boot(boot) => berth_frame::encode_value(kind::BOOT, VERSION, &boot),
        ledger::LedgerRecord::Cluster { cluster, incarnation, term } => {
            berth_frame::encode_value(kind::CLUSTER, VERSION, &(cluster, incarnation, term))
        }
        ledger::LedgerRecord::Entry(entry) => berth_frame::encode_value(kind::ENTRY, VERSION, &Entry::to_stored(entry)),
        ledger::LedgerRecord::EntryRemoved(vm) => berth_frame::encode_value(kind::ENTRY_REMOVED, VERSION, &vm),
        ledger::LedgerRecord::Journal(vm, journal) => {
            berth_frame::encode_value(kind::JOURNAL, VERSION, &(vm, Journal::to_stored(journal)))
        }
        ledger::LedgerRecord::Orphaned(vm) => {
            berth_frame::encode_value(kind::ORPHANED, VERSION, &DesiredVm::to_stored(*vm))
        }
        ledger::LedgerRecord::Unorphaned(vm) => berth_frame::encode_value(kind::UNORPHANED, VERSION, &vm),
    }?)
}

pub(super) fn decode(record_kind: u16, body: &[u8]) -> Result<ledger::LedgerRecord, RecordError> {
    Ok(match record_kind {
        kind::HOST => ledger::LedgerRecord::Host(berth_frame::decode_body::<HostUid>(record_kind, body)?),
        kind::BOOT => ledger::LedgerRecord::Boot(berth_frame::decode_body::<BootId>(record_kind, body)?),
        kind::CLUSTER => {
            let (cluster, incarnation, term) =
                berth_frame::decode_body::<(ClusterId, Incarnation, Term)>(record_kind, body)?;
            ledger::LedgerRecord::Cluster { cluster, incarnation, term }
        }
        kind::ENTRY => ledger::LedgerRecord::Entry(berth_frame::decode_body::<Entry>(record_kind, body)?.into_model()),
        kind::ENTRY_REMOVED => {
            ledger::LedgerRecord::EntryRemoved(berth_frame::decode_body::<VmUid>(record_kind, body)?)
        }
        kind::JOURNAL => {
            let (vm, journal) = berth_frame::decode_body::<(VmUid, Journal)>(record_kind, body)?;
            ledger::LedgerRecord::Journal(vm, journal.into_model())
        }
        kind::ORPHANED => ledger::LedgerRecord::Orphaned(Box::new(
            berth_frame::decode_body::<DesiredVm>(record_kind, body)?.into_model(),
        )),
        kind::UNORPHANED => ledger::LedgerRecord::Unorphaned(berth_frame::decode_body::<VmUid>(record_kind, body)?),
        kind => return Err(RecordError::UnknownRecord { kind, version: VERSION }),
    })
}
