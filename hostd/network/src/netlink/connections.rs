//! Lists, adds and ends connections in the kernel's connection tracking. An address translation lasts as long as its
//! connection, and a UDP connection as long as its client keeps sending.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{
    DefaultMessage, DefaultNla, Emitable as _, NLA_F_NESTED, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST,
    NetlinkBuffer, NetlinkHeader, NetlinkMessage, NlasIterator,
};
use netlink_sys::Socket;
use nix::libc::{AF_INET, AF_INET6, AF_UNSPEC, IPPROTO_TCP, IPPROTO_UDP, NETLINK_NETFILTER, NLMSG_DONE, NLMSG_ERROR};

use super::split_first_message;

// From linux/netfilter/nfnetlink_conntrack.h.
const IPCTNL_MSG_CT_NEW: u16 = 0x0100;
const IPCTNL_MSG_CT_GET: u16 = 0x0101;
const IPCTNL_MSG_CT_DELETE: u16 = 0x0102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_NAT_SRC: u16 = 6;
const CTA_TIMEOUT: u16 = 7;
const CTA_NAT_DST: u16 = 13;
const CTA_ZONE: u16 = 18;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_SOURCES: [u16; 2] = [1, 3];
const CTA_IP_DESTINATIONS: [u16; 2] = [2, 4];
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const CTA_PROTOINFO_TCP_FLAGS: [u16; 2] = [4, 5];
const CTA_NAT_MIN_ADDRESSES: [u16; 2] = [1, 4];
const CTA_NAT_PROTO: u16 = 3;
const CTA_PROTONAT_PORT_MIN: u16 = 1;
// From nf_conntrack_common.h and nf_conntrack_tcp.h.
const IPS_SEEN_REPLY: u32 = 1 << 1;
const IPS_ASSURED: u32 = 1 << 2;
const IPS_CONFIRMED: u32 = 1 << 3;
const TCP_CONNTRACK_ESTABLISHED: u8 = 3;
const TCP_CONNTRACK_TIME_WAIT: u8 = 7;
const TCP_CONNTRACK_CLOSE: u8 = 8;
const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 0x08;
/// The headers of netlink and of netfilter.
const HEADER_BYTES: usize = 20;

/// Source and destination of the first packet, and those of a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    pub(crate) is_tcp: bool,
    pub(crate) original: [IpAddr; 2],
    pub(crate) reply: [IpAddr; 2],
}

/// The addresses and ports of the packets in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Tuple {
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
}

/// An open TCP or UDP connection, with all that is needed to add it again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Flow {
    pub(crate) is_tcp: bool,
    pub(crate) original: Tuple,
    pub(crate) reply: Tuple,
    pub(crate) is_answered: bool,
    pub(crate) timeout_seconds: u32,
    /// 0 unless one end is in a routed prefix.
    pub(crate) zone: u16,
}

pub(crate) fn end_connections(must_end: impl Fn(Connection) -> bool) -> io::Result<()> {
    let socket = open_socket()?;
    let mut deletions = Vec::new();
    dump(&socket, |attributes| {
        deletions.extend(parse_connection(attributes).filter(|(connection, _)| must_end(*connection)).map(deletion));
    })?;
    // The kernel answers only for a connection that has ended already.
    deletions.iter().try_for_each(|deletion| socket.send(deletion, 0).map(drop))
}

/// Ends the connections that have the same replies as these flows.
pub(crate) fn end_inner_halves(flows: &[Flow]) -> io::Result<()> {
    let socket = open_socket()?;
    for Flow { is_tcp, reply, .. } in flows {
        let tuple = [tuple_attribute(CTA_TUPLE_REPLY, *reply, *is_tcp)];
        socket.send(&request(IPCTNL_MSG_CT_DELETE, NLM_F_ACK, family_of(reply.source.ip()), &tuple), 0)?;
        socket.recv_from_full()?;
    }
    Ok(())
}

pub(crate) fn list_flows(mut visit: impl FnMut(Flow)) -> io::Result<()> {
    dump(&open_socket()?, |attributes| {
        if let Some(flow) = parse_flow(attributes) {
            visit(flow);
        }
    })
}

/// Adds the flows, or renews those that exist. Returns how many the kernel has accepted.
pub(crate) fn add_flows(flows: impl Iterator<Item = Flow>) -> io::Result<usize> {
    let socket = open_socket()?;
    let mut added = 0;
    for flow in flows {
        socket.send(&addition(&flow), 0)?;
        let (answer, _) = socket.recv_from_full()?;
        let answer = NetlinkBuffer::new(&answer[..]).map_err(io::Error::other)?;
        added += usize::from(i32::from(answer.message_type()) == NLMSG_ERROR && answer.payload().starts_with(&[0; 4]));
    }
    Ok(added)
}

