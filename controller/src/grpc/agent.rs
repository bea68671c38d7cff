//! API service for host sessions: moves messages between the connection and the session in berth-control.

use berth_model::session::{ToController, ToHost};
use berth_proto::v1;
use futures::StreamExt as _;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use super::host_stream::{HostStream, Outgoing};
use super::{AuthenticatedCaller, ServiceContext, error};

pub(super) struct Service(pub(super) ServiceContext);

/// Messages that may wait for a slow host. When they are full, its session waits too, until missing heartbeats end it.
const MAX_OUTBOUND_MESSAGES: usize = 16;

impl HostStream for Service {
    const SERVICE: &str = v1::agent_service_server::SERVICE_NAME;
    const METHOD: &str = "Session";
    /// A full report of several hundred VMs.
    const MAX_INCOMING_BYTES: usize = 8 << 20;
    type Incoming = v1::ToController;

    async fn open(&self, request: Request<Streaming<v1::ToController>>) -> Result<Outgoing, Status> {
        let certified_name = request
            .extensions()
            .get::<AuthenticatedCaller>()
            .ok_or_else(error::no_certificate)?
            .identity
            .name()
            .to_owned();
        let (outbound, from_session) = mpsc::channel::<ToHost>(MAX_OUTBOUND_MESSAGES);
        let messages = request.into_inner();
        let shared = self.0.clone();
        tokio::spawn(async move {
            let mut inbound = tokio_stream::StreamExt::map_while(messages, |received| parse(received, &certified_name));
            let served = shared.cluster_handle.serve_host(&certified_name, &mut inbound, &outbound);
            let ended = tokio::select! {
                ended = served => ended,
                () = shared.shutdown.cancelled() => {
                    let _ = outbound.send(ToHost::Redirect { leader: None }).await;
                    Ok(())
                }
                () = outbound.closed() => Ok(()),
            };
            if let Err(failure) = ended {
                tracing::warn!(host.name = certified_name, code = failure.code, "host session failed: {failure}");
            }
        });
        Ok(ReceiverStream::new(from_session)
            .map(|message| vec![v1::ToHost::from(&message).encode_to_vec().into()])
            .boxed())
    }
}

/// None ends the session.
fn parse(received: Result<v1::ToController, Status>, host: &str) -> Option<ToController> {
    match received.map(ToController::try_from) {
        Ok(Ok(message)) => return Some(message),
        Ok(Err(malformed)) => {
            tracing::warn!(host.name = host, "closing a host session after an invalid message: {malformed}");
        }
        Err(broken) => tracing::debug!(host.name = host, "the stream of a host broke: {broken}"),
    }
    None
}
