//! Deletions that take several steps, and garbage collection.
//!
//! A VM or volume is deleted only when its object has no finalizer of a client left. The two finalizers that Kubernetes
//! adds for the deletion itself stay until the object is removed.

use berth_control::Draft;
use berth_control::admit::{self, Target as NativeTarget};
use berth_model::kube::{KubeAction, KubeKind, KubeObject, KubeProgress};
use berth_model::mobility::MigrationState;
use berth_model::volume::Volume;
use berth_model::{Actor, Meta, NetworkUid, VmUid};
use berth_state::kube::KubeCommand;
use berth_state::mobility::MigrationCommand;
use berth_state::{Cluster, Precondition};
use serde_json::Value;

use super::{Blocked, Mode, Step, adoption, advance};
use crate::json::Json as _;
use crate::resource::Resource;
use crate::show;
use crate::source::{Body, Family, Key, Source, network_object_of};
use crate::status::Result;
use crate::store::has_label;
use crate::store::record::{owner_uids, precondition, put, seal};
use crate::wire::request::Target;

pub(crate) const FOREGROUND: &str = "foregroundDeletion";
pub(crate) const ORPHAN: &str = "orphan";
/// Objects that were exported from KubeVirt have these. Berth does the work of the controllers that would remove them.
const FINALIZERS_OF_KUBEVIRT: [&str; 6] = [
    "kubevirt.io/virtualMachineControllerFinalize",
    "kubevirt.io/foregroundDeleteVirtualMachine",
    "foregroundDeleteVirtualMachine",
    "kubevirt.io/migrationJobFinalize",
    "cdi.kubevirt.io/dataVolumeFinalizer",
    "kubernetes.io/pvc-protection",
];
const WAITING: &str = "Terminating";
/// How many other objects one transaction changes, and how large they may be, so that it fits into a log entry.
const MAX_BATCH_LENGTH: usize = 50;
const MAX_BATCH_BYTES: u64 = 1 << 20;

fn has_finalizer(stored: &KubeObject, name: &str) -> bool {
    stored.meta.finalizers.iter().any(|finalizer| finalizer == name)
}

/// The UID that owner references name.
fn shown_uid(stored: &KubeObject) -> &str {
    stored.progress.instance_uid.as_ref().unwrap_or(&stored.meta.uid).as_str()
}

const fn has_native_object(kind: KubeKind) -> bool {
    matches!(
        kind,
        KubeKind::VirtualMachine
            | KubeKind::DataVolume
            | KubeKind::PersistentVolumeClaim
            | KubeKind::VolumeSnapshot
            | KubeKind::VmSnapshot
            | KubeKind::Namespace
            | KubeKind::Service
            | KubeKind::NetworkPolicy
            | KubeKind::AttachmentDefinition
            | KubeKind::Migration
            | KubeKind::MigrationPolicy
    )
}

/// Whether a label forbids deleting a VM or volume.
pub(crate) fn is_protected(source: &Source, object: &Value) -> bool {
    match source {
        Source::Vm(source) => {
            has_label(object, Meta::DELETE_PROTECTION_LABEL)
                || source.vm.as_ref().is_some_and(|vm| vm.meta.is_delete_protected())
        }
        Source::Volume(source) => {
            has_label(object, Volume::DELETE_PROTECTION_LABEL)
                || source.volume.as_deref().is_some_and(Volume::is_delete_protected)
        }
        _ => false,
    }
}

/// Whether its VM or volume was deleted through another API, or all its owners are gone.
pub(super) fn is_garbage(draft: &Draft, stored: &KubeObject) -> bool {
    let has_lost_native = has_native_object(stored.kind) && stored.progress.is_created;
    if !has_lost_native && stored.owner_uids.is_empty() {
        return false;
    }
    let Some(source) = Key::of_stored(stored).source(draft.view()) else { return false };
    if has_lost_native && source.native_meta().is_none() {
        return true;
    }
    // Objects of the whole cluster are never collected.
    stored.kind.is_namespaced()
        && !stored.owner_uids.is_empty()
        && Body::open(draft.seal(), stored).is_ok_and(|Body { object, later_rules, .. }| {
            !is_protected(&source, &object)
                && object["metadata"]["ownerReferences"].items().iter().all(|owner| {
                    later_rules.follows_owner(stored, &object, owner) && is_gone(draft.view(), stored, owner)
                })
        })
}

