//! Creates, replaces and patches objects. A request becomes one transaction, which stores the object and makes the
//! changes that follow from it at once.
//!
//! Nothing is locked meanwhile. The transaction names the revisions that it has read, and is computed again if the log
//! rejects it. So each closure here may run several times, and must have no effect outside its draft.

mod delete;
mod instance;
mod node;

use std::sync::Arc;

use berth_control::{Consistency, Draft};
use berth_model::Uid;
use berth_state::Cluster;
use serde_json::Value;

use crate::Api;
use crate::access::{Access, Permissions};
use crate::json::{Json as _, shortened};
use crate::patch::Patch;
use crate::patch::apply::Writer;
use crate::reconcile::store_and_advance;
use crate::resource::Resource;
use crate::show::{self, Found};
use crate::status::{Result, Status};
use crate::store::{Change, kinds};
use crate::wire::body::{self, Decoded};
use crate::wire::request::{Call, Target};
use crate::wire::response::{self, Format, Response};
use crate::wire::validate;

/// A change is computed again when another one got in between. Only a client that always loses gets a conflict.
const MAX_ATTEMPTS: usize = 50;
/// Leaves space for the random characters in a name of 63.
const MAX_GENERATED_PREFIX: usize = 58;
/// Each one costs a pass over the object.
const MAX_FIELD_MANAGERS: usize = 32;

#[derive(Debug)]
pub(crate) struct Transacted<T> {
    pub(crate) value: T,
    /// The state after the change, which may include later ones. None if nothing was committed.
    committed: Option<Arc<Cluster>>,
    draft: Draft,
}

impl<T> Transacted<T> {
    /// The object as the change left it, or as a later one did.
    fn object(&self, target: &Target) -> Option<Value> {
        let mut views = self.committed.as_deref().into_iter().chain([self.draft.view()]);
        views.find_map(|view| show::find(view, self.draft.seal(), target)).map(|found| found.object)
    }
}

struct Written {
    target: Target,
    /// The `resourceVersion` before; none for a new object.
    previous_version: Option<Value>,
    /// What the client asked for.
    object: Value,
    warnings: Vec<String>,
}

impl Api {
    /// Computes a change from the current state, and commits it.
    pub(crate) async fn transact<T>(
        &self,
        is_dry_run: bool,
        change: impl Fn(&mut Draft) -> Result<T>,
    ) -> Result<Transacted<T>> {
        // The leader is usually up to date, and the log rejects its change if it was not. Any other answer needs proof.
        let mut is_fresh = is_dry_run || !self.control.leadership().is_leader;
        for _ in 0..MAX_ATTEMPTS {
            let view = self.control.view(if is_fresh { Consistency::Linearizable } else { Consistency::Stale }).await?;
            let mut draft = self.control.draft(&view);
            match change(&mut draft) {
                Ok(value) if !draft.is_empty() && !is_dry_run => {
                    if let Some(view) = self.control.commit(&mut draft).await? {
                        return Ok(Transacted { value, committed: Some(view), draft });
                    }
                }
                result if is_fresh => return Ok(Transacted { value: result?, committed: None, draft }),
                _ => {}
            }
            is_fresh = true;
        }
        Err(Status::new(409, "the object was changed by others all the time; try again"))
    }

    async fn write(&self, call: &Call, change: impl Fn(&mut Draft) -> Result<Written>) -> Result<Response> {
        let (format, is_dry_run) = (Format::of(call)?, call.is_dry_run()?);
        let done = self.transact(is_dry_run, change).await?;
        let Written { target, previous_version, object, warnings } = &done.value;
        // An object that has lost its last finalizer is gone.
        let mut object = done.object(target).unwrap_or_else(|| object.clone());
        if is_dry_run {
            object["metadata"].set("resourceVersion", previous_version.clone());
        }
        let object = format.single(target.resource, object, self.control.now());
        Ok(response::with_warnings(
            response::json(if previous_version.is_some() { 200 } else { 201 }, &object),
            warnings,
        ))
    }

    pub(crate) async fn create(&self, call: &Call, collection: &Target) -> Result<Response> {
        let decoded = decode_object(call, collection.resource);
        self.write(call, |draft| {
            self.authorise(draft.view(), call, collection, "create")?;
            let Decoded { value, duplicates } = decoded.as_ref().map_err(Clone::clone)?;
            let name = match (value["metadata"]["name"].text(), value["metadata"]["generateName"].text()) {
                ("", "") => String::new(),
                ("", prefix) => generate_name(draft, prefix),
                (name, _) => name.to_owned(),
            };
            let (target, mut object) = (Target { name, ..collection.clone() }, value.clone());
            let warnings = prepare(call, &target, None, &mut object, duplicates)?;
            if !object["metadata"]["resourceVersion"].is_blank() {
                return Err(Status::bad_request("resourceVersion should not be set on objects to be created"));
            }
            finish(draft, call, target, None, object, warnings, false)
        })
        .await
    }

    pub(crate) async fn replace(&self, call: &Call, target: &Target) -> Result<Response> {
        let decoded = decode_object(call, target.resource);
        self.write(call, |draft| {
            self.authorise(draft.view(), call, target, "update")?;
            let Decoded { value, duplicates } = decoded.as_ref().map_err(Clone::clone)?;
            let current = show::find(draft.view(), draft.seal(), target).ok_or_else(|| target.not_found())?;
            let mut object = value.clone();
            let warnings = prepare(call, target, Some(&current), &mut object, duplicates)?;
            if !target.resource.is_built_in() && object["metadata"]["resourceVersion"].is_blank() {
                let missing = Status::invalid("metadata.resourceVersion", "must be specified for an update");
                return Err(missing.about(target.resource, &target.name));
            }
            finish(draft, call, target.clone(), Some(&current), object, warnings, false)
        })
        .await
    }

