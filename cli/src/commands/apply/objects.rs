//! Creates and updates the kinds that have no file of their own.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use berth_model::Bytes;
use berth_model::volume::Volume;
use berth_proto::v1;
use berth_view::spec::{ByteAmount, ProtectionWord};
use berth_view::{AccountView, InstanceTypeView, NetworkView, PreferenceView, ProjectView, RoleView, VolumeView};
use serde::Serialize;
use serde_json::{Value, json};

use super::difference::{Difference, differences};
use super::dry_run::change;
use super::{Change, Options};
use crate::args::account::Grant;
use crate::client::RequestKind;
use crate::commands::request::{command_in, none_if_not_found, plain_write, send};
use crate::commands::{
    Session, account, instancetype, job, migration, network, pool, preference, project, require_field, secret, volume,
};
use crate::failure::Failure;
use crate::manifest::{
    AccountManifest, InstanceTypeManifest, Metadata, NetworkManifest, PreferenceManifest, ProjectManifest,
    RoleManifest, SecretManifest, VolumeManifest,
};

pub(super) fn to_json(value: &impl Serialize) -> Result<Value, Failure> {
    serde_json::to_value(value)
        .map_err(|error| Failure::failed(format!("cannot compare the manifest: {error}")).code("BE-9001"))
}

/// The result for an object that exists and cannot be changed.
pub(super) fn unchanged_or_error(kind: &str, name: &str, changes: &[Difference]) -> Result<Change, Failure> {
    if changes.is_empty() {
        return Ok(Change::Unchanged);
    }
    let changes: Vec<_> = changes.iter().map(ToString::to_string).collect();
    Err(Failure::failed(format!(
        "{kind} {name} exists, and these fields of it cannot be changed: {}",
        changes.join(", ")
    ))
    .code("BE-2001")
    .hint("remove the change from the manifest, or create a new object with another name"))
}

/// Labels that the manifest does not name stay.
pub(super) fn label_differences(metadata: &Metadata, labels: &BTreeMap<String, String>) -> Vec<Difference> {
    differences("metadata.labels", &json!(metadata.labels), &json!(labels))
}

pub(super) async fn apply_project(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: ProjectManifest,
) -> Result<Change, Failure> {
    let name = manifest.metadata.name.to_string();
    let quota =
        manifest.quota().map_err(|reason| Failure::failed(format!("Project {name}: {reason}")).code("BE-1007"))?;
    let request = v1::GetProjectRequest { consistency: session.consistency(), name: name.clone() };
    let current = none_if_not_found(send!(session, &RequestKind::Read, project::service_client, get_project, request))?;
    let (write, request_kind) = plain_write(None, format!("berth project show {name}"));
    let Some(current) = current else {
        let request = v1::CreateProjectRequest {
            write,
            name,
            labels: manifest.metadata.labels,
            quota: quota.unwrap_or_default(),
            default_protection: migration::protection_request(session, manifest.default_protection).await?,
        };
        change!(session, options, &request_kind, project::service_client, create_project as CreateProject, request)?;
        return Ok(Change::Created);
    };
    let ProjectView { metadata, quota: existing, default_protection, .. } =
        require_field(current.project, "project")?.into();
    let mut changes = label_differences(&manifest.metadata, &metadata.labels);
    // A cluster of release 0.2 cannot change labels, so they are sent only if they differ.
    let set_labels = if changes.is_empty() { BTreeMap::new() } else { manifest.metadata.labels };
    // Without a quota in the manifest, there is nothing to compare it with.
    let (quota, existing) = quota.map_or_default(|quota| (quota, existing));
    let remove_quota: Vec<String> =
        existing.keys().filter(|resource| !quota.contains_key(*resource)).cloned().collect();
    changes.extend(differences("quota", &json!(quota), &json!(existing)));
    changes.extend(remove_quota.iter().map(|resource| Difference {
        field: format!("quota.{resource}"),
        from: json!(existing[resource]),
        to: Value::Null,
    }));
    let current_protection = default_protection.unwrap_or(ProtectionWord::Off);
    let protection = manifest.default_protection.filter(|protection| *protection != current_protection);
    if let Some(protection) = protection {
        changes.extend(differences("defaultProtection", &json!(protection), &json!(current_protection)));
    }
    if changes.is_empty() {
        return Ok(Change::Unchanged);
    }
    let default_protection = migration::protection_request(session, protection).await?;
    let request = v1::UpdateProjectRequest {
        write,
        name,
        set_quota: quota,
        remove_quota,
        set_labels,
        remove_labels: Vec::new(),
        default_protection,
    };
    change!(session, options, &request_kind, project::service_client, update_project as UpdateProject, request)?;
    Ok(Change::Updated(changes))
}

