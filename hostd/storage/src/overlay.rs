//! The directory of disks: each VM has its own disk, a qcow2 overlay on a verified image, and volumes are overlays or
//! blank.
//!
//! Files are named by the UID of the VM or volume, or by the ID that a job gave them. These never collide.
//!
//! `qemu-img` writes a new disk under a temporary name. It is synced and then renamed, so that a crash leaves either a
//! complete disk or none. An existing disk contains data: it is checked and grown, but never replaced, even if it looks
//! wrong.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use berth_model::host::StoragePool;
use berth_model::{Bytes, VmUid, VolumeUid};
use nix::fcntl::OFlag;

use crate::directory::{Directory, unique_name};
use crate::images::BaseImage;
use crate::layers::TreeFiles;
use crate::monitor::Monitor;
use crate::sidecar::Sidecar;
use crate::{StorageError, layout, moved, qemu_img};
use berth_diskformat::{self as format, Header, ImageFormat};

/// Minimum free space for a new disk: an overlay starts small, but a booting guest writes at once.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// The strictest alignment that direct I/O may need.
const DIRECT_IO_BLOCK_BYTES: usize = 4096;

/// The directory with the disks of VMs and the volumes.
#[derive(Debug)]
pub struct DiskDirectory {
    dir: Directory,
}

/// The disk of a VM, or a volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiskFile {
    pub path: PathBuf,
    /// The size of the disk that the guest sees.
    pub size: Bytes,
}

impl DiskDirectory {
    /// Opens the directory, which must exist.
    pub fn open(dir: &Path) -> Result<Self, StorageError> {
        Directory::open(dir).map(|dir| Self { dir })
    }

    /// The path of a VM's disk, whether it exists or not.
    pub fn vm_disk_path(&self, vm: VmUid) -> PathBuf {
        self.dir.path_of(&file_name(vm))
    }

    /// The path of a VM's UEFI variables, whether they exist or not. The file is next to the disk, so that both are moved
    /// and removed together. libvirt creates it at the first start.
    pub fn nvram_path(&self, vm: VmUid) -> PathBuf {
        self.dir.path_of(&nvram_name(vm))
    }

    pub const fn directory(&self) -> &Directory {
        &self.dir
    }

    /// The path of a volume, whether it exists or not.
    pub fn volume_path(&self, volume: VolumeUid) -> PathBuf {
        self.vm_disk_path(VmUid(volume.0))
    }

    /// Ensures that a volume exists: blank or an overlay on `base`, of at least `size`. Do not call this with a new size
    /// while a guest uses the volume: only its QEMU may resize it then.
    pub fn ensure_volume(
        &self,
        volume: VolumeUid,
        base: Option<&BaseImage>,
        size: Bytes,
    ) -> Result<DiskFile, StorageError> {
        self.ensure_disk(VmUid(volume.0), base, size)
    }

    /// Capacity and free space of the directory's filesystem.
    pub fn pool(&self) -> Result<StoragePool, StorageError> {
        let (capacity, free) =
            self.dir.total_and_free_bytes().map_err(StorageError::io("reading the free space of", self.dir.path()))?;
        Ok(StoragePool::with_rounded_free(Bytes(capacity), Bytes(free)))
    }

    fn ensure_disk(&self, vm: VmUid, base: Option<&BaseImage>, size: Bytes) -> Result<DiskFile, StorageError> {
        self.ensure_with(vm, base, size, MIN_FREE_BYTES, |path| layout::write_thin(path, base, size))
    }

    /// Like [`Self::ensure_volume`], but a new disk gets all of its space at once.
    pub(crate) fn ensure_preallocated(
        &self,
        vm: VmUid,
        base: Option<&BaseImage>,
        size: Bytes,
        monitor: &Monitor,
    ) -> Result<DiskFile, StorageError> {
        let needed = layout::full_length(size);
        self.ensure_with(vm, base, size, needed, |path| layout::write_preallocated(path, base, size, monitor))
    }

