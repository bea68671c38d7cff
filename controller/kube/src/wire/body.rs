//! Decodes the body of a request: JSON, YAML or protobuf.
//!
//! All three become the same JSON value, so validation and patches exist once. JSON and YAML are built by a visitor of
//! our own, because `serde_json` drops a duplicate key silently, and field validation must report it.

use std::cell::RefCell;
use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::protobuf;
use crate::json::shortened;
use crate::status::{Result, Status};

/// Maximum size of a body, as in Kubernetes.
pub(crate) const MAX_BODY_BYTES: usize = 3 << 20;
/// Maximum nesting. The deepest field of a VM is at 12, and its record in `managedFields` at 16.
pub(crate) const MAX_DEPTH: usize = 64;
pub(crate) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

#[derive(Debug, Default)]
pub(crate) struct Decoded {
    pub(crate) value: Value,
    /// Keys that occurred twice in one object. The last value counts.
    pub(crate) duplicates: Vec<String>,
}

/// Decodes an object. `protobuf_kind` is the kind that may come as protobuf.
pub(crate) fn decode(media_type: &str, bytes: &[u8], protobuf_kind: Option<&str>) -> Result<Decoded> {
    match (media_type, protobuf_kind) {
        ("application/json" | "", _) => decode_json(bytes),
        ("application/yaml", _) => decode_yaml(bytes),
        (PROTOBUF, Some(kind)) => Ok(Decoded { value: protobuf::decode(bytes, kind)?, duplicates: Vec::new() }),
        (_, None) => Err(unsupported("application/json, application/yaml")),
        (_, Some(_)) => Err(unsupported(&format!("application/json, application/yaml, {PROTOBUF}"))),
    }
}

pub(crate) fn unsupported(accepted: &str) -> Status {
    Status::new(
        415,
        format!("the body of the request was in an unknown format - accepted media types include: {accepted}"),
    )
}

pub(crate) fn decode_json(bytes: &[u8]) -> Result<Decoded> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    serde_json::from_slice(bytes).map_err(|error| Status::bad_request(format!("the body is not valid JSON: {error}")))
}

/// Also takes JSON, which is what most clients send as YAML.
pub(crate) fn decode_yaml(bytes: &[u8]) -> Result<Decoded> {
    decode_json(bytes).or_else(|_| {
        let invalid = |error: String| Status::bad_request(format!("the body is not valid YAML: {error}"));
        let text = berth_model::text::decode(bytes).map_err(|error| invalid(error.to_string()))?;
        serde_saphyr::from_str_with_options(&text, serde_saphyr::options! { with_snippet: false })
            .map_err(|error| invalid(error.to_string().chars().take(300).collect()))
    })
}

impl<'de> de::Deserialize<'de> for Decoded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let duplicates = RefCell::default();
        let value = Builder { depth: 0, duplicates: &duplicates }.deserialize(deserializer)?;
        Ok(Self { value, duplicates: duplicates.into_inner() })
    }
}

/// Builds a value as `serde_json` does, but notices duplicate keys and limits the nesting.
#[derive(Clone, Copy)]
struct Builder<'a> {
    depth: usize,
    duplicates: &'a RefCell<Vec<String>>,
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        if self.depth > MAX_DEPTH {
            return Err(de::Error::custom(format!("it is nested more than {MAX_DEPTH} levels deep")));
        }
        deserializer.deserialize_any(Self { depth: self.depth + 1, ..self })
    }
}

macro_rules! visit_scalars {
    ($($method:ident: $kind:ty),*) => {$(
        fn $method<E>(self, value: $kind) -> Result<Value, E> {
            Ok(value.into())
        }
    )*};
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    visit_scalars!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(self)? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut members = Map::new();
        while let Some(key) = access.next_key::<String>()? {
            if members.contains_key(&key) {
                self.duplicates.borrow_mut().push(shortened(&key));
            }
            members.insert(key, access.next_value_seed(self)?);
        }
        Ok(members.into())
    }
}
