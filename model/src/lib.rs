//! Domain types of Berth and their validation: no async code, no I/O, no wire or storage format.
//!
//! All other crates use these types. Four terms are always distinguished: a `VmSpecArgs` is what a user requested, an
//! `Assignment` what the controller chose, an `Observed` what a host found, and a `Status` what users read.
//!
//! Nothing here reads the clock, generates random numbers or accesses files. Such values are arguments, so that
//! simulations and the real programs use the same rules.

pub mod access;
pub mod actor;
pub mod ceph;
pub mod condition;
pub mod credential;
pub mod epoch;
pub mod failover;
pub mod guest_cluster;
pub mod host;
pub mod id;
pub mod image;
pub mod instancetype;
pub mod kube;
pub mod login;
pub mod meta;
pub mod mobility;
pub mod name;
pub mod network;
pub mod placement;
pub mod problem;
pub mod project;
pub mod sealed;
pub mod secret;
pub mod selector;
pub mod session;
pub mod settings;
pub mod storage;
#[cfg(feature = "testing")]
pub mod testing;
pub mod time;
mod time_zone;
pub mod units;
pub mod update;
pub mod vm;
pub mod volume;

pub use actor::{Actor, ActorRole};
pub use condition::{Condition, ConditionStatus};
pub use epoch::{Epoch, Generation, Incarnation, Revision, Stamp, Term};
pub use id::{BootId, ClusterId, HostUid, ImageUid, NetworkUid, RequestId, Uid, VmUid, VolumeUid};
pub use meta::Meta;
pub use name::Name;
pub use sealed::Sealed;
pub use time::{Millis, Moment, Timestamp};
pub use time_zone::TimeZone;
pub use units::{Bytes, PageSize};
