//! The shutdown of a whole cluster (decision 37).

use serde::{Deserialize, Serialize};

use crate::{Millis, Timestamp};

/// It keeps all guests down. No machine goes off because of it alone, so none does so again when the power is back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterShutdown {
    /// Entry time of its beginning.
    pub since: Timestamp,
    /// From then on, guests that still run are forced off.
    pub deadline: Timestamp,
    /// Entry time at which the machines were told to switch off.
    pub powered_off_at: Option<Timestamp>,
    /// Whether the machines are to stay on. Only an operator ends such a shutdown.
    pub is_for_guests_only: bool,
    /// The end of an operator's suspension of failover, which that of the shutdown has replaced.
    pub earlier_suspension: Option<Timestamp>,
}

impl ClusterShutdown {
    pub const MAX_DURATION: Millis = Millis::seconds(86_400);
}
