//! What the two daemons of a migration do beside their agents (`hostd/src/migration`), whose code is all I/O: the steps,
//! the transfer between the hosts, and the request for a promise.
//!
//! A domain with a *copy* of a guest is paused, has released its disks, and does not count as that guest.

mod aimed_faults;
mod checks;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};

use berth_host::agent::Input;
use berth_host::backend::BackendError;
use berth_host::migration::{MigrationAction, MigrationEvent};
use berth_host::step::{DiskLocations, Step};
use berth_model::mobility::MigrationPeer;
use berth_model::{Millis, Name, Uid, VmUid, VolumeUid};

use self::transfer::Transfer;
use super::World;
use super::host::HostEvent;
use crate::bugs::InjectedBug;
use crate::tally::EventGroup;

/// The migrations of one host. Only the first three fields outlive its daemon, as domains and files do.
#[derive(Debug, Default)]
pub(super) struct HostMigrations {
    /// Domains that receive a guest, or have sent theirs.
    pub(super) copies: BTreeSet<VmUid>,
    /// Copies whose guest has continued on another host.
    pub(super) outdated: BTreeSet<VmUid>,
    /// The markers beside the disks: the migration that last brought each VM here.
    pub(super) last_arrivals: BTreeMap<VmUid, Uid>,
    arrivals: BTreeMap<VmUid, Arrival>,
    transfers: BTreeMap<VmUid, Transfer>,
    /// The hosts that wait for an answer about a promise, each with the start of its daemon.
    promise_requests: BTreeMap<Uid, Vec<(usize, u64, VmUid)>>,
}

impl HostMigrations {
    pub(super) fn is_sending(&self, vm: VmUid) -> bool {
        self.transfers.contains_key(&vm)
    }

    pub(super) fn forget_arrival(&mut self, vm: VmUid) {
        self.arrivals.remove(&vm);
    }
}

/// A migration that the target accepts.
#[derive(Clone, Debug)]
pub(super) struct Arrival {
    migration: Uid,
    source: Name,
    pub(super) locations: DiskLocations,
    pub(super) local_disks: Vec<VolumeUid>,
    /// The source's host and the time at which it paused the guest, once everything has arrived.
    completed: Option<(usize, u64)>,
}

impl World {
    /// Executes a step of a migration on the machine, with its effects on transfers and files.
    pub(super) fn execute_migration_step(
        &mut self,
        host: usize,
        step: &Step,
        migration: Uid,
        action: &MigrationAction,
    ) -> Result<(), BackendError> {
        let (vm, wall) = (step.vm(), self.wall_clock_time());
        if self.hosts[host].machine.is_reachable() {
            self.check_migration_step(host, vm, action);
        }
        // The daemon closes its streams before it calls libvirt.
        match action {
            MigrationAction::Stay { .. } | MigrationAction::Release => self.break_transfer(host, vm),
            MigrationAction::Discard => self.hosts[host].migrations.forget_arrival(vm),
            MigrationAction::Prepare { .. }
            | MigrationAction::Finish { .. }
            | MigrationAction::Send { .. }
            | MigrationAction::Pause
            | MigrationAction::AskForPromise { .. } => {}
        }
        self.change_domain(host, vm, |machine| machine.execute(step, Some(wall)))?;
        match action {
            MigrationAction::Prepare { spec, order } => {
                let arrival = Arrival {
                    migration,
                    source: order.peer.name.clone(),
                    locations: spec.locations.clone(),
                    local_disks: order.local_disks.clone(),
                    completed: None,
                };
                self.create_arriving_disks(host, &arrival);
                self.hosts[host].migrations.arrivals.insert(vm, arrival);
            }
            MigrationAction::Finish { .. } => self.guest_arrives(host, vm),
            MigrationAction::Send { order, .. } => self.begin_transfer(host, vm, order),
            MigrationAction::Stay { .. } => self.copy_becomes_guest(host, vm),
            MigrationAction::AskForPromise { peer } => self.ask_for_promise(host, vm, migration, peer),
            MigrationAction::Discard | MigrationAction::Pause | MigrationAction::Release => {}
        }
        Ok(())
    }

    fn guest_arrives(&mut self, target: usize, vm: VmUid) {
        let Some(arrival) = self.hosts[target].migrations.arrivals.remove(&vm) else { return };
        let Some((source, paused_at)) = arrival.completed else { return };
        self.checker.count_event(EventGroup::Migration, "guest arrived");
        self.hosts[target].migrations.last_arrivals.insert(vm, arrival.migration);
        let on_source = &mut self.hosts[source].migrations;
        if on_source.copies.contains(&vm) {
            on_source.outdated.insert(vm);
        }
        self.copy_becomes_guest(target, vm);
        self.complete_arriving_disks(target, vm, &arrival);
        let event = MigrationEvent::Continued { downtime: Millis(self.now - paused_at) };
        self.report_migration_event(target, vm, arrival.migration, event);
    }

