//! The members of a guest cluster's etcd, through the JSON form of its API.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use berth_control::guest_cluster::EtcdMember;
use berth_model::VmUid;
use serde_json::{Value, json};

use super::Call;
use super::client::{Client, Server, items, text};
use crate::environment::now;

const SERVER: Server = Server { title: "etcd", name: "localhost", port: 2379 };
/// A member on a dead host must not use up the time of the whole survey.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
/// More than a control plane can have, even while all its nodes are replaced.
const MAX_MEMBERS: usize = 32;

pub(super) async fn members(call: &Call<'_>, server: VmUid) -> Result<Vec<EtcdMember>, String> {
    let mut client = connect(call, server).await?;
    let mut members = list(&mut client).await?;
    let own = health(&mut client).await?;
    let others = call.cluster.nodes.iter().filter(|node| {
        node.vm != server && node.is_control_plane() && members.iter().any(|member| member.name == node.name.as_str())
    });
    let ask = |vm| call.within(HEALTH_TIMEOUT, async move { health(&mut connect(call, vm).await?).await });
    let asking: Vec<_> = others.map(|node| ask(node.vm)).collect();
    let answers = futures::future::join_all(asking).await;
    for member in &mut members {
        member.is_healthy = own == Some(member.id) || answers.contains(&Ok(Some(member.id)));
    }
    Ok(members)
}

pub(super) async fn remove_member(call: &Call<'_>, server: VmUid, id: u64) -> Result<(), String> {
    let mut client = connect(call, server).await?;
    if list(&mut client).await?.iter().any(|member| member.id == id) {
        client.post("/v3/cluster/member/remove", &json!({"ID": id.to_string()})).await?.success()?;
    }
    Ok(())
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

/// The ID of the member that answers, if it knows a leader and has no alarm, such as a full database.
async fn health(client: &mut Client) -> Result<Option<u64>, String> {
    let status = client.post("/v3/maintenance/status", &json!({})).await?.success()?;
    let is_healthy = number(&status["leader"]).is_some_and(|leader| leader != 0) && items(&status["errors"]).is_empty();
    Ok(number(&status["header"]["member_id"]).filter(|_| is_healthy))
}

/// Numbers of 64 bits are strings in JSON.
fn number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

fn address_of(url: &str) -> Option<IpAddr> {
    Some(url.split_once("://")?.1.parse::<SocketAddr>().ok()?.ip())
}
