//! Reads the kernel's routes.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteNextHopAttribute, RouteType};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::Netlink;

/// One next hop of a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Route {
    pub(crate) destination: IpNet,
    pub(crate) link: u32,
    /// None if the destination is on the link, or is this host.
    pub(crate) router: Option<IpAddr>,
}

impl Netlink {
    /// The routes of all tables that lead to a machine.
    pub(crate) fn routes(&mut self) -> io::Result<Vec<Route>> {
        let mut routes = Vec::new();
        for answer in self.send_request(RouteNetlinkMessage::GetRoute(RouteMessage::default()), NLM_F_DUMP)? {
            let RouteNetlinkMessage::NewRoute(message) = answer else { continue };
            let Some(destination) = destination_of(&message) else { continue };
            let route = |link, router| Route { destination, link, router };
            for attribute in &message.attributes {
                match attribute {
                    RouteAttribute::Oif(link) => routes.push(route(*link, router_in(&message.attributes))),
                    RouteAttribute::MultiPath(hops) => {
                        routes
                            .extend(hops.iter().map(|hop| route(hop.interface_index, router_of_hop(&hop.attributes))));
                    }
                    _ => {}
                }
            }
        }
        Ok(routes)
    }
}

fn destination_of(message: &RouteMessage) -> Option<IpNet> {
    let everything: IpAddr = match (message.header.kind, message.header.address_family) {
        (RouteType::Unicast | RouteType::Local, AddressFamily::Inet) => Ipv4Addr::UNSPECIFIED.into(),
        (RouteType::Unicast | RouteType::Local, AddressFamily::Inet6) => Ipv6Addr::UNSPECIFIED.into(),
        _ => return None,
    };
    let address = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(address) => to_ip(address),
        _ => None,
    });
    IpNet::new(address.unwrap_or(everything), message.header.destination_prefix_length).ok()
}

fn router_in(attributes: &[RouteAttribute]) -> Option<IpAddr> {
    attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(address) => to_ip(address),
        _ => None,
    })
}

fn router_of_hop(attributes: &[RouteNextHopAttribute]) -> Option<IpAddr> {
    attributes.iter().find_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(address) => to_ip(address),
        _ => None,
    })
}

fn to_ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}
