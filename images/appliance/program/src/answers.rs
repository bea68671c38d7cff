//! What the installer needs to know: from an answer file, or asked on the console.
//!
//! One file can serve many machines. The settings at its top apply to all, and a section for the MAC address of one of a
//! machine's network interfaces adds to them or replaces them.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use berth_model::Name;
use berth_model::network::MacAddress;
use berth_pki::Token;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::settings::{Network, Settings};

/// What the machine does in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MachineRole {
    Host,
    Controller,
    Both,
}

impl MachineRole {
    pub fn is_host(self) -> bool {
        self != Self::Controller
    }

    pub fn is_controller(self) -> bool {
        self != Self::Host
    }
}

/// Accepts upper-case letters, which people type at the beginning of a line.
fn parse_role<'de, D: Deserializer<'de>>(from: D) -> Result<Option<MachineRole>, D::Error> {
    let text = String::deserialize(from)?.to_lowercase();
    MachineRole::deserialize(serde::de::value::StrDeserializer::new(&text)).map(Some)
}

/// The content of an answer file. Everything is optional: what is missing is asked.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Answers {
    /// Path of the disk to install on, or `auto` for the only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<String>,
    /// Path of a second disk, which gets a copy of everything.
    pub mirror: Option<String>,
    /// Whether the disk may be overwritten although it contains something.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erase: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "parse_role")]
    pub role: Option<MachineRole>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<Name>,
    /// Public keys of people who may log in as root with SSH. Without any, SSH is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssh_keys: Option<Vec<String>>,
    pub time_servers: Option<Vec<String>>,
    pub serial_port: Option<String>,
    pub network: Network,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<Name, Network>,
    pub cluster: Cluster,
    /// Settings of single machines, by the MAC address of one of their interfaces.
    #[serde(rename = "machine", skip_serializing_if = "BTreeMap::is_empty")]
    pub machines: BTreeMap<String, Answers>,
}

/// The cluster that the machine creates or joins: one of `new`, `files` and `token`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// Create a cluster with this machine as its first controller.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<bool>,
    /// Directory beside the answer file that `berth-controller init --out` has written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// The token with which the machine joins the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Addresses of controllers, for the token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub controllers: Option<Vec<String>>,
}

/// Where a machine gets its identity in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Membership<'a> {
    New,
    Files(&'a str),
    Token { token: &'a str, controllers: &'a [String] },
}

impl Answers {
    /// Parses an answer file, and returns what it says about a machine with these MAC addresses.
    ///
    /// # Errors
    /// Says which setting is unknown or wrong, and where.
    pub fn parse(file: &[u8], macs: &[MacAddress]) -> Result<Self> {
        let mut general: Self = parse_toml(file)?;
        let mut own = Self::default();
        for (address, section) in std::mem::take(&mut general.machines) {
            let mac = parse_mac(&address).with_context(|| format!("[machine.{address:?}] is not a MAC address"))?;
            ensure!(section.machines.is_empty(), "[machine.{address:?}] contains another machine");
            section.check().with_context(|| format!("in [machine.{address:?}]"))?;
            if macs.contains(&mac) {
                own = own.with(section);
            }
        }
        let all = general.with(own);
        all.check()?;
        Ok(all)
    }

    /// These settings, replaced by those of `other` where it has any.
    fn with(self, other: Self) -> Self {
        let (mut networks, cluster) = (self.networks, self.cluster);
        for (name, network) in other.networks {
            let general = networks.remove(&name).unwrap_or_default();
            networks.insert(name, general.with(network));
        }
        let replaces_cluster = other.cluster != Cluster::default();
        Self {
            disk: other.disk.or(self.disk),
            erase: other.erase.or(self.erase),
            role: other.role.or(self.role),
            name: other.name.or(self.name),
            ssh_keys: other.ssh_keys.or(self.ssh_keys),
            mirror: other.mirror.or(self.mirror),
            time_servers: other.time_servers.or(self.time_servers),
            serial_port: other.serial_port.or(self.serial_port),
            network: self.network.with(other.network),
            networks,
            cluster: if replaces_cluster { other.cluster } else { cluster },
            machines: BTreeMap::new(),
        }
    }

    pub(crate) fn settings(&self) -> Settings {
        let Self { time_servers, serial_port, network, networks, .. } = self.clone();
        Settings { time_servers, serial_port, network, networks }
    }

    /// The lines for the file of that name.
    pub(crate) fn authorized_keys(&self) -> Result<Vec<String>> {
        let keys = (1..).zip(self.ssh_keys.iter().flatten());
        keys.map(|(number, key)| berth_text::ssh::public_key(key).with_context(|| format!("ssh_keys: key {number}")))
            .collect()
    }

    /// Checks the settings that are there.
    pub fn check(&self) -> Result<()> {
        self.settings().check()?;
        self.cluster.check()?;
        self.authorized_keys()?;
        if let (Some(Membership::New), Some(MachineRole::Host)) = (self.cluster.membership(), self.role) {
            bail!("cluster.new: the first machine of a cluster must be a controller; set role to \"both\"");
        }
        if let (Some(Membership::Token { .. }), Some(MachineRole::Both)) = (self.cluster.membership(), self.role) {
            bail!("cluster.token: a token is for one role; install a controller, and add it as a host later");
        }
        Ok(())
    }
}

