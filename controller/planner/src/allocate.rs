//! Chooses the exact threads, pages and devices for one VM on one host.
//!
//! If a host can give a VM what it requests, an allocation is always found: only the host's totals decide whether
//! there is one. Preferences decide which of several is chosen, in this order: few NUMA nodes, nodes with the VM's
//! devices, nodes with little free capacity, few last-level caches, completely free cores.

use berth_model::host::{Host, NodeId, Overcommit, PciAddress, ThreadId, ThreadSet};
use berth_model::vm::{NodePages, NumaPolicy, Resources, SmtPolicy, VmSpec};
use berth_model::{Bytes, PageSize};

use crate::devices;
use crate::layout::{FreeResources, HostSummary, Layout, page_size_index};
use crate::refusal::Refusal;
use crate::threads::{self, ThreadSelection};

/// What a VM needs from a host, apart from rules. The needs of a VM with overcommit depend on the host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand<'a> {
    pub(crate) spec: &'a VmSpec,
    /// Threads that only this VM may use, without idle siblings; 0 for a shared-CPU VM.
    pub(crate) exclusive_threads: u32,
    /// Which other threads may run on its cores.
    pub(crate) smt: SmtPolicy,
    /// Whether the VM must be on one NUMA node.
    pub(crate) needs_single_node: bool,
    pub(crate) page_size: PageSize,
    pub(crate) overhead: Bytes,
    /// Number of devices of all kinds.
    pub(crate) device_count: u32,
}

impl<'a> Demand<'a> {
    pub(crate) fn of(spec: &'a VmSpec) -> Self {
        let pinned = spec.performance.is_pinned();
        Self {
            spec,
            exclusive_threads: if pinned { spec.cpus.saturating_add(spec.tuning.dedicated_thread_count()) } else { 0 },
            smt: spec.tuning.smt,
            needs_single_node: pinned && spec.tuning.numa == NumaPolicy::Single,
            page_size: spec.page_size(),
            overhead: spec.memory_overhead(),
            device_count: spec.device_count(),
        }
    }

    /// Shared CPU in thousandths of a thread, on a host with these ratios.
    pub(crate) fn shared_cpu(&self, ratios: Overcommit) -> u64 {
        self.spec.booked_shared_cpu(ratios)
    }

    /// Pages of guest memory, on a host with these ratios.
    pub(crate) fn pages(&self, ratios: Overcommit) -> u64 {
        self.page_size.pages_for(self.spec.booked_memory(ratios))
    }

    /// Total ordinary memory for this many pages of guest memory.
    pub(crate) fn ordinary_memory(&self, pages: u64) -> Bytes {
        match self.page_size {
            PageSize::Small => self.overhead.saturating_add(bytes_of(self.page_size, pages)),
            PageSize::Huge2M | PageSize::Huge1G => self.overhead,
        }
    }

    /// Index of the thread count in [`HostSummary`] that matters for this VM.
    pub(crate) const fn thread_count_index(&self) -> usize {
        match self.smt {
            SmtPolicy::Siblings => 0,
            SmtPolicy::WholeCores => 1,
            SmtPolicy::Isolate => 2,
        }
    }

    /// Whether a host with this summary might fit; if not, it certainly does not. `pages` and `shared_cpu` are what the
    /// VM needs on that host.
    pub(crate) fn might_fit(&self, summary: &HostSummary, pages: u64, shared: u64) -> bool {
        let at = page_size_index(self.page_size);
        let counted = self.thread_count_index();
        let (threads, free_pages) = if self.needs_single_node {
            (summary.max_node_threads[counted], summary.max_node_pages[at])
        } else {
            (summary.free_threads[counted], summary.free_pages[at])
        };
        threads >= self.exclusive_threads
            && free_pages >= pages
            && summary.free_shared_cpu >= shared.max(u64::from(self.exclusive_threads) * 1000)
            && summary.free_ordinary_memory >= self.ordinary_memory(pages).0
            && summary.free_devices >= self.device_count
    }
}

pub(crate) const fn bytes_of(page: PageSize, pages: u64) -> Bytes {
    Bytes(pages.saturating_mul(page.bytes().0))
}

/// What a VM would get on a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Allocation {
    pub(crate) resources: Resources,
    /// Number of NUMA nodes of its threads and memory.
    pub(crate) node_count: u32,
    /// Number of last-level caches of its threads.
    pub(crate) cache_count: u32,
    /// Shared CPU that would stay free, in thousandths of a thread.
    pub(crate) leftover_cpu: u64,
}

