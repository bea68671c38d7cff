//! Guests in the LAN of their host, and the options of their NICs.

use std::net::{IpAddr, Ipv4Addr};

use berth_hostnet::namespaces::{Guest, Lan, Namespace, TestHost, directory_of, lan_addresses};
use berth_model::network::{Addressing, CompiledPolicy, CompiledRule, GroupId};

use crate::providers::{RANGE, ROUTER, provider_network};
use crate::{Inbox, assert_echoes, connect, connect_hosts, hosts, network, program, send, serve_echo, wait_until};

/// Each has its address on the bridge `br0`.
fn bridged_hosts<const COUNT: usize>(lan: &Lan) -> [TestHost; COUNT] {
    let hosts = hosts(lan);
    hosts.iter().for_each(TestHost::move_address_to_bridge);
    hosts
}

fn address(number: u8) -> IpAddr {
    lan_addresses(number)[0]
}

fn add_lan_guest(host: &mut TestHost, number: u8) -> Guest {
    let guest = host.add_guest(&provider_network(1, "br0", None, Addressing::Dhcp), number);
    guest.namespace.ip(&format!("addr add {}/24 dev eth0", address(number)));
    guest
}

/// So that a packet leaves at once, also if ARP is blocked.
fn flood_to(from: &Namespace, device: &str, to: impl std::fmt::Display) {
    from.ip(&format!("neigh replace {to} lladdr ff:ff:ff:ff:ff:ff dev {device}"));
}

#[test]
fn guest_on_a_bridge_reaches_its_host_and_the_lan() {
    let lan = Lan::default();
    let ([mut host], other) = (bridged_hosts(&lan), lan.add_machine(99));
    let bridge =
        |host: &TestHost| host.namespace.command("ip link show br0").split_once("link/ether").unwrap().1.to_owned();
    let (before, guest) = (bridge(&host), add_lan_guest(&mut host, 50));
    for server in [&host.namespace, &other] {
        serve_echo(server, 7);
    }
    let mut streams = [1, 99].map(|number| connect(&guest.namespace, (address(number), 7)));
    host.restart();
    streams.iter_mut().for_each(assert_echoes);
    wait_until("the address is known", || {
        send(&guest.namespace, (address(98), 9), "nobody");
        host.seen_addresses(&guest).contains(&address(50))
    });
    assert_eq!(bridge(&host), before);
    host.remove_guest(&guest);
    assert!(!host.namespace.command("ip link").contains("bp-1"));
}

#[test]
fn address_of_a_guest_does_not_make_a_stranger_the_host() {
    let lan = Lan::default();
    let ([mut host], stranger, server) = (bridged_hosts(&lan), lan.add_machine(98), lan.add_machine(99));
    let guest = host.add_guest(&network(1), 2);
    let (taken, mut inbox) = (guest.addresses()[0], Inbox::open(&server, 9));
    let mac = host.namespace.command("ip -brief link show br0").split_whitespace().nth(2).unwrap().to_owned();
    let target = address(99);
    stranger.ip(&format!("addr add {taken}/32 dev eth0; route add {target} dev eth0 src {taken}; neigh add {target} lladdr {mac} dev eth0"));
    send(&stranger, (target, 9), "as the host");
    send(&host.namespace, (target, 9), "last");
    inbox.wait_for("last");
    assert_eq!(inbox.received.len(), 1, "{:?}", inbox.received);
}

#[test]
fn options_open_and_close_a_nic_also_after_a_restart() {
    const SHARED: &str = "00:00:5e:00:01:07";
    let lan = Lan::default();
    let ([mut host], other) = (bridged_hosts(&lan), lan.add_machine(99));
    let guest = add_lan_guest(&mut host, 50);
    let (mut inbox, client) = (Inbox::open(&other, 68), (address(99), 68));
    let offer = |text: &str| {
        flood_to(&guest.namespace, "eth0", address(99));
        send(&guest.namespace, client, text);
    };
    offer("not allowed");
    host.set_option(&guest, "serve-dhcp", "true");
    offer("allowed");
    inbox.wait_for("allowed");
    guest.namespace.ip(&format!("link set eth0 address {SHARED}"));
    offer("foreign address");
    host.set_option(&guest, "further-macs", SHARED);
    host.set_option(&guest, "link", "down");
    offer("down");
    host.set_option(&guest, "link", "up");
    host.restart_without_ledger();
    host.forget(guest.network.uid);
    offer("last");
    inbox.wait_for("last");
    assert_eq!(inbox.received.len(), 2, "{:?}", inbox.received);
}