    pub(crate) async fn patch(&self, call: &Call, target: &Target) -> Result<Response> {
        let (resource, decoded) = (target.resource, Patch::decode(target.resource, &call.media_type(), &call.body));
        self.write(call, |draft| {
            self.authorise(draft.view(), call, target, "patch")?;
            let (patch, Decoded { value, duplicates }) = decoded.as_ref().map_err(Clone::clone)?;
            let current = show::find(draft.view(), draft.seal(), target);
            if *patch != Patch::Apply {
                let mut object = current.as_ref().ok_or_else(|| target.not_found())?.object.clone();
                patch.apply_to(resource, &mut object, value)?;
                let warnings = prepare(call, target, current.as_ref(), &mut object, duplicates)?;
                return finish(draft, call, target.clone(), current.as_ref(), object, warnings, false);
            }
            let manager = call.field_manager();
            if call.parameter("fieldManager").is_empty() {
                return Err(Status::required("fieldManager").about(resource, &target.name));
            }
            if current.is_none() {
                self.authorise(draft.view(), call, target, "create")?;
            }
            let mut configuration = value.clone();
            let warnings = prepare(call, target, current.as_ref(), &mut configuration, duplicates)?;
            let live = current.as_ref().map_or(&Value::Null, |current| &current.object);
            let mut object = Writer { resource, manager: &manager, now: draft.now() }.apply(
                live,
                &configuration,
                call.flag("force"),
            )?;
            object.remove("status");
            validate::check(resource, &mut object).map_err(|status| status.about(resource, &target.name))?;
            finish(draft, call, target.clone(), current.as_ref(), object, warnings, true)
        })
        .await
    }
}

pub(crate) fn generate_name(draft: &Draft, prefix: &str) -> String {
    let random = Uid::from_bits(draft.random());
    prefix.chars().take(MAX_GENERATED_PREFIX).chain(random.as_str().chars().rev().take(5)).collect()
}

fn decode_object(call: &Call, resource: Resource) -> Result<Decoded> {
    body::decode(&call.media_type(), &call.body, resource.is_built_in().then_some(resource.type_name()))
}

/// Checks that the object is the target and fits its schema. Returns the warnings.
fn prepare(
    call: &Call,
    target: &Target,
    current: Option<&Found>,
    object: &mut Value,
    duplicates: &[String],
) -> Result<Vec<String>> {
    let resource = target.resource;
    let namespace = target.namespace.as_ref().map(ToString::to_string);
    let identity = [
        ("apiVersion", &object["apiVersion"], Some(resource.api_version())),
        ("kind", &object["kind"], Some(resource.kind().to_owned())),
        ("name", &object["metadata"]["name"], Some(target.name.clone())),
        ("namespace", &object["metadata"]["namespace"], namespace),
    ];
    for (what, sent, expected) in identity {
        if let Some((sent, expected)) =
            sent.as_str().zip(expected).filter(|(sent, expected)| !sent.is_empty() && sent != expected)
        {
            return Err(Status::bad_request(format!(
                "the {what} of the object ({}) does not match that of the URL ({expected})",
                shortened(sent)
            )));
        }
    }
    object.remove("status");
    let mut unknown = validate::check(resource, object).map_err(|status| status.about(resource, &target.name))?;
    // Whoever only adds a label is not to blame for the fields of others.
    if let Some(current) = current.filter(|_| !unknown.is_empty()) {
        let existing = validate::check(resource, &mut current.object.clone()).unwrap_or_default();
        unknown.retain(|path| !existing.contains(path));
    }
    object["metadata"]["name"] = target.name.clone().into();
    kinds::convert(resource, object);
    call.strictness()?.enforce(resource, unknown.iter(), duplicates)
}

/// `is_applied`: the object has its managed fields already.
fn finish(
    draft: &mut Draft,
    call: &Call,
    target: Target,
    current: Option<&Found>,
    mut object: Value,
    mut warnings: Vec<String>,
    is_applied: bool,
) -> Result<Written> {
    let (old, new) = (current.map_or(&Value::Null, |current| &current.object["metadata"]), &object["metadata"]);
    if new["managedFields"].items().len() > old["managedFields"].items().len().max(MAX_FIELD_MANAGERS) {
        let too_many = Status::invalid("metadata.managedFields", format!("there can be at most {MAX_FIELD_MANAGERS}"));
        return Err(too_many.about(target.resource, &target.name));
    }
    // An object whose owners do not exist is deleted.
    if current.is_some() && old["ownerReferences"].items() != new["ownerReferences"].items() {
        Permissions::of(draft.view(), draft.seal(), &call.client.actor).check(&Access::to(&target, "delete"))?;
    }
    let manager = (!is_applied).then(|| call.field_manager());
    let change = Change { actor: &call.client.actor, manager: manager.as_deref(), target: &target, current };
    let stored = match (target.resource, current) {
        (Resource::Instance, _) => instance::store(draft, change, &mut object),
        (Resource::VirtualMachine, None) if let Some((_, hidden)) = instance::hidden_vm(draft, &target) => {
            instance::adopt(draft, change, &hidden, &mut object)
        }
        _ => store_and_advance(draft, change, &mut object),
    };
    warnings.extend(stored.map_err(|status| status.about(target.resource, &target.name))?);
    let previous_version = current.map(|current| current.object["metadata"]["resourceVersion"].clone());
    Ok(Written { target, previous_version, object, warnings })
}
