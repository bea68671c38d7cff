//! The desired networks of a host: values, and the checks that they are consistent.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::network::{HostNetwork, HostNic, NeededAddress};
use berth_model::{NetworkUid, VmUid};

use crate::Error;
use crate::names::{DeviceAlias, bridge_name, tap_name};
use crate::overlay::Overlay;

/// The networks with a NIC on this host, and these NICs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DesiredNetworks {
    /// Each network has a NIC here, or an address that this host announces.
    pub(crate) networks: BTreeMap<NetworkUid, HostNetwork>,
    /// By VM and index of the NIC. The network of each NIC is in `networks`.
    pub(crate) nics: BTreeMap<(VmUid, u32), HostNic>,
    /// The networks in `networks` that have a directory.
    pub(crate) overlays: BTreeMap<NetworkUid, Overlay>,
    /// Overlay networks without a directory that may have policies.
    pub(crate) unknown: BTreeSet<NetworkUid>,
    /// Networks that get no gateway, each with the address that it would cut off. Their guests reach only each other.
    pub(crate) refused: BTreeMap<NetworkUid, NeededAddress>,
}

impl DesiredNetworks {
    /// Builds the value from complete lists. Networks without a NIC are left out.
    pub(crate) fn new(networks: &[HostNetwork], nics: &[HostNic]) -> Result<Self, Error> {
        let mut values = Self::default();
        for nic in nics {
            let network = networks.iter().find(|network| network.uid == nic.network).ok_or(Error::UnknownNetwork {
                vm: nic.vm,
                index: nic.index,
                network: nic.network,
            })?;
            values.insert(network, nic)?;
        }
        Ok(values)
    }

    /// Adds or replaces a NIC, and updates its network.
    ///
    /// Fails if another NIC or network needs the same device name on this host.
    pub(crate) fn insert(&mut self, network: &HostNetwork, nic: &HostNic) -> Result<(), Error> {
        let tap = tap_name(nic.vm, nic.index);
        let has_namesake =
            |other: &&HostNic| (other.vm, other.index) != (nic.vm, nic.index) && tap_name(other.vm, other.index) == tap;
        if let Some(other) = self.nics.values().find(has_namesake) {
            let owner = format!("{}; run one of the two VMs on another host", DeviceAlias::Tap(other.clone()));
            return Err(Error::NameTaken { name: tap, owner });
        }
        if let Some(other) = self.networks.values().find(|o| o.number == network.number && o.uid != network.uid) {
            let owner = DeviceAlias::Bridge(other.clone()).to_string();
            return Err(Error::NameTaken { name: bridge_name(network.number), owner });
        }
        let moved = self.nics.insert((nic.vm, nic.index), nic.clone()).filter(|old| old.network != nic.network);
        self.networks.insert(network.uid, network.clone());
        if let Some(old) = moved {
            self.remove_if_unused(old.network);
        }
        Ok(())
    }

    /// Removes a NIC, and its network if that was its last NIC.
    pub(crate) fn remove(&mut self, vm: VmUid, index: u32) {
        if let Some(nic) = self.nics.remove(&(vm, index)) {
            self.remove_if_unused(nic.network);
        }
    }

    /// Adds NICs that the devices' aliases describe and that are missing here. Returns the added NICs.
    ///
    /// An alias that conflicts with known NICs or networks is skipped, because it cannot be trusted.
    pub(crate) fn adopt(&mut self, aliases: &[DeviceAlias], is_wanted: impl Fn(&HostNic) -> bool) -> Vec<HostNic> {
        let mut adopted = Vec::new();
        for alias in aliases {
            let DeviceAlias::Tap(nic) = alias else { continue };
            if self.nics.contains_key(&(nic.vm, nic.index)) || !is_wanted(nic) {
                continue;
            }
            let existing = self.networks.get(&nic.network).cloned().or_else(|| {
                aliases.iter().find_map(|alias| match alias {
                    DeviceAlias::Bridge(network) if network.uid == nic.network => Some(network.clone()),
                    _ => None,
                })
            });
            if existing.is_some_and(|network| self.insert(&network, nic).is_ok()) {
                adopted.push(nic.clone());
            }
        }
        adopted
    }

