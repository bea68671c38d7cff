//! Guest clusters and their nodes.

use std::collections::BTreeMap;

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use crate::spec::GuestClusterSpec;
use crate::{API_VERSION, MetaView, enum_name, serialize_time};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct GuestClusterView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: GuestClusterSpec,
    /// None for an earlier state from the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<GuestClusterStatusView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct GuestClusterStatusView {
    pub phase: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    pub endpoint: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// By the name of their pool.
    pub ready_nodes: BTreeMap<String, u32>,
    pub steps: Vec<StepView>,
    /// Its nodes; a list of clusters leaves them out.
    pub nodes: Vec<NodeView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<EtcdBackupView>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub backup_requested: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub backup_problem: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kubeconfig_holders: Vec<String>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct EtcdBackupView {
    #[serde(serialize_with = "serialize_time")]
    pub saved_at: Timestamp,
    pub pool: String,
    pub size_bytes: u64,
    pub version: String,
    pub before_upgrade: bool,
}

impl From<v1::EtcdBackup> for EtcdBackupView {
    fn from(v1::EtcdBackup { saved_at_ms, pool, size_bytes, version, before_upgrade }: v1::EtcdBackup) -> Self {
        Self { saved_at: Timestamp::from_millis(saved_at_ms), pool, size_bytes, version, before_upgrade }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct StepView {
    pub name: String,
    pub done: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct NodeView {
    pub name: String,
    pub pool: String,
    pub stage: String,
    pub ready: bool,
    pub image: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pod_prefix: String,
    #[serde(serialize_with = "serialize_time")]
    pub created_at: Timestamp,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The guest has written it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub console: String,
}

impl GuestClusterView {
    /// Empty without a status.
    pub fn phase(&self) -> &str {
        self.status.as_ref().map_or("", |status| &status.phase)
    }

    pub fn nodes(&self) -> &[NodeView] {
        self.status.as_ref().map_or(&[], |status| &status.nodes)
    }
}

impl From<v1::GuestCluster> for GuestClusterView {
    fn from(v1::GuestCluster { meta, spec, status }: v1::GuestCluster) -> Self {
        let (spec, status) = (spec.unwrap_or_default().into(), status.map(Into::into));
        Self { api_version: API_VERSION, kind: "GuestCluster", metadata: meta.into(), spec, status }
    }
}

impl From<v1::GuestClusterStatus> for GuestClusterStatusView {
    fn from(wire: v1::GuestClusterStatus) -> Self {
        let v1::GuestClusterStatus {
            phase,
            message,
            endpoint,
            version,
            steps,
            nodes,
            ready_nodes,
            last_backup,
            backup_requested,
            backup_problem,
            kubeconfig_holders,
        } = wire;
        let step = |v1::GuestClusterStep { name, done, message }| StepView { name, done, message };
        let (steps, nodes) = (steps.into_iter().map(step).collect(), nodes.into_iter().map(Into::into).collect());
        Self {
            phase: enum_name::<v1::GuestClusterPhase>(phase),
            message,
            endpoint,
            version,
            ready_nodes,
            steps,
            nodes,
            last_backup: last_backup.map(Into::into),
            backup_requested,
            backup_problem,
            kubeconfig_holders,
        }
    }
}

impl From<v1::GuestNode> for NodeView {
    fn from(wire: v1::GuestNode) -> Self {
        let v1::GuestNode {
            name,
            pool,
            stage,
            ready,
            image,
            version,
            host,
            address,
            pod_prefix,
            created_at_ms,
            message,
            console,
        } = wire;
        let (stage, created_at) = (enum_name::<v1::NodeStage>(stage), Timestamp::from_millis(created_at_ms));
        Self { name, pool, stage, ready, image, version, host, address, pod_prefix, created_at, message, console }
    }
}
