//! What a pinned VM is told about the cores of its host.

use berth_model::host::{CoreId, ThreadSet, Topology};
use berth_model::vm::{CpuShape, Resources};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GuestCores {
    /// So many consecutive virtual CPUs are one core in the guest.
    pub threads_per_core: u32,
    /// Whether no other VM runs on its cores. Only then may idle CPUs poll, which slows down their siblings.
    pub are_exclusive: bool,
}

impl GuestCores {
    /// Those of a shared-CPU VM.
    pub const SHARED: Self = Self { threads_per_core: 1, are_exclusive: false };

    pub fn of(shape: CpuShape, resources: &Resources, topology: &Topology) -> Self {
        if resources.vcpus.is_empty() {
            return Self::SHARED;
        }
        let own: ThreadSet = resources.exclusive_threads().collect();
        let cores: Vec<CoreId> = resources.vcpus.iter().filter_map(|id| Some(topology.thread(*id)?.core)).collect();
        let sizes: Vec<usize> = cores.chunk_by(CoreId::eq).map(<[CoreId]>::len).collect();
        // A guest can only have cores of one size.
        let is_regular = cores.len() == resources.vcpus.len() && sizes.iter().all(|size| *size == sizes[0]);
        let threads_per_core = match shape {
            CpuShape::Host if is_regular => u32::try_from(sizes[0]).unwrap_or(1),
            CpuShape::Host | CpuShape::Cores | CpuShape::Sockets => 1,
        };
        Self { threads_per_core, are_exclusive: topology.siblings_of(&own).is_empty() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{threads, two_node_inventory};

    fn cores(shape: CpuShape, vcpus: &str, idle: &str) -> (u32, bool) {
        let resources =
            Resources { vcpus: threads(vcpus).iter().collect(), idle: threads(idle), ..Resources::default() };
        let cores = GuestCores::of(shape, &resources, &two_node_inventory().topology);
        (cores.threads_per_core, cores.are_exclusive)
    }

    #[test]
    fn guest_sees_siblings_only_if_all_cores_are_alike() {
        assert_eq!(cores(CpuShape::Host, "2-7", ""), (2, true));
        assert_eq!(cores(CpuShape::Host, "2-4", ""), (1, false));
        assert_eq!(cores(CpuShape::Host, "3-6", ""), (1, false));
        assert_eq!(cores(CpuShape::Host, "2,4", "3,5"), (1, true));
    }

    #[test]
    fn named_shape_hides_siblings() {
        assert_eq!(cores(CpuShape::Cores, "2-5", ""), (1, true));
    }
}
