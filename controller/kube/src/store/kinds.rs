//! Defaults and rules of single kinds, apart from VMs. Few defaults are added, because some clients write an object
//! again and again until it comes back as they sent it.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use berth_control::Draft;
use berth_control::admit::{self, UpdateProject, UpdateVolume};
use berth_model::Name;
use berth_model::kube::{KubeKind, KubeObject};
use berth_model::volume::Volume;
use berth_state::storage::{BackupCommand, StorageCommand};
use berth_state::{Cluster, LabelChanges, Precondition};
use serde_json::Value;

use super::change::Change;
use super::deferred;
use super::metadata::has_label;
use crate::access::{cluster_role, is_own_service_account};
use crate::json::{Json as _, shortened};
use crate::quantity;
use crate::resource::Resource;
use crate::show::migration::INSTANCE_LABEL;
use crate::source::{Source, VolumeSource};
use crate::status::{Result, Status};
use crate::token::{ACCOUNT_ANNOTATION, TOKEN_TYPE};
use crate::translate::catalog;
use crate::translate::snapshot;
use crate::translate::volume::{self, requested_size};
use crate::translate::{network_policy, service};

const MAX_DATA_BYTES: usize = 1 << 20;
/// Of all Roles and RoleBindings in a namespace. Each request of a ServiceAccount may have to read them all.
const MAX_RBAC_BYTES: usize = 1 << 20;
const RBAC_GROUP: &str = Resource::Role.group();

/// Brings what a client sent into the form in which it is stored.
pub(crate) fn convert(resource: Resource, object: &mut Value) {
    if resource == Resource::Service {
        service::add_protocols(object);
    }
    if resource == Resource::Secret {
        for (key, text) in object.remove("stringData").entries() {
            object["data"][key] = BASE64_STANDARD.encode(text.text()).into();
        }
    }
}

pub(super) fn add_defaults(resource: Resource, old: &Value, object: &mut Value) {
    match resource {
        Resource::Service => service::add_defaults(old, object),
        Resource::NetworkPolicy => network_policy::add_default_types(&mut object["spec"]),
        Resource::Secret if object["type"].is_blank() => object["type"] = "Opaque".into(),
        Resource::Namespace => {
            object["metadata"]["labels"]["kubernetes.io/metadata.name"] = object["metadata"]["name"].clone();
        }
        Resource::Migration if !object["spec"]["vmiName"].is_blank() => {
            object["metadata"]["labels"][INSTANCE_LABEL] = object["spec"]["vmiName"].clone();
        }
        Resource::RoleBinding if object["roleRef"]["apiGroup"].is_blank() => {
            object["roleRef"]["apiGroup"] = RBAC_GROUP.into();
        }
        _ => {}
    }
}

/// Whether a new object stands for something that must be created.
pub(super) fn needs_provisioning(kind: KubeKind, object: &Value) -> bool {
    match kind {
        KubeKind::VirtualMachine
        | KubeKind::DataVolume
        | KubeKind::PersistentVolumeClaim
        | KubeKind::Service
        | KubeKind::VolumeSnapshot
        | KubeKind::VmSnapshot
        | KubeKind::VmRestore
        | KubeKind::VmClone
        | KubeKind::DataSource => true,
        KubeKind::Secret => object["type"] == TOKEN_TYPE,
        _ => false,
    }
}

