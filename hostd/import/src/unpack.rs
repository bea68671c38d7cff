//! Decompresses a source, or extracts the disk from a container layer, within limits on memory and expansion.

use std::cell::Cell;
use std::io::{self, BufReader, Read};
use std::path::{Component, Path};
use std::sync::atomic::{AtomicBool, Ordering};

use berth_diskformat::source::{SIGNATURE_BYTES, identify};
use berth_http::printable;
use liblzma::stream::{CONCATENATED, Stream};

use crate::pipeline::Content;
use crate::work_dir::{BUFFER_BYTES, SparseFile};
use crate::{ImportError, Settings};

/// A decompressor may use 256 MiB: `xz -9` needs 65 MiB, `zstd --long` 128 MiB.
const MEMORY_BITS: u32 = 28;
/// Limit of the headers of one tar entry, which the tar reader keeps in memory.
const TAR_HEADER_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compression {
    Gzip,
    Xz,
    Zstd,
}

impl Compression {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Xz => "xz",
            Self::Zstd => "zstd",
        }
    }

    fn detect(start: &[u8]) -> Option<Self> {
        match start {
            [0x1f, 0x8b, 8, ..] => Some(Self::Gzip),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            // pzstd begins with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Self::Zstd),
            _ => None,
        }
    }

    fn decoder<'a>(self, input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
        let input = BufReader::with_capacity(BUFFER_BYTES, input);
        Ok(match self {
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
            Self::Xz => {
                let stream = Stream::new_stream_decoder(1 << MEMORY_BITS, CONCATENATED)?;
                Box::new(liblzma::bufread::XzDecoder::new_stream(input, stream))
            }
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(input)?;
                decoder.window_log_max(MEMORY_BITS)?;
                Box::new(decoder)
            }
        })
    }
}

pub(crate) struct Unpacker<'a> {
    output: &'a Path,
    settings: &'a Settings,
    stop: &'a AtomicBool,
    /// Bytes of the source that were read.
    consumed: Cell<u64>,
}

impl<'a> Unpacker<'a> {
    pub(crate) fn new(output: &'a Path, settings: &'a Settings, stop: &'a AtomicBool) -> Self {
        Self { output, settings, stop, consumed: Cell::new(0) }
    }

    /// Writes the output, unless the input is an uncompressed disk or a layer without a disk.
    pub(crate) fn unpack(&self, mut input: impl Read, content: Content) -> Result<Option<Compression>, ImportError> {
        let mut magic = [0; 6];
        let magic = fill(&mut input, &mut magic)?;
        let compression = Compression::detect(magic);
        let input = Inspect(magic.chain(input), |length| {
            self.consumed.set(self.consumed.get() + length);
            Ok(())
        });
        match (content, compression) {
            (Content::Disk, None) => {}
            (Content::Disk, Some(compression)) => {
                let mut decoder = compression.decoder(input)?;
                let mut start = vec![0; SIGNATURE_BYTES];
                let start = fill(&mut decoder, &mut start)?;
                identify(start)?;
                self.store(start.chain(decoder))?;
            }
            (Content::Layer, None) => self.extract_disk(input)?,
            (Content::Layer, Some(compression)) => self.extract_disk(compression.decoder(input)?)?,
        }
        Ok(compression)
    }

    /// Returns the output's length.
    fn store(&self, mut input: impl Read) -> Result<u64, ImportError> {
        let mut output = SparseFile::open(self.output, self.settings)?;
        let mut buffer = vec![0; BUFFER_BYTES];
        while !self.stop.load(Ordering::Relaxed) {
            let piece = fill(&mut input, &mut buffer)?;
            output.append(piece)?;
            if output.written() > self.settings.expansion_limit(self.consumed.get()) {
                return Err(ImportError::expansion(self.consumed.get()));
            }
            if piece.len() < BUFFER_BYTES {
                return Ok(output.length());
            }
        }
        Err(ImportError::Cancelled)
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
fn fill<'a>(input: &mut impl Read, buffer: &'a mut [u8]) -> Result<&'a [u8], ImportError> {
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
