//! Decompresses a source, or extracts the disk from a container layer, within limits on memory and expansion.

use std::cell::Cell;
use std::io::{self, Read};
use std::path::{Component, Path};
use std::sync::atomic::{AtomicBool, Ordering};

use berth_diskformat::source::{SIGNATURE_BYTES, identify};
use berth_http::printable;

use crate::compression::MEMORY_BITS;
use crate::pipeline::Content;
use crate::work_dir::{BUFFER_BYTES, SparseFile};
use crate::{ArchiveKind, Compression, ImportError, Settings, archive};

/// Limit of the headers of one tar entry, which the tar reader keeps in memory.
const TAR_HEADER_BYTES: u64 = 1 << 20;

/// What was around a disk image.
#[derive(Clone, Copy, Default)]
pub(crate) struct Packing {
    pub(crate) compression: Option<Compression>,
    pub(crate) archive: Option<ArchiveKind>,
}

impl Packing {
    pub(crate) const fn is_plain(self) -> bool {
        self.compression.is_none() && self.archive.is_none()
    }
}

pub(crate) struct Unpacker<'a> {
    /// The file in which the input is stored while it is read.
    pub(crate) source: &'a Path,
    pub(crate) output: &'a Path,
    pub(crate) settings: &'a Settings,
    stop: &'a AtomicBool,
    /// Bytes of the source that were read.
    consumed: Cell<u64>,
}

impl<'a> Unpacker<'a> {
    pub(crate) fn new(source: &'a Path, output: &'a Path, settings: &'a Settings, stop: &'a AtomicBool) -> Self {
        Self { source, output, settings, stop, consumed: Cell::new(0) }
    }

    /// Writes the output, unless the input is an uncompressed disk or a layer without a disk. An archive leaves the
    /// calling thread in a sandbox.
    pub(crate) fn unpack(&self, mut input: impl Read, content: Content) -> Result<Packing, ImportError> {
        let mut magic = [0; 6];
        let magic = fill(&mut input, &mut magic)?;
        let compression = Compression::detect(magic);
        let mut input = Inspect(magic.chain(input), |length| {
            self.consumed.set(self.consumed.get() + length);
            Ok(())
        });
        let mut input: Box<dyn Read> = match compression {
            Some(compression) => compression.decoder(&mut input)?,
            None => Box::new(&mut input),
        };
        if content == Content::Layer {
            self.extract_disk(input)?;
            return Ok(Packing { compression, archive: None });
        }
        let mut start = vec![0; SIGNATURE_BYTES];
        let start = fill(&mut input, &mut start)?;
        let archive = ArchiveKind::detect(start);
        match (archive, compression) {
            (None, None) => {}
            (Some(kind @ ArchiveKind::Tar), _) | (Some(kind @ ArchiveKind::Zip), None) => {
                archive::extract_disk(self, kind, &mut start.chain(input))?;
            }
            (None | Some(ArchiveKind::Zip), Some(_)) => {
                identify(start)?;
                self.store(start.chain(input))?;
            }
        }
        Ok(Packing { compression, archive })
    }

    /// Returns the output's length.
    fn store(&self, mut input: impl Read) -> Result<u64, ImportError> {
        self.append(&mut SparseFile::open(self.output, self.settings)?, &mut input)
    }

    /// Returns the new length of the file.
    pub(crate) fn append(&self, output: &mut SparseFile<'_>, input: &mut dyn Read) -> Result<u64, ImportError> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            self.check_stop()?;
            let piece = fill(input, &mut buffer)?;
            output.append(piece)?;
            if output.written() > self.settings.expansion_limit(self.consumed.get()) {
                return Err(ImportError::expansion(self.consumed.get()));
            }
            if piece.len() < BUFFER_BYTES {
                return Ok(output.length());
            }
        }
    }

    pub(crate) fn check_stop(&self) -> Result<(), ImportError> {
        if self.stop.load(Ordering::Relaxed) { Err(ImportError::Cancelled) } else { Ok(()) }
    }

    /// The names in the archive only select the entry; they never become paths on the host.
    fn extract_disk(&self, input: impl Read) -> Result<(), ImportError> {
        let budget = Cell::new(TAR_HEADER_BYTES);
        let mut archive = tar::Archive::new(Inspect(input, |length| {
            budget.set(budget.get().checked_sub(length).ok_or_else(|| io::Error::other("a header is too long"))?);
            if self.stop.load(Ordering::Relaxed) { Err(io::Error::other("cancelled")) } else { Ok(()) }
        }));
        let mut has_disk = false;
        for entry in archive.entries().map_err(|error| unreadable(&error))? {
            let mut entry = entry.map_err(|error| unreadable(&error))?;
            let (kind, size) = (entry.header().entry_type(), entry.size());
            self.settings.check_size(entry.raw_file_position().saturating_add(size))?;
            budget.set(size.saturating_add(TAR_HEADER_BYTES));
            if (kind.is_file() || kind.is_gnu_sparse()) && entry.path().is_ok_and(|path| is_disk(&path)) {
                if std::mem::replace(&mut has_disk, true) {
                    return Err(ImportError::Refused("it has several files in /disk; build it with one".to_owned()));
                }
                if self.store(&mut entry)? != size {
                    return Err(unreadable(&io::ErrorKind::UnexpectedEof.into()));
                }
            } else if kind.is_gnu_sparse() {
                // Reading it would produce its holes too; the archive skips only what is stored.
                budget.set(entry.header().entry_size().unwrap_or(0).min(1 << MEMORY_BITS) + TAR_HEADER_BYTES);
                continue;
            } else {
                io::copy(&mut entry, &mut io::sink()).map_err(|error| unreadable(&error))?;
            }
            budget.set(TAR_HEADER_BYTES);
        }
        Ok(())
    }
}

/// Whether the path is directly in `/disk`. Hidden files include the whiteouts of replaced disks.
fn is_disk(path: &Path) -> bool {
    let parts: Vec<_> =
        path.components().filter(|part| !matches!(part, Component::RootDir | Component::CurDir)).collect();
    matches!(parts[..], [Component::Normal(dir), Component::Normal(name)]
        if dir == "disk" && !name.as_encoded_bytes().starts_with(b"."))
}

/// Reads until the buffer is full or the input ends.
pub(crate) fn fill<'a>(input: &mut dyn Read, buffer: &'a mut [u8]) -> Result<&'a [u8], ImportError> {
    let mut length = 0;
    while length < buffer.len() {
        match input.read(&mut buffer[length..]).map_err(|error| unreadable(&error))? {
            0 => break,
            read => length += read,
        }
    }
    Ok(&buffer[..length])
}

fn unreadable(error: &io::Error) -> ImportError {
    let reason = printable(&error.to_string());
    ImportError::Refused(if reason.contains("memory") {
        "its decompression needs more than 256 MiB of memory; compress it with a smaller window".to_owned()
    } else {
        format!("it is truncated or damaged and cannot be unpacked ({reason}); get a complete copy")
    })
}

/// Passes the length of each read to a function that can fail it.
struct Inspect<R, F: Fn(u64) -> io::Result<()>>(R, F);

impl<R: Read, F: Fn(u64) -> io::Result<()>> Read for Inspect<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        (self.1)(length as u64).map(|()| length)
    }
}
