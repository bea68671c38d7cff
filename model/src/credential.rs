//! Certificate authority, revoked certificates, tokens, and heads of access logs.

use serde::{Deserialize, Serialize};

use crate::{Actor, ActorRole, Meta, Name, Revision, Sealed, Timestamp, Uid, VmUid};

/// Certificate authority (CA) of the cluster, and the certificates that were revoked. There is at most one, with the
/// name [`Authority::NAME`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Authority {
    /// It belongs to no project: `meta.project` is the default one.
    pub meta: Meta,
    /// Certificate and key. None if the cluster does not have them: then certificates are issued elsewhere.
    pub issuer: Option<Issuer>,
    /// The CA that was replaced last.
    pub former: Option<FormerIssuer>,
    /// The sealing key, if it was replaced since the cluster was created.
    pub sealing: Option<SealingKey>,
    /// At most one entry for each identity, in the order of the revocations.
    pub revoked: Vec<RevokedIdentity>,
}

impl Authority {
    pub const NAME: &str = "authority";

    /// CA certificates to trust, in PEM, starting with the current one. None if certificates are issued elsewhere.
    pub fn trusted_certificates(&self) -> Option<String> {
        let former = self.former.as_ref().filter(|former| former.is_trusted).map(|former| former.certificate.as_str());
        self.issuer.as_ref().map(|issuer| [issuer.certificate.as_str(), former.unwrap_or_default()].concat())
    }

    /// Certificates to send after one's own, in PEM, so that peers that know only the previous CA trust it too.
    pub fn cross_signed_chain(&self) -> String {
        self.former.as_ref().map_or_default(|former| [former.successor.as_str(), &former.certificate].concat())
    }
}

/// Certificate and key of a CA.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Issuer {
    /// Certificate of the CA, in PEM.
    pub certificate: String,
    /// Private key in PEM.
    pub key: Sealed,
}

/// The previous CA. Its key was deleted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerIssuer {
    /// Certificate of the CA, in PEM.
    pub certificate: String,
    /// Certificate of the current CA, signed with the deleted key, in PEM.
    pub successor: String,
    /// Whether the certificates that it issued are still valid.
    pub is_trusted: bool,
}

/// The key that seals secrets, after it was replaced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealingKey {
    pub id: String,
    /// The key, sealed with the previous one. None as soon as every controller has stored it and nothing is sealed with
    /// another key.
    pub wrapped: Option<Sealed>,
}

/// Owner of a sealed value.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SealedOwner {
    /// User data of a VM.
    Vm {
        vm: VmUid,
    },
    Secret {
        project: Name,
        name: Name,
    },
    /// Private key of the CA.
    Authority,
    /// Body of an object of the Kubernetes API.
    Kube(crate::kube::KubeKey),
    /// Password of an account.
    Account(Name),
}

/// A value that was sealed again with a new key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ResealedValue {
    pub of: SealedOwner,
    /// Nonce of the value before. If it does not match, the value was replaced in the meantime and is left unchanged.
    pub before: Vec<u8>,
    /// The same value, sealed with the new key.
    pub data: Sealed,
}

/// An identity whose certificates were revoked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevokedIdentity {
    pub who: Actor,
    /// Certificates from this epoch on are valid; see `berth_pki::Revocations`.
    pub from: Revision,
    /// Entry time of the revocation.
    pub at: Timestamp,
}

/// SHA-256 of a secret or a public key.
pub type Sha256Hash = [u8; 32];

/// A token. Only the hash of its secret is stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// Tokens belong to no project: `meta.project` is the default one.
    pub meta: Meta,
    /// Hash of the secret.
    pub hash: Sha256Hash,
    pub expires_at: Timestamp,
    pub purpose: TokenPurpose,
}

