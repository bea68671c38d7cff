//! Admission of policies, load balancers, further addresses and address pools. Apply checks what depends on other objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use berth_model::kube::KubeKind;
use berth_model::network::{
    AddressPoolSpec, AddressRequest, BgpPeerSpec, ExternalAddressSpec, LoadBalancerSpec, MacAddress, NetworkObject,
    NetworkObjectKind, NetworkObjectSpec, Peer, PolicySpec, reserved_range_reason,
};
use berth_model::{Meta, Name, Uid};
use berth_state::network_objects::NetworkCommand;
use berth_state::{Body, Cluster};

use super::fields::{check_labels, parse_name, parse_project};
use super::find::{Target, find_vm};
use super::rules::check_selector;
use crate::error::{Error, ErrorKind};

/// A spec as a client sends it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NetworkObjectRequest {
    Policy(PolicySpec),
    /// Released clients expect that the other is refused for a provider network.
    ProviderPolicy(PolicySpec),
    LoadBalancer(LoadBalancerSpec),
    /// Without a network, it is that of the VM's first NIC.
    ExternalAddress {
        vm: String,
        network: Option<Name>,
        address: AddressRequest,
    },
    AddressPool(AddressPoolSpec),
    BgpPeer(BgpPeerSpec),
}

impl NetworkObjectRequest {
    pub const fn kind(&self) -> NetworkObjectKind {
        match self {
            Self::Policy(_) | Self::ProviderPolicy(_) => NetworkObjectKind::Policy,
            Self::LoadBalancer(_) => NetworkObjectKind::LoadBalancer,
            Self::ExternalAddress { .. } => NetworkObjectKind::ExternalAddress,
            Self::AddressPool(_) => NetworkObjectKind::AddressPool,
            Self::BgpPeer(_) => NetworkObjectKind::BgpPeer,
        }
    }
}

pub(super) fn invalid(field: &str, problem: impl std::fmt::Display) -> Error {
    Error::invalid("BE-1043", format!("{field}: {problem}"))
}

fn check_count(field: &str, count: usize, max: usize) -> Result<(), Error> {
    if count > max { Err(invalid(field, format!("{count} are given, at most {max} are allowed"))) } else { Ok(()) }
}

fn parse_key(kind: NetworkObjectKind, target: &Target) -> Result<(Name, Name), Error> {
    let project = parse_project(if kind.is_in_project() { &target.project } else { "" })?;
    Ok((project, parse_name("name", &target.name)?))
}

/// Finds an object by name and checks the UID that the client expects.
pub fn missing_network_object(kind: NetworkObjectKind, project: &Name, name: &Name) -> Error {
    let place = if kind.is_in_project() { format!(" in project {project:?}") } else { String::new() };
    Error::new(ErrorKind::NotFound, "BE-2002", format!("there is no {} {name:?}{place}", kind.name()))
}

pub fn find_network_object<'a>(
    view: &'a Cluster,
    kind: NetworkObjectKind,
    target: &Target,
) -> Result<&'a Arc<NetworkObject>, Error> {
    let (project, name) = parse_key(kind, target)?;
    let object =
        view.network_object(kind, &project, &name).ok_or_else(|| missing_network_object(kind, &project, &name))?;
    target.check_uid(kind.name(), &object.meta)?;
    Ok(object)
}

pub fn create_network_object(
    view: &Cluster,
    target: &Target,
    labels: &BTreeMap<String, String>,
    request: &NetworkObjectRequest,
    random: u128,
) -> Result<Body, Error> {
    let (project, name) = parse_key(request.kind(), target)?;
    check_labels("labels", labels, 63)?;
    let spec = to_spec(view, &project, request)?;
    Ok(NetworkCommand::Create { uid: Uid::from_bits(random), project, name, labels: labels.clone(), spec }.into())
}

