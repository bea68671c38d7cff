//! Attaches and detaches devices of a running VM, one step at a time.
//!
//! The ledger says which devices a VM should have, and its domain shows which it has. Detaching is only a request to the
//! guest, which may take its time or ignore it: the request is repeated, and the guest reported as overdue, until the
//! domain no longer shows the device or the device is desired again. A new kind of device needs a variant of [`Device`],
//! [`DeviceKey`] and [`ObservedDevice`].

use std::collections::{BTreeMap, BTreeSet};

use berth_model::network::MacAddress;
use berth_model::session::{DesiredVm, PlacedVm};
use berth_model::vm::{DeviceKey, TableCache};
use berth_model::{Bytes, Millis, VmUid, VolumeUid};

use crate::backend::ObservedDomain;
use crate::clock::BootTime;
use crate::device::{Device, LiveSettings, ObservedDevice};
use crate::step::{DiskLocations, Step};

/// Interval of detach requests: QEMU rejects a second request within some seconds.
pub const DETACH_RETRY_INTERVAL: Millis = Millis::seconds(10);
/// After this time, a device that the guest has not released is reported as overdue. A cooperating guest needs seconds.
pub const DETACH_OVERDUE_AFTER: Millis = Millis::seconds(60);

/// Times of a request to a guest that is repeated until it succeeds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RepeatedRequest {
    /// Time of the first request; a grace period starts here.
    pub first: BootTime,
    /// Time of the latest request.
    pub last: BootTime,
}

/// What the daemon did about the devices of one VM since it started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HotplugState {
    /// When the guest was asked to release devices that it still has.
    pub detaching: BTreeMap<DeviceKey, RepeatedRequest>,
    /// The latest request for a device that is desired again. A request cannot be taken back, so the guest may still obey it.
    pub withdrawn_request: Option<BootTime>,
    /// Devices that the last step attached; empty after the next scan.
    pub attaching: BTreeSet<DeviceKey>,
    /// Devices whose settings were applied, with these settings. The settings of other devices are unknown.
    pub applied_settings: BTreeMap<DeviceKey, Device>,
    /// The size that the boot disk is known to have.
    pub boot_size: Option<Bytes>,
    /// Reason and message of the last failed step for a device.
    pub last_error: Option<(String, String)>,
}

impl HotplugState {
    /// Whether the device was or is being attached to the VM, and no scan has shown otherwise.
    pub(crate) fn may_have(&self, device: DeviceKey) -> bool {
        self.attaching.contains(&device) || self.applied_settings.contains_key(&device)
    }

    /// The volumes for which [`Self::may_have`] holds.
    pub(crate) fn possible_volumes(&self) -> impl Iterator<Item = VolumeUid> {
        self.attaching.iter().chain(self.applied_settings.keys()).filter_map(DeviceKey::volume)
    }

    /// Processes a scan: drops devices that are gone, and requests to detach devices that should stay after all.
    pub(crate) fn observe(&mut self, desired: &[Device], observed: &[ObservedDevice]) {
        let is_present = |key: &DeviceKey| observed.iter().any(|device| device.key() == *key);
        self.attaching.clear();
        self.applied_settings.retain(|key, _| is_present(key));
        self.withdrawn_request = self.latest_withdrawn_request(desired, observed);
        self.detaching
            .retain(|key, _| observed.iter().any(|device| device.key() == *key && !is_desired(desired, device)));
        if desired.len() == observed.len() && observed.iter().all(|device| is_desired(desired, device)) {
            self.last_error = None;
        }
    }

    fn latest_withdrawn_request(&self, desired: &[Device], observed: &[ObservedDevice]) -> Option<BootTime> {
        let staying = observed.iter().filter(|device| is_desired(desired, device));
        let requests = staying.filter_map(|device| self.detaching.get(&device.key()));
        requests.map(|request| request.last).chain(self.withdrawn_request).max()
    }
}

fn is_desired(desired: &[Device], observed: &ObservedDevice) -> bool {
    desired.iter().any(|device| device.as_observed() == *observed)
}

/// The first device that the VM has but should not have.
pub(crate) fn device_to_detach(desired: &[Device], observed: &[ObservedDevice]) -> Option<DeviceKey> {
    observed.iter().find(|device| !is_desired(desired, device)).map(ObservedDevice::key)
}

