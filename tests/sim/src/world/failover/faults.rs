//! The faults that only histories of failover have, and those that are aimed at the steps of a fence.

use super::FailoverEvent;
use crate::plan::failover::SETUP_END;
use crate::plan::{Fault, FaultKind};
use crate::world::faults::ActiveFault;
use crate::world::{Event, World};

/// Chance of a fault at each step of a fence, and of each further one at the same moment.
const FAULT_PERCENT: u64 = 25;
/// Chance that a fault of the host ends at such a step, so that its return races with the fence.
const RECOVERY_PERCENT: u64 = 20;

impl World {
    /// Starts [`FaultKind::LeaderFrozen`] or [`FaultKind::LeaderStranded`].
    pub(in crate::world) fn cut_off_leader(&mut self, fault: Fault) -> Option<ActiveFault> {
        let leader = self.log.leader?;
        let member = &mut self.members[leader];
        member.isolation_faults += 1;
        if fault.kind == FaultKind::LeaderFrozen {
            member.frozen_until = self.now + fault.duration;
        } else {
            member.is_stranded = true;
            let kept_host = self.victim(fault);
            for host in (0..self.hosts.len()).filter(|host| Some(*host) != kept_host) {
                let pause = self.side_rng.within(200..3000);
                self.schedule_after(pause, Event::ResetConnections(host));
            }
        }
        self.update_leadership();
        Some(ActiveFault::Member(leader))
    }

    pub(in crate::world) fn start_failover_fault(&mut self, host: usize, fault: Fault) {
        let until = self.now + fault.duration;
        let has_aimed_faults = self.failover_setup().has_aimed_faults;
        let trouble = &mut self.hosts[host].trouble;
        trouble.has_missed_counts |= fault.kind != FaultKind::CertificateExpired;
        match fault.kind {
            FaultKind::KeeperKilled => self.kill_keeper(host),
            FaultKind::CertificateExpired => self.expire_certificate(host),
            FaultKind::Reinstalled => self.lose_power(host),
            FaultKind::KeeperStalled => self.stall_keeper(host, until),
            FaultKind::HostFrozen => {
                trouble.frozen_until = trouble.frozen_until.max(until);
                self.schedule_failover(until, FailoverEvent::KeeperWakes(host));
            }
            of_pool => {
                if has_aimed_faults && trouble.pool_faults.is_empty() {
                    trouble.steps_before_cut = self.side_rng.within(0..3);
                }
                trouble.pool_faults.push(of_pool);
                trouble.first_pool_fault_at.get_or_insert(self.now);
            }
        }
    }

    /// Does nothing for the other kinds.
    pub(in crate::world) fn end_failover_fault(&mut self, host: usize, kind: FaultKind) {
        let pool_faults = &mut self.hosts[host].trouble.pool_faults;
        if let Some(position) = pool_faults.iter().position(|active| *active == kind) {
            pool_faults.remove(position);
            self.retry_accesses(host);
        } else if kind == FaultKind::KeeperKilled {
            self.start_keeper(host);
        } else if kind == FaultKind::CertificateExpired {
            self.recall(host);
        } else if kind == FaultKind::Reinstalled {
            self.join_after_reinstalling(host);
        }
    }

    /// The machine has lost its power, or was reset.
    pub(in crate::world) fn end_boot_of_keeper(&mut self, host: usize) {
        let host = &mut self.hosts[host];
        host.keeper = super::KeeperProcess::default();
        (host.trouble.frozen_until, host.trouble.has_missed_counts) = (0, true);
    }

    pub(in crate::world) fn is_frozen(&self, host: usize) -> bool {
        self.now < self.hosts[host].trouble.frozen_until
    }

    /// When the frozen host or controller that must handle this event goes on.
    pub(in crate::world) fn frozen_until(&self, event: &Event) -> Option<u64> {
        self.settings.failover.as_ref()?;
        let of_host = |host: usize| self.hosts[host].trouble.frozen_until;
        let of_member = |member: usize| self.members[member].frozen_until;
        let until = match event {
            Event::Host { host, .. } | Event::DaemonStarts { host, .. } | Event::ResetConnections(host) => {
                of_host(*host)
            }
            Event::MessageToHost(id) | Event::ConnectAttempt(id) => of_host(self.connections.get(id)?.host),
            Event::MessageToController(id) => of_member(self.connections.get(id)?.member),
            Event::StepDown { member, .. }
            | Event::ReadConfirmed { member, .. }
            | Event::RequestArrives { member, .. }
            | Event::NotifySessions(member) => of_member(*member),
            Event::Turn(requester) => of_member(requester.member),
            _ => return None,
        };
        (self.now < until).then_some(until)
    }

