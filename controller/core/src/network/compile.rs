//! Turns the objects that concern a network into its rules, and their selectors into groups.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use berth_model::host::{Host, Liveness};
use berth_model::network::{
    AddressRange, AnnouncedTarget, Announcement, Balancer, BgpRoute, CompiledPolicy, CompiledRule, Direction,
    Directory, GroupId, Network, NetworkObject, NetworkObjectKind, NetworkObjectSpec, NetworkRules, Peer, PolicyRule,
    SharedAddress, SharedAddressSpec,
};
use berth_model::placement::Selector;
use berth_model::vm::{DomainState, Nic, Vm};
use berth_model::{Name, NetworkUid};
use berth_state::Cluster;

/// With this label, selectors find a project by its name, as they find a namespace in Kubernetes.
const PROJECT_NAME_LABEL: &str = "kubernetes.io/metadata.name";

const ALL_ADDRESSES: [AddressRange; 2] = [
    AddressRange { first: IpAddr::V4(Ipv4Addr::UNSPECIFIED), last: IpAddr::V4(Ipv4Addr::BROADCAST) },
    AddressRange { first: IpAddr::V6(Ipv6Addr::UNSPECIFIED), last: IpAddr::V6(Ipv6Addr::from_bits(u128::MAX)) },
];

/// Another release may compute another value. Hosts then get their directories again, and nothing else happens.
pub(super) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The selectors of a network, each with whether only VMs that run belong to its group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Groups(BTreeMap<GroupId, (Selector, bool)>);

impl Groups {
    fn add(&mut self, selector: &Selector, must_run: bool) -> GroupId {
        let id = GroupId(hash_of((selector, must_run)));
        self.0.entry(id).or_insert_with(|| (selector.clone(), must_run));
        id
    }

    pub(super) fn of(&self, view: &Cluster, vm: &Vm) -> Vec<GroupId> {
        let has = |(selector, must_run): &(Selector, bool)| {
            selector.selects_vm(&vm.meta) && (!must_run || is_running(view, vm))
        };
        self.0.iter().filter(|(_, group)| has(group)).map(|(id, _)| *id).collect()
    }
}

/// A restore marks every host as lost, although nothing has happened to it.
pub(super) fn is_lost(host: &Host) -> bool {
    host.liveness == Liveness::Lost && host.awaiting_report_since.is_none()
}

/// Whether a VM runs, as far as is known, and is not about to end.
pub(super) fn is_running(view: &Cluster, vm: &Vm) -> bool {
    let host = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host));
    vm.observed.as_ref().is_some_and(|observed| observed.state == DomainState::Running)
        && host.is_some_and(|host| !is_lost(host))
        && !vm.meta.is_deleting()
}

pub(super) fn nic_in(vm: &Vm, network: NetworkUid) -> Option<&Nic> {
    vm.nics.iter().find(|nic| nic.network == network)
}

pub(super) fn concerns(object: &NetworkObject, network: &Network) -> bool {
    object.spec.network().map_or_else(|| network.spec.is_overlay(), |name| *name == network.meta.name)
}

/// Changes with every change of an object of the network, also with one that restores earlier rules.
pub(super) fn generations_digest(view: &Cluster, network: &Network) -> u64 {
    let objects = view.network_objects_in(&network.meta.project).filter(|object| concerns(object, network));
    objects.map(|object| hash_of((object.meta.uid, object.meta.generation))).fold(0, u64::wrapping_add)
}

pub(super) fn compile(view: &Cluster, network: &Network) -> (NetworkRules, Groups) {
    let mut compiler = Compiler { view, network, groups: Groups::default() };
    let mut rules = Directory::new(network.to_host_network()).rules;
    for object in view.network_objects_in(&network.meta.project).filter(|object| concerns(object, network)) {
        match &object.spec {
            NetworkObjectSpec::Policy(policy) => {
                let directions = [(Direction::Ingress, &policy.ingress), (Direction::Egress, &policy.egress)];
                let [ingress, egress] = directions.map(|(direction, rules)| {
                    rules.as_ref().map(|rules| rules.iter().map(|rule| compiler.rule(direction, rule)).collect())
                });
                let group = compiler.groups.add(&policy.vms, false);
                rules.policies.push(CompiledPolicy { name: object.meta.name.clone(), group, ingress, egress });
            }
            NetworkObjectSpec::SharedAddress(shared) => rules.shared_addresses.push(compiler.shared(object, shared)),
            NetworkObjectSpec::LoadBalancer(_) | NetworkObjectSpec::ExternalAddress(_) => {
                rules.announcements.extend(compiler.announcement(object));
            }
            NetworkObjectSpec::AddressPool(_) | NetworkObjectSpec::BgpPeer(_) => {}
        }
    }
    // A guest cluster has the name of its network, and its policy changes whenever this does.
    let guest_cluster = view.guest_cluster(&network.meta.project, &network.meta.name);
    rules.has_relay = guest_cluster.is_some_and(|cluster| cluster.spec.calls_berth());
    if !rules.policies.is_empty() && !rules.announcements.is_empty() {
        let clients = clients_on_announcers(view, network, &rules.announcements);
        for rule in rules.policies.iter_mut().flat_map(|policy| policy.ingress.iter_mut().flatten()) {
            treat_as_outside_addresses(rule, &clients);
        }
    }
    (rules, compiler.groups)
}