/// An owner of an unknown kind is never gone. One in another namespace always is, as in Kubernetes.
pub(super) fn is_gone(view: &Cluster, dependent: &KubeObject, owner: &Value) -> bool {
    let Some(resource) = Resource::of_kind(owner["apiVersion"].text(), owner["kind"].text()) else { return false };
    // Their objects have derived UIDs that are not checked here.
    if resource.is_event() || matches!(resource, Resource::PersistentVolume | Resource::Definition) {
        return false;
    }
    let target = Target::new(resource, &dependent.meta.project, owner["name"].text());
    let mut sources =
        Family::giving(resource).into_iter().filter_map(|family| Key::locate(family, &target)?.source(view));
    !sources.any(|source| {
        show::uids(&source).any(|uid| owner["uid"] == uid.as_str())
            // A volume keeps the UID of its DataVolume after that is gone.
            && (resource != Resource::DataVolume || source.stored(resource).is_some())
            && !source
                .stored(resource)
                .or_else(|| source.stored_objects().find(|stored| owner["uid"] == shown_uid(stored)).filter(|_| resource == Resource::Instance))
                .is_some_and(|owner| owner.meta.is_deleting() && has_finalizer(owner, FOREGROUND))
    })
}

/// Deletes an object, at once if nothing must happen first.
pub(crate) fn begin(draft: &mut Draft, actor: &Actor, mut stored: KubeObject) -> Result<()> {
    let key = stored.key();
    let job = match stored.kind {
        KubeKind::VmRestore | KubeKind::VmClone => Some(super::restore::job_uid(&stored)),
        KubeKind::DataVolume | KubeKind::PersistentVolumeClaim => super::upload::job_uid(draft, &stored),
        _ => None,
    };
    job.map_or(Ok(()), |job| super::snapshot::cancel_job(draft, job))?;
    if stored.meta.finalizers.is_empty() && !has_native_object(stored.kind) {
        return Ok(draft.push(actor, KubeCommand::Remove { key, expect: precondition(&stored) })?);
    }
    stored.meta.deleted_at = Some(draft.now());
    put(draft, actor, KubeAction::Delete, stored)?;
    advance(draft, &key, Mode::Background)
}

/// Goes on with an object that has a deletion time.
pub(super) fn finish(draft: &mut Draft, stored: &KubeObject, progress: &mut KubeProgress) -> Step {
    if stored.kind == KubeKind::Namespace {
        empty_namespace(draft, stored)?;
    }
    if stored.kind == KubeKind::Migration {
        cancel_migration(draft, stored)?;
    }
    let is_own =
        |finalizer: &str| [FOREGROUND, ORPHAN].contains(&finalizer) || FINALIZERS_OF_KUBEVIRT.contains(&finalizer);
    if !stored.meta.finalizers.iter().all(|finalizer| is_own(finalizer)) {
        return Ok(());
    }
    let is_orphaning = has_finalizer(stored, ORPHAN);
    if is_orphaning {
        release_dependents(draft, stored)?;
        if adoption::keep_instance(draft, stored, progress)? {
            return Ok(());
        }
    }
    // The claim of a DataVolume is one of its dependents. If a client has written it, it is collected as any other.
    let has_stored_claim =
        draft.view().kube.find(KubeKind::PersistentVolumeClaim, &stored.meta.project, &stored.name).is_some();
    if !(stored.kind == KubeKind::DataVolume && (is_orphaning || has_stored_claim)) {
        delete_native(draft, stored)?;
    }
    if has_finalizer(stored, FOREGROUND)
        && dependents(draft.view(), stored).any(|dependent| blocks(draft, dependent, stored))
    {
        return Err(Blocked::Waiting(WAITING, "it waits until its dependents are deleted".into()));
    }
    // A project takes its Namespace with it.
    if stored.kind != KubeKind::Namespace {
        draft.push(&Actor::leader(), KubeCommand::Remove { key: stored.key(), expect: precondition(stored) })?;
    }
    Ok(())
}

