//! Deletes objects. What cannot go at once gets a deletion time, and the leader goes on with it.
//!
//! A deletion of a collection is one transaction for each object, because all together might not fit into a log entry.

use std::sync::Arc;
use std::time::Duration;

use berth_control::Draft;
use berth_model::vm::DetachingDevice;
use berth_model::volume::Volume;
use berth_model::{Meta, Name};
use serde_json::{Value, json};

use crate::Api;
use crate::json::Json as _;
use crate::list::{Cursor, Selection};
use crate::reconcile::deletion::{self, FOREGROUND, ORPHAN};
use crate::resource::Resource;
use crate::schema::Schema;
use crate::show::{self, Found};
use crate::source::{Family, Key, Source};
use crate::status::{Result, Status};
use crate::store::{Change, check_migration_right, check_preconditions};
use crate::subresource::power;
use crate::wire::request::{self, Call, Target};
use crate::wire::response::{self, Format, Response};
use crate::wire::{body, validate};

const OPTIONS: &str = "DeleteOptions";
/// A guest that works releases a disk within a few seconds.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

struct Options {
    is_dry_run: bool,
    is_forced: bool,
    finalizer: Option<&'static str>,
    preconditions: Value,
}

impl Options {
    /// They come in the body or as parameters.
    fn of(call: &Call) -> Result<Self> {
        let mut options = if call.body.is_empty() {
            json!({})
        } else {
            body::decode(&call.media_type(), &call.body, Some(OPTIONS))?.value
        };
        validate::check_as(Schema::named(OPTIONS), true, &mut options)?;
        let policy = options["propagationPolicy"].as_str().unwrap_or_else(|| call.parameter("propagationPolicy"));
        let finalizer = match policy {
            "" if options["orphanDependents"].is_true() || call.flag("orphanDependents") => Some(ORPHAN),
            "" | "Background" => None,
            "Orphan" => Some(ORPHAN),
            "Foreground" => Some(FOREGROUND),
            _ => return Err(Status::invalid("propagationPolicy", "must be Background, Foreground or Orphan")),
        };
        Ok(Self {
            is_dry_run: request::is_dry_run(options["dryRun"].texts())? | call.is_dry_run()?,
            is_forced: options["gracePeriodSeconds"] == 0 || call.parameter("gracePeriodSeconds") == "0",
            finalizer,
            preconditions: options.remove("preconditions"),
        })
    }
}

impl Api {
    pub(crate) async fn delete(&self, call: &Call, target: &Target) -> Result<Response> {
        let options = Options::of(call)?;
        let done = self.transact(options.is_dry_run, |draft| {
            self.authorise(draft.view(), call, target, "delete")?;
            let current = show::find(draft.view(), draft.seal(), target).ok_or_else(|| target.not_found())?;
            delete_found(draft, call, target, &current, &options)?;
            Ok(current.object["metadata"]["uid"].clone())
        });
        let done = done.await?;
        let remaining = show::find(done.draft.view(), done.draft.seal(), target).and_then(|_| done.object(target));
        // The answer must not be a way to read a Secret.
        let remaining =
            remaining.filter(|object| object["metadata"]["uid"] == done.value && target.resource != Resource::Secret);
        let is_released = remaining.is_some() && !options.is_dry_run && self.wait_for_release(target).await;
        let remaining = remaining.filter(|_| !is_released);
        let details = json!({"name": target.name, "group": target.resource.group(), "kind": target.resource.plural(), "uid": done.value});
        Ok(response::json(200, &remaining.unwrap_or_else(|| success(&details))))
    }

