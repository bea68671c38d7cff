//! The tasks in a shared volume group (decision 48).
//!
//! The end of a turn lets another host write. So it is reported only when no repetition of that turn can run any more.

use std::path::Path;

use berth_model::BootId;
use berth_model::storage::{GroupWork, PoolProbe, PoolRef, VolumeGroup, Work};

use super::lock;
use super::outcome::{Result, Wait, require};
use super::tasks::{Entry, Tasks};

impl Tasks {
    pub(super) fn work_on_group(&self, entry: &Entry, pool: &PoolRef, boot: &BootId, work: &GroupWork) -> Result<()> {
        let wait = |error: &dyn ToString| Wait::Pool { pool: pool.name.clone(), message: error.to_string() };
        let own_boot = berth_hostsys::boot_id(Path::new("/")).map_err(|error| wait(&error))?;
        require!(own_boot == *boot, "{}", VolumeGroup::TURN_IS_OVER);
        let group = self.storage.pools.group(&PoolProbe::of(pool.clone()));
        match work {
            GroupWork::Turn { number, change, may_create_group } => {
                if change.is_none() && self.cancel_merges(pool) {
                    return Err(Wait::Layers.into());
                }
                let writer = group.begin_turn(*number).map_err(|error| wait(&error))?;
                require!(writer.is_some() || change.is_none(), "{}", VolumeGroup::TURN_IS_OVER);
                if let Some((writer, change)) = writer.zip(change.as_ref()) {
                    writer.make(change, *may_create_group)?;
                }
            }
            GroupWork::Unmap { up_to, are_erased } => group.unmap(*up_to, *are_erased)?,
            GroupWork::Erase { up_to } => group.erase(*up_to, &entry.monitor)?,
        }
        Ok(())
    }

    /// For restored controllers, which may not know them. Returns whether any is still running.
    fn cancel_merges(&self, pool: &PoolRef) -> bool {
        let mut is_any_running = false;
        for entry in lock(&self.entries).values().filter(|entry| entry.result.borrow().is_none()) {
            if matches!(entry.task().work, Work::Merge(merge) if merge.removed.iter().any(|file| file.pool.uid == pool.uid))
            {
                entry.monitor.cancel();
                is_any_running = true;
            }
        }
        is_any_running
    }
}
