//! Tests each row of the list of dropped packets in docs/operations/networks.md, over IPv4 and IPv6.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use berth_hostnet::{NeighbourSource, gateway_mac};
use berth_model::network::{HostNic, MacAddress};
use etherparse::PacketBuilder;

use crate::world::{
    CONTROLLER_ADDRESSES, HOST_ADDRESSES, INTERNET_SERVER_ADDRESSES, Port, ROUTER_MAC, TEST_TIMEOUT, TestHost,
    UPLINK_MAC, addresses, arp, contains_text, icmp6, network, nic, populate_neighbours, run_ip, udp,
};

const GATEWAY_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0x77);

fn gateways(number: u8) -> [IpAddr; 2] {
    let spec = network(number).spec;
    [spec.gateway_v4().into(), spec.gateway_v6().into()]
}

/// Inserts a fragment header into an IPv6 packet, as if it were the first of several fragments.
fn insert_fragment_header(mut frame: Vec<u8>) -> Vec<u8> {
    let carried = frame[20];
    frame[20] = 44;
    let length = u16::from_be_bytes([frame[18], frame[19]]) + 8;
    frame[18..20].copy_from_slice(&length.to_be_bytes());
    frame.splice(54..54, [carried, 0, 0, 1, 0, 0, 0, 7]);
    frame
}

/// Adds a VLAN tag to a frame.
fn add_vlan_tag(mut frame: Vec<u8>) -> Vec<u8> {
    frame.splice(12..12, [0x81, 0, 0, 5]);
    frame
}

#[test]
fn spoofed_frames_are_dropped() {
    let world = TestHost::new();
    let (me, other) = (nic(1, 1), nic(1, 2));
    world.net.reconcile(&[network(1)], &[me.clone(), other.clone()]).unwrap();
    let (from, to) = (Port::of(&me), Port::of(&other));
    let ([v4, v6], [other_v4, other_v6]) = (addresses(&me), addresses(&other));
    let mac = me.address.mac;
    let outsider = MacAddress([2, 0, 0, 0, 0, 0x99]);
    let to_other = |from_mac, from, port, to_port| {
        let to = if matches!(from, IpAddr::V4(_)) { other_v4 } else { other_v6 };
        udp((from_mac, from, port), (other.address.mac, to, to_port), b"hello")
    };
    let neighbour = |from: Ipv6Addr, kind: u8, target: Ipv6Addr| {
        icmp6((mac, from), (other.address.mac, other.address.v6), kind, &target.octets())
    };
    let gateway = network(1).spec.gateway_v4();

    let passes = [
        ("IPv4 from its own address", to_other(mac, v4, 1000, 2000)),
        ("IPv6 from its own address", to_other(mac, v6, 1000, 2000)),
        ("IPv6 from a link-local address", to_other(mac, LINK_LOCAL.into(), 1000, 2000)),
        ("ARP about itself", arp(mac, (mac, me.address.v4), other.address.v4, true)),
        ("an ARP probe for its own address", arp(mac, (mac, Ipv4Addr::UNSPECIFIED), me.address.v4, false)),
        ("a neighbour advertisement for itself", neighbour(me.address.v6, 136, me.address.v6)),
        ("a neighbour solicitation", neighbour(me.address.v6, 135, other.address.v6)),
    ];
    for (what, frame) in &passes {
        from.send(frame);
        to.wait_for(what, |come| (come == &frame[..]).then_some(()));
    }

    let refused = [
        ("IPv4 from another MAC address", to_other(outsider, v4, 1000, 2000)),
        ("IPv6 from another MAC address", to_other(outsider, v6, 1000, 2000)),
        ("IPv4 from the other guest's address", to_other(mac, other_v4, 1000, 2000)),
        ("IPv6 from the other guest's address", to_other(mac, other_v6, 1000, 2000)),
        ("IPv4 from the gateway's address", to_other(mac, gateway.into(), 1000, 2000)),
        ("IPv6 from the gateway's address", to_other(mac, gateways(1)[1], 1000, 2000)),
        ("IPv6 from the gateway's link-local address", to_other(mac, GATEWAY_LINK_LOCAL.into(), 1000, 2000)),
        ("IPv4 from an outside address", to_other(mac, INTERNET_SERVER_ADDRESSES[0], 1000, 2000)),
        ("IPv6 from an outside address", to_other(mac, INTERNET_SERVER_ADDRESSES[1], 1000, 2000)),
        ("ARP for the gateway", arp(mac, (mac, gateway), other.address.v4, true)),
        ("ARP for the other guest", arp(mac, (mac, other.address.v4), gateway, false)),
        ("ARP for another MAC address", arp(mac, (outsider, me.address.v4), other.address.v4, true)),
        ("a neighbour advertisement for the gateway", neighbour(me.address.v6, 136, network(1).spec.gateway_v6())),
        (
            "a neighbour advertisement for the gateway's link-local address",
            neighbour(LINK_LOCAL, 136, GATEWAY_LINK_LOCAL),
        ),
        ("a neighbour advertisement for the other guest", neighbour(me.address.v6, 136, other.address.v6)),
        ("a router advertisement", neighbour(LINK_LOCAL, 134, LINK_LOCAL)),
        ("a fragmented router advertisement", insert_fragment_header(neighbour(LINK_LOCAL, 134, LINK_LOCAL))),
        ("an ICMPv6 redirect", neighbour(LINK_LOCAL, 137, LINK_LOCAL)),
        ("a DHCP response", to_other(mac, v4, 67, 68)),
        ("a DHCPv6 response", to_other(mac, LINK_LOCAL.into(), 547, 546)),
        ("a VLAN tag", add_vlan_tag(to_other(mac, v4, 1000, 2000))),
        ("a VLAN tag and the other guest's address", add_vlan_tag(to_other(mac, other_v4, 1000, 2000))),
        ("a protocol other than IP", [&other.address.mac.0[..], &mac.0, &[0x88, 0xcc], &[0; 60]].concat()),
    ];
    let last = udp((mac, v4, 1000), (other.address.mac, other_v4, 2000), b"the last one");
    for (_, frame) in &refused {
        from.send(frame);
    }
    from.send(&last);
    let (_, before) = to.wait_for_text("the last one");
    for (what, frame) in &refused {
        assert!(!before.contains(frame), "{what} was not dropped");
    }
}

