//! Volumes that may have passed to another VM after the backup from which the cluster was restored (invariant: One writer per
//! volume).
//!
//! The restored state gives such a volume back to its earlier VM, or calls it free, while the later one still has it. Not every
//! shared pool has a lock that would keep a second host from opening it.

use std::collections::BTreeSet;

use berth_model::host::Host;
use berth_model::session::PlacedVm;
use berth_model::vm::{DeviceKey, Observed, Vm};
use berth_model::volume::Volume;
use berth_model::{HostUid, VmUid, VolumeUid};
use imbl::{OrdMap, OrdSet};

use crate::cluster::Cluster;

/// What may have a volume besides the VM that holds it.
#[derive(Clone, Copy, Debug)]
pub enum OtherUser<'a> {
    /// Any guest of this host, which has not reported since the restore.
    Unreported(&'a Host),
    Orphan(&'a Host, &'a PlacedVm),
    Vm(&'a Vm),
}

impl OtherUser<'_> {
    /// A clause with the volume as its subject.
    pub fn describe(self) -> String {
        match self {
            Self::Unreported(host) => {
                format!("may be in use on host {}, which has not reported since the restore", host.meta.name)
            }
            Self::Orphan(host, orphan) => format!(
                "is in use by the orphan {} on host {}; detach it from any other VM, then adopt or remove the orphan",
                orphan.name, host.meta.name
            ),
            Self::Vm(user) => format!(
                "is still in use by VM {}, which got it after the restored backup; resume that VM if it is paused, or stop it",
                user.meta.name
            ),
        }
    }
}

/// The volumes that the guest of a VM has, although they do not belong to that VM.
pub fn stray_volumes(vm: &Vm) -> BTreeSet<VolumeUid> {
    let observed = vm.observed.as_ref().filter(|_| vm.assignment.is_some());
    let plugged = observed.into_iter().flat_map(|observed| &observed.plugged);
    plugged.filter_map(DeviceKey::volume).filter(|volume| vm.all_volumes().all(|own| own != *volume)).collect()
}

fn remove_from_index<T: Ord + Clone>(index: &mut OrdMap<VolumeUid, OrdSet<T>>, volume: VolumeUid, user: &T) {
    let mut users = index.remove(&volume).unwrap_or_default();
    users.remove(user);
    if !users.is_empty() {
        index.insert(volume, users);
    }
}

impl Cluster {
    pub(crate) fn index_stray_volumes(&mut self, before: Option<&Vm>, after: Option<&Vm>) {
        let Some(vm) = after.or(before).map(Vm::uid) else { return };
        let (old, new) = (before.map_or_default(stray_volumes), after.map_or_default(stray_volumes));
        for volume in old.difference(&new) {
            remove_from_index(&mut self.stray_users, *volume, &vm);
        }
        for volume in new.difference(&old) {
            self.stray_users.entry(*volume).or_default().insert(vm);
        }
    }

    pub(crate) fn index_orphan(&mut self, host: HostUid, placement: &PlacedVm) {
        for disk in &placement.disks {
            self.orphans_by_volume.entry(disk.volume).or_default().insert((host, placement.vm));
        }
    }

    pub(crate) fn unindex_orphan(&mut self, host: HostUid, placement: &PlacedVm) {
        for disk in &placement.disks {
            remove_from_index(&mut self.orphans_by_volume, disk.volume, &(host, placement.vm));
        }
    }

    /// The VMs whose guests have a volume that does not belong to them, each with its host.
    fn stray_users_of(&self, volume: VolumeUid) -> impl Iterator<Item = (&Vm, HostUid)> {
        let users = self.stray_users.get(&volume).into_iter().flatten().filter_map(|vm| self.vms.get(vm));
        users.filter_map(|vm| Some((vm.as_ref(), vm.assignment.as_ref()?.host)))
    }

    /// The host of such a VM, other than `but`. Earlier cluster versions ignore them, because their logs must replay unchanged.
    pub(crate) fn host_of_stray_user(&self, volume: VolumeUid, but: Option<VmUid>) -> Option<&Host> {
        let (_, host) = self.stray_users_of(volume).find(|(user, _)| Some(user.uid()) != but)?;
        self.hosts.get(&host).filter(|_| self.remembers_evictions()).map(AsRef::as_ref)
    }

    /// A shared disk of this VM that its host must not open, because a guest of another host may have it. A host sees its own
    /// guests.
    pub fn contested_volume<'a>(&'a self, vm: &'a Vm) -> Option<(&'a Volume, OtherUser<'a>)> {
        let own_host = vm.assignment.as_ref()?.host;
        let mut shared = self.stored_volumes_of(vm).filter(|volume| self.is_shared_pool(volume.storage.pool_name()));
        shared.find_map(|volume| {
            let user = self.known_user(volume.uid(), vm.uid(), Some(own_host));
            Some((volume, user.or_else(|| self.unreported_user(volume, vm, own_host))?))
        })
    }

    /// A guest that has the volume of `holder`, and is not on the host `but`.
    pub(crate) fn known_user(&self, volume: VolumeUid, holder: VmUid, but: Option<HostUid>) -> Option<OtherUser<'_>> {
        if let Some((user, _)) = self.stray_users_of(volume).find(|(_, host)| Some(*host) != but) {
            return Some(OtherUser::Vm(user));
        }
        let orphans = self.orphans_by_volume.get(&volume).into_iter().flatten();
        orphans.filter(|(host, orphan)| Some(*host) != but && *orphan != holder).find_map(|key @ (host, orphan)| {
            let host = self.hosts.get(host).filter(|host| host.has_running_orphan(*orphan))?;
            Some(OtherUser::Orphan(host, self.orphan_placements.get(key)?))
        })
    }

    /// Who else has a volume and how that ends, as a clause. Answers of earlier cluster versions keep their words.
    pub(crate) fn describe_known_user(&self, volume: &Volume) -> Option<String> {
        let holder = volume.holder.unwrap_or(VmUid(volume.meta.uid));
        let user = self.known_user(volume.uid(), holder, None).filter(|_| self.remembers_evictions())?;
        Some(user.describe())
    }

    fn unreported_user(&self, volume: &Volume, holder: &Vm, own_host: HostUid) -> Option<OtherUser<'_>> {
        let silent = self.hosts_awaiting_report.iter().find(|host| **host != own_host)?;
        // A volume that its guest still has was not passed on.
        let is_plugged =
            |seen: &Observed| volume.is_boot_disk() || seen.plugged.contains(&DeviceKey::Disk(volume.uid()));
        if self.is_reported_running(holder) && holder.observed.as_ref().is_some_and(is_plugged) {
            return None;
        }
        self.hosts.get(silent).map(|host| OtherUser::Unreported(host))
    }

    /// A shared volume that a running orphan has, and the other VM to which it belongs.
    pub fn volume_contested_by_orphan(&self, host: &Host, orphan: VmUid) -> Option<(&Volume, VmUid)> {
        let placement =
            self.orphan_placements.get(&(host.uid(), orphan)).filter(|_| host.has_running_orphan(orphan))?;
        let volumes = placement.disks.iter().filter_map(|disk| self.volumes.get(&disk.volume));
        let mut shared = volumes.filter(|volume| self.is_shared_pool(volume.storage.pool_name()));
        shared.find_map(|volume| Some((volume.as_ref(), volume.holder.filter(|holder| *holder != orphan)?)))
    }
}
