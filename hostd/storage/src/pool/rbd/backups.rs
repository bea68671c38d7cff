//! The RBD snapshots that backups read. Each stays until the backup after the next, so that Ceph can tell what has changed,
//! whichever hosts have run the VM in between.

use std::ops::Range;

use berth_model::{Bytes, Uid};

use super::{CephPool, image_name};
use crate::StorageError;
use crate::disk::Content;
use crate::monitor::Monitor;

const PREFIX: &str = "backup-";
/// Ceph asks about each object, so a large disk takes minutes.
const COMPARED_AT_ONCE: u32 = 1 << 31;

impl CephPool {
    /// Also removes the one of an earlier attempt, which is of another moment.
    pub fn keep_only_backup_snapshots(&self, disk: Uid, backups: &[Uid]) -> Result<(), StorageError> {
        for name in self.inspect(disk)?.snapshots()?.keys() {
            let backup = name.strip_prefix(PREFIX).and_then(|id| id.parse::<Uid>().ok());
            if backup.is_some_and(|backup| !backups.contains(&backup)) {
                self.connection.open_image(&image_name(disk))?.remove_snapshot(name)?;
            }
        }
        Ok(())
    }

    pub fn take_backup_snapshot(&self, disk: Uid, backup: Uid) -> Result<Content, StorageError> {
        let image = self.connection.open_image(&image_name(disk))?;
        image.create_snapshot(&snapshot_name(backup))?;
        let options = format!("{},file.snapshot={}", self.options(&image_name(disk)), snapshot_name(backup));
        Ok(Content { options, size: Bytes(image.size()?) })
    }

    /// None if the disk has no snapshot of `parent`.
    pub fn changes_between(
        &self,
        disk: Uid,
        parent: Uid,
        backup: Uid,
        monitor: &Monitor,
    ) -> Result<Option<Vec<Range<u64>>>, StorageError> {
        let (image, mut changes) = (self.inspect(disk)?, Vec::new());
        if !image.snapshots()?.contains_key(&snapshot_name(parent)) {
            return Ok(None);
        }
        image.select_snapshot(&snapshot_name(backup))?;
        let size = image.size()?;
        for start in (0..size).step_by(COMPARED_AT_ONCE as usize) {
            monitor.check()?;
            monitor.report("finding changes", start, Some(size));
            changes.extend(
                image.changes_since(&snapshot_name(parent), start..size.min(start + u64::from(COMPARED_AT_ONCE)))?,
            );
        }
        Ok(Some(changes))
    }
}

fn snapshot_name(backup: Uid) -> String {
    format!("{PREFIX}{backup}")
}
