//! API service for the controllers and their membership.

mod clock_warnings;
mod members;
mod problems;
mod status;
mod version;
mod warnings;

use berth_proto::v1;
use berth_proto::v1::cluster_service_server::ClusterService;
use tonic::{Request, Response, Status};

use super::ServiceContext;

pub(super) use problems::observe_problems;
pub(super) use status::{own_status, query_members};

pub(super) struct Service(pub(super) ServiceContext);

impl ClusterService for Service {
    async fn get_status(&self, request: Request<v1::GetStatusRequest>) -> Result<Response<v1::ClusterStatus>, Status> {
        status::get_cluster_status(&self.0, &request).await.map(Response::new)
    }

    async fn add_member(&self, request: Request<v1::AddMemberRequest>) -> Result<Response<v1::MemberAnswer>, Status> {
        members::add(&self.0, request).await.map(Response::new)
    }

    async fn promote_member(
        &self,
        request: Request<v1::PromoteMemberRequest>,
    ) -> Result<Response<v1::MemberAnswer>, Status> {
        members::promote(&self.0, request).await.map(Response::new)
    }

    async fn update_member(
        &self,
        request: Request<v1::UpdateMemberRequest>,
    ) -> Result<Response<v1::MemberAnswer>, Status> {
        members::update(&self.0, request).await.map(Response::new)
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::MemberAnswer>, Status> {
        members::remove(&self.0, request).await.map(Response::new)
    }

    async fn replace_member(
        &self,
        request: Request<v1::ReplaceMemberRequest>,
    ) -> Result<Response<v1::MemberAnswer>, Status> {
        members::replace(&self.0, request).await.map(Response::new)
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Result<Response<v1::TransferLeadershipResponse>, Status> {
        members::transfer(&self.0, request).await.map(Response::new)
    }

    async fn raise_cluster_version(
        &self,
        request: Request<v1::RaiseClusterVersionRequest>,
    ) -> Result<Response<v1::RaiseClusterVersionResponse>, Status> {
        version::raise(&self.0, request).await.map(Response::new)
    }
}
