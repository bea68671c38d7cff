//! Layouts that the replicated state and the ledger of a host share, so that a new field of these types has one tag.

pub mod mobility;
pub mod network;
pub mod vm;

use std::ops::Range;

/// The tags of this crate. Those of the state and of the ledger follow, because their records contain these layouts.
enum Tags {}

impl Tags {
    const RANGE: Range<u32> = 1..1000;
}
