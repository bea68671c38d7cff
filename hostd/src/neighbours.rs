//! Reports which IP addresses guests really use, from the host's neighbour tables.
//!
//! The kernel forgets an address when its guest has sent nothing for a while. So an address that was seen once is kept as
//! long as the NIC exists. Each address is then reported only once, and changes in the neighbour tables cause no load in
//! the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use berth_host::agent::Input;
use berth_hostnet::Neighbour;
use berth_model::VmUid;
use berth_model::network::HostNic;
use berth_model::vm::{AddressSource, SeenAddress};
use tokio::task::spawn_blocking;

use crate::backend::HostBackend;
use crate::driver::Handle;

/// How often the neighbour tables are read.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of addresses that are reported for a VM, because a guest can use as many as it likes.
const MAX_ADDRESSES_PER_VM: usize = 16;

/// The addresses seen so far, by VM.
type SeenAddresses = BTreeMap<VmUid, BTreeSet<SeenAddress>>;

/// Sends the addresses to the agent whenever they have changed.
pub(crate) async fn watch_neighbours(backend: Arc<HostBackend>, handle: Handle) {
    let mut known = SeenAddresses::new();
    loop {
        let asked = Arc::clone(&backend);
        let seen = spawn_blocking(move || {
            let networks = asked.networks();
            Ok::<_, berth_hostnet::Error>((networks.scan_nics()?, networks.neighbours()?))
        });
        // Errors are already reported as a condition of the host.
        if let Ok(Ok((cards, met))) = seen.await {
            let now = update_addresses(&known, &cards, &met);
            if now != known {
                let told = now.iter().map(|(vm, seen)| (*vm, seen.iter().copied().collect())).collect();
                known = now;
                handle.send(Input::GuestAddresses(told)).await;
            }
        }
        tokio::time::sleep(READ_INTERVAL).await;
    }
}

/// The addresses to keep, given the current NICs and neighbour entries.
fn update_addresses(known: &SeenAddresses, cards: &[HostNic], met: &[Neighbour]) -> SeenAddresses {
    let mut now = SeenAddresses::new();
    for card in cards {
        let held = known.get(&card.vm).into_iter().flatten().filter(|seen| seen.mac == card.address.mac);
        let fresh = met.iter().filter(|met| met.network == card.network && met.mac == card.address.mac);
        let fresh = fresh.filter(|met| !is_link_local(met.address));
        let fresh: Vec<_> = fresh
            .map(|met| SeenAddress { mac: met.mac, address: met.address, source: AddressSource::Neighbour })
            .collect();
        let seen = now.entry(card.vm).or_default();
        for address in held.chain(&fresh) {
            if seen.len() < MAX_ADDRESSES_PER_VM {
                seen.insert(*address);
            }
        }
    }
    now.retain(|_, seen| !seen.is_empty());
    now
}

const fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use berth_hostnet::NeighbourSource;
    use berth_model::network::{MacAddress, NicAddress};
    use berth_model::vm::GuestDns;

    use super::*;

    #[test]
    fn address_is_kept_while_nic_exists() {
        let (mac, network) = (MacAddress([0x52, 0x54, 0, 0, 0, 1]), "n1".parse().unwrap());
        let address = NicAddress { mac, v4: "10.0.0.2".parse().unwrap(), v6: "fd00::2".parse().unwrap() };
        let (vm, hostname): (VmUid, _) = ("vm1".parse().unwrap(), "web".parse().unwrap());
        let card = HostNic {
            vm,
            index: 0,
            network,
            address,
            hostname,
            dns: GuestDns::default(),
            queues: 1,
            has_default_route: true,
        };
        let met = |address: &str| {
            let address = address.parse().unwrap();
            Neighbour { network, mac, address, source: NeighbourSource::Arp }
        };
        let met = [met("10.0.0.2"), met("fe80::1")];
        let known = update_addresses(&SeenAddresses::new(), std::slice::from_ref(&card), &met);
        let seen: Vec<_> = known[&vm].iter().map(|seen| seen.address.to_string()).collect();
        assert_eq!(seen, ["10.0.0.2"]);
        assert_eq!(update_addresses(&known, std::slice::from_ref(&card), &[]), known);
        assert!(update_addresses(&known, &[], &[]).is_empty());
    }
}
