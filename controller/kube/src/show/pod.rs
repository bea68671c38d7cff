//! Pods: one for each VM that keeps a host busy, so that `kubectl drain` finds what it must evict.
//!
//! kubectl evicts a Pod by its name until that is gone, and then takes the host for empty. So the name depends only on
//! VM and host: it survives a restart of the guest, and no request for it can reach the VM on its next host.

use berth_control::status::vm_status_on;
use berth_model::mobility::{Evacuation, MigrationState};
use berth_model::placement::implied_labels;
use berth_model::vm::{Vm, VmPhase};
use berth_model::{Epoch, HostUid, Name, Uid};
use serde_json::{Value, json};

use super::{condition, derived_uid, instance, mark_deleted, owner_reference};
use crate::json::{self, Json as _};
use crate::resource::Resource;
use crate::source::VmSource;

const NAME_PREFIX: &str = "virt-launcher-";
/// Length of the end of a name, as in generated ones.
const SUFFIX_LENGTH: usize = 5;

/// The stay of a VM on one host.
#[derive(Debug)]
pub(crate) struct Stay<'a> {
    vm: &'a Vm,
    host: HostUid,
    pub(crate) host_name: &'a Name,
    epoch: Epoch,
}

/// While a VM migrates, neither host may look empty: the target is about to get it, and it may still return to the source.
pub(crate) fn stays(source: &VmSource) -> impl Iterator<Item = Stay<'_>> {
    let stays = source.vm.as_deref().map(|vm| [Stay::assigned(vm, source), Stay::on_other_host(vm, source)]);
    stays.into_iter().flatten().flatten()
}

impl<'a> Stay<'a> {
    fn assigned(vm: &'a Vm, source: &'a VmSource) -> Option<Self> {
        let (assignment, host) = (vm.assignment.as_ref()?, source.host.as_deref()?);
        // The host of a cold move is needed until the disks are copied.
        let needs_host = instance::is_active(vm) || source.moves.evacuation == Some(Evacuation::ColdMove);
        needs_host.then_some(Self { vm, host: assignment.host, host_name: &host.meta.name, epoch: assignment.epoch })
    }

    fn on_other_host(vm: &'a Vm, source: &'a VmSource) -> Option<Self> {
        let named = source.moves.last_migration.as_deref().filter(|named| named.migration.state.is_under_way())?;
        let migration = &named.migration;
        if migration.state == MigrationState::Switched {
            let host_name = named.source_host.as_ref()?;
            return Some(Self { vm, host: migration.source, host_name, epoch: migration.source_epoch });
        }
        let target = migration.target.as_ref()?;
        Some(Self { vm, host: target.host, host_name: named.target_host.as_ref()?, epoch: target.epoch })
    }

    pub(super) fn uid(&self) -> Uid {
        derived_uid(&format!("pod {} {}", self.vm.meta.uid, self.epoch.0))
    }

    fn name(&self) -> String {
        let hash = derived_uid(&format!("pod name {} {}", self.vm.meta.uid, self.host));
        format!("{NAME_PREFIX}{}-{}", self.vm.meta.name, &hash.as_str()[..SUFFIX_LENGTH])
    }
}

/// The name of the VM that a Pod with this name would stand for.
pub(crate) fn vm_name(pod_name: &str) -> Option<&str> {
    Some(pod_name.strip_prefix(NAME_PREFIX)?.rsplit_once('-')?.0)
}

pub(super) fn pods(source: &VmSource) -> Vec<Value> {
    stays(source).map(|stay| pod(source, &stay)).collect()
}

fn pod(source: &VmSource, stay: &Stay<'_>) -> Value {
    let (vm, name) = (stay.vm, stay.vm.meta.name.as_str());
    let status = vm_status_on(vm, source.host.as_deref());
    // kubectl refuses to drain Pods without a controller.
    let (owner, owner_uid) = match instance::uid(source) {
        Some(uid) => (Resource::Instance, uid),
        None => (Resource::VirtualMachine, vm.meta.uid),
    };
    let is_assigned = vm.assignment.as_ref().is_some_and(|assignment| assignment.host == stay.host);
    let has_left = !is_assigned && source.moves.migration_state() == Some(MigrationState::Switched);
    let phase = match instance::phase(vm, &status) {
        _ if !is_assigned && !has_left => "Pending",
        phase @ ("Running" | "Unknown") => phase,
        _ => "Pending",
    };
    let is_ready = is_assigned && status.phase == VmPhase::Running;
    let mut pod = json!({
        "metadata": {
            "name": stay.name(), "namespace": vm.meta.project, "uid": stay.uid().as_str(),
            "creationTimestamp": json::time(vm.meta.created_at),
            "labels": json::from_text_map(&vm.meta.labels),
            "annotations": {"kubevirt.io/domain": name},
            "ownerReferences": [owner_reference(owner, name, owner_uid)],
        },
        "spec": {"nodeName": stay.host_name, "containers": [{"name": "compute"}]},
        "status": {"phase": phase, "conditions": [condition("Ready", is_ready, "", "", instance::last_change(vm))]},
    });
    for (key, value) in
        [("kubevirt.io/created-by", owner_uid.as_str()), ("kubevirt.io/nodeName", stay.host_name.as_str())]
            .into_iter()
            .chain(implied_labels(&vm.meta).into_iter().filter(|(key, _)| !vm.meta.labels.contains_key(*key)))
    {
        pod["metadata"]["labels"][key] = value.into();
    }
    pod["status"].set("podIP", status.addresses.first().map(|first| first.address.to_string()));
    mark_deleted(&mut pod, vm.meta.deleted_at);
    pod
}
