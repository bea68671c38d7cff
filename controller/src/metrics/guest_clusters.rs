//! Metrics of guest clusters.

use std::fmt;

use berth_control::{Control, guest_cluster};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::gauge::ConstGauge;

use super::mobility::encode_gauges;

#[derive(Debug)]
pub(crate) struct GuestClusterCollector(pub(crate) Control);

impl Collector for GuestClusterCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let view = self.0.applied_state();
        let statuses: Vec<_> =
            view.guest_clusters.values().map(|cluster| guest_cluster::status(&view, cluster, false)).collect();
        let phases: Vec<_> = statuses.iter().map(|status| status.phase.to_string()).collect();
        let (mut in_phase, mut requested, mut ready) = (Vec::new(), Vec::new(), Vec::new());
        for ((cluster, status), phase) in view.guest_clusters.values().zip(&statuses).zip(&phases) {
            let (project, name) = (("namespace", cluster.meta.project.as_str()), ("name", cluster.meta.name.as_str()));
            in_phase.push(([project, name, ("phase", phase.as_str())], 1));
            for pool in cluster.spec.pools() {
                let labels = [project, name, ("pool", pool.name.as_str())];
                let count = status.nodes.iter().filter(|node| node.pool == pool.name && node.is_ready).count();
                requested.push((labels, u64::from(pool.count)));
                ready.push((labels, count as u64));
            }
        }
        let saved = view.guest_clusters.values().map(|cluster| {
            let labels = [("namespace", cluster.meta.project.as_str()), ("name", cluster.meta.name.as_str())];
            let last = cluster.observed.backups.last.as_ref();
            (labels, ConstGauge::new(last.map_or(0, |last| last.saved_at.as_millis() / 1000)))
        });
        let help = "Time of the newest backup of a guest cluster's etcd; 0 without any";
        encode_gauges(&mut encoder, "berth_guest_cluster_backup_timestamp_seconds", help, saved)?;
        for (name, help, values) in [
            ("berth_guest_cluster_phase", "1 for the phase that a guest cluster is in", in_phase),
            ("berth_guest_cluster_requested_nodes", "Nodes that a pool of a guest cluster should have", requested),
            ("berth_guest_cluster_ready_nodes", "Nodes in a pool of a guest cluster that are ready", ready),
        ] {
            let gauges = values.into_iter().map(|(labels, value)| (labels, ConstGauge::new(value)));
            encode_gauges(&mut encoder, name, help, gauges)?;
        }
        Ok(())
    }
}
