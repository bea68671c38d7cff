//! API service that issues certificates: for a token, after single sign-on, and to renew an existing certificate.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use berth_control::Consistency;
use berth_control::credentials::PresentedToken;
use berth_control::failover::hosts::uid_after_reinstalling;
use berth_model::{Actor, ActorRole, Revision};
use berth_pki::{Identity, Role, Token, Validity};
use berth_proto::convert::identity_from_wire;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::certificate_service_server::CertificateService;
use berth_raft::Member;
use berth_state::Cluster;
use tonic::{Code, Request, Response, Status};

use super::auth::{self, ConnectionInfo};
use super::{ServiceContext, error};
use crate::access_log::AccessLogEntry;
use crate::authority::{self, CertificateParams, IssueError};

/// How long a request to join waits for the authority, which a cluster does not have in its first moments.
const AUTHORITY_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Service(pub(super) ServiceContext);

pub(super) fn issue_error_status(issue_error: IssueError) -> Status {
    match issue_error {
        IssueError::Control(issue_error) => error::status(issue_error),
        IssueError::Request(issue_error) => {
            to_status(Code::InvalidArgument, "BE-1007", format!("cannot issue a certificate: {issue_error}"), None)
        }
    }
}

impl Service {
    /// The address at which others reach this controller or host; `None` for people. A host that joins is not known yet,
    /// so it gets the address from which it called.
    fn server_address(&self, view: &Cluster, subject: &Identity, client_address: &str) -> Option<String> {
        match subject.role() {
            Role::Controller => {
                let members = self.0.raft_handle.status().members.into_iter().map(|status| status.member);
                members.into_iter().find(|member| member.name == subject.name()).map(|member| member.api_addr)
            }
            Role::Host => {
                let status = view.hosts.values().find(|host| host.meta.name.as_str() == subject.name());
                Some(status.map_or_else(|| client_address.to_owned(), |host| host.address.clone()))
            }
            Role::Operator | Role::Scraper | Role::Autoscaler => None,
        }
    }

    /// Issues a certificate. Signing takes 0.1 ms and decrypting the key less, so this need not run on another thread.
    fn issue(
        &self,
        view: &Cluster,
        subject: &Identity,
        address: Option<&str>,
        request: &[u8],
        validity: Validity,
        epoch: Revision,
    ) -> Result<v1::Certificate, Status> {
        let params = CertificateParams {
            identity: subject,
            address,
            shared_addresses: &[],
            request,
            validity,
            issued_at_revision: epoch,
        };
        let (ca, certificate) = authority::issue(&self.0.cluster_handle, view, &params).map_err(issue_error_status)?;
        Ok(v1::Certificate { ca, certificate })
    }

    /// API addresses of all controllers.
    fn controller_addresses(&self) -> Vec<String> {
        self.0.raft_handle.status().members.into_iter().map(|members| members.member.api_addr).collect()
    }

    /// The member entry of a controller that joins, which must already exist; `None` for other roles.
    fn joining_member(&self, subject: &Actor) -> Result<Option<Member>, Status> {
        if subject.role != ActorRole::Controller {
            return Ok(None);
        }
        let members = self.0.raft_handle.status().members.into_iter().map(|members| members.member);
        let own_member = members.into_iter().find(|member| member.name == subject.name);
        own_member.map(Some).ok_or_else(|| {
            let message = format!("the cluster has no member {:?}", subject.name);
            to_status(Code::NotFound, "BE-5011", message, Some("add it first with 'berth cluster member add'"))
        })
    }
}

