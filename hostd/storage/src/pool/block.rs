//! Pools of LUNs, each of which holds one raw disk. The stable name of a LUN takes the place of a marker.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use berth_model::Bytes;
use berth_model::host::StoragePool;
use berth_model::storage::{DiskFile, PoolCapabilities, PoolOnHost};
use nix::fcntl::{FallocateFlags, fallocate};

use super::{Pool, write_image};
use crate::directory::Directory;
use crate::disk::Disk;
use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::overlay::DiskDirectory;
use crate::{StorageError, sparse};

pub(super) const DEVICE_DIR: &str = "/dev/disk/by-id";
/// Bytes that are erased between two checks for cancellation.
const ERASE_STEP_BYTES: usize = 256 << 20;
const NO_CLONES: &str = "LUNs cannot share blocks";

#[derive(Debug)]
pub(super) struct BlockPool {
    pub(super) devices: Vec<String>,
    pub(super) local: Arc<DiskDirectory>,
}

impl Pool for BlockPool {
    fn state(&self) -> Result<PoolOnHost, StorageError> {
        let (mut devices, mut first_error) = (Vec::new(), None);
        for name in &self.devices {
            match device_path(name).and_then(|path| size_of_unused(&path)) {
                Ok(size) => devices.push((name.clone(), size)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        if let Some(error) = first_error.filter(|_| devices.is_empty()) {
            return Err(error);
        }
        // Only the controllers know which LUNs are taken.
        let capacity = Bytes(devices.iter().map(|(_, size)| size.0).sum());
        Ok(PoolOnHost::Ready {
            space: StoragePool { capacity, free: capacity },
            capabilities: self.capabilities()?,
            devices,
        })
    }

    fn capabilities(&self) -> Result<PoolCapabilities, StorageError> {
        Ok(PoolCapabilities { direct_io: true, ..PoolCapabilities::default() })
    }

    fn directory(&self) -> &Directory {
        self.local.directory()
    }

    fn path(&self, file: &DiskFile) -> Result<PathBuf, StorageError> {
        match &file.device {
            // Nothing on a LUN tells whether it was erased for this disk.
            Some(_) if file.is_created_on_use => {
                Err(StorageError::Pool(format!("no job has filled the LUN of disk {}", file.id)))
            }
            Some(name) if self.devices.contains(name) => device_path(name),
            _ => Err(StorageError::Pool(format!("disk {} has no LUN of pool {}", file.id, file.pool))),
        }
    }

    fn activate(&self, file: &DiskFile) -> Result<bool, StorageError> {
        size_of_unused(&self.path(file)?).map(|_| true)
    }

    fn create(&self, file: &DiskFile, image: Option<&BaseImage>, monitor: &Monitor) -> Result<(), StorageError> {
        self.grow(file, None)?;
        let path = self.path(file)?;
        erase(&path, monitor)?;
        write_image(image, &path, monitor)
    }

    fn grow(&self, file: &DiskFile, _: Option<&BaseImage>) -> Result<(), StorageError> {
        let path = self.path(file)?;
        let size = size_of_unused(&path)?;
        if size < file.size {
            let message = format!("it has {size}, but {} are needed; enlarge the LUN in its array", file.size);
            return Err(StorageError::DiskMismatch { path, message });
        }
        Ok(())
    }

    fn clone_obstacle(&self, _: &Disk) -> Result<Option<String>, StorageError> {
        Ok(Some(NO_CLONES.into()))
    }

    fn clone_disk(&self, _: &Disk, _: &DiskFile) -> Result<(), StorageError> {
        Err(StorageError::Pool(NO_CLONES.into()))
    }

    fn stored(&self, file: &DiskFile) -> Result<Bytes, StorageError> {
        size_of_unused(&self.path(file)?)
    }

    /// A LUN is erased when it gets its next disk. A late repetition of this call must not harm that disk.
    fn remove(&self, _: &DiskFile) -> Result<(), StorageError> {
        Ok(())
    }
}

fn device_path(name: &str) -> Result<PathBuf, StorageError> {
    crate::directory::validate_entry_name(name).map_err(StorageError::io("opening a LUN in", DEVICE_DIR))?;
    Ok(Path::new(DEVICE_DIR).join(name))
}

/// Fails if the host itself uses the device or one of its partitions: the kernel then refuses an exclusive open.
fn size_of_unused(path: &Path) -> Result<Bytes, StorageError> {
    /// Two of these checks would take each other for such a use.
    static EXCLUSIVE_OPEN: Mutex<()> = Mutex::new(());
    let unusable = |problem: &str| StorageError::Pool(format!("the LUN {} {problem}", path.display()));
    if !path.metadata().is_ok_and(|found| found.file_type().is_block_device()) {
        return Err(unusable("does not exist; connect this host to it"));
    }
    let _guard = EXCLUSIVE_OPEN.lock().unwrap_or_else(PoisonError::into_inner);
    let device = File::options().read(true).custom_flags(nix::libc::O_EXCL).open(path);
    device.and_then(|device| sparse::length_of(&device)).map(Bytes).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => unusable(
            "is used by this host: it is mounted, used for swap, or part of a volume group, RAID or multipath device",
        ),
        io::ErrorKind::PermissionDenied => unusable("may not be opened; allow block devices in berth-hostd.service"),
        _ => unusable(&format!("cannot be opened: {error}")),
    })
}

fn erase(path: &Path, monitor: &Monitor) -> Result<(), StorageError> {
    let failed = |error| StorageError::io("erasing", path)(error);
    let device = File::options().read(true).write(true).open(path).map_err(failed)?;
    if !sparse::exclude_writers(&device).map_err(failed)? {
        return Err(StorageError::InUse(path.into()));
    }
    let size = sparse::length_of(&device).map_err(failed)?;
    for offset in (0..size).step_by(ERASE_STEP_BYTES) {
        monitor.check()?;
        monitor.report("erasing", offset, Some(size));
        let length = (size - offset).min(ERASE_STEP_BYTES as u64).cast_signed();
        let zero = |mode| fallocate(&device, mode | FallocateFlags::FALLOC_FL_KEEP_SIZE, offset.cast_signed(), length);
        // Both guarantee zeros. The first also frees the space in a thin array, but not every array can do it.
        zero(FallocateFlags::FALLOC_FL_PUNCH_HOLE)
            .or_else(|_| zero(FallocateFlags::FALLOC_FL_ZERO_RANGE))
            .map_err(|error| failed(error.into()))?;
    }
    device.sync_all().map_err(failed)
}
