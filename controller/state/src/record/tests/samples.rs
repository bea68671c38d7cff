//! Values for the golden records, with every variant of every enum.

pub(super) mod answers;
pub(super) mod clusters;
pub(crate) mod commands;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::access::{Account, Grant, Right, Role};
use berth_model::credential::{
    AccessLogHead, Authority, FormerIssuer, Issuer, ResealedValue, RevokedIdentity, SealedOwner, SealingKey, Token,
    TokenPurpose,
};
use berth_model::host::{
    DeviceKind, Eviction, HostSpec, Liveness, NodeId, Orphan, Overcommit, OvercommitPercent, PciAddress, PciDevice,
    ThreadId,
};
use berth_model::image::{ImageOnHost, ImageRef, ImageSpec};
use berth_model::instancetype::{BUILT_IN_INSTANCE_TYPES, InstanceType, Preference, PreferenceSpec};
use berth_model::meta::OwnerRef;
use berth_model::network::{DnsConfig, HostNetwork, MacAddress, Network, NicAddress};
use berth_model::placement::{
    Operator, PreferredHosts, Proposal, Requirement, RuleStrength, Rules, Selector, Spread, Taint, TaintEffect,
    Toleration, TopologyKey, VmAffinity, WhenUnsatisfiable,
};
use berth_model::project::{Project, QuotaResource};
use berth_model::secret::Secret;
use berth_model::session::{DesiredNic, PlacedVm, Report, VmReport};
use berth_model::testing::{
    self, IMAGE_SIZE, MachineShape, NOW, cluster_id, digest, host_network, host_uid, image_uid, name, observed,
    vm_spec, vm_uid, volume_uid,
};
use berth_model::vm::{
    Accelerator, AddressSource, Assignment, CpuShape, DetachingDevice, DeviceDemand, DeviceKey, DnsPolicy, DomainState,
    Firmware, Guest, GuestDns, GuestOverrides, GuestSystem, Machine, Nic, NicSpec, NodePages, NumaPolicy, Observed,
    Performance, Power, Resources, RunEnd, RunStrategy, SeedFormat, SeenAddress, SmtPolicy, StopReason, Tuning,
    Unplaced, Vm, VmSpec,
};
use berth_model::volume::{Disk, DiskBus, IoLimits, Volume, VolumeSource, VolumeSpec};
use berth_model::{
    Actor, ActorRole, BootId, Bytes, Condition, ConditionStatus, Epoch, Generation, Incarnation, PageSize, RequestId,
    Revision, Sealed, Stamp, Timestamp,
};

use crate::cluster::{Cluster, ClusterInfo};
use crate::command::{Body, HostFacts, HostPatch, LabelChanges, MoveProposal, NewNetwork, Precondition};
use crate::digest::{Checkpoint, Digest};
use crate::history::{self, History, Link, ObjectKind, ReverseDiff};
use crate::ledger::Shortage;
use crate::outcome::{CommandAnswer, Outcome, Rejection};

fn single_entry_map(key: &str, value: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(key.into(), value.into())])
}

fn spec() -> VmSpec {
    VmSpec {
        instance_type: Some(name("standard-2")),
        preference: Some(name("sockets-advantage")),
        tuning: tuning(PageSize::Huge2M, SmtPolicy::Siblings, NumaPolicy::Fewest, CpuShape::Cores),
        guest: guest(),
        devices: vec![DeviceDemand { kind: DeviceKind { vendor: 0x10de, product: 0x2204, class: None }, count: 2 }],
        nics: vec![NicSpec::in_default_network(), lan_nic()],
        dns: guest_dns(),
        rules: rules(),
        user_data: Some(Sealed { key_id: "k1".into(), nonce: vec![1, 2, 3], ciphertext: vec![4, 5, 6, 7] }.into()),
        disks: disks(),
        ..vm_spec(2, Bytes::mib(256))
    }
}

fn guest() -> Guest {
    Guest {
        system: GuestSystem::Windows,
        firmware: Firmware::SecureBoot,
        tpm: true,
        seed: SeedFormat::Unattended,
        media: vec![ImageRef { name: name("virtio-win"), sha256: digest(9), virtual_size: Bytes::mib(700) }],
        ..Guest::defaults()
    }
}

