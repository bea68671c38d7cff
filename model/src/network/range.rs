//! Ranges of IP addresses and of ports, and their text forms.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use ipnet::IpNet;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} {problem}")]
pub struct RangeError {
    text: String,
    problem: String,
}

fn range_error(text: &str, problem: impl Into<String>) -> RangeError {
    RangeError { text: text.chars().take(100).collect(), problem: problem.into() }
}

/// Parses a subnet, or one address as a subnet of its own.
pub fn parse_subnet(text: &str) -> Result<IpNet, RangeError> {
    let subnet = text.trim().parse().ok().or_else(|| text.trim().parse::<IpAddr>().ok().map(IpNet::from));
    match subnet.ok_or_else(|| range_error(text, "is not a subnet such as 192.0.2.0/24"))? {
        subnet if subnet == subnet.trunc() => Ok(subnet),
        subnet => Err(range_error(text, format!("is an address in a subnet; the subnet is {}", subnet.trunc()))),
    }
}

/// Addresses of one family, from the first to the last. IPv4 is sorted before IPv6.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct AddressRange {
    pub first: IpAddr,
    pub last: IpAddr,
}

impl AddressRange {
    pub fn contains(self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    pub fn addresses(self) -> impl Iterator<Item = IpAddr> {
        std::iter::successors(Some(self.first), move |address| step(*address, 1).filter(|next| *next <= self.last))
    }

    /// The same addresses as sorted ranges that do not overlap.
    pub fn merged(mut ranges: Vec<Self>) -> Vec<Self> {
        ranges.sort();
        ranges.dedup_by(|next, kept| {
            let overlaps = kept.overlaps(*next);
            if overlaps {
                kept.last = kept.last.max(next.last);
            }
            overlaps
        });
        ranges
    }

    /// What is left without the addresses of the holes.
    pub fn without(self, holes: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let (mut parts, mut next) = (Vec::new(), Some(self.first));
        for hole in Self::merged(holes.into_iter().filter(|hole| hole.overlaps(self)).collect()) {
            parts.extend(next.zip(step(hole.first, -1)).map(|(first, last)| Self { first, last }));
            next = step(hole.last, 1);
        }
        parts.extend(next.map(|first| Self { first, last: self.last }));
        parts.retain(|part| part.first <= part.last);
        parts
    }
}

/// None beyond the addresses of the family.
fn step(address: IpAddr, by: i8) -> Option<IpAddr> {
    Some(match address {
        IpAddr::V4(address) => Ipv4Addr::from(u32::from(address).checked_add_signed(by.into())?).into(),
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address).checked_add_signed(by.into())?).into(),
    })
}

impl From<IpNet> for AddressRange {
    fn from(subnet: IpNet) -> Self {
        Self { first: subnet.network(), last: subnet.broadcast() }
    }
}

impl From<IpAddr> for AddressRange {
    fn from(address: IpAddr) -> Self {
        Self { first: address, last: address }
    }
}

impl FromStr for AddressRange {
    type Err = RangeError;

    /// `FIRST-LAST`, a subnet, or one address.
    fn from_str(text: &str) -> Result<Self, RangeError> {
        let Some((first, last)) = text.split_once('-') else { return parse_subnet(text).map(Self::from) };
        match (first.trim().parse::<IpAddr>(), last.trim().parse::<IpAddr>()) {
            (Ok(first), Ok(last)) if first.is_ipv4() != last.is_ipv4() => Err(range_error(text, "mixes IPv4 and IPv6")),
            (Ok(first), Ok(last)) if first > last => Err(range_error(text, "ends before it begins")),
            (Ok(first), Ok(last)) => Ok(Self { first, last }),
            _ => Err(range_error(text, "is not a range such as 192.0.2.10-192.0.2.50")),
        }
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last { self.first.fmt(f) } else { write!(f, "{}-{}", self.first, self.last) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Name in the API and in nftables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

impl FromStr for Protocol {
    type Err = RangeError;

    /// The empty text means TCP, as in Kubernetes.
    fn from_str(text: &str) -> Result<Self, RangeError> {
        let listed =
            [Self::Tcp, Self::Udp, Self::Sctp].into_iter().find(|listed| text.eq_ignore_ascii_case(listed.name()));
        listed
            .or_else(|| text.is_empty().then_some(Self::Tcp))
            .ok_or_else(|| range_error(text, "is not tcp, udp or sctp"))
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PortRange {
    pub protocol: Protocol,
    pub first: u16,
    pub last: u16,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// At the very end of IPv4, where the next address does not exist.
    fn range((first, last): (u8, u8)) -> AddressRange {
        let [first, last] = [first.min(last), first.max(last)].map(|byte| IpAddr::from([255, 255, 255, byte]));
        AddressRange { first, last }
    }

    proptest! {
        #[test]
        fn range_without_holes_has_exactly_the_others(whole: (u8, u8), holes in prop::collection::vec(any::<(u8, u8)>(), 0..4)) {
            let (whole, holes) = (range(whole), holes.into_iter().map(range).collect::<Vec<_>>());
            let left: Vec<_> = whole.without(holes.clone()).into_iter().flat_map(AddressRange::addresses).collect();
            let expected = whole.addresses().filter(|address| !holes.iter().any(|hole| hole.contains(*address)));
            prop_assert_eq!(left, expected.collect::<Vec<_>>());
        }
    }

    #[test]
    fn malformed_ranges_are_rejected_with_their_cause() {
        for (text, cause) in [
            ("10.0.0.1/24", "the subnet is 10.0.0.0/24"),
            ("10.0.0.9-10.0.0.1", "ends before"),
            ("10.0.0.1-fd00::1", "mixes"),
            ("10.0.0.1-9", "not a range"),
            ("10.0.0.0/33", "not a subnet"),
        ] {
            assert!(text.parse::<AddressRange>().unwrap_err().to_string().contains(cause), "{text}");
        }
        assert_eq!(" 10.0.0.1 - 10.0.0.3".parse::<AddressRange>().unwrap().addresses().count(), 3);
    }
}
