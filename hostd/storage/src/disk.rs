//! One disk in an open pool, and copies of disks that no guest writes to.
//!
//! A copy is written under its final name, because QEMU may switch to it and a LUN has no other. It is complete only once
//! its [`Sidecar::Record`] exists.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use berth_diskformat::ImageFormat;
use berth_host::layers::LayerTree;
use berth_model::Bytes;
use berth_model::image::Sha256Digest;
use berth_model::storage::{CopyMethod, DiskFile, DiskLocation, Provenance};

use crate::images::BaseImage;
use crate::layers::{TreeFiles, space_of};
use crate::monitor::Monitor;
use crate::notes::Notes;
use crate::overlay::{check_header, read_header};
use crate::pool::group::GroupPool;
use crate::pool::{CloneSource, Pool, Pools};
use crate::sidecar::{Sidecar, scratch_name};
use crate::sparse::{self, BlockHasher, Blocks};
use crate::{StorageError, directory, layout, locks, moved, qemu_img};

/// A disk, whether it exists or not.
#[derive(Debug)]
pub struct Disk {
    pub location: DiskLocation,
    pub pool: Box<dyn Pool>,
    /// With layers: that of its top.
    pub path: PathBuf,
    /// The paths of its other layers, from the top down.
    pub lower: Vec<PathBuf>,
    /// None unless its pool has a list of layers for it.
    listed: Option<LayerTree>,
    /// The image of its location. The caller sets it before it creates the disk or reads what a guest sees.
    pub image: Option<BaseImage>,
}

/// What a guest sees of a disk.
#[derive(Debug)]
pub struct Content {
    /// Opens it in QEMU's tools.
    pub options: String,
    /// Differs from the size in the state if the disk was not grown yet, or is a device that LVM has rounded up.
    pub size: Bytes,
}

impl Content {
    /// Of a file outside of any pool. A qcow2 file must have `image` below it and nothing else.
    pub fn of_file(path: &Path, format: ImageFormat, image: Option<&BaseImage>) -> Result<Self, StorageError> {
        let file = File::open(path).map_err(StorageError::io("opening", path))?;
        let size = match format {
            ImageFormat::Qcow2 => check_header(&file, path, image)?.virtual_size,
            ImageFormat::Raw => Bytes(sparse::length_of(&file).map_err(StorageError::io("reading", path))?),
        };
        Ok(Self { options: qemu_img::file_options(path, format, image), size })
    }

    /// Of qcow2 files that lie on each other, the top first. Only the header of the last must name the right file.
    pub(crate) fn of_chain(chain: &[PathBuf], image: Option<&BaseImage>) -> Result<Self, StorageError> {
        let mut size = Bytes(0);
        for (height, path) in chain.iter().rev().enumerate() {
            let file = directory::open_path(path)?;
            size = if height == 0 { check_header(&file, path, image)? } else { read_header(&file, path)? }.virtual_size;
        }
        Ok(Self { options: qemu_img::chain_options(chain, image), size })
    }

    /// Creates an empty qcow2 file outside of any pool.
    pub fn create_file(path: &Path, size: Bytes) -> Result<Self, StorageError> {
        qemu_img::run("create", ["-q", "-f", "qcow2", &path.to_string_lossy(), &size.0.to_string()])?;
        Self::of_file(path, ImageFormat::Qcow2, None)
    }

    /// Writes it into a new qcow2 file that needs no image.
    pub fn export(&self, path: &Path, size: Bytes, monitor: &Monitor) -> Result<(), StorageError> {
        qemu_img::convert(
            &self.options,
            &Self::create_file(path, size.max(self.size))?.options,
            true,
            self.size,
            monitor,
        )
    }
}

impl Disk {
    pub fn new(pools: &Pools, location: &DiskLocation) -> Result<Self, StorageError> {
        let pool = pools.open(&location.pool)?;
        let path = pool.path(&location.file)?;
        let mut disk = Self { path, lower: Vec::new(), listed: None, location: location.clone(), pool, image: None };
        disk.read_layers().map(|()| disk)
    }

