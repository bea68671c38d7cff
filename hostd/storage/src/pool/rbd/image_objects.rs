//! The files of images in Ceph, as objects. The RBD image below the clones has the same content, but not the bytes of the
//! digest, and exists only once a disk has been used.
//!
//! | object | content |
//! |---|---|
//! | `berth-file-POOL-DIGEST.ATTEMPT.N` | a part of the file. Each attempt has its own, so none writes what another removes |
//! | `berth-file-POOL-DIGEST` | the attempt that is complete |
//! | `berth-file-POOL-DIGEST.claim` | the revision of the last claim |
//! | `berth-file-POOL-index.XX` | the attempts for digests that begin with XX, because listing a pool takes long. Only removals rely on it |

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt as _;

use berth_model::Revision;
use berth_model::host::StoragePool;
use berth_model::image::Sha256Digest;
use berth_rbd::{Errno, tolerate};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::base::BASE_PREFIX;
use super::{CephPool, object_name};
use crate::StorageError;
use crate::monitor::Monitor;
use crate::notes::Notes;
use crate::pool::{ImageCopies, no_copy_error};
use crate::sparse;

/// The size of RBD's objects too.
const PART_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Attempt {
    id: u64,
    image: Sha256Digest,
    revision: Revision,
    length: u64,
}

impl CephPool {
    fn file_note(&self, suffix: impl std::fmt::Display) -> String {
        format!("file-{}-{suffix}", self.uid)
    }

    fn claim_note(&self, image: Sha256Digest) -> String {
        self.file_note(format_args!("{image}.claim"))
    }

    fn index_note(&self, first_byte: u8) -> String {
        self.file_note(format_args!("index.{first_byte:02x}"))
    }

    /// The objects of an attempt, each with its offset.
    fn parts(&self, attempt: Attempt) -> impl Iterator<Item = (u64, String)> {
        let prefix = object_name(&self.file_note(format_args!("{}.{:x}", attempt.image, attempt.id)));
        let offsets = (0..attempt.length).step_by(PART_BYTES);
        offsets.enumerate().map(move |(number, offset)| (offset, format!("{prefix}.{number}")))
    }

    fn read_json<T: DeserializeOwned>(&self, note: &str) -> Result<Option<T>, StorageError> {
        let parsed = Notes::read(self, note)?.map(|json| serde_json::from_slice(&json)).transpose();
        parsed.map_err(|error| StorageError::io("reading the object", object_name(note))(io::Error::other(error)))
    }

    fn write_json(&self, note: &str, value: &impl Serialize) -> Result<(), StorageError> {
        Notes::write(self, note, &serde_json::to_vec(value).expect("plain values can be encoded as JSON"))
    }

    fn complete_attempt(&self, image: Sha256Digest) -> Result<Option<Attempt>, StorageError> {
        let Some(attempt) = self.read_json::<Attempt>(&self.file_note(image))? else { return Ok(None) };
        // Writing and removing both begin with the first part, so it is missing if a removal has overtaken the attempt.
        let Some((_, first)) = self.parts(attempt).next() else { return Ok(None) };
        Ok(self.connection.read(&first, 0, 1)?.map(|_| attempt))
    }

    fn last_claim(&self, image: Sha256Digest) -> Result<Option<Revision>, StorageError> {
        self.read_json(&self.claim_note(image))
    }

    fn set_listed(&self, attempt: Attempt, is_listed: bool) -> Result<(), StorageError> {
        let note = self.index_note(attempt.image.0[0]);
        let mut attempts: Vec<Attempt> = self.read_json(&note)?.unwrap_or_default();
        if attempts.contains(&attempt) == is_listed {
            return Ok(());
        }
        attempts.retain(|other| *other != attempt);
        attempts.extend(is_listed.then_some(attempt));
        if attempts.is_empty() { Notes::remove(self, &note) } else { self.write_json(&note, &attempts) }
    }

