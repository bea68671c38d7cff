//! Attaching and detaching of devices, for both volumes and NICs.
//!
//! A detached device belongs to its VM until the host, after it received the order, reports that the domain no longer
//! has it.

use berth_model::vm::{DetachingDevice, Vm};

use super::{latest_request_count, volume};
use crate::cluster::Cluster;
use crate::outcome::Change;

/// Counts a change that the host must confirm. After a restore from an older backup, the host may know later changes than
/// the state. The new count must be higher than both, or an earlier report would confirm this change.
pub(super) fn bump_plug_count(vm: &mut Vm) {
    let reported = vm.observed.as_ref().map_or(0, |observed| observed.plug_count);
    vm.plug_count = latest_request_count(vm.plug_count, reported).saturating_add(1);
}

/// Counts a change of the attached devices.
pub(super) fn count_device_change(vm: &mut Vm) {
    bump_plug_count(vm);
    vm.meta.generation = vm.meta.generation.next();
}

/// Marks a device as detaching: the VM should not have it any more, but its domain may still have it.
pub(super) fn mark_detaching(vm: &mut Vm, device: DetachingDevice) {
    vm.detaching.push(device);
    vm.detaching.sort_unstable();
}

/// Frees detaching devices that the domain no longer has, if the host has received the last change.
pub(super) fn release_detached_devices(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: &mut Vm) {
    let Some(observed) = vm.observed.as_ref().filter(|observed| observed.plug_count == vm.plug_count) else { return };
    let (kept, gone): (Vec<_>, Vec<_>) =
        vm.detaching.iter().partition(|device| observed.plugged.contains(&device.key()));
    vm.detaching = kept;
    free_detached_volumes(cluster, changes, &gone);
}

/// Frees these volumes. The addresses of NICs are free as soon as no VM has them.
pub(super) fn free_detached_volumes(cluster: &mut Cluster, changes: &mut Vec<Change>, gone: &[DetachingDevice]) {
    for volume in gone.iter().filter_map(|device| device.key().volume()) {
        volume::set_owner(cluster, changes, volume, None, None);
    }
}
