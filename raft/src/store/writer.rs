//! The writer: it writes many changes, syncs them with one barrier, then calls the callbacks in order.
//!
//! The writer is usually a thread. In a simulation it is a task, with a simulated delay between the write and the
//! barrier.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};

use super::engine::Batch;
use super::log::{self, SharedLog};
use super::panic_message;
use crate::types::{LogEntry, LogId, Types, Vote};

/// Maximum number of commands in one batch. openraft submits few and large appends, so this limit matters only for very
/// small ones.
const MAX_BATCH_COMMANDS: usize = 256;

/// Commands for the writer.
pub(crate) enum Command {
    /// Stores entries; the callback is called when they are durable.
    Append {
        entries: Vec<LogEntry>,
        done: IOFlushed<Types>,
    },
    Vote {
        vote: Vote,
        done: ResultSender,
    },
    /// Removes the entries after this one.
    Truncate {
        last: Option<LogId>,
        done: ResultSender,
    },
    /// Removes the entries up to and including this one.
    Purge {
        upto: LogId,
        done: ResultSender,
    },
    /// Writes what is queued, and closes the log.
    Close {
        done: oneshot::Sender<()>,
    },
}

/// Receives the result of a command.
pub(crate) type ResultSender = oneshot::Sender<io::Result<()>>;

/// A change without its callback: the part that may fail.
enum LogChange {
    Append(Vec<LogEntry>),
    Vote(Vote),
    Truncate(Option<LogId>),
    Purge(LogId),
}

/// Callback of a command in a batch.
enum CommandCallback {
    Flushed(IOFlushed<Types>),
    Done(ResultSender),
}

impl CommandCallback {
    fn complete(self, result: io::Result<()>) {
        match self {
            Self::Flushed(callback) => callback.io_completed(result),
            // Ignored if the caller no longer waits.
            Self::Done(done) => drop(done.send(result)),
        }
    }
}

/// Commands that are executed as one batch.
#[derive(Default)]
struct CommandBatch {
    changes: Vec<LogChange>,
    callbacks: Vec<CommandCallback>,
    closers: Vec<oneshot::Sender<()>>,
}

impl CommandBatch {
    /// Collects the first command and all that are queued behind it.
    fn collect(first: Command, commands: &mut mpsc::Receiver<Command>) -> Self {
        let mut group = Self::default();
        let mut next = Some(first);
        while let Some(command) = next.take() {
            let (change, waits) = match command {
                Command::Append { entries, done } => (LogChange::Append(entries), CommandCallback::Flushed(done)),
                Command::Vote { vote, done } => (LogChange::Vote(vote), CommandCallback::Done(done)),
                Command::Truncate { last, done } => (LogChange::Truncate(last), CommandCallback::Done(done)),
                Command::Purge { upto, done } => (LogChange::Purge(upto), CommandCallback::Done(done)),
                Command::Close { done } => {
                    group.closers.push(done);
                    break;
                }
            };
            group.changes.push(change);
            group.callbacks.push(waits);
            if group.changes.len() < MAX_BATCH_COMMANDS {
                next = commands.try_recv().ok();
            }
        }
        group
    }

    /// Passes the result to all callbacks.
    fn complete(self, result: &io::Result<()>) {
        for waits in self.callbacks {
            waits.complete(result.as_ref().copied().map_err(log::clone_error));
        }
    }
}

/// State of the writer between batches.
pub(crate) struct WriterState {
    /// The last entry that was passed to the engine.
    last: Option<LogId>,
    /// The commit index that the engine has stored. Nothing waits for it, so it is written along with the next batch.
    committed: Option<LogId>,
}

impl WriterState {
    /// Creates the state from `tail`, whose content must match that of the engine.
    pub(crate) fn new(shared: &SharedLog) -> Self {
        let tail = shared.tail();
        Self { last: tail.last, committed: tail.committed }
    }

    /// Passes changes to the engine in order.
    fn write(&mut self, shared: &SharedLog, changes: Vec<LogChange>, is_last: bool) -> io::Result<UnsyncedWrite> {
        shared.check_writable()?;
        catch_panic(|| {
            let mut batch = Batch::default();
            let mut written = None;
            for change in changes {
                match change {
                    LogChange::Append(entries) => {
                        for entry in &entries {
                            batch.add_entry(entry).map_err(io::Error::other)?;
                            written = Some(entry.log_id.index);
                            self.last = Some(entry.log_id);
                        }
                    }
                    LogChange::Vote(vote) => batch.add_vote(vote).map_err(io::Error::other)?,
                    LogChange::Truncate(last) => {
                        batch.add_truncation(last).map_err(io::Error::other)?;
                        self.last = last;
                        let from = last.map_or(0, |last| last.index.saturating_add(1));
                        shared.tail().mark_truncated(from);
                        written = written.filter(|&index| index < from);
                    }
                    LogChange::Purge(upto) => {
                        batch.add_purge(upto).map_err(io::Error::other)?;
                        self.last = self.last.max(Some(upto));
                    }
                }
            }
            // Written after the entries: if a crash tears this batch, the remaining part must not refer to missing
            // entries.
            let committed = shared.tail().committed.min(self.last);
            if (is_last || !batch.is_empty()) && committed > self.committed {
                batch
                    .add_commit_index(committed.expect("it is greater than another value"))
                    .map_err(io::Error::other)?;
                self.committed = committed;
            }
            let is_empty = batch.is_empty();
            if !is_empty {
                let bytes = batch.bytes();
                shared.engine()?.write(batch)?;
                shared.count_written_bytes(bytes);
            }
            Ok(UnsyncedWrite { last: written, is_empty })
        })
    }
}

