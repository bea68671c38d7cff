//! Commands about networks, and the addresses of NICs.
//!
//! Addresses are chosen only here. They are the same on every member, unique, and reused as late as possible, because
//! each network continues after the last address that it assigned.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use berth_model::network::{
    self, AddressRange, Addressing, DnsConfig, Link, MacAddress, Network, NetworkObjectKind, NetworkSpec, NicAddress,
    Provider, Transport,
};
use berth_model::session::DesiredNic;
use berth_model::vm::{DetachingDevice, Nic, NicSpec, Vm, VmSpec};
use berth_model::{Meta, Name, NetworkUid, Timestamp, Uid, VmUid};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::network_object::refused;
use super::{check_revision, hotplug, vm};
use crate::claims::{self, Operation};
use crate::cluster::Cluster;
use crate::command::{LabelChanges, NewNetwork, Precondition};
use crate::hash::sha256;
use crate::outcome::{Change, Outcome, Rejection};

/// Range for subnets that are assigned automatically: 2,048 of /20.
pub const AUTO_SUBNET_POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 128, 0, 0), 9);
/// Prefix length of such a subnet, which has room for 4,093 NICs.
const AUTO_SUBNET_PREFIX_LENGTH: u8 = 20;

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    new: &NewNetwork,
) -> Result<Outcome, Rejection> {
    if cluster.network_by_name(&new.project, &new.name).is_some() {
        return Err(Rejection::NameTaken { kind: "network".into(), name: new.name.to_string() });
    }
    if cluster.networks.contains_key(&new.uid) {
        return Err(Rejection::NameTaken { kind: "network uid".into(), name: new.uid.to_string() });
    }
    let network = build_network(cluster, at, new)?;
    cluster.put_network(changes, network);
    Ok(Outcome::Done)
}

fn find_network(cluster: &Cluster, uid: NetworkUid, expect: Precondition) -> Result<&Network, Rejection> {
    let Some(network) = cluster.networks.get(&uid) else {
        return Err(Rejection::NotFound { kind: "network".into(), name: uid.to_string() });
    };
    check_revision("network", &network.meta.name, network.meta.revision, expect)?;
    Ok(network)
}

pub(super) fn update(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: NetworkUid,
    labels: &LabelChanges,
    dns: Option<&DnsConfig>,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = find_network(cluster, uid, expect)?;
    let mut network = before.clone();
    network.meta.labels = super::labels::changed("network", &before.meta, &labels.set, &labels.remove)?;
    if let Some(dns) = dns.filter(|dns| **dns != before.spec.dns) {
        network.spec.dns = dns.clone();
        network.meta.generation = network.meta.generation.next();
    }
    if network != *before {
        cluster.put_network(changes, network);
    }
    Ok(Outcome::Done)
}

pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: NetworkUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let network = find_network(cluster, uid, expect)?;
    if let Some(vm) = cluster.ipam.any_vm_in(uid) {
        let vm = cluster.vms.get(&vm).map_or_else(|| vm.to_string(), |vm| vm.meta.name.to_string());
        return Err(Rejection::NetworkInUse { name: network.meta.name.clone(), vm });
    }
    let mut users = cluster.network_objects_in(&network.meta.project).filter(|object| {
        object.spec.kind() != NetworkObjectKind::Policy && object.spec.network() == Some(&network.meta.name)
    });
    if let Some(user) = users.next() {
        return Err(refused("network", format!("it is used by the {} {:?}", user.spec.kind().name(), user.meta.name)));
    }
    drop(users);
    cluster.remove_network(changes, uid);
    Ok(Outcome::Done)
}

/// Returns the network that a command would create now. For admission, which may use an older state.
///
/// # Errors
///
/// The rejection that the command would get.
pub fn preview_network(cluster: &Cluster, new: &NewNetwork) -> Result<Network, Rejection> {
    build_network(cluster, cluster.last_entry_time, new)
}

