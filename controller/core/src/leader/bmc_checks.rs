//! The duty that checks BMCs regularly, so that a changed password or cable shows before a host dies.

use std::collections::BTreeMap;

use berth_model::failover::{Bmc, BmcCheck, BmcReading};
use berth_model::host::Host;
use berth_model::{HostUid, Millis};
use berth_state::failover::FailoverCommand;

use super::duty::{Duty, Step};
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
    Proposed(HostUid),
}

impl Duty for BmcChecks {
    type Event = Event;

    fn look(&mut self, step: &mut Step<'_, Event>) {
        let view = step.view;
        self.checked_at.retain(|host, checked_at| checked_at.is_none() || view.hosts.contains_key(host));
        let mut running = self.checked_at.values().filter(|checked_at| checked_at.is_none()).count();
        for (host, bmc) in view.hosts.values().filter_map(|host| Some((host, host.failover.bmc.clone()?))) {
            if !std::mem::replace(&mut self.has_timer, true) {
                step.after(LOOK_INTERVAL, Event::LookDue);
            }
            if running < MAX_PARALLEL_CHECKS && self.is_due(host, step.now) {
                running += 1;
                let host = host.uid();
                self.checked_at.insert(host, None);
                step.read_bmc(&bmc.clone(), move |reading| Event::Read { host, bmc, reading });
            }
        }
    }

    fn handle(&mut self, event: Event, step: &mut Step<'_, Event>) {
        match event {
            Event::LookDue => self.has_timer = false,
            Event::Read { host, bmc, reading } => {
                let stored = step.view.hosts.get(&host).map(|host| &host.failover);
                let machine_uuid = stored.and_then(|stored| stored.machine_uuid.as_deref());
                let check = match reading.and_then(|reading| reading.check_machine(machine_uuid)) {
                    Ok(()) => BmcCheck::Verified,
                    Err(mut reason) => {
                        limit_text(&mut reason);
                        BmcCheck::Failed { reason }
                    }
                };
                if stored.is_some_and(|stored| stored.bmc_check != check) {
                    let note = FailoverCommand::NoteBmc { host, bmc, check };
                    return step.propose(vec![note.into()], move |_| Event::Proposed(host));
                }
                self.checked_at.insert(host, Some(step.now));
            }
            Event::Proposed(host) => drop(self.checked_at.insert(host, Some(step.now))),
        }
        step.look_again();
    }
}

impl BmcChecks {
    fn is_due(&self, host: &Host, now: Millis) -> bool {
        let interval = match host.failover.bmc_check {
            BmcCheck::Pending => Millis::seconds(1),
            BmcCheck::Verified => INTERVAL,
            BmcCheck::Failed { .. } => INTERVAL_AFTER_FAILURE,
        };
        self.checked_at.get(&host.uid()).is_none_or(|at| at.is_some_and(|at| now.0 >= at.0 + interval.0))
    }
}
