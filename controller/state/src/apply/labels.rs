//! Changes of labels, with the same limit for every kind of object.

use std::collections::BTreeMap;

use berth_model::Meta;

use crate::outcome::Rejection;

/// The labels of an object after a change. `kind` is its name in the rejection.
pub(super) fn changed(
    kind: &str,
    meta: &Meta,
    set: &BTreeMap<String, String>,
    remove: &[String],
) -> Result<BTreeMap<String, String>, Rejection> {
    let mut labels = meta.labels.clone();
    for key in remove {
        labels.remove(key);
    }
    labels.extend(set.clone());
    // An object with too many labels may keep them, or lose some.
    if labels != meta.labels && labels.len() > Meta::MAX_LABELS && labels.len() >= meta.labels.len() {
        let (count, max) = (labels.len() as u64, Meta::MAX_LABELS as u64);
        return Err(Rejection::TooManyLabels { kind: kind.into(), name: meta.name.to_string(), count, max });
    }
    Ok(labels)
}
