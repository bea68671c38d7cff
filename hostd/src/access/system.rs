//! The system image of this host, for controllers: its version, and updates. Updates are signed, so a controller's certificate
//! is sufficient to deliver one.

use std::path::PathBuf;

use berth_proto::v1;
use berth_proto::v1::host_system_service_server::HostSystemService;
use berth_update::{install, received};
use tonic::{Request, Response, Status, Streaming};

pub(super) struct Service {
    /// Where received updates are stored.
    pub(super) updates_dir: PathBuf,
}

impl HostSystemService for Service {
    async fn read_system(&self, _: Request<v1::ReadSystemRequest>) -> Result<Response<v1::SystemInfo>, Status> {
        let uptime = berth_hostsys::time_since_boot().as_millis();
        Ok(Response::new(v1::SystemInfo {
            version: install::running_version().unwrap_or_default(),
            uptime_ms: u64::try_from(uptime).unwrap_or(u64::MAX),
        }))
    }

    async fn receive_update(
        &self,
        request: Request<Streaming<v1::InstallUpdateInput>>,
    ) -> Result<Response<v1::InstallUpdateResponse>, Status> {
        received::receive(&self.updates_dir, request.into_inner()).await
    }
}
