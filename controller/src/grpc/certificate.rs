//! API service that issues certificates: for a token, after single sign-on, and to renew an existing certificate.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use berth_control::Consistency;
use berth_control::credentials::PresentedToken;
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

pub(super) fn issue_error_status(why: IssueError) -> Status {
    match why {
        IssueError::Control(why) => error::status(why),
        IssueError::Request(why) => {
            to_status(Code::InvalidArgument, "BE-1007", format!("cannot issue a certificate: {why}"), None)
        }
    }
}

impl Service {
    /// The address at which others reach this controller or host; `None` for people. A host that joins is not known yet,
    /// so it gets the address from which it called.
    fn server_address(&self, view: &Cluster, who: &Identity, client_address: &str) -> Option<String> {
        match who.role() {
            Role::Controller => {
                let members = self.0.raft_handle.status().members.into_iter().map(|known| known.member);
                members.into_iter().find(|member| member.name == who.name()).map(|member| member.api_addr)
            }
            Role::Host => {
                let known = view.hosts.values().find(|host| host.meta.name.as_str() == who.name());
                Some(known.map_or_else(|| client_address.to_owned(), |host| host.address.clone()))
            }
            Role::Operator | Role::Scraper => None,
        }
    }

    /// Issues a certificate. Signing takes 0.1 ms and decrypting the key less, so this need not run on another thread.
    fn issue(
        &self,
        view: &Cluster,
        who: &Identity,
        address: Option<&str>,
        request: &[u8],
        validity: Validity,
        epoch: Revision,
    ) -> Result<v1::Certificate, Status> {
        let wanted = CertificateParams {
            identity: who,
            address,
            shared_addresses: &[],
            request,
            validity,
            issued_at_revision: epoch,
        };
        let (ca, certificate) = authority::issue(&self.0.cluster_handle, view, &wanted).map_err(issue_error_status)?;
        Ok(v1::Certificate { ca, certificate })
    }

    /// API addresses of all controllers.
    fn controller_addresses(&self) -> Vec<String> {
        self.0.raft_handle.status().members.into_iter().map(|known| known.member.api_addr).collect()
    }

    /// The member entry of a controller that joins, which must already exist; `None` for other roles.
    fn joining_member(&self, who: &Actor) -> Result<Option<Member>, Status> {
        if who.role != ActorRole::Controller {
            return Ok(None);
        }
        let known = self.0.raft_handle.status().members.into_iter().map(|known| known.member);
        let seat = known.into_iter().find(|member| member.name == who.name);
        seat.map(Some).ok_or_else(|| {
            let message = format!("the cluster has no member {:?}", who.name);
            to_status(Code::NotFound, "BE-5011", message, Some("add it first with 'berth cluster member add'"))
        })
    }
}

