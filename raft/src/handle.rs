//! The interface of the log for the rest of the program: propose, read, watch, change the members, transfer the
//! leadership, stop.
//!
//! Each call returns a boxed future. An async function is compiled by each crate that awaits it, so without the box
//! every program and every test would compile the whole Raft code again, which takes a minute each.

use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::error::{MembershipError, ProposeError, ReadError, RefusalKind, TransferError};
use crate::exporter::Metrics;
use crate::local::{LeaderLocation, LocalMember};
use crate::membership::MembershipChange;
use crate::options::{Member, NewMember, ReadMode};
use crate::role_changes::RoleChanges;
use crate::slot::MemberSlot;
use crate::status::{Leadership, LogStats, Status};

/// How long to wait before looking for the leader again if no change was reported.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// An opened member. Cheap to clone; all clones refer to the same member.
#[derive(Clone)]
pub struct Handle {
    pub(crate) slot: Arc<MemberSlot>,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Handle").field("id", &self.slot.local_member().id).finish_non_exhaustive()
    }
}

impl Handle {
    pub(crate) fn new(slot: Arc<MemberSlot>) -> Self {
        Self { slot }
    }

    /// Proposes a change through the current leader, and returns the result of the state machine once the leader has
    /// applied the change.
    ///
    /// While there is no reachable leader, this call waits for one, up to `timeout`.
    ///
    /// # Errors
    /// See [`ProposeError`]: after [`ProposeError::OutcomeUnknown`] the change may have been made, after any other error it
    /// was not.
    pub fn propose(&self, payload: Bytes, timeout: Duration) -> BoxFuture<'_, Result<Bytes, ProposeError>> {
        let call = async move {
            let local = &self.slot.local_member();
            if let Some(reason) = local.stop_reason() {
                return Err(ProposeError::Stopped { reason });
            }
            let (size, limit) = (payload.len(), local.max_payload_bytes);
            if size > limit {
                return Err(ProposeError::TooLarge { size, limit });
            }
            let attempt = async |leader: LeaderLocation, time_limit| match leader {
                LeaderLocation::Local => local.propose_as_leader(payload.clone(), time_limit).await,
                LeaderLocation::Remote(member) => local.forward_proposal(&member, payload.clone(), time_limit).await,
                LeaderLocation::Unknown => Err(ProposeError::NoLeader),
            };
            let stopped = |reason| ProposeError::Stopped { reason };
            retry_until_leader(local, timeout, attempt, |error| *error == ProposeError::NoLeader, stopped).await
        };
        call.boxed()
    }

    /// Proposes a change only if this member is the leader at this moment. For changes that are valid only if they come
    /// from the current leader, and so must not be forwarded to its successor.
    ///
    /// # Errors
    /// See [`ProposeError`]; [`ProposeError::NoLeader`] if this member does not lead.
    pub fn propose_if_leader(&self, payload: Bytes, timeout: Duration) -> BoxFuture<'_, Result<Bytes, ProposeError>> {
        let call = async move { self.slot.local_member().propose_as_leader(payload, timeout).await };
        call.boxed()
    }

    /// Waits until this member has applied every change that was acknowledged by any member before this call, and
    /// returns the index of the last such entry. A read of the state machine after this call is linearizable.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read_barrier(&self, mode: ReadMode, timeout: Duration) -> BoxFuture<'_, Result<u64, ReadError>> {
        let call = async move {
            let local = &self.slot.local_member();
            let deadline = Instant::now() + timeout;
            let attempt = async |leader: LeaderLocation, time_limit| match leader {
                LeaderLocation::Local => local.read_index_as_leader(mode, time_limit).await,
                LeaderLocation::Remote(member) => local.request_read_index(&member, mode, time_limit).await,
                LeaderLocation::Unknown => Err(ReadError::NoLeader),
            };
            let stopped = |reason| ReadError::Stopped { reason };
            let wanted =
                retry_until_leader(local, timeout, attempt, |error| *error == ReadError::NoLeader, stopped).await?;
            match timeout_at(deadline, local.applied.clone().wait_for(|applied| *applied >= Some(wanted))).await {
                Ok(Ok(_)) => Ok(wanted),
                Err(_) => Err(ReadError::Behind { wanted, applied: *local.applied.borrow() }),
                // The channel closes only when the state machine is dropped.
                Ok(Err(_)) => Err(stopped(local.stop_reason().unwrap_or_else(|| "it is shutting down".to_owned()))),
            }
        };
        call.boxed()
    }

    /// Adds a learner: a member that receives the log and has no vote. Returns it with the ID that it must be opened
    /// with. Repeating the call with the same name, addresses and failure domain returns the same member.
    ///
    /// # Errors
    /// See [`MembershipError`]. All membership changes can be requested from any member.
    pub fn add_member(&self, new: NewMember, timeout: Duration) -> BoxFuture<'_, Result<Member, MembershipError>> {
        self.change_membership(MembershipChange::Add(new), timeout)
    }

    /// Makes a learner a voter, and waits up to `timeout` for it to catch up.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn promote_member(&self, id: u64, timeout: Duration) -> BoxFuture<'_, Result<Member, MembershipError>> {
        self.change_membership(MembershipChange::Promote(id), timeout)
    }

    /// Removes a member permanently: its ID is never used again. A leader transfers its leadership before it is
    /// removed.
    ///
    /// With `force`, the change is attempted even if too few members respond. The cluster then accepts no changes until
    /// a majority of the old voters and a majority of the new voters have confirmed it.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn remove_member(
        &self,
        id: u64,
        force: bool,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Member, MembershipError>> {
        self.change_membership(MembershipChange::Remove { id, force }, timeout)
    }

    /// Adds a member that replaces another one as soon as it has caught up, even if the leader changes in between.
    /// Returns the new member, which must then be started. The [`Status`] shows when it has become a voter and the
    /// other member is removed.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn replace_member(
        &self,
        dead: u64,
        new_member: NewMember,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Member, MembershipError>> {
        self.change_membership(MembershipChange::Replace { dead, new_member }, timeout)
    }

    /// Changes the addresses or the failure domain of a member. Its name and ID cannot change.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub fn update_member(&self, member: Member, timeout: Duration) -> BoxFuture<'_, Result<Member, MembershipError>> {
        self.change_membership(MembershipChange::Update(member), timeout)
    }

    /// Retries the request until its outcome is known. Membership changes are idempotent, so a request whose response
    /// was lost with a leader can be repeated.
    fn change_membership(
        &self,
        change: MembershipChange,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Member, MembershipError>> {
        let call = async move {
            let local = &self.slot.local_member();
            let leaving = match change {
                MembershipChange::Remove { id, .. } => {
                    let metrics = local.metrics();
                    metrics.membership_config.membership().get_node(&id).map(|address| address.to_member(id))
                }
                _ => None,
            };
            let started = OnceLock::new();
            let attempt = async |leader: LeaderLocation, time_limit| {
                let result = match leader {
                    LeaderLocation::Local => local.change_membership_as_leader(&change, time_limit).await,
                    LeaderLocation::Remote(member) => local.forward_change(&member, &change, time_limit).await,
                    LeaderLocation::Unknown => Err(MembershipError::NoLeader),
                };
                if let Err(MembershipError::OutcomeUnknown { reason }) = &result {
                    started.get_or_init(|| reason.clone());
                }
                result
            };
            let is_open = |error: &MembershipError| {
                matches!(error, MembershipError::NoLeader | MembershipError::OutcomeUnknown { .. })
            };
            let stopped = |reason| MembershipError::Stopped { reason };
            let result = retry_until_leader(local, timeout, attempt, is_open, stopped).await;
            let Some(reason) = started.into_inner() else { return result };
            match (result, leaving) {
                (Err(MembershipError::Refused(refusal)), Some(gone)) if refusal.kind == RefusalKind::UnknownMember => {
                    Ok(gone)
                }
                // Rejected by the current leader: the change that its predecessor started may still be completed.
                (Err(MembershipError::Refused(refusal)), _) if refusal.kind != RefusalKind::ChangeInProgress => {
                    Err(MembershipError::OutcomeUnknown {
                        reason: format!("{reason}; the retry failed: {}", refusal.reason),
                    })
                }
                (Err(_), _) => Err(MembershipError::OutcomeUnknown { reason }),
                (done, _) => done,
            }
        };
        call.boxed()
    }

    /// Watches who the leader is.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.slot.leadership()
    }

    /// The members of the cluster as this member knows them. Much cheaper than [`Handle::status`], so that it can be
    /// called for every client request.
    pub fn members(&self) -> Vec<Member> {
        let metrics = self.slot.local_member().raft.metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.map(|(&id, address)| address.to_member(id)).collect()
    }

    /// The state of the cluster as this member sees it.
    pub fn status(&self) -> Status {
        self.slot.status()
    }

    /// Transfers the leadership to `to`, or to the voter with the most complete log, and waits until that member is the
    /// leader. Before a planned stop this avoids the wait for an election. Only the leader can do this.
    ///
    /// # Errors
    /// See [`TransferError`]; after any of them this member may still be the leader.
    pub fn transfer_leadership(
        &self,
        to: Option<u64>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Member, TransferError>> {
        let call = async move { self.slot.local_member().transfer_as_leader(to, timeout).await };
        call.boxed()
    }

    /// Like [`Self::transfer_leadership`], but works on any member.
    ///
    /// # Errors
    /// See [`TransferError`].
    pub fn request_leadership_transfer(
        &self,
        to: Option<u64>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Member, TransferError>> {
        let call = async move {
            let local = &self.slot.local_member();
            let attempt = async |leader: LeaderLocation, time_limit| match leader {
                LeaderLocation::Local => local.transfer_as_leader(to, time_limit).await,
                LeaderLocation::Remote(member) => local.forward_transfer(&member, to, time_limit).await,
                LeaderLocation::Unknown => Err(TransferError::NotLeader { leader: None }),
            };
            let is_leaderless = |error: &TransferError| matches!(error, TransferError::NotLeader { .. });
            retry_until_leader(local, timeout, attempt, is_leaderless, |reason| TransferError::Stopped { reason }).await
        };
        call.boxed()
    }

    /// Stops this member. Afterwards all its data is on disk and its directory can be opened again. The
    /// [`Service`](crate::Service) must be stopped by its own `shutdown` future.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        let call = async move {
            self.slot.close();
            self.slot.local_member().close().await;
        };
        call.boxed()
    }

    /// Disk writes of the log since it was last opened.
    pub fn log_stats(&self) -> LogStats {
        self.slot.local_member().log_stats.stats()
    }

    /// The metrics of this member.
    pub fn metrics(&self) -> Metrics {
        Metrics::new(Arc::clone(&self.slot))
    }
}

/// Repeats an attempt that needs the leader until it succeeds, fails for another reason, or the time is up.
async fn retry_until_leader<T, E, F: Future<Output = Result<T, E>>>(
    local: &LocalMember,
    time_limit: Duration,
    attempt: impl Fn(LeaderLocation, Duration) -> F,
    is_leaderless: impl Fn(&E) -> bool,
    stopped: impl Fn(String) -> E,
) -> Result<T, E> {
    let deadline = Instant::now() + time_limit;
    loop {
        if let Some(reason) = local.stop_reason() {
            return Err(stopped(reason));
        }
        let mut role = RoleChanges::of(&local.raft);
        let remaining = deadline.saturating_duration_since(Instant::now());
        let result = attempt(local.leader_location(), remaining).await;
        let pause = LEADER_RETRY_INTERVAL.min(deadline.saturating_duration_since(Instant::now()));
        match result {
            Err(error) if is_leaderless(&error) && !pause.is_zero() => {
                // Retry after a pause even without a change. Only changes of the leader wake this loop early: the
                // attempt itself changes the other metrics, which would cause an endless loop of immediate retries. A
                // closed channel must not cause a busy loop either.
                let changed = async {
                    if role.next().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                };
                drop(timeout(pause, changed).await);
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests;
