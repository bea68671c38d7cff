//! Connections to the other members, opened on first use and reopened after a failure.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use openraft::async_runtime::WatchReceiver;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{ConnectError, Status};

use super::MAX_MESSAGE_BYTES;
use super::proto::raft_client::RaftClient;
use crate::options::{Connector, Member};
use crate::status::TransferProgress;
use crate::types::{MemberInfo, ServerMetrics, Vote};

/// Timeout for establishing a connection, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// After this time without data, a keepalive is sent …
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// … and the connection is closed if no response arrives within this time.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a partly sent snapshot is kept after its transfer was interrupted: a newer one would have to be sent from
/// the beginning.
const TRANSFER_RESUME_WINDOW: Duration = Duration::from_secs(30);

/// Purpose of a connection. Snapshots have their own, so that they never delay a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ChannelKind {
    /// Small and urgent messages.
    Control,
    Snapshots,
}

/// The connections to the members, and what they showed about the members' state.
pub(crate) struct Peers {
    connector: Arc<dyn Connector>,
    channels: Mutex<HashMap<(Member, ChannelKind), RaftClient<Channel>>>,
    peer_states: Mutex<HashMap<u64, PeerState>>,
    /// Source of the current membership.
    server_metrics: OnceLock<ServerMetrics>,
    /// Runtime that drives the connections, independently of the task that opens them.
    runtime: Handle,
}

/// What this member, as the leader, knows about another one.
#[derive(Debug, Clone, Default)]
struct PeerState {
    /// The vote under which it has acknowledged entries, and the highest acknowledged index.
    acknowledged: Option<(Vote, u64)>,
    has_lost_data: bool,
    snapshot_progress: Option<TransferProgress>,
    /// When a snapshot transfer was interrupted, if it has not been completed since.
    interrupted_at: Option<Instant>,
}

impl Peers {
    /// Must be called within the runtime of the Raft core.
    pub(crate) fn new(links: Arc<dyn Connector>) -> Self {
        Self {
            connector: links,
            channels: Mutex::default(),
            peer_states: Mutex::default(),
            server_metrics: OnceLock::new(),
            runtime: Handle::current(),
        }
    }

    /// From now on, addresses are taken from the current membership.
    pub(crate) fn set_membership_source(&self, book: ServerMetrics) {
        // Each member has a single Raft core, so this is set only once.
        let _ = self.server_metrics.set(book);
    }

    /// The current address of a member.
    pub(crate) fn member_info(&self, member: u64) -> Option<MemberInfo> {
        let book = self.server_metrics.get()?.borrow_watched();
        book.membership_config.membership().get_node(&member).cloned()
    }

    fn with_peer_state<T>(&self, member: u64, change: impl FnOnce(&mut PeerState) -> T) -> T {
        change(self.peer_states.lock().unwrap_or_else(PoisonError::into_inner).entry(member).or_default())
    }

    /// Records that a member has acknowledged the log up to `index`.
    pub(crate) fn record_ack(&self, member: u64, ballot: Vote, index: u64) {
        self.with_peer_state(member, |condition| {
            condition.has_lost_data = false;
            condition.acknowledged = match condition.acknowledged {
                Some((existing, before)) if existing == ballot => Some((existing, before.max(index))),
                Some(_) | None => Some((ballot, index)),
            };
        });
    }

    /// Records that the log of a member does not contain the entry at `index`. Returns whether the member had
    /// acknowledged this entry to the same leader: then it has lost data, because no member removes such an entry.
    pub(crate) fn record_conflict(&self, member: u64, ballot: Vote, index: u64) -> bool {
        self.with_peer_state(member, |condition| {
            let has_lost = condition
                .acknowledged
                .is_some_and(|(acknowledged_ballot, before)| acknowledged_ballot == ballot && index <= before);
            condition.has_lost_data |= has_lost;
            has_lost
        })
    }

    /// Records that a member has lost its data.
    pub(crate) fn set_lost_data(&self, member: u64) {
        self.with_peer_state(member, |condition| condition.has_lost_data = true);
    }

