//! The directory of a network: all that a host must know of it, the same for every host (decision 15).
//!
//! Rules name groups instead of addresses, and each member lists its groups. So a VM that comes or goes changes one
//! member and no rule.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use super::{
    AddressRange, BalancedPort, HealthCheck, HostNetwork, HostNic, InterfaceName, MacAddress, PortRange, Protocol,
};
use crate::{Epoch, Name, Uid, VmUid};

/// The members that one selector matches.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct GroupId(pub u64);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Directory {
    pub rules: NetworkRules,
    pub hosts: BTreeMap<Name, TunnelEnd>,
    /// The NICs of the network, by [`super::NicAddress::directory_key`].
    pub members: BTreeMap<Ipv4Addr, Member>,
}

/// What is none has not changed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DirectoryChange {
    pub rules: Option<NetworkRules>,
    pub hosts: Option<BTreeMap<Name, TunnelEnd>>,
    /// Without a member, the address was removed.
    pub members: Vec<(Ipv4Addr, Option<Member>)>,
}

/// The digests of the parts of a directory, by their numbers. Only a leader knows what they mean; a host returns them to the next one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartDigests(pub BTreeMap<u32, u64>);

impl PartDigests {
    /// A digest of 0 removes its part.
    pub fn update(&mut self, changes: impl IntoIterator<Item = (u32, u64)>) {
        for (part, digest) in changes {
            if digest == 0 {
                self.0.remove(&part);
            } else {
                self.0.insert(part, digest);
            }
        }
    }

    pub fn get(&self, part: u32) -> u64 {
        self.0.get(&part).copied().unwrap_or(0)
    }

    /// The digest of the whole directory.
    pub fn sum(&self) -> u64 {
        self.0.values().copied().fold(0, u64::wrapping_add)
    }
}

/// A host of the network.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct TunnelEnd {
    /// IP address or DNS name.
    pub address: String,
    /// Its key for WireGuard, in Base64. Empty if the leader does not know it.
    pub public_key: String,
}

