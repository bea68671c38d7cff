//! Chooses a host: filters, compares the rest field by field, and allocates resources.
//!
//! There are no weights between fields: an earlier field of [`Candidate`] decides before a later one. First a short
//! summary of each host shows whether it certainly does not fit, and how good it could be at best. Exact threads and
//! pages are computed for the most promising host, then the next, until none of the remaining ones could be better.
//! So every host that fits is considered, and the result is the best one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use berth_model::host::Host;
use berth_model::image::{ImageOnHost, Sha256Digest};
use berth_model::vm::{SmtPolicy, Vm};
use berth_model::{HostUid, Name};

use crate::allocate::{Allocation, Demand, allocate};
use crate::index::{HostFit, HostRow, OrderKey, PlannerIndex, filter_host};
use crate::layout::{HostClass, HostSummary, page_size_index};
use crate::migration::{Departure, TargetRefusal};
use crate::refusal::Refusal;
use crate::rules::{Cost, RuleCosts};

/// Rates one host for a VM. Fields are compared in order; less is better.
///
/// First come the wishes of operators (taints, then rules of the VM), then what makes the VM fast (nodes, caches),
/// then what is good for the cluster: VMs are spread over hosts, and among equally filled hosts the fuller one is
/// used, which leaves space for large VMs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Candidate {
    /// Number of untolerated `PreferNoSchedule` taints.
    pub untolerated_taints: u32,
    /// Excess over the maximum skew, summed over all soft spreads.
    pub skew: u32,
    /// Sum of the weights of unmet preferences for hosts, affinity and anti-affinity.
    pub unmet_preferences: u32,
    /// NUMA nodes of the VM's threads and memory; memory of another node is slow.
    pub node_count: u32,
    /// Last-level caches of the VM's threads.
    pub cache_count: u32,
    /// VMs on the host.
    pub vms_on_host: u32,
    /// Whether the host must fetch an image first. This does not decide earlier, or all VMs of an image would gather on
    /// the host that imported it.
    pub must_fetch_image: bool,
    /// Shared CPU that would stay free, in thousandths of a thread.
    pub leftover_cpu: u64,
    /// Name of the host, so that the same view always gives the same plan.
    pub name: Name,
}

/// What decides between hosts that are equally good for the VM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TieBreaker {
    /// Prefer hosts with few VMs.
    FewestVms,
    /// Prefer full hosts, so that others stay free.
    LeastFreeCpu,
    /// Prefer hosts with the most free CPU.
    MostFreeCpu,
}

/// [`Candidate`] as numbers, for fast comparison.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct ScoreKey {
    untolerated_taints: u32,
    skew: u32,
    unmet_preferences: u32,
    node_count: u32,
    cache_count: u32,
    /// VMs on the host and remaining CPU, in the order that the mode requires.
    tie_break_values: (u64, u64),
    name_rank: usize,
    /// Whether the key is exact. Otherwise it is a lower bound of the exact key.
    is_exact: bool,
    row: usize,
    /// Already a part of `tie_break_values`.
    must_fetch_image: bool,
}

/// A VM with everything that is computed once for all hosts.
#[derive(Debug)]
pub(crate) struct PreparedVm<'a> {
    demand: Demand<'a>,
    equivalence_class: usize,
    pub(crate) rules: RuleCosts,
    /// Present if the VM leaves its host with its disks.
    pub(crate) departure: Option<Departure<'a>>,
}

impl<'a> PreparedVm<'a> {
    pub(crate) fn of(index: &mut PlannerIndex, vm: &'a Vm) -> Self {
        Self::new(index, vm, vm.assignment.is_none())
    }

    /// For a VM whose companions follow it.
    pub(crate) fn of_leaving(index: &mut PlannerIndex, vm: &'a Vm) -> Self {
        Self::new(index, vm, true)
    }

    fn new(index: &mut PlannerIndex, vm: &'a Vm, is_leaving: bool) -> Self {
        let equivalence_class = index.equivalence_class_index(&vm.spec);
        let rules = RuleCosts::of(index, vm, equivalence_class, is_leaving);
        Self { demand: Demand::of(&vm.spec), equivalence_class, rules, departure: None }
    }

