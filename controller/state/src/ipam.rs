//! Index of used subnets, IPv4 addresses and MAC addresses.
//!
//! Networks do not overlap, so free addresses are ranges on one number line. The next free address is found without
//! looking at the used ones.

use std::net::Ipv4Addr;

use berth_model::network::{MacAddress, Network, NetworkSpec};
use berth_model::vm::Nic;
use berth_model::{NetworkUid, VmUid};
use imbl::OrdMap;
use ipnet::{Ipv4Net, Ipv6Net};

/// Used subnets and addresses. Cloning is cheap.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Ipam {
    /// Ranges of free addresses: the last address of each by its first.
    free_ranges: OrdMap<u32, u32>,
    /// The last address of each network by its first.
    subnet_ranges: OrdMap<u32, (u32, NetworkUid)>,
    /// Networks by the first address of their /64.
    networks_by_v6_prefix: OrdMap<u128, NetworkUid>,
    /// Owners of MAC addresses.
    mac_owners: OrdMap<(NetworkUid, MacAddress), VmUid>,
}

impl Ipam {
    pub fn overlapping_network(&self, subnet: &Ipv4Net) -> Option<NetworkUid> {
        let (first, last) = (u32::from(subnet.network()), u32::from(subnet.broadcast()));
        let (_, (end, uid)) = self.subnet_ranges.range(..=last).next_back()?;
        (*end >= first).then_some(*uid)
    }

    pub fn overlapping_network_v6(&self, subnet: &Ipv6Net) -> Option<NetworkUid> {
        self.networks_by_v6_prefix.get(&u128::from(subnet.network())).copied()
    }

    pub fn mac_owner(&self, network: NetworkUid, mac: MacAddress) -> Option<VmUid> {
        self.mac_owners.get(&(network, mac)).copied()
    }

    /// Any VM with a NIC in the network.
    pub fn any_vm_in(&self, network: NetworkUid) -> Option<VmUid> {
        let ((owner_network, _), vm) = self.mac_owners.range((network, MacAddress([0; 6]))..).next()?;
        (*owner_network == network).then_some(*vm)
    }

    /// The VM of each NIC in the network.
    pub fn vms_in(&self, network: NetworkUid) -> impl Iterator<Item = VmUid> {
        self.mac_owners.range((network, MacAddress([0; 6]))..=(network, MacAddress([0xff; 6]))).map(|(_, vm)| *vm)
    }

    /// Number of NICs in the network.
    pub fn nic_count(&self, network: NetworkUid) -> u32 {
        let macs = (network, MacAddress([0; 6]))..=(network, MacAddress([0xff; 6]));
        u32::try_from(self.mac_owners.range(macs).count()).unwrap_or(u32::MAX)
    }

    /// Load balancers take addresses from the end, far from those of NICs.
    pub fn last_free_address(&self, spec: &NetworkSpec) -> Option<Ipv4Addr> {
        let (first, last) = spec.nic_address_range();
        self.free_ranges.range(u32::from(first)..=u32::from(last)).next_back().map(|(_, end)| Ipv4Addr::from(*end))
    }

    /// First free address of the network, starting at `from` and continuing at the beginning of the subnet.
    pub fn next_free_address(&self, spec: &NetworkSpec, from: Ipv4Addr) -> Option<Ipv4Addr> {
        let (first, last) = spec.nic_address_range();
        let (first, last, from) = (u32::from(first), u32::from(last), u32::from(from));
        let from = if (first..=last).contains(&from) { from } else { first };
        let containing = self.free_ranges.range(..=from).next_back().filter(|(_, end)| **end >= from).map(|_| from);
        let next = |range| self.free_ranges.range::<_, u32>(range).next().map(|(start, _)| *start);
        containing.or_else(|| next(from..=last)).or_else(|| next(first..=last)).map(Ipv4Addr::from)
    }

    /// Whether a NIC could get this address.
    pub fn is_free(&self, spec: &NetworkSpec, address: Ipv4Addr) -> bool {
        let (first, last) = spec.nic_address_range();
        (first..=last).contains(&address) && self.next_free_address(spec, address) == Some(address)
    }

    pub(crate) fn add_network(&mut self, network: &Network) {
        let (first, last) = network.spec.nic_address_range();
        let NetworkSpec { v4, v6, dns: _, link: _ } = &network.spec;
        if network.spec.assigns_addresses() {
            self.subnet_ranges.insert(u32::from(v4.network()), (u32::from(v4.broadcast()), network.uid()));
        }
        if network.spec.is_overlay() {
            self.networks_by_v6_prefix.insert(u128::from(v6.network()), network.uid());
        }
        if first <= last {
            self.free_ranges.insert(u32::from(first), u32::from(last));
        }
    }

