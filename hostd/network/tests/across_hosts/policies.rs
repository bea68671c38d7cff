//! The kernel decides as [`NetworkRules::verdict`] does, which `berth network trace` shows.

use std::net::{IpAddr, UdpSocket};

use berth_hostnet::namespaces::{Guest, Lan, lan_addresses};
use berth_model::network::{
    AddressRange, CompiledPolicy, CompiledRule, Direction, Directory, GroupId, NetworkRules, Party, PortRange,
    Protocol, Verdict,
};

use crate::{Inbox, assert_echoes, connect, connect_hosts, hosts, network, program, send, serve_echo};

const WEB: GroupId = GroupId(1);
const DB: GroupId = GroupId(2);
const PORTS: [u16; 3] = [53, 5432, 8080];

pub(crate) fn rule(groups: &[GroupId], ranges: Vec<AddressRange>, ports: &[(Protocol, u16, u16)]) -> CompiledRule {
    let ports = ports.iter().map(|&(protocol, first, last)| PortRange { protocol, first, last }).collect();
    CompiledRule { groups: groups.into(), ranges, ports }
}

pub(crate) fn policy(
    group: GroupId,
    ingress: Option<Vec<CompiledRule>>,
    egress: Option<Vec<CompiledRule>>,
) -> CompiledPolicy {
    CompiledPolicy { name: format!("policy-{}", group.0).parse().unwrap(), group, ingress, egress }
}

pub(crate) fn add_to_group(directory: &mut Directory, group: GroupId, guests: &[&Guest]) {
    for guest in guests {
        directory.members.get_mut(&guest.nic.address.v4).unwrap().groups.push(group);
    }
}

fn is_allowed(directory: &Directory, from: IpAddr, to: IpAddr, port: u16) -> bool {
    let party = |address| Party { address, groups: directory.member_at(address).map_or(&[], |member| &member.groups) };
    let allows = |rules: &NetworkRules, direction, own, peer| {
        !matches!(
            rules.verdict(direction, party(own), party(peer), Some((Protocol::Udp, port))),
            Verdict::Dropped { .. }
        )
    };
    allows(&directory.rules, Direction::Egress, from, to) && allows(&directory.rules, Direction::Ingress, to, from)
}

#[test]
fn kernel_allows_exactly_what_the_policies_do() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let guests: Vec<Guest> =
        (2..8).map(|position| hosts[usize::from(position % 2)].add_guest(&network, position)).collect();
    let (mut directory, outside) = (connect_hosts(&mut hosts, &network), lan.add_machine(99));
    add_to_group(&mut directory, WEB, &[&guests[0], &guests[1]]);
    add_to_group(&mut directory, DB, &[&guests[2], &guests[3]]);
    let ranges = |addresses: [IpAddr; 2]| addresses.map(AddressRange::from).to_vec();
    let to_db = rule(
        &[WEB],
        Vec::new(),
        &[(Protocol::Udp, 5000, 5432), (Protocol::Udp, 5400, 5500), (Protocol::Tcp, 80, 8080)],
    );
    let from_web = [rule(&[DB], Vec::new(), &[]), rule(&[], ranges(lan_addresses(99)), &[(Protocol::Udp, 53, 53)])];
    directory.rules.policies = vec![
        policy(DB, Some(vec![to_db, rule(&[], ranges(guests[4].addresses()), &[])]), Some(Vec::new())),
        policy(WEB, None, Some(from_web.into())),
    ];
    program(&mut hosts, &directory);

    let targets =
        guests.iter().map(|guest| (&guest.namespace, guest.addresses())).chain([(&outside, lan_addresses(99))]);
    let (mut forbidden, mut inboxes, mut allowed_count) = (Vec::new(), Vec::new(), 0);
    for (target, addresses) in targets {
        for port in PORTS {
            let mut inbox = Inbox::open(target, port);
            for guest in guests.iter().filter(|guest| guest.addresses() != addresses) {
                for (from, to) in guest.addresses().into_iter().zip(addresses) {
                    let text = format!("{from} to {to} port {port}");
                    send(&guest.namespace, (to, port), &text);
                    if is_allowed(&directory, from, to, port) {
                        inbox.wait_for(&text);
                        allowed_count += 1;
                    } else {
                        forbidden.push((inboxes.len(), text));
                    }
                }
            }
            inboxes.push(inbox);
        }
    }
    // A VM that may send nothing still answers.
    serve_echo(&guests[2].namespace, 80);
    for (client, address) in
        guests[..2].iter().flat_map(|client| guests[2].addresses().map(|address| (client, address)))
    {
        assert_echoes(&mut connect(&client.namespace, (address, 80)));
    }
    assert_eq!((allowed_count, forbidden.len()), (72, 144));
    for (inbox, text) in forbidden {
        assert_eq!(inboxes[inbox].sender_of(&text), None, "{text}");
    }
}

