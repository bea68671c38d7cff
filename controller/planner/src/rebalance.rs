//! Finds moves that would improve the cluster: for VMs whose rules are violated, VMs that span NUMA nodes
//! unnecessarily, and hosts with a much higher load than others.
//!
//! A move is proposed only if it clearly improves one measure and worsens no more important one, neither for the VM
//! nor for any other. VMs that were placed recently stay where they are. Because each move lowers the first measure
//! that it changes, moves cannot form a cycle, and there is a last one. Measured load is more important than booked
//! load: no move for the sake of the bookings makes a host busy.
//!
//! For a VM that can migrate, only moves are proposed that a migration can make. For any other they are advice.

mod load;
mod violations;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use berth_model::vm::{Assignment, Resources, Vm};
use berth_model::{HostUid, Millis, VmUid};
use berth_state::Cluster;

use crate::allocate::Allocation;
use crate::choose::{Candidate, PreparedVm, TieBreaker, choose_host, evaluate_host};
use crate::index::{PlannerIndex, check_schedulable};
use crate::migration::{Departure, PlannedDisks, find_obstacle};
pub use load::{CpuUse, MeasuredLoad};
use violations::ViolationTracker;

/// What a move would improve, with the values before and after.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Improvement {
    /// A required rule that is violated now would be satisfied.
    Rules,
    /// The skew of soft spreads would be lower.
    Skew { before: u32, after: u32 },
    /// The VM would span fewer NUMA nodes.
    Nodes { before: u32, after: u32 },
    /// Booked CPU in percent, always including the VM: on its current host, and on the new one.
    Load { before: u64, after: u64 },
    /// The same for the measured use of the CPU.
    MeasuredLoad { before: u64, after: u64 },
}

impl fmt::Display for Improvement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rules => write!(f, "a required rule is violated on its current host"),
            Self::Skew { before, after } => write!(f, "the skew of its spread would be {after} instead of {before}"),
            Self::Nodes { before, after } => write!(f, "it would span {after} NUMA nodes instead of {before}"),
            Self::Load { before, after } => {
                write!(f, "{before} % of its host's CPU is booked; on the new host it would be {after} %")
            }
            Self::MeasuredLoad { before, after } => {
                write!(f, "{before} % of its host's CPU is in use; on the new host it would be {after} %")
            }
        }
    }
}

/// A proposed move of one VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Move {
    pub vm: VmUid,
    /// Host on which the VM is now.
    pub from: HostUid,
    /// Host to which the VM would move.
    pub to: HostUid,
    /// Resources on the new host.
    pub resources: Resources,
    /// Reason for the move.
    pub improvement: Improvement,
}

/// How long a VM stays on its host before it may be moved, also after a migration that was aborted.
pub const MIN_PLACEMENT_AGE: Millis = Millis(10 * 60 * 1000);

/// Minimum difference between the loads of two hosts after a move, in percentage points.
pub const LOAD_MARGIN: u64 = 20;

/// Finds at most `max` moves that would improve the cluster. Each one is possible after those before it.
pub fn find_rebalancing_moves(view: &Cluster, index: &mut PlannerIndex, max: usize) -> Vec<Move> {
    find_moves_with_load(view, index, MeasuredLoad::default(), max)
}

