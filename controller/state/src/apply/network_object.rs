//! Commands about policies, load balancers, further addresses and address pools.

use std::net::{IpAddr, Ipv4Addr};

use berth_model::network::{
    AddressAssignment, AddressPoolSpec, AddressRange, AddressRequest, LoadBalancerSpec, MacAddress, Network,
    NetworkObject, NetworkObjectKey, NetworkObjectKind, NetworkObjectSpec, ObservedRules, PolicySpec,
    SharedAddressSpec, reserved_range_reason,
};
use berth_model::{Epoch, HostUid, Meta, Name, Timestamp, Uid, VmUid};
use ipnet::IpNet;

use super::{check_revision, network, vm};
use crate::network_objects::NetworkCommand;
use crate::policy_use::policy_of;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

/// Each is a set of addresses on every host of the project's networks.
const MAX_POLICY_SELECTORS: usize = 1000;
/// Each is a rule or an element of one.
const MAX_POLICY_PAIRS: usize = 10_000;

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    command: &NetworkCommand,
) -> Result<Outcome, Rejection> {
    let (key, object) = match command {
        NetworkCommand::Create { uid, project, name, labels, spec } => {
            let meta = Meta { labels: labels.clone(), ..Meta::new(project.clone(), name.clone(), *uid, at) };
            // The first VM of a guest cluster needs the address of its load balancer for its certificate.
            if spec.kind() == NetworkObjectKind::LoadBalancer
                && spec.network() == Some(&Name::default_network())
                && cluster.network_by_name(project, &Name::default_network()).is_none()
            {
                let (mut trial, default) = (cluster.clone(), network::new_default_network(cluster, project));
                network::create(&mut trial, &mut Vec::new(), at, &default)?;
                create(&trial, meta.clone(), spec.clone())?;
                network::create(cluster, changes, at, &default)?;
            }
            keyed(create(cluster, meta, spec.clone())?)
        }
        NetworkCommand::Update { uid, project, name, spec, expect } => {
            let key = NetworkObjectKey { kind: spec.kind(), project: project.clone(), name: name.clone() };
            keyed(update(cluster, find(cluster, &key, *uid, *expect)?, spec.clone())?)
        }
        NetworkCommand::Delete { key, uid, expect } => {
            find(cluster, key, *uid, *expect)?;
            if key.kind == NetworkObjectKind::AddressPool {
                check_pool_keeps_addresses(cluster, &key.name, None)?;
            }
            (key.clone(), None)
        }
        NetworkCommand::AllowAddress { uid, vm, mac, address } => {
            keyed(allow_address(cluster, (*uid, at), (*vm, *mac), *address)?)
        }
        NetworkCommand::DisallowAddress { project, vm, mac, address } => {
            let key = shared_address_key(project, *address);
            let object = cluster.network_objects.get(&key).and_then(|object| without_nic(object, (*vm, *mac)));
            (key, object)
        }
        NetworkCommand::Announce { key, host } => {
            (key.clone(), cluster.network_objects.get(key).map(|object| announced_by(cluster, object, *host)))
        }
        NetworkCommand::Observe { key, uid, observed } => {
            let object = find(cluster, key, *uid, Precondition::default())?;
            keyed(NetworkObject { observed: observed.clone(), ..object.clone() })
        }
    };
    if cluster.network_objects.get(&key).map(AsRef::as_ref) != object.as_ref() {
        cluster.set_network_object(changes, &key, object);
    }
    Ok(Outcome::Done)
}

/// Removes the objects of a project whose networks are about to be removed.
pub(super) fn forget_project(cluster: &mut Cluster, changes: &mut Vec<Change>, project: &Name) {
    for key in cluster.network_objects_in(project).map(|object| object.key()).collect::<Vec<_>>() {
        cluster.set_network_object(changes, &key, None);
    }
}

fn keyed(object: NetworkObject) -> (NetworkObjectKey, Option<NetworkObject>) {
    (object.key(), Some(object))
}

pub(super) fn refused(field: impl Into<String>, reason: impl Into<String>) -> Rejection {
    Rejection::NetworkRefused { field: field.into(), reason: reason.into() }
}

