//! The decisions of a host as one value: events go in, orders to the daemon come out.
//!
//! The agent connects session, ledger, plan and report, and enforces their order:
//!
//! 1. Accepted entries are on disk before the host acts on them or reports them. During a write, no step and no report
//!    leaves; there is at most one write at a time.
//! 2. Each step is followed by a scan, and the next step for the same VM waits for a scan that began after the step.
//!    Only the preparation of a start needs none: it creates files and taps and does not change the domain. Steps of a
//!    migration wait for a scan only where they depend on its result, because the guest may be paused.
//! 3. At most one report is unacknowledged. The content of a report counts as known to the leader only after its
//!    acknowledgement, and a new session starts with a full report.
//!
//! The agent reads no clock and draws no random numbers: [`Now`] and entropy come with every input. The daemon and the
//! simulation run exactly this code.

mod host_shutdown;
mod io;
mod keeper_link;
mod machine_facts;
mod migrations;
mod outages;
mod reporting;
mod scan_results;
mod session_events;
mod step_results;
mod taps;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::condition::Condition;
use berth_model::host::{Inventory, Orphan};
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::mobility::MigrationReport;
use berth_model::session::{SeedData, VmReport};
use berth_model::storage::VmStorage;
use berth_model::vm::SeenAddress;
use berth_model::{Millis, Stamp, Uid, VmUid};

use crate::backend::BackendError;
use crate::clock::{BootTime, Now};
use crate::history::{History, StepKind, VmProgress};
use crate::hotplug::RepeatedRequest;
use crate::ledger::{Ledger, LedgerEntry};
use crate::migration::{ActionKind, MigrationProgress};
use crate::plan::{self, HostDesired, HostObserved, HostPlan, Scan};
use crate::report::HostSnapshot;
use crate::session::{Options, Session};
use crate::shared_cpus::{SharedCpus, ThreadSplit};
use crate::step::Step;

use host_shutdown::{HostShutdown, LastDrain};
pub use io::{Identity, Input, KeeperEvent, LogEvent, Output, StepResult};
use keeper_link::KeeperLink;
use taps::TapChanges;

/// Longest delay of a scan that waits for steps in progress, which are followed by a scan anyway.
const SCAN_DELAY_DURING_STEPS: Millis = Millis(200);

/// A step in progress, and the stamp of the entry that it is based on.
#[derive(Clone, Debug)]
struct InFlightStep {
    step: Step,
    stamp: Stamp,
}

/// Scans since the daemon started.
#[derive(Clone, Debug)]
struct ScanState {
    /// The latest scan; `None` if it failed.
    latest: Option<Scan>,
    /// While scans fail: the last one that has succeeded.
    last_successful: Option<Scan>,
    /// Number of the latest scan that began.
    last_started: u64,
    in_progress: bool,
    /// Whether another scan is due as soon as possible.
    is_due: bool,
    /// Time of the next periodic scan, or of the next try after a failed one.
    next_at: BootTime,
    /// Time of a scan that is needed and waits for steps in progress.
    delayed_until: Option<BootTime>,
    /// Whether any scan has ended, even with an error. A host without libvirt reports too.
    has_finished_any: bool,
}

impl ScanState {
    fn schedule_soon(&mut self, now: Now) {
        let soon = now.boot.plus(SCAN_DELAY_DURING_STEPS);
        self.delayed_until = earliest(self.delayed_until, Some(soon));
    }
}

/// Decides what a host does. See the module documentation.
#[derive(Clone, Debug)]
pub struct Agent {
    identity: Identity,
    started_at: BootTime,
    ledger: Ledger,
    session: Session,
    seed_data: BTreeMap<VmUid, SeedData>,
    storage: BTreeMap<VmUid, VmStorage>,
    /// The jobs in `storage`, which few VMs have.
    storage_jobs: BTreeMap<VmUid, Uid>,
    progress: BTreeMap<VmUid, VmProgress>,
    in_flight_steps: BTreeMap<VmUid, InFlightStep>,
    /// For each migration in the ledger.
    migration_progress: BTreeMap<Uid, MigrationProgress>,
    /// Promises that are given when they are on disk.
    unanswered_promises: Vec<Uid>,
    keeper: KeeperLink,

    pending_persist: Option<u64>,
    last_persist_number: u64,

    scans: ScanState,

