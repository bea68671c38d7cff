//! Reads a whole backup without QEMU: to verify it, or into a raw file.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;

use berth_model::image::Sha256Digest;
use berth_transfer::is_zero;

use crate::catalog::load_description;
use crate::damage::ChunkLoader;
use crate::nbd::HOLE_BYTES;
use crate::repository::{load_manifest, lock};
use crate::{BackupError, BackupId, Control, Repository};

impl Repository {
    /// Checks the manifest, every chunk and the description. Damaged chunks are marked, as in a restore.
    pub fn verify(&self, id: BackupId, control: Control<'_>) -> Result<(), BackupError> {
        self.read_chunks(id, control, |_, _| Ok(()))?;
        load_description(&*self.open(control.cancel)?, id).map(drop)
    }

    /// Writes a disk into an empty file, with holes for its zeros.
    pub fn extract(&self, id: BackupId, file: &File, control: Control<'_>) -> Result<(), BackupError> {
        let failed = |error| BackupError::Store(format!("cannot write the file: {error}"));
        let size = self.read_chunks(id, control, |start, data| {
            for (offset, block) in (start..).step_by(HOLE_BYTES).zip(data.chunks(HOLE_BYTES)) {
                if !is_zero(block) {
                    file.write_all_at(block, offset).map_err(failed)?;
                }
            }
            Ok(())
        })?;
        file.set_len(size).map_err(failed)
    }

    /// `consume` gets the offset and the data of each chunk. Returns the size of the disk.
    fn read_chunks(
        &self,
        id: BackupId,
        control: Control<'_>,
        consume: impl Fn(u64, &[u8]) -> Result<(), BackupError> + Sync,
    ) -> Result<u64, BackupError> {
        let (manifest, _) = load_manifest(&*self.open(control.cancel)?, id)?;
        let (layout, loader, done) = (manifest.layout, ChunkLoader::new(self), Mutex::new(0));
        let total = manifest.chunks.iter().map(|(index, _)| layout.length(*index) as u64).sum();
        self.in_parallel(&manifest.chunks, control.cancel, |store, &(index, digest)| {
            consume(layout.offset(index), &loader.load(store, id.series, Sha256Digest(digest), layout.length(index))?)?;
            let mut done = lock(&done);
            *done += layout.length(index) as u64;
            (control.progress)(*done, total);
            Ok(())
        })?;
        loader.check().map(|()| layout.size)
    }
}
