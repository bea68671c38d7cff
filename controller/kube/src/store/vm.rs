//! Checks a VirtualMachine, and changes Berth's VM where that needs no waiting.
//!
//! Other changes are only noted as pending fields: a running VM cannot take all of them, and KubeVirt accepts such a
//! write and applies it at the next restart.

use std::collections::BTreeMap;

use berth_control::Draft;
use berth_control::admit::{self, UpdateLabels, UpdateVm};
use berth_model::Name;
use berth_model::failover::Protection;
use berth_model::kube::KubeProgress;
use berth_model::vm::Vm;
use berth_state::{Body, Precondition};
use serde_json::Value;

use super::change::{Change, native_vm};
use super::metadata;
use crate::json::Json as _;
use crate::resource::Resource;
use crate::status::{Result, Status};
use crate::translate::catalog::INSTANCETYPE;
use crate::translate::disks::claim_of;
use crate::translate::probe::{LIVENESS, READINESS, probe};
use crate::translate::vm::{DISKS, labels_of, machine, run_strategy};
use crate::translate::{mobility, volume};

/// More than a VM can attach. Each is created in the same transaction.
const MAX_TEMPLATES: usize = 64;

/// Notes in `progress` what the VM must still get. Returns warnings.
pub(super) fn check(
    draft: &Draft,
    change: Change<'_>,
    old: &Value,
    new: &Value,
    progress: &mut KubeProgress,
) -> Result<Vec<String>> {
    let (view, seal, existing) = (draft.view(), draft.seal(), native_vm(change));
    // What the client has read, and sent again, includes changes through other APIs.
    progress.applied_size = existing.map(|vm| (vm.spec.cpus, vm.spec.memory));
    if old["spec"] == new["spec"] && !old.is_null() {
        return Ok(Vec::new());
    }
    progress.is_restarting &= run_strategy(&old["spec"]) == run_strategy(&new["spec"]);
    metadata::check_labels(&new["spec"]["template"]["metadata"], "spec.template.metadata")?;
    check_templates(&new["spec"]["dataVolumeTemplates"])?;
    let [old_machine, new_machine] = [old, new].map(|vm| &vm["spec"]["template"]["spec"]);
    for field in [READINESS, LIVENESS].into_iter().filter(|field| old_machine[field] != new_machine[field]) {
        if probe(new_machine, field)?.is_some() && !view.has_migrations() {
            return Err(Status::invalid(&format!("spec.template.spec.{field}"), "probes need cluster version 3"));
        }
    }
    let project = change.target.namespace.clone().unwrap_or_else(Name::default_project);
    let name = (&project, change.target.name.as_str());
    let keeps_instancetype = old["spec"]["instancetype"] == new["spec"]["instancetype"];
    let mut requested = machine(view, seal, name, new, existing)?;
    let is_waiting = |field| existing.is_none() || field == INSTANCETYPE && !keeps_instancetype;
    let missing = requested.catalog.missing.take().filter(|(field, _)| is_waiting(*field));
    requested.warnings.extend(missing.iter().map(|(_, object)| format!("the VM waits for {object}")));
    if existing.is_none() {
        if !requested.key_secrets.is_empty() && !view.has_migrations() {
            let warning = "below cluster version 3, a VM that has to wait may be created without its accessCredentials";
            requested.warnings.push(warning.to_owned());
        }
        if missing.is_none() {
            requested.catalog.check_requirements(&requested.request)?;
            admit::check_vm(view, &requested.request, seal)?;
        }
        return Ok(requested.warnings);
    }
    if !keeps_instancetype {
        progress.pending_fields.remove(INSTANCETYPE);
    }
    if let Some((field, object)) = missing {
        // Controllers of earlier releases would take the mark for a field of the VM.
        if !view.has_migrations() {
            return Err(Status::invalid("spec.instancetype.name", format!("{object} does not exist")));
        }
        progress.pending_fields.insert(field.to_owned());
    }
    if old["spec"]["preference"] != new["spec"]["preference"] {
        return Err(Status::immutable("spec.preference"));
    }
    let previous = machine(view, seal, name, old, existing)?;
    progress.pending_fields.append(&mut requested.changes_from(&previous)?);
    if (requested.request.cpus, requested.request.memory) != (previous.request.cpus, previous.request.memory) {
        requested.catalog.check_requirements(&requested.request)?;
    }
    let [old_templates, templates] = [old, new].map(|vm| vm["spec"]["dataVolumeTemplates"].items());
    for template in templates.iter().filter(|template| !old_templates.contains(template)) {
        let name = &template["metadata"]["name"];
        if old_templates.iter().any(|old| old["metadata"]["name"] == *name) {
            requested.warnings.push(format!("the changed template has no effect while the DataVolume {name} exists"));
        } else if new_machine["volumes"].items().iter().any(|volume| name == claim_of(volume)) {
            progress.pending_fields.insert(DISKS.to_owned());
        } else {
            requested.warnings.push(format!("the template {name} has no effect until a volume names it"));
        }
    }
    if requested.request.protection.is_none() && previous.request.protection.is_some_and(Protection::is_on) {
        let annotation = mobility::PROTECTION_ANNOTATION;
        requested.warnings.push(format!("the VM stays protected; to end that, set the annotation {annotation} to off"));
    }
    if !requested.has_same_seed(&previous) || old_machine["accessCredentials"] != new_machine["accessCredentials"] {
        requested
            .warnings
            .push("new user data or SSH keys have no effect: a guest gets them only at its first boot".to_owned());
    }
    Ok(requested.warnings)
}

