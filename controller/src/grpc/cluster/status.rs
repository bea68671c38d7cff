//! Status of the controllers.
//!
//! Only the leader knows the progress of the others, so a follower passes the request on to it. Without a leader, a member
//! answers with what it knows. What only a member itself knows, such as a failing disk, is requested from that member.

use std::time::{Duration, SystemTime};

use berth_control::Consistency;
use berth_model::access::Right;
use berth_model::host::Liveness;
use berth_proto::v1;
use berth_proto::v1::cluster_service_client::ClusterServiceClient;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use berth_raft::{MemberStatus, VotingRole};
use berth_state::Cluster;
use futures::future::join_all;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::super::{ServiceContext, caller, error};
use super::clock_warnings::clock_warnings;
use super::warnings::{self, SILENT_AFTER_MS};
use crate::expiry;

/// Marks a request that was passed on, so that it is not passed on again.
const FORWARDED_HEADER: &str = "berth-passed-on";
/// Timeout for the answer of the leader.
const LEADER_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for the status of a single member: shorter than that for the leader, which waits for it.
const MEMBER_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Status of the whole cluster.
pub(super) async fn get_cluster_status(
    shared: &ServiceContext,
    request: &Request<v1::GetStatusRequest>,
) -> Result<v1::ClusterStatus, Status> {
    // The right is checked in this member's own state: the status matters most when the controllers do not agree.
    let actor = caller::actor(request)?;
    let applied = shared.cluster_handle.applied_state();
    applied.authorise(&actor, Right::ClusterRead, None).map_err(|denied| error::status(denied.into()))?;
    let is_forwarded = request.metadata().contains_key(FORWARDED_HEADER);
    // Added by the member that the client has called, because only that one knows the client's rights.
    let expiring = expiry::expiring_in_state(&applied, SystemTime::now())
        .into_iter()
        .filter(|expiry| !is_forwarded && applied.is_allowed(&actor, expiry.kind.right(), None))
        .map(|expiry| expiry.into_warning(""))
        .collect::<Vec<_>>();
    let freshness = caller::consistency(request.get_ref().consistency);
    let mut status = status_of_cluster(shared, freshness, is_forwarded).await?;
    status.warnings.extend(expiring);
    Ok(status)
}

pub(super) async fn status_of_cluster(
    shared: &ServiceContext,
    freshness: Consistency,
    is_forwarded: bool,
) -> Result<v1::ClusterStatus, Status> {
    let leadership = shared.cluster_handle.leadership();
    if let Some(leader) = leadership.leader_api.filter(|_| !leadership.is_leader && !is_forwarded)
        && let Ok(mut answer) = query_leader(shared, &leader, freshness).await
    {
        answer.answered_by.clone_from(&shared.own_member.name);
        return Ok(answer);
    }
    let view = shared.cluster_handle.view(freshness).await.map_err(error::status)?;
    let log = shared.raft_handle.status();
    let (members, member_warnings) = query_members(shared, &log).await;
    let info = view.info;
    let mut all = warnings::member_warnings(&members, log.leader.is_some());
    all.extend(info.and_then(|info| warnings::version_warning(&members, info.version)));
    let cluster_warnings = log.warnings.iter().filter(|warning| !warnings::is_local(warning));
    all.extend(cluster_warnings.map(|warning| warnings::log_warning_to_wire(warning, "")));
    let control = &shared.cluster_handle;
    all.extend(clock_warnings(&view, control.now(), control.clock_state(), &control.wrong_clocks()));
    all.extend(member_warnings);
    let mut warn = |kind, message| all.push(warnings::warning(kind, "", message));
    if view.shutdown().is_some() {
        warn(
            "ShutDown",
            "the cluster keeps its guests down, and failover is suspended; 'berth cluster start' ends that".into(),
        );
    }
    if !view.hosts.is_empty() && view.hosts.values().all(|host| host.liveness == Liveness::Lost) {
        warn("NoHostAlive", "no host sends heartbeats; 'berth health' lists all problems".into());
    }
    if let Some(message) = berth_control::cpu_baseline::poor_host_warning(&view) {
        warn("OldCpu", message);
    }
    berth_control::backups::withheld_pool_warnings(&view).for_each(|message| warn("PoolWithheld", message));
    if let Some(message) = berth_control::backups::unreported_hosts_warning(&view) {
        warn("HostNotReported", message);
    }
    for (host, machine) in &control.other_machines() {
        warn("OtherMachine", machine.describe(host));
    }
    Ok(v1::ClusterStatus {
        cluster: info.map_or_default(|info| info.id.to_string()),
        incarnation: info.map_or_default(|info| info.incarnation.0),
        revision: view.revision.0,
        cluster_version: info.map_or_default(|info| info.version),
        leader: log.leader.as_ref().map_or_default(|leader| leader.name.clone()),
        answered_by: shared.own_member.name.clone(),
        members,
        hosts: to_u32(view.hosts.len()),
        hosts_alive: to_u32(view.hosts.values().filter(|host| host.liveness == Liveness::Alive).count()),
        vms: to_u32(view.vms.len()),
        warnings: all,
    })
}

