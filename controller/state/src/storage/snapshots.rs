//! Snapshots and backups in the state, with the indices that spare readers a visit of all.

use std::ops::Bound;
use std::sync::Arc;

use berth_model::image::Sha256Digest;
use berth_model::storage::{Job, Snapshot};
use berth_model::{HostUid, Name, Timestamp, VmUid, VolumeUid};
use imbl::{OrdMap, OrdSet};

use super::{PackedSnapshot, StorageIndex, replace};
use crate::cluster::iter_by_name;
use crate::table::{Table, update_sum};
use crate::{Change, Cluster, ObjectVersions};

/// Newest first; no list is empty. Those of a VM are listed for its boot disk.
pub type SnapshotsByVolume = Table<VolumeUid, Arc<[Arc<PackedSnapshot>]>>;

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct SnapshotIndex {
    by_volume: SnapshotsByVolume,
    /// How many there are of each VM under each name that it has had.
    vm_names: OrdMap<(Name, Option<VmUid>), u64>,
    /// Those that are no backups.
    beside_disks: Table<(Name, Name), Arc<PackedSnapshot>>,
    damaged: OrdSet<(Name, Name)>,
    /// How many of their disks lie on each image, by pool and host.
    images: OrdMap<(Name, Option<HostUid>, Sha256Digest), u64>,
    /// Of written backups, by pool.
    counts: OrdMap<Name, u64>,
    revision_sums: OrdMap<Name, u64>,
}

impl StorageIndex {
    pub(super) fn update_snapshot(
        &mut self,
        before: Option<&Arc<PackedSnapshot>>,
        after: Option<&Arc<PackedSnapshot>>,
    ) {
        self.trees.update_snapshot(before.map(AsRef::as_ref), after.map(AsRef::as_ref));
        if let Some(snapshot) = before {
            self.snapshots.set_listed(snapshot, false);
            self.count_snapshot(snapshot, u64::wrapping_sub);
        }
        if let Some(snapshot) = after {
            self.snapshots.set_listed(snapshot, true);
            self.count_snapshot(snapshot, u64::wrapping_add);
        }
    }

    fn count_snapshot(&mut self, snapshot: &PackedSnapshot, change: fn(u64, u64) -> u64) {
        for (file, stored) in snapshot.files().zip(snapshot.stored_sizes()) {
            self.book(file.host, &file.pool, stored, change);
            if let Some(image) = file.image {
                update_sum(&mut self.snapshots.images, (file.pool, file.host, image), 1, change);
            }
        }
        let index = &mut self.snapshots;
        if let Some(vm) = snapshot.vm() {
            update_sum(&mut index.vm_names, (vm.name.clone(), Some(vm.uid)), 1, change);
        }
        if let Some(pool) = snapshot.backup_pool().filter(|_| snapshot.is_written()) {
            update_sum(&mut index.counts, pool.clone(), 1, change);
            update_sum(&mut index.revision_sums, pool.clone(), snapshot.revision.0, change);
        }
    }
}

impl SnapshotIndex {
    fn set_listed(&mut self, snapshot: &Arc<PackedSnapshot>, is_listed: bool) {
        let entry = is_listed.then_some(snapshot);
        for (volume, ..) in snapshot.volumes() {
            let list = self.of_volume(volume);
            let newer = &list[..list.partition_point(|other| order(other) > order(snapshot))];
            let older = &list[list.partition_point(|other| order(other) >= order(snapshot))..];
            let list: Arc<[_]> = newer.iter().chain(entry).chain(older).cloned().collect();
            replace(&mut self.by_volume, volume, (!list.is_empty()).then_some(list));
        }
        if !snapshot.is_backup() {
            replace(&mut self.beside_disks, snapshot.key(), entry.cloned());
        }
        if !snapshot.damage().is_empty() {
            self.damaged.remove(&snapshot.key());
            self.damaged.extend(entry.map(|snapshot| snapshot.key()));
        }
    }

    fn of_volume(&self, volume: VolumeUid) -> &[Arc<PackedSnapshot>] {
        self.by_volume.get(&volume).map_or(&[], AsRef::as_ref)
    }
}

/// Greater for a newer one, and different for any two.
fn order(snapshot: &PackedSnapshot) -> (Timestamp, Option<Timestamp>, &Name, &Name) {
    (snapshot.created_at, snapshot.due_at(), snapshot.project(), &snapshot.name)
}

impl Cluster {
    pub fn snapshot(&self, project: &Name, name: &Name) -> Option<Arc<Snapshot>> {
        self.storage.snapshots.get(&(project.clone(), name.clone())).map(|packed| Arc::new(packed.unpack()))
    }

    pub fn snapshot_of_job(&self, job: &Job) -> Option<&PackedSnapshot> {
        self.storage.snapshots.get(&(job.meta.project.clone(), job.snapshot.clone()?)).map(AsRef::as_ref)
    }

