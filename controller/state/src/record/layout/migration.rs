//! Layouts of migrations and their settings, and of the commands about them.

use berth_model as model;
use berth_model::{Epoch, HostUid, Millis, Name, Timestamp, Uid, VmUid, VolumeUid};
use berth_stored::layout::mobility::{MigrationFigures, MigrationMethod, MigrationSettings, MigrationState};
use berth_stored::layout::vm::Resources;
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::failover::{ClusterShutdown, FailoverSettings};
use super::meta::{Meta, Precondition};
use super::mobility::MigrationOverrides;
use super::placement::Selector;
use super::storage::{DiskFile, NewObject};

stored_enum! {
    MigrationCause = model::mobility::MigrationCause { Request, Drain, Rebalance, Renewal, #[since(4)] Memory }
    RebalanceMode = model::mobility::RebalanceMode { Manual, Automatic }
    MigrationCommand = crate::mobility::MigrationCommand {
        Request {
            uid: Uid,
            vm: VmUid,
            to: Option<HostUid>,
            method: MigrationMethod,
            cause: MigrationCause,
            priority: Option<i32>,
        },
        Book { migration: Uid, host: HostUid, resources: Resources, file_ids_from: Uid },
        NoteWaiting { migration: Uid, message: String },
        Abort { migration: Uid, reason: String },
        Forget { migrations: Vec<Uid> },
        PutPolicy {
            policy: NewObject, projects: Selector, vms: Selector, settings: MigrationOverrides, expect: Precondition,
        },
        DeletePolicy { name: Name, expect: Precondition },
        SetClusterMobility { spec: ClusterMobilitySpec, expect: Precondition },
    }
}

stored_struct! {
    MigrationTarget = model::mobility::MigrationTarget { host: HostUid, epoch: Epoch, resources: Resources }
    MovedDisk = model::mobility::MovedDisk { volume: VolumeUid, source: DiskFile, target: DiskFile }
    Migration = model::mobility::Migration {
        meta: Meta,
        vm: VmUid,
        vm_name: Name,
        cause: MigrationCause,
        priority: i32,
        method: MigrationMethod,
        requested_host: Option<HostUid>,
        source: HostUid,
        source_epoch: Epoch,
        source_resources: Resources,
        target: Option<MigrationTarget>,
        settings: MigrationSettings,
        disks: Vec<MovedDisk>,
        state: MigrationState,
        state_since: Timestamp,
        started_at: Option<Timestamp>,
        is_source_outdated: bool,
        message: String,
        figures: MigrationFigures,
    }
    MigrationPolicy = model::mobility::MigrationPolicy {
        meta: Meta, projects: Selector, vms: Selector, settings: MigrationOverrides,
    }
    MigrationLimits = model::mobility::MigrationLimits { per_cluster: u32, per_host: u32 }
    ClusterMobilitySpec = model::mobility::ClusterMobilitySpec {
        limits: MigrationLimits, defaults: MigrationOverrides, rebalance: RebalanceMode, busy_cpu_percent: Option<u32>;
        #[tag(1622, since = 4)] migrate_external_after: Option<Millis>,
    }
    ClusterMobility = model::mobility::ClusterMobility {
        meta: Meta, spec: ClusterMobilitySpec, failover: FailoverSettings, suspended_until: Option<Timestamp>;
        #[tag(1502, since = 4)] suspended_at: Option<Timestamp>,
        #[tag(1637, since = 4)] shutdown: Option<ClusterShutdown>,
    }
}
