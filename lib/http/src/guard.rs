//! Decides which addresses a user's URL may lead to. The daemon can reach services that the user cannot.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;

use crate::error::HttpError;

/// Refuses addresses of the host itself, of its link and of the cluster's management.
#[derive(Clone, Debug, Default)]
pub struct AddressGuard {
    /// Subnets of controllers and hosts.
    pub management: Vec<IpNet>,
    /// Exceptions from all rules.
    pub allowed: Vec<IpNet>,
}

impl AddressGuard {
    /// What kind of address this is, if it is refused.
    pub fn refusal(&self, address: IpAddr) -> Option<&'static str> {
        let address = match address {
            IpAddr::V4(_) => address,
            IpAddr::V6(v6) => embedded_ipv4(v6).map_or(address, IpAddr::V4),
        };
        let (is_link_local, is_reserved) = match address {
            IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[0] == 0 || v4.is_broadcast()),
            IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[..6] == [0; 6]),
        };
        if self.allowed.iter().any(|subnet| subnet.contains(&address)) {
            None
        } else if address.is_loopback() {
            Some("a loopback address")
        } else if is_link_local {
            Some("a link-local address")
        } else if is_reserved || address.is_multicast() {
            Some("a reserved address")
        } else if self.management.iter().any(|subnet| subnet.contains(&address)) {
            Some("a management address")
        } else {
            None
        }
    }

    pub(crate) fn check(&self, address: IpAddr) -> Result<(), HttpError> {
        let Some(kind) = self.refusal(address) else { return Ok(()) };
        Err(HttpError::Permanent(format!(
            "{address} is {kind}; to allow it, add it to images.allowed_sources in the host's configuration"
        )))
    }

    /// Those addresses of a name that may be connected; an error if all are refused.
    pub(crate) fn permitted(&self, addresses: &[SocketAddr]) -> Result<Vec<SocketAddr>, HttpError> {
        let permitted: Vec<_> =
            addresses.iter().copied().filter(|address| self.refusal(address.ip()).is_none()).collect();
        if let ([], [first, ..]) = (&permitted[..], addresses) {
            self.check(first.ip())?;
        }
        Ok(permitted)
    }
}

/// The IPv4 address that the kernel or a NAT64 gateway connects to.
fn embedded_ipv4(address: Ipv6Addr) -> Option<Ipv4Addr> {
    let is_nat64 = address.segments()[..6] == [0x64, 0xff9b, 0, 0, 0, 0];
    if is_nat64 { address.octets().last_chunk::<4>().copied().map(Ipv4Addr::from) } else { address.to_ipv4_mapped() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_keeps_only_its_permitted_addresses() {
        let [loopback, public] = ["127.0.0.1:80", "192.0.2.1:80"].map(|address| address.parse().unwrap());
        let guard = AddressGuard::default();
        assert_eq!(guard.permitted(&[loopback, public]).unwrap(), [public]);
        assert!(guard.permitted(&[loopback]).unwrap_err().to_string().starts_with("127.0.0.1 is a loopback address"));
    }

    #[test]
    fn internal_addresses_are_refused_unless_allowed() {
        let guard = AddressGuard {
            management: vec!["10.1.0.0/16".parse().unwrap(), "fd01::/64".parse().unwrap()],
            allowed: vec!["10.1.2.0/24".parse().unwrap(), "127.0.0.9/32".parse().unwrap()],
        };
        for (expected, addresses) in [
            (Some("a loopback address"), "127.0.0.1 127.8.8.8 ::1 ::ffff:127.0.0.1"),
            (Some("a link-local address"), "169.254.1.1 fe80::1 ::ffff:169.254.1.1 64:ff9b::169.254.1.1"),
            (Some("a reserved address"), "0.0.0.0 0.1.2.3 :: ::10.0.0.1 224.0.0.1 ff02::1 255.255.255.255"),
            (Some("a management address"), "10.1.0.1 ::ffff:10.1.0.1 fd01::5"),
            (None, "10.1.2.3 ::ffff:10.1.2.3 127.0.0.9 10.2.0.1 192.0.2.1 2001:db8::1"),
        ] {
            for address in addresses.split(' ') {
                assert_eq!(guard.refusal(address.parse().unwrap()), expected, "{address}");
            }
        }
    }
}