    /// A fence of the host has begun or is complete, or its guard has changed.
    pub(super) fn aim_faults_at_fence(&mut self, host: usize) {
        if !self.failover_setup().has_aimed_faults {
            return;
        }
        while self.side_rng.chance(FAULT_PERCENT) {
            let rng = &mut self.side_rng;
            let kind = rng.pick_weighted(&FaultKind::OF_FAILOVER);
            let (starts_at, duration) = (self.now + rng.within(0..250), kind.draw_duration(rng));
            // The other hosts are the witnesses, and get the VMs.
            let victim = if rng.chance(50) { host } else { rng.index(self.hosts.len()) };
            let victims = if kind == FaultKind::SlowPool { 0..self.hosts.len() } else { victim..victim + 1 };
            for victim in victims {
                self.add_fault(Fault::on_host(kind, victim, starts_at, duration));
            }
        }
        let active =
            self.active_faults.iter().filter(|(_, active)| matches!(active, ActiveFault::Host(on) if *on == host));
        for number in active.map(|(number, _)| *number).collect::<Vec<_>>() {
            if self.side_rng.chance(RECOVERY_PERCENT) {
                let longest = *self.side_rng.pick(&[300, 2000, 22_000]);
                let pause = self.side_rng.within(0..longest);
                self.schedule_after(pause, Event::EndFault(number));
            }
        }
    }

    /// A fence has begun. The host may reach its pools again while a slow pool or an election delays the revocation.
    pub(super) fn aim_count_at_revocation(&mut self, host: usize) {
        let is_cut = |(number, active): (&usize, &ActiveFault)| {
            matches!(active, ActiveFault::Host(on) if *on == host)
                && self.has_pool_fault(host, self.faults[*number].kind)
        };
        let cuts: Vec<_> =
            self.active_faults.iter().filter(|entry| is_cut(*entry)).map(|(number, _)| *number).collect();
        if cuts.is_empty() || !self.failover_setup().has_aimed_faults || !self.side_rng.chance(30) {
            return;
        }
        let pause = self.side_rng.within(100..1500);
        for number in cuts {
            self.schedule_after(pause, Event::EndFault(number));
        }
        if self.side_rng.chance(40) {
            return self.add_fault(Fault::on_host(FaultKind::LeaderCrash, host, self.now, 3000));
        }
        for witness in (0..self.hosts.len()).filter(|witness| *witness != host) {
            self.add_fault(Fault::on_host(FaultKind::SlowPool, witness, self.now, 5000));
        }
    }

    /// A VM has got a host, whose keeper may learn of it late.
    pub(super) fn aim_fault_at_order(&mut self, host: usize) {
        if self.now > SETUP_END && self.failover_setup().has_aimed_faults && self.side_rng.chance(20) {
            let kind = *self.side_rng.pick(&[FaultKind::KeeperStalled, FaultKind::KeeperKilled]);
            let duration = kind.draw_duration(&mut self.side_rng);
            self.add_fault(Fault::on_host(kind, host, self.now, duration));
        }
    }

    /// Loses one end of a migration for the rest of the faults.
    pub(super) fn aim_loss_at_migration(&mut self, ends: [usize; 2]) {
        if self.side_rng.chance(8) {
            let (host, starts_at) = (*self.side_rng.pick(&ends), self.now + self.side_rng.within(0..100));
            let kinds: [&[FaultKind]; 2] = [&[FaultKind::PowerCut], &[FaultKind::HostDisconnected, FaultKind::PoolCut]];
            for kind in *self.side_rng.pick(&kinds) {
                self.add_fault(Fault::on_host(*kind, host, starts_at, u64::MAX));
            }
        }
    }

    /// The worst case for the watchdog: the keeper stalls after its last check, feeds late, stalls again, and dies.
    pub(super) fn aim_faults_at_lease_end(&mut self, host: usize, lease_end: u64, timeout: u64) {
        if !self.failover_setup().has_aimed_faults || !self.side_rng.chance(30) {
            return;
        }
        let mut starts_at = lease_end - self.side_rng.within(1..100);
        for kind in [FaultKind::KeeperStalled, FaultKind::KeeperStalled, FaultKind::KeeperKilled] {
            let duration = timeout - self.side_rng.within(1..100);
            let duration = if kind == FaultKind::KeeperKilled { 2 * duration } else { duration };
            self.add_fault(Fault::on_host(kind, host, starts_at, duration));
            starts_at += duration - 1;
        }
    }

    /// Shortens or drops a fault that would outlast the others.
    fn add_fault(&mut self, fault: Fault) {
        let end = self.settings.aimed_faults_end_at;
        if fault.starts_at + 1000 < end {
            self.faults.push(Fault { duration: fault.duration.min(end - fault.starts_at), ..fault });
            self.schedule_at(fault.starts_at, Event::StartFault(self.faults.len() - 1));
        }
    }
}
