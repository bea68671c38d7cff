//! Server-side apply, and the record of which client owns which field.
//!
//! A client that applies owns the fields that it sent. It conflicts with others if it changes theirs, and a field that it
//! no longer sends is removed unless somebody else owns it too. Any other write takes over the fields that it changes.

use berth_model::Timestamp;
use serde_json::{Value, json};

use super::fields::Fields;
use super::strategic;
use crate::json::{self, Json as _};
use crate::resource::Resource;
use crate::status::{Result, Status};

const APPLY: &str = "Apply";
const UPDATE: &str = "Update";
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Older records of updates are merged, as in Kubernetes, so that an object stays small.
const MAX_UPDATE_MANAGERS: usize = 10;

struct Manager {
    name: String,
    operation: String,
    time: Value,
    fields: Fields,
}

/// Who writes, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer<'a> {
    pub(crate) resource: Resource,
    pub(crate) manager: &'a str,
    pub(crate) now: Timestamp,
}

/// The part of an object that clients can own.
fn ownable(object: &Value) -> Value {
    let members =
        object.entries().filter(|(name, _)| !["apiVersion", "kind", "metadata", "status"].contains(&name.as_str()));
    let mut ownable: Value = members.map(|(name, member)| (name.clone(), member.clone())).collect();
    for name in ["annotations", "finalizers", "generateName", "labels", "ownerReferences"] {
        if !object["metadata"][name].is_blank() {
            ownable["metadata"][name] = object["metadata"][name].clone();
        }
    }
    ownable
}

fn managers(object: &Value) -> Vec<Manager> {
    let entries = object["metadata"]["managedFields"].items().iter().filter(|entry| entry["fieldsV1"].is_object());
    let manager = |entry: &Value| Manager {
        name: entry["manager"].text().to_owned(),
        operation: if entry["operation"] == APPLY { APPLY } else { UPDATE }.to_owned(),
        time: entry["time"].clone(),
        fields: Fields::from_json(&entry["fieldsV1"]).below_root(),
    };
    entries.map(manager).collect()
}

impl Writer<'_> {
    fn changed(self, old: &Value, new: &Value) -> Fields {
        Fields::changed(self.resource.schema(), Some(old), new).below_root()
    }

    /// Removes the writer's own record from the list, and returns it.
    fn take_own(self, managers: &mut Vec<Manager>, operation: &str) -> Manager {
        match managers.iter().position(|other| other.name == self.manager && other.operation == operation) {
            Some(position) => managers.remove(position),
            None => Manager {
                name: self.manager.into(),
                operation: operation.into(),
                time: Value::Null,
                fields: Fields::default(),
            },
        }
    }

    fn store(self, object: &mut Value, mut managers: Vec<Manager>) {
        let ownable = ownable(object);
        managers.retain_mut(|manager| {
            manager.fields.keep_existing(self.resource.schema(), &ownable);
            !manager.fields.is_empty()
        });
        managers.sort_by(|a, b| (&a.operation, a.time.text(), &a.name).cmp(&(&b.operation, b.time.text(), &b.name)));
        let first_update = managers.partition_point(|manager| manager.operation == APPLY);
        let excess = (managers.len() - first_update).saturating_sub(MAX_UPDATE_MANAGERS);
        for merged in managers.drain(first_update..first_update + excess).collect::<Vec<_>>() {
            managers[first_update].fields.add(&merged.fields);
            managers[first_update].name = "ancient-changes".into();
        }
        let entry = |Manager { name, operation, time, fields }| {
            let mut entry = json!({
                "manager": name, "operation": operation, "apiVersion": self.resource.api_version(),
                "fieldsType": "FieldsV1", "fieldsV1": fields.to_json(),
            });
            entry.set("time", time);
            entry
        };
        object["metadata"].set("managedFields", managers.into_iter().map(entry).collect::<Value>());
    }

    /// Records a write that is not an apply. `old` is null for a new object.
    pub(crate) fn record_update(self, old: &Value, new: &mut Value) {
        // Clients that do not know the records omit them. Those that send some replace them.
        let mut managers = managers(if new["metadata"]["managedFields"].is_blank() { old } else { new });
        let changed = self.changed(&ownable(old), &ownable(new));
        if !changed.is_empty() {
            let mut own = self.take_own(&mut managers, UPDATE);
            for other in &mut managers {
                other.fields.subtract(&changed);
            }
            own.fields.add(&changed);
            managers.push(Manager { time: json::time(self.now).into(), ..own });
        }
        self.store(new, managers);
    }

    /// Returns the object with this configuration applied. `live` is null for a new object.
    pub(crate) fn apply(self, live: &Value, configuration: &Value, is_forced: bool) -> Result<Value> {
        if !configuration["metadata"]["managedFields"].is_blank() {
            return Err(Status::bad_request("metadata.managedFields must be nil"));
        }
        let (schema, before) = (self.resource.schema(), ownable(live));
        let mut managers = managers(live);
        if managers.is_empty() && !live.is_null() {
            let (name, fields) = ("before-first-apply".into(), Fields::of(schema, &before).below_root());
            managers.push(Manager { name, operation: UPDATE.into(), time: Value::Null, fields });
        }
        let mut own = self.take_own(&mut managers, APPLY);
        let sent = Fields::of(schema, &ownable(configuration)).below_root();
        let mut result = live.clone();
        strategic::merge(schema, strategic::Keys::All, &mut result, configuration)?;
        let mut owned = sent.clone();
        for other in &managers {
            owned.add(&other.fields);
        }
        own.fields.prune(schema, &mut result, &owned);
        let after = ownable(&result);
        let changed = self.changed(&before, &after);
        if !is_forced {
            self.check_conflicts(live, &changed, &managers)?;
        }
        for other in &mut managers {
            other.fields.subtract(&changed);
        }
        if before != after || own.time.is_null() {
            own.time = json::time(self.now).into();
        }
        managers.push(Manager { fields: sent, ..own });
        self.store(&mut result, managers);
        Ok(result)
    }

    fn check_conflicts(self, live: &Value, changed: &Fields, others: &[Manager]) -> Result<()> {
        let mut changed = changed.clone();
        // kubectl takes over what it applied on the client side, unless somebody has changed it since.
        if self.manager == "kubectl"
            && let Ok(last) = serde_json::from_str(live["metadata"]["annotations"][LAST_APPLIED].text())
        {
            let last = ownable(&last);
            let mut unchanged = Fields::of(self.resource.schema(), &last);
            unchanged.subtract(&self.changed(&ownable(live), &last));
            changed.subtract(&unchanged);
        }
        let conflicts: Vec<_> = (others.iter())
            .flat_map(|other| changed.intersection(&other.fields).paths().into_iter().map(move |path| (other, path)))
            .take(100)
            .map(|(other, path)| (format!("conflict with {:?}", other.name), path))
            .collect();
        if conflicts.is_empty() {
            return Ok(());
        }
        let texts: Vec<_> = conflicts.iter().map(|(with, path)| format!("{with}: {path}")).collect();
        let (count, plural) = (texts.len(), if texts.len() == 1 { "" } else { "s" });
        let status = Status::new(409, format!("Apply failed with {count} conflict{plural}: {}", texts.join(", ")));
        Err(conflicts.iter().fold(status, |status, (with, path)| status.with_cause("FieldManagerConflict", path, with)))
    }
}