    /// Any file may have one, because controllers that were restored from a backup do not know of later snapshots.
    pub fn tree(&self) -> TreeFiles {
        let group = self.pool.as_group().map(GroupPool::device_directory);
        TreeFiles::new(
            group.as_deref().unwrap_or_else(|| self.pool.directory().path()),
            self.location.file.tree_or_id(),
        )
    }

    pub const fn is_in_tree(&self) -> bool {
        self.listed.is_some()
    }

    /// Call this after its tree has changed.
    pub fn read_layers(&mut self) -> Result<(), StorageError> {
        let can_have_layers = match self.pool.as_group() {
            Some(group) => group.map_tree(self.location.file.tree_or_id())?,
            None => !self.is_device(),
        };
        if !can_have_layers {
            return Ok(());
        }
        let (files, id) = (self.tree(), self.location.file.id);
        self.listed = files.read()?;
        self.lower = match self.listed.as_ref().map(|tree| (tree, tree.layer_of(id))) {
            None => vec![self.pool.path(&self.location.file)?],
            Some((tree, Ok(top))) => files.paths_of(tree, top),
            // No file has this name.
            Some((_, Err(_))) => vec![files.directory_path().join(id.as_str())],
        };
        self.path = self.lower.remove(0);
        Ok(())
    }

    pub fn exists(&self) -> Result<bool, StorageError> {
        if !self.is_in_tree() {
            return self.pool.activate(&self.location.file);
        }
        self.path.try_exists().map_err(StorageError::io("opening", &self.path))
    }

    /// The space that it takes, including blocks that it shares, but not the layers of older snapshots.
    pub fn stored(&self) -> Result<Bytes, StorageError> {
        if self.is_in_tree() {
            return self.tree().stored(self.location.file.id);
        }
        Ok(self.pool.stored(&self.location.file)?.saturating_add(space_of(&self.memory_path())))
    }

    /// Where the saved memory of its guest is, if it has any.
    pub fn memory_path(&self) -> PathBuf {
        let name = Sidecar::Memory.name(self.location.file.id);
        if self.location.file.is_sealed_layer() {
            self.tree().directory_path().join(name)
        } else {
            self.pool.directory().path_of(&name)
        }
    }

    fn chain(&self) -> Vec<PathBuf> {
        [std::slice::from_ref(&self.path), &self.lower].concat()
    }

    /// Then it is qcow2 on a device, and only QEMU may change its top: no lock keeps out a program on a host that wakes late.
    pub const fn is_in_group(&self) -> bool {
        self.location.pool.kind.is_group()
    }

    /// Also true in Ceph. Otherwise it is a qcow2 file.
    pub const fn is_device(&self) -> bool {
        !self.location.pool.kind.has_overlays()
    }

    /// Whether it can be a copy of all bytes of any qcow2 file.
    pub const fn takes_any_layout(&self) -> bool {
        !self.is_device() && !self.location.pool.preallocates
    }

    /// The image that it is an overlay on.
    pub fn backing(&self) -> Option<&BaseImage> {
        self.image.as_ref().filter(|_| !self.is_device())
    }

    /// Whether it waits for its first use. Any other missing disk is an error.
    pub fn is_uncreated(&self) -> Result<bool, StorageError> {
        match self.exists()? {
            false if !self.location.file.is_created_on_use => Err(StorageError::DiskMissing(self.path.clone())),
            true => Ok(false),
            // A guest has used it.
            false if self.read_sidecar(Sidecar::Clients)?.is_some() => {
                Err(StorageError::DiskMissing(self.path.clone()))
            }
            false => {
                moved::check_not_moved(self.pool.notes(), &self.location.file)?;
                if self.is_in_tree() || self.read_sidecar(Sidecar::Used)?.is_some() {
                    return Err(StorageError::DiskMissing(self.path.clone()));
                }
                Ok(true)
            }
        }
    }

