//! Values for the golden records, with every variant of every enum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::access::{Account, Grant, Right, Role};
use berth_model::credential::{
    AccessLogHead, Authority, FormerIssuer, Issuer, ResealedValue, RevokedIdentity, SealedOwner, SealingKey, Token,
    TokenPurpose,
};
use berth_model::host::{
    Eviction, HostSpec, Liveness, NodeId, Orphan, Overcommit, OvercommitPercent, PciAddress, PciDevice, PciId, ThreadId,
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
    Firmware, Guest, GuestDns, GuestOverrides, GuestSystem, Nic, NicSpec, NodePages, NumaPolicy, Observed, Performance,
    Power, Resources, RunEnd, RunStrategy, SeedFormat, SeenAddress, SmtPolicy, StopReason, Tuning, Unplaced, Vm,
    VmSpec,
};
use berth_model::volume::{Disk, DiskBus, IoLimits, Volume, VolumeSource, VolumeSpec};
use berth_model::{
    Actor, ActorRole, BootId, Bytes, Condition, ConditionStatus, Epoch, Generation, Incarnation, PageSize, RequestId,
    Revision, Sealed, Stamp, Timestamp,
};

use crate::cluster::{Cluster, ClusterInfo};
use crate::command::{Body, HostFacts, HostPatch, MoveProposal, NewNetwork, Precondition};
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
        devices: vec![DeviceDemand { kind: PciId { vendor: 0x10de, product: 0x2204 }, count: 2 }],
        nics: vec![NicSpec::in_default_network(), lan_nic()],
        dns: guest_dns(),
        rules: rules(),
        user_data: Some(Sealed { key_id: "k1".into(), nonce: vec![1, 2, 3], ciphertext: vec![4, 5, 6, 7] }),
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
    }
}

fn volume_specs() -> [VolumeSpec; 2] {
    let limits = IoLimits { iops: Some(300), bandwidth: Some(Bytes::mib(10)) };
    let source = VolumeSource::Image(testing::image_ref());
    [VolumeSpec { size: Bytes::gib(2), source, limits }, testing::empty_volume_spec(Bytes::gib(1))]
}

fn disks() -> Vec<Disk> {
    let disk = |(number, (bus, spec))| Disk {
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
    DesiredNic { index: 1, address, network }
}

fn network() -> Network {
    let HostNetwork { uid, number, project: _, spec } = desired_nic().network;
    Network { meta: testing::meta(uid.0, "lan"), spec, number }
}

fn project() -> Project {
    let quota = QuotaResource::ALL.into_iter().zip(298..).collect();
    Project { meta: testing::meta(vm_uid(9).0, "shop"), quota }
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
    PciAddress { domain: 300, bus: 59, device, function: 1 }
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
    }
}

fn lan_nic() -> NicSpec {
    NicSpec { network: name("lan"), mac: Some(desired_nic().address.mac), v4: None }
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

fn resources() -> Resources {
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
    let kind = PciId { vendor: 0x10de, product: 0x2204 };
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
        orphans: Some(vec![Orphan { vm: vm_uid(50), name: "default/old".into(), running: true }]),
        orphan_placements: Vec::new(),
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
    }
}

fn grants() -> BTreeSet<Grant> {
    let grant = |role, project| Grant { role: name(role), project };
    [grant("cluster-admin", None), grant("operator", Some(name("shop")))].into()
}

fn every_right() -> BTreeSet<Right> {
    Right::ALL.iter().copied().filter(|right| !right.is_since_version_2()).collect()
}

