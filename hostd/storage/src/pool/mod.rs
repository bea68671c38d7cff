//! The kinds of pools that hold disks, behind one trait.
//!
//! A pool is opened for each use, which checks its marker: an empty mount point is never taken for the pool.

mod block;
mod directory;
pub mod group;
mod image_files;
mod lvm;
pub mod nfs;
pub mod rbd;
pub mod server;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use berth_model::host::StoragePool;
use berth_model::image::Sha256Digest;
use berth_model::storage::{
    DiskFile, DiskLocation, PoolCapabilities, PoolKind, PoolOnHost, PoolProbe, PoolRef, VolumeGroup,
};
use berth_model::{Bytes, Revision, Uid};
use berth_rbd::Connections;

use self::group::{GroupPool, ListingCache};
use crate::StorageError;
use crate::directory::Directory;
use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::notes::Notes;
use crate::overlay::DiskDirectory;
use block::BlockPool;
use directory::{CapabilityCache, DirectoryPool};
use image_files::ImageFiles;
use lvm::ThinPool;
use rbd::CephPool;

/// An open pool. Calls block.
pub trait Pool: Debug + Send + Sync {
    /// The state of a pool that works, so always [`PoolOnHost::Ready`]; one that does not gives an error.
    fn state(&self) -> Result<PoolOnHost, StorageError>;

    fn capabilities(&self) -> Result<PoolCapabilities, StorageError>;

    /// Holds its temporary files.
    fn directory(&self) -> &Directory;

    fn notes(&self) -> &dyn Notes {
        self.directory()
    }

    /// A disk in Ceph has no path that this host could open.
    fn as_ceph(&self) -> Option<&CephPool> {
        None
    }

    fn as_group(&self) -> Option<&GroupPool> {
        None
    }

    /// The file or device of a disk, whether it exists or not.
    fn path(&self, file: &DiskFile) -> Result<PathBuf, StorageError>;

    /// Makes the path of a disk usable. Returns whether the disk exists.
    fn activate(&self, file: &DiskFile) -> Result<bool, StorageError>;

    /// Creates a disk that reads as its image, or as zeros.
    fn create(&self, file: &DiskFile, image: Option<&BaseImage>, monitor: &Monitor) -> Result<(), StorageError>;

    /// Checks an existing disk, and grows it to its size. Only a device may be in use by a guest.
    fn grow(&self, file: &DiskFile, image: Option<&BaseImage>) -> Result<(), StorageError>;

    /// Why a disk of this pool cannot share its blocks with `source`; `None` if it can.
    fn clone_obstacle(&self, source: CloneSource<'_>) -> Result<Option<String>, StorageError>;

    /// Creates a disk that shares its blocks with `source`.
    fn clone_disk(&self, source: CloneSource<'_>, target: &DiskFile) -> Result<(), StorageError>;

    /// Space that a disk takes, including shared blocks.
    fn stored(&self, file: &DiskFile) -> Result<Bytes, StorageError>;

    /// A missing disk is no error.
    fn remove(&self, file: &DiskFile) -> Result<(), StorageError>;
}

/// The copies of images in a shared pool (decision 30). Hosts use them at the same time and without a lock. Calls block.
pub trait ImageCopies: Debug {
    fn space(&self) -> Result<StoragePool, StorageError>;

    /// Keeps removals of earlier revisions from taking the copy, if there is one.
    fn claim(&self, image: Sha256Digest, revision: Revision) -> Result<(), StorageError>;

    /// Of the file; `None` unless the pool has a complete copy.
    fn length(&self, image: Sha256Digest) -> Result<Option<u64>, StorageError>;

    /// Adds or replaces a copy, which counts as claimed.
    fn store(
        &self,
        image: Sha256Digest,
        revision: Revision,
        source: &File,
        monitor: &Monitor,
    ) -> Result<(), StorageError>;

    /// Fills an empty file. The caller verifies its digest.
    fn load(&self, image: Sha256Digest, target: &File, monitor: &Monitor) -> Result<(), StorageError>;

    /// Spares what was claimed after `revision`, and what a disk is based on: a restored cluster does not know all disks.
    fn remove_others(&self, keep: &BTreeSet<Sha256Digest>, revision: Revision) -> Result<(), StorageError>;
}

/// A disk whose blocks are to be shared.
#[derive(Clone, Copy, Debug)]
pub struct CloneSource<'a> {
    pub pool: &'a dyn Pool,
    pub location: &'a DiskLocation,
}

/// Opens the pools of this host.
#[derive(Debug)]
pub struct Pools {
    local: Arc<DiskDirectory>,
    capabilities: Arc<CapabilityCache>,
    ceph: Connections,
    groups_dir: PathBuf,
    groups: Mutex<HashMap<Uid, Arc<ListingCache>>>,
}

impl Pools {
    /// `volumes_dir` is the built-in pool, and must exist. The others must be in memory; `ceph_dir` is for keys.
    pub fn new(volumes_dir: &Path, ceph_dir: &Path, groups_dir: &Path) -> Result<Self, StorageError> {
        Ok(Self {
            local: Arc::new(DiskDirectory::open(volumes_dir)?),
            capabilities: Arc::default(),
            ceph: Connections::new(ceph_dir.into()),
            groups_dir: groups_dir.into(),
            groups: Mutex::default(),
        })
    }

