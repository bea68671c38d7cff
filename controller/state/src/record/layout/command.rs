//! Layouts of log entries and their commands.

use std::collections::BTreeMap;

use berth_model as model;
use berth_model::{
    Bytes, ClusterId, Generation, HostUid, ImageUid, Name, NetworkUid, RequestId, Timestamp, Uid, VmUid, VolumeUid,
};
use berth_stored::layout::mobility::Machine;
use berth_stored::layout::network::{DnsConfig, Transport};
use berth_stored::layout::vm::{DiskBus, IoLimits, PlacedVm, Resources, RunStrategy, VolumeSpec};
use berth_stored::{ExtensionReader, ExtensionWriter, StoredForm, stored_enum, stored_struct};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::Tags;
use super::access::{
    AccessLogHead, FormerIssuer, Grant, Issuer, NewSession, QuotaResource, ResealedValue, Right, TokenPurpose,
};
use super::catalog::{ImageSpec, InstanceTypeSpec, PreferenceSpec};
use super::ceph::CephCommand;
use super::drain::DrainCommand;
use super::failover::FailoverCommand;
use super::guest_cluster::GuestClusterCommand;
use super::host::{HostFacts, HostPatch, Liveness, Report};
use super::kube::KubeCommand;
use super::login::LoginCommand;
use super::meta::{Actor, LabelChanges, Precondition, Sealed};
use super::migration::MigrationCommand;
use super::mobility::VmMobility;
use super::network::{NetworkCommand, NewNetwork};
use super::placement::MoveProposal;
use super::settings::SettingsCommand;
use super::storage::StorageCommand;
use super::update::UpdateCommand;
use super::vm::{NicSpec, VmSpec};
use crate::record::wording::Text;

