//! Plans placements for pending VMs, in the order of their queue and, if some do not fit, in other orders too.
//!
//! Each VM takes the best host that is available at its turn. With few hosts, this may leave no space for a later VM
//! although another order would have placed both. Then other orders are tried, and the one that places the most VMs
//! is used. An order must not leave out a VM that was passed over before and that the normal order places; otherwise
//! a stream of small VMs could keep a large one pending for ever. Placed VMs are never displaced.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use berth_model::vm::{Resources, Unplaced, Vm};
use berth_model::{HostUid, Name, Timestamp, VmUid};
use berth_state::{Body, Cluster};

use crate::choose::{Candidate, PreparedVm, TieBreaker, choose_host, host_of, refusals};
use crate::index::PlannerIndex;
use crate::refusal::Refusal;
use crate::unplaced::{NumberChanges, build_refusals_update};

/// Limits the work of one call, so that a leader with 50,000 pending VMs still answers its hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budget {
    /// Maximum number of VMs in one call; at least one is planned. Fewer are planned if their rules need many new
    /// counts.
    pub max_vms: usize,
}

impl Default for Budget {
    /// 200 VMs and 1,000 hosts take some tens of milliseconds.
    fn default() -> Self {
        Self { max_vms: 200 }
    }
}

/// Result for one VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementResult {
    /// A host was chosen.
    Placed {
        host: HostUid,
        /// Rating of the host.
        candidate: Candidate,
    },
    /// No host fits now.
    Refused(Unschedulable),
}

/// Why no host fits a VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unschedulable {
    /// Number of hosts that were evaluated.
    pub host_count: usize,
    /// The first reason of each host, in the order of names; at most [`Unplaced::MAX_LISTED_REFUSALS`].
    pub refusals: Vec<(Name, Refusal)>,
}

/// Position in the queue of pending VMs: by priority, then by age, then by UID. The next call resumes after the
/// position where the last one ended, so that VMs that do not fit do not block those behind them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct QueuePosition {
    priority: Reverse<i32>,
    created_at: Timestamp,
    vm: VmUid,
}

impl QueuePosition {
    pub(crate) fn of(vm: &Vm) -> Self {
        Self { priority: Reverse(vm.spec.rules.priority), created_at: vm.meta.created_at, vm: vm.uid() }
    }
}

/// Commands to propose, with reasons.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Plan {
    /// In the order in which they must be proposed.
    pub commands: Vec<Body>,
    /// Results in the order of the queue.
    pub results: Vec<(VmUid, PlacementResult)>,
    /// Where the next call resumes; none if all pending VMs had their turn.
    pub next: Option<QueuePosition>,
}

/// Plans for the pending VMs after the position `after`.
pub fn plan(view: &Cluster, index: &mut PlannerIndex, after: Option<QueuePosition>, budget: Budget) -> Plan {
    index.sync_to(view);
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let max = budget.max_vms.max(1);
    let turns: Vec<QueuePosition> =
        index.pending_vms.range((from, Bound::Unbounded)).take(max.saturating_add(1)).copied().collect();
    let mut vms: Vec<Arc<Vm>> = turns.iter().take(max).filter_map(|turn| view.vms.get(&turn.vm).cloned()).collect();
    let prepared = index.prepare_counters(&vms);
    vms.truncate(prepared);
    let mut plan = Plan::default();
    if turns.len() > vms.len() {
        plan.next = vms.last().map(|vm| QueuePosition::of(vm));
    }
    let number_changes = NumberChanges::for_pending_count(index.pending_vms.len());
    let savepoint = index.savepoint();
    let mut placed = place_in_best_order(index, &vms);
    // In the order in which they were placed, because rules depend on earlier placements.
    let (mut assigns, mut notes) = (BTreeMap::new(), Vec::new());
    // All reasons describe the final state, which includes VMs that were placed later.
    for vm in &vms {
        let result = match placed.remove(&vm.uid()) {
            Some(PlacedVm { host, candidate, resources, placement_order: order }) => {
                let generation = vm.meta.generation;
                assigns.insert(order, Body::Assign { vm: vm.uid(), generation, host, resources });
                PlacementResult::Placed { host, candidate }
            }
            None => {
                let prepared = PreparedVm::of(index, vm);
                let (hosts, listed) = refusals(index, vm, &prepared, Unplaced::MAX_LISTED_REFUSALS);
                let refused = Unschedulable { host_count: hosts, refusals: listed };
                notes.extend(build_refusals_update(vm, &refused, number_changes));
                PlacementResult::Refused(refused)
            }
        };
        plan.results.push((vm.uid(), result));
    }
    index.rollback_to(savepoint);
    plan.commands = assigns.into_values().chain(notes).collect();
    plan
}

