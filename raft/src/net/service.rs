//! The server side of the transport.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};

use super::convert::LeaderRequest;
use super::proto::raft_server::{Raft as RaftService, RaftServer};
use super::{LOST_DATA_CODE, MAX_MESSAGE_BYTES, convert, proto, snapshot_transfer};
use crate::error::{MembershipError, ProposeError, ReadError, ServeError, TransferError};
use crate::local::{LocalMember, has_no_data};
use crate::membership::lost_data_message;
use crate::options::{ByteStream, PeerStream, ReadMode};
use crate::slot::MemberSlot;
use crate::types::{LogId, Types, Vote};

/// How long running calls may continue after a shutdown request.
const SHUTDOWN_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// After this time without data from a peer, a keepalive is sent; the connection is closed if the peer does not respond
/// within the second duration.
const KEEPALIVE_INTERVAL_AND_TIMEOUT: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(5));

/// Answers the requests of other members to an opened member.
pub struct Service {
    pub(crate) slot: Arc<MemberSlot>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Service").finish_non_exhaustive()
    }
}

impl Service {
    /// Serves the members whose streams arrive in `incoming` until `shutdown` is ready. Running calls then have two
    /// seconds to complete.
    ///
    /// An error in `incoming` is logged and ignored; the end of `incoming` stops the service.
    ///
    /// # Errors
    /// If the transport itself fails. Errors of single peers do not stop the service.
    pub async fn run(
        self,
        incoming: impl Stream<Item = io::Result<PeerStream>> + Send + 'static,
        shutdown: impl Future<Output = ()> + Send,
    ) -> Result<(), ServeError> {
        self.serve(incoming.boxed(), shutdown.boxed()).await
    }

    fn serve<'a>(
        self,
        incoming: BoxStream<'static, io::Result<PeerStream>>,
        shutdown: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<(), ServeError>> {
        let serving = async move {
            let ended = CancellationToken::new();
            let answers = RpcHandler { slot: self.slot, shutdown_token: ended.clone() };
            let service = RaftServer::new(answers)
                .max_decoding_message_size(MAX_MESSAGE_BYTES)
                .max_encoding_message_size(MAX_MESSAGE_BYTES);
            let incoming = incoming.filter_map(async |peer| match peer {
                Ok(PeerStream { io, peer }) => Some(Ok::<_, io::Error>(AuthenticatedStream { io, peer })),
                Err(error) => {
                    tracing::warn!(%error, "could not accept a connection on the address for other members");
                    None
                }
            });
            let serving = Server::builder()
                .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL_AND_TIMEOUT.0))
                .http2_keepalive_timeout(Some(KEEPALIVE_INTERVAL_AND_TIMEOUT.1))
                .add_service(service)
                .serve_with_incoming_shutdown(incoming, ended.clone().cancelled_owned());
            tokio::pin!(serving);
            tokio::select! {
                result = &mut serving => return result.map_err(|error| ServeError(error.into())),
                () = shutdown => ended.cancel(),
            }
            match tokio::time::timeout(SHUTDOWN_GRACE_PERIOD, serving).await {
                Ok(result) => result.map_err(|error| ServeError(error.into())),
                // A peer that keeps its connection open must not prevent the shutdown.
                Err(_) => Ok(()),
            }
        };
        serving.boxed()
    }
}

/// A stream with the authenticated name of the peer.
struct AuthenticatedStream {
    io: Box<dyn ByteStream>,
    peer: String,
}

/// The authenticated name of the peer, available to the request handlers.
#[derive(Clone)]
struct PeerName(String);

impl Connected for AuthenticatedStream {
    type ConnectInfo = PeerName;

    fn connect_info(&self) -> PeerName {
        PeerName(self.peer.clone())
    }
}

impl AsyncRead for AuthenticatedStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, into)
    }
}

impl AsyncWrite for AuthenticatedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

struct RpcHandler {
    slot: Arc<MemberSlot>,
    /// Cancelled when the service must stop.
    shutdown_token: CancellationToken,
}

impl RpcHandler {
    fn local_member(&self) -> Arc<LocalMember> {
        self.slot.local_member()
    }
}

/// The authenticated name of the caller.
fn authenticated_peer<T>(request: &Request<T>) -> Result<PeerName, Status> {
    let peer = request.extensions().get::<PeerName>().cloned();
    peer.ok_or_else(|| Status::unauthenticated("the connection has no authenticated member name"))
}

