//! Reads the resource usage of all VMs in one call.
//!
//! It uses its own connection, so it never waits for an operation. A QEMU that does not respond delays only the first
//! call: libvirt then omits it while that call is waiting.
//!
//! Statistics have libvirt's names, such as `rd.bytes`; the metrics page gives them other names.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use berth_host::backend::BackendError;
use berth_model::VmUid;
use virt::domain::Domain;
use virt_sys as sys;

use crate::execute::LibvirtBackend;
use crate::ffi::{self, RawStats, RawValue};
use crate::latency::{self, DiskLatencies};
use crate::metadata;

/// Statistics by their names in libvirt.
pub type StatValues = BTreeMap<String, u64>;

/// Resource usage of a VM.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VmStats {
    /// Statistics of the whole VM, such as `cpu.time` and `balloon.current`.
    pub totals: StatValues,
    /// Statistics of each vCPU, by its number.
    pub vcpus: BTreeMap<String, StatValues>,
    /// Statistics of each disk, by its target name, such as `vda`.
    pub disks: BTreeMap<String, StatValues>,
    /// Statistics of each NIC, by the name of its interface on the host.
    pub nics: BTreeMap<String, StatValues>,
    /// Duration of disk requests.
    pub latencies: DiskLatencies,
}

impl VmStats {
    /// Whether QEMU answered, because only QEMU provides disk statistics.
    fn has_qemu_stats(&self) -> bool {
        self.disks.values().any(|stats| stats.contains_key("rd.reqs"))
    }
}

/// How much is asked of each QEMU process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StatsDetail {
    /// With durations of disk requests.
    Latencies,
    /// Also starts to measure for one second how fast VMs write to their memory. The next call returns the result. This
    /// slows down each guest a little.
    DirtyRate,
}

/// Groups of statistics to request.
const STATS_GROUPS: u32 = sys::VIR_DOMAIN_STATS_STATE
    | sys::VIR_DOMAIN_STATS_CPU_TOTAL
    | sys::VIR_DOMAIN_STATS_BALLOON
    | sys::VIR_DOMAIN_STATS_VCPU
    | sys::VIR_DOMAIN_STATS_INTERFACE
    | sys::VIR_DOMAIN_STATS_BLOCK
    | sys::VIR_DOMAIN_STATS_DIRTYRATE;

/// Maximum number of vCPUs, disks or NICs of a VM that are read; more than any VM can have.
const MAX_DEVICES_PER_KIND: u64 = 1024;

impl LibvirtBackend {
    /// Resource usage of each running VM of this host. Takes at most `limit`. Domains are recognised by name only,
    /// without a check of their metadata. The QEMUs of `skipped` are not asked.
    pub fn stats(
        &self,
        limit: Duration,
        detail: StatsDetail,
        skipped: Vec<VmUid>,
    ) -> Result<BTreeMap<VmUid, VmStats>, BackendError> {
        let link = self.stats_connection();
        let inner = link.clone();
        link.call(limit, move |connection| {
            let all = if skipped.is_empty() {
                ffi::query_all_stats(connection, STATS_GROUPS)
            } else {
                let is_skipped = |domain: &Domain| {
                    domain
                        .get_name()
                        .ok()
                        .and_then(|name| metadata::vm_of_name(&name))
                        .is_some_and(|vm| skipped.contains(&vm))
                };
                connection.list_all_domains(sys::VIR_CONNECT_LIST_DOMAINS_ACTIVE).and_then(|mut domains| {
                    domains.retain(|domain| !is_skipped(domain));
                    ffi::query_stats(&domains, STATS_GROUPS)
                })
            };
            let all = all.map_err(|error| inner.backend_error("StatsFailed", "reading VM statistics", &error))?;
            let mut all: BTreeMap<_, _> = all.into_iter().filter_map(group_stats).collect();
            let until = Instant::now() + limit / 2;
            // Query only QEMU processes that have just answered, and stop after half of the time.
            for (vm, stats) in all.iter_mut().filter(|(_, stats)| stats.has_qemu_stats()) {
                if Instant::now() > until {
                    break;
                }
                if let Ok(domain) = Domain::lookup_by_name(connection, &metadata::domain_name(*vm)) {
                    stats.latencies = latency::query_disk_latencies(&domain);
                    if detail == StatsDetail::DirtyRate
                        && let Err(error) = ffi::start_dirty_rate_measurement(&domain, 1)
                    {
                        tracing::debug!(vm.id = %vm, %error, "cannot measure the dirty rate");
                    }
                }
            }
            Ok(all)
        })
    }