/// All members with their current status, as reported by themselves, and their warnings.
pub(in crate::grpc) async fn query_members(
    shared: &ServiceContext,
    log: &berth_raft::Status,
) -> (Vec<v1::Member>, Vec<v1::Warning>) {
    let mut members: Vec<v1::Member> = log.members.iter().map(|member| member_to_wire(log, member)).collect();
    let v1::GetOwnStatusResponse { member: own, warnings: mut member_warnings, .. } = own_status(shared);
    let own = own.unwrap_or_default();
    match members.iter_mut().find(|member| member.id == shared.own_member.id) {
        Some(member) => *member = own,
        None => members.push(own),
    }
    let addresses: Vec<&str> = members.iter().map(|member| member.api_address.as_str()).collect();
    shared.peers.retain_controllers(&addresses);
    let others = members.iter_mut().filter(|member| member.id != shared.own_member.id);
    let queries = join_all(others.map(|member| async {
        let answer = query_member(shared, &member.api_address).await;
        (member, answer)
    }));
    for (member, answer) in queries.await {
        if let Some(v1::GetOwnStatusResponse { member: Some(answer), warnings, .. }) = answer {
            merge_reported_status(member, answer);
            member_warnings.extend(warnings);
        }
    }
    (members, member_warnings)
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

async fn query_leader(
    shared: &ServiceContext,
    leader: &str,
    freshness: Consistency,
) -> Result<v1::ClusterStatus, Status> {
    let consistency = match freshness {
        Consistency::Linearizable => v1::Consistency::Linearizable,
        Consistency::Lease => v1::Consistency::Lease,
        Consistency::Stale => v1::Consistency::Stale,
    };
    let mut request = Request::new(v1::GetStatusRequest { consistency: consistency.into() });
    request.metadata_mut().insert(FORWARDED_HEADER, MetadataValue::from_static("1"));
    let mut client = ClusterServiceClient::new(shared.peers.controller_channel(leader));
    let query = async move { client.get_status(request).await.map(Response::into_inner) };
    tokio::time::timeout(LEADER_REQUEST_TIMEOUT, query)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("the leader did not respond in time")))
}

async fn query_member(shared: &ServiceContext, address: &str) -> Option<v1::GetOwnStatusResponse> {
    let mut client = PeerServiceClient::new(shared.peers.controller_channel(address));
    let queries = tokio::time::timeout(MEMBER_REQUEST_TIMEOUT, client.get_own_status(v1::GetOwnStatusRequest {})).await;
    queries.ok()?.ok().map(Response::into_inner)
}

/// Adds what a member reports about itself to what this one knows of it.
fn merge_reported_status(view: &mut v1::Member, answer: v1::Member) {
    if answer.id != view.id {
        // Another member answers at this address, for example a replacement.
        return;
    }
    view.reachable = true;
    view.term = answer.term;
    view.committed = answer.committed;
    view.applied = answer.applied;
    view.version = answer.version;
    // Release 0.1 does not report it, and supports version 1.
    view.newest_cluster_version = answer.newest_cluster_version.max(1);
    view.store_bytes = answer.store_bytes;
    view.store_limit_bytes = answer.store_limit_bytes;
    if !answer.trouble.is_empty() {
        view.trouble = answer.trouble;
        view.role = v1::MemberRole::Failed.into();
    }
}

