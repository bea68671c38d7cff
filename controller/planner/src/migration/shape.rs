//! Books the threads and pages of a pinned VM anew, so that its guest sees the same NUMA nodes and sockets.
//!
//! A host gives the guest one node, a *cell*, for each entry of [`Resources::memory`], in that order. A vCPU belongs to
//! the cell on the node of its thread, or to the first cell if that node has none. The sockets follow from the cells. So
//! each cell needs a node of its own on the target, and the entries keep the order of the cells, not that of the nodes.

use std::collections::BTreeSet;

use berth_model::host::{ThreadId, Topology};
use berth_model::vm::{NodePages, Resources};

use super::TargetRefusal;
use crate::allocate::{Allocation, Demand, build_resources, bytes_of, check_totals};
use crate::index::HostRow;
use crate::layout::page_size_index;
use crate::refusal::Refusal;
use crate::threads::{ThreadSelection, free_threads_by_node, select_threads};

/// The NUMA nodes of a guest; at least one.
#[derive(Debug)]
pub(crate) struct GuestShape(Vec<Cell>);

#[derive(Debug)]
struct Cell {
    pages: u64,
    /// Numbers of its vCPUs.
    vcpus: Vec<usize>,
}

/// Threads and pages that a cell needs, or that a node has free.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Room {
    threads: u32,
    pages: u64,
}

impl GuestShape {
    /// None for a shared-CPU VM, whose guest sees nothing of the host's nodes.
    pub(super) fn of(resources: &Resources, topology: &Topology) -> Option<Self> {
        let parts: Vec<&NodePages> = resources.memory.iter().filter(|part| part.count > 0).collect();
        if resources.vcpus.is_empty() || parts.is_empty() {
            return None;
        }
        let mut cells: Vec<Cell> = parts.iter().map(|part| Cell { pages: part.count, vcpus: Vec::new() }).collect();
        for (vcpu, thread) in resources.vcpus.iter().enumerate() {
            let node = topology.thread(*thread).map(|thread| thread.node);
            cells[parts.iter().position(|part| Some(part.node) == node).unwrap_or(0)].vcpus.push(vcpu);
        }
        Some(Self(cells))
    }

    pub(crate) fn allocate(&self, row: &HostRow, demand: &Demand<'_>) -> Result<Allocation, Refusal> {
        let HostRow { host, layout, free, .. } = row;
        let offers = free_threads_by_node(layout, free, demand.smt);
        check_totals(host, layout, free, demand, &offers, self.0.iter().map(|cell| cell.pages).sum(), 0)?;
        let room_of = |(threads, pages): (&u32, &[u64; 3])| Room {
            threads: *threads,
            pages: pages[page_size_index(demand.page_size)],
        };
        let nodes: Vec<Room> = offers.iter().zip(&free.pages).map(room_of).collect();
        let Some(Distribution { node_of_cell, node_of_thread }) = self.distribute(&nodes, demand) else {
            let cells = self.0.iter().map(|cell| (cell.vcpus.len(), bytes_of(demand.page_size, cell.pages)));
            return Err(Refusal::Target(TargetRefusal::Shape(cells.collect())));
        };
        let mut taken = ThreadSelection::default();
        let mut in_order = vec![ThreadId(0); node_of_thread.len()];
        for node in node_of_thread.iter().collect::<BTreeSet<_>>() {
            let positions: Vec<usize> = (0..in_order.len()).filter(|at| node_of_thread[*at] == *node).collect();
            select_threads(layout, free, *node, to_u32(positions.len()), demand, &mut taken);
            for (position, thread) in positions.into_iter().zip(taken.assigned.drain(..)) {
                in_order[position] = thread;
            }
        }
        taken.assigned = in_order;
        let exclusive_cpu = (taken.assigned.len() + taken.idle.len()) as u64 * 1000;
        if exclusive_cpu > free.shared_cpu {
            return Err(Refusal::Promised { requested: exclusive_cpu, free: free.shared_cpu });
        }
        let part_of = |(cell, node): (&Cell, &usize)| NodePages {
            node: layout.nodes[*node],
            page: demand.page_size,
            count: cell.pages,
        };
        let memory = self.0.iter().zip(&node_of_cell).map(part_of).collect();
        Ok(Allocation {
            node_count: to_u32(node_of_cell.iter().chain(&node_of_thread).collect::<BTreeSet<_>>().len()),
            cache_count: taken.cache_count(),
            leftover_cpu: free.shared_cpu - exclusive_cpu,
            resources: build_resources(layout, free, demand, taken, 0, memory, Vec::new()),
        })
    }