    /// Adds a directory, unless nothing of its network is on this host.
    pub(crate) fn add_overlay(&mut self, overlay: Overlay) {
        let network = &overlay.directory.rules.network;
        let is_number_free = self.networks.values().all(|other| other.number != network.number);
        // The reason for a refusal is reported with the network, so that must be here for a refused address too.
        let is_announcer = overlay.own_announcements().next().is_some() || !overlay.refused.is_empty();
        if is_number_free && is_announcer {
            self.networks.insert(network.uid, network.clone());
        }
        if self.networks.contains_key(&network.uid) {
            self.overlays.insert(network.uid, overlay);
        }
    }

    /// Whether a NIC may reach only its gateway, because the policies for it are not known yet.
    pub(crate) fn is_waiting_for_policies(&self, nic: &HostNic) -> bool {
        match self.overlays.get(&nic.network) {
            Some(overlay) => overlay.directory.holds_back(nic),
            None => self.unknown.contains(&nic.network),
        }
    }

    fn remove_if_unused(&mut self, network: NetworkUid) {
        if !self.nics.values().any(|nic| nic.network == network) {
            self.networks.remove(&network);
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_model::network::{CompiledPolicy, Directory, GroupId, Member};

    use super::*;
    use crate::surroundings::Surroundings;
    use crate::testing::{network, nic};

    #[test]
    fn network_is_removed_with_its_last_nic() {
        let mut values = DesiredNetworks::new(&[network(1), network(2)], &[nic(1, 0), nic(1, 1)]).unwrap();
        assert_eq!(values.networks.keys().collect::<Vec<_>>(), [&network(1).uid]);
        values.remove(nic(1, 0).vm, 0);
        assert_eq!(values.networks.len(), 1);
        values.remove(nic(1, 1).vm, 1);
        assert_eq!(values, DesiredNetworks::default());
    }

    #[test]
    fn nic_waits_while_its_addresses_are_listed_for_another_vm() {
        let (own, host) = (nic(1, 0), "h1".parse::<berth_model::Name>().unwrap());
        let waits_if_listed_for = |vm| {
            let mut directory = Directory::new(network(1));
            let (name, group) = ("closed".parse().unwrap(), GroupId(1));
            directory.rules.policies.push(CompiledPolicy { name, group, ingress: None, egress: Some(Vec::new()) });
            let (mac, name) = (own.address.mac, own.hostname.clone());
            directory.members.insert(
                own.address.v4,
                Member { mac, vm, name, host: host.clone(), groups: Vec::new(), prefixes: Vec::new() },
            );
            let overlay =
                Overlay::new(directory.into(), host.clone(), &BTreeMap::new(), &Surroundings::default(), |_| None);
            let values = DesiredNetworks { overlays: [(own.network, overlay)].into(), ..DesiredNetworks::default() };
            values.is_waiting_for_policies(&own)
        };
        assert!(waits_if_listed_for(Some(nic(1, 1).vm)));
        assert!(!waits_if_listed_for(Some(own.vm)));
        assert!(!waits_if_listed_for(None), "a leader of release 0.2 names no VM");
    }

    #[test]
    fn nic_without_network_is_rejected() {
        assert!(matches!(DesiredNetworks::new(&[network(1)], &[nic(2, 0)]), Err(Error::UnknownNetwork { .. })));
    }

    #[test]
    fn duplicate_tap_name_is_rejected() {
        let (mut one, mut two) = (nic(1, 0), nic(1, 0));
        one.vm = "aaa-0123456789".parse().unwrap();
        two.vm = "bbb-0123456789".parse().unwrap();
        assert!(matches!(DesiredNetworks::new(&[network(1)], &[one, two]), Err(Error::NameTaken { .. })));
    }

    #[test]
    fn running_nic_is_adopted_once_with_its_network() {
        let aliases = [DeviceAlias::Tap(nic(1, 0)), DeviceAlias::Bridge(network(1)), DeviceAlias::Tap(nic(2, 0))];
        let mut values = DesiredNetworks::default();
        assert_eq!(values.adopt(&aliases, |_| true), [nic(1, 0)], "the second NIC has no bridge");
        assert_eq!(values.adopt(&aliases, |_| true), []);
        assert_eq!(values, DesiredNetworks::new(&[network(1)], &[nic(1, 0)]).unwrap());
    }
}
