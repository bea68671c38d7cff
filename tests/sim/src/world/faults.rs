//! Injects faults and ends them.

use berth_host::agent::{Agent, Input};
use berth_model::host::Host;
use berth_model::vm::{DomainState, StopReason};
use berth_model::{Condition, ConditionStatus, HostUid, Incarnation, Name, Uid, VmUid};

use super::ledger::{complete_records_len, vms_that_may_have_run};
use super::member::Member;
use super::{Event, MEMBER_COUNT, World, failover, specs};
use crate::bugs::InjectedBug;
use crate::checker::StartEvidence;
use crate::plan::{Fault, FaultKind};
use crate::tally::EventGroup;

/// What a fault affects, with the data that is needed to end it.
#[derive(Debug)]
pub(crate) enum ActiveFault {
    /// No particular controller or host.
    Untargeted,
    Member(usize),
    AllMembers,
    /// The clock of a controller or of all machines, with its offset.
    Clock(Option<usize>, i64),
    Host(usize),
    /// A host's data, with its previous identity and ledger.
    Data(usize, HostUid, Vec<u8>),
    /// A second host with the name of another.
    Duplicate(usize, usize),
}

/// Maximum number of backups.
const MAX_BACKUPS: usize = 5;

impl World {
    /// Stores a backup for a later restore. Skipped while a host is not registered yet: after a restore, the cluster could not
    /// wait for that host's report.
    pub(crate) fn back_up(&mut self) {
        let state = self.latest_state();
        let knows_all = self.hosts.iter().all(|host| host.is_duplicate || state.hosts.contains_key(&host.uid));
        if state.info.is_some() && knows_all {
            let cluster = self.latest_state().clone();
            let applied = self.members[..MEMBER_COUNT].iter().map(|member| member.applied_index).max().unwrap_or(0);
            self.backups.push((applied, cluster));
            if self.backups.len() > MAX_BACKUPS {
                self.backups.remove(0);
            }
        }
    }

    /// The manual asks for a new backup after a host has joined, which includes one that has replaced another.
    fn discard_backups_without(&mut self, host: usize) {
        let uid = self.hosts[host].uid;
        self.backups.retain(|(_, backup)| backup.hosts.contains_key(&uid));
    }

    pub(super) fn start_fault(&mut self, number: usize) {
        let fault = self.faults[number];
        let Some(active) = self.inject(fault) else { return };
        self.checker.count_event(EventGroup::Fault, fault.kind.name());
        self.checker.record_event(format_args!("FAULT {} for {} ms: {active:?}", fault.kind.name(), fault.duration));
        self.active_faults.insert(number, active);
        self.schedule_after(fault.duration, Event::EndFault(number));
    }

    /// The host that a fault affects, if it has power.
    pub(super) fn victim(&self, fault: Fault) -> Option<usize> {
        if let Some(aim) = fault.aim {
            return Some(aim.host).filter(|host| self.hosts[*host].is_on && !self.hosts[*host].is_duplicate);
        }
        let on: Vec<_> =
            (0..self.hosts.len()).filter(|host| self.hosts[*host].is_on && !self.hosts[*host].is_duplicate).collect();
        let at = usize::try_from(fault.target_selector % (on.len().max(1) as u64)).unwrap_or(0);
        on.get(at).copied()
    }