/// Aborts a migration and waits for its end. Finalizers do not delay that, because the VM would be gone by then.
fn cancel_migration(draft: &mut Draft, stored: &KubeObject) -> Step {
    let migration = stored.meta.uid;
    let state = |draft: &Draft| draft.view().mobility.migrations.get(&migration).map(|migration| migration.state);
    if state(draft).is_some_and(|state| state < MigrationState::Switched) {
        let reason = "its VirtualMachineInstanceMigration was deleted".to_owned();
        draft.push(&Actor::leader(), MigrationCommand::Abort { migration, reason })?;
    }
    if state(draft).is_some_and(|state| !state.has_ended()) {
        return Err(Blocked::Waiting(WAITING, "it waits until the migration has ended".into()));
    }
    Ok(())
}

fn dependents<'a>(view: &'a Cluster, owner: &'a KubeObject) -> impl Iterator<Item = &'a KubeObject> {
    let all = view.kube.dependents(shown_uid(owner)).map(AsRef::as_ref);
    all.filter(|dependent| dependent.meta.uid != owner.meta.uid)
        .filter(|dependent| !owner.kind.is_namespaced() || dependent.meta.project == owner.meta.project)
}

/// Whether a deletion in the foreground waits for this dependent. One that has other owners will not be deleted.
fn blocks(draft: &Draft, dependent: &KubeObject, owner: &KubeObject) -> bool {
    let is_blocking =
        |reference: &Value| reference["uid"] == shown_uid(owner) && reference["blockOwnerDeletion"].is_true();
    (dependent.meta.is_deleting() || is_garbage(draft, dependent))
        && Body::open(draft.seal(), dependent)
            .is_ok_and(|body| body.object["metadata"]["ownerReferences"].items().iter().any(is_blocking))
}

/// As many of these objects as one transaction can change.
fn batch<'a>(objects: impl Iterator<Item = &'a KubeObject>) -> Vec<KubeObject> {
    let mut bytes = 0;
    let fits = |object: &&KubeObject| {
        let is_first = bytes == 0;
        bytes += object.size().0;
        is_first || bytes <= MAX_BATCH_BYTES
    };
    objects.take(MAX_BATCH_LENGTH).take_while(fits).cloned().collect()
}

fn release_dependents(draft: &mut Draft, owner: &KubeObject) -> Step {
    for mut dependent in batch(dependents(draft.view(), owner)) {
        let mut body = Body::open(draft.seal(), &dependent)?;
        let metadata = &mut body.object["metadata"];
        let others =
            metadata["ownerReferences"].items().iter().filter(|reference| reference["uid"] != shown_uid(owner));
        let others: Value = others.cloned().collect();
        metadata.set("ownerReferences", others);
        (dependent.owner_uids, dependent.body) = (owner_uids(&body.object), seal(draft, dependent.meta.uid, &body)?);
        put(draft, &Actor::leader(), KubeAction::Update, dependent)?;
    }
    match dependents(draft.view(), owner).next() {
        Some(_) => Err(Blocked::Waiting(WAITING, "it is releasing its dependents".into())),
        None => Ok(()),
    }
}

