//! Jobs.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView, enum_name, serialize_optional_time};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JobView {
    api_version: &'static str,
    kind: &'static str,
    pub(crate) metadata: MetaView,
    pub(crate) spec: JobSpecView,
    pub(crate) status: JobStatusView,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobSpecView {
    pub(crate) description: String,
    /// Only for an import.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) source: String,
    /// What the source of an import must have.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) checksum: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JobStatusView {
    pub(crate) phase: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) host: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) progress: Option<ProgressView>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) failure: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cancelled: bool,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "serialize_optional_time")]
    pub(crate) ended_at: Option<Timestamp>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) copies: Vec<ProvenanceView>,
    #[serde(flatten)]
    pub(crate) received: Option<ReceivedFileView>,
}

/// The file of an import, before it was converted.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReceivedFileView {
    #[serde(rename = "sourceSha256")]
    pub(crate) sha256: String,
    #[serde(rename = "sourceBytes")]
    pub(crate) bytes: u64,
    #[serde(rename = "sourceFormat")]
    pub(crate) format: String,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProgressView {
    pub(crate) phase: String,
    pub(crate) done_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) total_bytes: Option<u64>,
    pub(crate) bytes_per_second: u64,
}

/// How a disk got its data.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProvenanceView {
    pub(crate) method: String,
    #[serde(rename = "methodReason")]
    pub(crate) reason: String,
}

impl JobView {
    pub(crate) fn is_running(&self) -> bool {
        self.status.phase == "Running"
    }

    pub(crate) fn has_succeeded(&self) -> bool {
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
