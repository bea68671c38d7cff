//! Links with which browsers log in, and their sessions.
//!
//! Both are tokens whose names are derived from the hashes of their secrets. So a link needs to carry only its secret,
//! and a repeated login finds the session that it has opened.

use std::sync::Arc;

use berth_model::credential::{LoginProof, NewSession, Sha256Hash, Token, TokenPurpose};
use berth_model::{Actor, ActorRole, Millis, Name, Timestamp, Uid};
use berth_state::{Body, Cluster, Rejection};

use crate::admit::{self, Target};
use crate::credentials::{TokenHolder, may_read_token};
use crate::error::{Error, ErrorKind};
use crate::handle::{Answer, Caller, Consistency, Control, RequiredRight};
use crate::reader::Reader;

/// How long a link is valid: it is opened at once, or copied to another machine.
pub const LINK_LIFETIME: Millis = Millis(5 * 60 * 1000);
/// How long a session lasts: a working day, like a certificate from single sign-on.
const SESSION_LIFETIME: Millis = Millis(12 * 60 * 60 * 1000);

fn name_from_hash(prefix: &str, hash: &Sha256Hash) -> Name {
    let digits = hash[..6].iter().fold(0_u64, |digits, byte| digits << 8 | u64::from(*byte));
    format!("{prefix}-{digits:012x}").parse().expect("a word and digits form a DNS label")
}

/// Name of the link with this secret.
pub fn link_name(hash: &Sha256Hash) -> Name {
    name_from_hash("link", hash)
}

/// Name of the session with this secret.
pub fn session_name(hash: &Sha256Hash) -> Name {
    name_from_hash("web", hash)
}

/// What a browser shows to log in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoginEvidence {
    /// Hash of the code in a link.
    Link(Sha256Hash),
    ApiToken {
        name: String,
        secret_hash: Sha256Hash,
    },
    /// The account that a verified ID token names.
    SingleSignOn(String),
    /// An account, and its password or passkey that this controller has verified.
    Verified(Name, LoginProof),
}

/// Request to open a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenSession {
    pub secret_hash: Sha256Hash,
    pub evidence: LoginEvidence,
    /// IP address of the client.
    pub address: String,
    pub browser: String,
    pub confirmation: Option<Sha256Hash>,
}

fn is_session(token: &Token) -> bool {
    matches!(token.purpose, TokenPurpose::Session(_))
}

fn unusable_link() -> Error {
    Error::new(ErrorKind::Denied, "BE-4011", "this link was already used, or has expired")
        .hint("'berth web' creates a new one")
}

/// The account that logs in, and the proof that apply checks again.
fn identify(view: &Cluster, evidence: &LoginEvidence, now: Timestamp) -> Result<(String, LoginProof), Error> {
    let (name, secret_hash) = match evidence {
        LoginEvidence::SingleSignOn(account) => return Ok((account.clone(), LoginProof::SingleSignOn)),
        LoginEvidence::Verified(account, proof) => return Ok((account.to_string(), proof.clone())),
        LoginEvidence::Link(hash) if !view.tokens.contains_key(&link_name(hash)) => {
            let token = view.tokens.values().find(|token| token.hash == *hash && token.expires_at > now);
            let invited = token.and_then(|token| Some((token.purpose.invited_account()?, token.meta.name.clone())));
            let (account, name) = invited.ok_or_else(unusable_link)?;
            return Ok((account.to_string(), LoginProof::Invitation { name, secret_hash: *hash }));
        }
        LoginEvidence::Link(hash) => (link_name(hash), *hash),
        LoginEvidence::ApiToken { name, secret_hash } => (admit::parse_name("token name", name)?, *secret_hash),
    };
    let account = match (evidence, view.valid_token(&name, &secret_hash, now).map(|token| &token.purpose)) {
        (LoginEvidence::Link(_), Ok(TokenPurpose::LoginLink { account, .. }))
        | (LoginEvidence::ApiToken { .. }, Ok(TokenPurpose::Account { account })) => account.to_string(),
        (LoginEvidence::Link(_), _) => return Err(unusable_link()),
        (_, Ok(_)) => return Err(Rejection::TokenRefused { reason: "it is no API token".into() }.into()),
        (_, Err(rejection)) => return Err(rejection.into()),
    };
    Ok((account, LoginProof::Token { name, secret_hash }))
}

