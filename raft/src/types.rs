//! The type parameters of openraft.
//!
//! The log is standard Raft: one leader per term, entries identified by term and index. These types are never
//! serialised. What is stored or sent is converted to our own frozen structs (`store::record`), because openraft may
//! change the layout of its types.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_std;
use openraft::type_config::alias;

use crate::options::Member;

/// A proposal: bytes that only the state machine interprets.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Payload(pub(crate) Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

/// What the membership stores about a member besides its ID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MemberInfo {
    pub(crate) name: String,
    pub(crate) raft_addr: String,
    pub(crate) api_addr: String,
    pub(crate) failure_domain: String,
    /// Identifies the cluster since its last restore: the same for all members, and changed by a restore, so that
    /// members from before the restore are recognised.
    pub(crate) lineage: u64,
    /// Whether the member has ever acknowledged a log entry. If it has, and returns with an empty directory, it has
    /// lost data.
    pub(crate) has_joined: bool,
    /// ID of the member that it replaces as soon as it has caught up.
    pub(crate) replaces: Option<u64>,
}

impl From<&Member> for MemberInfo {
    fn from(Member { id: _, name, raft_addr, api_addr, failure_domain }: &Member) -> Self {
        Self {
            name: name.clone(),
            raft_addr: raft_addr.clone(),
            api_addr: api_addr.clone(),
            failure_domain: failure_domain.clone(),
            ..Self::default()
        }
    }
}

impl MemberInfo {
    pub(crate) fn to_member(&self, id: u64) -> Member {
        let Self { name, raft_addr, api_addr, failure_domain, .. } = self.clone();
        Member { id, name, raft_addr, api_addr, failure_domain }
    }
}

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Payload,
        R = Bytes,
        NodeId = u64,
        Node = MemberInfo,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = crate::runtime::Runtime,
);

pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type LogEntry = alias::EntryOf<Types>;
pub(crate) type LogPayload = alias::PayloadOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, MemberInfo>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
pub(crate) type ServerMetrics = alias::WatchReceiverOf<Types, openraft::metrics::RaftServerMetrics<Types>>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<Types>;

/// The id of the entry at `index` written in `term`.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}
