//! Chooses and checks the subnets, resolvers and API address of a guest cluster.
//!
//! A node sends everything in the subnets of pods and services to its own cluster. Whatever else has such an address is out of its
//! reach without any error, so each collision is refused here.

use std::net::{IpAddr, Ipv4Addr};

use berth_model::guest_cluster::{
    AddonFile, CLUSTER_NAME_LABEL, GuestCluster, GuestClusterSpec, GuestNetworking, PodNetwork,
};
use berth_model::network::{AddressRange, AddressRequest, NetworkObjectKind, invalid_v4_reason, reserved_range_reason};
use berth_model::vm::GuestDns;
use berth_model::{Meta, Name};
use berth_state::{Body, Cluster, apply};
use ipnet::{IpNet, Ipv4Net};

use super::fields::{parse_name, truncated};
use super::guest_cluster::{Surroundings, invalid, unchangeable};
use super::guest_cluster_request::GuestClusterRequest;
use super::{CreateNetwork, create_network, keep_needed_addresses, network};
use crate::error::Error;
use crate::network::NeededAddresses;

/// Defaults are the first free /16 of these. They are apart from the subnets that networks get.
const POD_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 112, 0, 0), 12);
const SERVICE_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 96, 0, 0), 12);
/// For clusters whose hosts use all of 10.0.0.0/8.
const SPARE_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 24, 0, 0), 13);

fn collision(field: &str, problem: impl std::fmt::Display) -> Error {
    Error::invalid("BE-1081", format!("{field}: {problem}"))
}

fn parse_subnet(field: &str, text: &str) -> Result<Option<Ipv4Net>, Error> {
    let problem =
        || invalid(field, format!("{:?} is not an IPv4 subnet", truncated(text))).hint("write it like 10.96.0.0/16");
    (!text.is_empty()).then(|| text.parse().map_err(|_| problem())).transpose()
}

fn pod_network(request: &GuestClusterRequest) -> PodNetwork {
    if request.addons.iter().any(|(name, _)| name == AddonFile::CNI) { PodNetwork::Own } else { PodNetwork::Routed }
}

/// Returns the settings, the command that creates the network, and the pool of the API's address.
pub(super) fn choose(
    view: &Cluster,
    meta: &Meta,
    request: &GuestClusterRequest,
    around: Surroundings<'_>,
) -> Result<(GuestNetworking, Body, Name), Error> {
    let network = CreateNetwork {
        project: meta.project.to_string(),
        name: meta.name.to_string(),
        labels: [(CLUSTER_NAME_LABEL.to_owned(), meta.name.to_string())].into(),
        ipv4_subnet: parse_subnet("node_subnet", &request.node_subnet)?.map_or_default(|subnet| subnet.to_string()),
        ..CreateNetwork::default()
    };
    let mut network =
        keep_needed_addresses(view, around.controllers, create_network(view, &network, (around.random)())?)?;
    let Body::CreateNetwork { network: new } = &mut network else {
        unreachable!("admission of a network returns this command")
    };
    let node_subnet = apply::preview_network(view, new)?.spec.v4;
    // Apply could choose another.
    new.v4 = Some(node_subnet);

    if request.api_address.is_some_and(|address| address.is_ipv6()) {
        return Err(invalid("api_address", "guest clusters use IPv4"));
    }
    let pool =
        (!request.address_pool.is_empty()).then(|| parse_name("address_pool", &request.address_pool)).transpose()?;
    let wanted = AddressRequest { pool, address: request.api_address, is_ipv6: false };
    let assigned = apply::preview_address(view, &meta.project, &wanted).map_err(|rejection| {
        let error = Error::from(rejection);
        Error { message: format!("the API of the guest cluster gets no address: {}", error.message), ..error }
            .hint("'berth address pool list' shows the pools; 'berth address pool create' and 'update' add addresses")
    })?;
    let IpAddr::V4(api_address) = assigned.address else {
        return Err(invalid("api_address", "guest clusters use IPv4"));
    };

    let needed = NeededAddresses::all(view, around.controllers);
    let mut own = vec![("the subnet of the nodes", node_subnet)];
    let mut subnet = |field: &str, title, text: &str, range: Ipv4Net, lengths: std::ops::RangeInclusive<u8>| {
        let problem = |subnet: Ipv4Net| find_collision(view, &needed, &own, subnet);
        let subnet = match parse_subnet(field, text)? {
            Some(subnet) if subnet != subnet.trunc() => {
                return Err(invalid(field, invalid_v4_reason(&subnet).unwrap_or_default()));
            }
            Some(subnet) if !lengths.contains(&subnet.prefix_len()) => {
                return Err(invalid(field, format!("{subnet} is not from /{} to /{}", lengths.start(), lengths.end())));
            }
            Some(subnet) => match problem(subnet) {
                Some(problem) => {
                    return Err(collision(field, format!("{subnet} cannot be used: {problem}"))
                        .hint("choose another subnet, or omit it to get a free one"));
                }
                None => subnet,
            },
            None => {
                let has_resolver =
                    |subnet: Ipv4Net| request.dns_servers.iter().any(|server| IpNet::V4(subnet).contains(server));
                let mut candidates = [range, SPARE_RANGE].into_iter().flat_map(|range| range.subnets(16)).flatten();
                candidates.find(|subnet| problem(*subnet).is_none() && !has_resolver(*subnet)).ok_or_else(|| {
                    collision(field, format!("no /16 in {range} or {SPARE_RANGE} is free"))
                        .hint("choose a subnet yourself")
                })?
            }
        };
        own.push((title, subnet));
        Ok(subnet)
    };
    let pod_subnet = subnet("pod_subnet", "the subnet of the pods", &request.pod_subnet, POD_RANGE, 8..=23)?;
    // The API server accepts no larger one.
    let service_subnet =
        subnet("service_subnet", "the subnet of the services", &request.service_subnet, SERVICE_RANGE, 12..=27)?;
    check_resolvers(view, &request.dns_servers, &own, node_subnet)?;
    let (pod_network, dns_servers) = (pod_network(request), request.dns_servers.clone());
    Ok((
        GuestNetworking { node_subnet, pod_subnet, service_subnet, pod_network, dns_servers, api_address },
        network,
        assigned.pool,
    ))
}