fn open_socket() -> io::Result<Socket> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&netlink_sys::SocketAddr::new(0, 0))?;
    Ok(socket)
}

/// Calls `visit` with the attributes of each connection.
fn dump(socket: &Socket, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
    socket.send(&request(IPCTNL_MSG_CT_GET, NLM_F_DUMP, AF_UNSPEC, &[]), 0)?;
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = &datagram[..];
        while !rest.is_empty() {
            let (message, behind) = split_first_message(rest);
            rest = behind;
            match i32::from(NetlinkBuffer::new(message).map_err(io::Error::other)?.message_type()) {
                NLMSG_DONE => return Ok(()),
                NLMSG_ERROR => return Err(io::Error::other("the kernel lacks the module nf_conntrack_netlink")),
                _ => visit(message.get(HEADER_BYTES..).unwrap_or_default()),
            }
        }
    }
}

fn attribute<'a>(attributes: &'a [u8], kinds: &[u16]) -> Option<&'a [u8]> {
    let found = NlasIterator::new(attributes).ok()?.find(|found| kinds.contains(&found.kind_bare()))?;
    Some(found.value())
}

/// With the attributes that identify it.
fn parse_connection(attributes: &[u8]) -> Option<(Connection, &[u8])> {
    let addresses = |tuple| {
        let [source, destination] = [CTA_IP_SOURCES, CTA_IP_DESTINATIONS].map(|kinds| {
            let bytes = attribute(attribute(tuple, &[CTA_TUPLE_IP])?, &kinds)?;
            <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
        });
        Some([source?, destination?])
    };
    let (tuple, reply) = (attribute(attributes, &[CTA_TUPLE_ORIG])?, attribute(attributes, &[CTA_TUPLE_REPLY])?);
    let protocol = *attribute(attribute(tuple, &[CTA_TUPLE_PROTO])?, &[CTA_PROTO_NUM])?.first()?;
    let is_tcp = i32::from(protocol) == IPPROTO_TCP;
    Some((Connection { is_tcp, original: addresses(tuple)?, reply: addresses(reply)? }, tuple))
}

fn parse_flow(attributes: &[u8]) -> Option<Flow> {
    let (connection, original) = parse_connection(attributes)?;
    let protocol = *attribute(attribute(original, &[CTA_TUPLE_PROTO])?, &[CTA_PROTO_NUM])?.first()?;
    let tcp = attribute(attributes, &[CTA_PROTOINFO]).and_then(|info| attribute(info, &[CTA_PROTOINFO_TCP]));
    let tcp_state = tcp.and_then(|tcp| attribute(tcp, &[CTA_PROTOINFO_TCP_STATE]));
    let has_ended = matches!(tcp_state, Some([TCP_CONNTRACK_TIME_WAIT | TCP_CONNTRACK_CLOSE]));
    if has_ended || ![IPPROTO_TCP, IPPROTO_UDP].contains(&i32::from(protocol)) {
        return None;
    }
    let tuple = |kind, [source, destination]: [IpAddr; 2]| {
        let ports = attribute(attribute(attributes, &[kind])?, &[CTA_TUPLE_PROTO])?;
        let port = |kind| Some(u16::from_be_bytes(attribute(ports, &[kind])?.try_into().ok()?));
        Some(Tuple {
            source: SocketAddr::new(source, port(CTA_PROTO_SRC_PORT)?),
            destination: SocketAddr::new(destination, port(CTA_PROTO_DST_PORT)?),
        })
    };
    let number = |kind| Some(u32::from_be_bytes(attribute(attributes, &[kind])?.try_into().ok()?));
    Some(Flow {
        is_tcp: connection.is_tcp,
        original: tuple(CTA_TUPLE_ORIG, connection.original)?,
        reply: tuple(CTA_TUPLE_REPLY, connection.reply)?,
        is_answered: number(CTA_STATUS)? & IPS_SEEN_REPLY != 0,
        timeout_seconds: number(CTA_TIMEOUT)?,
        zone: attribute(attributes, &[CTA_ZONE]).and_then(|zone| zone.try_into().ok()).map_or(0, u16::from_be_bytes),
    })
}

