//! Hosts: the machines that run VMs.

mod device_class;
mod inventory;
mod other_machine;
mod pci;
mod threads;
mod topology;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use device_class::{DeviceClass, DeviceClassError};
pub use inventory::{AcceleratorReport, HugepagePool, Inventory, NodeMemory, StoragePool};
pub use other_machine::OtherMachine;
pub use pci::{DeviceKind, PciAddress, PciAddressError, PciDevice};
pub use threads::{ThreadSet, ThreadSetError};
pub use topology::{CoreId, NodeId, Thread, ThreadId, Topology};

use crate::failover::HostFailover;
use crate::image::{ImageOnHost, Sha256Digest};
use crate::placement::{Taint, TopologyKey};
use crate::vm::Resources;
use crate::{BootId, Condition, ConditionStatus, HostUid, Meta, Name, Stamp, Timestamp, Uid, VmUid, VolumeUid};

/// Whether the heartbeats of a host arrive. The leader counts them; only changes are replicated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Liveness {
    /// It has a session with the leader.
    Alive,
    /// Its heartbeats have been missing for a short time.
    Suspect,
    /// Its heartbeats have been missing for long. Its VMs may still run: nothing is assumed about them.
    Lost,
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Alive => "Alive",
            Self::Suspect => "Suspect",
            Self::Lost => "Lost",
        })
    }
}

/// A percentage of at least 100.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OvercommitPercent(pub u32);

impl OvercommitPercent {
    /// Highest sensible over-subscription: 20 to 1.
    pub const MAX: u32 = 2000;

    /// The percentage, at least 100 whatever was stored, because ratios are used as divisors.
    pub const fn get(self) -> u64 {
        if self.0 < 100 { 100 } else { self.0 as u64 }
    }

    /// None outside 100 to [`OvercommitPercent::MAX`].
    pub const fn try_new(percent: u32) -> Option<Self> {
        if percent >= 100 && percent <= Self::MAX { Some(Self(percent)) } else { None }
    }
}

/// Over-subscription ratios of a host. They count for VMs with the template `density`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Overcommit {
    /// Virtual CPUs in percent of CPU threads.
    pub cpu_percent: OvercommitPercent,
    /// Guest memory in percent of memory.
    pub memory_percent: OvercommitPercent,
}

impl Overcommit {
    /// No over-subscription: what is requested is booked.
    pub const NONE: Self = Self { cpu_percent: OvercommitPercent(100), memory_percent: OvercommitPercent(100) };
    pub const MAX: Self = Self {
        cpu_percent: OvercommitPercent(OvercommitPercent::MAX),
        memory_percent: OvercommitPercent(OvercommitPercent::MAX),
    };
}

impl Default for Overcommit {
    /// Four virtual CPUs per thread, and a quarter more memory than exists, which page sharing and ballooning provide.
    fn default() -> Self {
        Self { cpu_percent: OvercommitPercent(400), memory_percent: OvercommitPercent(125) }
    }
}

/// Settings of a host. Its labels are in its metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostSpec {
    /// The host gets no new VMs.
    pub cordoned: bool,
    /// It stays cordoned until the last of them has let go. Empty for a cordon from below cluster version 4.
    pub cordoned_by: BTreeSet<CordonOwner>,
    pub zone: Option<Name>,
    pub rack: Option<Name>,
    pub groups: BTreeSet<Name>,
    pub taints: BTreeSet<Taint>,
    pub overcommit: Overcommit,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum CordonOwner {
    Operator,
    Rollout,
    /// The host itself, until it is back.
    Shutdown,
}

impl CordonOwner {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Operator => "Operator",
            Self::Rollout => "Rollout",
            Self::Shutdown => "Shutdown",
        }
    }
}

impl HostSpec {
    /// Maximum number of taints, and of groups.
    pub const MAX: usize = 16;
}

/// A placement that ended because its host was fenced or confirmed dead. It stays until the host reports the
/// domain gone. Until then, its resources there stay reserved.
///
/// A deleted volume leaves an eviction too. It stands for the file on the host, and has the UID of the volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Eviction {
    pub vm: VmUid,
    /// Stamp of the placement that ended.
    pub stamp: Stamp,
    /// Resources of the placement.
    pub resources: Resources,
    /// Volumes that the VM may still write to.
    pub volumes: Vec<VolumeUid>,
    /// Whether the disk there is deleted too: only if the VM was being deleted. Otherwise its data may still be needed.
    pub with_disk: bool,
    /// Whether the host has confirmed that the guest writes no more, so that no other host waits for its removal.
    pub has_ended: bool,
}

