//! Opens a log: reads every frame, and distinguishes an end that was torn by a crash from missing data.
//!
//! Reading changes nothing, so a rejected log is left as it was. [`Wal::start_writing`] makes the repairs after the
//! whole directory was verified.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use berth_frame::FrameError;

use super::frame::{self, DecodedFrame};
use super::mark::{self, DurableMark, MarkFile};
use super::segment::{self, Segment, SegmentHeaderV1, WalState};
use super::{LogFileSizes, SPARE_FILE_NAME, Wal, WalWriter, segment_path, update_entry_positions};
use crate::error::OpenError;
use crate::store::directory::{damaged, io_error};
use crate::store::engine::{FRAME_HEADER_BYTES, LogAction};
use crate::store::files::sync_directory;
use crate::store::record::{self, LogIdV1, VERSION, kind};
use crate::store::tail::Tail;
use crate::types::LogEntry;

/// The repairs to make before the first write: the end of the last file as it was read, and files to remove.
#[derive(Debug)]
pub(super) struct Repair {
    offset: u32,
    bytes: Vec<u8>,
    files_to_remove: Vec<PathBuf>,
}

pub(crate) struct OpenedWal {
    pub(crate) wal: Wal,
    pub(crate) tail: Tail,
    /// Whether nothing was ever written to the log.
    pub(crate) is_new: bool,
}

/// Creates an empty log in an existing directory, and syncs it.
pub(crate) fn create(directory: &Path, member: u64, sizes: LogFileSizes) -> io::Result<()> {
    let spare = directory.join(SPARE_FILE_NAME);
    let bytes = sizes.file_bytes(1, 0);
    segment::create_zeroed_file(&spare, bytes)?;
    let header = segment::encode_header(1, member, bytes, 0, 0, WalState::default());
    Segment::create_from_spare(&spare, &segment_path(directory, 1), 1, bytes, &header)?;
    MarkFile::create(directory, DurableMark { sequence: 0, chain: 0, state: WalState::default(), is_closed: true })?;
    sync_directory(directory)
}

/// Opens the log in a directory without changing anything.
pub(crate) fn open(directory: &Path, member: u64, sizes: LogFileSizes) -> Result<OpenedWal, OpenError> {
    let (numbers, mut leftovers) = list_log_files(directory)?;
    let (mark_file, mark) = MarkFile::open(directory)?;
    let run = last_consecutive_numbers(&numbers);
    leftovers.extend(numbers[..numbers.len() - run.len()].iter().map(|&number| segment_path(directory, number)));
    let mut replay: Option<Replay> = None;
    let mut end = None;
    for (place, &number) in run.iter().enumerate() {
        let path = segment_path(directory, number);
        let (file, bytes) = read_file(&path)?;
        let (header, header_bytes) = parse_header(&path, number, member, &bytes)?;
        let replay = match &mut replay {
            Some(replay) => replay,
            None => replay.insert(Replay::new(&header, mark)),
        };
        replay.check_header(&path, &header)?;
        let position = u32::try_from(header_bytes).map_err(|error| io_error("read", &path)(io::Error::other(error)))?;
        replay.segments.push_back(Segment::new(number, file, header.bytes, position));
        let stop = replay.read_frames(&path, &bytes, header_bytes)?;
        if place + 1 == run.len() {
            replay.check_end(&path, &bytes, &stop)?;
            end = Some((path, header.bytes, bytes, stop));
        } else if let Some(problem) = stop.problem {
            return Err(damaged(&path, &format!("frame {}", replay.sequence + 1), problem));
        }
    }
    let (Some(replay), Some((path, file_bytes, bytes, stop))) = (replay, end) else {
        return Err(OpenError::Incomplete { file: directory.to_owned(), reason: "it contains no log file".to_owned() });
    };
    replay.check_complete(&path)?;
    let unmarked = replay.first_unmarked_offset.unwrap_or(stop.position);
    let used = stop.position + used_length(&bytes[stop.position..]);
    let mut rewritten = bytes[unmarked..used].to_vec();
    rewritten[stop.position - unmarked..].fill(0);
    let offset = |position: usize| u32::try_from(position).expect("offsets in a log file fit into 32 bits");
    let repair = Repair { offset: offset(unmarked), bytes: rewritten, files_to_remove: leftovers };
    let Replay { segments, tail, state, sequence, chain, .. } = replay;
    let last = segments.back().expect("at least one file was read");
    let writer = WalWriter {
        file: Arc::clone(&last.file),
        file_number: last.number,
        file_bytes,
        position: offset(stop.position),
        sequence,
        chain,
        last_durable_frame: mark.sequence.min(sequence),
        state,
        mark: mark_file,
        is_closed: mark.is_closed,
        repair: Some(repair),
        spare_thread: None,
        has_failed: false,
    };
    let wal = Wal {
        directory: directory.to_owned(),
        member,
        sizes,
        segments: Mutex::new(segments),
        writer: Mutex::new(writer),
    };
    Ok(OpenedWal { wal, tail, is_new: sequence == 0 })
}

