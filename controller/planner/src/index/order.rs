//! Order in which placement evaluates hosts: the emptiest first.
//!
//! Among thousands of hosts, the best one for a VM is usually one of the emptiest. With this order and lower bounds
//! for the whole cluster, placement knows when no remaining host could be better.

use std::collections::{BTreeMap, BTreeSet};

use crate::layout::{HostClass, HostSummary};

/// Position of a host in the order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct OrderKey {
    /// Number of VMs with bookings.
    pub(crate) vm_count: u32,
    /// Free shared CPU in thousandths of a thread.
    pub(crate) free_shared_cpu: u64,
    /// Position in the order of host names.
    pub(crate) name_rank: usize,
    pub(crate) row: usize,
}

impl OrderKey {
    fn of(summary: &HostSummary, rank: usize, row: usize) -> Self {
        Self { vm_count: summary.vm_count, free_shared_cpu: summary.free_shared_cpu, name_rank: rank, row }
    }
}

/// Number of hosts by value.
type ValueCounts<T> = BTreeMap<T, u32>;

fn increment<T: Ord>(tally: &mut ValueCounts<T>, value: T) {
    *tally.entry(value).or_default() += 1;
}

fn decrement<T: Ord>(tally: &mut ValueCounts<T>, value: &T) {
    if let Some(count) = tally.get_mut(value) {
        *count -= 1;
        if *count == 0 {
            tally.remove(value);
        }
    }
}

/// All hosts in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct HostOrder {
    hosts: BTreeSet<OrderKey>,
    host_class_counts: ValueCounts<HostClass>,
    /// By index of [`HostSummary::max_cache_threads`]: its values over all hosts.
    cache_thread_counts: [ValueCounts<u32>; 3],
}

impl HostOrder {
    /// Builds the order from the summaries of all hosts, by row.
    pub(super) fn of(summaries: &[HostSummary], rank: &[usize]) -> Self {
        let mut order = Self::default();
        for (row, summary) in summaries.iter().enumerate() {
            order.add_host(summary, rank[row], row);
        }
        order
    }

    fn add_host(&mut self, summary: &HostSummary, rank: usize, row: usize) {
        self.hosts.insert(OrderKey::of(summary, rank, row));
        increment(&mut self.host_class_counts, summary.host_class);
        for (tally, threads) in self.cache_thread_counts.iter_mut().zip(summary.max_cache_threads) {
            increment(tally, threads);
        }
    }

    /// Updates the position of a changed host.
    pub(super) fn update_host(&mut self, before: &HostSummary, after: &HostSummary, rank: usize, row: usize) {
        let (from, to) = (OrderKey::of(before, rank, row), OrderKey::of(after, rank, row));
        if from != to {
            self.hosts.remove(&from);
            self.hosts.insert(to);
        }
        if before.host_class != after.host_class {
            decrement(&mut self.host_class_counts, &before.host_class);
            increment(&mut self.host_class_counts, after.host_class);
        }
        for (at, tally) in self.cache_thread_counts.iter_mut().enumerate() {
            let (before, after) = (before.max_cache_threads[at], after.max_cache_threads[at]);
            if before != after {
                decrement(tally, &before);
                increment(tally, after);
            }
        }
    }

    /// Hosts with the fewest VMs first, then with the least free CPU.
    pub(super) fn emptiest_first(&self) -> impl Iterator<Item = &OrderKey> {
        self.hosts.iter()
    }

    /// All classes of hosts in the cluster.
    pub(super) fn host_classes(&self) -> impl Iterator<Item = HostClass> + '_ {
        self.host_class_counts.keys().copied()
    }

    /// Maximum of [`HostSummary::max_cache_threads`] over all hosts.
    pub(super) fn max_cache_threads(&self, counted: usize) -> u32 {
        self.cache_thread_counts[counted].last_key_value().map_or(0, |(threads, _)| *threads)
    }
}
