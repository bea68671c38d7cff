//! Copies and moves the disks of a running guest.
//!
//! Disks that cannot share their blocks are mirrored first. Then the guest is paused for a moment, in which the others are
//! cloned and the mirrors end. QEMU's backup jobs would need no pause, but they fail the guest's writes if a target is full.
//! Thin volumes are not mirrored: see `thin.rs`.
//!
//! A move is decided by the record of its target, which is written after the switch and before the guest resumes. Until
//! then both disks have the same data, so no write is lost whichever process dies.

use std::thread;

use berth_hoststorage::disk::Disk;
use berth_libvirt::block::LiveDisk;
use berth_libvirt::killpoint::reached;
use berth_model::storage::{CopyMethod, CopyTask, PoolKind, PoolOnHost, SnapshotConsistency};
use berth_model::{Bytes, Millis, VmUid};

use super::POLL_INTERVAL;
use super::copy::full_copy;
use super::firmware::copy_spare_slots;
use super::guest::Guest;
use super::outcome::{Result, TaskError, Wait, failure, require};
use super::record::Record;
use super::tasks::{Entry, Tasks};
use crate::random::random;

/// Number of polls for which a paused guest waits for its mirrors: about 10 s.
const MAX_PAUSED_POLLS: u32 = 50;

/// A disk of a running guest and its target.
pub(super) struct LiveCopy<'a> {
    pub(super) source: Disk,
    pub(super) disk: &'a LiveDisk,
    pub(super) target: &'a Disk,
    pub(super) method: CopyMethod,
    pub(super) task: &'a CopyTask,
}

impl LiveCopy<'_> {
    const fn has_thin_target(&self) -> bool {
        matches!(self.target.location.pool.kind, PoolKind::LvmThin { .. })
    }
}

impl Tasks {
    pub(super) fn copy_live(
        &self,
        entry: &Entry,
        vm: VmUid,
        freeze: Millis,
        copies: &[LiveCopy<'_>],
    ) -> Result<SnapshotConsistency> {
        let (layered, others): (Vec<_>, Vec<_>) = copies.iter().partition(|copy| copy.method == CopyMethod::Layer);
        // The boot disk comes first.
        let with_memory = copies.first().filter(|copy| copy.task.options.with_memory);
        let (clones, others): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|copy| copy.method == CopyMethod::Reflink);
        let (pulled, mirrors): (Vec<_>, Vec<_>) = others.into_iter().partition(|copy| copy.has_thin_target());
        let (consistency, sealed) = self.with_guest(vm, |guest| {
            pulled.iter().try_for_each(|copy| self.create_thin_target(entry, guest, copy))?;
            self.start_mirrors(entry, guest, &mirrors)?;
            reached("live copy: started");
            self.wait_for_mirrors(entry, vm, &mirrors, false)?;
            let prepared = layered.iter().map(|copy| self.prepare_layer(guest, copy));
            let (new_layers, sealed): (Vec<_>, Vec<_>) = prepared.collect::<Result<_>>()?;
            let ((), consistency) = match with_memory {
                // It would wake up frozen.
                Some(_) => {
                    (guest.pause()?, SnapshotConsistency::Crash { reason: "the rest is in its saved memory".into() })
                }
                None => guest.freeze_for(freeze, Guest::pause)?,
            };
            reached("live copy: paused");
            self.wait_for_mirrors(entry, vm, &mirrors, true)?;
            mirrors.iter().try_for_each(|copy| self.storage.libvirt.end_mirror(vm, copy.disk, false))?;
            clones.iter().try_for_each(|copy| copy.target.share_blocks_of(&copy.source))?;
            if !new_layers.is_empty() {
                self.storage.libvirt.add_layers(vm, new_layers)?;
                reached("layer: switched");
            }
            if let Some(boot_disk) = with_memory {
                self.save_memory(entry, guest, boot_disk.target)?;
            }
            let disks: Vec<_> = pulled.iter().map(|copy| (copy.disk.clone(), copy.source.scratch_path())).collect();
            let exports = if disks.is_empty() { Vec::new() } else { self.storage.libvirt.export_disks(vm, disks)? };
            // Fails unless QEMU has lived and stayed paused until now.
            self.wait_for_mirrors(entry, vm, &[], true)?;
            reached("live copy: captured");
            for (copy, export) in pulled.iter().zip(exports) {
                guest.resume()?;
                self.pull(entry, vm, copy, &export, &pulled)?;
            }
            Ok((consistency, sealed))
        })?;
        for (LiveCopy { source, task, .. }, layer) in layered.into_iter().zip(sealed) {
            source.tree().change(task.revision, |tree| {
                tree.name_snapshot(task.target.file.id, source.location.file.id, layer)
            })?;
        }
        [clones, pulled, mirrors].concat().iter().try_for_each(|copy| copy.target.adopt_copy())?;
        Ok(consistency)
    }

