//! Chooses how one VM leaves its host: by the first way that its eviction strategy permits and that can still succeed.
//!
//! The plan and the duty share this, so a drain does what its plan has shown, as long as nothing fails or changes.

use std::cmp::Reverse;
use std::sync::Arc;

use berth_model::host::{Host, Liveness};
use berth_model::mobility::{DrainState, DrainedVm, Evacuation};
use berth_model::vm::{RunStrategy, Vm, VmPhase};
use berth_model::{Bytes, HostUid, VmUid};
use berth_planner::PlannerIndex;
use berth_planner::migration::{MovePlanner, find_obstacle};
use berth_state::Cluster;
use berth_state::claims::{Claim, Operation, Owner};
use berth_state::drains::next_evacuations;

use crate::status;

/// A guest that did not converge three times will not do so soon, and each attempt slows it down.
const LIVE_ATTEMPTS: u32 = 3;
/// A paused copy fails only with a host or a link, and each attempt pauses the guest.
const PAUSED_ATTEMPTS: u32 = 2;
/// Each attempt shuts the guest down.
pub(super) const COLD_ATTEMPTS: u32 = 2;

pub(super) struct Choice {
    pub(super) evacuation: Evacuation,
    /// None if the VM stays on its host.
    pub(super) target: Option<HostUid>,
    /// Why the ways before this one are not possible; empty if it is the first.
    pub(super) reason: String,
}

/// Why one way is not possible.
enum Hindrance {
    /// It ends by itself, so a way that disturbs the guest more is not justified.
    Passing(String),
    Lasting(String),
}

/// VMs that were tried less often go first, so that one that fails holds up no other. Then important VMs get the free
/// capacity before others, and large ones before it is split up.
pub(super) fn turn_of(vm: &Vm, entry: &DrainedVm) -> (u32, Reverse<i32>, Reverse<Bytes>, VmUid) {
    let tries = entry.attempts.saturating_add(entry.cold_moves);
    (tries, Reverse(vm.spec.rules.priority), Reverse(vm.spec.memory), vm.uid())
}

/// What must end before anything can be done with a VM on this host.
pub(super) fn pending_change(view: &Cluster, host: &Host, vm: &Vm) -> Option<String> {
    let claim = view.claim_against(vm.uid(), Operation::Drain);
    if let Some(Claim { owner: Owner::Migration(migration), .. }) = claim {
        let direction = if migration.source == host.uid() { "from" } else { "to" };
        return Some(format!("its migration {} {direction} this host has not ended", migration.meta.uid));
    }
    if host.liveness != Liveness::Alive {
        return Some(format!("host {} sends no heartbeats", host.meta.name));
    }
    if vm.assignment.as_ref().is_none_or(|assignment| assignment.host != host.uid()) {
        return Some(format!("host {} has not yet removed its old domain", host.meta.name));
    }
    match claim {
        Some(Claim { owner: Owner::Job(job), .. }) => {
            return Some(format!("job {} ({}) must end first", job.meta.uid, job.description));
        }
        Some(claim) => return Some(claim.reason()),
        None if !view.needs_host(vm, host.uid()) => return None,
        None => {}
    }
    match status::phase_of(view, vm) {
        VmPhase::Deleting => Some("it is being deleted".into()),
        VmPhase::Stopping | VmPhase::Stopped => Some("it is shutting down".into()),
        _ if vm.effective_run_strategy() == RunStrategy::Halted => Some("it is shutting down".into()),
        VmPhase::Pending | VmPhase::Assigned | VmPhase::Starting | VmPhase::Unknown => Some("it is starting".into()),
        VmPhase::Running | VmPhase::Paused | VmPhase::Failing => None,
    }
}