/// What to do next about the devices of a running VM.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct NextStep {
    pub(crate) step: Option<Step>,
    /// When to plan again even if nothing happens.
    pub(crate) wake_at: Option<BootTime>,
    /// A device that the guest has not released in time.
    pub(crate) overdue_device: Option<DeviceKey>,
}

/// Decides the next step towards the desired devices. Detaching comes first, because an old device may block a new one.
pub(crate) fn next_step(
    vm: VmUid,
    desired: &[Device],
    observed: &[ObservedDevice],
    history: &HotplugState,
    locations: &DiskLocations,
    table_cache: TableCache,
    now: BootTime,
) -> NextStep {
    // Until then the devices are not settled, which keeps the VM from migrating: the target would get a device that the
    // guest has released.
    let settled_at = history.latest_withdrawn_request(desired, observed).map(|at| at.plus(DETACH_RETRY_INTERVAL));
    let mut next = NextStep { wake_at: settled_at.filter(|at| now < *at), ..NextStep::default() };
    for device in observed.iter().filter(|device| !is_desired(desired, device)) {
        let key = device.key();
        let Some(requested_at) = history.detaching.get(&key) else {
            return NextStep { step: Some(Step::Unplug { vm, device: key }), ..next };
        };
        if now >= requested_at.first.plus(DETACH_OVERDUE_AFTER) {
            next.overdue_device.get_or_insert(key);
        }
        let again = requested_at.last.plus(DETACH_RETRY_INTERVAL);
        if now >= again {
            return NextStep { step: Some(Step::Unplug { vm, device: key }), ..next };
        }
        next.wake_at = Some(next.wake_at.map_or(again, |current: BootTime| current.min(again)));
    }
    let is_present = |device: &&Device| observed.iter().any(|current| current.key() == device.key());
    if let Some(missing) = desired.iter().find(|device| !is_present(device)) {
        next.step =
            Some(Step::Plug { vm, device: Box::new(missing.clone()), locations: locations.clone(), table_cache });
        return next;
    }
    let is_as_desired =
        |device: &&Device| !device.is_adjustable() || history.applied_settings.get(&device.key()) == Some(*device);
    let is_plugged = |device: &&Device| observed.contains(&device.as_observed());
    let others: Vec<Device> =
        desired.iter().filter(is_plugged).filter(|device| !is_as_desired(device)).cloned().collect();
    if !others.is_empty() {
        next.step = Some(Step::Adjust { vm, devices: others, boot_size: None, locations: locations.clone() });
    }
    next
}

/// In a volume group, a start must not wait for the host that enlarges volumes. So the disk may be smaller than desired.
pub(crate) fn grows_while_running(volume: VolumeUid, locations: &DiskLocations) -> bool {
    locations.get(&volume).is_some_and(|location| location.pool.kind.is_group())
}

/// A scan cannot tell the size. The growth of a running VM counts as a change of its devices, so most VMs need no step.
pub(crate) fn next_growth(desired: &DesiredVm, state: &HotplugState, locations: &DiskLocations) -> Option<Step> {
    let (vm, boot_size) = (desired.placed.vm, Some(desired.placed.disk_size));
    let is_due =
        (desired.plug_count > 0 || grows_while_running(VolumeUid(vm.0), locations)) && state.boot_size != boot_size;
    is_due.then(|| Step::Adjust { vm, devices: Vec::new(), boot_size, locations: locations.clone() })
}

pub(crate) fn next_tuning(vm: &PlacedVm, observed: &ObservedDomain) -> Option<Step> {
    let mut settings = LiveSettings::of(vm);
    // A NIC that the guest has not released yet stays as it is.
    let is_leaving = |mac: &&MacAddress| vm.nics.iter().all(|nic| nic.address.mac != **mac);
    settings.down_links.extend(observed.live_settings.down_links.iter().filter(is_leaving));
    (settings != observed.live_settings).then_some(Step::Tune { vm: vm.vm, settings })
}

#[cfg(test)]
mod tests {
    use berth_model::Bytes;
    use berth_model::testing::{empty_volume_spec, name, vm_uid, volume_uid};
    use berth_model::vm::GuestDns;

    use berth_model::volume::{Disk, DiskBus};

    use super::*;

    fn disk(number: u128) -> Device {
        let (volume, name) = (volume_uid(number), name("data"));
        Device::Disk(Disk {
            volume,
            name,
            bus: DiskBus::Virtio,
            read_only: false,
            serial: None,
            spec: empty_volume_spec(Bytes::gib(1)),
        })
    }

