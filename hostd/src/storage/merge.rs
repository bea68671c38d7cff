//! The task that removes names from a tree of layers, and merges the layers that have lost their purpose.
//!
//! A merge writes into a layer only what the one above it hides. So it can end at any moment, and is simply repeated. The top
//! is mirrored, and the guest stays paused from its switch until the list knows of it.

use std::thread;
use std::time::Duration;

use berth_host::layers::{Layer, LayerError, LayerTree, Merge};
use berth_hoststorage::disk::Disk;
use berth_hoststorage::layers::TreeFiles;
use berth_libvirt::block::LiveDisk;
use berth_libvirt::killpoint::reached;
use berth_model::storage::{CopiedDisk, CopyMethod, JobResult, MergeTask, Provenance, SnapshotConsistency};
use berth_model::{Bytes, Revision, VmUid};

use super::layers::LayeredDisk;
use super::live::is_worth_a_pause;
use super::outcome::{Result, TaskError, Wait, failure, require};
use super::tasks::{Entry, Tasks};
use super::{POLL_INTERVAL, lock};

/// Number of polls for which a paused guest waits for the last writes of a merge: about 10 s.
const MAX_PAUSED_POLLS: u32 = 500;
/// After this time without a request, restored controllers may have given the layers to another host.
const MAX_SILENCE: Duration = Duration::from_secs(30);

impl Tasks {
    pub(super) fn merge(&self, entry: &Entry, task: &MergeTask) -> Result<JobResult> {
        let guest_lock = task.vm.map(|vm| self.guest_lock(vm));
        let _guard = guest_lock.as_deref().map(lock);
        if let Some(vm) = task.vm {
            self.release_guest(vm);
        }
        self.attached_disks(entry, task.vm)?;
        let mut first = task.removed.first().map(|location| self.storage.disk(location)).transpose()?;
        // The volume of a failed snapshot is about to be retired, and only a list can refuse its job.
        if let Some(disk) =
            first.as_mut().filter(|disk| disk.is_in_group() && disk.tree().path_of(Layer::BASE).exists())
        {
            disk.tree().begin()?;
            disk.read_layers()?;
        }
        // The first snapshot of a disk may have failed before it began the tree.
        let Some(mut first) = first.filter(Disk::is_in_tree) else { return Ok(result(Vec::new())) };
        let files = first.tree();
        files.change(task.revision, |_| Ok(()))?;
        for location in &task.removed {
            self.storage.disk(location)?.remove()?;
        }
        reached("merge: names removed");
        loop {
            let open =
                self.attached_disks(entry, task.vm)?.into_iter().find(|disk| files.layer_at(&disk.path).is_some());
            let tree = files.read()?.unwrap_or_default();
            let Some(merge) = tree.merges().next() else {
                files.correct_headers(|path| {
                    open.iter().any(|disk| disk.path == path || disk.lower.iter().any(|lower| lower == path))
                })?;
                break;
            };
            files.check_space(Some(merge))?;
            let lower = files.path_of(merge.lower);
            if let Some((vm, disk)) = task.vm.zip(open.filter(|disk| disk.path == lower || disk.lower.contains(&lower)))
            {
                self.merge_live(entry, task.revision, (vm, &disk), &first, &tree, merge).map_err(wait_for_readers)?;
            } else {
                let mut read_by_guest =
                    tree.disks().flat_map(|disk| tree.layer_of(disk)).flat_map(|top| tree.chain(top));
                require!(
                    !task.needs_guest || read_by_guest.all(|layer| layer != merge.upper),
                    "its VM has stopped; the merge is repeated"
                );
                let is_in_group = first.is_in_group();
                let is_wanted = || !is_in_group || entry.silence() < MAX_SILENCE;
                self.storage.load_image(&mut first)?;
                files
                    .merge_data(&tree, merge, first.backing(), &entry.monitor, &is_wanted)
                    .map_err(|error| wait_for_readers(error.into()))?;
                reached("merge: written");
                files.change(task.revision, |tree| tree.finish_merge(merge.upper))?;
            }
        }
        // Restored controllers may know a snapshot that is gone.
        Ok(result(task.kept.iter().map(|snapshot| files.stored(*snapshot).unwrap_or_default()).collect()))
    }

