//! Pools of qcow2 files in a directory, local or shared.
//!
//! Capabilities are tried out rather than derived from the type of the file system, because they depend on how it was
//! created and mounted. Trying writes files, so the result is cached.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use berth_model::storage::{DiskFile, PoolCapabilities, PoolOnHost, PoolProbe, ShareProof};
use berth_model::{Bytes, VmUid, VolumeUid};
use nix::fcntl::OFlag;
use nix::sys::statfs::{self, fstatfs};
use nix::sys::statvfs::FsFlags;
use rustix::fs::ioctl_ficlone;

use super::{CloneSource, Pool, nfs};

use crate::directory::{Directory, unique_name};
use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::overlay::{DiskDirectory, file_name};
use crate::{StorageError, layout};

/// By path, device, type of the file system and preallocation, so that another mount or pool is tried again.
pub(super) type CapabilityCache = Mutex<HashMap<(PathBuf, u64, &'static str, bool), PoolCapabilities>>;

#[derive(Debug)]
pub(super) struct DirectoryPool {
    pub(super) disks: Arc<DiskDirectory>,
    pub(super) cache: Arc<CapabilityCache>,
    /// Whether the users of VMs open its files. Only the daemon opens backups.
    pub(super) is_for_guests: bool,
    pub(super) preallocates: bool,
}

impl DirectoryPool {
    pub(super) fn open(path: &Path, probe: &PoolProbe, cache: Arc<CapabilityCache>) -> Result<Self, StorageError> {
        let unusable = |problem: &str| {
            StorageError::Pool(format!("the directory {} of pool {} {problem}", path.display(), probe.pool.name))
        };
        let disks = DiskDirectory::open(path).map_err(|error| match error {
            StorageError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                unusable("does not exist; create or mount it")
            }
            other => other,
        })?;
        let (dir, marker) = (disks.directory(), format!(".berth-pool-{}", probe.pool.uid));
        if fstatfs(dir).is_ok_and(|status| status.flags().contains(FsFlags::ST_RDONLY)) {
            return Err(unusable(
                "is read-only; mount it writable below /srv or /mnt, or add it to ReadWritePaths of berth-hostd.service",
            ));
        }
        // In place, because NFS shows new content at the next open, but a new file only later.
        let write = |value: &str| {
            let written = dir.open_or_create(&marker).and_then(|mut file| {
                file.write_all(format!("{value:20}\n").as_bytes())?;
                file.sync_all()
            });
            written.map_err(|error| match error.kind() {
                io::ErrorKind::PermissionDenied if file_system_name(dir) == "nfs" => nfs::squashed_root_error(dir),
                _ => StorageError::io("writing", dir.path_of(&marker))(error),
            })
        };
        let content = match dir.read(&marker)? {
            Some(content) => content,
            None if probe.may_initialise => write("").map(|()| Vec::new())?,
            None => {
                return Err(unusable(&format!(
                    "has no marker {marker}; check that the right file system is mounted there"
                )));
            }
        };
        match probe.proof {
            Some(ShareProof::Write(value)) => write(value.as_str())?,
            Some(ShareProof::Expect(value)) if content.trim_ascii() != value.as_str().as_bytes() => {
                let problem = format!("{}; mount the shared file system there, not a copy", ShareProof::MISMATCH);
                return Err(unusable(&problem));
            }
            Some(ShareProof::Expect(_)) | None => {}
        }
        let (is_for_guests, preallocates) = (!probe.pool.kind.is_for_backups(), probe.pool.preallocates);
        Ok(Self { disks: Arc::new(disks), cache, is_for_guests, preallocates })
    }

    fn try_capabilities(&self, file_system: &str) -> Result<PoolCapabilities, StorageError> {
        const HOLE_BYTES: u64 = 16 << 20;
        if self.is_for_guests && file_system == "nfs" {
            nfs::check_access_for_vms(self.directory())?;
        }
        let (dir, direct_io) = (self.directory(), self.disks.can_use_direct_io()?);
        let unnamed_file = || {
            let name = unique_name("probe");
            let file = dir.create_new(&name, OFlag::empty())?;
            dir.remove(&name).map(|_| file)
        };
        if self.preallocates
            && !unnamed_file()
                .and_then(|file| can_reserve(&file))
                .map_err(StorageError::io("writing to", dir.path()))?
        {
            return Err(StorageError::Pool(format!(
                "{} is on {file_system}, which cannot reserve space; use ext4, XFS or NFS 4.2, or a pool without --preallocate",
                dir.path().display()
            )));
        }
        let probe = || {
            let (mut original, copy) = (unnamed_file()?, unnamed_file()?);
            original.write_all(&[1; 4096])?;
            let reflink = match ioctl_ficlone(&copy, &original) {
                Err(error @ rustix::io::Errno::NOSPC) => return Err(error.into()),
                other => other.is_ok(),
            };
            original.set_len(HOLE_BYTES)?;
            let thin = original.metadata()?.blocks() * 512 < HOLE_BYTES;
            let locks = nfs::lock_release(&self.directory().path().canonicalize().unwrap_or_default());
            Ok(PoolCapabilities {
                file_system: file_system.into(),
                reflink,
                thin,
                direct_io,
                health: String::new(),
                locks,
            })
        };
        probe().map_err(StorageError::io("writing to", dir.path()))
    }
}

impl Pool for DirectoryPool {
    fn state(&self) -> Result<PoolOnHost, StorageError> {
        Ok(PoolOnHost::Ready { space: self.disks.pool()?, capabilities: self.capabilities()?, devices: Vec::new() })
    }

