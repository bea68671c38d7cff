//! Which backups of one VM a schedule no longer keeps.

use std::collections::BTreeSet;

use berth_model::storage::{BackupSchedule, Retention};
use berth_model::vm::Vm;
use berth_model::{Timestamp, Uid, VolumeUid};
use berth_state::Cluster;
use berth_state::storage::PackedSnapshot;
use berth_state::time::MAX_ERROR;

/// The backups of a boot disk that has replaced one on a dead host do not have the data of that.
pub(super) fn last_backups_of_lost_disks(view: &Cluster, vm: &Vm, backups: &[&PackedSnapshot]) -> Vec<Uid> {
    let boot_disk = view.volumes.get(&VolumeUid(vm.meta.uid));
    let Some(replacement) = boot_disk.filter(|disk| disk.meta.created_at > vm.meta.created_at) else {
        return Vec::new();
    };
    let earlier = view.former_boot_disks(vm);
    let losses = earlier.iter().chain([replacement]).map(|disk| disk.meta.created_at);
    let last_before = |loss| backups.iter().find(|backup| backup.is_good() && backup.created_at < loss);
    losses.filter_map(last_before).map(|backup| backup.uid).collect()
}

/// Those backups of one VM, which are sorted newest first, that need not stay (invariant: Retention keeps a good backup).
///
/// Damaged ones fill no place of a rule. They stay while an older good one does, because a backup may repair them.
pub(super) fn expired<'a>(
    schedule: &BackupSchedule,
    backups: &[&'a PackedSnapshot],
    now: Timestamp,
) -> Vec<&'a PackedSnapshot> {
    let good: Vec<_> = backups.iter().copied().filter(|backup| backup.is_good()).collect();
    // A backup has the entry time, and the leader's time at which it was due. If they do not fit, either may be the right one.
    let entry_time = |backup: &PackedSnapshot| backup.created_at;
    let leader_time = |backup: &PackedSnapshot| {
        backup.due_at().filter(|due| entry_time(backup).since(*due) > schedule.every).unwrap_or(backup.created_at)
    };
    let latest = now.plus(MAX_ERROR);
    let mut kept = kept_by_rules(schedule, &good, entry_time, latest);
    kept.extend(kept_by_rules(schedule, &good, leader_time, latest));
    let undated = good.iter().filter(|backup| leader_time(backup) > latest);
    let verified = good.iter().find(|backup| schedule.verify_every.is_some() && backup.verified_at.is_some());
    kept.extend(undated.chain(verified).chain(good.first()).map(|backup| backup.uid));
    let oldest_kept = backups.iter().rposition(|backup| kept.contains(&backup.uid));
    let Some(oldest_kept) = oldest_kept.filter(|_| schedule.retention != Retention::default()) else {
        return Vec::new();
    };
    let is_expired = |(index, backup): &(usize, &PackedSnapshot)| {
        backup.is_written() && !kept.contains(&backup.uid) && (backup.is_good() || *index > oldest_kept)
    };
    backups.iter().copied().enumerate().filter(is_expired).map(|(_, backup)| backup).collect()
}

/// Backups with a time after `latest` are from a wrong clock, and fill no place of a rule.
fn kept_by_rules(
    schedule: &BackupSchedule,
    backups: &[&PackedSnapshot],
    time_of: impl Fn(&PackedSnapshot) -> Timestamp,
    latest: Timestamp,
) -> BTreeSet<Uid> {
    let mut dated: Vec<_> = backups.iter().copied().filter(|backup| time_of(backup) <= latest).collect();
    dated.sort_by_key(|backup| std::cmp::Reverse(time_of(backup)));
    let times: Vec<_> = dated.iter().map(|backup| time_of(backup)).collect();
    let kept = dated.iter().zip(schedule.retention.keeps(&times, &schedule.time_zone)).filter(|(_, is_kept)| *is_kept);
    kept.map(|(backup, _)| backup.uid).collect()
}
