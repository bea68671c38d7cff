//! Metrics of the host's resources.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use berth_hostsys::{hugepages, ksm, memory};
use berth_model::Bytes;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::daemon::{DaemonMetrics, ThreadCounts};
use crate::placements::Placements;

/// Reads the machine's resources each time that the metrics are read.
pub(super) struct HostCollector<P> {
    root: PathBuf,
    metrics: DaemonMetrics,
    placements: P,
}

impl<P> HostCollector<P> {
    pub(super) fn new(root: PathBuf, metrics: DaemonMetrics, placements: P) -> Self {
        Self { root, metrics, placements }
    }
}

impl<P> fmt::Debug for HostCollector<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("root", &self.root).finish_non_exhaustive()
    }
}

impl<P: Fn() -> Arc<Placements> + Send + Sync + 'static> Collector for HostCollector<P> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let encoder = &mut encoder;
        let placements = (self.placements)();
        let ThreadCounts { all, reserved } = self.metrics.thread_counts();
        let given: usize = placements.values().map(|placement| placement.exclusive_threads).sum();
        let free = all.saturating_sub(reserved + given);
        let threads = [("reserved", reserved), ("given", given), ("free", free)];
        let threads = threads.map(|(use_, count)| (vec![("use", use_.to_owned())], count as u64));
        encode_gauges(
            encoder,
            "berth_host_threads",
            "CPU threads reserved for the host, given to a single VM, or free for shared-CPU VMs",
            &threads,
        )?;
        let vms = [(Vec::new(), placements.len() as u64)];
        encode_gauges(encoder, "berth_host_vms", "VMs that are assigned to the host, running or not", &vms)?;

        let pools = hugepages::read_page_counts(&self.root).unwrap_or_default();
        let mut pages = Vec::new();
        for (page, left) in pools {
            for (state, count) in [("free", left.free), ("used", left.total.saturating_sub(left.free))] {
                pages.push((vec![("size", page.to_string()), ("state", state.to_owned())], count));
            }
        }
        encode_gauges(encoder, "berth_host_hugepages", "Hugepages by size and state", &pages)?;
        let available = memory::available_memory(&self.root).unwrap_or(Bytes(0));
        let available = [(Vec::new(), available.0)];
        encode_gauges(
            encoder,
            "berth_host_memory_available_bytes",
            "Memory that is available without swapping",
            &available,
        )?;

        let merged = ksm::read(&self.root).ok().flatten();
        let runs = [(Vec::new(), u64::from(merged.is_some_and(|merging| merging.is_running)))];
        encode_gauges(encoder, "berth_host_ksm_runs", "1 while the kernel merges identical memory pages (KSM)", &runs)?;
        let saved = [(Vec::new(), merged.map_or(0, |merging| merging.saved_memory.0))];
        encode_gauges(encoder, "berth_host_ksm_saved_bytes", "Memory saved by merging identical pages", &saved)?;
        let cost = ConstCounter::new(ksm::ksmd_cpu_time(&self.root).unwrap_or_default().as_secs_f64());
        cost.encode(encoder.encode_descriptor(
            "berth_host_ksm_cpu_seconds",
            "CPU time used for merging identical pages",
            None,
            cost.metric_type(),
        )?)
    }
}

type Labels = Vec<(&'static str, String)>;

fn encode_gauges(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, values: &[(Labels, u64)]) -> fmt::Result {
    let kind = EncodeMetric::metric_type(&ConstGauge::new(0_u64));
    let mut family = encoder.encode_descriptor(name, help, None, kind)?;
    for (labels, value) in values {
        if labels.is_empty() {
            ConstGauge::new(*value).encode(family)?;
            return Ok(());
        }
        ConstGauge::new(*value).encode(family.encode_family(labels)?)?;
    }
    Ok(())
}
