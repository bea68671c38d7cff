//! A disk in memory for simulations: a crash loses all or part of what was not synced.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::engine::{Batch, Engine, Frame, LogAction, RecordVisitor};
use super::record;
use super::tail::Tail;
use crate::runtime::random_u64;
use crate::types::{LogId, Vote};

/// A bug that is injected into a disk, to test whether it is detected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DiskBug {
    /// The disk works correctly.
    #[default]
    None,
    /// Each barrier skips the newest batch, so entries are acknowledged before they are durable.
    LateBarrier,
    /// A vote becomes durable only with the first entry of its term.
    ForgottenVote,
}

/// The vote that a member has on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// Term of the vote.
    pub term: u64,
    /// ID of the member that was voted for.
    pub voted_for: u64,
    /// Whether that member is known to be the leader.
    pub committed: bool,
}

/// A log entry on a member's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredEntry {
    /// Index of the entry.
    pub index: u64,
    /// Term of the leader that wrote it.
    pub term: u64,
    /// Checksum of the whole record.
    pub digest: u32,
}

/// The disk of one member; it survives the member. All clones refer to the same disk.
#[derive(Debug, Clone, Default)]
pub struct SimulatedDisk {
    state: Arc<Mutex<DiskState>>,
}

/// The content of a disk.
#[derive(Debug, Clone, Default)]
struct DiskContent {
    entries: BTreeMap<u64, Arc<[u8]>>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
}

/// A change and its record.
type PendingRecord = (LogAction, Arc<[u8]>);

#[derive(Debug, Default)]
struct DiskState {
    /// The content that readers see.
    visible: DiskContent,
    /// What remains after a crash.
    durable: DiskContent,
    /// Batches written since the last barrier, in order.
    unsynced_batches: Vec<Vec<PendingRecord>>,
    barrier_count: u64,
    latency: Range<Duration>,
    failure: Option<io::ErrorKind>,
    bug: DiskBug,
}

impl DiskContent {
    fn apply(&mut self, (action, record): &PendingRecord) {
        match *action {
            LogAction::Append(id) => drop(self.entries.insert(id.index, Arc::clone(record))),
            LogAction::Vote(vote) => self.vote = Some(vote.into()),
            LogAction::Commit(id) => self.committed = Some(id.into()),
            LogAction::Truncate(from, _) => drop(self.entries.split_off(&from)),
            LogAction::Purge(upto) => {
                self.entries = self.entries.split_off(&upto.index.saturating_add(1));
                self.purged = Some(upto.into());
            }
        }
    }
}

impl SimulatedDisk {
    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the time from a write to the end of the barrier after it.
    pub fn set_latency(&self, latency: Range<Duration>) {
        self.lock().latency = latency;
    }

    /// Makes all writes and barriers fail from now on, or work again.
    pub fn set_failure(&self, failure: Option<io::ErrorKind>) {
        self.lock().failure = failure;
    }

    /// Injects a bug into the disk.
    pub fn inject_bug(&self, bug: DiskBug) {
        self.lock().bug = bug;
    }

    /// Number of batches that a crash could lose now.
    pub fn unsynced_batches(&self) -> usize {
        self.lock().unsynced_batches.len()
    }

    /// Number of barriers so far.
    pub fn barrier_count(&self) -> u64 {
        self.lock().barrier_count
    }

    /// Whether nothing has ever been stored.
    pub fn is_empty(&self) -> bool {
        let DiskContent { entries, vote, committed, purged } = &self.lock().visible;
        entries.is_empty() && vote.is_none() && committed.is_none() && purged.is_none()
    }

    /// Simulates a power failure after the member has stopped: of the unsynced batches, only the first `kept` survive.
    pub fn crash(&self, kept: usize) {
        let mut state = self.lock();
        let unsynced = std::mem::take(&mut state.unsynced_batches);
        for batch in unsynced.iter().take(kept) {
            state.make_durable(batch);
        }
        state.visible = state.durable.clone();
    }

