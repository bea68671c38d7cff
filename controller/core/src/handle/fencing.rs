//! Changes to the settings of failover, and to BMCs.

use berth_model::Millis;
use berth_model::access::Right;
use berth_model::failover::Bmc;
use berth_state::failover::FailoverCommand;

use super::{Answer, Caller, Control, RequiredRight};
use crate::admit::{self, HostTarget, SetBmc, Target, UpdateFailover};
use crate::error::Error;

const RIGHT_TO_FENCE: RequiredRight<'static> = RequiredRight::ClusterWide(Right::HostConfirmDead);
const RIGHT_TO_SUSPEND: RequiredRight<'static> = RequiredRight::ClusterWide(Right::HostUpdate);

impl Control {
    /// Of `target`, only the preconditions count.
    pub async fn update_failover(
        &self,
        caller: &Caller,
        target: &Target,
        request: UpdateFailover,
    ) -> Result<Answer, Error> {
        self.propose_update(caller, target, RIGHT_TO_FENCE, |view| admit::update_failover(view, target, request)).await
    }

    pub async fn suspend_failover(&self, caller: &Caller, duration: Millis) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_SUSPEND, |_| admit::suspend_failover(duration)).await
    }

    pub async fn resume_failover(&self, caller: &Caller) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_SUSPEND, |_| Ok(FailoverCommand::Suspend { duration: None }.into())).await
    }

    /// See [`admit::set_bmc`] for `check`.
    pub async fn set_bmc(
        &self,
        caller: &Caller,
        target: &HostTarget,
        request: &SetBmc,
        check: fn(&Bmc) -> Result<(), String>,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_FENCE, |view| admit::set_bmc(view, target, request, check)).await
    }

    pub async fn remove_bmc(&self, caller: &Caller, target: &HostTarget) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_FENCE, |view| admit::remove_bmc(view, target)).await
    }
}
