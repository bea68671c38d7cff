//! The settings of a VirtualMachine that decide whether and where its VM can move.
//!
//! Release 0.2 stored them without looking at them. So a value that the cluster cannot follow is a warning, not an error.

use std::sync::Arc;

use berth_control::admit::CreateVm;
use berth_model::host::Host;
use berth_model::mobility::EvictionStrategy;
use berth_model::vm::{CpuModel, MachineSupport, Vm};
use berth_state::Cluster;
use serde_json::Value;

use super::TEMPLATE;
use crate::json::{Json as _, shortened};

/// The label of a Node that has its name.
pub(crate) const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
const HOST_PASSTHROUGH: &str = "host-passthrough";

/// The strategy that the machine of a VM names; none if it names none that exists.
pub(crate) fn eviction_strategy(spec: &Value) -> Option<EvictionStrategy> {
    match spec["evictionStrategy"].text() {
        "LiveMigrate" => Some(EvictionStrategy::Migrate),
        "LiveMigrateIfPossible" => Some(EvictionStrategy::MigrateOrRestart),
        "None" => Some(EvictionStrategy::Restart),
        "External" => Some(EvictionStrategy::External),
        _ => None,
    }
}

/// The strategy of KubeVirt that comes closest.
pub(crate) const fn eviction_name(strategy: EvictionStrategy) -> &'static str {
    match strategy {
        EvictionStrategy::Migrate | EvictionStrategy::MigrateOrPause => "LiveMigrate",
        EvictionStrategy::MigrateOrRestart => "LiveMigrateIfPossible",
        EvictionStrategy::Restart | EvictionStrategy::Stop => "None",
        EvictionStrategy::External => "External",
    }
}

pub(crate) fn cpu_model_name(model: &CpuModel) -> &str {
    match model {
        CpuModel::Host => HOST_PASSTHROUGH,
        CpuModel::Named(name) => name,
    }
}

/// Sets eviction strategy, CPU model and machine type. Returns warnings.
pub(super) fn set_mobility(view: &Cluster, request: &mut CreateVm, spec: &Value, existing: Option<&Vm>) -> Vec<String> {
    let mut warnings = Vec::new();
    if view.has_migrations() {
        request.eviction = eviction_strategy(spec);
    }
    if eviction_strategy(spec).is_none() && !spec["evictionStrategy"].is_blank() {
        warnings.push(format!(
            "{TEMPLATE}.evictionStrategy has no effect: use LiveMigrate, LiveMigrateIfPossible, None or External"
        ));
    }
    let own_host = existing.and_then(|vm| view.hosts.get(&vm.assignment.as_ref()?.host));
    let mut hosts: Vec<_> = own_host.map_or_else(|| view.hosts.values().collect(), |own| vec![own]);
    // The machine type is looked for only among the hosts that offer the CPU model.
    let mut if_offered = |field: &str, name: &str, offers: fn(&MachineSupport) -> &[String]| {
        let is_offered_by = |host: &&Arc<Host>| offers(&host.inventory.machines).iter().any(|offered| offered == name);
        if hosts.iter().any(is_offered_by) {
            hosts.retain(is_offered_by);
            return Some(name.to_owned());
        }
        let name = shortened(name);
        warnings.push(format!("{TEMPLATE}.domain.{field} has no effect: no host for this VM offers {name:?}"));
        None
    };
    request.cpu_model = match spec["domain"]["cpu"]["model"].text() {
        "" | "host-model" => None,
        HOST_PASSTHROUGH => Some(CpuModel::Host.to_string()),
        name => if_offered("cpu.model", name, |support| &support.cpu_models),
    };
    request.machine_type = match spec["domain"]["machine"]["type"].text() {
        "" | "q35" => None,
        name => if_offered("machine.type", name, |support| &support.machine_types),
    };
    warnings
}

/// The fields of `UpdateVm` in which two requests differ, as far as a VM takes them at once.
pub(crate) fn changed_fields(old: &CreateVm, new: &CreateVm) -> Vec<String> {
    let fields = [
        ("mobility.eviction", old.eviction != new.eviction),
        ("machine.cpu_model", old.cpu_model != new.cpu_model),
        ("machine.machine_type", old.machine_type != new.machine_type),
    ];
    fields.into_iter().filter(|(_, differs)| *differs).map(|(field, _)| field.to_owned()).collect()
}
