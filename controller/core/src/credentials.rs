//! Tokens, the certificate authority, and revoked certificates.

use std::sync::Arc;

use berth_model::access::Right;
use berth_model::credential::{AccessLogHead, Authority, FormerIssuer, Issuer, Sha256Hash, TokenPurpose};
use berth_model::session::UserData;
use berth_model::{Actor, ActorRole, Millis, Name, Uid};
use berth_state::{Body, Cluster, may_ask};

use crate::admit::{self, Target};
use crate::error::{Error, ErrorKind};
use crate::handle::{Answer, Caller, Control, RequiredRight};
use crate::{lockout, reconcile};

/// Encryption context of the authority's key, so that no other sealed value can be decrypted in its place.
pub const AUTHORITY_CONTEXT: &[u8] = b"authority";

/// Maximum lifetime of a join token in seconds. It is short because the token is copied to a machine and used there
/// at once.
const MAX_JOIN_TOKEN_SECS: u64 = 24 * 60 * 60;
/// Maximum lifetime of a token for several hosts in seconds: machines are installed over some weeks.
const MAX_HOSTS_TOKEN_SECS: u64 = 31 * 24 * 60 * 60;
/// Maximum lifetime of an account token in seconds: one year.
const MAX_ACCOUNT_TOKEN_SECS: u64 = 366 * 24 * 60 * 60;

/// Purpose of a new token; not validated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PurposeRequest {
    /// Authenticates as the account of this name.
    Account(String),
    /// Joins the cluster in this role; the name is optional for hosts.
    Join(Actor),
    /// This number of hosts join, under names of their choice.
    JoinHosts(u32),
}

/// Request to create a token; not validated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateToken {
    pub name: String,
    /// SHA-256 of the secret.
    pub secret_hash: Vec<u8>,
    /// How long the token is valid, in seconds.
    pub lifetime_secs: u64,
    pub purpose: PurposeRequest,
}

/// A join token as a client presented it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PresentedToken<'a> {
    /// Name of the token.
    pub name: &'a str,
    /// SHA-256 of the secret.
    pub secret_hash: Sha256Hash,
    /// SHA-256 of the public key to certify.
    pub public_key_hash: Sha256Hash,
}

/// Validates the name for a certificate, by the rules for names of accounts, hosts and controllers.
fn validate_identity_name(subject: &Actor) -> Result<Name, Error> {
    admit::parse_name(&format!("{} name", subject.role), &subject.name)
}

fn validate_token_request(request: &CreateToken) -> Result<(Name, Sha256Hash, TokenPurpose), Error> {
    let CreateToken { name, secret_hash, lifetime_secs, purpose } = request;
    let name = admit::parse_name("token name", name)?;
    let invalid = |message: String, hint: &str| Error::invalid("BE-1056", message).hint(hint);
    let secret_hash = secret_hash.as_slice().try_into().map_err(|_| {
        invalid(
            format!("a SHA-256 hash has 32 bytes, this has {}", secret_hash.len()),
            "'berth token create' generates it",
        )
    })?;
    let (purpose, longest) = match purpose {
        PurposeRequest::Account(account) => {
            (TokenPurpose::Account { account: admit::parse_name("account name", account)? }, MAX_ACCOUNT_TOKEN_SECS)
        }
        PurposeRequest::Join(subject) => {
            let is_any_host = subject.role == ActorRole::Host && subject.name.is_empty();
            let name = if is_any_host { None } else { Some(validate_identity_name(subject)?) };
            (TokenPurpose::Join { role: subject.role, name, used_by: None }, MAX_JOIN_TOKEN_SECS)
        }
        PurposeRequest::JoinHosts(count) => {
            (TokenPurpose::JoinHosts { count: *count, used_by: Vec::new() }, MAX_HOSTS_TOKEN_SECS)
        }
    };
    if !(1..=longest).contains(lifetime_secs) {
        let message = format!("the lifetime of this token must be from 1 to {longest} seconds, not {lifetime_secs}");
        return Err(invalid(message, "create a new token when this one expires"));
    }
    Ok((name, secret_hash, purpose))
}

impl Control {
    pub async fn create_token(&self, caller: &Caller, request: &CreateToken) -> Result<Answer, Error> {
        let (random, now) = (self.environment.random(), self.environment.now());
        self.propose_change(caller, RequiredRight::AnyRole, |_| {
            let (name, secret_hash, purpose) = validate_token_request(request)?;
            let expires_at = now.plus(Millis::seconds(request.lifetime_secs));
            Ok(Body::CreateToken { uid: Uid::from_bits(random), name, secret_hash, expires_at, purpose })
        })
        .await
    }

