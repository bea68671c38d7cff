//! Writes a disk into one qcow2 file in the built-in pool, for a client to download.
//!
//! The file is written completely before the download begins, so that the client gets its size and digest with the
//! first piece, and can continue at any offset.

use std::fs::File;
use std::path::{Path, PathBuf};

use berth_backup::TargetContent;
use berth_hoststorage::StorageError;
use berth_hoststorage::disk::Content;
use berth_hoststorage::images::digest_of_file;
use berth_model::Uid;
use berth_model::image::Sha256Digest;
use berth_model::storage::DiskLocation;

use super::outcome::{Result, Wait};
use super::tasks::{Entry, Tasks};

const FILE_NAME: &str = "export.qcow2";

impl Tasks {
    pub(super) fn export(&self, entry: &Entry, location: &DiskLocation) -> Result<()> {
        let path = self.export_path(entry)?;
        if location.pool.kind.is_for_backups() {
            self.restore(entry, location, TargetContent::Zeros, |size| Ok(Content::create_file(&path, size)?))?;
        } else {
            let chain = || self.storage.disk(location).map(|disk| (disk.path, disk.lower));
            let before = chain()?;
            let exported = self.export_disk(entry, location, &path);
            // In a group, no lock has kept a merge on another host away.
            if (exported.is_err() || location.pool.kind.is_group()) && chain()? != before {
                return Err(Wait::Layers.into());
            }
            exported?;
        }
        Self::offer_export(entry, &path)
    }

    pub(super) fn export_path(&self, entry: &Entry) -> Result<PathBuf> {
        entry.monitor.check()?;
        Ok(entry.create_work_dir(&self.config.volumes_dir)?.join(FILE_NAME))
    }

    pub(super) fn offer_export(entry: &Entry, path: &Path) -> Result<()> {
        entry.monitor.report("verifying", 0, None);
        let digest = digest_of_file(path, &entry.monitor.is_cancelled)?;
        entry.export_digest.get_or_init(|| digest);
        Ok(())
    }

    fn export_disk(&self, entry: &Entry, location: &DiskLocation, path: &Path) -> Result<()> {
        let disk = self.open_source(entry, location, false)?;
        let _locks = match disk.exclude_writers() {
            Err(StorageError::InUse(_)) if location.file.is_sealed_layer() => return Err(Wait::Layers.into()),
            locks => locks?,
        };
        Ok(disk.content()?.export(path, location.file.size, &entry.monitor)?)
    }

    /// The file of a finished export, with its digest.
    pub fn open_export(&self, task: Uid) -> Option<(File, Sha256Digest)> {
        let entry = self.entry(task)?;
        let digest = *entry.export_digest.get()?;
        Some((File::open(entry.work_dir(&self.config.volumes_dir).join(FILE_NAME)).ok()?, digest))
    }
}
