//! Ledger of a host: the sum of its assignments, and whether more would fit.
//!
//! Every CPU thread and every hugepage belongs to one VM at most (invariant: No double booking). The ledger is an index
//! that is computed from the assignments, never a second source of truth. [`crate::invariants`] compares both.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use berth_model::host::{Inventory, NodeId, PciAddress, PciDevice, ThreadId};
use berth_model::vm::Resources;
use berth_model::{Bytes, PageSize, VmUid};
use litemap::LiteMap;
use serde::{Deserialize, Serialize};

/// Why resources do not fit on a host.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Shortage {
    /// The thread does not exist, is kept for the host, or is requested twice.
    NoSuchThread(ThreadId),
    ThreadTaken {
        thread: ThreadId,
        by: VmUid,
    },
    /// Too few free memory pages.
    Pages {
        node: NodeId,
        page: PageSize,
        wanted: u64,
        free: u64,
    },
    /// Too little ordinary memory.
    Ordinary {
        wanted: Bytes,
        free: Bytes,
    },
    /// Too little capacity on the threads for shared-CPU VMs.
    Shared {
        /// Thousandths of a thread that would be booked.
        wanted: u64,
        /// Thousandths of a thread that the host has.
        capacity: u64,
    },
    /// The device does not exist, or cannot be given to VMs.
    NoSuchDevice(PciAddress),
    /// The device, or another one in its IOMMU group, belongs to a VM.
    DeviceTaken {
        device: PciAddress,
        by: VmUid,
    },
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSuchThread(thread) => write!(f, "CPU thread {thread} is not available for VMs"),
            Self::ThreadTaken { thread, by } => write!(f, "CPU thread {thread} belongs to VM {by}"),
            Self::Pages { node, page, wanted, free } => {
                write!(f, "needs {wanted} free {page} pages on NUMA node {node}, has {free}")
            }
            Self::Ordinary { wanted, free } => write!(f, "needs {wanted} of ordinary memory, has {free}"),
            Self::Shared { wanted, capacity } => write!(
                f,
                "{} shared CPU threads would be booked, the host has {}",
                MilliCpus(*wanted),
                MilliCpus(*capacity)
            ),
            Self::NoSuchDevice(device) => write!(f, "PCI device {device} is not available for VMs"),
            Self::DeviceTaken { device, by } => write!(f, "PCI device {device} or its IOMMU group belongs to VM {by}"),
        }
    }
}

/// Thousandths of a CPU thread, printed as a decimal number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MilliCpus(pub u64);

impl fmt::Display for MilliCpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, rest) = (self.0 / 1000, self.0 % 1000);
        if rest == 0 {
            return whole.fmt(f);
        }
        let digits = format!("{rest:03}");
        write!(f, "{whole}.{}", digits.trim_end_matches('0'))
    }
}

/// Sum of the bookings on one host.
///
/// The maps are flat, because each placement that is tried or made copies and walks them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostBookings {
    thread_owners: LiteMap<ThreadId, VmUid>,
    booked_pages: LiteMap<(NodeId, PageSize), u64>,
    ordinary_memory: Bytes,
    shared_cpu: u64,
    device_owners: LiteMap<PciAddress, VmUid>,
    vms: LiteMap<VmUid, ()>,
}

