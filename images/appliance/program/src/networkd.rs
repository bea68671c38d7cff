//! The machine's networks as files of systemd-networkd.
//!
//! Networks that name the same ports share a link: those ports, perhaps a bond, and perhaps a bridge. One of them may be
//! without a tag, and the others are VLANs on top.

use anyhow::{Context as _, Result, bail, ensure};
use berth_model::network::MacAddress;

use crate::network::{self, Interface};
use crate::settings::{Network, Settings};
use crate::system_files::{Files, NETWORK_DIR};

const DEFAULT_MTU: u16 = 1500;
const ANY_PORT: &str = "Type=ether\nKind=!*";
const NOT_AWAITED: &str = "[Link]\nRequiredForOnline=no\n";
/// Without the filter, the device would answer for the addresses of the others.
const NO_ADDRESS: &str = "[Network]\nLinkLocalAddressing=no\nIPv6AcceptRA=no\nIPv4ReversePathFilter=strict\n";
/// The host daemon may make such a device a port of its own bridge.
const FOR_GUESTS: &str = "KeepMaster=yes\n";

struct Link<'a> {
    ports: Vec<MacAddress>,
    /// With their keys. The first has the settings of bond and bridge.
    networks: Vec<(String, &'a Network)>,
}

/// Whether each port asks for an address, because the settings need no particular one.
fn uses_any_port(settings: &Settings) -> bool {
    let network = &settings.network;
    let is_plain = matches!(network, Network { interface: None, bond: None, bridge: None, vlan: None, mtu: None, .. });
    is_plain && network.uses_dhcp() && settings.networks.is_empty()
}

/// Names the only connected port if the settings leave it open, so that they mean the same when a cable is added.
pub(crate) fn name_the_port(settings: &mut Settings, interfaces: &[Interface]) -> Result<()> {
    if settings.network.interface.is_none() && settings.network.bond.is_none() && !uses_any_port(settings) {
        settings.network.interface = Some(network::only_connected(interfaces)?.mac.to_string());
    }
    Ok(())
}

pub(crate) fn files(settings: &Settings, interfaces: &[Interface]) -> Result<Files> {
    let mut files = Files::new();
    let other_ports = if uses_any_port(settings) {
        addressing("network", &settings.network)
    } else {
        for link in links(settings, interfaces)? {
            link.add_files(&mut files)?;
        }
        [NOT_AWAITED, NO_ADDRESS, FOR_GUESTS].concat()
    };
    // After an operator's own files, and before the image's, with which the installer asks for addresses.
    files.insert(format!("{NETWORK_DIR}/70-berth-ports.network"), format!("[Match]\n{ANY_PORT}\n{other_ports}"));
    Ok(files)
}

fn links<'a>(settings: &'a Settings, interfaces: &[Interface]) -> Result<Vec<Link<'a>>> {
    let mut links: Vec<Link<'_>> = Vec::new();
    for (key, network) in settings.all_networks() {
        let mut ports = Vec::new();
        for name in network.interface.iter().chain(network.bond.iter().flatten()) {
            let mac = network::find(interfaces, name).context(key.clone())?.mac;
            if !ports.contains(&mac) {
                ports.push(mac);
            }
        }
        let is_shared = |link: &&mut Link<'_>| ports.is_empty() || ports.iter().any(|port| link.ports.contains(port));
        let Some(link) = links.iter_mut().find(is_shared) else {
            links.push(Link { ports, networks: vec![(key, network)] });
            continue;
        };
        let (owner, first) = &link.networks[0];
        let has_same_ports = ports.len() == link.ports.len() && ports.iter().all(|port| link.ports.contains(port));
        ensure!(
            ports.is_empty() || has_same_ports,
            "{key}: some of its ports belong to [{owner}]; name all ports of that link, or none of them"
        );
        let combined = (*first).clone().with(network.clone());
        let is_same = combined.bridge == first.bridge && combined.bond_options(&key)? == first.bond_options(owner)?;
        ensure!(is_same, "{key}: it shares the link of {owner}; set the options of bond and bridge there");
        if let Some((other, _)) = link.networks.iter().find(|(_, other)| other.vlan == network.vlan) {
            bail!("{key}: it needs another interface or another VLAN than {other}");
        }
        link.networks.push((key, network));
    }
    Ok(links)
}

