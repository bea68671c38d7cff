//! `berth edit`: opens an object as a manifest in an editor, and applies the changes.

use std::fs;
use std::process::Command;
use std::time::Duration;

use berth_model::guest_cluster::NodePool;
use berth_proto::v1;
use berth_view::{AccountView, NetworkView, ProjectView, RoleView, VolumeView};
use serde_json::Value;

use super::apply::{self, Change, Options};
use super::{Session, account, budget, migration, network, network_object, project, require_field, vm, volume};
use crate::args::EditableKind;
use crate::client::RequestKind;
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::manifest::{self, yaml};

const HEADER: &str = "\
# Save this file and close the editor to apply your changes. Without changes, nothing happens.
";

/// Time to wait for a VM that must be stopped and started.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn run(
    mut session: Session<'_>,
    kind: EditableKind,
    name: String,
    restart: bool,
) -> Result<ExitStatus, Failure> {
    let original = fetch_manifest(&mut session, kind, &name).await?;
    let text = serde_saphyr::to_string(&original)
        .map(|text| format!("{HEADER}{text}"))
        .map_err(|error| Failure::failed(format!("cannot print this as YAML: {error}")).code("BE-9001"))?;
    let file = tempfile::Builder::new().prefix(&format!("berth-{name}-")).suffix(".yaml").tempfile()?;
    fs::write(file.path(), &text)?;
    run_editor(file.path())?;
    if fs::read(file.path())? == text.as_bytes() {
        session.printer.print_note("nothing changed");
        return Ok(ExitStatus::Ok);
    }
    // From here on, the file is kept if something fails, because it contains the user's work.
    let path = file.into_temp_path();
    match apply_file(&mut session, kind, &name, &original, &path, restart).await {
        Ok(change) => {
            let text = match change {
                Change::Updated(changes) if !changes.is_empty() => {
                    format!(
                        "updated {name}: {}\n",
                        changes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
                    )
                }
                _ => format!("{name} is unchanged\n"),
            };
            session.printer.print_data(&text)?;
            Ok(ExitStatus::Ok)
        }
        Err(failure) => {
            let kept = path.keep().map_err(|error| Failure::from(error.error))?;
            Err(failure.note(format!("your changes are in {}", kept.display())))
        }
    }
}

/// The object as a manifest, without what only the cluster sets.
async fn fetch_manifest(session: &mut Session<'_>, kind: EditableKind, name: &str) -> Result<Value, Failure> {
    let (consistency, owner, requested) = (session.consistency(), session.global.project.clone(), name.to_owned());
    let missing = |kind: &str| Failure::failed(format!("there is no {kind} {name:?}")).code("BE-2002");
    let value = match kind {
        EditableKind::Vm => serde_json::to_value(vm::get(session, requested).await?),
        EditableKind::Network => serde_json::to_value(NetworkView::from(network::get(session, requested).await?)),
        EditableKind::Policy => {
            serde_json::to_value(network_object::get(session, v1::NetworkObjectKind::Policy, name).await?)
        }
        EditableKind::Lb => {
            serde_json::to_value(network_object::get(session, v1::NetworkObjectKind::LoadBalancer, name).await?)
        }
        EditableKind::Kube => serde_json::to_value(super::kube::get(session, name).await?),
        EditableKind::Budget => serde_json::to_value(budget::get(session, name).await?),
        EditableKind::MigrationPolicy => serde_json::to_value(migration::policy::get(session, name).await?),
        EditableKind::Volume => {
            let request = v1::GetVolumeRequest { consistency, project: owner, name: requested };
            let call = |channel, request| async move { volume::service_client(channel).get_volume(request).await };
            let answer = session.client.call(&RequestKind::Read, request, call).await?;
            serde_json::to_value(VolumeView::from(require_field(answer.volume, "volume")?))
        }
        EditableKind::Project => {
            let request = v1::GetProjectRequest { consistency, name: requested };
            let call = |channel, request| async move { project::service_client(channel).get_project(request).await };
            let answer = session.client.call(&RequestKind::Read, request, call).await?;
            serde_json::to_value(ProjectView::from(require_field(answer.project, "project")?))
        }
        EditableKind::Account => {
            let request = v1::ListAccountsRequest { consistency, ..Default::default() };
            let call = |channel, request| async move { account::service_client(channel).list_accounts(request).await };
            let answer = session.client.call(&RequestKind::Read, request, call).await?;
            let mut accounts = answer.accounts.into_iter().map(AccountView::from);
            serde_json::to_value(accounts.find(|one| one.metadata.name == name).ok_or_else(|| missing("account"))?)
        }
        EditableKind::Role => {
            let request = v1::ListRolesRequest { consistency };
            let call = |channel, request| async move { account::service_client(channel).list_roles(request).await };
            let answer = session.client.call(&RequestKind::Read, request, call).await?;
            let mut roles = answer.roles.into_iter().map(RoleView::from);
            serde_json::to_value(roles.find(|one| one.metadata.name == name).ok_or_else(|| missing("role"))?)
        }
    };
    let value =
        value.map_err(|error| Failure::failed(format!("cannot print this as YAML: {error}")).code("BE-9001"))?;
    Ok(keep_editable_fields(value))
}

