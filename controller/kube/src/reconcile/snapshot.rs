//! Takes the snapshots of VolumeSnapshots and VirtualMachineSnapshots, and deletes them.
//!
//! A snapshot and its job get the UID of their object. What has failed is never tried again: a snapshot or a restore at
//! some later time is not what its client asked for.

use std::sync::Arc;

use berth_control::Draft;
use berth_control::admit::{self, CreateSnapshot};
use berth_model::kube::{KubeAction, KubeKind, KubeObject};
use berth_model::storage::{JobResult, Snapshot};
use berth_model::{Actor, Name, Uid};
use berth_state::storage::StorageCommand;
use berth_state::{Cluster, Precondition};
use serde_json::{Value, json};

use super::{Blocked, Step, restore, volume};
use crate::json::{Json as _, shortened};
use crate::resource::Resource;
use crate::show;
use crate::show::snapshot::COPYING;
use crate::show::vm::PROVISIONING;
use crate::show::volume::FAILED;
use crate::source::{Body, snapshot_of};
use crate::status::Result;
use crate::store::record::{put, seal, uid_bits};
use crate::translate::snapshot::failure_deadline;
use crate::wire::request::Target;

/// Goes on with a snapshot, restore or clone.
pub(super) fn advance(draft: &mut Draft, stored: &KubeObject, spec: &Value) -> Step {
    match (&stored.progress.obstacle, stored.kind) {
        (Some((reason, message)), _) if reason == FAILED => Err(Blocked::Waiting(FAILED, message.clone())),
        (_, KubeKind::VmRestore | KubeKind::VmClone) => restore::advance(draft, stored, spec),
        _ => take(draft, stored, spec),
    }
}

/// The snapshot of an object of this kind, once it can be read.
pub(super) fn ready(view: &Cluster, kind: KubeKind, project: &Name, name: &str) -> Step<Arc<Snapshot>> {
    let waiting = |state: &str| Blocked::Waiting(PROVISIONING, format!("snapshot {:?} {state}", shortened(name)));
    match view.kube.find(kind, project, name) {
        None => Err(waiting("does not exist")),
        Some(stored) if stored.meta.is_deleting() => Err(waiting("is being deleted")),
        Some(stored) => {
            let snapshot = snapshot_of(view, stored).filter(|_| stored.progress.is_created);
            snapshot.ok_or_else(|| waiting("is not ready"))
        }
    }
}

/// None if there is no such job.
pub(super) fn job_result(view: &Cluster, job: Uid) -> Option<Step> {
    Some(match &view.storage.jobs.get(&job)?.end {
        None => Err(Blocked::Waiting(COPYING, format!("'berth job show {job}' shows the progress"))),
        Some((_, JobResult::Failed { message })) => Err(Blocked::Waiting(FAILED, message.clone())),
        Some(_) => Ok(()),
    })
}

pub(crate) fn cancel_job(draft: &mut Draft, job: Uid) -> Result<()> {
    if draft.view().storage.jobs.get(&job).is_some_and(|job| job.is_running() && !job.is_cancelled) {
        draft.push(&Actor::leader(), StorageCommand::CancelJob { job })?;
    }
    Ok(())
}

fn take(draft: &mut Draft, stored: &KubeObject, spec: &Value) -> Step {
    let uid = stored.meta.uid;
    let result = |view: &Cluster| job_result(view, uid).or_else(|| snapshot_of(view, stored).map(|_| Ok(())));
    let is_late = failure_deadline(spec)?.is_some_and(|limit| draft.now().since(stored.meta.created_at) > limit);
    match result(draft.view()) {
        None | Some(Err(Blocked::Waiting(COPYING, _))) if is_late => {
            cancel_job(draft, uid)?;
            Err(Blocked::Waiting(FAILED, "it was not ready within its failureDeadline".into()))
        }
        Some(result) => result,
        None => {
            start(draft, stored, spec)?;
            result(draft.view()).unwrap_or(Ok(()))
        }
    }
}

fn start(draft: &mut Draft, stored: &KubeObject, spec: &Value) -> Step {
    let project = &stored.meta.project;
    let mut request =
        CreateSnapshot { project: project.to_string(), name: stored.name.clone(), ..CreateSnapshot::default() };
    let mut vm = None;
    if stored.kind == KubeKind::VmSnapshot {
        spec["source"]["name"].text().clone_into(&mut request.vm);
        vm = Some(current_vm(draft, project, &request.vm)?);
    } else {
        if let Some(class) = spec["volumeSnapshotClassName"].as_str().filter(|class| !class.is_empty()) {
            let found = class.parse().ok().and_then(|class| draft.view().class_spec(&class));
            let missing =
                || Blocked::Waiting(PROVISIONING, format!("there is no VolumeSnapshotClass {:?}", shortened(class)));
            request.pool = found.ok_or_else(missing)?.pool.to_string();
        }
        spec["source"]["persistentVolumeClaimName"].text().clone_into(&mut request.volume);
        let volume = volume::ready(draft.view(), project, &request.volume)?;
        volume::give_host(draft, &volume)?;
    }
    draft.push(&stored.author, admit::create_snapshot(draft.view(), &request, uid_bits(stored.meta.uid))?)?;
    vm.map_or(Ok(()), |vm| save_vm(draft, stored, vm))
}

/// What restores and clones need of a VirtualMachine.
pub(super) fn current_vm(draft: &Draft, project: &Name, name: &str) -> Step<Value> {
    let found = show::find(draft.view(), draft.seal(), &Target::new(Resource::VirtualMachine, project, name));
    let missing = || Blocked::Waiting(PROVISIONING, format!("there is no VirtualMachine {name:?}"));
    let vm = found.ok_or_else(missing)?.object;
    let [uid, labels, annotations] = ["uid", "labels", "annotations"].map(|field| &vm["metadata"][field]);
    Ok(json!({"metadata": {"uid": uid, "labels": labels, "annotations": annotations}, "spec": vm["spec"]}))
}

pub(super) fn save_vm(draft: &mut Draft, stored: &KubeObject, saved_vm: Value) -> Step {
    let body = seal(draft, stored.meta.uid, &Body { saved_vm, ..Body::open(draft.seal(), stored)? })?;
    Ok(put(draft, &Actor::leader(), KubeAction::Update, KubeObject { body, ..stored.clone() })?)
}

/// What the object with this kind and name has saved; null if there is none.
pub(super) fn saved_vm(draft: &Draft, kind: KubeKind, project: &Name, name: &str) -> Result<Value> {
    let body = draft.view().kube.find(kind, project, name).map(|stored| Body::open(draft.seal(), stored));
    Ok(body.transpose()?.unwrap_or_default().saved_vm)
}

pub(super) fn delete(draft: &mut Draft, stored: &KubeObject) -> Step {
    let is_retained =
        Body::open(draft.seal(), stored).is_ok_and(|body| body.object["spec"]["deletionPolicy"] == "Retain");
    let Some(meta) = snapshot_of(draft.view(), stored).filter(|_| !is_retained).map(|snapshot| snapshot.meta.clone())
    else {
        return Ok(());
    };
    cancel_job(draft, meta.uid)?;
    let expect = Precondition { revision: Some(meta.revision) };
    Ok(draft
        .push(&Actor::leader(), StorageCommand::DeleteSnapshot { project: meta.project, name: meta.name, expect })?)
}
