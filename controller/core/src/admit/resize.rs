//! Admission of a change for which a placed VM must be stopped.

use berth_model::vm::{Assignment, Vm, VmSpec};
use berth_state::apply::{is_confirmed_down, stays_down};
use berth_state::{Body, Cluster, Precondition};

use crate::error::{Error, ErrorKind};

/// Rejects a change while the host of a stopped VM has not confirmed that it is down, or cannot see it.
pub(super) fn check_stop_confirmed(view: &Cluster, vm: &Vm) -> Result<(), Error> {
    let host = vm.assignment.as_ref().and_then(|assignment| view.hosts.get(&assignment.host));
    if let Some(host) = host.filter(|host| host.scan_failure().is_some()) {
        let (host, name) = (&host.meta.name, vm.meta.name.as_str());
        let message = format!("host {host} cannot see its VMs, so it is unknown whether VM {name:?} is stopped");
        return Err(Error::new(ErrorKind::Precondition, "BE-2015", message)
            .hint(format!("check libvirt on that host; 'berth host show {host}' has the reason")));
    }
    if is_confirmed_down(vm) || !stays_down(vm) {
        return Ok(());
    }
    let message = format!("the host of VM {:?} has not yet confirmed that the VM is stopped", vm.meta.name.as_str());
    Err(Error::new(ErrorKind::Precondition, "BE-2015", message).hint("try again in a moment"))
}

/// Release 0.1 rejected all of these changes, with one of two codes. Scripts may still look for them, so a rejection with
/// another code names the earlier one.
pub(super) fn name_earlier_code(mut error: Error, from: &VmSpec, to: &VmSpec) -> Error {
    let is_size_of_unpinned_vm = differs_only_in_live_settings(from, to) && !to.performance.is_pinned();
    let earlier = if is_size_of_unpinned_vm { "BE-2014" } else { "BE-2010" };
    if error.code != earlier {
        error.message = format!("{} ({earlier} in release 0.1)", error.message);
    }
    error
}

/// Whether nothing differs but rules, run settings, CPUs, memory, mobility and the machine of the next start.
pub(super) fn differs_only_in_live_settings(from: &VmSpec, to: &VmSpec) -> bool {
    let VmSpec { rules, run, grace, instance_type, cpus, memory, machine, mobility, .. } = to.clone();
    VmSpec { rules, run, grace, instance_type, cpus, memory, machine, mobility, ..from.clone() } == *to
}

/// Chooses resources on the VM's host, which has its disk.
///
/// Whether the VM is stopped is checked last: a client that gets this rejection knows that the change works once it is.
pub(super) fn resize_stopped(
    view: &Cluster,
    vm: &Vm,
    current: &Assignment,
    spec: VmSpec,
    expect: Precondition,
) -> Result<Body, Error> {
    let name = vm.meta.name.as_str();
    if spec.image != vm.spec.image || !view.allows_guest_change(&vm.spec.guest, &spec.guest) {
        let cds = if view.has_hardware_options() { "" } else { "CDs, " };
        let message = format!(
            "VM {name:?} has a disk already, so its image, {cds}guest system, firmware, TPM and seed format can no \
             longer change"
        );
        return Err(Error::new(ErrorKind::Precondition, "BE-2010", message)
            .hint("create another VM; volumes can be detached here and attached there"));
    }
    if spec.disk_size < vm.spec.disk_size {
        let message = format!("the disk of VM {name:?} has {} and cannot become smaller", vm.spec.disk_size);
        return Err(Error::invalid("BE-1006", message).hint("give at least its present size"));
    }
    let host = view
        .hosts
        .get(&current.host)
        .ok_or_else(|| Error::new(ErrorKind::Internal, "BE-9001", format!("the host of VM {name:?} is unknown")))?;
    let resources = berth_planner::allocate_on_host(view, host, vm, &spec).map_err(|refusal| {
        let message = format!("VM {name:?} keeps its disk on host {}, which {refusal}", host.meta.name);
        Error::new(ErrorKind::Precondition, "BE-2003", message)
            .hint("give a size that fits, or free resources on that host; 'berth host capacity' shows them")
    })?;
    check_stop_confirmed(view, vm)?;
    if !stays_down(vm) {
        let message = format!("VM {name:?} is running, and this change takes effect only while it is stopped");
        return Err(Error::new(ErrorKind::Precondition, "BE-2015", message)
            .hint("add --restart, or stop the VM, change it and start it again; its disk is kept"));
    }
    Ok(Body::ResizeVm { vm: vm.uid(), spec: Box::new(spec), resources: Box::new(resources), expect })
}
