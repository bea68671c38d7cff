//! Changes to drains and disruption budgets.

use berth_model::Millis;
use berth_model::access::Right;
use berth_state::drains::DrainCommand;

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, BudgetRequest, HostTarget, Target};
use crate::error::Error;

const RIGHT_TO_DRAIN: RequiredRight<'static> = RequiredRight::ClusterWide(Right::HostUpdate);

impl Control {
    /// Cordons a host and begins to empty it, unless that is under way.
    pub async fn start_drain(
        &self,
        caller: &Caller,
        target: &HostTarget,
        deadline: Option<Millis>,
    ) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, RIGHT_TO_DRAIN, |view| admit::start_drain(view, target, deadline, random)).await
    }

    pub async fn cancel_drain(&self, caller: &Caller, target: &HostTarget) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_DRAIN, |view| admit::cancel_drain(view, target)).await
    }

    /// Treats one VM as a drain of its host would.
    pub async fn evict_vm(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_DRAIN, |view| {
            Ok(DrainCommand::EvictVm { vm: admit::find_vm(view, target)?.uid() }.into())
        })
        .await
    }

    pub async fn create_budget(&self, caller: &Caller, target: &Target, spec: &BudgetRequest) -> Result<Answer, Error> {
        let random = self.environment.random();
        self.propose_change(caller, right_for_budget(target), |_| admit::create_budget(target, spec, random)).await
    }

    pub async fn update_budget(&self, caller: &Caller, target: &Target, spec: &BudgetRequest) -> Result<Answer, Error> {
        self.propose_change(caller, right_for_budget(target), |view| admit::update_budget(view, target, spec)).await
    }

    pub async fn delete_budget(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, right_for_budget(target), |view| admit::delete_budget(view, target)).await
    }
}

fn right_for_budget(target: &Target) -> RequiredRight<'_> {
    RequiredRight::InProject(Right::VmUpdate, &target.project)
}
