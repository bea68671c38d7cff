//! API service for the system image of machines. A controller updates its own machine, and passes on what is for a host.

use berth_control::admit;
use berth_model::access::Right;
use berth_model::host::Liveness;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::host_system_service_client::HostSystemServiceClient;
use berth_proto::v1::install_update_input::Input;
use berth_proto::v1::system_service_server::SystemService;
use berth_state::{Cluster, Rejection};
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
    let uptime = clock_gettime(ClockId::CLOCK_BOOTTIME).map_or_default(Into::into);
    orders::describe_system(&context.updates_dir, uptime)
}

/// An update file restarts its machine without a drain, and so without asking Ceph. `host` is empty for a controller.
fn check_may_restart(view: &Cluster, host: &str) -> Result<(), String> {
    if view.updates.is_active() {
        return Err("a rollout is updating the machines; pause or cancel it first".into());
    }
    let found = admit::find_host(view, &host::target(None, host.to_owned()));
    if found.is_ok_and(|host| view.ceph_depends_on(host.uid()) && !view.is_ready_for_update(host.uid())) {
        return Err(format!(
            "Ceph runs on {host}: use 'berth update start', or run 'berth host drain {host}' and update only that machine"
        ));
    }
    Ok(())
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
        let mut parts = request.into_inner();
        let target = match parts.message().await?.and_then(|first| first.input) {
            Some(Input::Target(target)) => target,
            Some(Input::Data(_) | Input::End(_)) | None => return Err(error::missing("target")),
        };
        check_may_restart(&self.0.cluster_handle.applied_state(), &target.host)
            .map_err(|reason| error::status(Rejection::UpdateRefused { reason }.into()))?;
        match &*target.host {
            "" => received::receive(&self.0.updates_dir, parts).await,
            host => self.install_on(host, parts).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_model::ceph::CephReport;
    use berth_state::testing::World;
    use berth_state::testing::ceph::note;
    use berth_state::testing::drain::start_drain;

    use super::*;

    #[test]
    fn host_of_ceph_restarts_only_when_ceph_can_spare_it() {
        let mut world = World::with_ceph();
        let may_restart =
            |world: &World| ["h1", "h2", "h4", ""].map(|host| check_may_restart(&world.cluster, host).is_ok());
        world.apply_ok(start_drain(1));
        assert_eq!(may_restart(&world), [false, false, true, true]);
        let objections = vec![(world.drain(1).meta.uid, None)];
        world.apply_ok(note(1, CephReport { objections, ..CephReport::default() }));
        assert_eq!(may_restart(&world), [true, false, true, true]);
    }
}
