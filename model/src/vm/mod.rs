//! Virtual machines: what was requested ([`VmSpec`]), chosen ([`Assignment`]) and observed ([`Observed`]), and what
//! users read ([`VmStatus`]).

mod assignment;
pub mod budget;
mod cpu_features;
mod device;
mod guest;
mod hardware;
mod hold;
mod identity;
mod lifecycle;
mod machine;
mod nic;
mod observed;
pub(crate) mod overhead;
mod spec;
mod status;
mod tuning;

use serde::{Deserialize, Serialize};

pub use assignment::{Assignment, NodePages, Resources};
pub use cpu_features::CpuFeatures;
pub use device::{DetachingDevice, DeviceKey};
pub use guest::{Firmware, Guest, GuestOverrides, GuestSupport, GuestSystem, SeedFormat};
pub use hardware::{BootDevice, ClockOffset, Hardware, NicModel, TabletBus, VideoModel, WatchdogAction};
pub use hold::{Hold, StartOrder};
pub use identity::{Identity, derived_uuid, parse_uuid, uuid_of};
pub use lifecycle::{NotStartedReason, Power, RunEnd, RunHistory, should_start};
pub use machine::{CpuModel, Machine, MachineSupport};
pub use nic::{AddressSource, DnsPolicy, GuestAddress, GuestDns, Nic, NicSpec, SeenAddress};
pub use observed::{Accelerator, DomainState, Observed, StopReason};
pub use overhead::TableCache;
pub use spec::{DeviceDemand, RunStrategy, VmSpec};
pub use status::{VmPhase, VmStatus};
pub use tuning::{CpuShape, NumaPolicy, Performance, Qos, SmtPolicy, Tuning};

use crate::{Meta, Name, Revision, Timestamp, VolumeUid};

/// Why no host could take a VM at the planner's last attempt.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unplaced {
    /// Entry time of the first attempt that failed.
    pub since: Timestamp,
    /// Number of hosts that were checked.
    pub hosts: u32,
    /// Names of hosts and why they cannot take the VM, sorted by name; at most [`Unplaced::MAX_LISTED_REFUSALS`].
    pub refusals: Vec<(Name, String)>,
}

impl Unplaced {
    /// Maximum number of reasons: enough to read, and few enough that 50,000 waiting VMs stay small.
    pub const MAX_LISTED_REFUSALS: usize = 16;
}

/// A virtual machine in the replicated state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vm {
    /// `meta.uid` is also the serial number of its disk and the name of its domain.
    pub meta: Meta,
    pub spec: VmSpec,
    /// Number of additional runs that were requested, by restarts or by starts of a VM that would stay down.
    pub restart_count: u64,
    /// Last requests about its runs.
    pub power: Power,
    /// What was chosen for each of `spec.nics`, in the same order.
    pub nics: Vec<Nic>,
    /// Number of changes that the host must confirm: to the attached devices, and to the run strategy of a VM that may be
    /// starting.
    pub plug_count: u64,
    /// Detached devices that the domain may still have, in ascending order. No other VM gets them until the host
    /// reports them gone.
    pub detaching: Vec<DetachingDevice>,
    /// None until the VM is placed.
    pub assignment: Option<Assignment>,
    /// Why it could not be placed, while it waits.
    pub unplaced: Option<Unplaced>,
    /// Last report of its host.
    pub observed: Option<Observed>,
    /// If its guest may have started without protection: the revision from which on orders for keepers list it. Otherwise 0.
    pub protected_since: Revision,
    /// How its run ended, if it stays down after it has left that host. Until it is started or stopped; from cluster version 4.
    pub evicted_run: Option<StopReason>,
    /// Why the cluster keeps it down, whatever its owner has requested.
    pub hold: Option<Hold>,
}

impl Vm {
    /// Whether it runs on a QEMU that its present host has replaced.
    pub fn has_old_qemu(&self) -> bool {
        let epoch = self.assignment.as_ref().map(|assignment| assignment.epoch);
        self.observed.as_ref().is_some_and(|observed| observed.has_old_qemu && Some(observed.epoch) == epoch)
    }

