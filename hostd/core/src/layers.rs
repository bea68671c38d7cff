//! Which layers make up a disk and its snapshots (decision 45).
//!
//! A layer has what was written after the one below it was sealed. Disks and snapshots are names of layers, and read through
//! all that lie below. A revert puts a second layer on a sealed one, so they form a tree (invariant: Named layers read the same).

use std::collections::{BTreeMap, BTreeSet};

use berth_model::storage::InTree;
use berth_model::{Bytes, Revision, Uid};
use serde::{Deserialize, Serialize};

/// A later layer has a higher number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Layer(pub u64);

impl Layer {
    /// The file that the disk was before its first snapshot.
    pub const BASE: Self = Self(0);
}

/// Stored as JSON in the pool, so fields may be added but not changed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LayerTree {
    /// For each layer but the base.
    below: BTreeMap<Layer, Layer>,
    /// Nothing lies on their layers. After a revert there are two, until the old one is removed.
    disks: BTreeMap<Uid, Layer>,
    snapshots: BTreeMap<Uid, Layer>,
    /// Of the latest job or placement that has used it.
    revision: Revision,
    /// Whether a guest may have got its disk since that job.
    is_closed: bool,
}

/// Writes the data of `upper` into `lower`, which no other layer reads and which has no name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Merge {
    pub lower: Layer,
    pub upper: Layer,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LayerError {
    #[error("a later job or a guest has used them since this job began")]
    Outdated,
    #[error("they do not include {0}; if the controllers were restored from a backup, it was deleted after that")]
    Unknown(Uid),
    #[error("a disk can have at most {} layers; delete a snapshot, or name a pool for a copy", InTree::MAX_LAYERS)]
    TooMany,
    #[error("their list contradicts itself or the running guest")]
    Inconsistent,
}

impl LayerTree {
    /// Of a disk that has had no snapshot.
    pub fn of_disk(disk: Uid) -> Self {
        Self { disks: [(disk, Layer::BASE)].into(), ..Self::default() }
    }

    /// For a list that was read or received.
    pub fn validate(&self) -> Result<(), LayerError> {
        let exists = |layer: &Layer| *layer == Layer::BASE || self.below.contains_key(layer);
        let is_valid = self.below.iter().all(|(upper, lower)| lower < upper && exists(lower))
            && self.named_layers().all(|layer| exists(&layer))
            && self.named_layers().collect::<BTreeSet<_>>().len() == self.named_layers().count()
            && self.disks.values().all(|top| self.above(*top).next().is_none());
        if is_valid { Ok(()) } else { Err(LayerError::Inconsistent) }
    }

    pub fn is_empty(&self) -> bool {
        self.named_layers().next().is_none()
    }

    pub fn layer_of(&self, name: Uid) -> Result<Layer, LayerError> {
        self.disks.get(&name).or_else(|| self.snapshots.get(&name)).copied().ok_or(LayerError::Unknown(name))
    }

    pub fn disk_at(&self, top: Layer) -> Option<Uid> {
        self.disks.iter().find_map(|(disk, layer)| (*layer == top).then_some(*disk))
    }

    pub fn disks(&self) -> impl Iterator<Item = Uid> {
        self.disks.keys().copied()
    }

    pub fn snapshots(&self) -> impl Iterator<Item = Uid> {
        self.snapshots.keys().copied()
    }

    /// This layer, and then those below it.
    pub fn chain(&self, top: Layer) -> impl Iterator<Item = Layer> {
        std::iter::successors(Some(top), |layer| self.below.get(layer).copied())
    }

    /// All that a name reads.
    pub fn layers(&self) -> BTreeSet<Layer> {
        self.named_layers().flat_map(|layer| self.chain(layer)).collect()
    }

    /// Lets the job with this revision change it, and no earlier one (invariant: Outdated jobs change no layers).
    pub fn claim(&mut self, job: Revision) -> Result<(), LayerError> {
        if job < self.revision || job == self.revision && self.is_closed {
            return Err(LayerError::Outdated);
        }
        (self.revision, self.is_closed) = (job, false);
        Ok(())
    }

    /// Ends all claims before a guest of this placement gets the disk.
    pub fn close(&mut self, placement: Revision) {
        (self.revision, self.is_closed) = (self.revision.max(placement), true);
    }

