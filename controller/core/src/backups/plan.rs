//! Chooses the backups from which many VMs come back.

use std::collections::BTreeMap;

use berth_model::storage::Snapshot;
use berth_model::vm::StartOrder;
use berth_model::{Bytes, Millis, Name, Timestamp};
use berth_state::Cluster;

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
    pub(crate) fn newest_backups<'a>(&'a self, view: &'a Cluster) -> Vec<&'a Snapshot> {
        let is_wanted = |backup: &&Snapshot| {
            backup.is_good()
                && backup.backup_pool().is_some_and(|pool| self.pool.as_ref().is_none_or(|wanted| wanted == pool))
                && self.before.is_none_or(|time| backup.meta.created_at < time)
        };
        let all = view.snapshots_by_name(self.project.as_ref(), None).map(AsRef::as_ref).filter(is_wanted);
        let mut all: Vec<_> = all.filter_map(|backup| Some((backup, backup.vm.as_ref()?))).collect();
        all.sort_by_key(|(backup, _)| backup.meta.created_at);
        // A VM may have had several names, and a name several VMs.
        let by_uid: BTreeMap<_, _> = all.iter().map(|(backup, vm)| (vm.uid, backup.meta.uid)).collect();
        all.retain(|(backup, vm)| by_uid[&vm.uid] == backup.meta.uid && !view.vms.contains_key(&vm.uid));
        let mut by_name: BTreeMap<_, _> =
            all.into_iter().map(|(backup, vm)| ((&backup.meta.project, &vm.name), backup)).collect();
        by_name.retain(|(project, name), _| view.vm_by_name(project, name).is_none());
        by_name.into_values().collect()
    }
}
