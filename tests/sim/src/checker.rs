//! Checks the invariants at every event of a simulation.
//!
//! | invariant | what is checked |
//! |---|---|
//! | one host per VM | every start, arrival and end of a guest on any machine |
//! | a guest that has left never runs again | every paused copy that continues, against all arrivals (`world/host/steps.rs`) |
//! | migrations and drains end or name what they wait for | all that wait long after the last fault (`world/migration/checks.rs`) |
//! | an assigned VM can start | the result of every start and every arrival on a machine |
//! | no start without a lease | the leases that leaders sent, and the committed state, when a start begins |
//! | absence is not a command | every stop and removal, against all commands that were ever committed |
//! | bookings stay until the host reports the VM gone, or an operator confirms the host dead | every change that
//! removes an assignment, against the machine |
//! | epochs only increase | every assignment |
//! | replicas are equal | the digest after each entry, on each replica |
//! | idempotent requests; acknowledged changes are kept | every answer of apply and every answer that a client received |
//! | reports are applied in order | every applied report |
//! | desired sets never go back | the revision of every desired set and change that a host receives |
//! | one writer per volume | every attachment of a volume and every start, against the VMs that run on the machine |
//! | one writer for each disk | every file that a guest or a task opens for writing, on all machines (`world/storage/data.rs`) |
//! | no acknowledged data is lost | every disk that is opened, removed or written by a job, and all at the end (the same file) |
//! | a pool has all that its disks need | what the state says about pools and protected VMs, every removal of an image, and all disks at the end (`world/storage/pool_images.rs`) |
//! | no traffic before policies | packets of guests, against the policies that are ready (`world/directories.rs`) |
//! | hosts have the directories of the leader | every change that a host gets, and all directories at the end |
//! | NIC addresses are unique | every attachment of a NIC and every start, against the VMs that run on all machines |
//! | only a guarded VM fails over by lease | every start and every entry, against the keepers (`world/failover/checks.rs`) |
//! | a fenced host runs no protected VM, and has no lease | every completed fence, and every round of a keeper (the same file) |
//! | a keeper spares the VMs of a host that is in touch | every kill and reset, against faults and answered heartbeats (the same file) |
//! | a failover takes at most its worst case | the VMs of a host whose loss is the only fault (the same file) |
//! | no fence after a restore until all hosts have reported | every fence (the same file) |
//! | only the machine of a fenced host is switched off | every request to a BMC (`world/failover/bmc.rs`) |
//! | a wrong clock deletes nothing, and the time returns to the true one | every entry, and the state after the last fault (`world/clocks.rs`) |
//! | strategy Once starts a VM at most once | every start of a VM that never had another strategy, unless its host has lost both the record and the domain |
//! | strategy RerunOnFailure ends with a clean shutdown | every start after a clean shutdown, against the requested runs |

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use berth_model::mobility::{Migration, MigrationState};
use berth_model::storage::{JobAction, JobResult};
use berth_model::vm::RunStrategy;
use berth_model::{HostUid, Incarnation, RequestId, Revision, Stamp, VmUid};
use berth_state::failover::FailoverCommand;
use berth_state::{Batch, Body, Change, CommandAnswer, Digest, ObjectVersions, Rejection};

use crate::tally::{self, EventCounts, EventGroup};

/// Everything committed about one VM that may justify stopping or starting its guest.
#[derive(Clone, Debug, Default)]
struct VmCommands {
    /// Hosts that had to remove it.
    deleted_on: BTreeSet<HostUid>,
    /// Whether it ever had to be halted.
    was_halted: bool,
    /// Whether it ever had to be paused.
    was_paused: bool,
    /// All run strategies that it ever had.
    run_strategies: Vec<RunStrategy>,
    /// Number of starts since the last restore, or since its host lost all evidence of them.
    starts: u64,
    /// What hosts have lost since its last start.
    lost_evidence: BTreeSet<(usize, StartEvidence)>,
    /// Host and run in which its guest shut itself down; absent once the host may have lost that information.
    clean_shutdown: Option<(usize, Stamp, u64)>,
    /// Highest number of requested restarts.
    requested_restarts: u64,
}

