//! Copies a tree of layers as a series of pieces: the list, and then each file without its zeros.
//!
//! The same pieces go to another pool, to the job of another host, and to the target of a migration. The receiver takes no
//! path from them, and only files that belong to the list.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use berth_host::layers::{LayerError, LayerTree};
use berth_model::vm::VmSpec;
use berth_model::{Bytes, Uid};

use super::in_directory::{LAYERS_PER_VERSION, layer_name};
use super::{TreeFiles, encode_list};
use crate::disk::Content;
use crate::images::BaseImage;
use crate::sidecar::Sidecar;
use crate::sparse::{self, Blocks};
use crate::{StorageError, directory, locks};

const LIST: &str = "list";
/// Large enough that waiting for the answer to each costs little.
const PIECE_BYTES: usize = 1 << 20;
/// Even zeros give a piece after this many bytes, so that the receiver hears from the sender.
const MAX_SILENT_BYTES: u64 = 64 << 20;

/// What is copied of a tree beside the lower layers of one name.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// Otherwise QEMU mirrors it.
    pub with_top: bool,
    pub with_snapshots: bool,
}

#[derive(Debug)]
pub struct Piece {
    /// Names its file.
    pub part: String,
    /// The last piece of a file is empty, and at its end.
    pub offset: u64,
    pub data: Vec<u8>,
    /// Of the file.
    pub size: u64,
}

/// The open files of a copy, to which nobody can write meanwhile.
#[derive(Debug)]
pub struct Pieces {
    list: Vec<u8>,
    files: Vec<(String, PathBuf, File)>,
}

impl TreeFiles {
    pub fn pieces(&self, name: Uid, selection: Selection) -> Result<Pieces, StorageError> {
        let tree = self.read()?.unwrap_or_else(|| LayerTree::of_disk(self.id));
        let tree = tree.for_copy(name, name, selection.with_snapshots).map_err(|error| self.error(error))?;
        let top = self.path_of(tree.layer_of(name).map_err(|error| self.error(error))?);
        let mut files = Vec::new();
        for (part, path) in self.parts(&tree) {
            let is_left_out = if self.layer_at(&path).is_some() {
                path == top && !selection.with_top
            } else {
                !path.try_exists().map_err(StorageError::io("opening", &path))?
            };
            if !is_left_out {
                let file = locks::lock(directory::open_path(&path)?, &path)?;
                files.push((part, path, file));
            }
        }
        Ok(Pieces { list: encode_list(&tree), files })
    }

    /// All files that a tree can have, by their names in pieces.
    fn parts(&self, tree: &LayerTree) -> BTreeMap<String, PathBuf> {
        let sidecars = tree
            .snapshots()
            .flat_map(|id| [Sidecar::Record, Sidecar::Firmware, Sidecar::Memory].map(|kind| kind.name(id)));
        let layers = tree.layers().into_iter().map(|layer| (layer_name(layer), self.path_of(layer)));
        layers.chain(sidecars.map(|name| (name.clone(), self.directory_path().join(name)))).collect()
    }
}

impl Pieces {
    /// About as much as the data of all pieces.
    pub fn size(&self) -> Bytes {
        self.files.iter().map(|(_, path, _)| super::space_of(path)).fold(Bytes(0), Bytes::saturating_add)
    }

    pub fn send<E: From<StorageError>>(self, mut send: impl FnMut(Piece) -> Result<(), E>) -> Result<(), E> {
        send(Piece { part: LIST.into(), offset: 0, size: self.list.len() as u64, data: self.list })?;
        for (part, path, file) in &self.files {
            let failed = |error| StorageError::io("reading", path)(error);
            let size = sparse::length_of(file).map_err(failed)?;
            let empty_at = |offset| Piece { part: part.clone(), offset, data: Vec::new(), size };
            let mut piece = empty_at(0);
            for block in Blocks::new(file, size) {
                let (offset, data) = block.map_err(failed)?;
                let fits = piece.offset + piece.data.len() as u64 == offset && piece.data.len() < PIECE_BYTES;
                if !fits && (!data.is_empty() || offset - piece.offset > MAX_SILENT_BYTES) {
                    send(std::mem::replace(&mut piece, empty_at(offset)))?;
                }
                piece.data.extend(data);
            }
            if size > 0 {
                send(piece)?;
            }
            send(empty_at(size))?;
        }
        Ok(())
    }
}

