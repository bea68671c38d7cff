//! Pools, storage classes, snapshots and jobs in the replicated state, with their indices (decision 13).

mod backup;
mod capacity;
mod command;
mod group;
mod images;
mod last_copies;
mod layers;
mod packed;
mod pool_images;
mod private_images;
mod roles;
mod snapshots;

use std::borrow::Cow;
use std::sync::Arc;

use berth_model::image::Sha256Digest;
use berth_model::storage::{
    DiskFile, DiskLocation, InTree, Job, JobAction, JobResult, Pool, PoolOnHost, StorageClass, StorageClassSpec,
    VmStorage,
};
use berth_model::vm::Vm;
use berth_model::volume::{IoLimits, Volume};
use berth_model::{HostUid, Name, Revision, Uid, VmUid, VolumeUid};
use imbl::{OrdMap, OrdSet};

pub use backup::{BackupCommand, BackupRef, Recreation, SavedBackup, SavedNetwork, SavedVm, SavedVolume};
pub use command::{
    BootContent, BootDisk, NewObject, PresentDisk, RestoredParts, SnapshotSource, StorageCommand, VolumeContent,
};
pub use group::GroupCommand;
pub use packed::PackedSnapshot;
pub use pool_images::{ImageNeed, PoolImageNeeds, PoolImageUse};
pub use snapshots::SnapshotsByVolume;

use crate::cluster::Cluster;
use crate::digest::DigestTag;
use crate::kinds::ObjectVersions;
use crate::mobility::spare_files;
use crate::outcome::Change;
use crate::record;
use crate::table::{Table, update_sets};

/// The part of the state that is about storage, apart from volumes and images.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Storage {
    /// The built-in pool is here only after an operator has changed it.
    pub(crate) pools: OrdMap<Name, Arc<Pool>>,
    pub classes: OrdMap<Name, Arc<StorageClass>>,
    /// By project and name.
    pub snapshots: Table<(Name, Name), Arc<PackedSnapshot>>,
    /// Running jobs, the latest that have ended, and the import of each image.
    pub jobs: Table<Uid, Arc<Job>>,
    /// What each host found, by the UID of the pool. Only hosts whose daemon runs tasks are listed.
    pub pools_on_hosts: Table<HostUid, Arc<Vec<(Uid, PoolOnHost)>>>,
    pub(crate) index: StorageIndex,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct StorageIndex {
    /// Total size of the disks in each pool, by host unless the pool is shared.
    booked: OrdMap<(Option<HostUid>, Name), u64>,
    /// How many volumes have each LUN.
    luns: OrdMap<String, u64>,
    pub(crate) running_jobs: OrdSet<Uid>,
    /// How many of them each host has, if any.
    pub(crate) job_counts: OrdMap<HostUid, usize>,
    /// Without imports, in the order in which they ended.
    pub(crate) ended_jobs: OrdSet<(Revision, Uid)>,
    pub(crate) failed_jobs: OrdSet<Uid>,
    /// The running job that has locked a volume.
    job_by_volume: OrdMap<VolumeUid, Uid>,
    import_by_image: OrdMap<Name, Uid>,
    snapshots: snapshots::SnapshotIndex,
    /// The running jobs that read or write backups of a volume.
    jobs_by_series: OrdMap<VolumeUid, OrdSet<Uid>>,
    /// Hosts that have verified their copy.
    hosts_by_image: OrdMap<Sha256Digest, OrdSet<HostUid>>,
    pub(crate) trees: layers::TreeIndex,
}

impl StorageIndex {
    fn count_job(&mut self, job: &Job, change: isize) {
        let Some(host) = job.host else { return };
        let count = self.job_counts.remove(&host).unwrap_or(0).saturating_add_signed(change);
        self.job_counts.extend((count > 0).then_some((host, count)));
    }

