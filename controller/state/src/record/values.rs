//! The bytes of the parts of the state that are no objects. The snapshot and the digest use the same.

use berth_model::placement::Proposal;
use berth_model::session::PlacedVm;
use berth_model::storage::PoolOnHost;
use berth_model::{HostUid, RequestId, Revision, Timestamp, Uid};
use berth_stored::{encode, stored_struct};
use ipnet::IpNet;

use super::layout::{Tags, answer, meta, placement, storage};
use crate::cluster::{Cluster, ClusterInfo};
use crate::outcome::Rejection;
use crate::requests::{AnsweredRequest, IdempotencyCache};
use crate::time::TimeRecord;

/// The values that a state has exactly once.
#[derive(Debug)]
pub(super) struct SingleValues {
    info: Option<ClusterInfo>,
    revision: Revision,
    last_entry_time: Timestamp,
    request_horizon: Timestamp,
    next_request: u64,
    next_network_number: u32,
    reserved_subnets: Vec<IpNet>,
    time: TimeRecord,
}

stored_struct! {
    StoredSingleValues = SingleValues {
        info: Option<meta::ClusterInfo>,
        revision: Revision,
        last_entry_time: Timestamp,
        request_horizon: Timestamp,
        next_request: u64,
        next_network_number: u32,
        reserved_subnets: Vec<IpNet>;
        #[tag(1500, since = 4)] time: StoredTimeRecord,
    }
    StoredTimeRecord = TimeRecord {
        checked_at: Timestamp, confirmed_at: Timestamp, jumped_at: Option<Timestamp>, unordered_from: Option<Revision>,
    }
}

impl SingleValues {
    pub(super) fn of(cluster: &Cluster) -> Self {
        Self {
            info: cluster.info,
            revision: cluster.revision,
            last_entry_time: cluster.last_entry_time,
            request_horizon: cluster.idempotency_cache.horizon,
            next_request: cluster.idempotency_cache.next_sequence,
            next_network_number: cluster.next_network_number,
            reserved_subnets: cluster.reserved_subnets.iter().copied().collect(),
            time: cluster.time,
        }
    }

    /// A state that has nothing else.
    pub(super) fn into_cluster(self) -> Cluster {
        let Self {
            info,
            revision,
            last_entry_time,
            request_horizon,
            next_request,
            next_network_number,
            reserved_subnets,
            time,
        } = self;
        let idempotency_cache =
            IdempotencyCache { horizon: request_horizon, next_sequence: next_request, ..IdempotencyCache::default() };
        Cluster {
            info,
            revision,
            last_entry_time,
            time,
            idempotency_cache,
            next_network_number,
            reserved_subnets: reserved_subnets.into(),
            ..Cluster::default()
        }
    }
}

pub(super) type StoredOrphanPlacement = (HostUid, berth_stored::layout::vm::PlacedVm);
pub(super) type StoredPoolsOnHost = (HostUid, Vec<(Uid, storage::PoolOnHost)>);
pub(super) type StoredRequest = (RequestId, answer::AnsweredRequest);

/// The single values and the last link of the history, for the digest.
pub(crate) fn encode_other_state(cluster: &Cluster) -> Vec<u8> {
    encode::<(StoredSingleValues, [u8; 32]), _>((SingleValues::of(cluster), cluster.history.head_link.0))
}

pub(crate) fn encode_proposal(proposal: &Proposal) -> Vec<u8> {
    encode::<placement::Proposal, _>(proposal.clone())
}

pub(crate) fn encode_orphan_placement(host: HostUid, placement: &PlacedVm) -> Vec<u8> {
    encode::<StoredOrphanPlacement, _>((host, placement.clone()))
}

pub(crate) fn encode_pools_on_host(host: HostUid, pools: &[(Uid, PoolOnHost)]) -> Vec<u8> {
    encode::<StoredPoolsOnHost, _>((host, pools.to_vec()))
}

pub(crate) fn encode_answered_request(id: RequestId, request: &AnsweredRequest) -> Vec<u8> {
    encode::<StoredRequest, _>((id, request.clone()))
}

/// The stored number of the variant, which says why a command was rejected without any text.
pub(crate) fn rejection_number(rejection: &Rejection) -> u32 {
    let bytes = encode::<answer::Rejection, _>(rejection.clone());
    berth_stored::take_frozen(&bytes).expect("an enum starts with the number of its variant").0
}
