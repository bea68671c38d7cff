//! Hands the saved memory of a guest from a restore to the next start (invariant: Memory fits its disks).
//!
//! Memory has caches of the disks as they were. So the restore leaves a note beside each disk, which any use of that disk
//! removes first, and the memory is loaded only if all disks still have theirs.

use std::fs;
use std::path::PathBuf;

use berth_host::step::DomainSpec;
use berth_hoststorage::StorageError;
use berth_hoststorage::disk::Disk;
use berth_hoststorage::sidecar::Sidecar;
use berth_model::{Uid, VmUid};

use super::HostStorage;
use super::migration::disks_of;

/// For one start. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct SavedMemory {
    pub(crate) path: PathBuf,
    /// Why the guest must boot instead.
    pub(crate) obstacle: Option<&'static str>,
}

impl Drop for SavedMemory {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path); // otherwise it goes at the next start, or with its disk
    }
}

impl HostStorage {
    /// Call this before each start.
    pub(crate) fn take_saved_memory(&self, domain: &DomainSpec) -> Result<Option<SavedMemory>, StorageError> {
        let disks = disks_of(domain).map(|(_, location)| self.disk(&location)).collect::<Result<Vec<_>, _>>()?;
        let notes = disks.iter().map(|disk| disk.read_sidecar(Sidecar::Resume)).collect::<Result<Vec<_>, _>>()?;
        for (disk, _) in disks.iter().zip(&notes).filter(|(_, note)| note.is_some()) {
            disk.remove_sidecar(Sidecar::Resume)?;
        }
        let path = disks[0].memory_path();
        let obstacle = match (&notes[0], path.exists()) {
            (None, false) => return Ok(None),
            (None, true) => Some("an earlier start was interrupted"),
            (Some(_), false) => Some("it is on another host"),
            (first, true) => {
                notes.iter().any(|note| note != first).then_some("a disk was used, moved or replaced since the restore")
            }
        };
        Ok(Some(SavedMemory { path, obstacle }))
    }
}

/// Gives a restored boot disk the memory of its snapshot, which may be deleted before the start.
pub(super) fn hand_over(snapshot: &Disk, boot_disk: &Disk) -> Result<(), StorageError> {
    let (from, to) = (snapshot.memory_path(), boot_disk.memory_path());
    let copied =
        fs::hard_link(&from, &to).or_else(|_| fs::copy(&from, &to).and_then(|_| fs::File::open(&to)?.sync_all()));
    copied.map_err(StorageError::io("copying", from))
}

pub(super) fn note_restore(disk: &Disk, vm: VmUid, task: Uid) -> Result<(), StorageError> {
    disk.write_sidecar(Sidecar::Resume, format!("{vm} {task}").as_bytes())
}

/// Call this before a VM gets a disk. The note of that VM itself stays until its start.
pub(super) fn note_use(disk: &Disk, vm: VmUid) -> Result<(), StorageError> {
    match disk.read_sidecar(Sidecar::Resume)? {
        Some(note) if !note.starts_with(format!("{vm} ").as_bytes()) => disk.remove_sidecar(Sidecar::Resume),
        Some(_) | None => Ok(()),
    }
}