    fn ensure_with(
        &self,
        vm: VmUid,
        base: Option<&BaseImage>,
        size: Bytes,
        needed_bytes: u64,
        write: impl FnOnce(&Path) -> Result<(), StorageError>,
    ) -> Result<DiskFile, StorageError> {
        let path = self.vm_disk_path(vm);
        if self.exists(vm)? {
            return self.grow(vm, base, size);
        }
        if let Some(base) = base
            && size < base.virtual_size
        {
            let reason = format!("a disk of {size} cannot hold an image of {}", base.virtual_size);
            return Err(StorageError::DiskMismatch { path, message: reason });
        }
        // What a crash has left may hold the space that is needed.
        self.remove_temporary(vm)?;
        self.check_space(needed_bytes)?;
        self.create(vm, write)?;
        self.check_existing_disk(vm, base)?;
        let image = base.map_or_else(|| Path::new("none"), |base| &base.path);
        tracing::info!(disk = %vm, size = %size, image = %image.display(), "disk created");
        Ok(DiskFile { path, size })
    }

    /// Checks that an existing disk is an overlay on `base`. It is grown if it is smaller, and never shrunk.
    pub(crate) fn grow(&self, vm: VmUid, base: Option<&BaseImage>, size: Bytes) -> Result<DiskFile, StorageError> {
        let (path, header) = (self.vm_disk_path(vm), self.check_existing_disk(vm, base)?);
        if let Some((base, backing)) = base.zip(header.backing)
            && Path::new(&backing.name) != base.path
        {
            qemu_img::set_image_path(&path, base)?;
        }
        if header.virtual_size < size {
            qemu_img::resize(std::slice::from_ref(&path), base, size)?;
            tracing::info!(disk = %vm, from = %header.virtual_size, to = %size, "disk grown");
        }
        Ok(DiskFile { path, size: header.virtual_size.max(size) })
    }

    pub fn exists(&self, vm: VmUid) -> Result<bool, StorageError> {
        if let Some(tree) = TreeFiles::new(self.dir.path(), vm.0).read()? {
            return Ok(tree.layer_of(vm.0).is_ok());
        }
        let status = self
            .dir
            .status(&file_name(vm))
            .map_err(StorageError::io("reading the metadata of", self.vm_disk_path(vm)))?;
        Ok(status.is_some())
    }

    /// Removes a VM's disk, its UEFI variables and temporary files of a crash. Returns whether the disk existed.
    pub fn remove(&self, vm: VmUid) -> Result<bool, StorageError> {
        Sidecar::remove_all(&self.dir, vm.0)?;
        moved::update_for_removed_vm(&self.dir, vm)?;
        let nvram = self.nvram_path(vm);
        self.dir.remove(&nvram_name(vm)).map_err(StorageError::io("removing", nvram))?;
        self.remove_disk(vm)
    }

    /// The UEFI variables stay, because the VM may have another boot disk by now.
    pub(crate) fn remove_disk(&self, vm: VmUid) -> Result<bool, StorageError> {
        let tree = TreeFiles::new(self.dir.path(), vm.0);
        // Its snapshots may still read the file.
        if tree.read()?.is_some() {
            return tree.remove(vm.0);
        }
        self.remove_temporary(vm)?;
        let removed = self.dir.remove(&file_name(vm)).map_err(StorageError::io("removing", self.vm_disk_path(vm)))?;
        if removed {
            tracing::info!(disk = %vm, "disk removed");
        }
        Ok(removed)
    }

    /// Whether direct I/O works in this directory: writes an aligned block and reads it back without the page cache.
    pub fn can_use_direct_io(&self) -> Result<bool, StorageError> {
        can_use_direct_io(&self.dir)
    }

    fn create(&self, vm: VmUid, write: impl FnOnce(&Path) -> Result<(), StorageError>) -> Result<(), StorageError> {
        let temporary = temporary_name(vm);
        let target = self.dir.path_of(&temporary);
        // Created here first, so that the file has the right mode and no other file can be in its place.
        self.dir.create_new(&temporary, OFlag::empty()).map_err(StorageError::io("creating", &target))?;
        let renamed = write(&target).map_err(|error| self.map_no_space_error(error)).and_then(|()| {
            let file = self.dir.open_file(&temporary).map_err(StorageError::io("opening", &target))?;
            file.sync_all().map_err(StorageError::io("syncing", &target))?;
            let name = file_name(vm);
            self.dir
                .rename(&temporary, &name, false)
                .map_err(StorageError::io("renaming the new disk to", self.vm_disk_path(vm)))
        });
        if renamed.is_err() {
            let _ = self.remove_temporary(vm); // report the first error; the next try removes the file
        }
        renamed
    }