fn find<'a>(
    cluster: &'a Cluster,
    key: &NetworkObjectKey,
    uid: Uid,
    expect: Precondition,
) -> Result<&'a NetworkObject, Rejection> {
    let missing = || Rejection::NotFound { kind: key.kind.name().into(), name: key.name.to_string() };
    let object = cluster.network_objects.get(key).filter(|object| object.meta.uid == uid).ok_or_else(missing)?;
    check_revision(key.kind.name(), &key.name, object.meta.revision, expect)?;
    Ok(object)
}

fn find_overlay<'a>(cluster: &'a Cluster, project: &Name, name: &Name) -> Result<&'a Network, Rejection> {
    match cluster.network_by_name(project, name) {
        Some(network) if network.spec.is_overlay() => Ok(network),
        Some(_) => {
            Err(refused("network", format!("{name:?} is a provider network, whose traffic Berth does not route")))
        }
        None => Err(Rejection::NotFound { kind: "network".into(), name: format!("{project}/{name}") }),
    }
}

fn create(cluster: &Cluster, meta: Meta, spec: NetworkObjectSpec) -> Result<NetworkObject, Rejection> {
    let (kind, project) = (spec.kind(), &meta.project);
    if kind.is_in_project() && !cluster.projects.contains_key(project) {
        return Err(Rejection::ProjectNotFound { name: project.clone() });
    }
    if cluster.network_object(kind, project, &meta.name).is_some() {
        return Err(Rejection::NameTaken { kind: kind.name().into(), name: meta.name.to_string() });
    }
    let policies = cluster.policy_use.get(project).filter(|_| kind == NetworkObjectKind::Policy);
    let present =
        policies.map_or_else(|| cluster.network_objects_of(kind, Some(project)).count(), |used| used.policies);
    let (count, max) = (present + 1, NetworkObject::MAX_IN_PROJECT);
    if count > max {
        let (name, items) = (project.to_string(), format!("objects of the kind {}", kind.name()));
        return Err(Rejection::LimitExceeded { name, items, count: count as u64, max: max as u64 });
    }
    check_spec(cluster, &meta, &spec)?;
    let assignment = match &spec {
        NetworkObjectSpec::LoadBalancer(balancer) => Some(assign_balancer(cluster, project, balancer, None)?),
        other => other.address_request().map(|request| assign_address(cluster, project, request)).transpose()?,
    };
    Ok(NetworkObject { meta, spec, assignment, observed: ObservedRules::default() })
}

fn update(cluster: &Cluster, current: &NetworkObject, spec: NetworkObjectSpec) -> Result<NetworkObject, Rejection> {
    let (old_request, new_request) = (current.spec.address_request(), spec.address_request());
    if old_request.zip(new_request).is_some_and(|(old, new)| old != new) {
        return Err(refused("address", "it cannot be changed"));
    }
    if current.assignment.is_some() && current.spec.network() != spec.network() {
        return Err(refused("network", "it cannot be changed"));
    }
    check_spec(cluster, &current.meta, &spec)?;
    let mut assignment = current.assignment.clone();
    if let (NetworkObjectSpec::LoadBalancer(old), NetworkObjectSpec::LoadBalancer(new)) = (&current.spec, &spec) {
        if old.address.is_ipv6 != new.address.is_ipv6 {
            return Err(refused("address", "it cannot be changed"));
        }
        if old.is_internal != new.is_internal {
            let inner_address = assignment.and_then(|assignment| assignment.inner_address);
            assignment = Some(assign_balancer(cluster, &current.meta.project, new, inner_address)?);
        }
    }
    Ok(NetworkObject { assignment, ..with_spec(current, spec) })
}

