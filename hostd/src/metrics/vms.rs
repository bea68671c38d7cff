//! Metrics of each VM, with the names and labels of KubeVirt.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use berth_host::backend::BackendError;
use berth_libvirt::VmStats;
use berth_model::VmUid;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::placements::{Placement, Placements};

/// How long a request waits for new statistics. Monitoring systems give up after ten seconds.
const STATS_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests within this time get the same statistics.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// Statistics older than this are omitted, so that they are not mistaken for current ones.
const MAX_STATS_AGE: Duration = Duration::from_secs(60);

/// What a metric describes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Subject {
    Vm,
    Vcpu,
    Disk,
    Nic,
}

/// Unit of a value from libvirt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Unit {
    Dimensionless,
    Nanoseconds,
    Kibibytes,
    /// For rates: mebibytes per second.
    Mebibytes,
}

/// A metric and the libvirt statistic that it shows.
struct MetricSpec {
    subject: Subject,
    libvirt_key: &'static str,
    name: &'static str,
    unit: Unit,
    help: &'static str,
}

/// A metric that only increases.
const fn counter(
    of: Subject,
    key: &'static str,
    name: &'static str,
    unit: Unit,
    help: &'static str,
) -> (bool, MetricSpec) {
    (true, MetricSpec { subject: of, libvirt_key: key, name, unit, help })
}

/// A metric that can increase and decrease.
const fn gauge(
    of: Subject,
    key: &'static str,
    name: &'static str,
    unit: Unit,
    help: &'static str,
) -> (bool, MetricSpec) {
    (false, MetricSpec { subject: of, libvirt_key: key, name, unit, help })
}

