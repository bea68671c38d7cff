//! Guest clusters: the duty that makes each true with ordinary objects, and their status (decision 21).
//!
//! ```text
//!   port ─► Findings ─► plan ─► nodes and stages, committed ─► next action ─► port
//! ```
//!
//! Whatever cannot be undone in a guest is first committed as the stage of a node. So a new leader, which has no findings,
//! continues where the last one stopped, and a late call of that one does only what is still wanted.

mod actions;
mod backups;
mod balancing;
mod duty;
mod findings;
pub(crate) mod parts;
mod plan;
mod port;
mod progress;
mod removal;
mod status;
mod token;

pub use duty::GuestClusters;
pub use port::{
    AddonAccess, BackupOrder, BootFacts, EtcdMember, GuestAccess, GuestAction, GuestPort, NodeConsole, Survey,
    SurveyedNode,
};
pub use status::status;
pub use token::{account_of_token, cluster_of_autoscaler};

#[cfg(test)]
mod tests;
