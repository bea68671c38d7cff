//! Builds and replaces the sealed record of an object.
//!
//! Each command expects the revision of the record that it was made from. A draft is computed from a state that may be
//! outdated, so the log must reject it if another write got in between.

use berth_control::Draft;
use berth_control::sealing::kube_context;
use berth_model::kube::{KubeAction, KubeObject};
use berth_model::{Actor, Sealed, Uid};
use berth_state::Precondition;
use berth_state::kube::KubeCommand;
use serde_json::Value;

use crate::json::Json as _;
use crate::source::Body;
use crate::status::{Result, Status};

pub(crate) fn precondition(stored: &KubeObject) -> Precondition {
    Precondition { revision: Some(stored.meta.revision) }
}

/// The whole body is sealed, because any field may contain a password (decision 14).
pub(crate) fn seal(draft: &Draft, uid: Uid, body: &Body) -> Result<Sealed> {
    let plain = serde_json::to_vec(body).expect("a JSON value can be encoded");
    if plain.len() as u64 > KubeObject::MAX_SIZE.0 {
        return Err(Status::new(
            413,
            format!("the object has {} bytes, at most {} are allowed", plain.len(), KubeObject::MAX_SIZE.0),
        ));
    }
    draft
        .seal()
        .seal(&plain, &kube_context(uid))
        .map_err(|reason| Status::new(500, format!("the object cannot be encrypted: {reason}")))
}

/// The state has them outside of the sealed body, so that the dependents of an object are found without decrypting any.
pub(crate) fn owner_uids(object: &Value) -> Vec<String> {
    object["metadata"]["ownerReferences"].items().iter().map(|owner| owner["uid"].text().to_owned()).collect()
}

/// Stores a record in place of the one that it was made from, or as a new one.
pub(crate) fn put(draft: &mut Draft, actor: &Actor, action: KubeAction, stored: KubeObject) -> Result<()> {
    let (is_new, expect) = (draft.view().kube.get(&stored.key()).is_none(), precondition(&stored));
    Ok(draft.push(actor, KubeCommand::Put { action, object: Box::new(stored), is_new, expect })?)
}

/// The random bits from which admission makes the UID of a new object again.
pub(crate) fn uid_bits(uid: Uid) -> u128 {
    uid.to_bits().expect("the UID of a new object is made from random bits")
}
