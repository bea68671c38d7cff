//! Queries of the history: lists of changes, and objects at earlier revisions.

use berth_model::access::{Account, Right, Role};
use berth_model::credential::{Authority, Token};
use berth_model::host::Host;
use berth_model::image::Image;
use berth_model::instancetype::{InstanceType, Preference};
use berth_model::network::{Network, NetworkObject};
use berth_model::project::Project;
use berth_model::secret::Secret;
use berth_model::storage::{Job, Pool, Snapshot, StorageClass};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{Actor, Name, Revision, Timestamp};

use super::{ChainError, ChangeRecord, History, ObjectKind, ObjectRef, VerifiedChain};
use crate::cluster::Cluster;
use crate::record::{self, RecordError};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ObjectKey<'a> {
    pub kind: ObjectKind,
    /// For hosts and other objects of the cluster, the default project.
    pub project: &'a Name,
    pub name: &'a Name,
}

/// Filter for changes in the history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Query<'a> {
    /// Only changes that this actor may see; none: all.
    pub visible_to: Option<&'a Actor>,
    pub kind: Option<ObjectKind>,
    pub object: Option<ObjectKey<'a>>,
    /// Name of an actor, such as `ada`, or role and name, such as `operator/ada`.
    pub actor: Option<&'a str>,
    /// Only changes after this revision.
    pub after: Option<Revision>,
    /// Only changes up to this revision.
    pub until: Option<Revision>,
}

