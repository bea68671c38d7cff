//! The members of a guest cluster's etcd, through the JSON form of its API.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use berth_control::guest_cluster::EtcdMember;
use berth_model::VmUid;
use berth_model::guest_cluster::{NodeStage, parse_version};
use serde_json::{Value, json};

use super::Call;
use super::client::{Client, Messages, Server, items, text};
use crate::environment::now;

const SERVER: Server = Server { title: "etcd", name: "localhost", port: 2379 };
/// A member on a dead host must not use up the time of the whole survey.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
/// More than a control plane can have, even while all its nodes are replaced.
const MAX_MEMBERS: usize = 32;

/// What a member says about itself.
#[derive(Clone, Copy)]
struct Status {
    id: u64,
    /// Whether it knows a leader and has no alarm, such as a full database.
    is_healthy: bool,
    leader: Option<u64>,
    version: Option<[u32; 3]>,
}

/// Also returns the lowest version among them.
pub(super) async fn members(call: &Call<'_>, server: VmUid) -> Result<(Vec<EtcdMember>, Option<[u32; 3]>), String> {
    let mut client = connect(call, server).await?;
    let mut members = list(&mut client).await?;
    let own = status(&mut client).await?;
    let others = call.cluster.nodes.iter().filter(|node| {
        node.vm != server && node.is_control_plane() && members.iter().any(|member| member.name == node.name.as_str())
    });
    let ask = |vm| call.within(HEALTH_TIMEOUT, async move { status(&mut connect(call, vm).await?).await });
    let asking: Vec<_> = others.map(|node| ask(node.vm)).collect();
    let answers: Vec<_> = futures::future::join_all(asking).await.into_iter().flatten().chain([own]).collect();
    for member in &mut members {
        member.is_healthy = answers.iter().any(|status| status.id == member.id && status.is_healthy);
    }
    Ok((members, answers.iter().filter_map(|status| status.version).min()))
}

pub(super) async fn remove_member(call: &Call<'_>, server: VmUid, id: u64) -> Result<(), String> {
    let mut client = connect(call, server).await?;
    let members = list(&mut client).await?;
    let Some(member) = members.iter().find(|member| member.id == id) else { return Ok(()) };
    if status(&mut client).await?.leader == Some(id) {
        // Without it, the others elect a leader after some seconds, so a failure must not keep the member.
        if let Err(reason) = call.within(HEALTH_TIMEOUT, hand_over(call, member, &members)).await {
            tracing::warn!(
                "etcd of guest cluster {} loses its leader {}: {reason}",
                call.cluster.meta.name,
                member.name
            );
        }
    }
    client.post("/v3/cluster/member/remove", &json!({"ID": id.to_string()})).await?.success().map(drop)
}

/// Makes the newest node the leader, which will stay longest. Only the leader itself takes this request.
async fn hand_over(call: &Call<'_>, leader: &EtcdMember, members: &[EtcdMember]) -> Result<(), String> {
    let nodes = &call.cluster.nodes;
    let vm = nodes.iter().find(|node| node.name.as_str() == leader.name).ok_or("it is no node")?.vm;
    let mut staying = nodes.iter().rev().filter(|node| node.stage == NodeStage::Joined && node.is_ready);
    let successor = staying.find_map(|node| members.iter().find(|member| member.name == node.name.as_str()));
    let request = json!({"targetID": successor.ok_or("no other member works")?.id.to_string()});
    connect(call, vm).await?.post("/v3/maintenance/transfer-leadership", &request).await?.success().map(drop)
}

/// The database of one member, with every write that was acknowledged before this call.
pub(super) async fn snapshot(call: &Call<'_>, server: VmUid) -> Result<Messages, String> {
    let mut client = connect(call, server).await?;
    // It returns when this member has applied all that a majority has.
    list(&mut client).await?;
    client.post_for_stream("/v3/maintenance/snapshot").await
}

async fn connect(call: &Call<'_>, vm: VmUid) -> Result<Client, String> {
    Client::connect(call.infrastructure, vm, SERVER, call.keys.etcd_client(now())?).await
}

async fn list(client: &mut Client) -> Result<Vec<EtcdMember>, String> {
    let answer = client.post("/v3/cluster/member/list", &json!({"linearizable": true})).await?.success()?;
    let member = |member: &Value| {
        Some(EtcdMember {
            id: number(&member["ID"])?,
            name: text(&member["name"]),
            address: member["peerURLs"][0].as_str().and_then(address_of),
            is_learner: member["isLearner"] == true,
            is_healthy: false,
        })
    };
    let members: Option<Vec<_>> = items(&answer["members"]).iter().map(member).collect();
    let members = members.filter(|members| (1..=MAX_MEMBERS).contains(&members.len()));
    members.ok_or_else(|| "etcd sends an invalid list of its members".into())
}

async fn status(client: &mut Client) -> Result<Status, String> {
    let status = client.post("/v3/maintenance/status", &json!({})).await?.success()?;
    let leader = number(&status["leader"]).filter(|leader| *leader != 0);
    Ok(Status {
        id: number(&status["header"]["member_id"]).ok_or("etcd sends an invalid status")?,
        is_healthy: leader.is_some() && items(&status["errors"]).is_empty(),
        leader,
        version: parse_version(&format!("v{}", text(&status["version"]))),
    })
}

/// Numbers of 64 bits are strings in JSON.
fn number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

fn address_of(url: &str) -> Option<IpAddr> {
    Some(url.split_once("://")?.1.parse::<SocketAddr>().ok()?.ip())
}
