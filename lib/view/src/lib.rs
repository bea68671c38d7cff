//! Responses of the API as plain values, which are also the JSON and YAML output. All clients use them, so that they show
//! the same.
//!
//! Unlike manifests, responses are read leniently: fields that an older or newer server omits or adds must not hide the rest.

pub mod account;
pub mod appliance;
pub mod capacity;
pub mod ceph;
pub mod cluster;
pub mod drain;
pub mod equivalent;
pub mod event;
pub mod failover;
pub mod guest;
pub mod guest_cluster;
pub mod history;
pub mod host;
pub mod image;
pub mod instancetype;
pub mod job;
pub mod meta;
pub mod migration;
pub mod network;
pub mod network_object;
pub mod pool;
pub mod preference;
pub mod project;
pub mod restore;
pub mod secret;
pub mod snapshot;
pub mod spec;
pub mod top;
pub mod update;
pub mod usage;
pub mod vm;
pub mod volume;

use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::{Serialize, Serializer};

pub use account::{AccountView, AuthorityStatusView, AuthorityView, RoleView, TokenView, WebSessionView, WhoAmIView};
pub use cluster::ClusterView;
pub use drain::{BudgetView, DrainView};
pub use guest_cluster::GuestClusterView;
pub use history::{AccessView, AuditSettingsView, ChainView, ChangeView, HistoryView};
pub use host::HostView;
pub use image::ImageView;
pub use instancetype::InstanceTypeView;
pub use job::JobView;
pub use meta::MetaView;
pub use migration::{MigrationPolicyView, MigrationView};
pub use network::NetworkView;
pub use pool::{PoolView, StorageClassView};
pub use preference::{PreferenceSpecView, PreferenceView};
pub use project::ProjectView;
pub use secret::SecretView;
pub use snapshot::SnapshotView;
pub use vm::VmView;
pub use volume::VolumeView;

/// The version of the shapes printed by `--output json|yaml`.
pub const API_VERSION: &str = "berth/v1";

/// Objects of one kind, at one revision.
#[derive(Serialize, Debug)]
#[serde(rename_all = "camelCase")]
pub struct ListView<T> {
    api_version: &'static str,
    kind: String,
    revision: u64,
    pub items: Vec<T>,
}

impl<T> ListView<T> {
    pub fn new(kind: &str, revision: u64, items: Vec<T>) -> Self {
        Self { api_version: API_VERSION, kind: format!("{kind}List"), revision, items }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ConditionView {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
    pub reason: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(serialize_with = "serialize_time")]
    pub since: Timestamp,
}

impl From<v1::Condition> for ConditionView {
    fn from(wire: v1::Condition) -> Self {
        let status = enum_name::<v1::ConditionStatus>(wire.status);
        let v1::Condition { kind, status: _, reason, message, since_ms } = wire;
        Self { kind, status, reason, message, since: Timestamp::from_millis(since_ms) }
    }
}

/// Enums of the API, by name.
pub trait WireEnum: TryFrom<i32> {
    /// Prefix of each name.
    const PREFIX: &'static str;
    /// The name in the .proto file.
    fn name(self) -> &'static str;
}

macro_rules! wire_enums {
    ($($name:ident = $prefix:literal;)*) => {$(
        impl WireEnum for v1::$name {
            const PREFIX: &'static str = $prefix;
            fn name(self) -> &'static str {
                self.as_str_name()
            }
        }
    )*};
}

