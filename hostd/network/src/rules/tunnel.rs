//! The rules for what enters and leaves tunnels.

use std::collections::BTreeSet;

use super::{Family, list};
use crate::desired::DesiredNetworks;
use crate::names::tunnel_name;
use crate::overlay::{Overlay, TUNNEL_PORT, tunnel_id};
use crate::tables::Table;
use crate::wireguard;

/// Adds to the table `bridge` that a tunnel passes only frames with the MAC and IP address of one remote member.
pub(super) fn add_frame_checks(table: &mut Table, overlay: &Overlay) {
    let (name, rules) = (tunnel_name(overlay.number()), &overlay.directory.rules);
    let members = overlay.remote_members();
    let members = members.flat_map(|(v4, mac, _)| overlay.addresses_of(v4).map(move |address| (mac, address)));
    let inner: Vec<_> =
        rules.balancers().map(|(own, balancer)| (balancer.mac(), overlay.inner_address(own, balancer))).collect();
    let mut pairs = [BTreeSet::new(), BTreeSet::new()];
    for (mac, address) in members.chain(inner.iter().copied()) {
        pairs[usize::from(address.is_ipv6())].insert(format!("{mac} . {address}"));
    }
    let mut checks = Vec::new();
    for (family, pairs) in Family::BOTH.into_iter().zip(pairs) {
        let set = family.name(&format!("{name}-"));
        table.add_set(&set, &format!("type ether_addr . {};", family.address_type()), pairs);
        checks.push(format!("ether saddr . {family} saddr @{set} accept"));
        checks.extend(super::prefix::add_tunnel_check(table, overlay, family));
        // With br_netfilter, what a load balancer sends may lack its MAC address.
        let outside = rules.balancers().map(|(announcement, _)| announcement.address);
        let sources = inner.iter().map(|(_, address)| *address).chain(outside);
        let sources: BTreeSet<_> = sources.filter(|address| family.has(*address)).collect();
        checks.extend((!sources.is_empty()).then(|| format!("{family} saddr {} accept", list(sources))));
    }
    checks.extend([format!("arp saddr ether . arp saddr ip @{name}-4 accept"), "counter drop".to_owned()]);
    table.add_element("taps", format!("\"{name}\" : goto {name}"));
    table.add_chain(&name, None, checks);
}

/// Adds to the table `inet` that the packets of each network are taken only from its hosts.
pub(super) fn add_packet_checks(table: &mut Table, values: &DesiredNetworks) {
    let mut verdicts = Vec::new();
    for (overlay, tunnel) in values.overlays.values().filter_map(|overlay| Some((overlay, overlay.tunnel.as_ref()?))) {
        let (name, family) = (tunnel_name(overlay.number()), Family::of(tunnel.local));
        let through =
            if overlay.is_encrypted() { format!("iifname \"{}\" ", wireguard::DEVICE) } else { String::new() };
        let hosts = family.name(&format!("{name}-hosts"));
        table.add_set(
            &hosts,
            &format!("type {};", family.address_type()),
            tunnel.peers.values().map(ToString::to_string),
        );
        table.add_chain(&name, None, [format!("{through}{family} saddr @{hosts} accept"), "counter drop".to_owned()]);
        verdicts.push(format!("{} : goto {name}", tunnel_id(overlay.number())));
    }
    // The identifier of the network follows 8 bytes of UDP and 4 of VXLAN.
    let by_network = (!verdicts.is_empty()).then(|| format!("@th,96,24 vmap {{ {} }}", verdicts.join(", ")));
    if by_network.is_some() {
        // Each connection of a guest has its own source port outside, and would take a second entry.
        let untracked = || [format!("udp dport {TUNNEL_PORT} notrack")];
        table.add_chain("untracked_in", Some("type filter hook prerouting priority raw; policy accept;"), untracked());
        table.add_chain("untracked_out", Some("type filter hook output priority raw; policy accept;"), untracked());
    }
    table.add_chain("tunnels", None, by_network.into_iter().chain(["counter drop".to_owned()]));
}
