//! Calls to hosts during outages and maintenance. Each has its own connection, because an old one may lead nowhere.

use std::time::Duration;

use berth_control::ports::{CallError, Handover};
use berth_model::host::Host;
use berth_model::session::Invitation;
use berth_pki::{ConnectionProblem, ExpectedPeer, Role};
use berth_proto::v1;
use berth_proto::v1::host_control_service_client::HostControlServiceClient;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::peers::PeerConnector;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for all the connections that a host hands over.
const MAX_ANSWER_BYTES: usize = 32 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("its certificate has expired; 'berth host recall' gives it a new one")]
    Expired,
    /// Something answers at its address.
    #[error("{0}; if it is this host, let it join again with 'berth host add'")]
    Untrusted(ConnectionProblem),
    #[error("its daemon is older than release 0.4")]
    Unsupported,
    #[error("{0}")]
    Other(String),
}

impl From<Failure> for CallError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure.to_string())
    }
}

fn peer_of(host: &Host) -> ExpectedPeer {
    ExpectedPeer::with_name(Role::Host, host.meta.name.as_str())
}

async fn connect(
    peers: &PeerConnector,
    host: &Host,
    peer: ExpectedPeer,
) -> Result<HostControlServiceClient<Channel>, Failure> {
    let error = match peers.connect(&host.address, peer.clone()).await {
        Ok(channel) => return Ok(HostControlServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)),
        Err(error) => error,
    };
    Err(match berth_pki::find_connection_problem(&error) {
        Some(ConnectionProblem::ServerCertificateInvalid(_))
            if peers.connect(&host.address, peer.even_if_expired()).await.is_ok() =>
        {
            Failure::Expired
        }
        Some(
            problem @ (ConnectionProblem::ServerCertificateInvalid(_)
            | ConnectionProblem::ServerCaUnknown
            | ConnectionProblem::UnexpectedServer(_)),
        ) => Failure::Untrusted(problem),
        problem => Failure::Other(problem.map_or_else(|| error.to_string(), |problem| problem.to_string())),
    })
}

pub(crate) async fn answer<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Failure> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) if status.code() == Code::Unimplemented => Err(Failure::Unsupported),
        Ok(Err(status)) => Err(Failure::Other(status.message().into())),
        Err(_) => Err(Failure::Other("it does not answer".into())),
    }
}

/// Returns why the host has had no session, if it knows. Only a host that gets a token may have an expired certificate.
pub(crate) async fn invite(
    peers: &PeerConnector,
    host: &Host,
    invitation: Invitation,
    join_token: String,
) -> Result<Option<String>, Failure> {
    let peer = if join_token.is_empty() { peer_of(host) } else { peer_of(host).even_if_expired() };
    let Invitation { address, incarnation, term, is_recall } = invitation;
    let request = v1::HostInvitation { address, incarnation: incarnation.0, term: term.0, is_recall, join_token };
    let v1::HostInvitationAnswer { refusal } = answer(connect(peers, host, peer).await?.invite(request)).await?;
    Ok((!refusal.is_empty()).then_some(refusal))
}

pub(crate) async fn power_off(peers: &PeerConnector, host: &Host) -> Result<(), Failure> {
    answer(connect(peers, host, peer_of(host)).await?.power_off(v1::MachinePowerOff {})).await.map(drop)
}

pub(crate) async fn copy_connections(peers: &PeerConnector, to: &Host, handover: &Handover) -> Result<(), Failure> {
    let Handover { from, address, subnet } = handover;
    // Both first, so that few connections are opened between the copy and the move.
    let (mut source, mut target) =
        tokio::try_join!(connect(peers, from, peer_of(from)), connect(peers, to, peer_of(to)))?;
    let request =
        v1::HostConnections { address: address.to_string(), subnet: subnet.to_string(), ..Default::default() };
    let v1::HostConnections { connections, .. } = answer(source.export_connections(request.clone())).await?;
    answer(target.import_connections(v1::HostConnections { connections, ..request })).await.map(drop)
}