/// What tells a host that a VM may have run. Either is enough.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum StartEvidence {
    LedgerRecord,
    Domain,
}

/// ID and hash of a request.
pub(crate) type RequestKey = (RequestId, [u8; 32]);

/// Identifies a report: host, connection, and sequence number on the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReportPosition {
    pub(crate) host: usize,
    pub(crate) connection: u64,
    pub(crate) number: u64,
}

/// State of the checks.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// Current virtual time in milliseconds.
    pub(crate) now: u64,
    /// Number of events so far.
    pub(crate) events: u64,
    /// The first violation of an invariant, if there was one.
    pub(crate) violation: Option<String>,
    pub(crate) event_counts: EventCounts,
    /// See [`crate::history::Outcome::guest_changes`].
    pub(crate) guest_changes: Vec<(u64, bool, u32)>,
    trace_digest: u64,
    is_verbose: bool,
    /// Machines on which each VM runs.
    hosts_by_vm: BTreeMap<VmUid, BTreeSet<usize>>,
    running_vm_count: usize,
    last_stamps: BTreeMap<VmUid, Stamp>,
    vm_commands: BTreeMap<VmUid, VmCommands>,
    requested_deletions: BTreeSet<VmUid>,
    /// Hosts that an operator confirmed dead in the current entry, or whose fence it completes.
    confirmed_dead: BTreeSet<HostUid>,
    /// VMs that follow their disks, or their guest after a restore, to another host in the current entry.
    moved_vms: BTreeSet<VmUid>,
    /// VMs that give up their placement in the current entry, because their disks could not follow them.
    stranded_vms: BTreeSet<VmUid>,
    /// VMs whose migration switches in the current entry, or undoes that.
    switched_vms: BTreeSet<VmUid>,
    first_answers: BTreeMap<RequestKey, (u64, CommandAnswer)>,
    state_digests: BTreeMap<u64, Digest>,
    last_applied_reports: BTreeMap<usize, (u64, u64)>,
    last_revisions: BTreeMap<usize, (Incarnation, Revision)>,
}

impl Checker {
    pub(crate) fn new(is_verbose: bool) -> Self {
        Self { is_verbose, ..Self::default() }
    }

    /// Adds an event to the trace, and prints it if the run is verbose.
    pub(crate) fn record_event(&mut self, description: fmt::Arguments<'_>) {
        self.events += 1;
        self.add_to_trace(self.now);
        if self.is_verbose {
            println!("{:>8} ms  {description}", self.now);
        }
    }

    /// Adds a number to the trace.
    pub(crate) fn add_to_trace(&mut self, number: u64) {
        self.trace_digest = (self.trace_digest ^ number).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
    }

    /// A digest of all events.
    pub(crate) const fn trace_digest(&self) -> u64 {
        self.trace_digest
    }

    /// Records a violation of an invariant; only the first one is kept.
    pub(crate) fn record_violation(&mut self, invariant: &str, details: fmt::Arguments<'_>) {
        self.record_event(format_args!("VIOLATION of \"{invariant}\": {details}"));
        let now = self.now;
        self.violation.get_or_insert_with(|| format!("{invariant}: violated at {now} ms: {details}"));
    }

    pub(crate) fn count_event(&mut self, group: EventGroup, name: &'static str) {
        self.event_counts.count_event(group, name);
    }

    /// A guest started on a machine.
    pub(crate) fn guest_started(&mut self, host: usize, vm: VmUid) {
        self.count_event(EventGroup::Other, "guest started");
        let on = self.hosts_by_vm.entry(vm).or_default();
        self.running_vm_count += usize::from(on.is_empty());
        on.insert(host);
        if on.len() > 1 {
            let on = on.clone();
            self.record_violation("one host per VM", format_args!("{vm} runs on hosts {on:?}"));
        }
    }