/// Such as `bond0` for the first network, and `bond-storage` for a further one.
fn device_name(kind: &str, key: &str, number: u16) -> String {
    key.strip_prefix("networks.").map_or_else(|| format!("{kind}{number}"), |name| format!("{kind}-{name}"))
}

fn add(files: &mut Files, device: &str, extension: &str, text: String) -> Result<()> {
    let path = format!("{NETWORK_DIR}/10-berth-{}.{extension}", device.replace(':', ""));
    ensure!(files.insert(path, text).is_none(), "two links have a device named {device}");
    Ok(())
}

/// `device` is a name, or the MAC address of a port.
fn configure(files: &mut Files, device: &str, mtu: u16, sections: &str) -> Result<()> {
    let field = if device.contains(':') { "PermanentMACAddress" } else { "Name" };
    add(files, device, "network", format!("[Match]\n{field}={device}\n[Link]\nMTUBytes={mtu}\n{sections}"))
}

impl Link<'_> {
    fn add_files(&self, files: &mut Files) -> Result<()> {
        let (key, first) = &self.networks[0];
        let mtu_of = |network: &Network| network.mtu.unwrap_or(DEFAULT_MTU);
        let mtu = self.networks.iter().map(|(_, network)| mtu_of(network)).max().unwrap_or(DEFAULT_MTU);
        let bond_section = format!("[Bond]\n{}\n", first.bond_options(key)?.join("\n"));
        let bond = first.bond.as_ref().map(|_| ("Bond", device_name("bond", key, 0), bond_section));
        let bridge = first.bridge.clone().map(|name| ("Bridge", name, String::new()));
        // With the address of the first port, what a DHCP server has reserved for it still applies.
        let mac = self.ports.first().context("network: name its interface")?;
        let mut devices: Vec<String> = self.ports.iter().map(ToString::to_string).collect();
        for (kind, name, section) in bond.into_iter().chain(bridge) {
            add(
                files,
                &name,
                "netdev",
                format!("[NetDev]\nName={name}\nKind={}\nMACAddress={mac}\n{section}", kind.to_lowercase()),
            )?;
            for device in &devices {
                configure(files, device, mtu, &format!("{NOT_AWAITED}[Network]\n{kind}={name}\n"))?;
            }
            devices = vec![name];
        }
        let (top, mut sections) = (&devices[0], vec![addressing(key, &Network::default())]);
        for (key, network) in &self.networks {
            let Some(vlan) = network.vlan else {
                ensure!(
                    mtu_of(network) == mtu,
                    "{key}.mtu: must be {mtu}, like that of a VLAN on its link; or give it a VLAN too"
                );
                sections[0] = addressing(key, network);
                continue;
            };
            let name = device_name("vlan", key, vlan);
            // The description changes with the device below, and so has the VLAN created again.
            add(
                files,
                &name,
                "netdev",
                format!("[NetDev]\nName={name}\nKind=vlan\nDescription=on {top}\n[VLAN]\nId={vlan}\n"),
            )?;
            configure(files, &name, mtu_of(network), &addressing(key, network))?;
            sections.push(format!("[Network]\nVLAN={name}\n"));
        }
        configure(files, top, mtu, &sections.concat())
    }
}

