//! Metrics of the daemon's own work.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_model::Bytes;
use berth_model::host::Inventory;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Labels of a step: its name and its result.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StepLabels {
    step: &'static str,
    result: &'static str,
}

/// Number of CPU threads of the host.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ThreadCounts {
    pub(super) all: usize,
    pub(super) reserved: usize,
}

/// Metrics that the daemon updates while it runs. Clones share the same values.
#[derive(Clone, Debug)]
pub struct DaemonMetrics {
    steps: Family<StepLabels, Histogram, fn() -> Histogram>,
    reconcile_seconds: Histogram,
    ledger_sync_seconds: Histogram,
    has_session: Gauge,
    sessions: Counter,
    is_libvirt_reachable: Gauge,
    memory_taken_back: Gauge,
    is_short_of_memory: Gauge,
    thread_counts: Arc<Mutex<ThreadCounts>>,
}

impl Default for DaemonMetrics {
    fn default() -> Self {
        Self {
            // From 5 ms to 160 s: a guest may take that long to shut down.
            steps: Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.005, 2.0, 16))),
            // From 10 µs to 80 ms.
            reconcile_seconds: Histogram::new(exponential_buckets(0.000_01, 2.0, 14)),
            // From 100 µs to 3 s.
            ledger_sync_seconds: Histogram::new(exponential_buckets(0.000_1, 2.0, 16)),
            has_session: Gauge::default(),
            sessions: Counter::default(),
            is_libvirt_reachable: Gauge::default(),
            memory_taken_back: Gauge::default(),
            is_short_of_memory: Gauge::default(),
            thread_counts: Arc::default(),
        }
    }
}

impl DaemonMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let Self {
            steps,
            reconcile_seconds,
            ledger_sync_seconds,
            has_session,
            sessions,
            is_libvirt_reachable,
            memory_taken_back,
            is_short_of_memory,
            thread_counts: _,
        } = self;
        registry.register("berth_host_step_seconds", "Duration of steps on VMs, by step and result", steps.clone());
        registry.register(
            "berth_host_reconcile_seconds",
            "Time to decide how to react to an event",
            reconcile_seconds.clone(),
        );
        registry.register(
            "berth_host_ledger_sync_seconds",
            "Time to write the ledger and sync it to disk",
            ledger_sync_seconds.clone(),
        );
        registry.register(
            "berth_host_has_session",
            "1 while the host has a session with a leader",
            has_session.clone(),
        );
        registry.register("berth_host_session_starts", "Sessions since the daemon started", sessions.clone());
        registry.register(
            "berth_host_libvirt_answers",
            "1 if libvirt answered the last query for its domains",
            is_libvirt_reachable.clone(),
        );
        registry.register(
            "berth_host_memory_taken_back_bytes",
            "Memory that balloons keep from guests",
            memory_taken_back.clone(),
        );
        registry.register(
            "berth_host_memory_short",
            "1 while VMs must leave the host because it is short of memory",
            is_short_of_memory.clone(),
        );
    }

    pub(crate) fn record_memory_pressure(&self, taken_back: Bytes, is_short: bool) {
        self.memory_taken_back.set(i64::try_from(taken_back.0).unwrap_or(i64::MAX));
        self.is_short_of_memory.set(is_short.into());
    }

    pub(crate) fn record_step(&self, step: &'static str, result: &'static str, elapsed: Duration) {
        self.steps.get_or_create(&StepLabels { step, result }).observe(elapsed.as_secs_f64());
    }

    /// Records how long the agent took to handle an input and everything that followed from it.
    pub(crate) fn record_reconcile(&self, elapsed: Duration) {
        self.reconcile_seconds.observe(elapsed.as_secs_f64());
    }

    /// Records how long it took to write and sync records of the ledger.
    pub(crate) fn record_ledger_sync(&self, elapsed: Duration) {
        self.ledger_sync_seconds.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn set_session_open(&self, is_open: bool) {
        self.has_session.set(is_open.into());
    }

    pub(crate) fn session_started(&self) {
        self.sessions.inc();
    }

    /// Records whether libvirt answered a query for its domains.
    pub(crate) fn set_libvirt_reachable(&self, answered: bool) {
        self.is_libvirt_reachable.set(answered.into());
    }

    /// Records how many CPU threads the host has, and how many of them are reserved.
    pub(crate) fn record_thread_counts(&self, inventory: &Inventory) {
        let threads = ThreadCounts { all: inventory.topology.threads.len(), reserved: inventory.reserve.len() };
        *self.thread_counts.lock().unwrap_or_else(PoisonError::into_inner) = threads;
    }

    pub(super) fn thread_counts(&self) -> ThreadCounts {
        *self.thread_counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
