//! Commands about accounts and roles (invariant: One full administrator).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::access::{Account, Grant, Right, Role, built_in_role_rights};
use berth_model::login::Logins;
use berth_model::{Actor, ActorRole, Meta, Name, Timestamp, Uid};

use super::{check_revision, credential};
use crate::cluster::Cluster;
use crate::command::Precondition;
use crate::kinds::ObjectVersions;
use crate::outcome::{Change, Outcome, Rejection};

pub(super) struct NewAccount<'a> {
    pub(super) uid: Uid,
    pub(super) name: &'a Name,
    pub(super) labels: &'a BTreeMap<String, String>,
    pub(super) grants: &'a BTreeSet<Grant>,
}

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    actor: &Actor,
    new: &NewAccount<'_>,
) -> Result<Outcome, Rejection> {
    let NewAccount { uid, name, labels, grants } = new;
    if cluster.accounts.contains_key(*name) {
        return Err(Rejection::NameTaken { kind: "account".into(), name: name.to_string() });
    }
    check_roles_exist(cluster, grants)?;
    // Accounts decide from the first one on. Its creator must not lose access.
    let is_own = actor.role == ActorRole::Operator && actor.name == name.as_str();
    if cluster.accounts.is_empty() && !(is_own && grants.iter().any(Cluster::is_admin_grant)) {
        return Err(Rejection::FirstAccountNotAdmin { name: actor.name.clone() });
    }
    let meta = Meta { labels: (*labels).clone(), ..Meta::new(Name::default_project(), (*name).clone(), *uid, at) };
    cluster.put_account(changes, Account { meta, grants: (*grants).clone(), logins: Logins::default() });
    Ok(Outcome::Done)
}

pub(super) fn check_roles_exist(cluster: &Cluster, grants: &BTreeSet<Grant>) -> Result<(), Rejection> {
    for Grant { role, project } in grants {
        if cluster.role_rights(role).is_none() {
            return Err(Rejection::NotFound { kind: "role".into(), name: role.to_string() });
        }
        if let Some(name) = project.as_ref().filter(|name| !cluster.projects.contains_key(*name)) {
            return Err(Rejection::ProjectNotFound { name: name.clone() });
        }
    }
    Ok(())
}

fn find_account(cluster: &Cluster, name: &Name, expect: Precondition) -> Result<Account, Rejection> {
    let existing = cluster.accounts.get(name);
    let existing = existing.ok_or_else(|| Rejection::NotFound { kind: "account".into(), name: name.to_string() })?;
    check_revision("account", name, existing.meta.revision, expect)?;
    Ok(Account::clone(existing))
}

pub(super) fn update(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    add_grants: &BTreeSet<Grant>,
    remove_grants: &BTreeSet<Grant>,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut account = find_account(cluster, name, expect)?;
    check_roles_exist(cluster, add_grants)?;
    let before = account.grants.clone();
    account.grants.retain(|grant| !remove_grants.contains(grant));
    account.grants.extend(add_grants.iter().cloned());
    if account.grants != before {
        if !account.grants.iter().any(Cluster::is_admin_grant) {
            check_admin_remains(cluster, name)?;
        }
        account.meta.generation = account.meta.generation.next();
        cluster.put_account(changes, account);
    }
    Ok(Outcome::Done)
}

/// Rejects taking the role from the last administrator.
pub(super) fn check_admin_remains(cluster: &Cluster, without: &Name) -> Result<(), Rejection> {
    let is_admin = |account: &Arc<Account>| account.grants.iter().any(Cluster::is_admin_grant);
    if cluster.accounts.values().any(|account| account.meta.name != *without && is_admin(account)) {
        return Ok(());
    }
    Err(Rejection::LastAdmin { name: without.to_string() })
}

pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    find_account(cluster, name, expect)?;
    check_admin_remains(cluster, name)?;
    cluster.remove_account(changes, name);
    // A later account with this name is a different one.
    credential::revoke_identity(cluster, changes, at, &Actor { role: ActorRole::Operator, name: name.to_string() })
}

