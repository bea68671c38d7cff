//! Translates a Service and its EndpointSlices into a load balancer.
//!
//! The `clusterIP` is the inner address, which the load balancer has from its creation on. An outside address is added
//! when a pool has one, so a Service can wait for it, and can change its type.

use std::collections::BTreeSet;
use std::net::IpAddr;

use berth_model::Name;
use berth_model::network::{AddressRequest, BalancedPort, HealthCheck, LoadBalancerSpec, NetworkObject, Protocol};
use serde_json::{Value, json};

use super::network_policy::{port_number, protocol, vm_selector};
use super::unsupported;
use super::vm::SUBNET_ANNOTATION;
use crate::json::{Json as _, shortened};
use crate::status::{Result, Status};

pub(crate) const NETWORK_ANNOTATION: &str = "berth.dev/network";
const POOL_ANNOTATION: &str = "berth.dev/address-pool";
const CHECK_ANNOTATION: &str = "berth.dev/health-check";
/// Label of an EndpointSlice.
pub(crate) const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// The ports that Kubernetes gives to Services of the type `NodePort`.
const NODE_PORTS: std::ops::RangeInclusive<i64> = 30_000..=32_767;
/// What kube-proxy in a guest cluster serves at the `healthCheckNodePort`.
const HEALTH_PATH: &str = "/healthz";
/// Where kube-proxy tells whether it has programmed its node.
const KUBE_PROXY_PORT: u16 = 10256;
/// Hosts accept no longer path of a check.
const MAX_PATH_BYTES: usize = 1024;

#[derive(Debug)]
pub(crate) struct Service {
    /// As it is when it has all its addresses.
    pub(crate) balancer: LoadBalancerSpec,
    pub(crate) warnings: Vec<String>,
}

impl Service {
    /// Whether it asks for an outside address, and the load balancer has none, or another one.
    pub(crate) fn lacks_address(&self, current: Option<&NetworkObject>) -> bool {
        let AddressRequest { pool, address, .. } = &self.balancer.address;
        let assigned = current.and_then(|current| Some((current.pool()?, current.assignment.as_ref()?.address)));
        !self.balancer.is_internal
            && assigned.is_none_or(|(own_pool, own)| {
                pool.as_ref().is_some_and(|pool| pool != own_pool) || address.is_some_and(|address| address != own)
            })
    }

    /// The spec that needs no new address from a pool.
    pub(crate) fn without_new_address(&self, current: Option<&NetworkObject>) -> LoadBalancerSpec {
        let spec = self.balancer.clone();
        match current.and_then(|current| current.spec.address_request()) {
            Some(kept) if !spec.is_internal && !self.lacks_address(current) => {
                LoadBalancerSpec { address: kept.clone(), ..spec }
            }
            _ => {
                let address = AddressRequest { is_ipv6: spec.address.is_ipv6, ..AddressRequest::default() };
                LoadBalancerSpec { address, is_internal: true, preserves_clients: false, ..spec }
            }
        }
    }
}

/// The protocol is a part of what identifies a port, so a server-side apply needs it before it merges.
pub(crate) fn add_protocols(service: &mut Value) {
    for port in ports_mut(service).iter_mut().filter(|port| port["protocol"].is_blank()) {
        port["protocol"] = "TCP".into();
    }
}

fn ports_mut(service: &mut Value) -> &mut [Value] {
    service.pointer_mut("/spec/ports").and_then(Value::as_array_mut).map_or(&mut [], Vec::as_mut_slice)
}

