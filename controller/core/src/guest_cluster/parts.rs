//! The ordinary objects that a guest cluster consists of: load balancer, policy, secrets and VMs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use berth_model::Actor;
use berth_model::guest_cluster::{
    API_PORT, AddonFile, CLUSTER_NAME_LABEL, GuestCluster, GuestNetworking, GuestNode, NODE_LABEL, NodePool, NodeStage,
    POOL_LABEL, PodNetwork, ROLE_LABEL,
};
use berth_model::network::{
    AddressRequest, BalancedPort, HealthCheck, LoadBalancerSpec, NetworkRules, Peer, PolicyRule, PolicySpec, PortRange,
    Protocol,
};
use berth_model::placement::{
    Operator, Requirement, RuleStrength, Rules, Selector, Spread, TopologyKey, VmAffinity, WhenUnsatisfiable,
};
use berth_model::session::UserData;
use berth_model::vm::{DnsPolicy, GuestDns, NicSpec};
use berth_model::{Meta, Name, Timestamp, Uid, VmUid};
use berth_state::{Body, Cluster, Command, Precondition};
use ipnet::{IpNet, IpSubnets, Ipv4Subnets, Ipv6Subnets};

use super::port::GuestAccess;
use crate::admit::{BootDiskRequest, CreateVm, decrypt_secret};
use crate::error::{Error, ErrorKind};
use crate::ports::Seal;

/// The ports that Kubernetes gives to Services, and to which their load balancers lead.
const NODE_PORTS: (u16, u16) = (30_000, 32_767);
const PRIVATE_SUBNETS: [&str; 4] = ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16"];
/// Leaves room for the other terms of a policy.
const MAX_POOL_SUBNETS: usize = 900;
/// So many VMs with their user data fit into one entry of the log.
pub(super) const MAX_BATCH_LENGTH: usize = 16;

fn subnet(text: &str) -> IpNet {
    text.parse().expect("the subnets in this file are valid")
}

fn role_labels(cluster: &GuestCluster, is_control_plane: bool) -> BTreeMap<String, String> {
    let mut labels = cluster.part_labels();
    labels.insert(ROLE_LABEL.into(), if is_control_plane { "control-plane" } else { "worker" }.into());
    labels
}

/// Those that all VMs of its control plane have.
pub(crate) fn control_plane_labels(cluster: &GuestCluster) -> BTreeMap<String, String> {
    let mut labels = role_labels(cluster, true);
    labels.insert(POOL_LABEL.into(), NodePool::CONTROL_PLANE.into());
    labels
}

pub(crate) fn balancer(cluster: &GuestCluster, pool: Name) -> LoadBalancerSpec {
    // An emulated API server would fail the check whenever it is busy.
    let http_path = (!cluster.spec.is_slow).then(|| "/readyz".to_owned());
    LoadBalancerSpec {
        network: cluster.network_name(),
        address: AddressRequest {
            pool: Some(pool),
            address: Some(cluster.spec.networking.api_address.into()),
            is_ipv6: false,
        },
        ports: vec![BalancedPort { protocol: Protocol::Tcp, port: API_PORT, target_port: API_PORT }],
        vms: Some(Selector::from_labels(&role_labels(cluster, true))),
        endpoints: Vec::new(),
        health_check: Some(HealthCheck { port: API_PORT, is_https: http_path.is_some(), http_path }),
        preserves_clients: false,
        is_internal: false,
    }
}

