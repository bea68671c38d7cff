//! Drains in the replicated state: their commands, and how a drain follows what happens to its VMs.
//!
//! The leader only chooses which VM is disturbed next, and how. All that follows is a function of the state,
//! [`Cluster::review_drain`]. So a new leader has nothing to recover, and a VM that a drain has stopped is started again
//! however the drain ends.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_model::access::Right;
use berth_model::host::Liveness;
use berth_model::mobility::{
    BudgetLimit, Drain, DrainState, DrainedVm, Evacuation, EvictionStrategy, Migration, MigrationCause, MigrationState,
};
use berth_model::placement::Selector;
use berth_model::storage::JobResult;
use berth_model::vm::{DomainState, RunStrategy, Vm};
use berth_model::{HostUid, Millis, Name, Timestamp, Uid, VmUid};

use crate::apply::{current_observation, is_confirmed_down};
use crate::claims::Operation;
use crate::mobility::involves;
use crate::{Body, Change, Cluster, ObjectVersions, Precondition};

/// Deadline of a drain whose request names none. Enough for a host with 1 TiB of memory on a link of 10 Gbit/s.
pub const DEFAULT_DEADLINE: Millis = Millis::seconds(60 * 60);

/// All need cluster version 3.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DrainCommand {
    /// Cordons a host and begins to empty it. A running drain of the whole host stays as it is.
    Start {
        host: HostUid,
        uid: Uid,
        /// From the entry time.
        deadline: Millis,
        /// Expected revision of the host.
        expect: Precondition,
    },
    /// Ends a drain, and aborts its moves where that is still possible. The host stays cordoned.
    Cancel {
        host: HostUid,
        /// Expected revision of the host.
        expect: Precondition,
    },
    /// Treats one VM as a drain of its host would, and does not cordon the host.
    EvictVm {
        vm: VmUid,
    },
    CreateBudget {
        uid: Uid,
        project: Name,
        name: Name,
        vms: Selector,
        limit: BudgetLimit,
    },
    UpdateBudget {
        project: Name,
        name: Name,
        vms: Selector,
        limit: BudgetLimit,
        expect: Precondition,
    },
    DeleteBudget {
        project: Name,
        name: Name,
        expect: Precondition,
    },
    /// The leader has found a drain outdated, or suspects that its deadline has passed.
    Review {
        host: HostUid,
        /// The VMs that wait for something else than before.
        waits: Vec<(VmUid, String)>,
    },
    /// The leader has found that it is a VM's turn.
    Evacuate {
        host: HostUid,
        vm: VmUid,
        evacuation: Evacuation,
        /// UID of the migration, if this needs one.
        migration: Uid,
    },
    /// A VM has shut down for its cold move, or the host to which it was moved can no longer take it.
    MoveStopped {
        host: HostUid,
        vm: VmUid,
        job: Uid,
        /// Its next host, or why there is none.
        target: Result<HostUid, String>,
    },
}

impl From<DrainCommand> for Body {
    fn from(command: DrainCommand) -> Self {
        Self::Drain(Box::new(command))
    }
}

impl DrainCommand {
    /// Name in logs, metrics and history.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Start { .. } => "StartDrain",
            Self::Cancel { .. } => "CancelDrain",
            Self::EvictVm { .. } => "EvictVm",
            Self::CreateBudget { .. } => "CreateDisruptionBudget",
            Self::UpdateBudget { .. } => "UpdateDisruptionBudget",
            Self::DeleteBudget { .. } => "DeleteDisruptionBudget",
            Self::Review { .. } => "ReviewDrain",
            Self::Evacuate { .. } => "EvacuateVm",
            Self::MoveStopped { .. } => "MoveDrainedVm",
        }
    }

    /// Rights that it needs, each in a project or in the whole cluster. None: no operator may send it.
    pub(crate) fn required_rights(&self) -> Option<Vec<(Right, Option<Name>)>> {
        match self {
            // The owner of each VM has agreed to what follows, by its eviction strategy.
            Self::Start { .. } | Self::Cancel { .. } | Self::EvictVm { .. } => Some(vec![(Right::HostUpdate, None)]),
            Self::CreateBudget { project, .. }
            | Self::UpdateBudget { project, .. }
            | Self::DeleteBudget { project, .. } => Some(vec![(Right::VmUpdate, Some(project.clone()))]),
            Self::Review { .. } | Self::Evacuate { .. } | Self::MoveStopped { .. } => None,
        }
    }
}

