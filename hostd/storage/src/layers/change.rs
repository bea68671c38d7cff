//! Adds and merges layers. Each step leaves a list by which every name reads as before.

use std::path::Path;

use berth_host::layers::{Layer, LayerTree, Merge};
use berth_model::{Bytes, Revision, Uid};

use super::{TreeFiles, space_of};
use crate::directory::{self, Directory};
use crate::disk::Content;
use crate::format::{self, ImageFormat};
use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::overlay::read_header;
use crate::pool::group;
use crate::{StorageError, layout, qemu_img};

/// A merge leaves this part of its pool to the guests, which would be paused without it.
const RESERVED_PERCENT: u64 = 2;
const RESERVED_BYTES: (u64, u64) = (32 << 20, 8 << 30);

impl TreeFiles {
    /// Puts an empty layer on a disk whose guest still writes to its top, and has removed the dirty bitmaps from that. Returns
    /// the old top and the new one.
    pub fn cover_open_disk(&self, job: Revision, disk: Uid, size: Bytes) -> Result<(Layer, Layer), StorageError> {
        self.add_layer(job, (disk, disk), size, |_, _| Ok(()))
    }

    /// For a disk that no guest has.
    pub fn take_snapshot(&self, job: Revision, disk: Uid, snapshot: Uid, size: Bytes) -> Result<(), StorageError> {
        let (sealed, _) = self.add_layer(job, (disk, disk), size, |from, to| self.move_bitmaps(from, to))?;
        self.change(job, |tree| tree.name_snapshot(snapshot, disk, sealed))
    }

    /// Creates a disk that reads as a snapshot.
    pub fn revert(&self, job: Revision, snapshot: Uid, disk: Uid, size: Bytes) -> Result<(), StorageError> {
        self.add_layer(job, (snapshot, disk), size, |_, _| Ok(())).map(drop)
    }

    /// Call this before a guest gets the disk, and read the list only afterwards.
    pub fn close(&self, placement: Revision) -> Result<(), StorageError> {
        let merges = self.update(|tree, _| {
            tree.close(placement);
            Ok(tree.merges().collect::<Vec<_>>())
        })?;
        // A crash at the end of a merge leaves them, and QEMU could then not grow that layer for the next attempt.
        for merge in merges.into_iter().filter(|_| !self.is_in_group()) {
            if let Err(error) = qemu_img::remove_bitmaps(&self.path_of(merge.lower), |_| false) {
                tracing::warn!(%error, "cannot remove outdated dirty bitmaps from a layer");
            }
        }
        Ok(())
    }

    /// Does the work of a merge whose layers no guest has, but does not note it.
    pub fn merge_data(
        &self,
        tree: &LayerTree,
        merge: Merge,
        image: Option<&BaseImage>,
        monitor: &Monitor,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<(), StorageError> {
        let (upper, lower) = (self.path_of(merge.upper), self.path_of(merge.lower));
        let content = Content::of_chain(&self.paths_of(tree, merge.upper), image)?;
        qemu_img::remove_bitmaps(&lower, |_| false)?;
        qemu_img::commit(&content.options, space_of(&upper), monitor, &|| {
            if is_wanted() { self.check_space(None) } else { Err(StorageError::Cancelled) }
        })?;
        self.move_bitmaps(&upper, &lower)?;
        sync(&lower)
    }

    /// Fails if the pool has too little space for a merge to go on, or for this one to begin.
    pub fn check_space(&self, merge: Option<Merge>) -> Result<(), StorageError> {
        if self.is_in_group() {
            return merge.map_or(Ok(()), |merge| self.check_room(merge));
        }
        let space = Directory::open(&self.pool)?.total_and_free_bytes();
        let (capacity, free) = space.map_err(StorageError::io("reading the free space of", &self.pool))?;
        let size_of = |layer| space_of(&self.path_of(layer));
        // It needs more unless the upper layer only overwrites the lower one, which nobody knows in advance.
        let least = merge.map_or(0, |merge| size_of(merge.upper).saturating_sub(size_of(merge.lower)).0);
        let needed = least + (capacity / 100 * RESERVED_PERCENT).clamp(RESERVED_BYTES.0, RESERVED_BYTES.1);
        if free < needed { Err(StorageError::NoSpace { path: self.pool.clone(), free, needed }) } else { Ok(()) }
    }

    /// Writes the path of the layer below into each header but those that a guest has open. Only other programs read it,
    /// which is not worth a write without a lock in a group.
    pub fn correct_headers(&self, is_open: impl Fn(&Path) -> bool) -> Result<(), StorageError> {
        let tree = self.read()?.filter(|_| !self.is_in_group()).unwrap_or_default();
        for layer in tree.layers() {
            let [path, lower, ..] = &self.paths_of(&tree, layer)[..] else { continue };
            let header = directory::open_path(path).ok().and_then(|file| format::read_disk_header(&file).ok());
            let is_wrong =
                header.and_then(|header| header.backing).is_some_and(|named| Path::new(&named.name) != lower);
            if is_wrong
                && !is_open(path)
                && let Err(error) = qemu_img::set_backing_path(path, lower, ImageFormat::Qcow2)
            {
                tracing::info!(%error, "the header of a layer keeps an outdated path");
            }
        }
        Ok(())
    }

    fn check_room(&self, merge: Merge) -> Result<(), StorageError> {
        let upper = self.path_of(merge.upper);
        group::check_room(&self.path_of(merge.lower), read_header(&directory::open_path(&upper)?, &upper)?.virtual_size)
    }

    /// In a group, a guest on another host may have got the first of them by now. The next backup reads everything there.
    fn move_bitmaps(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        if self.is_in_group() { Ok(()) } else { qemu_img::move_bitmaps(from, to) }
    }

    /// `prepare` gets the lower file and the new one, before the list names that.
    fn add_layer(
        &self,
        job: Revision,
        (source, disk): (Uid, Uid),
        size: Bytes,
        prepare: impl Fn(&Path, &Path) -> Result<(), StorageError>,
    ) -> Result<(Layer, Layer), StorageError> {
        self.update(|tree, version| {
            let new = self.store().next_layer(tree, version, job)?;
            let lower =
                tree.claim(job).and_then(|()| tree.add_layer(source, disk, new)).map_err(|error| self.error(error))?;
            let (lower_path, path) = (self.path_of(lower), self.path_of(new));
            self.store().provide(&path, size)?;
            layout::write_layer(&path, &lower_path, size)?;
            prepare(&lower_path, &path)?;
            sync(&path).map(|()| (lower, new))
        })
    }
}

fn sync(path: &Path) -> Result<(), StorageError> {
    directory::open_path(path)?.sync_all().map_err(StorageError::io("syncing", path))
}