/// A load balancer keeps its inner address when it gets or loses an outside one.
fn assign_balancer(
    cluster: &Cluster,
    project: &Name,
    balancer: &LoadBalancerSpec,
    inner_address: Option<Ipv4Addr>,
) -> Result<AddressAssignment, Rejection> {
    let outside = (!balancer.is_internal).then(|| assign_address(cluster, project, &balancer.address)).transpose()?;
    let Network { meta, spec, .. } = find_overlay(cluster, project, &balancer.network)?;
    let full = || Rejection::NetworkFull { name: meta.name.clone(), subnet: spec.v4.to_string() };
    let inner = inner_address.or_else(|| cluster.ipam.last_free_address(spec)).ok_or_else(full)?;
    let (pool, address) = match outside {
        Some(AddressAssignment { pool, address, .. }) => (pool, address),
        None if balancer.address.is_ipv6 => (meta.name.clone(), spec.v6_address_for(inner).into()),
        None => (meta.name.clone(), inner.into()),
    };
    Ok(AddressAssignment {
        pool,
        address,
        inner_address: Some(inner),
        host: None,
        epoch: Epoch::default(),
        previous_host: None,
    })
}

fn with_spec(current: &NetworkObject, spec: NetworkObjectSpec) -> NetworkObject {
    let mut object = current.clone();
    if object.spec != spec {
        (object.spec, object.meta.generation) = (spec, object.meta.generation.next());
    }
    object
}

/// Checks what depends on other objects.
fn check_spec(cluster: &Cluster, meta: &Meta, spec: &NetworkObjectSpec) -> Result<(), Rejection> {
    match spec {
        NetworkObjectSpec::Policy(policy) => {
            check_policy_budget(cluster, meta, policy)?;
            // It may come before the first VM, with which the default network is created.
            let named = policy.network.as_ref().filter(|name| {
                **name != Name::default_network() || cluster.network_by_name(&meta.project, name).is_some()
            });
            let network = named.and_then(|name| cluster.network_by_name(&meta.project, name));
            if let Some(provider) =
                network.and_then(|network| network.spec.provider()).filter(|_| cluster.has_site_networks())
            {
                return if provider.is_sriov {
                    Err(refused("network", "hosts see no packets of an SR-IOV network"))
                } else {
                    Ok(())
                };
            }
            named.map_or(Ok(()), |name| find_overlay(cluster, &meta.project, name).map(drop))
        }
        NetworkObjectSpec::LoadBalancer(balancer) => {
            let network = find_overlay(cluster, &meta.project, &balancer.network)?;
            match balancer.endpoints.iter().position(|endpoint| !network.spec.is_for_guests(*endpoint)) {
                Some(index) => Err(outside_error(&format!("endpoints[{index}]"), balancer.endpoints[index], network)),
                None => Ok(()),
            }
        }
        NetworkObjectSpec::ExternalAddress(external) => {
            let network = find_overlay(cluster, &meta.project, &external.network)?;
            let vm = vm::find_undeleted_vm(cluster, external.vm, Precondition::default())?;
            if vm.nics.iter().all(|nic| nic.network != network.uid()) {
                return Err(refused("network", format!("the VM has no NIC in {:?}", network.meta.name)));
            }
            let has_same_vm = |other: &NetworkObject| {
                matches!(&other.spec, NetworkObjectSpec::ExternalAddress(other_spec) if other.meta.uid != meta.uid
                    && (other_spec.vm, &other_spec.network, other_spec.address.is_ipv6)
                        == (external.vm, &external.network, external.address.is_ipv6))
            };
            let mut others = cluster.network_objects_of(NetworkObjectKind::ExternalAddress, Some(&meta.project));
            others.find(|other| has_same_vm(other)).map_or(Ok(()), |other| {
                Err(refused("vm", format!("it has the external address {:?} already", other.meta.name)))
            })
        }
        NetworkObjectSpec::SharedAddress(shared) => {
            let network = find_overlay(cluster, &meta.project, &shared.network)?;
            let is_taken = |v4: Ipv4Addr| !cluster.ipam.is_free(&network.spec, v4);
            if !network.spec.is_for_guests(shared.address) {
                Err(outside_error("address", shared.address, network))
            } else if network.spec.v4_address_for(shared.address).is_some_and(is_taken) {
                Err(refused("address", format!("{} or its twin in the other family is in use", shared.address)))
            } else {
                Ok(())
            }
        }
        NetworkObjectSpec::BgpPeer(_) => Ok(()),
        NetworkObjectSpec::AddressPool(pool) => {
            for (index, range) in pool.ranges.iter().enumerate() {
                if let Some(conflict) = range_conflict(cluster, &meta.name, *range) {
                    return Err(refused(format!("ranges[{index}]"), format!("{range} cannot be used: {conflict}")));
                }
            }
            check_pool_keeps_addresses(cluster, &meta.name, Some(pool))
        }
    }
}

