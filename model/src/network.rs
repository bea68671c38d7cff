//! Networks, and the addresses of NICs in them.
//!
//! A network is a subnet of one project, the same on every host. Each host is the gateway for its own guests, with the
//! same address everywhere. It answers DHCP, router solicitations and DNS from what the controller assigned, and
//! forwards only packets that are allowed. Addresses are assigned in the replicated state, and belong to a NIC as long
//! as its VM has it. So there are no leases that could be lost.

mod bgp;
mod directory;
mod link;
mod needed;
mod nic_options;
mod object;
mod range;

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::host::{DeviceClass, DeviceKind};
use crate::vm::{DnsPolicy, GuestDns};
use crate::{Meta, Name, NetworkUid, VmUid};

pub use bgp::{BgpPeerSpec, BgpReport, BgpRoute, BgpSession, HostPeer};
pub use directory::{
    AnnouncedTarget, Announcement, Balancer, CompiledPolicy, CompiledRule, Direction, Directory, DirectoryChange,
    GroupId, Member, NetworkRules, PartDigests, Party, SharedAddress, TunnelEnd, Verdict,
};
pub use link::{Addressing, InterfaceName, InterfaceNameError, Link, Provider, Transport};
pub use needed::{AddressRole, NeededAddress};
pub use nic_options::{BitRate, NicOptions, VlanRange};
pub use object::{
    AddressAssignment, AddressPoolSpec, AddressRequest, BalancedPort, ExternalAddressSpec, HealthCheck,
    LoadBalancerSpec, NetworkObject, NetworkObjectKey, NetworkObjectKind, NetworkObjectSpec, ObservedRules, Peer,
    PolicyRule, PolicySpec, SharedAddressSpec,
};
pub use range::{AddressRange, PortRange, Protocol, RangeError, parse_subnet};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a MAC address is six pairs of hexadecimal digits such as 52:54:00:12:34:56, not {0:?}")]
pub struct MacError(pub String);

/// MAC address of a NIC.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MacAddress(pub [u8; 6]);

