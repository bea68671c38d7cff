//! A log file: its name, its header, and the positions of its entries.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::store::engine::LogAction;
use crate::store::files;
use crate::store::record::{LogIdV1, VERSION, VoteV1, kind};

/// Size of the writes that fill a new file with zeros. After writes of 1 MiB, each append and sync takes a tenth to a
/// quarter more CPU time.
const ZERO_WRITE_BYTES: usize = 16 * 1024;

/// The state of the log at some position, without its entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct WalState {
    pub(super) vote: Option<VoteV1>,
    /// The last entry of the log.
    pub(super) last: Option<LogIdV1>,
    pub(super) committed: Option<LogIdV1>,
    pub(super) purged: Option<LogIdV1>,
}

impl WalState {
    pub(super) fn apply_action(&mut self, action: LogAction) {
        match action {
            LogAction::Append(id) => self.last = Some(id),
            LogAction::Vote(vote) => self.vote = Some(vote),
            LogAction::Commit(id) => self.committed = Some(id),
            LogAction::Truncate(_, last) => self.last = last,
            LogAction::Purge(upto) => {
                self.purged = Some(upto);
                if self.last.is_none_or(|last| last.index < upto.index) {
                    self.last = Some(upto);
                }
            }
        }
    }
}

/// The header of a log file. Frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentHeaderV1 {
    pub(super) number: u64,
    pub(super) member: u64,
    /// Size of the file in bytes.
    pub(super) bytes: u32,
    /// Number of the last frame before this file.
    pub(super) sequence: u64,
    pub(super) chain: u64,
    pub(super) vote: Option<VoteV1>,
    pub(super) last: Option<LogIdV1>,
    pub(super) committed: Option<LogIdV1>,
    pub(super) purged: Option<LogIdV1>,
}

impl SegmentHeaderV1 {
    pub(super) fn state(&self) -> WalState {
        WalState { vote: self.vote, last: self.last, committed: self.committed, purged: self.purged }
    }
}

/// A log file and the index of its entries.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) file: Arc<File>,
    /// Size of the file in bytes.
    pub(super) bytes: u32,
    /// Index of the first entry in the file that is still part of the log.
    pub(super) first: u64,
    /// Offsets of the entries from `first` on.
    pub(super) offsets: Vec<u32>,
    /// Highest index of any entry that was ever written to the file.
    pub(super) highest: Option<u64>,
    /// Bytes written so far.
    pub(super) written_bytes: u32,
}

impl Segment {
    pub(super) fn new(number: u64, file: File, bytes: u32, end: u32) -> Self {
        Self { number, file: Arc::new(file), bytes, first: 0, offsets: Vec::new(), highest: None, written_bytes: end }
    }

    /// Turns a prepared file into the next log file and syncs it; the caller must sync the directory.
    pub(super) fn create_from_spare(
        spare: &Path,
        path: &Path,
        number: u64,
        bytes: u32,
        header: &[u8],
    ) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(spare)?;
        file.write_all_at(header, 0)?;
        file.sync_data()?;
        fs::rename(spare, path)?;
        let end = u32::try_from(header.len()).map_err(io::Error::other)?;
        Ok(Self::new(number, file, bytes, end))
    }

    pub(super) fn contains(&self, index: u64) -> bool {
        index.checked_sub(self.first).is_some_and(|skip| skip < self.offsets.len() as u64)
    }

    pub(super) fn push(&mut self, index: u64, offset: u32) {
        if self.offsets.is_empty() {
            self.first = index;
        }
        self.offsets.push(offset);
        self.highest = self.highest.max(Some(index));
    }

    /// Removes the entries from `from` on.
    pub(super) fn truncate(&mut self, from: u64) {
        self.offsets.truncate(usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX));
    }

    /// Removes the entries up to and including `upto`.
    pub(super) fn purge(&mut self, upto: u64) {
        if upto >= self.first {
            let gone = usize::try_from(upto - self.first + 1).unwrap_or(usize::MAX).min(self.offsets.len());
            self.offsets.drain(..gone);
            self.offsets.shrink_to(self.offsets.len() * 2);
            self.first = upto + 1;
        }
    }
}

/// Name of the log file with this number.
pub(super) fn file_name(number: u64) -> String {
    format!("{number:016}.wal")
}

/// Parses a file name that [`file_name`] produced.
pub(super) fn parse_file_name(text: &str) -> Option<u64> {
    let number = text.strip_suffix(".wal")?.parse().ok()?;
    (file_name(number) == text).then_some(number)
}

/// Encodes the header of a log file.
pub(super) fn encode_header(
    number: u64,
    member: u64,
    bytes: u32,
    sequence: u64,
    chain: u64,
    state: WalState,
) -> Vec<u8> {
    let WalState { vote, last, committed, purged } = state;
    let header = SegmentHeaderV1 { number, member, bytes, sequence, chain, vote, last, committed, purged };
    berth_frame::encode_value(kind::SEGMENT, VERSION, &header).expect("a few numbers are always encodable")
}

/// Creates a file filled with zeros and syncs it; after an error the file does not exist.
pub(super) fn create_zeroed_file(path: &Path, bytes: u32) -> io::Result<()> {
    let fill = || {
        let file = files::create(path)?;
        let zeros = vec![0; ZERO_WRITE_BYTES.min(usize::try_from(bytes).map_err(io::Error::other)?)];
        let mut at = 0;
        while at < bytes {
            let length = zeros.len().min(usize::try_from(bytes - at).map_err(io::Error::other)?);
            file.write_all_at(&zeros[..length], u64::from(at))?;
            at += u32::try_from(length).map_err(io::Error::other)?;
        }
        file.sync_all()
    };
    fill().inspect_err(|_| {
        // A partial file is useless, and its space is needed. If this removal fails, the next opening removes the file.
        let _ = fs::remove_file(path);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_header_encoding_is_stable() {
        let id = |index| Some(LogIdV1 { term: 2, index });
        let state = WalState {
            vote: Some(VoteV1 { term: 2, member: 1, committed: true }),
            last: id(9),
            committed: id(8),
            purged: id(7),
        };
        let bytes = encode_header(4, 3, 300, 5, 6, state);
        assert_eq!(bytes[..8], *b"BRTH\x08\x01\x01\x00");
        assert_eq!(bytes[berth_frame::HEADER_BYTES..], [4, 3, 0xac, 2, 5, 6, 1, 2, 1, 1, 1, 2, 9, 1, 2, 8, 1, 2, 7]);
    }

    #[test]
    fn only_log_file_names_are_parsed() {
        assert_eq!(parse_file_name(&file_name(17)), Some(17));
        assert_eq!(parse_file_name("17.wal"), None);
        assert_eq!(parse_file_name("0000000000000017.log"), None);
    }

    #[test]
    fn entries_are_removed_at_both_ends() {
        let mut segment = Segment::new(1, tempfile::tempfile().unwrap(), 4096, 0);
        (10..20).for_each(|index| segment.push(index, u32::try_from(index).unwrap() * 100));
        segment.purge(12);
        segment.truncate(18);
        segment.purge(5);
        assert_eq!((segment.first, segment.offsets.as_slice()), (13, [1300, 1400, 1500, 1600, 1700].as_slice()));
        assert!(segment.contains(13) && segment.contains(17) && !segment.contains(12) && !segment.contains(18));
        segment.truncate(3);
        segment.push(3, 2000);
        assert!(segment.contains(3) && !segment.contains(4));
        assert_eq!(segment.highest, Some(19));
        segment.purge(30);
        segment.push(31, 2100);
        assert!(segment.contains(31));
    }
}
