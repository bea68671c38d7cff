//! The machine's network as configuration files of systemd-networkd.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use berth_model::network::MacAddress;

use crate::answers::{Network, parse_mac};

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
        let mac = parse_mac(&read("address")).with_context(|| format!("interface {name}"))?;
        interfaces.push(Interface { name, mac, has_carrier: read("carrier") == "1" });
    }
    interfaces.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(interfaces)
}

/// The files for `/etc/systemd/network`, with their names.
///
/// # Errors
/// If an interface does not exist, or it is not clear which one to use.
pub(crate) fn files(network: &Network, interfaces: &[Interface]) -> Result<Vec<(String, String)>> {
    let address = match network.static_address()? {
        None => "DHCP=yes\n".to_owned(),
        Some(address) => {
            let mut text = format!("Address={address}\n");
            if let Some(gateway) = network.gateway {
                let _ = writeln!(text, "Gateway={gateway}");
            }
            text
        }
    };
    let servers = network.dns.iter().flatten().fold(String::new(), |text, server| format!("{text}DNS={server}\n"));
    let addressed = address + &servers;
    let mut files = Vec::new();
    let mut add = |name: &str, text: String| files.push((name.to_owned(), text));
    // The lowest layer that carries the address or the VLAN.
    let link = if let Some(bond) = &network.bond {
        let mode = network.bond_mode.as_deref().unwrap_or("active-backup");
        add("10-bond.netdev", format!("[NetDev]\nName=bond0\nKind=bond\n\n[Bond]\nMode={mode}\nMIIMonitorSec=100ms\n"));
        for member in bond {
            let mac = find(interfaces, member)?.mac;
            let name = format!("10-bond-{}.network", mac.to_string().replace(':', ""));
            add(&name, format!("[Match]\nPermanentMACAddress={mac}\n\n[Network]\nBond=bond0\n"));
        }
        "Name=bond0".to_owned()
    } else if let Some(interface) = &network.interface {
        format!("PermanentMACAddress={}", find(interfaces, interface)?.mac)
    } else if network.static_address()?.is_none() && network.vlan.is_none() {
        // DHCP on whichever interface is connected.
        "Type=ether\nKind=!*".to_owned()
    } else {
        format!("PermanentMACAddress={}", only_connected(interfaces)?.mac)
    };
    match network.vlan {
        None => add("20-machine.network", format!("[Match]\n{link}\n\n[Network]\n{addressed}")),
        Some(vlan) => {
            add("20-vlan.netdev", format!("[NetDev]\nName=vlan{vlan}\nKind=vlan\n\n[VLAN]\nId={vlan}\n"));
            add(
                "20-machine.network",
                format!("[Match]\n{link}\n\n[Network]\nVLAN=vlan{vlan}\nLinkLocalAddressing=no\n"),
            );
            add("30-vlan.network", format!("[Match]\nName=vlan{vlan}\n\n[Network]\n{addressed}"));
        }
    }
    Ok(files)
}

/// Writes the files for systemd-networkd.
pub(crate) fn write(dir: &Path, files: &[(String, String)]) -> Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    for (name, text) in files {
        fs::write(dir.join(name), text).with_context(|| format!("cannot write {name}"))?;
    }
    Ok(())
}

fn find<'a>(interfaces: &'a [Interface], desired: &str) -> Result<&'a Interface> {
    let mac = parse_mac(desired).ok();
    let found = interfaces.iter().find(|interface| interface.name == desired || Some(interface.mac) == mac);
    found.with_context(|| format!("there is no interface {desired:?}; this machine has {}", listed(interfaces)))
}

fn only_connected(interfaces: &[Interface]) -> Result<&Interface> {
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

    fn machine(connected: [bool; 2]) -> Vec<Interface> {
        let interface = |at: usize| Interface {
            name: format!("eno{}", at + 1),
            mac: format!("52:54:00:00:00:0{at}").parse().unwrap(),
            has_carrier: connected[at],
        };
        vec![interface(0), interface(1)]
    }

    fn text(network: &Network, connected: [bool; 2]) -> String {
        let files = files(network, &machine(connected)).unwrap();
        files.iter().fold(String::new(), |all, (name, text)| format!("{all}# {name}\n{text}"))
    }

    fn fixed(address: &str) -> Network {
        Network { address: Some(address.into()), ..Network::default() }
    }

    #[test]
    fn static_address_is_on_connected_interface() {
        let network = Network {
            gateway: Some("10.0.0.254".parse().unwrap()),
            dns: Some(vec!["10.0.0.53".parse().unwrap()]),
            ..fixed("10.0.0.1/24")
        };
        insta::assert_snapshot!(text(&network, [false, true]), @r"
        # 20-machine.network
        [Match]
        PermanentMACAddress=52:54:00:00:00:01

        [Network]
        Address=10.0.0.1/24
        Gateway=10.0.0.254
        DNS=10.0.0.53
        ");
        let ambiguous = files(&network, &machine([true, true])).unwrap_err().to_string();
        assert!(ambiguous.contains("eno1 (52:54:00:00:00:00, connected)"), "{ambiguous}");
    }

    #[test]
    fn vlan_can_be_on_bond() {
        let bond = Some(vec!["eno1".to_owned(), "52-54-00-00-00-01".to_owned()]);
        let network = Network { bond, vlan: Some(7), ..fixed("dhcp") };
        insta::assert_snapshot!(text(&network, [true, true]), @r"
        # 10-bond.netdev
        [NetDev]
        Name=bond0
        Kind=bond

        [Bond]
        Mode=active-backup
        MIIMonitorSec=100ms
        # 10-bond-525400000000.network
        [Match]
        PermanentMACAddress=52:54:00:00:00:00

        [Network]
        Bond=bond0
        # 10-bond-525400000001.network
        [Match]
        PermanentMACAddress=52:54:00:00:00:01

        [Network]
        Bond=bond0
        # 20-vlan.netdev
        [NetDev]
        Name=vlan7
        Kind=vlan

        [VLAN]
        Id=7
        # 20-machine.network
        [Match]
        Name=bond0

        [Network]
        VLAN=vlan7
        LinkLocalAddressing=no
        # 30-vlan.network
        [Match]
        Name=vlan7

        [Network]
        DHCP=yes
        ");
        let missing = Network { interface: Some("eth0".into()), ..fixed("dhcp") };
        assert!(files(&missing, &machine([true, true])).unwrap_err().to_string().contains("no interface \"eth0\""));
    }
}
