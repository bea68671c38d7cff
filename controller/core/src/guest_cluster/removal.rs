//! Deletes what a guest cluster has besides its nodes.

use std::sync::Arc;

use berth_model::Name;
use berth_model::guest_cluster::GuestCluster;
use berth_model::kube::{KubeAction, KubeObject};
use berth_model::network::NetworkObjectKind;
use berth_state::guest_clusters::GuestClusterCommand;
use berth_state::kube::KubeCommand;
use berth_state::{Body, Cluster, Precondition};

use super::parts::{MAX_BATCH_LENGTH, key_of, transaction};
use crate::admit::{self, Target};
use crate::error::Error;

/// So much of the objects of the Kubernetes API fits into one entry.
const MAX_BATCH_BYTES: u64 = 1 << 20;

/// The next commands for a cluster that is deleted, besides those for its VMs.
pub(super) fn removal(view: &Cluster, cluster: &GuestCluster) -> Result<Vec<Body>, Error> {
    // The duty of the Kubernetes API deletes their volumes and load balancers. No client is left that could end a finalizer.
    let is_untouched = |object: &&Arc<KubeObject>| !object.meta.is_deleting() || !object.meta.finalizers.is_empty();
    let (mut deletions, mut bytes) = (Vec::<Body>::new(), 0);
    for object in view.kube_objects_of(cluster).filter(is_untouched).take(MAX_BATCH_LENGTH) {
        bytes += object.size().0;
        if bytes > MAX_BATCH_BYTES && !deletions.is_empty() {
            break;
        }
        let mut object = Box::new(KubeObject::clone(object));
        let expect = Precondition { revision: Some(object.meta.revision) };
        object.meta.deleted_at.get_or_insert(view.last_entry_time);
        object.meta.finalizers.clear();
        deletions.push(KubeCommand::Put { action: KubeAction::Delete, object, is_new: false, expect }.into());
    }
    if !cluster.nodes.is_empty() || view.kube_objects_of(cluster).next().is_some() {
        return Ok(deletions);
    }
    let (project, name, _) = key_of(cluster);
    let target = |name: Name| Target::named(project.as_str(), name.as_str());
    let mut steps = vec![
        GuestClusterCommand::Remove { project: project.clone(), name, expect: key_of(cluster).2 }.into(),
        admit::delete_network_object(view, NetworkObjectKind::LoadBalancer, &target(cluster.balancer_name()))?,
    ];
    // With those that users have added to it, which would otherwise apply to the next cluster of this name.
    let policies = view.network_objects_of(NetworkObjectKind::Policy, Some(&project));
    for policy in policies.filter(|policy| policy.spec.network() == Some(&cluster.network_name())) {
        steps.push(admit::delete_network_object(view, NetworkObjectKind::Policy, &target(policy.meta.name.clone()))?);
    }
    steps.push(admit::delete_network(view, &target(cluster.network_name()))?);
    steps.extend(cluster.secret_names().filter_map(|name| admit::delete_secret(view, &target(name)).ok()));
    // A VM of a user may keep the network for days, and each attempt would be an entry of the log.
    let bodies = vec![transaction(steps)];
    let batch = crate::reconcile::build_leader_batch(bodies.clone(), view.last_entry_time);
    for answer in berth_state::apply::apply(&mut view.clone(), &batch).0 {
        answer.result?;
    }
    Ok(bodies)
}
