//! The small files that belong to a disk.
//!
//! They are separate files because a raw device has no place for them, and because each is replaced in one step while a
//! guest may have the disk open.

use berth_model::Uid;

use crate::StorageError;
use crate::notes::Notes;

#[derive(Clone, Copy, Debug)]
pub enum Sidecar {
    /// Says that a job has written the disk completely.
    Record,
    /// UEFI variables and TPM state of a boot disk.
    Firmware,
    /// Names the volume for which a job writes the disk.
    Owner,
    /// In Ceph: the clients through which a guest uses the disk.
    Clients,
    /// Says that a disk which is created at its first use has had that use.
    Used,
    /// Says that the disk has a directory of layers, without which its own file is outdated.
    Layered,
    /// The memory of a guest, which is too large to be read as the others are.
    Memory,
    /// Says that the disk is still as it was when that memory was saved.
    Resume,
    /// Says that a part of the data is still only in a backup.
    Unfilled,
}

impl Sidecar {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Record => ".json",
            Self::Firmware => ".firmware",
            Self::Owner => ".owner",
            Self::Clients => ".clients",
            Self::Used => ".used",
            Self::Layered => ".layered",
            Self::Memory => ".memory",
            Self::Resume => ".resume",
            Self::Unfilled => ".unfilled",
        }
    }

    pub fn name(self, disk: Uid) -> String {
        match self {
            // As in release 0.1, a search for the UID of a plain volume finds only its disk.
            Self::Used => disk.as_str().to_uppercase() + self.suffix(),
            Self::Record
            | Self::Firmware
            | Self::Owner
            | Self::Clients
            | Self::Layered
            | Self::Memory
            | Self::Resume
            | Self::Unfilled => format!("{disk}{}", self.suffix()),
        }
    }

    /// The disk for which a file with this name is this sidecar.
    pub fn disk_of(self, name: &str) -> Option<Uid> {
        name.strip_suffix(self.suffix())?.parse().ok()
    }

    /// Removes the scratch file and the sidecars of a disk, except [`Self::Owner`] and [`Self::Layered`].
    pub(crate) fn remove_all(dir: &dyn Notes, disk: Uid) -> Result<(), StorageError> {
        dir.remove(&scratch_name(disk))?;
        [Self::Record, Self::Firmware, Self::Clients, Self::Used, Self::Memory, Self::Resume, Self::Unfilled]
            .into_iter()
            .try_for_each(|sidecar| dir.remove(&sidecar.name(disk)))
    }
}

pub(crate) fn scratch_name(disk: Uid) -> String {
    format!(".{disk}.scratch")
}
