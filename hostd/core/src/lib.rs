//! Decisions of a host, without I/O: session, plan and ledger.
//!
//! `berth-hostd` does the I/O, stores the ledger and executes the steps. Every decision is made here, by functions over
//! values, so that the simulation runs exactly this code. [`agent::Agent`] combines all parts.

pub mod agent;
pub mod backend;
pub mod balloons;
pub mod clock;
pub mod device;
pub mod expected_nics;
pub mod guest_cores;
pub mod history;
pub mod hotplug;
pub mod journal;
pub mod keeper;
pub mod layers;
pub mod ledger;
pub mod migration;
pub mod plan;
pub mod priority;
pub mod record;
pub mod report;
pub mod session;
pub mod shared_cpus;
pub mod step;

#[cfg(test)]
mod testing;
