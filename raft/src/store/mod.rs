//! Stores the log and the vote on disk.
//!
//! ```text
//! raft core ──append──▶ tail (memory, readable at once)
//!                  └──▶ writer ──batch──▶ engine (write-ahead log) ──barrier──▶ disk, then the callback
//! ```
//!
//! A single thread does all writing. It writes all queued commands as one batch and syncs them with one barrier, so
//! that they share the latency of the disk. Nothing is acknowledged before the barrier.

pub(crate) mod directory;
pub(crate) mod engine;
pub(crate) mod files;
pub(crate) mod log;
#[cfg(feature = "testing")]
pub(crate) mod memory;
pub(crate) mod record;
pub(crate) mod removal;
pub(crate) mod tail;
mod wal;
mod writer;

/// The message of a caught panic.
pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(|message| (*message).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "it panicked without a message".to_owned())
}

#[cfg(test)]
mod tests;
