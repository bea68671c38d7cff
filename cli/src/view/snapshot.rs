//! Snapshots and backups.

use berth_model::Bytes;
use berth_proto::v1;
use serde::Serialize;

use super::job::ProvenanceView;
use super::{API_VERSION, MetaView, serialize_bytes};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SnapshotView {
    api_version: &'static str,
    kind: &'static str,
    pub(crate) metadata: MetaView,
    pub(crate) spec: SnapshotSpecView,
    pub(crate) status: SnapshotStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub(crate) struct SnapshotSpecView {
    /// Empty for a snapshot of one volume.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) vm: String,
    pub(crate) backup: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SnapshotStatusView {
    pub(crate) ready: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) consistency: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) consistency_reason: String,
    pub(crate) disks: Vec<SnapshotDiskView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SnapshotDiskView {
    pub(crate) volume: String,
    #[serde(serialize_with = "serialize_bytes")]
    pub(crate) size: Bytes,
    pub(crate) stored_bytes: u64,
    pub(crate) pool: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) host: String,
    #[serde(flatten)]
    pub(crate) provenance: Option<ProvenanceView>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) damage: String,
}

impl SnapshotStatusView {
    pub(crate) fn is_damaged(&self) -> bool {
        self.disks.iter().any(|disk| !disk.damage.is_empty())
    }

    pub(crate) fn is_written(&self) -> bool {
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
        let v1::Snapshot { meta, vm, disks, ready, backup, consistency, consistency_reason } = wire;
        let disks = disks.into_iter().map(Into::into).collect();
        Self {
            api_version: API_VERSION,
            kind: "Snapshot",
            metadata: meta.into(),
            spec: SnapshotSpecView { vm, backup },
            status: SnapshotStatusView { ready, consistency, consistency_reason, disks },
        }
    }
}
