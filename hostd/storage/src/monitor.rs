//! Progress and cancellation of a long operation.
//!
//! Work on disks blocks its thread, which nobody can interrupt. So it looks at a flag between blocks, and leaves its
//! progress where a request can read it without waiting for the work.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use berth_model::Bytes;
use berth_model::storage::Progress;

use crate::StorageError;

/// Shared by the thread that works and those that watch it.
#[derive(Debug, Default)]
pub struct Monitor {
    pub is_cancelled: AtomicBool,
    /// With the time at which the phase began, and the bytes that were already done then.
    state: Mutex<(Progress, Option<(Instant, u64)>)>,
}

impl Monitor {
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// Fails once the operation is cancelled.
    pub fn check(&self) -> Result<(), StorageError> {
        if self.is_cancelled.load(Ordering::Relaxed) { Err(StorageError::Cancelled) } else { Ok(()) }
    }

    pub fn report(&self, phase: &str, done: u64, total: Option<u64>) {
        let (progress, start) = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if progress.phase != phase || done < progress.done.0 {
            phase.clone_into(&mut progress.phase);
            *start = Some((Instant::now(), done));
        }
        (progress.done, progress.total) = (Bytes(done), total.map(Bytes));
    }

    pub fn progress(&self) -> Progress {
        let (progress, start) = self.state.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let speed = start.and_then(|(time, done)| {
            (u128::from(progress.done.0 - done) * 1000).checked_div(time.elapsed().as_millis())
        });
        Progress { bytes_per_second: speed.and_then(|speed| speed.try_into().ok()).unwrap_or(0), ..progress }
    }
}
