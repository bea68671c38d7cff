//! Hosts of the planner benchmark, and the commands that create its cluster.

use std::collections::BTreeMap;

use berth_model::host::{
    AcceleratorReport, CoreId, HugepagePool, Inventory, NodeId, NodeMemory, StoragePool, Thread, ThreadId, Topology,
};
use berth_model::image::{ImageOnHost, ImageRef, ImageSpec, Sha256Digest};
use berth_model::session::Report;
use berth_model::vm::{Accelerator, GuestSupport, MachineSupport};
use berth_model::{Actor, ActorRole, BootId, Bytes, HostUid, ImageUid, Name, PageSize, Timestamp, Uid, VmUid};
use berth_state::{Body, Cluster, HostFacts, HostPatch, Precondition};

use super::cases::VmRequest;

/// Start time of the simulated cluster.
pub(super) const BEGIN: Timestamp = Timestamp::from_millis(1_800_000_000_000);

const IMAGE_SIZE: Bytes = Bytes::gib(2);
const NODES: u32 = 2;
const CORES: u32 = 32;
const CACHES: u32 = 4;

pub(super) fn name(text: &str) -> Name {
    text.parse().expect("the name is valid")
}

pub(super) fn actor() -> Actor {
    Actor { role: ActorRole::Controller, name: "leader".into() }
}

pub(super) fn image() -> ImageRef {
    ImageRef { name: name("tiny"), sha256: Sha256Digest([7; 32]), virtual_size: IMAGE_SIZE }
}

/// A machine with two sockets of 32 cores with two threads each, four L3 caches per socket, 200 GiB of hugepages and 800 GiB
/// of normal memory.
fn inventory() -> Inventory {
    let all = NODES * CORES;
    let thread = |id: u32| {
        let core = id % all;
        let node = core / CORES;
        Thread {
            id: ThreadId(id),
            core: CoreId(core),
            socket: node,
            node: NodeId(node),
            cache: core / (CORES / CACHES),
        }
    };
    let topology = Topology { threads: (0..2 * all).map(thread).collect() };
    let nodes = || (0..NODES).map(NodeId);
    Inventory {
        reserve: topology.host_reserved_threads(2),
        topology,
        memory: nodes().map(|node| NodeMemory { node, ordinary: Bytes::gib(400) }).collect(),
        hugepages: nodes().map(|node| HugepagePool { node, page: PageSize::Huge2M, total: 51_200 }).collect(),
        devices: Vec::new(),
        accelerator: AcceleratorReport { accelerator: Accelerator::Kvm, failed_step: None, detail: None },
        guests: GuestSupport::default(),
        versions: vec!["libvirt 11.3.0".into(), "QEMU 10.0.2".into()],
        pool: StoragePool::default(),
        overlap: false,
        machines: MachineSupport::default(),
        migration_address: None,
    }
}

/// Number of zones. Each rack has 20 hosts.
pub(super) const ZONES: u32 = 3;

/// The commands that create a cluster with this number of hosts.
pub(super) fn hosts(count: u32) -> Vec<Body> {
    let id = "bench".parse().expect("the cluster ID is valid");
    let mut bodies = vec![
        Body::Bootstrap { cluster: id, version: Cluster::NEWEST_VERSION },
        Body::CreateImage {
            uid: ImageUid(Uid::from_bits(1 << 90)),
            name: name("tiny"),
            labels: BTreeMap::new(),
            spec: ImageSpec { sha256: image().sha256, virtual_size: IMAGE_SIZE },
        },
    ];
    bodies.extend((0..count).flat_map(host));
    bodies
}

/// The commands that create one host.
pub(super) fn host(number: u32) -> [Body; 2] {
    let uid = HostUid(Uid::from_bits(1 << 80 | u128::from(number)));
    let facts = HostFacts {
        uid,
        name: name(&format!("host-{number}")),
        address: format!("10.{}.{}.{}:7443", number >> 16, (number >> 8) & 255, number & 255),
        boot_id: BootId("boot-1".into()),
    };
    let report = Report {
        number: 1,
        full: true,
        inventory: Some(inventory()),
        conditions: Some(Vec::new()),
        images: vec![(image().sha256, Some(ImageOnHost::Verified { virtual_size: IMAGE_SIZE }))],
        orphans: Some(Vec::new()),
        ..Report::default()
    };
    let zone = name(&format!("zone{}", number % ZONES));
    let patch = HostPatch {
        zone: Some(Some(zone.clone())),
        rack: Some(Some(name(&format!("rack{}", number / 20)))),
        set_labels: BTreeMap::from([
            ("zone".to_owned(), zone.to_string()),
            ("generation".to_owned(), (number % 5).to_string()),
        ]),
        ..HostPatch::default()
    };
    [
        Body::ReportHost { facts, report: Box::new(report) },
        Body::UpdateHost { host: uid, patch: Box::new(patch), expect: Precondition::default() },
    ]
}

/// The command that creates a VM.
pub(super) fn create(number: u32, VmRequest { labels, spec }: VmRequest) -> Body {
    Body::CreateVm {
        uid: VmUid(Uid::from_bits(u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c061))),
        project: Name::default_project(),
        name: name(&format!("vm-{number}")),
        labels,
        annotations: BTreeMap::new(),
        spec: Box::new(spec),
    }
}
