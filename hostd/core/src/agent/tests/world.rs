//! A simulated environment for one agent: a controller, a disk and a hypervisor, which work or fail as the test wants.
//!
//! Every output of the agent is checked against the state of this environment, never against the agent's own state.

mod checks;
mod hypervisor;
mod migration;

use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::Orphan;
use berth_model::session::{DesiredEntry, DesiredVm, Report, ToController, ToHost, VmReport};
use berth_model::vm::{DeviceKey, StopReason};
use berth_model::{BootId, Millis, Revision, Stamp, VmUid};

use self::hypervisor::unreachable_error;
use crate::agent::{Agent, Identity, Input, Output, StepResult};
use crate::backend::ObservedDomain;
use crate::clock::Now;
use crate::expected_nics::ExpectedNics;
use crate::ledger::{Ledger, LedgerRecord};
use crate::session::{ConnectionId, Options};
use crate::step::Step;
use crate::testing::{host, identity, images, inventory, now_at_millis, welcome};

/// Work that the agent requested and that is not finished yet.
#[derive(Clone, Debug)]
pub(super) enum PendingWork {
    Connect(ConnectionId),
    Persist(u64, Vec<LedgerRecord>),
    Execute(Step),
    Scan(u64),
    CheckLeftovers(VmUid),
}

/// Result of a piece of work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WorkResult {
    Success,
    /// The step was rejected and had no effect.
    Failed,
    /// The step had its effect, but the answer was lost.
    AnswerLost,
    /// The step had no effect, and there is no answer.
    Unreachable,
    /// The guest ignores a shutdown or detach request, or a removal leaves the disk behind, without an error.
    GuestIgnores,
}

/// The leader's side of a connection.
#[derive(Clone, Debug, Default)]
struct LeaderSession {
    welcome_sent: bool,
    desired_set_sent: bool,
    /// Heartbeats with the times at which the host sent them.
    heartbeats: Vec<(u64, u64)>,
    lease_expires_at: u64,
    unacked_report: Option<u64>,
    reports: Vec<Report>,
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) agent: Agent,
    pub(super) now_millis: u64,
    boot_count: u32,
    pub(super) stored_records: Vec<LedgerRecord>,
    pub(super) pending: Vec<PendingWork>,
    pub(super) domains: BTreeMap<VmUid, ObservedDomain>,
    pub(super) overlays: BTreeSet<VmUid>,
    /// Existing taps, by VM and NIC.
    pub(super) taps: BTreeSet<(VmUid, DeviceKey)>,
    expected_nics: ExpectedNics,
    /// The desired set of this host.
    pub(super) desired_set: BTreeMap<VmUid, DesiredEntry>,
    connection: Option<ConnectionId>,
    leader: LeaderSession,
    term: u64,
    next_epoch: u64,
    /// The leader's view of the VMs, from committed reports.
    pub(super) reported_vms: BTreeMap<VmUid, VmReport>,
    pub(super) orphans: Vec<Orphan>,
    /// The orphans whose placement was ever reported, which an adoption needs.
    pub(super) adoptable_orphans: Vec<VmUid>,
    /// VMs with a step in progress.
    busy_vms: BTreeSet<VmUid>,
    /// For each VM, the number of the last scan that began before its last step ended, other than a step that only prepared
    /// a start.
    last_stale_scan: BTreeMap<VmUid, u64>,
    last_scan_started: u64,
    last_successful_scan: Option<u64>,
    shutdown_requested_at: BTreeMap<VmUid, u64>,
    pub(super) step_count: usize,
    pub(super) start_count: usize,
    /// Number of starts for each placement.
    starts_by_placement: BTreeMap<(VmUid, Stamp), usize>,
    /// Whether the machine is shutting down.
    pub(super) host_shuts_down: bool,
    /// Whether the agent said that the machine may go down.
    pub(super) vms_shut_down: bool,
    /// When the agent wants to be woken.
    pub(super) wake_at: Option<u64>,
    pub(super) migration: migration::MigrationSide,
}

