//! Reads and changes the kernel's network devices and addresses over rtnetlink.
//!
//! Each request waits for the kernel's response, which arrives at once, so callers must be threads that may block for a
//! moment. Create a [`Netlink`] for a piece of work and drop it afterwards.

mod connections;
mod routes;
mod uplink;

use std::io;
use std::net::{IpAddr, Ipv6Addr};

use berth_model::network::MacAddress;
use netlink_packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkHeader,
    NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressScope};
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoTun,
    LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::{Socket, SocketAddr};
use nix::libc::NETLINK_ROUTE;

pub(crate) use connections::{Connection, Flow, Tuple, add_flows, end_connections, end_inner_halves, list_flows};
pub(crate) use routes::Route;

/// The type of a network device, as far as it matters here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkKind {
    Bridge,
    /// A tap or tun device.
    Tap {
        /// Whether a process can open more than one queue.
        is_multiqueue: bool,
        /// The user who may open it without privileges.
        owner: Option<u32>,
    },
    Other,
}

/// One network device of this host.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent flags of the kernel")]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) alias: Option<String>,
    pub(crate) mac: Option<MacAddress>,
    /// Index of the bridge of which it is a port.
    pub(crate) bridge_index: Option<u32>,
    pub(crate) mtu: u32,
    pub(crate) is_up: bool,
    /// Whether the other end is connected: for a tap, whether a program has it open.
    pub(crate) has_carrier: bool,
    /// Whether its bridge sends frames back through it.
    pub(crate) is_hairpin: bool,
    /// Whether it is a bridge whose ports carry only the VLANs that they were given.
    pub(crate) filters_vlans: bool,
    pub(crate) kind: LinkKind,
}

/// One address of this host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LinkAddress {
    pub(crate) link: u32,
    pub(crate) address: IpAddr,
    pub(crate) prefix: u8,
}

/// An entry of the kernel's neighbour table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KernelNeighbour {
    pub(crate) link: u32,
    pub(crate) address: IpAddr,
    pub(crate) mac: MacAddress,
}

/// A netlink socket in the network namespace of the thread that opened it.
#[derive(Debug)]
pub(crate) struct Netlink {
    socket: Socket,
    sequence: u32,
}