    fn save_memory(&self, entry: &Entry, guest: &Guest<'_>, snapshot: &Disk) -> Result<()> {
        // QEMU takes its disks back only when the guest continues.
        require!(guest.will_resume(), "the memory of a paused VM cannot be saved; resume it first");
        entry.monitor.report("saving memory", 0, None);
        self.storage.libvirt.save_memory(
            guest.vm,
            snapshot.memory_path(),
            Bytes(snapshot.pool.directory().free_bytes()?),
        )?;
        reached("memory: saved");
        Ok(std::fs::File::open(snapshot.memory_path())?.sync_all()?)
    }

    /// Only the record of the target tells whether the disk was moved.
    pub(super) fn move_live(&self, entry: &Entry, vm: VmUid, copy: &LiveCopy<'_>) -> Result<()> {
        // If this host were lost after the switch, no other could find the record.
        require!(
            copy.target.location.file.device.is_none(),
            "a volume cannot be moved to a block pool while its VM runs; stop the VM first"
        );
        if !copy.has_thin_target() {
            return self.move_by_mirror(entry, vm, copy, "it was mirrored while its VM ran".into());
        }
        let Err(error) = self.move_in_rounds(entry, vm, copy) else { return Ok(()) };
        let has_guest_changed = matches!(error, TaskError::Waiting(Wait::Guest(_)));
        if has_guest_changed || entry.monitor.check().is_err() || Record::read(copy.target)?.is_some() {
            return Err(error);
        }
        // A mirror catches up with any guest, and needs no space in the pool that it leaves.
        copy.target.remove()?;
        let size = self.storage.libvirt.disk_size(vm, copy.disk)?;
        let pool = self.storage.pools.open(&copy.target.location.pool)?.state()?;
        require!(
            matches!(pool, PoolOnHost::Ready { space, .. } if space.free > size),
            "{error}, and a mirror would need all {size} in pool {}; stop the VM first",
            copy.target.location.pool.name
        );
        let reason = format!("it was mirrored while its VM ran, which allocates all its space, because {error}");
        self.move_by_mirror(entry, vm, copy, reason)
    }

    fn move_by_mirror(&self, entry: &Entry, vm: VmUid, copy: &LiveCopy<'_>, reason: String) -> Result<()> {
        self.with_guest(vm, |guest| {
            self.start_mirrors(entry, guest, &[copy])?;
            reached("move: started");
            self.wait_for_mirrors(entry, vm, &[copy], false)?;
            guest.pause()?;
            reached("move: paused");
            self.wait_for_mirrors(entry, vm, &[copy], true)?;
            note_switch(guest, copy, reason)?;
            self.storage.libvirt.end_mirror(vm, copy.disk, true)?;
            reached("move: switched");
            Ok(())
        })
    }

    fn move_in_rounds(&self, entry: &Entry, vm: VmUid, copy: &LiveCopy<'_>) -> Result<()> {
        let (libvirt, target) = (&self.storage.libvirt, copy.target);
        self.with_guest(vm, |guest| {
            self.copy_in_rounds(entry, guest, copy)?;
            // From here on nobody resumes the guest, so the overlay stays empty.
            note_switch(guest, copy, "its data was copied while its VM ran".into())?;
            let overlay = target.scratch_path();
            guest.note(|interference| {
                interference.overlay = Some(overlay.clone());
                interference.mirrors.push(target.path.clone());
            })?;
            libvirt.add_overlay(vm, copy.disk, overlay)?;
            reached("thin move: overlay added");
            libvirt.start_mirror(vm, copy.disk, self.storage.volume_file(target)?, target.content()?.size, true)?;
            self.wait_for_mirrors(entry, vm, &[copy], true)?;
            libvirt.end_mirror(vm, copy.disk, true)?;
            reached("move: switched");
            Ok(())
        })
    }

