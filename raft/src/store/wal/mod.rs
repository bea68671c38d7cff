//! The write-ahead log: a sequence of frames in files of increasing size.
//!
//! ```text
//! gen-1/MARK                    up to where the log is durable, in two slots written in turn
//! gen-1/0000000000000007.wal    header, frame, frame, … zeros
//! gen-1/spare.new               the next file, being filled with zeros
//!
//! frame   number, chained checksum before it, last durable frame when it was written; then records
//! header  number of the file, member ID; last frame, chained checksum, vote and indexes at its beginning
//! ```
//!
//! Everything is appended: entries, votes, truncations, purges. Files are filled with zeros before they are used. So a
//! barrier is a single `fdatasync` that does not change the file size, and a full disk is detected when a file is
//! prepared, not in the middle of a write. The header of each file repeats all state except the entries, so a file can
//! be deleted once its entries are purged.
//!
//! Missing data is detected. Each frame has a number and the chained checksum of all frames before it, and the mark
//! says up to which frame the log must exist. The mark is written after each barrier, before the write is acknowledged.
//! This write is not synced: it survives if only the process is killed, and after a power failure an older mark is
//! still correct. When the store is closed, the mark is synced and says that nothing may follow. Only frames after the
//! mark that no barrier followed may be torn.

mod frame;
mod mark;
mod recovery;
mod segment;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use super::engine::{Batch, Engine, Frame, FrameRecord, LogAction, RecordVisitor};
use super::files::sync_directory;
use super::record::LogIdV1;
use super::removal::close_in_turn;
use frame::FrameHeader;
use mark::{DurableMark, MarkFile};
use recovery::Repair;
pub(super) use recovery::{OpenedWal, create, open};
use segment::{Segment, WalState};

/// Sizes of the log files in bytes. Each file is twice as large as the one before it, up to the limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogFileSizes {
    pub(crate) first: u32,
    pub(crate) max: u32,
}

impl LogFileSizes {
    /// Small clusters use little space. A busy one fills a file within one or two seconds, so that purged entries free
    /// their space soon.
    pub(crate) const DEFAULT: Self = Self { first: 1024 * 1024, max: 16 * 1024 * 1024 };

    /// Size of the file with this number, which must hold `needed` bytes besides its header.
    fn file_bytes(self, number: u64, needed: u32) -> u32 {
        let doublings = number.saturating_sub(1).min(16);
        let regular = (u64::from(self.first) << doublings).min(u64::from(self.max));
        let regular = u32::try_from(regular).expect("it is at most the limit, which fits");
        regular.max(needed.saturating_add(RESERVED_HEADER_BYTES).checked_next_power_of_two().unwrap_or(u32::MAX))
    }
}

/// Space reserved for a header in bytes; more than it needs.
const RESERVED_HEADER_BYTES: u32 = 512;

/// Read buffer size for entries.
const READ_BYTES: usize = 256 * 1024;

/// Name of the next file while it is prepared.
const SPARE_FILE_NAME: &str = "spare.new";

/// A write-ahead log in one directory.
#[derive(Debug)]
pub(crate) struct Wal {
    directory: PathBuf,
    member: u64,
    sizes: LogFileSizes,
    segments: Mutex<VecDeque<Segment>>,
    writer: Mutex<WalWriter>,
}

/// The end of the log, and its state there.
#[derive(Debug)]
struct WalWriter {
    /// The last file, which is written to.
    file: Arc<File>,
    file_number: u64,
    /// Size of that file.
    file_bytes: u32,
    /// Offset of the next frame in that file.
    position: u32,
    /// Number of the last frame.
    sequence: u64,
    chain: u64,
    /// Number of the last frame that is known to be durable.
    last_durable_frame: u64,
    state: WalState,
    mark: MarkFile,
    /// Whether the log is marked as closed.
    is_closed: bool,
    /// Repairs that must be made before the first write.
    repair: Option<Repair>,
    spare_thread: Option<JoinHandle<io::Result<u32>>>,
    /// Whether a write failed. The end of the file is then unknown, so nothing more is written.
    has_failed: bool,
}

impl Wal {
    fn segments(&self) -> MutexGuard<'_, VecDeque<Segment>> {
        self.segments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn writer(&self) -> MutexGuard<'_, WalWriter> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a write operation. After an error no more writes are possible until the log is reopened, because its end is
    /// unknown.
    fn with_writer<T>(&self, work: impl FnOnce(&mut WalWriter) -> io::Result<T>) -> io::Result<T> {
        let mut writer = self.writer();
        if writer.has_failed {
            return Err(io::Error::other("an earlier write failed; the log must be reopened"));
        }
        let result = work(&mut writer);
        writer.has_failed = result.is_err();
        result
    }

