//! Creates and updates migration policies and disruption budgets. A manifest replaces the whole spec.

use berth_proto::v1;
use serde::Serialize;

use super::difference::spec_differences;
use super::dry_run::change;
use super::objects::to_json;
use super::{Change, Options};
use crate::commands::host::drain;
use crate::commands::request::{none_if_not_found, plain_write};
use crate::commands::{Session, budget, migration};
use crate::failure::Failure;
use crate::manifest::{BudgetManifest, Metadata, MigrationPolicyManifest};

pub(super) async fn apply_policy(
    session: &mut Session<'_>,
    options: &mut Options,
    MigrationPolicyManifest { metadata, spec, .. }: MigrationPolicyManifest,
) -> Result<Change, Failure> {
    let name = plain_name("MigrationPolicy", &metadata)?;
    let current = none_if_not_found(migration::policy::get(session, &name).await)?;
    let change = compare(&spec, current.as_ref().map(|policy| &policy.spec))?;
    let (write, kind) = plain_write(None, migration::policy::CHECK_COMMAND.into());
    let request = v1::PutMigrationPolicyRequest { write, name, spec: Some(spec.into()) };
    match change {
        Change::Created => {
            change!(
                session,
                options,
                &kind,
                migration::service_client,
                create_migration_policy as CreateMigrationPolicy,
                request
            )?;
        }
        Change::Updated(_) => {
            change!(
                session,
                options,
                &kind,
                migration::service_client,
                update_migration_policy as UpdateMigrationPolicy,
                request
            )?;
        }
        Change::Unchanged => {}
    }
    Ok(change)
}

pub(super) async fn apply_budget(
    session: &mut Session<'_>,
    options: &mut Options,
    BudgetManifest { metadata, spec, .. }: BudgetManifest,
) -> Result<Change, Failure> {
    let (project, name) = (session.global.project.clone(), plain_name("DisruptionBudget", &metadata)?);
    let wire = spec.clone().into_wire().map_err(|reason| invalid("DisruptionBudget", &metadata, reason))?;
    let current = none_if_not_found(budget::get(session, &name).await)?;
    let change = compare(&spec, current.as_ref().map(|budget| &budget.spec))?;
    let (write, kind) = plain_write(None, budget::check_command(&project));
    let request = v1::PutDisruptionBudgetRequest { write, project, name, spec: Some(wire) };
    match change {
        Change::Created => {
            change!(
                session,
                options,
                &kind,
                drain::service_client,
                create_disruption_budget as CreateDisruptionBudget,
                request
            )?;
        }
        Change::Updated(_) => {
            change!(
                session,
                options,
                &kind,
                drain::service_client,
                update_disruption_budget as UpdateDisruptionBudget,
                request
            )?;
        }
        Change::Unchanged => {}
    }
    Ok(change)
}

pub(super) fn invalid(kind: &str, metadata: &Metadata, reason: &str) -> Failure {
    Failure::failed(format!("{kind} {}: {reason}", metadata.name)).code("BE-1007")
}

/// The name of an object that can have no other metadata.
pub(super) fn plain_name(kind: &str, metadata: &Metadata) -> Result<String, Failure> {
    if !metadata.labels.is_empty() || !metadata.annotations.is_empty() {
        return Err(invalid(kind, metadata, "it cannot have labels or annotations"));
    }
    Ok(metadata.name.to_string())
}

fn compare<Spec: Serialize>(desired: &Spec, current: Option<&Spec>) -> Result<Change, Failure> {
    let Some(current) = current else { return Ok(Change::Created) };
    let differences = spec_differences(&to_json(desired)?, &to_json(current)?);
    Ok(if differences.is_empty() { Change::Unchanged } else { Change::Updated(differences) })
}