impl Wal {
    /// Repairs what a crash left, and removes the closed mark: from now on, a crash may tear the end of the log.
    ///
    /// Writes the part after the mark again. Its barrier may have failed; then the page cache contains bytes that were
    /// never written to the disk.
    pub(super) fn start_writing(&self) -> io::Result<()> {
        self.with_writer(|writer| {
            let Some(Repair { offset: at, bytes, files_to_remove: leftovers }) = writer.repair.take() else {
                return Ok(());
            };
            for path in leftovers {
                fs::remove_file(path)?;
            }
            writer.file.write_all_at(&bytes, u64::from(at))?;
            writer.file.sync_data()?;
            writer.last_durable_frame = writer.sequence;
            writer.is_closed = false;
            let mark =
                DurableMark { sequence: writer.sequence, chain: writer.chain, state: writer.state, is_closed: false };
            writer.mark.write_both(mark)?;
            self.delete_purged(writer.state.purged)
        })
    }
}

/// Returns the sorted numbers of the log files, and the files that are no longer needed.
fn list_log_files(directory: &Path) -> Result<(Vec<u64>, Vec<PathBuf>), OpenError> {
    let reading = io_error("list the directory", directory);
    let mut numbers = Vec::new();
    let mut leftovers = Vec::new();
    for item in fs::read_dir(directory).map_err(&reading)? {
        let path = item.map_err(&reading)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Some(number) = segment::parse_file_name(&name) {
            numbers.push(number);
        } else if name == SPARE_FILE_NAME {
            leftovers.push(path);
        } else if name != mark::MARK_FILE_NAME {
            return Err(OpenError::ForeignFiles {
                path: directory.to_owned(),
                reason: format!("it contains {name:?}"),
            });
        }
    }
    numbers.sort_unstable();
    Ok((numbers, leftovers))
}

/// The consecutive numbers up to the last one. Files before a gap were about to be deleted. If the gap is caused by a
/// missing file instead, the missing entries are detected later.
fn last_consecutive_numbers(numbers: &[u64]) -> &[u64] {
    let start = numbers.windows(2).rposition(|pair| pair[0] + 1 != pair[1]).map_or(0, |gap| gap + 1);
    &numbers[start..]
}

fn read_file(path: &Path) -> Result<(File, Vec<u8>), OpenError> {
    let read = || {
        let file = File::options().read(true).write(true).open(path)?;
        let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        let mut bytes = vec![0; length.min(MAX_FILE_BYTES)];
        file.read_exact_at(&mut bytes, 0)?;
        Ok((file, bytes))
    };
    read().map_err(io_error("read", path))
}

/// Maximum number of bytes that are read from a file; log files are never this long.
const MAX_FILE_BYTES: usize = 128 * 1024 * 1024;

/// Reads the header of a file; also returns its length.
fn parse_header(path: &Path, number: u64, member: u64, bytes: &[u8]) -> Result<(SegmentHeaderV1, usize), OpenError> {
    let broken = |source| damaged(path, "its header", source);
    let record = berth_frame::decode(bytes).map_err(broken)?;
    let berth_frame::Header { kind, version, length: _ } = record.header;
    if (kind, version) != (kind::SEGMENT, VERSION) {
        let unknown =
            FrameError::UnexpectedRecord { kind, version, expected_kind: kind::SEGMENT, expected_version: VERSION };
        return Err(broken(unknown));
    }
    let header: SegmentHeaderV1 = berth_frame::decode_body(kind, record.body).map_err(broken)?;
    let incomplete = |reason| Err(OpenError::Incomplete { file: path.to_owned(), reason });
    if header.member != member {
        return Err(OpenError::OtherMember { file: path.to_owned(), found: header.member, expected: member });
    }
    if header.number != number {
        return incomplete(format!("it was written as log file {}", header.number));
    }
    if bytes.len() as u64 != u64::from(header.bytes) {
        return incomplete(format!("it has {} bytes instead of {}", bytes.len(), header.bytes));
    }
    Ok((header, berth_frame::HEADER_BYTES + record.body.len()))
}

/// The end of the frames in a file, and the reason unless only zeros follow.
struct FramesEnd {
    position: usize,
    problem: Option<FrameError>,
}

/// The state of the log as far as it was read.
struct Replay {
    segments: VecDeque<Segment>,
    tail: Tail,
    state: WalState,
    /// The end of the log before the first file.
    last_before_first_file: Option<LogIdV1>,
    sequence: u64,
    chain: u64,
    mark: DurableMark,
    /// Chained checksum at the mark, after the mark was reached.
    marked_chain: Option<u64>,
    /// Offset of the first frame after the mark, in the last file that was read.
    first_unmarked_offset: Option<usize>,
}

