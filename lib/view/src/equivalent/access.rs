//! Requests about projects, accounts, roles and secrets.

use std::collections::BTreeMap;
use std::mem::take;

use berth_model::project::QuotaResource;
use berth_proto::v1;
use serde_json::{Value, json};

use super::command::{Command, keyword, label_changes};
use super::{amount, document, metadata, without_empty};
use crate::spec::ProtectionWord;

fn quota(limits: &mut BTreeMap<String, u64>) -> BTreeMap<String, Value> {
    let to_value = |(name, limit): (String, u64)| {
        let is_bytes = name.parse().is_ok_and(QuotaResource::is_bytes);
        (name, if is_bytes { amount(limit).into() } else { limit.into() })
    };
    take(limits).into_iter().map(to_value).collect()
}

fn project_options(command: Command, limits: &mut BTreeMap<String, u64>, protection: &mut i32) -> Command {
    let limits = quota(limits).into_iter().map(|(name, limit)| format!("{name}={}", keyword(limit)));
    command.each("quota", limits).each("default-protection", ProtectionWord::from_wire(take(protection)).map(keyword))
}

pub(super) fn create_project(request: &mut v1::CreateProjectRequest) -> Option<Command> {
    let command = Command::new("project create").word(take(&mut request.name)).pairs("label", &mut request.labels);
    Some(project_options(command, &mut request.quota, &mut request.default_protection))
}

pub(super) fn project_manifest(request: &mut v1::CreateProjectRequest) -> Option<Value> {
    let protection = ProtectionWord::from_wire(take(&mut request.default_protection));
    let fields = without_empty(json!({"quota": quota(&mut request.quota), "defaultProtection": protection}));
    Some(document("Project", metadata(None, &mut request.name, &mut request.labels), fields))
}

pub(super) fn update_project(request: &mut v1::UpdateProjectRequest) -> Option<Command> {
    let command = Command::new("project update")
        .word(take(&mut request.name))
        .each("label", label_changes(&mut request.set_labels, &mut request.remove_labels))
        .each("quota", take(&mut request.remove_quota).into_iter().map(|name| name + "=none"));
    Some(project_options(command, &mut request.set_quota, &mut request.default_protection))
}

fn grants(grants: &mut Vec<v1::Grant>) -> Vec<String> {
    let text = |v1::Grant { role, project }| if project.is_empty() { role } else { format!("{role}@{project}") };
    take(grants).into_iter().map(text).collect()
}

pub(super) fn create_account(request: &mut v1::CreateAccountRequest) -> Option<Command> {
    let command =
        Command::new("account create").word(take(&mut request.name)).each("role", grants(&mut request.grants));
    Some(command.pairs("label", &mut request.labels))
}

pub(super) fn account_manifest(request: &mut v1::CreateAccountRequest) -> Option<Value> {
    let fields = json!({"roles": grants(&mut request.grants)});
    Some(document("Account", metadata(None, &mut request.name, &mut request.labels), fields))
}

pub(super) fn update_account(request: &mut v1::UpdateAccountRequest) -> Option<Command> {
    let command = Command::new("account update").word(take(&mut request.name));
    Some(command.each("grant", grants(&mut request.give)).each("revoke", grants(&mut request.take)))
}

pub(super) fn role(verb: &str, name: &mut String, rights: &mut Vec<String>) -> Command {
    Command::new(verb).word(take(name)).each("right", take(rights))
}

pub(super) fn role_manifest(name: &mut String, rights: &mut Vec<String>) -> Value {
    document("Role", metadata(None, name, &mut BTreeMap::new()), json!({"rights": take(rights)}))
}

/// The data stays out of the command, and so out of the history of a shell.
pub(super) fn create_secret(request: &mut v1::CreateSecretRequest) -> Option<Command> {
    request.data.clear();
    let command = Command::about("secret create", &mut request.project, &mut request.name);
    Some(command.option("file", "FILE").pairs("label", &mut request.labels))
}

pub(super) fn update_secret(request: &mut v1::UpdateSecretRequest) -> Option<Command> {
    request.data.clear();
    Some(Command::about("secret update", &mut request.project, &mut request.name).option("file", "FILE"))
}
