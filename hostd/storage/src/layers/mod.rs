//! A tree of layers and its list, in a directory (decision 45) or in a volume group (decision 48).

mod change;
mod copy;
mod in_directory;
mod in_group;
#[cfg(test)]
mod tests;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use berth_host::layers::{Layer, LayerError, LayerTree};
use berth_model::storage::VolumeGroup;
use berth_model::{Bytes, Revision, Uid};

pub use self::copy::{Piece, Pieces, Selection, TreeReceiver};
use self::in_directory::InDirectory;
use self::in_group::InGroup;
use crate::StorageError;
use crate::directory::Directory;
use crate::pool::group;
use crate::sidecar::Sidecar;

const DIRECTORY_SUFFIX: &str = ".layers";
/// Others write the list rarely, so more conflicts in a row mean that the file system shows outdated directories.
const MAX_ATTEMPTS: usize = 10;

/// A tree, whether it exists or not. Calls block.
#[derive(Clone, Debug)]
pub struct TreeFiles {
    pool: PathBuf,
    id: Uid,
}

/// What differs between the kinds of pools. In a group, the leader has the volumes removed.
trait Store {
    fn path_of(&self, layer: Layer) -> PathBuf;
    fn layer_at(&self, path: &Path) -> Option<Layer>;
    /// For the list with this version.
    fn next_layer(&self, tree: &LayerTree, version: u64, job: Revision) -> Result<Layer, StorageError>;
    /// Makes the place of a new layer ready for `qemu-img`.
    fn provide(&self, path: &Path, size: Bytes) -> Result<(), StorageError>;
    fn begin_with(&self, version: u64, tree: &LayerTree) -> Result<(), StorageError>;
    fn read_version(&self) -> Result<Option<(u64, LayerTree)>, StorageError>;
    /// Returns false if there is this version or a later one already.
    fn write_version(&self, version: u64, tree: &LayerTree) -> Result<bool, StorageError>;

    fn remove_outdated_files(&self, _version: u64, _tree: &LayerTree) -> Result<(), StorageError> {
        Ok(())
    }

    fn remove_directory(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn destroy(&self) -> Result<(), StorageError> {
        Ok(())
    }
}

impl TreeFiles {
    pub fn new(pool: &Path, id: Uid) -> Self {
        Self { pool: pool.into(), id }
    }

    /// The disk whose top layer has this path, if it is in a tree.
    pub fn disk_at(path: &Path) -> Option<Uid> {
        let parent = path.parent()?;
        let files = match parent.file_name()?.to_str()?.strip_suffix(DIRECTORY_SUFFIX) {
            Some(id) => Self::new(parent.parent()?, id.parse().ok()?),
            None => Self::new(parent, path.file_stem()?.to_str()?.parse().ok()?),
        };
        files.read().ok()??.disk_at(files.layer_at(path)?)
    }

    pub fn directory_path(&self) -> PathBuf {
        self.pool.join(format!("{}{DIRECTORY_SUFFIX}", self.id))
    }

    pub fn path_of(&self, layer: Layer) -> PathBuf {
        self.store().path_of(layer)
    }

    pub fn layer_at(&self, path: &Path) -> Option<Layer> {
        self.store().layer_at(path)
    }

    /// The top first.
    pub fn paths_of(&self, tree: &LayerTree, top: Layer) -> Vec<PathBuf> {
        tree.chain(top).map(|layer| self.path_of(layer)).collect()
    }

    /// `None` if the disk has never had a snapshot. If the list is lost, the tree is empty.
    pub fn read(&self) -> Result<Option<LayerTree>, StorageError> {
        Ok(self.store().read_version()?.map(|(_, tree)| tree))
    }

    /// Changes the list for a job, unless that is outdated.
    pub fn change<T>(
        &self,
        job: Revision,
        change: impl Fn(&mut LayerTree) -> Result<T, LayerError>,
    ) -> Result<T, StorageError> {
        self.update(|tree, _| tree.claim(job).and_then(|()| change(tree)).map_err(|error| self.error(error)))
    }