    /// `member` is any file in the tree.
    fn merge_live(
        &self,
        entry: &Entry,
        job: Revision,
        (vm, disk): (VmUid, &LiveDisk),
        member: &Disk,
        tree: &LayerTree,
        merge: Merge,
    ) -> Result<()> {
        require!(!disk.is_read_only, "the volume is attached read-only; its layers are merged when its VM is stopped");
        let (libvirt, files) = (&self.storage.libvirt, member.tree());
        let upper = files.path_of(merge.upper);
        let id = files.layer_at(&disk.path).and_then(|top| tree.disk_at(top));
        let id = id.ok_or_else(|| files.error(LayerError::Inconsistent))?;
        let layered = LayeredDisk { location: member.location.clone(), id, name: disk.name.clone(), job };
        self.with_guest(vm, |guest| {
            guest.note(|interference| interference.layered.push(layered))?;
            libvirt.start_merge(vm, disk, &upper)?;
            reached("merge: started");
            let is_ready = self.wait_for_merge(entry, vm, disk, &files, false)?;
            reached("merge: copied");
            if is_ready {
                guest.pause()?;
                reached("merge: paused");
                self.wait_for_merge(entry, vm, disk, &files, true)?;
                libvirt.end_mirror(vm, disk, true)?;
                reached("merge: switched");
            }
            Ok(())
        })?;
        if files.read()?.is_some_and(|tree| tree.layers().contains(&merge.upper)) {
            libvirt.live_domain(vm)?.ok_or(Wait::Guest("has stopped"))?;
            return Err(failure!(
                "QEMU could not merge the layers; check whether pool {} is full or has failed, or stop the VM",
                member.location.pool.name
            ));
        }
        Ok(())
    }

    /// Returns whether the guest can switch to the lower layer. Otherwise the merge has ended, with or without success.
    fn wait_for_merge(
        &self,
        entry: &Entry,
        vm: VmUid,
        disk: &LiveDisk,
        files: &TreeFiles,
        is_paused: bool,
    ) -> Result<bool> {
        let (libvirt, mut polls) = (&self.storage.libvirt, 0);
        let size = libvirt.disk_size(vm, disk)?;
        loop {
            entry.monitor.check()?;
            files.check_space(None)?;
            let live = libvirt
                .live_domain(vm)?
                .filter(|live| live.is_paused || !is_paused)
                .ok_or(Wait::Guest("was stopped or resumed"))?;
            let Some((done, total)) = libvirt.mirror_progress(vm, disk)? else { return Ok(false) };
            let top = live.disks.iter().find(|current| current.name == disk.name && current.mirror.is_some());
            let is_ready = top.is_some_and(|top| top.is_mirror_ready);
            if is_ready && (done == total || !is_paused)
                || top.is_some() && !is_paused && is_worth_a_pause(done, total, size, polls)?
            {
                return Ok(true);
            }
            entry.monitor.report("merging", done, Some(total));
            polls += 1;
            require!(
                !is_paused || polls < MAX_PAUSED_POLLS,
                "the pool is too slow to finish while the guest is paused"
            );
            thread::sleep(POLL_INTERVAL * if is_paused { 1 } else { polls.min(5) });
        }
    }
}

/// Neither libvirt nor `qemu-img` has a code for this.
fn wait_for_readers(error: TaskError) -> TaskError {
    if error.to_string().contains("\" lock") { Wait::Layers.into() } else { error }
}

fn result(sizes: Vec<Bytes>) -> JobResult {
    let provenance = Provenance { method: CopyMethod::Layer, reason: String::new() };
    let disks = sizes.into_iter().map(|stored| CopiedDisk { provenance: provenance.clone(), stored }).collect();
    JobResult::Copied { disks, consistency: SnapshotConsistency::Offline }
}
