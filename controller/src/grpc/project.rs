//! API service for projects.

use berth_control::Answer;
use berth_control::admit::{self, CreateProject, Target, UpdateProject};
use berth_model::access::Right;
use berth_model::project::Project;
use berth_proto::convert::project_to_wire;
use berth_proto::v1;
use berth_proto::v1::project_service_server::ProjectService;
use berth_state::{Cluster, LabelChanges};
use tonic::{Request, Response, Status};

use super::vm_wire::protection_request;
use super::{ServiceContext, caller, error, page};

pub(super) struct Service(pub(super) ServiceContext);

fn to_wire(view: &Cluster, project: &Project) -> v1::Project {
    let name = &project.meta.name;
    let mut wire = project_to_wire(project, Some(&view.usage(name)));
    wire.usage.extend(project.quota.keys().map(|resource| (resource.to_string(), view.amount_used(name, *resource))));
    wire
}

fn answer(answer: &Answer, target: &Target, request_id: String) -> Response<v1::ProjectAnswer> {
    let project = admit::find_project(&answer.view, target).ok().map(|stored| to_wire(&answer.view, stored));
    Response::new(v1::ProjectAnswer { project, revision: answer.revision.0, request_id })
}

impl ProjectService for Service {
    async fn list_projects(
        &self,
        request: Request<v1::ListProjectsRequest>,
    ) -> Result<Response<v1::ListProjectsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let page = page::OptionalPage::parse(request.page_size, &request.page_token, &request.text)?;
        let (view, projects) = reader.authorise_list(Right::ProjectRead, None).map_err(error::status)?;
        let projects = view
            .projects
            .values()
            .filter(|stored| projects.contains(&stored.meta.name) && page.wants(&stored.meta, &[]));
        let (projects, next_page_token) = page.take(projects.map(|stored| (&stored.meta, to_wire(view, stored))));
        Ok(Response::new(v1::ListProjectsResponse { projects, next_page_token, revision: view.revision.0 }))
    }

    async fn get_project(
        &self,
        request: Request<v1::GetProjectRequest>,
    ) -> Result<Response<v1::ProjectAnswer>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let name = admit::parse_name("project name", &request.name).map_err(error::status)?;
        let view = reader.authorise_in_project(Right::ProjectRead, &name).map_err(error::status)?;
        let target = caller::target(None, "", &request.name);
        let project = Some(to_wire(view, admit::find_project(view, &target).map_err(error::status)?));
        Ok(Response::new(v1::ProjectAnswer { project, revision: view.revision.0, request_id: String::new() }))
    }

    async fn create_project(
        &self,
        request: Request<v1::CreateProjectRequest>,
    ) -> Result<Response<v1::ProjectAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateProject", request)?;
        let v1::CreateProjectRequest { write: _, name, labels, quota, default_protection } = request;
        let protection = protection_request(default_protection, "default_protection")?.unwrap_or_default();
        let target = caller::target(None, "", &name);
        let requested = CreateProject { name, labels, quota };
        let done =
            self.0.cluster_handle.create_project(&caller, &requested, protection).await.map_err(error::status)?;
        Ok(answer(&done, &target, id))
    }

    async fn update_project(
        &self,
        request: Request<v1::UpdateProjectRequest>,
    ) -> Result<Response<v1::ProjectAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateProject", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let protection = protection_request(request.default_protection, "default_protection")?;
        let labels = LabelChanges { set: request.set_labels, remove: request.remove_labels };
        let requested = UpdateProject { set_quota: request.set_quota, remove_quota: request.remove_quota, labels };
        let done = self
            .0
            .cluster_handle
            .update_project(&caller, &target, &requested, protection)
            .await
            .map_err(error::status)?;
        Ok(answer(&done, &target, id))
    }

    async fn delete_project(
        &self,
        request: Request<v1::DeleteProjectRequest>,
    ) -> Result<Response<v1::ProjectAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteProject", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done = self.0.cluster_handle.delete_project(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, &target, id))
    }
}
