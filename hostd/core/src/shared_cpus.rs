//! Selects the CPU threads for all work that has no dedicated ones: shared-CPU VMs, QEMU's own threads, and the host itself.
//!
//! A thread that is reserved for one VM must run nothing else, or the reservation is worthless. The controller books
//! only an amount of CPU for shared-CPU VMs, not threads. The host selects the threads from its accepted entries. When
//! pinned VMs come and go, running VMs are moved ([`crate::step::Step::Repin`]), and so is the host's own work.

use std::collections::BTreeMap;

use berth_model::host::{Inventory, NodeId, ThreadSet};
use berth_model::vm::Resources;

/// The CPU threads on which the parts of a VM may run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CpuAffinity {
    /// None for a pinned VM.
    pub vcpus: Option<ThreadSet>,
    /// For QEMU's own threads, which include those of migrations and of vhost-net.
    pub emulator: ThreadSet,
    /// None if each has a dedicated thread. In a scan: if the domain has none.
    pub iothreads: Option<ThreadSet>,
}

impl CpuAffinity {
    /// Whether a domain that runs with `current` must be moved to get this affinity.
    pub(crate) fn differs_from(&self, current: &Self) -> bool {
        // After a restore, a domain can have another template than its entry. Only a restart changes that.
        if self.vcpus.is_some() != current.vcpus.is_some() {
            return false;
        }
        let iothreads = self.iothreads.as_ref().zip(current.iothreads.as_ref());
        self.vcpus != current.vcpus
            || self.emulator != current.emulator
            || iothreads.is_some_and(|(desired, current)| desired != current)
    }
}

/// How the threads of a host are divided between VMs and the host's own work.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ThreadSplit {
    pub all: ThreadSet,
    /// Those that a VM has for itself.
    pub dedicated: ThreadSet,
    /// All that are neither dedicated nor siblings of those, unless none is left.
    pub host_work: ThreadSet,
    /// Number of threads that the host has reserved for itself.
    pub reserved_count: usize,
}

/// The CPU threads of a host, as far as they matter for work without dedicated ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharedCpus {
    split: ThreadSplit,
    /// For the virtual CPUs of shared-CPU VMs.
    shared_vcpus: ThreadSet,
    /// For the other threads of these VMs.
    shared_helpers: ThreadSet,
    threads_by_node: BTreeMap<NodeId, ThreadSet>,
}

impl SharedCpus {
    /// `promised` has the resources of every VM that is or may be on this host; `in_use` has the threads of the running
    /// pinned VMs. After a restore from a backup, these can differ.
    pub fn new<'a>(
        inventory: &Inventory,
        promised: impl IntoIterator<Item = &'a Resources>,
        in_use: &ThreadSet,
    ) -> Self {
        let (topology, all) = (&inventory.topology, inventory.topology.all_threads());
        let promised = promised.into_iter().flat_map(Resources::exclusive_threads);
        let dedicated: ThreadSet = promised.chain(in_use.iter()).collect();
        let siblings = topology.siblings_of(&dedicated);
        let (undedicated, for_vms) = (all.without(&dedicated), all.without(&inventory.reserve));
        // A host that was replaced by a smaller machine may have none left. Its VMs keep running, and it is reported as
        // overbooked.
        let shared_vcpus = for_vms.without(&dedicated).or(&for_vms).or(&all);
        let host_work = undedicated.without(&siblings).or(&undedicated).or(&all);
        Self {
            shared_helpers: shared_vcpus.without(&siblings).or(&shared_vcpus),
            shared_vcpus,
            threads_by_node: topology.nodes().into_iter().map(|node| (node, topology.threads_of_node(node))).collect(),
            split: ThreadSplit { all, dedicated, host_work, reserved_count: inventory.reserve.len() },
        }
    }

    pub const fn split(&self) -> &ThreadSplit {
        &self.split
    }

    /// The threads for a running VM with these resources.
    pub fn affinity_for(&self, resources: &Resources) -> CpuAffinity {
        if resources.vcpus.is_empty() {
            let helpers = self.shared_helpers.clone();
            return CpuAffinity {
                vcpus: Some(self.shared_vcpus.clone()),
                iothreads: Some(helpers.clone()),
                emulator: helpers,
            };
        }
        let host_work = &self.split.host_work;
        let near_memory = ThreadSet::union(self.memory_nodes(resources).cloned()).intersection(host_work);
        // Distant threads are better than too few.
        let near_memory =
            if near_memory.len() < self.split.reserved_count.max(1) { host_work.clone() } else { near_memory };
        let is_dedicated =
            |threads: &ThreadSet| !threads.is_empty() && threads.without(&resources.dedicated).is_empty();
        CpuAffinity {
            vcpus: None,
            iothreads: (!is_dedicated(&resources.iothread)).then(|| near_memory.clone()),
            emulator: if is_dedicated(&resources.emulator) { resources.emulator.clone() } else { near_memory },
        }
    }

    /// The threads of each node on which the VM has memory.
    fn memory_nodes<'a>(&'a self, resources: &'a Resources) -> impl Iterator<Item = &'a ThreadSet> {
        resources.memory.iter().filter_map(|pages| self.threads_by_node.get(&pages.node))
    }
}

