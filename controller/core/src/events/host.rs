//! Events of a host: its liveness, its fences, its keeper and its BMC.

use berth_model::failover::{BmcCheck, Fence, FenceDelay, FenceProof, HostFailover, KeeperStatus};
use berth_model::host::{Host, Liveness};
use berth_model::{ActorRole, Name};
use berth_state::Cluster;
use berth_state::history::{self, HistoryError, HostChange};

use super::{Event, ReasonAndMessage};

/// The events of at most `limit` changes of a host, newest first, and whether there are older ones.
pub fn list_host_events(view: &Cluster, name: &Name, limit: usize) -> Result<(Vec<Event>, bool), HistoryError> {
    let (changes, has_older) = history::host_changes(view, name, limit, |change| !describe(change).is_empty())?;
    let events = changes
        .iter()
        .flat_map(|change| describe(change).into_iter().rev().map(|event| Event::of(&change.record, event)));
    Ok((events.collect(), has_older))
}

fn event(reason: &str, message: impl Into<String>) -> ReasonAndMessage {
    (reason.to_owned(), message.into())
}

fn describe(HostChange { record, before, after }: &HostChange) -> Vec<ReasonAndMessage> {
    match (before, after) {
        (None, None) => Vec::new(),
        (None, Some(_)) => vec![event("Joined", "")],
        (Some(_), None) => vec![event("Removed", "")],
        (Some(before), Some(after)) => {
            let events = [
                (record.actor.role == ActorRole::Operator).then(|| event(&record.command, "requested")),
                liveness_event(before, after),
                delay_event(&before.failover, &after.failover),
                fence_event(before.failover.fence, after.failover.fence),
                keeper_event(&before.failover.keeper, &after.failover.keeper),
                bmc_event(&before.failover, &after.failover),
            ];
            events.into_iter().flatten().collect()
        }
    }
}

fn liveness_event(before: &Host, after: &Host) -> Option<ReasonAndMessage> {
    (before.liveness != after.liveness).then(|| match after.liveness {
        Liveness::Alive => event("Alive", "it sends heartbeats again"),
        Liveness::Suspect => event("Suspect", "its heartbeats have stopped"),
        Liveness::Lost => event("Lost", ""),
    })
}

fn delay_event(before: &HostFailover, after: &HostFailover) -> Option<ReasonAndMessage> {
    after.delay.filter(|delay| before.delay != Some(*delay)).map(|delay| match delay {
        FenceDelay::StillCounting => event("StillCounting", "it raises its counter in a pool, so it keeps its VMs"),
        FenceDelay::NoWitness => event("NoWitness", "no other host can reach its counter, so it keeps its VMs"),
        FenceDelay::MayBeBooting => event("MayBeBooting", "its silence is expected, so it keeps its power"),
        FenceDelay::NoPlace => event("NoPlace", "none of its VMs could start elsewhere, so it keeps its power"),
    })
}

fn fence_event(before: Option<Fence>, after: Option<Fence>) -> Option<ReasonAndMessage> {
    if before == after {
        return None;
    }
    Some(match after.map(|fence| fence.proof) {
        Some(None) => event("FenceBegun", "it shows no sign of life; the leader waits for a proof"),
        Some(Some(FenceProof::Lease)) => event("Fenced", "its lease has expired; its protected VMs fail over"),
        Some(Some(FenceProof::Bmc)) => event("Fenced", "its BMC says that it is off; its protected VMs fail over"),
        None if before?.proof.is_none() => event("FenceCancelled", "it has reported in time, and keeps its VMs"),
        None => event("FenceEnded", "it is back, and runs none of the VMs that have failed over"),
    })
}

fn keeper_event(before: &KeeperStatus, after: &KeeperStatus) -> Option<ReasonAndMessage> {
    match (before, after) {
        _ if before == after => None,
        (KeeperStatus::Armed { .. }, KeeperStatus::Armed { .. }) | (KeeperStatus::Missing, KeeperStatus::Idle) => None,
        (_, KeeperStatus::Armed { .. }) => Some(event("KeeperArmed", "")),
        (_, KeeperStatus::Idle) => Some(event("KeeperIdle", "")),
        (_, KeeperStatus::Missing) => Some(event("KeeperMissing", "")),
        (_, KeeperStatus::Unable { reason }) => Some(event("KeeperUnable", reason)),
    }
}

fn bmc_event(before: &HostFailover, after: &HostFailover) -> Option<ReasonAndMessage> {
    match &after.bmc_check {
        check if *check == before.bmc_check => None,
        BmcCheck::Pending => None,
        BmcCheck::Verified => Some(event("BmcVerified", "")),
        BmcCheck::Failed { reason } => Some(event("BmcFailed", reason)),
    }
}