fn volume_specs() -> [VolumeSpec; 2] {
    let limits = IoLimits { iops: Some(300), bandwidth: Some(Bytes::mib(10)) };
    let source = VolumeSource::Image(testing::image_ref());
    [VolumeSpec { size: Bytes::gib(2), source, limits }, testing::empty_volume_spec(Bytes::gib(1))]
}

fn disks() -> Vec<Disk> {
    let disk = |(number, (bus, spec))| Disk {
        serial: None,
        volume: volume_uid(number),
        name: name("data"),
        bus,
        read_only: number == 1,
        spec,
    };
    (1..).zip([DiskBus::Virtio, DiskBus::Scsi].into_iter().zip(volume_specs())).map(disk).collect()
}

fn tuning(pages: PageSize, smt: SmtPolicy, numa: NumaPolicy, cpu_shape: CpuShape) -> Tuning {
    Tuning {
        pages,
        smt,
        numa,
        dedicated_emulator: true,
        dedicated_iothreads: 2,
        cpu_shape,
        max_cpus: 8,
        max_memory: Bytes::gib(2),
    }
}

/// The other templates, with other tuning values.
fn other_template_specs() -> [VmSpec; 2] {
    let guest = |firmware, seed| Guest { firmware, seed, ..Guest::defaults() };
    let guests = [guest(Firmware::Uefi, SeedFormat::ConfigDrive), guest(Firmware::Bios, SeedFormat::Ignition)];
    let [first, second] = guests;
    let other = |performance, tuning, guest| VmSpec { performance, tuning, guest, ..vm_spec(1, Bytes::mib(64)) };
    [
        other(
            Performance::Standard,
            tuning(PageSize::Small, SmtPolicy::WholeCores, NumaPolicy::Single, CpuShape::Sockets),
            first,
        ),
        other(
            Performance::Density,
            tuning(PageSize::Huge1G, SmtPolicy::Isolate, NumaPolicy::Single, CpuShape::Cores),
            second,
        ),
    ]
}

fn guest_dns() -> GuestDns {
    let servers = vec!["9.9.9.9".parse().unwrap(), "2620:fe::fe".parse().unwrap()];
    GuestDns { policy: DnsPolicy::Own, servers, search: vec!["lab".into()] }
}

fn desired_nic() -> DesiredNic {
    let mut network = host_network(3);
    network.spec.dns = DnsConfig { upstreams: guest_dns().servers, search: vec!["corp".into()] };
    let v4 = "10.128.48.2".parse().unwrap();
    let address = NicAddress { mac: MacAddress([0x52, 0x54, 0, 1, 2, 3]), v4, v6: network.spec.v6_address_for(v4) };
    DesiredNic { index: 1, address, network, options: berth_model::network::NicOptions::default() }
}

fn network() -> Network {
    let HostNetwork { uid, number, project: _, spec } = desired_nic().network;
    Network { meta: testing::meta(uid.0, "lan"), spec, number }
}

fn project() -> Project {
    let quota = QuotaResource::ALL.into_iter().zip(298..).collect();
    Project {
        meta: testing::meta(vm_uid(9).0, "shop"),
        quota,
        default_protection: berth_model::failover::Protection::Off,
        first_revision: None,
    }
}

fn selector() -> Selector {
    use Operator::{DoesNotExist, Exists, Gt, In, Lt, NotIn};
    let all = [In, NotIn, Exists, DoesNotExist, Gt, Lt].into_iter().map(|operator| Requirement {
        key: "disk".into(),
        operator,
        values: ["ssd".to_owned(), "nvme".to_owned()].into(),
    });
    Selector(all.collect())
}

fn rules() -> Rules {
    let domains = [TopologyKey::Host, TopologyKey::Rack, TopologyKey::Zone, TopologyKey::Label("row".into())];
    let near = |(number, domain): (u32, TopologyKey)| VmAffinity {
        anti: number > 0,
        strength: if number == 0 { RuleStrength::Required } else { RuleStrength::Preferred(number * 100) },
        topology_key: domain,
        vms: selector(),
    };
    let spread = |when_unsatisfiable| Spread {
        topology_key: TopologyKey::Zone,
        max_skew: 300,
        when_unsatisfiable,
        vms: selector(),
    };
    let (key, value) = (Some("gpu".into()), Some("a100".into()));
    Rules {
        hosts: vec![selector()],
        preferred_hosts: vec![PreferredHosts { weight: 80, hosts: selector() }],
        host_group: Some(name("fast")),
        tolerations: vec![
            Toleration { key, value, effect: Some(TaintEffect::PreferNoSchedule) },
            Toleration::default(),
        ],
        affinity: (0..).zip(domains).map(near).collect(),
        spread: vec![spread(WhenUnsatisfiable::DoNotSchedule), spread(WhenUnsatisfiable::ScheduleAnyway)],
        priority: -300,
    }
}