impl MacAddress {
    /// Whether it can belong to a NIC: it is neither multicast nor zero.
    pub const fn is_unicast(self) -> bool {
        self.0[0] & 1 == 0
            && u64::from_be_bytes([0, 0, self.0[0], self.0[1], self.0[2], self.0[3], self.0[4], self.0[5]]) != 0
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Each page of a list shows thousands of addresses.
        const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut text = [b':'; 17];
        for (byte, place) in self.0.iter().zip(text.chunks_mut(3)) {
            (place[0], place[1]) = (HEX_DIGITS[usize::from(byte >> 4)], HEX_DIGITS[usize::from(byte & 15)]);
        }
        f.pad(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

impl fmt::Debug for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for MacAddress {
    type Err = MacError;

    fn from_str(text: &str) -> Result<Self, MacError> {
        let refuse = || MacError(text.chars().take(80).collect());
        let mut bytes = [0; 6];
        let mut parts = text.split(':');
        for byte in &mut bytes {
            let part =
                parts.next().filter(|part| part.len() == 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit()));
            *byte = u8::from_str_radix(part.ok_or_else(refuse)?, 16).map_err(|_| refuse())?;
        }
        if parts.next().is_some() { Err(refuse()) } else { Ok(Self(bytes)) }
    }
}

impl Serialize for MacAddress {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for MacAddress {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// How guests in a network resolve names.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct DnsConfig {
    /// DNS servers for names that the host does not know itself. Empty: those that the host uses.
    pub upstreams: Vec<IpAddr>,
    /// Domains that guests append to short names.
    pub search: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// Overlaps no other network of the cluster. The first address is the gateway on every host.
    /// [`NetworkSpec::NO_V4`] if Berth assigns no addresses.
    pub v4: Ipv4Net,
    /// A /64 that overlaps no other network of the cluster. The first address is the gateway on every host.
    /// [`NetworkSpec::NO_V6`] for a provider network.
    pub v6: Ipv6Net,
    pub dns: DnsConfig,
    pub link: Link,
}

impl NetworkSpec {
    /// Shortest prefix of an IPv4 subnet, because MAC addresses are made from the bits after it.
    pub const MIN_PREFIX_LENGTH: u8 = 8;
    /// Longest prefix of an IPv4 subnet, with room for a gateway and five NICs.
    pub const MAX_PREFIX_LENGTH: u8 = 29;
    /// In place of a subnet. The NICs of such a network have the unspecified address.
    pub const NO_V4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 32);
    pub const NO_V6: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::UNSPECIFIED, 128);

    /// None for an overlay network.
    pub const fn provider(&self) -> Option<&Provider> {
        match &self.link.transport {
            Transport::Provider(provider) => Some(provider),
            Transport::Overlay | Transport::EncryptedOverlay | Transport::Routed { .. } => None,
        }
    }

    /// The devices of which each NIC takes one, in an SR-IOV network.
    pub fn virtual_functions(&self) -> Option<DeviceKind> {
        let provider = self.provider().filter(|provider| provider.is_sriov)?;
        Some(DeviceClass::for_network(&provider.interface).into())
    }

    pub const fn is_encrypted(&self) -> bool {
        self.link.transport.is_encrypted()
    }

    pub const fn is_routed(&self) -> bool {
        matches!(self.link.transport, Transport::Routed { .. })
    }

    pub const fn is_overlay(&self) -> bool {
        self.provider().is_none()
    }

    /// Whether DHCP can name a router to guests, be it Berth's or that of the network outside.
    pub fn offers_router(&self) -> bool {
        self.provider().is_none_or(|provider| provider.addressing != Addressing::None)
    }

    /// Whether Berth assigns IPv4 addresses to NICs.
    pub fn assigns_addresses(&self) -> bool {
        self.v4 != Self::NO_V4
    }

    /// First and last address for NICs: all except the gateway and the addresses of the subnet itself, or the range of a
    /// provider network.
    pub fn nic_address_range(&self) -> (Ipv4Addr, Ipv4Addr) {
        if let Some(Provider { addressing: Addressing::Range { first, last, .. }, .. }) = self.provider() {
            return (*first, *last);
        }
        let (first, last) = (u32::from(self.v4.network()), u32::from(self.v4.broadcast()));
        (Ipv4Addr::from(first.saturating_add(2)), Ipv4Addr::from(last.saturating_sub(1)))
    }

    /// Maximum number of NICs.
    pub fn nic_capacity(&self) -> u32 {
        let (first, last) = self.nic_address_range();
        (u32::from(last) + 1).saturating_sub(u32::from(first))
    }

    /// IPv6 address that belongs to this IPv4 address: it has the same offset in its subnet.
    pub fn v6_address_for(&self, v4: Ipv4Addr) -> Ipv6Addr {
        if !self.is_overlay() {
            return Ipv6Addr::UNSPECIFIED;
        }
        let number = u32::from(v4).wrapping_sub(u32::from(self.v4.network()));
        Ipv6Addr::from(u128::from(self.v6.network()).wrapping_add(u128::from(number)))
    }

    /// The address itself or the IPv4 address that belongs to it, if that is in the subnet.
    pub fn v4_address_for(&self, address: IpAddr) -> Option<Ipv4Addr> {
        let v4 = match address {
            IpAddr::V4(v4) => v4,
            IpAddr::V6(v6) => {
                let offset = u32::try_from(u128::from(v6).checked_sub(self.v6.network().into())?).ok()?;
                u32::from(self.v4.network()).checked_add(offset)?.into()
            }
        };
        self.v4.contains(&v4).then_some(v4)
    }

    /// This address or the IPv6 address that belongs to it, whichever has the family of `model`.
    pub fn address_like(&self, v4: Ipv4Addr, model: IpAddr) -> IpAddr {
        if model.is_ipv4() { v4.into() } else { self.v6_address_for(v4).into() }
    }

    /// Whether an address is in one of the subnets, and is neither the gateway nor an address of the subnet itself.
    pub fn is_for_guests(&self, address: IpAddr) -> bool {
        let (first, last) = self.nic_address_range();
        match self.v4_address_for(address) {
            Some(v4) => (first..=last).contains(&v4),
            None => IpNet::V6(self.v6).contains(&address),
        }
    }

    /// DNS servers of a guest in their order, and the domains that it appends to short names.
    pub fn dns_settings(&self, dns: &GuestDns) -> (Vec<IpAddr>, Vec<String>) {
        let GuestDns { policy, servers, search } = dns;
        match policy {
            DnsPolicy::Own => (servers.clone(), search.clone()),
            DnsPolicy::Network => {
                let gateways = match self.provider() {
                    None => vec![IpAddr::V4(self.gateway_v4()), IpAddr::V6(self.gateway_v6())],
                    Some(_) => self.dns.upstreams.clone(),
                };
                let domains = search.iter().chain(self.dns.search.iter().filter(|domain| !search.contains(domain)));
                (gateways.into_iter().chain(servers.iter().copied()).collect(), domains.cloned().collect())
            }
        }
    }

    /// Address of the gateway on every host, or of the router of a provider network.
    pub fn gateway_v4(&self) -> Ipv4Addr {
        if let Some(Provider { addressing: Addressing::Range { gateway, .. }, .. }) = self.provider() {
            return *gateway;
        }
        Ipv4Addr::from(u32::from(self.v4.network()).wrapping_add(1))
    }

    /// Address of the gateway on every host.
    pub fn gateway_v6(&self) -> Ipv6Addr {
        Ipv6Addr::from(u128::from(self.v6.network()).wrapping_add(1))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Network {
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// Unique in the cluster and never reused. Hosts name their bridges by it.
    pub number: u32,
}

impl Network {
    pub const fn uid(&self) -> NetworkUid {
        NetworkUid(self.meta.uid)
    }

    pub fn to_host_network(&self) -> HostNetwork {
        let Self { meta, spec, number } = self;
        HostNetwork { uid: self.uid(), number: *number, project: meta.project.clone(), spec: spec.clone() }
    }
}

/// Addresses of a NIC. They do not change as long as its VM has it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct NicAddress {
    /// Unique in its network.
    pub mac: MacAddress,
    /// Unique in the cluster.
    pub v4: Ipv4Addr,
    /// Unique in the cluster.
    pub v6: Ipv6Addr,
}

impl NicAddress {
    /// Its place in the directory of its network. Without an IPv4 address, the MAC address takes that form.
    pub const fn directory_key(self) -> Ipv4Addr {
        let mac = self.mac.0;
        if self.v4.is_unspecified() { Ipv4Addr::new(mac[0] ^ mac[2], mac[1] ^ mac[3], mac[4], mac[5]) } else { self.v4 }
    }

    /// The IP addresses that Berth has assigned. In a provider network, there may be none.
    pub fn assigned(self) -> impl Iterator<Item = IpAddr> {
        [self.v4.into(), self.v6.into()].into_iter().filter(|address: &IpAddr| !address.is_unspecified())
    }
}

/// A network as a host creates it: a bridge with a gateway, DHCP and DNS.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct HostNetwork {
    pub uid: NetworkUid,
    /// Number of the network, by which its bridge is named.
    pub number: u32,
    /// Project of the network, for messages.
    pub project: Name,
    pub spec: NetworkSpec,
}

/// A NIC as a host creates it: a tap device on the bridge of its network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HostNic {
    pub vm: VmUid,
    /// Position among the NICs of the VM, from 0. It does not change when others are attached or detached.
    pub index: u32,
    pub network: NetworkUid,
    pub address: NicAddress,
    /// Host name of the guest in DHCP and DNS.
    pub hostname: Name,
    /// How the guest resolves names; see [`NetworkSpec::dns_settings`].
    pub dns: GuestDns,
    /// Number of queue pairs.
    pub queues: u32,
    /// Whether the guest reaches everything outside of its networks through this NIC. At most one NIC of a VM does.
    pub has_default_route: bool,
    #[serde(default)]
    pub options: NicOptions,
}

