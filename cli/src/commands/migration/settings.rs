//! `berth migration settings`.

use berth_proto::v1;
use berth_view::migration::MigrationSettingsView;

use super::service_client;
use crate::args::migration::{BusyCpu, SettingsArgs};
use crate::client::RequestKind;
use crate::commands::request::send;
use crate::commands::{Session, WriteOptions, require_field};
use crate::failure::Failure;
use crate::render;

pub(in crate::commands) async fn get(session: &mut Session<'_>) -> Result<v1::ClusterMobilityAnswer, Failure> {
    let request = v1::GetClusterMobilityRequest { consistency: session.consistency() };
    send!(session, &RequestKind::Read, service_client, get_cluster_mobility, request)
}

pub(super) async fn run(session: &mut Session<'_>, args: SettingsArgs) -> Result<(), Failure> {
    let SettingsArgs {
        max_per_cluster,
        max_per_host,
        rebalance,
        busy_cpu,
        migrate_external_after,
        changes,
        request_id,
    } = &args;
    let changes_limits = max_per_cluster.is_some() || max_per_host.is_some() || migrate_external_after.is_some();
    let is_change = changes_limits || rebalance.is_some() || busy_cpu.is_some() || !changes.is_empty();
    if is_change {
        session.require_fresh_reads();
    }
    let mut answer = get(session).await?;
    if is_change {
        let current = require_field(answer.spec, "settings")?;
        let defaults = changes.applied_to(current.defaults.unwrap_or_default().into()).map_err(Failure::usage)?;
        let spec = v1::ClusterMobilitySpec {
            max_per_cluster: max_per_cluster.unwrap_or(current.max_per_cluster),
            max_per_host: max_per_host.unwrap_or(current.max_per_host),
            defaults: Some(defaults.into()),
            rebalance: rebalance.map_or(current.rebalance, |mode| v1::RebalanceMode::from(mode).into()),
            busy_cpu_percent: busy_cpu.map_or(current.busy_cpu_percent, |BusyCpu(percent)| percent),
            migrate_external_after_ms: migrate_external_after.map(crate::duration::to_millis),
        };
        // See `replacing_write`.
        let read_revision = answer.meta.map(|meta| meta.revision).filter(|_| request_id.is_none());
        let WriteOptions { write, request_kind } =
            WriteOptions::new(request_id.as_deref(), None, read_revision, "berth migration settings".into());
        let request = v1::UpdateClusterMobilityRequest { write: Some(write), spec: Some(spec) };
        answer = send!(session, &request_kind, service_client, update_cluster_mobility, request)?;
    }
    let settings = MigrationSettingsView::from(require_field(answer.spec, "settings")?);
    session.print(&settings, |_| render::migration::settings(&settings))
}
