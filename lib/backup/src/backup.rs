//! Copies a disk into a repository.
//!
//! The manifest lists every chunk, also those taken over from the parent. So a parent only saves reading: whenever it
//! or its bitmap is in doubt, all data is read, and the result is as good.

use std::collections::HashSet;
use std::sync::Mutex;

use berth_model::Bytes;
use berth_model::image::Sha256Digest;
use berth_transfer::is_zero;

use crate::manifest::{Layout, MAX_ATTACHMENT_BYTES, Manifest};
use crate::nbd::{ChunkStatus, Disk};
use crate::repository::{Store, load_manifest, lock, manifest_key};
use crate::{BackupError, BackupId, Changes, Control, Export, Parent, Repository, Summary, chunk};

/// What the threads of a backup share.
#[derive(Default)]
struct Collected {
    chunks: Vec<(usize, [u8; 32])>,
    /// Chunks that a thread has stored or is storing.
    claimed: HashSet<Sha256Digest>,
    read: u64,
    stored: u64,
}

impl Repository {
    /// Backs up a disk, which must not change meanwhile. A backup with the same ID is replaced.
    ///
    /// Only changed chunks are read if the parent is whole and its changes are known; otherwise all data is.
    pub fn backup(
        &self,
        id: BackupId,
        export: &Export,
        parent: Option<&Parent>,
        attachment: Option<&[u8]>,
        control: Control<'_>,
    ) -> Result<Summary, BackupError> {
        if attachment.is_some_and(|attachment| attachment.len() > MAX_ATTACHMENT_BYTES) {
            return Err(BackupError::Invalid("the firmware state is larger than the limit of 16 MiB".to_owned()));
        }
        let store = self.open_for_writing(control.cancel)?;
        let (bitmap, ranges) = match parent.map(|parent| &parent.changes) {
            Some(Changes::Bitmap(name)) => (Some(name.as_str()), None),
            Some(Changes::Ranges(ranges)) => (None, Some(ranges)),
            None => (None, None),
        };
        let mut disk = Disk::connect(export, bitmap)?;
        let layout = Layout::new(disk.size());
        let parent = match parent.filter(|_| disk.has_bitmap() || ranges.is_some()) {
            Some(parent) => usable_parent(&*store, BackupId { backup: parent.backup, ..id }, layout)?,
            None => None,
        };
        let chunk::Listing { existing, marked } = chunk::list(&*store, id.series)?;
        // Damage seldom comes alone, so nothing of a damaged parent is taken over without being verified.
        let is_whole =
            |parent: &Manifest| parent.chunks.iter().all(|(_, digest)| !marked.contains(&Sha256Digest(*digest)));
        let parent = parent.filter(is_whole);
        let (mut collected, mut to_read) = (Collected::default(), Vec::new());
        let mut status = disk.status(layout, control.cancel)?;
        for range in ranges.into_iter().flatten().filter(|range| range.start < range.end.min(layout.size)) {
            for chunk in &mut status[layout.index(range.start)..=layout.index(range.end.min(layout.size) - 1)] {
                chunk.is_dirty = true;
            }
        }
        for (index, ChunkStatus { has_data, is_dirty }) in status.into_iter().enumerate() {
            let unchanged =
                parent.as_ref().filter(|parent| !is_dirty && parent.layout.length(index) == layout.length(index));
            match unchanged.map(|parent| parent.chunk(index)) {
                _ if !has_data => {}
                Some(None) => {}
                Some(Some(digest)) if existing.contains(&digest) => collected.chunks.push((index, digest.0)),
                Some(Some(_)) | None => to_read.push(index),
            }
        }
        let total = to_read.iter().map(|index| layout.length(*index) as u64).sum();
        let (disk, collected) = (Mutex::new(disk), Mutex::new(collected));
        self.in_parallel(&to_read, control.cancel, |store, &index| {
            let data = lock(&disk).read(layout.offset(index), layout.length(index))?;
            let digest = (!is_zero(&data)).then(|| store.chunk_name(&data));
            let mut stored = 0;
            if let Some(digest) = digest.filter(|digest| lock(&collected).claimed.insert(*digest)) {
                // An existing chunk is verified, so that a full backup repairs damage instead of inheriting it.
                match existing.contains(&digest).then(|| chunk::load(store, id.series, digest, data.len())) {
                    Some(Ok(Some(_))) => {}
                    None | Some(Ok(None) | Err(BackupError::Damaged(_))) => {
                        stored = chunk::save(store, id.series, digest, &data)?;
                    }
                    Some(Err(error)) => return Err(error),
                }
                if marked.contains(&digest) {
                    store.delete(&chunk::damage_marker_key(id.series, digest))?;
                }
            }
            let mut collected = lock(&collected);
            collected.chunks.extend(digest.map(|digest| (index, digest.0)));
            collected.stored += stored;
            collected.read += data.len() as u64;
            (control.progress)(collected.read, total);
            Ok(())
        })?;
        let Collected { mut chunks, read, stored, claimed: _ } = std::mem::take(&mut *lock(&collected));
        chunks.sort_unstable();
        let attachment = attachment.map(<[u8]>::to_vec);
        let manifest = Manifest { series: id.series, backup: id.backup, layout, chunks, attachment }.encode();
        let summary = Summary {
            size: Bytes(layout.size),
            read: Bytes(read),
            stored: Bytes(stored + manifest.len() as u64),
            incremental: parent.is_some(),
            sha256: chunk::sha256(&manifest),
        };
        // Opened again, because the directory may have been unmounted or taken over meanwhile.
        self.open(control.cancel)?.put(&manifest_key(id), manifest)?;
        Ok(summary)
    }
}

fn usable_parent(store: &dyn Store, id: BackupId, layout: Layout) -> Result<Option<Manifest>, BackupError> {
    match load_manifest(store, id) {
        Ok((parent, _)) if parent.layout.chunk_size == layout.chunk_size && parent.layout.size <= layout.size => {
            Ok(Some(parent))
        }
        Ok(_) | Err(BackupError::NotFound(_) | BackupError::Damaged(_) | BackupError::Invalid(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
