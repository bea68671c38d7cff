//! Encodes a stored object without building values of what its client sent, which would be most of the work of a list.

use std::collections::BTreeMap;

use berth_control::Seal;
use berth_model::kube::KubeObject;
use serde::de::IgnoredAny;
use serde_json::json;

use super::{add_stored_metadata, add_type_and_version};
use crate::json::to_bytes;
use crate::resource::Resource;
use crate::source::Body;

/// The encoded values of a JSON object by their encoded names.
type Members<'a> = BTreeMap<&'a [u8], &'a [u8]>;

const METADATA: &[u8] = br#""metadata""#;

/// The JSON that [`objects`](super::objects) gives. None for unusual objects, such as those that cannot be decrypted.
pub(crate) fn encode_stored(resource: Resource, stored: &KubeObject, seal: &dyn Seal) -> Option<Vec<u8>> {
    let body = Body::decrypt(seal, stored).ok()?;
    let mut added = json!({});
    add_stored_metadata(&mut added, stored);
    add_type_and_version(&mut added, resource, stored.meta.revision);
    let added = to_bytes(&added);
    let (mut object, added) = (split(split(&body)?.get(&br#""object""#[..])?)?, split(&added)?);
    let mut metadata = split(object.get(METADATA)?)?;
    metadata.extend(split(added.get(METADATA)?)?);
    let metadata = join(&metadata);
    object.extend(added);
    object.insert(METADATA, &metadata);
    Some(join(&object))
}

/// Splits an object that has no white space. `RawValue` of `serde_json` would do this too, but its feature makes every
/// parser of the program treat one name specially, which clients could use.
fn split(object: &[u8]) -> Option<Members<'_>> {
    let (mut rest, mut members) = (object.strip_prefix(b"{")?.strip_suffix(b"}")?, Members::new());
    while !rest.is_empty() {
        let (name, after_name) = split_first_value(rest)?;
        let (value, after_value) = split_first_value(after_name.strip_prefix(b":")?)?;
        members.insert(name, value);
        rest = after_value.strip_prefix(b",").unwrap_or(after_value);
    }
    Some(members)
}

fn split_first_value(json: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    json.split_at_checked(values.byte_offset())
}

fn join(members: &Members<'_>) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = members.iter().flat_map(|(name, value)| [b",", *name, b":", value]).skip(1).collect();
    parts.insert(0, b"{");
    parts.push(b"}");
    parts.concat()
}
