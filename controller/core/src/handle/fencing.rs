//! Changes to the settings of failover, and to BMCs.

use berth_model::Millis;
use berth_model::access::Right;
use berth_model::failover::{Bmc, BmcCheck};
use berth_model::host::Host;
use berth_model::session::Invitation;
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

    /// Takes back that a BMC is verified, if this error of a request to switch is a refusal.
    pub async fn note_failed_switch(&self, host: &Host, error: &str) {
        let Some((bmc, check)) = host.failover.bmc.clone().zip(BmcCheck::of_refusal(error)) else { return };
        if let Err(error) =
            self.propose_internal(FailoverCommand::NoteBmc { host: host.uid(), bmc, check }.into()).await
        {
            tracing::warn!(host = %host.meta.name, %error, "cannot note that a BMC does not switch");
        }
    }

    /// Where hosts find the leader, as far as this member knows.
    pub fn invitation(&self, is_recall: bool) -> Option<Invitation> {
        let (leadership, info) = (self.consensus.leadership().borrow().clone(), self.applied_state().info?);
        Some(Invitation {
            address: leadership.leader_api?,
            incarnation: info.incarnation,
            term: leadership.term,
            is_recall,
        })
    }

    pub async fn begin_shutdown(
        &self,
        caller: &Caller,
        within: Millis,
        is_for_guests_only: bool,
    ) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_FENCE, |_| {
            Ok(FailoverCommand::BeginShutdown { within, is_for_guests_only }.into())
        })
        .await
    }

    pub async fn note_power_off(&self, caller: &Caller) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_FENCE, |_| Ok(FailoverCommand::NotePowerOff.into())).await
    }

    pub async fn end_shutdown(&self, caller: &Caller) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_FENCE, |_| Ok(FailoverCommand::EndShutdown { since: None }.into())).await
    }

    pub async fn remove_bmc(&self, caller: &Caller, target: &HostTarget) -> Result<Answer, Error> {
        self.propose_change(caller, RIGHT_TO_FENCE, |view| admit::remove_bmc(view, target)).await
    }
}