/// What this member knows about itself.
pub(in crate::grpc) fn own_status(shared: &ServiceContext) -> v1::GetOwnStatusResponse {
    let log = shared.raft_handle.status();
    let listed = log.members.iter().find(|member| member.member.id == shared.own_member.id);
    let member = match listed {
        Some(member) => member_to_wire(&log, member),
        // It has joined and no other member has contacted it yet, or its log cannot be read.
        None => v1::Member {
            id: shared.own_member.id,
            name: shared.own_member.name.clone(),
            api_address: shared.own_member.api_addr.clone(),
            raft_address: shared.own_member.raft_addr.clone(),
            role: v1::MemberRole::Unspecified.into(),
            term: log.term,
            reachable: true,
            version: env!("CARGO_PKG_VERSION").into(),
            newest_cluster_version: Cluster::NEWEST_VERSION,
            domain: shared.own_member.failure_domain.clone(),
            ..v1::Member::default()
        },
    };
    let unavailable_reason = crate::health::unavailable_reason(&log.state).unwrap_or_default();
    let role = if unavailable_reason.is_empty() { member.role } else { v1::MemberRole::Failed.into() };
    let own_warnings = log.warnings.iter().filter(|warning| warnings::is_local(warning));
    let name = &shared.own_member.name;
    let expiring = shared.certificates.expiring(SystemTime::now()).into_iter().map(|expiry| expiry.into_warning(name));
    v1::GetOwnStatusResponse {
        member: Some(v1::Member {
            trouble: unavailable_reason,
            role,
            store_bytes: Some(log.log_bytes.saturating_add(log.snapshot_bytes)),
            store_limit_bytes: Some(shared.store_limit),
            ..member
        }),
        warnings: own_warnings.map(|warning| warnings::log_warning_to_wire(warning, name)).chain(expiring).collect(),
        sealing_key: shared.sealing_key.stored_key_id(),
    }
}

/// Status of a member, as far as this one knows it.
pub(super) fn member_to_wire(log: &berth_raft::Status, status: &MemberStatus) -> v1::Member {
    let MemberStatus {
        member,
        role,
        is_leader,
        replicated_index: replicated,
        silent_ms,
        replaces: _,
        has_lost_data: has_forgotten,
        snapshot_progress: receiving,
    } = status;
    let own = member.id == log.id;
    let is_leader_here = log.leader.as_ref().is_some_and(|leader| leader.id == log.id);
    let is = match (is_leader, role) {
        (true, _) => v1::MemberRole::Leader,
        (false, VotingRole::Learner) => v1::MemberRole::Learner,
        (false, VotingRole::Voter) => v1::MemberRole::Follower,
    };
    let is_responding = is_leader_here && silent_ms.is_some_and(|silent| silent < SILENT_AFTER_MS);
    let lag = replicated.filter(|_| is_leader_here).map(|at| log.last_log_index.unwrap_or_default().saturating_sub(at));
    let at = |index: Option<u64>| if own { index } else { *replicated }.unwrap_or_default();
    v1::Member {
        id: member.id,
        name: member.name.clone(),
        api_address: member.api_addr.clone(),
        raft_address: member.raft_addr.clone(),
        role: is.into(),
        term: if own || is_responding { log.term } else { 0 },
        committed: at(log.committed_index),
        applied: at(log.applied_index),
        reachable: own || is_responding,
        version: if own { env!("CARGO_PKG_VERSION").into() } else { String::new() },
        trouble: if *has_forgotten { "lost data that it had acknowledged".into() } else { String::new() },
        domain: member.failure_domain.clone(),
        voter: *role == VotingRole::Voter,
        lag,
        silent_ms: silent_ms.filter(|_| is_leader_here && !own),
        store_bytes: None,
        store_limit_bytes: None,
        newest_cluster_version: if own { Cluster::NEWEST_VERSION } else { 0 },
        snapshot: receiving.map(|berth_raft::TransferProgress { bytes, total_bytes: of }| v1::SnapshotProgress {
            sent_bytes: bytes,
            total_bytes: of,
        }),
    }
}
