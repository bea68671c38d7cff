//! Decisions about drains: what one would do ([`plan`]), and what the leader does next for those that run.

mod choice;
mod majority;
mod plan;
mod round;

pub(crate) use choice::reason_to_stay;
pub use majority::{Voter, majority_warning};
pub use plan::plan;
pub(crate) use round::{DrainMemory, next_commands};

#[cfg(test)]
mod tests;