/// `old` is null for a new object. Returns warnings.
pub(super) fn check(draft: &Draft, change: Change<'_>, old: &Value, new: &Value) -> Result<Vec<String>> {
    let project = change.target.namespace.clone().unwrap_or_else(Name::default_project);
    let keep =
        |field: &str| if old.is_null() || old[field] == new[field] { Ok(()) } else { Err(Status::immutable(field)) };
    match change.target.resource {
        resource @ (Resource::Secret | Resource::ConfigMap) => {
            check_data(resource, new)?;
            keep("type")?;
            if old["immutable"].is_true() {
                ["immutable", "data", "binaryData"].into_iter().try_for_each(keep)?;
            }
            if new["type"] == TOKEN_TYPE {
                check_token_secret(old, new)?;
            }
        }
        Resource::Role => {
            let is_incomplete =
                |rule: &Value| ["verbs", "apiGroups", "resources"].iter().any(|list| rule[list].is_blank());
            if let Some(index) = new["rules"].items().iter().position(is_incomplete) {
                return Err(Status::invalid(&format!("rules[{index}]"), "a rule needs verbs, apiGroups and resources"));
            }
        }
        Resource::RoleBinding => return keep("roleRef").and_then(|()| check_binding(&project, new)),
        Resource::Instancetype | Resource::ClusterInstancetype => {
            if new["spec"]["cpu"]["guest"].as_u64().is_none_or(|cpus| cpus == 0) {
                return Err(Status::required("spec.cpu.guest"));
            }
            quantity::parse(&new["spec"]["memory"]["guest"]).ok_or_else(|| Status::required("spec.memory.guest"))?;
            deferred::check_instancetype_devices(draft, change, old, new)?;
            return Ok(catalog_warnings(draft, change, old, new));
        }
        Resource::Preference | Resource::ClusterPreference => return Ok(catalog_warnings(draft, change, old, new)),
        resource @ (Resource::VolumeSnapshot | Resource::VmSnapshot | Resource::VmRestore | Resource::VmClone) => {
            keep("spec")?;
            snapshot::check(resource, &new["spec"])?;
        }
        Resource::DataVolume if old.is_null() => drop(volume::data_volume(&new["spec"], "spec")?),
        Resource::DataVolume | Resource::Migration => keep("spec")?,
        Resource::MigrationPolicy if new["spec"].is_null() => return Err(Status::required("spec")),
        Resource::Claim if old.is_null() => drop(volume::claim(&new["spec"], "spec")?),
        Resource::Claim => {
            let [was_target, is_target] =
                [old, new].map(|claim| !claim["metadata"]["annotations"][volume::UPLOAD_ANNOTATION].is_null());
            if is_target && !was_target {
                return Err(Status::invalid("metadata.annotations", "only a new claim can ask for an upload"));
            }
            // What the server has filled in may be missing in a manifest that is applied again.
            let mut settings = new["spec"].entries().filter(|(name, _)| *name != "resources");
            if let Some((name, _)) = settings.find(|(name, value)| old["spec"][name] != **value) {
                return Err(Status::immutable(&format!("spec.{name}")));
            }
            if requested_size(&old["spec"]).is_some() && requested_size(&new["spec"]).is_none() {
                return Ok(vec!["spec.resources.requests.storage is missing: the volume keeps its size".to_owned()]);
            }
        }
        _ => {}
    }
    Ok(Vec::new())
}

fn catalog_warnings(draft: &Draft, change: Change<'_>, old: &Value, new: &Value) -> Vec<String> {
    if old["spec"] == new["spec"] {
        return Vec::new();
    }
    let mut warnings = catalog::warnings(draft.view(), draft.seal(), change.target.resource, &new["spec"]);
    warnings.extend((!old.is_null()).then(|| "the change has no effect on VMs that use it already".to_owned()));
    warnings
}

fn check_data(resource: Resource, object: &Value) -> Result<()> {
    let mut size = 0;
    for map in ["data", "binaryData"] {
        let is_base64 = resource == Resource::Secret || map == "binaryData";
        for (key, value) in object[map].entries() {
            let is_plain = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
            if !is_plain || !(1..=253).contains(&key.len()) || key == "." || key.starts_with("..") {
                return Err(Status::invalid(
                    map,
                    format!("{:?}: a key has only letters, digits, '-', '_' and '.'", shortened(key)),
                ));
            }
            size += if is_base64 { value.text().trim_end_matches('=').len() * 3 / 4 } else { value.text().len() };
        }
    }
    if size > MAX_DATA_BYTES {
        Err(Status::invalid("data", format!("must have at most {MAX_DATA_BYTES} bytes")))
    } else {
        Ok(())
    }
}

fn check_token_secret(old: &Value, new: &Value) -> Result<()> {
    let field = format!("metadata.annotations[{ACCOUNT_ANNOTATION}]");
    let [old_account, account] = [old, new].map(|secret| &secret["metadata"]["annotations"][ACCOUNT_ANNOTATION]);
    if account.is_blank() {
        return Err(Status::required(&field));
    }
    if old.is_null() || old_account == account { Ok(()) } else { Err(Status::immutable(&field)) }
}

