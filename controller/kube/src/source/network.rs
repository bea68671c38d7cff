//! The sources of Services and NetworkPolicies. Load balancers and policies of `berth` are not shown as those, which
//! cannot express them.

use std::net::IpAddr;
use std::sync::Arc;

use berth_model::kube::{KubeKind, KubeObject};
use berth_model::network::{NetworkObject, NetworkObjectKind};
use berth_state::Cluster;

#[derive(Clone, Debug)]
pub(crate) struct NetworkObjectSource {
    pub(crate) stored: Arc<KubeObject>,
    /// It has the same name and UID. None if it was deleted with `berth`.
    pub(crate) native: Option<Arc<NetworkObject>>,
    /// Of a load balancer, in the family of its Service.
    pub(crate) inner_address: Option<IpAddr>,
}

impl NetworkObjectSource {
    pub(crate) fn of(view: &Cluster, stored: Arc<KubeObject>) -> Self {
        let native = network_object_of(view, &stored).cloned();
        let inner_address = native.as_deref().and_then(|balancer| view.inner_address(balancer));
        Self { stored, native, inner_address }
    }
}

/// The load balancer of a Service, or the policy of a NetworkPolicy.
pub(crate) fn network_object_of<'a>(view: &'a Cluster, stored: &KubeObject) -> Option<&'a Arc<NetworkObject>> {
    let kind =
        if stored.kind == KubeKind::Service { NetworkObjectKind::LoadBalancer } else { NetworkObjectKind::Policy };
    let found = view.network_object(kind, &stored.meta.project, &stored.name.parse().ok()?);
    found.filter(|found| found.meta.uid == stored.meta.uid)
}
