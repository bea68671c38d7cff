//! A repository: its store, its manifests, and the deletion of backups.
//!
//! Chunks have no reference counts, which a crash could leave wrong. A deletion removes the manifest first, and then
//! whatever the remaining manifests do not name; if it is interrupted, the next one removes the rest.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use berth_model::image::Sha256Digest;
use berth_model::{Bytes, Timestamp, Uid};

use crate::catalog::description_key;
use crate::directory::Directory;
use crate::encryption::Encrypted;
use crate::manifest::Manifest;
use crate::s3::Bucket;
use crate::{BackupError, BackupId, Credentials, Description, HttpSettings, Key, SuspectChunks, chunk};

/// The marker is checked again after so many removals, because another cluster may have taken the location over.
const REMOVALS_PER_CHECK: usize = 256;
/// Above the largest manifest and the largest chunk.
pub(crate) const MAX_OBJECT_BYTES: usize = 65 << 20;
/// Chunks in progress, which hide the latency of the store.
const THREADS: usize = 4;

/// For operations that read no chunks.
pub(crate) static NEVER_CANCELLED: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one value per operation")]
pub enum Location {
    /// A directory, which must exist already.
    Directory(PathBuf),
    S3 {
        /// `http[s]://server/bucket[/prefix]` or `http[s]://bucket.server[/prefix]`.
        url: String,
        /// Empty means `us-east-1`, which stores without regions expect.
        region: String,
        credentials: Credentials,
        http: HttpSettings,
    },
}

/// Objects by key. Changes are atomic, and durable when they return.
pub(crate) trait Store {
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, BackupError>;
    fn put(&self, key: &str, data: Vec<u8>) -> Result<(), BackupError>;
    /// Succeeds if the object does not exist.
    fn delete(&self, key: &str) -> Result<(), BackupError>;
    /// Visits all keys below a prefix that ends with a slash.
    fn list(&self, prefix: &str, visit: &mut dyn FnMut(&str)) -> Result<(), BackupError>;
    /// Names of the directories directly below a prefix that ends with a slash.
    fn directories(&self, prefix: &str) -> Result<Vec<String>, BackupError>;
    /// The start of 1970 if the store does not tell it.
    fn written_at(&self, key: &str) -> Result<Timestamp, BackupError>;
    fn chunk_name(&self, data: &[u8]) -> Sha256Digest {
        chunk::sha256(data)
    }
    /// Removes what deletions have left below a prefix: empty directories, or hidden versions.
    fn prune(&self, _prefix: &str, _purpose_of: &dyn Fn(&str) -> Purpose) {}
}

/// Whether a bucket may lose the earlier versions of an object. They are the way back if somebody else has deleted it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Deleted,
    /// By all backups that can be seen.
    Unused,
    MayBeNeeded,
}

#[derive(Clone, Debug)]
pub struct Repository {
    location: Location,
    /// None if the location is only read, whichever pool it belongs to.
    pub(crate) pool: Option<Uid>,
    pub(crate) era: u64,
    pub(crate) key: Option<Key>,
    pub(crate) suspects: SuspectChunks,
}

impl Repository {
    pub fn new(location: Location, pool: Uid) -> Self {
        Self { location, pool: Some(pool), era: 0, key: None, suspects: SuspectChunks::default() }
    }

    /// A repository that writes nothing.
    pub fn read_only(location: Location, suspects: SuspectChunks) -> Self {
        Self { location, pool: None, era: 0, key: None, suspects }
    }

    /// See [`berth_model::storage::BackupAccess::era`].
    #[must_use]
    pub fn with_era(self, era: u64) -> Self {
        Self { era, ..self }
    }

    #[must_use]
    pub fn with_key(self, key: Option<Key>) -> Self {
        Self { key, ..self }
    }

    pub fn describe(&self, id: BackupId) -> Result<Description, BackupError> {
        let (manifest, sha256) = load_manifest(&*self.open(&NEVER_CANCELLED)?, id)?;
        Ok(Description { size: Bytes(manifest.layout.size), attachment: manifest.attachment, sha256 })
    }

