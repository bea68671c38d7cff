//! Sessions of the web console. They are tokens, so they are replicated, audited and revoked like all others.

use std::mem::discriminant;

use berth_model::credential::{LoginMethod, LoginProof, NewSession, TokenPurpose, WebSession};
use berth_model::{Actor, ActorRole, Name, Timestamp};

use super::credential::{NewToken, check_account_exists, store_token};
use crate::cluster::Cluster;
use crate::outcome::{Change, Outcome, Rejection};

/// Limit for the sessions of one account, and for its links.
pub(super) const MAX_SESSIONS_PER_ACCOUNT: usize = 20;

fn refused(reason: &str) -> Rejection {
    Rejection::TokenRefused { reason: reason.into() }
}

/// Opens a session, and uses up the link if the proof is one.
pub(super) fn open(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    actor: &Actor,
    new: &NewSession,
) -> Result<Outcome, Rejection> {
    let NewSession { uid, name, secret_hash, expires_at, proof, address, browser, confirmation } = new;
    let account = actor.name.parse::<Name>().ok().filter(|_| actor.role == ActorRole::Operator);
    let account = account.ok_or_else(|| refused("only accounts have sessions"))?;
    let is_repeated = cluster
        .valid_token(name, secret_hash, at)
        .is_ok_and(|token| matches!(&token.purpose, TokenPurpose::Session(session) if session.account == account));
    if is_repeated {
        return Ok(Outcome::Done);
    }
    let used = super::login::after_use(cluster, &account, proof);
    let (method, api_token, link) = match proof {
        LoginProof::Password { .. } | LoginProof::Passkey { .. } if used.is_none() => {
            return Err(refused("it was used before, or has changed"));
        }
        LoginProof::Password { .. } => (LoginMethod::Password, None, None),
        LoginProof::Passkey { .. } => (LoginMethod::Passkey, None, None),
        LoginProof::Invitation { name, secret_hash } => {
            if cluster.valid_token(name, secret_hash, at)?.purpose.invited_account() != Some(&account) {
                return Err(refused("it is no invitation of this account"));
            }
            // Nobody could invite the only administrator again who closes the page before setting a password.
            let is_still_needed = cluster.accounts.get(&account).is_some_and(|own| own.logins.count() == 0)
                && super::account::check_admin_remains(cluster, &account).is_err();
            (LoginMethod::Invitation, None, (!is_still_needed).then_some(name))
        }
        LoginProof::SingleSignOn => {
            check_account_exists(cluster, &account)?;
            (LoginMethod::SingleSignOn, None, None)
        }
        LoginProof::Token { name, secret_hash } => match &cluster.valid_token(name, secret_hash, at)?.purpose {
            purpose if purpose.account() != Some(&account) => return Err(refused("it is not for this account")),
            TokenPurpose::Account { .. } => (LoginMethod::ApiToken, Some(name.clone()), None),
            TokenPurpose::LoginLink { api_token, .. } => (LoginMethod::Link, api_token.clone(), Some(name)),
            // A session that could open the next one would never expire.
            TokenPurpose::Session(_) | TokenPurpose::Join { .. } | TokenPurpose::JoinHosts { .. } => {
                return Err(refused("it cannot be used to log in"));
            }
        },
    };
    let expires_at = match &api_token {
        Some(parent) => parent_expiry(cluster, parent, &account)?.min(*expires_at),
        None => *expires_at,
    };
    // An API token would outlive itself in the credentials that it creates.
    let confirmation = confirmation.filter(|_| api_token.is_none());
    let session =
        WebSession { account, method, api_token, address: address.clone(), browser: browser.clone(), confirmation };
    let token = NewToken { uid: *uid, name, hash: *secret_hash, expires_at, purpose: &TokenPurpose::Session(session) };
    store_token(cluster, changes, at, &token)?;
    if let Some(account) = used {
        cluster.put_account(changes, account);
    }
    if let Some(link) = link {
        cluster.remove_token(changes, link);
    }
    Ok(Outcome::Done)
}

/// Expiry time of an API token of this account.
pub(super) fn parent_expiry(cluster: &Cluster, parent: &Name, account: &Name) -> Result<Timestamp, Rejection> {
    let token = cluster.tokens.get(parent);
    let token =
        token.filter(|token| matches!(&token.purpose, TokenPurpose::Account { account: own } if own == account));
    token.map(|token| token.expires_at).ok_or_else(|| refused("it is no API token of this account"))
}

/// Removes the oldest session or link of an account that is at its limit. A refusal would lock out a user whose
/// browsers were closed without logging out.
pub(super) fn make_room(cluster: &mut Cluster, changes: &mut Vec<Change>, new: &TokenPurpose) {
    if !new.is_for_web() {
        return;
    }
    let is_alike = |other: &TokenPurpose| discriminant(other) == discriminant(new) && other.account() == new.account();
    let alike: Vec<_> = cluster.tokens.values().filter(|token| is_alike(&token.purpose)).collect();
    let oldest = alike.iter().min_by_key(|token| token.meta.revision).map(|token| token.meta.name.clone());
    if let Some(oldest) = oldest.filter(|_| alike.len() >= MAX_SESSIONS_PER_ACCOUNT) {
        cluster.remove_token(changes, &oldest);
    }
}

/// Removes the sessions and links that come from an API token.
pub(super) fn end_children(cluster: &mut Cluster, changes: &mut Vec<Change>, parent: &Name) {
    let children = cluster.tokens.values().filter(|token| token.purpose.parent() == Some(parent));
    let children: Vec<Name> = children.map(|token| token.meta.name.clone()).collect();
    for child in children {
        cluster.remove_token(changes, &child);
    }
}