    fn allocate(&self, row: &HostRow) -> Result<Allocation, Refusal> {
        match self.departure.as_ref().and_then(|departure| departure.shape.as_ref()) {
            Some(shape) => shape.allocate(row, &self.demand),
            None => allocate(&row.host, &row.layout, &row.free, &self.demand),
        }
    }

    /// Checks what only the target of a move needs.
    fn check_target(&self, index: &PlannerIndex, vm: &Vm, host: &Host) -> Result<(), Refusal> {
        let Some(departure) = &self.departure else { return Ok(()) };
        departure.check_target(&index.view, vm, host).map_err(Refusal::Target)
    }

    fn is_busy(&self, host: &Host) -> bool {
        self.departure.as_ref().is_some_and(|departure| departure.busy_hosts.contains(&host.uid()))
    }
}

/// What a VM needs on hosts of one class: hosts with the same overcommit and core sizes, as most have.
#[derive(Clone, Copy)]
struct ClassDemand {
    host_class: HostClass,
    pages: u64,
    shared_cpu: u64,
    /// Maximum CPU that the VM takes away from others, in thousandths of a thread.
    max_cpu_taken: u64,
}

impl ClassDemand {
    fn of(demand: &Demand<'_>, mode: TieBreaker, sort: HostClass) -> Self {
        let HostClass { overcommit, core_thread_range: core_threads } = sort;
        let (pages, shared) = (demand.pages(overcommit), demand.shared_cpu(overcommit));
        // Includes threads that stay idle. If cores have different sizes, their number is known only after the
        // allocation: then this is the maximum, or none for the mode that looks for the most free CPU.
        let (min, max) = core_threads;
        let alone = match (demand.smt, mode) {
            (SmtPolicy::WholeCores, _) if min == max => demand.exclusive_threads.next_multiple_of(max.max(1)),
            (SmtPolicy::WholeCores, TieBreaker::FewestVms | TieBreaker::LeastFreeCpu)
                if demand.exclusive_threads > 0 =>
            {
                demand.exclusive_threads + max - 1
            }
            (SmtPolicy::Isolate, TieBreaker::FewestVms | TieBreaker::LeastFreeCpu) => {
                demand.exclusive_threads.saturating_mul(max)
            }
            (SmtPolicy::Siblings | SmtPolicy::WholeCores | SmtPolicy::Isolate, _) => demand.exclusive_threads,
        };
        let alone = u64::from(alone);
        Self { host_class: sort, pages, shared_cpu: shared, max_cpu_taken: (alone * 1000).saturating_add(shared) }
    }
}

const fn tie_break_values(mode: TieBreaker, vms: u32, must_fetch_image: bool, leftover: u64) -> (u64, u64) {
    match mode {
        TieBreaker::FewestVms => (2 * vms as u64 + must_fetch_image as u64, leftover),
        TieBreaker::LeastFreeCpu => (leftover, vms as u64),
        TieBreaker::MostFreeCpu => (u64::MAX - leftover, vms as u64),
    }
}

/// The best row for a VM, or that of the host to which it was moved, and what the VM gets there; none if no host fits.
///
/// Hosts are evaluated until none of the remaining ones could be better than the best one so far. The emptiest come
/// first, so few are evaluated if the VM has no preferences.
pub(crate) fn choose_host(
    index: &PlannerIndex,
    vm: &Vm,
    prepared: &PreparedVm<'_>,
    mode: TieBreaker,
) -> Option<(usize, Allocation, Candidate)> {
    if index.view.unfenced_reason(vm.uid()).is_some() {
        return None;
    }
    let moved_to = index.view.next_host_of(vm).and_then(|host| index.row(host)).filter(|row| !index.is_excluded(*row));
    if let Some(row) = moved_to
        && let Ok((allocation, candidate)) = evaluate_host(index, vm, prepared, row)
    {
        return Some((row, allocation, candidate));
    }
    let mut search = HostSearch::new(index, vm, prepared, mode)?;
    let mut unvisited = index.emptiest_first().peekable();
    let mut heap: BinaryHeap<Reverse<ScoreKey>> = BinaryHeap::new();
    let mut berths = BTreeMap::new();
    loop {
        while let Some(next) = unvisited.peek() {
            if heap.peek().is_some_and(|Reverse(best)| *best < search.min_remaining_score(next)) {
                break;
            }
            heap.extend(search.min_host_score(next.row).map(Reverse));
            unvisited.next();
        }
        let Reverse(key) = heap.pop()?;
        if key.is_exact {
            let allocation = berths.remove(&key.row)?;
            return Some(build_choice(index, prepared, &key, allocation));
        }
        if let Some((key, allocation)) = compute_exact_score(index, vm, prepared, mode, key) {
            berths.insert(key.row, allocation);
            heap.push(Reverse(key));
        }
    }
}