    fn inject(&mut self, fault: Fault) -> Option<ActiveFault> {
        let some_member = usize::try_from(fault.target_selector % 3).unwrap_or(0);
        Some(match fault.kind {
            FaultKind::LeaderCrash => {
                let leader = self.log.leader?;
                self.crash_member(leader);
                ActiveFault::Member(leader)
            }
            FaultKind::LeaderIsolated => {
                let leader = self.log.leader?;
                self.members[leader].isolation_faults += 1;
                self.update_leadership();
                // A partition between controllers often affects hosts too: some reconnect, perhaps to the former leader.
                for host in 0..self.hosts.len() {
                    if self.rng.chance(50) {
                        let pause = self.rng.within(200..6000);
                        self.schedule_after(pause, Event::ResetConnections(host));
                    }
                }
                ActiveFault::Member(leader)
            }
            FaultKind::FollowerCrash => {
                let follower = (some_member..some_member + MEMBER_COUNT)
                    .map(|member| member % MEMBER_COUNT)
                    .find(|member| self.log.leader != Some(*member) && self.members[*member].is_up())?;
                self.crash_member(follower);
                ActiveFault::Member(follower)
            }
            FaultKind::AllControllersCrash => {
                (0..MEMBER_COUNT).for_each(|member| self.crash_member(member));
                ActiveFault::AllMembers
            }
            FaultKind::Transfer => {
                self.log.leader?;
                self.transfer_leadership();
                ActiveFault::Untargeted
            }
            FaultKind::LostAnswers => {
                self.lost_answer_faults += 1;
                ActiveFault::Untargeted
            }
            FaultKind::SlowMember => {
                self.members[some_member].slow_apply_faults += 1;
                ActiveFault::Member(some_member)
            }
            FaultKind::KeyMissing => {
                let member = self.log.leader.unwrap_or(some_member);
                self.members[member].missing_key_faults += 1;
                // Desired sets then lack the VMs whose secrets cannot be decrypted, so hosts lose what they know about these
                // VMs' runs.
                self.checker.clear_clean_shutdowns(None);
                self.restart_member_now(member);
                ActiveFault::Member(member)
            }
            FaultKind::ClockStep => self.step_clock(some_member)?,
            FaultKind::DuplicateHost => {
                let host = self.victim(fault)?;
                if self.hosts.iter().any(|host| host.is_duplicate) {
                    return None;
                }
                let (name, shape): (Name, _) = (self.hosts[host].name.clone(), self.hosts[host].hardware);
                let duplicate = self.install_host(name, shape, true);
                ActiveFault::Duplicate(host, duplicate)
            }
            FaultKind::LeaderFrozen | FaultKind::LeaderStranded => self.cut_off_leader(fault)?,
            FaultKind::Restore => self.restore()?,
            FaultKind::ZombieController => self.start_zombie(some_member)?,
            FaultKind::HostDisconnected
            | FaultKind::UplinkCut
            | FaultKind::DownlinkCut
            | FaultKind::PeerLinkCut
            | FaultKind::SlowNetwork
            | FaultKind::DaemonKilled
            | FaultKind::LedgerMissing
            | FaultKind::PowerCut
            | FaultKind::CapacityReduced
            | FaultKind::SlowDisk
            | FaultKind::MemoryShort
            | FaultKind::LibvirtDown
            | FaultKind::DomainsLost
            | FaultKind::EventsLost
            | FaultKind::StepsFail
            | FaultKind::GuestCrash
            | FaultKind::GuestShutdown
            | FaultKind::GuestPanic
            | FaultKind::ShutdownIgnored => self.inject_on_host(fault)?,
            FaultKind::HostFrozen
            | FaultKind::KeeperKilled
            | FaultKind::KeeperStalled
            | FaultKind::PoolCut
            | FaultKind::PoolHung
            | FaultKind::PoolFails
            | FaultKind::SecondPoolCut
            | FaultKind::CertificateExpired
            | FaultKind::Reinstalled
            | FaultKind::SlowPool => {
                let host = self.victim(fault)?;
                self.start_failover_fault(host, fault);
                ActiveFault::Host(host)
            }
        })
    }

