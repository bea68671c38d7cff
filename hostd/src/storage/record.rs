//! The record beside a disk that says that a job has written it completely.
//!
//! A disk has its final name from the start, so its existence proves nothing. The record is written after the disk is
//! synced, and is what a repeated task and a search for disks rely on (decision 13).

use berth_hoststorage::disk::Disk;
use berth_hoststorage::sidecar::Sidecar;
use berth_model::image::Sha256Digest;
use berth_model::storage::{CopiedDisk, Provenance, SnapshotConsistency};
use berth_proto::v1;
use serde::{Deserialize, Serialize};

use super::outcome::{Result, failure, require};

/// Stored as JSON for as long as the disk exists, so fields may be added but not changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    /// Random, and the same for disks that were copied at one moment.
    pub(super) moment: u64,
    /// Only of a snapshot, because other disks change.
    pub(super) checksum: Option<Sha256Digest>,
    /// Whether it is a snapshot that was not given one.
    #[serde(default)]
    pub(super) is_unchecked: bool,
    method: String,
    reason: String,
    consistency: Consistency,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Consistency {
    Offline,
    Frozen,
    Crash(String),
}

impl Record {
    pub(super) fn new(moment: u64, provenance: Provenance, consistency: SnapshotConsistency) -> Self {
        let consistency = match consistency {
            SnapshotConsistency::Offline => Consistency::Offline,
            SnapshotConsistency::Frozen => Consistency::Frozen,
            SnapshotConsistency::Crash { reason } => Consistency::Crash(reason),
        };
        Self {
            moment,
            checksum: None,
            is_unchecked: false,
            method: provenance.method.name().into(),
            reason: provenance.reason,
            consistency,
        }
    }

    pub(super) fn read(disk: &Disk) -> Result<Option<Self>> {
        let record = disk.read_sidecar(Sidecar::Record)?.map(|json| serde_json::from_slice(&json)).transpose();
        record.map_err(|error| failure!("the record of disk {} is damaged: {error}", disk.path.display()))
    }

    pub(super) fn write(&self, disk: &Disk) -> Result<()> {
        disk.sync()?;
        Ok(disk.write_sidecar(Sidecar::Record, &serde_json::to_vec(self)?)?)
    }

    pub(super) fn consistency(&self) -> SnapshotConsistency {
        match self.consistency.clone() {
            Consistency::Offline => SnapshotConsistency::Offline,
            Consistency::Frozen => SnapshotConsistency::Frozen,
            Consistency::Crash(reason) => SnapshotConsistency::Crash { reason },
        }
    }

    pub(super) fn to_result(&self, disk: &Disk) -> Result<CopiedDisk> {
        Ok(CopiedDisk { provenance: self.provenance()?, stored: disk.stored()? })
    }

    pub(super) fn provenance(&self) -> Result<Provenance> {
        let wire = v1::HostCopiedDisk { method: self.method.clone(), reason: self.reason.clone(), stored_bytes: 0 };
        Ok(CopiedDisk::try_from(wire)
            .map_err(|_| failure!("the record of the copy names an unknown method"))?
            .provenance)
    }
}

/// Compares a disk with its stored checksum. Returns whether it has one, or needs none.
pub(super) fn verify(disk: &Disk, compute: impl FnOnce() -> Result<Sha256Digest>) -> Result<bool> {
    let Some(record) = Record::read(disk)? else { return Ok(false) };
    let Some(expected) = record.checksum else { return Ok(record.is_unchecked) };
    require!(
        compute()? == expected,
        "the snapshot {} is damaged: its checksum has changed; use another snapshot",
        disk.path.display()
    );
    Ok(true)
}
