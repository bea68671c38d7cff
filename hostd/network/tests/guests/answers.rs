//! Responses of the gateway: router advertisements, DHCP and DNS, over IPv4 and IPv6.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use berth_hostnet::gateway_mac;
use berth_model::network::{HostNic, MacAddress};
use dhcproto::{Decodable as _, Encodable as _, v4, v6};
use etherparse::{NetSlice, SlicedPacket, TransportSlice};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use nix::sched::{CloneFlags, unshare};

use crate::world::{
    HOST_ADDRESSES, INTERNET_SERVER_ADDRESSES, Port, ROUTER_MAC, TestHost, UPLINK_MAC, addresses, icmp6, network, nic,
    populate_neighbours, run_ip, udp,
};

const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0x77);

/// Source, source port, destination port and payload of a UDP packet.
fn parse_udp_packet(frame: &[u8]) -> Option<(IpAddr, u16, u16, Vec<u8>)> {
    let packet = SlicedPacket::from_ethernet(frame).ok()?;
    let from = match packet.net? {
        NetSlice::Ipv4(ip) => ip.header().source_addr().into(),
        NetSlice::Ipv6(ip) => ip.header().source_addr().into(),
        NetSlice::Arp(_) => return None,
    };
    let TransportSlice::Udp(udp) = packet.transport? else { return None };
    Some((from, udp.source_port(), udp.destination_port(), udp.payload().to_vec()))
}

/// Sends a router solicitation and waits for the advertisement. The gateway sends it only when its other services are
/// ready.
fn solicit_router(port: &Port) -> Vec<u8> {
    let all_routers = (MacAddress([0x33, 0x33, 0, 0, 0, 2]), Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2));
    port.send(&icmp6((port.mac, LINK_LOCAL), all_routers, 133, &[]));
    port.wait_for("a router", |frame| (frame[12..14] == [0x86, 0xdd] && frame[54] == 134).then(|| frame.to_vec())).0
}

