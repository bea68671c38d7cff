//! Layouts of hosts and their reports.

use std::collections::BTreeMap;

use berth_model as model;
use berth_model::host::{CoreId, NodeId, OvercommitPercent, ThreadId, ThreadSet};
use berth_model::image::Sha256Digest;
use berth_model::{BootId, Bytes, HostUid, Name, Timestamp, Uid, VmUid, VolumeUid};
use berth_stored::layout::vm::{DeviceKind, PageSize, PciAddress, Resources, Stamp};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::catalog::ImageOnHost;
use super::failover::{FailoverReport, HostFailover};
use super::meta::{Condition, Meta};
use super::mobility::{MachineSupport, MigrationReport};
use super::placement::{Taint, TaintEffect};
use super::vm::{Accelerator, GuestSupport, Observed};

stored_enum! {
    CordonOwner = model::host::CordonOwner { Operator, Rollout, Shutdown }
    Liveness = model::host::Liveness { Alive, Suspect, Lost }
    VmReport = model::session::VmReport { Seen(observed: Observed), Gone(stamp: Stamp) }
}

stored_struct! {
    PciDevice = model::host::PciDevice {
        address: PciAddress,
        kind: DeviceKind,
        node: Option<NodeId>,
        iommu_group: Option<u32>,
        physical: Option<PciAddress>,
    }
    Thread = model::host::Thread { id: ThreadId, core: CoreId, socket: u32, node: NodeId, cache: u32 }
    Topology = model::host::Topology { threads: Vec<Thread> }
    NodeMemory = model::host::NodeMemory { node: NodeId, ordinary: Bytes }
    HugepagePool = model::host::HugepagePool { node: NodeId, page: PageSize, total: u64 }
    AcceleratorReport = model::host::AcceleratorReport {
        accelerator: Accelerator, failed_step: Option<String>, detail: Option<String>,
    }
    StoragePool = model::host::StoragePool { capacity: Bytes, free: Bytes }
    Inventory = model::host::Inventory {
        topology: Topology,
        reserve: ThreadSet,
        memory: Vec<NodeMemory>,
        hugepages: Vec<HugepagePool>,
        devices: Vec<PciDevice>,
        pool: StoragePool,
        accelerator: AcceleratorReport,
        guests: GuestSupport,
        versions: Vec<String>,
        overlap: bool;
        #[tag(1005, since = 3)] machines: MachineSupport,
        #[tag(1006, since = 3)] migration_address: Option<String>,
    }
    Overcommit = model::host::Overcommit { cpu_percent: OvercommitPercent, memory_percent: OvercommitPercent }
    HostSpec = model::host::HostSpec {
        cordoned: bool,
        zone: Option<Name>,
        rack: Option<Name>,
        groups: Vec<Name>,
        taints: Vec<Taint>,
        overcommit: Overcommit;
        #[tag(1626, since = 4)] cordoned_by: Vec<CordonOwner>,
    }
    HostPatch = crate::command::HostPatch {
        set_labels: BTreeMap<String, String>,
        remove_labels: Vec<String>,
        cordoned: Option<bool>,
        zone: Option<Option<Name>>,
        rack: Option<Option<Name>>,
        groups: Option<Vec<Name>>,
        set_taints: Vec<Taint>,
        remove_taints: Vec<(String, Option<TaintEffect>)>,
        overcommit: Option<Overcommit>,
    }
    Eviction = model::host::Eviction {
        vm: VmUid, stamp: Stamp, resources: Resources, volumes: Vec<VolumeUid>, with_disk: bool;
        #[tag(1635, since = 4)] has_ended: bool,
    }
    Orphan = model::host::Orphan {
        vm: VmUid, name: String, running: bool;
        #[tag(1689, since = 4)] volumes: Vec<VolumeUid>,
        #[tag(1690, since = 4)] boot_file: Option<Uid>,
    }
    Host = model::host::Host {
        meta: Meta,
        spec: HostSpec,
        address: String,
        boot: BootId,
        liveness: Liveness,
        liveness_since: Timestamp,
        inventory: Inventory,
        conditions: Vec<Condition>,
        images: BTreeMap<Sha256Digest, ImageOnHost>,
        orphans: Vec<Orphan>,
        evictions: Vec<Eviction>,
        awaiting_report_since: Option<Timestamp>;
        #[tag(1008, since = 3)] failover: HostFailover,
    }
    HostFacts = crate::command::HostFacts { uid: HostUid, name: Name, address: String, boot_id: BootId }
    // Orphan placements have a command of their own.
    #[omit(orphan_placements)]
    Report = model::session::Report {
        number: u64,
        full: bool,
        inventory: Option<Inventory>,
        conditions: Option<Vec<Condition>>,
        images: Vec<(Sha256Digest, Option<ImageOnHost>)>,
        vms: Vec<(VmUid, VmReport)>,
        orphans: Option<Vec<Orphan>>;
        #[tag(1007, since = 3)] migrations: Vec<MigrationReport>,
        #[tag(1009, since = 3)] failover: Option<FailoverReport>,
    }
}