fn addressing(key: &str, network: &Network) -> String {
    if network.address.is_none() {
        return [NOT_AWAITED, NO_ADDRESS, FOR_GUESTS].concat();
    }
    let is_first = key == "network";
    let mut parts = vec![if is_first {
        "[Link]\nRequiredForOnline=routable\n[Network]\n".to_owned()
    } else {
        // Daemons must be able to listen there although a cable is missing.
        format!("{NOT_AWAITED}[Network]\nIPv6AcceptRA=no\nConfigureWithoutCarrier=yes\n")
    }];
    // The kernel keeps the strict filter of a device that had no address before.
    parts.push("IPv4ReversePathFilter=loose\n".to_owned());
    parts.extend(network.dns.iter().flatten().map(|server| format!("DNS={server}\n")));
    let Some(address) = network.static_address() else {
        return format!("{}DHCP=yes\n[DHCPv4]\nClientIdentifier=mac\nUseGateway={is_first}\n", parts.concat());
    };
    parts.push(format!("Address={address}\n"));
    match (network.gateway, &network.routes) {
        (Some(gateway), None) => parts.push(format!("Gateway={gateway}\n")),
        (Some(gateway), Some(routes)) => {
            parts.extend(
                routes.iter().map(|subnet| format!("[Route]\nDestination={}\nGateway={gateway}\n", subnet.trunc())),
            );
        }
        (None, _) => {}
    }
    parts.concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system_files::build;

    /// One line for each file, on a machine whose second and third ports are connected.
    fn render(settings: &str, ports: u8) -> Result<String> {
        let port = |number| Interface {
            name: format!("eno{number}"),
            mac: MacAddress([2, 0, 0, 0, 0, number]),
            has_carrier: number > 1,
        };
        let files = build(&Settings::parse(settings.as_bytes())?, &(1..=ports).map(port).collect::<Vec<_>>())?;
        let of_networkd = files.iter().filter(|(path, _)| path.starts_with(NETWORK_DIR));
        Ok(of_networkd.map(|(_, text)| text.trim().replace('\n', " ") + "\n").collect())
    }

    #[test]
    fn only_the_connected_port_gets_an_address() {
        let settings = "[network]\naddress = '10.0.0.1/24'\ngateway = '10.0.0.254'\ndns = ['10.0.0.53']";
        insta::assert_snapshot!(render(settings, 2).unwrap());
        assert!(render(settings, 3).unwrap_err().to_string().contains("eno3 (02:00:00:00:00:03, connected)"));
        assert!(render("network.address = 'DHCP'", 3).unwrap().contains("Kind=!* [Link] RequiredForOnline=routable"));
    }

    #[test]
    fn vlans_are_on_a_bridge_on_a_bond() {
        let settings = "
            networks.storage = { address = '10.1.0.1/24', vlan = 8, mtu = 9000, gateway = '10.1.0.9', routes = ['10.2.0.0/16'] }
            networks.guests = { interface = 'eno3', mtu = 9000 }
            [network]
            address = 'dhcp'
            bond = ['eno1', '02-00-00-00-00-02']
            bond_mode = '802.3AD'
            lacp_rate = 'Fast'
            hash_policy = 'layer3+4'
            bridge = 'br0'
            vlan = 7";
        insta::assert_snapshot!(render(settings, 3).unwrap());
    }

    #[test]
    fn settings_that_cannot_work_are_named() {
        for (line, expected) in [
            ("network.gateway = '10.0.1.254'", "10.0.1.254 is not in the subnet"),
            ("network.lacp_rate = 'fast'", "needs a bond of the mode 802.3ad"),
            ("network.bridge = 'berth1'", "must begin with br"),
            ("networks.a.interface = 'eth0'", "networks.a: there is no interface \"eth0\""),
            ("networks.a.interface = 'eno1'", "ports belong to [network]"),
            ("network.gateway = '10.0.0.1'", "the address of this machine"),
            ("networks.a.address = '10.1.0.255/24'", "first or last address"),
            ("time_servers = ['10.0.0.256']", "neither a name nor an address"),
            ("networks.a.address = '10.1.0.1/24'", "another interface or another VLAN"),
            ("networks.a = { vlan = 2, address = '10.0.0.2/16' }", "overlaps the subnet of network"),
            ("networks.a = { vlan = 2, mtu = 9000 }", "network.mtu: must be 9000"),
            ("networks.a = { vlan = 2, bridge = 'br1' }", "shares the link of network"),
            ("networks.a = { vlan = 2, migration = true }", "needs a fixed address"),
            ("network.bridge = 'br0'\nnetworks.a = { interface = 'eno3', bridge = 'br0' }", "a device named br0"),
            ("time_servers = [\"a\\n[Time]\"]", "neither a name nor an address"),
            ("serial_port = 'COM2'", "none of ttyS0"),
            ("ssh_keys = []", "unknown field `ssh_keys`"),
        ] {
            let settings = format!("network.address = '10.0.0.1/24'\nnetwork.bond = ['eno1', 'eno2']\n{line}");
            let error = format!("{:#}", render(&settings, 3).unwrap_err());
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