    inventory: Option<Arc<Inventory>>,
    images: Option<Arc<BTreeMap<Sha256Digest, ImageOnHost>>>,
    conditions: Vec<Condition>,
    /// Whether a desired set was received since the daemon started.
    desired_set_received: bool,

    last_report_number: u64,
    acked_report: Option<HostSnapshot>,
    pending_report: Option<(u64, HostSnapshot)>,
    vm_reports: Option<BTreeMap<VmUid, Arc<VmReport>>>,
    migration_reports: BTreeMap<Uid, MigrationReport>,
    /// VMs in a transient state, and since when.
    transient_since: BTreeMap<VmUid, BootTime>,
    orphans: Option<Vec<Orphan>>,
    /// Domains of the latest scan without an entry. `None` after a domain came or went, or the entries changed.
    unlisted_domains: Option<BTreeSet<VmUid>>,
    draining: bool,
    /// Set while the machine shuts down.
    host_shutdown: Option<HostShutdown>,
    last_drain: Option<LastDrain>,
    /// Addresses that guests were seen to use.
    guest_addresses: BTreeMap<VmUid, Vec<SeenAddress>>,
    tap_changes: TapChanges,
    /// VMs to plan for and to report: those that are not settled, or whose entry changed. The value tells whether a scan
    /// was processed since then. Others are skipped, because a host has hundreds of VMs that are settled or wait for a
    /// step, and something happens to one of them all the time.
    vms_to_plan: BTreeMap<VmUid, bool>,
    /// CPUs for shared-CPU VMs. `None` after the entries or the inventory changed.
    shared_cpus: Option<SharedCpus>,
    /// The value before that change.
    previous_shared_cpus: Option<SharedCpus>,
    /// Whether anything may have changed since the acknowledged report was last compared with the current state.
    has_changes: bool,
    /// When a delayed state becomes due for a report, even if nothing else changes.
    report_at: Option<BootTime>,
}

