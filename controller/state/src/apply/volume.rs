//! Commands about volumes (invariant: One writer per volume).
//!
//! A volume belongs to a VM from the command that attaches it until the VM is gone, or until its host, after it
//! received the order to detach the volume, reports that the domain no longer has it.

use std::collections::{BTreeMap, BTreeSet};

use berth_model::host::{Eviction, Host};
use berth_model::storage::VolumeRole;
use berth_model::vm::{DetachingDevice, Vm};
use berth_model::volume::{Disk, DiskBus, IoLimits, Volume, VolumeSpec};
use berth_model::{Bytes, Epoch, HostUid, Meta, Name, Stamp, Timestamp, VmUid, VolumeUid};

use super::{check_revision, hotplug, storage, table_cache, vm};
use crate::claims::{self, Operation};
use crate::cluster::Cluster;
use crate::command::Precondition;
use crate::outcome::{Change, Outcome, Rejection};

pub(super) struct NewVolume<'a> {
    pub(super) uid: VolumeUid,
    pub(super) project: &'a Name,
    pub(super) name: &'a Name,
    pub(super) labels: &'a BTreeMap<String, String>,
    pub(super) annotations: &'a BTreeMap<String, String>,
    pub(super) spec: &'a VolumeSpec,
}

pub(super) fn create(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    new: &NewVolume<'_>,
) -> Result<Outcome, Rejection> {
    let taken = |kind: &str, name: String| Err(Rejection::NameTaken { kind: kind.into(), name });
    if cluster.is_volume_name_taken(new.project, new.name, new.uid) {
        return taken("volume", new.name.to_string());
    }
    // A host distinguishes the files of VMs and of volumes only by UID.
    if cluster.volumes.contains_key(&new.uid) || cluster.vms.contains_key(&VmUid(new.uid.0)) {
        return taken("volume uid", new.uid.to_string());
    }
    let meta = Meta {
        labels: new.labels.clone(),
        annotations: new.annotations.clone(),
        ..Meta::new(new.project.clone(), new.name.clone(), new.uid.0, at)
    };
    cluster.put_volume(changes, Volume::new(meta, new.spec.clone()));
    Ok(Outcome::Volume(new.uid))
}

fn find_volume(cluster: &Cluster, uid: VolumeUid, expect: Precondition) -> Result<Volume, Rejection> {
    let existing = cluster
        .volumes
        .get(&uid)
        .ok_or_else(|| Rejection::NotFound { kind: "volume".into(), name: uid.to_string() })?;
    check_revision("volume", &existing.meta.name, existing.meta.revision, expect)?;
    Ok(Volume::clone(existing))
}

fn volume_rejection(volume: &Volume, action: &str, reason: String) -> Rejection {
    Rejection::VolumeOperationRejected { name: volume.meta.name.to_string(), action: action.into(), reason }
}

pub(super) fn volume_in_use_error(cluster: &Cluster, volume: &Volume, holder: VmUid) -> Rejection {
    let by = cluster.vms.get(&holder).map_or_else(|| holder.to_string(), |vm| vm.meta.name.to_string());
    Rejection::VolumeInUse { name: volume.meta.name.to_string(), used_by: by }
}

