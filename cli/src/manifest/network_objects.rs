//! Manifests of policies, load balancers, external addresses and address pools.

use std::net::IpAddr;

use berth_model::{Name, network};
use berth_proto::convert::text_or_empty;
use berth_proto::{ConvertError, v1};
use serde::{Deserialize, Deserializer, de};

use super::{Ignored, Metadata, manifests};
use crate::policy_rule::default_check_port;

manifests! {
    /// Addresses for load balancers and external addresses.
    AddressPoolManifest {
        spec: AddressPoolSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// A router to which hosts announce addresses.
    BgpPeerManifest {
        spec: BgpPeerSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// Restricts the connections of VMs.
    NetworkPolicyManifest {
        spec: NetworkPolicySpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// Spreads the connections to one address over VMs.
    LoadBalancerManifest {
        spec: LoadBalancerSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
    /// An external address of one VM.
    ExternalAddressManifest {
        spec: ExternalAddressSpec,
        #[serde(rename = "status")]
        _status: Ignored,
    }
}

/// The spec in a manifest of one of these kinds.
pub(crate) trait NetworkObjectSpec {
    type Wire;

    /// The spec in the form in which the cluster would show it. `current` is that of the existing object.
    fn into_wire(self, current: Option<&Self::Wire>) -> Result<Self::Wire, ConvertError>;
}

/// Checks a spec as the cluster does, and fills in the same defaults.
fn normalise<Model, Wire>(wire: Wire) -> Result<Wire, ConvertError>
where
    Model: TryFrom<Wire, Error = ConvertError>,
    Wire: for<'a> From<&'a Model>,
{
    Model::try_from(wire).map(|model| Wire::from(&model))
}

/// For fields whose absence allows more: a key without a value is rather an unset variable of a template.
fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>, Field: From<T>>(from: D) -> Result<Field, D::Error> {
    let missing = || de::Error::custom("this field has no value; write one, or remove the field");
    Option::<T>::deserialize(from)?.map(Field::from).ok_or_else(missing)
}

/// The same for a list and its items.
fn list_without_null<'de, D, T, Field>(from: D) -> Result<Field, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
    Field: From<Vec<T>>,
{
    let items: Option<Vec<T>> = not_null::<_, Vec<Option<T>>, Vec<_>>(from)?.into_iter().collect();
    items.map(Field::from).ok_or_else(|| de::Error::custom("an item of this list has no value"))
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct BgpPeerSpec {
    address: String,
    asn: u32,
    local_asn: u32,
    #[serde(default)]
    hosts: String,
    #[serde(default)]
    password_secret: String,
    #[serde(default)]
    bfd: bool,
}

impl NetworkObjectSpec for BgpPeerSpec {
    type Wire = v1::BgpPeerSpec;

    fn into_wire(self, _: Option<&Self::Wire>) -> Result<Self::Wire, ConvertError> {
        let Self { address, asn, local_asn, hosts, password_secret, bfd } = self;
        normalise::<network::BgpPeerSpec, _>(v1::BgpPeerSpec { address, asn, local_asn, hosts, password_secret, bfd })
    }
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddressPoolSpec {
    ranges: Vec<String>,
    #[serde(default)]
    interface: String,
    #[serde(default)]
    hosts: String,
    #[serde(default, deserialize_with = "list_without_null::<_, String, _>")]
    projects: Vec<String>,
    #[serde(default)]
    bgp: bool,
}

impl NetworkObjectSpec for AddressPoolSpec {
    type Wire = v1::AddressPoolSpec;

    fn into_wire(self, _: Option<&Self::Wire>) -> Result<Self::Wire, ConvertError> {
        let Self { ranges, interface, hosts, projects, bgp } = self;
        normalise::<network::AddressPoolSpec, _>(v1::AddressPoolSpec { ranges, interface, hosts, projects, bgp })
    }
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct NetworkPolicySpec {
    #[serde(default)]
    provider: bool,
    #[serde(default)]
    network: String,
    vms: String,
    #[serde(default, deserialize_with = "list_without_null::<_, Rule, _>")]
    ingress: Option<Vec<Rule>>,
    #[serde(default, deserialize_with = "list_without_null::<_, Rule, _>")]
    egress: Option<Vec<Rule>>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct Rule {
    #[serde(default, deserialize_with = "list_without_null::<_, Peer, _>")]
    peers: Vec<Peer>,
    #[serde(default, deserialize_with = "list_without_null::<_, PortRange, _>")]
    ports: Vec<PortRange>,
}

#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, default)]
struct Peer {
    vms: String,
    projects: String,
    cidr: String,
    #[serde(deserialize_with = "list_without_null::<_, String, _>")]
    except: Vec<String>,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct PortRange {
    #[serde(default)]
    protocol: String,
    #[serde(alias = "port")]
    first: u32,
    #[serde(default)]
    last: u32,
}

impl From<Rule> for v1::PolicyRule {
    fn from(Rule { peers, ports }: Rule) -> Self {
        let peer = |Peer { vms, projects, cidr, except }| v1::PolicyPeer { vms, projects, cidr, except };
        let range = |PortRange { protocol, first, last }| v1::PortRange { protocol, first, last };
        Self { peers: peers.into_iter().map(peer).collect(), ports: ports.into_iter().map(range).collect() }
    }
}

impl NetworkObjectSpec for NetworkPolicySpec {
    type Wire = v1::NetworkPolicySpec;

    fn into_wire(self, _: Option<&Self::Wire>) -> Result<Self::Wire, ConvertError> {
        let Self { provider, network, vms, ingress, egress } = self;
        let [ingress, egress] = [ingress, egress]
            .map(|rules| rules.map(|rules| v1::PolicyRules { rules: rules.into_iter().map(Into::into).collect() }));
        let spec =
            normalise::<network::PolicySpec, _>(v1::NetworkPolicySpec { network, vms, ingress, egress, provider })?;
        Ok(v1::NetworkPolicySpec { provider, ..spec })
    }
}

#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, default)]
struct AddressRequest {
    pool: Option<Name>,
    address: Option<IpAddr>,
    ipv6: bool,
}

/// The network and the address of an existing object cannot be changed, so a manifest need not repeat them.
fn network_and_address(
    (network, address): (Option<Name>, Option<AddressRequest>),
    current: Option<(&String, &Option<v1::AddressRequest>)>,
) -> Result<(String, Option<v1::AddressRequest>), ConvertError> {
    let (current_network, current_address) = current.unzip();
    let address = address.map(|AddressRequest { pool, address, ipv6 }| v1::AddressRequest {
        pool: text_or_empty(pool),
        address: text_or_empty(address),
        ipv6,
    });
    let address = address.or_else(|| current_address?.clone()).unwrap_or_default();
    let address = normalise::<network::AddressRequest, _>(address).map_err(|error| error.within_field("address"))?;
    let network = network.map(|name| name.to_string()).or_else(|| current_network.cloned());
    Ok((network.unwrap_or_default(), Some(address)))
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct LoadBalancerSpec {
    network: Option<Name>,
    address: Option<AddressRequest>,
    ports: Vec<BalancedPort>,
    #[serde(default)]
    vms: String,
    #[serde(default)]
    endpoints: Vec<String>,
    health_check: Option<HealthCheck>,
    #[serde(default)]
    preserves_clients: bool,
    #[serde(default)]
    internal: bool,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct BalancedPort {
    #[serde(default)]
    protocol: String,
    port: u32,
    #[serde(default)]
    target_port: u32,
}

#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
struct HealthCheck {
    port: Option<u32>,
    http_path: String,
    https: bool,
    disabled: bool,
}

impl NetworkObjectSpec for LoadBalancerSpec {
    type Wire = v1::LoadBalancerSpec;

    fn into_wire(self, current: Option<&Self::Wire>) -> Result<Self::Wire, ConvertError> {
        let Self { network, address, ports, vms, endpoints, health_check, preserves_clients, internal } = self;
        let (network, address) =
            network_and_address((network, address), current.map(|current| (&current.network, &current.address)))?;
        let port = |BalancedPort { protocol, port, target_port }| v1::BalancedPort { protocol, port, target_port };
        let ports = ports.into_iter().map(port).collect();
        let mut spec = normalise::<network::LoadBalancerSpec, _>(v1::LoadBalancerSpec {
            network,
            address,
            ports,
            vms,
            endpoints,
            health_check: None,
            preserves_clients,
            internal,
        })?;
        let is_requested = health_check.is_some();
        let HealthCheck { port, http_path, https, disabled } = health_check.unwrap_or_default();
        spec.health_check = match port.or_else(|| default_check_port(&spec)) {
            _ if disabled => None,
            Some(port) => Some(v1::HealthCheck { port, http_path, https }),
            None if is_requested => return Err(ConvertError::missing("health_check.port")),
            None => None,
        };
        normalise::<network::LoadBalancerSpec, _>(spec)
    }
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExternalAddressSpec {
    vm: Name,
    network: Option<Name>,
    address: Option<AddressRequest>,
}

impl NetworkObjectSpec for ExternalAddressSpec {
    type Wire = v1::ExternalAddressSpec;

    fn into_wire(self, current: Option<&Self::Wire>) -> Result<Self::Wire, ConvertError> {
        let current = current.map(|current| (&current.network, &current.address));
        let (network, address) = network_and_address((self.network, self.address), current)?;
        Ok(v1::ExternalAddressSpec { network, address, vm: self.vm.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use super::super::{Object, parse};
    use super::*;

    fn object(kind: &str, spec: &str) -> Result<Object, String> {
        let text = format!("apiVersion: berth/v1\nkind: {kind}\nmetadata: {{ name: a }}\nspec:\n{spec}\n");
        parse("a.yaml", &text).map(|mut objects| objects.remove(0)).map_err(|failure| failure.to_string())
    }

    fn policy(spec: &str) -> Result<v1::NetworkPolicySpec, String> {
        let Object::NetworkPolicy(manifest) = object("NetworkPolicy", spec)? else { panic!("another kind") };
        manifest.spec.into_wire(None).map_err(|error| error.to_string())
    }

    fn balancer(spec: &str, current: Option<&v1::LoadBalancerSpec>) -> Result<v1::LoadBalancerSpec, String> {
        let Object::LoadBalancer(manifest) = object("LoadBalancer", spec)? else { panic!("another kind") };
        manifest.spec.into_wire(current).map_err(|error| error.to_string())
    }

    #[test]
    fn missing_direction_is_open_and_empty_one_is_closed() {
        let spec = policy("  vms: app=db\n  egress: []").unwrap();
        assert_eq!((spec.ingress, spec.egress), (None, Some(v1::PolicyRules::default())));
        let spec =
            policy("  vms: '*'\n  ingress: [{ peers: [{ vms: app = web }], ports: [{ port: 53, protocol: UDP }] }]");
        let rule = "vms:app=web port:53/udp".parse::<crate::policy_rule::RuleArg>().unwrap();
        assert_eq!(spec.unwrap().ingress.unwrap().rules, [rule.0.unwrap()]);
    }

    #[test]
    fn policy_with_a_key_without_value_is_rejected() {
        for rules in [
            "",
            " ~",
            "\n  -",
            "\n  - peers:",
            "\n  - ports:",
            "\n  - peers: [{}]",
            "\n  - peers: [{ vms: '' }]",
            "\n  - peers: [{ projects: a=b, vms: }]",
            "\n  - peers: [{ cidr: 10.0.0.0/8, except: }]",
        ] {
            let result = policy(&format!("  vms: app=db\n  egress: []\n  ingress:{rules}"));
            assert!(result.is_err(), "{rules:?} gives {result:?}");
        }
    }

    #[test]
    fn wrong_value_is_rejected_with_its_field() {
        let problem = |rule: &str| policy(&format!("  vms: app=db\n  ingress: [{{}}, {rule}]")).unwrap_err();
        assert_snapshot!(problem("{ ports: [{ port: 70000 }] }"), @"ingress[1].ports[0].first: 70000 is not a port from 1 to 65535");
        assert!(problem("{ peers: [{ cidr: 10.0.0.1/8 }] }").starts_with("ingress[1].peers[0].cidr: "));
        assert!(problem("{ peers: }").starts_with("a.yaml:6:"));
    }

    #[test]
    fn balancer_checks_its_first_tcp_port_by_default() {
        let check = |rest: &str| {
            let check = balancer(&format!("  vms: app=web\n  {rest}"), None)?.health_check;
            Ok::<_, String>(check.map_or_default(|check| format!("{}{}", check.port, check.http_path)))
        };
        let (udp, both) =
            ("ports: [{ port: 53, protocol: udp }]", "ports: [{ port: 53, protocol: udp }, { port: 80 }]");
        assert_eq!(check(both).unwrap(), "80");
        assert_eq!(check(&format!("{both}\n  healthCheck: {{ httpPath: /up }}")).unwrap(), "80/up");
        assert_eq!(check(&format!("{both}\n  healthCheck: {{ disabled: true }}")).unwrap(), "");
        assert!(check(&format!("{both}\n  healthCheck: {{ https: true }}")).unwrap_err().contains("needs a path"));
        assert_eq!(check(udp).unwrap(), "");
        assert_eq!(check(&format!("{udp}\n  healthCheck: {{ port: 8080 }}")).unwrap(), "8080");
        assert!(check(&format!("{udp}\n  healthCheck: {{ httpPath: /up }}")).unwrap_err().contains("port"));
    }

    #[test]
    fn existing_balancer_keeps_its_network_and_address() {
        let short = "  vms: app=web\n  ports: [{ port: 80 }]";
        let current = balancer(&format!("{short}\n  network: lan\n  address: {{ address: '2001:DB8::1' }}"), None);
        let current = current.unwrap();
        assert_eq!(
            current.address.as_ref().map(|requested| (&*requested.address, requested.ipv6)),
            Some(("2001:db8::1", true))
        );
        assert_eq!(balancer(short, Some(&current)).unwrap(), current);
        assert_eq!(balancer(short, None).unwrap().network, "default");
    }
}