impl Agent {
    /// The agent of a daemon that has just started with this ledger.
    pub fn new(identity: Identity, mut ledger: Ledger, options: Options, now: Now, entropy: u64) -> Self {
        ledger.update_boot_id(&identity.boot_id, now);
        let needs_planning = ledger.entries().keys().map(|vm| (*vm, false)).collect();
        let vms: Vec<_> = ledger.entries().keys().copied().collect();
        let migration_progress =
            ledger.migrations().iter().map(|(uid, journal)| (*uid, MigrationProgress::new(journal.figures))).collect();
        let mut keeper = KeeperLink::default();
        keeper.report.machine_uuid.clone_from(&identity.machine_uuid);
        let mut agent = Self {
            identity,
            started_at: now.boot,
            ledger,
            session: Session::new(options, entropy),
            seed_data: BTreeMap::new(),
            storage: BTreeMap::new(),
            storage_jobs: BTreeMap::new(),
            progress: BTreeMap::new(),
            in_flight_steps: BTreeMap::new(),
            migration_progress,
            unanswered_promises: Vec::new(),
            keeper,
            pending_persist: None,
            last_persist_number: 0,
            scans: ScanState {
                latest: None,
                last_successful: None,
                last_started: 0,
                in_progress: false,
                is_due: true,
                next_at: now.boot,
                delayed_until: None,
                has_finished_any: false,
            },
            inventory: None,
            images: None,
            conditions: Vec::new(),
            desired_set_received: false,
            last_report_number: 0,
            acked_report: None,
            pending_report: None,
            vm_reports: None,
            migration_reports: BTreeMap::new(),
            transient_since: BTreeMap::new(),
            orphans: None,
            unlisted_domains: None,
            draining: false,
            host_shutdown: None,
            last_drain: None,
            guest_addresses: BTreeMap::new(),
            tap_changes: TapChanges::All,
            vms_to_plan: needs_planning,
            shared_cpus: None,
            previous_shared_cpus: None,
            has_changes: true,
            report_at: None,
        };
        // A write may have been interrupted between an order and its journal.
        for vm in vms {
            agent.begin_migration(vm);
        }
        agent
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Whether a session with a leader is open.
    pub fn has_session(&self) -> bool {
        self.session.is_open()
    }

    /// Whether no step and no write is in progress, so that a stopping daemon may exit.
    pub fn is_idle(&self) -> bool {
        self.in_flight_steps.is_empty() && self.pending_persist.is_none() && !self.ledger.has_unsaved()
    }

    /// The storage job of each VM whose disks no step is using. Until the job has ended, no further step opens them.
    pub fn storage_jobs(&self) -> BTreeMap<VmUid, Uid> {
        let jobs = self.storage_jobs.iter().map(|(vm, job)| (*vm, *job));
        jobs.filter(|(vm, _)| !self.in_flight_steps.contains_key(vm)).collect()
    }

    /// Where the disks of a VM are; none until a leader has told this daemon.
    pub fn storage(&self, vm: VmUid) -> Option<&VmStorage> {
        self.storage.get(&vm)
    }

    /// Where the host's own work may run; none while that is being worked out.
    pub fn thread_split(&self) -> Option<&ThreadSplit> {
        self.shared_cpus.as_ref().map(SharedCpus::split)
    }

    /// Until when no VM of the ledger can be given to another host; none without a valid start lease.
    pub fn start_lease_expiry(&self, now: Now) -> Option<BootTime> {
        self.session.start_lease().expiry_if_valid(now.boot)
    }

    /// Processes an event and returns what the daemon must do.
    pub fn handle(&mut self, input: Input, now: Now, entropy: u64) -> Vec<Output> {
        let mut outputs = Vec::new();
        self.apply_input(input, now, entropy, &mut outputs);
        let mut effects = Vec::new();
        self.session.tick(now.boot, entropy, &mut effects);
        self.apply_effects(effects, &mut outputs);
        self.reconcile(now, &mut outputs);
        outputs
    }

    fn apply_input(&mut self, input: Input, now: Now, entropy: u64, outputs: &mut Vec<Output>) {
        let mut effects = Vec::new();
        match input {
            Input::Tick => {}
            Input::Connected(connection) => {
                self.session.handle_connected(connection, self.hello(), now.boot, &mut effects);
            }
            Input::Disconnected(connection, reason) => {
                self.session.handle_disconnected(connection, &reason, now.boot, entropy, &mut effects);
            }
            Input::Received(connection, message) => {
                if let Some(event) = self.session.handle_message(connection, message, now.boot, entropy, &mut effects) {
                    self.handle_session_event(event, now, entropy, &mut effects, outputs);
                }
            }
            Input::Persisted(number) => {
                if self.pending_persist == Some(number) {
                    self.pending_persist = None;
                }
            }
            Input::Executed(vm, outcome) => self.handle_step_result(vm, &outcome, now, outputs),
            Input::Scanned(number, result) => self.handle_scan_result(number, result, now),
            Input::LeftoversChecked(vm, result) => self.handle_leftovers_result(vm, result, now),
            // A step causes events itself and is followed by a scan anyway.
            Input::DomainEvent if !self.in_flight_steps.is_empty() && !self.scans.in_progress => {
                self.scans.schedule_soon(now);
            }
            Input::DomainEvent => self.scans.is_due = true,
            Input::Inventory(inventory) => self.update_inventory(*inventory),
            Input::Conditions(conditions) => self.update_conditions(conditions),
            Input::NetworkRefusalsChanged => self.tap_changes.add([]),
            Input::GuestAddresses(addresses) => {
                if self.guest_addresses != addresses {
                    self.guest_addresses = addresses;
                    self.replan_all();
                }
            }
            Input::Images(images) => self.update_images(images),
            Input::DiskFault(vm, fault) => {
                if self.ledger.entries().contains_key(&vm) {
                    self.progress.entry(vm).or_default().disk_fault = Some(fault);
                    self.vms_to_plan.insert(vm, false);
                }
            }
            Input::Migration { vm, migration, event } => {
                self.handle_migration_event(vm, migration, event, now, outputs);
            }
            Input::Keeper(event) => {
                self.keeper.handle(event);
                self.has_changes = true;
            }
            Input::HostShutdown => self.begin_host_shutdown(now),
            Input::DrainAndShutDown(limit) => self.begin_last_drain(limit, now),
            Input::PoolReturned => self.retry_failed_starts(None),
            Input::LostPools(pools) => self.note_lost_pools(&pools),
            Input::Invited(invitation) => self.follow_invitation(invitation, now, &mut effects),
            Input::Drain => {
                self.draining = true;
                self.session.close(&mut effects);
            }
        }
        self.apply_effects(effects, outputs);
    }

    /// Call this after a change that affects every VM.
    fn replan_all(&mut self) {
        self.vms_to_plan = self.ledger.entries().keys().map(|vm| (*vm, false)).collect();
        self.has_changes = true;
    }

    /// Call this when the entries or the inventory changed: shared-CPU VMs may have more or fewer CPUs.
    fn invalidate_shared_cpus(&mut self) {
        self.previous_shared_cpus = self.shared_cpus.take().or_else(|| self.previous_shared_cpus.take());
        self.has_changes = true;
    }

    /// Recomputes the CPUs for shared-CPU VMs. After a change, all VMs are planned again.
    fn update_shared_cpus(&mut self) {
        let Some(inventory) = &self.inventory else { return };
        if self.shared_cpus.is_none() {
            let shared = plan::compute_shared_cpus(&self.desired(), self.scans.latest.as_ref(), inventory);
            if self.previous_shared_cpus.as_ref() != Some(&shared) {
                self.replan_all();
            }
            self.shared_cpus = Some(shared);
        }
    }

    /// Writes, plans, reports and scans as far as the current state needs it, in the order that the module documentation
    /// gives.
    fn reconcile(&mut self, now: Now, outputs: &mut Vec<Output>) {
        let end_of_drain = self.follow_last_drain(now);
        let migrations = self.advance_migrations(now, outputs);
        self.persist(outputs);
        let mut wake_at = earliest(earliest(self.session.next_tick_at(), migrations.wake_at), end_of_drain);
        if self.pending_persist.is_none() {
            self.answer_promises(outputs);
            if !self.draining {
                self.sync_taps(outputs);
            }
            self.update_shared_cpus();
            let (plan, resting) = self.plan(now);
            if !plan.single_run_starts.is_empty() && !self.draining {
                // Written to disk before the start: a VM that runs once must not be started again if it may have been
                // started.
                for vm in plan.single_run_starts {
                    let journal = self.ledger.journal(vm).before_single_run_start();
                    self.ledger.set_journal(vm, journal);
                    self.progress.entry(vm).or_default().start_recorded = true;
                }
                self.persist(outputs);
            } else if plan.removed_vms.is_empty() {
                wake_at = earliest(wake_at, plan.wake_at);
                if !self.draining {
                    // A step before the first scan would outdate it, and leave the VM without a state to report.
                    if self.scans.latest.is_some() || self.vm_reports.is_some() {
                        self.start_steps(migrations.steps, Vec::new(), now, outputs);
                    }
                    self.start_steps(plan.steps, plan.leftover_checks, now, outputs);
                }
                wake_at = earliest(wake_at, self.send_report(&plan.notes, now, outputs));
                wake_at = earliest(wake_at, self.finish_host_shutdown(now, outputs));
                // While a step is in progress, nothing else is done for its VM, and earlier notes about it are dropped.
                // Until a scan was processed, the VM may still wait for a step of an earlier entry.
                let is_noted = |vm: &VmUid| plan.notes.iter().any(|note| note.vm == *vm);
                let rests = |vm: &VmUid, is_seen: bool| {
                    (self.in_flight_steps.contains_key(vm) && !is_noted(vm))
                        || (is_seen && resting.binary_search(vm).is_ok())
                };
                self.vms_to_plan.retain(|vm, is_seen| !rests(vm, *is_seen));
            } else {
                // Written to disk before it is reported, like everything else. The rest of the plan is made again after
                // that.
                for vm in plan.removed_vms {
                    let mut journal = self.ledger.journal(vm);
                    journal.gone_stamp = self.ledger.entries().get(&vm).map(LedgerEntry::stamp);
                    self.ledger.set_journal(vm, journal);
                    outputs.push(Output::Log(LogEvent::VmRemoved(vm)));
                }
                self.persist(outputs);
            }
        }
        if !self.draining && !self.scans.in_progress {
            let next_at = self.scans.delayed_until.map_or(self.scans.next_at, |until| until.min(self.scans.next_at));
            if self.scans.is_due || now.boot >= next_at {
                (self.scans.in_progress, self.scans.is_due, self.scans.delayed_until) = (true, false, None);
                self.scans.last_started += 1;
                outputs.push(Output::Scan { number: self.scans.last_started });
            } else {
                wake_at = earliest(wake_at, Some(next_at));
            }
        }
        outputs.extend(wake_at.map(Output::WakeAt));
    }

    fn persist(&mut self, outputs: &mut Vec<Output>) {
        if self.pending_persist.is_none() && self.ledger.has_unsaved() {
            self.last_persist_number += 1;
            self.pending_persist = Some(self.last_persist_number);
            outputs.push(Output::Persist { number: self.last_persist_number, records: self.ledger.take_unsaved() });
        }
    }

    fn desired(&self) -> HostDesired<'_> {
        HostDesired {
            cluster: self.ledger.cluster().map(|(cluster, ..)| cluster),
            entries: self.ledger.entries(),
            orphaned: self.ledger.orphaned(),
            seed_data: &self.seed_data,
            storage: &self.storage,
            start_lease: self.session.start_lease(),
            host_shuts_down: self.host_shutdown.is_some(),
        }
    }