    pub(crate) fn update_job(&mut self, before: Option<&Job>, after: Option<&Job>) {
        self.trees.update_job(before, after);
        let series = |job: &Job| -> Vec<_> {
            job.files().filter(|_| job.is_running()).filter_map(|file| Some((file.series?, job.meta.uid))).collect()
        };
        update_sets(&mut self.jobs_by_series, before.into_iter().flat_map(series), after.into_iter().flat_map(series));
        if let Some(job) = before {
            self.ended_jobs.remove(&(job.meta.revision, job.meta.uid));
            self.failed_jobs.remove(&job.meta.uid);
            if let JobAction::Import { image, .. } = &job.action {
                self.import_by_image.remove(image);
            }
            if self.running_jobs.remove(&job.meta.uid).is_some() {
                self.count_job(job, -1);
                for volume in job.locked_volumes() {
                    self.job_by_volume.remove(&volume);
                }
                self.book_replacements(job, u64::wrapping_sub);
            }
        }
        if let Some(job) = after {
            if let JobAction::Import { image, .. } = &job.action {
                // An import stays as long as its image, so it is not among the ended jobs that are dropped.
                self.import_by_image.insert(image.clone(), job.meta.uid);
            } else if !job.is_running() {
                self.ended_jobs.insert((job.meta.revision, job.meta.uid));
            }
            if matches!(job.end, Some((_, JobResult::Failed { .. }))) {
                self.failed_jobs.insert(job.meta.uid);
            }
            if job.is_running() {
                self.running_jobs.insert(job.meta.uid);
                self.count_job(job, 1);
                self.job_by_volume.extend(job.locked_volumes().map(|volume| (volume, job.meta.uid)));
                self.book_replacements(job, u64::wrapping_add);
            }
        }
    }

    /// While a volume is moved or restored, it has two files.
    fn book_replacements(&mut self, job: &Job, change: fn(u64, u64) -> u64) {
        if matches!(job.action, JobAction::Move { .. } | JobAction::MoveVm | JobAction::Restore) {
            for file in job.copies.iter().map(|copy| &copy.target) {
                self.book(file.host, &file.pool, file.size, change);
            }
        }
    }
}

