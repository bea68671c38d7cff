//! DHCP server for IPv6; works like [`crate::dhcp`].

use std::net::{IpAddr, Ipv6Addr};

use berth_model::network::MacAddress;
use dhcproto::v6::{DhcpOption, DhcpOptions, IAAddr, IANA, Message, MessageType, OptionCode, Status, StatusCode};
use dhcproto::{Decodable as _, Encodable as _};

use crate::dhcp::{LEASE_SECONDS, REBINDING_SECONDS, RENEWAL_SECONDS};
use crate::guests::NetworkGuests;
use crate::names::gateway_mac;

/// The response to a message from the NIC `mac`; `None` if the NIC is unknown or the message needs no response.
pub(crate) fn respond(guests: &NetworkGuests, mac: MacAddress, request: &[u8]) -> Option<Vec<u8>> {
    let nic = guests.by_mac(mac)?;
    let request = Message::decode(&mut dhcproto::Decoder::new(&sanitised_message(request)?)).ok()?;
    let server = server_id(guests.network.number);
    if let Some(DhcpOption::ServerId(server_id)) = request.opts().get(OptionCode::ServerId)
        && *server_id != server
    {
        return None;
    }
    let is_rapid = request.opts().get(OptionCode::RapidCommit).is_some();
    let (kind, gives_addresses) = match request.msg_type() {
        MessageType::Solicit if is_rapid => (MessageType::Reply, true),
        MessageType::Solicit => (MessageType::Advertise, true),
        MessageType::Request | MessageType::Renew | MessageType::Rebind => (MessageType::Reply, true),
        MessageType::Confirm | MessageType::Release | MessageType::Decline | MessageType::InformationRequest => {
            (MessageType::Reply, false)
        }
        _ => return None,
    };
    let mut answer = Message::new_with_id(kind, request.xid());
    let options = answer.opts_mut();
    options.insert(DhcpOption::ServerId(server));
    if let Some(client) = request.opts().get(OptionCode::ClientId) {
        options.insert(client.clone());
    }
    if is_rapid && kind == MessageType::Reply && request.msg_type() == MessageType::Solicit {
        options.insert(DhcpOption::RapidCommit);
    }
    if request.msg_type() == MessageType::Solicit {
        // The guest need not wait for other servers.
        options.insert(DhcpOption::Preference(255));
    }
    if request.msg_type() == MessageType::Confirm {
        let fits = requested_addresses(request.opts()).all(|address| address == nic.address.v6);
        let status = if fits { Status::Success } else { Status::NotOnLink };
        options.insert(DhcpOption::StatusCode(StatusCode { status, msg: String::new() }));
    }
    if gives_addresses {
        for association in first_client_association(request.opts()) {
            options.insert(DhcpOption::IANA(grant_address(association, nic.address.v6)));
        }
    }
    let servers = guests.dns_servers_for(&nic.dns).into_iter().filter_map(|server| match server {
        IpAddr::V6(server) => Some(server),
        IpAddr::V4(_) => None,
    });
    let servers: Vec<Ipv6Addr> = servers.collect();
    if !servers.is_empty() {
        options.insert(DhcpOption::DomainNameServers(servers));
    }
    options.insert(DhcpOption::DomainSearchList(guests.search_domains_for(&nic.dns)));
    answer.to_vec().ok()
}

/// Length of the fixed part of a message: its type and transaction ID.
const FIXED_HEADER_BYTES: usize = 4;
/// Codes of the options that matter here.
const OPTION_CLIENT_ID: u16 = 1;
const OPTION_SERVER_ID: u16 = 2;
const OPTION_IA_NA: u16 = 3;
const OPTION_IA_ADDRESS: u16 = 5;
const OPTION_RAPID_COMMIT: u16 = 14;

/// Copies the message with only the options that matter here, and only if they have the right length. The DHCP library
/// panics on other options that are too short, and nesting could be arbitrarily deep.
fn sanitised_message(message: &[u8]) -> Option<Vec<u8>> {
    let (head, rest) = message.split_at_checked(FIXED_HEADER_BYTES)?;
    let mut minimal = head.to_vec();
    for (code, value) in parse_options(rest) {
        match code {
            OPTION_CLIENT_ID | OPTION_SERVER_ID => append_option(&mut minimal, code, value),
            OPTION_RAPID_COMMIT => append_option(&mut minimal, code, &[]),
            OPTION_IA_NA => {
                // An ID and two times, followed by addresses. Each address has two times and options that do not matter
                // here.
                let Some((fixed, named)) = value.split_at_checked(12) else { continue };
                let mut association = fixed.to_vec();
                let addresses = parse_options(named).filter(|(code, _)| *code == OPTION_IA_ADDRESS);
                for address in addresses.filter_map(|(_, value)| value.get(..24)) {
                    append_option(&mut association, OPTION_IA_ADDRESS, address);
                }
                append_option(&mut minimal, code, &association);
            }
            _ => {}
        }
    }
    Some(minimal)
}

/// Codes and values of the options, up to the first truncated one.
fn parse_options(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let ([c0, c1, l0, l1], rest) = bytes.split_first_chunk()?;
        let (value, behind) = rest.split_at_checked(usize::from(u16::from_be_bytes([*l0, *l1])))?;
        bytes = behind;
        Some((u16::from_be_bytes([*c0, *c1]), value))
    })
}

fn append_option(options: &mut Vec<u8>, code: u16, value: &[u8]) {
    let length = u16::try_from(value.len()).expect("the value is part of an option with a 16-bit length");
    options.extend(code.to_be_bytes());
    options.extend(length.to_be_bytes());
    options.extend(value);
}