/// Leader and hosts do this work for all projects together, so one project must not have too much of it.
fn check_policy_budget(cluster: &Cluster, meta: &Meta, new: &PolicySpec) -> Result<(), Rejection> {
    let mut used = cluster.policy_use.get(&meta.project).cloned().unwrap_or_default();
    let old = cluster.network_object(NetworkObjectKind::Policy, &meta.project, &meta.name);
    used.replace(old.and_then(|old| policy_of(old)), Some(new));
    for (items, count, max) in [
        ("different selectors in its policies", used.selectors.len(), MAX_POLICY_SELECTORS),
        ("pairs of a peer and a port in its policies", used.pairs, MAX_POLICY_PAIRS),
    ] {
        if count > max {
            let (name, items) = (meta.project.to_string(), items.into());
            return Err(Rejection::LimitExceeded { name, items, count: count as u64, max: max as u64 });
        }
    }
    Ok(())
}

fn outside_error(field: &str, address: IpAddr, network: &Network) -> Rejection {
    let Network { meta, spec, .. } = network;
    refused(field, format!("{address} is no address for guests in {} or {} of {:?}", spec.v4, spec.v6, meta.name))
}

fn range_conflict(cluster: &Cluster, pool: &Name, range: AddressRange) -> Option<String> {
    let overlaps = |subnet: IpNet| range.overlaps(subnet.into());
    reserved_range_reason(range)
        .or_else(|| network::management_conflict(&network::management_subnets(cluster), range))
        .or_else(|| {
            let has_overlap = |Network { spec, .. }: &Network| {
                range.overlaps(network::taken_addresses(cluster, spec.v4, spec.provider())) || overlaps(spec.v6.into())
            };
            let Network { meta, .. } = &**cluster.networks.values().find(|network| has_overlap(network))?;
            Some(format!("it overlaps the network {}/{}", meta.project, meta.name))
        })
        .or_else(|| network::pool_conflict(cluster, Some(pool), range))
}

/// `spec`: none if the pool is deleted.
fn check_pool_keeps_addresses(cluster: &Cluster, pool: &Name, spec: Option<&AddressPoolSpec>) -> Result<(), Rejection> {
    for object in cluster.network_objects.values() {
        let Some(AddressAssignment { address, .. }) =
            object.assignment.as_ref().filter(|_| object.pool() == Some(pool))
        else {
            continue;
        };
        if spec.is_none_or(|spec| !spec.contains(*address)) {
            let (kind, Meta { project, name, .. }) = (object.spec.kind().name(), &object.meta);
            return Err(refused("ranges", format!("{address} is used by the {kind} {project}/{name}")));
        }
    }
    Ok(())
}

/// Returns the address that an object would get now. For admission, which may use an older state.
///
/// # Errors
///
/// The rejection that a command with this request would get.
pub fn preview_address(
    cluster: &Cluster,
    project: &Name,
    request: &AddressRequest,
) -> Result<AddressAssignment, Rejection> {
    assign_address(cluster, project, request)
}

