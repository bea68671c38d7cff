//! Remembers damaged chunks in the pool, and finds the backups that need them.
//!
//! A damaged chunk gets a marker, which every host sees. The chunk itself stays, because the fault may have been in reading
//! it. A missing chunk needs no marker.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};

use berth_model::Uid;
use berth_model::image::Sha256Digest;

use crate::catalog::load_description;
use crate::manifest::Manifest;
use crate::repository::{Store, load_manifest, lock};
use crate::{BackupError, BackupId, Repository, chunk};

/// Stands in for the markers in pools that are only read.
#[derive(Clone, Default, Debug)]
pub struct SuspectChunks(Arc<Mutex<HashSet<Sha256Digest>>>);

/// Loads the chunks of one backup, and goes on after damage. If only the first damaged chunk were known, its repair would
/// make the backup look whole.
pub(crate) struct ChunkLoader<'a> {
    repository: &'a Repository,
    first_damage: OnceLock<String>,
}

impl<'a> ChunkLoader<'a> {
    pub(crate) fn new(repository: &'a Repository) -> Self {
        Self { repository, first_damage: OnceLock::new() }
    }

    /// The data counts only as long as [`Self::check`] succeeds.
    pub(crate) fn load(
        &self,
        store: &dyn Store,
        series: Uid,
        digest: Sha256Digest,
        length: usize,
    ) -> Result<Vec<u8>, BackupError> {
        let damage = match chunk::load(store, series, digest, length) {
            Ok(Some(data)) => return Ok(data),
            Ok(None) => missing_text(digest),
            Err(BackupError::Damaged(damage)) => {
                if self.repository.pool.is_none() {
                    lock(&self.repository.suspects.0).insert(digest);
                } else if let Err(error) = store.put(&chunk::damage_marker_key(series, digest), Vec::new()) {
                    return Err(BackupError::Damaged(format!("{damage}, and cannot be marked ({error})")));
                }
                damage
            }
            Err(error) => return Err(error),
        };
        self.first_damage.get_or_init(|| damage);
        Ok(Vec::new())
    }

    /// Fails if a chunk was damaged or missing.
    pub(crate) fn check(&self) -> Result<(), BackupError> {
        self.first_damage.get().map_or(Ok(()), |damage| Err(BackupError::Damaged(damage.clone())))
    }
}

impl Repository {
    /// Those of these backups that are known to be damaged, each with the reason.
    ///
    /// It reads their manifests, their descriptions and the marked chunks, but no others. A chunk that is whole again loses its marker.
    pub fn find_damage(&self, series: Uid, backups: &[Uid]) -> Result<BTreeMap<Uid, String>, BackupError> {
        let never_cancelled = AtomicBool::new(false);
        let store = self.open(&never_cancelled)?;
        let mut chunks = chunk::list(&*store, series)?;
        chunks.marked.extend(lock(&self.suspects.0).iter());
        let mut search =
            Search { store: &*store, is_read_only: self.pool.is_none(), chunks, confirmed: HashMap::new() };
        let mut damaged = BTreeMap::new();
        for &backup in backups {
            let id = BackupId { series, backup };
            let damage = match load_description(&*store, id).and_then(|_| load_manifest(&*store, id)) {
                Ok((manifest, _)) => search.first_damage(&manifest)?,
                Err(BackupError::NotFound(_)) => Some("its manifest is missing".to_owned()),
                Err(BackupError::Damaged(damage)) => Some(damage),
                Err(error) => return Err(error),
            };
            damaged.extend(damage.map(|damage| (backup, damage)));
        }
        // Everything looks missing in a directory that was unmounted meanwhile.
        self.check_marker()?;
        Ok(damaged)
    }
}

struct Search<'a> {
    store: &'a dyn Store,
    is_read_only: bool,
    chunks: chunk::Listing,
    /// Marked chunks that were read again and are still damaged.
    confirmed: HashMap<Sha256Digest, String>,
}

impl Search<'_> {
    fn first_damage(&mut self, manifest: &Manifest) -> Result<Option<String>, BackupError> {
        for &(index, digest) in &manifest.chunks {
            let digest = Sha256Digest(digest);
            if !self.chunks.existing.contains(&digest) {
                return Ok(Some(missing_text(digest)));
            }
            if self.chunks.marked.remove(&digest) {
                self.read_again(manifest.series, digest, manifest.layout.length(index))?;
            }
            if let Some(damage) = self.confirmed.get(&digest) {
                return Ok(Some(damage.clone()));
            }
        }
        Ok(None)
    }

    fn read_again(&mut self, series: Uid, digest: Sha256Digest, length: usize) -> Result<(), BackupError> {
        let damage = match chunk::load(self.store, series, digest, length) {
            Ok(Some(_)) if self.is_read_only => return Ok(()),
            Ok(Some(_)) => return self.store.delete(&chunk::damage_marker_key(series, digest)),
            Ok(None) => missing_text(digest),
            Err(BackupError::Damaged(damage)) => damage,
            Err(error) => return Err(error),
        };
        self.confirmed.insert(digest, damage);
        Ok(())
    }
}

fn missing_text(digest: Sha256Digest) -> String {
    format!("chunk {digest} is missing")
}
