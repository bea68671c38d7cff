//! Records the measurements of a member.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::time::Instant;

/// Number of recent barriers that are evaluated, to distinguish a slow disk from a single slow write.
const MAX_RECENT_BARRIERS: usize = 10;

/// A disk is slow if half of its barriers take longer than this. That is as long as the default heartbeat interval, so
/// elections become likely.
const SLOW_BARRIER_THRESHOLD: Duration = Duration::from_millis(100);

/// Older barriers say nothing about the current speed of the disk.
const MAX_BARRIER_AGE: Duration = Duration::from_secs(60);

/// Durations, as a histogram and as a sum.
#[derive(Debug)]
pub(crate) struct Durations {
    pub(crate) histogram: Histogram,
    count: AtomicU64,
    nanoseconds: AtomicU64,
}

impl Default for Durations {
    fn default() -> Self {
        // From 50 µs to 26 s.
        let histogram = Histogram::new(exponential_buckets(0.000_05, 2.0, 20));
        Self { histogram, count: AtomicU64::new(0), nanoseconds: AtomicU64::new(0) }
    }
}

impl Durations {
    pub(crate) fn observe(&self, elapsed: Duration) {
        self.histogram.observe(elapsed.as_secs_f64());
        self.count.fetch_add(1, Ordering::Relaxed);
        self.nanoseconds.fetch_add(u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn totals(&self) -> (u64, Duration) {
        (self.count.load(Ordering::Relaxed), Duration::from_nanos(self.nanoseconds.load(Ordering::Relaxed)))
    }
}

/// Measurements of a member. They are kept when the member is reopened.
#[derive(Debug, Default)]
pub(crate) struct MetricsRecorder {
    /// Time from a proposal on this member as the leader to its result.
    pub(crate) proposal_durations: Durations,
    /// Time that the disk needs to sync writes.
    pub(crate) barrier_durations: Durations,
    /// End and duration of the last barriers.
    recent_barriers: Mutex<VecDeque<(Instant, Duration)>>,
    /// How often the leader changed or was lost.
    pub(crate) leader_changes: AtomicU64,
    /// How often the member was reopened after a failure.
    pub(crate) reopen_count: AtomicU64,
}

impl MetricsRecorder {
    /// Records the duration of a barrier.
    pub(crate) fn record_barrier(&self, elapsed: Duration) {
        self.barrier_durations.observe(elapsed);
        let mut last = self.recent_barriers.lock().unwrap_or_else(PoisonError::into_inner);
        if last.len() == MAX_RECENT_BARRIERS {
            last.pop_front();
        }
        last.push_back((Instant::now(), elapsed));
    }

    /// Median duration of the recent barriers if that is too long.
    pub(crate) fn slow_barrier_median(&self) -> Option<Duration> {
        let last = self.recent_barriers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut elapsed: Vec<_> =
            last.iter().filter(|(at, _)| at.elapsed() < MAX_BARRIER_AGE).map(|(_, elapsed)| *elapsed).collect();
        drop(last);
        if elapsed.len() < MAX_RECENT_BARRIERS {
            return None;
        }
        elapsed.sort_unstable();
        Some(elapsed[MAX_RECENT_BARRIERS / 2]).filter(|median| *median > SLOW_BARRIER_THRESHOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_is_slow_when_median_barrier_is_slow() {
        let metrics = MetricsRecorder::default();
        let barriers = |number, millis| (0..number).for_each(|_| metrics.record_barrier(Duration::from_millis(millis)));
        barriers(5, 300);
        assert_eq!(metrics.slow_barrier_median(), None, "too few barriers");
        barriers(5, 1);
        assert_eq!(metrics.slow_barrier_median(), Some(Duration::from_millis(300)));
        barriers(1, 1);
        assert_eq!(metrics.slow_barrier_median(), None, "fewer than half are slow");
    }
}
