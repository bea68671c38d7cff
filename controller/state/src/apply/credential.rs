//! Commands about certificates, tokens and access logs.
//!
//! A certificate carries an epoch: the revision at which it was issued. When an identity leaves the cluster or joins
//! again, all its earlier certificates are revoked. So only the last certificate of a machine is valid.

use std::sync::Arc;

use berth_model::access::{Account, Grant};
use berth_model::credential::{
    AccessLogHead, Authority, FormerIssuer, Issuer, RevokedIdentity, Sha256Hash, Token, TokenPurpose, WebSession,
};
use berth_model::{Actor, ActorRole, Meta, Millis, Name, Timestamp, Uid};

use super::{check_revision, web_session};
use crate::cluster::Cluster;
use crate::command::{Body, Command, Precondition};
use crate::digest;
use crate::history::{Query, list_changes};
use crate::kinds::ObjectVersions;
use crate::outcome::{Change, Outcome, Rejection};

/// Longest lifetime of a certificate. Older revocations are dropped, because these certificates have expired.
const MAX_CERTIFICATE_LIFETIME: Millis = Millis(4 * 366 * 24 * 60 * 60 * 1000);
/// Limits for the number of tokens, in the cluster and of one account.
const MAX_TOKENS: usize = 10_000;
const MAX_TOKENS_PER_ACCOUNT: u64 = 100;
/// Limit for the number of hosts that can join with one token.
const MAX_HOSTS_PER_TOKEN: u32 = 1000;

/// Stores the certificate authority (CA), unless there is one already.
pub(super) fn store_authority(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    issuer: &Issuer,
) -> Outcome {
    if cluster.authority.as_ref().is_none_or(|stored| stored.issuer.is_none()) {
        change_authority(cluster, changes, at, |authority| authority.issuer = Some(issuer.clone()));
    }
    Outcome::Done
}

/// Replaces the CA. Certificates of the previous one stay valid until it is retired, so that there is time to renew
/// them.
pub(super) fn replace_authority(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    issuer: &Issuer,
    former: &FormerIssuer,
) -> Result<Outcome, Rejection> {
    let stays = |reason: &str| Err(Rejection::AuthorityUnchanged { reason: reason.into() });
    match cluster.authority.as_deref() {
        Some(Authority { former: Some(former), .. }) if former.is_trusted => {
            return stays("its predecessor is still trusted; retire that one first");
        }
        Some(Authority { issuer: Some(current), .. }) if current.certificate == former.certificate => {}
        Some(_) | None => return stays("it has been replaced in the meantime"),
    }
    change_authority(cluster, changes, at, |authority| {
        authority.issuer = Some(issuer.clone());
        authority.former = Some(FormerIssuer { is_trusted: true, ..former.clone() });
    });
    Ok(Outcome::Done)
}

/// Invalidates all certificates of the previous CA.
pub(super) fn retire_authority(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
) -> Result<Outcome, Rejection> {
    let counts = |authority: &Arc<Authority>| authority.former.as_ref().is_some_and(|former| former.is_trusted);
    if !cluster.authority.as_ref().is_some_and(counts) {
        return Err(Rejection::AuthorityUnchanged { reason: "no previous one is trusted any more".into() });
    }
    change_authority(cluster, changes, at, |authority| {
        authority.former = authority.former.take().map(|former| FormerIssuer { is_trusted: false, ..former });
    });
    Ok(Outcome::Done)
}

