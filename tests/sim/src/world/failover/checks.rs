//! The invariants of failover. Most are stricter than "one host per VM", because a broken rule rarely meets a second start.

use berth_control::failover::worst_case;
use berth_model::failover::{FenceProof, KeeperStatus};
use berth_model::session::ToHost;
use berth_model::vm::Vm;
use berth_model::{HostUid, VmUid};
use berth_state::failover::FailoverCommand;
use berth_state::{Batch, Body, Change, CommandAnswer, ObjectVersions};

use super::FailoverEvent;
use crate::plan::failover::SETUP_END;
use crate::tally::EventGroup;
use crate::world::World;

const NO_LEASE: &str = "a fenced host has no lease";
const SPARES_VMS: &str = "a keeper spares the VMs of a host that is in touch";
/// Upper limit of the age of a healthy leader's confirmation, in milliseconds.
const CONFIRMATION_AGE: u64 = 2000;

impl World {
    /// An entry was applied for the first time.
    pub(in crate::world) fn check_failover_after_entry(
        &mut self,
        (batch, answers): (&Batch, &[CommandAnswer]),
        changes: &[Change],
    ) {
        if self.settings.failover.is_none() {
            return;
        }
        for (command, _) in batch.commands.iter().zip(answers).filter(|(_, answer)| answer.result.is_ok()) {
            match &command.body {
                Body::ReportHost { facts, .. } => {
                    self.failover.unreported_hosts.remove(&self.host_by_uid[&facts.uid]);
                }
                Body::Assign { host, .. } => self.aim_fault_at_order(self.host_by_uid[host]),
                Body::Failover(command) => self.check_failover_command(command, changes),
                _ => {}
            }
        }
        for change in changes {
            match &change.object {
                ObjectVersions::Host { before: Some(before), after: Some(after) }
                    if after.failover.fence.is_none()
                        && before.failover.fence.is_some_and(|fence| fence.proof.is_none()) =>
                {
                    self.checker.count_event(EventGroup::Failover, "fence cancelled");
                }
                ObjectVersions::NetworkObject { before: Some(before), after: Some(after) } => {
                    self.check_move_of_address(before, after);
                }
                ObjectVersions::Migration { before: Some(before), after: Some(after) }
                    if before.state != after.state =>
                {
                    if let Some(target) = &after.target {
                        self.aim_loss_at_migration([after.source, target.host].map(|host| self.host_by_uid[&host]));
                    }
                }
                _ => {}
            }
        }
        for host in 0..self.hosts.len() {
            self.check_guests_are_guarded(host);
        }
    }

    fn check_failover_command(&mut self, command: &FailoverCommand, changes: &[Change]) {
        match command {
            FailoverCommand::Fence { host: uid } => {
                let host = self.host_by_uid[uid];
                self.checker.record_event(format_args!("the fence of host {host} begins"));
                if let Some(silent) = self.failover.unreported_hosts.first() {
                    let details = format_args!("host {host} is fenced before host {silent} has reported");
                    self.checker.record_violation("no fence after a restore until all hosts have reported", details);
                }
                // The leader cannot see the counts of a keeper that has not confirmed its slots.
                let is_unconfirmed = self.latest_state().hosts[uid].failover.confirmed_guard().is_none();
                self.hosts[host].trouble.has_missed_counts |= is_unconfirmed;
                self.aim_count_at_revocation(host);
                self.aim_faults_at_fence(host);
            }
            FailoverCommand::CompleteFence { host, proof, .. } => {
                self.check_completed_fence(*host, *proof, changes);
                self.aim_faults_at_fence(self.host_by_uid[host]);
            }
            FailoverCommand::SetHold { vm, to: Some(berth_model::vm::Hold::LostPool(_)), .. } => {
                self.check_giving_up(*vm);
            }
            FailoverCommand::ReleaseVm { vm } => self.check_release(*vm),
            FailoverCommand::UpdateGuard { host } if self.now > SETUP_END => {
                self.aim_faults_at_fence(self.host_by_uid[host]);
            }
            _ => {}
        }
    }

