//! Changes the settings of the cluster, its receivers and its identity provider.

use berth_model::Millis;
use berth_model::settings::Settings;
use berth_model::update::MaintenanceWindow;
use berth_proto::v1;
use berth_view::spec::Interval;
use serde::Serialize;
use serde_json::json;

use super::difference::{set_fields, spec_differences};
use super::dry_run::{change, unchecked_change};
use super::mobility::{invalid, plain_name};
use super::{Change, Options};
use crate::args::failover::parse_reserve;
use crate::args::receiver::ReceiverSpec;
use crate::commands::request::plain_write;
use crate::commands::{Session, failover, identity_provider, migration, receiver, require_field, update};
use crate::failure::Failure;
use crate::manifest::settings::{
    AuditManifest, AuditSpec, FailoverManifest, FailoverMode, FailoverSpec, MigrationManifest, MigrationSpec,
    ReceiverManifest, SingleSignOnManifest, UpdateManifest, UpdateSpec,
};

pub(super) async fn apply_failover(
    session: &mut Session<'_>,
    options: &mut Options,
    FailoverManifest { metadata, mut spec, .. }: FailoverManifest,
) -> Result<Change, Failure> {
    plain_name("FailoverSettings", &metadata)?;
    let wire = require_field(failover::get(session, 0).await?.settings, "settings")?;
    let reserve = spec.reserve.as_deref().map(parse_reserve).transpose();
    let reserve =
        reserve.map_err(|reason| invalid("FailoverSettings", &metadata, &format!("spec.reserve: {reason}")))?;
    let reserve = reserve.map(v1::CapacityReserve::from).filter(|new| *new != wire.reserve.unwrap_or_default());
    spec.reserve.take_if(|_| reserve.is_none());
    let current = FailoverSpec::from(wire);
    let spec = spec.without_values_of(&current);
    let changes = set_fields(&spec, &current);
    if changes.is_empty() {
        return Ok(Change::Unchanged);
    }
    if let Some(unknown) = changes.iter().find(|change| change.from.is_null()) {
        return Err(Failure::failed(format!("the controller would ignore {}", unknown.field)).hint("upgrade it"));
    }
    let FailoverSpec { mode, lease_ms, max_fenced, reserve: _, bmc_wait_ms, boot_time_ms, powers_on, pool_wait_ms } =
        spec;
    let is_armed = matches!(mode, Some(FailoverMode::Lease | FailoverMode::Bmc));
    let mode = i32::from(match mode {
        None => v1::FailoverMode::Unspecified,
        Some(FailoverMode::Off) => v1::FailoverMode::Off,
        Some(FailoverMode::Lease) => v1::FailoverMode::Lease,
        Some(FailoverMode::Bmc) => v1::FailoverMode::Bmc,
    });
    let (write, kind) = plain_write(None, "berth ha settings".into());
    let request = v1::UpdateFailoverSettingsRequest {
        write,
        mode,
        lease_ms,
        max_fenced,
        reserve,
        bmc_wait_ms,
        boot_time_ms,
        powers_on,
        pool_wait_ms,
    };
    let answer = change!(
        session,
        options,
        &kind,
        failover::service_client,
        update_failover_settings as UpdateFailoverSettings,
        request
    )?;
    if let Some(answer) = answer.filter(|_| is_armed) {
        failover::describe_mode(session, &answer)?;
    }
    Ok(Change::Updated(changes))
}

pub(super) async fn apply_migration(
    session: &mut Session<'_>,
    options: &mut Options,
    MigrationManifest { metadata, spec, .. }: MigrationManifest,
) -> Result<Change, Failure> {
    plain_name("MigrationSettings", &metadata)?;
    let answer = migration::settings::get(session).await?;
    let wire = require_field(answer.spec, "settings")?;
    let current = MigrationSpec::from(wire);
    let spec = spec.without_values_of(&current);
    let changes = set_fields(&spec, &current);
    if changes.is_empty() {
        return Ok(Change::Unchanged);
    }
    let spec = Some(v1::ClusterMobilitySpec {
        max_per_cluster: spec.max_per_cluster.unwrap_or(wire.max_per_cluster),
        max_per_host: spec.max_per_host.unwrap_or(wire.max_per_host),
        defaults: spec.defaults.map(Into::into).or(wire.defaults),
        rebalance: spec.rebalance.map_or(wire.rebalance, |mode| v1::RebalanceMode::from(mode).into()),
        busy_cpu_percent: spec.busy_cpu_percent.or(wire.busy_cpu_percent).filter(|percent| *percent > 0),
        migrate_external_after_ms: spec.migrate_external_after_ms,
    });
    let (mut write, kind) = plain_write(None, "berth migration settings".into());
    write.get_or_insert_default().expected_revision = answer.meta.map(|meta| meta.revision);
    let request = v1::UpdateClusterMobilityRequest { write, spec };
    unchecked_change!(session, options, &kind, migration::service_client, update_cluster_mobility, request)?;
    Ok(Change::Updated(changes))
}

