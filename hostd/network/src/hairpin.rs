//! Lets a translated packet leave a bridge through the port on which it came.
//!
//! Without `br_netfilter`, the host routes such a packet. With it, the bridge forwards the packet, and never to its own port
//! unless that is in hairpin mode. Then no endpoint would reach its own load balancer, and no client behind the tunnel an
//! endpoint behind the tunnel. The filter drops all other frames that the mode would send back.

use std::collections::BTreeSet;
use std::io;

use berth_model::ClusterId;

use crate::desired::DesiredNetworks;
use crate::names::{DeviceAlias, tap_name, tunnel_name};
use crate::netlink::{Link, Netlink};
use crate::overlay::Overlay;
use crate::plan::alias_of;

/// The names of the taps and tunnels of some overlays.
pub(crate) fn ports(values: &DesiredNetworks, is_selected: impl Fn(&Overlay) -> bool) -> BTreeSet<String> {
    let selected: BTreeSet<_> =
        values.overlays.iter().filter(|(_, overlay)| is_selected(overlay)).map(|(uid, _)| uid).collect();
    let taps = values.nics.values().filter(|nic| selected.contains(&nic.network));
    let tunnels = selected.iter().map(|uid| tunnel_name(values.overlays[uid].number()));
    taps.map(|nic| tap_name(nic.vm, nic.index)).chain(tunnels).collect()
}

/// Gives the mode to the ports of the networks with an address that this host announces, and to no others. `earlier`: the
/// devices before this pass.
pub(crate) fn apply(
    netlink: &mut Netlink,
    values: &DesiredNetworks,
    cluster: ClusterId,
    earlier: &[Link],
) -> io::Result<()> {
    let desired = ports(values, |overlay| overlay.own_announcements().next().is_some());
    let is_port = |link: &Link| matches!(alias_of(link, cluster), Some(DeviceAlias::Tap(_) | DeviceAlias::Uplink(_)));
    if desired.is_empty() && !earlier.iter().any(|link| link.is_hairpin && is_port(link)) {
        return Ok(());
    }
    for link in netlink.links()? {
        if link.is_hairpin != desired.contains(&link.name) && link.bridge_index.is_some() && is_port(&link) {
            netlink.set_hairpin(link.index, !link.is_hairpin)?;
        }
    }
    Ok(())
}
