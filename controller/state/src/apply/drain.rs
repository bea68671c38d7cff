//! Commands about drains.
//!
//! A VM is disturbed by the same command that notes this in its drain, after the budgets and the deadline were checked. So
//! drains that run at once cannot use the same room in a budget.

use berth_model::mobility::{
    DisruptionBudget, Drain, DrainState, DrainedVm, Evacuation, MigrationCause, MigrationMethod, MigrationState,
};
use berth_model::vm::RunStrategy;
use berth_model::{HostUid, Meta, Millis, Name, Uid, VmUid};

use super::migration::NewMigration;
use super::vm::find_undeleted_vm;
use super::{budget, host_admin, migration, power, storage};
use crate::drains::{DEFAULT_DEADLINE, DrainCommand, DrainReview, entry_position, new_entry, next_evacuations};
use crate::storage::StorageCommand;
use crate::{Change, Cluster, HostPatch, Outcome, Precondition, Rejection};

const ANY_REVISION: Precondition = Precondition { revision: None };

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &DrainCommand,
) -> Result<Outcome, Rejection> {
    match command {
        DrainCommand::Start { host, uid, deadline, expect } => start(cluster, changes, *host, *uid, *deadline, *expect),
        DrainCommand::Cancel { host, expect } => {
            let name = host_admin::find_host(cluster, *host, *expect)?.meta.name;
            if cluster.drain_of(*host).is_none() {
                return Err(Rejection::NotFound { kind: "drain of host".into(), name: name.to_string() });
            }
            cancel(cluster, changes, *host);
            Ok(Outcome::Host(*host))
        }
        DrainCommand::EvictVm { vm } => evict_vm(cluster, changes, *vm),
        DrainCommand::CreateBudget { uid, project, name, vms, limit } => {
            let meta = Meta::new(project.clone(), name.clone(), *uid, cluster.last_entry_time);
            budget::create(cluster, changes, DisruptionBudget { meta, vms: vms.clone(), limit: *limit })
        }
        DrainCommand::UpdateBudget { project, name, vms, limit, expect } => {
            budget::update(cluster, changes, (project.clone(), name.clone()), (vms, *limit), *expect)
        }
        DrainCommand::DeleteBudget { project, name, expect } => {
            budget::delete(cluster, changes, (project.clone(), name.clone()), *expect)
        }
        DrainCommand::Review { host, waits } => {
            let mut drain = copy_of_drain(cluster, *host).ok_or(Rejection::PlanOutdated)?;
            for (vm, reason) in waits {
                if let Some(position) = entry_position(&drain, *vm) {
                    drain.remaining[position].waits_for.clone_from(reason);
                }
            }
            review_and_store(cluster, changes, &drain);
            Ok(Outcome::Done)
        }
        DrainCommand::Evacuate { host, vm, evacuation, migration } => {
            evacuate(cluster, changes, *host, *vm, *evacuation, *migration)
        }
        DrainCommand::MoveStopped { host, vm, job, target } => move_stopped(cluster, changes, *host, *vm, *job, target),
    }
}

fn copy_of_drain(cluster: &Cluster, host: HostUid) -> Option<Drain> {
    cluster.drain_of(host).map(|drain| Drain::clone(drain))
}

fn start(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    host: HostUid,
    uid: Uid,
    deadline: Millis,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let cordon = HostPatch { cordoned: Some(true), ..HostPatch::default() };
    let outcome = host_admin::update(cluster, changes, host, &cordon, expect)?;
    if !cluster.drain_of(host).is_some_and(|drain| is_running(cluster, drain) && !drain.is_partial) {
        let drain = new_drain(cluster, host, uid, deadline)?;
        review_and_store(cluster, changes, &drain);
    }
    Ok(outcome)
}

fn evict_vm(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: VmUid) -> Result<Outcome, Rejection> {
    let vm = find_undeleted_vm(cluster, uid, ANY_REVISION)?;
    let host = vm.assignment.as_ref().map(|assignment| assignment.host);
    let Some(host) = host.filter(|host| cluster.needs_host(&vm, *host)) else { return Ok(Outcome::Vm(uid)) };
    let mut drain = match copy_of_drain(cluster, host).filter(|drain| is_running(cluster, drain)) {
        Some(running) => running,
        None => {
            let drain_uid = storage::derive_uid(uid.0, &format!("drain at {}", cluster.revision), 0);
            Drain { is_partial: true, ..new_drain(cluster, host, drain_uid, DEFAULT_DEADLINE)? }
        }
    };
    if let Err(position) = drain.remaining.binary_search_by_key(&uid, |entry| entry.vm) {
        drain.remaining.insert(position, new_entry(uid));
        if drain.is_partial {
            drain.deadline = cluster.last_entry_time.plus(DEFAULT_DEADLINE);
        }
    }
    review_and_store(cluster, changes, &drain);
    Ok(Outcome::Vm(uid))
}

