//! The task that writes new disks. Its result is read from the records of the targets, so every attempt, daemon and host
//! finds the same.

use berth_backup::TargetContent;
use berth_hoststorage::StorageError;
use berth_hoststorage::disk::Disk;
use berth_hoststorage::moved::mark_moved;
use berth_hoststorage::sidecar::Sidecar;
use berth_libvirt::block::LiveDisk;
use berth_libvirt::killpoint::reached;
use berth_model::storage::{
    CopyMethod, CopyMode, CopyTask, DiskLocation, JobResult, Provenance, SnapshotConsistency, Work,
};
use berth_model::{VmUid, VolumeUid};

use super::live::LiveCopy;
use super::outcome::{Result, Wait, failure, require};
use super::record::{self, Record};
use super::search::write_owner;
use super::tasks::{Entry, Tasks};
use super::{layers, lock, memory};
use crate::random::random;

impl Tasks {
    pub(super) fn copy(
        &self,
        entry: &Entry,
        vm: Option<VmUid>,
        mode: CopyMode,
        copies: &[CopyTask],
    ) -> Result<JobResult> {
        let guest_lock = vm.map(|vm| self.guest_lock(vm));
        let _guard = guest_lock.as_deref().map(lock);
        if let Some(vm) = vm {
            // An earlier attempt may have left a mirror or a pause, and undoing it may write the record of a move.
            self.release_guest(vm);
        }
        if copies.iter().any(|copy| copy.target.pool.kind.is_for_backups()) {
            let CopyMode::PointInTime { freeze } = mode else {
                return Err(failure!("a volume cannot be moved to a backup pool"));
            };
            return self.back_up(entry, vm, freeze, copies);
        }
        if let Some(result) = self.recorded_result(mode, copies)? {
            return Ok(result);
        }
        let attached = self.attached_disks(entry, vm)?;
        // The records count, not this result: a guest may have switched to its target before an error.
        let written = self.write_targets(entry, vm, mode, copies, &attached);
        if let Some(result) = self.recorded_result(mode, copies)? {
            return Ok(result);
        }
        let written = written.map_err(|error| self.storage.name_full_pool(error, copies));
        for copy in copies {
            // At once, because guests may need the space. The leader has it deleted in any case.
            let _ = self.storage.disk(&copy.target).and_then(|target| remove_target(copy, &target));
        }
        written?;
        Err(Wait::Guest("stopped during the copy").into())
    }

    /// The result, if all targets are complete and of one moment.
    fn recorded_result(&self, mode: CopyMode, copies: &[CopyTask]) -> Result<Option<JobResult>> {
        let read = || -> Result<_> {
            let (mut disks, mut moment, mut consistency) = (Vec::new(), None, SnapshotConsistency::Offline);
            for copy in copies {
                let target = self.storage.disk(&copy.target)?;
                let Some(record) =
                    Record::read(&target)?.filter(|record| *moment.get_or_insert(record.moment) == record.moment)
                else {
                    return Ok(None);
                };
                disks.push(record.to_result(&target)?);
                consistency = record.consistency();
            }
            Ok(Some(JobResult::Copied { disks, consistency }))
        };
        read().map_err(|error| match (mode, copies) {
            // A guest may have switched to the target, so the move must not fail without knowing.
            (CopyMode::Move, [copy]) if copy.can_be_live() => {
                Wait::Pool { pool: copy.target.pool.name.clone(), message: error.to_string() }.into()
            }
            _ => error,
        })
    }

    /// The disks of the running guest, once the agent leaves them to this task.
    pub(super) fn attached_disks(&self, entry: &Entry, vm: Option<VmUid>) -> Result<Vec<LiveDisk>> {
        entry.monitor.check()?;
        let Some(vm) = vm else { return Ok(Vec::new()) };
        if self.jobs.borrow().get(&vm) != Some(&entry.id) {
            return Err(Wait::Vm.into());
        }
        Ok(self.storage.libvirt.live_domain(vm)?.map_or_default(|live| live.disks))
    }