/// The external and the own address of each VM of another network that is on a host with one of these announcements.
fn clients_on_announcers(view: &Cluster, network: &Network, announcements: &[Announcement]) -> Vec<[IpAddr; 2]> {
    let announcers: BTreeSet<_> = announcements.iter().map(|announcement| &announcement.host).collect();
    let clients = view.network_objects_of(NetworkObjectKind::ExternalAddress, None).filter_map(|object| {
        let (NetworkObjectSpec::ExternalAddress(spec), Some(assignment)) = (&object.spec, &object.assignment) else {
            return None;
        };
        announcers.get(&view.hosts.get(&assignment.host?)?.meta.name)?;
        let client_network = view.network_by_name(&object.meta.project, &spec.network)?;
        let nic = nic_in(view.vms.get(&spec.vm)?, client_network.uid()).filter(|nic| nic.network != network.uid())?;
        Some([assignment.address, client_network.spec.address_like(nic.address.v4, assignment.address)])
    });
    clients.collect()
}

/// A host checks the connection of its own guest before it translates the source. The result must be the same as for a
/// client on another host.
fn treat_as_outside_addresses(rule: &mut CompiledRule, clients: &[[IpAddr; 2]]) {
    let is_allowed = |address| rule.ranges.iter().any(|range| range.contains(address));
    let differing = clients.iter().filter(|[external, own]| is_allowed(*external) != is_allowed(*own));
    let (allowed, forbidden): (Vec<_>, Vec<_>) = differing.partition(|[external, _]| is_allowed(*external));
    let own = |client: &&[IpAddr; 2]| AddressRange::from(client[1]);
    let kept = rule.ranges.iter().flat_map(|range| range.without(forbidden.iter().map(own)));
    rule.ranges = AddressRange::merged(kept.chain(allowed.iter().map(own)).collect());
}

struct Compiler<'a> {
    view: &'a Cluster,
    network: &'a Network,
    groups: Groups,
}

