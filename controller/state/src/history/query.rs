//! Queries of the history: lists of changes, and objects at earlier revisions.

use berth_model::access::Right;
use berth_model::{Actor, Moment, Name, Revision};

use super::{ChainError, ChangeRecord, History, ObjectKind, ObjectRef, StoredObject, VerifiedChain, decode_body};
use crate::cluster::Cluster;
use crate::kinds::SharedObject;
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
    /// Name of an actor, such as `ada`, or role and name, such as `operator/ada`. The audit log is searched too.
    pub actor: Option<&'a str>,
    /// Only changes after this revision.
    pub after: Option<Revision>,
    /// Only changes up to this revision.
    pub until: Option<Revision>,
    /// Only changes by accounts, and also those from before the history.
    pub is_audit: bool,
    /// Only changes of objects in this project.
    pub project: Option<&'a Name>,
    /// Only changes before this time.
    pub before: Option<berth_model::Timestamp>,
}

/// An object at an earlier revision, without its secret.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PastObject {
    /// Its revision is that of its last change.
    pub object: StoredObject,
    /// The change that created this version, if it is still known.
    pub created_by_change: Option<ChangeRecord>,
    /// The change that ended this version, if there was one.
    pub ended_by_change: Option<ChangeRecord>,
}

impl ChangeRecord {
    pub const fn moment(&self) -> Moment {
        Moment { time: self.changed_at, revision: self.revision }
    }

    /// The last version of the object, if this change has deleted it.
    pub fn deleted_object(&self) -> Option<StoredObject> {
        let undo = self.reverse_diff.as_ref().filter(|_| !self.exists_after)?;
        decode_body(self.kind, &undo.apply_to(&[])?).ok()
    }
}

