//! Conversions of policies, load balancers and address pools, and of their parts.

use std::net::IpAddr;

use berth_model::Name;
use berth_model::network::{
    AddressPoolSpec, AddressRequest, BalancedPort, HealthCheck, LoadBalancerSpec, NetworkObjectKind, Peer, PolicyRule,
    PolicySpec, PortRange, parse_subnet,
};
use berth_model::placement::Selector;

use super::{
    ConvertError, convert_each, convert_optional, each_to_text, each_to_wire, parse_each, parse_field, parse_optional,
    text_or_empty,
};
use crate::v1;

/// The selector for everything. An empty text is more often a mistake, such as a variable that is not set.
const ALL: &str = "*";

fn selector_to_wire(selector: &Selector) -> String {
    if selector.0.is_empty() { ALL.into() } else { selector.to_text() }
}

fn parse_selector(text: &str, field: &str) -> Result<Selector, ConvertError> {
    match text.trim() {
        "" => Err(ConvertError::new(field, "the selector is empty; write * to select all")),
        ALL => Ok(Selector::default()),
        text => parse_field(text, field),
    }
}

pub(super) fn parse_optional_selector(text: &str, field: &str) -> Result<Option<Selector>, ConvertError> {
    (!text.is_empty()).then(|| parse_selector(text, field)).transpose()
}

fn parse_port(number: u32, field: &str) -> Result<u16, ConvertError> {
    let port = u16::try_from(number).ok().filter(|port| *port > 0);
    port.ok_or_else(|| ConvertError::new(field, format!("{number} is not a port from 1 to 65535")))
}

/// Converts the kind in a request.
pub fn network_object_kind_from_wire(kind: i32) -> Result<NetworkObjectKind, ConvertError> {
    match v1::NetworkObjectKind::try_from(kind) {
        Ok(v1::NetworkObjectKind::Policy) => Ok(NetworkObjectKind::Policy),
        Ok(v1::NetworkObjectKind::LoadBalancer) => Ok(NetworkObjectKind::LoadBalancer),
        Ok(v1::NetworkObjectKind::ExternalAddress) => Ok(NetworkObjectKind::ExternalAddress),
        Ok(v1::NetworkObjectKind::SharedAddress) => Ok(NetworkObjectKind::SharedAddress),
        Ok(v1::NetworkObjectKind::AddressPool) => Ok(NetworkObjectKind::AddressPool),
        Ok(v1::NetworkObjectKind::BgpPeer) => Ok(NetworkObjectKind::BgpPeer),
        Ok(v1::NetworkObjectKind::Unspecified) | Err(_) => Err(ConvertError::missing("kind")),
    }
}

impl From<&PortRange> for v1::PortRange {
    fn from(&PortRange { protocol, first, last }: &PortRange) -> Self {
        Self { protocol: protocol.to_string(), first: first.into(), last: last.into() }
    }
}

impl TryFrom<v1::PortRange> for PortRange {
    type Error = ConvertError;

    fn try_from(v1::PortRange { protocol, first, last }: v1::PortRange) -> Result<Self, ConvertError> {
        let (first, last) = (parse_port(first, "first")?, parse_port(if last == 0 { first } else { last }, "last")?);
        if last < first {
            return Err(ConvertError::new("last", format!("{last} is below the first port, {first}")));
        }
        Ok(Self { protocol: parse_field(&protocol, "protocol")?, first, last })
    }
}

impl From<&Peer> for v1::PolicyPeer {
    fn from(peer: &Peer) -> Self {
        match peer {
            Peer::Vms { projects, vms } => {
                let projects = projects.as_ref().map_or_default(selector_to_wire);
                Self { vms: selector_to_wire(vms), projects, ..Self::default() }
            }
            Peer::Subnet { subnet, except } => {
                Self { cidr: subnet.to_string(), except: each_to_text(except), ..Self::default() }
            }
        }
    }
}

impl TryFrom<v1::PolicyPeer> for Peer {
    type Error = ConvertError;

