//! Metrics of the cluster: applied commands, objects in the replicated state, and host sessions, which the state does not
//! contain.

use std::fmt;

use berth_control::Control;
use berth_control::metrics::ClusterMetrics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

/// Commands that this member has applied since it started, including those that it read again from its log. An entry of the log
/// can contain several.
pub(crate) fn register_applied_commands(registry: &mut Registry) -> Counter {
    let counter = Counter::default();
    registry.register(
        "berth_commands_applied",
        "Commands that this member applied since it started, including those that it read again from its log",
        counter.clone(),
    );
    counter
}

/// Metrics of the cluster, and of the host sessions of this member.
#[derive(Debug)]
pub(crate) struct ClusterCollector(pub(crate) Control);

impl Collector for ClusterCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let ClusterMetrics {
            vms_by_phase: vms,
            hosts_by_liveness: hosts,
            overbooked_hosts: overbooked,
            orphans,
            longest_wait,
            longest_start,
            pool_used_percent,
            pool_health,
            pool_missing_images,
        } = self.0.cluster_metrics();
        encode_counts_by_label(encoder, "berth_vms", "VMs by phase", "phase", &vms)?;
        encode_counts_by_label(
            encoder,
            "berth_hosts",
            "Hosts by liveness: alive, suspect or lost",
            "liveness",
            &hosts,
        )?;
        let help = "Used space of a pool, on the host where it is fullest";
        encode_counts_by_label(encoder, "berth_pool_used_percent", help, "pool", &pool_used_percent)?;
        let help = "Health of a pool in Ceph: 0 healthy, 1 warning, 2 error, 3 no host reaches it";
        encode_counts_by_label(encoder, "berth_pool_health", help, "pool", &pool_health)?;
        let help = "Images that the disks of a shared pool need and that it does not have";
        encode_counts_by_label(encoder, "berth_pool_missing_images", help, "pool", &pool_missing_images)?;
        let sessions = u64::try_from(self.0.host_session_count()).unwrap_or(u64::MAX);
        let wait = longest_wait.0 / 1000;
        let gauges = [
            ("berth_host_sessions", "Hosts that have a session with this member", sessions),
            (
                "berth_audit_used_percent",
                "Used space of the audit log",
                self.0.applied_state().audit_used_percent().into(),
            ),
            ("berth_hosts_overbooked", "Hosts that report less capacity than is booked on them", overbooked),
            (
                "berth_orphans",
                "Domains of Berth that the cluster does not know or does not place on their host",
                orphans,
            ),
            ("berth_vm_longest_wait_seconds", "Waiting time of the VM that has waited longest for a host", wait),
            (
                "berth_vm_longest_start_seconds",
                "Longest time that a placed VM which should start has not run",
                longest_start.0 / 1000,
            ),
        ];
        for (name, help, value) in gauges {
            encode_metric(encoder, name, help, &ConstGauge::new(value))?;
        }
        let (plans, took) = self.0.planner_metrics().plan_count_and_duration();
        let counters = [
            ("berth_host_heartbeats", "Heartbeats of hosts that this member answered", self.0.answered_heartbeats()),
            ("berth_plans", "Planning runs of this member as the leader", plans),
            ("berth_placements", "VMs that this member placed as the leader", self.0.planner_metrics().placements()),
        ];
        for (name, help, value) in counters {
            encode_metric(encoder, name, help, &ConstCounter::new(value))?;
        }
        encode_metric(
            encoder,
            "berth_plan_seconds",
            "Total time of the planning runs of this member",
            &ConstCounter::new(took.as_secs_f64()),
        )
    }
}

pub(super) fn encode_metric(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    metric: &impl EncodeMetric,
) -> fmt::Result {
    metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
}

pub(super) fn encode_counts_by_label<'a, K: fmt::Display + 'a>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    label: &str,
    counts: impl IntoIterator<Item = (&'a K, &'a u64)>,
) -> fmt::Result {
    let kind = EncodeMetric::metric_type(&ConstGauge::new(0_u64));
    let mut family = encoder.encode_descriptor(name, help, None, kind)?;
    for (key, count) in counts {
        ConstGauge::new(*count).encode(family.encode_family(&[(label, key.to_string())])?)?;
    }
    Ok(())
}
