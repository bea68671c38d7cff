//! A replicated log for any deterministic state machine, which has the same state on every member.
//!
//! A program calls [`open`] with a [`StateMachine`], a data directory and a [`Connector`] to the other members. It gets
//! a [`Handle`] for proposals and reads, and a [`Service`] that answers the other members. The crate uses openraft for
//! consensus, its own write-ahead log for storage, and tonic over streams that the caller authenticates. None of these
//! appears in the interface.
//!
//! ```text
//! Handle ─ propose ─▶ leader ─ log, majority, fdatasync ─▶ StateMachine::apply ─▶ answer
//!        ─ read_barrier ─▶ leader's read index ─▶ wait until applied here ─▶ read
//! ```
//!
//! Members can be changed at run time ([`Handle::add_member`], [`Handle::promote_member`], [`Handle::remove_member`],
//! [`Handle::replace_member`]), and the log is compacted into snapshots. [`open_supervised`] reopens a member when its disk works
//! again. [`recover_state`] and [`create_from_state`] create a new cluster from the data directory of one member.
//!
//! The guarantee of this crate: an acknowledged change is on the disks of a majority and is never lost; a rejected
//! change is never made; a change whose outcome cannot be determined is reported as unknown.

#![warn(missing_docs)]

mod apply;
mod error;
mod exporter;
#[cfg(test)]
mod faulty_engine;
mod handle;
mod local;
mod machine;
mod maintenance;
mod membership;
mod metrics;
mod net;
mod offline;
mod open;
mod options;
mod role_changes;
mod runtime;
mod slot;
mod snapshot;
mod status;
mod store;
mod supervise;
#[cfg(feature = "testing")]
pub mod testing;
mod types;

pub use bytes::Bytes;

pub use apply::run_blocking;
pub use error::{MembershipError, OpenError, ProposeError, ReadError, Refusal, RefusalKind, ServeError, TransferError};
pub use exporter::Metrics;
pub use handle::Handle;
pub use machine::{BoxError, Entry, StateMachine};
pub use net::service::Service;
pub use offline::{RecoveredState, create_from_state, recover_state};
pub use open::open;
pub use options::{
    ByteStream, Connector, DEFAULT_MAX_PAYLOAD_BYTES, DEFAULT_MAX_STORE_BYTES, DEFAULT_MIN_FREE_BYTES,
    MAX_PAYLOAD_BYTES, Member, NewMember, Options, PeerStream, ReadMode, SnapshotPolicy, Timing,
};
pub use status::{Leadership, LogStats, MemberStatus, ServiceState, Status, TransferProgress, VotingRole, Warning};
pub use store::directory::EXTRA_DIR;
pub use supervise::open_supervised;

/// Descriptors of the protocol between members, to check its compatibility: members of two versions communicate during
/// an upgrade.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
