//! What a drain of a host would do, if nothing failed and nothing else changed.

use berth_model::host::Host;
use berth_model::mobility::{DrainPlan, Evacuation, PlannedEvacuation};
use berth_model::storage::{Job, JobResult};
use berth_model::vm::Vm;
use berth_model::{HostUid, Millis, Uid, VolumeUid};
use berth_planner::PlannerIndex;
use berth_planner::migration::{DurationEstimator, MovePlanner, must_follow};
use berth_state::apply::apply;
use berth_state::budgets::BudgetTally;
use berth_state::claims::{Operation, Owner, Verdict, decide};
use berth_state::drains::{DEFAULT_DEADLINE, DrainCommand, new_entry};
use berth_state::storage::StorageCommand;
use berth_state::{Body, Cluster, Precondition};

use super::choice::{self, Choice};
use super::majority::{Voter, majority_warning};
use crate::reconcile::build_leader_batch;
use crate::storage::assumed_end;

const MAX_NAMED_VMS: usize = 10;

/// Compares every VM of the host with every other host, so callers run it on a thread of its own.
pub fn plan(current: &Cluster, host: &Host, voters: &[Voter]) -> DrainPlan {
    let view = &after_start(current, host);
    let mut vms: Vec<_> = view.vms_that_need(host.uid()).map(|vm| (vm, new_entry(vm.uid()))).collect();
    vms.sort_by_cached_key(|(vm, entry)| (must_follow(view, vm), choice::turn_of(vm, entry)));
    let mut index = PlannerIndex::default();
    let mut planner = MovePlanner::new(view, &mut index);
    let (estimator, mut budgets) = (DurationEstimator::new(view), BudgetTally::new(view));
    let mut evacuations = Vec::new();
    for (vm, entry) in vms {
        let choice = match choice::pending_change(view, host, vm).or_else(|| budgets.objection(vm)) {
            Some(reason) => Err(reason),
            None => choice::choose(view, &mut planner, vm, &entry),
        };
        let (evacuation, target, reason) = match choice {
            Ok(Choice { evacuation: Evacuation::TellOwner, .. }) => {
                (Some(Evacuation::TellOwner), None, choice::wait_for_owner(view))
            }
            Ok(Choice { evacuation, target, reason }) => (Some(evacuation), target, reason),
            Err(reason) => (None, None, reason),
        };
        let duration = match evacuation {
            Some(Evacuation::LiveMigration | Evacuation::PausedCopy) => estimator.duration(vm),
            Some(Evacuation::ColdMove) => estimator.cold_duration(vm),
            Some(Evacuation::Stop) => vm.spec.grace,
            Some(Evacuation::TellOwner) | None => Millis(0),
        };
        // A VM that moves gives its part of a budget back, and one that stays down does not.
        if matches!(evacuation, Some(Evacuation::Stop | Evacuation::TellOwner)) {
            budgets.disturb(vm);
        }
        evacuations.push(PlannedEvacuation { evacuation, reason, duration, ..planned_move(view, vm, target) });
    }
    let mut staying = Vec::new();
    for (vm, reason) in view.drain_of(host.uid()).into_iter().flat_map(|drain| view.stopped_vms_of(drain)) {
        match reason.map_or_else(|| choice::cold_target(view, &mut planner, vm), Err) {
            Ok(target) => evacuations.push(PlannedEvacuation {
                reason: "it is stopped, and its disks are shared".into(),
                ..planned_move(view, vm, Some(target))
            }),
            Err(reason) => staying.push(format!("{}/{} ({reason})", vm.meta.project, vm.meta.name)),
        }
    }
    let mut warnings: Vec<String> = majority_warning(view, host, voters).into_iter().collect();
    warnings.extend(stopped_vms_warning(host, &staying));
    warnings.extend(current.orphan_against_drain(host.uid()));
    let fills = fills_on(current, host).map(|job| current.claim_of_job(job));
    warnings.extend(current.jobs_on_host(host.uid()).chain(fills).filter_map(|claim| {
        let Owner::Job(job) = claim.owner else { return None };
        let effect = match decide(claim.operation, Operation::Drain) {
            Verdict::TakeOver => "gives way, and its schedule repeats it",
            Verdict::Allow | Verdict::Wait | Verdict::Refuse => "must end first; the times do not include it",
        };
        Some(format!("job {} ({}) {effect}", job.meta.uid, job.description))
    }));
    if view.ceph_depends_on(host.uid()) {
        warnings.push(format!("Ceph runs on {}: the drain ends only when Ceph can spare the host", host.meta.name));
    }
    DrainPlan { duration: total_duration(view, &evacuations, &mut budgets), vms: evacuations, warnings }
}

