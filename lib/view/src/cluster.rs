//! Status of the controllers.

use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, enum_name};

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterView {
    api_version: &'static str,
    kind: &'static str,
    pub cluster: String,
    /// Hash of the authority that this program trusts. Operators need it for their first `berth login --sso`.
    pub authority: String,
    pub incarnation: u64,
    pub revision: u64,
    pub cluster_version: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub leader: String,
    pub answered_by: String,
    pub hosts: u32,
    pub hosts_alive: u32,
    pub vms: u32,
    pub members: Vec<MemberView>,
    pub warnings: Vec<WarningView>,
}

/// A problem that an operator should look at.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct WarningView {
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub member: String,
    pub message: String,
}

/// Progress of a snapshot that is sent to a member.
#[derive(Serialize, Debug, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotView {
    pub sent_bytes: u64,
    pub total_bytes: u64,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MemberView {
    pub id: u64,
    pub name: String,
    pub role: String,
    pub voter: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub domain: String,
    pub term: u64,
    pub committed: u64,
    pub applied: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_limit_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotView>,
    pub reachable: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub version: String,
    #[serde(skip_serializing_if = "is_zero")]
    pub newest_cluster_version: u32,
    pub api_address: String,
    pub raft_address: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub trouble: String,
}

impl ClusterView {
    /// Combines the status with the hash of the trusted authority.
    pub fn new(wire: v1::ClusterStatus, pin: [u8; 32]) -> Self {
        let v1::ClusterStatus {
            cluster,
            incarnation,
            revision,
            cluster_version,
            leader,
            answered_by,
            members,
            hosts,
            hosts_alive,
            vms,
            warnings,
        } = wire;
        Self {
            api_version: API_VERSION,
            kind: "Cluster",
            cluster,
            authority: berth_pki::pin_to_text(&pin),
            incarnation,
            revision,
            cluster_version,
            leader,
            answered_by,
            hosts,
            hosts_alive,
            vms,
            members: members.into_iter().map(Into::into).collect(),
            warnings: warnings
                .into_iter()
                .map(|v1::Warning { kind, member, message, subject: _ }| WarningView { kind, member, message })
                .collect(),
        }
    }
}

impl From<v1::Member> for MemberView {
    fn from(wire: v1::Member) -> Self {
        let v1::Member {
            id,
            name,
            api_address,
            raft_address,
            role,
            term,
            committed,
            applied,
            reachable,
            version,
            trouble,
            domain,
            voter,
            lag,
            silent_ms,
            store_bytes,
            store_limit_bytes,
            snapshot,
            newest_cluster_version,
        } = wire;
        let role = if role == 0 { "Unknown".into() } else { enum_name::<v1::MemberRole>(role) };
        let snapshot =
            snapshot.map(|v1::SnapshotProgress { sent_bytes, total_bytes }| SnapshotView { sent_bytes, total_bytes });
        Self {
            id,
            name,
            role,
            voter,
            domain,
            term,
            committed,
            applied,
            lag,
            silent_ms,
            store_bytes,
            store_limit_bytes,
            snapshot,
            reachable,
            version,
            newest_cluster_version,
            api_address,
            raft_address,
            trouble,
        }
    }
}

/// Whether a version is 0, which means that it is unknown.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands a reference")]
const fn is_zero(version: &u32) -> bool {
    *version == 0
}
