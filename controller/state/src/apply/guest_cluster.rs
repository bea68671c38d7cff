//! Commands about guest clusters, and the protection of their parts.

use std::collections::BTreeMap;

use berth_model::guest_cluster::{
    GuestCluster, GuestClusterSpec, GuestNode, GuestRequest, GuestRequests, NodeStage, ObservedGuestCluster,
};
use berth_model::network::{NetworkObjectKey, NetworkObjectKind};
use berth_model::{ActorRole, Meta, Name};

use super::check_revision;
use crate::guest_clusters::GuestClusterCommand;
use crate::network_objects::NetworkCommand;
use crate::{Body, Change, Cluster, Command, Outcome, Precondition, Rejection};

const KIND: &str = "guest cluster";

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &GuestClusterCommand,
) -> Result<Outcome, Rejection> {
    let at = cluster.last_entry_time;
    let (project, name, object) = match command {
        GuestClusterCommand::Create { uid, project, name, labels, spec } => {
            let meta = Meta { labels: labels.clone(), ..Meta::new(project.clone(), name.clone(), *uid, at) };
            (project, name, Some(create(cluster, meta, spec)?))
        }
        GuestClusterCommand::Update { project, name, labels, spec, expect } => {
            (project, name, Some(update(cluster, find(cluster, project, name, *expect)?, labels, spec)?))
        }
        GuestClusterCommand::Delete { project, name, expect } => {
            let mut object = find(cluster, project, name, *expect)?.clone();
            if object.meta.is_delete_protected() {
                return Err(refused(name, &format!("is protected by its label {}", Meta::DELETE_PROTECTION_LABEL)));
            }
            object.meta.deleted_at.get_or_insert(at);
            (project, name, Some(object))
        }
        GuestClusterCommand::Note { project, name, nodes, observed, expect } => {
            (project, name, Some(note(cluster, find(cluster, project, name, *expect)?, nodes, observed)?))
        }
        GuestClusterCommand::Request { project, name, uid, request, expect } => {
            let before = find(cluster, project, name, *expect)?;
            if before.meta.uid != *uid || before.meta.is_deleting() {
                return Err(refused(name, "is being deleted, or was deleted"));
            }
            (project, name, Some(with_request(before.clone(), request)?))
        }
        GuestClusterCommand::Remove { project, name, expect } => {
            let object = find(cluster, project, name, *expect)?;
            if !object.meta.is_deleting()
                || !object.nodes.is_empty()
                || cluster.kube_objects_of(object).next().is_some()
            {
                return Err(refused(name, "is still in use"));
            }
            (project, name, None)
        }
    };
    if cluster.guest_cluster(project, name).map(AsRef::as_ref) != object.as_ref() {
        cluster.set_guest_cluster(changes, (project.clone(), name.clone()), object);
    }
    Ok(Outcome::Done)
}

fn refused(name: &Name, reason: &str) -> Rejection {
    Rejection::GuestClusterRefused { reason: format!("{KIND} {name:?} {reason}") }
}

fn find<'a>(
    cluster: &'a Cluster,
    project: &Name,
    name: &Name,
    expect: Precondition,
) -> Result<&'a GuestCluster, Rejection> {
    let missing = || Rejection::NotFound { kind: KIND.into(), name: name.to_string() };
    let object = cluster.guest_cluster(project, name).ok_or_else(missing)?;
    check_revision(KIND, name, object.meta.revision, expect)?;
    Ok(object)
}

fn create(cluster: &Cluster, meta: Meta, spec: &GuestClusterSpec) -> Result<GuestCluster, Rejection> {
    let (project, name) = (meta.project.clone(), meta.name.clone());
    if cluster.guest_cluster(&project, &name).is_some() {
        return Err(Rejection::NameTaken { kind: KIND.into(), name: name.to_string() });
    }
    if name.as_str().len() > GuestCluster::MAX_NAME_LENGTH {
        return Err(refused(&name, "has too long a name"));
    }
    let object = GuestCluster::new(meta, spec.clone());
    // The leader would take it for its own.
    if let Some(taken) =
        [object.keys_name(), object.token_name()].iter().find(|name| cluster.secret(&project, name).is_some())
    {
        return Err(Rejection::NameTaken { kind: "secret".into(), name: taken.to_string() });
    }
    check_references(cluster, &object)?;
    Ok(object)
}