fn taints() -> [Taint; 2] {
    let taint = |effect| Taint { key: "gpu".into(), value: "a100".into(), effect };
    [TaintEffect::NoSchedule, TaintEffect::PreferNoSchedule].map(taint)
}

fn pci_address(device: u8) -> PciAddress {
    PciAddress { domain: 300, bus: 59, device, function: 1, mediated: 0 }
}

fn preference() -> PreferenceSpec {
    PreferenceSpec {
        cpu_shape: Some(CpuShape::Sockets),
        pages: Some(PageSize::Small),
        smt: Some(SmtPolicy::Isolate),
        numa: Some(NumaPolicy::Single),
        dedicated_emulator: Some(true),
        dedicated_iothreads: Some(300),
        guest: GuestOverrides {
            system: Some(GuestSystem::Windows),
            firmware: Some(Firmware::Uefi),
            tpm: Some(true),
            seed: Some(SeedFormat::ConfigDrive),
        },
        max_cpus: Some(16),
        max_memory: Some(Bytes::gib(4)),
        protection: None,
    }
}

fn lan_nic() -> NicSpec {
    NicSpec { mac: Some(desired_nic().address.mac), ..NicSpec::in_network(name("lan")) }
}

/// A request for a NIC with a certain address.
pub(super) fn attach_nic_with_address() -> Body {
    let nic = NicSpec { v4: Some(desired_nic().address.v4), ..lan_nic() };
    Body::AttachNic { vm: vm_uid(1), nic, expect: Precondition::default() }
}

pub(super) fn create_token_for_hosts() -> Body {
    let purpose = TokenPurpose::JoinHosts { count: 300, used_by: vec![[5; 32]] };
    Body::CreateToken { uid: vm_uid(1).0, name: name("rack"), secret_hash: [3; 32], expires_at: NOW, purpose }
}

pub(super) fn rename_vm() -> Body {
    Body::RenameVm { vm: vm_uid(1), name: name("shop"), expect: Precondition { revision: Some(Revision(9)) } }
}

pub(super) fn resize_vm() -> Body {
    let expect = Precondition { revision: Some(Revision(9)) };
    Body::ResizeVm { vm: vm_uid(1), spec: Box::new(spec()), resources: Box::new(resources()), expect }
}

pub(super) fn resources() -> Resources {
    let part = |node, page, count| NodePages { node: NodeId(node), page, count };
    Resources {
        vcpus: vec![ThreadId(4), ThreadId(5)],
        emulator: "0-1".parse().unwrap(),
        iothread: "1".parse().unwrap(),
        memory: vec![part(0, PageSize::Huge2M, 128), part(1, PageSize::Small, 300), part(1, PageSize::Huge1G, 1)],
        overhead: Bytes::mib(112),
        dedicated: "6-7".parse().unwrap(),
        idle: "12".parse().unwrap(),
        shared_cpu: 300,
        devices: vec![pci_address(1), pci_address(2)],
    }
}

fn every_domain_state() -> Vec<DomainState> {
    use StopReason::{Asked, Crashed, GuestShutdown, NeverStarted, Panicked, StartFailed, Unknown};
    let running = [
        DomainState::Starting,
        DomainState::Running,
        DomainState::Paused,
        DomainState::Stopping,
        DomainState::Panicked,
    ];
    let stopped =
        [NeverStarted, GuestShutdown, Asked, Crashed, StartFailed, Unknown, Panicked].map(DomainState::Stopped);
    running.into_iter().chain(stopped).collect()
}

fn rich_observed() -> Observed {
    Observed {
        accelerator: Some(Accelerator::Tcg),
        restart_count: 3,
        reset_count: 4,
        plug_count: 300,
        plugged: vec![DeviceKey::Disk(volume_uid(1)), DeviceKey::Nic(desired_nic().address.mac)],
        failures: 2,
        last_end: Some(RunEnd { reason: StopReason::Panicked, at: NOW }),
        trouble: Some(("NoSpace".into(), "the disk is full".into())),
        degraded: vec!["one IOThread for all queues".into()],
        addresses: [AddressSource::Assigned, AddressSource::Neighbour, AddressSource::Agent]
            .map(|source| SeenAddress {
                mac: desired_nic().address.mac,
                address: desired_nic().address.v4.into(),
                source,
            })
            .to_vec(),
        ..observed(Epoch(9), DomainState::Running)
    }
}

