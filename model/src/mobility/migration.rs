//! A migration: the move of one running VM to another host, from the request to its end.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::MigrationSettings;
use crate::storage::DiskFile;
use crate::vm::Resources;
use crate::{Bytes, Epoch, HostUid, Meta, Millis, Name, Timestamp, VmUid, VolumeUid};

/// How far a migration has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum MigrationState {
    /// It waits for its turn or for a target. Nothing is booked, and no host knows of it.
    Queued,
    /// The target's threads, pages and space are booked.
    Booked,
    /// The target has images, empty disks and taps, and waits for the source.
    Prepared,
    /// The source sends memory and local disks.
    Copying,
    /// The target has everything, and the VM is assigned to it. The guest is paused until the target continues it.
    Switched,
    /// The guest has left the source for good.
    Done,
    /// The VM stays on the source, which has not confirmed that yet.
    Aborting,
    /// The VM stayed on the source.
    Aborted,
}

impl MigrationState {
    pub const ALL: [Self; 8] = [
        Self::Queued,
        Self::Booked,
        Self::Prepared,
        Self::Copying,
        Self::Switched,
        Self::Done,
        Self::Aborting,
        Self::Aborted,
    ];

    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Done | Self::Aborted)
    }

    /// Whether the VM is booked on two hosts. Only such migrations count against the limits.
    pub const fn is_under_way(self) -> bool {
        matches!(self, Self::Booked | Self::Prepared | Self::Copying | Self::Switched)
    }

    /// Name in the API, in output and in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queued => "Queued",
            Self::Booked => "Booked",
            Self::Prepared => "Prepared",
            Self::Copying => "Copying",
            Self::Switched => "Switched",
            Self::Done => "Done",
            Self::Aborting => "Aborting",
            Self::Aborted => "Aborted",
        }
    }
}

impl fmt::Display for MigrationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Who wanted the migration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationCause {
    /// A user, for this VM.
    Request,
    /// A drain of its host, or an eviction through the Kubernetes API.
    Drain,
    Rebalance,
    /// The VM runs on a QEMU that its host has replaced.
    Renewal,
    /// Its host is short of memory.
    Memory,
}

impl MigrationCause {
    /// Priority in the queue unless the request names one. Guests that may be killed come first, then a host that
    /// waits for service.
    pub const fn default_priority(self) -> i32 {
        match self {
            Self::Memory => 150,
            Self::Drain => 100,
            Self::Request => 50,
            Self::Rebalance | Self::Renewal => 0,
        }
    }
}

/// Whether the guest runs while it is copied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum MigrationMethod {
    /// It runs until the rest can be copied within its limit of downtime.
    #[default]
    Live,
    /// It is paused while its memory is copied, which always ends.
    Paused,
}

/// The second booking of a migrating VM.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MigrationTarget {
    pub host: HostUid,
    /// Revision of the booking. It becomes the epoch of the VM at the switch.
    pub epoch: Epoch,
    pub resources: Resources,
}

/// A local disk that is copied to a new file on the target (invariant: Jobs write only new files).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MovedDisk {
    /// The boot disk has the UID of the VM.
    pub volume: VolumeUid,
    pub source: DiskFile,
    pub target: DiskFile,
}

/// What the hosts have measured so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MigrationFigures {
    /// Since the source began to send.
    pub elapsed: Millis,
    pub memory_total: Bytes,
    /// Pages that the guest changed are sent again, so this can exceed the total.
    pub memory_sent: Bytes,
    pub memory_remaining: Bytes,
    pub disk_total: Bytes,
    pub disk_remaining: Bytes,
    /// Bytes per second that the source sends.
    pub transfer_rate: Bytes,
    /// Bytes of memory per second that the guest changes.
    pub dirty_rate: Bytes,
    /// Number of passes over the memory.
    pub passes: u32,
    /// Share of its CPU time that auto-converge takes from the guest.
    pub throttle_percent: u32,
    /// How long the guest was paused. None until it runs on the target.
    pub downtime: Option<Millis>,
}

/// A migration in the replicated state. A VM has at most one that has not ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Migration {
    /// In the project of the VM. Its name is its UID.
    pub meta: Meta,
    pub vm: VmUid,
    /// Kept for people, because the migration outlives the VM.
    pub vm_name: Name,
    pub cause: MigrationCause,
    /// Higher ones leave the queue first.
    pub priority: i32,
    pub method: MigrationMethod,
    /// None: the planner chooses.
    pub requested_host: Option<HostUid>,
    /// The first placement, which ends with the migration.
    pub source: HostUid,
    pub source_epoch: Epoch,
    pub source_resources: Resources,
    /// None while it is queued.
    pub target: Option<MigrationTarget>,
    /// Resolved from VM, policies and cluster when it is booked.
    pub settings: MigrationSettings,
    pub disks: Vec<MovedDisk>,
    pub state: MigrationState,
    /// Entry time of the last change of `state`.
    pub state_since: Timestamp,
    /// Entry time of the booking.
    pub started_at: Option<Timestamp>,
    /// Whether it is aborted although the target may have run the guest, whose paused copy on the source is then useless.
    pub is_source_outdated: bool,
    /// What it waits for, or why it was aborted, as a sentence; otherwise empty.
    pub message: String,
    pub figures: MigrationFigures,
}
