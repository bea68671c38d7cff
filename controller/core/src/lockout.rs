//! Keeps an administrator in the cluster, and lets one back in (invariant: No command locks everybody out).
//!
//! `apply` only keeps an account with the role. Whether anybody can use that account is not in the state, because
//! certificates are not stored. So admission asks for a sign of it: the other administrator sends the command, or has
//! made a change lately. Logging in with an invitation is one.

use berth_model::access::Account;
use berth_model::credential::TokenPurpose;
use berth_model::{Actor, ActorRole, Millis, Name, Timestamp};
use berth_state::history::{Query, list_changes};
use berth_state::{Body, Cluster, may_ask};

use crate::credentials::TokenHolder;
use crate::error::{Error, ErrorKind};

/// For how long a change shows that its author has access.
const RECENT: Millis = Millis::seconds(30 * 24 * 60 * 60);

fn is_admin(account: &Account) -> bool {
    account.grants.iter().any(Cluster::is_admin_grant)
}

fn admins(view: &Cluster) -> impl Iterator<Item = &Name> {
    view.accounts.values().filter(|account| is_admin(account)).map(|account| &account.meta.name)
}

fn refused(message: String, hint: &str) -> Error {
    Error::new(ErrorKind::Precondition, "BE-2056", message).hint(hint)
}

/// Returns the command unless it takes the access of the last administrator who is known to have any.
pub(crate) fn check(view: &Cluster, caller: &Actor, body: Body, now: Timestamp) -> Result<Body, Error> {
    let Some(subject) = body.account_that_loses_access() else { return Ok(body) };
    may_ask(view, caller, &body)?;
    if view.accounts.is_empty() && subject == caller.name {
        return Err(refused(
            format!("the cluster has no accounts, so {subject:?} may be the only one who has access"),
            "create your own account and a second administrator, who can then revoke your certificates",
        ));
    }
    let (own, others): (Vec<_>, Vec<_>) = admins(view).partition(|name| name.as_str() == subject);
    let has_access = |name: &&Name| name.as_str() == caller.name || has_acted_lately(view, name, now);
    // Without others, `apply` rejects it.
    if own.is_empty() || others.is_empty() || others.iter().any(has_access) {
        return Ok(body);
    }
    Err(refused(
        format!(
            "{subject:?} may be the last administrator who has access: no other has logged in or changed anything lately"
        ),
        "let another administrator run this command; 'berth account invite NAME' gives one access",
    ))
}

/// Only changes since the last revocation of the account count.
fn has_acted_lately(view: &Cluster, account: &Name, now: Timestamp) -> bool {
    let who = Actor { role: ActorRole::Operator, name: account.to_string() };
    let revocation = view.authority.iter().flat_map(|authority| &authority.revoked).find(|revoked| revoked.who == who);
    let actor = who.to_string();
    let (newest, _) = list_changes(view, &Query { actor: Some(&actor), ..Query::default() }, 1).unwrap_or_default();
    newest.iter().any(|change| {
        now.since(change.changed_at) < RECENT && revocation.is_none_or(|revoked| change.revision > revoked.from)
    })
}

/// Rejects that the only administrator deletes the last API token with that token, or with a session that ends with it.
pub fn check_token_deletion(view: &Cluster, holder: &TokenHolder, name: &str, now: Timestamp) -> Result<(), Error> {
    let parent = view.tokens.get(&holder.name).and_then(|token| token.purpose.parent());
    let is_in_use = if holder.is_session { parent } else { Some(&holder.name) }.is_some_and(|own| own.as_str() == name);
    let has_another = view.tokens.values().any(|token| {
        matches!(&token.purpose, TokenPurpose::Account { account } if *account == holder.account)
            && token.meta.name.as_str() != name
            && token.expires_at > now
    });
    if is_in_use && !has_another && admins(view).eq([&holder.account]) {
        return Err(refused(
            format!("token {name:?} may be the last access of the only administrator"),
            "delete it with a certificate of that account, which shows that there is one",
        ));
    }
    Ok(())
}

/// The account that root on a controller invites: the requested administrator, or the only one.
pub fn admin_to_invite(view: &Cluster, requested: &str) -> Result<String, Error> {
    if view.accounts.is_empty() {
        // Every name has all rights. This is the one that `berth-controller init` uses.
        return Ok(if requested.is_empty() { "admin" } else { requested }.to_owned());
    }
    let names: Vec<&str> = admins(view).map(Name::as_str).collect();
    let message = match &names[..] {
        [only] if requested.is_empty() => return Ok((*only).to_owned()),
        _ if names.contains(&requested) => return Ok(requested.to_owned()),
        _ if requested.is_empty() => "the cluster has several administrators".to_owned(),
        _ => format!("account {} is not an administrator", crate::admit::parse_name("account name", requested)?),
    };
    Err(Error::invalid("BE-1055", message).hint(format!("name one of these accounts: {}", names.join(", "))))
}

#[cfg(test)]
mod tests;