impl Replay {
    fn new(header: &SegmentHeaderV1, mark: DurableMark) -> Self {
        let state = header.state();
        let mut tail =
            Tail::new(state.purged.map(Into::into), state.committed.map(Into::into), state.vote.map(Into::into));
        tail.last = state.last.map(Into::into);
        Self {
            segments: VecDeque::new(),
            tail,
            state,
            last_before_first_file: state.last,
            sequence: header.sequence,
            chain: header.chain,
            mark,
            // A mark before the first file cannot be checked any more. Files are deleted only after the mark has passed
            // them, but a power failure may restore an older mark.
            marked_chain: (mark.sequence < header.sequence).then_some(mark.chain),
            first_unmarked_offset: None,
        }
    }

    /// Verifies that a file continues where the previous one ended.
    fn check_header(&mut self, path: &Path, header: &SegmentHeaderV1) -> Result<(), OpenError> {
        if (header.sequence, header.chain, header.state()) != (self.sequence, self.chain, self.state) {
            let (after, end) = (header.sequence, self.sequence);
            let reason = if after == end {
                format!("its header does not match the content of the file before it, which ends with frame {end}")
            } else {
                format!("it continues after frame {after}, but the file before it ends with frame {end}")
            };
            return Err(OpenError::Incomplete { file: path.to_owned(), reason });
        }
        self.record_chain_at_mark();
        self.first_unmarked_offset = None;
        Ok(())
    }

    fn record_chain_at_mark(&mut self) {
        if self.sequence == self.mark.sequence {
            self.marked_chain = Some(self.chain);
        }
    }

    /// Reads the frames of a file as long as they continue the log.
    fn read_frames(&mut self, path: &Path, bytes: &[u8], mut position: usize) -> Result<FramesEnd, OpenError> {
        loop {
            let rest = &bytes[position..];
            let problem = match frame::decode(rest) {
                Ok(found)
                    if found.header.sequence == self.sequence + 1 && found.header.previous_chain == self.chain =>
                {
                    if self.first_unmarked_offset.is_none() && found.header.sequence > self.mark.sequence {
                        self.first_unmarked_offset = Some(position);
                    }
                    self.apply_frame(path, position, &found)?;
                    position += found.length;
                    if let Some(segment) = self.segments.back_mut() {
                        segment.written_bytes = u32::try_from(position).unwrap_or(u32::MAX);
                    }
                    continue;
                }
                Ok(found) => Some(FrameError::InvalidBody {
                    kind: kind::BATCH,
                    reason: format!("frame {} is in the place of frame {}", found.header.sequence, self.sequence + 1),
                }),
                Err(_) if used_length(rest) == 0 => None,
                Err(error) => Some(error),
            };
            return Ok(FramesEnd { position, problem });
        }
    }

    /// Applies the records of a frame.
    fn apply_frame(&mut self, path: &Path, position: usize, found: &DecodedFrame<'_>) -> Result<(), OpenError> {
        let broken = |source| damaged(path, &format!("frame {}", found.header.sequence), source);
        let mut rest = found.records;
        while !rest.is_empty() {
            let offset = position + FRAME_HEADER_BYTES + (found.records.len() - rest.len());
            let record = berth_frame::decode(rest).map_err(broken)?;
            let bytes = &rest[..rest.len() - record.rest.len()];
            rest = record.rest;
            let (action, entry) = parse(record.header.kind, bytes).map_err(broken)?;
            if let Some(entry) = entry {
                self.append(path, entry)?;
            }
            match action {
                LogAction::Append(_) => {}
                LogAction::Vote(vote) => self.tail.vote = Some(vote.into()),
                LogAction::Commit(id) => self.tail.committed = Some(id.into()),
                LogAction::Truncate(from, last) => {
                    self.tail.truncate_after(last.map(Into::into));
                    self.tail.mark_truncated(from);
                }
                LogAction::Purge(upto) => self.tail.purge(upto.into()),
            }
            self.state.apply_action(action);
            update_entry_positions(&mut self.segments, u32::try_from(offset).unwrap_or(u32::MAX), action);
        }
        self.sequence = found.header.sequence;
        self.chain = found.chain;
        self.record_chain_at_mark();
        Ok(())
    }

    /// Appends an entry, if it continues the log.
    fn append(&mut self, path: &Path, entry: LogEntry) -> Result<(), OpenError> {
        let id = entry.log_id;
        let incomplete = |reason| Err(OpenError::Incomplete { file: path.to_owned(), reason });
        let expected = self.tail.last.map_or(0, |last| last.index + 1);
        if id.index != expected {
            return incomplete(format!("log entry {expected} is missing before entry {}", id.index));
        }
        if self.tail.last.is_some_and(|last| last.leader_id > id.leader_id) {
            return incomplete(format!("log entry {expected} has an older term than the entry before it"));
        }
        self.tail.append(&[entry]);
        self.tail.mark_written(id.index);
        Ok(())
    }

