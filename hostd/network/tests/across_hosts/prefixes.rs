//! A network routes prefixes to NICs, and to nothing outside of it.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use berth_hostnet::namespaces::{Guest, Lan, TestHost, directory_of, lan_addresses};
use berth_model::network::{Directory, GroupId};
use ipnet::IpNet;

use crate::migrations::assert_open;
use crate::policies::{add_to_group, policy, rule};
use crate::{Inbox, TEST_TIMEOUT, connect, hosts, network, program};

const SERVERS: GroupId = GroupId(1);
const CLIENTS: GroupId = GroupId(2);

/// The same in every network, by the guest's position.
fn prefixes(guest: &Guest) -> [IpNet; 2] {
    let position = guest.nic.address.v4.octets()[3];
    [format!("172.20.{position}.0/24"), format!("fd77:0:0:{position}::/64")].map(|prefix| prefix.parse().unwrap())
}

fn pods(guest: &Guest) -> [IpAddr; 2] {
    prefixes(guest).map(|prefix| prefix.hosts().nth(7).unwrap())
}

fn add_pods(guest: &Guest, addresses: [IpAddr; 2]) {
    guest.namespace.ip(&format!("addr add {} dev lo; addr add {} dev lo nodad", addresses[0], addresses[1]));
}

/// All guests of the network have their prefixes.
fn routed_directory(hosts: &[TestHost], guests: &[&Guest]) -> Directory {
    let mut directory = directory_of(&guests[0].network, hosts, 0);
    for guest in guests {
        directory.members.get_mut(&guest.nic.address.v4).unwrap().prefixes = prefixes(guest).into();
    }
    directory
}

fn send_from(guest: &Guest, from: IpAddr, to: impl Into<SocketAddr>, text: &str) {
    let to = to.into();
    guest.namespace.run(|| UdpSocket::bind((from, 4000)).unwrap().send_to(text.as_bytes(), to).unwrap());
}

#[test]
fn prefixes_are_routed_only_inside_their_network() {
    let (lan, networks) = (Lan::default(), [network(1), network(2)]);
    let mut hosts = hosts::<2>(&lan);
    let guests = [(0, 2), (0, 3), (1, 4)].map(|(host, position)| hosts[host].add_guest(&networks[0], position));
    let twins = [(1, 2), (0, 4)].map(|(host, position)| hosts[host].add_guest(&networks[1], position));
    guests.iter().chain(&twins).for_each(|guest| add_pods(guest, pods(guest)));
    for directory in [routed_directory(&hosts, &guests.each_ref()), routed_directory(&hosts, &twins.each_ref())] {
        program(&mut hosts, &directory);
    }
    // Without a strict check of the reverse path, only the filter keeps a prefix from leaving.
    hosts[0].namespace.run(|| std::fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "2").unwrap());
    hosts[0].namespace.ip("route add default via 192.0.2.99");
    let (outside, [sender, near, far]) = (lan.add_machine(99), &guests);
    let stolen = prefixes(near).map(|prefix| prefix.hosts().nth(200).unwrap());
    add_pods(sender, stolen);
    let mut inboxes = [&near.namespace, &far.namespace, &twins[1].namespace, &outside].map(|to| Inbox::open(to, 9));
    for (family, stolen) in stolen.into_iter().enumerate() {
        let (pod, own, out) = (pods(sender)[family], sender.addresses()[family], (lan_addresses(99)[family], 9));
        send_from(sender, stolen, (pods(far)[family], 9), "stolen");
        send_from(sender, pod, out, "untranslated");
        for (inbox, target) in inboxes.iter_mut().zip([near, far]) {
            for (from, to) in [(pod, pods(target)), (pod, target.addresses()), (own, pods(target))] {
                let text = format!("{from} to {}", to[family]);
                send_from(sender, from, (to[family], 9), &text);
                assert_eq!(inbox.wait_for(&text), from);
            }
        }
        send_from(&twins[0], pod, (pods(far)[family], 9), &format!("twin {family}"));
        inboxes[2].wait_for(&format!("twin {family}"));
        send_from(sender, own, out, &format!("translated {family}"));
        inboxes[3].wait_for(&format!("translated {family}"));
    }
    let [_, of_far, of_twin, of_outside] = &mut inboxes;
    assert_eq!(
        [of_far.sender_of("stolen"), of_far.sender_of("twin 0"), of_outside.sender_of("untranslated")],
        [None; 3]
    );
    assert_eq!(of_twin.received.len(), 2, "{:?}", of_twin.received);
}