    /// Makes `disk` the name of a new, empty layer on that of `source`: of a snapshot for a revert, or of the disk itself.
    /// Returns the layer below it.
    pub fn add_layer(&mut self, source: Uid, disk: Uid, new: Layer) -> Result<Layer, LayerError> {
        let lower = self.layer_of(source)?;
        if self.chain(lower).count() >= InTree::MAX_LAYERS {
            return Err(LayerError::TooMany);
        }
        self.below.insert(new, lower);
        self.disks.insert(disk, new);
        Ok(lower)
    }

    /// Names the layer below the top of a disk, once no guest writes to it any more.
    pub fn name_snapshot(&mut self, snapshot: Uid, disk: Uid, sealed: Layer) -> Result<(), LayerError> {
        if self.below.get(&self.layer_of(disk)?) != Some(&sealed) {
            return Err(LayerError::Inconsistent);
        }
        self.snapshots.insert(snapshot, sealed);
        Ok(())
    }

    /// Also forgets the layers that no other name reads.
    pub fn remove(&mut self, name: Uid) {
        self.disks.remove(&name);
        self.snapshots.remove(&name);
        self.forget_unread_layers();
    }

    pub fn remove_snapshots(&mut self) {
        self.snapshots.clear();
        self.forget_unread_layers();
    }

    /// The lowest first, so that no data is copied twice.
    pub fn merges(&self) -> impl Iterator<Item = Merge> {
        self.layers().into_iter().filter_map(|lower| {
            let [upper] = self.above(lower).collect::<Vec<_>>()[..] else { return None };
            self.named_layers().all(|named| named != lower).then_some(Merge { lower, upper })
        })
    }

    /// Notes that the layer below `upper` has all its data, and takes its place.
    pub fn finish_merge(&mut self, upper: Layer) -> Result<(), LayerError> {
        let merge = self.merges().find(|merge| merge.upper == upper).ok_or(LayerError::Inconsistent)?;
        self.below.remove(&upper);
        let references = self.below.values_mut().chain(self.disks.values_mut()).chain(self.snapshots.values_mut());
        references.filter(|layer| **layer == upper).for_each(|layer| *layer = merge.lower);
        Ok(())
    }

    /// Makes the chain of a disk the one that its guest has. A layer that the guest lacks was merged, or never got a write.
    pub fn follow_guest(&mut self, disk: Uid, open: &[Layer]) -> Result<(), LayerError> {
        let unused: Vec<Layer> = self.chain(self.layer_of(disk)?).filter(|layer| !open.contains(layer)).collect();
        unused.into_iter().try_for_each(|layer| self.finish_merge(layer))?;
        if self.chain(self.layer_of(disk)?).eq(open.iter().copied()) { Ok(()) } else { Err(LayerError::Inconsistent) }
    }

    /// The tree of a copy of `source`, which is its only disk and is named `disk`.
    pub fn for_copy(&self, source: Uid, disk: Uid, with_snapshots: bool) -> Result<Self, LayerError> {
        let snapshots = if with_snapshots { self.snapshots.clone() } else { BTreeMap::new() };
        let disks = [(disk, self.layer_of(source)?)].into();
        let mut copy = Self { below: self.below.clone(), disks, snapshots, ..Self::default() };
        copy.forget_unread_layers();
        copy.validate().map(|()| copy)
    }

    /// The space that a name takes. A layer counts for the oldest name that reads it.
    pub fn share_of(&self, name: Uid, size_of: impl Fn(Layer) -> Bytes) -> Result<Bytes, LayerError> {
        let own = self.layer_of(name)?;
        let older = self.named_layers().filter(|layer| *layer < own);
        let counted: BTreeSet<Layer> = older.flat_map(|layer| self.chain(layer)).collect();
        Ok(self.chain(own).filter(|layer| !counted.contains(layer)).map(size_of).fold(Bytes(0), Bytes::saturating_add))
    }

    fn named_layers(&self) -> impl Iterator<Item = Layer> {
        self.disks.values().chain(self.snapshots.values()).copied()
    }

    fn above(&self, layer: Layer) -> impl Iterator<Item = Layer> {
        self.below.iter().filter(move |(_, lower)| **lower == layer).map(|(upper, _)| *upper)
    }

