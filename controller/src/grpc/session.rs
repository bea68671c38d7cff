//! API services for logging in to the web console, and for its sessions.

mod passkeys;
mod passwords;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use berth_control::credentials::TokenHolder;
use berth_control::logins::confirmation_of;
use berth_control::single_sign_on::User;
use berth_control::web_sessions::{self, LoginEvidence, OpenSession};
use berth_control::{Answer, Consistency};
use berth_model::Name;
use berth_model::access::Account;
use berth_model::credential::{LoginProof, Sha256Hash};
use berth_pki::Token;
use berth_proto::convert::session_to_wire;
use berth_proto::status::to_status;
use berth_proto::v1;
use berth_proto::v1::login_service_server::LoginService;
use berth_proto::v1::open_session_request::Proof;
use berth_proto::v1::session_service_server::SessionService;
use berth_state::logins::LoginChange;
use tonic::{Code, Request, Response, Status};

pub(crate) use self::passwords::Passwords;
use super::auth::ConnectionInfo;
use super::web::origins;
use super::{ServiceContext, caller, error};
use crate::oidc_login::OidcLogin;

pub(super) struct Service(pub(super) ServiceContext);

/// The hash of a secret or of the code in a link; `None` if it is not 40 hexadecimal digits.
fn hash_of(secret: &str) -> Option<Sha256Hash> {
    Token::with_secret("any", secret, [0; 32]).ok().map(|token| token.secret_hash())
}

fn invalid(message: &str, hint: Option<&str>) -> Status {
    to_status(Code::InvalidArgument, "BE-1056", message, hint)
}

fn hash_of_secret(secret: &str) -> Result<Sha256Hash, Status> {
    hash_of(secret).ok_or_else(|| invalid("secret must be 40 hexadecimal digits", None))
}

/// Allows a certificate, and a session with its confirmation, whose name it returns. Otherwise whoever finds a token could
/// create new credentials, and would keep access for ever.
pub(super) async fn authorise_credential<T: Sync>(
    context: &ServiceContext,
    request: &Request<T>,
    confirmation: &str,
) -> Result<Option<Name>, Status> {
    let Some(holder) = request.extensions().get::<TokenHolder>() else { return Ok(None) };
    if !holder.is_session {
        return Err(error::certificate_required());
    }
    // It may have been ended a moment ago.
    context.cluster_handle.view(Consistency::Linearizable).await.map_err(error::status)?;
    if !hash_of(confirmation).is_some_and(|hash| context.cluster_handle.is_confirmed(&holder.name, &hash)) {
        let message = "a session alone cannot create or remove a credential";
        return Err(to_status(Code::PermissionDenied, "BE-4003", message, Some("log in again to confirm it")));
    }
    Ok(Some(holder.name.clone()))
}

pub(super) fn identity_provider(context: &ServiceContext) -> Result<Arc<OidcLogin>, Status> {
    context.identity_providers.current().map_err(|reason| error::login_failed(&reason))?.ok_or_else(error::no_provider)
}

pub(super) async fn account_of(context: &ServiceContext, provider: &OidcLogin, user: &User) -> Result<String, Status> {
    let account = context.cluster_handle.account_of_user(&provider.settings, user).await.map_err(error::status)?;
    account.map(|name| name.to_string()).ok_or_else(|| {
        tracing::warn!(name = user.name, "rejected a single sign-on: there is no account with this name");
        error::no_account(&user.name)
    })
}

fn logins_answer(done: &Answer, request_id: String, known_browser: String) -> Response<v1::LoginsAnswer> {
    Response::new(v1::LoginsAnswer { revision: done.revision.0, request_id, known_browser })
}

