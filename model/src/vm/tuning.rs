//! How a VM gets CPUs and memory. Admission fills in all defaults and stores them by value.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Bytes, PageSize};

/// Template for the tuning of a VM.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Performance {
    /// Pinned, exclusive CPU threads, guest memory on hugepages of the same NUMA nodes, and a disk queue for each
    /// virtual CPU.
    High,
    /// CPU threads that are shared with other VMs. Everything that was requested is booked.
    Standard,
    /// Like `Standard`, but over-subscribed: less than requested is booked, by the ratios of the host.
    Density,
}

impl Performance {
    pub const ALL: [Self; 3] = [Self::High, Self::Standard, Self::Density];

    /// Whether each virtual CPU has an exclusive host thread.
    pub const fn is_pinned(self) -> bool {
        matches!(self, Self::High)
    }

    pub const fn qos(self) -> Qos {
        match self {
            Self::High | Self::Standard => Qos::Guaranteed,
            Self::Density => Qos::Burstable,
        }
    }
}

impl fmt::Display for Performance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::High => "high",
            Self::Standard => "standard",
            Self::Density => "density",
        })
    }
}

/// Quality of service: what a VM can rely on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Qos {
    /// Everything that was requested, at any time.
    Guaranteed,
    /// Everything that was requested, as long as other VMs on the host do not need theirs.
    Burstable,
}

impl fmt::Display for Qos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Guaranteed => "guaranteed",
            Self::Burstable => "burstable",
        })
    }
}

/// What may share cores with a pinned VM.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum SmtPolicy {
    /// Threads of one core may belong to different VMs. Completely free cores are used first.
    Siblings,
    /// Only whole cores. Threads that are left over stay idle.
    WholeCores,
    /// One virtual CPU per core. The other threads of the core stay idle.
    Isolate,
}

impl fmt::Display for SmtPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Siblings => "siblings",
            Self::WholeCores => "whole-cores",
            Self::Isolate => "isolate",
        })
    }
}

/// On how many NUMA nodes a pinned VM may run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum NumaPolicy {
    /// As few as possible.
    Fewest,
    /// One. The VM waits until a host has one with enough capacity.
    Single,
}

impl fmt::Display for NumaPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Fewest => "fewest",
            Self::Single => "single",
        })
    }
}

/// CPU topology in the guest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum CpuShape {
    /// One socket with many cores.
    Cores,
    /// One socket for each CPU (preference `sockets-advantage`).
    Sockets,
    /// Like `Cores`, but virtual CPUs on sibling threads are threads of one core. Pinned VMs only.
    Host,
}

impl fmt::Display for CpuShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Cores => "cores",
            Self::Sockets => "sockets",
            Self::Host => "host",
        })
    }
}

/// Settings for CPUs and memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Tuning {
    /// Page size of guest memory. Only pinned VMs use hugepages.
    pub pages: PageSize,
    /// Has an effect only for pinned VMs.
    pub smt: SmtPolicy,
    /// Has an effect only for pinned VMs.
    pub numa: NumaPolicy,
    /// Whether QEMU's own threads get a dedicated host thread. Pinned VMs only.
    pub dedicated_emulator: bool,
    /// Number of IOThreads with a dedicated host thread each. Pinned VMs only. Without any, IOThreads run on
    /// threads that no VM has for itself.
    pub dedicated_iothreads: u32,
    pub cpu_shape: CpuShape,
    /// Maximum number of virtual CPUs while the VM runs; 0: as many as at its start. Shared-CPU VMs only.
    pub max_cpus: u32,
    /// Maximum memory while the VM runs; 0: as much as at its start. Shared-CPU VMs only.
    pub max_memory: Bytes,
}

impl Tuning {
    /// Maximum number of dedicated IOThreads.
    pub const MAX_IOTHREADS: u32 = 16;

    /// Default settings of a template, as in every cluster version. Admission gives new pinned VMs [`CpuShape::Host`].
    pub const fn of(performance: Performance) -> Self {
        let pages = match performance {
            Performance::High => PageSize::Huge2M,
            Performance::Standard | Performance::Density => PageSize::Small,
        };
        Self {
            pages,
            smt: SmtPolicy::Siblings,
            numa: NumaPolicy::Fewest,
            dedicated_emulator: false,
            dedicated_iothreads: 0,
            cpu_shape: CpuShape::Cores,
            max_cpus: 0,
            max_memory: Bytes(0),
        }
    }

    /// Number of dedicated host threads for QEMU's own threads and IOThreads.
    pub const fn dedicated_thread_count(&self) -> u32 {
        self.dedicated_emulator as u32 + self.dedicated_iothreads
    }
}