fn assign_address(cluster: &Cluster, project: &Name, request: &AddressRequest) -> Result<AddressAssignment, Rejection> {
    let used = &cluster.assigned_addresses;
    let pools: Vec<_> = (cluster.address_pools())
        .filter(|(name, _)| request.pool.as_ref().is_none_or(|pool_name| pool_name == *name))
        .filter(|(_, pool)| pool.projects.is_empty() || pool.projects.contains(project))
        .collect();
    let free_in = |pool: &AddressPoolSpec| match request.address {
        Some(pool_name) => (pool.contains(pool_name) && !used.contains_key(&pool_name)).then_some(pool_name),
        None => (pool.ranges.iter().filter(|range| range.first.is_ipv6() == request.is_ipv6)).find_map(|range| {
            let mut taken = used.range(range.first..).map(|(address, _)| address);
            range.addresses().find(|address| taken.find(|next| *next >= address) != Some(address))
        }),
    };
    if let Some((pool, address)) = pools.iter().find_map(|(name, pool)| Some(((*name).clone(), free_in(pool)?))) {
        return Ok(AddressAssignment {
            pool,
            address,
            inner_address: None,
            host: None,
            epoch: Epoch::default(),
            previous_host: None,
        });
    }
    Err(match request.address {
        _ if pools.is_empty() => {
            let named = request.pool.as_ref().map_or_default(|name| format!(" {name:?}"));
            refused("pool", format!("there is no address pool{named} that project {project:?} may use"))
        }
        Some(address) if used.contains_key(&address) => refused("address", format!("{address} is in use")),
        Some(address) => refused("address", format!("{address} is in no pool that project {project:?} may use")),
        None => refused("pool", format!("no IPv{} address is free", if request.is_ipv6 { 6 } else { 4 })),
    })
}

fn shared_address_key(project: &Name, address: IpAddr) -> NetworkObjectKey {
    let name = SharedAddressSpec::name_of(address);
    NetworkObjectKey { kind: NetworkObjectKind::SharedAddress, project: project.clone(), name }
}

fn allow_address(
    cluster: &Cluster,
    (uid, at): (Uid, Timestamp),
    nic: (VmUid, MacAddress),
    address: IpAddr,
) -> Result<NetworkObject, Rejection> {
    let vm = vm::find_undeleted_vm(cluster, nic.0, Precondition::default())?;
    let missing = || Rejection::NotFound { kind: format!("NIC of VM {}", vm.meta.name), name: nic.1.to_string() };
    let position = vm.nics.iter().position(|own| own.address.mac == nic.1).ok_or_else(missing)?;
    let network = find_overlay(cluster, &vm.meta.project, &vm.spec.nics[position].network)?;
    let key = shared_address_key(&vm.meta.project, address);
    let mut shared = SharedAddressSpec { network: network.meta.name.clone(), address, nics: vec![nic] };
    let Some(current) = cluster.network_objects.get(&key) else {
        return create(cluster, Meta::new(key.project, key.name, uid, at), NetworkObjectSpec::SharedAddress(shared));
    };
    match &current.spec {
        NetworkObjectSpec::SharedAddress(existing)
            if (&existing.network, existing.address) == (&shared.network, address) =>
        {
            shared.nics.clone_from(&existing.nics);
            shared.nics.extend((!existing.nics.contains(&nic)).then_some(nic));
        }
        _ => return Err(outside_error("address", address, network)),
    }
    let (count, max) = (shared.nics.len() as u64, SharedAddressSpec::MAX_NICS as u64);
    if count > max {
        return Err(Rejection::LimitExceeded { name: address.to_string(), items: "NICs".into(), count, max });
    }
    Ok(with_spec(current, NetworkObjectSpec::SharedAddress(shared)))
}

/// None if no NIC is left.
fn without_nic(object: &NetworkObject, nic: (VmUid, MacAddress)) -> Option<NetworkObject> {
    let NetworkObjectSpec::SharedAddress(mut shared) = object.spec.clone() else { return Some(object.clone()) };
    shared.nics.retain(|other| *other != nic);
    (!shared.nics.is_empty()).then(|| with_spec(object, NetworkObjectSpec::SharedAddress(shared)))
}

fn announced_by(cluster: &Cluster, object: &NetworkObject, host: Option<HostUid>) -> NetworkObject {
    let (uses_bgp, mut object) = (cluster.bgp_pool_of(object).is_some(), object.clone());
    if let Some(assignment) = object.assignment.as_mut().filter(|assignment| assignment.host != host) {
        assignment.previous_host = assignment.host.or(assignment.previous_host).filter(|_| uses_bgp);
        (assignment.host, assignment.epoch) = (host, Epoch(cluster.revision.next().0));
        object.observed = ObservedRules::default();
    }
    object
}
