//! The calls to the BMC of a silent host. It is read early, because nothing is gained by waiting for a machine that is off.

use berth_model::failover::{Bmc, BmcCheck, BmcReading, FailoverTimes, PowerAction};
use berth_model::host::Host;
use berth_model::{HostUid, Millis, Revision};
use berth_state::failover::FailoverCommand;

use super::{Event, Fencing, Suspect, plus};
use crate::leader::duty::Step;
use crate::leader::request::BmcCall;

/// Pause between two calls to a BMC that is switching its machine off.
const PAUSE: Millis = Millis(400);
const PAUSE_AFTER_FAILURE: Millis = Millis::seconds(3);
/// The same while the machine keeps its power, which can last for days.
const PAUSE_WHILE_SPARED: Millis = Millis::seconds(15);
/// A BMC that has accepted the request for so long without effect no longer counts as verified.
const SWITCH_LIMIT: Millis = Millis::seconds(120);

#[derive(Default)]
pub(super) struct BmcCalls {
    is_calling: bool,
    pub(super) next_at: Millis,
    /// By the last reading, which is no proof.
    pub(super) seems_off: bool,
    /// When the latest reading of "off" was requested, if that was after the fence.
    off_at: Option<Millis>,
    first_accepted_at: Option<Millis>,
}

pub(in crate::leader) struct BmcQuery {
    host: HostUid,
    /// The one that was in the state before the request.
    fence: Option<Revision>,
    bmc: Bmc,
    asked_at: Millis,
}

impl Suspect {
    /// Invariant: No needless power cut.
    pub(super) fn may_lose_power(&self) -> bool {
        self.is_bmc_wait_over && self.sparing.reason().is_none()
    }

    pub(super) fn call_bmc_if_due(&mut self, host: &Host, step: &mut Step<'_, Event>) {
        let Some(bmc) = &host.failover.bmc else { return };
        // A call just before the fence would delay the one that counts.
        let is_useful = self.fence.is_some()
            || host.failover.has_verified_bmc() && step.view.is_failover_active() && !self.may_lose_power();
        if is_useful && self.bmc_calls.next_at <= step.now && !self.bmc_calls.is_calling && !self.is_switched_off() {
            self.bmc_calls.is_calling = true;
            let query = BmcQuery { host: host.uid(), fence: self.fence, bmc: bmc.clone(), asked_at: step.now };
            step.call_bmc(bmc, BmcCall::Read, move |reading| Event::BmcRead(query, reading));
        }
    }

    /// A host that talks is not off, whatever its BMC says. Its last words may arrive late, so the BMC is asked again.
    pub(super) fn is_switched_off(&self) -> bool {
        self.bmc_calls.off_at.is_some_and(|off_at| plus(self.heard_at, FailoverTimes::SILENCE) <= off_at)
    }

    fn end_bmc_call(&mut self, host: HostUid, result: Result<(), String>, now: Millis) {
        let is_urgent = self.fence.is_some() && (self.may_lose_power() || self.bmc_calls.seems_off);
        let pause = match result {
            _ if !is_urgent => PAUSE_WHILE_SPARED,
            Ok(()) => PAUSE,
            Err(reason) => {
                tracing::warn!(host.id = %host, "cannot fence a host by its BMC: {reason}");
                PAUSE_AFTER_FAILURE
            }
        };
        (self.bmc_calls.is_calling, self.bmc_calls.next_at) = (false, plus(now, pause));
    }
}

impl Fencing {
    pub(super) fn handle_bmc_reading(
        &mut self,
        query: BmcQuery,
        reading: Result<BmcReading, String>,
        step: &mut Step<'_, Event>,
    ) {
        let Some(suspect) = self.suspects.get_mut(&query.host) else { return };
        // The reading says nothing about the machine of a BMC that an operator has set since.
        let Some(host) = step.view.hosts.get(&query.host).filter(|host| host.failover.bmc.as_ref() == Some(&query.bmc))
        else {
            return suspect.end_bmc_call(query.host, Ok(()), step.now);
        };
        let is_off = reading.and_then(|reading| {
            reading.check_machine(host.failover.machine_uuid.as_deref())?;
            Ok(reading.is_off)
        });
        let fence = step.view.open_fence(host).map(|fence| fence.id).filter(|id| suspect.fence == Some(*id));
        if is_off == Ok(false) && fence.is_some() && suspect.may_lose_power() {
            if step.view.failover_settings().outages.powers_on && !host.failover.awaits_power {
                let note = FailoverCommand::NoteAwaitsPower { host: query.host, awaits_power: true };
                step.propose(vec![note.into()], |_| Event::Proposed);
            }
            // That it accepts this proves nothing: only the next reading does.
            let call = |reply| BmcCall::Switch(PowerAction::Off, reply);
            return step.call_bmc(&query.bmc.clone(), call, move |result| Event::BmcSwitched(query, result));
        }
        suspect.bmc_calls.seems_off = is_off == Ok(true);
        if is_off == Ok(true) && fence.is_some() && fence == query.fence {
            suspect.bmc_calls.off_at = Some(query.asked_at);
        }
        suspect.end_bmc_call(query.host, is_off.map(drop), step.now);
    }

    pub(super) fn handle_bmc_switch(
        &mut self,
        query: BmcQuery,
        mut result: Result<(), String>,
        step: &mut Step<'_, Event>,
    ) {
        let BmcQuery { host, bmc, .. } = query;
        if let Some(suspect) = self.suspects.get_mut(&host) {
            if result.is_ok()
                && step.now > plus(*suspect.bmc_calls.first_accepted_at.get_or_insert(step.now), SWITCH_LIMIT)
            {
                result = Err(format!(
                    "{}: it accepts requests, but the machine stays on; restart the BMC",
                    BmcCheck::REFUSAL
                ));
            }
            suspect.end_bmc_call(host, result.clone(), step.now);
        }
        let is_noted = step.view.hosts.get(&host).is_some_and(|host| host.failover.bmc_check.is_refusal());
        if let Some(check) = result.err().and_then(|error| BmcCheck::of_refusal(&error)).filter(|_| !is_noted) {
            step.propose(vec![FailoverCommand::NoteBmc { host, bmc, check }.into()], |_| Event::Proposed);
        }
    }
}
