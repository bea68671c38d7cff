//! Chooses the CPU threads of a pinned VM on one node: few last-level caches first, then completely free cores.

use berth_model::host::ThreadId;
use berth_model::vm::{CpuShape, SmtPolicy};

use crate::allocate::Demand;
use crate::layout::{FreeResources, Layout};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ThreadSelection {
    /// In the order of virtual CPUs, followed by those for QEMU's own threads.
    pub(crate) assigned: Vec<ThreadId>,
    /// Siblings that stay idle.
    pub(crate) idle: Vec<ThreadId>,
    caches: Vec<u32>,
}

impl ThreadSelection {
    /// Number of last-level caches to which the threads belong.
    pub(crate) fn cache_count(&self) -> u32 {
        u32::try_from(self.caches.len()).unwrap_or(u32::MAX)
    }
}

/// Number of threads that a core offers under an SMT policy.
fn free_threads_of_core(layout: &Layout, free: &FreeResources, core: usize, smt: SmtPolicy) -> u32 {
    match smt {
        SmtPolicy::Siblings => free.count_free_core_threads(core),
        SmtPolicy::WholeCores if free.is_core_free(layout, core) => free.count_free_core_threads(core),
        SmtPolicy::Isolate if free.is_core_free(layout, core) => 1,
        SmtPolicy::WholeCores | SmtPolicy::Isolate => 0,
    }
}

/// Number of threads that each node offers under an SMT policy, by index in [`Layout::nodes`].
pub(crate) fn free_threads_by_node(layout: &Layout, free: &FreeResources, smt: SmtPolicy) -> Vec<u32> {
    let mut offers = vec![0; layout.nodes.len()];
    for (at, core) in layout.cores.iter().enumerate() {
        offers[core.node] += free_threads_of_core(layout, free, at, smt);
    }
    offers
}

/// Selects this many threads of a node, which must offer them.
pub(crate) fn select_threads(
    layout: &Layout,
    free: &FreeResources,
    node: usize,
    count: u32,
    demand: &Demand<'_>,
    taken: &mut ThreadSelection,
) {
    // A guest that sees sibling threads needs whole cores more than few caches, at its start and after each migration.
    let prefers_whole_cores = demand.smt == SmtPolicy::Siblings && demand.spec.tuning.cpu_shape == CpuShape::Host;
    if prefers_whole_cores && free_threads_by_node(layout, free, SmtPolicy::WholeCores)[node] >= count {
        select_by_policy(layout, free, node, count, SmtPolicy::WholeCores, taken);
        taken.idle.clear();
    } else {
        select_by_policy(layout, free, node, count, demand.smt, taken);
    }
}

fn select_by_policy(
    layout: &Layout,
    free: &FreeResources,
    node: usize,
    count: u32,
    smt: SmtPolicy,
    taken: &mut ThreadSelection,
) {
    let first = layout.cores.partition_point(|core| core.node < node);
    let cores = first..layout.cores.partition_point(|core| core.node <= node);
    // Free threads and cores by cache; cores are sorted by cache.
    let mut caches: Vec<(u32, u32, Vec<usize>)> = Vec::new();
    for core in cores {
        let (cache, offered) = (layout.cores[core].cache, free_threads_of_core(layout, free, core, smt));
        if offered == 0 {
            continue;
        }
        match caches.last_mut() {
            Some((sum, last, current)) if *last == cache => {
                *sum += offered;
                current.push(core);
            }
            _ => caches.push((offered, cache, vec![core])),
        }
    }
    let mut missing = count;
    while missing > 0 && !caches.is_empty() {
        // The sufficient cache with the fewest free threads, or else the one with the most.
        let at = (0..caches.len())
            .filter(|at| caches[*at].0 >= missing)
            .min_by_key(|at| (caches[*at].0, caches[*at].1))
            .or_else(|| (0..caches.len()).max_by_key(|at| (caches[*at].0, std::cmp::Reverse(caches[*at].1))))
            .expect("there are caches");
        let (offered, cache, cores) = caches.remove(at);
        let now = missing.min(offered);
        if !taken.caches.contains(&cache) {
            taken.caches.push(cache);
        }
        select_from_cores(layout, free, cores, now, smt, taken);
        missing -= now;
    }
}

/// Free threads of a core, in ascending order.
fn list_free_threads(layout: &Layout, free: &FreeResources, core: usize) -> impl Iterator<Item = ThreadId> {
    let mask = free.thread_masks[core];
    layout.cores[core].threads.iter().enumerate().filter(move |(at, _)| mask & (1 << at) != 0).map(|(_, id)| *id)
}

fn select_from_cores(
    layout: &Layout,
    free: &FreeResources,
    mut cores: Vec<usize>,
    count: u32,
    smt: SmtPolicy,
    taken: &mut ThreadSelection,
) {
    let size = |core: &usize| free.count_free_core_threads(*core);
    let first = |core: &usize| layout.cores[*core].threads[0];
    match smt {
        // Completely free cores first, with all their siblings, so that VMs share no cores while others are free.
        SmtPolicy::Siblings => {
            cores.sort_by_key(|core| (!free.is_core_free(layout, *core), std::cmp::Reverse(size(core)), first(core)));
            let all = cores.iter().flat_map(|core| list_free_threads(layout, free, *core));
            taken.assigned.extend(all.take(count as usize));
        }
        SmtPolicy::WholeCores => {
            cores.sort_by_key(first);
            let mut missing = count;
            while missing > 0 && !cores.is_empty() {
                // The largest core that is used completely, or else the smallest, whose other threads stay idle.
                let at = (0..cores.len())
                    .filter(|at| size(&cores[*at]) <= missing)
                    .max_by_key(|at| (size(&cores[*at]), std::cmp::Reverse(*at)))
                    .or_else(|| (0..cores.len()).min_by_key(|at| size(&cores[*at])))
                    .expect("there are cores");
                let core = cores.remove(at);
                let now = missing.min(size(&core));
                let threads: Vec<ThreadId> = list_free_threads(layout, free, core).collect();
                taken.assigned.extend(&threads[..now as usize]);
                taken.idle.extend(&threads[now as usize..]);
                missing -= now;
            }
        }
        SmtPolicy::Isolate => {
            // Small cores first, so that fewer threads stay idle.
            cores.sort_by_key(|core| (size(core), first(core)));
            for core in cores.into_iter().take(count as usize) {
                let mut threads = list_free_threads(layout, free, core);
                taken.assigned.extend(threads.next());
                taken.idle.extend(threads);
            }
        }
    }
}