fn conditions() -> Vec<Condition> {
    use ConditionStatus::{False, True, Unknown};
    let condition = |kind: &str, status| Condition {
        kind: kind.into(),
        status,
        reason: "Probed".into(),
        message: "a sentence".into(),
        since: NOW,
    };
    vec![condition("A", True), condition("B", False), condition("C", Unknown)]
}

fn report() -> Report {
    let mut inventory =
        MachineShape { threads_per_core: 2, numa_nodes: 2, reserved_cores: 1, ..MachineShape::with_cores(2) }
            .inventory();
    inventory.accelerator.accelerator = Accelerator::Tcg;
    inventory.accelerator.failed_step = Some("long mode".into());
    inventory.accelerator.detail = Some("the guest did not answer".into());
    inventory.overlap = true;
    let kind = DeviceKind { vendor: 0x10de, product: 0x2204, class: None };
    inventory.devices = vec![
        PciDevice { address: pci_address(1), kind, node: Some(NodeId(1)), iommu_group: Some(300), physical: None },
        PciDevice { address: pci_address(2), kind, node: None, iommu_group: None, physical: Some(pci_address(1)) },
    ];
    let observations = every_domain_state().into_iter().zip(1..).map(|(state, number)| {
        let accelerator = Some(if number % 2 == 0 { Accelerator::Kvm } else { Accelerator::Tcg });
        let observations = Observed { state, accelerator, ..rich_observed() };
        (vm_uid(number), VmReport::Seen(observations))
    });
    let gone = VmReport::Gone(Stamp { incarnation: Incarnation(1), epoch: Epoch(9) });
    Report {
        number: 7,
        full: true,
        inventory: Some(inventory),
        conditions: Some(conditions()),
        images: vec![
            (digest(1), Some(ImageOnHost::Verified { virtual_size: IMAGE_SIZE })),
            (digest(2), Some(ImageOnHost::Refused { reason: "it has a backing file".into() })),
            (digest(3), None),
        ],
        vms: observations.chain([(vm_uid(99), gone)]).collect(),
        orphans: Some(vec![Orphan::new(vm_uid(50), "default/old".into(), true)]),
        orphan_placements: Vec::new(),
        migrations: Vec::new(),
        failover: None,
    }
}

fn orphan_placement() -> PlacedVm {
    PlacedVm {
        vm: vm_uid(50),
        project: name("default"),
        name: name("old"),
        cpus: 2,
        memory: Bytes::mib(256),
        performance: Performance::High,
        tuning: spec().tuning,
        guest: guest(),
        devices: spec().devices,
        image_name: name("tiny"),
        image: digest(1),
        disk_size: IMAGE_SIZE,
        disks: disks(),
        run: RunStrategy::Always,
        resources: resources(),
        restart_count: 300,
        nics: vec![desired_nic()],
        dns: guest_dns(),
        machine: Machine::default(),
    }
}

fn grants() -> BTreeSet<Grant> {
    let grant = |role, project| Grant { role: name(role), project };
    [grant("cluster-admin", None), grant("operator", Some(name("shop")))].into()
}

fn every_right() -> BTreeSet<Right> {
    Right::ALL.iter().copied().filter(|right| !right.is_since_version_2()).collect()
}

fn issuer() -> Issuer {
    let key = Sealed { key_id: "k1".into(), nonce: vec![1; 12], ciphertext: vec![2; 20] };
    Issuer { certificate: "-----BEGIN CERTIFICATE-----".into(), key }
}

fn former_issuer() -> FormerIssuer {
    FormerIssuer { certificate: "before".into(), successor: "between".into(), is_trusted: true }
}

pub(super) fn every_actor() -> [Actor; 3] {
    [ActorRole::Controller, ActorRole::Host, ActorRole::Operator].map(|role| Actor { role, name: "ada".into() })
}

pub(super) fn request_id() -> RequestId {
    RequestId::from_parts(NOW, 0x0123_4567_89ab_cdef)
}