/// A NIC of a VM that is placed on a host.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Member {
    pub mac: MacAddress,
    /// None from a leader of release 0.2.
    pub vm: Option<VmUid>,
    /// Name of its VM.
    pub name: Name,
    pub host: Name,
    pub groups: Vec<GroupId>,
    /// Routed to this NIC. They overlap neither the network's subnets nor the prefixes of other members.
    pub prefixes: Vec<IpNet>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct NetworkRules {
    pub network: HostNetwork,
    pub policies: Vec<CompiledPolicy>,
    pub shared_addresses: Vec<SharedAddress>,
    pub announcements: Vec<Announcement>,
    /// Whether its gateway passes connections at [`NetworkRules::RELAY_PORT`] on to the controllers.
    pub has_relay: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    Ingress,
    Egress,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CompiledPolicy {
    pub name: Name,
    /// The members that it applies to.
    pub group: GroupId,
    pub ingress: Option<Vec<CompiledRule>>,
    pub egress: Option<Vec<CompiledRule>>,
}

impl CompiledPolicy {
    /// None if the policy does not restrict this direction.
    pub fn rules(&self, direction: Direction) -> Option<&[CompiledRule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

/// Allows connections with peers in one of the groups or ranges.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CompiledRule {
    pub groups: Vec<GroupId>,
    /// Sorted, and without overlaps.
    pub ranges: Vec<AddressRange>,
    /// Empty: all ports and protocols.
    pub ports: Vec<PortRange>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SharedAddress {
    pub address: IpAddr,
    /// The members that may use it. It leads to the first.
    pub members: Vec<Ipv4Addr>,
}

/// An address that one host answers for.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Announcement {
    /// Of the load balancer or the external address.
    pub uid: Uid,
    pub address: IpAddr,
    pub interface: Option<InterfaceName>,
    pub host: Name,
    pub epoch: Epoch,
    pub target: AnnouncedTarget,
    /// None: by ARP or neighbour discovery.
    pub route: Option<super::BgpRoute>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum AnnouncedTarget {
    /// The address of one VM, in the family of the announced one.
    Vm(IpAddr),
    Balancer(Balancer),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Balancer {
    /// None from a leader of release 0.2.
    pub name: Option<Name>,
    pub inner_address: Ipv4Addr,
    /// Whether its host takes connections out of the network itself, to the announced and to the inner address. One of
    /// release 0.2 does not.
    pub answers_inside: bool,
    pub ports: Vec<BalancedPort>,
    /// The members that are endpoints.
    pub group: Option<GroupId>,
    pub fixed_endpoints: Vec<IpAddr>,
    pub health_check: Option<HealthCheck>,
    pub preserves_clients: bool,
}

impl Balancer {
    /// It moves with the load balancer, so guests need not learn another. No guest gets one with this prefix.
    pub const fn mac(&self) -> MacAddress {
        let [a, b, c, d] = self.inner_address.octets();
        MacAddress([0x02, 0xbf, a, b, c, d])
    }
}

/// One end of a connection, as policies see it.
#[derive(Clone, Copy, Debug)]
pub struct Party<'a> {
    pub address: IpAddr,
    pub groups: &'a [GroupId],
}

/// What the policies of one direction say about a new connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict<'a> {
    /// No policy selects the VM.
    Unrestricted,
    /// `rule` counts from 0.
    Allowed { policy: &'a Name, rule: usize },
    /// These policies select the VM, and none has a rule for the connection.
    Dropped { policies: Vec<&'a Name> },
}

impl NetworkRules {
    /// Follows the ports of the tunnels.
    pub const RELAY_PORT: u16 = 14791;

    /// Decides as the packet filter does. `port` is the destination's; none for ICMP.
    pub fn verdict(
        &self,
        direction: Direction,
        own: Party<'_>,
        peer: Party<'_>,
        port: Option<(Protocol, u16)>,
    ) -> Verdict<'_> {
        let has_port = |range: &PortRange| {
            port.is_some_and(|(protocol, port)| {
                range.protocol == protocol && (range.first..=range.last).contains(&port)
            })
        };
        let allows = |rule: &CompiledRule| {
            (rule.groups.iter().any(|group| peer.groups.contains(group))
                || rule.ranges.iter().any(|range| range.contains(peer.address)))
                && (rule.ports.is_empty() || rule.ports.iter().any(has_port))
        };
        let mut policies = Vec::new();
        for policy in self.policies.iter().filter(|policy| own.groups.contains(&policy.group)) {
            let Some(rules) = policy.rules(direction) else { continue };
            if let Some(rule) = rules.iter().position(allows) {
                return Verdict::Allowed { policy: &policy.name, rule };
            }
            policies.push(&policy.name);
        }
        if policies.is_empty() { Verdict::Unrestricted } else { Verdict::Dropped { policies } }
    }

    /// The load balancers, whichever host announces them.
    pub fn balancers(&self) -> impl Iterator<Item = (&Announcement, &Balancer)> {
        self.announcements.iter().filter_map(|announcement| match &announcement.target {
            AnnouncedTarget::Balancer(balancer) => Some((announcement, balancer)),
            AnnouncedTarget::Vm(_) => None,
        })
    }
}

impl Directory {
    /// Without hosts, members and rules.
    pub const fn new(network: HostNetwork) -> Self {
        let rules = NetworkRules {
            network,
            policies: Vec::new(),
            shared_addresses: Vec::new(),
            announcements: Vec::new(),
            has_relay: false,
        };
        Self { rules, hosts: BTreeMap::new(), members: BTreeMap::new() }
    }

    /// Whether a NIC is a member. Its address may still be listed for the NIC that had it before. That one usually had the
    /// same MAC address, which is derived from the IP address, and its VM may have had the same name and host.
    pub fn lists(&self, nic: &HostNic) -> bool {
        let member = self.members.get(&nic.address.directory_key());
        member.is_some_and(|member| member.mac == nic.address.mac && member.vm.is_none_or(|vm| vm == nic.vm))
    }

    /// Whether a NIC may reach only its gateway, because policies may select it that do not know it yet (invariant: No
    /// traffic before policies).
    pub fn holds_back(&self, nic: &HostNic) -> bool {
        !self.rules.policies.is_empty() && !self.lists(nic)
    }

    /// The change that makes this directory from nothing.
    pub fn to_change(&self) -> DirectoryChange {
        let members = self.members.iter().map(|(address, member)| (*address, Some(member.clone()))).collect();
        DirectoryChange { rules: Some(self.rules.clone()), hosts: Some(self.hosts.clone()), members }
    }

    pub fn apply(&mut self, change: DirectoryChange) {
        let DirectoryChange { rules, hosts, members } = change;
        if let Some(rules) = rules {
            self.rules = rules;
        }
        if let Some(hosts) = hosts {
            self.hosts = hosts;
        }
        for (address, member) in members {
            match member {
                Some(member) => self.members.insert(address, member),
                None => self.members.remove(&address),
            };
        }
    }

    /// The member that an address leads to: one of its own, or a shared one that it holds.
    pub fn member_at(&self, address: IpAddr) -> Option<&Member> {
        let shared = self.rules.shared_addresses.iter().find(|shared| shared.address == address);
        let own = self.rules.network.spec.v4_address_for(address);
        self.members.get(&shared.map_or(own, |shared| shared.members.first().copied())?)
    }

    /// The endpoints of a load balancer in the family of its address, healthy or not, in ascending order.
    pub fn endpoints(&self, announcement: &Announcement, balancer: &Balancer) -> Vec<IpAddr> {
        let is_selected = |member: &Member| balancer.group.is_some_and(|group| member.groups.contains(&group));
        let selected = self.members.iter().filter(|(_, member)| is_selected(member));
        let selected = selected.map(|(v4, _)| self.rules.network.spec.address_like(*v4, announcement.address));
        let mut endpoints: Vec<IpAddr> = selected.chain(balancer.fixed_endpoints.iter().copied()).collect();
        endpoints.sort();
        endpoints.dedup();
        endpoints
    }

    pub fn is_on(&self, address: IpAddr, host: &Name) -> bool {
        self.member_at(address).is_some_and(|member| member.host == *host)
    }
}