impl Netlink {
    pub(crate) fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0 })
    }

    pub(crate) fn links(&mut self) -> io::Result<Vec<Link>> {
        let answers = self.send_request(RouteNetlinkMessage::GetLink(LinkMessage::default()), NLM_F_DUMP)?;
        Ok(answers
            .into_iter()
            .filter_map(
                |answer| if let RouteNetlinkMessage::NewLink(link) = answer { Some(read_link(link)) } else { None },
            )
            .collect())
    }

    /// Looks up a device by name.
    pub(crate) fn link_index(&mut self, name: &str) -> io::Result<u32> {
        let mut message = LinkMessage::default();
        message.attributes = vec![LinkAttribute::IfName(name.to_owned())];
        let answers = self.send_request(RouteNetlinkMessage::GetLink(message), NLM_F_ACK)?;
        let found = answers.into_iter().find_map(|answer| match answer {
            RouteNetlinkMessage::NewLink(link) => Some(link.header.index),
            _ => None,
        });
        found.ok_or_else(|| io::Error::from_raw_os_error(NO_SUCH_DEVICE))
    }

    pub(crate) fn addresses(&mut self) -> io::Result<Vec<LinkAddress>> {
        let answers = self.send_request(RouteNetlinkMessage::GetAddress(AddressMessage::default()), NLM_F_DUMP)?;
        Ok(answers
            .into_iter()
            .filter_map(|answer| {
                let RouteNetlinkMessage::NewAddress(message) = answer else { return None };
                let address = message.attributes.iter().find_map(|attribute| match attribute {
                    AddressAttribute::Address(address) => Some(*address),
                    _ => None,
                })?;
                Some(LinkAddress { link: message.header.index, address, prefix: message.header.prefix_len })
            })
            .collect())
    }

    /// Neighbours that were found by ARP or neighbour discovery and have answered.
    pub(crate) fn neighbours(&mut self) -> io::Result<Vec<KernelNeighbour>> {
        let answers = self.send_request(RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default()), NLM_F_DUMP)?;
        Ok(answers
            .into_iter()
            .filter_map(|answer| {
                let RouteNetlinkMessage::NewNeighbour(message) = answer else { return None };
                if !matches!(
                    message.header.state,
                    NeighbourState::Reachable | NeighbourState::Stale | NeighbourState::Delay | NeighbourState::Probe
                ) {
                    return None;
                }
                let (address, mac) = read_neighbour(&message);
                Some(KernelNeighbour { link: message.header.ifindex, address: address?, mac: mac? })
            })
            .collect())
    }

    /// Creates a bridge that forwards at once, without the 30 seconds in which a bridge normally searches for loops.
    pub(crate) fn add_bridge(&mut self, name: &str, mac: MacAddress, mtu: u32) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(name.to_owned()),
            LinkAttribute::Address(mac.0.to_vec()),
            LinkAttribute::Mtu(mtu),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Bridge),
                LinkInfo::Data(InfoData::Bridge(vec![
                    InfoBridge::StpState(netlink_packet_route::link::BridgeStpState::Disabled),
                    InfoBridge::ForwardDelay(0),
                ])),
            ]),
        ];
        self.request_ack(RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Changes these attributes of a device.
    fn set_link(&mut self, index: u32, attributes: Vec<LinkAttribute>) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        message.attributes = attributes;
        self.request_ack(RouteNetlinkMessage::SetLink(message), 0)
    }

    pub(crate) fn set_alias(&mut self, index: u32, alias: &str) -> io::Result<()> {
        self.set_link(index, vec![LinkAttribute::IfAlias(alias.to_owned())])
    }

    pub(crate) fn set_mac_and_mtu(&mut self, index: u32, mac: MacAddress, mtu: u32) -> io::Result<()> {
        self.set_link(index, vec![LinkAttribute::Address(mac.0.to_vec()), LinkAttribute::Mtu(mtu)])
    }

    /// Adds a device to a bridge, with the bridge's MTU.
    pub(crate) fn set_bridge(&mut self, index: u32, bridge: u32, mtu: u32) -> io::Result<()> {
        self.set_link(index, vec![LinkAttribute::Mtu(mtu), LinkAttribute::Controller(bridge)])
    }

    /// Brings a device up, and keeps the kernel from generating an IPv6 address for it.
    pub(crate) fn bring_up(&mut self, index: u32) -> io::Result<()> {
        let mode = AfSpecInet6::AddrGenMode(In6AddrGenMode::None);
        self.set_link(index, vec![LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet6(vec![mode])])])?;
        let mut message = LinkMessage::default();
        message.header.index = index;
        message.header.flags = LinkFlags::Up;
        message.header.change_mask = LinkFlags::Up;
        self.request_ack(RouteNetlinkMessage::SetLink(message), 0)
    }

    /// Removes a device. Succeeds if it does not exist.
    pub(crate) fn remove_link(&mut self, index: u32) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        match self.request_ack(RouteNetlinkMessage::DelLink(message), 0) {
            Err(error) if error.raw_os_error() == Some(NO_SUCH_DEVICE) => Ok(()),
            result => result,
        }
    }

    /// Adds an address to a device. It is usable at once.
    pub(crate) fn add_address(&mut self, address: LinkAddress) -> io::Result<()> {
        self.request_ack(RouteNetlinkMessage::NewAddress(address_message(address)), NLM_F_CREATE | NLM_F_REPLACE)
    }

    pub(crate) fn remove_address(&mut self, address: LinkAddress) -> io::Result<()> {
        self.request_ack(RouteNetlinkMessage::DelAddress(address_message(address)), 0)
    }

    fn request_ack(&mut self, message: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.send_request(message, NLM_F_ACK | flags).map(drop)
    }

    /// Sends a request and collects the responses until the kernel marks the end.
    fn send_request(&mut self, message: RouteNetlinkMessage, flags: u16) -> io::Result<Vec<RouteNetlinkMessage>> {
        self.sequence += 1;
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_REQUEST | flags;
        header.sequence_number = self.sequence;
        let mut bytes = Vec::new();
        NetlinkMessage::new(header, NetlinkPayload::from(message)).emit(&mut bytes).map_err(io::Error::other)?;
        self.socket.send(&bytes, 0)?;
        let mut answers = Vec::new();
        loop {
            let (datagram, _) = self.socket.recv_from_full()?;
            let mut rest = &datagram[..];
            while !rest.is_empty() {
                let (message, behind) = split_first_message(rest);
                rest = behind;
                // A device of a type that the library cannot parse is not one of Berth's.
                let Ok(answer) = NetlinkMessage::<RouteNetlinkMessage>::deserialize(message) else { continue };
                if answer.header.sequence_number != self.sequence {
                    continue;
                }
                match answer.payload {
                    NetlinkPayload::Done(_) => return Ok(answers),
                    NetlinkPayload::Error(error) if error.is_ack() => return Ok(answers),
                    NetlinkPayload::Error(error) => return Err(error.to_io()),
                    NetlinkPayload::InnerMessage(inner) => answers.push(inner),
                    _ => {}
                }
            }
        }
    }
}