    /// Keeps it from being created again if it disappears (invariant: A missing disk is not replaced).
    pub fn mark_used(&self) {
        if !self.location.file.is_created_on_use || matches!(self.read_sidecar(Sidecar::Used), Ok(Some(_))) {
            return;
        }
        // Not an error, because a full pool must not prevent a backup.
        if let Err(error) = self.write_sidecar(Sidecar::Used, b"") {
            tracing::warn!(disk = %self.path.display(), %error, "cannot note that a disk is in use");
        }
    }

    pub fn grow(&self) -> Result<(), StorageError> {
        let file = &self.location.file;
        if !self.is_in_tree() {
            return self.pool.grow(file, self.backing());
        }
        if self.content()?.size < file.size {
            qemu_img::resize(&self.chain(), self.backing(), file.size)?;
        }
        Ok(())
    }

    /// Creates it as the target of a copy.
    pub fn create_empty(&self, size: Bytes, monitor: &Monitor) -> Result<(), StorageError> {
        if self.is_in_tree() {
            self.create_file()?;
            return match self.lower.first() {
                Some(lower) => layout::write_layer(&self.path, lower, size),
                None => layout::write_thin(&self.path, self.backing(), size),
            };
        }
        self.pool.create(&DiskFile { size, ..self.location.file.clone() }, self.backing(), monitor)
    }

    /// Whether it reads as zeros after [`Self::create_for_content`], and not as its image.
    pub fn starts_as_zeros(&self) -> bool {
        self.backing().is_none() || self.location.pool.preallocates
    }

    /// Creates it as the target of a copy of all that a guest sees.
    pub fn create_for_content(&self, size: Bytes, monitor: &Monitor) -> Result<(), StorageError> {
        let Some(image) = self.backing().filter(|_| self.starts_as_zeros()) else {
            return self.create_empty(size, monitor);
        };
        // Zeros that are written over the data of the image would free their clusters.
        self.pool.create(&DiskFile { size, ..self.location.file.clone() }, None, monitor)?;
        qemu_img::set_image_path(&self.path, image)
    }

    /// Creates the file for a copy of another qcow2 file, which needs [`Self::adopt_copy`] afterwards.
    pub fn create_file(&self) -> Result<File, StorageError> {
        directory::create_path(&self.path)
    }

    /// Checks a copy of all bytes of another disk, and removes the dirty bitmaps of that disk from it.
    pub fn adopt_copy(&self) -> Result<(), StorageError> {
        if !self.is_device() {
            self.content()?;
            qemu_img::remove_bitmaps(&self.path, |_| false)?;
        }
        self.grow()
    }

    pub fn open(&self) -> Result<File, StorageError> {
        if self.is_device() && !self.is_in_group() {
            File::open(&self.path).map_err(StorageError::io("opening", &self.path))
        } else {
            directory::open_path(&self.path)
        }
    }

    /// Opens it for reading. No QEMU can write to it until the file is closed.
    pub fn lock(&self) -> Result<File, StorageError> {
        locks::lock(self.open()?, &self.path)
    }

    /// Fails if a guest may write to it. Outside Ceph, none can begin to until the result is dropped.
    pub fn exclude_writers(&self) -> Result<Vec<File>, StorageError> {
        let lower = self.lower.iter().map(|path| locks::lock(directory::open_path(path)?, path));
        match self.pool.as_ceph() {
            Some(ceph) => ceph.check_no_writer(self.location.file.id).map(|()| Vec::new()),
            None => lower.chain([self.lock()]).collect(),
        }
    }