    /// Waits for the deletion of a volume that was detached just before, because the CSI driver would take it for a new
    /// one with its name. Returns whether it is gone.
    async fn wait_for_release(&self, target: &Target) -> bool {
        let deadline = tokio::time::Instant::now() + RELEASE_TIMEOUT;
        while matches!(target.resource, Resource::DataVolume | Resource::Claim)
            && tokio::time::Instant::now() < deadline
        {
            let view = self.control.applied_state();
            let Some(Source::Volume(source)) = Key::locate(Family::Volume, target).and_then(|key| key.source(&view))
            else {
                return true;
            };
            let is_used = |volume: &Volume| {
                let holder = volume.holder.and_then(|vm| view.vms.get(&vm));
                holder.is_some_and(|vm| !vm.detaching.contains(&DetachingDevice::Disk(volume.uid())))
                    || view.job_of_volume(volume.uid()).is_some()
            };
            let has_finalizers =
                source.data_volume.iter().chain(&source.claim).any(|stored| !stored.meta.finalizers.is_empty());
            if has_finalizers || source.volume.as_deref().is_none_or(is_used) {
                break;
            }
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
        false
    }

    pub(crate) async fn delete_collection(&self, call: &Call, collection: &Target) -> Result<Response> {
        let (options, view) = (Options::of(call)?, self.view_since(None).await?);
        self.authorise(&view, call, collection, "deletecollection")?;
        let mut cursor = Cursor::new(Arc::clone(&view), Selection::of(call, collection)?);
        let (mut list, items) = Format::Object.list(collection.resource);
        list[items] = json!([]);
        while let Some(objects) = cursor.next_objects(self.control.seal()) {
            for object in objects {
                let target = Target { name: object["metadata"]["name"].text().to_owned(), ..collection.clone() };
                // The list is of an earlier state: an object that has the name by now may be another one.
                let delete = |draft: &mut Draft| match show::find(draft.view(), draft.seal(), &target) {
                    Some(current)
                        if current.object["metadata"]["uid"] == object["metadata"]["uid"]
                            && is_deletable(&target, &current) =>
                    {
                        delete_found(draft, call, &target, &current, &options).map(|()| true)
                    }
                    _ => Ok(false),
                };
                // The answer must not be a way to read Secrets.
                if self.transact(options.is_dry_run, delete).await?.value && collection.resource != Resource::Secret {
                    list[items].push(object);
                }
            }
        }
        list["metadata"] = json!({"resourceVersion": view.revision.to_string()});
        Ok(response::json(200, &list))
    }
}

fn success(details: &Value) -> Value {
    json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details})
}

/// The events of VMs and Berth's own instance types are left out of a deletion of all.
fn is_deletable(target: &Target, current: &Found) -> bool {
    let is_mixed = target.resource.is_event()
        || matches!(target.resource, Resource::ClusterInstancetype | Resource::ClusterPreference);
    !is_mixed || matches!(current.source, Source::Stored(_))
}

fn delete_found(draft: &mut Draft, call: &Call, target: &Target, current: &Found, options: &Options) -> Result<()> {
    let actor = &call.client.actor;
    check_preconditions(draft, target, current, &options.preconditions)?;
    if let (Resource::Instance, Source::Vm(source)) = (target.resource, &current.source) {
        if let Some((target, hidden)) = super::instance::hidden_vm(draft, target) {
            return delete_found(draft, call, &target, &hidden, &Options { preconditions: Value::Null, ..*options });
        }
        return power::end_run(draft, actor, source, options.is_forced);
    }
    let refuse = |reason: &str| Err(Status::forbidden(target.resource, &target.name, reason));
    // It would lose its volumes, and replace its workers for ever.
    if let (Resource::Namespace, Ok(project)) = (target.resource, target.name.parse::<Name>())
        && let Some(cluster) = draft.view().guest_clusters_by_name(Some(&project), None).next()
    {
        return refuse(&format!("it has the guest cluster {}; 'berth kube delete' deletes that", cluster.meta.name));
    }
    if target.resource == Resource::Namespace && target.name == Name::default_project().as_str() {
        return refuse("this namespace may not be deleted");
    }
    if deletion::is_protected(&current.source, &current.object) {
        let label = if target.resource == Resource::VirtualMachine {
            Meta::DELETE_PROTECTION_LABEL
        } else {
            Volume::DELETE_PROTECTION_LABEL
        };
        return refuse(&format!("it is protected against deletion by the label {label}"));
    }
    let change = Change { actor, manager: None, target, current: Some(current) };
    check_migration_right(draft.view(), change)?;
    let mut stored = change.current_record(draft, current)?;
    if stored.meta.is_deleting() {
        return Ok(());
    }
    stored.meta.finalizers.extend(
        options
            .finalizer
            .map(str::to_owned)
            .filter(|new| !current.object["metadata"]["finalizers"].texts().any(|old| old == new)),
    );
    deletion::begin(draft, actor, stored)
}