    /// Verifies that the log extends at least to the mark, and that anything invalid after its end can be explained by
    /// a crash.
    fn check_end(&self, path: &Path, bytes: &[u8], stop: &FramesEnd) -> Result<(), OpenError> {
        let DurableMark { sequence: marked, chain: _, state: _, is_closed } = self.mark;
        let next = self.sequence + 1;
        if let Some(problem) = &stop.problem {
            let is_lost = next <= marked;
            let rest = &bytes[stop.position..];
            let was_durable = || is_proven_durable(&rest[..used_length(rest)], next);
            if is_lost || is_closed || was_durable() {
                return Err(damaged(path, &format!("frame {next}"), problem.clone()));
            }
        }
        let incomplete = |reason| Err(OpenError::Incomplete { file: path.to_owned(), reason });
        if self.sequence < marked {
            return incomplete(format!("it ends with frame {}, although frame {marked} was written", self.sequence));
        }
        if is_closed && self.sequence > marked {
            return incomplete(format!("it was closed after frame {marked}, but continues to frame {}", self.sequence));
        }
        if self.marked_chain != Some(self.mark.chain) {
            return incomplete(format!("its content up to frame {marked} is not what was written"));
        }
        if self.sequence == marked && self.state != self.mark.state {
            return incomplete(format!("its state at frame {marked} differs from the state that was recorded"));
        }
        Ok(())
    }

    /// Verifies that no file is missing at the beginning, and that the vote matches the log.
    fn check_complete(&self, path: &Path) -> Result<(), OpenError> {
        let incomplete = |reason| Err(OpenError::Incomplete { file: path.to_owned(), reason });
        if self.last_before_first_file.map(|before| before.index) > self.state.purged.map(|purged| purged.index) {
            let purged = self.state.purged.map_or(0, |purged| purged.index + 1);
            return incomplete(format!(
                "the files before it are missing, and with them the log entries from {purged} on"
            ));
        }
        let term = self.tail.vote.map_or(0, |vote| vote.leader_id().term);
        if self.tail.last.is_some_and(|last| last.leader_id.term > term) {
            return incomplete("the vote is missing, or older than the log".to_owned());
        }
        Ok(())
    }
}

/// Decodes a record: its effect, and the entry if it is one.
fn parse(kind: u16, bytes: &[u8]) -> Result<(LogAction, Option<LogEntry>), FrameError> {
    let value = match kind {
        kind::ENTRY => {
            let entry = record::decode_entry(bytes)?;
            return Ok((LogAction::Append(entry.log_id.into()), Some(entry)));
        }
        kind::VOTE => LogAction::Vote(berth_frame::decode_value(kind, VERSION, bytes)?),
        kind::COMMITTED => LogAction::Commit(berth_frame::decode_value(kind, VERSION, bytes)?),
        kind::PURGED => LogAction::Purge(berth_frame::decode_value(kind, VERSION, bytes)?),
        kind::TRUNCATED => {
            let last: Option<LogIdV1> = berth_frame::decode_value(kind, VERSION, bytes)?;
            LogAction::Truncate(last.map_or(0, |last| last.index.saturating_add(1)), last)
        }
        _ => {
            return Err(FrameError::UnexpectedRecord {
                kind,
                version: VERSION,
                expected_kind: kind::ENTRY,
                expected_version: VERSION,
            });
        }
    };
    Ok((value, None))
}

/// Length without trailing zeros, rounded up to a block.
fn used_length(bytes: &[u8]) -> usize {
    const ZEROS: [u8; 4096] = [0; 4096];
    let blocks = bytes.chunks(ZEROS.len());
    let last = blocks.clone().rposition(|block| *block != ZEROS[..block.len()]);
    last.map_or(0, |last| ((last + 1) * ZEROS.len()).min(bytes.len()))
}

/// Whether an intact frame after a damaged one proves that frame `number` was durable.
fn is_proven_durable(bytes: &[u8], number: u64) -> bool {
    let magic = &berth_frame::MAGIC;
    let mut at = 1;
    while let Some(found) =
        bytes.get(at..).and_then(|rest| rest.windows(magic.len()).position(|window| window == magic))
    {
        at += found;
        let is_proof =
            |found: DecodedFrame<'_>| found.header.sequence > number && found.header.last_durable_frame >= number;
        if frame::decode(&bytes[at..]).is_ok_and(is_proof) {
            return true;
        }
        at += 1;
    }
    false
}
