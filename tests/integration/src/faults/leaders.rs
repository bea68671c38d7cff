//! Records the leader of each term by polling all members continuously.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use berth_linearizability::Timestamp;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Cluster;

/// Polling interval for each member.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The leader of each term, and when it was first seen.
pub(super) type LeadersByTerm = BTreeMap<u64, (String, Timestamp)>;

/// Tasks that poll the members.
pub(super) struct LeaderMonitor {
    current_leader: watch::Receiver<Option<usize>>,
    leaders_by_term: Arc<Mutex<LeadersByTerm>>,
    polling_tasks: JoinSet<()>,
}

impl LeaderMonitor {
    pub(super) fn start(cluster: &Arc<Cluster>, started: Instant) -> Self {
        let terms = Arc::new(Mutex::new(LeadersByTerm::new()));
        let (sender, known) = watch::channel(None);
        let sender = Arc::new(sender);
        let mut watching = JoinSet::new();
        for api in cluster.connect_to_members(Duration::from_secs(1)) {
            let (cluster, terms, sender) = (Arc::clone(cluster), Arc::clone(&terms), Arc::clone(&sender));
            watching.spawn(async move {
                let mut ticks = tokio::time::interval(POLL_INTERVAL);
                loop {
                    ticks.tick().await;
                    if let Some((term, leader)) = cluster.leader_known_by(&api).await {
                        let mut terms = terms.lock().unwrap_or_else(PoisonError::into_inner);
                        let now = timestamp_since(started);
                        terms.entry(term).or_insert_with(|| (leader, now));
                        let newest = terms.last_key_value().map(|(_, (leader, _))| leader.clone());
                        let place = newest.and_then(|leader| cluster.members().iter().position(|name| *name == leader));
                        sender.send_if_modified(|known| std::mem::replace(known, place) != place);
                    }
                }
            });
        }
        Self { current_leader: known, leaders_by_term: terms, polling_tasks: watching }
    }

    /// Index of the current leader among the members, by the latest known term.
    pub(super) fn current_leader(&self) -> watch::Receiver<Option<usize>> {
        self.current_leader.clone()
    }

    /// Stops polling and returns the leaders of all terms.
    pub(super) async fn finish(mut self) -> LeadersByTerm {
        self.polling_tasks.shutdown().await;
        let terms = self.leaders_by_term.lock().unwrap_or_else(PoisonError::into_inner);
        terms.clone()
    }
}

/// Nanoseconds since the run began.
pub(super) fn timestamp_since(started: Instant) -> Timestamp {
    u64::try_from(started.elapsed().as_nanos()).expect("a run takes less than 584 years")
}
