//! Accounts, roles, tokens and the certificate authority.

use berth_model::Timestamp;
use berth_proto::v1;
use serde::Serialize;

use super::{API_VERSION, MetaView};

/// Formats grants as people write them: `viewer@shop`, or `viewer` for the whole cluster.
fn format_grants(grants: Vec<v1::Grant>) -> Vec<String> {
    let one = |v1::Grant { role, project }| if project.is_empty() { role } else { format!("{role}@{project}") };
    grants.into_iter().map(one).collect()
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AccountView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub roles: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logins: Option<LoginsView>,
}

/// How an account logs in to the web console.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LoginsView {
    pub password: bool,
    /// Number of unused ones.
    pub recovery_codes: u32,
    pub passkeys: Vec<PasskeyView>,
    pub single_sign_on: bool,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PasskeyView {
    pub name: String,
    pub origin: String,
    #[serde(serialize_with = "super::serialize_time")]
    pub created_at: Timestamp,
}

impl From<v1::Logins> for LoginsView {
    fn from(v1::Logins { password, recovery_codes, passkeys, single_sign_on }: v1::Logins) -> Self {
        let passkey = |v1::Passkey { name, origin, created_at_ms }| PasskeyView {
            name,
            origin,
            created_at: Timestamp::from_millis(created_at_ms),
        };
        Self { password, recovery_codes, passkeys: passkeys.into_iter().map(passkey).collect(), single_sign_on }
    }
}

impl From<v1::Account> for AccountView {
    fn from(wire: v1::Account) -> Self {
        let v1::Account { meta, grants, logins } = wire;
        let (roles, logins) = (format_grants(grants), logins.map(Into::into));
        Self { api_version: API_VERSION, kind: "Account", metadata: meta.into(), roles, logins }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RoleView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub rights: Vec<String>,
    pub built_in: bool,
}

impl From<v1::Role> for RoleView {
    fn from(wire: v1::Role) -> Self {
        let v1::Role { meta, rights, built_in } = wire;
        Self { api_version: API_VERSION, kind: "Role", metadata: meta.into(), rights, built_in }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct WhoAmIView {
    /// Identity from the certificate or token.
    pub actor: String,
    pub roles: Vec<String>,
    /// Whether there are accounts. Without any, every operator certificate grants all rights.
    pub accounts_decide: bool,
    #[serde(skip)]
    pub allowed: bool,
}

impl From<v1::WhoAmIResponse> for WhoAmIView {
    fn from(wire: v1::WhoAmIResponse) -> Self {
        let v1::WhoAmIResponse { actor, grants, accounts_decide, allowed, ca: _, api_names: _ } = wire;
        Self { actor, roles: format_grants(grants), accounts_decide, allowed }
    }
}

/// A browser that is logged in to the web console.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct WebSessionView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    pub account: String,
    pub method: String,
    /// The API token with which the session ends.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_token: String,
    pub address: String,
    pub browser: String,
    #[serde(serialize_with = "super::serialize_time")]
    pub expires_at: Timestamp,
}

impl From<v1::WebSession> for WebSessionView {
    fn from(wire: v1::WebSession) -> Self {
        let v1::WebSession { meta, account, expires_at_ms, method, api_token, address, browser, current: _ } = wire;
        Self {
            api_version: API_VERSION,
            kind: "WebSession",
            metadata: meta.into(),
            account,
            method: super::enum_name::<v1::LoginMethod>(method),
            api_token,
            address,
            browser,
            expires_at: Timestamp::from_millis(expires_at_ms),
        }
    }
}

/// A token, without its secret.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TokenView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    /// What the token is for, as text for people.
    pub purpose: String,
    #[serde(serialize_with = "super::serialize_time")]
    pub expires_at: Timestamp,
    pub used: bool,
    /// Number of hosts that can join with the token, if it is for several ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joined_hosts: Option<u32>,
}

impl From<v1::Token> for TokenView {
    fn from(wire: v1::Token) -> Self {
        use v1::token::Purpose;
        let v1::Token { meta, expires_at_ms, purpose, used, hosts, joined_hosts } = wire;
        let purpose = match purpose {
            Some(Purpose::Account(account)) => format!("authenticates as {account}"),
            Some(Purpose::Join(_)) if hosts > 0 => format!("lets {hosts} hosts join, {joined_hosts} did"),
            Some(Purpose::Join(v1::IdentityRef { role, name })) => {
                let role = super::enum_name::<v1::IdentityRole>(role).to_lowercase();
                if name.is_empty() { format!("lets a {role} join") } else { format!("lets {role}/{name} join") }
            }
            None => String::new(),
        };
        let expires_at = Timestamp::from_millis(expires_at_ms);
        let for_several = |number| (hosts > 0).then_some(number);
        Self {
            api_version: API_VERSION,
            kind: "Token",
            metadata: meta.into(),
            purpose,
            expires_at,
            used,
            hosts: for_several(hosts),
            joined_hosts: for_several(joined_hosts),
        }
    }
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AuthorityView {
    api_version: &'static str,
    kind: &'static str,
    pub metadata: MetaView,
    /// Certificate in PEM; empty if certificates are issued outside the cluster.
    pub certificate: String,
    /// Certificate of the previous authority; empty if there is none.
    pub former_certificate: String,
    /// Whether certificates of the previous authority are still valid.
    pub former_counts: bool,
    /// Name of the key that encrypts secrets; empty for the first key of the cluster.
    pub sealing_key: String,
    /// Whether the previous sealing key is still needed, because secrets are being encrypted with the new one.
    pub sealing: bool,
    pub ended: Vec<RevokedView>,
}

/// The authority, and who still uses old certificates.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AuthorityStatusView {
    #[serde(flatten)]
    pub authority: AuthorityView,
    /// Controllers and hosts that do not use a certificate of this authority yet.
    pub behind: Vec<OutdatedPeerView>,
}

#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct OutdatedPeerView {
    /// Identity, such as `host/h1`.
    pub who: String,
    pub why: String,
}

impl AuthorityStatusView {
    pub fn new(authority: v1::Authority, behind: Vec<v1::Laggard>) -> Self {
        let one = |v1::Laggard { who, why }| OutdatedPeerView { who: format_identity(who), why };
        Self { authority: authority.into(), behind: behind.into_iter().map(one).collect() }
    }
}

/// Formats an identity, such as `host/h1`.
fn format_identity(who: Option<v1::IdentityRef>) -> String {
    let v1::IdentityRef { role, name } = who.unwrap_or_default();
    format!("{}/{name}", super::enum_name::<v1::IdentityRole>(role).to_lowercase())
}

/// An identity whose certificates were revoked.
#[derive(Serialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct RevokedView {
    /// Identity, such as `host/h1`.
    pub who: String,
    /// Certificates that were issued before this revision are revoked.
    pub from_revision: u64,
    #[serde(serialize_with = "super::serialize_time")]
    pub at: Timestamp,
}

impl From<v1::Authority> for AuthorityView {
    fn from(wire: v1::Authority) -> Self {
        let v1::Authority { meta, certificate, ended, former_certificate, former_counts, sealing_key, sealing } = wire;
        let one = |v1::EndedIdentity { who, from_revision, at_ms }| RevokedView {
            who: format_identity(who),
            from_revision,
            at: Timestamp::from_millis(at_ms),
        };
        let ended = ended.into_iter().map(one).collect();
        let (api_version, kind, metadata) = (API_VERSION, "Authority", meta.into());
        Self {
            api_version,
            kind,
            metadata,
            certificate,
            former_certificate,
            former_counts,
            sealing_key,
            sealing,
            ended,
        }
    }
}
