//! Replicated state machine: applies commands and returns results and changes, the same on every member.
//!
//! [`apply::apply`] uses no clock, randomness, floating point, hash order, I/O or member role (invariant: Deterministic
//! apply). A committed command neither fails nor panics: a rejection is a value, [`Rejection`]. `apply` checks
//! everything again that matters for safety, because admission may have read an older state (invariant: Apply rechecks
//! admission).
//!
//! The state consists of persistent maps. So snapshots and readers get cheap clones, and `apply` never waits for them.
//! Every changed object gets the next [`berth_model::Revision`]; a command that changes nothing uses none.

mod access;
pub mod apply;
pub mod backup;
pub mod budgets;
pub mod ceph;
pub mod claims;
pub mod cluster;
pub mod command;
pub mod contested_volumes;
pub mod digest;
pub mod drains;
pub mod failover;
pub mod guest_clusters;
mod hash;
pub mod history;
mod host_kinds;
pub mod invariants;
pub mod ipam;
mod kinds;
pub mod kube;
pub mod ledger;
pub mod logins;
pub mod mobility;
pub mod network_objects;
pub mod outcome;
mod policy_use;
mod projects;
pub mod record;
pub mod requests;
pub mod restore;
pub mod settings;
pub mod storage;
pub mod table;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod time;
mod token_index;
pub mod updates;
mod volumes;

pub use access::authorise_command as may_ask;
pub use cluster::{Cluster, ClusterInfo, PlanningBasis, UnfencedReason};
pub use command::{Batch, Body, Command, HostFacts, HostPatch, LabelChanges, MoveProposal, NewNetwork, Precondition};
pub use digest::{Checkpoint, Digest};
pub use ipam::Ipam;
pub use kinds::ObjectVersions;
pub use ledger::{HostBookings, MilliCpus, Shortage};
pub use outcome::{Change, CommandAnswer, Outcome, Rejection};
pub use volumes::VolumeObstacle;