/// State of the search for one VM.
struct HostSearch<'a> {
    index: &'a PlannerIndex,
    prepared_vm: &'a PreparedVm<'a>,
    /// The images that the VM needs.
    images: Vec<Sha256Digest>,
    tie_breaker: TieBreaker,
    host_fits: &'a [HostFit],
    /// Needs of the VM on hosts of the class that was seen last.
    class_demand: ClassDemand,
    /// Lower bound for all hosts, apart from how full they are.
    min_score: ScoreKey,
    /// Maximum CPU that the VM takes, on hosts of any class.
    max_cpu_taken: u64,
    /// Whether that is the same for all classes.
    is_cpu_taken_equal: bool,
}

impl<'a> HostSearch<'a> {
    /// None if there is no host, or if the rules exclude all topology domains.
    fn new(index: &'a PlannerIndex, vm: &Vm, prepared: &'a PreparedVm<'a>, mode: TieBreaker) -> Option<Self> {
        let PreparedVm { demand, equivalence_class, rules, .. } = prepared;
        let equivalence_class = index.equivalence_class_at(*equivalence_class);
        let cost = rules.min_cost()?;
        let (taints, unmet) = equivalence_class.min_cost();
        let mut all = index.host_classes().map(|sort| ClassDemand::of(demand, mode, sort));
        let of_sort = all.next()?;
        let (mut most_taken, mut is_same) = (of_sort.max_cpu_taken, true);
        for other in all {
            is_same &= other.max_cpu_taken == most_taken;
            most_taken = most_taken.max(other.max_cpu_taken);
        }
        let min = ScoreKey {
            untolerated_taints: taints,
            skew: cost.skew,
            unmet_preferences: cost.unmet_preferences.saturating_add(unmet),
            node_count: 1,
            cache_count: demand.exclusive_threads.div_ceil(index.max_cache_threads(demand.thread_count_index()).max(1)),
            tie_break_values: (0, 0),
            name_rank: 0,
            is_exact: false,
            must_fetch_image: false,
            row: 0,
        };
        Some(Self {
            index,
            prepared_vm: prepared,
            images: index.view.required_images(vm).map(|image| image.sha256).collect(),
            tie_breaker: mode,
            host_fits: &equivalence_class.host_fits,
            class_demand: of_sort,
            min_score: min,
            max_cpu_taken: most_taken,
            is_cpu_taken_equal: is_same,
        })
    }

    /// Lower bound for this host and all hosts after it.
    fn min_remaining_score(&self, next: &OrderKey) -> ScoreKey {
        if self.tie_breaker != TieBreaker::FewestVms {
            return self.min_score;
        }
        let leftover = next.free_shared_cpu.saturating_sub(self.max_cpu_taken);
        // Equally full hosts come in the order of their ranks, as long as they are still equally full with the VM.
        let rank = if self.is_cpu_taken_equal && leftover > 0 { next.name_rank } else { 0 };
        ScoreKey {
            tie_break_values: tie_break_values(self.tie_breaker, next.vm_count, false, leftover),
            name_rank: rank,
            ..self.min_score
        }
    }

