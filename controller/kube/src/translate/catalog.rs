//! Applies an instance type and a preference to the machine of a VM.
//!
//! The result has only fields that a client could have written into the VM itself, so the translation of the VM decides
//! what they mean. A VM keeps copies of both, as in KubeVirt: changing or deleting them later does not change it.

use berth_control::Seal;
use berth_control::admit::CreateVm;
use berth_model::Name;
use berth_model::kube::KubeKind;
use berth_model::vm::Vm;
use berth_state::Cluster;
use serde_json::{Value, json};

use super::vm::{PERFORMANCE_ANNOTATION, machine};
use super::{TEMPLATE, preference, unsupported};
use crate::json::{Json as _, shortened};
use crate::quantity;
use crate::resource::Resource;
use crate::show;
use crate::source::Body;
use crate::status::{Result, Status};
use crate::wire::request::Target;

/// The field of a VM that names its instance type. Among its pending fields, it says that this does not exist yet.
pub(crate) const INSTANCETYPE: &str = "instancetype";
const PREFERENCE: &str = "preference";

/// The machine of a VM with everything filled in.
#[derive(Debug)]
pub(crate) struct Expanded {
    pub(crate) spec: Value,
    pub(crate) annotations: Value,
    /// Names of those that are Berth's own.
    pub(crate) instance_type: Option<String>,
    pub(crate) preference: Option<String>,
    pub(crate) catalog: Catalog,
}

/// The instance type and the preference that a VM names.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// The field that names one that does not exist, and its kind and name. The rest of the machine is translated
    /// without it, because the rights for that rest must be checked when it is written.
    pub(crate) missing: Option<(&'static str, String)>,
    /// As in [`Body::copies`].
    pub(crate) copies: Value,
}

pub(crate) fn is_namespaced(matcher: &Value) -> bool {
    let kind = matcher["kind"].text().to_ascii_lowercase();
    !kind.is_empty() && !kind.contains("cluster")
}

fn target(project: &Name, field: &str, matcher: &Value, [namespaced, cluster]: [Resource; 2]) -> Result<Target> {
    let resource = if is_namespaced(matcher) { namespaced } else { cluster };
    let kind = matcher["kind"].text();
    if ![resource.kind(), resource.plural(), ""].iter().any(|candidate| candidate.eq_ignore_ascii_case(kind)) {
        let kinds = format!("{} or {}", namespaced.kind(), cluster.kind());
        return Err(unsupported(&format!("spec.{field}.kind"), &matcher["kind"], &kinds));
    }
    if matcher["name"].is_blank() {
        return Err(Status::required(&format!("spec.{field}.name")));
    }
    Ok(Target::new(resource, project, matcher["name"].text()))
}

/// `existing` is the VM if it was created.
pub(crate) fn expand(
    view: &Cluster,
    seal: &dyn Seal,
    project: &Name,
    vm_spec: &Value,
    existing: Option<&Vm>,
) -> Result<Expanded> {
    let kept = existing
        .filter(|_| !vm_spec[INSTANCETYPE].is_null() || !vm_spec[PREFERENCE].is_null())
        .and_then(|vm| view.kube.find(KubeKind::VirtualMachine, project, vm.meta.name.as_str()))
        .and_then(|stored| Body::open(seal, stored).ok())
        .map_or_default(|body| body.copies);
    let mut catalog = Catalog::default();
    let mut find = |field: &'static str, resources| -> Result<(Value, Option<String>)> {
        let matcher = &vm_spec[field];
        if matcher.is_null() {
            return Ok(Default::default());
        }
        let target = target(project, field, matcher, resources)?;
        let (spec, own_name) = if kept[field]["matcher"] == *matcher {
            (kept[field]["spec"].clone(), None)
        } else if let Some(mut found) = show::find(view, seal, &target) {
            (found.object.remove("spec"), found.source.native_meta().map(|meta| meta.name.to_string()))
        } else {
            let object = format!("the {} {:?}", target.resource.kind(), shortened(&target.name));
            catalog.missing.get_or_insert((field, object));
            return Ok(Default::default());
        };
        // Berth's own have settings that a spec cannot say, so they are passed on by name.
        if own_name.is_none() {
            catalog.copies[field] = json!({"matcher": matcher, "spec": spec});
        }
        Ok((spec, own_name))
    };
    let (size, instance_type) = find(INSTANCETYPE, [Resource::Instancetype, Resource::ClusterInstancetype])?;
    let (preferred, preference) = find(PREFERENCE, [Resource::Preference, Resource::ClusterPreference])?;
    let mut template = vm_spec["template"].clone();
    match existing {
        _ if vm_spec[INSTANCETYPE].is_null() => {}
        _ if !size.is_null() => apply_instancetype(&mut template, &size, &preferred)?,
        Some(vm) => show::vm::set_size(&mut template["spec"]["domain"], vm),
        None => apply_instancetype(&mut template, &any_size(1), &preferred)?,
    }
    preference::apply(&mut template["spec"], &preferred, existing);
    let annotations = template["metadata"].remove("annotations");
    Ok(Expanded { spec: template.remove("spec"), annotations, instance_type, preference, catalog })
}

