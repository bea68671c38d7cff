//! The order of VMs in a list: by what is scarce.

use std::cmp::Ordering;

use berth_proto::v1;
use berth_proto::v1::UsageOrder;

/// The order that a client asked for. By default, this is the resource of which the hosts use the larger part.
pub(super) fn resolve(requested: UsageOrder, hosts: &[v1::HostUsage]) -> UsageOrder {
    if requested != UsageOrder::Unspecified {
        return requested;
    }
    let (mut cpus, mut memory) = ((0.0, 0.0), (0.0, 0.0));
    for host in hosts {
        let Some(usage) = &host.usage else { continue };
        cpus = (cpus.0 + usage.cpus.unwrap_or_default(), cpus.1 + f64::from(host.cpus));
        memory = (memory.0 + to_float(usage.memory_used_bytes), memory.1 + to_float(Some(host.memory_bytes)));
    }
    let fraction = |(used, all): (f64, f64)| if all > 0.0 { used / all } else { 0.0 };
    if fraction(memory) > fraction(cpus) { UsageOrder::Memory } else { UsageOrder::Cpu }
}

/// Sorts VMs, the busiest first, and equal ones by name.
pub(super) fn sort(vms: &mut [v1::VmUsage], order: UsageOrder) {
    let busy = |vm: &v1::VmUsage| {
        let usage = vm.usage.unwrap_or_default();
        match order {
            UsageOrder::Cpu | UsageOrder::Unspecified => usage.cpus.unwrap_or_default(),
            // A guest without a balloon driver has all of its memory on the host.
            UsageOrder::Memory => to_float(usage.memory_used_bytes.or(Some(vm.memory_bytes))),
            UsageOrder::Disk => to_float(usage.disk_read_bytes) + to_float(usage.disk_written_bytes),
            UsageOrder::Network => to_float(usage.network_received_bytes) + to_float(usage.network_sent_bytes),
        }
    };
    vms.sort_by(|a, b| {
        let by_usage = busy(b).partial_cmp(&busy(a)).unwrap_or(Ordering::Equal);
        by_usage.then_with(|| (&a.project, &a.name).cmp(&(&b.project, &b.name)))
    });
}

#[expect(clippy::cast_precision_loss, reason = "only the order matters")]
fn to_float(bytes: Option<u64>) -> f64 {
    bytes.unwrap_or_default() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vm(name: &str, usage: v1::UsageFigures) -> v1::VmUsage {
        v1::VmUsage { name: name.into(), memory_bytes: 100, usage: Some(usage), ..v1::VmUsage::default() }
    }

    #[test]
    fn scarcer_resource_decides() {
        let host = |cpus, memory| v1::HostUsage {
            cpus: 10,
            memory_bytes: 1000,
            usage: Some(v1::UsageFigures {
                cpus: Some(cpus),
                memory_used_bytes: Some(memory),
                ..v1::UsageFigures::default()
            }),
            ..v1::HostUsage::default()
        };
        assert_eq!(resolve(UsageOrder::Unspecified, &[host(9.0, 100), host(1.0, 100)]), UsageOrder::Cpu);
        assert_eq!(resolve(UsageOrder::Unspecified, &[host(1.0, 900), host(1.0, 100)]), UsageOrder::Memory);
        assert_eq!(resolve(UsageOrder::Disk, &[host(1.0, 900)]), UsageOrder::Disk);
        assert_eq!(resolve(UsageOrder::Unspecified, &[]), UsageOrder::Cpu);
    }

    #[test]
    fn busiest_vm_is_first() {
        let usage = |cpus, memory, disk| v1::UsageFigures {
            cpus: Some(cpus),
            memory_used_bytes: memory,
            disk_read_bytes: disk,
            disk_written_bytes: disk,
            ..v1::UsageFigures::default()
        };
        let mut vms = [
            vm("b", usage(1.0, Some(5), None)),
            vm("a", usage(1.0, None, Some(3))),
            vm("c", usage(2.0, Some(50), Some(1))),
        ];
        let mut names = |order| {
            sort(&mut vms, order);
            vms.iter().map(|vm| vm.name.as_str()).collect::<String>()
        };
        assert_eq!(names(UsageOrder::Cpu), "cab");
        assert_eq!(names(UsageOrder::Memory), "acb");
        assert_eq!(names(UsageOrder::Disk), "acb");
    }
}