/// Nodes reach each other, their API, their resolvers, the controllers and the internet. They reach no private address and none
/// of a pool, which is where other guest clusters are. The policy selects by network, because users can change labels.
pub(crate) fn policy(view: &Cluster, cluster: &GuestCluster, controllers: &[SocketAddr]) -> PolicySpec {
    let networking = &cluster.spec.networking;
    let peer = |subnet: IpNet| Peer::Subnet { subnet, except: Vec::new() };
    let ports = |protocol, (first, last)| PortRange { protocol, first, last };
    let to = |address: IpAddr, protocols: &[Protocol], port| PolicyRule {
        peers: vec![peer(address.into())],
        ports: protocols.iter().map(|protocol| ports(*protocol, (port, port))).collect(),
    };
    let inside = [networking.node_subnet, networking.pod_subnet].map(|own| peer(own.into()));
    let inside = PolicyRule { peers: inside.to_vec(), ports: Vec::new() };

    let private = PRIVATE_SUBNETS.map(subnet);
    let ranges = view.address_pools().flat_map(|(_, pool)| &pool.ranges);
    let pools = ranges.filter_map(|range| match (range.first, range.last) {
        (IpAddr::V4(first), IpAddr::V4(last)) => Some(IpSubnets::from(Ipv4Subnets::new(first, last, 0))),
        (IpAddr::V6(first), IpAddr::V6(last)) => Some(IpSubnets::from(Ipv6Subnets::new(first, last, 0))),
        _ => None,
    });
    let pools = pools.flatten().filter(|part| !private.iter().any(|private| private.contains(part)));
    let closed: Vec<IpNet> = private.into_iter().chain(pools.take(MAX_POOL_SUBNETS)).collect();
    let internet = ["0.0.0.0/0", "2000::/3"].map(subnet).map(|subnet| Peer::Subnet {
        subnet,
        except: closed.iter().copied().filter(|part| subnet.contains(part)).collect(),
    });

    let mut egress = vec![
        inside.clone(),
        to(networking.api_address.into(), &[Protocol::Tcp], API_PORT),
        PolicyRule { peers: internet.to_vec(), ports: Vec::new() },
    ];
    egress.extend(networking.dns_servers.iter().map(|server| to(*server, &[Protocol::Tcp, Protocol::Udp], 53)));
    if cluster.spec.calls_berth() {
        egress.extend(controllers.iter().map(|controller| to(controller.ip(), &[Protocol::Tcp], controller.port())));
    }
    let balanced = vec![
        ports(Protocol::Tcp, (API_PORT, API_PORT)),
        ports(Protocol::Tcp, NODE_PORTS),
        ports(Protocol::Udp, NODE_PORTS),
    ];
    PolicySpec {
        network: Some(cluster.network_name()),
        vms: Selector::default(),
        ingress: Some(vec![inside, PolicyRule { peers: Vec::new(), ports: balanced }]),
        egress: Some(egress),
    }
}

/// A node with the VM that `random` gives. `others` are all that the cluster has.
pub(crate) fn new_node(
    cluster: &GuestCluster,
    others: &[GuestNode],
    (pool, image): (&NodePool, &Name),
    random: u128,
    created_at: Timestamp,
) -> Result<GuestNode, Error> {
    let GuestNetworking { pod_subnet, pod_network, .. } = cluster.spec.networking;
    let pod_prefix = match pod_network {
        PodNetwork::Own => None,
        PodNetwork::Routed => {
            let mut prefixes = pod_subnet.subnets(GuestNetworking::POD_PREFIX_LENGTH).into_iter().flatten();
            let free = prefixes.find(|prefix| others.iter().all(|other| other.pod_prefix != Some(*prefix)));
            let message = format!("the pod subnet {pod_subnet} has no prefix left for another node");
            Some(free.ok_or_else(|| Error::new(ErrorKind::Exhausted, "BE-2091", message))?)
        }
    };
    Ok(GuestNode { pod_prefix, ..node_of(cluster, (pool, image), VmUid(Uid::from_bits(random)), created_at) })
}

