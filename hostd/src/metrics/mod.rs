//! Metrics of the daemon, of its host and of each VM.
//!
//! They are served on the daemon's port to clients with the certificate of a scraper or operator. A request waits a few
//! seconds at most for new VM metrics. Then it gets the previous ones with their age, so that monitoring continues while
//! a QEMU process hangs. The number of time series is limited by the VMs of the host and their devices.
//!
//! `packaging/monitoring/metrics/hostd.txt` lists the names. Metrics that KubeVirt also has use its names and labels.

mod daemon;
mod host;
mod vms;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_host::backend::BackendError;
use berth_libvirt::{StatsDetail, VmStats};
use berth_model::VmUid;
use berth_pki::Credentials;
use berth_telemetry::{Metrics, MetricsPage};
use tokio::task::spawn_blocking;

use crate::config::Config;
use crate::placements::Placements;

pub use daemon::DaemonMetrics;

/// Source of the VM metrics.
pub trait VmStatsSource: Send + Sync + 'static {
    /// Statistics of each running VM. Blocks, but not longer than `limit`.
    fn vm_stats(&self, limit: Duration, detail: StatsDetail) -> Result<BTreeMap<VmUid, VmStats>, BackendError>;

    /// At least the statistics of disks and balloon of these VMs. Blocks like [`Self::vm_stats`].
    fn guest_stats(&self, limit: Duration, _vms: Vec<VmUid>) -> Result<BTreeMap<VmUid, VmStats>, BackendError> {
        self.vm_stats(limit, StatsDetail::Latencies)
    }
}

/// Query parameter that requests the dirty rate of VMs. It is measured only on request, because that slows down each
/// guest a little.
const DIRTY_RATE: &str = "dirty_rate=1";

/// Creates the page with all metrics.
pub(crate) fn create_metrics_page(
    recorder: &DaemonMetrics,
    config: &Config,
    credentials: Credentials,
    backend: Arc<dyn VmStatsSource>,
    placements: impl Fn() -> Arc<Placements> + Clone + Send + Sync + 'static,
) -> MetricsPage {
    let metrics = Metrics::new("berth-hostd");
    let vms = vms::VmStatsCache::new(config.name.as_str());
    let root = config.sysfs_root.clone();
    metrics.register(|registry| {
        recorder.register(registry);
        registry.register_collector(Box::new(host::HostCollector::new(root, recorder.clone(), placements.clone())));
        registry.register_collector(Box::new(vms::VmCollector::new(vms.clone(), placements)));
    });
    metrics.register_certificate_expiry(move || credentials.expires_at());
    MetricsPage::new(move |query| {
        let is_dirty_rate_wanted = query.split('&').any(|word| word == DIRTY_RATE);
        let detail = if is_dirty_rate_wanted { StatsDetail::DirtyRate } else { StatsDetail::Latencies };
        let (metrics, vms, backend) = (metrics.clone(), vms.clone(), Arc::clone(&backend));
        async move {
            vms.refresh(move |limit| backend.vm_stats(limit, detail)).await;
            spawn_blocking(move || metrics.text()).await.unwrap_or_default()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Dashboards, alerts and users rely on these names, so every change must be mentioned in the changelog.
    #[tokio::test]
    async fn metric_names_match_published_list() {
        let (metrics, recorder) = (Metrics::new("berth-hostd"), DaemonMetrics::default());
        let cache = vms::VmStatsCache::new("h1");
        let (vm, placement, stats) = vms::sample();
        // Simulated hugepages, so that the result does not depend on this machine.
        let root = tempfile::tempdir().unwrap();
        let pool = root.path().join("sys/kernel/mm/hugepages/hugepages-2048kB");
        std::fs::create_dir_all(&pool).unwrap();
        for file in ["nr_hugepages", "free_hugepages"] {
            std::fs::write(pool.join(file), "0\n").unwrap();
        }
        cache.refresh(move |_| Ok(BTreeMap::from([(vm, stats)]))).await;
        recorder.record_step("start", "done", Duration::from_secs(1));
        let placements = move || Arc::new(Placements::from([(vm, placement.clone())]));
        metrics.register(|registry| {
            recorder.register(registry);
            registry.register_collector(Box::new(host::HostCollector::new(
                root.path().into(),
                recorder.clone(),
                placements.clone(),
            )));
            registry.register_collector(Box::new(vms::VmCollector::new(cache, placements)));
        });
        metrics.register_certificate_expiry(std::time::SystemTime::now);
        let (names, listed) =
            (metrics.describe_metrics(), include_str!("../../../packaging/monitoring/metrics/hostd.txt"));
        assert!(names == listed, "packaging/monitoring/metrics/hostd.txt should be:\n{names}");
    }
}
