//! The stored list of a backup's chunks.
//!
//! It names its own series and backup, so a file that was copied to another name is not restored as that backup.

use berth_frame::FrameError;
use berth_model::Uid;
use berth_model::image::Sha256Digest;
use berth_model::vm::VmSpec;
use serde::{Deserialize, Serialize};

use crate::{BackupError, BackupId};

const KIND: u16 = 0x0601;
const VERSION: u16 = 1;

/// Their entries and the attachment together fit into one record.
const MAX_CHUNKS: u64 = 1 << 20;
pub(crate) const MAX_ATTACHMENT_BYTES: usize = 16 << 20;
/// Smaller chunks would make incremental backups smaller, but each one costs a request or a sync.
const MIN_CHUNK_BYTES: u64 = 1 << 20;

/// Version 1. **Stored formats are frozen.**
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) series: Uid,
    pub(crate) backup: Uid,
    pub(crate) layout: Layout,
    /// Index and SHA-256 of each chunk that is not all zeros, in ascending order.
    pub(crate) chunks: Vec<(usize, [u8; 32])>,
    pub(crate) attachment: Option<Vec<u8>>,
}

/// How a disk is divided into chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Layout {
    pub(crate) size: u64,
    pub(crate) chunk_size: u64,
}

impl Layout {
    pub(crate) fn new(size: u64) -> Self {
        Self { size, chunk_size: size.div_ceil(MAX_CHUNKS).next_power_of_two().max(MIN_CHUNK_BYTES) }
    }

    pub(crate) fn count(self) -> usize {
        self.index(self.size + self.chunk_size - 1)
    }

    pub(crate) fn index(self, offset: u64) -> usize {
        usize::try_from(offset / self.chunk_size).expect("the size of disks is limited")
    }

    pub(crate) fn offset(self, index: usize) -> u64 {
        index as u64 * self.chunk_size
    }

    /// The last chunk may be shorter, and those beyond the end are empty.
    pub(crate) fn length(self, index: usize) -> usize {
        let length = self.chunk_size.min(self.size.saturating_sub(self.offset(index)));
        usize::try_from(length).expect("a chunk has at most 64 MiB")
    }
}

impl Manifest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        berth_frame::encode_value(KIND, VERSION, self).expect("chunks and attachment are limited")
    }

    pub(crate) fn decode(id: BackupId, bytes: &[u8]) -> Result<Self, BackupError> {
        let manifest: Self = berth_frame::decode_value(KIND, VERSION, bytes).map_err(|error| match error {
            FrameError::UnexpectedRecord { kind: KIND, version, .. } => BackupError::Invalid(format!(
                "backup {} has format version {version}, which this host cannot read; upgrade the host",
                id.backup
            )),
            error => BackupError::Damaged(format!("its manifest is unreadable ({error})")),
        })?;
        let Self { series, backup, layout, chunks, attachment: _ } = &manifest;
        if (*series, *backup) != (id.series, id.backup) {
            return Err(BackupError::Damaged(format!("its manifest belongs to backup {backup} of volume {series}")));
        }
        let is_valid = layout.size <= VmSpec::MAX_DISK_SIZE.0
            && *layout == Layout::new(layout.size)
            && chunks.is_sorted_by(|first, second| first.0 < second.0)
            && chunks.last().is_none_or(|(index, _)| *index < layout.count());
        if is_valid { Ok(manifest) } else { Err(BackupError::Damaged("its manifest is inconsistent".to_owned())) }
    }

    /// `None` if the chunk is all zeros.
    pub(crate) fn chunk(&self, index: usize) -> Option<Sha256Digest> {
        let position = self.chunks.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(Sha256Digest(self.chunks[position].1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> (BackupId, Manifest) {
        let (series, backup) = ("v".parse().unwrap(), "b".parse().unwrap());
        let (layout, chunks) = (Layout::new(2 << 20), vec![(1, [7; 32])]);
        (BackupId { series, backup }, Manifest { series, backup, layout, chunks, attachment: Some(vec![9]) })
    }

    #[test]
    fn version_1_is_frozen() {
        let (id, manifest) = example();
        let body = [&b"\x01v\x01b\x80\x80\x80\x01\x80\x80\x40\x01\x01"[..], &[7; 32], &[1, 1, 9]].concat();
        let record = berth_frame::encode(0x0601, 1, &body).unwrap();
        assert_eq!(manifest.encode(), record);
        assert_eq!(Manifest::decode(id, &record).unwrap(), manifest);
        let newer = berth_frame::encode(0x0601, 2, &body).unwrap();
        assert!(Manifest::decode(id, &newer).unwrap_err().to_string().contains("upgrade the host"));
    }

    #[test]
    fn inconsistent_manifests_are_refused() {
        let changes: [fn(&mut Manifest); 5] = [
            |manifest| manifest.backup = manifest.series,
            |manifest| manifest.layout.chunk_size = 0,
            |manifest| manifest.layout = Layout::new(u64::MAX),
            |manifest| manifest.chunks.push((1, [0; 32])),
            |manifest| manifest.chunks.push((2, [0; 32])),
        ];
        for change in changes {
            let (id, mut manifest) = example();
            change(&mut manifest);
            assert!(matches!(Manifest::decode(id, &manifest.encode()), Err(BackupError::Damaged(_))));
        }
    }

    #[test]
    fn largest_disk_fits_into_one_record() {
        let layout = Layout::new(VmSpec::MAX_DISK_SIZE.0);
        assert_eq!(layout.chunk_size, 64 << 20);
        assert!(layout.count() * (3 + 32) + MAX_ATTACHMENT_BYTES + 100 < berth_frame::MAX_BODY_BYTES);
    }
}
