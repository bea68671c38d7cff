//! Which backups each VM has.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use berth_model::storage::{BackupSchedule, Pool, Snapshot};
use berth_model::vm::Vm;
use berth_model::{Name, Timestamp, VmUid};
use berth_state::Cluster;

/// The backups of whole VMs, newest first.
#[derive(Debug)]
pub struct BackupsByVm<'a> {
    view: &'a Cluster,
    backups: BTreeMap<VmUid, Vec<&'a Snapshot>>,
}

#[derive(Debug)]
pub struct VmBackups<'a> {
    pub good: usize,
    pub damaged: usize,
    /// The newest good one.
    pub latest: Option<&'a Snapshot>,
    /// When a good one was last verified.
    pub verified_at: Option<Timestamp>,
    /// Pool and name of each schedule that selects the VM, and whether it lacks a recent good backup of it.
    pub schedules: Vec<(&'a Name, &'a Name, bool)>,
}

impl<'a> BackupsByVm<'a> {
    /// Of one project, or of all.
    pub fn new(view: &'a Cluster, project: Option<&'a Name>) -> Self {
        let mut backups: BTreeMap<VmUid, Vec<&Snapshot>> = BTreeMap::new();
        for backup in view.snapshots_by_name(project, None).filter(|backup| backup.is_backup()) {
            if let Some(vm) = &backup.vm {
                backups.entry(vm.uid).or_default().push(backup);
            }
        }
        for of_vm in backups.values_mut() {
            of_vm.sort_by_key(|backup| Reverse((backup.meta.created_at, due_time(backup))));
        }
        Self { view, backups }
    }

    pub fn status(&self, vm: &Vm, now: Timestamp) -> VmBackups<'a> {
        let good = || self.of(vm).filter(|backup| backup.is_good());
        let selecting = schedules(self.view).filter(|(_, _, schedule)| schedule.selects(&vm.meta));
        let selecting = selecting.map(|(pool, name, schedule)| {
            let good = self.made_by(vm, pool, name).into_iter().filter(|backup| backup.is_good());
            (&pool.meta.name, name, !good.filter_map(due_time).any(|due| schedule.is_recent(due, now)))
        });
        VmBackups {
            good: good().count(),
            damaged: self.of(vm).filter(|backup| !backup.damage.is_empty()).count(),
            latest: good().next(),
            verified_at: good().filter_map(|backup| backup.facts.verified_at).max(),
            schedules: selecting.collect(),
        }
    }

    pub(super) fn made_by(&self, vm: &Vm, pool: &Pool, schedule: &Name) -> Vec<&'a Snapshot> {
        self.of(vm).filter(|backup| is_made_by(backup, pool, schedule)).collect()
    }

    fn of(&self, vm: &Vm) -> impl Iterator<Item = &'a Snapshot> {
        self.backups.get(&vm.uid()).into_iter().flatten().copied()
    }
}

pub fn schedules(view: &Cluster) -> impl Iterator<Item = (&Pool, &Name, &BackupSchedule)> {
    view.pools().flat_map(|pool| pool.backups.schedules.iter().map(move |(name, schedule)| (pool, name, schedule)))
}

pub(super) fn is_made_by(backup: &Snapshot, pool: &Pool, schedule: &Name) -> bool {
    backup.backup_pool() == Some(&pool.meta.name)
        && backup.facts.schedule.as_ref().is_some_and(|(name, _)| name == schedule)
}

pub(super) fn due_time(backup: &Snapshot) -> Option<Timestamp> {
    backup.facts.schedule.as_ref().map(|(_, due)| *due)
}
