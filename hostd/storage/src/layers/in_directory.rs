//! The files of a tree of layers in a directory.
//!
//! The base stays `ID.qcow2`. The directory `ID.layers` has the other layers, the sidecars of snapshots, and the list. Each
//! version of the list is a new file, which only one writer can create: a host that wakes late cannot replace a newer list.

use std::fs::{self, Permissions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use berth_host::layers::{Layer, LayerTree};
use berth_model::{Bytes, Revision, VmUid};

use super::{MAX_ATTEMPTS, Store, TreeFiles, encode_list};
use crate::StorageError;
use crate::directory::{self, Directory, unique_name};
use crate::overlay::file_name;
use crate::sidecar::Sidecar;

const LIST_SUFFIX: &str = ".list";
/// The number of a layer is the version of the list that adds it times this, and a random rest.
pub(super) const LAYERS_PER_VERSION: u64 = 1_000_000;
/// A file whose space the next list takes, so that it can be written into a full pool.
const SPARE: &str = ".spare";
const SPARE_BYTES: usize = 8192;

pub(super) struct InDirectory<'a>(pub(super) &'a TreeFiles);

impl Store for InDirectory<'_> {
    fn next_layer(&self, _: &LayerTree, version: u64, _: Revision) -> Result<Layer, StorageError> {
        Ok(Layer(version * LAYERS_PER_VERSION + RandomState::new().hash_one(version) % LAYERS_PER_VERSION))
    }

    fn provide(&self, path: &Path, _: Bytes) -> Result<(), StorageError> {
        directory::create_path(path).map(drop)
    }

    fn path_of(&self, layer: Layer) -> PathBuf {
        if layer == Layer::BASE {
            self.0.pool.join(file_name(VmUid(self.0.id)))
        } else {
            self.0.directory_path().join(layer_name(layer))
        }
    }

    fn layer_at(&self, path: &Path) -> Option<Layer> {
        let numbered = path.file_name()?.to_str().and_then(parse_layer_name);
        numbered.into_iter().chain([Layer::BASE]).find(|layer| self.path_of(*layer) == path)
    }

    fn begin_with(&self, version: u64, tree: &LayerTree) -> Result<(), StorageError> {
        // Even if it seems to exist or not: this makes NFS ask its server.
        let path = self.0.directory_path();
        if let Err(error) = fs::create_dir(&path)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(StorageError::io("creating", path)(error));
        }
        if self.0.read()?.is_none() {
            // The user of the VM must reach the layers.
            fs::set_permissions(&path, Permissions::from_mode(0o711)).map_err(StorageError::io("creating", &path))?;
            self.write_version(version, tree)?;
        }
        let (pool, marker) = (Directory::open(&self.0.pool)?, Sidecar::Layered.name(self.0.id));
        if pool.read(&marker)?.is_none() {
            pool.write(&marker, b"")?;
        }
        Ok(())
    }

    /// The base goes first, because it would pass for the disk without the rest.
    fn destroy(&self) -> Result<(), StorageError> {
        let pool = Directory::open(&self.0.pool)?;
        pool.remove_written(&file_name(VmUid(self.0.id)))?;
        self.remove_directory()?;
        pool.remove_written(&Sidecar::Layered.name(self.0.id))
    }

    fn remove_directory(&self) -> Result<(), StorageError> {
        match fs::remove_dir_all(self.0.directory_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(StorageError::io("removing", self.0.directory_path())),
        }
    }

    fn read_version(&self) -> Result<Option<(u64, LayerTree)>, StorageError> {
        for _ in 0..MAX_ATTEMPTS {
            let dir = self.0.directory()?;
            let version = dir.as_ref().map(latest_version).transpose()?.flatten();
            let Some((dir, version)) = dir.zip(version) else {
                let is_lost = Directory::open(&self.0.pool)?.read(&Sidecar::Layered.name(self.0.id))?.is_some();
                return Ok(is_lost.then(|| (0, LayerTree::default())));
            };
            // Otherwise a later version has just replaced it.
            if let Some(json) = dir.read(&list_name(version))? {
                return Ok(Some((version, self.0.parse_list(&json)?)));
            }
        }
        Err(self.0.unsettled_error())
    }

    fn write_version(&self, version: u64, tree: &LayerTree) -> Result<bool, StorageError> {
        let (dir, json) = (Directory::open(&self.0.directory_path())?, encode_list(tree));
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
        let (dir, layers) = (Directory::open(&self.0.directory_path())?, tree.layers());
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

pub(super) fn layer_name(layer: Layer) -> String {
    format!("{}.qcow2", layer.0)
}

fn parse_layer_name(name: &str) -> Option<Layer> {
    name.strip_suffix(".qcow2")?.parse().ok().map(Layer)
}
