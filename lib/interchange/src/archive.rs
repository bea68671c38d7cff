//! Reads the files of tar and zip archives.
//!
//! Names never become paths, so links and paths that lead outside could do no harm. They are refused anyway, because
//! such an archive is not what it seems to be. Sizes are checked before any data is unpacked.

mod sparse;
mod tar;
mod zip;

use std::collections::BTreeSet;
use std::fmt;
use std::io::Read;

use berth_model::Bytes;

pub use self::tar::{index_tar, read_tar};
pub use self::zip::read_zip;
use crate::{Error, Result, quoted, refused};

/// A VMDK of 2 TiB has a thousand extents.
const MAX_ENTRIES: usize = 4096;
const MAX_NAME_BYTES: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Tar,
    Zip,
}

impl Kind {
    /// Needs the first 512 bytes.
    pub fn detect(start: &[u8]) -> Option<Self> {
        if start.starts_with(b"PK\x03\x04") {
            Some(Self::Zip)
        } else {
            (start.get(257..262) == Some(b"ustar")).then_some(Self::Tar)
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Tar => "tar",
            Self::Zip => "zip",
        }
    }
}

/// Gets the name and the data of each regular file, and reads all of the data.
pub type Visitor<'a, E> = &'a mut dyn FnMut(&str, &mut dyn Read) -> Result<(), E>;

/// The rules for the entries of one archive.
struct Rules {
    /// Of all files together.
    max_size: Bytes,
    size: u64,
    entries: usize,
    files: BTreeSet<String>,
}

#[derive(Clone, Copy)]
enum EntryKind {
    File,
    /// A directory, or a note about the archive.
    Ignored,
    /// A link or a device.
    Special,
}

impl Rules {
    const fn new(max_size: Bytes) -> Self {
        Self { max_size, size: 0, entries: 0, files: BTreeSet::new() }
    }

    /// Returns the name if the entry is a file.
    fn check(&mut self, name: &[u8], kind: EntryKind, size: u64) -> Result<Option<String>> {
        self.entries += 1;
        self.size = self.size.saturating_add(size);
        if self.entries > MAX_ENTRIES {
            return Err(refused(format!("the archive has more than {MAX_ENTRIES} entries; pack only the disk")));
        }
        if self.size > self.max_size.0 {
            return Err(refused(format!("the files in the archive are larger than the limit of {}", self.max_size)));
        }
        let name = relative_path(&String::from_utf8_lossy(name))?;
        match kind {
            EntryKind::Ignored => Ok(None),
            EntryKind::File if self.files.insert(name.clone()) => Ok(Some(name)),
            EntryKind::File => Err(refused(format!("the archive has {} twice; pack it again", quoted(&name)))),
            EntryKind::Special => {
                Err(refused(format!("{} in the archive is a link or a device; pack only regular files", quoted(&name))))
            }
        }
    }
}

/// Normalises a path that must stay in its archive or directory.
pub(crate) fn relative_path(path: &str) -> Result<String> {
    if path.len() > MAX_NAME_BYTES {
        return Err(refused(format!("the name {} is longer than {MAX_NAME_BYTES} bytes", quoted(path))));
    }
    let parts: Vec<_> = path.split(['/', '\\']).filter(|part| !matches!(*part, "" | ".")).collect();
    let has_drive_or_scheme = parts.first().is_some_and(|first| first.ends_with(':'));
    if path.starts_with(['/', '\\']) || has_drive_or_scheme || parts.contains(&"..") {
        return Err(refused(format!("the path {} leads outside of its archive or directory", quoted(path))));
    }
    Ok(parts.join("/"))
}

/// The name in an archive of the file that `member` calls `name`.
pub fn sibling(member: &str, name: &str) -> String {
    member.rsplit_once('/').map_or_else(|| name.to_owned(), |(directory, _)| format!("{directory}/{name}"))
}

/// Passes a file to the visitor, and checks that it has the announced size.
fn visit_file<E: From<Error>>(name: &str, size: u64, data: &mut dyn Read, visit: Visitor<'_, E>) -> Result<(), E> {
    let mut data = data.take(size);
    visit(name, &mut data)?;
    if data.limit() > 0 {
        return Err(damaged(format!("{} ends early", quoted(name))).into());
    }
    Ok(())
}

fn damaged(reason: impl fmt::Display) -> Error {
    refused(format!("the archive is truncated or damaged ({:.150}); get a complete copy", reason.to_string()))
}
