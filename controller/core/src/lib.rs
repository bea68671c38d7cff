//! The decisions of the controller, mostly without I/O, and the [`Control`] handle that every API uses.
//!
//! All APIs use only [`Control`], so an object means the same in each of them. Decisions are functions of values:
//! [`admit`] turns a request into a command or an error, [`desired`] computes what a host must run, [`status`]
//! computes what users read, and [`session::HostSession`] is the controller's side of a host session. Code that
//! waits, sends and proposes is kept small.

pub mod admit;
pub mod backups;
pub mod browse;
pub mod capacity;
pub mod ceph;
pub mod checkpoints;
pub mod clock;
pub mod cpu_baseline;
pub mod credentials;
pub mod desired;
pub mod drain;
pub mod error;
pub mod events;
pub mod failover;
pub mod guest_cluster;
pub mod handle;
pub mod handshake;
pub mod hosts;
#[cfg(any(test, feature = "testing"))]
pub mod in_memory;
pub mod leader;
pub mod liveness;
pub mod lockout;
pub mod logins;
pub mod metrics;
pub mod network;
mod other_machines;
pub mod ports;
pub mod problems;
pub mod publish;
pub mod reader;
pub mod rebalance;
pub mod reconcile;
mod report_limits;
pub mod sealing;
pub mod selector;
pub mod session;
pub mod settings;
pub mod single_sign_on;
pub mod status;
pub mod storage;
#[cfg(test)]
mod testing;
pub mod update;
pub mod watch_cache;
pub mod web_sessions;

pub use error::{Error, ErrorKind};
pub use handle::{Answer, Caller, Consistency, Control, Draft, DryRun, PlannedVm, Rebalanced};
pub use ports::{Consensus, ConsensusError, Environment, Leadership, Seal};
pub use publish::{Publisher, StateReaders};