#[test]
fn mixed_versions_allow_nothing_that_both_forbid() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<2>(&lan);
    let (web, db) = (hosts[0].add_guest(&network, 2), hosts[1].add_guest(&network, 3));
    let mut old = connect_hosts(&mut hosts, &network);
    add_to_group(&mut old, WEB, &[&web]);
    add_to_group(&mut old, DB, &[&db]);
    let (mut new, only_53) = (old.clone(), || Some(vec![rule(&[WEB, DB], Vec::new(), &[(Protocol::Udp, 53, 53)])]));
    old.rules.policies = vec![policy(WEB, None, only_53())];
    new.rules.policies = vec![policy(DB, only_53(), None)];
    let [mut allowed, mut forbidden] = [53, 5432].map(|port| Inbox::open(&db.namespace, port));
    for (step, versions) in [[&old, &old], [&new, &old], [&old, &new], [&new, &new]].into_iter().enumerate() {
        hosts.iter_mut().zip(versions).for_each(|(host, directory)| host.program(directory, false));
        for address in db.addresses() {
            let text = format!("step {step} to {address}");
            for port in [5432, 53] {
                send(&web.namespace, (address, port), &text);
            }
            allowed.wait_for(&text);
            assert_eq!(forbidden.sender_of(&text), None, "{text}");
        }
    }
}

#[test]
fn no_other_address_leads_around_a_policy() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let [web, db, free] = [2, 3, 4].map(|position| hosts[0].add_guest(&network, position));
    let mut directory = connect_hosts(&mut hosts, &network);
    add_to_group(&mut directory, WEB, &[&web]);
    add_to_group(&mut directory, DB, &[&db]);
    directory.rules.policies = vec![policy(WEB, None, Some(Vec::new())), policy(DB, Some(Vec::new()), None)];
    program(&mut hosts, &directory);
    let [mut db_inbox, mut free_inbox] = [&db, &free].map(|guest| Inbox::open(&guest.namespace, 9));
    for (number, guest) in [(2, &web), (4, &free)] {
        guest.namespace.ip(&format!("addr add fe80::{number}/64 dev eth0 nodad"));
        guest.namespace.run(|| {
            let (index, v4) = (nix::net::if_::if_nametoindex("eth0").unwrap(), UdpSocket::bind("0.0.0.0:0").unwrap());
            UdpSocket::bind("[::]:0")
                .unwrap()
                .send_to(format!("multicast {number}").as_bytes(), format!("[ff02::1%{index}]:9"))
                .unwrap();
            v4.set_broadcast(true).unwrap();
            v4.send_to(format!("broadcast {number}").as_bytes(), "255.255.255.255:9").unwrap();
        });
    }
    // It hears its own.
    free_inbox.wait_for("multicast 4");
    free_inbox.wait_for("broadcast 4");
    assert_eq!((db_inbox.sender_of(""), db_inbox.received.len(), free_inbox.received.len()), (None, 0, 2));
}

#[test]
fn new_guest_waits_until_its_policies_are_known() {
    let (lan, network) = (Lan::default(), network(1));
    let mut hosts = hosts::<1>(&lan);
    let (first, mut outside) = (hosts[0].add_guest(&network, 2), Inbox::open(&lan.add_machine(99), 9));
    let send_out =
        |guest: &Guest, text: &str| lan_addresses(99).map(|to| send(&guest.namespace, (to, 9), format!("{text} {to}")));
    send_out(&first, "without a directory");
    let mut directory = connect_hosts(&mut hosts, &network);
    directory.rules.policies = vec![policy(DB, Some(Vec::new()), None)];
    program(&mut hosts, &directory);
    let second = hosts[0].add_guest(&network, 3);
    send_out(&second, "not listed");
    hosts[0].forget(network.uid);
    send_out(&first, "after the directory is gone");
    connect_hosts(&mut hosts, &network);
    for (guest, text) in [(&first, "first"), (&second, "second")] {
        send_out(guest, text);
        for to in lan_addresses(99) {
            outside.wait_for(&format!("{text} {to}"));
        }
    }
    assert_eq!(outside.received.len(), 4, "{:?}", outside.received);
}
