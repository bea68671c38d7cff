//! The log storage interface of openraft: append, read, truncate, purge, and the vote.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::{mpsc, oneshot};

use super::engine::Engine;
use super::tail::{LocatedEntries, Tail, size_of_entry};
use super::writer::{self, Command, WriterState};
use super::{panic_message, record};
use crate::status::LogStats;
use crate::types::{LogEntry, LogId, Types, Vote};

/// Maximum number of queued commands. openraft itself limits its requests in flight; this only keeps the queue from
/// growing without bound if the disk hangs.
const MAX_QUEUED_COMMANDS: usize = 1024;

/// Approximate size of the entries in one message to a follower, in bytes. A single entry may be larger.
pub(crate) const REPLICATION_BATCH_BYTES: usize = 1024 * 1024;

/// Approximate size of the entries that are read at once to be applied, in bytes.
const APPLY_BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Called with the duration of each barrier.
pub(crate) type BarrierObserver = Box<dyn Fn(Duration) + Send + Sync>;

/// State shared by the log, its readers and its writer.
pub(crate) struct SharedLog {
    tail: Mutex<Tail>,
    /// `None` after the store is closed. Readers hold the lock while they read, so closing waits for them.
    engine: RwLock<Option<Arc<dyn Engine>>>,
    failure: Mutex<Option<io::Error>>,
    /// Must be dropped after the engine, such as the lock on the directory.
    guard: Mutex<Option<Box<dyn std::any::Any + Send>>>,
    barrier_observer: BarrierObserver,
    /// Syncs and bytes written since the store was opened.
    syncs: AtomicU64,
    bytes: AtomicU64,
}

impl SharedLog {
    /// The end of the log. A poisoned lock can be ignored, because every change is complete before anything can panic.
    pub(crate) fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The engine, if the store is open.
    pub(crate) fn engine(&self) -> io::Result<Arc<dyn Engine>> {
        self.engine.read().unwrap_or_else(PoisonError::into_inner).clone().ok_or_else(closed_error)
    }

    /// Returns the error that stopped all writes, if there was one.
    pub(crate) fn check_writable(&self) -> io::Result<()> {
        self.failure
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .as_ref()
            .map_or(Ok(()), |error| Err(clone_error(error)))
    }

    /// Stops all writes: after a failed barrier, the content of the disk is unknown.
    pub(crate) fn stop_writes(&self, error: &io::Error) {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| clone_error(error));
    }

    /// Counts bytes passed to the engine.
    pub(crate) fn count_written_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Reports the duration of a barrier.
    pub(crate) fn report_barrier(&self, elapsed: Duration) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        (self.barrier_observer)(elapsed);
    }

    /// Releases the log and the lock on the directory.
    pub(crate) fn close(&self) {
        *self.engine.write().unwrap_or_else(PoisonError::into_inner) = None;
        *self.guard.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Reads entries that are only on disk, in order, up to about `max_bytes` but at least one. Also returns whether
    /// these are all of them.
    fn read_stored(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<(Vec<LogEntry>, bool)> {
        let guard = self.engine.read().unwrap_or_else(PoisonError::into_inner);
        let engine = guard.as_ref().ok_or_else(closed_error)?;
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut bytes = 0;
        let mut failure = None;
        let mut is_all = true;
        engine.read(start, end, &mut |index, record| match decode(index, record) {
            Ok(entry) => {
                bytes += size_of_entry(&entry);
                is_all = entries.is_empty() || bytes <= max_bytes;
                if is_all {
                    entries.push(entry);
                }
                is_all
            }
            Err(error) => {
                failure = Some(error);
                false
            }
        })?;
        failure.map_or(Ok((entries, is_all)), Err)
    }

    /// Reads the entries from `start` up to but not including `end`, as far as they exist.
    async fn read(self: &Arc<Self>, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let LocatedEntries { stored_range: stored, in_memory: recent } = self.tail().find(start, end, max_bytes);
        let Some((from, to)) = stored else { return Ok(recent) };
        let shared = Arc::clone(self);
        let (mut entries, is_all) = run_blocking_io(move || shared.read_stored(from, to, max_bytes)).await?;
        if is_all {
            let mut bytes: usize = entries.iter().map(size_of_entry).sum();
            entries.extend(recent.into_iter().take_while(|entry| {
                bytes = bytes.saturating_add(size_of_entry(entry));
                bytes <= max_bytes
            }));
        }
        Ok(entries)
    }
}

fn decode(index: u64, record: &[u8]) -> io::Result<LogEntry> {
    let entry = record::decode_first_entry(record).map_err(|error| {
        io::Error::new(io::ErrorKind::InvalidData, format!("log entry {index} on disk is damaged: {error}"))
    })?;
    if entry.log_id.index == index {
        Ok(entry)
    } else {
        let found = entry.log_id.index;
        let message = format!("log entry {found} is stored in the place of entry {index}");
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }
}

/// The log, owned by openraft.
pub(crate) struct LogStore {
    shared: Arc<SharedLog>,
    commands: mpsc::Sender<Command>,
}

/// Reports the size of the log, independently of its owner.
#[derive(Clone)]
pub(crate) struct LogStatsReader {
    shared: Arc<SharedLog>,
}

impl LogStatsReader {
    /// Size of the log on disk in bytes; 0 after it is closed.
    pub(crate) fn bytes(&self) -> u64 {
        self.shared.engine().map_or(0, |engine| engine.size())
    }

    /// Syncs and bytes written since the store was opened.
    pub(crate) fn stats(&self) -> LogStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LogStats { syncs: read(&self.shared.syncs), bytes: read(&self.shared.bytes) }
    }
}

