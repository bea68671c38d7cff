//! The ports and addresses that this machine has.

use std::fs;
use std::net::{IpAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use berth_model::network::MacAddress;
use berth_update::command;
use ipnet::IpNet;
use serde::Deserialize;

use crate::answers::parse_mac;
use crate::settings::Network;

/// For a neighbour to answer.
const PROBE_TIME: Duration = Duration::from_secs(2);

/// A network interface of this machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Interface {
    pub name: String,
    pub mac: MacAddress,
    pub has_carrier: bool,
}

/// Ethernet interfaces with hardware behind them.
pub(crate) fn interfaces(sysfs: &Path) -> Result<Vec<Interface>> {
    let mut interfaces = Vec::new();
    for entry in fs::read_dir(sysfs.join("class/net")).context("cannot list the network interfaces")? {
        let path = entry?.path();
        let read = |file: &str| fs::read_to_string(path.join(file)).unwrap_or_default().trim().to_owned();
        if !path.join("device").exists() || read("type") != "1" {
            continue;
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        // A bond gives all its ports one address.
        let own = if path.join("bonding_slave").exists() { "bonding_slave/perm_hwaddr" } else { "address" };
        let mac = parse_mac(&read(own)).with_context(|| format!("interface {name}"))?;
        interfaces.push(Interface { name, mac, has_carrier: read("carrier") == "1" });
    }
    interfaces.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(interfaces)
}

/// Each with its device, other than those of bridges for VMs.
pub(crate) fn addresses() -> Result<Vec<(String, IpNet)>> {
    parse_addresses(&command::output("ip", &["-json", "address", "show", "up", "scope", "global"])?)
}

fn parse_addresses(text: &str) -> Result<Vec<(String, IpNet)>> {
    // What does not match the filter is an empty object.
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Device {
        ifname: String,
        addr_info: Vec<Address>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Address {
        local: Option<IpAddr>,
        prefixlen: u8,
    }
    let devices: Vec<Device> = serde_json::from_str(text).context("cannot read the output of ip")?;
    let mut addresses = Vec::new();
    for device in devices.iter().filter(|device| !device.ifname.starts_with("berth") && device.ifname != "bw-0") {
        let own = device.addr_info.iter().filter_map(|address| IpNet::new(address.local?, address.prefixlen).ok());
        addresses.extend(own.map(|address| (device.ifname.clone(), address)));
    }
    Ok(addresses)
}

/// Whether a machine on one of the current links has this address.
pub(crate) fn is_taken(address: IpAddr) -> Result<bool> {
    let own = addresses()?;
    let link = own.iter().find(|(_, own)| own.contains(&address) && own.addr() != address);
    let Some((device, own)) = link else { return Ok(false) };
    _ = command::output("ip", &["neighbour", "delete", &address.to_string(), "dev", device]);
    ask_for(address, own.addr());
    Ok(has_answered(device, &address.to_string()))
}

/// Makes the kernel look for a neighbour. The port discards what it gets.
fn ask_for(neighbour: IpAddr, own: IpAddr) {
    _ = UdpSocket::bind((own, 0)).and_then(|socket| socket.send_to(&[], (neighbour, 9)));
    std::thread::sleep(PROBE_TIME);
}

fn has_answered(device: &str, addresses: &str) -> bool {
    command::output("ip", &["neighbour", "show", "dev", device, "to", addresses])
        .is_ok_and(|text| text.contains("lladdr"))
}

/// The most likely reason for which nobody reaches this machine on a network that it has set up.
pub(crate) fn diagnose(network: &Network) -> String {
    let ports = interfaces(Path::new("/sys")).unwrap_or_default();
    let named = network.interface.iter().chain(network.bond.iter().flatten());
    let used: Vec<_> = named.filter_map(|name| find(&ports, name).ok().cloned()).collect();
    if !used.is_empty() && used.iter().all(|port| !port.has_carrier) {
        return format!("there is no link on {}", listed(&used));
    }
    let partner = fs::read_to_string("/sys/class/net/bond0/bonding/ad_partner_mac");
    if partner.is_ok_and(|mac| mac.trim() == "00:00:00:00:00:00") {
        return "the switch does not answer LACP".into();
    }
    let place = network.vlan.map_or_else(|| "without a VLAN".to_owned(), |vlan| format!("in VLAN {vlan}"));
    let Some(own) = network.static_address() else { return format!("check which address DHCP gives it {place}") };
    if let Some(gateway) = network.gateway {
        ask_for(gateway, own.addr());
    }
    let device = addresses().into_iter().flatten().find(|(_, address)| *address == own).unwrap_or_default().0;
    let answers = |addresses: String| has_answered(&device, &addresses);
    match (network.gateway, network.mtu) {
        (None, _) if !answers(own.trunc().to_string()) => {
            format!("it has no gateway, so it reaches only {}, and nobody answers there {place}", own.trunc())
        }
        _ if !answers(own.trunc().to_string()) => format!("nobody in {} answers {place}", own.trunc()),
        (Some(gateway), _) if !answers(gateway.to_string()) => format!("the gateway {gateway} does not answer"),
        (_, Some(mtu)) => format!("its neighbours answer, but a switch may not pass an MTU of {mtu}"),
        _ => "its neighbours answer".into(),
    }
}

pub(crate) fn find<'a>(interfaces: &'a [Interface], desired: &str) -> Result<&'a Interface> {
    let mac = parse_mac(desired).ok();
    let found = interfaces.iter().find(|interface| interface.name == desired || Some(interface.mac) == mac);
    found.with_context(|| format!("there is no interface {desired:?}; this machine has {}", listed(interfaces)))
}

pub(crate) fn only_connected(interfaces: &[Interface]) -> Result<&Interface> {
    let mut connected = interfaces.iter().filter(|interface| interface.has_carrier);
    match (connected.next(), connected.next(), interfaces) {
        (Some(one), None, _) | (None, _, [one]) => Ok(one),
        _ => bail!(
            "set network.interface, because it is not clear which one to use; this machine has {}",
            listed(interfaces)
        ),
    }
}

pub(crate) fn listed(interfaces: &[Interface]) -> String {
    let words = interfaces.iter().map(|interface| {
        let state = if interface.has_carrier { "connected" } else { "no cable" };
        format!("{} ({}, {state})", interface.name, interface.mac)
    });
    let words: Vec<_> = words.collect();
    if words.is_empty() { "none".into() } else { words.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_of_a_bond_keeps_its_own_address() {
        let sysfs = tempfile::tempdir().unwrap();
        let port = sysfs.path().join("class/net/eno2");
        fs::create_dir_all(port.join("bonding_slave")).unwrap();
        for (file, text) in [
            ("device", ""),
            ("type", "1"),
            ("address", "02:00:00:00:00:01"),
            ("bonding_slave/perm_hwaddr", "02:00:00:00:00:02"),
        ] {
            fs::write(port.join(file), text).unwrap();
        }
        assert_eq!(listed(&interfaces(sysfs.path()).unwrap()), "eno2 (02:00:00:00:00:02, no cable)");
    }

    #[test]
    fn address_is_not_that_of_a_bridge_for_vms() {
        let text = r#"[{"ifname":"berth1","addr_info":[{"local":"10.128.0.1"}]},{},{"ifname":"eno1","addr_info":[{}]},
            {"ifname":"eno2","addr_info":[{"local":"10.0.0.1","prefixlen":24}]}]"#;
        assert_eq!(parse_addresses(text).unwrap(), [("eno2".into(), "10.0.0.1/24".parse().unwrap())]);
    }
}