/// The gateway's server identifier, which is the same on every host.
fn server_id(number: u32) -> Vec<u8> {
    // DUID type 3 ("DUID-LL"), hardware type 1 (Ethernet).
    [&[0, 3, 0, 1], &gateway_mac(number).0[..]].concat()
}

/// The first identity association of a client. A NIC has only one.
fn first_client_association(options: &DhcpOptions) -> impl Iterator<Item = &IANA> {
    let all = options.get_all(OptionCode::IANA).unwrap_or_default();
    all.iter()
        .filter_map(|option| if let DhcpOption::IANA(association) = option { Some(association) } else { None })
        .take(1)
}

/// The addresses that a client names.
fn requested_addresses(options: &DhcpOptions) -> impl Iterator<Item = Ipv6Addr> {
    first_client_association(options).flat_map(|association| option_addresses(&association.opts))
}

fn option_addresses(options: &DhcpOptions) -> impl Iterator<Item = Ipv6Addr> {
    let all = options.get_all(OptionCode::IAAddr).unwrap_or_default();
    all.iter().filter_map(|option| if let DhcpOption::IAAddr(address) = option { Some(address.addr) } else { None })
}

/// Grants `address`, and revokes all other addresses that the client names.
fn grant_address(server_id: &IANA, address: Ipv6Addr) -> IANA {
    let mut opts = DhcpOptions::new();
    let mut insert = |addr, life| {
        let address = IAAddr { addr, preferred_life: life, valid_life: life, opts: DhcpOptions::new() };
        opts.insert(DhcpOption::IAAddr(address));
    };
    insert(address, LEASE_SECONDS);
    for old in option_addresses(&server_id.opts).filter(|old| *old != address).take(4) {
        insert(old, 0);
    }
    IANA { id: server_id.id, t1: RENEWAL_SECONDS, t2: REBINDING_SECONDS, opts }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{guests, nic};

    fn build_request(kind: MessageType, named: &[Ipv6Addr]) -> Vec<u8> {
        let mut message = Message::new_with_id(kind, [1, 2, 3]);
        message.opts_mut().insert(DhcpOption::ClientId(vec![9, 9]));
        let mut opts = DhcpOptions::new();
        for &addr in named {
            opts.insert(DhcpOption::IAAddr(IAAddr {
                addr,
                preferred_life: 1,
                valid_life: 1,
                opts: DhcpOptions::new(),
            }));
        }
        message.opts_mut().insert(DhcpOption::IANA(IANA { id: 5, t1: 0, t2: 0, opts }));
        message.to_vec().unwrap()
    }

    #[test]
    fn assigned_address_replaces_old_one() {
        let (guests, nic, old) = (guests(1, 2), nic(1, 1), "fd00::77".parse().unwrap());
        let bytes = respond(&guests, nic.address.mac, &build_request(MessageType::Request, &[old])).unwrap();
        let message = Message::decode(&mut dhcproto::Decoder::new(&bytes)).unwrap();
        assert_eq!((message.msg_type(), message.xid()), (MessageType::Reply, [1, 2, 3]));
        let options: Vec<String> = message.opts().iter().map(|option| format!("{option:?}")).collect();
        insta::assert_snapshot!(options.join("\n"));
    }

    #[test]
    fn foreign_address_is_not_confirmed() {
        let (guests, nic) = (guests(1, 2), nic(1, 1));
        let status = |named| {
            let bytes = respond(&guests, nic.address.mac, &build_request(MessageType::Confirm, &[named])).unwrap();
            let message = Message::decode(&mut dhcproto::Decoder::new(&bytes)).unwrap();
            match message.opts().get(OptionCode::StatusCode) {
                Some(DhcpOption::StatusCode(code)) => code.status,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(status(nic.address.v6), Status::Success);
        assert_eq!(status("fd00::77".parse().unwrap()), Status::NotOnLink);
    }

    #[test]
    fn truncated_options_are_ignored() {
        let (guests, mac) = (guests(1, 2), nic(1, 1).address.mac);
        let whole = respond(&guests, mac, &build_request(MessageType::Solicit, &[])).unwrap();
        // Options for status, vendor data and vendor class that are shorter than their fixed parts.
        let short = [0, 13, 0, 1, 0, 0, 17, 0, 0, 0, 16, 0, 3, 0, 0, 0];
        let request = build_request(MessageType::Solicit, &[]);
        let (head, options) = request.split_at(FIXED_HEADER_BYTES);
        assert_eq!(respond(&guests, mac, &[head, &short, options].concat()), Some(whole.clone()));
        let association = [&[0, 3, 0, 28, 0, 0, 0, 5], &[0; 8][..], &short].concat();
        let client = [0, 1, 0, 2, 9, 9];
        assert_eq!(respond(&guests, mac, &[head, &client, &association].concat()), Some(whole));
    }

    #[test]
    fn unknown_mac_gets_no_answer() {
        assert_eq!(respond(&guests(1, 2), MacAddress([2; 6]), &build_request(MessageType::Solicit, &[])), None);
    }

    proptest! {
        #[test]
        fn arbitrary_messages_never_panic(kind in 0_u8..16, rest in proptest::collection::vec(any::<u8>(), 0..600)) {
            let (guests, mac) = (guests(1, 1), nic(1, 0).address.mac);
            let _ = respond(&guests, mac, &[&[kind, 1, 2, 3], &rest[..]].concat());
        }
    }
}
