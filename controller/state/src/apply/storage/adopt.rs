//! Gives volumes the disks that they got after the backup from which the cluster was restored.
//!
//! No file is removed, not even the one that a volume had so far: a guest may have written to it since the restore.

use std::collections::BTreeSet;

use berth_model::storage::Job;
use berth_model::vm::{DomainState, Vm};
use berth_model::{HostUid, VmUid, VolumeUid};

use super::{find_volume, job, not_found, pool, refused, stream};
use crate::apply::hotplug;
use crate::apply::vm::find_undeleted_vm;
use crate::claims::{self, Operation};
use crate::storage::PresentDisk;
use crate::{Change, Cluster, Outcome, Precondition, Rejection};

pub(super) fn disks(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    disks: &[PresentDisk],
) -> Result<Outcome, Rejection> {
    let mut holders = BTreeSet::new();
    for disk in disks {
        stream::end_outdated(cluster, changes, disk.volume);
        holders.extend(switch_volume(cluster, changes, disk)?);
    }
    for holder in holders {
        let vm = find_undeleted_vm(cluster, holder, Precondition::default())?;
        claims::check(cluster.claims_on_vm(holder), Operation::DiskChange)?;
        match new_host(cluster, &vm, disks) {
            Some(host) => job::leave_host(cluster, changes, holder, Some(host), false),
            None => detach_distant_volumes(cluster, changes, Vm::clone(&vm)),
        }
        stream::resume(cluster, changes, &vm, disks)?;
    }
    Ok(Outcome::Done)
}

/// Returns the VM that has the volume.
fn switch_volume(
    cluster: &mut Cluster,
    changes: &mut Vec<Change>,
    disk: &PresentDisk,
) -> Result<Option<VmUid>, Rejection> {
    let PresentDisk { volume, expect, pool, host, id, device, is_standalone, provenance, tree, needed_backup: _ } =
        disk.clone();
    let mut volume = find_volume(cluster, volume, expect)?;
    claims::check(cluster.claim_on_volume(volume.uid()), Operation::DiskChange)?;
    if pool::find(cluster, &pool)?.spec.kind.is_shared() == host.is_some() {
        return Err(refused(format!("disk {id} does not fit pool {pool}")));
    }
    if let Some(host) = host.filter(|host| !cluster.hosts.contains_key(host)) {
        return Err(not_found("host", host));
    }
    // Only a disk with the UID of its volume is created at its first use, and so may exist in several places.
    let file = (id != volume.meta.uid).then_some(id);
    if cluster.all_files().any(|other| Some(other.id) == file || device.is_some() && other.device == device) {
        return Err(refused(format!("disk {id} or its LUN belongs to something else")));
    }
    if tree.is_some_and(|tree| cluster.jobs_in_tree(tree).any(Job::is_merge)) {
        return Err(refused(format!("the layers of disk {id} are being merged")));
    }
    let former = cluster.volume_file(&volume);
    if pool != *volume.storage.pool_name() {
        volume.storage.class = None;
    }
    volume.host = host;
    volume.storage.set_pool(&pool);
    volume.storage.file = file;
    volume.storage.tree = tree;
    volume.storage.device = device;
    volume.storage.is_standalone = is_standalone;
    volume.storage.provenance = provenance;
    let (holder, present) = (volume.holder, cluster.volume_file(&volume));
    cluster.put_volume(changes, volume);
    // Only a move begins a tree with the disk itself, and it has taken the snapshots along.
    if let Some((former, present)) = former.zip(present).filter(|_| tree == Some(id)) {
        super::relocate_snapshots(cluster, changes, &former, &present);
    }
    Ok(holder)
}

/// The host to which the whole VM was moved: that of its boot disk, or one that has it as an orphan.
fn new_host(cluster: &Cluster, vm: &Vm, disks: &[PresentDisk]) -> Option<HostUid> {
    let assigned = vm.assignment.as_ref().map(|assignment| assignment.host);
    let boot_host = cluster.boot_disk(vm).host;
    if boot_host.is_some() && boot_host != assigned {
        return boot_host;
    }
    // A VM whose disk is missing tries to start again and again.
    if vm
        .observed
        .as_ref()
        .is_some_and(|observed| observed.state.is_active() && observed.state != DomainState::Starting)
    {
        return None;
    }
    let has_its_disks = |host: &HostUid| boot_host.is_none() || disks.iter().any(|disk| disk.host == Some(*host));
    let with_orphan = cluster.orphan_placements.keys().filter(|(_, orphan)| *orphan == vm.uid());
    with_orphan.map(|(host, _)| *host).find(|host| Some(*host) != assigned && has_its_disks(host))
}

/// A volume on another host than its VM was detached before it was moved there.
fn detach_distant_volumes(cluster: &mut Cluster, changes: &mut Vec<Change>, mut vm: Vm) {
    let Some(host) = vm.assignment.as_ref().map(|assignment| assignment.host) else { return };
    let is_elsewhere = |uid: &VolumeUid| cluster.volumes[uid].host.is_some_and(|other_host| other_host != host);
    for volume in vm.all_volumes().filter(is_elsewhere).collect::<Vec<_>>() {
        vm.spec.disks.retain(|disk| disk.volume != volume);
        vm.detaching.retain(|device| device.key().volume() != Some(volume));
        vm.meta.generation = vm.meta.generation.next();
        crate::apply::volume::set_owner(cluster, changes, volume, None, None);
    }
    // Also without a detached volume, because it makes the leader send the new locations to the host.
    hotplug::bump_plug_count(&mut vm);
    cluster.put_vm(changes, |_| vm);
}
