//! Layouts of metadata, and of other values that all kinds of objects and commands use.

use std::collections::BTreeMap;

use berth_model as model;
use berth_model::{ClusterId, Generation, Incarnation, Name, Revision, Timestamp, Uid};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;

stored_enum! {
    ActorRole = model::ActorRole { Controller, Host, Operator }
    ConditionStatus = model::ConditionStatus { True, False, Unknown }
}

stored_struct! {
    Actor = model::Actor { role: ActorRole, name: String }
    Sealed = model::Sealed { key_id: String, nonce: Vec<u8>, ciphertext: Vec<u8> }
    Condition = model::Condition {
        kind: String, status: ConditionStatus, reason: String, message: String, since: Timestamp,
    }
    OwnerRef = model::meta::OwnerRef { kind: String, name: Name, uid: Uid }
    Meta = model::Meta {
        project: Name,
        name: Name,
        uid: Uid,
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
        finalizers: Vec<String>,
        owners: Vec<OwnerRef>,
        generation: Generation,
        created_at: Timestamp,
        deleted_at: Option<Timestamp>,
        revision: Revision,
    }
    Precondition = crate::command::Precondition { revision: Option<Revision> }
    ClusterInfo = crate::cluster::ClusterInfo {
        id: ClusterId, incarnation: Incarnation, version: u32, created_at: Timestamp,
    }
    LabelChanges = crate::command::LabelChanges { set: BTreeMap<String, String>, remove: Vec<String> }
}