pub(super) async fn apply_role(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: RoleManifest,
) -> Result<Change, Failure> {
    let (name, mut rights) = (manifest.metadata.name.to_string(), manifest.rights);
    rights.sort();
    let request = v1::ListRolesRequest { consistency: session.consistency() };
    let roles = send!(session, &RequestKind::Read, account::service_client, list_roles, request)?.roles;
    let current = roles.into_iter().map(RoleView::from).find(|role| role.metadata.name == name);
    let (write, request_kind) = plain_write(None, "berth role list".into());
    let Some(RoleView { rights: mut existing, .. }) = current else {
        let request = v1::CreateRoleRequest { write, name, rights };
        change!(session, options, &request_kind, account::service_client, create_role as CreateRole, request)?;
        return Ok(Change::Created);
    };
    existing.sort();
    let changes = differences("rights", &json!(rights), &json!(existing));
    if changes.is_empty() {
        return Ok(Change::Unchanged);
    }
    let request = v1::UpdateRoleRequest { write, name, rights };
    change!(session, options, &request_kind, account::service_client, update_role as UpdateRole, request)?;
    Ok(Change::Updated(changes))
}

pub(super) async fn apply_account(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: AccountManifest,
) -> Result<Change, Failure> {
    let (name, roles) = (manifest.metadata.name.to_string(), manifest.roles);
    let request = v1::ListAccountsRequest { consistency: session.consistency(), ..Default::default() };
    let accounts = send!(session, &RequestKind::Read, account::service_client, list_accounts, request)?.accounts;
    let current = accounts.into_iter().map(AccountView::from).find(|account| account.metadata.name == name);
    let (write, request_kind) = plain_write(None, "berth account list".into());
    let grants = |roles: Vec<&String>| -> Result<Vec<v1::Grant>, Failure> {
        let one = |text: &String| {
            let Grant { role, project } = crate::args::account::parse_grant(text)
                .map_err(|reason| Failure::failed(format!("Account {name}: {reason}")).code("BE-1007"))?;
            Ok(v1::Grant { role, project })
        };
        roles.into_iter().map(one).collect()
    };
    let Some(AccountView { metadata, roles: existing, .. }) = current else {
        let grants = grants(roles.iter().flatten().collect())?;
        let request = v1::CreateAccountRequest { write, name, labels: manifest.metadata.labels, grants };
        change!(session, options, &request_kind, account::service_client, create_account as CreateAccount, request)?;
        return Ok(Change::Created);
    };
    unchanged_or_error("Account", &name, &label_differences(&manifest.metadata, &metadata.labels))?;
    let Some(roles) = roles else { return Ok(Change::Unchanged) };
    let give = grants(roles.iter().filter(|role| !existing.contains(role)).collect())?;
    let take = grants(existing.iter().filter(|role| !roles.contains(role)).collect())?;
    if give.is_empty() && take.is_empty() {
        return Ok(Change::Unchanged);
    }
    let request = v1::UpdateAccountRequest { write, name, give, take };
    change!(session, options, &request_kind, account::service_client, update_account as UpdateAccount, request)?;
    Ok(Change::Updated(differences("roles", &json!(roles), &json!(existing))))
}

