//! Admission of drains and disruption budgets.

use std::sync::Arc;

use berth_model::mobility::{BudgetLimit, DisruptionBudget, VmShare};
use berth_model::placement::Selector;
use berth_model::{Millis, Uid};
use berth_state::drains::{DEFAULT_DEADLINE, DrainCommand};
use berth_state::{Body, Cluster};

use super::fields::{parse_name, parse_project};
use super::find::Target;
use super::host::{HostTarget, find_host};
use super::rules::check_selector;
use crate::error::{Error, ErrorKind};

/// A shorter drain would end before it could disturb a VM.
const MIN_DEADLINE: Millis = Millis::seconds(1);
/// Enough for owners who are told to move their VMs. A drain that everybody has forgotten must not stop VMs later.
const MAX_DEADLINE: Millis = Millis::seconds(30 * 24 * 60 * 60);

/// The spec of a disruption budget; not validated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BudgetRequest {
    pub vms: Selector,
    pub limit: BudgetLimit,
}

pub fn start_drain(view: &Cluster, target: &HostTarget, deadline: Option<Millis>, random: u128) -> Result<Body, Error> {
    let deadline = deadline.unwrap_or(DEFAULT_DEADLINE);
    if !(MIN_DEADLINE..=MAX_DEADLINE).contains(&deadline) {
        return Err(Error::invalid(
            "BE-2070",
            format!("the deadline of {} ms is not from 1 second to 30 days", deadline.0),
        )
        .hint("omit it to give the drain an hour"));
    }
    let host = find_host(view, target)?.uid();
    Ok(DrainCommand::Start { host, uid: Uid::from_bits(random), deadline, expect: target.precondition() }.into())
}

pub fn cancel_drain(view: &Cluster, target: &HostTarget) -> Result<Body, Error> {
    Ok(DrainCommand::Cancel { host: find_host(view, target)?.uid(), expect: target.precondition() }.into())
}

/// Finds a disruption budget by name and checks the UID that the client expects.
pub fn find_budget<'a>(view: &'a Cluster, target: &Target) -> Result<&'a Arc<DisruptionBudget>, Error> {
    let (project, name) = (parse_project(&target.project)?, parse_name("budget name", &target.name)?);
    let budget = view.budget(&project, &name).ok_or_else(|| {
        let message = format!("there is no disruption budget {name:?} in project {project:?}");
        Error::new(ErrorKind::NotFound, "BE-2002", message).hint("'berth budget list' shows the existing ones")
    })?;
    target.check_uid("disruption budget", &budget.meta)?;
    Ok(budget)
}

pub fn create_budget(target: &Target, request: &BudgetRequest, random: u128) -> Result<Body, Error> {
    let (project, name) = (parse_project(&target.project)?, parse_name("budget name", &target.name)?);
    let BudgetRequest { vms, limit } = check_budget(request)?.clone();
    Ok(DrainCommand::CreateBudget { uid: Uid::from_bits(random), project, name, vms, limit }.into())
}

pub fn update_budget(view: &Cluster, target: &Target, request: &BudgetRequest) -> Result<Body, Error> {
    let BudgetRequest { vms, limit } = check_budget(request)?.clone();
    let meta = &find_budget(view, target)?.meta;
    let (project, name) = (meta.project.clone(), meta.name.clone());
    Ok(DrainCommand::UpdateBudget { project, name, vms, limit, expect: target.precondition() }.into())
}

pub fn delete_budget(view: &Cluster, target: &Target) -> Result<Body, Error> {
    let meta = &find_budget(view, target)?.meta;
    let (project, name) = (meta.project.clone(), meta.name.clone());
    Ok(DrainCommand::DeleteBudget { project, name, expect: target.precondition() }.into())
}

fn check_budget(request: &BudgetRequest) -> Result<&BudgetRequest, Error> {
    check_selector("vms", &request.vms)?;
    let (BudgetLimit::MinAvailable(share) | BudgetLimit::MaxUnavailable(share)) = request.limit;
    match share {
        VmShare::Percent(percent) if percent > 100 => {
            Err(Error::invalid("BE-2071", format!("the limit of the budget is {percent} %, at most 100 are possible"))
                .hint("give a number of VMs, or a percentage of those that the budget selects"))
        }
        VmShare::Percent(_) | VmShare::Count(_) => Ok(request),
    }
}
