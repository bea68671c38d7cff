//! Writes and reads the records of a snapshot file as a stream of the state's bytes.

use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use berth_frame::{FrameError, HEADER_BYTES, Header, Record};

use super::FileCursor;
use crate::machine::BoxError;
use crate::store::files;
use crate::store::record::{SnapshotEndV1, VERSION, decode_snapshot_header, encode_snapshot_header, kind};
use crate::types::SnapshotMeta;

/// Maximum size of the state in one record: small enough that damage is found early, large enough that the overhead is
/// negligible.
const CHUNK_BYTES: usize = 1024 * 1024;

/// Bytes between two syncs: the file is synced in portions, so that the barriers of the log never wait for a whole
/// snapshot.
pub(super) const SYNC_INTERVAL_BYTES: u64 = 8 * 1024 * 1024;

/// Why a snapshot file cannot be used.
#[derive(Debug)]
pub(crate) enum SnapshotError {
    /// The file cannot be read.
    Io(io::Error),
    /// A record is damaged.
    DamagedRecord { record: String, source: FrameError },
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => write!(formatter, "it cannot be read: {error}"),
            Self::DamagedRecord { record, source } => write!(formatter, "at {record}: {source}"),
        }
    }
}

impl From<SnapshotError> for BoxError {
    fn from(defect: SnapshotError) -> Self {
        defect.to_string().into()
    }
}

/// Writes a snapshot file; the state is written through [`LedgerWrite`].
pub(super) struct StateWriter {
    file: File,
    chunk: Vec<u8>,
    totals: SnapshotEndV1,
    unsynced: u64,
}

impl StateWriter {
    pub(super) fn create(path: &Path, meta: &SnapshotMeta) -> io::Result<Self> {
        let mut file = files::create(path)?;
        file.write_all(&encode_snapshot_header(meta).map_err(io::Error::other)?)?;
        let end = SnapshotEndV1 { chunks: 0, bytes: 0, crc32: berth_frame::crc32(&[]) };
        Ok(Self { file, chunk: Vec::with_capacity(CHUNK_BYTES), totals: end, unsynced: 0 })
    }

    /// Completes the file and syncs it.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.end_chunk()?;
        let end = berth_frame::encode_value(kind::SNAPSHOT_END, VERSION, &self.totals).map_err(io::Error::other)?;
        self.file.write_all(&end)?;
        self.file.sync_all()
    }

    fn end_chunk(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let record = berth_frame::encode(kind::SNAPSHOT_CHUNK, VERSION, &self.chunk).map_err(io::Error::other)?;
        self.file.write_all(&record)?;
        let SnapshotEndV1 { chunks, bytes, crc32 } = &mut self.totals;
        let length = u64::try_from(self.chunk.len()).map_err(io::Error::other)?;
        *chunks += 1;
        *bytes += length;
        *crc32 = berth_frame::crc32_continued(*crc32, &self.chunk);
        self.chunk.clear();
        self.unsynced += length;
        if self.unsynced >= SYNC_INTERVAL_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        Ok(())
    }
}

impl Write for StateWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.end_chunk()?;
        }
        let taken = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        // Chunks have a fixed size, so a flush writes nothing; `finish` syncs everything.
        Ok(())
    }
}

/// Reads the state from a snapshot file; each record is verified before any of its bytes are returned.
pub(super) struct StateReader {
    from: BufReader<FileCursor>,
    /// The record that is being returned.
    record: Vec<u8>,
    /// Bytes of it that were already returned.
    returned_bytes: usize,
    totals: SnapshotEndV1,
    is_at_end: bool,
}

