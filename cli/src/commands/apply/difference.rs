//! What a manifest wants to be different.

use std::collections::BTreeSet;

use berth_text::terminal::single_line;
use serde::Serialize;
use serde_json::Value;

/// A field whose value differs from the manifest.
#[derive(Serialize, Clone, PartialEq, Eq, Debug)]
pub(in crate::commands) struct Difference {
    /// Path of the field, such as `spec.memory`.
    pub(in crate::commands) field: String,
    pub(in crate::commands) from: Value,
    pub(in crate::commands) to: Value,
}

impl Difference {
    /// A line for the value before, and one for the value after.
    pub(super) fn lines(&self) -> String {
        let sides = [('-', &self.from), ('+', &self.to)].into_iter().filter(|(_, value)| !value.is_null());
        sides.map(|(sign, value)| single_line(format!("{sign} {}: {}", self.field, text(value))) + "\n").collect()
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&single_line(format!("{}: {} -> {}", self.field, text(&self.from), text(&self.to))))
    }
}

/// Compares the fields that `desired` has. Lists are compared as a whole.
pub(super) fn differences(path: &str, desired: &Value, current: &Value) -> Vec<Difference> {
    match (desired, current) {
        (Value::Object(desired), Value::Object(current)) => {
            let field = |(key, value): (&String, &Value)| {
                differences(&format!("{path}.{key}"), value, current.get(key).unwrap_or(&Value::Null))
            };
            desired.iter().flat_map(field).collect()
        }
        _ if desired == current || is_empty_value(desired) && is_empty_value(current) => Vec::new(),
        _ => vec![Difference { field: path.to_owned(), from: current.clone(), to: desired.clone() }],
    }
}

/// For a spec that is replaced as a whole: also the fields that only `current` has. An empty list differs from none.
pub(super) fn spec_differences(desired: &Value, current: &Value) -> Vec<Difference> {
    let fields: BTreeSet<_> =
        [desired, current].into_iter().filter_map(Value::as_object).flatten().map(|(key, _)| key).collect();
    let difference = |key: &String| Difference {
        field: format!("spec.{key}"),
        from: current[key].clone(),
        to: desired[key].clone(),
    };
    fields.into_iter().map(difference).filter(|change| change.from != change.to).collect()
}

/// For a spec whose fields are each replaced as a whole, if they are set.
pub(super) fn set_fields<Spec: Serialize>(desired: &Spec, current: &Spec) -> Vec<Difference> {
    let mut changes = spec_differences(&serde_json::json!(desired), &serde_json::json!(current));
    changes.retain(|change| !change.to.is_null());
    changes
}

/// Outputs omit empty values.
fn is_empty_value(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_fields_of_the_manifest_are_compared() {
        let current = json!({ "cpus": 2, "memory": "4GiB", "guest": { "tpm": false, "firmware": "bios" } });
        let found = |desired| -> Vec<String> {
            differences("spec", &desired, &current).iter().map(ToString::to_string).collect()
        };
        assert!(found(json!({ "cpus": 2, "guest": { "tpm": false }, "devices": [] })).is_empty());
        assert_eq!(
            found(json!({ "cpus": 4, "guest": { "tpm": true }, "devices": ["gpu"] })),
            ["spec.cpus: 2 -> 4", "spec.devices: none -> [\"gpu\"]", "spec.guest.tpm: false -> true"]
        );
    }
}
