//! Keeps the record of a boot disk in step with its VM.

use berth_model::VolumeUid;
use berth_model::vm::{Vm, VmSpec};
use berth_model::volume::Volume;

use super::{copy, find_volume};
use crate::apply::vm::find_undeleted_vm;
use crate::claims::{self, Operation};
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

/// Checks what a new spec means for the boot disk. Changes nothing.
pub(in crate::apply) fn check_spec_change(cluster: &Cluster, vm: &Vm, spec: &VmSpec) -> Result<(), Rejection> {
    if !cluster.has_storage_jobs() || (spec.disk_size, &spec.image) == (vm.spec.disk_size, &vm.spec.image) {
        return Ok(());
    }
    let uid = VolumeUid(vm.meta.uid);
    claims::check(cluster.claim_on_volume(uid), Operation::DiskChange)?;
    if cluster.volumes.contains_key(&uid) && (spec.image != vm.spec.image || spec.disk_size < vm.spec.disk_size) {
        return Err(Rejection::InvalidVmState {
            name: vm.meta.name.to_string(),
            action: "changed in this way".into(),
            reason: "its boot disk exists, and can neither shrink nor get another image".into(),
        });
    }
    copy::check_growth(cluster, &find_volume(cluster, uid, Precondition::default())?, spec.disk_size)
}

/// Gives the record of the boot disk, if it has one, the size and the limits in the VM's spec.
pub(in crate::apply) fn follow_size(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: &Vm) {
    let stored = cluster.volumes.get(&VolumeUid(vm.meta.uid));
    if let Some(volume) = stored {
        let mut followed = Volume::clone(volume);
        followed.spec.size = vm.spec.disk_size;
        if cluster.has_site_networks() {
            followed.spec.limits = vm.spec.guest.hardware.boot_limits;
        }
        if followed.spec != volume.spec {
            cluster.put_volume(changes, followed);
            super::grow_in_group(cluster, changes, VolumeUid(vm.meta.uid));
        }
    }
}

pub(super) fn protect(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VolumeUid,
    is_protected: bool,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let before = find_volume(cluster, uid, expect)?;
    let mut volume = before.clone();
    if let Some(vm) = volume.holder.filter(|_| volume.is_boot_disk()) {
        // The host of a deleted VM may have removed the file already.
        find_undeleted_vm(cluster, vm, Precondition::default())?;
        volume.storage.is_retained = is_protected;
    }
    if is_protected {
        volume.meta.labels.insert(Volume::DELETE_PROTECTION_LABEL.into(), "true".into());
    } else {
        volume.meta.labels.remove(Volume::DELETE_PROTECTION_LABEL);
    }
    if volume != before {
        cluster.put_volume(changes, volume);
    }
    Ok(Outcome::Volume(uid))
}