/// An object at an earlier revision, without its secret.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoredObject {
    Vm(Box<Vm>),
    Host(Box<Host>),
    Image(Box<Image>),
    InstanceType(Box<InstanceType>),
    Preference(Box<Preference>),
    Network(Box<Network>),
    Volume(Box<Volume>),
    Project(Box<Project>),
    Account(Box<Account>),
    Role(Box<Role>),
    Token(Box<Token>),
    Authority(Box<Authority>),
    Secret(Box<Secret>),
    Pool(Box<Pool>),
    StorageClass(Box<StorageClass>),
    Snapshot(Box<Snapshot>),
    Job(Box<Job>),
    NetworkObject(Box<NetworkObject>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PastObject {
    /// Its revision is that of its last change.
    pub object: StoredObject,
    /// The change that created this version, if it is still known.
    pub created_by_change: Option<ChangeRecord>,
    /// The change that ended this version, if there was one.
    pub ended_by_change: Option<ChangeRecord>,
}

impl PastObject {
    /// Creation time of the object.
    pub fn created_at(&self) -> Timestamp {
        let meta = match &self.object {
            StoredObject::Vm(held) => &held.meta,
            StoredObject::Host(held) => &held.meta,
            StoredObject::Image(held) => &held.meta,
            StoredObject::InstanceType(held) => &held.meta,
            StoredObject::Preference(held) => &held.meta,
            StoredObject::Network(held) => &held.meta,
            StoredObject::Volume(held) => &held.meta,
            StoredObject::Project(held) => &held.meta,
            StoredObject::Account(held) => &held.meta,
            StoredObject::Role(held) => &held.meta,
            StoredObject::Token(held) => &held.meta,
            StoredObject::Authority(held) => &held.meta,
            StoredObject::Secret(held) => &held.meta,
            StoredObject::Pool(pool) => &pool.meta,
            StoredObject::StorageClass(class) => &class.meta,
            StoredObject::Snapshot(snapshot) => &snapshot.meta,
            StoredObject::Job(job) => &job.meta,
            StoredObject::NetworkObject(object) => &object.meta,
        };
        meta.created_at
    }
}

/// Why a query of the history failed.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error("revision {requested} is no longer available: the history starts at revision {oldest} (compacted)")]
    Compacted { requested: Revision, oldest: Revision },
    #[error("revision {requested} does not exist yet: the latest revision is {newest}")]
    FutureRevision { requested: Revision, newest: Revision },
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    BrokenChain(#[from] ChainError),
}

/// Checks that the history covers this revision.
fn check_revision_available(cluster: &Cluster, asked: Revision) -> Result<(), HistoryError> {
    let (oldest, newest) = (cluster.history.oldest_revision(), cluster.revision);
    if asked < oldest {
        return Err(HistoryError::Compacted { requested: asked, oldest });
    }
    if asked > newest {
        return Err(HistoryError::FutureRevision { requested: asked, newest });
    }
    Ok(())
}

impl History {
    /// Passes each record after `after` to `see`, newest first, until it returns false.
    pub(crate) fn walk_newest_first(
        &self,
        after: Revision,
        mut see: impl FnMut(ChangeRecord) -> bool,
    ) -> Result<(), RecordError> {
        for (revision, encoded) in self.unsealed_records.iter().rev() {
            if *revision <= after {
                return Ok(());
            }
            for record in record::decode_history(encoded)? {
                if !see(record) {
                    return Ok(());
                }
            }
        }
        for block in self.blocks.iter().rev() {
            if block.last_revision <= after {
                return Ok(());
            }
            for record in block.unpack()?.into_iter().rev() {
                if record.revision <= after || !see(record) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

impl Query<'_> {
    fn is_visible(&self, cluster: &Cluster, record: &ChangeRecord) -> bool {
        let may_see = |asker: &Actor| {
            if record.kind.is_in_project() {
                cluster.may_read_history(asker, Right::HistoryRead, &record.project, record.changed_at)
            } else {
                cluster.is_allowed(asker, Right::HistoryRead, None)
            }
        };
        self.visible_to.is_none_or(may_see)
    }

    pub(super) fn matches(&self, record: &ChangeRecord) -> bool {
        let object = self.object.is_none_or(|asked| {
            asked.kind == record.kind && *asked.project == record.project && *asked.name == record.name
        });
        let actor = self.actor.is_none_or(|asked| asked == record.actor.name || asked == record.actor.to_string());
        let kind = self.kind.is_none_or(|asked| asked == record.kind);
        object && kind && actor && self.until.is_none_or(|until| record.revision <= until)
    }
}

/// Newest changes that match, at most `limit`, newest first, and whether there are older ones.
pub fn list_changes(
    cluster: &Cluster,
    question: &Query<'_>,
    limit: usize,
) -> Result<(Vec<ChangeRecord>, bool), HistoryError> {
    if let Some(after) = question.after {
        check_revision_available(cluster, after)?;
    }
    let mut found = Vec::new();
    let mut more = false;
    cluster.history.walk_newest_first(question.after.unwrap_or_default(), |record| {
        if question.matches(&record) && question.is_visible(cluster, &record) {
            more = found.len() == limit;
            if !more {
                found.push(record);
            }
        }
        !more
    })?;
    Ok((found, more))
}

/// Checks the chain of the history, and returns the link at this revision, or at the end.
pub fn verify_chain(cluster: &Cluster, at: Option<Revision>) -> Result<VerifiedChain, HistoryError> {
    if let Some(at) = at {
        check_revision_available(cluster, at)?;
    }
    Ok(super::verify_links(&cluster.history, at)?)
}

/// Returns an object at an earlier revision; none if there was none with this name.
pub fn object_at(
    cluster: &Cluster,
    asked: &ObjectKey<'_>,
    revision: Revision,
) -> Result<Option<PastObject>, HistoryError> {
    check_revision_available(cluster, revision)?;
    let now = find_current(cluster, asked);
    let mut body = now.map(|held| held.encode_body());
    let mut its_revision = now.map(|held| held.meta().revision).unwrap_or_default();
    let (mut by, mut ended, mut broken) = (None, None, None);
    let question = Query { object: Some(*asked), ..Query::default() };
    cluster.history.walk_newest_first(Revision::default(), |record| {
        if !question.matches(&record) {
            return true;
        }
        if record.revision <= revision {
            by = Some(record);
            return false;
        }
        match &record.reverse_diff {
            None => body = None,
            Some(undo) => {
                its_revision = undo.previous_revision;
                body = undo.apply_to(body.as_deref().unwrap_or_default());
                if body.is_none() {
                    broken = Some(record.revision);
                    return false;
                }
            }
        }
        ended = Some(record);
        true
    })?;
    if let Some(at) = broken {
        return Err(RecordError::Incomplete(format!(
            "the history is damaged at revision {at}: older versions cannot be read"
        ))
        .into());
    }
    let Some(body) = body else { return Ok(None) };
    let mut object = record::decode_body(asked.kind, &body)?;
    match &mut object {
        StoredObject::Vm(vm) => vm.meta.revision = its_revision,
        StoredObject::Host(host) => host.meta.revision = its_revision,
        StoredObject::Image(image) => image.meta.revision = its_revision,
        StoredObject::InstanceType(instance_type) => instance_type.meta.revision = its_revision,
        StoredObject::Preference(preference) => preference.meta.revision = its_revision,
        StoredObject::Network(network) => network.meta.revision = its_revision,
        StoredObject::Volume(volume) => volume.meta.revision = its_revision,
        StoredObject::Project(project) => project.meta.revision = its_revision,
        StoredObject::Account(account) => account.meta.revision = its_revision,
        StoredObject::Role(role) => role.meta.revision = its_revision,
        StoredObject::Token(token) => token.meta.revision = its_revision,
        StoredObject::Authority(authority) => authority.meta.revision = its_revision,
        StoredObject::Secret(secret) => secret.meta.revision = its_revision,
        StoredObject::Pool(pool) => pool.meta.revision = its_revision,
        StoredObject::StorageClass(class) => class.meta.revision = its_revision,
        StoredObject::Snapshot(snapshot) => snapshot.meta.revision = its_revision,
        StoredObject::Job(job) => job.meta.revision = its_revision,
        StoredObject::NetworkObject(object) => object.meta.revision = its_revision,
    }
    Ok(Some(PastObject { object, created_by_change: by, ended_by_change: ended }))
}

pub(super) fn find_current<'a>(cluster: &'a Cluster, asked: &ObjectKey<'_>) -> Option<ObjectRef<'a>> {
    match asked.kind {
        ObjectKind::Vm => cluster.vm_by_name(asked.project, asked.name).map(|vm| ObjectRef::Vm(vm)),
        ObjectKind::Host => cluster.host_by_name(asked.name).map(|host| ObjectRef::Host(host)),
        ObjectKind::Image => cluster.images.get(asked.name).map(|image| ObjectRef::Image(image)),
        ObjectKind::Network => cluster.network_by_name(asked.project, asked.name).map(|held| ObjectRef::Network(held)),
        ObjectKind::Volume => cluster.volume_by_name(asked.project, asked.name).map(|held| ObjectRef::Volume(held)),
        ObjectKind::Project => cluster.projects.get(asked.name).map(|held| ObjectRef::Project(held)),
        ObjectKind::Account => cluster.accounts.get(asked.name).map(|held| ObjectRef::Account(held)),
        ObjectKind::Role => cluster.roles.get(asked.name).map(|held| ObjectRef::Role(held)),
        ObjectKind::Secret => cluster.secret(asked.project, asked.name).map(|held| ObjectRef::Secret(held)),
        ObjectKind::Pool => cluster.storage.pools.get(asked.name).map(|pool| ObjectRef::Pool(pool)),
        ObjectKind::StorageClass => cluster.storage.classes.get(asked.name).map(|class| ObjectRef::StorageClass(class)),
        ObjectKind::Snapshot => {
            cluster.snapshot(asked.project, asked.name).map(|snapshot| ObjectRef::Snapshot(snapshot))
        }
        ObjectKind::Job => {
            let job =
                asked.name.as_str().parse::<berth_model::Uid>().ok().and_then(|uid| cluster.storage.jobs.get(&uid));
            job.filter(|job| job.meta.project == *asked.project).map(|job| ObjectRef::Job(job))
        }
        ObjectKind::NetworkObject(kind) => {
            cluster.network_object(kind, asked.project, asked.name).map(|object| ObjectRef::NetworkObject(object))
        }
        // The history has neither their bodies nor their whole names.
        ObjectKind::Kube => None,
        ObjectKind::Token => cluster.tokens.get(asked.name).map(|held| ObjectRef::Token(held)),
        ObjectKind::Authority => cluster
            .authority
            .as_ref()
            .filter(|held| held.meta.name == *asked.name)
            .map(|held| ObjectRef::Authority(held)),
        ObjectKind::Preference => cluster.preferences.get(asked.name).map(|held| ObjectRef::Preference(held)),
        ObjectKind::InstanceType => {
            cluster.instance_types.get(asked.name).map(|instance_type| ObjectRef::InstanceType(instance_type))
        }
    }
}