pub(super) fn keep_editable_fields(mut value: Value) -> Value {
    if let Some(object) = value.as_object_mut() {
        object.retain(|key, _| !["status", "usage", "builtIn", "logins"].contains(&key.as_str()));
    }
    if let Some(metadata) = value.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|key, _| ["name", "project", "labels", "annotations"].contains(&key.as_str()));
    }
    if let Some(spec) = value.get_mut("spec").and_then(Value::as_object_mut) {
        if spec.contains_key("instanceType") {
            // They follow from the instance type.
            spec.retain(|key, _| !["cpus", "memory"].contains(&key.as_str()));
        }
        for (key, value) in spec.iter_mut() {
            let pools = match (key.as_str(), value) {
                ("workers", Value::Array(pools)) => pools.as_mut_slice(),
                ("controlPlane", pool) => std::slice::from_mut(pool),
                _ => continue,
            };
            for pool in
                pools.iter_mut().filter_map(Value::as_object_mut).filter(|pool| pool.contains_key("instanceType"))
            {
                pool.retain(|key, _| !["cpus", "memory"].contains(&key.as_str()));
            }
        }
        for disk in spec.get_mut("disks").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(disk) = disk.as_object_mut() {
                disk.retain(|key, _| !["volume", "size"].contains(&key.as_str()));
            }
        }
    }
    value
}

fn run_editor(path: &std::path::Path) -> Result<(), Failure> {
    let configured = ["VISUAL", "EDITOR"].into_iter().filter_map(std::env::var_os).find(|editor| !editor.is_empty());
    let editor = configured.unwrap_or_else(|| "vi".into());
    let failed = |reason: String| {
        Failure::failed(format!("the editor {} failed: {reason}", editor.display()))
            .hint("set the environment variable VISUAL to the editor that you use")
    };
    // The variable may contain options, as for other programs.
    let status = Command::new("sh")
        .args(["-c", "eval \"$0 \\\"\\$1\\\"\""])
        .args([editor.as_os_str(), path.as_os_str()])
        .status()
        .map_err(|error| failed(error.to_string()))?;
    if status.success() { Ok(()) } else { Err(failed(status.to_string())) }
}

async fn apply_file(
    session: &mut Session<'_>,
    kind: EditableKind,
    name: &str,
    original: &Value,
    path: &std::path::Path,
    restart: bool,
) -> Result<Change, Failure> {
    let (source, text) = manifest::read_text(path)?;
    let mut objects = manifest::parse(&source, &text)?;
    let same = |object: &manifest::Object| {
        object.metadata().name.as_str() == name && Some(object.kind().name()) == original["kind"].as_str()
    };
    if objects.len() != 1 || !objects.iter().all(same) {
        return Err(Failure::failed(format!("the file must contain only {name}, with its kind and name"))
            .hint("'berth vm rename' changes the name of a VM, 'berth apply' creates objects"));
    }
    let edited: Value = yaml::parse_one(yaml::Source::file(&source), &text)?;
    let replaces_spec =
        matches!(kind, EditableKind::Policy | EditableKind::Lb | EditableKind::Budget | EditableKind::MigrationPolicy);
    if let Some(removed) =
        removed_field(original, &edited, replaces_spec).or_else(|| removed_pool_field(original, &edited))
    {
        return Err(Failure::failed(format!("the field {removed} was removed, which has no effect"))
            .hint("write an empty value instead, such as `devices: []`; 'update NAME --label KEY-' removes a label"));
    }
    if fetch_manifest(session, kind, name).await? != *original {
        return Err(Failure::failed(format!("{name} was changed while you edited it"))
            .code("BE-2003")
            .hint("edit it again"));
    }
    let mut options = Options { restart, wait_timeout: RESTART_TIMEOUT, ..Options::default() };
    apply::apply_object(session, &mut options, objects.remove(0)).await
}

