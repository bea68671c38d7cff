//! Hosts that come back with an expired certificate, or installed anew. TLS itself is not simulated.

use berth_control::failover::hosts::uid_after_reinstalling;
use berth_simhost::SimMachine;

use crate::tally::EventGroup;
use crate::world::World;

pub(in crate::world) const EXPIRED: &str = "its certificate has expired";

impl World {
    pub(in crate::world) fn has_expired_certificate(&self, host: usize) -> bool {
        self.hosts[host].trouble.expired_certificates > 0
    }

    pub(super) fn expire_certificate(&mut self, host: usize) {
        self.hosts[host].trouble.expired_certificates += 1;
        self.hosts[host].peer_link_faults += 1;
        self.reset_connections(host);
    }

    /// The operator reads why the host is turned away, and calls it back.
    pub(super) fn recall(&mut self, host: usize) {
        let stored = self.latest_state().hosts.get(&self.hosts[host].uid);
        if stored.is_some_and(|stored| stored.failover.turned_away.as_deref() == Some(EXPIRED)) {
            self.checker.count_event(EventGroup::Failover, "host turned away");
        }
        self.hosts[host].trouble.expired_certificates -= 1;
        self.hosts[host].peer_link_faults -= 1;
        if let Some(leader) = self.log.leader.filter(|_| !self.is_frozen(host)) {
            self.invite(host, leader, true);
        }
    }

    /// If the cluster refuses the new installation, the operator puts the old disk back.
    pub(super) fn join_after_reinstalling(&mut self, number: usize) {
        if let Ok(Some(uid)) = uid_after_reinstalling(self.latest_state(), self.hosts[number].name.as_str()) {
            self.checker.count_event(EventGroup::Failover, "host reinstalled");
            self.checker.record_event(format_args!("host {number} joins without its data"));
            let host = &mut self.hosts[number];
            host.uid = uid;
            host.ledger.clear();
            host.machine = SimMachine::new(host.machine.inventory().clone());
            self.remove_local_files(number);
        }
        self.power_up(number);
    }
}