/// Splits off the first message. The kernel pads each message to four bytes.
fn split_first_message(messages: &[u8]) -> (&[u8], &[u8]) {
    let length = messages.first_chunk().map_or(0, |bytes| u32::from_ne_bytes(*bytes));
    let padded = usize::try_from(length).unwrap_or(usize::MAX).max(16).checked_next_multiple_of(4);
    messages.split_at_checked(padded.unwrap_or(usize::MAX)).unwrap_or((messages, &[]))
}

/// ENODEV: the kernel's error for a device that does not exist.
const NO_SUCH_DEVICE: i32 = 19;

fn address_message(LinkAddress { link, address, prefix }: LinkAddress) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.index = link;
    message.header.prefix_len = prefix;
    message.header.scope = AddressScope::Universe;
    message.attributes = vec![AddressAttribute::Address(address), AddressAttribute::Local(address)];
    message.header.family = match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(address) => {
            if is_link_local(address) {
                message.header.scope = AddressScope::Link;
            }
            // Every host has the same gateway addresses, so duplicate address detection would be wrong.
            message.header.flags = AddressHeaderFlags::NoDad;
            message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad));
            AddressFamily::Inet6
        }
    };
    message
}

/// Whether an address is link-local (`fe80::/10`).
pub(crate) const fn is_link_local(address: Ipv6Addr) -> bool {
    address.segments()[0] & 0xffc0 == 0xfe80
}

fn read_neighbour(message: &NeighbourMessage) -> (Option<IpAddr>, Option<MacAddress>) {
    let (mut address, mut mac) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(found)) => address = Some((*found).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(found)) => address = Some((*found).into()),
            NeighbourAttribute::LinkLayerAddress(found) => mac = read_mac(found),
            _ => {}
        }
    }
    (address, mac)
}

fn read_mac(bytes: &[u8]) -> Option<MacAddress> {
    bytes.try_into().ok().map(MacAddress)
}

fn read_link(message: LinkMessage) -> Link {
    let flags = message.header.flags;
    let mut link = Link {
        index: message.header.index,
        name: String::new(),
        alias: None,
        mac: None,
        bridge_index: None,
        mtu: 0,
        is_up: flags.contains(LinkFlags::Up),
        has_carrier: false,
        is_hairpin: false,
        filters_vlans: false,
        kind: LinkKind::Other,
    };
    for attribute in message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name = name,
            LinkAttribute::IfAlias(alias) => link.alias = Some(alias),
            LinkAttribute::Address(mac) => link.mac = read_mac(&mac),
            LinkAttribute::Controller(bridge) => link.bridge_index = Some(bridge),
            LinkAttribute::Mtu(mtu) => link.mtu = mtu,
            LinkAttribute::Carrier(carrier) => link.has_carrier = carrier,
            LinkAttribute::LinkInfo(information) => {
                link.kind = read_kind(&information);
                link.filters_vlans = information.iter().any(|one| {
                    matches!(one, LinkInfo::Data(InfoData::Bridge(settings))
                        if settings.contains(&InfoBridge::VlanFiltering(true)))
                });
                link.is_hairpin = information.iter().any(|one| {
                    matches!(one, LinkInfo::PortData(InfoPortData::BridgePort(settings))
                        if settings.contains(&InfoBridgePort::HairpinMode(true)))
                });
            }
            _ => {}
        }
    }
    link
}

fn read_kind(information: &[LinkInfo]) -> LinkKind {
    let is = |kind: &InfoKind| information.iter().any(|one| matches!(one, LinkInfo::Kind(found) if found == kind));
    if is(&InfoKind::Bridge) {
        return LinkKind::Bridge;
    }
    if !is(&InfoKind::Tun) {
        return LinkKind::Other;
    }
    let (mut owner, mut is_multiqueue) = (None, false);
    for one in information {
        let LinkInfo::Data(InfoData::Tun(attributes)) = one else { continue };
        for attribute in attributes {
            match attribute {
                InfoTun::Owner(user) => owner = Some(*user),
                InfoTun::MultiQueue(has_queues) => is_multiqueue = *has_queues,
                _ => {}
            }
        }
    }
    LinkKind::Tap { is_multiqueue, owner }
}
