//! The disks of a guest that migrates. Both domains have them open, but only the one with the guest may use them.

use berth_model::storage::DiskOwner;
use berth_model::{Revision, Stamp, VmUid, VolumeUid};

use super::{FileKey, OpenDisk};
use crate::world::World;
use crate::world::migration::Arrival;

fn file_on_target(host: usize, arrival: &Arrival, volume: VolumeUid) -> FileKey {
    let location = arrival.locations.get(&volume);
    location.map_or_else(|| FileKey::by_default(volume.0, host), |location| FileKey::of(location, host))
}

impl World {
    pub(in crate::world) fn create_arriving_disks(&mut self, target: usize, arrival: &Arrival) {
        for volume in arrival.local_disks.iter().filter(|_| self.settings.has_files()) {
            self.storage.files.entry(file_on_target(target, arrival, *volume)).or_default();
        }
    }

    /// The target gets what the local disks of the source contain now, and opens all disks for later.
    pub(in crate::world) fn copy_disks(&mut self, source: usize, target: usize, vm: VmUid, arrival: &Arrival) {
        let Some(on_source) = self.storage.open_disks.get(&(source, vm)) else { return };
        let mut carried = Vec::new();
        let on_target = self.storage.released_disks.entry((target, vm)).or_default();
        for (volume, disk) in on_source {
            let file = file_on_target(target, arrival, *volume);
            let content = self.storage.files.get(&disk.file).map(|file| file.content);
            if let Some(copy) = self.storage.files.get_mut(&file).filter(|_| arrival.local_disks.contains(volume)) {
                copy.content = content.unwrap_or_default();
            }
            let has_tree = arrival.locations.get(volume).is_some_and(|location| location.file.layers.is_some());
            if has_tree && arrival.local_disks.contains(volume) && self.storage.files.contains_key(&file) {
                carried.push((disk.file.clone(), file.clone()));
            }
            on_target.insert(*volume, OpenDisk { file, is_read_only: disk.is_read_only });
        }
        for (from, to) in carried {
            self.copy_tree(&from, &to);
        }
    }

    /// Records whose disks the new files are, so that a restored cluster can find them.
    pub(in crate::world) fn complete_arriving_disks(&mut self, target: usize, vm: VmUid, arrival: &Arrival) {
        let Stamp { incarnation, epoch } = self.hosts[target].machine.domains()[&vm].spec.metadata.stamp;
        for volume in &arrival.local_disks {
            if let Some(file) = self.storage.files.get_mut(&file_on_target(target, arrival, *volume)) {
                file.has_record = true;
                file.owner = Some(DiskOwner { volume: *volume, incarnation, revision: Revision(epoch.0) });
            }
        }
    }

    /// A domain has become a copy.
    pub(in crate::world) fn release_disks(&mut self, host: usize, vm: VmUid) {
        let disks = self.storage.open_disks.remove_entry(&(host, vm));
        self.storage.released_disks.extend(disks);
    }

    /// A domain is no copy any more. If it has the guest, it takes its disks again.
    pub(in crate::world) fn take_back_disks(&mut self, host: usize, vm: VmUid) {
        let Some(disks) = self.storage.released_disks.remove(&(host, vm)) else { return };
        if !self.hosts[host].guests.contains(&vm) {
            return;
        }
        for (volume, disk) in &disks {
            if !disk.is_read_only {
                self.check_only_writer(&disk.file, format_args!("{vm} on host {host}"));
            }
            self.check_content(*volume, &disk.file);
        }
        self.storage.open_disks.insert((host, vm), disks);
        self.send_traffic(host, vm);
    }
}