/// What a drain may do with a VM, in the order in which it tries.
pub fn permitted_evacuations(vm: &Vm) -> &'static [Evacuation] {
    use Evacuation::{ColdMove, LiveMigration, PausedCopy, Stop, TellOwner};
    // A cold move would end its only run.
    let runs_once = vm.spec.run == RunStrategy::Once;
    match vm.spec.mobility.eviction {
        EvictionStrategy::MigrateOrPause => &[LiveMigration, PausedCopy],
        EvictionStrategy::MigrateOrRestart if !runs_once => &[LiveMigration, ColdMove],
        EvictionStrategy::Migrate | EvictionStrategy::MigrateOrRestart => &[LiveMigration],
        EvictionStrategy::Restart if runs_once => &[],
        EvictionStrategy::Restart => &[ColdMove],
        EvictionStrategy::Stop => &[Stop],
        EvictionStrategy::External => &[TellOwner],
    }
}

/// Like [`permitted_evacuations`], after what a drain has done so far. See [`Cluster::end_of_wait_for_owners`].
pub fn next_evacuations(vm: &Vm, entry: &DrainedVm) -> &'static [Evacuation] {
    if entry.evacuation == Some(Evacuation::TellOwner) {
        &[Evacuation::LiveMigration]
    } else {
        permitted_evacuations(vm)
    }
}

/// Whether the leader has nothing more to do for a drain.
pub fn is_settled(drain: &Drain) -> bool {
    drain.state != DrainState::Running && drain.remaining.iter().all(|entry| entry.evacuation.is_none())
}

pub(crate) fn entry_position(drain: &Drain, vm: VmUid) -> Option<usize> {
    drain.remaining.binary_search_by_key(&vm, |entry| entry.vm).ok()
}

/// A VM for which nothing was tried yet.
pub const fn new_entry(vm: VmUid) -> DrainedVm {
    DrainedVm {
        vm,
        evacuation: None,
        attempts: 0,
        cold_moves: 0,
        job: None,
        last_failure: None,
        is_stopped_by_drain: false,
        waits_for: String::new(),
    }
}

/// A drain as the rest of the state requires it to be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DrainReview {
    pub drain: Drain,
    /// VMs that the drain has stopped, and must now start again.
    pub vms_to_start: Vec<VmUid>,
}

impl Cluster {
    /// The last drain of a host.
    pub fn drain_of(&self, host: HostUid) -> Option<&Arc<Drain>> {
        self.drains.get(&host)
    }

    /// The drain that keeps a host free: while it runs, and from its end until the host is uncordoned.
    pub fn drain_holding(&self, host: HostUid) -> Option<&Arc<Drain>> {
        self.hosts.get(&host).filter(|host| host.spec.cordoned)?;
        self.drain_of(host)
            .filter(|drain| matches!(drain.state, DrainState::Running | DrainState::Done) && !drain.has_let_go)
    }

    /// Whether the machine may be switched off at any moment.
    pub fn is_drained(&self, host: HostUid) -> bool {
        self.drain_holding(host).is_some_and(|drain| drain.state == DrainState::Done && !drain.is_partial)
    }

    /// Whether a running drain of this host has not finished with the VM.
    pub(crate) fn is_being_evicted(&self, host: HostUid, vm: VmUid) -> bool {
        self.drain_of(host)
            .is_some_and(|drain| drain.state == DrainState::Running && entry_position(drain, vm).is_some())
    }

    /// The first job or orphan that keeps a host from being drained, as a clause about the host.
    pub fn drain_obstacle(&self, host: HostUid) -> Option<String> {
        if !self.has_claims() {
            return None;
        }
        let job = self.jobs_on_host(host).find(|claim| claim.holds_up(Operation::Drain));
        job.map(|claim| claim.reason()).or_else(|| self.orphan_against_drain(host))
    }