impl PastObject {
    /// See [`berth_model::Meta::moment`].
    pub fn moment(&self) -> Moment {
        self.object.meta().moment()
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
fn check_revision_available(cluster: &Cluster, requested: Revision) -> Result<(), HistoryError> {
    let (oldest, newest) = (cluster.history.oldest_revision(), cluster.revision);
    if requested < oldest {
        return Err(HistoryError::Compacted { requested, oldest });
    }
    if requested > newest {
        return Err(HistoryError::FutureRevision { requested, newest });
    }
    Ok(())
}

impl History {
    /// Spares a later page the reading of all before it.
    fn without_blocks_after(&self, until: Option<Revision>) -> Self {
        let count =
            self.blocks.iter().take_while(|block| until.is_none_or(|until| block.first_revision <= until)).count();
        Self { blocks: self.blocks.take(count), ..self.clone() }
    }

    /// Passes each record after `after` to `visit`, newest first, until it returns false.
    pub(crate) fn walk_newest_first(
        &self,
        after: Revision,
        mut visit: impl FnMut(ChangeRecord) -> bool,
    ) -> Result<(), RecordError> {
        for (revision, encoded) in self.unsealed_records.iter().rev() {
            if *revision <= after {
                return Ok(());
            }
            for record in record::decode_history(encoded)? {
                if !visit(record) {
                    return Ok(());
                }
            }
        }
        for block in self.blocks.iter().rev() {
            if block.last_revision <= after {
                return Ok(());
            }
            for record in block.unpack()?.into_iter().rev() {
                if record.revision <= after || !visit(record) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

impl Query<'_> {
    fn is_visible(&self, cluster: &Cluster, record: &ChangeRecord) -> bool {
        let is_allowed = |actor: &Actor| {
            // A record has no labels, so an image of the default project looks like one of the cluster.
            let is_private_image = record.kind == ObjectKind::Image && record.project != Name::default_project();
            if record.kind.is_in_project() || is_private_image {
                cluster.may_read_history(actor, Right::HistoryRead, &record.project, record.moment())
            } else {
                cluster.is_allowed(actor, Right::HistoryRead, None)
            }
        };
        self.visible_to.is_none_or(is_allowed)
    }

    pub(super) fn matches(&self, record: &ChangeRecord) -> bool {
        let object = self.object.is_none_or(|selected| {
            // The name of an image is unique in the cluster, whichever project has it.
            let is_in_place = record.kind == ObjectKind::Image || *selected.project == record.project;
            selected.kind == record.kind && is_in_place && *selected.name == record.name
        });
        let actor =
            self.actor.is_none_or(|selected| selected == record.actor.name || selected == record.actor.to_string());
        let kind = self.kind.is_none_or(|selected| selected == record.kind);
        let project = self.project.is_none_or(|selected| record.kind.is_in_project() && *selected == record.project);
        object
            && kind
            && actor
            && project
            && (!self.is_audit || record.is_by_account())
            && self.before.is_none_or(|time| record.changed_at < time)
            && self.until.is_none_or(|until| record.revision <= until)
    }
}

/// Newest changes that match, at most `limit`, newest first, and whether there are older ones.
pub fn list_changes(
    cluster: &Cluster,
    query: &Query<'_>,
    limit: usize,
) -> Result<(Vec<ChangeRecord>, bool), HistoryError> {
    match query.after {
        Some(after) if query.is_audit && (cluster.audit.oldest_revision()..=cluster.revision).contains(&after) => {}
        Some(after) => check_revision_available(cluster, after)?,
        None => {}
    }
    let mut found = Vec::new();
    let mut more = false;
    for history in
        std::iter::once(&cluster.history).chain((query.is_audit || query.actor.is_some()).then_some(&cluster.audit))
    {
        history.without_blocks_after(query.until).walk_newest_first(query.after.unwrap_or_default(), |record| {
            if query.matches(&record) && query.is_visible(cluster, &record) {
                more = found.len() == limit;
                if !more {
                    found.push(record);
                }
            }
            !more
        })?;
    }
    Ok((found, more))
}

/// Checks the chains of the history and the audit log, and returns the link at this revision, or at the end.
pub fn verify_chain(cluster: &Cluster, at: Option<Revision>) -> Result<VerifiedChain, HistoryError> {
    if let Some(at) = at {
        check_revision_available(cluster, at)?;
    }
    super::verify_links(&cluster.audit, None)?;
    Ok(super::verify_links(&cluster.history, at)?)
}

/// Returns an object at an earlier revision; none if there was none with this name.
pub fn object_at(
    cluster: &Cluster,
    key: &ObjectKey<'_>,
    revision: Revision,
) -> Result<Option<PastObject>, HistoryError> {
    check_revision_available(cluster, revision)?;
    let now = cluster.find_object(key.kind, key.project, key.name);
    let now = now.as_ref().map(SharedObject::to_ref);
    let mut body = now.map(ObjectRef::encode_body);
    let mut object_revision = now.map_or_default(|current| current.meta().revision);
    let (mut created_by, mut ended_by, mut broken) = (None, None, None);
    let query = Query { object: Some(*key), ..Query::default() };
    cluster.history.walk_newest_first(Revision::default(), |record| {
        if !query.matches(&record) {
            return true;
        }
        if record.revision <= revision {
            created_by = Some(record);
            return false;
        }
        match &record.reverse_diff {
            None => body = None,
            Some(undo) => {
                object_revision = undo.previous_revision;
                body = undo.apply_to(body.as_deref().unwrap_or_default());
                if body.is_none() {
                    broken = Some(record.revision);
                    return false;
                }
            }
        }
        ended_by = Some(record);
        true
    })?;
    if let Some(at) = broken {
        return Err(RecordError::Incomplete(format!(
            "the history is damaged at revision {at}: older versions cannot be read"
        ))
        .into());
    }
    let Some(body) = body else { return Ok(None) };
    let mut object = decode_body(key.kind, &body)?;
    object.meta_mut().revision = object_revision;
    Ok(Some(PastObject { object, created_by_change: created_by, ended_by_change: ended_by }))
}
