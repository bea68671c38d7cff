//! Checks an object against its schema.
//!
//! The schemas of KubeVirt's kinds have only what Berth supports. So an unknown field there may be a mistake or a
//! feature that Berth lacks, and it is kept unless the client asks for strict validation.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use crate::json::shortened;
use crate::quantity;
use crate::resource::Resource;
use crate::schema::{Schema, Type};
use crate::status::{Result, Status};

/// More would not help anybody.
const MAX_FINDINGS: usize = 50;

/// What happens with unknown fields, as the parameter `fieldValidation` asks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Strictness {
    Ignore,
    Warn,
    Strict,
}

#[derive(Default)]
struct Walk {
    path: String,
    drops_unknown: bool,
    unknown: BTreeSet<String>,
    /// Path of the first value of a wrong type, and what is expected there.
    mismatch: Option<(String, &'static str)>,
}

/// Checks the types of all fields and removes those that are null. Returns the paths of unknown fields, which built-in
/// kinds lose.
pub(crate) fn check(resource: Resource, object: &mut Value) -> Result<BTreeSet<String>> {
    check_as(resource.schema(), resource.is_built_in(), object)
}

pub(crate) fn check_as(schema: Schema, is_built_in: bool, object: &mut Value) -> Result<BTreeSet<String>> {
    let mut walk = Walk { drops_unknown: is_built_in, ..Walk::default() };
    walk.visit(schema, object);
    match walk.mismatch {
        None => Ok(walk.unknown),
        Some((path, expected)) if path.is_empty() => Err(Status::bad_request(format!("the body must be {expected}"))),
        Some((path, expected)) if is_built_in => Err(Status::bad_request(format!("{path} must be {expected}"))),
        Some((path, expected)) => Err(Status::invalid(&path, format!("must be {expected}"))),
    }
}

impl Walk {
    fn visit(&mut self, schema: Schema, value: &mut Value) {
        let length = self.path.len();
        let expected = match (schema.kind, &mut *value) {
            (Type::Any, _)
            | (Type::String | Type::Time | Type::MicroTime, Value::String(_))
            | (Type::Boolean, Value::Bool(_))
            | (Type::Fields, Value::Object(_)) => return,
            (Type::Integer, number) if number.is_i64() => return,
            (Type::IntOrString, port) if port.is_i64() || port.is_string() => return,
            (Type::Quantity, amount) if quantity::parse(amount).is_some() => return,
            // Go ignores line ends in base64, and `base64` writes them.
            (Type::Bytes, Value::String(text)) => {
                text.retain(|letter| !matches!(letter, '\r' | '\n'));
                if BASE64_STANDARD.decode(text).is_ok() {
                    return;
                }
                "valid base64"
            }
            (Type::List(_), Value::Array(items)) => {
                for (index, item) in items.iter_mut().enumerate() {
                    write!(self.path, "[{index}]").expect("writing to a string cannot fail");
                    self.visit(schema.item(), item);
                    self.path.truncate(length);
                }
                return;
            }
            (Type::Map(_) | Type::Object(_), Value::Object(members)) => {
                members.retain(|name, member| {
                    self.path.push_str(if length == 0 { "" } else { "." });
                    self.path.push_str(&shortened(name));
                    let is_kept = !member.is_null() && self.visit_member(schema.known_member(name), member);
                    self.path.truncate(length);
                    is_kept
                });
                return;
            }
            (Type::String | Type::Time | Type::MicroTime | Type::Bytes, _) => "of type string; put it in quotes",
            (Type::Integer, _) => "of type integer, without quotes",
            (Type::IntOrString, _) => "a number or a name",
            (Type::Boolean, _) => "of type boolean: true or false, without quotes",
            (Type::Quantity, _) => "a quantity, such as 2, 500m or 4Gi",
            (Type::List(_), _) => "of type array",
            (Type::Map(_) | Type::Object(_) | Type::Fields, _) => "of type object",
        };
        self.mismatch.get_or_insert_with(|| (self.path.clone(), expected));
    }

    /// Returns whether the member stays.
    fn visit_member(&mut self, schema: Option<Schema>, member: &mut Value) -> bool {
        match schema {
            Some(schema) => self.visit(schema, member),
            None if self.unknown.len() < MAX_FINDINGS => drop(self.unknown.insert(self.path.clone())),
            None => {}
        }
        schema.is_some() || !self.drops_unknown
    }
}

impl Strictness {
    /// Refuses unknown and duplicate fields, or returns the warnings about them.
    pub(crate) fn enforce<'a>(
        self,
        resource: Resource,
        unknown: impl Iterator<Item = &'a String>,
        duplicates: &[String],
    ) -> Result<Vec<String>> {
        let what = if resource.is_built_in() { "unknown" } else { "unknown or unsupported" };
        let duplicates = duplicates.iter().take(MAX_FINDINGS).map(|key| format!("duplicate field {key:?}"));
        let findings: Vec<_> = unknown.map(|path| format!("{what} field {path:?}")).chain(duplicates).collect();
        match self {
            Self::Strict if !findings.is_empty() => Err(Status::bad_request(format!(
                "{kind} in version {:?} cannot be handled as a {kind}: strict decoding error: {}",
                resource.version(),
                findings.join(", "),
                kind = resource.kind(),
            ))),
            Self::Strict | Self::Warn => Ok(findings),
            Self::Ignore => Ok(Vec::new()),
        }
    }
}
