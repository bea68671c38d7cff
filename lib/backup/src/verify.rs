//! Reads a whole backup without QEMU: to verify it, or into a raw file.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use berth_model::image::Sha256Digest;
use berth_transfer::is_zero;

use crate::catalog::load_description;
use crate::damage::ChunkLoader;
use crate::manifest::Manifest;
use crate::nbd::HOLE_BYTES;
use crate::repository::{NEVER_CANCELLED, load_manifest, lock};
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

    /// Returns how much data each disk has, and how many bytes of a sample were read per second.
    pub fn measure(&self, disks: &[BackupId]) -> Result<(Vec<u64>, u64), BackupError> {
        const SAMPLED_CHUNKS: usize = 128;
        const SAMPLE_TIME: Duration = Duration::from_secs(1);
        let (store, mut sizes, mut sample) = (self.open(&NEVER_CANCELLED)?, Vec::new(), Vec::new());
        for id in disks {
            let (Manifest { layout, chunks, .. }, _) = load_manifest(&*store, *id)?;
            sizes.push(chunks.iter().map(|(index, _)| layout.length(*index) as u64).sum());
            let spread = chunks.iter().step_by(1 + chunks.len() * disks.len() / SAMPLED_CHUNKS);
            sample.extend(spread.map(|(index, digest)| (id.series, Sha256Digest(*digest), layout.length(*index))));
        }
        let (started, read, loader) = (Instant::now(), Mutex::new(0), ChunkLoader::new(self));
        self.in_parallel(&sample, &NEVER_CANCELLED, |store, &(series, digest, length)| {
            if started.elapsed() < SAMPLE_TIME {
                let count = loader.load(store, series, digest, length)?.len();
                *lock(&read) += count as u128;
            }
            Ok(())
        })?;
        let rate = *lock(&read) * 1_000_000 / started.elapsed().as_micros().max(1);
        Ok((sizes, rate.try_into().unwrap_or(u64::MAX)))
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
