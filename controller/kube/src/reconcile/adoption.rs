//! What outlives a VirtualMachine that is deleted with `--cascade=orphan`, and how a new one takes it over.

use berth_control::Draft;
use berth_model::access::Right;
use berth_model::kube::{KubeAction, KubeKind, KubeObject, KubeProgress};
use berth_model::vm::RunStrategy;
use berth_model::{Actor, Meta};
use berth_state::apply::stays_down;
use berth_state::{Body as Command, Precondition};
use serde_json::json;

use super::{Step, store_and_advance};
use crate::json::{self, Json as _};
use crate::resource::Resource;
use crate::show::{self, instance, owner_reference};
use crate::source::{Body, Key, Source};
use crate::store::Change;
use crate::store::record::{put, seal};
use crate::translate::vm::set_run_strategy;
use crate::wire::request::Target;

/// Turns a deleted VirtualMachine whose guest is to run into an instance without one. Returns whether it did.
pub(super) fn keep_instance(draft: &mut Draft, stored: &KubeObject, progress: &mut KubeProgress) -> Step<bool> {
    let Some(Source::Vm(source)) = Key::of_stored(stored).source(draft.view()) else { return Ok(false) };
    let Some(vm) = source.vm.as_ref().filter(|vm| !vm.meta.is_deleting() && !stays_down(vm)) else { return Ok(false) };
    if progress.instance_uid.is_some() || !draft.view().has_migrations() {
        return Ok(false);
    }
    let mut body = Body::open(draft.seal(), stored)?;
    body.object["metadata"] = json!({});
    body.object["metadata"].set("labels", json::from_text_map(&vm.meta.labels));
    let spec = &mut body.object["spec"];
    spec.remove("dataVolumeTemplates");
    set_run_strategy(spec, RunStrategy::Once);
    if let Some(metadata) = spec["template"].get_mut("metadata") {
        metadata.remove("labels");
    }
    *progress = KubeProgress {
        instance_uid: instance::uid(&source),
        // What waited for a restart is dropped, so the spec may have another size than the VM.
        applied_size: progress.applied_size.filter(|_| progress.pending_fields.is_empty()),
        pending_fields: [].into(),
        is_restarting: false,
        ..progress.clone()
    };
    let kept = KubeObject {
        meta: Meta { deleted_at: None, finalizers: Vec::new(), ..stored.meta.clone() },
        owner_uids: Vec::new(),
        progress: progress.clone(),
        body: seal(draft, stored.meta.uid, &body)?,
        ..stored.clone()
    };
    let leader = Actor::leader();
    draft.push(&leader, Command::SetRun { vm: vm.uid(), run: RunStrategy::Once, expect: Precondition::default() })?;
    put(draft, &leader, KubeAction::Update, kept)?;
    Ok(true)
}

/// Makes a VM the owner of the DataVolume that one of its templates names, unless that has a controller.
///
/// It is deleted with the VM from then on, so an author who may not delete volumes only uses it. So does a VM that
/// may have been written before there was adoption (invariant: Later rules delete nothing earlier).
pub(super) fn adopt_data_volume(draft: &mut Draft, vm: &KubeObject, name: &str) -> Step {
    let (view, project) = (draft.view(), &vm.meta.project);
    let target = Target::new(Resource::DataVolume, project, name);
    let rights = [Right::VolumeUpdate, Right::VolumeDelete];
    if view.kube.find(KubeKind::DataVolume, project, name).is_none_or(|stored| stored.meta.is_deleting())
        || !rights.into_iter().all(|right| view.is_allowed(&vm.author, right, Some(project)))
        || !Body::open(draft.seal(), vm)?.later_rules.adopts(name)
    {
        return Ok(());
    }
    let Some(current) = show::find(view, draft.seal(), &target) else { return Ok(()) };
    let mut object = current.object.clone();
    let owners = &mut object["metadata"]["ownerReferences"];
    if owners.items().iter().any(|owner| owner["controller"].is_true() || owner["uid"] == vm.meta.uid.as_str()) {
        return Ok(());
    }
    owners.push(owner_reference(Resource::VirtualMachine, &vm.name, vm.meta.uid));
    let change = Change { actor: &vm.author, manager: Some("berth"), target: &target, current: Some(&current) };
    store_and_advance(draft, change, &mut object)?;
    Ok(())
}
