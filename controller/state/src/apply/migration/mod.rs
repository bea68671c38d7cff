//! Commands about migrations, and what other commands mean for one (decision 19).
//!
//! A migration under way freezes its VM: the target builds its domain from the spec and the disks as they were booked.
//! So other changes are rejected, except those that end the run, which abort the migration unless it has switched.
//!
//! The reasons that are stored in a migration are part of the digest, so they cannot be reworded after a release.

mod book;
mod report;
mod settings;
mod transition;

use berth_model::host::Host;
use berth_model::mobility::{Migration, MigrationCause, MigrationFigures, MigrationMethod, MigrationState};
use berth_model::vm::Vm;
use berth_model::{HostUid, Meta, Name, Uid, VmUid};

pub(super) use report::{apply_reports, is_switched};
pub(super) use settings::{next_cluster_mobility, set_vm_mobility};

use super::vm::find_undeleted_vm;
use crate::claims;
use crate::mobility::{MigrationCommand, involves};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &MigrationCommand,
) -> Result<Outcome, Rejection> {
    match command {
        MigrationCommand::Request { uid, vm, to, method, cause, priority } => {
            let new = NewMigration { uid: *uid, vm: *vm, to: *to, method: *method, cause: *cause, priority: *priority };
            request(cluster, changes, new)
        }
        MigrationCommand::Book { migration, host, resources, file_ids_from } => {
            book::book(cluster, changes, *migration, (*host, resources), *file_ids_from)
        }
        MigrationCommand::NoteWaiting { migration, message } => note_waiting(cluster, changes, *migration, message),
        MigrationCommand::Abort { migration, reason } => abort(cluster, changes, *migration, reason),
        MigrationCommand::Forget { migrations } => {
            for uid in migrations {
                if cluster.mobility.migrations.get(uid).is_some_and(|ended| cluster.is_migration_cleaned_up(ended)) {
                    cluster.remove_migration(changes, *uid);
                }
            }
            Ok(Outcome::Done)
        }
        MigrationCommand::PutPolicy { policy, projects, vms, settings, expect } => {
            settings::put_policy(cluster, changes, policy, (projects, vms), *settings, *expect)
        }
        MigrationCommand::DeletePolicy { name, expect } => settings::delete_policy(cluster, changes, name, *expect),
        MigrationCommand::SetClusterMobility { spec, expect } => {
            settings::set_cluster_mobility(cluster, changes, *spec, *expect)
        }
    }
}

/// The fields of [`MigrationCommand::Request`].
#[derive(Clone, Copy)]
pub(super) struct NewMigration {
    pub(super) uid: Uid,
    pub(super) vm: VmUid,
    pub(super) to: Option<HostUid>,
    pub(super) method: MigrationMethod,
    pub(super) cause: MigrationCause,
    pub(super) priority: Option<i32>,
}

/// Queues a migration. Only what waiting cannot mend is a reason to reject it.
pub(super) fn request(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    new: NewMigration,
) -> Result<Outcome, Rejection> {
    let NewMigration { uid, vm, to, method, cause, priority } = new;
    let vm = find_undeleted_vm(cluster, vm, Precondition::default())?;
    if cluster.mobility.migrations.contains_key(&uid) {
        return Err(Rejection::NameTaken { kind: "migration".into(), name: uid.to_string() });
    }
    claims::check(cluster.claims_on_vm(vm.uid()), cluster.operation_of_request(cause))?;
    if let Some(obstacle) = cluster.migration_obstacle(&vm) {
        return Err(refused(&vm, obstacle));
    }
    let source = vm.assignment.clone().expect("a VM without an obstacle is placed");
    if let Some(to) = to {
        let host =
            cluster.hosts.get(&to).ok_or_else(|| Rejection::NotFound { kind: "host".into(), name: to.to_string() })?;
        if to == source.host {
            return Err(refused(&vm, format!("it already runs on host {}", host.meta.name)));
        }
    }
    // The table has let it take over.
    abort_for_vm(cluster, changes, vm.uid(), "another migration was requested");
    let at = cluster.last_entry_time;
    let name = uid.as_str().parse().unwrap_or_else(|_| vm.meta.name.clone());
    let migration = Migration {
        meta: Meta::new(vm.meta.project.clone(), name, uid, at),
        vm: vm.uid(),
        vm_name: vm.meta.name.clone(),
        cause,
        priority: priority.unwrap_or_else(|| cause.default_priority()),
        method,
        requested_host: to,
        source: source.host,
        source_epoch: source.epoch,
        source_resources: source.resources,
        target: None,
        settings: cluster.migration_settings(&vm),
        disks: Vec::new(),
        state: MigrationState::Queued,
        state_since: at,
        started_at: None,
        is_source_outdated: false,
        message: String::new(),
        figures: MigrationFigures::default(),
    };
    cluster.put_migration(changes, migration);
    Ok(Outcome::Migration(uid))
}

