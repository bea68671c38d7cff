//! Commands in the log: batches of commands, each from one actor.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::access::{Grant, Right};
use berth_model::credential::{
    AccessLogHead, FormerIssuer, Issuer, NewSession, ResealedValue, Sha256Hash, TokenPurpose,
};
use berth_model::host::{Liveness, Overcommit};
use berth_model::image::ImageSpec;
use berth_model::instancetype::{InstanceTypeSpec, PreferenceSpec};
use berth_model::mobility::VmMobility;
use berth_model::network::{DnsConfig, MacAddress, Transport};
use berth_model::placement::{Taint, TaintEffect};
use berth_model::project::{Quota, QuotaResource};
use berth_model::session::{PlacedVm, Report};
use berth_model::vm::{Machine, NicSpec, Resources, RunStrategy, VmSpec};
use berth_model::volume::{DiskBus, IoLimits, VolumeSpec};
use berth_model::{
    Actor, BootId, Bytes, ClusterId, Generation, HostUid, ImageUid, Name, NetworkUid, RequestId, Revision, Sealed,
    Timestamp, Uid, VmUid, VolumeUid,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::drains::DrainCommand;
use crate::kube::KubeCommand;
use crate::mobility::MigrationCommand;
use crate::network_objects::NetworkCommand;
use crate::storage::StorageCommand;

/// Content of one log entry.
#[derive(Clone, PartialEq, Debug)]
pub struct Batch {
    /// Clock of the proposer. `apply` never lets the entry time go back.
    pub proposed_at: Timestamp,
    /// Commands, executed in this order.
    pub commands: Vec<Command>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Command {
    /// ID of the client's request and hash of its body; none for commands that controllers propose themselves.
    pub request: Option<(RequestId, [u8; 32])>,
    pub actor: Actor,
    pub body: Body,
}

/// What a client expects. If it is no longer true, `apply` rejects the command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Precondition {
    /// Revision of the object.
    pub revision: Option<Revision>,
}

/// Changes to the labels of an object. Labels that are not named stay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LabelChanges {
    /// Labels to add or replace.
    pub set: BTreeMap<String, String>,
    /// Keys of labels to remove.
    pub remove: Vec<String>,
}

impl LabelChanges {
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.remove.is_empty()
    }
}

/// Changes of an operator to a host. Absent fields stay unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostPatch {
    /// Labels to add or replace.
    pub set_labels: BTreeMap<String, String>,
    /// Keys of labels to remove.
    pub remove_labels: Vec<String>,
    /// Whether the host gets no new VMs.
    pub cordoned: Option<bool>,
    /// The inner `None` removes the host from its zone.
    pub zone: Option<Option<Name>>,
    /// The inner `None` removes the host from its rack.
    pub rack: Option<Option<Name>>,
    /// Replaces all groups of the host.
    pub groups: Option<BTreeSet<Name>>,
    /// Taints to add. One with the same key and effect is replaced.
    pub set_taints: Vec<Taint>,
    /// Taints to remove, by key; without an effect, all effects of the key.
    pub remove_taints: Vec<(String, Option<TaintEffect>)>,
    pub overcommit: Option<Overcommit>,
}

/// A move that the planner proposes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MoveProposal {
    pub vm: VmUid,
    pub from: HostUid,
    pub to: HostUid,
    /// What the move would improve, as a sentence.
    pub reason: String,
}

/// A network that an operator creates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewNetwork {
    pub uid: NetworkUid,
    pub project: Name,
    pub name: Name,
    pub labels: BTreeMap<String, String>,
    /// None: the next free subnet.
    pub v4: Option<Ipv4Net>,
    /// None: the next free subnet.
    pub v6: Option<Ipv6Net>,
    /// How guests resolve names.
    pub dns: DnsConfig,
    /// None: the largest that fits into the transport.
    pub mtu: Option<u16>,
    pub transport: Transport,
}

