//! Commands about backup pools, their schedules, and the list of their backups.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::project::Quota;
use berth_model::storage::{BackupSchedule, CopySettings, Job, JobAction, Pool, PoolAccess, PoolCopy, Snapshot};
use berth_model::volume::Volume;
use berth_model::{Bytes, Meta, Name, Uid, VmUid, VolumeUid};

use super::replace::{self, Scope};
use super::{check_revision, copy, derive_uid, job, not_found, pool, recreate, refused, snapshot};
use crate::claims::Operation;
use crate::restore::{are_disks_withheld, is_withheld_state};
use crate::storage::{BackupCommand, BackupRef, PackedSnapshot, RestoredParts, SnapshotSource};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

/// The leader compares each with every VM.
const MAX_SCHEDULES: usize = 32;

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &BackupCommand,
) -> Result<Outcome, Rejection> {
    match command {
        BackupCommand::SetUpPool { pool, access, key } => {
            let mut pool = find_pool(cluster, pool)?;
            if pool.is_initialised {
                return Err(refused(format!("the access and the key of pool {} cannot change", pool.meta.name)));
            }
            (pool.backups.access, pool.backups.key) = (*access, key.clone());
            pool.backups.is_being_read = *access != PoolAccess::Own;
            Ok(put_pool(cluster, changes, pool))
        }
        BackupCommand::TakeOverPool { pool, uid, expect } => take_over(cluster, changes, pool, *uid, *expect),
        BackupCommand::SetSchedules { pool, put, remove } => set_schedules(cluster, changes, pool, put, remove),
        BackupCommand::SetCopy { pool, settings } => set_copy(cluster, changes, pool, settings.as_ref()),
        BackupCommand::NoteCopy { pool, began_at, failure } => {
            let mut pool = pool_with_uid(cluster, *pool)?;
            if let Some(copy) = &mut pool.backups.copy {
                copy.failure.clone_from(failure);
                copy.complete_at = failure.is_empty().then_some(*began_at).or(copy.complete_at);
            }
            Ok(put_pool(cluster, changes, pool))
        }
        BackupCommand::Exclude { volume, is_excluded, expect } => {
            exclude(cluster, changes, *volume, *is_excluded, *expect)
        }
        BackupCommand::DetachPool { pool, expect } => {
            find_pool(cluster, pool)?;
            for backup in cluster.backups_in(pool).map(PackedSnapshot::to_ref).collect::<Vec<_>>() {
                forget(cluster, changes, &backup)?;
            }
            // They never end if another cluster has taken the location over.
            let is_removal = |job: &Job| matches!(&job.action, JobAction::Delete { file } if file.pool == *pool);
            for uid in cluster.running_jobs().filter(|job| is_removal(job)).map(|job| job.meta.uid).collect::<Vec<_>>()
            {
                cluster.set_job(changes, uid, None);
            }
            pool::delete(cluster, changes, pool, *expect)
        }
        BackupCommand::Create { backup, source, pool, freeze, facts } => {
            let is_backup = !find_pool_of_schedules(cluster, pool)?.schedules_snapshots();
            if let SnapshotSource::Vm(vm) = source
                && facts.schedule.is_some()
                && cluster.has_claims()
                && let Some(claim) = cluster.claim_against(*vm, Operation::ScheduledBackup)
            {
                return Err(refused(claim.reason()));
            }
            let request = snapshot::Request {
                source: *source,
                pool: is_backup.then_some(pool),
                freeze: *freeze,
                with_memory: false,
                facts: facts.clone(),
            };
            snapshot::create(cluster, changes, backup, request)
        }
        BackupCommand::Verify { job, backup } => verify(cluster, changes, *job, backup),
        BackupCommand::RestoreDisks { job, backup, volume, host } => {
            find(cluster, backup)?;
            let parts = volume.map_or(RestoredParts::Disks, |volume| RestoredParts::Only(vec![volume]));
            let scope = Scope { parts: &parts, replaces_lost: true, host: *host };
            replace::restore(cluster, changes, *job, (&backup.project, &backup.name), backup.expect, scope)
        }
        BackupCommand::Recreate(recreation) => {
            let outcome = recreate::start(cluster, changes, recreation)?;
            if let Some((vm, _)) = &recreation.vm {
                note_whether_vm_is_deleted(cluster, changes, VmUid(vm.object.uid), false);
            }
            Ok(outcome)
        }
        // Invariant: Retention keeps a good backup.
        BackupCommand::Expire { backup, successor } => {
            find(cluster, backup)?;
            if backup.uid == successor.uid || !find(cluster, successor)?.is_good() {
                return Err(refused(format!("backup {} stays, because no newer one is good", backup.name)));
            }
            snapshot::delete(cluster, changes, &backup.project, &backup.name, Precondition::default())
        }
        BackupCommand::ExpireAfterVm { backup } => {
            find(cluster, backup)?;
            if !cluster.has_outlived_its_vm(&cluster.storage.snapshots[&(backup.project.clone(), backup.name.clone())])
            {
                return Err(refused(format!(
                    "backup {} stays, because its VM is back or its schedule has changed",
                    backup.name
                )));
            }
            snapshot::delete(cluster, changes, &backup.project, &backup.name, Precondition::default())
        }
        BackupCommand::Import { pool, backup, replaces } => {
            for bare in replaces {
                forget(cluster, changes, bare)?;
            }
            import(cluster, changes, *pool, Snapshot::clone(backup))
        }
        BackupCommand::Forget { backup } => forget(cluster, changes, backup),
        BackupCommand::NotePoolRead { pool } => {
            let mut pool = pool_with_uid(cluster, *pool)?;
            pool.backups.is_being_read = false;
            Ok(put_pool(cluster, changes, pool))
        }
        BackupCommand::NoteStateSaved { pool, schedule, at } => {
            let mut pool = pool_with_uid(cluster, *pool)?;
            if pool.backups.schedules.contains_key(schedule) {
                pool.backups.state_saved_at.insert(schedule.clone(), *at);
            }
            Ok(put_pool(cluster, changes, pool))
        }
    }
}