    /// Checks the start of a VM on a machine; `run` is the number of the run.
    pub(crate) fn check_start(&mut self, host: usize, vm: VmUid, stamp: Stamp, run: u64) {
        let Some(commands) = self.vm_commands.get_mut(&vm) else { return };
        commands.starts += 1;
        commands.lost_evidence.clear();
        let (starts, clean) = (commands.starts, commands.clean_shutdown.take());
        let is_always = |only| commands.run_strategies.iter().all(|run| *run == only);
        let (is_once, is_rerun) = (is_always(RunStrategy::Once), is_always(RunStrategy::RerunOnFailure));
        if is_once && starts > 1 {
            let invariant = "strategy Once starts a VM at most once";
            self.record_violation(invariant, format_args!("{vm} is started on host {host}; start number {starts}"));
        }
        if is_rerun
            && clean.is_some_and(|(on, shutdown_stamp, shutdown_run)| {
                on == host && shutdown_stamp == stamp && run <= shutdown_run
            })
        {
            let invariant = "strategy RerunOnFailure ends with a clean shutdown";
            self.record_violation(invariant, format_args!("{vm} is started again on host {host} for run {run}"));
        }
    }

    /// Whether it ever had to be paused.
    pub(crate) fn was_paused(&self, vm: VmUid) -> bool {
        self.vm_commands.get(&vm).is_some_and(|commands| commands.was_paused)
    }

    /// A guest shut itself down in this run, and its host will notice.
    pub(crate) fn record_clean_shutdown(&mut self, host: usize, vm: VmUid, stamp: Stamp, run: u64) {
        self.vm_commands.entry(vm).or_default().clean_shutdown = Some((host, stamp, run));
    }

    /// This machine, or with `None` every machine, no longer knows how the runs of its VMs ended.
    pub(crate) fn clear_clean_shutdowns(&mut self, host: Option<usize>) {
        for commands in self.vm_commands.values_mut() {
            if host.is_none() {
                commands.starts = 0;
            }
            if commands.clean_shutdown.is_some_and(|(on, ..)| host.is_none_or(|host| host == on)) {
                commands.clean_shutdown = None;
            }
        }
    }

    /// A fault has destroyed evidence of a VM's start. A host without any cannot tell the VM from a new one.
    pub(crate) fn lose_start_evidence(&mut self, host: usize, vm: VmUid, evidence: StartEvidence) {
        let Some(commands) = self.vm_commands.get_mut(&vm) else { return };
        commands.lost_evidence.insert((host, evidence));
        let is_lost = |evidence| commands.lost_evidence.contains(&(host, evidence));
        if is_lost(StartEvidence::LedgerRecord) && is_lost(StartEvidence::Domain) {
            commands.starts = 0;
        }
    }

    /// A guest stopped on a machine.
    pub(crate) fn guest_stopped(&mut self, host: usize, vm: VmUid) {
        if let Some(on) = self.hosts_by_vm.get_mut(&vm)
            && on.remove(&host)
            && on.is_empty()
        {
            self.hosts_by_vm.remove(&vm);
            self.running_vm_count -= 1;
        }
    }

    /// Number of VMs that run on any machine.
    pub(crate) const fn running_vm_count(&self) -> usize {
        self.running_vm_count
    }

    /// Checks that a committed command allows this host to stop a running guest, or to remove anything of the VM.
    pub(crate) fn check_stop(&mut self, host: HostUid, vm: VmUid, restart_count: u64, is_removal: bool) {
        let no_commands = VmCommands::default();
        let commands = self.vm_commands.get(&vm).unwrap_or(&no_commands);
        let is_allowed = commands.deleted_on.contains(&host)
            || (!is_removal && (commands.was_halted || commands.requested_restarts > restart_count));
        if !is_allowed {
            let description = if is_removal { "removed" } else { "stopped" };
            self.record_violation(
                "absence is not a command",
                format_args!("{vm} is {description} on {host} without a committed command"),
            );
        }
    }

