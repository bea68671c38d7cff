//! The small files that belong to a disk.
//!
//! They are separate files because a raw device has no place for them, and because each is replaced in one step while a
//! guest may have the disk open.

use berth_model::Uid;

use crate::StorageError;
use crate::directory::Directory;

#[derive(Clone, Copy, Debug)]
pub enum Sidecar {
    /// Says that a job has written the disk completely.
    Record,
    /// UEFI variables and TPM state of a boot disk.
    Firmware,
    /// Names the volume for which a job writes the disk.
    Owner,
}

impl Sidecar {
    const fn suffix(self) -> &'static str {
        match self {
            Self::Record => ".json",
            Self::Firmware => ".firmware",
            Self::Owner => ".owner",
        }
    }

    pub fn name(self, disk: Uid) -> String {
        format!("{disk}{}", self.suffix())
    }

    /// The disk for which a file with this name is this sidecar.
    pub fn disk_of(self, name: &str) -> Option<Uid> {
        name.strip_suffix(self.suffix())?.parse().ok()
    }

    /// Removes the scratch file and the sidecars of a disk, except [`Self::Owner`].
    pub(crate) fn remove_all(dir: &Directory, disk: Uid) -> Result<(), StorageError> {
        dir.remove_written(&scratch_name(disk))?;
        [Self::Record, Self::Firmware].into_iter().try_for_each(|sidecar| dir.remove_written(&sidecar.name(disk)))
    }
}

pub(crate) fn scratch_name(disk: Uid) -> String {
    format!(".{disk}.scratch")
}
