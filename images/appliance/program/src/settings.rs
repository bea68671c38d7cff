//! The answers that can change after the installation: networks, time servers and the serial port.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, Result, bail, ensure};
use berth_model::Name;
use berth_model::network::InterfaceName;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::answers::{parse_mac, parse_toml};

const LACP: &str = "802.3ad";
const BOND_MODES: [&str; 7] =
    ["active-backup", LACP, "balance-rr", "balance-xor", "broadcast", "balance-tlb", "balance-alb"];
const HASH_POLICIES: [&str; 5] = ["layer2", "layer2+3", "layer3+4", "encap2+3", "encap3+4"];
/// `build.sh` makes a file for the boot loader of each port and speed.
const SERIAL_PORTS: [&str; 4] = ["ttyS0", "ttyS1", "ttyS2", "ttyS3"];
const SERIAL_SPEEDS: [&str; 5] = ["115200", "57600", "38400", "19200", "9600"];
/// With `bond-` or `vlan-`, it must fit the name of a device.
const MAX_NAME_BYTES: usize = 10;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Default: those from DHCP, or else Debian's.
    pub time_servers: Option<Vec<String>>,
    /// Such as `ttyS1` or `ttyS1,57600`.
    pub serial_port: Option<String>,
    /// Where the daemons listen.
    pub network: Network,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<Name, Network>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Network {
    /// `dhcp`, or an address with its prefix length, such as `10.0.0.11/24`. A further network need not have one.
    pub address: Option<String>,
    pub gateway: Option<IpAddr>,
    /// Subnets behind the gateway of a further network.
    pub routes: Option<Vec<IpNet>>,
    pub dns: Option<Vec<IpAddr>>,
    /// By name or MAC address. Default: the only connected one; for a further network, the link of the first.
    pub interface: Option<String>,
    /// Interfaces to bond, by name or MAC address.
    pub bond: Option<Vec<String>>,
    pub bond_mode: Option<String>,
    pub lacp_rate: Option<String>,
    pub hash_policy: Option<String>,
    /// Name of a bridge on the interface or bond. VLANs are on top of it, so that guests can use all of them.
    pub bridge: Option<String>,
    pub vlan: Option<u16>,
    pub mtu: Option<u16>,
    /// Whether migrations use this network.
    pub migration: Option<bool>,
}

impl Settings {
    pub fn parse(file: &[u8]) -> Result<Self> {
        let settings: Self = parse_toml(file)?;
        settings.check()?;
        Ok(settings)
    }

    /// Each with its key in the file; `network` is the first.
    pub(crate) fn all_networks(&self) -> impl Iterator<Item = (String, &Network)> {
        let further = self.networks.iter().map(|(name, network)| (format!("networks.{name}"), network));
        [("network".to_owned(), &self.network)].into_iter().chain(further)
    }

    pub(crate) fn migration_address(&self) -> Option<IpAddr> {
        let (_, network) = self.all_networks().find(|(_, network)| network.migration == Some(true))?;
        Some(network.static_address()?.addr())
    }

    pub(crate) fn serial_port_and_speed(&self) -> Result<(&'static str, &'static str)> {
        let text = self.serial_port.as_deref().unwrap_or(SERIAL_PORTS[0]);
        let (port, speed) = text.split_once(',').unwrap_or((text, SERIAL_SPEEDS[0]));
        Ok((one_of("serial_port", port, &SERIAL_PORTS)?, one_of("serial_port", speed, &SERIAL_SPEEDS)?))
    }

    /// Checks each value that is there.
    pub(crate) fn check(&self) -> Result<()> {
        self.serial_port_and_speed()?;
        for server in self.time_servers.iter().flatten() {
            let is_name_or_address = server.contains(char::is_alphabetic) || server.parse::<IpAddr>().is_ok();
            let is_plain = server.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-:".contains(letter));
            ensure!(is_plain && is_name_or_address, "time_servers: {server:?} is neither a name nor an address");
        }
        for name in self.networks.keys() {
            ensure!(
                name.as_str().len() <= MAX_NAME_BYTES,
                "networks.{name}: a name has at most {MAX_NAME_BYTES} letters"
            );
        }
        self.all_networks().try_for_each(|(key, network)| network.check(&key))
    }

