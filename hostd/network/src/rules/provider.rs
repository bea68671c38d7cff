//! The rules for provider networks. Berth may not know the IP addresses of their guests, so policies go by MAC addresses.

use std::collections::BTreeSet;

use berth_model::network::{Addressing, Direction, HostNic, MacAddress, NicOptions};

use super::nic::{DHCP_RATE_LIMIT, is_restricted};
use super::{ALLOW_NEIGHBOUR_DISCOVERY, TUNNEL_PORTS, list};
use crate::desired::DesiredNetworks;
use crate::names::{bridge_name, tap_name};
use crate::tables::Table;

/// What a guest needs from the network outside, whatever its policies.
pub(super) const ALLOW_CONFIGURATION: [&str; 2] = [
    "udp sport . udp dport { 68 . 67, 67 . 68, 546 . 547, 547 . 546 } return",
    "icmpv6 type { nd-router-solicit, nd-router-advert, mld-listener-query, mld-listener-report, mld2-listener-report } return",
];
const TAGS: &str = "{ 0x8100, 0x88a8 }";

pub(super) fn macs_of(nic: &HostNic) -> BTreeSet<MacAddress> {
    nic.options.further_macs.iter().copied().chain([nic.address.mac]).collect()
}

/// The match for the packets that come from any port of a network.
pub(super) fn in_network(table: &Table, number: u32) -> String {
    format!("{} \"{}\"", if table.family == "bridge" { "meta ibrname" } else { "iifname" }, bridge_name(number))
}

/// Adds the chains of a NIC to the table `bridge`.
pub(super) fn add_nic(table: &mut Table, values: &DesiredNetworks, nic: &HostNic, addressing: Addressing) {
    let (tap, trunk) = (tap_name(nic.vm, nic.index), &nic.options.trunk);
    let accept_trunk = (!trunk.is_empty()).then(|| format!("vlan id {} accept", list(trunk)));
    table.add_chain(&tap, None, sending_rules(nic, addressing, accept_trunk.clone()));
    // Some switches give frames the tag 0, only for their priority.
    let other_tags = ["vlan id != 0 counter drop".to_owned(), "ether type 0x88a8 counter drop".to_owned()];
    let mut receiving: Vec<_> = accept_trunk.into_iter().chain(other_tags).collect();
    if values.overlays.get(&nic.network).is_some_and(|overlay| is_restricted(overlay, nic, Direction::Ingress)) {
        let needed = ALLOW_CONFIGURATION.into_iter().chain([ALLOW_NEIGHBOUR_DISCOVERY, "meta protocol arp return"]);
        receiving.extend(needed.map(String::from));
        // Policies see neither what is flooded nor, with br_netfilter, what has a tag.
        receiving.push("ether type != { ip, ip6 } counter drop".to_owned());
        receiving.push(format!("ether daddr != {} counter drop", list(macs_of(nic))));
    }
    table.add_chain(&format!("to-{tap}"), None, receiving);
    table.add_element("receivers", format!("\"{tap}\" : jump to-{tap}"));
    if matches!(addressing, Addressing::Range { .. }) {
        table.add_element("senders", format!("\"{tap}\" : jump without_dhcp"));
    }
}

/// The guest is in a network outside, so only what Berth has assigned can be checked.
fn sending_rules(nic: &HostNic, addressing: Addressing, accept_trunk: Option<String>) -> Vec<String> {
    let (macs, v4, NicOptions { further_macs, serve_dhcp, .. }) = (list(macs_of(nic)), nic.address.v4, &nic.options);
    let has_fixed_address = matches!(addressing, Addressing::Range { .. }) && further_macs.is_empty();
    let source = if has_fixed_address { format!("ip saddr {v4} ") } else { String::new() };
    let mut rules = vec![
        format!("ether saddr != {macs} counter drop"),
        // Most frames, which none of the following rules would drop.
        format!("ether type ip {source}ip protocol tcp accept"),
        format!("udp dport {} counter drop", list(TUNNEL_PORTS)),
    ];
    if let Some(accept) = accept_trunk {
        // A switch that removes the first tag would pass the frame on to the VLAN of the second.
        rules.extend([format!("vlan type {TAGS} counter drop"), accept]);
    }
    rules.extend([
        // RARP, by which QEMU tells the switches that a guest has migrated here.
        "ether type 0x8035 limit rate 10/second burst 10 packets accept".to_owned(),
        "ether type != { ip, ip6, arp } counter drop".to_owned(),
        format!("arp saddr ether != {macs} counter drop"),
    ]);
    if addressing != Addressing::None && !serve_dhcp {
        rules.extend([
            "udp dport { 68, 546 } counter drop".to_owned(),
            "icmpv6 type { nd-router-advert, nd-redirect } counter drop".to_owned(),
            "ip6 saddr fe80::/10 exthdr frag exists counter drop".to_owned(),
        ]);
    }
    if matches!(addressing, Addressing::Range { .. }) {
        rules.push(format!("udp dport 67 limit rate over {DHCP_RATE_LIMIT} counter drop"));
        if has_fixed_address {
            rules.extend([
                format!("arp saddr ip != {{ 0.0.0.0, {v4} }} counter drop"),
                "ip saddr 0.0.0.0 udp sport 68 udp dport 67 accept".to_owned(),
                format!("ip saddr != {v4} counter drop"),
            ]);
        }
    }
    rules
}