fn note_waiting(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    message: &str,
) -> Result<Outcome, Rejection> {
    let migration = find(cluster, uid)?;
    if migration.state != MigrationState::Queued {
        return Err(Rejection::PlanOutdated);
    }
    if migration.message != message {
        cluster.put_migration(changes, Migration { message: message.to_owned(), ..migration });
    }
    Ok(Outcome::Migration(uid))
}

/// Aborts a migration, unless it has switched: then only its hosts know which of them may continue the guest.
pub(super) fn abort(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    reason: &str,
) -> Result<Outcome, Rejection> {
    let migration = find(cluster, uid)?;
    match migration.state {
        MigrationState::Queued => {
            transition::keep_on_source(cluster, changes, migration, MigrationState::Aborted, reason);
        }
        MigrationState::Booked | MigrationState::Prepared | MigrationState::Copying => {
            transition::keep_on_source(cluster, changes, migration, MigrationState::Aborting, reason);
        }
        MigrationState::Aborting | MigrationState::Aborted => {}
        MigrationState::Switched | MigrationState::Done => {
            return Err(Rejection::MigrationSwitched { migration: uid, vm: migration.vm_name.to_string() });
        }
    }
    Ok(Outcome::Migration(uid))
}

/// Aborts the migration of a VM whose run ends. After the switch, the run ends on the target instead.
pub(super) fn abort_for_vm(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: VmUid, reason: &str) {
    if let Some(uid) = cluster.active_migration(vm).map(|migration| migration.meta.uid) {
        let _too_late = abort(cluster, changes, uid, reason);
    }
}

/// Ends the migration of a VM whose placement on the source ends, so that the source will confirm nothing. After the
/// switch, the migration goes on.
pub(super) fn end_for_vm(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: VmUid, reason: &str) {
    if let Some(migration) = active(cluster, vm).filter(|migration| migration.state != MigrationState::Switched) {
        transition::keep_on_source(cluster, changes, migration, MigrationState::Aborted, reason);
    }
}

/// Removes the files that a migration has kept on a dead host, in case they are the only good ones. The caller gives up
/// the VM's local disks, and ends the migration.
pub(super) fn delete_kept_files(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    vm: VmUid,
    states: &[MigrationState],
) {
    let is_keeping = |migration: &Migration| migration.is_source_outdated && states.contains(&migration.state);
    let Some(migration) = active(cluster, vm).filter(is_keeping) else { return };
    for disk in migration.disks {
        let file = if migration.state == MigrationState::Switched { disk.source } else { disk.target };
        super::storage::delete_file(cluster, changes, &migration.meta.project, file);
    }
}

/// Decides the migrations of a host that runs none of the included VMs any more. These are evicted afterwards.
pub(super) fn abandon_host(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    host: &Host,
    is_included: impl Fn(VmUid) -> bool,
) {
    let (dead, reason) = (host.uid(), format!("host {} was declared dead", host.meta.name));
    abort_requests_for(cluster, changes, dead, &reason);
    let affected =
        cluster.active_migrations().filter(|migration| involves(migration, dead) && is_included(migration.vm));
    for migration in affected.map(|migration| Migration::clone(migration)).collect::<Vec<_>>() {
        match (migration.source == dead, migration.state) {
            (true, MigrationState::Switched) => transition::give_up_source(cluster, changes, migration),
            (true, _) => end_for_vm(cluster, changes, migration.vm, &reason),
            (false, MigrationState::Switched) => transition::give_up_target(cluster, changes, migration, &reason),
            (false, _) => abort_for_vm(cluster, changes, migration.vm, &reason),
        }
    }
}

/// Aborts the queued migrations that may go only to this host.
pub(super) fn abort_requests_for(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid, reason: &str) {
    let waiting = cluster
        .active_migrations()
        .filter(|migration| migration.state == MigrationState::Queued && migration.requested_host == Some(host));
    for vm in waiting.map(|migration| migration.vm).collect::<Vec<_>>() {
        abort_for_vm(cluster, changes, vm, reason);
    }
}

/// Removes the migrations of a project without VMs, so that a later project with its name does not see them.
pub(super) fn forget_project(cluster: &mut Cluster, changes: &mut Vec<Change>, project: &Name) {
    let ended = cluster.mobility.migrations.values().filter(|migration| migration.meta.project == *project);
    for uid in ended.map(|migration| migration.meta.uid).collect::<Vec<_>>() {
        cluster.remove_migration(changes, uid);
    }
}

fn find(cluster: &Cluster, uid: Uid) -> Result<Migration, Rejection> {
    let found = cluster.mobility.migrations.get(&uid).map(|migration| Migration::clone(migration));
    found.ok_or_else(|| Rejection::NotFound { kind: "migration".into(), name: uid.to_string() })
}

fn active(cluster: &Cluster, vm: VmUid) -> Option<Migration> {
    cluster.active_migration(vm).map(|migration| Migration::clone(migration))
}

fn refused(vm: &Vm, reason: String) -> Rejection {
    Rejection::MigrationRefused { name: vm.meta.name.to_string(), reason }
}
