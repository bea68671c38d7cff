//! Conversions of NICs: requested, assigned and observed.

use std::net::IpAddr;

use berth_model::Name;
use berth_model::network::{BitRate, NicAddress, NicOptions};
use berth_model::session::DesiredNic;
use berth_model::vm::{AddressSource, DnsPolicy, GuestAddress, GuestDns, Nic, NicSpec, SeenAddress};

use super::mobility::unless_default;
use super::{
    ConvertError, convert_optional, convert_required, each_to_text, each_to_wire, enums, format_to_string, parse_each,
    parse_field,
};
use crate::v1;

/// Formats an address. A page of a list has a thousand IPv4 addresses, and the standard formatter would take several
/// times as long.
fn address_text(address: impl Into<IpAddr>) -> String {
    match address.into() {
        IpAddr::V4(address) => {
            let [first, rest @ ..] = address.octets();
            let mut digits = itoa::Buffer::new();
            let mut written = String::with_capacity("255.255.255.255".len());
            written.push_str(digits.format(first));
            for octet in rest {
                written.push('.');
                written.push_str(digits.format(octet));
            }
            written
        }
        IpAddr::V6(address) => format_to_string(address),
    }
}

impl From<&NicSpec> for v1::NicSpec {
    fn from(spec: &NicSpec) -> Self {
        let NicSpec { network, mac, v4, prefixes, options } = spec;
        Self {
            network: network.to_string(),
            mac: mac.map_or_default(|mac| mac.to_string()),
            v4: v4.map_or_default(address_text),
            prefixes: each_to_text(prefixes),
            options: unless_default(options),
        }
    }
}

impl TryFrom<v1::NicSpec> for NicSpec {
    type Error = ConvertError;

    fn try_from(wire: v1::NicSpec) -> Result<Self, ConvertError> {
        let v1::NicSpec { network, mac, v4, prefixes, options } = wire;
        Ok(Self {
            network: if network.is_empty() { Name::default_network() } else { parse_field(&network, "network")? },
            mac: if mac.is_empty() { None } else { Some(parse_field(&mac, "mac")?) },
            v4: if v4.is_empty() { None } else { Some(parse_field(&v4, "v4")?) },
            prefixes: parse_each(&prefixes, "prefixes")?,
            options: convert_optional(options, "options")?.unwrap_or_default(),
        })
    }
}

impl From<&NicOptions> for v1::NicOptions {
    fn from(NicOptions { trunk, further_macs, serve_dhcp, link_down, rate, max_connections }: &NicOptions) -> Self {
        Self {
            trunk: each_to_text(trunk),
            further_macs: each_to_text(further_macs),
            serve_dhcp: *serve_dhcp,
            link_down: *link_down,
            rate_megabits: rate.map_or(0, |rate| rate.megabits),
            max_connections: max_connections.unwrap_or(0),
        }
    }
}

impl TryFrom<v1::NicOptions> for NicOptions {
    type Error = ConvertError;

    fn try_from(wire: v1::NicOptions) -> Result<Self, ConvertError> {
        let v1::NicOptions { trunk, further_macs, serve_dhcp, link_down, rate_megabits, max_connections } = wire;
        Ok(Self {
            trunk: parse_each(&trunk, "trunk")?,
            further_macs: parse_each(&further_macs, "further_macs")?,
            serve_dhcp,
            link_down,
            rate: (rate_megabits > 0).then_some(BitRate { megabits: rate_megabits }),
            max_connections: (max_connections > 0).then_some(max_connections),
        })
    }
}

impl From<&NicAddress> for v1::NicAddress {
    fn from(address: &NicAddress) -> Self {
        let NicAddress { mac, v4, v6 } = address;
        Self { mac: mac.to_string(), v4: address_text(*v4), v6: address_text(*v6) }
    }
}

impl TryFrom<v1::NicAddress> for NicAddress {
    type Error = ConvertError;

    fn try_from(wire: v1::NicAddress) -> Result<Self, ConvertError> {
        let v1::NicAddress { mac, v4, v6 } = wire;
        Ok(Self { mac: parse_field(&mac, "mac")?, v4: parse_field(&v4, "v4")?, v6: parse_field(&v6, "v6")? })
    }
}

impl From<&Nic> for v1::Nic {
    fn from(nic: &Nic) -> Self {
        let Nic { index, network, address } = nic;
        Self { index: *index, network: network.to_string(), address: Some(address.into()) }
    }
}

impl From<&DesiredNic> for v1::Card {
    fn from(nic: &DesiredNic) -> Self {
        let DesiredNic { index, address, network, options } = nic;
        Self {
            index: *index,
            address: Some(address.into()),
            network: Some(network.into()),
            options: unless_default(options),
        }
    }
}

impl TryFrom<v1::Card> for DesiredNic {
    type Error = ConvertError;

    fn try_from(wire: v1::Card) -> Result<Self, ConvertError> {
        let v1::Card { index, address, network, options } = wire;
        Ok(Self {
            index,
            address: convert_required(address, "address")?,
            network: convert_required(network, "network")?,
            options: convert_optional(options, "options")?.unwrap_or_default(),
        })
    }
}

impl From<&GuestDns> for v1::GuestDns {
    fn from(dns: &GuestDns) -> Self {
        let GuestDns { policy, servers, search } = dns;
        Self {
            policy: v1::DnsPolicy::from(*policy).into(),
            servers: servers.iter().map(ToString::to_string).collect(),
            search: search.clone(),
        }
    }
}

impl TryFrom<v1::GuestDns> for GuestDns {
    type Error = ConvertError;

    fn try_from(wire: v1::GuestDns) -> Result<Self, ConvertError> {
        let v1::GuestDns { policy, servers, search } = wire;
        let policy = if policy == 0 { DnsPolicy::default() } else { enums::dns_policy(policy, "policy")? };
        Ok(Self { policy, servers: parse_each(&servers, "servers")?, search })
    }
}

fn source_to_wire(source: AddressSource) -> i32 {
    v1::AddressSource::from(source).into()
}

impl From<&SeenAddress> for v1::SeenAddress {
    fn from(observed: &SeenAddress) -> Self {
        let SeenAddress { mac, address, source } = observed;
        Self { mac: mac.to_string(), address: address_text(*address), source: source_to_wire(*source) }
    }
}

impl TryFrom<v1::SeenAddress> for SeenAddress {
    type Error = ConvertError;

    fn try_from(wire: v1::SeenAddress) -> Result<Self, ConvertError> {
        let v1::SeenAddress { mac, address, source } = wire;
        Ok(Self {
            mac: parse_field(&mac, "mac")?,
            address: parse_field(&address, "address")?,
            source: enums::address_source(source, "source")?,
        })
    }
}

impl From<&GuestAddress> for v1::GuestAddress {
    fn from(address: &GuestAddress) -> Self {
        let GuestAddress { address, mac, network, sources } = address;
        Self {
            address: address_text(*address),
            mac: mac.to_string(),
            network: network.as_ref().map_or_default(ToString::to_string),
            sources: sources.iter().copied().map(source_to_wire).collect(),
        }
    }
}

/// Converts the NICs of a VM spec.
pub(super) fn nics_to_wire(nics: &[NicSpec]) -> v1::Nics {
    v1::Nics { nics: each_to_wire(nics) }
}