fn build_dns_query(id: u16, name: &str) -> Vec<u8> {
    let mut message = Message::new(id, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    message.to_vec().unwrap()
}

/// Sends a DNS query to the gateway in one packet.
fn send_dns_query(port: &Port, nic: &HostNic, gateway: IpAddr, request: &[u8]) {
    let own = addresses(nic)[usize::from(gateway.is_ipv6())];
    port.send(&udp((port.mac, own, 5353), (gateway_mac(1), gateway, 53), request));
}

fn wait_for_dns_response(port: &Port, id: u16) -> Message {
    let is_it = |frame: &[u8]| {
        let (_, from_port, _, payload) = parse_udp_packet(frame)?;
        Message::from_vec(&payload).ok().filter(|message| from_port == 53 && message.metadata.id == id)
    };
    port.wait_for("a DNS response", is_it).0
}

#[test]
fn guest_gets_address_by_dhcp_v4_and_v6() {
    let world = TestHost::new();
    let me = nic(1, 1);
    world.net.reconcile(&[network(1)], std::slice::from_ref(&me)).unwrap();
    let (port, mac) = (Port::of(&me), me.address.mac);
    assert_eq!(solicit_router(&port)[21], 255, "no router has forwarded it");

    let none = Ipv4Addr::UNSPECIFIED;
    let mut desired = None;
    for (requested, expected) in
        [(v4::MessageType::Discover, v4::MessageType::Offer), (v4::MessageType::Request, v4::MessageType::Ack)]
    {
        let mut message = v4::Message::new_with_id(7, none, none, none, none, &mac.0);
        message.opts_mut().insert(v4::DhcpOption::MessageType(requested));
        if let Some(address) = desired {
            message.opts_mut().insert(v4::DhcpOption::RequestedIpAddress(address));
        }
        let broadcast = (MacAddress([0xff; 6]), Ipv4Addr::BROADCAST.into(), 67);
        port.send(&udp((mac, none.into(), 68), broadcast, &message.to_vec().unwrap()));
        let ((from, payload), _) = port.wait_for("a DHCP response", |frame| {
            parse_udp_packet(frame).filter(|found| found.2 == 68).map(|(from, _, _, payload)| (from, payload))
        });
        let answer = v4::Message::decode(&mut dhcproto::Decoder::new(&payload)).unwrap();
        assert_eq!(from, IpAddr::from(network(1).spec.gateway_v4()));
        assert_eq!((answer.opts().msg_type(), answer.yiaddr()), (Some(expected), me.address.v4));
        desired = Some(answer.yiaddr());
    }

    let mut message = v6::Message::new_with_id(v6::MessageType::Solicit, [1, 2, 3]);
    message.opts_mut().insert(v6::DhcpOption::ClientId(vec![1]));
    message.opts_mut().insert(v6::DhcpOption::IANA(v6::IANA { id: 1, t1: 0, t2: 0, opts: v6::DhcpOptions::new() }));
    let servers = (MacAddress([0x33, 0x33, 0, 1, 0, 2]), "ff02::1:2".parse().unwrap(), 547);
    port.send(&udp((mac, LINK_LOCAL.into(), 546), servers, &message.to_vec().unwrap()));
    let (payload, _) = port.wait_for("a DHCPv6 response", |frame| {
        parse_udp_packet(frame).filter(|found| found.2 == 546).map(|(_, _, _, payload)| payload)
    });
    assert!(payload.windows(16).any(|window| window == me.address.v6.octets()));
}

#[test]
fn dns_answers_guests_forwards_and_ignores_outsiders() {
    let world = TestHost::new();
    let (me, other) = (nic(1, 1), nic(1, 2));
    world.net.reconcile(&[network(1)], &[me.clone(), other.clone()]).unwrap();
    let port = Port::of(&me);
    solicit_router(&port);
    populate_neighbours(&port, &me, 1);
    let spec = network(1).spec;
    let gateways: [IpAddr; 2] = [spec.gateway_v4().into(), spec.gateway_v6().into()];
    for (id, gateway) in (1..).zip(gateways) {
        send_dns_query(&port, &me, gateway, &build_dns_query(id, "guest-1-2."));
        let answer = wait_for_dns_response(&port, id);
        assert_eq!(answer.answers[0].data, RData::A(A(other.address.v4)));
    }

    // The host forwards unknown names with another transaction ID, and drops forged responses.
    send_dns_query(&port, &me, gateways[0], &build_dns_query(77, "example.com."));
    let ((hosts_port, requested), _) = world.uplink_port.wait_for("the forwarded query", |frame| {
        parse_udp_packet(frame).filter(|found| found.2 == 53).map(|(_, hosts_port, _, payload)| (hosts_port, payload))
    });
    let mut message = Message::from_vec(&requested).unwrap().into_response();
    let name = Name::from_ascii("example.com.").unwrap();
    let right = message.metadata.id;
    for (id, address) in [(right.wrapping_add(1), Ipv4Addr::new(6, 6, 6, 6)), (right, Ipv4Addr::new(93, 184, 0, 1))] {
        message.metadata.id = id;
        message.answers = vec![Record::from_rdata(name.clone(), 60, RData::A(A(address)))];
        world.uplink_port.send(&udp(
            (ROUTER_MAC, INTERNET_SERVER_ADDRESSES[0], 53),
            (UPLINK_MAC, HOST_ADDRESSES[0], hosts_port),
            &message.to_vec().unwrap(),
        ));
    }
    assert_eq!(wait_for_dns_response(&port, 77).answers[0].data, RData::A(A(Ipv4Addr::new(93, 184, 0, 1))));

    // The host is no open resolver: the gateway's address answers only on its bridge.
    for address in [gateways[0], HOST_ADDRESSES[0]] {
        world.uplink_port.send(&udp(
            (ROUTER_MAC, INTERNET_SERVER_ADDRESSES[0], 5353),
            (UPLINK_MAC, address, 53),
            &build_dns_query(5, "guest-1-2."),
        ));
    }
    send_dns_query(&port, &me, gateways[0], &build_dns_query(9, "guest-1-2."));
    wait_for_dns_response(&port, 9);
    let is_answer = |frame: &Vec<u8>| parse_udp_packet(frame).is_some_and(|(_, from_port, _, _)| from_port == 53);
    assert!(!world.uplink_port.received_frames().iter().any(is_answer));
}

#[test]
fn later_nic_gets_the_ipv6_route_when_it_becomes_first() {
    let world = TestHost::new();
    let later = HostNic { has_default_route: false, ..nic(1, 1) };
    world.net.reconcile(&[network(1)], std::slice::from_ref(&later)).unwrap();
    let port = Port::of(&later);
    let router_lifetime = |frame: &[u8]| u16::from_be_bytes([frame[60], frame[61]]);
    assert_eq!(router_lifetime(&solicit_router(&port)), 0);
    world.net.reconcile(&[network(1)], &[nic(1, 1)]).unwrap();
    port.wait_for("a default router", |frame| {
        (frame[12..14] == [0x86, 0xdd] && frame[54] == 134 && router_lifetime(frame) > 0).then_some(())
    });
}

#[test]
fn gateway_resolves_names_of_all_networks_of_a_vm() {
    let world = TestHost::new();
    let (me, neighbour, other_guest) = (nic(1, 1), nic(1, 2), nic(2, 2));
    let my_second = HostNic { vm: me.vm, index: 1, has_default_route: false, ..nic(2, 1) };
    world
        .net
        .reconcile(&[network(1), network(2)], &[me.clone(), my_second, neighbour.clone(), other_guest.clone()])
        .unwrap();
    for (requester, expected) in [(&me, vec![RData::A(A(other_guest.address.v4))]), (&neighbour, Vec::new())] {
        let port = Port::of(requester);
        solicit_router(&port);
        populate_neighbours(&port, requester, 1);
        send_dns_query(&port, requester, network(1).spec.gateway_v4().into(), &build_dns_query(1, "guest-2-2."));
        let answers: Vec<RData> = wait_for_dns_response(&port, 1).answers.into_iter().map(|found| found.data).collect();
        assert_eq!(answers, expected);
    }
}

#[test]
fn dns_works_over_tcp() {
    let world = TestHost::new();
    let me = nic(1, 1);
    world.net.reconcile(&[network(1)], std::slice::from_ref(&me)).unwrap();
    solicit_router(&Port::of(&me));
    // A TCP connection needs a kernel at the other end, so a veth pair connects the bridge with another network namespace.
    let (sender, thread) = mpsc::channel();
    let (plugged, is_plugged) = mpsc::channel::<()>();
    let address = me.address.v4;
    let guest = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        sender.send(nix::unistd::gettid()).unwrap();
        is_plugged.recv().unwrap();
        run_ip(&format!("addr add {address}/16 dev eth0"));
        run_ip("link set eth0 up");
        let mut connection = TcpStream::connect((network(1).spec.gateway_v4(), 53)).unwrap();
        connection.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut codes = Vec::new();
        for (id, name) in [(1, "guest-1-1."), (2, "guest-1-9.")] {
            let request = build_dns_query(id, name);
            connection.write_all(&u16::try_from(request.len()).unwrap().to_be_bytes()).unwrap();
            connection.write_all(&request).unwrap();
            let mut length = [0; 2];
            connection.read_exact(&mut length).unwrap();
            let mut answer = vec![0; u16::from_be_bytes(length).into()];
            connection.read_exact(&mut answer).unwrap();
            codes.push(Message::from_vec(&answer).unwrap().metadata.response_code);
        }
        codes
    });
    let thread = thread.recv().unwrap();
    run_ip(&format!("link add wire type veth peer name eth0 netns {thread}"));
    run_ip("link set wire master berth1 up");
    plugged.send(()).unwrap();
    assert_eq!(guest.join().unwrap(), [ResponseCode::NoError, ResponseCode::NXDomain]);
}
