//! Conversions of problems, receivers and single sign-on.

use berth_model::Millis;
use berth_model::access::Grant;
use berth_model::login::SingleSignOn;
use berth_model::problem::{Problem, Severity};
use berth_model::settings::{Receiver, Silence};
use berth_model::storage::SecretRef;

use super::account::grant_to_wire;
use super::{ConvertError, parse_field, parse_optional};
use crate::v1;

impl From<Severity> for v1::Severity {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Info => Self::Info,
            Severity::Warning => Self::Warning,
            Severity::Critical => Self::Critical,
        }
    }
}

impl From<Problem> for v1::Problem {
    fn from(problem: Problem) -> Self {
        let Problem { key, kind, severity, object_kind, object, title, cause, remedy, runbook } = problem;
        let severity = v1::Severity::from(severity).into();
        Self { key, kind, severity, object_kind, object, title, cause, remedy, runbook, silenced: false }
    }
}

impl From<Silence> for v1::Silence {
    fn from(Silence { kind, object, until, comment, author }: Silence) -> Self {
        Self { kind, object, until_ms: until.as_millis(), comment, author }
    }
}

fn secret_to_wire(secret: Option<SecretRef>) -> String {
    secret.map_or_default(|SecretRef { project, name }| format!("{project}/{name}"))
}

/// The error does not repeat the text, which may be the password itself.
fn secret_from_wire(text: &str, field: &str) -> Result<Option<SecretRef>, ConvertError> {
    let (project, name) = text.split_once('/').unwrap_or(("default", text));
    match (project.parse(), name.parse()) {
        _ if text.is_empty() => Ok(None),
        (Ok(project), Ok(name)) => Ok(Some(SecretRef { project, name })),
        _ => Err(ConvertError::new(field, "must name a secret, as NAME or PROJECT/NAME")),
    }
}

impl From<Receiver> for v1::ReceiverSpec {
    fn from(Receiver { url, from, to, user, secret, ca, min_severity, sign_of_life }: Receiver) -> Self {
        let (secret, min_severity) = (secret_to_wire(secret), v1::Severity::from(min_severity).into());
        let sign_of_life_seconds = sign_of_life.map_or(0, |every| every.0 / 1000);
        Self { url, from, to, user, secret, ca, min_severity, sign_of_life_seconds }
    }
}

impl TryFrom<v1::ReceiverSpec> for Receiver {
    type Error = ConvertError;

    fn try_from(spec: v1::ReceiverSpec) -> Result<Self, ConvertError> {
        let v1::ReceiverSpec { url, from, to, user, secret, ca, min_severity, sign_of_life_seconds } = spec;
        let min_severity = match v1::Severity::try_from(min_severity) {
            Ok(v1::Severity::Info) => Severity::Info,
            Ok(v1::Severity::Unspecified | v1::Severity::Warning) => Severity::Warning,
            Ok(v1::Severity::Critical) => Severity::Critical,
            Err(unknown) => return Err(ConvertError::new("min_severity", unknown)),
        };
        let sign_of_life = (sign_of_life_seconds > 0).then_some(Millis(sign_of_life_seconds.saturating_mul(1000)));
        Ok(Self { url, from, to, user, secret: secret_from_wire(&secret, "secret")?, ca, min_severity, sign_of_life })
    }
}

impl From<SingleSignOn> for v1::SingleSignOnSpec {
    fn from(provider: SingleSignOn) -> Self {
        let role = |(group, grant)| v1::GroupRole { group, grant: Some(grant_to_wire(&grant)) };
        Self {
            issuer: provider.issuer,
            client_id: provider.client_id,
            client_secret: secret_to_wire(provider.client_secret),
            device_client_id: provider.device_client_id,
            device_client_secret: secret_to_wire(provider.device_client_secret),
            scopes: provider.scopes,
            claim: provider.claim,
            domain: provider.domain,
            groups_claim: provider.groups_claim,
            roles: provider.roles.into_iter().map(role).collect(),
            existing_accounts: provider.uses_existing_accounts,
            ca: provider.ca,
        }
    }
}

impl TryFrom<v1::SingleSignOnSpec> for SingleSignOn {
    type Error = ConvertError;

    fn try_from(spec: v1::SingleSignOnSpec) -> Result<Self, ConvertError> {
        let mut roles = Vec::new();
        for v1::GroupRole { group, grant } in spec.roles {
            let v1::Grant { role, project } = grant.unwrap_or_default();
            let (role, project) = (parse_field(&role, "roles.role")?, parse_optional(&project, "roles.project")?);
            roles.push((group, Grant { role, project }));
        }
        Ok(Self {
            issuer: spec.issuer,
            client_id: spec.client_id,
            client_secret: secret_from_wire(&spec.client_secret, "client_secret")?,
            device_client_id: spec.device_client_id,
            device_client_secret: secret_from_wire(&spec.device_client_secret, "device_client_secret")?,
            scopes: spec.scopes,
            claim: spec.claim,
            domain: spec.domain,
            groups_claim: spec.groups_claim,
            roles,
            uses_existing_accounts: spec.existing_accounts,
            ca: spec.ca,
        })
    }
}