/// Withdraws all access of an identity: its certificates, and tokens with which it could join or act.
pub(super) fn revoke_identity(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    subject: &Actor,
) -> Result<Outcome, Rejection> {
    if subject.role == ActorRole::Operator {
        check_admin_remains(cluster, &subject.name)?;
        super::login::revoke(cluster, changes, &subject.name);
    }
    let is_of_subject = |token: &Token| match &token.purpose {
        TokenPurpose::Account { account }
        | TokenPurpose::LoginLink { account, .. }
        | TokenPurpose::Session(WebSession { account, .. }) => {
            subject.role == ActorRole::Operator && account.as_str() == subject.name
        }
        TokenPurpose::Join { role, name, .. } => {
            // A token for any name may have been meant for this identity.
            *role == subject.role && name.as_ref().is_none_or(|name| name.as_str() == subject.name)
        }
        TokenPurpose::JoinHosts { .. } => subject.role == ActorRole::Host,
    };
    let token_names: Vec<Name> =
        cluster.tokens.values().filter(|token| is_of_subject(token)).map(|token| token.meta.name.clone()).collect();
    for token in token_names {
        cluster.remove_token(changes, &token);
    }
    revoke_certificates(cluster, changes, at, subject);
    Ok(Outcome::Done)
}

/// Rejects withdrawing the access of the last administrator, because nobody could restore it.
fn check_admin_remains(cluster: &Cluster, without: &str) -> Result<(), Rejection> {
    let is_other_admin = |account: &Arc<Account>| {
        account.meta.name.as_str() != without && account.grants.iter().any(Cluster::is_admin_grant)
    };
    if cluster.accounts.is_empty() || cluster.accounts.values().any(is_other_admin) {
        return Ok(());
    }
    Err(Rejection::LastAdmin { name: without.to_owned() })
}

/// Longer than a command takes from its admission to the log.
const MAX_COMMAND_DELAY: Millis = Millis::seconds(60);

/// Rejects that an operator who has just been revoked takes the access of an administrator, with a command that was admitted
/// before. Otherwise two administrators could lock each other out (invariant: No command locks everybody out).
pub(super) fn check_author_has_access(cluster: &Cluster, command: &Command, at: Timestamp) -> Result<(), Rejection> {
    let Some(subject) = command.body.account_that_loses_access() else { return Ok(()) };
    let is_admin =
        cluster.accounts.get(subject).is_some_and(|account| account.grants.iter().any(Cluster::is_admin_grant));
    let mut revocations = cluster.authority.iter().flat_map(|authority| &authority.revoked);
    let own = revocations.find(|revoked| revoked.who == command.actor && at.since(revoked.at) < MAX_COMMAND_DELAY);
    let Some(own) = own.filter(|_| is_admin && cluster.info.is_some_and(|info| info.version >= 4)) else {
        return Ok(());
    };
    let actor = command.actor.to_string();
    let since_revocation = Query { actor: Some(&actor), after: Some(own.from), ..Query::default() };
    match list_changes(cluster, &since_revocation, 1) {
        Ok((changes, _)) if changes.is_empty() => Err(Rejection::LastAdmin { name: subject.to_owned() }),
        Ok(_) | Err(_) => Ok(()),
    }
}

impl Body {
    /// The account that this command deletes, revokes, or takes the role of an administrator from.
    pub fn account_that_loses_access(&self) -> Option<&str> {
        match self {
            Self::DeleteAccount { name, .. } => Some(name.as_str()),
            Self::UpdateAccount { name, remove_grants, .. } if remove_grants.iter().any(Cluster::is_admin_grant) => {
                Some(name.as_str())
            }
            Self::EndCertificates { subject } if subject.role == ActorRole::Operator => Some(&subject.name),
            _ => None,
        }
    }
}

/// Revokes all certificates of an identity.
pub(super) fn revoke_certificates(cluster: &mut Cluster, changes: &mut Vec<Change>, at: Timestamp, subject: &Actor) {
    if subject.role == ActorRole::Controller {
        // A new controller with this name starts a new access log.
        cluster.put_access_log_head(&subject.name, None);
    }
    let (from, certain_time) = (cluster.revision.next(), cluster.certain_time());
    let may_be_valid = |revoked: &RevokedIdentity| certain_time.since(revoked.at) < MAX_CERTIFICATE_LIFETIME;
    change_authority(cluster, changes, at, |authority| {
        authority.revoked.retain(|revoked| revoked.who != *subject && may_be_valid(revoked));
        authority.revoked.push(RevokedIdentity { who: subject.clone(), from, at });
    });
}