    fn try_from(v1::PolicyPeer { vms, projects, cidr, except }: v1::PolicyPeer) -> Result<Self, ConvertError> {
        if cidr.is_empty() && except.is_empty() {
            let projects = parse_optional_selector(&projects, "projects")?;
            let vms = if vms.is_empty() && projects.is_some() { ALL } else { &vms };
            return Ok(Self::Vms { projects, vms: parse_selector(vms, "vms")? });
        }
        if !(vms.is_empty() && projects.is_empty()) {
            return Err(ConvertError::new("cidr", "a peer has either a subnet or selectors"));
        }
        let subnet = parse_subnet(&cidr).map_err(|problem| ConvertError::new("cidr", problem))?;
        let parse_part = |(index, text): (usize, &String)| match parse_subnet(text) {
            Ok(part) if subnet.contains(&part) => Ok(part),
            Ok(part) => Err(ConvertError::new(format!("except[{index}]"), format!("{part} is not in {subnet}"))),
            Err(problem) => Err(ConvertError::new(format!("except[{index}]"), problem)),
        };
        Ok(Self::Subnet { subnet, except: except.iter().enumerate().map(parse_part).collect::<Result<_, _>>()? })
    }
}

impl From<&PolicyRule> for v1::PolicyRule {
    fn from(PolicyRule { peers, ports }: &PolicyRule) -> Self {
        Self { peers: each_to_wire(peers), ports: each_to_wire(ports) }
    }
}

impl TryFrom<v1::PolicyRule> for PolicyRule {
    type Error = ConvertError;

    fn try_from(v1::PolicyRule { peers, ports }: v1::PolicyRule) -> Result<Self, ConvertError> {
        Ok(Self { peers: convert_each(peers, "peers")?, ports: convert_each(ports, "ports")? })
    }
}

/// `provider` is not stored, because it follows from the network.
impl From<&PolicySpec> for v1::NetworkPolicySpec {
    fn from(PolicySpec { network, vms, ingress, egress }: &PolicySpec) -> Self {
        let [ingress, egress] =
            [ingress, egress].map(|rules| rules.as_ref().map(|rules| v1::PolicyRules { rules: each_to_wire(rules) }));
        Self { network: text_or_empty(network.as_ref()), vms: selector_to_wire(vms), ingress, egress, provider: false }
    }
}

impl TryFrom<v1::NetworkPolicySpec> for PolicySpec {
    type Error = ConvertError;

    fn try_from(wire: v1::NetworkPolicySpec) -> Result<Self, ConvertError> {
        let v1::NetworkPolicySpec { network, vms, ingress, egress, provider: _ } = wire;
        Ok(Self {
            network: parse_optional(&network, "network")?,
            vms: parse_selector(&vms, "vms")?,
            ingress: ingress.map(|wire| convert_each(wire.rules, "ingress")).transpose()?,
            egress: egress.map(|wire| convert_each(wire.rules, "egress")).transpose()?,
        })
    }
}

impl From<&AddressRequest> for v1::AddressRequest {
    fn from(AddressRequest { pool, address, is_ipv6 }: &AddressRequest) -> Self {
        Self { pool: text_or_empty(pool.as_ref()), address: text_or_empty(address.as_ref()), ipv6: *is_ipv6 }
    }
}

impl TryFrom<v1::AddressRequest> for AddressRequest {
    type Error = ConvertError;

    fn try_from(v1::AddressRequest { pool, address, ipv6 }: v1::AddressRequest) -> Result<Self, ConvertError> {
        let address: Option<IpAddr> = parse_optional(&address, "address")?;
        if let Some(address) = address.filter(|address| ipv6 && address.is_ipv4()) {
            return Err(ConvertError::new("address", format!("{address} is not an IPv6 address")));
        }
        Ok(Self { pool: parse_optional(&pool, "pool")?, address, is_ipv6: address.map_or(ipv6, |one| one.is_ipv6()) })
    }
}

impl From<&BalancedPort> for v1::BalancedPort {
    fn from(&BalancedPort { protocol, port, target_port }: &BalancedPort) -> Self {
        Self { protocol: protocol.to_string(), port: port.into(), target_port: target_port.into() }
    }
}