    fn observed(&self) -> HostObserved<'_> {
        HostObserved {
            scan: self.scans.latest.as_ref(),
            images: self.images.as_deref(),
            inventory: self.inventory.as_deref(),
        }
    }

    fn history(&self) -> History<'_> {
        History { journals: self.ledger.journals(), migrations: self.ledger.migrations(), progress: &self.progress }
    }

    fn plan(&self, now: Now) -> (HostPlan, Vec<VmUid>) {
        let (desired, observed, history) = (self.desired(), self.observed(), self.history());
        let unsettled = self.vms_to_plan.keys().filter_map(|vm| desired.entries.get_key_value(vm));
        let shared = self.shared_cpus.clone().map_or_else(OnceCell::new, OnceCell::from);
        let (plan, resting) = plan::plan_for(unsettled, &shared, &desired, &observed, &history, now);
        debug_assert_eq!(plan, plan::plan(&desired, &observed, &history, now), "a settled VM needs no steps");
        (plan, resting)
    }

    fn start_steps(&mut self, steps: Vec<Step>, leftover_checks: Vec<VmUid>, now: Now, outputs: &mut Vec<Output>) {
        let permitted_until = self.session.start_lease().expiry_if_valid(now.boot);
        for step in steps {
            if self.waits_for_keeper(&step, now.boot) {
                continue;
            }
            let vm = step.vm();
            let start_deadline =
                permitted_until.and_then(|until| earliest(Some(until), self.keeper.start_deadline(vm)));
            let stamp = self.ledger.entries().get(&vm).map_or_default(LedgerEntry::stamp);
            let progress = self.progress.entry(vm).or_default();
            progress.step_in_progress = Some(StepKind::of(&step));
            progress.hotplug.attaching = step.attached_devices();
            if let Some(fault) = &mut progress.disk_fault {
                // One try for each notice, because a quota can refuse a write although there is free space.
                fault.may_retry = false;
            }
            let before = match &step {
                Step::Start(_) => start_deadline,
                Step::Prepare(_) | Step::Resume { .. } | Step::Reset { .. } => permitted_until,
                Step::Shutdown(_) => {
                    let first = progress.shutdown_request.map_or(now.boot, |request| request.first);
                    progress.shutdown_request = Some(RepeatedRequest { first, last: now.boot });
                    progress.stop_requested = true;
                    None
                }
                Step::ForceOff(_) => {
                    progress.stop_requested = true;
                    None
                }
                Step::Unplug { device, .. } => {
                    let leaving = progress.hotplug.detaching.entry(*device);
                    leaving.or_insert(RepeatedRequest { first: now.boot, last: now.boot }).last = now.boot;
                    None
                }
                Step::Migration { migration, action, .. } => {
                    if let Some(progress) = self.migration_progress.get_mut(migration) {
                        progress.record_start(action.kind(), now.boot);
                    }
                    start_deadline.filter(|_| action.kind() == ActionKind::Finish)
                }
                Step::Pause(_)
                | Step::Repin { .. }
                | Step::ReadBack(_)
                | Step::Plug { .. }
                | Step::Adjust { .. }
                | Step::ChangeCd { .. }
                | Step::Tune { .. }
                | Step::Grow { .. }
                | Step::Remove { .. } => None,
            };
            self.in_flight_steps.insert(vm, InFlightStep { step: step.clone(), stamp });
            outputs.push(Output::Execute { step, start_deadline: before });
        }
        for vm in leftover_checks {
            self.progress.entry(vm).or_default().checking_leftovers = true;
            outputs.push(Output::CheckLeftovers { vm });
        }
    }
}

fn error_summary(error: &BackendError) -> (String, String) {
    let reason = match error {
        BackendError::Unreachable { .. } => "Unreachable",
        BackendError::Failed { reason, .. } => reason,
    };
    (reason.to_owned(), error.to_string())
}

fn earliest(a: Option<BootTime>, b: Option<BootTime>) -> Option<BootTime> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}

#[cfg(test)]
mod tests;