/// Clients replace a Service without what the server has chosen, and expect it to stay. `old` is null for a new one.
pub(crate) fn add_defaults(old: &Value, service: &mut Value) {
    let (old, spec) = (&old["spec"], &mut service["spec"]);
    let family = if spec["loadBalancerIP"].text().contains(':') { "IPv6" } else { "IPv4" };
    for (name, default) in [
        ("type", json!("ClusterIP")),
        ("sessionAffinity", json!("None")),
        ("clusterIP", old["clusterIP"].clone()),
        ("clusterIPs", old["clusterIPs"].clone()),
        ("ipFamilies", old.get("ipFamilies").cloned().unwrap_or_else(|| json!([family]))),
    ] {
        if spec[name].is_blank() {
            spec.set(name, default);
        }
    }
    let needs_node_ports = spec["type"] == "NodePort";
    let loses_node_ports = spec["type"] == "ClusterIP" && !old.is_null() && old["type"] != "ClusterIP";
    let ports = ports_mut(service);
    let numbers = |port: &Value| [port["port"].as_i64(), port["nodePort"].as_i64()];
    let taken: BTreeSet<_> = ports.iter().flat_map(numbers).flatten().collect();
    let earlier: BTreeSet<_> = old["ports"].items().iter().filter_map(|port| port["nodePort"].as_i64()).collect();
    let mut free = NODE_PORTS.filter(|number| !taken.contains(number) && !earlier.contains(number));
    for port in ports {
        if is_unset(&port["targetPort"]) {
            port["targetPort"] = port["port"].clone();
        }
        if loses_node_ports {
            port.remove("nodePort");
        } else if needs_node_ports && is_unset(&port["nodePort"]) {
            let same = old["ports"].items().iter().find(|old| old["name"].text() == port["name"].text());
            let kept = same.and_then(|same| same["nodePort"].as_i64()).filter(|number| !taken.contains(number));
            port.set("nodePort", kept.or_else(|| free.next()));
        }
    }
}

/// Go clients send 0 for a number that they did not set.
fn is_unset(number: &Value) -> bool {
    number.is_blank() || *number == 0
}

/// `service` has its defaults, and `slices` are sorted by name.
pub(crate) fn service(service: &Value, slices: &[Value]) -> Result<Service> {
    let (spec, annotations) = (&service["spec"], &service["metadata"]["annotations"]);
    let mut warnings = check_fixed_settings(spec)?;
    let is_ipv6 = match spec["ipFamilies"].items() {
        [family] if family == "IPv4" || family == "IPv6" => family == "IPv6",
        _ => return Err(unsupported("spec.ipFamilies", &spec["ipFamilies"], "either IPv4 or IPv6")),
    };
    let name_in = |key: &str| {
        let name = annotations[key].as_str().map(str::parse::<Name>).transpose();
        name.map_err(|error| Status::invalid(&format!("metadata.annotations[{key}]"), error))
    };
    let is_internal = spec["type"] == "ClusterIP" && spec["externalIPs"].is_blank();
    let preserves_clients = match spec["externalTrafficPolicy"].text() {
        "" | "Cluster" => false,
        "Local" if is_internal => {
            return Err(Status::invalid("spec.externalTrafficPolicy", "it has no outside address"));
        }
        "Local" => true,
        _ => return Err(unsupported("spec.externalTrafficPolicy", &spec["externalTrafficPolicy"], "Cluster or Local")),
    };
    let address = AddressRequest { pool: name_in(POOL_ANNOTATION)?, address: outside_address(spec, is_ipv6)?, is_ipv6 };
    let slices: Vec<_> = slices.iter().filter(|slice| slice["addressType"] == spec["ipFamilies"][0]).collect();
    let selector = Some(&spec["selector"]).filter(|selector| !selector.is_blank());
    let ports = ports(spec, &slices, &mut warnings)?;
    let health_check = health_check(spec, annotations)?.or_else(|| check_of_nodes(&ports));
    let balancer = LoadBalancerSpec {
        network: name_in(NETWORK_ANNOTATION)?.or(name_in(SUBNET_ANNOTATION)?).unwrap_or_else(Name::default_network),
        address,
        ports,
        vms: selector.map(|labels| vm_selector(&json!({"matchLabels": labels}), "spec.selector")).transpose()?,
        endpoints: endpoints(&slices),
        health_check,
        preserves_clients,
        is_internal,
    };
    Ok(Service { balancer, warnings })
}

