//! Ends connections in the kernel's connection tracking. An address translation lasts as long as its connection, and a
//! UDP connection as long as its client keeps sending.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{
    DefaultNla, Emitable as _, NLA_F_NESTED, NLM_F_DUMP, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer,
    NlasIterator,
};
use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};
use nix::libc::{AF_INET, AF_INET6, AF_UNSPEC, IPPROTO_TCP};

use super::split_first_message;

// From linux/netfilter/nfnetlink_conntrack.h.
const IPCTNL_MSG_CT_GET: u16 = 0x0101;
const IPCTNL_MSG_CT_DELETE: u16 = 0x0102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_SOURCES: [u16; 2] = [1, 3];
const CTA_IP_DESTINATIONS: [u16; 2] = [2, 4];
const CTA_PROTO_NUM: u16 = 1;
/// The headers of netlink and of netfilter.
const HEADER_BYTES: usize = 20;

/// Source and destination of the first packet, and those of a reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connection {
    pub(crate) is_tcp: bool,
    pub(crate) original: [IpAddr; 2],
    pub(crate) reply: [IpAddr; 2],
}

pub(crate) fn end_connections(must_end: impl Fn(Connection) -> bool) -> io::Result<()> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.send(&request(IPCTNL_MSG_CT_GET, NLM_F_DUMP, AF_UNSPEC, &[]), 0)?;
    let mut deletions = Vec::new();
    'dump: loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = &datagram[..];
        while !rest.is_empty() {
            let (message, behind) = split_first_message(rest);
            rest = behind;
            match NetlinkBuffer::new_checked(message).map_err(io::Error::other)?.message_type() {
                NLMSG_DONE => break 'dump,
                NLMSG_ERROR => return Err(io::Error::other("the kernel lacks the module nf_conntrack_netlink")),
                _ => {}
            }
            let found = message.get(HEADER_BYTES..).and_then(parse_connection);
            deletions.extend(found.filter(|(connection, _)| must_end(*connection)).map(deletion));
        }
    }
    // The kernel answers only for a connection that has ended already.
    deletions.iter().try_for_each(|deletion| socket.send(deletion, 0).map(drop))
}

fn attribute<'a>(attributes: &'a [u8], kinds: &[u16]) -> Option<&'a [u8]> {
    let found = NlasIterator::new(attributes).map_while(Result::ok).find(|found| kinds.contains(&found.kind()))?;
    let length = usize::from(found.length());
    found.into_inner().get(4..length)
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

fn deletion((connection, tuple): (Connection, &[u8])) -> Vec<u8> {
    let family = if connection.original[0].is_ipv4() { AF_INET } else { AF_INET6 };
    request(IPCTNL_MSG_CT_DELETE, 0, family, &[DefaultNla::new(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple.to_vec())])
}

fn request(kind: u16, flags: u16, family: i32, attributes: &[DefaultNla]) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES + attributes.buffer_len()];
    attributes.emit(&mut bytes[HEADER_BYTES..]);
    let length = u32::try_from(bytes.len()).expect("a tuple is small");
    let mut message = NetlinkBuffer::new(&mut bytes);
    message.set_length(length);
    message.set_message_type(kind);
    message.set_flags(NLM_F_REQUEST | flags);
    message.payload_mut()[0] = u8::try_from(family).expect("address families are small numbers");
    bytes
}
