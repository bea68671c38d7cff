//! Snapshots and backups.

use berth_model::{Bytes, Timestamp};
use berth_proto::v1;
use serde::Serialize;

use super::job::ProvenanceView;
use super::{API_VERSION, MetaView, serialize_bytes, serialize_optional_time};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: SnapshotSpecView,
    pub status: SnapshotStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct SnapshotSpecView {
    /// Empty for a snapshot of one volume.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub vm: String,
    pub backup: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub memory: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub schedule: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotStatusView {
    pub ready: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub consistency: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub consistency_reason: String,
    #[serde(serialize_with = "serialize_optional_time", skip_serializing_if = "Option::is_none")]
    pub verified_at: Option<Timestamp>,
    #[serde(serialize_with = "serialize_optional_time", skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    pub disks: Vec<SnapshotDiskView>,
    /// The present name of its VM, if that is another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renamed_to: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded_volumes: Vec<String>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotDiskView {
    pub volume: String,
    #[serde(serialize_with = "serialize_bytes")]
    pub size: Bytes,
    pub stored_bytes: u64,
    pub pool: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    #[serde(flatten)]
    pub provenance: Option<ProvenanceView>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub damage: String,
}

impl SnapshotStatusView {
    pub fn is_damaged(&self) -> bool {
        self.disks.iter().any(|disk| !disk.damage.is_empty())
    }

    pub fn is_written(&self) -> bool {
        self.ready || self.is_damaged()
    }
}

impl From<v1::SnapshotDisk> for SnapshotDiskView {
    fn from(wire: v1::SnapshotDisk) -> Self {
        let v1::SnapshotDisk { volume, size_bytes, stored_bytes, pool, host, provenance, damage } = wire;
        Self {
            volume,
            size: Bytes(size_bytes),
            stored_bytes,
            pool,
            host,
            provenance: provenance.map(Into::into),
            damage,
        }
    }
}

impl From<v1::Snapshot> for SnapshotView {
    fn from(wire: v1::Snapshot) -> Self {
        let v1::Snapshot {
            meta,
            vm,
            disks,
            ready,
            backup,
            consistency,
            consistency_reason,
            schedule,
            verified_at_ms,
            expires_at_ms,
            present_vm,
            with_memory,
            excluded_volumes,
        } = wire;
        let verified_at = verified_at_ms.map(Timestamp::from_millis);
        let disks = disks.into_iter().map(Into::into).collect();
        let renamed_to = present_vm.filter(|name| !name.is_empty() && *name != vm);
        Self {
            api_version: API_VERSION,
            kind: "Snapshot",
            metadata: meta.into(),
            spec: SnapshotSpecView { vm, backup, memory: with_memory, schedule },
            status: SnapshotStatusView {
                ready,
                consistency,
                consistency_reason,
                verified_at,
                disks,
                expires_at: expires_at_ms.map(Timestamp::from_millis),
                renamed_to,
                excluded_volumes,
            },
        }
    }
}

/// The backups of a VM.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct VmBackupsView {
    pub project: String,
    pub vm: String,
    pub good: u32,
    pub damaged: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub latest: String,
    #[serde(serialize_with = "serialize_optional_time", skip_serializing_if = "Option::is_none")]
    pub backed_up_at: Option<Timestamp>,
    #[serde(serialize_with = "serialize_optional_time", skip_serializing_if = "Option::is_none")]
    pub verified_at: Option<Timestamp>,
    /// When the next of its schedules is due.
    #[serde(serialize_with = "serialize_optional_time", skip_serializing_if = "Option::is_none")]
    pub next_at: Option<Timestamp>,
    pub schedules: Vec<String>,
    pub overdue: Vec<String>,
    /// What keeps its schedules from starting a backup now.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub waits_for: String,
}

impl From<v1::VmBackups> for VmBackupsView {
    fn from(wire: v1::VmBackups) -> Self {
        let v1::VmBackups {
            project,
            vm,
            good,
            damaged,
            latest,
            backed_up_at_ms,
            verified_at_ms,
            schedules,
            overdue,
            waits_for,
            next_at_ms,
        } = wire;
        let [backed_up_at, verified_at] = [backed_up_at_ms, verified_at_ms].map(|at| at.map(Timestamp::from_millis));
        let next_at = (next_at_ms > 0).then_some(Timestamp::from_millis(next_at_ms));
        Self { project, vm, good, damaged, latest, backed_up_at, verified_at, next_at, schedules, overdue, waits_for }
    }
}