#[derive(Clone, Debug)]
struct PlacedVm {
    host: HostUid,
    candidate: Candidate,
    resources: Resources,
    /// Number of VMs that were placed before this one.
    placement_order: usize,
}

type Attempt = BTreeMap<VmUid, PlacedVm>;

/// With more VMs times hosts than this, other orders are not tried: they take long and improve little.
const MAX_REORDERED_PAIRS: usize = 4096;

/// How often the VMs that did not fit are moved to the front of the order.
const MAX_SHUFFLES: usize = 12;

/// Places the VMs on the index in the order that places the most, and leaves them there.
fn place_in_best_order(index: &mut PlannerIndex, vms: &[Arc<Vm>]) -> Attempt {
    let savepoint = index.savepoint();
    let plain: Vec<&Arc<Vm>> = vms.iter().collect();
    let mut best = place_in_order(index, &plain, TieBreaker::FewestVms);
    if best.len() == vms.len()
        || vms.len().saturating_mul(index.rows.len()) > MAX_REORDERED_PAIRS
        || index.rows.is_empty()
    {
        return best;
    }
    let earlier_vms: BTreeSet<VmUid> =
        vms.iter().filter(|vm| vm.unplaced.is_some()).map(|vm| vm.uid()).filter(|vm| best.contains_key(vm)).collect();
    let size = |vm: &&Arc<Vm>| (vm.spec.cpus, vm.spec.memory, vm.uid());
    let mut largest = plain.clone();
    largest.sort_by_key(|vm| Reverse(size(vm)));
    let mut smallest = plain.clone();
    smallest.sort_by_key(size);
    let mut by_memory = plain.clone();
    by_memory.sort_by_key(|vm| Reverse((vm.spec.memory, vm.spec.cpus, vm.uid())));
    let mut best_attempt = (plain.clone(), TieBreaker::FewestVms);
    let mut queue = vec![
        (smallest, TieBreaker::LeastFreeCpu),
        (by_memory, TieBreaker::LeastFreeCpu),
        (largest, TieBreaker::LeastFreeCpu),
        (plain, TieBreaker::LeastFreeCpu),
    ];
    let mut shuffles = 0;
    while best.len() < vms.len() {
        let Some((order, mode)) = queue.pop() else { break };
        index.rollback_to(savepoint);
        let tried = place_in_order(index, &order, mode);
        // The VMs that did not fit go first in the next attempt.
        if shuffles < MAX_SHUFFLES && tried.len() < vms.len() && queue.is_empty() {
            let (mut next, rest): (Vec<_>, Vec<_>) =
                order.iter().copied().partition(|vm| !tried.contains_key(&vm.uid()));
            next.extend(rest);
            queue.push((next, mode));
            shuffles += 1;
        }
        let places_earlier_vms = earlier_vms.iter().all(|vm| tried.contains_key(vm));
        if places_earlier_vms && placed_by_priority(vms, &tried) > placed_by_priority(vms, &best) {
            best = tried;
            best_attempt = (order, mode);
        }
    }
    index.rollback_to(savepoint);
    place_in_order(index, &best_attempt.0, best_attempt.1)
}

/// Number of placed VMs by priority, highest first.
fn placed_by_priority(vms: &[Arc<Vm>], attempt: &Attempt) -> Vec<(i32, usize)> {
    let mut counts: BTreeMap<Reverse<i32>, usize> = BTreeMap::new();
    for vm in vms {
        *counts.entry(Reverse(vm.spec.rules.priority)).or_default() += usize::from(attempt.contains_key(&vm.uid()));
    }
    counts.into_iter().map(|(priority, count)| (priority.0, count)).collect()
}

/// Places the VMs on the index in this order, and leaves them there.
fn place_in_order(index: &mut PlannerIndex, order: &[&Arc<Vm>], mode: TieBreaker) -> Attempt {
    let mut placed = Attempt::new();
    let mut left: Vec<&Arc<Vm>> = order.to_vec();
    loop {
        let before = placed.len();
        let mut may_be_unblocked = Vec::new();
        for vm in left {
            let prepared = PreparedVm::of(index, vm);
            let Some((row, allocation, candidate)) = choose_host(index, vm, &prepared, mode) else {
                // Other placements may still satisfy its rules.
                if prepared.rules.depends_on_placements() {
                    may_be_unblocked.push(vm);
                }
                continue;
            };
            index.try_placing(vm, row, &allocation.resources);
            let host = host_of(index, row);
            placed.insert(
                vm.uid(),
                PlacedVm { host, candidate, resources: allocation.resources, placement_order: placed.len() },
            );
        }
        if placed.len() == before || may_be_unblocked.is_empty() {
            return placed;
        }
        left = may_be_unblocked;
    }
}
