//! What pools for backups have beyond other pools, and what controllers ask hosts about their contents.

use std::collections::BTreeMap;

use super::{BackupSchedule, PoolRef, Retention, SecretRef};
use crate::session::UserData;
use crate::{Bytes, Millis, Name, TimeZone, Timestamp, Uid};

/// What a cluster may do with the location of a pool.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PoolAccess {
    /// It claims a location that belongs to no other pool.
    #[default]
    Own,
    /// It reads the backups of another pool, and writes nothing.
    ReadOnly,
    /// It claims the location of another pool once, which can no longer use it.
    TakeOver,
}

impl PoolAccess {
    /// Name in the API and in output; the default has none.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Own => "",
            Self::ReadOnly => "read-only",
            Self::TakeOver => "take-over",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Own, Self::ReadOnly, Self::TakeOver].into_iter().find(|access| access.name().eq_ignore_ascii_case(name))
    }
}

/// Pools for disks, and those of release 0.2, have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PoolBackups {
    pub access: PoolAccess,
    /// Contains the key of an encrypted pool.
    pub key: Option<SecretRef>,
    pub schedules: BTreeMap<Name, BackupSchedule>,
    /// By schedule: when it last saved the state of the cluster.
    pub state_saved_at: BTreeMap<Name, Timestamp>,
    /// From the creation of a pool at the location of another one until the cluster lists all its backups.
    pub is_being_read: bool,
    /// Set while it only gets the backups of another pool. The state lists none of them.
    pub copy: Option<PoolCopy>,
}

/// How a pool follows another one (decision 46).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CopySettings {
    pub source: Name,
    /// How long it keeps what the source no longer has.
    pub keeps_deleted: Millis,
    /// Per second.
    pub bandwidth: Option<Bytes>,
}

impl CopySettings {
    /// Time to notice a mistake.
    pub const DEFAULT_KEEPS_DELETED: Millis = Millis::seconds(7 * 86_400);
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolCopy {
    pub settings: CopySettings,
    /// It has everything that the source had at this time.
    pub complete_at: Option<Timestamp>,
    /// Why the last pass has failed; empty if it has not.
    pub failure: String,
}

/// One pass of copying. Its task has the secret and the access of the source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PoolCopyTask {
    pub source: PoolRef,
    pub target: PoolRef,
    pub target_secret: Option<UserData>,
    /// None while the leader doubts its clock. Nothing is deleted then.
    pub now: Option<Timestamp>,
    pub keeps_deleted: Millis,
    pub bandwidth: Option<Bytes>,
}

/// Snapshots, and backups of release 0.2, have the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupFacts {
    /// The schedule of its pool that made it, and the time at which it was due.
    pub schedule: Option<(Name, Timestamp)>,
    /// Whether all of its disks were to be read.
    pub is_full: bool,
    /// When a host last read all of it and found it whole.
    pub verified_at: Option<Timestamp>,
    /// Whether it is a disk that was found in the pool without a description.
    pub is_bare: bool,
    /// Volumes of its VM that it does not have.
    pub excluded: Vec<Name>,
    /// When the deletion of its VM was requested in this cluster. Only with a schedule.
    pub vm_deleted_at: Option<Timestamp>,
}

/// How a host opens a pool for backups.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupAccess {
    pub access: PoolAccess,
    /// Data of the secret with the key of an encrypted pool.
    pub key: Option<UserData>,
    /// Tells a restored cluster from its original, which has the same pools. It grows by more than one with each
    /// restore, and otherwise only once in a billion changes.
    pub era: u64,
}

/// How a host writes one disk of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupOptions {
    /// Whether to read the whole disk even if its changes are known.
    pub is_full: bool,
    /// IDs of the volume's latest backups in other pools, whose bitmaps must stay.
    pub other_parents: Vec<Uid>,
    /// Limit for reading the disk, per second.
    pub bandwidth: Option<Bytes>,
}

/// One disk of a backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BackupId {
    /// UID of the volume.
    pub series: Uid,
    pub backup: Uid,
}

impl BackupId {
    /// The name of its backup if no description gives one.
    pub fn bare_name(self) -> String {
        format!("disk-{}", self.backup)
    }
}

/// What a pool knows about a backup, beside the data of its disks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupDescription {
    pub project: Name,
    pub name: Name,
    pub created_at: Timestamp,
    /// Each with the name by which users know it. The description is stored beside the first.
    pub disks: Vec<(String, BackupId)>,
    /// The backup with its VM, volumes and networks. Only controllers decode it.
    pub record: Vec<u8>,
    /// User data and the other contents of the VM's seed.
    pub seed: Option<UserData>,
}

/// A request about the contents of a pool. It may be repeated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupCall {
    pub pool: PoolRef,
    /// Data of the secret of an S3 pool.
    pub secret: Option<UserData>,
    pub access: BackupAccess,
    pub action: BackupAction,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupAction {
    /// Lists the disks of some series that follow this one.
    List {
        after: Option<Uid>,
    },
    Read {
        disks: Vec<BackupId>,
        with_seed: bool,
    },
    Describe(BackupDescription),
    SaveState(StatePart),
    /// About the backups of etcd of the guest cluster with this UID.
    Etcd(Uid, EtcdAction),
    /// Counts the data of these disks, and reads some of it to find out how fast the pool is.
    Measure(Vec<BackupId>),
}

/// A backup of etcd is its parts and its description, which is written last. Only controllers read their contents.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EtcdAction {
    /// Returns the descriptions of all complete backups.
    List,
    /// Without `part`, it is the description.
    Write {
        saved_at: Timestamp,
        part: Option<u32>,
        data: UserData,
    },
    Read {
        saved_at: Timestamp,
        part: u32,
    },
    /// Removes what is older than `before` and not `kept`, also if it is incomplete.
    Prune {
        before: Timestamp,
        kept: Vec<Timestamp>,
    },
}

impl EtcdAction {
    /// Size of all parts but the last: half of what a host takes in one request. It is a part of the stored format.
    pub const PART_BYTES: usize = 2 << 20;
}

/// A part of the file of `berth cluster backup`. Parts are sent in their order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StatePart {
    /// Tells the states of one schedule of one cluster from all others.
    pub series: String,
    pub saved_at: Timestamp,
    pub index: u32,
    pub data: UserData,
    /// Only in the last part: which states of the series stay.
    pub retention: Option<Retention>,
    /// Of the days of the retention.
    pub time_zone: TimeZone,
}

/// Each action fills only its own fields.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupAnswer {
    /// Disks that have a manifest, each with whether a description is beside it.
    pub listed: Vec<(BackupId, bool)>,
    /// The last series of this list, if more follow.
    pub next: Option<Uid>,
    /// Without disks that no longer exist.
    pub found: Vec<FoundBackup>,
    /// What an [`EtcdAction`] has read.
    pub files: Vec<UserData>,
    /// Of each measured disk, without its empty parts.
    pub data_bytes: Vec<u64>,
    pub bytes_per_second: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundBackup {
    pub id: BackupId,
    /// None if its manifest is damaged.
    pub size: Option<Bytes>,
    /// According to the store. Without a description, nothing else tells its age.
    pub written_at: Timestamp,
    pub description: Option<BackupDescription>,
    /// Why its manifest or its description cannot be read.
    pub damage: Option<String>,
}
