//! Conversions of drains, their plans, and disruption budgets.

use berth_model::mobility::{
    BudgetLimit, DisruptionBudget, Drain, DrainPlan, DrainState, DrainedVm, Evacuation, PlannedEvacuation, VmShare,
};
use berth_model::placement::Selector;
use berth_model::{Meta, VmUid};

use super::ConvertError;
use crate::v1;
use crate::v1::disruption_budget_spec::Limit;
use crate::v1::vm_share::Share;

const fn evacuation_to_wire(evacuation: Option<Evacuation>) -> v1::Evacuation {
    match evacuation {
        None => v1::Evacuation::Unspecified,
        Some(Evacuation::LiveMigration) => v1::Evacuation::LiveMigration,
        Some(Evacuation::PausedCopy) => v1::Evacuation::PausedCopy,
        Some(Evacuation::ColdMove) => v1::Evacuation::ColdMove,
        Some(Evacuation::Stop) => v1::Evacuation::Stop,
        Some(Evacuation::TellOwner) => v1::Evacuation::TellOwner,
    }
}

/// Converts the plan of a drain. `endangers_majority` says whether one of its warnings is about the controllers.
pub fn drain_plan_to_wire(plan: DrainPlan, endangers_majority: bool) -> v1::DrainPlan {
    let DrainPlan { vms, duration, warnings } = plan;
    let vms = vms.into_iter().map(Into::into).collect();
    v1::DrainPlan { vms, duration_ms: duration.0, warnings, endangers_majority }
}

impl From<PlannedEvacuation> for v1::PlannedEvacuation {
    fn from(planned: PlannedEvacuation) -> Self {
        let PlannedEvacuation { vm: _, project, name, evacuation, target, reason, duration } = planned;
        Self {
            project: project.to_string(),
            name: name.to_string(),
            evacuation: evacuation_to_wire(evacuation).into(),
            target: target.map_or_default(|(_, name)| name.to_string()),
            reason,
            duration_ms: duration.0,
        }
    }
}

/// Converts a drain. A VM that `find_vm` does not know any more has its UID as its name.
pub fn drain_to_wire<'a>(drain: &Drain, find_vm: impl Fn(VmUid) -> Option<&'a Meta>) -> v1::Drain {
    let Drain {
        meta,
        host: _,
        is_partial,
        deadline,
        state,
        state_since,
        remaining,
        evacuated,
        waits_for,
        given_up: _,
        has_let_go: _,
    } = drain;
    let vm_to_wire = |entry: &DrainedVm| {
        let DrainedVm {
            vm,
            evacuation,
            attempts,
            cold_moves: _,
            job: _,
            last_failure: _,
            is_stopped_by_drain: _,
            waits_for,
        } = entry;
        let meta = find_vm(*vm);
        v1::DrainedVm {
            project: meta.map_or_default(|meta| meta.project.to_string()),
            name: meta.map_or_else(|| vm.to_string(), |meta| meta.name.to_string()),
            evacuation: evacuation_to_wire(*evacuation).into(),
            attempts: *attempts,
            waits_for: waits_for.clone(),
        }
    };
    let state = match state {
        DrainState::Running => v1::DrainState::Running,
        DrainState::Done => v1::DrainState::Done,
        DrainState::Expired => v1::DrainState::Expired,
        DrainState::Cancelled => v1::DrainState::Cancelled,
    };
    v1::Drain {
        meta: Some(meta.into()),
        deadline_at_ms: deadline.as_millis(),
        state: state.into(),
        state_since_ms: state_since.as_millis(),
        remaining: remaining.iter().map(vm_to_wire).collect(),
        evacuated: *evacuated,
        partial: *is_partial,
        // They follow from the rest of the state.
        staying: Vec::new(),
        owners: Vec::new(),
        waits_for: waits_for.clone(),
    }
}

/// Converts a disruption budget. The history has no status.
pub fn budget_to_wire(budget: &DisruptionBudget, status: Option<v1::DisruptionBudgetStatus>) -> v1::DisruptionBudget {
    let DisruptionBudget { meta, vms, limit } = budget;
    let share_to_wire = |share: VmShare| match share {
        VmShare::Count(count) => v1::VmShare { share: Some(Share::Count(count)) },
        VmShare::Percent(percent) => v1::VmShare { share: Some(Share::Percent(percent)) },
    };
    let limit = match *limit {
        BudgetLimit::MinAvailable(share) => Limit::MinAvailable(share_to_wire(share)),
        BudgetLimit::MaxUnavailable(share) => Limit::MaxUnavailable(share_to_wire(share)),
    };
    let spec = v1::DisruptionBudgetSpec { vms: Some(vms.into()), limit: Some(limit) };
    v1::DisruptionBudget { meta: Some(meta.into()), spec: Some(spec), status }
}

/// The selector and the limit of a disruption budget.
pub fn budget_spec_from_wire(spec: Option<v1::DisruptionBudgetSpec>) -> Result<(Selector, BudgetLimit), ConvertError> {
    let v1::DisruptionBudgetSpec { vms, limit } = spec.ok_or_else(|| ConvertError::missing("spec"))?;
    let share_from_wire = |v1::VmShare { share }| match share {
        Some(Share::Count(count)) => Ok(VmShare::Count(count)),
        Some(Share::Percent(percent)) => Ok(VmShare::Percent(percent)),
        None => Err(ConvertError::missing("spec.limit.share")),
    };
    let limit = match limit.ok_or_else(|| ConvertError::missing("spec.limit"))? {
        Limit::MinAvailable(share) => BudgetLimit::MinAvailable(share_from_wire(share)?),
        Limit::MaxUnavailable(share) => BudgetLimit::MaxUnavailable(share_from_wire(share)?),
    };
    Ok((vms.unwrap_or_default().try_into()?, limit))
}
