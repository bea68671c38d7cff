//! Follows a connection to the address of a load balancer or to an external address, up to the VMs behind it.

use std::net::IpAddr;

use berth_model::host::{Host, Liveness};
use berth_model::network::{
    Direction, LoadBalancerSpec, Network, NetworkObject, NetworkObjectKind, NetworkObjectSpec, Party, Protocol,
};
use berth_model::vm::Vm;
use berth_state::Cluster;

use super::{Finding, address_of, host_of, judge, state_of};
use crate::network::compile::{compile, nic_in};
use crate::network::serving::{Endpoint, is_unhealthy, used_endpoints};

/// The VM that opens the connection.
#[derive(Clone, Copy)]
pub(super) struct Client<'a> {
    pub(super) vm: &'a Vm,
    pub(super) network: &'a Network,
    /// Its address in that network.
    pub(super) address: IpAddr,
}

/// Where the announcing host sends a connection.
struct Forwarding<'a> {
    endpoints: Vec<Endpoint<'a>>,
    port: Option<(Protocol, u16)>,
}

/// An inner address answers only in its own network.
pub(super) fn object_with_address<'a>(view: &'a Cluster, from: &Network, address: IpAddr) -> Option<&'a NetworkObject> {
    view.network_objects.values().map(AsRef::as_ref).find(|object: &&NetworkObject| {
        if from.spec.is_for_guests(address) {
            view.inner_address(object) == Some(address)
        } else {
            object.pool().and(object.assignment.as_ref()).is_some_and(|own| own.address == address)
        }
    })
}

pub(super) fn follow(
    view: &Cluster,
    client: Client<'_>,
    object: &NetworkObject,
    port: Option<(Protocol, u16)>,
) -> Vec<(&'static str, Finding)> {
    let title = format!("{} {}/{}", object.spec.kind().name(), object.meta.project, object.meta.name);
    let announcer = object.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host?));
    let network = object.spec.network().and_then(|name| view.network_by_name(&object.meta.project, name));
    let Some((announcer, network)) = announcer.zip(network) else {
        return vec![("path", Err(format!("no host announces {title}")))];
    };
    let is_own_balancer =
        object.spec.kind() == NetworkObjectKind::LoadBalancer && network.uid() == client.network.uid();
    let source = source_address(view, client, announcer, is_own_balancer);
    let mut path = format!("to {title} on {}", announcer.meta.name);
    if let Some(source) = source {
        path = format!("from {source} {path}");
    }
    if announcer.liveness != Liveness::Alive {
        path = format!("{path}, which is {}", announcer.liveness);
    } else if !object.is_ready() {
        path = format!("{path}; whether the hosts have its rules yet is not checked");
    }
    let mut findings = vec![("path", Ok(path))];
    let forwarding = match &object.spec {
        NetworkObjectSpec::LoadBalancer(spec) => match balance(view, object, spec, port) {
            Ok(forwarding) => {
                findings.push(("balancer", Ok(describe(object, &forwarding))));
                forwarding
            }
            Err(reason) => {
                findings.push(("balancer", Err(reason)));
                return findings;
            }
        },
        NetworkObjectSpec::ExternalAddress(spec) => {
            let endpoint = view.vms.get(&spec.vm).and_then(|vm| {
                let own = nic_in(vm, network.uid())?.address.v4;
                Some((network.spec.address_like(own, client.address), Some(&**vm)))
            });
            Forwarding { endpoints: endpoint.into_iter().collect(), port }
        }
        NetworkObjectSpec::Policy(_)
        | NetworkObjectSpec::SharedAddress(_)
        | NetworkObjectSpec::AddressPool(_)
        | NetworkObjectSpec::BgpPeer(_) => {
            return findings;
        }
    };
    findings.push(("ingress", check_ingress(view, network, client, source, &forwarding)));
    let states = forwarding.endpoints.iter().map(|(address, vm)| match vm {
        Some(vm) => state_of(view, vm),
        None => Err(format!("no VM has {address}")),
    });
    findings.push(("destination", combine(states)));
    findings
}