    /// The statistics of disks and balloon of these VMs, which only their QEMU knows. Takes at most `limit`.
    pub fn guest_stats(&self, limit: Duration, vms: Vec<VmUid>) -> Result<BTreeMap<VmUid, VmStats>, BackendError> {
        let link = self.stats_connection();
        let inner = link.clone();
        link.call(limit, move |connection| {
            let find = |vm| Domain::lookup_by_name(connection, &metadata::domain_name(vm)).ok();
            let domains: Vec<_> = vms.into_iter().filter_map(find).collect();
            let all = ffi::query_stats(&domains, sys::VIR_DOMAIN_STATS_BALLOON | sys::VIR_DOMAIN_STATS_BLOCK)
                .map_err(|error| inner.backend_error("StatsFailed", "reading VM statistics", &error))?;
            Ok(all.into_iter().filter_map(group_stats).collect())
        })
    }
}

fn group_stats((domain, stats): RawStats) -> Option<(VmUid, VmStats)> {
    let vm = metadata::vm_of_name(&domain)?;
    let stats: BTreeMap<_, _> = stats.into_iter().collect();
    let parts = |sort: &str, count: &str| -> BTreeMap<String, StatValues> {
        let Some(RawValue::Number(count)) = stats.get(count) else { return BTreeMap::new() };
        let part = |number: u64| {
            let prefix = format!("{sort}.{number}.");
            let its = stats.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
            let name = match stats.get(&format!("{prefix}name")) {
                Some(RawValue::Text(name)) => name.clone(),
                _ => number.to_string(),
            };
            (name, its.filter_map(|(name, value)| numeric_stat(&name[prefix.len()..], value)).collect())
        };
        (0..(*count).min(MAX_DEVICES_PER_KIND))
            .map(part)
            .filter(|(_, stats): &(_, StatValues)| !stats.is_empty())
            .collect()
    };
    let is_of_a_part = |name: &str| ["vcpu.", "block.", "net."].iter().any(|sort| name.starts_with(sort));
    let whole = stats.iter().filter(|(name, _)| !is_of_a_part(name));
    let stats = VmStats {
        totals: whole.filter_map(|(name, value)| numeric_stat(name, value)).collect(),
        // The maximum includes vCPUs that can be added later. The current ones have the lowest numbers.
        vcpus: parts("vcpu", "vcpu.maximum"),
        disks: parts("block", "block.count"),
        nics: parts("net", "net.count"),
        latencies: DiskLatencies::new(),
    };
    Some((vm, stats))
}

fn numeric_stat(name: &str, value: &RawValue) -> Option<(String, u64)> {
    match value {
        RawValue::Number(number) => Some((name.to_owned(), *number)),
        RawValue::Text(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_are_grouped_by_device() {
        let number = |name: &str, value| (name.to_owned(), RawValue::Number(value));
        let text = |name: &str, value: &str| (name.to_owned(), RawValue::Text(value.to_owned()));
        let vm: VmUid = "0123456789abcdefghjk".parse().unwrap();
        let raw = vec![
            number("cpu.time", 7),
            number("vcpu.current", 1),
            number("vcpu.maximum", 2),
            number("vcpu.0.time", 3),
            number("block.count", 11),
            text("block.1.name", "sda"),
            number("block.1.rd.reqs", 4),
            text("block.10.name", "vdk"),
            number("block.10.rd.reqs", 5),
        ];
        let (of, stats) = group_stats((metadata::domain_name(vm), raw)).unwrap();
        assert_eq!(of, vm);
        assert_eq!(stats.totals, StatValues::from([("cpu.time".to_owned(), 7)]));
        assert_eq!(stats.vcpus["0"]["time"], 3);
        assert_eq!(stats.vcpus.len(), 1, "the second vCPU was not added yet");
        assert_eq!((stats.disks["sda"]["rd.reqs"], stats.disks["vdk"]["rd.reqs"]), (4, 5));
        assert_eq!(stats.disks.len(), 2);
        assert!(stats.nics.is_empty());
        assert_eq!(group_stats(("somebody-elses".to_owned(), Vec::new())), None);
    }

    /// libvirt's test driver has one domain, which is not ours. This tests only the call itself.
    #[test]
    fn stats_of_all_domains_are_read() {
        let connection = crate::connection::Connection::open("test:///default").unwrap();
        match ffi::query_all_stats(&connection, sys::VIR_DOMAIN_STATS_STATE) {
            Ok(all) => assert!(all.iter().any(|(name, _)| name == "test"), "{all:?}"),
            Err(error) => assert_eq!(error.code(), virt::error::ErrorNumber::NoSupport, "{error}"),
        }
    }
}