/// The VMs that were nodes before a restore, are newer than its backup, and that an operator has adopted. They lack the user data
/// and the prefix of a node, so they only keep the cluster alive until they are replaced.
pub(super) fn adopted_nodes(view: &Cluster, cluster: &GuestCluster) -> Vec<GuestNode> {
    let network = view.network_by_name(&cluster.meta.project, &cluster.network_name());
    let vms = network.into_iter().flat_map(|network| view.ipam.vms_in(network.uid()));
    let adopted = vms
        .filter_map(|vm| view.vms.get(&vm))
        .filter(|vm| vm.spec.user_data.is_none() && !vm.meta.is_deleting() && cluster.node_of_vm(vm.uid()).is_none());
    adopted
        .filter(|vm| vm.meta.name.as_str().ends_with(suffix(&vm.uid())))
        .filter_map(|vm| {
            let as_node = |pool| node_of(cluster, (pool, &vm.spec.image.name), vm.uid(), vm.meta.created_at);
            let node = cluster.spec.pools().map(as_node).find(|node| node.name == vm.meta.name)?;
            Some(GuestNode { stage: NodeStage::Joined, is_outdated: true, ..node })
        })
        .collect()
}

fn suffix(vm: &VmUid) -> &str {
    let uid = vm.0.as_str();
    &uid[uid.len().saturating_sub(5)..]
}

fn node_of(cluster: &GuestCluster, (pool, image): (&NodePool, &Name), vm: VmUid, created_at: Timestamp) -> GuestNode {
    GuestNode {
        name: cluster.name_of(&format!("{}-{}", pool.name, suffix(&vm))),
        vm,
        pool: pool.name.clone(),
        image: image.clone(),
        template: pool.template.clone(),
        pod_prefix: None,
        is_founder: false,
        is_outdated: false,
        created_at,
        stage: NodeStage::Waiting,
        leaves_because: String::new(),
        is_ready: false,
        version: String::new(),
        waits_for: String::new(),
        has_failed: false,
        console: String::new(),
        settings: cluster.spec.kubeadm.digest(pool.is_control_plane()),
    }
}

pub(super) fn vm_labels(cluster: &GuestCluster, node: &GuestNode) -> BTreeMap<String, String> {
    let mut labels = role_labels(cluster, node.is_control_plane());
    labels.extend([(POOL_LABEL.into(), node.pool.to_string()), (NODE_LABEL.into(), node.name.to_string())]);
    if node.is_control_plane() {
        labels.insert(Meta::DELETE_PROTECTION_LABEL.into(), "true".into());
    }
    labels
}

/// The VM of a node, without user data. `leaving` are the nodes that will be replaced.
pub(crate) fn vm_request(view: &Cluster, cluster: &GuestCluster, node: &GuestNode, leaving: &[Name]) -> CreateVm {
    let template = &node.template;
    let servers = cluster.spec.networking.dns_servers.clone();
    let image_size = view.images.get(&node.image).map(|image| image.spec.virtual_size);
    let is_unchanged = |name: &&Name| {
        view.instance_types.get(*name).is_some_and(|has| {
            (has.spec.cpus, has.spec.memory, has.spec.device) == (template.cpus, template.memory, template.device)
        })
    };
    CreateVm {
        project: cluster.meta.project.to_string(),
        name: node.name.to_string(),
        labels: super::balancing::first_labels(cluster, node),
        instance_type: template.instance_type.as_ref().filter(is_unchanged).map(Name::to_string),
        cpus: Some(template.cpus),
        memory: Some(template.memory.0),
        performance: Some(template.performance),
        devices: template.device.into_iter().collect(),
        nics: Some(vec![NicSpec {
            network: cluster.network_name(),
            prefixes: node.pod_prefix.into_iter().map(IpNet::V4).collect(),
            ..NicSpec::in_default_network()
        }]),
        dns: GuestDns {
            policy: if servers.is_empty() { DnsPolicy::Network } else { DnsPolicy::Own },
            servers,
            search: Vec::new(),
        },
        rules: spread(view, cluster, node, leaving),
        image: node.image.to_string(),
        disk_size: Some(template.disk_size.max(image_size.unwrap_or(template.disk_size)).0),
        boot_disk: BootDiskRequest {
            storage_class: template.storage_class.as_ref().map_or_default(Name::to_string),
            ..BootDiskRequest::default()
        },
        ..CreateVm::default()
    }
}