/// IPv4 subnets that no network may overlap, and why.
const RESERVED_V4: [(&str, &str); 6] = [
    ("0.0.0.0/8", "is not valid for hosts"),
    ("127.0.0.0/8", "is the loopback range"),
    ("169.254.0.0/16", "is link-local: cloud metadata and node-local DNS use it"),
    ("192.0.0.0/24", "is reserved for protocols"),
    ("224.0.0.0/4", "is for multicast"),
    ("240.0.0.0/4", "is reserved for future use"),
];

/// IPv6 subnets that no network may be in, and why.
const RESERVED_V6: [(&str, &str); 4] = [
    ("::/8", "contains the unspecified, loopback and IPv4-mapped addresses"),
    ("100::/64", "is for packets to discard"),
    ("fe80::/10", "is link-local"),
    ("ff00::/8", "is for multicast"),
];

/// Why these addresses can never be used for guests or their services.
pub fn reserved_range_reason(range: AddressRange) -> Option<String> {
    RESERVED_V4.iter().chain(&RESERVED_V6).find_map(|(reserved, reason)| {
        let addresses = reserved.parse().expect("the reserved subnets are valid");
        range.overlaps(addresses).then(|| format!("it overlaps {reserved}, which {reason}"))
    })
}

/// Why this IPv4 subnet can never be used for a network.
pub fn invalid_v4_reason(subnet: &Ipv4Net) -> Option<String> {
    let (shortest, max_length) = (NetworkSpec::MIN_PREFIX_LENGTH, NetworkSpec::MAX_PREFIX_LENGTH);
    if subnet.addr() != subnet.network() {
        return Some(format!("{subnet} is an address in a subnet; the subnet is {}", subnet.trunc()));
    }
    if !(shortest..=max_length).contains(&subnet.prefix_len()) {
        return Some(format!("its prefix is not between /{shortest} and /{max_length}"));
    }
    reserved_range_reason(IpNet::V4(*subnet).into())
}

