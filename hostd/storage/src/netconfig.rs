//! The network configuration in a guest's seed, as cloud-init reads it (version 2).
//!
//! NICs are matched by hardware address, so that it does not matter how the guest numbers them, and get everything by DHCP.
//! DHCP answers are also right for a guest that was moved or has no cloud-init. Only the guest's own DNS servers and search
//! domains are listed here too, for guests that ignore those from DHCP.

use std::fmt::Write as _;
use std::net::IpAddr;

use berth_host::step::DomainSpec;
use berth_model::vm::GuestDns;

/// The configuration of all NICs. For a VM without NICs, it configures nothing.
pub fn render(spec: &DomainSpec) -> String {
    let mut text = String::from("version: 2\n");
    if spec.nics().next().is_none() {
        return text;
    }
    text.push_str("ethernets:\n");
    for (_, nic) in spec.nics() {
        let (index, mac) = (nic.index, nic.address.mac);
        let _ = write!(
            text,
            "  nic{index}:\n    match:\n      macaddress: \"{mac}\"\n    dhcp4: true\n    dhcp6: true\n{}",
            nameservers(&spec.dns)
        );
    }
    text
}

/// All values are quoted, because a domain may be called `null`.
fn nameservers(dns: &GuestDns) -> String {
    let GuestDns { policy: _, servers, search } = dns;
    if servers.is_empty() && search.is_empty() {
        return String::new();
    }
    let list = |texts: Vec<String>| texts.iter().map(|text| format!("{text:?}")).collect::<Vec<_>>().join(", ");
    format!(
        "    nameservers:\n      addresses: [{}]\n      search: [{}]\n",
        list(servers.iter().map(IpAddr::to_string).collect()),
        list(search.clone())
    )
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use berth_host::device::Device;
    use berth_host::step::DomainMetadata;
    use berth_model::network::{MacAddress, NicAddress};
    use berth_model::session::{DesiredNic, SeedData};
    use berth_model::testing::{cluster_id, digest, host_network, name, vm_spec, vm_uid};
    use berth_model::vm::Accelerator;
    use berth_model::{Bytes, Stamp};

    use super::*;

    fn spec(cards: Vec<DesiredNic>, dns: &GuestDns) -> DomainSpec {
        let asked = vm_spec(1, Bytes::mib(64));
        let nic =
            |card: DesiredNic| Device::Nic(card.network.clone(), card.to_host_nic(vm_uid(1), &name("web"), dns, 1));
        DomainSpec {
            metadata: DomainMetadata {
                cluster: cluster_id(),
                vm: vm_uid(1),
                project: name("default"),
                name: name("web"),
                stamp: Stamp::default(),
                restart_count: 0,
            },
            cpus: 1,
            memory: asked.memory,
            max_cpus: 1,
            max_memory: asked.memory,
            page_size: asked.page_size(),
            performance: asked.performance,
            queues: 1,
            dedicated_iothreads: 0,
            cpu_shape: asked.tuning.cpu_shape,
            guest: asked.guest,
            resources: berth_model::vm::Resources::default(),
            affinity: None,
            dns: dns.clone(),
            image: digest(1),
            disk_size: asked.disk_size,
            devices: cards.into_iter().map(nic).collect(),
            pcie_ports: 1,
            accelerator: Accelerator::Tcg,
            locations: berth_host::step::DiskLocations::new(),
            seed_data: SeedData::default(),
        }
    }

    #[test]
    fn nics_use_dhcp_and_match_by_mac() {
        let network = host_network(1);
        let v4 = Ipv4Addr::new(10, 128, 16, 2);
        let address = NicAddress { mac: MacAddress([0x52, 0x54, 0, 0, 0, 7]), v4, v6: network.spec.v6_address_for(v4) };
        let cards = vec![DesiredNic { index: 3, address, network }];
        let plain = render(&spec(cards.clone(), &GuestDns::default()));
        let expected = "version: 2\nethernets:\n  nic3:\n    match:\n      macaddress: \"52:54:00:00:00:07\"\n    \
                        dhcp4: true\n    dhcp6: true\n";
        assert_eq!(plain, expected);
        let servers = vec!["9.9.9.9".parse().unwrap()];
        let own = render(&spec(cards, &GuestDns { servers, search: vec!["null".into()], ..GuestDns::default() }));
        assert_eq!(
            own,
            format!("{expected}    nameservers:\n      addresses: [\"9.9.9.9\"]\n      search: [\"null\"]\n")
        );
        assert_eq!(render(&spec(Vec::new(), &GuestDns::default())), "version: 2\n");
    }
}
