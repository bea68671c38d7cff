//! One round of the leader over all drains: which VMs are disturbed next, and what the others wait for.
//!
//! A drain moves only as many VMs at once as may migrate from one host. More would use up budgets while they wait in the
//! queue of migrations, or be down while their disks share the link.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::{Host, Liveness};
use berth_model::mobility::{Drain, DrainState, DrainedVm, Evacuation, MigrationState};
use berth_model::storage::Job;
use berth_model::vm::Vm;
use berth_model::{HostUid, Millis, Timestamp, Uid, VmUid};
use berth_planner::PlannerIndex;
use berth_planner::migration::{MovePlanner, are_tied};
use berth_state::apply::is_confirmed_down;
use berth_state::budgets::BudgetTally;
use berth_state::claims::Operation;
use berth_state::drains::{DrainCommand, is_settled, next_evacuations};
use berth_state::mobility::MigrationCommand;
use berth_state::{Body, Cluster};

use super::choice::{self, COLD_ATTEMPTS};
use crate::{admit, status};

/// Pause after an attempt that failed, so that a short fault does not use up all attempts.
const RETRY_DELAY: Millis = Millis::seconds(10);
/// How long it is assumed that a VM still has no target. Asking costs a comparison with every host.
const REFUSAL_LIFETIME: Millis = Millis::seconds(5);
/// That time is at least this for each such VM, so that the last is asked about before the first is due again.
const REFUSAL_LIFETIME_PER_VM: Millis = Millis(20);
/// Keeps a round short when a large cluster is full.
const MAX_FAILED_SEARCHES: usize = 64;
/// `apply` counts the VMs of a project for each VM with a budget, and other commands must not wait long behind that.
const MAX_EVACUATIONS_WITH_BUDGETS: usize = 4;
/// Each costs a comparison with every host, and a job.
const MAX_STOPPED_MOVES: usize = 16;
/// After this time in the queue, a migration must still have a target, or it gives its turn to another VM.
const QUEUE_TIMEOUT: Millis = Millis::seconds(10);

/// What makes the next round cheaper. A new leader starts without it.
#[derive(Debug, Default)]
pub(crate) struct DrainMemory {
    index: PlannerIndex,
    /// VMs for which no way was found, with the time and the reason.
    refusals: BTreeMap<VmUid, (Timestamp, String)>,
}

struct Round<'a> {
    view: &'a Cluster,
    now: Timestamp,
    planner: MovePlanner<'a>,
    budgets: BudgetTally<'a>,
    earlier_refusals: BTreeMap<VmUid, (Timestamp, String)>,
    refusals: &'a mut BTreeMap<VmUid, (Timestamp, String)>,
    refusal_lifetime: Millis,
    failed_searches: usize,
    evacuations_with_budgets: usize,
    /// The VMs of the present drain whose next host is not booked yet.
    unbooked: Vec<&'a Arc<Vm>>,
    fresh_uid: &'a dyn Fn() -> Uid,
    commands: Vec<Body>,
}

/// The commands that bring all drains forward. `now` is the entry time that they will probably get.
pub(crate) fn next_commands(
    view: &Cluster,
    memory: &mut DrainMemory,
    now: Timestamp,
    fresh_uid: &dyn Fn() -> Uid,
) -> Vec<Body> {
    let mut drains: Vec<&Arc<Drain>> = view.drains.values().filter(|drain| !is_settled(drain)).collect();
    // If drains compete for a budget or for capacity, one host becomes empty first, instead of all at the end.
    drains.sort_by_key(|drain| drain.meta.created_at);
    let reviews: Vec<_> = drains.iter().map(|drain| view.review_drain(drain)).collect();
    let mut round = Round {
        view,
        now,
        planner: MovePlanner::new(view, &mut memory.index),
        budgets: BudgetTally::new(view),
        refusal_lifetime: REFUSAL_LIFETIME.max(Millis(REFUSAL_LIFETIME_PER_VM.0 * memory.refusals.len() as u64)),
        failed_searches: 0,
        evacuations_with_budgets: 0,
        unbooked: Vec::new(),
        earlier_refusals: std::mem::take(&mut memory.refusals),
        refusals: &mut memory.refusals,
        fresh_uid,
        commands: Vec::new(),
    };
    round.continue_cold_moves(reviews.iter().map(|review| &review.drain));
    let mut commands = Vec::new();
    for (stored, review) in drains.into_iter().zip(&reviews) {
        let waits = round.continue_drain(&review.drain, &review.vms_to_start);
        let is_overdue = stored.state == DrainState::Running && now >= stored.deadline;
        if is_overdue || review.drain != **stored || !waits.is_empty() {
            commands.push(DrainCommand::Review { host: stored.host, waits }.into());
        }
    }
    // They were chosen for the drains as the reviews leave them.
    commands.append(&mut round.commands);
    commands
}

