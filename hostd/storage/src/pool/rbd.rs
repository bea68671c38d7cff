//! Pools of RBD images in Ceph (decision 26).
//!
//! Every disk is an image, and every copy within the pool a clone. Snapshots and Berth's images are *sealed*: they are read and
//! cloned through an RBD snapshot, which nobody can change. The marker and the notes are objects.

mod backups;
mod base;
mod clients;
mod image_objects;
mod state;

use std::path::PathBuf;
use std::sync::Arc;

use berth_model::storage::{DiskFile, PoolCapabilities, PoolOnHost, PoolProbe};
use berth_model::{Bytes, Uid};
use berth_rbd::{Access, Connection, Connections, Errno, Image, tolerate};

pub use clients::Claim;

use super::{CloneSource, Pool};
use crate::StorageError;
use crate::directory::{Directory, MAX_READ_BYTES};
use crate::disk::Content;
use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::notes::Notes;
use crate::overlay::DiskDirectory;
use crate::qemu_img::escape;
use crate::sidecar::Sidecar;

const NAME_PREFIX: &str = "berth-";
const SEAL: &str = "sealed";
/// A read may ask each of them in turn. A volume from an image has one, and each restore adds two.
const MAX_ANCESTORS: usize = 4;

#[derive(Debug)]
pub struct CephPool {
    uid: Uid,
    connection: Arc<Connection>,
    config_file: PathBuf,
    local: Arc<DiskDirectory>,
}

impl CephPool {
    /// Without a look at the marker.
    pub(super) fn connect(
        uid: Uid,
        connections: &Connections,
        local: Arc<DiskDirectory>,
    ) -> Result<Self, StorageError> {
        Ok(Self { uid, connection: connections.get(uid)?, config_file: connections.config_file(uid), local })
    }

    pub(super) fn check_marker(&self, probe: &PoolProbe) -> Result<(), StorageError> {
        let marker = format!("berth-pool-{}", self.uid);
        match self.connection.read(&marker, 0, 1)? {
            Some(_) => Ok(()),
            None if probe.may_initialise => {
                self.connection.create_trash()?;
                Ok(self.connection.write(&marker, b"\n")?)
            }
            None => Err(StorageError::Pool(format!(
                "the Ceph pool {} has no marker {marker}; check that the monitors are those of the right Ceph",
                self.access().pool
            ))),
        }
    }

    pub fn access(&self) -> &Access {
        self.connection.access()
    }

    fn inspect(&self, disk: Uid) -> Result<Image<'_>, StorageError> {
        let image = tolerate(Errno::ENOENT, self.connection.inspect_image(&image_name(disk)))?;
        image.ok_or_else(|| StorageError::DiskMissing(self.path_of(disk)))
    }

    fn path_of(&self, disk: Uid) -> PathBuf {
        format!("{}/{}", self.access().pool, image_name(disk)).into()
    }

    /// For QEMU's tools. Without a cache, because they ignore an error of its last flush.
    fn options(&self, image: &str) -> String {
        let (Access { pool, user, .. }, config) = (self.access(), escape(&self.config_file));
        format!(
            "driver=raw,file.driver=rbd,file.cache.direct=on,file.pool={pool},file.image={image},file.user={user},file.conf={config}"
        )
    }

    pub(crate) fn content(&self, disk: Uid) -> Result<Content, StorageError> {
        let (image, mut options) = (self.inspect(disk)?, self.options(&image_name(disk)));
        if image.snapshots()?.contains_key(SEAL) {
            options = format!("{options},file.snapshot={SEAL}");
        }
        Ok(Content { options, size: Bytes(image.size()?) })
    }

    /// Enough for its partition table.
    pub fn read_start(&self, disk: Uid) -> Result<Vec<u8>, StorageError> {
        Ok(self.inspect(disk)?.read_start(8192)?)
    }

    pub(crate) fn seal(&self, disk: Uid) -> Result<(), StorageError> {
        Ok(self.connection.open_image(&image_name(disk))?.create_snapshot(SEAL)?)
    }

    /// Differs if the seal was removed or made again.
    pub(crate) fn seal_id(&self, disk: Uid) -> Result<u64, StorageError> {
        Ok(self.inspect(disk)?.snapshots()?.get(SEAL).copied().unwrap_or(0))
    }

    /// Gives a clone of many clones its own data.
    pub(crate) fn limit_ancestors(&self, disk: Uid, monitor: &Monitor) -> Result<(), StorageError> {
        if self.inspect(disk)?.ancestors()?.len() <= MAX_ANCESTORS {
            return Ok(());
        }
        let image = self.connection.open_image(&image_name(disk))?;
        let size = image.size()?;
        let flattened = image.flatten(&|done, total| {
            monitor.report("copying", size / total.max(1) * done, Some(size));
            monitor.check().is_ok()
        });
        monitor.check()?;
        Ok(flattened?)
    }

    fn remove_image(&self, disk: Uid) -> Result<(), StorageError> {
        if tolerate(Errno::EBUSY, self.connection.remove_image(&image_name(disk)))?.is_some() {
            return Ok(());
        }
        Err(self.open_elsewhere(disk, self.inspect(disk)?.watchers()?))
    }
}

impl Pool for CephPool {
    fn state(&self) -> Result<PoolOnHost, StorageError> {
        state::check_qemu_driver()?;
        let capabilities = PoolCapabilities { health: self.health()?, ..self.capabilities()? };
        Ok(PoolOnHost::Ready { space: state::rounded(self.space()?), capabilities, devices: Vec::new() })
    }

