//! Stores and loads chunks: one zstd frame each, named after the SHA-256 of the uncompressed data.

use std::collections::HashSet;

use berth_model::Uid;
use berth_model::image::Sha256Digest;

use crate::BackupError;
use crate::repository::Store;

/// Backups share the CPUs with guests; higher levels take much longer and save little.
const COMPRESSION_LEVEL: i32 = 1;

pub(crate) fn sha256(data: &[u8]) -> Sha256Digest {
    Sha256Digest(ring::digest::digest(&ring::digest::SHA256, data).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

pub(crate) fn prefix(series: Uid) -> String {
    format!("series/{series}/chunks/")
}

fn key(series: Uid, digest: Sha256Digest) -> String {
    format!("{}{:02x}/{digest}", prefix(series), digest.0[0])
}

/// `None` for other objects, such as a temporary file.
pub(crate) fn digest_in(key: &str) -> Option<Sha256Digest> {
    key.rsplit('/').next()?.parse().ok()
}

pub(crate) fn list(store: &dyn Store, series: Uid) -> Result<HashSet<Sha256Digest>, BackupError> {
    let mut digests = HashSet::new();
    store.list(&prefix(series), &mut |key| digests.extend(digest_in(key)))?;
    Ok(digests)
}

/// Returns the compressed size.
pub(crate) fn save(store: &dyn Store, series: Uid, digest: Sha256Digest, data: &[u8]) -> Result<u64, BackupError> {
    let compressed = zstd::bulk::compress(data, COMPRESSION_LEVEL)
        .map_err(|error| BackupError::Store(format!("cannot compress a chunk: {error}")))?;
    let size = compressed.len() as u64;
    store.put(&key(series, digest), compressed).map(|()| size)
}

/// Loads and verifies a chunk.
pub(crate) fn load(
    store: &dyn Store,
    series: Uid,
    digest: Sha256Digest,
    length: usize,
) -> Result<Vec<u8>, BackupError> {
    let compressed = store.get(&key(series, digest))?;
    let compressed = compressed.ok_or_else(|| BackupError::Damaged(format!("chunk {digest} is missing")))?;
    zstd::bulk::decompress(&compressed, length)
        .ok()
        .filter(|data| data.len() == length && sha256(data) == digest)
        .ok_or_else(|| BackupError::Damaged(format!("chunk {digest} does not match its checksum")))
}