#[test]
fn policy_knows_guests_without_assigned_addresses() {
    let lan = Lan::default();
    let (mut hosts, outsider) = (bridged_hosts::<2>(&lan), lan.add_machine(99));
    let [server, friend, stranger] =
        [(0, 50), (1, 51), (0, 52)].map(|(host, number)| add_lan_guest(&mut hosts[host], number));
    let mut directory = directory_of(&server.network, &hosts, 0);
    for (guest, group) in [(&server, 1), (&friend, 2)] {
        directory.members.get_mut(&guest.nic.address.directory_key()).unwrap().groups.push(GroupId(group));
    }
    let only = |groups, ranges| Some(vec![CompiledRule { groups, ranges, ports: Vec::new() }]);
    let (ingress, egress) = (only(vec![GroupId(2)], vec![]), only(vec![], vec![address(99).into()]));
    directory.rules.policies.push(CompiledPolicy {
        name: "server".parse().unwrap(),
        group: GroupId(1),
        ingress,
        egress,
    });
    program(&mut hosts, &directory);
    let [mut inbox, mut of_stranger] = [&server, &stranger].map(|guest| Inbox::open(&guest.namespace, 9));
    for sender in [&stranger.namespace, &outsider] {
        send(sender, (address(50), 9), "forbidden");
    }
    send(&server.namespace, (address(52), 9), "forbidden");
    serve_echo(&outsider, 7);
    assert_echoes(&mut connect(&server.namespace, (address(99), 7)));
    flood_to(&outsider, "eth0", address(50));
    send(&outsider, (address(50), 9), "flooded");
    for (inbox, number) in [(&mut inbox, 50), (&mut of_stranger, 52)] {
        send(&friend.namespace, (address(number), 9), "allowed");
        inbox.wait_for("allowed");
        assert_eq!(inbox.received.len(), 1, "{:?}", inbox.received);
    }
}

#[test]
fn silent_gateway_is_reported_until_it_answers() {
    let lan = Lan::default();
    let ([mut host], router) = (bridged_hosts(&lan), lan.add_machine(99));
    host.add_guest(&provider_network(1, "br0", None, RANGE), 2);
    wait_until("it is missed", || host.uplink_problems().concat().contains("gateway 198.51.100.254 does not answer"));
    router.ip(&format!("addr add {ROUTER}/24 dev eth0"));
    wait_until("it is found", || host.uplink_problems().is_empty());
}

#[test]
fn limits_come_and_go_while_a_guest_runs() {
    let (lan, network) = (Lan::default(), network(1));
    let (mut hosts, outside) = (hosts::<1>(&lan), lan.add_machine(99));
    let [guest, neighbour] = [2, 3].map(|position| hosts[0].add_guest(&network, position));
    connect_hosts(&mut hosts, &network);
    let ([mut host], mut inbox) = (hosts, Inbox::open(&outside, 9));
    serve_echo(&outside, 7);
    let mut stream = connect(&guest.namespace, (address(99), 7));
    for (rate, queues) in [("10Mbit", 2), ("20Mbit", 2), ("none", 0)] {
        host.set_option(&guest, "rate", rate);
        // As libvirt does when it gives the tap to a guest.
        let links = host.namespace.command("ip -brief link");
        for tap in links.split([' ', '@', '\n']).filter(|word| word.starts_with("bt-")) {
            host.namespace.command(&format!("tc qdisc replace dev {tap} root noqueue"));
        }
        assert_echoes(&mut stream);
        let shown = host.namespace.command("tc qdisc");
        assert_eq!(["tbf", rate].map(|word| shown.matches(word).count()), [queues; 2], "{shown}");
    }
    host.set_option(&guest, "rate", "4000Gbit");
    host.set_option(&guest, "max-connections", "5");
    for port in 2000..2020 {
        Inbox::open(&guest.namespace, port).socket.send_to(b"one of many", (address(99), 9)).unwrap();
    }
    send(&neighbour.namespace, (address(99), 9), "last");
    inbox.wait_for("last");
    assert_eq!(inbox.received.len(), 6);
}

#[test]
#[ignore = "needs VLANs"]
fn trunk_carries_only_its_vlans() {
    for filtering in [0, 1] {
        let lan = Lan::default();
        let ([mut host], other) = (bridged_hosts(&lan), lan.add_machine(99));
        host.namespace.ip(&format!("link set br0 type bridge vlan_filtering {filtering}"));
        host.namespace.command("bridge vlan add dev eth0 vid 2-100");
        let guest = add_lan_guest(&mut host, 50);
        host.set_option(&guest, "trunk", "10-19");
        let ends = [(&guest.namespace, 1), (&other, 2)];
        for vlan in [10, 20] {
            for (end, own) in ends {
                end.ip(&format!("link add link eth0 name v{vlan} up type vlan id {vlan}; addr add 172.16.{vlan}.{own}/24 dev v{vlan}"));
                flood_to(end, &format!("v{vlan}"), format!("172.16.{vlan}.{}", 3 - own));
            }
        }
        for ((from, _), (to, number)) in [(ends[0], ends[1]), (ends[1], ends[0])] {
            let mut inbox = Inbox::open(to, 9);
            for vlan in [20, 10] {
                send(from, (Ipv4Addr::new(172, 16, vlan, number), 9), vlan.to_string());
            }
            inbox.wait_for("10");
            assert_eq!(inbox.sender_of("20"), None);
        }
        let tagged = host.add_guest(&provider_network(2, "br0", Some(20), Addressing::None), 3);
        tagged.namespace.ip("addr add 172.16.20.3/24 dev eth0");
        serve_echo(&other, 7);
        assert_echoes(&mut connect(&tagged.namespace, ([172, 16, 20, 2], 7)));
    }
}
