//! Load balancers and external addresses, for IPv4 and IPv6.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use berth_hostnet::handover;
use berth_hostnet::namespaces::{Guest, Lan, Namespace, TestHost, lan_addresses};
use berth_model::network::{
    AnnouncedTarget, Announcement, BalancedPort, Balancer, GroupId, HealthCheck, HostNetwork, Protocol,
};
use berth_model::{Epoch, Uid};

use crate::policies::{add_to_group, policy, rule};
use crate::{
    Inbox, assert_echoes, connect, connect_hosts, hosts, network, program, send, serve, serve_echo, wait_until,
};

const WEB: GroupId = GroupId(1);

/// Answers HTTP on port 8080 with the guest's name and the client's address. The result switches its health.
fn serve_http(guest: &Guest) -> Arc<AtomicBool> {
    let (name, is_healthy) = (guest.nic.hostname.clone(), Arc::new(AtomicBool::new(true)));
    let switch = Arc::clone(&is_healthy);
    serve(&guest.namespace, 8080, move |mut stream| {
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        let (status, client) =
            (if is_healthy.load(Ordering::Relaxed) { 200 } else { 503 }, stream.peer_addr()?.ip().to_canonical());
        stream.write_all(format!("HTTP/1.1 {status} X\r\n\r\n{name} {client}").as_bytes())
    });
    switch
}

/// The different answers to six requests.
#[track_caller]
fn answers(client: &Namespace, address: IpAddr) -> BTreeSet<String> {
    let mut answers = BTreeSet::new();
    for _ in 0..6 {
        let (mut stream, mut answer) = (connect(client, (address, 80)), String::new());
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut answer).unwrap();
        answers.insert(answer.lines().last().unwrap().to_owned());
    }
    answers
}

fn expected(guests: &[&Guest], client: IpAddr) -> BTreeSet<String> {
    guests.iter().map(|guest| format!("{} {client}", guest.nic.hostname)).collect()
}

fn balancer(network: &HostNetwork, family: u8) -> Balancer {
    let port = |protocol, port, target_port| BalancedPort { protocol, port, target_port };
    Balancer {
        name: "web".parse().ok(),
        answers_inside: true,
        inner_address: Ipv4Addr::from(u32::from(network.spec.v4.broadcast()) - 1 - u32::from(family)),
        ports: vec![port(Protocol::Tcp, 80, 8080), port(Protocol::Tcp, 7, 7), port(Protocol::Udp, 53, 5353)],
        group: Some(WEB),
        fixed_endpoints: Vec::new(),
        health_check: Some(HealthCheck { port: 8080, http_path: Some("/".into()), is_https: false }),
        preserves_clients: false,
    }
}

/// One for each family, with the addresses of machine 80.
pub(crate) fn announcements(host: &TestHost, epoch: u64, target: impl Fn(u8) -> AnnouncedTarget) -> Vec<Announcement> {
    let announcement = |family: u8| Announcement {
        uid: Uid::from_bits(family.into()),
        address: lan_addresses(80)[usize::from(family)],
        interface: None,
        host: host.name().clone(),
        epoch: Epoch(epoch),
        target: target(family),
        route: None,
    };
    [0, 1].map(announcement).into()
}

#[track_caller]
pub(crate) fn wait_until_announced(host: &TestHost, is_silent: bool) {
    wait_until("the host announces or is silent", || {
        host.findings().announcements.values().filter(|problem| problem.is_empty() != is_silent).count() == 2
    });
}

