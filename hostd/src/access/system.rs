//! The system image of this host, for controllers: its version, and updates. Updates are signed, so a controller's certificate
//! is sufficient to deliver one.

use std::path::PathBuf;

use berth_proto::v1;
use berth_proto::v1::host_system_service_server::HostSystemService;
use berth_update::{orders, received};
use tonic::{Request, Response, Status, Streaming};

pub(super) struct Service {
    /// Where received updates are stored.
    pub(super) updates_dir: PathBuf,
}

impl HostSystemService for Service {
    async fn read_system(&self, _: Request<v1::ReadSystemRequest>) -> Result<Response<v1::SystemInfo>, Status> {
        Ok(Response::new(orders::describe_system(&self.updates_dir, berth_hostsys::time_since_boot())))
    }

    async fn order_appliance(&self, request: Request<v1::ApplianceOrder>) -> Result<Response<v1::Appliance>, Status> {
        berth_update::appliance::relay(request.get_ref()).await
    }

    async fn order_update(
        &self,
        request: Request<Streaming<v1::OrderUpdateInput>>,
    ) -> Result<Response<v1::OrderUpdateResponse>, Status> {
        orders::receive(&self.updates_dir, request.into_inner()).await
    }

    async fn receive_update(
        &self,
        request: Request<Streaming<v1::InstallUpdateInput>>,
    ) -> Result<Response<v1::InstallUpdateResponse>, Status> {
        received::receive(&self.updates_dir, request.into_inner()).await
    }
}