/// How a VM leaves after the attempts in `entry`, or why it does not. `planner` keeps its target for it.
pub(super) fn choose(
    view: &Cluster,
    planner: &mut MovePlanner<'_>,
    vm: &Arc<Vm>,
    entry: &DrainedVm,
) -> Result<Choice, String> {
    let mut reasons: Vec<String> = Vec::new();
    for &evacuation in next_evacuations(vm, entry) {
        let target = match evacuation {
            Evacuation::LiveMigration => migration_target(view, planner, vm, entry, LIVE_ATTEMPTS).map(Some),
            Evacuation::PausedCopy => {
                migration_target(view, planner, vm, entry, LIVE_ATTEMPTS + PAUSED_ATTEMPTS).map(Some)
            }
            Evacuation::ColdMove if entry.cold_moves >= COLD_ATTEMPTS => {
                Err(Hindrance::Lasting(failed_attempts(entry)))
            }
            Evacuation::ColdMove => cold_target(view, planner, vm).map(Some).map_err(Hindrance::Lasting),
            Evacuation::Stop | Evacuation::TellOwner => Ok(None),
        };
        match target {
            Ok(target) => return Ok(Choice { evacuation, target, reason: reasons.join("; ") }),
            Err(Hindrance::Passing(reason)) => return Err(reason),
            Err(Hindrance::Lasting(reason)) if reasons.contains(&reason) => {}
            Err(Hindrance::Lasting(reason)) => reasons.push(reason),
        }
    }
    if reasons.is_empty() {
        reasons.push("it must not be restarted, because its run strategy is Once".into());
    }
    Err(reasons.join("; "))
}

/// What a VM waits for after its owner was told.
pub(super) fn wait_for_owner(view: &Cluster) -> String {
    let otherwise = match view.mobility_spec().migrate_external_after {
        Some(wait) => format!("the drain migrates it when it has lasted {} s", wait.0 / 1000),
        None => "with 'berth migration settings --migrate-external-after 5m', drains do that".into(),
    };
    format!("its owner must stop, delete or migrate it; {otherwise}")
}

/// The next host of a stopped VM with shared disks.
pub(super) fn target_of_stopped(
    view: &Cluster,
    planner: &mut MovePlanner<'_>,
    vm: &Arc<Vm>,
    entry: &DrainedVm,
) -> Result<HostUid, String> {
    if entry.cold_moves >= COLD_ATTEMPTS {
        return Err(failed_attempts(entry));
    }
    cold_target(view, planner, vm)
}

/// Why a running drain cannot migrate this VM, unless that will pass by itself.
pub(crate) fn reason_to_stay(view: &Cluster, index: &mut PlannerIndex, vm: &Arc<Vm>) -> Option<String> {
    let host = view.hosts.get(&vm.assignment.as_ref()?.host)?;
    let drain = view.drain_of(host.uid()).filter(|drain| drain.state == DrainState::Running)?;
    let entry = drain.remaining.iter().find(|entry| entry.vm == vm.uid() && entry.evacuation.is_none())?;
    if pending_change(view, host, vm).is_some() || !view.needs_host(vm, host.uid()) {
        return None;
    }
    match migration_target(view, &mut MovePlanner::new(view, index), vm, entry, LIVE_ATTEMPTS) {
        Err(Hindrance::Lasting(reason)) => Some(reason),
        Ok(_) | Err(Hindrance::Passing(_)) => None,
    }
}

fn migration_target(
    view: &Cluster,
    planner: &mut MovePlanner<'_>,
    vm: &Arc<Vm>,
    entry: &DrainedVm,
    max_attempts: u32,
) -> Result<HostUid, Hindrance> {
    if entry.attempts >= max_attempts {
        return Err(Hindrance::Lasting(failed_attempts(entry)));
    }
    if status::phase_of(view, vm) == VmPhase::Failing {
        return Err(Hindrance::Lasting("it fails to run, so it cannot migrate".into()));
    }
    if let Some(obstacle) = find_obstacle(view, vm).filter(|obstacle| obstacle.is_temporary) {
        return Err(Hindrance::Passing(obstacle.reason));
    }
    planner.plan_live(vm, None).map(|planned| planned.host).map_err(|refusal| Hindrance::Lasting(refusal.reason))
}

/// The host for a cold move. Whatever would refuse the job is checked here, before the guest is shut down for it.
pub(super) fn cold_target(view: &Cluster, planner: &mut MovePlanner<'_>, vm: &Arc<Vm>) -> Result<HostUid, String> {
    let check_runs_tasks = |uid: HostUid| match view.hosts.get(&uid).filter(|host| !view.runs_tasks(host)) {
        Some(host) => Err(format!("host {} runs no storage jobs at present", host.meta.name)),
        None => Ok(uid),
    };
    if let Some(assignment) = &vm.assignment {
        check_runs_tasks(assignment.host)?;
    }
    check_runs_tasks(planner.plan_cold(vm, None).map_err(|refusal| refusal.reason)?.host)
}

fn failed_attempts(entry: &DrainedVm) -> String {
    let count = entry.attempts.saturating_add(entry.cold_moves);
    let last = entry.last_failure.as_ref().map(|(_, reason)| format!(", the last because: {reason}"));
    format!("{count} attempts have failed{}", last.unwrap_or_default())
}