#[test]
fn connections_are_spread_over_healthy_endpoints() {
    let (lan, [network, other]) = (Lan::default(), [1, 2].map(network));
    let mut hosts = hosts::<2>(&lan);
    let [near, far, fixed, near_client, far_client] =
        [2, 3, 5, 6, 7].map(|at| hosts[usize::from(at % 2)].add_guest(&network, at));
    let (outsider, client) = (hosts[0].add_guest(&other, 2), lan.add_machine(99));
    connect_hosts(&mut hosts[..1], &other);
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&near, &far]);
    let [near_health, far_health, _] = [&near, &far, &fixed].map(serve_http);
    let with_fixed = |family| Balancer {
        fixed_endpoints: vec![fixed.addresses()[usize::from(family)]],
        ..balancer(&network, family)
    };
    directory.rules.announcements = announcements(&hosts[0], 1, |family| AnnouncedTarget::Balancer(with_fixed(family)));
    // The first checks would fail for endpoints whose host does not know the load balancer yet.
    program(&mut hosts[1..], &directory);
    program(&mut hosts[..1], &directory);
    wait_until_announced(&hosts[0], false);
    let cases = [0, 1].map(|family| {
        let address = lan_addresses(80)[usize::from(family)];
        (address, network.spec.address_like(balancer(&network, family).inner_address, address))
    });
    for (address, inner) in cases {
        for client in [&client, &near_client.namespace, &far_client.namespace, &outsider.namespace, &far.namespace] {
            assert_eq!(answers(client, address), expected(&[&near, &far, &fixed], inner));
        }
        let mut inboxes = [&near, &far, &fixed].map(|guest| Inbox::open(&guest.namespace, 5353));
        (0..3).for_each(|_| send(&client, (address, 53), "query"));
        assert_eq!(inboxes.each_mut().map(|inbox| inbox.wait_for("query")), [inner; 3]);
    }
    for (unhealthy, healthy, is_near) in [(&near, &far, true), (&far, &near, false)] {
        near_health.store(!is_near, Ordering::Relaxed);
        far_health.store(is_near, Ordering::Relaxed);
        wait_until("the checks have found it", || {
            hosts[0].findings().unhealthy_endpoints.into_values().flatten().eq(unhealthy.addresses())
        });
        for (address, inner) in cases {
            assert_eq!(answers(&client, address), expected(&[healthy, &fixed], inner));
        }
    }
}

#[test]
fn old_announcer_falls_silent_when_it_is_back() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<3>(&lan);
    let (web, client) = (hosts[2].add_guest(&network, 2), lan.add_machine(99));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&web]);
    serve_http(&web);
    serve_echo(&web.namespace, 7);
    let target = |family| AnnouncedTarget::Balancer(balancer(&network, family));
    directory.rules.announcements = announcements(&hosts[0], 1, target);
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[0], false);
    let mut streams = lan_addresses(80).map(|address| connect(&client, (address, 7)));
    hosts[0].restart();
    streams.iter_mut().for_each(assert_echoes);

    // The first host hears nothing of the move. The client still has its MAC address.
    lan.0.ip("link set p1 nomaster");
    directory.rules.announcements = announcements(&hosts[1], 2, target);
    program(&mut hosts[1..], &directory);
    wait_until_announced(&hosts[1], false);
    let mut streams = lan_addresses(80).map(|address| connect(&client, (address, 7)));
    wait_until_announced(&hosts[0], false);
    lan.0.ip("link set p1 master switch");
    wait_until_announced(&hosts[0], true);
    client.ip("neigh flush dev eth0");
    streams.iter_mut().for_each(assert_echoes);
    wait_until_announced(&hosts[1], false);

    program(&mut hosts, &directory);
    assert!(!hosts[0].namespace.command("ip link").contains("berth1"), "nothing of the network is left there");
}

#[test]
fn kernel_answers_without_daemon_until_the_address_moves() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let (web, client) = (hosts[1].add_guest(&network, 2), lan.add_machine(99));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&web]);
    serve_echo(&web.namespace, 7);
    let target = |family| AnnouncedTarget::Balancer(Balancer { health_check: None, ..balancer(&network, family) });
    directory.rules.announcements = announcements(&hosts[0], 1, target);
    program(&mut hosts, &directory);
    let answers_of = |host: &TestHost| host.namespace.command("ip neighbour show proxy").lines().count();
    wait_until("the kernel stands by", || answers_of(&hosts[0]) == 2);
    hosts[0].stop_daemon();
    client.ip("neigh flush dev eth0");
    lan_addresses(80).map(|address| connect(&client, (address, 7))).iter_mut().for_each(assert_echoes);

    directory.rules.announcements = announcements(&hosts[1], 2, target);
    program(&mut hosts[1..], &directory);
    for family in ["arp", "ip6"] {
        let command = format!("nft list table {family} berth-standby");
        wait_until("the old kernel is silent", || hosts[0].namespace.command(&command).contains("expires"));
    }
    hosts[0].restart();
    program(&mut hosts, &directory);
    wait_until("the next daemon has cleaned up", || answers_of(&hosts[0]) == 0);
}

