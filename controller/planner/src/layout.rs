//! Compact representation of a host: positions of its threads, and free resources.
//!
//! The ledger in the replicated state records what is booked, by threads and nodes. Placement needs the opposite,
//! what is free and where, many times per second. This representation is computed from the ledger whenever something
//! on the host changes.

use std::collections::BTreeMap;

use berth_model::host::{CoreId, Host, Inventory, NodeId, Overcommit, ThreadId, ThreadSet};
use berth_model::{Bytes, PageSize};
use berth_state::HostBookings;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Core {
    /// Index in [`Layout::nodes`].
    pub(crate) node: usize,
    /// Number of the last-level cache, unique on the host.
    pub(crate) cache: u32,
    /// Threads in ascending order; at most [`MAX_THREADS_PER_CORE`].
    pub(crate) threads: Vec<ThreadId>,
    /// Bit mask of the threads that VMs may use.
    pub(crate) usable_thread_mask: u64,
}

/// No processor has more threads per core. Additional ones that a host reports are not used.
const MAX_THREADS_PER_CORE: usize = 64;

/// The parts of a host that bookings do not change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Layout {
    /// NUMA nodes that have threads or memory, in ascending order.
    pub(crate) nodes: Vec<NodeId>,
    /// Cores, sorted by node, cache and number.
    pub(crate) cores: Vec<Core>,
    /// Position of each thread, in ascending order: index of its core, and its bit there.
    thread_positions: Vec<(ThreadId, usize, usize)>,
    /// Threads for QEMU's own threads unless they have dedicated ones.
    pub(crate) housekeeping: ThreadSet,
    /// Total number of threads.
    pub(crate) thread_count: usize,
    /// Number of threads reserved for the host.
    pub(crate) reserved_thread_count: usize,
    /// Minimum and maximum number of threads per core.
    pub(crate) core_thread_range: (u32, u32),
}

impl Layout {
    pub(crate) fn of(inventory: &Inventory) -> Self {
        let topology = &inventory.topology;
        let of_memory = inventory.memory.iter().map(|part| part.node);
        let of_pools = inventory.hugepages.iter().map(|pool| pool.node);
        let mut nodes: Vec<NodeId> =
            topology.threads.iter().map(|thread| thread.node).chain(of_memory).chain(of_pools).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let mut by_core: BTreeMap<CoreId, Core> = BTreeMap::new();
        for thread in &topology.threads {
            let node = nodes.binary_search(&thread.node).expect("the node of a thread is one of the nodes");
            let fresh = || Core { node, cache: thread.cache, threads: Vec::new(), usable_thread_mask: 0 };
            let core = by_core.entry(thread.core).or_insert_with(fresh);
            if core.threads.len() < MAX_THREADS_PER_CORE {
                core.usable_thread_mask |= u64::from(!inventory.reserve.contains(thread.id)) << core.threads.len();
                core.threads.push(thread.id);
            }
        }
        let mut cores: Vec<Core> = by_core.into_values().collect();
        cores.sort_by_key(|core| (core.node, core.cache, core.threads[0]));
        let reserved = topology.threads.len() - inventory.vm_thread_count();
        let places = |(at, core): (usize, &Core)| -> Vec<(ThreadId, usize, usize)> {
            core.threads.iter().enumerate().map(|(bit, thread)| (*thread, at, bit)).collect()
        };
        let mut places: Vec<_> = cores.iter().enumerate().flat_map(places).collect();
        places.sort_unstable();
        let sizes = || cores.iter().map(|core| u32::try_from(core.threads.len()).unwrap_or(u32::MAX));
        let core_threads = (sizes().min().unwrap_or(0), sizes().max().unwrap_or(0));
        Self {
            nodes,
            housekeeping: inventory.housekeeping_threads(),
            thread_count: topology.threads.len(),
            reserved_thread_count: reserved,
            core_thread_range: core_threads,
            cores,
            thread_positions: places,
        }
    }

    pub(crate) fn has_same_layout(one: &Inventory, other: &Inventory) -> bool {
        one.topology == other.topology
            && one.reserve == other.reserve
            && one.memory == other.memory
            && one.hugepages == other.hugepages
    }

    /// Index of a thread's core, and the thread's bit there.
    fn thread_position(&self, thread: ThreadId) -> Option<(usize, usize)> {
        let at = self.thread_positions.binary_search_by_key(&thread, |(candidate, _, _)| *candidate).ok()?;
        Some((self.thread_positions[at].1, self.thread_positions[at].2))
    }
}

/// Index of a page size in arrays.
pub(crate) const fn page_size_index(page: PageSize) -> usize {
    match page {
        PageSize::Small => 0,
        PageSize::Huge2M => 1,
        PageSize::Huge1G => 2,
    }
}

/// Free resources of a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FreeResources {
    /// By core: bit mask of the free threads.
    pub(crate) thread_masks: Vec<u64>,
    /// By node: free pages of each size, see [`page_size_index`].
    pub(crate) pages: Vec<[u64; 3]>,
    /// Free ordinary memory of the whole host, for guest memory on ordinary pages and for QEMU itself.
    pub(crate) ordinary_memory: Bytes,
    /// Free shared CPU in thousandths of a thread.
    pub(crate) shared_cpu: u64,
    /// Whether a device is free, by index in the inventory.
    pub(crate) devices: Vec<bool>,
    /// Number of VMs with bookings.
    pub(crate) vm_count: usize,
}

