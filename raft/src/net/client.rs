//! The client side of the transport, as openraft calls it.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::convert::AppendResult;
use super::peers::{ChannelKind, Peers};
use super::{LOST_DATA_CODE, convert, proto, snapshot_transfer};
use crate::snapshot::{Snapshot, SnapshotFile};
use crate::types::{MemberInfo, Types, Vote};

/// How long a member may take to respond to an append request before its stream is closed and reopened. Longer than a
/// barrier on a slow disk, and shorter than an operator would wait. The next heartbeat to the member waits as long.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates a [`PeerClient`] for each member.
pub(crate) struct PeerClientFactory {
    pub(crate) peers: Arc<Peers>,
}

/// Sends requests to one member.
pub(crate) struct PeerClient {
    peers: Arc<Peers>,
    target: u64,
    /// The address at the time of the first call.
    initial_member_info: MemberInfo,
}

impl RaftNetworkFactory<Types> for PeerClientFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &MemberInfo) -> PeerClient {
        PeerClient { peers: Arc::clone(&self.peers), target, initial_member_info: node.clone() }
    }
}

impl PeerClient {
    fn member_info(&self) -> MemberInfo {
        self.peers.member_info(self.target).unwrap_or_else(|| self.initial_member_info.clone())
    }

    fn client(&self, lane: ChannelKind) -> proto::raft_client::RaftClient<tonic::transport::Channel> {
        self.peers.client(&self.member_info().to_member(self.target), lane)
    }

    fn belief(&self) -> proto::Belief {
        let address = self.member_info();
        proto::Belief { lineage: address.lineage, receiver_is_seated: address.has_joined, receiver: Some(self.target) }
    }

    fn observer(&self) -> PeerObserver {
        PeerObserver { peers: Arc::clone(&self.peers), target: self.target }
    }
}

/// Records what the responses of a member show about its state.
#[derive(Clone)]
struct PeerObserver {
    peers: Arc<Peers>,
    target: u64,
}

impl PeerObserver {
    /// Converts the status of a failed call into openraft's error.
    fn record_failure(&self, status: &Status) -> RpcError {
        if status.code() == LOST_DATA_CODE {
            self.peers.set_lost_data(self.target);
        }
        rpc_error(status)
    }

    /// Records the result of an append request. A member that lost data that it had acknowledged is not accepted again.
    fn record_append_result(&self, ballot: Vote, appended: AppendResult) -> Result<AppendResult, RpcError> {
        match &appended {
            Ok(Some(last)) => self.peers.record_ack(self.target, ballot, last.index),
            Err(AppendError::Conflict { log_id: at, .. })
                if self.peers.record_conflict(self.target, ballot, at.index) =>
            {
                let reason = format!("member {} has lost entry {}, which it had acknowledged", self.target, at.index);
                return Err(RPCError::Unreachable(Unreachable::from_string(reason)));
            }
            Ok(None) | Err(_) => {}
        }
        Ok(appended)
    }
}

type RpcError = RPCError<Types>;

/// `Unreachable` makes openraft wait before the next attempt; after `PeerClient` it retries immediately.
fn rpc_error(status: &Status) -> RpcError {
    if super::peers::was_never_sent(status) || status.code() == tonic::Code::Unavailable {
        RPCError::Unreachable(Unreachable::from_string(describe(status)))
    } else if [tonic::Code::PermissionDenied, LOST_DATA_CODE].contains(&status.code()) {
        // The response stays the same until the membership changes there.
        RPCError::Unreachable(Unreachable::from_string(describe(status)))
    } else {
        RPCError::Network(NetworkError::from_string(describe(status)))
    }
}

fn describe(status: &Status) -> String {
    format!("{}: {}", status.code(), status.message())
}

/// Applies the timeout that openraft names, and leaves to the transport.
async fn call_with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    option: &RPCOption,
    observer: &PeerObserver,
) -> Result<T, RpcError> {
    match timeout(option.soft_ttl(), call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(observer.record_failure(&status)),
        Err(_) => Err(RPCError::Network(NetworkError::from_string("the member did not respond in time"))),
    }
}

