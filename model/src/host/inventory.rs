//! Inventory of a host, as it reports it. It contains only what the kernel really provides (invariant: Only real
//! capacity is booked).

use serde::{Deserialize, Serialize};

use super::{NodeId, PciAddress, PciDevice, ThreadSet, Topology};
use crate::vm::{Accelerator, GuestSupport, MachineSupport};
use crate::{Bytes, PageSize};

/// Ordinary memory for VMs on one NUMA node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeMemory {
    pub node: NodeId,
    /// Without hugepages and without the reserve of the host.
    pub ordinary: Bytes,
}

/// Hugepages of one size on one NUMA node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HugepagePool {
    pub node: NodeId,
    pub page: PageSize,
    /// Number of pages that the kernel really allocated for this host.
    pub total: u64,
}

/// How the host executes guest code.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AcceleratorReport {
    pub accelerator: Accelerator,
    /// Step of the preflight that failed, if the accelerator is not KVM.
    pub failed_step: Option<String>,
    /// What happened in this step, as a sentence.
    pub detail: Option<String>,
}

/// Storage of a host for volumes. Free space changes all the time, so it is reported in coarse steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StoragePool {
    pub capacity: Bytes,
    /// Free space at the last check, in steps of 1 % of the capacity.
    pub free: Bytes,
}

impl StoragePool {
    /// Rounds the free space down to a whole step.
    pub const fn with_rounded_free(capacity: Bytes, free: Bytes) -> Self {
        let step = if capacity.0 < 100 { 1 } else { capacity.0 / 100 };
        Self { capacity, free: Bytes(free.0 / step * step) }
    }
}

/// Inventory of a host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inventory {
    /// Usable threads, including the reserve.
    pub topology: Topology,
    /// Threads for the host itself, on which no virtual CPU runs.
    pub reserve: ThreadSet,
    pub memory: Vec<NodeMemory>,
    pub hugepages: Vec<HugepagePool>,
    /// PCI devices for VMs, in ascending order of address.
    pub devices: Vec<PciDevice>,
    pub pool: StoragePool,
    pub accelerator: AcceleratorReport,
    /// Optional features for guests.
    pub guests: GuestSupport,
    /// Versions of the software that runs VMs: `libvirt 11.3.0`, `QEMU 10.0.2`, `Linux 6.18.0`, `berth-hostd 0.2.0`.
    pub versions: Vec<String>,
    /// Only in the lab: other hosts on the same machine use the same threads.
    pub overlap: bool,
    pub machines: MachineSupport,
    /// `address:port` of its daemon on the network for migrations, if it has one.
    pub migration_address: Option<String>,
}

impl Inventory {
    const DAEMON_PREFIX: &str = "berth-hostd ";
    const SYSTEM_PREFIX: &str = "berth-system ";

    /// The entry of `versions` for the daemon.
    pub fn daemon_version(version: &str) -> String {
        format!("{}{version}", Self::DAEMON_PREFIX)
    }

    /// The entry of `versions` for the system image.
    pub fn system_version(version: &str) -> String {
        format!("{}{version}", Self::SYSTEM_PREFIX)
    }

    /// The rest of the entry of `versions` that has this beginning.
    pub fn version_after(&self, prefix: &str) -> Option<&str> {
        self.versions.iter().find_map(|version| version.strip_prefix(prefix))
    }

    /// The version of the system image, or else of the daemon.
    pub fn release(&self) -> &str {
        self.version_after(Self::SYSTEM_PREFIX).or_else(|| self.version_after(Self::DAEMON_PREFIX)).unwrap_or("0.1.0")
    }

    /// Whether the host connects networks to other hosts. Release 0.1 does not, and does not list its own version.
    pub fn supports_tunnels(&self) -> bool {
        self.versions.iter().any(|version| version.starts_with(Self::DAEMON_PREFIX))
    }

    /// Whether the daemon is of release 0.3 or newer.
    pub fn has_release_0_3(&self) -> bool {
        let mut versions = self.versions.iter().filter_map(|version| version.strip_prefix(Self::DAEMON_PREFIX));
        versions.any(|version| !version.starts_with("0.2."))
    }

    /// Whether its daemon has release 0.4 or a later one.
    pub fn has_release_0_4(&self) -> bool {
        let mut versions = self.versions.iter().filter_map(|version| version.strip_prefix(Self::DAEMON_PREFIX));
        versions.any(|version| !version.starts_with("0.2.") && !version.starts_with("0.3."))
    }

    pub fn device(&self, address: PciAddress) -> Option<&PciDevice> {
        self.devices.binary_search_by_key(&address, |device| device.address).ok().map(|at| &self.devices[at])
    }

    /// Number of threads without the reserve.
    pub fn vm_thread_count(&self) -> usize {
        self.topology.threads.len().saturating_sub(self.topology.count_threads_in(&self.reserve))
    }

    /// Threads that the host's own work can count on: the reserve, or all threads if there is none.
    pub fn housekeeping_threads(&self) -> ThreadSet {
        if self.reserve.is_empty() { self.topology.all_threads() } else { self.reserve.clone() }
    }
}
