//! API service for the system image of machines. A controller updates its own machine, and passes on what is for a host.

use berth_control::admit;
use berth_model::access::Right;
use berth_model::host::Liveness;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::host_system_service_client::HostSystemServiceClient;
use berth_proto::v1::install_update_input::Input;
use berth_proto::v1::system_service_server::SystemService;
use berth_update::{orders, received};
use nix::time::{ClockId, clock_gettime};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{ServiceContext, caller, error, host};

/// Number of parts that wait for a slower host.
const QUEUE_LENGTH: usize = 4;

pub(super) struct Service(pub(super) ServiceContext);

pub(super) fn describe_own(context: &ServiceContext) -> v1::SystemInfo {
    let uptime = clock_gettime(ClockId::CLOCK_BOOTTIME).map(Into::into).unwrap_or_default();
    orders::describe_system(&context.updates_dir, uptime)
}

impl Service {
    async fn connect_host(&self, name: &str) -> Result<HostSystemServiceClient<Channel>, Status> {
        let view = self.0.cluster_handle.applied_state();
        let target = host::target(None, name.to_owned());
        let host = admit::find_host(&view, &target).map_err(error::status)?;
        let unreachable = |reason: String| {
            to_status(Code::Unavailable, "BE-6030", format!("host {name} cannot be reached: {reason}"), None)
        };
        if host.liveness != Liveness::Alive {
            return Err(unreachable(format!("it has been {} since {}", host.liveness, host.liveness_since)));
        }
        let channel = self.0.peers.connect_host(&host.address, name).await;
        Ok(HostSystemServiceClient::new(channel.map_err(|failure| unreachable(failure.to_string()))?))
    }

    /// Passes an update on to a host.
    async fn install_on(
        &self,
        host: &str,
        mut parts: Streaming<v1::InstallUpdateInput>,
    ) -> Result<Response<v1::InstallUpdateResponse>, Status> {
        let mut client = self.connect_host(host).await?;
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let installing = client.receive_update(ReceiverStream::new(receiver));
        let passing = async move {
            while let Some(part) = parts.message().await? {
                // If the host has ended the call, its answer says why.
                if sender.send(part).await.is_err() {
                    break;
                }
            }
            Ok::<_, Status>(())
        };
        let (passed, installed) = tokio::join!(passing, installing);
        let installed = installed?;
        passed?;
        Ok(installed)
    }
}

impl SystemService for Service {
    async fn get_system(&self, request: Request<v1::GetSystemRequest>) -> Result<Response<v1::SystemInfo>, Status> {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterRead).await?;
        let v1::GetSystemRequest { host } = request.into_inner();
        if !host.is_empty() {
            return self.connect_host(&host).await?.read_system(v1::ReadSystemRequest {}).await;
        }
        Ok(Response::new(describe_own(&self.0)))
    }

    async fn install_update(
        &self,
        request: Request<Streaming<v1::InstallUpdateInput>>,
    ) -> Result<Response<v1::InstallUpdateResponse>, Status> {
        caller::authorise_cluster_wide(&self.0, &request, Right::ClusterUpdate).await?;
        if self.0.cluster_handle.applied_state().updates.is_active() {
            let reason = "a rollout is updating the machines; pause or cancel it first".into();
            return Err(error::status(berth_state::Rejection::UpdateRefused { reason }.into()));
        }
        let mut parts = request.into_inner();
        let target = match parts.message().await?.and_then(|first| first.input) {
            Some(Input::Target(target)) => target,
            Some(Input::Data(_) | Input::End(_)) | None => return Err(error::missing("target")),
        };
        match &*target.host {
            "" => received::receive(&self.0.updates_dir, parts).await,
            host => self.install_on(host, parts).await,
        }
    }
}