impl FreeResources {
    pub(crate) fn of(host: &Host, layout: &Layout, bookings: &HostBookings) -> Self {
        let inventory = &host.inventory;
        let mut threads: Vec<u64> = layout.cores.iter().map(|core| core.usable_thread_mask).collect();
        for (core, bit) in bookings.booked_threads().filter_map(|thread| layout.thread_position(thread)) {
            threads[core] &= !(1 << bit);
        }
        let for_vms = (layout.thread_count - layout.reserved_thread_count)
            .saturating_sub(bookings.booked_thread_count()) as u64
            * 1000;
        let pages = layout
            .nodes
            .iter()
            .map(|node| {
                [PageSize::Small, PageSize::Huge2M, PageSize::Huge1G]
                    .map(|page| bookings.free_pages(inventory, *node, page))
            })
            .collect();
        let can_be_given = |device| bookings.device_group_owner(inventory, device).is_none();
        Self {
            thread_masks: threads,
            pages,
            ordinary_memory: bookings.free_ordinary_memory(inventory),
            shared_cpu: for_vms.saturating_sub(bookings.shared_cpu()),
            devices: inventory
                .devices
                .iter()
                .map(|device| device.iommu_group.is_some() && can_be_given(device))
                .collect(),
            vm_count: bookings.vm_count(),
        }
    }

    /// Number of free threads of a core.
    pub(crate) fn count_free_core_threads(&self, core: usize) -> u32 {
        self.thread_masks[core].count_ones()
    }

    /// Whether no thread of the core is booked or reserved for the host.
    pub(crate) fn is_core_free(&self, layout: &Layout, core: usize) -> bool {
        self.count_free_core_threads(core) as usize == layout.cores[core].threads.len()
    }

    /// Free pages of this size on all nodes.
    pub(crate) fn total_free_pages(&self, page: PageSize) -> u64 {
        self.pages.iter().fold(0, |sum, node| sum.saturating_add(node[page_size_index(page)]))
    }
}

/// On hosts of the same class, a VM needs the same resources.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct HostClass {
    /// Overcommit of the host.
    pub(crate) overcommit: Overcommit,
    /// Minimum and maximum number of threads per core.
    pub(crate) core_thread_range: (u32, u32),
}

/// Summary of a host: enough to see at once that a VM does not fit, and how good the host could be at best.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct HostSummary {
    /// Free threads; free threads on completely free cores; completely free cores.
    pub(crate) free_threads: [u32; 3],
    /// The same for the node with the maximum of each.
    pub(crate) max_node_threads: [u32; 3],
    /// The same for the cache with the maximum of each.
    pub(crate) max_cache_threads: [u32; 3],
    /// Number of VMs with bookings.
    pub(crate) vm_count: u32,
    /// Free pages of each size on all nodes.
    pub(crate) free_pages: [u64; 3],
    /// Free pages of each size on the node with the most.
    pub(crate) max_node_pages: [u64; 3],
    /// Free ordinary memory in bytes.
    pub(crate) free_ordinary_memory: u64,
    /// Free shared CPU in thousandths of a thread.
    pub(crate) free_shared_cpu: u64,
    /// Number of free devices.
    pub(crate) free_devices: u32,
    pub(crate) host_class: HostClass,
    /// Whether the host reports less than is booked on it.
    pub(crate) is_overbooked: bool,
}

impl HostSummary {
    pub(crate) fn of(host: &Host, layout: &Layout, free: &FreeResources, overbooked: bool) -> Self {
        let small = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let mut summary = Self {
            vm_count: small(free.vm_count),
            free_ordinary_memory: free.ordinary_memory.0,
            free_shared_cpu: free.shared_cpu,
            free_devices: small(free.devices.iter().filter(|is_free| **is_free).count()),
            host_class: HostClass { overcommit: host.spec.overcommit, core_thread_range: layout.core_thread_range },
            is_overbooked: overbooked,
            ..Self::default()
        };
        // Cores are sorted by node, and within a node by cache.
        let (mut of_node, mut of_cache) = ([0; 3], [0; 3]);
        let mut place = None;
        for (at, core) in layout.cores.iter().enumerate() {
            let location = (core.node, core.cache);
            if place.is_some_and(|(node, _)| node != location.0) {
                of_node = [0; 3];
            }
            if place.is_some_and(|last| last != location) {
                of_cache = [0; 3];
            }
            place = Some(location);
            let all = free.count_free_core_threads(at);
            let whole = free.is_core_free(layout, at);
            let counts = [all, if whole { all } else { 0 }, u32::from(whole)];
            for (at, count) in counts.into_iter().enumerate() {
                of_node[at] += count;
                of_cache[at] += count;
                summary.free_threads[at] += count;
                summary.max_node_threads[at] = summary.max_node_threads[at].max(of_node[at]);
                summary.max_cache_threads[at] = summary.max_cache_threads[at].max(of_cache[at]);
            }
        }
        for node in &free.pages {
            for (at, count) in node.iter().enumerate() {
                summary.free_pages[at] = summary.free_pages[at].saturating_add(*count);
                summary.max_node_pages[at] = summary.max_node_pages[at].max(*count);
            }
        }
        summary
    }
}
