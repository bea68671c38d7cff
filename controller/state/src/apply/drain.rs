//! Commands about drains.
//!
//! A VM is disturbed by the same command that notes this in its drain, after the budgets and the deadline were checked. So
//! drains that run at once cannot use the same room in a budget.

use std::sync::Arc;

use berth_model::host::{CordonOwner, Host, Liveness};
use berth_model::mobility::{
    DisruptionBudget, Drain, DrainState, DrainedVm, Evacuation, MigrationCause, MigrationMethod, MigrationState,
};
use berth_model::vm::{RunStrategy, Vm};
use berth_model::{ConditionStatus, HostUid, Meta, Millis, Name, Uid, VmUid};

use super::migration::NewMigration;
use super::vm::find_undeleted_vm;
use super::{budget, cordon, host_admin, migration, power, storage};
use crate::claims::{Claim, Operation, Owner};
use crate::drains::{
    DEFAULT_DEADLINE, DrainCommand, DrainReview, entry_position, new_entry, next_evacuations, permitted_evacuations,
};
use crate::storage::StorageCommand;
use crate::{Change, Cluster, HostPatch, Outcome, Precondition, Rejection};

const ANY_REVISION: Precondition = Precondition { revision: None };

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &DrainCommand,
) -> Result<Outcome, Rejection> {
    match command {
        DrainCommand::Start { host, uid, deadline, expect } => {
            start(CordonOwner::Operator, cluster, changes, *host, *uid, *deadline, *expect)
        }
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

pub(super) fn start(
    owner: CordonOwner,
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    host: HostUid,
    uid: Uid,
    deadline: Millis,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let cordon = HostPatch { cordoned: Some(true), ..HostPatch::default() };
    // The drain of a rollout would end with a pause of that.
    let is_of_rollout = |host: &Arc<Host>| host.spec.cordoned_by.iter().eq([&CordonOwner::Rollout]);
    let replaces = owner == CordonOwner::Operator && cluster.hosts.get(&host).is_some_and(is_of_rollout);
    let outcome = host_admin::update_as(owner, cluster, changes, host, &cordon, expect)?;
    if replaces || !cluster.drain_of(host).is_some_and(|drain| is_running(cluster, drain) && !drain.is_partial) {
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
    if drain.is_partial && entry_position(&drain, uid).is_none() {
        drain.deadline = cluster.last_entry_time.plus(DEFAULT_DEADLINE);
    }
    add_entry(&mut drain, uid);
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
        given_up: Vec::new(),
        has_let_go: false,
    })
}

/// Cancels the drain of a host, if it has one. Of an expired drain, this ends the moves that are still under way.
pub(super) fn cancel(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    let Some(mut drain) = copy_of_drain(cluster, host) else { return };
    if drain.state == DrainState::Running {
        (drain.state, drain.state_since) = (DrainState::Cancelled, cluster.last_entry_time);
    }
    let is_uncordoned = cluster.hosts.get(&host).is_some_and(|host| !host.spec.cordoned);
    drain.has_let_go |= cluster.has_claims() && drain.state == DrainState::Done && is_uncordoned;
    for entry in &drain.remaining {
        abort_migration(cluster, changes, entry, MigrationState::Copying, "its drain was cancelled");
        if let Some(job) = entry.job {
            // This is refused only for a job that has ended and is forgotten.
            drop(storage::execute(cluster, changes, &StorageCommand::CancelJob { job }));
        }
    }
    review_and_store(cluster, changes, &drain);
}

/// A drain that was done earlier says nothing about the host any more.
pub(super) fn let_go(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    if let Some(drain) =
        copy_of_drain(cluster, host).filter(|drain| cluster.has_claims() && drain.state == DrainState::Done)
    {
        cluster.set_drain(changes, host, Some(Drain { has_let_go: true, ..drain }));
    }
}

/// Before cluster version 4, nothing noted that a drained host had taken VMs again.
pub(super) fn let_go_of_used_hosts(cluster: &mut Cluster, changes: &mut Vec<Change>) {
    for host in cluster.drains.keys().copied().collect::<Vec<_>>() {
        if cluster.is_drained(host) && cluster.vms_that_need(host).next().is_some() {
            let_go(cluster, changes, host);
        }
    }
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
    store(cluster, changes, drain);
}

/// A drain that is done keeps only the VMs that it moves for their start. If one has to run there, the host is not drained.
fn store(cluster: &mut Cluster, changes: &mut Vec<Change>, mut drain: Drain) {
    if cluster.has_claims() && drain.state == DrainState::Done {
        let runs_there = |entry: &DrainedVm| {
            let vm = cluster.vms.get(&entry.vm);
            vm.is_some_and(|vm| cluster.needs_host(vm, drain.host) && !power::stays_down(vm))
        };
        if cluster.moves_starting_vms(&drain) && drain.remaining.iter().any(runs_there) {
            (drain.state, drain.state_since) = (DrainState::Cancelled, cluster.last_entry_time);
        } else {
            drain.remaining.retain(|entry| entry.evacuation.is_some());
        }
    }
    cluster.set_drain(changes, drain.host, Some(drain));
}

fn start_again(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: VmUid) {
    if cluster.vms.get(&vm).is_some_and(|vm| vm.spec.run != RunStrategy::Halted) {
        // This is refused if its owner has deleted it meanwhile, or lets it run only once. It then stays down.
        drop(power::start_where_it_is(cluster, changes, vm));
    }
}

/// The drain of a host that may still disturb VMs, and the position of this VM in it.
fn find_entry(cluster: &Cluster, host: HostUid, vm: VmUid) -> Result<(Drain, usize), Rejection> {
    let drain =
        copy_of_drain(cluster, host).filter(|drain| is_running(cluster, drain) || cluster.moves_starting_vms(drain));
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
    let is_migration_in_way =
        |claim: Claim<'_>| matches!(claim.owner, Owner::Migration(_)) && claim.holds_up(Operation::Drain);
    let is_its_turn = (entry.evacuation.is_none() || is_overdue)
        && !cluster.claims_on_vm(uid).any(is_migration_in_way)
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
    let vm = find_undeleted_vm(cluster, uid, ANY_REVISION)?;
    let was_stopped = drain.remaining[position].evacuation.is_none() && cluster.leaves_stopped(&drain, &vm);
    // An update or a job may have begun since the leader chose this. The refusal of the move would start the VM in place.
    let must_wait = cluster.has_claims() && cluster.claim_against(uid, Operation::Job).is_some();
    let entry = &mut drain.remaining[position];
    let is_ready = match entry.job.map(|job| cluster.storage.jobs.get(&job)) {
        None => entry.is_stopped_by_drain && power::is_confirmed_down(&vm) && !must_wait,
        Some(last) => vm.assignment.is_none() && last.is_none_or(|last| !last.is_running()),
    };
    if !was_stopped && (entry.evacuation != Some(Evacuation::ColdMove) || !is_ready) {
        return Err(Rejection::PlanOutdated);
    }
    if entry.job.is_some() || was_stopped {
        entry.cold_moves = entry.cold_moves.saturating_add(1);
    }
    let begun = target.clone().and_then(|host| {
        let command = StorageCommand::MoveVm { job, vm: uid, host, expect: ANY_REVISION };
        storage::execute(cluster, changes, &command).map_err(|refusal| refusal.to_string())
    });
    match begun {
        Ok(_) => (entry.evacuation, entry.job) = (Some(Evacuation::ColdMove), Some(job)),
        Err(reason) if was_stopped => drain.given_up.push((uid, reason)),
        Err(reason) => {
            if cluster.has_claims() {
                entry.waits_for = format!("it was started on its own host: {reason}");
            }
            entry.last_failure = Some((cluster.last_entry_time, reason));
            if entry.job.is_none() {
                start_again(cluster, changes, uid);
                (entry.evacuation, entry.is_stopped_by_drain) = (None, false);
            }
        }
    }
    store(cluster, changes, drain);
    Ok(Outcome::Vm(uid))
}

/// Whether a change would begin a run on a host that the VM must leave. A guest that runs is restarted where it is, unless
/// its owner does that in answer to the drain.
pub(super) fn must_move_first(cluster: &Cluster, before: &Vm, after: &Vm) -> bool {
    let is_answer = after.restart_count > before.restart_count && cluster.is_owner_told(before);
    let begins_run = (power::stays_down(before) || is_answer)
        && after.effective_run_strategy() != RunStrategy::Halted
        && !power::stays_down(after);
    let waits_for_drain = |claim: Claim<'_>| claim.operation == Operation::Drain && claim.holds_up(Operation::Start);
    cluster.has_claims()
        && begins_run
        // It would not start again.
        && after.spec.run != RunStrategy::Once
        && cluster.active_migration(after.uid()).is_none()
        && cluster.claims_on_vm(after.uid()).any(waits_for_drain)
}

/// Notes that the drain of its host has kept a VM from starting, and must move and start it.
pub(super) fn note_held_start(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid, vm: VmUid) {
    let Some(mut drain) = copy_of_drain(cluster, host) else { return };
    let position = add_entry(&mut drain, vm);
    let entry = &mut drain.remaining[position];
    (entry.evacuation, entry.is_stopped_by_drain) = (Some(Evacuation::ColdMove), true);
    cluster.set_drain(changes, host, Some(drain));
}

pub(super) fn note_start_in_place(cluster: &mut Cluster, changes: &mut Vec<Change>, host: HostUid) {
    if let Some(drain) = copy_of_drain(cluster, host).filter(|_| cluster.has_claims() && cluster.is_drained(host)) {
        let (state, state_since) = (DrainState::Cancelled, cluster.last_entry_time);
        review_and_store(cluster, changes, &Drain { state, state_since, ..drain });
    }
}

fn add_entry(drain: &mut Drain, vm: VmUid) -> usize {
    drain.remaining.binary_search_by_key(&vm, |entry| entry.vm).unwrap_or_else(|position| {
        drain.remaining.insert(position, new_entry(vm));
        position
    })
}

/// Migrates the VMs of a machine that says it is about to shut down, and lets it take VMs again when it is back.
///
/// Other VMs shut down with the machine and start again with it, so a reboot leaves none stopped.
pub(super) fn follow_shutdown(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: HostUid) {
    let Some(host) = cluster.hosts.get(&uid).filter(|_| cluster.has_claims()).cloned() else { return };
    let says = |kind| host.condition(kind).is_some_and(|condition| condition.status == ConditionStatus::True);
    let is_owner = host.spec.cordoned_by.contains(&CordonOwner::Shutdown);
    let (is_leaving, shuts_down) = (says(Host::LEAVING_CONDITION), says(Host::SHUTDOWN_CONDITION));
    if (is_leaving || shuts_down) && !is_owner {
        let cordon = HostPatch { cordoned: Some(true), ..HostPatch::default() };
        drop(host_admin::update_as(CordonOwner::Shutdown, cluster, changes, uid, &cordon, ANY_REVISION));
    }
    if shuts_down {
        let is_own = !cordon::has_other_owner(cluster, uid, CordonOwner::Shutdown);
        if is_own && cluster.drain_of(uid).is_some_and(|drain| drain.state == DrainState::Running) {
            cancel(cluster, changes, uid);
        }
    } else if is_leaving && !is_owner {
        let can_migrate = |vm: &&Arc<Vm>| {
            permitted_evacuations(vm).contains(&Evacuation::LiveMigration) && cluster.migration_obstacle(vm).is_none()
        };
        for vm in cluster.vms_on(uid).filter(can_migrate).map(|vm| vm.uid()).collect::<Vec<_>>() {
            // Only a VM that is being deleted is refused.
            drop(evict_vm(cluster, changes, vm));
        }
    } else if is_owner && !is_leaving {
        cordon::let_go(cluster, changes, uid, CordonOwner::Shutdown);
    }
}

/// An operator cannot uncordon a machine while it goes down: the VMs that it got would go down with it.
pub(super) fn keep_cordon_of_shutdown(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: HostUid) {
    if cluster.hosts.get(&uid).is_some_and(|host| !host.spec.cordoned && host.liveness == Liveness::Alive) {
        follow_shutdown(cluster, changes, uid);
    }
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
