//! The disks of a migrating VM: each local one has a file on both hosts, and its volume refers to one of them.

use berth_model::VolumeUid;
use berth_model::mobility::{Migration, MigrationState, MovedDisk};
use berth_model::storage::{DiskFile, Pool, VmStorage};
use berth_model::vm::Vm;

use crate::cluster::Cluster;

/// The files of a migration under way that no volume refers to: the new ones before the switch, the old ones after it.
pub(crate) fn spare_files(migration: &Migration) -> impl Iterator<Item = &DiskFile> {
    let is_switched = migration.state == MigrationState::Switched;
    let disks = migration.disks.iter().filter(|_| migration.state.is_under_way());
    disks.map(move |disk| if is_switched { &disk.source } else { &disk.target })
}

impl Cluster {
    /// The files of a placed VM, that of its boot disk first. Those with a host are local.
    pub fn disk_files_of<'a>(&'a self, vm: &'a Vm) -> impl Iterator<Item = (VolumeUid, DiskFile)> + 'a {
        let volumes = [VolumeUid(vm.meta.uid)].into_iter().chain(vm.all_volumes());
        volumes.filter_map(|uid| Some((uid, self.volume_file(&*self.volume(uid)?)?)))
    }

    /// What the target of a migration must know about the disks. The same before and after the switch.
    pub fn arriving_vm_storage(&self, vm: &Vm, migration: &Migration) -> VmStorage {
        self.vm_storage_with(vm, migration, |disk| &disk.target)
    }

    /// What the source of a migration must know about the disks. The same before and after the switch.
    pub fn departing_vm_storage(&self, vm: &Vm, migration: &Migration) -> VmStorage {
        self.vm_storage_with(vm, migration, |disk| &disk.source)
    }

    fn vm_storage_with(&self, vm: &Vm, migration: &Migration, file_of: fn(&MovedDisk) -> &DiskFile) -> VmStorage {
        let mut storage = self.vm_storage(vm);
        for disk in &migration.disks {
            let file = file_of(disk);
            let is_at_default_location =
                file.id == disk.volume.0 && file.pool == Pool::local().meta.name && file.layers.is_none();
            match self.locate(file).filter(|_| !is_at_default_location) {
                Some(location) => storage.locations.insert(disk.volume, location),
                None => storage.locations.remove(&disk.volume),
            };
        }
        storage
    }

    /// Whether the host that lost a migration may still create this file or have it open. Its removal must wait.
    pub fn is_file_of_evicted_domain(&self, file: &DiskFile) -> bool {
        let Some(host) = file.host.and_then(|host| self.hosts.get(&host)) else { return false };
        let migrations = host.evictions.iter().filter_map(|eviction| self.migration_behind(host.uid(), eviction));
        migrations.flat_map(|migration| &migration.disks).any(|disk| disk.source == *file || disk.target == *file)
    }
}