    /// Opens a disk of this host for reading: creates it if this is its first use, and verifies it if it has a checksum.
    pub(super) fn open_source(&self, entry: &Entry, location: &DiskLocation, needs_checksum: bool) -> Result<Disk> {
        let mut disk = self.storage.disk_with_image(location)?;
        layers::find_shared_tree(&mut disk)?;
        // Other tasks name no VM, but a boot disk has its UID.
        let vm = if let Work::Copy { vm: Some(vm), .. } = entry.task().work { vm } else { VmUid(location.file.id) };
        if self.storage.is_new(vm, &disk)? {
            disk.fill(&entry.monitor)?;
        }
        disk.mark_used();
        let is_verified = record::verify(&disk, || Ok(disk.checksum(&entry.monitor)?))?;
        // The record of a LUN is on the host that wrote it.
        require!(
            is_verified || !needs_checksum || location.file.device.is_some(),
            "the checksum of the snapshot {} is missing; use another snapshot",
            disk.path.display()
        );
        Ok(disk)
    }

    /// The firmware state that a copy of this disk includes.
    pub(super) fn firmware_of(&self, vm: Option<VmUid>, copy: &CopyTask, source: &Disk) -> Result<Option<Vec<u8>>> {
        if let Some(vm) = vm.filter(|vm| copy.source_volume == Some(VolumeUid(vm.0))) {
            self.storage.save_firmware(vm, source)?;
        }
        Ok(source.read_sidecar(Sidecar::Firmware)?)
    }

    fn write_targets(
        &self,
        entry: &Entry,
        vm: Option<VmUid>,
        mode: CopyMode,
        copies: &[CopyTask],
        attached: &[LiveDisk],
    ) -> Result<()> {
        let monitor = &entry.monitor;
        let mut targets =
            copies.iter().map(|copy| self.storage.disk_with_image(&target_of(copy))).collect::<Result<Vec<_>, _>>()?;
        // What an earlier attempt wrote is incomplete or of another moment, or its records would have been the result.
        for (copy, target) in copies.iter().zip(&mut targets) {
            remove_target(copy, target)?;
            target.read_layers()?;
        }
        reached("copy: begun");
        let (mut provenances, mut live) = (Vec::new(), Vec::new());
        for (copy, target) in copies.iter().zip(&mut targets) {
            monitor.report("copying", 0, None);
            if copy.source.is_none() {
                self.storage.load_image(target)?;
            }
            if let Some(owner) = copy.owner {
                write_owner(target, owner)?;
            }
            let (provenance, firmware) = match (&copy.source, &copy.from) {
                (None, _) => (target.fill(monitor)?, None),
                (Some(backup), _) if copy.options.is_instant => (
                    full_copy("it is filled from a backup while its VM runs".into()),
                    self.create_unfilled(entry, backup, target)?,
                ),
                (Some(source), _) if source.pool.kind.is_for_backups() => {
                    let content = if target.starts_as_zeros() { TargetContent::Zeros } else { TargetContent::Unknown };
                    let firmware = self.restore(entry, source, content, |size| {
                        target.create_for_content(size.max(copy.target.file.size), monitor)?;
                        Ok(target.content()?)
                    })?;
                    (full_copy("it was restored from a backup".into()), firmware)
                }
                (Some(source), Some(peer)) => (
                    full_copy(format!("the source is on host {}", peer.name)),
                    self.copy_from_peer(entry, source, target)?,
                ),
                (Some(location), None) => {
                    let source = self.open_source(entry, location, copy.source_volume.is_none())?;
                    if mode == CopyMode::Move && location.file.is_created_on_use {
                        mark_moved(source.pool.notes(), location.file.id, Some(&copy.target.file));
                    }
                    let disk = layers::find_attached(attached, &source)?;
                    prepare_target(entry, copy, &source, target, disk.is_some())?;
                    if let (CopyMode::Move, Some(vm), Some(disk)) = (mode, vm, disk) {
                        require!(copies.len() == 1, "the VM is running; stop it, or move its volumes one by one");
                        return self.move_live(
                            entry,
                            vm,
                            &LiveCopy { source, disk, target, method: CopyMethod::FullCopy, task: copy },
                        );
                    }
                    write_firmware(target, self.firmware_of(vm, copy, &source)?)?;
                    if let Some(disk) = disk.filter(|disk| !disk.is_read_only) {
                        let provenance = if copy.shares_layers() {
                            layers::provenance(copy)
                        } else {
                            target.choose_method(&source)?
                        };
                        provenances.push(provenance.clone());
                        live.push(LiveCopy { source, disk, target, method: provenance.method, task: copy });
                        continue;
                    }
                    (copy_offline(entry, vm, copy, &source, target)?, None)
                }
            };
            write_firmware(target, firmware)?;
            provenances.push(provenance);
        }
        let consistency = match (vm, mode) {
            (Some(vm), CopyMode::PointInTime { freeze }) if !live.is_empty() => {
                self.copy_live(entry, vm, freeze, &live)?
            }
            _ => SnapshotConsistency::Offline,
        };
        reached("copy: written");
        record_targets(entry, vm, copies.iter().zip(targets).zip(provenances), &consistency)
    }
}

