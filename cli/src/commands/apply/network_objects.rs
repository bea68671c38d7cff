//! Creates and updates policies, load balancers, external addresses and address pools.
//!
//! A manifest replaces the whole spec. No value could stand for "a direction is no longer restricted": `[]` allows nothing.

use berth_proto::{ConvertError, v1};
use berth_view::network_object::{kind_name, spec_to_json};

use super::difference::{Difference, spec_differences};
use super::dry_run::change;
use super::objects::{label_differences, unchanged_or_error};
use super::{Change, Options};
use crate::commands::Session;
use crate::commands::network_object::{self, Spec};
use crate::commands::request::{none_if_not_found, plain_write};
use crate::failure::Failure;
use crate::field_names::manifest_field;
use crate::manifest::{Metadata, NetworkObjectSpec};

pub(super) async fn apply<S: Spec + Clone>(
    session: &mut Session<'_>,
    options: &mut Options,
    metadata: Metadata,
    spec: impl NetworkObjectSpec<Wire = S>,
) -> Result<Change, Failure> {
    let (kind, name) = (kind_name(S::KIND), metadata.name.to_string());
    let invalid = |reason: &str| Failure::failed(format!("{kind} {name}: {reason}")).code("BE-1007");
    if !metadata.annotations.is_empty() {
        return Err(invalid("it cannot have annotations; use labels"));
    }
    let current = none_if_not_found(network_object::get(session, S::KIND, &name).await)?;
    let current_spec = current.as_ref().and_then(|current| S::of(current.spec.clone()?));
    let spec = spec
        .into_wire(current_spec.as_ref())
        .map_err(|ConvertError { path, problem }| invalid(&format!("spec.{}: {problem}", manifest_field(&path))))?
        .wrap();
    let change = match &current {
        None => Change::Created,
        Some(current) => {
            let changes = spec_differences(&spec_to_json(Some(&spec)), &spec_to_json(current.spec.as_ref()));
            let has_address = S::KIND != v1::NetworkObjectKind::Policy;
            let is_fixed =
                |change: &&Difference| has_address && ["spec.network", "spec.address"].contains(&&*change.field);
            let mut fixed: Vec<_> = changes.iter().filter(is_fixed).cloned().collect();
            fixed.extend(label_differences(&metadata, &current.metadata.labels));
            unchanged_or_error(kind, &name, &fixed)?;
            if changes.is_empty() {
                return Ok(Change::Unchanged);
            }
            Change::Updated(changes)
        }
    };
    network_object::require_support(session, &spec).await?;
    let (write, request_kind) = plain_write(None, network_object::check_command(session, S::KIND));
    let (project, wire_spec) =
        (session.global.project.clone(), Some(v1::NetworkObjectSpec { kind: Some(spec.clone()) }));
    let request =
        v1::PutNetworkObjectRequest { write, project, name: name.clone(), spec: wire_spec, labels: metadata.labels };
    if current.is_some() {
        change!(
            session,
            options,
            &request_kind,
            network_object::service_client,
            update_network_object as UpdateNetworkObject,
            request
        )?;
    } else {
        let answer = change!(
            session,
            options,
            &request_kind,
            network_object::service_client,
            create_network_object as CreateNetworkObject,
            request
        );
        network_object::holder::explain(session, answer).await?;
    }
    if let Some(before) = current.and_then(|current| current.spec) {
        network_object::warn_of_removals(session, &name, &before, &spec);
    }
    Ok(change)
}