    /// Lower bound for one host; none if it certainly does not fit.
    fn min_host_score(&mut self, row: usize) -> Option<ScoreKey> {
        let (index, PreparedVm { demand, rules, .. }) = (self.index, self.prepared_vm);
        let fit = &self.host_fits[row];
        if !fit.is_schedulable || index.is_excluded(row) {
            return None;
        }
        let summary = &index.summaries[row];
        if self.class_demand.host_class != summary.host_class {
            self.class_demand = ClassDemand::of(demand, self.tie_breaker, summary.host_class);
        }
        let ClassDemand { pages, shared_cpu: shared, max_cpu_taken, .. } = self.class_demand;
        if summary.is_overbooked || !demand.might_fit(summary, pages, shared) {
            return None;
        }
        let cost = rules.cost(index, row)?;
        let (nodes, caches) = min_nodes_and_caches(demand, summary, pages);
        // Known here, so that a new image does not make the search allocate on every host.
        let must_fetch_image = self.images.iter().any(|image| !index.rows[row].host.images.contains_key(image));
        Some(ScoreKey {
            untolerated_taints: fit.untolerated_taints,
            skew: cost.skew,
            unmet_preferences: cost.unmet_preferences.saturating_add(fit.unmet_preferences),
            node_count: nodes,
            cache_count: caches,
            tie_break_values: tie_break_values(
                self.tie_breaker,
                summary.vm_count,
                must_fetch_image,
                summary.free_shared_cpu.saturating_sub(max_cpu_taken),
            ),
            name_rank: index.name_ranks[row],
            is_exact: false,
            must_fetch_image,
            row,
        })
    }
}

/// Minimum number of nodes and caches that the VM would span.
fn min_nodes_and_caches(demand: &Demand<'_>, summary: &HostSummary, pages: u64) -> (u32, u32) {
    let counted = demand.thread_count_index();
    let one_node = summary.max_node_threads[counted] >= demand.exclusive_threads
        && summary.max_node_pages[page_size_index(demand.page_size)] >= pages;
    (if one_node { 1 } else { 2 }, demand.exclusive_threads.div_ceil(summary.max_cache_threads[counted].max(1)))
}

/// Computes the allocation on a host and the exact key.
fn compute_exact_score(
    index: &PlannerIndex,
    vm: &Vm,
    prepared: &PreparedVm<'_>,
    mode: TieBreaker,
    key: ScoreKey,
) -> Option<(ScoreKey, Allocation)> {
    let row = &index.rows[key.row];
    if prepared.is_busy(&row.host) {
        return None;
    }
    prepared.check_target(index, vm, &row.host).ok()?;
    check_networks(index, vm, &row.host).ok()?;
    let must_fetch_image = check_storage(index, vm, prepared, &row.host).ok()?;
    let allocation = prepared.allocate(row).ok()?;
    let balance = tie_break_values(mode, index.summaries[key.row].vm_count, must_fetch_image, allocation.leftover_cpu);
    Some((
        ScoreKey {
            node_count: allocation.node_count,
            cache_count: allocation.cache_count,
            tie_break_values: balance,
            is_exact: true,
            must_fetch_image,
            ..key
        },
        allocation,
    ))
}

fn check_networks(index: &PlannerIndex, vm: &Vm, host: &Host) -> Result<(), Refusal> {
    if vm.nics.iter().any(|nic| index.view.is_too_old_for(host, nic.network)) {
        return Err(Refusal::Guest("support for a network of this VM: upgrade berth-hostd there"));
    }
    Ok(())
}

/// Checks that the VM can have its images and disks on this host. Returns whether the host must fetch an image.
fn check_storage(index: &PlannerIndex, vm: &Vm, prepared: &PreparedVm<'_>, host: &Host) -> Result<bool, Refusal> {
    let (view, mut must_fetch) = (&index.view, false);
    let obstacle = match &prepared.departure {
        Some(departure) => departure.disk_obstacle(view, vm, host),
        None => view.volume_obstacle(vm, host),
    };
    if let Some(obstacle) = obstacle {
        return Err(Refusal::Volumes(obstacle));
    }
    for image in view.required_images(vm) {
        match host.images.get(&image.sha256) {
            Some(ImageOnHost::Verified { .. }) => {}
            Some(ImageOnHost::Refused { reason }) => return Err(Refusal::ImageRefused(reason.clone())),
            None => {
                let expected = ImageOnHost::Verified { virtual_size: image.virtual_size };
                let is_source = |source: &Host| source.images.get(&image.sha256) == Some(&expected);
                if !view.runs_tasks(host) || !view.image_sources(image.sha256).any(is_source) {
                    return Err(Refusal::ImageMissing);
                }
                must_fetch = true;
            }
        }
    }
    Ok(must_fetch)
}

