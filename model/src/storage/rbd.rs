//! A pool in Ceph.

use std::net::Ipv6Addr;

use serde::{Deserialize, Serialize};

use super::SecretRef;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RbdPool {
    /// Each `HOST`, `HOST:PORT`, `[IPV6]` or `[IPV6]:PORT`. A client learns the others from any that answers.
    pub monitors: Vec<String>,
    /// Its name in Ceph.
    pub pool: String,
    /// Name of Ceph's user, without the prefix `client.`.
    pub user: String,
    /// Contains the user's key or keyring.
    pub secret: SecretRef,
}

impl RbdPool {
    pub const DEFAULT_USER: &str = "berth";
    /// Ceph advises five monitors, and each may be named with two ports.
    pub const MAX_MONITORS: usize = 16;
    /// Maximum length of a monitor's host name, the same as in DNS.
    const MAX_HOST_BYTES: usize = 253;

    /// Host and port of a monitor; `None` if it is invalid.
    pub fn split_monitor(text: &str) -> Option<(String, Option<u16>)> {
        let as_ipv6 = |text: &str| text.trim_matches(['[', ']']).parse::<Ipv6Addr>().ok().map(|ip| ip.to_string());
        if let Some(address) = as_ipv6(text) {
            return Some((address, None));
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (host, Some(port.parse().ok().filter(|port| *port > 0)?)),
            None => (text, None),
        };
        let is_name = host.len() <= Self::MAX_HOST_BYTES
            && host.starts_with(|first: char| first.is_ascii_alphanumeric())
            && host.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.".contains(letter));
        Some((if is_name { host.to_ascii_lowercase() } else { as_ipv6(host)? }, port))
    }

    /// The monitors in one spelling and order. Each text may be a list as in `mon_host` of ceph.conf. The error is the part
    /// that names no monitor.
    pub fn parse_monitors(texts: &[String]) -> Result<Vec<String>, String> {
        let is_separator = |letter: char| letter.is_whitespace() || ",;".contains(letter);
        let mut monitors = Vec::new();
        for part in texts.iter().flat_map(|text| text.split(is_separator)).filter(|part| !part.is_empty()) {
            // Ceph writes `[v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0]`, and finds the protocol by itself.
            let unwrapped = part.trim_start_matches('[');
            let with_protocol = unwrapped.strip_prefix("v1:").or_else(|| unwrapped.strip_prefix("v2:"));
            let address = with_protocol.map_or(part, |rest| rest.trim_end_matches(']')).trim_end_matches("/0");
            let (host, port) = Self::split_monitor(address).ok_or_else(|| part.to_owned())?;
            let host = if host.contains(':') { format!("[{host}]") } else { host };
            monitors.push(port.map_or_else(|| host.clone(), |port| format!("{host}:{port}")));
        }
        monitors.sort();
        monitors.dedup();
        Ok(monitors)
    }
}

#[cfg(test)]
mod tests {
    use super::RbdPool;

    #[test]
    fn monitors_are_read_as_people_and_ceph_write_them() {
        for (text, expected) in [
            ("B.example, a.example;a.example", "a.example b.example"),
            ("[v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0]", "10.0.0.1:3300 10.0.0.1:6789"),
            ("FD00:0::1 [v2:[fd00::2]:3300]", "[fd00::1] [fd00::2]:3300"),
        ] {
            let monitors = RbdPool::parse_monitors(&[text.into()]).unwrap();
            assert_eq!(monitors.join(" "), expected);
            assert_eq!(RbdPool::parse_monitors(&monitors).as_ref(), Ok(&monitors));
        }
        for text in ["a:0", "a:70000", "-a", "key=x", "http://a", "a'b", ":3300", "$host"] {
            assert_eq!(RbdPool::parse_monitors(&[text.into()]), Err(text.into()));
        }
    }
}
