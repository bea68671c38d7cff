//! Jobs.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView, enum_name, serialize_optional_time};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct JobView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub spec: JobSpecView,
    pub status: JobStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct JobSpecView {
    pub description: String,
    /// Only for an import.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub source: String,
    /// What the source of an import must have.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub checksum: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct JobStatusView {
    pub phase: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<ProgressView>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub failure: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_time")]
    pub ended_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<ProvenanceView>,
    #[serde(flatten)]
    pub received: Option<ReceivedFileView>,
}

/// The file of an import, before it was converted.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ReceivedFileView {
    #[serde(rename = "sourceSha256")]
    pub sha256: String,
    #[serde(rename = "sourceBytes")]
    pub bytes: u64,
    #[serde(rename = "sourceFormat")]
    pub format: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ProgressView {
    pub phase: String,
    pub done_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_bytes: Option<u64>,
    pub bytes_per_second: u64,
}

/// How a disk got its data.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ProvenanceView {
    pub method: String,
    #[serde(rename = "methodReason")]
    pub reason: String,
}

impl JobView {
    pub fn is_running(&self) -> bool {
        self.status.phase == "Running"
    }

    pub fn has_succeeded(&self) -> bool {
        self.status.phase == "Succeeded"
    }
}

impl From<v1::Provenance> for ProvenanceView {
    fn from(v1::Provenance { method, reason }: v1::Provenance) -> Self {
        Self { method, reason }
    }
}

impl From<v1::JobProgress> for ProgressView {
    fn from(v1::JobProgress { phase, done_bytes, total_bytes, bytes_per_second }: v1::JobProgress) -> Self {
        Self { phase, done_bytes, total_bytes, bytes_per_second }
    }
}

impl From<v1::Job> for JobView {
    fn from(wire: v1::Job) -> Self {
        let v1::Job { meta, description, phase, host, progress, failure, cancelled, ended_at_ms, copies, image_import } =
            wire;
        let v1::ImportDetails { source, expected_checksum, source_sha256, source_size_bytes, source_format } =
            image_import.unwrap_or_default();
        let received = ReceivedFileView { sha256: source_sha256, bytes: source_size_bytes, format: source_format };
        Self {
            api_version: API_VERSION,
            kind: "Job",
            metadata: meta.into(),
            spec: JobSpecView { description, source, checksum: expected_checksum },
            status: JobStatusView {
                phase: enum_name::<v1::JobPhase>(phase),
                host,
                progress: progress.map(Into::into),
                failure,
                cancelled,
                ended_at: ended_at_ms.map(Timestamp::from_millis),
                copies: copies.into_iter().map(Into::into).collect(),
                received: Some(received).filter(|file| !file.sha256.is_empty()),
            },
        }
    }
}
