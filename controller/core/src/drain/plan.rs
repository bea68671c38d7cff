//! What a drain of a host would do, if nothing failed and nothing else changed.

use berth_model::Millis;
use berth_model::host::Host;
use berth_model::mobility::{DrainPlan, Evacuation, PlannedEvacuation};
use berth_model::vm::Vm;
use berth_planner::PlannerIndex;
use berth_planner::migration::{DurationEstimator, MovePlanner};
use berth_state::Cluster;
use berth_state::budgets::BudgetTally;
use berth_state::drains::new_entry;

use super::choice::{self, Choice};
use super::majority::{Voter, majority_warning};

/// Compares every VM of the host with every other host, so callers run it on a thread of its own.
pub fn plan(view: &Cluster, host: &Host, voters: &[Voter]) -> DrainPlan {
    let mut vms: Vec<_> = view.vms_that_need(host.uid()).map(|vm| (vm, new_entry(vm.uid()))).collect();
    vms.sort_by_key(|(vm, entry)| choice::turn_of(vm, entry));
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
            Ok(Choice { evacuation, target, reason }) => (Some(evacuation), target, reason),
            Err(reason) => (None, None, reason),
        };
        let duration = match evacuation {
            Some(Evacuation::LiveMigration | Evacuation::PausedCopy) => estimator.duration(vm),
            Some(Evacuation::ColdMove) => Millis(vm.spec.grace.0.saturating_add(estimator.duration(vm).0)),
            Some(Evacuation::Stop) => vm.spec.grace,
            Some(Evacuation::TellOwner) | None => Millis(0),
        };
        // A VM that moves gives its part of a budget back, and one that stays down does not.
        if matches!(evacuation, Some(Evacuation::Stop | Evacuation::TellOwner)) {
            budgets.disturb(vm);
        }
        evacuations.push(PlannedEvacuation {
            vm: vm.uid(),
            project: vm.meta.project.clone(),
            name: vm.meta.name.clone(),
            evacuation,
            target: target.and_then(|uid| Some((uid, view.hosts.get(&uid)?.meta.name.clone()))),
            reason,
            duration,
        });
    }
    let mut warnings: Vec<String> = majority_warning(view, host, voters).into_iter().collect();
    warnings.extend(stopped_vms_warning(view, host));
    if view.ceph_depends_on(host.uid()) {
        warnings.push(format!("Ceph runs on {}: the drain ends only when Ceph can spare the host", host.meta.name));
    }
    DrainPlan { duration: total_duration(view, &evacuations, &mut budgets), vms: evacuations, warnings }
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

fn stopped_vms_warning(view: &Cluster, host: &Host) -> Option<String> {
    let count = view.vms_on(host.uid()).filter(|vm| !view.needs_host(vm, host.uid())).count();
    (count > 0).then(|| {
        format!(
            "stopped VMs stay on host {} with their disks, and can start only there ({count} in all); 'berth vm move' moves one",
            host.meta.name
        )
    })
}
