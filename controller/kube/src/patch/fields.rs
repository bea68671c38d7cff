//! Sets of fields, as trees in the format `FieldsV1` of `managedFields`.
//!
//! A step of a path is `f:NAME` for a member, `k:{"KEY":VALUE}` for an item of a list that is merged by key, and
//! `v:VALUE` for one that is merged by value.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::json::Json as _;
use crate::schema::{Merge, Schema};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Fields {
    /// Whether the value itself is in the set, and not only parts of it.
    is_member: bool,
    /// None of them is empty.
    children: BTreeMap<String, Self>,
}

const SELF: &str = ".";

/// The step to an item of a list that is merged.
fn item_step(merge: Merge, item: &Value) -> String {
    if let Merge::ByKey(keys) = merge { format!("k:{}", key_members(keys, item)) } else { format!("v:{item}") }
}

/// The members of an item that tell it from the others.
pub(super) fn key_members(keys: &str, item: &Value) -> Value {
    keys.split(',').map(|key| (key, item[key].clone())).collect()
}

/// The parts of a value that can have different owners.
fn parts(schema: Schema, value: &Value) -> BTreeMap<String, (Schema, &Value)> {
    let items = value.items().iter().filter(|_| schema.merge != Merge::Replace);
    let members = value.entries().map(|(name, member)| (format!("f:{name}"), (schema.member(name), member)));
    members.chain(items.map(|item| (item_step(schema.merge, item), (schema.item(), item)))).collect()
}

impl Fields {
    /// All fields of a value.
    pub(super) fn of(schema: Schema, value: &Value) -> Self {
        Self::changed(schema, None, value)
    }

    /// Fields of `new` that `old` lacks, or that have another value there.
    pub(super) fn changed(schema: Schema, old: Option<&Value>, new: &Value) -> Self {
        let mut fields = Self::default();
        if old == Some(new) {
            return fields;
        }
        let (old_parts, new_parts) = (old.map_or_default(|old| parts(schema, old)), parts(schema, new));
        // An object that has only lost members is not a new value.
        fields.is_member = new_parts.is_empty() && (old_parts.is_empty() || !new.is_blank());
        for (step, (schema, part)) in new_parts {
            let old = old_parts.get(&step).map(|(_, old)| *old);
            let mut child = Self::changed(schema, old, part);
            child.is_member |= old.is_none() && step.starts_with("k:");
            if !child.is_empty() {
                fields.children.insert(step, child);
            }
        }
        fields
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_member && self.children.is_empty()
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.is_member |= other.is_member;
        for (step, child) in &other.children {
            self.children.entry(step.clone()).or_default().add(child);
        }
    }

    pub(super) fn subtract(&mut self, other: &Self) {
        self.is_member &= !other.is_member;
        self.children.retain(|step, child| {
            if let Some(other) = other.children.get(step) {
                child.subtract(other);
            }
            !child.is_empty()
        });
    }

    pub(super) fn intersection(&self, other: &Self) -> Self {
        let common = self.children.iter().filter_map(|(step, child)| {
            Some((step.clone(), child.intersection(other.children.get(step)?))).filter(|(_, child)| !child.is_empty())
        });
        Self { is_member: self.is_member && other.is_member, children: common.collect() }
    }

    /// Drops the fields that the value does not have.
    pub(super) fn keep_existing(&mut self, schema: Schema, value: &Value) {
        if self.children.is_empty() {
            return;
        }
        let parts = parts(schema, value);
        self.children.retain(|step, child| {
            parts.get(step).is_some_and(|(schema, part)| {
                child.keep_existing(*schema, part);
                !child.is_empty()
            })
        });
    }

    /// Removes these fields from a value, except those in `owned` and their parents.
    pub(super) fn prune(&self, schema: Schema, value: &mut Value, owned: &Self) {
        let empty = Self::default();
        let stays = |step: String, schema: Schema, part: &mut Value, key: Option<&str>| {
            let Some(child) = self.children.get(&step) else { return true };
            let owned = owned.children.get(&step);
            if owned.is_none() && child.is_member && (key.is_some() || child.children.is_empty() && !part.is_object()) {
                return false;
            }
            let identity = key.map_or_default(|keys| key_members(keys, part));
            child.prune(schema, part, owned.unwrap_or(&empty));
            if let Some(members) = part.as_object_mut() {
                members.extend(identity.entries().map(|(key, value)| (key.clone(), value.clone())));
            }
            owned.is_some() || !(part.is_blank() && (part.is_object() || part.is_array()))
        };
        let key = if let Merge::ByKey(key) = schema.merge { Some(key) } else { None };
        match value {
            Value::Object(members) => {
                members.retain(|name, member| stays(format!("f:{name}"), schema.member(name), member, None));
            }
            Value::Array(items) => {
                items.retain_mut(|item| stays(item_step(schema.merge, item), schema.item(), item, key));
            }
            _ => {}
        }
    }

    /// Paths for people, such as `.spec.runStrategy`.
    pub(super) fn paths(&self) -> Vec<String> {
        let mut paths: Vec<_> = self.is_member.then(String::new).into_iter().collect();
        for (step, child) in &self.children {
            let step = step
                .strip_prefix("f:")
                .map_or_else(|| format!("[{}]", step.get(2..).unwrap_or_default()), |name| format!(".{name}"));
            paths.extend(child.paths().into_iter().map(|rest| format!("{step}{rest}")));
        }
        paths
    }

    pub(super) fn from_json(tree: &Value) -> Self {
        let children = tree.entries().filter(|(step, _)| *step != SELF);
        let children: BTreeMap<_, _> = children.map(|(step, child)| (step.clone(), Self::from_json(child))).collect();
        Self { is_member: children.is_empty() || tree.get(SELF).is_some(), children }
    }

    pub(super) fn to_json(&self) -> Value {
        let mut tree: Map<_, _> = self.children.iter().map(|(step, child)| (step.clone(), child.to_json())).collect();
        if self.is_member && !tree.is_empty() {
            tree.insert(SELF.into(), Map::new().into());
        }
        tree.into()
    }

    /// The same without the whole object as a member, which nobody can own.
    #[must_use]
    pub(super) fn below_root(self) -> Self {
        Self { is_member: false, ..self }
    }
}