    /// Whether a member has lost data that it had acknowledged.
    pub(crate) fn has_lost_data(&self, member: u64) -> bool {
        self.with_peer_state(member, |condition| condition.has_lost_data)
    }

    /// Records the progress of the snapshot that is sent to a member.
    pub(crate) fn set_snapshot_progress(&self, member: u64, progress: TransferProgress) {
        self.with_peer_state(member, |condition| condition.snapshot_progress = Some(progress));
    }

    /// Progress of the snapshot that is sent to a member.
    pub(crate) fn snapshot_progress(&self, member: u64) -> Option<TransferProgress> {
        self.with_peer_state(member, |condition| condition.snapshot_progress)
    }

    /// Records the end of a snapshot transfer, successful or not.
    pub(crate) fn end_snapshot_transfer(&self, member: u64, is_running: bool) {
        self.with_peer_state(member, |condition| {
            // A transfer that never started, because the member is down, does not delay new snapshots.
            let had_begun = condition.snapshot_progress.take().is_some();
            if is_running {
                condition.interrupted_at = None;
            } else if had_begun {
                condition.interrupted_at = Some(Instant::now());
            }
        });
    }

    /// Whether a snapshot transfer to any member is running, or was interrupted recently and may resume.
    pub(crate) fn is_sending_snapshot(&self) -> bool {
        let conditions = self.peer_states.lock().unwrap_or_else(PoisonError::into_inner);
        let may_go_on = |condition: &PeerState| {
            condition.interrupted_at.is_some_and(|interrupted| interrupted.elapsed() < TRANSFER_RESUME_WINDOW)
        };
        conditions.values().any(|condition| condition.snapshot_progress.is_some() || may_go_on(condition))
    }

    /// A client for requests to a member; it connects on first use.
    pub(crate) fn client(&self, member: &Member, lane: ChannelKind) -> RaftClient<Channel> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (member.clone(), lane);
        if let Some(client) = channels.get(&key) {
            return client.clone();
        }
        // A member with a new address gets a new connection, and the old one is dropped.
        channels.retain(|(candidate, _), _| candidate.id != member.id || candidate == member);
        let _inside = self.runtime.enter();
        let client = create_client(Arc::clone(&self.connector), member.clone());
        channels.insert(key, client.clone());
        client
    }
}

fn create_client(links: Arc<dyn Connector>, member: Member) -> RaftClient<Channel> {
    // The host name is never resolved, because the connector opens the stream; it only labels the requests.
    let endpoint = Endpoint::from_static("http://member.raft.invalid")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let connector = tower::service_fn(move |_: Uri| {
        let connecting = links.connect(&member);
        async move { Ok::<_, io::Error>(TokioIo::new(connecting.await?)) }
    });
    RaftClient::new(endpoint.connect_with_connector_lazy(connector))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// Whether a call failed before it left this member, because there was no connection to send it on.
pub(crate) fn was_never_sent(status: &Status) -> bool {
    let mut cause: Option<&(dyn Error + 'static)> = status.source();
    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;
    use crate::options::ByteStream;

    struct NoPeers;

    impl Connector for NoPeers {
        fn connect(&self, _: &Member) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
            async { Err(io::ErrorKind::ConnectionRefused.into()) }.boxed()
        }
    }

    #[tokio::test]
    async fn conflict_below_acknowledged_index_means_data_loss() {
        let peers = Peers::new(Arc::new(NoPeers));
        let (old, new) = (Vote::new_committed(3, 1), Vote::new_committed(4, 1));
        peers.record_ack(2, old, 100);
        peers.record_ack(2, old, 50);
        assert!(!peers.record_conflict(2, old, 101), "it had not acknowledged that");
        assert!(!peers.record_conflict(2, new, 100), "another leader may have truncated it");
        assert!(!peers.has_lost_data(2));
        assert!(peers.record_conflict(2, old, 100));
        assert!(peers.has_lost_data(2));
        peers.record_ack(2, new, 7);
        assert!(!peers.has_lost_data(2), "it acknowledges entries again");
    }
}