/// Runs until a `Close` command arrives or all senders are dropped. Finally releases the log, so that the directory can
/// be opened again.
pub(crate) fn run(mut commands: mpsc::Receiver<Command>, shared: &Arc<SharedLog>, mut writer: WriterState) {
    let mut closers = Vec::new();
    while closers.is_empty()
        && let Some(first) = commands.blocking_recv()
    {
        let mut group = CommandBatch::collect(first, &mut commands);
        closers.append(&mut group.closers);
        let changes = std::mem::take(&mut group.changes);
        let result = writer.write(shared, changes, !closers.is_empty());
        let result = result.and_then(|written| sync_write(shared, written));
        complete(shared, group, &result);
    }
    close(commands, shared, closers, &mut writer);
}

/// Like [`run`], as a task. The delay between a write and its barrier is given by `pace`; a crash during it finds data
/// that is written but not durable.
#[cfg(feature = "testing")]
pub(crate) async fn run_simulated(
    mut commands: mpsc::Receiver<Command>,
    shared: Arc<SharedLog>,
    mut writer: WriterState,
    pace: impl Fn() -> std::time::Duration,
) {
    let mut closers = Vec::new();
    while closers.is_empty()
        && let Some(first) = commands.recv().await
    {
        let mut group = CommandBatch::collect(first, &mut commands);
        closers.append(&mut group.closers);
        let changes = std::mem::take(&mut group.changes);
        let result = match writer.write(&shared, changes, !closers.is_empty()) {
            Ok(written) => {
                tokio::time::sleep(pace()).await;
                sync_write(&shared, written)
            }
            Err(error) => Err(error),
        };
        complete(&shared, group, &result);
    }
    close(commands, &shared, closers, &mut writer);
}

/// Records an error, and passes the result to all callbacks.
fn complete(shared: &SharedLog, group: CommandBatch, result: &io::Result<()>) {
    if let Err(error) = result {
        shared.stop_writes(error);
    }
    group.complete(result);
}

/// Marks the log as closed, unless a write failed, and releases it.
fn close(
    mut commands: mpsc::Receiver<Command>,
    shared: &SharedLog,
    closers: Vec<oneshot::Sender<()>>,
    writer: &mut WriterState,
) {
    // Later commands fail instead of waiting forever.
    commands.close();
    if shared.check_writable().is_ok() {
        let sealed = writer
            .write(shared, Vec::new(), true)
            .and_then(|written| sync_write(shared, written))
            .and_then(|()| catch_panic(|| shared.engine()?.mark_closed()));
        if let Err(error) = sealed {
            // All acknowledged data is on disk; the next opening treats the log like that of a killed process.
            tracing::warn!(%error, "could not mark the log as closed; no data is lost, and the next start checks the log as after a crash");
        }
    }
    shared.close();
    for done in closers {
        // Ignored if the caller no longer waits.
        let _ = done.send(());
    }
}

/// What must be recorded after the barrier.
#[derive(Clone, Copy, Default)]
struct UnsyncedWrite {
    /// Index of the last entry in the engine.
    last: Option<u64>,
    is_empty: bool,
}

/// Syncs the write, then records what is durable.
fn sync_write(shared: &SharedLog, written: UnsyncedWrite) -> io::Result<()> {
    if written.is_empty {
        return Ok(());
    }
    catch_panic(|| {
        let started = Instant::now();
        delay_write_for_test();
        shared.engine()?.barrier()?;
        shared.report_barrier(started.elapsed());
        if let Some(index) = written.last {
            shared.tail().mark_written(index);
        }
        Ok(())
    })
}

/// Delays writes for tests: the environment variable names a file that contains the delay in milliseconds and is read
/// each time.
#[cfg(debug_assertions)]
fn delay_write_for_test() {
    use std::sync::LazyLock;

    static DELAY_FILE: LazyLock<Option<std::ffi::OsString>> =
        LazyLock::new(|| std::env::var_os("BERTH_TEST_SLOW_DISK"));
    let desired = DELAY_FILE.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
    let millis = desired.and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    if millis > 0 {
        std::thread::sleep(std::time::Duration::from_millis(millis));
    }
}

#[cfg(not(debug_assertions))]
fn delay_write_for_test() {}

/// Runs a call of the engine, and turns a panic into an error, so that openraft does not wait forever.
fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        Err(io::Error::other(format!("writing the log panicked: {}", panic_message(panic.as_ref()))))
    })
}
