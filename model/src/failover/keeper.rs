//! What the leader, the host daemon and the keeper tell each other.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Bytes, Millis, Name, Revision, Uid, VmUid};

/// Where the slots of a pool are stored.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum WitnessPlace {
    /// In a file beside the marker of a shared directory.
    Directory { path: String, pool: Uid },
    /// On a LUN, by its name in `/dev/disk/by-id`.
    Lun { device: String },
    /// In objects of Ceph. Hosts know its monitors and key from the probes of this pool.
    Ceph { pool: Uid },
}

/// Two blocks in a shared pool: a counter that one keeper raises, and a mark by which the leader revokes the slot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Slot {
    pub pool: Name,
    pub place: WitnessPlace,
    /// Position of the slot in its pool, below [`Slot::PER_POOL`].
    pub index: u32,
    /// Revision of its creation. Both blocks contain it, so that those of an earlier slot do not count.
    pub id: Revision,
}

impl Slot {
    /// Several for each of a thousand hosts, so that an index is rarely used again soon.
    pub const PER_POOL: u32 = 8192;
    /// The largest sector size of disks, so that a write to one block never touches the other.
    pub const BLOCK_SIZE: usize = 4096;
    /// Minimum size of a witness LUN.
    pub const POOL_SIZE: Bytes = Bytes(Self::PER_POOL as u64 * 2 * Self::BLOCK_SIZE as u64);
}

/// What the leader asks another host to do with the slot of a silent one. The answer is the value of the counter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WitnessCall {
    pub slot: Slot,
    /// Whether the revocation is written before the counter is read.
    pub revokes: bool,
}

/// What the keeper of a host must do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeeperOrder {
    /// See [`super::Guard::version`].
    pub version: Revision,
    pub lease: Millis,
    /// Otherwise it only raises its counters, and uses no watchdog.
    pub stops_vms: bool,
    pub slots: Vec<Slot>,
    /// The VMs that may run only while it has a lease.
    pub vms: BTreeSet<VmUid>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum KeeperStatus {
    /// The host runs no keeper.
    #[default]
    Missing,
    /// It has no order, or has not raised a counter yet.
    Idle,
    /// It cannot follow its order.
    Unable { reason: String },
    /// It follows the order with this version.
    Armed { version: Revision },
}

/// What a host reports for failover.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FailoverReport {
    /// None while a daemon that has just started does not know: the last report still holds.
    pub keeper: Option<KeeperStatus>,
    /// From the firmware, in lower case with hyphens.
    pub machine_uuid: Option<String>,
}
