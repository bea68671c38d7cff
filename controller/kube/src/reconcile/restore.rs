//! Executes VirtualMachineRestores and VirtualMachineClones.
//!
//! A restore of a VM that no longer exists is a clone of its snapshot. Both are Berth's own clones, which also copy UEFI
//! variables and TPM state.

use berth_control::Draft;
use berth_control::admit::{self, CloneVm};
use berth_model::kube::{KubeKind, KubeObject};
use berth_model::vm::{RunStrategy, Vm};
use berth_model::{Millis, Uid, VmUid};
use berth_state::storage::{RestoredParts, StorageCommand};
use berth_state::{Body, Precondition};
use serde_json::Value;

use super::{Blocked, Step, snapshot, store_and_advance};
use crate::json::Json as _;
use crate::resource::Resource;
use crate::show;
use crate::show::snapshot::COPYING;
use crate::show::vm::PROVISIONING;
use crate::show::volume::FAILED;
use crate::status::Status;
use crate::store::Change;
use crate::store::record::uid_bits;
use crate::translate::snapshot::{Readiness, copied_metadata, readiness, target_name};
use crate::translate::vm::labels_of;
use crate::wire::request::Target;

/// How long a restore waits for its VM, as in KubeVirt.
const GRACE_PERIOD: Millis = Millis::seconds(300);

/// The UID of its job, and of the VM if it creates one.
pub(super) fn job_uid(stored: &KubeObject) -> Uid {
    Uid::from_bits(show::hash(&format!("job {}", stored.meta.uid)))
}

pub(super) fn advance(draft: &mut Draft, stored: &KubeObject, spec: &Value) -> Step {
    let (job, name) = (job_uid(stored), target_name(spec, stored.meta.uid));
    // This is noted together with the start of the job, which the cluster forgets some time after its end.
    let is_started = stored.progress.obstacle.as_ref().is_some_and(|(reason, _)| reason == COPYING);
    match stored.kind {
        _ if is_started => {}
        KubeKind::VmRestore => start_restore(draft, stored, spec, &name)?,
        _ => start_clone(draft, stored, spec, &spec["source"], &name)?,
    }
    let is_new_vm = draft.view().vms.contains_key(&VmUid(job));
    match snapshot::job_result(draft.view(), job) {
        Some(Err(blocked)) => Err(blocked),
        _ if is_new_vm => Ok(()),
        Some(Ok(())) => restore_spec(draft, stored, &name),
        None => Err(Blocked::Waiting(FAILED, "the result of its job is no longer known".into())),
    }
}

fn start_restore(draft: &mut Draft, stored: &KubeObject, spec: &Value, name: &str) -> Step {
    let (project, source) = (&stored.meta.project, spec["virtualMachineSnapshotName"].text());
    let snapshot = snapshot::ready(draft.view(), KubeKind::VmSnapshot, project, source)?;
    let Ok(vm) = admit::find_vm(draft.view(), &admit::Target::named(project.as_str(), name)).cloned() else {
        let source = serde_json::json!({"kind": Resource::VmSnapshot.kind(), "name": source});
        return start_clone(draft, stored, &Value::Null, &source, name);
    };
    if snapshot.vm.as_ref().is_none_or(|original| original.uid != vm.uid()) {
        let reason = format!("snapshot {source} is of another VM; name that one, or a VM that does not exist");
        return Err(Status::invalid("spec.target.name", reason).into());
    }
    let (readiness, saved) = (readiness(spec)?, snapshot::saved_vm(draft, KubeKind::VmSnapshot, project, source)?);
    let is_late = readiness != Readiness::WaitEventually && draft.now().since(stored.meta.created_at) > GRACE_PERIOD;
    // Also a VM that was stopped only just now: its owner no longer expects to lose its data.
    if let Some((_, message)) = stored.progress.obstacle.as_ref().filter(|_| is_late) {
        return Err(Blocked::Waiting(FAILED, format!("it could not begin within 5 minutes: {message}")));
    }
    // The old data does not come back if the spec is refused afterwards.
    let mut trial = draft.trial();
    snapshot::save_vm(&mut trial, stored, saved.clone())?;
    restore_spec(&mut trial, stored, name)?;
    ensure_stopped(draft, stored, &vm, readiness)?;
    let (job, expect) = (job_uid(stored), Precondition { revision: Some(snapshot.meta.revision) });
    let (project, name) = (project.clone(), snapshot.meta.name.clone());
    draft.push(
        &stored.author,
        StorageCommand::RestoreSnapshot { job, project, name, expect, parts: RestoredParts::Disks },
    )?;
    // The snapshot may be deleted as soon as the job has ended.
    snapshot::save_vm(draft, stored, saved)
}

