//! Decides to which nodes the load balancers lead. They select VMs by the label of their role.
//!
//! A health check only shows that some API server answers, not that it has the cluster's data and today's rights.

use std::collections::BTreeMap;

use berth_model::guest_cluster::{GuestCluster, GuestNode, NodeStage, ROLE_LABEL};
use berth_state::{Body, Cluster, Precondition};

use super::findings::{Findings, vm_of};
use super::parts::vm_labels;

/// The labels of a new VM. A backup has the rights of its time, so its node gets no clients before the leader has renewed them.
pub(super) fn first_labels(cluster: &GuestCluster, node: &GuestNode) -> BTreeMap<String, String> {
    let mut labels = vm_labels(cluster, node);
    if node.is_founder && cluster.requests.restore.is_some() {
        labels.remove(ROLE_LABEL);
    }
    labels
}

/// The command that adds a node to the load balancers, or removes it.
pub(super) fn change(view: &Cluster, cluster: &GuestCluster, findings: &Findings, node: &GuestNode) -> Option<Body> {
    let is_balanced = vm_of(view, node)?.meta.labels.contains_key(ROLE_LABEL);
    // The founder's user data would make an empty cluster with the same keys, whose workers end all pods.
    let may_be_empty = findings.strangers.contains(&node.name) || node.is_founder && has_lost_disk(view, cluster, node);
    let may_have_old_rights = node.is_founder && cluster.requests.restore.is_some() && !cluster.are_holders_bound();
    // An API server fails from the moment its member is removed, so it leaves the load balancer before.
    let must_leave = node.stage == NodeStage::Leaving || may_be_empty || may_have_old_rights;
    let (set, remove) = match (is_balanced, must_leave) {
        (true, true) => (BTreeMap::new(), vec![ROLE_LABEL.to_owned()]),
        (false, false) if may_serve(view, cluster, findings, node) => (vm_labels(cluster, node), Vec::new()),
        _ => return None,
    };
    Some(Body::SetLabels { vm: node.vm, set, remove, expect: Precondition::default() })
}

/// Whether a member has left a boot disk on a dead host, and no API server shows that this was before it joined.
pub(super) fn has_lost_disk(view: &Cluster, cluster: &GuestCluster, node: &GuestNode) -> bool {
    !cluster.observed.api_problem.is_empty() && is_member_with_new_disk(view, node)
}

pub(super) fn is_member_with_new_disk(view: &Cluster, node: &GuestNode) -> bool {
    is_joined_member(node) && vm_of(view, node).is_some_and(|vm| !view.former_boot_disks(vm).is_empty())
}

pub(super) fn is_joined_member(node: &GuestNode) -> bool {
    node.is_control_plane() && matches!(node.stage, NodeStage::Joined | NodeStage::Draining)
}

fn may_serve(view: &Cluster, cluster: &GuestCluster, findings: &Findings, node: &GuestNode) -> bool {
    if node.stage >= NodeStage::Leaving {
        return false;
    }
    if !node.is_founder {
        // An adopted VM has lost its labels.
        return node.is_outdated;
    }
    let answer = findings.answer.as_ref();
    let has_data = answer.is_some_and(|answer| answer.server == node.name || answer.survey.votes(view, node));
    has_data && cluster.are_holders_bound()
}