    fn forget_unread_layers(&mut self) {
        let read = self.layers();
        self.below.retain(|layer, _| read.contains(layer));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The blocks that a layer has, each with the number of the step that wrote it.
    type Blocks = BTreeMap<u8, u64>;

    fn name(number: u64) -> Uid {
        format!("name-{number}").parse().unwrap()
    }

    fn read(tree: &LayerTree, files: &BTreeMap<Layer, Blocks>, name: Uid) -> Blocks {
        let chain: Vec<_> = tree.chain(tree.layer_of(name).unwrap()).collect();
        chain.iter().rev().filter_map(|layer| files.get(layer)).flat_map(Clone::clone).collect()
    }

    proptest! {
        #[test]
        fn names_read_as_plain_copies(steps in prop::collection::vec((0..7_u8, any::<u8>()), 0..80)) {
            let (mut disk, mut tree, mut files) = (name(0), LayerTree::of_disk(name(0)), BTreeMap::<Layer, Blocks>::new());
            let mut copies = BTreeMap::from([(disk, Blocks::new())]);
            for (number, (action, choice)) in (1..).zip(steps) {
                let snapshot = tree.snapshots().nth(usize::from(choice) % tree.snapshots().count().max(1));
                let merge = tree.merges().next();
                match (action, snapshot, merge) {
                    (0 | 1, ..) if let Ok(sealed) = tree.add_layer(disk, disk, Layer(number)) => {
                        tree.name_snapshot(name(number), disk, sealed).unwrap();
                        copies.insert(name(number), copies[&disk].clone());
                    }
                    (2, Some(snapshot), _) if tree.add_layer(snapshot, name(number), Layer(number)).is_ok() => {
                        tree.remove(disk);
                        copies.remove(&std::mem::replace(&mut disk, name(number)));
                        copies.insert(disk, copies[&snapshot].clone());
                    }
                    (3, Some(snapshot), _) => {
                        tree.remove(snapshot);
                        copies.remove(&snapshot);
                    }
                    (4, _, Some(Merge { lower, upper })) => {
                        let data = files.get(&upper).cloned().unwrap_or_default();
                        files.entry(lower).or_default().extend(data);
                        // Every other merge is interrupted.
                        if choice % 2 == 0 {
                            tree.finish_merge(upper).unwrap();
                        }
                    }
                    _ => {
                        files.entry(tree.layer_of(disk).unwrap()).or_default().insert(choice % 8, number);
                        copies.get_mut(&disk).unwrap().insert(choice % 8, number);
                    }
                }
                prop_assert_eq!(tree.validate(), Ok(()));
                for (name, copy) in &copies {
                    prop_assert_eq!(&read(&tree, &files, *name), copy);
                }
                let shares: u64 = copies.keys().map(|name| tree.share_of(*name, |_| Bytes(1)).unwrap().0).sum();
                prop_assert_eq!(shares, tree.below.len() as u64 + 1);
            }
        }
    }

    #[test]
    fn guest_or_later_job_ends_a_claim() {
        let mut tree = LayerTree::of_disk(name(0));
        assert_eq!([5, 5, 4].map(|job| tree.claim(Revision(job)).is_ok()), [true, true, false]);
        tree.close(Revision(2));
        assert_eq!([5, 6].map(|job| tree.claim(Revision(job)).is_ok()), [false, true]);
        tree.close(Revision(9));
        assert_eq!([8, 10].map(|job| tree.claim(Revision(job)).is_ok()), [false, true]);
    }

    #[test]
    fn list_follows_a_guest_but_gives_up_no_snapshot() {
        let mut tree = LayerTree::of_disk(name(0));
        tree.add_layer(name(0), name(0), Layer(1)).unwrap();
        let mut unswitched = tree.clone();
        unswitched.follow_guest(name(0), &[Layer::BASE]).unwrap();
        assert_eq!(unswitched, LayerTree::of_disk(name(0)));
        tree.name_snapshot(name(1), name(0), Layer::BASE).unwrap();
        assert_eq!(tree.follow_guest(name(0), &[Layer::BASE]), Err(LayerError::Inconsistent));
    }
}
