//! What the reports of the two hosts do to a migration.
//!
//! Reports may be repeated, late, or replaced by a later one before they are sent. So a stage counts only in the states
//! that it can follow, and only from the host that has its role (invariant: Hosts report only about themselves).

use berth_model::mobility::{Migration, MigrationFigures, MigrationReport, MigrationStage, MigrationState};
use berth_model::{HostUid, VmUid};

use super::{abort_for_vm, active, transition};
use crate::{Change, Cluster};

pub(in crate::apply) fn apply_reports(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    host: HostUid,
    reports: &[MigrationReport],
) {
    for report in reports {
        let Some(migration) = active(cluster, report.vm).filter(|active| active.meta.uid == report.migration) else {
            continue;
        };
        match migration.target.as_ref().map(|target| target.host) {
            Some(target) if target == host => apply_target_report(cluster, changes, migration, report),
            Some(_) if migration.source == host => apply_source_report(cluster, changes, migration, report),
            Some(_) | None => {}
        }
    }
}

/// Whether a VM is assigned to the target of its migration, which has not said yet what became of the guest.
pub(in crate::apply) fn is_switched(cluster: &Cluster, vm: VmUid) -> bool {
    cluster.active_migration(vm).is_some_and(|active| active.state == MigrationState::Switched)
}

fn apply_source_report(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut migration: Migration,
    report: &MigrationReport,
) {
    let stored_figures = migration.figures;
    if report.figures.elapsed >= stored_figures.elapsed {
        migration.figures = MigrationFigures { downtime: None, ..report.figures };
    }
    match (&report.stage, migration.state) {
        (MigrationStage::Sending, MigrationState::Prepared) => {
            transition::enter(cluster, changes, migration, MigrationState::Copying);
        }
        (MigrationStage::Sending, MigrationState::Copying) if migration.figures != stored_figures => {
            cluster.put_migration(changes, migration);
        }
        (MigrationStage::Sent, MigrationState::Prepared | MigrationState::Copying) => {
            transition::switch(cluster, changes, migration);
        }
        // An operator has confirmed that nothing runs there, and the target may have started the VM anew.
        (MigrationStage::Stayed { .. }, MigrationState::Switched) if migration.is_source_outdated => {}
        (MigrationStage::Stayed { reason }, _) => transition::confirm_stay(cluster, changes, migration, reason),
        (
            MigrationStage::Sending
            | MigrationStage::Sent
            | MigrationStage::Ready
            | MigrationStage::Refused { .. }
            | MigrationStage::Arrived
            | MigrationStage::Lost { .. },
            _,
        ) => {}
    }
}

fn apply_target_report(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    mut migration: Migration,
    report: &MigrationReport,
) {
    match (&report.stage, migration.state) {
        (MigrationStage::Ready, MigrationState::Booked) => {
            transition::enter(cluster, changes, migration, MigrationState::Prepared);
        }
        (MigrationStage::Arrived, MigrationState::Switched) => {
            migration.figures.downtime = report.figures.downtime;
            transition::complete(cluster, changes, migration, "");
        }
        (MigrationStage::Lost { reason }, MigrationState::Switched) => {
            transition::complete(cluster, changes, migration, reason);
        }
        (MigrationStage::Refused { reason }, MigrationState::Switched) if migration.is_source_outdated => {
            transition::complete_without_guest(cluster, changes, migration, reason);
        }
        (MigrationStage::Refused { reason }, MigrationState::Switched) => {
            transition::undo_switch(cluster, changes, migration, reason);
        }
        // A target continues no guest before the switch, so a lost domain is as good as its promise.
        (MigrationStage::Refused { reason } | MigrationStage::Lost { reason }, _) => {
            abort_for_vm(cluster, changes, migration.vm, reason);
        }
        (
            MigrationStage::Ready
            | MigrationStage::Arrived
            | MigrationStage::Sending
            | MigrationStage::Sent
            | MigrationStage::Stayed { .. },
            _,
        ) => {}
    }
}