    fn capabilities(&self) -> Result<PoolCapabilities, StorageError> {
        Ok(PoolCapabilities { reflink: true, thin: true, direct_io: true, ..PoolCapabilities::default() })
    }

    fn directory(&self) -> &Directory {
        self.local.directory()
    }

    fn notes(&self) -> &dyn Notes {
        self
    }

    fn as_ceph(&self) -> Option<&CephPool> {
        Some(self)
    }

    fn path(&self, file: &DiskFile) -> Result<PathBuf, StorageError> {
        Ok(self.path_of(file.id))
    }

    fn activate(&self, file: &DiskFile) -> Result<bool, StorageError> {
        let exists = tolerate(Errno::ENOENT, self.connection.inspect_image(&image_name(file.id)))?.is_some();
        Ok(exists && self.read(&incomplete_name(file.id))?.is_none())
    }

    /// Ceph takes several steps for an image, and a clone reads as zeros until the last.
    fn create(&self, file: &DiskFile, image: Option<&BaseImage>, monitor: &Monitor) -> Result<(), StorageError> {
        let (name, incomplete) = (image_name(file.id), incomplete_name(file.id));
        if self.read(&incomplete)?.is_some() {
            self.remove_image(file.id)?;
        } else if self.activate(file)? {
            return Err(StorageError::DiskMismatch { path: self.path_of(file.id), message: "it exists".into() });
        }
        self.write(&incomplete, b"\n")?;
        match image.zip(file.image) {
            Some((image, digest)) => self.clone_base(image, digest, &name, monitor)?,
            None => self.connection.create_image(&name, whole_sectors(file.size))?,
        }
        self.grow(file, None)?;
        Notes::remove(self, &incomplete)
    }

    fn grow(&self, file: &DiskFile, _: Option<&BaseImage>) -> Result<(), StorageError> {
        if self.inspect(file.id)?.size()? < file.size.0 {
            self.connection.open_image(&image_name(file.id))?.grow(whole_sectors(file.size))?;
        }
        Ok(())
    }

    fn clone_obstacle(&self, source: CloneSource<'_>) -> Result<Option<String>, StorageError> {
        Ok((source.location.pool.uid != self.uid).then(|| "the source is not in the same Ceph pool".into()))
    }

    fn clone_disk(&self, source: CloneSource<'_>, target: &DiskFile) -> Result<(), StorageError> {
        let (original, name) = (image_name(source.location.file.id), image_name(target.id));
        if self.seal_id(source.location.file.id)? != 0 {
            return Ok(self.connection.clone_image(&original, SEAL, &name)?);
        }
        let image = self.connection.open_image(&original)?;
        // An earlier attempt may have left one, of another moment.
        image.remove_snapshot(&name)?;
        image.create_snapshot(&name)?;
        let cloned = self.connection.clone_image(&original, &name, &name);
        let removed = image.remove_snapshot(&name);
        Ok(cloned.and(removed)?)
    }

    /// Its size, because counting would take a request for every 4 MiB.
    fn stored(&self, file: &DiskFile) -> Result<Bytes, StorageError> {
        Ok(Bytes(self.inspect(file.id)?.size()?))
    }

    fn remove(&self, file: &DiskFile) -> Result<(), StorageError> {
        let ancestors = self.connection.inspect_image(&image_name(file.id)).and_then(|image| image.ancestors());
        let bottom = tolerate(Errno::ENOENT, ancestors)?.unwrap_or_default().pop();
        self.remove_image(file.id)?;
        Notes::remove(self, &incomplete_name(file.id))?;
        self.remove_unused_base(file.id, bottom.as_ref().map(|bottom| bottom.name.as_str()))
    }
}

impl Notes for CephPool {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        /// Enough for all but firmware state.
        const USUAL_BYTES: usize = 4096;
        let (object, limit) = (object_name(name), usize::try_from(MAX_READ_BYTES).expect("it is a few megabytes"));
        match self.connection.read(&object, 0, USUAL_BYTES)? {
            Some(start) if start.len() == USUAL_BYTES => Ok(self.connection.read(&object, 0, limit)?),
            whole => Ok(whole),
        }
    }

    fn write_if(&self, name: &str, content: &[u8], is_wanted: &dyn Fn() -> bool) -> Result<bool, StorageError> {
        if !is_wanted() {
            return Ok(false);
        }
        self.connection.write(&object_name(name), content)?;
        Ok(true)
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        Ok(self.connection.remove(&object_name(name))?)
    }

    /// Found through the images, because a list of objects would also have every 4 MiB of data.
    fn names(&self) -> Result<Vec<String>, StorageError> {
        let mut names = Vec::new();
        for disk in self.connection.image_names()?.iter().filter_map(|name| disk_of_image(name)) {
            for name in [Sidecar::Owner.name(disk), Sidecar::Record.name(disk)] {
                if self.read(&name)?.is_some() {
                    names.push(name);
                }
            }
        }
        Ok(names)
    }
}

/// The disk whose image has this name.
pub fn disk_of_image(name: &str) -> Option<Uid> {
    name.strip_prefix(NAME_PREFIX)?.parse().ok()
}

fn image_name(disk: Uid) -> String {
    format!("{NAME_PREFIX}{disk}")
}

fn object_name(note: &str) -> String {
    format!("{NAME_PREFIX}{note}")
}

fn incomplete_name(disk: Uid) -> String {
    format!("{disk}.incomplete")
}

const fn whole_sectors(size: Bytes) -> u64 {
    size.0.next_multiple_of(512)
}
