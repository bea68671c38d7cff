//! What the kernel is told about a VM, so that the VM gets what is booked for it when CPU time or memory runs short.

use berth_model::session::PlacedVm;
use berth_model::vm::{Performance, Qos};

use crate::shared_cpus::ThreadSplit;

/// Covers 1/20 of a thread to 248 threads within the limits below.
const WEIGHT_PER_THREAD: u64 = 40;
/// The virtual CPUs of a pinned VM need no weight. Its I/O does, on threads that are booked for others.
const WEIGHT_PER_PINNED_CPU: u64 = 10;
/// The lowest weight that libvirt 9.0 accepts.
const MIN_WEIGHT: u64 = 2;
/// The highest weight that cgroup v2 accepts.
const MAX_WEIGHT: u64 = 10_000;
/// What systemd gives all services together.
const SERVICES_WEIGHT: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Priority {
    /// Its share of the CPU time, relative to the other VMs.
    pub cpu_weight: u64,
    /// From -1000 to 1000. A kernel that has no memory left kills the process with the highest sum of this and of its
    /// thousandths of the memory.
    pub kill_score: i32,
}

impl Priority {
    pub fn of(vm: &PlacedVm) -> Self {
        let weight = match vm.performance {
            Performance::High => u64::from(vm.cpus) * WEIGHT_PER_PINNED_CPU,
            Performance::Standard | Performance::Density => vm.resources.shared_cpu * WEIGHT_PER_THREAD / 1000,
        };
        let kill_score = match vm.performance.qos() {
            Qos::Burstable => 1000,
            // Less would need a capability that the daemon does not have.
            Qos::Guaranteed => 0,
        };
        Self { cpu_weight: weight.clamp(MIN_WEIGHT, MAX_WEIGHT), kill_score }
    }
}

/// The weight of all VMs together, such that the services of a busy host get as many threads as it has reserved.
pub fn weight_of_all_vms(split: &ThreadSplit) -> u64 {
    let for_vms = split.all.len().saturating_sub(split.reserved_count) as u64;
    (SERVICES_WEIGHT * for_vms / split.reserved_count.max(1) as u64).clamp(SERVICES_WEIGHT, MAX_WEIGHT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{SHARED_CPU_VM, desired_vm, threads};

    #[test]
    fn weight_follows_the_booking() {
        let weight = |shared_cpu| {
            let mut vm = desired_vm(SHARED_CPU_VM, 1).placed;
            vm.resources.shared_cpu = shared_cpu;
            Priority::of(&vm).cpu_weight
        };
        assert_eq!([50, 250, 4000, 248_000].map(weight), [2, 10, 160, 9920]);
    }

    #[test]
    fn services_weigh_as_much_as_the_reserve() {
        let split = ThreadSplit { all: threads("0-63"), reserved_count: 4, ..ThreadSplit::default() };
        assert_eq!(weight_of_all_vms(&split), 1500);
    }
}
