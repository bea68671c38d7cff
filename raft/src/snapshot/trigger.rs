//! Decides when to create a snapshot.
//!
//! A snapshot costs a write of the whole state; without snapshots the log needs disk space and time to replay it at a
//! start. So a snapshot is created when the log has grown by a fixed amount or, if the state is large, by half the size
//! of the last snapshot. The work for snapshots is then at most twice the work for the log, however large the state is.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::options::SnapshotPolicy;

/// Approximate size of a log entry without its payload, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Entries before the snapshot are kept for members that were offline briefly, but at most this many bytes of them.
pub(crate) const MAX_KEPT_LOG_BYTES: u64 = 32 * 1024 * 1024;

/// Precision of this limit, in bytes.
const MARK_INTERVAL_BYTES: u64 = 1024 * 1024;

/// Maximum number of marks: enough for all entries that are kept, and for more while a snapshot is late.
const MAX_MARKS: usize = 1024;

/// A postponed snapshot is overdue when the log has grown by this many times the amount that makes it due.
const OVERDUE_FACTOR: u64 = 4;

/// Counts what was applied since the last snapshot was started.
#[derive(Debug)]
pub(crate) struct SnapshotTrigger {
    policy: SnapshotPolicy,
    entries_since_snapshot: AtomicU64,
    bytes_since_snapshot: AtomicU64,
    is_snapshot_running: AtomicBool,
    /// Total bytes applied up to some of the recent entries.
    marks: Mutex<LogSizeMarks>,
}

#[derive(Debug, Default)]
struct LogSizeMarks {
    total: u64,
    /// Index and total, about one entry per [`MARK_INTERVAL_BYTES`].
    bytes_at_index: VecDeque<(u64, u64)>,
}

impl SnapshotTrigger {
    pub(crate) fn new(policy: SnapshotPolicy) -> Self {
        Self {
            policy,
            entries_since_snapshot: AtomicU64::new(0),
            bytes_since_snapshot: AtomicU64::new(0),
            is_snapshot_running: AtomicBool::new(false),
            marks: Mutex::default(),
        }
    }

    /// Records applied entries: the index of the last one, their number, and the size of their payloads.
    pub(crate) fn record_applied(&self, index: u64, entries: u64, payload_bytes: u64) {
        let bytes = payload_bytes + entries * ENTRY_OVERHEAD_BYTES;
        self.entries_since_snapshot.fetch_add(entries, Ordering::Relaxed);
        self.bytes_since_snapshot.fetch_add(bytes, Ordering::Relaxed);
        let mut labels = self.marks.lock().unwrap_or_else(PoisonError::into_inner);
        labels.total += bytes;
        let total = labels.total;
        if labels.bytes_at_index.back().is_none_or(|(_, before)| total - before >= MARK_INTERVAL_BYTES) {
            labels.bytes_at_index.push_back((index, total));
            if labels.bytes_at_index.len() > MAX_MARKS {
                labels.bytes_at_index.pop_front();
            }
        }
    }

    /// Index of the last entry that can be purged: it is in the snapshot, and at least [`MAX_KEPT_LOG_BYTES`] of entries follow
    /// it.
    pub(crate) fn purgeable_up_to(&self, snapshot: u64) -> Option<u64> {
        let labels = self.marks.lock().unwrap_or_else(PoisonError::into_inner);
        let is_surplus =
            |(index, total): &&(u64, u64)| *index <= snapshot && labels.total - total >= MAX_KEPT_LOG_BYTES;
        labels.bytes_at_index.iter().rev().find(is_surplus).map(|(index, _)| *index)
    }

    /// Records the start of a snapshot.
    pub(crate) fn snapshot_started(&self) {
        self.is_snapshot_running.store(true, Ordering::Relaxed);
        self.entries_since_snapshot.store(0, Ordering::Relaxed);
        self.bytes_since_snapshot.store(0, Ordering::Relaxed);
    }

    /// Records the end of a snapshot, successful or not.
    pub(crate) fn snapshot_ended(&self) {
        self.is_snapshot_running.store(false, Ordering::Relaxed);
    }

    /// Approximate growth of the log since the last snapshot was started, in bytes.
    pub(crate) fn log_growth_bytes(&self) -> u64 {
        self.bytes_since_snapshot.load(Ordering::Relaxed)
    }

    /// Whether a snapshot would free enough log space to be created for that reason alone.
    pub(crate) fn is_worth_compacting(&self) -> bool {
        !self.is_snapshot_running.load(Ordering::Relaxed) && self.log_growth_bytes() >= MARK_INTERVAL_BYTES
    }

    /// Whether the log has grown so much that a snapshot can no longer be postponed.
    pub(crate) fn is_overdue(&self, last_bytes: u64) -> bool {
        self.log_growth_bytes() >= OVERDUE_FACTOR * self.policy.bytes_between.max(last_bytes / 2)
    }

    /// Whether a snapshot is due; `last_bytes` is the size of the last one.
    pub(crate) fn is_due(&self, last_bytes: u64) -> bool {
        let SnapshotPolicy { entries_between, bytes_between, entries_kept: _ } = self.policy;
        !self.is_snapshot_running.load(Ordering::Relaxed)
            && (self.entries_since_snapshot.load(Ordering::Relaxed) >= entries_between
                || self.log_growth_bytes() >= bytes_between.max(last_bytes / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn small_trigger() -> SnapshotTrigger {
        SnapshotTrigger::new(SnapshotPolicy { entries_between: 1000, bytes_between: 10_000, entries_kept: 0 })
    }

    #[test]
    fn snapshot_is_due_after_entry_or_byte_limit() {
        let pace = small_trigger();
        pace.record_applied(1, 999, 0);
        assert!(pace.is_due(0), "the entries without payload have {} bytes", pace.log_growth_bytes());
        pace.snapshot_started();
        pace.snapshot_ended();
        pace.record_applied(1, 10, 9000);
        assert!(!pace.is_due(0));
        pace.record_applied(1, 10, 1000);
        assert!(pace.is_due(0));
    }

    #[test]
    fn kept_entries_are_limited_by_bytes() {
        let pace = small_trigger();
        assert_eq!(pace.purgeable_up_to(100), None);
        for index in 0..100 {
            pace.record_applied(index, 1, MARK_INTERVAL_BYTES);
        }
        // The last 32 entries take slightly more than the limit.
        assert_eq!(pace.purgeable_up_to(99), Some(67));
        assert_eq!(pace.purgeable_up_to(50), Some(50));
    }

    #[test]
    fn large_state_is_snapshotted_less_often() {
        let pace = small_trigger();
        pace.record_applied(1, 10, 20_000);
        assert!(!pace.is_due(100_000));
        pace.record_applied(1, 10, 30_000);
        assert!(pace.is_due(100_000));
        pace.snapshot_started();
        pace.record_applied(1, 10, 60_000);
        assert!(!pace.is_due(100_000));
        pace.snapshot_ended();
        assert!(pace.is_due(100_000));
    }
}
