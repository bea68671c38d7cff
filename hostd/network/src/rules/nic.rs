//! The rules for the frames of one NIC.

use std::net::{IpAddr, Ipv6Addr};

use berth_model::network::{Direction, HostNic, NetworkSpec, NicAddress};
use ipnet::IpNet;

use super::{ALLOW_NEIGHBOUR_DISCOVERY, Family, list, prefix};
use crate::desired::DesiredNetworks;
use crate::names::tap_name;
use crate::overlay::Overlay;
use crate::plan::GATEWAY_LINK_LOCAL;
use crate::tables::Table;

/// Maximum number of link-local addresses of one NIC. Guests have one, and some a new one after each boot. Without a limit,
/// one guest could fill the host's neighbour table.
const MAX_LINK_LOCAL_ADDRESSES: u32 = 8;

/// Rate limit for DHCP requests and router solicitations of one NIC: several times more than any guest sends, but no load
/// for the daemon.
pub(super) const DHCP_RATE_LIMIT: &str = "20/second burst 20 packets";
/// Rate limit for packets of one NIC to its gateway's DNS server.
const DNS_RATE_LIMIT: &str = "500/second burst 500 packets";

/// Adds the chains of a NIC to the table `bridge`.
pub(super) fn add_nic(table: &mut Table, values: &DesiredNetworks, nic: &HostNic) {
    let tap = tap_name(nic.vm, nic.index);
    let spec = &values.networks.get(&nic.network).expect("`DesiredNetworks` contains the network of each NIC").spec;
    let mut verdict = |map: &str, verdict: &str| table.add_element(map, format!("\"{tap}\" : {verdict}"));
    if nic.options.link_down || !spec.is_overlay() && values.is_waiting_for_policies(nic) {
        verdict("taps", "drop");
        return verdict("receivers", "drop");
    }
    verdict("taps", &format!("goto {tap}"));
    if let Some(provider) = spec.provider() {
        return super::provider::add_nic(table, values, nic, provider.addressing);
    }
    let overlay = values.overlays.get(&nic.network).filter(|overlay| overlay.lists(nic));
    let addresses: Vec<IpAddr> = overlay
        .map_or_else(|| nic.address.assigned().collect(), |overlay| overlay.addresses_of(nic.address.v4).collect());
    let prefixes = overlay.map_or(&[][..], |overlay| overlay.prefixes_of(nic.address.v4));
    let mut rules = overlay_rules(&tap, nic.address, (&addresses, prefixes), spec);
    rules.splice(1..1, prefix::arp_rewriting(prefixes, nic.address.v4));
    if values.is_waiting_for_policies(nic) {
        verdict("senders", "drop");
        verdict("receivers", "drop");
        let gateway_v6 = format!("{}, {GATEWAY_LINK_LOCAL}, ff02::/16", spec.gateway_v6());
        rules.insert(1, format!("ip daddr != {{ {}, 255.255.255.255 }} counter drop", spec.gateway_v4()));
        rules.insert(2, format!("ip6 daddr != {{ {gateway_v6} }} counter drop"));
    }
    // Policies know a NIC by its addresses, so one that they restrict must not use others.
    let is_restricted = |direction| overlay.is_some_and(|overlay| is_restricted(overlay, nic, direction));
    if is_restricted(Direction::Egress) {
        verdict("senders", "jump without_link_local");
    }
    if is_restricted(Direction::Ingress) {
        verdict("receivers", &format!("jump to-{tap}"));
        let only_own = Family::BOTH
            .map(|family| format!("{family} daddr != {} counter drop", list_own(family, &addresses, prefixes)));
        table.add_chain(&format!("to-{tap}"), None, [ALLOW_NEIGHBOUR_DISCOVERY.to_owned()].into_iter().chain(only_own));
    }
    table.add_set(
        &tap,
        &format!("type ipv6_addr; size {MAX_LINK_LOCAL_ADDRESSES}; flags dynamic,timeout; timeout 10m;"),
        [],
    );
    table.add_chain(&format!("adverts-{tap}"), None, advertisement_rules(&addresses));
    table.add_chain(&tap, None, rules);
}