impl Compiler<'_> {
    fn rule(&mut self, direction: Direction, rule: &PolicyRule) -> CompiledRule {
        let (mut groups, mut ranges) = (Vec::new(), Vec::new());
        for peer in &rule.peers {
            match peer {
                Peer::Subnet { subnet, except } => {
                    ranges
                        .extend(AddressRange::from(*subnet).without(except.iter().map(|excluded| (*excluded).into())));
                }
                Peer::Vms { projects, vms } => {
                    if self.selects_project(projects.as_ref(), &self.network.meta.project) {
                        groups.push(self.groups.add(vms, false));
                        if direction == Direction::Egress {
                            ranges.extend(self.inner_addresses(vms, rule).map(AddressRange::from));
                        }
                    }
                    ranges.extend(self.external_addresses(projects.as_ref(), vms).map(AddressRange::from));
                }
            }
        }
        let ranges = if rule.peers.is_empty() { ALL_ADDRESSES.into() } else { AddressRange::merged(ranges) };
        CompiledRule { groups, ranges, ports: rule.ports.clone() }
    }

    fn selects_project(&self, selector: Option<&Selector>, project: &Name) -> bool {
        let Some(selector) = selector else { return *project == self.network.meta.project };
        let mut labels = self.view.projects.get(project).map_or_default(|found| found.meta.labels.clone());
        labels.insert(PROJECT_NAME_LABEL.into(), project.to_string());
        selector.matches(&labels)
    }

    /// Egress is judged before a load balancer chooses an endpoint. So a rule for VMs includes the inner address of each
    /// load balancer that can only make connections which the rule allows.
    fn inner_addresses<'a>(&'a self, vms: &'a Selector, rule: &'a PolicyRule) -> impl Iterator<Item = IpAddr> + 'a {
        let balancers = self.view.network_objects_of(NetworkObjectKind::LoadBalancer, Some(&self.network.meta.project));
        balancers.filter(|object| concerns(object, self.network)).filter_map(move |object| {
            let NetworkObjectSpec::LoadBalancer(spec) = &object.spec else { return None };
            let is_required = |requirement| spec.vms.as_ref().is_some_and(|own| own.0.contains(requirement));
            let has_only_peers = vms.0.is_empty() || spec.endpoints.is_empty() && vms.0.iter().all(is_required);
            let keeps_ports = rule.ports.is_empty() || spec.ports.iter().all(|port| port.port == port.target_port);
            (has_only_peers && keeps_ports).then(|| self.view.inner_address(object)).flatten()
        })
    }

    /// A VM of another network can be recognised only by such an address.
    fn external_addresses<'a>(
        &'a self,
        projects: Option<&'a Selector>,
        vms: &'a Selector,
    ) -> impl Iterator<Item = IpAddr> + 'a {
        let only_project = projects.is_none().then_some(&self.network.meta.project);
        self.view.network_objects_of(NetworkObjectKind::ExternalAddress, only_project).filter_map(move |object| {
            let NetworkObjectSpec::ExternalAddress(external) = &object.spec else { return None };
            let is_selected = vms.selects_vm(&self.view.vms.get(&external.vm)?.meta)
                && self.selects_project(projects, &object.meta.project);
            object.assignment.as_ref().filter(|_| is_selected).map(|assignment| assignment.address)
        })
    }

    fn shared(&self, object: &NetworkObject, shared: &SharedAddressSpec) -> SharedAddress {
        let mut nics = shared.nics.clone();
        nics.sort_by_key(|(_, mac)| Some(*mac) != object.observed.holder);
        let member = |(vm, mac): (_, _)| {
            let nic = self.view.vms.get(&vm)?.nics.iter().find(|nic| nic.address.mac == mac)?;
            (nic.network == self.network.uid()).then_some(nic.address.v4)
        };
        SharedAddress { address: shared.address, members: nics.into_iter().filter_map(member).collect() }
    }

    fn route(&self, object: &NetworkObject) -> Option<BgpRoute> {
        let pool = self.view.bgp_pool_of(object)?;
        let previous = object.assignment.as_ref()?.previous_host.and_then(|host| self.view.hosts.get(&host));
        let mut hosts = Vec::new();
        if !pool.hosts.0.is_empty() && object.spec.kind() == NetworkObjectKind::LoadBalancer {
            let selected = self.view.hosts.values().filter(|host| pool.hosts.matches(&host.meta.labels));
            hosts.extend(selected.map(|host| host.meta.name.clone()));
        }
        let is_contested = previous.is_some_and(|host| host.liveness != Liveness::Alive);
        Some(BgpRoute { is_contested, hosts, unhealthy_endpoints: object.observed.unhealthy_endpoints.clone() })
    }

    fn announcement(&mut self, object: &NetworkObject) -> Option<Announcement> {
        let assignment = object.assignment.as_ref()?;
        let host = self.view.hosts.get(&assignment.host?)?;
        let target = match &object.spec {
            NetworkObjectSpec::LoadBalancer(spec) => AnnouncedTarget::Balancer(Balancer {
                name: Some(object.meta.name.clone()),
                inner_address: assignment.inner_address?,
                answers_inside: host.inventory.has_release_0_3(),
                ports: spec.ports.clone(),
                group: spec.vms.as_ref().map(|selector| self.groups.add(selector, true)),
                fixed_endpoints: spec.endpoints.clone(),
                health_check: spec.health_check.clone(),
                preserves_clients: spec.preserves_clients,
            }),
            NetworkObjectSpec::ExternalAddress(spec) => {
                let nic = nic_in(self.view.vms.get(&spec.vm)?, self.network.uid())?;
                AnnouncedTarget::Vm(self.network.spec.address_like(nic.address.v4, assignment.address))
            }
            _ => return None,
        };
        Some(Announcement {
            uid: object.meta.uid,
            address: assignment.address,
            interface: object.pool().and_then(|pool| self.view.address_pool(pool)?.interface.clone()),
            host: host.meta.name.clone(),
            epoch: assignment.epoch,
            route: self.route(object),
            target,
        })
    }
}
