//! Layouts of the settings of backup pools, of the commands about backups, and of the record that a pool has for each.

use std::collections::BTreeMap;

use berth_model as model;
use berth_model::{Bytes, HostUid, Millis, Name, Timestamp, Uid, VolumeUid};
use berth_stored::layout::network::{DnsConfig, Link, NicAddress};
use berth_stored::{stored_enum, stored_struct};
use ipnet::{Ipv4Net, Ipv6Net};

use super::Tags;
use super::meta::Precondition;
use super::placement::Selector;
use super::storage::{NewObject, SecretRef, Snapshot, SnapshotSource};
use super::vm::{NicSpec, VmSpec};

stored_enum! {
    PoolAccess = model::storage::PoolAccess { Own, ReadOnly, TakeOver }
    BackupCommand = crate::storage::BackupCommand {
        SetUpPool { pool: Name, access: PoolAccess, key: Option<SecretRef> },
        SetSchedules { pool: Name, put: BTreeMap<Name, BackupSchedule>, remove: Vec<Name> },
        DetachPool { pool: Name, expect: Precondition },
        Create { backup: NewObject, source: SnapshotSource, pool: Name, freeze: Millis, facts: BackupFacts },
        Verify { job: Uid, backup: BackupRef },
        RestoreDisks { job: Uid, backup: BackupRef, volume: Option<VolumeUid>, host: Option<HostUid> },
        Recreate(recreation: Box<Recreation>),
        Expire { backup: BackupRef, successor: BackupRef },
        Import { pool: Uid, backup: Box<Snapshot>, replaces: Vec<BackupRef> },
        Forget { backup: BackupRef },
        NotePoolRead { pool: Uid },
        NoteStateSaved { pool: Uid, schedule: Name, at: Timestamp },
        #[since(4)] TakeOverPool { pool: Name, uid: Uid, expect: Precondition },
        #[since(4)] SetCopy { pool: Name, settings: Option<CopySettings> },
        #[since(4)] NoteCopy { pool: Uid, began_at: Timestamp, failure: String },
        #[since(4)] Exclude { volume: VolumeUid, is_excluded: bool, expect: Precondition },
        #[since(4)] ExpireAfterVm { backup: BackupRef },
    }
}

stored_struct! {
    TimeZone = model::TimeZone { name: String }
    Retention = model::storage::Retention {
        last: u32, daily: u32, weekly: u32, monthly: u32;
        #[tag(1679, since = 4)] yearly: u32,
    }
    CopySettings = model::storage::CopySettings { source: Name, keeps_deleted: Millis, bandwidth: Option<Bytes> }
    PoolCopy = model::storage::PoolCopy { settings: CopySettings, complete_at: Option<Timestamp>, failure: String }
    BackupSchedule = model::storage::BackupSchedule {
        vms: Option<Selector>,
        project: Option<Name>,
        saves_state: bool,
        every: Millis,
        at: Millis,
        retention: Retention,
        verify_every: Option<Millis>,
        max_running: u32,
        bandwidth: Option<Bytes>;
        #[tag(1670, since = 4)] time_zone: TimeZone,
        #[tag(1686, since = 4)] keeps_deleted: Option<Millis>,
    }
    PoolBackups = model::storage::PoolBackups {
        access: PoolAccess,
        key: Option<SecretRef>,
        schedules: BTreeMap<Name, BackupSchedule>,
        state_saved_at: BTreeMap<Name, Timestamp>,
        is_being_read: bool;
        #[tag(1680, since = 4)] copy: Option<PoolCopy>,
    }
    BackupFacts = model::storage::BackupFacts {
        schedule: Option<(Name, Timestamp)>, is_full: bool, verified_at: Option<Timestamp>, is_bare: bool;
        #[tag(1681, since = 4)] excluded: Vec<Name>,
        #[tag(1687, since = 4)] vm_deleted_at: Option<Timestamp>,
    }
    SavedBackup = crate::storage::SavedBackup { backup: Snapshot, vm: Option<SavedVm>, volumes: Vec<SavedVolume> }
    SavedVm = crate::storage::SavedVm {
        object: NewObject, nics: Vec<(NicSpec, Option<NicAddress>)>, networks: Vec<SavedNetwork>,
    }
    SavedNetwork = crate::storage::SavedNetwork {
        name: Name, labels: BTreeMap<String, String>, v4: Ipv4Net, v6: Ipv6Net, dns: DnsConfig, link: Link,
    }
    SavedVolume = crate::storage::SavedVolume {
        source: VolumeUid, object: NewObject, class: Option<Name>, is_retained: bool,
    }
    BackupRef = crate::storage::BackupRef { project: Name, name: Name, uid: Uid, expect: Precondition }
    Recreation = crate::storage::Recreation {
        job: Uid,
        backup: BackupRef,
        project: Name,
        vm: Option<(SavedVm, VmSpec)>,
        volumes: Vec<SavedVolume>,
        host: Option<HostUid>;
        #[tag(1682, since = 4)] is_instant: bool,
    }
}