impl Eviction {
    /// Eviction for the file of a volume that was deleted.
    pub fn for_volume(volume: VolumeUid, stamp: Stamp) -> Self {
        let (vm, resources) = (VmUid(volume.0), Resources::default());
        Self { vm, stamp, resources, volumes: vec![volume], with_disk: true, has_ended: false }
    }

    /// Whether it stands for the file of a volume, and not for a placement.
    pub fn is_for_volume(&self) -> bool {
        self.volumes.iter().any(|volume| volume.0 == self.vm.0)
    }
}

/// A domain with Berth's metadata that the cluster does not know, or does not place on this host.
///
/// It keeps running until an operator adopts or removes it (invariant: Orphans keep their resources).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Orphan {
    /// From the metadata of the domain.
    pub vm: VmUid,
    /// Project and name, from the metadata of the domain.
    pub name: String,
    pub running: bool,
    /// What is attached to its guest, in ascending order. Its placement lacks volumes that the guest has not released.
    #[serde(default)]
    pub volumes: Vec<VolumeUid>,
    /// The file of its boot disk, if that is not named after the VM. It may be that of a volume which the VM has taken over.
    #[serde(default)]
    pub boot_file: Option<Uid>,
}

impl Orphan {
    /// One whose disks are not known.
    pub const fn new(vm: VmUid, name: String, running: bool) -> Self {
        Self { vm, name, running, volumes: Vec::new(), boot_file: None }
    }
}

/// A host in the replicated state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Host {
    /// Hosts belong to no project: `meta.project` is the default one.
    pub meta: Meta,
    pub spec: HostSpec,
    /// `address:port` of its daemon.
    pub address: String,
    /// Boot from which it last reported.
    pub boot: BootId,
    pub liveness: Liveness,
    /// Entry time of the last change of `liveness`.
    pub liveness_since: Timestamp,
    /// As the host last reported it.
    pub inventory: Inventory,
    /// As the host last reported it.
    pub conditions: Vec<Condition>,
    /// Image files on the host.
    pub images: BTreeMap<Sha256Digest, ImageOnHost>,
    pub orphans: Vec<Orphan>,
    /// In ascending order of VM.
    pub evictions: Vec<Eviction>,
    /// Set by a restore from a backup, until the host reports its VMs or an operator confirms that it is dead: the
    /// entry time at which the restored state ended. VMs from before that time may run on the host without being known.
    pub awaiting_report_since: Option<Timestamp>,
    pub failover: HostFailover,
}

impl Host {
    pub fn has_running_orphan(&self, vm: VmUid) -> bool {
        self.orphans.iter().any(|orphan| orphan.vm == vm && orphan.running)
    }

    /// Kind of the condition that is false while the host cannot scan libvirt.
    pub const SCAN_CONDITION: &str = "DomainsSeen";
    /// Kind of the condition that is false while the renewal of the host's certificate is due, and fails.
    pub const RENEWAL_CONDITION: &str = "CertificateRenewed";
    /// True while a machine that is about to shut down waits for its VMs to migrate.
    pub const LEAVING_CONDITION: &'static str = "AboutToShutDown";
    /// True while it shuts down the VMs that are left.
    pub const SHUTDOWN_CONDITION: &'static str = "ShuttingDown";
    /// Kind of the condition that is false while other work than their VMs may run on dedicated threads.
    pub const ISOLATION_CONDITION: &str = "ThreadsIsolated";
    /// Kind of the condition that is false while the host cannot give its guests all the memory that they may need.
    pub const MEMORY_CONDITION: &str = "MemoryAvailable";
    /// The reason of that condition if VMs must leave the host.
    pub const SHORT_OF_MEMORY: &str = "Short";

    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.kind == kind)
    }

    /// The condition of this kind, if the host has reported it as false.
    pub fn failed_condition(&self, kind: &str) -> Option<&Condition> {
        self.condition(kind).filter(|condition| condition.status == ConditionStatus::False)
    }

    /// Why the host cannot see its VMs. What it has reported about them may then be outdated.
    pub fn scan_failure(&self) -> Option<&str> {
        self.failed_condition(Self::SCAN_CONDITION).map(|condition| condition.message.as_str())
    }

    pub const fn uid(&self) -> HostUid {
        HostUid(self.meta.uid)
    }

    /// Topology domain of the host for this key, such as the name of its zone; none if it has none.
    pub fn topology_domain(&self, domain: &TopologyKey) -> Option<&str> {
        match domain {
            TopologyKey::Host => Some(self.meta.name.as_str()),
            TopologyKey::Rack => self.spec.rack.as_ref().map(Name::as_str),
            TopologyKey::Zone => self.spec.zone.as_ref().map(Name::as_str),
            TopologyKey::Label(key) => self.meta.labels.get(key).map(String::as_str),
        }
    }
}
