//! Backups of a guest cluster's etcd.

use crate::storage::Retention;
use crate::{Bytes, Millis, Name, Timestamp};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdBackupSpec {
    /// A pool for backups.
    pub pool: Name,
    pub every: Millis,
    /// The newest backup from before an upgrade stays too.
    pub retention: Retention,
}

impl EtcdBackupSpec {
    /// The most that retention may keep, because each new backup reads the descriptions of all.
    pub const MAX_KEPT: u32 = 200;
}

/// A snapshot of etcd in a pool.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdBackup {
    pub pool: Name,
    /// Names it among those of its cluster. It has every write that was acknowledged before this time.
    pub saved_at: Timestamp,
    pub size: Bytes,
    /// In hexadecimal digits.
    pub sha256: String,
    /// Of Kubernetes on the oldest control-plane node.
    pub version: String,
    pub is_before_upgrade: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObservedBackups {
    pub last: Option<EtcdBackup>,
    /// The value of [`GuestRequests::backups`](super::GuestRequests::backups) when the last attempt began.
    pub answered: u32,
    /// The image of an upgrade that has its backup.
    pub before_image: Option<Name>,
    /// Why the last attempt has failed, as a clause; otherwise empty.
    pub problem: String,
}