/// Pings the gateway and waits for the response: everything that was sent before has been processed by then. Returns the
/// frames that this port received meanwhile.
fn ping_gateway(port: &Port, nic: &HostNic, number: u8) -> Vec<Vec<u8>> {
    let spec = network(number).spec;
    let gateway = gateway_mac(number.into());
    let builder = PacketBuilder::ethernet2(port.mac.0, gateway.0);
    let mut frames = [Vec::new(), Vec::new()];
    let v4 = builder.ipv4(nic.address.v4.octets(), spec.gateway_v4().octets(), 64).icmpv4_echo_request(1, 1);
    v4.write(&mut frames[0], b"still there?").unwrap();
    let builder = PacketBuilder::ethernet2(port.mac.0, gateway.0);
    let v6 = builder.ipv6(nic.address.v6.octets(), spec.gateway_v6().octets(), 64).icmpv6_echo_request(1, 1);
    v6.write(&mut frames[1], b"still there?").unwrap();
    let mut before = Vec::new();
    for frame in frames {
        port.send(&frame);
        before.extend(port.wait_for_text("still there?").1);
    }
    before
}

#[test]
fn guests_reach_outside_but_no_blocked_address() {
    let world = TestHost::new();
    let (me, other) = (nic(1, 1), nic(2, 1));
    world.net.reconcile(&[network(1), network(2)], &[me.clone(), other.clone()]).unwrap();
    let (from, elsewhere) = (Port::of(&me), Port::of(&other));
    populate_neighbours(&elsewhere, &other, 2);
    populate_and_check_neighbours(&world, &from, &me);
    let gateway = gateway_mac(1);
    // An IPv6 socket may be limited to IPv6 by a kernel setting; this one must receive both.
    let host = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 7777)).unwrap();
    host.set_nonblocking(true).unwrap();

    // To the outside and back, with the host's address as source.
    for (own, (far, hosts)) in addresses(&me).into_iter().zip(INTERNET_SERVER_ADDRESSES.into_iter().zip(HOST_ADDRESSES))
    {
        from.send(&udp((from.mac, own, 1000), (gateway, far, 2000), b"out"));
        let (out, _) = world.uplink_port.wait_for_text("out");
        let packet = etherparse::SlicedPacket::from_ethernet(&out).unwrap();
        let Some(etherparse::TransportSlice::Udp(ports)) = packet.transport else { panic!("{packet:?}") };
        assert!(out.windows(4).any(|window| match hosts {
            IpAddr::V4(hosts) => window == hosts.octets(),
            IpAddr::V6(hosts) => window == &hosts.octets()[12..],
        }));
        world.uplink_port.send(&udp((ROUTER_MAC, far, 2000), (UPLINK_MAC, hosts, ports.source_port()), b"back"));
        from.wait_for_text("back");
    }

    // Blocked addresses: the host, its own networks, other projects and the controllers.
    let [other_v4, other_v6] = addresses(&other);
    let (their_gateways, my_gateways) = (gateways(2), gateways(1));
    let blocked: [(&str, IpAddr); 13] = [
        ("the host's own IPv4 address", HOST_ADDRESSES[0]),
        ("the host's own IPv6 address", HOST_ADDRESSES[1]),
        ("another port of the gateway", my_gateways[0]),
        ("another port of the gateway by IPv6", my_gateways[1]),
        ("the other project's gateway", their_gateways[0]),
        ("the other project's gateway by IPv6", their_gateways[1]),
        ("the other project's guest", other_v4),
        ("the other project's guest by IPv6", other_v6),
        ("a controller", CONTROLLER_ADDRESSES[0]),
        ("a controller by IPv6", CONTROLLER_ADDRESSES[1]),
        ("a cloud's secrets", "169.254.169.254".parse().unwrap()),
        ("the host's loopback", "127.0.0.1".parse().unwrap()),
        ("the gateway on the link", GATEWAY_LINK_LOCAL.into()),
    ];
    for (what, address) in blocked {
        let own = addresses(&me)[usize::from(address.is_ipv6())];
        from.send(&udp((from.mac, own, 1000), (gateway, address, 7777), what.as_bytes()));
        if address == their_gateways[0] || address == their_gateways[1] {
            // The gateway of the other project does not answer DNS queries either.
            from.send(&udp((from.mac, own, 1000), (gateway, address, 53), what.as_bytes()));
        }
    }
    ping_gateway(&from, &me, 1);
    let reached = ping_gateway(&elsewhere, &other, 2);
    let received = host.recv(&mut [0; 100]).map_err(|error| error.kind());
    assert_eq!(received, Err(ErrorKind::WouldBlock), "the host received a packet of a guest");
    let got_out: Vec<Vec<u8>> = world.uplink_port.received_frames().into_iter().chain(reached).collect();
    for (what, _) in blocked {
        assert!(!got_out.iter().any(|frame| contains_text(frame, what)), "{what} was reached");
    }

    // The host itself can reach its guests and receives their answers.
    host.set_nonblocking(false).unwrap();
    host.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    for own in addresses(&me) {
        host.send_to(b"anybody home?", SocketAddr::new(to_ipv6_mapped(own), 4444)).unwrap();
        from.wait_for_text("anybody home?");
        let asked_by = my_gateways[usize::from(own.is_ipv6())];
        from.send(&udp((from.mac, own, 4444), (gateway, asked_by, 7777), b"yes"));
        let mut answer = [0; 100];
        assert_eq!(host.recv(&mut answer).unwrap(), 3);
    }

    // The outside cannot open connections to guests, even if a route exists.
    for own in addresses(&me) {
        let far = INTERNET_SERVER_ADDRESSES[usize::from(own.is_ipv6())];
        world.uplink_port.send(&udp((ROUTER_MAC, far, 2000), (UPLINK_MAC, own, 22), b"let me in"));
    }
    assert!(!ping_gateway(&from, &me, 1).iter().any(|frame| contains_text(frame, "let me in")));
}

/// Converts an address for an IPv6 socket.
fn to_ipv6_mapped(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().into(),
        IpAddr::V6(_) => address,
    }
}

/// Like [`populate_neighbours`], and checks that the host reports the neighbour.
fn populate_and_check_neighbours(world: &TestHost, port: &Port, nic: &HostNic) {
    populate_neighbours(port, nic, 1);
    run_ip(&format!("neigh del {} dev berth1", nic.address.v4));
    port.send(&arp(port.mac, (port.mac, nic.address.v4), network(1).spec.gateway_v4(), false));
    let observed = world.net.neighbours().unwrap();
    let observed: Vec<_> =
        observed.iter().filter(|observed| observed.address == IpAddr::from(nic.address.v4)).collect();
    let [observed] = observed[..] else { panic!("{observed:?}") };
    assert_eq!((observed.network, observed.mac, observed.source), (nic.network, port.mac, NeighbourSource::Arp));
    populate_neighbours(port, nic, 1);
}
