//! Copies a disk to a thin device. QEMU's own copies write zeros too, for which a thin device allocates space.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::Ordering;

use berth_transfer::is_zero;

use crate::manifest::Layout;
use crate::nbd::{Disk, HOLE_BYTES};
use crate::{BackupError, Control, Export};

/// Limits the memory for the status of a large disk to 32 MiB.
const MAX_CHANGED_CHUNKS: u64 = 1 << 24;

/// Makes a device equal to a disk that does not change meanwhile, and syncs it.
///
/// Without `changes`, the device must read as zeros. Otherwise that bitmap has all blocks in which the two may differ.
pub fn copy_to_device(
    export: &Export,
    changes: Option<&str>,
    path: &Path,
    control: Control<'_>,
) -> Result<(), BackupError> {
    let failed = |error: io::Error| BackupError::Store(format!("cannot write {}: {error}", path.display()));
    let device = File::options().read(true).write(true).open(path).map_err(failed)?;
    let mut disk = Disk::connect(export, changes)?;
    if changes.is_some() && !disk.has_bitmap() {
        return Err(BackupError::Disk("QEMU does not offer the bitmap of its changes".to_owned()));
    }
    let mut layout = Layout::new(disk.size());
    if changes.is_some() {
        // Guests change small blocks all over a disk.
        layout.chunk_size = layout.size.div_ceil(MAX_CHANGED_CHUNKS).next_power_of_two().max(HOLE_BYTES as u64);
    }
    let status = disk.status(layout, control.cancel)?;
    let is_needed = |index: &usize| if changes.is_some() { status[*index].is_dirty } else { status[*index].has_data };
    let total = (0..layout.count()).filter(is_needed).map(|index| layout.length(index) as u64).sum();
    let mut done = 0;
    for index in (0..layout.count()).filter(is_needed) {
        if control.cancel.load(Ordering::Relaxed) {
            return Err(BackupError::Cancelled);
        }
        let data = disk.read(layout.offset(index), layout.length(index))?;
        for (offset, block) in (layout.offset(index)..).step_by(HOLE_BYTES).zip(data.chunks(HOLE_BYTES)) {
            if !is_zero(block) || (changes.is_some() && has_data(&device, offset, block.len()).map_err(failed)?) {
                device.write_all_at(block, offset).map_err(failed)?;
            }
        }
        done += data.len() as u64;
        (control.progress)(done, total);
    }
    device.sync_all().map_err(failed)
}

fn has_data(device: &File, offset: u64, length: usize) -> io::Result<bool> {
    let mut block = vec![0; length];
    device.read_exact_at(&mut block, offset).map(|()| !is_zero(&block))
}