/// Only a request to delete a VM begins the expiry of its backups, and an attempt to restore it ends that.
pub(in crate::apply) fn note_whether_vm_is_deleted(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    vm: VmUid,
    is_deleted: bool,
) {
    let at = (is_deleted && cluster.checks_time()).then(|| cluster.last_entry_time.max(cluster.time.confirmed_at));
    let scheduled =
        cluster.snapshots_of_vm(vm).filter(|backup| backup.schedule().is_some() && backup.vm_deleted_at() != at);
    for mut backup in scheduled.map(PackedSnapshot::unpack).collect::<Vec<_>>() {
        backup.facts.vm_deleted_at = at;
        cluster.set_snapshot(changes, (backup.meta.project.clone(), backup.meta.name.clone()), Some(backup));
    }
}

/// Finds a backup, or a snapshot of a schedule, that is completely written.
pub(super) fn find(cluster: &Cluster, backup: &BackupRef) -> Result<Arc<Snapshot>, Rejection> {
    let found = snapshot::find_ready(cluster, &backup.project, &backup.name, backup.expect)?;
    if found.meta.uid == backup.uid && (found.is_backup() || found.facts.schedule.is_some()) {
        Ok(found)
    } else {
        Err(not_found("backup", &backup.name))
    }
}

pub(super) fn check_writable(cluster: &Cluster, pool: Option<&Name>) -> Result<(), Rejection> {
    let Some(pool) = pool.and_then(|name| cluster.pool(name)) else { return Ok(()) };
    match pool.copy_source() {
        Some(source) => {
            Err(refused(format!("pool {} is a copy, and gets only the backups of pool {source}", pool.meta.name)))
        }
        None if pool.is_read_only() => Err(refused(format!("pool {} is read-only", pool.meta.name))),
        None => Ok(()),
    }
}

/// A secret may be the only copy of the key that opens a pool. A wrong key can be corrected until a host has accepted it.
pub(in crate::apply) fn check_is_no_key(cluster: &Cluster, project: &Name, name: &Name) -> Result<(), Rejection> {
    let has_it =
        |pool: &Pool| pool.backups.key.as_ref().is_some_and(|key| key.project == *project && key.name == *name);
    match cluster.pools().find(|pool| pool.is_initialised && has_it(pool)) {
        Some(pool) => Err(refused(format!("secret {name} is the key of pool {}, and must stay", pool.meta.name))),
        None => Ok(()),
    }
}