/// All metrics of VMs. `true` marks a counter.
#[rustfmt::skip]
const VM_METRICS: &[(bool, MetricSpec)] = &[
    counter(Subject::Vm, "cpu.time", "kubevirt_vmi_cpu_usage_seconds", Unit::Nanoseconds, "CPU time of the VM, including QEMU"),
    counter(Subject::Vm, "cpu.user", "kubevirt_vmi_cpu_user_usage_seconds", Unit::Nanoseconds, "CPU time in user mode"),
    counter(Subject::Vm, "cpu.system", "kubevirt_vmi_cpu_system_usage_seconds", Unit::Nanoseconds, "CPU time in system mode"),
    gauge(Subject::Vm, "balloon.maximum", "kubevirt_vmi_memory_domain_bytes", Unit::Kibibytes, "Maximum memory of the VM"),
    gauge(Subject::Vm, "balloon.current", "kubevirt_vmi_memory_actual_balloon_bytes", Unit::Kibibytes, "Memory that the balloon leaves to the guest"),
    gauge(Subject::Vm, "balloon.rss", "kubevirt_vmi_memory_resident_bytes", Unit::Kibibytes, "Resident memory of the VM's QEMU process"),
    gauge(Subject::Vm, "balloon.available", "kubevirt_vmi_memory_available_bytes", Unit::Kibibytes, "Memory that the guest sees"),
    gauge(Subject::Vm, "balloon.unused", "kubevirt_vmi_memory_unused_bytes", Unit::Kibibytes, "Memory that the guest does not use"),
    gauge(Subject::Vm, "balloon.usable", "kubevirt_vmi_memory_usable_bytes", Unit::Kibibytes, "Memory that the guest could free without swapping"),
    gauge(Subject::Vm, "balloon.disk_caches", "kubevirt_vmi_memory_cached_bytes", Unit::Kibibytes, "Memory that the guest uses as disk cache"),
    gauge(Subject::Vm, "balloon.swap_in", "kubevirt_vmi_memory_swap_in_traffic_bytes", Unit::Kibibytes, "Bytes that the guest read from swap"),
    gauge(Subject::Vm, "balloon.swap_out", "kubevirt_vmi_memory_swap_out_traffic_bytes", Unit::Kibibytes, "Bytes that the guest wrote to swap"),
    counter(Subject::Vm, "balloon.major_fault", "kubevirt_vmi_memory_pgmajfault", Unit::Dimensionless, "Page faults of the guest that read from disk"),
    counter(Subject::Vm, "balloon.minor_fault", "kubevirt_vmi_memory_pgminfault", Unit::Dimensionless, "Page faults of the guest that did not read from disk"),
    gauge(Subject::Vm, "dirtyrate.megabytes_per_second", "kubevirt_vmi_dirty_rate_bytes_per_second", Unit::Mebibytes, "Memory that the VM changes per second, at the last measurement"),
    counter(Subject::Vcpu, "time", "kubevirt_vmi_vcpu_seconds", Unit::Nanoseconds, "CPU time of each vCPU, by its state"),
    counter(Subject::Vcpu, "wait", "kubevirt_vmi_vcpu_wait_seconds", Unit::Nanoseconds, "Like kubevirt_vmi_vcpu_delay_seconds, but 0 unless the host's kernel collects scheduler statistics"),
    counter(Subject::Vcpu, "delay", "kubevirt_vmi_vcpu_delay_seconds", Unit::Nanoseconds, "Time that each vCPU was ready to run but got no CPU thread of the host (steal time)"),
    counter(Subject::Disk, "rd.reqs", "kubevirt_vmi_storage_iops_read", Unit::Dimensionless, "Reads of each disk"),
    counter(Subject::Disk, "wr.reqs", "kubevirt_vmi_storage_iops_write", Unit::Dimensionless, "Writes of each disk"),
    counter(Subject::Disk, "rd.bytes", "kubevirt_vmi_storage_read_traffic_bytes", Unit::Dimensionless, "Bytes read from each disk"),
    counter(Subject::Disk, "wr.bytes", "kubevirt_vmi_storage_write_traffic_bytes", Unit::Dimensionless, "Bytes written to each disk"),
    counter(Subject::Disk, "rd.times", "kubevirt_vmi_storage_read_times_seconds", Unit::Nanoseconds, "Total time of all reads of each disk"),
    counter(Subject::Disk, "wr.times", "kubevirt_vmi_storage_write_times_seconds", Unit::Nanoseconds, "Total time of all writes of each disk"),
    counter(Subject::Disk, "fl.reqs", "kubevirt_vmi_storage_flush_requests", Unit::Dimensionless, "Flushes of each disk"),
    counter(Subject::Disk, "fl.times", "kubevirt_vmi_storage_flush_times_seconds", Unit::Nanoseconds, "Total time of all flushes of each disk"),
    gauge(Subject::Disk, "capacity", "berth_vm_disk_capacity_bytes", Unit::Dimensionless, "Size of each disk as the guest sees it"),
    gauge(Subject::Disk, "allocation", "berth_vm_disk_allocated_bytes", Unit::Dimensionless, "Space that each disk has allocated in its file"),
    counter(Subject::Nic, "rx.bytes", "kubevirt_vmi_network_receive_bytes", Unit::Dimensionless, "Bytes received by each NIC"),
    counter(Subject::Nic, "tx.bytes", "kubevirt_vmi_network_transmit_bytes", Unit::Dimensionless, "Bytes sent by each NIC"),
    counter(Subject::Nic, "rx.pkts", "kubevirt_vmi_network_receive_packets", Unit::Dimensionless, "Packets received by each NIC"),
    counter(Subject::Nic, "tx.pkts", "kubevirt_vmi_network_transmit_packets", Unit::Dimensionless, "Packets sent by each NIC"),
    counter(Subject::Nic, "rx.errs", "kubevirt_vmi_network_receive_errors", Unit::Dimensionless, "Receive errors of each NIC"),
    counter(Subject::Nic, "tx.errs", "kubevirt_vmi_network_transmit_errors", Unit::Dimensionless, "Transmit errors of each NIC"),
    counter(Subject::Nic, "rx.drop", "kubevirt_vmi_network_receive_packets_dropped", Unit::Dimensionless, "Received packets that each NIC dropped"),
    counter(Subject::Nic, "tx.drop", "kubevirt_vmi_network_transmit_packets_dropped", Unit::Dimensionless, "Outgoing packets that each NIC dropped"),
];

