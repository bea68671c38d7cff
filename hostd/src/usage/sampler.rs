//! Reads the counters of the host and its VMs.
//!
//! The kernel knows CPU time, resident memory and network traffic, and is asked about every VM each time. Only QEMU knows the
//! guest's disk requests and memory. Asking it costs milliseconds, so on a host with many VMs they take turns (decision 12).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use berth_hostnet::tap_name;
use berth_hostsys::qemu::{QemuProcess, running_domains};
use berth_hostsys::usage::{NetworkCounters, read_interfaces};
use berth_libvirt::metadata::vm_of_name;
use berth_model::VmUid;

use super::measurement::{GuestCounters, Measurement, VmCounters};
use crate::clock::now;
use crate::driver::Handle;
use crate::metrics::VmStatsSource;

/// How long libvirt may take to answer. Then these VMs miss their turn.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// However many VMs there are, each has its turn once in this many measurements: one step of the long history.
const MAX_CYCLE: usize = 30;

pub(super) struct Sampler {
    root: PathBuf,
    backend: Arc<dyn VmStatsSource>,
    driver: Handle,
    /// Number of QEMU processes to ask in one measurement.
    queries: usize,
    /// Number of measurements so far.
    count: u64,
    vms: BTreeMap<VmUid, RunningVm>,
}

struct RunningVm {
    process: QemuProcess,
    /// Number of the measurement that found the process.
    found: u64,
    /// Number of the measurement in which it had its turn, or else was found.
    last_turn: u64,
}

impl Sampler {
    pub(super) fn new(root: PathBuf, backend: Arc<dyn VmStatsSource>, driver: Handle, queries: usize) -> Self {
        Self { root, backend, driver, queries, count: 0, vms: BTreeMap::new() }
    }

    /// Blocks. `None` if the kernel's files cannot be read.
    pub(super) fn measure(&mut self) -> Option<Measurement> {
        self.count += 1;
        self.find_new_vms();
        let (due, cycle) = next_turns(self.vms.iter().map(|(uid, vm)| (vm.last_turn, *uid)).collect(), self.queries);
        let guests = self.backend.guest_stats(QUERY_TIMEOUT, due.clone()).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot measure disks and memory of VMs");
            BTreeMap::new()
        });
        let at = now();
        let interfaces = read_interfaces(&self.root);
        let nic_indexes = interfaces.keys().filter_map(|name| name.rsplit_once('.')?.1.parse().ok()).collect();
        let mut vms = BTreeMap::new();
        self.vms.retain(|uid, vm| {
            if due.contains(uid) {
                vm.last_turn = self.count;
                vm.process.find_vcpus();
            }
            let Some(process) = vm.process.usage() else { return false };
            let network = guest_traffic(*uid, &nic_indexes, &interfaces);
            let guest = guests.get(uid).and_then(GuestCounters::from_stats);
            vms.insert(*uid, VmCounters { run: vm.found, process, network, guest });
            true
        });
        let machine = berth_hostsys::usage::read(&self.root, &interfaces);
        let machine = machine.inspect_err(|error| tracing::debug!(%error, "cannot measure this host")).ok()?;
        Some(Measurement { at, machine, vms, cycle })
    }

    fn find_new_vms(&mut self) {
        for domain in running_domains(&self.root) {
            if let Some(uid) = vm_of_name(&domain).filter(|uid| !self.vms.contains_key(uid))
                // The history of a VM is the sum of its hosts, so only one of them may measure it.
                && !self.driver.placement(uid).is_some_and(|placement| placement.is_arriving)
                && let Some(process) = QemuProcess::find(&self.root, &domain)
            {
                self.vms.insert(uid, RunningVm { process, found: self.count, last_turn: self.count });
            }
        }
    }
}

/// The VMs whose last turn is longest ago, and the number of measurements until all have had one.
fn next_turns(last_turns: BTreeSet<(u64, VmUid)>, queries: usize) -> (Vec<VmUid>, usize) {
    let count = last_turns.len();
    let queries = queries.max(count.div_ceil(MAX_CYCLE)).max(1);
    (last_turns.into_iter().take(queries).map(|(_, vm)| vm).collect(), count.div_ceil(queries).max(1))
}

/// Traffic of all NICs of a VM; `None` if it has none. What a tap receives, the guest has sent.
fn guest_traffic(
    vm: VmUid,
    nic_indexes: &BTreeSet<u32>,
    interfaces: &BTreeMap<String, NetworkCounters>,
) -> Option<NetworkCounters> {
    let taps = nic_indexes.iter().filter_map(|index| interfaces.get(&tap_name(vm, *index)));
    let sum = taps.copied().reduce(NetworkCounters::plus)?;
    Some(NetworkCounters { received_bytes: sum.sent_bytes, sent_bytes: sum.received_bytes })
}

#[cfg(test)]
mod tests {
    use berth_model::testing::vm_uid;

    use super::*;

    #[test]
    fn vms_that_waited_longest_are_asked() {
        let last_turns = [(5, vm_uid(1)), (3, vm_uid(2)), (4, vm_uid(3))];
        assert_eq!(next_turns(last_turns.into(), 2), (vec![vm_uid(2), vm_uid(3)], 2));
        assert_eq!(next_turns(BTreeSet::new(), 0), (vec![], 1));
        let (due, cycle) = next_turns((0..600).map(|vm| (1, vm_uid(vm))).collect(), 2);
        assert_eq!((due.len(), cycle), (20, MAX_CYCLE));
    }

    #[test]
    fn traffic_is_counted_as_the_guest_sees_it() {
        let tap = |vm, index| (tap_name(vm_uid(vm), index), NetworkCounters { received_bytes: 1, sent_bytes: 10 });
        let interfaces = [tap(1, 0), tap(1, 12), tap(2, 0)].into();
        let traffic = |vm| guest_traffic(vm_uid(vm), &[0, 12].into(), &interfaces);
        assert_eq!(traffic(1), Some(NetworkCounters { received_bytes: 20, sent_bytes: 2 }));
        assert_eq!(traffic(3), None);
    }
}
