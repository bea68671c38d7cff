//! DHCP server: each NIC always gets the address that the controllers assigned to it.
//!
//! There are no leases to store. Guests get their address for a year and renew it twice a day, so they learn of changes,
//! and no guest loses its address while the host's daemon is down.

use std::net::{IpAddr, Ipv4Addr};

use berth_model::network::{HostNic, MacAddress};
use dhcproto::v4::{DhcpOption, Message, MessageType, Opcode, OptionCode};
use dhcproto::{Decodable as _, Encodable as _};

use crate::guests::NetworkGuests;

/// Lease time: one year.
pub(crate) const LEASE_SECONDS: u32 = 365 * 24 * 3600;
/// Time until a guest renews its lease.
pub(crate) const RENEWAL_SECONDS: u32 = 12 * 3600;
/// The same for a NIC without the default route. It gets the route in this way when the NIC before it was detached.
const SHORT_RENEWAL_SECONDS: u32 = 120;
/// Time until a guest without an answer asks all servers by broadcast.
pub(crate) const REBINDING_SECONDS: u32 = 30 * 24 * 3600;

/// Length of the fixed part of a message, including the magic number before the options.
const FIXED_HEADER_BYTES: usize = 240;

/// A response and its destination.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DhcpResponse {
    pub(crate) destination_mac: MacAddress,
    pub(crate) destination_ip: Ipv4Addr,
    pub(crate) message: Vec<u8>,
}

/// The response to a message from the NIC `mac`; `None` if the NIC is unknown, the message names another one, or it needs
/// no response.
pub(crate) fn respond(guests: &NetworkGuests, mac: MacAddress, request: &[u8]) -> Option<DhcpResponse> {
    let nic = guests.by_mac(mac)?;
    let request = Message::decode(&mut dhcproto::Decoder::new(&sanitised_message(request)?)).ok()?;
    if request.opcode() != Opcode::BootRequest || request.hlen() != 6 || request.chaddr() != mac.0 {
        return None;
    }
    let gateway = guests.network.spec.gateway_v4();
    if let Some(DhcpOption::ServerIdentifier(server)) = request.opts().get(OptionCode::ServerIdentifier)
        && *server != gateway
    {
        return None;
    }
    let Some(DhcpOption::MessageType(kind)) = request.opts().get(OptionCode::MessageType) else { return None };
    let desired = match request.opts().get(OptionCode::RequestedIpAddress) {
        Some(DhcpOption::RequestedIpAddress(address)) => *address,
        _ => request.ciaddr(),
    };
    let kind = match kind {
        MessageType::Discover => MessageType::Offer,
        MessageType::Request if desired == nic.address.v4 => MessageType::Ack,
        // The guest had another address before, perhaps in another network, and must start again.
        MessageType::Request => MessageType::Nak,
        MessageType::Inform => MessageType::Ack,
        _ => return None,
    };
    let is_inform = request.opts().get(OptionCode::MessageType) == Some(&DhcpOption::MessageType(MessageType::Inform));
    let message = build_response(guests, nic, &request, kind, is_inform)?;
    let broadcast = (MacAddress([0xff; 6]), Ipv4Addr::BROADCAST);
    let (mac, address) = match kind {
        MessageType::Nak => broadcast,
        _ if !request.ciaddr().is_unspecified() => (mac, request.ciaddr()),
        _ if request.flags().broadcast() => broadcast,
        _ => (mac, nic.address.v4),
    };
    Some(DhcpResponse { destination_mac: mac, destination_ip: address, message })
}

/// Copies the message with only the options that matter here, and only if they have the right length: message type,
/// requested address and server identifier.
///
/// The DHCP library panics on some invalid options, and guests may send anything.
fn sanitised_message(message: &[u8]) -> Option<Vec<u8>> {
    let (head, mut options) = message.split_at_checked(FIXED_HEADER_BYTES)?;
    let mut minimal = head.to_vec();
    while let [code, rest @ ..] = options {
        options = match (code, rest) {
            (0, rest) => rest,
            (255, _) => break,
            (code, [length, rest @ ..]) => {
                let (value, behind) = rest.split_at_checked(usize::from(*length))?;
                if matches!((code, length), (50 | 54, 4) | (53, 1)) {
                    minimal.extend([*code, *length]);
                    minimal.extend(value);
                }
                behind
            }
            (_, []) => return None,
        };
    }
    minimal.push(255);
    Some(minimal)
}

