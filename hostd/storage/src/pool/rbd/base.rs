//! The one copy of an image in a pool, of which all its disks are clones. It goes with the last of them.
//!
//! Hosts need no lock to fill it: they would write the same bytes, and whoever has written all of them seals it.

use std::thread;
use std::time::{Duration, Instant};

use berth_model::Uid;
use berth_model::image::Sha256Digest;
use berth_rbd::{Errno, tolerate};

use super::{CephPool, SEAL, image_name, whole_sectors};
use crate::StorageError;
use crate::images::BaseImage;
use crate::monitor::Monitor;
use crate::qemu_img::{convert, file_options};

pub(super) const BASE_PREFIX: &str = "berth-image-";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Its creator opens an image well within this time. One that nobody has open for longer was left by a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(10);

impl CephPool {
    pub(super) fn clone_base(
        &self,
        image: &BaseImage,
        digest: Sha256Digest,
        target: &str,
        monitor: &Monitor,
    ) -> Result<(), StorageError> {
        let (base, mut unwatched_since) = (format!("{BASE_PREFIX}{digest}"), Instant::now());
        loop {
            monitor.check()?;
            let found = tolerate(Errno::ENOENT, self.connection.inspect_image(&base))?;
            let is_abandoned = unwatched_since.elapsed() > ABANDONED_AFTER;
            let must_fill = match &found {
                Some(found) if found.snapshots()?.contains_key(SEAL) => {
                    match self.connection.clone_image(&base, SEAL, target) {
                        // Its last disk has just been removed.
                        Err(error) if error.is(Errno::ENOENT) && !is_abandoned => false,
                        result => return Ok(result?),
                    }
                }
                Some(found) if !found.watchers()?.is_empty() => {
                    unwatched_since = Instant::now();
                    false
                }
                Some(_) => is_abandoned,
                None if is_abandoned => {
                    // It has a name, but no header.
                    self.connection.remove_image(&base)?;
                    unwatched_since = Instant::now();
                    false
                }
                None => {
                    let created = self.connection.create_image(&base, whole_sectors(image.virtual_size));
                    tolerate(Errno::EEXIST, created)?.is_some()
                }
            };
            if must_fill {
                self.fill_base(&base, image, monitor)?;
                unwatched_since = Instant::now();
            } else {
                monitor.report("waiting for the copy of its image in Ceph", 0, None);
                thread::sleep(POLL_INTERVAL);
            }
        }
    }

    fn fill_base(&self, base: &str, image: &BaseImage, monitor: &Monitor) -> Result<(), StorageError> {
        // Open meanwhile, so that others wait, and so that no later image of this name gets the seal.
        let open = self.connection.open_image(base)?;
        convert(
            &file_options(&image.path, image.format, None),
            &self.options(base),
            true,
            image.virtual_size,
            monitor,
        )?;
        tolerate(Errno::EEXIST, open.create_snapshot(SEAL))?;
        Ok(())
    }

    /// `bottom` is the image that was below the removed disk.
    pub(super) fn remove_unused_base(&self, removed: Uid, bottom: Option<&str>) -> Result<(), StorageError> {
        // It loses its name first, because nobody may fill it again while its data is being removed.
        let unused = format!("{}.unused", image_name(removed));
        self.connection.remove_image(&unused)?;
        let Some(base) = bottom.filter(|name| name.starts_with(BASE_PREFIX)) else { return Ok(()) };
        let is_unused = |image: berth_rbd::Image<'_>| Ok(image.snapshots()?.contains_key(SEAL) && !image.has_clones()?);
        if tolerate(Errno::ENOENT, self.connection.inspect_image(base).and_then(is_unused))? == Some(true) {
            tolerate(Errno::ENOENT, self.connection.rename_image(base, &unused))?;
            self.connection.remove_image(&unused)?;
        }
        Ok(())
    }
}