impl HostBookings {
    /// VMs with bookings, in ascending order.
    pub fn vms(&self) -> impl Iterator<Item = VmUid> + '_ {
        self.vms.keys().copied()
    }

    /// Number of VMs with bookings.
    pub fn vm_count(&self) -> usize {
        self.vms.len()
    }

    pub fn is_empty(&self) -> bool {
        self.vms.is_empty()
    }

    pub fn thread_owner(&self, thread: ThreadId) -> Option<VmUid> {
        self.thread_owners.get(&thread).copied()
    }

    /// Booked threads, in ascending order.
    pub fn booked_threads(&self) -> impl Iterator<Item = ThreadId> + '_ {
        self.thread_owners.keys().copied()
    }

    pub fn booked_thread_count(&self) -> usize {
        self.thread_owners.len()
    }

    pub fn booked_pages(&self, node: NodeId, page: PageSize) -> u64 {
        self.booked_pages.get(&(node, page)).copied().unwrap_or(0)
    }

    /// Booked ordinary memory: guest memory on ordinary pages, and the overhead of QEMU.
    pub fn ordinary_memory(&self) -> Bytes {
        self.ordinary_memory
    }

    /// Thousandths of a thread that shared-CPU VMs have booked.
    pub fn shared_cpu(&self) -> u64 {
        self.shared_cpu
    }

    pub fn device_owner(&self, device: PciAddress) -> Option<VmUid> {
        self.device_owners.get(&device).copied()
    }

    pub fn booked_device_count(&self) -> usize {
        self.device_owners.len()
    }

    /// Books resources for a VM. Check with [`HostBookings::shortage`] before whether they fit.
    pub fn book(&mut self, vm: VmUid, resources: &Resources) {
        self.vms.insert(vm, ());
        self.thread_owners.extend(resources.exclusive_threads().map(|thread| (thread, vm)));
        for part in &resources.memory {
            let sum = self.booked_pages.entry((part.node, part.page)).or_default();
            *sum = sum.saturating_add(part.count);
        }
        self.ordinary_memory = self.ordinary_memory.saturating_add(ordinary_memory_of(resources));
        self.shared_cpu = self.shared_cpu.saturating_add(resources.shared_cpu);
        self.device_owners.extend(resources.devices.iter().map(|device| (*device, vm)));
    }

    pub fn release(&mut self, vm: VmUid, resources: &Resources) {
        self.vms.remove(&vm);
        for thread in resources.exclusive_threads() {
            if self.thread_owners.get(&thread) == Some(&vm) {
                self.thread_owners.remove(&thread);
            }
        }
        for part in &resources.memory {
            if let Some(count) = self.booked_pages.get_mut(&(part.node, part.page)) {
                *count = count.saturating_sub(part.count);
                if *count == 0 {
                    self.booked_pages.remove(&(part.node, part.page));
                }
            }
        }
        self.ordinary_memory = self.ordinary_memory.saturating_sub(ordinary_memory_of(resources));
        self.shared_cpu = self.shared_cpu.saturating_sub(resources.shared_cpu);
        for device in &resources.devices {
            if self.device_owners.get(device) == Some(&vm) {
                self.device_owners.remove(device);
            }
        }
    }

    /// First reason why `requested` does not fit on the host; none if it fits.
    pub fn shortage(&self, inventory: &Inventory, requested: &Resources) -> Option<Shortage> {
        let mut unique = BTreeSet::new();
        for thread in requested.exclusive_threads() {
            let usable = inventory.topology.thread(thread).is_some() && !inventory.reserve.contains(thread);
            if !usable || !unique.insert(thread) {
                return Some(Shortage::NoSuchThread(thread));
            }
            if let Some(by) = self.thread_owner(thread) {
                return Some(Shortage::ThreadTaken { thread, by });
            }
        }
        let capacity = shared_cpu_capacity(inventory, self.thread_owners.len() + unique.len());
        let booked = self.shared_cpu.saturating_add(requested.shared_cpu);
        if booked > capacity && !(unique.is_empty() && requested.shared_cpu == 0) {
            return Some(Shortage::Shared { wanted: booked, capacity });
        }
        self.memory_shortage(inventory, requested).or_else(|| self.device_shortage(inventory, requested))
    }

    fn memory_shortage(&self, inventory: &Inventory, requested: &Resources) -> Option<Shortage> {
        let mut sums: BTreeMap<(NodeId, PageSize), u64> = BTreeMap::new();
        for part in &requested.memory {
            let sum = sums.entry((part.node, part.page)).or_default();
            *sum = sum.saturating_add(part.count);
        }
        for ((node, page), count) in sums {
            let free = self.free_pages(inventory, node, page);
            if count > free {
                return Some(Shortage::Pages { node, page, wanted: count, free });
            }
        }
        let (free, ordinary) = (self.free_ordinary_memory(inventory), ordinary_memory_of(requested));
        (ordinary > free).then_some(Shortage::Ordinary { wanted: ordinary, free })
    }

    fn device_shortage(&self, inventory: &Inventory, requested: &Resources) -> Option<Shortage> {
        let mut unique = BTreeSet::new();
        requested.devices.iter().find_map(|address| {
            let device = inventory.device(*address).filter(|device| device.iommu_group.is_some());
            let Some(device) = device.filter(|_| unique.insert(*address)) else {
                return Some(Shortage::NoSuchDevice(*address));
            };
            self.device_group_owner(inventory, device).map(|by| Shortage::DeviceTaken { device: *address, by })
        })
    }

    /// The VM that has this device, another one in its IOMMU group, its physical function or one of its virtual
    /// functions.
    pub fn device_group_owner(&self, inventory: &Inventory, device: &PciDevice) -> Option<VmUid> {
        if self.device_owners.is_empty() {
            return None;
        }
        self.device_owner(device.address).or_else(|| {
            let mut same_group = inventory.devices.iter().filter(|other| device.shares_isolation_with(other));
            same_group.find_map(|other| self.device_owner(other.address))
        })
    }

    /// Number of free pages of this size on this node.
    pub fn free_pages(&self, inventory: &Inventory, node: NodeId, page: PageSize) -> u64 {
        total_pages(inventory, node, page).saturating_sub(self.booked_pages(node, page))
    }

    pub fn free_ordinary_memory(&self, inventory: &Inventory) -> Bytes {
        total_ordinary_memory(inventory).saturating_sub(self.ordinary_memory)
    }

    /// Thousandths of a thread that shared-CPU VMs can still book.
    pub fn free_shared_cpu(&self, inventory: &Inventory) -> u64 {
        shared_cpu_capacity(inventory, self.thread_owners.len()).saturating_sub(self.shared_cpu)
    }

    /// Why the host cannot provide what is booked on it, if it reports less than before (invariant: Only real capacity
    /// is booked).
    ///
    /// Bookings are never dropped. The host gets no new VMs until they fit again.
    pub fn overbooked_reason(&self, inventory: &Inventory) -> Option<String> {
        let missing = self
            .thread_owners
            .iter()
            .find(|(thread, _)| inventory.topology.thread(**thread).is_none() || inventory.reserve.contains(**thread));
        if let Some((thread, vm)) = missing {
            return Some(format!("CPU thread {thread} of VM {vm} is no longer usable"));
        }
        for ((node, page), booked) in &self.booked_pages {
            let total = total_pages(inventory, *node, *page);
            if *booked > total {
                return Some(format!("{booked} pages of {page} are booked on NUMA node {node}, it has {total}"));
            }
        }
        let total = total_ordinary_memory(inventory);
        if self.ordinary_memory > total {
            return Some(format!(
                "{} of memory without hugepages are booked, but the host has only {total}",
                self.ordinary_memory
            ));
        }
        let capacity = shared_cpu_capacity(inventory, self.thread_owners.len());
        if self.shared_cpu > capacity {
            let (booked, left) = (MilliCpus(self.shared_cpu), MilliCpus(capacity));
            return Some(format!("{booked} shared CPU threads are booked, the host has {left}"));
        }
        let gone = self.device_owners.iter().find(|(address, _)| inventory.device(**address).is_none());
        gone.map(|(address, vm)| format!("PCI device {address} of VM {vm} no longer exists"))
    }
}

