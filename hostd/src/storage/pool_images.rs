//! Tasks that copy images into a shared pool and back, and remove them there (decision 30).

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;

use berth_hoststorage::StorageError;
use berth_hoststorage::pool::ImageCopies;
use berth_model::image::Sha256Digest;
use berth_model::storage::{Peer, PoolImageWork, PoolRef, PoolSpec};
use berth_model::{Bytes, Revision};

use super::outcome::{Result, failure, require};
use super::tasks::{Entry, Tasks};

impl Tasks {
    pub(super) fn work_on_pool_images(&self, entry: &Entry, pool: &PoolRef, work: &PoolImageWork) -> Result<()> {
        entry.monitor.check()?;
        self.storage.check_pool_answers(pool)?;
        let copies = self.storage.pools.image_copies(pool)?;
        match work {
            PoolImageWork::Store { digest, revision, from } => {
                self.store_image(entry, &*copies, *digest, *revision, from.as_ref())
            }
            PoolImageWork::Fetch(digest) => {
                self.add_image_from(entry, *digest, &format!("pool {}", pool.name), |file, space| {
                    let (length, space) = (Bytes(copies.length(*digest)?.unwrap_or(0)), Bytes(space));
                    require!(length <= space, "the image has {length}, but there is space for only {space}");
                    Ok(copies.load(*digest, file, &entry.monitor)?)
                })
            }
            PoolImageWork::RemoveOthers { keep, revision } => Ok(copies.remove_others(keep, *revision)?),
        }
    }

    fn store_image(
        &self,
        entry: &Entry,
        copies: &dyn ImageCopies,
        digest: Sha256Digest,
        revision: Revision,
        from: Option<&Peer>,
    ) -> Result<()> {
        copies.claim(digest, revision)?;
        let stored_length = copies.length(digest)?;
        if let (None, Some(from)) = (stored_length, from) {
            self.fetch_image(entry, digest, from)?;
        }
        let image = match self.storage.images.verified_image(digest, &entry.monitor.is_cancelled) {
            Ok(image) => image,
            Err(StorageError::UnusableImage { .. }) if stored_length.is_some() => return Ok(()),
            Err(StorageError::UnusableImage { missing: true, .. }) => {
                return Err(failure!("no host that has the image is alive; bring one back, or import the image again"));
            }
            Err(error) => return Err(error.into()),
        };
        let file = File::open(&image.path).map_err(StorageError::io("opening", &image.path))?;
        let metadata = file.metadata()?;
        if stored_length == Some(metadata.len()) {
            return Ok(());
        }
        // A pool that fills up pauses its guests.
        let (space, needed) = (copies.space()?, Bytes(metadata.len().min(metadata.blocks() * 512)));
        let usable = space.free.saturating_sub(Bytes(space.capacity.0 / 100 * PoolSpec::MIN_FREE_PERCENT));
        require!(
            needed <= usable || space.capacity == Bytes(0),
            "the image needs {needed}, but the pool can spare only {usable}; free some space in the pool"
        );
        copies.store(digest, revision, &file, &entry.monitor)?;
        tracing::info!(image = %digest, "image stored in pool");
        Ok(())
    }
}
