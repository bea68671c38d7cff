//! Changes, the verified history, and the access log.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::spec::Interval;
use super::{API_VERSION, enum_name, serialize_optional_time, serialize_time};

/// The changes that a request for history has found, newest first.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct HistoryView {
    api_version: &'static str,
    kind: &'static str,
    pub revision: u64,
    /// Oldest revision in the history.
    pub oldest_revision: u64,
    /// Whether there are older changes.
    pub more: bool,
    pub items: Vec<ChangeView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ChangeView {
    pub revision: u64,
    #[serde(serialize_with = "serialize_time")]
    pub at: Timestamp,
    pub actor: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub request_id: String,
    pub command: String,
    pub object: String,
    pub project: String,
    pub name: String,
    pub uid: String,
    /// Whether the object exists after the change.
    pub exists: bool,
    /// Revision of the object before the change; 0 if it did not exist.
    pub previous_revision: u64,
}

/// Result of checking the hash chain that links each change to all earlier ones.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ChainView {
    api_version: &'static str,
    kind: &'static str,
    /// Number of checked changes.
    pub changes: u64,
    pub oldest_revision: u64,
    /// Revision of the last change.
    pub revision: u64,
    /// Link of the last change.
    pub link: String,
}

impl From<v1::VerifyHistoryResponse> for ChainView {
    fn from(wire: v1::VerifyHistoryResponse) -> Self {
        let v1::VerifyHistoryResponse { records, at_revision, link, oldest_revision, revision: _ } = wire;
        let (api_version, kind) = (API_VERSION, "Chain");
        Self { api_version, kind, changes: records, oldest_revision, revision: at_revision, link }
    }
}

impl From<v1::HistoryRecord> for ChangeView {
    fn from(wire: v1::HistoryRecord) -> Self {
        let object = enum_name::<v1::ObjectKind>(wire.kind);
        let v1::HistoryRecord {
            revision,
            at_ms,
            actor,
            request_id,
            command,
            kind: _,
            project,
            name,
            uid,
            exists,
            previous_revision,
        } = wire;
        let at = Timestamp::from_millis(at_ms);
        Self { revision, at, actor, request_id, command, object, project, name, uid, exists, previous_revision }
    }
}

impl From<v1::ListHistoryResponse> for HistoryView {
    fn from(wire: v1::ListHistoryResponse) -> Self {
        let v1::ListHistoryResponse { records, more, revision, oldest_revision } = wire;
        let items = records.into_iter().map(ChangeView::from).collect();
        Self { api_version: API_VERSION, kind: "History", revision, oldest_revision, more, items }
    }
}

/// An access that changed nothing: a connection to a VM, or a rejected request.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AccessView {
    #[serde(serialize_with = "super::serialize_time")]
    pub at: Timestamp,
    pub actor: String,
    pub from: String,
    pub method: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub about: String,
    /// `ok`, or the error code.
    pub outcome: String,
    /// Controller that received the request.
    pub member: String,
    /// Number of earlier entries that were dropped because they came too fast.
    pub suppressed: u64,
}

impl AccessView {
    pub fn new(member: &str, wire: v1::Access) -> Self {
        let v1::Access { at_ms, actor, from, method, about, outcome, suppressed } = wire;
        let (at, member) = (Timestamp::from_millis(at_ms), member.to_owned());
        Self { at, actor, from, method, about, outcome, member, suppressed }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AuditSettingsView {
    api_version: &'static str,
    kind: &'static str,
    pub retention: Interval,
    /// Time of the oldest change that is kept.
    #[serde(serialize_with = "serialize_optional_time")]
    pub begins_at: Option<Timestamp>,
    pub used_percent: u32,
}

impl From<v1::SettingsAnswer> for AuditSettingsView {
    fn from(wire: v1::SettingsAnswer) -> Self {
        Self {
            api_version: API_VERSION,
            kind: "AuditSettings",
            retention: Interval(wire.audit_retention_ms),
            begins_at: wire.audit_begins_at_ms.map(Timestamp::from_millis),
            used_percent: wire.audit_used_percent,
        }
    }
}
