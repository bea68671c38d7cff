//! Books memory for the tables of disks that a VM gets, or that grow, after its placement.

use berth_model::vm::Vm;

use crate::cluster::Cluster;

impl Cluster {
    /// From this cluster version on, new pinned VMs see their sibling threads, a migration can have the cause `Memory`, and
    /// the booking of a placed VM grows with its disks.
    pub const ENFORCED_TEMPLATES_VERSION: u32 = 4;

    pub fn has_enforced_templates(&self) -> bool {
        self.info.is_some_and(|info| info.version >= Self::ENFORCED_TEMPLATES_VERSION)
    }
}

/// Takes what the host has free. With less than it needs, a disk is only slower, which is no reason to refuse it.
pub(super) fn book(cluster: &Cluster, vm: &mut Vm) {
    let needed = vm.spec.memory_overhead_with_tables();
    let Some(assignment) = vm.assignment.as_mut().filter(|_| cluster.has_enforced_templates()) else { return };
    let Some(host) = cluster.hosts.get(&assignment.host) else { return };
    let free = cluster.occupied_resources(assignment.host).free_ordinary_memory(&host.inventory);
    let booked = &mut assignment.resources.overhead;
    *booked = booked.saturating_add(needed.saturating_sub(*booked).min(free));
}
