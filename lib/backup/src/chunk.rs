//! Stores and loads chunks: one zstd frame each, named after a hash of the uncompressed data.
//!
//! Equal data has the same name, so the backups of a series share it without counting references, and each load can be
//! verified.

use std::collections::HashSet;

use berth_model::Uid;
use berth_model::image::Sha256Digest;

use crate::BackupError;
use crate::repository::Store;

/// Backups share the CPUs with guests; higher levels take much longer and save little.
const COMPRESSION_LEVEL: i32 = 1;
const DAMAGE_MARKER_PREFIX: &str = "damaged-";

pub(crate) fn sha256(data: &[u8]) -> Sha256Digest {
    Sha256Digest(ring::digest::digest(&ring::digest::SHA256, data).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

pub(crate) fn prefix(series: Uid) -> String {
    format!("series/{series}/chunks/")
}

fn key(series: Uid, digest: Sha256Digest) -> String {
    format!("{}{:02x}/{digest}", prefix(series), digest.0[0])
}

/// The marker is empty and beside its chunk, so that it needs no space in a pool that is full.
pub(crate) fn damage_marker_key(series: Uid, digest: Sha256Digest) -> String {
    format!("{}{:02x}/{DAMAGE_MARKER_PREFIX}{digest}", prefix(series), digest.0[0])
}

/// The chunk that this object is. `None` for other objects, such as a temporary file.
pub(crate) fn digest_in(key: &str) -> Option<Sha256Digest> {
    key.rsplit('/').next()?.parse().ok()
}

/// The chunk that this object marks as damaged.
pub(crate) fn marked_digest_in(key: &str) -> Option<Sha256Digest> {
    key.rsplit('/').next()?.strip_prefix(DAMAGE_MARKER_PREFIX)?.parse().ok()
}

/// The chunks of a series.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) existing: HashSet<Sha256Digest>,
    /// Those that were damaged when they were last read.
    pub(crate) marked: HashSet<Sha256Digest>,
}

pub(crate) fn list(store: &dyn Store, series: Uid) -> Result<Listing, BackupError> {
    let mut listing = Listing::default();
    store.list(&prefix(series), &mut |key| {
        listing.existing.extend(digest_in(key));
        listing.marked.extend(marked_digest_in(key));
    })?;
    Ok(listing)
}

/// Returns the compressed size.
pub(crate) fn save(store: &dyn Store, series: Uid, digest: Sha256Digest, data: &[u8]) -> Result<u64, BackupError> {
    let compressed = zstd::bulk::compress(data, COMPRESSION_LEVEL)
        .map_err(|error| BackupError::Store(format!("cannot compress a chunk: {error}")))?;
    let size = compressed.len() as u64;
    store.put(&key(series, digest), compressed).map(|()| size)
}

/// Loads and verifies a chunk. `None` if it is missing.
pub(crate) fn load(
    store: &dyn Store,
    series: Uid,
    digest: Sha256Digest,
    length: usize,
) -> Result<Option<Vec<u8>>, BackupError> {
    let Some(compressed) = store.get(&key(series, digest))? else { return Ok(None) };
    zstd::bulk::decompress(&compressed, length)
        .ok()
        .filter(|data| data.len() == length && store.chunk_name(data) == digest)
        .map(Some)
        .ok_or_else(|| BackupError::Damaged(format!("chunk {digest} does not match its checksum")))
}
