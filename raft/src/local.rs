//! The running member, shared by its handle, service and maintenance task. Contains the operations that only the leader
//! performs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, Fatal, LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{ChangeMembers, Instant as _, ReadPolicy};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::apply::Raft;
use crate::error::{MembershipError, ProposeError, ReadError, Refusal, RefusalKind, TransferError};
use crate::membership::{self, ChangeDecision, LeaderView, MemberState, MembershipChange};
use crate::metrics::MetricsRecorder;
use crate::net::convert::{id_from_wire, id_to_wire};
use crate::net::peers::Peers;
use crate::net::proto;
use crate::options::{Member, ReadMode};
use crate::snapshot::SnapshotStore;
use crate::status::ServiceState;
use crate::store::files::free_bytes;
use crate::store::log::{LogCloser, LogStatsReader, run_blocking_io};
use crate::types::{LogId, MemberInfo, Payload, RaftMetrics};

/// A member that has not responded for longer than this counts as unresponsive.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_secs(1);

/// Interval at which a blocked membership change is retried.
const CHANGE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A member can take over the leadership only if it is at most this many entries behind: the cluster accepts no writes
/// until it has caught up.
const MAX_TRANSFER_LAG: u64 = 1000;

pub(crate) struct LocalMember {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) max_payload_bytes: usize,
    /// Maximum age of the last confirmation by a majority for a lease read.
    pub(crate) read_lease: Duration,
    /// A leader without a response from a majority for this long no longer reports itself as the leader, because there
    /// may be another one.
    pub(crate) lead_lease: Duration,
    /// Held during a membership change.
    pub(crate) membership_change_lock: tokio::sync::Mutex<()>,
    /// Index of the last applied entry; the channel closes when the state machine is dropped.
    pub(crate) applied: watch::Receiver<Option<u64>>,
    pub(crate) metrics_recorder: Arc<MetricsRecorder>,
    /// Why the store counts as full; `None` while it accepts proposals.
    full_reason: Mutex<Option<String>>,
    is_full: AtomicBool,
    /// Why the state machine failed, if it did; then reopening the member would not help.
    state_machine_failure: Arc<OnceLock<String>>,
    pub(crate) log_stats: LogStatsReader,
    store_limits: StoreLimits,
    /// Held during closing, so that concurrent calls of `close` wait until it is complete.
    closer: tokio::sync::Mutex<Option<LogCloser>>,
    /// Whether the Raft core ended without reporting a reason.
    has_ended: AtomicBool,
    /// Whether [`Self::close`] has stopped a running Raft core.
    was_shut_down: AtomicBool,
    /// Why the cluster excluded this member, if it did.
    exclusion_reason: Mutex<Option<String>>,
    opened_at: Instant,
    /// Time of the last message from a leader, in milliseconds since the opening.
    last_leader_contact_ms: AtomicU64,
}

/// Where to send requests for the leader.
pub(crate) enum LeaderLocation {
    Local,
    Remote(Member),
    Unknown,
}

/// Target of a leadership transfer.
enum TransferTarget {
    ThisMember(Member),
    OtherMember(u64),
}

/// The arguments of [`LocalMember::new`].
pub(crate) struct LocalMemberParts {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) max_payload_bytes: usize,
    /// The maximum of [`Timing::election`](crate::Timing::election).
    pub(crate) max_election_timeout: Duration,
    pub(crate) closer: LogCloser,
    pub(crate) applied: watch::Receiver<Option<u64>>,
    pub(crate) metrics_recorder: Arc<MetricsRecorder>,
    pub(crate) state_machine_failure: Arc<OnceLock<String>>,
    pub(crate) log_stats: LogStatsReader,
    pub(crate) store_limits: StoreLimits,
}

/// Disk space limits of the store.
pub(crate) struct StoreLimits {
    pub(crate) data_dir: PathBuf,
    pub(crate) max_store_bytes: u64,
    pub(crate) min_free_bytes: u64,
}