fn any_size(cpus: u32) -> Value {
    json!({"cpu": {"guest": cpus}, "memory": {"guest": "1Gi"}})
}

fn apply_instancetype(template: &mut Value, instancetype: &Value, preferred: &Value) -> Result<()> {
    let (cpu, mut memory) = (&instancetype["cpu"], instancetype["memory"].clone());
    let overcommit = memory.remove("overcommitPercent").as_i64().unwrap_or_default();
    if overcommit > 0 && template["metadata"]["annotations"][PERFORMANCE_ANNOTATION].is_null() {
        template["metadata"]["annotations"][PERFORMANCE_ANNOTATION] = "density".into();
    }
    let spec = &mut template["spec"];
    let domain = &mut spec["domain"];
    let model = if cpu["model"].is_null() { domain["cpu"].remove("model") } else { cpu["model"].clone() };
    let resources = &domain["resources"];
    let has_resources =
        ["requests", "limits"].iter().any(|kind| ["cpu", "memory"].iter().any(|name| !resources[kind][name].is_null()));
    let is_set_twice = |field: &'static str| (field, !domain[field].is_null() && !instancetype[field].is_null());
    let conflicts = [
        ("cpu", !domain["cpu"].is_blank()),
        ("memory", !domain["memory"].is_blank()),
        ("resources", has_resources),
        is_set_twice("ioThreadsPolicy"),
        is_set_twice("ioThreads"),
    ];
    if let Some((field, _)) = conflicts.iter().find(|(_, is_set)| *is_set) {
        return Err(Status::invalid(
            &format!("{TEMPLATE}.domain.{field}"),
            "it conflicts with the instance type, which sets it",
        ));
    }
    domain["cpu"] = preference::topology(cpu["guest"].as_u64().unwrap_or(1), preferred)?;
    domain["cpu"].set("model", model);
    domain["cpu"].set("dedicatedCpuPlacement", cpu["dedicatedCPUPlacement"].clone());
    for name in ["maxSockets", "isolateEmulatorThread", "numa", "realtime"] {
        preference::fill(domain, &["cpu", name], &cpu[name]);
    }
    for name in ["ioThreadsPolicy", "ioThreads"] {
        preference::fill(domain, &[name], &instancetype[name]);
    }
    domain["memory"] = memory;
    for list in ["gpus", "hostDevices"] {
        instancetype[list].items().iter().for_each(|device| domain["devices"][list].push(device.clone()));
    }
    for (key, value) in instancetype["nodeSelector"].entries() {
        spec["nodeSelector"][key] = value.clone();
    }
    Ok(())
}

impl Catalog {
    /// Refuses a VM that is smaller than its preference requires.
    pub(crate) fn check_requirements(&self, request: &CreateVm) -> Result<()> {
        let required = &self.copies[PREFERENCE]["spec"]["requirements"];
        let (cpus, memory) = (&required["cpu"]["guest"], &required["memory"]["guest"]);
        let lacking = if cpus.as_u64() > request.cpus.map(u64::from) {
            format!("{cpus} CPUs")
        } else if quantity::parse(memory) > request.memory {
            format!("{} of memory", memory.as_str().map_or_else(|| memory.to_string(), str::to_owned))
        } else {
            return Ok(());
        };
        Err(Status::invalid("spec.preference", format!("it requires at least {lacking}")))
    }
}

/// What a VM would be told that uses this instance type or preference, and has no settings of its own.
///
/// One that no VM can use is stored all the same, because catalogs are installed as a whole.
pub(crate) fn warnings(view: &Cluster, seal: &dyn Seal, resource: Resource, spec: &Value) -> Vec<String> {
    // It can be spread with every ratio up to four.
    const CPUS: u32 = 48;
    let is_preference = matches!(resource, Resource::Preference | Resource::ClusterPreference);
    let (size, preferred) = if is_preference { (&any_size(CPUS), spec) } else { (spec, &Value::Null) };
    let mut template = json!({"spec": {"volumes": [{"name": "boot", "dataVolume": {"name": "boot"}}]}});
    let tried = apply_instancetype(&mut template, size, preferred).and_then(|()| {
        preference::apply(&mut template["spec"], preferred, None);
        let object = json!({"spec": {"runStrategy": "Halted", "template": template}});
        machine(view, seal, (&Name::default_project(), "vm"), &object, None)
    });
    let mut warnings = match tried {
        Ok(machine) => machine.warnings.iter().map(|warning| format!("in a VM that uses it, {warning}")).collect(),
        Err(status) => vec![format!("a VM that uses it is refused: {}", status.message)],
    };
    if !spec["annotations"].is_blank() {
        warnings.push("spec.annotations has no effect: VMs do not get them".to_owned());
    }
    warnings
}
