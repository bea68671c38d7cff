//! Objects as files below a directory.
//!
//! Each is written under a temporary name, synced and renamed. A later backup takes a chunk that exists for complete,
//! so a crash must not leave half of one.
//!
//! By default, a client of NFS remembers for up to a minute which names a directory has and lacks, whatever other hosts do
//! meanwhile. So nothing is listed, or taken for missing, before the server was asked.

use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::UNIX_EPOCH;

use berth_model::Timestamp;
use nix::errno::Errno;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use crate::BackupError;
use crate::repository::{MAX_OBJECT_BYTES, Purpose, Store};

pub(crate) struct Directory<'a>(pub(crate) &'a Path);

impl Store for Directory<'_> {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, BackupError> {
        let mut data = Vec::new();
        // A longer file fails its checksum.
        let read = self
            .with_current_names(key, |path| File::open(path))
            .and_then(|file| file.take(MAX_OBJECT_BYTES as u64).read_to_end(&mut data));
        match if_exists(read) {
            Ok(read) => Ok(read.map(|_| data)),
            Err(error) if key.starts_with("series/") && is_bad_data(&error) => {
                Err(BackupError::Damaged(format!("{} cannot be read ({error})", self.0.join(key).display())))
            }
            Err(error) => Err(self.error("read", key, &error)),
        }
    }

    fn put(&self, key: &str, data: Vec<u8>) -> Result<(), BackupError> {
        let temporary = self.0.join(key).with_extension("tmp");
        let write = |path: &Path| {
            self.create_dir(parent(path))?;
            if_exists(fs::remove_file(&temporary))?;
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
            file.write_all(&data)?;
            file.sync_all()?;
            fs::rename(&temporary, path)?;
            sync_parent(path)
        };
        self.with_current_names(key, write).map_err(|error| {
            let _ = fs::remove_file(&temporary); // otherwise the next deletion in the series removes it
            self.error("write", key, &error)
        })
    }

    fn delete(&self, key: &str) -> Result<(), BackupError> {
        let removed = if_exists(self.with_current_names(key, |path| fs::remove_file(path)));
        let result = removed.and_then(|_| if_exists(sync_parent(&self.0.join(key))));
        result.map(drop).map_err(|error| self.error("remove", key, &error))
    }

    fn list(&self, prefix: &str, visit: &mut dyn FnMut(&str)) -> Result<(), BackupError> {
        let failed = |error| self.error("list", prefix, &error);
        for entry in self.entries(prefix).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            // Hidden names belong to the file server, such as its snapshots and the `.nfs` files.
            let name = entry.file_name();
            let Some(name) = name.to_str().filter(|name| !name.starts_with('.')) else { continue };
            if entry.file_type().map_err(failed)?.is_dir() {
                self.list(&format!("{prefix}{name}/"), visit)?;
            } else {
                visit(&format!("{prefix}{name}"));
            }
        }
        Ok(())
    }

    fn directories(&self, prefix: &str) -> Result<Vec<String>, BackupError> {
        let (failed, mut names) = (|error| self.error("list", prefix, &error), Vec::new());
        for entry in self.entries(prefix).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if !entry.file_type().map_err(failed)?.is_file() {
                names.extend(entry.file_name().into_string());
            }
        }
        Ok(names)
    }

    fn written_at(&self, key: &str) -> Result<Timestamp, BackupError> {
        let time = if_exists(self.with_current_names(key, |path| fs::metadata(path)?.modified()));
        let time = time.map_err(|error| self.error("read", key, &error))?;
        let millis = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok());
        Ok(Timestamp::from_millis(millis.unwrap_or_default()))
    }

    fn prune(&self, prefix: &str, _: &dyn Fn(&str) -> Purpose) {
        remove_empty(&self.0.join(prefix));
    }
}

impl Directory<'_> {
    /// Repeats an access that may have failed through an outdated name in its path.
    fn with_current_names<T>(&self, key: &str, access: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
        let path = self.0.join(key);
        match access(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {
                let mut dir = self.0.to_owned();
                for name in Path::new(key) {
                    forget_outdated_names(&dir)?;
                    dir.push(name);
                }
                access(&path)
            }
            result => result,
        }
    }

    /// A missing directory has none.
    fn entries(&self, prefix: &str) -> io::Result<impl Iterator<Item = io::Result<DirEntry>>> {
        let read = |dir: &Path| forget_outdated_names(dir).and_then(|()| fs::read_dir(dir));
        Ok(if_exists(self.with_current_names(prefix, read))?.into_iter().flatten())
    }

    /// Creates missing directories durably, but never the root.
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        if dir == self.0 || dir.try_exists()? {
            return Ok(());
        }
        self.create_dir(parent(dir))?;
        match DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => sync_parent(dir),
        }
    }

    fn error(&self, action: &str, key: &str, error: &io::Error) -> BackupError {
        if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
            return BackupError::NoSpace(format!("the backup directory {}", self.0.display()));
        }
        BackupError::Store(format!(
            "cannot {action} {}: {error}; check that the directory is mounted and writable",
            self.0.join(key).display()
        ))
    }
}

/// Fetches the time of the last change from the file server. If that is new, the kernel drops what it knows of the entries.
fn forget_outdated_names(dir: &Path) -> io::Result<()> {
    statx(CWD, dir, AtFlags::STATX_FORCE_SYNC, StatxFlags::MTIME)?;
    Ok(())
}

/// How file systems report a bad sector, or data that does not match their own checksum.
fn is_bad_data(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::EIO | Errno::EBADMSG | Errno::EUCLEAN))
}

fn remove_empty(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().map_while(Result::ok) {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_empty(&entry.path());
        }
    }
    let _ = fs::remove_dir(dir); // fails if it is not empty
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("the path is below the root")
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) })
}
