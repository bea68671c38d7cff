//! The measured CPU use of hosts, as it would be after the moves that were found so far.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use berth_model::{HostUid, VmUid};
use berth_state::Cluster;

/// A move must leave its target this many percentage points below the limit, or the VM would soon move again.
const HEADROOM_PERCENT: u64 = 10;
/// A VM that uses less of its host's CPU is not worth a migration.
const MIN_RELIEF_PERCENT: u64 = 2;

/// CPU time per second, in thousandths of a thread.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CpuUse {
    /// What all threads of the host can do.
    pub capacity: u64,
    /// By the host and its VMs together.
    pub total: u64,
    pub by_vm: BTreeMap<VmUid, u64>,
}

impl CpuUse {
    pub fn percent(&self) -> u64 {
        self.percent_with(0)
    }

    fn percent_with(&self, more: u64) -> u64 {
        self.total.saturating_add(more).saturating_mul(100) / self.capacity.max(1)
    }
}

/// The default is a cluster whose load is ignored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MeasuredLoad {
    pub busy_percent: u64,
    /// Averages of the last minutes, for the hosts that have answered.
    pub hosts: BTreeMap<HostUid, CpuUse>,
    /// Those that were above `busy_percent` all that time.
    pub busy_hosts: BTreeSet<HostUid>,
}

impl MeasuredLoad {
    /// The VMs of busy hosts, the most active first, because the fewest moves then suffice.
    pub(super) fn most_active_vms(&self) -> Vec<VmUid> {
        let hosts = self.busy_hosts.iter().filter_map(|host| self.hosts.get(host));
        let mut vms: Vec<_> = hosts.flat_map(|host| &host.by_vm).collect();
        vms.sort_by_key(|(_, used)| Reverse(**used));
        vms.into_iter().map(|(vm, _)| *vm).collect()
    }

    /// The use of the VM's host in percent, if that is too high and the VM adds enough to it.
    pub(super) fn percent_to_relieve(&self, host: HostUid, vm: VmUid) -> Option<u64> {
        let measured = self.hosts.get(&host).filter(|_| self.busy_hosts.contains(&host))?;
        let share = measured.by_vm.get(&vm)?.saturating_mul(100) / measured.capacity.max(1);
        (measured.percent() > self.busy_percent && share >= MIN_RELIEF_PERCENT).then(|| measured.percent())
    }

    /// The use of the target in percent, with the VM.
    pub(super) fn percent_after_move(&self, vm: VmUid, from: HostUid, to: HostUid) -> Option<u64> {
        let used = self.hosts.get(&from).and_then(|source| source.by_vm.get(&vm)).copied().unwrap_or(0);
        Some(self.hosts.get(&to)?.percent_with(used))
    }

    /// Hosts that were busy, that the VM would bring near the limit, or of which that is not known.
    pub(super) fn hosts_without_room(&self, view: &Cluster, vm: VmUid, from: HostUid) -> BTreeSet<HostUid> {
        if self.hosts.is_empty() {
            return BTreeSet::new();
        }
        let max_percent = self.busy_percent.saturating_sub(HEADROOM_PERCENT);
        let is_full = |to: &HostUid| self.percent_after_move(vm, from, *to).is_none_or(|percent| percent > max_percent);
        view.hosts.keys().copied().filter(is_full).chain(self.busy_hosts.iter().copied()).collect()
    }

    pub(super) fn apply_move(&mut self, vm: VmUid, from: HostUid, to: HostUid) {
        let Some(source) = self.hosts.get_mut(&from) else { return };
        let used = source.by_vm.remove(&vm).unwrap_or(0);
        source.total = source.total.saturating_sub(used);
        if let Some(target) = self.hosts.get_mut(&to) {
            target.total = target.total.saturating_add(used);
        }
    }
}
