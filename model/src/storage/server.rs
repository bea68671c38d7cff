//! The server of a pool, to which hosts connect by themselves.

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PoolServer {
    Nfs {
        /// `SERVER:/PATH`.
        export: String,
        /// Of the mount, separated by commas; may be empty.
        options: String,
    },
    Iscsi {
        /// Each `HOST:PORT`, in ascending order.
        portals: Vec<String>,
        target: String,
    },
}

/// Others could lose writes or locks, or give the server rights on the host.
const NFS_OPTIONS: [&str; 14] = [
    "vers",
    "nfsvers",
    "nconnect",
    "proto",
    "port",
    "mountport",
    "rsize",
    "wsize",
    "timeo",
    "retrans",
    "sec",
    "xprtsec",
    "noresvport",
    "noatime",
];
const MAX_PORTALS: usize = 16;
const MAX_TEXT_BYTES: usize = 512;
const ISCSI_PORT: u16 = 3260;

impl PoolServer {
    /// Validates what a user has typed, and gives it one spelling.
    pub fn nfs(export: &str, options: &str) -> Result<Self, String> {
        let export = export.trim();
        let parts = export.strip_prefix("nfs://").map_or_else(|| export.split_once(":/"), |url| url.split_once('/'));
        let is_valid = |(host, path): &(&str, &str)| is_host(host) && has_only(path, "/._-+@=: ");
        let (host, path) = parts.filter(is_valid).ok_or("spec.nfs is not of the form SERVER:/PATH")?;
        let options: Vec<String> =
            options.split([',', ' ']).filter(|option| !option.is_empty()).map(str::to_ascii_lowercase).collect();
        let is_known =
            |option: &String| option == "hard" || NFS_OPTIONS.contains(&option.split('=').next().unwrap_or_default());
        if !options.iter().all(is_known) || !has_only(&options.concat(), "=.") {
            return Err(format!("spec.nfs_options can only be {}", NFS_OPTIONS.join(", ")));
        }
        let path: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        Ok(Self::Nfs {
            export: format!("{}:/{}", host.to_ascii_lowercase(), path.join("/")),
            options: options.join(","),
        })
    }

    /// Like [`Self::nfs`]. Each text may list several portals.
    pub fn iscsi(portals: &[String], target: &str) -> Result<Self, String> {
        let target = target.trim();
        if !["iqn.", "eui.", "naa."].iter().any(|kind| target.starts_with(kind)) || !has_only(target, ".-:_") {
            return Err("spec.target is not the name of an iSCSI target, such as iqn.2005-10.com.example:vms".into());
        }
        let listed = portals.iter().flat_map(|text| text.split([',', ' '])).filter(|text| !text.is_empty());
        let portals: Option<Vec<String>> = listed.take(MAX_PORTALS + 1).map(parse_portal).collect();
        let portals = portals.filter(|portals| (1..=MAX_PORTALS).contains(&portals.len()));
        let mut portals =
            portals.ok_or_else(|| format!("spec.portals needs 1 to {MAX_PORTALS} of the form HOST or HOST:PORT"))?;
        portals.sort();
        portals.dedup();
        Ok(Self::Iscsi { portals, target: target.into() })
    }

    /// A mount anywhere else could hide the host's own files.
    pub fn may_mount_at(path: &str) -> bool {
        let is_below = |dir: &str| Path::new(path).parent().is_some_and(|parent| parent.starts_with(dir));
        (is_below("/mnt") || is_below("/srv")) && has_only(path, "/._-") && !path.contains("..")
    }
}

fn has_only(text: &str, signs: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES && text.chars().all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
}

fn is_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        // A number is the tag that iscsiadm prints after a portal.
        None => {
            text.starts_with(|first: char| first.is_ascii_alphanumeric())
                && has_only(text, ".-_")
                && text.parse::<u32>().is_err()
        }
    }
}

fn parse_portal(text: &str) -> Option<String> {
    if let Ok(IpAddr::V6(address)) = text.trim_matches(['[', ']']).parse() {
        return Some(format!("[{address}]:{ISCSI_PORT}"));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, port.parse::<std::num::NonZeroU16>().ok()?.get()),
        None => (text, ISCSI_PORT),
    };
    is_host(host).then(|| format!("{}:{port}", host.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_get_one_spelling() {
        let expected = PoolServer::Nfs { export: "nas:/tank/vms".into(), options: "vers=4.2,nconnect=4".into() };
        for export in [" NAS:/tank//vms/", "nfs://nas/tank/vms"] {
            assert_eq!(PoolServer::nfs(export, "Vers=4.2, nconnect=4"), Ok(expected.clone()));
        }
        let portals = ["10.0.0.1:3260", "[fd00::1]:3260", "[fd00::2]:860", "san:3260"].map(String::from).into();
        assert_eq!(
            PoolServer::iscsi(&["SAN, 10.0.0.1".into(), "fd00::1,[fd00::2]:860,san:3260".into()], "iqn.a:b"),
            Ok(PoolServer::Iscsi { portals, target: "iqn.a:b".into() })
        );
    }

    #[test]
    fn nothing_becomes_an_option_or_a_line_of_a_unit() {
        for (export, options) in [
            ("-o:/a", ""),
            ("nas:/a\nWhere=/", ""),
            ("nas:/%h", ""),
            ("nas", ""),
            ("nas:/", "soft"),
            ("nas:/", "suid"),
            ("nas:/", "vers=4\n"),
        ] {
            assert!(PoolServer::nfs(export, options).is_err(), "{export} {options}");
        }
        for (portal, target) in
            [("--login", "iqn.a"), ("san:0", "iqn.a"), ("", "iqn.a"), ("san,1", "iqn.a"), ("san", "iqn./../a")]
        {
            assert!(PoolServer::iscsi(&[portal.into()], target).is_err(), "{portal} {target}");
        }
        assert_eq!(
            ["/mnt/a", "/mnt", "/mnt/../etc", "/etc/a", "/mntx/a"].map(PoolServer::may_mount_at),
            [true, false, false, false, false]
        );
    }
}