fn addition(flow: &Flow) -> Vec<u8> {
    let Flow { is_tcp, original, reply, is_answered, timeout_seconds, zone } = *flow;
    let status = if is_answered { IPS_CONFIRMED | IPS_SEEN_REPLY | IPS_ASSURED } else { IPS_CONFIRMED };
    // The kernel derives the real reply from the translations.
    let untranslated_reply = Tuple { source: original.destination, destination: original.source };
    let mut attributes = vec![
        tuple_attribute(CTA_TUPLE_ORIG, original, is_tcp),
        tuple_attribute(CTA_TUPLE_REPLY, untranslated_reply, is_tcp),
        DefaultNla::new(CTA_STATUS, status.to_be_bytes().into()),
        DefaultNla::new(CTA_TIMEOUT, timeout_seconds.to_be_bytes().into()),
    ];
    attributes.extend((zone != 0).then(|| DefaultNla::new(CTA_ZONE, zone.to_be_bytes().into())));
    if reply.destination != original.source {
        attributes.push(translation_attribute(CTA_NAT_SRC, reply.destination));
    }
    if reply.source != original.destination {
        attributes.push(translation_attribute(CTA_NAT_DST, reply.source));
    }
    if is_tcp {
        // This kernel has not seen the sequence numbers and window sizes, so it must not check them.
        let [from_client, from_server] =
            CTA_PROTOINFO_TCP_FLAGS.map(|kind| DefaultNla::new(kind, vec![IP_CT_TCP_FLAG_BE_LIBERAL; 2]));
        let state = DefaultNla::new(CTA_PROTOINFO_TCP_STATE, vec![TCP_CONNTRACK_ESTABLISHED]);
        attributes.push(nested(CTA_PROTOINFO, &[nested(CTA_PROTOINFO_TCP, &[state, from_client, from_server])]));
    }
    request(IPCTNL_MSG_CT_NEW, NLM_F_CREATE | NLM_F_ACK, family_of(original.source.ip()), &attributes)
}

fn tuple_attribute(kind: u16, Tuple { source, destination }: Tuple, is_tcp: bool) -> DefaultNla {
    let protocol = u8::try_from(if is_tcp { IPPROTO_TCP } else { IPPROTO_UDP }).expect("protocols are small numbers");
    let addresses =
        [address_attribute(CTA_IP_SOURCES, source.ip()), address_attribute(CTA_IP_DESTINATIONS, destination.ip())];
    let ports = [
        DefaultNla::new(CTA_PROTO_NUM, vec![protocol]),
        DefaultNla::new(CTA_PROTO_SRC_PORT, source.port().to_be_bytes().into()),
        DefaultNla::new(CTA_PROTO_DST_PORT, destination.port().to_be_bytes().into()),
    ];
    nested(kind, &[nested(CTA_TUPLE_IP, &addresses), nested(CTA_TUPLE_PROTO, &ports)])
}

fn translation_attribute(kind: u16, to: SocketAddr) -> DefaultNla {
    let port = DefaultNla::new(CTA_PROTONAT_PORT_MIN, to.port().to_be_bytes().into());
    nested(kind, &[address_attribute(CTA_NAT_MIN_ADDRESSES, to.ip()), nested(CTA_NAT_PROTO, &[port])])
}

fn address_attribute([v4_kind, v6_kind]: [u16; 2], address: IpAddr) -> DefaultNla {
    match address {
        IpAddr::V4(address) => DefaultNla::new(v4_kind, address.octets().into()),
        IpAddr::V6(address) => DefaultNla::new(v6_kind, address.octets().into()),
    }
}

fn nested(kind: u16, attributes: &[DefaultNla]) -> DefaultNla {
    let mut bytes = Vec::new();
    attributes.emit(&mut bytes).expect("the attributes of a connection are small");
    DefaultNla::new(kind | NLA_F_NESTED, bytes)
}

const fn family_of(address: IpAddr) -> i32 {
    if address.is_ipv4() { AF_INET } else { AF_INET6 }
}

fn deletion((connection, tuple): (Connection, &[u8])) -> Vec<u8> {
    let family = family_of(connection.original[0]);
    request(IPCTNL_MSG_CT_DELETE, 0, family, &[DefaultNla::new(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple.to_vec())])
}

fn request(kind: u16, flags: u16, family: i32, attributes: &[DefaultNla]) -> Vec<u8> {
    // The header of netfilter: the family, and zeros for version and resource.
    let mut payload = vec![u8::try_from(family).expect("address families are small numbers"), 0, 0, 0];
    attributes.emit(&mut payload).expect("the attributes of a connection are small");
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let mut bytes = Vec::new();
    let message = NetlinkMessage::new(header, DefaultMessage::new(kind, payload).into());
    message.emit(&mut bytes).expect("a connection is small");
    bytes
}
