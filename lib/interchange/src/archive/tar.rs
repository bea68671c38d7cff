//! Tar archives: as a stream, and in place.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};

use berth_model::Bytes;
use tar::{Archive, Entry, EntryType};

use super::sparse::SparseReader;
use super::{EntryKind, Rules, Visitor, damaged, visit_file};
use crate::{Content, Error, Result, quoted, refused};

/// Limit of the headers of one entry, which the tar reader keeps in memory. They list up to 170,000 holes.
const MAX_HEADER_BYTES: u64 = 4 << 20;

struct Member {
    name: String,
    /// Size of the file, including the holes of a sparse one.
    size: u64,
    /// Whether the data begins with a list of its ranges, as bsdtar writes sparse files.
    has_map: bool,
}

pub fn read_tar<E: From<Error>>(input: &mut dyn Read, max_size: Bytes, visit: Visitor<'_, E>) -> Result<(), E> {
    let (budget, mut rules) = (Cell::new(MAX_HEADER_BYTES), Rules::new(max_size));
    let mut archive = Archive::new(Limited { input, budget: &budget });
    for entry in archive.entries().map_err(damaged)? {
        let mut entry = entry.map_err(damaged)?;
        if let Some(Member { name, size, has_map }) = check(&mut entry, &mut rules)? {
            budget.set(u64::MAX);
            if has_map {
                visit_file(&name, size, &mut SparseReader::new(&mut entry)?, visit)?;
            } else {
                visit_file(&name, size, &mut entry, visit)?;
            }
        }
        budget.set(MAX_HEADER_BYTES);
    }
    // A decompressor compares its checksum only at the end.
    io::copy(&mut archive.into_inner().input.take(MAX_HEADER_BYTES), &mut io::sink()).map_err(damaged)?;
    Ok(())
}

/// Finds the files of an uncompressed archive without reading them.
pub fn index_tar(mut file: &File) -> Result<BTreeMap<String, Content>> {
    let whole = Content::of_file(file.try_clone()?)?;
    file.rewind()?;
    let (budget, mut rules) = (Cell::new(MAX_HEADER_BYTES), Rules::new(Bytes(u64::MAX)));
    let mut archive = Archive::new(Limited { input: file, budget: &budget });
    let mut files = BTreeMap::new();
    for entry in archive.entries_with_seek().map_err(damaged)? {
        let mut entry = entry.map_err(damaged)?;
        if let Some(Member { name, size, has_map }) = check(&mut entry, &mut rules)? {
            if has_map || entry.header().entry_type().is_gnu_sparse() {
                return Err(refused(format!("{} is packed as a sparse file; unpack the archive first", quoted(&name))));
            }
            let mut content = Content::default();
            content.append(&whole, entry.raw_file_position(), size)?;
            files.insert(name, content);
        }
        budget.set(MAX_HEADER_BYTES);
    }
    Ok(files)
}

/// None if the entry is no file.
fn check(entry: &mut Entry<'_, impl Read>, rules: &mut Rules) -> Result<Option<Member>> {
    let (mut name, mut size, mut has_map) = (entry.path_bytes().into_owned(), entry.size(), false);
    let kind = match entry.header().entry_type() {
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => EntryKind::File,
        EntryType::Directory => EntryKind::Ignored,
        // GNU tar gives it an absolute name, which means nothing.
        EntryType::XGlobalHeader => return rules.check(b"", EntryKind::Ignored, size).map(|_| None),
        _ => EntryKind::Special,
    };
    // Extended attributes with line ends in their values cannot be parsed, and do not matter.
    for extension in entry.pax_extensions().map_err(damaged)?.into_iter().flatten().flatten() {
        match extension.key_bytes() {
            b"GNU.sparse.name" => name = extension.value_bytes().to_vec(),
            b"GNU.sparse.realsize" => {
                size = extension.value().map_err(damaged)?.parse().map_err(damaged)?;
                has_map = true;
            }
            b"GNU.sparse.size" => return Err(refused("the archive has sparse files of version 0; unpack it first")),
            _ => {}
        }
    }
    Ok(rules.check(&name, kind, size)?.map(|name| Member { name, size, has_map }))
}

/// Fails when more than the budget is read.
struct Limited<'a, R> {
    input: R,
    budget: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        let left = self.budget.get().checked_sub(length as u64);
        self.budget.set(left.ok_or_else(|| io::Error::other("a header is too long"))?);
        Ok(length)
    }
}

impl<R: Seek> Seek for Limited<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.input.seek(position)
    }
}
