//! What the replicated state knows about the fencing of one host.

use serde::{Deserialize, Serialize};

use super::{Bmc, BmcCheck, KeeperStatus, Slot};
use crate::host::OtherMachine;
use crate::{Millis, Revision, Timestamp};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostFailover {
    pub bmc: Option<Bmc>,
    pub bmc_check: BmcCheck,
    /// As the host last reported it.
    pub machine_uuid: Option<String>,
    /// As the host last reported it.
    pub keeper: KeeperStatus,
    /// Present while the host has protected VMs, and failover is neither off nor suspended.
    pub guard: Option<Guard>,
    /// While there is one, the host is not alive and gets no lease. It ends when the host is back.
    pub fence: Option<Fence>,
    /// What the leader has found out about a host without heartbeats.
    pub delay: Option<FenceDelay>,
    /// A machine that the leader keeps from taking the place of this host.
    pub other_machine: Option<OtherMachine>,
    /// Entry time of the first report of its present boot; none for the boot in which it has joined.
    pub booted_at: Option<Timestamp>,
    /// Whether a fence has switched it off, and the leader is to switch it on again.
    pub awaits_power: bool,
    /// Why a host that answers the leader gets no session.
    pub turned_away: Option<String>,
}

/// What the keeper of a host was ordered to do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Guard {
    /// Revision of the last change that the keeper must confirm.
    pub version: Revision,
    /// The first version with the present `stops_vms`. A confirmation of an earlier one says nothing.
    pub first_version: Revision,
    pub stops_vms: bool,
    pub lease: Millis,
    /// The longest lease that the keeper may still use, until it confirms `version`.
    pub longest_lease: Millis,
    pub slots: Vec<Slot>,
    /// Slots that the keeper may still use, until it confirms `version`.
    pub retired_slots: Vec<Slot>,
}

/// The decision to take the protected VMs from a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fence {
    /// Revision at which it began.
    pub id: Revision,
    /// Entry time of its beginning.
    pub since: Timestamp,
    /// None while the host may still run them.
    pub proof: Option<FenceProof>,
}

/// Why a fenced host runs no protected VM.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FenceProof {
    /// Its lease has expired.
    Lease,
    /// Its BMC has said that it is off.
    Bmc,
}

/// Why a host without heartbeats keeps its protected VMs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FenceDelay {
    /// It raises its counter, so it lives.
    StillCounting,
    /// No other host can read its counter, or write its revocation.
    NoWitness,
    /// It keeps its power, because it has shut down in order, or has fallen silent together with others.
    MayBeBooting,
    /// It keeps its power, because none of its VMs could start elsewhere.
    NoPlace,
}

impl HostFailover {
    /// The guard, and the version of it that the keeper has confirmed.
    pub fn confirmed_guard(&self) -> Option<(&Guard, Revision)> {
        let KeeperStatus::Armed { version } = self.keeper else { return None };
        self.guard.as_ref().filter(|guard| guard.first_version <= version).map(|guard| (guard, version))
    }

    /// Whether the keeper stops a VM with this [`crate::vm::Vm::protected_since`] when its lease expires.
    pub fn is_stopped_by_keeper(&self, protected_since: Revision) -> bool {
        self.confirmed_guard().is_some_and(|(guard, version)| guard.stops_vms && protected_since <= version)
    }

    pub fn has_verified_bmc(&self) -> bool {
        self.bmc_check == BmcCheck::Verified
    }
}

impl Guard {
    /// Every slot that may give the keeper a lease.
    pub fn all_slots(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().chain(&self.retired_slots)
    }
}
