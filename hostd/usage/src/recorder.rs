//! The thread that owns the databases.
//!
//! sled has its own threads, and can panic or hang on damaged files. So the daemon only hands work over and never waits here
//! for the disk.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;

use berth_model::{Millis, Timestamp};

use crate::record::Round;
use crate::store::{History, Store, Subject, UsageError};

/// Number of jobs that can wait. More only arrive if the disk hangs.
const QUEUE_LENGTH: usize = 32;

/// What is stored where.
#[derive(Clone, Debug)]
pub struct Options {
    pub directory: PathBuf,
    /// Complete days for which all measurements are stored, in addition to the current day.
    pub full_days: usize,
    /// Days for which summaries are stored.
    pub summary_days: usize,
    /// Returns freed memory to the kernel; called after each job, and after a database was closed.
    pub release_memory: fn(),
}

type Answer = Box<dyn FnOnce(Result<History, UsageError>) + Send>;

enum Job {
    Append(Vec<Round>),
    Read {
        subject: Subject,
        from: Timestamp,
        until: Timestamp,
        step: Millis,
        answer: Answer,
    },
    /// Answers when everything before it is done.
    Close(SyncSender<()>),
}

/// Stores measurements and answers queries, in a thread of its own. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Recorder(SyncSender<Job>);

impl Recorder {
    /// Starts the thread. Problems with the stored data are logged and do not end it.
    pub fn start(options: Options) -> std::io::Result<Self> {
        let (sender, jobs) = sync_channel(QUEUE_LENGTH);
        thread::Builder::new().name("usage".to_owned()).spawn(move || run(&options, &jobs))?;
        Ok(Self(sender))
    }

    /// Stores measurements of one day. They are lost if the disk does not keep up.
    pub fn append(&self, rounds: Vec<Round>) {
        if self.0.try_send(Job::Append(rounds)).is_err() {
            tracing::debug!("usage figures are lost, because the disk is too slow");
        }
    }

    /// Reads the usage of a subject, and passes it to `answer`.
    pub fn read(
        &self,
        subject: Subject,
        (from, until): (Timestamp, Timestamp),
        step: Millis,
        answer: impl FnOnce(Result<History, UsageError>) + Send + 'static,
    ) {
        let answer: Answer = Box::new(answer);
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) =
            self.0.try_send(Job::Read { subject, from, until, step, answer })
            && let Job::Read { answer, .. } = job
        {
            answer(Err(UsageError::Busy));
        }
    }

    /// Waits until everything is stored, but not longer than this.
    pub fn close(self, timeout: std::time::Duration) {
        let (sender, done) = sync_channel(1);
        if self.0.try_send(Job::Close(sender)).is_ok() {
            // An error means that the thread hangs or has ended, and both are no reason to wait.
            let _ = done.recv_timeout(timeout);
        }
    }
}

fn run(options: &Options, jobs: &Receiver<Job>) {
    let mut store = None;
    // Whether the last write failed, so that a full disk is logged only once.
    let mut is_failing = false;
    for job in jobs {
        let opened = match store.take() {
            Some(store) => Ok(store),
            None => Store::open(options.clone()),
        };
        let mut current = match opened {
            Ok(store) => store,
            Err(error) => {
                report_failure(&mut is_failing, &error);
                if let Job::Read { answer, .. } = job {
                    answer(Err(error));
                }
                continue;
            }
        };
        let done = catch_unwind(AssertUnwindSafe(|| match job {
            Job::Append(rounds) => match current.append(&rounds) {
                Ok(()) if std::mem::take(&mut is_failing) => tracing::info!("usage figures are stored again"),
                Ok(()) => {}
                Err(error) => report_failure(&mut is_failing, &error),
            },
            Job::Read { subject, from, until, step, answer } => {
                answer(Ok(current.read(subject, from, until, step)));
            }
            Job::Close(sender) => {
                current.close();
                let _ = sender.send(());
            }
        }));
        if let Err(panic) = done
            && let Some(database) = current.in_use.take()
        {
            current.set_aside(database, &panic_message(&*panic));
        }
        store = Some(current);
        (options.release_memory)();
    }
}

fn report_failure(is_failing: &mut bool, error: &UsageError) {
    if !std::mem::replace(is_failing, true) {
        tracing::warn!(%error, "usage figures are not stored until this is resolved; the VMs are not affected");
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_else(|| "panic".to_owned())
}