impl LocalMember {
    pub(crate) fn new(parts: LocalMemberParts) -> Self {
        let LocalMemberParts {
            id,
            raft,
            snapshots,
            peers,
            max_payload_bytes,
            max_election_timeout: election,
            closer,
            ..
        } = parts;
        let LocalMemberParts { applied, metrics_recorder, state_machine_failure, log_stats, store_limits, .. } = parts;
        Self {
            id,
            raft,
            snapshots,
            peers,
            max_payload_bytes,
            // Members grant no vote to another candidate for the maximum election timeout after a message from the
            // leader.
            read_lease: election / 2,
            lead_lease: election * 2,
            membership_change_lock: tokio::sync::Mutex::new(()),
            applied,
            metrics_recorder,
            full_reason: Mutex::new(None),
            is_full: AtomicBool::new(false),
            state_machine_failure,
            log_stats,
            store_limits,
            closer: tokio::sync::Mutex::new(Some(closer)),
            has_ended: AtomicBool::new(false),
            was_shut_down: AtomicBool::new(false),
            exclusion_reason: Mutex::new(None),
            opened_at: Instant::now(),
            last_leader_contact_ms: AtomicU64::new(0),
        }
    }

    pub(crate) fn metrics(&self) -> RaftMetrics {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.clone()
    }

    pub(crate) fn state(&self, metrics: &RaftMetrics) -> ServiceState {
        match &metrics.running_state {
            Ok(()) if self.has_ended.load(Ordering::Acquire) => {
                ServiceState::Failed("the Raft core stopped unexpectedly".to_owned())
            }
            Ok(()) => self.lock_excluded().clone().map_or(ServiceState::Running, ServiceState::Excluded),
            Err(Fatal::Stopped) if self.was_shut_down.load(Ordering::Acquire) => ServiceState::Stopped,
            // The core also stops like this if it misses the task that applies entries before it hears of its error.
            Err(Fatal::Stopped) => {
                let reason = self.state_machine_failure.get().map_or("the state machine stopped", String::as_str);
                ServiceState::Failed(reason.to_owned())
            }
            Err(fatal) => ServiceState::Failed(fatal.to_string()),
        }
    }

