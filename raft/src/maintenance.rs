//! Background tasks of a member: completing membership changes, compacting the log, and checking whether it is still a
//! member.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, timeout};

use crate::error::MembershipError;
use crate::local::LocalMember;
use crate::membership::{self, LeaderView, MaintenanceChange};
use crate::net::peers::ChannelKind;
use crate::net::proto;

/// Interval of the maintenance loop.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of an automatic membership change; it is retried afterwards.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A member without a message from a leader for this long asks the others whether it is still a member. Several
/// election timeouts long.
const MEMBERSHIP_CHECK_DELAY: Duration = Duration::from_secs(4);

/// A leader with a full disk waits at least this long after its opening and after the last attempt before it transfers
/// the leadership: all disks may be full.
const FULL_DISK_TRANSFER_DELAY: Duration = Duration::from_secs(5);

/// Timeout of this leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of each request that asks another member about the membership.
const MEMBERSHIP_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the Raft core ends.
pub(crate) async fn run(local: Arc<LocalMember>) {
    let metrics = local.raft.metrics();
    let mut last_query = Instant::now();
    // A member that was just opened waits before it gives up the leadership.
    let mut handed_over = Instant::now();
    loop {
        // Polls instead of waiting for changes: polling is cheap, and missing heartbeats do not change the metrics.
        tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        let (is_running, leads) = {
            let now = metrics.borrow_watched();
            (now.running_state.is_ok(), now.state.is_leader())
        };
        if !is_running || local.has_ended() {
            return;
        }
        local.compact().await;
        let space_problem = local.check_space();
        if leads
            && space_problem
            && local.has_quorum_contact(&local.metrics())
            && handed_over.elapsed() > FULL_DISK_TRANSFER_DELAY
        {
            // The disks of the other members may have free space, and the cluster can continue with one of them as the
            // leader.
            handed_over = Instant::now();
            if let Err(error) = local.transfer_as_leader(None, TRANSFER_TIMEOUT).await {
                tracing::info!(%error, "could not transfer the leadership, although the disk of this leader is nearly full");
            }
        }
        if leads {
            if let Some(view) = local.leader_view() {
                make_maintenance_change(&local, &view).await;
            }
        } else if local.time_since_leader_contact() > MEMBERSHIP_CHECK_DELAY
            && last_query.elapsed() > MEMBERSHIP_CHECK_DELAY
        {
            last_query = Instant::now();
            check_still_member(&local).await;
        }
    }
}

/// Makes the next automatic membership change, unless a requested change is in progress.
async fn make_maintenance_change(local: &LocalMember, view: &LeaderView) {
    let Some(maintenance) = membership::next_maintenance(view) else { return };
    let Ok(_changing) = local.membership_change_lock.try_lock() else { return };
    if matches!(maintenance, MaintenanceChange::Replace { dead, .. } if dead == local.id) {
        // The next leader makes this change.
        if let Err(error) = local.transfer_as_leader(None, TRANSFER_TIMEOUT).await {
            tracing::info!(%error, "could not transfer the leadership, although this leader is being replaced");
        }
        return;
    }
    match timeout(MEMBERSHIP_CHANGE_TIMEOUT, local.submit_membership_change(maintenance.to_openraft())).await {
        Ok(Ok(())) => tracing::info!("{maintenance}"),
        // Retried in the next round or by the next leader.
        Ok(Err(MembershipError::NoLeader | MembershipError::OutcomeUnknown { .. })) | Err(_) => {}
        Ok(Err(error)) => tracing::warn!(%error, "could not complete a membership change"),
    }
}

/// Asks the known members whether this one is still a member. A later membership without it is the proof that it was
/// removed.
async fn check_still_member(local: &LocalMember) {
    let Some(request) = local.membership_query() else { return };
    for member in local.other_members() {
        let mut client = local.peers.client(&member, ChannelKind::Control);
        let Ok(Ok(answer)) = timeout(MEMBERSHIP_CHECK_TIMEOUT, client.standing(request)).await else { continue };
        if let proto::StandingResponse { excluded: Some(reason) } = answer.into_inner() {
            local.mark_excluded(format!("according to {}, {reason}", member.name));
            return;
        }
    }
}
