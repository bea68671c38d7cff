//! Who uses a tree of layers, and when its layers can be merged (decision 45).
//!
//! The job that removes a file from a tree waits while a volume or a snapshot remains in it. A job of another kind, which has
//! the volume to itself, then does its work. That one may give way or fail, and the waiting job makes the leader repeat it.

use std::collections::BTreeSet;

use berth_model::host::Host;
use berth_model::storage::{DiskFile, Job, SnapshotDisk};
use berth_model::volume::Volume;
use berth_model::{Bytes, Name, Uid, VolumeUid};
use imbl::OrdMap;

use super::PackedSnapshot;
use crate::claims::Operation;
use crate::mobility::spare_files;
use crate::{Cluster, VolumeObstacle};

/// By tree; no set is empty.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct TreeIndex {
    volumes: OrdMap<Uid, BTreeSet<VolumeUid>>,
    snapshots: OrdMap<Uid, BTreeSet<(Name, Name)>>,
    running_jobs: OrdMap<Uid, BTreeSet<Uid>>,
}

impl TreeIndex {
    pub(crate) fn update_volume(&mut self, before: Option<&Volume>, after: Option<&Volume>) {
        let entry = |volume: &Volume| Some((volume.storage.tree?, volume.uid()));
        update(&mut self.volumes, before.and_then(entry), after.and_then(entry));
    }

    pub(super) fn update_snapshot(&mut self, before: Option<&PackedSnapshot>, after: Option<&PackedSnapshot>) {
        let entries = |snapshot: &PackedSnapshot| -> Vec<_> {
            snapshot.files().filter_map(|file| Some((file.tree()?, snapshot.key()))).collect()
        };
        update(&mut self.snapshots, before.into_iter().flat_map(entries), after.into_iter().flat_map(entries));
    }

    pub(super) fn update_job(&mut self, before: Option<&Job>, after: Option<&Job>) {
        let entries = |job: &Job| -> Vec<_> {
            job.files().filter(|_| job.is_running()).filter_map(|file| Some((file.tree()?, job.meta.uid))).collect()
        };
        update(&mut self.running_jobs, before.into_iter().flat_map(entries), after.into_iter().flat_map(entries));
    }
}

fn update<T: Ord + Clone, I: IntoIterator<Item = (Uid, T)>>(index: &mut OrdMap<Uid, BTreeSet<T>>, before: I, after: I) {
    for (tree, user) in before {
        let mut users = index.remove(&tree).unwrap_or_default();
        users.remove(&user);
        index.extend((!users.is_empty()).then_some((tree, users)));
    }
    for (tree, user) in after {
        index.entry(tree).or_default().insert(user);
    }
}

impl Cluster {
    /// Whether the cluster version has snapshots as layers and with memory.
    pub fn has_layers(&self) -> bool {
        self.info.is_some_and(|info| info.version >= 4)
    }

    pub fn volumes_in_tree(&self, tree: Uid) -> impl Iterator<Item = &Volume> {
        let uids = self.storage.index.trees.volumes.get(&tree).into_iter().flatten();
        uids.filter_map(|uid| self.volumes.get(uid)).map(AsRef::as_ref)
    }

    /// Each with its disk in that tree.
    pub fn snapshots_in_tree(&self, tree: Uid) -> impl Iterator<Item = (&PackedSnapshot, SnapshotDisk)> {
        self.storage.index.trees.snapshots.get(&tree).into_iter().flatten().filter_map(move |key| {
            let snapshot = self.storage.snapshots.get(key)?;
            Some((&**snapshot, snapshot.unpack().disks.into_iter().find(|disk| disk.file.tree() == Some(tree))?))
        })
    }

    /// Only running ones.
    pub fn jobs_in_tree(&self, tree: Uid) -> impl Iterator<Item = &Job> {
        let uids = self.storage.index.trees.running_jobs.get(&tree).into_iter().flatten();
        uids.filter_map(|uid| self.storage.jobs.get(uid)).map(AsRef::as_ref)
    }

    /// The space of the snapshots that go with a disk to this pool of this host; none if none do.
    pub fn carried_snapshots(&self, source: &DiskFile, pool: &Name, host: &Host) -> Option<Bytes> {
        let are_files = !self.is_group(pool) && !self.is_group(&source.pool);
        let tree = source.tree().filter(|_| are_files && self.can_hold_layers(pool, host))?;
        self.snapshots_in_tree(tree).map(|(_, disk)| disk.stored).reduce(Bytes::saturating_add)
    }

