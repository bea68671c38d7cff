//! What the leader and a machine exchange about an update.

use serde::{Deserialize, Serialize};

use crate::Timestamp;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UpdateMethod {
    /// It has no update command, or its daemon is of release 0.2.
    #[default]
    None,
    Image,
    Command,
}

/// A machine executes an order once, however often it receives it. The names of the fields are keys in its files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpdateOrder {
    pub id: String,
    /// May be empty for an update command.
    pub version: String,
    pub is_rollback: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OrderProgress {
    Installing,
    /// The machine goes down, or has not yet accepted the version that it has started.
    Restarting,
    Executed,
    Failed(String),
}

/// What a daemon says about its machine.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct System {
    pub method: UpdateMethod,
    /// Of the system image, or else of the daemon.
    pub version: String,
    /// From a host: the controller on the same machine.
    pub controller: Option<String>,
    pub clock: Option<Timestamp>,
    /// The last order, by its ID.
    pub order: Option<(String, OrderProgress)>,
}

impl System {
    /// Whether it may go down at any moment.
    pub const fn is_updating(&self) -> bool {
        matches!(self.order, Some((_, OrderProgress::Installing | OrderProgress::Restarting)))
    }
}