    fn capabilities(&self) -> Result<PoolCapabilities, StorageError> {
        let (dir, file_system) = (self.directory(), file_system_name(self.directory()));
        let key = (dir.path().to_owned(), device_of(dir)?, file_system, self.preallocates);
        let cache = || self.cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = cache().get(&key) {
            return Ok(cached.clone());
        }
        match self.try_capabilities(file_system) {
            Ok(found) => Ok(cache().entry(key).or_insert(found).clone()),
            // A full pool stays available, so that disks can be moved away or deleted.
            Err(error) if error.reason() == "NoSpace" => {
                Ok(PoolCapabilities { file_system: file_system.into(), thin: true, ..PoolCapabilities::default() })
            }
            Err(error) => Err(error),
        }
    }

    fn directory(&self) -> &Directory {
        self.disks.directory()
    }

    fn path(&self, file: &DiskFile) -> Result<PathBuf, StorageError> {
        Ok(self.disks.volume_path(VolumeUid(file.id)))
    }

    fn activate(&self, file: &DiskFile) -> Result<bool, StorageError> {
        self.disks.exists(VmUid(file.id))
    }

    fn create(&self, file: &DiskFile, image: Option<&BaseImage>, monitor: &Monitor) -> Result<(), StorageError> {
        if self.preallocates {
            return self.disks.ensure_preallocated(VmUid(file.id), image, file.size, monitor).map(drop);
        }
        self.disks.ensure_volume(VolumeUid(file.id), image, file.size).map(drop)
    }

    fn grow(&self, file: &DiskFile, image: Option<&BaseImage>) -> Result<(), StorageError> {
        let disk = self.disks.grow(VmUid(file.id), image, file.size)?;
        // A guest that can run without the reserve is not kept down for it.
        if self.preallocates
            && let Err(error) = layout::reserve_at(&disk.path, disk.size)
        {
            tracing::warn!(%error, "disk is not fully allocated");
        }
        Ok(())
    }

    fn clone_obstacle(&self, source: CloneSource<'_>) -> Result<Option<String>, StorageError> {
        if !source.location.pool.kind.has_overlays()
            || device_of(source.pool.directory())? != device_of(self.directory())?
        {
            return Ok(Some("source and target are not on the same file system".into()));
        }
        if self.preallocates {
            return Ok(Some("the pool gives each disk space of its own".into()));
        }
        let PoolCapabilities { file_system, reflink, .. } = self.capabilities()?;
        Ok((!reflink).then(|| format!("{file_system} has no reflinks")))
    }

    fn clone_disk(&self, source: CloneSource<'_>, target: &DiskFile) -> Result<(), StorageError> {
        let (dir, name) = (source.pool.directory(), file_name(VmUid(source.location.file.id)));
        let original = dir.open_file(&name).map_err(StorageError::io("opening", dir.path_of(&name)))?;
        let copy = self.directory().create_new(&file_name(VmUid(target.id)), OFlag::empty());
        copy.and_then(|copy| Ok(ioctl_ficlone(copy, original)?))
            .map_err(StorageError::io("cloning", dir.path_of(&name)))
    }

    fn stored(&self, file: &DiskFile) -> Result<Bytes, StorageError> {
        let path = self.path(file)?;
        Ok(Bytes(path.symlink_metadata().map_err(StorageError::io("reading the metadata of", &path))?.blocks() * 512))
    }

    fn remove(&self, file: &DiskFile) -> Result<(), StorageError> {
        self.disks.remove_disk(VmUid(file.id)).map(drop)
    }
}

/// ZFS accepts the request and does nothing.
fn can_reserve(empty_file: &File) -> io::Result<bool> {
    const LENGTH: u64 = 1 << 20;
    match layout::reserve(empty_file, LENGTH) {
        Err(error) if error.raw_os_error() == Some(nix::libc::EOPNOTSUPP) => Ok(false),
        reserved => reserved.and_then(|()| Ok(empty_file.metadata()?.blocks() * 512 >= LENGTH)),
    }
}

fn device_of(dir: &Directory) -> Result<u64, StorageError> {
    let status = nix::sys::stat::fstat(dir).map_err(io::Error::from);
    Ok(status.map_err(StorageError::io("reading the metadata of", dir.path()))?.st_dev)
}

fn file_system_name(dir: &Directory) -> &'static str {
    let names = [
        (statfs::EXT4_SUPER_MAGIC, "ext4"),
        (statfs::XFS_SUPER_MAGIC, "xfs"),
        (statfs::BTRFS_SUPER_MAGIC, "btrfs"),
        (statfs::NFS_SUPER_MAGIC, "nfs"),
        (statfs::TMPFS_MAGIC, "tmpfs"),
        (statfs::OVERLAYFS_SUPER_MAGIC, "overlayfs"),
        (statfs::FUSE_SUPER_MAGIC, "fuse"),
        (statfs::OCFS2_SUPER_MAGIC, "ocfs2"),
        (statfs::FsType(0x00c3_6400), "cephfs"),
        (statfs::FsType(0x0116_1970), "gfs2"),
        (statfs::FsType(0x2fc1_2fc1), "zfs"),
    ];
    let found = fstatfs(dir).map(|status| status.filesystem_type());
    names.into_iter().find(|(kind, _)| found == Ok(*kind)).map_or("an unknown file system", |(_, name)| name)
}