fn ensure_stopped(draft: &mut Draft, stored: &KubeObject, vm: &Vm, readiness: Readiness) -> Step {
    if !show::instance::is_active(vm) {
        return Ok(());
    }
    if readiness == Readiness::StopTarget && vm.spec.run != RunStrategy::Halted {
        let (run, expect) = (RunStrategy::Halted, Precondition::default());
        draft.push(&stored.author, Body::SetRun { vm: vm.uid(), run, expect })?;
    }
    let reason = if readiness == Readiness::FailImmediate { FAILED } else { PROVISIONING };
    Err(Blocked::Waiting(reason, format!("VM {} is not stopped", vm.meta.name)))
}

/// The run strategy stays, so that the VM does not start by itself.
fn restore_spec(draft: &mut Draft, stored: &KubeObject, name: &str) -> Step {
    let saved = snapshot::saved_vm(draft, stored.kind, &stored.meta.project, &stored.name)?;
    change_vm(draft, stored, name, |vm| {
        if vm["metadata"]["uid"] == saved["metadata"]["uid"] {
            for field in ["template", "instancetype", "dataVolumeTemplates"] {
                vm["spec"].set(field, saved["spec"][field].clone());
            }
        }
    })
}

/// `filters` is the spec of a clone, or null to copy all labels and annotations.
fn start_clone(draft: &mut Draft, stored: &KubeObject, filters: &Value, source: &Value, name: &str) -> Step {
    let (project, source_name) = (&stored.meta.project, source["name"].text());
    let mut request = CloneVm {
        project: project.to_string(),
        name: name.to_owned(),
        run_strategy: Some(RunStrategy::Halted),
        ..CloneVm::default()
    };
    let original = if source["kind"] == Resource::VmSnapshot.kind() {
        request.from_snapshot =
            snapshot::ready(draft.view(), KubeKind::VmSnapshot, project, source_name)?.meta.name.to_string();
        snapshot::saved_vm(draft, KubeKind::VmSnapshot, project, source_name)?
    } else {
        source_name.clone_into(&mut request.from_vm);
        snapshot::current_vm(draft, project, source_name)?
    };
    let copied = copied_metadata(filters, &original);
    request.labels = labels_of(&copied);
    draft.push(&stored.author, admit::clone_vm(draft.view(), &request, uid_bits(job_uid(stored)), draft.seal())?)?;
    change_vm(draft, stored, name, |vm| vm["metadata"].set("annotations", copied["metadata"]["annotations"].clone()))
}

fn change_vm(draft: &mut Draft, stored: &KubeObject, name: &str, change: impl FnOnce(&mut Value)) -> Step {
    let target = Target::new(Resource::VirtualMachine, &stored.meta.project, name);
    let current = show::find(draft.view(), draft.seal(), &target).ok_or_else(|| target.not_found())?;
    let mut vm = current.object.clone();
    change(&mut vm);
    if vm != current.object {
        let change = Change { actor: &stored.author, manager: Some("berth"), target: &target, current: Some(&current) };
        store_and_advance(draft, change, &mut vm)?;
    }
    Ok(())
}
