//! Volumes that may have passed to another VM after the backup from which the cluster was restored (invariant: One writer per
//! volume).
//!
//! The restored state gives such a volume back to its earlier VM, or calls it free, while the later one still has it. Not every
//! shared pool has a lock that would keep a second host from opening it.

use std::collections::BTreeSet;

use berth_model::host::{Host, Orphan};
use berth_model::session::PlacedVm;
use berth_model::vm::{DeviceKey, Observed, Vm};
use berth_model::volume::Volume;
use berth_model::{HostUid, Name, Uid, VmUid, VolumeUid};
use imbl::{OrdMap, OrdSet};

use crate::cluster::Cluster;

/// What may have a volume besides the VM that holds it.
#[derive(Clone, Copy, Debug)]
pub enum OtherUser<'a> {
    /// Any guest of this host, which has not reported since the restore.
    Unreported(&'a Host),
    Orphan(&'a Host, &'a Orphan),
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

fn boots_from(orphan: &Orphan, volume: &Volume) -> bool {
    orphan.boot_file == Some(volume.storage.file.unwrap_or(volume.meta.uid))
}

/// Each volume and boot file of the orphans of a host, with the host and the orphan.
fn disks_of_orphans(host: &Host) -> BTreeSet<(Uid, (HostUid, VmUid))> {
    let mut found = BTreeSet::new();
    for orphan in &host.orphans {
        let disks = orphan.volumes.iter().map(|volume| volume.0).chain(orphan.boot_file);
        found.extend(disks.map(|disk| (disk, (host.uid(), orphan.vm))));
    }
    found
}

fn remove_from_index<K: Ord + Clone, T: Ord + Clone>(index: &mut OrdMap<K, OrdSet<T>>, disk: K, user: &T) {
    let mut users = index.remove(&disk).unwrap_or_default();
    users.remove(user);
    if !users.is_empty() {
        index.insert(disk, users);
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

    pub(crate) fn index_disks_of_orphans(&mut self, before: Option<&Host>, after: Option<&Host>) {
        let (old, new) = (before.map_or_default(disks_of_orphans), after.map_or_default(disks_of_orphans));
        for (disk, orphan) in old.difference(&new) {
            remove_from_index(&mut self.orphans_by_disk, *disk, orphan);
        }
        for (disk, orphan) in new.difference(&old) {
            self.orphans_by_disk.entry(*disk).or_default().insert(*orphan);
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

    /// The orphans whose domains have this volume, attached or as their boot disk.
    fn orphans_with(&self, volume: &Volume) -> impl Iterator<Item = (&Host, &Orphan)> + use<'_> {
        let (own_host, file) = (volume.host, volume.storage.file);
        let disks = [Some(volume.meta.uid), file].into_iter().flatten();
        let listed = disks.filter_map(|disk| self.orphans_by_disk.get(&disk)).flatten();
        // A volume that is created at its first use may have a file on each of several hosts.
        listed.filter(move |(host, _)| own_host.is_none_or(|own| own == *host)).filter_map(|key| self.find_orphan(*key))
    }

    fn find_orphan(&self, (host, vm): (HostUid, VmUid)) -> Option<(&Host, &Orphan)> {
        let host = self.hosts.get(&host)?;
        Some((host, host.orphans.iter().find(|orphan| orphan.vm == vm)?))
    }

    /// The host of a VM other than `but` whose domain has a volume that the state does not give to it. Earlier cluster versions
    /// ignore such VMs, because their logs must replay unchanged.
    pub(crate) fn host_of_stray_user(&self, volume: &Volume, but: Option<VmUid>) -> Option<&Host> {
        if !self.remembers_evictions() {
            return None;
        }
        if let Some((_, host)) = self.stray_users_of(volume.uid()).find(|(user, _)| Some(user.uid()) != but) {
            return self.hosts.get(&host).map(AsRef::as_ref);
        }
        // The orphan of a VM has the same boot disk as that VM, which has rules of its own.
        let is_other = |orphan: &Orphan| Some(orphan.vm) != but && orphan.vm.0 != volume.meta.uid;
        // One that is stopped writes nothing, and may be a leftover that must not hold up the VM that has the volume now.
        let counts = |orphan: &Orphan| orphan.running || volume.holder.is_none();
        self.orphans_with(volume).find(|(_, orphan)| is_other(orphan) && counts(orphan)).map(|(host, _)| host)
    }

    /// Whether an orphan of another VM has made this volume its boot disk.
    pub(crate) fn is_boot_disk_of_orphan(&self, volume: &Volume, but: VmUid) -> bool {
        self.orphans_with(volume).any(|(_, orphan)| orphan.vm != but && boots_from(orphan, volume))
    }

    /// A shared disk of this VM that its host must not open, because a guest of another host may have it. A host sees its own
    /// guests.
    pub fn contested_volume<'a>(&'a self, vm: &'a Vm) -> Option<(&'a Volume, OtherUser<'a>)> {
        let own_host = vm.assignment.as_ref()?.host;
        let mut shared = self.stored_volumes_of(vm).filter(|volume| self.is_shared_pool(volume.storage.pool_name()));
        shared.find_map(|volume| {
            let user = self.known_user(volume, vm.uid(), Some(own_host));
            Some((volume, user.or_else(|| self.unreported_user(volume, vm, own_host))?))
        })
    }

    /// A guest that has the volume of `holder`, and is not on the host `but`.
    pub(crate) fn known_user(&self, volume: &Volume, holder: VmUid, but: Option<HostUid>) -> Option<OtherUser<'_>> {
        if let Some((user, _)) = self.stray_users_of(volume.uid()).find(|(_, host)| Some(*host) != but) {
            return Some(OtherUser::Vm(user));
        }
        let placed = self.orphans_by_volume.get(&volume.uid()).into_iter().flatten();
        let mut orphans = placed.filter_map(|key| self.find_orphan(*key)).chain(self.orphans_with(volume));
        // A host does not see that a boot disk was a volume once.
        let is_unseen = |host: &Host, orphan: &Orphan| Some(host.uid()) != but || boots_from(orphan, volume);
        let found = orphans.find(|(host, orphan)| orphan.running && orphan.vm != holder && is_unseen(host, orphan));
        found.map(|(host, orphan)| OtherUser::Orphan(host, orphan))
    }

    /// Who else has a volume and how that ends, as a clause. Answers of earlier cluster versions keep their words.
    pub(crate) fn describe_known_user(&self, volume: &Volume) -> Option<String> {
        let holder = volume.holder.unwrap_or(VmUid(volume.meta.uid));
        let stopped = || {
            let (host, orphan) = self.orphans_with(volume).find(|(_, orphan)| orphan.vm != holder)?;
            Some(OtherUser::Orphan(host, orphan))
        };
        let user = self.known_user(volume, holder, None).or_else(stopped).filter(|_| self.remembers_evictions())?;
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
    pub fn volume_contested_by_orphan(&self, host: &Host, vm: VmUid) -> Option<(&Volume, VmUid)> {
        let (_, orphan) = self.find_orphan((host.uid(), vm)).filter(|(_, orphan)| orphan.running)?;
        let placed = self.orphan_placements.get(&(host.uid(), vm)).into_iter().flat_map(|placement| &placement.disks);
        let uids = placed.map(|disk| &disk.volume).chain(&orphan.volumes);
        let volumes = uids.filter_map(|uid| self.volumes.get(uid));
        let mut shared = volumes.filter(|volume| self.is_shared_pool(volume.storage.pool_name()));
        shared.find_map(|volume| Some((volume.as_ref(), volume.holder.filter(|holder| *holder != vm)?)))
    }

    /// The volume that an orphan has taken over as its boot disk since the backup. Visits all volumes of its project.
    pub fn volume_taken_by_orphan(&self, host: HostUid, orphan: &Orphan) -> Option<&Volume> {
        let is_unknown = !self.vms.contains_key(&orphan.vm) && !self.volumes.contains_key(&VolumeUid(orphan.vm.0));
        orphan.boot_file.filter(|_| is_unknown)?;
        let project: Name = orphan.name.split_once('/')?.0.parse().ok()?;
        let mut volumes = self.volumes_by_name(Some(&project), None);
        let taken = volumes.find(|volume| boots_from(orphan, volume) && volume.host.is_none_or(|own| own == host))?;
        self.volumes.get(&taken.uid()).map(AsRef::as_ref)
    }
}
