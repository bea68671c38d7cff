//! Writes VirtualMachineInstances that have no VirtualMachine, and lets a new VirtualMachine adopt one.
//!
//! Such an instance is stored as a VirtualMachine that runs once and that clients do not see. So waiting for volumes,
//! rights and deletion are those of any VM.

use berth_control::Draft;
use berth_model::kube::{KubeKey, KubeKind, KubeProgress};
use berth_model::{Name, Uid};
use serde_json::{Value, json};

use crate::json::Json as _;
use crate::patch::apply::Writer;
use crate::reconcile::{note_progress, store_and_advance};
use crate::resource::Resource;
use crate::show::instance::{NODE_LABEL, standalone_uid, uid_of_run};
use crate::show::{self, Found};
use crate::source::Source;
use crate::status::{Result, Status};
use crate::store::{Change, check_preconditions};
use crate::translate::vm::may_need_restart;
use crate::wire::request::Target;

fn record_key(target: &Target) -> KubeKey {
    let project = target.namespace.clone().unwrap_or_else(Name::default_project);
    KubeKey::new(KubeKind::VirtualMachine, &project, &target.name)
}

fn set_instance_uid(draft: &mut Draft, target: &Target, uid: impl FnOnce(Uid) -> Option<Uid>) -> Result<()> {
    let Some(stored) = draft.view().kube.get(&record_key(target)).cloned() else { return Ok(()) };
    note_progress(draft, &stored.key(), KubeProgress { instance_uid: uid(stored.meta.uid), ..stored.progress.clone() })
}

/// The hidden VirtualMachine of the instance with the target's name.
pub(super) fn hidden_vm(draft: &Draft, target: &Target) -> Option<(Target, Found)> {
    let found = show::find_machine(draft.view(), draft.seal(), target)?;
    matches!(&found.source, Source::Vm(source) if standalone_uid(source).is_some())
        .then(|| (Target { resource: Resource::VirtualMachine, ..target.clone() }, found))
}

/// Like [`store_and_advance`], for an instance.
pub(super) fn store(draft: &mut Draft, change: Change<'_>, instance: &mut Value) -> Result<Vec<String>> {
    let target = Target { resource: Resource::VirtualMachine, ..change.target.clone() };
    let hidden = hidden_vm(draft, &target).map(|(_, found)| found);
    let spec = match (change.current, &hidden) {
        (None, Some(_)) => return Err(Status::already_exists(Resource::Instance, &target.name)),
        (None, None) if !draft.view().has_migrations() => {
            return Err(Status::new(409, "creating a VirtualMachineInstance needs cluster version 3"));
        }
        (None, None) => json!({"runStrategy": "Once", "template": {"spec": instance["spec"]}}),
        (Some(_), None) => {
            return Err(Status::new(405, "this instance belongs to a VirtualMachine; change that instead"));
        }
        (Some(current), Some(Found { object: vm, .. })) => {
            check_preconditions(draft, change.target, current, &instance["metadata"])?;
            // What the server has filled in may be missing.
            if ![&current.object["spec"], &vm["spec"]["template"]["spec"]].contains(&&instance["spec"]) {
                return Err(Status::immutable("spec"));
            }
            vm["spec"].clone()
        }
    };
    if let Some(manager) = change.manager {
        let old = change.current.map_or(&Value::Null, |current| &current.object);
        Writer { resource: Resource::Instance, manager, now: draft.now() }.record_update(old, instance);
    }
    let mut vm = json!({"metadata": instance["metadata"], "spec": spec});
    vm["metadata"].remove("uid");
    if let Some(labels) = vm["metadata"].get_mut("labels") {
        labels.remove(NODE_LABEL);
    }
    let annotations = vm["metadata"].remove("annotations");
    vm["spec"]["template"].set("metadata", (!annotations.is_blank()).then(|| json!({"annotations": annotations})));
    let inner = Change { actor: change.actor, manager: None, target: &target, current: hidden.as_ref() };
    let warnings = store_and_advance(draft, inner, &mut vm).map_err(|status| status.renaming(as_in_instance))?;
    if hidden.is_none() {
        set_instance_uid(draft, &target, |uid| Some(uid_of_run(uid, 0)))?;
    }
    let pending = draft.view().kube.get(&record_key(&target)).map(|stored| &stored.progress.pending_fields);
    if pending.into_iter().flatten().any(|field| may_need_restart(field)) {
        return Err(Status::invalid(
            "metadata.annotations",
            "the change needs a restart, which would end the instance",
        ));
    }
    Ok(warnings.iter().map(|warning| as_in_instance(warning)).collect())
}

/// Gives the fields in a message the paths that they have in an instance.
fn as_in_instance(message: &str) -> String {
    message.replace("spec.template.", "")
}

/// Stores a new VirtualMachine in place of the hidden one, so that the guest goes on running.
pub(super) fn adopt(draft: &mut Draft, change: Change<'_>, hidden: &Found, vm: &mut Value) -> Result<Vec<String>> {
    let Change { actor, manager, target, .. } = change;
    if ["deletionTimestamp", "finalizers", "ownerReferences"]
        .iter()
        .any(|name| !hidden.object["metadata"][name].is_blank())
    {
        return Err(Status::already_exists(Resource::Instance, &target.name));
    }
    if let Some(manager) = manager {
        Writer { resource: Resource::VirtualMachine, manager, now: draft.now() }.record_update(&Value::Null, vm);
    }
    vm["metadata"].remove("uid");
    set_instance_uid(draft, target, |_| None)?;
    let current = show::find(draft.view(), draft.seal(), target);
    store_and_advance(draft, Change { actor, manager: None, target, current: current.as_ref() }, vm)
}
