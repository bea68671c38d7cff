//! One connection to a controller: connects, then transfers messages in both directions until it ends.
//!
//! The agent decides what to send. Whatever ends a connection, the agent gets exactly one [`Input::Disconnected`] with a
//! reason for the log.

use std::time::Duration;

use berth_host::agent::Input;
use berth_host::session::{BUSY_CONTROLLER_TIMEOUT, ConnectionId, TCP_TIMEOUT};
use berth_model::session::{ToController, ToHost};
use berth_pki::{Credentials, ExpectedPeer, Role, ServerCertificate};
use berth_proto::v1;
use berth_proto::v1::agent_service_client::AgentServiceClient;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::{Channel, Endpoint};

use crate::directories::DirectorySync;

/// Number of messages that are queued for sending. The agent sends one heartbeat per second and one report at a time, so
/// a full queue means that the connection is dead.
pub(crate) const SEND_QUEUE_LENGTH: usize = 64;
/// Maximum size of a message from a controller, in bytes: a desired set of 248 VMs with 1 MiB of user data each.
const MAX_MESSAGE_BYTES: usize = 256 << 20;

/// Connects to `address` and runs the session until it ends. Never fails; the agent is notified of the end.
pub(crate) async fn run_connection(
    connection: ConnectionId,
    address: String,
    credentials: Credentials,
    words: mpsc::Receiver<ToController>,
    inputs: mpsc::Sender<Input>,
    directories: DirectorySync,
) {
    let reason = match run_session(connection, &address, &credentials, words, &inputs, directories).await {
        Ok(()) => format!("{address} ended the session"),
        Err(reason) => format!("{address}: {reason}"),
    };
    // This fails only if the agent has stopped.
    let _ = inputs.send(Input::Disconnected(connection, reason)).await;
}

async fn run_session(
    connection: ConnectionId,
    address: &str,
    credentials: &Credentials,
    words: mpsc::Receiver<ToController>,
    inputs: &mpsc::Sender<Input>,
    directories: DirectorySync,
) -> Result<(), String> {
    let (channel, mut controller) = connect(address, credentials, ExpectedPeer::any(Role::Controller)).await?;
    let ended = || "the agent has stopped".to_owned();
    inputs.send(Input::Connected(connection)).await.map_err(|_| ended())?;
    let mut client = AgentServiceClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let outgoing = ReceiverStream::new(words).map(|word| v1::ToController::from(&word));
    let describe = |status: tonic::Status| {
        let problem = berth_pki::find_connection_problem(&status);
        problem.map_or_else(|| format!("{}: {}", status.code(), status.message()), |problem| problem.to_string())
    };
    let mut incoming = client.session(outgoing).await.map_err(describe)?.into_inner();
    let mut syncing = None;
    while let Some(word) = incoming.message().await.map_err(describe)? {
        // A message arrives at least once per second, so a revoked certificate is noticed quickly.
        controller.check().map_err(|reason| format!("its certificate is no longer trusted: {reason}"))?;
        let word = ToHost::try_from(word).map_err(|error| format!("it sent an invalid message: {error}"))?;
        if matches!(word, ToHost::Welcome(_)) {
            syncing.get_or_insert_with(|| {
                AbortOnDropHandle::new(berth_telemetry::tasks::spawn(
                    "directories",
                    directories.clone().run(channel.clone()),
                ))
            });
        }
        inputs.send(Input::Received(connection, word)).await.map_err(|_| ended())?;
    }
    Ok(())
}

pub(crate) async fn connect(
    address: &str,
    credentials: &Credentials,
    peer: ExpectedPeer,
) -> Result<(Channel, ServerCertificate), String> {
    let config = credentials.client_config(peer);
    // For a session, the agent gives up earlier.
    let [tcp_timeout, timeout] = [TCP_TIMEOUT.0, TCP_TIMEOUT.0 + BUSY_CONTROLLER_TIMEOUT.0].map(Duration::from_millis);
    let stream = berth_pki::connect_patiently(address, config, tcp_timeout, timeout)
        .await
        .map_err(|error| error.problem.to_string())?;
    let shown = ServerCertificate::from_stream(&stream, credentials);
    // Each connection is for one session. When it ends, the agent decides where to connect next, not the channel.
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_: http::Uri| {
        let stream = stream.take();
        async move { stream.ok_or_else(|| std::io::Error::other("the connection of a session cannot be opened twice")) }
    });
    // The URI is not used, because the connection already exists.
    let channel = Endpoint::from_static("http://controller").connect_with_connector(connector).await;
    Ok((channel.map_err(|error| format!("the HTTP/2 handshake failed: {error}"))?, shown))
}
