//! Tests that power failures and `kill -9` lose no acknowledged data of the replicated log and of a host's ledger.
//!
//! A writer process prints what was acknowledged to it. The harness simulates a power failure or kills the process at a
//! random moment, opens the remaining data, and checks that everything acknowledged is there.
//!
//! ```text
//! writer ── writes ──▶ ext4 on a loop device ──▶ image file ── copied while the writer is stopped ──▶ the disk after a power cut
//!    └─ "safe 3 17" ─▶ harness ◀── opened: is lane 3 at 17 or beyond? ── journal replayed ◀──────────────────┘
//! ```
//!
//! The image contains what the file system had sent to its disk by then; what was only in memory is lost, as in a power
//! failure. To prove that the harness would detect a missing barrier, the same test also runs with `fsync` and related
//! calls disabled.

mod acknowledged;
mod disk;
mod harness;
mod ledger;
mod log;
mod writer;

pub use acknowledged::AcknowledgedWrites;
pub use harness::{Report, test_kills, test_power_cuts};

use std::path::Path;

use clap::ValueEnum;

/// The store under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TestedStore {
    /// The replicated log, with a single member
    Log,
    /// The ledger of one host
    Ledger,
}

impl TestedStore {
    /// Writes to `dir` until the process is killed, and prints what was acknowledged.
    ///
    /// # Errors
    /// If the store fails; the harness never stops a writer this way.
    pub fn write_until_killed(self, dir: &Path) -> anyhow::Result<()> {
        match self {
            Self::Log => log::write_until_killed(dir),
            Self::Ledger => ledger::write_until_killed(dir),
        }
    }

    /// Opens the store in `dir` and checks that it contains everything acknowledged.
    ///
    /// # Errors
    /// If something is missing or the store cannot be opened: both count as data loss.
    pub fn verify(self, dir: &Path, acknowledged: &AcknowledgedWrites) -> anyhow::Result<()> {
        match self {
            Self::Log => log::verify(dir, acknowledged),
            Self::Ledger => ledger::verify(dir, acknowledged),
        }
    }

    /// Name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Ledger => "ledger",
        }
    }
}