    fn check_completed_fence(&mut self, uid: HostUid, proof: FenceProof, changes: &[Change]) {
        let host = self.host_by_uid[&uid];
        self.checker.record_event(format_args!("the fence of host {host} is complete by {proof:?}"));
        let name = if proof == FenceProof::Lease { "fenced by lease" } else { "fenced by BMC" };
        self.checker.count_event(EventGroup::Failover, name);
        let is_here = |vm: &Vm| vm.assignment.as_ref().is_some_and(|assignment| assignment.host == uid);
        for change in changes {
            match &change.object {
                ObjectVersions::Vm { before: Some(before), after: Some(after) }
                    if is_here(before) && !is_here(after) =>
                {
                    self.checker.count_event(EventGroup::Failover, "VM evicted");
                    if self.hosts[host].machine.is_active(after.uid()) {
                        let details = format_args!("{} still has its QEMU on host {host}", after.uid());
                        self.checker.record_violation("a fenced host runs no protected VM", details);
                    }
                    self.give_up_disposable_disk(after);
                }
                ObjectVersions::Migration { .. } => self.checker.count_event(EventGroup::Failover, "migration fenced"),
                _ => {}
            }
        }
        let keeper = &self.hosts[host].keeper.value;
        let Some((end, timeout)) = keeper.lease_end().zip(keeper.watchdog()) else { return };
        let last_reset = end.as_millis() + 3 * timeout.0;
        if proof == FenceProof::Lease && self.clocks(host).boot.as_millis() < last_reset {
            let details =
                format_args!("a stalled keeper could keep host {host} running until {last_reset} ms of its boot");
            self.checker.record_violation(NO_LEASE, details);
        }
    }

    pub(super) fn check_lease_of_fenced_host(&mut self, host: usize) {
        let fence = self.latest_state().hosts.get(&self.hosts[host].uid).and_then(|stored| stored.failover.fence);
        if fence.is_some_and(|fence| fence.proof == Some(FenceProof::Lease))
            && self.hosts[host].keeper.value.lease_end() > Some(self.clocks(host).boot)
        {
            self.checker.record_violation(NO_LEASE, format_args!("host {host} has got one after its VMs were evicted"));
        }
    }

    /// Checks what the state believes against the keeper (invariant: Only a guarded VM fails over by lease).
    pub(in crate::world) fn check_guests_are_guarded(&mut self, number: usize) {
        let (state, host) = (self.latest_state(), &self.hosts[number]);
        let Some(stored) = state.hosts.get(&host.uid).filter(|stored| stored.failover.guard.is_some()) else { return };
        let order = host.keeper.value.order().filter(|order| order.stops_vms && host.keeper.reset_at.is_some());
        let is_unguarded = |vm: &VmUid| host.guests.contains(vm) && order.is_none_or(|order| !order.vms.contains(vm));
        let believed =
            state.protected_vms_on(host.uid).filter(|vm| stored.failover.is_stopped_by_keeper(vm.protected_since));
        let unguarded = believed.map(|vm| vm.uid()).find(is_unguarded);
        if let Some(vm) = unguarded {
            let details = format_args!("{vm} runs on host {number}, whose keeper would not stop it");
            self.checker.record_violation("only a guarded VM fails over by lease", details);
        }
    }

    /// Notes what a message from a controller means for the checks of the keeper, whatever the daemon does with it.
    pub(in crate::world) fn note_message_for_keeper(
        &mut self,
        (host, member): (usize, usize),
        message: &ToHost,
        heartbeat_sent_at: Option<u64>,
    ) {
        let is_awake = self.is_keeper_awake(host);
        let term = self.members.get(member).and_then(|member| member.leader_term.as_ref());
        let healthy_since =
            term.filter(|_| self.log.leader == Some(member)).map(|term| term.started_at + CONFIRMATION_AGE);
        let keeper = &mut self.hosts[host].keeper;
        match message {
            ToHost::Keeper(order) => {
                keeper.is_released = is_awake && order.as_ref().is_none_or(|order| !order.stops_vms);
            }
            ToHost::HeartbeatAck { may_start_for, .. } if may_start_for.0 > 0 && is_awake && !keeper.is_released => {
                let sent_at = heartbeat_sent_at.filter(|sent_at| healthy_since.is_some_and(|since| since <= *sent_at));
                keeper.leader_reached_at = keeper.leader_reached_at.max(sent_at);
            }
            _ => {}
        }
    }