fn find_pool(cluster: &Cluster, name: &Name) -> Result<Pool, Rejection> {
    let pool = pool::find(cluster, name)?;
    if pool.spec.kind.is_for_backups() {
        Ok(pool.clone())
    } else {
        Err(refused(format!("pool {name} stores no backups")))
    }
}

fn find_pool_of_schedules(cluster: &Cluster, name: &Name) -> Result<Pool, Rejection> {
    let of_snapshots = cluster.pool(name).filter(|pool| pool.schedules_snapshots() && cluster.has_layers());
    of_snapshots.cloned().map_or_else(|| find_pool(cluster, name), Ok)
}

fn pool_with_uid(cluster: &Cluster, uid: Uid) -> Result<Pool, Rejection> {
    cluster.pools().find(|pool| pool.meta.uid == uid).cloned().ok_or_else(|| not_found("pool", uid))
}

fn put_pool(cluster: &mut Cluster, changes: &mut Vec<Change>, pool: Pool) -> Outcome {
    if cluster.pool(&pool.meta.name) != Some(&pool) {
        cluster.set_pool(changes, &pool.meta.name.clone(), Some(pool));
    }
    Outcome::Done
}

fn take_over(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    uid: Uid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut pool = pool::find(cluster, name)?.clone();
    check_revision("pool", name, pool.meta.revision, expect)?;
    if !pool.spec.kind.is_for_backups() {
        return take_over_disks(cluster, changes, pool);
    }
    pool.meta.annotations.remove(Meta::RESTORED_ANNOTATION);
    pool.meta.uid = uid;
    (pool.is_initialised, pool.backups.access, pool.backups.is_being_read) =
        (false, PoolAccess::TakeOver, pool.backups.copy.is_none());
    // The newest state in the pool may be that of the other cluster, so the schedules save this one at once.
    pool.backups.state_saved_at.clear();
    // To those who watch, an object never changes its UID.
    cluster.set_pool(changes, name, None);
    Ok(put_pool(cluster, changes, pool))
}

/// The pool keeps its UID, which its disks name. Its hosts have not checked it yet.
fn take_over_disks(cluster: &mut Cluster, changes: &mut Vec<Change>, mut pool: Pool) -> Result<Outcome, Rejection> {
    if !are_disks_withheld(cluster, &pool) {
        return Err(refused(format!("pool {} stores no backups, and is not withheld", pool.meta.name)));
    }
    for (&host, states) in &cluster.storage.pools_on_hosts.clone() {
        if cluster.pool_on_host(&pool, host).is_some_and(is_withheld_state) {
            cluster.set_pools_on_host(host, states.iter().filter(|(uid, _)| *uid != pool.meta.uid).cloned().collect());
        }
    }
    pool.meta.annotations.remove(Meta::RESTORED_ANNOTATION);
    Ok(put_pool(cluster, changes, pool))
}

/// Only a new pool becomes a copy, because a copy deletes what its source lacks.
fn set_copy(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    settings: Option<&CopySettings>,
) -> Result<Outcome, Rejection> {
    let mut pool = find_pool(cluster, name)?;
    pool.backups.is_being_read = settings.is_none();
    pool.backups.copy = match (pool.backups.copy.take(), settings.cloned()) {
        (Some(_), None) => None,
        (None, None) => return Err(refused(format!("pool {name} is no copy"))),
        (Some(copy), Some(settings)) if copy.settings.source == settings.source => Some(PoolCopy { settings, ..copy }),
        (None, Some(settings))
            if !pool.is_initialised
                && pool.backups.schedules.is_empty()
                && cluster.backups_in(name).next().is_none() =>
        {
            check_writable(cluster, Some(name))?;
            let source = find_pool(cluster, &settings.source)?;
            if source.meta.name == *name || source.backups.copy.is_some() {
                return Err(refused(format!(
                    "pool {} is a copy itself; name the pool that gets the backups",
                    settings.source
                )));
            }
            if source.backups.key != pool.backups.key {
                return Err(refused(format!(
                    "a copy is encrypted exactly as pool {} is; give it no key",
                    settings.source
                )));
            }
            Some(PoolCopy { settings, complete_at: None, failure: String::new() })
        }
        (_, Some(_)) => return Err(refused(format!("pool {name} cannot get another source; create a new pool"))),
    };
    Ok(put_pool(cluster, changes, pool))
}

