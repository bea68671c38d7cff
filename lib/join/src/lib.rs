//! Gets a certificate from a cluster with a token or through an identity provider, and renews it.
//!
//! Hosts, controllers and people join in the same way: the new member generates a key, verifies the cluster by the hash
//! of its CA certificate, which is part of the token, and sends a certificate request. The key never leaves the
//! machine, and is stored before the request is sent: if the response is lost, the same request can be repeated with
//! any controller. The token is then valid only for this key.

use std::sync::Arc;
use std::time::Duration;

use berth_pki::{
    AuthorityError, CertificateRequest, ClientConfig, ConnectionProblem, Credentials, CredentialsError, ExpectedPeer,
    IssuedCertificate, Role, Token, pinned_client_config,
};
use berth_proto::status::from_status;
use berth_proto::v1;
use berth_proto::v1::certificate_service_client::CertificateServiceClient;
use hyper_util::rt::TokioIo;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use zeroize::Zeroizing;

/// Timeout for one controller, which disconnects anonymous clients soon after.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often all controllers are tried, so that an election can finish meanwhile.
const MAX_ATTEMPTS_PER_CONTROLLER: u32 = 8;
/// Pause between two rounds.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why no certificate was obtained.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("no controller address was given")]
    NoControllerAddress,
    /// The key could not be generated or read.
    #[error("cannot prepare the certificate request: {0}")]
    KeyUnavailable(#[from] AuthorityError),
    #[error("the cluster rejected the request: {message}")]
    Rejected {
        message: String,
        /// What to do, if the cluster reported it.
        hint: Option<String>,
        /// `BE-NNNN`, if the cluster reported it.
        code: Option<String>,
    },
    #[error("no controller processed the request; the last one tried was {address}: {problem}")]
    Unreachable {
        /// Address of the last controller that was tried.
        address: String,
        problem: String,
    },
    /// The issued certificate cannot be used, or the new credentials could not be stored.
    #[error("the certificate from the cluster cannot be used or stored: {0}")]
    UnusableCredentials(#[from] Box<CredentialsError>),
}

/// The identity that a new member requests.
#[derive(Debug, Clone)]
pub struct JoinIdentity<'a> {
    /// Controller, host or operator.
    pub role: Role,
    /// May be empty for a person; then the name in the token counts.
    pub name: &'a str,
    /// Only for a host: whether it has no UID yet.
    pub is_new_installation: bool,
}

impl JoinIdentity<'_> {
    fn to_wire(&self) -> v1::IdentityRef {
        let role = match self.role {
            Role::Controller => v1::IdentityRole::Controller,
            Role::Host => v1::IdentityRole::Host,
            Role::Operator | Role::Scraper | Role::Autoscaler => v1::IdentityRole::Operator,
        };
        v1::IdentityRef { role: role.into(), name: self.name.to_owned() }
    }
}

/// What a new member gets from the cluster.
#[derive(Debug)]
pub struct JoinResult {
    pub issued: IssuedCertificate,
    /// `address:port` of each controller's API.
    pub controllers: Vec<String>,
    /// Only for a controller.
    pub member: Option<Member>,
    /// For a new installation of a host that the cluster knows: the UID that it must take. Otherwise empty.
    pub host_uid: String,
}

/// Configuration of a new controller.
pub struct Member {
    pub id: u64,
    /// Address for operators and hosts, `address:port`.
    pub api_address: String,
    /// Address for other controllers, `address:port`.
    pub raft_address: String,
    /// Failure domain; may be empty.
    pub failure_domain: String,
    /// The key that decrypts the cluster's secrets; itself a secret.
    pub sealing_key: Zeroizing<String>,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("id", &self.id).field("api", &self.api_address).finish_non_exhaustive()
    }
}

/// Joins the cluster of this token through any of these controllers (`address:port`), and returns a certificate for the
/// key of the request. Use [`CertificateRequest::load_or_generate`], so that an interrupted join can be repeated.
///
/// # Errors
/// Tells whether the cluster rejected the request or no controller answered. After a rejection the token is still
/// unused.
pub async fn join(
    controllers: &[String],
    token: &Token,
    new_member: &JoinIdentity<'_>,
    request: CertificateRequest,
) -> Result<JoinResult, JoinError> {
    let config = pinned_client_config(token.pin);
    let query = v1::JoinRequest {
        token: token.reveal().to_string(),
        who: Some(new_member.to_wire()),
        request: request.der().to_vec(),
        is_new_installation: new_member.is_new_installation,
    };
    let answer = call_any_controller(controllers, &config, |mut client| {
        let query = query.clone();
        async move { client.join(query).await }
    })
    .await?;
    let v1::JoinResponse { certificate, controllers, member, host_uid } = answer;
    let v1::Certificate { ca, certificate } = certificate.unwrap_or_default();
    let issued = request.into_issued(ca, certificate).map_err(Box::new)?;
    let member = member.map(|member| {
        let v1::JoinedMember { id, api_address: api, raft_address: raft, domain, sealing_key } = member;
        Member {
            id,
            api_address: api,
            raft_address: raft,
            failure_domain: domain,
            sealing_key: Zeroizing::new(sealing_key),
        }
    });
    Ok(JoinResult { issued, controllers, member, host_uid })
}

