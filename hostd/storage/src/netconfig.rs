//! The network configuration in a guest's seed, as cloud-init reads it (version 2).
//!
//! NICs get everything by DHCP, whose answers are also right for a guest that was moved or has no cloud-init. Only the guest's
//! own DNS servers and search domains are listed here too, for guests that ignore those from DHCP.
//!
//! Each NIC is listed twice. The entry with its hardware address works however the guest names it. But except for netplan,
//! cloud-init replaces that address by the name that the NIC has at that moment, and in a slow guest udev renames it later.
//! So another entry has the name that udev derives from the NIC's ACPI index.
//!
//! `set-name` would need one entry only, but cloud-init applies it at every boot and writes its files only at the first.
//! Existing guests that call their NIC `eth0` would lose their network.

use std::fmt::Write as _;
use std::net::IpAddr;

use berth_host::step::DomainSpec;
use berth_model::network::HostNic;
use berth_model::vm::GuestDns;

/// Above the metrics that DHCP clients give a route by themselves; the highest is 1,024, of systemd-networkd.
const FIRST_FALLBACK_METRIC: u32 = 2000;

/// The configuration of all NICs. For a VM without NICs, it configures nothing.
pub fn render(spec: &DomainSpec) -> String {
    let mut text = String::from("version: 2\n");
    let nics: Vec<_> =
        spec.nics().map(|(_, nic)| nic).chain(spec.functions.iter().map(|function| &function.nic)).collect();
    if nics.is_empty() {
        return text;
    }
    text.push_str("ethernets:\n");
    for nic in nics {
        let (index, mac) = (nic.index, nic.address.mac);
        let settings = format!("    dhcp4: true\n    dhcp6: true\n{}{}", route_metrics(nic), nameservers(&spec.dns));
        // If both entries mean the same name, the later one counts.
        let _ = write!(text, "  eno{}:\n{settings}", index + 1);
        let _ = write!(text, "  nic{index}:\n    match:\n      macaddress: \"{mac}\"\n{settings}");
    }
    text
}

/// A DHCP server outside of Berth offers its router to any NIC. The route is not turned off, because the guest keeps this
/// configuration when its first NIC is detached. netplan demands the same overrides for both IP versions.
fn route_metrics(nic: &HostNic) -> String {
    if nic.has_default_route {
        return String::new();
    }
    let metric = FIRST_FALLBACK_METRIC + nic.index;
    format!("    dhcp4-overrides:\n      route-metric: {metric}\n    dhcp6-overrides:\n      route-metric: {metric}\n")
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
    use berth_model::vm::Machine;
    use berth_model::{Bytes, Stamp};

    use super::*;

    fn spec(nics: Vec<DesiredNic>, dns: &GuestDns) -> DomainSpec {
        let spec = vm_spec(1, Bytes::mib(64));
        let nic = |each_nic: DesiredNic| {
            Device::Nic(
                each_nic.network.clone(),
                each_nic.to_host_nic(vm_uid(1), &name("web"), dns, 1),
                berth_model::vm::NicModel::Virtio,
            )
        };
        DomainSpec {
            metadata: DomainMetadata {
                cluster: cluster_id(),
                vm: vm_uid(1),
                project: name("default"),
                name: name("web"),
                stamp: Stamp::default(),
                restart_count: 0,
                boot_file: None,
            },
            cpus: 1,
            memory: spec.memory,
            max_cpus: 1,
            max_memory: spec.memory,
            page_size: spec.page_size(),
            performance: spec.performance,
            queues: 1,
            dedicated_iothreads: 0,
            cpu_shape: spec.tuning.cpu_shape,
            guest: spec.guest,
            resources: berth_model::vm::Resources::default(),
            affinity: berth_host::shared_cpus::CpuAffinity::default(),
            cores: berth_host::guest_cores::GuestCores::SHARED,
            table_cache: berth_model::vm::TableCache::COMPLETE,
            dns: dns.clone(),
            image: digest(1),
            disk_size: spec.disk_size,
            devices: nics.into_iter().map(nic).collect(),
            pcie_ports: 1,
            accelerator: Accelerator::Tcg,
            locations: berth_host::step::DiskLocations::new(),
            seed_data: SeedData::default(),
            machine: Machine::default(),
            functions: Vec::new(),
        }
    }

    fn card() -> DesiredNic {
        let network = host_network(1);
        let v4 = Ipv4Addr::new(10, 128, 16, 2);
        let address = NicAddress { mac: MacAddress([0x52, 0x54, 0, 0, 0, 7]), v4, v6: network.spec.v6_address_for(v4) };
        DesiredNic { index: 3, address, network, options: berth_model::network::NicOptions::default() }
    }

    /// The configuration of [`card`] with these further settings.
    fn expected(more: &str) -> String {
        let settings = format!("    dhcp4: true\n    dhcp6: true\n{more}");
        format!(
            "version: 2\nethernets:\n  eno4:\n{settings}  nic3:\n    match:\n      macaddress: \"52:54:00:00:00:07\"\n{settings}"
        )
    }

    #[test]
    fn nics_use_dhcp_and_match_by_name_and_by_mac() {
        assert_eq!(render(&spec(vec![card()], &GuestDns::default())), expected(""));
        let servers = vec!["9.9.9.9".parse().unwrap()];
        let own =
            render(&spec(vec![card()], &GuestDns { servers, search: vec!["null".into()], ..GuestDns::default() }));
        assert_eq!(own, expected("    nameservers:\n      addresses: [\"9.9.9.9\"]\n      search: [\"null\"]\n"));
        assert_eq!(render(&spec(Vec::new(), &GuestDns::default())), "version: 2\n");
    }

    #[test]
    fn routes_of_a_later_nic_have_a_high_metric() {
        let mut spec = spec(vec![card()], &GuestDns::default());
        let Device::Nic(_, nic, _) = &mut spec.devices[0] else { unreachable!() };
        nic.has_default_route = false;
        let metrics =
            "    dhcp4-overrides:\n      route-metric: 2003\n    dhcp6-overrides:\n      route-metric: 2003\n";
        assert_eq!(render(&spec), expected(metrics));
    }
}
