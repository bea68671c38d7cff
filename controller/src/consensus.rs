//! Implements the trait `Consensus` of berth-control with the replicated log.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use berth_control::{Consensus, ConsensusError, Leadership};
use berth_model::Term;
use berth_raft::{Handle, ProposeError, ReadError, ReadMode};
use berth_state::apply::check_required_version;
use berth_state::{Batch, Cluster, CommandAnswer, Rejection, record};
use bytes::Bytes;
use tokio::sync::watch;

use crate::divergence::Halt;

/// How long a change may wait for a leader and a majority: longer than an election, and short enough for an operator.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same limit for a linearizable read.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct RaftConsensus {
    handle: Handle,
    leadership: watch::Receiver<Leadership>,
    halt: Halt,
    state: watch::Receiver<Arc<Cluster>>,
}

impl RaftConsensus {
    /// Starts a task that passes on changes of the leadership until the log ends. `state` is what this member has applied.
    pub(crate) fn new(handle: Handle, halt: Halt, state: watch::Receiver<Arc<Cluster>>) -> Self {
        let mut raft_leadership = handle.leadership();
        let mut halted = halt.changes();
        let (sender, leadership) = watch::channel(convert_leadership(&raft_leadership.borrow_and_update(), false));
        berth_telemetry::tasks::spawn("leadership", async move {
            loop {
                let changed = tokio::select! {
                    changed = raft_leadership.changed() => changed,
                    changed = halted.changed() => changed,
                };
                let is_halted = halted.borrow_and_update().is_some();
                sender.send_replace(convert_leadership(&raft_leadership.borrow_and_update(), is_halted));
                if changed.is_err() {
                    return;
                }
            }
        });
        Self { handle, leadership, halt, state }
    }

    /// Encodes a batch for the log, if every member can read it.
    fn encode_batch(&self, batch: &Batch) -> Result<Bytes, ConsensusError> {
        check_readable(&self.state.borrow(), batch)?;
        record::encode_batch(batch).map(Bytes::from).map_err(|error| ConsensusError::Stopped(error.to_string()))
    }

    /// Rejects requests while this member must not serve.
    fn check_not_halted(&self) -> Result<(), ConsensusError> {
        self.halt.reason().map_or(Ok(()), |reason| Err(ConsensusError::Diverged(reason)))
    }
}

/// Whether to answer reads without asking the leader. With this fault, the linearizability test must find stale reads. Release
/// builds have no such switch.
fn answers_stale_reads() -> bool {
    cfg!(debug_assertions) && std::env::var_os("BERTH_TEST_STALE_READS").is_some()
}

impl RaftConsensus {
    async fn barrier(&self, mode: ReadMode) -> Result<(), ConsensusError> {
        self.check_not_halted()?;
        if answers_stale_reads() {
            return Ok(());
        }
        self.handle.read_barrier(mode, READ_TIMEOUT).await.map(|_| ()).map_err(|error| match error {
            ReadError::NoLeader => ConsensusError::NoLeader,
            ReadError::Behind { .. } => ConsensusError::Behind(error.to_string()),
            ReadError::Stopped { reason } => ConsensusError::Stopped(reason),
        })
    }
}

/// A member that must not serve does not lead either, whatever the log reports.
fn convert_leadership(reported: &berth_raft::Leadership, is_halted: bool) -> Leadership {
    let leads = reported.is_leader && !is_halted;
    let leader = reported.leader.as_ref().filter(|_| leads || !reported.is_leader);
    Leadership { term: Term(reported.term), is_leader: leads, leader_api: leader.map(|leader| leader.api_addr.clone()) }
}

/// Rejects commands that need a newer cluster version, because a member of the older release would halt at them (invariant:
/// Cluster version decides formats). `apply` rejects them too, but then they are already in the log.
fn check_readable(state: &Cluster, batch: &Batch) -> Result<(), ConsensusError> {
    batch.commands.iter().try_for_each(|command| match check_required_version(state, &command.body) {
        Err(refusal @ Rejection::NeedsClusterVersion { .. }) => {
            Err(ConsensusError::UnsupportedByMembers(refusal.to_string()))
        }
        _ => Ok(()),
    })
}

fn decode_outcome(outcome: Result<Bytes, ProposeError>) -> Result<Vec<CommandAnswer>, ConsensusError> {
    let answers = outcome.map_err(|error| match error {
        ProposeError::NoLeader => ConsensusError::NoLeader,
        ProposeError::OutcomeUnknown { reason } => ConsensusError::OutcomeUnknown(reason),
        ProposeError::TooLarge { size, limit } => ConsensusError::TooLarge { bytes: size, limit },
        ProposeError::Stopped { reason } => ConsensusError::Stopped(reason),
        ProposeError::Full { reason } => ConsensusError::Full(reason),
    })?;
    // The change was made, so an answer that cannot be decoded must not be reported as a failure.
    record::decode_command_answers(&answers).map_err(|error| ConsensusError::OutcomeUnknown(error.to_string()))
}

#[async_trait]
impl Consensus for RaftConsensus {
    async fn propose(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        self.check_not_halted()?;
        decode_outcome(self.handle.propose(self.encode_batch(batch)?, PROPOSE_TIMEOUT).await)
    }

    async fn propose_as_leader(&self, batch: &Batch) -> Result<Vec<CommandAnswer>, ConsensusError> {
        self.check_not_halted()?;
        decode_outcome(self.handle.propose_if_leader(self.encode_batch(batch)?, PROPOSE_TIMEOUT).await)
    }

    async fn read_barrier(&self) -> Result<(), ConsensusError> {
        self.barrier(ReadMode::Index).await
    }

    async fn lease_barrier(&self) -> Result<(), ConsensusError> {
        self.barrier(ReadMode::Lease).await
    }

    fn halt_reason(&self) -> Option<String> {
        self.halt.reason()
    }

    fn controller_addresses(&self) -> Vec<String> {
        self.handle.members().into_iter().map(|member| member.api_addr).collect()
    }

    fn controller_ips(&self) -> Vec<std::net::IpAddr> {
        let addresses = self.handle.members().into_iter().flat_map(|member| [member.api_addr, member.raft_addr]);
        addresses.filter_map(|address| berth_control::network::ip_of(&address)).collect()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }
}

#[cfg(test)]
mod tests {
    use berth_model::testing::{NOW, cluster_id};
    use berth_model::{Actor, ActorRole};
    use berth_state::{Body, Command};

    use super::*;

    #[test]
    fn newer_command_is_not_proposed() {
        let actor = Actor { role: ActorRole::Controller, name: "c1".into() };
        let batch =
            |body| Batch { proposed_at: NOW, commands: vec![Command { request: None, actor: actor.clone(), body }] };
        let delete = batch(Body::DeleteImage { name: "tiny".parse().unwrap() });
        let mut state = Cluster::default();
        check_readable(&state, &delete).expect("apply says that the cluster has not begun");
        let bootstrap = batch(Body::Bootstrap { cluster: cluster_id(), version: 0 });
        berth_state::apply::apply(&mut state, &bootstrap);
        assert!(matches!(check_readable(&state, &delete), Err(ConsensusError::UnsupportedByMembers(_))));
    }
}
