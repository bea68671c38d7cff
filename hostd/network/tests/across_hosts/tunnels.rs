//! What crosses between hosts, and what does not.

use std::net::{IpAddr, Ipv6Addr, SocketAddrV6, UdpSocket};

use berth_hostnet::namespaces::{Guest, Lan, directory_of, lan_addresses};
use berth_hostnet::{TUNNEL_PORT, WIREGUARD_PORT};
use berth_model::network::{Link, MacAddress, SharedAddress, Transport};
use etherparse::PacketBuilder;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::RecordType;

use crate::{
    Inbox, TEST_TIMEOUT, assert_echoes, connect, connect_hosts, hosts, network, program, send, serve_echo, wait_until,
};

fn resolve(guest: &Guest, name: &str, kind: RecordType) -> Vec<IpAddr> {
    let mut request = Message::query();
    request.add_query(Query::query(name.parse().unwrap(), kind));
    let socket = guest.namespace.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    socket.send_to(&request.to_vec().unwrap(), (guest.network.spec.gateway_v4(), 53)).unwrap();
    let mut answer = [0; 512];
    let length = socket.recv(&mut answer).unwrap();
    Message::from_vec(&answer[..length]).unwrap().answers.iter().filter_map(|record| record.data.ip_addr()).collect()
}

#[test]
fn guests_reach_each_other_wherever_they_run() {
    // Over IPv4, over IPv6, and with the MTU of release 0.1, which does not fit.
    for (family, mtu) in [(0, 1450), (1, 1430), (0, 1500)] {
        let (lan, mut network) = (Lan::default(), network(1));
        network.spec.link.mtu = mtu;
        let mut hosts = hosts::<3>(&lan);
        let (client, mut server) = (hosts[0].add_guest(&network, 2), hosts[1].add_guest(&network, 3));
        for (previous, next) in [(1, 2), (2, 0), (0, 1)] {
            let directory = directory_of(&network, &hosts, family);
            program(&mut hosts, &directory);
            serve_echo(&server.namespace, 80);
            for address in server.addresses() {
                assert_echoes(&mut connect(&client.namespace, (address, 80)));
            }
            hosts[previous].remove_guest(&server);
            server = hosts[next].add_guest(&network, 3);
        }
        assert_eq!(resolve(&client, "vm-3", RecordType::A), server.addresses()[..1]);
    }
}

/// As during a migration. The copy on the other host is paused, and so sends nothing.
#[test]
fn directory_says_which_of_two_taps_has_the_guest() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<3>(&lan);
    let clients = [0, 1, 2].map(|index| hosts[usize::from(index)].add_guest(&network, index + 4));
    let copies = [0, 1].map(|index| hosts[index].add_guest(&network, 3));
    let mut directory = directory_of(&network, &hosts, 0);
    let address = copies[0].nic.address.v4;
    for copy in &copies {
        serve_echo(&copy.namespace, 80);
    }
    for (running, paused) in [(0, 1), (1, 0), (0, 1)] {
        // Its kernel would go on repeating packets, each of which moves the entry of the bridge back to its tap.
        for hook in ["ingress", "egress"] {
            let chain = format!("{hook}_chain {{ type filter hook {hook} device eth0 priority 0; policy drop; }}");
            copies[paused].namespace.command(&format!("nft add table netdev paused; add chain netdev paused {chain}"));
        }
        copies[running].namespace.command("nft flush ruleset");
        directory.members.get_mut(&address).unwrap().host = hosts[running].name().clone();
        program(&mut hosts, &directory);
        for client in &clients {
            assert_echoes(&mut connect(&client.namespace, (address, 80)));
        }
    }
}

#[test]
fn connection_survives_restart_and_lost_entries() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let (client, server) = (hosts[0].add_guest(&network, 2), hosts[1].add_guest(&network, 3));
    let mut directory = connect_hosts(&mut hosts, &network);
    serve_echo(&server.namespace, 80);
    let mut streams = server.addresses().map(|address| connect(&client.namespace, (address, 80)));
    assert_eq!(resolve(&client, "vm-3.default.berth.internal", RecordType::AAAA), server.addresses()[1..]);
    let (mac, host) = (server.nic.address.mac, hosts[0].namespace.clone());
    for damage in [
        "true".to_owned(),
        format!("bridge fdb del {mac} dev bx-1 self"),
        format!("bridge fdb del {mac} dev bx-1 master"),
        "ip neigh flush dev bx-1 nud permanent".into(),
        "ip link set bx-1 nomaster".into(),
        "ip link set bx-1 down".into(),
        "ip link del bx-1".into(),
    ] {
        host.command(&damage);
        hosts[0].restart();
        client.namespace.ip("neigh flush dev eth0");
        streams.iter_mut().for_each(assert_echoes);
    }
    // An entry that was removed while the daemon did not run.
    directory.members.remove(&server.nic.address.v4);
    hosts[0].program(&directory, true);
    assert!(!(host.command("bridge fdb") + &host.command("ip neigh show dev bx-1")).contains(&mac.to_string()));
    hosts[0].remove_guest(&client);
    assert!(!host.command("ip link").contains("bx-1"));
}