    /// Reads the header of an existing disk and compares it with the request.
    fn check_existing_disk(&self, vm: VmUid, base: Option<&BaseImage>) -> Result<Header, StorageError> {
        let path = self.vm_disk_path(vm);
        let file = self.dir.open_file(&file_name(vm)).map_err(StorageError::io("opening", &path))?;
        check_header(&file, &path, base)
    }

    fn remove_temporary(&self, vm: VmUid) -> Result<(), StorageError> {
        let name = temporary_name(vm);
        self.dir.remove(&name).map(drop).map_err(StorageError::io("removing", self.dir.path_of(&name)))
    }

    fn check_space(&self, needed: u64) -> Result<(), StorageError> {
        let path = self.dir.path();
        let free = self.dir.free_bytes().map_err(StorageError::io("reading the free space of", path))?;
        if free < needed {
            return Err(StorageError::NoSpace { path: path.to_owned(), free, needed });
        }
        Ok(())
    }

    fn map_no_space_error(&self, error: StorageError) -> StorageError {
        match &error {
            StorageError::QemuImg { message: reason, .. } if reason.contains("No space left on device") => {
                self.check_space(MIN_FREE_BYTES).err().unwrap_or(error)
            }
            _ => error,
        }
    }
}

/// Fails unless the file is a qcow2 file that QEMU may open.
pub(crate) fn read_header(file: &std::fs::File, path: &Path) -> Result<Header, StorageError> {
    let other = |message: String| StorageError::DiskMismatch { path: path.into(), message };
    let header = format::read_disk_header(file).map_err(|error| other(error.to_string()))?;
    if header.format == ImageFormat::Qcow2 { Ok(header) } else { Err(other("it is not a qcow2 file".to_owned())) }
}

/// Checks that a file is a qcow2 disk with this image below it.
pub(crate) fn check_header(
    file: &std::fs::File,
    path: &Path,
    base: Option<&BaseImage>,
) -> Result<Header, StorageError> {
    let other = |reason: String| StorageError::DiskMismatch { path: path.into(), message: reason };
    let header = read_header(file, path)?;
    let (backing, base) = match (&header.backing, base) {
        (None, None) => return Ok(header),
        (Some(backing), Some(base)) => (backing, base),
        (None, Some(_)) => return Err(other("it has no backing image".to_owned())),
        (Some(backing), None) => {
            return Err(other(format!("its backing image is {}, but a blank disk was requested", backing.name)));
        }
    };
    // The name is the digest. The directory may be that of another host.
    if Path::new(&backing.name).file_name() != base.path.file_name() {
        return Err(other(format!("its backing image is {}, not {}", backing.name, base.path.display())));
    }
    if backing.format.as_deref() != Some(base.format.name()) {
        let actual = backing.format.as_deref().unwrap_or("none");
        return Err(other(format!("the backing format in its header is {actual}, not {}", base.format.name())));
    }
    Ok(header)
}

/// Name of the file with the UEFI variables of a VM.
pub fn nvram_name(vm: VmUid) -> String {
    format!("{vm}.nvram")
}

pub(crate) fn file_name(vm: VmUid) -> String {
    format!("{vm}.qcow2")
}

/// A UID never begins with a dot, so no VM's disk can have this name.
fn temporary_name(vm: VmUid) -> String {
    format!(".{vm}.new")
}

/// The paths of the images below the disks in a directory.
pub fn backing_images(dir: &Directory) -> Result<Vec<PathBuf>, StorageError> {
    let names = dir.names().map_err(StorageError::io("listing", dir.path()))?;
    let disks = names.iter().filter(|name| Path::new(name).extension().is_some_and(|extension| extension == "qcow2"));
    let headers = disks.filter_map(|name| format::read_disk_header(&dir.open_file(name).ok()?).ok());
    Ok(headers.filter_map(|header| Some(header.backing?.name.into())).collect())
}