/// Like [`find_rebalancing_moves`], and also relieves hosts that are busy.
pub fn find_moves_with_load(view: &Cluster, index: &mut PlannerIndex, load: MeasuredLoad, max: usize) -> Vec<Move> {
    index.sync_to(view);
    let savepoint = index.savepoint();
    let active_vms = load.most_active_vms();
    let violations = ViolationTracker::of(view, index);
    let mut search = Search { view, violations, load, planned_disks: PlannedDisks::default() };
    let mut proposed_vms = BTreeSet::new();
    let mut moves = Vec::new();
    // Moves only increase the load of their new hosts, so hosts with little more load than this one lose no VM
    // because of load.
    let least_load = (0..index.rows.len())
        .filter(|row| check_schedulable(&index.rows[*row].host).is_ok())
        .map(|row| load_percent(index, row))
        .min();
    let least_load = least_load.unwrap_or(100);
    for vm in active_vms.iter().filter_map(|vm| view.vms.get(vm)).chain(view.vms.values()) {
        if moves.len() >= max {
            break;
        }
        let Some(assignment) = &vm.assignment else { continue };
        let Some(row) = index.row(assignment.host).filter(|_| !proposed_vms.contains(&vm.uid())) else { continue };
        let is_on_busy_host = search.load.percent_to_relieve(assignment.host, vm.uid()).is_some();
        if !(is_on_busy_host || may_improve(index, vm, row, least_load)) || !has_rested(view, vm, assignment) {
            continue;
        }
        if let Some((to, resources, improvement)) = find_improvement(index, &mut search, vm, row, &assignment.resources)
        {
            let (from, to) = (assignment.host, index.rows[to].host.uid());
            search.load.apply_move(vm.uid(), from, to);
            search.planned_disks.add(view, vm, to);
            proposed_vms.insert(vm.uid());
            moves.push(Move { vm: vm.uid(), from, to, resources, improvement });
        }
    }
    index.rollback_to(savepoint);
    moves
}

/// The effects of the moves that were found so far, apart from those on the index.
struct Search<'a> {
    view: &'a Cluster,
    violations: ViolationTracker,
    load: MeasuredLoad,
    planned_disks: PlannedDisks,
}

fn has_rested(view: &Cluster, vm: &Vm, assignment: &Assignment) -> bool {
    let last_migration = view.last_migration(vm.uid()).map(|migration| migration.state_since);
    let last_move = assignment.at.max(last_migration.unwrap_or_default());
    last_move.distance(view.last_entry_time) >= MIN_PLACEMENT_AGE
        && view.active_migration(vm.uid()).is_none()
        && !vm.meta.is_deleting()
}

/// Quick check whether a move could improve anything for this VM. For most VMs it cannot.
fn may_improve(index: &PlannerIndex, vm: &Vm, row: usize, least_load: u64) -> bool {
    let rules = &vm.spec.rules;
    load_percent(index, row) >= least_load + LOAD_MARGIN
        || !rules.affinity.is_empty()
        || !rules.spread.is_empty()
        || index.anti_affinity_against(vm).next().is_some()
        || vm.assignment.as_ref().is_some_and(|assignment| nodes_spanned(index, row, &assignment.resources) > 1)
}

/// Finds a better row, the allocation there, and the improvement.
type FindMove<'a> = dyn Fn(&PlannerIndex, &PreparedVm<'_>) -> Option<(usize, Allocation, Improvement)> + 'a;

