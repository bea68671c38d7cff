//! The search for disks that were moved or restored after the backup from which the controllers were restored.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{DiskLocation, PoolRef, Provenance};
use crate::{Incarnation, Name, Revision, Uid, VolumeUid};

/// For which volume a job writes a disk, and when. Hosts store it as JSON beside the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskOwner {
    pub volume: VolumeUid,
    pub incarnation: Incarnation,
    /// Of the job. Revisions also increase across restores, so the highest one is the newest disk of the volume.
    pub revision: Revision,
}

/// Request to list the disks of volumes on a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskSearch {
    /// The pools for disks that the host can use.
    pub pools: Vec<PoolRef>,
    /// Those among them that other hosts list.
    pub skipped: BTreeSet<Name>,
}

/// What a host has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskListing {
    /// Without those that never left the place where they were created.
    pub disks: Vec<FoundDisk>,
    /// For each pool that could be read: the IDs of all disks that a job has completed.
    pub completed: BTreeMap<Name, BTreeSet<Uid>>,
    /// What running guests have open: IDs of disks, and names of LUNs.
    pub open: BTreeSet<String>,
}

/// A disk of a volume, which may be an outdated one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundDisk {
    pub volume: VolumeUid,
    pub pool: Name,
    pub id: Uid,
    /// In a block pool: the LUN.
    pub device: Option<String>,
    /// Whether it needs no image.
    pub is_standalone: bool,
    /// None if it was created at its first use. On a LUN: if it is incomplete or was deleted.
    pub provenance: Option<Provenance>,
    /// None if only a marker names it, as for every disk that release 0.2 wrote.
    pub owner: Option<DiskOwner>,
    /// The tree of layers that it is in.
    pub tree: Option<Uid>,
    /// From which it is still to be filled.
    pub needed_backup: Option<DiskLocation>,
}
