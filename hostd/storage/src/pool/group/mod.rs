//! Pools that are a volume group of LVM on shared LUNs (decision 48).
//!
//! A disk is qcow2 in the volume `ID`, and its further layers are `ID.NUMBER`. The volumes exist before the job that writes
//! them, and are retired after the job that removes them.

mod lvm;
pub(crate) mod notes;
mod slots;
mod work;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use berth_host::layers::Layer;
use berth_model::host::StoragePool;
use berth_model::storage::{DiskFile, PoolCapabilities, PoolOnHost, PoolProbe, VolumeGroup};
use berth_model::{Bytes, Uid};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use self::lvm::Group;
pub(super) use self::lvm::ListingCache;
pub use self::work::Writer;
use super::{CloneSource, Pool, block};
use crate::directory::Directory;
use crate::disk::Content;
use crate::format::ImageFormat;
use crate::images::BaseImage;
use crate::layers::TreeFiles;
use crate::monitor::Monitor;
use crate::notes::Notes;
use crate::overlay::DiskDirectory;
use crate::{StorageError, layout, qemu_img, sparse};

const NO_CLONES: &str = "volumes of shared LVM cannot share blocks";

#[derive(Debug)]
pub struct GroupPool {
    group: Group,
    /// Names in `/dev/disk/by-id`.
    devices: Vec<String>,
    /// Whether its group has yet to be created.
    is_new: bool,
    local: Arc<DiskDirectory>,
}

impl GroupPool {
    /// Reads nothing from the LUNs.
    pub(super) fn new(
        probe: &PoolProbe,
        run_dir: PathBuf,
        cache: Arc<ListingCache>,
        local: Arc<DiskDirectory>,
    ) -> Self {
        let devices = probe.pool.kind.luns().to_vec();
        let luns = cache
            .all_luns(&devices)
            .iter()
            .filter_map(|name| block::device_path(name).ok())
            .filter(|path| path.exists())
            .collect();
        let group = Group { name: VolumeGroup::name(probe.pool.uid), luns, run_dir, cache };
        Self { group, devices, is_new: probe.may_initialise, local }
    }

    /// Where its volumes appear.
    pub(crate) fn device_directory(&self) -> PathBuf {
        self.group.directory()
    }

    /// Returns whether the tree has any volumes.
    pub(crate) fn map_tree(&self, tree: Uid) -> Result<bool, StorageError> {
        self.group.map(|volume| volume.tree == Some(tree))
    }
}

impl Pool for GroupPool {
    fn state(&self) -> Result<PoolOnHost, StorageError> {
        let (devices, first_error) = block::find_luns(&self.devices, block::size_of);
        let listing = if devices.is_empty() { None } else { self.group.recent_listing()? };
        // A LUN that is not in the group yet may be missing.
        let Some(listing) = listing.filter(|listing| !listing.lacks_lun) else {
            let not_created = self.is_new.then(|| StorageError::Pool(VolumeGroup::NOT_CREATED.into()));
            return Err(first_error.or(not_created).unwrap_or_else(|| self.group.missing_error()));
        };
        if self.group.mapped_size(VolumeGroup::WITNESS).is_none() {
            self.group.map(|volume| volume.name == VolumeGroup::WITNESS)?;
        }
        let space = StoragePool::with_rounded_free(listing.capacity, listing.free);
        Ok(PoolOnHost::Ready { space, capabilities: self.capabilities()?, devices })
    }

    fn capabilities(&self) -> Result<PoolCapabilities, StorageError> {
        Ok(PoolCapabilities { direct_io: true, ..PoolCapabilities::default() })
    }

    fn directory(&self) -> &Directory {
        self.local.directory()
    }

    fn notes(&self) -> &dyn Notes {
        self
    }

    fn as_group(&self) -> Option<&Self> {
        Some(self)
    }

