//! Problems of VMs, guest clusters and projects. A VM on a lost host has none of its own.

use std::collections::BTreeMap;

use berth_model::failover::{FailoverMode, FenceProof};
use berth_model::guest_cluster::GuestClusterPhase;
use berth_model::mobility::MigrationState;
use berth_model::problem::Problem;
use berth_model::vm::{Vm, VmPhase};
use berth_model::{Meta, Millis, Revision, Timestamp};
use berth_state::Cluster;
use berth_state::history::{Query, list_changes};

use super::{Kind, path};
use crate::failover::protection::{outlook_by, should_come_back};
use crate::metrics::MobilityMetrics;
use crate::{browse, guest_cluster, status};

const LONGEST_START: Millis = Millis::seconds(600);
const LONGEST_SWITCH: Millis = Millis::seconds(30);
const LONGEST_CHANGE: Millis = Millis::seconds(6 * 3600);
/// Within an hour.
const TOO_MANY_FAILURES: usize = 3;

pub(super) fn find(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    let fails_over = view.failover_settings().mode != FailoverMode::Off && view.failover_suspended_until().is_none();
    for vm in view.vms.values() {
        let phase = status::phase_of(view, vm);
        let kind = match phase {
            VmPhase::Failing => Some(Kind::VmFailing),
            VmPhase::Paused if !vm.power.paused => Some(Kind::VmPaused),
            VmPhase::Pending if vm.unplaced.is_some() => Some(Kind::VmWaits),
            VmPhase::Assigned | VmPhase::Starting if is_late(view, vm, now) => Some(Kind::VmDoesNotStart),
            _ => None,
        };
        found.extend(kind.map(|kind| kind.of(path(&vm.meta), status::derive_vm_status(view, vm).message)));
        if fails_over
            && phase == VmPhase::Running
            && should_come_back(view, vm)
            && let Err(reason) = outlook_by(view, vm, FenceProof::Lease)
            && outlook_by(view, vm, FenceProof::Bmc).is_err()
        {
            found.push(Kind::VmWouldNotComeBack.of(path(&vm.meta), reason));
        }
    }
    of_migrations(view, now, found);
    of_guest_clusters(view, now, found);
    let quotas = view.projects.values().filter_map(|project| browse::of_quota(view, project));
    found.extend(quotas.map(|project| Kind::QuotaNearlyUsed.of(project.name, project.message)));
}

/// The state does not say when a start or a change was asked for.
fn has_just_changed(view: &Cluster, meta: &Meta, now: Timestamp) -> bool {
    const SEARCHED_CHANGES: u64 = 2000;
    let query = Query {
        after: Some(Revision(meta.revision.0.saturating_sub(1))),
        until: Some(meta.revision),
        ..Query::default()
    };
    view.revision.0.saturating_sub(meta.revision.0) < SEARCHED_CHANGES
        && list_changes(view, &query, 1)
            .unwrap_or_default()
            .0
            .iter()
            .any(|change| now.since(change.changed_at) < LONGEST_START)
}

fn is_late(view: &Cluster, vm: &Vm, now: Timestamp) -> bool {
    let times = vm.assignment.iter().map(|assignment| assignment.at).chain(vm.observed.iter().map(|seen| seen.since));
    vm.hold.is_none() && now.since(times.max().unwrap_or(now)) > LONGEST_START && !has_just_changed(view, &vm.meta, now)
}

fn of_migrations(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    let mut failures = BTreeMap::<_, usize>::new();
    for (migration, _) in MobilityMetrics::of(view, now).migrations {
        let (Some(vm), since) = (view.vms.get(&migration.vm), migration.state_since) else { continue };
        if migration.state == MigrationState::Switched && now.since(since) > LONGEST_SWITCH {
            found.push(Kind::MigrationHangs.of(path(&vm.meta), format!("its guest has been paused since {since}")));
        }
        if migration.state == MigrationState::Aborted {
            let count = failures.entry(migration.vm).or_default();
            *count += 1;
            found.extend(
                (*count == TOO_MANY_FAILURES).then(|| Kind::MigrationsFail.of(path(&vm.meta), &migration.message)),
            );
        }
    }
}

fn of_guest_clusters(view: &Cluster, now: Timestamp, found: &mut Vec<Problem>) {
    use GuestClusterPhase::{Creating, Degraded, Deleting, Failed, Updating};
    for cluster in view.guest_clusters.values() {
        let (status, meta) = (guest_cluster::status(view, cluster, false), &cluster.meta);
        let last_step = cluster.nodes.iter().map(|node| node.created_at).chain(meta.deleted_at).max();
        let stands_still =
            || now.since(last_step.unwrap_or(meta.created_at)) > LONGEST_CHANGE && !has_just_changed(view, meta, now);
        match status.phase {
            Degraded | Failed => found.push(Kind::GuestClusterDegraded.of(path(meta), status.message)),
            Creating | Updating | Deleting if stands_still() => {
                found.push(Kind::GuestClusterWaits.of(path(meta), status.message));
            }
            _ => {}
        }
        if !cluster.observed.backups.problem.is_empty() {
            found.push(Kind::GuestBackupFails.of(path(meta), &cluster.observed.backups.problem));
        }
    }
}