/// What is still needed once a source on this host is open.
fn prepare_target(entry: &Entry, copy: &CopyTask, source: &Disk, target: &mut Disk, is_live: bool) -> Result<()> {
    if copy.shares_layers() {
        source.tree().begin()?;
        source.tree().change(copy.revision, |_| Ok(()))?;
    } else if copy.carries_snapshots() {
        layers::copy_tree(source, target, !is_live, &entry.monitor)?;
    }
    Ok(())
}

fn copy_offline(entry: &Entry, vm: Option<VmUid>, copy: &CopyTask, source: &Disk, target: &Disk) -> Result<Provenance> {
    let volume = copy.source_volume.or_else(|| copy.owner.map(|owner| owner.volume));
    if copy.options.with_memory && volume == vm.map(|vm| VolumeUid(vm.0)) {
        require!(!copy.is_snapshot, "the VM has stopped, so its memory cannot be saved");
        memory::hand_over(source, target)?;
    }
    if copy.shares_layers() {
        layers::add_name(copy, source).map(|()| layers::provenance(copy))
    } else if copy.carries_snapshots() {
        target.adopt_copy()?;
        Ok(full_copy("it was moved with its snapshots".into()))
    } else {
        Ok(target.copy_from(source, &entry.monitor)?)
    }
}

fn write_firmware(target: &Disk, firmware: Option<Vec<u8>>) -> Result<(), StorageError> {
    firmware.map_or(Ok(()), |firmware| target.write_sidecar(Sidecar::Firmware, &firmware))
}

fn record_targets<'a>(
    entry: &Entry,
    vm: Option<VmUid>,
    written: impl Iterator<Item = ((&'a CopyTask, Disk), Provenance)>,
    consistency: &SnapshotConsistency,
) -> Result<()> {
    let moment = random();
    for ((copy, mut target), provenance) in written {
        target.read_layers()?;
        // Ceph needs no time for it.
        let is_unchecked =
            copy.options.is_quick && provenance.method != CopyMethod::FullCopy && target.pool.as_ceph().is_none();
        let mut record = Record::new(moment, provenance, consistency.clone());
        record.is_unchecked = is_unchecked;
        record.checksum = target.finish(copy.is_snapshot && !is_unchecked, &entry.monitor)?;
        if let Some(replaced) = copy.replaced {
            mark_moved(target.pool.notes(), replaced, Some(&copy.target.file));
        }
        if let Some(vm) = vm.filter(|_| copy.options.with_memory && !copy.is_snapshot) {
            memory::note_restore(&target, vm, entry.id)?;
        }
        record.write(&target)?;
        reached("copy: recorded");
    }
    Ok(())
}

fn remove_target(copy: &CopyTask, target: &Disk) -> Result<(), StorageError> {
    if copy.carries_snapshots() { layers::remove_with_snapshots(target) } else { target.remove() }
}

/// Nothing writes to a snapshot, so it needs no reserved space. Reserved clusters would hide a backup below them.
fn target_of(copy: &CopyTask) -> DiskLocation {
    let mut target = copy.target.clone();
    target.pool.preallocates &= !copy.is_snapshot && !copy.options.is_instant;
    target
}

pub(super) const fn full_copy(reason: String) -> Provenance {
    Provenance { method: CopyMethod::FullCopy, reason }
}