pub(super) fn change_authority(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    change: impl FnOnce(&mut Authority),
) {
    let stored = cluster.authority.as_ref().map(|stored| Authority::clone(stored));
    let mut authority = stored.unwrap_or_else(|| {
        let name = Authority::NAME.parse().expect("the name of the authority is a DNS label");
        let uid = cluster.info.map_or_else(|| Uid::from_bits(0), |info| info.id.0);
        Authority {
            meta: Meta::new(Name::default_project(), name, uid, at),
            issuer: None,
            former: None,
            sealing: None,
            revoked: Vec::new(),
        }
    });
    change(&mut authority);
    cluster.put_authority(changes, authority);
}

/// Stores the head of a controller's access log. It never goes back: a shorter log has lost entries.
pub(super) fn store_access_log_head(cluster: &mut Cluster, member: &str, head: AccessLogHead) {
    if cluster.access_log_heads.get(member).is_none_or(|stored| stored.entries < head.entries) {
        cluster.put_access_log_head(member, Some(head));
    }
}

pub(super) struct NewToken<'a> {
    pub(super) uid: Uid,
    pub(super) name: &'a Name,
    pub(super) hash: Sha256Hash,
    pub(super) expires_at: Timestamp,
    pub(super) purpose: &'a TokenPurpose,
}

pub(super) fn create_token(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    new: &NewToken<'_>,
) -> Result<Outcome, Rejection> {
    let expires_at = match new.purpose {
        TokenPurpose::Session(_) => {
            return Err(Rejection::TokenRefused { reason: "a session is opened by logging in".into() });
        }
        TokenPurpose::LoginLink { account, api_token: Some(parent) } => {
            web_session::parent_expiry(cluster, parent, account)?.min(new.expires_at)
        }
        _ => new.expires_at,
    };
    store_token(cluster, changes, at, &NewToken { expires_at, ..*new })
}

/// Stores a token if the limits allow it, and removes expired ones.
pub(super) fn store_token(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    new: &NewToken<'_>,
) -> Result<Outcome, Rejection> {
    if cluster.tokens.get(new.name).is_some_and(|token| token.expires_at > at) {
        return Err(Rejection::NameTaken { kind: "token".into(), name: new.name.to_string() });
    }
    let namesake = cluster.tokens.contains_key(new.name).then_some(new.name);
    let over: std::collections::BTreeSet<Name> =
        cluster.token_index.ended_by(cluster.certain_time()).chain(namesake).cloned().collect();
    let count = cluster.tokens.len() - over.len() + 1;
    if count > MAX_TOKENS {
        let (name, count, max) = ("the cluster".to_owned(), count as u64, MAX_TOKENS as u64);
        return Err(Rejection::LimitExceeded { name, items: "tokens".into(), count, max });
    }
    let purpose = match new.purpose {
        TokenPurpose::Account { account } => {
            check_account_exists(cluster, account)?;
            TokenPurpose::Account { account: account.clone() }
        }
        // With a free choice of the name, the caller could become the most powerful identity.
        TokenPurpose::Join { role: ActorRole::Controller | ActorRole::Operator, name: None, .. } => {
            return Err(Rejection::TokenRefused { reason: "only hosts may join under a name of their choice".into() });
        }
        TokenPurpose::Join { role, name, used_by: _ } => {
            if let (ActorRole::Operator, Some(name), false) = (role, name, cluster.accounts.is_empty()) {
                // Otherwise the token would be valid for whoever gets an account with this name later.
                check_account_exists(cluster, name)?;
            }
            TokenPurpose::Join { role: *role, name: name.clone(), used_by: None }
        }
        TokenPurpose::JoinHosts { count, used_by: _ } => {
            if !(1..=MAX_HOSTS_PER_TOKEN).contains(count) {
                let (name, count, max) = ("a token".to_owned(), u64::from(*count), u64::from(MAX_HOSTS_PER_TOKEN));
                return Err(Rejection::LimitExceeded { name, items: "hosts".into(), count, max });
            }
            TokenPurpose::JoinHosts { count: *count, used_by: Vec::new() }
        }
        TokenPurpose::LoginLink { account, .. } | TokenPurpose::Session(WebSession { account, .. }) => {
            if !cluster.accounts.is_empty() {
                check_account_exists(cluster, account)?;
            }
            new.purpose.clone()
        }
    };
    if let TokenPurpose::Account { account } = &purpose {
        let count = cluster.token_index.count_of(account) + 1;
        if count > MAX_TOKENS_PER_ACCOUNT {
            let (name, max) = (account.to_string(), MAX_TOKENS_PER_ACCOUNT);
            return Err(Rejection::LimitExceeded { name, items: "tokens".into(), count, max });
        }
    }
    for name in over {
        cluster.remove_token(changes, &name);
    }
    web_session::make_room(cluster, changes, &purpose);
    let meta = Meta::new(Name::default_project(), new.name.clone(), new.uid, at);
    cluster.put_token(changes, Token { meta, hash: new.hash, expires_at: new.expires_at, purpose });
    Ok(Outcome::Done)
}