#[cfg(test)]
mod tests {
    use berth_model::PageSize;
    use berth_model::vm::NodePages;

    use super::*;
    use crate::testing::{threads, two_node_inventory};

    fn pinned(vcpus: &str, nodes: &[u32]) -> Resources {
        let pages = |node: &u32| NodePages { node: NodeId(*node), page: PageSize::Huge2M, count: 1 };
        let (vcpus, memory) = (threads(vcpus).iter().collect(), nodes.iter().map(pages).collect());
        Resources { vcpus, memory, emulator: threads("0-1"), iothread: threads("0-1"), ..Resources::default() }
    }

    fn host_with(promised: &[&Resources]) -> SharedCpus {
        SharedCpus::new(&two_node_inventory(), promised.iter().copied(), &ThreadSet::default())
    }

    #[test]
    fn host_work_avoids_dedicated_threads_and_siblings() {
        assert_eq!(host_with(&[]).split().host_work, threads("0-11"));
        assert_eq!(host_with(&[&pinned("2-4", &[0])]).split().host_work, threads("0-1,6-11"));
        assert_eq!(host_with(&[&pinned("0-10", &[0])]).split().host_work, threads("11"), "only a sibling is left");
        assert_eq!(host_with(&[&pinned("0-11", &[0])]).split().host_work, threads("0-11"));
    }

    #[test]
    fn shared_cpu_vm_does_its_io_where_its_cpus_run() {
        let idle = Resources { idle: threads("11"), ..pinned("10", &[1]) };
        let affinity = host_with(&[&pinned("2", &[0]), &idle]).affinity_for(&Resources::default());
        let helpers = threads("4-9");
        assert_eq!(
            affinity,
            CpuAffinity { vcpus: Some(threads("3-9")), iothreads: Some(helpers.clone()), emulator: helpers }
        );
    }

    #[test]
    fn pinned_vm_does_its_io_near_its_memory() {
        let vm = pinned("6-7", &[1]);
        let near = threads("8-11");
        let expected = CpuAffinity { vcpus: None, iothreads: Some(near.clone()), emulator: near };
        assert_eq!(host_with(&[&vm]).affinity_for(&vm), expected);
    }

    #[test]
    fn vm_on_a_full_node_does_its_io_on_another() {
        let vm = pinned("6-7", &[1]);
        let host = host_with(&[&vm, &pinned("8-11", &[1])]);
        assert_eq!(host.affinity_for(&vm).emulator, threads("0-5"));
    }

    #[test]
    fn iothreads_leave_dedicated_threads_on_a_host_without_reserve() {
        let vm = Resources {
            dedicated: threads("4"),
            emulator: threads("4"),
            iothread: threads("0-11"),
            ..pinned("2-3", &[0])
        };
        assert_eq!(host_with(&[&vm]).affinity_for(&vm).iothreads, Some(threads("0-1")));
    }

    #[test]
    fn dedicated_emulator_keeps_its_thread() {
        let own = Resources {
            dedicated: threads("4-5"),
            emulator: threads("4"),
            iothread: threads("5"),
            ..pinned("2-3,6-7", &[0, 1])
        };
        let host = host_with(&[&own]);
        assert_eq!(host.affinity_for(&own), CpuAffinity { vcpus: None, emulator: threads("4"), iothreads: None });
    }
}
