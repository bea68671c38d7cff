//! Drains, which empty a host, and the budgets that limit how many VMs they disturb at once.

use serde::{Deserialize, Serialize};

use crate::placement::Selector;
use crate::{HostUid, Meta, Timestamp, Uid, VmUid};

/// What a drain may do with a running VM.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum EvictionStrategy {
    /// Migrate it live. If that fails, it stays, and the drain names it.
    #[default]
    Migrate,
    /// Migrate it live, or else paused.
    MigrateOrPause,
    /// Migrate it live, or else shut it down and start it on another host.
    MigrateOrRestart,
    /// Shut it down and start it on another host.
    Restart,
    /// Shut it down, and leave it on its host.
    Stop,
    /// Tell its owner, and wait until it is stopped or deleted.
    External,
}

/// One way to get a VM off a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Evacuation {
    LiveMigration,
    PausedCopy,
    /// Shut down, moved with its local disks, and started again.
    ColdMove,
    Stop,
    TellOwner,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DrainState {
    Running,
    /// No VM runs on the host, and no job.
    Done,
    /// The deadline has passed while VMs still run there.
    Expired,
    Cancelled,
}

/// A VM that a drain has not finished with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DrainedVm {
    pub vm: VmUid,
    /// What is being done; none while it waits.
    pub evacuation: Option<Evacuation>,
    /// Number of migrations that the drain has requested for it.
    pub attempts: u32,
    /// Number of cold moves that the drain has begun for it.
    pub cold_moves: u32,
    /// The job of the present cold move; none while the VM shuts down.
    pub job: Option<Uid>,
    /// Entry time and reason of the last attempt that failed.
    pub last_failure: Option<(Timestamp, String)>,
    /// Whether the drain has stopped it, and so must start it again.
    pub is_stopped_by_drain: bool,
    /// What it waits for, as a sentence; otherwise empty.
    pub waits_for: String,
}

/// The last drain of a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Drain {
    /// Has the name of the host, and belongs to no project.
    pub meta: Meta,
    pub host: HostUid,
    /// Whether it concerns only some VMs: those evicted through the Kubernetes API, or those that migrate before a shutdown.
    pub is_partial: bool,
    /// No further VM is disturbed after this entry time.
    pub deadline: Timestamp,
    pub state: DrainState,
    /// Entry time of the last change of `state`.
    pub state_since: Timestamp,
    /// In ascending order of VM.
    pub remaining: Vec<DrainedVm>,
    /// Number of VMs that have left the host or were stopped.
    pub evacuated: u32,
    /// Why it is not done although no VM is left, as a sentence; otherwise empty.
    pub waits_for: String,
    /// The stopped VMs with shared disks that it could not move, each with the reason.
    pub given_up: Vec<(VmUid, String)>,
    /// Whether the host was uncordoned after it was done. A later cordon does not make the host drained again.
    pub has_let_go: bool,
}

/// A part of the VMs that a budget selects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VmShare {
    Count(u32),
    /// Rounded up to whole VMs.
    Percent(u32),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BudgetLimit {
    MinAvailable(VmShare),
    MaxUnavailable(VmShare),
}

/// Limits how many VMs of a group drains and rebalancing disturb at once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DisruptionBudget {
    pub meta: Meta,
    /// Among the VMs of its project.
    pub vms: Selector,
    pub limit: BudgetLimit,
}
