//! The trees of layers in pools, with the lists of the real daemon. The content of each name stays a file of the simulation.

use std::collections::{BTreeMap, BTreeSet};

use berth_host::layers::{Layer, LayerError, LayerTree};
use berth_model::storage::{CopiedDisk, CopyTask, DiskLocation, JobResult, MergeTask, SnapshotConsistency};
use berth_model::{Bytes, Revision, Uid};

use super::FileKey;
use super::data::ONE_WRITER;
use super::tasks::{Attempt, failed, provenance};
use crate::tally::EventGroup;
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct Trees {
    /// By the key of the disk with which each began.
    lists: BTreeMap<FileKey, LayerTree>,
    last_layer: u64,
    /// The snapshots that were copied with their disk.
    copied: BTreeSet<Uid>,
}

impl FileKey {
    fn of_disk(&self, id: Uid) -> Self {
        Self { id, sealed_in: None, ..self.clone() }
    }

    /// For the key of a tree.
    fn of_snapshot(&self, id: Uid) -> Self {
        Self { id, sealed_in: Some(self.id), ..self.clone() }
    }
}

impl Trees {
    /// The tree that has this file.
    pub(super) fn key_of(&self, file: &FileKey) -> Option<FileKey> {
        let has_disk = |(key, tree): &(&FileKey, &LayerTree)| {
            key.host == file.host && key.pool == file.pool && tree.layer_of(file.id).is_ok()
        };
        file.sealed_in
            .map(|tree| file.of_disk(tree))
            .or_else(|| self.lists.iter().find(has_disk).map(|(key, _)| key.clone()))
    }

    pub(super) fn is_copied_snapshot_of(&self, file: &FileKey, disk: &FileKey) -> bool {
        self.copied.contains(&file.id) && self.key_of(disk).is_some_and(|tree| *file == tree.of_snapshot(file.id))
    }

    pub(super) fn close(&mut self, disk: &FileKey, placement: Revision) {
        if let Some(tree) = self.key_of(disk).and_then(|key| self.lists.get_mut(&key)) {
            tree.close(placement);
        }
    }

    pub(super) fn remove(&mut self, file: &FileKey) {
        if let Some(tree) = self.key_of(file).and_then(|key| self.lists.get_mut(&key)) {
            tree.remove(file.id);
            self.lists.retain(|_, tree| !tree.is_empty());
        }
    }
}

impl World {
    /// What the end of a copy does to trees.
    pub(super) fn add_to_tree(
        &mut self,
        copy: &CopyTask,
        source: Option<&FileKey>,
        target: &FileKey,
    ) -> Result<(), LayerError> {
        let Some((id, source)) = copy.target.file.tree().zip(source) else { return Ok(()) };
        if copy.carries_snapshots() {
            self.copy_tree(source, target);
            return Ok(());
        }
        let trees = &mut self.storage.trees;
        trees.last_layer += 1;
        let tree = trees.lists.entry(target.of_disk(id)).or_insert_with(|| LayerTree::of_disk(id));
        tree.claim(copy.revision)?;
        if copy.is_snapshot {
            let sealed = tree.add_layer(source.id, source.id, Layer(trees.last_layer))?;
            tree.name_snapshot(target.id, source.id, sealed)?;
        } else {
            tree.add_layer(source.id, target.id, Layer(trees.last_layer))?;
        }
        self.checker
            .count_event(EventGroup::Storage, if copy.is_snapshot { "layer sealed" } else { "revert to layer" });
        Ok(())
    }

    pub(super) fn copy_tree(&mut self, source: &FileKey, target: &FileKey) {
        let Some(key) = self.storage.trees.key_of(source) else { return };
        let tree = self.storage.trees.lists[&key].for_copy(source.id, target.id, true).expect("the tree has this disk");
        for snapshot in tree.snapshots() {
            self.storage.trees.copied.insert(snapshot);
            let file = self.storage.files.get(&key.of_snapshot(snapshot)).cloned();
            self.storage.files.extend(file.map(|file| (target.of_snapshot(snapshot), file)));
        }
        self.storage.trees.lists.insert(target.clone(), tree);
        self.checker.count_event(EventGroup::Storage, "snapshots carried");
    }

    pub(super) fn remove_snapshots_of_tree(&mut self, host: usize, member: &DiskLocation) {
        let Some(tree) = member.file.tree().map(|id| FileKey::of(member, host).of_disk(id)) else { return };
        let snapshots: Vec<_> =
            self.storage.files.keys().filter(|file| **file == tree.of_snapshot(file.id)).cloned().collect();
        for snapshot in snapshots {
            self.remove_file(&snapshot);
        }
    }

    /// One attempt merges one layer.
    pub(super) fn merge_layers(&mut self, host: usize, task: &MergeTask, is_cancelled: bool) -> Attempt {
        let disks = vec![CopiedDisk { provenance: provenance(), stored: Bytes::mib(2) }; task.kept.len()];
        let done = Attempt::Ended(JobResult::Copied { disks, consistency: SnapshotConsistency::Offline });
        let key = task.removed.first().and_then(|file| Some(FileKey::of(file, host).of_disk(file.file.tree()?)));
        let Some(key) = key else { return done };
        if is_cancelled || !self.can_reach(host, &key) || self.is_unlucky(host) {
            return failed("it was cancelled, or the pool is full");
        }
        if let Some(Err(error)) = self.storage.trees.lists.get_mut(&key).map(|tree| tree.claim(task.revision)) {
            return failed(&error.to_string());
        }
        for location in &task.removed {
            self.remove_file(&FileKey::of(location, host));
        }
        let Some(tree) = self.storage.trees.lists.get_mut(&key) else { return done };
        let Some(merge) = tree.merges().next() else { return done };
        tree.finish_merge(merge.upper).expect("the tree has named this merge");
        self.checker.count_event(EventGroup::Storage, "layer merged");
        for disk in tree.disks().map(|id| key.of_disk(id)).collect::<Vec<_>>() {
            let other = self.storage.users_of(&disk).find(|(on, vm, _)| (*on, Some(*vm)) != (host, task.vm));
            if let Some((on, vm, _)) = other.filter(|_| self.restored_at == 0) {
                self.checker
                    .record_violation(ONE_WRITER, format_args!("host {host} merges {key:?} under {vm} on host {on}"));
            }
        }
        Attempt::Continues(self.side_rng.within(20..3000))
    }
}
