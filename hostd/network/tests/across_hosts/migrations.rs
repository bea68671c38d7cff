//! The connections of a guest go on when it moves to another host, although policies allow no new ones.

use std::io::{Read as _, Write as _};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use berth_hostnet::TrackedConnection;
use berth_hostnet::namespaces::{Guest, Lan, Namespace, TestHost, directory_of, lan_addresses};
use berth_model::network::{AnnouncedTarget, Directory, GroupId};

use crate::balancers::{announcements, wait_until_announced};
use crate::policies::{add_to_group, policy};
use crate::{Inbox, TEST_TIMEOUT, connect, connect_hosts, hosts, network, program, send};

const CLOSED: GroupId = GroupId(1);

/// The directory in which the guest may neither open nor accept a connection.
fn closed_directory(hosts: &[TestHost], guest: &Guest) -> Directory {
    let mut directory = directory_of(&guest.network, hosts, 0);
    add_to_group(&mut directory, CLOSED, &[guest]);
    directory.rules.policies = vec![policy(CLOSED, Some(Vec::new()), Some(Vec::new()))];
    directory
}

/// Both ends of a new connection.
fn open_pair(client: &Namespace, server: &Namespace, address: std::net::IpAddr) -> [TcpStream; 2] {
    let listener = server.run(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).unwrap());
    let client = connect(client, (address, listener.local_addr().unwrap().port()));
    let (server, _) = listener.accept().unwrap();
    server.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    [client, server]
}

/// The server speaks first.
#[track_caller]
pub(crate) fn assert_open([client, server]: &[TcpStream; 2]) {
    for (mut from, mut to) in [(server, client), (client, server)] {
        from.write_all(&[7; 16_000]).unwrap();
        to.read_exact(&mut [0; 16_000]).unwrap();
    }
}

#[test]
fn connections_survive_a_move_there_and_back() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<3>(&lan);
    let [mut guest, _stays, _waits, peer] =
        [(0, 2), (0, 3), (1, 4), (2, 5)].map(|(host, position)| hosts[host].add_guest(&network, position));
    let mut directory = connect_hosts(&mut hosts, &network);
    // It selects nobody yet. Without br_netfilter, hosts track connections only while there is a policy.
    directory.rules.policies = vec![policy(CLOSED, Some(Vec::new()), Some(Vec::new()))];
    program(&mut hosts, &directory);
    let outgoing = peer.addresses().map(|address| open_pair(&guest.namespace, &peer.namespace, address));
    let incoming = guest.addresses().map(|address| open_pair(&peer.namespace, &guest.namespace, address));
    let mut inbox = Inbox::open(&guest.namespace, 9);
    let server = peer.namespace.run(|| UdpSocket::bind((peer.addresses()[0], 53)).unwrap());
    inbox.socket.send_to(b"request", server.local_addr().unwrap()).unwrap();
    let (_, client) = server.recv_from(&mut [0; 10]).unwrap();
    let directory = closed_directory(&hosts, &guest);
    program(&mut hosts, &directory);

    for (from, to) in [(0, 1), (1, 0)] {
        let connections = hosts[from].export_connections(&guest);
        let [source, target] = hosts.get_disjoint_mut([from, to]).unwrap();
        guest = source.move_guest(&guest, target);
        assert_eq!(target.import_connections(&guest, &connections), 5, "{connections:?}");
        let directory = closed_directory(&hosts, &guest);
        program(&mut hosts, &directory);
        send(&peer.namespace, client, "not a reply");
        server.send_to(format!("reply {to}").as_bytes(), client).unwrap();
        inbox.wait_for(&format!("reply {to}"));
        assert_eq!(inbox.sender_of("not a reply"), None);
        outgoing.iter().chain(&incoming).for_each(assert_open);
    }
}

#[test]
fn connections_of_an_external_address_survive_a_move() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let (guest, outside) = (hosts[0].add_guest(&network, 2), lan.add_machine(99));
    let to_guest = |family| AnnouncedTarget::Vm(guest.addresses()[usize::from(family)]);
    let mut directory = directory_of(&network, &hosts, 0);
    directory.rules.announcements = announcements(&hosts[0], 1, to_guest);
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[0], false);
    let outgoing = lan_addresses(99).map(|address| open_pair(&guest.namespace, &outside, address));
    let incoming = lan_addresses(80).map(|address| open_pair(&outside, &guest.namespace, address));

    let [source, target] = &mut hosts;
    let connections = source.export_connections(&guest);
    let moved = source.move_guest(&guest, target);
    assert_eq!(target.import_connections(&moved, &connections), 4, "{connections:?}");
    let mut directory = closed_directory(&hosts, &moved);
    directory.rules.announcements = announcements(&hosts[1], 2, to_guest);
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[1], false);
    outgoing.iter().chain(&incoming).for_each(assert_open);
}

#[test]
fn only_connections_of_the_vm_are_imported() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let [guest, other] = [2, 3].map(|position| hosts[0].add_guest(&network, position));
    let at = |address| SocketAddr::new(address, 22);
    let own = TrackedConnection {
        is_tcp: true,
        guest: at(guest.addresses()[0]),
        peer: at(lan_addresses(99)[0]),
        external: None,
        is_outgoing: true,
        is_answered: true,
        timeout_seconds: 60,
    };
    let foreign = [
        TrackedConnection { guest: at(other.addresses()[0]), ..own },
        TrackedConnection { external: Some(at(lan_addresses(80)[0])), ..own },
        TrackedConnection { peer: at(lan_addresses(1)[0]), ..own },
        TrackedConnection { peer: at(network.spec.gateway_v4().into()), ..own },
        TrackedConnection { peer: at(lan_addresses(99)[1]), ..own },
    ];
    assert_eq!(hosts[0].import_connections(&guest, &foreign), 0);
    assert_eq!(hosts[0].import_connections(&guest, &[own]), 1);
    assert_eq!((hosts[0].export_connections(&guest).len(), hosts[0].export_connections(&other).len()), (1, 0));
}