    /// Returns the log entries from `start` on, in order.
    ///
    /// # Errors
    /// If a record is damaged.
    pub fn entries(&self, start: u64) -> io::Result<Vec<StoredEntry>> {
        let state = self.lock();
        let logged = |(_, record): (&u64, &Arc<[u8]>)| {
            let entry = record::decode_entry(record).map_err(damage)?;
            let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
            Ok(StoredEntry { index, term, digest: berth_frame::crc32(record) })
        };
        state.visible.entries.range(start..).map(logged).collect()
    }

    /// Returns the vote, if there is one.
    ///
    /// # Errors
    /// If the record is damaged.
    pub fn ballot(&self) -> io::Result<Option<Ballot>> {
        Ok(self.lock().visible.vote.map(|vote| {
            let leader = vote.leader_id();
            Ballot { term: leader.term, voted_for: leader.voted_for, committed: vote.is_committed() }
        }))
    }

    /// Loads the end of the log, the vote and the commit index.
    pub(crate) fn load(&self) -> io::Result<Tail> {
        let state = self.lock();
        let DiskContent { entries, vote, committed, purged } = &state.visible;
        let mut tail = Tail::new(*purged, *committed, *vote);
        for (index, record) in entries {
            tail.append(&[record::decode_entry(record).map_err(damage)?]);
            tail.mark_written(*index);
        }
        Ok(tail)
    }

    /// A random duration within the latency of the disk.
    pub(crate) fn random_latency(&self) -> Duration {
        let Range { start, end } = self.lock().latency.clone();
        let spread = u64::try_from(end.saturating_sub(start).as_micros()).unwrap_or(u64::MAX);
        start + Duration::from_micros(if spread == 0 { 0 } else { random_u64() % spread })
    }
}

impl DiskState {
    fn check_failure(&self) -> io::Result<()> {
        self.failure.map_or(Ok(()), |kind| Err(io::Error::new(kind, "the simulated disk fails")))
    }

    /// Makes a batch durable.
    fn make_durable(&mut self, batch: &[PendingRecord]) {
        let is_forgetful = self.bug == DiskBug::ForgottenVote;
        for write in batch {
            if !(is_forgetful && matches!(write.0, LogAction::Vote(_))) {
                self.durable.apply(write);
            }
        }
        if is_forgetful && batch.iter().any(|(action, _)| matches!(action, LogAction::Append(_))) {
            self.durable.vote = self.visible.vote;
        }
    }
}

fn damage(error: berth_frame::FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl Engine for SimulatedDisk {
    fn write(&self, batch: Batch) -> io::Result<()> {
        let mut state = self.lock();
        state.check_failure()?;
        let mut changes: Vec<PendingRecord> = Vec::new();
        for Frame { bytes, records: created } in batch.frames {
            let ends = created.iter().skip(1).map(|change| change.offset).chain([bytes.len()]);
            changes.extend(
                created.iter().zip(ends).map(|(change, end)| (change.action, bytes[change.offset..end].into())),
            );
        }
        for write in &changes {
            state.visible.apply(write);
        }
        state.unsynced_batches.push(changes);
        Ok(())
    }

    fn barrier(&self) -> io::Result<()> {
        let mut state = self.lock();
        state.check_failure()?;
        state.barrier_count += 1;
        let left = usize::from(state.bug == DiskBug::LateBarrier).min(state.unsynced_batches.len());
        let synced = state.unsynced_batches.len() - left;
        let batches: Vec<_> = state.unsynced_batches.drain(..synced).collect();
        for batch in batches {
            state.make_durable(&batch);
        }
        Ok(())
    }

    fn repair(&self) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, start: u64, end: u64, visit: &mut RecordVisitor<'_>) -> io::Result<()> {
        let state = self.lock();
        for (index, record) in state.visible.entries.range(start..end.max(start)) {
            if !visit(*index, record) {
                break;
            }
        }
        Ok(())
    }

    fn size(&self) -> u64 {
        self.lock().visible.entries.values().map(|record| record.len() as u64).sum()
    }

    fn mark_closed(&self) -> io::Result<()> {
        self.barrier()
    }
}