fn can_use_direct_io(dir: &Directory) -> Result<bool, StorageError> {
    let name = unique_name("direct-io");
    let path = dir.path_of(&name);
    let created = dir.create_new(&name, OFlag::O_DIRECT);
    // The name goes before the slow part, so that a daemon that is killed there leaves no file.
    let removed = dir.remove(&name).map_err(StorageError::io("removing", &path));
    match created.and_then(|file| write_and_read_back(&file)) {
        Ok(same) => removed.map(|_| same),
        // Filesystems without direct I/O return these errors, either on opening or on the first transfer.
        Err(error) if matches!(error.raw_os_error(), Some(code) if code == nix::libc::EINVAL || code == nix::libc::EOPNOTSUPP) => {
            removed.map(|_| false)
        }
        Err(source) => Err(StorageError::Io { action: "testing direct I/O on", path, source }),
    }
}

fn write_and_read_back(file: &std::fs::File) -> io::Result<bool> {
    let mut buffer = vec![0_u8; 3 * DIRECT_IO_BLOCK_BYTES];
    let skipped = buffer.as_ptr().align_offset(DIRECT_IO_BLOCK_BYTES);
    let (written, read) = buffer[skipped..skipped + 2 * DIRECT_IO_BLOCK_BYTES].split_at_mut(DIRECT_IO_BLOCK_BYTES);
    written.fill(0xb5);
    file.write_all_at(written, 0)?;
    file.sync_data()?;
    file.read_exact_at(read, 0)?;
    Ok(written == read)
}

#[cfg(test)]
mod tests {
    use super::*;
    use berth_diskformat::testing::{create_qcow2, create_raw_disk, open, run_qemu_img};
    use std::fs;

    struct TestDirectory {
        dir: tempfile::TempDir,
        volumes: DiskDirectory,
        base: BaseImage,
    }

    fn vm() -> VmUid {
        "vm-1".parse().unwrap()
    }