impl CertificateService for Service {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let client_address = auth::client_address(&request);
        let v1::JoinRequest { token, who: subject, request, is_new_installation } = request.into_inner();
        let token: Token = token.parse().map_err(|issue_error| error::invalid_token(&issue_error))?;
        let subject = identity_from_wire(subject.ok_or_else(|| error::missing("who"))?, "who")
            .map_err(|issue_error| error::malformed(&issue_error))?;
        let key = berth_pki::public_key_hash(&request).map_err(|issue_error| issue_error_status(issue_error.into()))?;
        let presented = PresentedToken { name: &token.name, secret_hash: token.secret_hash(), public_key_hash: key };
        // A request that cannot succeed must not use up the token.
        let (mut view, named) = self.0.cluster_handle.check_join_token(presented).map_err(error::status)?;
        if view.authority.is_none() {
            let _ = tokio::time::timeout(AUTHORITY_TIMEOUT, self.0.cluster_handle.wait_authority_change(None)).await;
            view = self.0.cluster_handle.applied_state();
        }
        let is_named_by_token = named.as_ref() == Some(&subject.name);
        let subject =
            if subject.name.is_empty() { Actor { name: named.unwrap_or_default(), ..subject } } else { subject };
        let is_reinstalled = is_new_installation && is_named_by_token && subject.role == berth_model::ActorRole::Host;
        let host_uid =
            if is_reinstalled { uid_after_reinstalling(&view, &subject.name).map_err(error::status)? } else { None };
        let cluster = view.info.map_or_default(|info| info.id.to_string());
        let certified = Identity::new(cluster, authority::certificate_role(subject.role), &*subject.name).map_err(
            |issue_error| to_status(Code::InvalidArgument, "BE-1001", format!("who.name: {issue_error}"), None),
        )?;
        let (own_member, validity) =
            (self.joining_member(&subject)?, authority::validity_in_cluster(&self.0.cluster_handle, certified.role()));
        let address = self.server_address(&view, &certified, &client_address);
        self.issue(&view, &certified, address.as_deref(), &request, validity, Revision(0))?;
        let joined = match self.0.cluster_handle.redeem_join_token(subject.clone(), presented).await {
            Ok(joined) => joined,
            Err(issue_error) => {
                tracing::warn!(token = token.name, %subject, "rejected a request to join: {issue_error}");
                return Err(error::status(issue_error));
            }
        };
        tracing::info!(token = token.name, %subject, "joined the cluster");
        let sealing_key = self
            .0
            .sealing_key
            .key_text()
            .map_err(|issue_error| error::internal("cannot read the sealing key", &issue_error))?;
        let member =
            own_member.map(|Member { id, raft_addr, api_addr, failure_domain: domain, .. }| v1::JoinedMember {
                id,
                api_address: api_addr,
                raft_address: raft_addr,
                domain,
                sealing_key: sealing_key.to_string(),
            });
        // The revision of the token, not of this response: an identity that was revoked since gains nothing by repeating the
        // request.
        let epoch = joined.view.tokens.get(token.name.as_str()).map_or_default(|stored| stored.meta.revision);
        Ok(Response::new(v1::JoinResponse {
            certificate: Some(self.issue(&joined.view, &certified, address.as_deref(), &request, validity, epoch)?),
            controllers: self.controller_addresses(),
            member,
            host_uid: host_uid.map_or_default(|uid| uid.to_string()),
        }))
    }

    async fn check_join(
        &self,
        request: Request<v1::CheckJoinRequest>,
    ) -> Result<Response<v1::CheckJoinResponse>, Status> {
        let v1::CheckJoinRequest { token, who: subject } = request.into_inner();
        let token: Token = token.parse().map_err(|issue_error| error::invalid_token(&issue_error))?;
        let subject = identity_from_wire(subject.ok_or_else(|| error::missing("who"))?, "who")
            .map_err(|issue_error| error::malformed(&issue_error))?;
        let checked = self.0.cluster_handle.check_join(&subject, &token.name, &token.secret_hash());
        let view = checked.map_err(error::status)?;
        let mut kernels = BTreeMap::new();
        let versions = view.hosts.values().flat_map(|host| &host.inventory.versions);
        for kernel in versions.filter_map(|version| version.strip_prefix("Linux ")) {
            *kernels.entry(kernel.to_owned()).or_default() += 1;
        }
        let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Ok(Response::new(v1::CheckJoinResponse {
            cluster: view.info.map_or_default(|info| info.id.to_string()),
            controllers: self.controller_addresses(),
            time_ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
            kernels,
        }))
    }

    async fn login_start(&self, _: Request<v1::LoginStartRequest>) -> Result<Response<v1::LoginStartResponse>, Status> {
        let logins = super::session::identity_provider(&self.0)?;
        Ok(Response::new(logins.settings_for_command_line()))
    }

    async fn login(&self, request: Request<v1::LoginRequest>) -> Result<Response<v1::LoginResponse>, Status> {
        let from = auth::client_address(&request);
        let v1::LoginRequest { id_token, request } = request.into_inner();
        let logins = super::session::identity_provider(&self.0)?;
        let user = logins.authenticate(&id_token).await.map_err(|issue_error| error::login_failed(&issue_error))?;
        // Before the account is found, so that its deletion meanwhile revokes this certificate.
        let view = self.0.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
        let name = super::session::account_of(&self.0, &logins, &user).await?;
        let cluster = view.info.map_or_default(|info| info.id.to_string());
        let subject = Identity::new(cluster, Role::Operator, &*name).map_err(|_| error::no_account(&name))?;
        let validity = Validity::for_duration(SystemTime::now(), authority::LOGIN_LIFETIME);
        let certificate = self.issue(&view, &subject, None, &request, validity, view.revision)?;
        tracing::info!(%subject, "logged in with single sign-on");
        // A login changes no state, so the history does not contain it.
        let (actor, method) = (format!("{}/{name}", Role::Operator), "CertificateService/Login".to_owned());
        self.0.access_log.record(AccessLogEntry {
            actor,
            from,
            method,
            outcome: "ok".to_owned(),
            ..AccessLogEntry::default()
        });
        Ok(Response::new(v1::LoginResponse {
            certificate: Some(certificate),
            controllers: self.controller_addresses(),
        }))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::Certificate>, Status> {
        let connection = request.extensions().get::<ConnectionInfo>().ok_or_else(error::no_certificate)?;
        let subject = connection.peer.clone().map_err(|_| error::no_certificate())?;
        let lifetime = connection.certificate.as_ref().map(|certificate| certificate.validity.lifetime());
        if lifetime.unwrap_or_default() < authority::LOGIN_LIFETIME_THRESHOLD {
            return Err(error::login_not_renewed());
        }
        let view = self.0.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
        // Closes this connection if the client was revoked a moment ago.
        authority::apply_revocations(&view, &self.0.credentials);
        let validity = authority::validity_in_cluster(&self.0.cluster_handle, subject.role());
        let address = self.server_address(&view, &subject, &auth::client_address(&request));
        let request = request.into_inner().request;
        let certificate = self.issue(&view, &subject, address.as_deref(), &request, validity, view.revision)?;
        tracing::info!(%subject, "renewed the certificate of this client");
        Ok(Response::new(certificate))
    }
}
