//! The shutdown of the whole cluster. The leader stops the guests; the called controller tells the machines to go off.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::ceph::CephStage;
use berth_model::host::Liveness;
use berth_model::{Millis, Timestamp};
use berth_proto::v1;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use berth_state::Cluster;
use tokio::task::JoinSet;
use tonic::{Request, Status};

use super::reject_preconditions;
use crate::grpc::{ServiceContext, caller, error};
use crate::host_control;

pub(super) async fn begin(
    context: &ServiceContext,
    request: Request<v1::BeginShutdownRequest>,
) -> Result<v1::ShutdownAnswer, Status> {
    let (caller, id, request) = caller::parse_write_request("BeginShutdown", request)?;
    reject_preconditions(request.write.as_ref())?;
    let done = context
        .cluster_handle
        .begin_shutdown(&caller, Millis(request.within_ms), request.is_for_guests_only)
        .await
        .map_err(error::status)?;
    Ok(describe(&done.view, context.cluster_handle.now(), id))
}

pub(super) async fn get(
    context: &ServiceContext,
    request: Request<v1::GetShutdownRequest>,
) -> Result<v1::ShutdownAnswer, Status> {
    let (reader, _) = caller::parse_read_request(context, request).await?;
    let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
    Ok(describe(view, context.cluster_handle.now(), String::new()))
}

pub(super) async fn end(
    context: &ServiceContext,
    request: Request<v1::EndShutdownRequest>,
) -> Result<v1::ShutdownAnswer, Status> {
    let (caller, id, request) = caller::parse_write_request("EndShutdown", request)?;
    reject_preconditions(request.write.as_ref())?;
    let done = context.cluster_handle.end_shutdown(&caller).await.map_err(error::status)?;
    Ok(describe(&done.view, context.cluster_handle.now(), id))
}

fn describe(view: &Cluster, now: Timestamp, request_id: String) -> v1::ShutdownAnswer {
    let answer = v1::ShutdownAnswer { revision: view.revision.0, request_id, ..Default::default() };
    let Some(shutdown) = view.shutdown() else { return answer };
    let health = view.ceph.as_ref().filter(|ceph| ceph.stage > CephStage::Checking).map(|ceph| &ceph.health);
    let lacks_flag = health.is_some_and(|health| !health.findings.iter().any(|finding| finding.contains("noout")));
    let mut hosts = view.vms_against_shutdown().filter_map(|vm| view.hosts.get(&vm.assignment.as_ref()?.host));
    let waits_for = if let Some(silent) = hosts.find(|host| host.liveness != Liveness::Alive) {
        &format!("host {} is silent", silent.meta.name)
    } else if lacks_flag {
        "Ceph has not set the flag noout"
    } else if view.hosts.values().any(|host| berth_control::failover::hosts::may_be_armed(view, host)) {
        "keepers are still armed"
    } else {
        ""
    };
    v1::ShutdownAnswer {
        is_active: true,
        left_ms: shutdown.deadline.since(now).0,
        running_vms: view.vms_against_shutdown().count().try_into().unwrap_or(u32::MAX),
        waits_for: waits_for.into(),
        ..answer
    }
}

pub(super) async fn power_off(
    context: &ServiceContext,
    request: Request<v1::PowerOffClusterRequest>,
) -> Result<v1::PowerOffClusterAnswer, Status> {
    let (caller, _, request) = caller::parse_write_request("PowerOffCluster", request)?;
    reject_preconditions(request.write.as_ref())?;
    context.cluster_handle.note_power_off(&caller).await.map_err(error::status)?;
    // A repeated request succeeds with its first answer, also when the guests run again by now.
    let view = context.cluster_handle.applied_state();
    if view.shutdown().is_none_or(|shutdown| shutdown.powered_off_at.is_none()) {
        let reason = "the shutdown has ended".into();
        return Err(error::status(berth_state::Rejection::FailoverRefused { reason }.into()));
    }
    // All at once, because this machine is one of them.
    let mut calls = JoinSet::new();
    for host in view.hosts.values() {
        let (peers, host) = (context.hosts.peers.clone(), Arc::clone(host));
        calls.spawn(async move { (format!("host/{}", host.meta.name), host_control::power_off(&peers, &host).await) });
    }
    for member in context.raft_handle.status().members.into_iter().map(|found| found.member) {
        let mut peer = PeerServiceClient::new(context.hosts.peers.controller_channel(&member.api_addr));
        calls.spawn(async move {
            let result = host_control::answer(peer.power_off(v1::MachinePowerOff {})).await;
            (format!("controller/{}", member.name), result.map(drop))
        });
    }
    let mut machines = BTreeMap::new();
    for (machine, result) in calls.join_all().await {
        machines.insert(machine, result.err().map_or_default(|failure| failure.to_string()));
    }
    Ok(v1::PowerOffClusterAnswer { machines })
}