/// A VXLAN packet of network 1 with a UDP packet to port 9 of a guest.
fn tunnel_packet((mac, from): (MacAddress, IpAddr), to: &Guest, text: &str) -> Vec<u8> {
    let ethernet = PacketBuilder::ethernet2(mac.0, to.nic.address.mac.0);
    let ip = match from {
        IpAddr::V4(from) => ethernet.ipv4(from.octets(), to.nic.address.v4.octets(), 64),
        IpAddr::V6(from) => ethernet.ipv6(from.octets(), to.nic.address.v6.octets(), 64),
    };
    let mut packet = vec![8, 0, 0, 0, 0, 0, 2, 0];
    ip.udp(9, 9).write(&mut packet, text.as_bytes()).unwrap();
    packet
}

#[test]
fn tunnel_takes_only_its_hosts_and_members() {
    let (lan, [network, other]) = (Lan::default(), [1, 2].map(network));
    let mut hosts = hosts::<3>(&lan);
    let [target, neighbour] = [2, 4].map(|position| hosts[0].add_guest(&network, position));
    let [remote, outsider] = [&network, &other].map(|network| hosts[1].add_guest(network, 3));
    hosts[2].add_guest(&other, 5);
    connect_hosts(&mut hosts[..2], &network);
    connect_hosts(&mut hosts[1..], &other);
    let (mut inbox, tunnel, outside) =
        (Inbox::open(&target.namespace, 9), (lan_addresses(1)[0], TUNNEL_PORT), lan.add_machine(99));
    let mut wireguard = Inbox::open(&hosts[0].namespace, WIREGUARD_PORT);
    let mut outside_inbox = Inbox::open(&outside, 4789);
    for family in 0..2 {
        let (mac, address) = (remote.nic.address.mac, remote.addresses()[family]);
        let gateway = network.spec.address_like(network.spec.gateway_v4(), address);
        let forbidden = [
            ("another machine", &outside, (mac, address)),
            ("a host of another network", &hosts[2].namespace, (mac, address)),
            ("a guest of a host of the network", &outsider.namespace, (mac, address)),
            ("a guest of the same host", &neighbour.namespace, (mac, address)),
            ("another MAC address", &hosts[1].namespace, (MacAddress([2; 6]), address)),
            ("the address of another guest", &hosts[1].namespace, (mac, neighbour.addresses()[family])),
            ("a guest of this host", &hosts[1].namespace, (neighbour.nic.address.mac, neighbour.addresses()[family])),
            ("the gateway", &hosts[1].namespace, (berth_hostnet::gateway_mac(1), gateway)),
        ];
        // Guests may use VXLAN themselves. This also resolves the addresses, so that later packets do not wait.
        send(&outsider.namespace, (lan_addresses(99)[family], 4789), address.to_string());
        outside_inbox.wait_for(&address.to_string());
        for (what, sender, inner) in forbidden {
            send(sender, tunnel, tunnel_packet(inner, &target, what));
        }
        send(&outsider.namespace, (lan_addresses(1)[family], WIREGUARD_PORT), "a guest");
        send(&hosts[1].namespace, tunnel, tunnel_packet((mac, address), &target, &address.to_string()));
        assert_eq!(inbox.wait_for(&address.to_string()), address);
        assert_eq!(inbox.received.len(), family + 1, "{:?}", inbox.received);
        assert_eq!(wireguard.sender_of("a guest"), None);
    }
}

#[test]
fn broadcasts_and_link_local_stay_on_their_host() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let [sender, near] = [2, 3].map(|position| hosts[0].add_guest(&network, position));
    let far = hosts[1].add_guest(&network, 4);
    connect_hosts(&mut hosts, &network);
    let [mut near_inbox, mut far_inbox] = [&near, &far].map(|guest| Inbox::open(&guest.namespace, 9));
    let sent_by_tunnel = || {
        hosts[0]
            .namespace
            .command("ip -s link show bx-1")
            .lines()
            .last()
            .unwrap()
            .split_whitespace()
            .nth(1)
            .unwrap()
            .to_owned()
    };
    let far_mac = far.nic.address.mac;
    sender.namespace.ip(&format!("addr add fe80::2/64 dev eth0 nodad; neigh add fe80::4 lladdr {far_mac} dev eth0"));
    sender.namespace.run(|| {
        let (v4, v6) = (UdpSocket::bind("0.0.0.0:0").unwrap(), UdpSocket::bind("[::]:0").unwrap());
        let index = nix::net::if_::if_nametoindex("eth0").unwrap();
        let on_link = |address: &str| SocketAddrV6::new(address.parse::<Ipv6Addr>().unwrap(), 9, 0, index);
        v4.set_broadcast(true).unwrap();
        v6.send_to(b"link-local", on_link("fe80::4")).unwrap();
        v4.send_to(b"broadcast", (network.spec.v4.broadcast(), 9)).unwrap();
        v6.send_to(b"multicast", on_link("ff02::1")).unwrap();
    });
    near_inbox.wait_for("broadcast");
    near_inbox.wait_for("multicast");
    assert_eq!(sent_by_tunnel(), "0");
    send(&sender.namespace, (far.nic.address.v4, 9), "unicast");
    far_inbox.wait_for("unicast");
    assert_eq!((sent_by_tunnel().as_str(), far_inbox.received.len()), ("1", 1), "not even ARP has crossed");
}