/// The source that the policies on the announcing host see. None if it is an address of the client's host that the
/// cluster does not know.
fn source_address(view: &Cluster, client: Client<'_>, announcer: &Host, is_own_balancer: bool) -> Option<IpAddr> {
    let host = host_of(view, client.vm)?;
    let is_tunnelled = is_own_balancer && host.inventory.has_release_0_3() && announcer.inventory.has_release_0_3();
    if is_tunnelled || host.uid() == announcer.uid() {
        return Some(client.address);
    }
    let is_clients = |object: &NetworkObject| {
        matches!(&object.spec, NetworkObjectSpec::ExternalAddress(spec)
            if spec.vm == client.vm.uid() && spec.network == client.network.meta.name)
    };
    let external = view.network_objects_of(NetworkObjectKind::ExternalAddress, Some(&client.vm.meta.project));
    let external = external.filter(|object| is_clients(object)).filter_map(|object| object.assignment.as_ref());
    let mut addresses = external.map(|assignment| assignment.address).chain(address_of(host));
    addresses.find(|address| address.is_ipv6() == client.address.is_ipv6())
}

fn balance<'a>(
    view: &'a Cluster,
    object: &'a NetworkObject,
    spec: &LoadBalancerSpec,
    port: Option<(Protocol, u16)>,
) -> Result<Forwarding<'a>, String> {
    let (protocol, port) = port.ok_or("a load balancer does not answer pings")?;
    let balanced = spec.ports.iter().find(|balanced| (balanced.protocol, balanced.port) == (protocol, port));
    let balanced = balanced.ok_or_else(|| format!("it does not balance port {port}/{protocol}"))?;
    Ok(Forwarding { endpoints: used_endpoints(view, object, spec)?, port: Some((protocol, balanced.target_port)) })
}

fn describe(object: &NetworkObject, Forwarding { endpoints, port }: &Forwarding<'_>) -> String {
    let port = port.map_or_default(|(protocol, port)| format!(" at port {port}/{protocol}"));
    let count = if endpoints.len() == 1 { "1 endpoint".to_owned() } else { format!("{} endpoints", endpoints.len()) };
    let is_failing = endpoints.iter().all(|(address, _)| is_unhealthy(object, *address));
    format!("to {count}{port}{}", if is_failing { ", although none passes the health check" } else { "" })
}

fn check_ingress(
    view: &Cluster,
    network: &Network,
    client: Client<'_>,
    source: Option<IpAddr>,
    forwarding: &Forwarding<'_>,
) -> Finding {
    let (rules, groups) = compile(view, network);
    let is_member = source == Some(client.address) && client.network.uid() == network.uid();
    let client_groups = if is_member { groups.of(view, client.vm) } else { Vec::new() };
    // In place of an unknown address, one that only rules for all addresses allow.
    let unspecified = if client.address.is_ipv6() { IpAddr::from([0_u8; 16]) } else { IpAddr::from([0_u8; 4]) };
    let peer = Party { address: source.unwrap_or(unspecified), groups: &client_groups };
    let results = forwarding.endpoints.iter().map(|(address, vm)| {
        let Some(vm) = vm else { return Ok(format!("no policy selects {address}")) };
        let own_groups = groups.of(view, vm);
        let own = Party { address: *address, groups: &own_groups };
        judge(&rules, Direction::Ingress, &vm.meta.name, (own, peer), forwarding.port)
    });
    combine(results).map_err(|reason| match source {
        Some(_) => reason,
        None => {
            format!("{reason}; rules for the address of the client's host are not checked, because it is not known")
        }
    })
}

/// Connections go to the endpoints in turn, so one that drops them is a fault.
fn combine(findings: impl Iterator<Item = Finding>) -> Finding {
    let findings: Vec<_> = findings.collect();
    let (count, dropping) = (findings.len(), findings.iter().filter(|finding| finding.is_err()).count());
    match findings.iter().find(|finding| finding.is_err()).or_else(|| findings.first()) {
        None => Err("it leads to no VM".into()),
        Some(only) if count == 1 => only.clone(),
        Some(Ok(reason)) => Ok(format!("for all {count} endpoints; for the first: {reason}")),
        Some(Err(reason)) => Err(format!("for {dropping} of {count} endpoints; for the first: {reason}")),
    }
}