#[test]
fn connections_follow_their_load_balancer() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<3>(&lan);
    let (endpoints, client) =
        ([1, 2].map(|host| hosts[usize::from(host)].add_guest(&network, host + 1)), lan.add_machine(99));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &endpoints.each_ref());
    for endpoint in &endpoints {
        serve_echo(&endpoint.namespace, 7);
    }
    let target = |family| AnnouncedTarget::Balancer(Balancer { health_check: None, ..balancer(&network, family) });
    directory.rules.announcements = announcements(&hosts[0], 1, target);
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[0], false);
    let mut streams: Vec<_> =
        lan_addresses(80).repeat(4).into_iter().map(|address| connect(&client, (address, 7))).collect();

    for (address, subnet) in lan_addresses(80).into_iter().zip([network.spec.v4.into(), network.spec.v6.into()]) {
        let connections = hosts[0].namespace.run(|| handover::export(address).unwrap());
        hosts[1].namespace.run(|| handover::import(address, subnet, connections).unwrap());
    }
    directory.rules.announcements = announcements(&hosts[1], 2, target);
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[1], false);
    lan.0.ip("link set p1 nomaster");
    // In the other order, because taking turns anew would find the same endpoints.
    streams.iter_mut().rev().for_each(assert_echoes);
}

#[test]
fn preserved_clients_reach_local_endpoints_while_these_work() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let ([near, far], client) =
        ([2, 3].map(|at| hosts[usize::from(at % 2)].add_guest(&network, at)), lan.add_machine(99));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&near, &far]);
    let near_health = serve_http(&near);
    serve_http(&far);
    let preserving =
        |family| AnnouncedTarget::Balancer(Balancer { preserves_clients: true, ..balancer(&network, family) });
    directory.rules.announcements = announcements(&hosts[0], 1, preserving);
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[0], false);
    for (address, own) in lan_addresses(80).into_iter().zip(lan_addresses(99)) {
        assert_eq!(answers(&client, address), expected(&[&near], own));
    }
    near_health.store(false, Ordering::Relaxed);
    wait_until("the checks have found it", || {
        hosts[0].findings().unhealthy_endpoints.into_values().flatten().eq(near.addresses())
    });
    for (family, address) in [0, 1].into_iter().zip(lan_addresses(80)) {
        let inner = network.spec.address_like(balancer(&network, family).inner_address, address);
        assert_eq!(answers(&client, address), expected(&[&far], inner));
    }
}

#[test]
fn policies_see_the_client_behind_a_load_balancer() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let (web, [allowed, denied]) = (hosts[1].add_guest(&network, 2), [98, 99].map(|number| lan.add_machine(number)));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&web]);
    let from_allowed =
        rule(&[], lan_addresses(98).map(Into::into).into(), &[(Protocol::Udp, 5353, 5353), (Protocol::Tcp, 7, 7)]);
    directory.rules.policies = vec![policy(WEB, Some(vec![from_allowed]), Some(Vec::new()))];
    directory.rules.announcements =
        announcements(&hosts[0], 1, |family| AnnouncedTarget::Balancer(balancer(&network, family)));
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[0], false);
    serve_echo(&web.namespace, 7);
    let mut inbox = Inbox::open(&web.namespace, 5353);
    for address in lan_addresses(80) {
        send(&denied, (address, 53), "enemy");
        assert_echoes(&mut connect(&allowed, (address, 7)));
        send(&allowed, (address, 53), address.to_string());
        inbox.wait_for(&address.to_string());
    }
    assert_eq!(inbox.sender_of("enemy"), None);
}