    pub fn content(&self) -> Result<Content, StorageError> {
        if let Some(ceph) = self.pool.as_ceph() {
            return ceph.content(self.location.file.id);
        }
        let file = self.open()?;
        if !self.is_device() || self.is_in_group() {
            return Content::of_chain(&self.chain(), self.backing());
        }
        let size = sparse::length_of(&file).map_err(StorageError::io("reading", &self.path))?;
        Ok(Content { options: qemu_img::device_options(&self.path), size: Bytes(size) })
    }

    /// Whether its header names a backing file.
    pub fn is_overlay(&self) -> Result<bool, StorageError> {
        if self.is_device() {
            return Ok(false);
        }
        let header =
            berth_diskformat::read_disk_header(&directory::open_path(self.lower.last().unwrap_or(&self.path))?);
        let header = header
            .map_err(|error| StorageError::DiskMismatch { path: self.path.clone(), message: error.to_string() })?;
        Ok(header.backing.is_some())
    }

    /// Size of the sectors for which its image, or else the disk itself, was partitioned.
    pub fn sector_size(&self) -> Result<u32, StorageError> {
        if let Some(ceph) = self.pool.as_ceph() {
            return Ok(berth_diskformat::sector_size_of_start(&ceph.read_start(self.location.file.id)?));
        }
        let paths = self.backing().map_or_else(|| self.chain(), |image| vec![image.path.clone()]);
        // Any layer may have the partition table.
        let read =
            if self.is_in_group() { berth_diskformat::sector_size_of_qcow2 } else { berth_diskformat::sector_size };
        let sizes = paths.iter().filter_map(|path| read(&File::open(path).ok()?).ok());
        Ok(sizes.max().unwrap_or(512))
    }

    /// Creates it with the data of its image, or with zeros.
    pub fn fill(&self, monitor: &Monitor) -> Result<Provenance, StorageError> {
        self.pool.create(&self.location.file, self.image.as_ref(), monitor)?;
        let (method, reason) = match (&self.image, self.is_device()) {
            (None, _) => (CopyMethod::Blank, "it has no source".into()),
            (Some(_), false) if self.location.pool.preallocates => {
                (CopyMethod::FullCopy, "the pool gives each disk space of its own".into())
            }
            (Some(_), false) => (CopyMethod::Overlay, "it stores only what differs from its image".into()),
            (Some(_), true) if self.pool.as_ceph().is_some() => {
                (CopyMethod::Reflink, "it is a clone of its image in Ceph".into())
            }
            (Some(_), true) => {
                (CopyMethod::FullCopy, format!("{} pools have no overlays", self.location.pool.kind.name()))
            }
        };
        Ok(Provenance { method, reason })
    }

    /// Creates it with this content.
    pub fn fill_from(&self, content: &Content, monitor: &Monitor) -> Result<(), StorageError> {
        self.fill_to_size(content, content.size.max(self.location.file.size), monitor)
    }

    /// Creates it with what lies below the top of a disk that a guest has open, so that a mirror needs to add only the top.
    pub fn fill_from_lower_layers(&self, source: &Self, size: Bytes, monitor: &Monitor) -> Result<(), StorageError> {
        self.fill_to_size(&Content::of_chain(&source.lower, source.backing())?, size, monitor)
    }

    fn fill_to_size(&self, content: &Content, size: Bytes, monitor: &Monitor) -> Result<(), StorageError> {
        self.create_for_content(size, monitor)?;
        qemu_img::convert(&content.options, &self.content()?.options, self.starts_as_zeros(), content.size, monitor)
    }

    /// How it can get the data of `source`.
    pub fn choose_method(&self, source: &Disk) -> Result<Provenance, StorageError> {
        let (method, reason) = match self.pool.clone_obstacle(source.as_clone_source())? {
            Some(obstacle) => (CopyMethod::FullCopy, obstacle),
            None if source.is_in_tree() => (CopyMethod::FullCopy, "the source has layers".into()),
            None if self.backing() != source.backing() => {
                (CopyMethod::FullCopy, "it includes the data of the image".into())
            }
            None if self.pool.as_ceph().is_some() => (CopyMethod::Reflink, "it is a clone in Ceph".into()),
            None if self.is_device() => (CopyMethod::Reflink, "the source is in the same thin pool".into()),
            None => (CopyMethod::Reflink, format!("{} has reflinks", self.pool.capabilities()?.file_system)),
        };
        Ok(Provenance { method, reason })
    }

