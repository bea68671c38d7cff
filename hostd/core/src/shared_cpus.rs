//! Selects the CPU threads for shared-CPU VMs: those that are for VMs and reserved for none.
//!
//! A thread that is reserved for one VM must not run another one, or the reservation is worthless. The controller books
//! only an amount of CPU for shared-CPU VMs, not threads. The host selects the threads from its accepted entries. When
//! pinned VMs come and go, running shared-CPU VMs are moved ([`crate::step::Step::Repin`]).

use berth_model::host::{Inventory, ThreadSet};
use berth_model::vm::Resources;

/// Allowed CPU threads of a shared-CPU VM.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CpuAffinity {
    /// For its virtual CPUs.
    pub vcpus: ThreadSet,
    /// For QEMU's own threads and IOThreads.
    pub qemu_threads: ThreadSet,
}

/// The CPU threads of a host, as far as they matter for shared-CPU VMs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharedCpus {
    exclusive_threads: ThreadSet,
    shared_threads: ThreadSet,
}

impl SharedCpus {
    /// Computes the threads for shared-CPU VMs. `promised` has the resources of every VM that is or may be on this host;
    /// `in_use` has the threads of the running pinned VMs. After a restore from a backup, these can differ.
    pub fn new<'a>(
        inventory: &Inventory,
        promised: impl IntoIterator<Item = &'a Resources>,
        in_use: &ThreadSet,
    ) -> Self {
        let promised = promised.into_iter().flat_map(Resources::exclusive_threads);
        let exclusive: ThreadSet = promised.chain(in_use.iter()).collect();
        let all = || inventory.topology.threads.iter().map(|thread| thread.id);
        let for_vms = || all().filter(|thread| !inventory.reserve.contains(*thread));
        let left: ThreadSet = for_vms().filter(|thread| !exclusive.contains(*thread)).collect();
        // A host that was replaced by a smaller machine may have none left. Its VMs keep running, and it is reported as
        // overbooked.
        let second = || Some(for_vms().collect()).filter(|set: &ThreadSet| !set.is_empty());
        let threads = Some(left).filter(|set| !set.is_empty()).or_else(second).unwrap_or_else(|| all().collect());
        Self { exclusive_threads: exclusive, shared_threads: threads }
    }

    /// The threads for a VM with these resources; `None` for a pinned VM.
    ///
    /// QEMU's own threads stay on their assigned threads, except for those that are reserved for other VMs. A host that
    /// reserves no thread for itself has no other place for them.
    pub fn affinity_for(&self, resources: &Resources) -> Option<CpuAffinity> {
        if !resources.vcpus.is_empty() {
            return None;
        }
        let own: ThreadSet =
            resources.emulator.iter().filter(|thread| !self.exclusive_threads.contains(*thread)).collect();
        let helpers = if own.is_empty() { resources.emulator.clone() } else { own };
        Some(CpuAffinity { vcpus: self.shared_threads.clone(), qemu_threads: helpers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::inventory;

    fn thread_set(text: &str) -> ThreadSet {
        text.parse().unwrap()
    }

    fn pinned_resources(threads: &str) -> Resources {
        Resources { vcpus: thread_set(threads).iter().collect(), ..Resources::default() }
    }

    fn shared_resources(emulator: &str) -> Resources {
        Resources { emulator: thread_set(emulator), shared_cpu: 1000, ..Resources::default() }
    }

    fn affinity_texts(promised: &[Resources], resources: &Resources) -> Option<(String, String)> {
        let affinity = SharedCpus::new(&inventory(), promised, &ThreadSet::default()).affinity_for(resources)?;
        Some((affinity.vcpus.to_string(), affinity.qemu_threads.to_string()))
    }

    #[test]
    fn shared_cpu_vm_avoids_reserved_threads() {
        let idle = Resources { idle: thread_set("3"), ..Resources::default() };
        assert_eq!(affinity_texts(&[], &shared_resources("0")), Some(("1-3".into(), "0".into())));
        assert_eq!(affinity_texts(&[pinned_resources("2")], &shared_resources("0")), Some(("1,3".into(), "0".into())));
        assert_eq!(
            affinity_texts(&[pinned_resources("2"), idle], &shared_resources("0")),
            Some(("1".into(), "0".into()))
        );
    }

    #[test]
    fn emulator_threads_avoid_pinned_threads_if_possible() {
        assert_eq!(
            affinity_texts(&[pinned_resources("2")], &shared_resources("0-3")),
            Some(("1,3".into(), "0-1,3".into()))
        );
        assert_eq!(
            affinity_texts(&[pinned_resources("0,1,2,3")], &shared_resources("1")),
            Some(("1-3".into(), "1".into()))
        );
    }

    #[test]
    fn pinned_vm_has_no_shared_affinity() {
        assert_eq!(affinity_texts(&[], &pinned_resources("1")), None);
    }
}
