//! What the two hosts of a migration are told, and what they report.

use serde::{Deserialize, Serialize};

use super::{MigrationFigures, MigrationMethod, MigrationSettings, MigrationState};
use crate::{HostUid, Name, Timestamp, Uid, VmUid, VolumeUid};

/// The part of a host in a migration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationRole {
    Source,
    Target,
}

/// The other host of a migration. Only a connection with its certificate may take part.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigrationPeer {
    pub host: HostUid,
    pub name: Name,
    /// `address:port` of its daemon: on the network for migrations, if both hosts have one.
    pub address: String,
}

/// The migration of a VM, as a part of its entry in the desired sets of both hosts.
///
/// The source has it from `Booked` to `Switched` and in `Aborting`, the target from `Booked` to `Switched`. The host that
/// loses the VM then gets an `Absent` entry. A missing order decides nothing (invariant: Absence is not a command).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigrationOrder {
    pub migration: Uid,
    pub role: MigrationRole,
    pub state: MigrationState,
    pub peer: MigrationPeer,
    pub method: MigrationMethod,
    pub settings: MigrationSettings,
    /// The volumes that are copied; the boot disk has the UID of the VM. All others are shared.
    pub local_disks: Vec<VolumeUid>,
    /// When the guest began to run, so that its uptime continues on the target.
    pub running_since: Timestamp,
    /// See [`super::Migration::is_source_outdated`].
    pub is_source_outdated: bool,
}

/// How far a host has done its part. It is stored on the host before it is reported.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationStage {
    /// Source: it sends, and may still give up by itself.
    Sending,
    /// Source: the target has everything, and the guest is paused. It continues here only in the state `Aborting`, or with
    /// the target's promise.
    Sent,
    /// Source: the VM stays here, and the target never runs it. After `Sent` this needs `Aborting` or the promise.
    Stayed {
        /// A sentence with cause and remedy.
        reason: String,
    },
    /// Target: it waits for the source.
    Ready,
    /// Target: the promise that it has not run the guest, and never will for this migration.
    Refused { reason: String },
    /// Target: the guest has continued here.
    Arrived,
    /// Target: the guest may have continued here, but its domain is gone.
    Lost { reason: String },
}

/// A host's report about one migration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigrationReport {
    pub migration: Uid,
    pub vm: VmUid,
    pub stage: MigrationStage,
    /// The source measures all but the downtime, which the target reports.
    pub figures: MigrationFigures,
}