/// Settings of which Berth has only one value. Returns warnings.
fn check_fixed_settings(spec: &Value) -> Result<Vec<String>> {
    for (name, supported) in [
        ("type", &["ClusterIP", "NodePort", "LoadBalancer"][..]),
        ("sessionAffinity", &["None"]),
        ("internalTrafficPolicy", &["Cluster"]),
        ("ipFamilyPolicy", &["SingleStack", "PreferDualStack"]),
    ] {
        if !spec[name].is_blank() && !supported.contains(&spec[name].text()) {
            return Err(unsupported(&format!("spec.{name}"), &spec[name], &supported.join(" or ")));
        }
    }
    for (name, reason) in [
        ("loadBalancerSourceRanges", "restrict the clients with a NetworkPolicy"),
        ("loadBalancerClass", "Berth serves all Services itself"),
        ("externalName", "a Service leads only to VMs"),
        ("sessionAffinityConfig", "connections go to the endpoints in turn"),
    ] {
        if !spec[name].is_blank() {
            return Err(Status::invalid(&format!("spec.{name}"), format!("it is not supported; {reason}")));
        }
    }
    if spec["clusterIP"] == "None" {
        let reason = "headless Services are not supported; the VMs of a network find each other by their names";
        return Err(Status::invalid("spec.clusterIP", reason));
    }
    let warnings = [
        (spec["type"] == "NodePort", "the node ports are on the external address of the Service, not on hosts"),
        (spec["ipFamilyPolicy"] == "PreferDualStack", "spec.ipFamilyPolicy has no effect: a Service has one family"),
        (spec["publishNotReadyAddresses"].is_true(), "spec.publishNotReadyAddresses has no effect"),
        (spec["allocateLoadBalancerNodePorts"].is_true(), "spec.allocateLoadBalancerNodePorts has no effect"),
        (!spec["trafficDistribution"].is_blank(), "spec.trafficDistribution has no effect"),
        (
            spec["ports"].items().iter().any(|port| !port["appProtocol"].is_blank()),
            "appProtocol has no effect: connections are passed on as they are",
        ),
    ];
    Ok(warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned()).collect())
}

/// Endpoints with node ports as targets are the nodes of a guest cluster, which run long before they serve these. Others are not
/// checked unless the Service asks for it, as in Kubernetes: SSH servers ban a client that keeps connecting.
fn check_of_nodes(ports: &[BalancedPort]) -> Option<HealthCheck> {
    if !ports.iter().all(|port| NODE_PORTS.contains(&port.target_port.into())) {
        return None;
    }
    Some(match ports.iter().find(|port| port.protocol == Protocol::Tcp) {
        Some(port) => HealthCheck { port: port.target_port, http_path: None, is_https: false },
        None => HealthCheck { port: KUBE_PROXY_PORT, http_path: Some(HEALTH_PATH.into()), is_https: false },
    })
}

/// The check that the Service asks for.
fn health_check(spec: &Value, annotations: &Value) -> Result<Option<HealthCheck>> {
    let (node_port, field) = (&spec["healthCheckNodePort"], format!("metadata.annotations[{CHECK_ANNOTATION}]"));
    match &annotations[CHECK_ANNOTATION] {
        Value::Null if is_unset(node_port) => Ok(None),
        Value::Null => {
            let port = port_number(node_port, "spec.healthCheckNodePort")?;
            Ok(Some(HealthCheck { port, http_path: Some(HEALTH_PATH.into()), is_https: false }))
        }
        _ if !is_unset(node_port) => Err(Status::invalid(&field, "spec.healthCheckNodePort names a check too")),
        text => (parse_check(text.text()).map(Some))
            .ok_or_else(|| unsupported(&field, text, "tcp:PORT, http:PORT/PATH or https:PORT/PATH")),
    }
}