/// Enlarges a volume or changes its limits, also in the spec of the VM that has it, so that its host is notified.
pub(super) fn update(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VolumeUid,
    size: Option<Bytes>,
    limits: Option<IoLimits>,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let current = find_volume(cluster, uid, expect)?;
    let spec = VolumeSpec {
        size: size.unwrap_or(current.spec.size),
        limits: limits.unwrap_or(current.spec.limits),
        source: current.spec.source.clone(),
    };
    if spec == current.spec {
        return Ok(Outcome::Volume(uid));
    }
    if spec.size < current.spec.size {
        let reason = format!("it has {}, and a smaller disk would lose data", current.spec.size);
        return Err(volume_rejection(&current, &format!("made {} large", spec.size), reason));
    }
    if current.is_boot_disk() {
        return Err(volume_rejection(
            &current,
            "changed",
            "it is a boot disk, whose size is a setting of its VM".into(),
        ));
    }
    if let Some(holder) = current.holder {
        claims::check(cluster.claims_on_vm(holder), Operation::Change)?;
    }
    let more = spec.size.saturating_sub(current.spec.size);
    if cluster.has_storage_jobs() {
        storage::check_growth(cluster, &current, spec.size)?;
    } else if let Some(host) = current.host.and_then(|host| cluster.hosts.get(&host)) {
        let free = cluster.free_for_volumes(host);
        if more > free {
            let reason = format!("host {} has {free} left for volumes", host.meta.name);
            return Err(volume_rejection(&current, &format!("made {} large", spec.size), reason));
        }
    }
    let mut volume = Volume { spec, ..current };
    volume.meta.generation = volume.meta.generation.next();
    let (holder, spec) = (volume.holder, volume.spec.clone());
    cluster.put_volume(changes, volume);
    if more.0 > 0 {
        storage::grow_in_group(cluster, changes, uid);
    }
    let vm = holder.and_then(|holder| cluster.vms.get(&holder)).map(|vm| Vm::clone(vm));
    if let Some(mut vm) = vm
        && let Some(disk) = vm.spec.disks.iter_mut().find(|disk| disk.volume == uid)
    {
        disk.spec = spec;
        table_cache::book(cluster, &mut vm);
        cluster.put_vm(changes, |_| vm);
    }
    Ok(Outcome::Volume(uid))
}

/// Deletes a volume. A file at the default location is removed like an evicted VM, which daemons of every release do: by
/// an entry that stays until the host reports it gone. Other files are removed by a job.
pub(super) fn delete(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VolumeUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let current = find_volume(cluster, uid, expect)?;
    if let Some(holder) = current.holder {
        return Err(volume_in_use_error(cluster, &current, holder));
    }
    claims::check(cluster.claim_on_volume(uid), Operation::Deletion)?;
    if current.is_delete_protected() && cluster.has_storage_jobs() {
        let reason = "it is protected; 'berth volume unprotect' removes the protection";
        return Err(volume_rejection(&current, "deleted", reason.into()));
    }
    if let Some(host) = cluster.writer_against_deletion(&current) {
        let name = &host.meta.name;
        let reason = if cluster.has_orphan_on_kept_disk(host, current.uid()) {
            format!("it is the boot disk of an orphan on host {name}; adopt or remove that, see 'berth host orphans'")
        } else if let Some(cause) = cluster.describe_known_user(&current) {
            format!("it {cause}")
        } else {
            format!("a VM that ran on host {name} may still write to it; wait until the host reports again")
        };
        return Err(volume_rejection(&current, "deleted", reason));
    }
    if let Some(file) = cluster.volume_file(&current).filter(|_| !current.storage.is_at_default_location()) {
        storage::delete_file(cluster, changes, &current.meta.project, file);
    } else if let Some(host) = current.host.and_then(|host| cluster.hosts.get(&host).cloned()) {
        let incarnation = cluster.info.map_or_default(|info| info.incarnation);
        let stamp = Stamp { incarnation, epoch: Epoch(cluster.revision.next().0) };
        let mut host = Host::clone(&host);
        match host.evictions.iter_mut().find(|eviction| eviction.vm.0 == uid.0 && !eviction.is_for_volume()) {
            // It was the boot disk of a VM that the host has yet to remove.
            Some(of_vm) if cluster.has_volumes_like_claims() => of_vm.with_disk = true,
            _ => host.evictions.push(Eviction::for_volume(uid, stamp)),
        }
        host.evictions.sort_by_key(|current| current.vm);
        cluster.put_host(changes, host);
    }
    cluster.remove_volume(changes, uid);
    Ok(Outcome::Volume(uid))
}

/// Request of a VM for a volume.
#[derive(Clone, Copy)]
pub(super) struct DiskRequest<'a> {
    pub(super) volume: VolumeUid,
    pub(super) bus: DiskBus,
    pub(super) read_only: bool,
    pub(super) serial: Option<&'a String>,
}

