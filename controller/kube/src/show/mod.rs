//! Computes the objects that clients read from their sources, as pure functions (invariant: Same status everywhere).

pub(crate) mod cluster;
pub(crate) mod definition;
mod encoded;
pub(crate) mod event;
mod hardware;
pub(crate) mod instance;
pub(crate) mod migration;
mod network;
pub(crate) mod pod;
mod policy;
pub(crate) mod snapshot;
pub(crate) mod vm;
pub(crate) mod volume;

use berth_control::Seal;
use berth_model::kube::KubeObject;
use berth_model::{Meta, Revision, Timestamp, Uid};
use berth_state::Cluster;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::json::{self, Json as _};
use crate::resource::Resource;
use crate::source::{Body, Family, Key, Source};
use crate::wire::request::Target;

pub(crate) use encoded::encode_stored;

/// An object that a lookup has found.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) source: Source,
    pub(crate) object: Value,
}

pub(crate) fn find(view: &Cluster, seal: &dyn Seal, target: &Target) -> Option<Found> {
    Family::giving(target.resource).into_iter().find_map(|family| {
        let source = Key::locate(family, target)?.source(view)?;
        let object = objects(target.resource, &source, seal)
            .into_iter()
            .find(|object| object["metadata"]["name"] == target.name)?;
        Some(Found { source, object })
    })
}

/// The VirtualMachine with the target's name, also if it is hidden behind an instance.
pub(crate) fn find_machine(view: &Cluster, seal: &dyn Seal, target: &Target) -> Option<Found> {
    let source = Key::locate(Family::Vm, target)?.source(view)?;
    let Source::Vm(parts) = &source else { return None };
    let mut object = vm::virtual_machine(parts, seal)?;
    add_type_and_version(&mut object, Resource::VirtualMachine, source.revision());
    Some(Found { source, object })
}

/// The objects of this resource that a source gives. Only for events and Pods can there be several.
pub(crate) fn objects(resource: Resource, source: &Source, seal: &dyn Seal) -> Vec<Value> {
    let one = |object: Option<Value>| object.into_iter().collect();
    let mut objects: Vec<Value> = match (source, resource) {
        (Source::Vm(source), Resource::Event | Resource::ModernEvent) => event::of_vm(source),
        (Source::Vm(source), Resource::Instance) => one(instance::instance(source, seal)),
        (Source::Vm(source), Resource::Pod) => pod::pods(source),
        (Source::Vm(source), _) if instance::standalone_uid(source).is_some() => Vec::new(),
        (Source::Vm(source), _) => one(vm::virtual_machine(source, seal)),
        (Source::Volume(source), Resource::DataVolume) => one(volume::data_volume(source, seal)),
        (Source::Volume(source), Resource::Claim) => one(volume::claim(source, seal)),
        (Source::Volume(source), _) => one(volume::persistent_volume(source, seal)),
        (Source::Project { stored, project }, _) => vec![cluster::namespace(stored.as_deref(), project, seal)],
        (Source::Host(host), _) => vec![cluster::node(host)],
        (Source::Class { meta, pool, holds_snapshots, .. }, Resource::SnapshotClass) => {
            one(holds_snapshots.then(|| snapshot::snapshot_class(meta, pool)))
        }
        (Source::Snapshot { stored, snapshot }, _) => vec![snapshot::snapshot(stored, snapshot.as_deref(), seal)],
        (Source::Stored(object), Resource::VmRestore | Resource::VmClone | Resource::DataSource) => {
            vec![snapshot::with_progress(object, seal)]
        }
        (Source::Class { meta, is_shared, .. }, Resource::StorageProfile) => {
            vec![cluster::storage_profile(meta, *is_shared)]
        }
        (Source::Class { meta, pool, is_default, zones, .. }, _) => {
            vec![cluster::storage_class(meta, pool, *is_default, zones)]
        }
        (Source::Migration(source), _) => one(migration::migration(source, seal)),
        (Source::MigrationPolicy { stored, policy }, _) => {
            one(policy::migration_policy(stored.as_deref(), policy.as_deref(), seal))
        }
        (Source::NetworkObject(source), Resource::Service) => vec![network::service(source, seal)],
        (Source::NetworkObject(source), _) => vec![stored(&source.stored, seal)],
        (Source::Network { stored, network }, _) => {
            one(network::attachment_definition(stored.as_deref(), network.as_deref(), seal))
        }
        (Source::Definition { resource, created_at }, _) => vec![definition::definition(*resource, *created_at)],
        (Source::Budget(budget), _) => vec![policy::disruption_budget(budget)],
        (Source::InstanceType(instance_type), _) => vec![cluster::instancetype(instance_type)],
        (Source::Preference(preference), _) => vec![cluster::preference(preference)],
        (Source::Stored(object), _) => vec![stored(object, seal)],
    };
    for object in &mut objects {
        if resource == Resource::ModernEvent {
            event::to_modern(object);
        }
        add_type_and_version(object, resource, source.revision());
    }
    objects
}

