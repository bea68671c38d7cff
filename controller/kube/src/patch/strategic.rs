//! Strategic merge patch: a merge patch that also merges the lists which the schema marks, with directives that begin
//! with `$`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::fields::key_members;
use crate::json::Json as _;
use crate::schema::{Merge, Schema};
use crate::status::{Result, Status};

const PATCH: &str = "$patch";
const RETAIN_KEYS: &str = "$retainKeys";
const DELETE_FROM_LIST: &str = "$deleteFromPrimitiveList/";
const SET_ORDER: &str = "$setElementOrder/";

/// Which keys tell the items of a list apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Keys {
    /// Clients leave the others out of a patch, or change them with it.
    First,
    /// For a server-side apply, whose items are complete.
    All,
}

pub(super) fn merge(schema: Schema, keys: Keys, target: &mut Value, patch: &Value) -> Result<()> {
    match patch {
        Value::Object(members) => merge_object(schema, keys, target, members),
        Value::Array(items) if schema.merge != Merge::Replace => merge_list(schema, keys, target, items),
        _ => {
            target.clone_from(patch);
            Ok(())
        }
    }
}

fn merge_object(schema: Schema, keys: Keys, target: &mut Value, patch: &Map<String, Value>) -> Result<()> {
    let directive = patch.get(PATCH).map(Value::text);
    if !matches!(directive, None | Some("replace" | "delete")) {
        return Err(Status::bad_request("$patch must be replace or delete"));
    }
    if directive.is_some() || !target.is_object() {
        *target = Map::new().into();
    }
    if directive == Some("delete") {
        return Ok(());
    }
    if let (Some(retained), Some(members)) = (patch.get(RETAIN_KEYS), target.as_object_mut()) {
        let retained: BTreeSet<_> = retained.texts().collect();
        members.retain(|name, _| retained.contains(name.as_str()));
    }
    for (name, member) in patch {
        if let Some(list) = name.strip_prefix(DELETE_FROM_LIST) {
            let deleted: BTreeSet<_> = member.items().iter().map(Value::to_string).collect();
            if let Some(Value::Array(items)) = target.get_mut(list) {
                items.retain(|item| !deleted.contains(&item.to_string()));
            }
        } else if member.is_null() {
            target.remove(name);
        } else if ![PATCH, RETAIN_KEYS].contains(&name.as_str()) && !name.starts_with(SET_ORDER) {
            merge(schema.member(name), keys, &mut target[name], member)?;
        }
    }
    for (list, order) in patch.iter().filter_map(|(name, order)| Some((name.strip_prefix(SET_ORDER)?, order))) {
        let merge = keys.of(schema.member(list));
        let positions: BTreeMap<_, _> = order.items().iter().map(|item| identity(merge, item)).zip(0..).collect();
        if let Some(Value::Array(items)) = target.get_mut(list) {
            items.sort_by_cached_key(|item| positions.get(&identity(merge, item)).copied().unwrap_or(usize::MAX));
        }
    }
    Ok(())
}

fn merge_list(schema: Schema, keys: Keys, target: &mut Value, patch: &[Value]) -> Result<()> {
    let list_merge = keys.of(schema);
    let is_replacement = |item: &Value| item[PATCH] == "replace" && item.entries().count() == 1;
    let mut items = match target.take() {
        Value::Array(items) if !patch.iter().any(is_replacement) => items,
        _ => Vec::new(),
    };
    let mut positions: BTreeMap<_, _> = items.iter().map(|item| identity(list_merge, item)).zip(0..).collect();
    let mut deleted = BTreeSet::new();
    for item in patch.iter().filter(|item| !is_replacement(item)) {
        if let Merge::ByKey(names) = list_merge
            && let Some(key) = names.split(',').find(|key| item[*key].is_null())
        {
            return Err(Status::bad_request(format!(
                "an item of a list lacks the field {key}, by which the list is merged"
            )));
        }
        let id = identity(list_merge, item);
        if item[PATCH] == "delete" {
            deleted.insert(id);
            continue;
        }
        let position = *positions.entry(id).or_insert_with(|| {
            items.push(Value::Null);
            items.len() - 1
        });
        merge(schema.item(), keys, &mut items[position], item)?;
    }
    items.retain(|item| !deleted.contains(&identity(list_merge, item)));
    *target = items.into();
    Ok(())
}

impl Keys {
    fn of(self, list: Schema) -> Merge {
        match (self, list.merge) {
            (Self::First, Merge::ByKey(keys)) => Merge::ByKey(keys.split_once(',').map_or(keys, |(first, _)| first)),
            (_, merge) => merge,
        }
    }
}

/// What tells an item from the others of its list.
fn identity(merge: Merge, item: &Value) -> String {
    match merge {
        Merge::ByKey(keys) => key_members(keys, item).to_string(),
        Merge::ByValue | Merge::Replace => item.to_string(),
    }
}
