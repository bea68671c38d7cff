//! State of a VM as its host found it. It is reported only when it changes.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{DeviceKey, Machine, RunEnd, SeenAddress};
use crate::{Epoch, Timestamp};

/// How guest code is executed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Accelerator {
    Kvm,
    /// Emulation by QEMU: correct, but slow.
    Tcg,
}

impl fmt::Display for Accelerator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Kvm => "KVM",
            Self::Tcg => "TCG",
        })
    }
}

/// Why a domain is not running.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum StopReason {
    /// It was never started on this host.
    NeverStarted,
    /// The guest shut itself down.
    GuestShutdown,
    /// It was stopped as requested.
    Asked,
    /// QEMU exited or was killed.
    Crashed,
    StartFailed,
    /// The host does not know, for example after a reboot.
    Unknown,
    /// The guest's kernel panicked.
    Panicked,
}

/// State of a VM's domain on its host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum DomainState {
    /// Being prepared or started.
    Starting,
    Running,
    /// The CPUs are paused.
    Paused,
    /// The guest was asked to shut down.
    Stopping,
    /// No guest code runs; disk and definition are kept.
    Stopped(StopReason),
    /// The guest's kernel panicked. No guest code runs, but the QEMU process still exists.
    Panicked,
}

impl DomainState {
    /// Whether the domain has a QEMU process, which uses all of its resources.
    pub const fn is_active(self) -> bool {
        match self {
            Self::Starting | Self::Running | Self::Paused | Self::Stopping | Self::Panicked => true,
            Self::Stopped(_) => false,
        }
    }
}

/// Last report of a host about a VM.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Observed {
    /// Epoch that the host has accepted for this VM.
    pub epoch: Epoch,
    pub state: DomainState,
    /// None while the VM does not run.
    pub accelerator: Option<Accelerator>,
    /// Number of the last requested run that was started.
    pub restart_count: u64,
    /// Number of the last requested reset that was executed.
    pub reset_count: u64,
    /// Last of the changes counted by `Vm::plug_count` that the host had received when it determined `state` and
    /// `plugged`.
    pub plug_count: u64,
    /// Volumes and NICs of the domain, in ascending order. Empty while it does not run.
    pub plugged: Vec<DeviceKey>,
    /// Number of starts in a row that failed or ended in a crash.
    pub failures: u32,
    /// End of the last run, if there was one. Kept during the next run.
    pub last_end: Option<RunEnd>,
    /// Reason in UpperCamelCase, and a sentence, if the VM has a problem.
    pub trouble: Option<(String, String)>,
    /// What the VM does not get, because libvirt or QEMU on the host lacks it, as sentences.
    pub degraded: Vec<String>,
    /// Addresses that the guest uses, in ascending order.
    pub addresses: Vec<SeenAddress>,
    /// When the domain entered this state, by the host's clock.
    pub since: Timestamp,
    /// The hardware of the running domain, with its exact machine type. None while it does not run, and from a host
    /// that cannot migrate.
    pub machine: Option<Machine>,
    /// Whether the program of its QEMU was replaced since its start.
    pub has_old_qemu: bool,
}

impl Observed {
    /// Reason of the trouble of a QEMU that does not answer.
    pub const HUNG_REASON: &str = "NotResponding";
    /// Reason of the trouble of a QEMU that cannot end yet, but never runs again, and whose pool refuses its writes as soon
    /// as another host has its disks.
    pub const LOCKED_OUT_REASON: &str = "LockedOut";
    /// Reason of the trouble of a paused guest that was sent to another host, and may run there.
    pub const UNDECIDED_REASON: &str = "MigrationUndecided";

    pub fn has_trouble(&self, reason: &str) -> bool {
        self.trouble.as_ref().is_some_and(|(found, _)| found == reason)
    }

    /// The reason in `trouble` while a job has the VM's disks.
    pub const JOB_REASON: &str = "StorageJob";

    pub fn waits_for_job(&self) -> bool {
        self.trouble.as_ref().is_some_and(|(reason, _)| reason == Self::JOB_REASON)
    }
}
