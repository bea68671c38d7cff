//! Checks that the options of NICs have an effect in their networks.

use berth_model::network::NicOptions;
use berth_model::vm::Nic;
use berth_model::vm::{NicSpec, Vm};

use super::network_object::refused;
use crate::{Cluster, Rejection};

pub(super) fn check(cluster: &Cluster, vm: &Vm, requested: &[NicSpec]) -> Result<(), Rejection> {
    for network in requested.iter().filter_map(|nic| cluster.network_by_name(&vm.meta.project, &nic.network)) {
        let is_new = vm.nics.iter().all(|nic| nic.network != network.uid());
        if is_new && cluster.host_of(vm).is_some_and(|host| cluster.is_too_old_for(host, network.uid())) {
            let name = &network.meta.name;
            return Err(refused(
                "nics",
                format!("its host does not support network {name}; upgrade berth-hostd there"),
            ));
        }
    }
    for (position, nic) in requested.iter().enumerate().filter(|(_, nic)| nic.options != NicOptions::default()) {
        let (field, options) = (format!("nics[{position}].options"), &nic.options);
        options.check().map_err(|reason| refused(&field, reason))?;
        let network = cluster.network_by_name(&vm.meta.project, &nic.network);
        let reason = match network.and_then(|network| network.spec.provider()) {
            None if options.has_grants() => "a trunk, further MAC addresses and serving DHCP need a provider network",
            Some(provider) if provider.is_sriov => "hosts see no packets of an SR-IOV network",
            Some(provider) if provider.vlan.is_some() && !options.trunk.is_empty() => {
                "a trunk needs a provider network without a VLAN of its own"
            }
            _ if cluster.host_of(vm).is_some_and(|host| !host.inventory.has_release_0_4()) => {
                "its host would ignore them; upgrade berth-hostd there"
            }
            _ => continue,
        };
        return Err(refused(field, reason));
    }
    Ok(())
}

/// A chosen MAC address must not take the place of another in the directory of its network. `own`: the other NICs of `vm`.
pub(super) fn check_directory_key(cluster: &Cluster, vm: &Vm, new: Nic, own: &[Nic]) -> Result<(), Rejection> {
    let others =
        cluster.ipam.vms_in(new.network).filter(|uid| *uid != vm.uid()).filter_map(|uid| cluster.vms.get(&uid));
    let mut nics = others.flat_map(|other| other.all_nics()).chain(own.iter().copied());
    let Some(alike) =
        nics.find(|nic| nic.network == new.network && nic.address.directory_key() == new.address.directory_key())
    else {
        return Ok(());
    };
    let reason = format!(
        "hosts cannot tell {} from {} in this network; change its last byte",
        new.address.mac, alike.address.mac
    );
    Err(super::network_object::refused("mac", reason))
}