    /// Checks that the values fit each other, which only all answers for one machine must.
    pub(crate) fn check_together(&self) -> Result<()> {
        ensure!(self.network.routes.is_none(), "network.routes: its gateway leads to all subnets already");
        let for_migration = self.all_networks().filter(|(_, network)| network.migration == Some(true));
        ensure!(for_migration.count() <= 1, "migration: only one network can have it");
        let mut subnets: Vec<(String, IpNet)> = Vec::new();
        for (key, network) in self.all_networks() {
            let mode = network.bond.as_ref().and(network.bond_mode.as_deref()).unwrap_or_default().to_lowercase();
            ensure!(network.lacp_rate.is_none() || mode == LACP, "{key}.lacp_rate: needs a bond of the mode {LACP}");
            let is_hashed = [LACP, "balance-xor", "balance-tlb"].contains(&mode.as_str());
            ensure!(
                network.hash_policy.is_none() || is_hashed,
                "{key}.hash_policy: needs a bond of a mode such as {LACP}"
            );
            let is_routed = key == "network" || network.gateway.is_some() == network.routes.is_some();
            ensure!(is_routed, "{key}: set gateway together with routes, the subnets behind it");
            let Some(own) = network.static_address() else {
                ensure!(network.migration != Some(true), "{key}.migration: needs a fixed address");
                ensure!(network.routes.is_none(), "{key}.routes: needs a fixed address");
                continue;
            };
            let is_edge = own.prefix_len() < 31 && [own.network(), own.broadcast()].contains(&own.addr());
            ensure!(!is_edge, "{key}.address: {own} is the first or last address of its subnet");
            ensure!(network.gateway != Some(own.addr()), "{key}.gateway: that is the address of this machine");
            if let Some((other, _)) = subnets.iter().find(|(_, other)| other.contains(&own) || own.contains(other)) {
                bail!("{key}.address: {own} overlaps the subnet of {other}");
            }
            if let Some(gateway) = network.gateway {
                let is_link_local = matches!(gateway, IpAddr::V6(address) if address.is_unicast_link_local());
                ensure!(
                    is_link_local || own.contains(&gateway),
                    "{key}.gateway: {gateway} is not in the subnet of {own}"
                );
            }
            subnets.push((key, own));
        }
        Ok(())
    }
}

fn one_of(key: &str, value: &str, known: &[&'static str]) -> Result<&'static str> {
    let found = known.iter().find(|known| known.eq_ignore_ascii_case(value.trim()));
    found.copied().with_context(|| format!("{key}: {value:?} is none of {}", known.join(", ")))
}

impl Network {
    pub fn static_address(&self) -> Option<IpNet> {
        self.address.as_ref()?.parse().ok()
    }

    pub(crate) fn uses_dhcp(&self) -> bool {
        self.address.as_ref().is_some_and(|text| text.eq_ignore_ascii_case("dhcp"))
    }

    /// These settings, replaced by those of `other` where it has any.
    pub(crate) fn with(self, other: Self) -> Self {
        Self {
            address: other.address.or(self.address),
            gateway: other.gateway.or(self.gateway),
            routes: other.routes.or(self.routes),
            dns: other.dns.or(self.dns),
            interface: other.interface.or(self.interface),
            bond: other.bond.or(self.bond),
            bond_mode: other.bond_mode.or(self.bond_mode),
            lacp_rate: other.lacp_rate.or(self.lacp_rate),
            hash_policy: other.hash_policy.or(self.hash_policy),
            bridge: other.bridge.or(self.bridge),
            vlan: other.vlan.or(self.vlan),
            mtu: other.mtu.or(self.mtu),
            migration: other.migration.or(self.migration),
        }
    }

    /// The lines for systemd-networkd.
    pub(crate) fn bond_options(&self, key: &str) -> Result<Vec<String>> {
        let options: [(_, _, _, &[_]); 3] = [
            ("bond_mode", "Mode", self.bond_mode.as_deref().or(Some(BOND_MODES[0])), &BOND_MODES),
            ("lacp_rate", "LACPTransmitRate", self.lacp_rate.as_deref(), &["slow", "fast"]),
            ("hash_policy", "TransmitHashPolicy", self.hash_policy.as_deref(), &HASH_POLICIES),
        ];
        let mut lines = vec!["MIIMonitorSec=100ms".to_owned()];
        for (field, option, value, known) in options {
            if let Some(value) = value {
                lines.push(format!("{option}={}", one_of(&format!("{key}.{field}"), value, known)?));
            }
        }
        Ok(lines)
    }

    fn check(&self, key: &str) -> Result<()> {
        if let Some(text) = self.address.as_ref().filter(|_| !self.uses_dhcp() && self.static_address().is_none()) {
            bail!(
                "{key}.address: {text:?} is neither \"dhcp\" nor an address with its prefix length, such as \"10.0.0.11/24\""
            );
        }
        for interface in self.interface.iter().chain(self.bond.iter().flatten()) {
            let is_valid = interface.parse::<InterfaceName>().is_ok() || parse_mac(interface).is_ok();
            ensure!(is_valid, "{key}: {interface:?} is neither the name nor the MAC address of an interface");
        }
        ensure!(
            self.interface.is_none() || self.bond.is_none(),
            "{key}: set either interface or bond, which lists the interfaces itself"
        );
        ensure!(self.bond.as_ref().is_none_or(|bond| !bond.is_empty()), "{key}.bond: list at least one interface");
        self.bond_options(key)?;
        if let Some(name) = &self.bridge {
            // No port and no device of Berth has such a name.
            let is_valid =
                name.parse::<InterfaceName>().is_ok() && (name.starts_with("br") || name.starts_with("vmbr"));
            ensure!(
                is_valid,
                "{key}.bridge: {name:?} must begin with br or vmbr, and have at most 15 letters and digits"
            );
        }
        ensure!(
            self.vlan.is_none_or(|vlan| (1..=4094).contains(&vlan)),
            "{key}.vlan: VLANs have numbers from 1 to 4094"
        );
        ensure!(self.mtu.is_none_or(|mtu| (1280..=9216).contains(&mtu)), "{key}.mtu: must be from 1280 to 9216");
        Ok(())
    }
}
