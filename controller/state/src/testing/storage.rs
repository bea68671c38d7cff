//! A small cluster with pools, and the commands that start and end jobs.

use berth_model::host::{Inventory, StoragePool};
use berth_model::placement::Selector;
use berth_model::storage::{
    BackupSchedule, CopiedDisk, CopyMethod, ImageInPool, Job, JobAction, JobResult, PoolCapabilities, PoolKind,
    PoolOnHost, PoolSpec, Provenance, Retention, SnapshotConsistency,
};
use berth_model::testing::{MachineShape, digest, empty_volume_spec, host_uid, name, vm_spec, volume_uid};
use berth_model::{Bytes, Millis, Name, TimeZone, Uid, VmUid, VolumeUid};

use super::World;
use crate::storage::{BackupCommand, NewObject, SnapshotSource, StorageCommand, VolumeContent};
use crate::{Body, Precondition};

/// Capacity of every pool but the built-in one, and of each LUN.
pub const POOL_CAPACITY: Bytes = Bytes::gib(10);

/// An object of the default project, whose UID is its name.
pub fn new_object(object_name: &str) -> NewObject {
    NewObject::new(
        object_name.parse().expect("a short name is also a valid UID"),
        Name::default_project(),
        name(object_name),
    )
}

/// Command that creates volume number `number` of 1 GiB, named `data-` and its number.
pub fn create_volume_in(number: u32, class: &str, content: VolumeContent) -> Body {
    let volume = NewObject { uid: volume_uid(number.into()).0, ..new_object(&format!("data-{number}")) };
    let spec = empty_volume_spec(Bytes::gib(1));
    StorageCommand::CreateVolume { volume, spec, class: Some(name(class)), content }.into()
}

/// Command that creates a snapshot, whose job has its name as UID.
pub fn create_snapshot(object_name: &str, source: SnapshotSource, pool: Option<&str>) -> Body {
    StorageCommand::CreateSnapshot {
        snapshot: new_object(object_name),
        source,
        pool: pool.map(name),
        freeze: Millis(0),
        with_memory: false,
    }
    .into()
}

pub fn delete_snapshot(object_name: &str) -> Body {
    StorageCommand::DeleteSnapshot {
        project: Name::default_project(),
        name: name(object_name),
        expect: Precondition::default(),
    }
    .into()
}

/// Command that starts the job `merge`.
pub fn merge_layers(tree: Uid) -> Body {
    StorageCommand::MergeLayers { job: new_object("merge").uid, tree }.into()
}

/// Saves all VMs and the state at midnight, and keeps the last two.
pub fn daily_schedule() -> BackupSchedule {
    BackupSchedule {
        vms: Some(Selector::default()),
        project: None,
        saves_state: true,
        every: BackupSchedule::DAY,
        at: Millis(0),
        time_zone: TimeZone::UTC,
        retention: Retention { last: 2, ..Retention::default() },
        keeps_deleted: None,
        verify_every: None,
        max_running: 4,
        bandwidth: None,
    }
}

/// Command that gives the pool `vault` the schedule `nightly`.
pub fn put_schedule(schedule: BackupSchedule) -> Body {
    BackupCommand::SetSchedules { pool: name("vault"), put: [(name("nightly"), schedule)].into(), remove: Vec::new() }
        .into()
}

/// Command that starts the job with this UID.
pub fn move_volume(job: &str, volume: VolumeUid, class: &str) -> Body {
    let (job, expect) = (new_object(job).uid, Precondition::default());
    StorageCommand::MoveVolume { job, volume, class: Some(name(class)), host: None, expect }.into()
}

/// Command with which the host of a job reports its success or failure.
pub fn finish_job(job: &Job, succeeds: bool) -> Body {
    let provenance = Provenance { method: CopyMethod::FullCopy, reason: "ext4 has no reflinks".into() };
    let result = match job.action {
        _ if !succeeds => JobResult::Failed { message: "the pool is full".into() },
        JobAction::Delete { .. } | JobAction::Verify => JobResult::Done,
        _ => JobResult::Copied {
            disks: vec![CopiedDisk { provenance, stored: Bytes::mib(5) }; job.copies.len()],
            consistency: SnapshotConsistency::Offline,
        },
    };
    StorageCommand::FinishJob { job: job.meta.uid, host: job.host.unwrap_or_else(|| host_uid(1)), result }.into()
}

impl World {
    /// Hosts 1 and 2, both with the pools `fast` (local), `nfs`, `san` (two LUNs) and `vault` (backups).
    pub fn with_pools() -> Self {
        Self::with_pools_at(crate::Cluster::NEWEST_VERSION)
    }

    /// The same with this cluster version.
    pub fn with_pools_at(version: u32) -> Self {
        let mut world = Self::with_version(version);
        for (object_name, kind) in [
            ("fast", PoolKind::Directory { path: "/srv/fast".into() }),
            ("nfs", PoolKind::SharedDirectory { path: "/mnt/nfs".into() }),
            ("san", PoolKind::Block { devices: vec!["lun-1".into(), "lun-2".into()] }),
            ("vault", PoolKind::BackupDirectory { path: "/mnt/vault".into() }),
        ] {
            let spec = PoolSpec { kind, overcommit_percent: 100, preallocates: false, server: None };
            world.apply_ok(StorageCommand::CreatePool { pool: new_object(object_name), spec }.into());
        }
        for number in [1, 2] {
            world.add_host(number, MachineShape::with_cores(8).inventory());
            world.note_pools(number, POOL_CAPACITY);
        }
        world
    }

    /// Hosts 1 to 3 of this release, and VM 1, which runs on the first.
    pub fn with_vm_on_current_hosts() -> (Self, VmUid) {
        let mut world = Self::with_migrating_hosts();
        (1..=3).for_each(|number| world.set_release(number, "0.4.0"));
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(64)), 1);
        (world, vm)
    }

    /// For a host without VMs.
    pub fn set_release(&mut self, number: u32, release: &str) {
        self.add_host(
            number,
            Inventory { versions: vec![Inventory::daemon_version(release)], ..super::migration::migrating_inventory() },
        );
    }

    /// Host number `number` has all pools, with this much free space in each.
    pub fn note_pools(&mut self, number: u32, free: Bytes) {
        let state = |kind: &PoolKind| PoolOnHost::Ready {
            space: StoragePool { capacity: POOL_CAPACITY, free },
            capabilities: PoolCapabilities::default(),
            devices: kind.luns().iter().map(|lun| (lun.clone(), POOL_CAPACITY)).collect(),
        };
        let pools = self.cluster.pools().map(|pool| (pool.meta.uid, state(&pool.spec.kind))).collect();
        self.apply_ok(StorageCommand::NotePools { host: host_uid(number.into()), pools }.into());
    }

    /// The leader has found this out about the image of all VMs in the pool `nfs`.
    pub fn note_image_in_nfs(&mut self, state: Option<ImageInPool>) {
        let (pool, images) = (new_object("nfs").uid, vec![(digest(1), state)]);
        self.apply_ok(StorageCommand::NotePoolImages { pool, images }.into());
    }

    pub fn job(&self, uid: &str) -> &Job {
        &self.cluster.storage.jobs[&uid.parse::<Uid>().expect("it is a UID")]
    }

    /// Ends the jobs that run now, but not those that this starts.
    pub fn finish_jobs(&mut self, succeeds: bool) {
        for body in self.cluster.running_jobs().map(|job| finish_job(job, succeeds)).collect::<Vec<_>>() {
            self.apply_ok(body);
        }
    }
}