#[test]
fn shared_address_follows_the_guest_that_claims_it() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<3>(&lan);
    let [first, second, client] = [0, 1, 2].map(|index| hosts[usize::from(index)].add_guest(&network, index + 2));
    let mut directory = connect_hosts(&mut hosts, &network);
    let shared =
        first.addresses().map(|model| network.spec.address_like((u32::from(first.nic.address.v4) + 90).into(), model));
    let (mut client_inbox, mut members) =
        (Inbox::open(&client.namespace, 9), vec![first.nic.address.v4, second.nic.address.v4]);
    for (holder, host, other) in [(&first, 0, &second), (&second, 1, &first)] {
        directory.rules.shared_addresses =
            shared.map(|address| SharedAddress { address, members: members.clone() }).into();
        program(&mut hosts, &directory);
        let mut inbox = Inbox::open(&holder.namespace, 9);
        for (address, to) in shared.into_iter().zip(client.addresses()) {
            holder.namespace.ip(&format!("addr add {address} dev eth0 nodad"));
            let (socket, text) =
                (holder.namespace.run(|| UdpSocket::bind((address, 0)).unwrap()), format!("{host} {address}"));
            wait_until("its host sees the claim", || {
                holder.namespace.ip("neigh flush dev eth0");
                socket.send_to(text.as_bytes(), (to, 9)).unwrap();
                hosts[host].findings().claims.contains_key(&(address, holder.nic.address.mac))
            });
            assert_eq!(client_inbox.wait_for(&text), address);
            // The client has the previous holder in its cache, and is told of the new one.
            wait_until("the client has the holder's MAC address", || {
                !client
                    .namespace
                    .command(&format!("ip neigh show {address}"))
                    .contains(&other.nic.address.mac.to_string())
            });
            send(&client.namespace, (address, 9), &text);
            inbox.wait_for(&text);
            holder.namespace.ip(&format!("addr del {} dev eth0", ipnet::IpNet::from(address)));
        }
        members.reverse();
    }
}

#[test]
fn nic_may_have_a_thousand_further_addresses() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let guest = hosts[0].add_guest(&network, 2);
    let (mut directory, own) = (connect_hosts(&mut hosts, &network), guest.nic.address.v4);
    let addresses = (1..=1000).map(|step| IpAddr::V6(network.spec.v6_address_for((u32::from(own) + step).into())));
    directory.rules.shared_addresses = addresses.map(|address| SharedAddress { address, members: vec![own] }).collect();
    program(&mut hosts, &directory);
    assert_eq!(hosts[0].namespace.command("nft list table bridge berth").matches("@th,64,128").count(), 1002);
}

#[test]
#[ignore = "needs WireGuard"]
fn encrypted_network_shows_nothing_between_hosts() {
    let (lan, mut network) = (Lan::default(), network(1));
    network.spec.link = Link { mtu: 1370, transport: Transport::EncryptedOverlay };
    let mut hosts = hosts::<2>(&lan);
    let (client, server) = (hosts[0].add_guest(&network, 2), hosts[1].add_guest(&network, 3));
    connect_hosts(&mut hosts, &network);
    let only_wireguard = format!(
        "meta l4proto udp udp dport != {WIREGUARD_PORT} drop; add rule bridge t c ip frag-off & 0x3fff != 0 drop"
    );
    lan.0.command(&format!("nft add table bridge t; add chain bridge t c {{ type filter hook forward priority 0; }}; add rule bridge t c {only_wireguard}"));
    serve_echo(&server.namespace, 80);
    let mut streams = server.addresses().map(|address| connect(&client.namespace, (address, 80)));
    hosts[0].restart();
    streams.iter_mut().for_each(assert_echoes);

    lan.0.command("nft delete table bridge t");
    let mut inbox = Inbox::open(&client.namespace, 9);
    for host in lan_addresses(1) {
        send(
            &hosts[1].namespace,
            (host, TUNNEL_PORT),
            tunnel_packet((server.nic.address.mac, server.addresses()[0]), &client, "plain"),
        );
    }
    send(&server.namespace, (client.nic.address.v4, 9), "encrypted");
    inbox.wait_for("encrypted");
    assert_eq!(inbox.sender_of("plain"), None);
    hosts[0].remove_guest(&client);
    assert!(!hosts[0].namespace.command("ip link").contains("bw-0"));
}
