//! Commands of operators about the runs of a VM: start, stop, restart, reset, pause, resume, and its run strategy.
//!
//! A repeated request changes nothing. A request that makes no sense in the last reported state of the VM is rejected
//! with the reason. The host checks the current state again when it receives the request.

use berth_model::VmUid;
use berth_model::host::Liveness;
use berth_model::vm::{
    DomainState, Hold, NotStartedReason, Observed, Power, RunHistory, RunStrategy, Vm, should_start,
};

use super::vm::find_undeleted_vm;
use super::{hotplug, migration};
use crate::claims::{self, Operation};
use crate::cluster::Cluster;
use crate::command::Precondition;
use crate::outcome::{Change, Outcome, Rejection};

/// Power requests after a change of the run strategy: `Always` and `Halted` replace an earlier stop.
pub(super) fn power_under_strategy(run: RunStrategy, current: Power) -> Power {
    match run {
        RunStrategy::Always | RunStrategy::Halted => Power { off: false, forced: false, ..current },
        RunStrategy::RerunOnFailure | RunStrategy::Manual | RunStrategy::Once => current,
    }
}

pub(super) fn set_run_strategy(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    run: RunStrategy,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let current = find_undeleted_vm(cluster, uid, expect)?;
    if current.spec.run != run {
        let mut vm = Vm::clone(&current);
        vm.power = power_under_strategy(run, vm.power);
        vm.spec.run = run;
        vm.meta.generation = vm.meta.generation.next();
        request_confirmation(cluster, &current, &mut vm);
        put_vm_that_may_stop(cluster, changes, vm);
    }
    Ok(Outcome::Vm(uid))
}

pub(super) fn start(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let current = find_undeleted_vm(cluster, uid, expect)?;
    if cluster.shutdown().is_some() {
        return Err(invalid_vm_state_error(
            &current,
            "started",
            "the cluster shuts down; 'berth cluster start' ends that",
        ));
    }
    let mut vm = started(&current)?;
    vm.hold.take_if(|hold| *hold == Hold::Turn);
    if vm != *current {
        put_vm_that_may_start(cluster, changes, vm);
    }
    Ok(Outcome::Vm(uid))
}

/// Like [`start`], also on a drained host.
pub(super) fn start_where_it_is(cluster: &mut Cluster, changes: &mut Vec<Change>, uid: VmUid) -> Result<(), Rejection> {
    let current = find_undeleted_vm(cluster, uid, Precondition::default())?;
    let vm = started(&current)?;
    if vm != *current {
        cluster.put_vm(changes, |_| vm);
    }
    Ok(())
}

fn started(current: &Vm) -> Result<Vm, Rejection> {
    let mut vm = current.clone();
    if vm.power.paused {
        return Err(invalid_vm_state_error(&vm, "started", "it is paused; 'berth vm resume' resumes it"));
    }
    match vm.spec.run {
        // Only a cold move turns such a VM off.
        RunStrategy::Always => vm.power.off = false,
        RunStrategy::Halted => {
            vm.spec.run = RunStrategy::Always;
            vm.meta.generation = vm.meta.generation.next();
            vm.power = power_under_strategy(RunStrategy::Always, vm.power);
        }
        RunStrategy::Once => {
            let is_over = match current_observation(&vm) {
                Some(observed) => {
                    !is_active(observed)
                        && should_start(RunStrategy::Once, 0, RunHistory::from_observed(observed)).is_err()
                }
                None => false,
            };
            if vm.power.off || is_over {
                return Err(invalid_vm_state_error(
                    &vm,
                    "started",
                    "its run strategy is Once, and its run is over or was given up",
                ));
            }
        }
        RunStrategy::Manual | RunStrategy::RerunOnFailure => {
            if vm.power.off || stays_down(&vm) {
                request_run(&mut vm);
            }
        }
    }
    Ok(vm)
}

pub(super) fn stop(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    force: bool,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let current = find_undeleted_vm(cluster, uid, expect)?;
    let mut vm = Vm::clone(&current);
    match vm.spec.run {
        RunStrategy::Halted => {}
        RunStrategy::Always => {
            vm.spec.run = RunStrategy::Halted;
            vm.meta.generation = vm.meta.generation.next();
        }
        RunStrategy::RerunOnFailure | RunStrategy::Manual | RunStrategy::Once => vm.power.off = true,
    }
    vm.evicted_run = None;
    vm.power.forced = force;
    unpause(&mut vm);
    request_confirmation(cluster, &current, &mut vm);
    if vm != *current {
        put_vm_that_may_stop(cluster, changes, vm);
    }
    super::drain::leave_stopped(cluster, changes, uid);
    Ok(Outcome::Vm(uid))
}

