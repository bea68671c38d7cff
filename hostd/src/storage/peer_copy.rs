//! Copies a disk whose source is on another host.

use std::fs::File;

use berth_hoststorage::StorageError;
use berth_hoststorage::disk::{Content, Disk};
use berth_hoststorage::format::ImageFormat;
use berth_hoststorage::layers::{TreeFiles, TreeReceiver};
use berth_model::storage::{DiskLocation, Work};
use berth_model::vm::VmSpec;
use berth_proto::v1;
use berth_proto::v1::host_read_request::Subject;

use super::outcome::{Result, failure};
use super::tasks::{Entry, Tasks};
use super::transfer::Layers;

impl Tasks {
    /// Returns the firmware state of the source.
    pub(super) fn copy_from_peer(
        &self,
        entry: &Entry,
        source: &DiskLocation,
        target: &mut Disk,
    ) -> Result<Option<Vec<u8>>> {
        if target.location.file.layers.is_some() {
            let mut layers = Layers { receiver: TreeReceiver::new(target.tree()), with_snapshots: true };
            let unused = File::create(entry.create_work_dir(&self.config.run_dir)?.join("received"))?;
            let end = self.receive_disk(entry, source, &unused, &mut layers)?;
            layers.receiver.finish(target.backing())?;
            target.read_layers()?;
            target.adopt_copy()?;
            return Ok(end.firmware);
        }
        // An overlay on the same image can be taken byte for byte. Anything else must be converted, which needs a file.
        let layout_fits = target.takes_any_layout() || (!target.is_device() && source.pool.preallocates);
        if source.pool.kind.has_overlays() && layout_fits && source.file.image == target.location.file.image {
            let mut layers = self.staged_layers(entry)?;
            let end = self.receive_disk(entry, source, &target.create_file()?, &mut layers)?;
            if end.size == 0 {
                // Only the file, because its owner must stay.
                target.pool.remove(&target.location.file)?;
                if layers.receiver.has_begun() {
                    target.fill_from(&layers.receiver.content(target.backing())?, &entry.monitor)?;
                } else {
                    target.fill(&entry.monitor)?;
                }
            }
            target.adopt_copy()?;
            return Ok(end.firmware);
        }
        let (content, firmware) = self.stage_from_peer(entry, source)?;
        target.fill_from(&content, &entry.monitor)?;
        Ok(firmware)
    }

    /// Receives a disk into the built-in pool, from where it can be converted. Also returns its firmware state.
    pub(super) fn stage_from_peer(&self, entry: &Entry, source: &DiskLocation) -> Result<(Content, Option<Vec<u8>>)> {
        let is_qcow2 = source.pool.kind.has_overlays();
        let image = source.file.image.filter(|_| is_qcow2 || source.file.is_created_on_use);
        let image =
            image.map(|digest| self.storage.images.verified_image(digest, &entry.monitor.is_cancelled)).transpose()?;
        let (path, mut layers) =
            (entry.work_dir(&self.config.volumes_dir).join("received"), self.staged_layers(entry)?);
        let end = self.receive_disk(
            entry,
            source,
            &File::create(&path).map_err(StorageError::io("creating", &path))?,
            &mut layers,
        )?;
        let content = match (end.size, &image) {
            _ if layers.receiver.has_begun() => layers.receiver.content(image.as_ref()),
            (0, None) => Content::create_file(&path, source.file.size),
            (0, Some(image)) => Content::of_file(&image.path, image.format, None),
            _ if is_qcow2 => Content::of_file(&path, ImageFormat::Qcow2, image.as_ref()),
            _ => Content::of_file(&path, ImageFormat::Raw, None),
        };
        Ok((content?, end.firmware))
    }

    /// Only the other host knows whether its disk has layers.
    fn staged_layers(&self, entry: &Entry) -> Result<Layers> {
        let files = TreeFiles::new(&entry.create_work_dir(&self.config.volumes_dir)?, entry.id);
        Ok(Layers { receiver: TreeReceiver::new(files), with_snapshots: false })
    }

    fn receive_disk(
        &self,
        entry: &Entry,
        source: &DiskLocation,
        file: &File,
        layers: &mut Layers,
    ) -> Result<v1::HostReadChunk> {
        // From the latest request, because the first tickets may have expired while other disks were copied.
        let copies = if let Work::Copy { copies, .. } = entry.task().work { copies } else { Vec::new() };
        let peer = copies.into_iter().find(|copy| copy.source.as_ref() == Some(source)).and_then(|copy| copy.from);
        let peer = peer.ok_or_else(|| failure!("the task no longer names the host of its source"))?;
        // A full qcow2 file is larger than its disk.
        self.receive(entry, &peer, Subject::Disk(source.into()), file, 2 * VmSpec::MAX_DISK_SIZE.0, Some(layers))
    }
}