impl Cluster {
    /// Whether the cluster version has pools and jobs.
    pub fn has_storage_jobs(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 2)
    }

    /// Whether the cluster version has all commands about backups, and the adoption of disks after a restore.
    pub fn has_storage_recovery(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 3)
    }

    pub fn pool(&self, name: &Name) -> Option<&Pool> {
        let stored = self.storage.pools.get(name).map(AsRef::as_ref);
        stored.or_else(|| (*name == Pool::local().meta.name).then(Pool::local))
    }

    /// The built-in pool, then the others by name.
    pub fn pools(&self) -> impl Iterator<Item = &Pool> {
        let local = &Pool::local().meta.name;
        let others = self.storage.pools.values().map(AsRef::as_ref).filter(move |pool| pool.meta.name != *local);
        self.pool(local).into_iter().chain(others)
    }

    pub fn is_shared_pool(&self, name: &Name) -> bool {
        self.pool(name).is_some_and(|pool| pool.spec.kind.is_shared())
    }

    /// The settings of a class. A pool for disks that no class names serves as a class without limits.
    pub fn class_spec(&self, name: &Name) -> Option<StorageClassSpec> {
        if let Some(class) = self.storage.classes.get(name) {
            return Some(class.spec.clone());
        }
        let has_class = self.storage.classes.values().any(|class| class.spec.pool == *name);
        self.pool(name).filter(|pool| !has_class && !pool.spec.kind.is_for_backups())?;
        Some(StorageClassSpec { pool: name.clone(), is_default: false, max_size: None, limits: IoLimits::default() })
    }

    pub fn default_class(&self) -> Option<&Name> {
        self.storage.classes.values().find(|class| class.spec.is_default).map(|class| &class.meta.name)
    }

    /// A volume, or the boot disk of the VM with this UID. A boot disk has a record of its own only if it differs from
    /// the default, which saves an object for most VMs.
    pub fn volume(&self, uid: VolumeUid) -> Option<Cow<'_, Volume>> {
        let stored = self.volumes.get(&uid).map(|volume| Cow::Borrowed(&**volume));
        stored.or_else(|| self.vms.get(&VmUid(uid.0)).map(|vm| Cow::Owned(self.ordinary_boot_disk(vm))))
    }

    pub fn boot_disk(&self, vm: &Vm) -> Cow<'_, Volume> {
        self.volume(VolumeUid(vm.meta.uid)).unwrap_or_else(|| Cow::Owned(self.ordinary_boot_disk(vm)))
    }

    /// Whether the host of a VM enlarges its boot disk while it runs.
    pub fn can_grow_boot_disk(&self, vm: &Vm) -> bool {
        self.has_layers() && self.host_of(vm).is_some_and(|host| host.inventory.has_release_0_4())
    }

    /// Those disks of a VM that have a record: the boot disk first.
    pub fn stored_volumes_of<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = &'a Volume> {
        let attached = vm.spec.disks.iter().map(|disk| disk.volume);
        let all = [VolumeUid(vm.meta.uid)].into_iter().chain(attached);
        all.filter_map(|uid| self.volumes.get(&uid)).map(AsRef::as_ref)
    }

    /// How users name a volume: a boot disk is `vm/NAME`.
    pub fn volume_label(&self, volume: &Volume) -> String {
        match self.vms.get(&VmUid(volume.meta.uid)) {
            Some(vm) => format!("vm/{}", vm.meta.name),
            None => volume.meta.name.to_string(),
        }
    }

    /// The file of a volume; none in a local pool until a VM first needs it.
    pub fn volume_file(&self, volume: &Volume) -> Option<DiskFile> {
        let pool = volume.storage.pool_name();
        (volume.host.is_some() || self.is_shared_pool(pool)).then(|| DiskFile {
            pool: pool.clone(),
            host: volume.host,
            id: volume.storage.file.unwrap_or(volume.meta.uid),
            device: volume.storage.device.clone(),
            series: None,
            size: volume.spec.size,
            image: volume.required_image().map(|image| image.sha256),
            is_created_on_use: volume.storage.provenance.is_none(),
            layers: volume.storage.tree.map(InTree::disk),
        })
    }

    /// A pool is not deleted while a file refers to it, so this fails only for a file from an older state.
    pub fn locate(&self, file: &DiskFile) -> Option<DiskLocation> {
        Some(DiskLocation { pool: self.pool(&file.pool)?.to_ref(), file: file.clone() })
    }

    /// None for a job that any host can do, and for a stream whose VM is not placed.
    pub fn host_of_job(&self, job: &Job) -> Option<HostUid> {
        let streamed = job.vm.filter(|_| job.is_stream()).and_then(|vm| self.vms.get(&vm));
        job.host.or_else(|| Some(streamed?.assignment.as_ref()?.host))
    }

    /// Whether a job lets its VM be placed on a host.
    pub(crate) fn can_stream_on(&self, job: &Job, host: &berth_model::host::Host) -> bool {
        let has_pool =
            |backup: &DiskFile| self.pool(&backup.pool).is_some_and(|pool| self.pool_space(pool, host).is_ok());
        job.is_stream() && host.inventory.has_release_0_4() && job.files().all(has_pool)
    }

    /// What the host of a VM must know about its disks.
    pub fn vm_storage(&self, vm: &Vm) -> VmStorage {
        let elsewhere = self.stored_volumes_of(vm).filter(|volume| !volume.storage.is_at_default_location());
        let location = |volume: &Volume| Some((volume.uid(), self.locate(&self.volume_file(volume)?)?));
        let job = self.job_of_volume(VolumeUid(vm.meta.uid)).filter(|job| !job.is_stream()).map(|job| job.meta.uid);
        // Hosts of every release start no VM that has a job. No job has the UID of a VM.
        let is_held = || {
            vm.hold == Some(berth_model::vm::Hold::Turn)
                || self.may_have_migrated_since_backup(vm)
                || self.contested_volume(vm).is_some()
        };
        let job = job.or_else(|| is_held().then_some(vm.meta.uid));
        VmStorage { locations: elsewhere.filter_map(location).collect(), job }
    }

    /// Whether the file that a host has under the UID of this VM must stay when the VM is removed there.
    pub fn keeps_boot_disk(&self, vm: VmUid, host: HostUid) -> bool {
        let is_retained = self.volumes.get(&VolumeUid(vm.0)).is_some_and(|volume| {
            volume.storage.is_retained && volume.storage.has_default_file() && volume.host == Some(host)
        });
        let former = self.volumes.get(&Self::former_boot_disk_uid(vm.0));
        is_retained || former.is_some_and(|former| former.storage.file == Some(vm.0) && former.host == Some(host))
    }

    /// Every file that a volume with a record, a snapshot, a running job or a migration refers to. Visits all of them.
    pub fn all_files(&self) -> impl Iterator<Item = DiskFile> {
        let volumes = self.volumes.values().filter_map(|volume| self.volume_file(volume));
        let snapshots = self.storage.snapshots.values().flat_map(|snapshot| snapshot.files());
        volumes.chain(snapshots).chain(self.files_under_way().cloned())
    }

    /// The files of running jobs and of migrations.
    fn files_under_way(&self) -> impl Iterator<Item = &DiskFile> {
        let of_migrations = self.migrations_under_way().flat_map(|migration| spare_files(migration));
        self.running_jobs().flat_map(|job| job.files()).chain(of_migrations)
    }

    /// Those of these LUNs that no volume and no job has. Snapshots have none.
    pub(crate) fn free_luns<'a>(&self, luns: &'a [String]) -> impl Iterator<Item = &'a String> {
        let of_jobs: std::collections::BTreeSet<_> = self.files_under_way().flat_map(|file| &file.device).collect();
        luns.iter().filter(move |lun| !of_jobs.contains(lun) && !self.storage.index.luns.contains_key(*lun))
    }

    /// The running jobs that read or write backups of a volume.
    pub fn jobs_in_series(&self, series: VolumeUid) -> impl Iterator<Item = &Arc<Job>> {
        self.storage
            .index
            .jobs_by_series
            .get(&series)
            .into_iter()
            .flatten()
            .filter_map(|uid| self.storage.jobs.get(uid))
    }

    pub fn running_jobs(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.storage.index.running_jobs.iter().filter_map(|uid| self.storage.jobs.get(uid))
    }

    /// The running job that works on a volume. For a boot disk: on any disk of its VM.
    pub fn job_of_volume(&self, volume: VolumeUid) -> Option<&Arc<Job>> {
        self.storage.jobs.get(self.storage.index.job_by_volume.get(&volume)?)
    }

    /// The latest import under this name, whether it runs, failed or created the image.
    pub fn import_of_image(&self, image: &str) -> Option<&Arc<Job>> {
        self.storage.jobs.get(self.storage.index.import_by_image.get(image)?)
    }

    /// Names of the images that have an import, in ascending order.
    pub fn imported_image_names(&self) -> impl Iterator<Item = &Name> {
        self.storage.index.import_by_image.keys()
    }

    /// Stores or removes a pool at the next revision.
    pub(crate) fn set_pool(&mut self, changes: &mut Vec<Change>, name: &Name, pool: Option<Pool>) {
        let revision = self.next_revision();
        let after = pool.map(|mut pool| {
            pool.meta.revision = revision;
            Arc::new(pool)
        });
        let before = replace(&mut self.storage.pools, name.clone(), after.clone());
        changes.push(Change { revision, object: ObjectVersions::Pool { before, after } });
    }

    /// Stores or removes a storage class at the next revision.
    pub(crate) fn set_class(&mut self, changes: &mut Vec<Change>, name: &Name, class: Option<StorageClass>) {
        let revision = self.next_revision();
        let after = class.map(|mut class| {
            class.meta.revision = revision;
            Arc::new(class)
        });
        let before = replace(&mut self.storage.classes, name.clone(), after.clone());
        changes.push(Change { revision, object: ObjectVersions::StorageClass { before, after } });
    }

    /// Stores or removes a job at the next revision.
    pub(crate) fn set_job(&mut self, changes: &mut Vec<Change>, uid: Uid, job: Option<Job>) {
        let revision = self.next_revision();
        let after = job.map(|mut job| {
            job.meta.revision = revision;
            Arc::new(job)
        });
        let before = replace(&mut self.storage.jobs, uid, after.clone());
        self.storage.index.update_job(before.as_deref(), after.as_deref());
        changes.push(Change { revision, object: ObjectVersions::Job { before, after } });
    }

    /// Stores what a host found. This changes no object, and so takes no revision.
    pub(crate) fn set_pools_on_host(&mut self, host: HostUid, pools: Vec<(Uid, PoolOnHost)>) {
        let after = (!pools.is_empty()).then(|| Arc::new(pools));
        if let Some(after) = &after {
            self.digest_sum.add(DigestTag::POOLS_ON_HOST, &[&record::encode_pools_on_host(host, after)]);
        }
        if let Some(before) = replace(&mut self.storage.pools_on_hosts, host, after) {
            self.digest_sum.remove(DigestTag::POOLS_ON_HOST, &[&record::encode_pools_on_host(host, &before)]);
        }
    }

    /// Computes the indices from scratch.
    pub(crate) fn rebuild_storage_index(&self) -> StorageIndex {
        let mut index = StorageIndex::default();
        for vm in self.vms.values().filter(|vm| !self.volumes.contains_key(&VolumeUid(vm.meta.uid))) {
            index.book_boot_disk(vm, u64::wrapping_add);
        }
        self.volumes.values().for_each(|volume| index.book_volume(volume, u64::wrapping_add));
        self.volumes.values().for_each(|volume| index.trees.update_volume(None, Some(volume)));
        self.storage.snapshots.values().for_each(|snapshot| index.update_snapshot(None, Some(snapshot)));
        self.storage.jobs.values().for_each(|job| index.update_job(None, Some(job)));
        self.mobility.migrations.values().for_each(|migration| index.book_migration(migration, u64::wrapping_add));
        self.hosts.values().for_each(|host| index.update_images(None, Some(host)));
        index
    }
}

fn replace<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}
