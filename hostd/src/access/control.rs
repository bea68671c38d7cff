//! What controllers ask of this host during outages and maintenance.

use anyhow::Context as _;
use berth_join::JoinIdentity;
use berth_model::session::Invitation;
use berth_model::{Incarnation, Term};
use berth_pki::{CertificateRequest, Credentials, Role};
use berth_proto::v1;
use berth_proto::v1::host_control_service_server::HostControlService;
use tonic::{Request, Response, Status};

use crate::driver::Handle;

/// Enough for all the connections that a host hands over.
pub(super) const MAX_REQUEST_BYTES: usize = 32 << 20;

pub(super) struct Service {
    pub(super) agent: Handle,
    pub(super) credentials: Credentials,
}

impl Service {
    async fn join_again(&self, leader: &str, token: &str) -> anyhow::Result<()> {
        let host =
            JoinIdentity { role: Role::Host, name: self.credentials.identity().name(), is_new_installation: false };
        let joined =
            berth_join::join(&[leader.to_owned()], &token.parse()?, &host, CertificateRequest::generate()?).await?;
        Ok(self.credentials.renew(&joined.issued)?)
    }
}

async fn in_kernel(
    work: impl FnOnce() -> anyhow::Result<Vec<u8>> + Send + 'static,
) -> Result<Response<v1::HostConnections>, Status> {
    let done = tokio::task::spawn_blocking(work).await.map_err(anyhow::Error::from);
    let connections = done.flatten().map_err(|error| failed(&error))?;
    Ok(Response::new(v1::HostConnections { connections, ..Default::default() }))
}

fn failed(error: &anyhow::Error) -> Status {
    Status::failed_precondition(format!("{error:#}"))
}

impl HostControlService for Service {
    async fn invite(&self, request: Request<v1::HostInvitation>) -> Result<Response<v1::HostInvitationAnswer>, Status> {
        let v1::HostInvitation { address, incarnation, term, is_recall, join_token } = request.into_inner();
        if !join_token.is_empty() {
            self.join_again(&address, &join_token)
                .await
                .context("it gets no certificate")
                .map_err(|error| failed(&error))?;
        }
        let invitation = Invitation { address, incarnation: Incarnation(incarnation), term: Term(term), is_recall };
        Ok(Response::new(v1::HostInvitationAnswer { refusal: self.agent.invite(invitation).await }))
    }

    async fn power_off(&self, _: Request<v1::MachinePowerOff>) -> Result<Response<v1::MachinePowerOff>, Status> {
        berth_telemetry::supervisor::request_power_off().map_err(Status::failed_precondition)?;
        Ok(Response::new(v1::MachinePowerOff {}))
    }

    async fn export_connections(
        &self,
        request: Request<v1::HostConnections>,
    ) -> Result<Response<v1::HostConnections>, Status> {
        let address = request.into_inner().address;
        in_kernel(move || Ok(serde_json::to_vec(&berth_hostnet::handover::export(address.parse()?)?)?)).await
    }

    async fn import_connections(
        &self,
        request: Request<v1::HostConnections>,
    ) -> Result<Response<v1::HostConnections>, Status> {
        let v1::HostConnections { address, subnet, connections } = request.into_inner();
        in_kernel(move || {
            berth_hostnet::handover::import(address.parse()?, subnet.parse()?, serde_json::from_slice(&connections)?)?;
            Ok(Vec::new())
        })
        .await
    }
}
