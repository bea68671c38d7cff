//! Threads that write ledgers. Syncing blocks and must not wait for running steps.
//!
//! The daemon has one thread and one ledger. Simulated hosts share a few threads. Each host has at most one write in
//! progress, so its records stay in order.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use berth_host::agent::Input;
use berth_host::ledger::LedgerRecord;
use tokio::sync::mpsc as inputs;

use crate::ledger_store::LedgerStore;
use crate::metrics::DaemonMetrics;

/// Pause before a failed write is tried again. Until it succeeds, the host starts no steps (invariant: Ledger before
/// action).
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Called with records that have just been synced, on the thread that wrote them.
pub type SyncListener = Arc<dyn Fn(&[LedgerRecord]) + Send + Sync>;

type WriteJob = Box<dyn FnOnce() + Send>;

/// The threads. They end when the last clone and the last `Writer` are dropped.
#[derive(Clone)]
pub struct LedgerWriters {
    /// Unbounded, but never longer than the number of hosts.
    job_sender: mpsc::Sender<WriteJob>,
    listener: Option<SyncListener>,
}

impl fmt::Debug for LedgerWriters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerWriters").finish_non_exhaustive()
    }
}

impl LedgerWriters {
    /// Starts this many threads.
    pub fn new(threads: usize) -> Self {
        let (writes, waiting) = mpsc::channel::<WriteJob>();
        let waiting = Arc::new(Mutex::new(waiting));
        for _ in 0..threads {
            let waiting = Arc::clone(&waiting);
            let work = move || {
                let _guard = berth_telemetry::tasks::ExitOnPanic::new("ledger");
                loop {
                    let next = waiting.lock().unwrap_or_else(PoisonError::into_inner).recv();
                    let Ok(write) = next else { return };
                    write();
                }
            };
            std::thread::Builder::new().name("ledger".into()).spawn(work).expect("a thread can be started at start-up");
        }
        Self { job_sender: writes, listener: None }
    }

    /// Calls `listener` for all records that are written.
    #[must_use]
    pub fn with_listener(self, listener: SyncListener) -> Self {
        Self { listener: Some(listener), ..self }
    }

    /// Creates the writer for one host's ledger. It notifies the host's agent through `inputs`.
    pub(crate) fn new_writer(
        &self,
        store: LedgerStore,
        inputs: inputs::Sender<Input>,
        metrics: DaemonMetrics,
    ) -> Writer {
        Writer { writers: self.clone(), store: Arc::new(Mutex::new(store)), input_sender: inputs, metrics }
    }
}

#[derive(Debug)]
pub(crate) struct Writer {
    writers: LedgerWriters,
    /// Never contended, because there is one write at a time.
    store: Arc<Mutex<LedgerStore>>,
    input_sender: inputs::Sender<Input>,
    metrics: DaemonMetrics,
}

impl Writer {
    /// Starts to write records. The agent is notified when they are durable. It never has two writes in progress.
    pub(crate) fn start_write(&self, number: u64, records: Vec<LedgerRecord>) {
        let (store, inputs, metrics) = (Arc::clone(&self.store), self.input_sender.clone(), self.metrics.clone());
        let listener = self.writers.listener.clone();
        let write = move || {
            let mut store = store.lock().unwrap_or_else(PoisonError::into_inner);
            let started = Instant::now();
            while let Err(error) = store.append(records.clone()) {
                tracing::error!(
                    %error,
                    "cannot write the ledger; retrying, and no VM is started, stopped or changed until this succeeds"
                );
                if inputs.is_closed() {
                    return;
                }
                std::thread::sleep(WRITE_RETRY_DELAY);
            }
            drop(store);
            metrics.record_ledger_sync(started.elapsed());
            if let Some(listener) = listener {
                listener(&records);
            }
            // This fails only if the agent has stopped.
            let _ = inputs.blocking_send(Input::Persisted(number));
        };
        self.writers.job_sender.send(Box::new(write)).expect("the threads live as long as a writer does");
    }
}
