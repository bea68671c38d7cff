//! Reads and builds the frames of ARP and neighbour discovery.
//!
//! A host's own announcement carries the epoch of the address: in the padding of ARP, or as the nonce of a neighbour
//! advertisement. Other systems ignore both.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use berth_hostsys::tap::BpfInstruction;
use berth_model::Epoch;
use berth_model::network::MacAddress;
use etherparse::PacketBuilder;

use crate::frames::{accept_frame, jump_if_equal, load_byte, load_half, reject_frame};

const ARP_HEADER: [u8; 8] = [0x08, 0x06, 0, 1, 8, 0, 6, 4];
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// As an option of neighbour discovery: a nonce of 16 bytes. The epoch follows.
const EPOCH_PREFIX: [u8; 8] = *b"\x0e\x02berth1";
const EVERYBODY: MacAddress = MacAddress([0xff; 6]);
const ALL_NODES: (MacAddress, Ipv6Addr) =
    (MacAddress([0x33, 0x33, 0, 0, 0, 1]), Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1));

/// The kernel's filter for these frames.
pub(crate) const FILTER: [BpfInstruction; 10] = {
    const TAKE: usize = 8;
    const LEAVE: usize = 9;
    [
        load_half(12),
        jump_if_equal(1, 0x0806, TAKE, 2),
        jump_if_equal(2, 0x86dd, 3, LEAVE),
        load_byte(20),
        jump_if_equal(4, 58, 5, LEAVE),
        load_byte(54),
        jump_if_equal(6, SOLICITATION as u32, TAKE, 7),
        jump_if_equal(7, ADVERTISEMENT as u32, TAKE, LEAVE),
        accept_frame(),
        reject_frame(),
    ]
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NeighbourFrame {
    pub(crate) mac: MacAddress,
    /// The address that the sender says it has; unspecified while it tests whether another has it.
    pub(crate) sender: IpAddr,
    /// The address that it asks for.
    pub(super) requested: Option<IpAddr>,
    /// Only in an announcement of Berth.
    pub(super) epoch: Option<Epoch>,
}

fn field<const N: usize>(frame: &[u8], offset: usize) -> Option<[u8; N]> {
    frame.get(offset..)?.first_chunk().copied()
}

/// Reads a frame from a guest or from the local network.
pub fn parse_neighbour_frame(frame: &[u8]) -> Option<NeighbourFrame> {
    let mac = MacAddress(field(frame, 6)?);
    let epoch = |offset| {
        let number = field(frame, offset + EPOCH_PREFIX.len()).filter(|_| field(frame, offset) == Some(EPOCH_PREFIX));
        number.map(|bytes| Epoch(u64::from_be_bytes(bytes)))
    };
    if field(frame, 12) == Some(ARP_HEADER) {
        let [sender, target] = [field::<4>(frame, 28)?, field(frame, 38)?].map(IpAddr::from);
        let is_request = field(frame, 20) == Some([0, 1]) && sender != target;
        return Some(NeighbourFrame { mac, sender, requested: is_request.then_some(target), epoch: epoch(42) });
    }
    // The hop limit proves that no router has forwarded it.
    if field(frame, 12) != Some([0x86, 0xdd]) || field(frame, 20) != Some([58, 255]) {
        return None;
    }
    let [source, target] = [field::<16>(frame, 22)?, field(frame, 62)?].map(IpAddr::from);
    match *frame.get(54)? {
        SOLICITATION => Some(NeighbourFrame { mac, sender: source, requested: Some(target), epoch: None }),
        ADVERTISEMENT => Some(NeighbourFrame { mac, sender: target, requested: None, epoch: epoch(86) }),
        _ => None,
    }
}

/// Tells everybody that the address is at this MAC address.
pub(super) fn announcement(mac: MacAddress, address: IpAddr, epoch: Option<Epoch>) -> Vec<u8> {
    let epoch = epoch.map_or_default(|epoch| [EPOCH_PREFIX, epoch.0.to_be_bytes()].concat());
    match address {
        IpAddr::V4(address) => [arp(1, (mac, address), (EVERYBODY, address)), epoch].concat(),
        IpAddr::V6(address) => advertisement((mac, address), ALL_NODES, &epoch),
    }
}

/// Asks who has an address, without claiming one (RFC 5227).
pub(crate) fn probe(mac: MacAddress, address: Ipv4Addr) -> Vec<u8> {
    arp(1, (mac, Ipv4Addr::UNSPECIFIED), (EVERYBODY, address))
}

pub(super) fn answer(mac: MacAddress, request: NeighbourFrame) -> Option<Vec<u8>> {
    match (request.requested?, request.sender) {
        (IpAddr::V4(address), IpAddr::V4(requester)) => Some(arp(2, (mac, address), (request.mac, requester))),
        (IpAddr::V6(address), IpAddr::V6(requester)) => Some(advertisement(
            (mac, address),
            if requester.is_unspecified() { ALL_NODES } else { (request.mac, requester) },
            &[],
        )),
        _ => None,
    }
}

fn arp(operation: u8, from: (MacAddress, Ipv4Addr), to: (MacAddress, Ipv4Addr)) -> Vec<u8> {
    let target_mac = if to.0 == EVERYBODY { [0; 6] } else { to.0.0 };
    [&to.0.0[..], &from.0.0, &ARP_HEADER, &[0, operation], &from.0.0, &from.1.octets(), &target_mac, &to.1.octets()]
        .concat()
}

fn advertisement(from: (MacAddress, Ipv6Addr), to: (MacAddress, Ipv6Addr), more_options: &[u8]) -> Vec<u8> {
    // "Override", and for an answer also "solicited".
    let flags = if to == ALL_NODES { 0x20 } else { 0x60 };
    let body = [&from.1.octets()[..], &[2, 1], &from.0.0, more_options].concat();
    let builder = PacketBuilder::ethernet2(from.0.0, to.0.0).ipv6(from.1.octets(), to.1.octets(), 255);
    let mut frame = Vec::new();
    let written = builder.icmpv6_raw(ADVERTISEMENT, 0, [flags, 0, 0, 0]).write(&mut frame, &body);
    written.expect("the message fits into a packet, and writing to a Vec cannot fail");
    frame
}