fn parse_check(text: &str) -> Option<HealthCheck> {
    let (scheme, rest) = text.split_once(':')?;
    let (port, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let is_valid = match scheme {
        "tcp" => path.is_empty(),
        "http" | "https" => {
            (1..=MAX_PATH_BYTES).contains(&path.len()) && path.bytes().all(|byte| byte.is_ascii_graphic())
        }
        _ => false,
    };
    let port = port.parse().ok().filter(|port| is_valid && *port > 0)?;
    Some(HealthCheck { port, http_path: (!path.is_empty()).then(|| path.to_owned()), is_https: scheme == "https" })
}

fn outside_address(spec: &Value, is_ipv6: bool) -> Result<Option<IpAddr>> {
    let own = spec["loadBalancerIP"].text();
    let field = if own.is_empty() { "spec.externalIPs" } else { "spec.loadBalancerIP" };
    if !own.is_empty() && spec["type"] != "LoadBalancer" {
        return Err(Status::invalid(field, "it needs the type LoadBalancer"));
    }
    let texts: BTreeSet<_> = spec["externalIPs"].texts().chain((!own.is_empty()).then_some(own)).collect();
    if texts.len() > 1 {
        return Err(Status::invalid("spec.externalIPs", "a Service has at most one outside address"));
    }
    texts.first().map(|text| address(text, is_ipv6, field)).transpose()
}

fn address(text: &str, is_ipv6: bool, field: &str) -> Result<IpAddr> {
    text.parse().ok().filter(|address: &IpAddr| address.is_ipv6() == is_ipv6).ok_or_else(|| {
        Status::invalid(field, format!("{:?} is not an IPv{} address", shortened(text), if is_ipv6 { 6 } else { 4 }))
    })
}

fn ports(spec: &Value, slices: &[&Value], warnings: &mut Vec<String>) -> Result<Vec<BalancedPort>> {
    let (all, max) = (spec["ports"].items(), LoadBalancerSpec::MAX_PORTS);
    if !(1..=max).contains(&all.len()) {
        return Err(Status::invalid("spec.ports", format!("a Service has from 1 to {max} ports")));
    }
    let (mut ports, mut names) = (Vec::new(), BTreeSet::new());
    for (index, port) in all.iter().enumerate() {
        let (field, name) = (|name: &str| format!("spec.ports[{index}].{name}"), port["name"].text());
        if !names.insert(name) {
            return Err(Status::invalid(&field("name"), "each port needs a name of its own"));
        }
        let (protocol, number) =
            (protocol(&port["protocol"], &field("protocol"))?, port_number(&port["port"], &field("port"))?);
        let targets = slice_targets(slices, name, protocol);
        if targets.len() > 1 {
            warnings.push(format!("the EndpointSlices differ in the target of port {number}; the lowest is used"));
        }
        // Only its EndpointSlices can tell what a name stands for.
        let is_named = spec["selector"].is_blank() && port["targetPort"].is_string();
        let own_target = if is_named { number } else { port_number(&port["targetPort"], &field("targetPort"))? };
        let target_port = targets.first().copied().unwrap_or(own_target);
        ports.push(BalancedPort { protocol, port: number, target_port });
        if !is_unset(&port["nodePort"]) && port["nodePort"] != port["port"] {
            if spec["type"] == "ClusterIP" {
                return Err(Status::invalid(&field("nodePort"), "it needs the type NodePort or LoadBalancer"));
            }
            let port = port_number(&port["nodePort"], &field("nodePort"))?;
            ports.push(BalancedPort { protocol, port, target_port });
        }
    }
    Ok(ports)
}

fn slice_targets(slices: &[&Value], name: &str, wanted: Protocol) -> BTreeSet<u16> {
    let ports = slices.iter().flat_map(|slice| slice["ports"].items());
    let same = ports.filter(|port| port["name"].text() == name && protocol(&port["protocol"], "") == Ok(wanted));
    same.filter_map(|port| port_number(&port["port"], "").ok()).collect()
}

/// As with kube-proxy, endpoints that are shutting down are used only when no other is ready.
fn endpoints(slices: &[&Value]) -> Vec<IpAddr> {
    let those = |is_wanted: fn(&Value) -> bool| -> BTreeSet<IpAddr> {
        let all = slices.iter().flat_map(|slice| slice["endpoints"].items());
        let wanted = all.filter(|endpoint| is_wanted(&endpoint["conditions"]));
        wanted.filter_map(|endpoint| endpoint["addresses"][0].text().parse().ok()).collect()
    };
    let mut used = those(|conditions| conditions["ready"] != false);
    if used.is_empty() {
        used = those(|conditions| conditions["serving"] != false && conditions["terminating"].is_true());
    }
    used.into_iter().collect()
}

/// Checks what does not depend on its Service, which may come later.
pub(crate) fn check_slice(slice: &Value) -> Result<()> {
    let kind = &slice["addressType"];
    if kind != "IPv4" && kind != "IPv6" {
        return Err(unsupported("addressType", kind, "IPv4 or IPv6"));
    }
    for (list, max) in [("endpoints", LoadBalancerSpec::MAX_FIXED_ENDPOINTS), ("ports", LoadBalancerSpec::MAX_PORTS)] {
        if slice[list].items().len() > max {
            return Err(Status::invalid(list, format!("there can be at most {max}")));
        }
    }
    for (index, endpoint) in slice["endpoints"].items().iter().enumerate() {
        address(endpoint["addresses"][0].text(), kind == "IPv6", &format!("endpoints[{index}].addresses"))?;
    }
    for (index, port) in slice["ports"].items().iter().enumerate() {
        protocol(&port["protocol"], &format!("ports[{index}].protocol"))?;
        port_number(&port["port"], &format!("ports[{index}].port"))?;
    }
    Ok(())
}
