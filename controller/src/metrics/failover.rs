//! Metrics of failover.

use std::fmt;

use berth_control::Control;
use berth_control::metrics::{FailoverMetrics, KeeperCounts};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::gauge::ConstGauge;

use super::cluster::{encode_counts_by_label, encode_metric};

#[derive(Debug)]
pub(crate) struct FailoverCollector(pub(crate) Control);

impl Collector for FailoverCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let FailoverMetrics {
            is_enabled,
            is_suspended,
            protected_vms,
            unrecoverable_vms,
            keepers: KeeperCounts { missing, idle, unable, armed },
            failed_bmcs,
            open_fences,
            completed_fences,
            hosts_still_counting,
            hosts_without_witness,
        } = FailoverMetrics::of(&self.0.applied_state());
        let encoder = &mut encoder;
        for (name, help, value) in [
            ("berth_failover_enabled", "1 if failover is enabled, also while it is suspended", is_enabled.into()),
            ("berth_failover_suspended", "1 while failover is suspended", is_suspended.into()),
            ("berth_failover_protected_vms", "Protected VMs that should run", protected_vms),
            ("berth_failover_unrecoverable_vms", "Protected VMs that would stay with a dead host", unrecoverable_vms),
            ("berth_failover_failed_bmcs", "BMCs whose last check has failed", failed_bmcs),
        ] {
            encode_metric(encoder, name, help, &ConstGauge::new(value))?;
        }
        let keepers = [(&"missing", &missing), (&"idle", &idle), (&"unable", &unable), (&"armed", &armed)];
        encode_counts_by_label(
            encoder,
            "berth_failover_keepers",
            "Hosts by the state of their keeper",
            "state",
            keepers,
        )?;
        let fences = [(&"begun", &open_fences), (&"completed", &completed_fences)];
        encode_counts_by_label(encoder, "berth_failover_fences", "Hosts by the state of their fence", "state", fences)?;
        let delays = [(&"still_counting", &hosts_still_counting), (&"no_witness", &hosts_without_witness)];
        let help = "Hosts without heartbeats that keep their protected VMs";
        encode_counts_by_label(encoder, "berth_failover_delayed_hosts", help, "reason", delays)
    }
}