    /// Names an orphan that runs on a host. Nothing can move it, and nothing would start it again after a reboot.
    pub fn orphan_against_drain(&self, host: HostUid) -> Option<String> {
        let host = self.hosts.get(&host).filter(|host| host.liveness == Liveness::Alive)?;
        let orphan = host.orphans.iter().find(|orphan| orphan.running)?;
        Some(format!("the orphan {} runs on {}; adopt or remove it", orphan.vm, host.meta.name))
    }

    /// Whether a drain that is done still moves the VMs that are started on its host.
    pub(crate) fn moves_starting_vms(&self, drain: &Drain) -> bool {
        self.has_claims()
            && drain.state == DrainState::Done
            && !drain.has_let_go
            && self.drain_holding(drain.host).is_some()
    }

    /// The entry of a VM that the drain of its host has stopped or held back, and will start.
    pub fn awaited_cold_move(&self, vm: &Vm) -> Option<&DrainedVm> {
        let drain = self.drain_of(vm.assignment.as_ref()?.host)?;
        drain.remaining.get(entry_position(drain, vm.uid())?).filter(|entry| entry.is_stopped_by_drain)
    }

    /// Whether a start waits for a cold move from this host. If that fails, the VM starts where it is.
    pub fn has_held_start(&self, host: HostUid) -> bool {
        self.has_claims() && self.vms_on(host).any(|vm| self.awaited_cold_move(vm).is_some())
    }