    /// Compares the digest of a replica at this index with that of the others.
    pub(crate) fn check_replica_digest(&mut self, member: usize, index: u64, digest: Digest) {
        match self.state_digests.get(&index) {
            None => {
                self.state_digests.insert(index, digest);
            }
            Some(first) if *first == digest => {}
            Some(_) => self.record_violation(
                "replicas are equal",
                format_args!(
                    "after entry {index}, controller {member} has another state than the first one that applied it"
                ),
            ),
        }
    }

    /// Entries up to this index are applied on all replicas.
    pub(crate) fn prune_digests(&mut self, index: u64) {
        if self.state_digests.len() > 1000 {
            self.state_digests = self.state_digests.split_off(&index);
        }
    }

    /// An entry was applied for the first time on any replica. `is_there` returns what is left of a VM on a host, if anything.
    pub(crate) fn check_applied_entry(
        &mut self,
        index: u64,
        incarnation: Incarnation,
        batch: &Batch,
        answers: &[CommandAnswer],
        changes: &[Change],
        leftover_on: impl Fn(HostUid, VmUid) -> Option<&'static str>,
    ) {
        for (command, answer) in batch.commands.iter().zip(answers) {
            self.count_event(EventGroup::Command, command.body.name());
            if let Err(reason) = &answer.result {
                self.count_event(EventGroup::Rejection, tally::rejection_name(reason));
            }
            match &command.body {
                Body::DeleteVm { vm, .. } => drop(self.requested_deletions.insert(*vm)),
                Body::RemoveOrphan { vm, host, .. } => {
                    self.requested_deletions.insert(*vm);
                    if answer.result.is_ok() {
                        self.vm_commands.entry(*vm).or_default().deleted_on.insert(*host);
                    }
                }
                Body::ConfirmDead { host, .. } if answer.result.is_ok() => drop(self.confirmed_dead.insert(*host)),
                Body::Failover(command) if answer.result.is_ok() => {
                    if let FailoverCommand::CompleteFence { host, .. } = **command {
                        self.confirmed_dead.insert(host);
                    }
                }
                _ => {}
            }
            if let Some(key) = command.request {
                self.check_repeated_answer(index, key, answer);
            }
        }
        self.moved_vms = changes.iter().filter_map(moved_vm).chain(adopted_and_evicted_vms(batch, changes)).collect();
        self.stranded_vms =
            changes.iter().filter_map(vm_of_failed_move).filter(|vm| is_evicted(*vm, changes)).collect();
        self.switched_vms.clear();
        for change in changes {
            if let ObjectVersions::Migration { before: Some(before), after: Some(after) } = &change.object
                && before.state != after.state
            {
                self.record_migration_change(before.state, after);
            }
        }
        for change in changes {
            // A clone disappears with the job that fails to write its disks.
            if let ObjectVersions::Job { after: Some(job), .. } = &change.object
                && let JobAction::Fill { new_vm: Some(vm) } = job.action
            {
                self.requested_deletions.insert(vm);
            }
            if let ObjectVersions::Volume { before: Some(volume), after: None } = &change.object
                && let Some(host) = volume.host
            {
                // The host removes its file by the same kind of entry as a VM's disk, with the volume's UID.
                self.vm_commands.entry(VmUid(volume.meta.uid)).or_default().deleted_on.insert(host);
            }
            if let ObjectVersions::Vm { before, after } = &change.object {
                self.check_vm_change(change, incarnation, before.as_deref(), after.as_deref(), &leftover_on);
            }
        }
        self.confirmed_dead.clear();
    }

    fn record_migration_change(&mut self, before: MigrationState, migration: &Migration) {
        let (vm, state, message) = (migration.vm, migration.state, &migration.message);
        self.record_event(format_args!("migration {} of {vm} is {state}: {message}", migration.meta.uid));
        self.count_event(EventGroup::Migration, state.name());
        let is_undone = before == MigrationState::Switched && state != MigrationState::Done;
        if is_undone {
            self.count_event(
                EventGroup::Migration,
                if migration.is_source_outdated { "target given up" } else { "switch undone" },
            );
        }
        if is_undone || state == MigrationState::Switched {
            self.switched_vms.insert(vm);
        }
        let losers = &mut self.vm_commands.entry(vm).or_default().deleted_on;
        if matches!(state, MigrationState::Aborting | MigrationState::Aborted) {
            losers.extend(migration.target.as_ref().map(|target| target.host));
        }
        if state == MigrationState::Done || migration.is_source_outdated {
            losers.insert(migration.source);
        }
    }

