//! Arguments of `berth sso`. Its options are also the spec in manifests and output.

use std::path::PathBuf;

use berth_proto::v1;
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

use super::account::{Grant, parse_grant};
use super::receiver::unless_empty;

#[derive(Subcommand, Debug)]
pub(crate) enum Verb {
    /// Set the identity provider, or replace all its settings
    Set {
        #[command(flatten)]
        spec: Box<SingleSignOnSpec>,
        /// Certificate authorities of the provider, in PEM [default: those of each machine]
        #[arg(long, value_name = "FILE", value_parser = crate::input::parse_regular_path)]
        ca_file: Option<PathBuf>,
    },
    /// Show the settings of single sign-on
    Show,
    /// Remove the identity provider; its accounts stay
    #[command(alias = "delete", alias = "rm")]
    Remove,
}

#[derive(Args, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct SingleSignOnSpec {
    /// URL of the provider, exactly as in its ID tokens
    #[arg(long, value_name = "URL")]
    pub(crate) issuer: String,
    /// ID of the cluster at the provider
    #[arg(long, value_name = "ID")]
    pub(crate) client_id: String,
    /// Name of the secret that contains the secret of that client
    #[arg(long, value_name = "[PROJECT/]NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client_secret: Option<String>,
    /// Another client for 'berth login --sso' [default: the first, which must then be public]
    #[arg(long, value_name = "ID")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) device_client_id: Option<String>,
    /// Name of the secret of that client; everybody who reaches the cluster gets its data
    #[arg(long, value_name = "[PROJECT/]NAME")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) device_client_secret: Option<String>,
    /// Scope to request; may be repeated [default: openid and profile, and email with --domain]
    #[arg(long = "scope", value_name = "SCOPE", value_delimiter = ',')]
    #[serde(default)]
    pub(crate) scopes: Vec<String>,
    /// Claim with the name of the account [default: `preferred_username`, or `email` with --domain]
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claim: Option<String>,
    /// Accept only claims that end with @DOMAIN, which is no part of the name
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) domain: Option<String>,
    /// Claim with the groups of a user [default: groups]
    #[arg(long, value_name = "CLAIM")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) groups_claim: Option<String>,
    /// Give the members of a group an account with this role; the group * is everybody; may be repeated
    #[arg(long = "role", value_name = "GROUP=ROLE[@PROJECT]", value_parser = |text: &str| GroupRole::try_from(text.to_owned()))]
    #[serde(default)]
    pub(crate) roles: Vec<GroupRole>,
    /// Also let users log in to accounts that were created by hand, by their name
    #[arg(long)]
    #[serde(default)]
    pub(crate) existing_accounts: bool,
    #[arg(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<String>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct GroupRole(v1::GroupRole);

impl TryFrom<String> for GroupRole {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // Groups from LDAP have names such as `cn=ops,dc=example`.
        let parts = text.rsplit_once('=').filter(|(group, grant)| !group.is_empty() && !grant.is_empty());
        let (group, grant) = parts.ok_or_else(|| format!("{text:?} is not GROUP=ROLE or GROUP=ROLE@PROJECT"))?;
        let Grant { role, project } = parse_grant(grant)?;
        Ok(Self(v1::GroupRole { group: group.to_owned(), grant: Some(v1::Grant { role, project }) }))
    }
}

impl From<GroupRole> for String {
    fn from(GroupRole(v1::GroupRole { group, grant }): GroupRole) -> Self {
        let v1::Grant { role, project } = grant.unwrap_or_default();
        if project.is_empty() { format!("{group}={role}") } else { format!("{group}={role}@{project}") }
    }
}

impl From<SingleSignOnSpec> for v1::SingleSignOnSpec {
    fn from(spec: SingleSignOnSpec) -> Self {
        Self {
            issuer: spec.issuer,
            client_id: spec.client_id,
            client_secret: spec.client_secret.unwrap_or_default(),
            device_client_id: spec.device_client_id.unwrap_or_default(),
            device_client_secret: spec.device_client_secret.unwrap_or_default(),
            scopes: spec.scopes,
            claim: spec.claim.unwrap_or_default(),
            domain: spec.domain.unwrap_or_default(),
            groups_claim: spec.groups_claim.unwrap_or_default(),
            roles: spec.roles.into_iter().map(|role| role.0).collect(),
            existing_accounts: spec.existing_accounts,
            ca: spec.ca.unwrap_or_default(),
        }
    }
}

impl From<v1::SingleSignOnSpec> for SingleSignOnSpec {
    fn from(wire: v1::SingleSignOnSpec) -> Self {
        Self {
            issuer: wire.issuer,
            client_id: wire.client_id,
            client_secret: unless_empty(wire.client_secret),
            device_client_id: unless_empty(wire.device_client_id),
            device_client_secret: unless_empty(wire.device_client_secret),
            scopes: wire.scopes,
            claim: unless_empty(wire.claim),
            domain: unless_empty(wire.domain),
            groups_claim: unless_empty(wire.groups_claim),
            roles: wire.roles.into_iter().map(GroupRole).collect(),
            existing_accounts: wire.existing_accounts,
            ca: unless_empty(wire.ca),
        }
    }
}
