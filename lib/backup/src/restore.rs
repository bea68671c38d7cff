//! Writes a backup to a disk.
//!
//! Only chunks with data in the backup or in the target are written, so a thin disk stays thin.

use std::cell::RefCell;
use std::sync::Mutex;

use berth_model::Bytes;
use berth_model::image::Sha256Digest;

use crate::damage::ChunkLoader;
use crate::manifest::Layout;
use crate::nbd::{ChunkStatus, Disk};
use crate::repository::{in_parallel_with, load_manifest, lock};
use crate::{BackupError, BackupId, Control, Export, Repository, TargetContent};

impl Repository {
    /// Replaces the content of a disk, and flushes it. The rest of a larger disk becomes zeros. Each chunk is verified
    /// before it is written; after an error the disk is incomplete.
    ///
    /// `expected` is the digest from the backup's summary. With it, even a deliberate change of the backup is detected.
    pub fn restore(
        &self,
        id: BackupId,
        expected: Option<Sha256Digest>,
        export: &Export,
        content: TargetContent,
        control: Control<'_>,
    ) -> Result<(), BackupError> {
        let (manifest, sha256) = load_manifest(&*self.open(control.cancel)?, id)?;
        if let Some(expected) = expected.filter(|expected| *expected != sha256) {
            return Err(BackupError::Damaged(format!("its manifest has the checksum {sha256}, not {expected}")));
        }
        let mut disk = Disk::connect(export, None)?;
        let target = Layout { size: disk.size(), ..manifest.layout };
        if target.size < manifest.layout.size {
            let (needed, size) = (Bytes(manifest.layout.size), Bytes(target.size));
            return Err(BackupError::Invalid(format!("the backup needs a disk of at least {needed}, not {size}")));
        }
        let status = match content {
            TargetContent::Zeros => vec![ChunkStatus::default(); target.count()],
            TargetContent::Unknown => disk.status(target, control.cancel)?,
        };
        let indexes: Vec<_> =
            (0..target.count()).filter(|index| status[*index].has_data || manifest.chunk(*index).is_some()).collect();
        let total = indexes.iter().map(|index| target.length(*index) as u64).sum();
        let done = Mutex::new(0);
        let loader = ChunkLoader::new(self);
        let connect = || Ok((self.connect(control.cancel)?, RefCell::new(Disk::connect(export, None)?)));
        in_parallel_with(&indexes, control.cancel, connect, |(store, disk), &index| {
            let data = match manifest.chunk(index) {
                Some(digest) => loader.load(&**store, id.series, digest, manifest.layout.length(index))?,
                None => Vec::new(),
            };
            if loader.check().is_err() {
                return Ok(());
            }
            let mut disk = disk.borrow_mut();
            disk.write(target.offset(index), &data, status[index].has_data)?;
            if status[index].has_data && data.len() < target.length(index) {
                disk.write_zeros(target.offset(index) + data.len() as u64, target.length(index) - data.len())?;
            }
            let mut done = lock(&done);
            *done += target.length(index) as u64;
            (control.progress)(*done, total);
            Ok(())
        })?;
        loader.check()?;
        // QEMU flushes the writes of all connections.
        disk.flush()
    }
}
