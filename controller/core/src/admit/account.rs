//! Admission of accounts and roles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_model::access::{Account, Grant, Right};
use berth_model::{Name, Uid};
use berth_state::{Body, Cluster, Rejection};

use super::fields::{check_labels, parse_name, truncated};
use super::find::Target;
use crate::error::{Error, ErrorKind};

/// Requested role, in a project or in the whole cluster; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GrantRequest {
    pub role: String,
    /// Name of the project; empty means the whole cluster.
    pub project: String,
}

/// Request to create an account; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateAccount {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub grants: Vec<GrantRequest>,
}

/// Request to change the roles of an account; not validated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UpdateAccount {
    pub add_grants: Vec<GrantRequest>,
    pub remove_grants: Vec<GrantRequest>,
}

fn parse_grants(requested: &[GrantRequest]) -> Result<BTreeSet<Grant>, Error> {
    let one = |GrantRequest { role, project }: &GrantRequest| {
        let project = if project.is_empty() { None } else { Some(parse_name("project name", project)?) };
        Ok(Grant { role: parse_name("role name", role)?, project })
    };
    requested.iter().map(one).collect()
}

pub fn create_account(view: &Cluster, request: &CreateAccount, random: u128) -> Result<Body, Error> {
    let CreateAccount { name, labels, grants: grant_requests } = request;
    let name = parse_name("account name", name)?;
    check_labels("labels", labels, 63)?;
    let grants = parse_grants(grant_requests)?;
    if view.accounts.contains_key(&name) {
        return Err(Rejection::NameTaken { kind: "account".into(), name: name.to_string() }.into());
    }
    Ok(Body::CreateAccount { uid: Uid::from_bits(random), name, labels: labels.clone(), grants })
}

/// Finds an account by name and checks the UID that the client expects.
pub fn find_account<'a>(view: &'a Cluster, target: &Target) -> Result<&'a Arc<Account>, Error> {
    let name = parse_name("account name", &target.name)?;
    let missing = || Rejection::NotFound { kind: "account".into(), name: name.to_string() };
    let account = view.accounts.get(&name).ok_or_else(missing)?;
    check_expected_uid("account", &name, account.meta.uid, target)?;
    Ok(account)
}

fn check_expected_uid(kind: &str, name: &Name, uid: Uid, target: &Target) -> Result<(), Error> {
    if target.expected_uid.is_empty() || uid.as_str() == target.expected_uid {
        return Ok(());
    }
    let message = format!("{kind} {name:?} has another uid than requested: found {uid}");
    Err(Error::new(ErrorKind::Conflict, "BE-2003", message)
        .hint("it was probably deleted and created again; read it, then repeat the request if it still applies"))
}

/// Validates a change of an account's roles. The account need not exist.
pub fn update_account(target: &Target, request: &UpdateAccount) -> Result<Body, Error> {
    let UpdateAccount { add_grants, remove_grants } = request;
    if add_grants.is_empty() && remove_grants.is_empty() {
        return Err(Error::invalid("BE-1012", "the request neither grants nor revokes a role")
            .hint("use --grant ROLE@PROJECT for one project, or --grant ROLE for the whole cluster"));
    }
    let (add_grants, remove_grants) = (parse_grants(add_grants)?, parse_grants(remove_grants)?);
    if let Some(both) = add_grants.intersection(&remove_grants).next() {
        return Err(Error::invalid("BE-1055", format!("the role {both} is both granted and revoked"))
            .hint("request only one of the two"));
    }
    let name = parse_name("account name", &target.name)?;
    Ok(Body::UpdateAccount { name, add_grants, remove_grants, expect: target.precondition() })
}

pub fn delete_account(view: &Cluster, target: &Target) -> Result<Body, Error> {
    Ok(Body::DeleteAccount { name: find_account(view, target)?.meta.name.clone(), expect: target.precondition() })
}

/// Parses the name of a right.
pub fn parse_right(word: &str) -> Result<Right, Error> {
    word.parse().map_err(|_| unknown_right_error(word))
}

fn unknown_right_error(word: &str) -> Error {
    let all: Vec<_> = Right::ALL.iter().map(|right| right.name()).collect();
    Error::invalid("BE-1055", format!("unknown right {:?}", truncated(word)))
        .hint(format!("valid rights are {}", all.join(", ")))
}

