//! API service for other controllers: tickets, checkpoints, status, access logs and updates.

use berth_control::credentials::{CreateToken, PurposeRequest};
use berth_control::{Caller, Consistency, Error, ErrorKind, admit, lockout};
use berth_model::host::Liveness;
use berth_model::vm::DomainState;
use berth_model::{Actor, ActorRole};
use berth_pki::ticket::{self, Right, Ticket};
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::peer_service_client::PeerServiceClient;
use berth_proto::v1::peer_service_server::PeerService;
use berth_update::orders;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{AuthenticatedCaller, ServiceContext, error};
use crate::access_log;

pub(super) struct Service(pub(super) ServiceContext);

impl PeerService for Service {
    async fn get_checkpoints(
        &self,
        _request: Request<v1::GetCheckpointsRequest>,
    ) -> Result<Response<v1::GetCheckpointsResponse>, Status> {
        Ok(Response::new(crate::divergence::own_checkpoints(&self.0.cluster_handle)))
    }

    async fn issue_ticket(
        &self,
        request: Request<v1::IssueTicketRequest>,
    ) -> Result<Response<v1::IssueTicketResponse>, Status> {
        let holder = request
            .extensions()
            .get::<AuthenticatedCaller>()
            .ok_or_else(error::no_certificate)?
            .identity
            .name()
            .to_owned();
        if !self.0.cluster_handle.leadership().is_leader {
            return Err(to_status(Code::Unavailable, "BE-5001", "the leader has just changed; try again", None));
        }
        sign_ticket(&self.0, &request.into_inner(), &holder).await.map(Response::new)
    }

    async fn get_own_status(
        &self,
        _: Request<v1::GetOwnStatusRequest>,
    ) -> Result<Response<v1::GetOwnStatusResponse>, Status> {
        Ok(Response::new(super::cluster::own_status(&self.0)))
    }

    async fn read_system(&self, _: Request<v1::ReadSystemRequest>) -> Result<Response<v1::SystemInfo>, Status> {
        Ok(Response::new(super::system::describe_own(&self.0)))
    }

    async fn power_off(&self, _: Request<v1::MachinePowerOff>) -> Result<Response<v1::MachinePowerOff>, Status> {
        berth_telemetry::supervisor::request_power_off().map_err(Status::failed_precondition)?;
        Ok(Response::new(v1::MachinePowerOff {}))
    }

    async fn order_appliance(&self, request: Request<v1::ApplianceOrder>) -> Result<Response<v1::Appliance>, Status> {
        berth_update::appliance::relay(request.get_ref()).await
    }

    async fn order_update(
        &self,
        request: Request<Streaming<v1::OrderUpdateInput>>,
    ) -> Result<Response<v1::OrderUpdateResponse>, Status> {
        orders::receive(&self.0.updates_dir, request.into_inner()).await
    }

    async fn invite_admin(
        &self,
        request: Request<v1::InviteAdminRequest>,
    ) -> Result<Response<v1::InviteAdminResponse>, Status> {
        let peer = request.extensions().get::<AuthenticatedCaller>().ok_or_else(error::no_certificate)?;
        let actor = Actor { role: ActorRole::Controller, name: peer.identity.name().to_owned() };
        let (control, from) = (&self.0.cluster_handle, super::auth::client_address(&request));
        let v1::InviteAdminRequest { account, token, hash, lasting_seconds } = request.into_inner();
        let view = control.view(Consistency::Linearizable).await.map_err(error::status)?;
        let account = lockout::admin_to_invite(&view, &account).map_err(error::status)?;
        // An invitation is of no use if the cluster cannot issue the certificate.
        control.authority_key_pair(&view).map_err(error::status)?;
        let invited = Actor { role: ActorRole::Operator, name: account.clone() };
        let (about, purpose) = (invited.to_string(), PurposeRequest::Join(invited));
        let token = CreateToken { name: token, secret_hash: hash, lifetime_secs: lasting_seconds, purpose };
        control.create_token(&Caller { actor: actor.clone(), request: None }, &token).await.map_err(error::status)?;
        tracing::warn!(%actor, account, "root on a controller has invited an administrator");
        let (actor, method, outcome) = (actor.to_string(), "PeerService/InviteAdmin".into(), "ok".into());
        self.0.access_log.record(access_log::AccessLogEntry {
            actor,
            from,
            method,
            about,
            outcome,
            ..Default::default()
        });
        Ok(Response::new(v1::InviteAdminResponse { account }))
    }

    async fn get_accesses(
        &self,
        request: Request<v1::GetAccessesRequest>,
    ) -> Result<Response<v1::MemberAccesses>, Status> {
        Ok(Response::new(read_own_access_log(&self.0, request.get_ref().limit).await))
    }
}