    /// Tries first to have all threads on the nodes of the cells, then the vCPUs, and then all but those of the first cell.
    fn distribute(&self, nodes: &[Room], demand: &Demand<'_>) -> Option<Distribution> {
        let mut needs: Vec<Room> =
            self.0.iter().map(|cell| Room { threads: to_u32(cell.vcpus.len()), pages: cell.pages }).collect();
        let (first_vcpus, dedicated) = (needs[0].threads, demand.spec.tuning.dedicated_thread_count());
        let attempts = [first_vcpus + dedicated, first_vcpus, 0];
        let attempt_count = if demand.needs_single_node { 1 } else { attempts.len() };
        attempts.into_iter().take(attempt_count).find_map(|threads| {
            needs[0].threads = threads;
            let node_of_cell = match_cells(&needs, nodes)?;
            let node_of_thread = self.distribute_threads(&node_of_cell, nodes, dedicated)?;
            Some(Distribution { node_of_cell, node_of_thread })
        })
    }

    fn distribute_threads(&self, node_of_cell: &[usize], nodes: &[Room], dedicated: u32) -> Option<Vec<usize>> {
        let mut free: Vec<u32> = nodes.iter().map(|node| node.threads).collect();
        let mut take_from = |candidates: &[usize]| {
            let node = candidates.iter().copied().find(|node| free[*node] > 0)?;
            free[node] -= 1;
            Some(node)
        };
        let mut without_cell: Vec<usize> = (0..nodes.len()).filter(|node| !node_of_cell.contains(node)).collect();
        without_cell.sort_by_key(|node| std::cmp::Reverse(nodes[*node].threads));
        let mut node_of_thread = vec![0; self.0.iter().map(|cell| cell.vcpus.len()).sum()];
        for (number, cell) in self.0.iter().enumerate() {
            let further: &[usize] = if number == 0 { &without_cell } else { &[] };
            let candidates = [&[node_of_cell[number]], further].concat();
            for vcpu in &cell.vcpus {
                node_of_thread[*vcpu] = take_from(&candidates)?;
            }
        }
        let all_nodes = [node_of_cell, &without_cell].concat();
        for _ in 0..dedicated {
            node_of_thread.push(take_from(&all_nodes)?);
        }
        Some(node_of_thread)
    }
}

/// Nodes are indexes in the layout of the host.
struct Distribution {
    node_of_cell: Vec<usize>,
    /// The vCPUs in their order, then the dedicated threads.
    node_of_thread: Vec<usize>,
}

/// A sufficient node for each cell, preferably one with little room, and none twice; none if that is impossible.
fn match_cells(needs: &[Room], nodes: &[Room]) -> Option<Vec<usize>> {
    let mut tightest_first: Vec<usize> = (0..nodes.len()).collect();
    tightest_first.sort_by_key(|node| nodes[*node]);
    let sufficient_nodes = |need: &Room| -> Vec<usize> {
        let is_sufficient = |node: &usize| nodes[*node].threads >= need.threads && nodes[*node].pages >= need.pages;
        tightest_first.iter().copied().filter(is_sufficient).collect()
    };
    let candidates: Vec<Vec<usize>> = needs.iter().map(sufficient_nodes).collect();
    let mut cell_of_node = vec![None; nodes.len()];
    for cell in 0..needs.len() {
        if !assign_cell(cell, &candidates, &mut cell_of_node, &mut BTreeSet::new()) {
            return None;
        }
    }
    (0..needs.len()).map(|cell| cell_of_node.iter().position(|owner| *owner == Some(cell))).collect()
}

/// Gives the cell an unused node, or else one whose cell can get another.
fn assign_cell(
    cell: usize,
    candidates: &[Vec<usize>],
    cell_of_node: &mut [Option<usize>],
    visited: &mut BTreeSet<usize>,
) -> bool {
    let unused = candidates[cell].iter().copied().find(|node| cell_of_node[*node].is_none());
    let node = unused.or_else(|| {
        candidates[cell].iter().copied().find(|node| {
            let owner = cell_of_node[*node];
            visited.insert(*node) && owner.is_some_and(|owner| assign_cell(owner, candidates, cell_of_node, visited))
        })
    });
    if let Some(node) = node {
        cell_of_node[node] = Some(cell);
    }
    node.is_some()
}

fn to_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