/// What a command does. UIDs of new objects are generated at admission. `expect` is the client's precondition for the
/// object that is changed.
#[derive(Clone, PartialEq, Debug)]
pub enum Body {
    /// The first leader of a new cluster stores its identity and creates the built-in objects.
    Bootstrap {
        /// Identity in the certificates.
        cluster: ClusterId,
        version: u32,
    },
    /// An operator creates a VM. Admission has filled in all defaults.
    CreateVm {
        uid: VmUid,
        project: Name,
        name: Name,
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
        spec: Box<VmSpec>,
    },
    /// An operator changes the run strategy of a VM.
    SetRun {
        vm: VmUid,
        run: RunStrategy,
        expect: Precondition,
    },
    RestartVm {
        vm: VmUid,
        /// Power off without waiting for the guest.
        force: bool,
        expect: Precondition,
    },
    DeleteVm {
        vm: VmUid,
        expect: Precondition,
    },
    CreateImage {
        uid: ImageUid,
        name: Name,
        labels: BTreeMap<String, String>,
        spec: ImageSpec,
    },
    /// An operator deletes an image that no VM uses.
    DeleteImage {
        name: Name,
    },
    /// First report of a host in a session, or later changes on it. Proposed by the leader that has its session.
    ReportHost {
        facts: HostFacts,
        report: Box<Report>,
    },
    /// The leader receives heartbeats of a host again, or has missed them for too long.
    SetLiveness {
        host: HostUid,
        liveness: Liveness,
    },
    /// The planner chose a host for a VM.
    Assign {
        vm: VmUid,
        /// Generation of the spec that the resources were chosen for.
        generation: Generation,
        host: HostUid,
        resources: Resources,
    },
    /// The planner found no host for a VM, for other reasons than before.
    NoteUnplaced {
        vm: VmUid,
        /// Number of hosts that were checked.
        checked_host_count: u32,
        /// Names of hosts, and why they cannot take the VM.
        refusals: Vec<(Name, String)>,
    },
    /// An operator changes labels of a VM. Labels that are not named stay.
    SetLabels {
        vm: VmUid,
        set: BTreeMap<String, String>,
        remove: Vec<String>,
        expect: Precondition,
    },
    /// What a host remembers of its orphans, received with the report that lists them.
    NoteHoldings {
        host: HostUid,
        orphan_placements: Vec<PlacedVm>,
    },
    /// An operator adopts an orphan as a VM.
    AdoptOrphan {
        host: HostUid,
        vm: VmUid,
        /// Expected revision of the host.
        expect: Precondition,
    },
    /// An operator removes an orphan and its disk.
    RemoveOrphan {
        host: HostUid,
        vm: VmUid,
        /// Expected revision of the host.
        expect: Precondition,
    },
    /// An operator changes the spec of a VM. Once the VM is placed, only some fields can change.
    SetSpec {
        vm: VmUid,
        /// The complete new spec.
        spec: Box<VmSpec>,
        expect: Precondition,
    },
    /// An operator changes a stopped VM in a way that needs other resources on its host. Needs cluster version 2.
    ResizeVm {
        vm: VmUid,
        /// The whole new spec.
        spec: Box<VmSpec>,
        /// What the leader chose for it on the same host.
        resources: Box<Resources>,
        expect: Precondition,
    },
    /// An operator renames a stopped VM. Needs cluster version 2.
    RenameVm {
        vm: VmUid,
        name: Name,
        expect: Precondition,
    },
    /// An operator changes labels, location, taints or over-subscription of a host.
    UpdateHost {
        host: HostUid,
        patch: Box<HostPatch>,
        expect: Precondition,
    },
    /// An operator confirms that a host without heartbeats is dead: nothing runs on it, whatever it reported last.
    ConfirmDead {
        host: HostUid,
        expect: Precondition,
    },
    /// An operator removes a host from the cluster.
    RemoveHost {
        host: HostUid,
        /// The host never comes back. Everything that it may still have is given up, also evicted VMs.
        never_returns: bool,
        expect: Precondition,
    },
    /// The planner found other moves that would improve the cluster.
    NoteProposals {
        moves: Vec<MoveProposal>,
    },
    CreateInstanceType {
        uid: Uid,
        name: Name,
        spec: InstanceTypeSpec,
    },
    /// An operator deletes an instance type. VMs that were created with it do not change.
    DeleteInstanceType {
        name: Name,
    },
    CreatePreference {
        uid: Uid,
        name: Name,
        spec: PreferenceSpec,
    },
    /// An operator deletes a preference. VMs that were created with it do not change.
    DeletePreference {
        name: Name,
    },
    StartVm {
        vm: VmUid,
        expect: Precondition,
    },
    StopVm {
        vm: VmUid,
        /// Power off without waiting for the guest.
        force: bool,
        expect: Precondition,
    },
    ResetVm {
        vm: VmUid,
        expect: Precondition,
    },
    /// An operator pauses the CPUs of a VM.
    PauseVm {
        vm: VmUid,
        expect: Precondition,
    },
    ResumeVm {
        vm: VmUid,
        expect: Precondition,
    },
    CreateNetwork {
        network: Box<NewNetwork>,
    },
    /// An operator changes what a network can change while it has NICs. Needs cluster version 3.
    UpdateNetwork {
        network: NetworkUid,
        labels: LabelChanges,
        /// If it is missing, the DNS settings stay as they are.
        dns: Option<DnsConfig>,
        expect: Precondition,
    },
    /// An operator deletes a network without NICs.
    DeleteNetwork {
        network: NetworkUid,
        expect: Precondition,
    },
    /// The state has other subnets than those in which, as the leader knows, controllers and hosts reach each other.
    ReserveSubnets {
        /// All of them, in ascending order.
        subnets: Vec<IpNet>,
    },
    CreateVolume {
        uid: VolumeUid,
        project: Name,
        name: Name,
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
        spec: VolumeSpec,
    },
    /// An operator enlarges a volume or changes its I/O limits.
    UpdateVolume {
        volume: VolumeUid,
        /// New size; none: unchanged.
        size: Option<Bytes>,
        /// New limits; none: unchanged.
        limits: Option<IoLimits>,
        expect: Precondition,
    },
    DeleteVolume {
        volume: VolumeUid,
        expect: Precondition,
    },
    AttachDisk {
        vm: VmUid,
        volume: VolumeUid,
        bus: DiskBus,
        read_only: bool,
        serial: Option<String>,
        /// Expected revision of the VM.
        expect: Precondition,
    },
    DetachDisk {
        vm: VmUid,
        volume: VolumeUid,
        /// Expected revision of the VM.
        expect: Precondition,
    },
    AttachNic {
        vm: VmUid,
        nic: NicSpec,
        /// Expected revision of the VM.
        expect: Precondition,
    },
    DetachNic {
        vm: VmUid,
        mac: MacAddress,
        /// Expected revision of the VM.
        expect: Precondition,
    },
    CreateProject {
        uid: Uid,
        name: Name,
        labels: BTreeMap<String, String>,
        quota: Quota,
    },
    UpdateProject {
        name: Name,
        /// New limits by resource; none removes the limit. Resources that are not named stay unchanged.
        quota: BTreeMap<QuotaResource, Option<u64>>,
        /// Any change needs cluster version 3.
        labels: LabelChanges,
        expect: Precondition,
    },
    /// An operator deletes a project that contains nothing but networks.
    DeleteProject {
        name: Name,
        expect: Precondition,
    },
    CreateAccount {
        uid: Uid,
        /// Name in the certificates of the account.
        name: Name,
        labels: BTreeMap<String, String>,
        grants: BTreeSet<Grant>,
    },
    UpdateAccount {
        name: Name,
        add_grants: BTreeSet<Grant>,
        remove_grants: BTreeSet<Grant>,
        expect: Precondition,
    },
    /// An operator deletes an account. Its certificates become invalid.
    DeleteAccount {
        name: Name,
        expect: Precondition,
    },
    CreateRole {
        uid: Uid,
        name: Name,
        rights: BTreeSet<Right>,
    },
    /// An operator changes the rights of a role, for all accounts that have it.
    UpdateRole {
        name: Name,
        rights: BTreeSet<Right>,
        expect: Precondition,
    },
    /// An operator deletes a role that no account has.
    DeleteRole {
        name: Name,
        expect: Precondition,
    },
    CreateSecret {
        uid: Uid,
        project: Name,
        name: Name,
        labels: BTreeMap<String, String>,
        /// Size of the plain data.
        size: Bytes,
        /// Sealed for the UID.
        data: Sealed,
    },
    /// An operator replaces the data of a secret.
    UpdateSecret {
        /// UID of the secret that `data` is sealed for.
        uid: Uid,
        project: Name,
        name: Name,
        /// Size of the plain data.
        size: Bytes,
        data: Sealed,
        expect: Precondition,
    },
    DeleteSecret {
        project: Name,
        name: Name,
        expect: Precondition,
    },
    /// A controller stores the certificate authority (CA) of the cluster.
    KeepAuthority {
        issuer: Issuer,
    },
    /// An operator replaces the CA.
    ReplaceAuthority {
        issuer: Issuer,
        /// The previous CA, which is still trusted.
        former: FormerIssuer,
    },
    /// An operator ends the trust in the previous CA.
    RetireAuthority,
    /// An operator replaces the sealing key.
    ReplaceSealingKey {
        /// ID of the new key.
        id: String,
        /// The new key, sealed with the previous one.
        wrapped_key: Sealed,
    },
    /// A controller has sealed values again with the new key.
    Reseal {
        values: Vec<ResealedValue>,
    },
    /// All controllers have stored the new sealing key, and nothing is sealed with the previous one any more.
    ForgetSealingKey,
    /// An operator revokes all certificates of an identity.
    EndCertificates {
        subject: Actor,
    },
    CreateToken {
        uid: Uid,
        name: Name,
        /// Hash of the secret.
        secret_hash: Sha256Hash,
        expires_at: Timestamp,
        purpose: TokenPurpose,
    },
    DeleteToken {
        name: Name,
        expect: Precondition,
    },
    /// An operator logs in to the web console.
    OpenSession {
        session: Box<NewSession>,
    },
    /// A controller reports the head of its access log.
    NoteAccesses {
        member: Name,
        head: AccessLogHead,
    },
    /// The leader commits the time on which the clocks agree. Entry time that is ahead of it is set back.
    CheckTime {
        now: Timestamp,
        /// False if the leader has seen the clocks jump in the last day.
        is_steady: bool,
    },
    Login(Box<crate::logins::LoginCommand>),
    Settings(Box<crate::settings::SettingsCommand>),
    SetNotes {
        vm: VmUid,
        notes: String,
        expect: Precondition,
    },
    /// An operator raises the cluster version. All members support the new one.
    RaiseClusterVersion {
        /// A version that is not higher than the current one changes nothing.
        version: u32,
    },
    /// An actor requests a certificate with a token.
    Join {
        token: Name,
        /// Hash of the token's secret.
        secret_hash: Sha256Hash,
        /// Hash of the public key for the certificate.
        public_key_hash: Sha256Hash,
    },
    Drain(Box<DrainCommand>),
    Failover(Box<crate::failover::FailoverCommand>),
    GuestCluster(Box<crate::guest_clusters::GuestClusterCommand>),
    Update(Box<crate::updates::UpdateCommand>),
    Ceph(Box<crate::ceph::CephCommand>),
    Storage(Box<StorageCommand>),
    Kube(Box<KubeCommand>),
    Network(Box<NetworkCommand>),
    Migration(Box<MigrationCommand>),
    /// An operator changes how a VM is moved, and its hardware from its next start on. Also while it is placed.
    SetVmMobility {
        vm: VmUid,
        mobility: VmMobility,
        machine: Machine,
        expect: Precondition,
    },
    /// Executes all of these, or none. Each needs the rights of its own actor, and only a controller may act for others.
    Transaction {
        steps: Vec<Command>,
    },
}