/// Checks whether [`join`] would succeed, without using the token.
///
/// # Errors
/// As for [`join`].
pub async fn check(
    controllers: &[String],
    token: &Token,
    new_member: &JoinIdentity<'_>,
) -> Result<v1::CheckJoinResponse, JoinError> {
    let request = v1::CheckJoinRequest { token: token.reveal().to_string(), who: Some(new_member.to_wire()) };
    call_any_controller(controllers, &pinned_client_config(token.pin), |mut client| {
        let request = request.clone();
        async move { client.check_join(request).await }
    })
    .await
}

/// Returns the identity provider that the cluster accepts. The cluster is verified only by the hash of its CA
/// certificate.
///
/// # Errors
/// As for [`join`]; the cluster also rejects the request if it has no identity provider.
pub async fn login_start(controllers: &[String], pin: [u8; 32]) -> Result<v1::LoginStartResponse, JoinError> {
    call_any_controller(controllers, &pinned_client_config(pin), |mut client| async move {
        client.login_start(v1::LoginStartRequest {}).await
    })
    .await
}

/// Gets a certificate for the account in this ID token. It is valid for some hours.
///
/// # Errors
/// As for [`join`].
pub async fn login(
    controllers: &[String],
    pin: [u8; 32],
    id_token: &str,
    request: CertificateRequest,
) -> Result<JoinResult, JoinError> {
    let query = v1::LoginRequest { id_token: id_token.to_owned(), request: request.der().to_vec() };
    let v1::LoginResponse { certificate, controllers } =
        call_any_controller(controllers, &pinned_client_config(pin), |mut client| {
            let query = query.clone();
            async move { client.login(query).await }
        })
        .await?;
    let v1::Certificate { ca, certificate } = certificate.unwrap_or_default();
    Ok(JoinResult {
        issued: request.into_issued(ca, certificate).map_err(Box::new)?,
        controllers,
        member: None,
        host_uid: String::new(),
    })
}

/// Renews the certificate of these credentials, and stores the new one in their files.
///
/// # Errors
/// As for [`join`]; the old certificate then remains in use.
pub async fn renew(controllers: &[String], credentials: &Credentials) -> Result<(), JoinError> {
    let config = credentials.client_config(ExpectedPeer::any(Role::Controller));
    let request = CertificateRequest::generate()?;
    let query = v1::RenewRequest { request: request.der().to_vec() };
    let v1::Certificate { ca, certificate } = call_any_controller(controllers, &config, |mut client| {
        let query = query.clone();
        async move { client.renew(query).await }
    })
    .await?;
    let issued = request.into_issued(ca, certificate).map_err(Box::new)?;
    Ok(credentials.renew(&issued).map_err(Box::new)?)
}

/// Calls one controller after the other until one answers. A rejection is an answer.
async fn call_any_controller<A, F>(
    controllers: &[String],
    config: &Arc<ClientConfig>,
    call: impl Fn(CertificateServiceClient<Channel>) -> F,
) -> Result<A, JoinError>
where
    F: Future<Output = Result<tonic::Response<A>, tonic::Status>>,
{
    let mut last = JoinError::NoControllerAddress;
    for round in 0..MAX_ATTEMPTS_PER_CONTROLLER {
        if round > 0 {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        for address in controllers {
            let unreachable = |problem: String| JoinError::Unreachable { address: address.clone(), problem };
            let client = match dial(address, config).await {
                Ok(client) => client,
                Err(problem) if problem.is_credentials_problem() || problem == ConnectionProblem::ServerCaUnknown => {
                    return Err(unreachable(problem.to_string()));
                }
                Err(problem) => {
                    last = unreachable(problem.to_string());
                    continue;
                }
            };
            match tokio::time::timeout(CONTROLLER_TIMEOUT, call(client)).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) if is_transient(status.code()) => last = unreachable(status.message().to_owned()),
                Ok(Err(status)) => {
                    let details = from_status(&status);
                    return Err(JoinError::Rejected {
                        message: details.message,
                        hint: details.hint,
                        code: details.code,
                    });
                }
                Err(_) => last = unreachable("no answer in time".to_owned()),
            }
        }
    }
    Err(last)
}

/// Whether another controller or a later attempt may answer differently. It is always safe to repeat the request.
const fn is_transient(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::Unknown | Code::DeadlineExceeded | Code::Cancelled)
}

async fn dial(
    address: &str,
    config: &Arc<ClientConfig>,
) -> Result<CertificateServiceClient<Channel>, ConnectionProblem> {
    let stream =
        berth_pki::connect(address, Arc::clone(config), CONTROLLER_TIMEOUT).await.map_err(|error| error.problem)?;
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_: tonic::codegen::http::Uri| {
        let stream = stream.take();
        async move { stream.ok_or_else(|| std::io::Error::other("this connection cannot be opened a second time")) }
    });
    // The name in this URI is not used: the connection is already open.
    let channel = Endpoint::from_static("http://controller").connect_with_connector(connector).await;
    channel.map(CertificateServiceClient::new).map_err(|error| {
        berth_pki::find_connection_problem(&error).unwrap_or_else(|| ConnectionProblem::Io(error.to_string()))
    })
}
