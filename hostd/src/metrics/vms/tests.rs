use berth_libvirt::latency::LatencyHistogram;
use berth_model::Uid;
use berth_telemetry::Metrics;

use super::*;

fn vm(number: u128) -> VmUid {
    VmUid(Uid::from_bits(number))
}

fn placement() -> Placement {
    Placement {
        entitlement: crate::placements::Entitlement::default(),
        stamp: berth_model::Stamp::default(),
        project: "shop".parse().unwrap(),
        name: "web".parse().unwrap(),
        exclusive_threads: 2,
        addresses: Vec::new(),
        is_arriving: false,
    }
}

/// A VM that has a value for every metric.
pub(in crate::metrics) fn sample() -> (VmUid, Placement, VmStats) {
    let part = |of: Subject, name: &str| {
        let keys = VM_METRICS
            .iter()
            .filter(|(_, column)| column.subject == of)
            .map(|(_, column)| (column.libvirt_key.to_owned(), 1));
        BTreeMap::from([(name.to_owned(), keys.collect())])
    };
    let latency = LatencyHistogram { bins: vec![(u64::MAX, 1)], total_ns: 1 };
    let stats = VmStats {
        totals: part(Subject::Vm, "").remove("").unwrap(),
        vcpus: part(Subject::Vcpu, "0"),
        disks: part(Subject::Disk, "vda"),
        nics: part(Subject::Nic, "vnet0"),
        latencies: BTreeMap::from([("vda".to_owned(), BTreeMap::from([("read", latency)]))]),
    };
    (vm(7), placement(), stats)
}

fn metrics_text(cache: &VmStatsCache) -> String {
    let placements = Arc::new(Placements::from([(vm(7), placement())]));
    let metrics = Metrics::new("berth-test");
    let vms = VmCollector::new(cache.clone(), move || Arc::clone(&placements));
    metrics.register(|registry| registry.register_collector(Box::new(vms)));
    metrics.text()
}

fn stats(of: VmUid) -> BTreeMap<VmUid, VmStats> {
    let values = |all: &[(&str, u64)]| all.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect();
    let part = |name: &str, all| BTreeMap::from([(name.to_owned(), values(all))]);
    let latency = LatencyHistogram { bins: vec![(1_000_000, 3), (u64::MAX, 1)], total_ns: 2_000_000_000 };
    let stats = VmStats {
        totals: values(&[("cpu.time", 1_500_000_000), ("balloon.current", 1024)]),
        vcpus: part("0", &[("state", 1), ("time", 2_000_000_000), ("delay", 500_000_000)]),
        disks: part("vda", &[("rd.reqs", 12)]),
        nics: BTreeMap::new(),
        latencies: BTreeMap::from([("vda".to_owned(), BTreeMap::from([("read", latency)]))]),
    };
    BTreeMap::from([(of, stats)])
}

fn query_error() -> BackendError {
    BackendError::Unreachable { target: "libvirt".into(), message: "no answer".into() }
}

#[tokio::test]
async fn metrics_have_labels_and_base_units() {
    let cache = VmStatsCache::new("h1");
    cache.refresh(|_| Ok(stats(vm(7)))).await;
    let text = metrics_text(&cache);
    let labels = "node=\"h1\",namespace=\"shop\",name=\"web\"";
    for line in [
        format!("kubevirt_vmi_cpu_usage_seconds_total{{{labels}}} 1.5\n"),
        format!("kubevirt_vmi_memory_actual_balloon_bytes{{{labels}}} 1048576\n"),
        format!("kubevirt_vmi_vcpu_seconds_total{{{labels},id=\"0\",state=\"running\"}} 2.0\n"),
        format!("kubevirt_vmi_vcpu_delay_seconds_total{{{labels},id=\"0\"}} 0.5\n"),
        format!("kubevirt_vmi_storage_io_latency_seconds_sum{{{labels},drive=\"vda\",operation=\"read\"}} 2.0\n"),
        format!(
            "kubevirt_vmi_storage_io_latency_seconds_bucket{{le=\"0.001\",{labels},drive=\"vda\",operation=\"read\"}} 3\n"
        ),
        format!(
            "kubevirt_vmi_storage_io_latency_seconds_bucket{{le=\"+Inf\",{labels},drive=\"vda\",operation=\"read\"}} 4\n"
        ),
        format!("kubevirt_vmi_storage_iops_read_total{{{labels},drive=\"vda\"}} 12\n"),
    ] {
        assert!(text.contains(&line), "{line} is not in\n{text}");
    }
}

#[tokio::test]
async fn unknown_domain_has_no_metrics() {
    let cache = VmStatsCache::new("h1");
    cache.refresh(|_| Ok(stats(vm(8)))).await;
    assert!(!metrics_text(&cache).contains("node="));
}

#[tokio::test(start_paused = true)]
async fn stale_metrics_expire_after_a_minute() {
    let cache = VmStatsCache::new("h1");
    cache.refresh(|_| Ok(stats(vm(7)))).await;
    cache.refresh(|_| panic!("the statistics are new enough")).await;
    tokio::time::advance(Duration::from_secs(30)).await;
    cache.refresh(|_| Err(query_error())).await;
    let text = metrics_text(&cache);
    assert!(text.contains("name=\"web\"") && text.contains("figures_failures_total 1\n"), "{text}");
    assert!(text.contains("berth_host_vm_figures_age_seconds 30."), "{text}");
    tokio::time::advance(MAX_STATS_AGE).await;
    assert!(!metrics_text(&cache).contains("name=\"web\""));
}
