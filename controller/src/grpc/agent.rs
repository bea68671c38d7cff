//! API service for host sessions: moves messages between the connection and the session in berth-control.

use std::pin::Pin;

use berth_model::session::{ToController, ToHost};
use berth_proto::v1;
use berth_proto::v1::agent_service_server::AgentService;
use futures::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{AuthenticatedCaller, ServiceContext, error};

pub(super) struct Service(pub(super) ServiceContext);

/// Messages of one host that may wait to be handled: heartbeats and two reports. A host that sends more has to wait.
const MAX_INBOUND_MESSAGES: usize = 8;
/// Messages that may wait for a slow host. When they are full, its session waits too, until missing heartbeats end it.
const MAX_OUTBOUND_MESSAGES: usize = 16;

impl AgentService for Service {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<v1::ToHost, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::ToController>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let certified_name = request
            .extensions()
            .get::<AuthenticatedCaller>()
            .ok_or_else(error::no_certificate)?
            .identity
            .name()
            .to_owned();
        let mut messages = request.into_inner();
        let (to_session, mut inbound) = mpsc::channel::<ToController>(MAX_INBOUND_MESSAGES);
        let (outbound, from_session) = mpsc::channel::<ToHost>(MAX_OUTBOUND_MESSAGES);
        let host = certified_name.clone();
        tokio::spawn(async move {
            while let Some(received) = messages.next().await {
                match received.map(ToController::try_from) {
                    Ok(Ok(received)) => {
                        if to_session.send(received).await.is_err() {
                            return;
                        }
                    }
                    Ok(Err(malformed)) => {
                        tracing::warn!(
                            host.name = host,
                            "closing a host session after an invalid message: {malformed}"
                        );
                        return;
                    }
                    Err(broken) => {
                        tracing::debug!(host.name = host, "the stream of a host broke: {broken}");
                        return;
                    }
                }
            }
        });
        let shared = self.0.clone();
        tokio::spawn(async move {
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
        let stream = ReceiverStream::new(from_session).map(|message| Ok(v1::ToHost::from(&message)));
        Ok(Response::new(Box::pin(stream)))
    }
}
