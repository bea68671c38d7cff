//! A directory that is opened once, with access to the files in it by name.
//!
//! `openat2` with `RESOLVE_BENEATH` and `RESOLVE_NO_SYMLINKS` makes the kernel reject every path that leads out of the
//! directory: a symbolic link in place of a file is an error. Only the configured path of the directory itself may contain
//! links; it is resolved once.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use berth_model::storage::VolumeGroup;
use nix::fcntl::{AtFlags, OFlag, OpenHow, RenameFlags, ResolveFlag, openat2, renameat2};
use nix::sys::stat::{FileStat, Mode, fstatat};
use nix::sys::statvfs::fstatvfs;
use nix::unistd::{UnlinkatFlags, linkat, unlinkat};

use crate::StorageError;

/// Maximum number of entries that are listed. A directory with more is not one of Berth's.
const MAX_ENTRIES: usize = 100_000;

/// Maximum size of a file that is read whole. The largest holds UEFI variables of less than 1 MiB.
pub(crate) const MAX_READ_BYTES: u64 = 3 << 20;

/// An open directory. See the module documentation.
#[derive(Debug)]
pub struct Directory {
    handle: OwnedFd,
    path: PathBuf,
}

impl Directory {
    /// Opens an existing directory.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let resolved = fs::canonicalize(path).map_err(StorageError::io("opening", path))?;
        let flags = OFlag::O_DIRECTORY | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW;
        let handle = nix::fcntl::open(&resolved, flags, Mode::empty())
            .map_err(io::Error::from)
            .map_err(StorageError::io("opening", &resolved))?;
        Ok(Self { handle, path: resolved })
    }

    /// The path, with all links resolved.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The path of an entry, for messages and for programs that need a path.
    pub fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Opens a regular file for reading. Rejects links, directories, FIFOs and devices, without blocking on any of them.
    pub fn open_file(&self, name: &str) -> io::Result<File> {
        // O_NONBLOCK: opening a FIFO must not wait for a writer. It has no effect on regular files.
        let file = self.open_beneath(name, OFlag::O_RDONLY | OFlag::O_NONBLOCK, Mode::empty())?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
        }
        Ok(file)
    }

    /// Creates a file that only its owner may read and write. Fails if the name exists.
    pub fn create_new(&self, name: &str, extra: OFlag) -> io::Result<File> {
        let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | extra;
        self.open_beneath(name, flags, Mode::S_IRUSR | Mode::S_IWUSR)
    }

    pub(crate) fn open_or_create(&self, name: &str) -> io::Result<File> {
        self.open_beneath(name, OFlag::O_RDWR | OFlag::O_CREAT, Mode::S_IRUSR | Mode::S_IWUSR)
    }

    /// Reads a small file; `None` if it does not exist.
    pub fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        let mut content = Vec::new();
        let error = match self.open_file(name).and_then(|file| file.take(MAX_READ_BYTES + 1).read_to_end(&mut content))
        {
            Ok(length) if length as u64 <= MAX_READ_BYTES => return Ok(Some(content)),
            Ok(_) => io::ErrorKind::FileTooLarge.into(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => error,
        };
        Err(StorageError::io("reading", self.path_of(name))(error))
    }

    /// Creates or replaces a file, so that a crash leaves the old or the new one.
    pub fn write(&self, name: &str, content: &[u8]) -> Result<(), StorageError> {
        self.write_if(name, content, || true).map(drop)
    }

    /// Like [`Self::write`], but asks right before the file is replaced, because a shared directory may have hung for long.
    /// Returns the answer.
    pub fn write_if(&self, name: &str, content: &[u8], is_wanted: impl FnOnce() -> bool) -> Result<bool, StorageError> {
        let temporary = format!(".{name}.new");
        let write = || {
            self.remove(&temporary)?;
            let mut file = self.create_new(&temporary, OFlag::empty())?;
            file.write_all(content)?;
            file.sync_all()?;
            if is_wanted() { self.rename(&temporary, name, true).map(|()| true) } else { Ok(false) }
        };
        write().map_err(StorageError::io("writing", self.path_of(name)))
    }

    /// Removes a file of [`Self::write`], also one that a crash left incomplete.
    pub fn remove_written(&self, name: &str) -> Result<(), StorageError> {
        let removed = self.remove(&format!(".{name}.new")).and_then(|_| self.remove(name));
        removed.map(drop).map_err(StorageError::io("removing", self.path_of(name)))
    }

    fn open_beneath(&self, name: &str, flags: OFlag, mode: Mode) -> io::Result<File> {
        validate_entry_name(name)?;
        let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW).mode(mode).resolve(
            ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_MAGICLINKS,
        );
        Ok(openat2(self.handle.as_fd(), name, how)?.into())
    }

    /// Metadata of an entry, without following links; `None` if it does not exist.
    pub fn status(&self, name: &str) -> io::Result<Option<FileStat>> {
        validate_entry_name(name)?;
        match fstatat(self.handle.as_fd(), name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Ok(status) => Ok(Some(status)),
            Err(nix::errno::Errno::ENOENT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Renames a file durably: the directory is synced. With `replace`, an existing file of the new name is overwritten.
    pub fn rename(&self, from: &str, to: &str, replace: bool) -> io::Result<()> {
        validate_entry_name(from)?;
        validate_entry_name(to)?;
        let flags = if replace { RenameFlags::empty() } else { RenameFlags::RENAME_NOREPLACE };
        match renameat2(self, from, self, to, flags) {
            // NFS has no such flag, but a link does not replace a file either.
            Err(nix::errno::Errno::EINVAL) if !replace => {
                linkat(self, from, self, to, AtFlags::empty())?;
                unlinkat(self, from, UnlinkatFlags::NoRemoveDir)?;
            }
            other => other?,
        }
        self.sync()
    }

    /// Removes a file. Returns whether it existed.
    pub fn remove(&self, name: &str) -> io::Result<bool> {
        validate_entry_name(name)?;
        match unlinkat(self.handle.as_fd(), name, UnlinkatFlags::NoRemoveDir) {
            Ok(()) => self.sync().map(|()| true),
            Err(nix::errno::Errno::ENOENT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// The names of all entries, sorted.
    pub fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
            if names.len() > MAX_ENTRIES {
                let message = format!("the directory has more than {MAX_ENTRIES} entries");
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    /// Free bytes for processes without privileges.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let status = fstatvfs(self.handle.as_fd())?;
        Ok(status.blocks_available() * status.fragment_size())
    }

    /// Size of the filesystem and its free space, both in bytes and without what is reserved for root.
    pub fn total_and_free_bytes(&self) -> io::Result<(u64, u64)> {
        let status = fstatvfs(self.handle.as_fd())?;
        let (free, unit) = (status.blocks_available(), status.fragment_size());
        // Blocks that are reserved for root cannot be used for disks.
        let reserved = status.blocks_free().saturating_sub(free);
        Ok((status.blocks().saturating_sub(reserved) * unit, free * unit))
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        Ok(nix::unistd::fsync(self.handle.as_fd())?)
    }
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.as_fd()
    }
}

/// Like [`Directory::open_file`], for a directory that is not open.
pub(crate) fn open_path(path: &Path) -> Result<File, StorageError> {
    if VolumeGroup::has_path(path) {
        return crate::pool::group::open_volume(path);
    }
    let (dir, name) = split_path(path)?;
    dir.open_file(&name).map_err(StorageError::io("opening", path))
}

/// The same for [`Directory::create_new`].
pub(crate) fn create_path(path: &Path) -> Result<File, StorageError> {
    let (dir, name) = split_path(path)?;
    dir.create_new(&name, OFlag::empty()).map_err(StorageError::io("creating", path))
}

fn split_path(path: &Path) -> Result<(Directory, String), StorageError> {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Ok((Directory::open(path.parent().unwrap_or(path))?, name))
}

/// A name for a temporary file that no other thread or host uses.
pub(crate) fn unique_name(purpose: &str) -> String {
    format!(".{purpose}-{:x}", RandomState::new().hash_one(purpose))
}

/// Accepts only names without a path. The kernel would reject others too.
pub(crate) fn validate_entry_name(name: &str) -> io::Result<()> {
    if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\0']) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a file name")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn links_path_escapes_and_special_files_are_rejected() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("secret"), "x").unwrap();
        let inside = tempfile::tempdir().unwrap();
        let dir = Directory::open(inside.path()).unwrap();
        symlink(outside.path().join("secret"), inside.path().join("link")).unwrap();
        fs::write(inside.path().join("file"), "x").unwrap();
        symlink("file", inside.path().join("near")).unwrap();
        fs::create_dir(inside.path().join("sub")).unwrap();
        nix::unistd::mkfifo(&inside.path().join("fifo"), Mode::S_IRWXU).unwrap();

        assert!(dir.open_file("file").is_ok());
        for name in ["link", "near", "sub", "fifo", "../secret", "/etc/passwd", "..", ".", "", "sub/../file"] {
            assert!(dir.open_file(name).is_err(), "{name}");
            assert!(dir.create_new(name, OFlag::empty()).is_err(), "{name}");
        }
        assert_eq!(fs::read_to_string(outside.path().join("secret")).unwrap(), "x");
    }

    #[test]
    fn new_file_is_private_and_rename_does_not_overwrite() {
        use std::os::unix::fs::PermissionsExt as _;
        let inside = tempfile::tempdir().unwrap();
        let dir = Directory::open(inside.path()).unwrap();
        let file = dir.create_new("a", OFlag::empty()).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        dir.create_new("b", OFlag::empty()).unwrap();
        assert!(dir.rename("a", "b", false).is_err());
        dir.rename("a", "b", true).unwrap();
        assert_eq!(dir.names().unwrap(), ["b"]);
        assert!(dir.remove("b").unwrap());
        assert!(!dir.remove("b").unwrap());
    }
}
