//! The directory of images, each named by its digest, and the check which of them may be used.
//!
//! An image is used only after its bytes were hashed and its header was read. Hashing gigabytes at each start would delay
//! the host's VMs, so the results are cached on disk, together with device, inode, size, modification time and change time
//! of the file. The change time cannot be set back, so any later write is noticed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use berth_model::Bytes;
use berth_model::image::{ImageOnHost, Sha256Digest};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::StorageError;
use crate::directory::Directory;
use berth_diskformat::{self as format, FormatError, ImageFormat};

/// Number of bytes that are hashed between two checks for cancellation.
const HASH_CHUNK_BYTES: usize = 1 << 20;

/// A file that changed less than this ago may change again without a new timestamp, so its result is not cached.
const MIN_CACHEABLE_AGE_NANOS: i128 = 1_000_000_000;

/// Maximum size of the cache file that is read: about 200 bytes for each of 100,000 images.
const MAX_CACHE_FILE_BYTES: u64 = 32 << 20;

/// A verified image, ready for an overlay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BaseImage {
    /// Absolute path without links.
    pub path: PathBuf,
    pub format: ImageFormat,
    pub virtual_size: Bytes,
}

/// Identifies the content of a file without reading it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct FileIdentity {
    device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum VerifyResult {
    Verified { format: ImageFormat, virtual_size: Bytes },
    Refused { reason: String },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct CachedResult {
    identity: FileIdentity,
    verdict: VerifyResult,
}

/// Content of the cache file.
#[derive(Default, Serialize, Deserialize)]
struct VerifyCache {
    version: u32,
    images: BTreeMap<Sha256Digest, CachedResult>,
}

impl VerifyCache {
    const VERSION: u32 = 1;
}

/// The image directory and the cached results.
#[derive(Debug)]
pub struct Images {
    image_dir: Directory,
    cache_dir: Directory,
    cache_file_name: String,
    min_cacheable_age_nanos: i128,
    cached_results: Mutex<BTreeMap<Sha256Digest, CachedResult>>,
    /// Held while the cache file is written, or an image is added or removed.
    write_lock: Mutex<()>,
}

impl Images {
    /// Opens the directory, which must exist. `memory` is the path of the cache file, in a directory of the daemon.
    pub fn open(dir: &Path, memory: &Path) -> Result<Self, StorageError> {
        let not_a_file = || io::Error::new(io::ErrorKind::InvalidInput, "not a file path");
        let name = memory.file_name().and_then(|name| name.to_str());
        let (Some(parent), Some(name)) = (memory.parent(), name) else {
            return Err(StorageError::io("opening", memory)(not_a_file()));
        };
        let cache_dir = Directory::open(parent)?;
        let cached = load_cache(&cache_dir, name).unwrap_or_else(|reason| {
            tracing::warn!(file = %memory.display(), why = reason, "cannot read the cached image digests; verifying all images again");
            BTreeMap::new()
        });
        let dir = Directory::open(dir)?;
        Ok(Self {
            image_dir: dir,
            cache_dir,
            cache_file_name: name.to_owned(),
            min_cacheable_age_nanos: MIN_CACHEABLE_AGE_NANOS,
            cached_results: Mutex::new(cached),
            write_lock: Mutex::new(()),
        })
    }

    /// Checks every file whose name is a digest, hashes those that are not cached, and updates the cache.
    ///
    /// `stop` ends this early with [`StorageError::Cancelled`]; results until then are cached.
    pub fn scan(&self, stop: &AtomicBool) -> Result<BTreeMap<Sha256Digest, ImageOnHost>, StorageError> {
        let names = self.image_dir.names().map_err(StorageError::io("listing", self.image_dir.path()))?;
        let digests: Vec<Sha256Digest> = names.iter().filter_map(|name| digest_of(name)).collect();
        let mut found = BTreeMap::new();
        let mut outcome = Ok(());
        for digest in &digests {
            match self.check_image(*digest, stop) {
                Ok(Some(result)) => drop(found.insert(*digest, result.report())),
                Ok(None) => {} // removed since the directory was listed
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        if outcome.is_ok() {
            self.lock_cached_results().retain(|digest, _| digests.contains(digest) || self.path(*digest).exists());
        }
        self.save_cache();
        outcome.map(|()| found)
    }

    /// Returns one image, and verifies it first if it is new or has changed.
    pub fn verified_image(&self, digest: Sha256Digest, stop: &AtomicBool) -> Result<BaseImage, StorageError> {
        let unusable = |missing, reason: String| StorageError::UnusableImage {
            digest: digest.to_string(),
            missing,
            message: reason,
        };
        let path = self.image_dir.path_of(&digest.to_string());
        match self.check_image(digest, stop)? {
            None => Err(unusable(true, format!("the file {} does not exist; copy the image there", path.display()))),
            Some(VerifyResult::Refused { reason }) => Err(unusable(false, reason)),
            Some(VerifyResult::Verified { format, virtual_size }) => Ok(BaseImage { path, format, virtual_size }),
        }
    }

    fn path(&self, digest: Sha256Digest) -> PathBuf {
        self.image_dir.path_of(&digest.to_string())
    }

    /// Moves a file of the same file system into the directory, unless that has the image. The caller has computed its digest.
    pub fn add(&self, path: &Path, digest: Sha256Digest, stop: &AtomicBool) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("storing the image", path)(error);
        let file = File::open(path).map_err(failed)?;
        let header = format::read_image_header(&file).map_err(|error| StorageError::UnusableImage {
            digest: digest.to_string(),
            missing: false,
            message: error.to_string(),
        })?;
        // The QEMU of every VM reads it.
        file.set_permissions(std::fs::Permissions::from_mode(0o644)).and_then(|()| file.sync_all()).map_err(failed)?;
        {
            let _guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(VerifyResult::Verified { .. }) = self.check_image(digest, stop)? {
                return Ok(());
            }
            self.cache_dir.write(&added_marker(digest), &[])?;
            // Locked first, so that no scan finds the file without its result.
            let mut results = self.lock_cached_results();
            std::fs::rename(path, self.path(digest)).map_err(failed)?;
            let verdict = VerifyResult::Verified { format: header.format, virtual_size: header.virtual_size };
            results.insert(digest, CachedResult { identity: identity_of(&file).map_err(failed)?, verdict });
        }
        self.save_cache();
        self.image_dir.sync().map_err(failed)
    }

    /// Removes an image that [`Self::add`] has stored. The operator's files stay.
    pub fn remove(&self, digest: Sha256Digest) -> Result<(), StorageError> {
        let _guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if self.cache_dir.read(&added_marker(digest))?.is_some() {
            self.image_dir.remove(&digest.to_string()).map_err(StorageError::io("removing", self.path(digest)))?;
            tracing::info!(image = %digest, "image removed");
        }
        self.cache_dir.remove_written(&added_marker(digest))
    }

    fn check_image(&self, digest: Sha256Digest, stop: &AtomicBool) -> Result<Option<VerifyResult>, StorageError> {
        let name = digest.to_string();
        let refused = |reason: String| Ok(Some(VerifyResult::Refused { reason }));
        let file = match self.image_dir.open_file(&name) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.raw_os_error() == Some(nix::libc::ELOOP) => {
                return refused("it is a symbolic link; replace it by a copy of the file".to_owned());
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => return refused(format!("it is {error}")),
            Err(error) => return refused(format!("it cannot be opened: {error}")),
        };
        let path = self.image_dir.path_of(&name);
        let identity = identity_of(&file).map_err(StorageError::io("reading the metadata of", &path))?;
        if let Some(cached) = self.lock_cached_results().get(&digest)
            && cached.identity == identity
        {
            return Ok(Some(cached.verdict.clone()));
        }
        let checked_at = now_nanos();
        let result = match verify(&file, digest, stop) {
            Ok(result) => result,
            Err(VerifyAborted::Cancelled) => return Err(StorageError::Cancelled),
            // A disk error says nothing about the image: it is reported now, and the next scan tries again.
            Err(VerifyAborted::Io(error)) => return refused(format!("it cannot be read: {error}")),
        };
        if identity_of(&file).map_err(StorageError::io("reading the metadata of", &path))? != identity {
            return refused("it changed while it was read; it will be checked again later".to_owned());
        }
        match &result {
            VerifyResult::Verified { format, virtual_size } => {
                tracing::info!(image = %digest, format = format.name(), size = %virtual_size, "image verified");
            }
            VerifyResult::Refused { reason } => tracing::warn!(image = %digest, reason, "image refused"),
        }
        let changed = i128::from(identity.changed.0) * 1_000_000_000 + i128::from(identity.changed.1);
        if checked_at - changed > self.min_cacheable_age_nanos {
            self.lock_cached_results().insert(digest, CachedResult { identity, verdict: result.clone() });
        }
        Ok(Some(result))
    }

    /// Writes the cache file. A failure only makes the next start slower.
    fn save_cache(&self) {
        let _guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let memory = VerifyCache { version: VerifyCache::VERSION, images: self.lock_cached_results().clone() };
        let bytes = serde_json::to_vec(&memory).expect("plain values can be encoded as JSON");
        if let Err(error) = self.cache_dir.write(&self.cache_file_name, &bytes) {
            let file = self.cache_dir.path_of(&self.cache_file_name);
            tracing::warn!(file = %file.display(), %error, "cannot cache image digests; the next start verifies all images");
        }
    }

    fn lock_cached_results(&self) -> MutexGuard<'_, BTreeMap<Sha256Digest, CachedResult>> {
        self.cached_results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl VerifyResult {
    fn report(&self) -> ImageOnHost {
        match self {
            Self::Verified { virtual_size, .. } => ImageOnHost::Verified { virtual_size: *virtual_size },
            Self::Refused { reason } => ImageOnHost::Refused { reason: reason.clone() },
        }
    }
}

/// Name of an empty file beside the cache, which says that Berth stored the image.
fn added_marker(digest: Sha256Digest) -> String {
    format!("image-{digest}.added")
}

/// The SHA-256 digest of a file.
pub fn digest_of_file(path: &Path, stop: &AtomicBool) -> Result<Sha256Digest, StorageError> {
    File::open(path).map_err(VerifyAborted::Io).and_then(|file| hash(&file, stop)).map_err(|error| match error {
        VerifyAborted::Cancelled => StorageError::Cancelled,
        VerifyAborted::Io(error) => StorageError::io("reading", path)(error),
    })
}

/// A file is an image if its name is a digest in its canonical spelling; all other files are ignored.
fn digest_of(name: &str) -> Option<Sha256Digest> {
    name.parse::<Sha256Digest>().ok().filter(|digest| digest.to_string() == name)
}

enum VerifyAborted {
    Cancelled,
    Io(io::Error),
}

/// Checks the header first, because that is cheap and a bad header is final.
fn verify(file: &File, digest: Sha256Digest, stop: &AtomicBool) -> Result<VerifyResult, VerifyAborted> {
    let header = match format::read_image_header(file) {
        Ok(header) => header,
        Err(FormatError::Refused(reason)) => {
            let reason = format!(
                "{reason}; copy the file to this host again, or, if the original has the same fault, correct it and register it as \
                 a new image"
            );
            return Ok(VerifyResult::Refused { reason });
        }
        Err(FormatError::Io(error)) => return Err(VerifyAborted::Io(error)),
    };
    let found = hash(file, stop)?;
    if found != digest {
        let reason = format!("its SHA-256 is {found}, which is not its name; it was altered or only partly copied");
        return Ok(VerifyResult::Refused { reason });
    }
    Ok(VerifyResult::Verified { format: header.format, virtual_size: header.virtual_size })
}

fn hash(mut file: &File, stop: &AtomicBool) -> Result<Sha256Digest, VerifyAborted> {
    let mut hasher = Sha256::new();
    let mut chunk = vec![0; HASH_CHUNK_BYTES];
    loop {
        if stop.load(Ordering::Relaxed) {
            return Err(VerifyAborted::Cancelled);
        }
        match file.read(&mut chunk) {
            Ok(0) => return Ok(Sha256Digest(hasher.finalize().into())),
            Ok(count) => hasher.update(&chunk[..count]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(VerifyAborted::Io(error)),
        }
    }
}

fn identity_of(file: &File) -> io::Result<FileIdentity> {
    let metadata = file.metadata()?;
    Ok(FileIdentity {
        device: metadata.dev(),
        inode: metadata.ino(),
        size: metadata.size(),
        modified: (metadata.mtime(), metadata.mtime_nsec()),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
    })
}

fn now_nanos() -> i128 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i128::try_from(since.as_nanos()).unwrap_or(0)
}

fn load_cache(dir: &Directory, name: &str) -> Result<BTreeMap<Sha256Digest, CachedResult>, String> {
    let file = match dir.open_file(name) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        Err(error) => return Err(error.to_string()),
    };
    let mut text = String::new();
    file.take(MAX_CACHE_FILE_BYTES).read_to_string(&mut text).map_err(|error| error.to_string())?;
    let memory: VerifyCache = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    if memory.version != VerifyCache::VERSION {
        return Err(format!(
            "it has version {}, but this program supports version {}",
            memory.version,
            VerifyCache::VERSION
        ));
    }
    Ok(memory.images)
}

#[cfg(test)]
mod tests;