/// Unlike [`stop`], this keeps the run strategy `Always`: the spec stays the owner's, and the VM is started again soon.
pub(super) fn stop_for_cold_move(cluster: &mut Cluster, changes: &mut Vec<Change>, current: &Vm) {
    let mut vm = current.clone();
    (vm.power.off, vm.power.forced) = (true, false);
    vm.evicted_run = None;
    unpause(&mut vm);
    request_confirmation(cluster, current, &mut vm);
    put_vm_that_may_stop(cluster, changes, vm);
}

pub(super) fn restart(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    force: bool,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut vm = Vm::clone(&*find_undeleted_vm(cluster, uid, expect)?);
    match vm.spec.run {
        RunStrategy::Always => {}
        RunStrategy::Halted => return Err(Rejection::VmHalted { name: vm.meta.name.to_string() }),
        RunStrategy::Once => return Err(invalid_vm_state_error(&vm, "restarted", "its run strategy is Once")),
        RunStrategy::Manual | RunStrategy::RerunOnFailure => {
            if vm.power.off || stays_down(&vm) {
                return Err(invalid_vm_state_error(&vm, "restarted", "it is stopped; 'berth vm start' starts it"));
            }
        }
    }
    vm.power.forced = force;
    unpause(&mut vm);
    request_run(&mut vm);
    put_vm_that_may_start(cluster, changes, vm);
    migration::abort_for_vm(cluster, changes, uid, "the VM was restarted");
    Ok(Outcome::Vm(uid))
}