/// The client's right to do this was checked when the object got its deletion time.
fn delete_native(draft: &mut Draft, stored: &KubeObject) -> Step {
    let (view, project, leader) = (draft.view(), &stored.meta.project, Actor::leader());
    let target = NativeTarget::named(project.as_str(), &stored.name);
    match stored.kind {
        KubeKind::VirtualMachine => {
            if view.vms.get(&VmUid(stored.meta.uid)).is_some_and(|vm| !vm.meta.is_deleting()) {
                draft.push(&leader, admit::delete_vm(view, &target)?)?;
            }
            if draft.view().vms.contains_key(&VmUid(stored.meta.uid)) {
                return Err(Blocked::Waiting(WAITING, "it waits until its host has removed it".into()));
            }
        }
        KubeKind::DataVolume | KubeKind::PersistentVolumeClaim => {
            match admit::find_volume(view, &target).map(|volume| volume.holder) {
                Ok(Some(_)) => return Err(Blocked::Waiting(WAITING, "it waits until no VM uses it".into())),
                Ok(None) => draft.push(&leader, admit::delete_volume(view, &target)?)?,
                Err(_) => {}
            }
        }
        KubeKind::VolumeSnapshot | KubeKind::VmSnapshot => super::snapshot::delete(draft, stored)?,
        // Otherwise it would be listed again, as one of Berth's own.
        KubeKind::Migration if let Some(migration) = view.mobility.migrations.get(&stored.meta.uid) => {
            if !view.is_migration_cleaned_up(migration) {
                return Err(Blocked::Waiting(WAITING, "it waits until the other host has removed its copy".into()));
            }
            draft.push(&leader, MigrationCommand::Forget { migrations: vec![stored.meta.uid] })?;
        }
        KubeKind::MigrationPolicy => {
            let policy = view.mobility.policies.get(stored.name.as_str());
            if let Some(meta) = policy.map(|policy| &policy.meta).filter(|meta| meta.uid == stored.meta.uid) {
                let expect = Precondition { revision: Some(meta.revision) };
                draft.push(&leader, MigrationCommand::DeletePolicy { name: meta.name.clone(), expect })?;
            }
        }
        KubeKind::Service | KubeKind::NetworkPolicy if let Some(object) = network_object_of(view, stored) => {
            draft.push(&leader, admit::delete_network_object(view, object.spec.kind(), &target)?)?;
        }
        KubeKind::AttachmentDefinition if view.networks.contains_key(&NetworkUid(stored.meta.uid)) => {
            draft.push(&leader, admit::delete_network(view, &target)?)?;
        }
        KubeKind::Namespace => {
            draft.push(
                &leader,
                berth_state::Body::DeleteProject { name: project.clone(), expect: Precondition::default() },
            )?;
        }
        _ => {}
    }
    Ok(())
}

/// Deletes what clients can see in a namespace. Snapshots, backups and secrets of `berth` are not shown there,
/// so they stay, and the namespace waits for them.
fn empty_namespace(draft: &mut Draft, namespace: &KubeObject) -> Step {
    let (view, project, leader) = (draft.view().clone(), &namespace.meta.project, Actor::leader());
    let kinds = Resource::ALL.iter().filter_map(|resource| resource.stored_kind()).filter(|kind| kind.is_namespaced());
    // Two resources may have one kind.
    let kinds = kinds.collect::<std::collections::BTreeSet<_>>().into_iter();
    let is_deletable = |stored: &&KubeObject| {
        let object = || Body::open(draft.seal(), stored).map_or_default(|body| body.object);
        !stored.meta.is_deleting()
            && !Key::of_stored(stored).source(&view).is_some_and(|source| is_protected(&source, &object()))
    };
    for stored in
        batch(kinds.flat_map(|kind| view.kube.in_project(kind, project)).map(AsRef::as_ref).filter(is_deletable))
    {
        begin(draft, &leader, stored)?;
    }
    let target = |meta: &Meta| NativeTarget::named(project.as_str(), meta.name.as_str());
    let is_plain = |family, meta: &Meta| {
        Key::of(family, meta).source(&view).is_some_and(|source| source.stored_objects().next().is_none())
    };
    let vms =
        view.vms_by_name(Some(project), None).filter(|vm| !vm.meta.is_deleting() && is_plain(Family::Vm, &vm.meta));
    let volumes = view
        .volumes_by_name(Some(project), None)
        .filter(|volume| volume.holder.is_none() && is_plain(Family::Volume, &volume.meta));
    let deletions = vms
        .map(|vm| admit::delete_vm(&view, &target(&vm.meta)))
        .chain(volumes.map(|volume| admit::delete_volume(&view, &target(&volume.meta))));
    // What is protected or busy stays, and the namespace says so.
    deletions.flatten().filter(|body| draft.push(&leader, body.clone()).is_ok()).take(MAX_BATCH_LENGTH).for_each(drop);
    Ok(())
}