    /// A new VM, without placement.
    pub fn new(meta: Meta, spec: VmSpec) -> Self {
        Self {
            meta,
            spec,
            restart_count: 0,
            power: Power::default(),
            nics: Vec::new(),
            plug_count: 0,
            detaching: Vec::new(),
            assignment: None,
            unplaced: None,
            observed: None,
            protected_since: Revision::default(),
            evicted_run: None,
            hold: None,
        }
    }

    /// Run strategy that applies now.
    pub const fn effective_run_strategy(&self) -> RunStrategy {
        self.power.effective_run_strategy(self.spec.run)
    }

    /// How the present run ends if the VM is evicted now. None if there is none, or if another one follows.
    pub fn end_by_eviction(&self) -> Option<StopReason> {
        let observed = self.observed.as_ref();
        let is_last = match self.spec.run {
            RunStrategy::Once => true,
            RunStrategy::Manual => observed.is_some_and(|observed| observed.restart_count >= self.restart_count),
            RunStrategy::Always | RunStrategy::RerunOnFailure | RunStrategy::Halted => false,
        };
        match observed.map(|observed| observed.state) {
            _ if self.power.off => self.evicted_run,
            _ if !is_last => None,
            Some(DomainState::Stopped(StopReason::NeverStarted)) if self.spec.run == RunStrategy::Manual => None,
            Some(DomainState::Stopped(StopReason::Asked)) => None,
            Some(DomainState::Stopped(StopReason::GuestShutdown)) => Some(StopReason::GuestShutdown),
            _ => Some(StopReason::Unknown),
        }
    }

    /// Ends the placement without a report of its host. The run strategy decides whether the VM runs again on another
    /// host. That host does not know earlier runs, so a VM that must stay down is marked as stopped.
    pub fn evict(&mut self) {
        let observed = self.observed.as_ref();
        let is_done = observed.is_some_and(|observed| observed.restart_count >= self.restart_count);
        let rests = match self.spec.run {
            RunStrategy::Always | RunStrategy::Halted => false,
            RunStrategy::RerunOnFailure => {
                is_done
                    && observed
                        .is_some_and(|observed| observed.state == DomainState::Stopped(StopReason::GuestShutdown))
            }
            RunStrategy::Manual => is_done,
            RunStrategy::Once => self.assignment.is_some(),
        };
        self.power.off |= rests;
        self.hold.take_if(|hold| !matches!(hold, Hold::Shutdown { .. }));
        self.assignment = None;
        self.observed = None;
    }

    /// Volumes that belong to this VM: attached ones, and detached ones that it may still have.
    pub fn all_volumes(&self) -> impl Iterator<Item = VolumeUid> + '_ {
        let detaching = self.detaching.iter().filter_map(|device| device.key().volume());
        self.spec.disks.iter().map(|disk| disk.volume).chain(detaching)
    }

    /// Detached NICs that the VM may still have.
    pub fn detaching_nics(&self) -> impl Iterator<Item = Nic> + '_ {
        self.detaching.iter().filter_map(|device| match device {
            DetachingDevice::Disk(_) => None,
            DetachingDevice::Nic(nic) => Some(*nic),
        })
    }

    /// NICs whose addresses belong to this VM: attached ones, and detached ones that it may still have.
    pub fn all_nics(&self) -> impl Iterator<Item = Nic> + '_ {
        self.nics.iter().copied().chain(self.detaching_nics())
    }

    /// The prefixes that are routed to one of its NICs. One that is being detached has none.
    pub fn prefixes_of(&self, nic: Nic) -> &[ipnet::IpNet] {
        self.nics.iter().zip(&self.spec.nics).find(|(own, _)| **own == nic).map_or(&[], |(_, spec)| &spec.prefixes)
    }

    pub const fn uid(&self) -> crate::VmUid {
        crate::VmUid(self.meta.uid)
    }
}

// With the counters of its `Arc`, a VM fits the allocator's blocks of 1,792 bytes. The next size has 256 more, for each VM and each
// of its kept versions: box a rare field instead.
const _: () = assert!(size_of::<Vm>() <= 1776);