#[test]
fn external_address_leads_to_and_from_one_guest() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let ([owner, other], client) = ([2, 3].map(|position| hosts[0].add_guest(&network, position)), lan.add_machine(99));
    let mut directory = connect_hosts(&mut hosts, &network);
    directory.rules.announcements =
        announcements(&hosts[0], 1, |family| AnnouncedTarget::Vm(owner.addresses()[usize::from(family)]));
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[0], false);
    serve_echo(&owner.namespace, 7);
    let [mut inside, mut outside] = [&owner.namespace, &client].map(|namespace| Inbox::open(namespace, 9));
    for family in 0..2 {
        let [address, client_address, host] = [80, 99, 1].map(|number| lan_addresses(number)[family]);
        send(&client, (address, 9), address.to_string());
        assert_eq!(inside.wait_for(&address.to_string()), client_address);
        for (guest, source) in [(&owner, address), (&other, host)] {
            send(&guest.namespace, (client_address, 9), source.to_string());
            assert_eq!(outside.wait_for(&source.to_string()), source);
        }
        for client in [&client, &other.namespace, &owner.namespace] {
            assert_echoes(&mut connect(client, (address, 7)));
        }
    }
}

#[test]
fn udp_client_follows_a_changed_target() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let (guests, client) = ([2, 3].map(|position| hosts[0].add_guest(&network, position)), lan.add_machine(99));
    let mut directory = connect_hosts(&mut hosts, &network);
    let sockets = lan_addresses(99).map(|own| client.run(|| UdpSocket::bind((own, 0)).unwrap()));
    for (is_balancer, port) in [(true, 5353), (false, 53)] {
        for guest in &guests {
            directory.rules.announcements = announcements(&hosts[0], 1, |family| {
                let target = guest.addresses()[usize::from(family)];
                let fixed =
                    Balancer { fixed_endpoints: vec![target], health_check: None, ..balancer(&network, family) };
                if is_balancer { AnnouncedTarget::Balancer(fixed) } else { AnnouncedTarget::Vm(target) }
            });
            program(&mut hosts, &directory);
            wait_until_announced(&hosts[0], false);
            let mut inbox = Inbox::open(&guest.namespace, port);
            for (socket, address) in sockets.iter().zip(lan_addresses(80)) {
                socket.send_to(address.to_string().as_bytes(), (address, 53)).unwrap();
                inbox.wait_for(&address.to_string());
            }
        }
    }
}

/// For each family, a UDP socket that keeps its port.
fn fixed_sockets(guest: &Guest) -> [UdpSocket; 2] {
    guest.addresses().map(|own| guest.namespace.run(|| UdpSocket::bind((own, 0)).unwrap()))
}

#[test]
fn guest_keeps_sending_when_its_host_gets_the_address() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let (server, client) = (hosts[0].add_guest(&network, 2), hosts[1].add_guest(&network, 3));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&server]);
    serve_echo(&server.namespace, 7);
    let (sockets, mut streams) = (fixed_sockets(&client), Vec::new());
    // The address appears on the first host, moves to that of the client, and then leads to another port.
    for (epoch, host, target_port) in [(1, 0, 5353), (2, 1, 5353), (2, 1, 5354)] {
        directory.rules.announcements = announcements(&hosts[host], epoch, |family| {
            let mut balancer = Balancer { health_check: None, ..balancer(&network, family) };
            balancer.ports[2].target_port = target_port;
            AnnouncedTarget::Balancer(balancer)
        });
        program(&mut hosts, &directory);
        wait_until_announced(&hosts[host], false);
        let mut inbox = Inbox::open(&server.namespace, target_port);
        for (socket, address) in sockets.iter().zip(lan_addresses(80)) {
            socket.send_to(address.to_string().as_bytes(), (address, 53)).unwrap();
            inbox.wait_for(&address.to_string());
        }
        if epoch == 1 {
            streams.extend(lan_addresses(80).map(|address| connect(&client.namespace, (address, 7))));
        }
    }
    for mut stream in streams {
        stream.write_all(b"anybody there?").unwrap();
        // It goes on if both hosts chose the same source port. It must not hang.
        let answer = stream.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(answer, Ok(1) | Err(std::io::ErrorKind::ConnectionReset)), "{answer:?}");
    }
}