    fn check_repeated_answer(&mut self, index: u64, key: RequestKey, answer: &CommandAnswer) {
        if is_transient_rejection(answer) {
            return;
        }
        match self.first_answers.get(&key) {
            None => {
                self.first_answers.insert(key, (index, answer.clone()));
            }
            Some((_, first)) if first == answer => self.count_event(EventGroup::Other, "request repeated"),
            Some((at, first)) => {
                let (at, first) = (*at, first.clone());
                self.record_violation(
                    "idempotent requests",
                    format_args!("{} gave {first:?} at entry {at} and {answer:?} at entry {index}", key.0),
                );
            }
        }
    }

    /// Checks an answer that a client received.
    pub(crate) fn check_client_answer(&mut self, key: RequestKey, answer: &CommandAnswer) {
        if is_transient_rejection(answer) {
            return;
        }
        let is_same = self.first_answers.get(&key).is_none_or(|(_, first)| first == answer);
        let is_known = self.first_answers.contains_key(&key) || answer.result.is_err();
        if !is_same || !is_known {
            self.record_violation(
                "acknowledged changes are kept",
                format_args!("a client received {answer:?} to {}, which differs from the committed result", key.0),
            );
        }
    }

    /// The state at this entry was restored: changes acknowledged later are lost, as the operator intended.
    pub(crate) fn state_restored(&mut self, index: u64) {
        self.first_answers.retain(|_, (at, _)| *at <= index);
        self.clear_clean_shutdowns(None);
        self.state_digests.clear();
    }

    fn check_vm_change(
        &mut self,
        change: &Change,
        incarnation: Incarnation,
        before: Option<&berth_model::vm::Vm>,
        after: Option<&berth_model::vm::Vm>,
        leftover_on: &impl Fn(HostUid, VmUid) -> Option<&'static str>,
    ) {
        let Some(vm) = after.or(before).map(berth_model::vm::Vm::uid) else { return };
        if let Some(after) = after {
            let commands = self.vm_commands.entry(vm).or_default();
            commands.was_halted |= after.ordered_power().effective_run_strategy(after.spec.run) == RunStrategy::Halted;
            commands.was_paused |= after.power.paused;
            if !commands.run_strategies.contains(&after.spec.run) {
                commands.run_strategies.push(after.spec.run);
            }
            commands.requested_restarts = commands.requested_restarts.max(after.restart_count);
            if let Some(assignment) = after.assignment.as_ref().filter(|_| after.meta.is_deleting()) {
                commands.deleted_on.insert(assignment.host);
            }
        } else if !self.requested_deletions.contains(&vm) {
            self.record_violation("acknowledged changes are kept", format_args!("{vm} disappeared without a request"));
        } else if let Some(commands) = self.vm_commands.get_mut(&vm) {
            // A VM that is created from a backup of this one may get its UID, and has a run of its own.
            commands.starts = 0;
        }
        let (old, new) = (before.and_then(|vm| vm.assignment.as_ref()), after.and_then(|vm| vm.assignment.as_ref()));
        if let Some(new) = new.filter(|new| old.is_none_or(|old| old.epoch != new.epoch)) {
            let stamp = Stamp { incarnation, epoch: new.epoch };
            let last = self.last_stamps.insert(vm, stamp);
            // The target of a migration has had its epoch since the booking.
            let has_wrong_origin = new.epoch.0 != change.revision.0 && !self.switched_vms.contains(&vm);
            if has_wrong_origin || last.is_some_and(|last| last >= stamp) {
                self.record_violation(
                    "epochs only increase",
                    format_args!("{vm} is assigned with {stamp} after {last:?}"),
                );
            }
        }
        let Some(old) = old.filter(|old| new.is_none_or(|new| new.host != old.host)) else { return };
        // The migration keeps the bookings of the other host, and then an eviction.
        if self.switched_vms.contains(&vm) && !self.confirmed_dead.contains(&old.host) {
            return;
        }
        // An eviction keeps its bookings, and its boot disk must stay.
        if self.stranded_vms.contains(&vm) && !self.confirmed_dead.contains(&old.host) {
            return;
        }
        let was_released = after.is_some() && before.is_some_and(berth_model::vm::Vm::is_given_up);
        if self.confirmed_dead.contains(&old.host) || self.moved_vms.contains(&vm) || was_released {
            self.vm_commands.entry(vm).or_default().deleted_on.insert(old.host);
        } else if let Some(description) = leftover_on(old.host, vm) {
            self.record_violation(
                "bookings stay until the host reports the VM gone",
                format_args!("{vm} lost its placement on {}, where {description}", old.host),
            );
        }
    }