    fn inject_on_host(&mut self, fault: Fault) -> Option<ActiveFault> {
        let number = self.victim(fault)?;
        let wall = self.wall_clock_time();
        let host = &mut self.hosts[number];
        match fault.kind {
            FaultKind::HostDisconnected => {
                (host.uplink_faults, host.downlink_faults) = (host.uplink_faults + 1, host.downlink_faults + 1);
            }
            FaultKind::UplinkCut => host.uplink_faults += 1,
            FaultKind::DownlinkCut => host.downlink_faults += 1,
            FaultKind::PeerLinkCut => host.peer_link_faults += 1,
            FaultKind::SlowNetwork => host.slow_network_faults += 1,
            FaultKind::SlowDisk => host.slow_disk_faults += 1,
            FaultKind::MemoryShort => self.report_memory(number, true),
            FaultKind::EventsLost => host.lost_event_faults += 1,
            FaultKind::StepsFail => host.failing_step_faults += 1,
            FaultKind::ShutdownIgnored => host.ignored_shutdown_faults += 1,
            FaultKind::LibvirtDown => {
                host.libvirt_down_faults += 1;
                host.machine.set_reachable(false);
                self.interrupt_migrations(number);
            }
            FaultKind::DaemonKilled => {
                host.agent.as_ref()?;
                self.kill_daemon(number);
                self.start_daemon_soon(number);
            }
            FaultKind::LedgerMissing => {
                if host.ledger.is_empty()
                    || self
                        .active_faults
                        .values()
                        .any(|other| matches!(other, ActiveFault::Data(affected, ..) if *affected == number))
                {
                    return None;
                }
                self.kill_daemon(number);
                let uid = HostUid(Uid::from_bits(self.rng.next_u128()));
                self.host_by_uid.insert(uid, number);
                let host = &mut self.hosts[number];
                let (old, data) = (std::mem::replace(&mut host.uid, uid), std::mem::take(&mut host.ledger));
                self.start_daemon_soon(number);
                return Some(ActiveFault::Data(number, old, data));
            }
            FaultKind::PowerCut => self.lose_power(number),
            FaultKind::CapacityReduced => {
                if host.has_reduced_capacity {
                    return None;
                }
                self.lose_power(number);
                let host = &mut self.hosts[number];
                host.has_reduced_capacity = true;
                host.machine
                    .replace_hardware(specs::inventory(specs::half_machine(host.hardware), self.settings.scope));
                self.power_up(number);
            }
            FaultKind::DomainsLost => {
                let defined: Vec<_> = host.machine.domains().keys().copied().collect();
                for vm in defined {
                    if self.rng.chance(40) {
                        self.change_domain(number, vm, |machine| machine.lose_domain(vm));
                        self.checker.lose_start_evidence(number, vm, StartEvidence::Domain);
                    }
                }
                self.checker.clear_clean_shutdowns(Some(number));
            }
            FaultKind::GuestCrash | FaultKind::GuestShutdown | FaultKind::GuestPanic => {
                let defined: Vec<_> = host.machine.domains().keys().copied().collect();
                let is_victim = |vm: &VmUid| {
                    host.machine.is_active(*vm) && fault.aim.and_then(|aim| aim.vm).is_none_or(|aimed| aimed == *vm)
                };
                let active: Vec<_> = defined.into_iter().filter(is_victim).collect();
                let vm = self.rng.try_pick(&active).copied()?;
                let domain = &self.hosts[number].machine.domains()[&vm];
                let (state, stamp, run) =
                    (domain.state, domain.spec.metadata.stamp, domain.spec.metadata.restart_count);
                let is_recorded = self.has_recorded_run(number, vm);
                match fault.kind {
                    FaultKind::GuestPanic => {
                        self.change_domain(number, vm, |machine| machine.guest_panics(vm, Some(wall)));
                    }
                    // A paused guest cannot shut down.
                    FaultKind::GuestShutdown if state != DomainState::Running => return None,
                    FaultKind::GuestShutdown => {
                        self.change_domain(number, vm, |machine| {
                            machine.guest_ends(vm, StopReason::GuestShutdown, Some(wall));
                        });
                        // If the host has not stored yet that the guest runs, it may mistake the shutdown for that of an
                        // earlier run.
                        if is_recorded {
                            self.checker.record_clean_shutdown(number, vm, stamp, run);
                        }
                    }
                    _ => {
                        self.change_domain(number, vm, |machine| {
                            machine.guest_ends(vm, StopReason::Crashed, Some(wall));
                        });
                    }
                }
            }
            other => unreachable!("{other:?} is injected elsewhere"),
        }
        Some(ActiveFault::Host(number))
    }

