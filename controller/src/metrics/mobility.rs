//! Metrics of migrations and drains. Where KubeVirt has an equivalent, name and labels are the same.

use std::fmt;

use berth_control::metrics::MobilityMetrics;
use berth_model::Millis;
use berth_model::mobility::{MigrationFigures, MigrationState};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::cluster::encode_metric;

/// Name, help and the states that it counts.
const PHASES: [(&str, &str, &[MigrationState]); 3] = [
    ("kubevirt_vmi_migrations_in_pending_phase", "Migrations in the queue", &[MigrationState::Queued]),
    ("kubevirt_vmi_migrations_in_scheduling_phase", "Migrations whose target prepares", &[MigrationState::Booked]),
    (
        "kubevirt_vmi_migrations_in_running_phase",
        "Migrations whose target is ready, and that have not ended",
        &[MigrationState::Prepared, MigrationState::Copying, MigrationState::Switched, MigrationState::Aborting],
    ),
];

type Figure = fn(&MigrationFigures) -> u64;

/// Name, help and value of what is shown while a migration copies.
const PROGRESS: [(&str, &str, Figure); 5] = [
    ("kubevirt_vmi_migration_data_total_bytes", "Size of the memory and the local disks", |figures| {
        figures.memory_total.saturating_add(figures.disk_total).0
    }),
    ("kubevirt_vmi_migration_data_processed_bytes", "Memory and disk data that were sent", |figures| {
        figures.memory_sent.saturating_add(figures.disk_total.saturating_sub(figures.disk_remaining)).0
    }),
    ("kubevirt_vmi_migration_data_remaining_bytes", "Memory and disk data that must still be sent", |figures| {
        figures.memory_remaining.saturating_add(figures.disk_remaining).0
    }),
    ("kubevirt_vmi_migration_dirty_memory_rate_bytes", "Memory that the guest changes in a second", |figures| {
        figures.dirty_rate.0
    }),
    ("kubevirt_vmi_migration_memory_transfer_rate_bytes", "Data that the source sends in a second", |figures| {
        figures.transfer_rate.0
    }),
];

/// Gets the current values from a function.
pub(crate) struct MobilityCollector<F>(pub(crate) F);

impl<F> fmt::Debug for MobilityCollector<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MobilityCollector")
    }
}

impl<F: Fn() -> MobilityMetrics + Send + Sync + 'static> Collector for MobilityCollector<F> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let MobilityMetrics { migrations, longest_switch, drains } = (self.0)();
        let in_state = |state| migrations.iter().filter(move |(migration, _)| migration.state == state);
        for (name, help, states) in PHASES {
            let count = states.iter().flat_map(|state| in_state(*state)).count() as u64;
            encode_metric(&mut encoder, name, help, &ConstGauge::new(count))?;
        }
        for (name, help, figure) in PROGRESS {
            let values = in_state(MigrationState::Copying).map(|(migration, source)| {
                let (project, vm) = (migration.meta.project.as_str(), migration.vm_name.as_str());
                ([("node", source.as_str()), ("namespace", project), ("name", vm)], figure(&migration.figures))
            });
            encode_gauges(&mut encoder, name, help, values.map(|(labels, value)| (labels, ConstGauge::new(value))))?;
        }
        let ended = |state| {
            in_state(state).map(|(migration, _)| {
                let (meta, vm) = (&migration.meta, migration.vm_name.as_str());
                ([("vmi", vm), ("vmim", meta.name.as_str()), ("namespace", meta.project.as_str())], migration)
            })
        };
        for (name, help, state) in [
            ("kubevirt_vmi_migration_succeeded", "1 for an hour after a migration is done", MigrationState::Done),
            ("kubevirt_vmi_migration_failed", "1 for an hour after a migration was aborted", MigrationState::Aborted),
        ] {
            encode_gauges(&mut encoder, name, help, ended(state).map(|(labels, _)| (labels, ConstGauge::new(1_u64))))?;
        }
        let downtimes = ended(MigrationState::Done)
            .filter_map(|(labels, migration)| Some((labels, in_seconds(migration.figures.downtime?))));
        encode_gauges(&mut encoder, "berth_migration_downtime_seconds", "How long the guest was paused", downtimes)?;
        let help = "Longest time that a guest has been waiting to continue on its target";
        encode_metric(&mut encoder, "berth_migration_longest_switch_seconds", help, &in_seconds(longest_switch))?;
        let labelled = drains.iter().map(|drain| {
            let state = if drain.has_expired { "Expired" } else { "Running" };
            ([("node", drain.host.as_str()), ("state", state)], drain)
        });
        let waiting =
            labelled.clone().map(|(labels, drain)| (labels, ConstGauge::new(u64::from(drain.waits_for_ceph))));
        encode_gauges(&mut encoder, "berth_drain_waits_for_ceph", "Whether Ceph still needs an emptied host", waiting)?;
        let remaining = labelled.map(|(labels, drain)| (labels, ConstGauge::new(drain.remaining_vms)));
        encode_gauges(&mut encoder, "berth_drain_remaining_vms", "VMs that a drain has not finished with", remaining)
    }
}

fn in_seconds(span: Millis) -> ConstGauge<f64> {
    ConstGauge::new(std::time::Duration::from_millis(span.0).as_secs_f64())
}

pub(super) fn encode_gauges<'a, const LABELS: usize>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: impl Iterator<Item = ([(&'a str, &'a str); LABELS], impl EncodeMetric)>,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, gauge) in values {
        gauge.encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
