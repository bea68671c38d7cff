//! The volumes of a tree of layers in a shared group. The list is in the notes of the base, and stays there when it is empty.

use std::path::{Path, PathBuf};

use berth_host::layers::{Layer, LayerTree};
use berth_model::{Bytes, Revision};

use super::{Store, TreeFiles, encode_list};
use crate::StorageError;
use crate::pool::group::notes::Note;
use crate::pool::group::{check_room, layer_name, layer_of};

pub(super) struct InGroup<'a>(pub(super) &'a TreeFiles);

impl InGroup<'_> {
    fn list(&self) -> Note {
        Note::new(&self.0.pool, &format!("{}.list", self.0.id)).expect("the list has a place in the notes")
    }
}

impl Store for InGroup<'_> {
    fn path_of(&self, layer: Layer) -> PathBuf {
        self.0.pool.join(layer_name(self.0.id, layer))
    }

    fn layer_at(&self, path: &Path) -> Option<Layer> {
        layer_of(self.0.id, path.strip_prefix(&self.0.pool).ok()?.to_str()?)
    }

    /// A job has one volume, to which a guest may have switched in an earlier attempt.
    fn next_layer(&self, tree: &LayerTree, _: u64, job: Revision) -> Result<Layer, StorageError> {
        if tree.layers().contains(&Layer(job.0)) {
            return Err(StorageError::Pool("the snapshot was interrupted; repeat it".into()));
        }
        Ok(Layer(job.0))
    }

    fn provide(&self, path: &Path, size: Bytes) -> Result<(), StorageError> {
        check_room(path, size)
    }

    fn begin_with(&self, _: u64, tree: &LayerTree) -> Result<(), StorageError> {
        if self.read_version()?.is_some() { Ok(()) } else { self.write_version(1, tree).map(drop) }
    }

    fn read_version(&self) -> Result<Option<(u64, LayerTree)>, StorageError> {
        if !self.list().is_mapped() && !self.path_of(Layer::BASE).exists() {
            return Ok(None);
        }
        let stored = self.list().read()?;
        stored.content.map(|json| Ok((stored.number, self.0.parse_list(&json)?))).transpose()
    }

    /// A conflict is an error, because the change may have been stored nevertheless.
    fn write_version(&self, version: u64, tree: &LayerTree) -> Result<bool, StorageError> {
        self.list().replace(version - 1, Some(&encode_list(tree))).map(|()| true)
    }
}
