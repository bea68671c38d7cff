//! Changes of one VM, with the VM before and after each. The events of a VM are made from them.

use std::sync::Arc;

use berth_model::vm::Vm;
use berth_model::{Name, Revision};

use super::query::{HistoryError, ObjectKey, Query};
use super::{ChangeRecord, ObjectKind, ObjectRef, StoredObject, decode_body};
use crate::cluster::Cluster;
use crate::record::RecordError;

/// One change of a VM. Revisions in the metadata are not set, and secrets are removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VmChange {
    pub record: ChangeRecord,
    /// None if the VM did not exist before.
    pub before: Option<Arc<Vm>>,
    /// None if the VM was removed.
    pub after: Option<Arc<Vm>>,
}

fn decode_vm(body: &[u8]) -> Result<Arc<Vm>, RecordError> {
    match decode_body(ObjectKind::Vm, body)? {
        StoredObject::Vm(vm) => Ok(Arc::new(*vm)),
        _ => Err(RecordError::Incomplete("the history record of a VM contains another kind of object".into())),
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
    let key = ObjectKey { kind: ObjectKind::Vm, project, name };
    let query = Query { object: Some(key), ..Query::default() };
    let current = cluster.find_object(ObjectKind::Vm, project, name);
    let mut uid = current.map(|current| current.meta().uid);
    let mut body = current.map(ObjectRef::encode_body);
    let mut after = body.as_deref().map(decode_vm).transpose()?;
    let (mut changes, mut more, mut broken) = (Vec::new(), false, None);
    cluster.history.walk_newest_first(Revision::default(), |record| {
        if !query.matches(&record) {
            return true;
        }
        if *uid.get_or_insert(record.uid) != record.uid {
            return false;
        }
        if changes.len() == limit {
            more = true;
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
        match body.as_deref().map(decode_vm).transpose() {
            Ok(before) => {
                let after = std::mem::replace(&mut after, before.clone());
                changes.push(VmChange { record, before, after });
                true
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