    /// The space of a disk or a snapshot, with its saved memory.
    pub fn stored(&self, name: Uid) -> Result<Bytes, StorageError> {
        let layers = self.read()?.unwrap_or_default().share_of(name, |layer| space_of(&self.path_of(layer)));
        let memory = space_of(&self.directory_path().join(Sidecar::Memory.name(name)));
        Ok(layers.map_err(|error| self.error(error))?.saturating_add(memory))
    }

    /// Removes a name with the layers that only it reads, and with the last name the tree. Returns whether it existed.
    pub(crate) fn remove(&self, name: Uid) -> Result<bool, StorageError> {
        if self.read()?.is_none_or(|tree| tree.layer_of(name).is_err()) {
            return Ok(false);
        }
        self.shrink(|tree| tree.remove(name)).map(|()| true)
    }

    /// Also completes a removal of the whole tree that was interrupted.
    pub fn remove_snapshots(&self) -> Result<(), StorageError> {
        match self.read()? {
            Some(tree) if tree.is_empty() => self.store().destroy(),
            Some(_) => self.shrink(LayerTree::remove_snapshots),
            None => self.store().remove_directory(),
        }
    }

    /// Gives a disk its list, unless it has one.
    pub fn begin(&self) -> Result<(), StorageError> {
        self.store().begin_with(1, &LayerTree::of_disk(self.id))
    }

    pub(crate) fn directory(&self) -> Result<Option<Directory>, StorageError> {
        match Directory::open(&self.directory_path()) {
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            other => other.map(Some),
        }
    }

    pub fn error(&self, source: LayerError) -> StorageError {
        StorageError::Layers { path: self.directory_path(), source }
    }

    fn is_in_group(&self) -> bool {
        VolumeGroup::has_path(&self.pool)
    }

    fn store(&self) -> Box<dyn Store + '_> {
        if self.is_in_group() { Box::new(InGroup(self)) } else { Box::new(InDirectory(self)) }
    }

    fn shrink(&self, remove: impl Fn(&mut LayerTree)) -> Result<(), StorageError> {
        let is_empty = self.update(|tree, _| {
            remove(tree);
            Ok(tree.is_empty())
        })?;
        if is_empty { self.store().destroy() } else { Ok(()) }
    }

    /// `change` also gets the version that the list will have, and is repeated if another writer was quicker.
    fn update<T>(&self, change: impl Fn(&mut LayerTree, u64) -> Result<T, StorageError>) -> Result<T, StorageError> {
        for _ in 0..MAX_ATTEMPTS {
            let found = self.store().read_version()?.filter(|(_, tree)| !tree.is_empty());
            let (version, before) = found.ok_or_else(|| StorageError::DiskMissing(self.directory_path()))?;
            let mut tree = before.clone();
            let result = change(&mut tree, version + 1)?;
            tree.validate().map_err(|error| self.error(error))?;
            if tree == before {
                return self.store().remove_outdated_files(version, &tree).map(|()| result);
            }
            if self.store().write_version(version + 1, &tree)? {
                return self.store().remove_outdated_files(version + 1, &tree).map(|()| result);
            }
        }
        Err(self.unsettled_error())
    }

    fn parse_list(&self, json: &[u8]) -> Result<LayerTree, StorageError> {
        let tree: LayerTree = serde_json::from_slice(json).map_err(|_| self.error(LayerError::Inconsistent))?;
        tree.validate().map(|()| tree).map_err(|error| self.error(error))
    }

    fn unsettled_error(&self) -> StorageError {
        StorageError::Pool(format!("the list in {} keeps changing; try again", self.directory_path().display()))
    }
}

fn encode_list(tree: &LayerTree) -> Vec<u8> {
    serde_json::to_vec_pretty(tree).expect("plain values can be encoded as JSON")
}

/// 0 for a missing file.
pub(crate) fn space_of(path: &Path) -> Bytes {
    if VolumeGroup::has_path(path) {
        return group::volume_size(path).unwrap_or_default();
    }
    Bytes(path.symlink_metadata().map_or(0, |file| file.blocks() * 512))
}
