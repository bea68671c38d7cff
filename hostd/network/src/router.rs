//! Router advertisements of a network's gateway.
//!
//! They tell guests to get their address by DHCP instead of choosing one, because the filter accepts only assigned
//! addresses.

use berth_model::network::HostNic;

use crate::guests::NetworkGuests;

/// Router lifetime in seconds: the maximum, 18 hours, so that guests keep their network if the daemon is down for a night.
const ROUTER_LIFETIME_SECONDS: u16 = u16::MAX;

/// Flags "managed" and "other configuration": get addresses and all other settings by DHCP.
const DHCP_MANAGED_FLAGS: u8 = 0b1100_0000;
/// Flag "on-link", without "autonomous": guests must not choose an address from this prefix.
const ON_LINK: u8 = 0b1000_0000;
const INFINITE_LIFETIME: [u8; 4] = [0xff; 4];

/// The first four bytes after the checksum, and the rest of the message.
pub(crate) fn advertisement(guests: &NetworkGuests, nic: &HostNic) -> ([u8; 4], Vec<u8>) {
    // A lifetime of 0 says that the gateway is no default router, and leaves the rest valid.
    let lifetime = if nic.has_default_route { ROUTER_LIFETIME_SECONDS } else { 0 };
    let [high, low] = lifetime.to_be_bytes();
    let spec = &guests.network.spec;
    // Reachable time and retransmission timer are unspecified.
    let mut rest = vec![0; 8];
    let mut option = |kind: u8, body: &[u8]| {
        let length = (2 + body.len()).div_ceil(8);
        rest.extend([kind, u8::try_from(length).expect("options are short")]);
        rest.extend(body);
        rest.resize(rest.len().next_multiple_of(8), 0);
    };
    option(1, &crate::names::gateway_mac(guests.network.number).0);
    option(5, &[&[0, 0], &u32::from(spec.link.mtu).to_be_bytes()[..]].concat());
    let prefix = [
        &[spec.v6.prefix_len(), ON_LINK][..],
        &INFINITE_LIFETIME,
        &INFINITE_LIFETIME,
        &[0; 4],
        &spec.v6.network().octets(),
    ];
    option(3, &prefix.concat());
    // Name servers come by DHCP alone.
    ([64, DHCP_MANAGED_FLAGS, high, low], rest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{guests, nic};

    #[test]
    fn advertisement_has_managed_flag_and_all_options() {
        let (head, rest) = advertisement(&guests(1, 1), &nic(1, 0));
        assert_eq!(head, [64, 0b1100_0000, 0xff, 0xff]);
        assert_eq!(rest.len() % 8, 0, "the length of options is a multiple of eight bytes");
        let mut options = &rest[8..];
        let mut kinds = Vec::new();
        while let [kind, length, ..] = *options {
            kinds.push((kind, length));
            options = &options[usize::from(length) * 8..];
        }
        assert_eq!(kinds, [(1, 1), (5, 1), (3, 4)]);
    }
}
