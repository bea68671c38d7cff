//! The interface through which the daemon executes steps and scans domains.
//!
//! Calls block; the daemon makes them on a bounded thread pool. A backend makes no decisions.

use std::collections::BTreeMap;

use berth_model::host::ThreadSet;
use berth_model::image::Sha256Digest;
use berth_model::network::MacAddress;
use berth_model::vm::{Accelerator, DomainState, Machine};
use berth_model::{Bytes, Timestamp, Uid, VmUid};

use crate::device::{Device, ObservedDevice};
use crate::expected_nics::NicChanges;
use crate::shared_cpus::CpuAffinity;
use crate::step::{DomainMetadata, Step};

/// A domain with Berth's metadata. The agent never sees other domains (invariant: Foreign domains are untouched).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObservedDomain {
    pub metadata: DomainMetadata,
    /// Never `Starting`: a domain runs, is paused, is shutting down, or is stopped.
    pub state: DomainState,
    /// According to the domain's definition.
    pub accelerator: Accelerator,
    /// When the domain entered this state, if the backend knows.
    pub state_since: Option<Timestamp>,
    /// Number of virtual CPUs; meaningless if the domain does not run.
    pub cpus: u32,
    /// Current memory; meaningless if the domain does not run.
    pub memory: Bytes,
    /// Allowed threads according to the domain's definition; none if that names none.
    pub affinity: Option<CpuAffinity>,
    /// Threads of the virtual CPUs of a pinned VM, according to the domain's definition.
    pub pinned_threads: ThreadSet,
    /// Devices that can be detached, in ascending order; meaningless if the domain does not run.
    pub devices: Vec<ObservedDevice>,
    /// For each NIC, the position that the name of its tap has; meaningless if the domain does not run.
    pub tap_indexes: BTreeMap<MacAddress, u32>,
    /// The image in each CD drive; meaningless if the domain does not run.
    pub cds: Vec<Option<Sha256Digest>>,
    pub live_settings: crate::device::LiveSettings,
    /// Whether it was checked since the start how far the domain runs as defined. The definition keeps this until the next
    /// start replaces it, so in a stopped domain it proves a run.
    pub is_verified: bool,
    /// Whether a migration has paused the domain: it has not arrived yet, or it has left.
    pub is_held_by_migration: bool,
    /// The outgoing migration that has begun to send the guest, until that is cancelled. The hypervisor keeps it, so it
    /// outlasts the ledger. Daemons up to release 0.3 have noted none.
    pub departure: Option<Uid>,
    /// The last outgoing migrations after which this QEMU process has kept the guest. The hypervisor keeps them too.
    pub cancelled_migrations: Vec<Uid>,
    /// What the definition lacks because this host's libvirt or QEMU does not support it, and how the running domain
    /// differs from its definition; one sentence each.
    pub degraded: Vec<String>,
    /// With its exact machine type; none if the backend cannot migrate. Meaningless if the domain does not run.
    pub machine: Option<Machine>,
    /// Whether the program of its QEMU was replaced since its start.
    pub has_old_qemu: bool,
    pub qemu: QemuState,
}

impl ObservedDomain {
    /// Whether only a migration may continue the guest, because it may run on another host. One that was paused already when
    /// it was sent is not held by the migration.
    pub(crate) fn awaits_migration(&self) -> bool {
        self.is_held_by_migration || self.state == DomainState::Paused && self.departure.is_some()
    }

    /// Whether the domain has this NIC on the tap of another position, which the host no longer connects. A restored cluster
    /// may number the NICs of a running guest anew.
    pub(crate) fn has_on_other_tap(&self, device: &Device) -> bool {
        let Device::Nic(_, nic, _) = device else { return false };
        self.tap_indexes.get(&nic.address.mac).is_some_and(|index| *index != nic.index)
    }

    pub(crate) fn awaits_other_migration_than(&self, migration: Uid) -> bool {
        self.awaits_migration() && self.departure.is_some_and(|noted| noted != migration)
    }
}

/// Whether the process of an active domain takes orders.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QemuState {
    Answers,
    Hangs,
    /// It was to be forced off while one of its disks hung. It never runs again, and can end when the disk answers.
    Abandoned {
        /// Whether its pools refuse its writes as soon as another host has its disks.
        is_locked_out: bool,
    },
}

/// Reason of a [`BackendError::Failed`] for a domain that does not run. Callers act on it, so it has a name.
pub const NOT_RUNNING: &str = "NotRunning";

/// Why a step or a scan failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BackendError {
    /// The backend is unreachable, so it is unknown whether the step had an effect.
    #[error("no answer from {target}: {message}")]
    Unreachable {
        /// Such as `libvirt at qemu:///system`.
        target: String,
        message: String,
    },
    /// The backend rejected the step or failed; a later try may succeed.
    #[error("{operation}: {message}")]
    Failed {
        /// One UpperCamelCase word for programs: `ImageMissing`, `StartFailed`, `NoSpace`.
        reason: &'static str,
        /// What was tried, such as `starting VM web`.
        operation: String,
        message: String,
    },
}

impl BackendError {
    /// Whether QEMU or qemu-img has found a disk locked by another process.
    pub fn is_about_lock(&self) -> bool {
        matches!(self, Self::Failed { message, .. } if message.contains("\" lock") || message.contains("Failed to lock byte"))
    }
}

/// Executes steps and scans domains.
pub trait Backend: Send + Sync + 'static {
    /// Returns every domain with Berth's metadata.
    fn scan(&self) -> Result<Vec<ObservedDomain>, BackendError>;

    fn execute(&self, step: &Step) -> Result<(), BackendError>;

    /// Changes which NICs this host should have. Does not block: [`Backend::sync_taps`] does the work.
    fn update_expected_nics(&self, changes: NicChanges);

    /// Creates a tap for each expected NIC, and removes all others that no running guest uses.
    fn sync_taps(&self) -> Result<(), BackendError>;

    /// Whether anything of this VM is left on the host: definition, seed, taps or disk.
    fn has_leftovers(&self, vm: VmUid) -> Result<bool, BackendError>;
}
