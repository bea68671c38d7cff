//! API service for secrets.

use std::sync::Arc;

use berth_control::Answer;
use berth_control::admit::{self, CreateSecret, Target};
use berth_model::access::Right;
use berth_model::secret::Secret;
use berth_proto::convert::secret_to_wire;
use berth_proto::v1;
use berth_proto::v1::secret_service_server::SecretService;
use tonic::{Request, Response, Status};

use super::vm_wire::parse_page_token;
use super::{ServiceContext, caller, error, page};

pub(super) struct Service(pub(super) ServiceContext);

fn answer(answer: &Answer, target: &Target, request_id: String) -> Response<v1::SecretAnswer> {
    let secret = admit::find_secret(&answer.view, target).ok().map(|stored| secret_to_wire(stored));
    Response::new(v1::SecretAnswer { secret, revision: answer.revision.0, request_id, unchanged: false })
}

impl SecretService for Service {
    async fn list_secrets(
        &self,
        request: Request<v1::ListSecretsRequest>,
    ) -> Result<Response<v1::ListSecretsResponse>, Status> {
        let (reader, request) = caller::parse_read_request(&self.0, request).await?;
        let project = match request.project.as_str() {
            "" => None,
            project => Some(admit::parse_project(project).map_err(error::status)?),
        };
        let (view, projects) = reader.authorise_list(Right::SecretRead, project.as_ref()).map_err(error::status)?;
        let after = parse_page_token(&request.page_token)?;
        let is_visible = |secret: &&Arc<Secret>| projects.contains(&secret.meta.project);
        let found = view.secrets_by_name(project.as_ref(), after.as_ref()).filter(is_visible);
        let (secrets, next_page_token) =
            page::take(found, request.page_size, |last| page::token_of(&last.meta), |secret| secret_to_wire(secret));
        Ok(Response::new(v1::ListSecretsResponse { secrets, next_page_token, revision: view.revision.0 }))
    }

    async fn create_secret(
        &self,
        request: Request<v1::CreateSecretRequest>,
    ) -> Result<Response<v1::SecretAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("CreateSecret", request)?;
        let v1::CreateSecretRequest { write: _, project, name, labels, data } = request;
        let target = caller::target(None, &project, &name);
        let requested = CreateSecret { project, name, labels, data };
        let done = self.0.cluster_handle.create_secret(&caller, &requested).await.map_err(error::status)?;
        Ok(answer(&done, &target, id))
    }

    async fn update_secret(
        &self,
        request: Request<v1::UpdateSecretRequest>,
    ) -> Result<Response<v1::SecretAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("UpdateSecret", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let (done, unchanged) =
            self.0.cluster_handle.update_secret(&caller, &target, &request.data).await.map_err(error::status)?;
        Ok(answer(&done, &target, id).map(|answer| v1::SecretAnswer { unchanged, ..answer }))
    }

    async fn delete_secret(
        &self,
        request: Request<v1::DeleteSecretRequest>,
    ) -> Result<Response<v1::SecretAnswer>, Status> {
        let (caller, id, request) = caller::parse_write_request("DeleteSecret", request)?;
        let target = caller::target(request.write.as_ref(), &request.project, &request.name);
        let done = self.0.cluster_handle.delete_secret(&caller, &target).await.map_err(error::status)?;
        Ok(answer(&done, &target, id))
    }
}