    fn nic(number: u8) -> Device {
        let (each_nic, name_text) = (crate::testing::desired_nic(number), name("web"));
        let nic = each_nic.to_host_nic(vm_uid(1), &name_text, &GuestDns::default(), 1);
        Device::Nic(each_nic.network, nic, berth_model::vm::NicModel::Virtio)
    }

    fn seconds_after_boot(seconds: u64) -> BootTime {
        BootTime::from_millis(seconds * 1000)
    }

    fn next_step_at(
        desired: &[Device],
        observed: &[ObservedDevice],
        history: &HotplugState,
        seconds: u64,
    ) -> Option<Step> {
        next_step(
            vm_uid(1),
            desired,
            observed,
            history,
            &DiskLocations::new(),
            TableCache::COMPLETE,
            seconds_after_boot(seconds),
        )
        .step
    }

    #[test]
    fn missing_device_is_attached_and_others_adjusted_once() {
        let (one, two) = (disk(1), disk(2));
        let desired = [one.clone(), two.clone()];
        let mut history = HotplugState::default();
        let plug = Step::Plug {
            vm: vm_uid(1),
            device: Box::new(two.clone()),
            locations: DiskLocations::new(),
            table_cache: TableCache::COMPLETE,
        };
        assert_eq!(next_step_at(&desired, &[one.as_observed()], &history, 0), Some(plug));
        let both = [one.as_observed(), two.as_observed()];
        history.applied_settings.insert(two.key(), two.clone());
        let adjust = Step::Adjust {
            vm: vm_uid(1),
            devices: vec![one.clone()],
            boot_size: None,
            locations: DiskLocations::new(),
        };
        assert_eq!(next_step_at(&desired, &both, &history, 0), Some(adjust));
        history.applied_settings.insert(one.key(), one);
        assert_eq!(next_step_at(&desired, &both, &history, 0), None);
    }

    #[test]
    fn detach_is_retried_and_reported_as_overdue() {
        let one = disk(1);
        let (observed, unplug) = ([one.as_observed()], Some(Step::Unplug { vm: vm_uid(1), device: one.key() }));
        let mut history = HotplugState::default();
        assert_eq!(next_step_at(&[], &observed, &history, 0), unplug);
        history
            .detaching
            .insert(one.key(), RepeatedRequest { first: seconds_after_boot(0), last: seconds_after_boot(55) });
        assert_eq!(next_step_at(&[], &observed, &history, 56), None);
        let waits = next_step(
            vm_uid(1),
            &[],
            &observed,
            &history,
            &DiskLocations::new(),
            TableCache::COMPLETE,
            seconds_after_boot(61),
        );
        assert_eq!(
            (waits.step, waits.wake_at, waits.overdue_device),
            (None, Some(seconds_after_boot(65)), Some(one.key()))
        );
        assert_eq!(next_step_at(&[], &observed, &history, 65), unplug);
        history.observe(&[one], &observed);
        assert!(history.detaching.is_empty(), "a device that is desired again is not detached");
    }

    #[test]
    fn attached_nic_is_not_adjusted() {
        let (one, two) = (nic(1), nic(2));
        let history = HotplugState::default();
        let plug = Step::Plug {
            vm: vm_uid(1),
            device: Box::new(two.clone()),
            locations: DiskLocations::new(),
            table_cache: TableCache::COMPLETE,
        };
        assert_eq!(next_step_at(&[one.clone(), two.clone()], &[one.as_observed()], &history, 0), Some(plug));
        assert_eq!(
            next_step_at(&[one.clone(), two.clone()], &[one.as_observed(), two.as_observed()], &history, 0),
            None
        );
        let unplug = Step::Unplug { vm: vm_uid(1), device: one.key() };
        assert_eq!(
            next_step_at(std::slice::from_ref(&two), &[one.as_observed(), two.as_observed()], &history, 0),
            Some(unplug)
        );
    }

    #[test]
    fn changed_device_is_detached_first() {
        let Device::Disk(disk) = disk(1) else { unreachable!() };
        let other = Device::Disk(Disk { read_only: true, ..disk.clone() });
        let observed = [Device::Disk(disk).as_observed()];
        let unplug = Step::Unplug { vm: vm_uid(1), device: other.key() };
        assert_eq!(next_step_at(&[other], &observed, &HotplugState::default(), 0), Some(unplug));
    }
}