pub(super) async fn apply_instance_type(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: InstanceTypeManifest,
) -> Result<Change, Failure> {
    let (name, spec) = (manifest.metadata.name.to_string(), manifest.spec);
    let request = v1::GetInstanceTypeRequest { consistency: session.consistency(), name: name.clone() };
    let current = none_if_not_found(send!(
        session,
        &RequestKind::Read,
        instancetype::service_client,
        get_instance_type,
        request
    ))?;
    if let Some(current) = current {
        let current = InstanceTypeView::from(require_field(current.instance_type, "instance type")?);
        return unchanged_or_error(
            "InstanceType",
            &name,
            &differences("spec", &to_json(&spec)?, &to_json(&current.spec)?),
        );
    }
    let (write, request_kind) = plain_write(None, format!("berth instancetype show {name}"));
    let ByteAmount(Bytes(memory_bytes)) = spec.memory;
    let request = v1::CreateInstanceTypeRequest {
        write,
        name,
        cpus: spec.cpus,
        memory_bytes,
        device: spec.device.as_ref().map(Into::into),
    };
    change!(
        session,
        options,
        &request_kind,
        instancetype::service_client,
        create_instance_type as CreateInstanceType,
        request
    )?;
    Ok(Change::Created)
}

pub(super) async fn apply_preference(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: PreferenceManifest,
) -> Result<Change, Failure> {
    let name = manifest.metadata.name.to_string();
    let protection = manifest.spec.protection;
    let (tuning, guest) = manifest.spec.into_tuning_and_guest();
    let request = v1::GetPreferenceRequest { consistency: session.consistency(), name: name.clone() };
    let current =
        none_if_not_found(send!(session, &RequestKind::Read, preference::service_client, get_preference, request))?;
    if let Some(current) = current {
        let current = PreferenceView::from(require_field(current.preference, "preference")?).spec;
        let mut changes = differences("spec", &to_json(&tuning)?, &to_json(&current.tuning)?);
        changes.extend(differences("spec.guest", &to_json(&guest)?, &to_json(&current.guest)?));
        if protection.is_some() {
            changes.extend(differences("spec.protection", &json!(protection), &json!(current.protection)));
        }
        return unchanged_or_error("Preference", &name, &changes);
    }
    let (write, request_kind) = plain_write(None, format!("berth preference show {name}"));
    let (tuning, guest) = (Some((&tuning).into()), Some((&guest).into()));
    let protection = migration::protection_request(session, protection).await?;
    let request = v1::CreatePreferenceRequest { write, name, tuning, guest, protection };
    change!(
        session,
        options,
        &request_kind,
        preference::service_client,
        create_preference as CreatePreference,
        request
    )?;
    Ok(Change::Created)
}