    pub fn local(&self) -> &DiskDirectory {
        &self.local
    }

    pub const fn ceph_connections(&self) -> &Connections {
        &self.ceph
    }

    /// For a disk that a guest has open, of whose pool only the UID is known.
    pub fn ceph(&self, pool: Uid) -> Result<CephPool, StorageError> {
        CephPool::connect(pool, &self.ceph, Arc::clone(&self.local))
    }

    pub fn group(&self, probe: &PoolProbe) -> GroupPool {
        let cache =
            Arc::clone(self.groups.lock().unwrap_or_else(PoisonError::into_inner).entry(probe.pool.uid).or_default());
        GroupPool::new(probe, self.groups_dir.clone(), cache, Arc::clone(&self.local))
    }

    pub fn open(&self, pool: &PoolRef) -> Result<Box<dyn Pool>, StorageError> {
        self.probe(&PoolProbe::of(pool.clone()))
    }

    pub fn image_copies(&self, pool: &PoolRef) -> Result<Box<dyn ImageCopies>, StorageError> {
        if !pool.kind.stores_images() {
            return Err(StorageError::Pool(format!("pool {} stores no images", pool.name)));
        }
        let opened = self.open(pool)?;
        Ok(match opened.as_ceph() {
            Some(_) => Box::new(self.ceph(pool.uid)?),
            None => Box::new(ImageFiles::new(opened, pool.uid)),
        })
    }

    /// Opens a pool, and first writes its marker or checks a proof if the request says so.
    pub fn probe(&self, probe: &PoolProbe) -> Result<Box<dyn Pool>, StorageError> {
        let (local, cache) = (Arc::clone(&self.local), Arc::clone(&self.capabilities));
        Ok(match &probe.pool.kind {
            PoolKind::Local if probe.pool.uid == berth_model::storage::Pool::local().meta.uid => {
                Box::new(DirectoryPool { disks: local, cache, is_for_guests: true, preallocates: false })
            }
            PoolKind::Directory { path } | PoolKind::SharedDirectory { path } | PoolKind::BackupDirectory { path } => {
                Box::new(DirectoryPool::open(Path::new(path), probe, cache)?)
            }
            PoolKind::LvmThin { volume_group, thin_pool } => {
                Box::new(ThinPool::open(volume_group, thin_pool, probe, local)?)
            }
            PoolKind::SharedLvm { .. } => Box::new(self.group(probe)),
            PoolKind::Block { devices } => Box::new(BlockPool { devices: devices.clone(), local }),
            PoolKind::Rbd(_) => {
                let pool = self.ceph(probe.pool.uid)?;
                pool.check_marker(probe)?;
                Box::new(pool)
            }
            PoolKind::Local | PoolKind::S3 { .. } => {
                return Err(StorageError::Pool(format!("pool {} holds no disks", probe.pool.name)));
            }
        })
    }
}

/// Free space for the disk at this path; `None` for a LUN, whose array does not tell it.
pub fn free_space_for(path: &Path) -> Result<Option<Bytes>, StorageError> {
    match path.parent() {
        Some(parent) if path.is_file() => {
            let free =
                Directory::open(parent)?.free_bytes().map_err(StorageError::io("reading the free space of", parent))?;
            Ok(Some(Bytes(free)))
        }
        _ if path.starts_with(block::DEVICE_DIR) || VolumeGroup::has_path(path) => Ok(None),
        _ => lvm::free_space_for(path).map(Some),
    }
}

/// Whether the start of the disk at this path can be read from its storage, and not only from the page cache.
pub fn is_readable(path: &Path) -> bool {
    let direct = File::options().read(true).custom_flags(nix::libc::O_DIRECT).open(path);
    direct.or_else(|_| File::open(path)).and_then(|disk| read_first_block(&disk)).is_ok()
}

pub(crate) fn read_first_block(disk: &File) -> std::io::Result<()> {
    /// Direct I/O needs an aligned buffer.
    #[repr(align(4096))]
    struct Block([u8; 4096]);
    disk.read_at(&mut Block([0; 4096]).0, 0).map(drop)
}

/// Copies an image to a device that reads as zeros.
fn write_image(image: Option<&BaseImage>, device: &Path, monitor: &Monitor) -> Result<(), StorageError> {
    use crate::qemu_img::{convert, device_options, file_options};
    let Some(image) = image else { return Ok(()) };
    convert(&file_options(&image.path, image.format, None), &device_options(device), true, image.virtual_size, monitor)
}

fn no_copy_error(image: Sha256Digest) -> StorageError {
    StorageError::Pool(format!("the pool has no copy of image {image}"))
}
