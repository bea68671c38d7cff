//! Free capacity: for more VMs like a given one, and on one host.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_model::host::{NodeId, Thread};
use berth_model::vm::Vm;
use berth_model::{Bytes, HostUid, Name, PageSize, Uid, VmUid};
use berth_state::{Cluster, HostBookings};

use crate::allocate::{Demand, allocate};
use crate::choose::{PreparedVm, TieBreaker, choose_host, evaluate_host};
use crate::index::PlannerIndex;
use crate::layout::{FreeResources, page_size_index};

/// How many more VMs of one kind fit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FittingVms {
    pub total: u64,
    /// Number on each host, in the order of host names.
    pub count_by_host: Vec<(Name, u64)>,
    /// Whether counting stopped at its limit, so that more may fit.
    pub is_truncated: bool,
}

/// Counts how many more VMs like this one fit if they are placed one after another, up to `max`.
pub fn count_fitting_vms(view: &Cluster, index: &mut PlannerIndex, like: &Vm, max: u64) -> FittingVms {
    index.sync_to(view);
    let like = Vm { assignment: None, ..like.clone() };
    let prepared = PreparedVm::of(index, &like);
    let mut counts: BTreeMap<usize, u64> = BTreeMap::new();
    let mut total = 0;
    if prepared.rules.is_empty() {
        // Without rules, placements on one host do not affect others.
        for row in 0..index.rows.len() {
            let count = count_on_host(index, &like, &prepared, row, max - total);
            counts.insert(row, count);
            total += count;
        }
    } else {
        let savepoint = index.savepoint();
        while total < max {
            let mut next = like.clone();
            next.meta.uid = placeholder_uid(total).0;
            let next = Arc::new(next);
            let prepared = PreparedVm::of(index, &next);
            let Some((row, allocation, _)) = choose_host(index, &next, &prepared, TieBreaker::FewestVms) else { break };
            index.try_placing(&next, row, &allocation.resources);
            *counts.entry(row).or_default() += 1;
            total += 1;
        }
        index.rollback_to(savepoint);
    }
    let count = |row: &usize| (index.rows[*row].host.meta.name.clone(), counts.get(row).copied().unwrap_or(0));
    FittingVms { total, count_by_host: index.rows_by_name.iter().map(count).collect(), is_truncated: total == max }
}

/// UID of a VM that is only counted. Real UIDs are random and never among the last ones.
fn placeholder_uid(number: u64) -> VmUid {
    VmUid(Uid::from_bits(u128::MAX - u128::from(number)))
}

fn count_on_host(index: &PlannerIndex, like: &Vm, prepared: &PreparedVm<'_>, row: usize, max: u64) -> u64 {
    let Ok((allocation, _)) = evaluate_host(index, like, prepared, row) else { return 0 };
    if max == 0 {
        return 0;
    }
    let fit = &index.rows[row];
    let mut bookings = HostBookings::clone(&fit.bookings);
    bookings.book(placeholder_uid(0), &allocation.resources);
    let demand = Demand::of(&like.spec);
    let mut count = 1;
    while count < max {
        let free = FreeResources::of(&fit.host, &fit.layout, &bookings);
        let Ok(allocation) = allocate(&fit.host, &fit.layout, &free, &demand) else { break };
        bookings.book(placeholder_uid(count), &allocation.resources);
        count += 1;
    }
    count
}

/// What a thread is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ThreadUse {
    /// Reserved for the host.
    Reserved,
    /// Not booked exclusively; shared-CPU VMs run there.
    Free,
    /// Booked exclusively for a VM, perhaps to stay idle.
    Exclusive(VmUid),
}

/// Capacity of one NUMA node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NumaNodeCapacity {
    pub node: NodeId,
    /// All threads in the order of cores, with their use.
    pub threads: Vec<(Thread, ThreadUse)>,
    /// Threads that are neither booked exclusively nor reserved for the host.
    pub free_threads: u32,
    /// How many of these are on completely free cores. VMs that need whole cores cannot use the others.
    pub free_on_whole_cores: u32,
    /// Pages by size: size, total, free.
    pub pages: Vec<(PageSize, u64, u64)>,
}

/// Capacity of one host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostCapacity {
    pub host: Name,
    /// Number of VMs with bookings.
    pub vm_count: usize,
    pub nodes: Vec<NumaNodeCapacity>,
    /// Threads: total, reserved for the host, booked exclusively, free.
    pub threads: (usize, usize, usize, usize),
    /// Shared CPU in thousandths of a thread: booked, free.
    pub shared_cpu: (u64, u64),
    /// Ordinary memory: total, free.
    pub ordinary_memory: (Bytes, Bytes),
    /// PCI devices: total, free.
    pub devices: (usize, usize),
    /// Percentage of free threads that are not on the node with the most free threads. A VM that must be on one node
    /// cannot use them together with the others.
    pub fragmented_percent: u32,
    /// Why the host is overbooked; none if it is not.
    pub overbooked_reason: Option<String>,
}

/// Capacity of a host by NUMA node; none if the host does not exist.
pub fn host_capacity(view: &Cluster, index: &mut PlannerIndex, host: HostUid) -> Option<HostCapacity> {
    index.sync_to(view);
    let row = &index.rows[index.row(host)?];
    let (inventory, layout, free, bookings) = (&row.host.inventory, &row.layout, &row.free, &row.bookings);
    let node_capacity = |(at, node): (usize, &NodeId)| {
        let cores = || layout.cores.iter().enumerate().filter(move |(_, core)| core.node == at);
        let threads = cores().flat_map(|(_, core)| &core.threads).filter_map(|id| inventory.topology.thread(*id));
        let of = |thread: &Thread| match bookings.thread_owner(thread.id) {
            _ if inventory.reserve.contains(thread.id) => ThreadUse::Reserved,
            Some(vm) => ThreadUse::Exclusive(vm),
            None => ThreadUse::Free,
        };
        let empty = HostBookings::default();
        let pages = [PageSize::Small, PageSize::Huge2M, PageSize::Huge1G]
            .map(|page| (page, empty.free_pages(inventory, *node, page), free.pages[at][page_size_index(page)]));
        NumaNodeCapacity {
            node: *node,
            threads: threads.map(|thread| (*thread, of(thread))).collect(),
            free_threads: cores().map(|(core, _)| free.count_free_core_threads(core)).sum(),
            free_on_whole_cores: cores()
                .filter(|(core, _)| free.is_core_free(layout, *core))
                .map(|(core, _)| free.count_free_core_threads(core))
                .sum(),
            pages: pages.into_iter().filter(|(_, all, _)| *all > 0).collect(),
        }
    };
    let nodes: Vec<NumaNodeCapacity> = layout.nodes.iter().enumerate().map(node_capacity).collect();
    let all_free: u32 = nodes.iter().map(|node| node.free_threads).sum();
    let on_one = nodes.iter().map(|node| node.free_threads).max().unwrap_or(0);
    let ordinary = HostBookings::default().free_ordinary_memory(inventory);
    Some(HostCapacity {
        host: row.host.meta.name.clone(),
        vm_count: free.vm_count,
        threads: (layout.thread_count, layout.reserved_thread_count, bookings.booked_thread_count(), all_free as usize),
        shared_cpu: (bookings.shared_cpu(), free.shared_cpu),
        ordinary_memory: (ordinary, free.ordinary_memory),
        devices: (inventory.devices.len(), free.devices.iter().filter(|is_free| **is_free).count()),
        fragmented_percent: (all_free - on_one) * 100 / all_free.max(1),
        overbooked_reason: row.overbooked_reason.clone(),
        nodes,
    })
}
