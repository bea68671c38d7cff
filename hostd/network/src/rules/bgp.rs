//! The rules for what routers send to this host because of BGP: routed networks, and load balancers that it stands by for.

use berth_model::network::{Announcement, Balancer};

use super::translation::balancing_rules;
use super::{Family, add_hooked};
use crate::desired::DesiredNetworks;
use crate::overlay::Overlay;
use crate::tables::Table;

/// The connections of a load balancer follow it within this time.
const MOVING_TIME: &str = "5s";

/// Completes the table `inet`.
pub(super) fn add_rules(table: &mut Table, values: &DesiredNetworks) {
    let (mut inward, mut outward, mut sources) = (Vec::new(), Vec::new(), Vec::new());
    let (mut standby, mut moving, mut unserved) = (Vec::new(), Vec::new(), Vec::new());
    for overlay in values.overlays.values() {
        for (own, balancer) in
            overlay.directory.rules.balancers().filter(|(own, _)| own.route.is_some() && own.host == overlay.host)
        {
            moving.push(add_moving_set(table, overlay, own, balancer));
        }
        for (other, balancer, endpoints) in overlay.standby_balancers() {
            let destination = format!("{} daddr {}", Family::of(other.address), other.address);
            let rules = balancing_rules(other, balancer, &endpoints);
            standby.extend(rules.iter().map(|rule| format!("{destination} iifname != @bridges {rule}")));
            // The router would send it back.
            unserved.push(format!("{destination} iifname != @bridges counter drop"));
            inward.push(format!("ct original {destination} ct status dnat goto exposed"));
            outward.push(format!("ct original {destination} ct status dnat accept"));
            sources.extend(
                (!balancer.preserves_clients).then(|| format!("ct original {destination} ct status dnat masquerade")),
            );
            moving.push(add_moving_set(table, overlay, other, balancer));
        }
    }
    for network in values.networks.values().filter(|network| network.spec.is_routed()) {
        for (family, subnet) in Family::BOTH.map(|family| (family, family.subnet(&network.spec))) {
            inward.push(format!("{family} daddr {subnet} iifname != @bridges goto exposed"));
            sources.push(format!("{family} saddr {subnet} accept"));
            table.rules_of("strangers").insert(0, format!("{family} saddr {subnet} accept"));
        }
    }
    table.rules_of("to_guest").splice(0..0, inward);
    // After the rule for the ports of tunnels.
    table.rules_of("from_guest").splice(1..1, outward);
    table.rules_of("sources").extend(sources);
    for rules in [&mut moving, &mut unserved].into_iter().filter(|rules| !rules.is_empty()) {
        rules.insert(0, "ct state established return".to_owned());
    }
    add_hooked(table, "moving", "type filter hook prerouting priority -140; policy accept;", moving);
    add_hooked(table, "standby", "type nat hook prerouting priority dstnat + 1; policy accept;", standby);
    add_hooked(table, "unserved", "type filter hook forward priority filter - 15; policy accept;", unserved);
}

/// A packet from the middle of a connection that is not here yet would get another endpoint, and with it a reset. Returns the
/// rule that has its sender repeat it instead.
fn add_moving_set(table: &mut Table, overlay: &Overlay, announcement: &Announcement, balancer: &Balancer) -> String {
    let Announcement { uid, address, epoch, host, .. } = announcement;
    let (set, family) = (format!("moving-{uid}-{}", epoch.0), Family::of(*address));
    let inner = (*host == overlay.host).then(|| overlay.inner_address(announcement, balancer));
    let kind = format!("type {}; flags timeout; timeout {MOVING_TIME};", family.address_type());
    table.add_set(&set, &kind, inner.iter().chain([address]).map(ToString::to_string));
    format!("{family} daddr @{set} tcp flags & syn == 0 counter drop")
}