    fn write_frame(&self, writer: &mut WalWriter, mut frame: Frame) -> io::Result<()> {
        if writer.is_closed || writer.repair.is_some() {
            return Err(io::Error::other("the log was not opened for writing"));
        }
        let length = u32::try_from(frame.bytes.len()).map_err(io::Error::other)?;
        let head = FrameHeader {
            sequence: writer.sequence + 1,
            previous_chain: writer.chain,
            last_durable_frame: writer.last_durable_frame,
        };
        if writer.position.checked_add(length).is_none_or(|end| end > writer.file_bytes) {
            self.rotate(writer, length)?;
        }
        // A rotation may have made more frames durable than the header says; a lower number is allowed.
        let chain = head.encode_into(&mut frame.bytes).map_err(io::Error::other)?;
        writer.file.write_all_at(&frame.bytes, u64::from(writer.position))?;
        writer.sequence = head.sequence;
        writer.chain = chain;
        let mut segments = self.segments();
        for FrameRecord { offset, action } in frame.records {
            writer.state.apply_action(action);
            let offset = u32::try_from(offset).map_err(io::Error::other)?;
            update_entry_positions(&mut segments, writer.position + offset, action);
        }
        writer.position += length;
        if let Some(segment) = segments.back_mut() {
            segment.written_bytes = writer.position;
        }
        drop(segments);
        if writer.spare_thread.is_none() && writer.position > writer.file_bytes / 2 {
            self.prepare_spare_file(writer);
        }
        Ok(())
    }

    /// Syncs the last file and starts the next one, which must have space for a frame of `needed` bytes.
    fn rotate(&self, writer: &mut WalWriter, needed: u32) -> io::Result<()> {
        writer.file.sync_data()?;
        writer.last_durable_frame = writer.sequence;
        let number = writer.file_number + 1;
        let bytes = self.sizes.file_bytes(number, needed);
        let spare = self.directory.join(SPARE_FILE_NAME);
        let prepared = match writer.spare_thread.take() {
            Some(thread) => thread.join().unwrap_or_else(|_| Err(io::Error::other("preparing a file panicked"))),
            None => Ok(0),
        };
        if prepared.ok() != Some(bytes) {
            // Try again: there may be free space by now. If not, this is the error to report.
            segment::create_zeroed_file(&spare, bytes)?;
        }
        let path = segment_path(&self.directory, number);
        let header = segment::encode_header(number, self.member, bytes, writer.sequence, writer.chain, writer.state);
        let segment = Segment::create_from_spare(&spare, &path, number, bytes, &header)?;
        sync_directory(&self.directory)?;
        writer.file_number = number;
        writer.file_bytes = bytes;
        writer.file = Arc::clone(&segment.file);
        writer.position = segment.written_bytes;
        self.segments().push_back(segment);
        Ok(())
    }

    /// Prepares the next file in the background, so that no write has to wait for it.
    fn prepare_spare_file(&self, writer: &mut WalWriter) {
        let spare = self.directory.join(SPARE_FILE_NAME);
        let bytes = self.sizes.file_bytes(writer.file_number + 1, 0);
        // If the thread cannot be started, the file is prepared when it is needed.
        writer.spare_thread = std::thread::Builder::new()
            .name("raft-spare".to_owned())
            .spawn(move || segment::create_zeroed_file(&spare, bytes).map(|()| bytes))
            .ok();
    }

    /// Deletes files whose entries are all purged, oldest first.
    fn delete_purged(&self, purged: Option<LogIdV1>) -> io::Result<()> {
        let Some(purged) = purged else { return Ok(()) };
        let mut removed = Vec::new();
        loop {
            let mut segments = self.segments();
            let may_go = segments.len() > 1
                && segments
                    .front()
                    .is_some_and(|segment| segment.highest.is_none_or(|highest| highest <= purged.index));
            let Some(segment) = may_go.then(|| segments.pop_front()).flatten() else { break };
            drop(segments);
            fs::remove_file(self.directory.join(segment::file_name(segment.number)))?;
            removed.push(segment.file);
        }
        close_in_turn(removed);
        Ok(())
    }

    /// Locates up to `limit` consecutive entries from `index` on, within one file.
    fn locate_entries(&self, index: u64, limit: usize) -> Option<(Arc<File>, Vec<u32>, u32)> {
        let segments = self.segments();
        let segment = segments.iter().find(|segment| segment.contains(index))?;
        let skip = usize::try_from(index - segment.first).ok()?;
        let offsets = segment.offsets.iter().skip(skip).take(limit).copied().collect();
        Some((Arc::clone(&segment.file), offsets, segment.written_bytes))
    }
}

