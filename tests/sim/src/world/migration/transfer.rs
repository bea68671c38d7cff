//! The copy of a running guest from one host to another.
//!
//! It advances in rounds. Each looks at both ends and the link, so a fault needs to know nothing of transfers.

use berth_host::migration::{MigrationAction, MigrationEvent};
use berth_host::step::Step;
use berth_model::mobility::{MigrationFigures, MigrationOrder};
use berth_model::vm::DomainState;
use berth_model::{Bytes, Millis, Uid, VmUid};

use crate::bugs::InjectedBug;
use crate::tally::EventGroup;
use crate::world::World;
use crate::world::host::HostEvent;

/// Longest time between two rounds, in milliseconds. The real daemon reads the figures as often.
const ROUND_INTERVAL: u64 = 1000;
/// How long a source tries to connect, in milliseconds.
const CONNECT_TIMEOUT: u64 = 10_000;
/// Bytes per second: a link of 10 Gbit/s.
const LINK_RATE: Bytes = Bytes::gib(1);

#[derive(Debug)]
pub(super) struct Transfer {
    migration: Uid,
    target: Option<usize>,
    began_at: u64,
    is_connected: bool,
    /// Milliseconds of copying that are left, unless the guest is busy.
    remaining: u64,
    /// Whether the guest changes its memory faster than it is copied, until it is paused.
    is_guest_busy: bool,
    figures: MigrationFigures,
}

impl World {
    pub(super) fn begin_transfer(&mut self, source: usize, vm: VmUid, order: &MigrationOrder) {
        let Some(memory) = self.hosts[source].machine.domains().get(&vm).map(|domain| domain.spec.memory) else {
            return;
        };
        let transfer = Transfer {
            migration: order.migration,
            target: self.find_peer(&order.peer),
            began_at: self.now,
            is_connected: false,
            remaining: memory.0 * 1000 / LINK_RATE.0 + self.side_rng.within(1..1500),
            // No dry run can know of a busy guest.
            is_guest_busy: self.side_rng.chance(if self.settings.is_thorough { 8 } else { 1 })
                && !self.site.is_on_trial(),
            figures: MigrationFigures { memory_total: memory, transfer_rate: LINK_RATE, ..MigrationFigures::default() },
        };
        self.hosts[source].migrations.transfers.insert(vm, transfer);
        let pause = self.latency(source) + self.side_rng.within(20..400);
        self.schedule_on_host(source, pause, HostEvent::TransferContinues(vm, order.migration));
    }

    pub(in crate::world) fn continue_transfer(&mut self, source: usize, vm: VmUid, migration: Uid) {
        let Some(transfer) = self.hosts[source].migrations.transfers.get(&vm) else { return };
        if transfer.migration != migration {
            return;
        }
        match self.run_round(source, vm) {
            Ok(Some(pause)) => self.schedule_on_host(source, pause, HostEvent::TransferContinues(vm, migration)),
            Ok(None) => {}
            Err(reason) => self.fail_transfer(source, vm, &reason),
        }
    }

    /// Returns the pause before the next round, if there is one.
    fn run_round(&mut self, source: usize, vm: VmUid) -> Result<Option<u64>, String> {
        let Transfer { migration, target, began_at, is_connected, .. } = self.hosts[source].migrations.transfers[&vm];
        let machine = &self.hosts[source].machine;
        if machine.sending(vm) != Some(migration) || !machine.is_active(vm) {
            return Err("QEMU has ended on the source".into());
        }
        let is_running = machine.domains()[&vm].state == DomainState::Running;
        let Some(target) = target.filter(|target| self.can_hosts_talk(source, *target)) else {
            self.checker.count_event(EventGroup::Migration, "link silent");
            let has_timed_out = !is_connected && self.now > began_at + CONNECT_TIMEOUT;
            return if has_timed_out { Err("the target does not answer".into()) } else { Ok(Some(ROUND_INTERVAL)) };
        };
        let arrival = self.hosts[target].migrations.arrivals.get(&vm);
        if !arrival.is_some_and(|arrival| arrival.migration == migration && arrival.source == self.hosts[source].name) {
            return Err("the target does not accept the migration".into());
        }
        if !is_connected {
            self.connect_transfer(source, target, vm, migration)?;
        } else if !self.hosts[target].machine.is_arriving(vm) {
            return Err("QEMU has ended on the target".into());
        }
        let transfer = self.hosts[source].migrations.transfers.get_mut(&vm).expect("it is running");
        transfer.is_connected = true;
        transfer.figures.elapsed = Millis(self.now - began_at);
        if transfer.remaining == 0 && !(transfer.is_guest_busy && is_running) {
            self.complete_transfer(source, target, vm);
            return Ok(None);
        }
        let pause = transfer.advance();
        let event = MigrationEvent::Progress(transfer.figures);
        self.report_migration_event(source, vm, migration, event);
        Ok(Some(pause))
    }

