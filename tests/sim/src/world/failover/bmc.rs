//! The BMCs of the machines. Their network never fails, apart from BMCs that are silent.

use berth_control::leader::BmcCall;
use berth_model::Name;
use berth_model::failover::{Bmc, BmcReading, PowerAction};
use berth_model::storage::SecretRef;

use super::FailoverEvent;
use crate::bugs::InjectedBug;
use crate::plan::failover::{BmcKind, SETUP_END};
use crate::tally::EventGroup;
use crate::world::World;
use crate::world::leader::Requester;

pub(super) const SECRET_NAME: &str = "bmc";
/// How long the leader waits for a BMC, in milliseconds.
const TIMEOUT: u64 = 5000;

pub(in crate::world) fn machine_uuid(machine: usize) -> String {
    format!("machine-{machine}")
}

/// The BMC of a machine. The port tells the checks for which host a call is meant.
pub(super) fn bmc_of(machine: usize, meant_for: usize) -> Bmc {
    let secret = SecretRef { project: Name::default_project(), name: SECRET_NAME.parse().expect("the name is valid") };
    Bmc { url: format!("ipmi://bmc{machine}:{meant_for}"), secret, fingerprint: None }
}

/// Takes apart a URL that [`bmc_of`] has made.
fn parse_url(url: &str) -> (usize, usize) {
    let numbers = url.strip_prefix("ipmi://bmc").and_then(|rest| rest.split_once(':'));
    let numbers = numbers.and_then(|(machine, host)| machine.parse().ok().zip(host.parse().ok()));
    numbers.expect("the simulation has written the URL")
}

impl World {
    /// One way, in milliseconds.
    fn bmc_latency(&self, machine: usize) -> u64 {
        if self.failover_setup().bmcs[machine] == Some(BmcKind::Slow) { 1500 } else { 20 }
    }

    /// The time for a reading, a request to switch off, and another reading; none if the BMC does not do that.
    pub(super) fn time_to_switch_off(&self, machine: usize) -> Option<u64> {
        let works = matches!(self.failover_setup().bmcs[machine]?, BmcKind::Honest | BmcKind::Slow);
        works.then(|| 6 * self.bmc_latency(machine))
    }

    pub(in crate::world) fn call_bmc(&mut self, requester: Requester, url: String, call: BmcCall) {
        let at = self.now + self.bmc_latency(parse_url(&url).0);
        self.schedule_failover(at, FailoverEvent::BmcCallArrives { requester, url, call });
    }

    pub(super) fn answer_bmc_call(&mut self, requester: Requester, url: &str, call: BmcCall) {
        let (machine, meant_for) = parse_url(url);
        let (kind, pause, bug) =
            (self.failover_setup().bmcs[machine], self.bmc_latency(machine), self.settings.injected_bug);
        let is_silent = kind == Some(BmcKind::Silent) && self.now >= SETUP_END;
        let silence = || "it does not answer".to_owned();
        self.checker.record_event(format_args!("BMC of machine {machine} gets {call:?} for host {meant_for}"));
        match call {
            BmcCall::Read(reply) | BmcCall::Check(reply) if is_silent => {
                self.reply_after(TIMEOUT, requester, reply, Err(silence()));
            }
            BmcCall::Switch(_, reply) if is_silent => self.reply_after(TIMEOUT, requester, reply, Err(silence())),
            BmcCall::Read(reply) | BmcCall::Check(reply) => {
                let seen_machine = if bug == Some(InjectedBug::UuidUnchecked) { meant_for } else { machine };
                let is_taken_for_off = self.failover.accepted_power_offs.remove(&machine);
                let is_off = !self.hosts[machine].is_on || is_taken_for_off;
                let reading = BmcReading { machine_uuids: vec![machine_uuid(seen_machine)], is_off };
                self.reply_after(pause, requester, reply, Ok(reading));
            }
            BmcCall::Switch(PowerAction::On, reply)
                if machine == meant_for && self.failover_setup().settings.outages.powers_on =>
            {
                // It boots when an operator would have switched it on.
                self.checker.count_event(EventGroup::Failover, "host switched on");
                self.reply_after(pause, requester, reply, Ok(()));
            }
            BmcCall::Switch(action, reply) => {
                if machine != meant_for || action != PowerAction::Off {
                    let details = format_args!("machine {machine} gets {action:?} for host {meant_for}");
                    self.checker.record_violation("only the machine of a fenced host is switched off", details);
                }
                if bug == Some(InjectedBug::AcceptedIsOff) {
                    self.failover.accepted_power_offs.insert(machine);
                }
                if kind == Some(BmcKind::Deaf) {
                    self.checker.count_event(EventGroup::Failover, "power-off ignored");
                } else if self.hosts[machine].is_on {
                    self.checker.count_event(EventGroup::Failover, "host switched off");
                    self.check_power_cut(machine);
                    // An operator switches it on again.
                    self.reboot(machine);
                }
                self.reply_after(pause, requester, reply, Ok(()));
            }
        }
    }
}