/// Returns the NICs that a VM would get now for these specs. For admission, which may use an older state.
///
/// # Errors
///
/// The rejection that a command with these specs would get.
pub fn preview_nics(cluster: &Cluster, vm: &Vm, requested: &[NicSpec]) -> Result<Vec<Nic>, Rejection> {
    plan_nics(cluster, cluster.last_entry_time, vm, requested, current_nics(cluster, vm)).map(|nic_plan| nic_plan.nics)
}

/// Attaches a NIC. One that the guest has not released yet can be attached again by its MAC address.
pub(super) fn attach_nic(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: VmUid,
    nic: &NicSpec,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut vm = Vm::clone(&*vm::find_undeleted_vm(cluster, uid, expect)?);
    claims::check(cluster.claims_on_vm(uid), Operation::Change)?;
    vm.spec.nics.push(nic.clone());
    let max = VmSpec::MAX_NICS;
    let too_many = (vm.spec.nic_count() > max).then(|| format!("it has {max}, the maximum"));
    if let Some(reason) = too_many.or_else(|| vm.spec.exceeded_machine_limit().map(|excess| excess.to_string())) {
        return Err(Rejection::InvalidVmState {
            name: vm.meta.name.to_string(),
            action: "given another NIC".into(),
            reason,
        });
    }
    let nic_plan = plan_nics(cluster, at, &vm, &vm.spec.nics, current_nics(cluster, &vm))?;
    vm.spec.nics = without_addresses(&vm.spec.nics);
    vm.nics = nic_plan.commit(cluster, changes);
    vm.detaching.retain(|device| vm.nics.iter().all(|nic| *device != DetachingDevice::Nic(*nic)));
    hotplug::count_device_change(&mut vm);
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

/// Detaches a NIC. Its addresses stay reserved until the guest has released it.
pub(super) fn detach_nic(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    mac: MacAddress,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut vm = Vm::clone(&*vm::find_undeleted_vm(cluster, uid, expect)?);
    let Some(at) = vm.nics.iter().position(|nic| nic.address.mac == mac) else {
        if vm.detaching_nics().any(|nic| nic.address.mac == mac) {
            return Ok(Outcome::Vm(uid));
        }
        return Err(Rejection::NotFound { kind: format!("NIC of VM {}", vm.meta.name), name: mac.to_string() });
    };
    claims::check(cluster.claims_on_vm(uid), Operation::Change)?;
    vm.spec.nics.remove(at);
    let nic = vm.nics.remove(at);
    if vm.assignment.is_some() {
        hotplug::mark_detaching(&mut vm, DetachingDevice::Nic(nic));
    }
    hotplug::count_device_change(&mut vm);
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

fn build_network(cluster: &Cluster, at: Timestamp, new: &NewNetwork) -> Result<Network, Rejection> {
    let NewNetwork { uid, project, name, labels, v4, v6, dns, mtu, transport } = new;
    let management = management_subnets(cluster);
    let provider = if let Transport::Provider(provider) = transport { Some(provider) } else { None };
    provider.map_or(Ok(()), |provider| check_interface_free(cluster, provider))?;
    let v4 = match v4 {
        _ if provider.is_some_and(|provider| !matches!(provider.addressing, Addressing::Range { .. })) => {
            NetworkSpec::NO_V4
        }
        Some(v4) => v4_refusal_reason(cluster, project, &management, *v4, provider)
            .map_or(Ok(*v4), |reason| Err(Rejection::SubnetRefused { subnet: v4.to_string(), reason }))?,
        None => next_free_v4_subnet(cluster, &management)?,
    };
    let v6 = match v6 {
        _ if provider.is_some() => NetworkSpec::NO_V6,
        Some(v6) => v6_refusal_reason(cluster, project, &management, v6)
            .map_or(Ok(*v6), |reason| Err(Rejection::SubnetRefused { subnet: v6.to_string(), reason }))?,
        None => next_free_v6_subnet(cluster, v4)?,
    };
    let meta = Meta { labels: labels.clone(), ..Meta::new(project.clone(), name.clone(), uid.0, at) };
    let link = if cluster.info.is_some_and(|info| info.version >= 2) {
        let hosts_use_ipv6 = host_addresses(cluster).any(|address| address.is_ipv6());
        Link { mtu: mtu.unwrap_or(Link::default_mtu(transport, hosts_use_ipv6)), transport: transport.clone() }
    } else {
        Link::default()
    };
    Ok(Network { meta, spec: NetworkSpec { v4, v6, dns: dns.clone(), link }, number: cluster.next_network_number })
}

/// Below cluster version 4, a network without a VLAN takes the whole interface.
fn check_interface_free(cluster: &Cluster, requested: &Provider) -> Result<(), Rejection> {
    let conflicts = |other: &Provider| {
        other.interface == requested.interface
            && (other.vlan == requested.vlan
                || other.vlan.and(requested.vlan).is_none() && !cluster.has_site_networks())
    };
    let Some(other) = cluster.networks.values().find(|other| other.spec.provider().is_some_and(conflicts)) else {
        return Ok(());
    };
    let (interface, Meta { project, name, .. }) = (&requested.interface, &other.meta);
    Err(match requested.vlan {
        Some(vlan) => refused("vlan", format!("VLAN {vlan} of {interface} is taken by the network {project}/{name}")),
        None => refused("interface", format!("{interface} is taken by the network {project}/{name}")),
    })
}

fn host_addresses(cluster: &Cluster) -> impl Iterator<Item = IpAddr> + '_ {
    cluster.hosts.values().filter_map(|host| host.address.parse::<SocketAddr>().ok()).map(|address| address.ip())
}

/// The reserved subnets and the addresses of the hosts. A network that contains one would separate it from the
/// controllers.
pub(super) fn management_subnets(cluster: &Cluster) -> Vec<IpNet> {
    cluster.reserved_subnets.iter().copied().chain(host_addresses(cluster).map(IpNet::from)).collect()
}

pub(super) fn management_conflict(management: &[IpNet], range: AddressRange) -> Option<String> {
    let subnet = management.iter().find(|subnet| range.overlaps((**subnet).into()))?;
    Some(format!("it overlaps {subnet}, where controllers and hosts reach each other"))
}

pub(super) fn pool_conflict(cluster: &Cluster, except: Option<&Name>, range: AddressRange) -> Option<String> {
    let mut others = cluster.address_pools().filter(|(name, _)| Some(*name) != except);
    let (name, _) = others.find(|(_, pool)| pool.ranges.iter().any(|other| other.overlaps(range)))?;
    Some(format!("it overlaps the address pool {name:?}"))
}

/// Why a subnet cannot be used, apart from other networks.
fn infrastructure_conflict(cluster: &Cluster, management: &[IpNet], range: AddressRange) -> Option<String> {
    management_conflict(management, range).or_else(|| pool_conflict(cluster, None, range))
}

/// Networks of other projects are not named, because they are not visible to this project.
fn network_conflict(cluster: &Cluster, project: &Name, other: NetworkUid) -> String {
    match cluster.networks.get(&other).filter(|other| other.meta.project == *project) {
        Some(other) => format!("it overlaps {} of network {}/{}", other.spec.v4, other.meta.project, other.meta.name),
        None => "it overlaps a network of another project".to_owned(),
    }
}

fn v4_refusal_reason(
    cluster: &Cluster,
    project: &Name,
    management: &[IpNet],
    subnet: Ipv4Net,
    provider: Option<&Provider>,
) -> Option<String> {
    network::invalid_v4_reason(&subnet)
        .or_else(|| cluster.ipam.overlapping_network(&subnet).map(|other| network_conflict(cluster, project, other)))
        .or_else(|| infrastructure_conflict(cluster, management, taken_addresses(cluster, subnet, provider)))
}

/// The rest of a provider network's subnet may have hosts and address pools.
pub(super) fn taken_addresses(cluster: &Cluster, subnet: Ipv4Net, provider: Option<&Provider>) -> AddressRange {
    let range = provider.and_then(Provider::range).filter(|_| cluster.has_site_networks());
    range.unwrap_or_else(|| IpNet::V4(subnet).into())
}

fn v6_refusal_reason(cluster: &Cluster, project: &Name, management: &[IpNet], subnet: &Ipv6Net) -> Option<String> {
    network::invalid_v6_reason(subnet)
        .or_else(|| cluster.ipam.overlapping_network_v6(subnet).map(|other| network_conflict(cluster, project, other)))
        .or_else(|| infrastructure_conflict(cluster, management, IpNet::V6(*subnet).into()))
}

fn next_free_v4_subnet(cluster: &Cluster, management: &[IpNet]) -> Result<Ipv4Net, Rejection> {
    let mut subnets = AUTO_SUBNET_POOL.subnets(AUTO_SUBNET_PREFIX_LENGTH).expect("a /9 has subnets of /20");
    subnets
        .find(|subnet| {
            cluster.ipam.overlapping_network(subnet).is_none()
                && infrastructure_conflict(cluster, management, IpNet::V4(*subnet).into()).is_none()
        })
        .ok_or_else(|| Rejection::NoSubnetLeft { pool: AUTO_SUBNET_POOL.to_string() })
}

/// The /64 in the cluster's prefix with the number of the /20 in the pool. For IPv4 subnets from elsewhere, the next
/// free one after all of those.
fn next_free_v6_subnet(cluster: &Cluster, v4: Ipv4Net) -> Result<Ipv6Net, Rejection> {
    let pooled = (AUTO_SUBNET_POOL.contains(&v4) && v4.prefix_len() == AUTO_SUBNET_PREFIX_LENGTH)
        .then(|| (u32::from(v4.network()) - u32::from(AUTO_SUBNET_POOL.network())) >> (32 - AUTO_SUBNET_PREFIX_LENGTH));
    let prefix = cluster_ula_prefix(cluster);
    let first = 1 << (AUTO_SUBNET_PREFIX_LENGTH - AUTO_SUBNET_POOL.prefix_len());
    pooled
        .into_iter()
        .chain(first..1 << 16)
        .map(|number| Ipv6Net::new_assert((prefix | u128::from(number) << 64).into(), 64))
        .find(|subnet| cluster.ipam.overlapping_network_v6(subnet).is_none())
        .ok_or_else(|| Rejection::NoSubnetLeft { pool: Ipv6Net::new_assert(prefix.into(), 48).to_string() })
}

/// The cluster's /48 of unique local addresses (RFC 4193), derived from its ID.
fn cluster_ula_prefix(cluster: &Cluster) -> u128 {
    let id = cluster.info.map_or_default(|info| info.id.to_string());
    let hash = sha256(|hasher| hasher.update(id.as_bytes()));
    // fd, and 40 bits that depend on the cluster.
    let prefix = hash.iter().take(5).fold(0xfd, |prefix, byte| prefix << 8 | u128::from(*byte));
    prefix << 80
}

/// NICs chosen for one VM, before anything is changed.
pub(super) struct NicPlan {
    /// The default network of the project, if it has to be created.
    default_network: Option<Network>,
    /// In the order of the specs.
    pub(super) nics: Vec<Nic>,
    /// Next address of each network.
    next_addresses: BTreeMap<NetworkUid, Ipv4Addr>,
}

impl NicPlan {
    /// Stores the network and the next addresses. The caller stores the NICs in the VM.
    pub(super) fn commit(self, cluster: &mut Cluster, changes: &mut Vec<Change>) -> Vec<Nic> {
        let Self { default_network: network, nics, next_addresses: next } = self;
        if let Some(network) = network {
            cluster.put_network(changes, network);
        }
        for (network, next) in next {
            cluster.put_next_address(network, next);
        }
        nics
    }
}

/// Chooses NICs for `vm`. Those in `existing_nics` whose spec is still requested stay unchanged.
pub(super) fn plan_nics(
    cluster: &Cluster,
    at: Timestamp,
    vm: &Vm,
    requested: &[NicSpec],
    existing_nics: Vec<(NicSpec, Nic)>,
) -> Result<NicPlan, Rejection> {
    let project = &vm.meta.project;
    let mut left = existing_nics;
    let kept: Vec<Option<Nic>> = requested
        .iter()
        .map(|spec| {
            left.iter().position(|(existing_spec, nic)| spec.is_met_by(existing_spec, nic)).map(|at| left.remove(at).1)
        })
        .collect();
    let mut taken: Vec<Nic> = kept.iter().flatten().copied().collect();
    taken.extend(vm.detaching_nics().filter(|nic| !kept.contains(&Some(*nic))));
    // The copy shares its data with the state. It contains the addresses chosen so far, so that each NIC gets others.
    let mut addresses = cluster.ipam.clone();
    addresses.update_nics(vm.uid(), &vm.all_nics().collect::<Vec<_>>(), &taken);
    let mut nic_plan =
        NicPlan { default_network: None, nics: Vec::with_capacity(requested.len()), next_addresses: BTreeMap::new() };
    for (spec, kept) in requested.iter().zip(kept) {
        if let Some(nic) = kept {
            nic_plan.nics.push(nic);
            continue;
        }
        if nic_plan.default_network.is_none()
            && spec.network == Name::default_network()
            && cluster.network_by_name(project, &spec.network).is_none()
        {
            let built = build_network(cluster, at, &new_default_network(cluster, project))?;
            addresses.add_network(&built);
            nic_plan.default_network = Some(built);
        }
        let network =
            match cluster.network_by_name(project, &spec.network) {
                Some(network) => &**network,
                None => nic_plan.default_network.as_ref().filter(|built| built.meta.name == spec.network).ok_or_else(
                    || Rejection::NotFound { kind: "network".into(), name: format!("{project}/{}", spec.network) },
                )?,
            };
        let uid = network.uid();
        let v4 = match spec.v4 {
            None if !network.spec.assigns_addresses() => Ipv4Addr::UNSPECIFIED,
            Some(v4) if addresses.is_free(&network.spec, v4) => v4,
            Some(v4) => return Err(address_refused_error(cluster, vm, network, v4)),
            None => {
                let from = nic_plan.next_addresses.get(&uid).or_else(|| cluster.next_addresses.get(&uid)).copied();
                let free = addresses.next_free_address(&network.spec, from.unwrap_or(Ipv4Addr::UNSPECIFIED));
                let v4 = free.ok_or_else(|| Rejection::NetworkFull {
                    name: network.meta.name.clone(),
                    subnet: network.spec.v4.to_string(),
                })?;
                nic_plan.next_addresses.insert(uid, Ipv4Addr::from(u32::from(v4).wrapping_add(1)));
                v4
            }
        };
        // The NICs of one VM are distinguished only by MAC address, whichever networks they are in.
        let holder = |mac| {
            let own = taken.iter().find(|nic| nic.address.mac == mac).map(|nic| (nic.network, vm.uid()));
            own.or_else(|| Some((uid, addresses.mac_owner(uid, mac)?)))
        };
        if let Some((mac, (owner_network, other))) = spec.mac.and_then(|mac| Some((mac, holder(mac)?))) {
            let owner_network = cluster.networks.get(&owner_network).map_or(network, |owner_network| &**owner_network);
            return Err(mac_taken_error(cluster, owner_network, mac, other));
        }
        // Other clusters may be in the same provider network.
        let model = if v4.is_unspecified() { pseudo_random_address(vm.uid()) } else { v4 };
        let mac = spec.mac.unwrap_or_else(|| next_free_mac(|mac| holder(mac).is_none(), model));
        let index = (0..u32::MAX).find(|index| taken.iter().all(|nic| nic.index != *index)).unwrap_or(u32::MAX);
        let nic = Nic { index, network: uid, address: NicAddress { mac, v4, v6: network.spec.v6_address_for(v4) } };
        if spec.mac.is_some() && v4.is_unspecified() && cluster.has_site_networks() {
            super::nic_options::check_directory_key(cluster, vm, nic, &taken)?;
        }
        addresses.update_nics(vm.uid(), &[], &[nic]);
        taken.push(nic);
        nic_plan.nics.push(nic);
    }
    super::nic_options::check(cluster, vm, requested)?;
    super::prefix::check_prefixes(cluster, vm, requested, nic_plan.default_network.as_ref())?;
    Ok(nic_plan)
}

/// Whether the VM has exactly these NICs already, whatever their prefixes.
pub(super) fn has_exactly_nics(vm: &Vm, requested: &[NicSpec]) -> bool {
    let existing = vm.spec.nics.iter().zip(&vm.nics);
    vm.nics.len() == requested.len()
        && requested.iter().zip(existing).all(|(spec, (existing_spec, nic))| spec.is_met_by(existing_spec, nic))
}

/// The specs as they are stored, without the addresses that a request asked for.
pub(super) fn without_addresses(specs: &[NicSpec]) -> Vec<NicSpec> {
    specs.iter().map(|spec| NicSpec { v4: None, ..spec.clone() }).collect()
}

fn address_refused_error(cluster: &Cluster, vm: &Vm, network: &Network, v4: Ipv4Addr) -> Rejection {
    let (first, last) = network.spec.nic_address_range();
    let name = &network.meta.name;
    let reason = if (first..=last).contains(&v4) {
        let has = |vm: &&std::sync::Arc<Vm>| vm.all_nics().any(|nic| nic.address.v4 == v4);
        let mut objects = cluster.network_objects_in(&network.meta.project);
        let owner = match objects.find(|object| cluster.reserved_address(object) == Some(v4)) {
            Some(object) => format!("the {} {:?}", object.spec.kind().name(), object.meta.name),
            None => {
                cluster.vms.values().find(has).map_or_else(|| "this VM".into(), |vm| format!("VM {:?}", vm.meta.name))
            }
        };
        format!("{owner} has it already")
    } else if !network.spec.assigns_addresses() {
        format!("Berth assigns no addresses in network {name:?}")
    } else {
        format!("network {name:?} has the addresses {first} to {last} for VMs")
    };
    Rejection::InvalidVmState { name: vm.meta.name.to_string(), action: format!("given the address {v4}"), reason }
}

fn mac_taken_error(cluster: &Cluster, network: &Network, mac: MacAddress, holder: VmUid) -> Rejection {
    let vm = cluster.vms.get(&holder).map_or_else(|| "this VM".to_owned(), |vm| format!("VM {:?}", vm.meta.name));
    Rejection::MacTaken { network: network.meta.name.clone(), mac: mac.to_string(), used_by: vm }
}

fn pseudo_random_address(vm: VmUid) -> Ipv4Addr {
    let [a, b, c, d, ..] = sha256(|hasher| hasher.update(vm.0.as_str().as_bytes()));
    Ipv4Addr::new(a, b, c, d)
}

/// A MAC address with QEMU's prefix that ends like the IPv4 address, or the next free one after it.
fn next_free_mac(is_free: impl Fn(MacAddress) -> bool, v4: Ipv4Addr) -> MacAddress {
    let [_, b, c, d] = v4.octets();
    let first = u32::from_be_bytes([0, b, c, d]);
    (0..1 << 24)
        .map(|more| {
            let [_, b, c, d] = (first.wrapping_add(more) & 0x00ff_ffff).to_be_bytes();
            MacAddress([0x52, 0x54, 0, b, c, d])
        })
        .find(|mac| is_free(*mac))
        .expect("there are more MAC addresses with QEMU's prefix than NICs in a network")
}

/// The network `default` of a project. Its UID is derived from the cluster, the project and the revision, so it is
/// unique.
pub(super) fn new_default_network(cluster: &Cluster, project: &Name) -> NewNetwork {
    let id = cluster.info.map_or_default(|info| info.id.to_string());
    let hash = sha256(|hasher| hasher.update(format!("{id}/{project}/{}", cluster.revision.next()).as_bytes()));
    // A UID has 96 bits.
    let bits = hash.iter().take(12).fold(0, |bits, byte| bits << 8 | u128::from(*byte));
    NewNetwork {
        uid: NetworkUid(Uid::from_bits(bits)),
        project: project.clone(),
        name: Name::default_network(),
        labels: BTreeMap::new(),
        v4: None,
        v6: None,
        dns: DnsConfig::default(),
        mtu: None,
        transport: Transport::Overlay,
    }
}

/// Specs for the NICs of an orphan, in their networks, or in the default network of the project where those are gone.
/// Also returns the NICs that can keep their addresses.
pub(super) fn nics_of_orphan(
    cluster: &Cluster,
    project: &Name,
    desired_nics: &[DesiredNic],
) -> (Vec<NicSpec>, Vec<(NicSpec, Nic)>) {
    let mut kept: Vec<(NicSpec, Nic)> = Vec::new();
    let mut macs = BTreeSet::new();
    let specs = desired_nics.iter().map(|desired_nic| {
        let DesiredNic { index, address, network, options } = desired_nic;
        let by_address = || cluster.ipam.overlapping_network(&Ipv4Net::from(address.v4));
        let existing = cluster.networks.get(&network.uid).or_else(|| cluster.networks.get(&by_address()?));
        let existing = existing.filter(|existing| existing.meta.project == *project);
        let is_free = |existing: &Network| cluster.ipam.mac_owner(existing.uid(), address.mac).is_none();
        let free = existing.is_none_or(|existing| is_free(existing)) && macs.insert(address.mac);
        let name = existing.map_or_else(Name::default_network, |existing| existing.meta.name.clone());
        let mut spec = NicSpec { mac: free.then_some(address.mac), ..NicSpec::in_network(name) };
        if existing.is_some_and(|existing| existing.uid() == network.uid) {
            spec.options.clone_from(options);
        }
        let is_unique = kept
            .iter()
            .all(|(_, nic)| nic.index != *index && (nic.address.v4 != address.v4 || address.v4.is_unspecified()));
        if let Some(existing) = existing.filter(|existing| {
            let has_none = !existing.spec.assigns_addresses() && address.v4.is_unspecified();
            let stays = has_none || cluster.ipam.is_free(&existing.spec, address.v4);
            free && is_unique && stays && existing.spec.v6_address_for(address.v4) == address.v6
        }) {
            kept.push((spec.clone(), Nic { index: *index, network: existing.uid(), address: *address }));
        }
        spec
    });
    (specs.collect(), kept)
}

/// Current NICs of a VM with their specs. Includes those that are being detached, so that they can be attached again.
pub(super) fn current_nics(cluster: &Cluster, vm: &Vm) -> Vec<(NicSpec, Nic)> {
    let detaching = vm.detaching_nics().filter_map(|nic| {
        let network = cluster.networks.get(&nic.network)?.meta.name.clone();
        Some((NicSpec { mac: Some(nic.address.mac), ..NicSpec::in_network(network) }, nic))
    });
    vm.spec.nics.iter().cloned().zip(vm.nics.iter().copied()).chain(detaching).collect()
}

/// Sets the subnets in which controllers and hosts reach each other.
pub(super) fn set_reserved_subnets(cluster: &mut Cluster, subnets: &[IpNet]) -> Outcome {
    cluster.reserved_subnets = subnets.iter().copied().collect();
    Outcome::Done
}