/// Ordinary memory that a VM books.
fn ordinary_memory_of(resources: &Resources) -> Bytes {
    resources.ordinary_memory().saturating_add(resources.overhead)
}

/// Capacity of the threads for shared-CPU VMs, in thousandths of a thread.
fn shared_cpu_capacity(inventory: &Inventory, exclusive: usize) -> u64 {
    (inventory.vm_thread_count().saturating_sub(exclusive) as u64).saturating_mul(1000)
}

/// Number of pages of this size on a node for VMs. Ordinary pages are computed from the ordinary memory.
fn total_pages(inventory: &Inventory, node: NodeId, page: PageSize) -> u64 {
    if page == PageSize::Small {
        let parts = inventory.memory.iter().filter(|part| part.node == node);
        let bytes = parts.fold(Bytes(0), |sum, part| sum.saturating_add(part.ordinary));
        return bytes.0 / page.bytes().0;
    }
    inventory
        .hugepages
        .iter()
        .filter(|pool| pool.node == node && pool.page == page)
        .fold(0, |sum, pool| sum.saturating_add(pool.total))
}

fn total_ordinary_memory(inventory: &Inventory) -> Bytes {
    inventory.memory.iter().fold(Bytes(0), |sum, node| sum.saturating_add(node.ordinary))
}
