//! The addresses that the cluster itself needs, which no network, pool or outside address may have.
//!
//! Apply cannot check most of them: the addresses of controllers are not in the state, and commands in old logs must
//! keep their results. So admission rejects what it sees, and the leader and each host refuse what gets past it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use berth_model::Name;
use berth_model::network::{AddressRange, AddressRole, Addressing, NeededAddress, NetworkSpec, Provider};
use berth_state::Cluster;
use berth_state::apply::AUTO_SUBNET_POOL;
use ipnet::IpNet;

/// Each with the host that has reported it.
#[derive(Debug)]
pub struct NeededAddresses<'a>(BTreeMap<IpAddr, (AddressRole, Option<&'a Name>)>);

impl<'a> NeededAddresses<'a> {
    /// Those with which controllers and hosts have joined. Only they take an address from an existing object: what else a
    /// host reports may be true for it alone.
    pub fn of_members(view: &'a Cluster, controllers: &[IpAddr]) -> Self {
        let hosts = view.hosts.values().filter_map(|host| ip_of(&host.address));
        let hosts = hosts.map(|address| (address, (AddressRole::Host, None)));
        Self(hosts.chain(controllers.iter().map(|address| (*address, (AddressRole::Controller, None)))).collect())
    }

    /// Also those that hosts report: routers, DNS servers, and addresses that are known by a name.
    pub fn all(view: &'a Cluster, controllers: &[IpAddr]) -> Self {
        let mut needed = Self::of_members(view, controllers);
        for host in view.hosts.values() {
            for NeededAddress { role, address } in NeededAddress::from_conditions(&host.conditions) {
                needed.0.entry(address).or_insert((role, Some(&host.meta.name)));
            }
        }
        needed
    }

    /// The most important one in a range, as text that begins with the address.
    pub fn find_in(&self, range: AddressRange) -> Option<String> {
        let (address, (role, reporter)) = self.0.range(range.first..=range.last).min_by_key(|(_, (role, _))| *role)?;
        let source = reporter.map_or_default(|host| format!(" (reported by host {host})"));
        Some(format!("{}{source}", NeededAddress { role: *role, address: *address }))
    }

    /// A provider network shares its subnet with the machines outside, so only its range counts.
    pub fn find_in_network(&self, spec: &NetworkSpec) -> Option<String> {
        match spec.provider() {
            None => self.find_in(IpNet::V4(spec.v4).into()).or_else(|| self.find_in(IpNet::V6(spec.v6).into())),
            Some(Provider { addressing: Addressing::Range { first, last, .. }, .. }) => {
                self.find_in(AddressRange { first: (*first).into(), last: (*last).into() })
            }
            Some(_) => None,
        }
    }

    /// Those that apply must know to choose subnets. It knows the addresses with which hosts have joined.
    pub(crate) fn among_automatic_subnets(&self) -> impl Iterator<Item = IpNet> + '_ {
        let AddressRange { first, last } = IpNet::V4(AUTO_SUBNET_POOL).into();
        let inside = self.0.range(first..=last).filter(|(_, source)| **source != (AddressRole::Host, None));
        inside.map(|(address, _)| IpNet::from(*address))
    }
}

/// The IP address in `address:port`; none for a DNS name.
pub fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical())
}
