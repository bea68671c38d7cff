//! The `MARK` file, which records up to where the log is durable.
//!
//! It has two slots in separate pages, written in turn, so that one of them is always valid even if a write to the
//! other is torn.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use berth_frame::FrameError;
use serde::{Deserialize, Serialize};

use super::segment::WalState;
use crate::error::OpenError;
use crate::store::directory::{damaged, io_error};
use crate::store::files;
use crate::store::record::{LogIdV1, VERSION, VoteV1, kind};

/// The name of the file.
pub(super) const MARK_FILE_NAME: &str = "MARK";

/// Size of a slot in bytes: a page, so that writing one slot never affects the other.
const SLOT_BYTES: usize = 4096;

/// The position and state of the log that are known to be durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DurableMark {
    /// Number of the last durable frame.
    pub(super) sequence: u64,
    /// Chained checksum up to that frame.
    pub(super) chain: u64,
    /// State of the log after that frame.
    pub(super) state: WalState,
    /// Whether the store was closed after that frame, so that nothing may follow.
    pub(super) is_closed: bool,
}

/// The stored layout of a slot. Frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct MarkV1 {
    /// Counts the writes: the slot with the higher number is newer.
    turn: u64,
    sequence: u64,
    chain: u64,
    is_closed: bool,
    vote: Option<VoteV1>,
    last: Option<LogIdV1>,
    committed: Option<LogIdV1>,
    purged: Option<LogIdV1>,
}

#[derive(Debug)]
pub(super) struct MarkFile {
    file: File,
    write_count: u64,
    sequence: u64,
}

impl MarkFile {
    /// Creates the file with an initial mark in both slots, and syncs it.
    pub(super) fn create(directory: &Path, mark: DurableMark) -> io::Result<()> {
        let file = files::create(&directory.join(MARK_FILE_NAME))?;
        file.set_len(2 * SLOT_BYTES as u64)?;
        Self { file, write_count: 0, sequence: 0 }.write_both(mark)
    }

    /// Reads the newest intact mark.
    pub(super) fn open(directory: &Path) -> Result<(Self, DurableMark), OpenError> {
        let path = directory.join(MARK_FILE_NAME);
        let file = match File::options().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(OpenError::Incomplete { file: path, reason: "it is missing".to_owned() });
            }
            Err(error) => return Err(io_error("open", &path)(error)),
        };
        let length = file.metadata().map_err(io_error("read", &path))?.len();
        if length != 2 * SLOT_BYTES as u64 {
            let reason = format!("it has {length} bytes instead of {}", 2 * SLOT_BYTES);
            return Err(OpenError::Incomplete { file: path, reason });
        }
        let mut bytes = vec![0; 2 * SLOT_BYTES];
        file.read_exact_at(&mut bytes, 0).map_err(io_error("read", &path))?;
        let (first, second) = bytes.split_at(SLOT_BYTES);
        let newest = match (parse(first), parse(second)) {
            (Ok(first), Ok(second)) => {
                if first.turn > second.turn {
                    first
                } else {
                    second
                }
            }
            (Ok(only), Err(_)) | (Err(_), Ok(only)) => only,
            (Err(source), Err(_)) => return Err(damaged(&path, "both of its slots", source)),
        };
        let MarkV1 { turn, sequence, chain, is_closed, vote, last, committed, purged } = newest;
        let mark = DurableMark { sequence, chain, state: WalState { vote, last, committed, purged }, is_closed };
        Ok((Self { file, write_count: turn, sequence }, mark))
    }

    /// Number of the last marked frame.
    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Overwrites the older slot, without a sync.
    pub(super) fn write(&mut self, mark: DurableMark) -> io::Result<()> {
        let DurableMark { sequence, chain, state: WalState { vote, last, committed, purged }, is_closed } = mark;
        self.write_count += 1;
        let stored = MarkV1 { turn: self.write_count, sequence, chain, is_closed, vote, last, committed, purged };
        let bytes = berth_frame::encode_value(kind::MARK, VERSION, &stored).map_err(io::Error::other)?;
        let slot = if self.write_count.is_multiple_of(2) { 0 } else { SLOT_BYTES as u64 };
        self.file.write_all_at(&bytes, slot)?;
        self.sequence = sequence;
        Ok(())
    }

    /// Overwrites one slot, then the other, and syncs each.
    pub(super) fn write_both(&mut self, mark: DurableMark) -> io::Result<()> {
        self.write(mark)?;
        self.file.sync_all()?;
        self.write(mark)?;
        self.file.sync_all()
    }
}

fn parse(slot: &[u8]) -> Result<MarkV1, FrameError> {
    let record = berth_frame::decode(slot)?;
    let berth_frame::Header { kind, version, length: _ } = record.header;
    if (kind, version) == (kind::MARK, VERSION) {
        berth_frame::decode_body(kind, record.body)
    } else {
        Err(FrameError::UnexpectedRecord { kind, version, expected_kind: kind::MARK, expected_version: VERSION })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(sequence: u64, is_closed: bool) -> DurableMark {
        DurableMark { sequence, chain: sequence * 3, state: WalState::default(), is_closed }
    }

    #[test]
    fn version_1_mark_encoding_is_stable() {
        let directory = tempfile::tempdir().unwrap();
        let id = |index| Some(LogIdV1 { term: 2, index });
        let state = WalState {
            vote: Some(VoteV1 { term: 2, member: 1, committed: true }),
            last: id(9),
            committed: id(8),
            purged: id(7),
        };
        MarkFile::create(directory.path(), DurableMark { sequence: 5, chain: 300, state, is_closed: true }).unwrap();
        let bytes = std::fs::read(directory.path().join(MARK_FILE_NAME)).unwrap();
        let body = &bytes[SLOT_BYTES + berth_frame::HEADER_BYTES..][..18];
        assert_eq!(bytes[SLOT_BYTES..][..8], *b"BRTH\x09\x01\x01\x00");
        assert_eq!(body, [1, 5, 0xac, 2, 1, 1, 2, 1, 1, 1, 2, 9, 1, 2, 8, 1, 2, 7]);
    }

    #[test]
    fn newest_intact_slot_is_used() {
        let directory = tempfile::tempdir().unwrap();
        MarkFile::create(directory.path(), mark(1, false)).unwrap();
        let (mut file, found) = MarkFile::open(directory.path()).unwrap();
        assert_eq!(found, mark(1, false));
        file.write(mark(2, false)).unwrap();
        file.write(mark(3, true)).unwrap();
        assert_eq!(MarkFile::open(directory.path()).unwrap().1, mark(3, true));
        let newer = if file.write_count.is_multiple_of(2) { 0 } else { SLOT_BYTES as u64 };
        file.file.write_all_at(b"?", newer + 20).unwrap();
        assert_eq!(MarkFile::open(directory.path()).unwrap().1, mark(2, false));
        file.file.write_all_at(b"?", (SLOT_BYTES as u64 - newer) + 20).unwrap();
        let error = MarkFile::open(directory.path()).map(drop).unwrap_err();
        assert!(error.to_string().contains("MARK is damaged at both of its slots"), "{error}");
    }
}