pub fn update_network_object(view: &Cluster, target: &Target, request: &NetworkObjectRequest) -> Result<Body, Error> {
    let current = find_network_object(view, request.kind(), target)?;
    let Meta { uid, project, name, .. } = current.meta.clone();
    for (kind, title) in [(KubeKind::Service, "Service"), (KubeKind::NetworkPolicy, "NetworkPolicy")] {
        if view.kube.find(kind, &project, name.as_str()).is_some_and(|stored| stored.meta.uid == uid) {
            let problem = format!("it follows the {title} {name:?} of the Kubernetes API; change that instead");
            return Err(invalid("name", problem));
        }
    }
    let spec = to_spec(view, &project, request)?;
    // A client that does not know this setting would open an internal load balancer to the outside.
    if current.spec.address_request().is_some() != spec.address_request().is_some() {
        return Err(invalid("internal", "it cannot be changed"));
    }
    Ok(NetworkCommand::Update { uid, project, name, spec, expect: target.precondition() }.into())
}

pub fn delete_network_object(view: &Cluster, kind: NetworkObjectKind, target: &Target) -> Result<Body, Error> {
    let object = find_network_object(view, kind, target)?;
    Ok(NetworkCommand::Delete { key: object.key(), uid: object.meta.uid, expect: target.precondition() }.into())
}

/// Whether a NIC may use a further address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AllowAddress {
    /// None: the first NIC whose subnet contains the address.
    pub mac: Option<MacAddress>,
    pub address: IpAddr,
    pub is_allowed: bool,
}

pub fn allow_address(view: &Cluster, target: &Target, request: AllowAddress, random: u128) -> Result<Body, Error> {
    let (vm, AllowAddress { mac, address, is_allowed }) = (find_vm(view, target)?, request);
    let fits = |network| view.networks.get(network).is_some_and(|network| network.spec.is_for_guests(address));
    let mac = mac.or_else(|| vm.nics.iter().find(|nic| fits(&nic.network)).map(|nic| nic.address.mac));
    let mac = mac.ok_or_else(|| {
        invalid("address", format!("{address} is no address for guests in a network of VM {:?}", vm.meta.name))
    })?;
    Ok(Body::from(if is_allowed {
        NetworkCommand::AllowAddress { uid: Uid::from_bits(random), vm: vm.uid(), mac, address }
    } else {
        NetworkCommand::DisallowAddress { project: vm.meta.project.clone(), vm: vm.uid(), mac, address }
    }))
}

fn to_spec(view: &Cluster, project: &Name, request: &NetworkObjectRequest) -> Result<NetworkObjectSpec, Error> {
    Ok(match request.clone() {
        NetworkObjectRequest::Policy(spec) | NetworkObjectRequest::ProviderPolicy(spec) => {
            check_policy(&spec)?;
            check_policy_network(view, project, &spec, matches!(request, NetworkObjectRequest::ProviderPolicy(_)))?;
            NetworkObjectSpec::Policy(spec)
        }
        NetworkObjectRequest::LoadBalancer(spec) => {
            check_balancer(&spec)?;
            if spec.vms.is_none() && spec.endpoints.is_empty() {
                return Err(invalid("vms", "the selector is empty, and there are no fixed endpoints"));
            }
            NetworkObjectSpec::LoadBalancer(spec)
        }
        NetworkObjectRequest::AddressPool(spec) => check_pool(&spec).map(|()| NetworkObjectSpec::AddressPool(spec))?,
        NetworkObjectRequest::BgpPeer(spec) => check_peer(view, &spec).map(|()| NetworkObjectSpec::BgpPeer(spec))?,
        NetworkObjectRequest::ExternalAddress { vm, network, address } => {
            let vm = find_vm(view, &Target::named(project.as_str(), &vm))?;
            let network = network.or_else(|| vm.spec.nics.first().map(|nic| nic.network.clone()));
            let network = network.ok_or_else(|| invalid("vm", format!("{:?} has no NIC", vm.meta.name)))?;
            NetworkObjectSpec::ExternalAddress(ExternalAddressSpec { network, address, vm: vm.uid() })
        }
    })
}

pub fn check_policy(spec: &PolicySpec) -> Result<(), Error> {
    if spec.ingress.is_none() && spec.egress.is_none() {
        return Err(invalid("ingress", "a policy must restrict ingress, egress or both"));
    }
    check_selector("vms", &spec.vms)?;
    let mut terms = 0;
    for (direction, rules) in [("ingress", &spec.ingress), ("egress", &spec.egress)] {
        for (index, rule) in rules.iter().flatten().enumerate() {
            terms += 1 + rule.peers.len() + rule.ports.len();
            for (position, peer) in rule.peers.iter().enumerate() {
                let field = format!("{direction}[{index}].peers[{position}]");
                match peer {
                    Peer::Subnet { except, .. } => terms += except.len(),
                    Peer::Vms { projects, vms } => {
                        projects
                            .iter()
                            .try_for_each(|projects| check_selector(&format!("{field}.projects"), projects))?;
                        check_selector(&format!("{field}.vms"), vms)?;
                    }
                }
            }
        }
    }
    check_count("rules, peers and ports", terms, PolicySpec::MAX_TERMS)
}