pub(crate) fn every_body() -> Vec<Body> {
    let (vm, host) = (vm_uid(1), host_uid(1));
    let expect = Precondition { revision: Some(Revision(300)) };
    let set_run = |run| Body::SetRun { vm, run, expect };
    let [standard, density] = other_template_specs();
    let patch = HostPatch {
        set_labels: single_entry_map("disk", "ssd"),
        remove_labels: vec!["old".into()],
        cordoned: Some(true),
        zone: Some(Some(name("a"))),
        rack: Some(None),
        groups: Some([name("fast")].into()),
        set_taints: taints().to_vec(),
        remove_taints: vec![("gpu".into(), None), ("gpu".into(), Some(TaintEffect::NoSchedule))],
        overcommit: Some(Overcommit { cpu_percent: OvercommitPercent(300), memory_percent: OvercommitPercent(110) }),
    };
    let set_liveness = |liveness| Body::SetLiveness { host, liveness };
    let facts = HostFacts {
        uid: host,
        name: name("h1"),
        address: "10.0.0.1:7443".into(),
        boot_id: BootId("4c4d7e2a-boot".into()),
    };
    vec![
        Body::Bootstrap { cluster: cluster_id(), version: 1 },
        Body::CreateVm {
            uid: vm,
            project: name("default"),
            name: name("web-1"),
            labels: single_entry_map("tier", "web"),
            annotations: single_entry_map("note", "a b"),
            spec: Box::new(spec()),
        },
        set_run(RunStrategy::Always),
        set_run(RunStrategy::Halted),
        set_run(RunStrategy::RerunOnFailure),
        set_run(RunStrategy::Manual),
        set_run(RunStrategy::Once),
        Body::StartVm { vm, expect },
        Body::StopVm { vm, force: true, expect },
        Body::ResetVm { vm, expect },
        Body::PauseVm { vm, expect },
        Body::ResumeVm { vm, expect },
        Body::CreateNetwork {
            network: Box::new(NewNetwork {
                uid: network().uid(),
                project: name("default"),
                name: name("lan"),
                labels: single_entry_map("tier", "web"),
                v4: Some(network().spec.v4),
                v6: Some(network().spec.v6),
                dns: network().spec.dns,
                mtu: None,
                transport: berth_model::network::Transport::Overlay,
            }),
        },
        Body::DeleteNetwork { network: network().uid(), expect },
        Body::ReserveSubnets { subnets: vec!["10.0.0.0/24".parse().unwrap(), "fd01::/64".parse().unwrap()] },
        Body::RestartVm { vm, force: false, expect: Precondition::default() },
        Body::DeleteVm { vm, expect },
        Body::CreateImage {
            uid: image_uid(1),
            name: name("tiny"),
            labels: single_entry_map("os", "linux"),
            spec: ImageSpec { sha256: digest(1), virtual_size: IMAGE_SIZE },
        },
        Body::DeleteImage { name: name("tiny") },
        Body::ReportHost { facts: facts.clone(), report: Box::new(report()) },
        Body::ReportHost { facts, report: Box::default() },
        set_liveness(Liveness::Alive),
        set_liveness(Liveness::Suspect),
        set_liveness(Liveness::Lost),
        Body::Assign { vm, generation: Generation(2), host, resources: resources() },
        Body::NoteUnplaced { vm, checked_host_count: 2, refusals: vec![(name("h1"), "is cordoned".into())] },
        Body::SetLabels { vm, set: single_entry_map("app", "web"), remove: vec!["tier".into()], expect },
        Body::NoteHoldings { host, orphan_placements: vec![orphan_placement()] },
        Body::AdoptOrphan { host, vm, expect },
        Body::RemoveOrphan { host, vm, expect },
        Body::SetSpec { vm, spec: Box::new(standard), expect },
        Body::SetSpec { vm, spec: Box::new(density), expect },
        Body::UpdateHost { host, patch: Box::new(patch), expect },
        Body::UpdateHost { host, patch: Box::default(), expect },
        Body::ConfirmDead { host, expect },
        Body::RemoveHost { host, never_returns: true, expect },
        Body::NoteProposals { moves: vec![MoveProposal { vm, from: host, to: host_uid(2), reason: "x".into() }] },
        Body::CreateInstanceType { uid: vm_uid(7).0, name: name("big"), spec: BUILT_IN_INSTANCE_TYPES[0].1 },
        Body::DeleteInstanceType { name: name("big") },
        Body::CreatePreference { uid: vm_uid(8).0, name: name("db"), spec: preference() },
        Body::DeletePreference { name: name("db") },
        Body::CreateVolume {
            uid: volume_uid(1),
            project: name("default"),
            name: name("data"),
            labels: single_entry_map("tier", "db"),
            annotations: single_entry_map("note", "a b"),
            spec: volume_specs()[0].clone(),
        },
        Body::UpdateVolume {
            volume: volume_uid(1),
            size: Some(Bytes::gib(3)),
            limits: Some(IoLimits::default()),
            expect,
        },
        Body::DeleteVolume { volume: volume_uid(1), expect },
        Body::AttachDisk { vm, volume: volume_uid(1), bus: DiskBus::Scsi, read_only: true, expect },
        Body::DetachDisk { vm, volume: volume_uid(1), expect },
        Body::AttachNic { vm, nic: lan_nic(), expect },
        Body::DetachNic { vm, mac: desired_nic().address.mac, expect },
        Body::CreateProject {
            uid: vm_uid(9).0,
            name: name("shop"),
            labels: single_entry_map("team", "a"),
            quota: project().quota,
        },
        Body::UpdateProject {
            name: name("shop"),
            quota: [(QuotaResource::Vms, None), (QuotaResource::Storage, Some(300))].into(),
            expect,
        },
        Body::DeleteProject { name: name("shop"), expect },
        Body::CreateAccount {
            uid: vm_uid(10).0,
            name: name("bo"),
            labels: single_entry_map("team", "a"),
            grants: grants(),
        },
        Body::UpdateAccount {
            name: name("bo"),
            add_grants: grants(),
            remove_grants: [Grant { role: name("viewer"), project: None }].into(),
            expect,
        },
        Body::DeleteAccount { name: name("bo"), expect },
        Body::CreateRole { uid: vm_uid(11).0, name: name("all"), rights: every_right() },
        Body::UpdateRole { name: name("all"), rights: [Right::VmRead].into(), expect },
        Body::DeleteRole { name: name("all"), expect },
        Body::CreateSecret {
            uid: vm_uid(14).0,
            project: name("shop"),
            name: name("seed"),
            labels: single_entry_map("team", "a"),
            size: Bytes(300),
            data: issuer().key,
        },
        Body::UpdateSecret {
            uid: vm_uid(14).0,
            project: name("shop"),
            name: name("seed"),
            size: Bytes(4),
            data: issuer().key,
            expect,
        },
        Body::DeleteSecret { project: name("shop"), name: name("seed"), expect },
        Body::KeepAuthority { issuer: issuer() },
        Body::ReplaceAuthority { issuer: issuer(), former: former_issuer() },
        Body::RetireAuthority,
        Body::ReplaceSealingKey { id: "k2".into(), wrapped_key: issuer().key },
        Body::Reseal {
            values: [
                SealedOwner::Vm { vm: vm_uid(1) },
                SealedOwner::Secret { project: name("shop"), name: name("seed") },
                SealedOwner::Authority,
            ]
            .map(|of| ResealedValue { of, before: vec![1; 12], data: issuer().key })
            .into(),
        },
        Body::ForgetSealingKey,
        Body::EndCertificates { subject: Actor { role: ActorRole::Host, name: "h1".into() } },
        Body::CreateToken {
            uid: vm_uid(12).0,
            name: name("ci"),
            secret_hash: [3; 32],
            expires_at: NOW,
            purpose: TokenPurpose::Account { account: name("bo") },
        },
        Body::DeleteToken { name: name("ci"), expect },
        Body::Join { token: name("ci"), secret_hash: [3; 32], public_key_hash: [4; 32] },
        Body::NoteAccesses { member: name("c1"), head: AccessLogHead { entries: 300, link: [5; 32] } },
    ]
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

fn every_rejection() -> Vec<Rejection> {
    let text = || String::from("x");
    let node = NodeId(1);
    let shortages = [
        Shortage::NoSuchThread(ThreadId(300)),
        Shortage::ThreadTaken { thread: ThreadId(3), by: vm_uid(2) },
        Shortage::Pages { node, page: PageSize::Huge2M, wanted: 300, free: 2 },
        Shortage::Ordinary { wanted: Bytes::gib(2), free: Bytes(0) },
        Shortage::Shared { wanted: 4300, capacity: 4000 },
        Shortage::NoSuchDevice(pci_address(3)),
        Shortage::DeviceTaken { device: pci_address(3), by: vm_uid(2) },
    ];
    let mut rejections = vec![
        Rejection::AlreadyBootstrapped,
        Rejection::NotBootstrapped,
        Rejection::NeedsClusterVersion { command: text(), required_version: 2, current_version: 1 },
        Rejection::NameTaken { kind: "VM".into(), name: text() },
        Rejection::NotFound { kind: "VM".into(), name: text() },
        Rejection::RevisionMismatch { kind: "VM".into(), name: text(), expected: Revision(1), actual: Revision(2) },
        Rejection::VmBeingDeleted { name: text() },
        Rejection::VmHalted { name: text() },
        Rejection::ImageInUse { name: name("tiny"), vm: text() },
        Rejection::RequestReused { id: request_id().to_string() },
        Rejection::RequestExpired { id: text(), horizon: NOW },
        Rejection::RequestFromFuture { id: text(), ahead_seconds: 700 },
        Rejection::PlanOutdated,
        Rejection::PlacementBlockedByHost { name: text(), reason: "it is cordoned".into() },
        Rejection::HostNameTaken { name: name("h1"), owner: host_uid(2) },
    ];
    rejections.extend(shortages.map(Rejection::DoesNotFit));
    rejections.push(Rejection::TooManyLabels { kind: "VM".into(), name: text(), count: 300, max: 64 });
    rejections.push(Rejection::OrphanNotFound { host: "h1".into(), vm: vm_uid(1) });
    rejections.push(Rejection::OrphanResourcesUnknown { host: "h1".into(), vm: vm_uid(1) });
    rejections.push(Rejection::OrphanVmExists { vm: vm_uid(1), name: text() });
    rejections.push(Rejection::NotChangeableWhilePlaced { name: text() });
    rejections.push(Rejection::HostAlive { name: text(), liveness: "Alive".into() });
    rejections.push(Rejection::HostInUse { name: text(), reason: text() });
    rejections.push(Rejection::BuiltIn { kind: "preference".into(), name: text() });
    rejections.push(Rejection::LimitExceeded { name: text(), items: "taints".into(), count: 300, max: 16 });
    rejections.push(Rejection::SubnetRefused { subnet: text(), reason: text() });
    rejections.push(Rejection::NoSubnetLeft { pool: text() });
    rejections.push(Rejection::NetworkFull { name: name("lan"), subnet: text() });
    rejections.push(Rejection::MacTaken { network: name("lan"), mac: text(), used_by: text() });
    rejections.push(Rejection::NetworkInUse { name: name("lan"), vm: text() });
    rejections.push(Rejection::VolumeInUse { name: text(), used_by: "web-1".into() });
    rejections.push(Rejection::VolumeOperationRejected { name: text(), action: "deleted".into(), reason: text() });
    rejections.push(Rejection::ProjectNotFound { name: name("shop") });
    rejections.extend([None, Some(name("shop"))].map(|project| Rejection::PermissionDenied {
        actor: text(),
        right: text(),
        project,
    }));
    rejections.push(Rejection::InternalCommand { actor: text() });
    rejections.push(Rejection::FirstAccountNotAdmin { name: text() });
    rejections.push(Rejection::LastAdmin { name: text() });
    rejections.push(Rejection::RoleInUse { name: name("all"), account: name("ada") });
    rejections.push(Rejection::TokenRefused { reason: text() });
    rejections.extend([Rejection::AuthorityUnchanged { reason: text() }, Rejection::SealedWithOldKey]);
    rejections.push(Rejection::ProjectInUse { name: name("shop"), contents: text() });
    rejections.push(Rejection::QuotaExceeded {
        project: name("shop"),
        quantity: QuotaResource::HugePages,
        quota: 300,
        used: 2,
        additional: 299,
    });
    rejections.push(Rejection::InvalidVmState {
        name: text(),
        action: "paused".into(),
        reason: "it does not run".into(),
    });
    rejections
}

pub(super) fn every_answer() -> Vec<CommandAnswer> {
    let outcomes = [
        Outcome::Done,
        Outcome::Vm(vm_uid(1)),
        Outcome::Image(image_uid(1)),
        Outcome::Host(host_uid(1)),
        Outcome::Volume(volume_uid(1)),
    ];
    let executed = outcomes.map(Ok).into_iter();
    let answer = |result| CommandAnswer { revision: Revision(300), result };
    executed.chain(every_rejection().into_iter().map(Err)).map(answer).collect()
}

/// A state with one complete object of each kind. It is built without commands, because they cannot set every field
/// yet.
pub(super) fn cluster_with_all_objects() -> Cluster {
    let mut cluster = Cluster {
        info: Some(ClusterInfo { id: cluster_id(), incarnation: Incarnation(2), version: 1, created_at: NOW }),
        last_entry_time: NOW,
        ..Cluster::default()
    };
    let changes = &mut Vec::new();
    let mut meta = testing::meta(vm_uid(1).0, "web-1");
    meta.labels = single_entry_map("tier", "web");
    meta.annotations = single_entry_map("note", "a b");
    meta.finalizers = vec!["example.org/hold".into()];
    meta.owners = vec![OwnerRef { kind: "Pool".into(), name: name("web"), uid: vm_uid(40).0 }];
    meta.deleted_at = Some(Timestamp::from_millis(NOW.as_millis() + 1));
    let assignment = Assignment { host: host_uid(1), epoch: Epoch(1), resources: resources(), at: NOW };
    let nic = Nic { index: 1, network: network().uid(), address: desired_nic().address };
    let placed = Vm {
        meta,
        spec: spec(),
        restart_count: 3,
        power: Power { off: true, forced: false, paused: true, resume_count: 300, reset_count: 4 },
        nics: vec![nic],
        plug_count: 300,
        detaching: vec![DetachingDevice::Disk(volume_uid(3)), DetachingDevice::Nic(Nic { index: 2, ..nic })],
        assignment: Some(assignment),
        unplaced: None,
        observed: Some(rich_observed()),
    };
    let refusals = vec![(name("h1"), "is cordoned".into())];
    let unplaced = Some(Unplaced { since: NOW, hosts: 1, refusals });
    let waiting = Vm { unplaced, ..testing::vm(2, vm_spec(1, Bytes::mib(64))) };
    cluster.put_network(changes, network());
    cluster.put_next_address(network().uid(), "10.128.48.3".parse().unwrap());
    cluster.reserved_subnets.push_back("10.0.0.0/24".parse().unwrap());
    cluster.put_vm(changes, |_| placed);
    cluster.put_vm(changes, |_| waiting);
    let reported = report();
    let mut host = testing::host(1, reported.inventory.unwrap());
    host.spec = HostSpec {
        cordoned: true,
        zone: Some(name("a")),
        rack: Some(name("r1")),
        groups: [name("fast")].into(),
        taints: taints().into(),
        overcommit: Overcommit { cpu_percent: OvercommitPercent(300), memory_percent: OvercommitPercent(110) },
    };
    let stamp = Stamp { incarnation: Incarnation(1), epoch: Epoch(9) };
    let volumes = vec![volume_uid(4)];
    host.evictions = vec![Eviction { vm: vm_uid(60), stamp, resources: resources(), volumes, with_disk: true }];
    host.awaiting_report_since = Some(NOW);
    host.liveness = Liveness::Suspect;
    host.conditions = conditions();
    host.images.insert(digest(2), ImageOnHost::Refused { reason: "it has a backing file".into() });
    host.orphans = reported.orphans.unwrap();
    cluster.put_host(changes, host);
    cluster.put_image(changes, testing::image());
    cluster.put_preference(changes, Preference { meta: testing::meta(vm_uid(8).0, "db"), spec: preference() });
    let meta = testing::meta(volume_uid(1).0, "data");
    let (host, holder) = (Some(host_uid(1)), Some(vm_uid(1)));
    cluster.put_volume(changes, Volume { host, holder, ..Volume::new(meta, volume_specs()[0].clone()) });
    let proposal = Proposal { vm: vm_uid(1), from: host_uid(1), to: host_uid(2), reason: "spread".into(), since: NOW };
    cluster.put_move_proposals([Arc::new(proposal)].into_iter().collect());
    let spec = BUILT_IN_INSTANCE_TYPES[0].1;
    let meta = testing::meta("standard-2".parse().unwrap(), "standard-2");
    cluster.put_instance_type(changes, InstanceType { meta, spec });
    let [actor, ..] = every_actor();
    cluster.idempotency_cache.insert(request_id(), actor, [7; 32], every_answer().remove(0), NOW);
    cluster.put_project(changes, project());
    cluster.put_account(changes, Account { meta: testing::meta(vm_uid(10).0, "bo"), grants: grants() });
    cluster.put_role(changes, Role { meta: testing::meta(vm_uid(11).0, "all"), rights: every_right() });
    let (role, joiner) = (ActorRole::Host, Some(name("h1")));
    for (object_name, purpose) in [
        ("ci", TokenPurpose::Account { account: name("bo") }),
        ("h1", TokenPurpose::Join { role, name: joiner, used_by: Some([4; 32]) }),
    ] {
        let meta = testing::meta(vm_uid(12).0, object_name);
        cluster.put_token(changes, Token { meta, hash: [3; 32], expires_at: NOW, purpose });
    }
    let meta = testing::meta(vm_uid(14).0, "seed");
    cluster.put_secret(changes, Secret { meta, size: Bytes(300), data: issuer().key });
    cluster.put_access_log_head("c1", Some(AccessLogHead { entries: 300, link: [5; 32] }));
    let revoked = vec![RevokedIdentity { who: Actor { role, name: "h1".into() }, from: Revision(300), at: NOW }];
    let meta = testing::meta(vm_uid(13).0, Authority::NAME);
    let sealing = Some(SealingKey { id: "k1".into(), wrapped: Some(issuer().key) });
    let (issuer, former) = (Some(issuer()), Some(former_issuer()));
    cluster.put_authority(changes, Authority { meta, issuer, former, sealing, revoked });
    cluster.digest_sum = cluster.recompute_digest();
    cluster.usage = cluster.recount_usage();
    cluster.history = History::starting_after(cluster.revision, Link([5; 32]));
    cluster
}

/// The same state, with what only version 2 of a snapshot contains.
pub(super) fn cluster_with_v2_fields() -> Cluster {
    let mut cluster = cluster_with_all_objects();
    let digest = Digest([1, 2, 3, 4]);
    cluster.checkpoints.push_back(Checkpoint { number: 2, revision: Revision(2001), digest });
    cluster.put_orphan_placement(host_uid(1), orphan_placement());
    let kinds = [
        ObjectKind::Vm,
        ObjectKind::Host,
        ObjectKind::Image,
        ObjectKind::InstanceType,
        ObjectKind::Preference,
        ObjectKind::Network,
        ObjectKind::Volume,
        ObjectKind::Project,
        ObjectKind::Account,
        ObjectKind::Role,
        ObjectKind::Token,
        ObjectKind::Authority,
        ObjectKind::Secret,
    ];
    let actors = every_actor();
    let mut number = 0;
    cluster.history = History::starting_after(Revision(0), Link([6; 32]));
    for (kind, actor) in kinds.into_iter().zip(actors.iter().cycle()) {
        number += 1;
        let undo = ReverseDiff {
            previous_revision: Revision(3),
            record_version: 1,
            unchanged_prefix_bytes: 300,
            unchanged_suffix_bytes: 4,
            replaced_bytes: vec![1, 2, 3],
        };
        cluster.history.push(&history::ChangeRecord {
            revision: Revision(number),
            changed_at: NOW,
            actor: actor.clone(),
            request: (number == 1).then(request_id),
            command: "SetRun".into(),
            kind,
            project: name("default"),
            name: name("web-1"),
            uid: vm_uid(1).0,
            exists_after: number != 2,
            reverse_diff: (number != 3).then_some(undo),
        });
    }
    cluster
}