    pub async fn delete_token(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::AnyRole, |_| {
            Ok(Body::DeleteToken {
                name: admit::parse_name("token name", &target.name)?,
                expect: target.precondition(),
            })
        })
        .await
    }

    /// Revokes all certificates of a host, controller or account.
    pub async fn revoke_certificates(&self, caller: &Caller, subject: &Actor) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::AnyRole, |view| {
            let body = Body::EndCertificates {
                subject: Actor { role: subject.role, name: validate_identity_name(subject)?.to_string() },
            };
            may_ask(view, &caller.actor, &body)?;
            lockout::check(view, &caller.actor, body, self.environment.now())
        })
        .await
    }

    /// Checks a join token. Returns this member's applied state and the name for which the token was created.
    pub fn check_join_token(&self, presented: PresentedToken<'_>) -> Result<(Arc<Cluster>, Option<String>), Error> {
        let view = self.applied_state();
        let token = view.valid_token(
            &admit::parse_name("token name", presented.name)?,
            &presented.secret_hash,
            self.environment.now(),
        )?;
        let named = match &token.purpose {
            TokenPurpose::Join { name, .. } => name.as_ref().map(ToString::to_string),
            TokenPurpose::JoinHosts { .. }
            | TokenPurpose::Account { .. }
            | TokenPurpose::LoginLink { .. }
            | TokenPurpose::Session(_) => None,
        };
        Ok((view, named))
    }

    /// Checks whether this identity could join now, without using the token.
    pub fn check_join(&self, subject: &Actor, token: &str, secret_hash: &Sha256Hash) -> Result<Arc<Cluster>, Error> {
        validate_identity_name(subject)?;
        let view = self.applied_state();
        view.check_join(self.environment.now(), subject, &admit::parse_name("token name", token)?, secret_hash)?;
        Ok(view)
    }

    /// Uses up a join token. The revision in the answer becomes the epoch of the certificate.
    pub async fn redeem_join_token(&self, subject: Actor, presented: PresentedToken<'_>) -> Result<Answer, Error> {
        let (token, now) = (admit::parse_name("token name", presented.name)?, self.environment.now());
        validate_identity_name(&subject)?;
        self.propose_change(&Caller { actor: subject, request: None }, RequiredRight::None, |view| {
            // Checked here so that requests with an invalid token cost no log entry.
            view.valid_token(&token, &presented.secret_hash, now)?;
            Ok(Body::Join {
                token: token.clone(),
                secret_hash: presented.secret_hash,
                public_key_hash: presented.public_key_hash,
            })
        })
        .await
    }

    /// Stores the key and certificate of the certificate authority, unless there is one already.
    pub async fn store_authority(&self, certificate: String, key: &[u8]) -> Result<(), Error> {
        let sealed = self
            .seal
            .seal(key, AUTHORITY_CONTEXT)
            .map_err(|cause| Error::new(ErrorKind::Internal, "BE-9001", cause))?;
        self.propose_internal(Body::KeepAuthority { issuer: Issuer { certificate, key: sealed } }).await
    }

    /// Revokes the certificates of a removed controller.
    pub async fn revoke_controller(&self, name: &str) -> Result<(), Error> {
        let subject = Actor { role: ActorRole::Controller, name: name.to_owned() };
        self.propose_internal(Body::EndCertificates { subject }).await
    }

    /// Commits the position of a controller's access log.
    pub async fn store_access_log_head(&self, member: &str, head: AccessLogHead) -> Result<(), Error> {
        self.propose_internal(Body::NoteAccesses { member: admit::parse_name("controller name", member)?, head }).await
    }

    /// Replaces the certificate authority. `former` is the current authority with the new one's certificate, signed
    /// by it.
    pub async fn replace_authority(
        &self,
        caller: &Caller,
        certificate: String,
        key: &[u8],
        former: FormerIssuer,
    ) -> Result<Answer, Error> {
        let sealed = self
            .seal
            .seal(key, AUTHORITY_CONTEXT)
            .map_err(|cause| Error::new(ErrorKind::Internal, "BE-9001", cause))?;
        let body = Body::ReplaceAuthority { issuer: Issuer { certificate, key: sealed }, former };
        self.propose_change(caller, RequiredRight::AnyRole, |_| Ok(body.clone())).await
    }

    /// Stops trusting the certificates of the previous authority.
    pub async fn retire_authority(&self, caller: &Caller) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::AnyRole, |_| Ok(Body::RetireAuthority)).await
    }

    /// Proposes a command on behalf of this controller, without a client request.
    pub(crate) async fn propose_internal(&self, body: Body) -> Result<(), Error> {
        for applied in
            self.consensus.propose(&reconcile::build_leader_batch(vec![body], self.environment.now())).await?
        {
            applied.result?;
        }
        Ok(())
    }

    /// Certificate and private key of the certificate authority, both in PEM.
    pub fn authority_key_pair(&self, view: &Cluster) -> Result<(String, UserData), Error> {
        let missing = || {
            Error::new(
                ErrorKind::Precondition,
                "BE-5038",
                "this cluster does not have the key of its certificate authority",
            )
            .hint(
                "set `authority` to the key's directory in one controller's configuration, and restart that controller",
            )
        };
        let issuer = view.authority.as_ref().and_then(|stored| stored.issuer.as_ref()).ok_or_else(missing)?;
        let key = self
            .seal
            .open(&issuer.key, AUTHORITY_CONTEXT)
            .map_err(|cause| Error::new(ErrorKind::Internal, "BE-9001", cause))?;
        Ok((issuer.certificate.clone(), key))
    }

    /// Waits until the authority differs from the given one. None when this member shuts down.
    pub async fn wait_authority_change(&self, last_seen: Option<&Arc<Authority>>) -> Option<Arc<Authority>> {
        let is_new = |now: &Arc<Authority>| last_seen.is_none_or(|last_seen| !Arc::ptr_eq(last_seen, now));
        let mut views = self.state_readers.cluster.clone();
        let view = views.wait_for(|view| view.authority.as_ref().is_some_and(is_new)).await.ok()?;
        view.authority.clone()
    }

    /// Who holds a valid API token or session, according to this member's applied state.
    pub fn token_holder(&self, token: &str, secret_hash: &Sha256Hash) -> Result<TokenHolder, Error> {
        let (view, name) = (self.applied_state(), admit::parse_name("token name", token)?);
        let refused = |reason: &str| Err(berth_state::Rejection::TokenRefused { reason: reason.into() }.into());
        match &view.valid_token(&name, secret_hash, self.environment.now())?.purpose {
            TokenPurpose::Account { account } => Ok(TokenHolder { account: account.clone(), name, is_session: false }),
            TokenPurpose::Session(session) => {
                Ok(TokenHolder { account: session.account.clone(), name, is_session: true })
            }
            TokenPurpose::LoginLink { .. } => refused("it can only be used to log in"),
            TokenPurpose::Join { .. } | TokenPurpose::JoinHosts { .. } => {
                refused("it can only be used to join the cluster")
            }
        }
    }

    /// Returns as soon as this member has applied a state for which the condition is false, or has halted.
    pub async fn wait_while(&self, holds: impl Fn(&Cluster) -> bool) {
        let mut views = self.state_readers.cluster.clone();
        drop(views.wait_for(|view| !holds(view)).await);
    }
}