    /// The network must have no NICs.
    pub(crate) fn remove_network(&mut self, network: &Network) {
        let (first, _) = network.spec.nic_address_range();
        self.subnet_ranges.remove(&u32::from(network.spec.v4.network()));
        self.networks_by_v6_prefix.remove(&u128::from(network.spec.v6.network()));
        self.free_ranges.remove(&u32::from(first));
    }

    /// Replaces the NICs of a VM in the index.
    pub(crate) fn update_nics(&mut self, vm: VmUid, before: &[Nic], after: &[Nic]) {
        for Nic { index: _, network, address } in before.iter().filter(|nic| !after.contains(nic)) {
            self.mac_owners.remove(&(*network, address.mac));
            self.replace_address(Some(address.v4), None);
        }
        for Nic { index: _, network, address } in after.iter().filter(|nic| !before.contains(nic)) {
            self.mac_owners.insert((*network, address.mac), vm);
            self.replace_address(None, Some(address.v4));
        }
    }

    /// Releases one address and reserves the other.
    pub(crate) fn replace_address(&mut self, old: Option<Ipv4Addr>, new: Option<Ipv4Addr>) {
        if let Some(old) = old.filter(|old| !old.is_unspecified()) {
            self.release_address(old.into());
        }
        if let Some(new) = new {
            self.reserve_address(new.into());
        }
    }

    fn reserve_address(&mut self, address: u32) {
        let Some((start, end)) = self.free_ranges.range(..=address).next_back().map(|(start, end)| (*start, *end))
        else {
            return;
        };
        if end < address {
            return;
        }
        self.free_ranges.remove(&start);
        if start < address {
            self.free_ranges.insert(start, address - 1);
        }
        if address < end {
            self.free_ranges.insert(address + 1, end);
        }
    }

    fn release_address(&mut self, address: u32) {
        let before = self.free_ranges.range(..address).next_back().map(|(start, end)| (*start, *end));
        let start = before.filter(|(_, end)| end.wrapping_add(1) == address).map_or(address, |(start, _)| start);
        let end = self.free_ranges.remove(&address.wrapping_add(1)).unwrap_or(address);
        self.free_ranges.insert(start, end);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use berth_model::network::NicAddress;
    use berth_model::testing::{host_network, meta, network_uid, vm_uid};
    use proptest::prelude::*;

    use super::*;

    fn network(subnet: &str) -> Network {
        let mut spec = host_network(1).spec;
        spec.v4 = subnet.parse().unwrap();
        Network { meta: meta(network_uid(1).0, "n"), spec, number: 1 }
    }

    fn nic(v4: Ipv4Addr) -> Nic {
        let [a, b, c, d] = v4.octets();
        let address = NicAddress { mac: MacAddress([2, 0, a, b, c, d]), v4, v6: std::net::Ipv6Addr::UNSPECIFIED };
        Nic { index: 0, network: network_uid(1), address }
    }

    proptest! {
        #[test]
        fn next_free_address_matches_linear_search(
            steps in proptest::collection::vec((any::<bool>(), 0..16_u8), 0..60),
        ) {
            let network = network("10.0.0.0/28");
            let mut addresses = Ipam::default();
            addresses.add_network(&network);
            let all: Vec<Ipv4Addr> = (2..15).map(|last| Ipv4Addr::new(10, 0, 0, last)).collect();
            let mut taken = BTreeSet::new();
            for (takes, last) in steps {
                let from = Ipv4Addr::new(10, 0, 0, last);
                let expected = all.iter().filter(|one| **one >= from).chain(&all).find(|one| !taken.contains(*one));
                let found = addresses.next_free_address(&network.spec, from);
                prop_assert_eq!(found, expected.copied());
                if let Some(found) = found.filter(|_| takes) {
                    addresses.update_nics(vm_uid(1), &[], &[nic(found)]);
                    taken.insert(found);
                } else if taken.remove(&from) {
                    addresses.update_nics(vm_uid(1), &[nic(from)], &[]);
                }
                prop_assert_eq!(addresses.nic_count(network.uid()) as usize, taken.len());
            }
            for used in taken {
                addresses.update_nics(vm_uid(1), &[nic(used)], &[]);
            }
            addresses.remove_network(&network);
            prop_assert!(addresses == Ipam::default());
        }
    }

    #[test]
    fn overlapping_subnets_are_found() {
        let mut addresses = Ipam::default();
        addresses.add_network(&network("10.1.0.0/16"));
        let overlaps = |subnet: &str| addresses.overlapping_network(&subnet.parse().unwrap()).is_some();
        assert!(overlaps("10.1.2.0/24") && overlaps("10.0.0.0/8") && overlaps("10.1.0.0/16"));
        assert!(!overlaps("10.0.0.0/16") && !overlaps("10.2.0.0/16") && !overlaps("192.168.0.0/16"));
    }
}
