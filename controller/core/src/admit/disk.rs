//! Admission of attaching volumes to VMs.

use berth_model::Name;
use berth_model::volume::{Disk, DiskBus, Volume};
use berth_state::{Body, Cluster};

use super::find::{Target, find_vm, find_volume_by_name};
use super::{hardware, protection, spec};
use crate::error::Error;

/// Request to attach a volume to a VM.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskRequest {
    /// Name of the volume, in the project of the VM.
    pub volume_name: String,
    /// Bus on which the guest sees the disk.
    pub bus: DiskBus,
    /// Whether the guest can only read it.
    pub read_only: bool,
    /// Its serial number in the guest; none means the UID of the volume.
    pub serial: Option<String>,
}

impl DiskRequest {
    fn to_disk(&self, volume: &Volume) -> Result<Disk, Error> {
        let Self { volume_name: _, bus, read_only, serial } = self.clone();
        // The default is not stored, so hosts of every release can attach such a disk.
        let serial = serial.filter(|serial| serial != volume.meta.uid.as_str());
        hardware::check_disk(bus, read_only, serial.as_deref())?;
        Ok(Disk {
            volume: volume.uid(),
            name: volume.meta.name.clone(),
            bus,
            read_only,
            spec: volume.spec.clone(),
            serial,
        })
    }
}

/// Finds the volumes of a new VM. Apply checks whether other VMs use them.
pub(super) fn resolve_disks(view: &Cluster, project: &Name, requested: &[DiskRequest]) -> Result<Vec<Disk>, Error> {
    let disk = |(at, request): (usize, &DiskRequest)| {
        request.to_disk(find_volume_by_name(view, project, &format!("spec.disks[{at}].name"), &request.volume_name)?)
    };
    requested.iter().enumerate().map(disk).collect()
}

pub fn attach_disk(view: &Cluster, target: &Target, requested: &DiskRequest) -> Result<Body, Error> {
    let vm = find_vm(view, target)?;
    let volume = find_volume_by_name(view, &vm.meta.project, "disk.name", &requested.volume_name)?;
    let disk = requested.to_disk(volume)?;
    let is_present = vm.spec.disks.iter().any(|disk| disk.volume == volume.uid());
    if !is_present && volume.holder.is_none_or(|holder| holder == vm.uid()) {
        let mut spec = vm.spec.clone();
        spec.disks.push(disk.clone());
        spec::check_device_budget(&spec)?;
        protection::check_volume(view, vm, volume, volume.storage.pool_name())?;
    }
    let Disk { volume, bus, read_only, serial, .. } = disk;
    Ok(Body::AttachDisk { vm: vm.uid(), volume, bus, read_only, serial, expect: target.precondition() })
}

pub fn detach_disk(view: &Cluster, target: &Target, volume: &str) -> Result<Body, Error> {
    let vm = find_vm(view, target)?;
    let volume = find_volume_by_name(view, &vm.meta.project, "volume", volume)?;
    Ok(Body::DetachDisk { vm: vm.uid(), volume: volume.uid(), expect: target.precondition() })
}