fn find_collision(
    view: &Cluster,
    needed: &NeededAddresses<'_>,
    own: &[(&str, Ipv4Net)],
    subnet: Ipv4Net,
) -> Option<String> {
    let range = AddressRange::from(IpNet::V4(subnet));
    let overlaps = |other: IpNet| range.overlaps(other.into());
    let pool = || view.address_pools().find(|(_, pool)| pool.ranges.iter().any(|other| other.overlaps(range)));
    reserved_range_reason(range)
        .or_else(|| {
            own.iter()
                .find(|(_, other)| overlaps((*other).into()))
                .map(|(title, other)| format!("it overlaps {title}, {other}"))
        })
        .or_else(|| {
            view.reserved_subnets
                .iter()
                .find(|other| overlaps(**other))
                .map(|other| format!("it overlaps the management subnet {other}"))
        })
        .or_else(|| pool().map(|(name, _)| format!("it overlaps the address pool {name:?}")))
        .or_else(|| needed.find_in(range).map(|found| format!("it contains {found}")))
}

fn check_resolvers(
    view: &Cluster,
    servers: &[IpAddr],
    own: &[(&str, Ipv4Net)],
    node_subnet: Ipv4Net,
) -> Result<(), Error> {
    network::check_guest_dns(&GuestDns { servers: servers.to_vec(), ..GuestDns::default() })?;
    let gateway = node_subnet.hosts().next().map(IpAddr::V4);
    for (at, server) in servers.iter().enumerate().filter(|(_, server)| Some(**server) != gateway) {
        let inner = own.iter().find(|(_, subnet)| IpNet::V4(*subnet).contains(server));
        let management = || view.reserved_subnets.iter().find(|subnet| subnet.contains(server));
        let is_in_overlay = view.networks.values().map(|network| &network.spec).any(|spec| {
            spec.is_overlay() && [IpNet::V4(spec.v4), IpNet::V6(spec.v6)].iter().any(|subnet| subnet.contains(server))
        });
        let problem = inner
            .map(|(title, subnet)| format!("it is in {title}, {subnet}"))
            .or_else(|| management().map(|subnet| format!("it is in the management subnet {subnet}")))
            .or_else(|| {
                is_in_overlay.then(|| "it is in another network, and hosts do not route between networks".into())
            })
            .or_else(|| reserved_range_reason((*server).into()));
        if let Some(problem) = problem {
            return Err(collision(&format!("dns_servers[{at}]"), format!("nodes cannot reach {server}: {problem}"))
                .hint("name a resolver outside of the cluster, or none to use the gateway of its network"));
        }
    }
    Ok(())
}

/// An upgrade needs room for one more node.
pub(super) fn check_capacity(spec: &GuestClusterSpec) -> Result<(), Error> {
    let GuestNetworking { node_subnet, pod_subnet, .. } = spec.networking;
    let prefixes = 1_u32 << GuestNetworking::POD_PREFIX_LENGTH.saturating_sub(pod_subnet.prefix_len());
    // Without network, gateway, broadcast and the load balancer.
    let addresses = (1_u32 << (32 - node_subnet.prefix_len())).saturating_sub(4);
    for (field, subnet, room) in [("pod_subnet", pod_subnet, prefixes), ("node_subnet", node_subnet, addresses)] {
        if spec.node_count() >= room {
            let (count, max) = (spec.node_count(), room.saturating_sub(1));
            return Err(invalid(
                field,
                format!("{subnet} has addresses for {max} nodes and a replacement, not for {count}"),
            )
            .hint("ask for fewer nodes, or create the guest cluster with a larger subnet"));
        }
    }
    Ok(())
}

pub(super) fn check_unchanged(
    view: &Cluster,
    cluster: &GuestCluster,
    request: &GuestClusterRequest,
) -> Result<(), Error> {
    let GuestNetworking { node_subnet, pod_subnet, service_subnet, pod_network: current, dns_servers, api_address } =
        &cluster.spec.networking;
    let differs = |field, text, current: &Ipv4Net| {
        Ok::<_, Error>((field, parse_subnet(field, text)?.is_some_and(|subnet| subnet != *current)))
    };
    let balancer =
        view.network_object(NetworkObjectKind::LoadBalancer, &cluster.meta.project, &cluster.balancer_name());
    let pool = balancer.and_then(|balancer| balancer.pool()).map_or("", Name::as_str);
    let fields = [
        differs("node_subnet", &request.node_subnet, node_subnet)?,
        differs("pod_subnet", &request.pod_subnet, pod_subnet)?,
        differs("service_subnet", &request.service_subnet, service_subnet)?,
        ("dns_servers", !request.dns_servers.is_empty() && request.dns_servers != *dns_servers),
        ("api_address", request.api_address.is_some_and(|address| address != *api_address)),
        ("address_pool", !["", pool].contains(&request.address_pool.as_str())),
    ];
    if pod_network(request) != *current {
        return Err(invalid("addons", "the one named cni can be changed, but neither added nor removed")
            .hint("to route pods in the other way, create another guest cluster"));
    }
    fields.into_iter().find(|(_, differs)| *differs).map_or(Ok(()), |(field, _)| Err(unchangeable(field)))
}
