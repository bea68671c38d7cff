//! Migrations, their forecasts, and the settings of policies and of the cluster.

use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView, enum_name, serialize_bytes, serialize_optional_time, serialize_time};
use crate::spec::{MigrationOptions, MigrationPolicySpec};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MigrationView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: MigrationSpecView,
    pub status: MigrationStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MigrationSpecView {
    pub vm: String,
    pub vm_uid: String,
    pub cause: String,
    pub priority: i32,
    pub method: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MigrationStatusView {
    pub state: String,
    #[serde(serialize_with = "serialize_time")]
    pub state_since: Timestamp,
    /// What it waits for, or why it failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    pub source: String,
    /// Empty while the planner has not chosen one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target: String,
    /// When it left the queue.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_time")]
    pub started_at: Option<Timestamp>,
    /// From `started_at` to its end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<u64>,
    /// How long the guest was paused; known once it runs on the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downtime_ms: Option<u64>,
    /// Known once it has left the queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<MigrationOptions>,
    pub progress: MigrationProgressView,
}

#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MigrationProgressView {
    /// Since the source began to send.
    pub elapsed_ms: u64,
    pub memory_total_bytes: u64,
    /// Changed pages are sent again, so this can exceed the total.
    pub memory_sent_bytes: u64,
    pub memory_remaining_bytes: u64,
    pub disk_total_bytes: u64,
    pub disk_remaining_bytes: u64,
    pub transfer_bytes_per_second: u64,
    pub dirty_bytes_per_second: u64,
    pub passes: u32,
    pub throttle_percent: u32,
}

impl MigrationView {
    pub fn has_ended(&self) -> bool {
        matches!(self.status.state.as_str(), "Done" | "Aborted")
    }

    /// Whether the guest continued on the target. A migration that is done has a message only if the guest was lost there.
    pub fn has_succeeded(&self) -> bool {
        self.status.state == "Done" && self.status.message.is_empty()
    }
}

impl From<v1::Migration> for MigrationView {
    fn from(wire: v1::Migration) -> Self {
        let has_ended = matches!(wire.state(), v1::MigrationState::Done | v1::MigrationState::Aborted);
        let v1::Migration {
            meta,
            vm,
            vm_uid,
            cause,
            priority,
            method,
            source,
            target,
            settings,
            state,
            state_since_ms,
            started_at_ms,
            message,
            figures,
        } = wire;
        let v1::MigrationFigures {
            elapsed_ms,
            memory_total_bytes,
            memory_sent_bytes,
            memory_remaining_bytes,
            disk_total_bytes,
            disk_remaining_bytes,
            transfer_bytes_per_second,
            dirty_bytes_per_second,
            passes,
            throttle_percent,
            downtime_ms,
        } = figures.unwrap_or_default();
        Self {
            api_version: API_VERSION,
            kind: "Migration",
            metadata: meta.into(),
            spec: MigrationSpecView {
                vm,
                vm_uid,
                cause: enum_name::<v1::MigrationCause>(cause),
                priority,
                method: enum_name::<v1::MigrationMethod>(method),
            },
            status: MigrationStatusView {
                state: enum_name::<v1::MigrationState>(state),
                state_since: Timestamp::from_millis(state_since_ms),
                message,
                source,
                target,
                started_at: started_at_ms.map(Timestamp::from_millis),
                duration_ms: started_at_ms.filter(|_| has_ended).map(|start| state_since_ms.saturating_sub(start)),
                downtime_ms,
                settings: settings.filter(|_| started_at_ms.is_some()).map(Into::into),
                progress: MigrationProgressView {
                    elapsed_ms,
                    memory_total_bytes,
                    memory_sent_bytes,
                    memory_remaining_bytes,
                    disk_total_bytes,
                    disk_remaining_bytes,
                    transfer_bytes_per_second,
                    dirty_bytes_per_second,
                    passes,
                    throttle_percent,
                },
            },
        }
    }
}

/// Whether, where and how fast a VM can migrate.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ForecastView {
    api_version: &'static str,
    kind: &'static str,
    pub vm: String,
    pub can_migrate: bool,
    /// Why it cannot migrate to any host.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub obstacle: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target: String,
    #[serde(serialize_with = "serialize_bytes")]
    pub memory: Bytes,
    /// Size of the local disks.
    #[serde(serialize_with = "serialize_bytes")]
    pub disks: Bytes,
    pub duration_ms: u64,
    pub hosts: Vec<TargetView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct TargetView {
    pub host: String,
    pub fits: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
}

impl ForecastView {
    pub fn new(vm: String, wire: v1::MigrationForecast) -> Self {
        let v1::MigrationForecast { obstacle, target, hosts, memory_bytes, disk_bytes, duration_ms } = wire;
        let to_view = |v1::TargetVerdict { host, refusal }| TargetView { host, fits: refusal.is_empty(), why: refusal };
        Self {
            api_version: API_VERSION,
            kind: "MigrationForecast",
            vm,
            can_migrate: obstacle.is_empty() && !target.is_empty(),
            obstacle,
            target,
            memory: Bytes(memory_bytes),
            disks: Bytes(disk_bytes),
            duration_ms,
            hosts: hosts.into_iter().map(to_view).collect(),
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct MigrationPolicyView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: MigrationPolicySpec,
}

impl From<v1::MigrationPolicy> for MigrationPolicyView {
    fn from(v1::MigrationPolicy { meta, spec }: v1::MigrationPolicy) -> Self {
        let spec = spec.unwrap_or_default().into();
        Self { api_version: API_VERSION, kind: "MigrationPolicy", metadata: meta.into(), spec }
    }
}

/// The cluster's settings for migrations and rebalancing.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MigrationSettingsView {
    api_version: &'static str,
    kind: &'static str,
    pub max_per_cluster: u32,
    pub max_per_host: u32,
    /// Only those that an operator has set.
    pub defaults: MigrationOptions,
    pub rebalance: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub busy_cpu_percent: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migrate_external_after_ms: Option<u64>,
}

impl From<v1::ClusterMobilitySpec> for MigrationSettingsView {
    fn from(wire: v1::ClusterMobilitySpec) -> Self {
        let v1::ClusterMobilitySpec {
            max_per_cluster,
            max_per_host,
            defaults,
            rebalance,
            busy_cpu_percent,
            migrate_external_after_ms,
        } = wire;
        Self {
            api_version: API_VERSION,
            kind: "MigrationSettings",
            max_per_cluster,
            max_per_host,
            defaults: defaults.unwrap_or_default().into(),
            rebalance: enum_name::<v1::RebalanceMode>(rebalance).to_lowercase(),
            busy_cpu_percent,
            migrate_external_after_ms,
        }
    }
}