    /// The domain has the guest again or for the first time, even if its owner keeps that paused.
    fn copy_becomes_guest(&mut self, host: usize, vm: VmUid) {
        self.hosts[host].migrations.copies.remove(&vm);
        self.track_guest(host, vm);
        if let Some(domain) = self.hosts[host].machine.domains().get(&vm).filter(|domain| domain.state.is_active()) {
            let devices = domain.spec.devices.clone();
            self.check_nic_addresses(vm, &devices);
        }
        self.send_domain_event(host);
    }

    fn report_migration_event(&mut self, host: usize, vm: VmUid, migration: Uid, event: MigrationEvent) {
        self.checker.record_event(format_args!("host {host} learns of migration {migration} of {vm}: {event:?}"));
        let daemon_start = self.hosts[host].daemon_start_count;
        self.feed_agent_if_current(host, daemon_start, Input::Migration { vm, migration, event });
    }

    /// The host that has the certificate of a peer.
    fn find_peer(&self, peer: &MigrationPeer) -> Option<usize> {
        self.host_by_uid.get(&peer.host).copied()
    }

    fn can_hosts_talk(&self, first: usize, second: usize) -> bool {
        [first, second]
            .iter()
            .all(|host| self.hosts[*host].is_on && self.hosts[*host].peer_link_faults == 0 && !self.is_frozen(*host))
    }

    /// Sends an event to the other host of a migration. It is lost if the link is cut, or the daemon there restarts.
    fn send_to_peer(&mut self, (from, to): (usize, usize), vm: VmUid, migration: Uid, event: MigrationEvent) {
        if self.can_hosts_talk(from, to) {
            let pause = self.latency(from) + self.latency(to);
            self.schedule_on_host(to, pause, HostEvent::FromPeer { peer: from, vm, migration, event });
        }
    }

    pub(super) fn receive_from_peer(
        &mut self,
        (host, peer): (usize, usize),
        vm: VmUid,
        migration: Uid,
        event: MigrationEvent,
    ) {
        if matches!(event, MigrationEvent::PromiseWanted { .. }) {
            let request = (peer, self.hosts[peer].daemon_start_count, vm);
            self.hosts[host].migrations.promise_requests.entry(migration).or_default().push(request);
        }
        self.report_migration_event(host, vm, migration, event);
    }

    fn ask_for_promise(&mut self, source: usize, vm: VmUid, migration: Uid, peer: &MigrationPeer) {
        if self.settings.injected_bug == Some(InjectedBug::ResumedWithoutPromise) {
            let event = HostEvent::FromPeer { peer: source, vm, migration, event: MigrationEvent::Promised };
            return self.schedule_on_host(source, 1, event);
        }
        let is_lost = !self.are_faults_over && self.side_rng.chance(15);
        match self.find_peer(peer).filter(|target| !is_lost && self.can_hosts_talk(source, *target)) {
            Some(target) => {
                let event = MigrationEvent::PromiseWanted { by: self.hosts[source].name.clone() };
                self.send_to_peer((source, target), vm, migration, event);
            }
            None => self.checker.count_event(EventGroup::Migration, "request lost"),
        }
    }

    pub(super) fn answer_promise(&mut self, target: usize, migration: Uid, is_given: bool) {
        let is_given = is_given || self.settings.injected_bug == Some(InjectedBug::PromiseAfterFinish);
        self.checker.count_event(EventGroup::Migration, if is_given { "promise given" } else { "promise refused" });
        let requests = self.hosts[target].migrations.promise_requests.remove(&migration).unwrap_or_default();
        for (source, daemon_start, vm) in requests {
            if is_given && self.hosts[source].daemon_start_count == daemon_start {
                self.send_to_peer((target, source), vm, migration, MigrationEvent::Promised);
            }
        }
    }

    /// The daemon of a host or its libvirtd has died, and with it the streams and the domains that have not arrived.
    pub(super) fn interrupt_migrations(&mut self, host: usize) {
        let migrations = &mut self.hosts[host].migrations;
        migrations.promise_requests.clear();
        let mut affected = migrations.copies.clone();
        affected.extend(std::mem::take(&mut migrations.arrivals).into_keys());
        let leaving: Vec<_> = migrations.transfers.keys().copied().collect();
        for vm in leaving {
            self.fail_transfer(host, vm, "the connection to libvirt broke");
        }
        self.hosts[host].machine.lose_daemon();
        for vm in affected {
            self.track_guest(host, vm);
        }
    }
}