/// All added rules are preferences, because a new node must find a host while the one that it replaces still runs. Such nodes
/// are not counted: otherwise an upgrade would end with two members of etcd on one host.
fn spread(view: &Cluster, cluster: &GuestCluster, node: &GuestNode, leaving: &[Name]) -> Rules {
    let labels =
        [(CLUSTER_NAME_LABEL.into(), cluster.meta.name.to_string()), (POOL_LABEL.into(), node.pool.to_string())];
    let pool = Selector::from_labels(&labels.into());
    let mut staying = pool.clone();
    let values: BTreeSet<_> = leaving.iter().take(Rules::MAX_VALUES).map(Name::to_string).collect();
    if !values.is_empty() {
        staying.0.push(Requirement { key: NODE_LABEL.into(), operator: Operator::NotIn, values });
    }
    let has_zones = view.hosts.values().any(|host| host.topology_domain(&TopologyKey::Zone).is_some());
    let mut rules = node.template.rules.clone();
    for topology_key in [Some(TopologyKey::Host), has_zones.then_some(TopologyKey::Zone)].into_iter().flatten() {
        let vms = staying.clone();
        if node.is_control_plane() {
            rules.affinity.push(VmAffinity { anti: true, strength: RuleStrength::Preferred(100), topology_key, vms });
        } else {
            let when_unsatisfiable = WhenUnsatisfiable::ScheduleAnyway;
            rules.spread.push(Spread { topology_key, max_skew: 1, when_unsatisfiable, vms });
        }
    }
    // Two of four members on one host would take the majority with them.
    if node.is_control_plane() && staying != pool {
        let (strength, topology_key) = (RuleStrength::Preferred(20), TopologyKey::Host);
        rules.affinity.push(VmAffinity { anti: true, strength, topology_key, vms: pool });
    }
    rules
}

pub(crate) fn open_access(view: &Cluster, cluster: &Arc<GuestCluster>, seal: &dyn Seal) -> Result<GuestAccess, Error> {
    let keys = decrypt_secret(view, &cluster.meta.project, cluster.keys_name().as_str(), seal)?;
    Ok(GuestAccess { cluster: Arc::clone(cluster), keys })
}

pub(super) fn open_files(
    view: &Cluster,
    cluster: &GuestCluster,
    files: &[AddonFile],
    seal: &dyn Seal,
) -> Result<Vec<(Name, UserData)>, String> {
    let open = |file: &AddonFile| decrypt_secret(view, &cluster.meta.project, file.secret.as_str(), seal);
    files.iter().map(|file| Ok((file.name.clone(), open(file).map_err(|error| error.message)?))).collect()
}

/// Where add-ons reach the controllers: at the relay of their gateway, as soon as every host has one.
pub(super) fn way_to_controllers(
    view: &Cluster,
    cluster: &GuestCluster,
    direct: Option<&[SocketAddr]>,
) -> Vec<SocketAddr> {
    let network = view.network_by_name(&cluster.meta.project, &cluster.network_name());
    let relay = network.map(|network| SocketAddr::from((network.spec.gateway_v4(), NetworkRules::RELAY_PORT)));
    direct.map_or_else(|| relay.into_iter().collect(), <[_]>::to_vec)
}

pub(super) fn key_of(cluster: &GuestCluster) -> (Name, Name, Precondition) {
    let Meta { project, name, revision, .. } = &cluster.meta;
    (project.clone(), name.clone(), Precondition { revision: Some(*revision) })
}

pub(super) fn transaction(bodies: Vec<Body>) -> Body {
    let step = |body| Command { request: None, actor: Actor::leader(), body };
    Body::Transaction { steps: bodies.into_iter().map(step).collect() }
}