impl StateReader {
    /// Reads the header; the reader is then positioned at the beginning of the state.
    pub(super) fn open(from: BufReader<FileCursor>) -> Result<(SnapshotMeta, Self), SnapshotError> {
        let found = SnapshotEndV1 { chunks: 0, bytes: 0, crc32: berth_frame::crc32(&[]) };
        let mut reader = Self { from, record: Vec::new(), returned_bytes: 0, totals: found, is_at_end: false };
        let at_header = |source| SnapshotError::DamagedRecord { record: "its header".to_owned(), source };
        let record = read_record(&mut reader.from, &mut reader.record, "its header")?;
        let meta = decode_snapshot_header(&record).map_err(at_header)?;
        reader.returned_bytes = reader.record.len();
        Ok((meta, reader))
    }

    /// Reads to the end of the file, so that every record is verified.
    pub(super) fn finish(&mut self) -> Result<(), SnapshotError> {
        while !self.is_at_end {
            self.next_record()?;
        }
        Ok(())
    }

    fn next_record(&mut self) -> Result<(), SnapshotError> {
        let place = format!("chunk {}", self.totals.chunks);
        let record = read_record(&mut self.from, &mut self.record, &place)?;
        let Header { kind, version, length } = record.header;
        let unexpected = |record: &str, expected_kind| {
            let source = FrameError::UnexpectedRecord { kind, version, expected_kind, expected_version: VERSION };
            SnapshotError::DamagedRecord { record: record.to_owned(), source }
        };
        if version != VERSION {
            return Err(unexpected(&place, kind));
        }
        match kind {
            kind::SNAPSHOT_CHUNK => {
                let SnapshotEndV1 { chunks, bytes, crc32 } = &mut self.totals;
                *chunks += 1;
                *bytes += u64::from(length);
                *crc32 = berth_frame::crc32_continued(*crc32, record.body);
                self.returned_bytes = HEADER_BYTES;
                Ok(())
            }
            kind::SNAPSHOT_END => {
                let at_end = |source| SnapshotError::DamagedRecord { record: "its end".to_owned(), source };
                let end: SnapshotEndV1 = berth_frame::decode_body(kind, record.body).map_err(at_end)?;
                if end != self.totals {
                    let reason = format!("it declares {end:?}, but the file contains {:?}", self.totals);
                    return Err(at_end(FrameError::InvalidBody { kind, reason }));
                }
                let extra = io::copy(&mut self.from, &mut io::sink()).map_err(SnapshotError::Io)?;
                if extra > 0 {
                    return Err(at_end(FrameError::TrailingBytes {
                        extra: usize::try_from(extra).unwrap_or(usize::MAX),
                    }));
                }
                self.returned_bytes = self.record.len();
                self.is_at_end = true;
                Ok(())
            }
            _ => Err(unexpected(&place, kind::SNAPSHOT_CHUNK)),
        }
    }
}

impl Read for StateReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.returned_bytes == self.record.len() {
            if self.is_at_end {
                return Ok(0);
            }
            self.next_record().map_err(|defect| io::Error::new(io::ErrorKind::InvalidData, defect.to_string()))?;
        }
        let taken = into.len().min(self.record.len() - self.returned_bytes);
        into[..taken].copy_from_slice(&self.record[self.returned_bytes..self.returned_bytes + taken]);
        self.returned_bytes += taken;
        Ok(taken)
    }
}

/// Reads one record into `buffer` and verifies it.
fn read_record<'a>(from: &mut impl Read, buffer: &'a mut Vec<u8>, place: &str) -> Result<Record<'a>, SnapshotError> {
    let damaged = |source| SnapshotError::DamagedRecord { record: place.to_owned(), source };
    buffer.clear();
    let mut needed = HEADER_BYTES;
    loop {
        let missing = u64::try_from(needed - buffer.len()).expect("a buffer's length fits into 64 bits");
        from.by_ref().take(missing).read_to_end(buffer).map_err(SnapshotError::Io)?;
        let available = buffer.len();
        match berth_frame::decode(buffer) {
            // The header contains the length of the body, which is then read if the file is long enough.
            Err(FrameError::Truncated { needed: more, .. }) if available == needed && more > needed => needed = more,
            Ok(_) => break,
            Err(error) => return Err(damaged(error)),
        }
    }
    berth_frame::decode(buffer).map_err(damaged)
}