fn build_choice(
    index: &PlannerIndex,
    prepared: &PreparedVm<'_>,
    key: &ScoreKey,
    allocation: Allocation,
) -> (usize, Allocation, Candidate) {
    let cost = Cost { skew: key.skew, unmet_preferences: key.unmet_preferences };
    let candidate = build_candidate(index, prepared, key.row, cost, key.must_fetch_image, &allocation);
    (key.row, allocation, candidate)
}

/// `cost.unmet` includes preferences for hosts.
fn build_candidate(
    index: &PlannerIndex,
    prepared: &PreparedVm<'_>,
    row: usize,
    cost: Cost,
    must_fetch_image: bool,
    allocation: &Allocation,
) -> Candidate {
    Candidate {
        untolerated_taints: index.equivalence_class_at(prepared.equivalence_class).host_fits[row].untolerated_taints,
        skew: cost.skew,
        unmet_preferences: cost.unmet_preferences,
        node_count: allocation.node_count,
        cache_count: allocation.cache_count,
        vms_on_host: index.summaries[row].vm_count,
        must_fetch_image,
        leftover_cpu: allocation.leftover_cpu,
        name: index.rows[row].host.meta.name.clone(),
    }
}

/// Evaluates one host for a VM: returns the allocation, or the first reason why the host does not fit.
pub(crate) fn evaluate_host(
    index: &PlannerIndex,
    vm: &Vm,
    prepared: &PreparedVm<'_>,
    row: usize,
) -> Result<(Allocation, Candidate), Refusal> {
    let HostRow { host, overbooked_reason: overbooked, .. } = &index.rows[row];
    prepared.check_target(index, vm, host)?;
    filter_host(host, overbooked.as_ref(), &vm.spec)?;
    check_networks(index, vm, host)?;
    let must_fetch_image = check_storage(index, vm, prepared, host)?;
    if let Some(refusal) = prepared.rules.refusal(index, row) {
        return Err(refusal);
    }
    let allocation = prepared.allocate(&index.rows[row])?;
    // Last, so that this reason means that the VM only has to wait for its turn.
    if prepared.is_busy(host) {
        return Err(Refusal::Target(TargetRefusal::Busy));
    }
    let cost = prepared.rules.cost(index, row).unwrap_or_default();
    let preference_cost = index.equivalence_class_at(prepared.equivalence_class).host_fits[row].unmet_preferences;
    let cost = Cost { unmet_preferences: cost.unmet_preferences.saturating_add(preference_cost), ..cost };
    let candidate = build_candidate(index, prepared, row, cost, must_fetch_image, &allocation);
    Ok((allocation, candidate))
}

/// Why a VM fits on no host: the number of hosts, and the reasons of at most `max` hosts in the order of their
/// names.
pub(crate) fn refusals(
    index: &PlannerIndex,
    vm: &Vm,
    prepared: &PreparedVm<'_>,
    max: usize,
) -> (usize, Vec<(Name, Refusal)>) {
    if let Some(unfenced) = index.view.unfenced_reason(vm.uid()) {
        return (1, vec![Refusal::of_unfenced(unfenced)]);
    }
    let refusal = |row: &usize| {
        let refusal = evaluate_host(index, vm, prepared, *row).err()?;
        Some((index.rows[*row].host.meta.name.clone(), refusal))
    };
    let candidates = || index.rows_by_name.iter().filter(|row| !index.is_excluded(**row));
    (candidates().count(), candidates().filter_map(refusal).take(max).collect())
}

pub(crate) fn host_of(index: &PlannerIndex, row: usize) -> HostUid {
    index.rows[row].host.uid()
}
