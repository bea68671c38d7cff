//! The open connections of a load balancer follow its address, unless a fault is in the way.

use berth_control::ports::Handover;
use berth_model::HostUid;
use berth_model::host::Liveness;
use berth_model::network::NetworkObject;

use super::checks::CALM_TIME;
use crate::bugs::InjectedBug;
use crate::tally::EventGroup;
use crate::world::World;

/// An older copy would lack too many connections, in milliseconds.
const MAX_COPY_AGE: u64 = 3000;

impl World {
    pub(in crate::world) fn copy_connections(&mut self, handover: &Handover, to: usize) {
        if self.settings.injected_bug != Some(InjectedBug::ConnectionsNotCopied) {
            self.site.copied_at.insert((handover.address, [handover.from.uid(), self.hosts[to].uid]), self.now);
        }
    }

    pub(in crate::world) fn check_move_of_address(&mut self, before: &NetworkObject, after: &NetworkObject) {
        let Some((before, after)) = before.assignment.as_ref().zip(after.assignment.as_ref()) else { return };
        let Some((from, to)) = before.host.zip(after.host).filter(|(from, to)| from != to) else { return };
        let copied_at = self.site.copied_at.remove(&(after.address, [from, to]));
        let is_steady = |uid: HostUid| {
            let host = &self.hosts[self.host_by_uid[&uid]];
            let is_alive = self.latest_state().hosts.get(&uid).is_some_and(|stored| stored.liveness == Liveness::Alive);
            is_alive && host.agent.is_some() && host.booted_at + CALM_TIME < self.now
        };
        let is_calm = self.active_faults.is_empty() && self.site.last_trouble.0 + CALM_TIME < self.now;
        if copied_at.is_some_and(|at| self.now - at <= MAX_COPY_AGE) {
            self.checker.count_event(EventGroup::Other, "connections handed over");
        } else if is_calm && is_steady(from) && is_steady(to) {
            let details = format_args!("{} goes from {from} to {to}; last copy at {copied_at:?}", after.address);
            self.checker.record_violation("an address leaves a working host with its connections", details);
        }
    }
}
