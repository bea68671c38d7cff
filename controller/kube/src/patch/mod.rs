//! The four kinds of patches.
//!
//! A patch is applied to the object as its client would read it, not to the stored body. So it sees what was changed
//! through other APIs, and does not undo that.

pub(crate) mod apply;
mod fields;
mod strategic;

use serde_json::Value;

use crate::json::{Json as _, to_bytes};
use crate::resource::Resource;
use crate::status::{Result, Status};
use crate::wire::body::{self, Decoded, MAX_BODY_BYTES, MAX_DEPTH};

/// Maximum number of operations in a JSON patch, the same as in Kubernetes.
const MAX_OPERATIONS: usize = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Patch {
    Json,
    Merge,
    Strategic,
    /// A server-side apply, which tracks the manager of each field.
    Apply,
}

const MEDIA_TYPES: [(&str, Patch); 4] = [
    ("application/json-patch+json", Patch::Json),
    ("application/merge-patch+json", Patch::Merge),
    ("application/strategic-merge-patch+json", Patch::Strategic),
    ("application/apply-patch+yaml", Patch::Apply),
];

impl Patch {
    fn supported(resource: Resource) -> impl Iterator<Item = (&'static str, Self)> {
        MEDIA_TYPES.into_iter().filter(move |(_, patch)| *patch != Self::Strategic || resource.is_built_in())
    }

    pub(crate) fn media_types(resource: Resource) -> impl Iterator<Item = &'static str> {
        Self::supported(resource).map(|(media_type, _)| media_type)
    }

    pub(crate) fn decode(resource: Resource, media_type: &str, bytes: &[u8]) -> Result<(Self, Decoded)> {
        match Self::supported(resource).find(|(candidate, _)| *candidate == media_type) {
            Some((_, Self::Apply)) => Ok((Self::Apply, body::decode_yaml(bytes)?)),
            Some((_, patch)) => Ok((patch, body::decode_json(bytes)?)),
            None => Err(body::unsupported(&Self::media_types(resource).collect::<Vec<_>>().join(", "))),
        }
    }

    /// Changes the object. For server-side apply, [`apply::Writer::apply`] must also record who owns which field.
    pub(crate) fn apply_to(self, resource: Resource, object: &mut Value, patch: &Value) -> Result<()> {
        match self {
            Self::Json => apply_operations(object, patch),
            _ if !patch.is_object() => Err(Status::bad_request("the patch must be an object")),
            Self::Merge => {
                json_patch::merge(object, patch);
                Ok(())
            }
            Self::Strategic | Self::Apply => strategic::merge(resource.schema(), strategic::Keys::First, object, patch),
        }
    }
}

/// One at a time, because a few copies could fill the memory, and many moves could nest without end.
fn apply_operations(object: &mut Value, patch: &Value) -> Result<()> {
    let operations = patch.as_array().ok_or_else(|| Status::bad_request("a JSON patch must be an array"))?;
    if operations.len() > MAX_OPERATIONS {
        return Err(Status::new(413, format!("a JSON patch can have at most {MAX_OPERATIONS} operations")));
    }
    let mut copied = 0;
    for (index, operation) in operations.iter().enumerate() {
        let source = operation["from"].as_str().and_then(|from| object.pointer(from));
        copied += source.map_or(0, |source| to_bytes(source).len());
        if copied > MAX_BODY_BYTES {
            return Err(Status::new(413, format!("a JSON patch can copy and move at most {MAX_BODY_BYTES} bytes")));
        }
        let value_depth = depth(&operation["value"]).max(source.map_or(0, depth));
        if operation["path"].text().matches('/').count() + value_depth > MAX_DEPTH {
            return Err(Status::bad_request(format!("the result would be nested more than {MAX_DEPTH} levels deep")));
        }
        let parsed = serde_json::from_value(operation.clone())
            .map_err(|error| Status::bad_request(format!("operation {index} of the JSON patch is invalid: {error}")))?;
        json_patch::patch(object, &[parsed]).map_err(|error| {
            Status::new(422, format!("operation {index} of the JSON patch failed at {}: {}", error.path, error.kind))
        })?;
    }
    Ok(())
}

fn depth(value: &Value) -> usize {
    let children = value.items().iter().chain(value.entries().map(|(_, member)| member));
    children.map(|child| 1 + depth(child)).max().unwrap_or_default()
}