/// The latest statistics of all VMs.
#[derive(Clone, Debug)]
pub(super) struct VmStatsCache(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    host: String,
    cached_stats: Mutex<CachedStats>,
    /// Held by the request that queries libvirt; others wait for its result.
    refresh_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct CachedStats {
    updated_at: Option<Instant>,
    vms: Arc<BTreeMap<VmUid, VmStats>>,
    failures: u64,
}

impl VmStatsCache {
    pub(super) fn new(host: &str) -> Self {
        Self(Arc::new(Shared {
            host: host.to_owned(),
            cached_stats: Mutex::default(),
            refresh_lock: tokio::sync::Mutex::default(),
        }))
    }

    fn lock_cached_stats(&self) -> std::sync::MutexGuard<'_, CachedStats> {
        self.0.cached_stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Labels that identify a VM.
    fn labels<'a>(&'a self, placement: &'a Placement) -> Vec<(&'a str, &'a str)> {
        let Placement { stamp: _, project, name, .. } = placement;
        vec![("node", &self.0.host), ("namespace", project.as_str()), ("name", name.as_str())]
    }

    fn age(&self) -> Option<Duration> {
        self.lock_cached_stats().updated_at.map(|at| at.elapsed())
    }

    /// Updates the statistics unless they are new enough. `read_stats` blocks; its argument is how long it may take.
    pub(super) async fn refresh(
        &self,
        read_stats: impl FnOnce(Duration) -> Result<BTreeMap<VmUid, VmStats>, BackendError> + Send + 'static,
    ) {
        let _turn = self.0.refresh_lock.lock().await;
        if self.age().is_some_and(|age| age < CACHE_LIFETIME) {
            return;
        }
        let started = Instant::now();
        let result = spawn_blocking(move || read_stats(STATS_TIMEOUT)).await;
        let mut cached = self.lock_cached_stats();
        match result {
            Ok(Ok(vms)) => (cached.updated_at, cached.vms) = (Some(started), Arc::new(vms)),
            Ok(Err(error)) => {
                cached.failures += 1;
                tracing::debug!(%error, "cannot read the VM statistics");
            }
            Err(_) => cached.failures += 1,
        }
    }
}

/// Exports the statistics as metrics.
pub(super) struct VmCollector<P> {
    stats_cache: VmStatsCache,
    placements: P,
}

impl<P> VmCollector<P> {
    pub(super) fn new(stats_cache: VmStatsCache, placements: P) -> Self {
        Self { stats_cache, placements }
    }
}

impl<P> fmt::Debug for VmCollector<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vms").field("figures", &self.stats_cache).finish_non_exhaustive()
    }
}

impl<P> VmCollector<P> {
    fn encode_latencies(&self, encoder: &mut DescriptorEncoder<'_>, shown: &[(&Placement, &VmStats)]) -> fmt::Result {
        let mut family = encoder.encode_descriptor(
            "kubevirt_vmi_storage_io_latency_seconds",
            "Duration of the I/O requests of each disk, by operation",
            None,
            MetricType::Histogram,
        )?;
        let seconds = |nanoseconds: u64| match nanoseconds {
            u64::MAX => f64::INFINITY,
            _ => Duration::from_nanos(nanoseconds).as_secs_f64(),
        };
        for (placement, stats) in shown {
            for (drive, operations) in &stats.latencies {
                for (operation, histogram) in operations {
                    let mut labels = self.stats_cache.labels(placement);
                    labels.extend([("drive", drive.as_str()), ("operation", operation)]);
                    let bins: Vec<_> =
                        histogram.bins.iter().map(|(upper_bound, count)| (seconds(*upper_bound), *count)).collect();
                    let count = bins.iter().map(|(_, count)| count).sum();
                    let mut one = family.encode_family(&labels)?;
                    one.encode_histogram::<NoLabelSet>(seconds(histogram.total_ns), count, &bins, None)?;
                }
            }
        }
        Ok(())
    }
}

