//! Checks the prefixes that are routed to NICs.
//!
//! A prefix is valid only inside its network, so it is compared with the other NICs there, and with what the guests of
//! that network must still reach. Few VMs have prefixes, and only their commands pay for the search.

use berth_model::network::{Network, reserved_range_reason};
use berth_model::vm::{NicSpec, Vm};
use ipnet::IpNet;

use super::network::{management_conflict, management_subnets, pool_conflict};
use super::network_object::refused;
use crate::cluster::Cluster;
use crate::outcome::Rejection;

/// Rejects the prefixes in `requested` that `vm` cannot have. `new_network`: one that the same command creates.
pub(super) fn check_prefixes(
    cluster: &Cluster,
    vm: &Vm,
    requested: &[NicSpec],
    new_network: Option<&Network>,
) -> Result<(), Rejection> {
    for (at, nic) in requested.iter().enumerate().filter(|(_, nic)| !nic.prefixes.is_empty()) {
        let field = format!("nics[{at}].prefixes");
        let (count, max) = (nic.prefixes.len(), NicSpec::MAX_PREFIXES);
        if count > max {
            return Err(refused(field, format!("{count} are given, and a NIC can have at most {max}")));
        }
        let existing = cluster.network_by_name(&vm.meta.project, &nic.network).map(AsRef::as_ref);
        let Some(network) = existing.or(new_network) else { continue };
        for (position, prefix) in nic.prefixes.iter().enumerate() {
            let mut earlier = prefixes_in(&requested[..at], network).chain(&nic.prefixes[..position]);
            let twice = earlier.find(|other| overlaps(other, prefix));
            let reason = twice.map(|other| format!("it overlaps {other}, which this VM has too"));
            if let Some(reason) = reason.or_else(|| conflict(cluster, vm, network, prefix)) {
                return Err(refused(field, format!("{prefix} cannot be routed to the NIC: {reason}")));
            }
        }
    }
    Ok(())
}

fn conflict(cluster: &Cluster, vm: &Vm, network: &Network, prefix: &IpNet) -> Option<String> {
    let name = &network.meta.name;
    // An address pool that came later must not block other changes of the VM.
    if cluster.vms.get(&vm.uid()).is_some_and(|stored| prefixes_in(&stored.spec.nics, network).any(|own| own == prefix))
    {
        return None;
    }
    let host = vm.assignment.as_ref().and_then(|assignment| cluster.hosts.get(&assignment.host));
    if let Some(host) = host.filter(|host| !host.inventory.has_release_0_3()) {
        return Some(format!("its host {:?} routes no prefixes; upgrade berth-hostd there", host.meta.name));
    }
    if !network.spec.is_overlay() {
        return Some(format!("{name:?} is a provider network, whose own routers decide"));
    }
    if *prefix != prefix.trunc() {
        return Some(format!("it is an address in a subnet; the subnet is {}", prefix.trunc()));
    }
    let subnets = [IpNet::V4(network.spec.v4), IpNet::V6(network.spec.v6)];
    if let Some(subnet) = subnets.iter().find(|subnet| overlaps(subnet, prefix)) {
        return Some(format!("it overlaps {subnet}, the subnet of network {name:?}"));
    }
    let of_other_vm = || {
        let others = cluster.ipam.vms_in(network.uid()).filter(|other| *other != vm.uid());
        others.filter_map(|other| cluster.vms.get(&other)).find_map(|other| {
            let taken = prefixes_in(&other.spec.nics, network).find(|taken| overlaps(taken, prefix))?;
            Some(format!("it overlaps {taken} of VM {:?}", other.meta.name))
        })
    };
    reserved_range_reason((*prefix).into())
        .or_else(|| management_conflict(&management_subnets(cluster), (*prefix).into()))
        .or_else(|| pool_conflict(cluster, None, (*prefix).into()))
        .or_else(of_other_vm)
}

fn prefixes_in<'a>(nics: &'a [NicSpec], network: &'a Network) -> impl Iterator<Item = &'a IpNet> {
    nics.iter().filter(|nic| nic.network == network.meta.name).flat_map(|nic| &nic.prefixes)
}

fn overlaps(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}
