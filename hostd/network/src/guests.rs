//! One network as its service sees it: the guests, and the settings that they get.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use berth_model::network::{Directory, HostNetwork, HostNic, LoadBalancerSpec, MacAddress};
use berth_model::vm::{DnsPolicy, GuestDns};
use berth_model::{NetworkUid, Uid};
use hickory_proto::rr::Name;

/// The networks of this host, each with its guests.
pub(crate) type Networks = Arc<BTreeMap<NetworkUid, Arc<NetworkGuests>>>;

/// The guests of one network on this host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkGuests {
    /// Index of the network's bridge. After the bridge was recreated, it has another index although its name is the same.
    pub bridge_index: u32,
    pub network: HostNetwork,
    pub nics: Vec<HostNic>,
    /// Has the guests of other hosts too.
    pub directory: Option<Arc<Directory>>,
    /// Whether this host refuses to be the gateway.
    pub is_refused: bool,
    /// Why this host does not make some of its announcements.
    pub refused_announcements: BTreeMap<Uid, String>,
}

impl NetworkGuests {
    pub(crate) fn by_mac(&self, mac: MacAddress) -> Option<&HostNic> {
        self.nics.iter().find(|nic| nic.address.mac == mac)
    }

    /// The NIC with this IPv4 or IPv6 address.
    pub(crate) fn by_address(&self, address: IpAddr) -> Option<&HostNic> {
        self.nics.iter().find(|nic| match address {
            IpAddr::V4(address) => nic.address.v4 == address,
            IpAddr::V6(address) => nic.address.v6 == address,
        })
    }

    /// The name of the guest with this address, on any host.
    pub(crate) fn name_at(&self, address: IpAddr) -> Option<&berth_model::Name> {
        let listed = || Some(&self.directory.as_ref()?.members.get(&self.network.spec.v4_address_for(address)?)?.name);
        self.by_address(address).map(|nic| &nic.hostname).or_else(listed)
    }

    /// The IPv4 addresses of the guests with this name on all hosts, in ascending order.
    pub(crate) fn addresses_named(&self, label: &[u8]) -> Vec<Ipv4Addr> {
        let local = self.nics.iter().map(|nic| (nic.address.v4, &nic.hostname));
        let listed =
            self.directory.iter().flat_map(|directory| &directory.members).map(|(v4, member)| (*v4, &member.name));
        let named = local.chain(listed).filter(|(_, name)| label.eq_ignore_ascii_case(name.as_str().as_bytes()));
        let mut addresses: Vec<_> = named.map(|(v4, _)| v4).collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// The address at which guests reach the load balancer with this name.
    pub(crate) fn balancer_named(&self, name: &Name) -> Option<IpAddr> {
        let domain = parse_domain(&LoadBalancerSpec::domain(&self.network.project))?;
        let label = name.iter().next().filter(|_| name.base_name() == domain)?;
        let (announcement, balancer) = self.directory.as_ref()?.rules.balancers().find(|(_, balancer)| {
            balancer.name.as_ref().is_some_and(|own| label.eq_ignore_ascii_case(own.as_str().as_bytes()))
        })?;
        let inner = self.network.spec.address_like(balancer.inner_address, announcement.address);
        Some(if balancer.answers_inside { inner } else { announcement.address })
    }

    /// The domain of the network's guests: `PROJECT.berth.internal`.
    pub(crate) fn guest_domain(&self) -> Name {
        parse_domain(&format!("{}.berth.internal", self.network.project)).unwrap_or_else(Name::root)
    }

    /// Search domains of guests: their own domain, then the configured ones.
    pub(crate) fn search_domains(&self) -> Vec<Name> {
        self.search_domains_for(&GuestDns::default())
    }

    /// Search domains for a guest with these DNS settings.
    pub(crate) fn search_domains_for(&self, dns: &GuestDns) -> Vec<Name> {
        let (_, search) = self.network.spec.dns_settings(dns);
        let requested = search.iter().filter_map(|text| parse_domain(text));
        let own = (dns.policy == DnsPolicy::Network).then(|| self.guest_domain());
        own.into_iter().chain(requested).take(MAX_SEARCH_DOMAINS).collect()
    }

    /// DNS servers for a guest with these DNS settings, in order of preference.
    pub(crate) fn dns_servers_for(&self, dns: &GuestDns) -> Vec<IpAddr> {
        self.network.spec.dns_settings(dns).0
    }
}

/// Maximum number of search domains: resolvers ignore more than six.
const MAX_SEARCH_DOMAINS: usize = 6;

/// Parses a fully qualified domain name.
pub(crate) fn parse_domain(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    Some(name)
}