/// Free resources of one NUMA node that matter for a VM.
#[derive(Clone, Copy, Debug)]
struct FreeNumaNode {
    /// Index in [`Layout::nodes`].
    index: usize,
    threads: u32,
    pages: u64,
}

/// Finds an allocation on a host, or returns the first resource that is missing.
pub(crate) fn allocate(
    host: &Host,
    layout: &Layout,
    free: &FreeResources,
    demand: &Demand<'_>,
) -> Result<Allocation, Refusal> {
    let ratios = host.spec.overcommit;
    let (pages, shared) = (demand.pages(ratios), demand.shared_cpu(ratios));
    let offers = threads::free_threads_by_node(layout, free, demand.smt);
    let devices = devices::device_requests(host, free, demand.spec);
    check_totals(host, layout, free, demand, &offers, pages, shared)?;
    devices::check_available(host, &devices)?;
    let node = |(at, threads): (usize, &u32)| FreeNumaNode {
        index: at,
        threads: *threads,
        pages: free.pages[at][page_size_index(demand.page_size)],
    };
    let nodes: Vec<FreeNumaNode> = offers.iter().enumerate().map(node).collect();
    let chosen = if demand.needs_single_node {
        vec![tightest_node(layout, demand, &nodes, &devices, host, pages)?]
    } else if demand.exclusive_threads > 0 {
        fewest_nodes(&nodes, demand.exclusive_threads, pages, |is_chosen| {
            devices::count_remote(host, &devices, |id| is_chosen.iter().any(|node| layout.nodes[node.index] == id))
        })
    } else {
        nodes_for_memory(&nodes, pages)
    };
    let mut taken = ThreadSelection::default();
    let mut by_node = Vec::new();
    let mut missing = demand.exclusive_threads;
    for node in &chosen {
        let count = missing.min(node.threads);
        if count > 0 {
            threads::select_threads(layout, free, node.index, count, demand, &mut taken);
            by_node.push((*node, count));
            missing -= count;
        }
    }
    let alone = (taken.assigned.len() + taken.idle.len()) as u64 * 1000;
    if alone > free.shared_cpu {
        return Err(Refusal::Promised { requested: alone, free: free.shared_cpu });
    }
    let memory = distribute_pages(&chosen, &by_node, pages);
    let mut chosen_nodes: Vec<NodeId> = by_node.iter().map(|(node, _)| layout.nodes[node.index]).collect();
    chosen_nodes.extend(memory.iter().map(|(at, _)| layout.nodes[*at]));
    chosen_nodes.sort_unstable();
    chosen_nodes.dedup();
    let given = devices::pick(host, &devices, demand.needs_single_node, |id| chosen_nodes.contains(&id));
    let Some(given) = given else { return Err(devices::refusal(host, &devices, None)) };
    let mut parts: Vec<NodePages> = memory
        .into_iter()
        .map(|(at, count)| NodePages { node: layout.nodes[at], page: demand.page_size, count })
        .collect();
    parts.sort_unstable_by_key(|part| part.node);
    Ok(Allocation {
        node_count: u32::try_from(chosen_nodes.len()).unwrap_or(u32::MAX),
        cache_count: taken.cache_count(),
        leftover_cpu: free.shared_cpu.saturating_sub(alone).saturating_sub(shared),
        resources: build_resources(layout, free, demand, taken, shared, parts, given),
    })
}

