//! Waits until the role, the leader or the membership of a member changes.
//!
//! openraft's server metrics have these, but on a follower they also change with each message from the leader.

use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;

use crate::apply::Raft;
use crate::types::Types;

/// The Raft core has ended, so nothing will change any more.
#[derive(Debug)]
pub(crate) struct Ended;

pub(crate) struct RoleChanges {
    metrics: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    seen: RaftServerMetrics<Types>,
}

impl RoleChanges {
    /// Reports the changes from now on.
    pub(crate) fn of(raft: &Raft) -> Self {
        let mut metrics = raft.server_metrics();
        let seen = metrics.borrow_and_update().clone();
        Self { metrics, seen }
    }

    /// No change is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Result<(), Ended> {
        loop {
            self.metrics.changed().await.map_err(|_| Ended)?;
            let now = self.metrics.borrow_and_update();
            let is_same = (now.vote, now.state, now.current_leader, now.membership_config.log_id())
                == (self.seen.vote, self.seen.state, self.seen.current_leader, self.seen.membership_config.log_id());
            if !is_same {
                self.seen = now.clone();
                return Ok(());
            }
        }
    }
}