    impl TestDirectory {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("volumes")).unwrap();
            let volumes = DiskDirectory::open(&dir.path().join("volumes")).unwrap();
            let path = fs::canonicalize(dir.path()).unwrap().join("image");
            create_qcow2(&path, "16M", &[]);
            let base = BaseImage { path, format: ImageFormat::Qcow2, virtual_size: Bytes::mib(16) };
            Self { dir, volumes, base }
        }

        fn names(&self) -> Vec<String> {
            self.volumes.dir.names().unwrap()
        }
    }

    #[test]
    fn overlay_is_created_once_with_backing_format() {
        let fixture = TestDirectory::new();
        let created = fixture.volumes.ensure_disk(vm(), Some(&fixture.base), Bytes::mib(64)).unwrap();
        assert_eq!(created.size, Bytes::mib(64));
        let header = format::read_disk_header(&open(&created.path)).unwrap();
        assert_eq!(header.virtual_size, Bytes::mib(64));
        assert_eq!(header.backing.unwrap().format.as_deref(), Some("qcow2"));
        let before = fs::metadata(&created.path).unwrap().modified().unwrap();
        assert_eq!(fixture.volumes.ensure_disk(vm(), Some(&fixture.base), Bytes::mib(64)).unwrap(), created);
        assert_eq!(fs::metadata(&created.path).unwrap().modified().unwrap(), before, "not touched again");
        assert_eq!(fixture.names(), ["vm-1.qcow2"], "no temporary file is left");
        assert!(fixture.volumes.remove(vm()).unwrap());
        assert!(!fixture.volumes.remove(vm()).unwrap());
        assert_eq!(fixture.names(), Vec::<String>::new());
    }

    #[test]
    fn disk_grows_but_never_shrinks() {
        let fixture = TestDirectory::new();
        fixture.volumes.ensure_disk(vm(), Some(&fixture.base), Bytes::mib(32)).unwrap();
        assert_eq!(
            fixture.volumes.ensure_disk(vm(), Some(&fixture.base), Bytes::mib(48)).unwrap().size,
            Bytes::mib(48)
        );
        assert_eq!(
            fixture.volumes.ensure_disk(vm(), Some(&fixture.base), Bytes::mib(32)).unwrap().size,
            Bytes::mib(48)
        );
    }

    #[test]
    fn mismatched_disk_is_not_changed() {
        let fixture = TestDirectory::new();
        let path = fixture.volumes.vm_disk_path(vm());
        let other = BaseImage { path: "/elsewhere".into(), ..fixture.base.clone() };
        let ensure = |base| fixture.volumes.ensure_disk(vm(), Some(base), Bytes::mib(64));
        ensure(&fixture.base).unwrap();
        let kept = fs::read(&path).unwrap();
        assert!(matches!(ensure(&other), Err(StorageError::DiskMismatch { .. })));
        let raw_base = BaseImage { format: ImageFormat::Raw, ..fixture.base.clone() };
        assert!(matches!(ensure(&raw_base), Err(StorageError::DiskMismatch { .. })));
        assert_eq!(fs::read(&path).unwrap(), kept);

        fs::remove_file(&path).unwrap();
        create_raw_disk(&path, 8);
        assert!(matches!(ensure(&fixture.base), Err(StorageError::DiskMismatch { .. })));
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&fixture.base.path, &path).unwrap();
        assert!(matches!(ensure(&fixture.base), Err(StorageError::Io { .. })), "a link is not followed");
    }

    #[test]
    fn leftover_temporary_file_is_replaced() {
        let fixture = TestDirectory::new();
        fs::write(fixture.volumes.dir.path_of(&temporary_name(vm())), "half").unwrap();
        fixture.volumes.ensure_disk(vm(), Some(&fixture.base), Bytes::mib(64)).unwrap();
        assert_eq!(fixture.names(), ["vm-1.qcow2"]);
    }

    #[test]
    fn overlay_on_missing_image_fails_without_leftovers() {
        let fixture = TestDirectory::new();
        fs::remove_file(&fixture.base.path).unwrap();
        let error = fixture.volumes.ensure_disk(vm(), Some(&fixture.base), Bytes::mib(64)).unwrap_err();
        assert!(matches!(error, StorageError::QemuImg { .. }) && error.to_string().contains("No such file"), "{error}");
        assert_eq!(fixture.names(), Vec::<String>::new());
    }

    #[test]
    fn blank_volume_is_distinct_from_image_volume() {
        let fixture = TestDirectory::new();
        let volume: VolumeUid = "vol-1".parse().unwrap();
        let ensure = |base, size| fixture.volumes.ensure_volume(volume, base, Bytes::mib(size));
        assert_eq!(ensure(None, 8).unwrap().size, Bytes::mib(8));
        assert_eq!(ensure(None, 12).unwrap().size, Bytes::mib(12));
        assert_eq!(ensure(None, 4).unwrap().size, Bytes::mib(12), "it never shrinks");
        assert!(matches!(ensure(Some(&fixture.base), 16), Err(StorageError::DiskMismatch { .. })));
        assert!(fixture.volumes.remove(VmUid(volume.0)).unwrap());
        ensure(Some(&fixture.base), 16).unwrap();
        assert!(matches!(ensure(None, 16), Err(StorageError::DiskMismatch { .. })));
        let pool = fixture.volumes.pool().unwrap();
        assert!(pool.free <= pool.capacity && pool.capacity > Bytes(0));
    }

    #[test]
    fn disk_smaller_than_its_image_is_rejected() {
        let fixture = TestDirectory::new();
        let error = fixture.volumes.ensure_disk(vm(), Some(&fixture.base), Bytes::mib(8)).unwrap_err();
        assert!(error.to_string().contains("cannot hold an image of 16MiB"), "{error}");
    }

    #[test]
    fn raw_image_has_raw_backing_format() {
        let fixture = TestDirectory::new();
        let path = fixture.dir.path().canonicalize().unwrap().join("raw-image");
        create_raw_disk(&path, 2048);
        let base = BaseImage { path, format: ImageFormat::Raw, virtual_size: Bytes::mib(1) };
        let created = fixture.volumes.ensure_disk(vm(), Some(&base), Bytes::mib(2)).unwrap();
        assert_eq!(
            format::read_disk_header(&open(&created.path)).unwrap().backing.unwrap().format.as_deref(),
            Some("raw")
        );
        run_qemu_img(&["check", "-q", created.path.to_str().unwrap()]);
    }

    #[test]
    fn direct_io_probe_leaves_no_files() {
        let fixture = TestDirectory::new();
        fixture.volumes.can_use_direct_io().unwrap();
        assert_eq!(fixture.names(), Vec::<String>::new());
        // A filesystem without direct I/O.
        let Ok(proc) = Directory::open(Path::new("/proc")) else { panic!("/proc exists") };
        assert!(can_use_direct_io(&proc).is_err(), "files cannot be created in /proc");
    }
}