/// The target of a neighbour advertisement is matched by its position, 8 bytes into ICMPv6, because older versions of nft
/// have no name for it. Each address has a rule, because the kernel limits the length of one.
fn advertisement_rules(addresses: &[IpAddr]) -> Vec<String> {
    let own = addresses.iter().filter_map(|address| match address {
        IpAddr::V6(own) => Some(format!("@th,64,128 {} return", to_nft_hex(*own))),
        IpAddr::V4(_) => None,
    });
    let router = format!("@th,64,128 {} counter drop", to_nft_hex(GATEWAY_LINK_LOCAL));
    own.chain([router, "@th,64,16 & 0xffc0 != 0xfe80 counter drop".to_owned()]).collect()
}

pub(super) fn is_restricted(overlay: &Overlay, nic: &HostNic, direction: Direction) -> bool {
    let groups = overlay.directory.members.get(&nic.address.directory_key()).map_or(&[][..], |member| &member.groups);
    overlay
        .directory
        .rules
        .policies
        .iter()
        .any(|policy| groups.contains(&policy.group) && policy.rules(direction).is_some())
}

fn list_own(family: Family, addresses: &[IpAddr], prefixes: &[IpNet]) -> String {
    let prefixes = prefix::of_family(prefixes, family).map(ToString::to_string);
    list(family.of_all(addresses).map(ToString::to_string).chain(prefixes))
}

/// Only the NIC's own addresses and prefixes are allowed.
fn overlay_rules(
    tap: &str,
    NicAddress { mac, .. }: NicAddress,
    (addresses, prefixes): (&[IpAddr], &[IpNet]),
    spec: &NetworkSpec,
) -> Vec<String> {
    let (gateway_v4, gateway_v6) = (spec.gateway_v4(), spec.gateway_v6());
    let [v4, v6] = Family::BOTH.map(|family| list_own(family, addresses, prefixes));
    let claimed = list(["0.0.0.0".to_owned()].into_iter().chain(Family::V4.of_all(addresses).map(ToString::to_string)));
    vec![
        format!("ether saddr != {mac} counter drop"),
        // Most frames, which none of the following rules would drop.
        format!("ether type ip ip protocol tcp ip saddr {v4} ip daddr != {gateway_v4} accept"),
        format!("udp dport {{ 67, 547 }} limit rate over {DHCP_RATE_LIMIT} counter drop"),
        format!("icmpv6 type nd-router-solicit limit rate over {DHCP_RATE_LIMIT} counter drop"),
        format!("ip daddr {gateway_v4} th dport 53 limit rate over {DNS_RATE_LIMIT} counter drop"),
        format!("ip6 daddr {gateway_v6} th dport 53 limit rate over {DNS_RATE_LIMIT} counter drop"),
        format!("ether type arp arp htype 1 arp ptype ip arp saddr ether {mac} arp saddr ip {claimed} accept"),
        "ether type ip udp dport 68 counter drop".to_owned(),
        format!("ether type ip ip saddr {v4} accept"),
        "ether type ip ip saddr 0.0.0.0 udp sport 68 udp dport 67 accept".to_owned(),
        "ether type != ip6 counter drop".to_owned(),
        "icmpv6 type { nd-router-advert, nd-redirect } counter drop".to_owned(),
        "udp dport 546 counter drop".to_owned(),
        format!("icmpv6 type nd-neighbor-advert jump adverts-{tap}"),
        format!("ip6 saddr {v6} accept"),
        "ip6 saddr :: icmpv6 type { nd-neighbor-solicit, nd-router-solicit, mld2-listener-report } accept".to_owned(),
        format!("ip6 saddr {GATEWAY_LINK_LOCAL} counter drop"),
        // Routers and DHCP servers use link-local addresses and never send fragments. Fragments could bypass the rules
        // above.
        "ip6 saddr fe80::/10 exthdr frag exists counter drop".to_owned(),
        format!("ip6 saddr fe80::/10 update @{tap} {{ ip6 saddr }} accept"),
        "counter drop".to_owned(),
    ]
}

/// An address in the form that nft needs to compare raw bytes.
fn to_nft_hex(address: Ipv6Addr) -> String {
    format!("{:#034x}", u128::from(address))
}