    /// Creates it as a clone. The caller keeps guests from writing to the source, by a lock or a pause.
    pub fn share_blocks_of(&self, source: &Disk) -> Result<(), StorageError> {
        self.pool.clone_disk(source.as_clone_source(), &self.location.file)
    }

    fn as_clone_source(&self) -> CloneSource<'_> {
        CloneSource { pool: &*self.pool, location: &self.location }
    }

    /// Creates it as a copy. Fails if a guest may write to the source.
    pub fn copy_from(&self, source: &Disk, monitor: &Monitor) -> Result<Provenance, StorageError> {
        let _lock = source.exclude_writers()?;
        let provenance = self.choose_method(source)?;
        if provenance.method == CopyMethod::Reflink {
            self.share_blocks_of(source)?;
        } else if self.takes_any_layout()
            && !source.is_device()
            && source.lower.is_empty()
            && self.backing() == source.backing()
        {
            let (file, failed) = (self.create_file()?, |error| StorageError::io("writing", &self.path)(error));
            let length = source
                .read_blocks("copying", monitor, |offset, block| file.write_all_at(block, offset).map_err(failed))?;
            file.set_len(length).and_then(|()| file.sync_all()).map_err(failed)?;
        } else {
            self.fill_from(&source.content()?, monitor)?;
        }
        self.adopt_copy().map(|()| provenance)
    }

    /// The last step of a copy. Returns the checksum of a snapshot.
    pub fn finish(&self, is_snapshot: bool, monitor: &Monitor) -> Result<Option<Sha256Digest>, StorageError> {
        match self.pool.as_ceph() {
            Some(ceph) if is_snapshot => ceph.seal(self.location.file.id)?,
            Some(ceph) => ceph.limit_ancestors(self.location.file.id, monitor)?,
            // A copy leaves holes where its source has zeros.
            None if self.location.pool.preallocates => self.grow()?,
            None => {}
        }
        is_snapshot.then(|| self.checksum(monitor)).transpose()
    }

    /// Of its stored bytes. Its image has a digest of its own.
    pub fn checksum(&self, monitor: &Monitor) -> Result<Sha256Digest, StorageError> {
        let mut hasher = BlockHasher::default();
        // Ceph checks each block that it reads, and sealed data cannot be changed.
        if let Some(ceph) = self.pool.as_ceph() {
            return Ok(hasher.finish(ceph.seal_id(self.location.file.id)?));
        }
        let length = self.read_blocks("verifying", monitor, |offset, block| {
            hasher.update(offset, block);
            Ok(())
        })?;
        Ok(hasher.finish(length))
    }

    /// Returns the length of the file.
    fn read_blocks(
        &self,
        phase: &str,
        monitor: &Monitor,
        mut receive: impl FnMut(u64, &[u8]) -> Result<(), StorageError>,
    ) -> Result<u64, StorageError> {
        let (file, failed) = (self.open()?, |error| StorageError::io("reading", &self.path)(error));
        let length = sparse::length_of(&file).map_err(failed)?;
        for block in Blocks::new(&file, length) {
            let (offset, block) = block.map_err(failed)?;
            monitor.check()?;
            monitor.report(phase, offset, Some(length));
            receive(offset, &block)?;
        }
        Ok(length)
    }

    /// Starts a dirty bitmap in a qcow2 file, and removes all but `parent` and `others`. Returns whether `parent` is
    /// complete.
    pub fn start_bitmap(&self, name: &str, parent: Option<&str>, others: &[String]) -> Result<bool, StorageError> {
        let is_needed = |found: &str| Some(found) == parent || others.iter().any(|other| other == found);
        let has_parent = qemu_img::remove_bitmaps(&self.path, is_needed)?.iter().any(|kept| Some(&**kept) == parent);
        qemu_img::change_bitmap(&self.path, "--add", name).map(|()| has_parent)
    }

    /// The header then names a file that does not exist, so that nothing takes the disk for a whole one.
    pub fn mark_unfilled(&self, backup: &DiskLocation) -> Result<(), StorageError> {
        qemu_img::set_backing_path(&self.path, Path::new("/its-data-is-still-in-a-backup"), ImageFormat::Raw)?;
        self.write_sidecar(Sidecar::Unfilled, &serde_json::to_vec(backup).expect("plain values can be encoded as JSON"))
    }

    pub fn needed_backup(&self) -> Result<Option<DiskLocation>, StorageError> {
        Ok(self.read_sidecar(Sidecar::Unfilled)?.and_then(|json| serde_json::from_slice(&json).ok()))
    }

    pub fn has_gap_before(&self, end: Bytes) -> Result<bool, StorageError> {
        qemu_img::has_gap_before(&self.path, end)
    }

    pub fn is_unfilled(&self) -> Result<bool, StorageError> {
        Ok(!self.is_device() && self.read_sidecar(Sidecar::Unfilled)?.is_some())
    }

    /// Where QEMU keeps overwritten data during a backup.
    pub fn scratch_path(&self) -> PathBuf {
        self.pool.directory().path_of(&scratch_name(self.location.file.id))
    }

    pub fn sync(&self) -> Result<(), StorageError> {
        // Nothing writes to Ceph through a cache.
        if self.pool.as_ceph().is_some() {
            return Ok(());
        }
        self.open()?.sync_all().map_err(StorageError::io("syncing", &self.path))
    }

    pub fn read_sidecar(&self, sidecar: Sidecar) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.with_notes(|notes| notes.read(&sidecar.name(self.location.file.id)))?.flatten())
    }

    pub fn write_sidecar(&self, sidecar: Sidecar, content: &[u8]) -> Result<(), StorageError> {
        let written = self.with_notes(|notes| notes.write(&sidecar.name(self.location.file.id), content))?;
        written.ok_or_else(|| StorageError::DiskMissing(self.tree().directory_path()))
    }

    pub fn remove_sidecar(&self, sidecar: Sidecar) -> Result<(), StorageError> {
        self.with_notes(|notes| notes.remove(&sidecar.name(self.location.file.id))).map(drop)
    }

    /// Those of a sealed layer are in its tree, with which they move. `None` if that is missing.
    fn with_notes<T>(
        &self,
        work: impl FnOnce(&dyn Notes) -> Result<T, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        if !self.location.file.is_sealed_layer() || self.is_in_group() {
            return work(self.pool.notes()).map(Some);
        }
        self.tree().directory()?.map(|dir| work(&dir)).transpose()
    }

    /// Fails if a guest writes to it. A missing disk is no error.
    pub fn remove(&self) -> Result<(), StorageError> {
        let (dir, id) = (self.pool.notes(), self.location.file.id);
        let unused = self.pool.as_ceph().map_or_else(|| self.lock().map(drop), |ceph| ceph.check_closed(id));
        if let Err(error @ (StorageError::InUse(_) | StorageError::OpenInCeph { .. })) = unused {
            return Err(error);
        }
        self.with_notes(|notes| Sidecar::remove_all(notes, id))?;
        self.pool.directory().remove_written(&Sidecar::Memory.name(id))?;
        // That of a LUN stays: it outdates what other hosts have stored about earlier disks on this LUN.
        if self.location.file.device.is_none() {
            dir.remove(&Sidecar::Owner.name(id))?;
        }
        if self.is_in_tree() { self.tree().remove(id).map(drop) } else { self.pool.remove(&self.location.file) }
    }
}
