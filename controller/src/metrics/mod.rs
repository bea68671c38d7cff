//! Metrics of a controller, and the port on which they are served.
//!
//! The port is separate, so that a firewall can distinguish monitoring from operation. It uses mutual TLS and accepts the roles
//! `scraper` and `operator`. All metrics are listed in `packaging/monitoring/metrics/controller.txt`.

mod api;
mod backups;
mod bgp;
mod ceph;
mod clocks;
mod cluster;
mod failover;
mod guest_clusters;
mod identities;
mod mobility;
mod problems;
mod serve;
mod updates;
mod web;

use berth_control::Control;
use berth_pki::Credentials;
use berth_telemetry::Metrics;

pub(crate) use api::{ApiMetrics, RequestMetricsLayer};
pub(crate) use cluster::register_applied_commands;
pub(crate) use identities::register_identities;
pub(crate) use problems::register_problems;
pub(crate) use serve::serve;
pub(crate) use web::register_web;

/// Registers the metrics of the log, the cluster and this member's certificate.
pub(crate) fn register(metrics: &Metrics, log: &berth_raft::Handle, control: &Control, credentials: &Credentials) {
    metrics.register(|registry| {
        log.metrics().register(registry.sub_registry_with_prefix("berth"));
        registry.register_collector(Box::new(cluster::ClusterCollector(control.clone())));
        registry.register_collector(Box::new(failover::FailoverCollector(control.clone())));
        registry.register_collector(Box::new(ceph::CephCollector(control.clone())));
        registry.register_collector(Box::new(bgp::BgpCollector(control.clone())));
        registry.register_collector(Box::new(guest_clusters::GuestClusterCollector(control.clone())));
        registry.register_collector(Box::new(backups::BackupCollector(control.clone())));
        registry.register_collector(Box::new(updates::UpdateCollector(control.clone())));
        registry.register_collector(Box::new(clocks::ClockCollector(control.clone())));
        let control = control.clone();
        registry.register_collector(Box::new(mobility::MobilityCollector(move || control.mobility_metrics())));
    });
    let credentials = credentials.clone();
    metrics.register_certificate_expiry(move || credentials.expires_at());
}

#[cfg(test)]
mod tests;
