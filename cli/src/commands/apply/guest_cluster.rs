//! Creates and updates guest clusters. What a manifest leaves out stays as it is.

use berth_model::guest_cluster::NodeTaint;
use berth_proto::v1;
use berth_view::spec::GuestClusterSpec;
use serde_json::{Value, json};

use super::difference::{Difference, differences};
use super::dry_run::change;
use super::objects::to_json;
use super::{Change, Options};
use crate::commands::Session;
use crate::commands::kube::{self, files::checked_manifests, service_client};
use crate::commands::request::{none_if_not_found, plain_write};
use crate::failure::Failure;
use crate::manifest::GuestClusterManifest;

pub(super) async fn apply(
    session: &mut Session<'_>,
    options: &mut Options,
    GuestClusterManifest { metadata, mut spec, .. }: GuestClusterManifest,
) -> Result<Change, Failure> {
    let (project, name) = (session.global.project.clone(), metadata.name.to_string());
    if !metadata.annotations.is_empty() {
        return Err(Failure::failed(format!("GuestCluster {name}: it cannot have annotations")).code("BE-1007"));
    }
    kube::check_control_plane(&spec.control_plane)?;
    let pools = spec.workers.iter_mut().flatten().chain([&mut spec.control_plane]);
    for text in pools.flat_map(|pool| pool.taints.iter_mut().flatten()) {
        // The comparison needs the cluster's spelling. The cluster names what is wrong with the others.
        if let Ok(taint) = text.parse::<NodeTaint>() {
            *text = taint.to_string();
        }
    }
    let mut has_texts =
        spec.kubeadm.iter().flat_map(|kubeadm| kubeadm.files.iter().flatten()).any(|file| file.text.is_some());
    for addon in spec.addons.iter_mut().flatten() {
        let Some(text) = &mut addon.manifests else { continue };
        *text = checked_manifests(&format!("add-on {}", addon.name), text)?;
        has_texts = true;
    }
    let current = none_if_not_found(kube::get(session, &name).await)?;
    let (mut write, kind) = plain_write(None, kube::check_command(&project, &name));
    let Some(current) = current else {
        let request =
            v1::PutGuestClusterRequest { write, project, name, labels: metadata.labels, spec: Some(spec.into()) };
        let answer =
            change!(session, options, &kind, service_client, create_guest_cluster as CreateGuestCluster, request)?;
        session.print_warnings(&answer.unwrap_or_default().warnings);
        return Ok(Change::Created);
    };
    let wire = v1::GuestClusterSpec::from(spec.or(current.spec.clone()));
    let mut found = differences("metadata.labels", &json!(metadata.labels), &json!(current.metadata.labels));
    // The way through the API's form drops the texts of add-ons, and gives empty values one spelling.
    let desired = GuestClusterSpec { address_pool: None, ..wire.clone().into() };
    compare("spec", &with_named_pools(&desired)?, &with_named_pools(&current.spec)?, &mut found);
    // They follow from the new instance type.
    found.retain(|change| {
        !(change.to.is_null()
            && matches!(change.field.rsplit('.').next(), Some("cpus" | "memory"))
            && !change.field.contains(".labels."))
    });
    if found.is_empty() && !has_texts {
        return Ok(Change::Unchanged);
    }
    write.get_or_insert_default().expected_uid = Some(current.metadata.uid);
    let labels = current.metadata.labels.into_iter().chain(metadata.labels).collect();
    let request = v1::PutGuestClusterRequest { write, project, name, labels, spec: Some(wire) };
    let answer = change!(session, options, &kind, service_client, update_guest_cluster as UpdateGuestCluster, request)?;
    // Only the cluster can compare the texts of add-ons.
    let generation = answer.map(kube::from_answer).transpose()?.map(|cluster| cluster.metadata.generation);
    Ok(if found.is_empty() && generation == Some(current.metadata.generation) {
        Change::Unchanged
    } else {
        Change::Updated(found)
    })
}

/// The order of pools does not matter, and neither does the place of the CNI among the add-ons.
fn with_named_pools(spec: &GuestClusterSpec) -> Result<Value, Failure> {
    let mut spec = spec.clone();
    if let Some(addons) = &mut spec.addons {
        addons.sort_by_key(|addon| addon.name != berth_model::guest_cluster::AddonFile::CNI);
    }
    let mut value = to_json(&spec)?;
    let pools = spec.workers.iter().flatten().map(|pool| Ok((pool.name().to_owned(), to_json(pool)?)));
    value["workers"] = Value::Object(pools.collect::<Result<_, Failure>>()?);
    Ok(value)
}

/// Also finds the fields that only `current` has.
fn compare(path: &str, desired: &Value, current: &Value, found: &mut Vec<Difference>) {
    match (desired, current) {
        (Value::Object(new), Value::Object(old)) => {
            for key in new.keys().chain(old.keys().filter(|key| !new.contains_key(*key))) {
                compare(&format!("{path}.{key}"), &desired[key], &current[key], found);
            }
        }
        _ if desired == current => {}
        _ => found.push(Difference { field: path.to_owned(), from: current.clone(), to: desired.clone() }),
    }
}