impl<P: Fn() -> Arc<Placements> + Send + Sync + 'static> Collector for VmCollector<P> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let placements = (self.placements)();
        let (vms, failures) = {
            let cached = self.stats_cache.lock_cached_stats();
            (Arc::clone(&cached.vms), cached.failures)
        };
        let age = self.stats_cache.age();
        let shown: Vec<_> = if age.is_some_and(|age| age < MAX_STATS_AGE) {
            // A VM without a placement is an orphan. Its name may not be unique, so it is omitted.
            let placed = vms.iter().filter_map(|(vm, stats)| Some((placements.get(vm)?, stats)));
            placed.filter(|(placement, _)| !placement.is_arriving).collect()
        } else {
            Vec::new()
        };
        for (is_counter, column) in VM_METRICS {
            let kind = if *is_counter { MetricType::Counter } else { MetricType::Gauge };
            let mut family = encoder.encode_descriptor(column.name, column.help, None, kind)?;
            for (placement, stats) in &shown {
                column.encode_samples(&mut family, *is_counter, &self.stats_cache.labels(placement), stats)?;
            }
        }
        self.encode_latencies(&mut encoder, &shown)?;
        let seconds = encoder.encode_descriptor(
            "berth_host_vm_figures_age_seconds",
            "Age of the VM metrics; those older than a minute are omitted",
            None,
            MetricType::Gauge,
        )?;
        if let Some(age) = age {
            ConstGauge::new(age.as_secs_f64()).encode(seconds)?;
        }
        let failures = ConstCounter::new(failures);
        failures.encode(encoder.encode_descriptor(
            "berth_host_vm_figures_failures",
            "Failed queries to libvirt for VM metrics",
            None,
            failures.metric_type(),
        )?)
    }
}

impl MetricSpec {
    fn encode_samples(
        &self,
        family: &mut MetricEncoder<'_>,
        is_counter: bool,
        labels: &[(&str, &str)],
        stats: &VmStats,
    ) -> fmt::Result {
        let (parts, label) = match self.subject {
            Subject::Vm => {
                let Some(value) = stats.totals.get(self.libvirt_key) else { return Ok(()) };
                return self.encode_value(family, is_counter, labels, &[], *value);
            }
            Subject::Vcpu => (&stats.vcpus, "id"),
            Subject::Disk => (&stats.disks, "drive"),
            Subject::Nic => (&stats.nics, "interface"),
        };
        for (name, stats) in parts {
            let Some(value) = stats.get(self.libvirt_key) else { continue };
            let word = match stats.get("state") {
                Some(0) => "offline",
                Some(1) => "running",
                Some(2) => "blocked",
                _ => "unknown",
            };
            let more = [(label, name.as_str()), ("state", word)];
            let more = if self.subject == Subject::Vcpu && self.libvirt_key == "time" { &more[..] } else { &more[..1] };
            self.encode_value(family, is_counter, labels, more, *value)?;
        }
        Ok(())
    }

    fn encode_value(
        &self,
        family: &mut MetricEncoder<'_>,
        is_counter: bool,
        labels: &[(&str, &str)],
        more: &[(&str, &str)],
        value: u64,
    ) -> fmt::Result {
        let labels = [labels, more].concat();
        let mut one = family.encode_family(&labels)?;
        let whole = match self.unit {
            Unit::Dimensionless => value,
            Unit::Kibibytes => value.saturating_mul(1 << 10),
            Unit::Mebibytes => value.saturating_mul(1 << 20),
            Unit::Nanoseconds => {
                let seconds = Duration::from_nanos(value).as_secs_f64();
                return one.encode_counter::<NoLabelSet, _, u64>(&seconds, None);
            }
        };
        if is_counter { one.encode_counter::<NoLabelSet, _, u64>(&whole, None) } else { one.encode_gauge(&whole) }
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
pub(super) use tests::sample;