fn check_binding(project: &Name, binding: &Value) -> Result<Vec<String>> {
    let role = &binding["roleRef"];
    if role["name"].is_blank()
        || role["apiGroup"] != RBAC_GROUP
        || !["Role", "ClusterRole"].contains(&role["kind"].text())
    {
        return Err(Status::invalid(
            "roleRef",
            format!("it must name a Role or ClusterRole of the group {RBAC_GROUP}"),
        ));
    }
    let mut warnings = Vec::new();
    if role["kind"] == "ClusterRole" && cluster_role(role["name"].text()).is_none() {
        warnings.push("roleRef permits nothing: the only ClusterRoles are view, edit and admin".to_owned());
    }
    if !binding["subjects"].items().iter().all(|subject| is_own_service_account(subject, project)) {
        warnings.push(
            "only ServiceAccounts of this namespace get the role; for accounts, use 'berth account update'".to_owned(),
        );
    }
    Ok(warnings)
}

/// Refuses a Role or RoleBinding with which its namespace has too many. Those that do not grow are accepted.
pub(super) fn check_rbac_size(view: &Cluster, stored: &KubeObject) -> Result<()> {
    let size = |object: &KubeObject| object.body.ciphertext.len();
    let replaced = view.kube.get(&stored.key()).map_or(0, |old| size(old));
    let all = [KubeKind::Role, KubeKind::RoleBinding].map(|kind| view.kube.in_project(kind, &stored.meta.project));
    let total = all.into_iter().flatten().map(|object| size(object)).sum::<usize>() - replaced + size(stored);
    if total > MAX_RBAC_BYTES && size(stored) > replaced {
        let reason =
            format!("the Roles and RoleBindings of a namespace can have at most {MAX_RBAC_BYTES} bytes together");
        return Err(Status::new(403, reason));
    }
    Ok(())
}

/// Repeats changes of the labels of a Namespace on its project, by which migration policies select.
pub(super) fn update_project_labels(draft: &mut Draft, change: Change<'_>, old: &Value, new: &Value) -> Result<()> {
    let [old_labels, mut set] = [old, new].map(|namespace| namespace["metadata"]["labels"].text_map());
    let remove = old_labels.keys().filter(|key| !set.contains_key(*key)).cloned().collect();
    set.retain(|key, value| old_labels.get(key) != Some(value));
    let labels = LabelChanges { set, remove };
    if labels.is_empty() || !draft.view().has_migrations() {
        return Ok(());
    }
    let request = UpdateProject { labels, ..UpdateProject::default() };
    let project = admit::Target::named("", &change.target.name);
    Ok(draft.push(change.actor, admit::update_project(draft.view(), &project, &request)?)?)
}

/// Gives the volume of a claim the protection and the size that are requested now.
pub(super) fn update_volume(draft: &mut Draft, change: Change<'_>, old: &Value, claim: &Value) -> Result<()> {
    let Some(Source::Volume(VolumeSource { volume: Some(volume), .. })) = change.current.map(|current| &current.source)
    else {
        return Ok(());
    };
    let [was_protected, is_protected] = [old, claim].map(|claim| has_label(claim, Volume::DELETE_PROTECTION_LABEL));
    if was_protected != is_protected && is_protected != volume.is_delete_protected() {
        let (volume, expect) = (volume.uid(), Precondition::default());
        draft.push(change.actor, StorageCommand::ProtectVolume { volume, is_protected, expect })?;
    }
    let [was_excluded, is_excluded] = [old, claim].map(|claim| {
        claim["metadata"]["labels"][Volume::EXCLUSION_LABEL]
            .as_str()
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    });
    if was_excluded != is_excluded {
        let (volume, expect) = (volume.uid(), Precondition::default());
        draft.push(change.actor, BackupCommand::Exclude { volume, is_excluded, expect })?;
    }
    let field = "spec.resources.requests.storage";
    match requested_size(&claim["spec"]) {
        Some(size) if size < volume.spec.size => {
            Err(Status::invalid(field, "field can not be less than previous value"))
        }
        Some(size) if size > volume.spec.size => {
            let target = admit::Target::named(volume.meta.project.as_str(), volume.meta.name.as_str());
            let request = UpdateVolume { size: Some(size.0), ..UpdateVolume::default() };
            Ok(draft.push(change.actor, admit::update_volume(draft.view(), &target, &request)?)?)
        }
        _ => Ok(()),
    }
}
