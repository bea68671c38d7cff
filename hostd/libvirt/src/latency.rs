//! Reads how long the I/O requests of a VM's disks take, from histograms in QEMU.
//!
//! libvirt does not provide them, so the daemon queries each QEMU. QEMU must be told to collect them. That happens when a
//! disk is queried for the first time, so it also works for hotplugged disks and adopted VMs, and does not delay the
//! start of a VM.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use virt::domain::Domain;

use crate::hotplug::DomainDevices;

/// Upper bounds of the bins in nanoseconds, from a fast NVMe disk to a disk that hangs.
const BIN_BOUNDS_NS: [u64; 6] = [250_000, 1_000_000, 4_000_000, 16_000_000, 64_000_000, 256_000_000];

/// Number of I/O requests by duration.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LatencyHistogram {
    /// Upper bound of each bin in nanoseconds, and its number of requests. The last bound is `u64::MAX`.
    pub bins: Vec<(u64, u64)>,
    /// Total duration of all requests, in nanoseconds.
    pub total_ns: u64,
}

/// Histograms by the target name of the disk, such as `vda`, and by operation: `read`, `write` or `flush`.
pub type DiskLatencies = BTreeMap<String, BTreeMap<&'static str, LatencyHistogram>>;

/// Queries the QEMU of a running domain; empty if it does not answer.
pub(crate) fn query_disk_latencies(domain: &Domain) -> DiskLatencies {
    let Some(blocks) = query_monitor(domain, "query-blockstats", &json!({})) else { return DiskLatencies::new() };
    let Some(devices) = domain.get_xml_desc(0).ok().and_then(|xml| DomainDevices::parse(&xml)) else {
        return DiskLatencies::new();
    };
    let (latencies, unknown) = parse_histograms(&blocks, &devices);
    for device in unknown {
        // If this fails, the next query tries again.
        let _ =
            query_monitor(domain, "block-latency-histogram-set", &json!({ "id": device, "boundaries": BIN_BOUNDS_NS }));
    }
    latencies
}

fn query_monitor(domain: &Domain, command: &str, arguments: &Value) -> Option<Value> {
    let request = json!({ "execute": command, "arguments": arguments }).to_string();
    let mut answer: Value = serde_json::from_str(&domain.qemu_monitor_command(&request, 0).ok()?).ok()?;
    answer.get_mut("return").map(Value::take)
}

/// The existing histograms, and the devices that do not have any yet.
fn parse_histograms(blocks: &Value, devices: &DomainDevices) -> (DiskLatencies, Vec<String>) {
    let (mut latencies, mut unknown) = (DiskLatencies::new(), Vec::new());
    for block in blocks.as_array().into_iter().flatten() {
        let (Some(device), Some(stats)) = (block.get("qdev").and_then(Value::as_str), block.get("stats")) else {
            continue;
        };
        let operations = [("read", "rd"), ("write", "wr"), ("flush", "flush")];
        let histograms: BTreeMap<_, _> =
            operations.iter().filter_map(|(name, key)| Some((*name, parse_histogram(stats, key)?))).collect();
        if histograms.is_empty() {
            unknown.push(device.to_owned());
        } else {
            latencies.insert(disk_target(device, devices), histograms);
        }
    }
    (latencies, unknown)
}

fn parse_histogram(stats: &Value, key: &str) -> Option<LatencyHistogram> {
    let of = stats.get(format!("{key}_latency_histogram"))?;
    let numbers = |name: &str| Some(of.get(name)?.as_array()?.iter().filter_map(Value::as_u64).collect::<Vec<_>>());
    let bounds = numbers("boundaries")?.into_iter().chain([u64::MAX]);
    let total = stats.get(format!("{key}_total_time_ns")).and_then(Value::as_u64).unwrap_or_default();
    Some(LatencyHistogram { bins: bounds.zip(numbers("bins")?).collect(), total_ns: total })
}

/// The target of a disk, such as `vda`, by the QOM path of its device: that ends with the alias that libvirt gave it.
fn disk_target(device: &str, devices: &DomainDevices) -> String {
    let alias = device.trim_end_matches("/virtio-backend").rsplit('/').next().unwrap_or(device);
    devices.target_of(alias).unwrap_or(alias).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const XML: &str = "<domain><devices>
        <disk><target dev='vda'/><alias name='virtio-disk0'/></disk>
        <disk><target dev='vdb'/><alias name='ua-volume-1'/></disk>
    </devices></domain>";

    #[test]
    fn histograms_are_read_by_target() {
        let histogram = json!({ "boundaries": [10, 20], "bins": [1, 2, 3] });
        let blocks = json!([
            { "qdev": "/machine/peripheral/ua-volume-1/virtio-backend",
              "stats": { "rd_total_time_ns": 99, "rd_latency_histogram": histogram } },
            { "qdev": "/machine/peripheral/virtio-disk0/virtio-backend", "stats": { "rd_total_time_ns": 0 } },
            { "node-name": "nobody's", "stats": {} },
        ]);
        let (latencies, unknown) = parse_histograms(&blocks, &DomainDevices::parse(XML).unwrap());
        let desired = LatencyHistogram { bins: vec![(10, 1), (20, 2), (u64::MAX, 3)], total_ns: 99 };
        assert_eq!(latencies, DiskLatencies::from([("vdb".to_owned(), BTreeMap::from([("read", desired)]))]));
        // QEMU takes no shorter name for the device than this.
        assert_eq!(unknown, ["/machine/peripheral/virtio-disk0/virtio-backend"]);
    }
}