fn build_response(
    guests: &NetworkGuests,
    nic: &HostNic,
    request: &Message,
    kind: MessageType,
    is_inform: bool,
) -> Option<Vec<u8>> {
    let spec = &guests.network.spec;
    let gateway = spec.gateway_v4();
    let mut answer = Message::new_with_id(
        request.xid(),
        if kind == MessageType::Nak { Ipv4Addr::UNSPECIFIED } else { request.ciaddr() },
        if kind == MessageType::Nak || is_inform { Ipv4Addr::UNSPECIFIED } else { nic.address.v4 },
        Ipv4Addr::UNSPECIFIED,
        request.giaddr(),
        request.chaddr(),
    );
    answer.set_opcode(Opcode::BootReply).set_flags(request.flags());
    let options = answer.opts_mut();
    options.insert(DhcpOption::MessageType(kind));
    options.insert(DhcpOption::ServerIdentifier(gateway));
    if kind != MessageType::Nak {
        if !is_inform {
            options.insert(DhcpOption::AddressLeaseTime(LEASE_SECONDS));
            let renewal = if nic.has_default_route { RENEWAL_SECONDS } else { SHORT_RENEWAL_SECONDS };
            options.insert(DhcpOption::Renewal(renewal));
            options.insert(DhcpOption::Rebinding(REBINDING_SECONDS));
        }
        options.insert(DhcpOption::SubnetMask(spec.v4.netmask()));
        if nic.has_default_route {
            options.insert(DhcpOption::Router(vec![gateway]));
        }
        let servers = guests.dns_servers_for(&nic.dns).into_iter().filter_map(|server| match server {
            IpAddr::V4(server) => Some(server),
            IpAddr::V6(_) => None,
        });
        let servers: Vec<Ipv4Addr> = servers.collect();
        if !servers.is_empty() {
            options.insert(DhcpOption::DomainNameServer(servers));
        }
        options.insert(DhcpOption::Hostname(nic.hostname.to_string()));
        options.insert(DhcpOption::DomainName(guests.guest_domain().to_ascii().trim_end_matches('.').to_owned()));
        options.insert(DhcpOption::DomainSearch(guests.search_domains_for(&nic.dns)));
        options.insert(DhcpOption::InterfaceMtu(spec.link.mtu));
    }
    answer.to_vec().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{guests, nic};

    fn build_request(kind: MessageType, mac: MacAddress, desired: Option<Ipv4Addr>) -> Vec<u8> {
        let none = Ipv4Addr::UNSPECIFIED;
        let mut message = Message::new_with_id(7, none, none, none, none, &mac.0);
        message.opts_mut().insert(DhcpOption::MessageType(kind));
        if let Some(desired) = desired {
            message.opts_mut().insert(DhcpOption::RequestedIpAddress(desired));
        }
        message.to_vec().unwrap()
    }

    fn parse_response(answer: &DhcpResponse) -> Message {
        Message::decode(&mut dhcproto::Decoder::new(&answer.message)).unwrap()
    }

    #[test]
    fn nic_gets_its_assigned_address() {
        let (guests, nic) = (guests(1, 2), nic(1, 1));
        let offer =
            respond(&guests, nic.address.mac, &build_request(MessageType::Discover, nic.address.mac, None)).unwrap();
        assert_eq!((offer.destination_mac, offer.destination_ip), (nic.address.mac, nic.address.v4));
        let message = parse_response(&offer);
        assert_eq!((message.xid(), message.yiaddr()), (7, nic.address.v4));
        let mut options: Vec<String> = message.opts().iter().map(|(_, option)| format!("{option:?}")).collect();
        options.sort();
        insta::assert_snapshot!(options.join("\n"));
        let request = build_request(MessageType::Request, nic.address.mac, Some(nic.address.v4));
        let given = parse_response(&respond(&guests, nic.address.mac, &request).unwrap());
        assert_eq!(given.opts().msg_type(), Some(MessageType::Ack));
    }

    #[test]
    fn later_nic_gets_no_router_and_asks_again_soon() {
        let (mut guests, mac) = (guests(1, 1), nic(1, 0).address.mac);
        guests.nics[0].has_default_route = false;
        let offer = parse_response(&respond(&guests, mac, &build_request(MessageType::Discover, mac, None)).unwrap());
        assert_eq!(offer.opts().get(OptionCode::Router), None);
        assert_eq!(offer.opts().get(OptionCode::Renewal), Some(&DhcpOption::Renewal(120)));
    }

    #[test]
    fn request_for_old_address_gets_nak() {
        let (guests, mac) = (guests(1, 2), nic(1, 1).address.mac);
        let request = build_request(MessageType::Request, mac, Some("192.0.2.7".parse().unwrap()));
        let refused = parse_response(&respond(&guests, mac, &request).unwrap());
        assert_eq!((refused.opts().msg_type(), refused.yiaddr()), (Some(MessageType::Nak), Ipv4Addr::UNSPECIFIED));
    }

    #[test]
    fn unknown_or_mismatched_mac_gets_no_answer() {
        let (guests, one, two) = (guests(1, 2), nic(1, 0).address.mac, nic(1, 1).address.mac);
        let outsider = MacAddress([2, 0, 0, 0, 0, 9]);
        assert_eq!(respond(&guests, outsider, &build_request(MessageType::Discover, outsider, None)), None);
        assert_eq!(respond(&guests, one, &build_request(MessageType::Discover, two, None)), None);
    }

    proptest! {
        #[test]
        fn arbitrary_messages_never_panic(mut message in proptest::collection::vec(any::<u8>(), 0..600)) {
            let (guests, mac) = (guests(1, 1), nic(1, 0).address.mac);
            let _ = respond(&guests, mac, &message);
            // The same data after a valid header.
            let head = build_request(MessageType::Request, mac, None);
            message.splice(..0, head[..240].iter().copied());
            let _ = respond(&guests, mac, &message);
        }
    }
}
