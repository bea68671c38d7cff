//! The owners of a cordon. A host takes VMs again when the last one has let go, or when an operator uncordons it.

use berth_model::HostUid;
use berth_model::host::{CordonOwner, Host};

use super::host_admin;
use crate::{Change, Cluster, HostPatch, Precondition};

/// Notes the owner of a host that it has just cordoned, or that was cordoned `before`.
pub(super) fn add_owner(cluster: &Cluster, before: &Host, host: &mut Host, owner: CordonOwner) {
    if !cluster.has_claims() {
        return;
    }
    if before.spec.cordoned && before.spec.cordoned_by.is_empty() {
        let mut machines = cluster.updates.machines.values();
        let is_of_rollout = machines.any(|machine| machine.holds_cordon && machine.plan.host == Some(host.uid()));
        host.spec.cordoned_by.insert(if is_of_rollout { CordonOwner::Rollout } else { CordonOwner::Operator });
    }
    host.spec.cordoned_by.insert(owner);
}

pub(super) fn has_other_owner(cluster: &Cluster, host: HostUid, owner: CordonOwner) -> bool {
    cluster.hosts.get(&host).is_some_and(|host| host.spec.cordoned_by.iter().any(|other| *other != owner))
}

pub(super) fn let_go(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: HostUid, owner: CordonOwner) {
    if has_other_owner(cluster, uid, owner) {
        let mut host = Host::clone(&cluster.hosts[&uid]);
        if host.spec.cordoned_by.remove(&owner) {
            host.meta.generation = host.meta.generation.next();
            cluster.put_host(changes, host);
        }
    } else {
        let patch = HostPatch { cordoned: Some(false), ..HostPatch::default() };
        // This is refused only for a host that was removed.
        drop(host_admin::update(cluster, changes, uid, &patch, Precondition::default()));
    }
}
