//! Layouts that only the ledger has. Golden tests fix their bytes (invariant: Stored formats are frozen).

use std::ops::Range;

use berth_model as model;
use berth_model::image::Sha256Digest;
use berth_model::{Bytes, Epoch, HostUid, Millis, Name, Timestamp, Uid, VmUid, VolumeUid};
use berth_stored::layout::mobility::{MigrationFigures, MigrationMethod, MigrationSettings, MigrationState};
use berth_stored::layout::network::{DesiredNic, GuestDns};
use berth_stored::layout::vm::{
    DeviceDemand, Disk, Guest, Performance, PlacedVm, Power, Resources, RunEnd, RunStrategy, Stamp, StopReason, Tuning,
};
use berth_stored::{ExtensionReader, ExtensionWriter, FIRST_CLUSTER_VERSION, StoredForm, stored_enum, stored_struct};
use serde::{Deserialize, Serialize};

use crate::{clock, journal, ledger, migration};

/// The tags of the ledger. Lower ones belong to the shared layouts and to the replicated state.
enum Tags {}

impl Tags {
    const RANGE: Range<u32> = 2000..3000;
}

stored_enum! {
    RunState = journal::RunState {
        Never,
        Running { since: Timestamp, since_boot_time: Option<BootTime> },
        Stopped { reason: StopReason, since: Timestamp },
    }
    MigrationRole = model::mobility::MigrationRole { Source, Target }
    LedgerEntry = ledger::LedgerEntry { Present(desired: Box<FlatDesiredVm>), Absent(absent: Absent) }
    Stage = migration::Stage {
        Settling,
        Sending,
        Sent,
        Staying { reason: String },
        Stayed { reason: String },
        Preparing,
        Ready,
        Finishing,
        Arrived,
        Lost { reason: String },
        Refusing { reason: String },
        Refused { reason: String },
    }
}

stored_struct! {
    // Its frozen fields are stored in the order of `FlatDesiredVm`.
    DesiredVm = model::session::DesiredVm {
        placed: PlacedVm, stamp: Stamp, grace: Millis, power: Power, plug_count: u64;
        #[tag(2000, since = 3)] migration: Option<MigrationOrder>,
    }
    MigrationPeer = model::mobility::MigrationPeer { host: HostUid, name: Name, address: String }
    MigrationOrder = model::mobility::MigrationOrder {
        migration: Uid,
        role: MigrationRole,
        state: MigrationState,
        peer: MigrationPeer,
        method: MigrationMethod,
        settings: MigrationSettings,
        local_disks: Vec<VolumeUid>,
        running_since: Timestamp,
        is_source_outdated: bool,
    }
    Absent = model::session::Absent { vm: VmUid, stamp: Stamp, with_disk: bool }
    VmJournal = journal::VmJournal {
        last_restart_count: u64,
        last_resume_count: u64,
        last_reset_count: u64,
        may_have_run: bool,
        failures: u32,
        next_try: Option<BootTime>,
        run_state: RunState,
        last_end: Option<RunEnd>,
        gone_stamp: Option<Stamp>;
        #[tag(2010, since = 3)] returned_epoch: Option<Epoch>,
    }
    MigrationJournal = migration::MigrationJournal {
        migration: Uid,
        vm: VmUid,
        stamp: Stamp,
        peer: MigrationPeer,
        running_since: Timestamp,
        stage: Stage,
        figures: MigrationFigures,
    }
}

/// Time of the boot clock in milliseconds.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BootTime(u64);

impl StoredForm<clock::BootTime> for BootTime {
    fn to_stored(time: clock::BootTime, _: &mut ExtensionWriter) -> Self {
        Self(time.as_millis())
    }
    fn into_model(self, _: &mut ExtensionReader) -> clock::BootTime {
        clock::BootTime::from_millis(self.0)
    }
    fn required_version(_: &clock::BootTime) -> u32 {
        FIRST_CLUSTER_VERSION
    }
}

/// The frozen fields of [`DesiredVm`] and its [`PlacedVm`], in the order of release 0.1, which mixed them. This never
/// changes: their extensions are collected before the fields are reordered.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FlatDesiredVm {
    vm: VmUid,
    stamp: Stamp,
    project: Name,
    name: Name,
    cpus: u32,
    memory: Bytes,
    performance: Performance,
    tuning: Tuning,
    guest: Guest,
    devices: Vec<DeviceDemand>,
    image_name: Name,
    image: Sha256Digest,
    disk_size: Bytes,
    disks: Vec<Disk>,
    run: RunStrategy,
    grace: Millis,
    resources: Resources,
    restart_count: u64,
    power: Power,
    nics: Vec<DesiredNic>,
    dns: GuestDns,
    plug_count: u64,
}

impl StoredForm<model::session::DesiredVm> for FlatDesiredVm {
    fn to_stored(desired: model::session::DesiredVm, extensions: &mut ExtensionWriter) -> Self {
        let DesiredVm { placed, stamp, grace, power, plug_count } = DesiredVm::to_stored(desired, extensions);
        Self {
            vm: placed.vm,
            stamp,
            project: placed.project,
            name: placed.name,
            cpus: placed.cpus,
            memory: placed.memory,
            performance: placed.performance,
            tuning: placed.tuning,
            guest: placed.guest,
            devices: placed.devices,
            image_name: placed.image_name,
            image: placed.image,
            disk_size: placed.disk_size,
            disks: placed.disks,
            run: placed.run,
            grace,
            resources: placed.resources,
            restart_count: placed.restart_count,
            power,
            nics: placed.nics,
            dns: placed.dns,
            plug_count,
        }
    }

    fn into_model(self, extensions: &mut ExtensionReader) -> model::session::DesiredVm {
        let placed = PlacedVm {
            vm: self.vm,
            project: self.project,
            name: self.name,
            cpus: self.cpus,
            memory: self.memory,
            performance: self.performance,
            tuning: self.tuning,
            guest: self.guest,
            devices: self.devices,
            image_name: self.image_name,
            image: self.image,
            disk_size: self.disk_size,
            disks: self.disks,
            run: self.run,
            resources: self.resources,
            restart_count: self.restart_count,
            nics: self.nics,
            dns: self.dns,
        };
        DesiredVm { placed, stamp: self.stamp, grace: self.grace, power: self.power, plug_count: self.plug_count }
            .into_model(extensions)
    }

    fn required_version(desired: &model::session::DesiredVm) -> u32 {
        DesiredVm::required_version(desired)
    }
}
