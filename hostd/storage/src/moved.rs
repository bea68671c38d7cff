//! Markers at the place that a disk has left, or at which a guest has arrived.
//!
//! Controllers that were restored from a backup still ask for the disk there. Its marker keeps the host from creating it
//! again, empty, and may tell where the data is.

use berth_model::storage::DiskFile;
use berth_model::{Name, Uid, VmUid};

use crate::StorageError;
use crate::notes::Notes;

const SUFFIX: &str = ".moved";
const OTHER_HOST: &str = "another host";

/// Notes that the data of a disk is also in `target`, or on another host.
pub fn mark_moved(dir: &dyn Notes, disk: Uid, target: Option<&DiskFile>) {
    write(dir, &marker_name(disk), &target.map_or_else(|| OTHER_HOST.into(), place_of));
}

/// Notes that a VM is being moved to another host. Otherwise its removal from this one would look like its deletion.
pub fn mark_vm_leaving(dir: &dyn Notes, vm: VmUid) {
    write(dir, &vm_marker_name(vm), "");
}

/// For a VM that starts on this host.
pub fn unmark_vm_leaving(dir: &dyn Notes, vm: VmUid) -> Result<(), StorageError> {
    dir.remove(&vm_marker_name(vm))
}

/// Notes that a migration lets the guest continue on this host. An older copy of the host's ledger would deny that.
pub fn mark_arrival(dir: &dyn Notes, vm: VmUid, migration: Uid) {
    write(dir, &arrival_marker_name(vm), &migration.to_string());
}

/// The migration that last brought the VM to this host.
pub fn read_arrival(dir: &dyn Notes, vm: VmUid) -> Result<Option<Uid>, StorageError> {
    let content = dir.read(&arrival_marker_name(vm))?;
    Ok(content.and_then(|content| String::from_utf8_lossy(&content).trim().parse().ok()))
}

/// Removes the markers of a deleted VM, and ensures that a moved one has a marker.
pub(crate) fn update_for_removed_vm(dir: &dyn Notes, vm: VmUid) -> Result<(), StorageError> {
    if dir.read(&vm_marker_name(vm))?.is_none() {
        dir.remove(&arrival_marker_name(vm))?;
        return dir.remove(&marker_name(vm.0));
    }
    if read_place(dir, vm.0)?.is_none() {
        mark_moved(dir, vm.0, None);
    }
    Ok(())
}

/// Fails if a disk that does not exist must not be created.
pub fn check_not_moved(dir: &dyn Notes, file: &DiskFile) -> Result<(), StorageError> {
    match read_place(dir, file.id)? {
        Some(place) if place != place_of(file) => Err(StorageError::DiskMoved { place }),
        Some(_) | None => Ok(()),
    }
}

/// The disk whose marker has this file name.
pub fn marked_disk(name: &str) -> Option<Uid> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

/// Pool and ID of the disk that a marker names. It may have been moved again, or never have been completed.
pub fn read_target(dir: &dyn Notes, disk: Uid) -> Result<Option<(Name, Uid)>, StorageError> {
    Ok(read_place(dir, disk)?.and_then(|place| parse_place(&place)))
}

fn read_place(dir: &dyn Notes, disk: Uid) -> Result<Option<String>, StorageError> {
    Ok(dir.read(&marker_name(disk))?.map(|place| String::from_utf8_lossy(&place).trim().to_owned()))
}

fn write(dir: &dyn Notes, name: &str, content: &str) {
    // Not an error, because a full pool must not keep its disks from leaving.
    if dir.read(name).ok().flatten().as_deref() != Some(content.as_bytes())
        && let Err(error) = dir.write(name, content.as_bytes())
    {
        tracing::warn!(marker = name, %error, "cannot note that a disk has moved");
    }
}

fn marker_name(disk: Uid) -> String {
    format!("{disk}{SUFFIX}")
}

fn vm_marker_name(vm: VmUid) -> String {
    format!("{vm}.moved-vm")
}

fn arrival_marker_name(vm: VmUid) -> String {
    format!("{vm}.moved-here")
}

fn place_of(file: &DiskFile) -> String {
    format!("disk {} in pool {}", file.id, file.pool)
}

fn parse_place(place: &str) -> Option<(Name, Uid)> {
    let (id, pool) = place.strip_prefix("disk ")?.split_once(" in pool ")?;
    Some((pool.parse().ok()?, id.parse().ok()?))
}
