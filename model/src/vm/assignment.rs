//! Placement of a VM: the host and the exact resources that the controller chose. The host applies them, and chooses
//! only where work runs that has no dedicated threads.

use serde::{Deserialize, Serialize};

use crate::host::{NodeId, PciAddress, ThreadId, ThreadSet};
use crate::{Bytes, Epoch, HostUid, PageSize, Timestamp};

/// Guest memory on one NUMA node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodePages {
    pub node: NodeId,
    pub page: PageSize,
    pub count: u64,
}

/// The exact resources of one VM on one host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Resources {
    /// Exclusive host thread of each virtual CPU, in their order. Empty for a shared-CPU VM.
    pub vcpus: Vec<ThreadId>,
    /// Other exclusive threads, for QEMU's own threads and IOThreads, if dedicated ones were requested.
    pub dedicated: ThreadSet,
    /// Threads that stay idle, because their siblings belong to this VM.
    pub idle: ThreadSet,
    /// Threads for QEMU's own threads: from `dedicated`, or else the reserve of the host, which then chooses by itself.
    pub emulator: ThreadSet,
    /// The same for IOThreads.
    pub iothread: ThreadSet,
    /// Thousandths of a CPU thread that a shared-CPU VM books.
    pub shared_cpu: u64,
    /// Exclusive guest memory by NUMA node. For an over-subscribed VM, only the booked part.
    pub memory: Vec<NodePages>,
    /// Ordinary memory that is booked in addition to guest memory.
    pub overhead: Bytes,
    /// Exclusive PCI devices. Other VMs cannot get devices from their IOMMU groups.
    pub devices: Vec<PciAddress>,
}

impl Resources {
    /// All threads that no other VM may have. Each occurs once if the resources are valid.
    pub fn exclusive_threads(&self) -> impl Iterator<Item = ThreadId> + '_ {
        self.vcpus.iter().copied().chain(self.dedicated.iter()).chain(self.idle.iter())
    }

    /// Booked guest memory on ordinary pages.
    pub fn ordinary_memory(&self) -> Bytes {
        let small = self.memory.iter().filter(|part| part.page == PageSize::Small);
        small
            .fold(Bytes(0), |sum, part| sum.saturating_add(Bytes(part.count.saturating_mul(PageSize::Small.bytes().0))))
    }
}

/// Placement of a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Assignment {
    pub host: HostUid,
    /// Revision of the `Assign` command.
    pub epoch: Epoch,
    pub resources: Resources,
    /// Entry time of the command.
    pub at: Timestamp,
}