wire_enums! {
    ConditionStatus = "CONDITION_STATUS_";
    VmPhase = "VM_PHASE_";
    RunStrategy = "RUN_STRATEGY_";
    DomainState = "DOMAIN_STATE_";
    StopReason = "STOP_REASON_";
    Liveness = "LIVENESS_";
    MemberRole = "MEMBER_ROLE_";
    ObjectKind = "OBJECT_KIND_";
    IdentityRole = "IDENTITY_ROLE_";
    LoginMethod = "LOGIN_METHOD_";
    TaintEffect = "TAINT_EFFECT_";
    VolumePhase = "VOLUME_PHASE_";
    DiskBus = "DISK_BUS_";
    JobPhase = "JOB_PHASE_";
    RolloutState = "ROLLOUT_STATE_";
    MachineStage = "MACHINE_STAGE_";
    MigrationState = "MIGRATION_STATE_";
    MigrationCause = "MIGRATION_CAUSE_";
    MigrationMethod = "MIGRATION_METHOD_";
    RebalanceMode = "REBALANCE_MODE_";
    CephStage = "CEPH_STAGE_";
    CephHealthLevel = "CEPH_HEALTH_LEVEL_";
    CephDiskState = "CEPH_DISK_STATE_";
    DrainState = "DRAIN_STATE_";
    Evacuation = "EVACUATION_";
    FailoverMode = "FAILOVER_MODE_";
    KeeperState = "KEEPER_STATE_";
    BmcCheck = "BMC_CHECK_";
    FenceProof = "FENCE_PROOF_";
    FenceDelay = "FENCE_DELAY_";
    PowerAction = "POWER_ACTION_";
    GuestClusterPhase = "GUEST_CLUSTER_PHASE_";
    NodeStage = "NODE_STAGE_";
}

/// The name of an enum value in UpperCamelCase; an unknown value stays a number.
pub fn enum_name<E: WireEnum>(number: i32) -> String {
    let Ok(value) = E::try_from(number) else { return format!("Value{number}") };
    let name = value.name();
    let name = name.strip_prefix(E::PREFIX).unwrap_or(name);
    name.split('_')
        .flat_map(|part| part.chars().take(1).chain(part.chars().skip(1).map(|c| c.to_ascii_lowercase())))
        .collect()
}

/// The name of a template, as in manifests.
pub fn performance_name(number: i32) -> String {
    match v1::Performance::try_from(number) {
        Ok(v1::Performance::High) => "high".into(),
        Ok(v1::Performance::Standard) => "standard".into(),
        Ok(v1::Performance::Density) => "density".into(),
        Ok(v1::Performance::Unspecified) => String::new(),
        Err(_) => format!("value{number}"),
    }
}

pub fn accelerator_name(number: i32) -> String {
    match v1::Accelerator::try_from(number) {
        Ok(v1::Accelerator::Kvm) => "KVM".into(),
        Ok(v1::Accelerator::Tcg) => "TCG".into(),
        Ok(v1::Accelerator::Unspecified) => "unknown".into(),
        Err(_) => format!("value{number}"),
    }
}

pub fn page_size_name(number: i32) -> String {
    match v1::PageSize::try_from(number) {
        Ok(v1::PageSize::PageSize4k) => "4KiB".into(),
        Ok(v1::PageSize::PageSize2m) => "2MiB".into(),
        Ok(v1::PageSize::PageSize1g) => "1GiB".into(),
        Ok(v1::PageSize::Unspecified) => "unknown".into(),
        Err(_) => format!("value{number}"),
    }
}

/// Serializes in the format of RFC 3339.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
pub(crate) fn serialize_time<S: Serializer>(time: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(time)
}

/// Serializes in the format of RFC 3339, if there is a value.
#[expect(clippy::ref_option, reason = "serde passes references")]
pub(crate) fn serialize_optional_time<S: Serializer>(
    time: &Option<Timestamp>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match time {
        Some(time) => serializer.collect_str(time),
        None => serializer.serialize_none(),
    }
}

/// Serializes an exact amount, such as `256MiB`.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
pub(crate) fn serialize_bytes<S: Serializer>(amount: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(amount)
}

/// Serializes an exact amount such as `256MiB`, if there is a value.
#[expect(clippy::ref_option, reason = "serde passes references")]
pub(crate) fn serialize_optional_bytes<S: Serializer>(
    amount: &Option<Bytes>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match amount {
        Some(amount) => serializer.collect_str(amount),
        None => serializer.serialize_none(),
    }
}
