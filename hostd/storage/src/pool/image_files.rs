//! The copies of images in a shared directory: `.berth-images-POOL/DIGEST.REVISION`.
//!
//! The revision is that of the last claim. A claim renames the file, so a removal that has seen the old name finds nothing,
//! however long its host has hung. Only root can read the copies: guests use those of their hosts.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::{Path, PathBuf};

use berth_model::host::StoragePool;
use berth_model::image::Sha256Digest;
use berth_model::{Bytes, Revision, Uid};
use nix::fcntl::OFlag;

use super::{ImageCopies, Pool, no_copy_error};
use crate::StorageError;
use crate::directory::{Directory, unique_name};
use crate::monitor::Monitor;
use crate::sparse::{self, Blocks};

#[derive(Debug)]
pub(super) struct ImageFiles {
    pool: Box<dyn Pool>,
    /// Exists only while there are copies. It has the UID of the pool, because two clusters may use one directory.
    path: PathBuf,
}

struct ImageFile {
    name: String,
    image: Sha256Digest,
    revision: Revision,
    /// Otherwise its name has a third part, which is random.
    is_complete: bool,
}

impl ImageFile {
    fn parse(name: String) -> Option<Self> {
        let mut parts = name.split('.');
        let (image, revision) = (parts.next()?.parse().ok()?, Revision(parts.next()?.parse().ok()?));
        let is_complete = parts.next().is_none();
        Some(Self { name, image, revision, is_complete })
    }
}

impl ImageFiles {
    pub(super) fn new(pool: Box<dyn Pool>, uid: Uid) -> Self {
        Self { path: pool.directory().path_of(&format!(".berth-images-{uid}")), pool }
    }

    fn list(&self) -> Result<Option<(Directory, Vec<ImageFile>)>, StorageError> {
        let dir = match Directory::open(&self.path) {
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
            dir => dir?,
        };
        if dir.path() != self.path {
            return Err(StorageError::Pool(format!("{} is a symbolic link; remove it", self.path.display())));
        }
        let names = dir.names().map_err(StorageError::io("listing", &self.path))?;
        Ok(Some((dir, names.into_iter().filter_map(ImageFile::parse).collect())))
    }

    /// The complete copy with the latest claim.
    fn find(&self, image: Sha256Digest) -> Result<Option<(Directory, ImageFile)>, StorageError> {
        let Some((dir, files)) = self.list()? else { return Ok(None) };
        let copies = files.into_iter().filter(|file| file.image == image && file.is_complete);
        Ok(copies.max_by_key(|file| file.revision).map(|file| (dir, file)))
    }

    fn open(&self, image: Sha256Digest) -> Result<Option<File>, StorageError> {
        let Some((dir, file)) = self.find(image)? else { return Ok(None) };
        dir.open_file(&file.name).map(Some).map_err(StorageError::io("opening", dir.path_of(&file.name)))
    }

    /// The images in the headers of the pool's disks. A disk that cannot be read may need any, and so is an error.
    fn images_below_disks(&self) -> Result<BTreeSet<Sha256Digest>, StorageError> {
        let (dir, mut images) = (self.pool.directory(), BTreeSet::new());
        for entry in fs::read_dir(dir.path()).map_err(StorageError::io("listing", dir.path()))? {
            let path = entry.map_err(StorageError::io("listing", dir.path()))?.path();
            if path.extension().is_none_or(|extension| extension != "qcow2") {
                continue;
            }
            let file = match dir.open_file(&path.file_name().unwrap_or_default().to_string_lossy()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file.map_err(StorageError::io("opening", &path))?,
            };
            let header = berth_diskformat::read_disk_header(&file)
                .map_err(|error| StorageError::io("reading the header of", &path)(io::Error::other(error)))?;
            let digest_in = |name: &str| Path::new(name).file_name()?.to_str()?.parse::<Sha256Digest>().ok();
            images.extend(header.backing.and_then(|backing| digest_in(&backing.name)));
        }
        Ok(images)
    }
}