    /// The stopped VMs of a host, each with the reason why this drain leaves it there; none: it moves too.
    pub fn stopped_vms_of<'a>(&'a self, drain: &'a Drain) -> impl Iterator<Item = (&'a Arc<Vm>, Option<String>)> {
        let stopped = self.vms_on(drain.host).filter(|vm| !self.needs_host(vm, drain.host) && !vm.meta.is_deleting());
        stopped.map(|vm| (vm, self.reason_to_stay_stopped(drain, vm)))
    }

    /// Whether a VM is stopped on the host of a drain, and is to leave it without a copy.
    pub fn leaves_stopped(&self, drain: &Drain, vm: &Vm) -> bool {
        vm.assignment.as_ref().is_some_and(|assignment| assignment.host == drain.host)
            && !self.needs_host(vm, drain.host)
            && !vm.meta.is_deleting()
            && self.reason_to_stay_stopped(drain, vm).is_none()
    }

    fn reason_to_stay_stopped(&self, drain: &Drain, vm: &Vm) -> Option<String> {
        if let Some((_, file)) = self.disk_files_of(vm).find(|(_, file)| file.host.is_some()) {
            return Some(format!("it has a disk in the local pool {}", file.pool));
        }
        if let Some((_, reason)) = drain.given_up.iter().find(|(uid, _)| *uid == vm.uid()) {
            return Some(reason.clone());
        }
        let may_be_stopped_for_drain =
            matches!(vm.spec.mobility.eviction, EvictionStrategy::Stop | EvictionStrategy::External);
        let reason = if !self.has_claims() {
            "stopped VMs leave only from cluster version 4 on"
        } else if drain.is_partial {
            "it was not evicted"
        } else if may_be_stopped_for_drain && self.budgets_of(vm).next().is_some() {
            "its disruption budget counts it as unavailable only while it stays"
        } else if !self.hosts.get(&drain.host).is_some_and(|host| self.runs_tasks(host)) {
            "its host runs no storage jobs at present"
        } else {
            return None;
        };
        Some(reason.into())
    }

    /// When a drain begins to migrate the VMs whose owners it has told; none: never.
    pub fn end_of_wait_for_owners(&self, drain: &Drain) -> Option<Timestamp> {
        Some(drain.meta.created_at.plus(self.mobility_spec().migrate_external_after?))
    }

    /// Whether a drain waits for the owner of this VM to stop, delete or move it.
    pub fn is_owner_told(&self, vm: &Vm) -> bool {
        let drain = vm.assignment.as_ref().and_then(|assignment| self.drain_of(assignment.host));
        let entry = drain.and_then(|drain| drain.remaining.get(entry_position(drain, vm.uid())?));
        entry.is_some_and(|entry| entry.evacuation == Some(Evacuation::TellOwner))
    }

    /// The drain that has stopped this VM and will start it again. The VM may have left its host.
    pub(crate) fn drain_that_stopped(&self, vm: VmUid) -> Option<&Arc<Drain>> {
        let has_stopped_it = |drain: &&Arc<Drain>| {
            entry_position(drain, vm).is_some_and(|position| drain.remaining[position].is_stopped_by_drain)
        };
        self.drains.values().find(has_stopped_it)
    }

    /// The migration that a drain has requested for a VM, until it ends.
    pub fn drain_migration(&self, entry: &DrainedVm) -> Option<&Arc<Migration>> {
        let is_migrating = matches!(entry.evacuation, Some(Evacuation::LiveMigration | Evacuation::PausedCopy));
        self.active_migration(entry.vm).filter(|migration| is_migrating && migration.cause == MigrationCause::Drain)
    }

    /// Whether switching this host off could harm the VM: it may run there, or migrates from or to there.
    pub fn needs_host(&self, vm: &Vm, host: HostUid) -> bool {
        let is_placed_there = vm.assignment.as_ref().is_some_and(|assignment| assignment.host == host);
        let is_migrating = self.active_migration(vm.uid()).is_some_and(|migration| involves(migration, host));
        // Its QEMU has the disks open until the host has ended it.
        let has_panicked = self.has_claims()
            && current_observation(vm).is_some_and(|observed| observed.state == DomainState::Panicked);
        is_placed_there && (has_panicked || !is_confirmed_down(vm)) || is_migrating
    }

    /// The VMs that need a host, in ascending order of UID.
    pub fn vms_that_need(&self, host: HostUid) -> impl Iterator<Item = &Arc<Vm>> {
        let placed = self.vms_on(host).map(|vm| vm.uid());
        let migrating = self.migrations_under_way_on(host).map(|migration| migration.vm);
        let candidates: BTreeSet<VmUid> = placed.chain(migrating).collect();
        candidates.into_iter().filter_map(|uid| self.vms.get(&uid)).filter(move |vm| self.needs_host(vm, host))
    }

    /// Brings a drain up to date with its VMs, migrations and jobs, and with its deadline.
    pub fn review_drain(&self, stored: &Drain) -> DrainReview {
        let now = self.last_entry_time;
        let mut drain = stored.clone();
        let was_running = drain.state == DrainState::Running;
        if was_running && !drain.is_partial {
            let leaving = self.stopped_vms_of(stored).filter(|(_, reason)| reason.is_none()).map(|(vm, _)| vm);
            for vm in self.vms_that_need(drain.host).chain(leaving) {
                if let Err(position) = drain.remaining.binary_search_by_key(&vm.uid(), |entry| entry.vm) {
                    drain.remaining.insert(position, new_entry(vm.uid()));
                }
            }
        }
        let is_running = was_running && now < drain.deadline;
        let mut vms_to_start = Vec::new();
        for mut entry in std::mem::take(&mut drain.remaining) {
            let Some(vm) = self.vms.get(&entry.vm) else {
                drain.evacuated = drain.evacuated.saturating_add(1);
                continue;
            };
            let goes_on = (is_running || self.moves_starting_vms(stored)) && !self.has_failed_over(&entry, vm, stored);
            let must_start = self.follow_evacuation(&mut entry, vm, goes_on);
            if must_start {
                vms_to_start.push(entry.vm);
            }
            let has_left = !must_start && self.has_left(&entry, vm, drain.host);
            if has_left && was_running && self.leaves_stopped(stored, vm) {
                drain.remaining.push(DrainedVm { evacuation: None, ..entry });
            } else if has_left {
                let stays = drain.given_up.iter().any(|(uid, _)| *uid == entry.vm);
                drain.evacuated = drain.evacuated.saturating_add(u32::from(!stays));
            } else {
                drain.remaining.push(entry);
            }
        }
        if was_running {
            drain.waits_for = if drain.remaining.is_empty() { self.wait_of_empty_host(&drain) } else { String::new() };
        }
        if was_running && drain.remaining.is_empty() && drain.waits_for.is_empty() {
            (drain.state, drain.state_since) = (DrainState::Done, now);
        } else if was_running && !is_running {
            (drain.state, drain.state_since) = (DrainState::Expired, now);
        }
        DrainReview { drain, vms_to_start }
    }

    /// Whether a VM has got another host while it shut down for its cold move.
    fn has_failed_over(&self, entry: &DrainedVm, vm: &Vm, drain: &Drain) -> bool {
        let is_elsewhere = vm.assignment.as_ref().is_some_and(|assignment| assignment.host != drain.host);
        self.has_claims() && entry.is_stopped_by_drain && is_elsewhere
    }

    fn wait_of_empty_host(&self, drain: &Drain) -> String {
        let obstacle = self.drain_obstacle(drain.host).filter(|_| !drain.is_partial);
        obstacle.unwrap_or_else(|| self.wait_for_ceph(drain))
    }

    /// Ends the evacuation of a VM if it is over. Returns whether the VM must be started again.
    fn follow_evacuation(&self, entry: &mut DrainedVm, vm: &Vm, is_drain_running: bool) -> bool {
        let goes_on = match entry.evacuation {
            None => return false,
            Some(Evacuation::ColdMove) => return self.follow_cold_move(entry, vm, is_drain_running),
            Some(Evacuation::LiveMigration | Evacuation::PausedCopy) => {
                let last = self.last_migration(entry.vm);
                if let Some(aborted) = last.filter(|migration| migration.state == MigrationState::Aborted) {
                    entry.last_failure = Some((aborted.state_since, aborted.message.clone()));
                }
                self.drain_migration(entry).is_some()
            }
            Some(Evacuation::Stop) => is_drain_running && vm.effective_run_strategy() == RunStrategy::Halted,
            Some(Evacuation::TellOwner) => is_drain_running && vm.spec.mobility.eviction == EvictionStrategy::External,
        };
        if !goes_on {
            entry.evacuation = None;
        }
        false
    }

    fn follow_cold_move(&self, entry: &mut DrainedVm, vm: &Vm, is_drain_running: bool) -> bool {
        // Its owner may have started it, or given it another run strategy.
        entry.is_stopped_by_drain &= vm.power.off;
        let job = entry.job.and_then(|job| self.storage.jobs.get(&job));
        if job.is_some_and(|job| job.is_running()) {
            return false;
        }
        let is_placed = vm.assignment.is_some();
        let is_shutting_down = entry.job.is_none() && entry.is_stopped_by_drain && is_placed;
        if is_shutting_down && is_drain_running && !vm.meta.is_deleting() {
            return false;
        }
        if let Some((at, JobResult::Failed { message })) = job.and_then(|job| job.end.as_ref()) {
            entry.last_failure = Some((*at, message.clone()));
        }
        let awaits_placement = entry.job.is_some() && !is_placed && is_drain_running;
        if !awaits_placement {
            (entry.evacuation, entry.job) = (None, None);
        }
        std::mem::take(&mut entry.is_stopped_by_drain)
    }

    fn has_left(&self, entry: &DrainedVm, vm: &Vm, host: HostUid) -> bool {
        // The host must stay on until it has removed the old domain, or a moved VM would not be placed.
        let is_alive = self.hosts.get(&host).is_some_and(|host| host.liveness == Liveness::Alive);
        let is_being_removed = is_alive && self.has_unconfirmed_eviction(host, entry.vm);
        entry.evacuation != Some(Evacuation::ColdMove) && !self.needs_host(vm, host) && !is_being_removed
    }

    /// Stores or removes a drain at the next revision, unless that changes nothing.
    pub(crate) fn set_drain(&mut self, changes: &mut Vec<Change>, host: HostUid, drain: Option<Drain>) {
        if self.drain_of(host).map(AsRef::as_ref) == drain.as_ref() {
            return;
        }
        let revision = self.next_revision();
        let after = drain.map(|mut drain| {
            drain.meta.revision = revision;
            Arc::new(drain)
        });
        let before = match &after {
            Some(after) => self.drains.insert(host, Arc::clone(after)),
            None => self.drains.remove(&host),
        };
        changes.push(Change { revision, object: ObjectVersions::Drain { before, after } });
    }

    /// After a restore, nobody expects a drain from the time of the backup to disturb more VMs.
    pub(crate) fn cancel_drains_after_restore(&mut self, at: Timestamp) {
        for (&host, drain) in &self.drains.clone() {
            if drain.state == DrainState::Running {
                let cancelled = Drain { state: DrainState::Cancelled, state_since: at, ..Drain::clone(drain) };
                self.drains.insert(host, Arc::new(cancelled));
            }
        }
    }
}
