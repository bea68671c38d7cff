//! Warns when the machine of a host is also a controller that the others need for their majority.
//!
//! Hosts and controllers have no common identity, so they are matched by their IP addresses.

use std::net::IpAddr;

use berth_model::host::{Host, Liveness};
use berth_model::mobility::DrainState;
use berth_state::Cluster;

use crate::network::ip_of;

/// A controller with a vote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    pub name: String,
    pub ips: Vec<IpAddr>,
    pub is_reachable: bool,
}

impl Voter {
    pub(crate) fn shares_machine_with(&self, host: &Host) -> bool {
        ip_of(&host.address).is_some_and(|ip| self.ips.contains(&ip))
    }
}

/// None if the machine of the host is no controller, or the others keep a majority without it.
pub fn majority_warning(view: &Cluster, host: &Host, voters: &[Voter]) -> Option<String> {
    let (here, others): (Vec<&Voter>, Vec<&Voter>) = voters.iter().partition(|voter| voter.shares_machine_with(host));
    if here.is_empty() {
        return None;
    }
    let absences: Vec<String> = others.iter().filter_map(|voter| absence(view, voter)).collect();
    let (left, needed) = (others.len() - absences.len(), voters.len() / 2 + 1);
    if left >= needed {
        return None;
    }
    let names: Vec<&str> = here.iter().map(|voter| voter.name.as_str()).collect();
    let reasons = if absences.is_empty() { String::new() } else { format!(" ({})", absences.join("; ")) };
    Some(format!(
        "the machine of host {} is also controller {}; without it, {left} of {} controllers are left and {needed} are \
         needed{reasons}: while it is off, VMs run on, but the cluster accepts no changes",
        host.meta.name,
        names.join(" and "),
        voters.len(),
    ))
}

/// Why the cluster cannot count on a controller.
fn absence(view: &Cluster, voter: &Voter) -> Option<String> {
    let name = &voter.name;
    if !voter.is_reachable {
        return Some(format!("{name} does not respond"));
    }
    view.hosts.values().filter(|host| voter.shares_machine_with(host)).find_map(|host| {
        let is_drained = view.drain_of(host.uid()).is_some_and(|drain| drain.state != DrainState::Cancelled);
        if host.liveness != Liveness::Alive {
            Some(format!("{name} shares its machine with host {}, which sends no heartbeats", host.meta.name))
        } else if is_drained && host.spec.cordoned {
            Some(format!("{name} shares its machine with host {}, which is drained", host.meta.name))
        } else {
            None
        }
    })
}
