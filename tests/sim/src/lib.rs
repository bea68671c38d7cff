//! Simulates clusters: the code that decides is real; log, network and machines are simulated.
//!
//! A seed determines a cluster, its requests and all faults ([`history`]). The replicated state, the planner, the
//! leader's duties, both ends of the host sessions, and the host agents with their ledgers are the real code. One
//! thread runs them in virtual time, so that a failed seed can be replayed. The invariants are checked during the run.
//! After the last fault, the cluster must converge to the requested state and remain stable.

pub mod bugs;
mod checker;
pub mod fleet;
pub mod guest_cluster;
pub mod history;
pub mod outage;
mod plan;
pub mod rollout;
pub mod scale;
pub mod scenario;
pub mod tally;
mod world;

pub use bugs::InjectedBug;
pub use history::{Outcome, Scope, Variant};
