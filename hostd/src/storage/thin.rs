//! Copies disks of a running guest to thin volumes without a mirror, which would allocate all their space.
//!
//! QEMU serves each disk as it was at one moment, and only its data is written. For a move, that is repeated for the blocks
//! that have changed meanwhile, the last time while the guest is paused.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use berth_backup::{Control, copy_to_device};
use berth_libvirt::backup::{BITMAP_PREFIX, BackupDisk, BackupExport};
use berth_libvirt::killpoint::reached;
use berth_model::VmUid;

use super::POLL_INTERVAL;
use super::backup::lacks_scratch_space;
use super::guest::Guest;
use super::guest_export;
use super::live::LiveCopy;
use super::outcome::{Result, failure, require};
use super::tasks::{Entry, Tasks};

/// After a round that is this short, the next one is about as short, so the guest may be paused for it.
const SHORT_ROUND: Duration = Duration::from_secs(1);
/// If no round is short by then, the guest writes faster than its disk is copied.
const MAX_ROUNDS: u32 = 10;

impl Tasks {
    /// Makes the target equal to the disk, and leaves the guest paused.
    pub(super) fn copy_in_rounds(&self, entry: &Entry, guest: &mut Guest<'_>, copy: &LiveCopy<'_>) -> Result<()> {
        self.create_thin_target(entry, guest, copy)?;
        for round in 0..MAX_ROUNDS {
            let duration = self.copy_round(entry, guest.vm, copy, round)?;
            reached("thin move: copied once");
            if duration <= SHORT_ROUND {
                guest.pause()?;
                return self.copy_round(entry, guest.vm, copy, round + 1).map(drop);
            }
        }
        Err(failure!("the guest writes faster than its disk is copied"))
    }

    /// Round 0 copies all data, and each further one the changes. Returns how long the copying took.
    fn copy_round(&self, entry: &Entry, vm: VmUid, copy: &LiveCopy<'_>, round: u32) -> Result<Duration> {
        let bitmap = |round: u32| format!("{BITMAP_PREFIX}move-{round}");
        let request = BackupDisk {
            disk: copy.disk.clone(),
            scratch_file: copy.source.scratch_path(),
            bitmap: bitmap(round),
            parent_bitmap: round.checked_sub(1).map(bitmap),
            other_bitmaps: Vec::new(),
        };
        let export = self
            .storage
            .libvirt
            .begin_backup(vm, vec![request])?
            .pop()
            .ok_or_else(|| failure!("QEMU exports no disk"))?;
        require!(round == 0 || export.bitmap.is_some(), "QEMU has lost the record of the guest's changes");
        let started = Instant::now();
        self.pull(entry, vm, copy, &export, &[copy])?;
        let duration = started.elapsed();
        while !self.storage.libvirt.end_backup(vm)? {
            thread::sleep(POLL_INTERVAL);
        }
        Ok(duration)
    }

    /// Writes an export to the target of `copy`. The sources of `exported` have scratch files in the meantime.
    pub(super) fn pull(
        &self,
        entry: &Entry,
        vm: VmUid,
        copy: &LiveCopy<'_>,
        export: &BackupExport,
        exported: &[&LiveCopy<'_>],
    ) -> Result<()> {
        let cancel = AtomicBool::new(false);
        let progress = |done, total| {
            entry.monitor.report("copying", done, Some(total));
            if entry.monitor.check().is_err() || exported.iter().any(|copy| lacks_scratch_space(&copy.source)) {
                cancel.store(true, Ordering::Relaxed);
            }
        };
        let control = Control { cancel: &cancel, progress: &progress };
        let source = guest_export::for_client(&self.storage, vm, export);
        let copied = copy_to_device(&source, export.bitmap.as_deref(), &copy.target.path, control);
        entry.monitor.check()?;
        require!(!cancel.into_inner(), "{NO_SCRATCH_SPACE}");
        Ok(copied?)
    }

    /// Also makes room for the scratch file of the source.
    pub(super) fn create_thin_target(&self, entry: &Entry, guest: &mut Guest<'_>, copy: &LiveCopy<'_>) -> Result<()> {
        require!(!lacks_scratch_space(&copy.source), "{NO_SCRATCH_SPACE}");
        copy.target.create_empty(self.storage.libvirt.disk_size(guest.vm, copy.disk)?, &entry.monitor)?;
        let scratch_file = copy.source.scratch_path();
        let _ = std::fs::remove_file(&scratch_file); // exists only after a power cut
        guest.note(|interference| interference.scratch_files.push(scratch_file))
    }
}

const NO_SCRATCH_SPACE: &str = "no space is left for what the guest overwrites during the copy";
