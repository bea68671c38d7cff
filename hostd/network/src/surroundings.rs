//! The addresses around this host that it needs, and what it refuses to do because of them.
//!
//! The controllers cannot help a host that has lost its way to them, so the host decides alone (invariant: Hosts keep
//! their way to the controllers). It refuses only what cannot work: guests that run in spite of an overlap
//! keep their network.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use berth_model::ClusterId;
use berth_model::network::{AddressRole, NeededAddress, NetworkSpec};
use ipnet::IpNet;

use crate::dns::is_forbidden_server;
use crate::netlink::{LinkAddress, Netlink, Route};
use crate::plan::alias_of;
use crate::upstream::parse_resolv_conf;

/// The second has the real servers if the first names the stub of systemd-resolved.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The IP addresses that each `address:port` of a controller is known to have.
pub(crate) type Controllers = BTreeMap<String, Vec<IpAddr>>;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Surroundings {
    /// Each with the prefix length of the route that leads to it, apart from the routes to guests.
    needed: BTreeMap<NeededAddress, u8>,
    /// Whether the way to a controller begins with a DNS query.
    needs_resolvers: bool,
}

impl Surroundings {
    pub(crate) fn read(cluster: ClusterId, controllers: &Controllers) -> io::Result<Self> {
        let mut netlink = Netlink::open()?;
        let mut links = netlink.links()?;
        links.retain(|link| alias_of(link, cluster).is_none());
        // The idle bridges of Docker and libvirt have addresses too, but no carrier.
        let connected: BTreeSet<u32> = links.iter().filter(|link| link.has_carrier).map(|link| link.index).collect();
        let (mut addresses, mut routes) = (netlink.addresses()?, netlink.routes()?);
        addresses.retain(|own| connected.contains(&own.link));
        routes.retain(|route| links.iter().any(|link| link.index == route.link));
        let files = RESOLVER_FILES.map(|path| std::fs::read_to_string(path).unwrap_or_default());
        Ok(Self::new(controllers, &addresses, &routes, &parse_resolv_conf(&files.join("\n"))))
    }

    fn new(controllers: &Controllers, addresses: &[LinkAddress], routes: &[Route], resolvers: &[IpAddr]) -> Self {
        let mut found = BTreeSet::new();
        let mut add = |role, address| {
            if !is_forbidden_server(address) {
                found.insert(NeededAddress { role, address });
            }
        };
        for address in controllers.values().flatten() {
            add(AddressRole::Controller, *address);
        }
        for address in routes.iter().filter_map(|route| route.router) {
            add(AddressRole::Router, address);
        }
        for address in resolvers {
            add(AddressRole::Resolver, *address);
        }
        for own in addresses {
            add(AddressRole::Host, own.address);
            // In a subnet of two addresses, both are for machines.
            let subnet = IpNet::new(own.address, own.prefix).ok();
            let Some(subnet) = subnet.filter(|subnet| subnet.prefix_len() + 1 < subnet.max_prefix_len()) else {
                continue;
            };
            add(AddressRole::Subnet, subnet.network());
            if own.address.is_ipv4() {
                add(AddressRole::Broadcast, subnet.broadcast());
            }
        }
        let with_prefix = |needed: NeededAddress| {
            let matching_routes = routes.iter().filter(|route| route.destination.contains(&needed.address));
            (needed, matching_routes.map(|route| route.destination.prefix_len()).max().unwrap_or_default())
        };
        let needs_resolvers = controllers.keys().any(|address| address.parse::<SocketAddr>().is_err());
        Self { needed: found.into_iter().map(with_prefix).collect(), needs_resolvers }
    }

    /// The addresses that this host needs to reach, sorted.
    pub(crate) fn needed_addresses(&self) -> Vec<NeededAddress> {
        self.needed.keys().copied().collect()
    }

    /// The address on the way to a controller that this host would no longer reach as the gateway of a network.
    pub(crate) fn cut_off_by(&self, spec: &NetworkSpec) -> Option<NeededAddress> {
        if !spec.is_overlay() {
            return None;
        }
        let gateways: [IpAddr; 2] = [spec.gateway_v4().into(), spec.gateway_v6().into()];
        let is_taken_over = |address: IpAddr, present_prefix: u8| {
            let subnet = if address.is_ipv4() { IpNet::V4(spec.v4) } else { IpNet::V6(spec.v6) };
            gateways.contains(&address) || (subnet.contains(&address) && subnet.prefix_len() >= present_prefix)
        };
        let mut on_the_way = self.needed.iter().filter(|(needed, _)| match needed.role {
            AddressRole::Controller | AddressRole::Router => true,
            AddressRole::Resolver => self.needs_resolvers,
            AddressRole::Host | AddressRole::Subnet | AddressRole::Broadcast => false,
        });
        on_the_way.find(|(needed, prefix)| is_taken_over(needed.address, **prefix)).map(|(needed, _)| *needed)
    }

    /// Why this host must not announce an address. A DNS server may well be a load balancer.
    pub(crate) fn conflict_with(&self, address: IpAddr) -> Option<NeededAddress> {
        let matters = |needed: &NeededAddress| needed.role != AddressRole::Resolver || self.needs_resolvers;
        self.needed.keys().copied().filter(matters).find(|needed| needed.address == address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network;

    /// A host at 10.1.2.5/24 with the router 10.1.2.1, the DNS server 10.3.0.53, and a controller at 10.2.0.9.
    fn surroundings(controller: &str) -> Surroundings {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let route = |destination: &str, router| Route { destination: destination.parse().unwrap(), link: 2, router };
        Surroundings::new(
            &[(controller.to_owned(), vec![ip("10.2.0.9")])].into(),
            &[LinkAddress { link: 2, address: ip("10.1.2.5"), prefix: 24 }],
            &[route("0.0.0.0/0", Some(ip("10.1.2.1"))), route("10.1.2.0/24", None)],
            &[ip("127.0.0.53"), ip("10.3.0.53")],
        )
    }

    #[test]
    fn network_is_refused_only_if_it_takes_a_needed_route() {
        let role = |controller, subnet: &str| {
            let spec = NetworkSpec { v4: subnet.parse().unwrap(), ..network(1).spec };
            surroundings(controller).cut_off_by(&spec).map(|needed| needed.role)
        };
        assert_eq!(role("10.2.0.9:7440", "10.2.0.0/16"), Some(AddressRole::Controller));
        assert_eq!(role("10.2.0.9:7440", "10.1.2.0/29"), Some(AddressRole::Router));
        assert_eq!(role("10.2.0.9:7440", "10.1.0.0/16"), None, "the route to the host's own subnet is more specific");
        assert_eq!(role("10.2.0.9:7440", "10.3.0.0/16"), None);
        assert_eq!(role("c1.example:7440", "10.3.0.0/16"), Some(AddressRole::Resolver));
    }

    #[test]
    fn needed_and_unusable_addresses_are_not_announced() {
        let is_refused =
            |address: &str| surroundings("10.2.0.9:7440").conflict_with(address.parse().unwrap()).is_some();
        assert_eq!(["10.2.0.9", "10.1.2.0", "10.1.2.1", "10.1.2.5", "10.1.2.255"].map(is_refused), [true; 5]);
        assert_eq!(["10.1.2.6", "10.3.0.53"].map(is_refused), [false; 2]);
    }
}