/// Closes the store after the Raft core has ended.
pub(crate) struct LogCloser {
    commands: mpsc::Sender<Command>,
    thread: Option<JoinHandle<()>>,
}

impl LogStore {
    /// Like [`start_observed`](Self::start_observed), without an observer.
    #[cfg(test)]
    pub(crate) fn start(
        engine: Arc<dyn Engine>,
        tail: Tail,
        guard: Box<dyn std::any::Any + Send>,
    ) -> io::Result<(Self, LogCloser)> {
        Self::start_observed(engine, tail, guard, Box::new(|_| {}))
    }

    /// Starts the writer thread for an engine whose content was already loaded into `tail`. `observer` is called with
    /// the duration of each barrier, and `guard` is dropped after the engine. Blocks while the engine repairs what a
    /// crash left.
    pub(crate) fn start_observed(
        engine: Arc<dyn Engine>,
        tail: Tail,
        guard: Box<dyn std::any::Any + Send>,
        observer: BarrierObserver,
    ) -> io::Result<(Self, LogCloser)> {
        engine.repair()?;
        let (store, receiver) = Self::new(engine, tail, guard, observer);
        let shared = Arc::clone(&store.shared);
        let writer = WriterState::new(&shared);
        let thread = std::thread::Builder::new()
            .name("raft-writer".to_owned())
            .spawn(move || writer::run(receiver, &shared, writer))?;
        let closer = LogCloser { commands: store.commands.clone(), thread: Some(thread) };
        Ok((store, closer))
    }

    /// Like [`start`](Self::start), with a task instead of a thread as the writer: the disk takes simulated time.
    #[cfg(feature = "testing")]
    pub(crate) fn start_simulated(
        engine: Arc<dyn Engine>,
        tail: Tail,
        pace: impl Fn() -> Duration + Send + 'static,
    ) -> (Self, LogCloser) {
        let (store, receiver) = Self::new(engine, tail, Box::new(()), Box::new(|_| {}));
        tokio::spawn(writer::run_simulated(receiver, Arc::clone(&store.shared), WriterState::new(&store.shared), pace));
        let closer = LogCloser { commands: store.commands.clone(), thread: None };
        (store, closer)
    }

