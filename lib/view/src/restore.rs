//! The files in a backup, and plans to restore many VMs.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
pub struct ListingView {
    pub path: String,
    pub items: Vec<FileView>,
    pub omitted: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct FileView {
    pub name: String,
    pub kind: String,
    pub size_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modified_at: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

impl From<v1::BackupListing> for ListingView {
    fn from(v1::BackupListing { path, directory: _, entries, omitted }: v1::BackupListing) -> Self {
        let to_view = |v1::BackupFile { name, kind, size_bytes, modified_at_ms, detail }| {
            let modified_at = (modified_at_ms > 0).then(|| Timestamp::from_millis(modified_at_ms).to_string());
            FileView { name: text_of(name), kind, size_bytes, modified_at, detail }
        };
        Self { path: text_of(path), items: entries.into_iter().map(to_view).collect(), omitted }
    }
}

/// A name that is not UTF-8 gets the escapes that a shell understands in `$'…'`.
fn text_of(name: Vec<u8>) -> String {
    String::from_utf8(name).unwrap_or_else(|error| error.as_bytes().escape_ascii().to_string())
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RestorePlanView {
    pub items: Vec<PlannedRestoreView>,
    /// Of those that fit.
    pub data_bytes: u64,
    /// To read that, if the pool is no faster for several hosts than for one.
    pub duration_ms: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PlannedRestoreView {
    pub project: String,
    pub vm: String,
    pub backup: String,
    pub backed_up_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_order: Option<u32>,
    pub start_delay_ms: u64,
    pub data_bytes: u64,
    pub duration_ms: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub obstacle: String,
}

impl RestorePlanView {
    pub fn new(items: Vec<PlannedRestoreView>) -> Self {
        let fitting = || items.iter().filter(|planned| planned.obstacle.is_empty());
        let data_bytes = fitting().map(|planned| planned.data_bytes).fold(0, u64::saturating_add);
        let duration_ms = fitting().map(|planned| planned.duration_ms).fold(0, u64::saturating_add);
        Self { items, data_bytes, duration_ms }
    }
}

impl From<v1::PlannedRestore> for PlannedRestoreView {
    fn from(wire: v1::PlannedRestore) -> Self {
        let v1::PlannedRestore {
            project,
            vm,
            backup,
            backed_up_at_ms,
            start_order,
            start_delay_ms,
            data_bytes,
            duration_ms,
            host,
            obstacle,
        } = wire;
        let backed_up_at = Timestamp::from_millis(backed_up_at_ms).to_string();
        Self { project, vm, backup, backed_up_at, start_order, start_delay_ms, data_bytes, duration_ms, host, obstacle }
    }
}