impl ImageCopies for ImageFiles {
    fn space(&self) -> Result<StoragePool, StorageError> {
        let dir = self.pool.directory();
        let (capacity, free) =
            dir.total_and_free_bytes().map_err(StorageError::io("reading the free space of", dir.path()))?;
        Ok(StoragePool { capacity: Bytes(capacity), free: Bytes(free) })
    }

    fn claim(&self, image: Sha256Digest, revision: Revision) -> Result<(), StorageError> {
        let Some((dir, file)) = self.find(image)?.filter(|(_, file)| file.revision < revision) else { return Ok(()) };
        let renamed = dir.rename(&file.name, &format!("{image}.{}", revision.0), true);
        renamed.map_err(StorageError::io("renaming", dir.path_of(&file.name)))
    }

    fn length(&self, image: Sha256Digest) -> Result<Option<u64>, StorageError> {
        let length = self.open(image)?.map(|file| sparse::length_of(&file));
        length.transpose().map_err(StorageError::io("reading an image in", &self.path))
    }

    fn store(
        &self,
        image: Sha256Digest,
        revision: Revision,
        source: &File,
        monitor: &Monitor,
    ) -> Result<(), StorageError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        created.and_then(|()| self.pool.directory().sync()).map_err(StorageError::io("creating", &self.path))?;
        let (dir, mut earlier) = self.list()?.ok_or_else(|| no_copy_error(image))?;
        earlier.retain(|file| file.image == image);
        let revision = earlier.iter().map(|file| file.revision).fold(revision, Revision::max);
        let name = format!("{image}.{}", revision.0);
        let partial = name.clone() + &unique_name("part");
        let write = || {
            // First, because what a crash has left may take the space.
            earlier.iter().filter(|file| !file.is_complete).try_for_each(|file| dir.remove(&file.name).map(drop))?;
            copy(source, &dir.create_new(&partial, OFlag::empty())?, monitor)?;
            dir.rename(&partial, &name, true)?;
            earlier.iter().filter(|file| file.name != name).try_for_each(|file| dir.remove(&file.name).map(drop))
        };
        write().map_err(|error| {
            let _ = dir.remove(&partial); // report the first error; the next attempt removes the file
            StorageError::io("writing", dir.path_of(&name))(error)
        })
    }

    fn load(&self, image: Sha256Digest, target: &File, monitor: &Monitor) -> Result<(), StorageError> {
        let source = self.open(image)?.ok_or_else(|| no_copy_error(image))?;
        copy(&source, target, monitor).map_err(StorageError::io("copying an image from", &self.path))
    }

    fn remove_others(&self, keep: &BTreeSet<Sha256Digest>, revision: Revision) -> Result<(), StorageError> {
        let Some((dir, mut files)) = self.list()? else { return Ok(()) };
        files.retain(|file| file.revision <= revision && !keep.contains(&file.image));
        let used = if files.is_empty() { BTreeSet::new() } else { self.images_below_disks()? };
        for file in files.iter().filter(|file| !used.contains(&file.image)) {
            dir.remove(&file.name).map_err(StorageError::io("removing", dir.path_of(&file.name)))?;
            tracing::info!(image = %file.image, directory = %self.path.display(), "image removed from pool");
        }
        if keep.is_empty() {
            let _ = fs::remove_dir(&self.path); // fails while it has a file
        }
        Ok(())
    }
}

fn copy(source: &File, target: &File, monitor: &Monitor) -> io::Result<()> {
    let length = sparse::length_of(source)?;
    for block in Blocks::new(source, length) {
        let (offset, block) = block?;
        monitor.check().map_err(io::Error::other)?;
        monitor.report("copying", offset, Some(length));
        target.write_all_at(&block, offset)?;
    }
    target.set_len(length)?;
    target.sync_all()
}