pub(super) async fn apply_network(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: NetworkManifest,
) -> Result<Change, Failure> {
    let (name, project, spec) = (manifest.metadata.name.to_string(), session.global.project.clone(), manifest.spec);
    let (write, request_kind) = plain_write(None, format!("berth network show {name} --project {project}"));
    let upstreams = spec.dns_upstreams.as_ref().map(|servers| servers.iter().map(ToString::to_string).collect());
    if let Some(current) = none_if_not_found(network::get(session, name.clone()).await)? {
        let view = NetworkView::from(current.clone());
        let mut shown = to_json(&view.spec)?;
        shown["routed"] = view.spec.routed.into();
        let spec_changes = differences("spec", &to_json(&spec)?, &shown);
        let (mut changes, fixed): (Vec<_>, Vec<_>) =
            spec_changes.into_iter().partition(|change| change.field.starts_with("spec.dns"));
        unchanged_or_error("Network", &name, &fixed)?;
        changes.extend(label_differences(&manifest.metadata, &view.metadata.labels));
        if changes.is_empty() {
            return Ok(Change::Unchanged);
        }
        let spec = Some(network::with_dns(current.spec.unwrap_or_default(), upstreams, spec.dns_search));
        let set_labels = manifest.metadata.labels;
        let request = v1::UpdateNetworkRequest { write, project, name, set_labels, remove_labels: Vec::new(), spec };
        change!(session, options, &request_kind, network::service_client, update_network as UpdateNetwork, request)?;
        return Ok(Change::Updated(changes));
    }
    let dns =
        Some(v1::DnsConfig { upstreams: upstreams.unwrap_or_default(), search: spec.dns_search.unwrap_or_default() });
    let (v4, v6) = (spec.v4.unwrap_or_default(), spec.v6.unwrap_or_default());
    let (mtu, encrypted) = (spec.mtu.unwrap_or_default(), spec.encrypted.unwrap_or_default());
    let routed = spec.routed.unwrap_or_default();
    crate::commands::machine_details::require_if(session, routed, "spec.routed").await?;
    let spec = v1::NetworkSpec { v4, v6, dns, mtu, encrypted, routed, provider: spec.provider.map(Into::into) };
    let (labels, spec) = (manifest.metadata.labels, Some(spec));
    let request = v1::CreateNetworkRequest { write, project, name, spec, labels };
    change!(session, options, &request_kind, network::service_client, create_network as CreateNetwork, request)?;
    Ok(Change::Created)
}

/// Sends the content every time, because only the cluster can compare it.
pub(super) async fn apply_secret(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: SecretManifest,
) -> Result<Change, Failure> {
    let (name, project) = (manifest.metadata.name.to_string(), session.global.project.clone());
    let wrong = |reason: &str| Failure::failed(format!("Secret {name}: {reason}")).code("BE-1007");
    let data = match (manifest.data, manifest.binary_data) {
        (Some(text), None) => Some(text.into_bytes()),
        (None, Some(encoded)) => {
            let compact: String = encoded.split_whitespace().collect();
            Some(STANDARD.decode(compact).map_err(|error| wrong(&format!("binaryData is not Base64: {error}")))?)
        }
        (None, None) => None,
        (Some(_), Some(_)) => return Err(wrong("it has both data and binaryData").hint("remove one of the two")),
    };
    let names = match options.secret_names.entry(project.clone()) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(unknown) => unknown.insert(secret_names(session).await?),
    };
    let Some(data) = data else {
        let missing = wrong("it has neither data nor binaryData").hint(
            "secrets are never exported; write the content into one of the two fields, or create the secret first",
        );
        return if names.contains(&name) { Ok(Change::Unchanged) } else { Err(missing) };
    };
    let exists = !names.insert(name.clone());
    let (write, request_kind) = plain_write(None, format!("berth secret list --project {project}"));
    if !exists {
        let request = v1::CreateSecretRequest { write, project, name, labels: manifest.metadata.labels, data };
        change!(session, options, &request_kind, secret::service_client, create_secret as CreateSecret, request)?;
        return Ok(Change::Created);
    }
    let request = v1::UpdateSecretRequest { write, project, name, data };
    let answer =
        change!(session, options, &request_kind, secret::service_client, update_secret as UpdateSecret, request)?;
    Ok(if answer.is_some_and(|answer| answer.unchanged) { Change::Unchanged } else { Change::Updated(Vec::new()) })
}

async fn secret_names(session: &mut Session<'_>) -> Result<BTreeSet<String>, Failure> {
    let (mut names, mut page_token) = (BTreeSet::new(), String::new());
    loop {
        let (consistency, project) = (session.consistency(), session.global.project.clone());
        let request = v1::ListSecretsRequest { consistency, project, page_size: secret::PAGE_SIZE, page_token };
        let Some(answer) =
            none_if_not_found(send!(session, &RequestKind::Read, secret::service_client, list_secrets, request))?
        else {
            return Ok(names);
        };
        names.extend(answer.secrets.into_iter().filter_map(|secret| secret.meta).map(|meta| meta.name));
        page_token = answer.next_page_token;
        if page_token.is_empty() {
            return Ok(names);
        }
    }
}

