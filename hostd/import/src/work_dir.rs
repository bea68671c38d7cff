//! The files of a job.
//!
//! Only the result is synced. The other files survive the daemon in the page cache, but a power cut may leave gaps in
//! them that nothing would detect, so they are valid only during the boot that wrote them. Files are unlinked instead
//! of truncated, because the result may be a hard link to one of them.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use berth_model::Bytes;
use berth_transfer::is_zero;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::statvfs::fstatvfs;

use crate::{ImportError, Settings};

/// The bytes as they were downloaded or uploaded.
pub(crate) const SOURCE: &str = "source";
/// What a download needs to resume.
pub(crate) const DOWNLOAD_STATE: &str = "download.json";
/// The file from a layer's `/disk`.
pub(crate) const CONTAINER_DISK: &str = "container-disk";
/// All files of an archive, one after the other.
pub(crate) const MEMBERS: &str = "members";
pub(crate) const DECOMPRESSED: &str = "decompressed";
/// The raw disk from a source that QEMU cannot open.
pub(crate) const EXTRACTED: &str = "extracted";
pub(crate) const RESULT: &str = "image";
const BOOT_ID: &str = "boot-id";
const LOCK: &str = "lock";

const KERNEL_BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The unit of reads: large enough to make system calls negligible, small enough to stay in the CPU's cache.
pub(crate) const BUFFER_BYTES: usize = 512 << 10;
/// The smallest run of zeros that becomes a hole: a cluster of the result.
const HOLE_BYTES: usize = 64 << 10;
/// Free space is checked after this many bytes, because on NFS each check is a request.
const SPACE_CHECK_BYTES: u64 = 4 << 20;

pub(crate) struct WorkDir {
    root: PathBuf,
    lock: Flock<File>,
}

impl WorkDir {
    pub(crate) fn lock(root: &Path) -> Result<Self, ImportError> {
        fs::create_dir_all(root)?;
        // This alone protects the converter's files from other users.
        fs::set_permissions(root, Permissions::from_mode(0o700))?;
        let lock = match Flock::lock(File::create(root.join(LOCK))?, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => lock,
            Err((_, Errno::EWOULDBLOCK)) => return Err(ImportError::Busy),
            Err((_, errno)) => return Err(ImportError::Io(errno.into())),
        };
        let dir = Self { root: root.to_owned(), lock };
        if !is_current(root)? {
            dir.clear()?;
            fs::write(dir.path(BOOT_ID), fs::read(KERNEL_BOOT_ID)?)?;
        }
        Ok(dir)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(crate) fn remove(&self, names: &[&str]) -> io::Result<()> {
        names.iter().try_for_each(|name| or_default(fs::remove_file(self.path(name))))
    }

    /// Removes all that is derived from the source.
    pub(crate) fn remove_outputs(&self) -> io::Result<()> {
        self.remove(&[RESULT, EXTRACTED, DECOMPRESSED, MEMBERS, CONTAINER_DISK])
    }

    pub(crate) fn clear(&self) -> io::Result<()> {
        self.remove_outputs()?;
        self.remove(&[DOWNLOAD_STATE, SOURCE])
    }

    /// How many bytes may be written before the reserve is reached.
    pub(crate) fn usable_space(&self, reserve: Bytes) -> Result<u64, ImportError> {
        usable_space(&self.lock, reserve)
    }
}

/// Whether the directory was written since the machine started.
pub(crate) fn is_current(root: &Path) -> io::Result<bool> {
    Ok(or_default(fs::read(root.join(BOOT_ID)))? == fs::read(KERNEL_BOOT_ID)?)
}

/// The length of a file; 0 if it does not exist.
pub(crate) fn length(path: &Path) -> io::Result<u64> {
    or_default(fs::metadata(path).map(|metadata| metadata.len()))
}

fn or_default<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

fn usable_space(file: &File, reserve: Bytes) -> Result<u64, ImportError> {
    let stats = fstatvfs(file).map_err(io::Error::from)?;
    let free = stats.blocks_available().saturating_mul(stats.fragment_size());
    free.checked_sub(reserve.0).ok_or_else(|| reserve_reached(reserve))
}

pub(crate) fn reserve_reached(reserve: Bytes) -> ImportError {
    ImportError::NoSpace { reason: format!("{reserve} must remain free for running VMs (images.min_free)") }
}

/// Reads a range of a file piece by piece. `consume` gets each piece and the number of bytes read so far.
pub(crate) fn read_pieces(
    file: &File,
    offset: u64,
    length: u64,
    mut consume: impl FnMut(&[u8], u64) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let mut buffer = vec![0; BUFFER_BYTES];
    for start in (0..length).step_by(BUFFER_BYTES) {
        let piece = &mut buffer[..usize::try_from(length - start).unwrap_or(usize::MAX).min(BUFFER_BYTES)];
        file.read_exact_at(piece, offset + start)?;
        consume(piece, start + piece.len() as u64)?;
    }
    Ok(())
}

/// A file that only grows, stores zeros as holes, and respects the limits on size and free space.
pub(crate) struct SparseFile<'a> {
    file: File,
    settings: &'a Settings,
    length: u64,
    written: u64,
    /// The value of `written` from which free space must be checked again.
    next_check: u64,
}

impl<'a> SparseFile<'a> {
    pub(crate) fn open(path: &Path, settings: &'a Settings) -> io::Result<Self> {
        let file = File::options().write(true).create(true).truncate(false).open(path)?;
        Ok(Self { length: file.metadata()?.len(), file, settings, written: 0, next_check: 0 })
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Bytes outside holes since the file was opened.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    pub(crate) fn append(&mut self, data: &[u8]) -> Result<(), ImportError> {
        let (start, end) = (self.length, self.length + data.len() as u64);
        self.settings.check_size(end)?;
        let mut pending = 0;
        for (offset, block) in (0..).step_by(HOLE_BYTES).zip(data.chunks(HOLE_BYTES)) {
            if is_zero(block) {
                self.write(&data[pending..offset], start + pending as u64)?;
                pending = offset + block.len();
            }
        }
        self.write(&data[pending..], start + pending as u64)?;
        Ok(self.extend_to(end)?)
    }

    /// Grows the file to this length without writing data, which leaves a hole.
    pub(crate) fn extend_to(&mut self, length: u64) -> io::Result<()> {
        if length > self.length {
            self.file.set_len(length)?;
            self.length = length;
        }
        Ok(())
    }

    fn write(&mut self, data: &[u8], offset: u64) -> Result<(), ImportError> {
        if data.is_empty() {
            return Ok(());
        }
        let (length, reserve) = (data.len() as u64, self.settings.reserve);
        if self.written + length > self.next_check {
            let usable = usable_space(&self.file, reserve)?;
            if usable < length {
                return Err(reserve_reached(reserve));
            }
            self.next_check = self.written + usable.min(SPACE_CHECK_BYTES);
        }
        self.file.write_all_at(data, offset)?;
        self.written += length;
        self.length = offset + length;
        Ok(())
    }
}