impl Control {
    /// Registers a link for the caller. `holder` is present if the caller has used a token.
    pub async fn create_login_link(
        &self,
        caller: &Caller,
        holder: Option<&TokenHolder>,
        secret_hash: Sha256Hash,
    ) -> Result<Answer, Error> {
        let (uid, now) = (Uid::from_bits(self.environment.random()), self.environment.now());
        self.propose_change(caller, RequiredRight::AnyRole, |_| {
            let account = admit::parse_name("account name", &caller.actor.name)?;
            let purpose = TokenPurpose::LoginLink { account, api_token: holder.map(|holder| holder.name.clone()) };
            let (name, expires_at) = (link_name(&secret_hash), now.plus(LINK_LIFETIME));
            Ok(Body::CreateToken { uid, name, secret_hash, expires_at, purpose })
        })
        .await
    }

    /// The valid session with this secret, according to the latest state.
    pub async fn find_session(&self, secret_hash: &Sha256Hash) -> Result<Option<Arc<Token>>, Error> {
        let view = self.view(Consistency::Linearizable).await?;
        let token = view.valid_token(&session_name(secret_hash), secret_hash, self.environment.now());
        Ok(token.ok().filter(|token| is_session(token)).cloned())
    }

    /// Opens a session. A request with invalid evidence costs no log entry.
    pub async fn open_session(&self, request: &OpenSession) -> Result<Arc<Token>, Error> {
        let OpenSession { secret_hash, evidence, address, browser, confirmation } = request.clone();
        let (view, now) = (self.view(Consistency::Linearizable).await?, self.environment.now());
        let name = session_name(&secret_hash);
        // An earlier attempt has used up the link, and its answer was lost.
        if let Some(session) = view.valid_token(&name, &secret_hash, now).ok().filter(|token| is_session(token)) {
            return Ok(Arc::clone(session));
        }
        let (account, proof) = identify(&view, &evidence, now)?;
        let session = Box::new(NewSession {
            uid: Uid::from_bits(self.environment.random()),
            name: name.clone(),
            secret_hash,
            expires_at: now.plus(SESSION_LIFETIME),
            proof,
            address,
            browser,
            confirmation: confirmation.filter(|_| view.has_logins()),
        });
        let caller = Caller { actor: Actor { role: ActorRole::Operator, name: account }, request: None };
        let opened =
            self.propose_change(&caller, RequiredRight::None, |_| Ok(Body::OpenSession { session: session.clone() }));
        let answer = opened.await.map_err(|error| match evidence {
            // Another browser was faster.
            LoginEvidence::Link(_) if error.code == "BE-4006" => unusable_link(),
            LoginEvidence::Verified(..) if error.code == "BE-4006" => crate::logins::wrong_login(),
            _ => error,
        })?;
        Ok(Arc::clone(answer.view.valid_token(&name, &secret_hash, now)?))
    }

    /// The sessions that the reader may see, the newest first.
    pub fn visible_sessions(&self, reader: &Reader, view: &Cluster) -> Vec<Arc<Token>> {
        let now = self.environment.now();
        let is_shown =
            |token: &&Arc<Token>| is_session(token) && token.expires_at > now && may_read_token(reader, &token.purpose);
        let mut sessions: Vec<_> = view.tokens.values().filter(is_shown).cloned().collect();
        sessions.sort_by_key(|session| std::cmp::Reverse(session.meta.revision));
        sessions
    }

    /// Ends a session. An account without roles can still log out.
    pub async fn end_session(&self, caller: &Caller, target: &Target) -> Result<Answer, Error> {
        self.propose_change(caller, RequiredRight::None, |view| {
            let name = admit::parse_name("session name", &target.name)?;
            if !view.tokens.get(&name).is_some_and(|token| is_session(token)) {
                let missing = Rejection::NotFound { kind: "session".into(), name: name.to_string() };
                return Err(Error::from(missing).hint("'berth web session list' shows the sessions"));
            }
            Ok(Body::DeleteToken { name, expect: target.precondition() })
        })
        .await
    }
}