pub(super) fn check_account_exists(cluster: &Cluster, name: &Name) -> Result<(), Rejection> {
    if cluster.accounts.contains_key(name) {
        return Ok(());
    }
    Err(Rejection::NotFound { kind: "account".into(), name: name.to_string() })
}

pub(super) fn delete_token(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let missing = || Rejection::NotFound { kind: "token".into(), name: name.to_string() };
    let revision = cluster.tokens.get(name).ok_or_else(missing)?.meta.revision;
    check_revision("token", name, revision, expect)?;
    cluster.remove_token(changes, name);
    web_session::end_children(cluster, changes, name);
    Ok(Outcome::Done)
}

/// Uses a token to request a certificate for this key. The revision at which the token is used becomes the epoch of the
/// certificate, also when the request is repeated.
pub(super) fn redeem_join_token(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    actor: &Actor,
    shown: (&Name, &Sha256Hash),
    key: &Sha256Hash,
) -> Result<Outcome, Rejection> {
    let mut token = Token::clone(cluster.valid_token(shown.0, shown.1, at)?);
    let refused = |reason: String| Err(Rejection::TokenRefused { reason });
    let (role, name) = match &token.purpose {
        TokenPurpose::Account { .. } | TokenPurpose::LoginLink { .. } | TokenPurpose::Session(_) => {
            return refused("it belongs to an account and cannot be used to join".into());
        }
        TokenPurpose::Join { role, name, .. } => (*role, name.clone()),
        TokenPurpose::JoinHosts { .. } => (ActorRole::Host, None),
    };
    if role != actor.role || name.as_ref().is_some_and(|name| name.as_str() != actor.name) {
        let token_subject = name.as_ref().map_or_else(|| "any".to_owned(), |name| format!("{name:?} as"));
        return refused(format!("it was created for {token_subject} {role}, but {actor} uses it"));
    }
    let is_repeated = match &token.purpose {
        TokenPurpose::Account { .. } | TokenPurpose::LoginLink { .. } | TokenPurpose::Session(_) => false,
        TokenPurpose::Join { used_by, .. } => used_by.as_ref() == Some(key),
        TokenPurpose::JoinHosts { used_by, .. } => used_by.contains(key),
    };
    if is_repeated {
        // The answer was lost.
        return Ok(Outcome::Done);
    }
    if let Some(reason) = token.purpose.used_up_reason() {
        return refused(reason);
    }
    let is_known = match actor.role {
        ActorRole::Host => cluster.host_uids_by_name.contains_key(actor.name.as_str()),
        ActorRole::Controller => true,
        // People have several machines.
        ActorRole::Operator => false,
    };
    if is_known && name.is_none() {
        return refused(format!(
            "there is already a {role} named {:?}, and the token was not created for this name",
            actor.name
        ));
    }
    match &mut token.purpose {
        TokenPurpose::Account { .. } | TokenPurpose::LoginLink { .. } | TokenPurpose::Session(_) => {}
        TokenPurpose::Join { used_by, .. } => *used_by = Some(*key),
        TokenPurpose::JoinHosts { used_by, .. } => used_by.push(*key),
    }
    if is_known {
        revoke_certificates(cluster, changes, at, actor);
    }
    cluster.put_token(changes, token);
    Ok(Outcome::Done)
}

