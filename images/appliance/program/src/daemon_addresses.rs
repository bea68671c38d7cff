//! What a change of addresses means for the daemons of this machine.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use anyhow::{Context as _, Result};
use toml_edit::{DocumentMut, value};

use crate::settings::Settings;

pub(crate) const HOST_CONFIG_IN_ETC: &str = "berth/hostd.toml";

/// The configuration of the host daemon for new settings. `lost`: the addresses that the machine gives up by them.
pub(crate) fn host_config(current: &str, [before, after]: [&Settings; 2], lost: &[IpAddr]) -> Result<String> {
    let mut config: DocumentMut = current.parse().context("cannot read hostd.toml")?;
    let listen = config.get("listen").and_then(|listen| listen.as_str()?.parse::<SocketAddr>().ok());
    if let (Some(listen), Some(new)) =
        (listen.filter(|listen| lost.contains(&listen.ip())), after.network.static_address())
    {
        config["listen"] = value(SocketAddr::new(new.addr(), listen.port()).to_string());
    }
    match after.migration_address() {
        Some(address) => config["migration_address"] = value(address.to_string()),
        None if before.migration_address().is_some() => drop(config.remove("migration_address")),
        None => {}
    }
    Ok(config.to_string())
}

/// The addresses from the old settings that the new ones surely lack. `first` is the one that the first network has now.
pub(crate) fn lost([before, after]: [&Settings; 2], first: Option<IpAddr>) -> Vec<IpAddr> {
    let fixed = |settings: &Settings| -> Vec<IpAddr> {
        settings.all_networks().filter_map(|(_, network)| Some(network.static_address()?.addr())).collect()
    };
    let mut addresses = fixed(before);
    addresses.extend(first.filter(|_| !after.network.uses_dhcp()));
    let kept = fixed(after);
    addresses.retain(|address| !kept.contains(address));
    addresses
}

/// Those of `own` that the configuration of a controller or of Ceph names. Other machines know them, so they cannot change.
pub(crate) fn named_in(configs: &str, mut own: Vec<IpAddr>) -> Vec<IpAddr> {
    let parse = |word: &str| word.parse().ok().or_else(|| Some(word.parse::<SocketAddr>().ok()?.ip()));
    let mut named: Vec<IpAddr> = configs.split(['"', '\'', ' ', '\n']).filter_map(parse).collect();
    for line in configs.lines().filter(|line| line.starts_with("api_listen") || line.starts_with("raft_listen")) {
        let resolved = line.split(['"', '\'']).nth(1).and_then(|name| name.to_socket_addrs().ok());
        named.extend(resolved.into_iter().flatten().map(|address| address.ip()));
    }
    own.retain(|address| named.contains(address));
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_follows_its_addresses_and_ceph_keeps_its_own() {
        let [old, new] = [
            "network.address = '10.0.0.1/24'",
            "network.address = '10.0.0.2/24'\nnetworks.fast = { address = '10.1.0.2/24', migration = true }",
        ]
        .map(|text| Settings::parse(text.as_bytes()).unwrap());
        let original = "# mine\nlisten = \"10.0.0.1:7443\"\n[tls]\n";
        let moved = host_config(original, [&old, &new], &lost([&old, &new], None)).unwrap();
        assert_eq!(moved, "# mine\nlisten = \"10.0.0.2:7443\"\nmigration_address = \"10.1.0.2\"\n[tls]\n");
        let lost = lost([&new, &old], None);
        assert_eq!(host_config(&moved, [&new, &old], &lost).unwrap(), original);
        assert_eq!(named_in("api_listen = \"10.0.0.2:7440\"\ncluster_addr = 10.1.0.2\n", lost.clone()), lost);
        assert!(named_in("cluster_addr = 10.1.0.21\n", lost).is_empty());
        assert_eq!(named_in("api_listen = 'localhost:7440'", vec![[127, 0, 0, 1].into()]).len(), 1);
    }
}