stored_enum! {
    Body = crate::command::Body {
        Bootstrap { cluster: ClusterId, version: u32 },
        CreateVm {
            uid: VmUid,
            project: Name,
            name: Name,
            labels: BTreeMap<String, String>,
            annotations: BTreeMap<String, String>,
            spec: Box<VmSpec>,
        },
        SetRun { vm: VmUid, run: RunStrategy, expect: Precondition },
        RestartVm { vm: VmUid, force: bool, expect: Precondition },
        DeleteVm { vm: VmUid, expect: Precondition },
        CreateImage { uid: ImageUid, name: Name, labels: BTreeMap<String, String>, spec: ImageSpec },
        DeleteImage { name: Name },
        ReportHost { facts: HostFacts, report: Box<Report> },
        SetLiveness { host: HostUid, liveness: Liveness },
        Assign { vm: VmUid, generation: Generation, host: HostUid, resources: Resources },
        NoteUnplaced { vm: VmUid, checked_host_count: u32, refusals: Vec<(Name, Text)> },
        SetLabels { vm: VmUid, set: BTreeMap<String, String>, remove: Vec<String>, expect: Precondition },
        NoteHoldings { host: HostUid, orphan_placements: Vec<PlacedVm> },
        AdoptOrphan { host: HostUid, vm: VmUid, expect: Precondition },
        RemoveOrphan { host: HostUid, vm: VmUid, expect: Precondition },
        SetSpec { vm: VmUid, spec: Box<VmSpec>, expect: Precondition },
        UpdateHost { host: HostUid, patch: Box<HostPatch>, expect: Precondition },
        ConfirmDead { host: HostUid, expect: Precondition },
        RemoveHost { host: HostUid, never_returns: bool, expect: Precondition },
        NoteProposals { moves: Vec<MoveProposal> },
        CreateInstanceType { uid: Uid, name: Name, spec: InstanceTypeSpec },
        DeleteInstanceType { name: Name },
        CreatePreference { uid: Uid, name: Name, spec: PreferenceSpec },
        DeletePreference { name: Name },
        StartVm { vm: VmUid, expect: Precondition },
        StopVm { vm: VmUid, force: bool, expect: Precondition },
        ResetVm { vm: VmUid, expect: Precondition },
        PauseVm { vm: VmUid, expect: Precondition },
        ResumeVm { vm: VmUid, expect: Precondition },
        CreateNetwork { network: Box<NewNetwork> },
        DeleteNetwork { network: NetworkUid, expect: Precondition },
        ReserveSubnets { subnets: Vec<IpNet> },
        CreateVolume {
            uid: VolumeUid,
            project: Name,
            name: Name,
            labels: BTreeMap<String, String>,
            annotations: BTreeMap<String, String>,
            spec: VolumeSpec,
        },
        UpdateVolume { volume: VolumeUid, size: Option<Bytes>, limits: Option<IoLimits>, expect: Precondition },
        DeleteVolume { volume: VolumeUid, expect: Precondition },
        AttachDisk {
            vm: VmUid, volume: VolumeUid, bus: DiskBus, read_only: bool, expect: Precondition;
            #[tag(1014, since = 3)] serial: Option<String>,
        },
        DetachDisk { vm: VmUid, volume: VolumeUid, expect: Precondition },
        AttachNic { vm: VmUid, nic: NicSpec, expect: Precondition },
        DetachNic { vm: VmUid, mac: [u8; 6], expect: Precondition },
        CreateProject { uid: Uid, name: Name, labels: BTreeMap<String, String>, quota: Vec<(QuotaResource, u64)> },
        UpdateProject {
            name: Name, quota: Vec<(QuotaResource, Option<u64>)>, expect: Precondition;
            #[tag(1001, since = 3)] labels: LabelChanges,
        },
        DeleteProject { name: Name, expect: Precondition },
        CreateAccount { uid: Uid, name: Name, labels: BTreeMap<String, String>, grants: Vec<Grant> },
        UpdateAccount { name: Name, add_grants: Vec<Grant>, remove_grants: Vec<Grant>, expect: Precondition },
        DeleteAccount { name: Name, expect: Precondition },
        CreateRole { uid: Uid, name: Name, rights: Vec<Right> },
        UpdateRole { name: Name, rights: Vec<Right>, expect: Precondition },
        DeleteRole { name: Name, expect: Precondition },
        KeepAuthority { issuer: Issuer },
        ReplaceAuthority { issuer: Issuer, former: FormerIssuer },
        RetireAuthority,
        ReplaceSealingKey { id: String, wrapped_key: Sealed },
        Reseal { values: Vec<ResealedValue> },
        ForgetSealingKey,
        EndCertificates { subject: Actor },
        CreateToken { uid: Uid, name: Name, secret_hash: [u8; 32], expires_at: Timestamp, purpose: TokenPurpose },
        DeleteToken { name: Name, expect: Precondition },
        Join { token: Name, secret_hash: [u8; 32], public_key_hash: [u8; 32] },
        NoteAccesses { member: Name, head: AccessLogHead },
        CreateSecret {
            uid: Uid, project: Name, name: Name, labels: BTreeMap<String, String>, size: Bytes, data: Sealed,
        },
        UpdateSecret { uid: Uid, project: Name, name: Name, size: Bytes, data: Sealed, expect: Precondition },
        DeleteSecret { project: Name, name: Name, expect: Precondition },
        // These seven are stored under the numbers of `BodyV2`. Every member must read a raise, so it needs no version.
        RaiseClusterVersion { version: u32 },
        #[since(2)] ResizeVm { vm: VmUid, spec: Box<VmSpec>, resources: Box<Resources>, expect: Precondition },
        #[since(2)] RenameVm { vm: VmUid, name: Name, expect: Precondition },
        #[since(2)] Storage(command: Box<StorageCommand>),
        #[since(2)] Kube(command: Box<KubeCommand>),
        #[since(2)] Network(command: Box<NetworkCommand>),
        #[since(2)] Transaction { steps: Vec<CommandV2> },
        #[since(3)] UpdateNetwork {
            network: NetworkUid, labels: LabelChanges, dns: Option<DnsConfig>, expect: Precondition,
        },
        #[since(3)] Migration(command: Box<MigrationCommand>),
        #[since(3)] SetVmMobility { vm: VmUid, mobility: VmMobility, machine: Machine, expect: Precondition },
        #[since(3)] Drain(command: Box<DrainCommand>),
        #[since(3)] Failover(command: Box<FailoverCommand>),
        #[since(3)] GuestCluster(command: Box<GuestClusterCommand>),
        #[since(3)] OpenSession { session: Box<NewSession> },
        #[since(3)] Update(command: Box<UpdateCommand>),
        #[since(3)] Ceph(command: Box<CephCommand>),
        #[since(4)] CheckTime { now: Timestamp, is_steady: bool },
        #[since(4)] Login(command: Box<LoginCommand>),
        #[since(4)] Settings(command: Box<SettingsCommand>),
        #[since(4)] SetNotes { vm: VmUid, notes: String, expect: Precondition },
    }
}

stored_struct! {
    CommandV1 = crate::command::Command { request: Option<(RequestId, [u8; 32])>, actor: Actor, body: Body }
    BatchV1 = crate::command::Batch { proposed_at: Timestamp, commands: Vec<CommandV1> }
    CommandV2 = crate::command::Command { request: Option<(RequestId, [u8; 32])>, actor: Actor, body: BodyV2 }
    BatchV2 = crate::command::Batch { proposed_at: Timestamp, commands: Vec<CommandV2> }
}