/// Updates the index of entry positions.
fn update_entry_positions(segments: &mut VecDeque<Segment>, position: u32, action: LogAction) {
    match action {
        LogAction::Append(id) => {
            if let Some(segment) = segments.back_mut() {
                segment.push(id.index, position);
            }
        }
        LogAction::Truncate(from, _) => segments.iter_mut().for_each(|segment| segment.truncate(from)),
        LogAction::Purge(upto) => segments.iter_mut().for_each(|segment| segment.purge(upto.index)),
        LogAction::Vote(_) | LogAction::Commit(_) => {}
    }
}

impl Engine for Wal {
    fn repair(&self) -> io::Result<()> {
        self.start_writing()
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.with_writer(|writer| batch.frames.into_iter().try_for_each(|frame| self.write_frame(writer, frame)))
    }

    fn barrier(&self) -> io::Result<()> {
        self.with_writer(|writer| {
            if writer.last_durable_frame < writer.sequence || writer.mark.sequence() < writer.sequence {
                writer.file.sync_data()?;
                writer.last_durable_frame = writer.sequence;
                let mark = DurableMark {
                    sequence: writer.sequence,
                    chain: writer.chain,
                    state: writer.state,
                    is_closed: false,
                };
                writer.mark.write(mark)?;
                self.delete_purged(writer.state.purged)?;
            }
            Ok(())
        })
    }

    fn read(&self, start: u64, end: u64, visit: &mut RecordVisitor<'_>) -> io::Result<()> {
        let mut next = start;
        while next < end {
            let limit = usize::try_from(end - next).unwrap_or(usize::MAX).min(4096);
            let Some((file, offsets, stop)) = self.locate_entries(next, limit) else { return Ok(()) };
            let mut window: Vec<u8> = Vec::new();
            let mut window_at = 0;
            for offset in offsets {
                let mut skip = usize::try_from(offset - window_at).map_err(io::Error::other)?;
                if incomplete_record_bytes(window.get(skip..).unwrap_or_default()) > window.len().saturating_sub(skip) {
                    window_at = offset;
                    skip = 0;
                    read_window(&file, offset, stop, READ_BYTES, &mut window)?;
                    let whole = incomplete_record_bytes(&window);
                    if whole > window.len() {
                        read_window(&file, offset, stop, whole, &mut window)?;
                    }
                }
                if !visit(next, &window[skip..]) {
                    return Ok(());
                }
                next += 1;
            }
        }
        Ok(())
    }

    fn size(&self) -> u64 {
        let used: u64 = self.segments().iter().map(|segment| u64::from(segment.bytes)).sum();
        let writer = self.writer();
        let spare = writer.spare_thread.as_ref().map_or(0, |_| self.sizes.file_bytes(writer.file_number + 1, 0));
        used + u64::from(spare)
    }

    fn mark_closed(&self) -> io::Result<()> {
        self.start_writing()?;
        self.with_writer(|writer| {
            writer.file.sync_data()?;
            writer.last_durable_frame = writer.sequence;
            let mark =
                DurableMark { sequence: writer.sequence, chain: writer.chain, state: writer.state, is_closed: true };
            writer.mark.write_both(mark)?;
            writer.is_closed = true;
            Ok(())
        })
    }
}

impl Drop for WalWriter {
    fn drop(&mut self) {
        if let Some(thread) = self.spare_thread.take() {
            // The result does not matter, but the thread must not write to a directory that may be opened again.
            let _ = thread.join();
        }
    }
}

/// Total size of the record at the beginning of `bytes`, as far as it is known; 0 if the record is complete.
fn incomplete_record_bytes(bytes: &[u8]) -> usize {
    match berth_frame::decode(bytes) {
        Err(berth_frame::FrameError::Truncated { needed, .. }) => needed,
        Ok(_) | Err(_) => 0,
    }
}

/// Reads up to `length` bytes at `offset`, but not beyond `stop`.
fn read_window(file: &File, offset: u32, stop: u32, length: usize, window: &mut Vec<u8>) -> io::Result<()> {
    let rest = usize::try_from(stop.saturating_sub(offset)).map_err(io::Error::other)?;
    window.resize(length.min(rest), 0);
    file.read_exact_at(window, u64::from(offset))
}

/// Path of the log file with this number.
fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(segment::file_name(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_size_doubles_up_to_the_limit() {
        let sizes = |numbers: [u64; 5]| numbers.map(|number| LogFileSizes::DEFAULT.file_bytes(number, 0) / 1024 / 1024);
        assert_eq!(sizes([1, 2, 4, 5, 6]), [1, 2, 8, 16, 16]);
        assert_eq!(sizes([13, 17, 33, 65, u64::MAX]), [16; 5]);
        assert_eq!(LogFileSizes::DEFAULT.file_bytes(1, 5 * 1024 * 1024), 8 * 1024 * 1024);
        assert_eq!(LogFileSizes::DEFAULT.file_bytes(9, 16 * 1024 * 1024), 32 * 1024 * 1024);
    }
}