/// A field that the original has and the edited manifest has not. `apply` would leave it as it is.
fn removed_field(original: &Value, edited: &Value, replaces_spec: bool) -> Option<String> {
    let parts = ["", "/spec", "/metadata/labels", "/metadata/annotations"];
    parts.into_iter().filter(|part| !replaces_spec || *part != "/spec").find_map(|part| {
        let (before, after) = (original.pointer(part)?.as_object()?, edited.pointer(part));
        let missing = before.keys().find(|key| after.and_then(|after| after.get(*key)).is_none())?;
        Some(format!("{part}/{missing}").trim_start_matches('/').to_owned())
    })
}

/// The same for the node pools of a guest cluster. An instance type and a size replace each other.
fn removed_pool_field(original: &Value, edited: &Value) -> Option<String> {
    fn pools(manifest: &Value) -> impl Iterator<Item = (&str, &Value)> {
        let workers = manifest["spec"]["workers"].as_array().into_iter().flatten();
        let workers = workers.map(|pool| (pool["name"].as_str().unwrap_or(NodePool::DEFAULT_WORKERS), pool));
        workers.chain([(NodePool::CONTROL_PLANE, &manifest["spec"]["controlPlane"])])
    }
    pools(original).find_map(|(name, before)| {
        let (_, after) = pools(edited).find(|(other, _)| *other == name)?;
        let is_optional = |key: &str| match key {
            "cpus" | "memory" => !after["instanceType"].is_null(),
            "instanceType" => !after["cpus"].is_null() || !after["memory"].is_null(),
            _ => key == "name",
        };
        let missing = before.as_object()?.keys().find(|key| after[key].is_null() && !is_optional(key))?;
        Some(format!("{missing} of the pool {name}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_what_users_set_can_be_edited() {
        let shown = json!({
            "kind": "VirtualMachine",
            "metadata": { "name": "web-1", "uid": "u1", "labels": { "app": "web" } },
            "spec": { "instanceType": "standard-2", "cpus": 2, "memory": "8GiB", "disks": [{ "name": "data", "size": "1GiB" }] },
            "status": { "phase": "Running" },
        });
        let expected = json!({
            "kind": "VirtualMachine",
            "metadata": { "name": "web-1", "labels": { "app": "web" } },
            "spec": { "instanceType": "standard-2", "disks": [{ "name": "data" }] },
        });
        assert_eq!(keep_editable_fields(shown), expected);
    }

    #[test]
    fn removed_field_of_a_node_pool_is_found() {
        let with = |pools| json!({ "spec": { "controlPlane": { "count": 1 }, "workers": pools } });
        let original = with(json!([{ "name": "a", "cpus": 2, "taints": ["a:NoSchedule"] }]));
        let found = |pools| removed_pool_field(&original, &with(pools));
        assert_eq!(found(json!([{ "name": "a", "cpus": 2, "taints": null }])).as_deref(), Some("taints of the pool a"));
        assert_eq!(found(json!([{ "name": "a", "instanceType": "large", "taints": [] }])), None);
        assert_eq!(found(json!([])), None);
    }

    #[test]
    fn removed_field_is_found() {
        let original = json!({ "metadata": { "labels": { "a/b": "1" } }, "spec": { "cpus": 2, "devices": ["gpu"] } });
        assert_eq!(removed_field(&original, &original, false), None);
        let edited = json!({ "metadata": { "labels": { "a/b": "1" } }, "spec": { "cpus": 4 } });
        assert_eq!(removed_field(&original, &edited, false).as_deref(), Some("spec/devices"));
        assert_eq!(removed_field(&original, &edited, true), None);
        let edited = json!({ "metadata": { "labels": {} }, "spec": { "cpus": 2, "devices": [] } });
        assert_eq!(removed_field(&original, &edited, true).as_deref(), Some("metadata/labels/a/b"));
    }
}