pub(super) fn create_role(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    uid: Uid,
    name: &Name,
    rights: &BTreeSet<Right>,
) -> Result<Outcome, Rejection> {
    if cluster.role_rights(name).is_some() {
        return Err(Rejection::NameTaken { kind: "role".into(), name: name.to_string() });
    }
    let meta = Meta::new(Name::default_project(), name.clone(), uid, at);
    cluster.put_role(changes, Role { meta, rights: rights.clone() });
    Ok(Outcome::Done)
}

fn find_custom_role(cluster: &Cluster, name: &Name, expect: Precondition) -> Result<Role, Rejection> {
    let (kind, named) = (|| "role".to_owned(), name.to_string());
    if built_in_role_rights(name).is_some() {
        return Err(Rejection::BuiltIn { kind: kind(), name: named });
    }
    let existing = cluster.roles.get(name).ok_or_else(|| Rejection::NotFound { kind: kind(), name: named })?;
    check_revision("role", name, existing.meta.revision, expect)?;
    Ok(Role::clone(existing))
}

pub(super) fn update_role(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    rights: &BTreeSet<Right>,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut role = find_custom_role(cluster, name, expect)?;
    if role.rights != *rights {
        role.rights.clone_from(rights);
        role.meta.generation = role.meta.generation.next();
        cluster.put_role(changes, role);
    }
    Ok(Outcome::Done)
}

pub(super) fn delete_role(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    name: &Name,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    find_custom_role(cluster, name, expect)?;
    let has_role = |account: &&Arc<Account>| account.grants.iter().any(|grant| grant.role == *name);
    if let Some(account) = cluster.accounts.values().find(has_role) {
        return Err(Rejection::RoleInUse { name: name.clone(), account: account.meta.name.clone() });
    }
    cluster.remove_role(changes, name);
    super::settings::remove_group_roles(cluster, changes, |grant| grant.role == *name);
    Ok(Outcome::Done)
}

impl Cluster {
    pub(crate) fn put_account(&mut self, changes: &mut Vec<Change>, mut account: Account) {
        let revision = self.next_revision();
        account.meta.revision = revision;
        let after = Arc::new(account);
        let before = self.accounts.insert(after.meta.name.clone(), Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Account { before, after: Some(after) } });
    }

    fn remove_account(&mut self, changes: &mut Vec<Change>, name: &Name) {
        if let Some(before) = self.accounts.remove(name) {
            let revision = self.next_revision();
            changes.push(Change { revision, object: ObjectVersions::Account { before: Some(before), after: None } });
        }
    }

    pub(crate) fn put_role(&mut self, changes: &mut Vec<Change>, mut role: Role) {
        let revision = self.next_revision();
        role.meta.revision = revision;
        let after = Arc::new(role);
        let before = self.roles.insert(after.meta.name.clone(), Arc::clone(&after));
        changes.push(Change { revision, object: ObjectVersions::Role { before, after: Some(after) } });
    }

    fn remove_role(&mut self, changes: &mut Vec<Change>, name: &Name) {
        if let Some(before) = self.roles.remove(name) {
            let revision = self.next_revision();
            changes.push(Change { revision, object: ObjectVersions::Role { before: Some(before), after: None } });
        }
    }
}

/// Removes all grants in a project that is deleted. A later project with its name is a different one.
pub(super) fn remove_project_grants(cluster: &mut Cluster, changes: &mut Vec<Change>, project: &Name) {
    let is_in_project = |grant: &Grant| grant.project.as_ref() == Some(project);
    super::settings::remove_group_roles(cluster, changes, is_in_project);
    let members: Vec<Account> = cluster
        .accounts
        .values()
        .filter(|account| account.grants.iter().any(is_in_project))
        .map(|account| Account::clone(account))
        .collect();
    for mut account in members {
        account.grants.retain(|grant| !is_in_project(grant));
        account.meta.generation = account.meta.generation.next();
        cluster.put_account(changes, account);
    }
}
