//! The sidecars of a disk or snapshot in a volume group. Each has its fixed place in the volume `ID.notes`.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use berth_model::{Bytes, Uid};

use super::GroupPool;
use super::slots::{Slots, Version};
use crate::StorageError;
use crate::notes::Notes;
use crate::sidecar::Sidecar;

const SUFFIX: &str = ".notes";
pub(super) const VOLUME_SIZE: Bytes = Bytes::mib(8);
const KIB: usize = 1024;
/// The end of a name, the offset of its slots, and the size of each. These are stored, so they must not change.
const PLACES: [(&str, usize, usize); 4] = [
    ("json", 0, 64 * KIB),
    ("owner", 128 * KIB, 64 * KIB),
    ("list", 256 * KIB, 64 * KIB),
    ("firmware", 2048 * KIB, 3072 * KIB),
];

pub(super) fn volume_name(disk: Uid) -> String {
    format!("{disk}{SUFFIX}")
}

/// One note in a volume that this host has mapped.
pub(crate) struct Note {
    path: PathBuf,
    name: String,
    offset: usize,
    slot_bytes: usize,
}

impl Note {
    /// `None` for the kinds of notes that disks in a group never have.
    pub(crate) fn new(group: &Path, name: &str) -> Option<Self> {
        let (disk, kind) = name.split_once('.')?;
        let (_, offset, slot_bytes) = PLACES.into_iter().find(|(known, ..)| *known == kind)?;
        Some(Self { path: group.join(volume_name(disk.parse().ok()?)), name: name.into(), offset, slot_bytes })
    }

    pub(crate) fn is_mapped(&self) -> bool {
        self.path.exists()
    }

    pub(crate) fn read(&self) -> Result<Version, StorageError> {
        self.open(false).and_then(|device| self.slots(&device).read()).map_err(StorageError::io("reading", &self.path))
    }

    pub(crate) fn replace(&self, last: u64, content: Option<&[u8]>) -> Result<(), StorageError> {
        self.open(true)
            .and_then(|device| self.slots(&device).replace(last, content))
            .map_err(StorageError::io("writing", &self.path))
    }

    fn open(&self, writes: bool) -> io::Result<File> {
        File::options().read(true).write(writes).custom_flags(nix::libc::O_DIRECT).open(&self.path)
    }

    fn slots<'a>(&'a self, device: &'a File) -> Slots<'a> {
        Slots { device, name: &self.name, offset: self.offset, slot_bytes: self.slot_bytes }
    }
}

impl GroupPool {
    /// `None` also if its volume does not exist.
    fn find_note(&self, name: &str) -> Result<Option<Note>, StorageError> {
        let Some(note) = Note::new(&self.group.directory(), name) else { return Ok(None) };
        Ok(self.group.map(|volume| note.path.ends_with(&volume.name))?.then_some(note))
    }
}

impl Notes for GroupPool {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        self.find_note(name)?.map_or(Ok(None), |note| Ok(note.read()?.content))
    }

    fn write_if(&self, name: &str, content: &[u8], is_wanted: &dyn Fn() -> bool) -> Result<bool, StorageError> {
        let note = self.find_note(name)?.ok_or_else(|| StorageError::DiskMissing(self.group.directory().join(name)))?;
        let last = note.read()?.number;
        if !is_wanted() {
            return Ok(false);
        }
        note.replace(last, Some(content)).map(|()| true)
    }

    fn remove(&self, name: &str) -> Result<(), StorageError> {
        let Some(note) = self.find_note(name)? else { return Ok(()) };
        let last = note.read()?;
        if last.content.is_some() { note.replace(last.number, None) } else { Ok(()) }
    }

    fn names(&self) -> Result<Vec<String>, StorageError> {
        self.group.map(|volume| volume.name.ends_with(SUFFIX))?;
        let (listing, mut names) = (self.group.listing()?, Vec::new());
        for disk in listing.in_use().filter_map(|volume| volume.name.strip_suffix(SUFFIX)?.parse().ok()) {
            for name in [Sidecar::Owner.name(disk), Sidecar::Record.name(disk)] {
                names.extend(Notes::read(self, &name)?.map(|_| name));
            }
        }
        Ok(names)
    }
}