    fn new(
        engine: Arc<dyn Engine>,
        tail: Tail,
        guard: Box<dyn std::any::Any + Send>,
        observer: BarrierObserver,
    ) -> (Self, mpsc::Receiver<Command>) {
        let shared = Arc::new(SharedLog {
            tail: Mutex::new(tail),
            engine: RwLock::new(Some(engine)),
            failure: Mutex::new(None),
            guard: Mutex::new(Some(guard)),
            barrier_observer: observer,
            syncs: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        });
        let (commands, receiver) = mpsc::channel(MAX_QUEUED_COMMANDS);
        (Self { shared, commands }, receiver)
    }

    /// A handle that reports the size of the log.
    pub(crate) fn stats_reader(&self) -> LogStatsReader {
        LogStatsReader { shared: Arc::clone(&self.shared) }
    }

    async fn send(&self, command: Command) -> io::Result<()> {
        self.shared.check_writable()?;
        self.commands.send(command).await.map_err(|_| closed_error())
    }

    async fn execute_command(&self, command: impl FnOnce(writer::ResultSender) -> Command) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.send(command(done)).await?;
        answer.await.map_err(|_| closed_error())?
    }
}

impl LogCloser {
    /// Writes and syncs everything that is queued, and releases the directory.
    pub(crate) async fn close(mut self) {
        let (done, answer) = oneshot::channel();
        if self.commands.send(Command::Close { done }).await.is_ok() {
            drop(answer.await);
        }
        if let Some(thread) = self.thread.take() {
            // The thread catches its own panics; this only waits for its end.
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
    }
}

/// Reads the log, independently of its owner.
#[derive(Clone)]
pub(crate) struct LogReader {
    shared: Arc<SharedLog>,
}

impl RaftLogReader<Types> for LogReader {
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let shared = Arc::clone(&self.shared);
        stream::try_unfold(start, move |next| {
            let shared = Arc::clone(&shared);
            async move {
                if next >= end {
                    return Ok::<_, io::Error>(None);
                }
                let entries = shared.read(next, end, APPLY_BATCH_BYTES).await?;
                Ok(entries.last().map(|last| last.log_id.index + 1).map(|after| (entries, after)))
            }
        })
        .map_ok(|entries| stream::iter(entries.into_iter().map(Ok)))
        .try_flatten()
        .boxed()
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let (start, end) = bounds(&range);
        self.shared.read(start, end, usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.tail().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        let entries = self.shared.read(start, end, REPLICATION_BATCH_BYTES).await?;
        // The requested entries may have been purged in the meantime. Without them, the following entries would leave a
        // gap in the log of the other member. openraft's contract asks for an error, but a storage error stops this member.
        // It tolerates an empty result: it sends a heartbeat and reads again.
        let is_whole = entries.first().is_some_and(|first| first.log_id.index == start);
        Ok(if is_whole { entries } else { Vec::new() })
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let tail = self.shared.tail();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader { shared: Arc::clone(&self.shared) }
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        self.execute_command(|done| Command::Vote { vote, done }).await?;
        self.shared.tail().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        // Stored with the next write.
        self.shared.tail().committed = committed;
        self.shared.check_writable()
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let tail = self.shared.tail();
        Ok(tail.committed.min(tail.last))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        self.shared.check_writable()?;
        self.shared.tail().append(&entries);
        self.send(Command::Append { entries, done: callback }).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.shared.tail().truncate_after(last_log_id);
        self.execute_command(|done| Command::Truncate { last: last_log_id, done }).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.shared.tail().purge(log_id);
        self.execute_command(|done| Command::Purge { upto: log_id, done }).await
    }
}

/// Runs blocking work outside the async workers; in a simulation on the same thread, so that the order of events stays
/// the same.
pub(crate) async fn run_blocking_io<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if crate::runtime::is_simulated() {
        return work();
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => {
            let message = panic_message(error.into_panic().as_ref());
            Err(io::Error::other(format!("a blocking task panicked: {message}")))
        }
        Err(_) => Err(closed_error()),
    }
}

/// Copies an error, so that it can be returned to several callers.
pub(crate) fn clone_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

fn closed_error() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log store is closed")
}

/// The first index of a range, and the one after its last.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}