impl TryFrom<v1::BalancedPort> for BalancedPort {
    type Error = ConvertError;

    fn try_from(v1::BalancedPort { protocol, port, target_port }: v1::BalancedPort) -> Result<Self, ConvertError> {
        Ok(Self {
            protocol: parse_field(&protocol, "protocol")?,
            port: parse_port(port, "port")?,
            target_port: parse_port(if target_port == 0 { port } else { target_port }, "target_port")?,
        })
    }
}

impl From<&HealthCheck> for v1::HealthCheck {
    fn from(HealthCheck { port, http_path, is_https }: &HealthCheck) -> Self {
        Self { port: (*port).into(), http_path: text_or_empty(http_path.as_ref()), https: *is_https }
    }
}

impl TryFrom<v1::HealthCheck> for HealthCheck {
    type Error = ConvertError;

    fn try_from(v1::HealthCheck { port, http_path, https }: v1::HealthCheck) -> Result<Self, ConvertError> {
        let is_path = |path: &str| {
            path.starts_with('/') && path.len() <= 1024 && path.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if !(http_path.is_empty() || is_path(&http_path)) {
            let problem = "a path starts with / and has at most 1,024 ASCII characters, without spaces";
            return Err(ConvertError::new("http_path", problem));
        }
        if https && http_path.is_empty() {
            return Err(ConvertError::new("http_path", "a check with HTTPS needs a path, such as /"));
        }
        Ok(Self {
            port: parse_port(port, "port")?,
            http_path: parse_optional(&http_path, "http_path")?,
            is_https: https,
        })
    }
}

impl From<&LoadBalancerSpec> for v1::LoadBalancerSpec {
    fn from(spec: &LoadBalancerSpec) -> Self {
        let LoadBalancerSpec { network, address, ports, vms, endpoints, health_check, preserves_clients, is_internal } =
            spec;
        Self {
            network: network.to_string(),
            address: Some(address.into()),
            ports: each_to_wire(ports),
            vms: vms.as_ref().map_or_default(selector_to_wire),
            endpoints: each_to_text(endpoints),
            health_check: health_check.as_ref().map(Into::into),
            preserves_clients: *preserves_clients,
            internal: *is_internal,
        }
    }
}

impl TryFrom<v1::LoadBalancerSpec> for LoadBalancerSpec {
    type Error = ConvertError;

    fn try_from(wire: v1::LoadBalancerSpec) -> Result<Self, ConvertError> {
        let v1::LoadBalancerSpec { network, address, ports, vms, endpoints, health_check, preserves_clients, internal } =
            wire;
        Ok(Self {
            network: parse_optional(&network, "network")?.unwrap_or_else(Name::default_network),
            address: convert_optional(address, "address")?.unwrap_or_default(),
            ports: convert_each(ports, "ports")?,
            vms: parse_optional_selector(&vms, "vms")?,
            endpoints: parse_each(&endpoints, "endpoints")?,
            health_check: convert_optional(health_check, "health_check")?,
            preserves_clients,
            is_internal: internal,
        })
    }
}

impl From<&AddressPoolSpec> for v1::AddressPoolSpec {
    fn from(AddressPoolSpec { ranges, interface, hosts, projects, uses_bgp }: &AddressPoolSpec) -> Self {
        Self {
            ranges: each_to_text(ranges),
            interface: text_or_empty(interface.as_ref()),
            hosts: hosts.to_text(),
            projects: each_to_text(projects),
            bgp: *uses_bgp,
        }
    }
}

impl TryFrom<v1::AddressPoolSpec> for AddressPoolSpec {
    type Error = ConvertError;

    fn try_from(wire: v1::AddressPoolSpec) -> Result<Self, ConvertError> {
        let v1::AddressPoolSpec { ranges, interface, hosts, projects, bgp } = wire;
        Ok(Self {
            ranges: parse_each(&ranges, "ranges")?,
            interface: parse_optional(&interface, "interface")?,
            hosts: parse_optional_selector(&hosts, "hosts")?.unwrap_or_default(),
            projects: parse_each(&projects, "projects")?,
            uses_bgp: bgp,
        })
    }
}