impl From<KubeCommand> for Body {
    fn from(command: KubeCommand) -> Self {
        Self::Kube(Box::new(command))
    }
}

impl From<StorageCommand> for Body {
    fn from(command: StorageCommand) -> Self {
        Self::Storage(Box::new(command))
    }
}

/// Identity and address of a host, as its Hello says and its certificate proves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostFacts {
    pub uid: HostUid,
    pub name: Name,
    /// `address:port` of its daemon.
    pub address: String,
    pub boot_id: BootId,
}

impl Body {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Bootstrap { .. } => "Bootstrap",
            Self::CreateVm { .. } => "CreateVm",
            Self::SetRun { .. } => "SetRun",
            Self::RestartVm { .. } => "RestartVm",
            Self::DeleteVm { .. } => "DeleteVm",
            Self::CreateImage { .. } => "CreateImage",
            Self::DeleteImage { .. } => "DeleteImage",
            Self::ReportHost { .. } => "ReportHost",
            Self::SetLiveness { .. } => "SetLiveness",
            Self::Assign { .. } => "Assign",
            Self::NoteUnplaced { .. } => "NoteUnplaced",
            Self::SetLabels { .. } => "SetLabels",
            Self::NoteHoldings { .. } => "NoteHoldings",
            Self::AdoptOrphan { .. } => "AdoptOrphan",
            Self::RemoveOrphan { .. } => "RemoveOrphan",
            Self::SetSpec { .. } => "SetSpec",
            Self::ResizeVm { .. } => "ResizeVm",
            Self::RenameVm { .. } => "RenameVm",
            Self::UpdateHost { .. } => "UpdateHost",
            Self::ConfirmDead { .. } => "ConfirmDead",
            Self::RemoveHost { .. } => "RemoveHost",
            Self::NoteProposals { .. } => "NoteProposals",
            Self::CreateInstanceType { .. } => "CreateInstanceType",
            Self::DeleteInstanceType { .. } => "DeleteInstanceType",
            Self::CreatePreference { .. } => "CreatePreference",
            Self::DeletePreference { .. } => "DeletePreference",
            Self::StartVm { .. } => "StartVm",
            Self::StopVm { .. } => "StopVm",
            Self::ResetVm { .. } => "ResetVm",
            Self::PauseVm { .. } => "PauseVm",
            Self::ResumeVm { .. } => "ResumeVm",
            Self::CreateNetwork { .. } => "CreateNetwork",
            Self::UpdateNetwork { .. } => "UpdateNetwork",
            Self::DeleteNetwork { .. } => "DeleteNetwork",
            Self::ReserveSubnets { .. } => "ReserveSubnets",
            Self::CreateVolume { .. } => "CreateVolume",
            Self::UpdateVolume { .. } => "UpdateVolume",
            Self::DeleteVolume { .. } => "DeleteVolume",
            Self::AttachDisk { .. } => "AttachDisk",
            Self::DetachDisk { .. } => "DetachDisk",
            Self::AttachNic { .. } => "AttachNic",
            Self::DetachNic { .. } => "DetachNic",
            Self::CreateProject { .. } => "CreateProject",
            Self::UpdateProject { .. } => "UpdateProject",
            Self::DeleteProject { .. } => "DeleteProject",
            Self::CreateAccount { .. } => "CreateAccount",
            Self::UpdateAccount { .. } => "UpdateAccount",
            Self::DeleteAccount { .. } => "DeleteAccount",
            Self::CreateRole { .. } => "CreateRole",
            Self::UpdateRole { .. } => "UpdateRole",
            Self::DeleteRole { .. } => "DeleteRole",
            Self::CreateSecret { .. } => "CreateSecret",
            Self::UpdateSecret { .. } => "UpdateSecret",
            Self::DeleteSecret { .. } => "DeleteSecret",
            Self::KeepAuthority { .. } => "KeepAuthority",
            Self::ReplaceAuthority { .. } => "ReplaceAuthority",
            Self::RetireAuthority => "RetireAuthority",
            Self::ReplaceSealingKey { .. } => "ReplaceSealingKey",
            Self::Reseal { .. } => "Reseal",
            Self::ForgetSealingKey => "ForgetSealingKey",
            Self::EndCertificates { .. } => "EndCertificates",
            Self::CreateToken { .. } => "CreateToken",
            Self::DeleteToken { .. } => "DeleteToken",
            Self::Join { .. } => "Join",
            Self::OpenSession { .. } => "OpenSession",
            Self::NoteAccesses { .. } => "NoteAccesses",
            Self::CheckTime { .. } => "CheckTime",
            Self::RaiseClusterVersion { .. } => "RaiseClusterVersion",
            Self::Ceph(command) => command.name(),
            Self::Login(command) => command.change.name(),
            Self::Settings(command) => command.name(),
            Self::SetNotes { .. } => "SetNotes",
            Self::Drain(command) => command.name(),
            Self::Storage(command) => command.name(),
            Self::Kube(command) => command.name(),
            Self::Network(command) => command.name(),
            Self::Migration(command) => command.name(),
            Self::Failover(command) => command.name(),
            Self::GuestCluster(command) => command.name(),
            Self::Update(command) => command.name(),
            Self::SetVmMobility { .. } => "SetVmMobility",
            Self::Transaction { .. } => "Transaction",
        }
    }

    /// The precondition of a command that writes a whole object as admission has read it.
    pub fn precondition_mut(&mut self) -> Option<&mut Precondition> {
        match self {
            Self::SetSpec { expect, .. }
            | Self::ResizeVm { expect, .. }
            | Self::SetVmMobility { expect, .. }
            | Self::UpdateVolume { expect, .. } => Some(expect),
            Self::Kube(command) => {
                let (KubeCommand::Put { expect, .. }
                | KubeCommand::NoteProgress { expect, .. }
                | KubeCommand::Remove { expect, .. }) = &mut **command;
                Some(expect)
            }
            _ => None,
        }
    }

    /// The NICs that this command requests.
    pub(crate) fn nic_specs(&self) -> &[NicSpec] {
        match self {
            Self::CreateVm { spec, .. } | Self::SetSpec { spec, .. } | Self::ResizeVm { spec, .. } => &spec.nics,
            Self::AttachNic { nic, .. } => std::slice::from_ref(nic),
            Self::Storage(command) => match &**command {
                StorageCommand::CreateVm { spec, .. } => &spec.nics,
                _ => &[],
            },
            _ => &[],
        }
    }

    pub(crate) fn nic_specs_mut(&mut self) -> &mut [NicSpec] {
        match self {
            Self::CreateVm { spec, .. } | Self::SetSpec { spec, .. } | Self::ResizeVm { spec, .. } => &mut spec.nics,
            Self::AttachNic { nic, .. } => std::slice::from_mut(nic),
            Self::Storage(command) => match &mut **command {
                StorageCommand::CreateVm { spec, .. } => &mut spec.nics,
                _ => &mut [],
            },
            _ => &mut [],
        }
    }
}