/// Finds a better host for a VM. If there is one, the VM is placed there on the index, otherwise it stays.
fn find_improvement(
    index: &mut PlannerIndex,
    Search { view, violations, load, planned_disks }: &mut Search<'_>,
    vm: &Arc<Vm>,
    row: usize,
    resources: &Resources,
) -> Option<(usize, Resources, Improvement)> {
    let before = load_percent(index, row);
    let spans = nodes_spanned(index, row, resources);
    let touched = violations.affected_rules(index, vm);
    let violation_score = violations.score(index, &touched);
    let savepoint = index.savepoint();
    index.try_removing(vm, row, resources);
    let mut prepared = PreparedVm::of(index, vm);
    let stays =
        evaluate_host(index, vm, &prepared, row).map(|(_, candidate)| Candidate { node_count: spans, ..candidate });
    if find_obstacle(view, vm).is_none() {
        prepared.departure = Departure::live(view, vm, planned_disks);
    }
    let source = index.rows[row].host.uid();
    let improve_rules = |index: &PlannerIndex, prepared: &PreparedVm<'_>| {
        let (to, allocation, target_score) = choose_host(index, vm, prepared, TieBreaker::FewestVms)?;
        let gain = match &stays {
            // Other problems of the host, such as a cordon, are no reason to move the VM.
            Err(_) => prepared.rules.refusal(index, row).map(|_| Improvement::Rules),
            Ok(current_score) if target_score.skew < current_score.skew => {
                Some(Improvement::Skew { before: current_score.skew, after: target_score.skew })
            }
            Ok(current_score)
                if target_score.skew == current_score.skew
                    && target_score.unmet_preferences <= current_score.unmet_preferences
                    && target_score.node_count < spans =>
            {
                Some(Improvement::Nodes { before: spans, after: target_score.node_count })
            }
            Ok(_) => None,
        }?;
        Some((to, allocation, gain))
    };
    let reduce_load = |index: &PlannerIndex, prepared: &PreparedVm<'_>| {
        // Check the host with the most free CPU: if its load is not much lower, no other one's is.
        let current_score = stays.as_ref().ok()?;
        let (to, allocation, target_score) = choose_host(index, vm, prepared, TieBreaker::MostFreeCpu)?;
        let no_worse = target_score.untolerated_taints <= current_score.untolerated_taints
            && target_score.skew <= current_score.skew
            && target_score.unmet_preferences <= current_score.unmet_preferences
            && target_score.node_count <= current_score.node_count;
        if !no_worse {
            return None;
        }
        if let Some(before) = load.percent_to_relieve(source, vm.uid()).filter(|_| prepared.departure.is_some()) {
            let after = load.percent_after_move(vm.uid(), source, index.rows[to].host.uid())?;
            return Some((to, allocation, Improvement::MeasuredLoad { before, after }));
        }
        let after = load_percent_with_free(index, to, allocation.leftover_cpu);
        (after + LOAD_MARGIN <= before).then_some((to, allocation, Improvement::Load { before, after }))
    };
    let strategies: [(&FindMove<'_>, bool); 2] = [(&improve_rules, false), (&reduce_load, true)];
    for (strategy, is_about_load) in strategies {
        if let Some(departure) = prepared.departure.as_mut().filter(|_| is_about_load) {
            departure.busy_hosts = load.hosts_without_room(view, vm.uid(), source);
        }
        let Some((to, allocation, gain)) = strategy(index, &prepared).filter(|(to, _, _)| *to != row) else { continue };
        let after_removal = index.savepoint();
        index.try_placing(vm, to, &allocation.resources);
        violations.apply_move(index, vm, row, to);
        let after = violations.score(index, &touched);
        let is_worth = match gain {
            Improvement::Rules => after.violated_rules < violation_score.violated_rules,
            Improvement::Skew { .. } => {
                after.violated_rules <= violation_score.violated_rules && after.skew < violation_score.skew
            }
            Improvement::Nodes { .. } | Improvement::Load { .. } | Improvement::MeasuredLoad { .. } => {
                after.violated_rules <= violation_score.violated_rules && after.skew <= violation_score.skew
            }
        };
        if is_worth {
            return Some((to, allocation.resources, gain));
        }
        violations.apply_move(index, vm, to, row);
        index.rollback_to(after_removal);
    }
    index.rollback_to(savepoint);
    None
}

/// Booked CPU in percent of the CPU for VMs.
fn load_percent(index: &PlannerIndex, row: usize) -> u64 {
    load_percent_with_free(index, row, index.rows[row].free.shared_cpu)
}

fn load_percent_with_free(index: &PlannerIndex, row: usize, left: u64) -> u64 {
    let layout = &index.rows[row].layout;
    let all = (layout.thread_count - layout.reserved_thread_count) as u64 * 1000;
    all.saturating_sub(left) * 100 / all.max(1)
}

fn nodes_spanned(index: &PlannerIndex, row: usize, resources: &Resources) -> u32 {
    let topology = &index.rows[row].host.inventory.topology;
    let threads =
        resources.vcpus.iter().copied().chain(resources.dedicated.iter()).filter_map(|id| topology.thread(id));
    let mut nodes: Vec<_> =
        threads.map(|thread| thread.node).chain(resources.memory.iter().map(|part| part.node)).collect();
    nodes.sort_unstable();
    nodes.dedup();
    u32::try_from(nodes.len()).unwrap_or(u32::MAX)
}