pub(crate) fn check_totals(
    host: &Host,
    layout: &Layout,
    free: &FreeResources,
    demand: &Demand<'_>,
    offers: &[u32],
    pages: u64,
    shared: u64,
) -> Result<(), Refusal> {
    if demand.exclusive_threads > 0 {
        let all: usize = (0..layout.cores.len()).map(|core| free.count_free_core_threads(core) as usize).sum();
        if all < demand.exclusive_threads as usize {
            let (reserved, total) = (layout.reserved_thread_count, layout.thread_count);
            return Err(Refusal::Threads { requested: demand.exclusive_threads, free: all, reserved, total });
        }
        let offered: u32 = offers.iter().sum();
        if offered < demand.exclusive_threads {
            let alone = demand.smt == SmtPolicy::Isolate;
            return Err(Refusal::Cores { requested: demand.exclusive_threads, free: offered, needs_own_cores: alone });
        }
        let alone = u64::from(demand.exclusive_threads) * 1000;
        if alone > free.shared_cpu {
            return Err(Refusal::Promised { requested: alone, free: free.shared_cpu });
        }
    } else if shared > free.shared_cpu {
        return Err(Refusal::Shared { requested: shared, free: free.shared_cpu });
    }
    let (all, ordinary) = (free.total_free_pages(demand.page_size), demand.ordinary_memory(pages));
    match demand.page_size {
        PageSize::Small if ordinary > free.ordinary_memory => {
            Err(Refusal::Memory { requested: ordinary, free: free.ordinary_memory })
        }
        PageSize::Small if pages > all => {
            Err(Refusal::Memory { requested: ordinary, free: bytes_of(demand.page_size, all) })
        }
        PageSize::Huge2M | PageSize::Huge1G if pages > all => {
            let pools = host.inventory.hugepages.iter().filter(|pool| pool.page == demand.page_size);
            let total = pools.fold(0, |sum: u64, pool| sum.saturating_add(pool.total));
            Err(Refusal::Pages { requested: pages, free: all, total, page_size: demand.page_size })
        }
        PageSize::Huge2M | PageSize::Huge1G if ordinary > free.ordinary_memory => {
            Err(Refusal::Ordinary { requested: ordinary, free: free.ordinary_memory })
        }
        PageSize::Small | PageSize::Huge2M | PageSize::Huge1G => Ok(()),
    }
}

/// The sufficient node with the least free resources.
fn tightest_node(
    layout: &Layout,
    demand: &Demand<'_>,
    nodes: &[FreeNumaNode],
    devices: &[devices::DeviceRequest],
    host: &Host,
    pages: u64,
) -> Result<FreeNumaNode, Refusal> {
    let fitting_nodes: Vec<&FreeNumaNode> =
        nodes.iter().filter(|node| node.threads >= demand.exclusive_threads && node.pages >= pages).collect();
    if fitting_nodes.is_empty() {
        let has = |node: &FreeNumaNode| (layout.nodes[node.index], node.threads, node.pages);
        let nodes = nodes.iter().map(has).collect();
        return Err(Refusal::Node { threads: demand.exclusive_threads, pages, page_size: demand.page_size, nodes });
    }
    let has_devices =
        |node: &FreeNumaNode| devices::pick(host, devices, true, |id| id == layout.nodes[node.index]).is_some();
    fitting_nodes
        .iter()
        .filter(|node| has_devices(node))
        .min_by_key(|node| (node.threads, node.pages, node.index))
        .map(|node| **node)
        .ok_or_else(|| devices::refusal(host, devices, Some(layout.nodes[fitting_nodes[0].index])))
}

/// With more nodes than this, not every combination is tried.
const MAX_COMBINED_NODES: usize = 8;

/// The fewest nodes that are sufficient together. Among several such sets, prefers one with the VM's devices, then
/// the one with the least free resources. Sorted in the order in which threads are taken, with the most free threads
/// first.
///
/// All nodes together must be sufficient.
fn fewest_nodes(
    nodes: &[FreeNumaNode],
    threads: u32,
    pages: u64,
    devices_missing: impl Fn(&[FreeNumaNode]) -> u32,
) -> Vec<FreeNumaNode> {
    let alone = nodes
        .iter()
        .filter(|node| node.threads >= threads && node.pages >= pages)
        .min_by_key(|node| (devices_missing(&[**node]), node.threads, node.pages, node.index));
    if let Some(node) = alone {
        return vec![*node];
    }
    let mut order: Vec<FreeNumaNode> =
        nodes.iter().filter(|node| node.threads > 0 || node.pages > 0).copied().collect();
    order.sort_unstable_by_key(|node| (std::cmp::Reverse((node.threads, node.pages)), node.index));
    if order.len() > MAX_COMBINED_NODES {
        return take_most_free_nodes(&order, threads, pages);
    }
    let mut best = None;
    for mask in 1_u32..1 << order.len() {
        let size = mask.count_ones();
        let set: Vec<FreeNumaNode> =
            order.iter().enumerate().filter(|(at, _)| mask & (1 << at) != 0).map(|(_, node)| *node).collect();
        let (all_threads, all_pages) = sum_threads_and_pages(&set);
        if all_threads < threads || all_pages < pages {
            continue;
        }
        let key = (size, devices_missing(&set), all_threads, all_pages, mask);
        if best.as_ref().is_none_or(|(best_key, _)| key < *best_key) {
            best = Some((key, set));
        }
    }
    best.map_or(order, |(_, set)| set)
}