/// What a VM that is down for its cold move waits for. Without this, it would be started on its own host for a passing reason.
fn wait_before_copy(view: &Cluster, drain: &Drain, vm: &Vm) -> Option<String> {
    let is_off = view.hosts.get(&drain.host).is_some_and(|host| host.liveness != Liveness::Alive);
    if is_off && drain.state == DrainState::Done {
        return Some(format!("host {} sends no heartbeats", drain.meta.name));
    }
    view.claim_against(vm.uid(), Operation::Job).map(|claim| claim.reason())
}

impl<'a> Round<'a> {
    fn running_job(&self, entry: &DrainedVm) -> Option<&'a Arc<Job>> {
        self.view.storage.jobs.get(&entry.job?).filter(|job| job.is_running())
    }

    /// Starts the jobs of VMs that have shut down. A cold move books nothing on its target until the VM is placed there, so
    /// all are planned again before any other VM, which then does not take their capacity.
    fn continue_cold_moves<'d>(&mut self, drains: impl Iterator<Item = &'d Drain>) {
        let view = self.view;
        let mut moves = Vec::new();
        for drain in drains {
            let entries = drain.remaining.iter().filter(|entry| entry.evacuation == Some(Evacuation::ColdMove));
            moves.extend(entries.filter_map(|entry| Some((drain, entry, view.vms.get(&entry.vm)?))));
        }
        moves.sort_by_key(|(_, entry, _)| entry.job.is_none());
        for (drain, entry, vm) in moves {
            let target = if entry.job.is_none() {
                let target = choice::cold_target(view, &mut self.planner, vm);
                (is_confirmed_down(vm) && wait_before_copy(view, drain, vm).is_none()).then_some(target)
            } else if let Some(job) = self.running_job(entry) {
                // If it does not fit any more, that is mended after the job.
                drop(self.planner.plan_cold(vm, job.host));
                None
            } else {
                self.other_host_if_stranded(entry, vm).map(Ok)
            };
            if let Some(target) = target {
                let job = (self.fresh_uid)();
                self.commands.push(DrainCommand::MoveStopped { host: drain.host, vm: vm.uid(), job, target }.into());
            }
        }
    }

    /// A moved VM can be placed only where its disks are, and that host may have been cordoned or filled during the job.
    fn other_host_if_stranded(&mut self, entry: &DrainedVm, vm: &Vm) -> Option<HostUid> {
        let job = self.view.storage.jobs.get(&entry.job?)?;
        let (ended_at, _) = job.end.as_ref()?;
        let was_placement_due = self.now >= ended_at.plus(RETRY_DELAY) && self.view.unfenced_reason(entry.vm).is_none();
        if !was_placement_due || entry.cold_moves > COLD_ATTEMPTS {
            return None;
        }
        let last_search =
            self.earlier_refusals.remove(&entry.vm).filter(|(at, _)| self.now.distance(*at) < RETRY_DELAY);
        let is_search_due = last_search.is_none();
        self.refusals.insert(entry.vm, last_search.unwrap_or((self.now, String::new())));
        if !is_search_due || admit::choose_host(self.view, vm, job.host).is_ok() {
            return None;
        }
        admit::choose_host(self.view, vm, None).ok()
    }

    /// Returns the VMs that wait for something else than before.
    fn continue_drain(&mut self, drain: &Drain, starting: &[VmUid]) -> Vec<(VmUid, String)> {
        let view = self.view;
        let Some(host) = view.hosts.get(&drain.host) else { return Vec::new() };
        let mut entries: Vec<_> =
            drain.remaining.iter().filter_map(|entry| Some((entry, view.vms.get(&entry.vm)?))).collect();
        entries.sort_by_key(|(entry, vm)| choice::turn_of(vm, entry));
        let moving = entries.iter().filter(|(entry, _)| self.takes_a_turn(entry)).count();
        let mut free_turns = (view.mobility_spec().limits.per_host as usize).saturating_sub(moving);
        let may_disturb = drain.state == DrainState::Running && self.now < drain.deadline;
        let has_waited_for_owners = view.end_of_wait_for_owners(drain).is_some_and(|end| self.now >= end);
        let running: Vec<_> = view.vms_that_need(drain.host).collect();
        let is_awaited = |stopped: &Vm| running.iter().any(|vm| are_tied(vm, stopped));
        // They go last, because running VMs need the room on other hosts more.
        entries.sort_by_cached_key(|(_, vm)| view.leaves_stopped(drain, vm));
        let all_turns = view.mobility_spec().limits.per_host as usize;
        self.unbooked =
            entries.iter().filter(|(entry, _)| self.has_unbooked_target(entry)).map(|(_, vm)| *vm).collect();
        let mut waits = Vec::new();
        for (entry, vm) in entries {
            let reason = match entry.evacuation {
                Some(Evacuation::ColdMove)
                    if entry.job.is_none()
                        && let Some(reason) = wait_before_copy(view, drain, vm) =>
                {
                    reason
                }
                Some(Evacuation::TellOwner) if may_disturb && has_waited_for_owners => {
                    let obstacle = self.begin_evacuation(host, entry, vm, &mut free_turns).err();
                    obstacle.map_or_default(|reason| {
                        format!("its owner has not answered, and it is not migrated: {reason}")
                    })
                }
                Some(evacuation) => self.watch_evacuation(host, entry, vm, evacuation),
                None if starting.contains(&entry.vm) => "it is starting".into(),
                None if may_disturb && view.leaves_stopped(drain, vm) => {
                    if free_turns < all_turns && !running.is_empty() && !is_awaited(vm) {
                        "running VMs go first".into()
                    } else {
                        self.move_stopped(host, entry, vm).err().unwrap_or_default()
                    }
                }
                None if may_disturb => {
                    self.begin_evacuation(host, entry, vm, &mut free_turns).err().unwrap_or_default()
                }
                // The last reason explains why the drain did not finish.
                None => continue,
            };
            if reason != entry.waits_for {
                waits.push((entry.vm, reason));
            }
        }
        waits
    }

    /// Whether the VM is on its way to a host on which the state does not count it yet.
    fn has_unbooked_target(&self, entry: &DrainedVm) -> bool {
        entry.evacuation == Some(Evacuation::ColdMove)
            || self.view.drain_migration(entry).is_some_and(|migration| migration.state == MigrationState::Queued)
    }

    fn check_companions(&self, vm: &Vm) -> Result<(), String> {
        match self.unbooked.iter().find(|other| are_tied(vm, other)) {
            Some(first) => Err(format!("it follows VM {}, which has no next host yet", first.meta.name)),
            None => Ok(()),
        }
    }

    /// Nothing is copied, so it needs no turn.
    fn move_stopped(&mut self, host: &Host, entry: &DrainedVm, vm: &'a Arc<Vm>) -> Result<(), String> {
        if let Some(reason) = choice::pending_change(self.view, host, vm) {
            return Err(reason);
        }
        self.check_companions(vm)?;
        if self.has_just_failed(entry) || self.commands.len() >= MAX_STOPPED_MOVES {
            return Err("other VMs go first".into());
        }
        let (job, target) = ((self.fresh_uid)(), choice::target_of_stopped(self.view, &mut self.planner, vm, entry));
        self.commands.push(DrainCommand::MoveStopped { host: host.uid(), vm: entry.vm, job, target }.into());
        self.unbooked.push(vm);
        Ok(())
    }

    /// A move that waits for a dead host, or only for its placement, uses no link.
    fn takes_a_turn(&self, entry: &DrainedVm) -> bool {
        match entry.evacuation {
            Some(Evacuation::LiveMigration | Evacuation::PausedCopy) => {
                self.view.drain_migration(entry).is_some_and(|migration| migration.state <= MigrationState::Copying)
            }
            Some(Evacuation::ColdMove) => {
                let target = self.running_job(entry).and_then(|job| self.view.hosts.get(&job.host?));
                entry.job.is_none() || target.is_some_and(|host| self.view.runs_tasks(host))
            }
            Some(Evacuation::Stop | Evacuation::TellOwner) | None => false,
        }
    }

    fn has_just_failed(&self, entry: &DrainedVm) -> bool {
        entry.last_failure.as_ref().is_some_and(|(at, _)| self.now < at.plus(RETRY_DELAY))
    }

    /// Returns what a VM whose evacuation has begun waits for, and aborts a migration that has lost its target.
    fn watch_evacuation(&mut self, host: &Host, entry: &DrainedVm, vm: &Arc<Vm>, evacuation: Evacuation) -> String {
        match evacuation {
            Evacuation::LiveMigration | Evacuation::PausedCopy => {
                let Some(migration) = self.view.drain_migration(entry) else { return String::new() };
                // Planning it again also keeps its capacity from the VMs that are chosen later in this round.
                if migration.state == MigrationState::Queued
                    && let Err(refusal) = self.planner.plan_live(vm, None)
                    && self.now >= migration.state_since.plus(QUEUE_TIMEOUT)
                {
                    let abort = MigrationCommand::Abort { migration: migration.meta.uid, reason: refusal.reason };
                    self.commands.push(abort.into());
                }
                migration.message.clone()
            }
            Evacuation::ColdMove if entry.job.is_some() => match self.running_job(entry) {
                Some(job) => format!("job {} ({}) must end first", job.meta.uid, job.description),
                None if self.view.unfenced_reason(vm.uid()).is_some() => {
                    format!("host {} has not yet removed its old domain", host.meta.name)
                }
                None => format!("it was moved, and is pending: {}", status::pending_message(vm)),
            },
            Evacuation::ColdMove if is_confirmed_down(vm) => "its move begins".into(),
            Evacuation::ColdMove | Evacuation::Stop => {
                choice::pending_change(self.view, host, vm).unwrap_or_else(|| "it is shutting down".into())
            }
            Evacuation::TellOwner => choice::wait_for_owner(self.view),
        }
    }

    /// Returns what the VM waits for, if its evacuation does not begin now.
    fn begin_evacuation(
        &mut self,
        host: &Host,
        entry: &DrainedVm,
        vm: &'a Arc<Vm>,
        free_turns: &mut usize,
    ) -> Result<(), String> {
        if let Some(reason) = choice::pending_change(self.view, host, vm) {
            return Err(reason);
        }
        self.check_companions(vm)?;
        if !self.view.needs_host(vm, host.uid()) {
            return Err(format!("host {} has not yet removed its old domain", host.meta.name));
        }
        if let Some((_, reason)) = entry.last_failure.as_ref().filter(|_| self.has_just_failed(entry)) {
            return Err(format!("its last attempt has failed: {reason}"));
        }
        let needs_turn = !matches!(next_evacuations(vm, entry), [] | [Evacuation::Stop | Evacuation::TellOwner]);
        // A VM whose owner was told counts as disturbed already.
        let is_first_step = entry.evacuation.is_none();
        let has_budget = is_first_step && self.view.budgets_of(vm).next().is_some();
        let lacks_turn = needs_turn && (*free_turns == 0 || self.failed_searches >= MAX_FAILED_SEARCHES)
            || has_budget && self.evacuations_with_budgets == MAX_EVACUATIONS_WITH_BUDGETS;
        if let Some((at, reason)) = self.earlier_refusals.remove(&entry.vm)
            && (lacks_turn || self.now < at.plus(self.refusal_lifetime))
        {
            self.refusals.insert(entry.vm, (at, reason.clone()));
            return Err(reason);
        }
        if lacks_turn {
            return Err("other VMs go first".into());
        }
        if is_first_step && let Some(objection) = self.budgets.objection(vm) {
            return Err(objection);
        }
        let choice = choice::choose(self.view, &mut self.planner, vm, entry).inspect_err(|reason| {
            self.failed_searches += 1;
            self.refusals.insert(entry.vm, (self.now, reason.clone()));
        })?;
        if is_first_step {
            self.budgets.disturb(vm);
        }
        self.evacuations_with_budgets += usize::from(has_budget);
        *free_turns -= usize::from(needs_turn);
        self.unbooked.extend(choice.target.map(|_| vm));
        let (evacuation, migration) = (choice.evacuation, (self.fresh_uid)());
        self.commands.push(DrainCommand::Evacuate { host: host.uid(), vm: entry.vm, evacuation, migration }.into());
        Ok(())
    }
}