#[test]
fn policies_count_a_prefix_as_its_vm() {
    let (lan, networks) = (Lan::default(), [network(1), network(2)]);
    let mut hosts = hosts::<2>(&lan);
    let guests = [(0, 2), (0, 3), (1, 4)].map(|(host, position)| hosts[host].add_guest(&networks[0], position));
    let twins = [(0, 3), (1, 4)].map(|(host, position)| hosts[host].add_guest(&networks[1], position));
    guests.iter().chain(&twins).for_each(|guest| add_pods(guest, pods(guest)));
    let [client, stranger, server] = &guests;
    let mut directory = routed_directory(&hosts, &guests.each_ref());
    add_to_group(&mut directory, CLIENTS, &[client]);
    add_to_group(&mut directory, SERVERS, &[server]);
    directory.rules.policies = vec![policy(SERVERS, Some(vec![rule(&[CLIENTS], Vec::new(), &[])]), None)];
    for directory in [directory, routed_directory(&hosts, &twins.each_ref())] {
        program(&mut hosts, &directory);
    }
    let [mut inbox, mut of_twin] = [server, &twins[1]].map(|guest| Inbox::open(&guest.namespace, 4000));
    let mut answers = Inbox::open(&twins[0].namespace, 4001);
    for family in 0..2 {
        // The other network has no policy, and an open connection between the same addresses and ports.
        let (from, to) = (pods(stranger)[family], (pods(server)[family], 4000));
        send_from(&twins[0], from, to, &format!("twin {family}"));
        of_twin.wait_for(&format!("twin {family}"));
        twins[1].namespace.ip(&format!("route replace {from} via {} src {}", gateway(&twins[1], family), to.0));
        of_twin.socket.send_to(b"reply", (from, 4000)).unwrap();
        of_twin.socket.send_to(format!("sent {family}").as_bytes(), (from, 4001)).unwrap();
        answers.wait_for(&format!("sent {family}"));

        send_from(stranger, from, to, "forbidden");
        send_from(client, pods(client)[family], to, &format!("allowed {family}"));
        inbox.wait_for(&format!("allowed {family}"));
    }
    assert_eq!(inbox.sender_of("forbidden"), None);
}

fn gateway(guest: &Guest, family: usize) -> IpAddr {
    guest.network.spec.address_like(guest.network.spec.gateway_v4(), guest.addresses()[family])
}

#[test]
fn prefix_and_its_connections_follow_a_move() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<3>(&lan);
    let [guest, _waits, peer] =
        [(0, 2), (1, 3), (2, 4)].map(|(host, position)| hosts[host].add_guest(&network, position));
    add_pods(&guest, pods(&guest));
    let mut directory = routed_directory(&hosts, &[&guest]);
    // It selects nobody yet. Without br_netfilter, hosts track connections only while there is a policy.
    directory.rules.policies = vec![policy(SERVERS, Some(Vec::new()), Some(Vec::new()))];
    program(&mut hosts, &directory);
    let listener = guest.namespace.run(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, 80)).unwrap());
    let pairs = pods(&guest).map(|pod| [connect(&peer.namespace, (pod, 80)), listener.accept().unwrap().0]);
    for [_, server] in &pairs {
        server.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    }

    let connections = hosts[0].export_connections(&guest);
    let [source, target, _] = &mut hosts;
    let moved = source.move_guest(&guest, target);
    let mut directory = routed_directory(&hosts, &[&moved]);
    add_to_group(&mut directory, SERVERS, &[&moved]);
    directory.rules.policies = vec![policy(SERVERS, Some(Vec::new()), Some(Vec::new()))];
    assert_eq!(hosts[1].import_connections(&moved, &connections), 2, "{connections:?}");
    program(&mut hosts, &directory);
    pairs.iter().for_each(assert_open);
}
