//! Carries the open connections of a load balancer to its next host.
//!
//! Its inner address and MAC address move with it, so the same translations lead to the same endpoints there.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::netlink::{Flow, Netlink, Tuple, add_flows, end_inner_halves, list_flows};

/// So many are copied within a second. Of more, those that would expire last are carried.
const MAX_CONNECTIONS: usize = 50_000;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BalancedConnection {
    is_tcp: bool,
    client: SocketAddr,
    port: u16,
    endpoint: SocketAddr,
    /// What the endpoint sees instead of the client.
    proxy: SocketAddr,
    timeout_seconds: u32,
}

pub fn export(address: IpAddr) -> io::Result<Vec<BalancedConnection>> {
    let mut connections = Vec::new();
    list_flows(|Flow { is_tcp, original, reply, timeout_seconds, zone, is_answered: _ }| {
        if original.destination.ip() == address && reply.source != original.destination && zone == 0 {
            let (client, port) = (original.source, original.destination.port());
            connections.push(BalancedConnection {
                is_tcp,
                client,
                port,
                endpoint: reply.source,
                proxy: reply.destination,
                timeout_seconds,
            });
        }
    })?;
    connections.sort_by_key(|connection| Reverse(connection.timeout_seconds));
    connections.truncate(MAX_CONNECTIONS);
    Ok(connections)
}

/// The filter lets an established connection pass, so another host must not invent one that leaves `subnet` or reaches this host.
pub fn import(address: IpAddr, subnet: IpNet, connections: Vec<BalancedConnection>) -> io::Result<()> {
    let own: BTreeSet<IpAddr> = Netlink::open()?.addresses()?.into_iter().map(|found| found.address).collect();
    let to_flow = |BalancedConnection { is_tcp, client, port, endpoint, proxy, timeout_seconds }| {
        let is_acceptable = subnet.contains(&endpoint.ip())
            && (proxy.ip() == client.ip() || subnet.contains(&proxy.ip()))
            && client.is_ipv4() == address.is_ipv4()
            && [client, endpoint, proxy].iter().all(|end| !own.contains(&end.ip()));
        let original = Tuple { source: client, destination: SocketAddr::new(address, port) };
        let reply = Tuple { source: endpoint, destination: proxy };
        is_acceptable.then_some(Flow { is_tcp, original, reply, is_answered: true, timeout_seconds, zone: 0 })
    };
    let flows: Vec<Flow> = connections.into_iter().take(MAX_CONNECTIONS).filter_map(to_flow).collect();
    // The filter of an endpoint on this host knows the inner half already, and the kernel allows no two with the same reply.
    end_inner_halves(&flows)?;
    add_flows(flows.into_iter()).map(drop)
}