    /// Snapshots and backups of one project or of all, sorted by project and name, after the given key.
    pub fn snapshots_by_name<'a>(
        &'a self,
        project: Option<&'a Name>,
        after: Option<&'a (Name, Name)>,
    ) -> impl Iterator<Item = &'a PackedSnapshot> + 'a {
        iter_by_name(&self.storage.snapshots, project, after).map(crate::table::visit).map(AsRef::as_ref)
    }

    /// The same without backups, which have neither a host nor an image.
    pub fn snapshots_beside_disks<'a>(
        &'a self,
        project: Option<&'a Name>,
        after: Option<&'a (Name, Name)>,
    ) -> impl Iterator<Item = &'a PackedSnapshot> + 'a {
        iter_by_name(&self.storage.index.snapshots.beside_disks, project, after)
            .map(crate::table::visit)
            .map(AsRef::as_ref)
    }

    pub const fn snapshots_by_volume(&self) -> &SnapshotsByVolume {
        &self.storage.index.snapshots.by_volume
    }

    /// Snapshots and backups that have this volume, newest first.
    pub fn snapshots_of_volume(&self, volume: VolumeUid) -> impl Iterator<Item = &PackedSnapshot> {
        self.storage.index.snapshots.of_volume(volume).iter().map(AsRef::as_ref)
    }

    /// Snapshots and backups of a whole VM, newest first.
    pub fn snapshots_of_vm(&self, vm: VmUid) -> impl Iterator<Item = &PackedSnapshot> {
        self.snapshots_of_volume(VolumeUid(vm.0)).filter(move |snapshot| snapshot.vm().is_some_and(|of| of.uid == vm))
    }

    /// The same without snapshots.
    pub fn backups_of_vm(&self, vm: VmUid) -> impl Iterator<Item = &PackedSnapshot> {
        self.snapshots_of_vm(vm).filter(|backup| backup.is_backup())
    }

    /// Snapshots and backups of all projects whose VM had this name, in no order.
    pub fn snapshots_of_vms_named<'a>(&'a self, name: &Name) -> impl Iterator<Item = &'a PackedSnapshot> {
        let from =
            self.storage.index.snapshots.vm_names.range((Bound::Included((name.clone(), None)), Bound::Unbounded));
        let vms = from.map_while(move |((other, vm), _)| vm.filter(|_| other == name));
        vms.flat_map(|vm| self.snapshots_of_vm(vm))
            .filter(move |snapshot| snapshot.vm().is_some_and(|vm| vm.name == *name))
    }

    /// Visits all snapshots of the cluster.
    pub fn backups_in<'a>(&'a self, pool: &'a Name) -> impl Iterator<Item = &'a PackedSnapshot> {
        self.snapshots_by_name(None, None).filter(move |backup| backup.backup_pool() == Some(pool))
    }

    /// How many written backups a pool has, and a number that changes whenever one of them does.
    pub fn count_backups_in(&self, pool: &Name) -> (u64, u64) {
        let SnapshotIndex { counts, revision_sums, .. } = &self.storage.index.snapshots;
        [counts, revision_sums].map(|sums| sums.get(pool).copied().unwrap_or(0)).into()
    }

    pub fn damaged_backups(&self) -> impl Iterator<Item = &PackedSnapshot> {
        self.storage.index.snapshots.damaged.iter().filter_map(|key| self.storage.snapshots.get(key)).map(AsRef::as_ref)
    }

    /// Each image below a disk of a snapshot, after the pool and the host of that.
    pub(super) fn images_of_snapshots(&self) -> impl Iterator<Item = &(Name, Option<HostUid>, Sha256Digest)> {
        self.storage.index.snapshots.images.keys()
    }

    /// Stores or removes a snapshot at the next revision.
    pub(crate) fn set_snapshot(
        &mut self,
        changes: &mut Vec<Change>,
        key: (Name, Name),
        mut snapshot: Option<Snapshot>,
    ) {
        let revision = self.next_revision();
        if let Some(snapshot) = &mut snapshot {
            snapshot.meta.revision = revision;
        }
        let before = self.replace_snapshot(key, snapshot.clone()).map(|packed| Arc::new(packed.unpack()));
        changes.push(Change { revision, object: ObjectVersions::Snapshot { before, after: snapshot.map(Arc::new) } });
    }

    pub(crate) fn replace_snapshot(
        &mut self,
        key: (Name, Name),
        snapshot: Option<Snapshot>,
    ) -> Option<Arc<PackedSnapshot>> {
        let after = snapshot.map(|snapshot| {
            let relatives = snapshot.disks.first().map(|disk| self.storage.index.snapshots.of_volume(disk.volume));
            Arc::new(PackedSnapshot::new(snapshot, relatives.unwrap_or_default()))
        });
        // This key has no texts of its own.
        let key = after.as_ref().map_or(key, |packed| packed.key());
        let before = replace(&mut self.storage.snapshots, key, after.clone());
        self.storage.index.update_snapshot(before.as_ref(), after.as_ref());
        before
    }
}