/// Writes a new tree, whose disk has the ID of the tree.
#[derive(Debug)]
pub struct TreeReceiver {
    files: TreeFiles,
    /// None until the list has come.
    tree: Option<LayerTree>,
    expected: BTreeMap<String, PathBuf>,
    open: Option<(String, PathBuf, File)>,
}

impl TreeReceiver {
    pub const fn new(files: TreeFiles) -> Self {
        Self { files, tree: None, expected: BTreeMap::new(), open: None }
    }

    pub const fn has_begun(&self) -> bool {
        self.tree.is_some()
    }

    pub fn accept(&mut self, piece: &Piece) -> Result<(), StorageError> {
        if !self.has_begun() && piece.part == LIST {
            return self.begin(&piece.data);
        }
        let invalid = || self.files.error(LayerError::Inconsistent);
        // A full qcow2 file is larger than its disk.
        if piece.size > 2 * VmSpec::MAX_DISK_SIZE.0 || piece.offset.saturating_add(piece.data.len() as u64) > piece.size
        {
            return Err(invalid());
        }
        if self.open.is_none() {
            let path = self.expected.remove(&piece.part).ok_or_else(invalid)?;
            self.open = Some((piece.part.clone(), path.clone(), directory::create_path(&path)?));
        }
        let (_, path, file) = self.open.as_ref().filter(|(part, ..)| *part == piece.part).ok_or_else(invalid)?;
        file.write_all_at(&piece.data, piece.offset).map_err(StorageError::io("writing", path))?;
        if piece.offset == piece.size {
            file.set_len(piece.size).and_then(|()| file.sync_all()).map_err(StorageError::io("writing", path))?;
            self.open = None;
        }
        Ok(())
    }

    /// Checks that all layers have come, except perhaps the top of the disk, and that QEMU may open them.
    pub fn finish(&self, image: Option<&BaseImage>) -> Result<(), StorageError> {
        let tree = self.tree.as_ref().filter(|_| self.open.is_none());
        let tree = tree.ok_or_else(|| self.files.error(LayerError::Inconsistent))?;
        for sealed in tree.layers().into_iter().filter(|layer| tree.disk_at(*layer).is_none()) {
            Content::of_chain(&self.files.paths_of(tree, sealed), image)?;
        }
        self.files.correct_headers(|_| false)
    }

    /// What a guest would see of the received disk.
    pub fn content(&self, image: Option<&BaseImage>) -> Result<Content, StorageError> {
        self.finish(image)?;
        let tree = self.tree.clone().unwrap_or_default();
        let top = tree.layer_of(self.files.id).map_err(|error| self.files.error(error))?;
        Content::of_chain(&self.files.paths_of(&tree, top), image)
    }

    fn begin(&mut self, list: &[u8]) -> Result<(), StorageError> {
        let (files, sent) = (&self.files, self.files.parse_list(list)?);
        let source = sent.disks().next().ok_or(LayerError::Inconsistent);
        let tree =
            source.and_then(|source| sent.for_copy(source, files.id, true)).map_err(|error| files.error(error))?;
        // An earlier attempt may have left it.
        files.store().destroy()?;
        files.store().begin_with(tree.layers().last().map_or(0, |layer| layer.0 / LAYERS_PER_VERSION) + 1, &tree)?;
        (self.expected, self.tree) = (files.parts(&tree), Some(tree));
        Ok(())
    }
}
