//! Finds out who has an address that the cluster calls "in use".
//!
//! The rejection cannot name the holder, because that may be in a project which the user must not see. Lists contain only
//! what the user may read.

use std::net::IpAddr;

use berth_proto::v1::NetworkObjectKind;

use super::read;
use crate::commands::{Session, vm};
use crate::failure::Failure;

/// Adds the holder to a rejection of this kind. Other answers stay as they are.
pub(in crate::commands) async fn explain<T>(
    session: &mut Session<'_>,
    answer: Result<T, Failure>,
) -> Result<T, Failure> {
    let Err(failure) = answer else { return answer };
    let message = failure.to_string();
    let is_in_use = failure.code_text() == Some("BE-2044") && message.ends_with(" is in use");
    let Some(address) = message.split(' ').find_map(|word| word.parse::<IpAddr>().ok()).filter(|_| is_in_use) else {
        return Err(failure);
    };
    // An address in a network is rejected together with its twin; one from a pool has none.
    let holder = if message.contains(" twin ") {
        find_in_networks(session, &address.to_string()).await
    } else {
        find_in_pools(session, &address.to_string()).await
    };
    Err(match holder {
        Some(holder) => failure.with_message(format!("{message}: {holder} has it")),
        None => failure,
    })
}

async fn find_in_pools(session: &mut Session<'_>, address: &str) -> Option<String> {
    for kind in [NetworkObjectKind::LoadBalancer, NetworkObjectKind::ExternalAddress] {
        let (objects, _) = read::fetch(session, kind, "").await.ok()?;
        if let Some(holder) = objects.iter().find(|object| object.status.address == address) {
            let (noun, _) = read::words(kind);
            return Some(format!("{noun} {}/{}", holder.metadata.project, holder.metadata.name));
        }
    }
    None
}

async fn find_in_networks(session: &mut Session<'_>, address: &str) -> Option<String> {
    let project = session.global.project.clone();
    let (vms, _) = vm::list::fetch(session, project.clone(), String::new()).await.ok()?;
    if let Some(holder) = vms.iter().find(|vm| vm.status.addresses.iter().any(|own| own.address == address)) {
        return Some(format!("VM {}", holder.metadata.name));
    }
    let (balancers, _) = read::fetch(session, NetworkObjectKind::LoadBalancer, &project).await.ok()?;
    let holder = balancers.iter().find(|balancer| balancer.status.inner_address == address)?;
    Some(format!("load balancer {}", holder.metadata.name))
}
