//! Which backups each VM has.

use berth_model::host::Liveness;
use berth_model::storage::{BackupSchedule, Pool};
use berth_model::vm::Vm;
use berth_model::{Name, Timestamp, VmUid};
use berth_state::Cluster;
use berth_state::claims::Operation;
use berth_state::storage::PackedSnapshot;

#[derive(Debug)]
pub struct VmBackups<'a> {
    pub good: usize,
    pub damaged: usize,
    /// The newest good one.
    pub latest: Option<&'a PackedSnapshot>,
    /// When a good one was last verified.
    pub verified_at: Option<Timestamp>,
    /// Pool and name of each schedule that selects the VM, and whether it lacks a recent good backup of it.
    pub schedules: Vec<(&'a Name, &'a Name, bool)>,
    /// What keeps them from starting a backup now, as a clause.
    pub waits_for: Option<String>,
}

impl<'a> VmBackups<'a> {
    pub fn of(view: &'a Cluster, vm: &Vm, now: Timestamp) -> Self {
        let good = || view.backups_of_vm(vm.uid()).filter(|backup| backup.is_good());
        let selecting = schedules(view).filter(|(_, _, schedule)| schedule.selects(&vm.meta));
        let selecting = selecting
            .map(|(pool, name, schedule)| (&pool.meta.name, name, is_overdue(view, vm, (pool, name, schedule), now)));
        let schedules: Vec<_> = selecting.collect();
        Self {
            waits_for: if schedules.is_empty() { None } else { obstacle(view, vm) },
            good: good().count(),
            damaged: view.backups_of_vm(vm.uid()).filter(|backup| !backup.damage().is_empty()).count(),
            latest: good().next(),
            verified_at: good().filter_map(|backup| backup.verified_at).max(),
            schedules,
        }
    }
}

/// When the next schedule that selects the VM is due.
pub fn next_backup_at(view: &Cluster, vm: &Vm, now: Timestamp) -> Option<Timestamp> {
    let selecting = schedules(view).filter(|(_, _, schedule)| schedule.selects(&vm.meta));
    selecting.map(|(_, _, schedule)| schedule.next_at(now)).min()
}

fn obstacle(view: &Cluster, vm: &Vm) -> Option<String> {
    let Some(host) = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host)) else {
        return Some("it is on no host".into());
    };
    if host.liveness != Liveness::Alive {
        return Some(format!("host {} sends no heartbeats", host.meta.name));
    }
    view.claim_against(vm.uid(), Operation::ScheduledBackup).map(|claim| claim.reason())
}

/// The backups that a schedule has made, newest first.
pub(super) fn made_by<'a>(
    view: &'a Cluster,
    vm: VmUid,
    pool: &Pool,
    schedule: &Name,
) -> impl Iterator<Item = &'a PackedSnapshot> {
    view.snapshots_of_vm(vm).filter(move |backup| is_made_by(backup, pool, schedule))
}

/// Whether a schedule lacks a recent good backup or snapshot of a VM.
pub fn is_overdue(
    view: &Cluster,
    vm: &Vm,
    (pool, name, schedule): (&Pool, &Name, &BackupSchedule),
    now: Timestamp,
) -> bool {
    let good = made_by(view, vm.uid(), pool, name).filter(|backup| backup.is_good());
    !good.filter_map(PackedSnapshot::due_at).any(|due| schedule.is_recent(due, now))
}

/// Those of backups.
pub fn schedules(view: &Cluster) -> impl Iterator<Item = (&Pool, &Name, &BackupSchedule)> {
    all_schedules(view).filter(|(pool, ..)| !pool.schedules_snapshots())
}

/// With those of snapshots.
pub(crate) fn all_schedules(view: &Cluster) -> impl Iterator<Item = (&Pool, &Name, &BackupSchedule)> {
    view.pools().flat_map(|pool| pool.backups.schedules.iter().map(move |(name, schedule)| (pool, name, schedule)))
}

pub(super) fn is_made_by(backup: &PackedSnapshot, pool: &Pool, schedule: &Name) -> bool {
    backup.backup_pool().map_or_else(|| pool.schedules_snapshots(), |name| *name == pool.meta.name)
        && backup.schedule() == Some(schedule)
}
