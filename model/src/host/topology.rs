//! CPU topology of a host: NUMA nodes, sockets, cores and threads, with the numbers of the kernel.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::ThreadSet;

macro_rules! numbers {
    ($($(#[$doc:meta])* $name:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u32);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

numbers! {
    /// A CPU thread, by the kernel's CPU number.
    ThreadId;
    /// A core, with a number that Berth assigns; unique on the host.
    CoreId;
    /// A NUMA node, by the kernel's number.
    NodeId;
}

/// A CPU thread and its place in the topology.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Thread {
    pub id: ThreadId,
    /// Shared with its sibling threads.
    pub core: CoreId,
    /// Physical package, by the kernel's number.
    pub socket: u32,
    pub node: NodeId,
    /// Last-level cache, with a number that Berth assigns; unique on the host.
    pub cache: u32,
}

/// Online CPU threads that Berth may use, in ascending order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Topology {
    pub threads: Vec<Thread>,
}

impl Topology {
    /// Threads of a core, in ascending order.
    pub fn threads_of_core(&self, core: CoreId) -> impl Iterator<Item = ThreadId> + '_ {
        self.threads.iter().filter(move |thread| thread.core == core).map(|thread| thread.id)
    }

    pub fn thread(&self, id: ThreadId) -> Option<&Thread> {
        // Most machines number their threads from 0 without gaps.
        let at_index = self.threads.get(id.0 as usize).filter(|thread| thread.id == id);
        at_index.or_else(|| self.threads.binary_search_by_key(&id, |thread| thread.id).ok().map(|at| &self.threads[at]))
    }

    pub fn all_threads(&self) -> ThreadSet {
        self.threads.iter().map(|thread| thread.id).collect()
    }

    pub fn threads_of_node(&self, node: NodeId) -> ThreadSet {
        self.threads.iter().filter(|thread| thread.node == node).map(|thread| thread.id).collect()
    }

    /// The other threads of the cores that these threads are on.
    pub fn siblings_of(&self, threads: &ThreadSet) -> ThreadSet {
        let cores: BTreeSet<CoreId> = threads.iter().filter_map(|id| Some(self.thread(id)?.core)).collect();
        let is_sibling = |thread: &&Thread| cores.contains(&thread.core) && !threads.contains(thread.id);
        self.threads.iter().filter(is_sibling).map(|thread| thread.id).collect()
    }

    /// Number of its threads that are in the set.
    pub(super) fn count_threads_in(&self, set: &ThreadSet) -> usize {
        let below = |id: u32| self.threads.partition_point(|thread| thread.id.0 < id);
        set.ranges().map(|(first, last)| below(last.saturating_add(1)).saturating_sub(below(first))).sum()
    }

    /// Cores in ascending order.
    pub fn cores(&self) -> Vec<CoreId> {
        let mut cores: Vec<_> = self.threads.iter().map(|thread| thread.core).collect();
        cores.sort_unstable();
        cores.dedup();
        cores
    }

    /// NUMA nodes with threads, in ascending order.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<_> = self.threads.iter().map(|thread| thread.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// Threads that are reserved for the host: all threads of the `cores` lowest cores, but at most half of all cores.
    ///
    /// The default is two whole cores. A machine with one core reserves none, or no VM could run on it.
    pub fn host_reserved_threads(&self, cores: u32) -> ThreadSet {
        let all = self.cores();
        let kept = (cores as usize).min(all.len() / 2);
        all[..kept].iter().flat_map(|core| self.threads_of_core(*core)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_topology(cores: u32, threads_per_core: u32) -> Topology {
        let mut threads: Vec<_> = (0..cores * threads_per_core)
            .map(|id| Thread { id: ThreadId(id), core: CoreId(id % cores), socket: 0, node: NodeId(0), cache: 0 })
            .collect();
        threads.sort_unstable_by_key(|thread| thread.id);
        Topology { threads }
    }

    #[test]
    fn threads_are_found_despite_missing_numbers() {
        let mut machine = build_topology(4, 2);
        machine.threads.retain(|thread| ![0, 3].contains(&thread.id.0));
        let node_of = |id| machine.thread(ThreadId(id)).map(|thread| thread.id.0);
        assert_eq!((0..9).filter_map(node_of).collect::<Vec<_>>(), [1, 2, 4, 5, 6, 7]);
        assert_eq!(machine.count_threads_in(&"0-2,5,7-8191".parse().unwrap()), 4);
    }

    #[test]
    fn host_reserve_takes_whole_cores() {
        assert_eq!(build_topology(8, 2).host_reserved_threads(2).to_string(), "0-1,8-9");
    }

    #[test]
    fn host_reserve_takes_at_most_half_the_cores() {
        assert_eq!(build_topology(2, 1).host_reserved_threads(2).to_string(), "0");
        assert_eq!(build_topology(1, 2).host_reserved_threads(2).to_string(), "");
    }
}