pub(super) async fn apply_updates(
    session: &mut Session<'_>,
    options: &mut Options,
    UpdateManifest { metadata, mut spec, .. }: UpdateManifest,
) -> Result<Change, Failure> {
    plain_name("UpdateSettings", &metadata)?;
    // The comparison needs the cluster's spelling. The cluster explains an invalid window.
    if let Some(Ok(window)) = spec.window.as_deref().map(str::parse::<MaintenanceWindow>) {
        spec.window = Some(window.to_string());
    }
    let current = UpdateSpec::from(require_field(update::get(session).await?.settings, "settings")?);
    let spec = spec.without_values_of(&current);
    let changes = set_fields(&spec, &current);
    if changes.is_empty() {
        return Ok(Change::Unchanged);
    }
    let (write, kind) = plain_write(None, "berth update settings".into());
    let request = v1::ConfigureUpdatesRequest { write, settings: Some(spec.into()) };
    unchecked_change!(session, options, &kind, update::service_client, configure_updates, request)?;
    Ok(Change::Updated(changes))
}

pub(super) async fn apply_audit(
    session: &mut Session<'_>,
    options: &mut Options,
    AuditManifest { metadata, spec, .. }: AuditManifest,
) -> Result<Change, Failure> {
    plain_name("AuditSettings", &metadata)?;
    if !Settings::AUDIT_RETENTIONS.contains(&Millis(spec.retention.0)) {
        return Err(invalid("AuditSettings", &metadata, "spec.retention must be from 30d to 3660d"));
    }
    let current = AuditSpec { retention: Interval(receiver::settings(session).await?.audit_retention_ms) };
    if spec.retention == current.retention {
        return Ok(Change::Unchanged);
    }
    let (write, kind) = plain_write(None, "berth audit settings".into());
    let request = v1::ConfigureAuditRequest { write, retention_ms: spec.retention.0, confirmation: String::new() };
    unchecked_change!(session, options, &kind, receiver::service_client, configure_audit, request)?;
    Ok(Change::Updated(set_fields(&spec, &current)))
}

pub(super) async fn apply_receiver(
    session: &mut Session<'_>,
    options: &Options,
    ReceiverManifest { metadata, spec, .. }: ReceiverManifest,
) -> Result<Change, Failure> {
    let name = plain_name("Receiver", &metadata)?;
    let find = |answer: v1::SettingsAnswer| {
        answer.receivers.into_iter().find(|one| one.name == name)?.spec.map(ReceiverSpec::from)
    };
    let before = find(receiver::settings(session).await?);
    let answer = receiver::put(session, &name, spec.clone(), options.dry_run.is_some()).await?;
    Ok(replacement(answer.changed, before, find(answer), spec))
}

pub(super) async fn apply_single_sign_on(
    session: &mut Session<'_>,
    options: &Options,
    SingleSignOnManifest { metadata, spec, .. }: SingleSignOnManifest,
) -> Result<Change, Failure> {
    plain_name("SingleSignOn", &metadata)?;
    let before = receiver::settings(session).await?.single_sign_on.map(Into::into);
    // The request needs a certificate, which a pipeline that changes other objects does not have.
    if before.as_ref() == Some(&spec) {
        return Ok(Change::Unchanged);
    }
    let answer = identity_provider::configure(session, Some(spec.clone()), options.dry_run.is_some()).await?;
    Ok(replacement(answer.changed, before, answer.single_sign_on.map(Into::into), spec))
}

/// The answer has the defaults filled in, but that of a dry run may still show the old spec.
fn replacement<S: Serialize + PartialEq>(
    is_changed: bool,
    before: Option<S>,
    answered: Option<S>,
    requested: S,
) -> Change {
    let Some(before) = before else { return Change::Created };
    let after = answered.filter(|after| *after != before);
    if after.is_none() && !is_changed {
        return Change::Unchanged;
    }
    Change::Updated(spec_differences(&json!(after.unwrap_or(requested)), &json!(before)))
}