pub(super) async fn apply_volume(
    session: &mut Session<'_>,
    options: &mut Options,
    manifest: VolumeManifest,
) -> Result<Change, Failure> {
    let (name, project) = (manifest.metadata.name.to_string(), session.global.project.clone());
    let consistency = session.consistency();
    let request = v1::GetVolumeRequest { consistency, project: project.clone(), name: name.clone() };
    let current = none_if_not_found(send!(session, &RequestKind::Read, volume::service_client, get_volume, request))?;
    let (write, request_kind) = plain_write(None, volume::check_command(&project, &name));
    let Some(current) = current else {
        let request = v1::CreateVolumeRequest { write, ..manifest.into_request(project) };
        if !request.storage_class.is_empty() {
            pool::require_support(session).await?;
        }
        let answer =
            change!(session, options, &request_kind, volume::service_client, create_volume as CreateVolume, request)?;
        if let Some(job) = answer.and_then(|answer| answer.volume?.job) {
            Box::pin(job::wait::finish(session, job.into(), options.job_waiting)).await?;
        }
        return Ok(Change::Created);
    };
    let (current, spec) = (VolumeView::from(require_field(current.volume, "volume")?), manifest.spec);
    let mut changes = differences("spec", &to_json(&spec)?, &to_json(&current.spec)?);
    check_class(&current, spec.storage_class.as_deref())?;
    let is_fixed = |change: &&Difference| change.field.starts_with("spec.image");
    let mut fixed: Vec<_> = changes.iter().filter(is_fixed).cloned().collect();
    let mut metadata = manifest.metadata;
    let exclusion = metadata.labels.remove(Volume::EXCLUSION_LABEL);
    fixed.extend(label_differences(&metadata, &current.metadata.labels));
    unchanged_or_error("Volume", &name, &fixed)?;
    let unchanged = v1::UpdateVolumeRequest { write, project, name, ..Default::default() };
    if !changes.is_empty() {
        let (size_bytes, bandwidth_limit_bytes) = (spec.size.map(u64::from), spec.bandwidth_limit.map(u64::from));
        let request = v1::UpdateVolumeRequest {
            size_bytes,
            iops_limit: spec.iops_limit,
            bandwidth_limit_bytes,
            ..unchanged.clone()
        };
        change!(session, options, &request_kind, volume::service_client, update_volume as UpdateVolume, request)?;
    }
    let is_true = |value: &String| value.eq_ignore_ascii_case("true");
    let was_excluded = current.metadata.labels.get(Volume::EXCLUSION_LABEL).is_some_and(is_true);
    // Unlike other labels, it ends when it is missing: nobody must believe in backups that are not made.
    let is_excluded = exclusion.as_ref().is_some_and(is_true);
    if is_excluded != was_excluded {
        let (write, kind) = plain_write(None, volume::check_command(&unchanged.project, &unchanged.name));
        let request = v1::UpdateVolumeRequest { write, exclude_from_backups: Some(is_excluded), ..unchanged };
        change!(session, options, &kind, volume::service_client, update_volume as UpdateVolume, request)?;
        let field = format!("metadata.labels.{}", Volume::EXCLUSION_LABEL);
        changes.push(Difference { field, from: was_excluded.into(), to: is_excluded.into() });
    }
    if changes.is_empty() {
        return Ok(Change::Unchanged);
    }
    Ok(Change::Updated(changes))
}

/// A manifest starts no move, because that may copy data for hours.
pub(super) fn check_class(volume: &VolumeView, desired: Option<&str>) -> Result<(), Failure> {
    let Some(class) = desired.filter(|class| *class != volume.spec.storage_class) else { return Ok(()) };
    let command = command_in(&volume.metadata.project, &format!("volume move {} --class {class}", volume.name()));
    Err(Failure::failed(format!("volume {} exists, and its storage class is not {class:?}", volume.name()))
        .code("BE-2001")
        .hint(format!("move it with '{command}'")))
}