    /// Why this member has stopped, if it has.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match self.state(&metrics) {
            ServiceState::Running => None,
            ServiceState::Stopped => Some("it was shut down".to_owned()),
            ServiceState::Failed(reason) | ServiceState::Excluded(reason) => Some(reason),
        }
    }

    /// Records that the Raft core has ended.
    pub(crate) fn mark_ended(&self) {
        self.has_ended.store(true, Ordering::Release);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    fn lock_excluded(&self) -> std::sync::MutexGuard<'_, Option<String>> {
        self.exclusion_reason.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops this member from serving and from starting elections, because the cluster excluded it for this reason.
    pub(crate) fn mark_excluded(&self, reason: String) {
        let mut excluded = self.lock_excluded();
        if excluded.is_none() {
            tracing::error!(reason, "this member is excluded from the cluster");
            self.raft.runtime_config().elect(false);
            *excluded = Some(reason);
        }
    }

    /// Whether the cluster has excluded this member.
    pub(crate) fn is_excluded(&self) -> bool {
        self.lock_excluded().is_some()
    }

    /// Records that a leader sent a message to this member.
    pub(crate) fn record_leader_contact(&self) {
        let now = u64::try_from(self.opened_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_leader_contact_ms.store(now, Ordering::Relaxed);
    }

    /// Time since the last message from a leader.
    pub(crate) fn time_since_leader_contact(&self) -> Duration {
        self.opened_at
            .elapsed()
            .saturating_sub(Duration::from_millis(self.last_leader_contact_ms.load(Ordering::Relaxed)))
    }

    /// Whether a majority responded to this leader recently.
    pub(crate) fn has_quorum_contact(&self, metrics: &RaftMetrics) -> bool {
        metrics.last_quorum_acked.as_ref().is_some_and(|acked| acked.elapsed() < self.lead_lease)
            || metrics.membership_config.membership().voter_ids().eq([self.id])
    }

    /// The leader as this member knows it. A leader that cannot reach a majority does not count.
    pub(crate) fn current_leader(&self, metrics: &RaftMetrics) -> Option<Member> {
        let id = metrics.current_leader?;
        if id == self.id && metrics.state.is_leader() && !self.has_quorum_contact(metrics) {
            return None;
        }
        metrics.membership_config.membership().get_node(&id).map(|address| address.to_member(id))
    }

    pub(crate) fn leader_location(&self) -> LeaderLocation {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match metrics.current_leader {
            None => LeaderLocation::Unknown,
            Some(id) if id == self.id => LeaderLocation::Local,
            Some(id) => match metrics.membership_config.membership().get_node(&id) {
                Some(address) => LeaderLocation::Remote(address.to_member(id)),
                None => LeaderLocation::Unknown,
            },
        }
    }

    /// All members but this one.
    pub(crate) fn other_members(&self) -> Vec<Member> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.filter(|(id, _)| **id != self.id).map(|(id, address)| address.to_member(*id)).collect()
    }

    /// The state of the members as the leader sees them; `None` if this member is not the leader.
    pub(crate) fn leader_view(&self) -> Option<LeaderView> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let progress = metrics.replication.as_ref().filter(|_| metrics.state.is_leader())?;
        let membership = metrics.membership_config.membership();
        // A removed leader only waits for its successor.
        membership.get_node(&self.id)?;
        let member = |(&id, address): (&u64, &MemberInfo)| {
            let is_self = id == self.id;
            let last_heartbeat =
                metrics.heartbeat.as_ref().and_then(|last_heartbeat| last_heartbeat.get(&id)).copied().flatten();
            let replicated = if is_self {
                metrics.last_log_index
            } else {
                progress.get(&id).copied().flatten().map(|log| log.index)
            };
            let member = MemberState {
                info: address.clone(),
                replicated_index: replicated,
                is_responsive: is_self || last_heartbeat.is_some_and(|at| at.elapsed() < SILENCE_LIMIT),
                has_lost_data: self.peers.has_lost_data(id),
            };
            (id, member)
        };
        Some(LeaderView {
            leader: self.id,
            last_log_index: metrics.last_log_index.unwrap_or_default(),
            members: membership.nodes().map(member).collect::<BTreeMap<_, _>>(),
            voters: membership.get_joint_config().last().cloned().unwrap_or_default(),
            has_committed_entries: metrics.local_committed.is_some_and(|id| id.index > 0),
            is_membership_committed: metrics.membership_config.log_id() == metrics.committed_membership_config.log_id(),
            is_joint: membership.get_joint_config().len() > 1,
        })
    }

    /// The request that asks other members whether this one is still a member; `None` if it has no membership yet.
    pub(crate) fn membership_query(&self) -> Option<proto::StandingRequest> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (_, address) = metrics.membership_config.membership().nodes().next()?;
        let membership = metrics.membership_config.log_id().map(id_to_wire);
        Some(proto::StandingRequest { member: self.id, lineage: address.lineage, membership })
    }

    /// Checks whether the sender was removed; returns the reason if so. Only a later, committed membership with the
    /// same lineage proves a removal.
    pub(crate) fn removal_reason(&self, request: proto::StandingRequest) -> Option<String> {
        let proto::StandingRequest { member, lineage, membership: peer_membership } = request;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let own_membership = &metrics.committed_membership_config;
        let (_, address) = own_membership.membership().nodes().next()?;
        let peer_membership: Option<LogId> = peer_membership.map(id_from_wire);
        let was_removed = address.lineage == lineage
            && *own_membership.log_id() > peer_membership
            && own_membership.membership().get_node(&member).is_none();
        was_removed.then(|| {
            "this member was removed from the cluster; stop it, or add it again with an empty directory".to_owned()
        })
    }

    /// Stops this member; afterwards its directory can be opened again.
    pub(crate) async fn close(&self) {
        if self.metrics().running_state.is_ok() {
            self.was_shut_down.store(true, Ordering::Release);
        }
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "the Raft core did not shut down cleanly");
        }
        // Aborts a snapshot that is being written: from now on nothing may change in the directory.
        let snapshots = Arc::clone(&self.snapshots);
        let close = move || {
            snapshots.close();
            Ok(())
        };
        drop(run_blocking_io(close).await);
        let mut closer = self.closer.lock().await;
        if let Some(closer) = closer.take() {
            closer.close().await;
        }
    }

    /// Whether reopening this member would not help.
    pub(crate) fn is_unrecoverable(&self) -> bool {
        self.state_machine_failure.get().is_some()
    }

    /// Size of the log on disk in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log_stats.bytes()
    }

    /// Why the store rejects proposals; `None` if it accepts them.
    pub(crate) fn full_reason(&self) -> Option<String> {
        self.full_reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Checks the disk space limits. Returns whether the disk is full: another member's disk may not be, whereas all
    /// members have a store of about the same size.
    pub(crate) fn check_space(&self) -> bool {
        let StoreLimits { data_dir, max_store_bytes, min_free_bytes } = &self.store_limits;
        let used = self.log_bytes().saturating_add(self.snapshots.newest_snapshot_bytes());
        // If this query fails, the next write reports the error of the disk.
        let free = free_bytes(data_dir).unwrap_or(u64::MAX);
        let reason = if used > *max_store_bytes {
            Some(format!(
                "the log and snapshot of this member use {used} bytes, more than the limit of {max_store_bytes} bytes; find the client that makes many or large changes, and delete no files in the data directory"
            ))
        } else if free < *min_free_bytes {
            Some(format!(
                "only {free} bytes are free on the disk of {}, but {min_free_bytes} bytes are required; free up disk space",
                data_dir.display()
            ))
        } else {
            None
        };
        let mut full = self.full_reason.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_full.store(reason.is_some(), Ordering::Release);
        if full.is_some() != reason.is_some() {
            match &reason {
                Some(reason) => tracing::error!(
                    reason,
                    "no space left for the log: this member rejects changes while it is the leader"
                ),
                None => tracing::info!("the log has enough space again: this member no longer rejects changes"),
            }
        }
        *full = reason;
        full.is_some() && used <= *max_store_bytes
    }

    /// Creates a snapshot if one is due, and purges entries that it contains if they are large.
    pub(crate) async fn compact(&self) {
        // A new snapshot invalidates a partly sent older one, and purges the entries that follow it.
        let is_due = self.snapshots.is_due() && (!self.peers.is_sending_snapshot() || self.snapshots.is_overdue());
        // If the store is full, the log itself may be the cause.
        let is_squeezed = self.is_full.load(Ordering::Acquire) && self.snapshots.trigger.is_worth_compacting();
        // A snapshot that does not fit on the disk would stop this member. While the disk is full, proposals are
        // rejected and the log stays.
        let fits =
            || free_bytes(&self.store_limits.data_dir).is_ok_and(|free| free > self.snapshots.newest_snapshot_bytes());
        // If the Raft core has ended, the supervisor detects it.
        if (is_due || is_squeezed) && fits() {
            let _ = self.raft.trigger().snapshot().await;
        }
        let (snapshot, purged) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.snapshot.map(|id| id.index), metrics.purged.map(|id| id.index))
        };
        if let Some(upto) = snapshot.and_then(|snapshot| self.snapshots.trigger.purgeable_up_to(snapshot))
            && Some(upto) > purged
            && !self.peers.is_sending_snapshot()
        {
            let _ = self.raft.trigger().purge_log(upto).await;
        }
    }

    /// Proposes on this member; returns [`ProposeError::NoLeader`] if it is not the leader.
    pub(crate) async fn propose_as_leader(&self, payload: Bytes, time_limit: Duration) -> Result<Bytes, ProposeError> {
        if let Some(reason) = self.stop_reason() {
            return Err(ProposeError::Stopped { reason });
        }
        let (size, limit) = (payload.len(), self.max_payload_bytes);
        if size > limit {
            return Err(ProposeError::TooLarge { size, limit });
        }
        if self.is_full.load(Ordering::Acquire)
            && let Some(reason) = self.full_reason()
        {
            return Err(ProposeError::Full { reason });
        }
        let unknown = |reason: String| Err(ProposeError::OutcomeUnknown { reason });
        let started = Instant::now();
        match timeout(time_limit, self.raft.client_write(Payload(payload))).await {
            Ok(Ok(response)) => {
                self.metrics_recorder.proposal_durations.observe(started.elapsed());
                Ok(response.data)
            }
            Ok(Err(RaftError::APIError(error))) => match error {
                ClientWriteError::ForwardToLeader(_) => Err(ProposeError::NoLeader),
                ClientWriteError::LogEntryDiscarded(_) => unknown("another leader took over".to_owned()),
                ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_) => {
                    unknown(error.to_string())
                }
            },
            Ok(Err(RaftError::Fatal(fatal))) => unknown(format!("the leader stopped: {fatal}")),
            Err(_) => unknown("a majority of the members did not confirm it in time".to_owned()),
        }
    }

    /// Index up to which a reader must have applied the log; returns [`ReadError::NoLeader`] if this member is not the
    /// leader.
    pub(crate) async fn read_index_as_leader(&self, mode: ReadMode, time_limit: Duration) -> Result<u64, ReadError> {
        if let Some(reason) = self.stop_reason() {
            return Err(ReadError::Stopped { reason });
        }
        let option = match mode {
            ReadMode::Index => LinearizerOption::from(ReadPolicy::ReadIndex),
            ReadMode::Lease => LinearizerOption::new(Some(self.read_lease), true),
        };
        match timeout(time_limit, self.raft.get_read_linearizer(option)).await {
            Ok(Ok(read)) => Ok(read.read_log_id().index()),
            Ok(Err(RaftError::APIError(
                LinearizableReadError::ForwardToLeader(_) | LinearizableReadError::QuorumNotEnough(_),
            )))
            | Err(_) => Err(ReadError::NoLeader),
            Ok(Err(RaftError::Fatal(fatal))) => Err(ReadError::Stopped { reason: fatal.to_string() }),
        }
    }

    /// Changes the members; returns [`MembershipError::NoLeader`] if this member is not the leader. Waits for obstacles
    /// that are temporary.
    pub(crate) async fn change_membership_as_leader(
        &self,
        change: &MembershipChange,
        timeout: Duration,
    ) -> Result<Member, MembershipError> {
        if let Some(reason) = self.stop_reason() {
            return Err(MembershipError::Stopped { reason });
        }
        let deadline = Instant::now() + timeout;
        // A new leader has not received responses from all members yet.
        let response_deadline = deadline.min(Instant::now() + SILENCE_LIMIT * 3 / 2);
        loop {
            // Not held while waiting: the maintenance task may have to complete another change first.
            let Ok(changing) = timeout_at(deadline, self.membership_change_lock.lock()).await else {
                let reason = "another membership change is in progress; try again when it has finished".to_owned();
                return Err(Refusal { kind: RefusalKind::ChangeInProgress, reason }.into());
            };
            let view = self.leader_view().ok_or(MembershipError::NoLeader)?;
            let refusal = match membership::decide_change(&view, change) {
                Err(refusal) if refusal.kind == RefusalKind::WouldLoseQuorum && Instant::now() < response_deadline => {
                    refusal
                }
                Err(refusal) => {
                    drop(changing);
                    // A leader that was replaced without noticing it does not know the newest members.
                    if refusal.kind == RefusalKind::UnknownMember {
                        let remaining = deadline.saturating_duration_since(Instant::now());
                        let confirmed = self.read_index_as_leader(ReadMode::Index, remaining).await;
                        confirmed.map_err(|_| MembershipError::NoLeader)?;
                    }
                    return Err(refusal.into());
                }
                Ok(ChangeDecision::Done(member)) => return Ok(member),
                Ok(ChangeDecision::Wait(refusal)) => refusal,
                Ok(ChangeDecision::Submit { .. }) if matches!(change, MembershipChange::Remove { id, .. } if *id == self.id) =>
                {
                    // The next leader makes this change, so that no leader has to continue after its own removal.
                    drop(changing);
                    let remaining = deadline.saturating_duration_since(Instant::now());
                    return match self.transfer_as_leader(None, remaining).await {
                        Ok(_) | Err(TransferError::NotLeader { .. }) => Err(MembershipError::NoLeader),
                        Err(error) => {
                            let reason = format!("the leader cannot be removed before another member leads: {error}");
                            Err(Refusal { kind: RefusalKind::Silent, reason }.into())
                        }
                    };
                }
                Ok(ChangeDecision::Submit { changes, member }) => {
                    match timeout_at(deadline, self.submit_membership_change(changes)).await {
                        Ok(Ok(())) => return Ok(member),
                        Ok(Err(MembershipError::Refused(refusal))) if refusal.kind == RefusalKind::ChangeInProgress => {
                            refusal
                        }
                        Ok(Err(error)) => return Err(error),
                        Err(_) => {
                            let reason = "a majority of the members did not confirm it in time".to_owned();
                            return Err(MembershipError::OutcomeUnknown { reason });
                        }
                    }
                }
            };
            drop(changing);
            if Instant::now() + CHANGE_RETRY_INTERVAL >= deadline {
                return Err(refusal.into());
            }
            tokio::time::sleep(CHANGE_RETRY_INTERVAL).await;
        }
    }

    /// Writes a membership change to the log, including the second entry of a joint change.
    pub(crate) async fn submit_membership_change(
        &self,
        changes: ChangeMembers<u64, MemberInfo>,
    ) -> Result<(), MembershipError> {
        let refused = |kind, reason| Err(MembershipError::Refused(Refusal { kind, reason }));
        match self.raft.change_membership(changes, false).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => match error {
                ChangeMembershipError::InProgress(error) => refused(RefusalKind::ChangeInProgress, error.to_string()),
                ChangeMembershipError::UncommittedLeaderLog(_) => refused(
                    RefusalKind::ChangeInProgress,
                    "the leader has only just been elected; try again".to_owned(),
                ),
                error => refused(RefusalKind::Invalid, error.to_string()),
            },
            // The first entry may be in the log already, even if the second one failed because the leader changed.
            Err(RaftError::APIError(error)) => Err(MembershipError::OutcomeUnknown { reason: error.to_string() }),
            Err(RaftError::Fatal(fatal)) => Err(MembershipError::OutcomeUnknown { reason: fatal.to_string() }),
        }
    }

    /// The member that could take over the leadership at this moment.
    fn find_transfer_target(&self, to: Option<u64>) -> Result<TransferTarget, TransferError> {
        let Some(view) = self.leader_view() else {
            let leader = self.current_leader(&self.metrics()).filter(|leader| leader.id != self.id);
            return Err(TransferError::NotLeader { leader: leader.map(|leader| leader.name) });
        };
        if let Some(own) = view.members.get(&self.id).filter(|_| to == Some(self.id)) {
            return Ok(TransferTarget::ThisMember(own.info.to_member(self.id)));
        }
        let is_candidate = |id: &u64| *id != self.id && view.voters.contains(id) && to.is_none_or(|to| to == *id);
        let (id, member) = view
            .members
            .iter()
            .filter(|(id, _)| is_candidate(id))
            .max_by_key(|(_, member)| (member.is_responsive && !member.has_lost_data, member.replicated_index))
            .ok_or(TransferError::NoCandidate { to })?;
        let name = member.info.name.clone();
        if member.has_lost_data {
            return Err(TransferError::NotReady { name, reason: "it lost data that it had acknowledged".to_owned() });
        }
        if !member.is_responsive {
            return Err(TransferError::NotReady { name, reason: "it does not respond".to_owned() });
        }
        let lag = view.last_log_index.saturating_sub(member.replicated_index.unwrap_or_default());
        if lag > MAX_TRANSFER_LAG {
            return Err(TransferError::NotReady { name, reason: format!("it is {lag} log entries behind") });
        }
        Ok(TransferTarget::OtherMember(*id))
    }

    /// Transfers the leadership to `to`, or to the voter with the most complete log, and waits until that member is the
    /// leader.
    pub(crate) async fn transfer_as_leader(&self, to: Option<u64>, timeout: Duration) -> Result<Member, TransferError> {
        let deadline = Instant::now() + timeout;
        let stopped = |reason: String| TransferError::Stopped { reason };
        if let Some(reason) = self.stop_reason() {
            return Err(stopped(reason));
        }
        // A new leader has not received responses from all members yet.
        let ready_by = deadline.min(Instant::now() + SILENCE_LIMIT);
        let id = loop {
            match self.find_transfer_target(to) {
                Ok(TransferTarget::OtherMember(id)) => break id,
                Ok(TransferTarget::ThisMember(member)) => return Ok(member),
                Err(TransferError::NotReady { .. }) if Instant::now() + CHANGE_RETRY_INTERVAL < ready_by => {
                    tokio::time::sleep(CHANGE_RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        };
        self.raft.trigger().transfer_leader(id).await.map_err(|fatal| stopped(fatal.to_string()))?;
        let mut metrics = self.raft.metrics();
        loop {
            let taken = {
                let now = metrics.borrow_watched();
                let leader = now.current_leader.filter(|leader| *leader != self.id);
                leader.and_then(|id| {
                    now.membership_config.membership().get_node(&id).map(|address| address.to_member(id))
                })
            };
            if let Some(member) = taken {
                return Ok(member);
            }
            match timeout_at(deadline, metrics.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(stopped("it is shutting down".to_owned())),
                Err(_) => return Err(TransferError::TimedOut),
            }
        }
    }
}

/// Whether a member has stored nothing except the initial membership. Its vote does not count as data: it may have
/// voted a moment ago, before it knew that its data is lost.
pub(crate) fn has_no_data(metrics: &RaftMetrics) -> bool {
    metrics.last_log_index.unwrap_or_default() == 0
}