fn is_running(cluster: &Cluster, drain: &Drain) -> bool {
    drain.state == DrainState::Running && cluster.last_entry_time < drain.deadline
}

/// A drain of a whole host. It takes over the evacuations that the last one has under way.
fn new_drain(cluster: &Cluster, host: HostUid, uid: Uid, deadline: Millis) -> Result<Drain, Rejection> {
    let (name, now) = (host_admin::find_host(cluster, host, ANY_REVISION)?.meta.name, cluster.last_entry_time);
    let entries = cluster.drain_of(host).into_iter().flat_map(|last| &last.remaining);
    Ok(Drain {
        meta: Meta::new(Name::default_project(), name, uid, now),
        host,
        is_partial: false,
        deadline: now.plus(deadline),
        state: DrainState::Running,
        state_since: now,
        remaining: entries.filter(|entry| entry.evacuation.is_some()).cloned().collect(),
        evacuated: 0,
        waits_for: String::new(),
    })
}

/// Cancels the drain of a host, if it has one. Of an expired drain, this ends the moves that are still under way.
pub(super) fn cancel(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    let Some(mut drain) = copy_of_drain(cluster, host) else { return };
    if drain.state == DrainState::Running {
        (drain.state, drain.state_since) = (DrainState::Cancelled, cluster.last_entry_time);
    }
    for entry in &drain.remaining {
        abort_migration(cluster, changes, entry, MigrationState::Copying, "its drain was cancelled");
        if let Some(job) = entry.job {
            // This is refused only for a job that has ended and is forgotten.
            drop(storage::execute(cluster, changes, &StorageCommand::CancelJob { job }));
        }
    }
    review_and_store(cluster, changes, &drain);
}

/// Aborts the drain's migration of a VM, unless that is beyond the state `latest`.
fn abort_migration(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    entry: &DrainedVm,
    latest: MigrationState,
    reason: &str,
) {
    if let Some(migration) = cluster.drain_migration(entry).filter(|migration| migration.state <= latest) {
        let vm = migration.vm;
        migration::abort_for_vm(cluster, changes, vm, reason);
    }
}

fn review_and_store(cluster: &mut Cluster, changes: &mut Vec<Change>, drain: &Drain) {
    if cluster.last_entry_time >= drain.deadline {
        for entry in &drain.remaining {
            abort_migration(cluster, changes, entry, MigrationState::Queued, "the deadline of its drain has passed");
        }
    }
    let DrainReview { drain, vms_to_start } = cluster.review_drain(drain);
    for vm in vms_to_start {
        start_again(cluster, changes, vm);
    }
    cluster.set_drain(changes, drain.host, Some(drain));
}

fn start_again(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: VmUid) {
    if cluster.vms.get(&vm).is_some_and(|vm| vm.spec.run != RunStrategy::Halted) {
        // This is refused if its owner has deleted it meanwhile, or lets it run only once. It then stays down.
        drop(power::start(cluster, changes, vm, ANY_REVISION));
    }
}

/// The drain of a host that may still disturb VMs, and the position of this VM in it.
fn find_entry(cluster: &Cluster, host: HostUid, vm: VmUid) -> Result<(Drain, usize), Rejection> {
    let drain = copy_of_drain(cluster, host).filter(|drain| is_running(cluster, drain));
    let position = drain.as_ref().and_then(|drain| entry_position(drain, vm));
    drain.zip(position).ok_or(Rejection::PlanOutdated)
}