/// Parses names of rights. `vm.*` means all rights that start with `vm.`.
fn parse_rights(view: &Cluster, words: &[String]) -> Result<BTreeSet<Right>, Error> {
    let mut rights = BTreeSet::new();
    for word in words {
        let named: Vec<Right> = match word.strip_suffix('*') {
            Some(start) if start.is_empty() || start.ends_with('.') => Right::ALL
                .iter()
                .copied()
                .filter(|right| right.name().starts_with(start) && view.knows_right(*right))
                .collect(),
            Some(_) | None => word.parse().ok().into_iter().collect(),
        };
        if named.is_empty() {
            return Err(unknown_right_error(word));
        }
        rights.extend(named);
    }
    if rights.is_empty() {
        return Err(Error::invalid("BE-1012", "the role has no rights").hint("add one with --right, such as vm.read"));
    }
    Ok(rights)
}

pub fn create_role(view: &Cluster, name: &str, words: &[String], random: u128) -> Result<Body, Error> {
    let name = parse_name("role name", name)?;
    let rights = parse_rights(view, words)?;
    if view.role_rights(&name).is_some() {
        return Err(Rejection::NameTaken { kind: "role".into(), name: name.to_string() }.into());
    }
    Ok(Body::CreateRole { uid: Uid::from_bits(random), name, rights })
}

fn find_role(view: &Cluster, target: &Target) -> Result<Name, Error> {
    let name = parse_name("role name", &target.name)?;
    if view.role_rights(&name).is_none() {
        return Err(Rejection::NotFound { kind: "role".into(), name: name.to_string() }.into());
    }
    if let Some(role) = view.roles.get(&name) {
        check_expected_uid("role", &name, role.meta.uid, target)?;
    }
    Ok(name)
}

pub fn update_role(view: &Cluster, target: &Target, words: &[String]) -> Result<Body, Error> {
    Ok(Body::UpdateRole {
        name: find_role(view, target)?,
        rights: parse_rights(view, words)?,
        expect: target.precondition(),
    })
}

pub fn delete_role(view: &Cluster, target: &Target) -> Result<Body, Error> {
    Ok(Body::DeleteRole { name: find_role(view, target)?, expect: target.precondition() })
}

#[cfg(test)]
mod tests {
    use berth_state::testing::World;

    use super::*;

    fn to_strings(words: &[&str]) -> Vec<String> {
        words.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn rights_accept_names_and_wildcards() {
        let view = &berth_state::testing::World::new().cluster;
        let volumes = parse_rights(view, &to_strings(&["volume.*", "volume.read"])).unwrap();
        assert!(volumes.len() > 3 && volumes.iter().all(|right| right.name().starts_with("volume.")));
        assert_eq!(parse_rights(view, &to_strings(&["*"])).unwrap().len(), Right::ALL.len());
        for wrong in ["vm", "vm.fly", "v*", "", "*.read"] {
            assert_eq!(parse_rights(view, &to_strings(&[wrong])).unwrap_err().code, "BE-1055", "{wrong}");
        }
        assert_eq!(parse_rights(view, &[]).unwrap_err().code, "BE-1012");
    }

    #[test]
    fn invalid_account_and_role_requests_are_rejected() {
        let view = World::new().cluster;
        let ada = Target { name: "ada".into(), ..Target::default() };
        assert_eq!(update_account(&ada, &UpdateAccount::default()).unwrap_err().code, "BE-1012");
        let viewer = vec![GrantRequest { role: "viewer".into(), project: "default".into() }];
        let both = UpdateAccount { add_grants: viewer.clone(), remove_grants: viewer.clone() };
        assert_eq!(update_account(&ada, &both).unwrap_err().code, "BE-1055");
        let give = UpdateAccount { add_grants: viewer, remove_grants: Vec::new() };
        assert!(update_account(&ada, &give).is_ok());
        assert_eq!(find_account(&view, &ada).unwrap_err().code, "BE-2002");
        assert_eq!(create_role(&view, "viewer", &to_strings(&["vm.read"]), 1).unwrap_err().code, "BE-2001");
        assert_eq!(delete_role(&view, &ada).unwrap_err().code, "BE-2002");
    }
}