/// What a message claims about its sender.
#[derive(Clone, Copy)]
struct SenderClaim<'a> {
    /// The vote under which the message was sent; it names the member that sent it.
    ballot: Option<&'a Vote>,
    /// The sender's knowledge about the cluster and the receiver.
    belief: Option<&'a proto::Belief>,
    role: SenderRole,
}

impl SenderClaim<'_> {
    const NONE: Self = Self { ballot: None, belief: None, role: SenderRole::Member };
}

/// As what a member sends a message. Leaders and candidates are accepted even if this member was offline when they
/// joined.
#[derive(Clone, Copy)]
enum SenderRole {
    Leader,
    /// A member that asks for votes, with the last entry of its log.
    Candidate(Option<LogId>),
    Member,
}

/// Rejects a caller that is not a member, that sends a message in the name of another member, or that belongs to the
/// cluster before a restore. A member without any membership accepts every authenticated caller, because it still waits
/// to be added to a cluster.
///
/// An unknown leader is accepted if a majority elected it: all other members may have been replaced while this one was
/// offline. An unknown candidate is accepted if its log has entries that are newer than the membership that this member
/// knows: it may have joined since, and without this vote there may be no majority. The log of a removed member that
/// does not know about its removal ends before the entry that removed it.
///
/// A member with an empty directory is excluded if the sender knows that it has acknowledged entries before.
fn authorise_sender(local: &LocalMember, PeerName(name): &PeerName, claim: SenderClaim<'_>) -> Result<(), Status> {
    let metrics = local.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let own_lineage = membership.nodes().next().map(|(_, address)| address.lineage);
    if let (Some(own), Some(belief)) = (own_lineage, claim.belief)
        && own != belief.lineage
    {
        return Err(Status::permission_denied(
            "the calling or the called member still has data from before a restore or 'force-new-cluster'; add that \
             member again with an empty directory",
        ));
    }
    // A removed member may still run at the address of a new one. What it acknowledged would count for the new one.
    if let Some(receiver) = claim.belief.and_then(|belief| belief.receiver)
        && receiver != local.id
    {
        return Err(Status::permission_denied(format!(
            "the request is for member {receiver}, but member {} still runs at its address; stop that one, and start the \
             new one with an empty directory",
            local.id
        )));
    }
    if claim.belief.is_some_and(|belief| belief.receiver_is_seated) && has_no_data(&metrics) {
        let address = membership.get_node(&local.id);
        let reason = lost_data_message(address.map_or("this member", |address| &address.name));
        drop(metrics);
        local.mark_excluded(reason.clone());
        return Err(Status::new(LOST_DATA_CODE, reason));
    }
    if local.is_excluded() {
        return Err(Status::permission_denied("the called member is excluded from the cluster"));
    }
    if own_lineage.is_none() {
        return Ok(());
    }
    let id = membership.nodes().find(|(_, address)| address.name == *name).map(|(id, _)| *id);
    match (id, claim.ballot.map(|vote| vote.leader_id.voted_for)) {
        (Some(id), Some(other)) if other != id => Err(Status::permission_denied(format!(
            "{name:?} is member {id} and must not send requests for member {other}"
        ))),
        (Some(_), _) => Ok(()),
        (None, Some(other))
            if membership.get_node(&other).is_none()
                && match claim.role {
                    SenderRole::Leader => claim.ballot.is_some_and(|vote| vote.is_committed() && *vote >= metrics.vote),
                    SenderRole::Candidate(last) => last > *metrics.membership_config.log_id(),
                    SenderRole::Member => false,
                } =>
        {
            Ok(())
        }
        (None, _) => Err(Status::permission_denied(format!("{name:?} is not a member of this cluster"))),
    }
}

fn authorise_candidate(
    local: &LocalMember,
    peer: &PeerName,
    request: &VoteRequest<Types>,
    belief: Option<&proto::Belief>,
) -> Result<(), Status> {
    let role = SenderRole::Candidate(request.last_log_id);
    authorise_sender(local, peer, SenderClaim { ballot: Some(&request.vote), belief, role })
}

fn stopped_status(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("the called member has stopped: {error}"))
}

