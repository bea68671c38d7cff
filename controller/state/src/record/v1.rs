//! Version 1 of every record, as release 0.1 wrote it. Golden tests fix the bytes: they never change.

mod history;
mod partial;
mod snapshot;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use berth_model as model;
use berth_model::host::{NodeId, OvercommitPercent, ThreadId, ThreadSet};
use berth_model::image::Sha256Digest;
use berth_model::network::MacAddress;
use berth_model::placement;
use berth_model::{
    BootId, Bytes, ClusterId, Epoch, Generation, HostUid, ImageUid, Incarnation, Millis, Name, NetworkUid, RequestId,
    Revision, Timestamp, Uid, VmUid, VolumeUid,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::stored::{StoredForm, stored_as_is, stored_enum, stored_struct};
use super::wording::Text;
use super::{RecordError, kind};
use crate::cluster::ClusterInfo;
use crate::requests::AnsweredRequest;
use crate::{command, ledger, outcome};

pub(super) use history::{
    decode_body, decode_history, decode_orphan_placement, encode_account, encode_answered_request, encode_authority,
    encode_history, encode_host, encode_image, encode_instance_type, encode_network, encode_orphan_placement,
    encode_other_state, encode_preference, encode_project, encode_proposal, encode_role, encode_secret, encode_token,
    encode_vm, to_postcard,
};

pub(super) use partial::{NetworkSpec, NewNetwork, NicSpec, Report, Volume};
pub(super) use snapshot::{decode_snapshot_end, encode_snapshot_end, insert_object, write_objects};

pub(super) const VERSION: u16 = 1;

stored_as_is! {
    bool, i32, u8, u16, u32, u64, String, [u8; 32], BootId, Bytes, ClusterId, Epoch, Generation, HostUid, ImageUid,
Incarnation, IpAddr, IpNet, Ipv4Addr, Ipv4Net, Ipv6Addr, Ipv6Net, Millis, Name, NetworkUid, NodeId, OvercommitPercent, RequestId, Revision, Sha256Digest, ThreadId, ThreadSet, Timestamp, Uid, VmUid, VolumeUid,
}

stored_enum! {
    ActorRole = model::ActorRole { Controller, Host, Operator }
    ConditionStatus = model::ConditionStatus { True, False, Unknown }
    PageSize = model::PageSize { Small, Huge2M, Huge1G }
    Performance = model::vm::Performance { High, Standard, Density }
    SmtPolicy = model::vm::SmtPolicy { Siblings, WholeCores, Isolate }
    NumaPolicy = model::vm::NumaPolicy { Fewest, Single }
    CpuShape = model::vm::CpuShape { Cores, Sockets }
    Firmware = model::vm::Firmware { Bios, Uefi, SecureBoot }
    GuestSystem = model::vm::GuestSystem { Linux, Windows }
    SeedFormat = model::vm::SeedFormat { NoCloud, ConfigDrive, Ignition, Unattended }
    Operator = placement::Operator { In, NotIn, Exists, DoesNotExist, Gt, Lt }
    Domain = placement::TopologyKey { Host, Rack, Zone, Label(key: String) }
    Strength = placement::RuleStrength { Required, Preferred(weight: u32) }
    WhenUnsatisfiable = placement::WhenUnsatisfiable { DoNotSchedule, ScheduleAnyway }
    TaintEffect = placement::TaintEffect { NoSchedule, PreferNoSchedule }
    RunStrategy = model::vm::RunStrategy { Always, Halted, RerunOnFailure, Manual, Once }
    Accelerator = model::vm::Accelerator { Kvm, Tcg }
    StopReason = model::vm::StopReason { NeverStarted, GuestShutdown, Asked, Crashed, StartFailed, Unknown, Panicked }
    DomainState = model::vm::DomainState { Starting, Running, Paused, Stopping, Stopped(reason: StopReason), Panicked }
    DnsPolicy = model::vm::DnsPolicy { Network, Own }
    AddressSource = model::vm::AddressSource { Assigned, Neighbour, Agent }
    DeviceKey = model::vm::DeviceKey { Disk(volume: VolumeUid), Nic(mac: [u8; 6]) }
    Leaving = model::vm::DetachingDevice { Disk(volume: VolumeUid), Nic(nic: Nic) }
    DiskBus = model::volume::DiskBus { Virtio, Scsi }
    Quantity = model::project::QuotaResource {
        Vms, Cpus, ExclusiveCpus, Memory, HugePages, Devices, Nics, Networks, Volumes, Storage, Secrets,
    }
    Right = model::access::Right {
        VmRead, VmCreate, VmUpdate, VmDelete, VmPower, VmConsole, VmScreen, VmPort, VmAgent, VmExec, DeviceUse,
        VolumeRead, VolumeCreate, VolumeUpdate, VolumeDelete, VolumeUse, NetworkRead, NetworkCreate, NetworkDelete,
        NetworkUse, ProjectRead, HistoryRead, MemberRead, MemberUpdate, ProjectCreate, ProjectUpdate, ProjectDelete,
        ImageUpdate, CatalogUpdate, HostRead, HostUpdate, HostRemove, HostConfirmDead, HostOrphans, ClusterRead,
        ClusterUpdate, ClusterBackup, AccountRead, AccountUpdate, HostAdd,
        SecretRead, SecretUpdate, SecretUse,
        // Only since cluster version 2.
        SecretReveal, ConfigRead, ConfigUpdate,
    }
    Purpose = model::credential::TokenPurpose {
        Account { account: Name },
        Join { role: ActorRole, name: Option<Name>, used_by: Option<[u8; 32]> },
        // Only since cluster version 2, which release 0.1 does not read.
        JoinHosts { count: u32, used_by: Vec<[u8; 32]> },
    }
    Holder = model::credential::SealedOwner {
        Vm { vm: VmUid }, Secret { project: Name, name: Name }, Authority,
        // Only since cluster version 2.
        Kube(key: super::kube::Key),
    }
    VolumeSource = model::volume::VolumeSource { Blank, Image(image: ImageRef) }
    Liveness = model::host::Liveness { Alive, Suspect, Lost }
    ImageOnHost = model::image::ImageOnHost { Verified { virtual_size: Bytes }, Refused { reason: String } }
    VmReport = model::session::VmReport { Seen(observed: Observed), Gone(stamp: Stamp) }
    Shortage = ledger::Shortage {
        NoSuchThread(thread: ThreadId),
        ThreadTaken { thread: ThreadId, by: VmUid },
        Pages { node: NodeId, page: PageSize, wanted: u64, free: u64 },
        Ordinary { wanted: Bytes, free: Bytes },
        Shared { wanted: u64, capacity: u64 },
        NoSuchDevice(device: PciAddress),
        DeviceTaken { device: PciAddress, by: VmUid },
    }
    Outcome = outcome::Outcome {
        Done, Vm(uid: VmUid), Image(uid: ImageUid), Host(uid: HostUid), Volume(uid: VolumeUid),
        // Only since cluster version 2.
        Job(uid: Uid),
    }
    Rejection = outcome::Rejection {
        AlreadyBootstrapped,
        NotBootstrapped,
        NeedsClusterVersion { command: String, required_version: u32, current_version: u32 },
        NameTaken { kind: String, name: String },
        NotFound { kind: Text, name: String },
        RevisionMismatch { kind: String, name: String, expected: Revision, actual: Revision },
        VmBeingDeleted { name: String },
        VmHalted { name: String },
        ImageInUse { name: Name, vm: String },
        RequestReused { id: String },
        RequestExpired { id: String, horizon: Timestamp },
        RequestFromFuture { id: String, ahead_seconds: u64 },
        PlanOutdated,
        DoesNotFit(shortage: Shortage),
        PlacementBlockedByHost { name: String, reason: Text },
        HostNameTaken { name: Name, owner: HostUid },
        TooManyLabels { kind: String, name: String, count: u64, max: u64 },
        OrphanNotFound { host: String, vm: VmUid },
        OrphanResourcesUnknown { host: String, vm: VmUid },
        OrphanVmExists { vm: VmUid, name: String },
        NotChangeableWhilePlaced { name: String },
        HostAlive { name: String, liveness: String },
        HostInUse { name: String, reason: Text },
        BuiltIn { kind: String, name: String },
        LimitExceeded { name: String, items: String, count: u64, max: u64 },
        InvalidVmState { name: String, action: Text, reason: Text },
        SubnetRefused { subnet: String, reason: Text },
        NoSubnetLeft { pool: String },
        NetworkFull { name: Name, subnet: String },
        MacTaken { network: Name, mac: String, used_by: String },
        NetworkInUse { name: Name, vm: String },
        VolumeInUse { name: String, used_by: Text },
        VolumeOperationRejected { name: String, action: Text, reason: Text },
        ProjectNotFound { name: Name },
        ProjectInUse { name: Name, contents: String },
        QuotaExceeded { project: Name, quantity: Quantity, quota: u64, used: u64, additional: u64 },
        PermissionDenied { actor: String, right: String, project: Option<Name> },
        InternalCommand { actor: String },
        FirstAccountNotAdmin { name: String },
        LastAdmin { name: String },
        RoleInUse { name: Name, account: Name },
        TokenRefused { reason: Text },
        AuthorityUnchanged { reason: Text },
        SealedWithOldKey,
        // Only since cluster version 2.
        StorageRefused { reason: String },
        JobRunning { job: Uid, description: String },
        NetworkRefused { field: String, reason: String },
    }
    Body = command::Body {
        Bootstrap { cluster: ClusterId, version: u32 },
        CreateVm {
            uid: VmUid,
            project: Name,
            name: Name,
            labels: BTreeMap<String, String>,
            annotations: BTreeMap<String, String>,
            spec: VmSpec,
        },
        SetRun { vm: VmUid, run: RunStrategy, expect: Expect },
        RestartVm { vm: VmUid, force: bool, expect: Expect },
        DeleteVm { vm: VmUid, expect: Expect },
        CreateImage { uid: ImageUid, name: Name, labels: BTreeMap<String, String>, spec: ImageSpec },
        DeleteImage { name: Name },
        ReportHost { facts: HostFacts, report: Report },
        SetLiveness { host: HostUid, liveness: Liveness },
        Assign { vm: VmUid, generation: Generation, host: HostUid, resources: Resources },
        NoteUnplaced { vm: VmUid, checked_host_count: u32, refusals: Vec<(Name, Text)> },
        SetLabels { vm: VmUid, set: BTreeMap<String, String>, remove: Vec<String>, expect: Expect },
        NoteHoldings { host: HostUid, orphan_placements: Vec<PlacedVm> },
        AdoptOrphan { host: HostUid, vm: VmUid, expect: Expect },
        RemoveOrphan { host: HostUid, vm: VmUid, expect: Expect },
        SetSpec { vm: VmUid, spec: VmSpec, expect: Expect },
        UpdateHost { host: HostUid, patch: HostPatch, expect: Expect },
        ConfirmDead { host: HostUid, expect: Expect },
        RemoveHost { host: HostUid, never_returns: bool, expect: Expect },
        NoteProposals { moves: Vec<ProposedMove> },
        CreateInstanceType { uid: Uid, name: Name, spec: InstanceTypeSpec },
        DeleteInstanceType { name: Name },
        CreatePreference { uid: Uid, name: Name, spec: PreferenceSpec },
        DeletePreference { name: Name },
        StartVm { vm: VmUid, expect: Expect },
        StopVm { vm: VmUid, force: bool, expect: Expect },
        ResetVm { vm: VmUid, expect: Expect },
        PauseVm { vm: VmUid, expect: Expect },
        ResumeVm { vm: VmUid, expect: Expect },
        CreateNetwork { network: NewNetwork },
        DeleteNetwork { network: NetworkUid, expect: Expect },
        ReserveSubnets { subnets: Vec<IpNet> },
        CreateVolume {
            uid: VolumeUid,
            project: Name,
            name: Name,
            labels: BTreeMap<String, String>,
            annotations: BTreeMap<String, String>,
            spec: VolumeSpec,
        },
        UpdateVolume { volume: VolumeUid, size: Option<Bytes>, limits: Option<IoLimits>, expect: Expect },
        DeleteVolume { volume: VolumeUid, expect: Expect },
        AttachDisk { vm: VmUid, volume: VolumeUid, bus: DiskBus, read_only: bool, expect: Expect },
        DetachDisk { vm: VmUid, volume: VolumeUid, expect: Expect },
        AttachNic { vm: VmUid, nic: NicSpec, expect: Expect },
        DetachNic { vm: VmUid, mac: [u8; 6], expect: Expect },
        CreateProject { uid: Uid, name: Name, labels: BTreeMap<String, String>, quota: Vec<(Quantity, u64)> },
        UpdateProject { name: Name, quota: Vec<(Quantity, Option<u64>)>, expect: Expect },
        DeleteProject { name: Name, expect: Expect },
        CreateAccount { uid: Uid, name: Name, labels: BTreeMap<String, String>, grants: Vec<Grant> },
        UpdateAccount { name: Name, add_grants: Vec<Grant>, remove_grants: Vec<Grant>, expect: Expect },
        DeleteAccount { name: Name, expect: Expect },
        CreateRole { uid: Uid, name: Name, rights: Vec<Right> },
        UpdateRole { name: Name, rights: Vec<Right>, expect: Expect },
        DeleteRole { name: Name, expect: Expect },
        KeepAuthority { issuer: Issuer },
        ReplaceAuthority { issuer: Issuer, former: FormerIssuer },
        RetireAuthority,
        ReplaceSealingKey { id: String, wrapped_key: Sealed },
        Reseal { values: Vec<Resealed> },
        ForgetSealingKey,
        EndCertificates { subject: Actor },
        CreateToken { uid: Uid, name: Name, secret_hash: [u8; 32], expires_at: Timestamp, purpose: Purpose },
        DeleteToken { name: Name, expect: Expect },
        Join { token: Name, secret_hash: [u8; 32], public_key_hash: [u8; 32] },
        NoteAccesses { member: Name, head: LogHead },
        CreateSecret {
            uid: Uid, project: Name, name: Name, labels: BTreeMap<String, String>, size: Bytes, data: Sealed,
        },
        UpdateSecret { uid: Uid, project: Name, name: Name, size: Bytes, data: Sealed, expect: Expect },
        DeleteSecret { project: Name, name: Name, expect: Expect },
    }; later { RaiseClusterVersion, ResizeVm, RenameVm, Storage, Kube, Network, Transaction }
}

stored_struct! {
    Actor = model::Actor { role: ActorRole, name: String }
    Stamp = model::Stamp { incarnation: Incarnation, epoch: Epoch }
    Sealed = model::Sealed { key_id: String, nonce: Vec<u8>, ciphertext: Vec<u8> }
    Condition = model::Condition {
        kind: String, status: ConditionStatus, reason: String, message: String, since: Timestamp,
    }
    OwnerRef = model::meta::OwnerRef { kind: String, name: Name, uid: Uid }
    Meta = model::Meta {
        project: Name,
        name: Name,
        uid: Uid,
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
        finalizers: Vec<String>,
        owners: Vec<OwnerRef>,
        generation: Generation,
        created_at: Timestamp,
        deleted_at: Option<Timestamp>,
        revision: Revision,
    }
    ImageSpec = model::image::ImageSpec { sha256: Sha256Digest, virtual_size: Bytes }
    ImageRef = model::image::ImageRef { name: Name, sha256: Sha256Digest, virtual_size: Bytes }
    Image = model::image::Image { meta: Meta, spec: ImageSpec }
    InstanceTypeSpec = model::instancetype::InstanceTypeSpec { cpus: u32, memory: Bytes }
    InstanceType = model::instancetype::InstanceType { meta: Meta, spec: InstanceTypeSpec }
    PreferenceSpec = model::instancetype::PreferenceSpec {
        cpu_shape: Option<CpuShape>,
        pages: Option<PageSize>,
        smt: Option<SmtPolicy>,
        numa: Option<NumaPolicy>,
        dedicated_emulator: Option<bool>,
        dedicated_iothreads: Option<u32>,
        guest: GuestWishes,
        max_cpus: Option<u32>,
        max_memory: Option<Bytes>,
    }
    Preference = model::instancetype::Preference { meta: Meta, spec: PreferenceSpec }
    Project = model::project::Project { meta: Meta, quota: Vec<(Quantity, u64)> }
    Grant = model::access::Grant { role: Name, project: Option<Name> }
    Account = model::access::Account { meta: Meta, grants: Vec<Grant> }
    Role = model::access::Role { meta: Meta, rights: Vec<Right> }
    Issuer = model::credential::Issuer { certificate: String, key: Sealed }
    EndedIdentity = model::credential::RevokedIdentity { who: Actor, from: Revision, at: Timestamp }
    FormerIssuer = model::credential::FormerIssuer { certificate: String, successor: String, is_trusted: bool }
    Authority = model::credential::Authority {
        meta: Meta,
        issuer: Option<Issuer>,
        former: Option<FormerIssuer>,
        sealing: Option<SealingKey>,
        revoked: Vec<EndedIdentity>,
    }
    SealingKey = model::credential::SealingKey { id: String, wrapped: Option<Sealed> }
    Resealed = model::credential::ResealedValue { of: Holder, before: Vec<u8>, data: Sealed }
    Secret = model::secret::Secret { meta: Meta, size: Bytes, data: Sealed }
    LogHead = model::credential::AccessLogHead { entries: u64, link: [u8; 32] }
    Token = model::credential::Token { meta: Meta, hash: [u8; 32], expires_at: Timestamp, purpose: Purpose }
    DnsConfig = model::network::DnsConfig { upstreams: Vec<IpAddr>, search: Vec<String> }
    Network = model::network::Network { meta: Meta, spec: NetworkSpec, number: u32 }
    HostNetwork = model::network::HostNetwork { uid: NetworkUid, number: u32, project: Name, spec: NetworkSpec }
    NicAddress = model::network::NicAddress { mac: [u8; 6], v4: Ipv4Addr, v6: Ipv6Addr }
    Nic = model::vm::Nic { index: u32, network: NetworkUid, address: NicAddress }
    GuestDns = model::vm::GuestDns { policy: DnsPolicy, servers: Vec<IpAddr>, search: Vec<String> }
    SeenAddress = model::vm::SeenAddress { mac: [u8; 6], address: IpAddr, source: AddressSource }
    Card = model::session::DesiredNic { index: u32, address: NicAddress, network: HostNetwork }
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
    GuestWishes = model::vm::GuestOverrides {
        system: Option<GuestSystem>, firmware: Option<Firmware>, tpm: Option<bool>, seed: Option<SeedFormat>,
    }
    Guest = model::vm::Guest {
        system: GuestSystem, firmware: Firmware, tpm: bool, seed: SeedFormat, media: Vec<ImageRef>,
    }
    GuestSupport = model::vm::GuestSupport { uefi: bool, secure_boot: bool, tpm: bool }
    PciKind = model::host::PciId { vendor: u16, product: u16 }
    PciAddress = model::host::PciAddress { domain: u32, bus: u8, device: u8, function: u8 }
    PciDevice = model::host::PciDevice {
        address: PciAddress,
        kind: PciKind,
        node: Option<NodeId>,
        iommu_group: Option<u32>,
        physical: Option<PciAddress>,
    }
    DeviceDemand = model::vm::DeviceDemand { kind: PciKind, count: u32 }
    Requirement = placement::Requirement { key: String, operator: Operator, values: Vec<String> }
    HostWish = placement::PreferredHosts { weight: u32, hosts: Selector }
    VmAffinity = placement::VmAffinity { anti: bool, strength: Strength, topology_key: Domain, vms: Selector }
    Spread = placement::Spread {
        topology_key: Domain, max_skew: u32, when_unsatisfiable: WhenUnsatisfiable, vms: Selector,
    }
    Taint = placement::Taint { key: String, value: String, effect: TaintEffect }
    Toleration = placement::Toleration {
        key: Option<String>, value: Option<String>, effect: Option<TaintEffect>,
    }
    Rules = placement::Rules {
        hosts: Vec<Selector>,
        preferred_hosts: Vec<HostWish>,
        host_group: Option<Name>,
        tolerations: Vec<Toleration>,
        affinity: Vec<VmAffinity>,
        spread: Vec<Spread>,
        priority: i32,
    }
    IoLimits = model::volume::IoLimits { iops: Option<u64>, bandwidth: Option<Bytes> }
    VolumeSpec = model::volume::VolumeSpec { size: Bytes, source: VolumeSource, limits: IoLimits }
    Disk = model::volume::Disk { volume: VolumeUid, name: Name, bus: DiskBus, read_only: bool, spec: VolumeSpec }
    VmSpec = model::vm::VmSpec {
        instance_type: Option<Name>,
        preference: Option<Name>,
        cpus: u32,
        memory: Bytes,
        performance: Performance,
        tuning: Tuning,
        guest: Guest,
        devices: Vec<DeviceDemand>,
        nics: Vec<NicSpec>,
        dns: GuestDns,
        rules: Rules,
        image: ImageRef,
        disk_size: Bytes,
        disks: Vec<Disk>,
        run: RunStrategy,
        grace: Millis,
        user_data: Option<Sealed>,
    }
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
    Assignment = model::vm::Assignment { host: HostUid, epoch: Epoch, resources: Resources, at: Timestamp }
    Unplaced = model::vm::Unplaced { since: Timestamp, hosts: u32, refusals: Vec<(Name, Text)> }
    Observed = model::vm::Observed {
        epoch: Epoch,
        state: DomainState,
        accelerator: Option<Accelerator>,
        restart_count: u64,
        reset_count: u64,
        plug_count: u64,
        plugged: Vec<DeviceKey>,
        failures: u32,
        last_end: Option<Ended>,
        trouble: Option<(String, String)>,
        degraded: Vec<String>,
        addresses: Vec<SeenAddress>,
        since: Timestamp,
    }
    Ended = model::vm::RunEnd { reason: StopReason, at: Timestamp }
    Power = model::vm::Power { off: bool, forced: bool, paused: bool, resume_count: u64, reset_count: u64 }
    Vm = model::vm::Vm {
        meta: Meta,
        spec: VmSpec,
        restart_count: u64,
        power: Power,
        nics: Vec<Nic>,
        plug_count: u64,
        detaching: Vec<Leaving>,
        assignment: Option<Assignment>,
        unplaced: Option<Unplaced>,
        observed: Option<Observed>,
    }
    Thread = model::host::Thread { id: ThreadId, core: CoreId, socket: u32, node: NodeId, cache: u32 }
    Topology = model::host::Topology { threads: Vec<Thread> }
    NodeMemory = model::host::NodeMemory { node: NodeId, ordinary: Bytes }
    HugepagePool = model::host::HugepagePool { node: NodeId, page: PageSize, total: u64 }
    AcceleratorReport = model::host::AcceleratorReport {
        accelerator: Accelerator, failed_step: Option<String>, detail: Option<String>,
    }
    Pool = model::host::StoragePool { capacity: Bytes, free: Bytes }
    Inventory = model::host::Inventory {
        topology: Topology,
        reserve: ThreadSet,
        memory: Vec<NodeMemory>,
        hugepages: Vec<HugepagePool>,
        devices: Vec<PciDevice>,
        pool: Pool,
        accelerator: AcceleratorReport,
        guests: GuestSupport,
        versions: Vec<String>,
        overlap: bool,
    }
    Overcommit = model::host::Overcommit { cpu_percent: OvercommitPercent, memory_percent: OvercommitPercent }
    HostSpec = model::host::HostSpec {
        cordoned: bool,
        zone: Option<Name>,
        rack: Option<Name>,
        groups: Vec<Name>,
        taints: Vec<Taint>,
        overcommit: Overcommit,
    }
    HostPatch = command::HostPatch {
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
    ProposedMove = command::MoveProposal { vm: VmUid, from: HostUid, to: HostUid, reason: String }
    Proposal = placement::Proposal { vm: VmUid, from: HostUid, to: HostUid, reason: String, since: Timestamp }
    Eviction = model::host::Eviction {
        vm: VmUid, stamp: Stamp, resources: Resources, volumes: Vec<VolumeUid>, with_disk: bool,
    }
    Orphan = model::host::Orphan { vm: VmUid, name: String, running: bool }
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
        awaiting_report_since: Option<Timestamp>,
    }
    PlacedVm = model::session::PlacedVm {
        vm: VmUid,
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
        resources: Resources,
        restart_count: u64,
        nics: Vec<Card>,
        dns: GuestDns,
    }
    Expect = command::Precondition { revision: Option<Revision> }
    HostFacts = command::HostFacts { uid: HostUid, name: Name, address: String, boot_id: BootId }
    Command = command::Command { request: Option<(RequestId, [u8; 32])>, actor: Actor, body: Body }
    Batch = command::Batch { proposed_at: Timestamp, commands: Vec<Command> }
    Applied = outcome::CommandAnswer { revision: Revision, result: Result<Outcome, Rejection> }
    Info = ClusterInfo { id: ClusterId, incarnation: Incarnation, version: u32, created_at: Timestamp }
    RememberedRequest = AnsweredRequest { actor: Actor, body_hash: [u8; 32], answer: Applied, applied_at: Timestamp, sequence: u64 }
}

impl StoredForm<MacAddress> for [u8; 6] {
    fn to_stored(living: MacAddress) -> Self {
        living.0
    }
    fn into_model(self) -> MacAddress {
        MacAddress(self)
    }
}

/// A selector is stored as the list of its requirements.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::record) struct Selector(Vec<Requirement>);

impl StoredForm<placement::Selector> for Selector {
    fn to_stored(living: placement::Selector) -> Self {
        Self(StoredForm::to_stored(living.0))
    }
    fn into_model(self) -> placement::Selector {
        placement::Selector(self.0.into_model())
    }
}

use berth_model::host::CoreId;
stored_as_is!(CoreId);

pub(super) fn info_to_stored(living: Option<ClusterInfo>) -> Option<Info> {
    StoredForm::to_stored(living)
}

pub(super) fn info_into_model(frozen: Option<Info>) -> Option<ClusterInfo> {
    frozen.into_model()
}

fn encode_record<F: StoredForm<M> + Serialize, M>(kind: u16, living: M) -> Result<Vec<u8>, RecordError> {
    Ok(berth_frame::encode_value(kind, VERSION, &F::to_stored(living))?)
}

fn decode_record<F: StoredForm<M> + for<'a> Deserialize<'a>, M>(kind: u16, bytes: &[u8]) -> Result<M, RecordError> {
    Ok(berth_frame::decode_value::<F>(kind, VERSION, bytes)?.into_model())
}

pub(super) fn encode_batch(batch: &command::Batch) -> Result<Vec<u8>, RecordError> {
    encode_record::<Batch, _>(kind::BATCH, batch.clone())
}

pub(super) fn decode_batch(bytes: &[u8]) -> Result<command::Batch, RecordError> {
    decode_record::<Batch, _>(kind::BATCH, bytes)
}

pub(super) fn encode_command_answers(answers: &[outcome::CommandAnswer]) -> Result<Vec<u8>, RecordError> {
    encode_record::<Vec<Applied>, _>(kind::ANSWERS, answers.to_vec())
}

pub(super) fn decode_command_answers(bytes: &[u8]) -> Result<Vec<outcome::CommandAnswer>, RecordError> {
    decode_record::<Vec<Applied>, _>(kind::ANSWERS, bytes)
}