fn start_agent(disk: &[LedgerRecord], last_arrival: Option<berth_model::Uid>, boots: u32, now: Now) -> Agent {
    let mut ledger = Ledger::replay(disk.iter().cloned()).unwrap_or_else(|| Ledger::new(host()));
    ledger.recall_arrivals(|_| last_arrival);
    let me = Identity { boot_id: BootId(format!("boot-{boots}")), ..identity() };
    let options = Options::new(vec!["c1".into(), "c2".into(), "c3".into()]);
    Agent::new(me, ledger, options, now, 0)
}

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self {
            agent: start_agent(&[], None, 0, now_at_millis(0)),
            now_millis: 0,
            boot_count: 0,
            stored_records: vec![],
            pending: vec![],
            domains: BTreeMap::new(),
            overlays: BTreeSet::new(),
            taps: BTreeSet::new(),
            expected_nics: ExpectedNics::default(),
            desired_set: BTreeMap::new(),
            connection: None,
            leader: LeaderSession::default(),
            term: 1,
            next_epoch: 1,
            reported_vms: BTreeMap::new(),
            orphans: vec![],
            adoptable_orphans: vec![],
            busy_vms: BTreeSet::new(),
            last_stale_scan: BTreeMap::new(),
            last_scan_started: 0,
            last_successful_scan: None,
            shutdown_requested_at: BTreeMap::new(),
            step_count: 0,
            start_count: 0,
            starts_by_placement: BTreeMap::new(),
            host_shuts_down: false,
            vms_shut_down: false,
            wake_at: None,
            migration: migration::MigrationSide::default(),
        };
        world.send_inventory();
        world
    }

    fn send_inventory(&mut self) {
        self.send_input(Input::Inventory(Box::new(inventory())));
        self.send_input(Input::Images(images()));
    }

    pub(super) fn send_input(&mut self, input: Input) {
        let outputs = self.agent.handle(input, now_at_millis(self.now_millis), self.now_millis.wrapping_mul(31));
        self.wake_at = None;
        for output in outputs {
            match output {
                Output::Connect { connection, address: _ } => self.pending.push(PendingWork::Connect(connection)),
                Output::Send { connection, message } => self.handle_message(connection, message),
                Output::Close { connection } => self.close_connection(connection),
                Output::Persist { number, records } => {
                    assert!(!self.is_writing(), "a second write began before the first one ended");
                    self.pending.push(PendingWork::Persist(number, records));
                }
                Output::Execute { step, start_deadline: before } => {
                    self.check_step(&step, before.map(crate::clock::BootTime::as_millis));
                    self.busy_vms.insert(step.vm());
                    self.step_count += 1;
                    self.pending.push(PendingWork::Execute(step));
                }
                Output::Scan { number } => {
                    self.last_scan_started = number;
                    self.pending.push(PendingWork::Scan(number));
                }
                Output::CheckLeftovers { vm } => self.pending.push(PendingWork::CheckLeftovers(vm)),
                Output::WakeAt(moment) => self.wake_at = Some(moment.as_millis()),
                Output::SyncTaps(changes) => {
                    self.expected_nics.apply(changes);
                    // Taps that running guests use stay.
                    let current = self.domains.iter().filter(|(_, domain)| domain.state.is_active());
                    let current =
                        current.flat_map(|(vm, domain)| domain.devices.iter().map(|device| (*vm, device.key())));
                    let desired = self.expected_nics.iter().map(|(_, nic)| (nic.vm, DeviceKey::Nic(nic.address.mac)));
                    self.taps = current.filter(|(_, device)| device.mac().is_some()).chain(desired).collect();
                }
                Output::AnswerPromise { migration, is_given } => {
                    if is_given {
                        self.check_promise(migration);
                    }
                    self.migration.promise_answers.push(is_given);
                }
                Output::VmsShutDown => self.vms_shut_down = true,
                Output::Log(_)
                | Output::SaveControllers { .. }
                | Output::SetTrust(_)
                | Output::OrderKeeper { .. }
                | Output::RenewLease(_) => {}
            }
        }
    }

    fn is_writing(&self) -> bool {
        self.pending.iter().any(|pending| matches!(pending, PendingWork::Persist(..)))
    }

    fn handle_message(&mut self, connection: ConnectionId, message: ToController) {
        if self.connection != Some(connection) {
            return;
        }
        match message {
            ToController::Hello(_) => {}
            ToController::Heartbeat { number } => self.leader.heartbeats.push((number, self.now_millis)),
            ToController::Report(report) => {
                assert!(
                    self.leader.unacked_report.is_none(),
                    "a second report was sent before the first one was acknowledged"
                );
                assert!(!self.is_writing(), "reported before it was on disk");
                assert_eq!(report.number, self.leader.reports.len() as u64 + 1);
                let whole_before = self.leader.reports.iter().any(|report| report.full);
                assert!(
                    report.full || whole_before || report.vms.is_empty(),
                    "VMs were reported before the first full report"
                );
                assert!(!(report.full && whole_before), "a second full report in one session");
                for (vm, reported) in &report.vms {
                    if let VmReport::Gone(stamp) = reported {
                        self.check_gone_report(*vm, *stamp);
                    }
                }
                report.migrations.iter().for_each(|report| self.check_migration_report(report));
                self.leader.unacked_report = Some(report.number);
                self.leader.reports.push(*report);
            }
        }
    }

    fn close_connection(&mut self, connection: ConnectionId) {
        self.pending.retain(|pending| !matches!(pending, PendingWork::Connect(waiting) if *waiting == connection));
        if self.connection == Some(connection) {
            self.reset_connection();
        }
    }

    fn reset_connection(&mut self) {
        self.connection = None;
        self.leader = LeaderSession::default();
    }

    pub(super) fn advance_time(&mut self, millis: u64) {
        self.now_millis += millis;
        self.send_input(Input::Tick);
    }

    /// Finishes one piece of pending work.
    pub(super) fn finish_work(&mut self, index: usize, ending: WorkResult) {
        if self.pending.is_empty() {
            return;
        }
        match self.pending.remove(index % self.pending.len()) {
            PendingWork::Connect(connection) => {
                if ending == WorkResult::Failed {
                    self.send_input(Input::Disconnected(connection, "refused".into()));
                } else {
                    self.connection = Some(connection);
                    self.leader = LeaderSession::default();
                    self.send_input(Input::Connected(connection));
                }
            }
            PendingWork::Persist(number, records) => {
                self.stored_records.extend(records);
                self.send_input(Input::Persisted(number));
            }
            PendingWork::Execute(step) => {
                let vm = step.vm();
                let outcome = self.apply_step(&step, ending);
                self.busy_vms.remove(&vm);
                if !matches!((&step, &outcome), (Step::Prepare(_), StepResult::Done)) {
                    self.last_stale_scan.insert(vm, self.last_scan_started);
                }
                if matches!(step, Step::Shutdown(_)) {
                    self.shutdown_requested_at.entry(vm).or_insert(self.now_millis);
                }
                self.send_input(Input::Executed(vm, outcome));
            }
            PendingWork::Scan(number) => {
                let result = match ending {
                    WorkResult::Success | WorkResult::GuestIgnores => Ok(self.domains.values().cloned().collect()),
                    WorkResult::Failed | WorkResult::AnswerLost | WorkResult::Unreachable => Err(unreachable_error()),
                };
                self.last_successful_scan = result.is_ok().then_some(number);
                self.send_input(Input::Scanned(number, result));
            }
            PendingWork::CheckLeftovers(vm) => {
                let left = self.domains.contains_key(&vm) || self.overlays.contains(&vm);
                let result = if ending == WorkResult::Failed { Err(unreachable_error()) } else { Ok(left) };
                self.send_input(Input::LeftoversChecked(vm, result));
            }
        }
    }

    /// Finishes all pending work except starts, and returns whether a start is pending.
    pub(super) fn finish_all_but_starts(&mut self) -> bool {
        let is_start = |pending: &PendingWork| matches!(pending, PendingWork::Execute(Step::Start(_)));
        while let Some(at) = self.pending.iter().position(|pending| !is_start(pending)) {
            self.finish_work(at, WorkResult::Success);
        }
        self.pending.iter().any(is_start)
    }

    pub(super) fn send_to_host(&mut self, message: ToHost) {
        if let Some(connection) = self.connection {
            self.send_input(Input::Received(connection, message));
        }
    }

    pub(super) fn send_welcome(&mut self) {
        if self.connection.is_some() && !self.leader.welcome_sent {
            self.leader.welcome_sent = true;
            self.send_to_host(ToHost::Welcome(welcome(self.term)));
        }
    }

    pub(super) fn send_desired_set(&mut self) {
        if self.leader.welcome_sent {
            // Set this first: the start lease is checked while the agent processes the message.
            self.leader.desired_set_sent = true;
            let entries = self.desired_set.values().cloned().collect();
            self.send_to_host(ToHost::DesiredSet { revision: Revision(1), entries });
        }
    }

    pub(super) fn answer_heartbeat(&mut self, may_start_for: u64) {
        if let (true, Some((number, sent))) = (self.leader.welcome_sent, self.leader.heartbeats.pop()) {
            self.leader.heartbeats.clear();
            self.leader.lease_expires_at = sent + may_start_for;
            self.send_to_host(ToHost::HeartbeatAck { number, may_start_for: Millis(may_start_for) });
        }
    }

    pub(super) fn commit_report(&mut self) {
        if let Some(number) = self.leader.unacked_report.take() {
            let report = self.leader.reports.last().expect("a report is pending").clone();
            if report.full {
                self.reported_vms.clear();
            }
            self.migration.reports.extend(report.migrations);
            self.orphans = report.orphans.unwrap_or_else(|| self.orphans.clone());
            self.adoptable_orphans.extend(report.orphan_placements.iter().map(|placement| placement.vm));
            for (vm, reported) in report.vms {
                if matches!(reported, VmReport::Gone(_))
                    && matches!(self.desired_set.get(&vm), Some(DesiredEntry::Absent(_)))
                {
                    self.desired_set.remove(&vm);
                }
                self.reported_vms.insert(vm, reported);
            }
            self.send_to_host(ToHost::ReportAck { number });
        }
    }

    /// Acknowledges a report that was never sent.
    pub(super) fn ack_unsent_report(&mut self) {
        self.send_to_host(ToHost::ReportAck { number: 99 });
    }

    /// Number of reports that this session's leader received.
    pub(super) fn report_count(&self) -> usize {
        self.leader.reports.len()
    }

    pub(super) fn lose_session(&mut self, new_term: bool) {
        self.term += u64::from(new_term);
        if let Some(connection) = self.connection {
            self.reset_connection();
            self.send_input(Input::Disconnected(connection, "reset".into()));
        }
    }

    /// The leader changes the entry of a VM. A new placement gets a new epoch.
    pub(super) fn update_entry(
        &mut self,
        vm: VmUid,
        make: impl FnOnce(u64, Option<&DesiredEntry>) -> Option<DesiredEntry>,
    ) {
        let current = self.desired_set.get(&vm);
        let epoch = match current {
            Some(DesiredEntry::Present(..)) => current.map_or_default(|entry| entry.stamp().epoch.0),
            Some(DesiredEntry::Absent(_)) => return,
            None => {
                self.next_epoch += 1;
                self.next_epoch
            }
        };
        if let Some(entry) = make(epoch, current) {
            self.desired_set.insert(vm, entry.clone());
            self.send_delta(vec![entry], vec![]);
        }
    }

    /// The leader removes a VM from the desired set without an `Absent` entry.
    pub(super) fn remove_entry(&mut self, vm: VmUid) {
        if self.desired_set.remove(&vm).is_some() {
            self.send_delta(vec![], vec![vm]);
        }
    }

    /// The leader changes the entry of a VM that should exist.
    pub(super) fn change_desired_vm(&mut self, vm: VmUid, change: impl FnOnce(&mut DesiredVm)) {
        self.update_entry(vm, |_, current| match current {
            Some(DesiredEntry::Present(present)) => {
                let mut present = present.clone();
                change(&mut present.desired);
                Some(DesiredEntry::Present(present))
            }
            Some(DesiredEntry::Absent(_)) | None => None,
        });
    }

    /// Sends changes of the desired set, if this session has received the set.
    pub(super) fn send_delta(&mut self, entries: Vec<DesiredEntry>, forgotten: Vec<VmUid>) {
        if self.leader.desired_set_sent {
            self.send_to_host(ToHost::DesiredDelta { revision: Revision(2), entries, forgotten });
        }
    }

    /// Kills the daemon. `outcomes` decides which pending work is finished.
    pub(super) fn kill_and_restart_daemon(&mut self, outcomes: u64) {
        for (at, pending) in std::mem::take(&mut self.pending).into_iter().enumerate() {
            let done = outcomes >> (at % 64) & 1 == 1;
            match pending {
                // An interrupted write leaves its first records.
                PendingWork::Persist(_, records) => {
                    let kept = usize::try_from(outcomes % (records.len() as u64 + 1)).unwrap();
                    self.stored_records.extend(records.into_iter().take(kept));
                }
                PendingWork::Execute(step) if done => {
                    self.apply_step(&step, WorkResult::Success);
                }
                PendingWork::Execute(_)
                | PendingWork::Connect(_)
                | PendingWork::Scan(_)
                | PendingWork::CheckLeftovers(_) => {}
            }
        }
        self.reset_connection();
        self.end_transfers();
        self.busy_vms.clear();
        self.last_stale_scan.clear();
        self.shutdown_requested_at.clear();
        (self.last_scan_started, self.last_successful_scan) = (0, None);
        (self.host_shuts_down, self.vms_shut_down) = (false, false);
        self.agent = start_agent(
            &self.stored_records,
            self.migration.last_arrival,
            self.boot_count,
            now_at_millis(self.now_millis),
        );
        self.send_inventory();
    }

    /// The machine begins to shut down.
    pub(super) fn shut_down_host(&mut self) {
        self.host_shuts_down = true;
        self.send_input(Input::HostShutdown);
    }

    /// Reboots the machine: the boot clock restarts at zero, and no VM runs.
    pub(super) fn reboot(&mut self, outcomes: u64) {
        self.boot_count += 1;
        let running: Vec<_> = self.domains.keys().copied().collect();
        self.now_millis = 0;
        self.kill_and_restart_daemon(outcomes);
        self.taps.clear();
        for vm in running {
            self.stop_domain(vm, StopReason::Unknown);
        }
    }

    /// Finishes pending work, and the work that follows from it.
    pub(super) fn finish_all_work(&mut self) {
        for _ in 0..40 {
            self.finish_work(0, WorkResult::Success);
        }
    }

    /// The leader answers all that a session needs.
    pub(super) fn keep_session(&mut self) {
        self.send_welcome();
        if !self.leader.desired_set_sent {
            self.send_desired_set();
        }
        self.answer_heartbeat(10_000);
    }

    pub(super) fn run_round(&mut self) {
        self.finish_all_work();
        self.keep_session();
        self.commit_report();
    }

    /// Runs without faults until nothing happens any more.
    pub(super) fn run_until_idle(&mut self) {
        let mut idle_rounds = 0;
        for _ in 0..4000 {
            let before = self.step_count;
            self.run_round();
            idle_rounds = if self.step_count == before { idle_rounds + 1 } else { 0 };
            // Longer than the longest backoff.
            if idle_rounds > 360 {
                return;
            }
            self.advance_time(900);
        }
        panic!("the agent does not settle");
    }
}
