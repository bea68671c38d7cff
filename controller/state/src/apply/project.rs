//! Commands about projects.

use std::collections::BTreeMap;

use berth_model::image::Image;
use berth_model::kube::{KubeKey, KubeKind};
use berth_model::project::{Project, Quota, QuotaResource};
use berth_model::{Meta, Name, Timestamp, Uid};

use super::check_revision;
use crate::cluster::Cluster;
use crate::command::{LabelChanges, Precondition};
use crate::outcome::{Change, Outcome, Rejection};

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: Uid,
    name: &Name,
    labels: &BTreeMap<String, String>,
    quota: &Quota,
) -> Result<Outcome, Rejection> {
    if cluster.projects.contains_key(name) {
        return Err(Rejection::NameTaken { kind: "project".into(), name: name.to_string() });
    }
    let meta = Meta { labels: labels.clone(), ..Meta::new(Name::default_project(), name.clone(), uid, at) };
    let default_protection = berth_model::failover::Protection::Off;
    let first_revision = cluster.checks_time().then(|| cluster.revision.next());
    cluster.put_project(changes, Project { meta, quota: quota.clone(), default_protection, first_revision });
    Ok(Outcome::Done)
}

fn find_project(cluster: &Cluster, name: &Name, expect: Precondition) -> Result<Project, Rejection> {
    let project = cluster.projects.get(name).ok_or_else(|| Rejection::ProjectNotFound { name: name.clone() })?;
    check_revision("project", name, project.meta.revision, expect)?;
    Ok(Project::clone(project))
}

/// A quota may be lower than the current usage. Then nothing is removed, and nothing can be added until the usage has
/// decreased.
pub(super) fn update(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    quota: &BTreeMap<QuotaResource, Option<u64>>,
    labels: &LabelChanges,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = find_project(cluster, name, expect)?;
    let mut project = before.clone();
    project.meta.labels = super::labels::changed("project", &before.meta, &labels.set, &labels.remove)?;
    for (resource, limit) in quota {
        match limit {
            Some(limit) => project.quota.insert(*resource, *limit),
            None => project.quota.remove(resource),
        };
    }
    if project.quota != before.quota {
        project.meta.generation = project.meta.generation.next();
    }
    if project != before {
        cluster.put_project(changes, project);
    }
    Ok(Outcome::Done)
}

/// Also deletes the networks of the project. They may have been created automatically, and no VM has a NIC in them.
pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    find_project(cluster, name, expect)?;
    let usage = cluster.usage(name);
    let amounts = [QuotaResource::Vms, QuotaResource::Volumes, QuotaResource::Secrets]
        .map(|resource| (resource, usage.amount_of(resource)));
    let mut images = cluster.images.values().map(|image| &image.meta);
    let kept_image = images.find(|image| image.project == *name && Image::is_kept(&image.labels));
    let contents: Vec<_> = amounts
        .iter()
        .filter(|(_, amount)| *amount > 0)
        .map(|(resource, amount)| format!("{resource}: {}", resource.format_amount(*amount)))
        .chain(cluster.snapshots_by_name(Some(name), None).next().map(|first| format!("snapshot {}", first.name)))
        .chain(
            cluster.guest_clusters_by_name(Some(name), None).map(|guest| format!("guest cluster {}", guest.meta.name)),
        )
        .chain(kept_image.map(|image| format!("image {}", image.name)))
        .chain((cluster.kube.size_in(name) > 0).then(|| "objects of the Kubernetes API".to_owned()))
        .collect();
    if !contents.is_empty() {
        return Err(Rejection::ProjectInUse { name: name.clone(), contents: contents.join(", ") });
    }
    if *name == Name::default_project() {
        return Err(Rejection::BuiltIn { kind: "project".into(), name: name.to_string() });
    }
    super::budget::forget_project(cluster, changes, name);
    super::network_object::forget_project(cluster, changes, name);
    let networks: Vec<_> = cluster.networks_by_name(Some(name), None).map(|network| network.uid()).collect();
    for network in networks {
        cluster.remove_network(changes, network);
    }
    super::account::remove_project_grants(cluster, changes, name);
    super::storage::forget_project(cluster, changes, name);
    super::migration::forget_project(cluster, changes, name);
    let namespace = KubeKey::new(KubeKind::Namespace, name, name.as_str());
    if cluster.kube.get(&namespace).is_some() {
        cluster.set_kube_object(changes, &namespace, None);
    }
    cluster.remove_project(changes, name);
    Ok(Outcome::Done)
}
