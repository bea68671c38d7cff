//! Policies, load balancers, further addresses and address pools in the replicated state, with their commands.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::host::Host;
use berth_model::network::{
    AddressPoolSpec, BgpPeerSpec, MacAddress, NetworkObject, NetworkObjectKey, NetworkObjectKind, NetworkObjectSpec,
    ObservedRules,
};
use berth_model::{HostUid, Name, NetworkUid, Uid, VmUid};

use crate::policy_use::policy_of;
use crate::{Body, Change, Cluster, ObjectVersions, Precondition};

/// All need cluster version 2.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NetworkCommand {
    Create {
        uid: Uid,
        project: Name,
        name: Name,
        labels: BTreeMap<String, String>,
        spec: NetworkObjectSpec,
    },
    /// Replaces the spec of the object with this UID.
    Update {
        uid: Uid,
        project: Name,
        name: Name,
        spec: NetworkObjectSpec,
        expect: Precondition,
    },
    Delete {
        key: NetworkObjectKey,
        uid: Uid,
        expect: Precondition,
    },
    /// Lets a NIC use a further address. `uid` is for the shared address, if there is none yet.
    AllowAddress {
        uid: Uid,
        vm: VmUid,
        mac: MacAddress,
        address: IpAddr,
    },
    /// Also for a NIC that no longer exists. The shared address is deleted with its last NIC.
    DisallowAddress {
        project: Name,
        vm: VmUid,
        mac: MacAddress,
        address: IpAddr,
    },
    /// The leader has chosen another host to announce an address.
    Announce {
        key: NetworkObjectKey,
        host: Option<HostUid>,
    },
    /// The leader has heard from the hosts of the object with this UID.
    Observe {
        key: NetworkObjectKey,
        uid: Uid,
        observed: ObservedRules,
    },
}

impl From<NetworkCommand> for Body {
    fn from(command: NetworkCommand) -> Self {
        Self::Network(Box::new(command))
    }
}

/// The right without which nobody changes objects of this kind. For pools it is needed in the whole cluster.
pub const fn right_to_change(kind: NetworkObjectKind) -> Right {
    match kind {
        NetworkObjectKind::Policy => Right::NetworkCreate,
        NetworkObjectKind::LoadBalancer | NetworkObjectKind::ExternalAddress | NetworkObjectKind::SharedAddress => {
            Right::NetworkUse
        }
        NetworkObjectKind::AddressPool | NetworkObjectKind::BgpPeer => Right::HostUpdate,
    }
}

impl NetworkCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Create { .. } => "CreateNetworkObject",
            Self::Update { .. } => "UpdateNetworkObject",
            Self::Delete { .. } => "DeleteNetworkObject",
            Self::AllowAddress { .. } => "AllowAddress",
            Self::DisallowAddress { .. } => "DisallowAddress",
            Self::Announce { .. } => "AnnounceAddress",
            Self::Observe { .. } => "ObserveNetworkObject",
        }
    }

    /// Rights that it needs, each in a project or in the whole cluster. None: no operator may send it.
    pub(crate) fn required_rights(&self, cluster: &Cluster) -> Option<Vec<(Right, Option<Name>)>> {
        let (kind, project) = match self {
            Self::Create { project, spec, .. } | Self::Update { project, spec, .. } => (spec.kind(), project),
            Self::Delete { key, .. } => (key.kind, &key.project),
            Self::AllowAddress { vm, .. } => match cluster.vms.get(vm) {
                Some(vm) => (NetworkObjectKind::SharedAddress, &vm.meta.project),
                None => return Some(Vec::new()),
            },
            Self::DisallowAddress { project, .. } => (NetworkObjectKind::SharedAddress, project),
            Self::Announce { .. } | Self::Observe { .. } => return None,
        };
        // These change who can reach a VM.
        let exposes_vms = kind.is_in_project() && kind != NetworkObjectKind::Policy;
        let rights = [right_to_change(kind)].into_iter().chain(exposes_vms.then_some(Right::VmUpdate));
        let mut rights: Vec<_> = rights.map(|right| (right, kind.is_in_project().then(|| project.clone()))).collect();
        if let Self::Create { spec, .. } | Self::Update { spec, .. } = self
            && let NetworkObjectSpec::BgpPeer(peer) = spec
        {
            rights.extend(peer.password.iter().map(|secret| (Right::SecretUse, Some(secret.project.clone()))));
        }
        Some(rights)
    }
}

impl Cluster {
    pub fn network_object(&self, kind: NetworkObjectKind, project: &Name, name: &Name) -> Option<&Arc<NetworkObject>> {
        self.network_objects.get(&NetworkObjectKey { kind, project: project.clone(), name: name.clone() })
    }

