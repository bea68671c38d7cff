//! The resources that a VM gets on a host that is already chosen: the one that has its disk, or the best one in a dry run.

use berth_model::host::Host;
use berth_model::vm::{Resources, Vm, VmSpec};
use berth_state::{Cluster, HostBookings};

use crate::allocate::{Demand, allocate};
use crate::layout::FreeResources;
use crate::refusal::{Refusal, cached_layout};

/// Chooses resources for `spec` on this host, as if the VM had none there.
pub fn allocate_on_host(view: &Cluster, host: &Host, vm: &Vm, spec: &VmSpec) -> Result<Resources, Refusal> {
    let mut others = HostBookings::clone(&view.occupied_resources(host.uid()));
    if let Some(assignment) = vm.assignment.as_ref().filter(|assignment| assignment.host == host.uid()) {
        others.release(vm.uid(), &assignment.resources);
    }
    let layout = cached_layout(&host.inventory);
    let free = FreeResources::of(host, &layout, &others);
    allocate(host, &layout, &free, &Demand::of(spec)).map(|found| found.resources)
}
