//! Requests for tunnels, their entries, and the other devices that lead out of a bridge.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use berth_model::network::MacAddress;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::link::{
    BridgeMulticastRouterType, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoPortKind, InfoVlan,
    InfoVxlan, LinkAttribute, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::{Netlink, read_neighbour};
use crate::overlay::{TUNNEL_PORT, TunnelEntries};

/// Such an entry never expires. A permanent one would mean that the frames are for this host.
const STATIC: NeighbourState = NeighbourState::NoArp.union(NeighbourState::Reachable);

impl Netlink {
    fn add_link(&mut self, name: &str, mut attributes: Vec<LinkAttribute>) -> io::Result<()> {
        attributes.push(LinkAttribute::IfName(name.to_owned()));
        let mut message = LinkMessage::default();
        message.attributes = attributes;
        self.request_ack(RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Changes the settings that depend on the type of a device.
    fn set_link_info(&mut self, index: u32, info: Vec<LinkInfo>) -> io::Result<()> {
        let mut message = LinkMessage::default();
        (message.header.index, message.attributes) = (index, vec![LinkAttribute::LinkInfo(info)]);
        self.request_ack(RouteNetlinkMessage::NewLink(message), 0)
    }

    /// Creates a VXLAN device that learns nothing, and answers ARP and neighbour discovery from its own entries.
    pub(crate) fn add_tunnel(&mut self, name: &str, id: u32, local: IpAddr, mtu: u32) -> io::Result<()> {
        let local = match local {
            IpAddr::V4(address) => InfoVxlan::Local(address),
            IpAddr::V6(address) => InfoVxlan::Local6(address),
        };
        let settings = vec![
            InfoVxlan::Id(id),
            local,
            InfoVxlan::Port(TUNNEL_PORT),
            InfoVxlan::Learning(false),
            InfoVxlan::Proxy(true),
        ];
        let info = vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(InfoData::Vxlan(settings))];
        self.add_link(name, vec![LinkAttribute::Mtu(mtu), LinkAttribute::LinkInfo(info)])
    }

    pub(crate) fn add_vlan(&mut self, name: &str, parent: u32, vlan: u16, mtu: u32) -> io::Result<()> {
        let info = vec![LinkInfo::Kind(InfoKind::Vlan), LinkInfo::Data(InfoData::Vlan(vec![InfoVlan::Id(vlan)]))];
        self.add_link(name, vec![LinkAttribute::Link(parent), LinkAttribute::Mtu(mtu), LinkAttribute::LinkInfo(info)])
    }

    pub(crate) fn add_wireguard(&mut self, name: &str, mtu: u32) -> io::Result<()> {
        self.add_link(
            name,
            vec![LinkAttribute::Mtu(mtu), LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)])],
        )
    }

    /// Adds a device to a bridge, and leaves its MTU as it is.
    pub(crate) fn add_port(&mut self, index: u32, bridge: u32) -> io::Result<()> {
        self.set_link(index, vec![LinkAttribute::Controller(bridge)])
    }

    /// As a multicast router, the tunnel gets all neighbour solicitations, also if a guest sends queries for multicast groups.
    pub(crate) fn set_tunnel_port(&mut self, index: u32, bridge: u32) -> io::Result<()> {
        self.add_port(index, bridge)?;
        let settings = vec![
            InfoBridgePort::Learning(false),
            InfoBridgePort::UnicastFlood(false),
            InfoBridgePort::MulticastRouter(BridgeMulticastRouterType::Permanent),
        ];
        self.set_port(index, settings)
    }

    pub(crate) fn set_hairpin(&mut self, index: u32, is_hairpin: bool) -> io::Result<()> {
        self.set_port(index, vec![InfoBridgePort::HairpinMode(is_hairpin)])
    }

    fn set_port(&mut self, index: u32, settings: Vec<InfoBridgePort>) -> io::Result<()> {
        self.set_link_info(
            index,
            vec![LinkInfo::PortKind(InfoPortKind::Bridge), LinkInfo::PortData(InfoPortData::BridgePort(settings))],
        )
    }

    /// With the module br_netfilter, passes the frames of a bridge to the filter for IP, whatever the host's own setting.
    pub(crate) fn filter_as_ip(&mut self, bridge: u32) -> io::Result<()> {
        let settings = vec![InfoBridge::NfCallIpTables(true), InfoBridge::NfCallIp6Tables(true)];
        self.set_link_info(bridge, vec![LinkInfo::Kind(InfoKind::Bridge), LinkInfo::Data(InfoData::Bridge(settings))])
    }

    /// Changes the entries of a tunnel and of its bridge. `existing`: those that they have; none to ask the kernel.
    pub(crate) fn set_tunnel_entries(
        &mut self,
        index: u32,
        existing: Option<TunnelEntries>,
        desired: &TunnelEntries,
    ) -> io::Result<()> {
        let existing = existing.map_or_else(|| self.tunnel_entries(index), Ok)?;
        for (mac, host) in desired.hosts.iter().filter(|(mac, host)| existing.hosts.get(mac) != Some(host)) {
            let flags = NeighbourFlags::Own | NeighbourFlags::Controller;
            self.put_entry(entry(index, AddressFamily::Bridge, flags, Some(*host), Some(*mac)))?;
        }
        for (address, mac) in
            desired.neighbours.iter().filter(|(address, mac)| existing.neighbours.get(address) != Some(mac))
        {
            self.put_entry(entry(index, family_of(*address), NeighbourFlags::empty(), Some(*address), Some(*mac)))?;
        }
        for address in existing.neighbours.keys().filter(|address| !desired.neighbours.contains_key(address)) {
            self.remove_entry(entry(index, family_of(*address), NeighbourFlags::empty(), Some(*address), None))?;
        }
        for mac in existing.hosts.keys().filter(|mac| !desired.hosts.contains_key(mac)) {
            // One by one: the bridge has moved its entry already if the VM has come to this host.
            for flags in [NeighbourFlags::Own, NeighbourFlags::Controller] {
                self.remove_entry(entry(index, AddressFamily::Bridge, flags, None, Some(*mac)))?;
            }
        }
        Ok(())
    }

    fn put_entry(&mut self, message: NeighbourMessage) -> io::Result<()> {
        self.request_ack(RouteNetlinkMessage::NewNeighbour(message), NLM_F_CREATE | NLM_F_REPLACE)
    }

    fn remove_entry(&mut self, message: NeighbourMessage) -> io::Result<()> {
        match self.request_ack(RouteNetlinkMessage::DelNeighbour(message), 0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn dump_entries(&mut self, index: u32, family: AddressFamily) -> io::Result<Vec<NeighbourMessage>> {
        let mut request = NeighbourMessage::default();
        request.header.family = family;
        let answers = self.send_request(RouteNetlinkMessage::GetNeighbour(request), NLM_F_DUMP)?.into_iter();
        let entries = answers.filter_map(|answer| match answer {
            RouteNetlinkMessage::NewNeighbour(message) if message.header.ifindex == index => Some(message),
            _ => None,
        });
        Ok(entries.collect())
    }

    /// A MAC address that only the tunnel or only its bridge knows gets the unspecified address, which is never wanted.
    fn tunnel_entries(&mut self, index: u32) -> io::Result<TunnelEntries> {
        let (mut in_tunnel, mut in_bridge) = (BTreeMap::new(), BTreeSet::new());
        for message in self.dump_entries(index, AddressFamily::Bridge)? {
            match read_neighbour(&message) {
                (Some(host), Some(mac)) => drop(in_tunnel.insert(mac, host)),
                (None, Some(mac)) if message.header.state != NeighbourState::Permanent => drop(in_bridge.insert(mac)),
                _ => {}
            }
        }
        let host_of = |mac| in_tunnel.get(mac).filter(|_| in_bridge.contains(mac)).copied();
        let macs = in_tunnel.keys().chain(&in_bridge);
        let hosts = macs.map(|mac| (*mac, host_of(mac).unwrap_or_else(|| Ipv4Addr::UNSPECIFIED.into()))).collect();
        let mut neighbours = self.dump_entries(index, AddressFamily::Unspec)?;
        neighbours.retain(|message| message.header.state == NeighbourState::Permanent);
        let neighbours = neighbours.iter().map(read_neighbour).filter_map(|(address, mac)| address.zip(mac)).collect();
        Ok(TunnelEntries { hosts, neighbours })
    }
}

const fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn entry(
    index: u32,
    family: AddressFamily,
    flags: NeighbourFlags,
    address: Option<IpAddr>,
    mac: Option<MacAddress>,
) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    (message.header.ifindex, message.header.family, message.header.flags) = (index, family, flags);
    message.header.state = if family == AddressFamily::Bridge { STATIC } else { NeighbourState::Permanent };
    let address = address.map(|address| match address {
        IpAddr::V4(address) => NeighbourAddress::Inet(address),
        IpAddr::V6(address) => NeighbourAddress::Inet6(address),
    });
    message.attributes.extend(address.map(NeighbourAttribute::Destination));
    message.attributes.extend(mac.map(|mac| NeighbourAttribute::LinkLayerAddress(mac.0.to_vec())));
    message
}
