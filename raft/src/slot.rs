//! Holds the current instance of a member for its handle and service: a supervisor may have reopened it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use openraft::Instant as _;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::local::{LocalMember, SILENCE_LIMIT};
use crate::maintenance;
use crate::metrics::MetricsRecorder;
use crate::role_changes::RoleChanges;
use crate::status::{Leadership, MemberStatus, ServiceState, Status, VotingRole, Warning, millis};
use crate::types::RaftMetrics;

/// A member across all its openings.
pub(crate) struct MemberSlot {
    /// Set by the first opening, before the slot is shared.
    current: OnceLock<RwLock<Arc<LocalMember>>>,
    /// Why the member is not open, if it has failed.
    failure: Mutex<Option<String>>,
    leadership: watch::Sender<Leadership>,
    closed: CancellationToken,
    pub(crate) metrics_recorder: Arc<MetricsRecorder>,
}

impl MemberSlot {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            current: OnceLock::new(),
            failure: Mutex::default(),
            leadership: watch::Sender::default(),
            closed: CancellationToken::new(),
            metrics_recorder: Arc::default(),
        })
    }

    /// The current instance of the member.
    pub(crate) fn local_member(&self) -> Arc<LocalMember> {
        let current = self.current.get().expect("a slot is filled before it is shared");
        Arc::clone(&current.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sets the newly opened instance, and starts its background tasks.
    pub(crate) fn set_member(self: &Arc<Self>, local: Arc<LocalMember>) {
        let current = self.current.get_or_init(|| RwLock::new(Arc::clone(&local)));
        *current.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&local);
        *self.failure.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.publish_leadership(&local);
        berth_telemetry::tasks::spawn("maintenance of the log", maintenance::run(Arc::clone(&local)));
        berth_telemetry::tasks::spawn("leadership of the log", watch_leadership(Arc::clone(self), local));
    }

    /// Records why the member is not open.
    pub(crate) fn record_failure(&self, reason: String) {
        *self.failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(reason);
    }

    pub(crate) fn state(&self, local: &LocalMember, metrics: &RaftMetrics) -> ServiceState {
        match local.state(metrics) {
            ServiceState::Running => ServiceState::Running,
            state => {
                let failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
                failure.filter(|_| !self.closed.is_cancelled()).map_or(state, ServiceState::Failed)
            }
        }
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// The state of the cluster as this member sees it.
    pub(crate) fn status(&self) -> Status {
        let local = &self.local_member();
        let metrics = local.metrics();
        let state = self.state(local, &metrics);
        let leader = (state == ServiceState::Running).then(|| local.current_leader(&metrics)).flatten();
        let membership = metrics.membership_config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let leads = leader.as_ref().is_some_and(|leader| leader.id == local.id);
        let members: Vec<_> = membership
            .nodes()
            .map(|(&id, address)| {
                let is_self = id == local.id;
                let replicated = match &metrics.replication {
                    Some(_) if leads && is_self => metrics.last_log_index,
                    Some(progress) if leads => progress.get(&id).copied().flatten().map(|log| log.index),
                    Some(_) | None => None,
                };
                let last_heartbeat =
                    metrics.heartbeat.as_ref().and_then(|last_heartbeat| last_heartbeat.get(&id)).copied().flatten();
                MemberStatus {
                    member: address.to_member(id),
                    role: if voters.contains(&id) { VotingRole::Voter } else { VotingRole::Learner },
                    is_leader: leader.as_ref().is_some_and(|leader| leader.id == id),
                    replicated_index: replicated,
                    silent_ms: if !leads {
                        None
                    } else if is_self {
                        Some(0)
                    } else {
                        last_heartbeat.map(|at| millis(at.elapsed()))
                    },
                    replaces: address.replaces,
                    has_lost_data: leads && local.peers.has_lost_data(id),
                    snapshot_progress: if leads { local.peers.snapshot_progress(id) } else { None },
                }
            })
            .collect();
        let is_changing = membership.get_joint_config().len() > 1;
        let full = local.full_reason();
        let mut warnings = Warning::of(&members, is_changing);
        let slow =
            self.metrics_recorder.slow_barrier_median().map(|median| Warning::SlowDisk { median_ms: millis(median) });
        let full_warning = full.clone().map(|reason| Warning::Full { reason });
        warnings.extend(slow.into_iter().chain(full_warning));
        Status {
            id: local.id,
            state,
            term: metrics.current_term,
            leader,
            members,
            last_log_index: metrics.last_log_index,
            committed_index: metrics.local_committed.map(|id| id.index),
            applied_index: metrics.last_applied.map(|id| id.index),
            snapshot_index: metrics.snapshot.map(|id| id.index),
            purged_index: metrics.purged.map(|id| id.index),
            snapshot_progress: local.snapshots.receive_progress(),
            log_bytes: local.log_bytes(),
            snapshot_bytes: local.snapshots.newest_snapshot_bytes(),
            full_reason: full,
            warnings,
        }
    }

    /// Prevents any further reopening.
    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    pub(crate) async fn wait_until_closed(&self) {
        self.closed.cancelled().await;
    }

    /// Publishes the leadership if it has changed.
    fn publish_leadership(&self, local: &Arc<LocalMember>) {
        if !Arc::ptr_eq(local, &self.local_member()) {
            return;
        }
        let next = current_leadership(&local.metrics(), local);
        self.leadership.send_if_modified(|now| {
            if *now == next {
                return false;
            }
            if now.leader != next.leader {
                self.metrics_recorder.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            *now = next;
            true
        });
    }
}

/// Publishes changes of the leadership until the Raft core ends.
async fn watch_leadership(slot: Arc<MemberSlot>, local: Arc<LocalMember>) {
    let mut changes = RoleChanges::of(&local.raft);
    slot.publish_leadership(&local);
    // The loss of a majority is detected by time, not by a change of the metrics.
    while let Ok(Ok(())) | Err(_) = timeout(SILENCE_LIMIT / 4, changes.next()).await {
        slot.publish_leadership(&local);
    }
    local.mark_ended();
    slot.publish_leadership(&local);
}

fn current_leadership(metrics: &RaftMetrics, local: &LocalMember) -> Leadership {
    let leader = (local.state(metrics) == ServiceState::Running).then(|| local.current_leader(metrics)).flatten();
    let is_leader = metrics.state.is_leader() && leader.as_ref().is_some_and(|leader| leader.id == local.id);
    Leadership { term: metrics.current_term, leader, is_leader }
}