/// The newest entries of this controller's access log, which has logins, opened consoles, operations in guests and refused
/// requests, and the result of its integrity check.
pub(super) async fn read_own_access_log(shared: &ServiceContext, limit: u32) -> v1::MemberAccesses {
    let (dir, max) = (shared.access_log.dir.clone(), limit as usize);
    let committed = shared.cluster_handle.applied_state().access_log_heads.get(&shared.own_member.name).copied();
    let read = tokio::task::spawn_blocking(move || access_log::read_and_verify(&dir, max, committed)).await;
    let found = match read.map_err(std::io::Error::other).flatten() {
        Ok(found) => found,
        Err(error) => access_log::ReadLog {
            problem: Some(format!("cannot read the access log: {error}")),
            ..access_log::ReadLog::default()
        },
    };
    let entry_to_wire = |entry: access_log::AccessLogEntry| {
        let access_log::AccessLogEntry { number: _, at_ms, actor, from, method, about, outcome, suppressed } = entry;
        v1::Access { at_ms, actor, from, method, about, outcome, suppressed }
    };
    v1::MemberAccesses {
        member: shared.own_member.name.clone(),
        entries: found.entries.into_iter().map(entry_to_wire).collect(),
        count: found.head.entries,
        problem: found.problem.unwrap_or_default(),
    }
}

/// Gets a ticket for this controller: signs it if this one is the leader, otherwise requests it from the leader.
pub(super) async fn obtain_ticket(
    shared: &ServiceContext,
    request: v1::IssueTicketRequest,
) -> Result<v1::IssueTicketResponse, Status> {
    let leadership = shared.cluster_handle.leadership();
    if leadership.is_leader {
        return sign_ticket(shared, &request, &shared.own_member.name).await;
    }
    let no_leader = || to_status(Code::Unavailable, "BE-5001", "the cluster has no leader at present", None);
    let leader = leadership.leader_api.ok_or_else(no_leader)?;
    let answer = PeerServiceClient::new(shared.peers.controller_channel(&leader)).issue_ticket(request).await;
    // An error without our code is not from the leader.
    answer.map(Response::into_inner).map_err(|status| {
        if status.metadata().contains_key(berth_proto::status::CODE_KEY) {
            return status;
        }
        let message = format!("cannot reach the leader of the cluster at {leader}; try again");
        to_status(Code::Unavailable, "BE-5001", message, None)
    })
}

/// Signs a ticket. Its linearizable view fails if this controller is no longer the leader.
async fn sign_ticket(
    shared: &ServiceContext,
    request: &v1::IssueTicketRequest,
    holder: &str,
) -> Result<v1::IssueTicketResponse, Status> {
    let right = match v1::TicketRight::try_from(request.right) {
        Ok(v1::TicketRight::Console) => Right::Console,
        Ok(v1::TicketRight::ConsoleRead) => Right::ConsoleRead,
        Ok(v1::TicketRight::Vnc) => Right::Vnc,
        Ok(v1::TicketRight::Port) => Right::Port,
        Ok(v1::TicketRight::Agent) => Right::Agent,
        Ok(v1::TicketRight::Exec) => Right::Exec,
        Ok(v1::TicketRight::Screenshot) => Right::Screenshot,
        Ok(v1::TicketRight::Unspecified) | Err(_) => return Err(error::missing("right")),
    };
    let view = shared.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
    let target = admit::Target {
        project: request.project.clone(),
        name: request.name.clone(),
        expected_uid: request.expected_uid.clone().unwrap_or_default(),
        expected_revision: None,
    };
    let vm = admit::find_vm(&view, &target).map_err(error::status)?;
    let unavailable = |reason: String| {
        let message = format!("cannot connect to VM {:?}: {reason}", vm.meta.name.as_str());
        error::status(Error::new(ErrorKind::Precondition, "BE-6005", message))
    };
    let assignment = vm.assignment.as_ref().ok_or_else(|| unavailable("it has no host yet".into()))?;
    let host = view.hosts.get(&assignment.host).ok_or_else(|| unavailable("its host is unknown".into()))?;
    if host.liveness != Liveness::Alive {
        return Err(unavailable(format!("its host {} is {}: it sends no heartbeats", host.meta.name, host.liveness)));
    }
    match vm.observed.as_ref().map(|observed| observed.state) {
        // A paused guest accepts no connections.
        Some(DomainState::Paused) if right == Right::Port => return Err(unavailable("it is paused".into())),
        Some(DomainState::Running | DomainState::Paused | DomainState::Stopping) => {}
        // The console log is kept after the VM has stopped.
        _ if right == Right::ConsoleRead => {}
        _ => return Err(unavailable("it is not running".into())),
    }
    let now = shared.cluster_handle.now();
    let random = berth_control::Environment::random(&crate::environment::SystemEnvironment);
    let expires_at_ms = now.as_millis() + ticket::MAX_TTL_MS;
    let ticket = Ticket {
        vm_uid: vm.meta.uid.to_string(),
        epoch: assignment.epoch.0,
        incarnation: view.info.map_or_default(|info| info.incarnation.0),
        right,
        holder: holder.to_owned(),
        nonce: random.to_be_bytes(),
        expires_at_ms,
    };
    let ticket = ticket::sign(&shared.peers.credentials, &ticket)
        .map_err(|failure| error::internal("cannot sign a ticket", &failure))?;
    // The leader's probes would fill the log.
    if request.actor != Actor::leader().to_string() {
        tracing::info!(vm.id = %vm.meta.uid, holder, actor = request.actor, "issued a ticket for {right}");
    }
    Ok(v1::IssueTicketResponse {
        ticket,
        host_address: host.address.clone(),
        host_name: host.meta.name.to_string(),
        vm: vm.meta.uid.to_string(),
        expires_at_ms,
    })
}