#[test]
fn udp_sender_changes_to_its_new_external_address() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let (owner, server) = (hosts[0].add_guest(&network, 2), lan.add_machine(99));
    let mut directory = connect_hosts(&mut hosts, &network);
    let (sockets, mut inbox) = (fixed_sockets(&owner), Inbox::open(&server, 9));
    let mut assert_comes_from = |machine| {
        for ((socket, to), source) in sockets.iter().zip(lan_addresses(99)).zip(lan_addresses(machine)) {
            socket.send_to(source.to_string().as_bytes(), (to, 9)).unwrap();
            assert_eq!(inbox.wait_for(&source.to_string()), source);
        }
    };
    assert_comes_from(1);
    directory.rules.announcements =
        announcements(&hosts[0], 1, |family| AnnouncedTarget::Vm(owner.addresses()[usize::from(family)]));
    program(&mut hosts, &directory);
    assert_comes_from(80);
}

#[test]
fn external_address_works_without_the_default_route() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let (owner, client) = (hosts[0].add_guest(&network, 2), lan.add_machine(99));
    hosts[0].remove_default_route(&owner);
    let mut directory = connect_hosts(&mut hosts, &network);
    directory.rules.announcements =
        announcements(&hosts[0], 1, |family| AnnouncedTarget::Vm(owner.addresses()[usize::from(family)]));
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[0], false);
    serve_http(&owner);
    for address in lan_addresses(80) {
        let mut stream = connect(&client, (address, 8080));
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let gateway = network.spec.address_like(network.spec.gateway_v4(), address);
        assert!(std::io::read_to_string(stream).unwrap().ends_with(&format!("vm-2 {gateway}")));
    }
}

/// Whether `br_netfilter`, if the kernel has it, translates the packets on the bridges of a host without policies.
fn translate_on_bridges(host: &TestHost, is_on: bool) {
    for setting in ["iptables", "ip6tables"].map(|name| format!("/proc/sys/net/bridge/bridge-nf-call-{name}")) {
        if std::fs::exists(&setting).unwrap() {
            host.namespace.run(|| std::fs::write(&setting, u8::from(is_on).to_string()).unwrap());
        }
    }
}

#[test]
fn endpoints_reach_their_own_load_balancer() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let [near, far] = [2, 3].map(|at| hosts[usize::from(at % 2)].add_guest(&network, at));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&near, &far]);
    serve_http(&near);
    serve_http(&far);
    for (is_on, preserves_clients) in [(true, false), (true, true), (false, false), (false, true)] {
        for host in &hosts {
            translate_on_bridges(host, is_on);
        }
        let spec = |family| Balancer { preserves_clients, health_check: None, ..balancer(&network, family) };
        directory.rules.announcements = announcements(&hosts[0], 1, |family| AnnouncedTarget::Balancer(spec(family)));
        program(&mut hosts, &directory);
        let endpoints = if preserves_clients { &[&near][..] } else { &[&near, &far] };
        for (family, outside) in (0..).zip(lan_addresses(80)) {
            let [inner, gateway] = [spec(family).inner_address, network.spec.gateway_v4()]
                .map(|v4| network.spec.address_like(v4, outside));
            for client in [&near.namespace, &far.namespace] {
                assert_eq!(answers(client, inner), expected(endpoints, inner));
                assert_eq!(
                    answers(client, outside),
                    expected(endpoints, if preserves_clients { gateway } else { inner })
                );
            }
        }
    }
}

#[test]
fn guest_does_not_get_its_own_broadcast_back() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let [sender, other] = [2, 3].map(|position| hosts[0].add_guest(&network, position));
    let mut directory = connect_hosts(&mut hosts, &network);
    directory.rules.announcements =
        announcements(&hosts[0], 1, |family| AnnouncedTarget::Vm(sender.addresses()[usize::from(family)]));
    program(&mut hosts, &directory);
    let [mut own, mut others] = [&sender, &other].map(|guest| Inbox::open(&guest.namespace, 9));
    sender.namespace.run(|| {
        let socket = UdpSocket::bind("[::]:0").unwrap();
        socket.set_multicast_loop_v6(false).unwrap();
        socket.send_to(b"to all", "[ff02::1]:9").unwrap();
    });
    others.wait_for("to all");
    send(&other.namespace, (sender.addresses()[1], 9), "later");
    own.wait_for("later");
    assert_eq!(own.sender_of("to all"), None);

    directory.rules.announcements.clear();
    program(&mut hosts, &directory);
    assert!(!hosts[0].namespace.command("ip -d link").contains("hairpin on"));
}