#[tonic::async_trait]
impl CertificateService for Service {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let client_address = auth::client_address(&request);
        let v1::JoinRequest { token, who, request } = request.into_inner();
        let token: Token = token.parse().map_err(|why| error::invalid_token(&why))?;
        let who = identity_from_wire(who.ok_or_else(|| error::missing("who"))?, "who")
            .map_err(|why| error::malformed(&why))?;
        let key = berth_pki::public_key_hash(&request).map_err(|why| issue_error_status(why.into()))?;
        let shown = PresentedToken { name: &token.name, secret_hash: token.secret_hash(), public_key_hash: key };
        // A request that cannot succeed must not use up the token.
        let (mut view, named) = self.0.cluster_handle.check_join_token(shown).map_err(error::status)?;
        if view.authority.is_none() {
            let _ = tokio::time::timeout(AUTHORITY_TIMEOUT, self.0.cluster_handle.wait_authority_change(None)).await;
            view = self.0.cluster_handle.applied_state();
        }
        let who = if who.name.is_empty() { Actor { name: named.unwrap_or_default(), ..who } } else { who };
        let cluster = view.info.map(|info| info.id.to_string()).unwrap_or_default();
        let certified = Identity::new(cluster, authority::certificate_role(who.role), &*who.name)
            .map_err(|why| to_status(Code::InvalidArgument, "BE-1001", format!("who.name: {why}"), None))?;
        let (seat, validity) = (self.joining_member(&who)?, authority::default_validity(certified.role()));
        let address = self.server_address(&view, &certified, &client_address);
        self.issue(&view, &certified, address.as_deref(), &request, validity, Revision(0))?;
        let joined = match self.0.cluster_handle.redeem_join_token(who.clone(), shown).await {
            Ok(joined) => joined,
            Err(why) => {
                tracing::warn!(token = token.name, %who, "rejected a request to join: {why}");
                return Err(error::status(why));
            }
        };
        tracing::info!(token = token.name, %who, "joined the cluster");
        let sealing_key =
            self.0.sealing_key.key_text().map_err(|why| error::internal("cannot read the sealing key", &why))?;
        let member = seat.map(|Member { id, raft_addr, api_addr, failure_domain: domain, .. }| v1::JoinedMember {
            id,
            api_address: api_addr,
            raft_address: raft_addr,
            domain,
            sealing_key: sealing_key.to_string(),
        });
        // The revision of the token, not of this response: an identity that was revoked since gains nothing by repeating the
        // request.
        let epoch = joined.view.tokens.get(token.name.as_str()).map(|held| held.meta.revision).unwrap_or_default();
        Ok(Response::new(v1::JoinResponse {
            certificate: Some(self.issue(&joined.view, &certified, address.as_deref(), &request, validity, epoch)?),
            controllers: self.controller_addresses(),
            member,
        }))
    }

    async fn check_join(
        &self,
        request: Request<v1::CheckJoinRequest>,
    ) -> Result<Response<v1::CheckJoinResponse>, Status> {
        let v1::CheckJoinRequest { token, who } = request.into_inner();
        let token: Token = token.parse().map_err(|why| error::invalid_token(&why))?;
        let who = identity_from_wire(who.ok_or_else(|| error::missing("who"))?, "who")
            .map_err(|why| error::malformed(&why))?;
        let checked = self.0.cluster_handle.check_join(&who, &token.name, &token.secret_hash());
        let view = checked.map_err(error::status)?;
        let mut kernels = BTreeMap::new();
        let versions = view.hosts.values().flat_map(|host| &host.inventory.versions);
        for kernel in versions.filter_map(|version| version.strip_prefix("Linux ")) {
            *kernels.entry(kernel.to_owned()).or_default() += 1;
        }
        let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Ok(Response::new(v1::CheckJoinResponse {
            cluster: view.info.map(|info| info.id.to_string()).unwrap_or_default(),
            controllers: self.controller_addresses(),
            time_ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
            kernels,
        }))
    }

    async fn login_start(&self, _: Request<v1::LoginStartRequest>) -> Result<Response<v1::LoginStartResponse>, Status> {
        let logins = self.0.oidc_login.as_ref().ok_or_else(error::no_provider)?;
        Ok(Response::new(logins.login_settings.clone()))
    }

    async fn login(&self, request: Request<v1::LoginRequest>) -> Result<Response<v1::LoginResponse>, Status> {
        let from = auth::client_address(&request);
        let v1::LoginRequest { id_token, request } = request.into_inner();
        let logins = self.0.oidc_login.as_ref().ok_or_else(error::no_provider)?;
        let name = logins.authenticate(&id_token).await.map_err(|why| error::login_failed(&why))?;
        // The latest state, because the account may have been deleted a moment ago.
        let view = self.0.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
        if !view.accounts.contains_key(name.as_str()) {
            tracing::warn!(name, "rejected a single sign-on: there is no account with this name");
            return Err(error::no_account(&name));
        }
        let cluster = view.info.map(|info| info.id.to_string()).unwrap_or_default();
        let who = Identity::new(cluster, Role::Operator, &*name).map_err(|_| error::no_account(&name))?;
        let validity = Validity::for_duration(SystemTime::now(), authority::LOGIN_LIFETIME);
        let certificate = self.issue(&view, &who, None, &request, validity, view.revision)?;
        tracing::info!(%who, "logged in with single sign-on");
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
        let entrance = request.extensions().get::<ConnectionInfo>().ok_or_else(error::no_certificate)?;
        let who = entrance.peer.clone().map_err(|_| error::no_certificate())?;
        if entrance.certificate_validity < authority::LOGIN_LIFETIME_THRESHOLD {
            return Err(error::login_not_renewed());
        }
        let view = self.0.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
        // Closes this connection if the client was revoked a moment ago.
        authority::apply_revocations(&view, &self.0.credentials);
        let validity = authority::default_validity(who.role());
        let address = self.server_address(&view, &who, &auth::client_address(&request));
        let request = request.into_inner().request;
        let certificate = self.issue(&view, &who, address.as_deref(), &request, validity, view.revision)?;
        tracing::info!(%who, "renewed the certificate of this client");
        Ok(Response::new(certificate))
    }
}