    fn path(&self, file: &DiskFile) -> Result<PathBuf, StorageError> {
        Ok(self.group.directory().join(file.id.as_str()))
    }

    fn activate(&self, file: &DiskFile) -> Result<bool, StorageError> {
        // Its volume would have whatever was there before.
        if file.is_created_on_use {
            return Err(StorageError::Pool(format!("no job has filled disk {}", file.id)));
        }
        self.group.map(|volume| volume.name == file.id.as_str())
    }

    fn create(&self, file: &DiskFile, image: Option<&BaseImage>, monitor: &Monitor) -> Result<(), StorageError> {
        let path = self.path(file)?;
        // Restored controllers may repeat a job whose disk has become the lowest layer of others.
        if TreeFiles::new(&self.group.directory(), file.id).read()?.is_some() {
            return Err(StorageError::DiskMismatch { path, message: "it has layers".into() });
        }
        check_room(&path, file.size)?;
        // Nothing is preallocated, so a guest cannot read what was in the extents.
        layout::write_thin(&path, None, file.size)?;
        let Some(image) = image else { return Ok(()) };
        let source = qemu_img::file_options(&image.path, image.format, None);
        qemu_img::convert(
            &source,
            &qemu_img::file_options(&path, ImageFormat::Qcow2, None),
            true,
            image.virtual_size,
            monitor,
        )
    }

    fn grow(&self, file: &DiskFile, _: Option<&BaseImage>) -> Result<(), StorageError> {
        let chain = [self.path(file)?];
        if Content::of_chain(&chain, None)?.size >= file.size {
            return Ok(());
        }
        check_room(&chain[0], file.size)?;
        qemu_img::resize(&chain, None, file.size)
    }

    fn clone_obstacle(&self, _: CloneSource<'_>) -> Result<Option<String>, StorageError> {
        Ok(Some(NO_CLONES.into()))
    }

    fn clone_disk(&self, _: CloneSource<'_>, _: &DiskFile) -> Result<(), StorageError> {
        Err(StorageError::Pool(NO_CLONES.into()))
    }

    fn stored(&self, file: &DiskFile) -> Result<Bytes, StorageError> {
        volume_size(&self.path(file)?)
    }

    fn remove(&self, _: &DiskFile) -> Result<(), StorageError> {
        Ok(())
    }
}

pub(crate) fn layer_name(tree: Uid, layer: Layer) -> String {
    if layer == Layer::BASE { tree.to_string() } else { format!("{tree}.{}", layer.0) }
}

pub(crate) fn layer_of(tree: Uid, volume: &str) -> Option<Layer> {
    match volume.strip_prefix(tree.as_str())? {
        "" => Some(Layer::BASE),
        rest => rest.strip_prefix('.')?.parse().ok().map(Layer),
    }
}

/// For reading. Forgets what this host has cached, because another may have written since.
pub(crate) fn open_volume(path: &Path) -> Result<File, StorageError> {
    let opened = File::open(path)
        .and_then(|file| Ok(posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).map(|()| file)?));
    opened.map_err(StorageError::io("opening", path))
}

pub(crate) fn volume_size(path: &Path) -> Result<Bytes, StorageError> {
    sparse::length_of(&open_volume(path)?).map(Bytes).map_err(StorageError::io("reading", path))
}

/// Fails unless a guest can fill a disk of this size in this volume.
pub fn check_room(path: &Path, disk: Bytes) -> Result<(), StorageError> {
    /// A source in a thin pool is rounded up to its extents.
    const TOLERANCE: Bytes = Bytes::mib(8);
    let size = volume_size(path)?;
    if size.saturating_add(TOLERANCE) >= VolumeGroup::room_for(disk) {
        return Ok(());
    }
    Err(StorageError::Pool(format!(
        "the logical volume {} is too small for a disk of {disk}; 'berth pool show' says if its growth waits, and a volume on a \
         LUN must be resized to the size of that LUN before it is copied",
        path.display()
    )))
}