/// Why this IPv6 subnet can never be used for a network.
pub fn invalid_v6_reason(subnet: &Ipv6Net) -> Option<String> {
    if subnet.addr() != subnet.network() {
        return Some(format!("{subnet} is an address in a subnet; the subnet is {}", subnet.trunc()));
    }
    if subnet.prefix_len() != 64 {
        return Some("its prefix is not /64, which guests need to generate their own addresses".into());
    }
    RESERVED_V6.iter().find_map(|(reserved, reason)| {
        let reserved_subnet: Ipv6Net = reserved.parse().expect("the reserved subnets are valid");
        reserved_subnet.contains(subnet).then(|| format!("it is in {reserved}, which {reason}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn mac_address_roundtrips(bytes in any::<[u8; 6]>()) {
            prop_assert_eq!(MacAddress(bytes).to_string().parse::<MacAddress>().unwrap(), MacAddress(bytes));
        }

        #[test]
        fn parsing_mac_address_never_panics(text in ".{0,30}") {
            let _ = text.parse::<MacAddress>();
        }
    }

    fn spec(v4: &str) -> NetworkSpec {
        NetworkSpec {
            v4: v4.parse().unwrap(),
            v6: "fd00::/64".parse().unwrap(),
            dns: DnsConfig::default(),
            link: Link::default(),
        }
    }

    #[test]
    fn subnet_reserves_three_addresses() {
        assert_eq!(spec("10.128.0.0/20").nic_capacity(), 4093);
        assert_eq!(spec("10.0.0.0/29").nic_capacity(), 5);
        assert_eq!(spec("10.128.16.0/20").v6_address_for("10.128.17.2".parse().unwrap()).to_string(), "fd00::102");
    }

    #[test]
    fn reserved_and_misaligned_subnets_are_rejected() {
        let refused = |subnet: &str| invalid_v4_reason(&subnet.parse().unwrap()).is_some();
        for bad in ["169.254.20.0/24", "127.0.0.0/8", "224.0.0.0/24", "0.0.0.0/8", "10.0.0.1/24", "10.0.0.0/30"] {
            assert!(refused(bad), "{bad}");
        }
        for good in ["10.0.0.0/8", "192.168.7.0/24", "10.128.0.0/20", "172.16.0.0/29"] {
            assert!(!refused(good), "{good}");
        }
        let refused = |subnet: &str| invalid_v6_reason(&subnet.parse().unwrap()).is_some();
        assert!(refused("fe80::/64") && refused("::/64") && refused("fd00::/48") && refused("fd00::1/64"));
        assert!(!refused("fd00:1::/64") && !refused("2001:db8::/64"));
    }

    #[test]
    fn guest_asks_gateway_first_unless_policy_is_own() {
        let mut network = spec("10.0.0.0/24");
        network.dns.search = vec!["corp".into(), "lab".into()];
        let mut dns = GuestDns { servers: vec!["9.9.9.9".parse().unwrap()], ..GuestDns::default() };
        dns.search = vec!["lab".into()];
        let shown = |dns: &GuestDns| {
            let (servers, search) = network.dns_settings(dns);
            (servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "), search.join(" "))
        };
        assert_eq!(shown(&dns), ("10.0.0.1 fd00::1 9.9.9.9".into(), "lab corp".into()));
        dns.policy = DnsPolicy::Own;
        assert_eq!(shown(&dns), ("9.9.9.9".into(), "lab".into()));
    }

    #[test]
    fn multicast_and_zero_mac_addresses_are_not_unicast() {
        assert!("52:54:00:12:34:56".parse::<MacAddress>().unwrap().is_unicast());
        assert!(!"01:00:5e:00:00:01".parse::<MacAddress>().unwrap().is_unicast());
        assert!(!MacAddress([0; 6]).is_unicast());
        assert!("52:54:00:12:34:56:78".parse::<MacAddress>().is_err());
        assert!("+2:54:00:12:34:56".parse::<MacAddress>().is_err());
    }
}
