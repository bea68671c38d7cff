//! API service for Ceph on Berth's hosts.

use berth_control::Caller;
use berth_control::admit::CephRequest;
use berth_model::Bytes;
use berth_model::access::Right;
use berth_proto::v1;
use berth_proto::v1::ceph_service_server::CephService;
use berth_state::Cluster;
use tonic::{Request, Response, Status};

use super::{ServiceContext, caller, error};

pub(super) struct Service(pub(super) ServiceContext);

type Answer = Result<Response<v1::CephAnswer>, Status>;

fn answer(view: &Cluster, revision: u64, request_id: String) -> Response<v1::CephAnswer> {
    Response::new(v1::CephAnswer {
        ceph: berth_control::ceph::status(view).as_ref().map(Into::into),
        revision,
        request_id,
    })
}

impl Service {
    async fn change(&self, caller: Caller, id: String, write: Option<v1::Write>, request: CephRequest) -> Answer {
        let target = caller::target(write.as_ref(), "", "ceph");
        let done = self.0.cluster_handle.change_ceph(&caller, &target, &request).await.map_err(error::status)?;
        Ok(answer(&done.view, done.revision.0, id))
    }
}

impl CephService for Service {
    async fn get_ceph(&self, request: Request<v1::GetCephRequest>) -> Answer {
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_cluster_wide(Right::HostRead).map_err(error::status)?;
        Ok(answer(view, view.revision.0, String::new()))
    }

    async fn init_ceph(&self, request: Request<v1::InitCephRequest>) -> Answer {
        let (caller, id, v1::InitCephRequest { write, hosts, spec }) =
            caller::parse_write_request("InitCeph", request)?;
        let v1::CephSpec { pool, failure_domain, network, replication_network, disk_memory_bytes } =
            spec.unwrap_or_default();
        let disk_memory = disk_memory_bytes.map(Bytes);
        self.change(
            caller,
            id,
            write,
            CephRequest::Init { hosts, pool, failure_domain, network, replication_network, disk_memory },
        )
        .await
    }

    async fn add_ceph_monitor(&self, request: Request<v1::AddCephMonitorRequest>) -> Answer {
        let (caller, id, request) = caller::parse_write_request("AddCephMonitor", request)?;
        self.change(caller, id, request.write, CephRequest::AddMonitor { host: request.host }).await
    }

    async fn add_ceph_disk(&self, request: Request<v1::AddCephDiskRequest>) -> Answer {
        let (caller, id, request) = caller::parse_write_request("AddCephDisk", request)?;
        let v1::AddCephDiskRequest { write, host, device, erase } = request;
        self.change(caller, id, write, CephRequest::AddDisk { host, device, erase }).await
    }

    async fn remove_ceph_disk(&self, request: Request<v1::RemoveCephDiskRequest>) -> Answer {
        let (caller, id, request) = caller::parse_write_request("RemoveCephDisk", request)?;
        let v1::RemoveCephDiskRequest { write, host, disk } = request;
        self.change(caller, id, write, CephRequest::RemoveDisk { host, disk }).await
    }
}