fn update(
    cluster: &Cluster,
    before: &GuestCluster,
    labels: &BTreeMap<String, String>,
    spec: &GuestClusterSpec,
) -> Result<GuestCluster, Rejection> {
    let fixed = |spec: &GuestClusterSpec| (spec.networking.clone(), spec.is_slow);
    if before.meta.is_deleting() {
        return Err(refused(&before.meta.name, "is being deleted"));
    }
    if fixed(&before.spec) != fixed(spec) {
        return Err(refused(&before.meta.name, "cannot get other subnets, resolvers or timeouts"));
    }
    let mut object = GuestCluster { spec: spec.clone(), ..before.clone() };
    object.meta.labels.clone_from(labels);
    if before.spec != *spec {
        object.meta.generation = before.meta.generation.next();
    }
    if before.spec.addons != spec.addons || before.spec.has_autoscaler() != spec.has_autoscaler() {
        object.observed.addons_applied_with.clear();
    }
    for node in &mut object.nodes {
        node.is_outdated |= before.spec.ssh_keys != spec.ssh_keys;
    }
    check_references(cluster, &object)?;
    Ok(object)
}

fn with_request(mut object: GuestCluster, request: &GuestRequest) -> Result<GuestCluster, Rejection> {
    let (name, requests) = (&object.meta.name, &mut object.requests);
    match request {
        GuestRequest::AddHolder { holder, .. } if requests.holders.contains_key(holder) => {}
        GuestRequest::AddHolder { .. } if requests.holders.len() >= GuestRequests::MAX_HOLDERS => {
            return Err(refused(name, "has kubeconfigs of too many accounts; revoke some"));
        }
        GuestRequest::AddHolder { holder, id } => {
            requests.holders.insert(holder.clone(), id.clone());
            requests.holders_generation += 1;
        }
        GuestRequest::Revoke { holders, token } => {
            requests.holders.retain(|holder, _| !holders.contains(holder));
            requests.holders_generation += 1;
            if *token {
                requests.token_generation += 1;
                object.observed.addons_applied_with.clear();
            }
        }
        GuestRequest::BackUp => requests.backups += 1,
        GuestRequest::Restore(_) if !object.observed.has_been_ready => {
            return Err(refused(name, "has never been ready"));
        }
        GuestRequest::Restore(backup) => {
            requests.restore = Some(backup.clone());
            // The backup has the holders and the add-ons of its time.
            requests.holders_generation += 1;
            object.observed.addons_applied_with.clear();
            object.observed.is_settled = false;
            for node in
                object.nodes.iter_mut().filter(|node| node.is_control_plane() && node.stage < NodeStage::Deleting)
            {
                (node.stage, node.is_ready, node.has_failed) = (NodeStage::Deleting, false, false);
                node.leaves_because = "the control plane is restored".into();
            }
        }
    }
    Ok(object)
}

fn check_references(cluster: &Cluster, object: &GuestCluster) -> Result<(), Rejection> {
    match cluster.missing_part_of(object) {
        Some((kind, name)) => Err(Rejection::NotFound { kind: kind.into(), name: name.to_string() }),
        None => Ok(()),
    }
}

