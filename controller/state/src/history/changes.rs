//! Changes of one VM or host, with the object before and after each. Its events are made from them.

use std::sync::Arc;

use berth_model::host::Host;
use berth_model::vm::Vm;
use berth_model::{Name, Revision};

use super::query::{HistoryError, ObjectKey, Query};
use super::{ChangeRecord, ObjectKind, ObjectRef, StoredObject, decode_body};
use crate::cluster::Cluster;
use crate::kinds::SharedObject;
use crate::record::RecordError;

/// One change of an object. Revisions in the metadata are not set, and secrets are removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectChange<T> {
    pub record: ChangeRecord,
    /// None if the object did not exist before.
    pub before: Option<Arc<T>>,
    /// None if the object was removed.
    pub after: Option<Arc<T>>,
}

pub type VmChange = ObjectChange<Vm>;
pub type HostChange = ObjectChange<Host>;

fn decode_vm(body: &[u8]) -> Result<Arc<Vm>, RecordError> {
    match decode_body(ObjectKind::Vm, body)? {
        StoredObject::Vm(vm) => Ok(Arc::new(*vm)),
        _ => Err(RecordError::Incomplete("the history record of a VM contains another kind of object".into())),
    }
}

fn decode_host(body: &[u8]) -> Result<Arc<Host>, RecordError> {
    match decode_body(ObjectKind::Host, body)? {
        StoredObject::Host(host) => Ok(Arc::new(*host)),
        _ => Err(RecordError::Incomplete("the history record of a host contains another kind of object".into())),
    }
}

/// Newest changes of the VM that has this name, or had it last: at most `limit`, newest first, and whether there are
/// older ones. Earlier VMs with the same name are left out.
pub fn vm_changes(
    cluster: &Cluster,
    project: &Name,
    name: &Name,
    limit: usize,
) -> Result<(Vec<VmChange>, bool), HistoryError> {
    object_changes(cluster, ObjectKey { kind: ObjectKind::Vm, project, name }, limit, decode_vm, |_| true)
}

/// The same for a host. Most of its changes are routine reports, so only those for which `is_wanted` is true count.
pub fn host_changes(
    cluster: &Cluster,
    name: &Name,
    limit: usize,
    is_wanted: impl Fn(&HostChange) -> bool,
) -> Result<(Vec<HostChange>, bool), HistoryError> {
    let key = ObjectKey { kind: ObjectKind::Host, project: &Name::default_project(), name };
    object_changes(cluster, key, limit, decode_host, is_wanted)
}

fn object_changes<T>(
    cluster: &Cluster,
    key: ObjectKey<'_>,
    limit: usize,
    decode: fn(&[u8]) -> Result<Arc<T>, RecordError>,
    is_wanted: impl Fn(&ObjectChange<T>) -> bool,
) -> Result<(Vec<ObjectChange<T>>, bool), HistoryError> {
    let current = cluster.find_object(key.kind, key.project, key.name);
    let current = current.as_ref().map(SharedObject::to_ref);
    let query = Query { object: Some(key), ..Query::default() };
    let mut uid = current.map(|current| current.meta().uid);
    let mut body = current.map(ObjectRef::encode_body);
    let mut after = body.as_deref().map(decode).transpose()?;
    let (mut changes, mut more, mut broken) = (Vec::new(), false, None);
    cluster.history.walk_newest_first(Revision::default(), |record| {
        if !query.matches(&record) {
            return true;
        }
        if *uid.get_or_insert(record.uid) != record.uid {
            return false;
        }
        body = match &record.reverse_diff {
            None => None,
            Some(undo) => match undo.apply_to(body.as_deref().unwrap_or_default()) {
                Some(before) => Some(before),
                None => {
                    let reason = format!(
                        "the history is damaged at revision {}: older versions cannot be read",
                        record.revision
                    );
                    broken = Some(RecordError::Incomplete(reason));
                    return false;
                }
            },
        };
        match body.as_deref().map(decode).transpose() {
            Ok(before) => {
                let after = std::mem::replace(&mut after, before.clone());
                let change = ObjectChange { record, before, after };
                if is_wanted(&change) {
                    more = changes.len() == limit;
                    changes.extend((!more).then_some(change));
                }
                !more
            }
            Err(error) => {
                broken = Some(error);
                false
            }
        }
    })?;
    match broken {
        Some(error) => Err(error.into()),
        None => Ok((changes, more)),
    }
}
