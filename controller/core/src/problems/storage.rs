//! Problems of pools, Ceph, backups and jobs.

use berth_model::ceph::HealthLevel;
use berth_model::host::Liveness;
use berth_model::problem::Problem;
use berth_model::storage::JobResult;
use berth_model::{Millis, Timestamp};
use berth_state::Cluster;
use berth_state::storage::PackedSnapshot;

use super::{Kind, path};
use crate::backups::{all_schedules, is_overdue};
use crate::metrics::health_level;
use crate::{browse, ceph};

const DAY: Millis = Millis::seconds(86_400);
/// Ceph needs the rest to recover from the loss of a host.
const CEPH_FULL_PERCENT: u64 = 75;

pub(super) fn find(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    let (unavailable, full) = browse::of_pools(view);
    found.extend(unavailable.into_iter().map(|pool| Kind::PoolUnavailable.of(pool.name, pool.message)));
    found.extend(full.into_iter().map(|pool| Kind::PoolNearlyFull.of(pool.name, pool.message)));
    let foreign = view.pools().filter(|pool| view.ceph.iter().all(|own| own.spec.pool != pool.meta.name));
    for pool in foreign.filter(|pool| health_level(view, pool) >= Some(2)) {
        let cause =
            view.pool_health(pool).map_or_else(|| "no host reaches it".into(), |health| format!("it reports {health}"));
        found.push(Kind::PoolUnhealthy.of(&pool.meta.name, cause));
    }
    for (pool, images) in view.missing_pool_images().into_iter().filter(|(_, images)| !images.is_empty()) {
        found.push(Kind::PoolIncomplete.of(pool, format!("missing images: {}", images.len())));
    }
    for backup in view.damaged_backups().map(PackedSnapshot::unpack) {
        found.extend(backup.damage.values().next().map(|damage| Kind::BackupDamaged.of(path(&backup.meta), damage)));
    }
    found.extend(
        view.pools().filter_map(|pool| Some(Kind::PoolWaiting.of(&pool.meta.name, view.group_obstacle(pool)?))),
    );
    of_backup_pools(view, now, found);
    of_ceph(view, found);
    of_schedules(view, now, found);
    of_jobs(view, now, found);
}

fn of_backup_pools(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    for pool in view.pools().filter(|pool| pool.spec.kind.is_for_backups()) {
        found.extend(view.pool_health(pool).map(|reason| Kind::PoolKeepsVersions.of(&pool.meta.name, reason)));
        let Some(copy) = &pool.backups.copy else { continue };
        let since = copy.complete_at.unwrap_or(pool.meta.created_at);
        if !copy.failure.is_empty() {
            found.push(Kind::PoolCopyBehind.of(&pool.meta.name, &copy.failure));
        } else if now.distance(since) > DAY {
            found.push(Kind::PoolCopyBehind.of(&pool.meta.name, format!("it has not been complete since {since}")));
        }
    }
}

fn of_ceph(view: &Cluster, found: &mut Vec<Problem>) {
    let Some(ceph) = ceph::status(view) else { return };
    let health = &ceph.health;
    match health.level {
        HealthLevel::Ok => {}
        HealthLevel::Warning => found.push(Kind::CephWarns.of("", health.findings.join("; "))),
        HealthLevel::Error => found.push(Kind::CephFails.of("", health.findings.join("; "))),
        HealthLevel::Unknown => return found.push(Kind::CephFails.of("", "its monitors do not answer")),
    }
    let percent = health.used.0.checked_div(health.capacity.0 / 100).filter(|percent| *percent >= CEPH_FULL_PERCENT);
    found.extend(percent.map(|percent| Kind::CephNearlyFull.of("", format!("{percent} % are used"))));
    for member in &ceph.members {
        let down = ceph::daemons_down(&ceph, member);
        if down > 0 && view.hosts.get(&member.host).is_some_and(|host| host.liveness == Liveness::Alive) {
            found.push(Kind::CephDaemonDown.of(&member.name, format!("disks and monitors that do not work: {down}")));
        }
    }
}

fn of_schedules(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    // A new VM needs time for its first backup.
    let grace = all_schedules(view).map(|(_, _, schedule)| Millis(schedule.every.0 / 24)).min().unwrap_or_default();
    for (pool, name, schedule) in all_schedules(view) {
        let settled = view.vms.values().filter(|vm| !vm.meta.is_deleting() && now.distance(vm.meta.created_at) > grace);
        let overdue =
            settled.filter(|vm| schedule.selects(&vm.meta) && is_overdue(view, vm, (pool, name, schedule), now));
        let noun = if pool.schedules_snapshots() { "snapshot" } else { "backup" };
        let has_state = pool.backups.state_saved_at.get(name).is_some_and(|at| schedule.is_recent(*at, now));
        let cause = match overdue.count() {
            count @ 1.. => format!("VMs of schedule {name} without a recent {noun}: {count}"),
            _ if schedule.saves_state && !has_state => {
                format!("schedule {name} has not saved the state of the cluster lately")
            }
            _ => continue,
        };
        found.push(Kind::BackupOverdue.of_part(&pool.meta.name, name.as_str(), cause));
    }
}

fn of_jobs(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    let mut jobs: Vec<_> = view.storage.jobs.values().filter(|job| !job.is_cancelled).collect();
    // Of several with one key, the first is shown.
    jobs.sort_by_key(|job| std::cmp::Reverse(job.meta.revision));
    for job in jobs {
        let Some((at, JobResult::Failed { message })) = &job.end else { continue };
        match job.vm.filter(|_| job.writes_backup()).and_then(|vm| view.vms.get(&vm)) {
            Some(vm) => {
                let pool = job.copies.first().map(|copy| &copy.target.pool);
                let mut good =
                    view.backups_of_vm(vm.uid()).filter(|backup| backup.is_good() && backup.backup_pool() == pool);
                if pool.is_some_and(|pool| view.pool(pool).is_some()) && !good.any(|backup| backup.created_at >= *at) {
                    found.push(Kind::BackupFailed.of(path(&vm.meta), message));
                }
            }
            // Its message may name an image that members of the project must not see.
            None if now.distance(*at) < DAY => {
                found.push(Kind::JobsFailed.of(&job.meta.project, format!("the last at {at}")));
            }
            None => {}
        }
    }
}