    /// A layer would not have the space that a preallocated disk has reserved.
    pub(crate) fn can_hold_layers(&self, pool: &Name, host: &Host) -> bool {
        self.pool(pool)
            .is_some_and(|pool| pool.spec.kind.is_group() || pool.spec.kind.has_overlays() && !pool.spec.preallocates)
            && self.are_users_upgraded(pool, host)
    }

    /// Whether every host that can open what this one writes into a pool knows layers and saved memory.
    pub(crate) fn are_users_upgraded(&self, pool: &Name, host: &Host) -> bool {
        let has_old_user = self
            .pool(pool)
            .filter(|pool| pool.spec.kind.is_shared())
            .is_some_and(|pool| self.hosts_before_release_0_4().any(|other| self.pool_space(pool, other).is_ok()));
        self.has_layers() && host.inventory.has_release_0_4() && !has_old_user
    }

    /// The trees in use from which files are to be removed.
    pub fn trees_to_merge(&self) -> impl Iterator<Item = Uid> {
        let has_removal = |tree: &Uid| self.jobs_in_tree(*tree).any(|job| job.deleted_file().is_some());
        let trees = self.storage.index.trees.running_jobs.keys().copied();
        trees.filter(|tree| self.is_tree_in_use(*tree)).filter(has_removal)
    }

    /// What a merge of this tree waits for, as a clause.
    pub fn merge_obstacle(&self, tree: Uid) -> Option<String> {
        for job in self.jobs_in_tree(tree) {
            let Some(file) = job.deleted_file() else {
                return Some(self.claim_of_job(job).reason());
            };
            if self.pool(&file.pool).is_some_and(|pool| pool.group.may_have_unknown_turn) {
                return Some("a host may still work for the original of this cluster".into());
            }
            let migrations = file.host.into_iter().flat_map(|host| self.migrations_under_way_on(host));
            let mut spare = migrations.flat_map(|migration| spare_files(migration));
            if self.is_file_of_evicted_domain(file) || spare.any(|spare| spare.tree() == Some(tree)) {
                return Some("a migration still uses its layers".into());
            }
        }
        let volume = self.volumes_in_tree(tree).next()?;
        if let Some(reason) = self.describe_stale_writer(volume) {
            return Some(reason);
        }
        let vm = self.vms.get(&volume.holder?)?;
        if vm.detaching.iter().any(|device| device.key().volume() == Some(volume.uid())) {
            return Some(format!("VM {} has not released the volume yet", vm.meta.name));
        }
        // A job would keep it from being placed, as after a failover.
        if vm.assignment.is_none() {
            return Some(format!("VM {} has no host", vm.meta.name));
        }
        self.claim_against(vm.uid(), Operation::ScheduledBackup).map(|claim| claim.reason())
    }

    /// Whether the task of a job must not be sent yet, because of others who use its layers.
    pub fn waits_for_layers(&self, job: &Job) -> bool {
        let mut trees = job.files().filter_map(DiskFile::tree);
        if job.deleted_file().is_some() {
            return trees.any(|tree| self.is_tree_in_use(tree) || self.merge_obstacle(tree).is_some());
        }
        !job.is_merge() && !job.is_cancelled && trees.any(|tree| self.jobs_in_tree(tree).any(Job::is_merge))
    }

    /// Whether a job is a merge for whose end a reader of its layers waits.
    pub(crate) fn holds_up_reader(&self, job: &Job) -> bool {
        let tree = job.files().next().and_then(DiskFile::tree).filter(|_| job.is_merge());
        tree.is_some_and(|tree| self.jobs_in_tree(tree).any(|other| !other.copies.is_empty()))
    }

    fn is_tree_in_use(&self, tree: Uid) -> bool {
        let index = &self.storage.index.trees;
        index.volumes.contains_key(&tree) || index.snapshots.contains_key(&tree)
    }
}

impl VolumeObstacle {
    /// For a host that would have to open a disk in this pool and tree.
    pub(crate) fn of_layers(pool: &Name, tree: Option<Uid>, host: &Host) -> Option<Self> {
        (tree.is_some() && !host.inventory.has_release_0_4()).then(|| Self::PoolUnavailable {
            pool: pool.clone(),
            reason: "its daemon cannot open disks with layers; upgrade berth-hostd".into(),
        })
    }
}