impl RaftNetworkV2<Types> for PeerClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult, RpcError> {
        let mut responses = self.stream_append(stream::iter([request]), option).await?;
        match responses.next().await {
            Some(result) => result,
            None => Err(RPCError::Network(NetworkError::from_string("an append request got no response"))),
        }
    }

    fn stream_append<S>(
        &mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'_, Result<BoxStream<'_, Result<AppendResult, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let mut client = self.client(ChannelKind::Control);
        let (belief, observer) = (self.belief(), self.observer());
        Box::pin(async move {
            let mut input = input;
            let Some(first) = input.next().await else { return Ok(stream::empty().boxed()) };
            // All requests of a stream have the same leader and the same vote.
            let ballot = first.vote;
            let input = stream::iter([first]).chain(input);
            let pending = PendingRequests::default();
            let sent = pending.clone();
            let mut missing_entries = 0;
            // If an entry cannot be encoded, the stream ends, and the error is returned instead of its response.
            let requests = input.map(move |request| {
                sent.push();
                // After an error, openraft can go back to an old position whose entries were purged since. It then sends
                // only empty requests, for ever. An error makes it choose a new position or send a snapshot.
                let has_missing_entries = request.entries.is_empty() && request.leader_commit > request.prev_log_id;
                missing_entries = if has_missing_entries { missing_entries + 1 } else { 0 };
                if missing_entries > 1 {
                    return Err(Status::out_of_range("the next entries for the member are no longer in the log"));
                }
                convert::append_to_wire(&request, belief)
            });
            let failure = Arc::new(Mutex::new(None));
            let task_failure = Arc::clone(&failure);
            let requests = requests.scan((), move |(), request| {
                let request = request.map_err(|status| *lock(&task_failure) = Some(status)).ok();
                async move { request }
            });
            let responses = match timeout(APPEND_TIMEOUT, client.append(requests)).await {
                Ok(Ok(response)) => response.into_inner(),
                Ok(Err(status)) => return Err(observer.record_failure(&status)),
                Err(_) => {
                    return Err(RPCError::Network(NetworkError::from_string("the member did not respond in time")));
                }
            };
            let responses = stream::unfold(Some((responses, pending)), move |state| {
                let failure = Arc::clone(&failure);
                let observer = observer.clone();
                async move {
                    let (mut responses, pending) = state?;
                    let answer = next_response(&mut responses, &pending, &observer).await;
                    let answer = lock(&failure).take().map_or(answer, |status| Some(Err(rpc_error(&status))))?;
                    let answer = match answer {
                        Ok(appended) => observer.record_append_result(ballot, appended),
                        Err(error) => Err(error),
                    };
                    // Any result other than success ends the stream, because the requests after it are invalid.
                    let continues = matches!(answer, Ok(Ok(_)));
                    Some((answer, continues.then_some((responses, pending))))
                }
            });
            Ok(responses.boxed())
        })
    }

    async fn vote(&mut self, request: VoteRequest<Types>, option: RPCOption) -> Result<VoteResponse<Types>, RpcError> {
        let mut client = self.client(ChannelKind::Control);
        let response =
            call_with_timeout(client.vote(convert::vote_to_wire(&request, self.belief())), &option, &self.observer())
                .await?;
        convert::vote_response_from_wire(response).map_err(|status| rpc_error(&status))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let mut client = self.client(ChannelKind::Control);
        let response = call_with_timeout(
            client.pre_vote(convert::vote_to_wire(&request, self.belief())),
            &option,
            &self.observer(),
        )
        .await?;
        convert::vote_response_from_wire(response).map_err(|status| rpc_error(&status))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        // The whole transfer has no timeout; only the time without progress is limited.
        let outgoing = snapshot_transfer::SnapshotSender {
            peers: Arc::clone(&self.peers),
            target: self.target,
            belief: self.belief(),
            vote,
            snapshot,
            stall_timeout: option.soft_ttl(),
            is_delivered: false,
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = outgoing.send(self.client(ChannelKind::Snapshots)) => match result {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(status) => Err(self.observer().record_failure(&status).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        let mut client = self.client(ChannelKind::Control);
        let response = call_with_timeout(
            client.transfer_leader(convert::transfer_to_wire(&request, self.belief())),
            &option,
            &self.observer(),
        )
        .await?;
        if response.refusal.is_empty() {
            Ok(Ok(()))
        } else {
            Err(RPCError::Network(NetworkError::from_string(response.refusal)))
        }
    }
}

/// Send times of the requests without a response.
#[derive(Clone, Default)]
struct PendingRequests(Arc<Mutex<VecDeque<Instant>>>);

impl PendingRequests {
    fn push(&self) {
        lock(&self.0).push_back(Instant::now());
    }

    fn pop(&self) {
        lock(&self.0).pop_front();
    }

    fn oldest(&self) -> Option<Instant> {
        lock(&self.0).front().copied()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the next response, an error if the oldest request has waited too long for one, or `None` at the end of the
/// stream.
async fn next_response(
    responses: &mut tonic::Streaming<proto::AppendResponse>,
    pending: &PendingRequests,
    observer: &PeerObserver,
) -> Option<Result<AppendResult, RpcError>> {
    loop {
        // Without pending requests there is no deadline: check again later.
        let time_limit = pending.oldest().map_or(APPEND_TIMEOUT, |sent| (sent + APPEND_TIMEOUT) - Instant::now());
        if time_limit.is_zero() {
            return Some(Err(RPCError::Network(NetworkError::from_string(
                "an append request got no response in time",
            ))));
        }
        return match timeout(time_limit, responses.message()).await {
            Err(_) => continue,
            Ok(Ok(None)) => None,
            Ok(Err(status)) => Some(Err(observer.record_failure(&status))),
            Ok(Ok(Some(response))) => {
                pending.pop();
                Some(convert::append_response_from_wire(response).map_err(|status| rpc_error(&status)))
            }
        };
    }
}