    /// A host receives its desired set of this incarnation and revision. The leader reads each set linearizably after the
    /// host's Hello, so it is never older than what the host received before.
    pub(crate) fn desired_set_received(&mut self, host: usize, now: (Incarnation, Revision)) {
        let last = self.last_revisions.entry(host).or_insert(now);
        if last.0 == now.0 && now.1 < last.1 {
            let last = last.1;
            self.record_violation(
                "desired sets never go back",
                format_args!("host {host} received revision {last} and then {}", now.1),
            );
        } else if *last < now {
            *last = now;
        }
    }

    pub(crate) fn check_report_order(&mut self, position: ReportPosition) {
        let now = (position.connection, position.number);
        let last = self.last_applied_reports.entry(position.host).or_default();
        if *last >= now {
            let last = *last;
            self.record_violation(
                "reports are applied in order",
                format_args!("host {}: report {now:?} is applied after {last:?} (connection, number)", position.host),
            );
        } else {
            *last = now;
        }
    }
}

/// Whether the answer is not stored with its request, so that a repeated request may get another one.
const fn is_transient_rejection(answer: &CommandAnswer) -> bool {
    matches!(
        answer.result,
        Err(Rejection::NotBootstrapped
            | Rejection::NeedsClusterVersion { .. }
            | Rejection::PermissionDenied { .. }
            | Rejection::RequestReused { .. }
            | Rejection::RequestExpired { .. }
            | Rejection::RequestFromFuture { .. })
    )
}

/// The VM that this change of its boot disk sends to another host.
pub(crate) fn moved_vm(change: &Change) -> Option<VmUid> {
    let ObjectVersions::Volume { before, after: Some(after) } = &change.object else { return None };
    let old_target = before.as_ref().and_then(|volume| volume.storage.next_host);
    (after.storage.next_host.is_some() && after.storage.next_host != old_target).then_some(VmUid(after.meta.uid))
}

/// VMs that are adopted on one host, while an eviction keeps their bookings on another.
fn adopted_and_evicted_vms<'a>(batch: &'a Batch, changes: &'a [Change]) -> impl Iterator<Item = VmUid> + 'a {
    let adopted = batch.commands.iter().filter_map(|command| match command.body {
        Body::AdoptOrphan { vm, .. } => Some(vm),
        _ => None,
    });
    adopted.filter(|vm| is_evicted(*vm, changes))
}

fn vm_of_failed_move(change: &Change) -> Option<VmUid> {
    let ObjectVersions::Job { after: Some(job), .. } = &change.object else { return None };
    let has_failed = matches!(job.end, Some((_, JobResult::Failed { .. })));
    job.vm.filter(|_| has_failed && matches!(job.action, JobAction::Move { .. }))
}

fn is_evicted(vm: VmUid, changes: &[Change]) -> bool {
    changes.iter().any(|change| match &change.object {
        ObjectVersions::Host { after: Some(host), .. } => host.evictions.iter().any(|eviction| eviction.vm == vm),
        _ => false,
    })
}