    fn connect_transfer(&mut self, source: usize, target: usize, vm: VmUid, migration: Uid) -> Result<(), String> {
        self.hosts[target].migrations.copies.insert(vm);
        let result = self.change_domain(target, vm, |machine| machine.begin_receiving(vm, migration));
        if let Err(error) = result {
            if self.hosts[target].machine.is_reachable() {
                self.check_failed_arrival(target, vm, &error);
            }
            return Err(error.to_string());
        }
        if self.settings.injected_bug == Some(InjectedBug::DiskNotMirrored) {
            self.copy_disks(source, target, vm, &self.hosts[target].migrations.arrivals[&vm].clone());
        }
        Ok(())
    }

    fn complete_transfer(&mut self, source: usize, target: usize, vm: VmUid) {
        let wall = self.wall_clock_time();
        let Some(Transfer { migration, figures, .. }) = self.hosts[source].migrations.transfers.remove(&vm) else {
            return;
        };
        self.checker.count_event(EventGroup::Migration, "guest sent");
        let arrival = self.hosts[target].migrations.arrivals.get_mut(&vm).expect("the round has checked it");
        arrival.completed = Some((source, self.now));
        let arrival = arrival.clone();
        if self.settings.injected_bug != Some(InjectedBug::DiskNotMirrored) {
            self.copy_disks(source, target, vm, &arrival);
        }
        self.hosts[source].migrations.copies.insert(vm);
        self.change_domain(source, vm, |machine| machine.finish_sending(vm));
        self.send_domain_event(source);
        self.hosts[target].machine.finish_receiving(vm);
        if self.settings.injected_bug == Some(InjectedBug::FinishedBeforeSwitch) {
            let step = Step::Migration { vm, migration, action: Box::new(MigrationAction::Finish { paused: false }) };
            if self.change_domain(target, vm, |machine| machine.execute(&step, Some(wall))).is_ok() {
                self.guest_arrives(target, vm);
            }
        }
        // The target may have everything although its confirmation never arrives.
        let is_confirmed = self.are_faults_over || !self.side_rng.chance(3);
        let event = if is_confirmed {
            MigrationEvent::Sent(MigrationFigures { memory_remaining: Bytes(0), ..figures })
        } else {
            MigrationEvent::Failed("the connection broke at the end".into())
        };
        self.report_migration_event(source, vm, migration, event);
        self.aim_fault_at_migration(source, target, vm);
    }

    /// Ends a transfer, and tells the source's agent if that still lives.
    pub(super) fn fail_transfer(&mut self, source: usize, vm: VmUid, reason: &str) {
        let Some(migration) = self.hosts[source].migrations.transfers.get(&vm).map(|transfer| transfer.migration)
        else {
            return;
        };
        self.checker.count_event(EventGroup::Migration, "transfer failed");
        self.break_transfer(source, vm);
        self.report_migration_event(source, vm, migration, MigrationEvent::Failed(reason.into()));
    }

    /// Closes the streams of a transfer, which the target notices.
    pub(super) fn break_transfer(&mut self, source: usize, vm: VmUid) {
        if let Some(Transfer { migration, target: Some(target), is_connected: true, .. }) =
            self.hosts[source].migrations.transfers.remove(&vm)
        {
            let event = MigrationEvent::Failed("the source has closed the connection".into());
            self.send_to_peer((source, target), vm, migration, event);
        }
    }
}

impl Transfer {
    /// Copies until the next round, and returns the time until then. A busy guest is copied again in each.
    fn advance(&mut self) -> u64 {
        let figures = &mut self.figures;
        let pause = if self.remaining == 0 {
            figures.passes += 1;
            (figures.memory_remaining, figures.dirty_rate) = (figures.memory_total, Bytes(2 * LINK_RATE.0));
            ROUND_INTERVAL
        } else {
            figures.passes = 1;
            figures.memory_remaining = Bytes(figures.memory_total.0.min(self.remaining * LINK_RATE.0 / 1000));
            self.remaining.min(ROUND_INTERVAL)
        };
        self.remaining = self.remaining.saturating_sub(pause);
        figures.memory_sent.0 += pause * LINK_RATE.0 / 1000;
        pause
    }
}