/// The holder of an API token or of a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TokenHolder {
    pub account: Name,
    /// Name of the token or session.
    pub name: Name,
    pub is_session: bool,
}

/// Whether a reader may see a token.
pub fn may_read_token(reader: &crate::reader::Reader, purpose: &TokenPurpose) -> bool {
    let is_own = purpose.account().is_some_and(|account| account.as_str() == reader.actor().name);
    is_own || reader.allows(Right::AccountRead, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_request(name: &str, lifetime_secs: u64, purpose: PurposeRequest) -> CreateToken {
        CreateToken { name: name.into(), secret_hash: vec![1; 32], lifetime_secs, purpose }
    }

    fn join_purpose(role: ActorRole, name: &str) -> PurposeRequest {
        PurposeRequest::Join(Actor { role, name: name.into() })
    }

    #[test]
    fn token_request_validates_name_lifetime_and_purpose() {
        let account_purpose = || PurposeRequest::Account("ci".into());
        assert!(validate_token_request(&create_request("ci-1", MAX_ACCOUNT_TOKEN_SECS, account_purpose())).is_ok());
        assert!(
            validate_token_request(&create_request("h", MAX_JOIN_TOKEN_SECS, join_purpose(ActorRole::Host, "")))
                .is_ok()
        );
        for (wrong, code) in [
            (create_request("Ci", 60, account_purpose()), "BE-1001"),
            (create_request("ci", 0, account_purpose()), "BE-1056"),
            (create_request("ci", MAX_ACCOUNT_TOKEN_SECS + 1, account_purpose()), "BE-1056"),
            (create_request("h", MAX_JOIN_TOKEN_SECS + 1, join_purpose(ActorRole::Host, "h1")), "BE-1056"),
            (create_request("h", MAX_HOSTS_TOKEN_SECS + 1, PurposeRequest::JoinHosts(40)), "BE-1056"),
            (create_request("c", 60, join_purpose(ActorRole::Controller, "")), "BE-1001"),
            (create_request("o", 60, join_purpose(ActorRole::Operator, "a.b")), "BE-1001"),
            (CreateToken { secret_hash: vec![1; 20], ..create_request("ci", 60, account_purpose()) }, "BE-1056"),
        ] {
            assert_eq!(validate_token_request(&wrong).unwrap_err().code, code, "{wrong:?}");
        }
    }
}