fn exclude(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VolumeUid,
    is_excluded: bool,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut volume = super::find_volume(cluster, uid, expect)?;
    if is_excluded == volume.is_excluded_from_backups() {
        return Ok(Outcome::Volume(uid));
    }
    if !is_excluded {
        volume.meta.labels.remove(Volume::EXCLUSION_LABEL);
    } else if volume.is_boot_disk() {
        return Err(refused("every backup of a VM has its boot disk; for less, back up single volumes"));
    } else {
        volume.meta.labels.insert(Volume::EXCLUSION_LABEL.into(), "true".into());
    }
    cluster.put_volume(changes, volume);
    Ok(Outcome::Volume(uid))
}

fn set_schedules(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    put: &BTreeMap<Name, BackupSchedule>,
    remove: &[Name],
) -> Result<Outcome, Rejection> {
    check_writable(cluster, Some(name))?;
    let mut pool = find_pool_of_schedules(cluster, name)?;
    let before = pool.backups.schedules.clone();
    for schedule in remove {
        pool.backups.schedules.remove(schedule).ok_or_else(|| not_found("backup schedule", schedule))?;
        pool.backups.state_saved_at.remove(schedule);
    }
    pool.backups.schedules.extend(put.clone());
    if pool.backups.schedules.len() > MAX_SCHEDULES {
        return Err(refused(format!("a pool can have at most {MAX_SCHEDULES} schedules")));
    }
    if pool.backups.schedules != before {
        pool.meta.generation = pool.meta.generation.next();
    }
    Ok(put_pool(cluster, changes, pool))
}

fn verify(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: Uid,
    backup: &BackupRef,
) -> Result<Outcome, Rejection> {
    let found = find(cluster, backup)?;
    let needs = found.disks.iter().map(|disk| (&disk.file.pool, Bytes(0))).collect();
    let job = Job {
        host: Some(copy::choose_upgraded_host(
            cluster,
            &needs,
            |found| found.machines.has_hardware_support(),
            "verify backups in this pool",
        )?),
        snapshot: Some(backup.name.clone()),
        ..job::new(cluster, uid, &backup.project, JobAction::Verify, format!("verify backup {}", backup.name))
    };
    job::start(cluster, changes, job)
}

fn forget(cluster: &mut Cluster, changes: &mut Vec<Change>, backup: &BackupRef) -> Result<Outcome, Rejection> {
    find(cluster, backup)?;
    snapshot::check_unused(cluster, &backup.project, &backup.name)?;
    cluster.set_snapshot(changes, (backup.project.clone(), backup.name.clone()), None);
    Ok(Outcome::Done)
}

/// Creates the project of the backup if it is missing. A backup whose name is taken gets a suffix.
fn import(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    pool: Uid,
    mut backup: Snapshot,
) -> Result<Outcome, Rejection> {
    let (pool_name, project) = (pool_with_uid(cluster, pool)?.meta.name, backup.meta.project.clone());
    for disk in &mut backup.disks {
        disk.file.pool = pool_name.clone();
    }
    let other_uid = derive_uid(backup.meta.uid, pool.as_str(), 0);
    let other_name = format!("{:.56}-{}", backup.meta.name.as_str(), &other_uid.as_str()[..6]);
    let other_name: Name = other_name.parse().map_err(|_| refused(format!("{other_name} is no valid name")))?;
    let [first, second] = [&backup.meta.name, &other_name].map(|name| cluster.snapshot(&project, name));
    let first_file = |backup: &Snapshot| backup.disks.first().map(|disk| disk.file.clone());
    if first.iter().chain(&second).any(|known| first_file(known) == first_file(&backup)) {
        return Ok(Outcome::Done);
    }
    match (first, second) {
        (None, _) => {}
        (Some(_), None) => (backup.meta.name, backup.meta.uid) = (other_name, other_uid),
        (Some(_), Some(_)) => return Err(Rejection::NameTaken { kind: "backup".into(), name: other_name.to_string() }),
    }
    if !cluster.projects.contains_key(&project) {
        let (at, uid) = (cluster.last_entry_time, derive_uid(other_uid, "project", 0));
        crate::apply::project::create(cluster, changes, at, uid, &project, &BTreeMap::new(), &Quota::default())?;
    }
    cluster.set_snapshot(changes, (project, backup.meta.name.clone()), Some(backup));
    Ok(Outcome::Done)
}
