//! The packet filter for guests, as a pure function of the desired networks.
//!
//! There are two tables. `bridge berth` checks each frame that leaves a NIC or a tunnel, where the device is still known: no
//! guest can use another guest's address, or act as a router or DHCP server. `inet berth` checks where packets go: to the
//! host only for the services of the gateway, never to other networks, and to the outside unless the address is blocked.
//! Everything else is dropped; docs/operations/networks.md has the complete list.
//!
//! The rules contain no free text from users: only numbers, addresses, DNS labels, and names from [`crate::names`].

mod bgp;
mod limits;
mod nic;
mod policy;
mod prefix;
mod provider;
mod translation;
mod tunnel;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use berth_model::network::{HostNetwork, NetworkRules, NetworkSpec};
use ipnet::{IpNet, Ipv4Net};

use crate::desired::DesiredNetworks;
use crate::names::{TAP_PREFIX, TUNNEL_PREFIX, bridge_name};
use crate::overlay::TUNNEL_PORT;
use crate::plan::GATEWAY_LINK_LOCAL;
use crate::tables::{Ruleset, Table};
use crate::wireguard::{self, WIREGUARD_PORT};

/// Always blocked for guests: link-local addresses, where clouds have their metadata services, and the hosts inside of
/// WireGuard.
const ALWAYS_BLOCKED_SUBNETS: [IpNet; 2] =
    [IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16)), IpNet::V6(wireguard::SUBNET)];
/// No guest may send to these outside of its network: its packets would come from the address of a host.
const TUNNEL_PORTS: [u16; 2] = [TUNNEL_PORT, WIREGUARD_PORT];
const ALLOW_NEIGHBOUR_DISCOVERY: &str = "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } return";

/// An IP version. It is displayed as nft names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Family {
    V4,
    V6,
}

impl Family {
    const BOTH: [Self; 2] = [Self::V4, Self::V6];

    const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    fn has(self, address: IpAddr) -> bool {
        Self::of(address) == self
    }

    fn of_all(self, addresses: &[IpAddr]) -> impl Iterator<Item = &IpAddr> {
        addresses.iter().filter(move |address| self.has(**address))
    }

    /// The name of a set or chain that exists once for each version.
    fn name(self, stem: &str) -> String {
        format!("{stem}{}", if self == Self::V4 { 4 } else { 6 })
    }

    fn address_type(self) -> String {
        self.name("ipv") + "_addr"
    }

    fn subnet(self, spec: &NetworkSpec) -> IpNet {
        if self == Self::V4 { spec.v4.trunc().into() } else { spec.v6.trunc().into() }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::V4 { "ip" } else { "ip6" })
    }
}

/// One value, or a set of several.
fn list(values: impl IntoIterator<Item = impl fmt::Display>) -> String {
    match &values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>()[..] {
        [one] => one.clone(),
        several => format!("{{ {} }}", several.join(", ")),
    }
}

/// The rules are in a second chain, because a change of one with a hook loads all tables again.
fn add_hooked(table: &mut Table, name: &str, hook: &'static str, rules: Vec<String>) {
    if !rules.is_empty() {
        table.add_chain(&format!("to_{name}"), Some(hook), [format!("jump {name}")]);
        table.add_chain(name, None, rules);
    }
}

/// `has_br_netfilter`: the kernel passes bridged packets to the table `inet` too. Without that module, the table `bridge`
/// enforces the policies among guests, with a connection tracking of its own that not all kernels have.
pub(crate) fn build_ruleset(values: &DesiredNetworks, has_br_netfilter: bool, blocked: &[IpNet]) -> Ruleset {
    Ruleset(vec![bridge_table(values, has_br_netfilter), inet_table(values, blocked)])
}