fn check_templates(templates: &Value) -> Result<()> {
    if templates.items().len() > MAX_TEMPLATES {
        return Err(Status::invalid("spec.dataVolumeTemplates", format!("there can be at most {MAX_TEMPLATES}")));
    }
    for (index, template) in templates.items().iter().enumerate() {
        let field = format!("spec.dataVolumeTemplates[{index}]");
        metadata::check_name(
            Resource::DataVolume,
            template["metadata"]["name"].text(),
            &format!("{field}.metadata.name"),
        )?;
        metadata::check_labels(&template["metadata"], &format!("{field}.metadata"))?;
        volume::data_volume(&template["spec"], &format!("{field}.spec"))?;
    }
    Ok(())
}

/// Changes the labels, the run strategy, and the settings about moves.
pub(super) fn follow(draft: &mut Draft, change: Change<'_>, old: &Value, new: &Value) -> Result<()> {
    let Some(vm) = native_vm(change).filter(|vm| !vm.meta.is_deleting()) else { return Ok(()) };
    let (labels, current) = (labels_of(new), &vm.meta.labels);
    let remove: Vec<_> = current.keys().filter(|key| !labels.contains_key(*key)).cloned().collect();
    let set: BTreeMap<_, _> = labels.into_iter().filter(|(key, value)| current.get(key) != Some(value)).collect();
    if !set.is_empty() || !remove.is_empty() {
        let target = admit::Target::named(vm.meta.project.as_str(), vm.meta.name.as_str());
        draft.push(change.actor, admit::update_labels(draft.view(), &target, &UpdateLabels { set, remove })?)?;
    }
    if old["spec"]["template"] != new["spec"]["template"] && draft.view().has_migrations() {
        update_mobility(draft, change, vm, old, new)?;
    }
    if run_strategy(&old["spec"]) != run_strategy(&new["spec"]) {
        draft.push(
            change.actor,
            Body::SetRun { vm: vm.uid(), run: run_strategy(&new["spec"])?, expect: Precondition::default() },
        )?;
    }
    Ok(())
}

/// These are no pending fields: the eviction strategy must not wait for a restart together with a change that needs one.
fn update_mobility(draft: &mut Draft, change: Change<'_>, vm: &Vm, old: &Value, new: &Value) -> Result<()> {
    let (project, name) = (&vm.meta.project, vm.meta.name.as_str());
    let request_of = |object| machine(draft.view(), draft.seal(), (project, name), object, Some(vm));
    let (previous, new_values) = (request_of(old)?.request, request_of(new)?.request);
    let fields = mobility::changed_fields(&previous, &new_values);
    if fields.is_empty() {
        return Ok(());
    }
    let target = admit::Target::named(project.as_str(), name);
    Ok(draft.push(change.actor, admit::update_vm(draft.view(), &target, &UpdateVm { fields, new_values })?)?)
}