    pub(super) fn check_kill(&mut self, host: usize, vm: VmUid) {
        let keeper = &self.hosts[host].keeper;
        let lease = keeper.value.order().map_or(0, |order| order.lease.0);
        let has_reached_leader = keeper.leader_reached_at.is_some_and(|at| self.now + CONFIRMATION_AGE < at + lease);
        if let Some(reason) =
            self.reason_to_spare(host).or_else(|| has_reached_leader.then_some("it reaches the leader"))
        {
            self.checker.record_violation(SPARES_VMS, format_args!("{vm} is killed on host {host}, although {reason}"));
        }
    }

    /// A host that reaches the leader may be reset: its keeper may have stalled.
    pub(super) fn check_reset(&mut self, host: usize) {
        if let Some(reason) = self.reason_to_spare(host) {
            self.checker.record_violation(SPARES_VMS, format_args!("host {host} is reset, although {reason}"));
        }
    }

    fn reason_to_spare(&self, host: usize) -> Option<&'static str> {
        let host = &self.hosts[host];
        if host.keeper.is_released {
            return Some("its keeper was told to stop no VMs");
        }
        (!host.trouble.has_missed_counts).then_some("it has always reached its pools")
    }

    /// Sets the deadlines that `berth ha explain` would print for the VMs of a host.
    pub(super) fn expect_failover(&mut self, host: usize) {
        let state = self.latest_state().clone();
        let Some(stored) = state.hosts.get(&self.hosts[host].uid) else { return };
        let of_bmc = self.time_to_switch_off(host).filter(|_| stored.failover.has_verified_bmc());
        for vm in state.protected_vms_on(stored.uid()) {
            let worst_case = |proof, extra: Option<u64>| {
                let extra = extra.filter(|_| state.recovery_obstacle(vm, stored, proof).is_none())?;
                Some(worst_case::total(&worst_case::terms(&state, vm, proof)).0 + extra)
            };
            let worst_cases = [worst_case(FenceProof::Lease, Some(0)), worst_case(FenceProof::Bmc, of_bmc)];
            if let Some(worst_case) = worst_cases.into_iter().flatten().min() {
                let event = FailoverEvent::FailoverDue { host, vm: vm.uid() };
                self.schedule_failover(self.now + worst_case, event);
            }
        }
    }

    pub(super) fn check_failover_time(&mut self, number: usize, vm: VmUid) {
        let host = &self.hosts[number];
        let assignment = self.latest_state().vms.get(&vm).and_then(|vm| vm.assignment.as_ref());
        if assignment.is_some_and(|assignment| assignment.host != host.uid) {
            self.checker.count_event(EventGroup::Failover, "failover in time");
        } else {
            let details = format_args!("{vm} of host {number} has no other host");
            self.checker.record_violation("a failover takes at most its worst case", details);
        }
    }

    /// Finds a fence that has not ended, or a keeper that does not follow the order that the state has for it.
    pub(in crate::world) fn find_unsettled_keeper(&self) -> Option<String> {
        self.settings.failover.as_ref()?;
        let state = self.latest_state();
        if state.shutdown().is_some() || state.held_vms().next().is_some() {
            return Some(format!("{:?}; {} VMs are held", state.shutdown(), state.held_vms().count()));
        }
        self.hosts.iter().enumerate().find_map(|(number, host)| {
            let stored = state.hosts.get(&host.uid)?;
            let order = state.keeper_order(stored);
            let status =
                order.as_ref().map_or(KeeperStatus::Idle, |order| KeeperStatus::Armed { version: order.version });
            let is_settled = stored.failover.fence.is_none()
                && !state.is_guard_outdated(stored)
                && host.keeper.value.order() == order.as_ref()
                && stored.failover.keeper == status;
            (!is_settled)
                .then(|| format!("host {number} has {:?}, and its keeper {:?}", stored.failover, host.keeper.value))
        })
    }

    pub(in crate::world) fn await_reports_after_restore(&mut self) {
        self.failover.unreported_hosts = (0..self.hosts.len()).collect();
    }
}