/// Accepts one without endpoints, because a Service gets its endpoints later.
pub fn check_balancer(spec: &LoadBalancerSpec) -> Result<(), Error> {
    check_count("ports", spec.ports.len(), LoadBalancerSpec::MAX_PORTS)?;
    check_count("endpoints", spec.endpoints.len(), LoadBalancerSpec::MAX_FIXED_ENDPOINTS)?;
    if spec.ports.is_empty() {
        return Err(invalid("ports", "a load balancer needs at least one"));
    }
    let mut seen = BTreeSet::new();
    if let Some(twice) = spec.ports.iter().find(|port| !seen.insert((port.protocol, port.port))) {
        return Err(invalid("ports", format!("{}/{} is given twice", twice.port, twice.protocol)));
    }
    if let Some(index) = spec.endpoints.iter().position(|endpoint| endpoint.is_ipv6() != spec.address.is_ipv6) {
        let (endpoint, version) = (spec.endpoints[index], if spec.address.is_ipv6 { 6 } else { 4 });
        let problem = format!("{endpoint} is not an IPv{version} address, as that of the load balancer is");
        return Err(invalid(&format!("endpoints[{index}]"), problem));
    }
    if spec.is_internal && (spec.address.pool.is_some() || spec.address.address.is_some() || spec.preserves_clients) {
        return Err(invalid("internal", "without an outside address, there is no pool, address or client to preserve"));
    }
    spec.vms.iter().try_for_each(|vms| check_selector("vms", vms))
}

fn check_policy_network(view: &Cluster, project: &Name, spec: &PolicySpec, is_for_provider: bool) -> Result<(), Error> {
    let Some(name) = &spec.network else {
        return if is_for_provider { Err(invalid("network", "name the provider network")) } else { Ok(()) };
    };
    if is_for_provider && let Some(host) = view.hosts_before_release_0_4().next() {
        return Err(invalid("provider", format!("host {} would ignore it; upgrade berth-hostd there", host.meta.name)));
    }
    match view.network_by_name(project, name).map(|network| network.spec.provider()) {
        Some(Some(_)) if !is_for_provider => {
            Err(invalid("network", format!("{name:?} is a provider network, where policies work differently"))
                .hint("add --provider, or in a manifest 'provider: true'"))
        }
        Some(None) if is_for_provider => Err(invalid("network", format!("{name:?} is not a provider network"))),
        _ => Ok(()),
    }
}

fn check_peer(view: &Cluster, spec: &BgpPeerSpec) -> Result<(), Error> {
    let address = spec.session.address;
    if let Some(reason) = reserved_range_reason(address.into()) {
        return Err(invalid("address", format!("{address} cannot be used: {reason}")));
    }
    if let Some(secret) = &spec.password {
        super::find_secret(view, &Target::named(secret.project.as_str(), secret.name.as_str()))?;
    }
    check_selector("hosts", &spec.hosts)
}

fn check_pool(spec: &AddressPoolSpec) -> Result<(), Error> {
    if spec.uses_bgp && spec.interface.is_some() {
        return Err(invalid("interface", "with BGP, addresses are announced on no interface"));
    }
    check_count("ranges", spec.ranges.len(), AddressPoolSpec::MAX_ITEMS)?;
    check_count("projects", spec.projects.len(), AddressPoolSpec::MAX_ITEMS)?;
    if spec.ranges.is_empty() {
        return Err(invalid("ranges", "a pool needs at least one"));
    }
    for (index, range) in spec.ranges.iter().enumerate() {
        if let Some(other) = spec.ranges[..index].iter().find(|other| other.overlaps(*range)) {
            return Err(invalid(&format!("ranges[{index}]"), format!("{range} overlaps {other}")));
        }
    }
    check_selector("hosts", &spec.hosts)
}