    fn write_parts(&self, attempt: Attempt, source: &File, monitor: &Monitor) -> Result<(), StorageError> {
        for (offset, object) in self.parts(attempt) {
            monitor.check()?;
            monitor.report("copying", offset, Some(attempt.length));
            let mut part = vec![0; usize::try_from(attempt.length - offset).unwrap_or(PART_BYTES).min(PART_BYTES)];
            source.read_exact_at(&mut part, offset).map_err(StorageError::io("reading the image for", &object))?;
            let without_last_zeros = part.iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1);
            self.connection.write(&object, &part[..without_last_zeros])?;
        }
        Ok(())
    }

    fn remove_parts(&self, attempt: Attempt) -> Result<(), StorageError> {
        self.parts(attempt).try_for_each(|(_, object)| self.connection.remove(&object))?;
        self.set_listed(attempt, false)
    }

    fn remove_unless_claimed(&self, attempt: Attempt, revision: Revision) -> Result<(), StorageError> {
        let (image, note) = (attempt.image, self.file_note(attempt.image));
        let is_claimed = || self.last_claim(image).map(|claim| claim.max(Some(attempt.revision)) > Some(revision));
        let base = tolerate(Errno::ENOENT, self.connection.inspect_image(&format!("{BASE_PREFIX}{image}")))?;
        if base.is_some() || is_claimed()? {
            return Ok(());
        }
        if self.read_json::<Attempt>(&note)? == Some(attempt) {
            // A host claims before it looks for the copy. So either it misses the copy, or this sees its claim.
            Notes::remove(self, &note)?;
            if is_claimed()? {
                return self.write_json(&note, &attempt);
            }
            tracing::info!(%image, pool = %self.uid, "image removed from pool");
        }
        Notes::remove(self, &self.claim_note(image))?;
        self.remove_parts(attempt)
    }
}

impl ImageCopies for CephPool {
    fn space(&self) -> Result<StoragePool, StorageError> {
        Self::space(self)
    }

    fn claim(&self, image: Sha256Digest, revision: Revision) -> Result<(), StorageError> {
        let Some(attempt) = self.complete_attempt(image)? else { return Ok(()) };
        if self.last_claim(image)? < Some(revision) {
            self.write_json(&self.claim_note(image), &revision)?;
        }
        // Two hosts may have changed the index at once.
        self.set_listed(attempt, true)
    }

    fn length(&self, image: Sha256Digest) -> Result<Option<u64>, StorageError> {
        Ok(self.complete_attempt(image)?.map(|attempt| attempt.length))
    }

    fn store(
        &self,
        image: Sha256Digest,
        revision: Revision,
        source: &File,
        monitor: &Monitor,
    ) -> Result<(), StorageError> {
        let (note, length) = (self.file_note(image), sparse::length_of(source));
        let length = length.map_err(StorageError::io("reading the image for", &note))?;
        let attempt = Attempt { id: RandomState::new().hash_one(revision.0), image, revision, length };
        self.set_listed(attempt, true)?;
        if let Err(error) = self.write_parts(attempt, source, monitor) {
            let _ = self.remove_parts(attempt); // report the first error; what is left goes with the image
            return Err(error);
        }
        self.write_json(&note, &attempt)
    }

    fn load(&self, image: Sha256Digest, target: &File, monitor: &Monitor) -> Result<(), StorageError> {
        let attempt = self.complete_attempt(image)?.ok_or_else(|| no_copy_error(image))?;
        let failed = |error| StorageError::io("storing the image from", self.file_note(image))(error);
        for (offset, object) in self.parts(attempt) {
            monitor.check()?;
            monitor.report("copying", offset, Some(attempt.length));
            let part = self.connection.read(&object, 0, PART_BYTES)?.ok_or_else(|| no_copy_error(image))?;
            target.write_all_at(&part, offset).map_err(failed)?;
        }
        target.set_len(attempt.length).and_then(|()| target.sync_all()).map_err(failed)
    }

    fn remove_others(&self, keep: &BTreeSet<Sha256Digest>, revision: Revision) -> Result<(), StorageError> {
        for first_byte in 0..=u8::MAX {
            let attempts: Vec<Attempt> = self.read_json(&self.index_note(first_byte))?.unwrap_or_default();
            for attempt in attempts.into_iter().filter(|attempt| !keep.contains(&attempt.image)) {
                self.remove_unless_claimed(attempt, revision)?;
            }
        }
        Ok(())
    }
}