    /// Objects of one kind in one project or in all, sorted by project and name.
    pub fn network_objects_of<'a>(
        &'a self,
        kind: NetworkObjectKind,
        project: Option<&'a Name>,
    ) -> impl Iterator<Item = &'a Arc<NetworkObject>> {
        let lowest: Name = "0".parse().expect("a digit is a valid name");
        let first = NetworkObjectKey { kind, project: project.unwrap_or(&lowest).clone(), name: lowest };
        let is_wanted =
            move |key: &NetworkObjectKey| key.kind == kind && project.is_none_or(|name| key.project == *name);
        self.network_objects.range(first..).take_while(move |(key, _)| is_wanted(key)).map(|(_, object)| object)
    }

    /// The objects of all kinds that belong to a project.
    pub fn network_objects_in<'a>(&'a self, project: &'a Name) -> impl Iterator<Item = &'a Arc<NetworkObject>> {
        use NetworkObjectKind::{ExternalAddress, LoadBalancer, Policy, SharedAddress};
        let kinds = [Policy, LoadBalancer, ExternalAddress, SharedAddress];
        kinds.into_iter().flat_map(move |kind| self.network_objects_of(kind, Some(project)))
    }

    /// All address pools, sorted by name.
    pub fn address_pools(&self) -> impl Iterator<Item = (&Name, &AddressPoolSpec)> {
        self.network_objects_of(NetworkObjectKind::AddressPool, None).filter_map(|object| match &object.spec {
            NetworkObjectSpec::AddressPool(pool) => Some((&object.meta.name, pool)),
            _ => None,
        })
    }

    /// Whether the cluster version has BGP, options of NICs, and provider networks beside hosts (decision 40).
    pub fn has_site_networks(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    /// Whether the daemon of a host is so old that it would masquerade a routed network, or apply no policy in a provider network.
    pub fn is_too_old_for(&self, host: &Host, network: NetworkUid) -> bool {
        if host.inventory.has_release_0_4() || !self.has_site_networks() {
            return false;
        }
        let Some(network) = self.networks.get(&network) else { return false };
        let mut policies = self.network_objects_of(NetworkObjectKind::Policy, Some(&network.meta.project));
        network.spec.is_routed()
            || !network.spec.is_overlay() && policies.any(|policy| policy.spec.network() == Some(&network.meta.name))
    }

    pub fn bgp_peers(&self) -> impl Iterator<Item = (&NetworkObject, &BgpPeerSpec)> {
        self.network_objects_of(NetworkObjectKind::BgpPeer, None).filter_map(|object| match &object.spec {
            NetworkObjectSpec::BgpPeer(peer) => Some((&**object, peer)),
            _ => None,
        })
    }

    /// The pool of an object's address, if that is announced by BGP.
    pub fn bgp_pool_of(&self, object: &NetworkObject) -> Option<&AddressPoolSpec> {
        self.address_pool(object.pool()?).filter(|pool| pool.uses_bgp)
    }

    pub fn address_pool(&self, name: &Name) -> Option<&AddressPoolSpec> {
        match &self.network_object(NetworkObjectKind::AddressPool, &Name::default_project(), name)?.spec {
            NetworkObjectSpec::AddressPool(pool) => Some(pool),
            _ => None,
        }
    }

    /// The address in its network that an object keeps from NICs. That network exists as long as the object.
    pub fn reserved_address(&self, object: &NetworkObject) -> Option<Ipv4Addr> {
        match &object.spec {
            NetworkObjectSpec::SharedAddress(shared) => {
                self.network_by_name(&object.meta.project, &shared.network)?.spec.v4_address_for(shared.address)
            }
            _ => object.assignment.as_ref()?.inner_address,
        }
    }

    /// The address of a load balancer in its network, in the family of its outside address.
    pub fn inner_address(&self, balancer: &NetworkObject) -> Option<IpAddr> {
        let network = self.network_by_name(&balancer.meta.project, balancer.spec.network()?)?;
        let assignment = balancer.assignment.as_ref()?;
        Some(network.spec.address_like(assignment.inner_address?, assignment.address))
    }

    /// Stores or removes an object, updates the indices, and returns the previous one.
    pub(crate) fn replace_network_object(
        &mut self,
        key: &NetworkObjectKey,
        after: Option<&Arc<NetworkObject>>,
    ) -> Option<Arc<NetworkObject>> {
        let before = match after {
            Some(after) => self.network_objects.insert(key.clone(), Arc::clone(after)),
            None => self.network_objects.remove(key),
        };
        let [old, new] = [before.as_ref(), after].map(|object| self.reserved_address(object?));
        self.ipam.replace_address(old, new);
        for (object, change) in [(before.as_ref(), -1), (after, 1)] {
            let Some(assignment) = object.and_then(|object| object.assignment.as_ref()) else { continue };
            let count = self.assigned_addresses.remove(&assignment.address).unwrap_or(0).saturating_add_signed(change);
            self.assigned_addresses.extend((count > 0).then_some((assignment.address, count)));
        }
        let [old, new] = [before.as_ref(), after].map(|object| policy_of(object?));
        if old != new {
            let mut used = self.policy_use.remove(&key.project).unwrap_or_default();
            used.replace(old, new);
            self.policy_use.extend((used.policies > 0).then(|| (key.project.clone(), used)));
        }
        before
    }

    /// Stores or removes an object at the next revision.
    pub(crate) fn set_network_object(
        &mut self,
        changes: &mut Vec<Change>,
        key: &NetworkObjectKey,
        object: Option<NetworkObject>,
    ) {
        let revision = self.next_revision();
        let after = object.map(|mut object| {
            object.meta.revision = revision;
            Arc::new(object)
        });
        let before = self.replace_network_object(key, after.as_ref());
        changes.push(Change { revision, object: ObjectVersions::NetworkObject { before, after } });
    }
}
