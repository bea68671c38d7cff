//! The files of a tree of layers in a directory (decision 45).
//!
//! The base stays `ID.qcow2`. The directory `ID.layers` has the other layers, the sidecars of snapshots, and the list. Each
//! version of the list is a new file, which only one writer can create: a host that wakes late cannot replace a newer list.

mod change;
mod copy;
#[cfg(test)]
mod tests;

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use berth_host::layers::{Layer, LayerError, LayerTree};
use berth_model::{Bytes, Revision, Uid, VmUid};

pub use self::copy::{Piece, Pieces, Selection, TreeReceiver};
use crate::StorageError;
use crate::directory::{Directory, unique_name};
use crate::overlay::file_name;
use crate::sidecar::Sidecar;

const DIRECTORY_SUFFIX: &str = ".layers";
const LIST_SUFFIX: &str = ".list";
/// The number of a layer is the version of the list that adds it times this, and a random rest.
const LAYERS_PER_VERSION: u64 = 1_000_000;
/// A file whose space the next list takes, so that it can be written into a full pool.
const SPARE: &str = ".spare";
const SPARE_BYTES: usize = 8192;
/// Others write the list rarely, so more conflicts in a row mean that the file system shows outdated directories.
const MAX_ATTEMPTS: usize = 10;

/// A tree, whether it exists or not. Calls block.
#[derive(Clone, Debug)]
pub struct TreeFiles {
    pool: PathBuf,
    id: Uid,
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
        if layer == Layer::BASE {
            self.pool.join(file_name(VmUid(self.id)))
        } else {
            self.directory_path().join(layer_name(layer))
        }
    }

    pub fn layer_at(&self, path: &Path) -> Option<Layer> {
        let numbered = path.file_name()?.to_str().and_then(parse_layer_name);
        numbered.into_iter().chain([Layer::BASE]).find(|layer| self.path_of(*layer) == path)
    }

    /// The top first.
    pub fn paths_of(&self, tree: &LayerTree, top: Layer) -> Vec<PathBuf> {
        tree.chain(top).map(|layer| self.path_of(layer)).collect()
    }

    /// `None` if the disk has never had a snapshot. If the list is lost, the tree is empty.
    pub fn read(&self) -> Result<Option<LayerTree>, StorageError> {
        Ok(self.read_version()?.map(|(_, tree)| tree))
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
            Some(tree) if tree.is_empty() => self.destroy(),
            Some(_) => self.shrink(LayerTree::remove_snapshots),
            None => self.remove_directory(),
        }
    }

    /// Gives a disk its list, unless it has one.
    pub fn begin(&self) -> Result<(), StorageError> {
        self.begin_with(1, &LayerTree::of_disk(self.id))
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

    fn begin_with(&self, version: u64, tree: &LayerTree) -> Result<(), StorageError> {
        // Even if it seems to exist or not: this makes NFS ask its server.
        let path = self.directory_path();
        if let Err(error) = fs::create_dir(&path)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(StorageError::io("creating", path)(error));
        }
        if self.read()?.is_none() {
            // The user of the VM must reach the layers.
            fs::set_permissions(&path, Permissions::from_mode(0o711)).map_err(StorageError::io("creating", &path))?;
            self.write_version(version, tree)?;
        }
        let (pool, marker) = (Directory::open(&self.pool)?, Sidecar::Layered.name(self.id));
        if pool.read(&marker)?.is_none() {
            pool.write(&marker, b"")?;
        }
        Ok(())
    }

    fn shrink(&self, remove: impl Fn(&mut LayerTree)) -> Result<(), StorageError> {
        let is_empty = self.update(|tree, _| {
            remove(tree);
            Ok(tree.is_empty())
        })?;
        if is_empty { self.destroy() } else { Ok(()) }
    }

    /// The base goes first, because it would pass for the disk without the rest.
    fn destroy(&self) -> Result<(), StorageError> {
        let pool = Directory::open(&self.pool)?;
        pool.remove_written(&file_name(VmUid(self.id)))?;
        self.remove_directory()?;
        pool.remove_written(&Sidecar::Layered.name(self.id))
    }

    fn remove_directory(&self) -> Result<(), StorageError> {
        match fs::remove_dir_all(self.directory_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(StorageError::io("removing", self.directory_path())),
        }
    }

    /// `change` also gets the version that the list will have, and is repeated if another writer was quicker.
    fn update<T>(&self, change: impl Fn(&mut LayerTree, u64) -> Result<T, StorageError>) -> Result<T, StorageError> {
        for _ in 0..MAX_ATTEMPTS {
            let found = self.read_version()?.filter(|(_, tree)| !tree.is_empty());
            let (version, before) = found.ok_or_else(|| StorageError::DiskMissing(self.directory_path()))?;
            let mut tree = before.clone();
            let result = change(&mut tree, version + 1)?;
            tree.validate().map_err(|error| self.error(error))?;
            if tree == before {
                return self.remove_outdated_files(version, &tree).map(|()| result);
            }
            if self.write_version(version + 1, &tree)? {
                return self.remove_outdated_files(version + 1, &tree).map(|()| result);
            }
        }
        Err(self.unsettled_error())
    }

    fn read_version(&self) -> Result<Option<(u64, LayerTree)>, StorageError> {
        for _ in 0..MAX_ATTEMPTS {
            let dir = self.directory()?;
            let version = dir.as_ref().map(latest_version).transpose()?.flatten();
            let Some((dir, version)) = dir.zip(version) else {
                let is_lost = Directory::open(&self.pool)?.read(&Sidecar::Layered.name(self.id))?.is_some();
                return Ok(is_lost.then(|| (0, LayerTree::default())));
            };
            // Otherwise a later version has just replaced it.
            if let Some(json) = dir.read(&list_name(version))? {
                return Ok(Some((version, self.parse_list(&json)?)));
            }
        }
        Err(self.unsettled_error())
    }

    fn parse_list(&self, json: &[u8]) -> Result<LayerTree, StorageError> {
        let tree: LayerTree = serde_json::from_slice(json).map_err(|_| self.error(LayerError::Inconsistent))?;
        tree.validate().map(|()| tree).map_err(|error| self.error(error))
    }

    /// Returns false if there is this version or a later one already.
    fn write_version(&self, version: u64, tree: &LayerTree) -> Result<bool, StorageError> {
        let (dir, json) = (Directory::open(&self.directory_path())?, encode_list(tree));
        let temporary = format!("{version}{}", unique_name("new"));
        let _ = fs::rename(dir.path_of(SPARE), dir.path_of(&temporary)); // without it, the list needs new space
        let written = dir.open_or_create(&temporary).and_then(|mut file| {
            file.write_all(&json)?;
            file.set_len(json.len() as u64)?;
            file.sync_all()?;
            dir.rename(&temporary, &list_name(version), false)
        });
        match written {
            // The name may have been free only because a later version has replaced it.
            Ok(()) => Ok(latest_version(&dir)? == Some(version)),
            Err(error) if matches!(error.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound) => Ok(false),
            Err(error) => Err(StorageError::io("writing", dir.path_of(&list_name(version)))(error)),
        }
    }

    /// Safe however old this list is: no later one can name a file of this or an earlier version that it lacks.
    fn remove_outdated_files(&self, version: u64, tree: &LayerTree) -> Result<(), StorageError> {
        let (dir, layers) = (Directory::open(&self.directory_path())?, tree.layers());
        let is_outdated = |name: &str| match (parse_layer_name(name), name.split_once(".new-")) {
            (Some(layer), _) => layer.0 / LAYERS_PER_VERSION <= version && !layers.contains(&layer),
            (_, Some((unfinished, _))) => unfinished.parse().is_ok_and(|unfinished: u64| unfinished <= version),
            _ => parse_list_name(name).is_some_and(|other| other < version),
        };
        for name in names_in(&dir)?.iter().filter(|name| is_outdated(name)) {
            dir.remove(name).map_err(StorageError::io("removing", dir.path_of(name)))?;
        }
        // Under another name first, so that nobody takes it for a list while it is written.
        let spare = dir.path_of(&format!("{version}{}", unique_name("new")));
        if fs::write(&spare, [b' '; SPARE_BYTES]).and_then(|()| fs::rename(&spare, dir.path_of(SPARE))).is_err() {
            let _ = fs::remove_file(spare); // the pool is full, and the next change tries again
        }
        Ok(())
    }

    fn unsettled_error(&self) -> StorageError {
        StorageError::Pool(format!("the list in {} keeps changing; try again", self.directory_path().display()))
    }
}

fn encode_list(tree: &LayerTree) -> Vec<u8> {
    serde_json::to_vec_pretty(tree).expect("plain values can be encoded as JSON")
}

fn names_in(dir: &Directory) -> Result<Vec<String>, StorageError> {
    dir.names().map_err(StorageError::io("listing", dir.path()))
}

fn latest_version(dir: &Directory) -> Result<Option<u64>, StorageError> {
    Ok(names_in(dir)?.iter().filter_map(|name| parse_list_name(name)).max())
}

fn list_name(version: u64) -> String {
    format!("{version}{LIST_SUFFIX}")
}

fn parse_list_name(name: &str) -> Option<u64> {
    name.strip_suffix(LIST_SUFFIX)?.parse().ok()
}

fn layer_name(layer: Layer) -> String {
    format!("{}.qcow2", layer.0)
}

fn parse_layer_name(name: &str) -> Option<Layer> {
    name.strip_suffix(".qcow2")?.parse().ok().map(Layer)
}

/// 0 for a missing file.
pub(crate) fn space_of(path: &Path) -> Bytes {
    Bytes(path.symlink_metadata().map_or(0, |file| file.blocks() * 512))
}
