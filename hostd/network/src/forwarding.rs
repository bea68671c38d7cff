//! Where the outside addresses of this host lead, to end the connections that a change leaves without a target.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use berth_model::Uid;
use berth_model::network::AnnouncedTarget;

use crate::desired::DesiredNetworks;
use crate::netlink::{Connection, end_connections};

#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// Outside address, with an address that it leads to.
    targets: BTreeSet<(IpAddr, IpAddr)>,
    /// By outside address.
    balancers: BTreeMap<IpAddr, Uid>,
}

impl Forwarding {
    fn of(values: &DesiredNetworks) -> Self {
        let mut forwarding = Self::default();
        for overlay in values.overlays.values() {
            for own in overlay.own_announcements() {
                let targets = match &own.target {
                    AnnouncedTarget::Vm(vm) => vec![*vm],
                    AnnouncedTarget::Balancer(balancer) => {
                        forwarding.balancers.insert(own.address, own.uid);
                        overlay.usable_endpoints(own, balancer)
                    }
                };
                forwarding.targets.extend(targets.into_iter().map(|target| (own.address, target)));
            }
        }
        forwarding
    }

    /// Call it when the rules for `values` are loaded. An endpoint that leaves its load balancer may finish its TCP
    /// connections.
    pub(crate) fn change_to(&mut self, values: &DesiredNetworks) {
        let before = std::mem::replace(self, Self::of(values));
        let removed: BTreeSet<_> = before.targets.difference(&self.targets).copied().collect();
        let stays =
            |address| before.balancers.get(&address).is_some_and(|uid| self.balancers.get(&address) == Some(uid));
        let must_end = |Connection { is_tcp, original: [source, destination], reply: [target, outside] }| {
            removed.contains(&(outside, source))
                || removed.contains(&(destination, target)) && !(is_tcp && stays(destination))
        };
        if !removed.is_empty()
            && let Err(error) = end_connections(must_end)
        {
            tracing::warn!(%error, "cannot end the connections to former targets of outside addresses");
        }
    }
}
