//! Chooses the backups from which many VMs come back.

use std::collections::BTreeMap;

use berth_model::storage::Snapshot;
use berth_model::vm::StartOrder;
use berth_model::{Bytes, Millis, Name, Timestamp, VmUid};
use berth_state::Cluster;
use berth_state::storage::PackedSnapshot;

use crate::admit::RestoreOptions;

#[derive(Clone, Debug, Default)]
pub struct RestoreSelection {
    /// None: all.
    pub project: Option<Name>,
    /// Not validated.
    pub selector: String,
    pub pool: Option<Name>,
    pub before: Option<Timestamp>,
    pub options: RestoreOptions,
}

#[derive(Clone, Debug)]
pub struct PlannedRestore {
    pub backup: Snapshot,
    pub order: Option<StartOrder>,
    pub data: Bytes,
    /// 0 if it is not known.
    pub duration: Millis,
    /// The host on which it would run, or why it does not fit.
    pub place: Result<Option<Name>, String>,
}

impl RestoreSelection {
    /// The newest good backup of each VM that no longer exists, and whose name no other has.
    pub(crate) fn newest_backups<'a>(&'a self, view: &'a Cluster) -> Vec<&'a PackedSnapshot> {
        let is_wanted = |backup: &&PackedSnapshot| {
            backup.is_good()
                && backup.backup_pool().is_some_and(|pool| self.pool.as_ref().is_none_or(|wanted| wanted == pool))
                && self.before.is_none_or(|time| backup.created_at < time)
        };
        let is_in_project =
            |backup: &&PackedSnapshot| self.project.as_ref().is_none_or(|project| project == backup.project());
        let missing =
            view.snapshots_by_volume().keys().map(|volume| VmUid(volume.0)).filter(|vm| !view.vms.contains_key(vm));
        let newest = missing.filter_map(|vm| view.backups_of_vm(vm).filter(is_in_project).find(is_wanted));
        let mut all: Vec<_> = newest.filter_map(|backup| Some((backup, backup.vm()?))).collect();
        // A name may have had several VMs.
        all.sort_by_key(|(backup, _)| backup.created_at);
        let mut by_name: BTreeMap<_, _> =
            all.into_iter().map(|(backup, vm)| ((backup.project(), &vm.name), backup)).collect();
        by_name.retain(|(project, name), _| view.vm_by_name(project, name).is_none());
        by_name.into_values().collect()
    }
}