    /// Why the last deletion has freed no space in a bucket that keeps versions; empty if it has.
    pub fn obstacle_to_freeing(&self) -> Result<String, BackupError> {
        let note = self.connect_plain(&NEVER_CANCELLED)?.get(crate::s3::KEPT_VERSIONS)?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&note).into_owned())
    }

    /// Removes a backup if it exists, and then everything in its series that no other backup uses.
    pub fn delete(&self, id: BackupId, cancel: &AtomicBool) -> Result<(), BackupError> {
        let store = self.open_for_writing(cancel)?;
        store.delete(&manifest_key(id))?;
        store.delete(&description_key(id))?;
        let (mut backups, mut garbage, mut used) = (Vec::new(), Vec::new(), HashSet::new());
        let prefix = manifest_prefix(id.series);
        store.list(&prefix, &mut |key| match key.strip_prefix(&prefix).map(str::parse) {
            Some(Ok(backup)) => backups.push(backup),
            _ => garbage.push(key.to_owned()),
        })?;
        for backup in backups {
            match load_manifest(&*store, BackupId { backup, ..id }) {
                Ok((manifest, _)) => used.extend(manifest.chunks.into_iter().map(|(_, digest)| Sha256Digest(digest))),
                Err(BackupError::NotFound(_)) if backup == id.backup => {}
                // An unreadable manifest may use any chunk. They are removed when that backup is deleted.
                Err(BackupError::Damaged(_) | BackupError::Invalid(_)) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        store.list(&chunk::prefix(id.series), &mut |key| {
            let digest = chunk::digest_in(key).or_else(|| chunk::marked_digest_in(key));
            if digest.is_none_or(|digest| !used.contains(&digest)) {
                garbage.push(key.to_owned());
            }
        })?;
        for keys in garbage.chunks(REMOVALS_PER_CHECK) {
            self.open(cancel)?;
            self.in_parallel(keys, cancel, |store, key| store.delete(key))?;
        }
        store.prune(&format!("series/{}/", id.series), &|key| match chunk::digest_in(key) {
            _ if key == manifest_key(id) || key == description_key(id) => Purpose::Deleted,
            Some(digest) if used.contains(&digest) => Purpose::MayBeNeeded,
            _ if key.starts_with(&chunk::prefix(id.series)) => Purpose::Unused,
            _ => Purpose::MayBeNeeded,
        });
        Ok(())
    }

    pub(crate) fn connect<'a>(&'a self, cancel: &'a AtomicBool) -> Result<Box<dyn Store + 'a>, BackupError> {
        Ok(self.with_encryption(self.connect_plain(cancel)?))
    }

    pub(crate) fn with_encryption<'a>(&'a self, store: Box<dyn Store + 'a>) -> Box<dyn Store + 'a> {
        match &self.key {
            Some(key) => Box::new(Encrypted { store, key }),
            None => store,
        }
    }

    pub(crate) fn connect_plain<'a>(&'a self, cancel: &'a AtomicBool) -> Result<Box<dyn Store + 'a>, BackupError> {
        Ok(match &self.location {
            Location::Directory(root) => Box::new(Directory(root)),
            Location::S3 { url, region, credentials, http } => {
                Box::new(Bucket::new(url, region, credentials, http, cancel)?)
            }
        })
    }

    /// Processes items on several threads, each with its own connection, until the first error.
    pub(crate) fn in_parallel<T: Sync>(
        &self,
        items: &[T],
        cancel: &AtomicBool,
        process: impl Fn(&dyn Store, &T) -> Result<(), BackupError> + Sync,
    ) -> Result<(), BackupError> {
        in_parallel_with(items, cancel, || self.connect(cancel), |store, item| process(&**store, item))
    }
}

/// Like [`Repository::in_parallel`], with any connections.
pub(crate) fn in_parallel_with<T: Sync, C>(
    items: &[T],
    cancel: &AtomicBool,
    connect: impl Fn() -> Result<C, BackupError> + Sync,
    process: impl Fn(&C, &T) -> Result<(), BackupError> + Sync,
) -> Result<(), BackupError> {
    let (next, first_error) = (AtomicUsize::new(0), Mutex::new(None));
    let work = || {
        let connection = connect()?;
        while !cancel.load(Ordering::Relaxed) {
            let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) else { return Ok(()) };
            process(&connection, item)?;
        }
        Err(BackupError::Cancelled)
    };
    std::thread::scope(|scope| {
        for _ in 0..items.len().clamp(1, THREADS) {
            scope.spawn(|| {
                if let Err(error) = work() {
                    next.store(items.len(), Ordering::Relaxed);
                    lock(&first_error).get_or_insert(error);
                }
            });
        }
    });
    lock(&first_error).take().map_or(Ok(()), Err)
}

/// Ignores poisoning: the panic of a thread ends the operation when the threads are joined.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn manifest_prefix(series: Uid) -> String {
    format!("series/{series}/backups/")
}

pub(crate) fn manifest_key(id: BackupId) -> String {
    format!("{}{}", manifest_prefix(id.series), id.backup)
}

pub(crate) fn load_manifest(store: &dyn Store, id: BackupId) -> Result<(Manifest, Sha256Digest), BackupError> {
    let bytes = store.get(&manifest_key(id))?.ok_or(BackupError::NotFound(id.backup))?;
    Ok((Manifest::decode(id, &bytes)?, chunk::sha256(&bytes)))
}
