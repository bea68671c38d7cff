//! Pools of LUNs, each of which holds one raw disk. The stable name of a LUN takes the place of a marker.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use berth_model::Bytes;
use berth_model::host::StoragePool;
use berth_model::storage::{DiskFile, PoolCapabilities, PoolOnHost};
use nix::fcntl::{FallocateFlags, fallocate};

use super::{CloneSource, Pool, write_image};
use crate::directory::Directory;
use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::overlay::DiskDirectory;
use crate::{StorageError, locks, sparse};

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
        let (devices, first_error) = find_luns(&self.devices, size_of_unused);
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

    fn clone_obstacle(&self, _: CloneSource<'_>) -> Result<Option<String>, StorageError> {
        Ok(Some(NO_CLONES.into()))
    }

    fn clone_disk(&self, _: CloneSource<'_>, _: &DiskFile) -> Result<(), StorageError> {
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

/// Those that have a size, and why the first other one has none.
pub(super) fn find_luns(
    names: &[String],
    measure: fn(&Path) -> Result<Bytes, StorageError>,
) -> (Vec<(String, Bytes)>, Option<StorageError>) {
    let (mut devices, mut first_error) = (Vec::new(), None);
    for name in names {
        match device_path(name).and_then(|path| measure(&path)) {
            Ok(size) => devices.push((name.clone(), size)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    (devices, first_error)
}

pub(super) fn device_path(name: &str) -> Result<PathBuf, StorageError> {
    crate::directory::validate_entry_name(name).map_err(StorageError::io("opening a LUN in", DEVICE_DIR))?;
    Ok(Path::new(DEVICE_DIR).join(name))
}

/// Fails if the host itself uses the device or one of its partitions: the kernel then refuses an exclusive open.
fn size_of_unused(path: &Path) -> Result<Bytes, StorageError> {
    /// Two of these checks would take each other for such a use.
    static EXCLUSIVE_OPEN: Mutex<()> = Mutex::new(());
    let _guard = EXCLUSIVE_OPEN.lock().unwrap_or_else(PoisonError::into_inner);
    size_with_flags(path, nix::libc::O_EXCL)
}

pub(super) fn size_of(path: &Path) -> Result<Bytes, StorageError> {
    size_with_flags(path, 0)
}

fn size_with_flags(path: &Path, flags: i32) -> Result<Bytes, StorageError> {
    let unusable = |problem: &str| StorageError::Pool(format!("the LUN {} {problem}", path.display()));
    if !path.metadata().is_ok_and(|found| found.file_type().is_block_device()) {
        return Err(unusable("does not exist; connect this host to it"));
    }
    let device = File::options().read(true).custom_flags(flags).open(path);
    device.and_then(|device| sparse::length_of(&device)).map(Bytes).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => unusable(&describe_use(path, Path::new("/sys/class/block"))),
        io::ErrorKind::PermissionDenied => unusable("may not be opened; allow block devices in berth-hostd.service"),
        _ => unusable(&format!("cannot be opened: {error}")),
    })
}

/// Says how the host uses a LUN, and what to do about it.
fn describe_use(path: &Path, sysfs: &Path) -> String {
    let device = path.canonicalize().unwrap_or_default();
    match find_logical_volume(sysfs, device.file_name().unwrap_or_default()) {
        Some(volume) => format!(
            "is used by this host, whose LVM has activated {volume} on it; if that belongs to a guest, end it with \
             `dmsetup remove {volume}`, and hide the LUN from LVM with a devices file (use_devicesfile = 1), as the manual's \
             page on pools describes"
        ),
        None => "is used by this host: it is mounted, used for swap, or part of a RAID or multipath device".to_owned(),
    }
}

/// An active logical volume on a device or its partitions. Those of a multipath device are devices on top of it.
fn find_logical_volume(sysfs: &Path, device: &OsStr) -> Option<String> {
    let dir = sysfs.join(device);
    let read = |file| fs::read_to_string(dir.join(file)).ok();
    if read("dm/uuid").is_some_and(|uuid| uuid.starts_with("LVM-")) {
        return Some(read("dm/name")?.trim().to_owned());
    }
    let entries = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    let partitions =
        entries(dir.clone()).filter(|entry| !entry.path().is_symlink() && entry.path().join("partition").exists());
    entries(dir.join("holders")).chain(partitions).find_map(|entry| find_logical_volume(sysfs, &entry.file_name()))
}

pub(super) fn erase(path: &Path, monitor: &Monitor) -> Result<(), StorageError> {
    let failed = |error| StorageError::io("erasing", path)(error);
    let device = File::options().read(true).write(true).open(path).map_err(failed)?;
    if !locks::exclude_writers(&device).map_err(failed)? {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logical_volume_of_a_guest_is_named() {
        let sysfs = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = sysfs.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("sdb/sdb2/partition", "2");
        let lun = sysfs.path().join("sdb");
        assert!(describe_use(&lun, sysfs.path()).contains("it is mounted"));
        write("sdb2/holders/dm-3", "");
        write("dm-3/dm/uuid", "LVM-abc\n");
        write("dm-3/dm/name", "guest-root\n");
        let text = describe_use(&lun, sysfs.path());
        assert!(text.contains("dmsetup remove guest-root`") && text.contains("use_devicesfile"), "{text}");
    }
}