    pub(super) fn end_fault(&mut self, number: usize) {
        if let Some(ActiveFault::Data(host, ..) | ActiveFault::Duplicate(host, _)) = self.active_faults.get(&number)
            && self.latest_state().host_by_name(&self.hosts[*host].name).is_none()
        {
            // The operator keeps the identity that has the name, and either may still get it.
            return self.schedule_after(1000, Event::EndFault(number));
        }
        let Some(active) = self.active_faults.remove(&number) else { return };
        let Fault { kind, duration, .. } = self.faults[number];
        self.checker.record_event(format_args!("end of fault {}", kind.name()));
        match active {
            ActiveFault::Untargeted => {
                if kind == FaultKind::LostAnswers {
                    self.lost_answer_faults -= 1;
                }
            }
            ActiveFault::Member(member) => self.end_member_fault(kind, member),
            ActiveFault::AllMembers => (0..MEMBER_COUNT).for_each(|member| self.restart_member(member)),
            ActiveFault::Clock(member, offset) => self.move_clock(member, -offset),
            ActiveFault::Host(host) => self.end_host_fault(kind, host, duration),
            // Without its data it joined as a new host, before the old one was registered: it remains the new host.
            ActiveFault::Data(host, ..) if self.latest_state().hosts.contains_key(&self.hosts[host].uid) => {
                self.discard_backups_without(host);
            }
            ActiveFault::Data(host, uid, mut data) => {
                self.kill_daemon(host);
                if self.rng.chance(30) {
                    // The restored data is a copy from shortly before the fault.
                    let kept = data.len() - self.rng.index(data.len() / 4 + 1);
                    let recorded = vms_that_may_have_run(&data);
                    data.truncate(complete_records_len(&data[..kept]));
                    for vm in recorded.difference(&vms_that_may_have_run(&data)) {
                        self.checker.lose_start_evidence(host, *vm, StartEvidence::LedgerRecord);
                    }
                    self.checker.count_event(EventGroup::Other, "older data restored");
                }
                (self.hosts[host].uid, self.hosts[host].ledger) = (uid, data);
                self.start_daemon_soon(host);
            }
            ActiveFault::Duplicate(host, duplicate) => {
                // Switch off the host that the cluster does not know.
                let defined =
                    self.latest_state().host_by_name(&self.hosts[duplicate].name).map(|defined| defined.uid());
                let switched_off = if defined == Some(self.hosts[duplicate].uid) { host } else { duplicate };
                if self.hosts[switched_off].is_on {
                    self.lose_power(switched_off);
                }
                (self.hosts[host].is_duplicate, self.hosts[duplicate].is_duplicate) =
                    (switched_off == host, switched_off == duplicate);
                if switched_off == host {
                    self.discard_backups_without(duplicate);
                }
            }
        }
    }

    fn end_member_fault(&mut self, kind: FaultKind, member: usize) {
        match kind {
            FaultKind::LeaderIsolated | FaultKind::LeaderFrozen | FaultKind::LeaderStranded => {
                self.members[member].is_stranded = false;
                self.members[member].isolation_faults -= 1;
                self.rejoin(member);
                self.update_leadership();
            }
            FaultKind::SlowMember => {
                self.members[member].slow_apply_faults -= 1;
                let upto = self.log.committed_index();
                self.schedule_after(1, Event::CatchUp { member, upto });
            }
            FaultKind::KeyMissing => {
                self.members[member].missing_key_faults -= 1;
                self.checker.clear_clean_shutdowns(None);
                self.restart_member_now(member);
            }
            FaultKind::ZombieController => {
                let open: Vec<_> = self.members[MEMBER_COUNT].sessions.keys().copied().collect();
                for connection in open {
                    self.end_session(MEMBER_COUNT, connection, None);
                }
                self.members.truncate(MEMBER_COUNT);
                self.member_replaced_by_zombie = None;
                self.restart_member(member);
            }
            _ => self.restart_member(member),
        }
    }

    fn report_memory(&mut self, number: usize, is_short: bool) {
        let condition = Condition {
            kind: Host::MEMORY_CONDITION.into(),
            status: ConditionStatus::from_bool(!is_short),
            reason: if is_short { Host::SHORT_OF_MEMORY } else { "Enough" }.into(),
            message: String::new(),
            since: self.wall_clock_time(),
        };
        self.feed_agent_if_current(number, self.hosts[number].daemon_start_count, Input::Conditions(vec![condition]));
    }