pub(super) fn attach(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    request: DiskRequest<'_>,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let DiskRequest { volume: volume_uid, bus, read_only, serial } = request;
    let mut vm = Vm::clone(&*vm::find_undeleted_vm(cluster, uid, expect)?);
    if let Some(disk) = vm.spec.disks.iter().find(|disk| disk.volume == volume_uid) {
        if (disk.bus, disk.read_only, disk.serial.as_ref()) == (bus, read_only, serial) {
            return Ok(Outcome::Vm(uid));
        }
        let volume = find_volume(cluster, volume_uid, Precondition::default())?;
        return Err(volume_rejection(
            &volume,
            "attached in another way",
            format!("VM {} has it; detach it first", vm.meta.name),
        ));
    }
    claims::check(cluster.claims_on_vm(uid), Operation::DiskChange)?;
    let disk = disk_from_volume(cluster, uid, &vm.meta.project, request)?;
    if bus == DiskBus::Sata {
        super::power::check_confirmed_down(&vm, "given a SATA disk")?;
    }
    vm.spec.disks.push(disk);
    super::hardware::check_change(cluster, &vm, &vm.spec)?;
    if let Some(excess) = vm.spec.exceeded_machine_limit() {
        let (name, reason) = (vm.meta.name.to_string(), excess.to_string());
        return Err(Rejection::InvalidVmState { name, action: "given another volume".into(), reason });
    }
    let host = vm.assignment.as_ref().map(|assignment| assignment.host);
    if let Some(target) = host.and_then(|host| cluster.hosts.get(&host)) {
        // Only the new volume can be an obstacle, because the others are already stored there.
        if let Some(obstacle) = cluster.volume_obstacle(&vm, target) {
            let volume = find_volume(cluster, volume_uid, Precondition::default())?;
            let reason = format!("the VM's host {} {obstacle}", target.meta.name);
            return Err(volume_rejection(&volume, &format!("attached to VM {}", vm.meta.name), reason));
        }
    }
    vm.detaching.retain(|assignment| *assignment != DetachingDevice::Disk(volume_uid));
    hotplug::count_device_change(&mut vm);
    table_cache::book(cluster, &mut vm);
    set_owner(cluster, changes, volume_uid, Some(uid), host);
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

pub(super) fn detach(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VmUid,
    volume: VolumeUid,
    expect: Precondition,
) -> Result<Outcome, Rejection> {
    let mut vm = Vm::clone(&*vm::find_undeleted_vm(cluster, uid, expect)?);
    if vm.detaching.contains(&DetachingDevice::Disk(volume)) {
        return Ok(Outcome::Vm(uid));
    }
    let Some(at) = vm.spec.disks.iter().position(|disk| disk.volume == volume) else {
        let name =
            cluster.volumes.get(&volume).map_or_else(|| volume.to_string(), |stored| stored.meta.name.to_string());
        return Err(Rejection::NotFound { kind: format!("disk of VM {}", vm.meta.name), name });
    };
    claims::check(cluster.claims_on_vm(uid), Operation::DiskChange)?;
    if vm.spec.disks[at].bus == DiskBus::Sata {
        super::power::check_confirmed_down(&vm, "changed to lose a SATA disk")?;
    }
    vm.spec.disks.remove(at);
    hotplug::count_device_change(&mut vm);
    if vm.assignment.is_some() {
        hotplug::mark_detaching(&mut vm, DetachingDevice::Disk(volume));
    } else {
        set_owner(cluster, changes, volume, None, None);
    }
    cluster.put_vm(changes, |_| vm);
    Ok(Outcome::Vm(uid))
}

/// Returns the volume as a disk of this VM, if no other VM has it.
fn disk_from_volume(cluster: &Cluster, vm: VmUid, project: &Name, request: DiskRequest<'_>) -> Result<Disk, Rejection> {
    let volume = find_volume(cluster, request.volume, Precondition::default())?;
    if volume.meta.project != *project {
        return Err(Rejection::NotFound { kind: "volume".into(), name: volume.meta.name.to_string() });
    }
    claims::check(cluster.claim_on_volume(request.volume), Operation::DiskChange)?;
    match volume.holder {
        Some(holder) if holder != vm || volume.is_boot_disk() => Err(volume_in_use_error(cluster, &volume, holder)),
        Some(_) | None => Ok(Disk {
            volume: request.volume,
            name: volume.meta.name,
            bus: request.bus,
            read_only: request.read_only,
            serial: request.serial.cloned(),
            spec: volume.spec,
        }),
    }
}

/// Disks of a new VM with the current specs of their volumes. Changes nothing yet.
pub(super) fn disks_of_new_vm(
    cluster: &Cluster,
    vm: VmUid,
    project: &Name,
    requested: &[Disk],
) -> Result<Vec<Disk>, Rejection> {
    let mut listed = BTreeSet::new();
    let disk = |disk: &Disk| {
        let request =
            DiskRequest { volume: disk.volume, bus: disk.bus, read_only: disk.read_only, serial: disk.serial.as_ref() };
        let disk = disk_from_volume(cluster, vm, project, request)?;
        if listed.insert(disk.volume) {
            return Ok(disk);
        }
        Err(Rejection::VolumeInUse { name: disk.name.to_string(), used_by: "the same VM, which lists it twice".into() })
    };
    requested.iter().map(disk).collect()
}

/// Sets the VM that has a volume. `host` is where the volume is stored from now on, unless it already has a host
/// or its pool is shared.
pub(super) fn set_owner(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    uid: VolumeUid,
    holder: Option<VmUid>,
    host: Option<HostUid>,
) {
    if let Some(stored) = cluster.volumes.get(&uid) {
        let is_local = !cluster.is_shared_pool(stored.storage.pool_name());
        let mut volume = Volume { holder, host: stored.host.or(host).filter(|_| is_local), ..Volume::clone(stored) };
        volume.storage.next_host = None;
        let is_used = match volume.storage.role {
            VolumeRole::UnusedCopy => host.is_some() && volume.host == host,
            VolumeRole::FormerBootDisk(_) => holder.is_some(),
            VolumeRole::Plain | VolumeRole::OrdinaryBootDisk => false,
        };
        if is_used {
            volume.storage.role = VolumeRole::Plain;
        }
        if volume != **stored {
            cluster.put_volume(changes, volume);
        }
    }
}

/// Checks whether an orphan can get back the volumes that its host reports. Changes nothing.
///
/// The state may come from a backup that is older than a volume. Then the volume is created again from the host's
/// report. If the backup is from before the volume had a host, it may have been created on another host since. Then
/// that one is the volume, and the orphan's file is unknown to the cluster.
pub(super) fn check_readopt(
    cluster: &Cluster,
    vm: VmUid,
    host: HostUid,
    project: &Name,
    disks: &[Disk],
) -> Result<(), Rejection> {
    for disk in disks {
        match cluster.volumes.get(&disk.volume) {
            Some(volume) => {
                if let Some(holder) = volume.holder.filter(|holder| *holder != vm) {
                    return Err(volume_in_use_error(cluster, volume, holder));
                }
                // A job that fails removes the volume that it was filling.
                if volume.holder.is_none() && cluster.remembers_evictions() {
                    claims::check(cluster.claim_on_volume(disk.volume), Operation::Job)?;
                }
                if let Some(other_host) = volume.host.filter(|other_host| *other_host != host) {
                    let other_host = cluster
                        .hosts
                        .get(&other_host)
                        .map_or_else(|| other_host.to_string(), |at| at.meta.name.to_string());
                    let reason = format!("it is stored on host {other_host}, and the VM runs on another");
                    return Err(volume_rejection(volume, &format!("attached again to VM {vm}"), reason));
                }
            }
            None if cluster.volume_by_name(project, &disk.name).is_some() => {
                return Err(Rejection::NameTaken { kind: "volume".into(), name: disk.name.to_string() });
            }
            None => check_not_being_removed(cluster, disk.volume, &disk.name)?,
        }
    }
    Ok(())
}

/// Gives a free volume the UID of the orphan whose boot disk it has become. It outlives that VM, because nobody knows any more
/// whether it was to be kept.
pub(super) fn give_to_orphan(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    volume: &Volume,
    (host, orphan): (HostUid, VmUid),
) -> Result<(), Rejection> {
    if let Some(holder) = volume.holder {
        return Err(volume_in_use_error(cluster, volume, holder));
    }
    claims::check(cluster.claim_on_volume(volume.uid()), Operation::Job)?;
    super::storage::check_has_no_former_vm(cluster, volume)?;
    let mut volume = volume.clone();
    cluster.remove_volume(changes, volume.uid());
    if let Some(placement) = cluster.orphan_placements.get(&(host, orphan)) {
        volume.spec.size = volume.spec.size.max(placement.disk_size);
    }
    // A file is named after the UID of its volume by default.
    let file = volume.storage.file.unwrap_or(volume.meta.uid);
    volume.storage.file = Some(file);
    volume.meta.annotations.insert(Volume::FIRST_FILE_ANNOTATION.into(), file.to_string());
    (volume.meta.uid, volume.storage.is_retained, volume.storage.role) = (orphan.0, true, VolumeRole::Plain);
    cluster.put_volume(changes, volume);
    Ok(())
}

/// Fits a VM that is made from an orphan to its boot disk, if that has outlived the VM as a free volume. Changes no volume.
pub(super) fn fit_to_kept_boot_disk(cluster: &Cluster, vm: &mut Vm) -> Result<(), Rejection> {
    let Some(kept) = cluster.volumes.get(&VolumeUid(vm.meta.uid)).filter(|_| cluster.remembers_evictions()) else {
        return Ok(());
    };
    if let Some(holder) = kept.holder {
        return Err(volume_in_use_error(cluster, kept, holder));
    }
    claims::check(cluster.claim_on_volume(kept.uid()), Operation::Job)?;
    vm.spec.disk_size = kept.spec.size;
    Ok(())
}

/// A volume that is created again has the file that it had, which a job that still runs would remove under its guest.
pub(super) fn check_not_being_removed(cluster: &Cluster, volume: VolumeUid, name: &Name) -> Result<(), Rejection> {
    let mut removed = cluster.running_jobs().filter(|job| job.copies.is_empty()).flat_map(|job| job.files());
    if cluster.has_storage_recovery() && removed.any(|file| file.id == volume.0) {
        let reason = "it was deleted, and its disk is being removed; try again when that job has ended".into();
        return Err(Rejection::VolumeOperationRejected { name: name.to_string(), action: "adopted".into(), reason });
    }
    Ok(())
}

/// Gives a VM the volumes that its domain has on this host. Those that are not in its spec are detached.
pub(super) fn readopt_volumes(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    at: Timestamp,
    host: HostUid,
    vm: &mut Vm,
    disks: &[Disk],
) {
    for disk in disks {
        if !cluster.volumes.contains_key(&disk.volume) {
            let meta = Meta::new(vm.meta.project.clone(), disk.name.clone(), disk.volume.0, at);
            cluster.put_volume(changes, Volume::new(meta, disk.spec.clone()));
        }
        set_owner(cluster, changes, disk.volume, Some(vm.uid()), Some(host));
        if !vm.all_volumes().any(|attached| attached == disk.volume) {
            hotplug::mark_detaching(vm, DetachingDevice::Disk(disk.volume));
        }
    }
    if !vm.detaching.is_empty() {
        vm.plug_count += 1;
    }
    for disk in &mut vm.spec.disks {
        if let Some(volume) = cluster.volumes.get(&disk.volume) {
            disk.spec = volume.spec.clone();
        }
    }
}