/// What a token is for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TokenPurpose {
    /// Acting as this account.
    Account { account: Name },
    /// Requesting a certificate, once.
    Join {
        role: ActorRole,
        /// Name of the new identity; none: any name that is not used.
        name: Option<Name>,
        /// Public key in the certificate. With the same key, the request can be repeated if the answer was lost.
        used_by: Option<Sha256Hash>,
    },
    /// Requesting certificates for this number of new hosts. Each has a name of its choice that is not used.
    JoinHosts {
        count: u32,
        /// Public keys in the certificates. With the same key, a request can be repeated if the answer was lost.
        used_by: Vec<Sha256Hash>,
    },
    /// Opening one session of the web console.
    LoginLink {
        account: Name,
        /// The API token with which it was created.
        api_token: Option<Name>,
    },
    /// Acting as an account in the web console.
    Session(WebSession),
}

/// A browser that is logged in.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WebSession {
    pub account: Name,
    pub method: LoginMethod,
    /// The API token from which it comes. It ends with that token, which would otherwise outlive its revocation.
    pub api_token: Option<Name>,
    /// IP address from which the user has logged in.
    pub address: String,
    /// Browser and system, such as `Firefox on Linux`.
    pub browser: String,
    /// Hash of a second secret, with which it may create credentials in its first minutes.
    pub confirmation: Option<Sha256Hash>,
}

/// How a user has logged in to the web console.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LoginMethod {
    Link,
    SingleSignOn,
    ApiToken,
    Password,
    Passkey,
    Invitation,
}

/// What a user shows to open a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LoginProof {
    /// A link, which is then used up, or an API token.
    Token { name: Name, secret_hash: Sha256Hash },
    /// The controller has verified an ID token.
    SingleSignOn,
    /// The controller has verified the password that was set at this revision.
    Password { set_at: Revision, factor: crate::login::SecondFactor },
    /// The controller has verified the answer to this challenge. `credential` has the new counter.
    Passkey { id: Vec<u8>, challenge: u64, credential: String },
    /// A token for joining as this account.
    Invitation { name: Name, secret_hash: Sha256Hash },
}

/// A session to open for the actor of the command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewSession {
    pub uid: Uid,
    pub name: Name,
    pub secret_hash: Sha256Hash,
    pub expires_at: Timestamp,
    pub proof: LoginProof,
    /// Address of the client, as [`WebSession`] keeps it.
    pub address: String,
    pub browser: String,
    pub confirmation: Option<Sha256Hash>,
}

impl TokenPurpose {
    /// Why nobody else can join with the token; `None` if somebody can, or if it is not for joining.
    pub fn used_up_reason(&self) -> Option<String> {
        match self {
            Self::Join { used_by: Some(_), .. } => Some("it was already used".into()),
            Self::JoinHosts { count, used_by } if used_by.len() >= *count as usize => {
                Some(format!("all {count} hosts for which it was created have joined"))
            }
            Self::Account { .. }
            | Self::Join { .. }
            | Self::JoinHosts { .. }
            | Self::LoginLink { .. }
            | Self::Session(_) => None,
        }
    }

    /// The account as which the holder acts or logs in; `None` for tokens for joining.
    pub fn account(&self) -> Option<&Name> {
        match self {
            Self::Account { account } | Self::LoginLink { account, .. } => Some(account),
            Self::Session(session) => Some(&session.account),
            Self::Join { .. } | Self::JoinHosts { .. } => None,
        }
    }

    /// The account for which it is an unused invitation.
    pub const fn invited_account(&self) -> Option<&Name> {
        match self {
            Self::Join { role: ActorRole::Operator, name, used_by: None } => name.as_ref(),
            _ => None,
        }
    }

    /// The API token from which a link or a session comes.
    pub fn parent(&self) -> Option<&Name> {
        match self {
            Self::LoginLink { api_token, .. } | Self::Session(WebSession { api_token, .. }) => api_token.as_ref(),
            Self::Account { .. } | Self::Join { .. } | Self::JoinHosts { .. } => None,
        }
    }

    /// Whether it is a link or a session of the web console.
    pub const fn is_for_web(&self) -> bool {
        matches!(self, Self::LoginLink { .. } | Self::Session(_))
    }
}

/// Head of a controller's access log, which shows who accessed what, and who was rejected. The log itself is a file on
/// that controller. The head is committed, so that the end of the file cannot be removed or rewritten without notice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AccessLogHead {
    /// Entries since the log began.
    pub entries: u64,
    /// Hash over the last entry and all entries before it.
    pub link: Sha256Hash,
}
