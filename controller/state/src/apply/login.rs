//! Passwords, passkeys, and the accounts of single sign-on. Controllers verify them; here each proof is used up.

use berth_model::access::Account;
use berth_model::credential::{LoginMethod, LoginProof, Token, TokenPurpose};
use berth_model::login::{Logins, Password, ProviderUser, SecondFactor, SingleSignOn};
use berth_model::{Meta, Name};

use super::account::{check_admin_remains, check_roles_exist};
use super::settings::refused;
use crate::logins::{LoginChange, LoginCommand};
use crate::{Change, Cluster, Outcome, Rejection};

const MAX_PASSKEYS: usize = 20;
/// More than a person uses while one of them is valid.
const MAX_USED_PROOFS: usize = 32;

pub(super) fn execute(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    command: &LoginCommand,
) -> Result<Outcome, Rejection> {
    let LoginCommand { account: name, uid, session, change } = command;
    let missing = |kind: &str, name: &str| Rejection::NotFound { kind: kind.into(), name: name.into() };
    if let Some(ended) = session.as_ref().filter(|session| !cluster.tokens.contains_key(*session)) {
        return Err(missing("session", ended.as_str()));
    }
    let mut account = match (cluster.accounts.get(name), change) {
        (_, LoginChange::FollowProvider(user)) => return follow_provider(cluster, changes, command, user),
        (Some(account), _) if account.meta.uid == *uid => Account::clone(account),
        _ => return Err(missing("account", name.as_str())),
    };
    let logins = &mut account.logins;
    // They would go on working when the provider has removed the user.
    if logins.provider.take().is_some_and(|user| is_user_of(&user, cluster.single_sign_on())) {
        return Err(refused(format!("account {name} logs in by single sign-on, and has no password or passkey")));
    }
    match change {
        LoginChange::SetPassword { secrets, recovery_codes } => {
            let present = logins.password.take().map(|password| password.recovery_codes);
            let recovery_codes =
                recovery_codes.clone().or(present).ok_or_else(|| missing("password of account", name.as_str()))?;
            logins.password =
                Some(Password { secrets: secrets.clone(), recovery_codes, set_at: cluster.revision.next() });
        }
        LoginChange::RemovePassword => {
            drop(logins.password.take().ok_or_else(|| missing("password of account", name.as_str()))?);
        }
        LoginChange::AddPasskey(new) => {
            if cluster.passkey(&new.id).is_some() || logins.passkeys.iter().any(|own| own.name == new.name) {
                return Err(Rejection::NameTaken { kind: "passkey".into(), name: new.name.clone() });
            }
            if logins.passkeys.len() >= MAX_PASSKEYS {
                return Err(refused(format!("an account has at most {MAX_PASSKEYS} passkeys")));
            }
            logins.passkeys.insert(logins.passkeys.partition_point(|own| own.name < new.name), new.clone());
        }
        LoginChange::RemovePasskey(passkey) => {
            let position = logins.passkeys.iter().position(|own| own.name == *passkey);
            logins.passkeys.remove(position.ok_or_else(|| missing("passkey", passkey))?);
        }
        LoginChange::FollowProvider(_) => {}
    }
    cluster.put_account(changes, account);
    let ended = cluster.tokens.values().filter(|token| is_ended_by(token, command));
    for token in ended.map(|token| token.meta.name.clone()).collect::<Vec<_>>() {
        cluster.remove_token(changes, &token);
    }
    Ok(Outcome::Done)
}

pub(super) fn is_user_of(user: &ProviderUser, provider: Option<&SingleSignOn>) -> bool {
    provider.is_some_and(|provider| user.subject.split(' ').next() == Some(&provider.issuer))
}

fn is_ended_by(token: &Token, LoginCommand { account, session: asking, change, .. }: &LoginCommand) -> bool {
    let TokenPurpose::Session(session) = &token.purpose else {
        let is_new = matches!(change, LoginChange::SetPassword { .. } | LoginChange::AddPasskey(_));
        return is_new && token.purpose.invited_account() == Some(account);
    };
    let is_affected = match change {
        // A lost device may have any session, such as that in which its login was set.
        LoginChange::SetPassword { .. } | LoginChange::RemovePassword | LoginChange::RemovePasskey(_) => true,
        LoginChange::AddPasskey(_) => session.method == LoginMethod::Invitation,
        LoginChange::FollowProvider(_) => false,
    };
    is_affected && session.account == *account && asking.as_ref() != Some(&token.meta.name)
}

fn follow_provider(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    LoginCommand { account: name, uid, .. }: &LoginCommand,
    user: &ProviderUser,
) -> Result<Outcome, Rejection> {
    check_roles_exist(cluster, &user.grants)?;
    let mut account = match cluster.accounts.get(name) {
        Some(account) if account.logins.provider.iter().any(|own| own.subject == user.subject) => {
            Account::clone(account)
        }
        Some(_) => return Err(Rejection::NameTaken { kind: "account".into(), name: name.to_string() }),
        None => {
            let meta = Meta::new(Name::default_project(), name.clone(), *uid, cluster.last_entry_time);
            Account { meta, grants: [].into(), logins: Logins::default() }
        }
    };
    if let Some(before) = account.logins.provider.replace(user.clone()) {
        account.grants.retain(|grant| !before.grants.contains(grant));
        account.meta.generation = account.meta.generation.next();
    }
    account.grants.extend(user.grants.iter().cloned());
    if !account.grants.iter().any(Cluster::is_admin_grant) {
        check_admin_remains(cluster, name)?;
    }
    cluster.put_account(changes, account);
    Ok(Outcome::Done)
}

/// The account after it has used a password or a passkey; none if that has changed meanwhile, or the proof was used before.
pub(super) fn after_use(cluster: &Cluster, name: &Name, proof: &LoginProof) -> Option<Account> {
    let mut account = Account::clone(cluster.accounts.get(name)?);
    let logins = &mut account.logins;
    match proof {
        LoginProof::Password { set_at, factor } if logins.accepts(*factor) => {
            let password = logins.password.as_mut().filter(|password| password.set_at == *set_at)?;
            match factor {
                SecondFactor::Code(step) => logins.used_proofs.insert(0, *step),
                SecondFactor::Recovery(hash) => password.recovery_codes.retain(|own| own != hash),
            }
        }
        LoginProof::Passkey { id, challenge, credential } if !logins.used_proofs.contains(challenge) => {
            logins.passkeys.iter_mut().find(|passkey| passkey.id == *id)?.credential.clone_from(credential);
            logins.used_proofs.insert(0, *challenge);
        }
        _ => return None,
    }
    logins.used_proofs.truncate(MAX_USED_PROOFS);
    Some(account)
}

/// Removes the password and the passkeys of an account whose access is withdrawn.
pub(super) fn revoke(cluster: &mut Cluster, changes: &mut Vec<Change>, name: &str) {
    let account = cluster.accounts.get(name).filter(|own| own.logins.provider.is_none() && own.logins.count() > 0);
    if let Some(account) = account.map(|account| Account::clone(account)) {
        cluster.put_account(changes, Account { logins: Logins::default(), ..account });
    }
}