pub(super) fn reset(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut vm = Vm::clone(&*find_undeleted_vm(cluster, uid, expect)?);
    check_running(cluster, &vm, "reset")?;
    if vm.power.paused {
        return Err(invalid_vm_state_error(&vm, "reset", "it is paused; 'berth vm resume' resumes it"));
    }
    claims::check(cluster.claims_on_vm(uid), Operation::Control)?;
    vm.power.reset_count = vm.power.reset_count.saturating_add(1);
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

pub(super) fn pause(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut vm = Vm::clone(&*find_undeleted_vm(cluster, uid, expect)?);
    if vm.power.paused {
        return Ok(Outcome::Vm(uid));
    }
    check_running(cluster, &vm, "paused")?;
    claims::check(cluster.claims_on_vm(uid), Operation::Control)?;
    vm.power.paused = true;
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

pub(super) fn resume(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut vm = Vm::clone(&*find_undeleted_vm(cluster, uid, expect)?);
    let is_paused = current_observation(&vm).is_some_and(|observed| observed.state == DomainState::Paused);
    if !vm.power.paused && !is_paused {
        return Err(invalid_vm_state_error(&vm, "resumed", "it is not paused"));
    }
    let is_undecided =
        current_observation(&vm).is_some_and(|observed| observed.has_trouble(Observed::UNDECIDED_REASON));
    if is_undecided && !vm.power.paused && cluster.has_claims() {
        let reason = "a migration is undecided, so it may run on another host; 'berth vm show' tells what to do";
        return Err(invalid_vm_state_error(&vm, "resumed", reason));
    }
    claims::check(cluster.claims_on_vm(uid), Operation::Control)?;
    vm.power.paused = false;
    vm.power.resume_count = vm.power.resume_count.saturating_add(1);
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

/// Stores a VM, and aborts its migration if it must no longer run.
pub(super) fn put_vm_that_may_stop(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: Vm) {
    let (uid, must_stop) = (vm.uid(), vm.effective_run_strategy() == RunStrategy::Halted);
    put_vm_that_may_start(cluster, changes, vm);
    if must_stop {
        migration::abort_for_vm(cluster, changes, uid, "the VM was stopped");
    }
}

/// Stores a VM. On a drained host, a new run becomes a cold move.
pub(super) fn put_vm_that_may_start(cluster: &mut Cluster, changes: &mut Vec<Change>, mut vm: Vm) {
    let (uid, host) = (vm.uid(), vm.assignment.as_ref().map(|assignment| assignment.host));
    let Some((before, host)) = cluster.vms.get(&uid).cloned().zip(host) else {
        cluster.put_vm(changes, |_| vm);
        return;
    };
    let must_move = super::drain::must_move_first(cluster, &before, &vm);
    if must_move {
        vm.power.off = true;
        if !is_confirmed_down(&before) {
            request_confirmation(cluster, &before, &mut vm);
        }
    }
    let starts_there = stays_down(&before) && !stays_down(&vm);
    cluster.put_vm(changes, |_| vm);
    if must_move {
        super::drain::note_held_start(cluster, changes, host, uid);
    } else if starts_there {
        super::drain::note_start_in_place(cluster, changes, host);
    }
}

/// Like [`Vm::evict`], and notes how that ends its run.
pub(super) fn evict(cluster: &Cluster, vm: &mut Vm) {
    if cluster.remembers_evictions() {
        vm.evicted_run = vm.end_by_eviction();
    }
    vm.evict();
}

/// A paused guest cannot shut itself down, so it is resumed first.
fn unpause(vm: &mut Vm) {
    if vm.power.paused {
        vm.power.paused = false;
        vm.power.resume_count = vm.power.resume_count.saturating_add(1);
    }
}

/// Requests one more run than were requested, and than the host has ever started.
fn request_run(vm: &mut Vm) {
    vm.power.off = false;
    vm.evicted_run = None;
    let started_restarts = vm.observed.as_ref().map_or(0, |observed| observed.restart_count);
    vm.restart_count = super::latest_request_count(vm.restart_count, started_restarts).saturating_add(1);
}

/// Last report from the host of the current placement.
pub(crate) fn current_observation(vm: &Vm) -> Option<&Observed> {
    let epoch = vm.assignment.as_ref()?.epoch;
    vm.observed.as_ref().filter(|observed| observed.epoch == epoch)
}

fn is_active(observed: &Observed) -> bool {
    !matches!(observed.state, DomainState::Stopped(_) | DomainState::Panicked)
}

/// Whether the VM is down and its run strategy keeps it down, as far as is known.
pub fn stays_down(vm: &Vm) -> bool {
    let past = match current_observation(vm) {
        Some(observed) if is_active(observed) => return false,
        Some(observed) => RunHistory::from_observed(observed),
        None => RunHistory { last_started_run: 0, has_started: false, stop_reason: None },
    };
    match should_start(vm.effective_run_strategy(), vm.restart_count, past) {
        Ok(()) => false,
        Err(NotStartedReason::Halted | NotStartedReason::NotRequested | NotStartedReason::Finished(_)) => true,
    }
}

/// Whether the VM is down, its run strategy keeps it down, and its host has confirmed both.
///
/// The last report can be older than a start that was requested and withdrawn since then, and that the host may be
/// carrying out. Until its next report, the VM needs the resources that it has.
pub fn is_confirmed_down(vm: &Vm) -> bool {
    let Some(placement) = &vm.assignment else { return true };
    let is_confirmed = match current_observation(vm) {
        Some(observed) => observed.plug_count >= vm.plug_count,
        // Nothing was requested since the VM was placed.
        None => vm.meta.revision.0 == placement.epoch.0,
    };
    is_confirmed && stays_down(vm)
}

/// Rejects a change for which the VM must be down.
pub(super) fn check_confirmed_down(vm: &Vm, action: &str) -> Result<(), Rejection> {
    if is_confirmed_down(vm) {
        Ok(())
    } else if stays_down(vm) {
        Err(invalid_vm_state_error(
            vm,
            action,
            "its host has not yet confirmed that it is stopped; try again in a moment",
        ))
    } else {
        Err(invalid_vm_state_error(vm, action, "it is running; stop it first"))
    }
}

/// Asks the host to confirm a run strategy that replaces one under which the VM may be starting.
pub(super) fn request_confirmation(cluster: &Cluster, before: &Vm, vm: &mut Vm) {
    let can_count = vm.assignment.is_some() && cluster.info.is_some_and(|info| info.version >= 2);
    let replaced = before.effective_run_strategy();
    if can_count && replaced != RunStrategy::Halted && vm.effective_run_strategy() != replaced {
        hotplug::bump_plug_count(vm);
    }
}

fn check_running(cluster: &Cluster, vm: &Vm, action: &str) -> Result<(), Rejection> {
    let host = vm.assignment.as_ref().and_then(|assignment| cluster.hosts.get(&assignment.host));
    if let Some(host) = host.filter(|host| host.liveness != Liveness::Alive) {
        let reason = format!("its host {} is {}, so this is not possible now", host.meta.name, host.liveness);
        return Err(invalid_vm_state_error(vm, action, &reason));
    }
    let runs = current_observation(vm)
        .is_some_and(|observed| observed.state == DomainState::Running && observed.restart_count >= vm.restart_count);
    if runs && vm.effective_run_strategy() != RunStrategy::Halted {
        return Ok(());
    }
    Err(invalid_vm_state_error(vm, action, "it is not running, or is shutting down"))
}

fn invalid_vm_state_error(vm: &Vm, action: &str, reason: &str) -> Rejection {
    Rejection::InvalidVmState { name: vm.meta.name.to_string(), action: action.into(), reason: reason.into() }
}