/// The table that checks frames.
fn bridge_table(values: &DesiredNetworks, has_br_netfilter: bool) -> Table {
    let mut table = Table::new("bridge");
    for map in ["taps", "senders", "receivers"] {
        table.add_verdict_map(map);
    }
    for nic in values.nics.values() {
        nic::add_nic(&mut table, values, nic);
    }
    for overlay in values.overlays.values().filter(|overlay| overlay.tunnel.is_some()) {
        tunnel::add_frame_checks(&mut table, overlay);
    }
    translation::add_frame_rewriting(&mut table, values);
    prefix::add_sets(&mut table, values);
    prefix::add_routes(&mut table, values);
    if !has_br_netfilter && policy::has_policies(values) {
        prefix::add_zones(&mut table, values);
        limits::add_limits(&mut table, values);
    }
    let nothing = DesiredNetworks::default();
    policy::add_policies(&mut table, if has_br_netfilter { &nothing } else { values });
    // A device without a chain is no longer, or not yet, in use.
    table.add_chain("by_device", None, ["iifname vmap @taps", "counter drop"]);
    // Comparing a prefix costs less than a lookup, and the frames of the host's own bridges pass here too.
    let leaving = [TAP_PREFIX, TUNNEL_PREFIX].map(|prefix| format!("iifname \"{prefix}*\" goto by_device"));
    table.add_chain("leaves", Some("type filter hook prerouting priority -300; policy accept;"), leaving);
    let to_tunnel = format!("oifname \"{TUNNEL_PREFIX}*\"");
    let mut between = if has_br_netfilter { translation::add_hairpin(&mut table, values) } else { Vec::new() };
    between.push(format!("{to_tunnel} jump without_link_local"));
    between.extend([
        format!("iifname \"{TAP_PREFIX}*\" iifname vmap @senders"),
        format!("oifname \"{TAP_PREFIX}*\" oifname vmap @receivers"),
        "jump policies".to_owned(),
    ]);
    table.add_chain("between", Some("type filter hook forward priority filter; policy accept;"), between);
    let from_host = [format!("{to_tunnel} goto host_to_tunnel")];
    table.add_chain("from_host", Some("type filter hook output priority filter; policy accept;"), from_host);
    let link_local = [ALLOW_NEIGHBOUR_DISCOVERY, "ip saddr 0.0.0.0 drop", "ip6 saddr fe80::/10 drop"];
    table.add_chain("without_link_local", None, link_local);
    table.add_chain("without_dhcp", None, ["ether type != 0x8100 udp dport 67 drop"]);
    table
}

/// The table that checks where packets go.
fn inet_table(values: &DesiredNetworks, blocked: &[IpNet]) -> Table {
    let mut table = Table::new("inet");
    add_network_sets(&mut table, values, blocked);
    tunnel::add_packet_checks(&mut table, values);
    prefix::add_sets(&mut table, values);
    prefix::add_zones(&mut table, values);
    limits::add_limits(&mut table, values);
    policy::add_policies(&mut table, values);
    translation::add_address_translation(&mut table, values);
    table.add_chain(
        "to_host",
        Some("type filter hook input priority filter - 10; policy accept;"),
        ["iifname @bridges goto guest_to_host", &format!("udp dport {TUNNEL_PORT} goto tunnels")],
    );
    let no_tunnels = format!("udp dport {} counter drop", list(TUNNEL_PORTS));
    table.add_chain(
        "guest_to_host",
        None,
        [
            &no_tunnels,
            "ct state established,related accept",
            "iifname . ip daddr @gateways4 jump gateway",
            "iifname . ip6 daddr @gateways6 jump gateway",
            "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
            "counter drop",
        ],
    );
    let services = [
        "meta l4proto { tcp, udp } th dport 53 accept",
        "icmp type echo-request accept",
        "icmpv6 type echo-request accept",
    ];
    let relays = values.overlays.values().filter(|overlay| overlay.directory.rules.has_relay).map(|overlay| {
        let (gateway, port) = (overlay.spec().gateway_v4(), NetworkRules::RELAY_PORT);
        format!("ip daddr {gateway} tcp dport {port} accept")
    });
    table.add_chain("gateway", None, services.map(String::from).into_iter().chain(relays));
    table.add_chain(
        "through",
        Some("type filter hook forward priority filter - 10; policy accept;"),
        [
            // For kernels that pass bridged packets to this table too.
            "iifname . oifname @within goto policies",
            // No port or no endpoint of a load balancer was found.
            "ip daddr @external4 counter drop",
            "ip6 daddr @external6 counter drop",
            "oifname @bridges goto to_guest",
            "iifname @bridges goto from_guest",
            "goto strangers",
        ],
    );
    table.add_chain(
        "to_guest",
        None,
        [
            "ct original ip daddr @external4 goto exposed",
            "ct original ip6 daddr @external6 goto exposed",
            "iifname @bridges counter drop",
            "ct state established,related accept",
            "counter drop",
        ],
    );
    table.add_chain(
        "exposed",
        None,
        [
            "iifname != @overlays ip saddr @subnets4 counter drop",
            "iifname != @overlays ip6 saddr @subnets6 counter drop",
            "goto policies",
        ],
    );
    table.add_chain(
        "from_guest",
        None,
        [
            &no_tunnels,
            "iifname != @overlays counter drop",
            "ct original ip daddr @external4 accept",
            "ct original ip6 daddr @external6 accept",
            "ip daddr @closed4 counter drop",
            "ip6 daddr @closed6 counter drop",
            "goto policies",
        ],
    );
    table.add_chain(
        "outwards",
        Some("type nat hook postrouting priority srcnat; policy accept;"),
        [
            "oifname \"lo\" accept",
            "jump sources",
            "oifname @bridges accept",
            "ip saddr @subnets4 masquerade",
            "ip6 saddr @subnets6 masquerade",
        ],
    );
    // A machine in the LAN that uses the address of a guest would be masqueraded, and so pass for this host.
    table.add_chain("strangers", None, ["ip saddr @subnets4 counter drop", "ip6 saddr @subnets6 counter drop"]);
    bgp::add_rules(&mut table, values);
    table
}

