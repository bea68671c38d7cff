//! Conversions of accounts and roles.

use std::collections::BTreeSet;

use berth_model::access::{Account, Grant, Right, Role};

use crate::v1;

/// A role in a project, or everywhere.
pub fn grant_to_wire(grant: &Grant) -> v1::Grant {
    let Grant { role, project } = grant;
    v1::Grant { role: role.to_string(), project: project.as_ref().map_or_default(ToString::to_string) }
}

/// An account with its roles.
pub fn account_to_wire(account: &Account) -> v1::Account {
    let Account { meta, grants, logins } = account;
    let passkeys = logins.passkeys.iter().map(|passkey| v1::Passkey {
        name: passkey.name.clone(),
        origin: passkey.origin.clone(),
        created_at_ms: passkey.created_at.as_millis(),
    });
    let recovery_codes = logins.password.as_ref().map_or(0, |password| password.recovery_codes.len());
    let logins = (logins.count() > 0).then(|| v1::Logins {
        password: logins.password.is_some(),
        recovery_codes: u32::try_from(recovery_codes).unwrap_or(u32::MAX),
        passkeys: passkeys.collect(),
        single_sign_on: logins.provider.is_some(),
    });
    v1::Account { meta: Some(meta.into()), grants: grants.iter().map(grant_to_wire).collect(), logins }
}

fn right_names(rights: &BTreeSet<Right>) -> Vec<String> {
    rights.iter().map(ToString::to_string).collect()
}

/// A role that an operator created.
pub fn role_to_wire(role: &Role) -> v1::Role {
    let Role { meta, rights } = role;
    v1::Role { meta: Some(meta.into()), rights: right_names(rights), built_in: false }
}

/// Converts a built-in role, whose metadata contains only the name.
pub fn built_in_role_to_wire(name: &str, rights: &BTreeSet<Right>) -> v1::Role {
    let meta = v1::Meta { name: name.to_owned(), ..v1::Meta::default() };
    v1::Role { meta: Some(meta), rights: right_names(rights), built_in: true }
}