fn note(
    cluster: &Cluster,
    before: &GuestCluster,
    nodes: &[GuestNode],
    observed: &ObservedGuestCluster,
) -> Result<GuestCluster, Rejection> {
    for earlier in &before.nodes {
        let is_kept = match nodes.iter().find(|node| node.vm == earlier.vm) {
            Some(node) => node.stage >= earlier.stage,
            None => !cluster.vms.contains_key(&earlier.vm),
        };
        if !is_kept {
            return Err(refused(&before.meta.name, &format!("would lose track of its node {}", earlier.name)));
        }
    }
    // Invariant: One founder.
    let is_founding = |node: &GuestNode| node.is_founder && before.node_of_vm(node.vm).is_none();
    let staying = nodes.iter().filter(|node| node.stage < NodeStage::Deleting);
    let is_restored = before.requests.restore.is_some();
    // The workers of a restored cluster go on.
    let is_of_earlier_founder = |node: &GuestNode| {
        !node.is_founder && node.stage > NodeStage::Waiting && (node.is_control_plane() || !is_restored)
    };
    if nodes.iter().any(is_founding)
        && (before.observed.has_been_ready && !is_restored
            || staying.clone().filter(|node| node.is_founder).count() > 1
            || staying.clone().any(is_of_earlier_founder))
    {
        return Err(refused(&before.meta.name, "cannot be founded twice"));
    }
    let mut object = GuestCluster { nodes: nodes.to_vec(), observed: observed.clone(), ..before.clone() };
    if nodes.iter().any(|node| node.is_founder && node.stage == NodeStage::Joined) {
        object.requests.restore = None;
    }
    Ok(object)
}

/// Rejects a command that would take a part away from a guest cluster. Its VMs are not protected here: it replaces them.
pub(super) fn check_parts(cluster: &Cluster, command: &Command) -> Result<(), Rejection> {
    if cluster.guest_clusters.is_empty() {
        return Ok(());
    }
    let is_leader = command.actor.role == ActorRole::Controller;
    let check = |project: Option<&Name>, kind: &str, name: &Name, has: &dyn Fn(&GuestCluster) -> bool| match cluster
        .guest_clusters_by_name(project, None)
        .find(|owner| has(owner))
    {
        Some(owner) => Err(refused(&owner.meta.name, &format!("needs the {kind} {name:?} as it is"))),
        None => Ok(()),
    };
    let check_object = |key: &NetworkObjectKey| {
        check(Some(&key.project), key.kind.name(), &key.name, &|owner| {
            key.kind == NetworkObjectKind::Policy && owner.policy_name() == key.name
                || key.kind == NetworkObjectKind::LoadBalancer && owner.balancer_name() == key.name
        })
    };
    match &command.body {
        Body::CreateSecret { .. } if is_leader => Ok(()),
        // It replaces the token of the add-ons.
        Body::UpdateSecret { .. } if is_leader && cluster.info.is_some_and(|info| info.version >= 4) => Ok(()),
        Body::CreateSecret { project, name, .. }
        | Body::UpdateSecret { project, name, .. }
        | Body::DeleteSecret { project, name, .. } => {
            check(Some(project), "secret", name, &|owner| owner.secret_names().any(|own| own == *name))
        }
        Body::DeleteImage { name } => check(None, "image", name, &|owner| owner.spec.image == *name),
        Body::Network(command) => match &**command {
            NetworkCommand::Update { project, name, spec, .. } if !is_leader => {
                check_object(&NetworkObjectKey { kind: spec.kind(), project: project.clone(), name: name.clone() })
            }
            NetworkCommand::Delete { key, .. } => check_object(key),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

impl Cluster {
    /// Kind and name of something that a guest cluster has from its creation to its removal, and that does not exist.
    pub(crate) fn missing_part_of(&self, object: &GuestCluster) -> Option<(&'static str, Name)> {
        let project = &object.meta.project;
        let parts = [
            (NetworkObjectKind::LoadBalancer, object.balancer_name()),
            (NetworkObjectKind::Policy, object.policy_name()),
        ];
        let mut secrets = object.spec.files().map(|file| &file.secret);
        // The load balancer keeps the network.
        (parts.into_iter().find(|(kind, name)| self.network_object(*kind, project, name).is_none()))
            .map(|(kind, name)| (kind.name(), name))
            .or_else(|| secrets.find(|name| self.secret(project, name).is_none()).map(|name| ("secret", name.clone())))
            .or_else(|| (!self.images.contains_key(&object.spec.image)).then(|| ("image", object.spec.image.clone())))
    }
}
