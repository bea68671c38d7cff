//! Commands about secrets.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::project::{QuotaResource, Usage};
use berth_model::secret::Secret;
use berth_model::storage::{Pool, PoolKind};
use berth_model::{Bytes, Meta, Name, Sealed, Timestamp, Uid};

use super::check_revision;
use crate::cluster::{Cluster, iter_by_name};
use crate::command::Precondition;
use crate::kinds::ObjectVersions;
use crate::outcome::{Change, Outcome, Rejection};

pub(super) struct NewSecret<'a> {
    pub(super) uid: Uid,
    pub(super) project: &'a Name,
    pub(super) name: &'a Name,
    pub(super) labels: &'a BTreeMap<String, String>,
    pub(super) size: Bytes,
    pub(super) data: &'a Sealed,
}

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    new: &NewSecret<'_>,
) -> Result<Outcome, Rejection> {
    let NewSecret { uid, project, name, labels, size, data } = *new;
    if cluster.secret(project, name).is_some() {
        return Err(Rejection::NameTaken { kind: "secret".into(), name: name.to_string() });
    }
    check_total_size(cluster, project, size, None)?;
    let meta = Meta { labels: labels.clone(), ..Meta::new(project.clone(), name.clone(), uid, at) };
    cluster.put_secret(changes, Secret { meta, size, data: data.clone() });
    Ok(Outcome::Done)
}

/// Rejects a secret if those of its project would take too much memory on every controller. `replaced` is the size of
/// the secret that it replaces.
fn check_total_size(cluster: &Cluster, project: &Name, size: Bytes, replaced: Option<Bytes>) -> Result<(), Rejection> {
    let usage = cluster.usage(project);
    let without = replaced.map_or(usage, |replaced| usage.minus(&Usage::of_secret(replaced)));
    let count = without.plus(&Usage::of_secret(size)).amount_of(QuotaResource::Secrets);
    let max = Secret::MAX_IN_PROJECT.0;
    if count <= max || count <= usage.amount_of(QuotaResource::Secrets) {
        return Ok(());
    }
    Err(Rejection::LimitExceeded { name: project.to_string(), items: "bytes of secrets".into(), count, max })
}

/// Finds a secret that may be replaced or deleted.
fn find_secret(cluster: &Cluster, project: &Name, name: &Name, expect: Precondition) -> Result<Arc<Secret>, Rejection> {
    let missing = || Rejection::NotFound { kind: "secret".into(), name: name.to_string() };
    let existing = cluster.secret(project, name).ok_or_else(missing)?;
    check_revision("secret", name, existing.meta.revision, expect)?;
    super::storage::check_is_no_key(cluster, project, name)?;
    super::ceph::check_is_no_key(cluster, project, name)?;
    Ok(Arc::clone(existing))
}

/// Replaces the data of a secret. VMs that got the previous data keep it.
pub(super) fn update(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    (project, name): (&Name, &Name),
    uid: Uid,
    (size, data): (Bytes, &Sealed),
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let existing = find_secret(cluster, project, name, expect)?;
    if existing.meta.uid != uid {
        // The data was sealed for an earlier secret with this name, and could not be opened for this one.
        return Err(Rejection::NotFound { kind: "secret".into(), name: uid.to_string() });
    }
    check_total_size(cluster, project, size, Some(existing.size))?;
    let mut meta = existing.meta.clone();
    meta.generation = meta.generation.next();
    cluster.put_secret(changes, Secret { meta, size, data: data.clone() });
    Ok(Outcome::Done)
}

pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    project: &Name,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    find_secret(cluster, project, name, expect)?;
    // Without it, no VM of the pool could start or fail over.
    let needs_it = |pool: &&Pool| matches!(&pool.spec.kind, PoolKind::Rbd(ceph) if ceph.secret.project == *project && ceph.secret.name == *name);
    if let Some(pool) = cluster.pools().find(needs_it) {
        return Err(Rejection::StorageRefused {
            reason: format!("secret {name} has the key of pool {}", pool.meta.name),
        });
    }
    if let Some(peer) = cluster.peer_with_password(project, name) {
        return Err(super::network_object::refused("secret", format!("it has the password of the BGP peer {peer}")));
    }
    if let Some(user) = cluster.setting_with_secret(project, name) {
        return Err(super::settings::refused(format!("{user} needs secret {name}")));
    }
    if let Some(before) = cluster.secrets.remove(&(project.clone(), name.clone())) {
        let revision = cluster.next_revision();
        changes.push(Change { revision, object: ObjectVersions::Secret { before: Some(before), after: None } });
    }
    Ok(Outcome::Done)
}

impl Cluster {
    pub(crate) fn peer_with_password(&self, project: &Name, name: &Name) -> Option<&Name> {
        let mut passwords = self.bgp_peers().filter_map(|(peer, spec)| Some((peer, spec.password.as_ref()?)));
        passwords
            .find(|(_, secret)| (&secret.project, &secret.name) == (project, name))
            .map(|(peer, _)| &peer.meta.name)
    }

    pub fn secret(&self, project: &Name, name: &Name) -> Option<&Arc<Secret>> {
        self.secrets.get(&(project.clone(), name.clone()))
    }

    /// Secrets of one project or of all, sorted by project and name, after the given key.
    pub fn secrets_by_name<'a>(
        &'a self,
        project: Option<&'a Name>,
        after: Option<&'a (Name, Name)>,
    ) -> impl Iterator<Item = &'a Arc<Secret>> + 'a {
        iter_by_name(&self.secrets, project, after)
    }

    pub(crate) fn put_secret(&mut self, changes: &mut Vec<Change>, mut secret: Secret) {
        let revision = self.next_revision();
        secret.meta.revision = revision;
        let after = Arc::new(secret);
        let key = (after.meta.project.clone(), after.meta.name.clone());
        let before = self.secrets.insert(key, Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Secret { before, after: Some(after) } });
    }
}