    fn start_mirrors(&self, entry: &Entry, guest: &mut Guest<'_>, copies: &[&LiveCopy<'_>]) -> Result<()> {
        let libvirt = &self.storage.libvirt;
        for LiveCopy { source, disk, target, .. } in copies {
            require!(
                target.backing().is_none() || target.backing() == source.backing(),
                "the target has another image than its source"
            );
            let (size, is_shallow) =
                (libvirt.disk_size(guest.vm, disk)?, target.backing().is_some() || target.is_in_tree());
            if is_shallow && !target.is_in_tree() && !source.lower.is_empty() {
                target.fill_from_lower_layers(source, size, &entry.monitor)?;
            } else {
                target.create_empty(size, &entry.monitor)?;
            }
            guest.note(|interference| interference.mirrors.push(target.path.clone()))?;
            let (file, size) = (self.storage.volume_file(target)?, target.content()?.size);
            libvirt.start_mirror(guest.vm, disk, file, size, is_shallow)?;
        }
        Ok(())
    }

    /// Waits until the mirrors have copied everything once, or, for a paused guest, until nothing is left.
    fn wait_for_mirrors(&self, entry: &Entry, vm: VmUid, copies: &[&LiveCopy<'_>], is_paused: bool) -> Result<()> {
        let (libvirt, mut polls) = (&self.storage.libvirt, 0);
        loop {
            entry.monitor.check()?;
            let Some(live) = libvirt.live_domain(vm)?.filter(|live| live.is_paused || !is_paused) else {
                return Err(Wait::Guest("was stopped or resumed").into());
            };
            let (mut done, mut total, mut are_ready) = (0, 0, true);
            for LiveCopy { disk, target, .. } in copies {
                let Some(progress) = libvirt.mirror_progress(vm, disk)? else {
                    return Err(failure!(
                        "QEMU could not write the copy; check whether pool {} is full or has failed",
                        target.location.pool.name
                    ));
                };
                (done, total) = (done + progress.0, total + progress.1);
                are_ready &= live.disks.iter().any(|current| current.name == disk.name && current.is_mirror_ready);
            }
            let size = copies.iter().map(|copy| copy.source.location.file.size.0).sum();
            if are_ready && (done == total || !is_paused)
                || !is_paused && is_worth_a_pause(done, total, Bytes(size), polls)?
            {
                return Ok(());
            }
            entry.monitor.report("copying", done, Some(total));
            polls += 1;
            require!(
                !is_paused || polls < MAX_PAUSED_POLLS,
                "the target is too slow to finish while the guest is paused; try again later"
            );
            thread::sleep(POLL_INTERVAL * polls.min(10));
        }
    }
}

/// Whether a mirror that a busy guest keeps from getting ready has so little left that a short pause ends it. Fails if it
/// is unlikely to get there.
pub(super) fn is_worth_a_pause(done: u64, total: u64, disk_size: Bytes, polls: u32) -> Result<bool> {
    const SMALL_REST: Bytes = Bytes::mib(64);
    /// Some seconds, in which most mirrors get ready by themselves.
    const MIN_POLLS: u32 = 30;
    const MAX_PASSES: u64 = 5;
    let is_small = done > 0 && total.saturating_sub(done) <= SMALL_REST.0;
    require!(
        is_small || done / MAX_PASSES <= disk_size.0,
        "the guest writes faster than its disk is copied; try again when it is less busy"
    );
    Ok(is_small && polls >= MIN_POLLS)
}

/// Notes the record that the target gets if the guest switches to it.
fn note_switch(guest: &mut Guest<'_>, copy: &LiveCopy<'_>, reason: String) -> Result<()> {
    copy_spare_slots(&copy.source, copy.target)?;
    let consistency = SnapshotConsistency::Crash { reason: "the guest kept running".into() };
    let record = Record::new(random(), full_copy(reason), consistency);
    guest.note(|interference| interference.switch = Some((copy.target.location.clone(), record)))
}
