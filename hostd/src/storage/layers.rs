//! Takes snapshots as layers, reverts to them, and copies them along with their disk (decision 45).
//!
//! The list names a new layer before the guest switches to it, which is harmless while that is empty. Whatever QEMU has done
//! when a task ends or a daemon starts, the list is made to say the same before the guest is resumed.

use berth_host::layers::{Layer, LayerError};
use berth_hoststorage::StorageError;
use berth_hoststorage::disk::Disk;
use berth_hoststorage::layers::{Selection, TreeReceiver};
use berth_hoststorage::monitor::Monitor;
use berth_libvirt::block::LiveDisk;
use berth_libvirt::killpoint::reached;
use berth_libvirt::layers::NewLayer;
use berth_model::storage::{CopyMethod, CopyTask, DiskLocation, Provenance};
use berth_model::{Revision, Uid, VmUid};
use serde::{Deserialize, Serialize};

use super::guest::Guest;
use super::live::LiveCopy;
use super::outcome::{Result, require};
use super::tasks::Tasks;

/// A disk of a running guest whose layers a job changes.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LayeredDisk {
    /// Of any file in its tree.
    pub(super) location: DiskLocation,
    pub(super) id: Uid,
    /// Name in the domain.
    pub(super) name: String,
    pub(super) job: Revision,
}

impl Tasks {
    /// Adds the layer to which the guest is to switch. Also returns the one that this seals.
    pub(super) fn prepare_layer(&self, guest: &mut Guest<'_>, copy: &LiveCopy<'_>) -> Result<(NewLayer, Layer)> {
        let (libvirt, location, files) = (&self.storage.libvirt, copy.source.location.clone(), copy.source.tree());
        let (id, job, size) = (location.file.id, copy.task.revision, libvirt.disk_size(guest.vm, copy.disk)?);
        guest.note(|interference| {
            interference.layered.push(LayeredDisk { location, id, name: copy.disk.name.clone(), job });
        })?;
        let bitmaps = libvirt.set_bitmaps_aside(guest.vm, copy.disk)?;
        reached("layer: bitmaps set aside");
        let (sealed, top) = files.cover_open_disk(job, id, size)?;
        reached("layer: listed");
        Ok((NewLayer { disk: copy.disk.clone(), path: files.path_of(top), bitmaps }, sealed))
    }

    /// Makes the list of a disk say what its guest has.
    pub(super) fn follow_layers(&self, vm: VmUid, layered: &LayeredDisk) -> Result<()> {
        let (disk, depth) = self.storage.libvirt.settle_layers(vm, &layered.name)?;
        let files = self.storage.disk(&layered.location)?.tree();
        let open: Vec<Layer> =
            [&disk.path].into_iter().chain(&disk.lower).filter_map(|path| files.layer_at(path)).collect();
        let tree = files.read()?.unwrap_or_default();
        let listed = tree.chain(tree.layer_of(layered.id).map_err(|error| files.error(error))?).count();
        // QEMU decides, because a libvirtd that has died in the middle of a snapshot does not know of it.
        if listed + disk.lower.len() == open.len() + depth {
            return Ok(());
        }
        require!(depth == disk.lower.len(), "libvirt and QEMU disagree about the layers of disk {}", disk.name);
        files.change(layered.job, |tree| tree.follow_guest(layered.id, &open))?;
        reached("merge: listed");
        Ok(())
    }
}

/// The disk of the guest that is this source, if it has it.
pub(super) fn find_attached<'a>(attached: &'a [LiveDisk], source: &Disk) -> Result<Option<&'a LiveDisk>> {
    if attached.iter().any(|disk| source.lower.contains(&disk.path)) {
        return Err(source.tree().error(LayerError::Inconsistent).into());
    }
    Ok(attached.iter().find(|disk| disk.path == source.path))
}

/// Another host may have begun the tree so recently that this one does not see it yet, or may still be about to.
pub(super) fn find_shared_tree(disk: &mut Disk) -> Result<(), StorageError> {
    let DiskLocation { pool, file } = &disk.location;
    if pool.kind.is_shared() && file.tree() == Some(file.id) && !disk.is_in_tree() && disk.exists()? {
        disk.tree().begin()?;
        disk.read_layers()?;
    }
    Ok(())
}

/// Takes a snapshot of a disk that no guest has, or reverts to a snapshot.
pub(super) fn add_name(copy: &CopyTask, source: &Disk) -> Result<()> {
    let (files, from, to, size) = (source.tree(), source.location.file.id, &copy.target.file, source.content()?.size);
    // Only a check, because its bitmaps are about to be moved. A guest that starts now outdates this job.
    drop(source.exclude_writers()?);
    if copy.is_snapshot {
        files.take_snapshot(copy.revision, from, to.id, size)?;
    } else {
        files.revert(copy.revision, from, to.id, size.max(to.size))?;
    }
    Ok(())
}

pub(super) fn provenance(copy: &CopyTask) -> Provenance {
    let reason =
        if copy.is_snapshot { "the disk continues in a new layer" } else { "it is a new layer on the snapshot" };
    Provenance { method: CopyMethod::Layer, reason: reason.into() }
}

/// Gives `target` a copy of the tree of `source`.
pub(super) fn copy_tree(source: &Disk, target: &mut Disk, with_top: bool, monitor: &Monitor) -> Result<()> {
    let pieces = source.tree().pieces(source.location.file.id, Selection { with_top, with_snapshots: true })?;
    let (mut receiver, total, mut done) = (TreeReceiver::new(target.tree()), pieces.size(), 0);
    pieces.send(|piece| {
        done += piece.data.len() as u64;
        monitor.report("copying layers", done, Some(total.0));
        receiver.accept(&piece)?;
        reached("layer: copying");
        monitor.check()
    })?;
    receiver.finish(target.backing())?;
    Ok(target.read_layers()?)
}

/// For a file in a tree that has no other volume, and no snapshot that is to stay.
pub(super) fn remove_with_snapshots(disk: &Disk) -> Result<(), StorageError> {
    disk.remove()?;
    if disk.location.file.layers.is_some() {
        disk.tree().remove_snapshots()?;
    }
    Ok(())
}