fn evacuate(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    host: HostUid,
    uid: VmUid,
    evacuation: Evacuation,
    migration: Uid,
) -> Result<Outcome, Rejection> {
    let (mut drain, position) = find_entry(cluster, host, uid)?;
    let has_waited = cluster.end_of_wait_for_owners(&drain).is_some_and(|end| cluster.last_entry_time >= end);
    let entry = &mut drain.remaining[position];
    let vm = find_undeleted_vm(cluster, uid, ANY_REVISION)?;
    // Its budgets have counted it since its owner was told.
    let is_overdue = has_waited && entry.evacuation == Some(Evacuation::TellOwner);
    let is_its_turn = (entry.evacuation.is_none() || is_overdue)
        && cluster.active_migration(uid).is_none()
        && cluster.needs_host(&vm, host)
        // Its owner has just stopped it, and it must not be started again.
        && vm.effective_run_strategy() != RunStrategy::Halted
        && next_evacuations(&vm, entry).contains(&evacuation)
 && (is_overdue || cluster.budget_objection(&vm).is_none());
    if !is_its_turn {
        return Err(Rejection::PlanOutdated);
    }
    let begun = match evacuation {
        Evacuation::LiveMigration | Evacuation::PausedCopy => {
            entry.attempts = entry.attempts.saturating_add(1);
            let is_live = evacuation == Evacuation::LiveMigration;
            let method = if is_live { MigrationMethod::Live } else { MigrationMethod::Paused };
            let cause = MigrationCause::Drain;
            let request = NewMigration { uid: migration, vm: uid, to: None, method, cause, priority: None };
            migration::request(cluster, changes, request).map(drop)
        }
        Evacuation::ColdMove => {
            entry.cold_moves = entry.cold_moves.saturating_add(1);
            entry.is_stopped_by_drain = true;
            power::stop_for_cold_move(cluster, changes, &vm);
            Ok(())
        }
        Evacuation::Stop => power::stop(cluster, changes, uid, false, ANY_REVISION).map(drop),
        Evacuation::TellOwner => Ok(()),
    };
    match begun {
        Ok(()) => (entry.evacuation, entry.waits_for) = (Some(evacuation), String::new()),
        // It counts as an attempt, so that the drain does not ask for ever.
        Err(refusal) => entry.last_failure = Some((cluster.last_entry_time, refusal.to_string())),
    }
    cluster.set_drain(changes, host, Some(drain));
    Ok(Outcome::Vm(uid))
}

fn move_stopped(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    host: HostUid,
    uid: VmUid,
    job: Uid,
    target: &Result<HostUid, String>,
) -> Result<Outcome, Rejection> {
    let (mut drain, position) = find_entry(cluster, host, uid)?;
    let entry = &mut drain.remaining[position];
    let vm = find_undeleted_vm(cluster, uid, ANY_REVISION)?;
    let is_ready = match entry.job.map(|job| cluster.storage.jobs.get(&job)) {
        None => entry.is_stopped_by_drain && power::is_confirmed_down(&vm),
        Some(last) => vm.assignment.is_none() && last.is_none_or(|last| !last.is_running()),
    };
    if entry.evacuation != Some(Evacuation::ColdMove) || !is_ready {
        return Err(Rejection::PlanOutdated);
    }
    if entry.job.is_some() {
        entry.cold_moves = entry.cold_moves.saturating_add(1);
    }
    let begun = target.clone().and_then(|host| {
        let command = StorageCommand::MoveVm { job, vm: uid, host, expect: ANY_REVISION };
        storage::execute(cluster, changes, &command).map_err(|refusal| refusal.to_string())
    });
    match begun {
        Ok(_) => entry.job = Some(job),
        Err(reason) => {
            entry.last_failure = Some((cluster.last_entry_time, reason));
            if entry.job.is_none() {
                start_again(cluster, changes, uid);
                (entry.evacuation, entry.is_stopped_by_drain) = (None, false);
            }
        }
    }
    cluster.set_drain(changes, host, Some(drain));
    Ok(Outcome::Vm(uid))
}

/// Its owner has stopped a VM, so a drain that had stopped it before must not start it again.
pub(super) fn leave_stopped(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: VmUid) {
    let Some(mut drain) = cluster.drain_that_stopped(vm).map(|drain| Drain::clone(drain)) else { return };
    if let Some(position) = entry_position(&drain, vm) {
        drain.remaining[position].is_stopped_by_drain = false;
    }
    cluster.set_drain(changes, drain.host, Some(drain));
}

/// Removes the drain of a host that is removed.
pub(super) fn forget_host(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    let Some(drain) = copy_of_drain(cluster, host) else { return };
    for entry in drain.remaining.iter().filter(|entry| entry.is_stopped_by_drain) {
        start_again(cluster, changes, entry.vm);
    }
    cluster.set_drain(changes, host, None);
}