/// The state when the drain has begun, and the jobs of its host have ended.
fn after_start(current: &Cluster, host: &Host) -> Cluster {
    let mut view = current.clone();
    let (uid, expect) = (Uid::from_bits(0), Precondition::default());
    let mut commands =
        vec![Body::from(DrainCommand::Start { host: host.uid(), uid, deadline: DEFAULT_DEADLINE, expect })];
    commands.extend(current.jobs_on_host(host.uid()).filter_map(|claim| match claim.owner {
        Owner::Job(job) => assumed_end(job),
        Owner::Migration(_) | Owner::Host(_) | Owner::Vm(_) => None,
    }));
    commands.extend(
        fills_on(current, host).map(|job| {
            StorageCommand::FinishJob { job: job.meta.uid, host: host.uid(), result: JobResult::Done }.into()
        }),
    );
    apply(&mut view, &build_leader_batch(commands, current.last_entry_time));
    view
}

/// They follow their VMs, and so are no jobs of the host.
fn fills_on<'a>(view: &'a Cluster, host: &Host) -> impl Iterator<Item = &'a Job> {
    let jobs = view.vms_that_need(host.uid()).filter_map(|vm| view.job_of_volume(VolumeUid(vm.meta.uid)));
    jobs.map(AsRef::as_ref).filter(|job| job.is_stream())
}

fn planned_move(view: &Cluster, vm: &Vm, target: Option<HostUid>) -> PlannedEvacuation {
    PlannedEvacuation {
        vm: vm.uid(),
        project: vm.meta.project.clone(),
        name: vm.meta.name.clone(),
        evacuation: Some(Evacuation::ColdMove),
        target: target.and_then(|uid| Some((uid, view.hosts.get(&uid)?.meta.name.clone()))),
        reason: String::new(),
        duration: Millis(0),
    }
}

/// The longest of: one VM, all moves in as many lanes as the limits allow, and the moves of one budget in its lanes.
fn total_duration(view: &Cluster, planned: &[PlannedEvacuation], budgets: &mut BudgetTally<'_>) -> Millis {
    let in_lanes = |lanes: u32, is_included: &dyn Fn(&Vm) -> bool| {
        let moves = planned.iter().filter(|one| one.target.is_some() && is_included(&view.vms[&one.vm]));
        moves.fold(0_u64, |sum, one| sum.saturating_add(one.duration.0)) / u64::from(lanes.max(1))
    };
    let limits = view.mobility_spec().limits;
    let mut longest = in_lanes(limits.per_host.min(limits.per_cluster), &|_| true);
    for one in planned {
        longest = longest.max(one.duration.0);
        for budget in view.budgets_of(&view.vms[&one.vm]) {
            let is_selected = |vm: &Vm| vm.meta.project == budget.meta.project && budget.vms.matches(&vm.meta.labels);
            longest = longest.max(in_lanes(budgets.status(budget).disruptions_allowed, &is_selected));
        }
    }
    Millis(longest)
}

fn stopped_vms_warning(host: &Host, staying: &[String]) -> Option<String> {
    (!staying.is_empty()).then(|| {
        let (name, count, named) =
            (&host.meta.name, staying.len(), staying[..staying.len().min(MAX_NAMED_VMS)].join(", "));
        format!("stopped VMs stay on host {name} with their disks ({count} in all): {named}; 'berth vm move' moves one")
    })
}
