//! What happens to volumes that do not tie their VM to their host, when the VM is placed or deleted.

use berth_model::host::Host;
use berth_model::storage::{Job, JobAction, VolumeRole};
use berth_model::vm::Vm;
use berth_model::volume::Volume;
use berth_model::{HostUid, Meta, VolumeUid};

use super::copy::{self, CopyRequest};
use super::{derive_uid, job, refused};
use crate::{Change, Cluster, Rejection};

/// Has the name of the VM that had the disk.
const FORMER_BOOT_DISK_LABEL: &str = "berth.dev/former-boot-disk-of";
/// Has the name of the volume that had the file.
const FORMER_VOLUME_LABEL: &str = "berth.dev/former-copy-of";

/// Gives the boot disk of a VM on a dead host a record, so that the VM returns to it if the host does so first.
pub(in crate::apply) fn record_boot_disk(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: &Vm) {
    let has_record = cluster.volumes.contains_key(&VolumeUid(vm.meta.uid));
    // A daemon of release 0.1 has reported no pools, and knows only files with the UID of their VM.
    let has_pools =
        vm.assignment.as_ref().is_some_and(|placed| cluster.storage.pools_on_hosts.contains_key(&placed.host));
    if cluster.remembers_evictions() && has_pools && !has_record && !vm.meta.is_deleting() {
        let boot_disk = cluster.boot_disk(vm).into_owned();
        cluster.put_volume(changes, boot_disk);
    }
}

/// Prepares the volumes that a VM has on other hosts for its placement on this one. Changes nothing if it fails.
pub(in crate::apply) fn bring_along(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    vm: &Vm,
    host: HostUid,
) -> Result<(), Rejection> {
    let elsewhere = cluster.stored_volumes_of(vm).filter(|volume| volume.host.is_some_and(|own| own != host));
    let (abandoned, copies): (Vec<_>, Vec<_>) = elsewhere.cloned().partition(|volume| cluster.is_abandoned(volume));
    if !copies.is_empty() {
        start_move(cluster, changes, vm, host, &copies)?;
    }
    for boot_disk in abandoned {
        replace_boot_disk(cluster, changes, vm, boot_disk);
    }
    Ok(())
}

/// The host does not start a VM that has a job.
fn start_move(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    vm: &Vm,
    host: HostUid,
    copies: &[Volume],
) -> Result<(), Rejection> {
    let uid = derive_uid(vm.meta.uid, &format!("placement after {}", cluster.revision), 0);
    let description = format!("move the disks of VM {} to its host", vm.meta.name);
    let new = job::new(cluster, uid, &vm.meta.project, JobAction::Move { class: None }, description);
    let mut job = Job { host: Some(host), vm: Some(vm.uid()), ..new };
    let mut requests = Vec::new();
    for volume in copies {
        let file = cluster.volume_file(volume).ok_or_else(|| refused("a volume on a host has a file"))?;
        requests.push(CopyRequest { target_volume: Some(volume.uid()), ..CopyRequest::of(file, Some(volume.uid())) });
    }
    copy::plan(cluster, &mut job, requests)?;
    job::start(cluster, changes, job).map(drop)
}

/// Makes the boot disk a free volume, and lets the next host create a new one.
fn replace_boot_disk(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: &Vm, old: Volume) {
    let mut new = Volume { host: None, ..old.clone() };
    // Another name, because the VM may return to the host of the old file.
    new.storage.file = Some(derive_uid(vm.meta.uid, &format!("boot disk after {}", cluster.revision), 0));
    (new.storage.provenance, new.storage.is_standalone, new.storage.tree) = (None, false, None);
    new.meta.created_at = cluster.last_entry_time;
    cluster.put_volume(changes, new);
    keep_former_disk(cluster, changes, vm, old);
}

/// Makes a free volume of a file that a VM has left on a dead host. `old` is the VM's volume as it was with that file.
pub(in crate::apply) fn keep_former_disk(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: &Vm, old: Volume) {
    let Some(mut host) = old.host.and_then(|host| cluster.hosts.get(&host)).map(|host| Host::clone(host)) else {
        return;
    };
    let file = old.storage.file.unwrap_or(old.meta.uid);
    let uid = Cluster::former_boot_disk_uid(file);
    let (prefix, role, label, owner) = if old.meta.uid == vm.meta.uid {
        let prefix = Cluster::former_boot_disk_prefix(vm.uid()).to_string();
        (prefix, VolumeRole::FormerBootDisk(vm.uid()), FORMER_BOOT_DISK_LABEL, &vm.meta.name)
    } else {
        (format!("former-{}", old.meta.uid), VolumeRole::Plain, FORMER_VOLUME_LABEL, &old.meta.name)
    };
    let name = format!("{prefix}-{}", cluster.revision).parse().expect("a UID and a revision are valid in a name");
    let mut meta = Meta::new(vm.meta.project.clone(), name, uid.0, cluster.last_entry_time);
    meta.labels.insert(label.into(), owner.to_string());
    let mut former = Volume { meta, holder: None, ..old };
    (former.storage.file, former.storage.role) = (Some(file), role);
    cluster.put_volume(changes, former);
    // If the host returns, its old guest may still write to it.
    for eviction in host.evictions.iter_mut().filter(|eviction| eviction.vm == vm.uid()) {
        eviction.volumes.push(uid);
    }
    cluster.put_host(changes, host);
}

/// After a failed move to the host of their VM, the copies stay where they are, and the VM is placed again.
pub(super) fn give_up_move(cluster: &mut Cluster, changes: &mut Vec<Change>, job: &Job) {
    let Some(vm) = job.vm.and_then(|vm| cluster.vms.get(&vm)) else { return };
    let (uid, power, host) = (vm.uid(), vm.power, vm.assignment.as_ref().map(|assignment| assignment.host));
    let is_left_behind = |volume: &&Volume| {
        volume.storage.role == VolumeRole::UnusedCopy && host.is_some() && volume.host.is_some() && volume.host != host
    };
    let copies: Vec<Volume> = cluster.stored_volumes_of(vm).filter(is_left_behind).cloned().collect();
    if copies.is_empty() {
        return;
    }
    for mut copy in copies {
        copy.storage.role = VolumeRole::Plain;
        cluster.put_volume(changes, copy);
    }
    job::end_placement(cluster, changes, uid, false);
    // It has not run, so even a VM that runs only once may still start.
    let waiting = Vm { power, evicted_run: None, ..Vm::clone(&cluster.vms[&uid]) };
    cluster.put_vm(changes, |_| waiting);
}

/// One that is protected, that a job reads, or that has become the boot disk of an orphan, stays.
pub(in crate::apply) fn delete_former_boot_disks(cluster: &mut Cluster, changes: &mut Vec<Change>, vm: &Vm) {
    for former in cluster.former_boot_disks(vm) {
        let is_taken = cluster.is_boot_disk_of_orphan(&former, vm.uid());
        if former.is_delete_protected() || cluster.claim_on_volume(former.uid()).is_some() || is_taken {
            continue;
        }
        cluster.remove_volume(changes, former.uid());
        if let Some(file) = cluster.volume_file(&former) {
            job::delete_file(cluster, changes, &vm.meta.project, file);
        }
    }
}
