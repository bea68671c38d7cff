//! Applies an instance type and a preference to the machine of a VM.

use berth_control::Seal;
use berth_model::Name;
use berth_model::vm::Vm;
use berth_state::Cluster;
use serde_json::{Value, json};

use super::{TEMPLATE, unsupported};
use crate::json::Json as _;
use crate::resource::Resource;
use crate::show::{self, Found};
use crate::status::{Result, Status};
use crate::wire::request::Target;

/// The machine of a VM with everything filled in.
#[derive(Debug)]
pub(crate) struct Expanded {
    pub(crate) spec: Value,
    /// Names of those that are Berth's own.
    pub(crate) instance_type: Option<String>,
    pub(crate) preference: Option<String>,
}

pub(crate) fn is_namespaced(matcher: &Value) -> bool {
    let kind = matcher["kind"].text().to_ascii_lowercase();
    !kind.is_empty() && !kind.contains("cluster")
}

/// `existing` is the VM if it was created. It keeps its settings if what they came from was deleted.
pub(crate) fn expand(
    view: &Cluster,
    seal: &dyn Seal,
    project: &Name,
    vm_spec: &Value,
    existing: Option<&Vm>,
) -> Result<Expanded> {
    let find = |field: &str, [namespaced, cluster]: [Resource; 2]| {
        let matcher = &vm_spec[field];
        if matcher.is_null() {
            return Ok(None);
        }
        let resource = if is_namespaced(matcher) { namespaced } else { cluster };
        let kind = matcher["kind"].text();
        if ![resource.kind(), resource.plural(), ""].iter().any(|candidate| candidate.eq_ignore_ascii_case(kind)) {
            return Err(unsupported(
                &format!("spec.{field}.kind"),
                &matcher["kind"],
                &format!("{} or {}", namespaced.kind(), cluster.kind()),
            ));
        }
        let target = Target::new(resource, project, matcher["name"].text());
        match show::find(view, seal, &target) {
            None if existing.is_none() => {
                Err(Status::invalid(&format!("spec.{field}.name"), target.not_found().message))
            }
            found => Ok(found),
        }
    };
    let instancetype = find("instancetype", [Resource::Instancetype, Resource::ClusterInstancetype])?;
    let preference = find("preference", [Resource::Preference, Resource::ClusterPreference])?;
    let preferred = preference.as_ref().map_or(&Value::Null, |found| &found.object["spec"]);
    let mut spec = vm_spec["template"]["spec"].clone();
    match (&instancetype, existing) {
        (Some(found), _) => apply_instancetype(&mut spec, &found.object["spec"], preferred)?,
        (None, Some(vm)) if !vm_spec["instancetype"].is_null() => show::vm::set_size(&mut spec["domain"], vm),
        (None, _) => {}
    }
    apply_preference(&mut spec, preferred);
    let own_name = |found: Option<Found>| Some(found?.source.native_meta()?.name.to_string());
    Ok(Expanded { spec, instance_type: own_name(instancetype), preference: own_name(preference) })
}

fn apply_instancetype(spec: &mut Value, instancetype: &Value, preferred: &Value) -> Result<()> {
    let domain = &mut spec["domain"];
    let model = domain["cpu"].remove("model");
    let resources = &domain["resources"];
    let has_resources =
        ["requests", "limits"].iter().any(|kind| ["cpu", "memory"].iter().any(|name| !resources[kind][name].is_null()));
    let conflicts =
        [("cpu", !domain["cpu"].is_blank()), ("memory", !domain["memory"].is_blank()), ("resources", has_resources)];
    if let Some((field, _)) = conflicts.iter().find(|(_, is_set)| *is_set) {
        return Err(Status::invalid(
            &format!("{TEMPLATE}.domain.{field}"),
            "it conflicts with the instance type, which sets it",
        ));
    }
    let cpu = &instancetype["cpu"];
    let has_cores = preferred["cpu"]["preferredCPUTopology"].text().to_ascii_lowercase().ends_with("cores");
    domain["cpu"] = json!({if has_cores { "cores" } else { "sockets" }: cpu["guest"]});
    domain["cpu"].set("model", model);
    domain["cpu"].set("maxSockets", cpu["maxSockets"].clone());
    domain["cpu"].set("dedicatedCpuPlacement", cpu["dedicatedCPUPlacement"].clone());
    domain["cpu"].set("isolateEmulatorThread", cpu["isolateEmulatorThread"].clone());
    domain["memory"] = instancetype["memory"].clone();
    for list in ["gpus", "hostDevices"] {
        instancetype[list].items().iter().for_each(|device| domain["devices"][list].push(device.clone()));
    }
    for (key, value) in instancetype["nodeSelector"].entries() {
        spec["nodeSelector"][key] = value.clone();
    }
    Ok(())
}

fn apply_preference(spec: &mut Value, preferred: &Value) {
    let (firmware, devices) = (&preferred["firmware"], &preferred["devices"]);
    let efi = match &firmware["preferredEfi"] {
        Value::Null if firmware["preferredUseEfi"].is_true() => {
            json!({"secureBoot": firmware["preferredUseSecureBoot"].is_true()})
        }
        efi => efi.clone(),
    };
    if !efi.is_null() && spec["domain"]["firmware"]["bootloader"].is_blank() {
        spec["domain"]["firmware"]["bootloader"]["efi"] = efi;
    }
    if !devices["preferredTPM"].is_null() && spec["domain"]["devices"]["tpm"].is_null() {
        spec["domain"]["devices"]["tpm"] = devices["preferredTPM"].clone();
    }
    if spec["terminationGracePeriodSeconds"].is_null() {
        spec.set("terminationGracePeriodSeconds", preferred["preferredTerminationGracePeriodSeconds"].clone());
    }
}