impl Cluster {
    pub fn membership(&self) -> Option<Membership<'_>> {
        let controllers = self.controllers.as_deref().unwrap_or_default();
        match self {
            Self { new: Some(true), .. } => Some(Membership::New),
            Self { files: Some(files), .. } => Some(Membership::Files(files)),
            Self { token: Some(token), .. } => Some(Membership::Token { token, controllers }),
            Self { .. } => None,
        }
    }

    fn check(&self) -> Result<()> {
        let chosen =
            [self.new == Some(true), self.files.is_some(), self.token.is_some()].into_iter().filter(|is_set| *is_set);
        ensure!(chosen.count() <= 1, "cluster: set only one of new, files and token");
        if let Some(token) = &self.token {
            token.parse::<Token>().map_err(|error| anyhow::anyhow!("cluster.token: {error}"))?;
            ensure!(
                self.controllers.as_ref().is_some_and(|controllers| !controllers.is_empty()),
                "cluster.controllers: list the controllers of the join command, such as [\"10.0.0.1:7440\"]"
            );
        }
        for controller in self.controllers.iter().flatten() {
            let port = controller.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
            ensure!(matches!(port, Some(Ok(_))), "cluster.controllers: {controller:?} is not of the form address:port");
        }
        if let Some(files) = &self.files {
            let is_plain = !files.is_empty() && !files.starts_with('.') && !files.contains('/');
            ensure!(is_plain, "cluster.files: {files:?} is not the name of a directory beside the answer file");
        }
        Ok(())
    }
}

pub(crate) fn parse_toml<T: DeserializeOwned>(file: &[u8]) -> Result<T> {
    let text = berth_text::decode(file)?;
    toml::from_str(&text)
        .map_err(|error| anyhow::Error::msg(berth_text::hints::explain_parse_error(&error.to_string(), &text)))
}

/// Parses a MAC address as firmware, labels and switches show it.
pub fn parse_mac(text: &str) -> Result<MacAddress> {
    let digits: String = text.chars().filter(|letter| !":-. ".contains(*letter)).collect();
    ensure!(digits.len() == 12 && digits.is_ascii(), "{text:?} is not a MAC address");
    let pairs: Vec<_> = digits.as_bytes().chunks(2).map(|pair| String::from_utf8_lossy(pair).to_lowercase()).collect();
    pairs.join(":").parse().map_err(|_| anyhow::anyhow!("{text:?} is not a MAC address"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
        disk = "auto"
        role = "Host"
        [network]
        address = "dhcp"
        vlan = 7
        [networks.fast]
        vlan = 8
        migration = true
        [cluster]
        files = "cluster"
        [machine."52-54-00-AA-00-01"]
        name = "c1"
        role = "both"
        network.address = "10.0.0.1/24"
        networks.fast.address = "10.1.0.1/24"
    "#;

    fn mac(last: u8) -> MacAddress {
        format!("52:54:00:aa:00:{last:02x}").parse().unwrap()
    }

    #[test]
    fn section_of_machine_replaces_general_settings() {
        let own = Answers::parse(FILE.as_bytes(), &[mac(9), mac(1)]).unwrap();
        assert_eq!((own.role, own.name.as_ref().map(Name::as_str)), (Some(MachineRole::Both), Some("c1")));
        assert_eq!(own.network.static_address().unwrap().to_string(), "10.0.0.1/24");
        assert_eq!((own.network.vlan, own.cluster.membership()), (Some(7), Some(Membership::Files("cluster"))));
        assert_eq!(own.settings().migration_address(), "10.1.0.1".parse().ok());
        let other = Answers::parse(FILE.replace('\n', "\r\n").as_bytes(), &[mac(2)]).unwrap();
        assert_eq!((other.role, other.name), (Some(MachineRole::Host), None));
        let text = toml::to_string(&own).unwrap();
        assert_eq!(Answers::parse(text.as_bytes(), &[]).unwrap(), own, "{text}");
    }

    #[test]
    fn wrong_answers_are_named() {
        let token = "berth.h.0123456789abcdef0123456789abcdef01234567.".to_owned() + &"00".repeat(32);
        for (text, expected) in [
            ("dsik = \"/dev/sda\"", "unknown field `dsik`"),
            ("role = \"master\"", "unknown variant `master`"),
            ("name = \"Rack 1\"", "name"),
            ("[network]\naddress = \"10.0.0.1\"", "neither \"dhcp\" nor an address"),
            ("[network]\nvlan = 5000", "from 1 to 4094"),
            ("[network]\ninterface = \"eth0\\n[Network]\"", "neither the name nor the MAC address"),
            ("[network]\ninterface = \"a\"\nbond = [\"b\"]", "either interface or bond"),
            ("[cluster]\nnew = true\nfiles = \"x\"", "only one of"),
            ("[cluster]\nfiles = \"../x\"", "beside the answer file"),
            ("[cluster]\ntoken = \"secret\"", "not a Berth token"),
            (&format!("[cluster]\ntoken = \"{token}\""), "list the controllers"),
            (&format!("role = \"both\"\n[cluster]\ntoken = \"{token}\"\ncontrollers = [\"c:1\"]"), "one role"),
            ("role = \"host\"\n[cluster]\nnew = true", "must be a controller"),
            ("[machine.x]\nname = \"a\"", "is not a MAC address"),
            ("[machine.\"52:54:00:aa:00:01\"]\nnetwork.vlan = 0", "from 1 to 4094"),
            ("ssh_keys = [\"x\"]", "no public key"),
        ] {
            let error = format!("{:#}", Answers::parse(text.as_bytes(), &[]).unwrap_err());
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
