//! Records of the objects of the Kubernetes API, since cluster version 2. Golden tests fix the bytes.

use std::io::Write;
use std::sync::Arc;

use berth_model::{Bytes, Name, kube as model};

use super::stored::{StoredForm, stored_enum, stored_struct};
use super::v1::{self, Actor, Expect, Meta, Sealed, to_postcard};
use super::{RecordError, kind};
use crate::Cluster;

stored_enum! {
    Kind = model::KubeKind {
        VirtualMachine, DataVolume, PersistentVolumeClaim, Secret, ConfigMap, Event, ServiceAccount, Role, RoleBinding,
        Instancetype, Preference, ClusterInstancetype, ClusterPreference, Namespace,
    }
    Action = model::KubeAction { Create, Update, Delete }
    Command = crate::kube::KubeCommand {
        Put { action: Action, object: BoxedObject, is_new: bool, expect: Expect },
        NoteProgress { key: Key, progress: Progress, expect: Expect },
        Remove { key: Key, expect: Expect },
    }
}

stored_struct! {
    Key = model::KubeKey { kind: Kind, project: Name, name: String }
    Progress = model::KubeProgress {
        is_created: bool,
        pending_fields: Vec<String>,
        is_restarting: bool,
        applied_size: Option<(u32, Bytes)>,
        obstacle: Option<(String, String)>,
    }
    Object = model::KubeObject {
        meta: Meta, kind: Kind, name: String, owner_uids: Vec<String>, author: Actor, progress: Progress, body: Sealed,
    }
}

/// Stored like the object itself; the box keeps the other commands small.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct BoxedObject(Box<Object>);

impl StoredForm<model::KubeObject> for BoxedObject {
    fn to_stored(object: model::KubeObject) -> Self {
        Self(Box::new(StoredForm::to_stored(object)))
    }
    fn into_model(self) -> model::KubeObject {
        (*self.0).into_model()
    }
}

pub(crate) fn encode_kube_object(object: model::KubeObject) -> Vec<u8> {
    to_postcard(&Object::to_stored(object))
}

/// Writes these objects into a snapshot of the state, and returns the number of records.
pub(super) fn write_objects(cluster: &Cluster, out: &mut dyn Write) -> Result<u64, RecordError> {
    let mut count = 0;
    for object in cluster.kube.all() {
        let body = encode_kube_object((**object).clone());
        out.write_all(&berth_frame::encode(kind::SNAPSHOT_KUBE_OBJECT, v1::VERSION, &body)?)?;
        count += 1;
    }
    Ok(count)
}

pub(super) fn insert_object(cluster: &mut Cluster, body: &[u8]) -> Result<(), RecordError> {
    let object: model::KubeObject = berth_frame::decode_body::<Object>(kind::SNAPSHOT_KUBE_OBJECT, body)?.into_model();
    cluster.kube.replace(&object.key(), Some(&Arc::new(object)));
    Ok(())
}