/// A command in version 2 of a log entry. Release 0.2 gave its commands numbers of their own, and stored two fields beside
/// the frozen bytes. This list is closed: later commands and fields belong to [`Body`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum BodyV2 {
    /// Every command that has no other variant here.
    Other(Box<Body>),
    RaiseClusterVersion(u32),
    ResizeVm(VmUid, Box<VmSpec>, Box<Resources>, Precondition),
    RenameVm(VmUid, Name, Precondition),
    /// A command with requested addresses for its NICs, in their order.
    WithAddresses(Vec<Option<[u8; 4]>>, Box<Self>),
    Storage(Box<StorageCommand>),
    Kube(Box<KubeCommand>),
    Transaction(Vec<CommandV2>),
    /// A network with its MTU and its transport.
    CreateNetwork(Box<NewNetwork>, Option<u16>, Transport),
    Network(Box<NetworkCommand>),
}

impl StoredForm<crate::command::Body> for BodyV2 {
    fn to_stored(model: crate::command::Body, extensions: &mut ExtensionWriter) -> Self {
        let addresses: Vec<_> = model.nic_specs().iter().map(|nic| nic.v4.map(|v4| v4.octets())).collect();
        let link = link_settings(&model).map(|(mtu, transport)| (mtu, transport.clone()));
        let body = match (Body::to_stored(model, extensions), link) {
            (Body::RaiseClusterVersion { version }, _) => Self::RaiseClusterVersion(version),
            (Body::ResizeVm { vm, spec, resources, expect }, _) => Self::ResizeVm(vm, spec, resources, expect),
            (Body::RenameVm { vm, name, expect }, _) => Self::RenameVm(vm, name, expect),
            (Body::Storage(command), _) => Self::Storage(command),
            (Body::Kube(command), _) => Self::Kube(command),
            (Body::Transaction { steps }, _) => Self::Transaction(steps),
            (Body::CreateNetwork { network }, Some((mtu, transport))) => {
                Self::CreateNetwork(network, mtu, Transport::to_stored(transport, extensions))
            }
            (Body::Network(command), _) => Self::Network(command),
            (other, _) => Self::Other(Box::new(other)),
        };
        if addresses.iter().all(Option::is_none) { body } else { Self::WithAddresses(addresses, Box::new(body)) }
    }

    fn into_model(self, extensions: &mut ExtensionReader) -> crate::command::Body {
        let body = match self {
            Self::Other(other) => *other,
            Self::RaiseClusterVersion(version) => Body::RaiseClusterVersion { version },
            Self::ResizeVm(vm, spec, resources, expect) => Body::ResizeVm { vm, spec, resources, expect },
            Self::RenameVm(vm, name, expect) => Body::RenameVm { vm, name, expect },
            Self::Storage(command) => Body::Storage(command),
            Self::Kube(command) => Body::Kube(command),
            Self::Transaction(steps) => Body::Transaction { steps },
            Self::Network(command) => Body::Network(command),
            Self::CreateNetwork(network, mtu, transport) => {
                let mut body = Body::CreateNetwork { network }.into_model(extensions);
                if let crate::command::Body::CreateNetwork { network, .. } = &mut body {
                    (network.mtu, network.transport) = (mtu, transport.into_model(extensions));
                }
                return body;
            }
            Self::WithAddresses(addresses, body) => {
                let mut body = Self::into_model(*body, extensions);
                for (nic, v4) in body.nic_specs_mut().iter_mut().zip(addresses) {
                    nic.v4 = v4.map(Into::into);
                }
                return body;
            }
        };
        body.into_model(extensions)
    }

    fn required_version(model: &crate::command::Body) -> u32 {
        let version = Body::required_version(model);
        if let Some((_, transport)) = link_settings(model) {
            return version.max(2).max(Transport::required_version(transport));
        }
        if model.nic_specs().iter().any(|nic| nic.v4.is_some()) { version.max(2) } else { version }
    }
}

/// MTU and transport of a new network, unless they are those of release 0.1.
fn link_settings(body: &crate::command::Body) -> Option<(Option<u16>, &model::network::Transport)> {
    let crate::command::Body::CreateNetwork { network, .. } = body else { return None };
    let is_default = network.mtu.is_none() && network.transport == model::network::Transport::Overlay;
    (!is_default).then_some((network.mtu, &network.transport))
}