fn add_type_and_version(object: &mut Value, resource: Resource, revision: Revision) {
    object["apiVersion"] = resource.api_version().into();
    object["kind"] = resource.kind().into();
    object["metadata"]["resourceVersion"] = revision.to_string().into();
    if !resource.is_namespaced() {
        object["metadata"].remove("namespace");
    }
}

/// The UIDs of the objects that a source gives, as far as they can be owners.
pub(crate) fn uids(source: &Source) -> impl Iterator<Item = Uid> {
    let derived = match source {
        Source::Vm(source) => {
            instance::uid(source).into_iter().chain(pod::stays(source).map(|stay| stay.uid())).collect()
        }
        Source::Volume(source) => volume::claim_uid(source).into_iter().collect(),
        _ => Vec::new(),
    };
    source.stored_objects().map(|stored| &stored.meta).chain(source.native_meta()).map(|meta| meta.uid).chain(derived)
}

/// What the client sent. An object that cannot be decrypted has only its metadata, so that it can be seen and deleted.
fn stored(stored: &KubeObject, seal: &dyn Seal) -> Value {
    let unreadable =
        |status: crate::Status| json!({"metadata": {"annotations": {"berth.dev/unreadable": status.message}}});
    let mut object = Body::open(seal, stored).map_or_else(unreadable, |body| body.object);
    add_stored_metadata(&mut object, stored);
    object
}

fn add_stored_metadata(object: &mut Value, stored: &KubeObject) {
    add_metadata(object, &stored.meta);
    object["metadata"]["name"] = stored.name.clone().into();
}

/// An object with only the metadata of one of Berth's own.
fn native(meta: &Meta) -> Value {
    let mut object = json!({"metadata": {}});
    object["metadata"].set("labels", json::from_text_map(&meta.labels));
    object["metadata"].set("annotations", json::from_text_map(&meta.annotations));
    add_metadata(&mut object, meta);
    object
}

fn add_metadata(object: &mut Value, meta: &Meta) {
    let metadata = &mut object["metadata"];
    metadata["name"] = meta.name.as_str().into();
    metadata["namespace"] = meta.project.as_str().into();
    metadata["uid"] = meta.uid.as_str().into();
    metadata["generation"] = meta.generation.0.into();
    metadata["creationTimestamp"] = json::time(meta.created_at).into();
    metadata.set("finalizers", meta.finalizers.clone());
    mark_deleted(object, meta.deleted_at);
}

fn mark_deleted(object: &mut Value, at: Option<Timestamp>) {
    if let Some(at) = at {
        object["metadata"]["deletionTimestamp"] = json::time(at).into();
        object["metadata"]["deletionGracePeriodSeconds"] = 0.into();
    }
}

/// 128 bits of the SHA-256 of a text.
pub(crate) fn hash(text: &str) -> u128 {
    digest(&SHA256, text.as_bytes()).as_ref().iter().take(16).fold(0, |bits, byte| bits << 8 | u128::from(*byte))
}

/// A UID for an object that has no record, the same on every controller.
fn derived_uid(text: &str) -> Uid {
    Uid::from_bits(hash(text))
}

pub(crate) fn owner_reference(resource: Resource, name: &str, uid: Uid) -> Value {
    json!({
        "apiVersion": resource.api_version(), "kind": resource.kind(), "name": name, "uid": uid.as_str(),
        "controller": true, "blockOwnerDeletion": true,
    })
}

fn condition(kind: &str, holds: bool, reason: &str, message: &str, since: Timestamp) -> Value {
    let mut condition =
        json!({"type": kind, "status": if holds { "True" } else { "False" }, "lastTransitionTime": json::time(since)});
    condition.set("reason", reason);
    condition.set("message", message);
    condition
}
