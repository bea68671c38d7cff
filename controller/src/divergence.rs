//! Compares this member's state with the others, and stops serving if it is the one that differs (invariant: Diverged members
//! stop).
//!
//! [`berth_control::checkpoints::compare`] decides; this module queries the other members and applies the result. A diverged
//! member answers no requests, does not lead, and its log fails at the next entry, so that its supervisor cannot bring it back.
//! A restart finds the same difference again, because the member's checkpoints are in its snapshot.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_control::Control;
use berth_control::checkpoints::{Comparison, compare};
use berth_model::Revision;
use berth_proto::v1;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use berth_raft::{Handle, VotingRole};
use berth_state::{Checkpoint, Digest};
use tokio::sync::watch;

use crate::peers::PeerConnector;

/// How often members compare: soon enough after a checkpoint, without much traffic.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for the answer of another member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Reason why this member must not serve, shared by everything that serves.
#[derive(Clone, Debug)]
pub(crate) struct Halt {
    reason: watch::Sender<Option<String>>,
    /// Set when this member has diverged: its log fails at the next entry.
    fatal_reason: Arc<Mutex<Option<String>>>,
}

impl Halt {
    pub(crate) fn new() -> Self {
        Self { reason: watch::Sender::new(None), fatal_reason: Arc::default() }
    }

    /// Why this member must not serve at present.
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Why the log must fail.
    pub(crate) fn fatal_reason(&self) -> Option<String> {
        self.fatal_reason.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Notifies of every change of [`Self::reason`].
    pub(crate) fn changes(&self) -> watch::Receiver<Option<String>> {
        self.reason.subscribe()
    }

    fn set(&self, reason: Option<String>, is_fatal: bool) {
        if is_fatal {
            self.fatal_reason.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&reason);
        }
        self.reason.send_if_modified(|current| {
            let changed = *current != reason;
            *current = reason;
            changed
        });
    }
}

/// Compares for as long as the member runs.
pub(crate) async fn compare_periodically(control: Control, log: Handle, peers: PeerConnector, halt: Halt) {
    let mut last_comparison = Comparison::Consistent;
    let mut every = tokio::time::interval(COMPARISON_INTERVAL);
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        every.tick().await;
        let own: Vec<Checkpoint> = control.applied_state().checkpoints.iter().copied().collect();
        let status = log.status();
        let voters = status.members.iter().filter(|member| member.role == VotingRole::Voter);
        let (own_id, count) = (status.id, voters.clone().count());
        let queries = voters.filter(|member| member.member.id != own_id).map(|member| {
            let (name, address) = (member.member.name.clone(), member.member.api_addr.clone());
            fetch_checkpoints(&peers, name, address)
        });
        let answers: BTreeMap<_, _> = futures::future::join_all(queries).await.into_iter().flatten().collect();
        let comparison = compare(&own, &answers, count);
        if comparison != last_comparison {
            act_on_comparison(&comparison, &log, &halt).await;
            last_comparison = comparison.clone();
        }
        if let Comparison::Diverged(_) = comparison {
            return;
        }
    }
}

async fn act_on_comparison(comparison: &Comparison, log: &Handle, halt: &Halt) {
    match comparison {
        Comparison::Consistent => {
            halt.set(None, false);
            tracing::info!("the states of all members that respond agree again");
        }
        Comparison::OthersDiverged(names) => {
            halt.set(None, false);
            let names = names.join(", ");
            tracing::error!(
                code = "BE-5031",
                "{names}: the state differs from the majority, so the member stops serving; remove it from the cluster and add \
                 it again with an empty data directory"
            );
        }
        Comparison::Undecided(number) => {
            let reason = format!(
                "the states of the members differ at revision {}, and none has a majority",
                number * Checkpoint::REVISION_INTERVAL
            );
            tracing::error!(
                code = "BE-5031",
                "{reason}; no member serves until a majority agrees: start the members that are down; if all are \
                 running, choose the one to keep with 'berth-controller force-new-cluster'"
            );
            halt.set(Some(reason), false);
        }
        Comparison::Diverged(number) => {
            let reason = format!(
                "its state differs from the majority at revision {}; remove it from the cluster and add it again with \
                 an empty data directory",
                number * Checkpoint::REVISION_INTERVAL
            );
            tracing::error!(code = "BE-5031", "this controller stopped serving: {reason}");
            halt.set(Some(reason), true);
            if let Err(cause) = log.transfer_leadership(None, REQUEST_TIMEOUT).await {
                tracing::debug!("leadership was not transferred: {cause}");
            }
        }
    }
}

async fn fetch_checkpoints(peers: &PeerConnector, name: String, address: String) -> Option<(String, Vec<Checkpoint>)> {
    let queries = async {
        let channel = peers.controller_channel(&address);
        let answer = PeerServiceClient::new(channel).get_checkpoints(v1::GetCheckpointsRequest {}).await.ok()?;
        Some(answer.into_inner().checkpoints.into_iter().filter_map(checkpoint_from_wire).collect())
    };
    let checkpoints = tokio::time::timeout(REQUEST_TIMEOUT, queries).await.ok()??;
    Some((name, checkpoints))
}

fn checkpoint_from_wire(wire: v1::Checkpoint) -> Option<Checkpoint> {
    let v1::Checkpoint { number, revision, digest } = wire;
    Some(Checkpoint { number, revision: Revision(revision), digest: Digest::from_bytes(digest.try_into().ok()?) })
}

/// This member's checkpoints, for other members.
pub(crate) fn own_checkpoints(control: &Control) -> v1::GetCheckpointsResponse {
    let view = control.applied_state();
    let checkpoint = |current: &Checkpoint| v1::Checkpoint {
        number: current.number,
        revision: current.revision.0,
        digest: current.digest.to_bytes().to_vec(),
    };
    v1::GetCheckpointsResponse { checkpoints: view.checkpoints.iter().map(checkpoint).collect() }
}
