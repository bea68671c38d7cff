//! Conversions of tokens and of the authority that issues certificates.

use berth_model::credential::{Authority, LoginMethod, RevokedIdentity, Token, TokenPurpose, WebSession};
use berth_model::{Actor, ActorRole};

use crate::ConvertError;
use crate::v1;
use crate::v1::token::Purpose as Wire;

/// Role and name of a user, host or controller. The name may be empty.
pub fn identity_to_wire(role: ActorRole, name: &str) -> v1::IdentityRef {
    let role = match role {
        ActorRole::Controller => v1::IdentityRole::Controller,
        ActorRole::Host => v1::IdentityRole::Host,
        ActorRole::Operator => v1::IdentityRole::Operator,
    };
    v1::IdentityRef { role: role.into(), name: name.to_owned() }
}

/// The reverse of [`identity_to_wire`].
pub fn identity_from_wire(wire: v1::IdentityRef, field: &str) -> Result<Actor, ConvertError> {
    let v1::IdentityRef { role, name } = wire;
    let role = match v1::IdentityRole::try_from(role) {
        Ok(v1::IdentityRole::Controller) => ActorRole::Controller,
        Ok(v1::IdentityRole::Host) => ActorRole::Host,
        Ok(v1::IdentityRole::Operator) => ActorRole::Operator,
        Ok(v1::IdentityRole::Unspecified) | Err(_) => return Err(ConvertError::missing(format!("{field}.role"))),
    };
    Ok(Actor { role, name })
}

/// A token, without the hash of its secret.
pub fn token_to_wire(token: &Token) -> v1::Token {
    let Token { meta, hash: _, expires_at, purpose } = token;
    let used = purpose.used_up_reason().is_some();
    let (purpose, hosts, joined_hosts) = match purpose {
        TokenPurpose::Account { account }
        | TokenPurpose::LoginLink { account, .. }
        | TokenPurpose::Session(WebSession { account, .. }) => (Wire::Account(account.to_string()), 0, 0),
        TokenPurpose::Join { role, name, used_by: _ } => {
            let name = name.as_ref().map_or_default(ToString::to_string);
            (Wire::Join(identity_to_wire(*role, &name)), 0, 0)
        }
        TokenPurpose::JoinHosts { count, used_by } => {
            let joined = u32::try_from(used_by.len()).unwrap_or(u32::MAX);
            (Wire::Join(identity_to_wire(ActorRole::Host, "")), *count, joined)
        }
    };
    v1::Token {
        meta: Some(meta.into()),
        expires_at_ms: expires_at.as_millis(),
        purpose: Some(purpose),
        used,
        hosts,
        joined_hosts,
    }
}

/// The token as a session of the web console; `None` if it is something else.
pub fn session_to_wire(token: &Token, current: bool) -> Option<v1::WebSession> {
    let TokenPurpose::Session(WebSession { account, method, api_token, address, browser, confirmation: _ }) =
        &token.purpose
    else {
        return None;
    };
    let method = match method {
        LoginMethod::Link => v1::LoginMethod::Link,
        LoginMethod::SingleSignOn => v1::LoginMethod::SingleSignOn,
        LoginMethod::ApiToken => v1::LoginMethod::Token,
        LoginMethod::Password => v1::LoginMethod::Password,
        LoginMethod::Passkey => v1::LoginMethod::Passkey,
        LoginMethod::Invitation => v1::LoginMethod::Invitation,
    };
    Some(v1::WebSession {
        meta: Some((&token.meta).into()),
        account: account.to_string(),
        expires_at_ms: token.expires_at.as_millis(),
        method: method.into(),
        api_token: api_token.as_ref().map_or_default(ToString::to_string),
        address: address.clone(),
        browser: browser.clone(),
        current,
    })
}

/// The authority, without its key.
pub fn authority_to_wire(authority: &Authority) -> v1::Authority {
    let Authority { meta, issuer, former, sealing, revoked } = authority;
    let one = |RevokedIdentity { who, from, at }: &RevokedIdentity| v1::EndedIdentity {
        who: Some(identity_to_wire(who.role, &who.name)),
        from_revision: from.0,
        at_ms: at.as_millis(),
    };
    v1::Authority {
        meta: Some(meta.into()),
        certificate: issuer.as_ref().map_or_default(|issuer| issuer.certificate.clone()),
        ended: revoked.iter().map(one).collect(),
        former_certificate: former.as_ref().map_or_default(|former| former.certificate.clone()),
        former_counts: former.as_ref().is_some_and(|former| former.is_trusted),
        sealing_key: sealing.as_ref().map_or_default(|sealing| sealing.id.clone()),
        sealing: sealing.as_ref().is_some_and(|sealing| sealing.wrapped.is_some()),
    }
}