fn sum_threads_and_pages(nodes: &[FreeNumaNode]) -> (u32, u64) {
    nodes.iter().fold((0, 0), |(threads, pages): (u32, u64), node| {
        (threads.saturating_add(node.threads), pages.saturating_add(node.pages))
    })
}

/// The nodes with the most threads, then those with the most pages.
fn take_most_free_nodes(order: &[FreeNumaNode], threads: u32, pages: u64) -> Vec<FreeNumaNode> {
    let mut chosen: Vec<FreeNumaNode> = Vec::new();
    let mut rest = order.to_vec();
    while sum_threads_and_pages(&chosen).0 < threads && !rest.is_empty() {
        chosen.push(rest.remove(0));
    }
    rest.sort_by_key(|node| std::cmp::Reverse(node.pages));
    while sum_threads_and_pages(&chosen).1 < pages && !rest.is_empty() {
        chosen.push(rest.remove(0));
    }
    chosen
}

/// Nodes for memory alone: the sufficient one with the fewest free pages, or else as few nodes as possible.
fn nodes_for_memory(nodes: &[FreeNumaNode], pages: u64) -> Vec<FreeNumaNode> {
    let alone = nodes.iter().filter(|node| node.pages >= pages).min_by_key(|node| (node.pages, node.index));
    if let Some(node) = alone {
        return vec![*node];
    }
    let mut order = nodes.to_vec();
    order.sort_by_key(|node| (std::cmp::Reverse(node.pages), node.index));
    let mut missing = pages;
    order.retain(|node| {
        let is_needed = missing > 0;
        missing = missing.saturating_sub(node.pages);
        is_needed
    });
    order
}

/// Distributes the pages over the nodes: in proportion to the threads, then wherever pages are free. Nodes are
/// indexes in [`Layout::nodes`].
fn distribute_pages(chosen: &[FreeNumaNode], by_node: &[(FreeNumaNode, u32)], pages: u64) -> Vec<(usize, u64)> {
    let threads: u64 = by_node.iter().map(|(_, count)| u64::from(*count)).sum();
    let even =
        |(node, count): &(FreeNumaNode, u32)| (*node, (pages * u64::from(*count) / threads.max(1)).min(node.pages));
    let mut parts: Vec<(FreeNumaNode, u64)> = by_node.iter().map(even).collect();
    let mut others: Vec<FreeNumaNode> = chosen
        .iter()
        .filter(|node| by_node.iter().all(|(candidate, _)| candidate.index != node.index))
        .copied()
        .collect();
    others.sort_by_key(|node| (std::cmp::Reverse(node.pages), node.index));
    parts.extend(others.into_iter().map(|node| (node, 0)));
    let mut missing = pages - parts.iter().map(|(_, count)| *count).sum::<u64>();
    for (node, count) in &mut parts {
        let more = missing.min(node.pages - *count);
        *count += more;
        missing -= more;
    }
    parts.into_iter().filter(|(_, count)| *count > 0).map(|(node, count)| (node.index, count)).collect()
}

pub(crate) fn build_resources(
    layout: &Layout,
    free: &FreeResources,
    demand: &Demand<'_>,
    taken: ThreadSelection,
    shared_cpu: u64,
    memory: Vec<NodePages>,
    devices: Vec<PciAddress>,
) -> Resources {
    let spec = demand.spec;
    let ThreadSelection { assigned: mut vcpus, idle, .. } = taken;
    let dedicated: Vec<ThreadId> = if vcpus.is_empty() { Vec::new() } else { vcpus.split_off(spec.cpus as usize) };
    let own = |threads: &[ThreadId]| -> ThreadSet {
        if threads.is_empty() { layout.housekeeping.clone() } else { threads.iter().copied().collect() }
    };
    let dedicated: ThreadSet = dedicated.into_iter().collect();
    let in_order: Vec<ThreadId> = dedicated.iter().collect();
    let for_emulator = usize::from(spec.tuning.dedicated_emulator && !in_order.is_empty());
    // With less cache for their tables, disks are only slower. That must not keep a VM from migrating or failing over.
    let spare = free.ordinary_memory.saturating_sub(demand.ordinary_memory(memory.iter().map(|part| part.count).sum()));
    let overhead = spec.memory_overhead_with_tables().min(demand.overhead.saturating_add(spare));
    Resources {
        vcpus,
        emulator: own(&in_order[..for_emulator]),
        iothread: own(&in_order[for_emulator..]),
        dedicated,
        idle: idle.into_iter().collect(),
        shared_cpu,
        memory,
        overhead,
        devices,
    }
}
