//! Reads requests of guests from raw Ethernet frames, and builds the frames of responses.
//!
//! The host does not use UDP ports for DHCP and router solicitations. A frame shows which NIC sent it, the filter
//! guarantees that this is true, and a guest without an address can get a response. Other DHCP servers on the host do not
//! conflict with this.

use std::net::{Ipv4Addr, Ipv6Addr};

use berth_hostsys::tap::BpfInstruction;
use berth_model::network::MacAddress;
use etherparse::{LinkSlice, NetSlice, PacketBuilder, SlicedPacket, TransportSlice};

/// Maximum length of a frame that is read.
pub(crate) const MAX_FRAME_BYTES: usize = 1600;

/// Ports of DHCP: server, client.
const DHCP_PORTS: (u16, u16) = (67, 68);
/// Ports of DHCP for IPv6: server, client.
const DHCP6_PORTS: (u16, u16) = (547, 546);
/// ICMPv6 types of router solicitation and advertisement.
const ROUTER_DISCOVERY_TYPES: (u8, u8) = (133, 134);

/// A request of a guest that the gateway answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GuestRequest<'a> {
    Dhcp(&'a [u8]),
    /// A DHCPv6 message and its source address.
    Dhcp6(Ipv6Addr, &'a [u8]),
    /// A router solicitation, which has no payload of interest.
    RouterSolicitation,
}

/// The request in a frame, and the MAC address of the NIC that sent it; `None` for frames that need no response.
///
/// Checksums are ignored, because nothing computes them between a guest and its host.
pub(crate) fn parse_request(frame: &[u8]) -> Option<(MacAddress, GuestRequest<'_>)> {
    let packet = SlicedPacket::from_ethernet(frame).ok()?;
    let Some(LinkSlice::Ethernet2(ethernet)) = &packet.link else { return None };
    let request = match (packet.net?, packet.transport?) {
        (NetSlice::Ipv4(_), TransportSlice::Udp(udp)) if udp.destination_port() == DHCP_PORTS.0 => {
            GuestRequest::Dhcp(udp.payload())
        }
        (NetSlice::Ipv6(ip), TransportSlice::Udp(udp)) if udp.destination_port() == DHCP6_PORTS.0 => {
            GuestRequest::Dhcp6(ip.header().source_addr(), udp.payload())
        }
        (NetSlice::Ipv6(_), TransportSlice::Icmpv6(icmp)) if icmp.type_u8() == ROUTER_DISCOVERY_TYPES.0 => {
            GuestRequest::RouterSolicitation
        }
        _ => return None,
    };
    Some((MacAddress(ethernet.source()), request))
}

pub(crate) fn build_dhcp_frame(from: (MacAddress, Ipv4Addr), to: (MacAddress, Ipv4Addr), message: &[u8]) -> Vec<u8> {
    let builder = PacketBuilder::ethernet2(from.0.0, to.0.0).ipv4(from.1.octets(), to.1.octets(), 64);
    write_udp_frame(builder.udp(DHCP_PORTS.0, DHCP_PORTS.1), message)
}

pub(crate) fn build_dhcp6_frame(from: (MacAddress, Ipv6Addr), to: (MacAddress, Ipv6Addr), message: &[u8]) -> Vec<u8> {
    let builder = PacketBuilder::ethernet2(from.0.0, to.0.0).ipv6(from.1.octets(), to.1.octets(), 64);
    write_udp_frame(builder.udp(DHCP6_PORTS.0, DHCP6_PORTS.1), message)
}

/// A router advertisement. Its IPv6 destination is always the all-nodes address, but the frame may go to a single NIC.
/// `head` follows the checksum.
pub(crate) fn build_advertisement_frame(
    from: (MacAddress, Ipv6Addr),
    to: MacAddress,
    head: [u8; 4],
    rest: &[u8],
) -> Vec<u8> {
    let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    // Guests accept only advertisements that no router has forwarded, which a hop limit of 255 proves.
    let builder = PacketBuilder::ethernet2(from.0.0, to.0).ipv6(from.1.octets(), all_nodes.octets(), 255);
    let builder = builder.icmpv6_raw(ROUTER_DISCOVERY_TYPES.1, 0, head);
    let mut frame = Vec::with_capacity(builder.size(rest.len()));
    builder.write(&mut frame, rest).expect("the message fits into a packet, and writing to a Vec cannot fail");
    frame
}

fn write_udp_frame(builder: etherparse::PacketBuilderStep<etherparse::UdpHeader>, message: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(builder.size(message.len()));
    builder.write(&mut frame, message).expect("the message fits into a packet, and writing to a Vec cannot fail");
    frame
}

/// The kernel's filter for these frames, so that other traffic of guests does not wake the daemon.
pub(crate) const GUEST_REQUEST_FILTER: [BpfInstruction; 19] = {
    const TAKE: usize = 17;
    const LEAVE: usize = 18;
    [
        load_half(12),                                                                      // the type of the frame
        jump_if_equal(1, 0x0800, 2, 9),                                                     // IPv4?
        load_byte(23),                                                                      // its protocol
        jump_if_equal(3, 17, 4, LEAVE),                                                     // UDP?
        load_half(20),                                                                      // its fragment offset
        BpfInstruction { code: 0x45, skip_if_true: 12, skip_if_false: 0, operand: 0x1fff }, // not the first fragment? reject
        BpfInstruction { code: 0xb1, skip_if_true: 0, skip_if_false: 0, operand: 14 }, // the length of the IPv4 header
        BpfInstruction { code: 0x48, skip_if_true: 0, skip_if_false: 0, operand: 16 }, // the destination port after it
        jump_if_equal(8, DHCP_PORTS.0 as u32, TAKE, LEAVE),
        jump_if_equal(9, 0x86dd, 10, LEAVE), // IPv6?
        load_byte(20),                       // its protocol
        jump_if_equal(11, 17, 12, 14),       // UDP?
        load_half(56),                       // the destination port
        jump_if_equal(13, DHCP6_PORTS.0 as u32, TAKE, LEAVE),
        jump_if_equal(14, 58, 15, LEAVE), // ICMPv6?
        load_byte(54),                    // its type
        jump_if_equal(16, ROUTER_DISCOVERY_TYPES.0 as u32, TAKE, LEAVE),
        accept_frame(),
        reject_frame(),
    ]
};

#[expect(clippy::cast_possible_truncation, reason = "frames are shorter than 4 GiB")]
pub(crate) const fn accept_frame() -> BpfInstruction {
    BpfInstruction { code: 0x06, skip_if_true: 0, skip_if_false: 0, operand: MAX_FRAME_BYTES as u32 }
}

pub(crate) const fn reject_frame() -> BpfInstruction {
    BpfInstruction { operand: 0, ..accept_frame() }
}

pub(crate) const fn load_half(offset: u32) -> BpfInstruction {
    BpfInstruction { code: 0x28, skip_if_true: 0, skip_if_false: 0, operand: offset }
}

pub(crate) const fn load_byte(offset: u32) -> BpfInstruction {
    BpfInstruction { code: 0x30, skip_if_true: 0, skip_if_false: 0, operand: offset }
}

/// The instruction at `position` that jumps to `yes` if the loaded value is `value`, and to `no` otherwise.
#[expect(clippy::cast_possible_truncation, reason = "the program is shorter than 256 instructions")]
pub(crate) const fn jump_if_equal(position: usize, value: u32, yes: usize, no: usize) -> BpfInstruction {
    BpfInstruction {
        code: 0x15,
        skip_if_true: (yes - position - 1) as u8,
        skip_if_false: (no - position - 1) as u8,
        operand: value,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GUEST_MAC: MacAddress = MacAddress([0x52, 0x54, 0, 0, 0, 1]);

    #[test]
    fn dhcp_frame_yields_payload_and_source_mac() {
        let builder = PacketBuilder::ethernet2(GUEST_MAC.0, [0xff; 6]).ipv4([0; 4], [255; 4], 64).udp(68, 67);
        let mut frame = Vec::new();
        builder.write(&mut frame, b"hello").unwrap();
        assert_eq!(parse_request(&frame), Some((GUEST_MAC, GuestRequest::Dhcp(b"hello"))));
        let builder = PacketBuilder::ethernet2(GUEST_MAC.0, [0xff; 6]).ipv4([0; 4], [255; 4], 64).udp(68, 53);
        let mut frame = Vec::new();
        builder.write(&mut frame, b"hello").unwrap();
        assert_eq!(parse_request(&frame), None);
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_frames_never_panics(
            mut frame in proptest::collection::vec(any::<u8>(), 0..200),
            kind in prop_oneof![Just([8, 0]), Just([0x86, 0xdd]), any::<[u8; 2]>()],
        ) {
            if frame.len() > 14 {
                frame[12..14].copy_from_slice(&kind);
            }
            let _ = parse_request(&frame);
        }
    }
}
