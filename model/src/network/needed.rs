//! Addresses that must not be given to a network or an address pool, and the condition in which a host lists them.

use std::fmt;
use std::net::IpAddr;

use crate::{Condition, ConditionStatus, Timestamp};

const CONDITION_KIND: &str = "AddressesReserved";
const MESSAGE_PREFIX: &str = "networks and address pools must not contain: ";
/// So many fit into a message that the leader does not truncate.
const MAX_LISTED: usize = 64;

/// Why an address is needed; the most important reason comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AddressRole {
    Controller,
    Router,
    Resolver,
    Host,
    /// The first address of a subnet that a host is in.
    Subnet,
    Broadcast,
}

impl AddressRole {
    const ALL: [Self; 6] = [Self::Controller, Self::Router, Self::Resolver, Self::Host, Self::Subnet, Self::Broadcast];

    /// Controllers read these words from the hosts of other releases, so they never change.
    const fn word(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Router => "router",
            Self::Resolver => "resolver",
            Self::Host => "host",
            Self::Subnet => "subnet",
            Self::Broadcast => "broadcast",
        }
    }
}

impl fmt::Display for AddressRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Controller => "the address of a controller",
            Self::Router => "the address of a host's router",
            Self::Resolver => "the address of a host's DNS server",
            Self::Host => "the address of a host",
            Self::Subnet => "the network address of a host's subnet",
            Self::Broadcast => "the broadcast address of a host's subnet",
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NeededAddress {
    pub role: AddressRole,
    pub address: IpAddr,
}

impl fmt::Display for NeededAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.address, self.role)
    }
}

impl NeededAddress {
    /// The condition of a host that needs these addresses. They must be sorted.
    pub fn to_condition(needed: &[Self], since: Timestamp) -> Condition {
        let listed = needed.iter().take(MAX_LISTED).map(|one| format!("{} {}", one.role.word(), one.address));
        let message = format!("{MESSAGE_PREFIX}{}", listed.collect::<Vec<_>>().join(", "));
        Condition {
            kind: CONDITION_KIND.into(),
            status: ConditionStatus::True,
            reason: "Listed".into(),
            message,
            since,
        }
    }

    /// What a host with these conditions needs. Hosts of release 0.2 list nothing, and roles of newer ones are skipped.
    pub fn from_conditions(conditions: &[Condition]) -> impl Iterator<Item = Self> + '_ {
        let condition = conditions.iter().find(|condition| condition.kind == CONDITION_KIND);
        let list = condition.and_then(|condition| condition.message.strip_prefix(MESSAGE_PREFIX));
        list.unwrap_or_default().split(", ").filter_map(|item| {
            let (word, address) = item.split_once(' ')?;
            let role = AddressRole::ALL.into_iter().find(|role| role.word() == word)?;
            Some(Self { role, address: address.parse().ok()? })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::NOW;

    #[test]
    fn condition_keeps_its_wording_and_is_read_back() {
        let needed = AddressRole::ALL.map(|role| NeededAddress { role, address: "fd00::1".parse().unwrap() });
        let mut condition = NeededAddress::to_condition(&needed, NOW);
        assert_eq!(
            condition.message,
            "networks and address pools must not contain: controller fd00::1, router fd00::1, resolver fd00::1, \
             host fd00::1, subnet fd00::1, broadcast fd00::1"
        );
        condition.message += ", future 10.0.0.1, router none";
        assert!(NeededAddress::from_conditions(&[condition]).eq(needed));
    }
}
