//! The duty that checks BMCs regularly, so that a changed password or cable shows before a host dies. It also switches
//! fenced machines on again, if the operator wants that.

use std::collections::BTreeMap;

use berth_model::failover::{Bmc, BmcCheck, BmcReading, PowerAction};
use berth_model::host::Host;
use berth_model::{HostUid, Millis};
use berth_state::Cluster;
use berth_state::failover::FailoverCommand;

use super::duty::{Duty, Step};
use super::request::BmcCall;
use crate::storage::limit_text;

/// BMCs are slow, and log every login.
const INTERVAL: Millis = Millis::seconds(300);
/// Many BMCs lock an account after a few wrong passwords within a short time.
const INTERVAL_AFTER_FAILURE: Millis = Millis::seconds(60);
const MAX_PARALLEL_CHECKS: usize = 16;
/// How often the duty looks for checks that are due, while any host has a BMC.
const LOOK_INTERVAL: Millis = Millis::seconds(5);

#[derive(Default)]
pub(super) struct BmcChecks {
    /// None while its check runs.
    checked_at: BTreeMap<HostUid, Option<Millis>>,
    has_timer: bool,
}

pub(super) enum Event {
    LookDue,
    Read { host: HostUid, bmc: Bmc, reading: Result<BmcReading, String> },
    SwitchedOn(HostUid, Result<(), String>),
    Proposed(HostUid),
}

impl Duty for BmcChecks {
    type Event = Event;

    const IS_CONCERNED: Option<fn(&Cluster, &Cluster) -> bool> =
        Some(|before, view| view.hosts.differs_in(&before.hosts, |host| &host.failover));

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        self.checked_at.retain(|host, checked_at| checked_at.is_none() || view.hosts.contains_key(host));
        let mut running = self.checked_at.values().filter(|checked_at| checked_at.is_none()).count();
        for (host, bmc) in view.hosts.values().filter_map(|host| Some((host, host.failover.bmc.clone()?))) {
            if !std::mem::replace(&mut self.has_timer, true) {
                step.after(LOOK_INTERVAL, Event::LookDue);
            }
            if running < MAX_PARALLEL_CHECKS && self.is_due(view, host, step.now) {
                running += 1;
                let host = host.uid();
                self.checked_at.insert(host, None);
                step.call_bmc(&bmc.clone(), BmcCall::Check, move |reading| Event::Read { host, bmc, reading });
            }
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::LookDue => self.has_timer = false,
            Event::Read { host, bmc, reading } => {
                let stored = step.view.hosts.get(&host).map(|host| &host.failover);
                let machine_uuid = stored.and_then(|stored| stored.machine_uuid.as_deref());
                let is_off = reading.as_ref().is_ok_and(|reading| reading.is_off);
                let check = match reading.and_then(|reading| reading.check_machine(machine_uuid)) {
                    Ok(()) => BmcCheck::Verified,
                    Err(mut reason) => {
                        limit_text(&mut reason);
                        BmcCheck::Failed { reason }
                    }
                };
                if stored.is_some_and(|stored| stored.bmc_check != check && !stored.bmc_check.is_refusal()) {
                    let note = FailoverCommand::NoteBmc { host, bmc, check };
                    return step.propose(vec![note.into()], move |_| Event::Proposed(host));
                }
                if check == BmcCheck::Verified
                    && step.view.hosts.get(&host).is_some_and(|host| is_power_due(step.view, host))
                {
                    if !is_off || !step.view.failover_settings().outages.powers_on {
                        return self.handle(Event::SwitchedOn(host, Ok(())), step);
                    }
                    let call = |reply| BmcCall::Switch(PowerAction::On, reply);
                    return step.call_bmc(&bmc, call, move |result| Event::SwitchedOn(host, result));
                }
                self.checked_at.insert(host, Some(step.now));
            }
            Event::SwitchedOn(host, Ok(())) => {
                let note = FailoverCommand::NoteAwaitsPower { host, awaits_power: false };
                return step.propose(vec![note.into()], move |_| Event::Proposed(host));
            }
            Event::SwitchedOn(host, Err(reason)) => {
                tracing::warn!(host.id = %host, "cannot switch a fenced host on again: {reason}");
                self.checked_at.insert(host, Some(step.now));
            }
            Event::Proposed(host) => drop(self.checked_at.insert(host, Some(step.now))),
        }
        step.look_again();
    }
}

impl BmcChecks {
    fn is_due(&self, view: &Cluster, host: &Host, now: Millis) -> bool {
        let interval = match host.failover.bmc_check {
            BmcCheck::Pending => Millis::seconds(1),
            BmcCheck::Verified if is_power_due(view, host) => LOOK_INTERVAL,
            BmcCheck::Verified => INTERVAL,
            BmcCheck::Failed { .. } => INTERVAL_AFTER_FAILURE,
        };
        self.checked_at.get(&host.uid()).is_none_or(|at| at.is_some_and(|at| now.0 >= at.0 + interval.0))
    }
}

/// An open fence still needs the machine off.
fn is_power_due(view: &Cluster, host: &Host) -> bool {
    host.failover.awaits_power && view.open_fence(host).is_none()
}