/// Browser and system for people. Only these words are stored, never the client's text.
fn describe_browser(user_agent: &str) -> String {
    // In this order, because browsers also name those that they descend from.
    const BROWSERS: [(&str, &str); 5] =
        [("Edg", "Edge"), ("OPR/", "Opera"), ("Firefox/", "Firefox"), ("Chrome/", "Chrome"), ("Safari/", "Safari")];
    const SYSTEMS: [(&str, &str); 7] = [
        ("Windows", "Windows"),
        ("Android", "Android"),
        ("iPhone", "iOS"),
        ("iPad", "iPadOS"),
        ("Mac OS", "macOS"),
        ("CrOS", "ChromeOS"),
        ("Linux", "Linux"),
    ];
    let find = |known: &[(&str, &'static str)]| known.iter().find(|(sign, _)| user_agent.contains(sign)).map(|it| it.1);
    match (find(&BROWSERS), find(&SYSTEMS)) {
        (Some(browser), Some(system)) => format!("{browser} on {system}"),
        (browser, _) => browser.unwrap_or_default().to_owned(),
    }
}

impl Service {
    fn check_enabled(&self) -> Result<(), Status> {
        if self.0.web.enabled { Ok(()) } else { Err(error::console_disabled()) }
    }

    async fn check_proof(
        &self,
        secret: &str,
        proof: Proof,
        address: IpAddr,
        confirms: bool,
    ) -> Result<LoginEvidence, Status> {
        Ok(match proof {
            Proof::LinkCode(code) => LoginEvidence::Link(hash_of(code.trim()).ok_or_else(|| {
                invalid("the link is incomplete", Some("copy all of it, exactly as 'berth web' has printed it"))
            })?),
            Proof::ApiToken(text) => {
                let token: Token = text.parse().map_err(|reason| error::invalid_token(&reason))?;
                LoginEvidence::ApiToken { secret_hash: token.secret_hash(), name: token.name }
            }
            Proof::SingleSignOn(callback) => {
                let provider = identity_provider(&self.0)?;
                let user = provider
                    .complete(secret, &callback, confirms)
                    .await
                    .map_err(|reason| error::login_failed(&reason))?;
                LoginEvidence::SingleSignOn(account_of(&self.0, &provider, &user).await?)
            }
            Proof::Password(proof) => self.0.passwords.check(&self.0.cluster_handle, proof, address).await?,
            Proof::Passkey(answer) => {
                passkeys::check(&self.0.cluster_handle, secret, &answer).map_err(error::status)?
            }
        })
    }
}

impl LoginService for Service {
    async fn get_login_options(
        &self,
        _: Request<v1::GetLoginOptionsRequest>,
    ) -> Result<Response<v1::GetLoginOptionsResponse>, Status> {
        self.check_enabled()?;
        let view = self.0.cluster_handle.applied_state();
        let issuer = view.authority.as_ref().and_then(|authority| authority.issuer.as_ref());
        let pin = issuer.and_then(|issuer| berth_pki::pin_of(issuer.certificate.as_bytes()).ok());
        let pin = pin.or_else(|| self.0.authority_pin().ok());
        Ok(Response::new(v1::GetLoginOptionsResponse {
            cluster: self.0.credentials.identity().cluster().to_owned(),
            single_sign_on: self.0.identity_providers.has_one(),
            passwords: view.has_logins(),
            authority: pin.as_ref().map_or_default(berth_pki::pin_to_text),
            controllers: self.0.raft_handle.status().members.into_iter().map(|status| status.member.api_addr).collect(),
            origins: origins::of_cluster(&self.0),
        }))
    }

    async fn start_single_sign_on(
        &self,
        request: Request<v1::StartSingleSignOnRequest>,
    ) -> Result<Response<v1::StartSingleSignOnResponse>, Status> {
        self.check_enabled()?;
        let v1::StartSingleSignOnRequest { secret, redirect_uri } = request.into_inner();
        hash_of_secret(&secret)?;
        let provider = identity_provider(&self.0)?;
        // The provider accepts only the redirects that are registered there.
        let url = provider.login_url(&secret, &redirect_uri).await.map_err(|reason| error::login_failed(&reason))?;
        Ok(Response::new(v1::StartSingleSignOnResponse { url }))
    }

    async fn start_passkey_login(
        &self,
        request: Request<v1::StartPasskeyLoginRequest>,
    ) -> Result<Response<v1::PasskeyChallenge>, Status> {
        self.check_enabled()?;
        let v1::StartPasskeyLoginRequest { secret, origin } = request.into_inner();
        hash_of_secret(&secret)?;
        passkeys::start_login(&self.0.cluster_handle, &secret, &origin).map(Response::new).map_err(error::status)
    }

    async fn open_session(
        &self,
        request: Request<v1::OpenSessionRequest>,
    ) -> Result<Response<v1::OpenSessionResponse>, Status> {
        self.check_enabled()?;
        let connection = request.extensions().get::<ConnectionInfo>();
        let address =
            connection.map_or_else(|| Ipv4Addr::UNSPECIFIED.into(), |info| info.client_address.ip().to_canonical());
        let user_agent = request.metadata().get("user-agent").and_then(|value| value.to_str().ok());
        let browser = describe_browser(user_agent.unwrap_or_default());
        let v1::OpenSessionRequest { secret, proof, confirmation } = request.into_inner();
        let confirmation = match hash_of(&confirmation) {
            _ if confirmation.is_empty() => None,
            Some(hash) if confirmation != secret => Some(hash),
            _ => return Err(invalid("confirmation must be 40 other hexadecimal digits than secret", None)),
        };
        let (control, secret_hash) = (&self.0.cluster_handle, hash_of_secret(&secret)?);
        let proof = proof.ok_or_else(|| error::missing("proof"))?;
        let mut known_browser = String::new();
        // A provider accepts its code only once, so a repeated request must not reach it.
        let session = match control.find_session(&secret_hash).await.map_err(error::status)? {
            Some(session) => session,
            None => {
                let evidence = self.check_proof(&secret, proof, address, confirmation.is_some()).await?;
                if let LoginEvidence::Verified(account, LoginProof::Password { .. }) = &evidence {
                    known_browser = passwords::known_browser(control, account.as_str());
                }
                let open = OpenSession { secret_hash, evidence, address: address.to_string(), browser, confirmation };
                control.open_session(&open).await.map_err(error::status)?
            }
        };
        // A browser verifies the controller by itself, so the token needs no hash of the CA.
        let token = Token::with_secret(session.meta.name.as_str(), &secret, [0; 32]);
        let token = token.map_err(|reason| error::invalid_token(&reason))?.reveal().to_string();
        let confirmed_until_ms = confirmation_of(&session).map_or(0, |(_, until)| until.as_millis());
        let session = session_to_wire(&session, true);
        Ok(Response::new(v1::OpenSessionResponse { token, session, confirmed_until_ms, known_browser }))
    }
}

impl SessionService for Service {
    async fn set_password(
        &self,
        request: Request<v1::SetPasswordRequest>,
    ) -> Result<Response<v1::LoginsAnswer>, Status> {
        let session = authorise_credential(&self.0, &request, &request.get_ref().confirmation).await?;
        let (caller, id, request) = caller::parse_write_request("SetPassword", request)?;
        let (control, target) =
            (&self.0.cluster_handle, caller::target(request.write.as_ref(), "", &caller.actor.name));
        let hash = self.0.passwords.hash(request.password.clone()).await?;
        let change = |account: &Account| passwords::change(control, account, &request, &hash);
        let done = control.change_login(&caller, &target, session.as_ref(), change).await.map_err(error::status)?;
        Ok(logins_answer(&done, id, passwords::known_browser(control, &target.name)))
    }

    async fn start_passkey(
        &self,
        request: Request<v1::StartPasskeyRequest>,
    ) -> Result<Response<v1::PasskeyChallenge>, Status> {
        let (control, target) = (&self.0.cluster_handle, caller::target(None, "", &caller::actor(&request)?.name));
        let view = control.view(Consistency::Linearizable).await.map_err(error::status)?;
        let account = berth_control::admit::find_account(&view, &target).map_err(error::status)?;
        passkeys::start_creation(control, account, &request.get_ref().origin).map(Response::new).map_err(error::status)
    }

    async fn add_passkey(&self, request: Request<v1::AddPasskeyRequest>) -> Result<Response<v1::LoginsAnswer>, Status> {
        let session = authorise_credential(&self.0, &request, &request.get_ref().confirmation).await?;
        let (caller, id, request) = caller::parse_write_request("AddPasskey", request)?;
        let (control, target) =
            (&self.0.cluster_handle, caller::target(request.write.as_ref(), "", &caller.actor.name));
        let answer = request.answer.as_ref().ok_or_else(|| error::missing("answer"))?;
        let change = |account: &Account| passkeys::change(control, account, request.name.trim(), answer);
        let done = control.change_login(&caller, &target, session.as_ref(), change).await.map_err(error::status)?;
        Ok(logins_answer(&done, id, String::new()))
    }

    async fn remove_login(
        &self,
        request: Request<v1::RemoveLoginRequest>,
    ) -> Result<Response<v1::LoginsAnswer>, Status> {
        let session = authorise_credential(&self.0, &request, &request.get_ref().confirmation).await?;
        let (caller, id, v1::RemoveLoginRequest { write, account, passkey, .. }) =
            caller::parse_write_request("RemoveLogin", request)?;
        let target = caller::target(write.as_ref(), "", if account.is_empty() { &caller.actor.name } else { &account });
        let change = |_: &Account| match passkey.as_str() {
            "" => Ok(LoginChange::RemovePassword),
            name => passkeys::parse_name(name).map(LoginChange::RemovePasskey),
        };
        let done = self.0.cluster_handle.change_login(&caller, &target, session.as_ref(), change).await;
        Ok(logins_answer(&done.map_err(error::status)?, id, String::new()))
    }

    async fn create_login_link(
        &self,
        request: Request<v1::CreateLoginLinkRequest>,
    ) -> Result<Response<v1::CreateLoginLinkResponse>, Status> {
        self.check_enabled()?;
        let holder = request.extensions().get::<TokenHolder>().cloned();
        // Otherwise a stolen session could be renewed for ever.
        if holder.as_ref().is_some_and(|holder| holder.is_session) {
            return Err(error::certificate_required());
        }
        let (caller, request_id, request) = caller::parse_write_request("CreateLoginLink", request)?;
        let hash = Sha256Hash::try_from(request.hash).map_err(|_| invalid("a SHA-256 hash has 32 bytes", None))?;
        let done = self.0.cluster_handle.create_login_link(&caller, holder.as_ref(), hash).await;
        let view = done.map_err(error::status)?.view;
        let link = view.tokens.get(&web_sessions::link_name(&hash));
        let expires_at_ms = link.map_or(0, |link| link.expires_at.as_millis());
        let api_names = self.0.shared_addresses.clone();
        Ok(Response::new(v1::CreateLoginLinkResponse { api_names, expires_at_ms, request_id }))
    }

    async fn list_sessions(
        &self,
        request: Request<v1::ListSessionsRequest>,
    ) -> Result<Response<v1::ListSessionsResponse>, Status> {
        let current = request.extensions().get::<TokenHolder>().map(|holder| holder.name.clone());
        let (reader, _) = caller::parse_read_request(&self.0, request).await?;
        let view = reader.authorise_any_role().map_err(error::status)?;
        let visible = self.0.cluster_handle.visible_sessions(&reader, view);
        let sessions =
            visible.iter().filter_map(|token| session_to_wire(token, current.as_ref() == Some(&token.meta.name)));
        Ok(Response::new(v1::ListSessionsResponse { sessions: sessions.collect(), revision: view.revision.0 }))
    }

    async fn end_session(
        &self,
        request: Request<v1::EndSessionRequest>,
    ) -> Result<Response<v1::EndSessionResponse>, Status> {
        let (caller, request_id, request) = caller::parse_write_request("EndSession", request)?;
        let target = caller::target(request.write.as_ref(), "", &request.name);
        let done = self.0.cluster_handle.end_session(&caller, &target).await.map_err(error::status)?;
        Ok(Response::new(v1::EndSessionResponse { revision: done.revision.0, request_id }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browser_is_described_in_own_words() {
        for (agent, expected) in [
            ("Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0", "Firefox on Linux"),
            ("Mozilla/5.0 (Windows NT 10.0) Chrome/140.0 Safari/537.36 Edg/140.0", "Edge on Windows"),
            ("Mozilla/5.0 (Linux; Android 10; K) Chrome/140.0 Mobile Safari/537.36", "Chrome on Android"),
            ("<b>Linux</b>", ""),
        ] {
            assert_eq!(describe_browser(agent), expected);
        }
    }
}