#[tonic::async_trait]
impl RaftService for RpcHandler {
    type AppendStream = BoxStream<'static, Result<proto::AppendResponse, Status>>;
    type InstallSnapshotStream = BoxStream<'static, Result<proto::SnapshotProgress, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let peer = authenticated_peer(&request)?;
        let local = self.local_member();
        let raft = local.raft.clone();
        let ended = self.shutdown_token.clone();
        let refusal = Arc::new(std::sync::Mutex::new(None));
        let refused = Arc::clone(&refusal);
        // The first invalid request ends the stream, after the responses to the requests before it.
        let requests = request.into_inner().take_until(ended.cancelled_owned()).scan((), move |(), request| {
            let taken = request.and_then(|request| {
                let belief = request.belief;
                let request = convert::append_from_wire(request)?;
                let claim =
                    SenderClaim { ballot: Some(&request.vote), belief: belief.as_ref(), role: SenderRole::Leader };
                authorise_sender(&local, &peer, claim)?;
                local.record_leader_contact();
                Ok(request)
            });
            let taken = taken.map_err(|status| *lock(&refused) = Some(status)).ok();
            async move { taken }
        });
        let responses = raft.stream_append(requests);
        let responses = responses.map(|result| match result {
            Ok(appended) => Ok(convert::append_response_to_wire(&appended)),
            Err(fatal) => Err(stopped_status(fatal)),
        });
        let last = futures::stream::once(async move { lock(&refusal).take().map(Err) });
        Ok(Response::new(responses.chain(last.filter_map(async |refusal| refusal)).boxed()))
    }

    async fn vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteResponse>, Status> {
        let local = self.local_member();
        let peer = authenticated_peer(&request)?;
        let request = request.into_inner();
        let belief = request.belief;
        let request = convert::vote_from_wire(request, local.metrics().vote)?;
        authorise_candidate(&local, &peer, &request, belief.as_ref())?;
        let response = local.raft.vote(request).await.map_err(stopped_status)?;
        Ok(Response::new(convert::vote_response_to_wire(&response)))
    }

    async fn pre_vote(&self, request: Request<proto::VoteRequest>) -> Result<Response<proto::VoteResponse>, Status> {
        let local = self.local_member();
        let peer = authenticated_peer(&request)?;
        let request = request.into_inner();
        let belief = request.belief;
        let request = convert::vote_from_wire(request, local.metrics().vote)?;
        authorise_candidate(&local, &peer, &request, belief.as_ref())?;
        let response = local.raft.pre_vote(request).await.map_err(stopped_status)?;
        Ok(Response::new(convert::vote_response_to_wire(&response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotChunk>>,
    ) -> Result<Response<Self::InstallSnapshotStream>, Status> {
        let local = self.local_member();
        let peer = authenticated_peer(&request)?;
        let mut chunks = request.into_inner();
        let offer = chunks.message().await?.and_then(|first| first.offer);
        let offer = offer.ok_or_else(|| Status::invalid_argument("the first message has no snapshot offer"))?;
        let vote = convert::require_ballot(offer.ballot)?;
        authorise_sender(
            &local,
            &peer,
            SenderClaim { ballot: Some(&vote), belief: offer.belief.as_ref(), role: SenderRole::Leader },
        )?;
        let chunks = chunks.take_until(self.shutdown_token.clone().cancelled_owned()).boxed();
        Ok(Response::new(snapshot_transfer::receive_snapshot(local, offer, vote, chunks)))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferLeaderRequest>,
    ) -> Result<Response<proto::TransferLeaderResponse>, Status> {
        let local = self.local_member();
        let peer = authenticated_peer(&request)?;
        let request = request.into_inner();
        let belief = request.belief;
        let request = convert::transfer_from_wire(request)?;
        let claim =
            SenderClaim { ballot: Some(request.from_leader()), belief: belief.as_ref(), role: SenderRole::Member };
        authorise_sender(&local, &peer, claim)?;
        let response = local.raft.handle_transfer_leader(request).await.map_err(stopped_status)?;
        let refusal = response.err().map_or_default(|error| error.to_string());
        Ok(Response::new(proto::TransferLeaderResponse { refusal }))
    }

    async fn propose(
        &self,
        request: Request<proto::ProposeRequest>,
    ) -> Result<Response<proto::ProposeResponse>, Status> {
        use proto::propose_response::Outcome;
        let local = self.local_member();
        authorise_sender(&local, &authenticated_peer(&request)?, SenderClaim::NONE)?;
        let proto::ProposeRequest { payload, timeout_ms } = request.into_inner();
        let outcome = match local.propose_as_leader(payload, Duration::from_millis(timeout_ms)).await {
            Ok(response) => Outcome::Response(response),
            Err(ProposeError::NoLeader) => Outcome::NotLeader(proto::NotLeader {}),
            Err(ProposeError::OutcomeUnknown { reason }) => Outcome::Unknown(reason),
            Err(ProposeError::Stopped { reason }) => Outcome::Stopped(reason),
            Err(ProposeError::Full { reason }) => Outcome::Full(reason),
            Err(ProposeError::TooLarge { size: _, limit }) => {
                Outcome::TooLarge(u64::try_from(limit).unwrap_or(u64::MAX))
            }
        };
        Ok(Response::new(proto::ProposeResponse { outcome: Some(outcome) }))
    }

    async fn read_index(
        &self,
        request: Request<proto::ReadIndexRequest>,
    ) -> Result<Response<proto::ReadIndexResponse>, Status> {
        use proto::read_index_response::Outcome;
        let local = self.local_member();
        authorise_sender(&local, &authenticated_peer(&request)?, SenderClaim::NONE)?;
        let proto::ReadIndexRequest { timeout_ms, lease } = request.into_inner();
        let mode = if lease { ReadMode::Lease } else { ReadMode::Index };
        let outcome = match local.read_index_as_leader(mode, Duration::from_millis(timeout_ms)).await {
            Ok(index) => Outcome::Index(index),
            Err(ReadError::NoLeader | ReadError::Behind { .. }) => Outcome::NotLeader(proto::NotLeader {}),
            Err(ReadError::Stopped { reason }) => Outcome::Stopped(reason),
        };
        Ok(Response::new(proto::ReadIndexResponse { outcome: Some(outcome) }))
    }

    async fn change(&self, request: Request<proto::ChangeRequest>) -> Result<Response<proto::ChangeResponse>, Status> {
        use proto::change_response::Outcome;
        let local = self.local_member();
        authorise_sender(&local, &authenticated_peer(&request)?, SenderClaim::NONE)?;
        let proto::ChangeRequest { timeout_ms, change } = request.into_inner();
        let timeout = Duration::from_millis(timeout_ms);
        let outcome = match convert::leader_request_from_wire(change)? {
            LeaderRequest::Change(change) => match local.change_membership_as_leader(&change, timeout).await {
                Ok(member) => Outcome::Done(convert::member_to_wire(member)),
                Err(MembershipError::NoLeader) => Outcome::NotLeader(proto::NotLeader {}),
                Err(MembershipError::Refused(refusal)) => Outcome::Refused(convert::refusal_to_wire(refusal)),
                Err(MembershipError::OutcomeUnknown { reason }) => Outcome::Unknown(reason),
                Err(MembershipError::Stopped { reason }) => Outcome::Stopped(reason),
            },
            LeaderRequest::TransferLeadership(to) => match local.transfer_as_leader(to, timeout).await {
                Ok(member) => Outcome::Done(convert::member_to_wire(member)),
                Err(TransferError::NotLeader { .. }) => Outcome::NotLeader(proto::NotLeader {}),
                Err(TransferError::NoCandidate { .. }) => Outcome::NoCandidate(proto::NoCandidate {}),
                Err(TransferError::NotReady { name, reason }) => Outcome::NotReady(proto::NotReady { name, reason }),
                Err(error @ TransferError::TimedOut) => Outcome::Unknown(error.to_string()),
                Err(TransferError::Stopped { reason }) => Outcome::Stopped(reason),
            },
        };
        Ok(Response::new(proto::ChangeResponse { outcome: Some(outcome) }))
    }

    async fn standing(
        &self,
        request: Request<proto::StandingRequest>,
    ) -> Result<Response<proto::StandingResponse>, Status> {
        let local = self.local_member();
        authenticated_peer(&request)?;
        let excluded = local.removal_reason(request.into_inner());
        Ok(Response::new(proto::StandingResponse { excluded }))
    }
}

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