#[test]
fn policies_recognise_guests_behind_a_load_balancer() {
    const FRIENDS: GroupId = GroupId(2);
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<3>(&lan);
    let web = hosts[1].add_guest(&network, 2);
    let [friends, enemies] =
        [10, 20].map(|first| [0, 1, 2].map(|at| hosts[usize::from(at)].add_guest(&network, first + at)));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&web]);
    add_to_group(&mut directory, FRIENDS, &friends.each_ref());
    directory.rules.policies = vec![policy(WEB, Some(vec![rule(&[FRIENDS], Vec::new(), &[])]), None)];
    directory.rules.announcements =
        announcements(&hosts[0], 1, |family| AnnouncedTarget::Balancer(balancer(&network, family)));
    program(&mut hosts, &directory);
    serve_echo(&web.namespace, 7);
    let mut inbox = Inbox::open(&web.namespace, 5353);
    for (family, outside) in (0..).zip(lan_addresses(80)) {
        for address in [outside, network.spec.address_like(balancer(&network, family).inner_address, outside)] {
            for (friend, enemy) in friends.iter().zip(&enemies) {
                send(&enemy.namespace, (address, 53), "enemy");
                assert_echoes(&mut connect(&friend.namespace, (address, 7)));
                let text = format!("{} {address}", friend.host);
                send(&friend.namespace, (address, 53), &text);
                inbox.wait_for(&text);
            }
        }
    }
    assert_eq!(inbox.sender_of("enemy"), None);
}

#[test]
fn inner_address_alone_serves_only_its_network() {
    let (lan, [network, other]) = (Lan::default(), [1, 2].map(network));
    let mut hosts = hosts::<2>(&lan);
    let [web, client] = [2, 3].map(|position| hosts[1].add_guest(&network, position));
    let (outsider, machine) = (hosts[0].add_guest(&other, 2), lan.add_machine(99));
    machine.ip(&format!(
        "route add default via {}; route add default via {}",
        lan_addresses(1)[0],
        lan_addresses(1)[1]
    ));
    connect_hosts(&mut hosts[..1], &other);
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&web]);
    directory.rules.announcements =
        announcements(&hosts[0], 1, |family| AnnouncedTarget::Balancer(balancer(&network, family)));
    for (family, own) in (0..).zip(&mut directory.rules.announcements) {
        own.address = network.spec.address_like(balancer(&network, family).inner_address, own.address);
    }
    program(&mut hosts, &directory);
    wait_until_announced(&hosts[0], false);
    let mut inbox = Inbox::open(&web.namespace, 5353);
    for address in directory.rules.announcements.iter().map(|own| own.address) {
        send(&outsider.namespace, (address, 53), "enemy");
        send(&machine, (address, 53), "enemy");
        send(&client.namespace, (address, 53), address.to_string());
        assert_eq!(inbox.wait_for(&address.to_string()), address);
    }
    assert_eq!(inbox.sender_of("enemy"), None);
}

#[test]
fn udp_client_changes_between_tunnel_and_outside() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let (server, client) = (hosts[0].add_guest(&network, 2), hosts[1].add_guest(&network, 3));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&server]);
    let (sockets, mut inbox) = (fixed_sockets(&client), Inbox::open(&server.namespace, 5353));
    for (step, answers_inside) in [true, false, true].into_iter().enumerate() {
        let spec = |family| Balancer { answers_inside, preserves_clients: true, ..balancer(&network, family) };
        directory.rules.announcements = announcements(&hosts[0], 1, |family| AnnouncedTarget::Balancer(spec(family)));
        program(&mut hosts, &directory);
        wait_until_announced(&hosts[0], false);
        for ((socket, address), host) in sockets.iter().zip(lan_addresses(80)).zip(lan_addresses(2)) {
            let text = format!("{step} {address}");
            socket.send_to(text.as_bytes(), (address, 53)).unwrap();
            assert_eq!(inbox.wait_for(&text) == host, !answers_inside);
        }
    }
}