impl Cluster {
    /// Checks whether this identity could join with this token now. Changes nothing.
    pub fn check_join(&self, at: Timestamp, subject: &Actor, token: &Name, hash: &Sha256Hash) -> Result<(), Rejection> {
        // The hash of no key.
        let no_key = [0; 32];
        redeem_join_token(&mut self.clone(), &mut Vec::new(), at, subject, (token, hash), &no_key).map(drop)
    }

    /// Returns the token with this name if the hash of its secret matches and it is valid at `now`.
    pub fn valid_token(&self, name: &Name, hash: &Sha256Hash, now: Timestamp) -> Result<&Arc<Token>, Rejection> {
        let refused = |reason: &str| Rejection::TokenRefused { reason: reason.into() };
        // Callers without the secret do not learn whether the token exists.
        let token = self.tokens.get(name).filter(|token| token.hash == *hash);
        let token = token.ok_or_else(|| refused("there is no token with this name and secret"))?;
        if token.expires_at <= now { Err(refused("it is expired")) } else { Ok(token) }
    }

    /// Grants of the account that a token is for.
    pub(crate) fn grants_for(&self, purpose: &TokenPurpose) -> impl Iterator<Item = &Grant> {
        let account = match purpose {
            TokenPurpose::Join { role: ActorRole::Operator, name, .. } => name.as_ref(),
            _ => purpose.account(),
        };
        account.and_then(|name| self.accounts.get(name)).into_iter().flat_map(|account| &account.grants)
    }

    pub(crate) fn put_access_log_head(&mut self, member: &str, head: Option<AccessLogHead>) {
        let before = match head {
            Some(head) => self.access_log_heads.insert(member.to_owned(), head),
            None => self.access_log_heads.remove(member),
        };
        if let Some(before) = before {
            digest::remove_access_log_head(&mut self.digest_sum, member, before);
        }
        if let Some(head) = head {
            digest::add_access_log_head(&mut self.digest_sum, member, head);
        }
    }

    pub(crate) fn put_token(&mut self, changes: &mut Vec<Change>, mut token: Token) {
        let revision = self.next_revision();
        token.meta.revision = revision;
        let after = Arc::new(token);
        let before = self.insert_token(&after);
        changes.push(Change { revision, object: ObjectVersions::Token { before, after: Some(after) } });
    }

    /// Returns the one that it replaces.
    pub(crate) fn insert_token(&mut self, token: &Arc<Token>) -> Option<Arc<Token>> {
        let before = self.tokens.insert(token.meta.name.clone(), Arc::clone(token));
        self.token_index.replace(before.as_deref(), Some(token));
        before
    }

    pub(super) fn remove_token(&mut self, changes: &mut Vec<Change>, name: &Name) {
        if let Some(before) = self.tokens.remove(name) {
            self.token_index.replace(Some(&before), None);
            let revision = self.next_revision();
            changes.push(Change { revision, object: ObjectVersions::Token { before: Some(before), after: None } });
        }
    }

    pub(crate) fn put_authority(&mut self, changes: &mut Vec<Change>, mut authority: Authority) {
        let revision = self.next_revision();
        authority.meta.revision = revision;
        let after = Arc::new(authority);
        let before = self.authority.replace(Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Authority { before, after: Some(after) } });
    }
}