fn add_network_sets(table: &mut Table, values: &DesiredNetworks, blocked: &[IpNet]) {
    let overlays = || values.networks.values().filter(|network| network.spec.is_overlay());
    let bridge = |network: &HostNetwork| format!("\"{}\"", bridge_name(network.number));
    table.add_set("bridges", "type ifname;", values.networks.values().map(bridge));
    table.add_set("overlays", "type ifname;", overlays().map(bridge));
    let within = values.networks.values().map(|network| format!("{0} . {0}", bridge(network)));
    table.add_set("within", "type ifname . ifname;", within);
    let blocked = IpNet::aggregate(&blocked.iter().copied().chain(ALWAYS_BLOCKED_SUBNETS).collect());
    for family in Family::BOTH {
        let gateways = overlays().flat_map(|network| {
            let all = [network.spec.gateway_v4().into(), network.spec.gateway_v6().into(), GATEWAY_LINK_LOCAL.into()];
            all.into_iter()
                .filter(move |address| family.has(*address))
                .map(|address| format!("{} . {address}", bridge(network)))
        });
        table.add_set(&family.name("gateways"), &format!("type ifname . {};", family.address_type()), gateways);
        // Networks of a cluster never overlap.
        let ranges = format!("type {}; flags interval;", family.address_type());
        table.add_set(
            &family.name("subnets"),
            &ranges,
            overlays().map(|network| family.subnet(&network.spec).to_string()),
        );
        let blocked = blocked.iter().filter(|subnet| family.has(subnet.addr())).map(ToString::to_string);
        table.add_set(&family.name("closed"), &ranges, blocked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{network, nic};

    #[test]
    fn two_networks_and_a_blocked_range() {
        let values = DesiredNetworks::new(&[network(1), network(2)], &[nic(1, 0), nic(2, 0)]).unwrap();
        let ruleset =
            build_ruleset(&values, false, &["192.0.2.0/24".parse().unwrap(), "2001:db8::/32".parse().unwrap()]);
        insta::assert_snapshot!(ruleset.full_load_script().replace(&ruleset.seal_chain_name(), "SEAL"));
    }

    #[test]
    fn incremental_load_contains_only_changes() {
        let before = build_ruleset(&DesiredNetworks::new(&[network(1)], &[nic(1, 0)]).unwrap(), false, &[]);
        let after = build_ruleset(&DesiredNetworks::new(&[network(1), network(2)], &[nic(2, 0)]).unwrap(), false, &[]);
        let text = before.incremental_script(&after).unwrap();
        insta::assert_snapshot!(
            text.replace(&before.seal_chain_name(), "BEFORE").replace(&after.seal_chain_name(), "AFTER")
        );
    }
}