    fn end_host_fault(&mut self, kind: FaultKind, number: usize, lasted: u64) {
        let host = &mut self.hosts[number];
        match kind {
            FaultKind::HostDisconnected => {
                (host.uplink_faults, host.downlink_faults) = (host.uplink_faults - 1, host.downlink_faults - 1);
            }
            FaultKind::UplinkCut => host.uplink_faults -= 1,
            FaultKind::DownlinkCut => host.downlink_faults -= 1,
            FaultKind::PeerLinkCut => host.peer_link_faults -= 1,
            FaultKind::SlowNetwork => host.slow_network_faults -= 1,
            FaultKind::SlowDisk => host.slow_disk_faults -= 1,
            FaultKind::MemoryShort => self.report_memory(number, false),
            FaultKind::EventsLost => host.lost_event_faults -= 1,
            FaultKind::StepsFail => host.failing_step_faults -= 1,
            FaultKind::ShutdownIgnored => host.ignored_shutdown_faults -= 1,
            FaultKind::LibvirtDown => {
                host.libvirt_down_faults -= 1;
                host.machine.set_reachable(host.libvirt_down_faults == 0);
            }
            FaultKind::PowerCut => self.power_up(number),
            FaultKind::CapacityReduced => {
                let was_on = host.is_on;
                if was_on {
                    self.lose_power(number);
                }
                let host = &mut self.hosts[number];
                host.has_reduced_capacity = false;
                host.machine.replace_hardware(specs::inventory(host.hardware, self.settings.scope));
                if was_on {
                    self.power_up(number);
                }
            }
            _ => self.end_failover_fault(number, kind),
        }
        if matches!(kind, FaultKind::HostDisconnected | FaultKind::UplinkCut | FaultKind::DownlinkCut) {
            self.end_partition(number, lasted);
        }
    }

    /// Restarts a controller immediately.
    fn restart_member_now(&mut self, member: usize) {
        self.crash_member(member);
        self.restart_member(member);
    }

    /// Stops all controllers, restores an older state, and starts them again.
    fn restore(&mut self) -> Option<ActiveFault> {
        let at = self.rng.index(self.backups.len().max(1));
        let (index, backup) = self.backups.get(at).cloned()?;
        let present = self.latest_state().clone();
        let incarnation = present.info?.incarnation;
        let term = self.log.term;
        (0..MEMBER_COUNT).for_each(|member| self.crash_member(member));
        let (now, random) = (self.wall_clock_time(), self.rng.next_u64());
        let mut renewed =
            berth_state::restore::start_next_incarnation(&backup, now, random, Incarnation(incarnation.0 + 1));
        if self.settings.injected_bug == Some(InjectedBug::FenceAfterRestore) {
            failover::bugs::keep_hosts_of_backup(&mut renewed, &backup);
        }
        self.await_reports_after_restore();
        self.reset_log();
        let committed = self.log.committed_index();
        for member in &mut self.members[..MEMBER_COUNT] {
            member.cluster = renewed.clone();
            member.applied_index = committed;
        }
        self.checker.state_restored(index);
        self.backups.clear();
        self.restored_at = self.now;
        self.state_before_restore = Some((present, term));
        for member in 0..MEMBER_COUNT {
            self.restart_member(member);
        }
        Some(ActiveFault::Untargeted)
    }

    /// Starts a controller from before a restore, once all hosts know the new incarnation: before that,
    /// hosts cannot recognise that it is outdated.
    fn start_zombie(&mut self, replaced_member: usize) -> Option<ActiveFault> {
        let incarnation = self.latest_state().info?.incarnation;
        let knows_incarnation = |agent: &Agent| {
            agent.ledger().cluster().is_some_and(|(_, known_incarnation, _)| known_incarnation == incarnation)
        };
        let all_know =
            self.hosts.iter().all(|host| host.is_duplicate || host.agent.as_ref().is_some_and(knows_incarnation));
        let (old_state, term) =
            self.state_before_restore.clone().filter(|_| all_know && self.members.len() == MEMBER_COUNT)?;
        self.crash_member(replaced_member);
        self.members.push(Member::zombie(old_state, term + 1));
        self.member_replaced_by_zombie = Some(replaced_member);
        // All connections break, and all hosts reconnect.
        for member in 0..MEMBER_COUNT {
            let open: Vec<_> = self.members[member].sessions.keys().copied().collect();
            for connection in open {
                self.end_session(member, connection, None);
            }
        }
        Some(ActiveFault::Member(replaced_member))
    }
}
